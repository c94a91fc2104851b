//! The interface between the state machine and the storage engine: an ordered key-value store with checksums.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex};

use bytes::{BufMut as _, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sterna_consensus::{LogSegment, Persist, Saved};
use xxhash_rust::xxh3::Xxh3Default;

use crate::PartitionId;
use crate::model::archive::{ArchiveOp, SegmentId};
use crate::model::codec;

/// The format version of stored values, unless they have one of their own.
const VERSION: u8 = 2;
/// A stored value of up to this many bytes is encoded on the stack.
const SHORT_VALUE_BYTES: usize = 640;

/// Kinds of data. The storage engine keeps each in its own column family (fjall calls it a keyspace; it is not a
/// [`KeyspaceId`](crate::KeyspaceId)).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ColumnFamily {
    /// Records.
    Records,
    /// The change logs.
    Logs,
    /// Everything else.
    Meta,
}

impl ColumnFamily {
    /// All column families.
    pub const ALL: [Self; 3] = [Self::Records, Self::Logs, Self::Meta];

    /// The column family with this number.
    pub fn of(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|space| *space as u8 == number)
    }
}

/// Why stored data cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// A checksum is wrong, a value is missing, or values contradict each other.
    #[error("damaged value in {space:?}, key {}", .name.escape_ascii())]
    Damaged {
        /// The kind of data.
        space: ColumnFamily,
        /// The stored key.
        name: Vec<u8>,
    },
    /// The data is intact, but has a form that only a later release knows.
    #[error("{what} was written by a later release of Sterna: {cause}")]
    Newer {
        /// What cannot be read.
        what: String,
        /// What is unknown about it.
        cause: codec::CodingError,
    },
    /// The system could not read the store now. The data may be intact.
    #[error("cannot read the store: {0}")]
    Unreadable(String),
}

/// A range of stored keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    /// Inclusive.
    pub from: Vec<u8>,
    /// Exclusive. `None` for no upper bound.
    pub to: Option<Vec<u8>>,
}

impl Span {
    /// All keys with this prefix.
    pub fn prefix(prefix: &[u8]) -> Self {
        let mut to = prefix.to_vec();
        while to.last() == Some(&0xff) {
            to.pop();
        }
        if let Some(last) = to.last_mut() {
            *last += 1;
        }
        Self {
            from: prefix.to_vec(),
            to: Some(to).filter(|to| !to.is_empty()),
        }
    }

    /// The part of the range from a key on.
    #[must_use]
    pub fn starting_at(mut self, name: &[u8]) -> Self {
        if name > self.from.as_slice() {
            self.from = name.to_vec();
        }
        self
    }

    /// The part of the range after a key.
    #[must_use]
    pub fn after(mut self, name: &[u8]) -> Self {
        if name >= self.from.as_slice() {
            self.from = name.to_vec();
            self.from.push(0);
        }
        self
    }

    /// The part of the range before a key.
    #[must_use]
    pub fn before(mut self, name: &[u8]) -> Self {
        if self.to.as_deref().is_none_or(|to| name < to) {
            self.to = Some(name.to_vec());
        }
        self
    }

    /// The part of the range that is in another one.
    #[must_use]
    pub fn within(self, other: &Self) -> Self {
        let span = self.starting_at(&other.from);
        other.to.iter().fold(span, |span, to| span.before(to))
    }

    /// The bounds for `BTreeMap::range`, which panics if the span [is empty](Self::is_empty).
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let to = self.to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(self.from.as_slice()), to)
    }

    /// Whether the range contains a key.
    pub fn contains(&self, name: &[u8]) -> bool {
        self.from.as_slice() <= name && self.to.as_ref().is_none_or(|to| name < to.as_slice())
    }

    /// Whether the range can contain no key.
    pub fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| self.from >= *to)
    }
}

/// The direction of a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Order {
    /// From the lowest key on.
    Ascending,
    /// From the highest key on.
    Descending,
}

