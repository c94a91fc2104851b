//! The shape of all background work. A [`Worker`] says what to do with a request, after a timeout, and at its start and stop.
//! [`Threads`] gives it a thread, and runs the same loop for every kind.
//!
//! - **Stopping.** A worker ends when its [`Queue`] is closed and empty. A worker that another one needs until its end has its queue
//!   closed by that one. Work that takes long calls [`Threads::pause`] or [`Threads::check_stopped`] between its steps.
//! - **Failing.** A worker returns an error, which ends its thread, marks the store for the next start, and stops the node. A panic
//!   marks the store as suspect.
//! - **Being watched.** A worker wraps each call that waits for the disk in [`watched`](crate::disk::watched). If clients wait for
//!   all of its work, it also has a timer in the [`Watchdog`](super::watchdog::Watchdog).

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use flume::RecvTimeoutError;

use super::queue::Queue;
use super::supervise::watch_thread;
use crate::disk::{DataDir, DataState, Error, mark};
use crate::mutex::lock;

/// Called with the reason when the disk or the engine has failed. In production it is [`abort`], which does not return.
pub type OnFailure = Arc<dyn Fn(&str) + Send + Sync>;

/// Ends the process at once, without closing the store. Closing would repeat the failed sync, and the kernel may report success
/// although the data is not on disk.
pub fn abort(_reason: &str) {
    std::process::abort();
}

/// A kind of background work. All methods run on the worker's own thread.
pub(crate) trait Worker: Send + 'static {
    /// The name of the thread. Operators and scripts look for it.
    const NAME: &str;
    /// Lua nests up to 200 calls with large frames. Only the used pages take memory.
    const STACK_BYTES: usize = 32 << 20;

    type Request: Send + 'static;

    /// Runs before the first request.
    fn on_start(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn on_request(&mut self, request: Self::Request) -> Result<(), Error>;

    /// How long to wait for the next request, from now. `None` waits for ever.
    fn timeout(&self) -> Option<Duration> {
        None
    }

    /// Runs if no request has come within the [`timeout`](Self::timeout).
    fn on_timeout(&mut self) -> Result<(), Error> {
        Ok(())
    }

    /// Runs after the last request, unless the worker has failed.
    fn on_stop(&mut self) -> Result<(), Error> {
        Ok(())
    }
}

/// The threads of one store.
pub(crate) struct Threads {
    /// Each thread gets a copy, so the directory stays locked until the last one ends. `None` once the store is stopped.
    data: Mutex<Option<DataDir>>,
    stopped: Condvar,
    handles: Mutex<Vec<JoinHandle<()>>>,
    data_path: PathBuf,
    on_failure: OnFailure,
}

impl Threads {
    pub(crate) fn new(data: &DataDir, on_failure: OnFailure) -> Arc<Self> {
        Arc::new(Self {
            data: Mutex::new(Some(data.clone())),
            stopped: Condvar::new(),
            handles: Mutex::default(),
            data_path: data.path().to_owned(),
            on_failure,
        })
    }

    /// Starts a thread for a worker, unless the store is stopped.
    pub(crate) fn start<W: Worker>(
        self: &Arc<Self>,
        mut worker: W,
        queue: &Queue<W::Request>,
    ) -> Result<(), Error> {
        // This lock is held until the handle is stored. So after `stop`, `join` finds every thread.
        let running = lock(&self.data);
        let Some(data) = running.clone() else {
            return Ok(());
        };

        let (threads, requests) = (Arc::clone(self), queue.receiver.clone());
        let run = move || {
            watch_thread(data.path(), DataState::Suspect);
            if let Err(error) = serve(&mut worker, &requests) {
                threads.fail(&error);
            }
            // Dropping a worker may close files, which syncs them. That must follow `fail`, and needs the directory's lock.
            drop(worker);
            drop(data);
        };

        let thread = thread::Builder::new().name(W::NAME.to_owned());
        let handle = thread.stack_size(W::STACK_BYTES).spawn(run);
        let mut handles = lock(&self.handles);
        handles.retain(|handle| !handle.is_finished());
        handles.push(handle.map_err(Error::Thread)?);
        Ok(())
    }

    /// Marks the store for the next start, and ends the process.
    pub(crate) fn fail(&self, error: &Error) {
        let reason = error.to_string();
        mark(&self.data_path, error.data_state(), &reason);
        tracing::error!(reason, "the store has failed, the node stops");
        (self.on_failure)(&reason);
    }

    /// Waits for a time. Breaks as soon as the store is stopped.
    pub(crate) fn pause(&self, time: Duration) -> ControlFlow<()> {
        let data = lock(&self.data);
        drop(
            self.stopped
                .wait_timeout_while(data, time, |it| it.is_some()),
        );
        self.check_stopped()
    }

    /// Breaks if the store is stopped.
    pub(crate) fn check_stopped(&self) -> ControlFlow<()> {
        match *lock(&self.data) {
            Some(_) => ControlFlow::Continue(()),
            None => ControlFlow::Break(()),
        }
    }

    /// Ends all pauses, and lets no further thread start. The caller must also close the queues.
    pub(crate) fn stop(&self) {
        *lock(&self.data) = None;
        self.stopped.notify_all();
    }

