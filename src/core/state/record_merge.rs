//! Merges single records of another region, in the way that all data models share, and notes what clients may see of that.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::model::provenance::Rank;
use crate::model::record::{Conflict, Record, Version};
use crate::model::store::{Store, StoreError};
use crate::{Coverage, Dot, Element, RecordKey, RegionId, Wall};

use super::contention::{collision_between, collision_of};
use super::migrate::Rule;
use super::partition::PartitionData;
use super::read::{read_record, without_cleared};
use super::redis::arrivals::Arrivals;
use super::{ChangeLogEntry, Collision, Reply, Rules, data_model};

/// How records have come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    /// In the order of a change log. All others may be older than the local ones, and change nothing.
    Log,
    /// From anti-entropy, or as a clear that a page repeats.
    Repair,
    /// From a scan, or from a log that a scan has overtaken.
    Scan,
    /// From a scan whose batches were staged.
    StagedScan,
}

/// What the merge of a record has done.
#[derive(Clone, Copy, Default)]
pub(super) struct Merged {
    /// Whether the record has changed. Freeing an expired value does not count, nor does another form of a clear.
    pub(super) has_changed: bool,
    /// Whether the record had a value before the merge, or has one now.
    pub(super) is_live: bool,
}

/// The merge of the records that have come together.
pub(super) struct RecordMerge<'a> {
    sender: &'a Coverage,
    rules: &'a Rules,
    pub(super) arrival: Arrival,
    /// How many writes of this region have lost to each other region.
    lost: BTreeMap<RegionId, u64>,
    collisions: Vec<Collision>,
    /// The records whose change clients may see, if the data model tells them.
    pub(super) changed: Vec<RecordKey>,
    pub(super) arrivals: Arrivals,
}

impl<'a> RecordMerge<'a> {
    pub(super) fn new(sender: &'a Coverage, rules: &'a Rules, arrival: Arrival) -> Self {
        Self {
            sender,
            rules,
            arrival,
            lost: BTreeMap::new(),
            collisions: Vec::new(),
            changed: Vec::new(),
            arrivals: Arrivals::default(),
        }
    }

    pub(super) fn into_reply(self) -> Reply {
        Reply::Merged {
            lost: self.lost,
            collisions: self.collisions,
            changed: self.changed,
        }
    }

    /// Merges their copy of a record into ours, and stores the result.
    pub(super) fn merge_and_store(
        &mut self,
        data: &mut PartitionData,
        key: &RecordKey,
        theirs: Option<Record>,
        store: &mut impl Store,
    ) -> Result<Merged, StoreError> {
        if let Some(theirs) = &theirs {
            theirs.for_each_version(|timestamp, dot| {
                data.close_timestamp(timestamp);
                data.show_early([dot]);
            });
        }

        let keyspace = data.id().records();
        let ours = read_record(keyspace, key, store)?;
        if let (Some(Record::Latest(ours)), Some(Record::Latest(theirs))) = (&ours, &theirs)
            && data_model::can_conflict(data, &key.element)
        {
            self.note_conflict(data, key, ours, theirs, store)?;
        }
        let collision = collision_of(data, key, ours.as_ref(), theirs.as_ref(), store)?;
        self.collisions.extend(collision);

        let (us, them) = if are_same_version(data, ours.as_ref(), theirs.as_ref()) {
            // Neither region has deleted it, whatever their coverages suggest.
            (Cow::default(), &Coverage::default())
        } else if self.arrival == Arrival::StagedScan {
            // The cursor has passed a staged batch already, so its new records would count as deleted.
            (Cow::Borrowed(&data.state().coverage), self.sender)
        } else {
            (data.coverage_of(key), self.sender)
        };
        let merged =
            data_model::merge_copies(data, &key.element, (ours.clone(), &us), (theirs, them));
        let merged = without_cleared(keyspace, key, merged, store)?;

        let collect = |record: Option<Record>| {
            let record = record?;
            if matches!(record, Record::Clear(_)) || key.element == Element::Floor {
                // Only `sweep` knows whether what it hides is deleted.
                return Some(record);
            }
            record.collect(&data.state().coverage)
        };
        let (ours, merged) = (collect(ours), collect(merged));
        // An expired value that was freed in one region only is no difference.
        let freed = |record: &Option<Record>| {
            let record = record.clone();
            record.map(|record| record.without_expired(Wall(u64::MAX)))
        };
        let has_changed = ours != merged
            && freed(&ours) != freed(&merged)
            && !is_same_clear(data, ours.as_ref(), merged.as_ref());
        let is_live = ours
            .iter()
            .chain(&merged)
            .flat_map(Record::marks)
            .next()
            .is_some();

        let now = Wall(data.state().closed_timestamp.micros);
        let is_stored = data.replace(key, merged.as_ref(), now, store)?;
        if let Some(Record::Clear(_)) = merged
            && is_stored
        {
            data.garbage_mut().add_clear(key, store);
        }
        Ok(Merged {
            has_changed,
            is_live,
        })
    }

