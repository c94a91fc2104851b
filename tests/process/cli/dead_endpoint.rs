//! The node in `STERNA_ENDPOINT` is down, and `STERNA_ENDPOINTS` lists others.

use std::process::Command;

use serde_json::Value;

use crate::harness::{ProcessCluster, assert_has, expect_exit, topology, until};

/// A command with the variables that `sterna init` writes.
fn as_administrator(cluster: &ProcessCluster, line: &str) -> Command {
    let entry = |node: String| {
        let (region, _) = node.split_once('-').unwrap();
        format!("{region}=http://{}", cluster.endpoint(&node))
    };
    let all = Vec::from_iter(cluster.nodes().into_iter().map(entry));

    let mut command = cluster.command("us-1", line);
    command.env("STERNA_ENDPOINTS", all.join(","));
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_stands_in_unless_the_user_has_named_one() {
    let mut cluster = ProcessCluster::launch(&topology("dead", &[("us", 3)])).await;
    cluster.retry("us-1", "put k v").await;
    cluster.stop("us-1").await;
    cluster.retry("us-2", "put k w").await;
    let run = |code, line: &str| expect_exit(code, &mut as_administrator(&cluster, line));

    assert_has(&run(0, "get k"), &["w", "from STERNA_ENDPOINTS"]);
    let listed = run(0, "node list");
    assert_has(&listed, &["us-3"]);
    let is_note = |line: &str| line.starts_with("note: cannot reach");
    assert!(listed.lines().any(is_note), "{listed}");
    assert_has(
        &run(0, "node list --log-format json"),
        &[r#""level":"INFO","target":"sterna","message":"note: cannot reach"#],
    );

    // The same node, written in other ways.
    let first = cluster.endpoint("us-1");
    for spelling in [format!("http://{first}/"), first] {
        let mut command = as_administrator(&cluster, "get k");
        let printed = expect_exit(0, command.env("STERNA_ENDPOINT", spelling));
        assert_has(&printed, &["from STERNA_ENDPOINTS"]);
    }

    let mut mistyped = cluster.command("us-2", "get k");
    let refused = expect_exit(2, mistyped.env("STERNA_ENDPOINTS", "us=htp://typo:7101"));
    assert_has(&refused, &["htp://typo:7101"]);

    // These are about the first node itself.
    assert_has(&run(1, "status"), &["seen from us-2"]);
    assert_has(&run(2, "scrub"), &["nothing listens"]);

    let dead = format!("--endpoint http://{}", cluster.endpoint("us-1"));
    for line in [format!("get k {dead}"), format!("node {dead} list")] {
        let refused = run(2, &line);
        assert_has(&refused, &["nothing listens"]);
        assert!(!refused.contains("sterna dev"), "{refused}");
    }

    let watch = as_administrator(&cluster, "watch");
    cluster.spawn("watch", watch);
    until("the watch shows a write", async || {
        cluster.run("us-2", "put watched v");
        cluster.log("watch").contains("watched")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_commands_stay_in_their_region_and_a_follower_elsewhere_raises_no_alarm() {
    let text = topology("away", &[("us", 1), ("eu", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster
        .retry("us-1", "put k v --consistency all_regions")
        .await;
    let overview = |cluster: &ProcessCluster| cluster.get("eu-1", "cluster");
    until("the cluster has an id", async || {
        overview(&cluster)["cluster_id"].is_string()
    })
    .await;
    assert_eq!(
        overview(&cluster)["last_backup"]["complete_at_ms"],
        Value::Null
    );
    cluster.kill(&["us-1"]);

    expect_exit(2, &mut as_administrator(&cluster, "put k w"));
    until("status warns of the dead region", async || {
        let status = cluster.succeed("eu-1", "status");
        status.contains("warning: Region us is down or cut off.")
    })
    .await;
    assert_has(
        &cluster.succeed("eu-1", "node list"),
        &["warning: No node of region us answers"],
    );

    let follow = as_administrator(&cluster, "backup backups --follow");
    cluster.spawn("follow", follow);
    cluster.wait_for_log("follow", "following").await;

    let failed = |op: &str| {
        let name = format!("sterna_request_seconds_count{{op=\"{op}\",outcome=\"unavailable\"}}");
        cluster.metric("eu-1", &name)
    };
    until("polls of the feed fail", async || failed("feed") >= 10.0).await;
    assert!(failed("list") < 1.0);
    assert!(!overview(&cluster).to_string().contains("requests_fail"));
}
