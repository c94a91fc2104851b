//! A table is dropped, created again, and restored.

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use crate::harness::{ProcessCluster, assert_has, topology, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_table_comes_back_with_its_index_and_expiry() {
    let keyspace = "[[keyspace]]\nname = \"tables\"\nmerge = \"tables\"\npartitions = 2\n";
    let cluster =
        ProcessCluster::launch(&(topology("tables", &[("us", 1), ("eu", 1)]) + keyspace)).await;
    let client = cluster.client("us-1");
    let call = async |operation: &str, mut request: Value| {
        request["TableName"] = "orders".into();
        client
            .call_dynamodb("tables", operation, &request)
            .await
            .unwrap()
    };
    let key = |name| json!([{"AttributeName": name, "KeyType": "HASH"}]);
    let text = |name| json!({"AttributeName": name, "AttributeType": "S"});
    let index = json!({"IndexName": "by_city", "KeySchema": key("city"), "Projection": {"ProjectionType": "ALL"}});
    call(
        "CreateTable",
        json!({"KeySchema": key("id"), "AttributeDefinitions": [text("id"), text("city")],
        "GlobalSecondaryIndexes": [index], "BillingMode": "PAY_PER_REQUEST"}),
    )
    .await;
    call(
        "UpdateTimeToLive",
        json!({"TimeToLiveSpecification": {"AttributeName": "until", "Enabled": true}}),
    )
    .await;
    let kept = json!({"id": {"S": "kept"}, "city": {"S": "Porto"}});
    call("PutItem", json!({"Item": kept})).await;
    let soon = (UNIX_EPOCH.elapsed().unwrap().as_secs() + 2).to_string();
    call(
        "PutItem",
        json!({"Item": {"id": {"S": "expiring"}, "city": {"S": "Porto"}, "until": {"N": soon}}}),
    )
    .await;
    cluster.succeed("eu-1", "backup backups");
    cluster.succeed("eu-1", "backup verify backups");

    call("DeleteTable", json!({})).await;
    cluster.succeed("eu-1", "restore backups -k tables");
    call("DeleteTable", json!({})).await;
    call("CreateTable", json!({"KeySchema": key("city"), "AttributeDefinitions": [text("city")], "BillingMode": "PAY_PER_REQUEST"})).await;
    call("PutItem", json!({"Item": {"city": {"S": "Faro"}}})).await;
    let restore = "restore backups -k tables --key orders";
    assert_has(
        &cluster.succeed("eu-1", restore),
        &["whose `until` has passed"],
    );
    let is_restored =
        async || call("Scan", json!({"IndexName": "by_city"})).await["Items"] == json!([kept]);
    until("the item has expired", &is_restored).await;
}
