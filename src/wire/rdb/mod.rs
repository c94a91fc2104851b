//! RDB, the format of Redis's snapshots and of `DUMP` (`docs/from-redis.md`).
//!
//! It reads every encoding of Redis 6 to 8 and of Valkey, one element at a time. It writes only plain encodings, in the version of
//! Redis 7.0, or 7.4 if fields expire. A length in the input is never trusted: memory
//! grows only with the bytes that are really there.

mod expiring_hash;
mod file;
mod hazards;
mod input;
mod lzf;
mod packed;
mod rebuild;
mod stream;
mod stream_writer;
#[cfg(test)]
mod tests;
mod value;
mod write;

use std::ops::ControlFlow;
use std::{fmt, io};

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};

use crate::parse;

pub use expiring_hash::{ExpiringHash, FIELD_DEADLINE_MAX_MS, set_expiring_field};
pub use file::{Event, Key, is_snapshot, read_file, read_payload};
pub use hazards::{Hazard, hazards};
pub use rebuild::Rebuild;
pub use stream_writer::StreamWriter;
pub use write::{
    FILE_END, FILE_START, Kind, field, file_checksum, long_length, payload, put_database, put_key,
    split_payload,
};

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// A piece of a value.
#[derive(Clone, PartialEq, Debug)]
pub enum Element {
    /// A whole string.
    Text(Bytes),
    /// The next item of a list.
    Item(Bytes),
    /// A member of a set.
    Member(Bytes),
    /// A member of a sorted set, and its score.
    Scored(Bytes, f64),
    /// A field of a hash, and its value.
    Field(Bytes, Bytes),
    /// The same, with the field's deadline in milliseconds since 1970. That may have passed.
    ExpiringField(Bytes, Bytes, u64),
    /// The next entry of a stream, with its names and values.
    Entry(StreamId, Vec<Bytes>),
    /// The metadata of a stream, after its entries.
    History(History),
    /// A consumer group, after the stream's metadata.
    Group(Group),
    /// Data that Sterna does not support.
    Omitted(Omitted),
}

impl Group {
    /// The greatest length among the names of the group and its consumers.
    pub fn longest_name(&self) -> usize {
        let consumers = self.consumers.iter().map(|it| it.name.len());
        consumers.fold(self.name.len(), usize::max)
    }
}

impl Element {
    /// The length of its names and values, with 32 bytes for each consumer and pending entry.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Text(one) | Self::Item(one) | Self::Member(one) | Self::Scored(one, _) => {
                one.len()
            }
            Self::Field(name, value) | Self::ExpiringField(name, value, _) => {
                name.len() + value.len()
            }
            Self::Entry(_, fields) => fields.iter().map(|field| field.len() + 1).sum(),
            Self::Group(group) => {
                let consumers = group.consumers.iter();
                let sizes = consumers.map(|it| it.name.len() + 32 * (it.pending.len() + 1));
                group.name.len() + sizes.sum::<usize>()
            }
            Self::History(_) | Self::Omitted(_) => 0,
        }
    }
}

/// The id of an entry: a time in milliseconds, and a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct StreamId(pub u64, pub u64);

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// The metadata of a stream, which also covers deleted entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct History {
    /// The greatest id so far.
    pub last: StreamId,
    /// The greatest id that `XDEL` has removed.
    pub deleted: StreamId,
    /// The number of entries so far.
    pub added: u64,
}

/// A consumer group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    name: Bytes,
    delivered: StreamId,
    entries_read: Option<u64>,
    consumers: Vec<Consumer>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Consumer {
    name: Bytes,
    seen_ms: u64,
    pending: Vec<Pending>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Pending {
    id: StreamId,
    delivered_ms: u64,
    deliveries: u64,
}

/// Data in the input that Sterna does not support.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Omitted {
    /// The value has this type of a module.
    #[error("it has the type {0} of a module, and Sterna has no modules")]
    ModuleValue(String),
    /// The value is an array of Redis 8.8.
    #[error("it is an array, and Sterna has no arrays")]
    Array,
    /// The value has a string of this length, which was skipped.
    #[error("it has a string of {0} bytes, which is too long")]
    TooLong(u64),
    /// The stream has the state of idempotent producers.
    #[error("the ids by which XADD IDMP finds duplicates are left out")]
    Producers,
    /// A library of functions, with the first line of its code.
    #[error("the library `{0}` has functions, and Sterna has only scripts")]
    Functions(String),
    /// Data of this module that is not the value of a key.
    #[error("data of the module {0} is left out")]
    ModuleData(String),
    /// The snapshot is the base of an append-only file.
    #[error(
        "this is only the base of an append-only file, without the later writes: make a snapshot with BGSAVE or `redis-cli --rdb`"
    )]
    LaterWrites,
}

/// Why the input cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The RDB header is missing.
    #[error("it is no RDB file: make one with BGSAVE or `redis-cli --rdb`")]
    Header,
    /// The input has commands instead of a snapshot.
    #[error(
        "it is no RDB file, but an append-only file: start Redis from it, and make a snapshot with `redis-cli --rdb`"
    )]
    AppendOnly,
    /// The input is truncated.
    #[error("it is cut off")]
    Truncated,
    /// The named structure is malformed.
    #[error("{0} is damaged")]
    Invalid(&'static str),
    /// This type or opcode is unknown.
    #[error(
        "the type {0} is unknown: it is damaged, or from a later server than Redis 8.8 and Valkey 9.1"
    )]
    Unknown(u8),
    /// The reader has met something that it does not know, but the checksum is right.
    #[error(
        "its checksum is right, but Sterna does not know this encoding. It reads the files of Redis up to 8.8 and Valkey up to 9.1"
    )]
    Unsupported,
    /// The checksum is wrong.
    #[error("the checksum is wrong, so something before it is damaged")]
    Checksum,
    /// Data follows the end of the snapshot.
    #[error(
        "more follows the snapshot, as in an append-only file: make a snapshot with BGSAVE or `redis-cli --rdb`"
    )]
    Trailing,
    /// The receiver of the elements wants no more.
    #[error("reading was stopped")]
    Stopped,
    /// The source has failed.
    #[error(transparent)]
    Source(io::Error),
}

/// A [`Problem`] and its position in the file.
#[derive(Debug, thiserror::Error)]
#[error("at byte {offset}{}: {problem}", key.as_ref().map_or_else(String::new, |key| format!(", in or after the key {}", quoted(key))))]
pub struct ReadError {
    /// The number of bytes that were read.
    pub offset: u64,
    /// The most recent key.
    pub key: Option<Bytes>,
    /// What is wrong.
    pub problem: Problem,
}

/// Formats a key for a message: quoted, escaped, and truncated to 200 bytes.
pub fn quoted(key: &[u8]) -> String {
    let prefix = key.get(..200).unwrap_or(key);
    let more = if prefix.len() < key.len() { "…" } else { "" };
    match str::from_utf8(prefix) {
        Ok(text) => format!("{text:?}{more}"),
        Err(_) => format!("\"{}\"{more}", prefix.escape_ascii()),
    }
}

type Result<T> = std::result::Result<T, Problem>;

fn proceed(flow: ControlFlow<()>) -> Result<()> {
    flow.continue_value().ok_or(Problem::Stopped)
}

fn text(value: impl fmt::Display) -> Bytes {
    value.to_string().into()
}
