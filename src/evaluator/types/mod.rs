//! The data types of Redis in memory, and how each is stored as records that merge between regions.

mod bitmap;
mod counter_text;
pub(crate) mod entry_id;
mod field_deadlines;
mod fraction;
pub(crate) mod groups;
pub(crate) mod hash;
pub(crate) mod hash_ordered;
pub(crate) mod hyperloglog;
pub(crate) mod list;
pub(crate) mod long_names;
mod sequence;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod text;
pub(crate) mod value;
