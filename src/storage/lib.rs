//! A node's store: a write-ahead log for consensus, a fjall database with a write buffer for everything else, and the
//! threads that write and read them.
//!
//! `sterna_core::node::Applier` decides what to write, and runs on the writer thread. This module does group commit, gives snapshots
//! to readers, and handles damage.
//!
//! Invariant: what was reported as synced survives a power failure. Readers see all committed data, synced or not.

mod archive;
mod backlog;
mod buffer;
mod checkpoint;
mod cold_tasks;
mod compactor;
mod cores;
mod damage;
mod disk_calls;
mod disposal;
mod emulated_disk;
mod engine;
mod engine_snapshot;
mod eraser;
mod error;
mod evaluate;
pub mod file;
mod full_compaction;
mod gaps;
mod identity;
mod journal;
mod kept_log;
mod lock;
mod log_thread;
mod lost;
mod lsm;
mod memory;
mod mutex;
mod name_filter;
mod name_map;
mod open;
mod options;
mod pacing;
mod pins;
mod prefetch;
mod prefetch_pool;
mod queue;
mod reader;
mod real_path;
mod reclaim;
mod recover;
mod release;
mod row_cache;
mod scrub;
mod shape;
mod short_read;
#[cfg(test)]
mod size_tests;
mod snapshot;
mod staged;
mod stagers;
mod state;
mod store;
mod supervise;
mod sync_latency;
mod table_reads;
mod tail;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod thread_tests;
mod throttle;
mod wal;
mod watchdog;
mod worker;
mod writer;

pub use cores::Cores;
pub use disk_calls::DiskSilence;
pub use error::Error;
pub use file::free_bytes;
pub use lock::DataDir;
pub use lost::remember_strong;
pub use memory::CacheSize;
pub use open::StoreFiles;
pub use options::{StoreOptions, WhenDamaged};
pub use real_path::real_path;
pub use state::ScrubStats;
pub use store::{Store, StoreStats};
pub use worker::{OnFailure, abort};
