//! Remembers across restarts that a node began empty in an existing cluster, and has not had its data yet.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use sterna_storage::file::{ignore_missing, replace};
use tokio_util::sync::CancellationToken;

use super::disk::next_check;
use super::handle::NodeState;
use super::tasks::Tasks;

/// An empty file in the data directory.
const MARK: &str = "filling";

/// Returns whether the node must expect data in other regions.
pub(super) fn begin(data: &Path, is_empty: bool) -> io::Result<bool> {
    if is_empty {
        replace(data, MARK, b"")?;
    }
    fs::exists(data.join(MARK))
}

/// Removes the mark once all partitions are available.
pub(super) async fn end(shared: Arc<NodeState>, data: PathBuf, stop: CancellationToken) {
    while next_check(&shared, &stop).await {
        if shared.view.load().is_available() {
            let removed = Tasks::blocking(move || ignore_missing(fs::remove_file(data.join(MARK))));
            if let Some(Err(error)) = removed.await {
                tracing::warn!("cannot remove the file `{MARK}` in the data directory: {error}");
            }
            return;
        }
    }
}
