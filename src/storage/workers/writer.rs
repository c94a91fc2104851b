//! The thread that applies committed log entries to the write buffer. It never waits for the [log](super::log_thread):
//! `sterna_core::node` decides what must be on disk before what.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use bytes::Bytes;
use sterna_core::node::{Applied, Applier, Input, StoreOp};
use sterna_core::state::ReplicaWipe;
use sterna_core::{ColumnFamily, PartitionId, Read as _, Span};
use tokio::time::Instant;

use super::checkpoint::{Checkpoint, Waiters};
use super::copies::{Copies, Route};
use super::stagers::Stagers;
use super::state::StoreState;
use crate::database::{Batch, OrderedName, StagedStore};
use crate::disk::{Error, free_bytes};
use crate::lsm::{self, Throttle};
use crate::threads::{Queue, Worker};

/// A change stays in the write buffer for this long before a checkpoint is due. After a crash, that much is applied again.
const CHECKPOINT_AFTER: Duration = Duration::from_secs(3);
/// If a checkpoint is due while the last one runs, the writer checks again after this time.
const CHECKPOINT_RETRY: Duration = Duration::from_millis(5);
/// A checkpoint that has run for longer slows the writes.
const CHECKPOINT_SLOW: Duration = Duration::from_secs(1);
/// Records in one step of the conversion of older data. A record counts once more for each KiB.
const CONVERTED_RECORDS: usize = 1_024;
/// After a step, the conversion pauses for this multiple of its time.
const CONVERSION_PAUSE: u32 = 3;
/// While the disk is nearly full, the conversion checks again after this time.
const CONVERSION_RETRY: Duration = Duration::from_secs(1);

/// Work for the [`WriterThread`].
#[derive(Debug)]
pub(super) enum WriteRequest {
    Ops(Vec<StoreOp>),
    /// Delete these rows, which are the next of a wipe.
    Wipe(ReplicaWipe, Vec<(ColumnFamily, Vec<u8>)>),
    /// The ingester has written a piece of a copy.
    Ingested,
    /// The ingester has finished with this partition.
    Resume(PartitionId),
    /// Begin a checkpoint soon.
    Checkpoint,
    /// Flush all memtables, and then answer.
    Flush(flume::Sender<()>),
    /// The same, with a new [marker](crate::database::marker).
    Mark(flume::Sender<()>),
    /// Show readers the rows that were replaced in the tables, and then answer.
    Reveal(flume::Sender<()>),
    /// Add [padding](crate::database::journal::padding) to a checkpoint, and then answer.
    Pad(flume::Sender<()>),
    /// Narrow the bounds in the heads of these keys, and then answer.
    Narrow(PartitionId, Vec<Vec<u8>>, flume::Sender<()>),
}

/// Applies committed log entries to the write buffer, and begins checkpoints. It owns the queues of the stagers, the wiper, the
/// ingester and the checkpoint thread, so these end after it.
pub(super) struct WriterThread {
    pub(super) queue: Arc<Queue<WriteRequest>>,
    pub(super) applier: Applier,
    pub(super) stagers: Stagers,
    /// What the batches since the last pause will take in memtables.
    pub(super) unpaid_bytes: u64,
    pub(super) checkpoints: Queue<Checkpoint>,
    /// Has a message while no checkpoint runs.
    pub(super) checkpoint_done: flume::Receiver<()>,
    /// When the next checkpoint is due. `None` if there is no need for one.
    pub(super) checkpoint_at: Option<Instant>,
    /// When the last checkpoint has begun.
    pub(super) checkpoint_began: Instant,
    /// Keeps the write buffer from filling before a slow checkpoint has ended.
    pub(super) buffer_throttle: Throttle,
    /// The earliest time for the next step of the conversion of older data.
    pub(super) convert_at: Instant,
    pub(super) waiters: Waiters,
    pub(super) wiper: Queue<ReplicaWipe>,
    pub(super) copies: Copies,
    /// The partitions that wait for the wiper or the ingester, each with the operations that must follow.
    pub(super) held: BTreeMap<PartitionId, Vec<StoreOp>>,
    pub(super) shared: Arc<StoreState>,
}

