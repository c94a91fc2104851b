//! Streams and conflicts of tables on real nodes.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::{
    ProcessCluster, TABLES_KEYSPACE, assert_has, call_head, printed_by, topology, until,
};

/// Makes a call for the table `orders`, again while the node is unavailable.
async fn call(cluster: &ProcessCluster, node: &str, operation: &str, mut body: Value) -> Value {
    body["TableName"] = json!("orders");
    let mut reply = String::new();
    until(operation, async || {
        let response = cluster.call_tables(node, operation, &body);
        assert!(response.status != 400, "{operation}: {}", response.body);
        reply = response.body;
        response.status == 200
    })
    .await;
    reply.parse().unwrap()
}

/// Gives this value to an item for each character.
async fn put(cluster: &ProcessCluster, node: &str, ids: &str, value: &str) {
    for id in ids.chars() {
        call(
            cluster,
            node,
            "PutItem",
            json!({"Item": {"id": {"S": id}, "v": {"S": value}}}),
        )
        .await;
    }
}

/// Creates the table, and returns the ARN of its stream.
async fn create(cluster: &ProcessCluster) -> Value {
    cluster.create_table("us-1", "tables", "orders").await;
    let stream =
        json!({"StreamSpecification": {"StreamEnabled": true, "StreamViewType": "NEW_IMAGE"}});
    call(cluster, "us-1", "UpdateTable", stream).await["TableDescription"]["LatestStreamArn"].take()
}

/// Keeps its iterators, and notes all values that each item has had.
#[derive(Default)]
struct Reader {
    /// Null for a finished shard.
    iterators: BTreeMap<String, Value>,
    histories: BTreeMap<String, String>,
}

