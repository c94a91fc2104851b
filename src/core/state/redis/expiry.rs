//! Writes and sweeps the [siblings](super::deadlines) in the expiry of a Redis key.

use crate::model::element::KeyType;
use crate::model::record::{Record, Version};
use crate::model::store::{Store, StoreError};
use crate::state::change::Change;
use crate::{Dot, Element, Timestamp};

use super::RedisKeys;
use super::deadlines::{DeadlineChange, siblings_of};
use super::floors::Floor;
use super::update::{Keep, KeyUpdate, Life, Ttl};
use super::view::KeyView;

/// An expiry keeps this many passed deadlines. An earlier one would matter only if other regions had renewed each of them.
pub(super) const PASSED_MAX: usize = 4;

impl RedisKeys<'_> {
    /// Sets or removes the deadline of a key with this birth, or of a new one, if the update changes it.
    pub(super) fn update_expiry(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        birth: Option<Timestamp>,
        view: &KeyView,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let is_set = update.intent.is_set;
        // Without a record of the new life, the change feed would find hidden elements at each write, and send the whole key again.
        let is_collection = update.key_type().is_some_and(|it| it != KeyType::String);
        let notes_birth = update.has_value() || is_collection && self.may_be_renewed(view, life);

        let wanted = match update.ttl {
            Ttl::Until(millis) => DeadlineChange {
                millis: Some(millis),
                condition: update.intent.expire_if,
            },
            // The value of a `SET` would do, but a concurrent edit may replace that.
            Ttl::None if view.deadline().is_some() || is_set && view.has_stored_expiry() => {
                DeadlineChange::default()
            }
            Ttl::None if view.has_passed() && birth.is_none() && notes_birth => {
                DeadlineChange::BIRTH
            }
            Ttl::None | Ttl::Untouched | Ttl::Same | Ttl::Swept => return Ok(()),
        };

        let name = change.element(Element::Expiry);
        let mut siblings = siblings_of(self.data.load(&name, store)?);
        let mut lifetimes = view.lifetimes(&siblings, store)?.0;
        let current = lifetimes.pop_if(|it| !it.has_ended_by(view.expired_below()));
        lifetimes.retain(|it| it.has_ended_by(view.expired_below()));

        let birth = match (birth, current) {
            (None, _) => change.timestamp,
            (Some(_), Some(current)) if current.winner.is_some() => current.first_birth,
            // The evaluator knows only when it created the key. The stored mark may be later.
            (Some(birth), _) if life.is_cache => birth.max(view.first_mark(store)?),
            (Some(birth), _) => view.least_mark(store)?.unwrap_or(birth),
        };

        if life.is_single_region {
            // Nothing arrives that a passed deadline would have to hide.
            lifetimes.clear();
        } else if life.is_cache && is_set {
            // Caches refill expired strings all the time. The floor can do the work of their deadlines, which saves a sweep.
            self.raise_floor(Floor::of_all(view.expired_below()), change, store)?;
            lifetimes.clear();
        }
        let passed = lifetimes.iter().rev().take(PASSED_MAX);
        let passed: Vec<Dot> = passed.filter_map(|it| it.winner).collect();

        let is_written = wanted.millis.is_some() || !life.is_single_region;
        let is_own = |version: &Version| version.dot.origin == change.dot.origin;
        let supersedes = is_written && passed.is_empty() && siblings.versions.iter().all(is_own);
        if supersedes {
            siblings.versions.clear();
        }
        siblings.remove_if(|version| !passed.contains(&version.dot), change.dot);

        if is_written {
            siblings.add(Version {
                supersedes,
                ..change.version(birth, Some(wanted.encode()))
            });
        }
        self.elements()
            .put(name, &Record::Siblings(siblings), change, store)
    }

    /// Removes the deadlines that no region can renew any more, and what they hide.
    pub(super) fn sweep_key(
        &mut self,
        update: &KeyUpdate,
        life: Life,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let name = change.element(Element::Expiry);
        let Some(Record::Siblings(mut siblings)) = self.data.load(&name, store)? else {
            return self.update_key_v8(update, life, change, store);
        };

        let view = KeyView::open(self.partition.records(), change.key, update.time, store)?;
        let due = view
            .lifetimes(&siblings, store)?
            .due(update.intent.swept_until);
        // A later deadline may have passed, too, but a renewal of that one may be on its way.
        let view = view.expired_only_below(due.limit);
        let floor = if life.is_cache {
            due.limit
        } else {
            Timestamp::ZERO
        };

        if update.keep != Keep::All {
            self.end_key(view, update.ending(floor), life, change, store)?;
        } else if due.limit > Timestamp::ZERO && view.hides_any(&mut 0, store)? {
            let view = self.end_key(view, update.ending(floor), life, change, store)?;
            self.keep_only(&view, &|_| true, change, store)?;
        }

        siblings.remove_if(|version| due.removed.contains(&version.dot), change.dot);
        self.elements()
            .put(name, &Record::Siblings(siblings), change, store)
    }
}
