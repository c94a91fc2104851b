//! The lifecycle of a Redis key: how it is created and deleted, and which mark a write gets. Since cluster version 8; `docs/internals/replication.md`
//! has the rules.

use bytes::Bytes;

use crate::element::KeyType;
use crate::record::{Record, Version};
use crate::store::{Store, StoreError};
use crate::{Element, Timestamp};

use super::StateMachine;
use super::key_update::{End, Keep, KeyUpdate, Life, Ttl, encoded};
use super::key_view::{Gaps, KeyView};
use super::write::Change;

/// The births and floors of up to this many regions never have equal timestamps.
const REGIONS_APART: u32 = 256;

impl StateMachine {
    pub(super) fn update_life(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (keyspace, key) = (self.partition.records(), change.key);
        let put = update.elements.put.iter().map(|(element, _)| element);
        let written = put.chain(update.elements.add.iter().map(|(element, _)| element));
        let key_type = written.clone().find_map(KeyType::of);
        let is_set =
            key_type == Some(KeyType::String) && written.clone().any(|it| *it == Element::Value);
        self.state.cache.was_cache |= life.is_cache && self.has_cache_state();
        let inherited = life.birth.filter(|_| !is_set);
        if life.is_cache && (inherited.is_none() || life.end == End::Deleted) {
            change.timestamp = self.own_timestamp(change);
        }
        let mut view = KeyView::plain(keyspace, key);
        if life.has_expiry || update.keep != Keep::All {
            view = KeyView::open(keyspace, key, update.time, store)?;
        }
        if self.end_key(&view, update, life, change, store)? && life.has_expiry {
            // A value that is gone no longer cancels the expiry.
            view = KeyView::open(keyspace, key, update.time, store)?;
        }
        let birth = inherited.map(|seen| seen.max(view.lowest_mark()));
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
        match update.ttl {
            Ttl::None if view.deadline().is_some() => {
                self.write_expiry(None, birth, &view, change, store)?;
            }
            Ttl::Until(at) => self.write_expiry(Some(encoded(at)), birth, &view, change, store)?,
            Ttl::Swept => self.remove_expired(Element::Expiry, change, store)?,
            Ttl::None | Ttl::Untouched | Ttl::Same => {}
        }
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
        self.change_key(&update.elements, change, store)
    }

    /// Raises the floor, and removes what the update does not keep. Returns whether there may have been something to remove.
    fn end_key(
        &mut self,
        view: &KeyView,
        update: &KeyUpdate,
        life: Life,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        // Outside caches, the sweep needs no floor: all regions have what it removes. An eviction spares what was born later.
        let is_write = match (update.ttl, life.end) {
            (Ttl::Swept, _) => life.is_cache,
            (_, End::Evicted(_)) => life.birth.is_none(),
            (_, End::None | End::Deleted) => true,
        };
        let mut floor = Timestamp::ZERO;
        if is_write && view.has_passed() {
            floor = view.lowest_mark();
        }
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
            self.raise_floor(floor, change, store)?;
        }
        match update.keep {
            Keep::All => return Ok(life.end != End::None),
            // A cache keeps the other types, because removing them might leave part of their creation behind.
            Keep::Only(kept) => {
                self.keep_only(view, &|of| of == kept || life.is_cache, change, store)?;
            }
            Keep::Nothing if life.end != End::None => {
                self.keep_only(view, &|_| false, change, store)?;
            }
            Keep::Nothing => {
                let gaps = Gaps::of(self.partition, &self.state);
                let seen = view.clone().without_early(&gaps, store)?;
                self.keep_only(view, &|of| seen.is_early(of), change, store)?;
            }
        }
        Ok(true)
    }

    /// Deletes all earlier values, including those that have not arrived yet.
    fn write_tombstone(
        &mut self,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let name = change.element(Element::Value);
        let replaced = match self.load(&name, store)? {
            Some(Record::Latest(before)) => change.replaced(&before),
            Some(_) | None => Timestamp::ZERO,
        };
        let record = Record::Latest(change.version(replaced, None));
        self.put(name, &record, change, store)
    }

    /// Sets or removes the deadline of a key with this birth, or of a new one. Renewals and `PERSIST` keep the birth that is recorded.
    fn write_expiry(
        &mut self,
        deadline: Option<Bytes>,
        birth: Option<Timestamp>,
        view: &KeyView,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let name = change.element(Element::Expiry);
        let birth = match (birth, view.time_to_live()) {
            (None, _) => change.timestamp,
            (Some(_), Some((_, recorded))) => recorded,
            (Some(birth), None) => match self.load(&name, store)? {
                Some(Record::Latest(removed)) if removed.value.is_none() => removed.birth,
                // The evaluator knows only when it created the key. The stored mark may be later.
                Some(_) | None => birth.max(view.first_mark(store)?),
            },
        };
        let version = change.version(Timestamp::ZERO, deadline);
        let record = Record::Latest(Version { birth, ..version });
        self.put(name, &record, change, store)
    }

    /// Rounds the timestamp of a change up to one that no other region uses for a birth or a floor. Of two refills, one must be later.
    fn own_timestamp(&self, change: &Change<'_>) -> Timestamp {
        let regions = self.state.coverage.incarnations.keys().zip(1..);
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
