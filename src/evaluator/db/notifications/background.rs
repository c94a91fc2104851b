//! Events that no command causes: `expired`, and changes from other regions.
//!
//! With several regions, the sweep deletes a key long after its deadline. So `expired` does not wait for it: before its commands, each
//! round reads the deadlines that have passed since the last one. The leader begins a round at least four times a second.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hashlink::LinkedHashSet;
use sterna_core::state::{Deadline, KeyTime, KeyView, Sweepable};
use sterna_core::{Token, VersionVector, Wall};

use super::Class;
use crate::databases::client_key;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::sizes::Share;

/// A round reads at most this many deadlines.
const DEADLINES_MAX: usize = 2_048;
/// A round reads no further deadlines after this many records.
const RECORDS_FULL: usize = 16 * DEADLINES_MAX;
/// How many expired keys are remembered, in about 12 MiB. For a forgotten key, another region's sweep looks like a deletion.
const GONE_MAX: usize = 200_000;

/// A key that a round has written.
pub(in crate::db) struct WrittenKey {
    pub(in crate::db) key: Bytes,
    pub(in crate::db) exists: bool,
    /// In milliseconds since 1970.
    pub(in crate::db) expires: Option<u64>,
}

/// The first deadline that was not read yet. A new leader begins with the first of all.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    from: Wall,
    after: Option<Deadline>,
}

/// Which deadlines have had their events.
#[derive(Debug, Default)]
pub(super) struct ExpiryEvents {
    cursor: Cursor,
    /// The tokens of keys whose deadlines have passed, and that were not written since. They get no further event.
    gone: LinkedHashSet<u64>,
    /// Deadlines that the store may not have yet: the round that set each, and the time in milliseconds since 1970.
    unapplied: BTreeMap<Bytes, (u64, u64)>,
}

impl ExpiryEvents {
    /// Skips all deadlines up to `now`.
    pub(super) fn after(now: Wall) -> Self {
        let mut expiries = Self::default();
        expiries.cursor.from = Wall(now.0 + 1);
        expiries
    }

    /// Commits the progress of a round that has published its events.
    pub(super) fn on_notified(
        &mut self,
        now: Wall,
        behind_at: Option<Cursor>,
        is_gone: BTreeMap<u64, bool>,
        share: Share,
    ) {
        self.cursor = behind_at.unwrap_or(Self::after(now).cursor);
        self.unapplied.retain(|_, (_, at)| *at > now.0 / 1000);
        for (token, is_gone) in is_gone {
            if is_gone {
                self.gone.insert(token);
            } else {
                self.gone.remove(&token);
            }
        }
        while self.gone.len() > share.limit(GONE_MAX) {
            self.gone.pop_front();
        }
    }

    /// Records the keys that round `number` has written.
    pub(super) fn on_written(&mut self, number: u64, written: Vec<WrittenKey>) {
        for written in written {
            if written.exists {
                self.gone.remove(&Token::of(&written.key).0);
            }
            match written.expires {
                Some(at) => self.unapplied.insert(written.key, (number, at)),
                None => self.unapplied.remove(&written.key),
            };
        }
    }
}

