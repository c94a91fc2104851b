//! Reads the [logs of flushes and deleted tables](sterna_core::deletion_log), for the pages of the feed and for the console.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use serde::Serialize;
use sterna_core::deletion_log::{DELETED_TABLES, DeletionLog, Scope, flushes_key, is_flushes_key};
use sterna_core::tables::Definition;
use sterna_core::{
    Consistency, Data, Feature, Operation, Outcome, RecordKey, RegionId, Request, Session,
    VisibleValue, WhenBehind,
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
                reads.extend(keys.into_iter().map(|key| self.read_log(keyspace, key)));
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

    /// Reads a log of the first partition, which decides about tables and takes part in each flush. Gives `None` if that fails.
    async fn read_log<'a>(
        &self,
        keyspace: &'a Keyspace,
        key: Bytes,
    ) -> (&'a Keyspace, Option<Vec<BulkDeletion>>) {
        let request = Request {
            region: None,
            keyspace: keyspace.id,
            operation: Operation::Inspect(0, key),
            consistency: Some(Consistency::Eventual),
            session: Session::default(),
            fresh_as_of: None,
            wait: Duration::ZERO,
            when_behind: WhenBehind::Refuse,
        };
        let outcome = self.node.call(request, READ_TIMEOUT).await;
        let Outcome::Read(Data::Inspection(found), _) = outcome else {
            return (keyspace, None);
        };

        let first = found.elements.first();
        let entries = match first.and_then(|it| it.version.as_ref()?.value.as_ref()) {
            Some(stored) => self.entries_of(stored, keyspace, 0).ok(),
            None => Some(Vec::new()),
        };
        (keyspace, entries)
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
