//! *Filler* is tombstones for names that no row has. It changes no value, but steers the engine, which lets nobody choose the tables of a
//! compaction:
//!
//! - Filler within a table of the last level makes a full compaction rewrite that table.
//! - The engine cuts tables by size, and never within a block. Three tombstones that span all data would stay in one table, whose
//!   compaction needs room for a second copy. With filler between them, they get into different pieces.
//! - The engine takes a table down only if tables of the next level enclose it. Filler beyond both ends overlaps nothing, so it is merely
//!   moved to the last level, and encloses all that follows.

use fjall::{AbstractTree as _, Result, Slice};
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{InternalValue, Table};

use super::shape::TableShape;
use super::tree::{MARKER_NAME, NO_READERS, Tree, shape_of};

/// The random end of each name. It is too long to meet a real name, and cannot be compressed.
const RANDOM_BYTES: usize = 120;
/// What a row of filler takes in a table. If the filler were larger than planned, a purge could lack the room to compact it.
const ROW_BYTES: u64 = RANDOM_BYTES as u64 + 19;
/// The filler within a table takes two blocks.
pub(super) const BYTES_WITHIN: u64 = 8 << 10;

/// Filler with this prefix sorts before all rows of partitions.
pub(super) const LOW: [u8; 16] = [0; 16];
/// Filler with this prefix sorts after them.
pub(super) const HIGH: [u8; 16] = [0xff; 16];

/// Whether a name lies beyond all real ones, and so shows nothing. Other filler begins with a real name, which may be a deleted one.
pub(super) fn is_beyond_ends(name: &[u8]) -> bool {
    let is_unused = LOW.starts_with(name) && name != MARKER_NAME;
    is_unused || name.starts_with(&LOW) || name.starts_with(&HIGH)
}

/// All filler after a prefix sorts before this name.
pub(super) fn end_of(prefix: &[u8]) -> Slice {
    [prefix, &[0xff]].concat().into()
}

impl Tree {
    /// Whether a row with this name exists now.
    pub(super) fn has_row(&self, name: &[u8]) -> Result<bool> {
        Ok(self.keyspace.tree.contains_key(name, NO_READERS)?)
    }

    /// Adds about so many bytes of filler right after each prefix, to the top level. Returns the new tables.
    pub(super) fn add_filler(&self, sites: &[(Slice, u64)]) -> Result<Vec<TableShape>> {
        let mut added = Vec::new();

        // The names after one prefix may overlap those after the next, so each run of disjoint ones gets tables of its own.
        for sites in sites.chunk_by(|one, next| one.0 < next.0 && !next.0.starts_with(&one.0)) {
            let rows = sites.iter().flat_map(|(prefix, bytes)| {
                let count = bytes.div_ceil(ROW_BYTES);
                (0..count).map(move |number| Ok(tombstone(prefix, number)))
            });
            added.extend(self.add_to_top(rows)?);
        }
        Ok(added)
    }

    /// Adds a copy of the newest version of a row to the top level. That takes the place of filler in a table with only this name.
    pub(super) fn add_copy(&self, name: &[u8]) -> Result<Vec<TableShape>> {
        let tree = &self.keyspace.tree;

        // The copy would hide a newer version that was flushed meanwhile.
        let _no_flush = tree.get_flush_lock();

        let version = tree.current_version();
        for table in version.iter_tables() {
            if let Some(row) = table.get(name, NO_READERS, Filter::get_hash(name))? {
                return self.add_to_top(std::iter::once(Ok(row)));
            }
        }
        Ok(Vec::new())
    }

    fn add_to_top(
        &self,
        rows: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    ) -> Result<Vec<TableShape>> {
        let tree = &self.keyspace.tree;
        let tables: Vec<Table> = tree.flush_to_tables(rows)?.unwrap_or_default().0;

        tree.register_tables(&tables, None, None, &[], NO_READERS)?;
        Ok(tables.iter().map(shape_of).collect())
    }
}

/// Its sequence number is the lowest: after a crash, the engine replays only what is newer than all its tables.
fn tombstone(prefix: &[u8], number: u64) -> InternalValue {
    let mut random = [0; RANDOM_BYTES];
    fastrand::fill(&mut random);

    let name = [prefix, &number.to_be_bytes(), &random].concat();
    InternalValue::new_tombstone(name, 0)
}
