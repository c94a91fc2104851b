//! Reads the records of a JSON file: one object in each line, or the objects of an array, whatever lines they have.

use std::borrow::Cow;
use std::io::{self, BufRead as _, BufReader, Cursor, Read as _};

use bytes::Bytes;
use serde::de::IgnoredAny;
use sterna_wire::RawJson;

use super::brackets::{are_paired, is_continued};
use super::hints::{path_inside, path_to, refuse_table, shell_word};
use super::layout::{Content, Layout, Notes, Text};
use super::quote_check::RECORD_BYTES_MAX;
use crate::format::{Fields, blob, from_base64};

/// How a list of records begins in the output of etcdctl and of `aws dynamodb scan`.
const LISTS: [&[u8]; 4] = [
    br#"{"kvs":"#,
    br#","kvs":"#,
    br#"{"Items":"#,
    br#","Items":"#,
];
/// The top-level fields in the output of etcdctl and DynamoDB. An object with any other field is a record.
const ENVELOPE_FIELDS: [&str; 12] = [
    "header",
    "kvs",
    "more",
    "count",
    "Items",
    "Count",
    "ScannedCount",
    "ConsumedCapacity",
    "LastEvaluatedKey",
    "NextToken",
    "ResponseMetadata",
    "$metadata",
];

/// What to do about values that only look like base64.
pub(super) const IF_PLAIN: &str = "If they are plain text, put each record in a line of its own, as `jq -c '.[]'` does \
                                   with an array, and import that";

/// Why nothing is read after a record; see [`super::brackets`].
const CONTINUED: &str = "a record begins here, and does not end in its line. The rest of the file was not read: correct the record, or put \
                         each into one line, as `jq -c` does";
const UNPAIRED: &str = "the brackets do not match, so the rest of the file was not read: correct it, and repeat the import";

/// A JSON file.
pub(super) struct JsonReader {
    reader: BufReader<Text>,
    /// The number of the line that is read next.
    line: u64,
    form: Form,
    /// What to do about text that is not UTF-8.
    not_utf8: String,
    /// The present record.
    text: Vec<u8>,
    /// The beginning of the envelope whose list is being read.
    envelope: Vec<u8>,
    /// The line of the last envelope, if that says that the scan of a table goes on.
    unfinished_scan: Option<u64>,
    /// Whether a malformed record has hidden where the next one begins.
    is_lost: bool,
}

/// How the objects are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    /// One object per line. After a malformed one, reading continues with the next line, unless that seems to belong to it.
    Lines,
    /// In arrays, or one after the other.
    Objects {
        /// Arrays that are open.
        arrays: u64,
        /// The records are in lists inside other objects, see [`is_envelope`].
        has_envelopes: bool,
    },
}

impl Form {
    /// Detects the form from the beginning of a file. Refuses the file if its first record needs another option.
    pub(super) fn of(begin: &str, layout: &Layout) -> Result<Self, String> {
        refuse_table(begin, &layout.key)?;
        check_first_value(begin, layout)?;

        let form = Self::detect(begin, &layout.key);
        match JsonReader::of_text(begin, form).next(layout, &mut Notes::default()) {
            // Later lines may have the field.
            Ok(Some((_, Err(reason)))) if form == Self::Lines && reason.starts_with("no field") => {
            }
            Ok(Some((_, Err(reason)))) if reason.contains(": give --") => {
                return Err(format!("needs another option: {reason}"));
            }
            Ok(_) | Err(_) => {}
        }
        Ok(form)
    }

