//! Reads the records of a CSV or TSV file.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use csv::{ByteRecord, Terminator};
use serde_json::json;

use super::escapes::{Escapes, NULL, looks_escaped};
use super::hints::{missing_column, name_columns, not_utf8};
use super::layout::{Content, Layout, Notes, Text};
use super::quote_check::{Dialect, QuoteCheck};
use crate::format::Format;

/// Characters of a column that are shown in a message.
const PRINTED_MAX: usize = 40;
/// How many short lines at the end of a file can be a footer, such as those for a subtotal, a tax and a total.
const FOOTER_LINES_MAX: usize = 5;
const IN_QUOTES: &str = "some columns were stored with the quotes around them. If a spreadsheet wrote the file, import it \
                         again with --format csv --delimiter tab";

/// A CSV or TSV file.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Table {
    reader: csv::Reader<QuoteCheck<Text>>,
    dialect: Dialect,
    names: Vec<String>,
    /// Whether a space follows each delimiter in the first line.
    is_spaced: bool,
    key: usize,
    /// `None` is the whole record.
    value: Option<usize>,
    record: ByteRecord,
    not_utf8: String,
    /// The first line that repeats the names.
    repeated_header: Option<u64>,
    /// Whether a note says that a record may be a header.
    has_noted_header: bool,
    /// Whether a note names the first short record.
    has_noted_short: bool,
    short_records: ShortRecords,
    /// The records that are read, but not yet returned. Only the end of the file shows whether short ones are its footer.
    held: VecDeque<HeldRecord>,
    /// `None` if an option says what a backslash means.
    backslashes: Option<Backslashes>,
}

struct HeldRecord {
    line: u64,
    content: Content,
    shape: Shape,
}

/// How the cells of a record fill the columns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Full,
    /// Cells are missing, but the line ends with a delimiter, as no footer does.
    OpenEnded,
    /// Cells are missing, as in `Total,12`.
    Short,
}

/// What becomes of a record with fewer cells than there are columns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShortRecords {
    Refused,
    /// An item may lack attributes, so the missing cells count as empty.
    Accepted,
}

/// Evidence on whether the file uses backslash escapes.
#[derive(Default)]
struct Backslashes {
    /// The first line with `\N` in any column.
    null: Option<u64>,
    /// The first imported cell that looks escaped, with its line.
    escape: Option<(u64, String)>,
    /// Whether some backslash cannot be an escape.
    has_plain: bool,
}

