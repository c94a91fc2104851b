//! Merges the records of a Redis key, and finds out what that hides or shows.

use bytes::Bytes;

use crate::model::element::stored_key;
use crate::model::record::{Record, Siblings, Version, merge};
use crate::model::store::{Span, Store, StoreError, continue_if};
use crate::state::migrate::Rule;
use crate::state::record_merge::{Arrival, Merged, RecordMerge, for_each_writer};
use crate::state::{State, scan_records};
use crate::{Coverage, Dot, Element, Feature, Read, RecordKey, Wall};

use super::cleared_sums::clear_of_sums;
use super::deadlines::{due_at, siblings_of};
use super::fields::is_invisible_removal;
use super::floors::Floor;
use super::view::{KeyTime, KeyView};
use super::{RedisKeys, old_expiry};

/// The most records of a key that a merge reads to compare two views. A larger key counts as changed.
const RECORDS_MAX: usize = 1_000;

/// Like [`merge`], with the further rules for an expiry or a floor.
pub(in crate::state) fn merge_copies(
    state: &State,
    element: &Element,
    (ours, us): (Option<Record>, &Coverage),
    (mut theirs, them): (Option<Record>, &Coverage),
) -> Option<Record> {
    if let (Element::Expiry, Some(Record::Latest(expiry))) = (element, &mut theirs) {
        // Up to cluster version 6: the sender has deleted the expired key. This region may have elements of it that the sender has
        // never seen, and deletes it by itself.
        expiry.expires = None;
    }

    let mut merged = match (element, ours, theirs) {
        (Element::Expiry, Some(Record::Siblings(new)), Some(old))
        | (Element::Expiry, Some(old), Some(Record::Siblings(new)))
            if !matches!(old, Record::Siblings(_)) =>
        {
            Some(old_expiry::later_expiry(old, new))
        }
        (Element::Floor, ours, theirs) => {
            let flushed = Floor::of(ours.as_ref())
                .flushed
                .max(Floor::of(theirs.as_ref()).flushed);
            let mut merged = merge(ours, theirs, us, them);
            if let Some(Record::Latest(floor)) = &mut merged {
                floor.birth = flushed;
            }
            merged
        }
        (_, ours, theirs) => merge(ours, theirs, us, them),
    };

    if let (Element::Expiry, Some(Record::Latest(expiry))) = (element, &mut merged) {
        old_expiry::undo_early_sweep(state, expiry);
    }
    merged
}

/// Whether `theirs` has a sibling that `ours` lacks. If not, they differ only by what a sweep has removed.
fn has_new_sibling(ours: &Siblings, theirs: &Siblings) -> bool {
    let is_known = |version: &Version| ours.versions.iter().any(|it| it.dot == version.dot);
    !theirs.versions.iter().all(is_known)
}

/// Whether the value or a clear of this key has just changed. Readers then read all of the key again.
fn has_changed_whole(changed: &[RecordKey], key: &Bytes) -> bool {
    let mut of_key = changed.iter().rev().take_while(|it| it.key == key);
    of_key.any(|it| matches!(it.element, Element::Value | Element::Clear(_)))
}

/// The keys whose expiries a merge may change, as they were before it.
pub(in crate::state) struct BeforeMerge {
    /// Those with an expiry of cluster version 8 that has passed.
    passed: Vec<(Bytes, Version)>,
    views: Vec<EarlierView>,
}

/// A key before the merge of its expiry.
struct EarlierView {
    key: Bytes,
    before: KeyView,
    /// Whether the merge only removes siblings.
    is_sweep: bool,
}

