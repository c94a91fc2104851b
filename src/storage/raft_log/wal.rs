//! The write-ahead log: the Raft logs of all partitions, in append-only files.
//!
//! Only this log is synced for each write. The database is not: after a crash the state machines may be a little behind, and
//! apply the log entries again.
//!
//! A file is a sequence of records. The checksum of a record covers the number of its file and its offset, so old bytes in a reused
//! file never pass for a record. Reading ends at the first incomplete or damaged record. After a restart the log continues in a new
//! file, because old records may follow the end of the last one.
//!
//! A power failure may tear the last write in any way, so a bad record alone proves nothing, even if good ones follow it. But each
//! write begins with a *sync mark*, and begins only when the last one is synced. So a bad record before a mark was once whole on the
//! disk, and may have been acknowledged: it is damaged.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{BufMut as _, BytesMut};
use serde::{Deserialize, Serialize};
use sterna_consensus::{Entry, HardState, LogIndex, LogStart, LogWrite, Payload, Persist, Saved};
use sterna_core::{PartitionId, codec};
use xxhash_rust::xxh3::Xxh3;

use crate::disk::{COMMIT, Error, Tail, TailFile, engine_error, file, file_error};

/// The directory of the log in a store.
pub(crate) const LOG_DIRECTORY: &str = "consensus";
/// The version of the record format.
const VERSION: u8 = 1;
/// The header of a record: its length (4 bytes) and checksum (8 bytes).
const HEADER_BYTES: usize = 12;
/// A sync mark has a header, the version, its variant, and two numbers of up to ten bytes.
const SYNC_MARK_BYTES_MAX: usize = HEADER_BYTES + 22;
/// A file of this length gets no further records.
pub(crate) const FILE_BYTES_FULL: u64 = 32 << 20;
/// Zeros that are written ahead of the records, because a sync is faster when it does not allocate blocks.
const PREALLOCATED_BYTES: usize = 256 << 10;
/// The sync of such a write takes about the latency of the disk.
/// Amid larger writes, zeros would serve only a few syncs, and take much of a slow disk's rate.
pub(super) const SMALL_WRITE_BYTES_MAX: u64 = 64 << 10;
/// A large write turns preallocation off for this many writes.
const WRITES_WITHOUT_ZEROS: u8 = 16;
/// A larger buffer is not kept for the next write.
const BUFFER_BYTES_KEPT: usize = 1 << 20;
/// With more old files than this, the log entries that still need the oldest file are written again.
const OLD_FILES_MAX: usize = 16;
/// Logs are small if they fit this many times into a file. Small logs are rewritten, so that they pin no old files.
const SMALL_LOGS_PER_FILE: u64 = 8;
/// Old files that will be reused. Their blocks are already allocated, and deleting one would hold up the next sync.
const SPARES: [&str; 8] = [
    "spare", "spare-1", "spare-2", "spare-3", "spare-4", "spare-5", "spare-6", "spare-7",
];

#[derive(Serialize, Deserialize)]
enum Record {
    /// The sync mark, with the number and length of the previous file. Releases before 0.6.0 write it only at the beginning of a file,
    /// but accept it anywhere.
    SyncMark(u64, u64),
    /// A write of one partition.
    Write {
        partition: PartitionId,
        hard_state: Option<HardState>,
        log_start: Option<LogStart>,
        /// Replaces all entries after this index.
        entries: Option<(LogIndex, Vec<Entry>)>,
    },
}

/// The last log index of each partition in a file. The file is needed until all these entries are compacted.
type LastIndexes = BTreeMap<PartitionId, LogIndex>;

/// The number of a file, followed by its length in 32 bits. Files are far shorter than that.
fn as_number(end: Tail) -> u64 {
    end.source << 32 | end.position.min(u32::MAX.into())
}

pub(crate) struct Wal {
    directory: PathBuf,
    /// A file of this length gets no further records.
    file_bytes_full: u64,
    file: File,
    number: u64,
    length: u64,
    /// The end of the file before this one.
    previous: Tail,
    /// [`Self::synced_end`] as the last process has left it.
    pub(crate) end_at_open: u64,
    /// The allocated length of the file.
    allocated: u64,
    /// What is left of [`WRITES_WITHOUT_ZEROS`].
    writes_without_zeros: u8,
    last_indexes: LastIndexes,
    /// Earlier files that are still needed, oldest first.
    old_files: VecDeque<(PathBuf, LastIndexes)>,
    /// During a purge: how many of the `old_files` are from before it. No file becomes a spare meanwhile.
    unpurged_files: Option<usize>,
    tail: TailFile,
    /// The logs, as the files have them. Their entries share memory with those in consensus.
    groups: BTreeMap<PartitionId, Saved>,
    /// Reused by each write, because growing a new buffer costs more than filling it.
    buffer: BytesMut,
}