    fn detect(begin: &str, key: &str) -> Self {
        let objects = |has_envelopes| Self::Objects {
            arrays: 0,
            has_envelopes,
        };
        let mut whole = RawJson::sequence(begin).map_while(Result::ok).peekable();
        let has_envelopes = match whole.peek() {
            Some(_) => whole.all(|value| is_envelope(value.get(), key) == Ok(true)),
            None if is_truncated(begin.as_bytes()) => {
                JsonReader::of_text(begin, objects(true)).begins_with_envelope(key)
            }
            None => false,
        };
        if has_envelopes {
            return objects(true);
        }

        let first = match RawJson::sequence(begin).next() {
            Some(Ok(first)) => first.get(),
            Some(Err(error)) if error.is_eof() => begin.trim_ascii(),
            Some(Err(_)) | None => "",
        };
        if begin.trim_ascii_start().starts_with('[') || first.contains('\n') {
            objects(false)
        } else {
            Self::Lines
        }
    }

    /// Why the record after this one cannot be found, if that is so.
    fn hides_next_record(self, text: &str) -> Option<&'static str> {
        match self {
            Self::Lines => is_continued(text).then_some(CONTINUED),
            Self::Objects { .. } => {
                // What stands between objects is a value of its own, or else the rest of an object that has ended too early.
                let is_rest = !text.starts_with('{') && RawJson::parse(text).is_err();
                (is_rest || !are_paired(text)).then_some(UNPAIRED)
            }
        }
    }
}

/// Refuses a file whose first value is malformed, unless that is just one bad line among records.
fn check_first_value(begin: &str, layout: &Layout) -> Result<(), String> {
    let begin_of_value = begin.trim_ascii_start();
    let first_line = begin_of_value.lines().next().unwrap_or_default();

    // Each element of an array is checked by itself. With a table, even one line may be the beginning of a document.
    let is_open = first_line.trim_ascii_end().ends_with([',', ':']) && !are_paired(first_line);
    let may_have_lines = layout.table.is_some() || is_open || is_continued(first_line);
    if begin_of_value.starts_with('[') || !may_have_lines {
        return Ok(());
    }

    match RawJson::sequence(begin).next() {
        // `begin` may end before the file does.
        Some(Err(error)) if !error.is_eof() => Err(format!(
            "is not valid JSON: {error}. Nothing was written: correct it, and repeat the import"
        )),
        Some(_) | None => Ok(()),
    }
}

/// Whether a file begins with an object that has not ended yet.
pub(super) fn is_truncated(begin: &[u8]) -> bool {
    let mut values = serde_json::Deserializer::from_slice(begin).into_iter::<IgnoredAny>();
    let first = values.next();
    begin.trim_ascii_start().first() == Some(&b'{')
        && first.is_some_and(|first| first.is_err_and(|error| error.is_eof()))
}

/// Whether an object is the envelope in which etcd or DynamoDB returns records. Fails if it has an unknown field beside their list.
fn is_envelope(text: &str, key: &str) -> Result<bool, String> {
    let Ok(fields) = Fields::read(text) else {
        return Ok(false);
    };
    let mut names = fields.0.iter().map(|(name, _)| name.as_str());
    let mut lists = fields
        .0
        .iter()
        .filter(|(_, value)| value.get().starts_with('['));
    let list = lists.find(|(name, _)| ["kvs", "Items"].contains(&name.as_str()));
    let is_other =
        |name: &&str| !ENVELOPE_FIELDS.contains(name) || key.split('.').next() == Some(name);
    match (list, names.find(is_other)) {
        // etcd leaves out an empty list.
        (list, None) => Ok(list.is_some() || fields.get("header.revision").is_ok()),
        (Some((list, _)), Some(other)) => Err(format!(
            "the records in `{list}` were read, but not `{other}` beside them: import such objects from a file of their own"
        )),
        (None, Some(_)) => Ok(false),
    }
}

fn has_next_page(envelope: &str) -> bool {
    let mut fields = Fields::read(envelope)
        .into_iter()
        .flat_map(|fields| fields.0);
    fields.any(|(name, value)| {
        matches!(name.as_str(), "LastEvaluatedKey" | "NextToken") && value.get() != "null"
    })
}

