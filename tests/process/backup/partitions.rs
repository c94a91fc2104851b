//! Keyspaces with their own `partitions`: a restore moves data to more of them, and HTTP clients use them like any other.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;
use sterna_core::Slot;

use crate::harness::process::ProcessCluster;
use crate::harness::topology::{free_port, topology};
use crate::harness::wait::until;
use crate::migrate::data::{assert_same, fill_with};
use crate::migrate::server::Client;

const NODES: [&str; 2] = ["us-1", "eu-1"];

/// Two regions with a node each, and keyspaces with these names, merge policies and numbers of partitions.
async fn start(keyspaces: &[(&str, &str, Option<u16>)]) -> ProcessCluster {
    let keyspaces = keyspaces.iter().map(|(name, merge, count)| {
        let count = count.map_or_else(String::new, |count| format!("partitions = {count}\n"));
        format!("[[keyspace]]\nname = \"{name}\"\nmerge = \"{merge}\"\n{count}")
    });
    let mut text = topology(
        "own",
        &[("us", 1), ("eu", 1)],
        "",
        &keyspaces.collect::<String>(),
    );
    for node in NODES {
        let id = format!("id = \"{node}\"\n");
        text = text.replace(&id, &format!("{id}redis = \"127.0.0.1:{}\"\n", free_port()));
    }
    let mut cluster = ProcessCluster::new(&text);
    cluster.start_all(&NODES).await;
    cluster
}

fn redis(cluster: &ProcessCluster, node: &str, keyspace: &str) -> Client {
    let address = cluster.topology.node_named(node).unwrap().redis.as_ref();
    let mut client = Client::connect(
        address
            .unwrap()
            .rsplit_once(':')
            .unwrap()
            .1
            .parse()
            .unwrap(),
    );
    client.ok(&format!("AUTH {keyspace} any"));
    client
}

/// Sends a request that must succeed. Returns the session and the body.
fn http(
    cluster: &ProcessCluster,
    node: &str,
    request: &str,
    (headers, body): (&str, &str),
) -> (String, String) {
    let mut stream = TcpStream::connect(cluster.endpoint(node)).unwrap();
    let length = body.len();
    let head = format!(
        "{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n"
    );
    stream
        .write_all(format!("{head}{headers}\r\n{body}").as_bytes())
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 20"), "{request}: {response}");
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let session = head
        .lines()
        .find_map(|line| line.strip_prefix("sterna-session: "));
    (session.unwrap_or_default().to_owned(), body.to_owned())
}

fn get(cluster: &ProcessCluster, node: &str, path: &str) -> Value {
    serde_json::from_str(&http(cluster, node, &format!("GET {path}"), ("", "")).1).unwrap()
}

/// The keys in all pages of a listing or feed in eu, sorted, and its last cursor.
fn keys(
    cluster: &ProcessCluster,
    path: &str,
    mut after: Option<String>,
) -> (Vec<String>, Option<String>) {
    let name = if path.contains("/changes/") {
        "after"
    } else {
        "cursor"
    };
    let mut keys = Vec::new();
    loop {
        let cursor = after.map_or_else(String::new, |after| format!("&{name}={after}"));
        let page = get(cluster, "eu-1", &format!("{path}limit=3{cursor}"));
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
    fill_with(&mut redis(&cluster, "us-1", "one"), 60);
    cluster.expect(0, "us-1", "backup backups");
    cluster.expect(0, "us-1", "restore backups --keyspace one --as four");
    assert_same(
        &mut redis(&cluster, "us-1", "one"),
        &mut redis(&cluster, "eu-1", "four"),
    );

    cluster.expect(0, "us-1", "backup backups --full");
    for keyspace in ["one", "four"] {
        redis(&cluster, "eu-1", keyspace).ok(
            "DEL set-many long1 emptied|HDEL hash-many f1|LPOP list-small|PERSIST stringa|PEXPIREAT bits 9000000000005|\
             XACK stream-many early 2-2|SELECT 7|INCRBY new 5",
        );
    }
    let report = cluster.expect(0, "us-1", "backup backups");
    assert!(report.contains(": changes"), "{report}");
    cluster.expect(0, "eu-1", "restore backups --keyspace four --as many");
    // It deletes in all partitions first: otherwise the counter would double.
    cluster.expect(
        0,
        "us-1",
        "restore backups --keyspace four --as many --replace",
    );
    let verified = cluster.expect(0, "us-1", "verify");
    assert!(
        verified.contains("25 partitions, 50 replicas"),
        "{verified}"
    );

    cluster.kill(&NODES);
    cluster.start_all(&NODES).await;
    for node in NODES {
        scrub(&cluster, node).await;
        assert_same(
            &mut redis(&cluster, node, "one"),
            &mut redis(&cluster, node, "many"),
        );
    }

    let (other, _) = super::one_node("other").await;
    let backups = cluster.path("backups").display().to_string();
    let refusal = other.expect(2, "us-1", &format!("restore {backups} --keyspace many"));
    assert!(
        refusal.contains("merge = \"redis\"\npartitions = 16\n"),
        "{refusal}"
    );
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
            let (session, _) = http(&cluster, "us-1", &format!("PUT {path}"), ("", name));
            let session = format!("sterna-session: {session}\r\n");
            assert_eq!(
                &http(&cluster, "eu-1", &format!("GET {path}"), (&session, "")).1,
                name
            );
        }
    }
    cluster.expect(0, "us-1", "backup backups");
    cluster.expect(0, "us-1", "restore backups --keyspace two --as eight");

    for (keyspace, count) in [("two", 2), ("eight", 8), ("slots", 4)] {
        for route in ["kv", "keys"] {
            let (listed, _) = keys(&cluster, &format!("/v1/{route}/{keyspace}?"), None);
            assert!(listed.iter().eq(&names), "{route} {keyspace}: {listed:?}");
            let (listed, _) = keys(
                &cluster,
                &format!("/v1/{route}/{keyspace}?prefix=k1&"),
                None,
            );
            assert_eq!(listed.len(), 11, "{route} {keyspace}: {listed:?}");
        }
        let feed = format!("/v1/changes/{keyspace}?");
        let (all, position) = keys(&cluster, &feed, None);
        assert_eq!(BTreeSet::from_iter(all), names, "{keyspace}");
        cluster.expect(0, "eu-1", &format!("counter add likes 2 -k {keyspace}"));
        assert_eq!(keys(&cluster, &feed, position).0, ["likes"], "{keyspace}");
        let leaders = get(&cluster, "us-1", &format!("/v1/leaders/{keyspace}"));
        assert_eq!(leaders["leaders"].as_array().unwrap().len(), count);
        assert_eq!(leaders["by_slots"] == true, keyspace == "slots");
    }

    let everywhere = ("sterna-consistency: all_regions\r\n", "new");
    let mut client = redis(&cluster, "us-1", "slots");
    for name in &names {
        http(
            &cluster,
            "us-1",
            &format!("PUT /v1/kv/eight/{name}"),
            everywhere,
        );
        assert_eq!(
            http(
                &cluster,
                "eu-1",
                &format!("GET /v1/kv/eight/{name}"),
                ("", "")
            )
            .1,
            "new"
        );
        assert_eq!(client.strings(&format!("GET {name}")), [name.as_bytes()]);
    }
    let partitions = names
        .iter()
        .map(|name| Slot::of(name.as_bytes()).partition(4));
    assert_eq!(BTreeSet::from_iter(partitions).len(), 4);
    cluster.expect(0, "us-1", "verify");
    scrub(&cluster, "eu-1").await;
}