impl Table {
    /// Reads the header and finds the columns. `begin` is the beginning of the file, and `line` the number of its first line.
    pub(super) fn open(
        path: &Path,
        file: Text,
        begin: &str,
        line: u64,
        format: Format,
        layout: &Layout,
    ) -> Result<Self, String> {
        let first = begin.split('\n').next().unwrap_or_default();
        let has_escapes = layout.escapes == Some(Escapes::Backslash);
        let is_tsv = format == Format::Tsv;
        let dialect = Dialect {
            delimiter: if is_tsv {
                b'\t'
            } else {
                layout.delimiter.unwrap_or(b',')
            },
            quote: (!is_tsv).then_some(b'"'),
            has_escapes,
            has_cr: !has_escapes || first.ends_with('\r'),
        };
        let mut reader = csv::ReaderBuilder::new();
        if !dialect.has_cr {
            reader.terminator(Terminator::Any(b'\n'));
        }
        let mut reader = reader
            .delimiter(dialect.delimiter)
            .quoting(dialect.quote.is_some())
            .flexible(true)
            .has_headers(layout.columns.is_empty())
            .buffer_capacity(256 << 10)
            .from_reader(QuoteCheck::new(file, dialect, line));
        let not_utf8 = not_utf8(path, format);
        let first = (reader.byte_headers()).map_err(|error| format!("cannot be read: {error}"))?;
        let is_spaced = first.len() > 1
            && first
                .iter()
                .skip(1)
                .all(|it| it.is_empty() || it.starts_with(b" "))
            && first.get(1) != Some(b"");
        let mut is_utf8 = true;
        let columns = layout.columns.iter().map(|name| name.trim().to_owned());
        let mut names: Vec<String> = columns.collect();
        if names.is_empty() {
            for name in first {
                let name = dialect.unescape(name).unwrap_or_default();
                is_utf8 &= str::from_utf8(&name).is_ok();
                names.push(String::from_utf8_lossy(&name).trim().to_owned());
            }
        }
        let hint = |column: &str| missing_column(path, begin, column, layout, &names);
        let find = |name: &String| {
            let mut found = (1..).zip(&names).filter(|(_, column)| *column == name);
            match (found.next(), found.next()) {
                (Some((first, _)), Some((second, _))) => Err(format!(
                    "has two columns named `{name}`, columns {first} and {second}: rename one"
                )),
                (Some((column, _)), None) => Ok(column - 1),
                // A wrong encoding can only hide a name that is not ASCII.
                (None, _) if is_utf8 || name.is_ascii() => {
                    Err(format!("has no column `{name}`: {}", hint(name)))
                }
                (None, _) => Err(format!("names columns that are {not_utf8}")),
            }
        };
        let key = find(&layout.key)?;
        let value = layout.value.as_ref().map(find).transpose()?;
        if value.is_none() {
            if !is_utf8 {
                return Err(format!("names columns that are {not_utf8}"));
            }
            // An item leaves out the empty columns that spreadsheets add.
            let mut named = names
                .iter()
                .filter(|it| layout.table.is_none() || !it.is_empty());
            named.try_for_each(|name| find(name).map(drop))?;
        }
        if layout.columns.is_empty() {
            if layout.key.bytes().all(|byte| byte.is_ascii_digit()) {
                let hint = name_columns(begin, layout, &names);
                return Err(format!("has no names of columns, it seems: {hint}"));
            }
            if let Some((_, Some(fault))) = reader.get_mut().records.pop_front() {
                return Err(format!("does not name its columns: {fault}"));
            }
        }
        Ok(Self {
            reader,
            dialect,
            names,
            is_spaced,
            key,
            value,
            record: ByteRecord::new(),
            not_utf8,
            repeated_header: None,
            has_noted_header: false,
            has_noted_short: false,
            short_records: match layout.table {
                Some(_) => ShortRecords::Accepted,
                None => ShortRecords::Refused,
            },
            held: VecDeque::new(),
            backslashes: layout.escapes.is_none().then(Backslashes::default),
        })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.names.iter()
    }

    pub(super) fn is_spaced(&self) -> bool {
        self.is_spaced
    }

    pub(super) fn delimiter(&self) -> u8 {
        self.dialect.delimiter
    }

    /// The first line of the next record that is not blank in all columns, and what it holds. It is an error if backslashes
    /// could mean two things.
    pub(super) fn next(
        &mut self,
        layout: &Layout,
        notes: &mut Notes,
    ) -> io::Result<Option<(u64, Content)>> {
        // An item may lack attributes, so only with a table can a footer pass for a record.
        let may_be_footer = |it: &HeldRecord| {
            layout.table.is_some() && (it.shape == Shape::Short || it.content.is_err())
        };

        while self.held.len() <= FOOTER_LINES_MAX && self.held.iter().all(may_be_footer) {
            let Some((line, content)) = self.read(layout, notes)? else {
                self.refuse_footer();
                break;
            };

            let shape = self.shape();
            self.held.push_back(HeldRecord {
                line,
                content,
                shape,
            });
        }

        let Some(HeldRecord {
            line,
            content,
            shape,
        }) = self.held.pop_front()
        else {
            return Ok(None);
        };
        if shape != Shape::Full
            && content.is_ok()
            && !std::mem::replace(&mut self.has_noted_short, true)
        {
            notes.add(&format!(
                "line {line} has fewer cells than there are columns. All such lines became items that lack the last attributes"
            ));
        }
        Ok(Some((line, content)))
    }

    fn shape(&self) -> Shape {
        let last = self.record.iter().next_back().unwrap_or_default();

        if self.record.len() >= self.names.len() {
            Shape::Full
        } else if last.trim_ascii().is_empty() {
            Shape::OpenEnded
        } else {
            Shape::Short
        }
    }

    /// Turns the held records into errors, because the file has ended after them.
    fn refuse_footer(&mut self) {
        for record in self.held.iter_mut().filter(|it| it.content.is_ok()) {
            record.content = Err(
                "the file ends with a line that lacks cells, like a footer with a total: remove it, or if it is an item, put a \
                 delimiter after its last cell"
                    .to_owned(),
            );
        }
    }

