//! Measures how much of a column family is garbage. Its shape gives only an upper bound, by which a load of new keys looks like a load
//! of overwrites.

use std::collections::BTreeMap;

use fjall::{AbstractTree as _, Result};
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{InternalValue, Table};

use super::compactor::Compactor;
use super::full_compaction::droppable_tombstones;
use super::shape::{LAST_LEVEL, share};
use super::tree::NO_READERS;
use crate::disk::{DiskCall, Error, engine_error, watched};

/// About so many rows of a table are looked up in the tables below it.
const SAMPLE_ROWS: u64 = 1_024;

/// The garbage that each table above the last level makes, by its number. Only a compaction changes that, which replaces the table. So
/// each is read once.
#[derive(Default)]
pub(crate) struct GarbageMeter(BTreeMap<u64, u64>);

impl GarbageMeter {
    /// Estimates the space that a full compaction would free. The rows of the memtable count as overwrites until they are flushed.
    /// Leaves out the tables that it has not read when `go_on` turns false.
    pub(crate) fn measure(
        &mut self,
        compactor: &Compactor,
        go_on: &dyn Fn() -> bool,
    ) -> std::result::Result<u64, Error> {
        let tree = &compactor.tree;
        let version = tree.keyspace.tree.current_version();

        let upper = version.iter_levels().take(LAST_LEVEL.into());
        let upper_tables: usize = upper.map(|level| level.table_count()).sum();
        let newest_first = Vec::from_iter(version.iter_tables());

        let mut known = std::mem::take(&mut self.0);
        for (index, table) in newest_first.iter().enumerate().take(upper_tables) {
            let older = newest_first.get(index + 1..).unwrap_or_default();

            let bytes = match known.remove(&table.id()) {
                Some(bytes) => bytes,
                None if go_on() => watched(DiskCall::Background, || garbage_of(table, older))
                    .map_err(engine_error("read a table"))?,
                None => continue,
            };
            self.0.insert(table.id(), bytes);
        }

        let shape = tree.shape();
        let unmeasured_rows = tree.memtable_rows() + droppable_tombstones(compactor, &shape);
        let unmeasured = tree.memtable_bytes() + shape.bytes_of_old_rows(unmeasured_rows);
        Ok(self.0.values().sum::<u64>() + unmeasured)
    }
}

/// The size of a table's tombstones and outdated rows, and of the rows that it hides in older tables.
fn garbage_of(table: &Table, older: &[&Table]) -> Result<u64> {
    let range = &table.metadata.key_range;
    let overlaps = |other: &&Table| other.metadata.key_range.overlaps_with_key_range(range);
    let below = Vec::from_iter(older.iter().copied().filter(overlaps));

    // That is how the tables of a copy lie.
    if below.is_empty() && table.metadata.tombstone_count == 0 {
        return Ok(0);
    }

    let stride = table.metadata.item_count.div_ceil(SAMPLE_ROWS).max(1);
    let mut all_bytes = 0;
    let mut dead_bytes = 0;
    let mut hidden_bytes = 0;
    let mut last_name = None;

    for row in table.scan()? {
        let row = row?;
        let name = &row.key.user_key;
        let is_outdated = last_name.replace(name.clone()).as_ref() == Some(name);

        all_bytes += bytes_of(&row);
        if is_outdated || row.is_tombstone() {
            dead_bytes += bytes_of(&row);
        }

        // Rows of different sizes take turns, such as heads and values. So the hash chooses the sample, and not the position.
        let hash = Filter::get_hash(name);
        if !is_outdated && hash.is_multiple_of(stride) {
            hidden_bytes += stride * hidden_bytes_of(name, hash, &below)?;
        }
    }
    Ok(share(table.metadata.file_size, dead_bytes, all_bytes) + hidden_bytes)
}

/// The size of the next older value with this name. That one hides any further one, and a tombstone counts in its own table.
fn hidden_bytes_of(name: &[u8], hash: u64, below: &[&Table]) -> Result<u64> {
    for table in below {
        if table.metadata.key_range.contains_key(name)
            && let Some(row) = table.get(name, NO_READERS, hash)?
        {
            return Ok(if row.is_tombstone() {
                0
            } else {
                bytes_of(&row)
            });
        }
    }
    Ok(0)
}

fn bytes_of(row: &InternalValue) -> u64 {
    (row.key.user_key.len() + row.value.len()) as u64
}
