//! Converts stored definitions and items into change records.

use bytes::Bytes;
use sterna_core::tables::{Definition, FillRecord, ItemKey};
use sterna_core::{RecordKey, VisibleValue};
use sterna_tables::{Description, Item, Value};
use sterna_wire::change_record::{Change, ChangeRecord, Json, PrimaryKey, TableChange};

use crate::api::{Error, ErrorKind};

use super::PageBuilder;

impl PageBuilder {
    /// Adds all that a partition has answered, or nothing.
    pub(super) fn add_table_records(
        &mut self,
        stored: &[(RecordKey, VisibleValue)],
    ) -> Result<(), Error> {
        let (switches, stored): (Vec<_>, Vec<_>) = stored
            .iter()
            .partition(|(key, _)| FillRecord::is_reserved(&key.key));
        for (key, _) in switches {
            let name = String::from_utf8_lossy(&key.key);
            self.switched.extend(
                FillRecord::Switch
                    .parse(&name)
                    .map(|it| (it.table.to_owned(), it.generation)),
            );
        }

        let records = stored
            .iter()
            .map(|(key, value)| record_of(key, latest(value)));
        let records = records
            .collect::<Option<Vec<_>>>()
            .ok_or_else(undecodable)?;
        for (record, (key, value)) in records.into_iter().zip(stored) {
            self.add_table_record(record, key, value.size());
        }
        Ok(())
    }

    /// Adds a stored definition or item.
    pub(super) fn add_table_value(
        &mut self,
        key: &RecordKey,
        value: Option<&Bytes>,
    ) -> Result<(), Error> {
        let record = record_of(key, value).ok_or_else(undecodable)?;
        self.add_table_record(record, key, value.map_or(0, Bytes::len));
        Ok(())
    }

    fn add_table_record(&mut self, record: ChangeRecord, key: &RecordKey, stored_bytes: usize) {
        if let Change::Table(_, TableChange::Item(_, item)) = &record.change {
            // The JSON of an item may be many times as large as its encoding.
            self.bytes += key.size() + item.as_ref().map_or(0, |item| item.text().len());
            self.records.push(record);
        } else if self.tables.add(0, &record) {
            self.bytes += key.size() + stored_bytes;
            self.records.push(record);
        }
    }
}

pub(super) fn undecodable() -> Error {
    let message = "a table has data that this node cannot decode: ask a node of the newest release";
    Error::new(ErrorKind::Internal, message)
}

fn latest(visible: &VisibleValue) -> Option<&Bytes> {
    let VisibleValue::Values(values) = visible else {
        return None;
    };
    Some(&values.first()?.value)
}

/// A description without what only a copy knows, so that it equals that of its source.
fn public_description(stored: &[u8]) -> Option<Json> {
    if let Ok(mut description) = serde_json::from_slice::<Description>(stored)
        && description.copy_of.take().is_some()
    {
        return Some(Json::of(&description));
    }
    serde_json::from_slice(stored).ok()
}

/// `None` if the value cannot be decoded.
fn record_of(key: &RecordKey, value: Option<&Bytes>) -> Option<ChangeRecord> {
    let Some((name, generation, item_key)) = ItemKey::of_record(key) else {
        let Definition {
            table, description, ..
        } = Definition::decode(value?).ok()?;
        let change = if table.version.is_live() {
            TableChange::Define(table.version.revision, public_description(&description)?)
        } else {
            TableChange::Drop
        };
        return Some(ChangeRecord::of_table(
            &key.key,
            table.version.generation,
            change,
        ));
    };
    let primary_key = PrimaryKey {
        partition: Json::of(&Value::decode(&item_key.partition)?),
        sort: Value::decode(&item_key.sort).as_ref().map(Json::of),
    };
    let item = match value {
        Some(value) => Some(Json::of(&Item::decode(value)?)),
        None => None,
    };
    let change = TableChange::Item(primary_key, item);
    Some(ChangeRecord::of_table(name.as_bytes(), generation, change))
}
