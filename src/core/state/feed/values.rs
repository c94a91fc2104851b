//! The feed of an HTTP keyspace: values, counters, sets and maps.

use bytes::Bytes;

use crate::model::record::Record;
use crate::model::store::{ColumnFamily, StoreError, decode_value};
use crate::state::Etag;
use crate::state::read::{
    FieldValue, MembersQuery, clear_of, fields, load_record, members, visible_counter,
    visible_element, visible_value,
};
use crate::{Collection, Element, Read, RecordKey};

use super::{ITEM_BYTES, Page, VisibleValue};

impl<S: Read> Page<'_, S> {
    /// Adds the current state of a changed record.
    pub(super) fn add_value_change(&mut self, changed: RecordKey) -> Result<(), StoreError> {
        if let Element::Clear(collection) = changed.element {
            self.add(changed.clone(), VisibleValue::Nothing);

            let items = self.items.len();
            let bytes = self.bytes;
            let is_complete = self.add_collection(&changed.key, collection)?;
            if !is_complete || self.bytes - bytes > self.change_bytes_max {
                self.items.truncate(items);
                self.bytes += self.change_bytes_max;
                self.cursor.defer(changed);
            }
            return Ok(());
        }
        let record = load_record(self.partition.records(), &changed, self.store)?;
        let visible = self.visible_value(&changed, record)?;
        self.add(changed, visible);
        Ok(())
    }

    /// Adds a scanned record, if it is visible.
    pub(super) fn add_value_record(
        &mut self,
        key: RecordKey,
        name: &[u8],
        stored: &[u8],
    ) -> Result<(), StoreError> {
        let record = decode_value(ColumnFamily::Records, name, stored)?;
        let visible = self.visible_value(&key, Some(record))?;
        if visible != VisibleValue::Nothing {
            self.add(key, visible);
        }
        Ok(())
    }

    /// Adds the members or fields of a collection. Returns `false` if they are more than a page can hold.
    fn add_collection(&mut self, key: &Bytes, collection: Collection) -> Result<bool, StoreError> {
        let keyspace = self.partition.records();
        let query = MembersQuery {
            after: None,
            limit: self.change_bytes_max / ITEM_BYTES + 1,
            bytes_max: self.change_bytes_max,
        };
        let named = |element| RecordKey::new(key.clone(), element);
        match collection {
            Collection::Set => {
                let found = members(keyspace, key, &query, self.time.now, self.store)?;
                for member in found.items {
                    let member = named(Element::Member(member));
                    let record = load_record(keyspace, &member, self.store)?;
                    let visible = self.visible_value(&member, record)?;
                    self.add(member, visible);
                }
                Ok(found.next.is_none())
            }
            Collection::Map => {
                let found = fields(keyspace, key, &query, self.time.now, self.store)?;
                for (name, value) in found.items {
                    let (element, visible) = match value {
                        FieldValue::Value(it) => {
                            (Element::Field(name), VisibleValue::Values(vec![it]))
                        }
                        FieldValue::Counter(sum) => {
                            (Element::FieldCounter(name), VisibleValue::Counter(sum))
                        }
                    };
                    self.add(named(element), visible);
                }
                Ok(found.next.is_none())
            }
        }
    }

    /// The visible value of a record.
    fn visible_value(
        &mut self,
        key: &RecordKey,
        record: Option<Record>,
    ) -> Result<VisibleValue, StoreError> {
        let Some(record) = record else {
            return Ok(VisibleValue::Nothing);
        };
        let collection = match key.element {
            Element::Value | Element::TableItem(_) => {
                let live = visible_value(&record, Etag(0), self.time.now).live;
                let visible = Some(live).filter(|live| !live.is_empty());
                return Ok(visible.map_or(VisibleValue::Nothing, VisibleValue::Values));
            }
            Element::Counter | Element::FieldCounter(_) => {
                let Record::Counter(sums) = &record else {
                    return Ok(VisibleValue::Nothing);
                };
                let sum = visible_counter(sums);
                return Ok(sum.map_or(VisibleValue::Nothing, VisibleValue::Counter));
            }
            Element::Member(_) => Collection::Set,
            Element::Field(_) => Collection::Map,
            Element::Clear(_)
            | Element::Conflict(_)
            | Element::IdempotencyKey(_)
            | Element::Expiry
            | Element::Floor
            | Element::FieldDeadline(_)
            | Element::Birth(_)
            | Element::AddedScore(_)
            | Element::Score(_)
            | Element::Item(_) => return Ok(VisibleValue::Nothing),
        };
        let is_known =
            |((known, of), _): &((Bytes, Collection), _)| *known == key.key && *of == collection;
        if !self.clear.as_ref().is_some_and(is_known) {
            let clear = clear_of(self.partition.records(), &key.key, collection, self.store)?;
            self.clear = Some(((key.key.clone(), collection), clear));
        }
        let clear = self.clear.as_ref().and_then(|(_, clear)| clear.as_ref());
        Ok(match visible_element(&record, clear, self.time.now) {
            Some(FieldValue::Value(value)) => VisibleValue::Values(vec![value]),
            Some(FieldValue::Counter(_)) | None => VisibleValue::Nothing,
        })
    }
}