impl Worker for WriterThread {
    const NAME: &str = "sterna-writer";
    type Request = WriteRequest;

    fn on_request(&mut self, first: WriteRequest) -> Result<(), Error> {
        self.step(Some(first))
    }

    /// The time until a checkpoint or the conversion may be due.
    fn timeout(&self) -> Option<Duration> {
        let now = Instant::now();
        let retry_at = now + CHECKPOINT_RETRY;
        let checkpoint = self.checkpoint_at.map(|due| due.max(retry_at));
        let conversion = self.applier.is_converting().then_some(self.convert_at);
        let due = checkpoint.into_iter().chain(conversion).min()?;
        Some(due.saturating_duration_since(now))
    }

    fn on_timeout(&mut self) -> Result<(), Error> {
        self.step(None)
    }

    fn on_stop(&mut self) -> Result<(), Error> {
        if self.checkpoint_at.is_some() && self.checkpoint_done.recv().is_ok() {
            self.begin_checkpoint();
        }
        Ok(())
    }
}

impl WriterThread {
    /// Writes everything that is queued as one batch, and then does what is due.
    fn step(&mut self, first: Option<WriteRequest>) -> Result<(), Error> {
        let (queue, shared) = (Arc::clone(&self.queue), Arc::clone(&self.shared));
        let mut work = Vec::new();
        for request in first.into_iter().chain(queue.take_waiting()) {
            match request {
                WriteRequest::Ops(ops) => work.extend(ops),
                WriteRequest::Wipe(wipe, rows) => {
                    // What has waited for the wipe is older than all other work.
                    work.splice(..0, self.wipe(wipe, rows));
                }
                WriteRequest::Ingested => self.copies.on_ingested(),
                WriteRequest::Resume(partition) => {
                    work.splice(..0, self.held.remove(&partition).unwrap_or_default());
                }
                WriteRequest::Mark(done) => {
                    self.waiters.has_marker = true;
                    self.waiters.flushes.push(done);
                    self.checkpoint_within(Duration::ZERO);
                }
                WriteRequest::Reveal(done) => {
                    self.waiters.reveals.push(done);
                    self.checkpoint_within(Duration::ZERO);
                }
                WriteRequest::Pad(done) => {
                    self.waiters.padding = Some(done);
                    self.checkpoint_within(Duration::ZERO);
                }
                WriteRequest::Narrow(partition, keys, done) => {
                    let narrow = || self.narrow(partition, &keys);
                    shared.watchdog.writer.during(narrow)?;

                    // Its receiver waits, unless the store is being closed.
                    _ = done.send(());
                }
                WriteRequest::Checkpoint => self.checkpoint_within(Duration::ZERO),
                WriteRequest::Flush(done) => {
                    self.waiters.flushes.push(done);
                    self.checkpoint_within(Duration::ZERO);
                }
            }
        }
        let write = || self.write_all(work).and_then(|()| self.convert());
        shared.watchdog.writer.during(write)?;

        self.slow_down();
        let is_due = self.checkpoint_at.is_some_and(|due| due <= Instant::now());
        if is_due && self.checkpoint_done.try_recv().is_ok() {
            self.begin_checkpoint();
        }
        Ok(())
    }

    /// Pauses after a batch while compactions or checkpoints are behind.
    fn slow_down(&mut self) {
        let bytes = std::mem::take(&mut self.unpaid_bytes);
        let began = Instant::now();
        let time = self.shared.compaction_backlog().time_for(bytes);
        let for_compactions = self.shared.throttle.on_batch(time, began);
        let time = self.buffer_time_for(bytes);
        let for_checkpoint = self.buffer_throttle.on_batch(time, began);

        let delay = for_compactions.max(for_checkpoint);
        while began.elapsed() < delay {
            std::thread::park_timeout(delay.saturating_sub(began.elapsed()));
        }
    }

    /// The [`paced_time`] of writes of this size, if a checkpoint runs.
    fn buffer_time_for(&self, bytes: u64) -> Duration {
        if !self.checkpoint_done.is_empty() {
            return Duration::ZERO;
        }

        let used = self.shared.snapshots.load().active.bytes() as u64;
        let room = self.shared.cache.buffer_bytes().saturating_sub(used);
        paced_time(bytes, room, self.checkpoint_began.elapsed())
    }

