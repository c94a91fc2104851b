//! What sending and merging ask of the data models. Copies of an expiry or a floor merge by the same rules in any kind of keyspace.
//!
//! A batch calls [`before_merge`], then [`merge_record`] for each record, and then [`after_merge`]. Within [`merge_record`], a model does
//! what the record entails for others, and calls [`RecordMerge::merge_and_store`], which asks [`merge_copies`] for the result.

use crate::model::element::is_stream_entry;
use crate::model::record::Record;
use crate::model::store::{Store, StoreError};
use crate::model::tables::{Definition, ItemKey};
use crate::{Coverage, Element, KeyspaceKind, PartitionId, Read, RecordKey, Wall};

use super::idempotency::KeyUses;
use super::migrate::Rule;
use super::partition::PartitionData;
use super::record_merge::{Merged, RecordMerge, for_each_writer};
use super::redis;
use super::redis::RedisKeys;
use super::redis::dependencies::KeyDependencies;
use super::redis::merging::BeforeMerge;
use super::redis::plain::PlainKey;
use super::redis::view::Gaps;
use super::tables::ItemDependencies;

/// The records that must precede others on their way to another region. It remembers which of them a batch has already.
#[derive(Debug)]
pub(super) enum Dependencies {
    None,
    Redis(KeyDependencies),
    Tables(ItemDependencies),
}

impl Dependencies {
    pub(super) fn new(partition: PartitionId) -> Self {
        match partition.kind() {
            KeyspaceKind::Http => Self::None,
            KeyspaceKind::Redis => Self::Redis(KeyDependencies::new(partition)),
            KeyspaceKind::Tables => Self::Tables(ItemDependencies::new(partition)),
        }
    }

    /// Says that the batch will get these records anyway.
    pub(super) fn announce(&mut self, keys: &[RecordKey]) {
        if let Self::Redis(redis) = self {
            redis.announce(keys);
        }
    }

    /// Whether the batch has this record already, if it exists, and does not need it again.
    pub(super) fn has_sent(&self, key: &RecordKey) -> bool {
        matches!(self, Self::Redis(redis) if redis.came_with_field(key))
    }

    /// What the batch needs before this record.
    pub(super) fn of(
        &mut self,
        key: &RecordKey,
        record: Option<&Record>,
        store: &(impl Read + ?Sized),
    ) -> Result<Vec<(RecordKey, Record)>, StoreError> {
        match self {
            Self::None => Ok(Vec::new()),
            Self::Redis(redis) => redis.of(key, store),
            Self::Tables(tables) => tables.of(key, record, store).map(Vec::from_iter),
        }
    }

    /// Like [`Self::of`], for the value of a plain key.
    pub(super) fn of_plain(
        &mut self,
        key: &RecordKey,
        plain: PlainKey,
    ) -> Option<(RecordKey, Record)> {
        match self {
            Self::Redis(redis) => redis.of_plain(key, plain),
            Self::None | Self::Tables(_) => None,
        }
    }
}

/// Whether a record may be in a batch only as one of the [`Dependencies`]. `is_last` says that no other record of its key follows.
pub(super) fn is_dependency(
    data: &PartitionData,
    (key, record): &(RecordKey, Option<Record>),
    is_last: bool,
) -> bool {
    let is_about_key = KeyDependencies::may_include(&key.element, data.state().cluster_version);
    let is_definition = data.id().kind() == KeyspaceKind::Tables
        && Definition::with_stream(key, record.as_ref()).is_some();

    is_about_key && !is_last || is_definition
}

/// The record without which anti-entropy must not repair this one: for an item the definition of its table, which may begin a stream.
pub(crate) fn prerequisite(key: &RecordKey) -> Option<RecordKey> {
    ItemKey::of_record(key).map(|(table, ..)| Definition::key(table))
}

/// Whether the merge of a record does more than store it, so that no outline can stand for it.
pub(crate) fn has_side_effects(key: &RecordKey, record: &Record) -> bool {
    key.element.is_about_life()
        || matches!(key.element, Element::IdempotencyKey(_))
        || Definition::with_stream(key, Some(record)).is_some()
}

