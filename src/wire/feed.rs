//! What the routes of the change feed have beside change records: the position of a reader, bulk deletions, and the steps that fill a table.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sterna_core::{Dot, FeedCursor, FeedPosition, KeyspaceId, VersionVector, codec};

/// Format version of a position: the keyspace, the next partition and each partition's position, in postcard and base64url.
const VERSION: u8 = 1;
/// Format version of a position that also lists changes which this region lacks.
const VERSION_AHEAD: u8 = 2;
/// Format version of a position that also has cursors within large changes.
const VERSION_CURSORS: u8 = 3;

/// Limit of the records in a request with `existing=keep`. It is high, because all records of a key must be in one request.
pub const WHOLE_KEYS_RECORDS_MAX: usize = 100_000;

/// What a flush or a `DeleteTable` has deleted in one partition so far.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BulkDeletion {
    /// What the command deletes.
    #[serde(flatten)]
    pub scope: DeletionScope,
    /// The region that has executed it.
    pub region: String,
    /// The number of the partition.
    pub partition: u16,
    /// The time of the first deletion, in milliseconds since 1970.
    pub began_ms: u64,
    /// The time of the latest deletion.
    pub ended_ms: u64,
    /// How many keys a flush has deleted.
    pub keys: u64,
}

/// What a partition had just before a [`BulkDeletion`]. `T` is the form of its change records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastWrites<T> {
    /// What the cluster knows about the deletion.
    pub state: DeletionState,
    /// A state with these changes of the partition, and then `items`, has all that the deletion found when it began.
    pub needs: Vec<Dot>,
    /// The changes of the last seconds, if they were asked for and are still kept.
    pub items: Vec<T>,
}

/// How far a [`BulkDeletion`] is in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeletionState {
    /// The partition has no mark of it: the cluster version was below 12 then, or the keyspace has grown since.
    Unknown,
    /// It has not reached the partition in all regions yet.
    Arriving,
    /// It has more to delete.
    Running,
    /// It has deleted only what it found when it began.
    Finished,
    /// It has also deleted what clients wrote while it ran.
    DeletedLaterWrites,
}

/// A command that deletes much at once.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(tag = "command")]
pub enum DeletionScope {
    /// The keys of all databases.
    #[serde(rename = "FLUSHALL")]
    AllDatabases,
    /// The keys of one database.
    #[serde(rename = "FLUSHDB")]
    Database {
        /// Its number.
        database: u8,
    },
    /// A table.
    #[serde(rename = "DeleteTable")]
    Table {
        /// Its name.
        table: String,
    },
}

/// A reader's position in a keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyspacePosition {
    /// The partition to read next.
    pub next_partition: u16,
    /// The position in each partition.
    pub partitions: Vec<FeedPosition>,
    /// By partition, the changes that the reader saw in another region, and gets again when they arrive here.
    pub ahead: BTreeMap<usize, VersionVector>,
    /// The cursors of the partitions that have one.
    pub cursors: BTreeMap<usize, FeedCursor>,
}

impl KeyspacePosition {
    /// The same position in each partition.
    pub fn new(partitions: u16, each: &FeedPosition) -> Self {
        Self {
            next_partition: 0,
            partitions: vec![each.clone(); partitions.into()],
            ahead: BTreeMap::new(),
            cursors: BTreeMap::new(),
        }
    }

    /// The cursor of a partition, or an empty one.
    pub fn cursor(&self, index: usize) -> FeedCursor {
        self.cursors.get(&index).cloned().unwrap_or_default()
    }

    /// The first partition whose scan is not over.
    pub fn unscanned(&self) -> Option<(usize, &FeedPosition)> {
        let mut partitions = self.partitions.iter().enumerate();
        partitions.find(|(_, partition)| partition.scan.is_some())
    }
}

/// Writes a position as the text that clients get.
pub fn encode_position(position: &KeyspacePosition, keyspace: KeyspaceId) -> String {
    let common = (keyspace, position.next_partition, &position.partitions);
    let payload = if !position.cursors.is_empty() {
        codec::encode(
            VERSION_CURSORS,
            &(common, &position.ahead, &position.cursors),
        )
    } else if position.ahead.is_empty() {
        codec::encode(VERSION, &common)
    } else {
        codec::encode(VERSION_AHEAD, &(common, &position.ahead))
    };
    URL_SAFE_NO_PAD.encode(payload)
}

/// Reads a position of any keyspace, and the id of that keyspace.
pub fn decode_position(text: &[u8]) -> Option<(KeyspaceId, KeyspacePosition)> {
    let payload = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (common, ahead, cursors) = if let Ok(common) = codec::decode(VERSION, &payload) {
        (common, BTreeMap::new(), BTreeMap::new())
    } else if let Ok((common, ahead)) = codec::decode(VERSION_AHEAD, &payload) {
        (common, ahead, BTreeMap::new())
    } else {
        codec::decode(VERSION_CURSORS, &payload).ok()?
    };
    let (found, next_partition, each): (KeyspaceId, u16, Vec<FeedPosition>) = common;

    let position = KeyspacePosition {
        next_partition,
        partitions: each,
        ahead,
        cursors,
    };
    Some((found, position))
}

/// What a request does with the fills of its tables. [`FillStep::Items`] takes the records of items, and the others those of definitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FillStep {
    /// Creates a hidden generation of the table.
    Begin,
    /// Writes items to it.
    Items,
    /// Keeps it from expiring.
    Renew,
    /// Declares it complete.
    Seal,
    /// Shows it in place of the current generation.
    Switch,
    /// Deletes it.
    Abandon,
}

impl FillStep {
    /// All steps.
    pub const ALL: [Self; 6] = [
        Self::Begin,
        Self::Items,
        Self::Renew,
        Self::Seal,
        Self::Switch,
        Self::Abandon,
    ];

    /// Its value in a query.
    pub fn name(self) -> &'static str {
        match self {
            Self::Begin => "begin",
            Self::Items => "items",
            Self::Renew => "renew",
            Self::Seal => "seal",
            Self::Switch => "switch",
            Self::Abandon => "abandon",
        }
    }
}
