//! The form in which data leaves a cluster and comes back: exports, backups and the change feed have it.

mod json;
mod renewals;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::Wall;

pub use json::ChangeRecordJson;
pub use renewals::Renewals;

/// What one part of a key has now. Lines that are written in their order, once or several times, lead to the same data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "ChangeRecordJson", into = "ChangeRecordJson")]
pub struct ChangeRecord {
    /// The key.
    pub key: Bytes,
    /// The database of Redis clients; 0 in other keyspaces.
    pub database: u8,
    /// What the line says about the key.
    pub change: Change,
}

/// What a [`ChangeRecord`] says about its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// It has this part.
    Put {
        /// The part.
        content: Content,
        /// When the part expires; for Redis clients, the whole key.
        expires: Option<Wall>,
        /// Only for readers: a line that is written gets a new version.
        version: Option<Version>,
    },
    /// This key of Redis clients expires at another time.
    Expire(Wall),
    /// It no longer has this.
    Delete(Deletion),
}

/// A part of a key, with its data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The value.
    Value(Bytes),
    /// Concurrent values. The latest comes first.
    Siblings(Vec<Bytes>),
    /// The sum of the counter.
    Counter(i128),
    /// The name and the value of a field.
    Field(Bytes, Bytes),
    /// The name and the sum of a counter in a map.
    FieldCounter(Bytes, i128),
    /// A member of a set.
    Member(Bytes),
    /// A member of a sorted set, and its score as Redis writes it.
    Score(Bytes, String),
    /// The position and the value of an item in a list. Positions sort like their items.
    Item(String, Bytes),
    /// An entry of a stream, its names and values, and how many entries the stream had got with it.
    Entry(EntryId, Vec<Bytes>, Option<u64>),
    /// A part of a stream's group of consumers, with the names and values of its state.
    Group(GroupPart, Vec<Bytes>),
}

/// What a [`ChangeRecord`] deletes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Deletion {
    /// The value, with its siblings.
    Value,
    /// The counter.
    Counter,
    /// The value of this field.
    Field(Bytes),
    /// The counter of this field.
    FieldCounter(Bytes),
    /// A member of a set or sorted set.
    Member(Bytes),
    /// The item at this position of a list.
    Item(String),
    /// An entry of a stream.
    Entry(EntryId),
    /// A part of a stream's group of consumers.
    Group(GroupPart),
    /// The time at which the key would have expired.
    Expiry,
    /// All members of the set. Those that are still there follow.
    Set,
    /// All fields of the map. Those that are still there follow.
    Map,
    /// Everything that the key has. What is still there follows.
    Key,
}

/// Names an entry of a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryId {
    /// The id, as Redis writes it.
    pub id: String,
    /// A number for the region that has made the entry. Two regions may give the same id to different entries.
    pub origin: Option<u32>,
}

/// Names a part of a group of consumers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupPart {
    /// The name of the group.
    pub group: Bytes,
    /// Where it starts, how far a region has read, a consumer, or a pending entry.
    pub part: Bytes,
}

/// When and where a value was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// The timestamp, as the HTTP API writes it.
    pub timestamp: String,
    /// The name of the region.
    pub region: String,
}

impl ChangeRecord {
    /// The part that the key has, if the line says that.
    pub fn content(&self) -> Option<&Content> {
        match &self.change {
            Change::Put { content, .. } => Some(content),
            Change::Expire(_) | Change::Delete(_) => None,
        }
    }
}

impl Content {
    /// The length of its field or member.
    pub fn name_bytes(&self) -> usize {
        match self {
            Self::Field(name, _)
            | Self::FieldCounter(name, _)
            | Self::Member(name)
            | Self::Score(name, _) => name.len(),
            Self::Value(_)
            | Self::Siblings(_)
            | Self::Counter(_)
            | Self::Item(..)
            | Self::Entry(..)
            | Self::Group(..) => 0,
        }
    }

    /// The length of its longest value.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Value(value) | Self::Field(_, value) | Self::Item(_, value) => value.len(),
            Self::Siblings(values) | Self::Entry(_, values, _) | Self::Group(_, values) => {
                values.iter().map(Bytes::len).max().unwrap_or(0)
            }
            Self::Counter(_) | Self::FieldCounter(..) | Self::Member(_) | Self::Score(..) => 0,
        }
    }

    /// What deletes just this part.
    pub fn deletion(&self) -> Deletion {
        match self {
            Self::Value(_) | Self::Siblings(_) => Deletion::Value,
            Self::Counter(_) => Deletion::Counter,
            Self::Field(name, _) => Deletion::Field(name.clone()),
            Self::FieldCounter(name, _) => Deletion::FieldCounter(name.clone()),
            Self::Member(member) | Self::Score(member, _) => Deletion::Member(member.clone()),
            Self::Item(at, _) => Deletion::Item(at.clone()),
            Self::Entry(id, ..) => Deletion::Entry(id.clone()),
            Self::Group(part, _) => Deletion::Group(part.clone()),
        }
    }
}

/// Why a [`ChangeRecord`] cannot be read or written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeRecordError {
    /// It has too little, or parts that do not belong together.
    #[error(
        "the change record does not say what its key has: it needs a value, siblings, a counter, a member, or what is deleted"
    )]
    Unclear,
    /// `expires` has this text.
    #[error("`{0}` is no time: write it like 2026-12-24T10:00:00.000Z")]
    Time(String),
    /// There is no such database.
    #[error("databases have numbers up to 15")]
    Database,
    /// Only keyspaces for Redis clients have what it says.
    #[error(
        "this change record is from a keyspace for Redis clients: write it to one with merge = \"redis\""
    )]
    OnlyRedis,
}

/// A page of `GET /v1/changes/{keyspace}`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Changes {
    /// What has changed, in order.
    pub items: Vec<ChangeRecord>,
    /// The position after this page.
    pub next: String,
    /// Whether there is nothing more at present.
    pub is_current: bool,
    /// Whether there are more changes than the page had room for.
    #[serde(default)]
    pub is_behind: bool,
}
