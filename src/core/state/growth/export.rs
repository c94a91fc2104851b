//! Reads a page of a parent from a snapshot: the rows that the journal names, and the next slice of a scan.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::model::store::{
    ColumnFamily, Span, StoreError, continue_if, decode_value, load, without_checksum,
};
use crate::model::tables::{Definition, split_key};
use crate::state::growth::{CopyPosition, Inheritance, Page, PageQuery, Response, Scan};
use crate::state::index::names_in;
use crate::state::merge::partition_span;
use crate::state::redis::arrivals::{LateEntries, Turn, entry_position};
use crate::state::tables::all_shards;
use crate::state::{load_record, names, scan_records};
use crate::{Element, KeyspaceKind, PartitionId, Read, Record, RecordKey, State, Token, Wall};

use super::journal::TRUNCATED_MAX;
use super::{Journal, RowKey, progress};

/// What a row counts beside its size.
const ROW_BYTES: usize = 64;

/// Returns `None` if the journal lacks the position.
pub(super) fn page(
    partition: PartitionId,
    partitions: u16,
    PageQuery {
        stage,
        mut from,
        share_bytes,
    }: PageQuery,
    now: Wall,
    store: &impl Read,
) -> Result<Option<Box<Page>>, StoreError> {
    let (journal, state) = (
        Journal::load(partition, store)?,
        State::load(partition, store)?,
    );
    let after = *from.journal.get_or_insert(journal.start);
    if !journal.is_recording || !(journal.start..=journal.end).contains(&after) {
        return Ok(None);
    }
    let page = Page {
        stage,
        origin: state.origin,
        as_of: journal.end,
        read_at: now,
        responses_until: state.responses_until(),
        percent: 100,
        ..Page::default()
    };
    let mut reader = Reader {
        partition,
        store,
        page,
        bytes: 0,
        share_bytes,
    };
    // Definitions come before their items, so that children need not build the indexes afterwards.
    let has_tables = partition.kind() == KeyspaceKind::Tables;
    let scan = match &from.scan {
        Scan::Start if has_tables => reader.scan_definitions(partitions, &[])?,
        Scan::Definitions(after) => reader.scan_definitions(partitions, after)?,
        Scan::Start => reader.scan_records(partitions, &[])?,
        Scan::Records(after) => reader.scan_records(partitions, after)?,
        Scan::Responses(after) => reader.scan_responses(after)?,
        Scan::Done => Scan::Done,
    };
    // A large record fills a page by itself.
    reader.bytes = reader.bytes.saturating_sub(share_bytes);

    let journal = Some(reader.add_changes(after, &scan)?);
    reader
        .page
        .records
        .sort_by_key(|(key, _)| matches!(key.element, Element::TableItem(_)));

    let mut page = Page {
        from,
        to: CopyPosition { journal, scan },
        ..reader.page
    };
    page.supplement.turns = turns_of(partition, &page.records, store)?;

    if page.is_complete() {
        let mut ancestors = progress(partition, store)?.ancestors;
        ancestors.extend(state.origin);
        page.supplement.inheritance = Some(Inheritance {
            ancestors,
            shards: all_shards(partition, store)?,
            cache: state.cache.clone(),
            state,
        });
    } else if let Scan::Definitions(_) = page.to.scan {
        page.percent = 0;
    } else if let Scan::Records(name) = &page.to.scan
        && let Some(last) = RecordKey::of_stored(name)
    {
        page.percent = Token::of(&last.key).leaf_index(partition.range(partitions).1, 100);
    }
    Ok(Some(Box::new(page)))
}

/// The turns of the late entries among these records.
fn turns_of(
    partition: PartitionId,
    records: &[(RecordKey, Option<Record>)],
    store: &impl Read,
) -> Result<Vec<(RecordKey, Turn)>, StoreError> {
    let mut turns = Vec::new();

    for (key, _) in records {
        if let Some(position) = entry_position(&key.element) {
            let turn = LateEntries::of(partition, &key.key).turn_of(position, store)?;
            turns.extend(turn.map(|it| (key.clone(), it)));
        }
    }
    Ok(turns)
}

struct Reader<'a, S> {
    partition: PartitionId,
    store: &'a S,
    page: Page,
    bytes: usize,
    share_bytes: usize,
}

