//! Reads of clients, from a snapshot of the store.

use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::clear::Clear;
use crate::model::element::{collection_tags, stored_key};
use crate::model::record::{Record, Sum, Version, counter_value};
use crate::model::store::{ColumnFamily, Span, StoreError, continue_if, decode_value, load};
use crate::state::Etag;
use crate::{
    Collection, Element, KeyspaceId, KeyspaceKind, PartitionId, Read, RecordKey, RegionId,
    Timestamp, VersionVector, Wall,
};

use super::key_index::collection_size;
use super::redis::deadlines::DeadlineChange;
use super::scan_records;

/// One value, as a client sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LiveValue {
    /// The value.
    pub value: Bytes,
    /// When it was written.
    pub timestamp: Timestamp,
    /// The region that wrote it.
    pub region: RegionId,
    /// When it expires.
    pub expires: Option<Wall>,
}

/// The value of a key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Value {
    /// The live values, the latest first. In an `lww` keyspace there is at most one.
    pub live: Vec<LiveValue>,
    /// The last write, if it was a delete or has expired.
    pub deleted: Option<(Timestamp, RegionId)>,
    /// For conditional writes.
    pub etag: Option<Etag>,
    /// In a `siblings` keyspace: the versions that were read. A write with this context replaces just those.
    pub context: Option<VersionVector>,
}

/// A field of a map. A value and a counter may have the same name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FieldValue {
    /// A value field.
    Value(LiveValue),
    /// A counter field.
    Counter(i128),
}

/// Asks for a page of the members of a set, or of the fields of a map.
#[derive(Clone, Debug)]
pub struct MembersQuery {
    /// Begin after this element.
    pub after: Option<Element>,
    /// The most items to return, at least 1.
    pub limit: usize,
    /// Stop after this many bytes of names and values.
    pub bytes_max: usize,
}

/// Some members of a set, or fields of a map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MembersPage<T> {
    /// The members or fields, in order.
    pub items: Vec<T>,
    /// If there may be more: continue after this one.
    pub next: Option<Element>,
}

fn entry(version: &Version) -> LiveValue {
    LiveValue {
        value: version.value.clone().unwrap_or_default(),
        timestamp: version.timestamp,
        region: version.dot.origin.region,
        expires: version.expires,
    }
}

/// The ETag of a record is the checksum that it is stored with.
pub(super) fn etag_of(stored: &[u8]) -> Etag {
    let sum = stored.first_chunk::<8>();
    Etag(sum.map_or(0, |sum| u64::from_be_bytes(*sum)))
}

pub(super) fn visible_value(record: &Record, etag: Etag, now: Wall) -> Value {
    let mut value = Value {
        etag: Some(etag),
        ..Value::default()
    };
    match record {
        Record::Latest(version) if version.is_live(now) => value.live.push(entry(version)),
        Record::Latest(version) => {
            value.deleted = Some((version.timestamp, version.dot.origin.region));
        }
        Record::Siblings(siblings) => {
            let mut live: Vec<&Version> = siblings
                .versions
                .iter()
                .filter(|version| version.is_live(now))
                .collect();
            live.sort_unstable_by_key(|version| std::cmp::Reverse(version.rank()));
            value.live.extend(live.into_iter().map(entry));
            value.context = Some(siblings.context());
        }
        Record::Counter(_) | Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => {}
    }
    value
}

