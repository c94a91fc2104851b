//! The commands that read and write keys.

pub(crate) mod conflicts;
pub(crate) mod counter;
pub(crate) mod kv;
pub(crate) mod ls;
pub(crate) mod map;
pub(crate) mod set;
pub(crate) mod wait;
