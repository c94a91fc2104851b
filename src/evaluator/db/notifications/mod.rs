//! Keyspace notifications: their setting, and how events are published.
//!
//! The setting is a string in a database that no client can select, so it is stored and merged like any key. The events of commands
//! are in [`emit`], and all others in [`background`].

mod background;
mod classes;
mod emit;
mod fields;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::Element;
use sterna_core::RecordKey;
use sterna_core::state::{ElementValue, KeyType};

use super::Db;
use crate::databases::{NOTIFY_SETTING, is_internal};
use crate::error::Result;
use crate::object::LoadScope;
use crate::sizes::Share;
use crate::types::text::Text;
use crate::types::value::Kind as _;

pub(super) use background::WrittenKey;
use background::{Cursor, ExpiryEvents};
pub(crate) use classes::{Class, Classes};

/// A round drops further events when they take this many bytes. They are not in the log, so its limits do not hold for them.
const EVENTS_BYTES_MAX: usize = 32 << 20;
/// What a message costs in memory besides the key, in bytes.
const MESSAGE_BYTES: usize = 112;

/// What a partition remembers from one round to the next.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    /// `None` if the setting must be read from the store.
    classes: Option<Classes>,
    is_active: bool,
    /// The keys changed by the current command or, between rounds, by other regions.
    changed: Vec<Bytes>,
    /// Keys that other regions have changed, and that have had no event yet.
    merged: Vec<Bytes>,
    expiries: ExpiryEvents,
}

impl Notifier {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Records what other regions had changed when the evaluator started afresh.
    pub(crate) fn add_merged(&mut self, records: &[RecordKey]) {
        let keys = records.iter().map(|record| &record.key);
        self.merged
            .extend(keys.filter(|key| !is_internal(key)).cloned());
    }

    /// Records that a command or another region has changed a stored key.
    pub(crate) fn on_changed(&mut self, key: &Bytes) {
        if *key == NOTIFY_SETTING {
            self.classes = None;
        } else if self.is_active && !is_internal(key) {
            self.changed.push(key.clone());
        }
    }
}

/// The notifications of a round. The [`Notifier`] learns of them only in the end, because a round may begin again.
#[derive(Debug, Default)]
pub(super) struct Notifications {
    classes: Classes,
    bytes: usize,
    /// The events that the current command has emitted.
    pending: Vec<emit::Event>,
    /// The cursor of the deadline scan, if it has not reached the present.
    behind_at: Option<Cursor>,
    /// Whether keys are gone by expiry, by their tokens.
    is_gone: BTreeMap<u64, bool>,
    /// The keys that have had `hexpired`.
    expired_hashes: BTreeSet<Bytes>,
    /// Keys that other regions have changed, and that are being loaded.
    unloaded: Vec<Bytes>,
}

impl Db<'_> {
    /// Reads the setting, and publishes what has happened since the last round. The store has the rounds up to `applied`.
    pub(crate) fn begin_notifications(&mut self, applied: u64) -> Result<()> {
        let classes = match self.notifier().classes {
            Some(classes) => classes,
            None => self.stored_classes()?,
        };
        self.use_classes(classes);
        let notifier = self.notifier();
        notifier.classes = Some(classes);
        notifier.merged.append(&mut notifier.changed);
        if self.notifies() {
            self.notify_merged()?;
        }
        // For `del`, too: the sweep of another region is not a deletion.
        let classes = [Class::Expired, Class::Generic, Class::Hash];
        if self.notifies() && classes.into_iter().any(|class| self.notifies_of(class)) {
            self.notify_expired(applied)?;
        }
        Ok(())
    }

    fn stored_classes(&self) -> Result<Classes> {
        let view = self.source.view(&NOTIFY_SETTING)?;
        Ok(
            match view.element(Element::Value, self.source.store)?.value {
                Some(ElementValue::Bytes(text)) => Classes::parse(&text).unwrap_or_default(),
                Some(_) | None => Classes::default(),
            },
        )
    }

    fn use_classes(&mut self, classes: Classes) {
        self.notifications.classes = classes;
        self.notifier().is_active = classes.are_active();
    }

    fn notifier(&mut self) -> &mut Notifier {
        &mut self.cache.watches.notifier
    }

    /// The value of `notify-keyspace-events`.
    pub(crate) fn classes(&self) -> Classes {
        self.notifications.classes
    }

    /// Stores the setting.
    pub(crate) fn set_classes(&mut self, classes: Classes) -> Result<()> {
        if classes == self.classes() {
            return Ok(());
        }
        let key = NOTIFY_SETTING;
        let object = self.cache.object(&key, LoadScope::TYPE, &self.source)?;
        if let Some(text) = Text::of_mut(object.value_or(KeyType::String)) {
            text.set(classes.stored().into());
        }
        self.touch(key);
        self.use_classes(classes);
        Ok(())
    }

    /// Whether any events are published.
    pub(crate) fn notifies(&self) -> bool {
        self.classes().are_active()
    }

    /// Whether the setting has this class. Events are published only if [`Db::notifies`] holds, too.
    pub(crate) fn notifies_of(&self, class: Class) -> bool {
        self.classes().has(class)
    }

    /// Resets [`Db::has_changed`].
    pub(super) fn forget_changed(&mut self) {
        self.notifier().changed.clear();
    }

    /// Whether the last command has changed a key. Only known while [`Db::notifies`].
    pub(crate) fn has_changed(&mut self, key: &Bytes) -> bool {
        let stored = self.stored(key);
        self.notifier().changed.contains(&stored)
    }

    /// Publishes an event of a key in a database, if the setting has its class.
    pub(crate) fn notify(&mut self, class: Class, event: &'static str, database: u8, key: &Bytes) {
        if !self.notifies_of(class) || self.notifications.bytes >= EVENTS_BYTES_MAX {
            return;
        }
        let event = Bytes::from_static(event.as_bytes());
        for (channels, kind, name, message) in [
            (Class::KeyChannels, "keyspace", key, &event),
            (Class::EventChannels, "keyevent", &event, key),
        ] {
            if self.notifies_of(channels) {
                let mut channel = format!("__{kind}@{database}__:").into_bytes();
                channel.extend_from_slice(name);
                let message = Bytes::copy_from_slice(message);
                self.published.push((channel.into(), message));
                self.notifications.bytes += key.len() + MESSAGE_BYTES;
                self.changes += 1;
            }
        }
    }

    /// Ends a round that has written these keys.
    pub(super) fn end_notifications(&mut self, written: Vec<WrittenKey>) {
        let done = std::mem::take(&mut self.notifications);
        let now = self.source.time.now;
        let (number, share) = (self.cache.number, Share::of(self.partition));
        let notifier = self.notifier();
        notifier.classes = Some(done.classes);
        notifier.changed.clear();
        notifier.merged = done.unloaded;
        let expiries = &mut notifier.expiries;
        if done.classes.are_active() {
            expiries.on_notified(now, done.behind_at, done.is_gone, share);
            expiries.on_written(number, written);
        } else {
            *expiries = ExpiryEvents::after(now);
        }
    }
}
