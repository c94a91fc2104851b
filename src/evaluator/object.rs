//! A key in memory: its value, its expiry, and what has changed since the last batch.

use std::ops::ControlFlow;

use sterna_core::state::{Keep, KeyTime, KeyType, KeyUpdate, KeyView, PartShown, Ttl};
use sterna_core::{Feature, KeyChange, Part, Read};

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
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Object {
    /// It may be empty after its last part was removed. Then the key does not exist.
    value: Option<Value>,
    /// In milliseconds since 1970.
    expires: Option<u64>,
    /// Another one after each change.
    pub(crate) version: u64,
    /// What the next update keeps of what the store has.
    keep: Keep,
    /// Whether the store may have a deadline, even if the key shows none.
    has_stored_expiry: bool,
    /// Whether it was deleted, or has another expiry, since the last update.
    is_changed: bool,
    /// The deadline that it was given since the last update. It is written even if the key is deleted then.
    new_deadline: Option<u64>,
    /// [`Value::edits`] when the version was given.
    seen_edits: u64,
    /// The size that the cache has counted.
    pub(crate) counted_bytes: usize,
    /// Whether the current batch may have changed it.
    pub(crate) is_in_batch: bool,
}

impl Object {
    pub(crate) fn load(view: &KeyView, store: &dyn Read) -> Result<Self> {
        let (mut value, mut is_too_large) = (None, false);
        let found = view.parts(store, &mut |key_type, part, stored| {
            let value = value.get_or_insert_with(|| Value::new(key_type));
            value.load(&part, Some(stored));
            is_too_large = value.size() > OBJECT_BYTES_MAX;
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
        Ok(Self {
            expires: view.deadline().filter(|_| value.is_some()),
            value,
            keep: match found.key_type {
                _ if found.hidden == 0 => Keep::All,
                Some(key_type) => Keep::Only(key_type),
                None => Keep::Nothing,
            },
            has_stored_expiry: view.has_stored_expiry(),
            ..Self::default()
        })
    }

    /// A key of which everything that the store has must be deleted.
    pub(crate) fn deleted(version: u64) -> Self {
        Self {
            version,
            keep: Keep::Nothing,
            has_stored_expiry: true,
            is_changed: true,
            ..Self::default()
        }
    }

    /// Whether a change of this part leaves the type and the expiry as they are, so that [`Object::refresh`] may take it over.
    pub(crate) fn can_refresh(&self, part: &Part) -> bool {
        // Whether an expiry counts depends on when the value was written.
        let is_own = |value: &Value| KeyType::of(part) == Some(value.key_type());
        *part != Part::Value && self.value().is_some_and(is_own)
    }

    /// Takes over a part that another region has changed. Returns false if the object must be loaded again.
    pub(crate) fn refresh(&mut self, part: &Part, shown: PartShown) -> bool {
        let Some(value) = &mut self.value else {
            return false;
        };
        value.load(part, shown.value);
        if shown.has_expired {
            self.keep = Keep::Only(value.key_type());
        }
        !value.is_empty()
    }

    /// Hides what has expired. The next update removes it.
    pub(crate) fn expire(&mut self, now: u64) {
        if self.expires.is_some_and(|expires| expires <= now) {
            (self.value, self.expires, self.keep) = (None, None, Keep::Nothing);
            self.version ^= EXPIRED;
            self.seen_edits = 0;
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
            self.keep = Keep::Nothing;
            self.expires = None;
            self.is_changed = true;
            self.seen_edits = u64::MAX;
        }
        is_there
    }

    pub(crate) fn expires(&self) -> Option<u64> {
        self.expires.filter(|_| self.value().is_some())
    }

    pub(crate) fn set_expires(&mut self, expires: Option<u64>) {
        if self.expires != expires {
            (self.expires, self.new_deadline) = (expires, expires);
            self.is_changed = true;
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

    /// What has changed since the last call, for a partition of this level. `None` if nothing has: then what is hidden stays, too.
    pub(crate) fn take_update(&mut self, time: KeyTime, level: u16) -> Option<KeyUpdate> {
        let mut parts = KeyChange::default();
        if let Some(value) = &mut self.value {
            value.take_change(&mut parts);
        }
        if self.value().is_none() {
            (self.value, self.expires, self.seen_edits) = (None, None, 0);
            if self.keep != Keep::All {
                self.keep = Keep::Nothing;
            }
        }
        let is_changed = std::mem::take(&mut self.is_changed);
        if !is_changed && parts.is_empty() {
            return None;
        }
        // A value that is later than the expiry would cancel it.
        let has_value = parts.put.iter().any(|(part, _)| *part == Part::Value);
        let new_deadline = self.new_deadline.take().filter(|_| self.value.is_none());
        let deadline = self.expires.or(new_deadline);
        let ttl = match deadline {
            Some(deadline) if is_changed || has_value => Ttl::Until(deadline),
            Some(_) => Ttl::Same,
            None if self.value.is_some() && self.has_stored_expiry => Ttl::None,
            None => Ttl::Untouched,
        };
        self.has_stored_expiry |= deadline.is_some();
        let keep = self.keep;
        // At earlier levels, only a deletion removes what is hidden.
        if keep == Keep::Nothing || Feature::KeyLife.is_in(level) {
            self.keep = Keep::All;
        }
        Some(KeyUpdate {
            time,
            keep,
            ttl,
            parts,
        })
    }
}
