//! The Raft log of a replica: the order of its disk writes, its compaction, the replies in it, and where it ended a moment ago.

pub(super) mod apply_delay;
pub(super) mod archive;
pub(super) mod compaction;
pub(super) mod disk_order;
pub(super) mod marks;
pub(super) mod positions;
pub(super) mod replies;
pub(super) mod retention;
