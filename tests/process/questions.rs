//! The questions by which nodes look after each other get their answers on slow and on full links.

use serde_json::Value;
use sterna_core::evaluation::Reply;

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, seeded_rng, topology, until, with_ports};

async fn launch(name: &str) -> ProcessCluster {
    let text = topology(name, &[("us", 1), ("eu", 1)]) + REDIS_KEYSPACE;
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

/// Waits until us-1 asks eu-1 anew, and gets an answer.
async fn await_answer(cluster: &ProcessCluster) {
    let overview = || cluster.get("us-1", "cluster");
    let time_of = |overview: &Value| overview["at_ms"].as_u64().unwrap();
    let before = time_of(&overview());

    until("eu-1 answers", async || {
        let now = overview();
        let other = &now["regions"][1]["nodes"][0];
        assert_eq!(other["name"], "eu-1");

        time_of(&now) > before + 2_000 && other["state"] == "ready"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_answers_over_a_round_trip_of_more_than_a_second() {
    let cluster = launch("far").await;
    cluster.link("set us eu --rtt 1100");

    await_answer(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_answers_while_its_clients_publish_more_than_the_link_carries() {
    let cluster = launch("flooded").await;
    let mut subscriber = cluster.redis("us-1");
    let mut publisher = cluster.redis("eu-1");
    subscriber.call("SUBSCRIBE news");
    until("the other region knows the subscriber", async || {
        publisher.call("PUBLISH news first");
        subscriber.has_reply()
    })
    .await;

    // The link needs over two minutes for these.
    cluster.link("set us eu --bandwidth 1");
    let mut rng = seeded_rng();
    let mut message = vec![0; 64 << 10];
    for _ in 0..300 {
        rng.fill(&mut message);
        let reply = publisher.call_with("PUBLISH news $", &message);
        assert!(matches!(reply, Reply::Integer(_)), "{reply:?}");
    }

    await_answer(&cluster).await;
}
