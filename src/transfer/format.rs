//! File formats, and JSON objects whose values keep their original text.

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use clap::ValueEnum;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use sterna_command::{CommandError, Result};
use sterna_wire::{Blob, RawJson};

/// The format of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Format {
    /// One JSON object in each line; an import also reads arrays of objects
    #[default]
    Ndjson,
    /// Comma-separated with quotes (RFC 4180); the first line names the columns
    Csv,
    /// Tab-separated without quotes; the first line names the columns
    Tsv,
}

impl Format {
    /// The file name extension.
    pub(crate) fn ending(self) -> &'static str {
        match self {
            Self::Ndjson => "ndjson",
            Self::Csv => "csv",
            Self::Tsv => "tsv",
        }
    }

    /// The given format, or the one that the name of the file suggests.
    pub(crate) fn of(format: Option<Self>, path: &Path) -> Result<Self> {
        let extension = path.extension().and_then(|text| text.to_str());
        let by_name = match extension.unwrap_or_default().to_lowercase().as_str() {
            "ndjson" | "jsonl" | "json" => Some(Self::Ndjson),
            "csv" => Some(Self::Csv),
            "tsv" | "tab" => Some(Self::Tsv),
            _ => None,
        };
        format.or(by_name).ok_or_else(|| {
            CommandError::usage(format!(
                "the name {} does not show the format: give --format ndjson, csv or tsv. A snapshot of Redis needs a name that ends with .rdb",
                path.display()
            ))
        })
    }
}

/// The fields of a JSON object in their order. Values are kept as text, so that no number is rounded.
#[derive(Debug)]
pub(crate) struct Fields<'a>(pub(crate) Vec<(String, RawJson<'a>)>);

impl<'a> Fields<'a> {
    /// Parses an object.
    pub(crate) fn read(text: &'a str) -> Result<Self, String> {
        let (Names(names), object) = RawJson::parse_as(text).map_err(|error| {
            let (column, error) = (error.column(), error.to_string());
            let reason = error.split(" at line ").next().unwrap_or_default();
            format!("not a JSON object: {reason} at column {column}")
        })?;

        let values = object.members().map(|(_, value)| value);
        Ok(Self(names.into_iter().zip(values).collect()))
    }

    /// The value of a field. It is an error if two fields have this name.
    pub(crate) fn find(&self, name: &str) -> Result<Option<RawJson<'a>>, String> {
        let mut found = self.0.iter().filter(|(field, _)| field == name);
        match (found.next(), found.next()) {
            (Some(_), Some(_)) => Err(format!("the field `{name}` is there twice")),
            (first, _) => Ok(first.map(|(_, value)| *value)),
        }
    }

    /// The value of a field, which may be inside others: `address.city`.
    pub(crate) fn get(&self, path: &str) -> Result<RawJson<'a>, String> {
        match (self.find(path)?, path.split_once('.')) {
            (Some(value), _) => Ok(value),
            (None, Some((outer, inner))) => Fields::read(self.get(outer)?.get())?.get(inner),
            (None, None) => Err(format!("no field `{path}`")),
        }
    }
}

/// The names in a JSON object.
struct Names(Vec<String>);

impl<'de> Deserialize<'de> for Names {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = Names;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Names, A::Error> {
                let mut names = Vec::new();
                while let Some((name, IgnoredAny)) = map.next_entry()? {
                    names.push(name);
                }
                Ok(Names(names))
            }
        }
        deserializer.deserialize_map(Object)
    }
}

/// The bytes of a string or of `{"b64": "…"}`; `None` for other JSON values.
pub(crate) fn blob(value: RawJson<'_>) -> Result<Option<Bytes>, String> {
    match serde_json::from_str(value.get()) {
        Ok(Blob(bytes)) => Ok(Some(bytes)),
        Err(error) if value.get().starts_with('"') => Err(error.to_string()),
        Err(_) => Ok(None),
    }
}

/// The bytes of a string in base64; none for `null`.
pub(crate) fn from_base64(value: RawJson<'_>) -> Result<Bytes, String> {
    let text = value.get();
    if text == "null" {
        return Ok(Bytes::new());
    }
    let found = serde_json::from_str(&format!("{{\"b64\":{text}}}"));
    let Blob(bytes) = found.map_err(|_error| format!("{text} is not base64"))?;
    Ok(bytes)
}
