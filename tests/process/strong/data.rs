//! The data of strong keyspaces in backups, and across restarts.

use bytes::Bytes;
use sterna_wire::header;

use super::{File, LOCKS, REGIONS, STRONG, wait_for_strong};
use crate::harness::{KEYSPACE, ProcessCluster, printed_by, until};

/// Enough to be in several partitions.
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const WRITE: &str = "EVAL \"redis.call('SET', 'text', ARGV[1], 'EX', 3600) redis.call('RPUSH', 'list', ARGV[1]) \
                     redis.call('HSET', 'hash', ARGV[1], 'v') return redis.call('INCR', 'count')\" 0";
const READ: &str = "EVAL \"return {redis.call('GET', 'text'), redis.call('TTL', 'text') > 0, \
                    redis.call('LRANGE', 'list', 0, -1), redis.call('HLEN', 'hash'), redis.call('GET', 'count')}\" 0";

/// A keyspace for each protocol.
type Pair = (&'static str, &'static str);
const STRONG_PAIR: Pair = (LOCKS, STRONG);
const ORDINARY_PAIR: Pair = (KEYSPACE, "redis");

/// Overwrites the values with a word, and adds it to the collections.
async fn write(cluster: &ProcessCluster, node: &str, (http, redis): Pair, word: &'static str) {
    let client = cluster.client(node);
    let puts = KEYS.map(|key| client.put(http, key.as_bytes(), Bytes::from(word)));
    futures_util::future::try_join_all(puts).await.unwrap();
    client.add(http, b"count", 1).await.unwrap();
    let reply = cluster.log_in(node, redis).call(&format!("{WRITE} {word}"));
    assert!(!reply.starts_with('-'), "{reply}");
}

/// Checks that just these words were written.
async fn check(cluster: &ProcessCluster, node: &str, (http, redis): Pair, words: &[&str]) {
    let (client, last, count) = (cluster.client(node), words[words.len() - 1], words.len());
    let gets = KEYS.map(|key| client.get(http, key.as_bytes()));
    for found in futures_util::future::try_join_all(gets).await.unwrap() {
        assert_eq!(found.unwrap().value, last);
    }
    assert_eq!(
        client.add(http, b"count", 0).await.unwrap(),
        i128::try_from(count).unwrap()
    );
    let found = cluster.log_in(node, redis).call(READ);
    assert_eq!(
        found,
        format!("{last} 1 {} {count} {count}", words.join(" "))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_need_only_a_majority() {
    let mut file = File::new(&REGIONS, 1);
    file.others = "";
    let mut cluster = file.start().await;
    write(&cluster, "us-1", STRONG_PAIR, "one").await;
    cluster.succeed("us-1", "backup backups");
    write(&cluster, "us-1", STRONG_PAIR, "two").await;
    cluster.kill(&["us-1"]);
    cluster.succeed("eu-1", "backup backups");
    write(&cluster, "eu-1", STRONG_PAIR, "mistake").await;
    cluster.succeed("eu-1", "restore backups --replace --patience 10s");
    check(&cluster, "ap-1", STRONG_PAIR, &["one", "two"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_converts_keyspaces_in_both_directions() {
    let cluster = File::new(&REGIONS, 1).start().await;
    let convert = |from: Pair, to: Pair| {
        cluster.succeed("us-1", "backup backups");
        for (from, to) in [(from.0, to.0), (from.1, to.1)] {
            cluster.succeed(
                "us-1",
                &format!("restore backups -k {from} --as {to} --replace"),
            );
        }
    };
    write(&cluster, "eu-1", ORDINARY_PAIR, "one").await;
    convert(ORDINARY_PAIR, STRONG_PAIR);
    check(&cluster, "eu-1", STRONG_PAIR, &["one"]).await;
    write(&cluster, "eu-1", STRONG_PAIR, "two").await;
    convert(STRONG_PAIR, ORDINARY_PAIR);
    check(&cluster, "ap-1", ORDINARY_PAIR, &["one", "two"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_says_beforehand_what_a_strong_keyspace_needs() {
    let cluster = File::new(&["us"], 1).start().await;
    let client = cluster.client("us-1");
    client
        .put(KEYSPACE, b"large", vec![0; 3 << 20].into())
        .await
        .unwrap();
    write(&cluster, "us-1", STRONG_PAIR, "one").await;
    cluster.succeed("us-1", "backup backups");
    for (from, to, advice) in [
        (KEYSPACE, LOCKS, "takes at most 2097152"),
        (LOCKS, "missing", "strong = true\nregions = [\"us\"]"),
    ] {
        let output = cluster.run(
            "us-1",
            &format!("restore backups -k {from} --as {to} --replace"),
        );
        let said = printed_by(&output);
        assert!(!output.status.success() && said.contains(advice), "{said}");
    }
    check(&cluster, "us-1", STRONG_PAIR, &["one"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_times_to_live_survive_the_death_of_all_nodes() {
    let mut cluster = File::new(&REGIONS, 1).start().await;
    write(&cluster, "eu-1", STRONG_PAIR, "one").await;
    let client = cluster
        .client("eu-1")
        .with_header(header::TTL, Some("4s"))
        .unwrap();
    let written = client.put(LOCKS, b"short", Bytes::new()).await.unwrap();
    let found = cluster.client("us-1").get(LOCKS, b"short").await.unwrap();
    assert!(found.unwrap().metadata.expires.is_some(), "{written:?}");
    let mut redis = cluster.log_in("eu-1", STRONG);
    assert_eq!(redis.call("SET short v EX 4"), "OK");

    let nodes = cluster.nodes();
    cluster.kill(&nodes);
    cluster.rejoin(&nodes).await;
    for node in &nodes {
        wait_for_strong(&cluster, node).await;
    }
    check(&cluster, "ap-1", STRONG_PAIR, &["one"]).await;
    let (client, mut redis) = (cluster.client("us-1"), cluster.log_in("us-1", STRONG));
    until("the times to live end", async || {
        client.get(LOCKS, b"short").await == Ok(None) && redis.call("EXISTS short") == "0"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_does_not_start_if_strong_was_edited_in_its_file() {
    let file = File::new(&["us"], 1);
    let mut cluster = file.start().await;
    for pair in [STRONG_PAIR, ORDINARY_PAIR] {
        write(&cluster, "us-1", pair, "one").await;
    }
    cluster.kill(&["us-1"]);
    let text = file.text();
    let made_strong = "name = \"default\"\nstrong = true\nregions = [\"us\"]\n";
    for (keyspace, edited) in [
        (LOCKS, text.replacen("strong = true\n", "", 1)),
        (KEYSPACE, text.replace("name = \"default\"\n", made_strong)),
    ] {
        cluster.write("topology.toml", edited);
        cluster.start("us-1");
        assert!(!cluster.ended("us-1").await.success());
        let log = cluster.log("us-1");
        let refusal = format!(
            "keyspace `{keyspace}` has data that was stored with another value of `strong`"
        );
        assert!(log.contains(&refusal), "{log}");
    }
    cluster.set_topology(&file.text());
    cluster.rejoin(&["us-1"]).await;
    wait_for_strong(&cluster, "us-1").await;
    for pair in [STRONG_PAIR, ORDINARY_PAIR] {
        check(&cluster, "us-1", pair, &["one"]).await;
    }
}
