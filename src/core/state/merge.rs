//! Merges the changes of other regions.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::model::digest::DIGEST_LEAVES;
use crate::model::element::stored_leaf;
use crate::model::record::{Conflict, Record, Siblings, Version, merge};
use crate::model::store::{Span, Store, StoreError};
use crate::model::tables::Definition;
use crate::{
    Coverage, Dot, Element, Feature, KeyspaceKind, PartitionId, Read, RecordKey, RegionId,
    VersionVector, Wall, Watermark,
};

use super::read::{read_record, without_cleared};
use super::redis::fields::is_invisible_removal;
use super::redis::merging::{has_new_sibling, merge_copies};
use super::redis::view::Gaps;
use super::{ChangeLogEntry, Collision, ReplicationBatch, Reply, Rules, StateMachine, names};

/// What the merge of a record has done.
#[derive(Clone, Copy)]
struct Merged {
    /// Whether the record has changed. Freeing an expired value does not count, nor does another form of a clear.
    has_changed: bool,
    /// Whether the record had a value before the merge, or has one now.
    is_live: bool,
}

/// Why records come outside the order of a change log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    Repair,
    Scan,
}

/// The merge of a page, or of records from anti-entropy.
struct Merging<'a> {
    sender: &'a Coverage,
    rules: &'a Rules,
    /// How many writes of this region have lost to each other region.
    lost: BTreeMap<RegionId, u64>,
    collisions: Vec<Collision>,
    /// In a Redis keyspace: the records whose change clients may see.
    changed: Vec<RecordKey>,
    /// Whether the records come outside the order of a log, as from anti-entropy. They may then be older than the local ones, and change nothing.
    is_out_of_order: bool,
}

impl<'a> Merging<'a> {
    fn new(sender: &'a Coverage, rules: &'a Rules) -> Self {
        Self {
            sender,
            rules,
            lost: BTreeMap::new(),
            collisions: Vec::new(),
            changed: Vec::new(),
            is_out_of_order: false,
        }
    }

    fn into_reply(self) -> Reply {
        Reply::Merged {
            lost: self.lost,
            collisions: self.collisions,
            changed: self.changed,
        }
    }

    /// Whether the value or a clear of this key has just changed. Readers then read all of the key again.
    fn has_changed_whole(&self, key: &Bytes) -> bool {
        let mut of_key = self.changed.iter().rev().take_while(|it| it.key == key);
        of_key.any(|it| matches!(it.element, Element::Value | Element::Clear(_)))
    }
}

/// Each record, and whether the next one is of another key.
fn with_ends(
    records: &[(RecordKey, Option<Record>)],
) -> impl Iterator<Item = (&(RecordKey, Option<Record>), bool)> {
    let keys = records.chunk_by(|one, next| one.0.key == next.0.key);
    keys.flat_map(|all| {
        all.iter()
            .zip(1..)
            .map(|(it, number)| (it, number == all.len()))
    })
}

impl StateMachine {
    /// Merges a page of another region, unless it would leave a gap or was merged before. The `outlined` records belong to it, and
    /// are merged already.
    pub(super) fn merge_page(
        &mut self,
        page: &ReplicationBatch,
        outlined: &[RecordKey],
        rules: &Rules,
        store: &mut impl Store,
    ) -> Result<Reply, StoreError> {
        let ReplicationBatch {
            origin,
            after,
            upto,
            records,
            sender,
            ..
        } = page;
        let applied = self.state.coverage.applied.get(*origin);
        if *after > applied || self.is_outdated(sender) {
            return Ok(Reply::Ignored);
        }
        if *upto <= applied {
            return Ok(Reply::Merged {
                lost: BTreeMap::new(),
                collisions: Vec::new(),
                changed: Vec::new(),
            });
        }

        let mut merging = Merging::new(sender, rules);
        let passed = self.passed_expiries(records, store)?;
        let views = self.views_before(records, store)?;
        let keys = self.merge_contents(page, outlined, &mut merging, store)?;

        // Log the page as a whole, because a region that gets these changes from here needs all of it.
        let entry = ChangeLogEntry {
            after: *after,
            keys,
        };
        self.append_change(*origin, &entry, *upto, store);
        self.prune_slices(store);
        let mut resent = self.revived(&passed, store)?;
        resent.extend(self.compare_views(views, &mut merging.changed, store)?);
        self.log_for_readers(resent, store);
        if let Some(until) = &page.complete_until {
            let known = self.state.complete_until.entry(origin.region).or_default();
            *known = (*until).max(*known);
        }
        self.state.coverage.raise_latest(sender.latest.clone());
        self.collect(&sender.collected, sender.collected_at);
        Ok(merging.into_reply())
    }

