//! A keyspace with 16 partitions, compared with Redis and with Redis Cluster. `STERNA_SEEDS` sets the number of seeds.

use sterna_redis_comparison::{COMMANDS_PER_SEED, Comparison, RedisServer, Servers, Slots};

use super::{KEYSPACE, SEEDS};
use crate::harness::process::ProcessCluster;
use crate::harness::topology::{free_port, topology};

/// The addresses of a node.
struct Ports {
    ordinary: String,
    cluster: String,
}

/// Starts one node in each region.
async fn start<const N: usize>(regions: [&str; N]) -> (ProcessCluster, [Ports; N]) {
    let address = || format!("127.0.0.1:{}", free_port());
    let ports = regions.map(|_| Ports {
        ordinary: address(),
        cluster: address(),
    });
    let keyspace = format!("{KEYSPACE}partitions = 16\n");
    let mut text = topology("redis", &regions.map(|region| (region, 1)), "", &keyspace);
    let nodes = regions.map(|region| format!("{region}-1"));
    for (node, Ports { ordinary, cluster }) in nodes.iter().zip(&ports) {
        let id = format!("id = \"{node}\"\n");
        let more = format!("{id}redis = \"{ordinary}\"\nredis_cluster = \"{cluster}\"\n");
        text = text.replace(&id, &more);
    }
    let mut cluster = ProcessCluster::new(&text);
    cluster
        .start_all(&nodes.each_ref().map(String::as_str))
        .await;
    cluster.succeed(&nodes[0], &["upgrade", "finish"]);
    cluster.ready_all(&nodes).await;
    (cluster, ports)
}

fn compare(servers: Servers, slots: Slots) {
    let comparison = Comparison::new(servers, &[]).unwrap().with_slots(slots);
    assert!(comparison.unknown.is_empty(), "{:?}", comparison.unknown);
    let seeds = std::env::var("STERNA_SEEDS").map_or(SEEDS, |count| 0..count.parse().unwrap());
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
        println!("not tested: there is no program redis-server");
        return;
    };
    let (_cluster, [us, eu]) = start(["us", "eu"]).await;
    let servers = Servers {
        ours: us.ordinary,
        theirs: redis.address.clone(),
        second_region: Some(eu.ordinary),
    };
    compare(servers, Slots::Divided);
}

#[tokio::test]
async fn the_cluster_port_replies_as_redis_cluster_does() {
    let Some(redis) = RedisServer::start_cluster().unwrap() else {
        println!("not tested: there is no program redis-server");
        return;
    };
    let (_cluster, [us]) = start(["us"]).await;
    let servers = Servers {
        ours: us.cluster,
        theirs: redis.address.clone(),
        second_region: None,
    };
    compare(servers, Slots::Cluster);
}
