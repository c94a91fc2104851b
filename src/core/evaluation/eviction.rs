//! What the leader and its evaluator tell each other about a keyspace with a limit or a default time to live.

use bytes::Bytes;

use crate::{Duration, Eviction, Timestamp, Token};

/// The part of a [`EvalRound`](super::EvalRound) for a cache. The default asks for nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EvictionWork {
    /// The time to live of a key that is created or overwritten without one.
    pub ttl: Option<Duration>,
    /// How much clients may write.
    pub write_budget: WriteBudget,
    /// Which keys may be evicted.
    pub eviction: Eviction,
    /// Evict these keys first.
    pub victims: Vec<Victim>,
}

/// A key that is to be evicted, unless it was made anew since it was chosen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Victim {
    /// The key.
    pub key: Bytes,
    /// Its last birth at that time.
    pub birth: Timestamp,
}

/// How much a round may add to a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WriteBudget {
    /// There is no limit.
    #[default]
    Unlimited,
    /// When it has written so many bytes, further statements that need room are deferred.
    Bytes(usize),
    /// They are refused.
    Full,
}

/// The part of an [`Evaluation`](super::Evaluation) for a cache.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EvictionReport {
    /// The tokens of the keys that clients have used, if keys may be evicted.
    pub used: Vec<Token>,
    /// How many of the victims existed.
    pub evicted: u64,
    /// About so many bytes have clients written.
    pub written_bytes: usize,
}
