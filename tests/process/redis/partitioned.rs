//! A keyspace with 16 partitions, compared with Redis and with Redis Cluster. `STERNA_SEEDS` sets the number of seeds.

use sterna_redis_comparison::{COMMANDS_PER_SEED, Comparison, RedisServer, Servers, Slots};

use super::SEEDS;
use crate::harness::{ProcessCluster, REDIS_KEYSPACE, setting, skip, topology, with_ports};

async fn start(regions: &[(&str, usize)]) -> ProcessCluster {
    let text = topology("redis", regions) + REDIS_KEYSPACE + "partitions = 16\n";
    ProcessCluster::launch(&with_ports(&text, &["redis", "redis_cluster"])).await
}

fn compare(servers: Servers, slots: Slots) {
    let comparison = Comparison::new(servers, &[]).unwrap().with_slots(slots);
    assert!(comparison.unknown.is_empty(), "{:?}", comparison.unknown);
    let seeds = setting("STERNA_SEEDS").map_or(SEEDS, |count| 0..count);
    let run = |seed| comparison.run(seed, COMMANDS_PER_SEED).unwrap();
    let mismatches: Vec<String> = seeds
        .filter_map(run)
        .take(5)
        .map(|it| it.to_string())
        .collect();
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[tokio::test]
async fn the_ordinary_port_replies_as_redis_does() {
    let Some(redis) = RedisServer::start().unwrap() else {
        return skip(RedisServer::PROGRAM);
    };
    let cluster = start(&[("us", 1), ("eu", 1)]).await;
    let servers = Servers {
        ours: cluster.redis_address("us-1"),
        theirs: redis.address.clone(),
        second_region: Some(cluster.redis_address("eu-1")),
    };
    compare(servers, Slots::Divided);
}

#[tokio::test]
async fn the_cluster_port_replies_as_redis_cluster_does() {
    let Some(redis) = RedisServer::start_cluster().unwrap() else {
        return skip(RedisServer::PROGRAM);
    };
    let cluster = start(&[("us", 1)]).await;
    let servers = Servers {
        ours: cluster.redis_cluster_address("us-1"),
        theirs: redis.address.clone(),
        second_region: None,
    };
    compare(servers, Slots::Cluster);
}
