//! Reads the names of an erasure from a file, and shows them so that no character hides.

use std::path::Path;

use serde_json::Value;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Result};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Reads a file with one name on each line.
pub(super) fn read_names(file: &Path) -> Result<Vec<String>> {
    let names = names_in(&read_text(file)?);
    if names.is_empty() {
        let file = file.display();
        let message = format!("nothing was erased: {file} has no names. Write one on each line");
        return Err(CommandError::usage(message));
    }
    Ok(names)
}

/// Takes the line ends of every system, and the byte order marks that remain when files are joined. Spaces may be part of a name.
fn names_in(text: &str) -> Vec<String> {
    let lines = text.split(['\r', '\n']);
    let names = lines.map(|line| line.trim_start_matches(BYTE_ORDER_MARK));
    names
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect()
}

/// JSON with an escape for each character that has no shape of its own. So no name can pass for another, or for other text.
pub(super) fn visible_json(value: &Value) -> String {
    let mut text = String::new();

    for character in value.to_string().chars() {
        if is_invisible(character) {
            let mut units = [0; 2];
            let units = character.encode_utf16(&mut units).iter();
            text.extend(units.map(|unit| format!("\\u{unit:04x}")));
        } else {
            text.push(character);
        }
    }
    text
}

/// Whether the text of a name has such a character.
pub(super) fn has_invisible(name: &Value) -> bool {
    match name {
        Value::String(text) => text.contains(is_invisible),
        Value::Object(typed) => typed.values().any(has_invisible),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => false,
    }
}

/// Rust's own escapes know the controls, the unusual spaces, the marks of direction and the accents that combine with a letter.
fn is_invisible(character: char) -> bool {
    !character.is_ascii_graphic() && character.escape_debug().len() > 1
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_file_is_read_as_any_editor_or_spreadsheet_saves_it() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("names");
        let windows = "\u{feff}zoë\r\nbo b\r\n\r\n";

        for content in [
            Vec::from("zoë\nbo b"),
            Vec::from("zoë\rbo b\r"),
            Vec::from(windows),
            Vec::from("\u{feff}zoë\r\n\u{feff}bo b\r\n"),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            std::fs::write(&file, &content).unwrap();
            assert_eq!(read_names(&file).unwrap(), ["zoë", "bo b"], "{content:?}");
        }

        for (content, cause) in [
            (&b"\xef\xbb\xbf\r\n"[..], "has no names"),
            (b"ada\nzo\xeb\n", "line 2 is not UTF-8"),
        ] {
            std::fs::write(&file, content).unwrap();
            let error = read_names(&file).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn invisible_characters_are_shown_and_the_text_stays_json() {
        for (name, shown, is_hiding) in [
            ("zoë 李 o'x", r#""zoë 李 o'x""#, false),
            ("ada\r", r#""ada\r""#, true),
            ("\u{feff}ada", r#""\ufeffada""#, true),
            ("a\u{a0}\u{200b}\u{7f}", r#""a\u00a0\u200b\u007f""#, true),
            ("a\u{e0001}", r#""a\udb40\udc01""#, true),
        ] {
            assert_eq!(visible_json(&json!(name)), shown);
            assert_eq!(serde_json::from_str::<String>(shown).unwrap(), name);
            assert_eq!(has_invisible(&json!({ "S": name })), is_hiding);
        }
    }
}
