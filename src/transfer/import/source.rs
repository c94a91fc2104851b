//! Reads a file record by record. A wrong record does not stop the import. A file that has another format altogether is
//! refused when it is opened, with a hint.

use std::io::{self, Cursor, ErrorKind, Read};
use std::path::Path;

use indicatif::ProgressBar;
use sterna_command::{CommandError, Result};
use sterna_wire::RawJson;
use sterna_wire::change_record::ChangeRecordJson;

use super::hints::{format_option, not_utf8, pairs, shell_word};
use super::input::{HEAD_BYTES, Input};
use super::json::{Form, JsonReader, is_truncated};
use super::layout::{Content, Layout, Notes, Text, delimiter};
use super::table::Table;
use crate::checkpoint::is_regular_file;
use crate::format::{Fields, Format};

/// Bytes that are read ahead to see the first JSON object whole. A longer one is no record, but has a list of them.
const OBJECT_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// The number of its first line.
    pub(super) line: u64,
    pub(super) content: Content,
}

pub(super) struct Source {
    layout: Layout,
    records: Records,
    is_empty: bool,
    /// How to import a file that seems to have no records.
    empty_hint: Option<String>,
    pub(super) notes: Notes,
}

/// Makes the next record from those of other sources.
type Converter = dyn FnMut(&mut Notes) -> io::Result<Option<Record>>;

enum Records {
    Json(JsonReader),
    Table(Box<Table>),
    Converted(Box<Converter>),
}

impl Source {
    /// Checks that the input has the expected format.
    pub(super) fn open(input: Input<'_>, layout: Layout, bar: &ProgressBar) -> Result<Self> {
        Self::open_decoded(input.decoded(bar)?, layout, |path| {
            bar.reset();
            Input::open(path)?.decoded(bar)
        })
    }

    /// Like [`Source::open`], for an input that is [decoded](Input::decoded). `reopen` begins it again, for a second pass.
    pub(super) fn open_decoded<'a>(
        input: Input<'a>,
        layout: Layout,
        reopen: impl FnOnce(&'a Path) -> Result<Input<'a>>,
    ) -> Result<Self> {
        let path = input.path;
        let source = Self::start(input, layout.clone())?;
        let is_table = matches!(source.records, Records::Table(_));
        if !is_table || layout.escapes.is_some() || !is_regular_file(path) {
            return Ok(source);
        }
        // Refuse ambiguous backslashes and invalid UTF-16 before anything is written.
        let mut ahead = source;
        loop {
            match ahead.next() {
                Ok(Some(_)) => {}
                Err(error)
                    if [ErrorKind::InvalidInput, ErrorKind::InvalidData]
                        .contains(&error.kind()) =>
                {
                    let name = shell_word(&path.to_string_lossy());
                    return Err(CommandError::usage(format!("{name}: {error}")));
                }
                Ok(None) | Err(_) => break,
            }
        }
        Self::start(reopen(path)?, layout)
    }

    /// The reader, if the file is CSV or TSV.
    pub(super) fn table(&self) -> Option<&Table> {
        let Records::Table(table) = &self.records else {
            return None;
        };
        Some(table)
    }

    /// A source whose records a function makes from those of other sources.
    pub(super) fn converted(
        layout: Layout,
        next: impl FnMut(&mut Notes) -> io::Result<Option<Record>> + 'static,
    ) -> Self {
        Self {
            layout,
            records: Records::Converted(Box::new(next)),
            is_empty: true,
            empty_hint: None,
            notes: Notes::default(),
        }
    }

