//! What the tests of imports and backups begin with.

use std::fs;
use std::marker::PhantomData;

use crate::{CommandLine, Fake, capture, run};

/// Change records of all types.
pub const LINES: &str = r#"{"key":"cart","value":"milk","expires":"2126-12-24T10:00:00.000Z"}
{"key":"cart2","siblings":["milk",{"b64":"/w=="}]}
{"key":"likes","counter":18446744073709551616}
{"key":"cart:7","member":"tea"}
{"key":"cart:7","member":"milk"}
{"key":"user:1","field":"name","value":"Ada"}
{"key":"user:1","field":"visits","counter":3}
{"key":"cart:7","deleted":"set"}
{"key":"cart:7","member":"salt"}
{"key":"user:1","field":"name","value":"Bo"}"#;

/// A text as Excel and PowerShell save it: in UTF-16, little-endian, with a byte order mark.
pub fn utf16(text: &str) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// A cluster and a directory.
pub struct Setup<C> {
    pub fake: Fake,
    pub dir: tempfile::TempDir,
    commands: PhantomData<C>,
}

impl<C: CommandLine> Setup<C> {
    pub async fn new() -> Self {
        let fake = Fake::start(&[("eu", 1)]).await;
        let dir = tempfile::tempdir().unwrap();
        Self {
            fake,
            dir,
            commands: PhantomData,
        }
    }

    pub fn write(&self, file: &str, text: impl AsRef<[u8]>) {
        fs::write(self.dir.path().join(file), text).unwrap();
    }

    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).unwrap()
    }

    /// Runs a command, in which `@` is the directory. Returns the output or the error.
    pub async fn run(&self, words: &str) -> String {
        let directory = format!("{}/", self.dir.path().display());
        let output = run::<C>(&self.fake, &words.replace('@', &directory)).await;
        output.unwrap_or_else(|error| error.to_string())
    }

    /// As [`Self::run`], but returns what the error stream gets.
    pub async fn notes(&self, words: &str) -> String {
        self.streams(words).await.1
    }

    /// What a command prints, and what the error stream gets.
    pub async fn streams(&self, words: &str) -> (String, String) {
        let endpoint = self.fake.endpoint_option();
        let words = words.replace('@', &format!("{}/", self.dir.path().display()));
        let output = capture::<C>(words.split(' ').chain([&*endpoint])).await;
        (output.out, output.messages)
    }
}
