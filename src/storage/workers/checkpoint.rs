//! The thread that commits write buffers to the database. Each becomes one atomic, synced batch: a checkpoint. After a crash, the
//! state machines begin with the last checkpoint, and apply the following entries of their Raft logs again.

use std::sync::Arc;
use std::time::Duration;

use sterna_core::node::{Input, SyncId};
use sterna_core::{ArchiveOp, ColumnFamily, Order, Span};

use super::state::StoreState;
use crate::database::{Engine, Snapshot, journal, marker};
use crate::disk::Error;
use crate::open::StoreIdent;
use crate::threads::Worker;

/// How often readers get the tables that were compacted meanwhile.
const REFRESH_EVERY: Duration = Duration::from_millis(500);
/// How long a checkpoint waits for the readers of an old write buffer.
const READERS_WAIT: Duration = Duration::from_millis(10);

/// The requests that wait for a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// They are done before the syncs are reported, after which the write-ahead log gives up the same entries.
    pub(super) archive_ops: Vec<ArchiveOp>,
    pub(super) syncs: Vec<SyncId>,
    /// Requests that also flush all memtables. They are answered when that is done.
    pub(super) flushes: Vec<flume::Sender<()>>,
    /// A purge that fills the journal. It is answered with the flushes.
    pub(super) padding: Option<flume::Sender<()>>,
    /// Whether the checkpoint also writes the [`marker`].
    pub(super) has_marker: bool,
    /// Requests to show readers the rows that were replaced in the tables. They are answered with the flushes.
    pub(super) reveals: Vec<flume::Sender<()>>,
}

/// Work for the [`CheckpointThread`].
pub(super) struct Checkpoint {
    /// The last snapshot in which the buffer was the active one.
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) waiters: Waiters,
}

/// Commits sealed write buffers to the database. It ends after the writer, which owns its queue.
pub(super) struct CheckpointThread {
    pub(super) engine: Engine,
    pub(super) identity: StoreIdent,
    /// Gets a message at the start, and after each checkpoint.
    pub(super) done: flume::Sender<()>,
    pub(super) shared: Arc<StoreState>,
}

impl Worker for CheckpointThread {
    const NAME: &str = "sterna-checkpoint";
    type Request = Checkpoint;

    fn on_start(&mut self) -> Result<(), Error> {
        _ = self.done.send(());
        Ok(())
    }

    fn on_request(&mut self, checkpoint: Checkpoint) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let write = || self.write(checkpoint);
        shared.watchdog.checkpoint.during(write)?;
        // The writer does not wait for its final checkpoint.
        _ = self.done.send(());
        Ok(())
    }

    fn timeout(&self) -> Option<Duration> {
        Some(REFRESH_EVERY)
    }

    fn on_timeout(&mut self) -> Result<(), Error> {
        if self.engine.refresh()? {
            self.publish();
        }
        Ok(())
    }
}

/// The compactors stop only now, because the last checkpoint may have waited for them.
impl Drop for CheckpointThread {
    fn drop(&mut self) {
        self.shared.compactors.iter().for_each(|it| it.stop());
    }
}

impl CheckpointThread {
    fn write(&mut self, Checkpoint { snapshot, waiters }: Checkpoint) -> Result<(), Error> {
        let buffer = Arc::clone(&snapshot.active);

        // This frees the buffer of the last checkpoint, which would take the writer or the event loop too long. A short read may still
        // have it, so wait a moment to be its last owner.
        let last_buffer = Arc::clone(&snapshot.sealed);
        drop(snapshot);
        if Arc::strong_count(&last_buffer) > 1 {
            std::thread::park_timeout(READERS_WAIT);
        }
        drop(last_buffer);

        let all = Span::prefix(&[]);
        let changes = ColumnFamily::ALL.into_iter().flat_map(|space| {
            let changes = buffer.range(u64::MAX, space, &all, Order::Ascending);
            changes.map(move |change| (space, change))
        });
        self.identity.number += 1;
        let padding = waiters.padding.is_some().then(journal::padding);
        let changes = changes.chain(padding.into_iter().flatten());
        let changes = changes.chain(waiters.has_marker.then(marker).into_iter().flatten());
        let changes = changes.chain([self.identity.change()]);
        self.engine.commit(changes, self.identity.tail())?;

        if waiters.reveals.is_empty() {
            self.publish();
        } else {
            self.engine.reset_caches();
            self.publish();
            self.shared.snapshots.reset_gaps();
        }

        let shared = &self.shared;
        shared.archive.change(waiters.archive_ops, &shared.disposal);
        if !waiters.syncs.is_empty() {
            shared.send(Input::StoreSynced(waiters.syncs));
        }

        if self.engine.is_flush_due() || !waiters.flushes.is_empty() {
            self.engine.flush()?;
            self.publish();
        }

        let answers = waiters.flushes.into_iter().chain(waiters.padding);
        for done in answers.chain(waiters.reveals) {
            // Its receiver waits, unless the store is being closed.
            _ = done.send(());
        }
        Ok(())
    }

    fn publish(&self) {
        self.shared.snapshots.set_database(self.engine.snapshot());
    }
}