impl RedisKeys<'_> {
    pub(in crate::state) fn before_merge(
        &self,
        records: &[(RecordKey, Option<Record>)],
        store: &impl Read,
    ) -> Result<BeforeMerge, StoreError> {
        Ok(BeforeMerge {
            passed: self.passed_expiries(records, store)?,
            views: self.views_before(records, store)?,
        })
    }

    /// Like [`Self::compare_views`], for expiries of all cluster versions.
    pub(in crate::state) fn after_merge(
        &self,
        before: BeforeMerge,
        changed: &mut Vec<RecordKey>,
        store: &impl Read,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let mut resent = self.revived(&before.passed, store)?;
        resent.extend(self.compare_views(before.views, changed, store)?);
        Ok(resent)
    }

    /// Merges a record, and raises the floor of its key if it must. `is_last` says that no other record of that key follows.
    pub(in crate::state) fn merge_element(
        &mut self,
        (key, theirs): &(RecordKey, Option<Record>),
        is_last: bool,
        merging: &mut RecordMerge<'_>,
        store: &mut impl Store,
    ) -> Result<Merged, StoreError> {
        if let Some(theirs) = theirs
            && self.raise_floor_before(key, theirs, store)?
        {
            merging
                .changed
                .push(RecordKey::new(key.key.clone(), Element::Floor));
        }

        let is_obsolete = if let Element::FieldDeadline(_) = key.element {
            is_invisible_removal(self.data.load(key, store)?.as_ref(), theirs.as_ref())
        } else {
            self.is_obsolete_clear(key, theirs.as_ref(), store)?
        };
        let leaves_elements = match (&key.element, theirs) {
            // The guard avoids a scan of a large collection that the sweep has cleared.
            (Element::Expiry, Some(Record::Expired(removal)))
                if !has_changed_whole(&merging.changed, &key.key) =>
            {
                self.leaves_expiring_elements(&key.key, removal, store)?
            }
            _ => false,
        };
        let has_new_deadline = match (&key.element, theirs) {
            (Element::Expiry, Some(Record::Siblings(theirs))) => {
                has_new_sibling(&Siblings::of(self.data.load(key, store)?), theirs)
            }
            _ => false,
        };

        let is_late = Feature::ArrivalOrder.is_in(self.data.state().cluster_version)
            && merging
                .arrivals
                .is_late(self.data, key, theirs.as_ref(), store)?;

        let merged = self.merge_under_clear(key, theirs.clone(), merging, store)?;

        if is_late && merged.has_changed && merged.is_live {
            merging.arrivals.note(self.partition, key, store)?;
        }

        // Keys that do not exist are deleted, too, and lose their expiries and births. Clients are not notified of that.
        let is_visible = match (&key.element, theirs) {
            _ if !Rule::Floors.is_in(self.data.state().cluster_version) => true,
            _ if !merged.has_changed
                && (merging.arrival != Arrival::Log
                    || self.is_echo(&key.element, theirs.as_ref())) =>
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

    /// Whether a record has no news of another region. This region's records come back when that region has logged their repair, and
    /// the values of a field are repeated with its deadlines.
    fn is_echo(&self, element: &Element, record: Option<&Record>) -> bool {
        let is_known = |dot: Dot| {
            Some(dot.origin) == self.data.state().origin
                || element.field().is_some() && self.data.state().coverage.applied.covers(dot)
        };

        let mut is_echo = true;
        if let Some(record) = record {
            record.for_each_version(|_, dot| is_echo &= is_known(dot));
        }
        is_echo
    }

    /// Merges a record of a Redis key, and resets its [hidden sums](super::cleared_sums).
    fn merge_under_clear(
        &mut self,
        key: &RecordKey,
        theirs: Option<Record>,
        merging: &mut RecordMerge<'_>,
        store: &mut impl Store,
    ) -> Result<Merged, StoreError> {
        let Some(clear) = clear_of_sums(self.partition, key, store)? else {
            return self.show_and_merge(key, theirs, merging, store);
        };

        let is_live = self.prepare_sums(key, theirs.as_ref(), &clear, store)?;
        let merged = self.show_and_merge(key, theirs, merging, store)?;

        // The sweep may have passed this record already.
        self.reset_hidden(&key.key, vec![key.element.clone()], &clear, store)?;
        Ok(Merged { is_live, ..merged })
    }

    fn show_and_merge(
        &mut self,
        key: &RecordKey,
        theirs: Option<Record>,
        merging: &mut RecordMerge<'_>,
        store: &mut impl Store,
    ) -> Result<Merged, StoreError> {
        // An early removal tears the state, too.
        if let Some(theirs) = &theirs {
            let cluster_version = self.data.state().cluster_version;
            for_each_writer(cluster_version, theirs, |dot| self.data.show_early([dot]));
        }

        merging.merge_and_store(self.data, key, theirs, store)
    }

    /// Whether a remote record is a known clear that hides nothing new. A clear that was swept here returns from a region that still
    /// has it, by itself or within a later one.
    fn is_obsolete_clear(
        &self,
        key: &RecordKey,
        theirs: Option<&Record>,
        store: &impl Store,
    ) -> Result<bool, StoreError> {
        let Some(Record::Clear(clear)) = theirs else {
            return Ok(false);
        };

        let applied = &self.data.state().coverage.applied;
        if !clear.writers().all(|dot| applied.covers(dot)) {
            return Ok(false);
        }

        // Clears are repeated with the records of their keys, which must not cost a scan each time.
        let ours = self.data.load(key, store)?;
        if matches!(&ours, Some(Record::Clear(ours)) if ours.includes(clear)) {
            return Ok(true);
        }

        let hides_more = |element: &Element, record: Record| {
            let before = match &ours {
                Some(Record::Clear(ours)) => record.without_cleared(element, ours),
                Some(_) | None => Some(record),
            };
            before.is_some_and(|it| it.clone().without_cleared(element, clear) != Some(it))
        };

        let span = Span::prefix(&stored_key(self.partition.records(), &key.key));
        let mut is_obsolete = true;
        let mut count = 0;
        scan_records(store, &span, |name, record| {
            count += 1;
            is_obsolete = count < RECORDS_MAX
                && RecordKey::of_stored(name).is_some_and(|it| !hides_more(&it.element, record));
            continue_if(is_obsolete)
        })?;
        Ok(is_obsolete)
    }

    /// Before a merge: the views of the keys whose expiries may change more than a deadline that is still ahead.
    fn views_before(
        &self,
        records: &[(RecordKey, Option<Record>)],
        store: &impl Read,
    ) -> Result<Vec<EarlierView>, StoreError> {
        let mut views = Vec::new();
        for (name, theirs) in records.iter().filter(|it| it.0.element == Element::Expiry) {
            let ours = self.data.load(name, store)?;
            let has_siblings =
                |record: &Option<Record>| matches!(record, Some(Record::Siblings(_)));
            if ours == *theirs || !has_siblings(&ours) && !has_siblings(theirs) {
                continue;
            }

            let ours = siblings_of(ours);
            let theirs = siblings_of(theirs.clone());
            let mut both = ours.versions.iter().chain(&theirs.versions);
            let written = both.clone().map(|version| version.timestamp);
            let now = Wall(
                written
                    .fold(self.data.state().closed_timestamp, Ord::max)
                    .micros,
            );

            let is_sweep = !has_new_sibling(&ours, &theirs);
            if is_sweep || both.any(|it| due_at(it) <= now) {
                views.push(EarlierView {
                    key: name.key.clone(),
                    before: self.closed_view(&name.key, store)?,
                    is_sweep,
                });
            }
        }
        Ok(views)
    }

    /// After a merge: adds to `changed` what clients see differently than in these views. Returns the keys that the change feed must send
    /// again, because elements have vanished or returned without a change of their own.
    fn compare_views(
        &self,
        views: Vec<EarlierView>,
        changed: &mut Vec<RecordKey>,
        store: &impl Read,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let mut resent = Vec::new();
        for EarlierView {
            key,
            before,
            is_sweep,
        } in views
        {
            let after = self.closed_view(&key, store)?;

            // A sweep removes what its deadline hides, so a large key need not be sent again.
            let differs = after.has_other_elements_than(&before, RECORDS_MAX, store)?;
            if differs.unwrap_or(!is_sweep) {
                changed.push(RecordKey::whole(key.clone()));
                resent.push(RecordKey::whole(key));
            } else if after.deadline() != before.deadline() {
                // The sweep also removes the deadlines of keys that do not exist. Clients are not notified of that.
                let mut budget = RECORDS_MAX;
                if after.type_within(&mut budget, store)? != Some(None) {
                    changed.push(RecordKey::new(key, Element::Expiry));
                }
            }
        }
        Ok(resent)
    }

    fn closed_view(&self, key: &Bytes, store: &impl Read) -> Result<KeyView, StoreError> {
        let time = KeyTime::at(
            Wall(self.data.state().closed_timestamp.micros),
            self.data.state(),
        );
        KeyView::open(self.partition.records(), key, time, store)
    }
}
