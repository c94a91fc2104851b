//! Removes all rows that were deleted or overwritten before some moment from the tables of a column family, and their tombstones.
//!
//! A row and what replaces it meet only in a compaction, and a tombstone ends only in the last level. So all that lay above the last level
//! at that moment must go down. The age of a row does not tell: on its way, a newer one may take its place. So whatever descends
//! from the tables of that moment is *tainted*, until none of it is left. Then the tables of the last level are read, to be sure: the engine also moves
//! tables there as they are, and its own compactions keep old versions.
//!
//! The same steps rewrite the tables to which earlier releases have given a whole index.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fjall::{AbstractTree as _, Slice};
use lsm_tree::{SeqNo, Table};

use super::compactor::Compactor;
use super::filler::{self, BYTES_WITHIN};
use super::full_compaction::{FullCompaction, PASSES_MAX, WHOLE_TABLES_MAX, pieces};
use super::shape::{LAST_LEVEL, Shape, TableShape};
use super::tree::shape_of;
use crate::disk::{DiskCall, Error, engine_error, watched};

/// The filler beyond an end fills so many pieces. At least one of them then has nothing else.
const PIECES_BEYOND: u64 = 3;

/// A whole index does little harm in a table that is smaller than this fraction of the usual size.
const SMALL_TABLE_DIVISOR: u64 = 16;

/// What must leave the tables.
#[derive(Clone, Copy)]
enum Unwanted {
    /// Garbage with a lower sequence number, which is from before the moment.
    GarbageBefore(SeqNo),
    /// The indexes that are not partitioned, in tables of at least this size. Each lookup that misses the cache reads one whole.
    WholeIndexes { table_bytes_min: u64 },
}

/// The purge of one column family.
pub(crate) struct TreePurge<'a> {
    compactor: &'a Compactor,
    unwanted: Unwanted,
    lineage: RefCell<Lineage>,
    /// The tables of the last level that were read, and whether each is clean.
    verdicts: RefCell<BTreeMap<u64, bool>>,
    /// The sizes of the tables at the beginning, by their numbers.
    first_tables: BTreeMap<u64, u64>,
}

/// Follows the tainted rows through compactions, of which it sees only the results.
struct Lineage {
    known: BTreeSet<u64>,
    /// Tables, each narrowed to a range of names in which it may have such rows. One table may be here several times.
    ///
    /// Whole tables would not do. New writes keep merging with them, and would taint again the ranges that have gone down.
    tainted: Vec<TableShape>,
}

impl Lineage {
    fn follow(&mut self, shape: &Shape) {
        let present = shape.table_numbers();
        let is_gone = |it: &mut TableShape| !present.contains(&it.number);
        let gone = Vec::from_iter(self.tainted.extract_if(.., is_gone));

        // No compaction writes to the top level.
        let below_top = (1..LAST_LEVEL).flat_map(|level| shape.level(level));
        for output in below_top.filter(|it| !self.known.contains(&it.number)) {
            let inherited = gone.iter().filter(|it| it.overlaps(output));
            self.tainted
                .extend(inherited.map(|it| narrowed(output, &it.first, &it.last)));
        }

        // The engine may move a table as it is.
        let last_level = BTreeSet::from_iter(shape.level(LAST_LEVEL).iter().map(|it| it.number));
        self.tainted.retain(|it| !last_level.contains(&it.number));
        self.known = present;
    }
}

fn narrowed(table: &TableShape, from: &Slice, to: &Slice) -> TableShape {
    TableShape {
        first: from.max(&table.first).clone(),
        last: to.min(&table.last).clone(),
        ..table.clone()
    }
}

impl<'a> TreePurge<'a> {
    /// All rows with lower sequence numbers than `before` must be in tables.
    pub(crate) fn new(compactor: &'a Compactor, before: SeqNo) -> Self {
        let shape = compactor.tree.shape();
        let upper = (0..LAST_LEVEL).flat_map(|level| shape.level(level));

        let tainted = upper.cloned().collect();
        Self::of(compactor, Unwanted::GarbageBefore(before), &shape, tainted)
    }

