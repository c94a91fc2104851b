//! Restores of some keys.

use serde_json::Value;

use super::{lines, start, write_redis};
use crate::harness::{ProcessCluster, assert_has, until};

/// All lines of a region, without their versions.
fn data(cluster: &ProcessCluster, node: &str) -> Vec<String> {
    let text = |mut line: Value| {
        let fields = line.as_object_mut().unwrap();
        fields.retain(|name, _| name != "timestamp" && name != "region");
        line.to_string()
    };
    let mut data: Vec<String> = lines(cluster, node).into_iter().map(text).collect();
    data.sort();
    data
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_all_types_become_as_they_were_in_all_regions_and_others_stay() {
    let cluster = start("undo", &[("us", 1), ("eu", 1)], 2).await;
    let mut client = cluster.redis("us-1");
    until("it is written", async || {
        write_redis(&mut client, "SET a:text 1")
    })
    .await;
    let mut write = |node, commands: &str, redis: &str| {
        for command in commands.split(", ") {
            cluster.succeed(node, command);
        }
        for command in redis.split(", ") {
            assert!(write_redis(&mut client, command), "{command}");
        }
    };
    write(
        "us-1",
        "put a:value 1, set add a:set x, counter add a:count 5, map put a:map f 1, put a:cart milk -k carts",
        "RPUSH list a b c, SADD a:set x, ZADD a:board 1 x, XADD a:log 1-1 n 1, HSET a:hash f 1, SELECT 3, SET list 3, SELECT 0",
    );
    cluster.succeed("us-1", "backup backups");
    // These stay.
    write(
        "us-1",
        "put b 1, put a:value2 1 -k carts",
        "SET list2 1, SELECT 2, SET a:text 2, SELECT 0",
    );
    let wanted = data(&cluster, "us-1");
    write(
        "eu-1",
        "delete a:value, set add a:set wrong, counter add a:count 1, map put a:map g 2, map add a:map n 2, put a:new 1, \
         put a:cart tea -k carts",
        "DEL list, RPUSH list y z, SADD a:set wrong, DEL a:board, SET a:board 1, XADD a:log 2-1 n 2, EXPIRE a:hash 1000, \
         INCR a:text, SET a:new 1, SELECT 3, SET list wrong",
    );
    for options in [
        "--prefix a:",
        "-k carts --key a:cart",
        "-k redis --prefix a:",
        "-k redis --key list",
        "-k redis --database 3 --key list --key never",
    ] {
        cluster.succeed("us-1", &format!("restore backups {options}"));
    }
    // No wait: the command ends when all regions have the data.
    assert_eq!(data(&cluster, "eu-1"), wanted);
    assert_eq!(data(&cluster, "us-1"), wanted);
}

/// Otherwise a worker would get finished jobs again, and a cache would evict keys for data that is long gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_writes_nothing_that_was_later_replaced_or_deleted() {
    let cluster = start("history", &[("us", 1)], 2).await;
    let mut client = cluster.redis("us-1");
    until("it is written", async || {
        write_redis(&mut client, "SET text 1")
    })
    .await;
    for (commands, redis) in [
        (
            "put value 1, put gone 1, set add set x, map put map f 1",
            "RPUSH jobs a b c, HSET hash LONG 1 f 1, SADD gone x, SADD changed x",
        ),
        (
            "put value 2, delete gone, set remove set x",
            "LPOP jobs 3, RPUSH jobs d, HDEL hash LONG, DEL gone, SET changed 1, SET text 2",
        ),
        (
            "map put map f 2",
            "LPOP jobs, DEL changed, EXPIRE hash 1000",
        ),
    ] {
        for command in commands.split(", ") {
            cluster.succeed("us-1", command);
        }
        for command in redis.replace("LONG", &"n".repeat(9000)).split(", ") {
            assert!(write_redis(&mut client, command), "{command}");
        }
        cluster.succeed("us-1", "backup backups");
    }
    let wanted = data(&cluster, "us-1");
    let report = cluster.succeed("us-1", "restore backups --replace");
    assert_has(&report, &["default: 2 lines", "redis: 2 lines"]);
    assert_eq!(data(&cluster, "us-1"), wanted);
}
