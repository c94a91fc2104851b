//! In each protocol, a write reaches another region.

use serde_json::json;

use crate::harness::until;
use crate::{await_replies, launch};

#[tokio::test]
async fn an_http_value_and_its_deletion_reach_another_region() {
    let cluster = launch(&["us", "eu"]).await;
    let read = |node| cluster.http(node, "GET /v1/kv/default/greeting", "");

    cluster.succeed("us-1", "put greeting hello");
    assert_eq!(read("us-1").body, "hello");
    until("eu has it", async || read("eu-1").body == "hello").await;

    let deleted = cluster.http("eu-1", "DELETE /v1/kv/default/greeting", "");
    deleted.success();
    until("us lacks it", async || read("us-1").status == 404).await;
}

#[tokio::test]
async fn a_redis_transaction_and_a_script_reach_another_region() {
    let cluster = launch(&["us", "eu"]).await;

    let mut us = cluster.redis("us-1");
    us.ok("MULTI|HSET user name Ada|RPUSH jobs a b|EXEC");
    us.script("redis.call('ZADD', 'ranks', 7, redis.call('HGET', 'user', 'name'))");

    let reads = "HGET user name|LRANGE jobs 0 -1|ZSCORE ranks Ada";
    await_replies(&cluster, "eu-1", reads, "Ada|a b|7").await;
}

#[tokio::test]
async fn a_dynamodb_table_and_its_item_reach_another_region() {
    let cluster = launch(&["us", "eu"]).await;
    cluster.create_table("us-1", "tables", "orders").await;

    let item = json!({"id": {"S": "first"}, "total": {"N": "42"}});
    let put = json!({"TableName": "orders", "Item": item});
    cluster.call_tables("us-1", "PutItem", &put).success();

    let get = json!({"TableName": "orders", "Key": {"id": {"S": "first"}}});
    until("eu has the item", async || {
        cluster.call_tables("eu-1", "GetItem", &get).json()["Item"] == item
    })
    .await;
}