    /// The purge of whole indexes, if any table below the top level has one. In the top level, the engine keeps them in memory.
    pub(crate) fn of_whole_indexes(compactor: &'a Compactor) -> Option<Self> {
        let shape = compactor.tree.shape();
        let table_bytes_min = compactor.table_bytes(&shape) / SMALL_TABLE_DIVISOR;
        let unwanted_in = |levels: Range<u8>| {
            let tables = levels.flat_map(|level| shape.level(level));
            tables.filter(|it| it.has_whole_index && it.bytes >= table_bytes_min)
        };
        unwanted_in(1..LAST_LEVEL + 1).next()?;

        let tainted = unwanted_in(1..LAST_LEVEL).cloned().collect();
        let unwanted = Unwanted::WholeIndexes { table_bytes_min };
        Some(Self::of(compactor, unwanted, &shape, tainted))
    }

    fn of(
        compactor: &'a Compactor,
        unwanted: Unwanted,
        shape: &Shape,
        tainted: Vec<TableShape>,
    ) -> Self {
        let lineage = Lineage {
            known: shape.table_numbers(),
            tainted,
        };

        let tables = shape.levels.iter().flatten();
        Self {
            compactor,
            unwanted,
            lineage: RefCell::new(lineage),
            verdicts: RefCell::default(),
            first_tables: tables.map(|it| (it.number, it.bytes)).collect(),
        }
    }

    /// The size of the first tables that are rewritten or found clean, and that of all.
    pub(crate) fn progress(&self) -> (u64, u64) {
        let present = self.compactor.tree.shape().table_numbers();
        let verdicts = self.verdicts.borrow();

        let is_done = |number| !present.contains(number) || verdicts.get(number) == Some(&true);
        let done = self.first_tables.iter().filter(|it| is_done(it.0));
        (done.map(|it| it.1).sum(), self.first_tables.values().sum())
    }

    /// Compacts until the tables are clean, and returns whether they are. It asks `may_write` before each step, also with 0 if it only reads.
    pub(crate) fn run(&self, may_write: &dyn Fn(u64) -> bool) -> Result<bool, Error> {
        let follow_and_ask = |bytes| {
            self.follow();
            may_write(bytes)
        };
        let compaction = FullCompaction {
            compactor: self.compactor,
            may_write: &follow_and_ask,
        };

        // The first passes are mostly spent on the tainted tables, and later ones on what the reading finds.
        for attempt in 0..=2 * PASSES_MAX {
            let Some(unclean) = self.unclean_tables(may_write)? else {
                return Ok(false);
            };
            if unclean.is_empty() {
                return Ok(true);
            }

            self.add_filler(&unclean, may_write)?;
            if attempt < 2 * PASSES_MAX {
                compaction.pass(attempt.min(PASSES_MAX))?;
                compaction.gather(attempt.min(PASSES_MAX))?;
            } else {
                compaction.take_down_whole()?;
            }
        }
        Ok(self
            .unclean_tables(may_write)?
            .is_some_and(|it| it.is_empty()))
    }

    fn follow(&self) {
        self.lineage
            .borrow_mut()
            .follow(&self.compactor.tree.shape());
    }

    /// The tainted tables. If there are none, those of the last level that have old garbage. `None` if the reading was interrupted.
    fn unclean_tables(
        &self,
        may_go_on: &dyn Fn(u64) -> bool,
    ) -> Result<Option<Vec<TableShape>>, Error> {
        self.follow();
        let tainted = self.lineage.borrow().tainted.clone();
        if !tainted.is_empty() {
            return Ok(Some(tainted));
        }

        // Compactions go on meanwhile, so only one list of tables that are all read proves anything. No list is held for long, because
        // it keeps its files.
        loop {
            let version = self.compactor.tree.keyspace.tree.current_version();
            let last = version.level(LAST_LEVEL.into()).into_iter();
            let tables = Vec::from_iter(last.flat_map(|it| it.iter()).flat_map(|run| run.iter()));
            let verdict = |table: &Table| self.verdicts.borrow().get(&table.id()).copied();

            let Some(unread) = tables.iter().find(|it| verdict(it).is_none()) else {
                let unclean = tables.into_iter().filter(|it| verdict(it) == Some(false));
                return Ok(Some(unclean.map(shape_of).collect()));
            };
            let unread = Table::clone(unread);
            drop(version);

            if !may_go_on(0) {
                return Ok(None);
            }
            let is_clean = watched(DiskCall::Background, || self.is_clean(&unread));
            let is_clean = is_clean.map_err(engine_error("read a table"))?;
            self.verdicts.borrow_mut().insert(unread.id(), is_clean);
        }
    }

