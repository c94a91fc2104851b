//! While a node's clients write often, it exchanges changes with other regions in a *beat*, and no longer after each commit.
//!
//! Each batch costs a read, a packet, and a commit in every other region, however few changes it has. So a busy node sends only at the
//! beat, and proposes the batches that it receives together with its own writes, or else at the beat. A backlog or a waiting client never
//! waits for it.

use std::collections::BTreeSet;

use crate::model::time::micros;
use crate::node::protocol::ClockReading;
use crate::{Duration, PartitionId, Time};

/// The interval of the beat. A longer one saves no more.
const INTERVAL: Duration = Duration::from_millis(20);

/// What a flush of a busy node may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Occasion {
    #[default]
    Nothing,
    /// Writes of clients go into a log, and merges go with them.
    Writes,
    /// It merges, and sends.
    Beat,
}

/// Decides when changes are sent and merged.
#[derive(Debug, Default)]
pub(crate) struct Beat {
    /// The log entries with writes of clients since the last tick.
    entries: u32,
    is_busy: bool,
    /// The next beat, if anything waits for it.
    next: Option<Time>,
    /// What the present flush is, or the next one.
    flush: Occasion,
    /// The partitions that have changes to send at the next beat.
    senders: BTreeSet<PartitionId>,
}

impl Beat {
    /// A partition has proposed writes of clients.
    pub(crate) fn on_proposed(&mut self) {
        self.entries = self.entries.saturating_add(1);
        self.flush = self.flush.max(Occasion::Writes);
    }

    pub(crate) fn on_tick(&mut self, entries_min: u32) {
        self.is_busy = std::mem::take(&mut self.entries) >= entries_min;
    }

    /// When the node must be flushed, even if it gets no input.
    pub(crate) fn next(&self) -> Option<Time> {
        self.next
    }

    /// Returns the partitions that may send now, after they have waited.
    pub(crate) fn begin_flush(&mut self, now: Time) -> BTreeSet<PartitionId> {
        if self.next.take_if(|next| *next <= now).is_none() {
            return BTreeSet::new();
        }

        self.flush = Occasion::Beat;
        std::mem::take(&mut self.senders)
    }

    pub(crate) fn end_flush(&mut self) {
        self.flush = Occasion::Nothing;
    }

    pub(crate) fn holds_back_sending(&self) -> bool {
        self.is_busy && self.flush < Occasion::Beat
    }

    pub(crate) fn holds_back_merges(&self) -> bool {
        self.is_busy && self.flush < Occasion::Writes
    }

    /// A partition sends its changes at the next beat.
    pub(crate) fn send_later(&mut self, partition: PartitionId, clocks: ClockReading) {
        self.senders.insert(partition);
        self.schedule(clocks);
    }

    /// Something waits for the next beat. That follows the region's clock, so the batches of all its nodes arrive together.
    pub(crate) fn schedule(&mut self, clocks: ClockReading) {
        let interval = micros(INTERVAL);
        let left = Duration::from_micros(interval - clocks.wall.0 % interval);
        self.next.get_or_insert(clocks.time.after(left));
    }
}
