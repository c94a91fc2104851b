//! Takes the items of one table from *documents*: JSON objects that have the items of several tables by their names. These are the models
//! of NoSQL Workbench, and the files for `aws dynamodb batch-write-item`.
//!
//! A document is read whole, because the name of a table may follow its items. A file may have any number of documents.

use std::collections::{BTreeSet, VecDeque};

use sterna_wire::RawJson;

use super::document_table::{DocumentTable, Entry};
use super::json_items::ItemWrite;
use super::layout::Notes;
use super::workbench;
use crate::format::Fields;

/// Chooses a table in the documents of a file, and holds its entries until they are read.
pub(super) struct Documents {
    wanted: String,
    /// Whether `--source-table` has named it.
    is_named: bool,
    is_found: bool,
    count: u64,
    /// The first line of the last document.
    line: u64,
    entries: VecDeque<Entry>,
    left_out: BTreeSet<String>,
    /// A table of another name, while it is the only one in the only document.
    only: Option<DocumentTable>,
}

/// The tables in a JSON object, if that is a document.
pub(super) fn tables_in(text: &str) -> Result<Option<Vec<DocumentTable>>, String> {
    let fields = Fields::read(text)?;

    if let Some(tables) = batch_tables(&fields) {
        return Ok(Some(tables));
    }
    if let Some(model) = fields.find("DataModel")?
        && fields.find("ModelName")?.is_some()
    {
        return workbench::tables(model).map(Some);
    }

    // This is the form for `--cli-input-json`.
    let requests = fields.find("RequestItems")?;
    Ok(requests.and_then(|it| batch_tables(&Fields::read(it.get()).ok()?)))
}

impl Documents {
    /// `target` is the table that is written, and `source` the value of `--source-table`.
    pub(super) fn new(target: &str, source: Option<&str>) -> Self {
        Self {
            wanted: source.unwrap_or(target).to_owned(),
            is_named: source.is_some(),
            is_found: false,
            count: 0,
            line: 0,
            entries: VecDeque::new(),
            left_out: BTreeSet::new(),
            only: None,
        }
    }

    /// Adds a document. The entries of earlier ones must have been read.
    pub(super) fn add(&mut self, line: u64, tables: Vec<DocumentTable>) {
        self.count += 1;
        self.line = line;
        self.only = None;

        let is_only = self.count == 1 && tables.len() == 1 && !self.is_named;
        for table in tables {
            if table.name == self.wanted {
                self.is_found = true;
                self.entries.extend(table.entries);
            } else {
                self.left_out.insert(table.name.clone());
                // A mistyped file name must not delete items.
                let may_stand_in = is_only && !table.entries.iter().any(is_deletion);
                self.only = may_stand_in.then_some(table);
            }
        }
    }

    /// The next entry of the chosen table, with the first line of its document.
    pub(super) fn next(&mut self) -> Option<(u64, Entry)> {
        Some((self.line, self.entries.pop_front()?))
    }

    /// Call this at the end of the file. If that had only one table, its name does not matter, and its entries follow now.
    pub(super) fn finish(&mut self, notes: &mut Notes) {
        if let Some(table) = self.only.take() {
            self.is_found = true;
            self.left_out.clear();
            self.entries.extend(table.entries);
            notes.add(&format!(
                "the items are those of `{}`, the only table in the file",
                table.name.escape_debug()
            ));
        }

        if !self.left_out.is_empty() {
            notes.add(&format!(
                "the file also has {}. Import each table by itself",
                self.left_out_names()
            ));
        }
    }

    /// Fails if what has been read lacks the wanted table, although it has documents or `--source-table` expects them.
    pub(super) fn check_is_found(&self) -> Result<(), String> {
        if self.is_found || self.left_out.is_empty() && !self.is_named {
            return Ok(());
        }
        if self.left_out.is_empty() {
            return Err("the file names no tables: --source-table is for a model of NoSQL Workbench, or a file for batch-write-item".to_owned());
        }

        Err(format!(
            "the file has no table `{}`, but {}: choose one with --source-table NAME",
            self.wanted,
            self.left_out_names()
        ))
    }

    fn left_out_names(&self) -> String {
        let names = self.left_out.iter();
        Vec::from_iter(names.map(|name| format!("`{}`", name.escape_debug()))).join(", ")
    }
}

/// The tables of `{"orders":[{"PutRequest":…}]}`. `None` unless all fields are lists, and there is a request in them.
fn batch_tables(fields: &Fields<'_>) -> Option<Vec<DocumentTable>> {
    let mut tables = Vec::new();

    for (name, list) in &fields.0 {
        if !list.get().starts_with('[') {
            return None;
        }
        let entries = (1..)
            .zip(list.elements())
            .map(|(number, it)| request(number, it));

        tables.push(DocumentTable {
            name: name.clone(),
            entries: entries.collect(),
        });
    }

    let mut entries = tables.iter().flat_map(|table| &table.entries);
    let has_request = entries.any(|entry| entry.text.is_ok());
    has_request.then_some(tables)
}

fn is_deletion(entry: &Entry) -> bool {
    let text = entry.text.as_deref().unwrap_or_default();
    Fields::read(text).is_ok_and(|fields| fields.get("DeleteRequest.Key").is_ok())
}

fn request(number: u64, json: RawJson<'_>) -> Entry {
    let text = Fields::read(json.get()).and_then(|fields| match ItemWrite::of_request(&fields) {
        Some(_) => Ok(json.get().to_owned()),
        None => Err(
            "it must have either a `PutRequest` with an `Item`, or a `DeleteRequest` with a `Key`"
                .to_owned(),
        ),
    });

    Entry {
        place: format!("request {number}"),
        text,
    }
}
