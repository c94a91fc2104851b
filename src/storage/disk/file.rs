//! File system helpers: small files that are replaced as a whole, numbered files, and free space.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::disk_calls::{DiskCall, watched};
use super::error::{Error, file_error};

/// The directory of the store in the data directory.
pub const STORE: &str = "store";

/// What Linux reports for data that the medium or the file system has lost: EIO, ENODATA, EBADMSG, EILSEQ, EUCLEAN, EREMOTEIO.
pub(super) const MEDIUM_ERRORS: [i32; 6] = [5, 61, 74, 84, 117, 121];

/// Whether a read has failed because the medium or the file system has lost the data.
pub fn is_medium_error(error: &io::Error) -> bool {
    let number = error.raw_os_error();
    number.is_some_and(|number| MEDIUM_ERRORS.contains(&number))
}

/// The checksum of a small file.
pub fn checksum(content: &[u8]) -> u64 {
    xxh3_64(content)
}

/// Puts a checksum before the content of a file.
pub fn with_checksum(content: &[u8]) -> Vec<u8> {
    [&checksum(content).to_be_bytes(), content].concat()
}

/// The content after its checksum. `None` if it is damaged.
pub fn verified(stored: &[u8]) -> Option<&[u8]> {
    let (sum, content) = stored.split_first_chunk()?;
    (u64::from_be_bytes(*sum) == checksum(content)).then_some(content)
}

/// Replaces a file and syncs it. After a crash it has either the old or the new content.
pub fn replace(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    replace_with(directory, name, |_| Ok(content))
}

/// Like [`replace`], with a content that depends on the new file, which is still empty.
///
/// # Errors
/// The file cannot be written, or `content` fails.
pub fn replace_with<Content: AsRef<[u8]>>(
    directory: &Path,
    name: &str,
    content: impl FnOnce(&File) -> io::Result<Content>,
) -> io::Result<()> {
    let next = directory.join(format!("{name}.next"));

    watched(DiskCall::Background, || {
        let mut file = File::create(&next)?;
        let content = content(&file)?;
        file.write_all(content.as_ref())?;
        file.sync_all()?;

        fs::rename(&next, directory.join(name))?;
        sync_directory(directory)
    })
}

/// Opens a file for writing, and keeps its content. Creates it if it does not exist.
pub(crate) fn open_or_create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).open(path)
}

pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Reads a file. `None` if it does not exist. One that the medium has lost is empty, which each caller takes for damage.
pub(crate) fn read(directory: &Path, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let path = directory.join(name);
    match watched(DiskCall::Background, || fs::read(&path)) {
        Ok(content) => Ok(Some(content)),
        Err(cause) if cause.kind() == ErrorKind::NotFound => Ok(None),
        Err(cause) if is_medium_error(&cause) => {
            tracing::error!(%cause, file = %crate::real_path(&path).display(), "cannot read the file");
            Ok(Some(Vec::new()))
        }
        Err(cause) => Err(file_error("read", &path)(cause)),
    }
}

/// Removes a file, if it exists.
pub(crate) fn remove(directory: &Path, name: &str) -> Result<(), Error> {
    let path = directory.join(name);
    let removed = watched(DiskCall::Background, || fs::remove_file(&path));
    ignore_missing(removed).map_err(file_error("remove", &path))
}

/// Counts an operation on a file that does not exist as a success.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(cause) if cause.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

pub(crate) fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(file_error("look for", path))
}

/// The files `<number>.<extension>` in a directory.
pub(crate) fn numbered(directory: &Path, extension: &str) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let is_wanted = path.extension().is_some_and(|end| end == extension);
        let name = path.file_stem().filter(|_| is_wanted);
        let number = name.and_then(|name| name.to_str()?.parse().ok());
        files.extend(number.map(|number| (number, path)));
    }
    Ok(files)
}

/// The bytes that this process can still write. `None` if the system does not say.
pub fn free_bytes(directory: &Path) -> Option<u64> {
    let found = watched(DiskCall::Background, || rustix::fs::statvfs(directory)).ok()?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}
