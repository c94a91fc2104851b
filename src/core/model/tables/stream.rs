//! The *stream* of a table has the changes of its items as one region has shown them.
//!
//! Each incarnation of a partition writes one *shard* of it. `docs/internals/tables.md` has the rules.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{KeyspaceId, Origin, PartitionId, Wall};

use super::ItemKey;

/// Which images of an item the records of a stream have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum StreamView {
    /// None.
    KeysOnly,
    /// The item after the change.
    NewImage,
    /// The item before the change.
    OldImage,
    /// Both.
    NewAndOldImages,
}

/// The latest stream of a table, as its definition has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamSpec {
    /// When the deciding partition has enabled it, in whole milliseconds.
    pub created: Wall,
    /// Whether it still takes changes.
    pub is_enabled: bool,
    /// What its records have.
    pub view: StreamView,
    /// The names of the table's key attributes. Readers need them even after the table is dropped.
    pub key_names: Vec<String>,
    /// The most bytes in each shard.
    pub bytes_max: u64,
}

/// Identifies a stream.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct StreamId {
    /// The name of its table.
    pub table: String,
    /// Its [`StreamSpec::created`].
    pub created: Wall,
}

/// Identifies a shard within its stream. In one region, parents sort before their children.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ShardId {
    /// The incarnation that writes it.
    pub origin: Origin,
    /// The [`PartitionId::index`] of the partition that writes it.
    pub index: u16,
}

impl ShardId {
    /// The number of the partition that has the shard, if the keyspace has grown to `count` partitions. That is the first child.
    pub fn holder(self, count: u16) -> u16 {
        let writer = PartitionId {
            keyspace: KeyspaceId(0),
            index: self.index,
        };
        let (number, of) = writer.own_place().unwrap_or((0, 1));
        number * (count / of)
    }
}

/// What a partition stores about a shard, beside its records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shard {
    /// Its stream.
    pub stream: StreamId,
    /// Its id.
    pub id: ShardId,
    /// The shard with the earlier changes of its items.
    pub parent: Option<ShardId>,
    /// [`StreamSpec::view`].
    pub view: StreamView,
    /// [`StreamSpec::key_names`].
    pub key_names: Vec<String>,
    /// Whether more records may follow.
    pub is_open: bool,
    /// Until when its last record is kept, and the shard itself if it is closed.
    pub kept_until: Wall,
    /// Its records.
    pub extent: Extent,
}

/// The bounds of a log. Sweeps do not move its stored start, so the first entries may be gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Extent {
    /// Before the first entry.
    pub start: Offset,
    /// After the last entry.
    pub end: Offset,
}

impl Extent {
    pub(crate) fn bytes(self) -> u64 {
        self.end.bytes - self.start.bytes
    }
}

/// A place between two entries of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Offset {
    /// How many entries the log has ever had before it.
    pub number: u64,
    /// Their size.
    pub bytes: u64,
}

/// What has happened to an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamEvent {
    /// It is new.
    Insert,
    /// It has other attributes or values.
    Modify,
    /// A client has deleted it.
    Remove,
    /// Its time to live has ended.
    Expire,
}

/// One change of an item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamRecord {
    /// What has happened.
    pub event: StreamEvent,
    /// When it reached the shard. Up to cluster version 9: when it was written, in any region.
    pub at: Wall,
    /// The item's key.
    pub key: ItemKey,
    /// The item before, if the view has it.
    pub old: Option<Bytes>,
    /// The item afterwards, if the view has it.
    pub new: Option<Bytes>,
}

/// A read of the streams in a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamRead {
    /// Gets [`StreamData::Streams`].
    Streams {
        /// What the names of their tables begin with. A zero byte stands for the end of a name.
        prefix: Bytes,
        /// Only later ones are returned.
        after: Option<StreamId>,
        /// The most streams to return.
        limit: usize,
    },
    /// Gets [`StreamData::Shards`].
    Shards(StreamId),
    /// Gets [`StreamData::Records`].
    Records(ShardPosition, usize),
}

/// Where a reader goes on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardPosition {
    /// The stream.
    pub stream: StreamId,
    /// The shard.
    pub shard: ShardId,
    /// The number of the next record, from 0. `None` for the oldest one that is kept.
    pub next: Option<u64>,
}

/// The answer to a [`StreamRead`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamData {
    /// Streams in order.
    Streams(Vec<StreamId>),
    /// The partition's shards of a stream. Their extents begin at the oldest records that are kept.
    Shards(Vec<Shard>),
    /// `None` if the shard or the position is gone.
    Records(Option<ShardPage>),
}

/// Successive records of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardPage {
    /// The shard.
    pub shard: Shard,
    /// The number of the first record.
    pub first: u64,
    /// The records.
    pub records: Vec<StreamRecord>,
}

impl ShardPage {
    /// Where a reader goes on. `None` at the end of a closed shard.
    pub fn next(&self) -> Option<ShardPosition> {
        let next = self.first + self.records.len() as u64;
        let has_more = self.shard.is_open || next < self.shard.extent.end.number;
        has_more.then(|| ShardPosition {
            stream: self.shard.stream.clone(),
            shard: self.shard.id,
            next: Some(next),
        })
    }
}
