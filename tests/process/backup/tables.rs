//! Restores bring tables back, and drop those that the backup lacks.

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use crate::harness::{
    ProcessCluster, TABLES_KEYSPACE, assert_has, call_head, table_declaration, topology, until,
};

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

#[tokio::test(flavor = "multi_thread")]
async fn only_the_parameter_drops_a_whole_table_in_a_region_that_was_added() {
    let text = topology("replicas", &[("us", 1), ("eu", 1)]) + TABLES_KEYSPACE;
    let cluster = ProcessCluster::launch(&text).await;
    let replicas_in_eu = |table| {
        let reply = cluster.call_tables("eu-1", "DescribeTable", &json!({"TableName": table}));
        reply.json()["Table"]["Replicas"].take()
    };

    let plain = "content-type: application/json";
    let unsigned_sdk = "content-type: application/x-amz-json-1.0";
    for (table, headers, is_kept) in [
        ("by_restore", plain, false),
        ("by_sdk", unsigned_sdk, true),
        ("by_plain_json", plain, true),
    ] {
        cluster.create_table("us-1", "tables", table).await;
        let updates = json!([{"Create": {"RegionName": "eu"}}]);
        let add = json!({"TableName": table, "ReplicaUpdates": updates});
        cluster.call_tables("us-1", "UpdateTable", &add).success();
        until("eu has a replica", async || {
            replicas_in_eu(table).is_array()
        })
        .await;

        let head = format!("{}\n{headers}", call_head("tables", "DeleteTable"));
        let name = json!({"TableName": table});
        let request = if is_kept {
            name.clone()
        } else {
            json!({"TableName": table, "SternaAllRegions": true})
        };
        cluster.http("eu-1", &head, &request.to_string()).success();

        let scan = cluster.call_tables("us-1", "Scan", &name);
        assert_eq!(scan.status == 200, is_kept, "{table}: {}", scan.json());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_no_longer_finds_a_table_still_backs_it_up_imports_and_restores() {
    let text = topology("hidden", &[("us", 1), ("eu", 1)]) + TABLES_KEYSPACE;
    let cluster = ProcessCluster::launch(&text).await;
    let orders = json!({"TableName": "orders"});
    let add = json!({"TableName": "orders", "ReplicaUpdates": [{"Create": {"RegionName": "eu"}}]});
    let in_eu = |operation, request: &Value| cluster.call_tables("eu-1", operation, request);
    let count_in_us = || cluster.call_tables("us-1", "Scan", &orders).json()["Count"].take();

    cluster.create_table("us-1", "tables", "orders").await;
    cluster.call_tables("us-1", "UpdateTable", &add).success();
    in_eu("DeleteTable", &orders).success();

    // This is what the waiter of an SDK asks.
    assert_has(
        &in_eu("DescribeTable", &orders).body,
        &["ResourceNotFoundException"],
    );
    assert_eq!(
        in_eu("ListTables", &json!({})).json()["TableNames"],
        json!([])
    );
    let created = in_eu("CreateTable", &table_declaration("orders"));
    assert_has(
        &created.body,
        &["ResourceInUseException", "still have it: us."],
    );

    let import = |id: &str| {
        let item = json!({"Item": {"id": {"S": id}}});
        cluster.write("items.json", item.to_string());
        cluster.succeed("eu-1", "import items.json -k tables --table orders");
    };
    import("saved");
    cluster.succeed("eu-1", "backup backups");
    import("later");
    until("us has both items", async || count_in_us() == 2).await;

    cluster.succeed("eu-1", "restore backups -k tables --replace");
    until("us has the saved item", async || count_in_us() == 1).await;
    assert_has(&in_eu("Scan", &orders).body, &["ResourceNotFoundException"]);

    // The region need not have heard of the change yet.
    cluster.call_tables("us-1", "UpdateTable", &add).success();
    assert_eq!(in_eu("Scan", &orders).json()["Count"], 1);
}
