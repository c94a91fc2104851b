//! Turns JSON without type tags into values of DynamoDB, as the document clients of its SDKs do.

use sterna_tables::{Item, Value};
use sterna_wire::RawJson;

use crate::format::Fields;

/// DynamoDB's limit of nested levels. Here it also bounds the recursion.
const DEPTH_MAX: usize = 32;
const TYPE_TAGS: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "L", "M", "SS", "NS", "BS"];

/// Converts the value of an attribute. Numbers keep all their digits.
pub(super) fn value(json: RawJson<'_>) -> Result<Value, String> {
    nested(json, 1)
}

/// The tag and its content, if the JSON has the shape of a value with a type tag, such as `{"S":"text"}`.
pub(super) fn type_tag(json: RawJson<'_>) -> Option<(&'static str, RawJson<'_>)> {
    let Fields(fields) = Fields::read(json.get()).ok()?;
    let [(name, content)] = fields.as_slice() else {
        return None;
    };

    let tag = TYPE_TAGS.into_iter().find(|tag| tag == name)?;
    Some((tag, *content))
}

fn nested(json: RawJson<'_>, depth: usize) -> Result<Value, String> {
    if depth > DEPTH_MAX {
        return Err(format!("it has more than {DEPTH_MAX} nested levels"));
    }

    let text = json.get();
    let inner = |json| nested(json, depth + 1);
    let unreadable = |error: serde_json::Error| error.to_string();

    Ok(match text.as_bytes() {
        b"null" => Value::Null,
        b"true" => Value::Bool(true),
        b"false" => Value::Bool(false),
        [b'"', ..] => Value::String(serde_json::from_str(text).map_err(unreadable)?),
        [b'[', ..] => Value::List(json.elements().map(inner).collect::<Result<_, _>>()?),
        [b'{', ..] => {
            let mut members = Vec::new();
            for (name, json) in Fields::read(text)?.0 {
                members.push((name, inner(json)?));
            }
            Value::Map(item(members)?)
        }
        _ => {
            let number = text.parse();
            Value::Number(number.map_err(|error: sterna_tables::Error| error.message)?)
        }
    })
}

/// Collects attributes. Fails if two have the same name, because one of them would be lost.
pub(super) fn item(mut attributes: Vec<(String, Value)>) -> Result<Item, String> {
    attributes.sort_by(|(a, _), (b, _)| a.cmp(b));

    for pair in attributes.windows(2) {
        if let [(name, _), (next, _)] = pair
            && name == next
        {
            return Err(format!("the field `{name}` is there twice"));
        }
    }
    Ok(attributes.into())
}
