//! A key in memory: its value, its expiry, and what has changed since the last batch.

use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_core::state::{KeyType, PartValue, expiry, key_parts};
use sterna_core::{Deletion, KeyChange, KeyspaceId, Part, Read};

use crate::error::{Error, Result};
use crate::value::Value;

/// A key that takes more memory than this, in bytes, can only shrink.
const GROWS_BYTES_MAX: usize = 512 << 20;
/// A key that takes more memory than this cannot be used. It may have grown because of other regions.
const OBJECT_BYTES_MAX: usize = 1 << 30;

/// This bit of the version changes when the key expires.
const EXPIRED: u64 = 1 << 62;

/// See the module. Also exists for a key that does not.
#[derive(Clone, Debug, Default)]
pub(crate) struct Object {
    /// It may be empty after its last part was removed. Then the key does not exist.
    value: Option<Value>,
    /// In milliseconds since 1970.
    expires: Option<u64>,
    /// Another one after each change.
    pub(crate) version: u64,
    /// The store has parts that must be deleted with the next change.
    deletion: Option<Deletion>,
    is_expiry_changed: bool,
    /// [`Value::edits`] when the version was given.
    seen_edits: u64,
    /// The size that the cache has counted.
    pub(crate) counted_bytes: usize,
    /// Whether the current batch may have changed it.
    pub(crate) is_in_batch: bool,
}

impl Object {
    pub(crate) fn load(keyspace: KeyspaceId, key: &Bytes, store: &dyn Read) -> Result<Self> {
        let mut object = Self::default();
        let mut is_too_large = false;
        key_parts(keyspace, key, store, &mut |part, value| {
            if let Some(key_type) = KeyType::of(&part) {
                let known = object.value.get_or_insert_with(|| Value::new(key_type));
                if known.key_type() == key_type {
                    known.load(&part, Some(value));
                    is_too_large |= known.size() > OBJECT_BYTES_MAX;
                }
            } else {
                object.load_expiry(&part, Some(value));
            }
            if is_too_large {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        if is_too_large {
            return Err(Error::refused(
                "ERR the key takes more than 1 GiB of memory, which is too much to use it: divide it among several keys",
            ));
        }
        Ok(object)
    }

    /// A key of which everything that the store has must be deleted.
    pub(crate) fn deleted(version: u64) -> Self {
        Self {
            version,
            deletion: Some(Deletion::Wanted),
            ..Self::default()
        }
    }

    fn load_expiry(&mut self, part: &Part, value: Option<PartValue>) {
        if *part == Part::Expiry {
            self.expires = match value {
                Some(PartValue::Bytes(value)) => expiry(&value).map(|at| at.0 / 1000),
                Some(PartValue::Number(_)) | None => None,
            };
        }
    }

    /// Takes over a part that another region has changed. Returns false if the object must be loaded again.
    pub(crate) fn refresh(&mut self, part: &Part, value: Option<PartValue>) -> bool {
        if self.deletion.is_some() {
            return false;
        }
        // Whether an expiry counts depends on when the value was written.
        let key_type = KeyType::of(part).filter(|_| !matches!(part, Part::Value | Part::Expiry));
        let Some(key_type) = key_type else {
            return false;
        };
        match &mut self.value {
            Some(known) if known.key_type() == key_type => {
                known.load(part, value);
                !known.is_empty()
            }
            Some(_) | None => false,
        }
    }

    /// Hides what has expired. The next change deletes it.
    pub(crate) fn expire(&mut self, now: u64) {
        if self.expires.is_some_and(|expires| expires <= now) {
            *self = Self {
                deletion: Some(self.deletion.unwrap_or(Deletion::Expired)),
                version: self.version ^ EXPIRED,
                counted_bytes: self.counted_bytes,
                is_in_batch: self.is_in_batch,
                ..Self::default()
            };
        }
    }

    /// The value, if the key exists.
    pub(crate) fn value(&self) -> Option<&Value> {
        self.value.as_ref().filter(|value| !value.is_empty())
    }

    /// The value, or an empty one of this type.
    pub(crate) fn value_or(&mut self, key_type: KeyType) -> &mut Value {
        if self
            .value
            .as_ref()
            .is_some_and(|value| value.key_type() != key_type)
        {
            self.delete();
        } else if self.value().is_none() {
            self.set_expires(None);
        }
        self.value.get_or_insert_with(|| Value::new(key_type))
    }

    /// Replaces the value by a new one, which does not expire.
    pub(crate) fn replace(&mut self, value: Value) {
        self.delete();
        self.value = Some(value);
        self.set_expires(None);
    }

    /// Deletes the key. Returns whether it existed.
    pub(crate) fn delete(&mut self) -> bool {
        let is_there = self.value().is_some();
        if self.value.take().is_some() {
            self.deletion = Some(Deletion::Wanted);
            self.expires = None;
            self.is_expiry_changed = false;
            self.seen_edits = u64::MAX;
        }
        is_there
    }

    pub(crate) fn expires(&self) -> Option<u64> {
        self.expires.filter(|_| self.value().is_some())
    }

    pub(crate) fn set_expires(&mut self, expires: Option<u64>) {
        if self.expires != expires {
            self.expires = expires;
            self.is_expiry_changed = true;
            self.seen_edits = u64::MAX;
        }
    }

    /// Whether it was deleted as a whole, or has never existed. If its last part was removed, it was not.
    pub(crate) fn is_deleted(&self) -> bool {
        self.value.is_none()
    }

    /// Whether it may get more parts.
    pub(crate) fn may_grow(&self) -> bool {
        self.counted_bytes < GROWS_BYTES_MAX
    }

    /// Whether it has changed since the last call.
    pub(crate) fn has_changed(&mut self) -> bool {
        let edits = self.value.as_ref().map_or(0, Value::edits);
        std::mem::replace(&mut self.seen_edits, edits) != edits
    }

    /// Its approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.value.as_ref().map_or(0, Value::size) + 200
    }

    /// What has changed since the last call.
    pub(crate) fn take_change(&mut self) -> KeyChange {
        let mut change = KeyChange::default();
        if let Some(value) = &mut self.value {
            value.take_change(&mut change);
        }
        if self.value().is_none() {
            self.value = None;
            self.seen_edits = 0;
            if self.expires.take().is_some() {
                self.is_expiry_changed = true;
            }
        }
        // An expiry must not be older than the text that it is meant for, nor hide what is new.
        let is_rewritten = change.put.iter().any(|(part, _)| *part == Part::Value);
        let is_hidden = self.deletion == Some(Deletion::Expired) && self.value.is_some();
        if std::mem::take(&mut self.is_expiry_changed)
            || is_rewritten && self.expires.is_some()
            || is_hidden
        {
            match self.expires {
                Some(at) => {
                    let at = Bytes::copy_from_slice(&at.to_be_bytes());
                    change.put.push((Part::Expiry, at));
                }
                None => change.remove.push(Part::Expiry),
            }
        }
        change.delete = self.deletion.take();
        change
    }
}
