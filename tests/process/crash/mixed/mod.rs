//! Faults of processes, links and clocks overlap while regions are wiped, added and removed. Clients of Redis and of tables never
//! stop writing, and check each reply against the guarantees in `docs/reliability.md`.
//!
//! Each region has one node, so that the test can run for long beside other work. `chaos.rs` covers the faults within a region.
//! Faults last for a number of writes, so a busy machine only makes them longer.
//!
//! `STERNA_CHAOS_SECONDS` sets how long new rounds begin, and `STERNA_CHAOS_PACE_MS` the pause between the transactions of a client.
//! The seed decides the faults, but not their timing.

mod client;
mod clients;
mod faults;
mod ledger;
mod membership;
mod redis_ledger;
mod table_ledger;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::redis_keys::{check, contents, settle};
use crate::harness::{
    KEYSPACE, ProcessCluster, REDIS_KEYSPACE, TABLES_KEYSPACE, seeded_rng, setting, topology_with,
    with_ports, without,
};
use clients::Clients;
use faults::{FAULTS, Fault};
use membership::Change;

const REGIONS: [&str; 3] = ["us", "eu", "ap"];
/// Logs are short, so that empty regions need scans.
const LIMITS: &str = "changes_kept_ms = 5000\n";
/// Writes of each client between two steps of a round. In a long round, the nodes have time to give up their connections.
const SHORT_STEP_WRITES: u64 = 3;
const LONG_STEP_WRITES: u64 = 10;

/// The cluster with its clients.
struct Run {
    /// They are dropped first, so that their last errors are not about the end of the cluster.
    clients: Clients,
    cluster: ProcessCluster,
    /// The regions that have joined, and are not leaving.
    regions: Vec<String>,
    /// The regions whose clocks have been ahead, and when they were corrected, if they were.
    fast_clocks: BTreeMap<String, Option<Instant>>,
    round: usize,
    started: Instant,
    rng: Rng,
}

#[tokio::test(flavor = "multi_thread")]
async fn guarantees_hold_while_faults_overlap_and_regions_come_and_go() {
    let duration = long_run_duration().unwrap_or_default();
    let mut run = Run::start().await;

    // Even the shortest run has each fault, and wipes, adds and removes a region.
    let mut faults = FAULTS;
    let mut changes = [Change::Wipe, Change::Resize, Change::Resize];
    run.rng.shuffle(&mut faults);
    run.rng.shuffle(&mut changes);
    for (faults, change) in faults.chunks(2).zip(changes) {
        run.play_round(faults, change, SHORT_STEP_WRITES).await;
    }

    while run.started.elapsed() < duration {
        run.rng.shuffle(&mut faults);
        let count = run.rng.usize(1..=4);
        let change = run
            .rng
            .choice([Change::Keep, Change::Wipe, Change::Resize])
            .unwrap();
        let writes = run.rng.u64(SHORT_STEP_WRITES..=LONG_STEP_WRITES);
        run.play_round(&faults[..count], change, writes).await;
    }

    run.finish().await;
}

impl Run {
    async fn start() -> Self {
        let mut rng = seeded_rng();
        let text = topology_with(
            "mixed",
            &REGIONS.map(|name| (name, 1)),
            LIMITS,
            REDIS_KEYSPACE,
        ) + TABLES_KEYSPACE;
        let text = with_ports(&without(&text, KEYSPACE), &["redis"]);

        let cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
        cluster
            .create_table("us-1", "tables", table_ledger::TABLE)
            .await;

        let mut clients = Clients::default();
        for region in REGIONS {
            clients.start(&cluster, region, &mut rng);
        }
        clients.wait_for_replication().await;

        Self {
            cluster,
            clients,
            regions: REGIONS.map(str::to_owned).into(),
            fast_clocks: BTreeMap::new(),
            round: 0,
            started: Instant::now(),
            rng,
        }
    }

    async fn play_round(&mut self, faults: &[Fault], change: Change, writes: u64) {
        self.round += 1;
        let outage = self.inject(faults).await;
        let mut serving = self.regions.clone();
        serving.retain(|region| !outage.has_stopped(region));
        self.clients.wait_for_writes(&serving, writes).await;

        let pending = self.begin_change(change, &mut serving);
        self.clients.wait_for_writes(&serving, writes).await;

        self.end_outage(outage).await;
        self.finish_change(pending).await;

        // Thin links and wrong clocks may delay replication, but must not stop it.
        self.clients.wait_for_replication().await;
        self.reset_links_and_clocks();
    }

    /// Checks that all regions end with the same data (P3), which has all writes that had to survive.
    async fn finish(mut self) {
        self.report("the clients stop");
        self.clients.stop_all();

        let nodes = self.cluster.nodes();
        settle(&self.cluster).await;
        let expected = contents(&self.cluster, &nodes[0]).await;
        check(&self.cluster, &expected, "in the end").await;
        self.clients.check_ledgers(&self.cluster).await;
    }

    fn report(&self, event: &str) {
        println!(
            "{:.1?}, round {}: {event}",
            self.started.elapsed(),
            self.round
        );
    }
}

fn long_run_duration() -> Option<Duration> {
    setting("STERNA_CHAOS_SECONDS").map(Duration::from_secs)
}

/// The only node of a region.
fn node_of(region: &str) -> String {
    format!("{region}-1")
}
