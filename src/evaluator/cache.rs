//! The objects of a partition that were used last.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use sterna_core::state::{KeyTime, KeyView};
use sterna_core::{KeyspaceId, Read, RecordKey, StoreError};
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

use crate::error;
use crate::flushes::Flushes;
use crate::key_index::KeyIndex;
use crate::object::Object;

/// The most memory that the objects take, in bytes. Each half is forgotten as a whole.
const CACHE_BYTES_MAX: usize = 256 << 20;

type Objects = HashMap<Bytes, Object, Xxh3DefaultBuilder>;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    recent: Objects,
    recent_bytes: usize,
    /// They are forgotten when `recent` is full.
    older: Objects,
    /// The keys that earlier batches have changed, by the numbers of these batches. The store does not have the changes yet.
    unapplied: BTreeMap<u64, Vec<Bytes>>,
    /// The keys that this batch may have changed.
    changed: Vec<Bytes>,
    index: KeyIndex,
    pub(crate) flushes: Flushes,
    last_version: u64,
    /// The time of the last batch.
    time: KeyTime,
}

impl Cache {
    pub(crate) fn clear(&mut self) {
        self.recent.clear();
        self.recent_bytes = 0;
        self.older.clear();
        self.unapplied.clear();
        self.index = KeyIndex::default();
        self.flushes = Flushes::default();
    }

    /// Begins a batch. Returns false if the clock was set back: then keys may have expired here and not in the store, or only there.
    pub(crate) fn advance(&mut self, time: KeyTime) -> bool {
        let before = std::mem::replace(&mut self.time, time);
        time.now >= before.now && time.closed <= time.now.max(before.closed)
    }

    /// The store has the changes of the batches up to this number.
    pub(crate) fn forget_applied(&mut self, upto: u64) {
        self.unapplied = self.unapplied.split_off(&(upto + 1));
    }

    /// The keys that this and earlier batches have changed, and whose changes the store does not have yet.
    pub(crate) fn unapplied(&self) -> impl Iterator<Item = &Bytes> {
        self.unapplied.values().flatten().chain(&self.changed)
    }

    /// Whether earlier batches have changed something that the store does not have yet.
    pub(crate) fn has_unapplied(&self) -> bool {
        !self.unapplied.is_empty()
    }

    /// The object of a key, which is loaded if necessary.
    pub(crate) fn object(
        &mut self,
        keyspace: KeyspaceId,
        key: &Bytes,
        now: u64,
        store: &dyn Read,
    ) -> error::Result<&mut Object> {
        if !self.recent.contains_key(key) {
            let object = match self.older.remove(key) {
                Some(object) => object,
                None => {
                    let unapplied = self.unapplied.values().flatten();
                    let mut object = if self.index.may_have(keyspace, key, unapplied, store)? {
                        Object::load(&KeyView::open(keyspace, key, self.time, store)?, store)?
                    } else {
                        Object::default()
                    };
                    object.version = next_version(&mut self.last_version, now);
                    object
                }
            };
            self.insert(key, object);
        }
        Ok(self.recent.entry(key.clone()).or_default())
    }

    /// Deletes a key that exists. It need not be loaded for that.
    pub(crate) fn delete(&mut self, key: &Bytes, now: u64) {
        if let Some(object) = self.older.remove(key) {
            self.insert(key, object);
        }
        if let Some(object) = self.recent.get_mut(key) {
            object.delete();
        } else {
            let version = next_version(&mut self.last_version, now);
            self.insert(key, Object::deleted(version));
        }
    }

    fn insert(&mut self, key: &Bytes, mut object: Object) {
        object.counted_bytes = object.size() + key.len();
        self.recent_bytes += object.counted_bytes;
        // The key may be a part of a large buffer.
        self.recent.insert(Bytes::copy_from_slice(key), object);
    }

    /// Ends a command that may have changed an object. Returns by how many bytes its size has changed.
    pub(crate) fn settle(&mut self, key: Bytes, now: u64) -> usize {
        let Some(object) = self.recent.get_mut(&key) else {
            return 0;
        };
        if object.has_changed() {
            object.version = next_version(&mut self.last_version, now);
        }
        let size = object.size() + key.len();
        let before = std::mem::replace(&mut object.counted_bytes, size);
        self.recent_bytes = (self.recent_bytes + size).saturating_sub(before);
        // To delete a key as a whole takes a few bytes.
        let difference = if object.is_deleted() {
            0
        } else {
            size.abs_diff(before)
        };
        if !std::mem::replace(&mut object.is_in_batch, true) {
            self.changed.push(key);
        }
        difference
    }

