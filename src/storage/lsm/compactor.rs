//! Compacts the tables of a column family until nothing is due. The engine would take one step after each flush, and a deep tree needs more.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use sterna_core::ColumnFamily;
use tokio::time::Instant;

use super::backlog::{Backlog, CompactionSpeed, Targets};
use super::pacing::Pace;
use super::shape::{LAST_LEVEL, Shape};
use super::strategy::Compaction;
use super::tree::Tree;
use crate::CacheSize;
use crate::disk::{DiskCall, Error, engine_error, free_bytes, watched};
use crate::mutex::lock;
use crate::threads::{COMPACTION_THREAD, Queue, Worker};

/// Tables grow with a very large store, so that there are about this many. The engine plans each step in cubic time.
const TABLES_MAX: u64 = 512;
/// The top level of the records is compacted when it has so many tables. With fewer, the level below is rewritten more often.
const TOP_TABLES: u8 = 12;
/// The same where scans are common, which read each run, where a compaction rewrites little, or where the disk has little room for a compaction.
const TOP_TABLES_FEW: u8 = 4;
/// A disk has little room if fewer tables fit on it.
const ROOMY_TABLES: u64 = 64;
/// With so many runs in the top level, compactions do not pause.
const URGENT_RUNS: usize = 16;
/// With so many tables there, only clients may add more. Sorted tables can be many, and yet form a single run.
const CROWDED_TABLES: usize = 16;
/// The limits of the ratio between the sizes of two levels. Beyond the upper one, the engine begins another level.
const RATIO_MIN: f32 = 2.0;
const RATIO_MAX: f32 = 8.0;
/// Keeps the last level below its target, which it must reach only with [`RATIO_MAX`].
const RATIO_MARGIN: f32 = 1.05;
/// An early compaction is left out if it would have to wait for more due ones.
const DUE_STEPS_MAX: usize = 32;
/// How often to poll whether the engine's worker has finished a compaction.
const WORKER_PAUSE: Duration = Duration::from_millis(10);
/// How often a compaction that waits for disk space checks again.
const SPACE_PAUSE: Duration = Duration::from_secs(1);
/// Higher values of `disk_full_bytes` count as this. The store learns the limit only at its start, and a far too high one may be corrected
/// since, so that clients write again.
const FULL_BYTES_MAX: u64 = 256 << 20;

pub(crate) struct Compactor {
    pub(crate) tree: Tree,
    pub(crate) pace: Pace,
    space: ColumnFamily,
    cache: CacheSize,
    /// Held during a step.
    turn: Mutex<()>,
    progress: Mutex<Progress>,
    /// Follows from the progress and the shape. Those who read it must not wait for the tree's lock.
    backlog: Mutex<Backlog>,
    /// Below so many free bytes, the node takes no writes.
    full_bytes: AtomicU64,
    awaits_space: AtomicBool,
    #[cfg(test)]
    pretended_free_bytes: Mutex<Option<u64>>,
    pub(crate) wakeups: Queue<()>,
}

struct Progress {
    /// When the running step has begun. `None` once nothing is due.
    step_began: Option<Instant>,
    speed: CompactionSpeed,
}

impl Compactor {
    pub(crate) fn new(space: ColumnFamily, tree: Tree, pace: Pace, cache: CacheSize) -> Self {
        Self {
            tree,
            pace,
            space,
            cache,
            turn: Mutex::default(),
            progress: Mutex::new(Progress {
                step_began: None,
                speed: CompactionSpeed::UNKNOWN,
            }),
            backlog: Mutex::default(),
            full_bytes: AtomicU64::new(0),
            awaits_space: AtomicBool::new(false),
            #[cfg(test)]
            pretended_free_bytes: Mutex::default(),
            wakeups: Queue::for_wakeups(),
        }
    }

    /// Sets `disk_full_bytes`. Below that, due compactions wait unless they surely fit.
    pub(crate) fn set_full_bytes(&self, bytes: u64) {
        self.full_bytes.store(bytes.min(FULL_BYTES_MAX), Relaxed);
    }

    pub(crate) fn on_flush(&self) {
        self.update_backlog();
        self.wakeups.send(());
    }

    pub(crate) fn stop(&self) {
        self.pace.stop();
        self.wakeups.cancel();
    }

    pub(crate) fn backlog(&self) -> Backlog {
        *lock(&self.backlog)
    }

