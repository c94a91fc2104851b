//! Nodes start on empty data directories, although their cluster or their keyspace has had data.

use std::fs;

use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, NodeId, RegionId};
use sterna_placement::Placement;

use crate::harness::{
    ProcessCluster, assert_has, expect_exit, printed_by, topology, topology_with, until,
};

const LOCAL: &str = "[[keyspace]]\nname = \"local\"\nmerge = \"lww\"\nregions = [\"eu\"]\n";
const READ: &str = "get k --keyspace local";
const BOTH: [&str; 2] = ["us-1", "eu-1"];
const ALL_EMPTY: &str = "a roster shows that the cluster has had data";

/// Writes a key to the keyspace `local`, and restarts all nodes, that of `eu` without its volume.
async fn start_without_volume(cluster: &mut ProcessCluster) {
    cluster
        .retry("eu-1", "put k precious --keyspace local")
        .await;
    until("the other region has noted the data", async || {
        cluster.path("data-us-1/witness").exists()
    })
    .await;

    cluster.kill(&["us-1", "eu-1"]);
    fs::rename(cluster.path("data-eu-1"), cluster.path("volume")).unwrap();
    cluster.start_all(&["us-1", "eu-1"]).await;

    until("the status of the other region warns", async || {
        printed_by(&cluster.run("us-1", "status")).contains("`local` had data")
    })
    .await;
    let refusal = cluster.expect(2, "eu-1", READ);
    assert_has(&refusal, &["`local` had data in eu", "--start-empty"]);

    let verdict = cluster.expect(1, "us-1", "verify --wait 1ms");
    assert_has(&verdict, &["local: not available at eu-1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_waits_until_its_volume_is_mounted_again() {
    let text = topology_with("volume", &[("us", 1), ("eu", 1)], "", LOCAL);
    let mut cluster = ProcessCluster::launch(&text).await;
    start_without_volume(&mut cluster).await;
    let export = cluster.command("eu-1", "export local.ndjson --keyspace local");
    cluster.spawn("export", export);
    cluster.wait_for_log("export", "still trying").await;
    cluster.kill(&["export"]);

    cluster.retry("eu-1", "put other meanwhile").await;
    cluster.retry("us-1", "get other").await;

    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");
    fs::rename(cluster.path("volume"), cluster.path("data-eu-1")).unwrap();
    cluster.rejoin(&["eu-1"]).await;

    assert_has(&cluster.succeed("eu-1", READ), &["precious"]);
    cluster.retry("eu-1", "get other").await;
    cluster.retry("eu-1", "put later 1").await;
    cluster.retry("us-1", "get later").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_the_file_lacks_waits_until_an_operator_accepts_the_loss() {
    let text = topology_with("volume", &[("us", 1), ("eu", 1)], "", "");
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-1", "keyspace create local --regions eu");
    start_without_volume(&mut cluster).await;

    cluster.stop("eu-1").await;
    let mut command = cluster.serve("eu-1");
    command.arg("--start-empty");
    cluster.spawn("eu-1", command);
    cluster.ready("eu-1", 1).await;
    cluster.expect(1, "eu-1", READ);

    cluster.stop("eu-1").await;
    cluster.rejoin(&["eu-1"]).await;
    cluster.retry("eu-1", "put k new --keyspace local").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_waits_if_its_region_and_a_witness_start_empty_before_the_last_witness() {
    let text = topology_with("witness", &[("us", 1), ("eu", 1), ("ap", 1)], "", LOCAL);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster
        .retry("eu-1", "put k precious --keyspace local")
        .await;
    until("us has noted the data", async || {
        cluster.path("data-us-1/witness").exists()
    })
    .await;

    cluster.kill(&["us-1", "eu-1", "ap-1"]);
    for node in ["eu-1", "ap-1"] {
        cluster.wipe(node);
        cluster.start(node);
    }

    // That is longer than a node otherwise waits for silent witnesses. Exit code 1 would say that the key does not exist.
    let read = format!("{READ} --timeout 500ms");
    let began = tokio::time::Instant::now();
    until("the observation ends", async || {
        cluster.expect(2, "eu-1", &read);
        began.elapsed().as_secs() > 7
    })
    .await;

    cluster.start("us-1");
    until("eu knows of the loss, and ap remembers it", async || {
        let refusal = cluster.expect(2, "eu-1", &read);
        refusal.contains("`local` had data in eu") && cluster.path("data-ap-1/witness").exists()
    })
    .await;
    cluster.ready_all(&cluster.nodes()).await;
    assert_has(&cluster.expect(2, "eu-1", &read), &["--start-empty"]);

    // A new keyspace does not need all its witnesses.
    cluster.kill(&["ap-1"]);
    let create = "keyspace create fresh --regions eu";
    cluster.spawn("create", cluster.command("us-1", create));
    cluster.retry("eu-1", "put k new --keyspace fresh").await;
}

/// A symbolic link that gets another target stands in for the mount, which needs privileges.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_is_mounted_under_a_running_node_stays_untouched() {
    let mut cluster = ProcessCluster::launch(&topology("late", &[("us", 1)])).await;
    cluster.retry("us-1", "put k precious").await;
    cluster.stop("us-1").await;

    let mount = |cluster: &ProcessCluster, target: &str| {
        std::os::unix::fs::symlink(target, cluster.path("link")).unwrap();
        fs::rename(cluster.path("link"), cluster.path("data-us-1")).unwrap();
    };
    fs::rename(cluster.path("data-us-1"), cluster.path("volume")).unwrap();
    fs::create_dir(cluster.path("empty")).unwrap();
    mount(&cluster, "empty");
    cluster.start_all(&["us-1"]).await;

    let files = |cluster: &ProcessCluster| {
        let mut list = cluster.script("sh", "find volume -printf '%p %s %T@\\n' | sort");
        expect_exit(0, &mut list)
    };
    let before = files(&cluster);
    assert_has(&before, &["cluster.json"]);

    // If it comes in time, the first write replaces `cluster.json`.
    mount(&cluster, "volume");
    cluster.run("us-1", "put other 1");
    assert!(!cluster.ended("us-1").await.success());
    assert_has(&cluster.log("us-1"), &["a volume was mounted"]);
    assert_eq!(files(&cluster), before);

    cluster.start_all(&["us-1"]).await;
    assert_has(&cluster.succeed("us-1", "get k"), &["precious"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_regions_wait_for_the_only_one_with_data_while_it_has_no_leader() {
    let text = topology("leaderless", &[("us", 3), ("eu", 1), ("ap", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;

    // A leader that survives would fill the empty regions. A new cluster may elect its first ones before it knows its version.
    let is_led_by_survivor = |key: &str| {
        [CLUSTER_VERSION_MIN, CLUSTER_VERSION]
            .into_iter()
            .any(|version| {
                let topology = cluster.topology.clone().at_version(version);
                let keyspace = &topology.keyspaces[0];
                let partition =
                    keyspace.partition(keyspace.partition_of(key.as_bytes(), topology.partitions));
                Placement::new(&topology).leader(partition, RegionId::of("us"))
                    == Some(NodeId::of("us-1"))
            })
    };
    let key = (0..100)
        .map(|it| format!("k{it}"))
        .find(|it| !is_led_by_survivor(it))
        .unwrap();
    let get = format!("get {key}");
    cluster.retry("us-1", &format!("put {key} precious")).await;
    cluster.retry("eu-1", &get).await;

    cluster.kill(&["us-2", "us-3", "eu-1", "ap-1"]);
    for node in ["eu-1", "ap-1"] {
        cluster.wipe(node);
        cluster.start(node);
    }

    // That is longer than a new leader otherwise waits for a silent region. Exit code 1 would say that the key does not exist.
    for restarts in [false, true] {
        if restarts {
            cluster.kill(&["eu-1"]);
            cluster.start("eu-1");
        }

        let began = tokio::time::Instant::now();
        until("the observation ends", async || {
            cluster.expect(2, "eu-1", &get);
            began.elapsed().as_secs() > 8
        })
        .await;
    }
    for check in ["GET /readyz", "GET /servingz"] {
        assert_eq!(cluster.http("ap-1", check, "").status, 503, "{check}");
    }

    cluster.start_each(&["us-2", "us-3"]);
    for node in ["eu-1", "ap-1"] {
        cluster.ready(node, 4).await;
        assert_has(&cluster.succeed(node, &get), &["precious"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_their_volumes_found_no_cluster_if_one_has_a_roster() {
    let mut cluster = ProcessCluster::new(&topology("roster", &[("us", 1), ("eu", 1)]));
    let start_both = |cluster: &mut ProcessCluster, options| {
        cluster.options = options;
        cluster.start("eu-1");

        let mut us = cluster.serve("us-1");
        us.args(["--roster", "us.roster"]);
        cluster.spawn("us-1", us);
    };
    let await_refusals = async |cluster: &ProcessCluster| {
        for node in BOTH {
            until(&format!("{node} names the cause"), async || {
                cluster.expect(2, node, "get city").contains(ALL_EMPTY)
            })
            .await;
            assert_has(&cluster.expect(2, node, "put k v"), &[ALL_EMPTY]);
            assert_eq!(cluster.http(node, "GET /readyz", "").status, 503);
        }
    };

    start_both(&mut cluster, "");
    cluster.ready_all(&BOTH).await;
    cluster.succeed("us-1", "put city Boston --consistency all_regions");
    until("us has its roster", async || {
        cluster.path("us.roster").exists()
    })
    .await;

    cluster.kill(&BOTH);
    cluster.wipe("us-1");
    fs::rename(cluster.path("data-eu-1"), cluster.path("volume")).unwrap();
    start_both(&mut cluster, "");
    await_refusals(&cluster).await;

    // One volume is enough.
    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");
    fs::rename(cluster.path("volume"), cluster.path("data-eu-1")).unwrap();
    cluster.rejoin(&["eu-1"]).await;
    assert_has(&cluster.succeed("us-1", "get city"), &["Boston"]);

    // Without any, only an operator ends the wait. The deleted flag does not.
    cluster.kill(&BOTH);
    BOTH.iter().for_each(|node| cluster.wipe(node));
    start_both(&mut cluster, "--founded");
    await_refusals(&cluster).await;

    cluster.kill(&BOTH);
    start_both(&mut cluster, "--start-empty");
    cluster.ready_all(&BOTH).await;
    cluster.expect(1, "us-1", "get city");
}
