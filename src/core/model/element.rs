//! The keys of records, and their stored form.
//!
//! Each key of a client has an independent value, counter, set and map. A set has one record for each member, a map one for
//! each field.

use std::cmp::Ordering;

use bytes::{BufMut as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::model::store::Span;
use crate::{Dot, KeyspaceId, Origin, PartitionId, RegionId, Token};

/// A kind of collection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Collection {
    /// A set of members.
    Set,
    /// A map of fields.
    Map,
}

/// Which element of a client's key a record holds. The variants from [`Element::Expiry`] to [`Element::Birth`] occur only in Redis keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Element {
    /// The value.
    Value,
    /// The last clear of a collection.
    Clear(Collection),
    /// The counter.
    Counter,
    /// A version of the value that lost to a concurrent one.
    Conflict(Dot),
    /// A counter field of the map.
    FieldCounter(Bytes),
    /// A value field of the map.
    Field(Bytes),
    /// A member of the set.
    Member(Bytes),
    /// When the key expires, in milliseconds since 1970.
    Expiry,
    /// What was added to the score of a member of the sorted set.
    AddedScore(Bytes),
    /// The score of a member of the sorted set.
    Score(Bytes),
    /// An item of the list. Its position is the name.
    Item(Bytes),
    /// A tombstone that hides all elements whose marks are lower than its timestamp.
    Floor,
    /// In a cache: the last creation of a collection of this type.
    Birth(KeyType),
    /// An item of a table. Its sort key is the name.
    TableItem(Bytes),
    /// The deadlines of a field of a Redis hash.
    FieldDeadline(Bytes),
    /// In an HTTP keyspace: the writes of the key that had the idempotency key with this hash. Since cluster version 12.
    IdempotencyKey(Bytes),
}

/// Elements sort in storage order.
impl Ord for Element {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Conflict(one), Self::Conflict(other)) => one.cmp(other),
            _ => (self.tag(), self.stored_name()).cmp(&(other.tag(), other.stored_name())),
        }
    }
}

impl PartialOrd for Element {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Element {
    /// The name of its member, field or position. Other elements have an empty one.
    pub fn name(&self) -> &[u8] {
        match self {
            Self::FieldCounter(name)
            | Self::Field(name)
            | Self::FieldDeadline(name)
            | Self::Member(name)
            | Self::AddedScore(name)
            | Self::Score(name)
            | Self::Item(name)
            | Self::IdempotencyKey(name)
            | Self::TableItem(name) => name,
            Self::Value
            | Self::Clear(_)
            | Self::Counter
            | Self::Conflict(_)
            | Self::Expiry
            | Self::Floor
            | Self::Birth(_) => &[],
        }
    }

    /// The name of its field, if it belongs to one.
    pub fn field(&self) -> Option<&Bytes> {
        let (Self::FieldCounter(name) | Self::Field(name) | Self::FieldDeadline(name)) = self
        else {
            return None;
        };
        Some(name)
    }

    /// Whether it says when a Redis key begins or ends, and has no data of a client.
    pub(crate) fn is_about_life(&self) -> bool {
        matches!(self, Self::Expiry | Self::Floor | Self::Birth(_))
    }

    /// Whether a write of it to a Redis key can be an [update](crate::Provenance). Members of sets and entries of streams are only added.
    pub(crate) fn can_be_updated(&self) -> bool {
        matches!(self, Self::Value | Self::Field(_) | Self::Score(_))
            || KeyType::of(self) == Some(KeyType::List)
    }

    /// Whether a keyspace keeps it for a while on purpose, and no client can write or delete it.
    pub fn is_remnant(&self) -> bool {
        matches!(self, Self::Conflict(_) | Self::IdempotencyKey(_))
    }

    /// The byte that follows [`stored_key`]. [`Element::Value`] has none.
    fn tag(&self) -> Option<u8> {
        Some(match self {
            Self::Value => return None,
            Self::Floor | Self::Birth(_) => LIFE,
            Self::Clear(Collection::Set) => CLEAR_SET,
            Self::Clear(Collection::Map) => CLEAR_MAP,
            Self::Counter => COUNTER,
            Self::Conflict(_) => CONFLICT,
            Self::FieldCounter(_) => FIELD_COUNTER,
            Self::Field(_) => FIELD,
            Self::Member(_) => MEMBER,
            Self::Expiry => EXPIRY,
            Self::AddedScore(_) => ADDED_SCORE,
            Self::Score(_) => SCORE,
            Self::Item(_) => ITEM,
            Self::TableItem(_) => TABLE_ITEM,
            Self::FieldDeadline(_) => FIELD_DEADLINE,
            Self::IdempotencyKey(_) => IDEMPOTENCY_KEY,
        })
    }

