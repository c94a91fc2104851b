//! The same backup is restored in two regions that cannot reach each other.

use serde_json::json;

use super::{one_node, start};
use crate::harness::{ProcessCluster, until};

const NODES: [&str; 2] = ["us-1", "eu-1"];

fn add(cluster: &ProcessCluster, node: &str, delta: i64) {
    cluster
        .post(node, "counter/default/likes", &json!({"add": delta}))
        .success();
    cluster
        .post(node, "map/default/user", &json!({"add": {"visits": delta}}))
        .success();
}

async fn await_counters(cluster: &ProcessCluster, expected: i64) {
    for node in NODES {
        until(&format!("{node} counts {expected}"), async || {
            let page = cluster.get(node, "changes/default");
            [0, 1].map(|index| page["items"][index]["counter"].as_i64()) == [Some(expected); 2]
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_that_both_regions_restore_count_once() {
    let source = one_node("source").await;
    add(&source, "us-1", 100);
    source.succeed("us-1", "backup backups");
    let restore = format!("restore {} -k default", source.path("backups").display());

    let mut cluster = start("twice", &[("us", 1), ("eu", 1)], 1).await;
    // This waits until both regions serve the keyspace.
    cluster.succeed("us-1", "backup empty");
    cluster.kill(&NODES);
    for (node, delta) in NODES.into_iter().zip(1..) {
        cluster.start(node);
        cluster.ready(node, 0).await;
        // The other region is down, so it lacks the data.
        cluster.expect(1, node, &restore);
        add(&cluster, node, delta);
        cluster.kill(&[node]);
    }
    cluster.start_all(&NODES).await;
    await_counters(&cluster, 103).await;

    cluster.succeed("us-1", &format!("{restore} --replace"));
    add(&cluster, "eu-1", 5);
    await_counters(&cluster, 105).await;
}
