//! The replicated state machine of one partition in one region.
//!
//! [`StateMachine::apply`] is a pure function of the state and the command: no clock, no randomness, no configuration.
//! So replicas that have applied the same log have equal state.

mod audit;
mod batch;
mod change;
mod change_search;
mod command;
mod contention;
pub(crate) mod data_model;
mod elements;
pub mod erase;
mod estimate;
mod feed;
mod garbage;
pub mod growth;
mod heads;
mod idempotency;
mod index;
mod inspect;
mod key_index;
mod key_names;
mod list;
mod live;
mod machine;
mod merge;
mod migrate;
mod names;
mod outgoing;
mod partition;
mod prefetch;
pub mod purge;
pub mod ranges;
mod read;
mod record_merge;
mod redis;
mod scan;
mod slices;
mod staging;
mod survey;
pub mod tables;
#[cfg(test)]
mod tests;
mod walk;
mod wipe;
mod write;
mod write_op;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use serde::{Deserialize, Serialize};
use sterna_consensus::Position;
use xxhash_rust::xxh3::Xxh3Default;

use crate::model::codec::CodingError;
use crate::model::digest::Tree;
use crate::model::store::{ColumnFamily, Span, StoreError, Visit, decode_value, load};
use crate::{
    CLUSTER_VERSION, Coverage, FIRST_CLUSTER_VERSION, Origin, PartitionId, Read, Record, RecordKey,
    RegionId, Timestamp, VersionVector, Wall,
};

use migrate::Rule;

pub use crate::model::element::KeyType;
pub use crate::model::element::STREAM_POSITION_BYTES;
pub use crate::model::element::group_record;
pub use crate::model::element::is_stream_entry;
pub use crate::model::element::is_within_one_key;
pub use audit::{AuditCursor, audit, audit_step};
pub(crate) use batch::BATCH_BYTES_MAX;
pub use batch::{ChangeLogPosition, ChangesQuery, PageQuery, Part};
pub use change_search::{ChangeSearch, search_changes};
pub(crate) use command::size_of_records;
pub(crate) use command::with_clears;
pub use command::{Command, ReplicationBatch, Reply, Rules};
pub use contention::{Claim, Collision, CollisionKind};
pub use elements::Edit;
pub use estimate::{Size, estimate_size};
pub use feed::{
    CursorQuery, FeedAnswer, FeedCursor, FeedExpiry, FeedPage, FeedPosition, FeedQuery,
    VisibleValue, feed, feed_with_cursor,
};
pub(crate) use garbage::SWEEP_BUDGET;
pub use garbage::{ExpiredPage, ExpiredQuery, StaleEntries, SweepProgress, expired_values};
pub(crate) use heads::with_narrow_bounds;
pub use heads::{
    BoundedKeys, Census, HEAD_BYTES_MAX, KeyCount, LARGE_VALUE_BYTES, Presence, Records,
    bounded_keys,
};
pub use inspect::{InspectedElement, InspectedVersion, Inspection, inspect};
pub use key_names::{Deadline, KeyName, NamesPage, NamesQuery, SweepPlan, Sweepable, key_names};
pub use list::{KeyPage, KeyQuery, ListItem, ListPage, ListQuery, Listed, conflicts, keys, list};
pub use live::LiveSize;
pub use machine::StateMachine;
pub use names::summarised_record;
pub use outgoing::Outgoing;
pub use prefetch::Prefetch;
pub use read::{
    FieldValue, LiveValue, MembersPage, MembersQuery, Value, counter, element, fields, load_record,
    members, read_record, size, value,
};
pub use redis::arrivals::{LateEntries, Turn};
pub use redis::cache::CacheState;
pub use redis::candidates::{Candidate, CandidatesPage, CandidatesQuery, candidates};
pub use redis::change::{Deletion, KeyChange};
pub use redis::deadlines::ExpireIf;
pub use redis::fields::view::FieldTtl;
pub use redis::fields::write::FieldTtlChange;
pub use redis::patch::Patch;
pub use redis::plain::PlainString;
pub(crate) use redis::update::whole_update;
pub use redis::update::{End, Intent, Keep, KeyUpdate, Life, Ttl};
pub use redis::view::{
    Contents, ElementRange, ElementValue, Gaps, KeyTime, KeyView, VisibleElement, expiry,
};
pub use scan::{ScanBatch, ScanCursor, ScanProgress, ScanQuery};
pub use slices::ScannedSlices;
pub use staging::{Bucket, Inbound, Queue, Staging, StagingLimits, StagingMode, Step, Unmerged};
pub(crate) use staging::{Reach, needs_of_repair};
pub use survey::TrimSurvey;
pub use wipe::ReplicaWipe;
pub use write_op::{Condition, Denied, Etag, IdempotencyKey, Write, WriteOp, Written};

