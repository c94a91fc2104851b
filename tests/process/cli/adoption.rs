//! A command that changes the cluster returns when all nodes that can be reached have the change.

use serde_json::json;

use crate::harness::{ProcessCluster, topology};

#[track_caller]
fn assert_same_epoch(cluster: &ProcessCluster, after: &str) {
    let own = cluster.get("us-1", "topology")["epoch"].take();
    for node in cluster.running.keys() {
        assert_eq!(
            cluster.get(node, "topology")["epoch"],
            own,
            "{node} after `{after}`"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_waits_for_distant_nodes_but_not_for_dead_ones() {
    let text = topology("adoption", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let distant = text.replace("rtt_ms = 4", "rtt_ms = 300");
    let mut cluster = ProcessCluster::launch_with(&distant, "--emulate-links").await;

    for line in [
        "token create --name app --read",
        "cap set us eu --mbit 100",
        "keyspace create carts",
    ] {
        cluster.succeed("us-1", line);
        assert_same_epoch(&cluster, line);
    }

    cluster.kill(&["ap-1"]);
    cluster.expect(1, "us-1", "token revoke app");
    assert_same_epoch(&cluster, "token revoke");
    assert!(!cluster.log("us-1").contains("do not use this change yet"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_keyspace_takes_writes_and_grows_at_once() {
    let cluster = ProcessCluster::launch(&topology("adoption", &[("us", 1), ("eu", 1)])).await;

    cluster
        .post("us-1", "keyspaces", &json!({ "name": "carts" }))
        .success();
    cluster
        .client("eu-1")
        .put("carts", b"k", "v".into())
        .await
        .unwrap();

    cluster
        .post("us-1", "keyspaces", &json!({ "name": "orders" }))
        .success();
    cluster.succeed("eu-1", "keyspace grow orders --partitions 8 --yes");
    assert_same_epoch(&cluster, "keyspace grow");
}
