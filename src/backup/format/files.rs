//! The names, format versions and checksums of the files of a backup.

use std::collections::BTreeMap;
use std::io::{self, Read};

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;

pub(crate) const TOPOLOGY: &str = "topology.toml";
/// The suffix of files with change records.
pub(crate) const RECORDS_SUFFIX: &str = ".ndjson.zst";
/// The checksums of all other files, for `sha256sum -c`.
pub(crate) const SUMS: &str = "SHA256SUMS";
/// The usual format version of a backup. Since version 2, a record may extend the expiry that earlier records gave a key.
pub(crate) const FORMAT: u16 = 2;
/// The version of a backup with expiring fields. Earlier releases must refuse it, because they would restore these as permanent.
const FORMAT_WITH_EXPIRING_FIELDS: u16 = 3;
/// The version of an encrypted backup.
pub(crate) const FORMAT_ENCRYPTED: u16 = 4;
/// The latest version that this release reads.
pub(crate) const FORMAT_MAX: u16 = FORMAT_ENCRYPTED;
/// The fastest level, because a backup often shares its machine with a node.
pub(crate) const ZSTD_LEVEL: i32 = 1;

/// The least format version for these lines of the feed.
pub(crate) fn format_for(lines: &str) -> u16 {
    // Quotes within keys and values are escaped, so these cannot match.
    if lines.contains(r#","field_expires":""#) {
        FORMAT_WITH_EXPIRING_FIELDS
    } else {
        1
    }
}

/// The SHA-256 of a file, in hex.
pub(crate) fn sum(mut file: impl Read) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 256 << 10];
    loop {
        let read = file.read(&mut buffer)?;
        let Some(bytes) = buffer.get(..read).filter(|bytes| !bytes.is_empty()) else {
            return Ok(hex(context));
        };
        context.update(bytes);
    }
}

pub(crate) fn hex(sum: Context) -> String {
    HEXLOWER.encode(sum.finish().as_ref())
}

/// The content of [`SUMS`], given the sums by file.
pub(crate) fn sums_text(sums: &BTreeMap<String, String>) -> String {
    let lines = sums.iter().map(|(name, sum)| format!("{sum}  {name}\n"));
    lines.collect()
}