/// The state of a partition, except its records.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct State {
    /// The cluster version whose rules apply. [`Command::Raise`] raises it, so that all replicas switch at the same log entry.
    pub cluster_version: u16,
    /// The term and index of the last applied log entry.
    pub last_applied: Position,
    /// The origin of this region's changes. `None` until the first leader has proposed it.
    pub origin: Option<Origin>,
    /// The changes that this region has.
    pub coverage: Coverage,
    /// Every later write gets a greater timestamp, like CockroachDB's closed timestamp.
    pub closed_timestamp: Timestamp,
    /// Merged records may already contain changes that `coverage` does not include yet. This vector includes them all.
    pub ahead: VersionVector,
    /// The change log of each origin.
    pub logs: BTreeMap<Origin, ChangeLog>,
    /// For other regions: all their changes with timestamps up to this one are here.
    pub complete_until: BTreeMap<RegionId, Timestamp>,
    /// The size of the live data. It is stored apart, and only where it [is kept](LiveSize::is_kept).
    #[serde(skip)]
    pub live: LiveSize,
    /// The state of a cache. Like [`State::live`], it is stored apart.
    #[serde(skip)]
    pub cache: CacheState,
    /// The scan that fills this region, if one has begun. It is stored apart, and only the state machine loads it.
    #[serde(skip)]
    pub scan: Option<ScanProgress>,
    /// What scans have brought beyond `coverage`. It is stored and loaded like [`State::scan`].
    #[serde(skip)]
    pub scanned: ScannedSlices,
    /// The batches that are not merged yet. It is stored apart. Readers load it only if the partition may be revealing.
    #[serde(skip)]
    pub staging: Staging,
}

impl State {
    /// Loads the state of a partition.
    pub fn load(partition: PartitionId, store: &(impl Read + ?Sized)) -> Result<Self, StoreError> {
        let state = Self::load_shown(partition, store)?;
        let live = LiveSize::load(partition, store)?;
        let cache = CacheState::load(partition, store)?;
        Ok(Self {
            live,
            cache,
            ..state
        })
    }

    /// Reads the state without `live` and `cache`. That is enough for [`State::shown`].
    pub(crate) fn load_shown(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let mut state = Self::load_main_row(partition, store)?;
        if !state.coverage.applied.includes(&state.ahead) {
            state.staging = Staging::load(partition, store)?;
        }
        Ok(state)
    }

    /// Reads the state without `staging`, `live` and `cache`, which take a lookup each.
    pub fn load_main_row(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let state = load(store, ColumnFamily::Meta, &names::state(partition))?;
        let state = state.unwrap_or_else(Self::empty);
        check_version(state.cluster_version)?;
        Ok(state)
    }

    /// The change log of an origin has the changes after this one.
    pub(crate) fn log_start(&self, origin: Origin) -> u64 {
        self.logs.get(&origin).map_or(0, |log| log.start)
    }

    /// The state of a partition without data.
    pub(crate) fn empty() -> Self {
        Self {
            cluster_version: FIRST_CLUSTER_VERSION,
            ..Self::default()
        }
    }

    /// Responses to writes with idempotency keys that had expired by then may be forgotten. Only this region needs them, but
    /// cluster version 1 keeps them until all regions have reached that time.
    fn responses_until(&self) -> Wall {
        let collected_at = self.coverage.collected_at;
        let until = if !Rule::ExpiryWithoutAllRegions.is_in(self.cluster_version) {
            collected_at
        } else {
            collected_at.max(self.closed_timestamp)
        };
        Wall(until.micros)
    }
}

