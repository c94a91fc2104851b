//! A name that a user has chosen means nothing to a library, on any way into or out of a node.

use serde_json::{Value, json};

use crate::harness::{REDIS_KEYSPACE, TABLES_KEYSPACE, assert_has, call_head};

use super::{NODE, Sterna};

/// With its feature `raw_value`, serde_json parses the string under this name as JSON, or refuses the name.
const NAME: &str = "$serde_json::private::RawValue";

impl Sterna {
    fn call(&self, keyspace: &str, operation: &str, body: &Value) -> Value {
        let head = call_head(keyspace, operation);
        let response = self.cluster.http(NODE, &head, &body.to_string());
        response.success().json()
    }
}

#[tokio::test]
async fn strings_nested_under_a_name_of_serde_json_do_not_end_the_node() {
    let sterna = Sterna::with(TABLES_KEYSPACE).await;

    // Each string would begin a new count of nested levels. These escapes keep the text short.
    let mut text = "0".to_owned();
    for _ in 0..90 {
        let string = text.replace('\\', "\\u005c").replace('"', "\\u0022");
        let (open, close) = ("[".repeat(120), "]".repeat(120));
        text = format!(r#"{open}{{"{NAME}":"{string}"}}{close}"#);
    }

    let body = format!(r#"{{"ExclusiveStartTableName":{text}}}"#);
    let response = sterna
        .cluster
        .http(NODE, &call_head("tables", "ListTables"), &body);
    assert_eq!(response.status, 400, "{}", response.body);
    assert_has(&response.body, &["Expected a string, found an array"]);
}

#[tokio::test]
async fn an_item_with_a_name_of_serde_json_survives_every_kind_of_copy() {
    let targets = ["restored", "imported", "single"];
    let keyspaces = targets.map(|name| TABLES_KEYSPACE.replacen("tables", name, 1));
    let sterna = Sterna::with(&(keyspaces.concat() + TABLES_KEYSPACE)).await;
    for keyspace in ["tables", "single"] {
        sterna.cluster.create_table(NODE, keyspace, "orders").await;
    }

    let stream = json!({"StreamEnabled": true, "StreamViewType": "NEW_IMAGE"});
    let update = json!({"TableName": "orders", "StreamSpecification": stream});
    let arn =
        sterna.call("tables", "UpdateTable", &update)["TableDescription"]["LatestStreamArn"].take();

    // Names are sorted, so this one comes first, where the library looks for it.
    let item = json!({NAME: {"M": {NAME: {"S": "1"}}}, "id": {"S": "a"}});
    sterna.call(
        "tables",
        "PutItem",
        &json!({"TableName": "orders", "Item": item}),
    );

    for line in [
        "backup backups",
        "backup verify backups",
        "restore backups -k tables --as restored",
        "export all.ndjson --all -k tables",
        "import all.ndjson -k imported",
        "export items.json --table orders",
        "import items.json --table orders -k single",
    ] {
        sterna.run(0, line);
    }

    // The texts are compared, because this test would parse them with that library.
    let ask = |keyspace, operation, body: Value| {
        let response =
            sterna
                .cluster
                .http(NODE, &call_head(keyspace, operation), &body.to_string());
        assert_has(&response.body, &[&item.to_string()]);
    };
    for keyspace in targets {
        ask(keyspace, "Scan", json!({"TableName": "orders"}));
    }

    let described = sterna.call("tables", "DescribeStream", &json!({"StreamArn": arn}));
    let shard = &described["StreamDescription"]["Shards"][0]["ShardId"];
    let begin = json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
    ask(
        "tables",
        "GetRecords",
        sterna.call("tables", "GetShardIterator", &begin),
    );
}

#[tokio::test]
async fn a_name_of_serde_json_fails_only_its_own_command_of_a_pipeline() {
    let sterna = Sterna::with(REDIS_KEYSPACE).await;

    let commands = json!([["SET", "a", {NAME: "1"}], ["SET", NAME, "1"]]);
    let results = sterna
        .cluster
        .post(NODE, "redis/redis/pipeline", &commands)
        .json();

    assert_has(&results[0].to_string(), &["an argument must be a string"]);
    assert_eq!(results[1], json!({"result": "OK"}));
}