impl Wal {
    /// Opens the log in a directory. Creates it if it does not exist.
    ///
    /// # Errors
    /// The files cannot be read, are damaged, or lack synced records.
    pub(crate) fn open(directory: &Path, file_bytes_full: u64) -> Result<Self, Error> {
        let failed = file_error("open the write-ahead log in", directory);
        fs::create_dir_all(directory).map_err(failed)?;
        if let Some(parent) = directory.parent() {
            // After a power failure, a missing directory would count as a lost log.
            file::sync_directory(parent).map_err(failed)?;
        }
        let tail = TailFile::open(directory)?;
        let synced = tail.at_open.unwrap_or_default();
        let (mut replay, mut old_files) = (Replay::default(), VecDeque::new());
        for (number, path) in files(directory).map_err(failed)? {
            let bytes = fs::read(&path).map_err(fjall::Error::Io);
            let bytes = bytes.map_err(engine_error("read the write-ahead log"))?;
            let last_indexes = replay.read(number, &bytes)?;
            if number == synced.source && replay.end < synced {
                break;
            }
            if number >= synced.source {
                // Consensus will rely on these records, and some may not be synced. We write them again, because after a failed sync
                // the system may count them as synced.
                File::options()
                    .write(true)
                    .open(&path)
                    .and_then(|file| file.write_all_at(&bytes, 0).and_then(|()| file.sync_data()))
                    .map_err(failed)?;
            }
            old_files.push_back((path, last_indexes));
        }
        if replay.end < synced {
            let what = "the end of the write-ahead log is missing".to_owned();
            return Err(Error::Lost { what });
        }
        let end = replay.end;
        let number = end.source + 1;
        let file = create(directory, number).map_err(failed)?;
        let mut wal = Self {
            directory: directory.to_owned(),
            file_bytes_full,
            writes_without_zeros: 0,
            allocated: file.metadata().map_err(failed)?.len(),
            file,
            number,
            length: 0,
            previous: end,
            end_at_open: as_number(end),
            last_indexes: LastIndexes::new(),
            old_files,
            unpurged_files: None,
            tail,
            groups: replay.finish()?,
            buffer: BytesMut::new(),
        };
        wal.begin_file()?;
        Ok(wal)
    }

    /// Whether a directory has a log.
    pub(crate) fn exists(directory: &Path) -> Result<bool, Error> {
        let failed = file_error("look for the write-ahead log in", directory);
        Ok(
            directory.try_exists().map_err(failed)?
                && !files(directory).map_err(failed)?.is_empty(),
        )
    }

    /// The Raft log of each partition that this node has a replica of.
    pub(crate) fn groups(&self) -> &BTreeMap<PartitionId, Saved> {
        &self.groups
    }

    /// Appends writes and syncs them.
    /// Returns how many bytes they took.
    pub(crate) fn append(&mut self, writes: Vec<(PartitionId, Persist)>) -> Result<u64, Error> {
        let mut bytes = std::mem::take(&mut self.buffer);
        self.add_sync_mark(&mut bytes);
        for (partition, persist) in writes {
            self.add(partition, &persist, &mut bytes);
            self.groups.entry(partition).or_default().write(persist);
        }
        self.sync(&bytes)?;

        let length = bytes.len() as u64;
        if bytes.capacity() <= BUFFER_BYTES_KEPT {
            bytes.clear();
            self.buffer = bytes;
        }
        if self.length >= self.file_bytes_full {
            self.next_file()?;
        }
        Ok(length)
    }

    fn add_sync_mark(&self, out: &mut BytesMut) {
        debug_assert!(out.is_empty(), "all before a mark must be synced");
        let mark = Record::SyncMark(self.previous.source, self.previous.position);
        self.encode(&mark, out);
    }

