//! Names an item of a table as one string of bytes, so that it can be counted among the busiest keys.

use std::borrow::Cow;

use sterna_tables::{Item, Table, Value};

/// No text in UTF-8 has this byte.
const SEPARATOR: u8 = 0xff;
/// Most names fit into one allocation of this size.
const USUAL_BYTES: usize = 128;

/// The parts of the name of an item. The values are as clients write them in JSON, so binary ones are in base64.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ItemName {
    pub(crate) table: String,
    pub(crate) partition_key: String,
    pub(crate) sort_key: Option<String>,
}

impl ItemName {
    /// The table comes first, because the prefix of an access token selects tables.
    pub(super) fn encode(table: &Table, item: &Item) -> Vec<u8> {
        let mut name = Vec::with_capacity(USUAL_BYTES);
        name.extend(table.reference().name.bytes());

        let key = &table.description.key;
        for attribute in [&key.partition].into_iter().chain(&key.sort) {
            name.push(SEPARATOR);
            if let Some(value) = item.get(&attribute.name) {
                name.extend(text_of(value).bytes());
            }
        }
        name
    }

    /// The name may have been truncated.
    pub(crate) fn decode(name: &[u8]) -> Self {
        let parts = name.split(|byte| *byte == SEPARATOR);
        let mut parts = parts.map(|part| String::from_utf8_lossy(part).into_owned());

        Self {
            table: parts.next().unwrap_or_default(),
            partition_key: parts.next().unwrap_or_default(),
            sort_key: parts.next(),
        }
    }
}

/// The value of a key, as DynamoDB's JSON has it.
fn text_of(value: &Value) -> Cow<'_, str> {
    if let Value::String(text) = value {
        return text.into();
    }

    // That is an object with one member, such as `{"N": "1"}`.
    let typed = serde_json::json!(value);
    let text = typed
        .as_object()
        .and_then(|it| it.values().next()?.as_str());
    text.unwrap_or_default().to_owned().into()
}
