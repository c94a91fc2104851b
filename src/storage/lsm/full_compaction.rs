//! A *full compaction* takes all levels of a column family into the last, which frees the space of deleted and overwritten rows. Each step
//! needs room for a few tables, and not for a copy of the data.
//!
//! A pass takes each level down, part by part. That leaves the tables at both ends, and those whose few rows span much of the next level,
//! as tombstones do. These are gathered, and cut into narrow tables for the next pass.
//!
//! Some shapes allow no small step: after keys were written in order, one table may span dozens in the level above. So each pass may take
//! steps that are twice as large as those of the last, if the disk has room.

use std::ops::RangeInclusive;

use super::compactor::Compactor;
use super::shape::{LAST_LEVEL, Shape};
use super::strategy::Compaction;
use crate::disk::{DiskCall, Error, engine_error, watched};

/// Each pass leaves a fraction of the garbage.
pub(super) const PASSES_MAX: usize = 4;
/// Two levels of up to so many tables are compacted whole.
pub(super) const WHOLE_TABLES_MAX: u64 = 8;
/// In the first pass, a table is wide if its part would have more tables.
const PART_TABLES_MAX: u64 = 24;
/// What a pass leaves is gathered and cut at once, if it is no larger than a part, or than this fraction of the column family.
const LEFTOVER_DIVISOR: u64 = 8;
/// Wide tables are cut into at least so many.
const PIECES_MIN: u64 = 16;

pub(crate) struct FullCompaction<'a> {
    pub(crate) compactor: &'a Compactor,
    /// Whether a step may write so many bytes.
    pub(crate) may_write: &'a dyn Fn(u64) -> bool,
}

