//! Nodes of three regions are killed, frozen, wiped and cut off while clients read and write. In each region, what the
//! clients see must be linearizable. In the end all regions must be equal.
//!
//! `STERNA_CHAOS_ROUNDS` sets the number of faults, `STERNA_CHAOS_FAULT` selects one kind.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use rustix::process::Signal;
use sterna_client::{Client, Error, Metadata, Outcome};
use sterna_core::RegionId;
use sterna_wire::parse_timestamp;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use sterna_test_support::history::{DELTA_BITS, History, Precondition, Span, Version};

use crate::harness::{
    KEYSPACE, MANY_NODES, ProcessCluster, seeded_rng, send_signal, setting, topology, until,
};

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const KEYS: u64 = 50;
/// The time between two requests of a client.
const PACE: Duration = Duration::from_millis(5);
/// Requests that succeed during each fault, and after it.
const REQUESTS: u64 = 300;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    NodeKilled,
    NodeFrozen,
    NodeWiped,
    RegionCutOff,
    RegionKilled,
    AllKilled,
}

const FAULTS: [Fault; 6] = [
    Fault::NodeKilled,
    Fault::NodeFrozen,
    Fault::NodeWiped,
    Fault::RegionCutOff,
    Fault::RegionKilled,
    Fault::AllKilled,
];

/// The requests of all clients, and what they have seen.
pub(crate) struct Workload {
    started: Instant,
    slowdown: u32,
    /// The timeout of each request.
    timeout: Duration,
    is_stopping: AtomicBool,
    succeeded: AtomicU64,
    last_value: AtomicU64,
    history: Mutex<History>,
    /// The latencies of successful requests since they were last taken, in microseconds.
    latencies: Mutex<Vec<u64>>,
    /// The nodes that did not serve a request, and why.
    failures: Mutex<Vec<(String, Error)>>,
}

impl Workload {
    pub(crate) fn new(timeout: Duration) -> Arc<Self> {
        Self::slowed(timeout, 1)
    }

    /// Its clients send only one in `slowdown` of the usual requests, and a step of the test waits for as few.
    pub(crate) fn slowed(timeout: Duration, slowdown: u32) -> Arc<Self> {
        Arc::new(Self {
            slowdown,
            started: Instant::now(),
            timeout,
            is_stopping: AtomicBool::new(false),
            succeeded: AtomicU64::new(0),
            last_value: AtomicU64::new(1),
            history: Mutex::default(),
            latencies: Mutex::default(),
            failures: Mutex::default(),
        })
    }

    /// The median and the 99th percentile of the latencies since the last call.
    pub(crate) fn take_latencies(&self) -> (Duration, Duration) {
        let mut latencies = std::mem::take(&mut *self.latencies.lock().unwrap());
        latencies.sort_unstable();
        let at = |share: usize| Duration::from_micros(latencies[latencies.len() * share / 100]);
        (at(50), at(99))
    }

    pub(crate) fn take_failures(&self) -> Vec<(String, Error)> {
        std::mem::take(&mut *self.failures.lock().unwrap())
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap()
    }

    pub(crate) async fn wait_for_requests(&self) {
        let wanted = self.succeeded.load(Ordering::Relaxed) + REQUESTS / u64::from(self.slowdown);
        until("requests succeed", async || {
            self.succeeded.load(Ordering::Relaxed) >= wanted
        })
        .await;
    }
}

/// The region that leaves the cluster in `changes.rs`.
const LEAVING_REGION: &str = "ap";

fn version_of(metadata: &Metadata) -> Option<Version> {
    let timestamp = parse_timestamp(&metadata.timestamp)?;
    // Nodes do not know the name of a region that has left.
    let region = match metadata.region.as_str() {
        "unknown" => LEAVING_REGION,
        name => name,
    };
    Some((timestamp, RegionId::of(region)))
}

/// A client of one node.
pub(crate) struct ChaosClient {
    node: String,
    client: Client,
    region: RegionId,
    workload: Arc<Workload>,
    /// The last version of each key that it has seen, and its ETag.
    versions: BTreeMap<Bytes, (String, Version)>,
}

impl ChaosClient {
    pub(crate) fn new(cluster: &ProcessCluster, node: &str, workload: &Arc<Workload>) -> Self {
        let client = cluster.client(node).with_timeout(Some(workload.timeout));
        let (region, _number) = node.split_once('-').unwrap();
        Self {
            node: node.to_owned(),
            client,
            region: RegionId::of(region),
            workload: Arc::clone(workload),
            versions: BTreeMap::new(),
        }
    }

