//! The feed, backups and imports of tables, against a real HTTP server with a node in memory.

use std::fs;
use std::io::Write;
use std::sync::Arc;

use flate2::{Compression, write::GzEncoder};
use futures_util::FutureExt as _;
use serde_json::{Value, json};
use sterna_client::Client;
use sterna_command::{Exit, RunningCommand};
use sterna_core::evaluation::Task;
use sterna_core::tables::{FillId, FillTask, TableTask};
use sterna_core::{Operation, Outcome, Unavailable};
use sterna_test_fake::{assert_contains, capture};
use sterna_wire::change_record::{ChangeRecord, NewestTables};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::api::NodeHandle as _;
use crate::api::fake::Fake;
use crate::http::{Options, serve};

#[derive(clap::Parser)]
enum Command {
    Backup(Box<sterna_backup::BackupArgs>),
    Restore(Box<sterna_backup::RestoreArgs>),
    Import(Box<sterna_transfer::ImportArgs>),
    Export(Box<sterna_transfer::ExportArgs>),
}

impl sterna_test_fake::CommandLine for Command {
    fn start<'a>(&'a self, out: &'a mut dyn Write, notes: &'a mut dyn Write) -> RunningCommand<'a> {
        match self {
            Self::Backup(args) => args.start(out, notes),
            Self::Restore(args) => args.start(out, notes),
            Self::Import(args) => args.start(out, notes),
            Self::Export(args) => args.start(out, notes),
        }
    }
}

/// A node whose keyspace `wide` has the empty table `orders`, and a directory.
struct Setup {
    fake: Arc<Fake>,
    endpoint: String,
    client: Client,
    dir: tempfile::TempDir,
    _server: JoinSet<()>,
}

impl Setup {
    async fn new() -> Self {
        let fake = Fake::with_tables();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (mut options, mut server) = (Options::default(), JoinSet::new());
        let api = options.api(Arc::clone(&fake)).unwrap();
        server.spawn(serve(listener, api, options, CancellationToken::new()));
        let setup = Self {
            fake,
            client: Client::new(&endpoint).unwrap(),
            endpoint,
            dir: tempfile::tempdir().unwrap(),
            _server: server,
        };
        setup.write(&[define("orders")]).await;
        setup
    }

    /// Runs a command, in which `@` is the directory. Checks whether it succeeds, and that it prints a text.
    async fn expect(&self, exit: Option<Exit>, words: &str, text: &str) {
        let words = words.replace('@', &format!("{}/", self.dir.path().display()));
        let output =
            capture::<Command>(words.split(' ').chain(["--endpoint", &self.endpoint])).await;
        let printed = output.out + &output.messages;
        assert_eq!(output.result.ok(), exit, "{words}: {printed}");
        assert_contains(&printed, text);
    }

    async fn succeed(&self, words: &str, text: &str) {
        self.expect(Some(Exit::Success), words, text).await;
    }

