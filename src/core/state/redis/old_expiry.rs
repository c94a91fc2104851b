//! Merges the expiries that were written up to cluster version 8. Such an expiry is one version, of which the later change wins.
//!
//! This runs at every cluster version. An old expiry stays in the store until its deadline is changed or swept, and another region may
//! send one at any time.

use bytes::Bytes;

use crate::model::record::{Expired, Record, Siblings, Version};
use crate::model::store::{Store, StoreError};
use crate::state::State;
use crate::state::migrate::Rule;
use crate::{Element, Read, RecordKey, Timestamp, Wall};

use super::RedisKeys;
use super::deadlines::siblings_of;
use super::view::{KeyTime, KeyView, expiry, floor, latest};

/// Merges an old expiry with siblings. The later change wins.
pub(super) fn later_expiry(old: Record, new: Siblings) -> Record {
    let mut is_replaced = false;
    old.for_each_version(|timestamp, dot| {
        let mut versions = new.versions.iter();
        is_replaced = new.removed.covers(dot) || versions.any(|it| it.rank() >= (timestamp, dot));
    });

    if is_replaced {
        Record::Siblings(new)
    } else {
        old
    }
}

/// Up to cluster version 6, a sweep marks an expiry by setting `expires`. This clears the mark if the change that wrote the
/// expiry has arrived only in part.
///
/// If that change is lost for good, no other region sweeps the expiry and none collects it, so the copies would differ forever.
pub(super) fn undo_early_sweep(state: &State, expiry: &mut Version) {
    if Rule::CausalExpiry.is_in(state.cluster_version) && !state.coverage.applied.covers(expiry.dot)
    {
        expiry.expires = None;
    }
}

impl RedisKeys<'_> {
    /// The floor that must take the place of an old expiry before a remote record replaces or cancels it.
    pub(super) fn replaced_deadline_v8(
        &mut self,
        RecordKey { key, element }: &RecordKey,
        theirs: &Record,
        store: &impl Store,
    ) -> Result<Option<Timestamp>, StoreError> {
        // An earlier record of this command may have replaced the first deadline.
        self.data.garbage_mut().refill_deadlines(store)?;

        if *element == Element::Expiry
            && let Some(ours) = self
                .data
                .load(&RecordKey::new(key.clone(), Element::Expiry), store)?
            && let (Record::Latest(old), Record::Siblings(new))
            | (Record::Siblings(new), Record::Latest(old)) = (&ours, theirs)
            && !new.context().covers(old.dot)
        {
            // `later_expiry` keeps only one of the two.
            let mut both = siblings_of(Some(Record::Latest(old.clone())));
            both.versions.extend_from_slice(&new.versions);
            let lifetimes =
                KeyView::plain(self.partition.records(), key).lifetimes(&both, store)?;
            return Ok(Some(lifetimes.ended()));
        }

        match (element, theirs) {
            (Element::Value, Record::Latest(it)) if it.value.is_some() => {
                self.deadline_before(key, it, it.last_set().unwrap_or_default(), store)
            }
            (Element::Expiry, Record::Latest(it)) => self.deadline_before(key, it, it.birth, store),
            _ => Ok(None),
        }
    }

    /// The floor of the deadline that a value or an expiry replaces, if its key was born after that.
    fn deadline_before(
        &self,
        key: &Bytes,
        theirs: &Version,
        birth: Timestamp,
        store: &impl Read,
    ) -> Result<Option<Timestamp>, StoreError> {
        let earliest = self.data.garbage().earliest_expiry();
        if earliest.is_none_or(|first| first.0 > birth.micros) {
            return Ok(None);
        }
        let keyspace = self.partition.records();
        let ours = latest(keyspace, key, Element::Expiry, store)?;
        let Some(ours) = ours.filter(|ours| ours.rank() < theirs.rank()) else {
            return Ok(None);
        };
        let view = KeyView::with_expiry(keyspace, key, Some(&ours), KeyTime::default(), store)?;
        Ok(view.floor_of_deadline().filter(|floor| *floor <= birth))
    }

    /// Whether the sweep's removal of an expiry would leave elements that its deadline hides, now or later. That removal may arrive
    /// before the removals of these elements.
    pub(super) fn leaves_expiring_elements(
        &self,
        key: &Bytes,
        removal: &Expired,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        let keyspace = self.partition.records();
        let expiry = latest(keyspace, key, Element::Expiry, store)?;
        let Some(removed) = expiry.filter(|expiry| expiry.rank() <= removal.of) else {
            return Ok(false);
        };

        let after_deadline = KeyTime::at(Wall(u64::MAX), self.data.state());
        let view = KeyView::with_expiry(keyspace, key, Some(&removed), after_deadline, store)?;
        if view.lowest_mark() == floor(keyspace, key, store)?.timestamp {
            // The deadline is cancelled, or the floor hides as much.
            return Ok(false);
        }

        view.hides_any(&mut 0, store)
    }

    /// The expiries that have passed here, and that these records renew or remove.
    pub(super) fn passed_expiries(
        &self,
        records: &[(RecordKey, Option<Record>)],
        store: &impl Read,
    ) -> Result<Vec<(Bytes, Version)>, StoreError> {
        let closed = Wall(self.data.state().closed_timestamp.micros);
        let mut passed = Vec::new();
        for (RecordKey { key, element }, theirs) in records {
            if let (Element::Expiry, Some(Record::Latest(theirs))) = (element, theirs)
                && Rule::KeyLife.is_in(self.data.state().cluster_version)
                && let Some(ours) = latest(self.partition.records(), key, Element::Expiry, store)?
                && ours.rank() < theirs.rank()
                && let Some(deadline) = ours.value.as_deref().and_then(expiry)
                && deadline <= closed
            {
                passed.push((key.clone(), ours));
            }
        }
        Ok(passed)
    }

    /// The keys that still have elements which the `passed` expiries were hiding. The change feed may have left those out.
    pub(super) fn revived(
        &self,
        passed: &[(Bytes, Version)],
        store: &impl Read,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let time = KeyTime::at(
            Wall(self.data.state().closed_timestamp.micros),
            self.data.state(),
        );
        let mut revived = Vec::new();
        for (key, expiry) in passed {
            let view =
                KeyView::with_expiry(self.partition.records(), key, Some(expiry), time, store)?;
            if view.has_passed() && view.has_hidden(view.first(store)?.key_type, store)? {
                revived.push(RecordKey::whole(key.clone()));
            }
        }
        Ok(revived)
    }
}
