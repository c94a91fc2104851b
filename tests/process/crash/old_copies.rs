//! Nodes and regions that start on old copies of their data directories.

use std::fs;
use std::process::Command;

use crate::harness::{ProcessCluster, assert_has, expect_exit, printed_by, topology, until};

/// Stops nodes, copies their data directories, and starts them again.
async fn take_copies(cluster: &mut ProcessCluster, nodes: &[&str]) {
    cluster.kill(nodes);
    for node in nodes {
        let mut copy = Command::new("cp");
        copy.args(["-a", &format!("data-{node}"), &format!("copy-{node}")]);
        expect_exit(0, copy.current_dir(cluster.path(".")));
    }
    cluster.rejoin(nodes).await;
}

fn restore_copy(cluster: &ProcessCluster, node: &str) {
    cluster.wipe(node);
    let (copy, data) = (format!("copy-{node}"), format!("data-{node}"));
    fs::rename(cluster.path(&copy), cluster.path(&data)).unwrap();
}

/// Each addition has an idempotency key, so that a retry does not count again.
async fn add(cluster: &ProcessCluster, node: &str, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let line = format!("counter add n 1 --idempotency-key add-{number}");
        cluster.retry(node, &line).await;
    }
}

async fn await_sum(cluster: &ProcessCluster, node: &str, sum: &str) {
    until(&format!("{node} has the sum {sum}"), async || {
        printed_by(&cluster.run(node, "counter get n")).trim() == sum
    })
    .await;
}

/// Waits until a node has stored what it knows of the other disks by now.
async fn await_stored_history(cluster: &ProcessCluster, node: &str, writer: &str) {
    let path = cluster.path(&format!("data-{node}/disks"));
    for _ in 0..2 {
        let before = fs::read(&path).ok();
        until("the history is stored", async || {
            cluster.run(writer, "put traffic more");
            fs::read(&path).ok() != before
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_an_old_copy_does_not_vote_while_the_leader_is_down() {
    let mut cluster = ProcessCluster::launch(&topology("copies", &[("eu", 3)])).await;
    cluster.retry("eu-1", "put k old").await;
    take_copies(&mut cluster, &["eu-3"]).await;
    await_stored_history(&cluster, "eu-2", "eu-1").await;

    cluster.kill(&["eu-2"]);
    cluster.retry("eu-1", "put k new").await;
    cluster.kill(&["eu-1", "eu-3"]);
    restore_copy(&cluster, "eu-3");

    cluster.start_each(&["eu-2", "eu-3"]);
    cluster
        .wait_for_log("eu-3", "as a new member, and fetches")
        .await;
    for node in ["eu-2", "eu-3"] {
        cluster.expect(2, node, "get k");
    }

    cluster.rejoin(&["eu-1"]).await;
    cluster.retry("eu-3", "verify").await;

    // The copy is a full member again.
    until("eu-1 may stop", async || {
        cluster.run("eu-2", "node may-stop eu-1").status.success()
    })
    .await;
    cluster.kill(&["eu-1"]);
    cluster.retry("eu-3", "put other value").await;
    assert_has(&cluster.succeed("eu-3", "get k"), &["new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_on_old_copies_loses_no_increment_while_the_others_are_away() {
    let text = topology("copies", &[("us", 3), ("eu", 3)]);
    let (us, eu) = (["us-1", "us-2", "us-3"], ["eu-1", "eu-2", "eu-3"]);
    let mut cluster = ProcessCluster::launch(&text).await;
    add(&cluster, "eu-1", 0..5).await;
    take_copies(&mut cluster, &eu).await;
    add(&cluster, "eu-1", 5..15).await;
    await_sum(&cluster, "us-1", "15").await;

    cluster.kill(&us);
    cluster.kill(&eu);
    eu.iter().for_each(|node| restore_copy(&cluster, node));
    cluster.start_all(&eu).await;
    add(&cluster, "eu-1", 15..30).await;

    cluster.rejoin(&us).await;
    await_sum(&cluster, "us-1", "30").await;
    await_sum(&cluster, "eu-1", "30").await;
    cluster.succeed("us-1", "verify");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_on_old_copies_gives_up_its_strong_votes_and_goes_on() {
    let text = topology("copies", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-1", "keyspace create locks --strong --regions us,eu,ap");
    cluster.retry("eu-1", "put k old --keyspace locks").await;
    take_copies(&mut cluster, &["eu-1"]).await;
    add(&cluster, "eu-1", 0..5).await;
    await_sum(&cluster, "ap-1", "5").await;
    await_stored_history(&cluster, "ap-1", "eu-1").await;

    cluster.kill(&["ap-1"]);
    cluster.retry("eu-1", "put k new --keyspace locks").await;
    cluster.kill(&["us-1", "eu-1"]);
    restore_copy(&cluster, "eu-1");

    cluster.start_each(&["ap-1", "eu-1"]);
    cluster
        .wait_for_log("eu-1", "as a new member, and fetches")
        .await;
    add(&cluster, "eu-1", 5..10).await;
    await_sum(&cluster, "eu-1", "10").await;
    cluster.expect(2, "eu-1", "get k --keyspace locks");

    cluster.rejoin(&["us-1"]).await;
    cluster.retry("us-1", "verify").await;
    assert_has(&cluster.succeed("eu-1", "get k --keyspace locks"), &["new"]);
}
