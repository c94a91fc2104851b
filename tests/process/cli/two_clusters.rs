//! What an operator sees when nodes have the data of different clusters.

use serde_json::{Value, json};

use crate::harness::{ProcessCluster, assert_has, topology, until, without};

/// Founds a cluster of one node. Returns its id, as `sterna status` prints it.
async fn found_alone(cluster: &mut ProcessCluster, node: &str, text: &str) -> String {
    let file = format!("{node}.toml");
    cluster.write(&file, text);
    cluster.spawn(node, cluster.serve_with(node, &file, "certs"));
    cluster.ready(node, 0).await;
    cluster.succeed(node, "put city Boston");

    let mut id = None;
    until("the status has the id", async || {
        let status = cluster.succeed(node, "status");
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("cluster id: "));
        id = line.map(str::to_owned);
        id.is_some()
    })
    .await;
    id.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_tools_name_both_clusters_at_either_side() {
    let text = topology("shop", &[("us", 1), ("eu", 1)]);
    let mut cluster = ProcessCluster::new(&text);
    let us = found_alone(&mut cluster, "us-1", &without(&text, "eu")).await;
    let eu = found_alone(&mut cluster, "eu-1", &without(&text, "us")).await;
    cluster.succeed("us-1", "verify");
    let metrics = cluster.http("us-1", "GET /metrics", "").body;
    assert_has(&metrics, &["\nsterna_cluster_split 0"]);

    // The topology of us-1 goes on listing only itself.
    cluster.stop("eu-1").await;
    cluster.start("eu-1");

    for (node, id, other) in [("us-1", &us, "eu-1"), ("eu-1", &eu, "us-1")] {
        cluster.apart(node).await;
        let status = cluster.get(node, "status");
        assert_eq!(status["cluster_id"], *id);
        assert_eq!(status["split"][1]["nodes"], json!([other]));

        let printed = cluster.expect(1, node, "verify --wait 1ms");
        assert_has(
            &printed,
            &["NOT equal", &format!("{us}: us-1"), &format!("{eu}: eu-1")],
        );
        let printed = cluster.expect(1, node, "verify --wait 1ms --json");
        let report: Value = serde_json::from_str(&printed).unwrap();
        assert_eq!(report["split"].as_array().unwrap().len(), 2);

        let metrics = cluster.http(node, "GET /metrics", "").body;
        assert_has(&metrics, &["\nsterna_cluster_split 1"]);

        until("the console has the finding", async || {
            cluster.get(node, "cluster")["findings"][0]["kind"] == "cluster_split"
        })
        .await;
        let overview = cluster.get(node, "cluster");
        assert_eq!(overview["cluster_id"], *id);
        assert_eq!(overview["findings"][0]["nodes"], json!([other]));
        assert!(!overview.to_string().contains("its network"), "{overview}");

        let doctor = format!("doctor --dir . --node {node} --data data-{node}");
        let printed = cluster.expect(1, node, &doctor);
        assert_has(&printed, &[&us, &eu]);
        assert!(!printed.contains("apply"), "{printed}");
    }
}
