//! The thread that frees memtables and deletes merged tables, one at a time. While the file system deletes a large file, syncs wait.

use std::time::Duration;

use tokio::time::Instant;

use super::disk_calls::{DiskCall, watched};

/// After each item, the thread pauses for as long as that has taken, up to this limit.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// `None` ends the thread.
type Item = Option<Box<dyn Send>>;

#[derive(Clone)]
pub(super) struct Disposal {
    sender: flume::Sender<Item>,
    queue: flume::Receiver<Item>,
}

impl Disposal {
    pub(super) fn new() -> Self {
        let (sender, queue) = flume::unbounded();
        Self { sender, queue }
    }

    /// Drops an item on the thread. If that does not run, the item is dropped with the last clone of this value.
    pub(super) fn add(&self, item: impl Send + 'static) {
        // This cannot fail, because `self` has a receiver.
        _ = self.sender.send(Some(Box::new(item)));
    }

    pub(super) fn stop(&self) {
        _ = self.sender.send(None);
    }

    pub(super) fn run(&self) {
        while let Ok(Some(item)) = self.queue.recv() {
            let began = Instant::now();
            watched(DiskCall::Background, || drop(item));
            std::thread::park_timeout(began.elapsed().min(PAUSE_MAX));
        }
    }
}
