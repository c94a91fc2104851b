//! A table reports encryption and point-in-time recovery only while they exist.

use serde_json::{Value, json};

use crate::harness::{
    ProcessCluster, TABLES_KEYSPACE, assert_has, table_declaration, topology, until,
};

const NODE: &str = "us-1";
const TABLE: &str = "orders";

fn with_tables(regions: &[(&str, usize)]) -> String {
    topology("declared", regions) + TABLES_KEYSPACE
}

/// Launches a cluster with one table, and waits until it accepts changes of the topology and reports of backups.
async fn launch(text: &str) -> ProcessCluster {
    let cluster = ProcessCluster::launch(text).await;
    cluster.create_table(NODE, "tables", TABLE).await;

    for node in cluster.nodes() {
        let has_id = async || cluster.get(&node, "cluster")["cluster_id"].is_string();
        until("the cluster has an id", has_id).await;
    }
    cluster
}

/// Returns the status and the body of the response.
fn declare_encryption(cluster: &ProcessCluster) -> (u16, String) {
    let request = json!({"TableName": TABLE, "SSESpecification": {"Enabled": true}});
    let response = cluster.call_tables(NODE, "UpdateTable", &request);
    (response.status, response.body)
}

/// Returns the status and the body of the response.
fn declare_recovery(cluster: &ProcessCluster) -> (u16, String) {
    let specification = json!({"PointInTimeRecoveryEnabled": true});
    let request = json!({"TableName": TABLE, "PointInTimeRecoverySpecification": specification});
    let response = cluster.call_tables(NODE, "UpdateContinuousBackups", &request);
    (response.status, response.body)
}

fn encryption(cluster: &ProcessCluster) -> Value {
    let response = cluster.call_tables(NODE, "DescribeTable", &json!({"TableName": TABLE}));
    response.success().json()["Table"]["SSEDescription"]["Status"].clone()
}

/// `null` if the call fails.
fn recovery(cluster: &ProcessCluster, node: &str) -> Value {
    let request = json!({"TableName": TABLE});
    let response = cluster.call_tables(node, "DescribeContinuousBackups", &request);

    let backups = &response.json()["ContinuousBackupsDescription"];
    backups["PointInTimeRecoveryDescription"]["PointInTimeRecoveryStatus"].clone()
}

/// Does what a follower does after it has saved a segment.
fn report_segment(cluster: &ProcessCluster, keyspace: &str, age_ms: u64) {
    let report = json!({"follows": [keyspace], "age_ms": age_ms});
    let response = cluster.http(NODE, "POST /v1/cluster/backup", &report.to_string());
    assert_eq!(response.status, 204, "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn encryption_needs_encrypted_volumes_and_a_restored_declaration_does_not_pretend() {
    let text = with_tables(&[("us", 1)]);
    let cluster = launch(&text).await;

    let mut declaration = table_declaration("secrets");
    declaration["SSESpecification"] = json!({"Enabled": true});
    let created = cluster.call_tables(NODE, "CreateTable", &declaration);
    for (status, body) in [(created.status, created.body), declare_encryption(&cluster)] {
        assert_eq!(status, 400, "{body}");
        assert_has(&body, &["encrypted_volumes = true"]);
    }

    cluster.write(
        "encrypted.toml",
        format!("encrypted_volumes = true\n{text}"),
    );
    cluster.retry(NODE, "topology apply encrypted.toml").await;
    assert_eq!(declare_encryption(&cluster).0, 200);
    assert_eq!(encryption(&cluster), "ENABLED");
    cluster.succeed(NODE, "backup backups");

    let text = with_tables(&[("us", 1)]);
    let plain = ProcessCluster::launch(&text).await;
    let backups = cluster.path("backups");
    plain.succeed(NODE, &format!("restore {}", backups.display()));

    let put = json!({"TableName": TABLE, "Item": {"id": {"S": "1"}}});
    plain.call_tables(NODE, "PutItem", &put).success();
    assert_eq!(encryption(&plain), Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_needs_a_follower_of_its_keyspace_and_all_regions_learn_of_it() {
    let mut cluster = launch(&with_tables(&[("us", 1), ("eu", 1)])).await;

    assert_eq!(declare_recovery(&cluster).0, 400);

    // None of these is a follower of the keyspace that still runs.
    cluster.succeed(NODE, "backup once");
    report_segment(&cluster, "default", 0);
    report_segment(&cluster, "tables", 151_000);

    let (status, body) = declare_recovery(&cluster);
    assert_eq!(status, 400, "{body}");
    assert_has(&body, &["--follow", "`tables`"]);

    cluster.spawn("follow", cluster.command(NODE, "backup backups --follow"));
    until("the declaration is accepted", async || {
        declare_recovery(&cluster).0 == 200
    })
    .await;

    for node in cluster.nodes() {
        until(&node, async || recovery(&cluster, &node) == "ENABLED").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_ends_when_its_follower_is_silent() {
    let cluster = launch(&with_tables(&[("us", 1)])).await;

    // This leaves ten seconds until the limit.
    report_segment(&cluster, "tables", 140_000);
    assert_eq!(declare_recovery(&cluster).0, 200);
    until("the follower counts as gone", async || {
        recovery(&cluster, NODE) == "DISABLED"
    })
    .await;

    // The declaration has stayed.
    report_segment(&cluster, "tables", 0);
    assert_eq!(recovery(&cluster, NODE), "ENABLED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_development_cluster_accepts_both() {
    let cluster = ProcessCluster::launch_dev(&with_tables(&[("us", 1)])).await;
    cluster.create_table(NODE, "tables", TABLE).await;

    assert_eq!(declare_encryption(&cluster).0, 200);
    assert_eq!(declare_recovery(&cluster).0, 200);

    assert_eq!(encryption(&cluster), "ENABLED");
    assert_eq!(recovery(&cluster, NODE), "ENABLED");
}