    pub(crate) async fn run(mut self, mut rng: Rng) {
        let mut pace = interval(PACE * self.workload.slowdown);
        while !self.workload.is_stopping.load(Ordering::Relaxed) {
            pace.tick().await;
            let key = Bytes::from(format!("key-{}", rng.u64(0..KEYS)));
            let number = self.workload.last_value.fetch_add(1, Ordering::Relaxed);
            let value = Bytes::from(number.to_string());
            let began = Instant::now();
            let result = match rng.u8(0..10) {
                0..3 => self.read(&key).await,
                3..6 => self.write(&key, Some(value), false).await,
                6..8 => self.write(&key, Some(value), true).await,
                8 => self.write(&key, None, rng.bool()).await,
                _ => {
                    let delta = 1 << (number % DELTA_BITS as u64);
                    self.add(&key, delta).await.map(drop)
                }
            };
            match result {
                Ok(()) => {
                    self.workload.succeeded.fetch_add(1, Ordering::Relaxed);
                    let took = u64::try_from(began.elapsed().as_micros()).unwrap();
                    self.workload.latencies.lock().unwrap().push(took);
                }
                Err(error) if error.is_code("condition_failed") => {}
                Err(error) => {
                    let failure = (self.node.clone(), error);
                    self.workload.failures.lock().unwrap().push(failure);
                }
            }
        }
    }

    /// Adds a finished request to the history.
    fn record(&self, began: u64, add: impl FnOnce(&mut History, Span) -> Result<(), String>) {
        let mut history = self.workload.history.lock().unwrap();
        let span = Span {
            region: self.region,
            began,
            ended: self.workload.now(),
        };
        add(&mut history, span).unwrap();
    }

    fn remember(&mut self, key: &Bytes, metadata: &Metadata) {
        match version_of(metadata).filter(|_| !metadata.etag.is_empty()) {
            Some(version) => {
                let state = (metadata.etag.clone(), version);
                self.versions.insert(key.clone(), state);
            }
            None => drop(self.versions.remove(key)),
        }
    }

    async fn read(&mut self, key: &Bytes) -> Result<(), Error> {
        let began = self.workload.now();
        let (value, metadata) = self.client.get_version(KEYSPACE, key).await?;
        // A garbage-collected value has no version.
        if let Some(version) = version_of(&metadata) {
            self.record(began, |history, span| {
                history.on_read(span, key, version, value.as_ref())
            });
        }
        if value.is_some() {
            self.remember(key, &metadata);
        } else {
            self.versions.remove(key);
        }
        Ok(())
    }

    /// Writes or deletes a value, perhaps on the condition that it is as this client has last seen it.
    async fn write(
        &mut self,
        key: &Bytes,
        value: Option<Bytes>,
        has_condition: bool,
    ) -> Result<(), Error> {
        let state = self.versions.get(key).filter(|_| has_condition);
        let etag = state.map(|(etag, _)| format!("\"{etag}\""));
        let must_be_absent = has_condition && state.is_none();
        let condition = match state {
            Some((_, version)) => Some(Precondition::Is(*version)),
            None => must_be_absent.then_some(Precondition::Absent),
        };
        let client = self.client.clone().with_header("if-match", etag)?;
        let client = client.with_header("if-none-match", must_be_absent.then_some("*"))?;
        let began = self.workload.now();
        let result = match &value {
            Some(value) => client.put(KEYSPACE, key, value.clone()).await,
            None => client.delete(KEYSPACE, key).await,
        };
        match &result {
            Ok(metadata) => {
                let version = version_of(metadata).expect("a write has a version");
                self.record(began, |history, span| {
                    history.on_write(span, key, version, value.as_ref(), condition)
                });
                if value.is_some() {
                    self.remember(key, metadata);
                } else {
                    self.versions.remove(key);
                }
            }
            Err(error) => {
                // A denied client reads again before it sets the next condition.
                self.versions.remove(key);
                let is_unknown = error.outcome() == Outcome::Unknown;
                self.record(began, |history, span| {
                    history.on_uncertain_write(span, key, value.as_ref(), is_unknown);
                    Ok(())
                });
            }
        }
        result.map(drop)
    }

