//! The thread that appends to the write-ahead log, and measures how long its syncs take.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use sterna_consensus::Persist;
use sterna_core::PartitionId;
use sterna_core::node::Input;
use tokio::time::Instant;

use super::state::StoreState;
use crate::disk::Error;
use crate::raft_log::{EmulatedDisk, SyncLatency, Wal};
use crate::threads::{Queue, Worker};

/// If no further write follows within this time, the log is [sealed](Wal::seal). That costs a sync, for which the next write may have
/// to wait.
const SEAL_AFTER: Duration = Duration::from_secs(1);

/// Work for the [`LogThread`].
#[derive(Debug)]
pub(super) enum LogRequest {
    /// Append these writes and sync them.
    Append(Vec<(PartitionId, Persist)>),
    /// Give back disk space that the logs do not need.
    Trim,
    /// Take a [step of a purge](Wal::purge_step), and answer whether it was the last.
    Purge(flume::Sender<bool>),
}

/// Appends to the write-ahead log.
pub(super) struct LogThread {
    wal: Wal,
    queue: Arc<Queue<LogRequest>>,
    /// Whether a sync mark follows the last write.
    is_sealed: bool,
    emulated_disk: Option<EmulatedDisk>,
    latency: SyncLatency,
    shared: Arc<StoreState>,
}

impl Worker for LogThread {
    const NAME: &str = "sterna-log";
    type Request = LogRequest;

    /// Group commit: everything that is queued shares one sync.
    fn on_request(&mut self, first: LogRequest) -> Result<(), Error> {
        let (mut writes, mut must_trim, mut purge) = (Vec::new(), false, None);
        for request in iter::once(first).chain(self.queue.take_waiting()) {
            match request {
                LogRequest::Append(more) => writes.extend(more),
                LogRequest::Trim => must_trim = true,
                LogRequest::Purge(answer) => purge = Some(answer),
            }
        }

        let shared = Arc::clone(&self.shared);
        shared.watchdog.log.during(|| {
            self.append(writes)?;
            if let Some(answer) = purge {
                // Its receiver waits, unless the store is being closed.
                _ = answer.send(self.wal.purge_step()?);
            }
            if must_trim { self.wal.trim() } else { Ok(()) }
        })
    }

    fn timeout(&self) -> Option<Duration> {
        (!self.is_sealed).then_some(SEAL_AFTER)
    }

    fn on_timeout(&mut self) -> Result<(), Error> {
        self.is_sealed = true;
        self.shared.watchdog.log.during(|| self.wal.seal())
    }

    fn on_stop(&mut self) -> Result<(), Error> {
        self.on_timeout()
    }
}

impl LogThread {
    pub(super) fn new(wal: Wal, queue: Arc<Queue<LogRequest>>, shared: Arc<StoreState>) -> Self {
        shared.counters.log_end.store(wal.synced_end(), Relaxed);
        Self {
            wal,
            queue,
            is_sealed: false,
            emulated_disk: EmulatedDisk::from_environment(),
            latency: SyncLatency::default(),
            shared,
        }
    }

    fn append(&mut self, writes: Vec<(PartitionId, Persist)>) -> Result<(), Error> {
        if writes.is_empty() {
            return Ok(());
        }
        let id = |(partition, persist): &(PartitionId, Persist)| (*partition, persist.id);
        let ids = writes.iter().map(id).collect();
        let started = Instant::now();
        let bytes = self.wal.append(writes)?;
        let time = self.finish_sync(started, bytes);
        self.is_sealed = false;

        let counters = &self.shared.counters;
        counters.log_end.store(self.wal.synced_end(), Relaxed);
        counters.syncs.fetch_add(1, Relaxed);
        counters.sync_micros.fetch_add(micros(time), Relaxed);
        self.shared.send(Input::LogSynced(ids));

        self.measure_latency(bytes, time)
    }

    fn measure_latency(&mut self, bytes: u64, time: Duration) -> Result<(), Error> {
        self.latency.on_sync(bytes, time);
        if self.latency.needs_probe() {
            let started = Instant::now();
            self.shared.watchdog.log.set(Some(started));
            self.is_sealed = true;
            self.wal.seal()?;
            self.latency.on_sync(0, self.finish_sync(started, 0));
        }

        let latency = &self.shared.counters.sync_latency_micros;
        latency.store(micros(self.latency.get()), Relaxed);
        Ok(())
    }

    /// Returns how long the sync took.
    fn finish_sync(&self, started: Instant, bytes: u64) -> Duration {
        if let Some(disk) = &self.emulated_disk {
            disk.finish_sync(started, bytes);
        }
        started.elapsed()
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
