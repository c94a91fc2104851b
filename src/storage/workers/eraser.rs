//! The thread that finds the rows of replicas that are erased. That reads all their data, so the writer only gets the names.

use std::sync::Arc;
use std::time::Duration;

use sterna_core::state::Erasure;

use super::state::StoreState;
use super::writer::WriteRequest;
use crate::disk::Error;
use crate::threads::{Queue, Worker};

/// How often to poll whether the write buffer has room.
const ROOM_PAUSE: Duration = Duration::from_millis(5);

pub(super) struct EraserThread {
    pub(super) writer: Arc<Queue<WriteRequest>>,
    pub(super) shared: Arc<StoreState>,
}

impl Worker for EraserThread {
    const NAME: &str = "sterna-erase";
    type Request = Erasure;

    /// Takes one step of an erasure. If the writer is stopped meanwhile, the next start erases the rest.
    fn on_request(&mut self, mut erasure: Erasure) -> Result<(), Error> {
        let rows = erasure.next_rows(&*self.shared.snapshots.load())?;

        if !erasure.is_done() && self.is_buffer_half_full() {
            self.writer.send(WriteRequest::Checkpoint);
            self.await_next_buffer();
        }
        self.writer.send(WriteRequest::Erase(erasure, rows));
        Ok(())
    }
}

impl EraserThread {
    /// The other half is for clients, who would all wait if the buffer were full.
    fn is_buffer_half_full(&self) -> bool {
        self.shared.snapshots.load().active.bytes() as u64 > self.shared.cache.buffer_bytes() / 2
    }

    fn await_next_buffer(&self) {
        let active = || Arc::downgrade(&self.shared.snapshots.load().active);

        // Clients may fill each buffer at once.
        let full = active();
        while self.is_buffer_half_full() && active().ptr_eq(&full) {
            if self.shared.threads.pause(ROOM_PAUSE).is_break() {
                return;
            }
        }
    }
}
