//! Acknowledged writes outlive processes, disks and clusters.

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, topology, until, with_ports};
use crate::{await_replies, launch};

#[tokio::test]
async fn a_region_goes_on_when_its_leader_is_killed() {
    let text = topology("smoke", &[("us", 3)]) + REDIS_KEYSPACE;
    let mut cluster = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;
    await_replies(&cluster, "us-1", "SET before 1", "OK").await;

    let leader = leader_of(&cluster, "redis").await;
    cluster.kill(&[&leader]);

    let survivor = cluster.running.keys().next().unwrap();
    await_replies(&cluster, survivor, "SET after 2|GET before", "OK|1").await;

    cluster.rejoin(&[&leader]).await;
    await_replies(&cluster, &leader, "MGET before after", "1 2").await;
    cluster.retry(&leader, "verify").await;
}

#[tokio::test]
async fn a_killed_node_keeps_a_write_that_it_had_not_sent() {
    let mut cluster = launch(&["us", "eu"]).await;
    cluster.kill(&["eu-1"]);

    cluster.redis("us-1").ok("INCRBY visitors 7");
    cluster.kill(&["us-1"]);

    cluster.start_all(&["us-1", "eu-1"]).await;
    await_replies(&cluster, "eu-1", "GET visitors", "7").await;
}

#[tokio::test]
async fn a_region_that_has_lost_its_disk_is_filled_by_another() {
    let mut cluster = launch(&["us", "eu"]).await;
    cluster.redis("eu-1").ok("SET greeting hello");
    await_replies(&cluster, "us-1", "GET greeting", "hello").await;

    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");

    cluster.rejoin(&["eu-1"]).await;
    await_replies(&cluster, "eu-1", "GET greeting", "hello").await;
}

#[tokio::test]
async fn a_backup_is_restored_in_a_new_cluster() {
    let source = launch(&["us"]).await;
    source.succeed("us-1", "put greeting hello");
    source.redis("us-1").ok("RPUSH jobs a b");
    source.succeed("us-1", "backup backups");

    let target = launch(&["eu"]).await;
    std::fs::rename(source.path("backups"), target.path("backups")).unwrap();
    target.succeed("eu-1", "restore backups");

    assert_eq!(target.run("eu-1", "get greeting").stdout, b"hello");
    assert_eq!(target.redis("eu-1").call("LRANGE jobs 0 -1"), "a b");
}

/// The node that leads the first partition of a keyspace.
async fn leader_of(cluster: &ProcessCluster, keyspace: &str) -> String {
    let mut leader = None;
    until("there is a leader", async || {
        let answer = cluster.get("us-1", &format!("leaders/{keyspace}"));
        let mut nodes = cluster.nodes().into_iter();
        leader = nodes.find(|node| answer["leaders"][0] == cluster.endpoint(node));
        leader.is_some()
    })
    .await;
    leader.unwrap()
}
