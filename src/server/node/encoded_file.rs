//! The small binary files of a data directory: a checksum, then a version and the encoded value. All functions block.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sterna_core::codec;
use sterna_storage::file;

const VERSION: u8 = 1;

/// Reads a file. `None` if it does not exist.
pub(super) fn read<T: DeserializeOwned>(data: &Path, name: &str) -> io::Result<Option<T>> {
    let content = match std::fs::read(data.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        content => content?,
    };

    let encoded = file::verified(&content).ok_or_else(|| io::Error::other("it is damaged"))?;
    let value = codec::decode_stored(VERSION, encoded).map_err(io::Error::other)?;
    Ok(Some(value))
}

/// Replaces a file.
pub(super) fn write(data: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    file::replace(data, name, &content_of(value))
}

/// The bytes of a file with this value.
pub(super) fn content_of(value: &impl Serialize) -> Vec<u8> {
    file::with_checksum(&codec::encode(VERSION, value))
}
