//! `sterna import --table` with the kinds of files that AWS's tools and tutorials have.

use std::fs::File;
use std::process::Command;

use serde_json::{Value, json};
use sterna_test_fake::utf16;

use crate::harness::{ProcessCluster, TABLES_KEYSPACE, assert_has, printed_by, topology};

fn item(id: &str) -> Value {
    json!({"id": {"S": id}})
}

/// The items of `orders`, in the order of their keys.
fn items(cluster: &ProcessCluster) -> Vec<Value> {
    let request = json!({"TableName": "orders", "ConsistentRead": true});
    let reply = cluster.call_tables("us-1", "Scan", &request).json();

    let mut items = reply["Items"].as_array().unwrap().clone();
    items.sort_by_key(|it| it["id"].to_string());
    items
}

async fn launch(name: &str) -> ProcessCluster {
    let cluster = ProcessCluster::launch(&(topology(name, &[("us", 1)]) + TABLES_KEYSPACE)).await;
    cluster.create_table("us-1", "tables", "orders").await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn models_requests_plain_json_and_short_lines_reach_a_table() {
    let cluster = launch("samples").await;
    let import = |code, text: &str, options: &str| {
        cluster.write("sample", text);
        let line = format!("import sample --table orders{options}");
        cluster.expect(code, "us-1", &line)
    };

    let facet = json!({"FacetName": "Order", "TableData": [item("a"), item("b")]});
    let model = json!({"ModelName": "Shop", "DataModel": [
        {"TableName": "Users", "TableData": [item("x")]},
        {"TableName": "Orders", "TableFacets": [facet]},
    ]});
    let model = format!("{model:#}");

    assert_has(&import(2, &model, ""), &["`Orders`, `Users`"]);
    assert_eq!(items(&cluster), [Value::Null; 0]);
    assert!(!cluster.path("sample.sterna-import").exists());
    import(0, &model, " --source-table Orders");

    let requests = json!({"orders": [
        {"DeleteRequest": {"Key": item("a")}},
        {"PutRequest": {"Item": item("c")}},
    ]});
    import(0, &format!("{requests:#}"), "");
    import(0, "id,v,w,x\nd,1,\n", "");

    // The second key has the wrong type.
    let plain = "{\"id\":\"e\",\"v\":12345678901234567890123.5}\n{\"id\":7}\n";
    assert_has(&import(1, plain, ""), &["line 2", "1 records written"]);

    let wanted = json!([item("b"), item("c"), {"id": {"S": "d"}, "v": {"S": "1"}},
        {"id": {"S": "e"}, "v": {"N": "12345678901234567890123.5"}}]);
    assert_eq!(json!(items(&cluster)), wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_resumes_within_a_file_of_requests() {
    let cluster = launch("resumed").await;
    let requests = ["a", "b", "c"].map(|id| json!({"PutRequest": {"Item": item(id)}}));
    let text = json!({"Shop": requests}).to_string();

    let layout = json!({"key": "", "table": "orders"});
    let job = json!({"keyspace": "tables", "layout": layout, "file_bytes": text.len()});
    let progress = json!({"records": 2, "written": 2, "replaced": 0, "errors": 0, "errors_bytes": 0,
        "skips_headers": true});
    cluster.write("shop.json", text);

    let mut uncounted = progress.clone();
    uncounted.as_object_mut().unwrap().remove("skips_headers");
    cluster.write(
        "shop.json.sterna-import",
        json!([job, uncounted]).to_string(),
    );
    let refusal = cluster.expect(2, "us-1", "import shop.json --table orders --resume");
    assert_has(&refusal, &["0.4.0", "without --resume"]);

    cluster.write(
        "shop.json.sterna-import",
        json!([job, progress]).to_string(),
    );

    let printed = cluster.succeed("us-1", "import shop.json --table orders --resume");
    assert_has(&printed, &["3 records written"]);
    assert_eq!(items(&cluster), [item("c")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn utf16_is_read_from_compressed_files_and_from_pipes() {
    let cluster = launch("utf16").await;
    cluster.write("items.csv", utf16("id\r\nZürich\r\n"));
    let gzip = Command::new("gzip").arg(cluster.path("items.csv")).status();
    assert!(gzip.unwrap().success());

    cluster.succeed("us-1", "import items.csv.gz --table orders");
    assert_eq!(items(&cluster), [item("Zürich")]);

    // Change records of tables are read twice, from a copy of the pipe.
    cluster.succeed("us-1", "export all.ndjson --all -k tables");
    let records = cluster.read("all.ndjson");
    let key = json!({"TableName": "orders", "Key": item("Zürich")});
    cluster.call_tables("us-1", "DeleteItem", &key);
    assert!(items(&cluster).is_empty());

    let import = |bytes: Vec<u8>, line: &str| {
        cluster.write("input", bytes);
        let mut command = cluster.command("us-1", line);
        let output = command
            .stdin(File::open(cluster.path("input")).unwrap())
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", printed_by(&output));
    };
    import(utf16(&records), "import - --format ndjson -k tables");
    import(utf16("{\"id\":\"東京\"}\r\n"), "import - --table orders");
    assert_eq!(items(&cluster), [item("Zürich"), item("東京")]);

    // A value is no text.
    cluster.write("value", utf16("a"));
    cluster.succeed("us-1", "put k --file value");
    assert_eq!(cluster.run("us-1", "get k").stdout, utf16("a"));
}
