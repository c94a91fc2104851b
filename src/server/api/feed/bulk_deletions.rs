//! Reads the [logs of flushes and deleted tables](sterna_core::deletion_log), for the pages of the feed and for the console.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use serde::Serialize;
use sterna_core::deletion_log::{DELETED_TABLES, DeletionLog, Scope, flushes_key, is_flushes_key};
use sterna_core::tables::Definition;
use sterna_core::{
    Consistency, Data, Feature, Operation, Outcome, RecordKey, RegionId, Request, VisibleValue,
};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::feed::{BulkDeletion, DeletionScope};

use crate::api::{Api, Error, ErrorKind, NodeHandle, region_name};

use super::PageBuilder;

/// About how many bytes of JSON an entry takes, beside the name of a table.
const ENTRY_BYTES: usize = 128;
/// How long the console waits for a log.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How many logs it reads at the same time.
const CONCURRENT_READS: usize = 64;
/// In how many other partitions it looks at the same time for the keys of a flush.
const CONCURRENT_PARTITIONS: usize = 8;

/// `GET /v1/cluster/deletions`.
#[derive(Default, Serialize)]
pub(crate) struct RecentDeletions {
    /// The newest first.
    deletions: Vec<RecentDeletion>,
    /// The keyspaces that this region does not store.
    elsewhere: Vec<String>,
    /// The keyspaces whose logs could not be read.
    unavailable: Vec<String>,
}

#[derive(Serialize)]
struct RecentDeletion {
    keyspace: String,
    #[serde(flatten)]
    scope: DeletionScope,
    region: String,
    at_ms: u64,
}

impl<N: NodeHandle> Api<N> {
    /// Adds the entries of the logs among the items of a partition, if the reader wants them.
    pub(super) fn add_bulk_deletions(
        &self,
        page: &mut PageBuilder,
        partition: usize,
        items: &[(RecordKey, VisibleValue)],
        keyspace: &Keyspace,
    ) -> Result<(), Error> {
        let Some(found) = &mut page.bulk_deletions else {
            return Ok(());
        };

        let partition = u16::try_from(partition).unwrap_or(u16::MAX);
        for (RecordKey { key, .. }, value) in items {
            let stored = match (keyspace.merge, value) {
                (MergePolicy::Redis, VisibleValue::Object { written, .. })
                    if is_flushes_key(key) =>
                {
                    written.as_ref()
                }
                (MergePolicy::Tables, VisibleValue::Values(values)) if key == DELETED_TABLES => {
                    values.first().map(|it| &it.value)
                }
                _ => None,
            };
            if let Some(stored) = stored {
                let entries = self.entries_of(stored, keyspace, partition)?;
                page.bytes += stored.len() + entries.len() * ENTRY_BYTES;
                found.extend(entries);
            }
        }
        Ok(())
    }

    /// The latest flushes and deleted tables of all keyspaces that this region stores. It checks no permissions.
    pub(crate) async fn recent_deletions(&self) -> RecentDeletions {
        let mut recent = RecentDeletions::default();
        if !self.supports(Feature::DeletionLogs) {
            return recent;
        }

        let mut reads = Vec::new();
        for keyspace in &self.topology.keyspaces {
            let keys = log_keys(keyspace);
            if keyspace.regions.contains(&self.own_region) {
                reads.extend(keys.into_iter().map(|key| self.deletions_in(keyspace, key)));
            } else if !keys.is_empty() {
                recent.elsewhere.push(keyspace.name.clone());
            }
        }
        let logs: Vec<_> = stream::iter(reads)
            .buffered(CONCURRENT_READS)
            .collect()
            .await;

        for (keyspace, log) in logs {
            let Some(entries) = log else {
                recent.unavailable.push(keyspace.name.clone());
                continue;
            };
            let deletions = entries.into_iter().map(|entry| RecentDeletion {
                keyspace: keyspace.name.clone(),
                scope: entry.scope,
                region: entry.region,
                at_ms: entry.began_ms,
            });
            recent.deletions.extend(deletions);
        }
        recent.unavailable.dedup();
        recent.deletions.sort_by_key(|it| it.at_ms);
        recent.deletions.reverse();
        recent
    }

