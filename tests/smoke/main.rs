//! Shows on small clusters of real processes that the main job works.
//!
//! `cargo test` runs these on any machine. So they need no other program and no fixed port, and none depends on how long a step takes.
#![cfg(test)]

#[path = "../process/harness/mod.rs"]
#[expect(dead_code, unused_imports, reason = "`tests/process` uses the rest")]
mod harness;
mod protocols;
mod recovery;
mod replication;

use harness::{ProcessCluster, REDIS_KEYSPACE, TABLES_KEYSPACE, topology, until, with_ports};

/// Starts one node in each region, with a keyspace for each protocol.
async fn launch(regions: &[&str]) -> ProcessCluster {
    let regions = Vec::from_iter(regions.iter().map(|region| (*region, 1)));
    let text = topology("smoke", &regions) + REDIS_KEYSPACE + TABLES_KEYSPACE;
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

/// Repeats Redis commands at a node until they have these replies.
async fn await_replies(cluster: &ProcessCluster, node: &str, commands: &str, replies: &str) {
    let mut client = cluster.redis(node);
    let what = format!("{node} answers `{commands}` with `{replies}`");
    until(&what, async || client.call(commands) == replies).await;
}