    /// Counts a version of this region that loses to a concurrent one, and keeps it if the keyspace wants that. Only
    /// the loser's region counts a conflict.
    fn note_conflict(
        &mut self,
        data: &mut PartitionData,
        key: &RecordKey,
        ours: &Version,
        theirs: &Version,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let Some(winner) = conflicting_write(data, ours, theirs) else {
            return Ok(());
        };
        *self.lost.entry(winner.1.origin.region).or_default() += 1;
        self.collisions
            .push(collision_between(data, key, ours, theirs));

        if self.rules.conflicts_kept_s == 0 {
            return Ok(());
        }
        // Keeping it is a change of this region, like a client's write.
        let after = data.state().coverage.applied.get(ours.dot.origin);
        let dot = Dot {
            number: after + 1,
            ..ours.dot
        };
        let kept_micros = u64::from(self.rules.conflicts_kept_s) * 1_000_000;
        let now = data.state().closed_timestamp.micros;
        let conflict = Conflict {
            dot,
            winner,
            loser: ours.clone(),
            expires: Wall(now.saturating_add(kept_micros)),
        };
        // The items of a transaction share their dot, and may share their key.
        let is_item = matches!(key.element, Element::TableItem(_));
        let element = Element::Conflict(if is_item { dot } else { ours.dot });
        let name = RecordKey::new(key.key.clone(), element);
        data.replace(&name, Some(&Record::Conflict(conflict)), Wall(0), store)?;
        let keys = vec![name];
        let entry = ChangeLogEntry { after, keys };
        data.append_change(dot.origin, &entry, dot.number, store);
        Ok(())
    }
}

/// The concurrent write to which a value that this region has written loses, if any.
pub(super) fn conflicting_write(
    data: &PartitionData,
    ours: &Version,
    theirs: &Version,
) -> Option<Rank> {
    let is_own = data.state().origin == Some(ours.dot.origin);
    // A deletion that hides an update is earlier than that, and so cannot have seen it.
    let is_concurrent = ours.timestamp > theirs.replaced || ours.rank() >= theirs.rank();

    let can_lose = is_own && ours.value.is_some() && is_concurrent;
    ours.loses_to(theirs).filter(|_| can_lose)
}

/// Visits the changes whose entries in the logs name a record.
pub(super) fn for_each_writer(cluster_version: u16, record: &Record, mut visit: impl FnMut(Dot)) {
    if !Rule::EarlyRemovals.is_in(cluster_version) {
        record.for_each_version(|_, dot| visit(dot));
    } else if let Record::Clear(clear) = record {
        // A clear also names the changes of other records.
        clear.writers().for_each(visit);
    } else {
        record.for_each_change(visit);
    }
}

/// Whether a merge has left a clear as it was, apart from its form, which an older copy can change. If that counted as a repair, a
/// torn partition would pass on what the clear has removed ahead of its version vector.
fn is_same_clear(data: &PartitionData, ours: Option<&Record>, merged: Option<&Record>) -> bool {
    let (Some(Record::Clear(ours)), Some(Record::Clear(merged))) = (ours, merged) else {
        return false;
    };

    Rule::EarlyRemovals.is_in(data.state().cluster_version) && ours.includes(merged)
}

/// Two copies of a version may differ: one has lost its expired value, or is a floor with a later flush.
fn are_same_version(data: &PartitionData, ours: Option<&Record>, theirs: Option<&Record>) -> bool {
    let (Some(Record::Latest(ours)), Some(Record::Latest(theirs))) = (ours, theirs) else {
        return false;
    };
    ours.rank() == theirs.rank() && Rule::LastingTombstones.is_in(data.state().cluster_version)
}
