//! A table as its clients have declared it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Map;
use sterna_core::Wall;
use sterna_core::tables::{
    Definition, IndexKey, ItemKey, KeyAttribute, Schema, StreamSpec, StreamView, TableRef,
};

use crate::{Error, ErrorKind, Item, ScalarType, Value};

/// The longest partition key, in bytes. Several attributes share it.
const PARTITION_KEY_BYTES_MAX: u16 = 2_048;
/// The longest sort key, in bytes. It must differ from that of the partition key: see [`IndexKey::parts`].
const SORT_KEY_BYTES_MAX: u16 = 1_024;

/// The tag that limits each shard of a table's stream, in MiB.
const STREAM_LIMIT_TAG: &str = "sterna:stream-mib";
/// The limit without that tag.
const STREAM_MIB: u32 = 1_024;

/// With the value `true`, this tag lets retries lose their large items. Without it they get them for ten minutes, as in every release.
const BOUNDED_REPLIES_TAG: &str = "sterna:bounded-replies";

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
        item.check()?;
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
    /// What the records of its stream have, if that is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamView>,
    /// The tags.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Further parameters of DynamoDB, such as those for billing.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub settings: Map<String, serde_json::Value>,
    /// In a mirror of a change feed: the generation of its source. The feed does not show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<u64>,
}

impl Description {
    /// The attributes in the keys of the table and its indexes, with repetitions.
    pub(crate) fn key_attributes(&self) -> impl Iterator<Item = &Attribute> {
        let indexes = self.indexes.iter().flat_map(|it| it.key.attributes());
        self.key.attributes().chain(indexes)
    }

    /// Whether large returned items are kept for retries only while there is room.
    pub(crate) fn has_bounded_replies(&self) -> bool {
        self.tags
            .get(BOUNDED_REPLIES_TAG)
            .is_some_and(|it| it == "true")
    }

    /// The limit of each shard of the table's stream, in MiB.
    pub(crate) fn stream_mib(&self) -> Result<u32, Error> {
        let Some(text) = self.tags.get(STREAM_LIMIT_TAG) else {
            return Ok(STREAM_MIB);
        };
        let mib = text.parse().ok().filter(|mib| *mib > 0);
        mib.ok_or_else(|| {
            Error::validation(format!(
                "The tag {STREAM_LIMIT_TAG} must be a whole number above 0, such as 4096"
            ))
        })
    }

    /// The definition with this description. The deciding partition adds the times.
    pub fn to_definition(&self, table: TableRef, request: u128) -> Definition {
        let indexes = self.indexes.iter().map(|index| index.key.index_key());
        let stream = self.stream.map(|view| StreamSpec {
            created: Wall::default(),
            is_enabled: true,
            view,
            key_names: self.key.names(),
            bytes_max: u64::from(self.stream_mib().unwrap_or(STREAM_MIB)) << 20,
        });

        Definition {
            table,
            request,
            created: Wall::default(),
            schema: Schema {
                indexes: indexes.collect(),
                expiry: self.time_to_live.clone(),
                stream: stream.map(Box::new),
            },
            description: sterna_wire::json_tree::encode(self).into(),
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
    pub key: IndexKeySchema,
    /// The attributes that it shows beside the keys. `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projection: Option<Vec<String>>,
    /// Further parameters of DynamoDB.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub settings: Map<String, serde_json::Value>,
}

impl Index {
    pub(crate) const LOCAL_LIST: &str = "LocalSecondaryIndexes";
    pub(crate) const GLOBAL_LIST: &str = "GlobalSecondaryIndexes";

    /// All attributes that the index has, unless it has whole items.
    pub(crate) fn projected(&self, primary: &KeySchema) -> Option<Vec<String>> {
        Some([self.projection.clone()?, primary.names(), self.key.names()].concat())
    }

    /// The member of requests and responses that lists indexes of this kind.
    pub(crate) fn list_name(&self) -> &'static str {
        if self.is_local {
            Self::LOCAL_LIST
        } else {
            Self::GLOBAL_LIST
        }
    }
}

/// The primary key of a table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeySchema {
    /// The partition key.
    pub partition: Attribute,
    /// The sort key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sort: Option<Attribute>,
}

