//! Keyspaces with their own `partitions`: a restore moves data to more of them, and HTTP clients use them like any other.

use std::collections::BTreeSet;

use sterna_core::Slot;

use crate::harness::{ProcessCluster, assert_has, topology, until, with_ports};
use crate::migrate::data::{assert_same, fill_with};

const NODES: [&str; 2] = ["us-1", "eu-1"];

/// Two regions with a node each, and keyspaces with these names, merge policies and numbers of partitions.
async fn start(keyspaces: &[(&str, &str, Option<u16>)]) -> ProcessCluster {
    let keyspaces = keyspaces.iter().map(|(name, merge, count)| {
        let count = count.map_or_else(String::new, |count| format!("partitions = {count}\n"));
        format!("[[keyspace]]\nname = \"{name}\"\nmerge = \"{merge}\"\n{count}")
    });
    let text = topology("own", &[("us", 1), ("eu", 1)]) + &keyspaces.collect::<String>();
    ProcessCluster::launch(&with_ports(&text, &["redis"])).await
}

/// The keys in all pages of a listing or feed in eu, sorted, and its last cursor.
fn keys(
    cluster: &ProcessCluster,
    path: &str,
    mut after: Option<String>,
) -> (Vec<String>, Option<String>) {
    let name = if path.starts_with("changes/") {
        "after"
    } else {
        "cursor"
    };
    let mut keys = Vec::new();
    loop {
        let cursor = after.map_or_else(String::new, |after| format!("&{name}={after}"));
        let page = cluster.get("eu-1", &format!("{path}limit=3{cursor}"));
        let items = page["items"].as_array().unwrap().iter();
        keys.extend(items.map(|item| item["key"].as_str().unwrap().to_owned()));
        after = page["next"].as_str().map(str::to_owned);
        if after.is_none() || page["is_current"] == true {
            keys.sort();
            return (keys, after);
        }
    }
}

