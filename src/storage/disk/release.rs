//! The file `release` in a store names the build of Sterna that has created the store, or last ran on it for ten minutes.
//!
//! Only that build may replace a damaged store automatically. Another build may have a bug that mistakes intact data for damaged, and would
//! replace the stores of all nodes, one after the other.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::OnceLock;

use xxhash_rust::xxh3::Xxh3;

use super::error::{Error, file_error};
use super::file::{self, STORE};

const NAME: &str = "release";

/// The running build: its version, and a hash of the executable.
pub(crate) fn current() -> &'static str {
    static CURRENT: OnceLock<String> = OnceLock::new();
    CURRENT.get_or_init(|| {
        let version = env!("CARGO_PKG_VERSION");
        match hash_executable() {
            Ok(hash) => format!("{version}-{hash:016x}"),
            Err(error) => {
                tracing::warn!(%error, "cannot read this binary to identify its build");
                version.to_owned()
            }
        }
    })
}

fn hash_executable() -> io::Result<u64> {
    // The link also works after the executable was replaced.
    let executable = File::open("/proc/self/exe");
    let mut executable = executable.or_else(|_| File::open(std::env::current_exe()?))?;
    let (mut hash, mut buffer) = (Xxh3::new(), vec![0; 1 << 18]);
    loop {
        let count = executable.read(&mut buffer)?;
        if count == 0 {
            return Ok(hash.digest());
        }
        hash.update(buffer.get(..count).unwrap_or_default());
    }
}

/// The build that a store belongs to. `None` if it is unknown.
pub(crate) fn of(data: &Path) -> Option<String> {
    let content = file::read(&data.join(STORE), NAME).ok()??;
    Some(String::from_utf8_lossy(&content).trim_end().to_owned())
}

/// Whether a store belongs to the build that runs.
pub(crate) fn is_own(data: &Path) -> bool {
    of(data).is_some_and(|build| build == current())
}

/// From now on, the store in this directory belongs to the build that runs.
pub(crate) fn claim(store: &Path) -> Result<(), Error> {
    let content = format!("{}\n", current());
    file::replace(store, NAME, content.as_bytes()).map_err(file_error("write", &store.join(NAME)))
}
