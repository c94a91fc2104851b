//! Reclaims the disk space of deleted and overwritten values.
//!
//! Compactions remove them when later writes reach the same tables. An idle node or a full disk has no such writes, and tombstones are too
//! small to make a compaction due. So a thread regularly estimates the garbage, and starts a full compaction if that is worthwhile.
//! It also rewrites the tables to which an earlier release has given a whole index.

use std::cell::Cell;
use std::convert::Infallible;
use std::ops::ControlFlow;

use sterna_core::Duration;
use tokio::time::Instant;

use super::log_thread::LogRequest;
use super::maintenance::Maintenance;
use crate::disk::Error;
use crate::lsm::{
    Compactor, FullCompaction, GarbageMeter, LAST_LEVEL, Shape, TreePurge, garbage_bytes,
};
use crate::threads::{COMPACTION_THREAD, Worker};

/// How often the tables are checked.
const CHECK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 10_000 });
/// A node that has written fewer bytes since the last check is idle.
const IDLE_BYTES: u64 = 1 << 20;
/// After a full compaction, the thread pauses for this multiple of its duration, up to a limit.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A busy node compacts a column family fully only if deletions would free at least so many tables.
const DELETED_TABLES_MIN: u64 = 4;

/// Why a column family gets a full compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Occasion {
    LowDisk,
    Deletions,
    Idle,
}

impl Occasion {
    /// The least garbage that is worth a full compaction.
    fn garbage_min(self, shape: &Shape, table_bytes: u64) -> u64 {
        let share = match self {
            Self::LowDisk => 64,
            Self::Deletions | Self::Idle => 4,
        };
        shape.all_bytes().max(table_bytes) / share
    }
}

/// Checks the tables regularly, and compacts them fully if that frees enough space.
pub(super) struct ReclaimThread {
    pub(super) store: Maintenance,
    /// The bytes that had been written at the last check.
    pub(super) written_at_check: u64,
    /// How long the last check has taken.
    pub(super) check_time: Duration,
    /// One for each column family.
    pub(super) meters: [GarbageMeter; 3],
}

impl Worker for ReclaimThread {
    const NAME: &str = COMPACTION_THREAD;
    type Request = Infallible;

    fn on_request(&mut self, request: Infallible) -> Result<(), Error> {
        match request {}
    }

    fn timeout(&self) -> Option<Duration> {
        Some((self.check_time * PAUSE_FACTOR).clamp(CHECK_EVERY, PAUSE_MAX))
    }

    fn on_timeout(&mut self) -> Result<(), Error> {
        let written = self.store.written_bytes();
        let is_idle = written - self.written_at_check < IDLE_BYTES;
        self.written_at_check = written;
        if is_idle || self.store.is_disk_low() {
            self.store.log.send(LogRequest::Trim);
        }

        let started = Instant::now();
        let result = self.reclaim(is_idle);
        self.check_time = started.elapsed();

        // After a stop, the directory may be gone already.
        let is_stopped = self.store.shared.threads.check_stopped().is_break();
        if is_stopped { Ok(()) } else { result }
    }
}

impl ReclaimThread {
    /// Does a full compaction of each column family that is worth it.
    fn reclaim(&mut self, is_idle: bool) -> Result<(), Error> {
        // Snapshots keep old tables, and so does a compaction by the engine's worker. In an idle tree, nothing else would delete these,
        // and a full compaction would wait for their space in vain.
        self.store.shared.pins.release(self.store.written_bytes());
        for compactor in &self.store.tables.compactors {
            compactor.forget_old_versions()?;
        }

        let has_old_journals =
            (is_idle || self.store.is_disk_low()) && self.store.tables.database.journal_count() > 1;
        let may_be_due = self.occasions(is_idle)?.iter().any(Option::is_some);
        if (has_old_journals || may_be_due) && self.store.flush().is_break() {
            return Ok(());
        }

        // Only now can the rows of the memtables be measured.
        let occasions = if may_be_due {
            self.occasions(is_idle)?
        } else {
            Vec::new()
        };
        for (compactor, occasion) in self.store.tables.compactors.iter().zip(occasions) {
            if let Some(occasion) = occasion
                && let ControlFlow::Continue(_turn) = self.store.take_turn()
            {
                self.compact_fully(compactor, occasion)?;
            }
        }

        let mut compactors = self.store.tables.compactors.iter();
        compactors.try_for_each(|it| self.partition_indexes(it))
    }

