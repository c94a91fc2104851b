//! The Raft log of a replica on disk: the order of writes, and when old entries are deleted.

pub(crate) mod compaction;
pub(crate) mod disk_order;
pub(crate) mod marks;