impl KeySchema {
    /// Checks and encodes the values that an item has for this key.
    pub fn of_item(&self, item: &Item) -> Result<ItemKey, Error> {
        let value = |key: KeyAttribute| {
            let missing = || format!("Missing the key {} in the item", key.name);
            let value = item.get(&key.name);
            encode_key(
                &key,
                value.ok_or_else(|| Error::invalid_parameter(&missing()))?,
            )
        };
        let (partition, sort) = self.limits();
        Ok(ItemKey {
            partition: value(partition)?,
            sort: sort.map(value).transpose()?.unwrap_or_default(),
        })
    }

    /// The names of the partition key, and of the sort key if there is one.
    pub fn names(&self) -> Vec<String> {
        self.attributes().map(|it| it.name.clone()).collect()
    }

    pub(crate) fn attributes(&self) -> impl Iterator<Item = &Attribute> {
        [&self.partition].into_iter().chain(&self.sort)
    }

    /// The partition key and the sort key, with the limits of their values.
    pub(crate) fn limits(&self) -> (KeyAttribute, Option<KeyAttribute>) {
        let sort = self.sort.as_ref().map(|it| it.limited(SORT_KEY_BYTES_MAX));
        (self.partition.limited(PARTITION_KEY_BYTES_MAX), sort)
    }
}

/// The key of a secondary index. That of a global one can have several attributes in each part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexKeySchema {
    /// The attributes of the partition key.
    #[serde(serialize_with = "serialize_part")]
    #[serde(deserialize_with = "deserialize_part")]
    pub partition: Vec<Attribute>,
    /// The attributes of the sort key, if there is one. Items sort by the first, then by the second, and so on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(serialize_with = "serialize_part")]
    #[serde(deserialize_with = "deserialize_part")]
    pub sort: Vec<Attribute>,
}

impl IndexKeySchema {
    /// The key as the core knows it.
    pub fn index_key(&self) -> IndexKey {
        let (mut attributes, sort) = self.limits();
        attributes.extend(sort);
        IndexKey(attributes)
    }

    /// Whether the partition key or the sort key has several attributes.
    pub fn is_multi_attribute(&self) -> bool {
        self.partition.len() > 1 || self.sort.len() > 1
    }

    /// The names of all attributes, in order.
    pub fn names(&self) -> Vec<String> {
        self.attributes().map(|it| it.name.clone()).collect()
    }

    pub(crate) fn attributes(&self) -> impl Iterator<Item = &Attribute> {
        self.partition.iter().chain(&self.sort)
    }

    /// The partition key and the sort key, with the limits of their values.
    pub(crate) fn limits(&self) -> (Vec<KeyAttribute>, Vec<KeyAttribute>) {
        let limited = |part: &[Attribute], bytes_max| {
            Vec::from_iter(part.iter().map(|it| it.limited(bytes_max)))
        };
        (
            limited(&self.partition, PARTITION_KEY_BYTES_MAX),
            limited(&self.sort, SORT_KEY_BYTES_MAX),
        )
    }
}

impl From<KeySchema> for IndexKeySchema {
    fn from(key: KeySchema) -> Self {
        Self {
            partition: vec![key.partition],
            sort: Vec::from_iter(key.sort),
        }
    }
}

/// Writes a single attribute as an object, and several as a list. Stored descriptions are compared by their bytes, so both forms stay.
fn serialize_part<S: Serializer>(part: &[Attribute], to: S) -> Result<S::Ok, S::Error> {
    match part {
        [only] => only.serialize(to),
        several => several.serialize(to),
    }
}

fn deserialize_part<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Attribute>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    #[serde(
        expecting = "the key of an index needs attributes with a `name`, and the `type` S, N or B"
    )]
    enum Part {
        One(Attribute),
        Several(Vec<Attribute>),
    }

    Ok(match Option::<Part>::deserialize(from)? {
        None => Vec::new(),
        Some(Part::One(only)) => vec![only],
        Some(Part::Several(several)) => several,
    })
}

