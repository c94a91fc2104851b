//! The replicated state machine of one partition in one region.
//!
//! [`StateMachine::apply`] is a pure function of the state and the command: no clock, no randomness, no configuration.
//! So replicas that have applied the same log have equal state.

mod audit;
mod batch;
mod clears;
mod collect;
mod command;
mod contention;
mod edit;
mod erasure;
mod estimate;
mod feed;
mod garbage;
pub mod growth;
mod heads;
mod index;
mod inspect;
mod key_names;
mod legacy;
mod list;
mod live;
mod merge;
mod names;
mod outgoing;
mod overwrite;
mod prefetch;
pub mod ranges;
mod read;
mod redis;
mod scan;
mod slices;
mod staging;
mod survey;
mod sweep;
pub mod tables;
#[cfg(test)]
mod tests;
mod walk;
mod write;
mod write_op;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_consensus::Position;
use xxhash_rust::xxh3::Xxh3Default;

use crate::model::codec::CodingError;
use crate::model::digest::{DIGEST_LEAVES, Tree};
use crate::model::store::{
    ColumnFamily, Span, Store, StoreError, Visit, decode_value, encode_value, load, save,
};
use crate::{
    CLUSTER_VERSION, Coverage, Dot, Element, FIRST_CLUSTER_VERSION, Feature, KeyspaceKind, Origin,
    PartitionId, Read, Record, RecordKey, RegionId, Timestamp, Token, VersionVector, Wall,
};

use garbage::GarbageIndexes;
use growth::{Journal, RowKey};
use heads::{Converted, RecordWriter};
use key_names::stored_deadlines;
use live::{live_bytes, stored_live_bytes};
use merge::Arrival;
use sweep::{SweptMembers, sweep_cost};
use tables::Derivations;

