//! Stores the [`DiskHistory`], and gives an old copy of a disk a new id. `src/core/node/duties/old_copies.rs` has the rules.

use std::io;
use std::path::{Path, PathBuf};

use sterna_core::codec;
use sterna_core::node::DiskHistory;
use sterna_storage::{Error, StoreFiles, file};
use tokio_util::sync::CancellationToken;

use super::disk::next_check;
use super::handle::Handle;
use super::tasks::Tasks;

/// The file in the data directory: a checksum, then the version and the encoded history.
const HISTORY_FILE: &str = "disks";
const VERSION: u8 = 1;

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
    write(data, &history).map_err(|cause| Error::File {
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
        match Tasks::blocking(move || write(&data, &history).map(|()| history)).await {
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
    read(data).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read the file `{HISTORY_FILE}`: this node learns again how far the disks of the others are");
        }
        DiskHistory::default()
    })
}

fn read(data: &Path) -> io::Result<DiskHistory> {
    let content = std::fs::read(data.join(HISTORY_FILE))?;
    let encoded = file::verified(&content).ok_or_else(|| io::Error::other("it is damaged"))?;
    codec::decode_stored(VERSION, encoded).map_err(io::Error::other)
}

fn write(data: &Path, history: &DiskHistory) -> io::Result<()> {
    let encoded = codec::encode(VERSION, history);
    file::replace(data, HISTORY_FILE, &file::with_checksum(&encoded))
}

impl Handle {
    /// Waits until the node has found that its data directory is an old copy. It must be started again then.
    pub async fn refuted(&self) {
        let mut changes = self.shared.is_old_copy.subscribe();
        // The sender lives as long as `self`.
        _ = changes.wait_for(|is_old_copy| *is_old_copy).await;
    }
}
