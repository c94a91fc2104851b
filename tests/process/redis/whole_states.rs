//! What a region shows while a backlog of transactions comes over a slow link.

use sterna_evaluator::parse_integer;

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, RedisClient, assert_has, leaves, seeded_rng, topology_with,
    until, with_ports,
};

const TRANSACTIONS: i64 = 150;

/// The backlog of `us` has just begun to flow, and takes the link three seconds.
async fn catching_up(limits: &str) -> ProcessCluster {
    let text = topology_with("whole", &[("us", 1), ("eu", 1)], limits, REDIS_KEYSPACE);
    let text = text.replace("rtt_ms = 4", "rtt_ms = 4\nbandwidth_mbit = 4");
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await;

    let mut us = cluster.redis("us-1");
    us.ok("MSET bank 0 newest 0 account:0 0 post:0 first|STERNA.WAIT 0");
    cluster.link("cut us eu");
    until("the link is down", async || {
        cluster.run("eu-1", "topology lost us").status.success()
    })
    .await;

    let mut rng = seeded_rng();
    let mut post = [0; 10_000];
    for number in 1..=TRANSACTIONS {
        rng.fill(&mut post);
        us.ok(&format!(
            "MULTI|DECR bank|INCR account:{number}|SET newest {number}"
        ));
        us.call_with(&format!("SET post:{number} $"), &post);
        us.ok("EXEC");
    }

    cluster.link("heal");
    cluster
}

/// Checks that the accounts add up to 0, and that the newest post exists. Returns its number.
fn check(client: &mut RedisClient) -> i64 {
    let accounts = (0..=TRANSACTIONS).map(|number| format!("account:{number}"));
    let reply = client.ok(&format!(
        "MGET newest bank {}",
        Vec::from_iter(accounts).join(" ")
    ));
    let numbers = Vec::from_iter(leaves(&reply).iter().filter_map(|it| parse_integer(it)));

    let (newest, balances) = numbers.split_first().unwrap();
    assert_eq!(balances.iter().sum::<i64>(), 0);
    assert_eq!(client.call_raw(&format!("EXISTS post:{newest}")), ":1|");
    *newest
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_stay_whole_through_a_backlog_a_lost_sender_and_a_restart() {
    let mut cluster = catching_up("reveal_wait_ms = 60000\n").await;
    let mut eu = cluster.redis("eu-1");
    until("a part has arrived", async || {
        check(&mut eu);
        cluster.metric("eu-1", "sterna_replication_staged_bytes") > 0.0
    })
    .await;

    cluster.kill(&["us-1", "eu-1"]);
    cluster.start("eu-1");
    cluster.ready("eu-1", 0).await;
    let mut eu = cluster.redis("eu-1");
    check(&mut eu);

    cluster.start("us-1");
    until("all is shown", async || check(&mut eu) == TRANSACTIONS).await;
    cluster.retry("eu-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_above_the_limit_is_reported() {
    let mut cluster = catching_up("staged_bytes_max = 20000\n").await;
    until("eu warns", async || {
        let warnings = cluster.client("eu-1").status().await.unwrap().warnings;
        warnings
            .concat()
            .contains("`redis` show some later writes of us")
    })
    .await;

    cluster.kill(&["us-1"]);
    cluster.retry("eu-1", "topology lost us").await;
    assert_has(
        &cluster.succeed("eu-1", "topology lost us"),
        &["check their transactions: redis/0"],
    );
}
