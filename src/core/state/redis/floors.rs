//! The floors of Redis keys: how writes and merges raise them, and how the sweep removes what they hide.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::model::element::KeyType;
use crate::model::record::{Record, Version};
use crate::model::store::{Store, StoreError};
use crate::state::change::Change;
use crate::state::growth::progress;
use crate::state::migrate::Rule;
use crate::{Dot, Element, KeyspaceKind, Origin, Read, RecordKey, Timestamp};

use super::RedisKeys;
use super::view::{Gaps, KeyTime, KeyView};

/// The tombstone of a whole key. Of two floors, the greater timestamps count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::state) struct Floor {
    /// It hides all lower marks, except those of blind additions.
    pub(in crate::state) timestamp: Timestamp,
    /// It hides the blind additions that were made before this.
    pub(in crate::state) flushed: Timestamp,
}

impl Floor {
    /// The floor of a writer that removes the blind additions that it has seen.
    pub(in crate::state) fn sparing_blind(timestamp: Timestamp) -> Self {
        Self {
            timestamp,
            flushed: Timestamp::ZERO,
        }
    }

    /// A floor that hides every earlier write.
    pub(in crate::state) fn of_all(timestamp: Timestamp) -> Self {
        Self {
            timestamp,
            flushed: timestamp,
        }
    }

    /// The floor in a record. Zero if there is none.
    pub(in crate::state) fn of(record: Option<&Record>) -> Self {
        match record {
            Some(Record::Latest(floor)) => Self {
                timestamp: floor.timestamp,
                flushed: floor.birth,
            },
            Some(_) | None => Self::default(),
        }
    }
}

