//! Replaces the rows of a span by sorted tables, past the write buffer, the journal and the memtable. That is how a large replica is
//! wiped, and how it is copied.
//!
//! The span must be *frozen*: nothing is written to it, all its rows are in tables, and a newer [marker](crate::database::marker) is in
//! a table, too. New rows then take the highest sequence number that the family's tables have already.
//!
//! - That number is above those of the old rows, and below those of all later commits. So the right version of each row wins.
//! - A new number would lose data. At a start, the engine takes every commit below the highest number in its tables for flushed, and
//!   would not replay what other partitions have in the memtable.
//!
//! Each change is atomic and on the disk when it returns, but a replacement takes several. So the replica must have no state meanwhile.

use fjall::{AbstractTree as _, Slice};
use lsm_tree::{Guard as _, InternalValue, SeqNo, ValueType};
use sterna_core::Span;

use super::compactor::Compactor;
use super::strategy::Compaction;
use super::tree::{NO_READERS, dispose_of_compacted};
use crate::disk::{DiskCall, Error, engine_error, watched};

/// Changes frozen spans of one column family.
pub(crate) struct Replacement<'a>(pub(crate) &'a Compactor);

impl Replacement<'_> {
    /// Drops the tables that lie within a span, without reading them.
    ///
    /// Tables that reach beyond it stay. Their rows in the span may even come back, if a dropped table had their tombstones. So
    /// [`Self::delete_rows`] must follow.
    pub(crate) fn drop_tables(&self, span: &Span) -> Result<(), Error> {
        let Self(compactor) = self;
        let tree = &compactor.tree.keyspace.tree;
        let _turn = compactor.take_turn();

        let drop_range = || -> fjall::Result<()> {
            // A purge holds this lock while it copies a row to the top level. A copy that came later would get no tombstone.
            let _no_copy = tree.get_flush_lock();

            let tables = tree.current_version().iter_tables().cloned().collect();
            tree.drop_range::<&[u8], _>(span.bounds())?;
            compactor.tree.forget_old_versions()?;

            dispose_of_compacted(tables, &compactor.tree.disposal);
            Ok(())
        };
        watched(DiskCall::Background, drop_range).map_err(engine_error("drop tables"))?;

        // A level may be empty now. Any step closes such a gap, which the engine's own strategy does not expect.
        while let Some(level) = compactor.tree.shape().level_above_gap()
            && compactor.compact(Compaction::Whole { level })?
        {}

        compactor.on_flush();
        Ok(())
    }

    /// Adds a tombstone for each row in a span. Adds none if `go_on` turns false meanwhile.
    pub(crate) fn delete_rows(&self, span: &Span, go_on: &dyn Fn() -> bool) -> Result<(), Error> {
        let Self(compactor) = self;
        let tree = &compactor.tree.keyspace.tree;
        let seqno = self.seqno();

        let rows = tree.range::<&[u8], _>(span.bounds(), NO_READERS, None);
        let tombstones = rows.map(|row| {
            if !go_on() {
                return Err(std::io::Error::other("the store is being closed").into());
            }
            Ok(InternalValue::new_tombstone(row.key()?, seqno))
        });

        match self.add_tables(tombstones) {
            Err(_) if !go_on() => Ok(()),
            result => result,
        }
    }

    /// Adds rows whose names ascend.
    pub(crate) fn add_rows(&self, rows: impl Iterator<Item = (Slice, Slice)>) -> Result<(), Error> {
        let seqno = self.seqno();
        let row =
            |(name, value)| InternalValue::from_components(name, value, seqno, ValueType::Value);

        self.add_tables(rows.map(row).map(Ok))
    }

    fn seqno(&self) -> SeqNo {
        let Self(compactor) = self;
        let highest = compactor.tree.keyspace.tree.get_highest_persisted_seqno();
        highest.unwrap_or_default()
    }

    fn add_tables(
        &self,
        rows: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    ) -> Result<(), Error> {
        let Self(compactor) = self;
        let tree = &compactor.tree.keyspace.tree;

        let mut pacer = compactor.pace.pacer();
        let mut rows = rows.peekable();
        let add = || -> fjall::Result<()> {
            if rows.peek().is_none() {
                return Ok(());
            }

            let paced = rows.map(|row| {
                let row = row?;
                pacer.on_row(row.key.user_key.len() + row.value.len())?;
                Ok(row)
            });
            let (tables, _) = tree.flush_to_tables(paced)?.unwrap_or_default();

            // A full compaction holds this lock while it lifts older tables into the top level, which it has found empty.
            let _no_lift = tree.get_flush_lock();
            Ok(tree.register_tables(&tables, None, None, &[], NO_READERS)?)
        };
        watched(DiskCall::Background, add).map_err(engine_error("write a table"))?;

        compactor.on_flush();
        Ok(())
    }
}
