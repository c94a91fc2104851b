//! The only region of a keyspace starts on an empty data directory.

use std::fs;

use crate::harness::{ProcessCluster, assert_has, printed_by, topology_with, until};

const LOCAL: &str = "[[keyspace]]\nname = \"local\"\nmerge = \"lww\"\nregions = [\"eu\"]\n";
const READ: &str = "get k --keyspace local";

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
