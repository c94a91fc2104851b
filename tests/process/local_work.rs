//! Local work needs no other region, and does not wait behind requests that do. In all tests `eu` loses `us`, the home.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::{
    HttpClient, ProcessCluster, REDIS_KEYSPACE, TABLES_KEYSPACE, assert_has, call_head,
    table_declaration, text_of, topology_with, until, with_ports,
};

const MIB: f64 = 1_048_576.0;

async fn launch(limits: &str, keyspaces: &str) -> ProcessCluster {
    let text = topology_with("local", &[("us", 1), ("eu", 1)], limits, keyspaces);
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

fn strong(name: &str, merge: &str) -> String {
    format!(
        "[[keyspace]]\nname = \"{name}\"\nmerge = \"{merge}\"\nstrong = true\nregions = [\"us\", \"eu\"]\nreplication = 1\n"
    )
}

/// Sends a request on several connections, and keeps them open.
fn begin_many(cluster: &ProcessCluster, count: usize, head: &str, body: &str) -> Vec<HttpClient> {
    let begin = |_| {
        let mut client = HttpClient::connect(&cluster.endpoint("eu-1")).unwrap();
        client.begin(head, body).unwrap();
        client
    };
    (0..count).map(begin).collect()
}

async fn await_bytes_in_flight(cluster: &ProcessCluster, mib: f64) {
    until("the requests hold their memory", async || {
        cluster.metric("eu-1", "sterna_bytes_in_flight") >= mib * MIB
    })
    .await;
}

/// Checks that the node is ready, and takes writes of this size by HTTP and Redis.
fn assert_serves(cluster: &ProcessCluster, bytes: usize) {
    let value = "v".repeat(bytes);
    cluster
        .http("eu-1", "PUT /v1/kv/default/local", &value)
        .success();
    cluster.http("eu-1", "GET /v1/keys/default", "").success();
    let reply = cluster
        .redis("eu-1")
        .call_with("SET local $", value.as_bytes());
    assert_eq!(text_of(&reply), "OK");
    cluster.http("eu-1", "GET /readyz", "").success();
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_strong_tables_do_not_throttle_an_ordinary_one() {
    let keyspaces = strong("locks", "tables") + &strong("leases", "tables") + TABLES_KEYSPACE;
    let cluster = launch("", &keyspaces).await;
    for keyspace in ["locks", "leases", "tables"] {
        cluster.create_table("eu-1", keyspace, "orders").await;
    }
    cluster.link("cut us eu");

    let keys = Vec::from_iter((0..50).map(|id| json!({"id": {"S": id.to_string()}})));
    let batch = json!({"RequestItems": {"orders": {"Keys": keys}}});
    let _waiting = ["locks", "leases"].map(|keyspace| {
        begin_many(
            &cluster,
            32,
            &call_head(keyspace, "BatchGetItem"),
            &batch.to_string(),
        )
    });

    until("strong reads are throttled", async || {
        cluster
            .call_tables("eu-1", "BatchGetItem", &batch)
            .success();
        cluster
            .http("eu-1", "GET /metrics", "")
            .body
            .contains("ThrottlingException")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_sessions_leave_memory_for_their_own_keyspace() {
    let cluster = launch("", REDIS_KEYSPACE).await;
    cluster.link("cut us eu");
    let written = cluster.http("us-1", "PUT /v1/kv/default/a", "1").success();
    let token = written.header("sterna-session").unwrap();

    // Each listing reserves a page of 4 MiB.
    let head = format!("GET /v1/keys/default\nsterna-session: {token}\nsterna-wait: 60s");
    let _waiting = begin_many(&cluster, 64, &head, "");
    await_bytes_in_flight(&cluster, 256.0).await;

    assert_eq!(cluster.http("eu-1", &head, "").status, 429);
    assert_serves(&cluster, 100_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_clients_that_wait_for_a_region_leave_memory_for_others() {
    let cluster = launch("", REDIS_KEYSPACE).await;
    cluster.link("cut us eu");

    cluster.redis("eu-1").ok("SET a 1");

    // The value is too large to be stored, which saves time. Like any other, it stays in the connection's buffer.
    let value = "v".repeat((8 << 20) - 1000);
    let pipeline = format!("*3|$3|SET|$1|a|${}|{value}|STERNA.WAIT 0", value.len());
    let mut waiting = Vec::new();
    until("the clients hold their memory", async || {
        let mut client = cluster.redis("eu-1");
        client.send(&pipeline).unwrap();
        client.receive();
        waiting.push(client);
        cluster.metric("eu-1", "sterna_bytes_in_flight") > 255.0 * MIB
    })
    .await;

    assert_serves(&cluster, 100_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_all_regions_leave_room_for_other_requests() {
    let cluster = launch("requests_max = 16\n", REDIS_KEYSPACE).await;
    cluster.link("cut us eu");

    let head = "GET /v1/kv/default/a\nsterna-consistency: all_regions\nsterna-timeout: ";
    let mut waiting = Vec::new();
    until("the limit is reached", async || {
        waiting.extend(begin_many(&cluster, 16, &format!("{head}60s"), ""));
        cluster.http("eu-1", &format!("{head}10ms"), "").status == 429
    })
    .await;

    assert_serves(&cluster, 1);
}

fn time_to_live(is_enabled: bool) -> Value {
    json!({"TableName": "orders", "TimeToLiveSpecification": {"Enabled": is_enabled, "AttributeName": "ends"}})
}

/// Makes the calls of an application that starts, and whose table exists.
fn start_application(cluster: &ProcessCluster) {
    let created = cluster.call_tables("eu-1", "CreateTable", &table_declaration("orders"));
    assert_has(&created.body, &["ResourceInUseException"]);

    let arn = "arn:aws:dynamodb:eu:0:table/orders";
    for (operation, body) in [
        ("UpdateTimeToLive", time_to_live(true)),
        (
            "UpdateTable",
            json!({"TableName": "orders", "BillingMode": "PAY_PER_REQUEST"}),
        ),
        (
            "TagResource",
            json!({"ResourceArn": arn, "Tags": [{"Key": "team", "Value": "shop"}]}),
        ),
        (
            "UntagResource",
            json!({"ResourceArn": arn, "TagKeys": ["old"]}),
        ),
        ("ListTagsOfResource", json!({"ResourceArn": arn})),
        ("DescribeTable", json!({"TableName": "orders"})),
        ("DescribeTimeToLive", json!({"TableName": "orders"})),
        ("ListTables", json!({})),
    ] {
        cluster.call_tables("eu-1", operation, &body).success();
    }

    let mut redis = cluster.redis("eu-1");
    redis.ok("CONFIG SET notify-keyspace-events Egx|SCRIPT LOAD return|CLIENT SETNAME shop|INFO");
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_an_application_starts_without_the_home() {
    let mut cluster = launch("", &format!("{TABLES_KEYSPACE}{REDIS_KEYSPACE}")).await;
    let orders = json!({"TableName": "orders"});

    // A healthy home decides, whatever `eu` has heard of it.
    cluster.create_table("eu-1", "tables", "orders").await;
    for (node, operation, body) in [
        ("us-1", "DeleteTable", &orders),
        ("eu-1", "CreateTable", &table_declaration("orders")),
        ("us-1", "UpdateTimeToLive", &time_to_live(true)),
        ("eu-1", "UpdateTimeToLive", &time_to_live(false)),
    ] {
        cluster.call_tables(node, operation, body).success();
    }
    assert_has(
        &cluster
            .call_tables("us-1", "DescribeTimeToLive", &orders)
            .body,
        &["DISABLED"],
    );
    start_application(&cluster);

    // The first call comes before the node has noticed the loss.
    cluster.kill(&["us-1"]);
    start_application(&cluster);

    let began = Instant::now();
    start_application(&cluster);
    let unknown = cluster.call_tables("eu-1", "Scan", &json!({"TableName": "unknown"}));
    assert_eq!(unknown.status, 503);
    assert!(
        began.elapsed() < Duration::from_secs(4),
        "a call has waited for the home"
    );

    let cluster = &cluster;
    std::thread::scope(|scope| {
        for (operation, change) in [
            ("UpdateTimeToLive", time_to_live(false)),
            ("CreateTable", table_declaration("new")),
        ] {
            scope.spawn(move || {
                assert_eq!(cluster.call_tables("eu-1", operation, &change).status, 503);
            });
        }
    });
}
