//! Opens the file or pipe of an import, and recognises snapshots of Redis by their first bytes.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Cursor, Read as _, Write as _};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use indicatif::ProgressBar;
use sterna_command::{CommandError, Result};
use sterna_wire::{rdb, text};

use super::hints::{refuse_binary, shell_word};
use super::layout::Text;
use super::manifest;
use crate::checkpoint::is_regular_file;
use crate::temporary;

/// Bytes at the beginning of a file that are used to detect its format.
pub(super) const HEAD_BYTES: u64 = 64 << 10;
const GZIP_START: &[u8] = b"\x1f\x8b";

/// A file or pipe whose beginning has been read.
pub(super) struct Input<'a> {
    pub(super) path: &'a Path,
    /// For messages.
    pub(super) name: String,
    pub(super) head: Vec<u8>,
    pub(super) rest: Text,
}

impl<'a> Input<'a> {
    /// Opens a file, or standard input for `-`.
    pub(super) fn open(path: &'a Path) -> Result<Self> {
        let text = path.to_string_lossy();
        // This may be a mistyped URL with a password, so the error does not repeat it.
        if text.contains([':', '@']) && !path.exists() {
            return Err(CommandError::usage(
                "there is no such file: for a server, write redis://HOST:PORT or redis://USER:PASSWORD@HOST:PORT",
            ));
        }
        let (name, rest): (_, Text) = if path == Path::new("-") {
            ("standard input".to_owned(), Box::new(io::stdin()))
        } else {
            let file = File::open(path).map_err(CommandError::file("open", path))?;
            (shell_word(&text), Box::new(file))
        };
        let mut children = fs::read_dir(path).into_iter().flatten().flatten();
        if is_manifest(path) || children.any(|it| is_manifest(&it.path())) {
            return Err(CommandError::usage(format!(
                "{name} lists append-only files, and Sterna reads only snapshots: start Redis from these files with \
                 `--appendonly yes`, and make a snapshot with `redis-cli --rdb`"
            )));
        }
        if path.is_dir() && manifest::find(path).is_some() {
            return Err(CommandError::usage(format!(
                "{name} is an export of DynamoDB: give --table NAME"
            )));
        }
        Self::of(path, name, rest)
    }

    /// Reads the beginning of a file that is open already.
    pub(super) fn of(path: &'a Path, name: String, mut rest: Text) -> Result<Self> {
        let mut head = Vec::new();
        let read = rest.by_ref().take(HEAD_BYTES).read_to_end(&mut head);
        read.map_err(CommandError::file("read", path))?;
        Ok(Self {
            path,
            name,
            head,
            rest,
        })
    }

    /// Decompresses gzip while it is read. The bar counts the bytes of the file.
    pub(super) fn decompressed(self, bar: &ProgressBar) -> Result<Self> {
        let is_compressed = self.head.starts_with(GZIP_START);
        let mut whole: Text = Box::new(bar.wrap_read(Cursor::new(self.head).chain(self.rest)));
        if is_compressed {
            whole = Box::new(MultiGzDecoder::new(whole));
        }
        Self::of(self.path, self.name, whole)
    }

    /// Converts text to UTF-8 without a byte order mark, while it is read. The bar counts the bytes before that.
    pub(super) fn decoded(self, bar: &ProgressBar) -> Result<Self> {
        let whole = bar.wrap_read(Cursor::new(self.head).chain(self.rest));
        let decoded = text::stream(whole).map_err(CommandError::file("read", self.path))?;
        Self::of(self.path, self.name, decoded)
    }

    /// Whether this is a file of Redis, by its name or its first bytes. It may be compressed with gzip.
    pub(super) fn is_redis(&self) -> bool {
        let mut start = [0; 9];
        let unpacked = MultiGzDecoder::new(self.head.as_slice()).read_exact(&mut start);
        let name = self.path.to_string_lossy();
        let name = name.trim_end_matches(".gz");
        name.ends_with(".rdb")
            || name.ends_with(".aof")
            || rdb::is_snapshot(&self.head)
            || unpacked.is_ok() && rdb::is_snapshot(&start)
    }

    /// Refuses what is not text, and says how to convert it.
    pub(super) fn refuse_binary(&self) -> Result<()> {
        refuse_binary(self.path, &self.head)
            .map_err(|reason| CommandError::usage(format!("{} {reason}", self.name)))
    }

    /// A plain file with the content, which can be read twice. That of a pipe or a compressed file is temporary.
    pub(super) fn into_file(self) -> Result<File> {
        let is_compressed = self.head.starts_with(GZIP_START);
        if !is_compressed && is_regular_file(self.path) {
            return File::open(self.path).map_err(CommandError::file("open", self.path));
        }
        let whole = Cursor::new(self.head).chain(self.rest);
        let (action, plain): (_, Text) = if is_compressed {
            ("decompress", Box::new(MultiGzDecoder::new(whole)))
        } else {
            ("read", Box::new(whole))
        };
        let mut plain = BufReader::new(plain);
        let unreadable = |error| CommandError::file(action, Path::new(&self.name))(error);
        let unwritable = |error| CommandError::Stopped(temporary::explain(error).to_string());
        let mut file = temporary::file().map_err(unwritable)?;
        while let chunk @ [_, ..] = plain.fill_buf().map_err(unreadable)? {
            file.write_all(chunk).map_err(unwritable)?;
            let count = chunk.len();
            plain.consume(count);
        }
        Ok(file)
    }
}

/// Whether this is the list of append-only files that Redis keeps beside them.
fn is_manifest(path: &Path) -> bool {
    path.to_string_lossy().ends_with(".aof.manifest")
}
