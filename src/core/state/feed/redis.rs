//! What the feed shows of Redis keys.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::state::key_view::{KeyTime, KeyType, KeyView, PartValue, wall};
use crate::store::StoreError;
use crate::{Part, Read, RecordKey, Wall};

use super::{FeedExpiry, PAGE_BYTES_MAX, Page, Shown};

/// See [`Object::is_large`].
const LARGE_PARTS: usize = 16;
/// See [`Object::is_large`].
const LARGE_BYTES: usize = 4 << 10;

/// What all parts of a key in a `redis` keyspace have in common.
#[derive(Clone, Debug)]
pub(super) struct Object {
    view: KeyView,
    /// `None` if the key does not exist.
    key_type: Option<KeyType>,
    /// It has at least [`LARGE_PARTS`] parts, or [`LARGE_BYTES`] of values.
    is_large: bool,
}

impl Object {
    fn load(view: KeyView, store: &impl Read) -> Result<Self, StoreError> {
        let (mut count, mut bytes, mut is_large) = (0, 0, false);
        let found = view.parts(store, &mut |_, _, value| {
            count += 1;
            if let PartValue::Bytes(value) = value {
                bytes += value.len();
            }
            is_large = count >= LARGE_PARTS || bytes >= LARGE_BYTES;
            if is_large {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(Self {
            view,
            key_type: found.key_type,
            is_large,
        })
    }

    fn expires(&self) -> Option<Wall> {
        self.view.deadline().map(wall)
    }
}

impl<S: Read> Page<'_, S> {
    /// The type and the expiry of a key in a `redis` keyspace.
    fn object(&mut self, key: &Bytes) -> Result<Object, StoreError> {
        if let Some(object) = self.objects.get(key) {
            return Ok(object.clone());
        }
        let (now, closed) = (self.now, self.closed);
        let view = KeyView::open(
            self.partition.records(),
            key,
            KeyTime { now, closed },
            self.store,
        )?;
        let view = view.without_early(&self.gaps, self.store)?;
        let mut object = Object::load(view, self.store)?;
        if object.key_type.is_none() && object.view.has_passed() && self.expiry == FeedExpiry::Key {
            // Another region may still give it more time. Then the reader must have its parts.
            object = Object::load(object.view.before_deadline(), self.store)?;
        }
        self.objects.insert(key.clone(), object.clone());
        Ok(object)
    }

    pub(super) fn add_object_change(&mut self, changed: RecordKey) -> Result<(), StoreError> {
        let whole = RecordKey::whole(changed.key.clone());
        if self.seen.contains(&whole) {
            return Ok(());
        }
        let object = &self.object(&changed.key)?;
        let key_type = KeyType::of(&changed.part);
        let key = RecordKey::new(changed.key, shown_part(changed.part));
        if object.key_type.is_none() {
            self.add(if key_type.is_some() { key } else { whole }, Shown::Nothing);
            return Ok(());
        }
        let is_other = key.part != Part::Expiry && key_type != object.key_type;
        if is_other || self.has_hidden(&key.key, object)? {
            // The key was deleted as a whole, or the reader may have parts that are hidden now, or lack some that were.
            self.add(whole, Shown::Nothing);
            return self.add_object(&key.key, object);
        }
        if key.part == Part::Expiry {
            return self.add_expiry(key, object);
        }
        if object.view.has_passed() {
            // It was written again after its deadline.
            self.add(
                RecordKey::new(key.key.clone(), Part::Expiry),
                Shown::Nothing,
            );
        }
        self.add_object_part(key, object)
    }

    fn has_hidden(&mut self, key: &Bytes, object: &Object) -> Result<bool, StoreError> {
        if self.plain.contains(key) {
            return Ok(false);
        }
        let has_hidden = object.view.has_hidden(object.key_type, self.store)?;
        if !has_hidden {
            self.plain.insert(key.clone());
        }
        Ok(has_hidden)
    }

    /// Adds that an existing key expires at another time, or no longer.
    fn add_expiry(&mut self, changed: RecordKey, object: &Object) -> Result<(), StoreError> {
        let key = changed.key.clone();
        let has_parts = self.expiry == FeedExpiry::Part || !object.is_large;
        if object.expires().is_none() {
            self.add(changed, Shown::Nothing);
        } else if !has_parts {
            let shown = Shown::Object {
                written: None,
                added: None,
                expires: object.expires(),
            };
            self.add(changed, shown);
        }
        let (items, bytes) = (self.items.len(), self.bytes);
        if has_parts {
            self.add_object(&key, object)?;
        }
        if object.is_large {
            self.repeated.0 += self.items.len() - items;
            self.repeated.1 += self.bytes - bytes;
        }
        Ok(())
    }

    /// Adds everything that a key in a `redis` keyspace has.
    fn add_object(&mut self, key: &Bytes, object: &Object) -> Result<(), StoreError> {
        let (mut parts, mut bytes) = (Vec::new(), self.bytes);
        object.view.parts(self.store, &mut |_, part, value| {
            if let PartValue::Bytes(value) = value {
                bytes += value.len();
            }
            let part = RecordKey::new(key.clone(), shown_part(part));
            bytes += part.size();
            parts.push(part);
            if bytes > PAGE_BYTES_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        if bytes > PAGE_BYTES_MAX {
            // The reader must start again.
            self.bytes = bytes;
            return Ok(());
        }
        for part in parts {
            self.add_object_part(part, object)?;
        }
        Ok(())
    }

    /// Adds what a part of an existing key in a `redis` keyspace has now.
    fn add_object_part(&mut self, key: RecordKey, object: &Object) -> Result<(), StoreError> {
        if object.key_type != KeyType::of(&key.part) || self.seen.contains(&key) {
            return Ok(());
        }
        let written = match object.view.part(key.part.clone(), self.store)?.value {
            Some(PartValue::Bytes(written)) => Some(written),
            Some(PartValue::Added(_)) | None => None,
        };
        let added = match register_and_counter(&key.part) {
            Some((_, counter)) => match object.view.part(counter, self.store)?.value {
                Some(PartValue::Added(added)) => Some(added),
                Some(PartValue::Bytes(_)) | None => None,
            },
            None => None,
        };
        let shown = if written.is_none() && added.is_none() {
            Shown::Nothing
        } else {
            Shown::object(written, added, object.expires())
        };
        self.add(key, shown);
        Ok(())
    }

    /// Adds a record of the scan, if it shows anything.
    pub(super) fn add_object_record(&mut self, key: RecordKey) -> Result<(), StoreError> {
        let Some(key_type) = KeyType::of(&key.part) else {
            return Ok(());
        };
        let object = &self.object(&key.key)?;
        // Of a register and its counter, the first in the order of the scan stands for both.
        let earlier =
            register_and_counter(&key.part).map(|(register, counter)| register.min(counter));
        let earlier = earlier.filter(|earlier| *earlier != key.part);
        let is_repeated = match earlier {
            Some(earlier) => object.view.part(earlier, self.store)?.value.is_some(),
            None => false,
        };
        if object.key_type != Some(key_type) || is_repeated {
            return Ok(());
        }
        let key = RecordKey::new(key.key, shown_part(key.part));
        let before = self.items.len();
        self.add_object_part(key, object)?;
        // A scan shows only what there is.
        if self
            .items
            .get(before)
            .is_some_and(|(_, shown)| *shown == Shown::Nothing)
        {
            self.items.truncate(before);
        }
        Ok(())
    }
}

/// In a `redis` keyspace: a register and the counter of what was added to it. Clients see their sum. `None` for other parts.
pub(in crate::state) fn register_and_counter(part: &Part) -> Option<(Part, Part)> {
    match part {
        Part::Value | Part::Counter => Some((Part::Value, Part::Counter)),
        Part::Field(name) | Part::FieldCounter(name) => {
            Some((Part::Field(name.clone()), Part::FieldCounter(name.clone())))
        }
        Part::Score(name) | Part::AddedScore(name) => {
            Some((Part::Score(name.clone()), Part::AddedScore(name.clone())))
        }
        Part::Clear(_)
        | Part::Conflict(_)
        | Part::Member(_)
        | Part::Expiry
        | Part::Item(_)
        | Part::Floor
        | Part::Birth(_) => None,
    }
}

/// The part that stands for a register and its counter.
fn shown_part(part: Part) -> Part {
    register_and_counter(&part).map_or(part, |(register, _)| register)
}
