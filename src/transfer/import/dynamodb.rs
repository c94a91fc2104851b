//! Opens the files of an import with `--table`, and finds their format.

use std::path::Path;

use indicatif::ProgressBar;
use sterna_command::{CommandError, Result};

use super::csv_items;
use super::input::Input;
use super::item_reader::{ItemReader, LINES_PER_FILE, OpenFile};
use super::layout::Layout;
use super::manifest::DataFile;
use super::source::Source;
use super::target_table::TargetTable;
use crate::format::Format;

/// How files in Amazon Ion begin.
const ION_STARTS: [&[u8]; 4] = [b"$ion", b"{Item:", b"{Record:", b"\xe0\x01\x00\xea"];

/// The items of these files, as change records of the table. Each file is opened when its turn comes.
pub(super) fn source(
    table: TargetTable,
    files: Vec<DataFile>,
    layout: &Layout,
    bar: &ProgressBar,
) -> Result<Source> {
    let file_layout = layout.clone();
    let key = table.partition.clone();
    let bar = bar.clone();

    let files = (0..).zip(files).map(move |(index, file)| {
        let source = open(&file, &file_layout, &key, &bar)?;
        Ok(OpenFile::new(file, index, source))
    });
    ItemReader::new(table, files, layout)?.into_source(layout.clone())
}

/// Splits the line number of a record into its file, if that is part of an export, and the line in that.
pub(super) fn locate(files: &[DataFile], line: u64) -> (Option<String>, u64) {
    let file = files.get(usize::try_from(line / LINES_PER_FILE).unwrap_or(usize::MAX));
    let name = file
        .filter(|file| file.count.is_some())
        .map(|file| file.path.display().to_string());
    (name, line % LINES_PER_FILE)
}

fn open(file: &DataFile, layout: &Layout, key: &str, bar: &ProgressBar) -> Result<Source> {
    let input = open_text(&file.path, bar)?;
    let head = input.head.trim_ascii_start();
    if ION_STARTS.iter().any(|start| head.starts_with(start)) {
        return Err(CommandError::usage(format!(
            "{} is in Amazon Ion, which Sterna does not read: export the table again, with --export-format DYNAMODB_JSON",
            input.name
        )));
    }

    let mut layout = layout.clone();
    let format = *layout.format.get_or_insert(match head {
        [] | [b'{' | b'[', ..] => Format::Ndjson,
        _ if matches!(Format::of(None, &file.path), Ok(Format::Tsv)) => Format::Tsv,
        _ => Format::Csv,
    });
    if format == Format::Csv {
        layout.delimiter = layout
            .delimiter
            .or_else(|| csv_items::find_delimiter(head, key));
    }
    if format != Format::Ndjson {
        key.clone_into(&mut layout.key);
    }

    Source::open_decoded(input, layout, |path| {
        bar.reset();
        open_text(path, bar)
    })
}

fn open_text<'a>(path: &'a Path, bar: &ProgressBar) -> Result<Input<'a>> {
    let input = Input::open(path)?.decompressed(bar)?;
    input.decoded(&ProgressBar::hidden())
}
