//! The rules of cluster versions 4 to 8. A partition applies them until `sterna upgrade finish`, and its replicas may be of an earlier
//! release until then. So their results must never change.
//!
//! Their expiry is one version, and the later change wins. Such an expiry stays in the store until its deadline is changed or swept.

use bytes::Bytes;

use crate::model::record::{Expired, Record, Siblings, Version, WriteKind};
use crate::model::store::{Store, StoreError};
use crate::state::State;
use crate::state::change::Change;
use crate::{Collection, Element, Feature, Read, RecordKey, Timestamp, Wall, Write, WriteOp};

use super::RedisKeys;
use super::change::{Deletion, KeyChange};
use super::deadlines::siblings_of;
use super::update::{End, Keep, KeyUpdate, Life, Ttl};
use super::view::{KeyTime, KeyView, SMALL_KEY_RECORDS, expiry, floor, latest};

/// The expiry of a deleted key is kept for this long, in microseconds. Until then, other regions may not have deleted the key, and a writer
/// that recreates it must know.
const EXPIRY_KEPT: u64 = 20 * 60 * 1_000_000;

impl KeyUpdate {
    /// Converts the update into a write for this cluster version. Up to version 6, it cannot remove only what is hidden, and has no marks.
    pub(in crate::state) fn into_legacy_write(
        mut self,
        key: Bytes,
        life: Life,
        cluster_version: u16,
    ) -> Write {
        if Feature::KeyLife.is_in(cluster_version) {
            let trimmed = std::mem::take(&mut self.trimmed);
            let (after, update) = (Timestamp::at(self.time.now), Box::new(self));
            let op = if Feature::Floors.is_in(cluster_version) {
                WriteOp::LifecycleUpdate(update, life, trimmed)
            } else {
                WriteOp::Update(update)
            };
            return Write {
                after,
                ..Write::new(key, op)
            };
        }
        let mut change = self.elements;
        change.delete = (self.keep == Keep::Nothing).then_some(Deletion::Wanted);
        match self.ttl {
            Ttl::Untouched | Ttl::Same => {}
            Ttl::None => change.remove.push(Element::Expiry),
            Ttl::Until(deadline) => change.put.push((Element::Expiry, encoded(deadline))),
            Ttl::Swept => change.delete = Some(Deletion::Expired),
        }
        Write::new(key, WriteOp::Change(Box::new(change)))
    }
}

fn encoded(deadline: u64) -> Bytes {
    Bytes::copy_from_slice(&deadline.to_be_bytes())
}

/// Merges an old expiry with siblings, while regions have different cluster versions. The later change wins.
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
    // At lower cluster versions, replicas with an earlier release must reach the same result.
    if Feature::CausalExpiry.is_in(state.cluster_version)
        && !state.coverage.applied.covers(expiry.dot)
    {
        expiry.expires = None;
    }
}

impl RedisKeys<'_> {
    /// Applies a change by the rules of cluster versions 4 to 6. At any version, imports also delete fields of HTTP keyspaces with it.
    pub(in crate::state) fn update_key_v4(
        &mut self,
        wanted: &KeyChange,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if let Some(deletion) = wanted.delete {
            self.delete_key(deletion, change, store)?;
        }
        self.change_elements(wanted, |_| WriteKind::Plain, change, store)
    }

    fn delete_key(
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
        self.update_key_v4(&update.elements, change, store)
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
        let view = self.end_key(view, floor, update, life, change, store)?;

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
        self.update_key_v4(&update.elements, change, store)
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
                && Feature::KeyLife.is_in(self.data.state().cluster_version)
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
