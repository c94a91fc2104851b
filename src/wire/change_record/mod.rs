//! Change records: the data format of exports, backups and the change feed.

mod json;
mod json_text;
mod table;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::Wall;

pub use json::ChangeRecordJson;
pub use json_text::Json;
pub use table::{NewestTable, NewestTables, PrimaryKey, TableChange};

/// The current state of one element of a key. Applying a sequence of records in order is idempotent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "ChangeRecordJson", into = "ChangeRecordJson")]
pub struct ChangeRecord {
    /// The key.
    pub key: Bytes,
    /// The database of Redis clients; 0 in other keyspaces.
    pub database: u8,
    /// The change to the key.
    pub change: Change,
}

/// What a [`ChangeRecord`] says about its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Sets an element.
    Put {
        /// The element.
        content: Content,
        /// When the element expires; in a Redis keyspace, when the whole key does.
        expires: Option<Wall>,
        /// Informational: applying the record assigns a new version.
        version: Option<Version>,
    },
    /// Changes the expiry time of a Redis key.
    Expire(Wall),
    /// Deletes the key or a part of it.
    Delete(Deletion),
    /// Changes this generation of the table that the key names. The generation is 0 if the record has none.
    Table(u64, TableChange),
}

/// An element of a key, with its data.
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
    /// The name, the value and the deadline of a field of a Redis hash.
    ExpiringField(Bytes, Bytes, Wall),
    /// The name and the sum of a counter in a map.
    FieldCounter(Bytes, i128),
    /// A member of a set.
    Member(Bytes),
    /// A member of a sorted set, and its score as Redis writes it.
    Score(Bytes, String),
    /// The position and the value of an item in a list. Positions sort like their items.
    Item(String, Bytes),
    /// An entry of a stream, its names and values, and the stream's `entries-added` after it.
    Entry(EntryId, Vec<Bytes>, Option<u64>),
    /// A part of a consumer group, with the names and values of its state.
    Group(GroupPart, Vec<Bytes>),
}

/// What a [`ChangeRecord`] deletes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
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
    /// A part of a consumer group.
    Group(GroupPart),
    /// The time at which the key would have expired.
    Expiry,
    /// All members of the set. Records for the surviving members follow.
    Set,
    /// All fields of the map. Records for the surviving fields follow.
    Map,
    /// The whole key. Records for the surviving elements follow.
    Key,
}

/// Names an entry of a stream.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct EntryId {
    /// The id, as Redis writes it.
    pub id: String,
    /// A number for the region that has made the entry. Two regions may give the same id to different entries.
    pub origin: Option<u32>,
}

/// Names a part of a consumer group.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct GroupPart {
    /// The name of the group.
    pub group: Bytes,
    /// Identifies the group's start, a region's read position, a consumer, or a pending entry.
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
    /// The element that the record sets, if any.
    pub fn content(&self) -> Option<&Content> {
        match &self.change {
            Change::Put { content, .. } => Some(content),
            Change::Expire(_) | Change::Delete(_) | Change::Table(..) => None,
        }
    }
}

impl Change {
    /// Whether it sets an element that has expired by this time, with its key or by itself.
    pub fn has_expired(&self, now: Wall) -> bool {
        let Self::Put {
            content, expires, ..
        } = self
        else {
            return false;
        };
        expires.is_some_and(|at| at <= now)
            || matches!(content, Content::ExpiringField(_, _, at) if *at <= now)
    }
}

impl Content {
    /// The length of the field name or member.
    pub fn name_bytes(&self) -> usize {
        match self {
            Self::Field(name, _)
            | Self::ExpiringField(name, ..)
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

    /// The length of the longest value.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Value(value)
            | Self::Field(_, value)
            | Self::ExpiringField(_, value, _)
            | Self::Item(_, value) => value.len(),
            Self::Siblings(values) | Self::Entry(_, values, _) | Self::Group(_, values) => {
                values.iter().map(Bytes::len).max().unwrap_or(0)
            }
            Self::Counter(_) | Self::FieldCounter(..) | Self::Member(_) | Self::Score(..) => 0,
        }
    }

    /// The deletion of exactly this element.
    pub fn deletion(&self) -> Deletion {
        match self {
            Self::Value(_) | Self::Siblings(_) => Deletion::Value,
            Self::Counter(_) => Deletion::Counter,
            Self::Field(name, _) | Self::ExpiringField(name, ..) => Deletion::Field(name.clone()),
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
    /// Fields are missing, or do not belong together.
    #[error(
        "the change record does not say what its key has: it needs a value, siblings, a counter, a member, or what is deleted"
    )]
    Unclear,
    /// `expires` or `field_expires` has this invalid text.
    #[error("`{0}` is no time: write it like 2026-12-24T10:00:00.000Z")]
    Time(String),
    /// There is no such database.
    #[error("databases have numbers up to 15")]
    Database,
    /// The record can only be applied to a Redis keyspace.
    #[error(
        "this change record is from a keyspace for Redis clients: write it to one with merge = \"redis\""
    )]
    OnlyRedis,
    /// The record can only be applied to a keyspace for tables.
    #[error("this change record is from a table: write it to a keyspace with merge = \"tables\"")]
    OnlyTables,
    /// A record for a table lacks a field, or has an invalid one.
    #[error(
        "the change record of a table needs a `definition`, or `partition_key` with an `item`, or what is deleted; `generation` and `revision` are positive integers"
    )]
    UnclearTable,
    /// The records of a table cannot be ordered.
    #[error("only some records of the table have a `generation`: give it to all, or to none")]
    MissingGeneration,
    /// Items would go into the table of an earlier generation.
    #[error(
        "the table was created again, but the records lack its new definition: add the later records of the feed"
    )]
    MissingDefinition,
}

/// A page of `GET /v1/changes/{keyspace}`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Changes {
    /// What has changed, in order.
    pub items: Vec<ChangeRecord>,
    /// The position after this page.
    pub next: String,
    /// Whether the reader has caught up.
    pub is_current: bool,
    /// Whether there are more changes than fit into the page.
    #[serde(default)]
    pub is_behind: bool,
    /// The flushes and deleted tables that the page reports, if the reader has asked for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bulk_deletions: Vec<crate::feed::BulkDeletion>,
}
