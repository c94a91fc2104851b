//! Values of the greatest size, and long members: in other regions, after a restart, and in backups.

use bytes::Bytes;
use serde_json::json;
use sterna_core::evaluation::Reply;

use super::{MORE, start};
use crate::harness::{ProcessCluster, text_of, topology, until};

const LARGEST: usize = 8 << 20;

/// A new cluster with the data of the last backup of another.
async fn restored(source: &ProcessCluster) -> ProcessCluster {
    let target = start("restored", &[("us", 1)], 4).await;
    let backups = source.path("backups");
    target.succeed("us-1", &format!("restore {}", backups.display()));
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
        let mut redis = cluster.redis(node);
        for (key, value) in &self.values {
            let stored = client.get("default", key).await.ok().flatten();
            if stored.is_none_or(|it| it.value != *value)
                || redis.call_with("GET $", key) != Reply::Bulk(value.clone())
            {
                return false;
            }
        }
        let is_member = |member: &Bytes| text_of(&redis.call_with("ZSCORE retry $", member)) == "1";
        self.kept_members.iter().all(is_member)
            && redis.call("ZCARD retry") == "2"
            && redis.call_args(&["HGET", "hash", "field"]) == Reply::Bulk(self.values[2].1.clone())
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
    let mut source = start("large", &[("us", 1), ("eu", 1)], 4).await;
    let (client, mut redis) = (source.client("us-1"), source.redis("us-1"));
    for (key, value) in &data.values {
        client.put("default", key, value.clone()).await.unwrap();
        assert_eq!(redis.call_args(&[&b"SET"[..], key, value]), Reply::OK);
    }
    let (largest, one) = (&data.values[2].1, Reply::Integer(1));
    assert_eq!(redis.call_with("HSET hash field $", largest), one);
    let refused = redis.call("APPEND zeros 1");
    assert!(refused.ends_with("8388608 bytes (value_bytes_max)"));
    for member in data.kept_members.iter().chain([&data.removed_member]) {
        assert_eq!(redis.call_with("ZADD retry 1 $", member), one);
    }
    source.succeed("us-1", "backup backups");
    assert_eq!(redis.call_with("ZREM retry $", &data.removed_member), one);
    source.succeed("us-1", "backup backups");
    let listed = source.succeed("us-1", "backup list backups");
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
    let mut source = start("concurrent", &[("us", 1), ("eu", 1), ("ap", 1)], 4).await;
    for (seed, node) in (0..).zip(nodes) {
        let (client, value) = (source.client(node), binary(LARGEST, seed));
        client.put("carts", b"cart", value).await.unwrap();
    }
    let has_all = |cluster: &ProcessCluster, node: &str| {
        let listed = cluster.run(node, "ls --keyspace carts --json");
        String::from_utf8_lossy(&listed.stdout).contains("\"sibling_count\":3")
    };
    until("ap has all", async || has_all(&source, "ap-1")).await;
    source.kill(&["eu-1"]);
    source.wipe("eu-1");
    source.start("eu-1");
    until("eu has all", async || has_all(&source, "eu-1")).await;
    source.succeed("ap-1", "backup backups");
    assert!(has_all(&restored(&source).await, "us-1"));
}

/// Regions that merge can give a key more siblings, and more bytes of them, than one region may write.
#[tokio::test(flavor = "multi_thread")]
async fn siblings_beyond_the_limits_of_writes_are_restored_and_replicated() {
    let text = topology("siblings", &[("us", 1), ("eu", 1)]) + MORE;
    let limits = "[limits]\nvalue_bytes_max = 100000\n";
    let text = text.replace("[limits]\n", limits);
    let cluster = ProcessCluster::launch(&text).await;
    let write = |values: &[String]| {
        let body = json!({"items": [{"key": "cart", "siblings": values}]});
        cluster.post("us-1", "changes/carts", &body).json()["results"][0]["status"].take()
    };

    // These are more than 64, with more than 2 MiB.
    let values = Vec::from_iter((0..1_100).map(|number| format!("{number:2000}")));
    assert_eq!(write(&values), 204);
    assert_eq!(write(&values), 204);
    assert_eq!(write(&vec![String::new(); 16_385]), 409);

    cluster.succeed("eu-1", "backup backups");
    cluster.succeed("eu-1", "restore backups -k carts --replace");
    let page = cluster.get("us-1", "changes/carts");
    assert_eq!(page["items"][0]["siblings"], json!(values));
}
