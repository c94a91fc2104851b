//! Parses JSON whose names come from users into a tree, and encodes our own types.
//!
//! With its features `raw_value` or `arbitrary_precision`, serde_json gives some names a meaning when it reads a `Value`. Any package in
//! a program can turn these on, so the trees of items are built here.

use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

/// Parses any value.
///
/// # Errors
/// The text is not JSON, or has more than 127 nested levels.
pub fn parse(text: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice(text).map(|Tree(value)| value)
}

/// Parses an object.
///
/// # Errors
/// As for [`parse`], or the value is no object.
pub fn parse_object(text: &[u8]) -> serde_json::Result<Map<String, Value>> {
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let object = deserializer.deserialize_map(ObjectVisitor)?;

    deserializer.end().map(|()| object)
}

/// Encodes a value of one of our own types.
///
/// # Panics
/// If its type has no form in JSON, such as a map whose keys are lists. No input can cause that.
#[expect(
    clippy::expect_used,
    reason = "any text in place of the value would be stored or sent as if it were right"
)]
pub fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("our types have a form in JSON")
}

struct Tree(Value);

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor).map(Self)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(flag.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(Tree(element)) = array.next_element()? {
            elements.push(element);
        }
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Value, A::Error> {
        ObjectVisitor.visit_map(object).map(Value::Object)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Map<String, Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut members = Map::new();
        while let Some((name, Tree(value))) = object.next_entry()? {
            members.insert(name, value);
        }
        Ok(members)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_name_has_a_meaning() {
        for name in [
            "$serde_json::private::RawValue",
            "$serde_json::private::Number",
        ] {
            let tree = json!({name: "1", "a": [{name: "2"}, null, true, -1, 2, 0.5]});
            assert_eq!(parse(encode(&tree).as_bytes()).unwrap(), tree);
        }
    }

    #[test]
    fn the_depth_is_limited() {
        let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);

        assert!(parse(nested(127).as_bytes()).is_ok());
        assert!(parse(nested(128).as_bytes()).is_err());
    }

    #[test]
    fn an_object_is_the_whole_text() {
        for text in ["[]", "null", "{} {}", ""] {
            assert!(parse_object(text.as_bytes()).is_err(), "{text}");
        }
    }
}
