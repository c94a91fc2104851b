//! The threads that evaluate command batches. Scripts may take long, so no other work runs on these threads.
//!
//! A partition stays on one thread while the node leads it, because that thread remembers effects that the store does not have yet.
//! Each keyspace has its own *lane* of threads, so that its long scripts hold up no other keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Mutex};

use sterna_core::evaluation::{EvalRound, Evaluate as _};
use sterna_core::node::Input;
use sterna_core::{Duration, KeyspaceKind, PartitionId, StoreError, Time};
use sterna_evaluator::{Evaluator, Garbage, Sizes};
use tokio::time::Instant;

use super::cold_tasks::ColdTasks;
use super::state::StoreState;
use crate::disk::Error;
use crate::mutex::lock;
use crate::threads::{Cores, Queue, Worker};

/// Further keyspaces share lanes.
const LANES: usize = 8;

/// Work for an [`EvaluatorThread`].
#[derive(Debug)]
enum Request {
    /// Evaluate a round, and send the result with this number.
    Evaluate(u64, PartitionId, Box<EvalRound>),
    /// Drop the cached state of a partition.
    Forget(PartitionId),
}

/// The event loop's side of the threads.
pub(crate) struct Evaluators {
    /// One for each thread.
    queues: Vec<Queue<Request>>,
    /// The thread of each partition that has had a round since the node leads it.
    assigned: Mutex<BTreeMap<PartitionId, usize>>,
    pub(crate) budget: Arc<CacheBudget>,
}

impl Evaluators {
    /// Starts the threads. With the variable `STERNA_TEST_LARGE_KEYS`, nearly all keys count as large; see `docs/internals/testing.md`.
    pub(super) fn start(cores: Cores, shared: &Arc<StoreState>) -> Result<Self, Error> {
        let sizes = match std::env::var_os("STERNA_TEST_LARGE_KEYS") {
            Some(_) => Sizes::TINY,
            None => Sizes::DEFAULT.with_cache(shared.cache.key_bytes()),
        };
        let budget = Arc::new(CacheBudget {
            bytes_max: sizes.cache_bytes(),
            threads: AtomicUsize::new(1),
            used: AtomicUsize::new(0),
        });

        let queues = Vec::from_iter((0..LANES * cores.evaluators()).map(|_| Queue::default()));
        for queue in &queues {
            let thread = EvaluatorThread {
                evaluator: Evaluator::with_clock(script_clock).with_sizes(sizes),
                tables: sterna_tables::Evaluator::default(),
                budget: Arc::clone(&budget),
                counted_bytes: 0,
                reloads: RecentReloads::default(),
                shared: Arc::clone(shared),
            };
            shared.threads.start(thread, queue)?;
        }
        Ok(Self {
            queues,
            assigned: Mutex::default(),
            budget,
        })
    }

    /// Queues a round. A partition's first round assigns it to a thread.
    pub(super) fn evaluate(&self, number: u64, partition: PartitionId, round: Box<EvalRound>) {
        let mut assigned = lock(&self.assigned);
        let thread = assigned.get(&partition).copied().unwrap_or_else(|| {
            let thread = choose_thread(&assigned, partition, self.queues.len() / LANES);
            assigned.insert(partition, thread);
            self.budget.share_among(&assigned);
            thread
        });
        self.send(thread, Request::Evaluate(number, partition, round));
    }

    /// Drops the cached state of the partitions that the node no longer leads.
    pub(super) fn retain(&self, leads: impl Fn(PartitionId) -> bool) {
        let mut assigned = lock(&self.assigned);
        let before = assigned.len();
        for (partition, thread) in assigned.extract_if(.., |partition, _| !leads(*partition)) {
            self.send(thread, Request::Forget(partition));
        }

        if assigned.len() < before {
            self.budget.share_among(&assigned);
        }
    }

    pub(super) fn close(&self) {
        self.queues.iter().for_each(Queue::close);
    }

    fn send(&self, thread: usize, request: Request) {
        if let Some(queue) = self.queues.get(thread) {
            queue.send(request);
        }
    }
}

/// The thread with the fewest partitions in the keyspace's lane. A new keyspace gets the lane with the fewest partitions.
fn choose_thread(
    assigned: &BTreeMap<PartitionId, usize>,
    partition: PartitionId,
    per_lane: usize,
) -> usize {
    let in_lane = |lane: &usize| {
        assigned
            .values()
            .filter(|it| *it / per_lane == *lane)
            .count()
    };
    let sibling = assigned
        .iter()
        .find(|(id, _)| id.keyspace == partition.keyspace);
    let lane = match sibling {
        Some((_, thread)) => thread / per_lane,
        None => (0..LANES).min_by_key(in_lane).unwrap_or(0),
    };

    let on_thread = |thread: &usize| assigned.values().filter(|it| *it == thread).count();
    let threads = lane * per_lane..(lane + 1) * per_lane;
    threads.min_by_key(on_thread).unwrap_or(0)
}

/// The memory budget that the object caches of all threads share.
pub(crate) struct CacheBudget {
    bytes_max: usize,
    /// The number of threads that have partitions, at least 1.
    threads: AtomicUsize,
    pub(crate) used: AtomicUsize,
}

impl CacheBudget {
    fn share_among(&self, assigned: &BTreeMap<PartitionId, usize>) {
        let threads = BTreeSet::from_iter(assigned.values());
        self.threads.store(threads.len().max(1), Relaxed);
    }

    /// The limit of a thread that now uses `own_bytes`: what the other threads leave, and at least an equal share. If it needs its share,
    /// the others shrink their caches in their next rounds.
    fn limit(&self, own_bytes: usize) -> usize {
        let others = self.used.load(Relaxed).saturating_sub(own_bytes);
        let left = self.bytes_max.saturating_sub(others);
        left.max(self.bytes_max / self.threads.load(Relaxed))
    }
}

