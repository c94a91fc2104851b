//! Edits the text of a topology file, and keeps its comments.

use std::fmt;
use std::ops::Range;

use toml_edit::visit::{Visit, visit_table_like_kv};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, Value};

use super::migrate;
use crate::{TopologyError, units};

const FOUNDED: &str = "founded";

/// The text of a valid topology file, with its keyspaces and caps open for changes.
pub(crate) struct Document {
    rest: DocumentMut,
    keyspaces: Vec<Table>,
}

impl Document {
    pub(crate) fn parse(text: &str) -> Result<Self, TopologyError> {
        let mut rest = text.parse::<DocumentMut>().map_err(|error| TopologyError {
            file: "topology".to_owned(),
            line: 1,
            message: error.message().to_owned(),
        })?;
        let keyspaces = rest
            .remove("keyspace")
            .and_then(|item| item.into_array_of_tables().ok());
        Ok(Self {
            rest,
            keyspaces: keyspaces.into_iter().flatten().collect(),
        })
    }

    fn index(&self, keyspace: &str) -> Option<usize> {
        let has_name = |table: &Table| table.get("name").and_then(Item::as_str) == Some(keyspace);
        self.keyspaces.iter().position(has_name)
    }

    pub(crate) fn add(&mut self, keyspace: &str) {
        self.keyspaces.push(Table::from_iter([("name", keyspace)]));
    }

    pub(crate) fn remove(&mut self, keyspace: &str) {
        if let Some(index) = self.index(keyspace) {
            self.keyspaces.remove(index);
        }
    }

    /// Whether the entry of a keyspace states an option.
    pub(crate) fn has(&self, keyspace: &str, option: &str) -> bool {
        let table = self.index(keyspace).and_then(|it| self.keyspaces.get(it));
        table.is_some_and(|it| it.contains_key(option))
    }

    /// Sets an option of a keyspace, or removes it.
    pub(crate) fn set(&mut self, keyspace: &str, option: &str, value: Option<Value>) {
        let table = self
            .index(keyspace)
            .and_then(|index| self.keyspaces.get_mut(index));
        match (table, value) {
            (Some(table), Some(value)) => *table.entry(option).or_insert(Item::None) = value.into(),
            (Some(table), None) => drop(table.remove(option)),
            (None, _) => {}
        }
    }

    /// Sets the cap from one region to another, or removes it.
    pub(crate) fn set_cap(&mut self, from: &str, to: &str, mbit: Option<f64>) {
        let ends = [("from", from), ("to", to)];
        let has_ends = |cap: &Table| {
            ends.iter()
                .all(|(end, name)| cap.get(end).and_then(Item::as_str) == Some(*name))
        };
        let mut caps = self
            .rest
            .remove("cap")
            .and_then(|item| item.into_array_of_tables().ok())
            .unwrap_or_default();

        if let Some(mbit) = mbit {
            if !caps.iter().any(has_ends) {
                caps.push(Table::from_iter(ends));
            }
            for cap in caps.iter_mut().filter(|cap| has_ends(cap)) {
                *cap.entry("mbit").or_insert(Item::None) = toml_edit::value(mbit);
            }
        } else {
            caps.retain(|cap| !has_ends(cap));
        }
        self.rest.insert("cap", caps.into());
    }

    /// Exchanges the places of two keyspaces.
    pub(crate) fn swap(&mut self, a: &str, b: &str) {
        let positions: Vec<_> = self.keyspaces.iter().map(Table::position).collect();
        if let Some((a, b)) = self.index(a).zip(self.index(b)) {
            self.keyspaces.swap(a, b);
        }
        for (table, position) in self.keyspaces.iter_mut().zip(positions) {
            table.set_position(position);
        }
    }
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut whole = self.rest.clone();
        whole.insert(
            "keyspace",
            ArrayOfTables::from_iter(self.keyspaces.clone()).into(),
        );
        whole.fmt(f)
    }
}

/// The sizes and times that a file writes as strings: their places, and their values in the unit that the option's name has. Old limits
/// are among the mistakes.
struct Quantities(Vec<(Range<usize>, Result<String, String>)>);

impl<'a> Visit<'a> for Quantities {
    fn visit_table_like_kv(&mut self, option: &'a str, item: &'a Item) {
        if let Some((refusal, span)) = migrate::refusal_of(option).zip(item.span()) {
            self.0.push((span, Err(refusal)));
            return;
        }

        let Some((text, span)) = item.as_str().zip(item.span()) else {
            return visit_table_like_kv(self, option, item);
        };
        let number = if option.contains("bytes") {
            units::size(text).map(|bytes: i64| bytes.to_string())
        } else if option.ends_with("_ms") {
            units::milliseconds(text).map(|millis| millis.to_string())
        } else if option.ends_with("_s") {
            units::seconds(text).map(|seconds| seconds.to_string())
        } else {
            return;
        };
        self.0.push((span, number));
    }
}

/// The place of `founded` with its comment, and what replaces it. Only the previous release needs that option, and no cluster stores it.
fn founded_line(table: &Table, text: &str) -> Option<(Range<usize>, Result<String, String>)> {
    let (key, item) = table.get_key_value(FOUNDED)?;
    let start = key.span()?.start;
    let line = text.get(start..)?.lines().next()?;

    let replacement = if item.is_bool() {
        Ok(String::new())
    } else {
        Err(format!("`{FOUNDED}` must be true or false, without quotes"))
    };
    Some((start..start + line.len(), replacement))
}

/// Gives a file the form in which it is stored: sizes and times lose their units, and `founded` goes. Lines keep their numbers.
pub(crate) fn without_units(file: &str, text: &str) -> Result<String, TopologyError> {
    let mut found = Quantities(Vec::new());
    // The caller reports errors of syntax.
    if let Ok(document) = toml_edit::Document::parse(text) {
        found.visit_item(document.as_item());
        found.0.extend(founded_line(document.as_table(), text));
    }
    found.0.sort_by_key(|(span, _)| span.start);
    let mut plain = text.to_owned();
    for (span, number) in found.0.into_iter().rev() {
        let number = number.map_err(|message| TopologyError {
            file: file.to_owned(),
            line: text
                .bytes()
                .take(span.start)
                .filter(|byte| *byte == b'\n')
                .count()
                + 1,
            message,
        })?;
        plain.replace_range(span, &number);
    }
    Ok(plain)
}
