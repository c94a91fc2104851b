//! Admission by delay: how much the leaders of a node may put into their logs.
//!
//! What is in a log can neither be overtaken nor taken back. So the logs hold only as much unapplied work as the node finishes within
//! the target delay, and the rest waits before them. That *window* follows whatever is slowest: syncs, followers, the writer or merges.
//! If clients do not slow down, [`shedding`](super::shedding) shortens the queues.

use std::collections::{BTreeMap, VecDeque};

use super::pending::Pending;
use super::shedding::Shedding;
use crate::node::timing::TICK;
use crate::{Duration, KeyspaceId, PartitionId, Time};

/// The target for the time from a proposal until it is applied, on disks without latency.
const TARGET_TICKS: usize = 2;
/// The target grows by so many syncs. A write takes up to two, so the window can still grow with each round.
const TARGET_SYNCS: u32 = 4;
const TARGET_TICKS_MAX: usize = 25;
/// Work is finished in bursts, so its rate is measured over at least so many ticks. With more, the window would open too slowly.
const MEASURED_TICKS_MIN: usize = 8;
/// After so many ticks without a wait for room, further requests count as a burst.
const CALM_TICKS: usize = 50;
/// A keyspace may always have this fraction of the window, so only heavy ones wait.
const LIGHT_DIVISOR: usize = 8;
/// A partition with nothing in flight may always take this fraction of the least window, whatever holds up the others.
const SMALL_DIVISOR: usize = 32;
/// The fraction of the work that other regions keep while clients wait.
const BACKLOG_DIVISOR: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// The window of an idle node. It grows with the target.
    window_min: usize,
    target_ticks: usize,
    /// The bytes that each leader has begun and not applied, unless there are none.
    loads: BTreeMap<PartitionId, Load>,
    total_load: usize,
    /// The part of it that other regions have sent.
    total_backlog: usize,
    /// The bytes that were finished since the last tick.
    finished: usize,
    /// The same for the earlier ticks, the latest first, and their sum.
    earlier: VecDeque<usize>,
    finished_earlier: usize,
    /// The partitions whose requests wait for room, and since when.
    waiting: BTreeMap<PartitionId, Time>,
    /// What is left of [`CALM_TICKS`].
    ticks_until_calm: usize,
    /// The bytes that other regions may begin although clients wait. A large batch makes this negative.
    backlog_credit: isize,
    pub(crate) shedding: Shedding,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    bytes: usize,
    /// The part of it that other regions have sent. It counts as finished first.
    backlog: usize,
}

impl Admission {
    pub(crate) fn new(window_min: usize) -> Self {
        Self {
            window_min,
            target_ticks: TARGET_TICKS,
            ..Self::default()
        }
    }

    /// `sync_latency` is the time that even a small sync takes.
    pub(crate) fn on_tick(&mut self, sync_latency: Duration) {
        let sync_ticks = sync_latency.saturating_mul(TARGET_SYNCS).as_micros() / TICK.as_micros();
        let sync_ticks = usize::try_from(sync_ticks).unwrap_or(usize::MAX);
        self.target_ticks = TARGET_TICKS
            .saturating_add(sync_ticks)
            .min(TARGET_TICKS_MAX);

        self.earlier.push_front(std::mem::take(&mut self.finished));
        self.earlier.truncate(self.measured_ticks());
        self.finished_earlier = self.earlier.iter().sum();

        let is_full = !self.waiting.is_empty() || self.total_load >= self.window();
        self.ticks_until_calm = if is_full {
            CALM_TICKS
        } else {
            self.ticks_until_calm.saturating_sub(1)
        };
    }

    pub(crate) fn set_load(&mut self, partition: PartitionId, bytes: usize) {
        let before = self.loads.get(&partition).copied().unwrap_or_default();
        if bytes == before.bytes {
            return;
        }

        let finished = before.bytes.saturating_sub(bytes);
        let backlog = before.backlog.saturating_sub(finished);
        match bytes {
            0 => self.loads.remove(&partition),
            _ => self.loads.insert(partition, Load { bytes, backlog }),
        };
        self.total_load = self.total_load + bytes - before.bytes;
        self.total_backlog -= before.backlog - backlog;
        self.finished += finished;

        let earned = finished.div_ceil(BACKLOG_DIVISOR).cast_signed();
        let credit_max = (self.window() / BACKLOG_DIVISOR).cast_signed();
        self.backlog_credit = (self.backlog_credit + earned).min(credit_max);
    }

    fn measured_ticks(&self) -> usize {
        self.target_ticks.max(MEASURED_TICKS_MIN)
    }

