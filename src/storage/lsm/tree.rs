//! Flushes and compacts the tree of one column family.

use std::ops::RangeInclusive;
use std::sync::Arc;

use fjall::{AbstractTree as _, AnyTree, Keyspace, Result};
use lsm_tree::compaction::MoveDown;
use lsm_tree::{InternalValue, SeqNo, Table};

use super::pacing::Pacer;
use super::shape::{LAST_LEVEL, Shape, TableShape, share};
use super::strategy::Compaction;
use crate::threads::Disposal;

/// What a memtable counts for a row beside its name and its value.
pub(crate) const MEMTABLE_ROW_BYTES: usize = size_of::<InternalValue>();
/// The name of the [marker](crate::database::marker). It lies before all rows of partitions, so that it keeps no sorted table from being
/// moved down. It is not `[0]`, which earlier releases delete.
pub(crate) const MARKER_NAME: &[u8] = &[0, 0];
/// Tells the engine that no reader needs an older version of anything.
pub(super) const NO_READERS: SeqNo = SeqNo::MAX;

/// The memtable and the tables of a column family.
pub(crate) struct Tree {
    pub(crate) keyspace: Keyspace,
    pub(crate) disposal: Disposal,
}

impl Tree {
    /// The size of the rows that are in no table yet.
    pub(crate) fn memtable_bytes(&self) -> u64 {
        self.keyspace.tree.active_memtable().size()
    }

    pub(crate) fn memtable_rows(&self) -> u64 {
        self.keyspace.tree.active_memtable().len() as u64
    }

    pub(crate) fn shape(&self) -> Shape {
        let version = self.keyspace.tree.current_version();
        let levels = version.iter_levels().map(|level| {
            let tables = level.iter().flat_map(|run| run.iter());
            tables.map(shape_of).collect()
        });

        Shape {
            levels: levels.collect(),
            top_runs: version.l0().run_count(),
        }
    }

    /// Writes the memtable to tables. The journal must be synced, and no commit may run.
    pub(crate) fn flush(&self, mut pacer: Pacer) -> Result<()> {
        let tree = &self.keyspace.tree;
        let lock = tree.get_flush_lock();

        // Memtables that the engine has sealed are older, so they go first.
        tree.flush(&lock, NO_READERS)?;
        let Some(memtable) = tree.rotate_memtable() else {
            return Ok(());
        };

        // The newest version of a row comes first.
        let mut last_name = None;
        let is_newest = |row: &InternalValue| {
            let name = &row.key.user_key;
            last_name.replace(name.clone()).as_ref() != Some(name)
        };
        let rows = memtable.iter().filter(is_newest).map(|row| {
            pacer.on_row(row.key.user_key.len() + row.value.len())?;
            Ok(row)
        });

        let (tables, _) = tree.flush_to_tables(rows)?.unwrap_or_default();
        Ok(tree.register_tables(&tables, None, None, &[memtable.id()], NO_READERS)?)
    }

    /// Seals the memtable, and tells the engine's worker. Only that makes it replace a full journal, and delete the old ones. It then also
    /// takes one step of its own strategy in this tree.
    pub(crate) fn flush_with_journal(&self) -> Result<()> {
        self.keyspace.rotate_memtable().map(drop)
    }

    /// Whether the engine's worker, or anybody else, is compacting tables of this tree.
    pub(crate) fn is_compacting(&self) -> bool {
        matches!(&self.keyspace.tree, AnyTree::Standard(tree) if tree.is_compacting())
    }

    /// Returns whether the tables have changed meanwhile.
    pub(crate) fn compact(&self, step: Compaction, shape: &Shape) -> Result<bool> {
        let tree = &self.keyspace.tree;
        let version = tree.current_version().id();

        // The last owner of a compacted table deletes it, and the engine would do so while it holds its lock.
        let tables = tree.current_version().iter_tables().cloned().collect();
        tree.compact(step.strategy(shape), NO_READERS)?;
        dispose_of_compacted(tables, &self.disposal);

        Ok(tree.current_version().id() != version)
    }

    /// Ends the engine's history of versions, which keeps the files of their tables. Readers have their own [views](super::View).
    ///
    /// Our flushes and compactions do this, too. But dropping tables does not, and neither does a compaction by the engine's worker. If
    /// that is the last change of an idle tree, its old files stay.
    pub(crate) fn forget_old_versions(&self) -> Result<()> {
        let mut history = self.keyspace.tree.get_version_history_lock();
        Ok(history.maintenance(self.keyspace.path(), NO_READERS)?)
    }

    /// Reads whole levels, and returns about how much their compaction would write.
    pub(crate) fn measure_compaction(&self, levels: RangeInclusive<u8>) -> Result<u64> {
        let version = self.keyspace.tree.current_version();
        let levels = levels.filter_map(|level| version.level(level.into()));
        let tables: Vec<&Table> = levels
            .flat_map(|level| level.iter())
            .flat_map(|run| run.iter())
            .collect();

        let mut all_bytes = 0;
        let mut kept_bytes = 0;
        let mut last_name = None;
        for row in lsm_tree::merge::Merger::new(tables.iter().map(|table| table.iter()).collect()) {
            let row = row?;
            let bytes = (row.key.user_key.len() + row.value.len()) as u64;

            all_bytes += bytes;
            if last_name.replace(row.key.user_key) != last_name {
                kept_bytes += bytes;
            }
        }

        let file_bytes = tables.iter().map(|table| table.metadata.file_size).sum();
        Ok(share(file_bytes, kept_bytes, all_bytes))
    }

    /// Moves the level above the last to the top, if nothing lies between. Only from there can a compaction cut tables into smaller ones.
    pub(crate) fn lift(&self) -> Result<()> {
        let tree = &self.keyspace.tree;

        // A new table would end up below older rows.
        let _no_flush = tree.get_flush_lock();

        let version = tree.current_version();
        let runs = version.iter_levels().map(|level| level.run_count());
        if runs.take(LAST_LEVEL.into()).eq([0, 0, 0, 0, 0, 1]) {
            tree.compact(Arc::new(MoveDown(LAST_LEVEL - 1, 0)), NO_READERS)?;
        }

        // The engine would move a single run down as it is. A copy of one row is a second run, and changes no value.
        let version = tree.current_version();
        if version.l0().run_count() == 1
            && let Some(table) = version.iter_tables().next()
            && let Some((copy, _)) = tree.flush_to_tables(table.iter().take(1))?
        {
            tree.register_tables(&copy, None, None, &[], NO_READERS)?;
        }
        Ok(())
    }
}

pub(super) fn shape_of(table: &Table) -> TableShape {
    let found = &table.metadata;
    TableShape {
        number: table.id(),
        first: found.key_range.min().clone(),
        last: found.key_range.max().clone(),
        bytes: found.file_size,
        rows: found.item_count,
        tombstones: found.tombstone_count,
        has_whole_index: table.regions.index.is_none(),
    }
}

pub(super) fn dispose_of_compacted(tables: Vec<Table>, disposal: &Disposal) {
    for table in tables {
        if table.is_deleted.load(std::sync::atomic::Ordering::Acquire) {
            disposal.add(table);
        }
    }
}