    /// Merges a [part](super::Part), but leaves the version vector alone. Also returns the keys that the change log will need.
    pub(super) fn merge_part(
        &mut self,
        part: &ReplicationBatch,
        outlined: &[RecordKey],
        rules: &Rules,
        store: &mut impl Store,
    ) -> Result<(Reply, Vec<RecordKey>), StoreError> {
        let mut merging = Merging::new(&part.sender, rules);
        let passed = self.passed_expiries(&part.records, store)?;
        let views = self.views_before(&part.records, store)?;
        let keys = self.merge_contents(part, outlined, &mut merging, store)?;

        let mut resent = self.revived(&passed, store)?;
        resent.extend(self.compare_views(views, &mut merging.changed, store)?);
        self.log_for_readers(resent, store);
        self.state.coverage.raise_latest(part.sender.latest.clone());
        Ok((merging.into_reply(), keys))
    }

    /// Merges the records and clears of a page. Returns the keys for its entry in the change log.
    fn merge_contents(
        &mut self,
        page: &ReplicationBatch,
        outlined: &[RecordKey],
        merging: &mut Merging<'_>,
        store: &mut impl Store,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let applied = self.state.coverage.applied.get(page.origin);
        let is_of_page =
            |dot: Dot| dot.origin == page.origin && dot.number > applied && dot.number <= page.upto;
        let has_change_of_page = |record: &Record| match record {
            Record::Latest(version) => is_of_page(version.dot),
            Record::Siblings(siblings) => siblings.context().iter().any(is_of_page),
            Record::Counter(_) | Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => {
                false
            }
        };

        let mut keys = Vec::with_capacity(page.records.len());
        for (record, is_last) in with_ends(&page.records) {
            let (key, theirs) = record;
            let merged = self.merge_element(record, is_last, merging, store)?;
            // Dependencies are repeated with other records. If they were logged again, the feed would send the whole key again.
            let is_dependency = matches!(key.element, Element::Floor | Element::Birth(_))
                || key.element == Element::Expiry
                    && Feature::CausalExpiry.is_in(self.state.cluster_version);
            let is_definition = self.partition.kind() == KeyspaceKind::Tables
                && Definition::with_stream(key, theirs.as_ref()).is_some();
            let is_repeated = (is_dependency && !is_last || is_definition) && !merged.has_changed;
            if !is_repeated {
                keys.push(key.clone());
            } else if theirs.as_ref().is_some_and(has_change_of_page) {
                // The record arrived early, and now the key is complete.
                keys.push(key.clone());
                merging.changed.push(key.clone());
            }
        }

        // Without these, a torn partition would take an erased member back from a third region.
        merging.is_out_of_order = true;
        for clear in &page.clears {
            if self.merge_element(clear, true, merging, store)?.has_changed {
                keys.push(clear.0.clone());
            }
        }

        keys.extend_from_slice(outlined);
        if self.partition.kind() == KeyspaceKind::Redis {
            // What has arrived early may become visible only now.
            merging.changed.extend_from_slice(outlined);
        }
        Ok(keys)
    }

    /// Stores the watermark of another region. A cache may have been emptied since the leader has proposed that.
    pub(super) fn reach(&mut self, watermark: &Watermark) {
        if watermark.is_reached(watermark.region, &self.state.coverage.applied) {
            let known = self
                .state
                .complete_until
                .entry(watermark.region)
                .or_default();
            *known = watermark.timestamp.max(*known);
        }
    }

