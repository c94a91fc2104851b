//! Reads the files of an import with `--table` one after the other, and turns their records into change records.

use std::io;

use sterna_command::{CommandError, Result};
use sterna_wire::change_record::{Change, ChangeRecord, TableChange};

use super::csv_items::CsvItems;
use super::document_table::Entry;
use super::documents::{Documents, tables_in};
use super::json_items::{ItemWrite, JsonItems};
use super::layout::{Content, Layout, Notes};
use super::manifest::DataFile;
use super::repeated_keys::RepeatedKeys;
use super::source::{Record, Source};
use super::target_table::TargetTable;
use crate::format::Fields;
use crate::tables::row_key;

/// The lines of each file are numbered from a multiple of this on, so that one number names both.
pub(super) const LINES_PER_FILE: u64 = 1 << 40;

/// A file that is being read.
pub(super) struct OpenFile {
    file: DataFile,
    source: Source,
    /// What is added to the numbers of its lines.
    start: u64,
    /// The records that have been read.
    count: u64,
}

pub(super) struct ItemReader {
    current: Option<OpenFile>,
    later: Box<dyn Iterator<Item = Result<OpenFile>>>,
    /// `None` if the files are JSON.
    csv: Option<CsvItems>,
    items: JsonItems,
    documents: Documents,
    repeated: RepeatedKeys,
    deletions: u64,
    /// Whether a record was malformed. It may have been the beginning of a document.
    may_be_in_document: bool,
}

impl OpenFile {
    /// `index` is the position of the file among those of the import.
    pub(super) fn new(file: DataFile, index: u64, source: Source) -> Self {
        Self {
            file,
            source,
            start: index * LINES_PER_FILE,
            count: 0,
        }
    }
}

impl ItemReader {
    /// Opens the first file, and checks that the options fit it.
    pub(super) fn new(
        table: TargetTable,
        mut files: impl Iterator<Item = Result<OpenFile>> + 'static,
        layout: &Layout,
    ) -> Result<Self> {
        let current = files.next().transpose()?;

        let csv = current.as_ref().and_then(|open| open.source.table());
        let csv = csv.map(|it| CsvItems::new(it, layout, table.sort.as_ref(), table.types.clone()));
        let csv = csv.transpose().map_err(CommandError::usage)?;
        if csv.is_none() && (!layout.types.is_empty() || layout.decimal.is_some()) {
            return Err(CommandError::usage(
                "--types and --decimal are for CSV, and this file is JSON or empty",
            ));
        }

        Ok(Self {
            current,
            later: Box::new(files),
            csv,
            documents: Documents::new(&table.name, layout.source_table.as_deref()),
            items: JsonItems::new(table),
            repeated: RepeatedKeys::default(),
            deletions: 0,
            may_be_in_document: false,
        })
    }

    /// Reads up to the first item, so that a file without the wanted table is refused before the import begins.
    pub(super) fn into_source(mut self, layout: Layout) -> Result<Source> {
        let mut notes = Notes::default();
        let first = self.next(&mut notes);
        let mut first = first.map_err(|error| CommandError::Stopped(error.to_string()))?;

        // A damaged document shows no tables, and its own error says more.
        let has_item = first.as_ref().is_some_and(|it| it.content.is_ok());
        if first.is_none() || has_item && layout.source_table.is_some() {
            let found = self.documents.check_is_found();
            found.map_err(CommandError::usage)?;
        }

        let mut source = Source::converted(layout, move |notes| match first.take() {
            Some(record) => Ok(Some(record)),
            None => self.next(notes),
        });
        source.notes = notes;
        Ok(source)
    }

    fn next(&mut self, notes: &mut Notes) -> io::Result<Option<Record>> {
        loop {
            if let Some((line, entry)) = self.documents.next() {
                return Ok(Some(self.record_of_entry(line, entry, notes)));
            }
            let Some(Record { line, content }) = self.next_in_files(notes)? else {
                break;
            };

            let change = match content {
                Ok((_, text)) => self.convert(&String::from_utf8_lossy(&text), line, notes),
                Err(reason) => Err(reason),
            };
            if let Some(change) = change.transpose() {
                let content = change.and_then(|change| self.content_of(&change, line));
                return Ok(Some(Record { line, content }));
            }
        }

        self.documents.finish(notes);
        if let Some((line, entry)) = self.documents.next() {
            return Ok(Some(self.record_of_entry(line, entry, notes)));
        }

        notes.texts.extend(self.repeated.note());
        if self.deletions > 0 {
            let count = self.deletions;
            notes.add(&format!("records that delete an item: {count}"));
        }
        Ok(None)
    }

    /// The next record as its file has it. A file with another number of items than its manifest says ends with an error.
    fn next_in_files(&mut self, notes: &mut Notes) -> io::Result<Option<Record>> {
        while let Some(open) = &mut self.current {
            let count = open.count;
            let found = open.source.next().map_err(|error| {
                let path = open.file.path.display();
                io::Error::other(format!("after {count} items of {path}: {error}"))
            })?;

            if let Some(Record { line, content }) = found {
                open.count += 1;
                let line = open.start + line;
                return Ok(Some(Record { line, content }));
            }

            if self.csv.is_some() {
                notes.texts.append(&mut open.source.notes.texts);
            }
            if let Some(listed) = open.file.count.take().filter(|listed| *listed != count) {
                return Ok(Some(Record {
                    line: open.start + count + 1,
                    content: Err(format!(
                        "the file has {count} items, but the manifest says {listed}: download it again"
                    )),
                }));
            }

            let next = self.later.next().transpose();
            self.current = next.map_err(|error| io::Error::other(error.to_string()))?;
        }
        Ok(None)
    }

    /// Converts a record of a file. `None` means that it was a document, whose entries follow.
    fn convert(
        &mut self,
        text: &str,
        line: u64,
        notes: &mut Notes,
    ) -> Result<Option<ChangeRecord>, String> {
        if let Some(csv) = &self.csv {
            let item = csv.item(text, notes)?;
            return self.items.convert(&item, notes).map(Some);
        }

        if self.may_be_in_document && ItemWrite::of_request(&Fields::read(text)?).is_some() {
            return Err(
                "this request follows a malformed record, so it may belong to another table: correct that record".to_owned(),
            );
        }

        // What has the key of the table is an item, whatever its other attributes look like.
        match self.items.convert(text, notes) {
            Ok(change) => Ok(Some(change)),
            Err(reason) => {
                self.may_be_in_document |= Fields::read(text).is_err();
                self.documents.add(line, tables_in(text)?.ok_or(reason)?);
                Ok(None)
            }
        }
    }

    fn record_of_entry(&mut self, line: u64, entry: Entry, notes: &mut Notes) -> Record {
        let Entry { place, text } = entry;
        let change = text.and_then(|text| self.items.convert(&text, notes));
        let content = change.and_then(|change| self.content_of(&change, line));

        Record {
            line,
            content: content.map_err(|reason| format!("{place}: {reason}")),
        }
    }

    /// What is sent for a change. Counts it for the notes.
    fn content_of(&mut self, record: &ChangeRecord, line: u64) -> Content {
        let is_deletion = matches!(record.change, Change::Table(_, TableChange::Item(_, None)));
        self.deletions += u64::from(is_deletion);
        self.repeated.add(record, line % LINES_PER_FILE);

        let json = serde_json::to_vec(record).map_err(|error| error.to_string())?;
        Ok((row_key(record), json.into()))
    }
}
