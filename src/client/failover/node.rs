//! Whether a node works, as far as a failover client knows.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::http::{Client, Error, Outcome};

/// The usual timeout of a node. A client that names none would wait more than a minute for a node that hangs.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node that has failed is asked whether it is ready.
const PROBE_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) client: Client,
    /// The position of its region in the application's list.
    pub(super) region: usize,
    health: Arc<Mutex<Health>>,
}

#[derive(Debug)]
enum Health {
    Up,
    Down {
        probe_at: Instant,
        /// Each finds out whether the node is ready. They end with the last clone of the client.
        probes: JoinSet<bool>,
    },
}

impl Node {
    pub(super) fn new(client: Client, region: usize) -> Self {
        Self {
            client: client.or_timeout(DEFAULT_TIMEOUT),
            region,
            health: Arc::new(Mutex::new(Health::Up)),
        }
    }

    /// Returns whether the node is up. One that is down is probed in the background, so that no request waits for it.
    pub(super) fn poll_health(&self) -> bool {
        let mut health = self.health();
        let Health::Down { probe_at, probes } = &mut *health else {
            return true;
        };

        if matches!(probes.try_join_next(), Some(Ok(true))) {
            *health = Health::Up;
            return true;
        }

        if probes.is_empty() && *probe_at <= Instant::now() {
            *probe_at = Instant::now() + PROBE_EVERY;
            let client = self.client.clone();
            probes.spawn(async move { client.is_ready().await });
        }
        false
    }

    pub(super) fn on_success(&self) {
        *self.health() = Health::Up;
    }

    pub(super) fn on_error(&self, error: &Error) {
        // A node that works answers `unknown_outcome` during an election, and `not_yet` concerns only one session.
        let has_failed = if matches!(error, Error::Server { .. }) {
            error.is_code("unavailable") || error.is_code("internal_error")
        } else {
            error.outcome() != Outcome::Refused
        };

        let mut health = self.health();
        if has_failed && matches!(*health, Health::Up) {
            *health = Health::Down {
                probe_at: Instant::now() + PROBE_EVERY,
                probes: JoinSet::new(),
            };
        }
    }

    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