/// Notes what clients see before these records are merged.
pub(super) fn before_merge(
    data: &mut PartitionData,
    records: &[(RecordKey, Option<Record>)],
    store: &impl Read,
) -> Result<BeforeMerge, StoreError> {
    RedisKeys::new(data).before_merge(records, store)
}

/// Merges one record, together with all that it entails. `is_last` says that no other record of its key follows.
pub(super) fn merge_record(
    data: &mut PartitionData,
    record: &(RecordKey, Option<Record>),
    is_last: bool,
    merging: &mut RecordMerge<'_>,
    store: &mut impl Store,
) -> Result<Merged, StoreError> {
    let (key, theirs) = record;
    if is_dropped(data, key, store)? {
        // The sender ignores our record, too. So a tombstone that stayed here would keep the regions different.
        data.replace(key, None, Wall(0), store)?;
        return Ok(Merged::default());
    }

    match data.id().kind() {
        KeyspaceKind::Http => {
            // A torn relay may pass on a removal ahead of its change. Values are left out: a client's context may name a version that
            // has not arrived, and that tears nothing.
            let cluster_version = data.state().cluster_version;
            if Rule::EarlyHttpRemovals.is_in(cluster_version)
                && key.element != Element::Value
                && let Some(theirs) = theirs
            {
                for_each_writer(cluster_version, theirs, |dot| data.show_early([dot]));
            }

            let merged = merging.merge_and_store(data, key, theirs.clone(), store)?;
            if let Element::IdempotencyKey(_) = key.element {
                KeyUses::new(data).undo_duplicates(key, store)?;
            }
            Ok(merged)
        }
        KeyspaceKind::Tables => merging.merge_and_store(data, key, theirs.clone(), store),
        KeyspaceKind::Redis => RedisKeys::new(data).merge_element(record, is_last, merging, store),
    }
}

/// Returns the keys that the change feed must send again, because they look different without a change of their own.
pub(super) fn after_merge(
    data: &mut PartitionData,
    before: BeforeMerge,
    merging: &mut RecordMerge<'_>,
    store: &impl Read,
) -> Result<Vec<RecordKey>, StoreError> {
    RedisKeys::new(data).after_merge(before, &mut merging.changed, store)
}

/// What two copies of a record merge into. Each comes with the changes that its region has.
pub(super) fn merge_copies(
    data: &PartitionData,
    element: &Element,
    (ours, us): (Option<Record>, &Coverage),
    (theirs, them): (Option<Record>, &Coverage),
) -> Option<Record> {
    redis::merging::merge_copies(data.state(), element, (ours, us), (theirs, them))
}

/// Whether this is a client's value, so that it counts as a conflict if one version overwrites a concurrent one.
pub(super) fn can_conflict(data: &PartitionData, element: &Element) -> bool {
    match data.id().kind() {
        KeyspaceKind::Http | KeyspaceKind::Redis => *element == Element::Value,
        KeyspaceKind::Tables => matches!(element, Element::TableItem(_)),
    }
}

/// Whether a record is gone for good without a tombstone of its own, like an item of a dropped table.
pub(super) fn is_dropped(
    data: &PartitionData,
    key: &RecordKey,
    store: &impl Read,
) -> Result<bool, StoreError> {
    data.tables().is_dropped(data.id(), key, store)
}

/// Whether the leader needs to know which records a merge has changed.
pub(super) fn reports_changes(data: &PartitionData) -> bool {
    data.id().kind() == KeyspaceKind::Redis
}

/// The changes without which some merged records stay hidden. When they differ, any key may look different.
pub(super) fn awaited_changes(data: &PartitionData) -> Gaps {
    Gaps::of(data.id(), data.state())
}

/// Whether a record may be hidden like that: the key of a cache, or the entry of a stream.
pub(super) fn may_await_changes(data: &PartitionData, key: &RecordKey) -> bool {
    let may_be_cache = data.id().own_place().is_some();
    may_be_cache || matches!(&key.element, Element::Item(at) if is_stream_entry(at))
}
