//! Locks the data directory of a node. Nothing in it is read or changed without the lock.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use sterna_core::Duration;

use super::disk_calls::{DiskCall, watched};
use super::error::{Error, file_error};
use super::file::{STORE, open_or_create};
use super::permissions::make_private;
use super::real_path::OPEN_FILES;
use super::reserve;

/// The file that is locked. It is empty.
const NAME: &str = "lock";
/// A node that has stopped in this process may still keep its database open for a moment.
const CLOSED_WITHIN: Duration = Duration::from_millis(500);

/// A locked data directory. It is unlocked when the last copy of this value is dropped.
#[derive(Clone, Debug)]
pub struct DataDir {
    path: PathBuf,
    directory: Arc<File>,
    _lock: Arc<File>,
}

impl DataDir {
    /// Locks a directory, releases its reserve, and takes the access to its data from other users. Creates it if it does not exist.
    ///
    /// # Errors
    /// Another process uses it, or the system refuses.
    pub fn lock(path: &Path) -> Result<Self, Error> {
        let failed = file_error("lock the data directory", path);
        fs::create_dir_all(path).map_err(failed)?;
        let lock = open_or_create(&path.join(NAME)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(Error::InUse),
            Err(TryLockError::Error(cause)) => return Err(failed(cause)),
        }

        // This comes before the first write. A disk that is not full does without it.
        if let Err(error) = reserve::release(path) {
            tracing::warn!(
                "cannot delete the file `reserve` in {}: {error}",
                path.display()
            );
        }

        // The data must open even if its files belong to another user, or its file system has no modes.
        if let Err(error) = make_private(path) {
            tracing::warn!(
                "other users may be able to read the data in {}: {error}. Run `chmod -R go=` on it as its owner",
                path.display()
            );
        }

        Ok(Self {
            path: path.to_owned(),
            directory: Arc::new(File::open(path).map_err(failed)?),
            _lock: Arc::new(lock),
        })
    }

    /// Makes [`Self::path`] independent of later mounts, if the system can do that. Otherwise the node would overwrite the files on a
    /// volume that is mounted too late. This takes a file descriptor for good, because other threads keep copies of the path.
    #[must_use]
    pub fn pinned(mut self) -> Self {
        let link = Path::new(OPEN_FILES).join(self.directory.as_raw_fd().to_string());
        if link.join(NAME).exists() {
            Box::leak(Box::new(Arc::clone(&self.directory)));
            self.path = link;
        }
        self
    }

    /// Whether the path with which it was locked now leads elsewhere; blocks.
    pub fn is_replaced_at(&self, path: &Path) -> bool {
        let read = || (self.directory.metadata(), fs::metadata(path));
        match watched(DiskCall::Background, read) {
            (Ok(own), Ok(found)) => (own.dev(), own.ino()) != (found.dev(), found.ino()),
            (_, Err(error)) => error.kind() == ErrorKind::NotFound,
            (Err(_), Ok(_)) => false,
        }
    }

    /// Its path. Messages show the [`real_path`](crate::real_path()) of that.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Checks that no process has the database open. Builds that predate [`DataDir`] lock only the database.
pub(crate) fn check_database(data: &Path) -> Result<(), Error> {
    let mut waited = Duration::ZERO;
    loop {
        // A missing or unreadable file is found when the database is opened.
        let lock = File::options()
            .write(true)
            .open(data.join(STORE).join("lock"));
        if !lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock))) {
            return Ok(());
        }
        if waited >= CLOSED_WITHIN {
            return Err(Error::InUse);
        }
        let pause = CLOSED_WITHIN / 10;
        thread::park_timeout(pause);
        waited += pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::real_path::real_path;

    #[test]
    fn a_directory_has_one_user() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("new");
        let first = DataDir::lock(&data).unwrap();
        let copy = first.clone();
        drop(first);
        assert!(matches!(DataDir::lock(&data), Err(Error::InUse)));
        drop(copy);
        DataDir::lock(&data).unwrap();
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_pinned_directory_keeps_its_writes_when_another_takes_its_place() {
        let parent = tempfile::tempdir().unwrap();
        let [path, hidden] =
            ["data", "hidden"].map(|it| parent.path().canonicalize().unwrap().join(it));
        let data = DataDir::lock(&path).unwrap().pinned();
        assert!(!data.is_replaced_at(&path));
        assert_eq!(real_path(&data.path().join("a/b")), path.join("a/b"));

        fs::rename(&path, &hidden).unwrap();
        fs::create_dir(&path).unwrap();
        fs::write(data.path().join("new"), "").unwrap();
        assert!(data.is_replaced_at(&path) && hidden.join("new").exists());
    }

    #[test]
    fn an_open_database_is_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        check_database(data).unwrap();
        fs::create_dir(data.join(STORE)).unwrap();
        let lock = File::create(data.join(STORE).join("lock")).unwrap();
        lock.try_lock().unwrap();
        assert!(matches!(check_database(data), Err(Error::InUse)));
        drop(lock);
        check_database(data).unwrap();
    }
}
