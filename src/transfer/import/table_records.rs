//! Reads the change records of tables. That takes two passes, because only the end of a file shows which tables were dropped.

use std::io::Seek as _;

use indicatif::ProgressBar;
use sterna_command::{CommandError, Result};
use sterna_wire::change_record::{ChangeRecord, NewestTables};

use super::input::Input;
use super::layout::Layout;
use super::source::{Record, Source};
use crate::sender::Row;
use crate::tables::{definitions, row_key};

/// Returns the records that are not obsolete, and the rows that must create their tables first.
pub(super) fn open(
    input: Input<'_>,
    layout: &Layout,
    bar: &ProgressBar,
) -> Result<(Source, Vec<Row>)> {
    if !layout.has_change_records() {
        return Err(CommandError::usage(
            "the keyspace has tables instead of keys: leave out --key, and for items of DynamoDB give --table NAME",
        ));
    }
    input.refuse_binary()?;
    let (path, name) = (input.path, input.name.clone());
    let mut file = input.into_file()?;
    let mut start = || {
        let file = file.rewind().and_then(|()| file.try_clone());
        let file = Box::new(file.map_err(CommandError::file("read", path))?);
        bar.reset();
        Source::open(Input::of(path, name.clone(), file)?, layout.clone(), bar)
    };
    let (mut source, mut tables) = (start()?, NewestTables::default());
    while let Some(record) = source.next().map_err(CommandError::file("read", path))? {
        if let Some(change) = parse(&record) {
            tables.add(record.line, &change);
        }
    }
    for (table, _) in tables.iter() {
        let refuse = |error| {
            CommandError::usage(format!(
                "nothing was written: `{}`: {error}",
                table.escape_ascii()
            ))
        };
        tables.check(table).map_err(refuse)?;
    }
    let (mut source, definitions) = (start()?, definitions(&tables));
    let next = move |_: &mut _| {
        while let Some(mut record) = source.next()? {
            match parse(&record) {
                Some(change) if tables.is_obsolete(record.line, &change) => continue,
                Some(change) => {
                    record.content = record.content.map(|(_, text)| (row_key(&change), text));
                }
                // The import reports it.
                None => {}
            }
            return Ok(Some(record));
        }
        Ok(None)
    };
    Ok((Source::converted(layout.clone(), next), definitions))
}

fn parse(record: &Record) -> Option<ChangeRecord> {
    let (_, text) = record.content.as_ref().ok()?;
    serde_json::from_slice(text).ok()
}
