//! The numbers of Redis keys and of their elements, which nodes keep beside the data.

use super::{one_node, start};
use crate::harness::ProcessCluster;

/// The elements of a small and of a large key.
const SIZES: [usize; 2] = [3, 1_000];

#[track_caller]
fn assert_counts(cluster: &ProcessCluster, node: &str) {
    let mut client = cluster.redis(node);
    assert_eq!(client.call("DBSIZE|SELECT 1|DBSIZE|SELECT 0"), "10|OK|1|OK");
    let info = client.call("INFO keyspace");
    let databases = info.lines().filter_map(|line| line.split_once(",avg_ttl"));
    let counts = Vec::from_iter(databases.map(|(counts, _)| counts));
    assert_eq!(counts, ["db0:keys=10,expires=1", "db1:keys=1,expires=0"]);
    for n in SIZES {
        let lengths =
            format!("HLEN hash{n}|LLEN list{n}|SCARD set{n}|ZCARD zset{n}|XLEN stream{n}");
        assert_eq!(client.call(&lengths), format!("{n}|{n}|{n}|{n}|{n}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_are_exact_in_another_region_and_after_a_restart_or_restore() {
    let nodes = ["us-1", "eu-1"];
    let mut source = start("counts", &[("us", 1), ("eu", 1)], 1).await;
    let mut client = source.redis("us-1");
    for n in SIZES {
        client.script(&format!(
            "for i = 1, {n} + 1 do
                redis.call('hset', 'hash{n}', i, i)
                redis.call('rpush', 'list{n}', i)
                redis.call('sadd', 'set{n}', i)
                redis.call('zadd', 'zset{n}', i, i)
                redis.call('xadd', 'stream{n}', i, 'f', i)
            end"
        ));
    }
    client.ok("SET gone v|EXPIRE hash1000 3600|SELECT 1|SET other v|SELECT 0");
    source.succeed("us-1", "backup backups");
    // Tombstones must not count. The second backup has them as changes.
    for n in SIZES {
        client.ok(&format!(
            "HDEL hash{n} 2|LPOP list{n}|SREM set{n} 2|ZREM zset{n} 2|XDEL stream{n} 2"
        ));
    }
    assert_eq!(client.call("DEL gone|STERNA.WAIT 0"), "1|1");
    source.succeed("us-1", "backup backups");
    assert_counts(&source, "us-1");
    assert_counts(&source, "eu-1");

    source.stop("us-1").await;
    source.kill(&["eu-1"]);
    source.rejoin(&nodes).await;
    assert_counts(&source, "us-1");
    assert_counts(&source, "eu-1");
    source.kill(&nodes);

    let target = one_node("restored").await;
    let restore = format!("restore {}", source.path("backups").display());
    target.succeed("us-1", &restore);
    assert_counts(&target, "us-1");
}