impl<S: Read> Reader<'_, S> {
    /// Adds the rows that have changed after an entry of the journal, without duplicates. Returns the last entry that the page covers.
    fn add_changes(&mut self, mut last: u64, scanned: &Scan) -> Result<u64, StoreError> {
        let (space, mut rows) = (ColumnFamily::Meta, BTreeMap::new());
        let end = self.page.as_of.min(last + TRUNCATED_MAX);
        for number in (last + 1..=end).take(self.share_bytes.div_ceil(ROW_BYTES)) {
            let name = names::journal_entry(self.partition, number);
            rows.insert(
                load(self.store, space, &name)?.ok_or(StoreError::Damaged { space, name })?,
                number,
            );
        }
        for (number, row) in
            BTreeMap::from_iter(rows.into_iter().map(|(row, number)| (number, row)))
        {
            match row {
                _ if self.bytes >= self.share_bytes => break,
                _ if self.is_left_to_scan(&row, scanned)? => {}
                RowKey::Record(key) => self.add_current(key)?,
                RowKey::Response(until, id) => self.add_response(until, id)?,
            }
            last = number;
        }
        Ok(last)
    }

    /// Whether the rest of the scan will bring a row. It brings no deletions.
    fn is_left_to_scan(&self, row: &RowKey, scanned: &Scan) -> Result<bool, StoreError> {
        let has_tables = self.partition.kind() == KeyspaceKind::Tables;
        let (space, position, name) = match row {
            // Children need a definition before its items.
            RowKey::Record(key) if has_tables && key.element == Element::Value => return Ok(false),
            RowKey::Record(key) => {
                let name = key.stored(self.partition.records());
                (ColumnFamily::Records, Scan::Records(name.clone()), name)
            }
            RowKey::Response(until, id) => {
                let name = names::idempotency_expires(self.partition, *until, *id);
                (ColumnFamily::Meta, Scan::Responses(name.clone()), name)
            }
        };

        Ok(position > *scanned && self.store.get(space, &name)?.is_some())
    }

    fn add_current(&mut self, key: RecordKey) -> Result<(), StoreError> {
        let record = load_record(self.partition.records(), &key, self.store)?;
        self.add_record(key, record);
        Ok(())
    }

    fn scan_definitions(&mut self, partitions: u16, after: &[u8]) -> Result<Scan, StoreError> {
        let all = Span::prefix(&names::table(self.partition, &[]));
        let rest = all.after(&names::table(self.partition, after));
        let limit = self.share_bytes.div_ceil(ROW_BYTES);

        for row in names_in(ColumnFamily::Meta, &rest, limit, self.store)? {
            let prefix = names::table_of(&row);
            if let Some((name, ..)) = split_key(prefix) {
                self.add_current(Definition::key(name))?;
            }
            if self.bytes >= self.share_bytes {
                return Ok(Scan::Definitions(prefix.to_vec()));
            }
        }
        self.scan_records(partitions, &[])
    }

    fn scan_records(&mut self, partitions: u16, after: &[u8]) -> Result<Scan, StoreError> {
        let mut next = Scan::Responses(Vec::new());
        let span = partition_span(self.partition, partitions).after(after);
        scan_records(self.store, &span, |name, record| {
            if let Some(key) = RecordKey::of_stored(name) {
                self.add_record(key, Some(record));
            }
            if self.bytes >= self.share_bytes {
                next = Scan::Records(name.to_vec());
            }
            continue_if(self.bytes < self.share_bytes)
        })?;
        Ok(next)
    }

    fn scan_responses(&mut self, after: &[u8]) -> Result<Scan, StoreError> {
        let [_, index, _] = names::timed_indexes(self.partition);
        for name in names_in(
            ColumnFamily::Meta,
            &index.after(after),
            self.share_bytes.div_ceil(ROW_BYTES),
            self.store,
        )? {
            self.add_response(names::time_of(&name), names::id_of(&name))?;
            if self.bytes >= self.share_bytes {
                return Ok(Scan::Responses(name));
            }
        }
        Ok(Scan::Done)
    }

    fn add_record(&mut self, key: RecordKey, record: Option<Record>) {
        self.bytes += ROW_BYTES + key.size() + record.as_ref().map_or(0, Record::size);
        self.page.records.push((key, record));
    }

    fn add_response(&mut self, until: Wall, id: u128) -> Result<(), StoreError> {
        let (space, name) = (ColumnFamily::Meta, names::idempotency(self.partition, id));
        let entry = names::idempotency_expires(self.partition, until, id);
        self.bytes += ROW_BYTES;
        if let (Some(place), Some(stored)) = (
            self.store.get(space, &entry)?,
            self.store.get(space, &name)?,
        ) {
            let place = (!place.is_empty())
                .then(|| decode_value(space, &entry, &place))
                .transpose()?;
            let value = without_checksum(space, &name, &stored)?;
            self.bytes += value.len();
            self.page.responses.push(Response {
                id,
                until,
                place,
                value,
            });
        } else {
            // Children must learn that the response is gone. Otherwise their streams would exceed their limits.
            self.page.responses.push(Response {
                id,
                until,
                place: None,
                value: Bytes::new(),
            });
        }
        Ok(())
    }
}
