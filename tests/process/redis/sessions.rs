//! Sessions and published messages while a region or a link is lost.

use std::time::Duration;

use tokio::time::Instant;

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, RedisClient, seeded_rng, topology, until, with_ports,
};

/// Three regions, whose links are described by `link`, and a keyspace with eight partitions.
async fn launch(link: &str) -> ProcessCluster {
    let text = topology("sessions", &[("us", 1), ("eu", 1), ("ap", 1)])
        + REDIS_KEYSPACE
        + "partitions = 8\n";
    let text = with_ports(&text.replace("rtt_ms = 4", link), &["redis"]);
    let cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;

    for node in cluster.nodes() {
        cluster.redis(&node).ok("SET warm 1|STERNA.WAIT 0");
    }
    cluster
}

async fn subscribe(
    cluster: &ProcessCluster,
    publisher: &mut RedisClient,
    channel: &str,
) -> RedisClient {
    let mut subscriber = cluster.redis("eu-1");
    subscriber.ok(&format!("SUBSCRIBE {channel}"));
    until("us knows the subscriber", async || {
        publisher
            .call_raw(&format!("PUBSUB NUMSUB {channel}"))
            .ends_with(":1|")
    })
    .await;
    subscriber
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_moves_between_the_regions_that_remain() {
    let mut cluster = launch("rtt_ms = 4").await;
    let mut eu = cluster.redis("eu-1");
    let mut ap = cluster.redis("ap-1");

    // The last write of us reaches only eu, and its other partitions never learn of that time.
    cluster.link("cut us ap");
    cluster.redis("us-1").ok("SET last us|STERNA.WAIT 0 eu");
    cluster.kill(&["us-1"]);

    for round in 0..3 {
        eu.ok(&format!("SET k {round}"));
        let token = eu.call("STERNA.SESSION");
        assert_eq!(
            ap.call(&format!("STERNA.SESSION {token} 15000|GET k|GET last")),
            format!("OK|{round}|us")
        );

        let token = ap.call("STERNA.SESSION");
        assert_eq!(eu.call(&format!("STERNA.SESSION {token}")), "OK");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_partitions_serve_a_session_of_a_lost_region_but_its_lost_writes_are_missed() {
    let mut cluster = launch("rtt_ms = 4").await;
    let mut us = cluster.redis("us-1");
    us.ok("SET k arrived");
    let complete = us.call("STERNA.SESSION");
    assert_eq!(
        cluster
            .redis("ap-1")
            .call(&format!("STERNA.SESSION {complete}")),
        "OK"
    );

    cluster.link("cut us eu");
    cluster.link("cut us ap");
    for node in ["eu-1", "ap-1"] {
        cluster.retry(node, "topology lost us").await;
    }
    us.ok("SET k lost");
    let incomplete = us.call("STERNA.SESSION");

    for _ in 0..2 {
        let mut eu = cluster.redis("eu-1");
        assert_eq!(
            eu.call(&format!("STERNA.SESSION {complete}|GET k")),
            "OK|arrived"
        );
        assert!(
            eu.call(&format!("STERNA.SESSION {incomplete} 300"))
                .contains("NOTYET")
        );

        cluster.kill(&["eu-1"]);
        cluster.start("eu-1");
        cluster.ready("eu-1", 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_is_created_during_an_outage_serves_earlier_sessions() {
    let mut cluster = launch("rtt_ms = 4").await;
    let mut ap = cluster.redis("ap-1");
    ap.ok("SET k v PX 1500|STERNA.WAIT 0");
    let token = ap.call("STERNA.SESSION");
    cluster.kill(&["ap-1"]);

    let mut us = cluster.redis("us-1");
    until("more time has passed than clocks may differ", async || {
        us.call_raw("EXISTS k") == ":0|"
    })
    .await;
    cluster.succeed("us-1", "keyspace create late --redis --default");

    until("the new keyspace serves the session", async || {
        let reply = cluster
            .redis("eu-1")
            .call_raw(&format!("STERNA.SESSION {token} 300|EXISTS warm"));
        reply == "+OK|:0|"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_a_session_waits_for_one_way() {
    let cluster = launch("rtt_ms = 600").await;
    let mut us = cluster.redis("us-1");
    let mut eu = cluster.redis("eu-1");

    // A busy machine may delay some of the tries.
    let times = (0..5).map(|round| {
        us.ok(&format!("SET k {round}"));
        let token = us.call("STERNA.SESSION");
        let began = Instant::now();
        assert_eq!(
            eu.call(&format!("STERNA.SESSION {token}|GET k")),
            format!("OK|{round}")
        );
        began.elapsed()
    });
    let fastest = times.min().unwrap();
    assert!(fastest < Duration::from_millis(500), "{fastest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_follows_the_writes_before_it() {
    let cluster = launch("rtt_ms = 4\nbandwidth_mbit = 8").await;
    let mut us = cluster.redis("us-1");
    let mut eu = cluster.redis("eu-1");
    let mut subscriber = subscribe(&cluster, &mut us, "c").await;

    let mut rng = seeded_rng();
    let mut value = vec![0; 100_000];
    let ways = [
        "PUBLISH c m",
        "GET other|PUBLISH c m",
        "MULTI|SET other 1|PUBLISH c m|EXEC",
        "EVAL redis.call('publish','c','m') 1 other",
    ];
    for (number, publish) in ways.iter().cycle().take(12).enumerate() {
        rng.fill(&mut value);
        us.call_with(&format!("SET k{number} $"), &value);
        us.ok(publish);

        assert_eq!(subscriber.receive(), "message c m");
        assert_eq!(
            eu.call_raw(&format!("EXISTS k{number}")),
            ":1|",
            "{publish}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_take_the_relay_once_and_in_order() {
    let cluster = launch("rtt_ms = 4").await;
    let mut us = cluster.redis("us-1");
    let mut eu = cluster.redis("eu-1");
    let mut subscriber = subscribe(&cluster, &mut us, "c").await;

    let mut number = 0;
    for (change, peers) in [("cut us eu", 1), ("heal", 2)] {
        cluster.link(change);
        let first = number + 1;
        until("us has noticed", async || {
            number += 1;
            us.ok(&format!("SET k{number} v|PUBLISH c {number}"));
            let status = cluster.client("us-1").status().await.unwrap();
            status.peers.iter().filter(|peer| peer.up).count() == peers
        })
        .await;

        for expected in first..=number {
            assert_eq!(subscriber.receive(), format!("message c {expected}"));
            assert_eq!(eu.call(&format!("GET k{expected}")), "v");
        }

        // Subscriptions take the same way.
        let mut late = subscribe(&cluster, &mut us, &format!("late{peers}")).await;
        us.ok(&format!("PUBLISH late{peers} m"));
        assert_eq!(late.receive(), format!("message late{peers} m"));
    }
}
