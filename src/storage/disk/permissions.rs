//! Takes the access to a data directory from other users. Releases before 0.7.0 have made files that everybody may read.
//!
//! The directory itself keeps its mode, and so do the files of others in it: it may be the root of a volume, or a working directory.

use std::fs::{self, DirEntry, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The bits of a mode for the group and for all others.
const OTHERS: u32 = 0o077;

/// The names of the small files that these releases have made, up to their first dot. `README.md` describes them.
const STEMS: [&str; 11] = [
    "cluster", "damage", "filling", "founding", "lock", "lost", "removed", "stranded", "tail",
    "topology", "witness",
];

/// Lets only their owner use the files of a node. Goes on after an error, and returns the first.
pub(super) fn make_private(data: &Path) -> io::Result<()> {
    let mut result = Ok(());
    for entry in fs::read_dir(data)? {
        let entry = entry?;
        if is_of_node(&entry.file_name().to_string_lossy()) {
            result = result.and(restrict(&entry));
        }
    }
    result
}

fn is_of_node(name: &str) -> bool {
    let (stem, extension) = name.split_once('.').unwrap_or((name, ""));

    // `sterna dev` keeps the data of a removed node as `NODE.removed`. A file such as `topology.toml` is the user's.
    let is_store = stem == "store" || stem.starts_with("raft-log-") || extension == "removed";
    let is_small_file = STEMS.contains(&stem) && matches!(extension, "" | "json" | "json.copy");

    is_store || is_small_file
}

/// Restricts a file, or a directory with all that it has.
fn restrict(entry: &DirEntry) -> io::Result<()> {
    let metadata = entry.metadata()?;
    if metadata.is_symlink() {
        return Ok(());
    }

    let mode = metadata.permissions().mode();
    if mode & OTHERS != 0 {
        fs::set_permissions(entry.path(), Permissions::from_mode(mode & !OTHERS))?;
    }

    if metadata.is_dir() {
        for inner in fs::read_dir(entry.path())? {
            restrict(&inner?)?;
        }
    }
    Ok(())
}
