//! What clients of strong keyspaces may ask, and where.

use std::time::Duration;

use bytes::Bytes;
use sterna_core::{Consistency, Limits};

use super::{File, LOCKS, REGIONS, STRONG, wait_for_strong};
use crate::harness::{KEYSPACE, until};

const TOO_LARGE: usize = Limits::STRONG_WRITE_BYTES_MAX + 1;
/// Leaves room for the key.
const LARGEST: usize = Limits::STRONG_WRITE_BYTES_MAX - 1024;

/// A `SET` of so many bytes, which is too long for an inline command.
fn set(bytes: usize) -> String {
    format!(
        "*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n${bytes}\r\n{}",
        "v".repeat(bytes)
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn consistency_levels_that_a_keyspace_cannot_give_are_refused() {
    let cluster = File::new(&["us"], 1).start().await;
    let with = |consistency| cluster.client("us-1").with_consistency(Some(consistency));
    let (strong, all) = (with(Consistency::Strong), with(Consistency::AllRegions));
    for error in [
        strong
            .put(KEYSPACE, b"key", Bytes::new())
            .await
            .unwrap_err(),
        strong.get(KEYSPACE, b"key").await.unwrap_err(),
        all.put(LOCKS, b"key", Bytes::new()).await.unwrap_err(),
    ] {
        assert!(error.is_code("bad_level"), "{error}");
    }
    let written = strong.put(LOCKS, b"key", Bytes::new()).await.unwrap();
    assert_eq!(written.region, "*");
    for client in [
        strong,
        all,
        with(Consistency::Regional),
        with(Consistency::Eventual),
    ] {
        let found = client.get(LOCKS, b"key").await.unwrap().unwrap().metadata;
        assert_eq!(
            (&found.region, &found.timestamp),
            (&written.region, &written.timestamp)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_client_chooses_its_keyspace_by_its_user() {
    let cluster = File::new(&["us"], 1).start().await;
    let mut redis = cluster.log_in("us-1", "default");
    for (command, wanted) in [
        ("SET key ordinary", "OK"),
        ("AUTH strong any", "OK"),
        ("SET key strong NX", "OK"),
        ("AUTH unknown any", "-WRONGPASS"),
        // After a mistyped name, nothing reaches any keyspace.
        ("GET key", "-NOAUTH"),
        ("AUTH locks any", "-WRONGPASS"),
        ("AUTH strong any", "OK"),
        ("GET key", "strong"),
        ("RESET", "RESET"),
        ("GET key", "ordinary"),
        ("HELLO 2 AUTH strong any", "server"),
        ("GET key", "strong"),
        ("AUTH default any", "OK"),
        ("GET key", "ordinary"),
    ] {
        let reply = redis.call(command);
        assert_eq!(reply.split(' ').next(), Some(wanted), "{command}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_above_the_limit_is_refused() {
    let cluster = File::new(&["us"], 1).start().await;
    let (client, value) = (cluster.client("us-1"), Bytes::from(vec![0; TOO_LARGE]));
    let error = client
        .put(LOCKS, b"large", value.clone())
        .await
        .unwrap_err();
    assert!(error.is_code("value_size"), "{error}");
    client.put(KEYSPACE, b"large", value).await.unwrap();

    let mut redis = cluster.log_in("us-1", STRONG);
    let reply = redis.call(&set(TOO_LARGE));
    assert!(
        reply.starts_with("-ERR") && reply.contains("2 MiB"),
        "{reply}"
    );
    assert_eq!(redis.call("EXISTS large"), "0");
    let mut redis = cluster.log_in("us-1", "redis");
    assert_eq!(redis.call(&set(TOO_LARGE)), "OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_writes_pass_the_slowest_links() {
    const WRITES: usize = 5;
    const STRONG_PARTITIONS: u64 = 4 + 1;
    let mut file = File::new(&REGIONS, 1);
    file.bandwidth_mbit = 100;
    let cluster = file.start().await;
    let client = cluster
        .client("us-1")
        .with_timeout(Some(Duration::from_secs(30)));
    let leads_all = async || {
        // Each node also leads all ordinary partitions of its region.
        let other = cluster.client("ap-1").status().await.unwrap().leading;
        client.status().await.unwrap().leading == other + STRONG_PARTITIONS
    };
    until("the first region leads", leads_all).await;
    let mut redis = cluster.log_in("us-1", STRONG);
    let mut value = vec![0; LARGEST];
    fastrand::Rng::with_seed(1).fill(&mut value);
    let value = Bytes::from(value);
    // On a busy machine, leaders also hand over because they are slow.
    let is_strict = std::env::var_os("STERNA_STRONG_ROUNDS").is_some();
    let writes = async {
        for _ in 0..WRITES {
            let put = async || client.put(LOCKS, b"large", value.clone()).await.is_ok();
            until("a large value is written", put).await;
        }
        for _ in 0..WRITES {
            let set = async || redis.call(&set(LARGEST)) == "OK";
            until("a large string is written", set).await;
            assert!(!is_strict || leads_all().await, "the leader was deposed");
        }
    };
    tokio::select! {
        () = writes => {}
        () = until("the writes end", async || !leads_all().await), if is_strict => panic!("the leader was deposed"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_without_replicas_serves_the_keyspaces_and_their_messages() {
    let mut file = File::new(&["us", "eu"], 1);
    file.voters = vec!["us"];
    let cluster = file.start().await;
    wait_for_strong(&cluster, "eu-1").await;
    let (near, far) = (cluster.client("us-1"), cluster.client("eu-1"));
    far.put(LOCKS, b"key", Bytes::from("far")).await.unwrap();
    assert_eq!(near.get(LOCKS, b"key").await.unwrap().unwrap().value, "far");
    near.put(LOCKS, b"key", Bytes::from("near")).await.unwrap();
    assert_eq!(far.get(LOCKS, b"key").await.unwrap().unwrap().value, "near");
    let eventual = far.with_consistency(Some(Consistency::Eventual));
    assert!(eventual.get(LOCKS, b"key").await.unwrap().is_some());

    // The script runs in `us`, wherever its client is.
    let mut subscriber = cluster
        .log_in("eu-1", STRONG)
        .with_timeout(Duration::from_secs(20));
    assert_eq!(subscriber.call("SUBSCRIBE news"), "subscribe news 1");
    for (number, node) in [(1, "us-1"), (2, "eu-1")] {
        let script = "EVAL \"local n = redis.call('INCR', 'n') redis.call('PUBLISH', 'news', n) return n\" 0";
        let mut redis = cluster.log_in(node, STRONG);
        assert_eq!(redis.call(script), number.to_string());
        assert_eq!(subscriber.receive(), format!("message news {number}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_takes_few_commits_and_keeps_the_order_of_its_messages() {
    let cluster = File::new(&["us"], 1).start().await;
    let [mut writer, mut subscriber] = [(); 2].map(|()| cluster.log_in("us-1", STRONG));
    subscriber.send("SUBSCRIBE c").unwrap();
    assert_eq!(subscriber.read_until(":1|"), "*3|$9|subscribe|$1|c|");
    let commands = "SET k v|PUBLISH c 1|EVAL \"redis.call('publish','c',2)\" 0";
    assert_eq!(writer.call_raw(commands), "+OK|:1|$-1|");
    let messages = "*3|$7|message|$1|c|$1|1|*3|$7|message|$1|c|$1|2|";
    assert_eq!(subscriber.read_until(messages), "");
    let large = |key| format!("{}|", set(10_000).replace("large", &format!("{key:05}")));
    for (commands, replies) in [
        ("SET k v|PUBLISH c m|".repeat(100), "+OK|:1|".repeat(100)),
        ((0..500).map(large).collect(), "+OK|".repeat(500)),
    ] {
        let syncs = || cluster.metric("us-1", "sterna_fsyncs_total");
        let before = syncs();
        assert_eq!(writer.call_raw(commands.trim_end_matches('|')), replies);
        // Sweeps sync, too, and TCP may deliver the commands in small pieces.
        let taken = syncs() - before;
        assert!(taken < 25.0, "{taken}");
    }
}
