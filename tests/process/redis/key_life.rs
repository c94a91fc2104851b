//! Deadlines and tags that two regions change during a cut, after restarts, a growth and a restore.

use super::start;
use crate::harness::{ProcessCluster, until};

const NODES: [&str; 2] = ["us-1", "eu-1"];
const KEYSPACES: [&str; 3] = ["shop", "tags", "whole"];

/// What `us` and then `eu` do, each while the other is down.
const APART: [&str; 2] = [
    "EXPIREAT text 4000000900 GT|DEL tag|HSET cart book 1|EXPIREAT cart 4000000000",
    "EXPIREAT text 4000000005 GT|APPEND text y|SADD tag page|HSET cart cup 1",
];

async fn await_merged(cluster: &ProcessCluster) {
    for (keyspace, command, expected) in [
        ("shop", "HMGET cart pen book cup", "1 1 1"),
        ("shop", "HLEN cart", "3"),
        ("shop", "EXPIRETIME cart", "4000000000"),
        ("shop", "GET text", "xy"),
        ("shop", "EXPIRETIME text", "4000000900"),
        ("tags", "SMEMBERS tag", "page"),
        ("whole", "EXISTS tag", "0"),
    ] {
        for node in NODES {
            let mut client = cluster.log_in(node, keyspace);
            let what = format!("{command} is {expected} in {keyspace} of {node}");
            until(&what, async || client.call(command) == expected).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_and_tags_outlast_a_cut_a_growth_and_a_restore() {
    let (mut cluster, _) = start(&[("us", 1), ("eu", 1)], NODES).await;
    let options = [
        "",
        " --max-size 1GB --evict",
        " --max-size 1GB --evict --whole-sets",
    ];
    for (keyspace, options) in KEYSPACES.into_iter().zip(options) {
        cluster.succeed(
            "us-1",
            &format!("keyspace create {keyspace} --redis{options}"),
        );
        cluster
            .log_in("us-1", keyspace)
            .ok("SET text x EXAT 4000000000|SADD tag old|HSET cart pen 1");

        let mut eu = cluster.log_in("eu-1", keyspace);
        until("the keys arrive", async || eu.call("DBSIZE") == "3").await;
    }

    let mut us = KEYSPACES.map(|keyspace| cluster.log_in("us-1", keyspace));
    let mut eu = cluster.log_in("eu-1", "shop");
    us[0].ok("EXPIRE cart 15");
    until("the deadline arrives", async || eu.call("TTL cart") != "-1").await;
    cluster.kill(&["eu-1"]);
    for client in &mut us {
        client.ok(APART[0]);
    }
    cluster.kill(&["us-1"]);

    cluster.start("eu-1");
    cluster.ready("eu-1", 0).await;
    let mut eu = KEYSPACES.map(|keyspace| cluster.log_in("eu-1", keyspace));
    until("the cart expires", async || {
        eu[0].call("EXISTS cart") == "0"
    })
    .await;
    for client in &mut eu {
        client.ok(APART[1]);
    }
    cluster.kill(&["eu-1"]);

    cluster.start_all(&NODES).await;
    await_merged(&cluster).await;

    for keyspace in ["shop", "tags"] {
        cluster.succeed(
            "us-1",
            &format!("keyspace grow {keyspace} --partitions 2 --yes"),
        );
    }
    await_merged(&cluster).await;

    cluster.succeed("eu-1", "backup backups");
    for keyspace in ["shop", "tags"] {
        cluster.log_in("us-1", keyspace).ok("FLUSHALL");
        cluster.succeed("us-1", &format!("restore backups -k {keyspace} --replace"));
    }
    await_merged(&cluster).await;
}
