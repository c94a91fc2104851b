//! Source files as text without comments and strings, and the modules that they import.
#![expect(
    clippy::string_slice,
    reason = "every offset was found in the same text, and a panic here is a failed test"
)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// A source file.
#[derive(Clone)]
pub(crate) struct Source {
    /// Its path from the root of the repository.
    pub(crate) path: String,
    pub(crate) text: String,
    /// The text without comments and strings, but with all line ends.
    pub(crate) code: String,
}

/// The root of the repository.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The text of a file.
pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path))
        .unwrap_or_else(|error| panic!("read {path}: {error}"))
}

/// The sorted paths of all files with this extension in a directory and its subfolders, except installed packages.
pub(crate) fn files(directory: &str, extension: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut directories = vec![root().join(directory)];
    while let Some(directory) = directories.pop() {
        let Ok(entries) = std::fs::read_dir(&directory) else {
            continue;
        };
        for path in entries.map(|entry| entry.expect("list a directory").path()) {
            if path.is_dir() && !path.ends_with("node_modules") {
                directories.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                found.push(from_root(path));
            }
        }
    }
    found.sort();
    found
}

fn from_root(path: PathBuf) -> String {
    let short = path
        .strip_prefix(root())
        .map(Path::to_path_buf)
        .unwrap_or(path);
    let parts: Vec<String> = short
        .components()
        .map(|part| part.as_os_str().to_string_lossy().into_owned())
        .collect();
    parts.join("/")
}

/// All Rust files below a directory.
pub(crate) fn sources(directory: &str) -> Vec<Source> {
    // To strip a file takes longer than any check of it, so all tests share the results.
    static STRIPPED: Mutex<BTreeMap<String, Source>> = Mutex::new(BTreeMap::new());
    let mut stripped = STRIPPED.lock().expect("no test has failed to read a file");

    let strip = |path: &String| {
        let text = read(path);
        let code = code_of(&text);
        let path = path.clone();
        Source { path, text, code }
    };

    let paths = files(directory, "rs").into_iter();
    paths
        .map(|path| stripped.entry(path).or_insert_with_key(strip).clone())
        .collect()
}

impl Source {
    /// The top-level module of the file: `net` for `src/net/lane.rs` and for `src/net.rs`, none for `src/lib.rs` and
    /// `src/main.rs`.
    pub(crate) fn module(&self) -> Option<&str> {
        let rest = self.path.strip_prefix("src/")?;
        let first = rest.split('/').next()?;
        let module = first.strip_suffix(".rs").unwrap_or(first);
        (module != "lib" && module != "main").then_some(module)
    }

    /// The numbers of the lines whose code has `word`, but not as a part of a longer name.
    pub(crate) fn lines_with(&self, word: &str) -> Vec<usize> {
        let lines = self.code.lines().zip(1..);
        lines
            .filter(|(line, _)| has_word(line, word))
            .map(|(_, number)| number)
            .collect()
    }

    /// The top-level modules that the code names after `crate::` or enough `super::`, with line numbers.
    pub(crate) fn imports(&self, is_module: &dyn Fn(&str) -> bool) -> Vec<(usize, String)> {
        let mut found = self.names_after("crate::");
        for (line, number) in self.code.lines().zip(1..) {
            found.extend(self.escape(line, is_module).map(|module| (number, module)));
        }
        found
    }

    /// The folders of the other packages that the code names, such as `core` for `sterna_core`, with line numbers.
    pub(crate) fn packages(&self) -> Vec<(usize, String)> {
        self.names_after("sterna_")
    }

    fn names_after(&self, prefix: &str) -> Vec<(usize, String)> {
        let mut found = Vec::new();
        for (start, _) in self.code.match_indices(prefix) {
            if self.code[..start].ends_with(is_name) {
                continue;
            }
            let line = self.code[..start].lines().count().max(1);
            let line = line + usize::from(self.code[..start].ends_with('\n'));
            let heads = heads(&self.code[start + prefix.len()..]);
            found.extend(heads.into_iter().map(|module| (line, module)));
        }
        found
    }

    /// The module after so many `super::` that they lead out of the file's own top-level module.
    fn escape(&self, line: &str, is_module: &dyn Fn(&str) -> bool) -> Option<String> {
        let start = line.find("super::")?;
        let rest = &line[start..];
        let tail = rest.trim_start_matches("super::");
        let supers = (rest.len() - tail.len()) / "super::".len();
        let depth = self.path.split('/').count() - 1 - usize::from(self.path.ends_with("/mod.rs"));
        let name: String = tail.chars().take_while(|c| is_name(*c)).collect();
        (supers >= depth && is_module(&name)).then_some(name)
    }
}

/// The first names of a path: `a` of `a::b`, `a` and `c` of `{a::b, c}`.
fn heads(path: &str) -> Vec<String> {
    let name = |text: &str| text.chars().take_while(|c| is_name(*c)).collect::<String>();
    let Some(group) = path.strip_prefix('{') else {
        return vec![name(path)];
    };
    let mut heads = Vec::new();
    let mut depth = 0_usize;
    let mut is_start = true;
    for (at, c) in group.char_indices() {
        match c {
            '}' if depth == 0 => break,
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => is_start = true,
            c if is_start && is_name(c) => {
                heads.push(name(&group[at..]));
                is_start = false;
            }
            _ => {}
        }
    }
    heads
}