/// The value of a key.
pub fn value(
    keyspace: KeyspaceId,
    key: &Bytes,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<Value, StoreError> {
    let name = RecordKey::new(key.clone(), Element::Value).stored(keyspace);
    let Some(stored) = store.get(ColumnFamily::Records, &name)? else {
        return Ok(Value::default());
    };
    let record = decode_value(ColumnFamily::Records, &name, &stored)?;
    Ok(visible_value(&record, etag_of(&stored), now))
}

/// The value of a key's counter, or of a counter field; `None` if there is none.
pub fn counter(
    keyspace: KeyspaceId,
    key: &Bytes,
    element: Element,
    store: &(impl Read + ?Sized),
) -> Result<Option<i128>, StoreError> {
    let record = load_record(keyspace, &RecordKey::new(key.clone(), element), store)?;
    Ok(match record {
        Some(Record::Counter(sums)) => visible_counter(&sums),
        Some(_) | None => None,
    })
}

/// The value of a counter, unless it was reset.
pub(super) fn visible_counter(sums: &[Sum]) -> Option<i128> {
    let exists = !sums.iter().all(Sum::is_reset);
    exists.then(|| counter_value(sums))
}

pub(super) fn clear_of(
    keyspace: KeyspaceId,
    key: &Bytes,
    collection: Collection,
    store: &(impl Read + ?Sized),
) -> Result<Option<Clear>, StoreError> {
    let name = RecordKey::new(key.clone(), Element::Clear(collection)).stored(keyspace);
    Ok(match load(store, ColumnFamily::Records, &name)? {
        Some(Record::Clear(clear)) => Some(clear),
        Some(_) | None => None,
    })
}

/// The visible version of a member or field.
fn live(record: &Record, clear: Option<&Clear>, now: Wall) -> Option<LiveValue> {
    let Record::Siblings(siblings) = record else {
        return None;
    };
    let versions = siblings
        .versions
        .iter()
        .filter(|version| clear.is_none_or(|clear| !clear.all.covers(version.dot)));
    let live = versions.filter(|version| version.is_live(now));
    live.max_by_key(|version| version.rank()).map(entry)
}

/// The visible value of a member or field; `None` if it does not exist.
pub(super) fn visible_element(
    record: &Record,
    clear: Option<&Clear>,
    now: Wall,
) -> Option<FieldValue> {
    match record {
        Record::Counter(sums) => visible_counter(sums).map(FieldValue::Counter),
        Record::Siblings(_) => live(record, clear, now).map(FieldValue::Value),
        Record::Latest(_) | Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => None,
    }
}

/// Visits the live members or fields of a collection after an element, in order. Returns where the visitor stopped.
fn visit(
    keyspace: KeyspaceId,
    key: &Bytes,
    collection: Collection,
    after: Option<&Element>,
    now: Wall,
    store: &(impl Read + ?Sized),
    mut visit: impl FnMut(&Element, FieldValue) -> ControlFlow<()>,
) -> Result<Option<Element>, StoreError> {
    let clear = clear_of(keyspace, key, collection, store)?;
    let prefix = stored_key(keyspace, key);
    let mut stopped = None;
    for &tag in collection_tags(collection) {
        let mut span = Span::prefix(&[prefix.as_slice(), &[tag]].concat());
        if let Some(after) = after {
            span = span.after(&RecordKey::new(key.clone(), after.clone()).stored(keyspace));
        }
        if stopped.is_some() || span.is_empty() {
            continue;
        }
        scan_records(store, &span, |name, record| {
            let Some(RecordKey { element, .. }) = RecordKey::of_stored(name) else {
                return ControlFlow::Continue(());
            };
            let Some(value) = visible_element(&record, clear.as_ref(), now) else {
                return ControlFlow::Continue(());
            };
            let flow = visit(&element, value);
            if flow.is_break() {
                stopped = Some(element);
            }
            flow
        })?;
    }
    Ok(stopped)
}

/// A page of the members of a set.
pub fn members(
    keyspace: KeyspaceId,
    key: &Bytes,
    query: &MembersQuery,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<MembersPage<Bytes>, StoreError> {
    let mut items = Vec::new();
    let mut bytes = 0;
    let add = |element: &Element, _| {
        if let Element::Member(name) = element {
            bytes += name.len();
            items.push(name.clone());
        }
        continue_if(items.len() < query.limit && bytes < query.bytes_max)
    };
    let after = query.after.as_ref();
    let next = visit(keyspace, key, Collection::Set, after, now, store, add)?;
    Ok(MembersPage { items, next })
}

/// A page of the fields of a map, counters first.
pub fn fields(
    keyspace: KeyspaceId,
    key: &Bytes,
    query: &MembersQuery,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<MembersPage<(Bytes, FieldValue)>, StoreError> {
    let mut items = Vec::new();
    let mut bytes = 0;
    let add = |element: &Element, value| {
        if let FieldValue::Value(entry) = &value {
            bytes += entry.value.len();
        }
        if let Element::Field(name) | Element::FieldCounter(name) = element {
            bytes += name.len();
            items.push((name.clone(), value));
        }
        continue_if(items.len() < query.limit && bytes < query.bytes_max)
    };
    let after = query.after.as_ref();
    let next = visit(keyspace, key, Collection::Map, after, now, store, add)?;
    Ok(MembersPage { items, next })
}

/// The number of live members or fields of a collection.
pub fn size(
    partition: PartitionId,
    key: &Bytes,
    collection: Collection,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<u64, StoreError> {
    if partition.kind() == KeyspaceKind::Http
        && let Some(size) = collection_size(partition, key, collection, store)?
    {
        return Ok(size);
    }

    let keyspace = partition.records();
    let mut count = 0;
    visit(keyspace, key, collection, None, now, store, |_, _| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// A member of a set, or a value field of a map, if it exists.
pub fn element(
    keyspace: KeyspaceId,
    key: &Bytes,
    element: Element,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<Option<LiveValue>, StoreError> {
    let collection = if matches!(element, Element::Member(_)) {
        Collection::Set
    } else {
        Collection::Map
    };
    let clear = clear_of(keyspace, key, collection, store)?;
    let record = load_record(keyspace, &RecordKey::new(key.clone(), element), store)?;
    Ok(record.and_then(|record: Record| live(&record, clear.as_ref(), now)))
}

/// Reads a record without the versions that a clear covers. `None` if nothing is left.
///
/// Only this may be sent to other regions: one that has already collected the clear would take such versions for new.
pub fn read_record(
    keyspace: KeyspaceId,
    key: &RecordKey,
    store: &(impl Read + ?Sized),
) -> Result<Option<Record>, StoreError> {
    without_cleared(keyspace, key, load_record(keyspace, key, store)?, store)
}

/// Like [`read_record`], and without the sums that a clear hides. Only clients may get this.
pub(super) fn read_visible(
    keyspace: KeyspaceId,
    key: &RecordKey,
    store: &(impl Read + ?Sized),
) -> Result<Option<Record>, StoreError> {
    let record = read_record(keyspace, key, store)?;
    if matches!(record, Some(Record::Counter(_)))
        && key.element != Element::Counter
        && let Some(clear) = clear_of(keyspace, &key.key, Collection::Map, store)?
    {
        return Ok(record.and_then(|record| record.without_cleared(&key.element, &clear)));
    }
    Ok(record)
}

/// The collection whose clear can remove an element.
pub(super) fn collection_of(element: &Element) -> Option<Collection> {
    if matches!(element, Element::Member(_)) {
        return Some(Collection::Set);
    }
    matches!(
        element,
        Element::Field(_) | Element::FieldDeadline(_) | Element::Score(_) | Element::Item(_)
    )
    .then_some(Collection::Map)
}

/// Removes the versions that a clear of the record's collection covers.
pub(super) fn without_cleared(
    keyspace: KeyspaceId,
    key: &RecordKey,
    record: Option<Record>,
    store: &(impl Read + ?Sized),
) -> Result<Option<Record>, StoreError> {
    let (Some(collection), Some(_)) = (collection_of(&key.element), &record) else {
        return Ok(record);
    };
    Ok(match clear_of(keyspace, &key.key, collection, store)? {
        Some(clear) => record.and_then(|record| record.without_cleared(&key.element, &clear)),
        None => record,
    })
}

/// Reads a record as it is stored.
pub fn load_record(
    keyspace: KeyspaceId,
    key: &RecordKey,
    store: &(impl Read + ?Sized),
) -> Result<Option<Record>, StoreError> {
    let record = load(store, ColumnFamily::Records, &key.stored(keyspace))?;
    if let (Element::Expiry, Some(Record::Siblings(deadlines))) = (&key.element, &record) {
        DeadlineChange::check(deadlines)?;
    }
    Ok(record)
}
