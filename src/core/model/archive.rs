//! How a store names and changes the archives of Raft logs: compacted entries that it keeps for members which lack them.

use sterna_consensus::{LogIndex, LogSegment, Position};

use crate::PartitionId;

/// The name of a stored [`LogSegment`]. It has all that a start needs to know, so that a start reads no entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SegmentId {
    /// The partition.
    pub partition: PartitionId,
    /// The entry before its first.
    pub after: LogIndex,
    /// Its last entry.
    pub last: Position,
    /// The size of its entries.
    pub bytes: u64,
}

/// A change of an archive. It need not survive a power failure.
#[derive(Clone, Debug)]
pub enum ArchiveOp {
    /// Store this segment.
    Add(SegmentId, LogSegment),
    /// Delete this segment.
    Delete(SegmentId),
}

impl ArchiveOp {
    /// The segment that it changes.
    pub fn id(&self) -> SegmentId {
        match self {
            Self::Add(id, _) | Self::Delete(id) => *id,
        }
    }
}
