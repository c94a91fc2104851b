//! Listings of a partition, in the order of stored keys: by the hashes of the keys, and the records of a key together.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::clear::Clear;
use crate::model::element::{
    CONFLICT, COUNTER, FIELD, FIELD_COUNTER, HASH_END, ITEM, KEYSPACE_BYTES, MEMBER, push_escaped,
    split_stored,
};
use crate::model::record::{Conflict, Record};
use crate::model::store::{ColumnFamily, StoreError, decode_value};
use crate::{Collection, Element, KeyspaceKind, PartitionId, Read, RecordKey, Wall};

use super::State;
use super::inspect::Filter;
use super::key_index::Kind;
use super::read::{Value, clear_of, etag_of, visible_counter, visible_element, visible_value};
use super::redis::view::{Gaps, KeyTime};
use super::walk::{Next, READ_BYTES_MAX, walk_kind};

/// What a listing shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Listed {
    /// Keys with a value.
    Values,
    /// Versions that lost to concurrent ones.
    Conflicts,
    /// Keys with a counter.
    Counters,
    /// Keys with a set or map that is not empty.
    Collections(Collection),
    /// Keys of any type, also in a Redis keyspace.
    Keys,
}

/// A key in a listing, or one of its conflicts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ListItem {
    /// Its value.
    Value(Value),
    /// A version that lost.
    Conflict(Conflict),
    /// The value of its counter.
    Counter(i128),
    /// The key has a set or map.
    Collection,
    /// The key's first element, which tells its type.
    Key(Element),
}

/// Asks for a page of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyQuery {
    /// What to list.
    pub listed: Listed,
    /// Only keys that begin with this.
    pub prefix: Bytes,
    /// [`KeyPage::next`] of the previous page; empty for the first.
    pub from: Bytes,
    /// The most items to return; at least 1.
    pub limit: usize,
    /// Stop after this many bytes of keys and values.
    pub bytes_max: usize,
    /// Stop after reading this many records.
    pub visits_max: usize,
}

/// A page of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyPage {
    /// The keys, ordered by hash.
    pub items: Vec<(Bytes, ListItem)>,
    /// If there may be more: a lower bound of their stored keys, without the keyspace. It is as short as possible, and so
    /// reveals at most some bits of the hash of a key that the listing does not show.
    pub next: Option<Bytes>,
}

/// Asks for a page of values or conflicts, without a prefix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListQuery {
    /// Continue after this record.
    pub after: Option<RecordKey>,
    /// The most keys to return; at least 1.
    pub limit: usize,
    /// Stop after this many bytes of keys and values.
    pub bytes_max: usize,
    /// Stop after reading this many records.
    pub visits_max: usize,
}

/// The answer to a [`ListQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListPage<T> {
    /// The keys, ordered by hash.
    pub items: Vec<(Bytes, T)>,
    /// If there may be more: continue after this record.
    pub next: Option<RecordKey>,
}

/// Keys, with what a listing shows of them.
type Items = Vec<(Bytes, ListItem)>;

/// Where a listing has stopped.
struct Stop {
    /// The stored key of the last processed record.
    last: Vec<u8>,
    /// The stored key of the next record.
    next: Vec<u8>,
}

