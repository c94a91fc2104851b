//! Applies an update of a Redis key: how the key is created and deleted, and which mark a write gets.

use bytes::Bytes;

use crate::model::element::KeyType;
use crate::model::record::{Record, WriteKind};
use crate::model::store::{Store, StoreError};
use crate::state::change::Change;
use crate::state::migrate::Rule;
use crate::{Element, Feature, RecordKey, Timestamp};

use super::RedisKeys;
use super::expiry::PASSED_MAX;
use super::floors::Floor;
use super::update::{End, Keep, KeyUpdate, Life, Ttl};
use super::view::{Gaps, KeyTime, KeyView, floor, latest};

/// The births and floors of up to this many regions never have equal timestamps.
const REGIONS_APART: u32 = 256;

/// What ends of a key before an update writes it.
#[derive(Clone, Copy)]
pub(in crate::state) struct Ending {
    /// The floor rises to at least this.
    floor: Timestamp,
    keep: Keep,
    time: KeyTime,
}

impl KeyUpdate {
    pub(in crate::state) fn ending(&self, floor: Timestamp) -> Ending {
        Ending {
            floor,
            keep: self.keep,
            time: self.time,
        }
    }
}

impl RedisKeys<'_> {
    /// Applies an update whose first `dependent` elements were written only because they existed.
    pub(in crate::state) fn update_key(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        dependent: usize,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        for range in &update.trimmed {
            self.elements().trim_items(range, change, store)?;
        }
        if update.ttl == Ttl::Swept {
            return self.sweep_key(update, life, change, store);
        }

        let has_value = update.has_value();
        let is_set = has_value && update.intent.is_set;
        // In a cache, a value needs no earlier write to be whole. So an edit inherits only to expire with its key.
        let has_deadline = matches!(update.ttl, Ttl::Same | Ttl::Until(_));
        let is_birth = is_set || has_value && life.is_cache && !has_deadline;
        let inherited = if is_birth { None } else { life.birth };

        let has_updates = self.has_between_regions(Feature::Updates, life);
        change.deletes_updates = has_updates && life.end == End::Deleted;

        let view = self.begin_update(update, life, inherited, change, store)?;
        let mut birth = inherited.map(|seen| seen.max(view.lowest_mark()));
        if let Some(birth) = &mut birth
            && life.is_cache
            && !life.is_single_region
            && update.has_checked_members()
        {
            // The writer may have seen only blind additions that have outlived the floor.
            *birth = floor(self.partition.records(), change.key, store)?
                .timestamp
                .max(*birth);
        }
        self.mark_change(update, life, birth, &view, change, store)?;
        self.update_expiry(update, life, birth, &view, change, store)?;

        let mut kind = WriteKind::Plain;
        if has_value && !is_set {
            let before = latest(self.partition.records(), change.key, Element::Value, store)?;
            kind = WriteKind::Edit(before.and_then(|it| it.last_set()).unwrap_or_default());
        }
        let first_blind = update
            .elements
            .put
            .len()
            .saturating_sub(update.intent.blind);
        let finds_key = has_updates && life.birth.is_some() && life.end == End::None;
        let keeps_expiring = has_deadline && view.deadline().is_some();
        let kind_of = |index, element: &Element| {
            if index >= first_blind {
                return (WriteKind::Blind, false);
            }

            // Only `LSET` overwrites an item.
            let is_edit = kind != WriteKind::Plain || matches!(element, Element::Item(_));
            let is_update = index < dependent || is_edit || keeps_expiring;
            (kind, finds_key && is_update && element.can_be_updated())
        };

        if self.may_be_renewed(&view, life) {
            self.reset_overwritten_sums(&update.elements, &view, change, store)?;
        }
        self.update_field_deadlines(update, change, store)?;
        self.change_elements(&update.elements, kind_of, change, store)
    }

    /// Whether the partition has a feature that only concurrent writes of other regions need.
    fn has_between_regions(&self, feature: Feature, life: Life) -> bool {
        feature.is_in(self.data.state().cluster_version) && !life.is_single_region
    }

    /// Whether a key has expired here, and keeps its elements in case another region has renewed it in time.
    pub(super) fn may_be_renewed(&self, view: &KeyView, life: Life) -> bool {
        self.has_between_regions(Feature::LateRenewals, life)
            && !life.is_cache
            && view.passed_deadlines() > 0
    }

    /// Ends what the update does not keep of the old key. Returns the view of the rest.
    fn begin_update(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        inherited: Option<Timestamp>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<KeyView, StoreError> {
        let view = self.open_update(update, life, inherited, change, store)?;

        if self.may_be_renewed(&view, life) {
            return self.end_renewable_key(view, update, life, change, store);
        }

        // When a cache removes a part of an expired key, no late renewal may bring the rest back. An eviction has a floor of its own.
        let is_only_evicted = matches!(life.end, End::Evicted(_)) && life.birth.is_some();
        let removes_expired = view.has_passed() || update.keep != Keep::All;
        let mut floor = Timestamp::ZERO;
        if life.is_cache && removes_expired && !is_only_evicted {
            floor = view.expired_below();
        }

        self.end_key(view, update.ending(floor), life, change, store)
    }

    /// Like [`Self::end_key`], for a key that [may be renewed](Self::may_be_renewed). Its expired elements are left to the sweep, which
    /// waits for the other regions, unless the update deletes or replaces the key.
    fn end_renewable_key(
        &mut self,
        view: KeyView,
        update: &KeyUpdate,
        life: Life,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<KeyView, StoreError> {
        // The expiry forgets all but a few deadlines. If a key is made anew again and again, none of them stays until the sweep is due.
        let awaits_sweep = view.passed_deadlines() <= PASSED_MAX;
        if let Keep::Only(kept) = update.keep
            && awaits_sweep
            && life.end == End::None
            && !update.has_value()
            && !view.stores_type_beside(kept, store)?
        {
            // No tombstone tells the readers of the change feed that the old elements are gone. They get a string as a whole anyway.
            if view.has_passed() && kept != KeyType::String {
                let whole = RecordKey::whole(change.key.clone());
                change.changed_keys.push(whole);
            }
            return Ok(view);
        }

        // A `DEL` that has found no key must still remove what earlier writes have left. And a new key has nothing to keep, which spares
        // the search for it.
        let is_new = life.birth.is_none() && view.has_passed() && update.keep != Keep::All;
        let keep = if life.end == End::Deleted || is_new {
            Keep::Nothing
        } else {
            update.keep
        };

        let ending = Ending {
            keep,
            ..update.ending(Timestamp::ZERO)
        };
        self.end_key(view, ending, life, change, store)
    }

    /// Settles the timestamp of an update, and reads as much of the floor and the expiry as it needs.
    pub(in crate::state) fn open_update(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        inherited: Option<Timestamp>,
        change: &mut Change<'_>,
        store: &impl Store,
    ) -> Result<KeyView, StoreError> {
        if life.is_cache && self.data.has_cache_state() {
            self.data.cache_mut().note_cache_write();
        }
        if life.is_cache && (inherited.is_none() || life.end == End::Deleted) {
            change.timestamp = self.own_timestamp(change);
        }

        let keyspace = self.partition.records();
        if life.has_expiry || update.keep != Keep::All {
            KeyView::open(keyspace, change.key, update.time, store)
        } else {
            Ok(KeyView::plain(keyspace, change.key))
        }
    }

    /// Chooses the mark of the written elements. Without a `birth` the key is new, which a cache records.
    pub(in crate::state) fn mark_change(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        birth: Option<Timestamp>,
        view: &KeyView,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key_type = update.key_type();
        change.keeps_births =
            self.has_between_regions(Feature::CounterBirths, life) && !life.is_cache;
        change.splits_sums = life.is_cache || change.keeps_births;
        change.lowest_mark = view.lowest_mark();

        change.mark = match (birth, key_type, view.time_to_live(), update.ttl) {
            (Some(birth), Some(key_type), ..) if life.is_cache => {
                birth.max(view.birth_of(key_type, store)?)
            }
            // An expiry of cluster version 7 has no birth.
            (Some(_), _, Some((set_at, Timestamp::ZERO)), Ttl::Same) => {
                set_at.max(view.lowest_mark())
            }
            (_, _, Some((_, Timestamp::ZERO)), _) => change.timestamp,
            (Some(birth), _, Some((_, recorded)), Ttl::Same | Ttl::Until(_)) => birth.max(recorded),
            _ => change.timestamp,
        };

        if let Some(collection) = key_type.filter(|of| *of != KeyType::String)
            && life.is_cache
            && birth.is_none()
        {
            self.write_latest(
                Element::Birth(collection),
                Some(&Bytes::new()),
                change,
                store,
            )?;
        }
        Ok(())
    }

    /// Raises the floor, and removes what is not kept. Returns the view afterwards.
    pub(in crate::state) fn end_key(
        &mut self,
        view: KeyView,
        Ending {
            mut floor,
            keep,
            time,
        }: Ending,
        life: Life,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<KeyView, StoreError> {
        match life.end {
            End::Deleted if life.is_cache => floor = change.timestamp,
            End::Deleted if !life.is_single_region => self.write_tombstone(change, store)?,
            End::Evicted(birth) => {
                floor = floor.max(birth.next());
                self.remove_expired(Element::Value, change, store)?;
            }
            End::Deleted | End::None => {}
        }
        if floor > Timestamp::ZERO && !life.is_single_region {
            self.raise_floor(Floor::sparing_blind(floor), change, store)?;
        }
        match keep {
            Keep::All if life.end == End::None => return Ok(view),
            Keep::All => {}
            // A cache keeps the other types, because removing them might leave part of their creation behind.
            Keep::Only(kept) => {
                self.keep_only(&view, &|of| of == kept || life.is_cache, change, store)?;
            }
            // Without blind additions, the floor hides the rest of an early collection.
            Keep::Nothing
                if life.end != End::None
                    && !Rule::CausalExpiry.is_in(self.data.state().cluster_version) =>
            {
                self.keep_only(&view, &|_| false, change, store)?;
            }
            Keep::Nothing => {
                let gaps = Gaps::of(self.partition, self.data.state());
                let seen = view.clone().without_early(&gaps, store)?;
                self.keep_only(&view, &|of| seen.is_early(of), change, store)?;

                // The blind additions of an early collection outlive a `DEL`, which has not seen them, but not a flush.
                if life.end == End::Deleted
                    && seen.has_early()
                    && let Some(flushed) = self.data.state().cache.last_flush_of(change.key)
                {
                    self.raise_floor(Floor::of_all(flushed), change, store)?;
                }
            }
        }

        if !life.has_expiry {
            return Ok(view);
        }
        // A value that is gone no longer cancels the expiry.
        KeyView::open(self.partition.records(), change.key, time, store)
    }

    /// Deletes all earlier values, including those that have not arrived yet.
    fn write_tombstone(
        &mut self,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let name = change.element(Element::Value);
        let replaced = match self.data.load(&name, store)? {
            Some(Record::Latest(before)) => change.replaced(&before),
            Some(_) | None => Timestamp::ZERO,
        };
        let record = Record::Latest(change.version(replaced, None));
        self.elements().put(name, &record, change, store)
    }

    /// Rounds the timestamp of a change up to one that no other region uses for a birth or a floor. Of two refills, one must be later.
    fn own_timestamp(&self, change: &Change<'_>) -> Timestamp {
        let regions = self.data.state().coverage.incarnations.keys().zip(1..);
        let before = regions.take_while(|(it, _)| **it < change.dot.origin.region);
        let own = before.last().map_or(0, |(_, count)| count % REGIONS_APART);
        let Timestamp { micros, logical } = change.timestamp;
        match logical.checked_add(own.wrapping_sub(logical) % REGIONS_APART) {
            Some(logical) => Timestamp { micros, logical },
            None => Timestamp {
                micros: micros.saturating_add(1),
                logical: own,
            },
        }
    }
}