    /// Whether the top level is well beyond its target, so that only clients should add to it.
    pub(crate) fn is_top_crowded(&self) -> bool {
        self.tree.shape().level(0).len() >= CROWDED_TABLES
    }

    /// Whether the top level is crowded, and a compaction has the disk space to change that.
    pub(crate) fn will_relieve_top(&self) -> bool {
        let has_space = || !self.awaits_space.load(Relaxed) || self.fits_top(&self.tree.shape());
        self.is_top_crowded() && has_space()
    }

    /// The usual size of new tables.
    pub(crate) fn table_bytes(&self, shape: &Shape) -> u64 {
        self.cache.table_bytes().max(shape.all_bytes() / TABLES_MAX)
    }

    /// Lets the tables go that only the engine's [history of versions](Tree::forget_old_versions) keeps.
    pub(crate) fn forget_old_versions(&self) -> Result<(), Error> {
        let forget = || self.tree.forget_old_versions();
        watched(DiskCall::Background, forget).map_err(engine_error("delete old tables"))
    }

    /// Does the compaction that `choose` returns, once nothing is due. Returns whether it has changed anything.
    pub(super) fn compact_early(
        &self,
        choose: impl FnOnce(&Shape) -> Result<Option<Compaction>, Error>,
    ) -> Result<bool, Error> {
        if !self.compact_due(DUE_STEPS_MAX)? {
            return Ok(false);
        }

        let _turn = self.take_turn();

        // After this step, the thread finds out whether anything is due, and clears the backlog if not.
        self.wakeups.send(());

        let Some(step) = choose(&self.tree.shape())? else {
            return Ok(false);
        };
        self.compact(step)
    }

    /// Returns whether nothing is due any more.
    pub(crate) fn compact_due(&self, steps_max: usize) -> Result<bool, Error> {
        for _ in 0..steps_max {
            let _turn = self.take_turn();

            if !self.compact_next_due()? {
                lock(&self.progress).step_began = None;
                self.update_backlog();
                return Ok(true);
            }
        }

        self.wakeups.send(());
        Ok(false)
    }

    fn compact_next_due(&self) -> Result<bool, Error> {
        let shape = self.tree.shape();
        let targets = self.targets(&shape);

        let backlog = targets.backlog_bytes(&shape);
        let awaits_space = must_wait(self.free_bytes(), backlog, self.full_bytes.load(Relaxed));
        self.awaits_space.store(awaits_space, Relaxed);
        if awaits_space {
            let table_bytes = targets.table_bytes;
            let is_needed = self.is_top_crowded() && self.fits_top(&shape);
            return Ok(is_needed && self.compact(Compaction::Top { table_bytes })?);
        }

        // The top level waits for levels that are more overdue. If it went first, they would grow, and with them each of its compactions.
        if self.compact(Compaction::Due(targets))? {
            return Ok(true);
        }

        // The engine does nothing at all if it finds no compaction in the level that is most overdue.
        if shape.top_runs >= usize::from(targets.top_tables) || self.is_top_crowded() {
            let table_bytes = targets.table_bytes;
            let has_compacted = self.compact(Compaction::Top { table_bytes })?;
            return Ok(has_compacted || !self.pace.is_stopped() && self.tree.is_compacting());
        }
        Ok(false)
    }

    /// Whether a compaction of the top level surely leaves a quarter of the free space.
    fn fits_top(&self, shape: &Shape) -> bool {
        shape.bytes(0..=0) + shape.first_level_bytes() <= self.free_bytes() / 4 * 3
    }

    fn free_bytes(&self) -> u64 {
        #[cfg(test)]
        if let Some(bytes) = *lock(&self.pretended_free_bytes) {
            return bytes;
        }

        free_bytes(self.tree.keyspace.path()).unwrap_or(u64::MAX)
    }

    fn targets(&self, shape: &Shape) -> Targets {
        let table_bytes = self.table_bytes(shape);

        let has_room = self.free_bytes() / table_bytes >= ROOMY_TABLES;
        let is_large = shape.bytes(1..=LAST_LEVEL) > table_bytes * u64::from(TOP_TABLES_FEW);
        let top_tables = if self.space == ColumnFamily::Records && has_room && is_large {
            TOP_TABLES
        } else {
            TOP_TABLES_FEW
        };

        // The levels grow evenly from the first to the last.
        let growth = shape.last_level_bytes() as f32 / (table_bytes * u64::from(top_tables)) as f32;
        let steps = (LAST_LEVEL - shape.first_level()).max(1);
        let ratio =
            (growth.powf(f32::from(steps).recip()) * RATIO_MARGIN).clamp(RATIO_MIN, RATIO_MAX);

        Targets {
            table_bytes,
            top_tables,
            ratio,
        }
    }