impl Reader {
    /// Reads on, and returns the histories as in `a12 b1`.
    async fn read(&mut self, cluster: &ProcessCluster, node: &str, arn: &Value) -> String {
        let stream = call(cluster, node, "DescribeStream", json!({"StreamArn": arn})).await;
        for shard in stream["StreamDescription"]["Shards"].as_array().unwrap() {
            assert!(
                shard["ParentShardId"]
                    .as_str()
                    .is_none_or(|it| self.iterators[it].is_null())
            );
            let start = json!({"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"});
            let start =
                call(cluster, node, "GetShardIterator", start).await["ShardIterator"].take();
            let iterator = self
                .iterators
                .entry(shard["ShardId"].as_str().unwrap().to_owned())
                .or_insert(start);
            if iterator.is_null() {
                continue;
            }

            let page = call(
                cluster,
                node,
                "GetRecords",
                json!({"ShardIterator": iterator}),
            )
            .await;
            *iterator = page["NextShardIterator"].clone();
            for record in page["Records"].as_array().unwrap() {
                let text = |name| record["dynamodb"]["NewImage"][name]["S"].as_str().unwrap();
                *self.histories.entry(text("id").to_owned()).or_default() += text("v");
            }
        }
        Vec::from_iter(
            self.histories
                .iter()
                .map(|(id, values)| format!("{id}{values}")),
        )
        .join(" ")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_goes_on_after_new_leaders_two_growths_and_a_restart() {
    let mut cluster =
        ProcessCluster::launch(&(topology("streams", &[("us", 3)]) + TABLES_KEYSPACE)).await;
    let arn = create(&cluster).await;
    let mut reader = Reader::default();

    for (dead, alive, value) in [
        ("us-1", "us-2", "1"),
        ("us-2", "us-3", "2"),
        ("us-3", "us-1", "3"),
    ] {
        put(&cluster, dead, "abcd", value).await;
        cluster.kill(&[dead]);
        assert!(reader.read(&cluster, alive, &arn).await.ends_with(value));
        cluster.rejoin(&[dead]).await;
    }

    for (count, value) in [(2, "4"), (4, "5")] {
        put(&cluster, "us-1", "abcd", value).await;
        cluster
            .retry(
                "us-1",
                &format!("keyspace grow tables --partitions {count} --yes"),
            )
            .await;
    }
    put(&cluster, "us-1", "abcd", "6").await;

    let nodes = cluster.nodes();
    cluster.kill(&nodes);
    cluster.rejoin(&nodes).await;
    for mut reader in [reader, Reader::default()] {
        assert_eq!(
            reader.read(&cluster, "us-2", &arn).await,
            "a123456 b123456 c123456 d123456"
        );
        assert_eq!(reader.iterators.len(), 1 + 2 + 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_region_streams_what_it_has_shown_and_all_list_the_item_that_lost() {
    let mut cluster = ProcessCluster::launch_dev(
        &(topology("streams", &[("us", 1), ("eu", 1)]) + TABLES_KEYSPACE),
    )
    .await;
    cluster.succeed("us-1", "keyspace set tables --keep-conflicts 1h");
    let arn = create(&cluster).await;
    cluster.retry("us-1", "verify").await;

    cluster.succeed("us-1", "link cut eu");
    put(&cluster, "us-1", "ab", "1").await;
    put(&cluster, "eu-1", "a", "2").await;
    cluster.succeed("us-1", "link heal");

    let mut us = Reader::default();
    let mut eu = Reader::default();
    until("us has both values", async || {
        us.read(&cluster, "us-1", &arn).await == "a12 b1"
    })
    .await;
    until("eu has only the winner", async || {
        eu.read(&cluster, "eu-1", &arn).await == "a2 b1"
    })
    .await;
    let moved = cluster.call_tables(
        "eu-1",
        "GetRecords",
        &json!({"ShardIterator": us.iterators.values().next()}),
    );
    assert_has(&moved.body, &["ValidationException", "another region"]);

    cluster
        .retry("us-1", "keyspace grow tables --partitions 2 --yes")
        .await;
    cluster.kill(&["dev"]);
    cluster.start_dev();
    cluster.ready_all(&cluster.nodes()).await;
    cluster.retry("us-1", "verify").await;

    let lost = cluster.get("eu-1", "conflicts/tables?prefix=orders%00")["conflicts"].take();
    assert_eq!(lost.as_array().unwrap().len(), 1);
    assert_eq!(lost[0]["value"], r#"{"id":{"S":"a"},"v":{"S":"1"}}"#);
    assert_has(&cluster.succeed("eu-1", "conflicts tables"), &["orders/a"]);
    let exported = cluster.succeed("eu-1", "export - --all --keyspace tables");
    assert_eq!(exported.matches("partition_key").count(), 2);

    cluster.succeed("eu-1", "conflicts tables --replay orders/a --yes");
    assert_eq!(eu.read(&cluster, "eu-1", &arn).await, "a21 b1");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_conflicts_of_several_partitions_come_in_pages() {
    let keyspace = format!("{TABLES_KEYSPACE}partitions = 4\nconflicts_kept_s = 600\n");
    let cluster =
        ProcessCluster::launch_dev(&(topology("streams", &[("us", 1), ("eu", 1)]) + &keyspace))
            .await;
    create(&cluster).await;
    cluster.retry("us-1", "verify").await;

    cluster.succeed("us-1", "link cut eu");
    put(&cluster, "us-1", "abcdefghi/", "1").await;
    put(&cluster, "eu-1", "abcdefghi/", "2").await;
    cluster.succeed("us-1", "link heal");
    cluster.retry("us-1", "verify").await;

    let mut keys = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(parameter) = cursor {
        let page = cluster.get("us-1", &format!("conflicts/tables?limit=1{parameter}"));
        keys.extend(
            page["conflicts"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["key"].clone()),
        );
        cursor = page["next"].as_str().map(|it| format!("&cursor={it}"));
    }
    assert_eq!(keys.len(), 10);
    assert!(keys.contains(&json!("orders/%2F")));
}

/// The records in the only shard of a region, for a client that spells the region like its node.
async fn records(cluster: &ProcessCluster, node: &str, arn: &Value) -> Vec<Value> {
    let stream = call(cluster, node, "DescribeStream", json!({"StreamArn": arn})).await;
    let shard = &stream["StreamDescription"]["Shards"][0]["ShardId"];
    let start = json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
    let iterator = call(cluster, node, "GetShardIterator", start).await;

    let head = call_head("tables", "GetRecords")
        + &format!(
            "\nauthorization: AWS4-HMAC-SHA256 Credential=any/20270101/{node}/dynamodb/aws4_request, Signature=0"
        );
    let mut page = Value::Null;
    until("the records are read", async || {
        page = cluster
            .http(node, &head, &iterator.to_string())
            .body
            .parse()
            .unwrap();
        page["Records"].is_array()
    })
    .await;
    page["Records"].as_array().unwrap().clone()
}

/// The recipe of `docs/table-streams.md`.
#[tokio::test(flavor = "multi_thread")]
async fn readers_of_their_own_region_handle_each_change_once_and_times_never_fall() {
    let text = topology("once", &[("us", 1), ("eu", 1)]) + TABLES_KEYSPACE;
    let cluster = ProcessCluster::launch_dev(&text).await;
    let arn = create(&cluster).await;
    cluster.retry("us-1", "verify").await;

    let mut written = Vec::new();
    let mut write = async |node, id: &str, is_deleted| {
        let item =
            json!({"id": {"S": id}, "written_in": {"S": node}, "deleted": {"BOOL": is_deleted}});
        call(&cluster, node, "PutItem", json!({"Item": item})).await;
        written.push(item);
    };

    cluster.succeed("us-1", "link cut eu");
    write("eu-1", "stays", false).await;
    let first_at = Instant::now();
    for id in (0..100).map(|it| it.to_string()) {
        write("eu-1", &id, false).await;
        write("eu-1", &id, true).await;
        call(
            &cluster,
            "eu-1",
            "DeleteItem",
            json!({"Key": {"id": {"S": id}}}),
        )
        .await;
    }

    // Records have their times in seconds.
    until("a later second", async || first_at.elapsed().as_secs() > 0).await;
    write("us-1", "later", false).await;
    cluster.succeed("us-1", "link heal");
    cluster.retry("us-1", "verify").await;

    let mut handled = Vec::new();
    for node in ["eu-1", "us-1"] {
        let records = records(&cluster, node, &arn).await;
        assert!(records.len() > 1);
        assert!(records.is_sorted_by_key(|it| {
            it["dynamodb"]["ApproximateCreationDateTime"]
                .as_u64()
                .unwrap()
        }));
        assert_eq!(records[0]["awsRegion"], node);

        let images = records.iter().map(|it| it["dynamodb"]["NewImage"].clone());
        handled.extend(images.filter(|it| it["written_in"]["S"] == node));
    }
    assert_eq!(handled, written);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_warns_of_a_shard_that_keeps_less_than_an_hour() {
    let cluster =
        ProcessCluster::launch(&(topology("short", &[("us", 1)]) + TABLES_KEYSPACE)).await;
    create(&cluster).await;
    let limit = json!({"ResourceArn": "arn:aws:dynamodb:x:0:table/orders", "Tags": [{"Key": "sterna:stream-mib", "Value": "1"}]});
    until("the limit is set", async || {
        cluster.call_tables("us-1", "TagResource", &limit).status == 200
    })
    .await;

    put(&cluster, "us-1", "abc", &"x".repeat(400_000)).await;
    until("status warns", async || {
        printed_by(&cluster.run("us-1", "status"))
            .contains("The stream of table `orders` in keyspace `tables`")
    })
    .await;
}
