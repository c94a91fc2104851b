//! Nodes of this release meet those of older ones.

use sterna_core::CLUSTER_VERSION_MIN;

use super::{launch_old, launch_older, old_program, retry_older, run_older, start_old, with_redis};
use crate::harness::{ProcessCluster, assert_has, topology, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_below_the_previous_version_is_refused_with_advice_and_no_write_is_lost() {
    let Some(mut cluster) = launch_older(&topology("mixed", &[("eu", 1), ("us", 1)])).await else {
        return;
    };
    let older_version = cluster.cluster_version("us-1").await;
    retry_older(&cluster, "us-1", "put early 1 --consistency all_regions").await;

    cluster.stop("eu-1").await;
    cluster.start("eu-1");
    cluster.retry("eu-1", "put eu-1 1").await;
    retry_older(&cluster, "us-1", "put us-1 1").await;

    // Both log the advice. The status of the old node cannot have it.
    for node in ["eu-1", "us-1"] {
        cluster.wait_for_log(node, "See docs/upgrading.md").await;
        assert_has(&cluster.log(node), &["node `us-1`"]);
    }
    until("the status names the old node", async || {
        let warnings = cluster.get("eu-1", "status")["warnings"].to_string();
        warnings.contains("us-1 runs a release or a cluster version that is too old")
    })
    .await;

    assert_eq!(cluster.cluster_version("us-1").await, older_version);
    let missing = run_older(&cluster, "us-1", "get eu-1");
    assert_eq!(missing.status.code(), Some(1));
    cluster.expect(1, "eu-1", "get us-1");

    cluster.stop("us-1").await;
    cluster.rejoin(&["us-1"]).await;
    cluster.succeed("eu-1", "verify --wait 60s");
    for node in ["eu-1", "us-1"] {
        for key in ["early", "eu-1", "us-1"] {
            cluster.succeed(node, &format!("get {key}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_that_the_previous_release_cannot_check_is_no_success() {
    let Some(program) = old_program() else {
        return;
    };
    let cluster = launch_old(&topology("unchecked", &[("eu", 1)]), &program).await;
    cluster.retry("eu-1", "put ada Lisbon").await;

    let printed = cluster.expect(1, "eu-1", "erase ada --yes");
    assert_has(
        &printed,
        &["Repeat the erasure when all nodes are upgraded"],
    );
    cluster.expect(1, "eu-1", "get ada");
}

/// An empty node of the previous release greets with the low version that its file needs.
#[tokio::test(flavor = "multi_thread")]
async fn empty_nodes_of_both_releases_take_the_previous_version() {
    let Some(program) = old_program() else {
        return;
    };
    let text = with_redis(&topology("empty", &[("eu", 1), ("us", 1)]));
    let mut cluster = ProcessCluster::new(&text);
    let assert_one_cluster = async |cluster: &ProcessCluster| {
        cluster.ready_all(&cluster.nodes()).await;
        for node in ["eu-1", "us-1"] {
            cluster.succeed(node, &format!("put {node} v --consistency all_regions"));
            assert_eq!(cluster.cluster_version(node).await, CLUSTER_VERSION_MIN);
        }
    };

    cluster.begin_alone(&["eu-1"]).await;
    start_old(&mut cluster, "us-1", &program);
    assert_one_cluster(&cluster).await;

    cluster.stop("eu-1").await;
    cluster.wipe("eu-1");
    cluster.start("eu-1");
    assert_one_cluster(&cluster).await;

    cluster.stop("us-1").await;
    cluster.wipe("us-1");
    start_old(&mut cluster, "us-1", &program);
    assert_one_cluster(&cluster).await;
}