    /// Whether merging the record of this outline would change nothing.
    pub(super) fn has_merged(
        &self,
        key: &RecordKey,
        outline: &Record,
        sender: &Coverage,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        let keyspace = self.partition.records();
        let coverage = &*self.coverage_of(key);
        let ours = read_record(keyspace, key, store)?;
        let merged = merge(ours.clone(), Some(outline.clone()), coverage, sender);
        let merged = without_cleared(keyspace, key, merged, store)?;

        let collect = |record: Option<Record>| record?.collect(coverage);
        Ok(collect(ours) == collect(merged) || self.is_dropped(key, store)?)
    }

    /// Merges the records of anti-entropy or of a scan. Returns the contents of [`Reply::Repaired`].
    pub(super) fn merge_records(
        &mut self,
        records: &[(RecordKey, Option<Record>)],
        sender: &Coverage,
        rules: &Rules,
        arrival: Arrival,
        store: &mut impl Store,
    ) -> Result<(usize, Vec<RecordKey>), StoreError> {
        if self.is_outdated(sender) {
            return Ok((0, Vec::new()));
        }
        let (mut repaired, mut changed_keys) = (0, Vec::new());
        let mut merging = Merging::new(sender, rules);
        merging.is_out_of_order = true;
        let applied = self.state.coverage.applied.clone();
        let passed = self.passed_expiries(records, store)?;
        let views = self.views_before(records, store)?;
        let has_all = applied.includes(&sender.applied);
        for (record, is_last) in with_ends(records) {
            let (key, theirs) = record;
            let merged = self.merge_element(record, is_last, &mut merging, store)?;
            let changed = merged.has_changed;
            // Records may differ if one region lacks some of their changes.
            let (mut is_known, mut may_arrive) = (has_all, false);
            if let Some(theirs) = theirs {
                self.for_each_writer(theirs, |dot| {
                    let is_applied = applied.covers(dot);
                    let current = sender.incarnations.get(&dot.origin.region);
                    is_known &= is_applied;
                    let will_adopt = arrival == Arrival::Scan && sender.applied.covers(dot);
                    may_arrive |=
                        !is_applied && (will_adopt || current == Some(&dot.origin.incarnation));
                });
            }
            if changed && !may_arrive {
                changed_keys.push(key.clone());
            }
            repaired += usize::from(changed && is_known);
        }
        // Readers of the change feed have the changes, but not what they should have led to.
        changed_keys.extend(self.revived(&passed, store)?);
        changed_keys.extend(self.compare_views(views, &mut merging.changed, store)?);
        self.log_for_readers(changed_keys, store);
        self.state.coverage.raise_latest(sender.latest.clone());
        self.collect(&sender.collected, sender.collected_at);
        Ok((repaired, merging.changed))
    }

    /// Visits the changes whose entries in the logs name a record.
    fn for_each_writer(&self, record: &Record, mut visit: impl FnMut(Dot)) {
        if !Feature::EarlyRemovals.is_in(self.state.cluster_version) {
            record.for_each_version(|_, dot| visit(dot));
        } else if let Record::Clear(clear) = record {
            // A clear also names the changes of other records.
            clear.writers().for_each(visit);
        } else {
            record.for_each_change(visit);
        }
    }

