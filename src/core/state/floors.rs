//! The floors of Redis keys: how merges raise them, and how the sweep removes what they hide. Since cluster version 8.

use bytes::Bytes;

use crate::databases::client_key;
use crate::element::KeyType;
use crate::record::{Expired, Record, Version};
use crate::store::{Store, StoreError, continue_if};
use crate::{Element, Feature, KeyspaceKind, Read, RecordKey, Timestamp, Wall};

use super::StateMachine;
use super::growth::progress;
use super::key_view::{KeyTime, KeyView, floor, latest};
use super::write::Change;

impl StateMachine {
    pub(super) fn raise_floor(
        &mut self,
        timestamp: Timestamp,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if timestamp <= floor(self.partition.records(), change.key, store)? {
            return Ok(());
        }
        // No later write may be below the floor.
        self.state.closed_timestamp = self.state.closed_timestamp.max(timestamp);
        let tombstone = change.version(Timestamp::ZERO, None);
        let record = Record::Latest(Version {
            timestamp,
            ..tombstone
        });
        self.put(change.element(Element::Floor), &record, change, store)
    }

    /// Raises the floor before a remote record is merged, if the record predates a flush, or its key was born after the deadline that it
    /// replaces. Returns whether the floor rose.
    pub(super) fn raise_floor_before(
        &mut self,
        RecordKey { key, element }: &RecordKey,
        theirs: &Record,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        if !Feature::Floors.is_in(self.state.cluster_version) {
            return Ok(false);
        }
        // An earlier record of this command may have replaced the first deadline.
        self.garbage.deadlines.refill(store)?;
        let flushed = self.state.cache.flushed.get(&client_key(key).0).copied();
        let is_flushed = |at: &Timestamp| {
            KeyType::of(element).is_some() && theirs.marks().any(|mark| mark < *at)
        };
        let replaced = match (element, theirs) {
            (Element::Value, Record::Latest(it)) if it.value.is_some() => {
                self.deadline_before(key, it, it.timestamp, store)?
            }
            (Element::Expiry, Record::Latest(it)) => {
                self.deadline_before(key, it, it.birth, store)?
            }
            _ => None,
        };
        let Some(wanted) = flushed.filter(is_flushed).max(replaced) else {
            return Ok(false);
        };
        let is_raised = wanted > floor(self.partition.records(), key, store)?;
        self.change_internally(key, store, |this, change, store| {
            this.raise_floor(wanted, change, store)
        })?;
        Ok(is_raised)
    }

    /// The floor of the deadline that a value or an expiry replaces, if its key was born after that.
    fn deadline_before(
        &self,
        key: &Bytes,
        theirs: &Version,
        birth: Timestamp,
        store: &impl Read,
    ) -> Result<Option<Timestamp>, StoreError> {
        if self
            .earliest_expiry()
            .is_none_or(|first| first.0 > birth.micros)
        {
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

    /// Whether a key has anything below its floor. Counts the records that it reads.
    pub(super) fn is_floor_hiding(
        &self,
        key: &Bytes,
        records: &mut usize,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        let (view, mut is_hiding) = (self.above_floor(key, store)?, false);
        view.records(store, |_, _, visible| {
            (*records, is_hiding) = (*records + visible.cost(), visible.has_expired);
            continue_if(!is_hiding)
        })?;
        Ok(is_hiding)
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

        let after_deadline = KeyTime::at(Wall(u64::MAX), &self.state);
        let view = KeyView::with_expiry(keyspace, key, Some(&removed), after_deadline, store)?;
        if view.lowest_mark() == floor(keyspace, key, store)? {
            // The deadline is cancelled, or the floor hides as much.
            return Ok(false);
        }

        let mut is_found = false;
        view.records(store, |_, _, visible| {
            is_found = visible.has_expired;
            continue_if(!is_found)
        })?;
        Ok(is_found)
    }

    /// Removes what the floor of a key hides. Returns whether there was anything: then the floor stays until the next collection.
    pub(super) fn remove_below_floor(
        &mut self,
        key: &Bytes,
        records: &mut usize,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        if !self.is_floor_hiding(key, records, store)? {
            return Ok(false);
        }
        let view = self.above_floor(key, store)?;
        self.change_internally(key, store, |this, change, store| {
            this.keep_only(&view, &|_| true, change, store)
        })?;
        Ok(true)
    }

    /// The view of a key without its expiry.
    fn above_floor(&self, key: &Bytes, store: &impl Read) -> Result<KeyView, StoreError> {
        let keyspace = self.partition.records();
        KeyView::with_expiry(keyspace, key, None, KeyTime::default(), store)
    }

    /// Removes the expiry and the births of a key that has no other record, not even a tombstone: no region can add to it any more.
    /// Returns false if that must wait for another collection.
    pub(super) fn remove_rest(
        &mut self,
        key: &Bytes,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        if self.partition.kind() != KeyspaceKind::Redis
            || !Feature::Floors.is_in(self.state.cluster_version)
        {
            return Ok(true);
        }
        let keyspace = self.partition.records();
        // These lookups are cheaper than the scan below, which may pass over many deleted records.
        let has_birth = self.partition.own_place().is_some()
            && KeyView::plain(keyspace, key).has_births(store)?;
        if !has_birth && latest(keyspace, key, Element::Expiry, store)?.is_none() {
            return Ok(true);
        }
        let elements = self.first_elements(key, KeyType::ALL.len() + 1, store)?;
        if !elements
            .iter()
            .all(|element| matches!(element, Element::Expiry | Element::Birth(_)))
        {
            return Ok(true);
        }
        let (coverage, mut rest) = (&self.state.coverage, Vec::new());
        // Only current incarnations count: changes of earlier ones may be lost everywhere, and never arrive.
        let is_being_filled = coverage.collected.iter().any(|dot| {
            let current = coverage.incarnations.get(&dot.origin.region);
            current == Some(&dot.origin.incarnation) && !coverage.applied.covers(dot)
        });
        for element in elements {
            let Some(version) = latest(keyspace, key, element.clone(), store)? else {
                continue;
            };
            if !coverage.collected.covers(version.dot) || is_being_filled {
                return Ok(false);
            }
            // Only a region whose own change was collected surely has all other records of the key. It may be from before a growth.
            if element != Element::Expiry
                || self.state.origin == Some(version.dot.origin)
                || progress(self.partition, store)?
                    .ancestors
                    .contains(&version.dot.origin)
            {
                rest.push(element);
            }
        }
        self.change_internally(key, store, |this, change, store| {
            let mut rest = rest.into_iter();
            rest.try_for_each(|element| this.remove_expired(element, change, store))
        })?;
        Ok(true)
    }
}