    /// Waits until all threads of a stopped store have ended.
    pub(crate) fn join(&self) {
        for handle in lock(&self.handles).drain(..) {
            // The panic hook has reported a panic.
            _ = handle.join();
        }
    }
}

fn serve<W: Worker>(worker: &mut W, requests: &flume::Receiver<W::Request>) -> Result<(), Error> {
    worker.on_start()?;
    loop {
        let next = match worker.timeout() {
            Some(time) => requests.recv_timeout(time),
            None => requests.recv().map_err(RecvTimeoutError::from),
        };
        match next {
            Ok(request) => worker.on_request(request)?,
            Err(RecvTimeoutError::Timeout) => worker.on_timeout()?,
            Err(RecvTimeoutError::Disconnected) => return worker.on_stop(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::read_mark;

    /// Reports all that happens to it, and fails at the request `damage`.
    struct Recorder {
        log: flume::Sender<String>,
        timeout: Option<Duration>,
    }

    impl Recorder {
        fn record(&self, what: &str) -> Result<(), Error> {
            self.log.send(what.to_owned()).unwrap();
            match what {
                "damage" => Err(Error::Corrupt { what: "failure" }),
                _ => Ok(()),
            }
        }
    }

    impl Worker for Recorder {
        const NAME: &str = "recorder";
        type Request = &'static str;

        fn on_start(&mut self) -> Result<(), Error> {
            self.record(thread::current().name().unwrap())
        }

        fn on_request(&mut self, request: &'static str) -> Result<(), Error> {
            self.record(request)
        }

        fn timeout(&self) -> Option<Duration> {
            self.timeout
        }

        fn on_timeout(&mut self) -> Result<(), Error> {
            self.timeout = None;
            self.record("timeout")
        }

        fn on_stop(&mut self) -> Result<(), Error> {
            self.record("stop")
        }
    }

    impl Drop for Recorder {
        fn drop(&mut self) {
            self.record("drop").unwrap();
        }
    }

    struct Fixture {
        directory: tempfile::TempDir,
        threads: Arc<Threads>,
        queue: Queue<&'static str>,
        log: (flume::Sender<String>, flume::Receiver<String>),
    }

    impl Fixture {
        fn new() -> Self {
            let (directory, log) = (tempfile::tempdir().unwrap(), flume::unbounded());
            let failures: flume::Sender<String> = log.0.clone();
            let on_failure = Arc::new(move |reason: &str| failures.send(reason.into()).unwrap());
            Self {
                threads: Threads::new(&DataDir::lock(directory.path()).unwrap(), on_failure),
                directory,
                queue: Queue::default(),
                log,
            }
        }

        fn start(&self, timeout: Option<Duration>) {
            let log = self.log.0.clone();
            let worker = Recorder { log, timeout };
            self.threads.start(worker, &self.queue).unwrap();
        }

        fn close(&self) -> Vec<String> {
            self.threads.stop();
            self.queue.close();
            self.threads.join();
            self.log.1.drain().collect()
        }
    }

    #[test]
    fn a_worker_handles_what_was_queued_before_the_close_and_nothing_later() {
        let it = Fixture::new();
        it.queue.send("a");
        it.queue.send("b");
        it.queue.close();
        it.queue.send("late");
        it.start(None);
        assert_eq!(it.close(), ["recorder", "a", "b", "stop", "drop"]);
    }

    #[test]
    fn a_cancelled_queue_drops_its_requests() {
        let it = Fixture::new();
        it.queue.send("a");
        it.queue.cancel();
        it.start(None);
        assert_eq!(it.close(), ["recorder", "stop", "drop"]);
    }

    #[test]
    fn a_worker_without_requests_gets_its_timeout() {
        let it = Fixture::new();
        it.start(Some(Duration::from_millis(1)));
        assert_eq!(
            Vec::from_iter(it.log.1.iter().take(2)),
            ["recorder", "timeout"]
        );
        assert_eq!(it.close(), ["stop", "drop"]);
    }

    #[test]
    fn an_error_marks_the_store_and_stops_the_node_before_the_worker_is_dropped() {
        let it = Fixture::new();
        it.queue.send("damage");
        it.queue.send("a");
        it.start(None);
        assert_eq!(it.close(), ["recorder", "damage", "failure", "drop"]);
        assert!(read_mark(it.directory.path()).unwrap().is_some());
    }

    #[test]
    fn the_directory_stays_locked_until_the_last_thread_has_ended() {
        let it = Fixture::new();
        it.start(None);
        it.threads.stop();
        assert!(matches!(
            DataDir::lock(it.directory.path()),
            Err(Error::InUse)
        ));
        it.close();
        DataDir::lock(it.directory.path()).unwrap();
    }

    #[test]
    fn a_stopped_store_starts_no_thread_and_does_not_pause() {
        let it = Fixture::new();
        assert!(it.threads.pause(Duration::ZERO).is_continue());
        it.threads.stop();
        it.start(None);
        assert!(it.threads.pause(Duration::from_hours(1)).is_break());
        assert_eq!(it.close(), ["drop"]);
    }
}
