//! A hash map for the names of rows that grows in parts, so that no insertion holds up the writer and its readers for long.

use fjall::Slice;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SHARDS: usize = 16;

pub(super) struct NameMap<V> {
    /// Random, so that clients cannot choose names that collide.
    seed: u64,
    shards: Vec<HashTable<(Slice, V)>>,
}

impl<V> Default for NameMap<V> {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl<V> NameMap<V> {
    pub(super) fn with_capacity(names: usize) -> Self {
        let shards = (0..SHARDS).map(|_| HashTable::with_capacity(names / SHARDS));
        Self {
            seed: fastrand::u64(..),
            shards: shards.collect(),
        }
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&V> {
        let hash = xxh3_64_with_seed(name, self.seed);
        let shard = self.shards.get(shard_of(hash))?;
        Some(&shard.find(hash, |(other, _)| **other == *name)?.1)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut V> {
        let hash = xxh3_64_with_seed(name, self.seed);
        let shard = self.shards.get_mut(shard_of(hash))?;
        Some(&mut shard.find_mut(hash, |(other, _)| **other == *name)?.1)
    }

    /// Adds a name that the map lacks.
    pub(super) fn insert(&mut self, name: Slice, value: V) {
        let hash = xxh3_64_with_seed(&name, self.seed);
        if let Some(shard) = self.shards.get_mut(shard_of(hash)) {
            shard.insert_unique(hash, (name, value), |(name, _)| {
                xxh3_64_with_seed(name, self.seed)
            });
        }
    }
}

/// The tables use the lowest and the highest bits.
fn shard_of(hash: u64) -> usize {
    let [.., middle, _, _] = hash.to_le_bytes();
    usize::from(middle) % SHARDS
}
