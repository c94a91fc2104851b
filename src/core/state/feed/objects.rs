//! The feed of a Redis keyspace, in which each key has one type and one expiry.

use bytes::Bytes;

use crate::model::element::KeyType;
use crate::model::store::{ColumnFamily, StoreError, continue_if, decode_value};
use crate::state::FieldTtl;
use crate::state::redis::plain::{PlainKey, PlainString};
use crate::state::redis::view::{ElementValue, KeyView, wall};
use crate::{Element, Read, RecordKey, Wall};

use super::{FeedExpiry, ITEM_BYTES, Oversize, Page, VisibleValue};

const LARGE_ELEMENTS: usize = 16;
const LARGE_BYTES: usize = 4 << 10;

/// What all elements of a key in a Redis keyspace have in common.
#[derive(Clone, Debug)]
pub(super) struct Object {
    view: KeyView,
    /// `None` if the key does not exist.
    key_type: Option<KeyType>,
    /// Whether the key has at least [`LARGE_ELEMENTS`] elements, or [`LARGE_BYTES`] of values.
    is_large: bool,
    /// Whether all its elements have expired. The view then shows them as they were before.
    has_expired: bool,
}

impl Object {
    fn load(view: KeyView, store: &impl Read) -> Result<Self, StoreError> {
        let (mut count, mut bytes, mut is_large) = (0, 0, false);
        let found = view.elements(store, &mut |_, _, value| {
            count += 1;
            if let ElementValue::Bytes(value) = value {
                bytes += value.len();
            }
            is_large = count >= LARGE_ELEMENTS || bytes >= LARGE_BYTES;
            continue_if(!is_large)
        })?;
        Ok(Self {
            view,
            key_type: found.key_type,
            is_large,
            has_expired: false,
        })
    }

    fn expires(&self) -> Option<Wall> {
        self.view.deadline().map(wall)
    }
}

