//! Whether a node works, as far as a failover client knows.

use std::collections::BTreeMap;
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
    /// By keyspace: a region that is cut off serves all but the strong ones.
    outages: Arc<Mutex<BTreeMap<String, Outage>>>,
}

#[derive(Debug)]
struct Outage {
    probe_at: Instant,
    /// Each finds out whether the node is ready. They end with the last clone of the client.
    probes: JoinSet<bool>,
}

impl Node {
    pub(super) fn new(client: Client, region: usize) -> Self {
        Self {
            client: client.or_timeout(DEFAULT_TIMEOUT),
            region,
            outages: Arc::default(),
        }
    }

    /// Returns whether the node serves a keyspace. One that does not is probed in the background, so that no request waits for it.
    pub(super) fn poll_health(&self, keyspace: &str) -> bool {
        let mut outages = self.outages();
        let Some(Outage { probe_at, probes }) = outages.get_mut(keyspace) else {
            return true;
        };

        if matches!(probes.try_join_next(), Some(Ok(true))) {
            outages.remove(keyspace);
            return true;
        }

        if probes.is_empty() && *probe_at <= Instant::now() {
            *probe_at = Instant::now() + PROBE_EVERY;
            let client = self.client.clone();
            probes.spawn(async move { client.is_ready().await });
        }
        false
    }

    pub(super) fn on_success(&self, keyspace: &str) {
        self.outages().remove(keyspace);
    }

    pub(super) fn on_error(&self, keyspace: &str, error: &Error) {
        // A node that works answers `unknown_outcome` during an election, and `not_yet` concerns only one session.
        let has_failed = if matches!(error, Error::Server { .. }) {
            error.is_code("unavailable") || error.is_code("internal_error")
        } else {
            error.outcome() != Outcome::Refused
        };

        if has_failed {
            let outage = Outage {
                probe_at: Instant::now() + PROBE_EVERY,
                probes: JoinSet::new(),
            };
            self.outages().entry(keyspace.to_owned()).or_insert(outage);
        }
    }

    fn outages(&self) -> MutexGuard<'_, BTreeMap<String, Outage>> {
        self.outages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failure_of_one_keyspace_moves_no_other() {
        let node = Node::new(Client::new("127.0.0.1:1").unwrap(), 0);
        let error = Error::Server {
            status: 503,
            code: "unavailable".to_owned(),
            message: String::new(),
        };
        node.on_error("locks", &error);

        assert!(!node.poll_health("locks"));
        assert!(node.poll_health("carts"));
    }
}
