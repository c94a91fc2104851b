//! The file `reserve`, which holds the disk space that the next start needs.
//!
//! A start must write: it begins a new file of the write-ahead log, and applies the latest entries again. Without the reserve, a node whose
//! disk has become full could not start, and so could not delete anything either. Each start deletes the file, and the running node makes
//! it again when there is room.

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};
use sterna_core::Limits;

use super::disk_calls::{DiskCall, watched};
use super::file::{ignore_missing, open_or_create, sync_directory};

const NAME: &str = "reserve";
/// Enough for the small files, and for the beginning of the logs.
const BYTES_MIN: u64 = 8 << 20;
/// Enough to take the largest write buffer through the journal into tables.
const BYTES_MAX: u64 = 128 << 20;

/// Gives the space of the reserve back.
pub(super) fn release(data: &Path) -> io::Result<()> {
    // Some file systems free the blocks only when the deletion is on the disk.
    let removed = fs::remove_file(data.join(NAME)).and_then(|()| sync_directory(data));
    ignore_missing(removed)
}

/// The size that the reserve should have, if it has `held` bytes. It never shrinks, and never takes the disk below one of its limits.
pub fn reserve_bytes(held: u64, store_bytes: u64, free: u64, limits: &Limits) -> u64 {
    // A start writes at most all data again, first to the journal and then to tables.
    let needed = store_bytes.saturating_mul(2).clamp(BYTES_MIN, BYTES_MAX);
    let wanted = needed.next_power_of_two().max(held);

    let left = free.saturating_sub(wanted - held);
    let levels = [limits.disk_low_bytes, limits.disk_scarce_bytes()];
    let crosses_level = levels.iter().any(|level| left < *level && *level <= free);

    // However low the limits are, a node must not take back the space on which it has just started.
    if left >= limits.disk_full_bytes.max(wanted) && !crosses_level {
        wanted
    } else {
        held
    }
}

/// Creates or enlarges the reserve; blocks.
///
/// # Errors
/// The space is gone meanwhile, or the file system cannot allocate it in advance.
pub fn hold_reserve(data: &Path, bytes: u64) -> io::Result<()> {
    watched(DiskCall::Background, || {
        let file = open_or_create(&data.join(NAME))?;
        Ok(fallocate(&file, FallocateFlags::empty(), 0, bytes)?)
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::disk::DataDir;

    #[test]
    fn the_reserve_follows_the_store_while_there_is_room() {
        for (held, store, free, full, expected) in [
            (0, 0, 1_000, 256, 8),
            (8, 20, 1_000, 256, 64),
            (64, 1 << 20, 1_000, 256, 128),
            (128, 0, 1_000, 256, 128),
            (0, 100, 384, 256, 128),
            (0, 100, 383, 256, 0),
            (8, 100, 0, 256, 8),
            (0, 100, 255, 1, 0),
            (0, 100, 1_152, 256, 128),
            (0, 100, 1_151, 256, 0),
            (0, 100, 1_024, 256, 0),
            (0, 100, 1_023, 256, 128),
            (0, 100, 767, 256, 0),
        ] {
            let limits = Limits {
                disk_full_bytes: full << 20,
                ..Limits::default()
            };
            let bytes = reserve_bytes(held << 20, store << 20, free << 20, &limits);
            assert_eq!(bytes >> 20, expected, "{held} {store} {free} {full}");
        }
    }

    #[test]
    fn only_the_process_that_gets_the_directory_releases_the_reserve() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        let running = DataDir::lock(data).unwrap();
        hold_reserve(data, BYTES_MIN).unwrap();

        DataDir::lock(data).unwrap_err();
        assert!(data.join(NAME).metadata().unwrap().blocks() * 512 >= BYTES_MIN);

        drop(running);
        DataDir::lock(data).unwrap();
        assert!(!data.join(NAME).exists());
    }
}
