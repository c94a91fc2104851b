//! The small binary files of a data directory: a checksum, then a version and the encoded value. All functions block.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sterna_core::codec;
use sterna_storage::file;

const VERSION: u8 = 1;

/// Reads a file. One that does not exist has the default value.
pub(super) fn read<T: DeserializeOwned + Default>(data: &Path, name: &str) -> io::Result<T> {
    let content = match std::fs::read(data.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(T::default()),
        content => content?,
    };

    let encoded = file::verified(&content).ok_or_else(|| io::Error::other("it is damaged"))?;
    codec::decode_stored(VERSION, encoded).map_err(io::Error::other)
}

/// Replaces a file.
pub(super) fn write(data: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let encoded = codec::encode(VERSION, value);
    file::replace(data, name, &file::with_checksum(&encoded))
}