    /// The entries of a log, without the flushes that have deleted nothing in any partition. Gives `None` if it cannot be read.
    async fn deletions_in<'a>(
        &self,
        keyspace: &'a Keyspace,
        key: Bytes,
    ) -> (&'a Keyspace, Option<Vec<BulkDeletion>>) {
        // The first partition decides about tables, and takes part in each flush.
        let Some(mut entries) = self.read_log(keyspace, 0, key.clone()).await else {
            return (keyspace, None);
        };

        let mut others = stream::iter(1..keyspace.partition_count(self.topology.partitions))
            .map(|partition| self.read_log(keyspace, partition, key.clone()))
            .buffer_unordered(CONCURRENT_PARTITIONS);
        while entries.iter().any(is_empty_flush) {
            match others.next().await {
                Some(Some(parts)) => add_keys(&mut entries, &parts),
                // A partition that does not answer may have lost keys, so all flushes are shown.
                Some(None) => break,
                None => entries.retain(|entry| !is_empty_flush(entry)),
            }
        }
        (keyspace, Some(entries))
    }

    /// Reads a log of a partition. Gives `None` if that fails.
    async fn read_log(
        &self,
        keyspace: &Keyspace,
        partition: u16,
        key: Bytes,
    ) -> Option<Vec<BulkDeletion>> {
        let operation = Operation::Inspect(partition, key);
        let request = Request::new(keyspace.id, operation, Consistency::Eventual);
        let outcome = self.node.call(request, READ_TIMEOUT).await;
        let Outcome::Read(Data::Inspection(found), _) = outcome else {
            return None;
        };

        let first = found.elements.first();
        match first.and_then(|it| it.version.as_ref()?.value.as_ref()) {
            Some(stored) => self.entries_of(stored, keyspace, partition).ok(),
            None => Some(Vec::new()),
        }
    }

    /// Decodes the value of the record that holds a log.
    fn entries_of(
        &self,
        stored: &[u8],
        keyspace: &Keyspace,
        partition: u16,
    ) -> Result<Vec<BulkDeletion>, Error> {
        let log = if keyspace.merge == MergePolicy::Tables {
            Definition::decode(stored).and_then(|it| DeletionLog::decode(&it.description))
        } else {
            DeletionLog::decode(stored)
        };
        let log = log.map_err(|cause| {
            let message = format!(
                "this node cannot decode the log of deletions: ask a node of the newest release: {cause}"
            );
            Error::new(ErrorKind::Internal, message)
        })?;

        let entries = log.0.into_iter().map(|entry| BulkDeletion {
            scope: match entry.scope {
                Scope::AllDatabases => DeletionScope::AllDatabases,
                Scope::Database(database) => DeletionScope::Database { database },
                Scope::Table(table) => DeletionScope::Table { table },
            },
            region: region_name(&self.topology, entry.region).to_owned(),
            partition,
            began_ms: entry.began_ms,
            ended_ms: entry.ended_ms,
            keys: entry.keys,
        });
        Ok(entries.collect())
    }
}

fn is_empty_flush(entry: &BulkDeletion) -> bool {
    entry.keys == 0 && !matches!(entry.scope, DeletionScope::Table { .. })
}

/// Counts the keys that another partition has deleted. The partitions of a flush share no id, so each part goes to the nearest entry.
fn add_keys(entries: &mut [BulkDeletion], parts: &[BulkDeletion]) {
    for part in parts {
        let alike = entries.iter_mut().filter(|it| it.scope == part.scope);
        if let Some(nearest) = alike.min_by_key(|it| it.began_ms.abs_diff(part.began_ms)) {
            nearest.keys += part.keys;
        }
    }
}

/// The stored keys of a keyspace's logs.
fn log_keys(keyspace: &Keyspace) -> Vec<Bytes> {
    match keyspace.merge {
        // The replicas of a strong partition act as one region.
        MergePolicy::Redis if keyspace.is_strong => vec![flushes_key(RegionId::ALL)],
        MergePolicy::Redis => keyspace.regions.iter().copied().map(flushes_key).collect(),
        MergePolicy::Tables => vec![DELETED_TABLES.into()],
        MergePolicy::Lww | MergePolicy::Siblings => Vec::new(),
    }
}
