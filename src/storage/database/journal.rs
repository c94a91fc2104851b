//! Checks the engine's journals before the engine reads them.
//!
//! fjall orders versions of a value by the sequence number of their batch, but the checksum does not cover that number. A damaged
//! number could replace new values with old ones. So we check that the numbers increase.
//!
//! After a power failure, fjall refuses a journal with a hole before its end. So we truncate it after the last complete batch. Where
//! an older journal is damaged, fjall would silently end it, and lose synced batches.
//!
//! The format of fjall 3.1.14: a journal is a sequence of batches, followed by zeros. A batch has a header (tag, number of entries,
//! sequence number), the entries, and a trailer (tag, checksum of the entries, magic bytes). Integers are little-endian.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use sterna_core::ColumnFamily;
use xxhash_rust::xxh3::Xxh3;

use super::buffer::Change;
use crate::disk::{Error, engine_error, file, file_error};

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const HEADER_BYTES: u64 = 1 + 4 + 8;
/// The last bytes of a batch.
const MAGIC: [u8; 4] = [b'F', b'J', b'L', 3];
/// The engine reserves the highest bit.
const NUMBER_MAX: u64 = u64::MAX >> 1;
const BUFFER_BYTES: usize = 1 << 18;
/// The engine begins a new journal only at a flush, and only after 64 MB. One [`padding`] is a 64th of that.
pub(crate) const PADDING_BYTES: u64 = (PADDING_ROWS * PADDING_NAME.len()) as u64;
const PADDING_ROWS: usize = 1_000;
/// No value has this name.
const PADDING_NAME: [u8; 1_000] = [0; 1_000];

/// Changes that only fill the journal. They delete one row again and again, so they take no room in memory or in tables.
pub(crate) fn padding() -> impl Iterator<Item = (ColumnFamily, Change)> {
    let deletion: Change = (PADDING_NAME.into(), None);
    std::iter::repeat_n((ColumnFamily::Logs, deletion), PADDING_ROWS)
}

/// The numbers of the journals of a store, oldest first.
pub(crate) fn numbers(store: &Path) -> io::Result<Vec<u64>> {
    Ok(file::numbered(store, "jnl")?.into_keys().collect())
}

/// Checks that the journals are complete and that the sequence numbers increase. Then writes the newest journal again, up to its
/// last complete batch.
///
/// Only the newest journal may end with an incomplete batch: the engine has synced the others. What is removed was not synced
/// either: otherwise the file `tail` names it. It is applied again from the Raft log.
///
/// Returns whether it has removed anything.
///
/// # Errors
/// A journal is damaged, cannot be read, or cannot be written.
pub(crate) fn check(store: &Path) -> Result<bool, Error> {
    let journals = journals(store).map_err(unreadable)?;
    let mut last = None;
    let mut has_removed = false;
    for path in &journals {
        let mut reader = open(path).map_err(unreadable)?;
        let mut end = 0;
        while let Some(number) = next_batch(&mut reader).map_err(unreadable)? {
            if number > NUMBER_MAX || last.is_some_and(|last| number <= last) {
                return Err(Error::Corrupt {
                    what: "the engine's journal has a batch out of order",
                });
            }
            last = Some(number);
            end = reader.stream_position().map_err(unreadable)?;
        }
        if Some(path) == journals.last() {
            has_removed = has_header_at(&mut reader, end).map_err(unreadable)?;
            rewrite(path, end).map_err(file_error("write and sync the journal", path))?;
        } else if !is_zero_after(&mut reader, end).map_err(unreadable)? {
            return Err(Error::Corrupt {
                what: "an older journal of the engine is damaged",
            });
        }
    }
    Ok(has_removed)
}