    fn loads_of(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &Load> {
        let own = self
            .loads
            .iter()
            .filter(move |(id, _)| id.keyspace == keyspace);
        own.map(|(_, load)| load)
    }

    fn window(&self) -> usize {
        let finished = self.finished + self.finished_earlier;
        let per_tick = finished / self.measured_ticks();

        // The longer a sync takes, the fewer rounds a burst has to open the window before its deadlines.
        let mut per_tick_min = self.window_min / TARGET_TICKS;
        if self.ticks_until_calm == 0 {
            per_tick_min *= self.target_ticks / TARGET_TICKS;
        }
        per_tick.max(per_tick_min) * self.target_ticks
    }

    /// How many bytes a keyspace may begin. The last request may exceed that. What other regions have begun does not count.
    fn room_of(&self, keyspace: KeyspaceId) -> usize {
        let window = self.window();
        let free = window.saturating_sub(self.total_load - self.total_backlog);
        let share = window / LIGHT_DIVISOR;
        if free >= share {
            return free;
        }

        let own = self
            .loads_of(keyspace)
            .map(|it| it.bytes - it.backlog)
            .sum();
        free.max(share.saturating_sub(own))
    }

    /// How many of a partition's queued requests may begin now. If that is not all of them, the partition gets a later turn.
    pub(crate) fn admit<'a>(
        &mut self,
        partition: PartitionId,
        queue: impl Iterator<Item = &'a Pending>,
    ) -> usize {
        let room = self.room_of(partition.keyspace);
        let is_idle = || !self.loads.contains_key(&partition);

        self.waiting.remove(&partition);

        let mut count = 0;
        let mut bytes = 0;
        for pending in queue {
            let size = pending.size();
            let fits = bytes < room || bytes + size <= self.window_min / SMALL_DIVISOR && is_idle();
            if !fits {
                self.waiting.insert(partition, pending.arrived);
                break;
            }

            count += 1;
            bytes += size;
        }

        self.shedding.on_admitted(partition.keyspace, bytes);
        count
    }

    /// The partitions that wait for room, the one with the oldest request first.
    pub(crate) fn waiting(&self) -> Vec<PartitionId> {
        let mut waiting: Vec<_> = self.waiting.keys().copied().collect();
        waiting.sort_by_key(|partition| self.waiting.get(partition));
        waiting
    }

    /// Ends the wait of a partition if there is room for it.
    pub(crate) fn take_turn(&mut self, partition: PartitionId) -> bool {
        self.room_of(partition.keyspace) > 0 && self.waiting.remove(&partition).is_some()
    }

    /// Whether changes of other regions may begin. They take what clients leave, but keep a share.
    pub(crate) fn admits_backlog(&self, keyspace: KeyspaceId) -> bool {
        let window = self.window();
        if self.total_load < window && self.waiting.is_empty() {
            return true;
        }

        let begun = self.loads_of(keyspace).map(|it| it.backlog);
        self.backlog_credit >= 0 && begun.sum::<usize>() < window
    }

    pub(crate) fn on_backlog_proposed(&mut self, partition: PartitionId, load: usize) {
        let before = self.total_load;
        self.set_load(partition, load);

        let added = self.total_load.saturating_sub(before);
        if let Some(load) = self.loads.get_mut(&partition) {
            load.backlog += added;
            self.total_backlog += added;
        }

        // Room that nobody else wanted costs nothing.
        if self.backlog_credit >= 0 {
            self.backlog_credit -= added.cast_signed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_opens_for_a_burst_only_after_a_calm() {
        let latency = Duration::from_millis(200);
        let partition = PartitionId {
            keyspace: KeyspaceId(1),
            index: 0,
        };
        let mut admission = Admission::new(1_000);
        admission.on_tick(latency);
        assert_eq!(admission.window(), 25_000);

        admission.set_load(partition, 25_000);
        admission.on_tick(latency);
        admission.set_load(partition, 0);
        for _ in 1..CALM_TICKS {
            admission.on_tick(latency);
        }
        assert_eq!(admission.window(), 5_000);

        admission.on_tick(latency);
        assert_eq!(admission.window(), 25_000);
    }

    #[test]
    fn a_large_batch_of_another_region_holds_up_the_next_one_and_no_client() {
        let keyspace = KeyspaceId(1);
        let partition = PartitionId { keyspace, index: 0 };
        let mut admission = Admission::new(1_000);

        admission.on_backlog_proposed(partition, 5_000);
        assert_eq!(admission.room_of(keyspace), 1_000);
        assert!(!admission.admits_backlog(keyspace));

        admission.set_load(partition, 6_000);
        assert_eq!(admission.room_of(keyspace), 0);

        admission.set_load(partition, 0);
        assert!(admission.admits_backlog(keyspace));
    }
}