/// An attribute of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attribute {
    /// The name.
    pub name: String,
    /// The type.
    #[serde(rename = "type")]
    pub kind: ScalarType,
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

/// Checks the values of an item for the keys of indexes. An update may keep what the item had `before` an index existed.
pub(crate) fn check_attributes(
    schema: &Schema,
    item: &Item,
    before: Option<&Item>,
) -> Result<(), Error> {
    let new_value = |key: &KeyAttribute| {
        let kept = before.and_then(|before| before.get(&key.name));
        item.get(&key.name).filter(|value| Some(*value) != kept)
    };

    for part in schema.indexes.iter().flat_map(IndexKey::parts) {
        let mut is_changed = false;
        for key in part {
            if let Some(value) = new_value(key) {
                encode_key(key, value)?;
                is_changed = true;
            }
        }

        if is_changed {
            check_total_size(part, |name| item.get(name).map_or(0, Value::size))?;
        }
    }
    Ok(())
}

/// Checks that the values of a partition key or a sort key together keep its limit. `value_size` gets the name of an attribute.
pub(crate) fn check_total_size(
    part: &[KeyAttribute],
    value_size: impl Fn(&str) -> usize,
) -> Result<(), Error> {
    let [KeyAttribute { bytes_max, .. }, _, ..] = part else {
        return Ok(());
    };

    let names = part.iter().map(|key| key.name.as_str());
    if names.clone().map(value_size).sum::<usize>() <= usize::from(*bytes_max) {
        return Ok(());
    }
    Err(Error::invalid_parameter(&format!(
        "Aggregated size of the key attributes {} has exceeded the size limit of {bytes_max} bytes",
        Vec::from_iter(names).join(", ")
    )))
}

pub(crate) fn encode_key(key: &KeyAttribute, value: &Value) -> Result<Bytes, Error> {
    let (encoded, name, limit) = (value.encode(), &key.name, key.bytes_max);
    if key.accepts(&encoded) {
        return Ok(encoded.into());
    }
    let cause = if encoded.first() != Some(&key.kind) {
        let (expected, actual) = (char::from(key.kind), value.type_name());
        format!("Type mismatch for key {name} expected: {expected} actual: {actual}")
    } else if encoded.len() == 1 {
        let kind = if key.kind == b'S' { "string" } else { "binary" };
        format!(
            "The AttributeValue for a key attribute cannot contain an empty {kind} value. Key: {name}"
        )
    } else {
        format!("Size of key {name} has exceeded the maximum size limit of {limit} bytes")
    };
    Err(Error::invalid_parameter(&cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = r#"{"name":"a","type":"S"}"#;
    const B: &str = r#"{"name":"b","type":"N"}"#;
    const C: &str = r#"{"name":"c","type":"B"}"#;

    #[test]
    fn the_key_of_an_index_keeps_its_stored_form() {
        for (text, is_multi_attribute) in [
            (format!(r#"{{"partition":{A}}}"#), false),
            (format!(r#"{{"partition":{A},"sort":{B}}}"#), false),
            (format!(r#"{{"partition":[{A},{B}]}}"#), true),
            (format!(r#"{{"partition":[{A},{B}],"sort":{C}}}"#), true),
            (format!(r#"{{"partition":{A},"sort":[{B},{C}]}}"#), true),
        ] {
            let key: IndexKeySchema = serde_json::from_str(&text).unwrap();
            assert_eq!(key.is_multi_attribute(), is_multi_attribute, "{text}");
            assert_eq!(serde_json::to_string(&key).unwrap(), text);
        }
    }

    #[test]
    fn indexes_that_divide_the_same_attributes_differently_have_their_own_rows() {
        let id = |text: String| {
            let key: IndexKeySchema = serde_json::from_str(&text).unwrap();
            key.index_key().id()
        };
        assert_ne!(
            id(format!(r#"{{"partition":[{A},{B}],"sort":{C}}}"#)),
            id(format!(r#"{{"partition":{A},"sort":[{B},{C}]}}"#))
        );
    }
}