impl JsonReader {
    /// `line` is the number of the first line.
    pub(super) fn new(file: Text, line: u64, form: Form, not_utf8: String) -> Self {
        Self {
            reader: BufReader::with_capacity(256 << 10, file),
            line,
            form,
            not_utf8,
            text: Vec::new(),
            envelope: Vec::new(),
            unfinished_scan: None,
            is_lost: false,
        }
    }

    fn of_text(text: &str, form: Form) -> Self {
        let text = Box::new(Cursor::new(text.to_owned()));
        Self::new(text, 1, form, String::new())
    }

    fn begins_with_envelope(&mut self, key: &str) -> bool {
        let before_list = self.read_object().map(|_line| &self.envelope);
        let text = before_list.map(|text| format!("{}[]}}", String::from_utf8_lossy(text)));
        text.is_ok_and(|text| is_envelope(&text, key) == Ok(true))
    }

    /// The first line of the next record, and what it holds.
    pub(super) fn next(
        &mut self,
        layout: &Layout,
        notes: &mut Notes,
    ) -> io::Result<Option<(u64, Content)>> {
        if self.is_lost {
            return Ok(None);
        }

        loop {
            self.text.clear();
            let line = match self.form {
                Form::Lines => self.read_line()?,
                Form::Objects { .. } => self.read_object()?,
            };
            let Some(line) = line else {
                let reason = "the scan has more pages: repeat it without --max-items, --limit and --no-paginate";
                return Ok(self
                    .unfinished_scan
                    .take()
                    .map(|line| (line, Err(reason.to_owned()))));
            };

            // The last record hides nothing, and its own error says more.
            let has_more = !self.reader.fill_buf()?.is_empty();
            let text = String::from_utf8_lossy(&self.text);
            let is_utf8 = matches!(text, Cow::Borrowed(_));
            // Files that were joined have their byte order marks inside.
            let text = text.trim_start_matches('\u{feff}').trim_ascii();
            if has_more && let Some(reason) = self.form.hides_next_record(text) {
                self.is_lost = true;
                return Ok(Some((line, Err(reason.to_owned()))));
            }

            let is_envelope = match self.form {
                Form::Objects {
                    arrays: 0,
                    has_envelopes: true,
                } => is_envelope(text, &layout.key),
                Form::Objects { .. } | Form::Lines => Ok(false),
            };
            let content = match is_envelope {
                Ok(true) => {
                    self.unfinished_scan =
                        (layout.table.is_some() && has_next_page(text)).then_some(line);
                    continue;
                }
                Ok(false) if text.is_empty() => {
                    Err("the file ends inside an array: it is not complete".to_owned())
                }
                Ok(false) => record(text, self.form, layout, notes),
                Err(reason) => Err(reason),
            };
            // Invalid UTF-8 matters only in the key and the value.
            let is_whole =
                |bytes: &Bytes| !str::from_utf8(bytes).is_ok_and(|text| text.contains('\u{fffd}'));
            let content = match content {
                Ok((key, value)) if is_utf8 || is_whole(&key) && is_whole(&value) => {
                    Ok((key, value))
                }
                Err(reason) if is_utf8 => Err(reason),
                Ok(_) | Err(_) => Err(self.not_utf8.clone()),
            };
            return Ok(Some((line, content)));
        }
    }

    /// Reads the next line that is not blank, and returns its number.
    fn read_line(&mut self) -> io::Result<Option<u64>> {
        loop {
            self.text.clear();
            let read = self
                .reader
                .by_ref()
                .take(RECORD_BYTES_MAX)
                .read_until(b'\n', &mut self.text)?;
            if u64::try_from(read).is_ok_and(|read| read == RECORD_BYTES_MAX) {
                return Err(too_long(self.line));
            }
            self.line += 1;
            let text = self
                .text
                .strip_prefix(b"\xef\xbb\xbf")
                .unwrap_or(&self.text);
            if read == 0 {
                return Ok(None);
            }
            if !text.trim_ascii().is_empty() {
                return Ok(Some(self.line - 1));
            }
        }
    }

