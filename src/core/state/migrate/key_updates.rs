//! Applies the effects of Redis commands that were logged at cluster versions 4 to 8. Their expiry is one version, of which the later
//! change wins; [`crate::state::redis::old_expiry`] merges it from then on.

use bytes::Bytes;

use crate::model::record::{Record, Version};
use crate::model::store::{Store, StoreError};
use crate::state::change::Change;
use crate::state::redis::RedisKeys;
use crate::state::redis::change::Deletion;
use crate::state::redis::update::{End, Keep, KeyUpdate, Life, Ttl};
use crate::state::redis::view::{KeyView, SMALL_KEY_RECORDS, expiry, floor};
use crate::{Collection, Element, Timestamp, Wall};

/// The expiry of a deleted key is kept for this long, in microseconds. Until then, other regions may not have deleted the key, and a writer
/// that recreates it must know.
const EXPIRY_KEPT: u64 = 20 * 60 * 1_000_000;

impl RedisKeys<'_> {
    /// Deletes a key by the rules of cluster versions 4 to 6.
    pub(in crate::state) fn delete_key(
        &mut self,
        deletion: Deletion,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if deletion == Deletion::Expired && self.is_expiry_outdated(change, store)? {
            return self.delete_element(Element::Expiry, deletion, change, store);
        }
        let mut elements = self.first_elements(change.key, SMALL_KEY_RECORDS + 1, store)?;
        if elements.len() > SMALL_KEY_RECORDS {
            self.elements().clear(Collection::Set, change, store)?;
            self.elements().clear(Collection::Map, change, store)?;
            elements = vec![Element::Value, Element::Counter, Element::Expiry];
        }
        for element in elements {
            self.delete_element(element, deletion, change, store)?;
        }
        Ok(())
    }

    /// Whether the value was written after the expiry, by a region that had not seen it.
    fn is_expiry_outdated(
        &self,
        change: &Change<'_>,
        store: &impl Store,
    ) -> Result<bool, StoreError> {
        let written = |element| {
            Ok(match self.data.load(&change.element(element), store)? {
                Some(Record::Latest(version)) if version.value.is_some() => version.timestamp,
                Some(_) | None => Timestamp::ZERO,
            })
        };
        Ok(written(Element::Value)? > written(Element::Expiry)?)
    }

    fn delete_element(
        &mut self,
        element: Element,
        deletion: Deletion,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if deletion == Deletion::Wanted || !matches!(element, Element::Value | Element::Expiry) {
            return self.remove_element(element, change, store);
        }

        let is_expiry = element == Element::Expiry;
        let key = change.element(element);
        if let Some(Record::Latest(version)) = self.data.load(&key, store)? {
            // The version keeps its rank, so that any later write of another region wins. The expiry goes on hiding the key until
            // all regions have deleted what they had.
            let deadline = version.value.as_deref().and_then(expiry);
            let deadline = deadline.map(|at| Wall(at.0.saturating_add(EXPIRY_KEPT)));
            let expired = Record::Latest(Version {
                expires: version.expires.or(deadline.filter(|_| is_expiry)),
                value: version.value.filter(|_| is_expiry),
                ..version
            });
            self.elements().put(key, &expired, change, store)?;
        }
        Ok(())
    }

    /// Applies an update by the rules of cluster version 7.
    pub(in crate::state) fn update_key_v7(
        &mut self,
        update: &KeyUpdate,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (keyspace, key) = (self.partition.records(), change.key);
        if update.keep != Keep::All {
            let view = KeyView::open(keyspace, key, update.time, store)?;
            self.keep_only(&view, &|of| update.keep == Keep::Only(of), change, store)?;
        }
        change.mark = change.timestamp;
        match update.ttl {
            Ttl::Untouched => {}
            Ttl::None => {
                let view = KeyView::open(keyspace, key, update.time, store)?;
                if view.deadline().is_some() {
                    self.write_latest(Element::Expiry, None, change, store)?;
                }
            }
            Ttl::Same => {
                let set_at = match self.data.load(&change.element(Element::Expiry), store)? {
                    Some(Record::Latest(it)) if it.value.is_some() => Some(it.timestamp),
                    Some(Record::Siblings(it)) => it.versions.iter().map(|it| it.timestamp).max(),
                    Some(_) | None => None,
                };
                let mark = set_at.unwrap_or(change.timestamp);
                // Another region may have the next cluster version already.
                change.mark = mark.max(floor(keyspace, key, store)?.timestamp);
            }
            Ttl::Until(deadline) => {
                self.write_latest(Element::Expiry, Some(&encoded(deadline)), change, store)?;
            }
            Ttl::Swept => self.remove_expired(Element::Expiry, change, store)?,
        }
        self.apply_change(&update.elements, change, store)
    }

    /// Applies an update by the rules of cluster version 8: every value is a birth, and a passed deadline becomes the floor.
    pub(in crate::state) fn update_key_v8(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let inherited = if update.has_value() { None } else { life.birth };
        let view = self.open_update(update, life, inherited, change, store)?;

        // Outside caches, the sweep needs no floor: all regions have what it removes. An eviction spares what was born later.
        let is_write = match (update.ttl, life.end) {
            (Ttl::Swept, _) => life.is_cache,
            (_, End::Evicted(_)) => life.birth.is_none(),
            (_, End::None | End::Deleted) => true,
        };
        let mut floor = Timestamp::ZERO;
        if is_write && view.expired_below() > Timestamp::ZERO {
            floor = view.lowest_mark();
        }
        let view = self.end_key(view, update.ending(floor), life, change, store)?;

        let birth = inherited.map(|seen| seen.max(view.lowest_mark()));
        match update.ttl {
            Ttl::None if view.deadline().is_some() => {
                self.write_expiry(None, birth, &view, change, store)?;
            }
            Ttl::Until(at) => self.write_expiry(Some(encoded(at)), birth, &view, change, store)?,
            Ttl::Swept => self.remove_expired(Element::Expiry, change, store)?,
            Ttl::None | Ttl::Untouched | Ttl::Same => {}
        }

        self.mark_change(update, life, birth, &view, change, store)?;
        self.apply_change(&update.elements, change, store)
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
            (Some(birth), None) => match self.data.load(&name, store)? {
                Some(Record::Latest(removed)) if removed.value.is_none() => removed.birth,
                // The evaluator knows only when it created the key. The stored mark may be later.
                Some(_) | None => birth.max(view.first_mark(store)?),
            },
        };
        let version = change.version(Timestamp::ZERO, deadline);
        let record = Record::Latest(Version { birth, ..version });
        self.elements().put(name, &record, change, store)
    }
}

fn encoded(deadline: u64) -> Bytes {
    Bytes::copy_from_slice(&deadline.to_be_bytes())
}
