//! Self-healing, holds, and the question whether a node may stop.

mod night;
mod obstacles;
mod stops;

use serde_json::{Value, json};

use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, topology, topology_with, until, without,
};

/// A topology in which the nodes 1 and 4 of a region share a zone, and so do 2 and 5, and 3 and 6.
fn zoned_topology(regions: &[(&str, usize)], out_after_s: u64, more: &str) -> String {
    let mut text = topology_with("healing", regions, "", more);
    for number in 4..=6 {
        let [old, new] = [number, number - 3].map(|it| format!("zone = \"{it}\""));
        text = text.replace(&old, &new);
    }
    format!("out_after_s = {out_after_s}\n{text}")
}

/// What the node `at` says about a node.
fn health(cluster: &ProcessCluster, at: &str, node: &str) -> Value {
    let list = cluster.get(at, "nodes");
    let mut nodes = list["nodes"].as_array().unwrap().iter();
    nodes.find(|it| it["name"] == node).unwrap().clone()
}

/// Whether each partition has all its replicas where they belong.
fn is_whole(cluster: &ProcessCluster, at: &str) -> bool {
    let list = cluster.get(at, "nodes");
    let mut spares = list["spares"].as_array().unwrap().iter();
    spares.all(|it| it["lacking"] == 0)
}

async fn await_replaced(cluster: &ProcessCluster, at: &str, node: &str) {
    until(&format!("{node} is replaced"), async || {
        let health = health(cluster, at, node);
        health["out"] == true && health["replicas"] == 0 && is_whole(cluster, at)
    })
    .await;
}

async fn await_back_in(cluster: &ProcessCluster, at: &str, node: &str) {
    until(&format!("{node} is back in"), async || {
        let health = health(cluster, at, node);
        health["out"] == false && health["replicas"] != 0 && is_whole(cluster, at)
    })
    .await;
}

async fn await_text(cluster: &ProcessCluster, at: &str, line: &str, text: &str) {
    until(text, async || {
        String::from_utf8_lossy(&cluster.run(at, line).stdout).contains(text)
    })
    .await;
}

#[tokio::test]
async fn beside_a_dead_node_no_other_may_stop() {
    let single = "[[keyspace]]\nname = \"single\"\nmerge = \"redis\"\nreplication = 1\n";
    let mut cluster = ProcessCluster::launch(&topology("three", &[("us", 3)])).await;
    assert_has(
        &cluster.succeed("us-1", "node list"),
        &["a node goes out when it has been down for 10 minutes"],
    );
    cluster.succeed("us-1", "node may-stop us-2 --wait 1m");
    assert_has(
        &cluster.expect(2, "us-1", "node may-stop us-9"),
        &["there is no node `us-9`"],
    );

    cluster.kill(&["us-3"]);
    let refusal = cluster.expect(1, "us-1", "node may-stop us-2");
    assert_has(&refusal, &["us-2 may not stop", "No answer from us-3"]);
    assert_eq!(cluster.http("us-2", "GET /stopz?wait=1s", "").status, 503);
    assert_eq!(cluster.http("us-2", "GET /stopz?wait=61m", "").status, 400);

    // The old checks keep their meaning.
    cluster.ready("us-1", 1).await;
    await_text(
        &cluster,
        "us-1",
        "status",
        "no spare replica, for lack of us-3",
    )
    .await;
    await_text(
        &cluster,
        "us-1",
        "status",
        "needs another working node in zone `3`, or in a new zone of its region",
    )
    .await;
    cluster.succeed("us-1", "node may-stop us-3 --wait 1m");

    let name = format!("sterna_partitions_without_spare{{keyspace=\"{KEYSPACE}\"}}");
    until("the metric counts all partitions", async || {
        let counts = ["us-1", "us-2"].map(|node| {
            let text = cluster.http(node, "GET /metrics", "").body;
            let line = text.lines().find_map(|it| it.strip_prefix(&name));
            line.map_or(0, |it| it.trim().parse().unwrap())
        });
        counts[0] + counts[1] == 4
    })
    .await;

    cluster.start("us-3");
    cluster.succeed("us-1", "node may-stop us-2 --wait 1m");

    // Waiting does not help a partition with one replica.
    cluster.write("next.toml", cluster.read("topology.toml") + single);
    cluster.succeed("us-1", "topology apply next.toml");
    let mut refusals = 0;
    for node in cluster.nodes() {
        let question = format!("node may-stop {node} --wait 1h");
        cluster.succeed("us-1", &format!("{question} --ignore-unreplicated"));
        refusals += usize::from(!cluster.run("us-1", &question).status.success());
    }
    assert_eq!(refusals, 1);
}

