//! Fetches a snapshot: the whole state of another replica, in chunks. A replica needs one if it lacks entries that the leader's log no
//! longer has. The disk and `copy_bytes_per_second` set the pace, so that chunks do not pile up in memory.

use sterna_consensus::{LogIndex, LogStart};

use crate::node::applier::SnapshotItem;
use crate::{Duration, NodeId, Time};

#[derive(Debug)]
pub(crate) struct SnapshotFetch {
    from: NodeId,
    /// The next chunk.
    chunk: u32,
    /// The last log entry in the snapshot; known with the first chunk.
    applied: LogIndex,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The old state is being deleted.
    Clearing,
    /// The chunk can be requested.
    Ready,
    /// The chunk was requested at this time.
    Requested(Time),
    /// The connection has closed before the chunk arrived.
    Lost,
    /// The previous chunk is being written.
    Writing,
    /// The last chunk has arrived, and the whole snapshot is being synced.
    Complete,
}

/// A chunk of a snapshot that has arrived.
pub(in crate::node) struct SnapshotChunk {
    pub(in crate::node) from: NodeId,
    pub(in crate::node) chunk: u32,
    /// The last log entry in the snapshot.
    pub(in crate::node) applied: LogIndex,
    pub(in crate::node) items: Vec<SnapshotItem>,
    /// Where the log begins after the last chunk.
    pub(in crate::node) end: Option<LogStart>,
}

impl SnapshotFetch {
    pub(super) fn new(from: NodeId) -> Self {
        Self {
            from,
            chunk: 0,
            applied: 0,
            step: Step::Clearing,
        }
    }

    /// Starts again, from the leader if there is one.
    pub(super) fn restart(&mut self, leader: Option<NodeId>) {
        *self = Self::new(leader.unwrap_or(self.from));
    }

    /// The old state is deleted.
    pub(crate) fn on_cleared(&mut self) {
        self.step = Step::Ready;
    }

    /// The state has changed: the previous chunk is written.
    pub(crate) fn on_applied(&mut self) {
        if self.step == Step::Writing {
            self.step = Step::Ready;
        }
    }

    /// The node that sends the chunks.
    pub(super) fn sender(&self) -> NodeId {
        self.from
    }

    /// Whether a chunk was requested, and has not arrived.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.step, Step::Requested(_))
    }

    pub(crate) fn on_disconnected(&mut self, node: NodeId) {
        if node == self.from && self.is_waiting() {
            self.step = Step::Lost;
        }
    }

    /// Whether a chunk is late: its sender may have restarted, or be gone.
    pub(super) fn has_stopped(&self, now: Time, timeout: Duration) -> bool {
        self.step == Step::Lost
            || matches!(self.step, Step::Requested(at) if now.since(at) > timeout)
    }

    /// Returns the chunk to request next, and the node that sends it, unless something else comes first.
    pub(super) fn request(&mut self, now: Time) -> Option<(NodeId, u32)> {
        let is_ready = self.step == Step::Ready;
        is_ready.then(|| {
            self.step = Step::Requested(now);
            (self.from, self.chunk)
        })
    }

    /// Whether a chunk is the one that was requested. Then it has to be written.
    pub(super) fn accept(&mut self, arrived: &SnapshotChunk) -> bool {
        let is_same_snapshot = arrived.chunk == 0 || self.applied == arrived.applied;
        let is_next = self.is_waiting()
            && (self.from, self.chunk) == (arrived.from, arrived.chunk)
            && is_same_snapshot;
        if is_next {
            (self.chunk, self.applied) = (arrived.chunk + 1, arrived.applied);
            self.step = if arrived.end.is_some() {
                Step::Complete
            } else {
                Step::Writing
            };
        }
        is_next
    }
}
