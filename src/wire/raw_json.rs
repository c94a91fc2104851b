//! Divides JSON into the texts of its values, without building a tree and without rounding a number.
//!
//! serde_json has a `RawValue` for this, but its feature gives the name `$serde_json::private::RawValue` a meaning in all JSON that the
//! program reads. Users choose the names of their attributes, so that feature must stay off.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The text of one valid JSON value, without white space around it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RawJson<'a>(&'a str);

impl<'a> RawJson<'a> {
    /// Checks that a text is one value. That needs no recursion, so the value may have any depth.
    ///
    /// # Errors
    /// The text is not JSON.
    pub fn parse(text: &'a str) -> serde_json::Result<Self> {
        Self::parse_as::<IgnoredAny>(text).map(|(_, raw)| raw)
    }

    /// Deserializes a text, and also returns it as a raw value.
    ///
    /// # Errors
    /// The text is not JSON, or does not fit the type.
    pub fn parse_as<T: Deserialize<'a>>(text: &'a str) -> serde_json::Result<(T, Self)> {
        let value = serde_json::from_str(text)?;
        Ok((value, Self(text.trim_ascii())))
    }

    /// The values that follow each other in a text, up to and including the first error.
    pub fn sequence(text: &'a str) -> impl Iterator<Item = serde_json::Result<Self>> {
        let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();

        std::iter::from_fn(move || {
            let start = values.byte_offset();
            let checked = values.next()?;
            let value = text.get(start..values.byte_offset())?;

            Some(checked.map(|_| Self(value.trim_ascii())))
        })
    }

    /// Takes a text that this package has written as JSON.
    pub(crate) fn of_valid(text: &'a str) -> Self {
        Self(text)
    }

    /// The text.
    pub fn get(self) -> &'a str {
        self.0
    }

    /// The elements of an array. Other values have none.
    pub fn elements(self) -> impl Iterator<Item = Self> {
        self.parts('[', ']')
    }

    /// The members of an object in their order, each with its name as a JSON string. Other values have none.
    pub fn members(self) -> impl Iterator<Item = (Self, Self)> {
        let mut parts = self.parts('{', '}');
        std::iter::from_fn(move || parts.next().zip(parts.next()))
    }

    /// The value of the last member with this name, which is the one that a tree would keep.
    pub fn member(self, name: &str) -> Option<Self> {
        let has_name = |key: Self| serde_json::from_str::<String>(key.0).is_ok_and(|it| it == name);
        let found = self.members().filter(|(key, _)| has_name(*key));

        found.last().map(|(_, value)| value)
    }

    /// What stands between the commas and colons directly inside these brackets.
    fn parts(self, open: char, close: char) -> impl Iterator<Item = Self> {
        let inside = self.0.strip_prefix(open);
        let inside = inside.and_then(|it| it.strip_suffix(close));
        let mut rest = inside.unwrap_or_default().trim_ascii();

        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }

            let (part, after) = rest.split_at_checked(first_part_bytes(rest))?;
            rest = after.get(1..).unwrap_or_default();
            Some(Self(part.trim_ascii()))
        })
    }
}

/// The length of the text before the first comma or colon that is outside of all strings and brackets.
fn first_part_bytes(text: &str) -> usize {
    let mut bytes = text.bytes().enumerate();
    let mut depth = 0_usize;

    while let Some((index, byte)) = bytes.next() {
        match byte {
            b',' | b':' if depth == 0 => return index,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            b'"' => {
                while let Some((_, b'\\')) = bytes.find(|(_, it)| matches!(it, b'"' | b'\\')) {
                    bytes.next();
                }
            }
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts<'a>(values: impl Iterator<Item = RawJson<'a>>) -> Vec<&'a str> {
        values.map(RawJson::get).collect()
    }

    #[test]
    fn elements_keep_their_text() {
        let elements = [
            "1.50",
            "1e400",
            r#""],\":\\""#,
            r#"{"a": [1, {"é": "}"}]}"#,
            "[ ]",
            "null",
        ];
        let text = format!(" [ {} ]\n", elements.join(" ,\n"));

        assert_eq!(texts(RawJson::parse(&text).unwrap().elements()), elements);
    }

    #[test]
    fn only_arrays_have_elements_and_only_objects_have_members() {
        for text in ["[ ]", "{ }", r#""[1]""#, "1"] {
            let raw = RawJson::parse(text).unwrap();
            assert_eq!(raw.elements().count() + raw.members().count(), 0, "{text}");
        }
        assert_eq!(RawJson::parse("[1,2]").unwrap().members().count(), 0);
    }

    #[test]
    fn a_member_may_have_any_name_in_any_spelling() {
        let text = r#"{"$serde_json::private::RawValue": "1", "a": 2, "\u0061" : [3]}"#;
        let raw = RawJson::parse(text).unwrap();
        let member = |name| raw.member(name).map(RawJson::get);

        assert_eq!(member("$serde_json::private::RawValue"), Some(r#""1""#));
        assert_eq!(member("a"), Some("[3]"));
        assert_eq!(member("b"), None);
    }

    #[test]
    fn a_deep_value_needs_no_stack() {
        let text = "[".repeat(1_000_000) + &"]".repeat(1_000_000);
        assert_eq!(RawJson::parse(&text).unwrap().elements().count(), 1);
    }

    #[test]
    fn a_sequence_ends_with_its_first_error() {
        let mut values = RawJson::sequence(" {}\n7 [1]\n{,} 8");

        assert_eq!(texts(values.by_ref().take(3).flatten()), ["{}", "7", "[1]"]);
        assert_eq!(values.next().unwrap().unwrap_err().line(), 3);
        assert!(values.next().is_none());
    }
}