    /// Reads the next object, and returns the number of its first line. An empty text means that the end of an array is
    /// missing.
    fn read_object(&mut self) -> io::Result<Option<u64>> {
        let Form::Objects {
            mut arrays,
            has_envelopes,
        } = self.form
        else {
            return Ok(None);
        };
        let (mut begin, mut depth, mut is_quoted, mut is_escaped) =
            (self.line, 0_u64, false, false);
        while let Some(&byte) = self.reader.fill_buf()?.first() {
            let is_outside = depth == 0 && !is_quoted;
            let is_between = is_outside && (byte.is_ascii_whitespace() || b",[]".contains(&byte));
            if is_between && !self.text.is_empty() {
                break;
            }
            self.reader.consume(1);
            self.line += u64::from(byte == b'\n');
            if is_between {
                arrays = match byte {
                    b'[' => arrays + 1,
                    b']' => arrays.saturating_sub(1),
                    _ => continue,
                };
                self.form = Form::Objects {
                    arrays,
                    has_envelopes,
                };
                if arrays == 0 && !self.envelope.is_empty() {
                    // Continue with the envelope, as if its list were empty.
                    self.text.append(&mut self.envelope);
                    self.text.extend(b"[]");
                    (begin, depth) = (self.line, 1);
                }
                continue;
            }
            if self.text.is_empty() {
                begin = self.line;
            }
            if !is_quoted {
                self.compact(byte);
            }
            let is_list = has_envelopes && arrays == 0 && depth == 1 && !is_quoted && byte == b'[';
            if is_list && LISTS.iter().any(|list| self.text.ends_with(list)) {
                std::mem::swap(&mut self.text, &mut self.envelope);
                (arrays, depth) = (1, 0);
                self.form = Form::Objects {
                    arrays,
                    has_envelopes,
                };
                continue;
            }
            if is_quoted || !byte.is_ascii_whitespace() {
                self.text.push(byte);
            }
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = is_quoted,
                b'"' => is_quoted = !is_quoted,
                b'{' | b'[' if !is_quoted => depth += 1,
                b'}' | b']' if !is_quoted => depth = depth.saturating_sub(1),
                _ => {}
            }
            if u64::try_from(self.text.len()).is_ok_and(|length| length >= RECORD_BYTES_MAX) {
                return Err(too_long(begin));
            }
            if byte == b'}' && depth == 0 && !is_quoted {
                break;
            }
        }
        if !self.text.is_empty() {
            return Ok(Some(begin));
        }
        self.envelope.clear();
        self.form = Form::Objects {
            arrays: 0,
            has_envelopes,
        };
        Ok((arrays > 0).then_some(self.line))
    }

    /// Drops white space around punctuation, and collapses other white space to one space.
    fn compact(&mut self, next: u8) {
        let last = self.text.last().copied().unwrap_or(b'{');
        if next.is_ascii_whitespace() {
            if !b"{[,: ".contains(&last) {
                self.text.push(b' ');
            }
        } else if last == b' ' && b"}],:".contains(&next) {
            self.text.pop();
        }
    }
}

fn too_long(line: u64) -> io::Error {
    let message = format!("the record in line {line} is longer than {RECORD_BYTES_MAX} bytes");
    io::Error::other(message)
}

