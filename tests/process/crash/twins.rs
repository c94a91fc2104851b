//! A node is replaced under its name at a new address, and the old machine runs again.

use std::fs;
use std::process::Command;

use bytes::Bytes;
use sterna_placement::Topology;

use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, expect_exit, printed_by, topology, until, without,
};

/// A cluster with data, and the text of its file with other addresses for `us-2`.
async fn launch() -> (ProcessCluster, String) {
    let [first, other] = [(); 2].map(|()| topology("twins", &[("us", 3)]));
    let cluster = ProcessCluster::launch(&first).await;
    cluster.retry("us-1", "put k v").await;
    cluster.write("old.toml", &first);

    let other = Topology::parse("other", &other).unwrap();
    let [old, new] = [&cluster.topology, &other].map(|it| it.node_named("us-2").unwrap());
    let moved = first.replace(&old.http, &new.http);
    let moved = moved.replace(&old.peer, &new.peer);
    (cluster, moved)
}

const OLD_MACHINE: &str = "serve --node us-2 --topology old.toml --certs certs --data data-old";

/// Makes the data of `us-2` that of the old machine, and its addresses those in `moved`.
fn set_aside(cluster: &mut ProcessCluster, moved: &str) {
    cluster.kill(&["us-2"]);
    fs::rename(cluster.path("data-us-2"), cluster.path("data-old")).unwrap();
    cluster.set_topology(moved);
}

async fn await_announcement(cluster: &ProcessCluster) {
    let change = format!("us-2 is at {}", cluster.endpoint("us-2"));
    for node in cluster.nodes() {
        until("the new machine has announced itself", async || {
            let stored = fs::read_to_string(cluster.path(&format!("data-{node}/topology.json")));
            stored.is_ok_and(|it| it.contains(&change))
        })
        .await;
    }
}

async fn expect_only_the_new_machine(cluster: &mut ProcessCluster) {
    let code = cluster.ended("old").await.code();
    assert_eq!(code, Some(4), "{}", cluster.log("old"));
    assert_has(&cluster.log("old"), &["has replaced this one as node us-2"]);

    let again = expect_exit(4, &mut cluster.sterna(OLD_MACHINE));
    assert_has(&again, &["has replaced this one", "empty data directory"]);

    cluster.ready_all(&cluster.nodes()).await;
    let found = cluster.client("us-2").get(KEYSPACE, b"k").await.unwrap();
    assert_eq!(found.unwrap().value, Bytes::from("v"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_machine_exits_and_status_names_it() {
    let (mut cluster, moved) = launch().await;
    let old_address = cluster.endpoint("us-2");
    set_aside(&mut cluster, &moved);
    cluster.start("us-2");
    await_announcement(&cluster).await;

    cluster.spawn("old", cluster.sterna(OLD_MACHINE));

    expect_only_the_new_machine(&mut cluster).await;
    let named = format!("old machine of node us-2 at {old_address}");
    for node in cluster.nodes() {
        // A node is not ready while a leadership moves to the new machine, and `status` then exits with 1.
        until("a ready node names the old machine", async || {
            let output = cluster.run(&node, "status");
            output.status.success() && printed_by(&output).contains(&named)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_original_of_a_copied_directory_exits_and_can_be_exported() {
    let (mut cluster, moved) = launch().await;
    let old_address = cluster.endpoint("us-2");
    cluster.retry("us-1", "verify --wait 1s").await;
    set_aside(&mut cluster, &moved);

    let mut copy = Command::new("cp");
    copy.args(["-a", "data-old", "data-us-2"]);
    expect_exit(0, copy.current_dir(cluster.path(".")));
    cluster.start("us-2");
    await_announcement(&cluster).await;

    cluster.spawn("old", cluster.sterna(OLD_MACHINE));
    expect_only_the_new_machine(&mut cluster).await;

    cluster.spawn(
        "old",
        cluster.sterna(&format!("{OLD_MACHINE} --export-only")),
    );
    let export =
        format!("export kept.ndjson --all --consistency eventual --endpoint {old_address}");
    cluster.retry("us-1", &export).await;
    assert_has(&cluster.read("kept.ndjson"), &[r#""key":"k""#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_new_machine_wins_although_the_old_one_runs_first() {
    let (mut cluster, moved) = launch().await;
    cluster.succeed("us-1", "token create --name t --read");
    set_aside(&mut cluster, &moved);

    cluster.spawn("old", cluster.sterna(OLD_MACHINE));
    cluster.wait_for_log("old", "ready").await;
    cluster.start("us-2");

    expect_only_the_new_machine(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_new_machine_wins_if_its_addresses_were_applied_before_its_start() {
    let (mut cluster, moved) = launch().await;
    set_aside(&mut cluster, &moved);
    until("us-1 has lost us-2", async || {
        let status = cluster.client("us-1").status().await.unwrap();
        status.peers.iter().any(|it| it.node == "us-2" && !it.up)
    })
    .await;

    let apply = cluster.command("us-1", "topology apply topology.toml --yes");
    cluster.spawn("apply", apply);
    until("the change is stored", async || {
        cluster.get("us-1", "topology")["epoch"] != 0
    })
    .await;
    cluster.start("us-2");
    await_announcement(&cluster).await;

    cluster.spawn("old", cluster.sterna(OLD_MACHINE));

    expect_only_the_new_machine(&mut cluster).await;
}

/// Such a machine has never had to announce itself.
#[tokio::test(flavor = "multi_thread")]
async fn the_new_machine_wins_if_the_node_was_removed_and_added_again() {
    let text = topology("twins", &[("us", 4)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.retry("us-1", "put k v").await;
    cluster.write("old.toml", &text);

    let rest = without(&text, "us-2");
    let entry = crate::harness::node_entry("us", 2);
    set_aside(&mut cluster, &rest);
    cluster.succeed("us-1", "topology apply topology.toml --force --yes");

    cluster.set_topology(&rest.replacen("[[keyspace]]", &format!("{entry}[[keyspace]]"), 1));
    let apply = cluster.command("us-1", "topology apply topology.toml --yes");
    cluster.spawn("apply", apply);
    cluster.wait_for_log("apply", "in progress; ").await;
    cluster.start("us-2");
    assert!(cluster.ended("apply").await.success());

    cluster.spawn("old", cluster.sterna(OLD_MACHINE));
    expect_only_the_new_machine(&mut cluster).await;
}

/// An announcement would be the first change, and so make this file the topology of all nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_machine_with_an_outdated_file_drops_no_keyspace() {
    let [first, other] = [(); 2].map(|()| topology("twins", &[("us", 3)]));
    let more = "[[keyspace]]\nname = \"more\"\nmerge = \"lww\"\n";
    let mut cluster = ProcessCluster::launch(&format!("{first}{more}")).await;
    cluster.retry("us-1", "put k v --keyspace more").await;

    let other = Topology::parse("other", &other).unwrap();
    let [old, new] = [&cluster.topology, &other].map(|it| it.node_named("us-2").unwrap());
    let moved = first.replace(&old.http, &new.http);
    let moved = moved.replace(&old.peer, &new.peer);
    set_aside(&mut cluster, &moved);
    cluster.rejoin(&["us-2"]).await;

    // A change from any other node comes after the announcement, if there is one.
    cluster.retry("us-2", "put k v").await;
    cluster.succeed("us-1", "node hold us-2 --for 1s");
    cluster.succeed("us-1", "get k --keyspace more");
}