/// Lists keys of a partition.
pub fn keys(
    partition: PartitionId,
    partitions: u16,
    query: &KeyQuery,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<KeyPage, StoreError> {
    let (items, stop) = scan(partition, partitions, query, now, store)?;
    let next = stop.map(|Stop { last, next }| {
        let common = last.iter().zip(&next).take_while(|(a, b)| a == b).count();
        next.into_iter().take(common + 1).skip(KEYSPACE_BYTES)
    });
    Ok(KeyPage {
        items,
        next: next.map(Iterator::collect),
    })
}

/// The keys of a partition that have a value.
pub fn list(
    partition: PartitionId,
    partitions: u16,
    query: &ListQuery,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<ListPage<Value>, StoreError> {
    let convert = |item| match item {
        ListItem::Value(value) => Some(value),
        ListItem::Conflict(_) | ListItem::Counter(_) | ListItem::Collection | ListItem::Key(_) => {
            None
        }
    };
    let query = query.to_key_query(Listed::Values, partition);
    list_page(partition, partitions, &query, now, store, convert)
}

/// The kept versions of a partition that lost to concurrent ones.
pub fn conflicts(
    partition: PartitionId,
    partitions: u16,
    query: &ListQuery,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<ListPage<Conflict>, StoreError> {
    let convert = |item| match item {
        ListItem::Conflict(conflict) => Some(conflict),
        ListItem::Value(_) | ListItem::Counter(_) | ListItem::Collection | ListItem::Key(_) => None,
    };
    let query = query.to_key_query(Listed::Conflicts, partition);
    list_page(partition, partitions, &query, now, store, convert)
}

impl ListQuery {
    fn to_key_query(&self, listed: Listed, partition: PartitionId) -> KeyQuery {
        let mut from = Vec::new();
        if let Some(after) = &self.after {
            from = after.stored(partition.records()).split_off(KEYSPACE_BYTES);
            from.push(0);
        }
        KeyQuery {
            listed,
            prefix: Bytes::new(),
            from: from.into(),
            limit: self.limit,
            bytes_max: self.bytes_max,
            visits_max: self.visits_max,
        }
    }
}

fn list_page<T>(
    partition: PartitionId,
    partitions: u16,
    query: &KeyQuery,
    now: Wall,
    store: &(impl Read + ?Sized),
    convert: impl Fn(ListItem) -> Option<T>,
) -> Result<ListPage<T>, StoreError> {
    let (items, stop) = scan(partition, partitions, query, now, store)?;
    let items = items.into_iter();
    let items = items.filter_map(|(key, item)| Some((key, convert(item)?)));
    Ok(ListPage {
        items: items.collect(),
        next: stop.and_then(|stop| RecordKey::of_stored(&stop.last)),
    })
}

/// Reads the records of a partition in order. Seeks where many in a row cannot change the result.
fn scan(
    partition: PartitionId,
    partitions: u16,
    query: &KeyQuery,
    now: Wall,
    store: &(impl Read + ?Sized),
) -> Result<(Items, Option<Stop>), StoreError> {
    let mut prefix = Vec::new();
    push_escaped(&mut prefix, &query.prefix);
    let (first_tag, last_tag) = listed_tags(query.listed);
    let mut reader = ItemReader::new(partition, query.listed, now, store)?;
    let (mut items, mut bytes) = (Vec::new(), 0);
    let (mut last, mut next) = (Vec::new(), None);
    let from = [&partition.records().0.to_be_bytes()[..], &query.from].concat();
    let mut read_bytes = 0;
    let visit = |name: &[u8], stored: &Bytes, visits| {
        let is_full = items.len() >= query.limit || bytes >= query.bytes_max;
        if is_full || visits > query.visits_max || read_bytes >= READ_BYTES_MAX {
            next = Some(name.to_vec());
            return Ok(Next::Stop);
        }

        read_bytes += stored.len();
        last.clear();
        last.extend_from_slice(name);
        let Some((key, element)) = split_stored(name) else {
            return Ok(Next::Record);
        };
        let tag = element.first().copied().unwrap_or(0);
        let has_prefix = key
            .get(HASH_END..)
            .is_some_and(|key| key.starts_with(&prefix));
        let mut is_done = !has_prefix || tag > last_tag;
        if !is_done
            && tag >= first_tag
            && let Some(item) = reader.item(name, stored, store)?
        {
            bytes += name.len() + stored.len();
            items.push(item);
            // A key may have several conflicts.
            is_done = query.listed != Listed::Conflicts;
        }
        Ok(if is_done {
            Next::after_key(key)
        } else if tag < first_tag {
            Next::From([key, &[first_tag]].concat())
        } else {
            Next::Record
        })
    };

    let kind = indexed_kind(query.listed).filter(|_| partition.kind() == KeyspaceKind::Http);
    walk_kind((partition, partitions), kind, &from, store, visit)?;
    Ok((items, next.map(|next| Stop { last, next })))
}

/// Finds out what a listing shows of a record.
pub(super) struct ItemReader {
    partition: PartitionId,
    listed: Listed,
    time: KeyTime,
    gaps: Gaps,
    /// The filter of the last key.
    filter: Option<Filter>,
    /// The last key with a collection, and the clear of that collection.
    clear: Option<(Bytes, Option<Clear>)>,
}

impl ItemReader {
    pub(super) fn new(
        partition: PartitionId,
        listed: Listed,
        now: Wall,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let state = State::load(partition, store)?;
        Ok(Self {
            partition,
            listed,
            time: KeyTime::at(now, &state),
            gaps: Gaps::of(partition, &state),
            clear: None,
            filter: None,
        })
    }

    pub(super) fn item(
        &mut self,
        name: &[u8],
        stored: &[u8],
        store: &(impl Read + ?Sized),
    ) -> Result<Option<(Bytes, ListItem)>, StoreError> {
        let record: Record = decode_value(ColumnFamily::Records, name, stored)?;
        let Some(RecordKey { key, element }) = RecordKey::of_stored(name) else {
            return Ok(None);
        };
        let item = match (self.listed, record) {
            (Listed::Values, _) if element != Element::Value => None,
            (Listed::Values, record) => {
                let value = visible_value(&record, etag_of(stored), self.time.now);
                Some(value)
                    .filter(|value| !value.live.is_empty())
                    .map(ListItem::Value)
            }
            (Listed::Conflicts, Record::Conflict(conflict)) => Some(conflict)
                .filter(|conflict| conflict.expires > self.time.now)
                .map(ListItem::Conflict),
            (Listed::Counters, Record::Counter(sums)) => {
                visible_counter(&sums).map(ListItem::Counter)
            }
            (Listed::Collections(collection), record) => {
                if self.clear.as_ref().is_none_or(|(known, _)| *known != key) {
                    let clear = clear_of(self.partition.records(), &key, collection, store)?;
                    self.clear = Some((key.clone(), clear));
                }
                let clear = self.clear.as_ref().and_then(|(_, clear)| clear.as_ref());
                visible_element(&record, clear, self.time.now).map(|_| ListItem::Collection)
            }
            (Listed::Keys, record) => {
                if self.filter.as_ref().is_none_or(|filter| filter.key != key) {
                    let filter = Filter::open(self.partition, &key, self.time, &self.gaps, store)?;
                    self.filter = Some(filter);
                }
                let filter = self.filter.as_mut();
                let visible = filter.map(|filter| filter.visible_in(&element, record, store));
                visible
                    .transpose()?
                    .flatten()
                    .map(|_| ListItem::Key(element))
            }
            (Listed::Conflicts | Listed::Counters, _) => None,
        };
        Ok(item.map(|item| (key, item)))
    }
}

/// The first and the last tag of the records that a listing reads. A plain value has none, which counts as 0.
fn listed_tags(listed: Listed) -> (u8, u8) {
    match listed {
        Listed::Values => (0, 0),
        Listed::Keys => (0, ITEM),
        Listed::Conflicts => (CONFLICT, CONFLICT),
        Listed::Counters => (COUNTER, COUNTER),
        Listed::Collections(Collection::Map) => (FIELD_COUNTER, FIELD),
        Listed::Collections(Collection::Set) => (MEMBER, MEMBER),
    }
}

fn indexed_kind(listed: Listed) -> Option<Kind> {
    match listed {
        Listed::Values | Listed::Keys => None,
        Listed::Conflicts => Some(Kind::Conflicts),
        Listed::Counters => Some(Kind::Counter),
        Listed::Collections(collection) => Some(Kind::Collection(collection)),
    }
}