    fn start(input: Input<'_>, mut layout: Layout) -> Result<Self> {
        input.refuse_binary()?;
        let Input {
            path,
            name,
            mut head,
            rest: mut file,
        } = input;
        while is_truncated(&head) && head.len() < OBJECT_BYTES_MAX {
            let more = u64::try_from(head.len()).unwrap_or(HEAD_BYTES);
            let read = file.by_ref().take(more).read_to_end(&mut head);
            if read.map_err(CommandError::file("read", path))? == 0 {
                break;
            }
        }
        let wrong = |reason| CommandError::usage(format!("{name} {reason}"));
        let mut text = head.as_slice();
        let (mut line, mut separator) = (1, None);
        if let Some((found, rest)) = separator_line(text) {
            (text, line, separator) = (rest, 2, Some(found));
        }
        let begin = String::from_utf8_lossy(text).into_owned();
        let format = Format::of(layout.format, path).map_err(|_error| {
            if head.is_empty() {
                return wrong("is empty".to_owned());
            }
            let option = format_option(&begin);
            CommandError::usage(format!(
                "the name of {name} does not show the format: give {option}"
            ))
        })?;
        if format != Format::Csv && layout.delimiter.is_some() {
            return Err(CommandError::usage(
                "--delimiter is for CSV: give --format csv",
            ));
        }
        if format == Format::Ndjson && (layout.escapes.is_some() || !layout.columns.is_empty()) {
            return Err(CommandError::usage(
                "--columns and --escapes are for CSV and TSV: give --format csv or tsv",
            ));
        }
        if layout.has_change_records() && layout.table.is_none() {
            if format != Format::Ndjson || !begins_with_change_record(&begin) {
                let or_table = if begin.contains("\"Item") {
                    ", or the table for items of DynamoDB, as --table NAME"
                } else {
                    ""
                };
                return Err(wrong(format!(
                    "was not written by `sterna export --all`: name the column with the key, as --key id{or_table}"
                )));
            }
            "key".clone_into(&mut layout.key);
        }
        layout.delimiter = layout.delimiter.or(separator);
        let file: Text = Box::new(Cursor::new(text.to_vec()).chain(file));
        let mut notes = Notes::default();
        let records = match format {
            Format::Ndjson => {
                let form = Form::of(&begin, &layout).map_err(wrong)?;
                let not_utf8 = not_utf8(path, format);
                Records::Json(JsonReader::new(file, line, form, not_utf8))
            }
            Format::Csv | Format::Tsv => {
                let opened = Table::open(path, file, &begin, line, format, &layout);
                let table = opened.map_err(wrong)?;
                notes.detect_expiry(table.names());
                Records::Table(Box::new(table))
            }
        };
        Ok(Self {
            layout,
            records,
            is_empty: true,
            empty_hint: pairs(path, &begin),
            notes,
        })
    }

    /// The next record; `None` at the end of the file.
    pub(super) fn next(&mut self) -> io::Result<Option<Record>> {
        let found = match &mut self.records {
            Records::Json(reader) => reader.next(&self.layout, &mut self.notes),
            Records::Table(table) => table.next(&self.layout, &mut self.notes),
            Records::Converted(next) => {
                Ok(next(&mut self.notes)?.map(|record| (record.line, record.content)))
            }
        };
        let found = found?;
        if found.is_none() && self.is_empty {
            let hint = (self.empty_hint.as_ref()).map_or(String::new(), |hint| format!(": {hint}"));
            self.notes.add(&format!("the file has no records{hint}"));
        }
        self.is_empty = false;
        Ok(found.map(|(line, content)| Record { line, content }))
    }
}

/// Whether the text is empty, or begins with a [`ChangeRecordJson`] that has no other fields.
fn begins_with_change_record(text: &str) -> bool {
    let Some(first) = RawJson::sequence(text).next() else {
        return true;
    };
    let count = |text: &str| Fields::read(text).map(|fields| fields.0.len()).ok();
    first.is_ok_and(|first| {
        let line = serde_json::from_str::<ChangeRecordJson>(first.get());
        let line = line.ok().filter(|line| !line.has_stray_fields());
        line.and_then(|line| serde_json::to_string(&line).ok())
            .is_some_and(|known| count(&known) == count(first.get()))
    })
}