    /// Whether a table is free of what is unwanted. Garbage is an old tombstone, or an old row below a newer one.
    fn is_clean(&self, table: &Table) -> fjall::Result<bool> {
        let before = match self.unwanted {
            Unwanted::GarbageBefore(before) => before,
            Unwanted::WholeIndexes { table_bytes_min } => {
                let shape = shape_of(table);
                return Ok(!shape.has_whole_index || shape.bytes < table_bytes_min);
            }
        };

        let mut last_name = None;
        for row in table.scan()? {
            let row = row?;
            let name = &row.key.user_key;
            let is_replaced = last_name.replace(name.clone()).as_ref() == Some(name);

            let is_garbage = is_replaced || row.is_tombstone();
            if is_garbage && row.key.seqno < before && !filler::is_beyond_ends(name) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds the [filler] with which the next pass reaches these tables in small steps.
    fn add_filler(
        &self,
        unclean: &[TableShape],
        may_write: &dyn Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let tree = &self.compactor.tree;
        let shape = tree.shape();
        let last_level = shape.level(LAST_LEVEL);
        let is_in_last =
            |table: &&TableShape| last_level.iter().any(|it| it.number == table.number);

        let is_small = shape.all_bytes() <= WHOLE_TABLES_MAX * self.compactor.table_bytes(&shape);
        let sites = if is_small {
            Vec::new()
        } else {
            filler_sites(&shape, unclean)
        };

        // Filler that cannot leave the top level would only pile up there. Without it, the pass still makes the upper levels smaller.
        let filler_bytes: u64 = sites.iter().map(|(_, bytes)| bytes).sum();
        let top_bytes = shape.bytes(0..=shape.first_level().min(LAST_LEVEL - 1));
        if !may_write(filler_bytes + top_bytes) {
            return Ok(());
        }

        let add = || -> fjall::Result<Vec<TableShape>> {
            let added = tree.add_filler(&sites)?;
            let mut tainted = Vec::new();

            // Filler that begins with a deleted name must go down, too.
            for (name, _) in &sites {
                if !filler::is_beyond_ends(name) && !tree.has_row(name)? {
                    let end = filler::end_of(name);
                    let holders = added
                        .iter()
                        .filter(|it| it.first <= end && it.last >= *name);
                    tainted.extend(holders.map(|it| narrowed(it, name, &end)));
                }
            }

            // A small column family is compacted whole, as soon as anything lies above its last level.
            let mut rewritten = unclean.iter().filter(is_in_last);
            if let Some(table) = rewritten.find(|it| is_small || it.first == it.last) {
                tainted.extend(tree.add_copy(&table.first)?);
            }
            Ok(tainted)
        };
        let tainted = watched(DiskCall::Background, add).map_err(engine_error("write a table"))?;

        self.lineage.borrow_mut().tainted.extend(tainted);
        Ok(())
    }
}

/// Where filler goes, in order, and how much: into each table of the last level from the first unclean table to the last, and beyond
/// an end that such a table passes.
fn filler_sites(shape: &Shape, unclean: &[TableShape]) -> Vec<(Slice, u64)> {
    let last_level = shape.level(LAST_LEVEL);
    let (Some(from), Some(to)) = (
        unclean.iter().map(|it| &it.first).min(),
        unclean.iter().map(|it| &it.last).max(),
    ) else {
        return Vec::new();
    };

    let spanned = last_level
        .iter()
        .filter(|it| it.last >= *from && it.first <= *to);
    let mut sites = Vec::from_iter(spanned.map(|it| (it.first.clone(), BYTES_WITHIN)));
    sites.retain(|(name, _)| !filler::is_beyond_ends(name));

    let upper_bytes = shape.bytes(0..=LAST_LEVEL - 1) + BYTES_WITHIN * sites.len() as u64;
    let bytes_beyond = PIECES_BEYOND * BYTES_WITHIN.max(upper_bytes / pieces(shape));
    if last_level.first().is_some_and(|it| *from < it.first) {
        sites.insert(0, (filler::LOW.into(), bytes_beyond));
    }
    if last_level.last().is_some_and(|it| *to > it.last) {
        sites.push((filler::HIGH.into(), bytes_beyond));
    }
    sites
}
