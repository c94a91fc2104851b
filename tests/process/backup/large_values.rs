//! Values of the greatest size, and long members: in other regions, after a restart, and in backups.

use std::io::{BufRead as _, Read as _, Write as _};
use std::time::Duration;

use bytes::Bytes;

use super::{Connection, MORE};
use crate::harness::process::ProcessCluster;
use crate::harness::topology::{free_port, topology};
use crate::harness::wait::until;

const LARGEST: usize = 8 << 20;

/// A cluster with one node in each region, which all serve Redis clients.
fn cluster(name: &str, regions: &[&str]) -> ProcessCluster {
    let regions: Vec<_> = regions.iter().map(|region| (*region, 1)).collect();
    let text = topology(name, &regions, "", MORE);
    let with_redis = |line: &str| match line.strip_prefix("peer = ") {
        Some(_) => format!("{line}\nredis = \"127.0.0.1:{}\"\n", free_port()),
        None => format!("{line}\n"),
    };
    ProcessCluster::new(&text.lines().map(with_redis).collect::<String>())
}

/// Returns the text, the number or the error with which a node replies.
fn redis(cluster: &ProcessCluster, node: &str, words: &[&[u8]]) -> Vec<u8> {
    let address = &cluster.topology.node_named(node).unwrap().redis;
    let Connection(mut stream) = Connection::new(address.as_ref().unwrap());
    let mut sent = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        sent.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    stream.get_mut().write_all(&sent).unwrap();
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    let line = line.trim_end();
    let Some(Ok(length)) = line.strip_prefix('$').map(str::parse) else {
        return line.into();
    };
    let mut text = vec![0; length];
    stream.read_exact(&mut text).unwrap();
    text
}

/// Runs a command that must get this short reply.
fn write(cluster: &ProcessCluster, node: &str, words: &[&[u8]], reply: &str) {
    assert_eq!(String::from_utf8_lossy(&redis(cluster, node, words)), reply);
}

async fn put(cluster: &ProcessCluster, node: &str, (keyspace, key): (&str, &[u8]), value: &Bytes) {
    let client = cluster.client(node);
    let client = client.with_timeout(Some(Duration::from_secs(20)));
    client.put(keyspace, key, value.clone()).await.unwrap();
}

/// A new cluster with the data of the last backup of another.
async fn restored(source: &ProcessCluster) -> ProcessCluster {
    let mut target = cluster("restored", &["us"]);
    target.start_all(&["us-1"]).await;
    let backups = source.path("backups");
    target.succeed("us-1", &["restore", backups.to_str().unwrap()]);
    target
}

/// Bytes that are no UTF-8.
fn binary(length: usize, seed: u8) -> Bytes {
    Bytes::from([0xff, seed].repeat(length / 2))
}

struct Data {
    /// Strings and values by their keys.
    values: [(&'static [u8], Bytes); 3],
    kept_members: [Bytes; 2],
    removed_member: Bytes,
}

impl Data {
    async fn is_in(&self, cluster: &ProcessCluster, node: &str) -> bool {
        let client = cluster.client(node);
        let read = |words: &[&[u8]]| redis(cluster, node, words);
        for (key, value) in &self.values {
            let stored = client.get("default", key).await.ok().flatten();
            if stored.is_none_or(|it| it.value != *value) || read(&[b"GET", key]) != *value {
                return false;
            }
        }
        let is_member = |member: &Bytes| read(&[b"ZSCORE", b"retry", member]) == b"1";
        self.kept_members.iter().all(is_member)
            && read(&[b"ZCARD", b"retry"]) == b":2"
            && read(&[b"HGET", b"hash", b"field"]) == self.values[2].1
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_and_long_members_reach_other_regions_and_survive_restart_and_restore() {
    let data = Data {
        values: [
            (b"text", Bytes::from("\"ü\n".repeat(300_000))),
            (b"binary", binary(5 << 20, 1)),
            // As a string in JSON it would have 48 MiB.
            (b"zeros", Bytes::from(vec![0; LARGEST])),
        ],
        kept_members: [binary(100_000, 2), binary(5_000_000, 3)],
        removed_member: binary(5_000_000, 4),
    };
    let mut source = cluster("large", &["us", "eu"]);
    source.start_all(&["us-1", "eu-1"]).await;
    for (key, value) in &data.values {
        put(&source, "us-1", ("default", key), value).await;
        write(&source, "us-1", &[b"SET", key, value], "+OK");
    }
    let largest = &data.values[2].1;
    write(
        &source,
        "us-1",
        &[b"HSET", b"hash", b"field", largest],
        ":1",
    );
    let refused = redis(&source, "us-1", &[b"APPEND", b"zeros", b"1"]);
    assert!(refused.ends_with(b"8388608 bytes (value_bytes_max)"));
    for member in data.kept_members.iter().chain([&data.removed_member]) {
        write(&source, "us-1", &[b"ZADD", b"retry", b"1", member], ":1");
    }
    source.succeed("us-1", &["backup", "backups"]);
    let removal: [&[u8]; 3] = [b"ZREM", b"retry", &data.removed_member];
    write(&source, "us-1", &removal, ":1");
    source.succeed("us-1", &["backup", "backups"]);
    let listed = source.succeed("us-1", &["backup", "list", "backups"]);
    assert_eq!(listed.matches("full").count(), 1, "{listed}");

    until("eu has all", async || data.is_in(&source, "eu-1").await).await;
    source.kill(&["us-1", "eu-1"]);
    source.start("eu-1");
    source.ready("eu-1", 0).await;
    until("eu still has all", async || {
        data.is_in(&source, "eu-1").await
    })
    .await;

    assert!(data.is_in(&restored(&source).await, "us-1").await);
}

/// Such a record has the values of all three regions. A region that has lost its disk gets it in one message.
#[tokio::test(flavor = "multi_thread")]
async fn three_concurrent_values_of_the_greatest_size_are_merged_and_restored() {
    let nodes = ["us-1", "eu-1", "ap-1"];
    let mut source = cluster("concurrent", &["us", "eu", "ap"]);
    source.start_all(&nodes).await;
    for (seed, node) in (0..).zip(nodes) {
        put(&source, node, ("carts", b"cart"), &binary(LARGEST, seed)).await;
    }
    let has_all = |cluster: &ProcessCluster, node: &str| {
        let listed = cluster.run(node, &["ls", "--keyspace", "carts", "--json"]);
        String::from_utf8_lossy(&listed.stdout).contains("\"sibling_count\":3")
    };
    until("ap has all", async || has_all(&source, "ap-1")).await;
    source.kill(&["eu-1"]);
    std::fs::remove_dir_all(source.path("data-eu-1")).unwrap();
    source.start("eu-1");
    until("eu has all", async || has_all(&source, "eu-1")).await;
    source.succeed("ap-1", &["backup", "backups"]);
    assert!(has_all(&restored(&source).await, "us-1"));
}
