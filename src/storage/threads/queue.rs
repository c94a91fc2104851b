//! The queue through which a [worker](super::worker) gets its requests, and learns that it must stop.

use std::sync::Mutex;

use crate::mutex::lock;

/// The most requests that a worker handles together, in one batch or with one sync.
const GROUP_COMMIT_MAX: usize = 1024;

/// Requests for one worker, or for several of the same kind. Dropping the queue closes it.
pub(crate) struct Queue<T> {
    /// `None` once the queue is closed.
    sender: Mutex<Option<flume::Sender<T>>>,
    pub(crate) receiver: flume::Receiver<T>,
}

/// A queue without a limit of its own. Those who send must limit what they have in flight.
impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::of(flume::unbounded())
    }
}

impl Queue<()> {
    /// A queue that only wakes its worker. Any number of requests that wait together count as one.
    pub(crate) fn for_wakeups() -> Self {
        Self::of(flume::bounded(1))
    }
}

impl<T> Queue<T> {
    fn of((sender, receiver): (flume::Sender<T>, flume::Receiver<T>)) -> Self {
        let sender = Mutex::new(Some(sender));
        Self { sender, receiver }
    }

    /// Queues a request, and never waits. A closed queue drops the request, because the node is stopping.
    pub(crate) fn send(&self, request: T) {
        if let Some(sender) = &*lock(&self.sender) {
            // Only a queue for wakeups can be full, and then its worker wakes anyway.
            _ = sender.try_send(request);
        }
    }

    /// Takes the requests that wait now, for a group commit. The count is fixed first, because handling one request may bring another.
    pub(crate) fn take_waiting(&self) -> impl Iterator<Item = T> {
        let count = self.receiver.len().min(GROUP_COMMIT_MAX);
        self.receiver.try_iter().take(count)
    }

    /// Stops the workers after they have handled the queued requests.
    pub(crate) fn close(&self) {
        *lock(&self.sender) = None;
    }

    /// Stops the workers, and drops the queued requests.
    pub(crate) fn cancel(&self) {
        self.close();
        self.receiver.drain().for_each(drop);
    }
}
