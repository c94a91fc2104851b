//! A table as its clients have declared it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Map;
use sterna_core::tables::{Definition, IndexKey, ItemKey, KeyAttribute, Schema, TableRef};

use crate::{Error, ErrorKind, Item, Value};

/// The longest partition key, in bytes.
const PARTITION_KEY_BYTES_MAX: u16 = 2_048;
/// The longest sort key, in bytes.
const SORT_KEY_BYTES_MAX: u16 = 1_024;

/// One version of a table.
#[derive(Clone, PartialEq, Debug)]
pub struct Table {
    /// What partitions store.
    pub definition: Definition,
    /// Its parsed description.
    pub description: Description,
}

impl Table {
    /// Parses the description in a definition.
    pub fn of(definition: Definition) -> Result<Self, Error> {
        let description = serde_json::from_slice(&definition.description).map_err(|cause| {
            let message = format!(
                "cannot read the definition of table {}: {cause}",
                definition.table.name
            );
            Error::new(ErrorKind::InternalServerError, message)
        })?;
        Ok(Self {
            definition,
            description,
        })
    }

    /// The name and the version.
    pub fn reference(&self) -> &TableRef {
        &self.definition.table
    }

    /// Checks an item that is to be stored, and returns its key.
    pub fn check_item(&self, item: &Item) -> Result<ItemKey, Error> {
        let key = self.description.key.of_item(item)?;
        check_attributes(&self.definition.schema, item, None).map(|()| key)
    }
}

/// What clients declare of a table. Definitions and backups have it as JSON, so the names of the fields are a format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Description {
    /// The primary key.
    pub key: KeySchema,
    /// The secondary indexes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<Index>,
    /// The attribute that says when an item expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_to_live: Option<String>,
    /// The tags.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Further parameters of DynamoDB, such as those for billing.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub settings: Map<String, serde_json::Value>,
}

impl Description {
    /// The definition with this description.
    pub fn to_definition(&self, table: TableRef, request: u128) -> Definition {
        let indexes = self.indexes.iter().map(|index| index.key.index_key());
        Definition {
            table,
            request,
            schema: Schema {
                indexes: indexes.collect(),
                expiry: self.time_to_live.clone(),
            },
            // Encoding our own types cannot fail.
            description: serde_json::to_vec(self).unwrap_or_default().into(),
        }
    }
}

/// A secondary index.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Index {
    /// The name.
    pub name: String,
    /// Whether it was declared as a local index.
    #[serde(default, rename = "local")]
    pub is_local: bool,
    /// The key.
    pub key: KeySchema,
    /// The attributes that it shows beside the keys. `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projection: Option<Vec<String>>,
    /// Further parameters of DynamoDB.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub settings: Map<String, serde_json::Value>,
}

/// The key of a table or an index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeySchema {
    /// The partition key.
    pub partition: Attribute,
    /// The sort key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sort: Option<Attribute>,
}

impl KeySchema {
    /// The key of a secondary index, as the core knows it.
    pub fn index_key(&self) -> IndexKey {
        let partition = self.partition.limited(PARTITION_KEY_BYTES_MAX);
        let sort = self.sort.iter().map(|it| it.limited(SORT_KEY_BYTES_MAX));
        IndexKey([partition].into_iter().chain(sort).collect())
    }

    /// Checks and encodes the values that an item has for this key.
    pub fn of_item(&self, item: &Item) -> Result<ItemKey, Error> {
        let value = |attribute: &Attribute, bytes_max| {
            let missing = || {
                invalid(format_args!(
                    "Missing the key {} in the item",
                    attribute.name
                ))
            };
            encode_key(
                &attribute.limited(bytes_max),
                item.get(&attribute.name).ok_or_else(missing)?,
            )
        };
        let sort = self
            .sort
            .as_ref()
            .map(|sort| value(sort, SORT_KEY_BYTES_MAX));
        Ok(ItemKey {
            partition: value(&self.partition, PARTITION_KEY_BYTES_MAX)?,
            sort: sort.transpose()?.unwrap_or_default(),
        })
    }
}

/// An attribute of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attribute {
    /// The name.
    pub name: String,
    /// The type.
    #[serde(rename = "type")]
    pub kind: KeyType,
}

impl Attribute {
    fn limited(&self, bytes_max: u16) -> KeyAttribute {
        KeyAttribute {
            name: self.name.clone(),
            kind: self.kind as u8,
            bytes_max,
        }
    }
}

/// The types that keys can have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum KeyType {
    /// A string.
    S = b'S',
    /// A number.
    N = b'N',
    /// Bytes.
    B = b'B',
}

/// Checks the limits of an item, and its values for the keys of indexes. An update may keep what the item had `before` an index existed.
pub(crate) fn check_attributes(
    schema: &Schema,
    item: &Item,
    before: Option<&Item>,
) -> Result<(), Error> {
    for key in schema.indexes.iter().flat_map(|index| &index.0) {
        let kept = before.and_then(|before| before.get(&key.name));
        if let Some(value) = item.get(&key.name).filter(|value| Some(*value) != kept) {
            encode_key(key, value)?;
        }
    }
    item.check()
}

fn encode_key(key: &KeyAttribute, value: &Value) -> Result<Bytes, Error> {
    let (encoded, name) = (value.encode(), &key.name);
    if key.accepts(&encoded) {
        Ok(encoded.into())
    } else if encoded.first() != Some(&key.kind) {
        Err(invalid(format_args!(
            "Type mismatch for key {name}, expected: {}",
            char::from(key.kind)
        )))
    } else if encoded.len() == 1 {
        let kind = if key.kind == b'S' { "string" } else { "binary" };
        Err(invalid(format_args!(
            "The AttributeValue for a key attribute cannot contain an empty {kind} value. Key: {name}"
        )))
    } else {
        Err(invalid(format_args!(
            "Size of key {name} has exceeded the maximum size limit of {} bytes",
            key.bytes_max
        )))
    }
}

fn invalid(why: std::fmt::Arguments<'_>) -> Error {
    Error::validation(format!("One or more parameter values were invalid: {why}"))
}
