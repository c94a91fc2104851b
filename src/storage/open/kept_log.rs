//! Keeps the write-ahead log when a damaged database is set aside. With the log, the node keeps its disk id and its votes, and stays a
//! member of its Raft groups.
//!
//! The log moves to a directory beside the stores, and both the old and the new store get a symbolic link to it. A copy would not do:
//! an operator may move the old store back, and a replica on an old copy of its log forgets what it has acknowledged.
//!
//! The process may end at any step. If the store then has its link, the next start keeps the log again. Otherwise it begins with a new
//! disk id, as if the log were damaged. That costs the groups a voter, but is always safe.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use sterna_core::NodeId;
use sterna_core::node::DiskId;

use crate::disk::{DataState, Error, STORE, file, file_error};
use crate::raft_log::{ArchiveFiles, FILE_BYTES_FULL, LOG_DIRECTORY, Wal};

/// The file in the log's directory that says whose log it is. The database says that, too, but may be unreadable.
const OWNER: &str = "owner";
/// How the directory of a kept log is named. The disk id follows.
pub(super) const NAME_PREFIX: &str = "raft-log-";

/// An intact log that has left its store.
#[derive(Clone, Debug)]
pub(super) struct KeptLog {
    pub(super) disk: DiskId,
    /// The name of its directory in the data directory.
    name: String,
}

impl KeptLog {
    /// Moves the log out of the store. `None` if it is damaged, or not known to be this node's.
    pub(super) fn take(data: &Path, node: NodeId) -> Result<Option<Self>, Error> {
        let inside = log_path(data);
        let Some(disk) = read_owner(data, node)? else {
            return Ok(None);
        };
        if !is_intact(&inside)? {
            return Ok(None);
        }

        // The log has outlived a store before. Its disk may have taken another id since, so only the link has its name.
        if inside.is_symlink() {
            let target = fs::read_link(&inside).map_err(file_error("read the link", &inside))?;
            let name = target
                .file_name()
                .map(|it| it.to_string_lossy().into_owned());
            return Ok(name.map(|name| Self { disk, name }));
        }

        let kept = Self {
            disk,
            name: format!("{NAME_PREFIX}{:08x}", disk.0),
        };

        // The link comes first, because some file systems have none. The log then stays in its store.
        let link = inside.with_extension("link");
        let linked = file::ignore_missing(fs::remove_file(&link)).and_then(|()| kept.link(&link));
        let moved = linked.and_then(|()| fs::rename(&inside, data.join(&kept.name)));
        if let Err(error) = moved {
            tracing::warn!(%error, "cannot move the Raft log out of the damaged store");
            return Ok(None);
        }

        fs::rename(&link, &inside)
            .and_then(|()| file::sync_directory(data))
            .and_then(|()| file::sync_directory(&data.join(STORE)))
            .map_err(file_error("link to the Raft log in", &inside))?;
        Ok(Some(kept))
    }

    /// Makes it the log of the new store, which also gets the archive of the store that is now at `aside`.
    pub(super) fn attach(&self, data: &Path, aside: &Path) -> Result<(), Error> {
        let store = data.join(STORE);
        let archive = ArchiveFiles::directory_in(&store);

        self.link(&log_path(data))
            .and_then(|()| {
                file::ignore_missing(fs::rename(ArchiveFiles::directory_in(aside), archive))
            })
            .and_then(|()| file::sync_directory(&store))
            .map_err(file_error("link to the Raft log in", &store))
    }

    /// The link is relative, so that it holds wherever the data directory is mounted, and whatever the store is called.
    fn link(&self, path: &Path) -> io::Result<()> {
        symlink(Path::new("..").join(&self.name), path)
    }
}

/// The log's directory, or the link to it.
pub(super) fn log_path(data: &Path) -> PathBuf {
    data.join(STORE).join(LOG_DIRECTORY)
}

/// Notes whose log this is, unless that is already noted.
pub(super) fn write_owner(data: &Path, node: NodeId, disk: DiskId) -> Result<(), Error> {
    if read_owner(data, node)? == Some(disk) {
        return Ok(());
    }

    let log = log_path(data);
    let content = [node.0.to_be_bytes(), disk.0.to_be_bytes()].concat();
    file::replace(&log, OWNER, &file::with_checksum(&content))
        .map_err(file_error("write", &log.join(OWNER)))
}

