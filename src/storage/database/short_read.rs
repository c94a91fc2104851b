//! The views of a snapshot for queries of a single value. The event loop tries such a query itself, which saves waking two threads. If a
//! row is not in memory, a reader thread answers, and caches the rows for the next time.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use sterna_core::{ColumnFamily, Order, Read, Span, StoreError, Visit};

use super::row_cache::VALUE_BYTES_MAX;
use super::snapshot::Snapshot;

/// A snapshot that fails rather than wait for the disk or the writer.
pub(crate) struct InMemory<'a> {
    snapshot: &'a Snapshot,
    /// Whether a read has failed. Then the answer must not be used.
    pub(crate) has_missed: Cell<bool>,
}

impl<'a> InMemory<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Self {
        Self {
            snapshot,
            has_missed: Cell::new(false),
        }
    }

    fn miss(&self) -> StoreError {
        self.has_missed.set(true);
        StoreError::Unreadable(String::new())
    }
}

impl Read for InMemory<'_> {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.snapshot.accesses.lookups.fetch_add(1, Relaxed);

        let buffered = self.snapshot.try_buffered(space, name);
        let buffered = buffered.map_err(|_busy| self.miss())?;
        let found = buffered.or_else(|| self.snapshot.database.rows.get(space, name));

        let is_short = |it: &Option<Bytes>| it.as_ref().map_or(0, Bytes::len) <= VALUE_BYTES_MAX;
        found.filter(is_short).ok_or_else(|| self.miss())
    }

    fn scan(&self, _: ColumnFamily, _: &Span, _: Order, _: Visit<'_>) -> Result<(), StoreError> {
        Err(self.miss())
    }
}

/// A snapshot that fills the row cache.
pub(crate) struct Caching<'a>(pub(crate) &'a Snapshot);

impl Read for Caching<'_> {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Self(snapshot) = self;
        snapshot.accesses.lookups.fetch_add(1, Relaxed);

        let rows = &snapshot.database.rows;
        let buffered = snapshot.buffered(space, name);
        if let Some(value) = buffered.or_else(|| rows.get(space, name)) {
            return Ok(value);
        }

        let value = snapshot.database.get(space, name)?;
        rows.insert(space, name, value.as_ref());
        Ok(value)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.0.scan(space, span, order, visit)
    }
}
