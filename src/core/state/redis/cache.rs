//! What a partition of a cache remembers beside its records, and how it is emptied after other regions have given it up.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::databases::{DATABASES, client_key};
use crate::model::record::Record;
use crate::model::store::{ColumnFamily, Store, StoreError, continue_if, load, save};
use crate::state::garbage::sweep_cost;
use crate::state::index::names_in;
use crate::state::merge::partition_span;
use crate::state::staging::merge_incarnations;
use crate::state::{LiveSize, Reply, SWEEP_BUDGET, State, names, scan_records};
use crate::{Coverage, Origin, PartitionId, Read, RecordKey, Timestamp, VersionVector, Wall};

use super::RedisKeys;
use super::floors::Floor;

/// What a tombstone and its entry in the index take beside their names, in bytes.
const TOMBSTONE_BYTES: usize = 100;

/// The state of a cache partition other than its records. It is not replicated to other regions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CacheState {
    /// When each database was last flushed here.
    flushed: BTreeMap<u8, Timestamp>,
    /// The approximate size of the tombstones written since the last collection, in bytes.
    garbage_bytes: u64,
    /// Whether a client has written here while the keyspace evicted. Its options may change before a region hears that it was given up.
    was_cache: bool,
    emptying: Option<Emptying>,
}

/// The progress of emptying a partition: sweeps delete the change logs, and then the records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Emptying {
    /// The changes that the other regions have. All other changes are lost, so their keys must be deleted everywhere.
    known: VersionVector,
    /// The floor for the keys with lost changes.
    floor: Timestamp,
    has_logs: bool,
    /// The last name that was deleted.
    after: Vec<u8>,
}

impl CacheState {
    pub(in crate::state) fn load(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        if !LiveSize::is_kept(partition) {
            return Ok(Self::default());
        }
        Ok(load(store, ColumnFamily::Meta, &names::cache(partition))?.unwrap_or_default())
    }

    pub(in crate::state) fn save(&self, partition: PartitionId, store: &mut impl Store) {
        save(store, ColumnFamily::Meta, names::cache(partition), self);
    }

    pub(crate) fn garbage_bytes(&self) -> u64 {
        self.garbage_bytes
    }

    /// Counts the tombstone of the record with this stored key.
    pub(in crate::state) fn count_garbage(&mut self, name: &[u8]) {
        self.garbage_bytes += (2 * name.len() + TOMBSTONE_BYTES) as u64;
    }

    pub(in crate::state) fn forget_garbage(&mut self) {
        self.garbage_bytes = 0;
    }

    pub(crate) fn was_cache(&self) -> bool {
        self.was_cache
    }

    /// A client has written while the keyspace evicts.
    pub(super) fn note_cache_write(&mut self) {
        self.was_cache = true;
    }

    /// When the database of a key was last flushed here.
    pub(in crate::state) fn last_flush_of(&self, key: &Bytes) -> Option<Timestamp> {
        self.flushed.get(&client_key(key).0).copied()
    }

    /// Whether records are left that must go before the partition serves clients or other regions.
    pub fn is_emptying(&self) -> bool {
        self.emptying.is_some()
    }
}

impl RedisKeys<'_> {
    /// A flush deletes the keys that this region has. Those that it lacks get their floors when they arrive.
    pub(in crate::state) fn note_flush(&mut self, database: Option<u8>, at: Timestamp) {
        let flushed = (0..DATABASES).filter(|it| database.is_none_or(|only| only == *it));
        self.data
            .cache_mut()
            .flushed
            .extend(flushed.map(|database| (database, at)));
        self.data.close_timestamp(at);
    }

    /// Applies [`Command::Empty`](crate::state::Command::Empty).
    pub(in crate::state) fn begin_emptying(
        &mut self,
        origin: Origin,
        sender: &Coverage,
        store: &mut impl Store,
    ) -> Reply {
        if !self.data.state().is_given_up_by(sender) {
            return Reply::Done;
        }

        self.data.forget_scan(store);
        merge_incarnations(self.data, &sender.incarnations, store);
        let own = BTreeMap::from([(origin.region, origin.incarnation)]);
        merge_incarnations(self.data, &own, store);
        self.data.forget_changes(origin);

        let floor = self.data.state().closed_timestamp.next();
        self.data.close_timestamp(floor);

        let cache = self.data.cache_mut();
        cache.forget_garbage();
        cache.emptying = Some(Emptying {
            known: sender.applied.clone(),
            floor,
            has_logs: true,
            after: Vec::new(),
        });
        Reply::AllKeysChanged(Vec::new())
    }

    /// Deletes the next log entries or records, if the partition is being emptied. Returns whether it was.
    pub(in crate::state) fn empty_some(
        &mut self,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        let Some(mut emptying) = self.data.cache_mut().emptying.take() else {
            return Ok(false);
        };
        let is_left = if emptying.has_logs {
            let span = names::all_changes(self.partition).after(&emptying.after);
            let found = names_in(ColumnFamily::Logs, &span, SWEEP_BUDGET, store)?;
            (emptying.has_logs, emptying.after) =
                (!found.is_empty(), found.last().cloned().unwrap_or_default());
            for name in found {
                store.set(ColumnFamily::Logs, name, None);
            }
            true
        } else {
            self.delete_next_records(&mut emptying, store)?
        };
        self.data.cache_mut().emptying = is_left.then_some(emptying);
        Ok(true)
    }

    /// Deletes the next records. Returns false if none were left.
    fn delete_next_records(
        &mut self,
        emptying: &mut Emptying,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        let span = partition_span(self.partition, self.data.partitions()).after(&emptying.after);
        let (mut found, mut spent) = (Vec::new(), 0);
        scan_records(store, &span, |name, record| {
            emptying.after = name.to_vec();
            let key = RecordKey::of_stored(name);
            spent += key
                .as_ref()
                .map_or(1, |it| sweep_cost(&it.element, record.size()));
            let is_new = matches!(&record, Record::Latest(it) if Some(it.dot.origin) == self.data.state().origin);
            // The notification setting is not cached data, so it stays.
            let key = key.filter(|it| !is_new && client_key(&it.key).0 < DATABASES);
            found.extend(key.zip(Some(record.is_within(&emptying.known))));
            continue_if(spent < SWEEP_BUDGET)
        })?;
        for (key, _) in &found {
            self.data.replace(key, None, Wall(0), store)?;
        }
        // Raise the floors last, because the old floors were among the deleted records.
        for (key, _) in found.iter().filter(|(_, is_known)| !is_known) {
            self.change_internally(&key.key, store, |this, change, store| {
                this.raise_floor(Floor::of_all(emptying.floor), change, store)
                    .map(drop)
            })?;
        }
        Ok(spent > 0)
    }
}

impl State {
    /// Whether another region has ended this incarnation, and so takes no more of its changes.
    pub(crate) fn is_given_up_by(&self, other: &Coverage) -> bool {
        self.origin
            .is_some_and(|own| other.incarnations.get(&own.region) > Some(&own.incarnation))
    }
}
