//! The sizes and ranges of the tables of a column family, from which compactions are planned.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use fjall::Slice;

/// Flushes write to level 0, the top. Levels are filled from this one upwards, so those below the top are empty in a small store.
pub(crate) const LAST_LEVEL: u8 = 6;

#[derive(Clone, Debug)]
pub(crate) struct TableShape {
    /// The name of its file.
    pub(crate) number: u64,
    /// The names of its first and its last row.
    pub(crate) first: Slice,
    pub(crate) last: Slice,
    /// The size of its rows. The file also has an index and a filter.
    pub(crate) bytes: u64,
    /// These include the tombstones.
    pub(crate) rows: u64,
    pub(crate) tombstones: u64,
    /// Whether its index is one block. Earlier releases wrote such tables into the top level.
    pub(crate) has_whole_index: bool,
}

impl TableShape {
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Shape {
    /// Below the top, the tables of a level are sorted, and do not overlap.
    pub(crate) levels: Vec<Vec<TableShape>>,
    /// The sorted runs in the top level. A lookup may have to search each.
    pub(crate) top_runs: usize,
}

impl Shape {
    pub(super) fn level(&self, level: u8) -> &[TableShape] {
        self.levels
            .get(usize::from(level))
            .map_or(&[], Vec::as_slice)
    }

    pub(crate) fn sum(&self, levels: RangeInclusive<u8>, field: fn(&TableShape) -> u64) -> u64 {
        levels.flat_map(|level| self.level(level)).map(field).sum()
    }

    pub(crate) fn bytes(&self, levels: RangeInclusive<u8>) -> u64 {
        self.sum(levels, |table| table.bytes)
    }

    pub(crate) fn all_bytes(&self) -> u64 {
        self.bytes(0..=LAST_LEVEL)
    }

    pub(crate) fn last_level_bytes(&self) -> u64 {
        self.bytes(LAST_LEVEL..=LAST_LEVEL)
    }

    /// The first level below the top that has tables, or else the last.
    pub(crate) fn first_level(&self) -> u8 {
        let found = (1..LAST_LEVEL).find(|level| !self.level(*level).is_empty());
        found.unwrap_or(LAST_LEVEL)
    }

    /// The size of that level, or 0 if it is the last, which has no target.
    pub(crate) fn first_level_bytes(&self) -> u64 {
        self.bytes(1..=self.first_level().min(LAST_LEVEL - 1))
    }

    /// The lowest level that has tables while the next has none, apart from the top.
    pub(crate) fn level_above_gap(&self) -> Option<u8> {
        let has_tables = |level| !self.level(level).is_empty();
        (1..LAST_LEVEL).rfind(|level| has_tables(*level) && !has_tables(level + 1))
    }

    pub(crate) fn table_numbers(&self) -> BTreeSet<u64> {
        self.levels.iter().flatten().map(|it| it.number).collect()
    }

    /// The size of the tables that a later shape no longer has.
    pub(crate) fn bytes_gone_in(&self, later: &Self) -> u64 {
        let kept = later.table_numbers();

        let tables = self.levels.iter().flatten();
        tables
            .filter(|it| !kept.contains(&it.number))
            .map(|it| it.bytes)
            .sum()
    }

    /// The size of so many average rows of the last level, but no more than it has.
    pub(crate) fn bytes_of_old_rows(&self, rows: u64) -> u64 {
        let all_rows = self.sum(LAST_LEVEL..=LAST_LEVEL, |table| table.rows);
        share(self.last_level_bytes(), rows, all_rows)
    }

    /// Estimates what a compaction of whole levels writes. Their tombstones are taken to hit all rows in and below them alike.
    pub(crate) fn estimate_compaction(&self, levels: RangeInclusive<u8>) -> u64 {
        let values = self.sum(*levels.start()..=LAST_LEVEL, |table| {
            table.rows - table.tombstones
        });
        let tombstones = self.sum(levels.clone(), |table| table.tombstones);

        let bytes = self.bytes(levels);
        bytes - share(bytes, tombstones, values)
    }

    /// The size of the smallest compaction that takes a table of this level into the next. The engine needs tables there that enclose it.
    pub(crate) fn cheapest_part(&self, level: u8) -> Option<u64> {
        let upper = self.level(level);
        let lower = self.level(level + 1);

        let cost = |table: &TableShape| {
            let next = lower.get(lower.partition_point(|it| it.last < table.first));
            if next.is_none_or(|it| it.first > table.last) {
                // It overlaps nothing, and is only moved.
                return Some(0);
            }

            let from = lower
                .partition_point(|it| it.first <= table.first)
                .checked_sub(1)?;
            let to = lower.partition_point(|it| it.last < table.last);
            let window = lower.get(from..=to)?;

            let names = &window.first()?.first..=&window.last()?.last;
            let enclosed = upper
                .iter()
                .filter(|it| names.contains(&&it.first) && names.contains(&&it.last));
            Some(enclosed.chain(window).map(|it| it.bytes).sum())
        };
        upper.iter().filter_map(cost).min()
    }
}

/// `bytes` times `part` over `whole`, but at most `bytes`.
pub(super) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part.min(whole)) / u128::from(whole.max(1));
    u64::try_from(share).unwrap_or(bytes)
}
