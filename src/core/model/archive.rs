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

impl SegmentId {
    /// Whether it belongs to `partition`, and its first entry is at or before `index`.
    pub fn begins_by(self, partition: PartitionId, index: LogIndex) -> bool {
        self.partition == partition && self.after < index
    }
}

/// A change of an archive. Only a purge must survive a crash.
#[derive(Clone, Debug)]
pub enum ArchiveOp {
    /// Store this segment.
    Add(SegmentId, LogSegment),
    /// Delete this segment.
    Delete(SegmentId),
    /// Delete all segments of this partition that [begin by](SegmentId::begins_by) this entry. From the next sync of the store on, no
    /// restart brings one back.
    Purge(PartitionId, LogIndex),
}

impl ArchiveOp {
    /// The partition whose archive it changes.
    pub fn partition(&self) -> PartitionId {
        match self {
            Self::Add(id, _) | Self::Delete(id) => id.partition,
            Self::Purge(partition, _) => *partition,
        }
    }
}