    fn add(&mut self, partition: PartitionId, persist: &Persist, out: &mut BytesMut) {
        let log = persist.log.as_ref();
        if let Some(last) = log.map(|log| log.after + log.entries.len() as u64) {
            let last_index = self.last_indexes.entry(partition).or_default();
            *last_index = last.max(*last_index);
        }
        let record = Record::Write {
            partition,
            hard_state: persist.hard_state,
            log_start: persist.log_start.clone(),
            entries: log.map(|log| (log.after, log.entries.clone())),
        };
        self.encode(&record, out);
    }

    fn encode(&self, record: &Record, out: &mut BytesMut) {
        let start = out.len();
        out.put_bytes(0, HEADER_BYTES);
        codec::encode_into(VERSION, record, out);
        let offset = self.length + start as u64;
        let (header, body) = out.split_at_mut(start + HEADER_BYTES);
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let sum = checksum(self.number, offset, body);
        if let Some(header) = header.last_chunk_mut::<HEADER_BYTES>() {
            let fields = length.to_le_bytes().into_iter().chain(sum.to_le_bytes());
            header
                .iter_mut()
                .zip(fields)
                .for_each(|(to, byte)| *to = byte);
        }
    }

    fn sync(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.write(bytes).map_err(write_error)?;
        if let Err(error) = self.tail.write(self.end()) {
            tracing::warn!(%error, "cannot write the file `tail` of the write-ahead log");
        }
        Ok(())
    }

    /// Syncs only a mark. From then on, damage in the last write cannot pass for a torn write.
    pub(crate) fn seal(&mut self) -> Result<(), Error> {
        let mut bytes = BytesMut::new();
        self.add_sync_mark(&mut bytes);
        self.sync(&bytes)
    }

    /// The end of the log as one number, which rises with each write and each start.
    pub(crate) fn synced_end(&self) -> u64 {
        as_number(self.end())
    }

    /// The end of the newest file.
    fn end(&self) -> Tail {
        Tail {
            source: self.number,
            position: self.length,
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.length)?;
        self.length += bytes.len() as u64;

        if bytes.len() as u64 > SMALL_WRITE_BYTES_MAX {
            self.writes_without_zeros = WRITES_WITHOUT_ZEROS;
        }

        if self.writes_without_zeros > 0 {
            self.writes_without_zeros -= 1;
            self.allocated = self.allocated.max(self.length);
        } else if self.length > self.allocated {
            self.file
                .write_all_at(&[0; PREALLOCATED_BYTES], self.length)?;
            self.allocated = self.length + PREALLOCATED_BYTES as u64;
        }
        self.file.sync_data()
    }

    /// Writes the state of all partitions without their entries, so that older files are needed only for entries.
    fn begin_file(&mut self) -> Result<(), Error> {
        debug_assert_eq!(self.length, 0, "this is the first record of a file");
        let mut bytes = BytesMut::new();
        self.add_sync_mark(&mut bytes);
        for (&partition, saved) in &self.groups {
            let record = Record::Write {
                partition,
                hard_state: Some(saved.hard_state),
                log_start: Some(saved.log_start.clone()),
                entries: None,
            };
            self.encode(&record, &mut bytes);
        }
        self.sync(&bytes)?;
        self.release_files().map_err(write_error)?;
        while self.old_files.len() > 1 && self.rewrite_oldest()? {
            self.release_files().map_err(write_error)?;
        }
        Ok(())
    }

    fn next_file(&mut self) -> Result<(), Error> {
        let path = path(&self.directory, self.number);
        let last_indexes = std::mem::take(&mut self.last_indexes);
        self.old_files.push_back((path, last_indexes));
        self.previous = self.end();
        self.number += 1;
        self.file = create(&self.directory, self.number).map_err(write_error)?;
        self.allocated = self.file.metadata().map_err(write_error)?.len();
        self.length = 0;
        self.begin_file()
    }

