//! Reading and merging changes for the replication between regions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::model::digest::DIGEST_LEAVES;
use crate::model::element::{KeyType, stored_leaf};
use crate::model::record::{Conflict, Record, Siblings, Version, merge};
use crate::model::store::{ColumnFamily, Span, Store, StoreError, continue_if};
use crate::model::tables::{Definition, FillId, ItemKey};
use crate::{
    Coverage, Dot, Element, Feature, KeyspaceKind, Origin, PartitionId, Read, RecordKey, RegionId,
    Wall, Watermark,
};

use super::read::{collection_of, read_record, without_cleared};
use super::redis::fields::send::field_companions;
use super::redis::merging::{has_new_sibling, merge_copies};
use super::redis::view::Gaps;
use super::{
    ChangeLogEntry, Contention, ReplicationBatch, Reply, Rules, State, StateMachine, entries, names,
};

/// The size of the largest page that is sent, in bytes.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// A request for a page of a change log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageQuery {
    /// The origin of the changes.
    pub origin: Origin,
    /// Start after this change.
    pub after: u64,
    /// Stop after this many bytes of records, but read at least one entry of the log.
    pub bytes_max: usize,
}

/// What the merge of a record has done.
#[derive(Clone, Copy)]
struct Merged {
    /// Whether the record has changed. Freeing an expired value does not count.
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
    contention: Contention,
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
            contention: Contention::default(),
            changed: Vec::new(),
            is_out_of_order: false,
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
            complete_until,
            clears,
        } = page;
        let applied = self.state.coverage.applied.get(*origin);
        if *after > applied || self.is_outdated(sender) {
            return Ok(Reply::Ignored);
        }
        if *upto <= applied {
            return Ok(Reply::Merged {
                lost: BTreeMap::new(),
                contention: Contention::default(),
                changed: Vec::new(),
            });
        }

        let mut merging = Merging::new(sender, rules);
        let mut keys = Vec::with_capacity(records.len());
        let passed = self.passed_expiries(records, store)?;
        let views = self.views_before(records, store)?;
        let is_of_page =
            |dot: Dot| dot.origin == *origin && dot.number > applied && dot.number <= *upto;
        let has_change_of_page = |record: &Record| match record {
            Record::Latest(version) => is_of_page(version.dot),
            Record::Siblings(siblings) => siblings.context().iter().any(is_of_page),
            Record::Counter(_) | Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => {
                false
            }
        };
        for (record, is_last) in with_ends(records) {
            let (key, theirs) = record;
            let merged = self.merge_element(record, is_last, &mut merging, store)?;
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
        for clear in clears {
            if self
                .merge_element(clear, true, &mut merging, store)?
                .has_changed
            {
                keys.push(clear.0.clone());
            }
        }

        keys.extend_from_slice(outlined);
        if self.partition.kind() == KeyspaceKind::Redis {
            // What has arrived early may become visible only now.
            merging.changed.extend_from_slice(outlined);
        }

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
        if let Some(until) = complete_until {
            let known = self.state.complete_until.entry(origin.region).or_default();
            *known = (*until).max(*known);
        }
        self.state.coverage.raise_latest(sender.latest.clone());
        self.collect(&sender.collected, sender.collected_at);
        let Merging {
            lost,
            contention,
            changed,
            ..
        } = merging;
        Ok(Reply::Merged {
            lost,
            contention,
            changed,
        })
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
                theirs.for_each_version(|_, dot| {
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
        let is_obsolete = self.is_obsolete_clear(&key.key, theirs.as_ref(), store)?;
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
                && (merging.is_out_of_order || self.is_echo(theirs.as_ref())) =>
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

    /// Whether a record has nothing from another region. Such records come back when that region has logged their repair.
    fn is_echo(&self, record: Option<&Record>) -> bool {
        let mut is_own = true;
        if let Some(record) = record {
            record.for_each_version(|_, dot| is_own &= Some(dot.origin) == self.state.origin);
        }
        is_own
    }

    /// Makes the change feed send these records again, in all regions.
    fn log_for_readers(&mut self, keys: Vec<RecordKey>, store: &mut impl Store) {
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
        merging.contention += self.contention_of(key, ours.as_ref(), theirs.as_ref(), store)?;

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
        let has_changed = ours != merged && freed(&ours) != freed(&merged);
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
        merging.contention.overwritten += 1;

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

impl State {
    /// Reads a page of a change log. `None` if the next change was truncated, or does not fit into a message.
    pub fn page(
        &self,
        partition: PartitionId,
        query: PageQuery,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<ReplicationBatch>, StoreError> {
        let PageQuery {
            origin,
            after,
            bytes_max,
        } = query;
        let last = self.coverage.applied.get(origin);
        if after < self.log_start(origin) {
            return Ok(None);
        }
        let mut page = ReplicationBatch {
            origin,
            after,
            upto: after,
            records: Vec::new(),
            sender: self.coverage.clone(),
            complete_until: None,
            clears: Vec::new(),
        };
        let mut first_after = None;
        let mut log_entries = Vec::new();
        let mut bytes = 0;
        let visit = |name: &[u8], entry: ChangeLogEntry| {
            first_after.get_or_insert(entry.after);
            bytes += entry.keys.iter().map(RecordKey::size).sum::<usize>();
            log_entries.push((names::upto_of(name), entry.keys));
            continue_if(bytes < bytes_max)
        };
        let span = names::changes(partition, origin, after, last);
        entries(store, ColumnFamily::Logs, &span, visit)?;
        page.after = first_after.unwrap_or(after);

        let mut keys = BTreeSet::new();
        let mut outgoing = Outgoing::new(partition, self.cluster_version);
        for (upto, entry_keys) in log_entries {
            if outgoing.sends_expiries {
                // These follow anyway.
                let expiries = entry_keys.iter().filter(|it| it.element == Element::Expiry);
                outgoing.sent.extend(expiries.cloned());
            }

            for key in entry_keys {
                if keys.insert(key.clone()) {
                    outgoing.read(key, store)?;
                }
                if outgoing.bytes > PAGE_BYTES_MAX {
                    // Too large for a log entry, so the other region needs a scan.
                    return Ok(None);
                }
            }
            page.upto = upto;
            if outgoing.bytes >= bytes_max {
                break;
            }
        }

        page.records = outgoing.records;
        if Feature::Streaming.is_in(self.cluster_version) {
            page.clears = missing_clears(partition, &page, keys, store)?;
        }

        if page.upto == last && self.origin == Some(origin) {
            page.complete_until = Some(self.closed_timestamp);
        }
        Ok(Some(page))
    }
}

/// The clears that may have erased records of a page, except for those among the `included` keys.
fn missing_clears(
    partition: PartitionId,
    page: &ReplicationBatch,
    mut included: BTreeSet<RecordKey>,
    store: &(impl Read + ?Sized),
) -> Result<Vec<(RecordKey, Option<Record>)>, StoreError> {
    let mut clears = Vec::new();
    let mut bytes = page.size();

    for (key, record) in &page.records {
        if let Some(collection) = collection_of(&key.element)
            && page.is_erased(record.as_ref())
            && let name = RecordKey::new(key.key.clone(), Element::Clear(collection))
            && included.insert(name.clone())
            && let Some(clear) = read_record(partition.records(), &name, store)?
        {
            bytes += name.size() + clear.size();
            if bytes > PAGE_BYTES_MAX {
                // The others come with their own changes.
                break;
            }
            clears.push((name, Some(clear)));
        }
    }
    Ok(clears)
}

/// Collects records for another region.
///
/// In a Redis keyspace, an element is preceded by the records that it depends on: the floor, the birth of a collection, the value
/// that a sum adds to, and the expiry. They may be from changes that have not arrived. An item is preceded by the
/// definition of its table if that has a stream, or the receiver's stream could miss it.
#[derive(Debug)]
pub struct Outgoing {
    /// The records so far.
    pub records: Vec<(RecordKey, Option<Record>)>,
    /// Their approximate size.
    pub bytes: usize,
    partition: PartitionId,
    has_dependencies: bool,
    /// Whether every expiry is a dependency. At cluster version 8, only its removal by the sweep is.
    sends_expiries: bool,
    /// The dependencies that need not be added again.
    sent: BTreeSet<RecordKey>,
    /// For each table so far: its definition and the record of that, if it has a stream and is not added yet.
    definitions: BTreeMap<String, Option<(Definition, Record)>>,
}

impl Outgoing {
    /// No records yet, of a partition with this cluster version.
    pub fn new(partition: PartitionId, cluster_version: u16) -> Self {
        Self {
            records: Vec::new(),
            bytes: 0,
            partition,
            has_dependencies: partition.kind() == KeyspaceKind::Redis
                && Feature::Floors.is_in(cluster_version),
            sends_expiries: Feature::CausalExpiry.is_in(cluster_version),
            sent: BTreeSet::new(),
            definitions: BTreeMap::new(),
        }
    }

    /// Reads a record, and adds it.
    pub fn read(&mut self, key: RecordKey, store: &(impl Read + ?Sized)) -> Result<(), StoreError> {
        let came_with_field = key.element.field().is_some() && self.sent.contains(&key);
        self.add_dependencies(&key, store)?;
        let record = read_record(self.partition.records(), &key, store)?;
        self.add_definition(&key, record.as_ref(), store)?;
        if record.is_none() || !came_with_field {
            self.push(key, record);
        }
        Ok(())
    }

    /// Adds a record that was found under this stored key.
    pub(super) fn push_stored(
        &mut self,
        name: &[u8],
        record: Record,
        store: &impl Read,
    ) -> Result<(), StoreError> {
        let Some(key) = RecordKey::of_stored(name) else {
            return Ok(());
        };

        self.add_dependencies(&key, store)?;
        self.add_definition(&key, Some(&record), store)?;
        let record = without_cleared(self.partition.records(), &key, Some(record), store)?;
        self.push(key, record);
        Ok(())
    }

    fn add_definition(
        &mut self,
        key: &RecordKey,
        record: Option<&Record>,
        store: &(impl Read + ?Sized),
    ) -> Result<(), StoreError> {
        let Some((table, generation, _)) = ItemKey::of_record(key) else {
            return Ok(());
        };
        if !self.definitions.contains_key(table) {
            let name = Definition::key(table);
            let stored = read_record(self.partition.records(), &name, store)?;
            let definition = Definition::with_stream(&name, stored.as_ref());
            self.definitions
                .insert(table.to_owned(), definition.zip(stored));
        }

        // The definition of a restored table would stop the old one while its items are still on their way.
        let is_needed = |(definition, _): &mut (Definition, Record)| {
            let is_restored = FillId::of(table, generation).is_some()
                && matches!(record, Some(Record::Latest(it)) if it.timestamp.micros < definition.created.0);
            definition.table.version.generation == generation && !is_restored
        };
        if let Some((_, stored)) = self
            .definitions
            .get_mut(table)
            .and_then(|it| it.take_if(is_needed))
        {
            self.push(Definition::key(table), Some(stored));
        }
        Ok(())
    }

    fn add_dependencies(
        &mut self,
        key: &RecordKey,
        store: &(impl Read + ?Sized),
    ) -> Result<(), StoreError> {
        if !self.has_dependencies {
            return Ok(());
        }

        let creation = KeyType::of(&key.element).map(KeyType::creation);
        for element in [Element::Floor].into_iter().chain(creation) {
            let other = RecordKey::new(key.key.clone(), element);
            let is_needed = other != *key && self.sent.insert(other.clone());
            if is_needed && let Some(record) = read_record(self.partition.records(), &other, store)?
            {
                self.push(other, Some(record));
            }
        }

        // The receiver must not judge an element by a deadline that its sender has seen replaced.
        let expiry = RecordKey::new(key.key.clone(), Element::Expiry);
        if KeyType::of(&key.element).is_some()
            && self.sent.insert(expiry.clone())
            && let Some(record) = read_record(self.partition.records(), &expiry, store)?
            && (self.sends_expiries || matches!(record, Record::Expired(_)))
        {
            self.push(expiry, Some(record));
        }

        if let Some(name) = key.element.field()
            && let deadlines = RecordKey::new(key.key.clone(), Element::FieldDeadline(name.clone()))
            && self.sent.insert(deadlines.clone())
        {
            for (other, record) in
                field_companions(self.partition.records(), key, deadlines, store)?
            {
                self.sent.insert(other.clone());
                self.push(other, Some(record));
            }
        }

        if matches!(
            key.element,
            Element::Value | Element::Floor | Element::Birth(_)
        ) {
            self.sent.insert(key.clone());
        }
        Ok(())
    }

    fn push(&mut self, key: RecordKey, record: Option<Record>) {
        self.bytes += key.size() + record.as_ref().map_or(0, Record::size);
        self.records.push((key, record));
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
