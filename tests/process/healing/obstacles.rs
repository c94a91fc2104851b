//! What must not keep a dead node from being replaced.

use rustix::process::Signal;
use serde_json::json;

use super::{await_back_in, await_replaced, health};
use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, send_signal, topology, topology_with, until, with_ports,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_with_one_replica_waits_for_its_node_and_all_else_is_replaced() {
    let cache = "[[keyspace]]\nname = \"cache\"\nmerge = \"redis\"\nreplication = 1\n";
    let text = with_ports(&topology_with("cache", &[("us", 4)], "", cache), &["redis"]);
    let mut cluster = ProcessCluster::launch(&format!("out_after_s = 10\n{text}")).await;
    cluster.retry("us-1", "put k kept -k cache").await;

    let layout = sterna_placement::layout(&cluster.topology, 0, 12, sterna_core::NodeId(0));
    let id = cluster.topology.keyspace_named("cache").unwrap().id;
    let regions = layout.keyspaces[&id].replicas.values();
    let holder = regions.flat_map(|it| it.values().flatten()).next().unwrap();
    let victim = cluster.topology.node(*holder).unwrap().name.clone();
    let mut others = cluster.nodes();
    others.retain(|it| *it != victim);
    let at = &others[0];

    cluster.kill(&[&victim]);
    until("all other keyspaces have their replicas", async || {
        let list = cluster.get(at, "nodes");
        let mut spares = list["spares"].as_array().unwrap().iter();
        spares.all(|it| it["keyspace"] == "cache" || it["lacking"] == 0)
            && health(&cluster, at, &victim)["out"] == true
    })
    .await;
    assert_has(
        &cluster.succeed(at, "node list"),
        &["may still be needed for a partition of cache"],
    );

    // The substitute stays in service, and no node takes the cache for working.
    for node in &others {
        cluster.ready(node, 2).await;
        until("the cache counts as unavailable", async || {
            cluster.redis(node).call("PING").contains("has no leader")
        })
        .await;
    }

    // The data returns with the node, even while that is still out.
    cluster.succeed(at, &format!("node hold {victim} --for 1h"));
    cluster.start(&victim);
    await_replaced(&cluster, at, &victim).await;
    assert_has(&cluster.succeed(at, "get k -k cache"), &["kept"]);

    cluster.succeed(at, &format!("node release {victim}"));
    await_back_in(&cluster, at, &victim).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_that_restarts_while_the_other_region_is_away_replaces_a_node() {
    let text = topology("restart", &[("us", 4), ("eu", 1)]);
    let text = text.replace("replication = 1", "replication = 3\nregions = [\"us\"]");
    let elsewhere =
        "[[keyspace]]\nname = \"far\"\nmerge = \"lww\"\nreplication = 1\nregions = [\"eu\"]\n";
    let mut cluster = ProcessCluster::launch(&format!("out_after_s = 10\n{text}{elsewhere}")).await;
    cluster.retry("us-1", "put k v").await;

    let home = ["us-1", "us-2", "us-3"];
    until("the home has noted the other region", async || {
        let has_note = |node| cluster.path(&format!("data-{node}/met-regions")).exists();
        home.into_iter().all(has_note)
    })
    .await;

    cluster.kill(&cluster.nodes());
    cluster.start_all(&home).await;
    await_replaced(&cluster, "us-1", "us-4").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_growth_that_waits_for_a_dead_node_is_aborted() {
    let text = topology("growth", &[("us", 4)]);
    let mut cluster = ProcessCluster::launch(&format!("out_after_s = 10\n{text}")).await;
    cluster.retry("us-1", "put k kept").await;

    // The node still counts as connected, so the growth begins, but cannot end.
    send_signal(&cluster.running["us-4"], Signal::STOP);
    let path = format!("keyspaces/{KEYSPACE}/growth");
    cluster
        .post("us-1", &path, &json!({ "partitions": 8 }))
        .success();
    cluster.kill(&["us-4"]);

    await_replaced(&cluster, "us-1", "us-4").await;
    assert_has(
        &cluster.succeed("us-1", "topology history"),
        &["abort the growth", "node us-4 is down"],
    );
    assert_has(&cluster.succeed("us-1", "get k"), &["kept"]);
}
