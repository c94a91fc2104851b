//! Detects files that an import cannot read as they are, and says what to type.

use std::path::Path;

use super::layout::Layout;
use crate::format::{Fields, Format};

/// Characters of a file that are shown in a message.
const PRINTED_MAX: usize = 100;
/// How many lines are searched for the header.
const HEADER_LINE_MAX: usize = 20;
/// How many levels of nesting are searched for a missing field.
const DEPTH_MAX: usize = 4;
/// Begins a new line after each second column, without splitting at commas or quotes inside them.
const SPLIT_PAIRS: &str =
    r#"awk '{gsub(/"([^"\\]|\\.)*","([^"\\]|\\.)*",?/,"&\n");gsub(/,\n/,"\n")}1'"#;

/// Advice on how to convert a file or pipe with `command`, and which options to import the result with.
fn convert(path: &Path, command: &str, ending: &str, options: &str) -> String {
    let options = match options {
        "" => String::new(),
        _ => format!(" with {options}"),
    };
    if path == Path::new("-") {
        return format!("pipe it through `{command}`, and import that{options}");
    }
    let new = path.with_extension(format!("new.{ending}"));
    let [path, new] = [path, &new].map(|path| shell_word(&path.to_string_lossy()));
    format!("type `{command} {path} > {new}`, and import that{options}")
}

/// What to do about text that is not UTF-8.
pub(super) fn not_utf8(path: &Path, format: Format) -> String {
    let command = "iconv -f WINDOWS-1252 -t UTF-8";
    let how = convert(path, command, format.ending(), "");
    format!(
        "not UTF-8: correct this place. If the whole file is from Windows in a western language, save it as UTF-8, or {how}"
    )
}

