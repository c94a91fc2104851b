//! JSON that is kept as text, which takes much less memory than a tree does.

use std::fmt;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::{RawJson, json_tree};

/// A value as compact text. Members keep their order, and integers keep up to 64 bits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Json(Box<str>);

impl Json {
    /// Encodes a value of one of our own types.
    pub fn of(value: &impl Serialize) -> Self {
        Self(json_tree::encode(value).into())
    }

    /// The text.
    pub fn text(&self) -> &str {
        &self.0
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Part(RawJson::of_valid(&self.0)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut text = Vec::new();
        TextWriter(&mut text).deserialize(deserializer)?;

        let text = String::from_utf8(text).map_err(de::Error::custom)?;
        Ok(Self(text.into()))
    }
}

/// A value inside a [`Json`]. Recursion is safe, because a serializer or a deserializer with a limit on depth has written the text.
struct Part<'a>(RawJson<'a>);

impl Serialize for Part<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = self.0.get();

        if text.starts_with('{') {
            let members = self.0.members();
            return serializer.collect_map(members.map(|(name, value)| (Part(name), Part(value))));
        }
        if text.starts_with('[') {
            return serializer.collect_seq(self.0.elements().map(Part));
        }

        // Most strings have no escapes, and so need no copy.
        let string = text.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        if let Some(string) = string.filter(|it| !it.contains('\\')) {
            return serializer.serialize_str(string);
        }

        let scalar = json_tree::parse(text.as_bytes()).map_err(ser::Error::custom)?;
        scalar.serialize(serializer)
    }
}

/// Appends the value that a deserializer reads to a text.
struct TextWriter<'a>(&'a mut Vec<u8>);

impl TextWriter<'_> {
    fn scalar<E: de::Error>(self, value: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(self.0, &value).map_err(E::custom)
    }

    /// Ends an array or object, in which a comma follows each value.
    fn close(self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for TextWriter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for TextWriter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.scalar(())
    }

    fn visit_bool<E: de::Error>(self, flag: bool) -> Result<(), E> {
        self.scalar(flag)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<(), E> {
        self.scalar(number)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<(), E> {
        self.scalar(number)
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<(), E> {
        self.scalar(number)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.scalar(text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while array.next_element_seed(TextWriter(self.0))?.is_some() {
            self.0.push(b',');
        }

        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        while object.next_key_seed(TextWriter(self.0))?.is_some() {
            self.0.push(b':');
            object.next_value_seed(TextWriter(self.0))?;
            self.0.push(b',');
        }

        self.close(b'}');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_keeps_its_names_their_order_and_its_values() {
        let text = r#"{"$serde_json::private::RawValue":"1","z\"":[{},[],null,true,"\n,"],"a":[-1,18446744073709551615,0.5]}"#;
        let json: Json = serde_json::from_str(&text.replace(":[", ": [")).unwrap();

        assert_eq!(json.text(), text);
        assert_eq!(json_tree::encode(&json), text);
    }

    #[test]
    fn the_depth_is_limited() {
        let text = "[".repeat(100_000) + &"]".repeat(100_000);
        assert!(serde_json::from_str::<Json>(&text).is_err());
    }
}