    /// What follows the tag, except in a conflict.
    fn stored_name(&self) -> &[u8] {
        let Self::Birth(key_type) = self else {
            return self.name();
        };
        match key_type {
            KeyType::String => &[0],
            KeyType::Hash => &[1],
            KeyType::Set => &[2],
            KeyType::SortedSet => &[3],
            KeyType::Stream => &[4],
            KeyType::List => &[5],
        }
    }

    /// Parses what follows [`stored_key`] in the stored form of a [`RecordKey`].
    pub(crate) fn of_stored(stored: &[u8]) -> Option<Self> {
        let Some((&tag, name)) = stored.split_first() else {
            return Some(Self::Value);
        };
        let name_bytes = || Bytes::copy_from_slice(name);
        Some(match (tag, name.is_empty()) {
            (LIFE, true) => Self::Floor,
            (LIFE, false) => {
                let mut births = KeyType::ALL.into_iter().map(Self::Birth);
                births.find(|birth| birth.stored_name() == name)?
            }
            (CLEAR_SET, true) => Self::Clear(Collection::Set),
            (CLEAR_MAP, true) => Self::Clear(Collection::Map),
            (COUNTER, true) => Self::Counter,
            (CONFLICT, false) => Self::Conflict(parse_dot(name)?),
            (FIELD_COUNTER, _) => Self::FieldCounter(name_bytes()),
            (FIELD, _) => Self::Field(name_bytes()),
            (MEMBER, _) => Self::Member(name_bytes()),
            (EXPIRY, true) => Self::Expiry,
            (ADDED_SCORE, _) => Self::AddedScore(name_bytes()),
            (SCORE, _) => Self::Score(name_bytes()),
            (ITEM, _) => Self::Item(name_bytes()),
            (TABLE_ITEM, _) => Self::TableItem(name_bytes()),
            (FIELD_DEADLINE, _) => Self::FieldDeadline(name_bytes()),
            (IDEMPOTENCY_KEY, _) => Self::IdempotencyKey(name_bytes()),
            _ => return None,
        })
    }
}

/// The type of a key. If regions have written several types, the first in this order wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum KeyType {
    /// A value, a counter, or both.
    String,
    /// Fields.
    Hash,
    /// Members.
    Set,
    /// Members with scores.
    SortedSet,
    /// Entries with ids.
    Stream,
    /// Items with positions.
    List,
}

/// The length of the positions in a stream: an id with 16 bytes, and the region that has given it. Those in a list have a multiple of 12
/// bytes.
pub const STREAM_POSITION_BYTES: usize = 20;

/// The name of a consumer group's record, if `position` belongs to one: it follows a position of zeros.
pub fn group_record(position: &[u8]) -> Option<&[u8]> {
    let name = position.strip_prefix(&[0; STREAM_POSITION_BYTES]);
    name.filter(|name| !name.is_empty())
}

/// Whether this is the position of an entry of a stream. The stream's history has a position of zeros.
pub fn is_stream_entry(position: &[u8]) -> bool {
    position.len() == STREAM_POSITION_BYTES && position.iter().any(|byte| *byte != 0)
}

impl KeyType {
    /// All types, in their order.
    pub const ALL: [Self; 6] = [
        Self::String,
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::List,
    ];

    /// The collection whose clear removes its elements. A string has none.
    pub(crate) fn collection(self) -> Option<Collection> {
        match self {
            Self::String => None,
            Self::Set => Some(Collection::Set),
            Self::Hash | Self::SortedSet | Self::Stream | Self::List => Some(Collection::Map),
        }
    }

    /// The element that records when a key of this type was created.
    pub(crate) fn creation(self) -> Element {
        self.collection()
            .map_or(Element::Value, |_| Element::Birth(self))
    }

