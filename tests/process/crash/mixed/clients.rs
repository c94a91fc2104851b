//! Starts and stops the clients of all regions, and waits for their progress.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use fastrand::Rng;
use tokio::time::Instant;

use super::client::{LedgerClient, Positions, Progress, Shared};
use super::ledger::{Ledger, Protocol};
use super::node_of;
use crate::harness::{ProcessCluster, until};

#[derive(Default)]
pub(super) struct Clients {
    shared: Arc<Mutex<Shared>>,
    running: Vec<ClientThread>,
    start_count: usize,
}

struct ClientThread {
    region: String,
    ledger: Ledger,
    thread: JoinHandle<Positions>,
}

impl Clients {
    /// Starts the clients of an empty region. They get new ledgers, because writes from before a wipe may still arrive.
    pub(super) fn start(&mut self, cluster: &ProcessCluster, region: &str, rng: &mut Rng) {
        self.start_count += 1;
        for protocol in [Protocol::Redis, Protocol::Tables] {
            let ledger = Ledger {
                protocol,
                name: format!("{region}.{}", self.start_count),
            };
            self.shared
                .lock()
                .unwrap()
                .progress
                .insert(ledger.clone(), Progress::default());

            let shared = Arc::clone(&self.shared);
            let client = LedgerClient::new(
                cluster,
                &node_of(region),
                ledger.clone(),
                shared,
                rng.fork(),
            );
            self.running.push(ClientThread {
                region: region.to_owned(),
                ledger,
                thread: thread::spawn(|| client.run()),
            });
        }
    }

    /// Stops the clients of a region. All that they have written or read must survive.
    pub(super) fn stop(&mut self, region: &str) {
        let positions = self.join(region);
        self.shared.lock().unwrap().required.raise_to(&positions);
    }

    /// Stops the clients of a region that has lost its disk. Their writes must survive only if another region has shown them (P1).
    pub(super) fn abandon(&mut self, region: &str) {
        self.join(region);
    }

    pub(super) fn stop_all(&mut self) {
        while let Some(client) = self.running.first() {
            self.stop(&client.region.clone());
        }
    }

    pub(super) fn excuse_sessions_until(&self, time: Instant) {
        self.shared.lock().unwrap().sessions_excused_until = Some(time);
    }

    /// Waits until each client of these regions has made so many more transactions (P7).
    pub(super) async fn wait_for_writes(&self, regions: &[String], count: u64) {
        let before = self.shared.lock().unwrap().progress.clone();
        for client in self
            .running
            .iter()
            .filter(|it| regions.contains(&it.region))
        {
            let ledger = &client.ledger;
            let wanted = before[ledger].positions.of(ledger) + count;
            self.wait_for(ledger, "writes", |now| now.positions.of(ledger) >= wanted)
                .await;
        }
    }

    /// Waits until each region shows all that any region has shown so far (P9), and serves a session of another (W2).
    pub(super) async fn wait_for_replication(&self) {
        let regions = Vec::from_iter(self.running.iter().map(|it| it.region.clone()));
        self.wait_for_writes(&regions, 1).await;

        let before = self.shared.lock().unwrap().progress.clone();
        for progress in before.values() {
            self.shared
                .lock()
                .unwrap()
                .required
                .raise_to(&progress.positions);
        }
        let required = self.shared.lock().unwrap().required.clone();

        for (ledger, before) in &before {
            let has_all =
                |now: &Progress| now.positions.behind(&required, ledger.protocol).is_empty();
            self.wait_for(ledger, "reads the writes of all regions", has_all)
                .await;

            if ledger.protocol == Protocol::Redis {
                let has_continued =
                    |now: &Progress| now.continued_sessions > before.continued_sessions;
                self.wait_for(ledger, "continues a session", has_continued)
                    .await;
            }
        }
    }

    /// Checks all ledgers at all nodes, once these have the same data.
    pub(super) async fn check_ledgers(&self, cluster: &ProcessCluster) {
        let required = self.shared.lock().unwrap().required.clone();
        for node in cluster.nodes() {
            for (ledger, position) in &required.0 {
                let what = format!("{node} has {ledger:?} up to {position}");
                until(&what, async || {
                    let Ok(snapshot) = ledger.read(&ledger.protocol.address(cluster, &node)) else {
                        return false;
                    };
                    assert!(snapshot.position >= *position, "expected: {what}");
                    assert_eq!(snapshot.contents, snapshot.expected, "{what}");
                    true
                })
                .await;
            }
        }
        println!(
            "{} transactions have survived",
            required.0.values().sum::<u64>()
        );
    }

    async fn wait_for(&self, ledger: &Ledger, what: &str, condition: impl Fn(&Progress) -> bool) {
        until(&format!("the client of {ledger:?} {what}"), async || {
            let has_panicked = self.running.iter().any(|it| it.thread.is_finished());
            assert!(!has_panicked, "a client has found a fault");
            condition(&self.shared.lock().unwrap().progress[ledger])
        })
        .await;
    }

    fn join(&mut self, region: &str) -> Positions {
        let mut positions = Positions::default();
        for client in self.running.extract_if(.., |it| it.region == region) {
            self.shared.lock().unwrap().progress.remove(&client.ledger);
            client.thread.thread().unpark();
            positions.raise_to(&client.thread.join().unwrap());
        }
        positions
    }
}

impl Drop for Clients {
    /// After a failure, stops the clients, and prints what they were waiting for.
    fn drop(&mut self) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        for (ledger, progress) in std::mem::take(&mut shared.progress) {
            println!(
                "the client of {ledger:?}: last error {:?}",
                progress.last_error
            );
            for other in progress.positions.behind(&shared.required, ledger.protocol) {
                let (position, required) =
                    (progress.positions.of(&other), shared.required.of(&other));
                println!("  has {} at {position} of {required}", other.name);
            }
        }
    }
}