impl Order {
    /// Iterates over ascending `items` in this order.
    pub fn arrange<T>(
        self,
        mut items: impl DoubleEndedIterator<Item = T>,
    ) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || match self {
            Self::Ascending => items.next(),
            Self::Descending => items.next_back(),
        })
    }

    fn is_before(self, one: &[u8], other: &[u8]) -> bool {
        match self {
            Self::Ascending => one < other,
            Self::Descending => one > other,
        }
    }
}

/// A visitor, which gets keys and values until it breaks.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>;

/// The result of a visitor that continues while a condition holds.
pub(crate) fn continue_if(condition: bool) -> ControlFlow<()> {
    if condition {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(())
    }
}

/// Which records a Redis key may have, as far as a store knows that without a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyShape {
    /// Only its value.
    Value,
    /// Only its value and its expiry.
    ValueAndExpiry,
    /// Any records.
    Unknown,
}

/// Reads stored values.
pub trait Read {
    /// Returns the value of a key.
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits keys and values until the visitor breaks.
    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError>;

    /// An ascending [`Read::scan`].
    fn range(&self, space: ColumnFamily, span: &Span, visit: Visit<'_>) -> Result<(), StoreError> {
        self.scan(space, span, Order::Ascending, visit)
    }

    /// Scans the records of one key, but may skip the tombstones of its elements.
    fn scan_live(&self, span: &Span, order: Order, visit: Visit<'_>) -> Result<(), StoreError> {
        self.scan(ColumnFamily::Records, span, order, visit)
    }

    /// The shape of a Redis key, given the name of its value. That is cheap while a scan is at this key.
    fn key_shape(&self, _name: &[u8]) -> Result<KeyShape, StoreError> {
        Ok(KeyShape::Unknown)
    }

    /// Keeps the current values for later reads. `None` if this is no store that answers queries.
    fn pin(&self) -> Option<Pinned> {
        None
    }

    /// A lower bound of the disk space that a span takes. It reads no rows.
    fn stored_bytes(&self, _space: ColumnFamily, _span: &Span) -> u64 {
        0
    }
}

type SharedRead = Arc<dyn Read + Send + Sync>;

/// A snapshot that outlives its query. Its store may revoke it to free memory.
#[derive(Clone)]
pub struct Pinned(Arc<Mutex<Option<SharedRead>>>);

impl Pinned {
    /// Wraps values that do not change.
    pub fn new(snapshot: impl Read + Send + Sync + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Arc::new(snapshot)))))
    }

    /// The values, unless they are revoked.
    pub fn get(&self) -> Option<SharedRead> {
        self.0.lock().ok()?.clone()
    }

    /// Takes the values from all clones.
    pub fn revoke(&self) {
        // Freeing them may take long, so it happens outside the lock.
        let values = self.0.lock().ok().and_then(|mut it| it.take());
        drop(values);
    }

    /// Whether a clone exists.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl PartialEq for Pinned {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for Pinned {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Pinned")
    }
}

/// Visits what `base` scans, with changes on top. Both must be sorted by `order`.
pub fn overlay(
    order: Order,
    changes: impl Iterator<Item = (impl AsRef<[u8]>, Option<Bytes>)>,
    visit: Visit<'_>,
    base: impl FnOnce(Visit<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut changes = changes.peekable();
    let mut flow = ControlFlow::Continue(());
    base(&mut |name, value| {
        while let Some((before, change)) =
            changes.next_if(|(next, _)| order.is_before(next.as_ref(), name))
        {
            if let Some(value) = change {
                flow = visit(before.as_ref(), &value);
            }
            flow?;
        }
        flow = match changes.next_if(|(next, _)| next.as_ref() == name) {
            Some((_, Some(value))) => visit(name, &value),
            Some((_, None)) => ControlFlow::Continue(()),
            None => visit(name, value),
        };
        flow
    })?;
    let mut rest = changes.filter_map(|(name, change)| Some((name, change?)));
    while flow.is_continue()
        && let Some((name, value)) = rest.next()
    {
        flow = visit(name.as_ref(), &value);
    }
    Ok(())
}

/// The data that a process finds when it starts.
pub trait Disk: Read {
    /// The Raft state of a partition. `None` if it was never bootstrapped here.
    fn log(&self, partition: PartitionId) -> Option<Saved>;

    /// The partitions with a Raft state.
    fn partitions(&self) -> Vec<PartitionId>;

    /// The archived segments of all Raft logs, in order.
    fn segments(&self) -> Vec<SegmentId>;
}

/// Reads and writes. Reads see earlier writes.
///
/// Only Raft logs have to be synced, because values can be recomputed from them. Before the start of a log moves, the values have
/// to be synced, too.
pub trait Store: Read {
    /// Writes a value, or deletes it.
    fn set(&mut self, space: ColumnFamily, name: Vec<u8>, value: Option<Bytes>);
}

/// A store in memory, for tests and simulators.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Memory {
    values: BTreeMap<ColumnFamily, BTreeMap<Vec<u8>, Bytes>>,
    logs: BTreeMap<PartitionId, Saved>,
    archive: BTreeMap<SegmentId, Arc<LogSegment>>,
}

