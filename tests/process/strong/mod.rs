//! Clusters with strong keyspaces, and with the round trips between continents.

mod data;
mod faults;
mod history;
mod load;
mod requests;

use std::fmt::Write as _;
use std::fs;

use bytes::Bytes;
use sterna::placement::Topology;
use sterna_client::RedisConnection;
use sterna_core::evaluation::Reply;

use crate::crash::chaos::start;
use crate::harness::process::ProcessCluster;
use crate::harness::topology::free_port;
use crate::harness::wait::until;

/// In the order in which they lead.
pub(crate) const REGIONS: [&str; 3] = ["us", "eu", "ap"];
/// The strong keyspace for HTTP clients.
pub(crate) const LOCKS: &str = "locks";
/// The strong keyspace for Redis clients.
pub(crate) const STRONG: &str = "strong";
/// An ordinary keyspace for each protocol.
pub(crate) const ORDINARY: &str = "[[keyspace]]\nname = \"default\"\nmerge = \"lww\"\n\n\
                                   [[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n\n";
/// The first three are those of `regions/local.toml`.
const ROUND_TRIPS_MS: [(&str, &str, f64); 6] = [
    ("us", "eu", 70.5),
    ("us", "ap", 152.4),
    ("eu", "ap", 204.4),
    ("us", "sa", 115.0),
    ("eu", "sa", 180.0),
    ("ap", "sa", 260.0),
];

