//! Pauses between attempts, and when to give up.

use std::future::pending;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sterna_client::{Error, Outcome};
use tokio::time::Instant;

use crate::signals::stop_signal;

/// The first pause. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// A shorter wait, such as for an election, is not worth a message.
const EXPLAIN_AFTER: Duration = Duration::from_secs(3);
/// The least time between two messages about waits.
const EXPLAIN_EVERY: Duration = Duration::from_secs(30);

/// When the last wait was explained. A command has many requests, which all wait for the same reason.
static EXPLAINED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Exponential backoff with jitter, for retries until a deadline.
pub struct Backoff {
    began_at: Instant,
    until: Instant,
    pause: Duration,
}

impl Backoff {
    /// Gives up when failures have lasted for `patience`.
    pub fn new(patience: Duration) -> Self {
        Self {
            began_at: Instant::now(),
            until: Instant::now() + patience,
            pause: PAUSE_MIN,
        }
    }

    /// Waits before the next attempt. Returns the error instead if it is permanent, or if the deadline has passed.
    pub async fn pause(&mut self, error: Error) -> Result<(), Error> {
        if error.outcome() == Outcome::Refused || Instant::now() > self.until {
            return Err(error);
        }
        if self.began_at.elapsed() >= EXPLAIN_AFTER {
            explain_wait(&error);
        }

        tokio::time::sleep(self.pause.mul_f64(0.5 + fastrand::f64())).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Ok(())
    }
}

/// Retries a request for up to `patience`, but never after an unknown outcome. So the request need not be idempotent.
pub async fn repeat_if_failed<T, Reply: Future<Output = Result<T, Error>>>(
    patience: Duration,
    request: impl Fn() -> Reply,
) -> Result<T, Error> {
    let mut backoff = Backoff::new(patience);
    loop {
        match request().await {
            Err(error) if error.outcome() == Outcome::Failed => backoff.pause(error).await?,
            result => return result,
        }
    }
}

/// Tells the user why the command makes no progress, unless that was done a short while ago.
pub fn explain_wait(error: &Error) {
    let mut last = EXPLAINED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    if last.is_none_or(|at| at.elapsed() >= EXPLAIN_EVERY) {
        *last = Some(Instant::now());
        tracing::warn!("still trying: {error}");
    }
}

/// Resolves when the process is asked to stop. Without a checkpoint it installs no signal handlers, so that a signal ends
/// the process at once.
pub async fn interrupted(has_checkpoint: bool) {
    if has_checkpoint && let Ok(stop) = stop_signal() {
        stop.await;
    } else {
        pending::<()>().await;
    }
}