/// Refuses files whose first bytes show that they are no text.
pub(super) fn refuse_binary(path: &Path, head: &[u8]) -> Result<(), String> {
    // The format of `a.csv.gz` is that of `a.csv`.
    let formats = [path.with_extension(""), path.to_owned()];
    let format = formats.iter().find_map(|path| Format::of(None, path).ok());
    let ending = format.map_or("txt", Format::ending);
    let compressed = |how: &str, command: &str| {
        format!(
            "is compressed with {how}: {}",
            convert(path, command, ending, "")
        )
    };
    Err(match head {
        [0x1f, 0x8b, ..] => compressed("gzip", "gzip -dc"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => compressed("zstd", "zstd -dc"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => compressed("xz", "xz -dc"),
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => compressed("bzip2", "bzip2 -dc"),
        [b'P', b'K', 3, 4, ..] => {
            "is a ZIP archive or an Excel workbook: unpack it, or save the sheet as CSV".to_owned()
        }
        // With --columns, nothing else would keep these from becoming keys and values.
        [0, ..] | [_, 0, ..] => {
            "has zero bytes, as UTF-32 has, or UTF-16 without a byte order mark: save it as UTF-8"
                .to_owned()
        }
        _ => return Ok(()),
    })
}

/// Refuses a table where JSON is expected.
pub(super) fn refuse_table(begin: &str, key: &str) -> Result<(), String> {
    match delimited(begin, key) {
        Some(option) if !key.is_empty() && !first_line(begin).starts_with('{') => Err(format!(
            "is not JSON: its columns are separated otherwise: give {option}"
        )),
        Some(_) | None => Ok(()),
    }
}

/// The path to the text or number inside an object like `{"$oid": "5f…"}` or `{"S": "a"}`.
pub(super) fn path_inside(text: &str) -> Option<String> {
    let (mut text, mut path) = (text, Vec::new());
    for _ in 0..DEPTH_MAX {
        let Ok(Fields(fields)) = Fields::read(text) else {
            break;
        };
        let (name, inner) = fields.first()?;
        if fields.len() > 1 && !name.starts_with('$') {
            return None;
        }
        path.push(name.clone());
        if name == "$binary" {
            break;
        }
        text = inner.get();
    }
    (!path.is_empty()).then(|| path.join("."))
}

/// The path to a field that is deeper than expected, or has another case.
pub(super) fn path_to(fields: &Fields<'_>, name: &str) -> Option<String> {
    find(fields, name, DEPTH_MAX)
}

fn find(fields: &Fields<'_>, name: &str, depth: usize) -> Option<String> {
    let mut here = fields.0.iter();
    if let Some((field, value)) = here.find(|(field, _)| field.eq_ignore_ascii_case(name)) {
        let inner = path_inside(value.get()).map(|inner| format!("{field}.{inner}"));
        return Some(inner.unwrap_or_else(|| field.clone()));
    }
    let depth = depth.checked_sub(1)?;
    fields.0.iter().find_map(|(field, value)| {
        let inner = find(&Fields::read(value.get()).ok()?, name, depth)?;
        Some(format!("{field}.{inner}"))
    })
}

/// What to do about a table without a column of this name. `found` are the cells of its first line.
pub(super) fn missing_column(
    path: &Path,
    begin: &str,
    column: &str,
    layout: &Layout,
    found: &[String],
) -> String {
    let line = first_line(begin);
    if !layout.columns.is_empty() {
        return "--columns does not name it".to_owned();
    }
    if line.is_empty() {
        return "it is empty".to_owned();
    }
    if line.starts_with(['{', '[']) {
        return "it looks like JSON: give --format ndjson".to_owned();
    }
    let is_rule = |line: &str| line.contains("--") && line.chars().all(|c| "-+| ".contains(c));
    if begin.lines().take(2).any(is_rule) {
        return "it is a table for people: write it anew, for example with `psql --csv` or `mysql --batch`"
            .to_owned();
    }
    if let Some(option) = delimited(begin, column) {
        return format!("its columns are separated otherwise: give {option}");
    }
    if let Some(hint) = pairs(path, begin) {
        return hint;
    }
    if let Some(found) = found.iter().find(|name| name.eq_ignore_ascii_case(column)) {
        if layout.table.is_some() {
            return format!("rename `{found}`, because the case of a key's name matters");
        }
        let option = if layout.key == column {
            "--key"
        } else {
            "--value"
        };
        return format!("give {option} {}", shell_word(found));
    }
    let has_names = |line| is_name(column) && delimited(line, column).is_some();
    if let Some(above) = begin.lines().take(HEADER_LINE_MAX).position(has_names) {
        let ending = Format::of(layout.format, path).map_or("csv", Format::ending);
        let how = convert(path, &format!("tail -n +{}", above + 1), ending, "");
        return format!("the columns are named in a later line: {how}");
    }
    if layout.table.is_some() {
        return "that is the partition key of the table. Name the columns like the attributes, in the first line or with --columns".to_owned();
    }
    name_columns(begin, layout, found)
}

/// A number is the position of a column, not a name.
fn is_name(name: &str) -> bool {
    name.parse::<usize>().is_err()
}

/// What to do about a table that does not name its columns.
pub(super) fn name_columns(begin: &str, layout: &Layout, found: &[String]) -> String {
    // A backslash before a tab is an escape: the column goes on.
    let count = found.iter().filter(|cell| !cell.ends_with('\\')).count();
    let mut names: Vec<String> = (1..=count).map(|n| format!("column{n}")).collect();
    let mut options = String::new();
    let wanted = [
        ("--key", Some(&layout.key)),
        ("--value", layout.value.as_ref()),
    ];
    for (slot, (option, name)) in wanted.into_iter().enumerate() {
        match (name, names.get_mut(slot)) {
            (Some(name), _) if !is_name(name) => options += &format!(" {option} column{name}"),
            (Some(name), Some(slot)) => slot.clone_from(name),
            (Some(_), None) | (None, _) => {}
        }
    }
    let excerpt: String = first_line(begin).chars().take(PRINTED_MAX).collect();
    let names = shell_word(&names.join(","));
    format!(
        "its first line must name the columns, and is `{excerpt}`. If that is a record, name the columns: give --columns \
         {names}{options}"
    )
}

/// How to import a file that is one long line of keys and values.
pub(super) fn pairs(path: &Path, begin: &str) -> Option<String> {
    let line = begin.trim_ascii();
    if !line.starts_with('"') || !line.contains("\",\"") || line.contains('\n') {
        return None;
    }
    let options = "--columns key,value --key key --value value --escapes backslash";
    let how = convert(path, SPLIT_PAIRS, "csv", options);
    Some(format!(
        "it is one line. If that has keys and values in turn, as `redis-cli --csv hgetall` writes them, {how}"
    ))
}

/// The options for a file, as far as its beginning shows them.
pub(super) fn format_option(begin: &str) -> &'static str {
    let line = first_line(begin);
    if line.starts_with(['{', '[']) {
        "--format ndjson"
    } else if line.contains('\t') {
        tab_option(begin)
    } else {
        "--format csv"
    }
}

/// The options for a table with tabs. With quotes, a spreadsheet wrote it.
fn tab_option(begin: &str) -> &'static str {
    let is_quoted = ["\t\"", "\n\""].iter().any(|quoted| begin.contains(quoted));
    if is_quoted || begin.starts_with('"') {
        "--format csv --delimiter tab"
    } else {
        "--format tsv"
    }
}

/// The options for the delimiter with which the first line contains `column`.
fn delimited(begin: &str, column: &str) -> Option<&'static str> {
    let line = first_line(begin);
    let options = [
        (',', "--format csv"),
        ('\t', tab_option(begin)),
        (';', "--format csv --delimiter ';'"),
        ('|', "--format csv --delimiter '|'"),
    ];
    let found = options.into_iter().find(|(delimiter, _)| {
        let mut cells = line
            .split(*delimiter)
            .map(|cell| cell.trim().trim_matches('"'));
        line.contains(*delimiter) && cells.any(|cell| cell == column)
    });
    found.map(|(_, option)| option)
}

fn first_line(begin: &str) -> &str {
    begin.trim_start().lines().next().unwrap_or_default()
}

/// Quotes a path for a shell.
pub(super) fn shell_word(path: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+,".contains(c);
    if path.chars().all(is_plain) {
        return path.to_owned();
    }
    format!("'{}'", path.replace('\'', r"'\''"))
}
