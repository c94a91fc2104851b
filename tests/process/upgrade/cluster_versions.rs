//! With which cluster version a cluster begins, and that only `upgrade finish` raises it later.

use std::fs;
use std::process::Command;

use sterna::node::store_revision;
use sterna::placement::Revision;
use sterna_core::CLUSTER_VERSION;

use super::with_redis;
use crate::harness::process::{ProcessCluster, sterna, words};
use crate::harness::programs::lacks;
use crate::harness::topology::topology;
use crate::harness::wait::until;

impl ProcessCluster {
    /// The cluster version of the cluster, as a node knows it.
    pub(crate) async fn cluster_version(&self, node: &str) -> u16 {
        self.client(node).status().await.unwrap().level.unwrap_or(1)
    }

    /// Stops a node, and deletes its data directory.
    pub(crate) async fn wipe(&mut self, node: &str) {
        assert!(self.terminate(node).await.success());
        fs::remove_dir_all(self.path(&format!("data-{node}"))).unwrap();
    }

    /// The HTTP status of an addition with the idempotency key `once`.
    fn add_once(&self, node: &str, delta: u8) -> String {
        let url = format!("http://{}/v1/counter/default/k", self.endpoint(node));
        let body = format!("{{\"add\":{delta}}}");
        let output = Command::new("curl")
            .args(["-s", "-o", "/dev/null", "-w", "%{http_code}"])
            .args(["-H", "Idempotency-Key: once", "-d", &body, &url])
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// Writes as early as possible, even before the node is ready. Cluster version 1 would take the second write for the first.
    async fn check_first_write(&self, node: &str) {
        until("a write succeeds", async || self.add_once(node, 1) == "200").await;
        assert_eq!(self.add_once(node, 2), "422");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_the_newest_version_from_its_first_write() {
    if lacks("curl") {
        return;
    }
    let mut cluster = ProcessCluster::new(&topology("new", &[("eu", 3), ("us", 1)], "", ""));
    let nodes = ["us-1", "eu-1", "eu-2", "eu-3"];
    for node in nodes {
        cluster.start(node);
    }
    cluster.check_first_write("eu-2").await;
    cluster.ready_all(&nodes).await;
    cluster.succeed("us-1", &["backup", "backups"]);
    // No change of the topology has stored the cluster version, so a node with a new disk must ask for it.
    cluster.wipe("us-1").await;
    cluster.start("us-1");
    cluster.ready_all(&nodes).await;
    for node in nodes {
        assert_eq!(
            cluster.cluster_version(node).await,
            CLUSTER_VERSION,
            "{node}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_dev_cluster_has_the_newest_version_from_its_first_write() {
    if lacks("curl") {
        return;
    }
    let mut cluster = ProcessCluster::new(&topology("dev", &[("eu", 1)], "", ""));
    let mut dev = sterna();
    dev.args(["dev", "--plain", "--topology"])
        .arg(cluster.file())
        .arg("--data")
        .arg(cluster.path("data"));
    cluster.spawn("dev", dev);
    cluster.check_first_write("eu-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_that_start_one_after_the_other_get_the_newest_version() {
    if lacks("curl") {
        return;
    }
    let mut cluster = ProcessCluster::new(&topology("slow", &[("eu", 1), ("us", 1)], "", ""));
    cluster.start_all(&["eu-1"]).await;
    let refused = words(&cluster.run("eu-1", &["upgrade", "finish"]));
    assert!(refused.contains("`us-1` is not connected"), "{refused}");
    // Neither that nor a restart makes it a node with data.
    assert!(cluster.terminate("eu-1").await.success());
    cluster.start_all(&["eu-1", "us-1"]).await;
    until("both have the newest level", async || {
        cluster.cluster_version("eu-1").await == CLUSTER_VERSION
            && cluster.cluster_version("us-1").await == CLUSTER_VERSION
    })
    .await;
    cluster.check_first_write("eu-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_while_a_region_is_absent_fixes_the_version_of_the_file() {
    let mut cluster = ProcessCluster::new(&topology("early", &[("eu", 1), ("us", 1)], "", ""));
    cluster.start_all(&["eu-1"]).await;
    cluster.succeed("eu-1", &["put", "k", "v"]);
    assert!(cluster.log("eu-1").contains("us-1"));
    cluster.start("us-1");
    cluster.ready_all(&["eu-1", "us-1"]).await;
    for node in ["eu-1", "us-1"] {
        assert_eq!(cluster.cluster_version(node).await, 1, "{node}");
    }
    cluster.succeed("us-1", &["upgrade", "finish"]);
    cluster.succeed("us-1", &["backup", "backups"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_with_empty_disks_takes_the_version_of_the_cluster() {
    let old = topology("join", &[("eu", 1), ("us", 1)], "", "");
    let mut cluster = ProcessCluster::new(&with_redis(&old));
    let data = cluster.path("data-us-1");
    fs::create_dir(&data).unwrap();
    store_revision(&data, &Revision::first("old", &old).unwrap()).unwrap();
    // The empty region is the home region, its file needs cluster version 4, and it begins alone.
    cluster.start_all(&["eu-1"]).await;
    cluster.start("us-1");
    cluster.ready_all(&["eu-1", "us-1"]).await;
    cluster.succeed("eu-1", &["put", "k", "v", "--consistency", "all_regions"]);
    for node in ["eu-1", "us-1"] {
        let status = cluster.client(node).status().await.unwrap();
        assert_eq!((status.level, status.keyspaces.len()), (Some(1), 1));
    }
    let refused = words(&cluster.run("eu-1", &["ls", "--prefix", "k"]));
    assert!(refused.contains("sterna upgrade finish"), "{refused}");
}
