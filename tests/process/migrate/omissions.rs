//! An import or export that leaves something out says what, and ends with the exit code 1.

use crate::harness::{REDIS_KEYSPACE, TABLES_KEYSPACE, assert_has};

use super::{NODE, PARTITIONED, Sterna};

#[tokio::test]
async fn an_export_of_values_fails_beside_other_data_of_redis() {
    let sterna = Sterna::with(PARTITIONED).await;
    let mut client = sterna.client();

    for (commands, cause) in [
        ("HSET k f v", "key \"k\" has a hash"),
        ("SADD k m", "has a set"),
        ("ZADD k 1 m", "has a sorted set"),
        ("RPUSH k a", "has a list"),
        ("XADD k * f v", "has a stream"),
        ("SELECT 3|SET k v|SELECT 0", "is in database 3"),
        ("SET k v EX 1000", "time to live: 1 left out"),
    ] {
        client.ok(&format!("FLUSHALL|SET plain 1|{commands}"));

        assert_has(
            &sterna.run(1, "export - -k redis"),
            &["\"plain\"", cause, "--all"],
        );
        sterna.run(0, "export - -k redis --all");
    }

    // All of these are strings, and a deleted hash is not missing.
    client.ok("FLUSHALL|SET a 1|INCR b|INCRBYFLOAT c 0.5|SETBIT d 1 1|PFADD e x|HSET h f v|DEL h");
    let printed = sterna.run(0, "export values.ndjson -k redis");
    assert_has(&printed, &["5 rows written"]);
}

#[tokio::test]
async fn an_export_of_values_fails_beside_a_counter_set_or_map_of_the_same_key() {
    let sterna = Sterna::with(REDIS_KEYSPACE).await;
    sterna.run(0, "put k v");

    for (record, deletion, cause) in [
        (r#""counter":1"#, "counter", "has a counter"),
        (r#""member":"m""#, "set", "has a set"),
        (r#""field":"f","value":"v""#, "map", "has a map"),
    ] {
        sterna
            .cluster
            .write("add.ndjson", format!(r#"{{"key":"k",{record}}}"#));
        sterna.run(0, "import add.ndjson");
        assert_has(
            &sterna.run(1, "export values.csv"),
            &["1 rows written", cause],
        );
        assert_eq!(sterna.cluster.read("values.csv"), "key,value\nk,v\n");

        sterna.cluster.write(
            "delete.ndjson",
            format!(r#"{{"key":"k","deleted":"{deletion}"}}"#),
        );
        sterna.run(0, "import delete.ndjson");
        sterna.run(0, "export values.csv");
    }
}

#[tokio::test]
async fn neither_a_footer_nor_a_malformed_document_changes_a_table() {
    let sterna = Sterna::with(TABLES_KEYSPACE).await;
    sterna.cluster.create_table(NODE, "tables", "orders").await;

    sterna
        .cluster
        .write("orders.csv", "id,count,shop\na,12,x\nTotal,12\n");
    let printed = sterna.run(1, "import orders.csv --table orders");
    assert_has(&printed, &["line 3", "footer", "1 records written"]);

    let deletion = r#"{"DeleteRequest":{"Key":{"id":{"S":"a"}}}}"#;
    let document =
        format!("{{\"users\":[\n{deletion}\n],\"carts\":[\n{deletion},\n],\"orders\":[]}}\n");
    sterna.cluster.write("requests.json", document);
    assert_has(
        &sterna.run(2, "import requests.json --table orders"),
        &["line 5 column 1"],
    );

    sterna.run(0, "export items.json --table orders");
    let item = r#"{"Item":{"count":{"S":"12"},"id":{"S":"a"},"shop":{"S":"x"}}}"#;
    assert_eq!(sterna.cluster.read("items.json").trim(), item);
}