    /// Rewrites the logs that still need the oldest file, if they are small or there are too many files. Returns whether it did.
    fn rewrite_oldest(&mut self) -> Result<bool, Error> {
        let partitions = self.logs_in_oldest();
        if self.are_small(&partitions) {
            self.rewrite(&partitions)?;
        } else if self.old_files.len() > OLD_FILES_MAX {
            // Each log is synced separately, so that no sync takes long.
            for partition in partitions {
                self.rewrite(&[partition])?;
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// The logs that still need the oldest file.
    fn logs_in_oldest(&self) -> Vec<PartitionId> {
        let oldest = self.old_files.front().into_iter().flat_map(|(_, it)| it);
        let needed = oldest.filter(|(partition, last)| self.is_needed(partition, **last));
        needed.map(|(partition, _)| *partition).collect()
    }

    /// Takes a short step to replace all files, so that none has bytes of compacted entries. Call it until it returns true.
    pub(crate) fn purge_step(&mut self) -> Result<bool, Error> {
        // A file that was a spare has old bytes behind its records. So these go before the new file begins.
        if let Some(spare) = spares(&self.directory).find(|spare| spare.exists()) {
            fs::remove_file(spare).map_err(write_error)?;
            return Ok(false);
        }

        match self.unpurged_files {
            None => {
                self.unpurged_files = Some(self.old_files.len() + 1);
                self.next_file()?;
            }
            Some(0) => {
                file::sync_directory(&self.directory).map_err(write_error)?;
                self.unpurged_files = None;
                return Ok(true);
            }
            Some(_) => {
                let mut partitions = self.logs_in_oldest();
                while partitions.len() > 1 && !self.are_small(&partitions) {
                    partitions.truncate(partitions.len() / 2);
                }

                self.rewrite(&partitions)?;
                self.seal()?;
                self.release_files().map_err(write_error)?;
            }
        }
        Ok(false)
    }

    /// Whether it costs little to write these logs again.
    fn are_small(&self, partitions: &[PartitionId]) -> bool {
        let bytes = |entry: &Entry| match &entry.payload {
            Payload::Command(command) => command.len() as u64,
            Payload::Noop | Payload::Membership(_) => 0,
        };
        let logs = partitions.iter().filter_map(|it| self.groups.get(it));
        let bytes: u64 = logs.flat_map(|saved| &saved.entries).map(bytes).sum();
        bytes <= self.file_bytes_full / SMALL_LOGS_PER_FILE
    }

    /// Writes some logs again, so that they need no old file.
    fn rewrite(&mut self, partitions: &[PartitionId]) -> Result<(), Error> {
        let mut bytes = BytesMut::new();
        self.add_sync_mark(&mut bytes);
        for &partition in partitions {
            let Some(saved) = self.groups.get(&partition) else {
                continue;
            };
            let log = LogWrite {
                after: saved.log_start.position.index,
                delete_to: 0,
                entries: saved.entries.clone(),
            };
            let persist = Persist {
                log: Some(log),
                ..Persist::default()
            };
            self.add(partition, &persist, &mut bytes);
        }
        self.sync(&bytes)?;
        for (_, last_indexes) in &mut self.old_files {
            last_indexes.retain(|partition, _| !partitions.contains(partition));
        }
        Ok(())
    }

    /// Removes the spare files. If the logs are small, writes them to a new file and removes all others, too.
    pub(crate) fn trim(&mut self) -> Result<(), Error> {
        self.remove_spares().map_err(write_error)?;
        let all: Vec<PartitionId> = self.groups.keys().copied().collect();
        let is_short = self.old_files.is_empty() && self.allocated < self.file_bytes_full;
        if is_short || !self.are_small(&all) {
            return Ok(());
        }
        self.next_file()?;
        self.rewrite(&all)?;
        self.seal()?;
        self.release_files().map_err(write_error)?;
        self.remove_spares().map_err(write_error)
    }

    fn remove_spares(&self) -> io::Result<()> {
        spares(&self.directory).try_for_each(|spare| file::ignore_missing(fs::remove_file(spare)))
    }

    /// Whether a partition's log still contains entries of a file that has its entries up to `last`.
    fn is_needed(&self, partition: &PartitionId, last: LogIndex) -> bool {
        let saved = self.groups.get(partition);
        saved.is_none_or(|saved| saved.log_start.position.index < last)
    }

    /// Removes the oldest files that no log needs. Some of them are kept for reuse.
    fn release_files(&mut self) -> io::Result<()> {
        let is_unused = |(_, last_indexes): &&(PathBuf, LastIndexes)| {
            let mut logs = last_indexes.iter();
            !logs.any(|(partition, last)| self.is_needed(partition, *last))
        };
        let count = self.old_files.iter().take_while(is_unused).count();
        self.unpurged_files = self.unpurged_files.map(|it| it.saturating_sub(count));

        for (path, _) in self.old_files.drain(..count) {
            let spare = spares(&self.directory).find(|spare| !spare.exists());
            match spare.filter(|_| self.unpurged_files.is_none()) {
                Some(spare) => fs::rename(path, spare)?,
                None => fs::remove_file(path)?,
            }
        }
        Ok(())
    }
}

/// A failed write or sync of a log. It does not count as damage: see [`COMMIT`].
fn write_error(cause: io::Error) -> Error {
    engine_error(COMMIT)(fjall::Error::Io(cause))
}

fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number}.log"))
}

fn spares(directory: &Path) -> impl Iterator<Item = PathBuf> {
    SPARES.iter().map(|name| directory.join(name))
}

fn create(directory: &Path, number: u64) -> io::Result<File> {
    let path = path(directory, number);
    if let Some(spare) = spares(directory).find(|spare| spare.exists()) {
        fs::rename(spare, &path)?;
    }

    let file = file::open_or_create(&path)?;
    file::sync_directory(directory)?;
    Ok(file)
}

/// The files, oldest first.
fn files(directory: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    file::numbered(directory, "log")
}

fn checksum(file: u64, offset: u64, body: &[u8]) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(&file.to_le_bytes());
    hash.update(&offset.to_le_bytes());
    hash.update(body);
    hash.digest()
}

