//! Fetches a snapshot: the whole state of another replica, in chunks. A replica needs one if it lacks entries that the leader's log no
//! longer has. The disk and `copy_bytes_per_second` set the pace, so that chunks do not pile up in memory. It pauses without
//! [room](crate::node::replica::room).
//!
//! A copy begins again if either end restarts. The receiver stores no cursor, and the engine keeps no snapshot across a restart. Chunks of
//! two snapshots cannot be joined, because a log entry cannot be applied to a part of a partition.

use sterna_consensus::{LogIndex, LogStart};

use crate::node::protocol::SnapshotChunk;
use crate::node::replica::catch_up::{STUCK_AFTER, seconds_left};
use crate::node::status::{CatchUpStage, CatchUpView};
use crate::node::store::SnapshotItem;
use crate::{Duration, NodeId, Time};

/// The next chunk is requested while fewer are being written, so that the sender and the link work beside this node's writer.
const UNWRITTEN_CHUNKS_MAX: u8 = 2;
/// The longest time until a chunk is requested again.
const RETRY_MAX: Duration = Duration::from_mins(1);
/// While another node could send a new snapshot, a silent sender gets as long as the copy has taken, within these limits. Without the
/// sender, the group may need this replica for its majority.
const PATIENCE_MIN: Duration = Duration::from_secs(5);
const PATIENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct SnapshotFetch {
    from: NodeId,
    /// The last chunk, while it [waits for the log](super::missing_state).
    held_chunk: Option<(Vec<SnapshotItem>, LogStart)>,
    /// The next chunk.
    chunk: u32,
    /// The last log entry in the snapshot; known with the first chunk.
    applied: LogIndex,
    step: Step,
    /// The chunks that have arrived since the writer last reported.
    unwritten_chunks: u8,
    bytes: u64,
    /// When the first chunk was requested.
    began_at: Time,
    /// When the next chunk was first requested.
    awaited_since: Time,
    /// How long the last chunk took.
    last_wait: Duration,
    /// Since when the sender has been silent, while another node leads.
    replaceable_since: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The old state is being deleted.
    Clearing,
    /// The chunk can be requested.
    Ready,
    /// The chunk was last requested at this time.
    Requested(Time),
    /// The connection has closed before the chunk arrived.
    Lost,
    /// [`UNWRITTEN_CHUNKS_MAX`] chunks are being written.
    Writing,
    /// The last chunk has arrived, and the whole snapshot is being synced.
    Complete,
}

impl SnapshotChunk {
    pub(super) fn bytes(&self) -> usize {
        self.items
            .iter()
            .map(|(_, name, value)| name.len() + value.len())
            .sum()
    }
}

impl SnapshotFetch {
    /// `from` is this node itself while no sender is known.
    pub(super) fn new(from: NodeId) -> Self {
        Self {
            from,
            held_chunk: None,
            chunk: 0,
            applied: 0,
            step: Step::Clearing,
            unwritten_chunks: 0,
            bytes: 0,
            began_at: Time(0),
            awaited_since: Time(0),
            last_wait: Duration::ZERO,
            replaceable_since: None,
        }
    }

    /// Starts again, from the leader if there is one.
    pub(crate) fn restart(&mut self, leader: Option<NodeId>) {
        *self = Self::new(leader.unwrap_or(self.from));
    }

    /// The old state is deleted.
    pub(crate) fn on_cleared(&mut self) {
        self.step = Step::Ready;
    }

    /// The writer has written a batch. That has all chunks which were waiting when it began, and the next one takes the others.
    pub(crate) fn on_applied(&mut self) {
        self.unwritten_chunks = 0;
        if self.step == Step::Writing {
            self.step = Step::Ready;
        }
    }

    /// The node that sends the chunks.
    pub(crate) fn sender(&self) -> NodeId {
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

    /// The last log entry in the snapshot, or 0 before the first chunk.
    pub(crate) fn applied(&self) -> LogIndex {
        self.applied
    }

    pub(crate) fn copied_bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn has_chunks(&self) -> bool {
        self.chunk > 0
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_chunks() || self.is_waiting()
    }

    /// Whether this is the chunk that was requested.
    pub(super) fn awaits(&self, from: NodeId, chunk: u32) -> bool {
        matches!(self.step, Step::Requested(_) | Step::Lost)
            && (self.from, self.chunk) == (from, chunk)
    }

    /// Whether the request or its chunk seems lost. The timeout follows the link, or repeated chunks would crowd a slow one.
    pub(super) fn is_late(&self, now: Time, timeout_min: Duration) -> bool {
        let Step::Requested(at) = self.step else {
            return self.step == Step::Lost;
        };

        let timeout = (self.last_wait * 2).max(at.since(self.awaited_since));
        now.since(at) > timeout.clamp(timeout_min, RETRY_MAX)
    }

    /// Notes whether the sender is silent while another node leads. Returns whether that has lasted too long.
    pub(super) fn gives_up(&mut self, now: Time, is_replaceable: bool) -> bool {
        if !is_replaceable || !self.has_chunks() || self.step == Step::Complete {
            self.replaceable_since = None;
            return false;
        }

        let since = *self.replaceable_since.get_or_insert(now);
        now.since(since) > since.since(self.began_at).clamp(PATIENCE_MIN, PATIENCE_MAX)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.step == Step::Ready
    }

    /// Whether the last chunk has arrived.
    pub(crate) fn is_complete(&self) -> bool {
        self.step == Step::Complete
    }

    pub(super) fn hold_chunk(&mut self, items: Vec<SnapshotItem>, end: LogStart) {
        self.held_chunk = Some((items, end));
    }

    /// Where the log goes on after the chunk that is held.
    pub(super) fn held_end(&self) -> Option<&LogStart> {
        self.held_chunk.as_ref().map(|(_, end)| end)
    }

    pub(super) fn take_held_chunk(&mut self) -> Option<(Vec<SnapshotItem>, LogStart)> {
        self.held_chunk.take()
    }

    /// Notes that the next chunk is requested from this node, and returns its number.
    pub(super) fn request(&mut self, now: Time, from: NodeId) -> u32 {
        if !self.is_waiting() {
            self.awaited_since = now;
        }
        if !self.has_chunks() {
            self.began_at = now;
        }

        self.from = from;
        self.step = Step::Requested(now);
        self.chunk
    }

    /// The awaited chunk has arrived, and is being written.
    pub(super) fn accept(&mut self, now: Time, arrived: &SnapshotChunk) {
        self.chunk += 1;
        self.applied = arrived.applied;
        self.bytes += arrived.bytes() as u64;
        self.last_wait = now.since(self.awaited_since);
        self.unwritten_chunks += 1;

        self.step = if arrived.end.is_some() {
            Step::Complete
        } else if self.unwritten_chunks < UNWRITTEN_CHUNKS_MAX {
            Step::Ready
        } else {
            Step::Writing
        };
    }

    pub(crate) fn view(&self, now: Time, estimated_bytes: Option<u64>) -> CatchUpView {
        if self.step == Step::Clearing {
            return CatchUpView::default();
        }

        let total_bytes = estimated_bytes.filter(|total| *total > self.bytes);
        let time_for =
            |total| seconds_left(self.bytes, now.since(self.began_at), total - self.bytes);
        CatchUpView {
            stage: CatchUpStage::Copying,
            copied_bytes: self.bytes,
            total_bytes,
            seconds_left: total_bytes.and_then(time_for),
            is_stuck: self.awaits(self.from, self.chunk)
                && now.since(self.awaited_since) >= STUCK_AFTER,
            ..CatchUpView::default()
        }
    }
}
