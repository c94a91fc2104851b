//! The short path for *plain keys*: those that have a value, perhaps an expiry, and no other record.
//!
//! Most keys are plain, and their heads tell so. A reader of many keys then need not look for a floor, a counter or other types, nor
//! read a value again that its scan has found. The short path changes no result.

use bytes::Bytes;

use crate::model::element::{KeyType, stored_key};
use crate::model::record::Record;
use crate::model::store::{ColumnFamily, KeyShape, StoreError, load};
use crate::state::load_record;
use crate::{Element, KeyspaceId, Read, RecordKey};

use super::view::{KeyTime, KeyView, VisibleElement};

/// All about a plain key but its value.
#[derive(Debug)]
pub(in crate::state) struct PlainKey {
    /// Its expiry, which always consists of siblings.
    pub(in crate::state) expiry: Option<Record>,
}

impl PlainKey {
    /// `None` unless this record is the value of a key that is known to be plain. `name` is the stored form of `record`.
    pub(in crate::state) fn of_value(
        keyspace: KeyspaceId,
        record: &RecordKey,
        name: &[u8],
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Self>, StoreError> {
        if record.element != Element::Value {
            return Ok(None);
        }

        match store.key_shape(name)? {
            KeyShape::Value => return Ok(Some(Self { expiry: None })),
            KeyShape::ValueAndExpiry => {}
            KeyShape::Unknown => return Ok(None),
        }

        let expiry = RecordKey::new(record.key.clone(), Element::Expiry);
        let expiry = load_record(keyspace, &expiry, store)?;

        // The expiries of earlier cluster versions have rules of their own.
        let has_siblings = matches!(expiry, Some(Record::Siblings(_)));
        Ok(has_siblings.then_some(Self { expiry }))
    }

    /// The view of the key, given the record of its value.
    pub(in crate::state) fn view(
        &self,
        keyspace: KeyspaceId,
        key: &Bytes,
        value: &Record,
        time: KeyTime,
    ) -> KeyView {
        KeyView::of_string(keyspace, key, value, self.expiry.as_ref(), time)
    }
}

/// A plain key whose value is visible.
#[derive(Debug)]
pub struct PlainString {
    /// The view of the key.
    pub view: KeyView,
    /// Its only element.
    pub content: VisibleElement,
}

impl PlainString {
    /// Reads a key. `None` if it is not known to be plain, or does not exist: then a [`KeyView`] must read it.
    pub fn read(
        keyspace: KeyspaceId,
        key: &Bytes,
        time: KeyTime,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Self>, StoreError> {
        let name = stored_key(keyspace, key);
        let record = RecordKey::new(key.clone(), Element::Value);
        let Some(plain) = PlainKey::of_value(keyspace, &record, &name, store)? else {
            return Ok(None);
        };

        let value = load(store, ColumnFamily::Records, &name)?;
        Ok(value.and_then(|value| Self::new(plain.view(keyspace, key, &value, time), value)))
    }

    /// `None` if the value is deleted or has expired.
    pub(in crate::state) fn new(view: KeyView, value: Record) -> Option<Self> {
        let content = view.visible(KeyType::String, value);
        let is_visible = content.value.is_some() && !content.has_expired;
        is_visible.then_some(Self { view, content })
    }
}
