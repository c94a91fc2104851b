//! What the readers of all formats share: the options that describe a file, and what they report about it.

use std::collections::BTreeSet;
use std::io::Read;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::escapes::Escapes;
use crate::format::Format;

/// The format and the columns of a file.
#[derive(Args, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Layout {
    /// The column with the key. In JSON it may be a nested field such as `_id.$oid`. Only what `sterna export --all` wrote
    /// needs none
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "COLUMN"
    )]
    pub(super) key: String,
    /// The column with the value [default: the whole record as JSON]
    #[arg(long, requires = "key", value_name = "COLUMN")]
    pub(super) value: Option<String>,
    /// The format of the file [default: by its name]
    #[arg(long, value_enum)]
    pub(super) format: Option<Format>,
    /// The character between the columns of a CSV file, or `tab` [default: ,]
    #[arg(long, value_parser = delimiter, value_name = "CHAR")]
    pub(super) delimiter: Option<u8>,
    /// The names of the columns of a CSV or TSV file, if its first line is a record
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    #[serde(default)]
    pub(super) columns: Vec<String>,
    /// What a backslash means in a CSV or TSV file [default: none]
    #[arg(long, value_enum)]
    pub(super) escapes: Option<Escapes>,
    /// Write the items of a CSV or JSON file, or of an export of DynamoDB, to this table, which must exist. The keyspace is then `tables` by default
    #[arg(long, conflicts_with_all = ["key", "value"], value_name = "NAME")]
    pub(super) table: Option<String>,
    /// With --table and a model of NoSQL Workbench or a file for batch-write-item: the table in the file whose items are read
    /// [default: the one named like --table, or the only one]
    #[arg(long, requires = "table", value_name = "NAME")]
    pub(super) source_table: Option<String>,
    /// With --table and CSV: the columns that are no strings, such as price=N,paid=BOOL,photo=B. Keys and the time to live have their
    /// types already
    #[arg(long, requires = "table", value_delimiter = ',', value_parser = column_type, value_name = "COLUMN=TYPE")]
    #[serde(default)]
    pub(super) types: Vec<(String, String)>,
    /// With --table and CSV: how numbers are written [default: point, but 1.234 is refused between semicolons]
    #[arg(long, requires = "table", value_enum)]
    pub(super) decimal: Option<Decimal>,
}

/// The decimal separator of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
pub(super) enum Decimal {
    /// 1234.5 or 1,234.5
    Point,
    /// 1234,5 or 1.234,5
    Comma,
}

impl Layout {
    /// Whether the value of each record is a change record: a line of `sterna export --all`, or a converted item.
    pub(super) fn has_change_records(&self) -> bool {
        self.key.is_empty()
    }
}

pub(super) type Text = Box<dyn Read>;

/// Key and value, or the reason why a record cannot be imported.
pub(super) type Content = Result<(Bytes, Bytes), String>;

/// What the user should know about a file that was imported.
#[derive(Clone, Debug, Default)]
pub(super) struct Notes {
    pub(super) texts: BTreeSet<String>,
    /// A column that looks like a time to live.
    pub(super) expiry: Option<String>,
    /// Values that were read as base64, but may be plain text.
    pub(super) base64: u64,
}

impl Notes {
    pub(super) fn add(&mut self, text: &str) {
        if !self.texts.contains(text) {
            self.texts.insert(text.to_owned());
        }
    }

    /// Looks for a time to live among the names of columns.
    pub(super) fn detect_expiry<'a>(&mut self, mut names: impl Iterator<Item = &'a String>) {
        if self.expiry.is_none() {
            let is_expiry = |name: &&String| {
                let name = name.to_ascii_lowercase();
                name.starts_with("ttl") || name.ends_with("ttl") || name.starts_with("expir")
            };
            self.expiry = names.find(is_expiry).cloned();
        }
    }
}

pub(super) fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !byte.is_ascii_alphanumeric() && !matches!(byte, b'"' | b'\n' | b'\r') => {
            Ok(*byte)
        }
        _ => Err("write one character such as ';', or `tab`".to_owned()),
    }
}

/// Parses an entry of `--types`.
fn column_type(text: &str) -> Result<(String, String), String> {
    match text.rsplit_once('=') {
        Some((name, kind @ ("S" | "N" | "B" | "BOOL"))) => {
            Ok((name.trim().to_owned(), kind.to_owned()))
        }
        _ => Err("write a column and one of S, N, B and BOOL, as in price=N".to_owned()),
    }
}
