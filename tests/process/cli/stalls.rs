//! The status of any node, and the metric of the alert, name a partition that makes no progress.

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, assert_has, seeded_rng, topology, until, with_ports,
};

const METRIC: &str = "sterna_replication_stalled_seconds";

#[tokio::test]
async fn a_stall_is_named_with_its_cause_until_it_ends() {
    let text = topology("stall", &[("us", 1), ("eu", 1)]) + REDIS_KEYSPACE;
    let cluster = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;
    let metrics = || cluster.http("eu-1", "GET /metrics", "").body;

    // This value needs five minutes.
    cluster.succeed("us-1", "cap set us eu --mbit 0.1");
    let mut value = vec![0; 4_000_000];
    seeded_rng().fill(&mut value);
    let mut us = cluster.redis("us-1");
    us.call_with("SET large $", &value);
    us.call("STERNA.WAIT 25000");
    assert_eq!(cluster.redis("eu-1").call("EXISTS large"), "0");

    until("eu reports a stall", async || metrics().contains(METRIC)).await;
    let labels = r#"{cause="link",from="us",partition="redis/0",to="eu"}"#;
    assert!(cluster.metric("eu-1", &format!("{METRIC}{labels}")) >= 30.0);
    assert_has(
        include_str!("../../../deploy/monitoring/alerts.yml"),
        &[METRIC],
    );
    assert_has(
        &cluster.succeed("us-1", "status"),
        &[
            "from us to eu has made no progress",
            "partition redis/0. The link is full or capped",
        ],
    );

    cluster.succeed("us-1", "cap set us eu --mbit 1000");
    until("the stall ends", async || !metrics().contains(METRIC)).await;
}
