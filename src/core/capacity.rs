//! How much a Redis keyspace may hold, and what happens then. Since level 7.

use std::fmt;
use std::str::FromStr;

/// The limit of a keyspace, or of one of its partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// The most bytes of live records.
    pub bytes_max: u64,
    /// Which keys make room.
    pub eviction: Eviction,
}

/// Which keys are deleted when a keyspace is full. If there are none, writes are refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Eviction {
    /// None.
    Never,
    /// Those that no region has used lately.
    AllKeys,
    /// The same, if they have a time to live.
    Volatile,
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
