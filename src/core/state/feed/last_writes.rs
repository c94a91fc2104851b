//! What a partition had just before a flush or the deletion of a table. Since cluster version 12.
//!
//! The feed has no history, so its reader never gets a value that is deleted before the next poll. A bulk deletion therefore leaves a
//! *mark* in the region that applies it, with the version vector that a backup must have to undo it. For a minute, it also keeps the
//! values that have changed in its last seconds, with which an older state suffices.
//!
//! The values are stored as a response, so a sweep deletes them. Erasures and purges [delete them at once](erase_values).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::databases::{client_key, is_internal};
use crate::model::deletion_log::{DeletionLog, Entry, Scope, is_flushes_key};
use crate::model::store::{ColumnFamily, Span, Store, StoreError, load, save};
use crate::state::index::names_in;
use crate::state::names;
use crate::state::partition::PartitionData;
use crate::state::redis::view::latest;
use crate::{
    Element, Feature, PartitionId, Read, RecordKey, Timestamp, VersionVector, Wall, Write, WriteOp,
};

use super::VisibleValue;
use super::recent::RecentChanges;

/// How long the values are kept, in microseconds. A follower has that long to find another node, or to wait for a leader.
const KEPT_MICROS: u64 = 60_000_000;
/// How many marks a partition has. Its [logs of deletions](crate::deletion_log) have fewer entries.
const MARKS_MAX: usize = 64;
/// How far the time of a table's mark may be from that in the log of deleted tables. One is a timestamp, and the other is by the clock.
const DISTANCE_MAX_MS: u64 = 10_000;
/// The upper half of the idempotency keys of kept values. The lower half is the time at which they expire.
const VALUES_TAG: u64 = u64::from_be_bytes(*b"lastvals");

/// Asks for the mark of a bulk deletion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastWritesQuery {
    /// What it has deleted.
    pub scope: Scope,
    /// Which of the deletions with that scope.
    pub choice: MarkChoice,
    /// Whether the answer has the kept values.
    pub wants_values: bool,
}

/// Tells deletions with the same scope apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MarkChoice {
    /// The one that the partition's log of deletions has with this time, in milliseconds since 1970.
    Logged(u64),
    /// That of this generation of a table. Only the deciding partition has a log of deleted tables.
    Generation(u64),
}

/// What a partition knows about the time just before a bulk deletion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastWrites {
    /// The generation of a deleted table.
    pub generation: Option<u64>,
    /// A state with these changes, and then `values`, has all that the deletion found when it began.
    pub needs: VersionVector,
    /// The values that have changed last, if they were asked for and are still kept.
    pub values: Option<LastValues>,
    /// Whether nothing is left to delete.
    pub is_finished: bool,
    /// Whether a flush has also deleted what clients wrote while it ran.
    pub has_deleted_later_writes: bool,
}

/// The values of the records that had changed last.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LastValues {
    /// In a Redis keyspace: the items of a page of the feed.
    Keys(Vec<(RecordKey, VisibleValue)>),
    /// The definition of a table, and its items.
    Items(Vec<LastItem>),
}

/// A stored definition or item. Each region drops a table by itself, so their last items may differ.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastItem {
    /// Of two versions of an item, the later one counts.
    pub timestamp: Timestamp,
    /// Its record.
    pub key: RecordKey,
    /// `None` if it was deleted.
    pub value: Option<Bytes>,
}

/// A bulk deletion, as this region has applied it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mark {
    scope: Scope,
    began_ms: u64,
    generation: Option<u64>,
    /// The last changes within the scope before the deletion.
    needs: VersionVector,
    /// When the kept values expire, and the changes that their reader needs instead of `needs`.
    kept: Option<(Wall, VersionVector)>,
    /// All changes up to the latest page of a flush.
    progress: VersionVector,
    is_finished: bool,
    has_deleted_later_writes: bool,
}

/// The marks of a partition, the oldest first.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::state) struct Marks(Vec<Mark>);

/// What a bulk deletion finds when it begins.
pub(in crate::state) struct Beginning {
    pub(in crate::state) scope: Scope,
    pub(in crate::state) began_ms: u64,
    pub(in crate::state) generation: Option<u64>,
    /// See [`RecentChanges::needs`].
    pub(in crate::state) needs: VersionVector,
    /// The recent values, with the changes that their reader needs.
    pub(in crate::state) kept: Option<(LastValues, VersionVector)>,
}

/// A log entry with pages of flushes, while it is applied.
pub(in crate::state) struct FlushPages {
    marks: Marks,
    /// The entries that it adds to the log of flushes, or changes there.
    entries: Vec<Entry>,
}