    /// Like [`Self::next`], but without regard to what follows the record.
    fn read(&mut self, layout: &Layout, notes: &mut Notes) -> io::Result<Option<(u64, Content)>> {
        loop {
            let read = self.reader.read_byte_record(&mut self.record);
            let read = read.map_err(with_kind_of_cause)?;
            let begin = self.reader.get_mut().records.pop_front();
            let (line, fault) = begin.unwrap_or_default();
            let lost_from = self.reader.get_ref().lost_from;
            if !read || lost_from.is_some_and(|lost| line > lost) {
                self.note_escapes(notes);
                return Ok(None);
            }
            let is_blank = |cell| String::from_utf8_lossy(cell).trim().is_empty();
            // psql ends a table with `\.` in some files.
            let is_end = self.dialect.has_escapes && self.record == vec![r"\."];
            let content = match fault {
                Some(fault) => Err(fault),
                None if is_end || self.record.iter().all(is_blank) => continue,
                None if layout.table.is_some() && self.is_header() => {
                    let first = self.repeated_header.get_or_insert(line);
                    notes.add(&format!("line {first} repeats the names of the columns. All such lines were left out"));
                    continue;
                }
                None => {
                    self.look_for_header(line, notes);
                    self.look_for_quotes_and_escapes(line, notes)?;
                    self.check_length(layout).and_then(|()| self.content())
                }
            };
            return Ok(Some((line, content)));
        }
    }

    /// Whether the record has the names of the columns, as where files were joined. A single cell may do that by chance.
    fn is_header(&self) -> bool {
        let cells = self.record.iter().map(|cell| {
            let text = str::from_utf8(cell).unwrap_or_default();
            text.trim_matches(['\u{feff}', '"', ' '])
        });
        self.names.len() > 1 && cells.eq(&self.names)
    }

    /// Notes the first record whose key is the name of a column. It may begin a joined file with other columns.
    fn look_for_header(&mut self, line: u64, notes: &mut Notes) {
        let key = self.record.get(self.key).unwrap_or_default();
        let is_name = !key.is_empty() && self.names.iter().any(|name| name.as_bytes() == key);

        if is_name && !std::mem::replace(&mut self.has_noted_header, true) {
            notes.add(&format!(
                "line {line} was read as a record, but its key is the name of a column. If you have joined several files, import each by itself"
            ));
        }
    }

