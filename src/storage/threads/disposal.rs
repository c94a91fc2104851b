//! The thread that frees memtables and deletes compacted tables, one at a time. While the file system deletes a large file, syncs wait.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::queue::Queue;
use super::worker::Worker;
use crate::disk::{DiskCall, Error, watched};

/// After each item, the thread pauses for as long as that has taken, up to this limit.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Takes what the [`DisposalThread`] shall drop.
#[derive(Clone, Default)]
pub(crate) struct Disposal {
    pub(crate) queue: Arc<Queue<Box<dyn Send>>>,
}

impl Disposal {
    /// Drops an item on the thread. If that never runs, the item is dropped with the last clone of this value. Once the store is stopped,
    /// no client waits any more, and the item is dropped at once.
    pub(crate) fn add(&self, item: impl Send + 'static) {
        self.queue.send(Box::new(item));
    }
}

pub(crate) struct DisposalThread;

impl Worker for DisposalThread {
    const NAME: &str = "sterna-dispose";
    type Request = Box<dyn Send>;

    fn on_request(&mut self, item: Box<dyn Send>) -> Result<(), Error> {
        let began = Instant::now();
        watched(DiskCall::Background, || drop(item));
        std::thread::park_timeout(began.elapsed().min(PAUSE_MAX));
        Ok(())
    }
}
