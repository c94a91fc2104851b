//! The commands that inspect and administer a running cluster.

pub(crate) mod link;
pub(crate) mod scrub;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod upgrade;
pub(crate) mod verify;
