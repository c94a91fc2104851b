//! Ids of nodes, regions, keyspaces and partitions. An id is the 32-bit hash of a name in the topology file, so it does not
//! depend on the order of that file. `placement` refuses a file in which two names collide.

use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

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
    pub fn leaf_index(self, count: u16, leaves: u16) -> u16 {
        let product = u128::from(self.0) * u128::from(count);
        let within = product & u128::from(u64::MAX);
        u16::try_from((within * u128::from(leaves)) >> 64).unwrap_or(u16::MAX)
    }

    /// The first token of a digest leaf, given the index of its partition.
    pub fn leaf_start(index: u16, count: u16, leaf: u16, leaves: u16) -> Self {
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
    /// Redis keys. The leader evaluates programs, and logs their effects.
    Redis,
}

/// A partition: a range of the tokens of one keyspace. Each has its own placement, Raft groups and digests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PartitionId {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The index, from 0, or [`PartitionId::ONLY`]. It also says which kind the keyspace has.
    pub index: u16,
}

impl PartitionId {
    /// The index of the partition that has all keys of a Redis keyspace, however many partitions others have.
    pub const ONLY: u16 = u16::MAX;

    /// The kind of its keyspace. It follows from the index, so that stored data can be read without the topology.
    pub fn kind(self) -> KeyspaceKind {
        if self.index == Self::ONLY {
            KeyspaceKind::Redis
        } else {
            KeyspaceKind::Http
        }
    }

    /// Its index among the partitions of its keyspace, and their number, if others have `partitions`.
    pub fn range(self, partitions: u16) -> (u16, u16) {
        if self.index == Self::ONLY {
            (0, 1)
        } else {
            (self.index, partitions)
        }
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (index, _) = self.range(1);
        write!(f, "{:08x}/{index}", self.keyspace.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
