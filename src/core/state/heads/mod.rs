//! Head rows: a replica stores the records of a small key in one row, so that one lookup finds them all.
//!
//! What does not fit into its key's head is *spilled*: each such record has a row under its own name, and the head counts them. Earlier
//! releases, snapshots below cluster version 11 and HTTP keyspaces have only *plain* rows, one for each record. Redis partitions convert these in the
//! background.
//!
//! The layout is local to a replica. [`Records`] and [`RecordWriter`] show the same names and bytes whatever it is, so digests
//! and messages do not depend on it. Nothing else may read the rows of records, except a snapshot that also copies the layout.

mod bounds;
mod census;
mod head;
mod layout;
mod reader;
mod section;
mod summary;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use bounds::with_narrow_bounds;
pub use bounds::{BoundedKeys, bounded_keys};
pub use census::{Census, KeyCount, Presence};
pub(super) use head::head_name;
pub(super) use layout::Converted;
pub use reader::Records;
pub(super) use reader::Recount;
pub use summary::LARGE_VALUE_BYTES;
pub(super) use summary::Summary;
pub(super) use writer::RecordWriter;

/// The most bytes of records in a head. A change of any of them writes all again.
pub const HEAD_BYTES_MAX: usize = 1 << 10;