pub use crate::model::element::KeyType;
pub use crate::model::element::STREAM_POSITION_BYTES;
pub use crate::model::element::group_record;
pub use crate::model::element::is_stream_entry;
pub use audit::{AuditCursor, audit, audit_step};
pub(crate) use batch::BATCH_BYTES_MAX;
pub use batch::{ChangesQuery, LogPosition, PageQuery, Part};
pub use collect::{ExpiredPage, ExpiredQuery, expired_values};
pub(crate) use command::size_of_records;
pub(crate) use command::with_clears;
pub use command::{Command, ReplicationBatch, Reply, Rules};
pub use contention::{Claim, Collision, CollisionKind};
pub use edit::Edit;
pub use erasure::Erasure;
pub use estimate::{Size, estimate_size};
pub use feed::{
    CursorQuery, FeedAnswer, FeedCursor, FeedExpiry, FeedPage, FeedPosition, FeedQuery,
    VisibleValue, feed, feed_with_cursor,
};
pub use heads::{Census, HEAD_BYTES_MAX, KeyCount, LARGE_VALUE_BYTES, Presence, Records};
pub use inspect::{InspectedElement, InspectedVersion, Inspection, inspect};
pub use key_names::{Deadline, KeyName, NamesPage, NamesQuery, SweepPlan, Sweepable, key_names};
pub use legacy::{LeafRecords, leaf_records};
pub use list::{KeyPage, KeyQuery, ListItem, ListPage, ListQuery, Listed, conflicts, keys, list};
pub use live::LiveSize;
pub use names::summarised_record;
pub use outgoing::Outgoing;
pub use prefetch::Prefetch;
pub use read::{
    FieldValue, LiveValue, MembersPage, MembersQuery, Value, counter, element, fields, load_record,
    members, read_record, size, value,
};
pub use redis::cache::CacheState;
pub use redis::candidates::{Candidate, CandidatesPage, CandidatesQuery, candidates};
pub use redis::change::{Deletion, KeyChange};
pub use redis::deadlines::ExpireIf;
pub use redis::fields::view::FieldTtl;
pub use redis::fields::write::FieldTtlChange;
pub(crate) use redis::update::whole_update;
pub use redis::update::{End, Intent, Keep, KeyUpdate, Life, Ttl};
pub use redis::view::{
    Contents, ElementRange, ElementValue, Gaps, KeyTime, KeyView, VisibleElement, expiry,
};
pub use scan::{ScanBatch, ScanCursor, ScanProgress, ScanQuery};
pub use slices::ScannedSlices;
pub(crate) use staging::needs_of_repair;
pub use staging::{Inbound, Queue, Staging, StagingLimits, StagingMode, Step};
pub use survey::TrimSurvey;
pub(crate) use sweep::SWEEP_BUDGET;
pub use sweep::SweepProgress;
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
        let mut state = Self::load_main_row(partition, store)?;
        if !state.coverage.applied.includes(&state.ahead) {
            state.staging = Staging::load(partition, store)?;
        }

        let live = LiveSize::load(partition, store)?;
        let cache = CacheState::load(partition, store)?;
        Ok(Self {
            live,
            cache,
            ..state
        })
    }

    /// Reads the state without `staging`, `live` and `cache`, which take a lookup each.
    fn load_main_row(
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
        let until = if !Feature::ExpiryWithoutAllRegions.is_in(self.cluster_version) {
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

/// The state machine. Records are in a store; this keeps what every command needs.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct StateMachine {
    partition: PartitionId,
    partitions: u16,
    state: State,
    digest: Tree,
    /// Leaves of the digest that must be saved, with repetitions.
    changed_leaves: Vec<u16>,
    garbage: GarbageIndexes,
    swept: Option<SweptMembers>,
    progress: SweepProgress,
    written_bytes: u64,
    derivations: Derivations,
    has_transactions: bool,
    short_stream: Option<tables::ShortStream>,
    /// Whether the current command copies rows of a parent.
    is_importing: bool,
    /// How the current command receives batches.
    staging_mode: Option<StagingMode>,
    journal: Journal,
    /// What one step of a table's rebuild or purge spends.
    rebuild_budget: usize,
    /// The most counters of a Redis key that its deletion resets at once.
    resets_max: usize,
    /// The row layout, which may differ between replicas; see [`heads`].
    converted: Converted,
    head_bytes_max: usize,
    has_summaries: bool,
}

impl StateMachine {
    /// Loads a partition, of `partitions` in its keyspace.
    pub fn open(
        partition: PartitionId,
        partitions: u16,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            partition,
            partitions: partition.range(partitions).1,
            state: State {
                scan: ScanProgress::load(partition, store)?,
                scanned: ScannedSlices::load(partition, store)?,
                staging: Staging::load_with_parts(partition, store)?,
                ..State::load(partition, store)?
            },
            written_bytes: 0,
            digest: load_digest(partition, &(0..DIGEST_LEAVES), store)?,
            changed_leaves: Vec::new(),
            garbage: GarbageIndexes::load(partition, store)?,
            swept: None,
            derivations: Derivations::default(),
            has_transactions: !tables::open_transactions(partition, store)?.is_empty(),
            is_importing: false,
            staging_mode: None,
            short_stream: None,
            journal: Journal::load(partition, store)?,
            rebuild_budget: SWEEP_BUDGET,
            resets_max: SWEEP_BUDGET,
            progress: SweepProgress::default(),
            converted: Converted::load(partition, store)?,
            head_bytes_max: HEAD_BYTES_MAX,
            has_summaries: load(store, ColumnFamily::Meta, &names::has_summaries(partition))?
                .unwrap_or(false),
        })
    }

    /// Replaces [`HEAD_BYTES_MAX`], which changes no result.
    pub fn limit_heads(&mut self, bytes_max: usize) {
        self.head_bytes_max = bytes_max;
    }

    /// Lets tests rebuild and purge tables in steps of this many items. All replicas need the same number.
    pub fn limit_rebuilds(&mut self, items: usize) {
        self.rebuild_budget = items;
    }

    /// Lets tests treat a key with more counters than this as a large one when it is deleted. All replicas need the same number.
    pub fn limit_resets(&mut self, counters: usize) {
        self.resets_max = counters;
    }

    /// Whether [`StateMachine::convert`] has something to do.
    pub fn is_converting(&self) -> bool {
        self.partition.kind() == KeyspaceKind::Redis
            && Feature::HeadRows.is_in(self.state.cluster_version)
            && self.converted != Converted::All
    }

    /// Converts about this many more records to head rows. Each replica does this at its own pace, since it changes no result.
    pub fn convert(&mut self, records: usize, rows: &mut impl Store) -> Result<(), StoreError> {
        if self.is_converting() {
            self.converted = self.writer(rows).convert(records)?;
        }
        Ok(())
    }

    fn writer<'a>(&self, rows: &'a mut dyn Store) -> RecordWriter<'a> {
        RecordWriter::new(
            self.partition,
            rows,
            self.converted.clone(),
            self.head_bytes_max,
        )
        .with_summaries(self.has_summaries)
    }

    /// When [`Command::Sweep`] has something to do: once [`Coverage::collected_at`] has reached this time. `None` if there
    /// is no garbage.
    pub fn garbage_at(&self) -> Option<Wall> {
        if self.state.cache.is_emptying() {
            return Some(Wall(0));
        }
        self.garbage.due_at(self.state.responses_until())
    }

    /// The earliest expiry of any Redis key or item.
    pub fn earliest_expiry(&self) -> Option<Wall> {
        self.garbage.deadlines.first().map(names::time_of)
    }

    /// How the sweeps keep up with the writes.
    pub fn sweep_progress(&self) -> SweepProgress {
        self.progress
    }

    /// The approximate size of what clients have written since the partition was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The state, except the records.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The hash tree over all records.
    pub fn digest(&self) -> &Tree {
        &self.digest
    }

    /// Applies the next log entry. Call [`StateMachine::save`] before the store's changes are committed.
    pub fn apply(
        &mut self,
        at: Position,
        command: &Command,
        rows: &mut impl Store,
    ) -> Result<Reply, StoreError> {
        let mut store = self.writer(rows);
        let reply = self.execute(command, &mut store)?;
        store.finish()?;
        if let Command::Raise { .. } = command {
            // An empty partition is done at once.
            self.convert(0, rows)?;
        }
        self.state.last_applied = at;
        Ok(reply)
    }

    fn execute(
        &mut self,
        command: &Command,
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        let reply = match command {
            Command::StartIncarnation { origin } => {
                // Two leaders may both have proposed one.
                if self.state.origin.is_none_or(|own| own < *origin) {
                    if self.state.origin.replace(*origin).is_some() {
                        self.forget_ancestors(store)?;
                    }
                    let own = BTreeMap::from([(origin.region, origin.incarnation)]);
                    self.merge_incarnations(&own, store);
                    self.roll_shards(store)?;
                }
                Reply::Done
            }
            Command::Write {
                clock,
                rules,
                writes,
            } => {
                self.written_bytes += command.size_hint() as u64;
                Reply::Written(self.apply_writes(*clock, rules, writes, store)?)
            }
            Command::Merge { page, rules } => self.merge_page(page, &[], rules, store)?,
            Command::Receive {
                inbound,
                rules,
                limits,
            } => self.receive(inbound, rules, *limits, store)?,
            Command::Repair {
                records,
                sender,
                rules,
            } => {
                let (records, changed) =
                    self.merge_records(records, sender, rules, Arrival::Repair, store)?;
                Reply::Repaired { records, changed }
            }
            Command::Adopt(peer) => self.adopt(peer, store)?,
            Command::Empty { origin, sender } => self.begin_emptying(*origin, sender, store),
            Command::Collect { .. } if self.state.cache.is_emptying() => Reply::Done,
            Command::Collect { collected, at } => {
                self.collect(collected, *at);
                Reply::Done
            }
            Command::Journal { epoch, after } => {
                self.keep_journal(*epoch, *after, store);
                Reply::Done
            }
            Command::Import(page) => {
                self.import(page, store)?;
                Reply::Done
            }
            Command::Reach(watermark) => {
                self.reach(watermark);
                Reply::Done
            }
            Command::NoteTime(now) => {
                save(store, ColumnFamily::Meta, names::time(self.partition), now);
                Reply::Done
            }
            Command::Sweep => {
                self.sweep(store)?;
                Reply::Done
            }
            Command::TruncateLog { origin, upto } => {
                self.truncate_log(*origin, *upto, store)?;
                Reply::Done
            }
            Command::Incarnations(incarnations) => {
                self.learn_incarnations(incarnations, store);
                Reply::Done
            }
            Command::Raise { cluster_version } => {
                check_version(*cluster_version)?;
                self.state.cluster_version = self.state.cluster_version.max(*cluster_version);
                Reply::Done
            }
        };

        // During an upgrade, staged batches may wait for changes that come by the old protocol.
        if matches!(command, Command::Merge { .. } | Command::Adopt(_))
            && self.state.staging.bytes() > 0
        {
            self.request_step();
            self.save_staging(store);
        }

        self.drop_overtaken_parts(store)?;
        self.derivations.flush(self.partition, store);
        self.garbage.refill(store)?;
        Ok(reply)
    }

    /// Skips a log entry without a command.
    pub fn skip(&mut self, at: Position) {
        self.state.last_applied = at;
    }

    /// Saves the state and the changed leaves of the digest. Each command saves its records itself.
    pub fn save(&mut self, store: &mut impl Store) {
        let name = names::state(self.partition);
        save(store, ColumnFamily::Meta, name, &self.state);
        self.save_cache_state(store);
        self.save_journal(store);
        if !self.changed_leaves.is_empty() {
            self.state.live.save(self.partition, store);
        }
        self.changed_leaves.sort_unstable();
        self.changed_leaves.dedup();
        for leaf in std::mem::take(&mut self.changed_leaves) {
            let sum = self.digest.leaf(leaf);
            let name = names::leaf(self.partition, leaf);
            if sum == 0 {
                store.set(ColumnFamily::Meta, name, None);
            } else {
                save(store, ColumnFamily::Meta, name, &sum);
            }
        }
    }

    fn load(&self, key: &RecordKey, store: &impl Read) -> Result<Option<Record>, StoreError> {
        load_record(self.partition.records(), key, store)
    }

    /// Replaces a record, and updates the digest, the size, the list of garbage and the derived rows. Returns whether it changed.
    fn replace(
        &mut self,
        key: &RecordKey,
        record: Option<&Record>,
        written: Wall,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        let name = key.stored(self.partition.records());
        let before = store.get(ColumnFamily::Records, &name)?;
        let after = record.map(|record| encode_value(ColumnFamily::Records, &name, record));
        let derived_from = (self.partition.kind() == KeyspaceKind::Tables).then(|| before.clone());
        let row = RowChange {
            name,
            before,
            after,
        };
        let has_changed = self.replace_stored(key, row, record, written, store);
        if let Some(before) = derived_from.filter(|_| has_changed) {
            self.derive(key, before.as_ref(), record, store)?;
        }
        Ok(has_changed)
    }

    /// Like [`StateMachine::replace`], with the stored forms already at hand. It derives no rows.
    fn replace_stored(
        &mut self,
        key: &RecordKey,
        row: RowChange,
        record: Option<&Record>,
        written: Wall,
        store: &mut impl Store,
    ) -> bool {
        let (name, before, after) = (row.name, row.before, row.after);
        if before == after {
            return false;
        }
        let leaf = Token::of(&key.key).leaf_index(self.partitions, DIGEST_LEAVES);
        let hash = |stored: &Option<Bytes>| stored.as_ref().map_or(0, |stored| hash(&name, stored));
        self.digest
            .add(leaf, hash(&after).wrapping_sub(hash(&before)));
        self.changed_leaves.push(leaf);
        if LiveSize::is_kept(self.partition) {
            let stored = before.as_ref();
            self.state.live.replace(
                stored.map_or(0, |stored| stored_live_bytes(key, &name, stored)),
                record.map_or(0, |record| live_bytes(key, record)),
            );
        }
        self.progress.written += sweep_cost(&key.element, after.as_ref().map_or(0, Bytes::len));
        self.delete_summary(key, &name, before.as_ref(), store);
        if key.element == Element::Expiry {
            let old = stored_deadlines(&name, before.as_ref());
            let new = stored_deadlines(&name, after.as_ref());
            for &at in old.iter().filter(|at| !new.contains(at)) {
                let entry = names::deadline(self.partition, at, &key.key);
                self.garbage.deadlines.remove(entry, store);
            }
            for &at in new.iter().filter(|at| !old.contains(at)) {
                let entry = names::deadline(self.partition, at, &key.key);
                self.garbage.deadlines.add(entry, store);
            }
        }
        if let Element::FieldDeadline(field) = &key.element {
            // Damage is left for the next reader to find.
            let before = before.and_then(|it| decode_value(ColumnFamily::Records, &name, &it).ok());
            self.index_field_deadlines(&key.key, field, [before.as_ref(), record], store);
        }
        if let Some(at) = record.and_then(|record| record.garbage_at(written)) {
            let entry = names::garbage(self.partition, at, &name);
            self.garbage.records.add(entry, store);
            self.count_garbage(&name);
        }
        self.add_to_journal(|| RowKey::Record(key.clone()), store);
        store.set(ColumnFamily::Records, name, after);
        true
    }

    /// Appends an entry to the change log of an origin.
    fn append_change(
        &mut self,
        origin: Origin,
        entry: &ChangeLogEntry,
        upto: u64,
        store: &mut impl Store,
    ) {
        let name = names::change(self.partition, origin, upto);
        let stored = encode_value(ColumnFamily::Logs, &name, entry);
        self.state.logs.entry(origin).or_default().bytes += stored.len() as u64;
        store.set(ColumnFamily::Logs, name, Some(stored));
        self.state.coverage.applied.add(Dot {
            origin,
            number: upto,
        });
    }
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

/// The hash of a stored record, for the digest.
fn hash(name: &[u8], stored: &[u8]) -> u128 {
    let mut hash = Xxh3Default::new();
    hash.update(name);
    hash.update(stored);
    hash.digest128()
}

/// The name of a record, and its stored value before and after a change.
struct RowChange {
    name: Vec<u8>,
    before: Option<Bytes>,
    after: Option<Bytes>,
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