    /// The type that an element belongs to. `None` if it belongs to none.
    pub fn of(element: &Element) -> Option<Self> {
        match element {
            Element::Value | Element::Counter => Some(Self::String),
            Element::FieldCounter(_) | Element::Field(_) | Element::FieldDeadline(_) => {
                Some(Self::Hash)
            }
            Element::Member(_) => Some(Self::Set),
            Element::AddedScore(_) | Element::Score(_) => Some(Self::SortedSet),
            Element::Item(position) if position.len() == STREAM_POSITION_BYTES => {
                Some(Self::Stream)
            }
            Element::Item(position) if group_record(position).is_some() => Some(Self::Stream),
            Element::Item(_) => Some(Self::List),
            Element::Clear(_)
            | Element::Conflict(_)
            | Element::IdempotencyKey(_)
            | Element::Expiry
            | Element::Floor
            | Element::Birth(_)
            | Element::TableItem(_) => None,
        }
    }
}

/// The key of a record within its keyspace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RecordKey {
    /// The client's key.
    pub key: Bytes,
    /// The element of that key.
    pub element: Element,
}

// Tags in stored keys.
pub(crate) const LIFE: u8 = 0;
pub(crate) const CLEAR_SET: u8 = 1;
pub(crate) const CLEAR_MAP: u8 = 2;
pub(crate) const COUNTER: u8 = 3;
pub(crate) const CONFLICT: u8 = 4;
pub(crate) const FIELD_COUNTER: u8 = 5;
pub(crate) const FIELD: u8 = 6;
pub(crate) const MEMBER: u8 = 7;
pub(crate) const EXPIRY: u8 = 8;
pub(crate) const ADDED_SCORE: u8 = 9;
pub(crate) const SCORE: u8 = 10;
pub(crate) const ITEM: u8 = 11;
const TABLE_ITEM: u8 = 12;
pub(crate) const FIELD_DEADLINE: u8 = 13;
pub(crate) const IDEMPOTENCY_KEY: u8 = 14;

/// The length of the keyspace, with which stored keys begin.
pub(crate) const KEYSPACE_BYTES: usize = 4;
/// The length of the keyspace and the token, with which all stored keys begin.
pub(crate) const HASH_END: usize = 12;

impl RecordKey {
    /// The record for an element of a client's key.
    pub fn new(key: Bytes, element: Element) -> Self {
        Self { key, element }
    }

    /// The record key that stands for all elements of a key, in the change log and the feed of a Redis keyspace.
    pub(crate) fn whole(key: Bytes) -> Self {
        Self::new(key, Element::Clear(Collection::Map))
    }

    /// Its approximate size, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.element.name().len() + 16
    }

    /// The stored form: keyspace, token, key, element. So the records of a partition, of a digest leaf and of a key are adjacent.
    pub(crate) fn stored(&self, keyspace: KeyspaceId) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.size());
        push_key(&mut out, keyspace, &self.key);
        out.extend(self.element.tag());
        out.extend_from_slice(self.element.stored_name());
        if let Element::Conflict(dot) = &self.element {
            out.put_u32(dot.origin.region.0);
            out.put_u32(dot.origin.incarnation);
            out.put_u64(dot.number);
        }
        out
    }

    /// Parses the stored form.
    pub fn of_stored(stored: &[u8]) -> Option<Self> {
        let mut rest = stored.get(HASH_END..)?.iter();
        let mut key = Vec::with_capacity(rest.len());
        loop {
            match (*rest.next()?, rest.as_slice().first()) {
                (0, Some(0xff)) => {
                    rest.next();
                    key.push(0);
                }
                (0, Some(1)) => {
                    rest.next();
                    break;
                }
                (0, _) => return None,
                (byte, _) => key.push(byte),
            }
        }
        let element = Element::of_stored(rest.as_slice())?;
        Some(Self {
            key: Bytes::from(key),
            element,
        })
    }
}

fn parse_dot(bytes: &[u8]) -> Option<Dot> {
    let (region, rest) = bytes.split_first_chunk::<4>()?;
    let (incarnation, number) = rest.split_first_chunk::<4>()?;
    Some(Dot {
        origin: Origin {
            region: RegionId(u32::from_be_bytes(*region)),
            incarnation: u32::from_be_bytes(*incarnation),
        },
        number: u64::from_be_bytes(number.try_into().ok()?),
    })
}

/// The common prefix of all records of a client's key. Zero bytes in the key are escaped, so that the prefix of one key is never
/// a prefix of another.
pub(crate) fn stored_key(keyspace: KeyspaceId, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 24);
    push_key(&mut out, keyspace, key);
    out
}