impl FullCompaction<'_> {
    /// Ends when there may be no more than `garbage_max`, or after a few passes.
    pub(crate) fn run(&self, garbage_max: u64) -> Result<(), Error> {
        for pass in 0..PASSES_MAX {
            self.pass(pass)?;
            if garbage_bytes(self.compactor) <= garbage_max {
                break;
            }
            self.gather(pass)?;
        }
        Ok(())
    }

    pub(super) fn pass(&self, pass: usize) -> Result<(), Error> {
        // Only an empty top level can take the leftover, and clients may have filled it during the last pass.
        if pass > 0 && !self.compactor.tree.shape().level(0).is_empty() {
            self.compactor.compact_early(|shape| self.top(shape, 0))?;
        }

        self.compactor
            .compact_early(|shape| self.top(shape, pass))?;
        (1..LAST_LEVEL).try_for_each(|level| self.take_down(level, pass))
    }

    /// Takes what a pass has left into the level above the last.
    pub(super) fn gather(&self, pass: usize) -> Result<(), Error> {
        for level in 1..LAST_LEVEL - 1 {
            self.compactor.compact_early(|shape| {
                self.whole(shape, level, self.leftover_tables_max(shape, pass))
            })?;
        }
        Ok(())
    }

    /// Takes each level down in one step, however large it is. The last step needs room for a copy of the column family.
    pub(super) fn take_down_whole(&self) -> Result<(), Error> {
        for level in 0..LAST_LEVEL {
            self.compactor.compact_early(|shape| match level {
                0 => self.top(shape, 0),
                _ => self.whole(shape, level, u32::MAX.into()),
            })?;
        }
        Ok(())
    }

    fn take_down(&self, level: u8, pass: usize) -> Result<(), Error> {
        // Writes may refill the level for ever.
        let tables = self.compactor.tree.shape().level(level).len();

        for _ in 0..=tables {
            let choose = |shape: &Shape| {
                let whole = self.whole(shape, level, WHOLE_TABLES_MAX)?;
                Ok(whole.or_else(|| self.part(shape, level, pass)))
            };
            if !self.compactor.compact_early(choose)? {
                break;
            }
        }
        Ok(())
    }

    /// Empties the top level. Cuts its tables, or what an earlier pass has left, if they go straight to the level above the last.
    fn top(&self, shape: &Shape, pass: usize) -> Result<Option<Compaction>, Error> {
        let table_bytes = self.compactor.table_bytes(shape);
        let is_empty = shape.level(0).is_empty();
        let upper_bytes = shape.bytes(0..=LAST_LEVEL - 1);

        let may_be_wide = if is_empty {
            // New writes bring narrow tables, which say nothing about the leftover beside them.
            shape.first_level() == LAST_LEVEL - 1
                && (pass > 0 || self.part(shape, LAST_LEVEL - 1, pass).is_none())
        } else {
            shape.first_level() == LAST_LEVEL
        };
        let should_cut = may_be_wide
            && upper_bytes <= self.leftover_tables_max(shape, pass) * table_bytes
            && shape.last_level_bytes() > upper_bytes.max(table_bytes);
        if should_cut && (self.may_write)(upper_bytes) {
            let lifted = watched(DiskCall::Background, || self.compactor.tree.lift());
            lifted.map_err(engine_error("merge tables"))?;

            let pieces = pieces(shape);
            return Ok(Some(Compaction::Cut { pieces }));
        }

        let opens_level = shape.last_level_bytes() > table_bytes * shape.level(0).len() as u64;
        let lowest = shape.first_level().min(LAST_LEVEL - u8::from(opens_level));
        let is_possible = !is_empty && self.has_room(shape, 0..=lowest)?;
        Ok(is_possible.then_some(Compaction::Top { table_bytes }))
    }

    fn leftover_tables_max(&self, shape: &Shape, pass: usize) -> u64 {
        let tables = shape.all_bytes() / self.compactor.table_bytes(shape);
        PART_TABLES_MAX.max(tables / LEFTOVER_DIVISOR) << pass
    }

    fn whole(
        &self,
        shape: &Shape,
        level: u8,
        tables_max: u64,
    ) -> Result<Option<Compaction>, Error> {
        let both = level..=level + 1;

        // Tombstones get into the last level when their table is only moved there.
        let drops_tombstones =
            level + 1 == LAST_LEVEL && shape.sum(both.clone(), |it| it.tombstones) > 0;
        let is_useful = !shape.level(level).is_empty() || drops_tombstones;
        let is_small = shape.bytes(both.clone()) <= tables_max * self.compactor.table_bytes(shape);

        let is_possible = is_useful && is_small && self.has_room(shape, both)?;
        Ok(is_possible.then_some(Compaction::Whole { level }))
    }

    /// Whether the result of compacting whole levels may be written.
    fn has_room(&self, shape: &Shape, levels: RangeInclusive<u8>) -> Result<bool, Error> {
        if (self.may_write)(shape.bytes(levels.clone())) {
            return Ok(true);
        }
        if !(self.may_write)(shape.estimate_compaction(levels.clone())) {
            return Ok(false);
        }

        // That was only an estimate: a tombstone may hit nothing, and a node whose disk runs full stops.
        let measure = || self.compactor.tree.measure_compaction(levels);
        let measured = watched(DiskCall::Background, measure);
        Ok((self.may_write)(
            measured.map_err(engine_error("merge tables"))?,
        ))
    }

    fn part(&self, shape: &Shape, level: u8, pass: usize) -> Option<Compaction> {
        let table_bytes = self.compactor.table_bytes(shape);
        let bytes = shape.cheapest_part(level)?;

        // The engine would take the top level instead, and that compaction may be far larger.
        if Compaction::part_yields_to_top(shape, level, table_bytes)
            && !(self.may_write)(shape.bytes(0..=level))
        {
            return None;
        }

        let is_possible =
            bytes <= (PART_TABLES_MAX << pass) * table_bytes && (self.may_write)(bytes);
        is_possible.then_some(Compaction::Part { level, table_bytes })
    }
}

/// Wide tables are cut into so many pieces. Each then spans about two tables below.
pub(super) fn pieces(shape: &Shape) -> u64 {
    PIECES_MIN.max(shape.level(LAST_LEVEL).len() as u64 / 2)
}

/// Estimates the most space that a full compaction could free. Each newer row may replace or delete one of the last level.
pub(crate) fn garbage_bytes(compactor: &Compactor) -> u64 {
    let shape = compactor.tree.shape();
    let upper = 0..=LAST_LEVEL - 1;

    let newer_rows = shape.sum(upper.clone(), |it| it.rows) + compactor.tree.memtable_rows();
    let rows = newer_rows + droppable_tombstones(compactor, &shape);

    shape.bytes(upper) + compactor.tree.memtable_bytes() + shape.bytes_of_old_rows(rows)
}

/// The tombstones that were moved into the last level, if that is small enough for a full compaction to rewrite it.
pub(super) fn droppable_tombstones(compactor: &Compactor, shape: &Shape) -> u64 {
    if shape.last_level_bytes() > WHOLE_TABLES_MAX * compactor.table_bytes(shape) {
        return 0;
    }
    shape.sum(LAST_LEVEL..=LAST_LEVEL, |it| it.tombstones)
}