    /// Writes a file, compressed if its name says so.
    fn file(&self, name: &str, text: &str) {
        let (path, mut packed) = (
            self.dir.path().join(name),
            GzEncoder::new(Vec::new(), Compression::fast()),
        );
        packed.write_all(text.as_bytes()).unwrap();
        let bytes = if path.extension().unwrap() == "gz" {
            packed.finish().unwrap()
        } else {
            text.into()
        };
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    async fn post(&self, keyspace: &str, records: &[Value]) -> Vec<u16> {
        let (path, text) = (format!("/v1/changes/{keyspace}"), lines(records));
        let results = self
            .client
            .post_items(&path, &Vec::from_iter(text.lines()))
            .await;
        results
            .unwrap()
            .iter()
            .map(|result| result.status)
            .collect()
    }

    async fn write(&self, records: &[Value]) {
        assert_eq!(self.post("wide", records).await, vec![204; records.len()]);
    }

    /// The records of a page of `wide`, and the query for the next one.
    async fn page(&self, query: &str) -> (Vec<Value>, String) {
        let page: Value = self
            .client
            .get_json(&format!("/v1/changes/wide?{query}"))
            .await
            .unwrap()
            .body;
        (
            page["items"].as_array().unwrap().clone(),
            format!("after={}", page["next"].as_str().unwrap()),
        )
    }

    async fn call(&self, operation: &str, mut request: Value) -> Value {
        request["TableName"] = "orders".into();
        self.client
            .call_dynamodb("wide", operation, &request)
            .await
            .unwrap()
    }

    /// Each item of a table as its `id` and `v`, sorted.
    async fn items(&self, keyspace: &str, table: &str) -> String {
        let reply = self
            .client
            .call_dynamodb(keyspace, "Scan", &json!({"TableName": table}))
            .await
            .unwrap();
        let items = reply["Items"].as_array().unwrap().iter();
        let mut items =
            Vec::from_iter(items.map(|it| format!("{}{}", it["id"]["S"], it["v"]["N"])));
        items.sort();
        items.join(" ").replace('"', "")
    }
}

/// The index wants `v` as a string, so it fits no [`item`].
fn define(table: &str) -> Value {
    json!({"key": table, "definition": {
        "key": {"partition": {"name": "id", "type": "S"}, "sort": {"name": "n", "type": "N"}},
        "indexes": [{"name": "by_v", "local": false, "key": {"partition": {"name": "v", "type": "S"}}}],
        "settings": {"BillingMode": "PAY_PER_REQUEST"},
    }})
}

fn item(id: &str, value: u32) -> Value {
    json!({"id": {"S": id}, "n": {"N": "7"}, "v": {"N": value.to_string()}})
}

fn put(id: &str, value: u32) -> Value {
    json!({"key": "orders", "partition_key": {"S": id}, "sort_key": {"N": "7"}, "item": item(id, value)})
}

fn delete(id: &str) -> Value {
    json!({"key": "orders", "partition_key": {"S": id}, "sort_key": {"N": "7"}, "deleted": "item"})
}

fn drop_table() -> Value {
    json!({"key": "orders", "deleted": "table"})
}

/// Sets a field, whose path has dots.
fn with(mut record: Value, path: &str, value: impl Into<Value>) -> Value {
    *path
        .split('.')
        .fold(&mut record, |outer, name| &mut outer[name]) = value.into();
    record
}

fn lines(records: &[Value]) -> String {
    records
        .iter()
        .map(|record| record.to_string() + "\n")
        .collect()
}

#[tokio::test]
async fn the_feed_has_definitions_items_deletes_and_drops() {
    let setup = Setup::new().await;
    setup.write(&[define("users"), put("a", 1)]).await;
    let (all, next) = setup.page("prefix=ord").await;
    let own = |record| with(record, "generation", all[0]["generation"].clone());
    let definition = with(
        own(define("orders")),
        "revision",
        all[0]["revision"].clone(),
    );
    assert_eq!(all, [definition.clone(), own(put("a", 1))]);
    assert!(setup.page("prefix=orders%00").await.0.is_empty());
    setup.write(&[delete("a")]).await;
    assert_eq!(setup.page(&next).await.0, [definition, own(delete("a"))]);
    setup.write(&[own(drop_table())]).await;
    assert_eq!(setup.page(&next).await.0, [own(drop_table())]);
    setup.write(&[own(drop_table())]).await;
}

#[tokio::test]
async fn records_never_drop_or_alter_another_table() {
    let setup = Setup::new().await;
    setup.write(&[put("a", 0), delete("a"), put("a", 1)]).await;
    let before = setup.page("").await.0;
    let other = |path: &str, value| with(define("orders"), &format!("definition.{path}"), value);
    let index = json!([{"name": "other", "key": {"partition": {"name": "v", "type": "S"}}}]);
    let newer = with(put("b", 1), "generation", 8);
    for (records, status) in [
        (vec![other("indexes", json!([]))], 204),
        (vec![other("indexes", index)], 412),
        (vec![other("time_to_live", json!("v"))], 412),
        (vec![put("b", 1), other("key.sort", json!(null))], 412),
        (
            vec![
                with(drop_table(), "generation", 7),
                with(define("orders"), "generation", 8),
                newer.clone(),
            ],
            412,
        ),
        (vec![with(define("orders"), "generation", 1), newer], 400),
        (
            vec![
                with(drop_table(), "generation", before[0]["generation"].clone()),
                define("orders"),
                put("b", 1),
            ],
            400,
        ),
        (vec![define("a\0b"), other("key", json!(1))], 400),
        (
            vec![
                with(put("a", 2), "key", "missing"),
                with(put("a", 2), "item.id.S", "b"),
            ],
            400,
        ),
        (
            vec![
                with(delete("a"), "sort_key", Value::Null),
                with(delete("a"), "generation", "x"),
            ],
            400,
        ),
        (
            vec![with(put("a", 2), "item.large.S", "x".repeat(400 << 10))],
            400,
        ),
        (
            vec![
                json!({"key": "orders", "value": "v"}),
                json!({"key": "orders", "deleted": "key"}),
            ],
            400,
        ),
    ] {
        assert_eq!(
            setup.post("wide", &records).await,
            vec![status; records.len()],
            "{:.300}",
            lines(&records)
        );
    }
    assert_eq!(setup.page("").await.0, before);
    // Other records may have any further fields.
    let plain = json!({"key": "k", "value": "v", "item": 1, "generation": "x"});
    for keyspace in ["default", "redis"] {
        assert_eq!(
            setup.post(keyspace, &[put("a", 1), plain.clone()]).await,
            [400, 204]
        );
    }
}

#[tokio::test]
async fn the_items_of_an_unavailable_partition_fail() {
    let setup = Setup::new().await;
    let records = Vec::from_iter((0..20).map(|id| put(&id.to_string(), 1)));
    setup
        .fake
        .script(Outcome::Unavailable(Unavailable::NoLeader));
    let statuses = setup.post("wide", &records).await;
    let written = setup.items("wide", "orders").await.split(' ').count();
    assert!(written < 20);
    assert_eq!(
        statuses.iter().filter(|status| **status == 503).count(),
        20 - written
    );
}

#[test]
fn items_without_a_definition_end_the_generation_before() {
    let records = [
        define("orders"),
        put("a", 1),
        with(put("a", 2), "generation", 2),
    ];
    let records = records.map(|it| serde_json::from_value::<ChangeRecord>(it).unwrap());
    let mut tables = NewestTables::default();
    for (number, record) in (0..).zip(&records) {
        tables.add(number, record);
    }
    assert!(tables.is_obsolete(0, &records[0]) && tables.is_obsolete(1, &records[1]));
    assert!(
        tables.lacks_definition(b"orders")
            && sterna_transfer::tables::definitions(&tables).is_empty()
    );
}

#[tokio::test]
async fn an_import_takes_the_newest_generation_in_any_order() {
    let setup = Setup::new().await;
    let (old, new) = (
        |record| with(record, "generation", 1),
        |record| with(record, "generation", 2),
    );
    let expiring = with(
        with(define("orders"), "definition.time_to_live", "t"),
        "revision",
        2,
    );
    let records = [
        old(define("orders")),
        old(put("a", 1)),
        new(put("b", 2)),
        new(expiring),
        new(define("orders")),
        old(put("b", 1)),
        old(drop_table()),
    ];
    for (last, cause) in [
        (put("b", 2), "only some records"),
        (new(put("b", 2)), "lack its new definition"),
    ] {
        setup.file("a.ndjson", &lines(&[old(define("orders")), last]));
        setup.expect(None, "import @a.ndjson -k wide", cause).await;
    }
    setup.file("a.ndjson", &lines(&records));
    for _ in 0..2 {
        setup
            .succeed("import @a.ndjson -k tables --batch 1", "2 records written")
            .await;
        assert_eq!(setup.items("tables", "orders").await, "b2");
    }
    setup
        .succeed("export - --all -k tables", r#""time_to_live":"t""#)
        .await;
    setup
        .expect(
            None,
            "import @a.ndjson -k wide",
            "no item was written: line 4",
        )
        .await;
    assert_eq!(setup.items("wide", "orders").await, "");
    setup.expect(None, "export - -k tables", "with --all").await;
}

#[tokio::test]
async fn an_item_with_a_name_that_serde_json_reserves_comes_back_from_a_backup() {
    let setup = Setup::new().await;

    // The name comes first in the item's JSON, which is sorted.
    let update = json!({
        "Key": {"id": {"S": "a"}, "n": {"N": "7"}},
        "UpdateExpression": "SET #name = :value",
        "ExpressionAttributeNames": {"#name": "$serde_json::private::RawValue"},
        "ExpressionAttributeValues": {":value": {"S": "x"}},
    });
    setup.write(&[put("a", 1)]).await;
    setup.call("UpdateItem", update).await;

    setup.succeed("backup @b", "").await;
    setup.succeed("restore @b -k wide --as tables", "").await;

    let scan = json!({
        "TableName": "orders",
        "Select": "COUNT",
        "FilterExpression": "attribute_exists(#name)",
        "ExpressionAttributeNames": {"#name": "$serde_json::private::RawValue"},
    });
    let reply = setup.client.call_dynamodb("tables", "Scan", &scan).await;
    assert_eq!(reply.unwrap()["Count"], 1);
}

#[tokio::test]
async fn the_largest_item_comes_back_through_an_export() {
    let setup = Setup::new().await;
    // Each of these bytes takes six in JSON.
    setup
        .write(&[with(
            put("a", 1),
            "item.large.S",
            "\0".repeat((400 << 10) - 20),
        )])
        .await;
    setup
        .succeed("export @a.ndjson --all -k wide", "0 left out")
        .await;
    setup
        .succeed("import @a.ndjson -k tables", "2 records written")
        .await;
    assert_eq!(setup.items("tables", "orders").await, "a1");
}

#[tokio::test]
async fn a_restore_has_the_last_generation_and_replaces_only_what_is_asked() {
    let setup = Setup::new().await;
    let backup = "backup @b";
    let restore = |options| format!("restore @b -k wide{options}");
    setup
        .write(&[define("users"), put("a", 1), put("b", 1)])
        .await;
    setup.succeed(backup, "").await;
    setup.call("DeleteTable", json!({})).await;
    setup
        .write(&[define("orders"), put("b", 2), put("c", 2), put("d", 2)])
        .await;
    setup.succeed(backup, "").await;
    setup.write(&[delete("c"), put("d", 3)]).await;
    setup.succeed(backup, "").await;
    setup
        .succeed(&restore(" --as tables"), "tables: 4 lines")
        .await;
    assert_eq!(setup.items("tables", "orders").await, "b2 d3");

    setup
        .write(&[put("e", 4), with(put("e", 4), "key", "users")])
        .await;
    setup.expect(None, &restore(""), "has data").await;
    setup
        .call("UpdateTable", json!({"DeletionProtectionEnabled": true}))
        .await;
    setup
        .expect(
            None,
            &restore(" --replace"),
            "nothing was changed: table `orders` is protected",
        )
        .await;
    setup
        .call("UpdateTable", json!({"DeletionProtectionEnabled": false}))
        .await;
    setup
        .succeed(&restore(" --prefix ord"), "wide: 3 lines")
        .await;
    assert_eq!(setup.items("wide", "orders").await, "b2 d3");
    assert_eq!(setup.items("wide", "users").await, "e4");
}

#[tokio::test]
async fn a_table_is_restored_under_another_name() {
    let setup = Setup::new().await;
    setup.write(&[put("a", 1)]).await;
    setup.succeed("backup @b", "").await;
    setup.write(&[put("a", 2)]).await;

    let restore = "restore @b -k wide --as-table old";
    setup
        .succeed(&format!("{restore} --key orders"), "2 lines")
        .await;
    for (options, problem) in [
        ("--key orders", "table `old` exists"),
        ("--key orders --key users", "only once"),
        ("--key users --replace", "no such table"),
    ] {
        setup
            .expect(None, &format!("{restore} {options}"), problem)
            .await;
    }
    setup
        .succeed(&format!("{restore} --key orders --replace"), "2 lines")
        .await;
    assert_eq!(setup.items("wide", "old").await, "a1");
    assert_eq!(setup.items("wide", "orders").await, "a2");

    // The backup has no table of that name.
    setup
        .succeed("restore @b -k wide --replace", "2 lines")
        .await;
    let listed = setup
        .client
        .call_dynamodb("wide", "ListTables", &json!({}))
        .await;
    assert_eq!(listed.unwrap()["TableNames"], json!(["orders"]));
}

#[tokio::test]
async fn backups_have_the_old_table_until_the_switch_and_then_the_whole_new_one() {
    let setup = Setup::new().await;
    let step = async |step: &str, records: &[Value]| {
        let statuses = setup
            .post(&format!("wide?fill=7&step={step}"), records)
            .await;
        assert_eq!(statuses, vec![204; records.len()]);
    };
    let saved_items = async |lines| {
        setup.succeed("backup @b", "").await;
        setup
            .succeed("restore @b -k wide --as tables --replace", lines)
            .await;
    };
    setup.write(&[put("a", 1)]).await;
    saved_items("tables: 2 lines").await;

    // All are in one partition, which needs several pages for them.
    let large = (0..20).map(|number| {
        let sort = json!({"N": number.to_string()});
        let record = with(put("b", 2), "item.text.S", "x".repeat(200_000));
        with(with(record, "sort_key", sort.clone()), "item.n", sort)
    });
    let (_, position) = setup.page("after=now").await;
    step("begin", &[define("orders")]).await;
    step(
        "items",
        &Vec::from_iter(large.chain([put("c", 2), put("d", 2)])),
    )
    .await;
    assert!(setup.page(&position).await.0.is_empty());
    assert_eq!(setup.page("after=start").await.0.len(), 2);
    saved_items("tables: 2 lines").await;

    step("switch", &[define("orders")]).await;
    assert!(setup.page(&format!("{position}&prefix=ord")).await.0.len() > 1);
    assert!(
        setup
            .page(&format!("{position}&prefix=x"))
            .await
            .0
            .is_empty()
    );
    saved_items("tables: 23 lines").await;
}

#[tokio::test]
async fn a_step_of_a_fill_needs_its_records() {
    let setup = Setup::new().await;
    let records = [put("a", 1), define("orders"), drop_table()];
    assert_eq!(
        setup.post("wide?fill=7&step=items", &records[1..]).await,
        [400, 400]
    );
    let path = "/v1/changes/wide?fill=7&step=items";
    let reply = setup
        .client
        .post_items(path, &[&records[0].to_string()])
        .await;
    assert!(reply.is_err_and(|error| error.is_code("condition_failed")));
    assert_eq!(
        setup.post("wide?fill=7&step=switch", &records).await,
        [400, 412, 400]
    );

    for (query, problem) in [
        ("fill=7", "together with a `step`"),
        ("fill=7&step=end", "begin, items"),
    ] {
        let path = format!("/v1/changes/wide?{query}");
        let reply = setup
            .client
            .post_items(&path, &[&define("orders").to_string()])
            .await;
        assert_contains(&reply.map(drop).unwrap_err().to_string(), problem);
    }
}

#[tokio::test]
async fn no_backup_has_a_table_whose_items_are_on_their_way() {
    let setup = Setup::new().await;
    let step = async |step: &str, record: Value| {
        let path = format!("wide?fill=7&step={step}");
        assert_eq!(setup.post(&path, &[record]).await, [204]);
    };
    let (_, position) = setup.page("after=now").await;
    step("begin", define("orders")).await;
    step("items", put("a", 1)).await;

    // The deciding partition gets this from a region that has sealed only its own partitions.
    decide_switch(&setup.fake).await;

    for query in ["after=start", &position] {
        let reply = setup
            .client
            .get_text(&format!("/v1/changes/wide?{query}"))
            .await;
        assert_contains(
            &reply.map(drop).unwrap_err().to_string(),
            "still on their way",
        );
    }

    step("seal", define("orders")).await;
    assert_eq!(setup.page(&position).await.0.len(), 2);
    setup.succeed("backup @b", "").await;
}

#[tokio::test]
async fn a_restore_without_replace_spares_the_items_of_a_table_that_is_created_meanwhile() {
    for (options, keyspace, table) in [
        ("--as tables", "tables", "orders"),
        ("--key orders --as-table old", "wide", "old"),
    ] {
        let setup = Setup::new().await;
        setup.write(&[put("a", 1)]).await;
        setup.succeed("backup @b", "").await;

        // The command pauses while nobody polls it.
        let words = format!("restore @b -k wide {options}");
        let mut restore = Box::pin(setup.expect(None, &words, "only --replace deletes"));
        while begun_restore(&setup.fake).is_none() {
            assert!(restore.as_mut().now_or_never().is_none());
            tokio::task::yield_now().await;
        }

        let records = [define(table), with(put("b", 2), "key", table)];
        assert_eq!(setup.post(keyspace, &records).await, [204, 204]);
        restore.await;
        assert_eq!(setup.items(keyspace, table).await, "b2");
    }
}

#[tokio::test]
async fn a_full_backup_between_the_switches_of_two_partitions_has_the_whole_table() {
    let setup = Setup::new().await;
    let items = Vec::from_iter((0..20).map(|id| put(&id.to_string(), 1)));
    let table = vec![define("orders")];
    for (step, records) in [("begin", &table), ("items", &items), ("seal", &table)] {
        setup
            .post(&format!("wide?fill=7&step={step}"), records)
            .await;
    }
    decide_switch(&setup.fake).await;

    setup.succeed("backup @b", "").await;
    setup.succeed("restore @b -k wide --as tables", "").await;
    assert_eq!(setup.items("tables", "orders").await.split(' ').count(), 20);
}

#[tokio::test]
async fn a_restore_names_a_refused_item_and_brings_back_the_others() {
    let setup = Setup::new().await;
    setup.write(&[put("a", 1), put("b", 2)]).await;
    setup.succeed("backup @b", "").await;

    let folders = fs::read_dir(setup.dir.path().join("b")).unwrap();
    let mut files = folders.map(|it| it.unwrap().path().join("wide.0001.ndjson.zst"));
    let file = files.find(|it| it.exists()).unwrap();
    let text = zstd::decode_all(fs::File::open(&file).unwrap()).unwrap();
    let text = String::from_utf8(text)
        .unwrap()
        .replace(r#""N":"2""#, r#""N":"x""#);
    fs::write(file, zstd::encode_all(text.as_bytes(), 1).unwrap()).unwrap();

    let report = r#"not restored: key "orders/b/7""#;
    setup
        .expect(Some(Exit::Negative), "restore @b -k wide --replace", report)
        .await;
    assert_eq!(setup.items("wide", "orders").await, "a1");
}

/// Switches `orders` only in the deciding partition.
async fn decide_switch(fake: &Arc<Fake>) {
    let restore = begun_restore(fake).unwrap();
    let switch = FillTask::Switch("orders".to_owned(), restore, Some(FillId::GENERATION_STEP));
    let (mut request, timeout) = fake.take_call();
    request.operation = Operation::Task(0, Box::new(Task::Table(TableTask::Fill(switch))));
    fake.call(request, timeout).await;
}

/// The id of the first restore that has begun a fill.
fn begun_restore(fake: &Fake) -> Option<u128> {
    fake.calls.lock().unwrap().iter().find_map(|(request, _)| {
        if let Operation::Task(_, task) = &request.operation
            && let Task::Table(TableTask::Fill(FillTask::Begin(wanted))) = &**task
        {
            return Some(wanted.request);
        }
        None
    })
}

#[tokio::test]
async fn each_file_of_dynamodb_is_read_or_refused_with_its_cause() {
    let setup = Setup::new().await;
    let import = |file: &str| format!("import @{file} -k wide --table orders --batch 1");
    let full = lines(&[
        json!({"Item": item("a", 0)}),
        json!({"Item": with(item("a", 1), "n.N", "7.0")}),
    ]);
    let scan =
        json!({"Items": [with(item("b", 2), "Item.S", "x")], "Count": 1, "ConsumedCapacity": null});
    let change = |id, image: &str| json!({"Metadata": {}, "Keys": {"id": {"S": id}, "n": {"N": "7"}}, image: item(id, 3)});
    for (file, text, items) in [
        ("empty.json.gz", String::new(), ""),
        ("full.json.gz", full.clone(), "a1"),
        (
            "windows.txt",
            format!("\u{feff}{}", full.replace('\n', "\r\n\r\n")),
            "a1",
        ),
        ("scan.json", format!("{scan:#}"), "a1 b2"),
        (
            "changes.json",
            lines(&[change("a", "OldImage"), change("b", "NewImage")]),
            "b3",
        ),
    ] {
        setup.file(file, &text);
        setup.succeed(&import(file), " 0 errors").await;
        assert_eq!(setup.items("wide", "orders").await, items, "{file}");
    }
    for (text, exit, message) in [
        ("$ion_1_0 {Item:{id:\"a\"}}".to_owned(), None, "Amazon Ion"),
        ("name,n\na,7\n".to_owned(), None, "partition key"),
        ("id,m\na,7\n".to_owned(), None, "sort key"),
        ("id,n,V\na,7,x\n".to_owned(), None, "rename the column `V`"),
        (
            "id;n\na;2.000\n".to_owned(),
            Some(Exit::Negative),
            "--decimal",
        ),
        (
            "id,n,,\na,7,x,\n".to_owned(),
            Some(Exit::Negative),
            "without a name",
        ),
        (
            "id;n\na;7,5\n".to_owned(),
            Some(Exit::Negative),
            "line 2: column `n` has \"7,5\", which can be read in two ways",
        ),
        (
            lines(&[with(scan.clone(), "NextToken", "x")]),
            Some(Exit::Negative),
            "more pages",
        ),
        (
            lines(&[with(scan.clone(), "NextToken", "x"), scan]),
            Some(Exit::Success),
            "2 records",
        ),
        (
            full.clone() + r#"{"Item":{}}"#,
            Some(Exit::Negative),
            "line 3: the item lacks `id`",
        ),
        (
            full + r#"{"id":"a"}"#,
            Some(Exit::Negative),
            "line 3: `id` is no value",
        ),
        (
            lines(&[with(item("a", 1), "v.N", "x")]),
            Some(Exit::Negative),
            "line 1: key \"orders/a/7\"",
        ),
    ] {
        setup.file("bad.gz", &text);
        setup.expect(exit, &import("bad.gz"), message).await;
    }
    setup
        .expect(
            None,
            "import @scan.json --table orders",
            "aws dynamodb create-table",
        )
        .await;
    setup
        .expect(None, "import @scan.json", "--table NAME")
        .await;
}

#[tokio::test]
async fn an_export_is_compared_with_its_manifests() {
    let setup = Setup::new().await;
    let import = "import @export -k wide --table orders";
    let entry = |name| json!({"itemCount": 1, "dataFileS3Key": format!("AWSDynamoDB/export/data/{name}.json.gz")});
    setup.file(
        "export/data/a.json.gz",
        &lines(&[json!({"Item": item("a", 1)})]),
    );
    setup
        .expect(None, import, "has no manifest-files.json")
        .await;
    setup.file("export/manifest-summary.json", r#"{"itemCount":2}"#);
    setup.file("export/manifest-files.json", &lines(&[entry("a")]));
    setup.expect(None, import, "counts 2 items").await;
    setup.file(
        "export/manifest-files.json",
        &lines(&[entry("a"), entry("b")]),
    );
    setup
        .expect(None, import, "data/b.json.gz is missing")
        .await;
    assert_eq!(setup.items("wide", "orders").await, "");
    setup.file("data/b.json", "");
    setup
        .expect(
            Some(Exit::Negative),
            import,
            "b.json: the file has 0 items, but the manifest says 1",
        )
        .await;
    setup.file("data/b.json", &lines(&[json!({"Item": item("b", 2)})]));
    setup.succeed(import, "2 records written").await;
    assert_eq!(setup.items("wide", "orders").await, "a1 b2");
    setup
        .expect(None, "import @export", "give --table NAME")
        .await;
}

#[tokio::test]
async fn csv_is_read_as_people_save_it_and_an_export_comes_back() {
    let setup = Setup::new().await;
    let expected = json!([{"id": {"S": "007"}, "n": {"N": "7"}, "paid": {"BOOL": true}, "price": {"N": "1.5"}}]);
    let check_and_delete = async |file: &str| {
        assert_eq!(
            setup.call("Scan", json!({})).await["Items"],
            expected,
            "{file}"
        );
        setup
            .succeed("export @out.json -k wide --table orders", "1 ")
            .await;
        setup.write(&[delete("007")]).await;
    };

    for (file, text) in [
        ("plain.csv", "id,n,paid,price,note\n007,7,true,1.5,\n"),
        (
            "excel.csv",
            "\u{feff}\"id\";n;paid;price\r\n\"007\";7;TRUE;1.50\r\n;;;\r\n",
        ),
        ("separator.csv", "sep=;\nid;n;paid;price\n007;7;1;1.5"),
        ("typed.txt", "n, id, paid, price,,\n7, 007, true, 1.5,,\n"),
        ("tabs.tsv", "id\tn\tpaid\tprice\n007\t7\tt\t1.5\n"),
        (
            "packed.csv.gz",
            "n,id,paid,price\n7.0,007,false,9\n7,007,true,1.5\n",
        ),
    ] {
        setup.file(file, text);
        setup
            .succeed(
                &format!("import @{file} -k wide --table orders --types paid=BOOL,price=N"),
                " 0 errors",
            )
            .await;
        check_and_delete(file).await;
    }

    let exported = fs::read_to_string(setup.dir.path().join("out.json")).unwrap();
    assert_eq!(
        exported.trim_end(),
        json!({"Item": expected[0]}).to_string()
    );
    setup
        .succeed("import @out.json -k wide --table orders", " 0 errors")
        .await;
    check_and_delete("out.json").await;
    setup
        .expect(
            None,
            "import @plain.csv -k wide --table orders --types cost=N",
            "`cost`",
        )
        .await;
}

#[tokio::test]
async fn an_export_of_a_table_has_all_its_pages() {
    let setup = Setup::new().await;
    for id in 0..12 {
        setup
            .write(&[with(
                put(&id.to_string(), 1),
                "item.text.S",
                "x".repeat(200_000),
            )])
            .await;
    }

    setup
        .succeed("export @out.json -k wide --table orders", "12 ")
        .await;
    setup
        .expect(None, "export @out.json -k wide --table other", "not found")
        .await;
    assert_eq!(
        fs::read_to_string(setup.dir.path().join("out.json"))
            .unwrap()
            .lines()
            .count(),
        12
    );
}

#[tokio::test]
async fn numbers_in_csv_follow_the_given_decimal_separator() {
    let setup = Setup::new().await;
    for (decimal, good, bad) in [("comma", "1.234,5", "1.5"), ("point", "1,234.5", "1,5")] {
        setup.file("a.csv", &format!("id;n\na;{good}\nb;{bad}\n"));
        setup
            .expect(
                Some(Exit::Negative),
                &format!("import @a.csv -k wide --table orders --decimal {decimal}"),
                "line 3",
            )
            .await;
        assert_eq!(
            setup.call("Scan", json!({})).await["Items"],
            json!([{"id": {"S": "a"}, "n": {"N": "1234.5"}}])
        );
    }
}

#[tokio::test]
async fn a_copy_of_the_feed_stays_equal_through_restores_and_a_drop() {
    let setup = Setup::new().await;
    let mut position = "after=start".to_owned();
    let mut copy = async || loop {
        let (records, next) = setup.page(&position).await;
        position = next;
        if records.is_empty() {
            break;
        }
        // A page may be sent twice.
        for _ in 0..2 {
            assert_eq!(
                setup.post("tables?mirror=true", &records).await,
                vec![204; records.len()]
            );
        }
    };

    setup.write(&[put("a", 1)]).await;
    setup.succeed("backup @b", "").await;
    for _ in 0..2 {
        setup.write(&[put("b", 2)]).await;
        copy().await;
        setup.succeed("restore @b -k wide --replace", "").await;

        // An import never drops a table.
        setup.succeed("export @a.ndjson --all -k wide", "").await;
        setup.succeed("import @a.ndjson -k tables", "").await;
        assert_eq!(setup.items("tables", "orders").await, "a1 b2");

        copy().await;
        assert_eq!(setup.items("tables", "orders").await, "a1");
    }

    setup.call("DeleteTable", json!({})).await;
    setup.write(&[define("orders"), put("c", 3)]).await;
    copy().await;
    assert_eq!(setup.items("tables", "orders").await, "c3");

    // The copy never sees this restored table, only its drop.
    setup.succeed("restore @b -k wide --replace", "").await;
    setup.call("DeleteTable", json!({})).await;
    copy().await;
}

#[tokio::test]
async fn an_import_of_items_says_what_its_user_may_not_have_meant() {
    let array = format!("[{},\n{}]", item("a", 1), item("b", 2));
    for (text, message) in [
        (
            "id,n\na,7\nb,7\na,7.0\n",
            "same key as an earlier one: 1, such as \"orders/a/7\" in line 4",
        ),
        ("id,n\na,7\n\u{feff}id,n\nb,7\n", "line 3 repeats the names"),
        (
            "id,n,tags\na,7,\"[1,2]\"\nb,7,[x\n",
            "column `tags` has lists",
        ),
        (",id,n\n0,a,7\n1,b,7\n", "first column has no name"),
        ("id,n\na,7\nn,7\n", "line 3 was read as a record"),
        (&array, "2 records"),
    ] {
        let setup = Setup::new().await;
        setup.file("items.txt", text);
        setup
            .succeed("import @items.txt -k wide --table orders", message)
            .await;
        assert_eq!(setup.call("Scan", json!({})).await["Count"], 2, "{text}");
    }
}

/// A repeated header is no record. The import must not write `a` or `b` again, or leave out `c`.
#[tokio::test]
async fn an_import_of_items_resumes_after_a_repeated_header() {
    let text = "id,n\na,7\nid,n\nb,7\nc,7\n";
    let progress = json!({"records": 2, "written": 2, "replaced": 0, "errors": 0,
        "errors_bytes": 0, "skips_headers": true});

    let setup = Setup::new().await;
    let layout = json!({"key": "", "table": "orders"});
    let job = json!({"keyspace": "wide", "layout": layout, "file_bytes": text.len()});
    let checkpoint = json!([job, progress]).to_string();
    setup.file("items.csv", text);
    setup.file("items.csv.sterna-import", &checkpoint);

    let command = "import @items.csv -k wide --table orders --resume";
    setup.succeed(command, "0 errors").await;

    let wanted = json!([{"id": {"S": "c"}, "n": {"N": "7"}}]);
    let found = setup.call("Scan", json!({})).await;
    assert_eq!(found["Items"], wanted);
}

#[tokio::test]
async fn a_mirror_does_not_replace_a_table_that_it_has_not_created() {
    let setup = Setup::new().await;
    setup.write(&[put("a", 1)]).await;

    let restored = [with(
        define("orders"),
        "generation",
        FillId::GENERATION_STEP,
    )];
    assert_eq!(setup.post("wide", &restored).await, [204]);
    assert_eq!(setup.post("wide?mirror=true", &restored).await, [412]);
    let item = [with(put("b", 2), "generation", 1)];
    assert_eq!(setup.post("wide?mirror=true", &item).await, [412]);
    assert_eq!(setup.items("wide", "orders").await, "a1");
}

#[tokio::test]
async fn a_mirror_is_unchanged_by_other_generations_until_a_valid_definition() {
    let setup = Setup::new().await;
    let send = async |generation: u64, records: Vec<Value>| {
        let stamped = records
            .into_iter()
            .map(|it| with(it, "generation", generation));
        setup
            .post("tables?mirror=true", &Vec::from_iter(stamped))
            .await
    };
    assert_eq!(
        send(2, vec![define("orders"), put("a", 1)]).await,
        [204, 204]
    );

    assert_eq!(
        send(1, vec![define("orders"), put("late", 1)]).await,
        [204, 204]
    );
    assert_eq!(send(3, vec![put("early", 1)]).await, [412]);
    let invalid = json!({"key": "orders", "definition": {}});
    assert_eq!(send(3, vec![invalid]).await, [400]);
    assert_ne!(
        setup.post("tables?mirror=true", &[put("unknown", 1)]).await,
        [204]
    );
    assert_eq!(setup.items("tables", "orders").await, "a1");
}

/// A table whose index has all three attributes of an [`item`].
fn define_with_multi_attribute_key(table: &str) -> Value {
    let [id, n, v] = [("id", "S"), ("n", "N"), ("v", "N")]
        .map(|(name, kind)| json!({"name": name, "type": kind}));
    let index = json!({"name": "multi", "local": false, "key": {"partition": n, "sort": [v, id]}});
    with(define(table), "definition.indexes", json!([index]))
}

#[tokio::test]
async fn a_multi_attribute_key_is_restored_and_imported() {
    let in_users = |record| with(record, "key", "users");
    let source = Setup::new().await;
    let records = [
        define_with_multi_attribute_key("users"),
        in_users(put("a", 10)),
        in_users(put("b", 9)),
    ];
    source.write(&records).await;
    source.succeed("backup @backups", "").await;
    source.succeed("export @all.ndjson -k wide --all", "").await;

    let directory = source.dir.path().display();
    let restore = format!("restore {directory}/backups -k wide --replace");
    let import = format!("import {directory}/all.ndjson -k wide");

    for command in [&restore, &import] {
        let target = Setup::new().await;
        target.succeed(command, "").await;

        let query = json!({"TableName": "users", "IndexName": "multi", "KeyConditionExpression": "n = :n AND v < :v",
            "ExpressionAttributeValues": {":n": {"N": "7"}, ":v": {"N": "11"}}});
        let page = target.client.call_dynamodb("wide", "Query", &query).await;
        assert_eq!(page.unwrap()["Items"], json!([item("b", 9), item("a", 10)]));
    }
}

#[tokio::test]
async fn a_mirror_takes_a_multi_attribute_key() {
    let setup = Setup::new().await;
    let send = async |generation: u64, records: [Value; 2]| {
        let stamped = records.map(|it| with(it, "generation", generation));
        setup.post("tables?mirror=true", &stamped).await
    };

    assert_eq!(send(1, [define("orders"), put("old", 1)]).await, [204; 2]);

    let next = [define_with_multi_attribute_key("orders"), put("new", 2)];
    assert_eq!(send(2, next).await, [204; 2]);
    assert_eq!(setup.items("tables", "orders").await, "new2");
}
