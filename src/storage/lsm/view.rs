//! Reads a tree without its lock, which flushes and compactions hold during several syncs.

use std::sync::Arc;

use fjall::{AbstractTree as _, Result, Slice};
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{InternalValue, Memtable, SeqNo, Table};
use sterna_core::Span;

use super::shape::TableShape;
use super::tree::{NO_READERS, Tree, dispose_of_compacted, shape_of};
use crate::disk::{DiskCall, WatchedReads, watched};
use crate::threads::Disposal;

type Rows = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>>;
/// A closure, because lsm-tree does not export the type of what it captures.
type Scan = Arc<dyn Fn(&Span, SeqNo) -> Rows + Send + Sync>;

/// One memtable, which may still grow, and the tables below it. Each read sees the rows before a sequence number.
pub(crate) struct View {
    memtable: Arc<Memtable>,
    version: u64,
    /// The sorted runs of tables, the newest first.
    runs: Vec<Vec<Table>>,
    scan: Scan,
    disposal: Disposal,
}

impl View {
    /// No commit may run meanwhile.
    pub(crate) fn of(source: &Tree) -> Result<Self> {
        let tree = &source.keyspace.tree;

        // The engine does not show its sealed memtables, so they must become tables. If it seals this one later, its rows are there twice.
        let memtable = tree.active_memtable();
        if tree.sealed_memtable_count() > 0 {
            let flush = || tree.flush(&tree.get_flush_lock(), NO_READERS);
            watched(DiskCall::Background, flush)?;
        }

        let version = tree.current_version();
        let runs = version.iter_levels().flat_map(|level| level.iter());

        let whole = tree.get_version_history_lock().latest_version();
        let scan = move |span: &Span, before| -> Rows {
            let (from, to) = span.bounds();
            let bounds = (from.map(Slice::from), to.map(Slice::from));
            Box::new(lsm_tree::Tree::create_internal_range::<Slice, _>(
                whole.clone(),
                &bounds,
                before,
                None,
            ))
        };

        Ok(Self {
            memtable,
            version: version.id(),
            runs: runs.map(|run| run.to_vec()).collect(),
            scan: Arc::new(scan),
            disposal: source.disposal.clone(),
        })
    }

    pub(crate) fn is_current(&self, source: &Tree) -> bool {
        let tree = &source.keyspace.tree;
        tree.active_memtable().id() == self.memtable.id()
            && tree.current_version().id() == self.version
    }

    /// The value of a row or its absence, unless only the tables can tell.
    pub(crate) fn get_in_memory(&self, name: &[u8], before: SeqNo) -> Option<Option<Slice>> {
        match self.memtable.get(name, before) {
            Some(row) => Some(value_of(row)),
            None => self.runs.is_empty().then_some(None),
        }
    }

    pub(crate) fn get_in_tables(&self, name: &[u8], before: SeqNo) -> Result<Option<Slice>> {
        let hash = Filter::get_hash(name);

        for run in &self.runs {
            let index = run.partition_point(|table| **table.metadata.key_range.max() < *name);
            if let Some(table) = run.get(index)
                && **table.metadata.key_range.min() <= *name
                && let Some(row) = watched(DiskCall::Read, || table.get(name, before, hash))?
            {
                return Ok(value_of(row));
            }
        }
        Ok(None)
    }

    /// The names and values in a span that is not empty.
    pub(crate) fn range(
        &self,
        span: &Span,
        before: SeqNo,
    ) -> impl DoubleEndedIterator<Item = Result<(Slice, Slice)>> {
        let rows = watched(DiskCall::Read, || (self.scan)(span, before));

        WatchedReads(rows).map(|row| {
            let row = row?;
            Ok((row.key.user_key, row.value))
        })
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = TableShape> {
        self.runs.iter().flatten().map(shape_of)
    }

    pub(crate) fn memtable_bytes(&self) -> u64 {
        self.memtable.size()
    }
}

/// The last reader may be the event loop, which must neither free a memtable nor delete files.
impl Drop for View {
    fn drop(&mut self) {
        let no_rows: Scan = Arc::new(|_, _| Box::new(std::iter::empty()));
        let scan = std::mem::replace(&mut self.scan, no_rows);
        let memtable = std::mem::replace(&mut self.memtable, Arc::new(Memtable::new(0)));
        self.disposal.add((scan, memtable));

        for run in self.runs.drain(..) {
            dispose_of_compacted(run, &self.disposal);
        }
    }
}

fn value_of(row: InternalValue) -> Option<Slice> {
    (!row.is_tombstone()).then_some(row.value)
}
