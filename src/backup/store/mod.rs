//! Where backups are kept: in a directory, or in a bucket of an object storage.

#[cfg(feature = "object-storage")]
mod bucket;
#[cfg(feature = "object-storage")]
mod connect;
mod directory;
pub(crate) mod names;

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;

use sterna_command::{CommandError, Result};

const SCHEMES: [&str; 3] = ["s3", "gs", "az"];
/// The kind of errors that say nothing about a file, because the storage has failed or refused to answer.
const UNAVAILABLE: ErrorKind = ErrorKind::NotConnected;
/// The kind of errors about a file that is intact, but must be retrieved from an archive before it can be read.
const ARCHIVED: ErrorKind = ErrorKind::ResourceBusy;

/// Folders of files. Paths are relative to the root, and all methods block.
pub(super) trait Store: Send + Sync {
    /// The directory or URL, for messages.
    fn root(&self) -> &Path;

    /// Whether a folder gets its name only when it is complete. Otherwise a backup exists when its manifest does.
    fn has_renames(&self) -> bool;

    /// Keeps other commands from changing backups, if the store has locks.
    fn lock(&self) -> Result<Option<File>>;

    /// The names of the files and folders in a folder, in any order.
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;

    fn open(&self, file: &str) -> io::Result<Box<dyn Read>>;

    /// Returns the folder for the files of a new backup. `None` if another command has taken the name.
    fn begin(&self, name: &str) -> io::Result<Option<String>>;

    /// Whether a folder that had no manifest was being written or deleted. Otherwise its manifest is lost.
    fn is_unfinished(&self, _name: &str) -> io::Result<bool> {
        Ok(false)
    }

    fn create(&self, file: &str) -> io::Result<Box<dyn NewFile>>;

    /// Ends the backup with this name, whose manifest is written.
    fn finish(&self, name: &str) -> io::Result<()>;

    /// Writes a file that appears whole or not at all.
    fn put(&self, file: &str, bytes: &[u8]) -> io::Result<()>;

    fn delete_file(&self, file: &str) -> io::Result<()>;

    /// Deletes a folder in such a way that a crash leaves only an unfinished backup.
    fn delete_folder(&self, folder: &str) -> io::Result<()>;

    fn read(&self, file: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(file)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads files, at the same time if that is faster.
    fn read_all(&self, files: &[String]) -> Vec<io::Result<Vec<u8>>> {
        files.iter().map(|file| self.read(file)).collect()
    }
}

/// A file that is being written.
pub(super) trait NewFile: Write {
    /// Whether the next file should begin.
    fn is_full(&self) -> bool;

    /// Makes the file durable.
    fn close(self: Box<Self>) -> io::Result<()>;
}

impl dyn Store + '_ {
    /// For `map_err`.
    pub(super) fn error(
        &self,
        action: &'static str,
        path: &str,
    ) -> impl FnOnce(io::Error) -> CommandError {
        move |error| match path {
            "" => CommandError::file(action, self.root())(error),
            path => CommandError::file(action, &self.root().join(path))(error),
        }
    }

    /// Fails if the storage is unavailable, so that an outage never counts as damage. The inner error is about the file.
    pub(super) fn available<T>(&self, result: io::Result<T>) -> Result<io::Result<T>> {
        match result {
            Err(error) if [UNAVAILABLE, ARCHIVED].contains(&error.kind()) => {
                Err(self.error("read", "")(error))
            }
            result => Ok(result),
        }
    }
}

/// `None` if a step has failed only because a file is archived.
pub(super) fn unless_archived<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(CommandError::File { source, .. }) if source.kind() == ARCHIVED => Ok(None),
        result => result.map(Some),
    }
}

/// Opens a directory or a URL.
pub(super) fn open(location: &Path) -> Result<Arc<dyn Store>> {
    let text = location.to_string_lossy();
    let url = text.split_once(":/").filter(|(scheme, rest)| {
        SCHEMES.contains(scheme) || rest.starts_with('/') && !scheme.contains('/')
    });
    let Some((scheme, rest)) = url else {
        return Ok(Arc::new(directory::Directory(location.to_owned())));
    };
    let rest = rest.strip_prefix('/').unwrap_or_default();
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if !SCHEMES.contains(&scheme)
        || name.is_empty()
        || !name.chars().all(is_name)
        || prefix.contains('?')
    {
        return Err(CommandError::usage(format!(
            "backups cannot be kept at {text}: give a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH. \
             Credentials and endpoints come from variables such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL"
        )));
    }
    #[cfg(feature = "object-storage")]
    return match bucket::Bucket::new(scheme, name, prefix) {
        Ok(bucket) => Ok(Arc::new(bucket)),
        Err(error) => Err(CommandError::file("open", location)(error)),
    };
    #[cfg(not(feature = "object-storage"))]
    Err(CommandError::usage(
        "this program was built without object storage: use the package, or build it with `--features object-storage`",
    ))
}
