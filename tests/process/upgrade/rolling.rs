//! A cluster of the previous release is upgraded node by node, while clients read and write.

use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};

use super::load::{Load, topology_for_load};
use super::{launch_old, old_program, start_old, stored_version};
use crate::harness::{MANY_NODES, ProcessCluster, assert_has, printed_by, until};

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const PEERS: usize = 8;

async fn upgrade(cluster: &mut ProcessCluster, node: &str) {
    cluster.stop(node).await;
    cluster.start(node);
    cluster.ready(node, PEERS).await;
    assert_eq!(cluster.cluster_version(node).await, CLUSTER_VERSION_MIN);
}

#[tokio::test(flavor = "multi_thread")]
async fn three_regions_are_upgraded_under_writes_and_a_node_is_rolled_back() {
    let Some(program) = old_program() else {
        return;
    };
    let _turn = MANY_NODES.lock().await;
    let text = topology_for_load("rolling", &REGIONS.map(|region| (region, 3)));
    let mut cluster = launch_old(&text, &program).await;
    let load = Load::start(&cluster, &["eu-2", "us-1", "ap-3"]);

    for node in ["eu-1", "us-1", "ap-1", "eu-2"] {
        load.wait_for_writes().await;
        upgrade(&mut cluster, node).await;
    }

    // The node goes back with what the new release has written, also to the topology.
    cluster
        .retry("eu-2", "token create --name app --read")
        .await;
    load.wait_for_writes().await;
    cluster.stop("eu-2").await;
    start_old(&mut cluster, "eu-2", &program);
    cluster.ready("eu-2", PEERS).await;

    for node in ["us-2", "ap-2", "eu-2", "eu-3", "ap-3"] {
        load.wait_for_writes().await;
        upgrade(&mut cluster, node).await;
    }
    assert_has(&cluster.expect(2, "eu-1", "upgrade finish"), &["us-3"]);

    // The forgotten node itself knows of no later version.
    let refused = cluster.expect(2, "us-3", "upgrade finish");
    assert_has(&refused, &["`us-3` still runs"]);
    until("its status shows that the others are newer", async || {
        printed_by(&cluster.run("us-3", "upgrade status")).contains("to be upgraded")
    })
    .await;

    upgrade(&mut cluster, "us-3").await;
    cluster.succeed("eu-1", "upgrade finish");
    for node in cluster.nodes() {
        until("the node has stored the new version", async || {
            stored_version(&cluster, &format!("data-{node}")) == CLUSTER_VERSION
        })
        .await;
    }
    load.wait_for_writes().await;

    // The old program refuses the data, and leaves it whole.
    cluster.stop("us-2").await;
    start_old(&mut cluster, "us-2", &program);
    assert!(!cluster.ended("us-2").await.success());
    assert_has(&cluster.log("us-2"), &["start a later release"]);
    cluster.rejoin(&["us-2"]).await;

    load.wait_for_writes().await;
    load.check(&mut cluster, &REGIONS).await;
}