    fn occasions(&mut self, is_idle: bool) -> Result<Vec<Option<Occasion>>, Error> {
        let families = self.store.tables.compactors.iter().zip(&mut self.meters);
        families
            .map(|(compactor, meter)| occasion(&self.store, compactor, meter, is_idle))
            .collect()
    }

    fn partition_indexes(&self, compactor: &Compactor) -> Result<(), Error> {
        if self.store.is_disk_low() {
            return Ok(());
        }
        let Some(purge) = TreePurge::of_whole_indexes(compactor) else {
            return Ok(());
        };
        let ControlFlow::Continue(_turn) = self.store.take_turn() else {
            return Ok(());
        };

        let table_bytes = compactor.table_bytes(&compactor.tree.shape());
        let is_over = Cell::new(false);
        let may_write = |bytes| {
            is_over.set(is_over.get() || !self.store.await_deletions(compactor, table_bytes));
            !is_over.get() && self.store.has_room(bytes)
        };

        // Otherwise the next check goes on.
        if purge.run(&may_write)? {
            tracing::info!("rewrote the tables of an earlier release whose indexes slowed reads");
        }
        Ok(())
    }

    fn compact_fully(&self, compactor: &Compactor, occasion: Occasion) -> Result<(), Error> {
        let shape = compactor.tree.shape();
        let table_bytes = compactor.table_bytes(&shape);

        if occasion == Occasion::LowDisk {
            self.store.shared.pins.release(u64::MAX);
        }

        let busy_at = self.store.written_bytes() + table_bytes;
        let is_over = Cell::new(false);
        let may_write = |bytes| {
            let is_busy = occasion == Occasion::Idle && self.store.written_bytes() > busy_at;
            is_over.set(
                is_over.get() || is_busy || !self.store.await_deletions(compactor, table_bytes),
            );
            !is_over.get() && self.store.has_room(bytes)
        };

        let compaction = FullCompaction {
            compactor,
            may_write: &may_write,
        };
        compaction.run(occasion.garbage_min(&shape, table_bytes) / 4)?;

        // On a nearly full disk, every step may have been refused.
        let after = compactor.tree.shape();
        if shape.bytes_gone_in(&after) > 0 {
            let bytes_before = shape.all_bytes();
            let bytes = after.all_bytes();
            tracing::info!(bytes_before, bytes, "merged tables to free disk space");
        }
        Ok(())
    }
}

