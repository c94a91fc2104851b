//! The thread that appends to the write-ahead log, and measures how long its syncs take.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use flume::RecvTimeoutError;
use sterna_consensus::Persist;
use sterna_core::PartitionId;
use sterna_core::node::Input;
use tokio::time::Instant;

use super::Error;
use super::emulated_disk::EmulatedDisk;
use super::state::StoreState;
use super::sync_latency::SyncLatency;
use super::wal::Wal;
use super::writer::GROUP_COMMIT_MAX;

/// If no further write follows within this time, the log is [sealed](Wal::seal). That costs a sync, for which the next write may have
/// to wait.
const SEAL_AFTER: Duration = Duration::from_secs(1);

/// Work for the [`LogThread`].
#[derive(Debug)]
pub(super) enum LogRequest {
    /// Append these writes and sync them.
    Append(Vec<(PartitionId, Persist)>),
    /// Sync a mark after the last write.
    Seal,
    /// Give back disk space that the logs do not need.
    Trim,
    /// Complete the queued work, and end the thread.
    Stop,
}

/// Appends to the write-ahead log.
pub(super) struct LogThread {
    wal: Wal,
    /// Whether a sync mark follows the last write.
    is_sealed: bool,
    emulated_disk: Option<EmulatedDisk>,
    latency: SyncLatency,
    shared: Arc<StoreState>,
}

impl LogThread {
    pub(super) fn new(wal: Wal, shared: Arc<StoreState>) -> Self {
        Self {
            wal,
            is_sealed: false,
            emulated_disk: EmulatedDisk::from_environment(),
            latency: SyncLatency::default(),
            shared,
        }
    }

    pub(super) fn run(mut self, queue: &flume::Receiver<LogRequest>) {
        self.shared.watch_thread();
        let mut is_stopping = false;
        while !is_stopping {
            let first = self.next(queue);
            let (mut writes, mut must_trim, mut must_seal) = (Vec::new(), false, false);
            // Group commit: everything that is queued shares one sync.
            let more = queue.try_iter().take(GROUP_COMMIT_MAX);
            for request in iter::once(first).chain(more) {
                match request {
                    LogRequest::Append(more) => writes.extend(more),
                    LogRequest::Seal => must_seal = true,
                    LogRequest::Trim => must_trim = true,
                    LogRequest::Stop => is_stopping = true,
                }
            }
            self.shared.watchdog.log.set(Some(Instant::now()));
            let mut result = self.append(writes);
            if must_trim && result.is_ok() {
                result = self.wal.trim();
            }
            if (must_seal || is_stopping) && result.is_ok() {
                result = self.seal();
            }
            self.shared.watchdog.log.set(None);
            if let Err(error) = result {
                return self.shared.fail(&error);
            }
        }
    }

    fn next(&self, queue: &flume::Receiver<LogRequest>) -> LogRequest {
        if self.is_sealed {
            return queue.recv().unwrap_or(LogRequest::Stop);
        }

        match queue.recv_timeout(SEAL_AFTER) {
            Ok(request) => request,
            Err(RecvTimeoutError::Timeout) => LogRequest::Seal,
            Err(RecvTimeoutError::Disconnected) => LogRequest::Stop,
        }
    }

    fn seal(&mut self) -> Result<(), Error> {
        self.is_sealed = true;
        self.wal.seal()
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
            self.seal()?;
            self.latency.on_sync(0, self.finish_sync(started, 0));
        }

        let latency = micros(self.latency.get());
        self.shared
            .counters
            .sync_latency_micros
            .store(latency, Relaxed);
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