    /// Looks for signs that the file uses quotes or escapes which the options do not expect.
    fn look_for_quotes_and_escapes(&mut self, line: u64, notes: &mut Notes) -> io::Result<()> {
        let bytes = self.record.as_slice();
        if !bytes.contains(&b'\\') && (self.dialect.quote.is_some() || !bytes.contains(&b'"')) {
            return Ok(());
        }
        for (column, cell) in self.record.iter().enumerate() {
            let is_needed = column == self.key || self.value.is_none_or(|value| value == column);
            if self.dialect.quote.is_none() && is_needed && is_quoted(cell) {
                notes.add(IN_QUOTES);
            }
            let Some(found) = self.backslashes.as_mut().filter(|_| cell.contains(&b'\\')) else {
                continue;
            };
            if cell == NULL {
                found.null.get_or_insert(line);
            } else if !looks_escaped(cell) {
                found.has_plain = true;
                continue;
            }
            if is_needed {
                let text = || (line, String::from_utf8_lossy(cell).into_owned());
                found.escape.get_or_insert_with(text);
            }
        }
        match &self.backslashes {
            Some(Backslashes {
                null: Some(line),
                escape: Some(_),
                ..
            }) => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!(
                    "line {line} has `\\N`, which is NULL where backslashes begin escapes: give --escapes backslash if psql, \
                     mysqldump or a similar tool wrote the file, or --escapes none to store backslashes as they are"
                ),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Says what was stored as it is, but may have been an escape. In CSV, escapes are rare and backslashes are not.
    fn note_escapes(&self, notes: &mut Notes) {
        let found = self.backslashes.as_ref();
        let found = found.filter(|found| !found.has_plain && self.dialect.quote.is_none());
        if let Some((line, text)) = found.and_then(|found| found.escape.as_ref()) {
            let text: String = text.chars().take(PRINTED_MAX).collect();
            notes.add(&format!(
                "backslashes were stored as they are, such as `{text}` in line {line}. If psql, mysqldump or a similar tool \
                 wrote the file, import it again with --escapes backslash"
            ));
        }
    }

    /// Refuses a record with more or fewer cells than there are columns, unless it is an item that only lacks its last attributes.
    fn check_length(&mut self, layout: &Layout) -> Result<(), String> {
        let (found, wanted) = (self.record.len(), self.names.len());
        if found == wanted {
            return Ok(());
        }

        // From here on, a short line may be the rest of a record, or belong to a joined file with other columns.
        if self.has_noted_header || self.ends_within_cell() {
            self.short_records = ShortRecords::Refused;
        }

        // A line without any delimiter is more likely a footer such as `(3 rows)`, or has another delimiter.
        let is_short = found < wanted && self.short_records != ShortRecords::Refused;
        let may_be_cut_off = self.reader.get_ref().lacks_last_line_end();
        if is_short && found > 1 && !may_be_cut_off {
            return Ok(());
        }

        let place = if layout.columns.is_empty() {
            "the first line has"
        } else {
            "--columns names"
        };
        let hint = if self.record.iter().any(|cell| cell.ends_with(b"\\")) {
            ": if a backslash stands before tabs and line ends, give --escapes backslash"
        } else if self.dialect.quote.is_none() && self.record.as_slice().contains(&b'"') {
            ": if columns with line ends are in quotes, give --format csv --delimiter tab"
        } else if is_short && may_be_cut_off {
            ": the file may be cut off. If it is whole, add a line end"
        } else if is_short && self.key == 0 {
            ": if this is an item that has only its key, put a delimiter after that"
        } else {
            ""
        };
        Err(format!("{found} columns where {place} {wanted}{hint}"))
    }

    /// Whether the last cell seems to go on in the next line, by an escape or a quote that the options do not expect.
    fn ends_within_cell(&self) -> bool {
        let last = self.record.iter().next_back().unwrap_or_default();
        let has_odd_quotes = last.iter().filter(|byte| **byte == b'"').count() % 2 == 1;

        let is_escaped = self.backslashes.is_some() && last.ends_with(b"\\");
        let is_in_quotes =
            self.dialect.quote.is_none() && last.starts_with(b"\"") && has_odd_quotes;
        is_escaped || is_in_quotes
    }

    fn content(&self) -> Content {
        // PowerShell's `>>` appends UTF-16 to a file in UTF-8. Such lines are valid UTF-8, but their keys are not those that were meant.
        if self.record.get(self.key).is_some_and(|it| it.contains(&0)) {
            return Err("its key has zero bytes, as UTF-16 has: save the whole file as UTF-8, or use NDJSON for binary keys".to_owned());
        }

        let key = self.cell(self.key)?.unwrap_or_default().into();
        if let Some(value) = self.value {
            let value = self.cell(value)?.unwrap_or_default();
            return Ok((key, value.into()));
        }
        let fields = self.names.iter().enumerate().map(|(column, name)| {
            let cell = self.cell(column)?;
            Ok(format!("{}:{}", json!(name), json!(cell)))
        });
        let fields = fields.collect::<Result<Vec<_>, String>>()?;
        Ok((key, format!("{{{}}}", fields.join(",")).into()))
    }

    /// The text in a column, which is empty if the record ends before it; `None` is NULL.
    fn cell(&self, column: usize) -> Result<Option<String>, String> {
        let cell = self.record.get(column).unwrap_or_default();
        let text = self.dialect.unescape(cell).map(String::from_utf8);
        text.transpose().map_err(|_error| self.not_utf8.clone())
    }
}

/// Whether a spreadsheet could have put these quotes around the text.
fn is_quoted(cell: &[u8]) -> bool {
    let inner = cell
        .strip_prefix(b"\"")
        .and_then(|rest| rest.strip_suffix(b"\""));
    inner.is_some_and(|inner| inner.contains(&b',') || inner.windows(2).any(|two| two == b"\"\""))
}

/// Converts an error of the CSV reader. `From` would hide whether the text is invalid, or only could not be read.
fn with_kind_of_cause(error: csv::Error) -> io::Error {
    if let csv::ErrorKind::Io(cause) = error.kind() {
        return io::Error::new(cause.kind(), error);
    }
    error.into()
}
