//! Applies an update of a Redis key: how the key is created and deleted, and which mark a write gets.

use bytes::Bytes;

use crate::model::element::KeyType;
use crate::model::record::{Record, WriteKind};
use crate::model::store::{Store, StoreError};
use crate::state::change::Change;
use crate::state::migrate::Rule;
use crate::{Element, Timestamp};

use super::RedisKeys;
use super::floors::Floor;
use super::update::{End, Keep, KeyUpdate, Life, Ttl};
use super::view::{Gaps, KeyView, floor, latest};

/// The births and floors of up to this many regions never have equal timestamps.
const REGIONS_APART: u32 = 256;

impl RedisKeys<'_> {
    pub(in crate::state) fn update_key(
        &mut self,
        update: &KeyUpdate,
        life: Life,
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
        let kind_of = |index| {
            if index < first_blind {
                kind
            } else {
                WriteKind::Blind
            }
        };
        self.update_field_deadlines(update, change, store)?;
        self.change_elements(&update.elements, kind_of, change, store)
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

        // When a cache removes a part of an expired key, no late renewal may bring the rest back. An eviction has a floor of its own.
        let is_only_evicted = matches!(life.end, End::Evicted(_)) && life.birth.is_some();
        let removes_expired = view.has_passed() || update.keep != Keep::All;
        let mut floor = Timestamp::ZERO;
        if life.is_cache && removes_expired && !is_only_evicted {
            floor = view.expired_below();
        }

        self.end_key(view, floor, update, life, change, store)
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
        change.splits_sums = life.is_cache;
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

    /// Raises the floor to at least `floor`, and removes what the update does not keep. Returns the view afterwards.
    pub(in crate::state) fn end_key(
        &mut self,
        view: KeyView,
        mut floor: Timestamp,
        update: &KeyUpdate,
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
        match update.keep {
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
        KeyView::open(self.partition.records(), change.key, update.time, store)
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