    /// Merges a record, and raises the floor of its key if it must. `is_last` says that no other record of that key follows.
    fn merge_element(
        &mut self,
        (key, theirs): &(RecordKey, Option<Record>),
        is_last: bool,
        merging: &mut Merging<'_>,
        store: &mut impl Store,
    ) -> Result<Merged, StoreError> {
        if self.is_dropped(key, store)? {
            // The sender ignores our record, too. So a tombstone that stayed here would keep the regions different.
            self.replace(key, None, Wall(0), store)?;
            return Ok(Merged {
                has_changed: false,
                is_live: false,
            });
        }
        if self.partition.kind() != KeyspaceKind::Redis {
            return self.merge_record(key, theirs.clone(), merging, store);
        }
        if let Some(theirs) = theirs
            && self.raise_floor_before(key, theirs, store)?
        {
            merging
                .changed
                .push(RecordKey::new(key.key.clone(), Element::Floor));
        }
        let is_obsolete = if let Element::FieldDeadline(_) = key.element {
            is_invisible_removal(self.load(key, store)?.as_ref(), theirs.as_ref())
        } else {
            self.is_obsolete_clear(key, theirs.as_ref(), store)?
        };
        let leaves_elements = match (&key.element, theirs) {
            // The guard avoids a scan of a large collection that the sweep has cleared.
            (Element::Expiry, Some(Record::Expired(removal)))
                if !merging.has_changed_whole(&key.key) =>
            {
                self.leaves_expiring_elements(&key.key, removal, store)?
            }
            _ => false,
        };
        let has_new_deadline = match (&key.element, theirs) {
            (Element::Expiry, Some(Record::Siblings(theirs))) => {
                has_new_sibling(&Siblings::of(self.load(key, store)?), theirs)
            }
            _ => false,
        };
        let merged = self.merge_under_clear(key, theirs.clone(), merging, store)?;
        // Keys that do not exist are deleted, too, and lose their expiries and births. Clients are not notified of that.
        let is_visible = match (&key.element, theirs) {
            _ if !Feature::Floors.is_in(self.state.cluster_version) => true,
            _ if !merged.has_changed
                && (merging.is_out_of_order || self.is_echo(&key.element, theirs.as_ref())) =>
            {
                false
            }
            _ if is_obsolete => false,
            (Element::Value | Element::FieldCounter(_) | Element::AddedScore(_), _) => {
                merged.is_live
            }
            (Element::Expiry | Element::Birth(_), Some(Record::Expired(_))) => leaves_elements,
            (Element::Expiry, Some(Record::Siblings(_))) => has_new_deadline && merged.has_changed,
            (Element::Floor, _) if is_last => {
                merged.has_changed && self.is_floor_hiding(&key.key, &mut 0, store)?
            }
            (Element::Birth(_), _) if is_last => true,
            (Element::Floor | Element::Birth(_), _) => merged.has_changed,
            _ => true,
        };
        merging.changed.extend(is_visible.then(|| key.clone()));
        Ok(merged)
    }

    /// Whether a merge has left a clear as it was, apart from its form, which an older copy can change. If that counted as a repair, a
    /// torn partition would pass on what the clear has removed ahead of its version vector.
    fn is_same_clear(&self, ours: Option<&Record>, merged: Option<&Record>) -> bool {
        let (Some(Record::Clear(ours)), Some(Record::Clear(merged))) = (ours, merged) else {
            return false;
        };

        Feature::EarlyRemovals.is_in(self.state.cluster_version) && ours.includes(merged)
    }

    /// Whether a record has no news of another region. This region's records come back when that region has logged their repair, and
    /// the values of a field are repeated with its deadlines.
    fn is_echo(&self, element: &Element, record: Option<&Record>) -> bool {
        let is_known = |dot: Dot| {
            Some(dot.origin) == self.state.origin
                || element.field().is_some() && self.state.coverage.applied.covers(dot)
        };

        let mut is_echo = true;
        if let Some(record) = record {
            record.for_each_version(|_, dot| is_echo &= is_known(dot));
        }
        is_echo
    }

    /// Makes the change feed send these records again, in all regions.
    fn log_for_readers(&mut self, keys: Vec<RecordKey>, store: &mut impl Store) {
        // A region that is being filled has no readers, and its records would bring parts of transactions to the others.
        if self.staging_mode.is_some_and(|mode| mode.is_filling) {
            return;
        }

        if let Some(origin) = self.state.origin
            && !keys.is_empty()
            && Feature::Feed.is_in(self.state.cluster_version)
        {
            let after = self.state.coverage.applied.get(origin);
            self.append_change(origin, &ChangeLogEntry { after, keys }, after + 1, store);
        }
    }