impl Marks {
    pub(in crate::state) fn load(
        partition: PartitionId,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        let marks = load(store, ColumnFamily::Meta, &names::deletion_marks(partition))?;
        Ok(marks.unwrap_or_default())
    }

    pub(in crate::state) fn save(&self, partition: PartitionId, store: &mut impl Store) {
        let name = names::deletion_marks(partition);
        save(store, ColumnFamily::Meta, name, self);
    }

    /// Where the search for recent changes ends. Without it, frequent flushes would keep the same changes again and again.
    pub(in crate::state) fn floor(&self, scope: &Scope) -> VersionVector {
        let last = self.0.iter().rfind(|mark| mark.scope == *scope);
        last.map(|mark| mark.needs.clone()).unwrap_or_default()
    }

    /// Adds the mark of a deletion, and stores its values.
    pub(in crate::state) fn add(
        &mut self,
        beginning: Beginning,
        data: &mut PartitionData,
        store: &mut impl Store,
    ) {
        let kept = beginning.kept.map(|(values, since)| {
            let until = self.next_expiry(data);
            let id = values_id(until);

            // With a place, a growth copies the row to one child instead of all. No child reads it.
            data.index_response(until, id, Some(0), store);
            let name = names::idempotency(data.id(), id);
            save(store, ColumnFamily::Meta, name, &values);
            (until, since)
        });

        self.0.push(Mark {
            scope: beginning.scope,
            began_ms: beginning.began_ms,
            generation: beginning.generation,
            needs: beginning.needs,
            kept,
            progress: VersionVector::default(),
            is_finished: true,
            has_deleted_later_writes: false,
        });
        let excess = self.0.len().saturating_sub(MARKS_MAX);
        self.0.drain(..excess);
    }

    /// When values expire that are kept now. The time also names their row, so no two marks may share it.
    fn next_expiry(&self, data: &PartitionData) -> Wall {
        let now = data.state().closed_timestamp.micros;
        let taken = self.0.iter().filter_map(|mark| mark.kept.as_ref());
        let free = taken.map(|(until, _)| until.0.saturating_add(1));

        Wall(free.fold(now.saturating_add(KEPT_MICROS), u64::max))
    }

    fn of_flush(&mut self, entry: &Entry) -> Option<&mut Mark> {
        let mut marks = self.0.iter_mut();
        marks.rfind(|mark| mark.scope == entry.scope && mark.began_ms == entry.began_ms)
    }

    fn find(&self, scope: &Scope, choice: MarkChoice) -> Option<&Mark> {
        let mut alike = self.0.iter().filter(|mark| mark.scope == *scope);
        match (choice, scope) {
            (MarkChoice::Generation(wanted), _) => alike.rfind(|it| it.generation == Some(wanted)),
            (MarkChoice::Logged(began_ms), Scope::AllDatabases | Scope::Database(_)) => {
                alike.rfind(|it| it.began_ms == began_ms)
            }
            (MarkChoice::Logged(began_ms), Scope::Table(_)) => {
                let distance = |mark: &&Mark| mark.began_ms.abs_diff(began_ms);
                let near = alike.filter(|it| distance(it) <= DISTANCE_MAX_MS);
                near.min_by_key(distance)
            }
        }
    }
}

impl FlushPages {
    /// Call it before the writes of a log entry are applied. If a flush begins with them, it keeps the recent values.
    pub(in crate::state) fn begin(
        data: &mut PartitionData,
        writes: &[Write],
        now: Wall,
        store: &mut impl Store,
    ) -> Result<Option<Self>, StoreError> {
        let written = writes.iter().find_map(written_flush_log);
        let has_feature = Feature::FlushVectors.is_in(data.state().cluster_version);
        let Some((key, written)) = written.filter(|_| has_feature) else {
            return Ok(None);
        };

        let stored = latest(data.id().records(), key, Element::Value, store)?;
        let stored = stored.and_then(|version| version.value);
        let earlier = decode_log(&stored.unwrap_or_default())?;
        let mut entries = decode_log(written)?;
        entries.retain(|entry| !earlier.contains(entry));

        let mut marks = Marks::load(data.id(), store)?;
        for entry in &entries {
            let is_same = |it: &Entry| it.scope == entry.scope && it.began_ms == entry.began_ms;

            if !earlier.iter().any(is_same) {
                let beginning = beginning_of(entry, &marks, data, now, store)?;
                marks.add(beginning, data, store);
            } else if let Some(mark) = marks.of_flush(entry)
                && !mark.has_deleted_later_writes
            {
                mark.has_deleted_later_writes = has_writes_since_page(mark, data, now, store)?;
            }

            // A flush deletes the keys that are written until its last page, even those that it has passed.
            let is_written = |it: &Write| is_in(&entry.scope, &it.key) && !it.op.frees_space();
            if let Some(mark) = marks.of_flush(entry) {
                mark.is_finished = entry.is_finished;
                mark.has_deleted_later_writes |=
                    !entry.is_finished && writes.iter().any(is_written);
            }
        }
        Ok(Some(Self { marks, entries }))
    }

