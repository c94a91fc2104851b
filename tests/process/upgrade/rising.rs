//! A cluster below the previous version is stopped, and all its partitions rise when the new program starts.

use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};

use super::load::{Load, topology_for_load};
use super::{launch_old_at, launch_older, old_program, retry_older, stored_version, with_redis};
use crate::harness::{ProcessCluster, assert_has, topology, until};

const EU: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
const US: [&str; 3] = ["us-1", "us-2", "us-3"];
/// More than any disk has free.
const PETABYTE: u64 = 1_000_000_000_000_000;

/// A cluster below the previous version that has written `city`.
async fn written_older(text: &str) -> Option<ProcessCluster> {
    let cluster = launch_older(text).await?;
    for line in ["put city Lisbon --consistency all_regions", "verify"] {
        retry_older(&cluster, "eu-1", line).await;
    }
    Some(cluster)
}

/// The same after a crash, so that the write may be only in the logs.
async fn killed_older(text: &str) -> Option<ProcessCluster> {
    let mut cluster = written_older(text).await?;
    cluster.kill(&cluster.nodes());
    Some(cluster)
}

/// Starts all nodes with a limit of free space that their disks cannot meet.
fn start_with_disk_limit(cluster: &mut ProcessCluster, limit: &str) {
    let text = cluster.read("topology.toml");
    cluster.write("good.toml", &text);

    cluster.set_topology(&text.replace("[limits]", &format!("[limits]\n{limit} = {PETABYTE}")));
    cluster.start_each(&cluster.nodes());
}

async fn assert_city(cluster: &ProcessCluster, node: &str) {
    cluster.retry(node, "get city").await;
    assert_eq!(cluster.succeed(node, "get city").trim(), "Lisbon");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_killed_under_writes_is_upgraded_by_the_steps_of_the_manual() {
    let text = topology_for_load("rising", &[("eu", 3), ("us", 3)]);
    let Some(mut cluster) = launch_older(&text).await else {
        return;
    };
    let load = Load::start(&cluster, &["eu-1", "eu-2", "us-1", "us-3"]);

    // The region that dies last is left with a backlog for the other.
    for region in [US, EU] {
        load.wait_for_writes().await;
        cluster.kill(&region);
    }

    let nodes = cluster.nodes();
    cluster.rejoin(&nodes).await;
    for node in &nodes {
        let stored = stored_version(&cluster, &format!("data-{node}"));
        assert_eq!(stored, CLUSTER_VERSION_MIN, "{node}");
    }
    load.wait_for_writes().await;

    cluster.succeed("eu-1", "upgrade finish");
    assert_eq!(cluster.cluster_version("eu-1").await, CLUSTER_VERSION);
    load.wait_for_writes().await;
    load.check(&mut cluster, &["eu", "us"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_rise_while_a_node_is_down() {
    let Some(mut cluster) = killed_older(&topology("down", &[("eu", 3)])).await else {
        return;
    };

    cluster.start_all(&["eu-2", "eu-3"]).await;
    assert_city(&cluster, "eu-2").await;
    cluster.retry("eu-2", "put later 1").await;
    cluster
        .retry("eu-2", "token create --name app --read")
        .await;

    cluster.rejoin(&["eu-1"]).await;
    cluster.retry("eu-1", "verify").await;
    assert_has(&cluster.succeed("eu-1", "token list"), &["app"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_rise_on_disks_that_take_only_deletions() {
    let Some(mut cluster) = killed_older(&topology("low", &[("eu", 3)])).await else {
        return;
    };

    start_with_disk_limit(&mut cluster, "disk_low_bytes");
    assert_city(&cluster, "eu-1").await;
    cluster.retry("eu-1", "delete city").await;
    assert!(!cluster.run("eu-1", "put other v").status.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_topology_rises_on_full_disks_so_that_their_limit_can_be_corrected() {
    let Some(mut cluster) = killed_older(&topology("full", &[("eu", 3)])).await else {
        return;
    };

    start_with_disk_limit(&mut cluster, "disk_full_bytes");
    for node in EU {
        cluster
            .wait_for_log(node, "fewer than `disk_full_bytes`")
            .await;
    }
    cluster.retry("eu-1", "topology apply good.toml").await;

    cluster.ready_all(&EU).await;
    assert_city(&cluster, "eu-2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_replica_exports_without_rising_and_a_majority_rises() {
    let Some(mut cluster) = written_older(&topology("export", &[("eu", 3)])).await else {
        return;
    };

    // A lone replica cannot tell which entries of its log are committed, so it has only what it had stored at a clean stop.
    cluster.stop("eu-1").await;
    cluster.kill(&["eu-2", "eu-3"]);

    cluster.options = "--export-only";
    cluster.start("eu-1");
    cluster
        .retry("eu-1", "export lone.ndjson --consistency eventual")
        .await;
    assert_has(&cluster.read("lone.ndjson"), &["Lisbon"]);

    cluster.start("eu-2");
    cluster.retry("eu-1", "export kept.ndjson").await;

    assert_has(&cluster.read("kept.ndjson"), &["Lisbon"]);
    assert!(!cluster.run("eu-1", "put other v").status.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_killed_while_it_converts_its_store_loses_nothing() {
    const DONE: &str = "have head rows";
    const BEFORE_HEAD_ROWS: u16 = 7;

    let Some(program) = old_program() else {
        return;
    };
    let text = with_redis(&topology("convert", &[("eu", 1)]));
    let mut cluster = launch_old_at(&text, &program, BEFORE_HEAD_ROWS).await;

    // Runs a statement for 20,000 values of `k`.
    let for_all = |cluster: &ProcessCluster, statement: &str| {
        for first in (0..20_000).step_by(500) {
            let script = format!(
                "local c = redis.call for k = {first}, {first} + 499 do {statement} end return 1"
            );
            cluster
                .try_redis("eu-1", &format!("EVAL \"{script}\" 0"))
                .unwrap();
        }
    };

    for_all(
        &cluster,
        "c('hset', k, 'a', k, 'b', k, 'c', k) c('expire', k, 9000) c('rpush', 'list', k)",
    );
    cluster.stop("eu-1").await;

    cluster.start_all(&["eu-1"]).await;
    for is_killed in [false, true] {
        until("some rows are converted", async || {
            cluster.metric("eu-1", "sterna_store_rows_written_total") > 10_000.0
        })
        .await;
        cluster.try_redis("eu-1", "RPUSH list more").unwrap();
        if is_killed {
            cluster.kill(&["eu-1"]);
        } else {
            cluster.stop("eu-1").await;
        }
        assert!(!cluster.log("eu-1").contains(DONE));
        cluster.start_all(&["eu-1"]).await;
    }
    cluster.wait_for_log("eu-1", DONE).await;
    for_all(
        &cluster,
        "assert(c('llen', 'list') == 20002 - k and c('hlen', k) == 3 and c('ttl', k) > 0 and c('hget', k, 'b') == c('lpop', 'list'))",
    );
}
