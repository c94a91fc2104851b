//! The files of the Raft archives: one for each segment, with a checksum and the entries.
//!
//! They are not synced. One that a power failure has damaged costs a copy of the partition, but no data.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use sterna_consensus::{LogIndex, LogSegment, Position};
use sterna_core::{ArchiveOp, KeyspaceId, PartitionId, SegmentId, codec};
use xxhash_rust::xxh3::Xxh3;

use crate::disk::{DiskCall, Error, file, file_error, watched};
use crate::threads::Disposal;

/// The version of the encoding.
const VERSION: u8 = 1;
const EXTENSION: &str = ".segment";

pub(crate) struct ArchiveFiles {
    directory: PathBuf,
}

impl ArchiveFiles {
    pub(crate) fn new(data: &Path) -> Self {
        Self {
            directory: Self::directory_in(&data.join(file::STORE)),
        }
    }

    pub(crate) fn directory_in(store: &Path) -> PathBuf {
        store.join("archive")
    }

    /// All segments, in order.
    pub(crate) fn list(&self) -> Result<Vec<SegmentId>, Error> {
        if !file::exists(&self.directory)? {
            return Ok(Vec::new());
        }

        let failed = file_error("list", &self.directory);
        let mut segments = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            segments.extend(name.to_str().and_then(parse_name));
        }

        segments.sort_unstable();
        Ok(segments)
    }

    /// Makes the deletions so far outlast a power failure.
    pub(crate) fn sync(&self) -> io::Result<()> {
        file::ignore_missing(watched(DiskCall::Background, || {
            file::sync_directory(&self.directory)
        }))
    }

    pub(crate) fn change(&self, ops: Vec<ArchiveOp>, disposal: &Disposal) {
        for op in ops {
            match op {
                ArchiveOp::Add(id, segment) => {
                    if let Err(error) = self.write(id, &segment) {
                        tracing::warn!(%error, file = name(id), "cannot keep log entries: a replica that lacks them will copy its partition");
                    }
                }
                // There may be thousands, and a checkpoint must not wait for them. Only the last one, at a stop, does.
                ArchiveOp::Delete(id) => disposal.add(Deletion(self.path(id))),
                ArchiveOp::Purge(partition, index) => {
                    // The last stage of the purge waits for any file that stays.
                    if let Err(error) = self.purge(partition, index) {
                        tracing::warn!(%error, "cannot delete old log entries for a purge");
                    }
                }
            }
        }
    }

    fn purge(&self, partition: PartitionId, index: LogIndex) -> Result<(), Error> {
        let segments = self.list()?.into_iter();
        for id in segments.filter(|it| it.begins_by(partition, index)) {
            file::remove(&self.directory, &name(id))?;
        }

        self.sync().map_err(file_error("sync", &self.directory))
    }

    fn write(&self, id: SegmentId, segment: &LogSegment) -> io::Result<()> {
        let mut content = codec::encode(VERSION, segment);
        content.extend(checksum(id, &content));

        if !self.directory.try_exists()? {
            fs::create_dir(&self.directory)?;
        }
        fs::write(self.path(id), content)
    }

    /// Logs why a segment cannot be read.
    pub(crate) fn read(&self, id: SegmentId) -> Option<LogSegment> {
        let segment = self.try_read(id).inspect_err(|error| {
            tracing::warn!(%error, file = name(id), "cannot read kept log entries: a replica that lacks them will copy its partition");
        });
        segment.ok()
    }

    fn try_read(&self, id: SegmentId) -> io::Result<LogSegment> {
        let content = watched(DiskCall::Read, || fs::read(self.path(id)))?;
        let (encoded, _) = content
            .split_last_chunk()
            .filter(|(encoded, sum)| **sum == checksum(id, encoded))
            .ok_or_else(|| io::Error::other("the checksum is wrong"))?;

        codec::decode_stored(VERSION, encoded).map_err(io::Error::other)
    }

    fn path(&self, id: SegmentId) -> PathBuf {
        self.directory.join(name(id))
    }
}

/// Deletes a file when it is dropped.
struct Deletion(PathBuf);

impl Drop for Deletion {
    fn drop(&mut self) {
        if let Err(error) = file::ignore_missing(fs::remove_file(&self.0)) {
            tracing::warn!(%error, file = %crate::real_path(&self.0).display(), "cannot delete old log entries");
        }
    }
}

fn name(id: SegmentId) -> String {
    let SegmentId {
        partition,
        after,
        last,
        bytes,
    } = id;
    format!(
        "{}-{}-{after}-{}-{}-{bytes}{EXTENSION}",
        partition.keyspace.0, partition.index, last.index, last.term
    )
}

fn parse_name(name: &str) -> Option<SegmentId> {
    let fields = name.strip_suffix(EXTENSION)?.split('-');
    let numbers: Vec<u64> = fields.map(|it| it.parse().ok()).collect::<Option<_>>()?;
    let [keyspace, partition, after, index, term, bytes] = numbers.try_into().ok()?;

    let partition = PartitionId {
        keyspace: KeyspaceId(keyspace.try_into().ok()?),
        index: partition.try_into().ok()?,
    };
    Some(SegmentId {
        partition,
        after,
        last: Position { term, index },
        bytes,
    })
}

/// It covers the name, so that the entries never pass for others.
fn checksum(id: SegmentId, encoded: &[u8]) -> [u8; 8] {
    let mut hash = Xxh3::new();
    hash.update(name(id).as_bytes());
    hash.update(encoded);
    hash.digest().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{append_entry, partition};

    #[test]
    fn only_a_whole_segment_under_its_own_name_is_read() {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir(data.path().join(file::STORE)).unwrap();
        let files = ArchiveFiles::new(data.path());

        let segment = LogSegment {
            prev: Position { term: 1, index: 9 },
            entries: append_entry(9, 100).log.unwrap().entries,
        };
        let id = SegmentId {
            partition: partition(3),
            after: 9,
            last: segment.last(),
            bytes: 100,
        };
        files.change(
            vec![ArchiveOp::Add(id, segment.clone())],
            &Disposal::default(),
        );
        assert_eq!(files.list().unwrap(), [id]);
        assert_eq!(files.read(id), Some(segment));

        let other = SegmentId {
            partition: partition(4),
            ..id
        };
        let content = fs::read(files.path(id)).unwrap();
        fs::write(files.path(other), &content).unwrap();
        assert_eq!(files.read(other), None);

        for length in 0..content.len() {
            fs::write(files.path(id), &content[..length]).unwrap();
            assert_eq!(files.read(id), None);
        }

        files.change(vec![ArchiveOp::Delete(id)], &Disposal::default());
        assert_eq!(files.list().unwrap(), [other]);

        // A purge takes only a segment of its partition that has one of its entries.
        for (number, index, rest) in [(3, 10, 1), (4, 9, 1), (4, 10, 0)] {
            let purge = ArchiveOp::Purge(partition(number), index);
            files.change(vec![purge], &Disposal::default());
            assert_eq!(files.list().unwrap().len(), rest);
        }
    }
}
