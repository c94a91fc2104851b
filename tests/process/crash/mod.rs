//! Processes of nodes are killed or stopped while clients read and write.

mod addresses;
mod certificates;
mod changes;
pub(crate) mod chaos;
mod cluster_state;
mod force;
mod identity;
mod joining;
mod listings;
mod lost_region;
mod missing_volume;
mod mixed;
mod new_disks;
mod old_copies;
mod redis_keys;
mod twins;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use sterna_client::{Client, Error, Outcome};
use sterna_core::Consistency;
use tokio::task::JoinSet;
use tokio::time::interval;

use crate::harness::{KEYSPACE, ProcessCluster, topology, until};

const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
const WRITERS: usize = 9;

/// Clients that write continuously and record which writes were acknowledged.
struct Writers {
    tasks: JoinSet<Written>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
}

/// The writes of a client.
#[derive(Default)]
struct Written {
    /// The last acknowledged value of each key.
    acknowledged: BTreeMap<String, u64>,
    errors: Vec<Error>,
}

impl Writers {
    /// Starts clients of these nodes. Every other write of a client has a new key; the rest have the same key.
    fn start(cluster: &ProcessCluster, nodes: &[&str], name: &str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for writer in 0..WRITERS {
            let client = cluster.client(nodes[writer % nodes.len()]);
            let (stop, acknowledged) = (Arc::clone(&stop), Arc::clone(&acknowledged));
            tasks.spawn(write(
                client,
                format!("{name}-{writer}"),
                stop,
                acknowledged,
            ));
        }
        Self {
            tasks,
            stop,
            acknowledged,
        }
    }

    /// Waits until this many more writes are acknowledged.
    async fn more(&self, count: usize) {
        let wanted = self.acknowledged.load(Ordering::Relaxed) + count;
        until("writes are acknowledged", async || {
            self.acknowledged.load(Ordering::Relaxed) >= wanted
        })
        .await;
    }

    async fn stop(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Written::default();
        for written in self.tasks.join_all().await {
            all.acknowledged.extend(written.acknowledged);
            all.errors.extend(written.errors);
        }
        all
    }
}