    /// Takes over the version vector of a region whose records are merged.
    pub(super) fn adopt(
        &mut self,
        peer: &Coverage,
        store: &mut impl Store,
    ) -> Result<Reply, StoreError> {
        if self.is_outdated(peer) {
            return Ok(Reply::Done);
        }

        let gaps = Gaps::of(self.partition, &self.state);
        for dot in peer.applied.iter() {
            let applied = self.state.coverage.applied.get(dot.origin);
            if dot.number > applied {
                // The change log lacks the changes in between.
                self.truncate_log(dot.origin, applied, store)?;
                self.state.coverage.applied.add(dot);
                self.state.logs.entry(dot.origin).or_default().start = dot.number;
            }
        }
        self.prune_slices(store);
        self.collect(&peer.collected, peer.collected_at);

        if gaps == Gaps::of(self.partition, &self.state) {
            return Ok(Reply::Done);
        }
        Ok(Reply::AllKeysChanged(Vec::new()))
    }

    /// Whether this region knows an incarnation that the sender does not.
    pub(super) fn is_outdated(&self, sender: &Coverage) -> bool {
        !sender.knows_incarnations_of(&self.state.coverage)
    }

    /// Merges a record of a Redis key, and resets its [hidden sums](super::redis::cleared_sums).
    fn merge_under_clear(
        &mut self,
        key: &RecordKey,
        theirs: Option<Record>,
        merging: &mut Merging<'_>,
        store: &mut impl Store,
    ) -> Result<Merged, StoreError> {
        let Some(clear) = self.clear_of_sums(key, store)? else {
            return self.merge_record(key, theirs, merging, store);
        };

        let is_live = self.prepare_sums(key, theirs.as_ref(), &clear, store)?;
        let merged = self.merge_record(key, theirs, merging, store)?;

        // The sweep may have passed this record already.
        self.reset_hidden(&key.key, vec![key.element.clone()], &clear, store)?;
        Ok(Merged { is_live, ..merged })
    }

    fn merge_record(
        &mut self,
        key: &RecordKey,
        mut theirs: Option<Record>,
        merging: &mut Merging<'_>,
        store: &mut impl Store,
    ) -> Result<Merged, StoreError> {
        if let (Element::Expiry, Some(Record::Latest(expiry))) = (&key.element, &mut theirs) {
            // Up to cluster version 6: the sender has deleted the expired key. This region may have elements of it that the sender has
            // never seen, and deletes it by itself.
            expiry.expires = None;
        }
        if let Some(theirs) = &theirs {
            let state = &mut self.state;
            theirs.for_each_version(|timestamp, dot| {
                state.closed_timestamp = state.closed_timestamp.max(timestamp);
                if !state.coverage.applied.covers(dot) {
                    state.ahead.add(dot);
                }
            });

            // In HTTP keyspaces, a client's context may remove a version that has not arrived. That tears nothing.
            if self.partition.kind() == KeyspaceKind::Redis {
                let mut early = VersionVector::default();
                self.for_each_writer(theirs, |dot| {
                    if !self.state.coverage.applied.covers(dot) && !self.state.ahead.covers(dot) {
                        early.add(dot);
                    }
                });
                self.state.ahead.join(&early);
            }
        }
        let keyspace = self.partition.records();
        let ours = read_record(keyspace, key, store)?;
        if let (Some(Record::Latest(ours)), Some(Record::Latest(theirs))) = (&ours, &theirs)
            && match self.partition.kind() {
                KeyspaceKind::Http | KeyspaceKind::Redis => key.element == Element::Value,
                KeyspaceKind::Tables => matches!(key.element, Element::TableItem(_)),
            }
        {
            self.note_conflict(key, ours, theirs, merging, store)?;
        }
        let collision = self.collision_of(key, ours.as_ref(), theirs.as_ref(), store)?;
        merging.collisions.extend(collision);

        let merged = if self.are_same_version(ours.as_ref(), theirs.as_ref()) {
            // Neither region has deleted it, whatever their coverages suggest.
            let nothing = &Coverage::default();
            merge_copies(&key.element, (ours.clone(), nothing), (theirs, nothing))
        } else {
            let coverage = &self.coverage_of(key);
            merge_copies(
                &key.element,
                (ours.clone(), coverage),
                (theirs, merging.sender),
            )
        };
        let mut merged = without_cleared(keyspace, key, merged, store)?;
        if let (Element::Expiry, Some(Record::Latest(expiry))) = (&key.element, &mut merged) {
            self.undo_early_sweep(expiry);
        }

        let collect = |record: Option<Record>| {
            let record = record?;
            if matches!(record, Record::Clear(_)) || key.element == Element::Floor {
                // Only `sweep` knows whether what it hides is deleted.
                return Some(record);
            }
            record.collect(&self.state.coverage)
        };
        let (ours, merged) = (collect(ours), collect(merged));
        // An expired value that was freed in one region only is no difference.
        let freed = |record: &Option<Record>| {
            let record = record.clone();
            record.map(|record| record.without_expired(Wall(u64::MAX)))
        };
        let has_changed = ours != merged
            && freed(&ours) != freed(&merged)
            && !self.is_same_clear(ours.as_ref(), merged.as_ref());
        let is_live = ours
            .iter()
            .chain(&merged)
            .flat_map(Record::marks)
            .next()
            .is_some();
        let now = Wall(self.state.closed_timestamp.micros);
        let is_stored = self.replace(key, merged.as_ref(), now, store)?;
        if let Some(Record::Clear(_)) = merged
            && is_stored
        {
            let entry = names::cleared(self.partition, &key.stored(keyspace));
            self.garbage.cleared.add(entry, store);
        }
        Ok(Merged {
            has_changed,
            is_live,
        })
    }

