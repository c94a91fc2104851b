//! A fixed state of the database. It keeps its own memtables and tables, and nothing that is written later.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use fjall::Slice;
use sterna_core::state::summarised_record;
use sterna_core::{ColumnFamily, Order, Read, Span, StoreError, Visit};

use super::gaps::Gaps;
use super::name_filter::NameFilter;
use super::row_cache::RowCache;
use super::table_reads::TableReads;
use crate::disk::{DataState, Error};
use crate::lsm::View;

/// A database with more bytes of records gets no [`NameFilter`], because reading them after a start would keep the disk busy for long.
const FILTERED_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone)]
pub(crate) struct EngineSnapshot {
    pub(super) views: [Arc<View>; 3],
    /// It has the commits with lower sequence numbers.
    pub(super) before: u64,
    pub(super) gaps: Gaps,
    /// Only [short reads](super::short_read) use it.
    pub(super) rows: RowCache,
    pub(crate) names: Arc<NameFilter>,
    pub(crate) table_reads: Arc<TableReads>,
}

impl EngineSnapshot {
    /// Adds all names to the [`NameFilter`], and begins to use it. No older snapshot may be read afterwards. Stops when `go_on` breaks.
    pub(crate) fn complete_filter(&self, go_on: impl Fn() -> ControlFlow<()>) {
        let records = self.view(ColumnFamily::Records);
        let rows: u64 = records.tables().map(|table| table.rows).sum();
        let bytes: u64 = records.tables().map(|table| table.bytes).sum();
        if rows > self.names.capacity() as u64 || bytes > FILTERED_BYTES_MAX {
            return;
        }

        for row in records.range(&Span::prefix(&[]), self.before) {
            match row {
                Ok((name, _)) if go_on().is_continue() => self.names.add(&name),
                Ok(_) => return,
                // The node does not stop for a row that nobody needs yet. If an operator has moved this store back, other nodes may
                // be waiting to copy its intact partitions.
                Err(error) => {
                    return tracing::warn!(
                        %error,
                        "a table of the store cannot be read. The node goes on until it needs that part, or until `sterna scrub` finds it"
                    );
                }
            }
        }
        self.names.mark_complete();
    }

    /// The size of all tables in bytes.
    pub(crate) fn disk_space(&self) -> u64 {
        let tables = self.views.iter().flat_map(|view| view.tables());
        tables.map(|table| table.bytes).sum()
    }

    /// The size of the tables that lie within a span, and that of all tables that overlap it.
    pub(crate) fn table_bytes(&self, space: ColumnFamily, span: &Span) -> Range<u64> {
        let mut bytes = 0..0;
        for table in self.view(space).tables() {
            if span.contains(&table.first) && span.contains(&table.last) {
                bytes.start += table.bytes;
            }
            if span.contains(&table.first)
                || (&*table.first..=&*table.last).contains(&&span.from[..])
            {
                bytes.end += table.bytes;
            }
        }
        bytes
    }

    /// The size of the memtables in bytes. On disk, only the journal has their rows.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.views.iter().map(|view| view.memtable_bytes()).sum()
    }

    /// The value of a row or its absence, unless only the tables can tell.
    pub(crate) fn get_in_memory(&self, space: ColumnFamily, name: &[u8]) -> Option<Option<Slice>> {
        if record_of(space, name).is_some_and(|record| self.names.excludes(record)) {
            return Some(None);
        }
        self.view(space).get_in_memory(name, self.before)
    }

    fn view(&self, space: ColumnFamily) -> &View {
        of_family(&self.views, space).as_ref()
    }
}

impl Read for EngineSnapshot {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        // The engine's slice would keep a whole block in memory.
        let copy = |value: Option<Slice>| value.map(|it| Bytes::copy_from_slice(&it));
        if let Some(value) = self.get_in_memory(space, name) {
            return Ok(copy(value));
        }

        let look_up = || self.view(space).get_in_tables(name, self.before).map(copy);
        let found = match record_of(space, name) {
            Some(_) => self.table_reads.get(self.before, name, look_up),
            None => look_up(),
        };
        found.map_err(unreadable(space, name))
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.gaps.scan((space, span, order), visit, |span, visit| {
            if span.is_empty() {
                return Ok(());
            }

            for row in order.arrange(self.view(space).range(span, self.before)) {
                let (name, value) = row.map_err(unreadable(space, &span.from))?;
                if visit(&name, &Bytes::copy_from_slice(&value)).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }
}

/// The name of the record that a row holds or summarises.
fn record_of(space: ColumnFamily, name: &[u8]) -> Option<&[u8]> {
    match space {
        ColumnFamily::Records => Some(name),
        ColumnFamily::Meta => summarised_record(name),
        ColumnFamily::Logs => None,
    }
}

/// Chooses from one item for each column family.
pub(super) fn of_family<T>([records, logs, meta]: &[T; 3], space: ColumnFamily) -> &T {
    match space {
        ColumnFamily::Records => records,
        ColumnFamily::Logs => logs,
        ColumnFamily::Meta => meta,
    }
}

fn unreadable(space: ColumnFamily, name: &[u8]) -> impl FnOnce(fjall::Error) -> StoreError {
    move |cause| {
        let text = cause.to_string();
        tracing::error!(error = text, "the database cannot be read");
        let action = "read the database";
        match (Error::Engine { action, cause }).data_state() {
            DataState::Damaged => StoreError::Damaged {
                space,
                name: name.to_vec(),
            },
            DataState::Suspect | DataState::Intact => StoreError::Unreadable(text),
        }
    }
}