fn push_key(out: &mut Vec<u8>, keyspace: KeyspaceId, key: &[u8]) {
    out.put_u32(keyspace.0);
    out.put_u64(Token::of(key).0);
    push_escaped(out, key);
    out.extend([0, 1]);
}

/// Appends a key, or the beginning of one, as it is in stored keys.
pub(crate) fn push_escaped(out: &mut Vec<u8>, key: &[u8]) {
    if !key.contains(&0) {
        return out.extend_from_slice(key);
    }
    for &byte in key {
        out.push(byte);
        if byte == 0 {
            out.push(0xff);
        }
    }
}

/// Whether all records in a span belong to one key.
pub fn is_within_one_key(span: &Span) -> bool {
    let key = split_stored(&span.from).map(|(key, _)| key);
    key.zip(span.to.as_ref())
        .is_some_and(|(key, to)| to.starts_with(key))
}

/// Splits the stored key of a record into [`stored_key`] and the element.
pub(crate) fn split_stored(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut pairs = stored.get(HASH_END..)?.windows(2);
    // In a key, 255 follows each 0.
    let end = pairs.position(|pair| pair == [0, 1])?;
    stored.split_at_checked(HASH_END + end + 2)
}

/// The tags of a collection's members or fields. They follow [`stored_key`].
pub(crate) fn collection_tags(collection: Collection) -> &'static [u8] {
    match collection {
        Collection::Set => &[MEMBER],
        Collection::Map => &[FIELD_COUNTER, FIELD],
    }
}

/// The tags of all records that a clear of the collection covers, or resets. In Redis keyspaces a map also has the elements of sorted
/// sets and lists.
pub(crate) fn cleared_tags(collection: Collection) -> &'static [u8] {
    match collection {
        Collection::Set => &[MEMBER],
        Collection::Map => &[
            FIELD_COUNTER,
            FIELD,
            ADDED_SCORE,
            SCORE,
            ITEM,
            FIELD_DEADLINE,
        ],
    }
}

/// The lower bound of the stored keys of a digest leaf, given the number of partitions and leaves.
pub(crate) fn stored_leaf(
    partition: PartitionId,
    partitions: u16,
    leaf: u16,
    leaves: u16,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(12);
    let (index, partitions) = partition.range(partitions);
    out.put_u32(partition.records().0);
    out.put_u64(Token::leaf_start(index, partitions, leaf, leaves).0);
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn names() -> impl Strategy<Value = RecordKey> {
        let bytes = || {
            let byte = prop_oneof![Just(0u8), Just(1), Just(255), any::<u8>()];
            proptest::collection::vec(byte, 0..5).prop_map(Bytes::from)
        };
        let dot =
            (any::<u32>(), any::<u32>(), any::<u64>()).prop_map(|(region, incarnation, number)| {
                Dot {
                    origin: Origin {
                        region: RegionId(region),
                        incarnation,
                    },
                    number,
                }
            });
        let element = prop_oneof![
            Just(Element::Value),
            Just(Element::Clear(Collection::Set)),
            Just(Element::Clear(Collection::Map)),
            Just(Element::Counter),
            dot.prop_map(Element::Conflict),
            bytes().prop_map(Element::FieldCounter),
            bytes().prop_map(Element::Field),
            bytes().prop_map(Element::Member),
            Just(Element::Expiry),
            bytes().prop_map(Element::AddedScore),
            bytes().prop_map(Element::Score),
            bytes().prop_map(Element::Item),
            bytes().prop_map(Element::IdempotencyKey),
            Just(Element::Floor),
            proptest::sample::select(&KeyType::ALL).prop_map(Element::Birth),
        ];
        (bytes(), element).prop_map(|(key, element)| RecordKey { key, element })
    }

    proptest! {
        #[test]
        fn stored_names_come_back_and_sort_like_names(a in names(), b in names()) {
            let keyspace = KeyspaceId(7);
            prop_assert_eq!(RecordKey::of_stored(&a.stored(keyspace)), Some(a.clone()));
            let order = (Token::of(&a.key), &a).cmp(&(Token::of(&b.key), &b));
            prop_assert_eq!(a.stored(keyspace).cmp(&b.stored(keyspace)), order);
        }

        #[test]
        fn any_bytes_are_a_name_or_none(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            drop(RecordKey::of_stored(&bytes));
        }
    }
}