impl RedisKeys<'_> {
    /// Returns whether the floor rose.
    pub(super) fn raise_floor(
        &mut self,
        mut wanted: Floor,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        if !Rule::CausalExpiry.is_in(self.data.state().cluster_version) {
            wanted.flushed = Timestamp::ZERO;
        }
        if wanted == Floor::default() {
            return Ok(false);
        }

        let name = change.element(Element::Floor);
        let stored = self.data.load(&name, store)?;
        let before = Floor::of(stored.as_ref());
        if wanted.timestamp <= before.timestamp && wanted.flushed <= before.flushed {
            return Ok(false);
        }

        // No later write may be below the floor.
        self.data.close_timestamp(wanted.timestamp);
        let mut floor = match stored {
            Some(Record::Latest(stored)) if stored.timestamp >= wanted.timestamp => stored,
            Some(_) | None => Version {
                timestamp: wanted.timestamp,
                ..change.version(Timestamp::ZERO, None)
            },
        };
        floor.birth = before.flushed.max(wanted.flushed);
        self.elements()
            .put(name, &Record::Latest(floor), change, store)?;
        Ok(true)
    }

    /// Raises the floor before a remote record is merged, if the record predates a flush. Returns whether the floor rose.
    pub(super) fn raise_floor_before(
        &mut self,
        name: &RecordKey,
        theirs: &Record,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        if !Rule::Floors.is_in(self.data.state().cluster_version) {
            return Ok(false);
        }

        let flushed = self.data.state().cache.last_flush_of(&name.key);
        let is_flushed = |at: &Timestamp| {
            KeyType::of(&name.element).is_some() && theirs.marks().any(|mark| mark < *at)
        };
        let replaced = self.replaced_deadline_v8(name, theirs, store)?;
        let Some(wanted) = flushed.filter(is_flushed).max(replaced) else {
            return Ok(false);
        };

        let mut is_raised = false;
        self.change_internally(&name.key, store, |this, change, store| {
            is_raised = this.raise_floor(Floor::of_all(wanted), change, store)?;
            Ok(())
        })?;
        Ok(is_raised)
    }

    /// Whether a key has anything below its floor. Counts the records that it reads.
    pub(super) fn is_floor_hiding(
        &self,
        key: &Bytes,
        records: &mut usize,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        self.above_floor(key, store)?.hides_any(records, store)
    }

    /// Removes what the floor of a key hides. Returns whether there was anything: then the floor stays until the next collection.
    pub(in crate::state) fn remove_below_floor(
        &mut self,
        key: &Bytes,
        records: &mut usize,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        if !self.is_floor_hiding(key, records, store)? {
            return self.adopt_survivors(key, store);
        }
        let view = self.above_floor(key, store)?;
        self.change_internally(key, store, |this, change, store| {
            this.keep_only(&view, &|_| true, change, store)
        })?;
        Ok(true)
    }

    /// Makes a new key of blind additions or an edit that have outlived a floor. Without the floor, later writes would inherit a birth that a
    /// flush has ended. Returns whether there were any.
    fn adopt_survivors(&mut self, key: &Bytes, store: &mut impl Store) -> Result<bool, StoreError> {
        if !Rule::CausalExpiry.is_in(self.data.state().cluster_version)
            || !self.data.state().cache.was_cache()
        {
            return Ok(false);
        }

        let view = self.above_floor(key, store)?;
        let floor = view.lowest_mark();
        let mut first = None;
        view.records(store, |key_type, _, visible| {
            first = Some((key_type, visible.mark));
            ControlFlow::Break(())
        })?;
        let Some((first_type, first_mark)) = first else {
            return Ok(false);
        };

        let mut survivors = Vec::new();
        for key_type in [KeyType::String, KeyType::Set, KeyType::SortedSet] {
            let birth = view.recorded_birth(key_type, store)?;
            let may_exist = birth > Timestamp::ZERO || key_type == first_type && first_mark < floor;
            survivors.extend((may_exist && birth < floor).then_some(key_type));
        }

        // A new birth would show a collection whose creation has not arrived whole, so the floor must wait for that.
        let shown = view.without_early(&Gaps::of(self.partition, self.data.state()), store)?;
        let is_unmerged = self.data.state().staging.is_unmerged(key);
        let is_incomplete = |key_type: &KeyType| is_unmerged || shown.is_early(*key_type);
        if survivors.iter().any(is_incomplete) {
            return Ok(true);
        }

        self.change_internally(key, store, |this, change, store| {
            let birth = Record::Latest(Version {
                timestamp: floor,
                ..change.version(Timestamp::ZERO, Some(Bytes::new()))
            });
            for &key_type in &survivors {
                this.elements().put(
                    change.element(Element::Birth(key_type)),
                    &birth,
                    change,
                    store,
                )?;
            }
            Ok(())
        })?;
        Ok(!survivors.is_empty())
    }

    /// The view of a key without its expiry.
    fn above_floor(&self, key: &Bytes, store: &impl Read) -> Result<KeyView, StoreError> {
        let keyspace = self.partition.records();
        KeyView::with_expiry(keyspace, key, None, KeyTime::default(), store)
    }

    /// Removes the expiry and the births of a key that has no other record, not even a tombstone: no region can add to it any more.
    /// Returns false if that must wait for another collection.
    pub(in crate::state) fn remove_rest(
        &mut self,
        key: &Bytes,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        if self.partition.kind() != KeyspaceKind::Redis
            || !Rule::Floors.is_in(self.data.state().cluster_version)
        {
            return Ok(true);
        }
        let keyspace = self.partition.records();
        // These lookups are cheaper than the scan below, which may pass over many deleted records.
        let has_birth = self.partition.own_place().is_some()
            && KeyView::plain(keyspace, key).has_births(store)?;
        if !has_birth && self.live_dots(key, Element::Expiry, store)?.is_empty() {
            return Ok(true);
        }
        let elements = self.first_elements(key, KeyType::ALL.len() + 2, store)?;
        if !elements
            .iter()
            .all(|element| matches!(element, Element::Expiry | Element::Birth(_)))
        {
            return Ok(true);
        }
        let (coverage, mut rest) = (&self.data.state().coverage, Vec::new());
        // Only current incarnations count: changes of earlier ones may be lost everywhere, and never arrive.
        let is_being_filled = coverage.collected.iter().any(|dot| {
            let current = coverage.incarnations.get(&dot.origin.region);
            current == Some(&dot.origin.incarnation) && !coverage.applied.covers(dot)
        });
        for element in elements {
            let dots = self.live_dots(key, element.clone(), store)?;
            if dots.is_empty() {
                continue;
            }
            if !dots.iter().all(|dot| coverage.collected.covers(*dot)) || is_being_filled {
                return Ok(false);
            }

            // Only a region whose own change was collected surely has all other records of the key. It may be from before a growth.
            let has_written = |origin: &Origin| dots.iter().any(|dot| dot.origin == *origin);
            if element != Element::Expiry
                || self.data.state().origin.iter().any(has_written)
                || self.inherits(&dots)
                || progress(self.partition, store)?
                    .ancestors
                    .iter()
                    .any(has_written)
            {
                rest.push(element);
            }
        }
        self.change_internally(key, store, |this, change, store| {
            for element in rest {
                match this.data.load(&change.element(element.clone()), store)? {
                    Some(Record::Siblings(_)) => {
                        this.elements()
                            .write_element(element, None, change, store)?;
                    }
                    Some(_) | None => this.remove_expired(element, change, store)?,
                }
            }
            Ok(())
        })?;
        Ok(true)
    }

    /// Whether this region takes the place of the writers of an expiry, all of which have left or begun anew. Otherwise the name of a
    /// deleted key would stay until its deadline. Any collected change of its own will do, such as the one that has deleted the key.
    fn inherits(&self, dots: &[Dot]) -> bool {
        let state = self.data.state();
        let has_ended = |dot: &Dot| {
            let current = state.coverage.incarnations.get(&dot.origin.region);
            current.is_some_and(|it| *it > dot.origin.incarnation)
        };

        Rule::Purges.is_in(state.cluster_version)
            && dots.iter().all(has_ended)
            && state
                .origin
                .is_some_and(|it| state.coverage.collected.get(it) > 0)
    }

    /// The changes that have written an expiry or a birth. Empty if it is deleted.
    fn live_dots(
        &self,
        key: &Bytes,
        element: Element,
        store: &impl Read,
    ) -> Result<Vec<Dot>, StoreError> {
        Ok(
            match self
                .data
                .load(&RecordKey::new(key.clone(), element), store)?
            {
                Some(Record::Latest(version)) if version.value.is_some() => vec![version.dot],
                Some(Record::Siblings(siblings)) => {
                    siblings.versions.iter().map(|it| it.dot).collect()
                }
                Some(_) | None => Vec::new(),
            },
        )
    }
}
