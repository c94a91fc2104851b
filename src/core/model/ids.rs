//! Ids of nodes, regions, keyspaces and partitions. An id is the 32-bit hash of a name in the topology file, so it does not
//! depend on the order of that file. `placement` refuses a file in which two names collide.

use std::fmt;
use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::model::tables;
use crate::{SLOTS, Slot};

fn hash32(name: &str, seed: u64) -> u32 {
    let [a, b, c, d, ..] = xxh3_64_with_seed(name.as_bytes(), seed).to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// A node: the hash of its id in the topology file.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct NodeId(pub u32);

/// A region: the hash of its name in the topology file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RegionId(pub u32);

/// A keyspace: the hash of its name in the topology file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KeyspaceId(pub u32);

impl NodeId {
    /// The id of the node with this name.
    pub fn of(name: &str) -> Self {
        Self(hash32(name, 1))
    }
}

impl RegionId {
    /// In place of a region, for the Raft groups of strong keyspaces, and as the origin of their changes. Its name is `*`.
    pub const ALL: Self = Self(0x8c28_7ca4);

    /// The id of the region with this name.
    pub fn of(name: &str) -> Self {
        Self(hash32(name, 2))
    }
}

impl KeyspaceId {
    /// The id of the keyspace with this name.
    pub fn of(name: &str) -> Self {
        Self(hash32(name, 3))
    }

    /// The id of the strong keyspace with this name. It differs, so that the logs of several regions never become one.
    pub fn of_strong(name: &str) -> Self {
        Self(hash32(name, 4))
    }

    /// The id of this keyspace if it has its own number of partitions. It differs, so that data is never read with another number.
    #[must_use]
    pub fn with_partitions(self, count: u16) -> Self {
        Self(hash32(&format!("{}/{count}", self.0), 5))
    }

    /// The id of a keyspace that has taken the name of a dropped one. It differs, so that no node can bring the old data back.
    #[must_use]
    pub fn with_generation(self, generation: u64) -> Self {
        Self(hash32(&format!("{}@{generation}", self.0), 5))
    }
}

/// The 64-bit hash of a key. Records are stored in the order of their tokens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Token(pub u64);

impl Token {
    /// The token of a key.
    pub fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key))
    }

    /// The index of its partition, of `count` partitions.
    pub fn partition_index(self, count: u16) -> u16 {
        let product = u128::from(self.0) * u128::from(count);
        u16::try_from(product >> 64).unwrap_or(u16::MAX)
    }

    /// The index of its digest leaf. Leaves are `leaves` equal ranges of one of `count` partitions.
    pub(crate) fn leaf_index(self, count: u16, leaves: u16) -> u16 {
        let product = u128::from(self.0) * u128::from(count);
        let within = product & u128::from(u64::MAX);
        u16::try_from((within * u128::from(leaves)) >> 64).unwrap_or(u16::MAX)
    }

    /// The first token of a digest leaf, given the index of its partition.
    pub(crate) fn leaf_start(index: u16, count: u16, leaf: u16, leaves: u16) -> Self {
        let all_leaves = u128::from(count) * u128::from(leaves);
        let leaves_before = u128::from(index) * u128::from(leaves) + u128::from(leaf);
        let start = (leaves_before << 64).div_ceil(all_leaves);
        Self(u64::try_from(start).unwrap_or(u64::MAX))
    }
}

/// The data model of a keyspace. See [`PartitionId::kind`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyspaceKind {
    /// Values, counters, sets and maps. The writes of clients go into the log as they are.
    Http,
    /// Redis keys, each with one type and one expiry. Requests [are evaluated](PartitionId::is_evaluated).
    Redis,
    /// [Tables](crate::model::tables). Writes are evaluated.
    Tables,
}

impl KeyspaceKind {
    /// The number of a key's partition, of `count`. Pass a Redis key as its client names it.
    pub fn partition_of(self, key: &[u8], count: u16) -> u16 {
        match self {
            _ if count == 1 => 0,
            Self::Http => Token::of(key).partition_index(count),
            Self::Redis => Slot::of(key).partition(count),
            Self::Tables => tables::partition_of(key, count),
        }
    }

    /// A key's partition if there were [`PartitionId::COUNT_MAX`]. Its high bits are the partition for any lower power of two.
    pub fn place(self, key: &[u8]) -> u16 {
        self.partition_of(key, PartitionId::COUNT_MAX)
    }
}

/// A partition: a range of the tokens or slots of one keyspace. Each has its own placement, Raft groups and digests.
///
/// The index describes the partition, so that stored data can be read without the topology:
///
/// | index | partition |
/// |---|---|
/// | `i` | number `i` of an HTTP keyspace with as many partitions as the cluster says |
/// | `0x4000 + n + i` | number `i` of an HTTP keyspace with `partitions = n` |
/// | `0x8000 + n + i` | number `i` of a Redis keyspace with `partitions = n` |
/// | `0xC000 + n + i` | number `i` of a keyspace for tables with `partitions = n` |
/// | [`PartitionId::ONLY`] | all keys of a Redis keyspace without `partitions` |
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PartitionId {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// Encodes the kind of the keyspace, its number of partitions, and the number of this one.
    pub index: u16,
}

impl PartitionId {
    /// The index of the single partition of a Redis keyspace without `partitions`.
    pub const ONLY: u16 = u16::MAX;
    /// The most partitions of a keyspace.
    pub const COUNT_MAX: u16 = 4096;
    const HTTP: u16 = 0x4000;
    const REDIS: u16 = 0x8000;
    const TABLES: u16 = 0xC000;

