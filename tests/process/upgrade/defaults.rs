//! The defaults of `replication`, `confined`, `out_after_s` and the placement, in new clusters and across `upgrade finish`.

use serde_json::{Value, json};

use crate::harness::{ProcessCluster, assert_has, topology, topology_with, until};

use super::{begin_at_version, launch_old, old_program, start_old};

const US: [&str; 3] = ["us-1", "us-2", "us-3"];
const UNEVEN: [(&str, usize); 2] = [("us", 3), ("eu", 1)];
const KEYS: usize = 12;

/// The keyspace `default` has four partitions.
fn with_default_replication(text: &str) -> String {
    text.replace("replication = 1\n", "")
}

async fn launch_at_version_11(text: &str) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(text);
    let nodes = cluster.nodes();
    for node in &nodes {
        begin_at_version(&cluster, node, 11);
    }
    cluster.rejoin(&nodes).await;
    cluster
}

async fn write_keys(cluster: &ProcessCluster) {
    for number in 0..KEYS {
        cluster.retry("us-1", &format!("put k{number} v")).await;
    }
}

/// The replicas of the keyspace `default` on these nodes together.
fn replicas(cluster: &ProcessCluster, nodes: &[&str]) -> usize {
    let on_node = |node: &&str| {
        let digests = cluster.get(node, "digests");
        let partitions = digests["partitions"].as_array().unwrap().iter();
        partitions.filter(|it| it["keyspace"] == "default").count()
    };
    nodes.iter().map(on_node).sum()
}

