//! Reads of tables, from a snapshot of the store.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::model::store::{ColumnFamily, Span, StoreError, continue_if, load};
use crate::model::tables::{
    Definition, IndexKey, ItemKey, LocalKey, RangeQuery, Rest, RowFormat, Rows, TableData,
    TableRead, TableRef, TableVersion, TransactionId, item_size, primary_key, project, split_key,
    table_prefix,
};
use crate::state::read::etag_of;
use crate::state::{State, entries, load_record, names};
use crate::{Order, PartitionId, Read, RecordKey, Timestamp, Wall};

use super::fill::{is_as_restored, lacks_items};
use super::rebuild::Catalog;
use super::redo::tail;
use super::rows::{Derivation, Location};
use super::{live, stream};

/// An answer ends after this many bytes of stored items, however little of them it has. Other reads wait meanwhile.
const READ_BYTES_MAX: usize = 16 << 20;

/// Answers a read.
pub fn read(
    partition: PartitionId,
    read: &TableRead,
    store: &dyn Read,
) -> Result<TableData, StoreError> {
    let name = match read {
        TableRead::Items { keys, bytes_max } => return items(partition, keys, *bytes_max, store),
        TableRead::Tables { span, limit } => return tables(partition, span, *limit, store),
        TableRead::Versions(keys) => return versions(partition, keys, store),
        TableRead::Redo(query) => {
            return tail(partition, query.as_ref(), store).map(TableData::Redo);
        }
        TableRead::Stream(read) => {
            return stream::answer(partition, read, store).map(TableData::Stream);
        }
        TableRead::Definition(name) => name,
        TableRead::Range(query) | TableRead::Rows(query, _) => {
            match derivation(partition, &query.table, store)? {
                Some(_) if lacks_items(partition, &query.table, store)? => {
                    return Ok(TableData::Incomplete);
                }
                Some(found) if found.is_complete(&query.index) => {
                    if let TableRead::Rows(_, format) = read {
                        return rows(partition, query, format, store).map(TableData::Rows);
                    }
                    return page(partition, query, store);
                }
                // The items have come here before their schema. No client has asked for this index, so none expects a backfill.
                Some(_) if is_as_restored(&query.table) => return Ok(TableData::Incomplete),
                Some(_) => return Ok(TableData::Backfilling),
                None => &query.table.name,
            }
        }
        TableRead::Counts(table) => match derivation(partition, table, store)? {
            Some(found) => return Ok(counts(&found)),
            None => &table.name,
        },
    };
    definition(partition, name, store).map(TableData::Definition)
}

/// The partition's definition of a name.
pub fn definition(
    partition: PartitionId,
    name: &str,
    store: &dyn Read,
) -> Result<Definition, StoreError> {
    let Some((value, _)) = item(partition, &Definition::key(name), store)? else {
        return Ok(Definition::missing(name));
    };
    let what = || format!("the definition of table `{name}`");
    Definition::decode(&value).map_err(|cause| StoreError::Newer {
        what: what(),
        cause,
    })
}

/// An item, and when it was written.
pub fn item(
    partition: PartitionId,
    key: &RecordKey,
    store: &dyn Read,
) -> Result<Option<(Bytes, Timestamp)>, StoreError> {
    let record = load_record(partition.records(), key, store)?;
    Ok(record
        .as_ref()
        .and_then(live)
        .map(|(item, written)| (item.clone(), written)))
}

/// The response that is remembered under an idempotency key.
pub fn response(
    partition: PartitionId,
    id: u128,
    store: &dyn Read,
) -> Result<Option<Bytes>, StoreError> {
    load(
        store,
        ColumnFamily::Meta,
        &names::idempotency(partition, id),
    )
}

/// A row of the evaluator.
pub fn local(
    partition: PartitionId,
    key: &LocalKey,
    store: &dyn Read,
) -> Result<Option<Bytes>, StoreError> {
    load(store, ColumnFamily::Meta, &names::local(partition, key))
}

/// The transactions with intents or a decision here, and when each last changed.
pub fn open_transactions(
    partition: PartitionId,
    store: &dyn Read,
) -> Result<BTreeMap<TransactionId, Wall>, StoreError> {
    let name = names::open_transactions(partition);
    Ok(load(store, ColumnFamily::Meta, &name)?.unwrap_or_default())
}

/// The number of tables.
pub fn table_count(partition: PartitionId, store: &dyn Read) -> Result<u32, StoreError> {
    Ok(Catalog::load(partition, store)?.count)
}

/// The derivation of a table, unless the partition has another version.
fn derivation(
    partition: PartitionId,
    table: &TableRef,
    store: &dyn Read,
) -> Result<Option<Derivation>, StoreError> {
    let name = names::table(partition, &table_prefix(table));
    let found: Option<Derivation> = load(store, ColumnFamily::Meta, &name)?;
    Ok(found.filter(|found| found.revision == table.version.revision))
}

