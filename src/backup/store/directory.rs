//! Backups in a directory. Each is written to a folder with the ending `.unfinished`, which is renamed at the end.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use sterna_command::{CommandError, Result};

use super::names::is_name;
use super::{NewFile, Store};

const UNFINISHED: &str = ".unfinished";
/// Bytes of a file, after which the next one begins.
const FILE_BYTES: usize = 64 << 20;
/// A file is synced whenever it has grown by this much. One large sync would stall a node on the same disk.
const SYNC_BYTES: usize = 1 << 20;

/// Only their owner may open the folders and files that this store creates.
pub(super) struct Directory(pub(super) PathBuf);

struct SyncedFile {
    file: File,
    bytes: usize,
}

impl Store for Directory {
    fn root(&self) -> &Path {
        &self.0
    }

    fn has_renames(&self) -> bool {
        true
    }

    fn lock(&self) -> Result<Option<File>> {
        let dir = &self.0;
        let open = || {
            create_folder(dir)?;
            let mut options = File::options();
            let options = options.write(true).create(true).truncate(false);
            options.open(dir.join(".lock"))
        };
        let file = open().map_err(CommandError::file("create", dir))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Err(CommandError::Stopped(format!(
                "another backup to {} is running",
                dir.display()
            ))),
            Err(TryLockError::Error(error)) => Err(CommandError::file("lock", dir)(error)),
        }
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(self.0.join(folder))?;
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn open(&self, file: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(File::open(self.0.join(file))?))
    }

    fn begin(&self, name: &str) -> io::Result<Option<String>> {
        // The caller has the lock, so nobody will finish these.
        for folder in self.list("")? {
            if folder.strip_suffix(UNFINISHED).is_some_and(is_name) {
                fs::remove_dir_all(self.0.join(folder))?;
            }
        }
        let folder = format!("{name}{UNFINISHED}");
        create_folder(&self.0.join(&folder))?;
        Ok(Some(folder))
    }

    fn create(&self, file: &str) -> io::Result<Box<dyn NewFile>> {
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(self.0.join(file))?;
        Ok(Box::new(SyncedFile { file, bytes: 0 }))
    }

    fn finish(&self, name: &str) -> io::Result<()> {
        let folder = self.0.join(format!("{name}{UNFINISHED}"));
        File::open(&folder)?.sync_all()?;
        fs::rename(folder, self.0.join(name))?;
        File::open(&self.0)?.sync_all()
    }

    fn put(&self, file: &str, bytes: &[u8]) -> io::Result<()> {
        let (path, unfinished) = (self.0.join(file), format!("{file}{UNFINISHED}"));
        let folder = path.parent().unwrap_or(&self.0);
        create_folder(folder)?;
        let mut draft = self.create(&unfinished)?;
        draft.write_all(bytes)?;
        draft.close()?;
        fs::rename(self.0.join(unfinished), &path)?;
        File::open(folder)?.sync_all()
    }

    fn delete_file(&self, file: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(file))
    }

    fn delete_folder(&self, folder: &str) -> io::Result<()> {
        if !is_name(folder) {
            return fs::remove_dir_all(self.0.join(folder));
        }
        let unfinished = self.0.join(format!("{folder}{UNFINISHED}"));
        fs::rename(self.0.join(folder), &unfinished)?;
        fs::remove_dir_all(unfinished)
    }
}

impl Write for SyncedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (before, written) = (self.bytes, self.file.write(bytes)?);
        self.bytes += written;
        if self.bytes / SYNC_BYTES > before / SYNC_BYTES {
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for SyncedFile {
    fn is_full(&self) -> bool {
        self.bytes >= FILE_BYTES
    }

    fn close(self: Box<Self>) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// Creates a folder, and those above it, unless it exists.
fn create_folder(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(path.join(".."))?.sync_all()
}
