//! Names the records that work will read, so that a store can fetch them from its disk side by side. This changes no result.

use crate::model::element::stored_key;
use crate::model::store::{ColumnFamily, StoreError};
use crate::model::tables::Effect;
use crate::{Element, KeyspaceKind, PartitionId, Read, Record, RecordKey};

use super::command::Command;
use super::heads::{Records, Summary, head_name};
use super::partition::large_value_of;
use super::staging::Inbound;
use super::write_op::{Write, WriteOp};

/// A record that will soon be read.
#[derive(Clone, Debug)]
pub struct Prefetch {
    /// Its partition.
    pub partition: PartitionId,
    /// Its key.
    pub key: RecordKey,
    /// Whether a large value replaces it, so that its summary is enough.
    pub is_overwritten: bool,
}

impl Prefetch {
    /// A record that is read with its bytes.
    pub fn whole(partition: PartitionId, key: RecordKey) -> Self {
        Self {
            partition,
            key,
            is_overwritten: false,
        }
    }

    /// The name of the first row that [`Prefetch::read`] needs.
    pub fn first_row(&self) -> Vec<u8> {
        let keyspace = self.partition.records();
        match self.partition.kind() {
            KeyspaceKind::Redis => head_name(&stored_key(keyspace, &self.key.key)),
            KeyspaceKind::Http | KeyspaceKind::Tables => self.key.stored(keyspace),
        }
    }

    /// Reads its rows, which brings them into the store's caches.
    pub fn read(&self, rows: &dyn Read) -> Result<(), StoreError> {
        let name = self.key.stored(self.partition.records());
        if self.is_overwritten && Summary::load(self.partition, &name, rows)?.is_some() {
            return Ok(());
        }

        let records = Records::open(self.partition, rows)?;
        records.get(ColumnFamily::Records, &name).map(drop)
    }

    /// The records that a command replaces, as far as it names them.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a record that is not named is only read later"
    )]
    pub(crate) fn of_command(partition: PartitionId, command: Command) -> Vec<Self> {
        let prefetch = |key| Self::whole(partition, key);
        let of_write = |write: Write| {
            let is_overwritten = write.is_large_overwrite();
            written_keys(write).into_iter().map(move |key| Self {
                partition,
                key,
                is_overwritten,
            })
        };

        let of_merged_key = |records: &[(RecordKey, Option<Record>)]| {
            let is_overwritten = large_value_of(records).is_some();
            Vec::from_iter(records.iter().map(|(key, _)| Self {
                partition,
                key: key.clone(),
                is_overwritten,
            }))
        };

        let records = match command {
            Command::Write { writes, .. } => {
                return writes.into_iter().flat_map(of_write).collect();
            }
            Command::Merge { page, .. }
            | Command::Receive {
                inbound: Inbound::Changes(page, _),
                ..
            } => {
                let keys = page.records.chunk_by(|one, next| one.0.key == next.0.key);
                return keys.flat_map(of_merged_key).collect();
            }
            Command::Import(page) => page.records,
            Command::Repair { records, .. } => records,
            _ => Vec::new(),
        };
        records.into_iter().map(|(key, _)| prefetch(key)).collect()
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "a record that is not named is only read later"
)]
fn written_keys(write: Write) -> Vec<RecordKey> {
    let item = |effect| match effect {
        Effect::Item(key, _) | Effect::Expire(key) => Some(key),
        _ => None,
    };

    match write.op {
        WriteOp::Tables(effects) => effects.into_iter().filter_map(item).collect(),
        WriteOp::Add(_) => vec![RecordKey::new(write.key, Element::Counter)],
        _ => vec![RecordKey::new(write.key, Element::Value)],
    }
}