/// Makes sure that the log is never kept, because it has lost entries in a way that it does not show itself.
pub(super) fn disown(data: &Path) -> Result<(), Error> {
    let log = log_path(data);
    file::remove(&log, OWNER)?;
    file::sync_directory(&log).map_err(file_error("sync the directory", &log))
}

fn read_owner(data: &Path, node: NodeId) -> Result<Option<DiskId>, Error> {
    let stored = file::read(&log_path(data), OWNER)?.unwrap_or_default();
    let content = file::verified(&stored).unwrap_or_default();

    let disk = content.strip_prefix(&node.0.to_be_bytes());
    let disk = disk.and_then(|bytes| bytes.try_into().ok());
    Ok(disk.map(|bytes| DiskId(u32::from_be_bytes(bytes))))
}

fn is_intact(log: &Path) -> Result<bool, Error> {
    if !Wal::exists(log)? {
        return Ok(false);
    }

    match Wal::open(log, FILE_BYTES_FULL) {
        Ok(_) => Ok(true),
        Err(error) if error.data_state() == DataState::Intact => Err(error),
        Err(_) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use sterna_consensus::{Entry, HardState, LogStart, Payload, Persist, Position, ReplicaId};
    use sterna_core::node::{Applier, StoreOp};
    use sterna_core::{ColumnFamily, Disk as _, Memory, Read as _, Span};
    use tempfile::TempDir;

    use super::*;
    use crate::WhenDamaged::{Replace, StartEmpty};
    use crate::open::files::StoreFiles;
    use crate::tests::{OWN, append_entry, new_store, open};

    /// A store whose first partition has voted, and has a log with the entries 2 and 3. Its state has applied so many.
    fn store_with_log(applied: usize) -> TempDir {
        let directory = new_store();
        let mut files = open(directory.path(), Replace).unwrap();

        let compaction = Persist {
            hard_state: Some(HardState {
                term: 1,
                voted_for: Some(ReplicaId(7)),
                ..HardState::default()
            }),
            log_start: Some(LogStart {
                position: Position { term: 1, index: 1 },
                ..LogStart::default()
            }),
            ..Persist::default()
        };
        let writes = (0..3)
            .map(|after| append_entry(after, 9))
            .chain([compaction]);
        files
            .wal
            .append(writes.map(|it| (OWN[0], it)).collect())
            .unwrap();

        let mut state = Memory::default();
        let (mut applier, _) = Applier::open(16, &OWN, &state).unwrap();
        let payload = Payload::Noop;
        let entries = vec![Entry { term: 1, payload }; applied];
        applier
            .stage(vec![StoreOp::Apply(OWN[0], 1, entries)], &mut state)
            .unwrap();

        let mut rows = Vec::new();
        let mut add = |name: &[u8], value: &bytes::Bytes| {
            rows.push((ColumnFamily::Meta, (name.into(), Some(value[..].into()))));
            std::ops::ControlFlow::Continue(())
        };
        state
            .range(ColumnFamily::Meta, &Span::prefix(&[]), &mut add)
            .unwrap();
        files.engine.commit(rows, files.identity.tail()).unwrap();
        directory
    }

    fn damage_database(data: &Path) -> StoreFiles {
        fs::write(data.join("store/version"), "nonsense").unwrap();
        open(data, Replace).unwrap()
    }

    #[test]
    fn an_intact_log_outlives_its_databases() {
        let directory = store_with_log(3);
        let data = directory.path();
        let before = open(data, Replace).unwrap();
        let (disk, log) = (before.disk(), before.log(OWN[0]));
        assert_eq!(before.applied_index(OWN[0]).unwrap(), 3);
        drop(before);

        fs::create_dir(data.join("store/archive")).unwrap();
        fs::write(data.join("store/archive/7-0-0-1-1-9.segment"), "").unwrap();

        for _ in 0..2 {
            drop(damage_database(data));
            let after = open(data, Replace).unwrap();
            assert_eq!((after.disk(), after.log(OWN[0])), (disk, log.clone()));
            assert_eq!(after.segments().len(), 1);
            assert_eq!(after.applied_index(OWN[0]).unwrap(), 0);
        }
    }

    #[test]
    fn a_kept_log_outlives_a_new_disk_id() {
        let directory = store_with_log(3);
        let data = directory.path();
        let mut before = damage_database(data);
        let (old_disk, log) = (before.disk(), before.log(OWN[0]));

        before.take_new_disk_id(data).unwrap();
        let disk = before.disk();
        assert_ne!(disk, old_disk);
        drop(before);
        assert_eq!(open(data, Replace).unwrap().disk(), disk);

        let after = damage_database(data);
        assert_eq!((after.disk(), after.log(OWN[0])), (disk, log));
    }

    /// Just after an upgrade, only an operator can have the store of the earlier build set aside.
    #[test]
    fn starting_empty_keeps_a_log_that_other_replicas_may_need() {
        for has_other_replicas in [false, true] {
            let directory = store_with_log(3);
            let data = directory.path();
            let disk = open(data, Replace).unwrap().disk();

            fs::write(data.join("store/release"), "0.5.0-1").unwrap();
            fs::write(data.join("store/version"), "nonsense").unwrap();
            open(data, Replace).unwrap_err();

            let files = open(data, StartEmpty { has_other_replicas }).unwrap();
            assert_eq!(files.disk() == disk, has_other_replicas);
            assert_eq!(files.log(OWN[0]).is_some(), has_other_replicas);
        }
    }

    #[test]
    fn a_store_that_is_moved_back_has_the_later_entries() {
        let directory = store_with_log(3);
        let data = directory.path();
        fs::write(data.join("damage"), "damaged\nby mistake\n").unwrap();

        // The new store gets more batches than the old one had.
        let mut files = open(data, Replace).unwrap();
        files
            .wal
            .append(vec![(OWN[0], append_entry(3, 9))])
            .unwrap();
        files.identity.number = 100;
        files
            .engine
            .commit([files.identity.change()], files.identity.tail())
            .unwrap();
        drop(files);

        fs::remove_dir_all(data.join("store")).unwrap();
        fs::rename(data.join("store.damaged-1"), data.join("store")).unwrap();
        let files = open(data, Replace).unwrap();
        assert_eq!(files.applied_index(OWN[0]).unwrap(), 3);
        assert_eq!(files.log(OWN[0]).unwrap().entries.len(), 3);
    }

    #[test]
    fn a_log_that_is_damaged_or_of_unknown_origin_is_not_kept() {
        for name in ["2.log", OWNER] {
            let directory = store_with_log(3);
            let data = directory.path();
            let disk = open(data, Replace).unwrap().disk();

            fs::write(log_path(data).join(name), "nonsense").unwrap();
            let files = damage_database(data);
            assert!(
                files.disk() != disk && files.log(OWN[0]).is_none(),
                "{name}"
            );
        }
    }

    #[test]
    fn a_log_that_ends_before_the_state_is_not_kept() {
        let directory = store_with_log(4);
        let disk = read_owner(directory.path(), NodeId(1)).unwrap().unwrap();

        let files = open(directory.path(), Replace).unwrap();
        assert!(files.disk() != disk && files.log(OWN[0]).is_none());
    }

    #[test]
    fn a_log_is_kept_after_damage_in_the_journal_but_not_with_an_old_copy_of_the_store() {
        for is_old_copy in [false, true] {
            let directory = store_with_log(3);
            let data = directory.path();
            let mut files = open(data, Replace).unwrap();
            let disk = files.disk();

            let journal = data.join("store/0.jnl");
            let before = fs::read(&journal).unwrap();
            files.identity.number += 1;
            let batch = [files.identity.change()];
            files.engine.commit(batch, files.identity.tail()).unwrap();
            drop(files);

            let mut damaged = fs::read(&journal).unwrap();
            damaged[before.len()] ^= 1;
            fs::write(&journal, if is_old_copy { before } else { damaged }).unwrap();
            assert_eq!(open(data, Replace).unwrap().disk() != disk, is_old_copy);
        }
    }
}