/// A topology file that can be changed.
#[derive(Clone)]
pub(crate) struct File {
    /// The name and the entry of each region.
    regions: Vec<(&'static str, String)>,
    /// The regions of [`LOCKS`] and [`STRONG`].
    pub(crate) voters: Vec<&'static str>,
    /// The entries of the other keyspaces.
    pub(crate) others: &'static str,
    pub(crate) limits: &'static str,
    pub(crate) bandwidth_mbit: u32,
}

impl File {
    /// Each region has so many nodes, which are named `<region>-1` and so on.
    pub(crate) fn new(regions: &[&'static str], nodes: usize) -> Self {
        let mut file = Self {
            regions: Vec::new(),
            voters: Vec::new(),
            others: ORDINARY,
            limits: "",
            bandwidth_mbit: 1000,
        };
        regions.iter().for_each(|region| file.add(region, nodes));
        file
    }

    pub(crate) fn add(&mut self, region: &'static str, nodes: usize) {
        let mut text = format!("[[region]]\nname = \"{region}\"\n\n");
        for number in 1..=nodes {
            writeln!(
                text,
                "[[region.node]]\nid = \"{region}-{number}\"\nzone = \"{number}\""
            )
            .unwrap();
            for protocol in ["http", "peer", "redis"] {
                writeln!(text, "{protocol} = \"127.0.0.1:{}\"", free_port()).unwrap();
            }
        }
        self.regions.push((region, text));
        self.voters.push(region);
    }

    pub(crate) fn remove(&mut self, region: &str) {
        self.regions.retain(|(name, _)| *name != region);
        self.voters.retain(|name| *name != region);
    }

    pub(crate) fn text(&self) -> String {
        let (limits, voters, mbit) = (self.limits, &self.voters, self.bandwidth_mbit);
        let mut text = format!("cluster = \"strong\"\npartitions = 4\n\n[limits]\n{limits}\n");
        text.extend(self.regions.iter().map(|(_, entry)| entry.as_str()));
        text += self.others;
        for (name, merge) in [(LOCKS, "lww"), (STRONG, "redis")] {
            writeln!(
                text,
                "[[keyspace]]\nname = \"{name}\"\nmerge = \"{merge}\"\nstrong = true\nregions = {voters:?}"
            )
            .unwrap();
        }
        let has = |region| self.regions.iter().any(|(name, _)| *name == region);
        for (a, b, rtt_ms) in ROUND_TRIPS_MS {
            if has(a) && has(b) {
                writeln!(
                    text,
                    "[[link]]\nbetween = [\"{a}\", \"{b}\"]\nrtt_ms = {rtt_ms:?}\njitter_ms = 1\nloss = 0.0001\n\
                     bandwidth_mbit = {mbit}"
                )
                .unwrap();
            }
        }
        text
    }

    /// Starts all nodes, and waits until the strong keyspaces work.
    pub(crate) async fn start(&self) -> ProcessCluster {
        let mut cluster = ProcessCluster::new(&self.text());
        let nodes = all_nodes(&cluster);
        start_nodes(&mut cluster, &nodes).await;
        wait_for_strong(&cluster, &nodes[0]).await;
        cluster
    }

    /// Replaces the file of a cluster, but does not apply it.
    pub(crate) fn save(&self, cluster: &mut ProcessCluster) {
        let text = self.text();
        fs::write(cluster.file(), &text).unwrap();
        cluster.topology = Topology::parse("topology.toml", &text).unwrap();
    }
}

pub(crate) fn all_nodes(cluster: &ProcessCluster) -> Vec<String> {
    let regions = cluster.topology.regions.iter();
    let nodes = regions.flat_map(|region| &region.nodes);
    nodes.map(|node| node.name.clone()).collect()
}

pub(crate) fn nodes_of(cluster: &ProcessCluster, region: &str) -> Vec<String> {
    let mut nodes = all_nodes(cluster);
    nodes.retain(|node| node.starts_with(region));
    nodes
}

/// Starts the nodes that do not run, and waits until all are connected.
pub(crate) async fn start_nodes(cluster: &mut ProcessCluster, nodes: &[String]) {
    for node in nodes {
        start(cluster, node);
    }
    cluster.ready_all(&all_nodes(cluster)).await;
}

pub(crate) fn kill_nodes(cluster: &mut ProcessCluster, nodes: &[String]) {
    cluster.kill(&nodes.iter().map(String::as_str).collect::<Vec<_>>());
}

/// Waits until a node serves all strong partitions. `ready` does not say that.
pub(crate) async fn wait_for_strong(cluster: &ProcessCluster, node: &str) {
    let client = cluster.client(node);
    until("all partitions have a leader", async || {
        let status = client.status().await.unwrap();
        status.available == status.partitions
    })
    .await;
    let mut redis = log_in(cluster, node, STRONG).await;
    until("the strong keyspaces answer", async || {
        client.get(LOCKS, b"any").await.is_ok() && ask(&mut redis, "EXISTS any").await == "0"
    })
    .await;
}

/// Waits until the nodes of a region have noticed that all others are away.
pub(crate) async fn wait_until_alone(cluster: &ProcessCluster, region: &str) {
    for node in nodes_of(cluster, region) {
        let client = cluster.client(&node);
        until(&format!("{node} hears no other region"), async || {
            let peers = client.status().await.unwrap().peers;
            peers.iter().all(|peer| peer.region == region || !peer.up)
        })
        .await;
    }
}

pub(crate) fn redis_address(cluster: &ProcessCluster, node: &str) -> String {
    let node = cluster.topology.node_named(node).unwrap();
    node.redis.clone().unwrap()
}

/// A Redis connection to a keyspace.
pub(crate) async fn log_in(
    cluster: &ProcessCluster,
    node: &str,
    keyspace: &str,
) -> RedisConnection {
    let mut redis = RedisConnection::open(&redis_address(cluster, node))
        .await
        .unwrap();
    assert_eq!(ask(&mut redis, &format!("AUTH {keyspace} any")).await, "OK");
    redis
}

/// Sends a command, and returns its reply as [`text_of`] does.
pub(crate) async fn ask(redis: &mut RedisConnection, command: &str) -> String {
    text_of(&redis.call(command).await.unwrap())
}

/// The words of a reply. An error begins with `-`, and a missing value is empty.
pub(crate) fn text_of(reply: &Reply) -> String {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        Reply::Status(bytes) | Reply::Bulk(bytes) => text(bytes),
        Reply::Error(bytes) => format!("-{}", text(bytes)),
        Reply::Integer(number) => number.to_string(),
        Reply::Null | Reply::NullArray => String::new(),
        Reply::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(" "),
        Reply::Map(_)
        | Reply::Set(_)
        | Reply::Double(_)
        | Reply::Boolean(_)
        | Reply::BigNumber(_)
        | Reply::Verbatim(_) => panic!("{reply:?} needs version 3 of the protocol"),
    }
}
