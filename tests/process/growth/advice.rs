//! What `topology apply` says about keyspaces that cannot use new nodes, and a growth without a number.

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, assert_has, node_entry, topology, until, with_ports,
};

/// A cluster with so many nodes and a Redis keyspace. Its file `next.toml` has one more node.
async fn launch(nodes: usize) -> ProcessCluster {
    let text = with_ports(&topology("advice", &[("us", nodes)]), &["redis"]) + REDIS_KEYSPACE;
    let cluster = ProcessCluster::launch(&text).await;

    let entry = with_ports(&node_entry("us", nodes + 1), &["redis"]);
    let next = text.replacen("[[keyspace]]", &(entry + "[[keyspace]]"), 1);
    cluster.write("next.toml", next);
    cluster
}

/// Keeps the Redis keyspace busy until the plan for `next.toml` names it. Returns that plan.
async fn plan_under_load(cluster: &ProcessCluster) -> String {
    let keys = Vec::from_iter((0..250).map(|number| format!("key{number}")));
    let reads = vec![format!("EXISTS {}", keys.join(" ")); 100].join("|");
    let mut client = cluster.redis("us-1");

    let mut plan = String::new();
    until("the plan names the busy keyspace", async || {
        client.call(&reads);
        plan = cluster.succeed("us-1", "topology plan next.toml");
        plan.contains("sterna keyspace grow")
    })
    .await;
    plan
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_names_a_busy_keyspace_with_the_warnings_of_its_growth_although_a_node_is_down() {
    let mut cluster = launch(3).await;
    cluster.redis("us-1").ok("SET a 1|RENAME a b");
    let quiet = cluster.succeed("us-1", "topology plan next.toml");
    assert!(!quiet.contains("grow"), "{quiet}");

    cluster.kill(&["us-3"]);
    let plan = plan_under_load(&cluster).await;
    assert_has(
        &plan,
        &[
            "only 1 of the 4 nodes of us can lead it",
            "`sterna keyspace grow redis` takes it from 1 to 16 partitions",
            "That breaks most job queues",
            "would have failed with CROSSSLOT: RENAME",
        ],
    );
    assert!(!plan.contains("grow default"), "{plan}");

    until("the growth names the node that it needs", async || {
        let output = cluster.run("us-1", "keyspace grow redis --dry-run");
        String::from_utf8_lossy(&output.stderr).contains("cannot be reached: us-3")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_gives_its_advice_without_a_question_and_the_command_needs_no_number() {
    let mut cluster = launch(1).await;
    plan_under_load(&cluster).await;

    cluster.spawn("apply", cluster.command("us-1", "topology apply next.toml"));
    let advice = "`sterna keyspace grow redis` takes it from 1 to 8 partitions";
    cluster.wait_for_log("apply", advice).await;

    cluster.certify("next.toml", "certs");
    cluster.spawn("us-2", cluster.serve_with("us-2", "next.toml", "certs"));
    assert!(cluster.ended("apply").await.success());

    let grown = cluster.succeed("us-1", "keyspace grow redis --yes");
    assert_has(&grown, &["from 1 to 8 partitions", "done"]);

    let again = cluster.succeed("us-1", "keyspace grow redis --yes");
    assert_has(&again, &["nothing to change", "has 8 partitions"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_number_the_command_follows_the_growth_that_is_under_way() {
    let text = topology("follow", &[("us", 1), ("eu", 1)]);
    let cluster = ProcessCluster::launch(&text).await;

    let body = serde_json::json!({ "partitions": 8 });
    cluster
        .post("us-1", "keyspaces/default/growth", &body)
        .success();

    // The advice for this keyspace is one partition.
    cluster.succeed("us-1", "keyspace grow default");
    let keyspaces = cluster.get("us-1", "keyspaces");
    assert_eq!(keyspaces["keyspaces"][0]["partitions"], 8);
}
