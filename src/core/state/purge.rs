//! What a purge asks of the state of a partition.
//!
//! Sweeps remove nearly all deleted data by themselves, so a purge mostly watches them. `docs/internals/purge.md` has its steps.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_consensus::LogIndex;

use crate::model::store::{Span, StoreError};
use crate::{KeyspaceKind, Origin, PartitionId, Read, VersionVector, Wall};

use super::garbage::{StaleEntries, earliest_garbage, stale_entries};
use super::growth::Journal;
use super::index::first_time;
use super::tables::{KeptItems, kept_items, open_transactions};
use super::{ScanProgress, Staging, State, names};

/// A request of a purge. Neither it nor its answer has a name or value of a client, so any region may send it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PurgeRequest {
    /// Gets [`PurgeData::Survey`].
    Survey,
    /// Looks among the responses that are kept until this time, from the latest on. Gets [`PurgeData::KeptItems`].
    FindKeptItems(Wall),
    /// Looks in the index of garbage, from this position on. Gets [`PurgeData::StaleEntries`].
    FindStaleEntries(Vec<u8>),
    /// Deletes what [`Self::FindStaleEntries`] has found. Gets [`PurgeData::Survey`].
    DropStaleEntries(Span),
    /// Takes some steps to truncate the change logs up to these changes, which all regions must have. Gets [`PurgeData::Survey`].
    TruncateLogs(VersionVector),
    /// Deletes the values that flushes and deleted tables have kept for backups. Gets [`PurgeData::Survey`]. Since cluster version 12.
    DropLastWrites,
}

/// The answer to a [`PurgeRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PurgeData {
    /// What the state still holds.
    Survey(Leftovers),
    /// A page of the responses.
    KeptItems(KeptItems),
    /// A page of the index of garbage.
    StaleEntries(StaleEntries),
}

/// How far a partition is with deleting, in one region.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Leftovers {
    /// The last entry of the Raft log that this describes.
    pub index: LogIndex,
    /// The changes that the region has.
    pub applied: VersionVector,
    /// Neither the leader's clock nor any write so far is later.
    pub now: Wall,
    /// The earliest time at which a record has garbage. It is zero while collections or tables are being cleared.
    pub garbage_at: Option<Wall>,
    /// The earliest deadline of a key, field or item that is still stored.
    pub expiry_at: Option<Wall>,
    /// When the oldest response to a write is deleted.
    pub response_until: Option<Wall>,
    /// When the oldest open transaction has last changed.
    pub transaction_at: Option<Wall>,
    /// Whether a scan, a growth or discarded batches keep rows beside the records.
    pub has_copies: bool,
    /// The last truncated change of each change log.
    pub log_starts: BTreeMap<Origin, u64>,
}

/// How far the purge of a store is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PurgeStep {
    /// It replaces the write-ahead log and the journal.
    #[default]
    Logs,
    /// It rewrites the tables, and has done so many percent.
    Tables(u64),
    /// The next step does not fit on the disk.
    AwaitsSpace,
    /// A copy, a backlog or a scrub still reads old tables, or another replica needs old log entries.
    AwaitsReaders,
    /// A file cannot be listed or deleted. It tries again.
    Failed(String),
    /// No file has such data any more.
    Done,
}

/// What a purge does with a store that was set aside.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetAside {
    /// It deletes the store.
    Delete,
    /// It leaves the store, which then counts as a foreign file.
    Keep,
}

impl Leftovers {
    /// Whether the change logs name none of these changes any more.
    pub fn has_truncated(&self, changes: &VersionVector) -> bool {
        let mut logs = self.log_starts.iter();
        logs.all(|(origin, start)| *start >= changes.get(*origin))
    }
}

/// Answers a request, after the leader has applied the commands that it needs.
pub(crate) fn answer(
    partition: PartitionId,
    request: &PurgeRequest,
    now: Wall,
    store: &impl Read,
) -> Result<PurgeData, StoreError> {
    match request {
        PurgeRequest::FindKeptItems(until) if partition.kind() == KeyspaceKind::Tables => {
            kept_items(partition, *until, store).map(PurgeData::KeptItems)
        }
        PurgeRequest::FindKeptItems(_) => Ok(PurgeData::KeptItems(KeptItems::None)),
        PurgeRequest::FindStaleEntries(from) => {
            stale_entries(partition, from, store).map(PurgeData::StaleEntries)
        }
        PurgeRequest::Survey
        | PurgeRequest::DropStaleEntries(_)
        | PurgeRequest::DropLastWrites
        | PurgeRequest::TruncateLogs(_) => survey(partition, now, store).map(PurgeData::Survey),
    }
}

fn survey(partition: PartitionId, now: Wall, store: &impl Read) -> Result<Leftovers, StoreError> {
    let state = State::load(partition, store)?;
    let [_, responses, deadlines] = names::timed_indexes(partition);

    let has_copies = ScanProgress::load(partition, store)?.is_some()
        || Journal::load(partition, store)?.is_used()
        || Staging::load(partition, store)?.has_discarded_rows();
    let logs = state.logs.iter();

    Ok(Leftovers {
        index: state.last_applied.index,
        now: now.max(Wall(state.closed_timestamp.micros)),
        garbage_at: earliest_garbage(partition, store)?,
        expiry_at: first_time(&deadlines, store)?,
        response_until: first_time(&responses, store)?,
        transaction_at: open_transactions(partition, store)?.into_values().min(),
        has_copies,
        log_starts: logs.map(|(origin, log)| (*origin, log.start)).collect(),
        applied: state.coverage.applied,
    })
}
