//! A node with an empty disk never denies the tokens, keyspaces and data of the cluster that it joins.

use serde_json::json;

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, assert_has, topology_with, until, with_ports, without,
};

const LATE_KEYSPACE: &str = "[[keyspace]]\nname = \"late\"\nmerge = \"redis\"\nreplication = 1\n";

fn two_regions(name: &str) -> String {
    let keyspace = format!("{REDIS_KEYSPACE}replication = 1\n");
    with_ports(
        &topology_with(name, &[("us", 1), ("eu", 1)], "", &keyspace),
        &["redis"],
    )
}

async fn start_eu(cluster: &mut ProcessCluster) {
    cluster.start("eu-1");
    let client = cluster.client("eu-1");
    until("eu-1 listens", async || client.status().await.is_ok()).await;
}

/// Until `eu-1` is ready, it may ask clients to try again. All other answers to these logins and reads must be right.
async fn check_until_ready(cluster: &ProcessCluster, logins: &[&str], keyspaces: &[&str]) {
    until("eu-1 is ready", async || {
        let is_ready = cluster.http("eu-1", "GET /readyz", "").status == 200;
        for login in logins {
            let reply = cluster.redis("eu-1").call_brief(&format!("AUTH {login}"));
            assert!(reply == "OK" || reply == "LOADING" && !is_ready, "{reply}");
        }
        let mut has_data = true;
        for keyspace in keyspaces {
            let status = cluster
                .http("eu-1", &format!("GET /v1/kv/{keyspace}/k"), "")
                .status;
            assert!([200, 503].contains(&status), "{keyspace}: {status}");
            has_data &= status == 200;
        }
        is_ready && has_data
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_of_a_region_denies_nothing_on_a_new_disk() {
    let text = two_regions("new-disk");
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.write("next.toml", text + LATE_KEYSPACE);
    cluster.succeed("us-1", "topology apply next.toml --yes");
    let token = cluster.token("--name app --read --keyspace late");
    cluster.retry("us-1", "put k v --keyspace late").await;
    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");
    start_eu(&mut cluster).await;
    check_until_ready(&cluster, &[&token, "late any"], &["late"]).await;
    // Once the region has its data, it needs no other region to restart.
    cluster.kill(&["us-1", "eu-1"]);
    start_eu(&mut cluster).await;
    check_until_ready(&cluster, &[&token], &["late"]).await;
    let reply = cluster.redis("eu-1").call_brief("AUTH sterna.app.wrong");
    assert_eq!(reply, "WRONGPASS");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_region_serves_nobody_before_the_topology_lists_it() {
    let text = two_regions("unlisted");
    let mut cluster = ProcessCluster::launch(&without(&text, "eu")).await;
    let token = cluster.token("--name app --read --keyspace redis");
    cluster.succeed("us-1", "put k v");
    cluster.set_topology(&text);
    cluster.certify("topology.toml", "certs");

    // Without the flag, the node would wait for us-1 in any case.
    cluster.start_empty("eu-1");
    until("the empty partitions have leaders", async || {
        let status = cluster.client("eu-1").status().await;
        status.is_ok_and(|it| it.available == it.partitions)
    })
    .await;
    for line in ["get k", "put k other"] {
        assert_has(
            &cluster.expect(2, "eu-1", line),
            &["topology apply", "[unavailable]"],
        );
    }
    assert_eq!(
        cluster.redis("eu-1").call_brief(&format!("AUTH {token}")),
        "LOADING"
    );
    let change = json!({"epoch": 1, "by": "ada", "text": text});
    cluster.post("us-1", "topology", &change).success();
    check_until_ready(&cluster, &[&token], &["default"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_began_alone_waits_for_the_data_when_it_finds_the_cluster() {
    let mut cluster = ProcessCluster::launch(&two_regions("alone")).await;
    cluster.succeed("us-1", "put k v");
    let version = cluster.cluster_version("us-1").await;
    cluster.kill(&["us-1", "eu-1"]);
    cluster.wipe("eu-1");
    cluster.begin_alone(&["eu-1"]).await;
    let is_absent = async || cluster.http("eu-1", "GET /v1/kv/default/k", "").status == 404;
    until("eu-1 takes the cluster for new", is_absent).await;
    cluster.start("us-1");
    until("eu-1 finds the cluster", async || {
        cluster.cluster_version("eu-1").await == version
    })
    .await;
    check_until_ready(&cluster, &[], &["default"]).await;
}
