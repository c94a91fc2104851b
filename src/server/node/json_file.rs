//! The JSON files of a data directory, each with a checksum and a second copy. All functions block.
//!
//! The previous release must still read these files, and rejects a field that it does not know. So the checksum is a last line of
//! white space: a space for each bit that is 0, and a tab for each that is 1. It is thus replaced together with the content, and a
//! file that an earlier release has written simply has none.
//!
//! A damaged file is restored from its copy. The other nodes could not help that early: without these files, the node knows neither
//! its peers nor its cluster.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::de::IgnoredAny;
use sterna_storage::{file, real_path};

/// The line with the checksum has 64 bits, and a newline before and after them.
const CHECKSUM_LINE_BYTES: usize = 66;

/// Replaces a file and its copy.
pub(super) fn write(data: &Path, name: &str, json: &[u8]) -> io::Result<()> {
    let stored = with_checksum(json);

    // In this order, a crash never leaves a copy that is older than the file.
    file::replace(data, &copy_name(name), &stored)?;
    file::replace(data, name, &stored)
}

/// Reads a file, and first restores it if it is damaged. `None` if it does not exist, even if its copy does.
pub(super) fn read(data: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    let Some(stored) = read_bytes(data, name)? else {
        return Ok(None);
    };
    if is_intact(&stored) {
        return Ok(Some(stored));
    }

    let Some(copy) = read_bytes(data, &copy_name(name))?.filter(|copy| is_intact(copy)) else {
        let message = format!(
            "`{name}` is damaged, and has no intact copy: see `A damaged store` in docs/troubleshooting.md"
        );
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    };

    tracing::error!(
        directory = %real_path(data).display(),
        "`{name}` is damaged, and is restored from its copy. If this recurs, check the disk and the memory"
    );
    file::replace(data, name, &copy)?;
    Ok(Some(copy))
}

/// Gives a file a checksum and a copy, if an earlier release has written it, or if the copy is damaged.
pub(super) fn protect(data: &Path, name: &str) -> io::Result<()> {
    let Some(stored) = read(data, name)? else {
        return Ok(());
    };

    let json = stored.trim_ascii_end();
    let copy = read_bytes(data, &copy_name(name))?;
    if stored == with_checksum(json) && copy.as_ref() == Some(&stored) {
        return Ok(());
    }
    write(data, name, json)
}

/// Removes a file and its copy.
pub(super) fn remove(data: &Path, name: &str) -> io::Result<()> {
    file::ignore_missing(fs::remove_file(data.join(name)))?;
    file::ignore_missing(fs::remove_file(data.join(copy_name(name))))
}

fn copy_name(name: &str) -> String {
    format!("{name}.copy")
}

/// A file that the medium has lost counts as empty, and thus as damaged.
fn read_bytes(data: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    match fs::read(data.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if file::is_medium_error(&error) => Ok(Some(Vec::new())),
        read => read.map(Some),
    }
}

fn with_checksum(json: &[u8]) -> Vec<u8> {
    let checksum = file::checksum(json);
    let bits = (0..u64::BITS).map(|bit| {
        if checksum >> bit & 1 == 0 {
            b' '
        } else {
            b'\t'
        }
    });

    let mut stored = json.to_vec();
    stored.push(b'\n');
    stored.extend(bits);
    stored.push(b'\n');
    stored
}

/// A file without a checksum is intact if it is JSON. That also holds if damage has hit only the checksum.
fn is_intact(stored: &[u8]) -> bool {
    let is_bit = |byte: &u8| matches!(byte, b' ' | b'\t');

    match stored.split_last_chunk::<CHECKSUM_LINE_BYTES>() {
        Some((json, [b'\n', bits @ .., b'\n'])) if bits.iter().all(is_bit) => {
            stored == with_checksum(json)
        }
        Some(_) | None => serde_json::from_slice::<IgnoredAny>(stored).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const NAME: &str = "state.json";
    const JSON: &[u8] = br#"{"epoch":12}"#;

    fn parse(bytes: &[u8]) -> Value {
        serde_json::from_slice(bytes).unwrap()
    }

    #[test]
    fn no_flipped_bit_passes_for_other_content() {
        let intact = with_checksum(JSON);
        assert_eq!(parse(&intact), parse(JSON));

        for bit in 0..8 * intact.len() {
            let mut stored = intact.clone();
            stored[bit / 8] ^= 1 << (bit % 8);
            assert!(
                !is_intact(&stored) || parse(&stored) == parse(JSON),
                "{bit}"
            );
        }
    }

    #[test]
    fn the_file_and_its_copy_restore_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        write(data, NAME, JSON).unwrap();

        let intact = fs::read_to_string(data.join(NAME)).unwrap();
        let damaged = intact.replace("12", "13");
        for name in [NAME, "state.json.copy"] {
            fs::write(data.join(name), &damaged).unwrap();
            protect(data, NAME).unwrap();
            assert_eq!(fs::read_to_string(data.join(name)).unwrap(), intact);
        }

        for name in [NAME, "state.json.copy"] {
            fs::write(data.join(name), &damaged).unwrap();
        }
        let error = read(data, NAME).unwrap_err().to_string();
        assert!(error.contains("`state.json` is damaged"), "{error}");
    }

    #[test]
    fn what_an_earlier_release_or_an_operator_has_done_overrules_the_copy() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        write(data, NAME, JSON).unwrap();

        let later = br#"{"epoch":13}"#;
        fs::write(data.join(NAME), later).unwrap();
        protect(data, NAME).unwrap();
        assert_eq!(read(data, NAME).unwrap(), Some(with_checksum(later)));

        fs::remove_file(data.join(NAME)).unwrap();
        assert_eq!(read(data, NAME).unwrap(), None);
    }
}
