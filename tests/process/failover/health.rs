//! Health checks fail if the client cannot be served, and only then.

use std::time::Duration;

use tokio::time::Instant;

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, RedisClient, TABLES_KEYSPACE, assert_has, topology, until,
    with_ports,
};

/// Longer than a node takes to report a lost majority.
const OBSERVED_FOR: Duration = Duration::from_secs(3);

fn with_redis(regions: &[(&str, usize)], keyspaces: &str) -> String {
    with_ports(&topology("health", regions), &["redis"]) + REDIS_KEYSPACE + keyspaces
}

async fn until_ping(client: &mut RedisClient, reply: &str) {
    let what = format!("PING gets {reply}");
    until(&what, async || client.call_brief("PING") == reply).await;
}

async fn assert_stay_healthy(clients: &mut [RedisClient]) {
    let began = Instant::now();
    until("the observation ends", async || {
        for client in &mut *clients {
            assert_eq!(client.call("PING"), "PONG");
        }
        began.elapsed() > OBSERVED_FOR
    })
    .await;
}

#[tokio::test]
async fn a_region_without_a_majority_fails_its_health_checks() {
    let mut cluster = ProcessCluster::launch(&with_redis(&[("us", 3)], TABLES_KEYSPACE)).await;
    let [mut checker, mut writer, mut resp2, mut resp3] = [(); 4].map(|()| cluster.redis("us-1"));
    writer.ok("SET k v");
    resp2.call("SUBSCRIBE news");
    resp3.call_raw("HELLO 3|SUBSCRIBE news");

    cluster.kill(&["us-2", "us-3"]);
    until_ping(&mut checker, "LOADING").await;
    assert_has(&checker.call("PING"), &["no majority", "another node"]);
    for (head, status) in [
        ("GET /", 503),
        ("GET /readyz", 503),
        ("GET /servingz", 503),
        ("GET /healthz", 200),
    ] {
        until(head, async || {
            cluster.http("us-1", head, "").status == status
        })
        .await;
    }

    // After `LOADING`, a library would repeat the neighbours of the `PING`.
    assert_eq!(writer.call_brief("PING"), "ERR");
    assert_eq!(checker.call_brief("PING|ECHO a|PING b"), "ERR|a|b");

    assert_eq!(checker.call("MULTI|PING|DISCARD"), "OK|QUEUED|OK");
    assert_has(&resp2.call("PING"), &["pong"]);
    assert_eq!(resp3.call_raw("PING"), "+PONG|");

    cluster.start("us-2");
    writer.ok("SET k w");
    until_ping(&mut checker, "PONG").await;
    until("tables are healthy", async || {
        cluster.http("us-1", "GET /", "").status == 200
    })
    .await;
}

#[tokio::test]
async fn timed_neither_an_election_nor_some_lost_partitions_fail_a_health_check() {
    let cache =
        "[[keyspace]]\nname = \"cache\"\nmerge = \"redis\"\nreplication = 1\npartitions = 8\n";
    let text = with_redis(&[("us", 3)], cache);
    let mut cluster = ProcessCluster::launch_with_real_timeouts(&text, "").await;
    let leaders = cluster.get("us-1", "leaders/redis");
    let nodes = cluster.nodes();
    let leads = |node: &&String| leaders["leaders"][0] == cluster.endpoint(node);
    let leader = nodes.iter().find(leads).unwrap();

    let mut clients = Vec::new();
    for node in nodes.iter().filter(|node| *node != leader) {
        clients.extend(["redis", "cache"].map(|keyspace| cluster.log_in(node, keyspace)));
    }

    cluster.kill(&[leader]);
    assert_stay_healthy(&mut clients).await;
    clients[0].ok("SET k v");
}

#[tokio::test]
async fn timed_each_client_learns_the_health_of_its_own_keyspace() {
    let locks = "[[keyspace]]\nname = \"locks\"\nmerge = \"redis\"\nstrong = true\nregions = [\"us\", \"eu\", \"ap\"]\nreplication = 1\n";
    let text = with_redis(&[("us", 1), ("eu", 1), ("ap", 1)], locks);
    let mut cluster = ProcessCluster::launch_with_real_timeouts(&text, "").await;
    let mut clients = ["locks", "redis"].map(|keyspace| cluster.log_in("us-1", keyspace));
    until("the strong keyspace works", async || {
        clients[0].call("EXISTS k") == "0"
    })
    .await;

    cluster.kill(&["ap-1"]);
    assert_stay_healthy(&mut clients).await;

    cluster.kill(&["eu-1"]);
    let [strong, ordinary] = &mut clients;
    until_ping(strong, "LOADING").await;
    assert_eq!(ordinary.call("PING|SET k v"), "PONG|OK");
}

#[tokio::test]
async fn a_lone_node_passes_its_health_check_only_while_the_cluster_is_new() {
    let mut cluster = ProcessCluster::new(&with_redis(&[("us", 3)], ""));
    cluster.start("us-1");
    until("it listens", async || {
        cluster.try_redis("us-1", "ECHO a").is_ok()
    })
    .await;
    assert_stay_healthy(&mut [cluster.redis("us-1")]).await;

    let nodes = cluster.nodes();
    cluster.start_each(&["us-2", "us-3"]);
    cluster.ready_all(&nodes).await;
    cluster.kill(&nodes);

    cluster.start("us-1");
    until("it listens", async || {
        cluster.try_redis("us-1", "ECHO a").is_ok()
    })
    .await;
    until_ping(&mut cluster.redis("us-1"), "LOADING").await;
}

#[tokio::test]
async fn only_strict_checks_fail_while_a_region_refuses_writes_for_space() {
    let text = with_redis(&[("us", 1)], TABLES_KEYSPACE);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.write(
        "low.toml",
        text.replace("[limits]", "[limits]\ndisk_low_bytes = 1000000000000000"),
    );
    cluster.succeed("us-1", "topology apply low.toml");

    let status = |cluster: &ProcessCluster, head| cluster.http("us-1", head, "").status;
    until("the disk is low", async || {
        status(&cluster, "GET /readyz") == 503
    })
    .await;
    assert_stay_healthy(&mut [cluster.redis("us-1")]).await;
    assert_eq!(status(&cluster, "GET /servingz"), 200);

    cluster.stop("us-1").await;
    cluster.options = "--strict-health";
    cluster.start("us-1");
    until("PING names the cause", async || {
        cluster
            .try_redis("us-1", "PING")
            .is_err_and(|it| it.to_string().contains("lack of disk space"))
    })
    .await;
    for head in ["GET /", "GET /servingz"] {
        until(head, async || status(&cluster, head) == 503).await;
    }
}
