//! With which cluster version a cluster begins, and that only `upgrade finish` raises it later.

use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};

use super::begin_at_version;
use crate::harness::{HttpClient, ProcessCluster, printed_by, topology, until};

impl ProcessCluster {
    /// The cluster version, as a node knows it.
    pub(crate) async fn cluster_version(&self, node: &str) -> u16 {
        self.client(node).status().await.unwrap().level.unwrap()
    }

    /// The HTTP status of an addition with the idempotency key `once`.
    fn add_once(&self, node: &str, delta: u8) -> Option<u16> {
        let mut client = HttpClient::connect(&self.endpoint(node)).ok()?;
        let head = "POST /v1/counter/default/k\nidempotency-key: once";
        Some(client.send(head, &format!("{{\"add\":{delta}}}")).status)
    }

    /// Writes as early as possible, even before the node is ready. Cluster version 1 would take the second write for the first.
    async fn check_first_write(&self, node: &str) {
        until("a write succeeds", async || {
            self.add_once(node, 1) == Some(200)
        })
        .await;
        assert_eq!(self.add_once(node, 2), Some(422));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_the_newest_version_from_its_first_write() {
    let mut cluster = ProcessCluster::new(&topology("new", &[("eu", 3), ("us", 1)]));
    let nodes = ["us-1", "eu-1", "eu-2", "eu-3"];
    cluster.start_each(&nodes);
    cluster.check_first_write("eu-2").await;
    cluster.ready_all(&nodes).await;
    cluster.succeed("us-1", "backup backups");
    // No change of the topology has stored the cluster version, so a node with a new disk must ask for it.
    cluster.stop("us-1").await;
    cluster.wipe("us-1");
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
    let mut cluster = ProcessCluster::new(&topology("dev", &[("eu", 1)]));
    cluster.start_dev();
    cluster.check_first_write("eu-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_that_start_one_after_the_other_get_the_newest_version() {
    let mut cluster = ProcessCluster::new(&topology("slow", &[("eu", 1), ("us", 1)]));
    cluster.begin_alone(&["eu-1"]).await;
    let refused = printed_by(&cluster.run("eu-1", "upgrade finish"));
    assert!(refused.contains("`us-1` is not connected"), "{refused}");
    // Neither that nor a restart makes it a node with data.
    cluster.stop("eu-1").await;
    cluster.start_all(&["eu-1", "us-1"]).await;
    until("both have the newest version", async || {
        cluster.cluster_version("eu-1").await == CLUSTER_VERSION
            && cluster.cluster_version("us-1").await == CLUSTER_VERSION
    })
    .await;
    cluster.check_first_write("eu-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_while_a_region_is_absent_fixes_the_newest_version() {
    let mut cluster = ProcessCluster::new(&topology("early", &[("eu", 1), ("us", 1)]));
    cluster.begin_alone(&["eu-1"]).await;
    cluster.succeed("eu-1", "put k v");
    assert!(cluster.log("eu-1").contains("us-1"));
    cluster.start("us-1");
    cluster.ready_all(&["eu-1", "us-1"]).await;
    for node in ["eu-1", "us-1"] {
        assert_eq!(
            cluster.cluster_version(node).await,
            CLUSTER_VERSION,
            "{node}"
        );
    }
    cluster.succeed("us-1", "backup backups");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_with_empty_disks_takes_the_version_of_the_cluster() {
    let text = topology("join", &[("eu", 1), ("us", 1)]);
    let mut cluster = ProcessCluster::new(&text);
    begin_at_version(&cluster, "us-1", CLUSTER_VERSION_MIN);

    // The empty region is the home region, and begins alone.
    cluster.begin_alone(&["eu-1"]).await;
    cluster.start("us-1");
    cluster.ready_all(&["eu-1", "us-1"]).await;
    cluster.succeed("eu-1", "put k v --consistency all_regions");
    for node in ["eu-1", "us-1"] {
        assert_eq!(cluster.cluster_version(node).await, CLUSTER_VERSION_MIN);
    }
}