    /// Adds to a counter. Adding 0 reads it.
    async fn add(&self, key: &Bytes, delta: i64) -> Result<i128, Error> {
        let began = self.workload.now();
        let result = self.client.add(KEYSPACE, key, delta).await;
        let is_unknown = |error: &Error| error.outcome() == Outcome::Unknown;
        let delta = if result.as_ref().is_err_and(|error| !is_unknown(error)) {
            0
        } else {
            delta
        };
        self.record(began, |history, span| {
            history.on_add(span, key, delta, result.as_ref().ok().copied())
        });
        result
    }
}

async fn inject(fault: Fault, cluster: &mut ProcessCluster, nodes: &[String], clients: &Workload) {
    // The nodes of the chosen region come first.
    let killed = match fault {
        Fault::NodeFrozen => {
            send_signal(&cluster.running[&nodes[0]], Signal::STOP);
            clients.wait_for_requests().await;
            return send_signal(&cluster.running[&nodes[0]], Signal::CONT);
        }
        Fault::RegionCutOff => {
            let region = nodes[0].split('-').next().unwrap();
            cluster.link(&format!("cut {region}"));
            clients.wait_for_requests().await;
            return cluster.link("heal");
        }
        Fault::NodeKilled | Fault::NodeWiped => &nodes[..1],
        Fault::RegionKilled => &nodes[..3],
        Fault::AllKilled => nodes,
    };
    cluster.kill(killed);
    if fault == Fault::NodeWiped {
        cluster.wipe(&killed[0]);
    }
    if fault != Fault::AllKilled {
        clients.wait_for_requests().await;
    }
    cluster.start_each(killed);
}

#[tokio::test(flavor = "multi_thread")]
async fn histories_are_linearizable_whatever_fails() {
    let rounds = setting("STERNA_CHAOS_ROUNDS").unwrap_or(FAULTS.len());
    let only: Option<String> = setting("STERNA_CHAOS_FAULT");
    let is_chosen = |fault: &Fault| {
        only.as_ref()
            .is_none_or(|name| format!("{fault:?}") == *name)
    };
    let faults: Vec<Fault> = FAULTS.into_iter().filter(is_chosen).collect();
    assert!(
        !faults.is_empty(),
        "STERNA_CHAOS_FAULT is one of {FAULTS:?}"
    );

    let _turn = MANY_NODES.lock().await;
    let mut rng = seeded_rng();
    let text = topology("chaos", &REGIONS.map(|name| (name, 3)));
    let mut cluster = ProcessCluster::new(&text);
    cluster.options = "--emulate-links";
    let mut nodes = cluster.nodes();
    cluster.start_each(&nodes);
    let workload = Workload::new(Duration::from_secs(2));
    let mut clients = JoinSet::new();
    for node in &nodes {
        let client = ChaosClient::new(&cluster, node, &workload);
        clients.spawn(client.run(rng.fork()));
    }
    for round in 0..rounds {
        cluster.ready_all(&nodes).await;
        workload.wait_for_requests().await;
        // A random region, and a random node of it.
        nodes.rotate_left(3 * rng.usize(0..REGIONS.len()));
        nodes[..3].rotate_left(rng.usize(0..3));
        let fault = faults[round % faults.len()];
        println!(
            "{} s: {fault:?}, {}",
            workload.started.elapsed().as_secs(),
            nodes[0]
        );
        inject(fault, &mut cluster, &nodes, &workload).await;
    }
    cluster.ready_all(&nodes).await;
    finish(&cluster, &workload, clients, &REGIONS).await;
}

/// Stops the clients, and checks what they have seen.
pub(crate) async fn finish(
    cluster: &ProcessCluster,
    workload: &Arc<Workload>,
    clients: JoinSet<()>,
    regions: &[&str],
) {
    workload.is_stopping.store(true, Ordering::Relaxed);
    clients.join_all().await;
    let first = |region: &str| format!("{region}-1");
    cluster.succeed(&first(regions[0]), "verify --wait 60s");
    for region in regions {
        let mut client = ChaosClient::new(cluster, &first(region), workload);
        // These requests must succeed, so they get the long timeout.
        client.client = cluster.client(&first(region));
        for number in 0..KEYS {
            let key = Bytes::from(format!("key-{number}"));
            client.read(&key).await.unwrap();
            let sum = client.add(&key, 0).await.unwrap();
            let history = workload.history.lock().unwrap();
            history.check_counter(&key, sum).unwrap();
        }
    }
    workload.history.lock().unwrap().check_values().unwrap();
    println!(
        "{} requests succeeded",
        workload.succeeded.load(Ordering::Relaxed)
    );
}
