//! Stores the [`DiskHistory`], and gives an old copy of a disk a new id. `src/core/node/duties/old_copies.rs` has the rules.

use std::path::{Path, PathBuf};

use sterna_core::node::DiskHistory;
use sterna_storage::{Error, StoreFiles};
use tokio_util::sync::CancellationToken;

use super::disk::next_check;
use super::encoded_file;
use super::handle::Handle;
use super::tasks::Tasks;

const HISTORY_FILE: &str = "disks";

/// Stores that a run begins on a store that has just been opened, and returns the history with it; blocks.
pub(super) fn begin_run(data: &Path, files: &mut StoreFiles) -> Result<DiskHistory, Error> {
    let mut history = load(data);
    if history.is_refuted(files.disk()) {
        files.take_new_disk_id(data)?;
        tracing::warn!(
            "the data directory is an old copy: this node joins its Raft groups as a new member, and fetches what it lacks"
        );
    }

    history.begin_run(files.disk(), fastrand::u64(..), files.log_end_at_open());
    encoded_file::write(data, HISTORY_FILE, &history).map_err(|cause| Error::File {
        action: "write",
        path: data.join(HISTORY_FILE),
        cause,
    })?;
    Ok(history)
}

/// Keeps the file current, until `stop`.
pub(super) async fn run(handle: Handle, data: PathBuf, stop: CancellationToken) {
    let mut stored = handle.view().disk_history.clone();
    let mut is_running = true;

    // The last turn stores what the node has learned just before its stop.
    while is_running {
        is_running = next_check(&handle.shared, &stop).await;

        let history = handle.view().disk_history.clone();
        if history == stored {
            continue;
        }
        let data = data.clone();
        let write = move || encoded_file::write(&data, HISTORY_FILE, &history).map(|()| history);
        match Tasks::blocking(write).await {
            Some(Ok(written)) => stored = written,
            Some(Err(error)) => tracing::warn!(%error, "cannot write the file `{HISTORY_FILE}`"),
            None => return,
        }

        if stored.needs_new_id() {
            handle.shared.is_old_copy.send_replace(true);
        }
    }
}

/// An unreadable file does not stop the node. It then believes all that its neighbours remember up to the end of its log.
fn load(data: &Path) -> DiskHistory {
    let stored = encoded_file::read(data, HISTORY_FILE).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the file `{HISTORY_FILE}`: this node learns again how far the disks of the others are");
        None
    });
    stored.unwrap_or_default()
}

impl Handle {
    /// Waits until the node has found that its data directory is an old copy. It must be started again then.
    pub async fn refuted(&self) {
        let mut changes = self.shared.is_old_copy.subscribe();
        // The sender lives as long as `self`.
        _ = changes.wait_for(|is_old_copy| *is_old_copy).await;
    }
}