impl Disk for Memory {
    fn log(&self, partition: PartitionId) -> Option<Saved> {
        self.logs.get(&partition).cloned()
    }

    fn partitions(&self) -> Vec<PartitionId> {
        self.logs.keys().copied().collect()
    }

    fn segments(&self) -> Vec<SegmentId> {
        self.archive.keys().copied().collect()
    }
}

impl Read for Memory {
    fn pin(&self) -> Option<Pinned> {
        Some(Pinned::new(self.clone()))
    }

    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let values = self.values.get(&space);
        Ok(values.and_then(|values| values.get(name)).cloned())
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let Some(values) = self.values.get(&space).filter(|_| !span.is_empty()) else {
            return Ok(());
        };
        for (name, value) in order.arrange(values.range::<[u8], _>(span.bounds())) {
            if visit(name, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Store for Memory {
    fn set(&mut self, space: ColumnFamily, name: Vec<u8>, value: Option<Bytes>) {
        let values = self.values.entry(space).or_default();
        match value {
            Some(value) => values.insert(name, value),
            None => values.remove(&name),
        };
        // Stores with the same values must be equal.
        if values.is_empty() {
            self.values.remove(&space);
        }
    }
}

impl Memory {
    /// Changes the Raft log of a partition.
    pub fn write_log(&mut self, partition: PartitionId, write: Persist) {
        self.logs.entry(partition).or_default().write(write);
    }

    /// Deletes all values, and keeps the Raft logs with their archives, as a node does whose database is damaged.
    pub fn clear_values(&mut self) {
        self.values.clear();
    }

    /// Takes the values of an earlier copy, and keeps the Raft logs, as a node does whose old store is moved back.
    #[cfg(test)]
    pub(crate) fn restore_values(&mut self, earlier: Self) {
        self.values = earlier.values;
    }

    /// Changes the archive of a Raft log.
    pub fn change_archive(&mut self, op: ArchiveOp) {
        match op {
            ArchiveOp::Add(id, segment) => _ = self.archive.insert(id, Arc::new(segment)),
            ArchiveOp::Delete(id) => _ = self.archive.remove(&id),
            ArchiveOp::Purge(partition, index) => {
                self.archive.retain(|id, _| !id.begins_by(partition, index));
            }
        }
    }

    /// Reads an archived segment.
    pub fn segment(&self, id: SegmentId) -> Option<LogSegment> {
        self.archive.get(&id).map(|it| LogSegment::clone(it))
    }
}

fn checksum(space: ColumnFamily, name: &[u8], encoded: &[u8]) -> [u8; 8] {
    let mut hash = Xxh3Default::new();
    hash.update(&[space as u8]);
    hash.update(name);
    hash.update(encoded);
    hash.digest().to_be_bytes()
}

/// Encodes a value for storage: a checksum over key and value, then the value.
pub(crate) fn encode_value<T: Serialize + ?Sized>(
    space: ColumnFamily,
    name: &[u8],
    value: &T,
) -> Bytes {
    encode_version(VERSION, space, name, value)
}

/// Like [`encode_value`], in another version.
pub(crate) fn encode_version<T: Serialize + ?Sized>(
    version: u8,
    space: ColumnFamily,
    name: &[u8],
    value: &T,
) -> Bytes {
    let seal = |stored: &mut [u8]| {
        let (sum, encoded) = stored.split_at_mut(8);
        sum.copy_from_slice(&checksum(space, name, encoded));
    };
    // Most values are short, and then take one allocation of their own size.
    if let Ok(stored) =
        postcard::to_slice(&([0_u8; 8], version, value), &mut [0; SHORT_VALUE_BYTES])
    {
        seal(stored);
        return Bytes::copy_from_slice(stored);
    }
    let mut stored = bytes::BytesMut::with_capacity(2 * SHORT_VALUE_BYTES);
    stored.put_u64(0);
    codec::encode_into(version, value, &mut stored);
    seal(&mut stored);
    stored.freeze()
}

/// Whether the checksum of a stored value is correct. An empty value has none.
pub(crate) fn has_valid_checksum(space: ColumnFamily, name: &[u8], stored: &[u8]) -> bool {
    let split = stored.split_first_chunk::<8>();
    stored.is_empty() || split.is_some_and(|(sum, encoded)| *sum == checksum(space, name, encoded))
}

/// Decodes a stored value, and checks its checksum.
pub(crate) fn decode_value<T: DeserializeOwned>(
    space: ColumnFamily,
    name: &[u8],
    stored: &[u8],
) -> Result<T, StoreError> {
    decode_version(VERSION, space, name, stored)
}

/// The format version of a stored value.
pub(crate) fn version_of(stored: &[u8]) -> Option<u8> {
    stored.get(8).copied()
}

/// Like [`decode_value`], for a value of another version.
pub(crate) fn decode_version<T: DeserializeOwned>(
    version: u8,
    space: ColumnFamily,
    name: &[u8],
    stored: &[u8],
) -> Result<T, StoreError> {
    decode_with(space, name, stored, |encoded| {
        codec::decode_stored(version, encoded)
    })
}

/// Checks the checksum of a stored value, and decodes what follows it.
pub(crate) fn decode_with<'a, T>(
    space: ColumnFamily,
    name: &[u8],
    stored: &'a [u8],
    decode: impl FnOnce(&'a [u8]) -> Result<T, codec::CodingError>,
) -> Result<T, StoreError> {
    let encoded = stored
        .split_first_chunk::<8>()
        .filter(|(sum, encoded)| **sum == checksum(space, name, encoded))
        .map(|(_, encoded)| encoded)
        .ok_or_else(|| StoreError::Damaged {
            space,
            name: name.to_vec(),
        })?;
    decode(encoded).map_err(|cause| StoreError::Newer {
        what: format!("the value of {} in {space:?}", name.escape_ascii()),
        cause,
    })
}

/// Reads and decodes a value.
pub(crate) fn load<T: DeserializeOwned>(
    store: &(impl Read + ?Sized),
    space: ColumnFamily,
    name: &[u8],
) -> Result<Option<T>, StoreError> {
    let stored = store.get(space, name)?;
    stored
        .map(|stored| decode_value(space, name, &stored))
        .transpose()
}

/// Encodes and writes a value.
pub(crate) fn save<T: Serialize + ?Sized>(
    store: &mut (impl Store + ?Sized),
    space: ColumnFamily,
    name: Vec<u8>,
    value: &T,
) {
    let stored = encode_value(space, &name, value);
    store.set(space, name, Some(stored));
}

/// Verifies and removes the checksum of a stored value, so that it can be stored under another name.
pub(crate) fn without_checksum(
    space: ColumnFamily,
    name: &[u8],
    stored: &Bytes,
) -> Result<Bytes, StoreError> {
    let payload = stored
        .get(size_of::<u64>()..)
        .filter(|_| has_valid_checksum(space, name, stored));
    payload
        .map(Bytes::copy_from_slice)
        .ok_or_else(|| StoreError::Damaged {
            space,
            name: name.to_vec(),
        })
}

/// The reverse of [`without_checksum`].
pub(crate) fn with_checksum(space: ColumnFamily, name: &[u8], payload: &[u8]) -> Bytes {
    [&checksum(space, name, payload)[..], payload]
        .concat()
        .into()
}