/// Key and value of a record.
fn record(text: &str, form: Form, layout: &Layout, notes: &mut Notes) -> Content {
    if layout.table.is_some() {
        // Only the table's definition tells the key.
        return Ok((Bytes::new(), text.to_owned().into()));
    }
    let fields = Fields::read(text)?;
    notes.detect_expiry(fields.0.iter().map(|(name, _)| name));
    let encoded = base64_fields(&fields);
    if form == Form::Lines && !encoded.is_empty() {
        notes.add(
            "the values seem to be base64, and were stored as they are. To store what they stand for, import the output \
             of `consul kv export` or `etcdctl get -w json` itself, not line by line",
        );
    }
    let is_encoded = |path: &str| {
        let mut encoded = encoded.iter();
        form != Form::Lines && encoded.any(|field| field.eq_ignore_ascii_case(path))
    };
    let find = |option: &str, path: &str| {
        fields.get(path).map_err(|reason| {
            let found = path_to(&fields, path).filter(|_| reason.starts_with("no field"));
            let hint = found.map(|found| format!(": give {option} {}", shell_word(&found)));
            reason + &hint.unwrap_or_default()
        })
    };
    let key = if is_encoded(&layout.key) {
        from_base64(find("--key", &layout.key)?)?
    } else {
        key(&layout.key, find("--key", &layout.key)?)?
    };
    let value = match &layout.value {
        None if form != Form::Lines && !encoded.is_empty() => {
            let mut names = fields.0.iter().map(|(name, _)| name);
            let found = names.find(|name| name.eq_ignore_ascii_case("value"));
            let name = found.map_or("value", String::as_str);
            return Err(format!(
                "the values are in base64: give --value {name} if that is so. {IF_PLAIN}"
            ));
        }
        None => text.to_owned().into(),
        // etcd leaves out empty values.
        Some(name) if name == "value" && is_encoded(name) && !has_field(&fields, name) => {
            Bytes::new()
        }
        Some(name) if is_encoded(name) => {
            // Other programs than Consul may use these names for plain text.
            notes.base64 += u64::from(encoded == ["value"]);
            from_base64(find("--value", name)?)?
        }
        Some(name) => {
            let value = find("--value", name)?;
            match binary(name, value)? {
                Some(bytes) => bytes,
                None => blob(value)?.unwrap_or_else(|| value.get().to_owned().into()),
            }
        }
    };
    Ok((key, value))
}

fn key(path: &str, value: RawJson<'_>) -> Result<Bytes, String> {
    if let Some(bytes) = binary(path, value)?.or(blob(value)?) {
        return Ok(bytes);
    }
    let text = value.get();
    if text.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Ok(text.to_owned().into());
    }
    let hint = match path_inside(text) {
        Some(inner) => format!(": give --key {}", shell_word(&format!("{path}.{inner}"))),
        None => String::new(),
    };
    Err(format!("the key is no string or number, but {text}{hint}"))
}

/// The bytes of a field `$binary`, as mongoexport writes it.
fn binary(path: &str, value: RawJson<'_>) -> Result<Option<Bytes>, String> {
    if !path.ends_with("$binary") {
        return Ok(None);
    }
    match Fields::read(value.get()) {
        Ok(fields) => from_base64(fields.get("base64")?).map(Some),
        Err(_) => from_base64(value).map(Some),
    }
}

/// The fields that are base64 in the output of etcdctl and Consul.
fn base64_fields(fields: &Fields<'_>) -> &'static [&'static str] {
    let has = |name: &&str| has_field(fields, name);
    let has_like = |name: &str, predicate: fn(&str) -> bool| {
        let mut found = fields.0.iter();
        found.any(|(field, value)| field.eq_ignore_ascii_case(name) && predicate(value.get()))
    };
    let is_number = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
    let is_text = |text: &str| text.starts_with('"') || text == "null";
    if ["key", "create_revision", "mod_revision"].iter().all(has) {
        &["key", "value"]
    } else if has(&"key") && has_like("flags", is_number) && has_like("value", is_text) {
        &["value"]
    } else {
        &[]
    }
}

/// Whether there is a field of this name in any case.
fn has_field(fields: &Fields<'_>, name: &str) -> bool {
    let mut names = fields.0.iter().map(|(field, _)| field);
    names.any(|field| field.eq_ignore_ascii_case(name))
}