    pub(super) fn compact(&self, step: Compaction) -> Result<bool, Error> {
        if self.pace.is_stopped() {
            return Ok(false);
        }

        let shape = self.tree.shape();
        let began = Instant::now();
        let has_compacted = match watched(DiskCall::Background, || self.tree.compact(step, &shape))
        {
            // That is how a compaction is interrupted.
            Err(_) if self.pace.is_stopped() => false,
            result => result.map_err(engine_error("merge tables"))?,
        };

        let bytes = shape.bytes_gone_in(&self.tree.shape());
        let speed = &mut lock(&self.progress).speed;
        speed.on_compaction(bytes, began.elapsed(), self.table_bytes(&shape));
        Ok(has_compacted)
    }

    pub(super) fn take_turn(&self) -> MutexGuard<'_, ()> {
        let turn = lock(&self.turn);
        lock(&self.progress).step_began = Some(Instant::now());
        self.update_backlog();

        while self.tree.is_compacting() && !self.pace.is_stopped() {
            std::thread::park_timeout(WORKER_PAUSE);
        }
        turn
    }

    fn update_backlog(&self) {
        // This lock also keeps an older backlog from replacing a newer one.
        let progress = lock(&self.progress);
        let shape = self.tree.shape();

        let backlog = progress.step_began.map(|began| {
            let bytes = self.targets(&shape).backlog_bytes(&shape);

            // A step that is late, because it is an early compaction or the disk has become slow, may well take as long again.
            let time = progress.speed.time_for(bytes).max(began.elapsed());
            Backlog::new(bytes, time, shape.top_runs, self.cache.buffer_bytes())
        });
        *lock(&self.backlog) = backlog.unwrap_or_default();
        self.pace.set_urgent(shape.top_runs >= URGENT_RUNS);
    }
}

impl Worker for Arc<Compactor> {
    const NAME: &str = COMPACTION_THREAD;
    type Request = ();

    fn on_start(&mut self) -> Result<(), Error> {
        self.on_request(())
    }

    fn on_request(&mut self, (): ()) -> Result<(), Error> {
        self.compact_due(usize::MAX).map(drop)
    }

    fn timeout(&self) -> Option<Duration> {
        self.awaits_space.load(Relaxed).then_some(SPACE_PAUSE)
    }

    fn on_timeout(&mut self) -> Result<(), Error> {
        self.on_request(())
    }
}

/// Whether due compactions must wait for disk space. One that runs out of it stops the node, and would do so again after each start.
///
/// They wait only on a full disk, where no client waits for them. There they may take half of what is left.
fn must_wait(free: u64, backlog_bytes: u64, full_bytes: u64) -> bool {
    free < full_bytes && backlog_bytes > free / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lsm::Replacement;
    use crate::size_tests::Model;

    #[test]
    fn on_a_full_disk_a_crowded_top_level_is_compacted_if_that_fits_and_is_not_awaited_otherwise() {
        let model = Model::new();
        let tables = model.engine.tables();
        let records = tables.compactor(ColumnFamily::Records);
        records.set_full_bytes(FULL_BYTES_MAX);

        for number in 0..u8::try_from(CROWDED_TABLES).unwrap() {
            let rows = [[5, number], [6, number]].map(|name| (name.into(), b"value".into()));
            Replacement(records).add_rows(rows.into_iter()).unwrap();
        }
        let top_bytes = records.tree.shape().bytes(0..=0);

        *lock(&records.pretended_free_bytes) = Some(top_bytes);
        records.compact_due(usize::MAX).unwrap();
        assert!(records.is_top_crowded() && !records.will_relieve_top());

        *lock(&records.pretended_free_bytes) = Some(top_bytes / 2 * 3);
        assert!(records.will_relieve_top());
        records.compact_due(usize::MAX).unwrap();
        assert!(!records.is_top_crowded());
    }

    #[test]
    fn compactions_wait_only_on_a_full_disk_on_which_they_may_not_fit() {
        assert!(must_wait(100, 51, 101));
        assert!(!must_wait(100, 50, 101));
        assert!(!must_wait(100, u64::MAX, 100));
    }
}
