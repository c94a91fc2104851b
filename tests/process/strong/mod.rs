//! Clusters with strong keyspaces, and with the round trips between continents.

mod data;
mod faults;
mod history;
mod load;
mod refusals;
mod requests;

use std::fmt::Write as _;

use crate::harness::{ProcessCluster, node_entry, setting, until, with_ports};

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
    /// Each region has `nodes` nodes, which are named `<region>-1` and so on.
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
        text.extend((1..=nodes).map(|number| node_entry(region, number)));
        self.regions.push((region, with_ports(&text, &["redis"])));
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
                "[[keyspace]]\nname = \"{name}\"\nmerge = \"{merge}\"\nstrong = true\nregions = {voters:?}\nconfined = false"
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
        // With this setting, the tests limit the time of failovers, and allow no election under load.
        let cluster = if setting::<usize>("STERNA_STRONG_ROUNDS").is_some() {
            ProcessCluster::launch_with_real_timeouts(&self.text(), "--emulate-links").await
        } else {
            ProcessCluster::launch_with(&self.text(), "--emulate-links").await
        };
        wait_for_strong(&cluster, &cluster.nodes()[0]).await;
        cluster
    }
}

pub(crate) fn nodes_of(cluster: &ProcessCluster, region: &str) -> Vec<String> {
    let mut nodes = cluster.nodes();
    nodes.retain(|node| node.starts_with(region));
    nodes
}

/// Waits until a node serves all strong partitions. `ready` does not say that.
pub(crate) async fn wait_for_strong(cluster: &ProcessCluster, node: &str) {
    let client = cluster.client(node);
    until("all partitions have a leader", async || {
        let status = client.status().await.unwrap();
        status.available == status.partitions
    })
    .await;
    let mut redis = cluster.log_in(node, STRONG);
    until("the strong keyspaces answer", async || {
        client.get(LOCKS, b"any").await.is_ok() && redis.call("EXISTS any") == "0"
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
