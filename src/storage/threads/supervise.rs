//! Runs engine code that may panic or hang.
//!
//! In production a panic ends the process. The panic hook first leaves a damage mark for the next start.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, Once, mpsc};
use std::thread;

use sterna_core::Duration;

use crate::disk::{DataState, Error, mark};
use crate::mutex::lock;

/// The name of the engine's own threads.
pub(crate) const ENGINE_THREAD: &str = "fjall:worker";

/// Data directories of the stores that are open in this process.
static OPEN: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

thread_local! {
    /// The data directory that a panic of this thread marks, and the state in that mark.
    static WATCHED: RefCell<Option<(PathBuf, DataState)>> = const { RefCell::new(None) };
}

/// From now on, a panic of this thread marks the data directory.
pub(super) fn watch_thread(data: &Path, state: DataState) {
    install_hook();
    WATCHED.with_borrow_mut(|watched| *watched = Some((data.to_owned(), state)));
}

/// From now on, a panic of one of the engine's own threads marks this data directory as suspect.
pub(crate) fn watch_engine(data: &Path) {
    install_hook();
    lock(&OPEN).insert(data.to_owned());
}

fn install_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            note_panic(&info.to_string());
            before(info);
        }));
    });
}

fn note_panic(reason: &str) {
    let watched = WATCHED.try_with(|watched| watched.borrow().clone());
    if let Ok(Some((data, state))) = watched {
        return mark(&data, state, reason);
    }
    if thread::current().name() == Some(ENGINE_THREAD)
        && let Ok(open) = OPEN.try_lock()
    {
        for data in open.iter() {
            mark(data, DataState::Suspect, reason);
        }
    }
}

/// Runs a function on its own thread. A panic marks the store as damaged and becomes an error.
///
/// # Errors
/// The function failed, panicked, or timed out. After a timeout its thread keeps running.
pub(crate) fn run<T: Send + 'static>(
    data: &Path,
    action: &'static str,
    timeout: Duration,
    operation: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (ended, end) = mpsc::sync_channel(1);
    let watched = data.to_owned();
    let thread = thread::Builder::new()
        .name("sterna-open".to_owned())
        .spawn(move || {
            watch_thread(&watched, DataState::Damaged);
            let result = operation();
            if ended.send(()).is_err() {
                tracing::warn!(action, "the operation ended after its timeout");
            }
            result
        })
        .map_err(Error::Thread)?;

    if end.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Timeout) {
        let seconds = timeout.as_secs();
        return Err(Error::Timeout { action, seconds });
    }
    thread.join().unwrap_or_else(|panic| {
        let reason = panic_message(&*panic);
        Err(Error::Panicked { action, reason })
    })
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default()
}