    /// The indexes in a keyspace with `partitions = count`. That is a power of two, up to [`PartitionId::COUNT_MAX`].
    pub fn indexes(kind: KeyspaceKind, count: u16) -> RangeInclusive<u16> {
        let first = count
            + match kind {
                KeyspaceKind::Http => Self::HTTP,
                KeyspaceKind::Redis => Self::REDIS,
                KeyspaceKind::Tables => Self::TABLES,
            };
        first..=first + (count - 1)
    }

    /// Decodes the index into the kind, and the place if the keyspace sets `partitions` itself.
    fn decode(self) -> (KeyspaceKind, Option<(u16, u16)>) {
        let sum = self.index % Self::HTTP;
        let place = sum.checked_ilog2().map(|bit| (sum - (1 << bit), 1 << bit));
        match self.index {
            Self::ONLY => (KeyspaceKind::Redis, None),
            Self::TABLES..Self::ONLY => (KeyspaceKind::Tables, place),
            Self::REDIS..Self::TABLES => (KeyspaceKind::Redis, place),
            Self::HTTP..Self::REDIS => (KeyspaceKind::Http, place),
            _ => (KeyspaceKind::Http, None),
        }
    }

    /// The kind of its keyspace.
    pub fn kind(self) -> KeyspaceKind {
        self.decode().0
    }

    /// Whether the leader passes requests to an evaluator and logs their effects, whatever the protocol.
    pub fn is_evaluated(self) -> bool {
        match self.kind() {
            KeyspaceKind::Http => false,
            KeyspaceKind::Redis | KeyspaceKind::Tables => true,
        }
    }

    /// The partition's number, from 0, and the partition count, if its keyspace sets `partitions` itself.
    pub fn own_place(self) -> Option<(u16, u16)> {
        self.decode().1
    }

    /// Its number among the partitions of its keyspace, from 0. Requests and people name it by that.
    pub fn number(self) -> u16 {
        self.place(0).0
    }

    /// The partition's number, and the partition count of its keyspace. `partitions` is the cluster's default count.
    pub fn place(self, partitions: u16) -> (u16, u16) {
        match self.decode() {
            (_, Some(place)) => place,
            _ if self.index == Self::ONLY => (0, 1),
            _ => (self.index, partitions),
        }
    }

    /// The partition's token range, as its number and the count of equal ranges. `partitions` is the cluster's default count. Only HTTP
    /// keyspaces are divided by ranges: each partition of the others spans all tokens.
    pub fn range(self, partitions: u16) -> (u16, u16) {
        match self.kind() {
            KeyspaceKind::Http => self.place(partitions),
            KeyspaceKind::Redis | KeyspaceKind::Tables => (0, 1),
        }
    }

    /// The partition's hash slots, in a Redis keyspace with several partitions.
    pub fn slots(self) -> Option<Range<u16>> {
        let (number, count) = self.own_place().filter(|(_, count)| *count > 1)?;
        let each = SLOTS / count;
        (self.kind() == KeyspaceKind::Redis).then(|| number * each..(number + 1) * each)
    }

    /// The id under which its records are stored. Partitions that span all tokens have one each, so that their records are not mixed.
    pub fn records(self) -> KeyspaceId {
        match self.kind() {
            KeyspaceKind::Http => self.keyspace,
            KeyspaceKind::Redis | KeyspaceKind::Tables => {
                KeyspaceId(self.keyspace.0.wrapping_add(self.number().into()))
            }
        }
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}/{}", self.keyspace.0, self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_describes_the_partition() {
        let partition = |index| PartitionId {
            keyspace: KeyspaceId(u32::MAX),
            index,
        };
        for count in (0..=PartitionId::COUNT_MAX.ilog2()).map(|bits| 1 << bits) {
            let mut next_slot = 0;
            let http = PartitionId::indexes(KeyspaceKind::Http, count).map(partition);
            let redis = PartitionId::indexes(KeyspaceKind::Redis, count).map(partition);
            for (number, (http, redis)) in (0..).zip(http.zip(redis)) {
                assert_eq!(
                    (http.kind(), http.range(7)),
                    (KeyspaceKind::Http, (number, count))
                );
                assert_eq!((http.slots(), http.records()), (None, http.keyspace));
                assert_eq!(
                    (redis.kind(), redis.range(7)),
                    (KeyspaceKind::Redis, (0, 1))
                );
                assert_eq!(redis.place(7), (number, count));
                assert_eq!(redis.records().0.wrapping_add(1), u32::from(number));
                let slots = redis.slots().unwrap_or(0..SLOTS);
                assert_eq!(slots.start, std::mem::replace(&mut next_slot, slots.end));
                for slot in [slots.start, slots.end - 1] {
                    assert_eq!(Slot(slot).partition(count), number);
                }
            }
            assert_eq!(next_slot, SLOTS);
        }
        let (only, usual) = (partition(PartitionId::ONLY), partition(4095));
        assert_eq!((only.place(7), only.records()), ((0, 1), only.keyspace));
        assert_eq!((only.slots(), usual.place(4096)), (None, (4095, 4096)));
    }

    #[test]
    fn leaf_start_is_the_first_token_of_its_leaf() {
        for count in [1u16, 3, 16, 1000] {
            for leaves in [16u16, 4096] {
                for index in [0, count / 2, count - 1] {
                    for leaf in [0, 1, leaves / 2, leaves - 1] {
                        let start = Token::leaf_start(index, count, leaf, leaves);
                        assert_eq!(start.partition_index(count), index);
                        assert_eq!(start.leaf_index(count, leaves), leaf);
                        if let Some(before) = start.0.checked_sub(1) {
                            let before = Token(before);
                            let same = before.partition_index(count) == index
                                && before.leaf_index(count, leaves) == leaf;
                            assert!(!same, "{count} {leaves} {index} {leaf}");
                        }
                    }
                }
            }
        }
    }
}
