//! Turns the records of a CSV file into items. As in DynamoDB's import, a cell is a string by default, and an empty one is left out.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::{Map, Value as Json, json};
use sterna_tables::Value;

use super::layout::{Decimal, Layout, Notes};
use super::table::Table;
use crate::format::Fields;

/// The delimiters that spreadsheets write.
const DELIMITERS: [u8; 4] = *b",;\t|";

/// The types of columns by their names: `S`, `N`, `B` or `BOOL`.
pub(super) type Types = BTreeMap<String, String>;

/// The delimiter with which the first line has this column.
pub(super) fn find_delimiter(head: &[u8], column: &str) -> Option<u8> {
    DELIMITERS.into_iter().find(|delimiter| {
        let mut reader = csv::ReaderBuilder::new()
            .delimiter(*delimiter)
            .from_reader(head);
        let is_wanted = |name: &[u8]| name.trim_ascii().eq_ignore_ascii_case(column.as_bytes());
        reader
            .byte_headers()
            .is_ok_and(|names| names.iter().any(is_wanted))
    })
}

/// How the cells of one file become values.
pub(super) struct CsvItems {
    types: Types,
    decimal: Option<Decimal>,
    /// Spreadsheets write them where the comma is the decimal separator.
    has_semicolons: bool,
    is_spaced: bool,
}

impl CsvItems {
    /// Checks the columns against the table's sort key, and the types that it has for its attributes.
    pub(super) fn new(
        file: &Table,
        layout: &Layout,
        sort_key: Option<&String>,
        mut types: Types,
    ) -> Result<Self, String> {
        let columns = Vec::from_iter(file.names().map(String::as_str));
        let lacks = |name: &&String| !columns.contains(&name.as_str());

        for name in types.keys().filter(lacks) {
            if let Some(similar) = columns.iter().find(|it| it.eq_ignore_ascii_case(name)) {
                return Err(format!(
                    "rename the column `{similar}`: the table calls that attribute `{name}`"
                ));
            }
        }
        if let Some(name) = sort_key.filter(lacks) {
            return Err(format!(
                "the file has no column `{name}`, which is the sort key of the table"
            ));
        }

        for (name, kind) in &layout.types {
            if lacks(&name) {
                return Err(format!(
                    "--types names `{name}`, but the columns are {}",
                    json!(columns)
                ));
            }
            if let Some(known) = types
                .insert(name.clone(), kind.clone())
                .filter(|it| it != kind)
            {
                return Err(format!(
                    "`{name}` has the type {known} already: leave it out of --types"
                ));
            }
        }

        Ok(Self {
            types,
            decimal: layout.decimal,
            has_semicolons: file.delimiter() == b';',
            is_spaced: file.is_spaced(),
        })
    }

    /// Converts a JSON object of cells to an item in DynamoDB's JSON.
    pub(super) fn item(&self, cells: &str, notes: &mut Notes) -> Result<String, String> {
        let mut item = Map::new();
        for (column, (name, cell)) in Fields::read(cells)?.0.into_iter().enumerate() {
            // NULL counts as empty.
            let cell: String = serde_json::from_str(cell.get()).unwrap_or_default();
            let kind = self.types.get(&name).map_or("S", String::as_str);
            let text = if kind == "S" && !self.is_spaced {
                &cell
            } else {
                cell.trim()
            };

            if text.is_empty() {
                continue;
            }
            if name.is_empty() && column == 0 {
                notes.add("the first column has no name, like the index of pandas, and was left out. To keep it, name it in the first line");
                continue;
            }
            if name.is_empty() {
                return Err(
                    "a value is in a column without a name: name it in the first line".to_owned(),
                );
            }
            if !self.types.contains_key(&name) && is_list_or_map(text) {
                notes.add(&format!(
                    "column `{}` has lists or maps, which were stored as strings. To keep their types, import DynamoDB's JSON",
                    name.escape_debug()
                ));
            }

            let value = self.value(text, kind).map_err(|why| {
                format!("column `{name}` has {:.40}, {why}", json!(text).to_string())
            })?;
            item.insert(name, value);
        }
        Ok(Json::Object(item).to_string())
    }

    fn value(&self, text: &str, kind: &str) -> Result<Json, &'static str> {
        let checked = |value: Json, why| Value::from_json(&value).map(|_| value).or(Err(why));
        match kind {
            "N" => checked(
                json!({kind: self.number(text)?}),
                "which is no number of at most 38 digits",
            ),
            "B" => checked(json!({kind: text}), "which is not base64"),
            "BOOL" => match text.to_ascii_lowercase().as_str() {
                "true" | "t" | "1" => Ok(json!({kind: true})),
                "false" | "f" | "0" => Ok(json!({kind: false})),
                _ => Err("which is neither true nor false"),
            },
            _ => Ok(json!({kind: text})),
        }
    }

    /// Writes a number with a decimal point, and without separators of thousands.
    fn number(&self, text: &str) -> Result<String, &'static str> {
        let (decimal, thousands) = match self.decimal {
            Some(Decimal::Point) => ('.', ','),
            Some(Decimal::Comma) => (',', '.'),
            None if text.contains(',') || self.has_semicolons && is_grouped(text, '.') => {
                return Err(
                    "which can be read in two ways: give --decimal comma or --decimal point",
                );
            }
            None => return Ok(text.to_owned()),
        };

        let (whole, fraction) = text.split_once(decimal).unwrap_or((text, ""));
        if fraction.contains(thousands)
            || whole.contains(thousands) && !is_grouped(whole, thousands)
        {
            return Err("which does not fit --decimal");
        }
        Ok(text.replace(thousands, "").replace(decimal, "."))
    }
}

/// Whether a cell has a list or a map, as JSON or as Python prints it.
fn is_list_or_map(text: &str) -> bool {
    let is_json = text.starts_with(['[', '{']) && serde_json::from_str::<IgnoredAny>(text).is_ok();
    is_json || text.starts_with("['") || text.starts_with("{'")
}

/// Whether a separator divides this whole number into thousands.
fn is_grouped(number: &str, separator: char) -> bool {
    let Some((first, rest)) = number.trim_start_matches(['-', '+']).split_once(separator) else {
        return false;
    };
    (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && rest.split(separator).all(|it| it.len() == 3)
}