/// Rebuilds the logs from the files.
#[derive(Default)]
struct Replay {
    /// The number and length of the last file that was read.
    end: Tail,
    groups: BTreeMap<PartitionId, ReplayedLog>,
}

#[derive(Default)]
struct ReplayedLog {
    hard_state: HardState,
    log_start: LogStart,
    entries: BTreeMap<LogIndex, Entry>,
}

impl Replay {
    /// Reads the next file.
    fn read(&mut self, number: u64, bytes: &[u8]) -> Result<LastIndexes, Error> {
        let (previous, mut offset, mut last_indexes) = (self.end, 0, LastIndexes::new());
        while let Some((record, next)) = record(number, bytes, offset)? {
            offset = next;
            match record {
                // The oldest remaining file has no predecessor to compare with.
                Record::SyncMark(source, position)
                    if previous.source > 0 && previous != (Tail { source, position }) =>
                {
                    let what = "a file of the write-ahead log ends too early";
                    return Err(Error::Corrupt { what });
                }
                Record::SyncMark(..) => {}
                Record::Write {
                    partition,
                    hard_state,
                    log_start,
                    entries,
                } => {
                    let log = self.groups.entry(partition).or_default();
                    log.hard_state = hard_state.unwrap_or(log.hard_state);
                    log.log_start = log_start.unwrap_or_else(|| log.log_start.clone());
                    if let Some((after, entries)) = entries {
                        let last = last_indexes.entry(partition).or_default();
                        *last = (*last).max(after + entries.len() as u64);
                        log.entries.split_off(&(after + 1));
                        log.entries.extend((after + 1..).zip(entries));
                    }
                }
            }
        }

        if has_sync_mark_after(number, bytes, offset) {
            let what = "a record of the write-ahead log is damaged, although it was synced";
            return Err(Error::Corrupt { what });
        }

        self.end = Tail {
            source: number,
            position: offset as u64,
        };
        Ok(last_indexes)
    }

    fn finish(self) -> Result<BTreeMap<PartitionId, Saved>, Error> {
        let groups = self.groups.into_iter();
        let saved = groups.map(|(partition, mut log)| {
            let first = log.log_start.position.index + 1;
            let entries = log.entries.split_off(&first);
            if !entries
                .keys()
                .copied()
                .eq(first..first + entries.len() as u64)
            {
                let what = "the write-ahead log has a gap";
                return Err(Error::Corrupt { what });
            }
            let saved = Saved {
                hard_state: log.hard_state,
                log_start: log.log_start,
                entries: entries.into_values().collect(),
                applied: 0,
            };
            Ok((partition, saved))
        });
        saved.collect()
    }
}

/// Whether a file has a sync mark after this offset. The lengths of the records on the way may be damaged, so this searches for the
/// bytes with which all marks of the file begin. A value that has the same bytes lacks the checksum.
fn has_sync_mark_after(file: u64, bytes: &[u8], offset: usize) -> bool {
    // The last byte is the length of the previous file, which may be gone.
    let mut prefix = codec::encode(VERSION, &Record::SyncMark(file.saturating_sub(1), 0));
    prefix.pop();

    let bodies = bytes.get(offset + HEADER_BYTES..).unwrap_or_default();
    memchr::memmem::find_iter(bodies, &prefix).any(|distance| {
        let start = offset + distance;

        // Otherwise each false match could cost the checksum of a long record.
        let end = bytes.len().min(start + SYNC_MARK_BYTES_MAX);
        let until_end = bytes.get(..end).unwrap_or_default();
        record_body(file, until_end, start).is_some()
    })
}

