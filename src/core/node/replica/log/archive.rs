//! The archive of a Raft log: the list of the segments on disk that have its compacted entries.
//!
//! Invariant: the segments have no gap, and reach at least to the start of the log in memory.

use std::collections::VecDeque;

use sterna_consensus::{LogIndex, Raft};

use crate::node::protocol::Output;
use crate::node::store::StoreOp;
use crate::{ArchiveOp, PartitionId, SegmentId};

#[derive(Debug, Default)]
pub(crate) struct Archive {
    /// The oldest first.
    segments: VecDeque<SegmentId>,
    bytes: u64,
    /// The segment that the store is reading.
    reading: Option<SegmentId>,
    /// The entry up to which the store has last confirmed a purge.
    purged: Option<LogIndex>,
}

impl Archive {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The entry before its first.
    pub(crate) fn start(&self) -> Option<LogIndex> {
        self.segments.front().map(|oldest| oldest.after)
    }

    pub(crate) fn is_purged(&self, index: LogIndex) -> bool {
        self.purged == Some(index)
    }

    pub(crate) fn on_purged(&mut self, index: LogIndex) {
        self.purged = Some(index);
    }

    /// Adds a segment that was found on disk, the newest first. Returns whether it continues the log backwards. It may not, after a
    /// power failure, or if a release without archives has run meanwhile.
    pub(crate) fn prepend(&mut self, id: SegmentId, raft: &Raft) -> bool {
        let fits = match self.start() {
            Some(start) => id.last.index == start,
            None => raft
                .snapshot_at(id.last.index)
                .is_some_and(|it| it.position == id.last),
        };

        if fits {
            self.segments.push_front(id);
            self.bytes += id.bytes;
        }
        fits
    }

    /// Stores the entries up to `wanted.end`. An empty archive begins after `wanted.start`.
    pub(crate) fn extend(
        &mut self,
        partition: PartitionId,
        raft: &Raft,
        wanted: std::ops::Range<LogIndex>,
        segment_bytes: u64,
        outputs: &mut Vec<Output>,
    ) {
        let mut after = self
            .segments
            .back()
            .map_or(wanted.start, |it| it.last.index);

        while let Some(segment) = raft.segment(after, wanted.end, segment_bytes) {
            let last = segment.last();
            let bytes = raft.bytes_between(after, last.index);
            let id = SegmentId {
                partition,
                after,
                last,
                bytes,
            };

            self.segments.push_back(id);
            self.bytes += bytes;
            outputs.push(Output::Store(StoreOp::Archive(ArchiveOp::Add(id, segment))));
            after = last.index;
        }
    }

    /// Deletes the segments without an entry after `needed_after`, and the oldest of those that exceed `bytes_max`.
    pub(crate) fn trim(
        &mut self,
        needed_after: LogIndex,
        bytes_max: u64,
        outputs: &mut Vec<Output>,
    ) {
        while let Some(&oldest) = self.segments.front()
            && (oldest.last.index <= needed_after || self.bytes > bytes_max)
        {
            self.segments.pop_front();
            self.bytes -= oldest.bytes;
            outputs.push(Output::Store(StoreOp::Archive(ArchiveOp::Delete(oldest))));
        }
    }

    /// Reads the segment that a follower waits for, one at a time.
    pub(crate) fn read_wanted(&mut self, raft: &Raft, outputs: &mut Vec<Output>) {
        if self.reading.is_none()
            && !self.segments.is_empty()
            && let Some(index) = raft.wanted_from_archive()
        {
            let place = self.segments.partition_point(|it| it.last.index < index);
            self.reading = self.segments.get(place).copied();
            outputs.extend(self.reading.map(Output::ReadSegment));
        }
    }

    /// Returns whether this archive has asked for the segment.
    pub(crate) fn on_read(&mut self, id: SegmentId) -> bool {
        self.reading.take_if(|reading| *reading == id).is_some()
    }
}