/// The delimiter in a first line like `sep=;`, which is for Excel, and the text after that line.
fn separator_line(text: &[u8]) -> Option<(u8, &[u8])> {
    let end = text.iter().position(|byte| *byte == b'\n')?;
    let (line, rest) = text.split_at_checked(end + 1)?;
    // `sep=` and a tab, which is white space, too.
    let line = str::from_utf8(line).ok()?.trim_end_matches(['\r', '\n']);
    let line = line.trim_matches('"').to_ascii_lowercase();
    Some((delimiter(line.strip_prefix("sep=")?).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use std::io::Write as _;

    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Options {
        #[command(flatten)]
        layout: Layout,
    }

    /// Reads a file. The options are format, key, and optionally value and delimiter, and then any others. A record is
    /// `LINE KEY=VALUE`, or `LINE ! REASON`; a file that is refused is `! REASON`.
    fn read(options: &str, bytes: &[u8]) -> Vec<String> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        let (short, long) = options.split_once(" --").unwrap_or((options, ""));
        let mut line = vec!["sterna".to_owned()];
        for (name, value) in ["format", "key", "value", "delimiter"]
            .iter()
            .zip(short.split(' '))
        {
            line.push(format!("--{name}={value}"));
        }
        let long = format!(" {long}").replace(" --", " ");
        line.extend(long.split_whitespace().map(|option| format!("--{option}")));
        let Options { layout } = Options::try_parse_from(line).unwrap();
        let path = file.path().to_str().unwrap();
        let input = Input::open(file.path()).unwrap();
        let mut source = match Source::open(input, layout, &ProgressBar::hidden()) {
            Ok(source) => source,
            Err(error) => return vec![format!("! {error}").replace(path, "FILE")],
        };
        let mut found = Vec::new();
        while let Some(Record { line, content }) = source.next().unwrap() {
            let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            found.push(match content {
                Ok((key, value)) => format!("{line} {}={}", text(key), text(value)),
                Err(reason) => format!("{line} ! {reason}"),
            });
        }
        found
    }

    /// Reads a file, and compares the records. Of errors only the beginning must be equal.
    fn check(options: &str, bytes: &[u8], wanted: &[&str]) {
        let found = read(options, bytes);
        let predicate = |(found, wanted): (&String, &&str)| {
            found == wanted || wanted.contains('!') && found.starts_with(wanted)
        };
        let all = found.len() == wanted.len() && found.iter().zip(wanted).all(predicate);
        assert!(all, "{options}: {found:#?}, not {wanted:#?}");
    }

    /// Checks cases of `OPTIONS => TEXT => RECORD => RECORD …`.
    fn check_all(cases: &[&str]) {
        for case in cases {
            let parts: Vec<&str> = case.split(" => ").collect();
            check(parts[0], parts[1].as_bytes(), &parts[2..]);
        }
    }

    #[test]
    fn utf16_that_was_appended_to_utf8_is_not_taken_for_keys() {
        let wanted = ["2 a=x", "3 ! its key has zero bytes"];
        check("csv k v", b"k,v\na,x\nb\0,\0y\0", &wanted);
    }

    #[test]
    fn numbers_keep_the_digits_of_the_file() {
        for number in "94.59469765489223 18446744073709551616 1.50 1e400 -0 0.1E+2".split(' ') {
            check_all(&[
                &format!("ndjson k k => {{\"k\":{number}}} => 1 {number}={number}"),
                &format!("ndjson k => {{\"k\": {number}}} => 1 {number}={{\"k\": {number}}}"),
                &format!(
                    "ndjson a.b a => {{\"a\":{{\"b\":{number}}}}} => 1 {number}={{\"b\":{number}}}"
                ),
                &format!("csv k k => k\n{number} => 2 {number}={number}"),
            ]);
        }
    }

    #[test]
    fn strings_and_base64_are_bytes_and_other_objects_are_json() {
        check_all(&[
            r#"ndjson k v => {"k":"a\u00e9","v":{"b64":"QUI="}} => 1 aé=AB"#,
            r#"ndjson k v => {"k":{"b64":"QUI="},"v":{"b64":"","x":1}} => 1 AB={"b64":"","x":1}"#,
            r#"ndjson k v => {"k":"b","v":"\ud800"} => 1 ! "#,
            r#"ndjson k v => {"k":true,"v":1} => 1 ! the key is no string or number"#,
            "ndjson _id _id => {\"_id\":1}\n{\"_id\":{\"$oid\":\"5f\"}} => 1 1=1 => 2 ! the key is no string or number, but \
             {\"$oid\":\"5f\"}: give --key '_id.$oid'",
            r#"ndjson k v => {"k":"b","v":{"b64":"%"}} => 1 b={"b64":"%"}"#,
            r#"ndjson k v => {"k":"b"} => 1 ! no field `v`"#,
            r#"ndjson k v => {"k":"b","v":1,"v":2} => 1 ! the field `v` is there twice"#,
            "ndjson k => \n\nnope => 3 ! not a JSON object: expected ident at column 2",
        ]);
    }

    #[test]
    fn a_broken_quote_is_an_error_that_names_its_line() {
        check_all(&[
            "csv id t => id,t\n1,a\n2,\"b\n3,b\n4,c => 2 1=a => 3 ! the quote opened in line 3 is never closed",
            "csv id t => id,t\n\n2,\"b\n3,\"b\"\n4,c => 3 ! the quote opened in line 3 is closed before",
            "csv id v => id,v\nka,\"open\nkb,\"line1\nkc,5\"\nkd,6 => 2 ! the quote opened in line 2 is closed before",
            "csv id v => id,v\nwa,1\nwb,\"open\nwc,3\nwd,\"ok\"\nwe,5 => 2 wa=1 => 3 ! the quote opened in line 3 is closed before",
            "csv id t => id,t\r\n1,\"a \"b\" c\"\r\n2,b\r\n => 2 ! the quote opened in line 2 is closed => 3 2=b",
            "csv id t => id,t\n1, \"a\"\n,\n  \n2,b => 2 ! the quote opened in line 2 has a space before => 5 2=b",
            "csv id => id,\"t\n1,a\n => ! FILE does not name its columns: the quote opened in line 1 is never",
        ]);
    }

    #[test]
    fn other_quotes_are_kept_and_columns_are_counted() {
        check_all(&[
            r#"csv id => id,t
1,"a,""b""" => 2 1={"id":"1","t":"a,\"b\""}"#,
            "csv id t => id,t\n2,5\" pipe => 2 2=5\" pipe",
            "tsv id t => id\tt\n1\t\"a\n2\tb\" => 2 1=\"a => 3 2=b\"",
            "csv id t => id,t\n1,\"a\nb\"\n2\n3,b,c\n4, => 2 1=a\nb => 4 ! 1 columns where => 5 ! 3 columns => 6 4=",
        ]);
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_other_encodings_are_refused() {
        for case in [
            "ndjson id => {\"id\":\"1\"}",
            "csv id => id\n1",
            "tsv id => id\n1",
        ] {
            let (options, text) = case.split_once(" => ").unwrap();
            let marked = format!("\u{feff}{text}");
            assert_eq!(
                read(options, marked.as_bytes()),
                read(options, text.as_bytes())
            );
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(order));
                assert_eq!(
                    read(options, &utf16(&marked)),
                    read(options, text.as_bytes())
                );
                check(options, &utf16(text), &["! FILE has zero bytes"]);
            }
            for order in [u32::to_le_bytes, u32::to_be_bytes] {
                let utf32 = Vec::from_iter(marked.chars().map(u32::from).flat_map(order));
                check(options, &utf32, &["! FILE has zero bytes"]);
            }
        }
        check(
            "csv id t",
            b"id,t\n1,Z\xfcrich\n2,b\n",
            &["2 ! not UTF-8", "3 2=b"],
        );
        check("ndjson id", b"{\"id\":\"Z\xfcrich\"}", &["1 ! not UTF-8"]);
        check(
            "csv id",
            b"\x1f\x8b\x08\0",
            &["! FILE is compressed with gzip: type `gzip -dc FILE"],
        );
    }

    #[test]
    fn invalid_utf16_is_refused_with_its_line_before_any_record() {
        for (count, wanted) in [
            (1, "! read FILE: line 3 is not UTF-16LE"),
            (50_000, "! FILE: line 50002 is not UTF-16LE"),
        ] {
            let mut bytes = sterna_test_fake::utf16(&format!("id,v\n{}", "1,a\n".repeat(count)));
            bytes.extend(b"\x00\xd8,\x00");
            check("csv id v", &bytes, &[wanted]);
        }
    }

    #[test]
    fn two_columns_of_one_name_are_refused() {
        check_all(&[
            "csv id v => id,v,v\n1,a,b => ! FILE has two columns named `v`, columns 2 and 3",
            "csv id => id,v,v\n1,a,b => ! FILE has two columns named `v`, columns 2 and 3",
            "csv id t => id,t,v,v\n1,a,b,c => 2 1=a",
        ]);
    }

    #[test]
    fn almost_the_right_format_is_refused_with_what_to_type() {
        let other = "has no column `id`: its columns are separated otherwise: give --format";
        check_all(&[
            "ndjson _id => {\"_id\":{\"$oid\":\"5f\"}} => ! FILE needs another option: the key is no string or number, but {\"$oid\":\"5f\"}: \
             give --key '_id.$oid'",
            "ndjson id => id;t\n1;a => ! FILE is not JSON: its columns are separated otherwise: give --format csv --d",
            &format!("csv id => id;t\n1;a => ! FILE {other} csv --delimiter ';'"),
            &format!("csv id => id\tt\n1\ta => ! FILE {other} tsv"),
            &format!("csv id => \"id\"\t\"t\" => ! FILE {other} csv --delimiter tab"),
            &format!("tsv id => id,t\n1,a => ! FILE {other} csv"),
            "csv id t ; => id;t\n1;a,b => 2 1=a,b",
            "csv id => {\"id\":1} => ! FILE has no column `id`: it looks like JSON",
            "csv id => 1,Ada => ! FILE has no column `id`: its first line must name the columns, and is `1,Ada`. If \
             that is a record, name the columns: give --columns id,column2",
            "csv 2 1 => 1,Ada => ! FILE has no column `2`: its first line must name the columns, and is `1,Ada`. If \
             that is a record, name the columns: give --columns column1,column2 --key column2 --value column1",
            "csv 1 => 1,,Ada\n2,,Bo => ! FILE has no names of columns, it seems: its first line must name",
            "csv 2 => 1,Ada\n2,Bo => ! FILE has no column `2`: its first line must name",
            "csv id => Id,t => ! FILE has no column `id`: give --key Id",
            "csv id =>  id | t \n----+---\n 1 | a => ! FILE has no column `id`: it is a table for people",
            "csv id => Users\n\nid,t\n1,a => ! FILE has no column `id`: the columns are named in a later line: type `tail -n +3",
            "csv id =>  => ! FILE has no column `id`: it is empty",
            "csv id => PK\u{3}\u{4} => ! FILE is a ZIP archive or an Excel workbook",
        ]);
        assert_eq!(shell_word("it's $1.csv"), r"'it'\''s $1.csv'");
    }

    #[test]
    fn escapes_are_read_if_the_option_says_so() {
        check_all(&[
            "tsv id v --escapes=backslash => id\tv\n1\ta\\tb\n2\t\\N\n3\tC:\\\\new => 2 1=a\tb => 3 2= => 4 3=C:\\new",
            "tsv id --escapes=backslash => id\tv\n1\t\\N\n2\tN => 2 1={\"id\":\"1\",\"v\":null} => 3 2={\"id\":\"2\",\"v\":\"N\"}",
            // As MySQL writes them: a backslash before the tab and the line end itself, and `\r` as it is.
            "tsv id v --escapes=backslash --columns=id,v => 1\ta\\\tb\\\nc\rd\n2\t => 1 1=a\tb\nc\rd => 3 2=",
            "tsv id v --escapes=backslash => id\tv\r\n1\ta\r\n\\.\r\n => 2 1=a",
            r#"csv id v --escapes=backslash --columns=id,v => 1,"say \"hi\", \\" => 1 1=say "hi", \"#,
            r"csv id v --escapes=backslash --columns=id,v => 1,a\,b => 1 1=a,b",
            r"tsv id v --escapes=none --columns=id,v => 1	\N => 1 1=\N",
            "ndjson id --escapes=none => {} => ! --columns and --escapes are for CSV and TSV",
        ]);
    }

    #[test]
    fn null_is_asked_about_and_other_backslashes_stay_as_they_are() {
        let asked = "! FILE: line 3 has `\\N`, which is NULL where backslashes begin escapes: give --escapes backslash if";
        check_all(&[
            &format!("tsv id => id\tv\n1\ta\n2\t\\N => {asked}"),
            &format!("csv id v => id,v,w\n1,a\\tb,\n2,a,\\N => {asked}"),
            "tsv id v => id\tv\tw\n1\ta\t\\N => 2 1=a",
            "tsv id v => id\tv\n1\tC:\\temp\n2\tC:\\Users => 2 1=C:\\temp => 3 2=C:\\Users",
            "tsv id v => id\tv\n1\ta\\\tb => 2 ! 3 columns where the first line has 2: if a backslash stands",
        ]);
    }

    #[test]
    fn arrays_and_objects_of_several_lines_are_read() {
        check_all(&[
            "ndjson id v => [ {\"id\":1,\"v\":\"]}\\\"\"},\n{\"id\":2,\n\"v\":[{}]}]\n => 1 1=]}\" => 2 2=[{}]",
            "ndjson id id => {\n\"id\":1}\n{\"id\":2}[{\"id\":3}] => 1 1=1 => 3 2=2 => 3 3=3",
            "ndjson id id => [{\"id\":1},\n7,{\"id\":2},{\"id\" => 1 1=1 => 2 ! not a JSON object => 2 2=2 => 2 ! not a JSON => 2 ! the file ends",
            "ndjson id id => [{\"id\":1},\n => 1 1=1 => 2 ! the file ends inside an array",
            "ndjson id id => []",
            "ndjson id => [{\n  \"id\" : 1.50 , \"v\": [ \" a  b\" , {} ]\n}] => 1 1.50={\"id\":1.50,\"v\":[\" a  b\",{}]}",
            "ndjson id => [{\"id\": 1 2}] => 1 ! not a JSON object",
            "ndjson id.S id.S => { \"Items\": [{\"id\":{\"S\":\"a\"}}], \"Count\": 1} => 1 a=a",
            "ndjson Count Items => {\"Items\":[{}],\"Count\":1} => 1 1=[{}]",
        ]);
    }

    #[test]
    fn objects_inside_a_malformed_record_do_not_become_records() {
        check_all(&[
            "ndjson id id => {\"id\":1,\"parts\":[\n{\"id\":2}\n,]} => ! FILE is not valid JSON: expected value at line 3 column 2",
            "ndjson id id => {\"id\":1}\n{\"id\":2,\"parts\":[\n{\"id\":3}\n]} => 1 1=1 => 2 ! a record begins here, and does not end",
            "ndjson id id => [{\"id\":1}},\"parts\":[{\"id\":2}]}] => 1 1=1 => 1 ! the brackets do not match",
            "ndjson id id => [{\"id\":1,\"parts\":[{}}},{\"id\":2}]}] => 1 ! the brackets do not match",
            // These leave no doubt where the next record begins.
            "ndjson id id => {\"id\":\"cut\n{\"id\":2} => 1 ! not a JSON object => 2 2=2",
            "ndjson id id => [{\"id\":NaN},{\"id\":2}] => 1 ! not a JSON object => 1 2=2",
        ]);
    }

    #[test]
    fn no_name_of_a_field_has_a_meaning() {
        check_all(&[
            r#"ndjson id v => {"id":1,"v":{"$serde_json::private::RawValue":"2"}} => 1 1={"$serde_json::private::RawValue":"2"}"#,
        ]);
    }

    #[test]
    fn a_list_in_a_record_is_not_taken_for_the_output_of_a_program() {
        let long = "x".repeat(200_000);
        check_all(&[
            "ndjson id id => {\"Items\":[{\"id\":\"p1\"}],\"id\":\"o1\"}\n{\"Items\":[],\"id\":\"o2\"} => 1 o1=o1 => 2 o2=o2",
            "ndjson id id => {\"kvs\":[{\"id\":\"p1\"}],\n\"id\":\"o1\"}\n{\"id\":\"o2\"} => 1 o1=o1 => 3 o2=o2",
            "ndjson id id => {\"Items\":[{\"id\":\"p1\"}]}\n{\"Items\":[],\"id\":\"o2\"} => 1 ! no field `id` => 2 o2=o2",
            "ndjson id id => {\"Items\":[{\"id\":\"p1\"}],\"order\":{\"id\":1}} => 1 ! no field `id`: give --key order.id",
            "ndjson id id => {\"Items\":{\"id\":1}}\n{\"Items\":null} => 1 ! no field `id`: give --key Items.id => 2 ! no field `id`",
            "ndjson id id => {\"header\":{\"title\":1}}\n{\"id\":1} => 1 ! no field `id` => 2 1=1",
            &format!(
                "ndjson id id => {{\"Items\":[{{\"id\":\"p1\",\"v\":\"{long}\"}}],\"id\":\"o1\"}}\n{{\"id\":2}} => 1 o1=o1 => 2 2=2"
            ),
        ]);
    }

    #[test]
    fn all_outputs_in_a_file_are_read() {
        let long = "x".repeat(64 << 10);
        let etcd = "{\"header\":{\"revision\":3}";
        let a = "{\"key\":\"YQ==\",\"create_revision\":2,\"mod_revision\":2}";
        check_all(&[
            "ndjson id id => {\"Items\":[{\"id\":1},{\"id\":2}],\"Count\":2}\n{\"Items\":[],\"Count\":0}{\"Count\":1,\n\"Items\":[{\"id\":3}]} \
             => 1 1=1 => 1 2=2 => 3 3=3",
            &format!(
                "ndjson key value => {etcd},\"kvs\":[{a}],\"count\":1}}\n{etcd}}}\n{etcd},\"kvs\":[{a}]}}\n => 1 a= => 3 a="
            ),
            &format!("ndjson key value => {etcd}}}\n"),
            "ndjson id id => {\"Items\":[{\"id\":1}] => 1 1=1 => 1 ! not a JSON object",
            "ndjson id id => {\"Items\":[{\"id\":1} => 1 1=1 => 1 ! the file ends inside an array",
            &format!(
                "ndjson id id => {{\"Items\":[{{\"id\":1}}]}}{{\"Items\":[],\"NextToken\":\"{long}\"}}\n{{\"id\":2}}\n{{\"Items\":[{{\"id\":3}}],\"id\":4}} \
                 => 1 1=1 => 2 2=2 => 3 3=3 => 3 ! the records in `Items` were read, but not `id` beside them"
            ),
        ]);
    }

    #[test]
    fn base64_is_decoded_where_a_program_writes_nothing_else() {
        let etcd = "{\"header\":{\"revision\":3},\"kvs\":[{\"key\":\"YQ==\",\"create_revision\":2,\"mod_revision\":2";
        let consul = "{\"key\":\"a\",\"flags\":0,\"value\":\"QUI=\"}";
        check_all(&[
            &format!("ndjson key value => {etcd},\"value\":\"QUI=\"}}],\"count\":1}} => 1 a=AB"),
            &format!("ndjson key value => {etcd}}}],\"count\":1}} => 1 a="),
            &format!("ndjson key value => [{consul}] => 1 a=AB"),
            &format!(
                "ndjson key => [{consul}] => ! FILE needs another option: the values are in base64: give --value value"
            ),
            &format!("ndjson key value => {consul} => 1 a=QUI="),
            &format!(
                "ndjson key Value => [{consul}] => ! FILE needs another option: no field `Value`: give --value value"
            ),
            // Not from Consul: there, flags are a number and values are text.
            "ndjson key value => [{\"key\":\"a\",\"flags\":[],\"value\":\"true\"}] => 1 a=true",
            "ndjson key value => [{\"key\":\"a\",\"flags\":0,\"value\":true}] => 1 a=true",
            "ndjson Key Value => [{\"Key\":\"a\",\"Flags\":0,\"Value\":null}] => 1 a=",
            "ndjson a.$binary b.$binary => {\"a\":{\"$binary\":{\"base64\":\"QUI=\",\"subType\":\"04\"}},\
             \"b\":{\"$binary\":\"QUI=\",\"$type\":\"00\"}} => 1 AB=AB",
        ]);
    }

    #[test]
    fn other_encodings_matter_only_in_columns_that_are_needed() {
        let table = b"id,gr\xf6\xdfe,v\n1,Z\xfcrich,a\n2,b,Z\xfcrich";
        check("csv id v", table, &["2 1=a", "3 ! not UTF-8"]);
        let refused = "! FILE names columns that are not UTF-8: correct this place";
        check("csv id", table, &[refused]);
        check("csv id größe", table, &[refused]);
        check(
            "csv name",
            table,
            &["! FILE has no column `name`: its first"],
        );
        let lines = b"{\"id\":1,\"gr\xf6\xdfe\":\"\xfc\",\"v\":\"a\"}\n{\"id\":2,\"v\":\"\xfc\"}";
        check("ndjson id v", lines, &["1 1=a", "2 ! not UTF-8"]);
        check("ndjson id", lines, &["1 ! not UTF-8", "2 ! not UTF-8"]);
    }

    #[test]
    fn a_first_line_for_excel_names_the_delimiter() {
        check_all(&[
            "csv id v => sep=;\r\nid;v\r\n1;a,b\r\n => 3 1=a,b",
            "csv id v => \"sep=,\"\nid,v\n1,a => 3 1=a",
            "csv id v => sep=\t\nid\tv\n1\t\"a\" => 3 1=a",
        ]);
    }
}
