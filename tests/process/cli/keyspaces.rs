//! `sterna keyspace`, and the keyspaces to which tokens lead.

use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use sterna_client::Client;
use tokio::task::JoinSet;
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

use crate::harness::{ProcessCluster, assert_has, expect_exit, lacks, topology, until, with_ports};

const NODES: [&str; 3] = ["us-1", "eu-1", "ap-1"];
const REDIS: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n";

async fn launch(name: &str, regions: &[(&str, usize)]) -> ProcessCluster {
    ProcessCluster::launch(&(with_ports(&topology(name, regions), &["redis"]) + REDIS)).await
}

/// Another team's load, of which no write may fail. Returns the number of writes.
async fn write(client: Client, stop: CancellationToken) -> usize {
    let (mut pace, mut count) = (interval(Duration::from_millis(10)), 0);
    while stop.run_until_cancelled(pace.tick()).await.is_some() {
        client
            .put("redis", format!("k{count}").as_bytes(), Bytes::new())
            .await
            .unwrap();
        count += 1;
    }
    count
}

/// Types `docs/keyspaces.md` twice: with all regions, and while one is cut off. That one still has the first keyspace when it returns.
#[tokio::test(flavor = "multi_thread")]
async fn timed_a_team_comes_and_goes_as_the_manual_says() {
    if lacks("redis-cli") {
        return;
    }
    let text = with_ports(
        &topology("teams", &[("us", 1), ("eu", 1), ("ap", 1)]),
        &["redis"],
    ) + REDIS;
    let mut cluster = ProcessCluster::launch_dev(&text).await;
    let (stop, mut load) = (CancellationToken::new(), JoinSet::new());
    for node in NODES {
        load.spawn(write(cluster.strict_client(node), stop.clone()));
    }
    let address = cluster.redis_address("eu-1");
    let page = include_str!("../../../docs/keyspaces.md")
        .replace("7111", address.rsplit(':').next().unwrap());
    let blocks = page
        .split("```sh\n")
        .skip(1)
        .map(|block| block.split("```").next().unwrap());
    let [create, change, drop] = Vec::from_iter(blocks).try_into().unwrap();
    let run = |block: &str| {
        expect_exit(
            0,
            cluster
                .script("bash", block)
                .env("STERNA_ENDPOINT", cluster.endpoint("eu-1")),
        )
    };
    let has = async |cluster: &ProcessCluster, node, wanted: &str| {
        let values = || cluster.try_redis(node, "AUTH sessions any|EXISTS user:1 old");
        until(node, async || values().is_ok_and(|found| found == wanted)).await;
    };
    let grows = |node| {
        assert_has(&run(change), &["20.00 GB", "web"]);
        assert_has(
            &cluster
                .log_in(node, "sessions")
                .call("CONFIG GET maxmemory"),
            &["20000000000"],
        );
    };

    assert_has(&run(create), &["OK"]);
    has(&cluster, "ap-1", "1").await;
    grows("ap-1");
    cluster.succeed("us-1", "backup backups");
    cluster.succeed("us-1", "link cut ap");
    let mut away = cluster.log_in("ap-1", "sessions");
    assert_eq!(away.call("SET old 1"), "OK");
    let mut connected = cluster.log_in("us-1", "sessions");
    let mut subscriber = cluster.log_in("us-1", "sessions");
    subscriber.call("SUBSCRIBE news");
    let mut printed = String::new();
    for line in drop.lines() {
        let mut leaving = cluster.script("bash", line);
        printed += &expect_exit(1, leaving.env("STERNA_ENDPOINT", cluster.endpoint("eu-1")));
    }
    assert_has(
        &printed,
        &["until they can be reached: ap", "region ap (ap-1)"],
    );
    assert_eq!(subscriber.read_to_end(), "");
    assert_has(&connected.call("GET user:1"), &["was dropped"]);
    assert_has(&run(create), &["OK"]);
    connected.send("GET user:1").unwrap();
    assert_eq!(connected.read_to_end(), "");
    grows("us-1");
    cluster.succeed("us-1", "link heal");
    cluster.retry("us-1", "topology status").await;
    assert_has(&cluster.succeed("us-1", "backup backups"), &["a full one"]);
    stop.cancel();
    assert!(load.join_all().await.iter().all(|count| *count > 0));

    cluster.kill(&["dev"]);
    cluster.start_dev();
    cluster.ready_all(&NODES).await;
    for node in NODES {
        has(&cluster, node, "1").await;
        assert_eq!(cluster.log_in(node, "sessions").call("GET user:1"), "ada");
    }
    assert_has(
        &cluster.succeed("us-1", "topology apply topology.toml"),
        &["nothing to change"],
    );
    cluster.write("old.toml", text);
    let refused = expect_exit(
        2,
        cluster
            .command("us-1", "topology apply old.toml")
            .stdin(Stdio::null()),
    );
    assert_has(&refused, &["undoes `create keyspace sessions`", "--yes"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_user_name_chooses_among_the_keyspaces_of_a_token() {
    let cluster = launch("choice", &[("us", 1)]).await;
    let early = cluster.token("--name cache --read --write");
    let mut running = cluster.redis("us-1");
    assert_eq!(
        running.call(&format!("AUTH cache {early}|SET place redis")),
        "OK|OK"
    );
    let above = REDIS.replacen("redis", "cache", 1) + REDIS;
    cluster.write(
        "next.toml",
        cluster.read("topology.toml").replace(REDIS, &above),
    );
    assert_has(
        &cluster.succeed("us-1", "topology apply next.toml"),
        &["redis stays the default"],
    );
    cluster.succeed("us-1", "keyspace create strong --redis --strong");
    cluster.succeed("us-1", "put place cache -k cache");
    cluster.succeed("us-1", "put place strong -k strong");
    assert_eq!(running.call("GET place"), "redis");
    let strong = cluster.token("--name strong --read --write");
    let both = cluster.token("--name app --read --keyspace cache,strong");
    for (user, token, wanted) in [
        ("cache", &early, "OK|redis"),
        ("strong", &early, "OK|strong"),
        ("strong", &strong, "OK|strong"),
        ("", &strong, "OK|strong"),
        ("", &both, "OK|cache"),
        ("app", &both, "OK|cache"),
        ("strong", &both, "OK|strong"),
        ("redis", &both, "WRONGPASS|NOAUTH"),
        ("stronk", &early, "WRONGPASS|NOAUTH"),
    ] {
        let found = cluster
            .redis("us-1")
            .call_brief(&format!("AUTH {user} {token}|GET place"));
        assert_eq!(found, wanted, "{user} {token}");
    }
    cluster.succeed(
        "us-1",
        &format!("export strong.rdb -k strong --token {both}"),
    );
    cluster.expect(2, "us-1", "keyspace drop redis");
    cluster.succeed("us-1", "keyspace drop redis --yes");
    assert_has(&running.call("GET place"), &["`redis` was dropped"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_leads_where_it_led_and_follows_a_replaced_default() {
    let cluster = launch("kept", &[("us", 1)]).await;
    let place = |token: &str| {
        cluster
            .redis("us-1")
            .call(&format!("AUTH shop {token}|GET place"))
    };
    let created = cluster.succeed("us-1", "token create --name shop --read");
    assert_has(&created, &["get keyspace `redis`"]);

    let both = cluster.read("topology.toml") + &REDIS.replacen("redis", "shop", 1);
    cluster.write("next.toml", &both);
    let applied = cluster.succeed("us-1", "topology apply next.toml");
    assert_has(&applied, &["not the keyspace `shop`"]);
    cluster.succeed("us-1", "put place redis -k redis");
    cluster.succeed("us-1", "put place shop -k shop");

    cluster.succeed("us-1", "token revoke shop");
    let again = cluster.token("--name shop --read");
    assert_eq!(place(&again), "OK|redis");

    cluster.write("next.toml", both.replace(REDIS, ""));
    cluster.succeed("us-1", "topology apply next.toml");
    assert_eq!(place(&again), "OK|shop");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_and_a_strong_keyspace_share_a_name_with_a_warning() {
    const WARNING: &str = "get keyspace `redis`, not the strong keyspace `locks`";
    let cluster = launch("namesakes", &[("us", 1)]).await;
    cluster.token("--name locks --read");
    let created = cluster.succeed("us-1", "keyspace create locks --redis --strong");
    assert_has(&created, &[WARNING]);

    for (options, wanted) in [
        ("", WARNING),
        ("--default-keyspace locks", "get keyspace `locks`"),
        ("--keyspace redis", WARNING),
    ] {
        cluster.succeed("us-1", "token revoke locks");
        let created = cluster.succeed(
            "us-1",
            &format!("token create --name locks --read {options}"),
        );
        assert_has(&created, &[wanted]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_cannot_start_is_no_success() {
    let mut cluster = launch("waits", &[("us", 3)]).await;
    assert_has(
        &cluster.expect(2, "us-1", "keyspace create a --redis --evict"),
        &["add --max-size"],
    );
    cluster.stop("us-3").await;

    // That node has the only replica of a partition.
    assert_has(
        &cluster.expect(1, "us-1", "keyspace create a --replication 1"),
        &["cannot be reached: us-3"],
    );
    cluster.rejoin(&["us-3"]).await;
    cluster.retry("us-1", "put k v -k a").await;
}
