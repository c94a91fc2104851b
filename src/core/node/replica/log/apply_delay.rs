//! A follower that nobody reads applies its log once in a tick. Its entries then share a batch, and the wake-ups of two threads. It also
//! [needs no message](sterna_consensus::Raft::set_patient) about each commit.
//!
//! So that readers see no older data, the first `eventual` read waits for the entries that are delayed or presumably committed, and ends
//! the delays for a while.

use sterna_consensus::LogIndex;

/// So many bytes of entries are applied at once, because the partitions that the node leads wait for the same writer.
const DELAYED_BYTES_FULL: u64 = 32 << 10;
/// After a read, nothing is delayed for so many ticks.
const EAGER_TICKS: u64 = 100;
/// A read waits at most for so many ticks. A slow disk makes `eventual` reads stale, but not unavailable.
const WAIT_TICKS: u64 = 2;

/// Decides when a follower gives committed entries to the applier.
#[derive(Debug, Default)]
pub(crate) struct ApplyDelay {
    /// The last tick in which entries were given.
    given_at: u64,
    /// The last entry that was delayed. It may have been given or applied since.
    delayed: LogIndex,
    /// Until this tick, nothing is delayed.
    eager_until: u64,
    /// Until this tick, reads wait for `delayed`.
    wait_until: u64,
    has_parked_reads: bool,
}

impl ApplyDelay {
    pub(crate) fn has_readers(&self, tick: u64) -> bool {
        tick < self.eager_until
    }

    /// Whether `bytes` of entries, up to `committed`, wait for more. If not, the caller gives them to the applier.
    pub(crate) fn delays(&mut self, tick: u64, committed: LogIndex, bytes: u64) -> bool {
        let is_first_of_tick = std::mem::replace(&mut self.given_at, tick) != tick;
        if is_first_of_tick || bytes >= DELAYED_BYTES_FULL || self.has_readers(tick) {
            return false;
        }

        self.delayed = committed;
        true
    }

    /// Notes an `eventual` read. Returns whether the caller must park it. Up to `untold`, the leader may have committed without a word.
    pub(crate) fn parks_read(&mut self, tick: u64, applied: LogIndex, untold: LogIndex) -> bool {
        if !self.has_readers(tick) {
            self.delayed = self.delayed.max(untold);
            self.wait_until = tick + WAIT_TICKS;
        }
        self.eager_until = tick + EAGER_TICKS;

        let must_wait = applied < self.delayed && tick < self.wait_until;
        self.has_parked_reads |= must_wait;
        must_wait
    }

    /// Whether reads were parked since the last call.
    pub(crate) fn take_parked_reads(&mut self) -> bool {
        std::mem::take(&mut self.has_parked_reads)
    }
}
