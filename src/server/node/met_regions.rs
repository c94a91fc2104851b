//! Keeps across a restart which regions this node has met; see [`MetRegions`].

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use sterna_core::{RegionId, Time};
use sterna_placement::healing::{FileIdentity, MetRegions, NOTE_EVERY};
use sterna_storage::file;
use tokio_util::sync::CancellationToken;

use super::disk::next_check;
use super::encoded_file;
use super::handle::Handle;
use super::tasks::Tasks;

const NOTE_FILE: &str = "met-regions";

/// Takes over the note of the last process, and then renews it until `stop`.
pub(super) async fn run(handle: Handle, data: PathBuf, stop: CancellationToken) {
    let now_ms = || handle.now().0 / 1_000;

    let (directory, started_ms) = (data.clone(), now_ms());
    match Tasks::blocking(move || read(&directory, started_ms)).await {
        Some(Ok(regions)) => handle.shared.control.observer().on_regions(regions),
        Some(Err(error)) => {
            tracing::warn!(%error, "cannot read the file `{NOTE_FILE}`: self-healing waits until this node has met other regions");
        }
        None => return,
    }

    let (mut noted, mut noted_at) = (BTreeSet::new(), Time(0));
    let mut is_running = true;

    // The last turn stores what the node has learned just before its stop.
    while is_running {
        is_running = next_check(&handle.shared, &stop).await;

        let regions = handle.shared.control.observer().met_regions().clone();
        let now = handle.shared.clock.time();
        let is_due = regions != noted || now.since(noted_at) >= NOTE_EVERY;

        // That a node has met its own region needs no note.
        if regions.len() < 2 || !is_due {
            continue;
        }
        (noted, noted_at) = (regions.clone(), now);

        let (directory, at_ms) = (data.clone(), now_ms());
        if let Some(Err(error)) = Tasks::blocking(move || write(&directory, regions, at_ms)).await {
            tracing::warn!(%error, "cannot write the file `{NOTE_FILE}`");
        }
    }
}

/// The regions of the note. Empty if there is none, or if it may be on an old disk.
fn read(data: &Path, now_ms: u64) -> io::Result<BTreeSet<RegionId>> {
    let Some(note) = encoded_file::read::<MetRegions>(data, NOTE_FILE)? else {
        return Ok(BTreeSet::new());
    };

    let metadata = fs::metadata(data.join(NOTE_FILE))?;
    if !note.is_of_last_run(identity(&metadata), now_ms) {
        return Ok(BTreeSet::new());
    }
    Ok(note.regions)
}

fn write(data: &Path, regions: BTreeSet<RegionId>, at_ms: u64) -> io::Result<()> {
    file::replace_with(data, NOTE_FILE, |new| {
        let note = MetRegions {
            regions,
            at_ms,
            file: identity(&new.metadata()?),
        };
        Ok(encoded_file::content_of(&note))
    })
}

fn identity(metadata: &Metadata) -> FileIdentity {
    let created = metadata.created().ok();
    FileIdentity {
        inode: metadata.ino(),
        created: created.and_then(|it| it.duration_since(UNIX_EPOCH).ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_outlasts_a_restart_but_no_restore() {
        let [data, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [data, backup] = [data.path(), backup.path()];
        let regions = BTreeSet::from([RegionId(1), RegionId(2)]);
        assert_eq!(read(data, 0).unwrap(), BTreeSet::new());

        write(data, regions.clone(), 0).unwrap();
        assert_eq!(read(data, 0).unwrap(), regions);

        fs::copy(data.join(NOTE_FILE), backup.join(NOTE_FILE)).unwrap();
        assert_eq!(read(backup, 0).unwrap(), BTreeSet::new());

        // This restore writes into the file that is there.
        write(data, regions, 1).unwrap();
        fs::copy(backup.join(NOTE_FILE), data.join(NOTE_FILE)).unwrap();
        assert_eq!(read(data, 1).unwrap(), BTreeSet::new());

        fs::write(data.join(NOTE_FILE), "damaged").unwrap();
        assert!(read(data, 1).is_err());
    }
}
