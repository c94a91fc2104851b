//! Reads the [logs of flushes and deleted tables](sterna_core::deletion_log), for the pages of the feed and for the console, and
//! what the partitions had just before them, for backups.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _};
use serde::Serialize;
use sterna_control::erasure::groups_of;
use sterna_core::deletion_log::{DELETED_TABLES, DeletionLog, Scope, flushes_key, is_flushes_key};
use sterna_core::state::erase::{
    self, EraseData, EraseStep, LastValues, LastWritesQuery, MarkChoice,
};
use sterna_core::tables::Definition;
use sterna_core::{
    Consistency, Data, Feature, Operation, Outcome, RecordKey, RegionId, Request, VersionVector,
    VisibleValue,
};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::change_record::ChangeRecord;
use sterna_wire::feed::{BulkDeletion, DeletionScope, DeletionState, LastWrites};

use crate::api::{Api, Error, ErrorKind, NodeHandle, RequestContext, region_name};
use crate::node::Permit;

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

    /// What a partition had just before a deletion that the feed has reported. The permit reserves the memory of the records.
    pub(crate) async fn last_writes(
        &self,
        deletion: &BulkDeletion,
        wants_records: bool,
        request: &RequestContext<'_>,
    ) -> Result<(LastWrites<ChangeRecord>, Permit), Error> {
        // The records are of all keys, so a token with a prefix may not see them.
        request.caller.check_key(&[])?;
        self.require(Feature::FlushVectors, "keep no last writes")?;
        if deletion.partition >= self.partition_count(request.keyspace) {
            let message = "the keyspace has no such partition: give an entry of `bulk_deletions` from its feed";
            return Err(Error::new(ErrorKind::Unsupported, message));
        }

        let found = self.find_marks(deletion, wants_records, request).await?;
        let mut marks = found.iter().flatten();
        let state = if found.is_empty() {
            DeletionState::Unknown
        } else if found.contains(&None) {
            DeletionState::Arriving
        } else if marks.clone().any(|it| it.has_deleted_later_writes) {
            DeletionState::DeletedLaterWrites
        } else if marks.all(|it| it.is_finished) {
            DeletionState::Finished
        } else {
            DeletionState::Running
        };

        let mut needs = VersionVector::default();
        let mut page = PageBuilder::default();
        let mut table_items = Vec::new();
        for of_region in found.into_iter().flatten() {
            needs.join(&of_region.needs);
            match of_region.values {
                Some(LastValues::Keys(items)) => {
                    for (key, value) in items {
                        page.bytes += key.size() + value.size();
                        let record = sterna_evaluator::change_record_of(&key, value);
                        page.records.extend(record);
                    }
                }
                Some(LastValues::Items(items)) => table_items.extend(items),
                None => {}
            }
        }

        // A reader keeps the last record of each item.
        table_items.sort_by_key(|item| item.timestamp);
        for item in table_items {
            page.add_table_value(&item.key, item.value.as_ref())?;
        }

        let permit = self.budget_for(request).reserve(page.bytes)?;
        let last_writes = LastWrites {
            state,
            needs: needs.iter().collect(),
            items: page.records,
        };
        Ok((last_writes, permit))
    }

    /// The mark of each region that applies a deletion to its own state, if that has arrived. Empty if even its origin has none.
    async fn find_marks(
        &self,
        deletion: &BulkDeletion,
        wants_values: bool,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Option<erase::LastWrites>>, Error> {
        let groups = groups_of(request.keyspace);
        let is_origin = |group: &&Option<RegionId>| {
            group.is_none_or(|it| region_name(&self.topology, it) == deletion.region)
        };
        let Some(&origin) = groups.iter().find(is_origin) else {
            return Ok(Vec::new());
        };

        let scope = match &deletion.scope {
            DeletionScope::AllDatabases => Scope::AllDatabases,
            DeletionScope::Database { database } => Scope::Database(*database),
            DeletionScope::Table { table } => Scope::Table(table.clone()),
        };
        let find = |region, partition, choice, wants_values| {
            let query = LastWritesQuery {
                scope: scope.clone(),
                choice,
                wants_values,
            };
            self.find_mark(region, partition, query, request)
        };

        // A flush deletes what its own region has.
        let logged = MarkChoice::Logged(deletion.began_ms);
        if !matches!(scope, Scope::Table(_)) {
            let found = find(origin, deletion.partition, logged, wants_values).await?;
            return Ok(found.into_iter().map(Some).collect());
        }

        // The first partition has decided on the drop. Each region has taken writes until it heard of that.
        let decided = find(origin, 0, logged, false).await?;
        let Some(generation) = decided.and_then(|it| it.generation) else {
            return Ok(Vec::new());
        };
        let choice = MarkChoice::Generation(generation);
        let questions = groups.iter();
        let questions = questions.map(|it| find(*it, deletion.partition, choice, wants_values));
        try_join_all(Vec::from_iter(questions)).await
    }

    async fn find_mark(
        &self,
        region: Option<RegionId>,
        partition: u16,
        query: LastWritesQuery,
        request: &RequestContext<'_>,
    ) -> Result<Option<erase::LastWrites>, Error> {
        let find = Box::new(EraseStep::FindLastWrites(query));
        let operation = Operation::Erase(partition, find);
        let sent = Request {
            region,
            ..Request::new(request.keyspace.id, operation, Consistency::Regional)
        };

        let outcome = self.node.call(sent, request.timeout).await;
        let Outcome::Read(Data::Erase(data), _) = outcome else {
            return Err(self.error(&outcome, request));
        };
        let EraseData::LastWrites(found) = *data else {
            return Err(Error::wrong_answer());
        };
        Ok(found)
    }

    /// The latest flushes and deleted tables of all keyspaces that this region stores. It checks no permissions.
    pub(crate) async fn recent_deletions(&self) -> RecentDeletions {
        let mut recent = RecentDeletions::default();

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
        let request = Request::new(keyspace.id, operation, Consistency::Regional);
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