/// Why a column family is worth a full compaction, if it is.
fn occasion(
    store: &Maintenance,
    compactor: &Compactor,
    meter: &mut GarbageMeter,
    is_idle: bool,
) -> Result<Option<Occasion>, Error> {
    let shape = compactor.tree.shape();
    let table_bytes = compactor.table_bytes(&shape);

    let tombstones = shape.sum(0..=LAST_LEVEL - 1, |table| table.tombstones);
    let deleted_min = Occasion::Deletions
        .garbage_min(&shape, table_bytes)
        .max(DELETED_TABLES_MIN * table_bytes);
    let occasion = if store.is_disk_low() {
        Occasion::LowDisk
    } else if shape.bytes_of_old_rows(tombstones) >= deleted_min {
        Occasion::Deletions
    } else if is_idle {
        Occasion::Idle
    } else {
        return Ok(None);
    };

    let garbage_min = occasion.garbage_min(&shape, table_bytes);
    if garbage_bytes(compactor) < garbage_min {
        return Ok(None);
    }

    // Tombstones are evidence enough, and a full disk needs more than a sample can find.
    let is_running = || store.shared.threads.check_stopped().is_continue();
    if occasion == Occasion::Idle && meter.measure(compactor, &is_running)? < garbage_min {
        return Ok(None);
    }
    Ok(Some(occasion))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use crate::database::Tables;
    use std::io;
    use std::path::Path;

    use bytes::Bytes;
    use fjall::AbstractTree as _;
    use sterna_core::node::StoreOp;
    use sterna_core::{ColumnFamily, PartitionId};

    use super::*;
    use crate::lsm::{Replacement, TableShape};
    use crate::open::WhenDamaged;
    use crate::size_tests::{Running, TABLE_BYTES};
    use crate::tests::{options, partition, start, wait_until};
    use crate::workers::store::Store;
    use crate::workers::unlisted_table_bytes;

    const PARTITION: PartitionId = partition(0);

    #[test]
    fn tables_are_compacted_fully_if_that_may_free_much() {
        let table = |mebibytes: u64, rows, tombstones| TableShape {
            number: 0,
            first: "a".into(),
            last: "z".into(),
            bytes: mebibytes << 20,
            rows,
            tombstones,
            has_whole_index: false,
        };
        let mut levels = vec![Vec::new(); 7];
        levels[5].push(table(0, 32, 32));
        levels[6].push(table(128, 128, 0));
        let shape = Shape {
            levels,
            top_runs: 0,
        };

        assert_eq!(shape.bytes_of_old_rows(32), 32 << 20);
        assert_eq!(shape.estimate_compaction(5..=6), 96 << 20);
        assert_eq!(shape.cheapest_part(5), Some(128 << 20));
        assert_eq!(Occasion::Idle.garbage_min(&shape, 64 << 20), 32 << 20);
        assert_eq!(Occasion::LowDisk.garbage_min(&shape, 64 << 20), 2 << 20);
    }

    fn disk_usage(path: &Path) -> io::Result<u64> {
        use std::os::unix::fs::MetadataExt as _;
        if !path.is_dir() {
            return Ok(path.metadata()?.blocks() * 512);
        }
        fs::read_dir(path)?
            .map(|entry| disk_usage(&entry?.path()))
            .sum()
    }

    /// Starts a store that regards its disk as nearly full.
    fn start_nearly_full(directory: &Path) -> (Store, Tables) {
        let mut options = options(WhenDamaged::Refuse);
        (options.partitions, options.own_partitions) = (1, vec![PARTITION]);
        options.limits.disk_low_bytes = u64::MAX;
        options.on_failure = Arc::new(|reason| panic!("{reason}"));
        let (store, tables, _) = start(directory, options);
        (store, tables)
    }

    /// Otherwise the data directory would stay locked.
    #[test]
    fn a_flush_that_the_writer_leaves_undone_ends_with_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let (store, tables) = start_nearly_full(directory.path());
        let maintenance = Maintenance {
            tables,
            writer: Arc::default(),
            log: Arc::default(),
            shared: Arc::clone(&store.shared),
        };
        store.shared.threads.stop();
        assert!(maintenance.flush().is_break());
        store.close();
    }

    #[test]
    fn an_idle_node_leaves_new_keys_alone() {
        let directory = tempfile::tempdir().unwrap();
        let mut running = Running::start(directory.path(), u64::MAX);
        running.store.reclaim.close();
        let maintenance = Maintenance {
            tables: running.tables.clone(),
            writer: Arc::default(),
            log: Arc::default(),
            shared: Arc::clone(&running.store.shared),
        };
        let when_idle = || {
            let records = maintenance.tables.compactor(ColumnFamily::Records);
            occasion(&maintenance, records, &mut GarbageMeter::default(), true).unwrap()
        };

        running.fill(0..500, 500);
        running.fill(500..1_000, 500);
        assert_eq!(when_idle(), None);

        running.fill(0..1_000, 500);
        assert_eq!(when_idle(), Some(Occasion::Idle));
        running.store.close();
    }

    #[test]
    fn an_idle_node_deletes_the_tables_that_the_engine_has_compacted() {
        let directory = tempfile::tempdir().unwrap();
        let running = Running::start(directory.path(), u64::MAX);
        let records = running.tables.compactor(ColumnFamily::Records);

        let row = ([5].into(), b"value".into());
        Replacement(records).add_rows([row].into_iter()).unwrap();

        // The engine's worker compacts like this, for readers that might need old versions.
        let engine_tree = &records.tree.keyspace.tree;
        engine_tree.major_compact(TABLE_BYTES, 0).unwrap();

        wait_until(|| unlisted_table_bytes(records) == 0);
        running.store.close();
    }

    /// No writes follow the deletion. As on a full disk, nobody could make any.
    #[test]
    fn deleted_data_leaves_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let (store, _) = start_nearly_full(directory.path());
        let mut rng = fastrand::Rng::with_seed(1);
        let mut total = 0;
        // More than the memtables hold.
        for number in 0u32..40 {
            let mut value = vec![0; 1 << 20];
            rng.fill(&mut value);
            total += value.len() as u64;
            let name = [PARTITION.keyspace.0, number]
                .map(u32::to_be_bytes)
                .concat();
            let item = (ColumnFamily::Records as u8, name.into(), Bytes::from(value));
            store.submit(vec![StoreOp::Install(PARTITION, vec![item])]);
        }
        let usage = || disk_usage(&directory.path().join("store/keyspaces")).unwrap_or(u64::MAX);
        wait_until(|| usage() >= total / 2);
        store.submit(vec![StoreOp::Clear(PARTITION)]);
        wait_until(|| usage() <= total / 20);
        store.close();
    }
}
