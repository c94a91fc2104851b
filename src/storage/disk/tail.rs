//! The file `tail` names the last write that was synced to the database, or to the write-ahead log.
//!
//! It is overwritten after each sync but not synced itself. So after a power failure it may be behind, but never ahead. If it names
//! a write that does not exist, the end of the journal or log is lost.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::error::{Error, file_error};
use super::file;

const NAME: &str = "tail";
const VERSION: u8 = 1;
const BYTES: usize = 25;

/// The position of the last synced write. In the write-ahead log, positions only increase.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Tail {
    /// Database: the disk id. Write-ahead log: the number of the file.
    pub source: u64,
    /// Database: the number of the batch, 0 before the first. Write-ahead log: the length of the file.
    pub position: u64,
}

impl Tail {
    /// Version, source, position, and a checksum of these.
    pub(crate) fn to_bytes(self) -> [u8; BYTES] {
        let mut out = [0; BYTES];
        let fields = std::iter::once(VERSION)
            .chain(self.source.to_be_bytes())
            .chain(self.position.to_be_bytes());
        for (to, byte) in out.iter_mut().zip(fields) {
            *to = byte;
        }
        let sum = out.first_chunk::<17>().map_or(0, |head| xxh3_64(head));
        if let Some(end) = out.last_chunk_mut::<8>() {
            *end = sum.to_be_bytes();
        }
        out
    }

    /// `None` if the bytes are incomplete or damaged.
    ///
    /// # Errors
    /// The bytes are intact, but of a later version, which may be longer.
    fn parse(bytes: &[u8]) -> Result<Option<Self>, Error> {
        let version_1 = bytes.get(..BYTES).and_then(strip_checksum);
        if let Some([VERSION, fields @ ..]) = version_1
            && let Some((source, position)) = fields.split_first_chunk::<8>()
            && let Some(position) = position.first_chunk::<8>()
        {
            return Ok(Some(Self {
                source: u64::from_be_bytes(*source),
                position: u64::from_be_bytes(*position),
            }));
        }
        match strip_checksum(bytes) {
            Some([version, ..]) => Err(Error::Newer {
                what: format!(
                    "the file `{NAME}` has version {version}, and this release reads version {VERSION}"
                ),
            }),
            Some([]) | None => Ok(None),
        }
    }

    /// Reads the file in a directory. `None` if it does not exist, or is damaged.
    pub(crate) fn read(directory: &Path) -> Result<Option<Self>, Error> {
        let bytes = file::read(directory, NAME)?.unwrap_or_default();
        let tail = Self::parse(&bytes)?;
        if tail.is_none() && !bytes.is_empty() {
            tracing::warn!(directory = %crate::real_path(directory).display(), "the file `{NAME}` is damaged and is ignored");
        }
        Ok(tail)
    }
}

/// Copies the database's file into its store, which is about to be set aside. A new store on the same log has the same disk id, so
/// its file would pass for that of the old one.
pub(crate) fn save_in_store(data: &Path) -> Result<(), Error> {
    let store = data.join(file::STORE);
    let tail = Tail::read(data)?.unwrap_or_default();
    file::replace(&store, NAME, &tail.to_bytes()).map_err(file_error("write to", &store))
}

/// If a store was moved back, uses the file that it has brought along.
pub(crate) fn restore_from_store(data: &Path) -> Result<(), Error> {
    let saved = data.join(file::STORE).join(NAME);
    let moved = std::fs::rename(&saved, data.join(NAME));
    file::ignore_missing(moved).map_err(file_error("move", &saved))
}

/// The bytes before the checksum at the end, if it is correct.
pub(crate) fn strip_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (head, sum) = bytes.split_last_chunk::<8>()?;
    (u64::from_be_bytes(*sum) == xxh3_64(head)).then_some(head)
}

#[derive(Debug)]
pub(crate) struct TailFile {
    file: File,
    /// The content when the file was opened.
    pub(crate) at_open: Option<Tail>,
}

impl TailFile {
    /// Opens the file in a directory. Creates it if it does not exist.
    pub(crate) fn open(data: &Path) -> Result<Self, Error> {
        let at_open = Tail::read(data)?;
        let path = data.join(NAME);
        let file = file::open_or_create(&path).map_err(file_error("open", &path))?;
        Ok(Self { file, at_open })
    }

    /// Sets the position to 0 and syncs the file, because a new database is about to be created.
    pub(crate) fn reset(&mut self) -> io::Result<()> {
        let tail = Tail {
            position: 0,
            ..self.at_open.unwrap_or_default()
        };
        self.file.write_all_at(&tail.to_bytes(), 0)?;
        self.at_open = Some(tail);
        self.file.sync_all()
    }

    /// Overwrites the file. Call it after a sync.
    pub(crate) fn write(&self, tail: Tail) -> io::Result<()> {
        self.file.write_all_at(&tail.to_bytes(), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_comes_back_and_a_torn_one_does_not() {
        let tail = Tail {
            source: 0x0102_0304_0506,
            position: 77,
        };
        let bytes = tail.to_bytes();
        assert_eq!(Tail::parse(&bytes).unwrap(), Some(tail));
        for at in 0..bytes.len() {
            let mut torn = bytes;
            torn[at] ^= 1;
            assert_eq!(Tail::parse(&torn).unwrap(), None);
            assert_eq!(Tail::parse(&bytes[..at]).unwrap(), None);
        }
    }

    #[test]
    fn a_later_version_is_left_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        for length in [1, 17, 40] {
            let mut bytes = vec![VERSION + 1; length];
            bytes.extend(xxh3_64(&bytes).to_be_bytes());
            std::fs::write(directory.path().join(NAME), &bytes).unwrap();
            let error = TailFile::open(directory.path()).unwrap_err();
            assert!(matches!(error, Error::Newer { .. }), "{error}");
            assert_eq!(std::fs::read(directory.path().join(NAME)).unwrap(), bytes);
        }
    }
}
