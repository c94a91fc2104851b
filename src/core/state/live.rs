//! The size of the live data in a partition of a Redis keyspace with `partitions`, for `max_bytes`.
//!
//! It is the sum of the [`live_bytes`] of all stored records, and changes wherever the digest does. So regions with equal digests have
//! equal sizes. Nothing counts that has to wait for other regions before it is deleted: tombstones, reset counters, and the expiry of a
//! deleted key. Members of a cleared collection count until the next sweeps have deleted them, which waits for nobody.

use serde::{Deserialize, Serialize};

use crate::model::deletion_log::is_flushes_key;
use crate::model::element::KeyType;
use crate::model::record::{Record, Version};
use crate::model::store::{ColumnFamily, Store, StoreError, decode_value, load, save};
use crate::{KeyspaceKind, PartitionId, Read, RecordKey};

use super::names;

/// The size of a partition's live data, which `max_bytes` limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LiveSize {
    /// The bytes of the live records.
    pub bytes: u64,
    /// The number of live records.
    pub records: u64,
}

impl LiveSize {
    /// The overhead of a record beside its key, name and value, in bytes. That is about what it takes in the store.
    pub const RECORD_BYTES: usize = 64;

    /// Whether a partition tracks its size. Other partitions report zero.
    pub fn is_kept(partition: PartitionId) -> bool {
        partition.kind() == KeyspaceKind::Redis && partition.own_place().is_some()
    }

    pub(super) fn load(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        if !Self::is_kept(partition) {
            return Ok(Self::default());
        }
        let stored = load(store, ColumnFamily::Meta, &names::live_size(partition))?;
        Ok(stored.unwrap_or_default())
    }

    pub(super) fn save(self, partition: PartitionId, store: &mut impl Store) {
        if Self::is_kept(partition) {
            let name = names::live_size(partition);
            save(store, ColumnFamily::Meta, name, &self);
        }
    }

    /// A record that counted `before` bytes now counts `after`.
    pub(super) fn replace(&mut self, before: u64, after: u64) {
        self.bytes = (self.bytes + after).saturating_sub(before);
        self.records = (self.records + u64::from(after > 0)).saturating_sub(u64::from(before > 0));
    }
}

/// A record's contribution to the live size. The sum is stored, so this formula is part of the format.
pub(super) fn live_bytes(key: &RecordKey, record: &Record) -> u64 {
    // A flush must leave a cache empty, although it writes its log.
    if KeyType::of(&key.element).is_none() || is_flushes_key(&key.key) {
        return 0;
    }
    let length = |version: &Version| version.value.as_ref().map(bytes::Bytes::len);
    let values = match record {
        Record::Latest(version) => length(version),
        Record::Siblings(siblings) => {
            let lengths = siblings.versions.iter().filter_map(length);
            lengths.reduce(usize::saturating_add)
        }
        Record::Counter(sums) => {
            let live = sums.iter().filter(|sum| !sum.is_reset());
            let lengths =
                live.map(|sum| 8 + sum.extra.sketch.as_ref().map_or(0, bytes::Bytes::len));
            lengths.reduce(usize::saturating_add)
        }
        Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => None,
    };
    let fixed = LiveSize::RECORD_BYTES + key.key.len() + key.element.name().len();
    values.map_or(0, |values| (fixed + values) as u64)
}

/// The [`live_bytes`] of an encoded record. Damage counts as zero: other readers report it.
pub(super) fn stored_live_bytes(key: &RecordKey, name: &[u8], stored: &[u8]) -> u64 {
    let record = decode_value(ColumnFamily::Records, name, stored);
    record.map_or(0, |record| live_bytes(key, &record))
}
