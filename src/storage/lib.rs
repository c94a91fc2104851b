//! A node's store: a write-ahead log for consensus, a fjall database with a write buffer for everything else, and the
//! threads that write and read them.
//!
//! `sterna_core::node::Applier` decides what to write, and runs on the writer thread. This module does group commit, gives snapshots
//! to readers, and handles damage.
//!
//! Invariant: what was reported as synced survives a power failure. Readers see all committed data, synced or not.

#[cfg(test)]
mod bulk_tests;
mod database;
mod disk;
mod lsm;
mod memory;
mod mutex;
mod open;
mod raft_log;
#[cfg(test)]
mod size_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod thread_tests;
mod threads;
mod workers;

pub use disk::{
    DataDir, DiskSilence, Error, file, free_bytes, hold_reserve, real_path, reserve_bytes,
};
pub use memory::CacheSize;
pub use open::{StoreFiles, StoreOptions, WhenDamaged, remember_strong};
pub use threads::{Cores, OnFailure, abort};
pub use workers::{ScrubStats, Store, StoreStats};
