//! Merges the tables of a column family until nothing is due. The engine would take one step after each flush, and a deep tree needs more.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use sterna_core::ColumnFamily;

use super::debt::Debt;
use super::error::engine_error;
use super::lock::lock;
use super::lsm::{Merge, Tree};
use super::pacing::Pace;
use super::shape::{LAST_LEVEL, Shape};
use super::{CacheSize, Error, free_bytes};

/// Tables grow with a very large store, so that there are about this many. The engine plans each step in quadratic time.
const TABLES_MAX: u64 = 2_048;
/// The top level of the records is merged when it has so many tables. With fewer, the level below is rewritten more often.
const TOP_TABLES: u8 = 12;
/// The same where scans are common, which read each run, where a merge rewrites little, or where the disk has little room for a merge.
const TOP_TABLES_FEW: u8 = 4;
/// A disk has little room if fewer tables fit on it.
const ROOMY_TABLES: u64 = 64;
/// With so many runs, the top level is merged whatever else is due.
const URGENT_RUNS: usize = 22;
/// The limits of the ratio between the sizes of two levels. Beyond the upper one, the engine begins another level.
const RATIO_MIN: f32 = 2.0;
const RATIO_MAX: f32 = 8.0;
/// Keeps the last level below its target, which it must reach only with [`RATIO_MAX`].
const RATIO_MARGIN: f32 = 1.05;
/// An early merge is left out if it would have to wait for more due ones.
const DUE_STEPS_MAX: usize = 32;
/// How often to poll whether the engine's worker has finished a merge.
const WORKER_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Merger {
    pub(super) tree: Tree,
    pub(super) pace: Pace,
    space: ColumnFamily,
    table_bytes_min: u64,
    /// Held during a step.
    turn: Mutex<()>,
    /// Whether a due merge runs, or another one may follow.
    is_busy: AtomicBool,
    debt: Mutex<Debt>,
    /// Keeps an older debt from replacing a newer one. Those who read the debt must not wait for the tree's lock.
    debt_update: Mutex<()>,
    wake: flume::Sender<()>,
    woken: flume::Receiver<()>,
}

impl Merger {
    pub(super) fn new(space: ColumnFamily, tree: Tree, pace: Pace, cache: CacheSize) -> Self {
        let (wake, woken) = flume::bounded(1);
        Self {
            tree,
            pace,
            space,
            table_bytes_min: cache.table_bytes(),
            turn: Mutex::default(),
            is_busy: AtomicBool::new(false),
            debt: Mutex::default(),
            debt_update: Mutex::default(),
            wake,
            woken,
        }
    }

    /// Runs until it is stopped.
    pub(super) fn run(&self) -> Result<(), Error> {
        while !self.pace.is_stopped() {
            self.merge_due(usize::MAX)?;

            // This cannot fail, because `self` has a sender.
            _ = self.woken.recv();
        }
        Ok(())
    }

    pub(super) fn on_flush(&self) {
        self.update_debt();
        self.wake();
    }

    pub(super) fn stop(&self) {
        self.pace.stop();
        self.wake();
    }

    pub(super) fn debt(&self) -> Debt {
        *lock(&self.debt)
    }

    /// The usual size of new tables.
    pub(super) fn table_bytes(&self, shape: &Shape) -> u64 {
        self.table_bytes_min.max(shape.all_bytes() / TABLES_MAX)
    }

    /// Does the merge that `choose` returns, once nothing is due. Returns whether it has changed anything.
    pub(super) fn merge_early(
        &self,
        choose: impl FnOnce(&Shape) -> Result<Option<Merge>, Error>,
    ) -> Result<bool, Error> {
        if !self.merge_due(DUE_STEPS_MAX)? {
            return Ok(false);
        }

        let _turn = self.take_turn();
        let Some(merge) = choose(&self.tree.shape())? else {
            return Ok(false);
        };
        self.merge(merge)
    }

    /// Returns whether nothing is due any more.
    pub(super) fn merge_due(&self, steps_max: usize) -> Result<bool, Error> {
        for _ in 0..steps_max {
            let _turn = self.take_turn();

            self.is_busy.store(true, Relaxed);
            let has_merged = self.merge_next_due()?;
            self.is_busy.store(has_merged, Relaxed);

            self.update_debt();
            if !has_merged {
                return Ok(true);
            }
        }

        self.wake();
        Ok(false)
    }

    fn merge_next_due(&self) -> Result<bool, Error> {
        let shape = self.tree.shape();
        let table_bytes = self.table_bytes(&shape);

        let free = free_bytes(self.tree.keyspace.path()).unwrap_or(u64::MAX);
        let has_room = free / table_bytes >= ROOMY_TABLES;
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

        let due = Merge::Due {
            table_bytes,
            top_tables,
            ratio,
        };
        if shape.top_runs < URGENT_RUNS && self.merge(due)? {
            return Ok(true);
        }

        // The engine does nothing at all if it finds no merge in the level that is most overdue.
        if shape.top_runs >= usize::from(top_tables) {
            let has_merged = self.merge(Merge::Top { table_bytes })?;
            return Ok(has_merged || !self.pace.is_stopped() && self.tree.is_merging());
        }
        Ok(false)
    }

    fn merge(&self, merge: Merge) -> Result<bool, Error> {
        if self.pace.is_stopped() {
            return Ok(false);
        }

        match self.tree.merge(merge, &self.tree.shape()) {
            // That is how a merge is interrupted.
            Err(_) if self.pace.is_stopped() => Ok(false),
            result => result.map_err(engine_error("merge tables")),
        }
    }

    fn take_turn(&self) -> MutexGuard<'_, ()> {
        let turn = lock(&self.turn);
        while self.tree.is_merging() && !self.pace.is_stopped() {
            std::thread::park_timeout(WORKER_PAUSE);
        }
        turn
    }

    fn update_debt(&self) {
        let _in_order = lock(&self.debt_update);
        let shape = self.tree.shape();
        let full_top_bytes = self.table_bytes(&shape) * u64::from(TOP_TABLES);

        // The most overdue level goes first, so a debt of lower levels shows in these two.
        let top_bytes = shape.bytes(0..=0);
        let excess_bytes = shape.first_level_bytes().saturating_sub(full_top_bytes);
        let bytes = if self.is_busy.load(Relaxed) {
            top_bytes + excess_bytes
        } else {
            0
        };

        let debt = Debt::new(bytes, full_top_bytes, shape.top_runs);
        self.pace.set_has_time(debt.write_limit().is_none());
        *lock(&self.debt) = debt;
    }

    fn wake(&self) {
        // If the queue is full, the thread wakes anyway.
        _ = self.wake.try_send(());
    }
}
