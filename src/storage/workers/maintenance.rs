//! What the workers share that work on whole tables: to [reclaim space](super::reclaim), [purge](super::purge), [wipe](super::wiper) and
//! [ingest](super::ingester).

use std::fs;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};

use flume::RecvTimeoutError;
use sterna_core::Duration;
use tokio::time::Instant;

use super::log_thread::LogRequest;
use super::state::StoreState;
use super::writer::WriteRequest;
use crate::database::Tables;
use crate::disk::{DiskCall, free_bytes, watched};
use crate::lsm::{Compactor, table_numbers};
use crate::threads::Queue;

/// A compaction must leave this much free space.
const FREE_BYTES_MIN: u64 = 32 << 20;
/// How long a step waits for the space of the tables that the last one has compacted.
const DELETIONS_WAIT_MAX: Duration = Duration::from_secs(10);

/// Held while a node does a full compaction.
static FULL_COMPACTION_TURN: Mutex<()> = Mutex::new(());
/// How often to poll for a turn, a flush or free space.
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The parts of a running store that such a worker needs.
#[derive(Clone)]
pub(super) struct Maintenance {
    pub(super) tables: Tables,
    pub(super) writer: Arc<Queue<WriteRequest>>,
    pub(super) log: Arc<Queue<LogRequest>>,
    pub(super) shared: Arc<StoreState>,
}

impl Maintenance {
    /// Waits until the compacted tables are nearly gone, and returns whether they are. Under an old snapshot, each step would cost space.
    pub(super) fn await_deletions(&self, compactor: &Compactor, table_bytes: u64) -> bool {
        self.shared.pins.release(self.written_bytes());
        let deadline = Instant::now() + DELETIONS_WAIT_MAX;

        while unlisted_table_bytes(compactor) > table_bytes / 2 {
            if Instant::now() > deadline || self.shared.threads.pause(POLL_PAUSE).is_break() {
                return false;
            }
        }
        true
    }

    /// The nodes of a development cluster share a disk. They take turns, so that only one needs room for a step.
    pub(super) fn take_turn(&self) -> ControlFlow<(), MutexGuard<'static, ()>> {
        loop {
            match FULL_COMPACTION_TURN.try_lock() {
                Ok(turn) => return ControlFlow::Continue(turn),
                Err(TryLockError::Poisoned(turn)) => {
                    return ControlFlow::Continue(turn.into_inner());
                }
                Err(TryLockError::WouldBlock) => self.shared.threads.pause(POLL_PAUSE)?,
            }
        }
    }

    /// Asks the writer to flush all memtables, and waits for their tables.
    pub(super) fn flush(&self) -> ControlFlow<()> {
        self.ask(|done| self.writer.send(WriteRequest::Flush(done)))
    }

    /// Prepares the [replacement](crate::lsm::Replacement) of spans to which nothing is written any more.
    ///
    /// The first flush takes all their rows into tables. The second writes a newer [marker](crate::database::marker). It also seals
    /// another write buffer: readers keep the last one as a cache, where the old rows would hide what replaces them.
    pub(super) fn freeze(&self) -> ControlFlow<()> {
        self.flush()?;
        self.ask(|done| self.writer.send(WriteRequest::Mark(done)))
    }

    /// Waits until readers see what has been replaced.
    pub(super) fn reveal(&self) -> ControlFlow<()> {
        self.ask(|done| self.writer.send(WriteRequest::Reveal(done)))
    }

    /// Waits until the top level of a column family has room for another table. Clients' writes go on filling it meanwhile.
    ///
    /// It does not wait for a compaction that lacks disk space, because the caller may be about to free some.
    pub(super) fn await_top_level(&self, compactor: &Compactor) -> ControlFlow<()> {
        while compactor.will_relieve_top() {
            self.shared.threads.pause(POLL_PAUSE)?;
        }
        self.shared.threads.check_stopped()
    }

    /// Sends a request to another worker, and waits for its answer.
    pub(super) fn ask<T>(&self, send: impl FnOnce(flume::Sender<T>)) -> ControlFlow<(), T> {
        let (sender, answers) = flume::unbounded();
        send(sender);

        // A worker that has failed or is stopping never answers.
        loop {
            match answers.recv_timeout(POLL_PAUSE) {
                Ok(answer) => return ControlFlow::Continue(answer),
                Err(RecvTimeoutError::Timeout) => self.shared.threads.check_stopped()?,
                Err(RecvTimeoutError::Disconnected) => return ControlFlow::Break(()),
            }
        }
    }

    /// Whether a compaction may write so many bytes.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        bytes + FREE_BYTES_MIN <= self.free_bytes()
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.shared.counters.bytes.load(Relaxed)
    }

    fn free_bytes(&self) -> u64 {
        free_bytes(&self.shared.data_dir).unwrap_or(u64::MAX)
    }

    pub(super) fn is_disk_low(&self) -> bool {
        self.free_bytes() < self.shared.limits.disk_low_bytes
    }
}

/// The size of the tables that are compacted but not deleted yet, and of those that are being written.
pub(crate) fn unlisted_table_bytes(compactor: &Compactor) -> u64 {
    let current = compactor.tree.shape().table_numbers();

    let tables = compactor.tree.keyspace.path().join("tables");
    watched(DiskCall::Background, || {
        let others = table_numbers(&tables).filter(|number| !current.contains(number));
        let files = others.flat_map(|number| fs::metadata(tables.join(number.to_string())));
        files.map(|file| file.len()).sum()
    })
}
