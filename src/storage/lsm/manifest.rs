//! Verifies the manifest of a tree, which lists its tables. The engine writes a checksum for it, but does not compare that.
//!
//! With a wrong bit in the list, it would delete tables as unused, or let old rows hide new ones.

use std::fs;
use std::io;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_128;

/// Whether the manifest in the directory of a tree is the one that its file `current` describes.
pub(crate) fn has_intact_manifest(tree: &Path) -> io::Result<bool> {
    // The number of the manifest, its checksum, and the kind of that checksum.
    let current = fs::read(tree.join("current"))?;
    let Some((number, rest)) = current.split_first_chunk() else {
        return Ok(false);
    };

    let manifest = fs::read(tree.join(format!("v{}", u64::from_le_bytes(*number))))?;
    Ok(rest.starts_with(&xxh3_128(&manifest).to_le_bytes()))
}
