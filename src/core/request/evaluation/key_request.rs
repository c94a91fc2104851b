//! Typed requests for the evaluator, such as those of HTTP clients, as opposed to Redis commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::state::{KeyCount, KeyQuery, KeyType};
use crate::{Condition, Data, Denied, Duration, Etag, Eviction, ReadWhat, Token, WriteOp};

/// A request about the first database, unless it says otherwise. The client's access must have been checked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyRequest {
    /// Reads a string as a value or counter, a set, or a hash as a map.
    Read(Bytes, ReadWhat),
    /// Lists keys.
    List(KeyQuery),
    /// Changes a key, as a whole or not at all.
    Write(KeyWrite),
    /// Counts some keys of all databases, from a token on.
    Count(Token),
}

/// A change of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyWrite {
    /// The key.
    pub key: Bytes,
    /// What to do.
    pub op: WriteOp,
    /// For a value: the key's time to live.
    pub ttl: Option<Duration>,
    /// For a value: the precondition of the write.
    pub condition: Option<Condition>,
}

/// The answer to a [`KeyRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum KeyAnswer {
    /// What was read or listed.
    Data(Data),
    /// The write succeeded.
    Written {
        /// The ETag of a new value.
        etag: Option<Etag>,
        /// The new value of a counter.
        counter: Option<i128>,
    },
    /// The key counts by database, and the token to continue from if there may be more.
    Counted(BTreeMap<u8, KeyCount>, Option<Token>),
    /// The request had no effect.
    Failed(KeyError),
}

/// Why a [`KeyRequest`] had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyError {
    /// The stored data does not allow the write.
    Denied(Denied),
    /// The key has this type, and the request needs another.
    WrongType(KeyType),
    /// A string or a field is used as a counter, and is not a 64-bit integer.
    NoInteger,
    /// The leader's disk is nearly full.
    DiskFull,
    /// The request exceeds a limit. The text says which.
    TooLarge(String),
    /// The request has no meaning in this kind of keyspace.
    Invalid,
    /// The keyspace has reached its limit, and this policy finds nothing to evict.
    Full(Eviction),
}
