//! What a growth needs before it begins, and before it closes the keyspace.

use fastrand::Rng;
use serde_json::json;

use crate::harness::{ProcessCluster, assert_has, topology, topology_with};

/// Writes 1 MB that cannot be compressed.
async fn fill(cluster: &ProcessCluster, keyspace: &str) {
    let client = cluster.client("us-1");
    let mut rng = Rng::with_seed(1);
    for number in 0..50 {
        let mut value = vec![0; 20_000];
        rng.fill(&mut value);
        let key = number.to_string();
        client
            .put(keyspace, key.as_bytes(), value.into())
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_growth_without_disk_space_does_not_begin() {
    let text = topology("space", &[("us", 1), ("eu", 1)]);
    let cluster = ProcessCluster::launch(&text).await;
    fill(&cluster, "default").await;

    let limits = format!("[limits]\ndisk_low_bytes = {}", 1_u64 << 50);
    cluster.write("next.toml", text.replace("[limits]", &limits));
    cluster.succeed("us-1", "topology apply next.toml");

    let refusal = cluster.post(
        "eu-1",
        "keyspaces/default/growth",
        &json!({ "partitions": 8 }),
    );
    assert_has(
        &refusal.body,
        &[
            "`us-1` needs about 1.0",
            "`eu-1` needs about 1.0",
            "`disk_low_bytes` = 1.13 PB",
        ],
    );
    assert!(!cluster.succeed("us-1", "topology history").contains("copy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_stays_open_while_a_region_catches_up() {
    // The home region, which decides about the switch, does not have the keyspace.
    let keyspace = "[[keyspace]]\nname = \"bulk\"\nmerge = \"lww\"\nregions = [\"us\", \"eu\"]\n";
    let text = topology_with("behind", &[("ap", 1), ("us", 1), ("eu", 1)], "", keyspace);
    let cluster = ProcessCluster::launch(&text).await;

    // The backlog lasts for 16 s, much longer than a keyspace may stay closed.
    cluster.succeed("us-1", "cap set us eu --mbit 0.5");
    fill(&cluster, "bulk").await;
    cluster.succeed("us-1", "keyspace grow bulk --partitions 8 --yes");

    let history = cluster.succeed("us-1", "topology history");
    assert!(!history.contains("reopen"), "{history}");
}
