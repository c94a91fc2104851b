//! Nodes and regions come and go while clients read and write. In each region, what the clients see must be linearizable,
//! and only clients of a node that leaves may get errors.
//!
//! `STERNA_KEYS` sets how many keys the cluster has at the beginning.

use std::time::Duration;

use fastrand::Rng;
use sterna_client::Outcome;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::chaos::{ChaosClient, Workload, finish};
use crate::harness::{
    MANY_NODES, ProcessCluster, node_entry, seeded_rng, setting, topology, without,
};

/// The cluster with its clients.
struct Run {
    cluster: ProcessCluster,
    /// The next topology file.
    text: String,
    workload: std::sync::Arc<Workload>,
    clients: JoinSet<()>,
    rng: Rng,
}

impl Run {
    /// Adds nodes to the next topology file, and their region if that is new.
    fn add(&mut self, region: &str, numbers: &[usize]) {
        let head = format!("[[region]]\nname = \"{region}\"\n\n");
        if !self.text.contains(&head) {
            self.text += &head;
        }
        let nodes = String::from_iter(numbers.iter().map(|number| node_entry(region, *number)));
        self.text = self.text.replace(&head, &format!("{head}{nodes}"));
    }

    /// Removes a node or a region from the next topology file.
    fn remove(&mut self, name: &str) {
        self.text = without(&self.text, name);
    }

    /// Starts a client of each node.
    fn start_clients(&mut self, nodes: &[&str]) {
        for node in nodes {
            let client = ChaosClient::new(&self.cluster, node, &self.workload);
            self.clients.spawn(client.run(self.rng.fork()));
        }
    }

    /// Starts the new nodes and applies the file. Only clients of `leaving` may get errors.
    async fn apply(&mut self, what: &str, new: &[&str], leaving: &[&str]) {
        let began = Instant::now();
        self.cluster.set_topology(&self.text);
        self.cluster.certify("topology.toml", "certs");
        self.cluster.start_each(new);
        self.cluster.succeed("us-1", "topology apply topology.toml");
        let took = began.elapsed();
        self.workload.wait_for_requests().await;
        let (p50, p99) = self.workload.take_latencies();
        println!("{what}: {took:.1?}, p50 {p50:.1?}, p99 {p99:.1?}");
        let mut failures = self.workload.take_failures();
        failures.retain(|(node, _)| !leaving.contains(&node.as_str()));
        // Others may have forwarded a request to a node that was killed.
        let others = self.cluster.topology.nodes().count();
        assert!(failures.len() <= others, "{what}: {failures:?}");
        let is_unknown = failures
            .iter()
            .all(|(_, error)| error.outcome() == Outcome::Unknown);
        assert!(is_unknown, "{what}: {failures:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn histories_are_linearizable_while_nodes_and_regions_come_and_go() {
    let _turn = MANY_NODES.lock().await;
    let text = topology("changes", &[("us", 3), ("eu", 3), ("ap", 3)]);
    let (text, _links) = text.split_once("[[link]]").unwrap();
    let mut run = Run {
        cluster: ProcessCluster::launch_with(text, "--emulate-links").await,
        text: text.to_owned(),
        // No request may fail, however slow this machine is.
        workload: Workload::new(Duration::from_secs(20)),
        clients: JoinSet::new(),
        rng: seeded_rng(),
    };
    let nodes = [
        "us-1", "us-2", "us-3", "eu-1", "eu-2", "eu-3", "ap-1", "ap-2", "ap-3",
    ];
    let keys: usize = setting("STERNA_KEYS").unwrap_or(1_000);
    let lines =
        (0..keys).map(|key| format!("{{\"key\":\"loaded-{key}\",\"value\":\"{key:0100}\"}}\n"));
    run.cluster.write("keys.ndjson", lines.collect::<String>());
    let import = "import keys.ndjson --key key --value value";
    run.cluster.succeed("us-1", import);
    run.cluster.succeed("us-1", "verify --wait 5m");

    run.start_clients(&nodes);
    for _ in 0..10 {
        run.workload.wait_for_requests().await;
    }
    let (p50, p99) = run.workload.take_latencies();
    println!("usual: p50 {p50:.1?}, p99 {p99:.1?}");

    run.add("eu", &[4, 5]);
    run.apply("eu gets two nodes", &["eu-4", "eu-5"], &[]).await;
    run.start_clients(&["eu-4", "eu-5"]);
    run.remove("eu-2");
    run.apply("eu loses one", &[], &["eu-2"]).await;
    assert!(run.cluster.ended("eu-2").await.success());
    run.cluster.kill(&["eu-3"]);
    run.remove("eu-3");
    run.add("eu", &[6]);
    run.apply("a dead node is replaced", &["eu-6"], &["eu-2", "eu-3"])
        .await;
    run.add("sa", &[1, 2, 3]);
    run.apply(
        "a region joins",
        &["sa-1", "sa-2", "sa-3"],
        &["eu-2", "eu-3"],
    )
    .await;
    run.start_clients(&["sa-1", "sa-2", "sa-3"]);
    let leaving = ["ap-1", "ap-2", "ap-3"];
    run.remove("ap");
    let gone = ["eu-2", "eu-3", "ap-1", "ap-2", "ap-3"];
    run.apply("a region leaves", &[], &gone).await;
    for node in leaving {
        assert!(run.cluster.ended(node).await.success());
    }
    finish(
        &run.cluster,
        &run.workload,
        run.clients,
        &["us", "eu", "sa"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_stays_when_two_of_three_zones_leave() {
    let text = topology("zones", &[("us", 5)])
        .replace("zone = \"2\"", "zone = \"1\"")
        .replace("zone = \"3\"", "zone = \"1\"");
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-1", "put k hello");
    cluster.write("next.toml", without(&without(&text, "us-4"), "us-5"));
    cluster.succeed("us-1", "topology apply next.toml");
    for node in ["us-4", "us-5"] {
        cluster.ended(node).await;
    }
    assert!(cluster.succeed("us-1", "get k").contains("hello"));
}