async fn scrub(cluster: &ProcessCluster, node: &str) {
    let client = cluster.client(node);
    let before = client.scrub().await.unwrap().passes;
    until("the scrub has found no damage", async || {
        client.status().await.unwrap().counters["scrub_passes_total"] > before
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_keys_move_to_more_partitions_twice() {
    let keyspaces = [
        ("one", "redis", None),
        ("four", "redis", Some(4)),
        ("many", "redis", Some(16)),
    ];
    let mut cluster = start(&keyspaces).await;
    fill_with(&mut cluster.log_in("us-1", "one"), 60);
    cluster.succeed("us-1", "backup backups");
    cluster.succeed("us-1", "restore backups --keyspace one --as four");
    assert_same(
        &mut cluster.log_in("us-1", "one"),
        &mut cluster.log_in("eu-1", "four"),
    );

    cluster.succeed("us-1", "backup backups --full");
    for keyspace in ["one", "four"] {
        cluster.log_in( "eu-1", keyspace).ok(
            "DEL set-many long1 emptied|HDEL hash-many f1|LPOP list-small|PERSIST stringa|PEXPIREAT bits 9000000000005|\
             XACK stream-many early 2-2|SELECT 7|INCRBY new 5",
        );
    }
    let report = cluster.succeed("us-1", "backup backups");
    assert!(report.contains(": changes"), "{report}");
    cluster.succeed("eu-1", "restore backups --keyspace four --as many");
    // It deletes in all partitions first: otherwise the counter would double.
    cluster.succeed(
        "us-1",
        "restore backups --keyspace four --as many --replace",
    );
    let verified = cluster.succeed("us-1", "verify");
    assert_has(&verified, &["25 partitions, 50 replicas"]);

    cluster.kill(&NODES);
    cluster.start_all(&NODES).await;
    for node in NODES {
        scrub(&cluster, node).await;
        assert_same(
            &mut cluster.log_in(node, "one"),
            &mut cluster.log_in(node, "many"),
        );
    }

    let other = super::one_node("other").await;
    let backups = cluster.path("backups").display().to_string();
    let refusal = other.expect(2, "us-1", &format!("restore {backups} --keyspace many"));
    assert_has(&refusal, &["merge = \"redis\"\npartitions = 16\n"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn http_clients_use_keyspaces_with_their_own_partitions() {
    let keyspaces = [
        ("two", "lww", Some(2)),
        ("eight", "lww", Some(8)),
        ("slots", "redis", Some(4)),
    ];
    let cluster = start(&keyspaces).await;
    let names = BTreeSet::from_iter((0..20).map(|n| format!("k{n}")));
    for keyspace in ["two", "slots"] {
        for name in &names {
            let path = format!("/v1/kv/{keyspace}/{name}");
            let written = cluster.http("us-1", &format!("PUT {path}"), name).success();
            let session = written.header("sterna-session").unwrap();
            let get = format!("GET {path}\nsterna-session: {session}");
            assert_eq!(&cluster.http("eu-1", &get, "").success().body, name);
        }
    }
    cluster.succeed("us-1", "backup backups");
    cluster.succeed("us-1", "restore backups --keyspace two --as eight");

    for (keyspace, count) in [("two", 2), ("eight", 8), ("slots", 4)] {
        for route in ["kv", "keys"] {
            let (listed, _) = keys(&cluster, &format!("{route}/{keyspace}?"), None);
            assert!(listed.iter().eq(&names), "{route} {keyspace}: {listed:?}");
            let (listed, _) = keys(&cluster, &format!("{route}/{keyspace}?prefix=k1&"), None);
            assert_eq!(listed.len(), 11, "{route} {keyspace}: {listed:?}");
        }
        let feed = format!("changes/{keyspace}?");
        let (all, position) = keys(&cluster, &feed, None);
        assert_eq!(BTreeSet::from_iter(all), names, "{keyspace}");
        cluster.succeed("eu-1", &format!("counter add likes 2 -k {keyspace}"));
        assert_eq!(keys(&cluster, &feed, position).0, ["likes"], "{keyspace}");
        let leaders = cluster.get("us-1", &format!("leaders/{keyspace}"));
        assert_eq!(leaders["leaders"].as_array().unwrap().len(), count);
        assert_eq!(leaders["by_slots"] == true, keyspace == "slots");
    }

    let mut client = cluster.log_in("us-1", "slots");
    for name in &names {
        let put = format!("PUT /v1/kv/eight/{name}\nsterna-consistency: all_regions");
        cluster.http("us-1", &put, "new").success();
        let found = cluster.http("eu-1", &format!("GET /v1/kv/eight/{name}"), "");
        assert_eq!(found.success().body, "new");
        assert_eq!(client.strings(&format!("GET {name}")), [name.as_bytes()]);
    }
    let partitions = names
        .iter()
        .map(|name| Slot::of(name.as_bytes()).partition(4));
    assert_eq!(BTreeSet::from_iter(partitions).len(), 4);
    cluster.succeed("us-1", "verify");
    scrub(&cluster, "eu-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_keys_do_not_get_the_default_time_to_live() {
    let keyspaces = "[[keyspace]]\nname = \"plain\"\nmerge = \"redis\"\n\
        [[keyspace]]\nname = \"timed\"\nmerge = \"redis\"\npartitions = 2\nttl_s = 3600\n";
    let text = topology("ttl", &[("us", 1), ("eu", 1)]) + keyspaces;
    let cluster = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;
    let mut plain = cluster.log_in("us-1", "plain");
    fill_with(&mut plain, 60);
    cluster.succeed("us-1", "backup backups");
    plain.ok("PERSIST stringa|PEXPIREAT set-many 9000000000005|SADD set-many late");
    cluster.succeed("us-1", "backup backups");

    cluster.succeed("us-1", "restore backups --keyspace plain --as timed");
    let mut timed = cluster.log_in("eu-1", "timed");
    assert_eq!(timed.call("TTL stringa"), plain.call("TTL stringa"));
    assert_same(&mut plain, &mut timed);
}
