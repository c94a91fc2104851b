//! The thread that finds the rows of replicas that are erased. That reads all their data, so the writer only gets the names.

use std::sync::Arc;
use std::time::Duration;

use sterna_core::state::Erasure;

use super::state::StoreState;
use super::writer::WriteRequest;

/// How often to poll whether the write buffer has room.
const ROOM_PAUSE: Duration = Duration::from_millis(5);

pub(super) struct EraserThread {
    pub(super) writer: flume::Sender<WriteRequest>,
    /// The size of a full write buffer.
    pub(super) buffer_bytes: u64,
    pub(super) shared: Arc<StoreState>,
}

impl EraserThread {
    /// Takes one step of each erasure that it gets. Runs until the writer has ended.
    pub(super) fn run(self, queue: &flume::Receiver<Erasure>) {
        self.shared.watch_thread();

        for mut erasure in queue {
            let rows = match erasure.next_rows(&*self.shared.snapshots.load()) {
                Ok(rows) => rows,
                Err(error) => return self.shared.fail(&error.into()),
            };

            // Sending fails only if the writer has ended. The next start then erases the rest.
            if !erasure.is_done() && self.is_buffer_half_full() {
                _ = self.writer.send(WriteRequest::Checkpoint);
                self.await_next_buffer(queue);
            }
            _ = self.writer.send(WriteRequest::Erase(erasure, rows));
        }
    }

    /// The other half is for clients, who would all wait if the buffer were full.
    fn is_buffer_half_full(&self) -> bool {
        self.shared.snapshots.load().active.bytes() as u64 > self.buffer_bytes / 2
    }

    fn await_next_buffer(&self, queue: &flume::Receiver<Erasure>) {
        let active = || Arc::downgrade(&self.shared.snapshots.load().active);

        // Clients may fill each buffer at once.
        let full = active();
        while self.is_buffer_half_full() && active().ptr_eq(&full) && !queue.is_disconnected() {
            std::thread::park_timeout(ROOM_PAUSE);
        }
    }
}
