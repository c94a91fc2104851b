//! The paths that messages show.

use std::fs;
use std::path::{Path, PathBuf};

/// On Linux, this has a link for each open file. It leads to the same directory whatever is mounted there later.
pub(super) const OPEN_FILES: &str = "/proc/self/fd";

/// Turns a path in a [pinned](crate::DataDir::pinned) directory into one that an operator can use.
pub fn real_path(path: &Path) -> PathBuf {
    let resolve = || {
        let mut parts = path.strip_prefix(OPEN_FILES).ok()?.iter();
        let mut real = fs::read_link(Path::new(OPEN_FILES).join(parts.next()?)).ok()?;
        real.extend(parts);
        Some(real)
    };
    resolve().unwrap_or_else(|| path.to_owned())
}