/// Whether a journal has a complete batch in the format that this module knows.
pub(super) fn has_batches(store: &Path) -> io::Result<bool> {
    for path in journals(store)? {
        if next_batch(&mut open(&path)?)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn unreadable(cause: io::Error) -> Error {
    engine_error("read the journal")(fjall::Error::Io(cause))
}

fn open(path: &Path) -> io::Result<BufReader<File>> {
    Ok(BufReader::with_capacity(BUFFER_BYTES, File::open(path)?))
}

/// Truncates a journal after its last complete batch. Writes and syncs the rest again: after a failed sync, the kernel may treat pages as
/// written that are not on the disk.
fn rewrite(path: &Path, end: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    file.set_len(end)?;
    let (mut at, mut buffer) = (0, vec![0; BUFFER_BYTES]);
    while at < end {
        let count = file.read_at(&mut buffer, at)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.write_all_at(buffer.get(..count).unwrap_or_default(), at)?;
        at += count as u64;
    }
    file.sync_all()
}

/// Whether there is anything but zeros where the header of a batch would be.
fn has_header_at(reader: &mut BufReader<File>, at: u64) -> io::Result<bool> {
    reader.seek(SeekFrom::Start(at))?;

    let mut header = Vec::new();
    reader.take(HEADER_BYTES).read_to_end(&mut header)?;
    Ok(header.iter().any(|byte| *byte != 0))
}

/// Whether a journal has only zeros from this position on. The engine allocates them in advance.
fn is_zero_after(reader: &mut BufReader<File>, end: u64) -> io::Result<bool> {
    reader.seek(SeekFrom::Start(end))?;
    loop {
        let bytes = reader.fill_buf()?;
        let count = bytes.len();
        if count == 0 {
            return Ok(true);
        }
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        reader.consume(count);
    }
}

/// The journals of a store, oldest first.
fn journals(store: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(file::numbered(store, "jnl")?.into_values().collect())
}

/// Reads the sequence number of the next batch. `None` if the batch is incomplete.
fn next_batch(reader: &mut BufReader<File>) -> io::Result<Option<u64>> {
    match read_batch(reader) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        other => other,
    }
}

fn read_batch(reader: &mut BufReader<File>) -> io::Result<Option<u64>> {
    let [START] = bytes(reader)? else {
        return Ok(None);
    };
    let entries = u32::from_le_bytes(bytes(reader)?);
    let number = u64::from_le_bytes(bytes(reader)?);
    let (mut hash, mut entry) = (Xxh3::new(), Vec::new());
    for _ in 0..entries {
        entry.clear();
        match append(reader, 1, &mut entry)? {
            [ITEM] => append_item(reader, &mut entry)?,
            [CLEAR] => _ = append(reader, 8, &mut entry)?,
            _ => return Ok(None),
        }
        hash.update(&entry);
    }
    let is_end = bytes(reader)? == [END];
    let is_intact = u64::from_le_bytes(bytes(reader)?) == hash.digest();
    let is_complete = bytes(reader)? == MAGIC && is_end && is_intact;
    Ok(is_complete.then_some(number))
}

/// The fields are: kind, compression, keyspace, then the lengths of key, value and stored value, then key and value.
fn append_item(reader: &mut BufReader<File>, entry: &mut Vec<u8>) -> io::Result<()> {
    append(reader, 1 + 1 + 8, entry)?;
    let key = append(reader, 2, entry)?.first_chunk().copied();
    append(reader, 4, entry)?;
    let value = append(reader, 4, entry)?.first_chunk().copied();
    let key_bytes = u16::from_le_bytes(key.unwrap_or_default());
    let value_bytes = u32::from_le_bytes(value.unwrap_or_default());
    append(reader, u64::from(key_bytes) + u64::from(value_bytes), entry)?;
    Ok(())
}

/// Appends the next bytes of the journal to an entry, and returns them.
fn append<'a>(
    reader: &mut BufReader<File>,
    count: u64,
    entry: &'a mut Vec<u8>,
) -> io::Result<&'a [u8]> {
    let before = entry.len();
    let found = reader.take(count).read_to_end(entry)?;
    if found as u64 != count {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(entry.get(before..).unwrap_or_default())
}

fn bytes<const N: usize>(reader: &mut BufReader<File>) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}