    /// Call it when the writes are in the change log.
    pub(in crate::state) fn end(mut self, data: &PartitionData, store: &mut impl Store) {
        for entry in &self.entries {
            if let Some(mark) = self.marks.of_flush(entry) {
                mark.progress.clone_from(&data.state().coverage.applied);
            }
        }
        self.marks.save(data.id(), store);
    }
}

/// Answers a query. `None` if the partition has no such mark: the deletion has not arrived, or is older than all marks.
pub(in crate::state) fn find(
    partition: PartitionId,
    query: &LastWritesQuery,
    store: &impl Read,
) -> Result<Option<LastWrites>, StoreError> {
    let marks = Marks::load(partition, store)?;
    let Some(mark) = marks.find(&query.scope, query.choice) else {
        return Ok(None);
    };

    let mut found = LastWrites {
        generation: mark.generation,
        needs: mark.needs.clone(),
        values: None,
        is_finished: mark.is_finished,
        has_deleted_later_writes: mark.has_deleted_later_writes,
    };
    if let Some((until, since)) = mark.kept.as_ref().filter(|_| query.wants_values) {
        let name = names::idempotency(partition, values_id(*until));
        found.values = load(store, ColumnFamily::Meta, &name)?;
        if found.values.is_some() {
            found.needs.clone_from(since);
        }
    }
    Ok(Some(found))
}

/// Deletes all kept values, including those that a growth has copied from the parent.
pub(in crate::state) fn erase_values(
    data: &mut PartitionData,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    let rows = Span {
        from: names::idempotency(data.id(), values_id(Wall(0))),
        to: Some(names::idempotency(data.id(), values_id(Wall(u64::MAX)))),
    };

    for name in names_in(ColumnFamily::Meta, &rows, usize::MAX, store)? {
        let until = name.last_chunk().copied().map_or(0, u64::from_be_bytes);
        data.forget_response(names::id_of(&name), Wall(until), store);
    }
    Ok(())
}

fn beginning_of(
    entry: &Entry,
    marks: &Marks,
    data: &PartitionData,
    now: Wall,
    store: &impl Read,
) -> Result<Beginning, StoreError> {
    let is_flushed = |record: &RecordKey| is_in(&entry.scope, &record.key);
    let recent = RecentChanges::read(data, &marks.floor(&entry.scope), is_flushed, store)?;
    let needs = recent.needs.clone();
    let (items, since) = recent.feed_items(data, now, store)?;

    Ok(Beginning {
        scope: entry.scope.clone(),
        began_ms: entry.began_ms,
        generation: None,
        needs,
        kept: (!items.is_empty()).then_some((LastValues::Keys(items), since)),
    })
}

/// Whether a client may have written something since the previous page of a flush.
fn has_writes_since_page(
    mark: &Mark,
    data: &PartitionData,
    now: Wall,
    store: &impl Read,
) -> Result<bool, StoreError> {
    let is_flushed = |record: &RecordKey| is_in(&mark.scope, &record.key);
    let recent = RecentChanges::read(data, &mark.progress, is_flushed, store)?;
    let (items, since) = recent.feed_items(data, now, store)?;

    // Sweeps and the slices of large removals change records, too, but only delete.
    let has_value = items.iter().any(|(_, it)| *it != VisibleValue::Nothing);
    Ok(has_value || !mark.progress.includes(&since))
}

/// The key and the new value of a log of flushes, if this is its write.
fn written_flush_log(write: &Write) -> Option<(&Bytes, &Bytes)> {
    if is_flushes_key(&write.key)
        && let WriteOp::CausalUpdate(update, _) = &write.op
    {
        let (_, value) = update.elements.put.first()?;
        return Some((&write.key, value));
    }
    None
}

fn decode_log(stored: &[u8]) -> Result<Vec<Entry>, StoreError> {
    let log = DeletionLog::decode(stored).map_err(|cause| StoreError::Newer {
        what: "the log of flushes".to_owned(),
        cause,
    })?;
    Ok(log.0)
}

/// Whether a flush deletes a stored key.
fn is_in(scope: &Scope, stored: &Bytes) -> bool {
    match scope {
        Scope::AllDatabases => !is_internal(stored),
        Scope::Database(database) => client_key(stored).0 == *database,
        Scope::Table(_) => false,
    }
}

fn values_id(until: Wall) -> u128 {
    (u128::from(VALUES_TAG) << 64) | u128::from(until.0)
}
