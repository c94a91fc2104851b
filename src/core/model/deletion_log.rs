//! The logs of flushes and of deleted tables.
//!
//! A tombstone does not say which command has written it. So these commands also add an entry to a log, in the same change as their
//! deletions. A log is an ordinary record under a name that no client can use. It is therefore replicated with the deletions, and whoever
//! has read a partition up to some instant has either both or neither, even if the client's node has died in between.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodingError};
use crate::RegionId;

/// The format version of an encoded log.
const VERSION: u8 = 1;
/// Begins the stored keys of the logs of flushes. They are in database 255, which no client can select.
const FLUSHES: &[u8] = b"\0db\xffflushes";
/// Each page of a flush writes its log again, so that is short.
const FLUSHES_MAX: usize = 16;
/// With the longest names, so many tables still fit into the value that an inspection returns.
const TABLES_MAX: usize = 50;

/// The name of the definition whose description is the log of deleted tables. Only the deciding partition writes it.
pub const DELETED_TABLES: &str = "~deleted";

/// The latest entries of a partition, the oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DeletionLog(pub Vec<Entry>);

/// What one command has deleted in a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// What it has deleted.
    pub scope: Scope,
    /// The region that has executed it.
    pub region: RegionId,
    /// The time of its first deletion, in milliseconds since 1970.
    pub began_ms: u64,
    /// The time of its latest deletion.
    pub ended_ms: u64,
    /// How many keys a flush has deleted so far.
    pub keys: u64,
    /// Whether nothing is left to delete.
    pub is_finished: bool,
}

/// What a command deletes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Scope {
    /// The keys of all databases.
    AllDatabases,
    /// The keys of one database.
    Database(u8),
    /// The table with this name.
    Table(String),
}

/// The stored key of a region's log of flushes. Each region has its own, so that concurrent flushes do not overwrite each other's entries.
pub fn flushes_key(region: RegionId) -> Bytes {
    [FLUSHES, &region.0.to_be_bytes()].concat().into()
}

/// Whether a stored key of a Redis keyspace is a log of flushes.
pub fn is_flushes_key(stored: &[u8]) -> bool {
    stored.starts_with(FLUSHES)
}

impl DeletionLog {
    /// Decodes a stored log. Without any bytes, it is empty.
    pub fn decode(stored: &[u8]) -> Result<Self, CodingError> {
        if stored.is_empty() {
            return Ok(Self::default());
        }
        codec::decode_stored(VERSION, stored)
    }

    /// The stored form.
    pub fn encode(&self) -> Bytes {
        codec::encode(VERSION, self).into()
    }

    /// Appends an entry, and forgets the oldest if the log is full.
    pub fn push(&mut self, entry: Entry) {
        let entries_max = match entry.scope {
            Scope::AllDatabases | Scope::Database(_) => FLUSHES_MAX,
            Scope::Table(_) => TABLES_MAX,
        };
        self.0.push(entry);

        let excess = self.0.len().saturating_sub(entries_max);
        self.0.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(scope: Scope, began_ms: u64) -> Entry {
        Entry {
            scope,
            region: RegionId(7),
            began_ms,
            ended_ms: 2,
            keys: 3,
            is_finished: true,
        }
    }

    #[test]
    fn the_stored_form_stays() {
        let scopes = [
            Scope::AllDatabases,
            Scope::Database(5),
            Scope::Table("t".into()),
        ];
        let log = DeletionLog(scopes.map(|scope| entry(scope, 1)).into());
        let stored = b"\x01\x03\0\x07\x01\x02\x03\x01\x01\x05\x07\x01\x02\x03\x01\x02\x01t\x07\x01\x02\x03\x01";

        assert_eq!(log.encode(), stored[..]);
        assert_eq!(DeletionLog::decode(stored).unwrap(), log);
        assert_eq!(flushes_key(RegionId(7)), b"\0db\xffflushes\0\0\0\x07"[..]);
    }

    #[test]
    fn a_full_log_forgets_its_oldest_entry() {
        for (scope, count) in [
            (Scope::AllDatabases, FLUSHES_MAX),
            (Scope::Table("t".repeat(255)), TABLES_MAX),
        ] {
            let mut log = DeletionLog::default();
            for number in 0..=count as u64 {
                log.push(entry(scope.clone(), number));
            }

            assert_eq!((log.0.len(), log.0[0].began_ms), (count, 1));
            assert!(log.encode().len() < 15 << 10);
        }
    }
}
