//! The *redo log* of a partition has what its latest transactions have written. Readers of the change feed complete transactions from
//! it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Dot, Origin, RecordKey, VersionVector};

use super::TransactionId;

/// What an entry counts besides its writes.
const ENTRY_BYTES: usize = 80;

/// The key of an item, and its new value. `None` deletes it.
pub type ItemWrite = (RecordKey, Option<Bytes>);

/// A position in a redo log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RedoPosition {
    /// The incarnation of the partition.
    pub origin: Option<Origin>,
    /// The number of the next entry.
    pub number: u64,
}

/// Asks for the entries after a position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RedoQuery {
    /// The position.
    pub from: RedoPosition,
    /// The changes that the reader has. Their entries come without writes.
    pub known: VersionVector,
}

/// The end of a redo log and the open transactions, from one snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RedoTail {
    /// The entries that were asked for, in order.
    pub entries: Vec<RedoEntry>,
    /// The position after the last entry of the log.
    pub end: RedoPosition,
    /// The evaluator's rows with intents and decisions.
    pub open: Vec<Bytes>,
}

/// A partition's share of a committed transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RedoEntry {
    /// `None` if the transaction has no other partitions.
    pub id: Option<TransactionId>,
    /// The change that has applied the share. `None` if it has changed nothing.
    pub dot: Option<Dot>,
    /// What it has written.
    pub writes: Vec<ItemWrite>,
}

impl RedoTail {
    /// Its approximate size, in bytes.
    pub fn size(&self) -> usize {
        let entries = self.entries.iter().map(RedoEntry::size);
        entries.chain(self.open.iter().map(Bytes::len)).sum()
    }
}

impl RedoEntry {
    /// Its approximate size, in bytes. All replicas trim the log by it, so it is part of the format.
    pub(crate) fn size(&self) -> usize {
        let size = |(key, item): &ItemWrite| key.size() + item.as_ref().map_or(0, Bytes::len);
        ENTRY_BYTES + self.writes.iter().map(size).sum::<usize>()
    }
}