#[tokio::test]
async fn a_node_goes_out_after_its_hold_and_comes_back_in() {
    let strong = "[[keyspace]]\nname = \"locks\"\nmerge = \"lww\"\nstrong = true\nregions = [\"us\"]\nreplication = 3\n";
    let text = zoned_topology(&[("us", 4)], 10, strong);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-2", "put before 1 --keyspace locks");
    let file = |cluster: &ProcessCluster| cluster.get("us-2", "topology")["text"].clone();

    // The victim must have a replica of the topology, which it then loses without hearing of it.
    let stored =
        sterna_placement::layout(&cluster.topology, 0, 11, sterna_core::NodeId::of("us-1"));
    let has_topology = stored.own_partitions().iter().any(|it| it.keyspace.0 == 0);
    let (victim, substitute) = if has_topology {
        ("us-1", "us-4")
    } else {
        ("us-4", "us-1")
    };

    cluster.succeed("us-2", &format!("node hold {victim} --for 1h"));
    let (file_before, epoch) = (
        file(&cluster),
        cluster.get("us-2", "topology")["epoch"].clone(),
    );
    cluster.kill(&[victim]);
    until("the wait is over", async || {
        health(&cluster, "us-2", victim)["down_for_s"].as_u64() > Some(12)
    })
    .await;
    assert_has(
        &cluster.succeed("us-2", "node list"),
        &["held for", "during its hold"],
    );
    assert_eq!(cluster.get("us-2", "topology")["epoch"], epoch);

    let refusal = cluster.expect(1, "us-2", "node may-stop us-3 --wait 1s");
    assert_has(&refusal, &["waiting. Without us-3, ", "during its hold"]);

    let released = cluster.succeed("us-2", &format!("node release {victim}"));
    assert_has(&released, &["is released"]);
    let epoch = cluster.get("us-2", "topology")["epoch"].clone();
    await_replaced(&cluster, "us-2", victim).await;
    assert_eq!(file(&cluster), file_before);
    cluster.succeed("us-2", "topology status");
    assert_has(
        &cluster.succeed("us-2", "topology history"),
        &[&format!("put node {victim} out")],
    );

    // A script that has read the topology before the step gets no conflict.
    let edited = format!(
        "{}[[keyspace]]\nname = \"more\"\nmerge = \"lww\"\n",
        file_before.as_str().unwrap()
    );
    let change = json!({ "epoch": epoch.as_u64().unwrap().min(2), "text": edited, "by": "script" });
    cluster.post("us-2", "topology", &change).success();
    cluster.retry("us-2", "topology status").await;

    // All of that outlasts a restart, and the region survives its next failure.
    for node in ["us-2", "us-3", substitute] {
        cluster.succeed(node, &format!("node may-stop {node} --wait 1m"));
        cluster.stop(node).await;
        let other = if node == "us-2" { "us-3" } else { "us-2" };
        cluster
            .retry(other, &format!("put {node} 1 --keyspace locks"))
            .await;
        cluster.start(node);
        cluster.ready(node, 2).await;
    }
    assert_eq!(health(&cluster, substitute, victim)["out"], true);

    cluster.start(victim);
    await_back_in(&cluster, "us-2", victim).await;
    cluster.ready_all(&cluster.nodes()).await;
    cluster.succeed(victim, "get us-3 --keyspace locks");
    cluster.retry(victim, "verify").await;

    // A node that is out can be removed without force.
    cluster.kill(&[substitute]);
    await_replaced(&cluster, "us-2", substitute).await;
    cluster.write("next.toml", without(&edited, substitute));
    let applied = cluster.succeed("us-2", "topology apply next.toml");
    assert!(!applied.contains("copies"), "{applied}");
}
