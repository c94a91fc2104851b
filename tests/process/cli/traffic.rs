//! Caps and priorities that are set while the cluster runs.

use fastrand::Rng;
use serde_json::Value;
use tokio::time::Instant;

use crate::harness::{ProcessCluster, assert_has, topology_with, until};

const BULK: &str = "[[keyspace]]\nname = \"bulk\"\nmerge = \"lww\"\n";

/// Writes 5 MB that cannot be compressed.
async fn fill(cluster: &ProcessCluster, keyspace: &str, rng: &mut Rng) {
    let client = cluster.client("us-1");
    for number in 0..100 {
        let mut value = vec![0; 50_000];
        rng.fill(&mut value);
        let key = number.to_string();
        client
            .put(keyspace, key.as_bytes(), value.into())
            .await
            .unwrap();
    }
}

fn received_bytes(cluster: &ProcessCluster, keyspace: &str) -> f64 {
    let labels = format!("from=\"us\",keyspace=\"{keyspace}\",to=\"eu\"");
    cluster.metric(
        "eu-1",
        &format!("sterna_replication_received_bytes_total{{{labels}}}"),
    )
}

/// What `sterna status` says about the replication from us to eu.
fn flow(cluster: &ProcessCluster) -> Value {
    let output = cluster.run("us-1", "status --json");
    let mut status: Value = serde_json::from_slice(&output.stdout).unwrap();
    status["replication"][0].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cap_limits_a_link_and_priorities_divide_it() {
    let text = topology_with("traffic", &[("us", 1), ("eu", 1)], "", BULK);
    let cluster = ProcessCluster::launch(&text).await;
    let mut rng = Rng::with_seed(1);

    cluster.succeed("us-1", "cap set us eu --mbit 0.2");
    fill(&cluster, "bulk", &mut rng).await;
    fill(&cluster, "default", &mut rng).await;
    until("the writes wait in the backlog", async || {
        flow(&cluster)["backlog_bytes"].as_u64() > Some(5_000_000)
    })
    .await;

    cluster.succeed("us-1", "keyspace set bulk --priority low");
    cluster.succeed("us-1", "keyspace set default --priority high");
    assert_has(
        &cluster.succeed("us-1", "status"),
        &["cap 0.2 Mbit/s", "low priority", "high priority"],
    );

    let began = Instant::now();
    let bulk_before = received_bytes(&cluster, "bulk");
    cluster.succeed("us-1", "cap set us eu --mbit 8");
    until("3 MB of the urgent keyspace have arrived", async || {
        received_bytes(&cluster, "default") > 3e6
    })
    .await;
    // With equal priorities, as much would have arrived of the other.
    let bulk = received_bytes(&cluster, "bulk") - bulk_before;
    assert!(bulk < 1.5e6, "{bulk}");
    assert!(began.elapsed().as_secs() >= 2, "{:?}", began.elapsed());

    assert_has(&cluster.succeed("eu-1", "cap remove us eu"), &["no link"]);
    until("the backlog is gone", async || {
        flow(&cluster)["backlog_bytes"] == 0
    })
    .await;
    cluster.succeed("us-1", "verify");
}
