//! The texts of scripts, and the commands that concern them. The leader keeps them, and so does each node for its own clients.

use std::collections::HashMap;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

use super::{SCRIPTS_BYTES_MAX, sha1};

/// The error for a script that is not known.
pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
/// Longer scripts are not cached.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// What a script takes besides its text, in bytes.
const ENTRY_BYTES: usize = 256;

/// What a command does with scripts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScriptUse<'a> {
    /// `SCRIPT LOAD`: caches this text.
    Load(&'a Bytes),
    /// `EVAL`: runs and caches this text.
    Eval(&'a Bytes),
    /// `EVALSHA`: runs the script with this SHA-1.
    Run(&'a Bytes),
    /// `SCRIPT EXISTS`: asks whether these SHA-1 are cached.
    Exists(&'a [Bytes]),
    /// `SCRIPT FLUSH`: empties the cache.
    Flush,
}

impl<'a> ScriptUse<'a> {
    /// Classifies a command, which begins with its name.
    pub fn of(command: &'a [Bytes]) -> Option<Self> {
        let [name, first, rest @ ..] = command else {
            return None;
        };
        let is = |word: &Bytes, wanted: &str| word.eq_ignore_ascii_case(wanted.as_bytes());
        if is(name, "eval") || is(name, "eval_ro") {
            return Some(Self::Eval(first));
        }
        if is(name, "evalsha") || is(name, "evalsha_ro") {
            return Some(Self::Run(first));
        }
        match rest {
            _ if !is(name, "script") => None,
            [text] if is(first, "load") => Some(Self::Load(text)),
            _ if is(first, "exists") => Some(Self::Exists(rest)),
            [] if is(first, "flush") => Some(Self::Flush),
            [how] if is(first, "flush") && (is(how, "sync") || is(how, "async")) => {
                Some(Self::Flush)
            }
            _ => None,
        }
    }
}

/// The most recently used scripts, up to 8 MiB. The older half is evicted as a whole.
#[derive(Debug, Default)]
pub struct ScriptTexts {
    recent: Half,
    older: Half,
}

#[derive(Debug, Default)]
struct Half {
    texts: HashMap<Bytes, Bytes, Xxh3DefaultBuilder>,
    /// The SHA-1 of each text, because a lookup is much faster than computing it.
    shas: HashMap<Bytes, Bytes, Xxh3DefaultBuilder>,
    bytes: usize,
}

impl ScriptTexts {
    /// Keeps a text, and returns its SHA-1.
    pub fn add(&mut self, text: &[u8]) -> Bytes {
        if let Some(sha) = self.recent.shas.get(text) {
            return sha.clone();
        }
        let sha = self.sha(text);
        if text.len() <= TEXT_BYTES_MAX {
            // Copy the text: it may be a slice of a large buffer.
            self.keep(sha.clone(), Bytes::copy_from_slice(text));
        }
        sha
    }

    /// The text with this SHA-1, ignoring case.
    pub fn text(&mut self, sha: &[u8]) -> Option<Bytes> {
        let sha = sha.to_ascii_lowercase();
        if let Some(text) = self.recent.texts.get(sha.as_slice()) {
            return Some(text.clone());
        }
        let text = self.older.texts.get(sha.as_slice())?.clone();
        self.keep(sha.into(), text.clone());
        Some(text)
    }

    /// The SHA-1 of any text.
    pub fn sha(&self, text: &[u8]) -> Bytes {
        let known = self.recent.shas.get(text);
        let known = known.or_else(|| self.older.shas.get(text));
        known.cloned().unwrap_or_else(|| sha1(text).into())
    }

    fn keep(&mut self, sha: Bytes, text: Bytes) {
        let bytes = text.len() + ENTRY_BYTES;
        if self.recent.bytes + bytes > SCRIPTS_BYTES_MAX / 2 {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.bytes += bytes;
        self.recent.texts.insert(sha.clone(), text.clone());
        self.recent.shas.insert(text, sha);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_that_are_not_used_make_room() {
        let mut texts = ScriptTexts::default();
        let (used, unused) = (texts.add(b"return 1"), texts.add(b"return 2"));
        for byte in 0..10 {
            texts.add(&vec![byte; TEXT_BYTES_MAX]);
            assert!(texts.text(&used).is_some());
            assert!(texts.recent.bytes + texts.older.bytes <= SCRIPTS_BYTES_MAX);
        }
        assert_eq!(texts.text(&unused), None);
        let long = texts.add(&vec![0; TEXT_BYTES_MAX + 1]);
        assert_eq!(texts.text(&long), None);
    }
}