/// Evaluates rounds on the newest snapshot.
struct EvaluatorThread {
    evaluator: Evaluator,
    tables: sterna_tables::Evaluator,
    budget: Arc<CacheBudget>,
    /// This thread's part of [`CacheBudget::used`].
    counted_bytes: usize,
    reloads: RecentReloads,
    shared: Arc<StoreState>,
}

impl Worker for EvaluatorThread {
    const NAME: &str = "sterna-evaluate";
    type Request = Request;

    fn on_request(&mut self, request: Request) -> Result<(), Error> {
        let discarded = match request {
            Request::Evaluate(number, partition, round) => {
                self.evaluate(number, partition, *round)?;
                self.evaluator.take_discarded()
            }
            Request::Forget(partition) => {
                self.tables.forget(partition);
                self.evaluator.forget(partition)
            }
        };
        if !discarded.is_empty() {
            let queue = Queue::default();
            queue.send(discarded);
            // If no thread can be started, this one frees the objects when it drops the queue.
            _ = self.shared.threads.start(FreeThread, &queue);
        }

        let bytes = self.evaluator.cached_bytes();
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.counted_bytes, bytes));
        self.budget.used.fetch_add(change, Relaxed);
        Ok(())
    }
}

impl EvaluatorThread {
    fn evaluate(
        &mut self,
        number: u64,
        partition: PartitionId,
        mut round: EvalRound,
    ) -> Result<(), StoreError> {
        let mut cold = ColdTasks::take(partition, &mut round, &self.evaluator, &self.shared);

        let (evaluator, snapshot) = (&mut self.evaluator, self.shared.snapshots.load());
        evaluator.limit_cache(self.budget.limit(self.counted_bytes));
        let before = evaluator.expired_keys() + self.tables.expired_items();
        let mut outcome = if partition.kind() == KeyspaceKind::Tables {
            self.tables.evaluate(partition, number, round, &*snapshot)?
        } else {
            evaluator.evaluate(partition, number, round, &*snapshot)?
        };
        let expired = evaluator.expired_keys() + self.tables.expired_items() - before;
        let counters = &self.shared.counters;
        counters.expired_keys.fetch_add(expired, Relaxed);
        counters.rounds.fetch_add(1, Relaxed);

        let reloads = evaluator.take_reloads(partition);
        counters.reloads.fetch_add(reloads, Relaxed);
        if reloads > 0 && self.reloads.are_alarming(reloads, Instant::now()) {
            tracing::warn!(
                "large Redis keys do not fit into the cache together, so commands that need all of a key keep loading it again: raise \
                 `--cache-mib`, or use smaller keys"
            );
        }

        cold.defer(&mut outcome);
        self.shared
            .send(Input::Evaluated(number, partition, outcome));
        cold.prefetch(&self.shared);
        Ok(())
    }
}

/// Counts the reloads of large keys, for one warning in each period that has many.
#[derive(Default)]
struct RecentReloads {
    since: Option<Instant>,
    count: u64,
}

impl RecentReloads {
    const PERIOD: Duration = Duration::from_mins(10);
    const ALARMING: u64 = 100;

    fn are_alarming(&mut self, more: u64, now: Instant) -> bool {
        if self.since.is_none_or(|since| now - since >= Self::PERIOD) {
            (self.since, self.count) = (Some(now), 0);
        }

        let was_alarming = self.count >= Self::ALARMING;
        self.count += more;
        !was_alarming && self.count >= Self::ALARMING
    }
}

/// Frees the large objects that an evaluator has discarded, and then ends.
struct FreeThread;

impl Worker for FreeThread {
    const NAME: &str = "sterna-free";
    const STACK_BYTES: usize = 2 << 20;
    type Request = Garbage;

    fn on_request(&mut self, _dropped: Garbage) -> Result<(), Error> {
        Ok(())
    }
}

/// The clock that limits scripts.
fn script_clock() -> Time {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Time(0).after(START.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_reloads_are_alarming_once_in_a_period() {
        let mut reloads = RecentReloads::default();
        let start = Instant::now();

        assert!(!reloads.are_alarming(99, start));
        assert!(reloads.are_alarming(1, start));
        assert!(!reloads.are_alarming(500, start));

        let later = start + RecentReloads::PERIOD;
        assert!(!reloads.are_alarming(99, later));
        assert!(reloads.are_alarming(1, later));
    }

    #[test]
    fn keyspaces_share_threads_only_when_all_lanes_are_taken() {
        let mut assigned = BTreeMap::new();
        for keyspace in (0..9).map(sterna_core::KeyspaceId) {
            for index in 0..3 {
                let partition = PartitionId { keyspace, index };
                assigned.insert(partition, choose_thread(&assigned, partition, 2));
            }
        }

        let threads = Vec::from_iter(assigned.into_values());
        assert_eq!(threads[..6], [0, 1, 0, 2, 3, 2]);
        assert_eq!(threads[21..], [14, 15, 14, 1, 0, 1]);
    }

    #[test]
    fn a_thread_may_use_what_the_others_leave_and_at_least_its_share() {
        for (own_bytes, others, limit) in [(0, 0, 100), (90, 0, 100), (90, 25, 75), (10, 90, 25)] {
            let budget = CacheBudget {
                bytes_max: 100,
                threads: AtomicUsize::new(4),
                used: AtomicUsize::new(own_bytes + others),
            };
            assert_eq!(budget.limit(own_bytes), limit);
        }
    }
}
