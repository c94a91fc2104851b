//! What the threads of a running store share.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use sterna_core::node::Input;
use sterna_core::{Limits, PartitionId};
use tokio::sync::mpsc::Sender;

use super::prefetch_pool::Prefetcher;
use super::purge_order::PurgeOrder;
use crate::CacheSize;
use crate::database::{Pins, SnapshotPublisher, TableReads};
use crate::lsm::{Backlog, Compactor, Throttle};
use crate::raft_log::ArchiveFiles;
use crate::threads::{Disposal, Threads, Watchdog};

/// Progress of the scrub. If it finds damage, the process ends, and the next start replaces the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubStats {
    /// Whether a pass is running.
    pub is_running: bool,
    /// Completed passes.
    pub passes: u64,
    /// Bytes read since the start.
    pub bytes: u64,
    /// Partitions completed in the current pass.
    pub partitions_done: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) commits: AtomicU64,
    /// Bytes of the committed batches.
    pub(super) bytes: AtomicU64,
    pub(super) syncs: AtomicU64,
    pub(super) sync_micros: AtomicU64,
    pub(super) sync_latency_micros: AtomicU64,
    /// How far the write-ahead log is synced.
    pub(super) log_end: AtomicU64,
    pub(super) queries: AtomicU64,
    pub(super) memory_queries: AtomicU64,
    pub(super) rounds: AtomicU64,
    pub(super) expired_keys: AtomicU64,
    pub(super) reloads: AtomicU64,
    /// Tasks that have waited for their rows.
    pub(super) deferred_tasks: AtomicU64,
    pub(super) running_wipes: AtomicU64,
    /// How often a wipe has begun to drop tables.
    pub(super) table_drops: AtomicU64,
    pub(super) scrub: Mutex<ScrubStats>,
}

/// The state that all threads share.
pub(crate) struct StoreState {
    /// The store after the last batch.
    pub(crate) snapshots: SnapshotPublisher,
    pub(super) partitions: u16,
    pub(super) own_partitions: ArcSwap<Vec<PartitionId>>,
    pub(super) counters: Counters,
    pub(crate) watchdog: Watchdog,
    pub(super) events: Sender<Input>,
    pub(super) archive: ArchiveFiles,
    pub(super) pins: Pins,
    pub(super) purge: Mutex<PurgeOrder>,
    pub(super) compactors: [Arc<Compactor>; 3],
    pub(super) throttle: Arc<Throttle>,
    pub(crate) table_reads: Arc<TableReads>,
    pub(crate) prefetcher: Prefetcher,
    pub(super) data_dir: PathBuf,
    pub(super) threads: Arc<Threads>,
    pub(super) disposal: Disposal,
    pub(super) limits: Limits,
    pub(super) cache: CacheSize,
}

impl StoreState {
    /// Sends an event to the node. Waits while the queue is full.
    pub(super) fn send(&self, event: Input) {
        // Without a receiver the node has stopped.
        _ = self.events.blocking_send(event);
    }

    pub(super) fn compaction_backlog(&self) -> Backlog {
        let backlogs = self.compactors.iter().map(|compactor| compactor.backlog());
        backlogs.fold(Backlog::default(), Backlog::and)
    }
}
