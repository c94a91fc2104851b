//! The Raft logs of all partitions on disk.
//!
//! The [`Wal`] has the end of each log, and syncs every write. [`ArchiveFiles`] keeps older entries for members that are behind.
//! [`SyncLatency`] estimates how long a sync takes, and [`EmulatedDisk`] slows the syncs for experiments.

mod archive;
mod emulated_disk;
mod sync_latency;
mod wal;

pub(crate) use archive::ArchiveFiles;
pub(crate) use emulated_disk::EmulatedDisk;
pub(crate) use sync_latency::SyncLatency;
pub(crate) use wal::{FILE_BYTES_FULL, LOG_DIRECTORY, Wal};