/// Refuses the rules of a later release.
fn check_version(cluster_version: u16) -> Result<(), StoreError> {
    if cluster_version <= CLUSTER_VERSION {
        return Ok(());
    }
    Err(StoreError::Newer {
        what: "a partition".to_owned(),
        cause: CodingError::ClusterVersion {
            found: cluster_version,
        },
    })
}

/// The extent of the change log of one origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChangeLog {
    /// The last truncated change.
    pub start: u64,
    /// The size of the log, in bytes.
    pub bytes: u64,
}

/// Loads some leaves of a partition's digest.
pub fn load_digest(
    partition: PartitionId,
    leaves: &Range<u16>,
    store: &impl Read,
) -> Result<Tree, StoreError> {
    let mut digest = Tree::new();
    let leaves = names::leaves(partition, leaves);
    entries(store, ColumnFamily::Meta, &leaves, |name, sum: u128| {
        digest.add(names::leaf_of(name), sum);
        ControlFlow::Continue(())
    })?;
    Ok(digest)
}

/// What each replica of a partition stores, except its Raft log. The state comes last, so that an incomplete copy has none.
pub fn spans(partition: PartitionId, partitions: u16) -> Vec<(ColumnFamily, Span)> {
    let records = merge::partition_span(partition, partitions);
    let mut spans = vec![
        (ColumnFamily::Records, records),
        (ColumnFamily::Logs, names::all_changes(partition)),
        (ColumnFamily::Logs, names::all_staged(partition)),
    ];
    spans.extend(names::all_meta(partition).map(|span| (ColumnFamily::Meta, span)));
    spans
}

/// The rows that say how a replica stores its records, index their keys, and count their heads.
pub(crate) fn layout_spans(partition: PartitionId) -> [(ColumnFamily, Span); 3] {
    let one_row = |name: Vec<u8>| Span::prefix(&name).before(&[&name[..], &[0]].concat());
    let spans = [
        one_row(names::heads(partition)),
        Span::prefix(&names::key_index(partition)),
        one_row(names::census(partition)),
    ];
    spans.map(|span| (ColumnFamily::Meta, span))
}

/// Whether this row is the state of a partition, with which its snapshot ends.
pub fn is_state_row(partition: PartitionId, space: ColumnFamily, name: &[u8]) -> bool {
    space == ColumnFamily::Meta && name == names::state(partition)
}

/// The hash of a stored record, for the digest.
fn hash(name: &[u8], stored: &[u8]) -> u128 {
    let mut hash = Xxh3Default::new();
    hash.update(name);
    hash.update(stored);
    hash.digest128()
}

/// An entry of a change log. Its storage key contains its last change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct ChangeLogEntry {
    /// The change before its first one.
    after: u64,
    /// The changed records.
    keys: Vec<RecordKey>,
}

/// Visits the decoded records in a span of the store.
fn scan_records(
    store: &(impl Read + ?Sized),
    span: &Span,
    visit: impl FnMut(&[u8], Record) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    entries(store, ColumnFamily::Records, span, visit)
}

/// Visits all decoded values in a span of the store.
fn entries<T: serde::de::DeserializeOwned>(
    store: &(impl Read + ?Sized),
    space: ColumnFamily,
    span: &Span,
    visit: impl FnMut(&[u8], T) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    decoded(space, |visit| store.range(space, span, visit), visit)
}

/// Visits the decoded values that a scan finds.
fn decoded<T: serde::de::DeserializeOwned>(
    space: ColumnFamily,
    scan: impl FnOnce(Visit<'_>) -> Result<(), StoreError>,
    mut visit: impl FnMut(&[u8], T) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let mut damaged = Ok(());
    scan(
        &mut |name, stored| match decode_value(space, name, stored) {
            Ok(value) => visit(name, value),
            Err(error) => {
                damaged = Err(error);
                ControlFlow::Break(())
            }
        },
    )?;
    damaged
}