/// Waits until us has three replicas of each partition, and checks that it needs neither eu nor the disk of us-1.
async fn assert_outlives_a_disk(cluster: &mut ProcessCluster) {
    until("us has three replicas", async || {
        replicas(cluster, &US) == 12
    })
    .await;

    cluster.kill(&["us-1"]);
    cluster.wipe("us-1");
    cluster.start("us-1");
    for number in 0..KEYS {
        cluster.retry("us-1", &format!("get k{number}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_region_that_begins_without_the_small_one_outlives_a_disk() {
    let mut cluster = ProcessCluster::new(&with_default_replication(&topology("uneven", &UNEVEN)));
    cluster.begin_alone(&US).await;
    write_keys(&cluster).await;
    assert_outlives_a_disk(&mut cluster).await;

    cluster.rejoin(&["eu-1"]).await;
    cluster.retry("eu-1", "verify").await;
    assert_eq!(replicas(&cluster, &["eu-1"]), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upgrade_says_how_to_get_three_replicas_where_there_are_three_nodes() {
    let text = with_default_replication(&topology("uneven", &UNEVEN));
    let mut cluster = launch_at_version_11(&text).await;
    write_keys(&cluster).await;
    cluster.retry("us-1", "verify").await;

    // Empty nodes expect three replicas, until they learn that the cluster has an earlier version.
    cluster.kill(&US);
    US.iter().for_each(|node| cluster.wipe(node));
    cluster.rejoin(&US).await;
    cluster.retry("us-1", "verify").await;
    assert_eq!(replicas(&cluster, &US), 4);

    let printed = cluster.succeed("us-1", "upgrade finish");
    assert_has(&printed, &["keep `replication = 1` in keyspace default"]);
    cluster.retry("us-1", "verify").await;
    assert_eq!(replicas(&cluster, &US), 4);

    let printed = cluster.succeed("us-1", "topology apply topology.toml");
    assert_has(&printed, &["replicas in each region 1 -> 1-3"]);

    // `verify` counts the replicas, and a write shows that they vote.
    cluster.retry("us-1", "verify").await;
    cluster.kill(&["eu-1"]);
    write_keys(&cluster).await;
    assert_outlives_a_disk(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upgrade_confines_all_but_the_strong_keyspaces_that_exist() {
    let entry = |name, options| {
        format!("[[keyspace]]\nname = '{name}'\nmerge = 'lww'\nregions = ['eu']\n{options}\n")
    };
    let more = entry("people", "") + &entry("shared", "") + &entry("locks", "strong = true");
    let text = topology_with("open", &[("us", 1), ("eu", 1)], "", &more);
    let cluster = launch_at_version_11(&text).await;

    let is_shown_in_us = |keyspace: &str| {
        let response = cluster.http("us-1", &format!("GET /v1/keys/{keyspace}/ada"), "");
        response.body.contains("Lisbon")
    };
    for keyspace in ["people", "shared", "locks"] {
        cluster
            .retry("eu-1", &format!("put ada Lisbon -k {keyspace}"))
            .await;
        until(keyspace, async || is_shown_in_us(keyspace)).await;
    }
    cluster.succeed("us-1", "keyspace set shared --confined=false");

    let printed = cluster.succeed("us-1", "upgrade finish");
    assert_has(&printed, &["people: confined false -> true"]);
    assert!(!is_shown_in_us("people") && is_shown_in_us("shared"));
    cluster.retry("us-1", "get ada -k locks").await;

    let plan = cluster.succeed("us-1", "topology plan topology.toml");
    assert_has(&plan, &["undoes `change keyspace locks: confined"]);
    assert_has(
        &cluster.expect(2, "us-1", "topology apply topology.toml"),
        &["--yes"],
    );

    // New keyspaces get no exception.
    cluster
        .retry("us-1", "keyspace create new --strong --regions eu")
        .await;
    assert_has(
        &cluster.expect(2, "us-1", "get ada -k new"),
        &["is confined to eu"],
    );
}

const FOUR: [&str; 4] = ["us-1", "us-2", "us-3", "us-4"];

/// Four nodes, and 16 partitions with three replicas each.
fn four_nodes() -> String {
    topology("four", &[("us", 4)]).replace("partitions = 4", "partitions = 16")
}

/// For each of the four nodes, the partitions of a keyspace that it stores.
fn stored(cluster: &ProcessCluster, keyspace: &str) -> [Vec<Value>; 4] {
    FOUR.map(|node| {
        let digests = cluster.get(node, "digests");
        let partitions = digests["partitions"].as_array().unwrap().iter();
        let own = partitions.filter(|it| it["keyspace"] == keyspace);
        own.map(|it| it["partition"].clone()).collect()
    })
}

fn is_even(cluster: &ProcessCluster, keyspace: &str) -> bool {
    stored(cluster, keyspace).iter().all(|it| it.len() == 12)
}

fn out_after_s(cluster: &ProcessCluster) -> Value {
    cluster.get("us-1", "nodes")["out_after_s"].clone()
}

async fn restart(cluster: &mut ProcessCluster) {
    cluster.kill(&FOUR);
    cluster.rejoin(&FOUR).await;
    cluster.retry("us-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_is_even_and_stays_so_with_only_its_files() {
    let mut cluster = ProcessCluster::launch(&four_nodes()).await;
    write_keys(&cluster).await;
    cluster.retry("us-1", "verify").await;
    assert!(is_even(&cluster, "default"));
    let before = stored(&cluster, "default");

    cluster.kill(&["us-2"]);
    cluster.wipe("us-2");
    cluster.rejoin(&["us-2"]).await;
    restart(&mut cluster).await;
    assert_eq!(cluster.get("us-1", "topology")["epoch"], 0);
    assert_eq!(stored(&cluster, "default"), before);
    assert_eq!(out_after_s(&cluster), 600);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upgrade_moves_no_replica_and_places_new_keyspaces_evenly() {
    let mut cluster = launch_at_version_11(&four_nodes()).await;
    write_keys(&cluster).await;
    cluster.retry("us-1", "verify").await;
    assert!(!is_even(&cluster, "default"));
    let before = stored(&cluster, "default");

    // An empty node expects the even placement until it meets its cluster, before the upgrade and after it.
    for is_finished in [false, true] {
        if is_finished {
            let printed = cluster.succeed("us-1", "upgrade finish");
            assert_has(&printed, &["keep the replicas of default where they are"]);
        }
        cluster.kill(&["us-2"]);
        cluster.wipe("us-2");
        cluster.rejoin(&["us-2"]).await;
        cluster.retry("us-1", "verify").await;

        restart(&mut cluster).await;
        until("the replicas are as before", async || {
            stored(&cluster, "default") == before
        })
        .await;
    }
    let plan = cluster.succeed("us-1", "topology plan topology.toml");
    assert_has(&plan, &["nothing to change"]);

    cluster.write(
        "even.toml",
        format!("even_placement = true\n{}", cluster.read("topology.toml")),
    );
    assert_has(
        &cluster.succeed("us-1", "topology plan even.toml"),
        &[" copies "],
    );

    cluster.succeed("us-1", "keyspace create new");
    until("the new keyspace is even", async || {
        is_even(&cluster, "new")
    })
    .await;
    assert_eq!(stored(&cluster, "default"), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upgrade_turns_self_healing_on_and_a_file_turns_it_off_and_on_again() {
    let text = four_nodes();
    let mut cluster = launch_at_version_11(&text).await;
    cluster.write("off.toml", format!("out_after_s = 0\n{text}"));
    assert_eq!(out_after_s(&cluster), json!(null));
    assert_has(
        &cluster.expect(2, "us-1", "topology apply off.toml"),
        &["`out_after_s = 0`", "upgrade finish"],
    );

    assert_has(
        &cluster.succeed("us-1", "upgrade finish"),
        &["turn self-healing on"],
    );
    until("it is on", async || out_after_s(&cluster) == 600).await;

    cluster.succeed("us-1", "topology apply off.toml");
    restart(&mut cluster).await;
    assert_has(
        &cluster.succeed("us-1", "node list"),
        &["self-healing is off"],
    );

    cluster.succeed("us-1", "topology apply topology.toml");
    until("it is on again", async || out_after_s(&cluster) == 600).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_takes_the_placement_of_a_cluster_of_the_previous_release() {
    let Some(old) = old_program() else { return };
    let mut cluster = launch_old(&four_nodes(), &old).await;
    write_keys(&cluster).await;
    cluster.retry("us-1", "verify").await;
    let before = stored(&cluster, "default");

    cluster.kill(&["us-2"]);
    cluster.wipe("us-2");
    cluster.rejoin(&["us-2"]).await;
    cluster.retry("us-2", "verify").await;
    assert_eq!(stored(&cluster, "default"), before);
    assert_eq!(cluster.cluster_version("us-2").await, 11);
}

#[tokio::test(flavor = "multi_thread")]
async fn founders_of_both_releases_agree_on_the_placement() {
    let Some(old) = old_program() else { return };
    let mut cluster = ProcessCluster::new(&four_nodes());
    start_old(&mut cluster, "us-1", &old);
    start_old(&mut cluster, "us-3", &old);
    cluster.start_each(&["us-2", "us-4"]);
    cluster.ready_all(&FOUR).await;
    write_keys(&cluster).await;
    cluster.retry("us-2", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_region_with_more_nodes_than_replicas_begins_with_start_empty() {
    for regions in [&[("us", 4)][..], &[("us", 4), ("eu", 1)]] {
        let mut cluster = ProcessCluster::new(&topology("first", regions));
        cluster.begin_alone(&FOUR).await;
        write_keys(&cluster).await;
    }
}