    /// Converts or indexes the next records of an earlier release, if that is due.
    fn convert(&mut self) -> Result<(), Error> {
        if !self.applier.is_converting() || Instant::now() < self.convert_at {
            return Ok(());
        }
        let (began, shared) = (Instant::now(), &self.shared);
        if free_bytes(&shared.data_dir).is_some_and(|free| free < shared.limits.disk_low_bytes) {
            self.convert_at = began + CONVERSION_RETRY;
            return Ok(());
        }
        let committed = shared.snapshots.load();
        let mut staged = StagedStore::new(&*committed, &shared.watchdog.writer);
        self.applier.convert(CONVERTED_RECORDS, &mut staged)?;
        self.commit(vec![staged.batch]);
        self.checkpoint_if_full();
        self.convert_at = Instant::now() + began.elapsed() * CONVERSION_PAUSE;
        if !self.applier.is_converting() {
            tracing::info!(
                "the data of this node is converted, and all its Redis keys have head rows"
            );
        }
        Ok(())
    }

    fn narrow(&mut self, partition: PartitionId, keys: &[Vec<u8>]) -> Result<(), Error> {
        let committed = self.shared.snapshots.load();
        let mut staged = StagedStore::new(&*committed, &self.shared.watchdog.writer);
        self.applier.narrow_bounds(partition, keys, &mut staged)?;

        self.commit(vec![staged.batch]);
        self.checkpoint_if_full();
        Ok(())
    }

    fn write_all(&mut self, work: Vec<StoreOp>) -> Result<(), Error> {
        let mut syncs = Vec::new();
        let mut group = Vec::with_capacity(work.len());

        for op in work {
            let partition = op.partition();
            if let Some(waiting) = self.held.get_mut(&partition) {
                waiting.push(op);
                continue;
            }
            if let StoreOp::Archive(op) = op {
                self.waiters.archive_ops.push(op);
                self.checkpoint_within(CHECKPOINT_AFTER);
                continue;
            }

            match self.copies.route(op) {
                Route::Gathered(bytes) => _ = self.shared.counters.bytes.fetch_add(bytes, Relaxed),
                Route::Wait(op) => _ = self.held.insert(partition, vec![op]),
                Route::Buffer(StoreOp::Clear(_)) => {
                    self.write(std::mem::take(&mut group))?;
                    self.held.insert(partition, Vec::new());
                    self.shared.counters.running_wipes.fetch_add(1, SeqCst);
                    self.wiper.send(self.applier.begin_wipe(partition)?);
                }
                Route::Buffer(op) => {
                    syncs.extend(op.sync());
                    group.push(op);
                }
            }
        }
        self.write(group)?;

        let confirmed = self.copies.advance();
        if !confirmed.is_empty() {
            let applied = confirmed.into_iter().map(Applied::empty);
            self.shared.send(Input::Applied(applied.collect()));
        }

        // Register the syncs only now: a checkpoint that began in between lacks some of the writes before them.
        for sync in syncs {
            self.waiters.syncs.push(sync);
            self.checkpoint_within(if sync.is_urgent {
                Duration::ZERO
            } else {
                CHECKPOINT_AFTER
            });
        }
        Ok(())
    }

    fn write(&mut self, work: Vec<StoreOp>) -> Result<(), Error> {
        if self.shared.is_cold() {
            self.shared
                .prefetch_and_wait(work.iter().flat_map(StoreOp::prefetches));
        }

        let (parts, applied) = self.stagers.stage(&mut self.applier, work, &self.shared)?;
        self.commit(parts);
        if !applied.is_empty() {
            self.shared.send(Input::Applied(applied));
        }
        self.checkpoint_if_full();
        Ok(())
    }

    /// Deletes the next rows of a wipe. After the last ones, returns the operations that have waited for it.
    fn wipe(&mut self, wipe: ReplicaWipe, rows: Vec<(ColumnFamily, Vec<u8>)>) -> Vec<StoreOp> {
        let mut batch = Batch::new();
        for (space, name) in rows {
            let changes = batch.entry(space).or_default();
            changes.insert(OrderedName::new(name), None);
        }
        self.commit(vec![batch]);

        if wipe.is_done() {
            self.shared.counters.running_wipes.fetch_sub(1, SeqCst);
            return self.held.remove(&wipe.partition).unwrap_or_default();
        }

        self.wiper.send(wipe);
        Vec::new()
    }

