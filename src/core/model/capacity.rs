//! The size limit and eviction policy of a Redis keyspace.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Duration;

/// The options that turn a Redis keyspace with `partitions` into a cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CacheOptions {
    /// The limit of the whole keyspace. Each partition has an equal share.
    pub capacity: Option<Capacity>,
    /// The time to live of a key that is created or overwritten without one.
    pub ttl: Option<Duration>,
    /// Whether blind additions to sets end with their key, like all other writes.
    pub whole_sets: bool,
}

/// The limit of a keyspace, or of one of its partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// The most bytes of live records.
    pub bytes_max: u64,
    /// The eviction policy.
    pub eviction: Eviction,
}

/// Which keys are deleted when a keyspace is full. If there are none, writes are refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Eviction {
    /// Only expired keys.
    #[default]
    Never,
    /// The keys that were least recently used in any region.
    AllKeys,
    /// The least recently used keys among those with a time to live.
    Volatile,
}

impl Eviction {
    /// Whether a key that exists may be evicted, with a time to live or without.
    pub fn allows(self, has_deadline: bool) -> bool {
        self == Self::AllKeys || self == Self::Volatile && has_deadline
    }

    /// Why a write is refused when a keyspace with this policy is full, and what to do.
    pub fn refusal(self) -> &'static str {
        match self {
            Self::Never => {
                "the partition has reached its share of `max_bytes`: delete keys, or use `sterna keyspace set` with --max-size or --evict"
            }
            Self::AllKeys => {
                "the partition has reached its share of `max_bytes`, and no key can be evicted: raise the limit with `sterna keyspace set`"
            }
            Self::Volatile => {
                "the partition has reached its share of `max_bytes`, and only keys that expire may be evicted: delete keys, use EXPIRE, or use \
                 `sterna keyspace set` with --max-size or --evict"
            }
        }
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Never => "noeviction",
            Self::AllKeys => "allkeys-lru",
            Self::Volatile => "volatile-lru",
        })
    }
}

impl FromStr for Eviction {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = [Self::Never, Self::AllKeys, Self::Volatile].into_iter();
        all.find(|one| one.to_string() == text).ok_or_else(|| {
            format!(
                "no eviction `{text}`: use \"allkeys-lru\" (any key that is not used), \"volatile-lru\" (only those that expire) or \
                 \"noeviction\" (writes are refused)"
            )
        })
    }
}