/// The paths in backticks in a document, with line numbers.
pub(crate) fn names_paths(text: &str) -> Vec<(usize, String)> {
    const TOPS: [&str; 6] = ["src/", "regions/", "deploy/", "tests/", "benches/", "docs/"];
    let mut found = Vec::new();
    let mut is_fenced = false;
    for (line, number) in text.lines().zip(1..) {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if !is_fenced {
            let quoted = line.split('`').skip(1).step_by(2);
            let paths = quoted.filter(|word| TOPS.iter().any(|top| word.starts_with(top)));
            let plain = paths.filter(|word| !word.contains(['*', '<', '{', ' ', '…']));
            found.extend(plain.map(|word| (number, word.to_owned())));
        }
    }
    found
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(start, _)| {
        let is_cut_before = word.starts_with(is_name) && line[..start].ends_with(is_name);
        let is_cut_after =
            word.ends_with(is_name) && line[start + word.len()..].starts_with(is_name);
        !is_cut_before && !is_cut_after
    })
}

/// Removes comments, and the contents of strings and characters. Keeps line ends.
fn code_of(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let skipped = comment(rest).or_else(|| literal(rest));
        match skipped {
            Some(length) => {
                let (gone, left) = rest.split_at(length);
                code.extend(gone.chars().filter(|c| *c == '\n'));
                rest = left;
            }
            None => {
                code.push(c);
                rest = &rest[c.len_utf8()..];
            }
        }
    }
    code
}

/// The length of the comment at the beginning of `rest`.
fn comment(rest: &str) -> Option<usize> {
    if rest.starts_with("//") {
        return Some(rest.find('\n').unwrap_or(rest.len()));
    }
    if !rest.starts_with("/*") {
        return None;
    }
    let mut depth = 0_usize;
    let mut at = 0;
    while at < rest.len() {
        if rest[at..].starts_with("/*") {
            depth += 1;
            at += 2;
        } else if rest[at..].starts_with("*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                break;
            }
        } else {
            at += rest[at..].chars().next().map_or(1, char::len_utf8);
        }
    }
    Some(at)
}

/// The length of the string or character at the beginning of `rest`. Lifetimes are not characters.
fn literal(rest: &str) -> Option<usize> {
    if let Some(inner) = rest.strip_prefix('"') {
        return Some(1 + quoted(inner, '"'));
    }
    if let Some(inner) = rest.strip_prefix('\'') {
        let mut chars = inner.chars();
        let first = chars.next()?;
        let is_char = first == '\\' || chars.next() == Some('\'');
        return is_char.then(|| 1 + quoted(inner, '\''));
    }
    let raw = rest.strip_prefix('r')?;
    let hashes = raw.len() - raw.trim_start_matches('#').len();
    let inner = raw[hashes..].strip_prefix('"')?;
    let end = format!("\"{}", "#".repeat(hashes));
    let length = inner.find(&end).map_or(inner.len(), |at| at + end.len());
    Some(1 + hashes + 1 + length)
}

/// The length including the closing quote.
fn quoted(inner: &str, quote: char) -> usize {
    let mut is_escaped = false;
    for (at, c) in inner.char_indices() {
        if !is_escaped && c == quote {
            return at + c.len_utf8();
        }
        is_escaped = !is_escaped && c == '\\';
    }
    inner.len()
}

#[test]
fn code_has_no_comments_and_no_insides_of_strings() {
    let text = "a // b\nc /* d /* e */ f\n */ g \"h \\\" // i\" j r#\"k \" l\"# m 'n' '\\'' &'o str 'p': x br\"q\" '\"' r";
    assert_eq!(code_of(text), "a \nc \n g  j  m   &'o str : x b  r");
}

#[test]
fn imports_are_found_alone_in_braces_and_by_super() {
    let source = |path: &str, code: &str| Source {
        path: path.to_owned(),
        text: String::new(),
        code: code.to_owned(),
    };
    let is_module = |name: &str| name != "own";
    let found = source(
        "src/net/lane.rs",
        "use crate::model::{A, B};\nuse crate::{\n  coding::{x, y},\n  protocol,\n};\nuse super::super::digest::z;\nuse super::own::q;",
    );
    let wanted = [(1, "model"), (2, "coding"), (2, "protocol"), (6, "digest")];
    assert_eq!(
        found.imports(&is_module),
        wanted.map(|(line, module)| (line, module.to_owned()))
    );
    assert_eq!(
        source("src/hlc.rs", "use super::model::Time;")
            .imports(&is_module)
            .len(),
        1
    );
    assert_eq!(source("src/net/mod.rs", "").module(), Some("net"));
    assert_eq!(source("src/hlc.rs", "").module(), Some("hlc"));
    assert_eq!(source("src/main.rs", "").module(), None);
}

#[test]
fn words_are_whole() {
    assert!(has_word("let x: Instant = y;", "Instant"));
    assert!(!has_word("let x: Instantly = y;", "Instant"));
    assert!(has_word("a.await?", ".await"));
    assert!(!has_word("tokio_like", "tokio"));
}