    fn commit(&mut self, parts: Vec<Batch>) {
        if parts.iter().all(Batch::is_empty) {
            return;
        }
        let size = |(name, value): (&OrderedName, &Option<Bytes>)| {
            name.1.len() + value.as_ref().map_or(0, Bytes::len)
        };
        let families = || parts.iter().flat_map(Batch::values);
        let bytes: usize = families().flatten().map(size).sum();
        let rows: usize = families().map(BTreeMap::len).sum();
        self.unpaid_bytes += (bytes + rows * lsm::MEMTABLE_ROW_BYTES) as u64;

        self.shared.snapshots.commit(parts);
        let written_bytes = self.shared.counters.bytes.fetch_add(bytes as u64, Relaxed);
        self.shared.pins.release(written_bytes);
        self.shared.counters.commits.fetch_add(1, Relaxed);
        self.checkpoint_within(CHECKPOINT_AFTER);
    }

    /// If the write buffer is full, waits for the last checkpoint and begins the next.
    fn checkpoint_if_full(&mut self) {
        let bytes = self.shared.snapshots.load().active.bytes() as u64;
        if bytes < self.shared.cache.buffer_bytes() {
            return;
        }
        let watchdog = &self.shared.watchdog;
        watchdog.writer_stalled.set(Some(Instant::now()));
        watchdog.writer.set(None);
        let done = self.checkpoint_done.recv();
        watchdog.writer.set(Some(Instant::now()));
        watchdog.writer_stalled.set(None);
        // The checkpoint thread ends early only after a failure, and then the process or the node stops.
        if done.is_ok() {
            self.begin_checkpoint();
        }
    }

    fn checkpoint_within(&mut self, time: Duration) {
        let at = Instant::now() + time;
        self.checkpoint_at = Some(self.checkpoint_at.map_or(at, |due| due.min(at)));
    }

    /// Seals the write buffer and passes it to the checkpoint thread. The last checkpoint must be done.
    fn begin_checkpoint(&mut self) {
        // Once the records outgrow the caches, large values get summaries.
        let (snapshots, all) = (&self.shared.snapshots, Span::prefix(&[]));
        let stored = snapshots.load().stored_bytes(ColumnFamily::Records, &all);
        if stored > self.shared.cache.scaled_bytes() {
            self.applier.want_summaries();
        }

        self.checkpoint_at = None;
        self.checkpoint_began = Instant::now();
        self.checkpoints.send(Checkpoint {
            snapshot: snapshots.seal(),
            waiters: std::mem::take(&mut self.waiters),
        });
    }
}

/// How long writes must take, so that the room in the buffer lasts if the running checkpoint takes as long again. A full buffer would
/// stop all clients until its end.
fn paced_time(bytes: u64, room: u64, running_for: Duration) -> Duration {
    if bytes == 0 || running_for < CHECKPOINT_SLOW {
        return Duration::ZERO;
    }

    running_for.mul_f64(bytes as f64 / room.max(bytes) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_checkpoint_paces_writes() {
        let quick = CHECKPOINT_SLOW.saturating_sub(Duration::from_micros(1));
        assert_eq!(paced_time(1, 4, quick), Duration::ZERO);
        assert_eq!(paced_time(1, 4, CHECKPOINT_SLOW), CHECKPOINT_SLOW / 4);
        assert_eq!(paced_time(0, 0, CHECKPOINT_SLOW), Duration::ZERO);
    }

    #[test]
    fn the_buffer_outlasts_a_checkpoint_of_a_minute() {
        let batch_bytes = 10_000;
        let mut room = 32_000_000;
        let mut running_for = CHECKPOINT_SLOW;

        while running_for < Duration::from_mins(1) {
            assert!(room > batch_bytes, "full after {running_for:?}");
            room -= batch_bytes;
            running_for += paced_time(batch_bytes, room, running_for);
        }
    }
}