    /// Two copies of a version may differ: one has lost its expired value, or is a floor with a later flush.
    fn are_same_version(&self, ours: Option<&Record>, theirs: Option<&Record>) -> bool {
        let (Some(Record::Latest(ours)), Some(Record::Latest(theirs))) = (ours, theirs) else {
            return false;
        };
        ours.rank() == theirs.rank() && Feature::LastingTombstones.is_in(self.state.cluster_version)
    }

    /// Counts a version of this region that loses to a concurrent one, and keeps it if the keyspace wants that. Only
    /// the loser's region counts a conflict.
    fn note_conflict(
        &mut self,
        key: &RecordKey,
        ours: &Version,
        theirs: &Version,
        merging: &mut Merging<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (winner, loser) = (theirs.rank(), ours.rank());
        let is_own = self.state.origin == Some(ours.dot.origin);
        if !is_own || ours.value.is_none() || winner <= loser || ours.timestamp <= theirs.replaced {
            return Ok(());
        }
        *merging.lost.entry(theirs.dot.origin.region).or_default() += 1;
        merging
            .collisions
            .push(self.collision_between(key, ours, theirs));

        if merging.rules.conflicts_kept_s == 0 {
            return Ok(());
        }
        // Keeping it is a change of this region, like a client's write.
        let after = self.state.coverage.applied.get(ours.dot.origin);
        let dot = Dot {
            number: after + 1,
            ..ours.dot
        };
        let kept_micros = u64::from(merging.rules.conflicts_kept_s) * 1_000_000;
        let now = self.state.closed_timestamp.micros;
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
        self.replace(&name, Some(&Record::Conflict(conflict)), Wall(0), store)?;
        let keys = vec![name];
        let entry = ChangeLogEntry { after, keys };
        self.append_change(dot.origin, &entry, dot.number, store);
        Ok(())
    }
}

/// The names of all records of a partition.
pub(super) fn partition_span(partition: PartitionId, partitions: u16) -> Span {
    leaves_span(partition, partitions, (0, DIGEST_LEAVES - 1))
}

/// The names of the records in some leaves of the digest.
pub(super) fn leaves_span(
    partition: PartitionId,
    partitions: u16,
    (first, last): (u16, u16),
) -> Span {
    let (index, count) = partition.range(partitions);
    // Another region may have sent the numbers.
    let last = last.min(DIGEST_LEAVES - 1);
    let first = first.min(last);
    let to = if last + 1 < DIGEST_LEAVES {
        Some(stored_leaf(partition, partitions, last + 1, DIGEST_LEAVES))
    } else if index + 1 < count {
        let next = PartitionId {
            index: partition.index + 1,
            ..partition
        };
        Some(stored_leaf(next, partitions, 0, DIGEST_LEAVES))
    } else {
        Span::prefix(&partition.records().0.to_be_bytes()).to
    };
    Span {
        from: stored_leaf(partition, partitions, first, DIGEST_LEAVES),
        to,
    }
}