fn items(
    partition: PartitionId,
    keys: &[(TableRef, ItemKey)],
    bytes_max: usize,
    store: &dyn Read,
) -> Result<TableData, StoreError> {
    let (mut items, mut bytes, mut checked) = (Vec::with_capacity(keys.len()), 0, None);
    for (table, key) in keys {
        if checked.replace(table) != Some(table) {
            if derivation(partition, table, store)?.is_none() {
                return definition(partition, &table.name, store).map(TableData::Definition);
            }
            if lacks_items(partition, table, store)? {
                return Ok(TableData::Incomplete);
            }
        }
        let found = item(partition, &key.record(table), store)?.map(|(item, _)| item);
        bytes += found.as_ref().map_or(0, Bytes::len);
        items.push(found);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(TableData::Items(items))
}

fn versions(
    partition: PartitionId,
    keys: &[RecordKey],
    store: &dyn Read,
) -> Result<TableData, StoreError> {
    // An item may come and go between two reads. Its tombstone shows that until the next collection.
    let missing = State::load(partition, store)?.coverage.collected_at.micros;
    let version = |key: &RecordKey| {
        let stored = store.get(ColumnFamily::Records, &key.stored(partition.records()))?;
        let is_free = local(partition, &LocalKey::lock(key), store)?.is_none();
        Ok(is_free.then(|| stored.map_or(missing, |it| etag_of(&it).0)))
    };
    keys.iter()
        .map(version)
        .collect::<Result<_, _>>()
        .map(TableData::Versions)
}

fn rows(
    partition: PartitionId,
    query: &RangeQuery,
    format: &RowFormat,
    store: &dyn Read,
) -> Result<Rows, StoreError> {
    let prefix = table_prefix(&query.table).into();
    let range = (&query.index, &query.span, query.order);

    let mut answer = Rows::default();
    let mut bytes = 0;
    scan_index(partition, &prefix, range, store, &mut |position, found| {
        let position = Bytes::copy_from_slice(position);
        answer.read_bytes += found.item.len();
        let item = match &format.attributes {
            Some(names) => project(&found.item, names),
            None => found.item,
        };

        let size = item_size(&item);
        if size > format.item_bytes_max {
            answer.rest = Rest::Withheld(position, size);
            return ControlFlow::Break(());
        }

        bytes += size;
        answer.rows.push((position, item));
        if answer.rows.len() >= query.limit
            || bytes >= query.bytes_max
            || answer.read_bytes >= READ_BYTES_MAX
        {
            answer.rest = Rest::Unknown;
        }
        continue_if(answer.rest == Rest::Nothing)
    })?;
    Ok(answer)
}

/// Answers [`TableRead::Range`].
fn page(
    partition: PartitionId,
    query: &RangeQuery,
    store: &dyn Read,
) -> Result<TableData, StoreError> {
    let (mut rows, mut bytes, mut is_full) = (Vec::new(), 0, false);
    let (prefix, range) = (
        table_prefix(&query.table).into(),
        (&query.index, &query.span, query.order),
    );
    scan_index(partition, &prefix, range, store, &mut |position, found| {
        bytes += found.item.len();
        rows.push((Bytes::copy_from_slice(position), found.item));
        is_full = rows.len() >= query.limit || bytes >= query.bytes_max;
        continue_if(!is_full)
    })?;
    Ok(TableData::Page { rows, is_full })
}

fn counts(derivation: &Derivation) -> TableData {
    let primary = IndexKey::PRIMARY;
    let indexes = [&primary].into_iter().chain(&derivation.schema.indexes);
    let ids = indexes
        .filter(|index| derivation.is_complete(index))
        .map(IndexKey::id);
    let count = |id| (id, derivation.counts.get(&id).copied().unwrap_or_default());
    TableData::Counts(ids.map(count).collect())
}

fn tables(
    partition: PartitionId,
    span: &Span,
    limit: usize,
    store: &dyn Read,
) -> Result<TableData, StoreError> {
    let mut tables = Vec::new();
    let rows = under(&names::table(partition, &[]), span);
    entries(
        store,
        ColumnFamily::Meta,
        &rows,
        |row, Derivation { revision, .. }| {
            continue_if(tables.len() < limit)?;
            if let Some((name, generation, _)) = split_key(names::table_of(row)) {
                let (name, version) = (
                    name.to_owned(),
                    TableVersion {
                        generation,
                        revision,
                    },
                );
                let is_wanted = version.is_live() && span.contains(name.as_bytes());
                tables.extend(is_wanted.then_some(TableRef { name, version }));
            }
            ControlFlow::Continue(())
        },
    )?;
    Ok(TableData::Tables(
        tables,
        Catalog::load(partition, store)?.digest,
    ))
}

/// An item that an index has led to.
pub(super) struct Indexed {
    pub(super) location: Location,
    pub(super) item: Bytes,
    pub(super) written: Timestamp,
}

/// Visits positions and items in the table with this prefix. Deleted items have no rows, so their tombstones cost nothing.
pub(super) fn scan_index(
    partition: PartitionId,
    prefix: &Bytes,
    (index, span, order): (&IndexKey, &Span, Order),
    store: &dyn Read,
    visit: &mut dyn FnMut(&[u8], Indexed) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let (space, rows) = (
        ColumnFamily::Meta,
        names::index(partition, prefix, index.id()),
    );
    let mut follow = |name: &[u8]| {
        let damaged = || StoreError::Damaged {
            space,
            name: name.to_vec(),
        };
        let position = name.get(rows.len()..).unwrap_or_default();
        let key = primary_key(position).ok_or_else(damaged)?;
        let location = Location {
            prefix: prefix.clone(),
            key,
        };
        let (item, written) = item(partition, &location.record(), store)?.ok_or_else(damaged)?;
        Ok(visit(
            position,
            Indexed {
                location,
                item,
                written,
            },
        ))
    };
    let mut flow = Ok(ControlFlow::Continue(()));
    store.scan(space, &under(&rows, span), order, &mut |name, _| {
        flow = follow(name);
        *flow.as_ref().unwrap_or(&ControlFlow::Break(()))
    })?;
    flow.map(drop)
}

/// The names that consist of a prefix, and something in a span.
fn under(prefix: &[u8], span: &Span) -> Span {
    let whole = |rest: &Vec<u8>| [prefix, rest].concat();
    Span::prefix(prefix).within(&Span {
        from: whole(&span.from),
        to: span.to.as_ref().map(whole),
    })
}