/// The record at an offset, and the offset of the next one. `None` if the record is incomplete or damaged.
///
/// # Errors
/// The record is intact, but only a later release can read it.
fn record(file: u64, bytes: &[u8], offset: usize) -> Result<Option<(Record, usize)>, Error> {
    let Some(body) = record_body(file, bytes, offset) else {
        return Ok(None);
    };
    let record = codec::decode_stored(VERSION, body).map_err(|cause| Error::Newer {
        what: format!("the write-ahead log was written by a later release of Sterna: {cause}"),
    })?;
    Ok(Some((record, offset + HEADER_BYTES + body.len())))
}

fn record_body(file: u64, bytes: &[u8], offset: usize) -> Option<&[u8]> {
    let (length, rest) = bytes.get(offset..)?.split_first_chunk::<4>()?;
    let (sum, rest) = rest.split_first_chunk::<8>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let body = rest.get(..length)?;
    (u64::from_le_bytes(*sum) == checksum(file, offset as u64, body)).then_some(body)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use fastrand::Rng;
    use sterna_consensus::Position;

    use super::*;
    use crate::tests::{append_entry, partition, seeded_rng};

    const FULL: u64 = 2_000;

    fn open(directory: &Path) -> Result<Wal, Error> {
        Wal::open(directory, FULL)
    }

    fn start_at(index: LogIndex) -> LogStart {
        LogStart {
            position: Position { term: 1, index },
            ..LogStart::default()
        }
    }

    /// A random write that consensus could make next.
    fn write(saved: &Saved, rng: &mut Rng) -> Persist {
        let start = saved.log_start.position.index;
        let last = start + saved.entries.len() as u64;
        let mut persist = Persist::default();
        match rng.u8(0..20) {
            0 => {
                persist.log_start = Some(LogStart::default());
                persist.log = Some(LogWrite::default());
            }
            1..4 => {
                // A snapshot may begin beyond the end of the log.
                let index = rng.u64(start..=last + 2);
                persist.log_start = Some(start_at(index));
                if index > last {
                    persist.log = Some(LogWrite {
                        after: index,
                        delete_to: last,
                        entries: Vec::new(),
                    });
                }
            }
            4 => {
                persist.hard_state = Some(HardState {
                    term: rng.u64(..),
                    ..HardState::default()
                });
            }
            _ => {
                let command = Bytes::from(vec![rng.u8(..); rng.usize(0..200)]);
                let entry = Entry {
                    term: rng.u64(..),
                    payload: Payload::Command(command),
                };
                persist.log = Some(LogWrite {
                    after: rng.u64(start.max(last.saturating_sub(3))..=last),
                    delete_to: last,
                    entries: vec![entry; rng.usize(0..4)],
                });
            }
        }
        persist
    }

    #[test]
    fn preallocation_pauses_after_a_large_write() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        let mut has_zeros_after = |bytes: u64| {
            wal.write(&vec![1; usize::try_from(bytes).unwrap()])
                .unwrap();
            wal.file.metadata().unwrap().len() > wal.length
        };

        // These use up the zeros that the file began with.
        for _ in 0..=PREALLOCATED_BYTES as u64 / SMALL_WRITE_BYTES_MAX {
            has_zeros_after(SMALL_WRITE_BYTES_MAX + 1);
        }

        for _ in 1..WRITES_WITHOUT_ZEROS {
            assert!(!has_zeros_after(SMALL_WRITE_BYTES_MAX));
        }
        assert!(has_zeros_after(SMALL_WRITE_BYTES_MAX));
    }

    #[test]
    fn what_was_written_is_found_again() {
        let mut rng = seeded_rng();
        for _ in 0..10 {
            let directory = tempfile::tempdir().unwrap();
            let mut wal = open(directory.path()).unwrap();
            let mut groups: BTreeMap<PartitionId, Saved> = BTreeMap::new();
            for _ in 0..600 {
                // Partition 0 is written rarely, so its entries keep old files in use.
                let index = if rng.u8(0..50) == 0 { 0 } else { rng.u16(1..4) };
                let partition = partition(index);
                let saved = groups.entry(partition).or_default();
                let persist = write(saved, &mut rng);
                saved.write(persist.clone());
                wal.append(vec![(partition, persist)]).unwrap();
                if rng.u8(0..20) == 0 {
                    wal.trim().unwrap();
                }
                if rng.u8(0..20) == 0 {
                    drop(wal);
                    wal = open(directory.path()).unwrap();
                    assert_eq!(*wal.groups(), groups);
                }
            }
            assert!(
                wal.old_files.len() <= OLD_FILES_MAX,
                "{}",
                wal.old_files.len()
            );
        }
    }

    #[test]
    fn a_purge_leaves_no_compacted_entry_in_any_file_while_writes_go_on() {
        const SECRET: &[u8] = b"a deleted value";
        let mut rng = seeded_rng();
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        let mut write_other = |wal: &mut Wal| {
            let partition = partition(rng.u16(1..4));
            let saved = wal.groups.get(&partition).cloned().unwrap_or_default();
            wal.append(vec![(partition, write(&saved, &mut rng))])
                .unwrap();
        };
        let has_secret = || {
            let mut files = fs::read_dir(directory.path()).unwrap();
            files.any(|it| {
                let bytes = fs::read(it.unwrap().path()).unwrap();
                bytes.windows(SECRET.len()).any(|it| it == SECRET)
            })
        };

        for index in 0..200 {
            let mut persist = append_entry(index, 0);
            persist.log.as_mut().unwrap().entries[0].payload = Payload::Command(SECRET.into());
            persist.log_start = Some(start_at(index));
            wal.append(vec![(partition(0), persist)]).unwrap();
            write_other(&mut wal);
        }
        let compaction = Persist {
            log_start: Some(start_at(200)),
            ..Persist::default()
        };
        wal.append(vec![(partition(0), compaction)]).unwrap();
        assert!(has_secret());

        while !wal.purge_step().unwrap() {
            write_other(&mut wal);
        }
        assert!(!has_secret());

        let groups = wal.groups().clone();
        drop(wal);
        assert_eq!(*open(directory.path()).unwrap().groups(), groups);
    }

    fn append(wal: &mut Wal, count: usize) {
        let partition = partition(0);
        for _ in 0..count {
            let saved = wal.groups.get(&partition);
            let persist = append_entry(saved.map_or(0, |it| it.entries.len() as u64), 100);
            wal.append(vec![(partition, persist)]).unwrap();
        }
    }

    /// An idle partition needs the oldest file. That must neither pin all files, nor cause the logs of other partitions to be rewritten.
    #[test]
    fn only_the_log_of_an_idle_partition_is_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        append(&mut wal, 1);
        let busy = partition(1);
        let mut written = 0;
        for index in 0..400 {
            let (number, before) = (wal.number, wal.length);
            // The log has ten entries.
            let mut persist = append_entry(index, 200);
            persist.log_start = Some(start_at(index.saturating_sub(10)));
            wal.append(vec![(busy, persist)]).unwrap();
            assert!(wal.old_files.len() <= 3, "{}", wal.old_files.len());
            written += if wal.number == number {
                wal.length - before
            } else {
                wal.length
            };
        }
        assert!(wal.number > 2 * OLD_FILES_MAX as u64, "{}", wal.number);
        assert!(written < 400 * 400, "{written}");
    }

    #[test]
    fn a_large_write_gets_no_zeros_and_a_seal_changes_no_log() {
        let directory = tempfile::tempdir().unwrap();
        for index in 0..3 {
            let mut wal = open(directory.path()).unwrap();
            wal.file_bytes_full = FILE_BYTES_FULL;
            let entries = wal.groups.values().map(|it| it.entries.len() as u64);
            assert_eq!(entries.sum::<u64>(), index);

            let large = append_entry(index, 2 * PREALLOCATED_BYTES);
            wal.append(vec![(partition(0), large)]).unwrap();
            assert_eq!(wal.file.metadata().unwrap().len(), wal.length);
            wal.seal().unwrap();
        }
    }

    #[test]
    fn small_logs_occupy_little_space() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        append(&mut wal, 100);
        assert!(wal.old_files.len() > 3);
        let partition = *wal.groups.keys().next().unwrap();
        let compaction = Persist {
            log_start: Some(start_at(99)),
            ..Persist::default()
        };
        wal.append(vec![(partition, compaction)]).unwrap();
        let saved = wal.groups[&partition].clone();
        wal.trim().unwrap();
        assert!(wal.old_files.is_empty());
        // The file, and `tail`.
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
        drop(wal);
        let wal = open(directory.path()).unwrap();
        assert_eq!(wal.groups.values().next(), Some(&saved));
    }

    fn overwrite(directory: &Path, number: u64, at: u64, bytes: &[u8]) {
        let file = File::options().write(true).open(path(directory, number));
        file.unwrap().write_all_at(bytes, at).unwrap();
    }

    /// Overwrites a byte of a file, and opens the log again.
    fn damage(directory: &Path, number: u64, at: u64) -> Result<Wal, Error> {
        overwrite(directory, number, at, &[0xff]);
        open(directory)
    }

    /// The file `tail` is not synced, so a power failure may take it back to any earlier write.
    #[test]
    fn a_flipped_bit_before_a_later_sync_is_damage_without_the_tail() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        append(&mut wal, 3);
        let length = usize::try_from(wal.length).unwrap();
        wal.seal().unwrap();

        let mut bytes = fs::read(path(directory.path(), 1)).unwrap();
        bytes.truncate(length + 100);
        for bit in 0..8 * length {
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = Replay::default().read(1, &bytes);
            assert!(matches!(read, Err(Error::Corrupt { .. })), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }

        drop(wal);
        fs::remove_file(directory.path().join("tail")).unwrap();
        let corrupt = damage(directory.path(), 1, 200).err();
        assert!(matches!(corrupt, Some(Error::Corrupt { .. })));
    }

    /// The pages of one write reach the disk in any order.
    #[test]
    fn a_hole_in_the_last_write_is_no_damage() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = Wal::open(directory.path(), FILE_BYTES_FULL).unwrap();
        append(&mut wal, 3);
        let synced = usize::try_from(wal.length).unwrap();

        // This command is a copy of the file, with all its marks.
        let file = fs::read(path(directory.path(), 1)).unwrap();
        let mut copy = append_entry(0, 0);
        copy.log.as_mut().unwrap().entries[0].payload =
            Payload::Command(file[..synced].to_vec().into());
        let writes = vec![(partition(1), append_entry(0, 50)), (partition(2), copy)];
        wal.append(writes).unwrap();

        let length = usize::try_from(wal.length).unwrap();
        let whole = fs::read(path(directory.path(), 1)).unwrap();
        for hole in synced..length - 16 {
            let mut torn = whole[..length].to_vec();
            torn[hole..hole + 16].fill(0);

            let mut replay = Replay::default();
            replay.read(1, &torn).unwrap();
            assert_eq!(replay.finish().unwrap()[&partition(0)].entries.len(), 3);
        }
    }

    #[test]
    fn damage_is_never_taken_for_the_end() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        append(&mut wal, 30);
        let (last, length) = (wal.number, wal.length);
        drop(wal);
        assert!(last > 1);
        let lost = damage(directory.path(), last, length - 1).err();
        assert!(matches!(lost, Some(Error::Lost { .. })), "{lost:?}");
        let directory = tempfile::tempdir().unwrap();
        append(&mut open(directory.path()).unwrap(), 30);
        let corrupt = damage(directory.path(), 1, 600).err();
        assert!(
            matches!(corrupt, Some(Error::Corrupt { .. })),
            "{corrupt:?}"
        );
    }

    #[test]
    fn a_record_that_was_written_in_part_is_left_out() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        append(&mut wal, 3);
        let groups = wal.groups.clone();
        let (number, length) = (wal.number, wal.length);
        drop(wal);
        overwrite(directory.path(), number, length, &[9; 100]);
        let mut wal = open(directory.path()).unwrap();
        assert_eq!(*wal.groups(), groups);
        append(&mut wal, 3);
        let groups = wal.groups.clone();
        drop(wal);
        assert_eq!(*open(directory.path()).unwrap().groups(), groups);
    }

    #[test]
    fn a_record_of_a_later_release_is_not_the_end() {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path()).unwrap();
        append(&mut wal, 3);
        // An unknown version, and an unknown kind of record.
        for body in [[VERSION + 1, 0], [VERSION, 77]] {
            let mut record = BytesMut::new();
            record.put_u32_le(2);
            record.put_u64_le(checksum(wal.number, wal.length, &body));
            record.extend(body);
            wal.file.write_all_at(&record, wal.length).unwrap();
            let newer = open(directory.path()).err();
            assert!(matches!(newer, Some(Error::Newer { .. })), "{newer:?}");
        }
    }
}