impl<S: Read> Page<'_, S> {
    /// The type and the expiry of a key in a Redis keyspace.
    fn object(&mut self, key: &Bytes) -> Result<Object, StoreError> {
        if let Some(object) = self.objects.get(key) {
            return Ok(object.clone());
        }
        let mut object = Object::load(self.view(key)?, self.store)?;
        if object.key_type.is_none() && object.view.has_passed() && self.expiry == FeedExpiry::Key {
            // Another region may still give it more time. Then the reader must have its elements.
            object = Object::load(object.view.before_deadline(), self.store)?;
            object.has_expired = true;
        }
        self.objects.insert(key.clone(), object.clone());
        Ok(object)
    }

    /// Whether a key shows a type that a hash would hide.
    pub(super) fn shows_type_after_hash(&mut self, key: &Bytes) -> Result<bool, StoreError> {
        // The first test spares nearly all hashes a walk over their expired fields.
        let view = self.view(key)?.before_deadline();
        Ok(view.has_type_after_hash(self.store)?
            && self.object(key)?.key_type > Some(KeyType::Hash))
    }

    /// Whether this page or an earlier one has found that all elements of a key have expired.
    pub(super) fn has_expired(&self, key: &Bytes) -> bool {
        match self.objects.get(key) {
            Some(object) => object.has_expired,
            None => self.cursor.expired.as_ref() == Some(key),
        }
    }

    fn view(&self, key: &Bytes) -> Result<KeyView, StoreError> {
        let view = KeyView::open(self.partition.records(), key, self.time, self.store)?;
        view.without_early(&self.gaps, self.store)
    }

    /// Like [`Self::object`], for a record of the scan. `None` if the record shows nothing.
    ///
    /// Within the key at which the scan has resumed, a visible record tells the type. Otherwise each page would read the tombstones at
    /// the start of that key again.
    fn scanned_object(
        &mut self,
        record: &RecordKey,
        key_type: KeyType,
    ) -> Result<Option<Object>, StoreError> {
        let RecordKey { key, element } = record;
        if self.resumed.as_ref() == Some(key) && !self.objects.contains_key(key) {
            let mut view = self.view(key)?;
            let has_expired =
                view.has_passed() && self.expiry == FeedExpiry::Key && self.has_expired(key);
            if has_expired {
                view = view.before_deadline();
            }

            if view.element(element.clone(), self.store)?.value.is_none() {
                let lists_expired = view.has_passed() && self.expiry == FeedExpiry::Key;
                let view = view.before_deadline();
                if !lists_expired || view.element(element.clone(), self.store)?.value.is_none() {
                    return Ok(None);
                }
            } else if !view.has_earlier_type(key_type, self.store)? {
                let object = Object {
                    view,
                    key_type: Some(key_type),
                    // Only changes depend on this, and they come before the scan.
                    is_large: true,
                    has_expired,
                };
                self.objects.insert(key.clone(), object);
            }
        }
        self.object(key).map(Some)
    }

    pub(super) fn add_object_change(&mut self, changed: RecordKey) -> Result<(), StoreError> {
        let whole = RecordKey::whole(changed.key.clone());
        let object = &self.object(&changed.key)?;
        let key_type = KeyType::of(&changed.element);
        let key = RecordKey::new(changed.key, register_of(changed.element));
        if object.key_type.is_none() {
            let deleted = if key_type.is_some() { key } else { whole };
            self.add(deleted, VisibleValue::Nothing);
            return Ok(());
        }
        let is_other = key.element != Element::Expiry && key_type != object.key_type;
        if is_other || self.has_hidden(&key.key, object)? {
            // The key was deleted as a whole, or the reader may have elements that are hidden now, or lack some that were.
            self.add(whole, VisibleValue::Nothing);
            return self.add_object(&key.key, object);
        }
        if key.element == Element::Expiry {
            return self.add_expiry(key, object);
        }
        if object.view.has_passed() {
            // The key was written again after its deadline.
            let expiry = RecordKey::new(key.key.clone(), Element::Expiry);
            self.add(expiry, VisibleValue::Nothing);
        }
        self.add_object_element(key, object)
    }

    fn has_hidden(&mut self, key: &Bytes, object: &Object) -> Result<bool, StoreError> {
        if self.without_hidden.contains(key) {
            return Ok(false);
        }
        let has_hidden = object.view.has_hidden(object.key_type, self.store)?;
        if !has_hidden {
            self.without_hidden.insert(key.clone());
        }
        Ok(has_hidden)
    }

    fn hides_type(&mut self, key: &Bytes, object: &Object) -> Result<bool, StoreError> {
        if let Some(known) = self.hides_type.get(key) {
            return Ok(*known);
        }

        let hides_type = object.view.has_type_after_hash(self.store)?;
        self.hides_type.insert(key.clone(), hides_type);
        Ok(hides_type)
    }

    /// Reports that the expiry of an existing key has changed or was removed.
    fn add_expiry(&mut self, changed: RecordKey, object: &Object) -> Result<(), StoreError> {
        let key = changed.key.clone();
        let has_elements = self.expiry == FeedExpiry::Element || !object.is_large;
        if object.expires().is_none() {
            self.add(changed, VisibleValue::Nothing);
        } else if !has_elements {
            self.add(changed, VisibleValue::object(None, None, object.expires()));
        }
        let (items, bytes) = (self.items.len(), self.bytes);
        if has_elements {
            self.add_object(&key, object)?;
        }
        if object.is_large {
            self.repeated.0 += self.items.len() - items;
            self.repeated.1 += self.bytes - bytes;
        }
        Ok(())
    }

    /// Adds all visible elements of a key, or leaves them to a resend if no page can hold them.
    fn add_object(&mut self, key: &Bytes, object: &Object) -> Result<(), StoreError> {
        // A register and its counter count twice here. A reader without a cursor must not lose its position for that.
        let overhead = match self.oversize {
            Oversize::Split => ITEM_BYTES,
            Oversize::Lost => 0,
        };

        let mut elements = Vec::new();
        let mut bytes = 0;
        object.view.elements(self.store, &mut |_, element, value| {
            if let ElementValue::Bytes(value) = value {
                bytes += value.len();
            }
            let element = RecordKey::new(key.clone(), register_of(element));
            bytes += element.size() + overhead;
            elements.push(element);
            continue_if(bytes <= self.change_bytes_max)
        })?;

        if bytes > self.change_bytes_max {
            self.cursor.defer(RecordKey::whole(key.clone()));
            self.bytes += bytes;
            return Ok(());
        }
        for element in elements {
            self.add_object_element(element, object)?;
        }
        Ok(())
    }

    /// Adds the current value of an element of an existing key.
    fn add_object_element(&mut self, key: RecordKey, object: &Object) -> Result<(), StoreError> {
        if object.key_type != KeyType::of(&key.element) || self.seen.contains(&key) {
            return Ok(());
        }
        let register = object.view.element(key.element.clone(), self.store)?;
        let written = match register.value {
            Some(ElementValue::Bytes(written)) => Some(written),
            Some(ElementValue::Added(_)) | None => None,
        };
        let added = match register_and_counter(&key.element) {
            Some((_, counter)) => match object.view.element(counter, self.store)?.value {
                Some(ElementValue::Added(added)) => Some(added),
                Some(ElementValue::Bytes(_)) | None => None,
            },
            None => None,
        };
        let visible = if written.is_none() && added.is_none() {
            VisibleValue::Nothing
        } else if let Some(FieldTtl::Until(field_expires)) = register.field_ttl {
            if self.hides_type(&key.key, object)? {
                self.watch(field_expires);
            }
            VisibleValue::ExpiringField {
                written,
                added,
                expires: object.expires(),
                field_expires,
            }
        } else {
            VisibleValue::object(written, added, object.expires())
        };
        self.add(key, visible);
        Ok(())
    }

    /// What clients see of a scanned record, if it is the visible value of a plain key.
    fn plain_value(
        &self,
        record: &RecordKey,
        name: &[u8],
        stored: &[u8],
    ) -> Result<Option<VisibleValue>, StoreError> {
        // The cursor may call this key expired, and only the general path corrects that.
        if self.cursor.expired.as_ref() == Some(&record.key) {
            return Ok(None);
        }

        let keyspace = self.partition.records();
        let Some(plain) = PlainKey::of_value(keyspace, record, name, self.store)? else {
            return Ok(None);
        };

        let value = decode_value(ColumnFamily::Records, name, stored)?;
        let view = plain.view(keyspace, &record.key, &value, self.time);
        let Some(PlainString { view, content }) = PlainString::new(view, value) else {
            return Ok(None);
        };
        let Some(ElementValue::Bytes(written)) = content.value else {
            return Ok(None);
        };

        let expires = view.deadline().map(wall);
        Ok(Some(VisibleValue::object(Some(written), None, expires)))
    }

    /// Adds a scanned record, if it is visible.
    pub(super) fn add_object_record(
        &mut self,
        key: RecordKey,
        name: &[u8],
        stored: &[u8],
    ) -> Result<(), StoreError> {
        if let Some(visible) = self.plain_value(&key, name, stored)? {
            self.add(key, visible);
            return Ok(());
        }

        // The deadline of a field has come with its value.
        let is_deadline = matches!(key.element, Element::FieldDeadline(_));
        let Some(key_type) = KeyType::of(&key.element).filter(|_| !is_deadline) else {
            return Ok(());
        };
        let Some(object) = &self.scanned_object(&key, key_type)? else {
            return Ok(());
        };
        // Of a register and its counter, the first in the order of the scan stands for both.
        let earlier =
            register_and_counter(&key.element).map(|(register, counter)| register.min(counter));
        let earlier = earlier.filter(|earlier| *earlier != key.element);
        let is_repeated = match earlier {
            Some(earlier) => object.view.element(earlier, self.store)?.value.is_some(),
            None => false,
        };
        if object.key_type != Some(key_type) || is_repeated {
            return Ok(());
        }
        let key = RecordKey::new(key.key, register_of(key.element));
        let before = self.items.len();
        self.add_object_element(key, object)?;
        // A scan reports no deletions.
        if self
            .items
            .get(before)
            .is_some_and(|(_, visible)| *visible == VisibleValue::Nothing)
        {
            self.items.truncate(before);
        }
        Ok(())
    }
}

/// In a Redis keyspace: a register and the counter of what was added to it. Clients see their sum. `None` for other elements.
pub(in crate::state) fn register_and_counter(element: &Element) -> Option<(Element, Element)> {
    match element {
        Element::Value | Element::Counter => Some((Element::Value, Element::Counter)),
        Element::Field(name) | Element::FieldCounter(name) | Element::FieldDeadline(name) => {
            Some((
                Element::Field(name.clone()),
                Element::FieldCounter(name.clone()),
            ))
        }
        Element::Score(name) | Element::AddedScore(name) => Some((
            Element::Score(name.clone()),
            Element::AddedScore(name.clone()),
        )),
        Element::Clear(_)
        | Element::Conflict(_)
        | Element::IdempotencyKey(_)
        | Element::Member(_)
        | Element::Expiry
        | Element::Item(_)
        | Element::TableItem(_)
        | Element::Floor
        | Element::Birth(_) => None,
    }
}

/// The element that stands for a register and its counter.
fn register_of(element: Element) -> Element {
    register_and_counter(&element).map_or(element, |(register, _)| register)
}