impl Db<'_> {
    /// Publishes `set` or `del` for the keys that other regions have changed.
    pub(super) fn notify_merged(&mut self) -> Result<()> {
        let merged = self.notifier().merged.clone();
        if merged.is_empty() {
            return Ok(());
        }
        // If a key had to be loaded first, a command may have changed it since. That has had its own event.
        let mut done: BTreeSet<Bytes> = self.cache.unapplied().cloned().collect();
        for key in merged {
            if !done.insert(key.clone()) || self.notify_if_expired(&key, &mut 0)? {
                continue;
            }
            let view = self.source.view(&key)?;
            match self.visible_type(&key, &view, &mut 0) {
                Ok(Some(key_type)) => {
                    self.notifications.is_gone.insert(Token::of(&key).0, false);
                    self.notify_stored(Class::of(key_type), "set", &key);
                }
                // Another region has swept the expired key.
                Ok(None) if self.is_gone(&key) => {}
                Ok(None) => self.notify_stored(Class::Generic, "del", &key),
                Err(Error::Deferred(_)) => self.notifications.unloaded.push(key),
                Err(error @ Error::Store(_)) => return Err(error),
                Err(_too_large) => {}
            }
        }
        Ok(())
    }

    /// Publishes `expired` for the deadlines that have passed since the last round.
    pub(super) fn notify_expired(&mut self, applied: u64) -> Result<()> {
        let now = self.now;
        let expiries = &mut self.notifier().expiries;
        expiries.unapplied.retain(|_, (round, _)| *round > applied);
        let passed = expiries.unapplied.iter().filter(|(_, (_, at))| *at <= now);
        let passed: Vec<Bytes> = passed.map(|(key, _)| key.clone()).collect();
        let cursor = expiries.cursor.clone();
        self.notify_unapplied_fields(cursor.from)?;
        self.notify_stored_deadlines(cursor)?;
        for key in passed {
            self.notifications.is_gone.insert(Token::of(&key).0, true);
            self.notify_stored(Class::Expired, "expired", &key);
        }
        Ok(())
    }

    fn notify_stored_deadlines(&mut self, Cursor { from, after }: Cursor) -> Result<()> {
        let passed = Sweepable {
            deadlines: from..=self.source.time.now,
            stable: VersionVector::default(),
        };
        if passed.deadlines.is_empty() {
            return Ok(());
        }
        let store = self.source.store;
        let due = passed.due(self.partition, after.as_ref(), DEADLINES_MAX, store)?;
        if due.is_empty() {
            return Ok(());
        }
        let unapplied: BTreeSet<Bytes> = self.cache.unapplied().cloned().collect();
        let mut records = 0;
        for (count, deadline) in (1..).zip(due) {
            if let Some(field) = &deadline.field {
                self.notify_stored_field(&deadline, field)?;
            } else if !unapplied.contains(&deadline.key) && !self.is_gone(&deadline.key) {
                self.notify_if_expired(&deadline.key, &mut records)?;
                self.mark_if_absent(&deadline.key)?;
            }
            if count == DEADLINES_MAX || records >= RECORDS_FULL {
                self.notifications.behind_at = Some(Cursor {
                    from: deadline.at,
                    after: Some(deadline),
                });
                break;
            }
        }
        Ok(())
    }

    /// If the deadline scan is behind, publishes `expired` for a key before a command uses it.
    pub(crate) fn catch_up_on(&mut self, key: &Bytes) -> Result<()> {
        if self.notifications.behind_at.is_none() {
            return Ok(());
        }
        let key = self.stored(key);
        if self.cache.unapplied().any(|other| *other == key) {
            return Ok(());
        }
        self.notify_if_expired(&key, &mut 0).map(drop)
    }

    /// If the deadline scan is behind, publishes `expired` for a key before the sweep deletes it.
    pub(in crate::db) fn catch_up_on_swept(&mut self, deadline: &Deadline) -> Result<()> {
        let behind_at = self.notifications.behind_at.as_ref();
        if behind_at.is_some_and(|cursor| cursor.from <= deadline.at) {
            if let Some(field) = &deadline.field {
                return self.notify_stored_field(deadline, field);
            }
            self.notify_if_expired(&deadline.key, &mut 0)?;
        }
        Ok(())
    }

    /// Returns whether all of a stored key has expired, and if so publishes `expired` once. Adds the records read to `records`.
    fn notify_if_expired(&mut self, key: &Bytes, records: &mut usize) -> Result<bool> {
        let (source, view) = (self.source, self.source.view(key)?);
        if !view.has_passed() {
            return Ok(false);
        }
        let mut read = |view: &KeyView, limit: usize| {
            let mut budget = limit;
            let found = view.type_within(&mut budget, source.store);
            *records += limit - budget;
            found
        };
        // The deadline of a deleted key stays, too.
        let before = KeyView::open(source.keyspace, key, KeyTime::default(), source.store)?;
        let has_expired = read(&before, source.sizes.large)? != Some(None)
            && read(&view, source.sizes.small)?.flatten().is_none();
        if has_expired && !self.is_gone(key) {
            self.notifications.is_gone.insert(Token::of(key).0, true);
            self.notify_stored(Class::Expired, "expired", key);
        }
        Ok(has_expired)
    }

    /// The sweep of another region will also remove the deadline of a key that was deleted before it. That is no second deletion.
    fn mark_if_absent(&mut self, key: &Bytes) -> Result<()> {
        if !self.is_gone(key) {
            let (view, mut budget) = (self.source.view(key)?, self.source.sizes.small);
            let found = view.type_within(&mut budget, self.source.store)?;
            let is_absent = found.map_or(view.has_passed(), |key_type| key_type.is_none());
            let token = Token::of(key).0;
            self.notifications.is_gone.insert(token, is_absent);
        }
        Ok(())
    }

    pub(super) fn is_gone(&self, key: &Bytes) -> bool {
        let token = Token::of(key).0;
        let earlier = &self.cache.watches.notifier.expiries.gone;
        let known = self.notifications.is_gone.get(&token).copied();
        known.unwrap_or_else(|| earlier.contains(&token))
    }

    pub(super) fn notify_stored(&mut self, class: Class, event: &'static str, stored: &Bytes) {
        let (database, key) = client_key(stored);
        self.notify(class, event, database, &key);
    }
}
