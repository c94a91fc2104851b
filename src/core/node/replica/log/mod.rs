//! The Raft log of a replica: the order of its disk writes, its compaction, and where it ended a moment ago.

pub(crate) mod compaction;
pub(crate) mod disk_order;
pub(crate) mod marks;