async fn write(
    client: Client,
    name: String,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
) -> Written {
    let mut written = Written::default();
    let mut pace = interval(Duration::from_millis(2));
    let mut n = 0;
    while !stop.load(Ordering::Relaxed) {
        pace.tick().await;
        n += 1;
        let key = if n % 2 == 0 {
            name.clone()
        } else {
            format!("{name}-{n}")
        };
        let value = Bytes::from(n.to_string());
        match client.put(KEYSPACE, key.as_bytes(), value).await {
            Ok(_) => {
                written.acknowledged.insert(key, n);
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => written.errors.push(error),
        }
    }
    written
}

/// Checks that every key has its last acknowledged value or a later one.
async fn check_all(client: &Client, acknowledged: &BTreeMap<String, u64>) {
    let client = client.clone().with_consistency(Some(Consistency::Regional));
    for (key, n) in acknowledged {
        let entry = client.get(KEYSPACE, key.as_bytes()).await.unwrap();
        let found = entry.unwrap_or_else(|| panic!("{key} is lost"));
        let value: u64 = std::str::from_utf8(&found.value).unwrap().parse().unwrap();
        assert!(value >= *n, "{key}: {value} was read, {n} was acknowledged");
    }
}

fn verify(cluster: &ProcessCluster) {
    cluster.succeed(NODES[1], "verify --wait 60s");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_death_of_one_node_costs_clients_of_the_others_one_answer_at_most() {
    let mut cluster = ProcessCluster::launch(&topology("one", &[("eu", 3)])).await;
    let writers = Writers::start(&cluster, &NODES[..2], "one");
    writers.more(100).await;
    cluster.kill(&[NODES[2]]);
    writers.more(200).await;
    let client = cluster.client(NODES[0]);
    until("the dead node is noticed", async || {
        let status = client.status().await.unwrap();
        status.peers.iter().any(|peer| !peer.up)
    })
    .await;
    writers.more(100).await;
    cluster.start(NODES[2]);
    cluster.ready_all(&NODES).await;
    writers.more(100).await;
    let written = writers.stop().await;
    // The leader may have committed a write before it died. Each client has one request in flight.
    let errors = &written.errors;
    let is_unknown = |error: &Error| error.outcome() == Outcome::Unknown;
    assert!(
        errors.len() <= WRITERS && errors.iter().all(is_unknown),
        "{errors:?}"
    );
    check_all(&cluster.client(NODES[2]), &written.acknowledged).await;
    verify(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_sigterm_loses_nothing() {
    let mut cluster = ProcessCluster::launch(&topology("term", &[("eu", 3)])).await;
    let writers = Writers::start(&cluster, &NODES, "term");
    writers.more(100).await;
    let begun = tokio::time::Instant::now();
    cluster.stop(NODES[0]).await;
    assert!(begun.elapsed() < Duration::from_secs(15));
    writers.more(100).await;
    cluster.start(NODES[0]);
    cluster.ready(NODES[0], 2).await;
    let written = writers.stop().await;
    assert!(
        !cluster.log(NODES[0]).contains("ERROR"),
        "{}",
        cluster.log(NODES[0])
    );
    // Clients of the stopping node got an error that the write has failed, or could not connect.
    let unknown: Vec<_> = (written.errors.iter())
        .filter(|error| {
            matches!(error, Error::Server { .. }) && error.outcome() == Outcome::Unknown
        })
        .collect();
    assert!(unknown.is_empty(), "{unknown:?}");
    check_all(&cluster.client(NODES[0]), &written.acknowledged).await;
    verify(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_a_node_is_ready_only_with_a_quorum_of_its_region() {
    let mut cluster = ProcessCluster::new(&topology("quorum", &[("eu", 3)]));
    cluster.start_each(&NODES);
    let client = cluster.strict_client(NODES[0]);
    let is_ready = async |client: &Client| client.status().await.is_ok_and(|status| status.ready);
    until("the node is ready", async || is_ready(&client).await).await;
    client
        .put(KEYSPACE, b"k", Bytes::from("first"))
        .await
        .unwrap();
    cluster.kill(&NODES[1..]);
    until("it has no quorum", async || {
        let status = client.status().await.unwrap();
        status.available == 0
    })
    .await;
    assert!(!is_ready(&client).await);
    cluster.start(NODES[1]);
    until("it is ready again", async || is_ready(&client).await).await;
    client
        .put(KEYSPACE, b"k", Bytes::from("second"))
        .await
        .unwrap();
    // After a restart, a node is ready only when it can also serve reads.
    let client = cluster.strict_client(NODES[1]);
    until("the other node is ready", async || is_ready(&client).await).await;
    let found = client.get(KEYSPACE, b"k").await.unwrap();
    assert_eq!(found.unwrap().value, "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_their_ca_are_replaced_without_a_restart() {
    let mut cluster = ProcessCluster::launch(&topology("renewed", &[("eu", 3)])).await;
    let rotate = |step| cluster.succeed(NODES[0], &format!("cert rotate --certs certs {step}"));
    let renewed = async |times: usize| {
        until("all nodes use the new certificates", async || {
            let is_renewed = |node: &&str| {
                let log = cluster.log(node);
                log.matches("using the new certificates").count() >= times
            };
            NODES.iter().all(is_renewed)
        })
        .await;
    };
    rotate("--cluster renewed");
    renewed(1).await;
    cluster.certify("topology.toml", "certs");
    renewed(2).await;
    rotate("--finish");
    renewed(3).await;
    // The others have run all the time, and accept a node that knows only the new CA.
    cluster.kill(&NODES[..1]);
    cluster.start(NODES[0]);
    cluster.ready(NODES[0], 2).await;
}
