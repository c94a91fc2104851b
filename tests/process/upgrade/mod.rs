//! A cluster of the previous release is upgraded node by node, and older data rises when it is opened.
//!
//! `STERNA_OLD_BIN` names a build of the previous release. It can run at any older cluster version, and so stands in for older releases,
//! unless `STERNA_OLDER_BIN` names one of those.

mod cluster_versions;
mod defaults;
mod first_release;
mod full_disks;
mod load;
mod old_peers;
mod redis_load;
mod rising;
mod rolling;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use sterna_placement::Revision;

use crate::harness::{
    PATIENCE_VARIABLE, ProcessCluster, REDIS_KEYSPACE, patience, setting, skip, until, with_ports,
};

/// The last cluster version with the old replication between regions, and with the old rules for expiry.
const OLDER_VERSION: u16 = 8;

/// A topology file with a Redis keyspace, and an address for Redis clients at each node.
pub(crate) fn with_redis(text: &str) -> String {
    let replication = text.lines().find(|line| line.starts_with("replication = "));
    with_ports(text, &["redis"]) + REDIS_KEYSPACE + replication.unwrap() + "\n"
}

/// Makes a node that has not run yet begin at an earlier cluster version, as if its upgrade were not finished.
pub(crate) fn begin_at_version(cluster: &ProcessCluster, node: &str, cluster_version: u16) {
    let first = Revision::first("topology.toml", &cluster.read("topology.toml")).unwrap();
    let data = cluster.path(&format!("data-{node}"));
    fs::create_dir(&data).unwrap();

    let stored = serde_json::to_vec(&first.with_version(cluster_version)).unwrap();
    fs::write(data.join("topology.json"), stored).unwrap();
}

/// The program of the previous release. Without one, the test must return.
fn old_program() -> Option<PathBuf> {
    let program = program_in("STERNA_OLD_BIN");
    if program.is_none() {
        skip("a program of the previous release in STERNA_OLD_BIN");
    }
    program
}

fn program_in(variable: &str) -> Option<PathBuf> {
    let program: PathBuf = setting(variable)?;
    Some(program.canonicalize().expect(variable))
}

/// Starts a node with an old program.
fn start_old(cluster: &mut ProcessCluster, node: &str, program: &Path) {
    let mut old = Command::new(program);
    old.args(cluster.serve(node).get_args());
    old.current_dir(cluster.path(""));
    old.env(PATIENCE_VARIABLE, patience().to_string());
    cluster.spawn(node, old);
}

/// Starts all nodes with an old program, and waits until they are ready.
async fn start_all_old(cluster: &mut ProcessCluster, program: &Path) {
    for node in cluster.nodes() {
        start_old(cluster, &node, program);
    }
    cluster.ready_all(&cluster.nodes()).await;
}

/// A new cluster of an old program, at the newest version that this knows.
async fn launch_old(text: &str, program: &Path) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(text);
    start_all_old(&mut cluster, program).await;
    cluster
}

/// A new cluster of the previous release, which runs at an older version.
async fn launch_old_at(text: &str, program: &Path, cluster_version: u16) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(text);
    for node in cluster.nodes() {
        begin_at_version(&cluster, &node, cluster_version);
    }
    start_all_old(&mut cluster, program).await;

    let first = &cluster.nodes()[0];
    assert_eq!(cluster.cluster_version(first).await, cluster_version);
    cluster
}

/// A new cluster at a version that this release cannot run. Without an old program, the test must return.
async fn launch_older(text: &str) -> Option<ProcessCluster> {
    Some(match program_in("STERNA_OLDER_BIN") {
        Some(older) => launch_old(text, &older).await,
        None => launch_old_at(text, &old_program()?, OLDER_VERSION).await,
    })
}

/// Runs a command at a node of [`launch_older`]. The commands of this release refuse such a node.
fn run_older(cluster: &ProcessCluster, node: &str, line: &str) -> Output {
    let program = program_in("STERNA_OLDER_BIN").or_else(old_program);
    let mut command = Command::new(program.unwrap());
    command.args(line.split(' '));
    command.args(["--endpoint", &cluster.endpoint(node)]);
    command.output().unwrap()
}

async fn retry_older(cluster: &ProcessCluster, node: &str, line: &str) {
    until(line, async || {
        run_older(cluster, node, line).status.success()
    })
    .await;
}

/// The cluster version in the `topology.json` of a data directory, as it is written there.
fn stored_version(cluster: &ProcessCluster, directory: &str) -> u16 {
    let stored = cluster.read(&format!("{directory}/topology.json"));
    let revision: Revision = serde_json::from_str(&stored).unwrap();
    revision.cluster_version
}