    /// Ends a batch. Passes on the objects that it may have changed; `visit` returns whether it has.
    pub(crate) fn end_batch(
        &mut self,
        number: u64,
        mut swept: Vec<Bytes>,
        mut visit: impl FnMut(&Bytes, &mut Object) -> bool,
    ) {
        let mut changed = std::mem::take(&mut self.changed);
        changed.retain(|key| {
            let Some(object) = self.recent.get_mut(key) else {
                return false;
            };
            object.is_in_batch = false;
            if object.value().is_some() {
                self.flushes.on_written(key);
            }
            visit(key, object)
        });
        changed.iter().for_each(|key| self.index.add(key));
        changed.append(&mut swept);
        if !changed.is_empty() {
            self.unapplied.insert(number, changed);
        }
        self.shrink();
    }

    /// Forgets what a batch has changed.
    pub(crate) fn abandon_batch(&mut self) {
        self.flushes = Flushes::default();
        for key in std::mem::take(&mut self.changed) {
            self.forget(&key);
        }
    }

    pub(crate) fn forget(&mut self, key: &Bytes) {
        self.older.remove(key);
        if let Some(object) = self.recent.remove(key) {
            self.recent_bytes = self.recent_bytes.saturating_sub(object.counted_bytes);
        }
    }

    /// Makes room between two batches.
    fn shrink(&mut self) {
        if self.recent_bytes > CACHE_BYTES_MAX / 2 {
            for key in self.unapplied.values().flatten() {
                if let Some(object) = self.older.remove(key) {
                    self.recent.insert(key.clone(), object);
                }
            }
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
    }

    /// Takes over what others have changed in the store.
    pub(crate) fn refresh(
        &mut self,
        keyspace: KeyspaceId,
        changed: &[RecordKey],
        store: &dyn Read,
    ) -> Result<(), StoreError> {
        for record in changed {
            self.index.add(&record.key);
            self.flushes.on_written(&record.key);
            let known = self.recent.get_mut(&record.key);
            let Some(object) = known.or_else(|| self.older.get_mut(&record.key)) else {
                continue;
            };
            object.expire(self.time.now.0 / 1000);
            let is_current = object.can_refresh(&record.part) && {
                let view = KeyView::open(keyspace, &record.key, self.time, store)?;
                object.refresh(&record.part, view.part(record.part.clone(), store)?)
            };
            if is_current {
                self.last_version += 1;
                object.version = self.last_version;
            } else {
                self.forget(&record.key);
            }
        }
        Ok(())
    }
}

/// Another version for each call. `now` keeps those of different leaders apart.
fn next_version(last: &mut u64, now: u64) -> u64 {
    *last = now.max(*last + 1);
    *last
}

#[cfg(test)]
mod tests {
    use sterna_core::evaluation::{Access, Batch, Evaluate as _, Program, Step};
    use sterna_core::{LEVEL, Memory, PartitionId, RegionId};

    use super::*;
    use crate::Evaluator;

    #[test]
    fn values_do_not_keep_what_came_with_them() {
        let received = Bytes::from(b"SET key value and much more".to_vec());
        let command = vec![
            received.slice(..3),
            received.slice(4..7),
            received.slice(8..13),
        ];
        let step = Step {
            database: 0,
            watched: None,
            commands: vec![command],
        };
        let batch = Batch {
            region: RegionId(1),
            programs: vec![Program {
                protocol: 2,
                access: Access::default(),
                may_wait: false,
                steps: [step].into(),
            }],
            level: LEVEL,
            time: KeyTime::default(),
            changed: None,
            applied: 0,
            sweep: None,
            is_space_low: false,
            key_bytes_max: 100,
            value_bytes_max: 100,
        };
        let partition = PartitionId {
            keyspace: KeyspaceId(1),
            index: PartitionId::ONLY,
        };
        let mut evaluator = Evaluator::default();
        let evaluation = evaluator.evaluate(partition, 1, batch, &Memory::default());
        assert_eq!(evaluation.unwrap().evaluation().unwrap().writes.len(), 1);
        assert!(received.is_unique());
    }
}
