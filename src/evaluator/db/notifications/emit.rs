//! The events of commands. A command emits them while it runs, and they are published if it succeeds.
//!
//! This module adds `new` before the first event of a key that did not exist, and `del` for a key that the command deleted or emptied.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::Class;
use crate::db::Db;
use crate::error::Result;

/// These events report that their key is gone, so no `del` follows them.
const REMOVALS: [&str; 4] = ["del", "expired", "move_from", "rename_from"];

/// An event that is not published yet.
#[derive(Debug)]
pub(super) struct Event {
    class: Class,
    name: &'static str,
    database: u8,
    key: Bytes,
}

impl Db<'_> {
    /// Emits an event for a key of the current database. Does nothing while notifications are off.
    #[inline]
    pub(crate) fn emit(&mut self, class: Class, name: &'static str, key: &Bytes) {
        if self.notifies() {
            self.notifications.pending.push(Event {
                class,
                name,
                database: self.database,
                key: key.clone(),
            });
        }
    }

    /// Returns the reply of a command that changed `count` elements, and emits its event unless that is 0.
    pub(crate) fn emit_counted(
        &mut self,
        class: Class,
        name: &'static str,
        key: &Bytes,
        count: usize,
    ) -> Reply {
        if count > 0 {
            self.emit(class, name, key);
        }
        Reply::count(count)
    }

    /// Drops the events that are not published yet.
    pub(crate) fn discard_events(&mut self) {
        self.notifications.pending.clear();
    }

    /// Begins a command while notifications are on. Returns which of its keys exist.
    pub(crate) fn begin_events(&mut self, keys: &[&Bytes]) -> Result<BTreeSet<Bytes>> {
        self.discard_events();
        self.forget_changed();
        let mut existing = BTreeSet::new();
        for &key in keys {
            if self.exists(key)? {
                existing.insert(key.clone());
            }
        }
        Ok(existing)
    }

    /// Publishes the events of a successful write. `existing` comes from [`Db::begin_events`].
    pub(crate) fn publish_events(
        &mut self,
        keys: &[&Bytes],
        mut existing: BTreeSet<Bytes>,
    ) -> Result<()> {
        for event in std::mem::take(&mut self.notifications.pending) {
            if REMOVALS.contains(&event.name) {
                existing.remove(&event.key);
            } else if event.database == self.database
                && existing.insert(event.key.clone())
                && event.class != Class::New
            {
                self.notify(Class::New, "new", event.database, &event.key);
            }
            self.notify(event.class, event.name, event.database, &event.key);
        }
        for &key in keys {
            if existing.remove(key) && !self.exists(key)? {
                self.notify(Class::Generic, "del", self.database, key);
            }
        }
        Ok(())
    }
}
