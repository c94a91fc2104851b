//! A map in the order of use that grows in parts. A single hash table would hold up all clients while it moves a million entries.

use std::hash::BuildHasher as _;

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashTable};
use slab::Slab;

const SHARDS: usize = 64;

/// A map whose entries form a list, from the least to the most recently used one.
#[derive(Debug, Default)]
pub(super) struct LruMap<V> {
    hasher: DefaultHashBuilder,
    /// Empty until the first insertion, because a node may have thousands of idle partitions.
    shards: Vec<Shard<V>>,
    oldest: Option<Place>,
    newest: Option<Place>,
}

#[derive(Debug, Default)]
struct Shard<V> {
    /// The hash and the slot of each key. With the hash at hand, growing reads no key.
    index: HashTable<(u64, usize)>,
    nodes: Slab<Box<Node<V>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Place {
    shard: usize,
    slot: usize,
}

#[derive(Debug)]
struct Node<V> {
    key: Bytes,
    value: V,
    older: Option<Place>,
    newer: Option<Place>,
}

impl<V: Default> LruMap<V> {
    pub(super) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.nodes.len()).sum()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        Some(&self.node(self.find(key))?.value)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        Some(&mut self.node_mut(self.find(key))?.value)
    }

    pub(super) fn oldest(&self) -> Option<(&Bytes, &V)> {
        self.node(self.oldest).map(|node| (&node.key, &node.value))
    }

    pub(super) fn newest(&self) -> Option<&V> {
        Some(&self.node(self.newest)?.value)
    }

    pub(super) fn newest_mut(&mut self) -> Option<&mut V> {
        Some(&mut self.node_mut(self.newest)?.value)
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = (&Bytes, &V)> {
        let nodes = std::iter::successors(self.node(self.newest), |node| self.node(node.older));
        nodes.map(|node| (&node.key, &node.value))
    }

    /// Makes a key the newest. Returns whether the map has it.
    pub(super) fn touch(&mut self, key: &[u8]) -> bool {
        let place = self.find(key);
        if place.is_some() && place != self.newest {
            self.unlink(place);
            self.append(place);
        }
        place.is_some()
    }

    /// Adds a key that the map lacks, as the newest. It is copied, because it may be a slice of a large buffer.
    pub(super) fn push(&mut self, key: &[u8], value: V) {
        debug_assert!(self.find(key).is_none(), "the key is new");
        self.shards.resize_with(SHARDS, Shard::default);

        let (shard, hash) = self.hash(key);
        let place = self.shards.get_mut(shard).map(|Shard { index, nodes }| {
            let slot = nodes.insert(Box::new(Node {
                key: Bytes::copy_from_slice(key),
                value,
                older: None,
                newer: None,
            }));
            index.insert_unique(hash, (hash, slot), |(hash, _)| *hash);
            Place { shard, slot }
        });
        self.append(place);
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let place = self.find(key)?;
        self.unlink(Some(place));

        let (_, hash) = self.hash(key);
        let shard = self.shards.get_mut(place.shard)?;
        let entry = shard.index.find_entry(hash, |it| *it == (hash, place.slot));
        entry.ok()?.remove();
        Some(shard.nodes.try_remove(place.slot)?.value)
    }

    /// The shard and the hash of a key.
    fn hash(&self, key: &[u8]) -> (usize, u64) {
        let hash = self.hasher.hash_one(key);

        // The tables use the lowest and the highest bits.
        let [.., middle, _, _] = hash.to_le_bytes();
        (usize::from(middle) % SHARDS, hash)
    }

    fn find(&self, key: &[u8]) -> Option<Place> {
        let (shard, hash) = self.hash(key);
        let Shard { index, nodes } = self.shards.get(shard)?;

        let has_key = |slot| nodes.get(slot).is_some_and(|node| node.key == key);
        let &(_, slot) = index.find(hash, |&(other, slot)| other == hash && has_key(slot))?;
        Some(Place { shard, slot })
    }

    fn node(&self, place: Option<Place>) -> Option<&Node<V>> {
        let Place { shard, slot } = place?;
        Some(self.shards.get(shard)?.nodes.get(slot)?)
    }

    fn node_mut(&mut self, place: Option<Place>) -> Option<&mut Node<V>> {
        let Place { shard, slot } = place?;
        Some(self.shards.get_mut(shard)?.nodes.get_mut(slot)?)
    }

    fn unlink(&mut self, place: Option<Place>) {
        if let Some(node) = self.node(place) {
            self.link(node.older, node.newer);
        }
    }

    fn append(&mut self, place: Option<Place>) {
        self.link(self.newest, place);
        self.link(place, None);
    }

    /// Makes two entries neighbours. `None` stands for an end of the list.
    fn link(&mut self, older: Option<Place>, newer: Option<Place>) {
        match self.node_mut(older) {
            Some(node) => node.newer = newer,
            None => self.oldest = newer,
        }
        match self.node_mut(newer) {
            Some(node) => node.older = older,
            None => self.newest = older,
        }
    }
}

#[cfg(test)]
mod tests {
    use hashlink::LinkedHashMap;

    use super::*;

    #[test]
    fn it_keeps_the_order_of_a_linked_map() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);

        for keys in [1, 3, 500] {
            let mut map = LruMap::default();
            let mut model = LinkedHashMap::new();

            for step in 0..5_000 {
                let key = Bytes::from(rng.u32(..keys).to_string());
                assert_eq!(map.get(&key), model.get(&key));

                if rng.u8(..3) == 0 {
                    assert_eq!(map.remove(&key), model.remove(&key));
                } else if map.touch(&key) {
                    model.to_back(&key).unwrap();
                } else {
                    map.push(&key, step);
                    model.insert(key, step);
                }

                assert!(map.newest_first().eq(model.iter().rev()));
                assert_eq!(map.oldest(), model.front());
                assert_eq!(map.len(), model.len());
            }
        }
    }

    #[test]
    fn no_part_has_many_of_the_keys() {
        let mut map = LruMap::default();
        for key in 0..100_000 {
            map.push(format!("user:{key}").as_bytes(), ());
        }
        assert!(map.shards.iter().all(|it| it.index.len() < 5_000));
    }
}
