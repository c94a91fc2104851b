//! Turns one JSON object into the change record of an item.
//!
//! The partition key shows whether an item has type tags: a key is never a map, so `{"S":"a"}` in its place can only be a tag, and
//! `"a"` only plain JSON. No other attribute could tell, because a plain map may have a member `S`.

use serde_json::json;
use sterna_tables::{Item, Value};
use sterna_wire::change_record::{ChangeRecord, Json, PrimaryKey, TableChange};
use sterna_wire::{RawJson, json_tree};

use super::layout::Notes;
use super::plain_json;
use super::target_table::TargetTable;
use crate::format::Fields;

/// Converts the items of one import.
pub(super) struct JsonItems {
    table: TargetTable,
    /// After an item with type tags, a key without one is more likely a mistake than the beginning of plain JSON.
    has_seen_tags: bool,
    has_noted_tags: bool,
}

/// What an object asks for, as the texts of JSON objects.
#[derive(Clone, Copy)]
pub(super) struct ItemWrite<'a> {
    /// Has at least the key attributes.
    key: &'a str,
    /// `None` deletes the item.
    item: Option<&'a str>,
}

impl JsonItems {
    pub(super) fn new(table: TargetTable) -> Self {
        Self {
            table,
            has_seen_tags: false,
            has_noted_tags: false,
        }
    }

    /// Converts an item, a line of an export, or a request of `BatchWriteItem`.
    pub(super) fn convert(
        &mut self,
        text: &str,
        notes: &mut Notes,
    ) -> Result<ChangeRecord, String> {
        let fields = Fields::read(text)?;
        let whole = ItemWrite::put(text);

        // An item may itself have an attribute such as `Item`, so its own key comes first.
        let inner = ItemWrite::inside(&fields)?;
        let tagged = match (self.tagged_key(&fields), inner) {
            (Err(_), Some(inner)) => {
                let key = Fields::read(inner.key).and_then(|it| self.tagged_key(&it));
                key.map(|key| (key, inner))
            }
            (key, _) => key.map(|key| (key, whole)),
        };

        let change = match tagged {
            Ok((key, write)) => {
                self.has_seen_tags = true;
                let item = write.item.map(serde_json::from_str).transpose();
                TableChange::Item(key, item.map_err(|error| error.to_string())?)
            }
            Err(reason) => {
                let mut writes = [whole].into_iter().chain(inner);
                let plain = writes.find(|it| !self.has_seen_tags && self.has_plain_key(it.key));
                self.plain_change(plain.ok_or(reason)?, notes)?
            }
        };

        let name = self.table.name.as_bytes();
        Ok(ChangeRecord::of_table(name, 0, change))
    }

    fn tagged_key(&self, item: &Fields<'_>) -> Result<PrimaryKey, String> {
        self.key(|name| {
            let found = item.find(name)?.ok_or_else(|| lacks(name))?;
            let json = json_tree::parse(found.get().as_bytes());
            let json = json.map_err(|error| format!("`{name}` cannot be stored: {error}"))?;

            Value::from_json(&json).map_err(|error| {
                format!(
                    r#"`{name}` is no value of DynamoDB, such as {{"S":"text"}}: {}. Give type tags to all values of a file, or to none"#,
                    error.message
                )
            })
        })
    }

    fn has_plain_key(&self, text: &str) -> bool {
        let key = Fields::read(text).and_then(|it| it.find(&self.table.partition));
        matches!(key, Ok(Some(key)) if !key.get().starts_with('{'))
    }

    fn plain_change(
        &mut self,
        write: ItemWrite<'_>,
        notes: &mut Notes,
    ) -> Result<TableChange, String> {
        let attributes = self.plain_item(write.item.unwrap_or(write.key), notes)?;

        let key = self.key(|name| match attributes.get(name) {
            Some(value) if value.scalar_type().is_some() => Ok(value.clone()),
            Some(_) => Err(format!(
                "`{name}` is a key of the table, so in plain JSON it must be a string or a number"
            )),
            None => Err(lacks(name)),
        })?;

        let item = write.item.map(|_| Json::of(&attributes));
        Ok(TableChange::Item(key, item))
    }

    fn plain_item(&mut self, text: &str, notes: &mut Notes) -> Result<Item, String> {
        let mut attributes = Vec::new();

        for (name, json) in Fields::read(text)?.0 {
            let value = self.plain_value(&name, json);
            let value = value.map_err(|why| format!("`{name}` cannot be stored: {why}"))?;

            let is_map = matches!(value, Value::Map(_));
            if is_map && !self.has_noted_tags && plain_json::type_tag(json).is_some() {
                self.has_noted_tags = true;
                notes.add(&format!(
                    "`{}` looks like a value with a type tag. All such values were stored as maps, because the keys of their items have no tags",
                    name.escape_debug()
                ));
            }

            attributes.push((name, value));
        }
        plain_json::item(attributes)
    }

    /// JSON has no bytes, so a string is base64 where the table has a binary key.
    fn plain_value(&self, name: &str, json: RawJson<'_>) -> Result<Value, String> {
        let is_binary = self.table.types.get(name).is_some_and(|kind| kind == "B");
        let value = plain_json::value(json)?;

        if is_binary && let Value::String(text) = &value {
            return Value::from_json(&json!({"B": text})).map_err(|error| error.message);
        }
        Ok(value)
    }

    /// The key of an item whose attributes a function finds. Equal numbers get the same text.
    fn key(&self, find: impl Fn(&str) -> Result<Value, String>) -> Result<PrimaryKey, String> {
        let value = |name: &str| find(name).map(|value| Json::of(&value));

        Ok(PrimaryKey {
            partition: value(&self.table.partition)?,
            sort: self.table.sort.as_deref().map(value).transpose()?,
        })
    }
}

impl<'a> ItemWrite<'a> {
    /// The write of `{"PutRequest":{"Item":…}}` or `{"DeleteRequest":{"Key":…}}`.
    pub(super) fn of_request(fields: &Fields<'a>) -> Option<Self> {
        if fields.0.len() != 1 {
            return None;
        }
        if let Ok(item) = fields.get("PutRequest.Item") {
            return Some(Self::put(item.get()));
        }

        let key = fields.get("DeleteRequest.Key").ok()?;
        Some(Self {
            key: key.get(),
            item: None,
        })
    }

    /// The write in a line of a full or incremental export, or in a request.
    fn inside(fields: &Fields<'a>) -> Result<Option<Self>, String> {
        if let Some(item) = fields.find("Item")? {
            return Ok(Some(Self::put(item.get())));
        }

        if let Some(key) = fields.find("Keys")?.or(fields.find("Key")?)
            && fields.find("Metadata")?.is_some()
        {
            return Ok(Some(Self {
                key: key.get(),
                item: fields.find("NewImage")?.map(RawJson::get),
            }));
        }

        Ok(Self::of_request(fields))
    }

    fn put(item: &'a str) -> Self {
        Self {
            key: item,
            item: Some(item),
        }
    }
}

fn lacks(name: &str) -> String {
    format!("the item lacks `{name}`, a key of the table")
}
