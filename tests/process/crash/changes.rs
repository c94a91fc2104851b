//! Nodes and regions come and go while clients read and write. In each region, what the clients see must be linearizable,
//! and only clients of a node that leaves may get errors.
//!
//! `STERNA_KEYS` sets how many keys the cluster has at the beginning.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use fastrand::Rng;
use sterna::placement::Topology;
use sterna_client::Outcome;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::chaos::{ChaosClient, MANY_NODES, Workload, finish, setting, start};
use crate::harness::process::ProcessCluster;
use crate::harness::topology::{free_port, topology};

/// A topology file whose regions can be changed.
struct File {
    head: String,
    /// The name of each region, and the entries of its nodes.
    regions: Vec<(String, Vec<(String, String)>)>,
    tail: String,
}

impl File {
    fn new(names: [&str; 3]) -> Self {
        let text = topology("changes", &[(names[0], 3)], "", "");
        let (head, rest) = text.split_once("[[region]]").unwrap();
        let (_, tail) = rest.split_once("[[keyspace]]").unwrap();
        let mut file = Self {
            head: head.to_owned(),
            regions: Vec::new(),
            tail: format!("[[keyspace]]{tail}"),
        };
        for region in names {
            file.add(region, &[1, 2, 3]);
        }
        file
    }

    fn add(&mut self, region: &str, numbers: &[usize]) {
        let known = self.regions.iter_mut().find(|(name, _)| name == region);
        let nodes = match known {
            Some((_, nodes)) => nodes,
            None => {
                self.regions.push((region.to_owned(), Vec::new()));
                &mut self.regions.last_mut().unwrap().1
            }
        };
        for number in numbers {
            let (name, http, peer) = (format!("{region}-{number}"), free_port(), free_port());
            let entry = format!(
                "[[region.node]]\nid = \"{name}\"\nzone = \"{number}\"\nhttp = \"127.0.0.1:{http}\"\n\
                 peer = \"127.0.0.1:{peer}\"\n\n"
            );
            nodes.push((name, entry));
        }
    }

    fn remove(&mut self, node: &str) {
        for (_, nodes) in &mut self.regions {
            nodes.retain(|(name, _)| name != node);
        }
        self.regions.retain(|(_, nodes)| !nodes.is_empty());
    }

    fn text(&self) -> String {
        let mut text = self.head.clone();
        for (name, nodes) in &self.regions {
            write!(text, "[[region]]\nname = \"{name}\"\n\n").unwrap();
            text.extend(nodes.iter().map(|(_, entry)| entry.as_str()));
        }
        text + &self.tail
    }
}

/// The cluster with its clients.
struct Run {
    cluster: ProcessCluster,
    file: File,
    workload: std::sync::Arc<Workload>,
    clients: JoinSet<()>,
    rng: Rng,
}

impl Run {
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
        let text = self.file.text();
        fs::write(self.cluster.file(), &text).unwrap();
        self.cluster.topology = Topology::parse("topology.toml", &text).unwrap();
        let certs = self.cluster.path("certs");
        self.cluster.certify(&self.cluster.file(), &certs);
        for node in new {
            start(&mut self.cluster, node);
        }
        let apply = ["topology", "apply", "topology.toml"];
        self.cluster.succeed("us-1", &apply);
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
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let file = File::new(["us", "eu", "ap"]);
    let cluster = ProcessCluster::new(&file.text());
    let mut run = Run {
        cluster,
        file,
        // No request may fail, however slow this machine is.
        workload: Workload::new(Duration::from_secs(10)),
        clients: JoinSet::new(),
        rng: Rng::with_seed(seed),
    };
    let nodes = [
        "us-1", "us-2", "us-3", "eu-1", "eu-2", "eu-3", "ap-1", "ap-2", "ap-3",
    ];
    for node in nodes {
        start(&mut run.cluster, node);
    }
    run.cluster.ready_all(&nodes).await;
    let keys: usize = setting("STERNA_KEYS").unwrap_or(1_000);
    let lines =
        (0..keys).map(|key| format!("{{\"key\":\"loaded-{key}\",\"value\":\"{key:0100}\"}}\n"));
    fs::write(run.cluster.path("keys.ndjson"), lines.collect::<String>()).unwrap();
    let import = ["import", "keys.ndjson", "--key", "key", "--value", "value"];
    run.cluster.succeed("us-1", &import);
    run.cluster.succeed("us-1", &["verify", "--wait", "5m"]);

    run.start_clients(&nodes);
    for _ in 0..10 {
        run.workload.wait_for_requests().await;
    }
    let (p50, p99) = run.workload.take_latencies();
    println!("usual: p50 {p50:.1?}, p99 {p99:.1?}");

    run.file.add("eu", &[4, 5]);
    run.apply("eu gets two nodes", &["eu-4", "eu-5"], &[]).await;
    run.start_clients(&["eu-4", "eu-5"]);
    run.file.remove("eu-2");
    run.apply("eu loses one", &[], &["eu-2"]).await;
    assert!(run.cluster.ended("eu-2").await.success());
    run.cluster.kill(&["eu-3"]);
    run.file.remove("eu-3");
    run.file.add("eu", &[6]);
    run.apply("a dead node is replaced", &["eu-6"], &["eu-2", "eu-3"])
        .await;
    run.file.add("sa", &[1, 2, 3]);
    run.apply(
        "a region joins",
        &["sa-1", "sa-2", "sa-3"],
        &["eu-2", "eu-3"],
    )
    .await;
    run.start_clients(&["sa-1", "sa-2", "sa-3"]);
    let leaving = ["ap-1", "ap-2", "ap-3"];
    leaving.iter().for_each(|node| run.file.remove(node));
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
