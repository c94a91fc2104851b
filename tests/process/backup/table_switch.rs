//! A restored table appears at once and whole.

use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::{ProcessCluster, TABLES_KEYSPACE, assert_has, setting, topology, until};

const ITEMS: usize = 1_000;
const RESTORE: &str = "restore backups -k tables --key names";

/// Regions of one node, of which the first decides about tables.
async fn launch(regions: &[&str], options: &str) -> ProcessCluster {
    let regions = Vec::from_iter(regions.iter().map(|name| (*name, 1)));
    let text = topology("switch", &regions) + TABLES_KEYSPACE + "partitions = 4\n" + options;
    let cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    cluster.create_table("us-1", "tables", "names").await;
    cluster
}

fn definition(table: &str) -> Value {
    json!({"key": table, "definition": {
        "key": {"partition": {"name": "id", "type": "S"}},
        "settings": {"BillingMode": "PAY_PER_REQUEST"},
    }})
}

fn item(table: &str, number: usize) -> Value {
    let id = json!({"S": number.to_string()});
    json!({"key": table, "partition_key": id, "item": {"id": id}})
}

/// Writes change records until all are accepted.
async fn write(cluster: &ProcessCluster, query: &str, records: impl IntoIterator<Item = Value>) {
    for chunk in Vec::from_iter(records).chunks(500) {
        until("the records are written", async || {
            let head = format!("POST /v1/changes/tables{query}\ncontent-type: application/json");
            let reply = cluster
                .http("us-1", &head, &json!({"items": chunk}).to_string())
                .json();
            let results = reply["results"].as_array();
            results.is_some_and(|all| all.iter().all(|it| it["status"] == 204))
        })
        .await;
    }
}

/// Saves [`ITEMS`] items, and then adds one.
async fn back_up(cluster: &ProcessCluster) {
    write(cluster, "", (0..ITEMS).map(|number| item("names", number))).await;
    cluster.succeed("us-1", "backup backups");
    write(cluster, "", [item("names", ITEMS)]).await;
}

/// The number of items, or `None` if the client should try again.
fn count(cluster: &ProcessCluster, node: &str, table: &str) -> Option<usize> {
    let scan = json!({"TableName": table, "Select": "COUNT", "ConsistentRead": true});
    let reply = cluster.call_tables(node, "Scan", &scan);
    if reply.status == 503 {
        return None;
    }
    serde_json::from_value(reply.success().json()["Count"].clone()).unwrap()
}

fn spawn_restore(cluster: &ProcessCluster, node: &str) -> Child {
    cluster
        .command(node, RESTORE)
        .stdout(Stdio::null())
        .spawn()
        .unwrap()
}

async fn check_names_stay_taken(cluster: &ProcessCluster) {
    back_up(cluster).await;

    let mut restore = spawn_restore(cluster, "eu-1");
    let mut refusals = 0;
    while restore.try_wait().unwrap().is_none() {
        for node in ["us-1", "eu-1"] {
            let id = (refusals % ITEMS).to_string();
            let put = json!({"TableName": "names", "Item": {"id": {"S": id}}, "ConditionExpression": "attribute_not_exists(id)"});
            let reply = cluster.call_tables(node, "PutItem", &put);
            if reply.status != 503 {
                assert_has(&reply.json().to_string(), &["ConditionalCheckFailed"]);
                refusals += 1;
            }
        }
    }

    assert!(restore.wait().unwrap().success() && refusals > 0);
    for node in ["us-1", "eu-1"] {
        assert_eq!(count(cluster, node, "names"), Some(ITEMS));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_taken_name_is_given_out_during_a_restore() {
    check_names_stay_taken(&launch(&["us", "eu"], "").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_taken_name_is_given_out_during_a_restore_of_a_strong_keyspace() {
    let strong = "strong = true\nregions = [\"us\", \"eu\", \"ap\"]\n";
    check_names_stay_taken(&launch(&["us", "eu", "ap"], strong).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_restore_leaves_the_table_as_it_was() {
    let cluster = launch(&["us", "eu"], "").await;
    back_up(&cluster).await;
    cluster.link("set us eu --rtt 1000");

    // The position of the feed moves with the restore's first change. Its switch is at least a round trip later.
    let position = || cluster.get("us-1", "changes/tables?after=now")["next"].clone();
    let before = position();
    let mut restore = spawn_restore(&cluster, "us-1");
    until("the restore writes", async || position() != before).await;
    restore.kill().unwrap();
    restore.wait().unwrap();
    assert_eq!(count(&cluster, "us-1", "names"), Some(ITEMS + 1));

    cluster.link("set us eu --rtt 4");
    cluster.succeed("eu-1", RESTORE);
    assert_eq!(count(&cluster, "us-1", "names"), Some(ITEMS));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_was_cut_off_goes_from_the_old_table_to_the_whole_restored_one() {
    let cluster = launch(&["us", "eu", "ap"], "").await;
    back_up(&cluster).await;
    until("ap has all items", async || {
        count(&cluster, "ap-1", "names") == Some(ITEMS + 1)
    })
    .await;

    cluster.link("cut ap");
    let report = cluster.expect(1, "eu-1", &format!("{RESTORE} --consistency regional"));
    assert_has(&report, &["0 errors", "ap lacks `tables` so far"]);
    assert_eq!(count(&cluster, "eu-1", "names"), Some(ITEMS));
    let put = json!({"TableName": "names", "Item": {"id": {"S": "late"}}});
    cluster.call_tables("ap-1", "PutItem", &put).success();

    cluster.link("heal");
    for node in ["ap-1", "us-1"] {
        until("the region has the restored table", async || {
            let found = count(&cluster, node, "names");
            assert!(
                [None, Some(ITEMS), Some(ITEMS + 2)].contains(&found),
                "{found:?}"
            );
            found == Some(ITEMS)
        })
        .await;
    }
    cluster.retry("us-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_grows_during_a_fill() {
    let cluster = launch(&["us"], "").await;
    let items = |numbers: std::ops::Range<usize>| numbers.map(|number| item("names", number));
    write(&cluster, "?fill=7&step=begin", [definition("names")]).await;
    write(&cluster, "?fill=7&step=items", items(0..50)).await;

    cluster.succeed("us-1", "keyspace grow tables --partitions 8 --yes");
    write(&cluster, "?fill=7&step=items", items(50..100)).await;
    assert_eq!(count(&cluster, "us-1", "names"), Some(0));

    write(&cluster, "?fill=7&step=switch", [definition("names")]).await;
    assert_eq!(count(&cluster, "us-1", "names"), Some(100));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_table_and_an_open_fill_outlast_a_restart() {
    let mut cluster = launch(&["us", "eu"], "").await;
    back_up(&cluster).await;
    cluster.succeed("us-1", RESTORE);
    write(&cluster, "?fill=7&step=begin", [definition("names")]).await;
    write(&cluster, "?fill=7&step=items", [item("names", 1)]).await;

    cluster.kill(&cluster.nodes());
    cluster.rejoin(&["us-1", "eu-1"]).await;
    for node in ["us-1", "eu-1"] {
        until("the table is back", async || {
            count(&cluster, node, "names") == Some(ITEMS)
        })
        .await;
    }

    write(&cluster, "?fill=7&step=switch", [definition("names")]).await;
    assert_eq!(count(&cluster, "us-1", "names"), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fill_whose_region_has_lost_its_disks_replaces_no_table() {
    let mut cluster = launch(&["eu", "us"], "").await;
    write(&cluster, "?fill=7&step=begin", [definition("names")]).await;
    write(&cluster, "", [item("names", 0)]).await;
    // This brings all changes so far to the other region.
    cluster.succeed("eu-1", "backup backups");

    cluster.kill(&["eu-1"]);
    write(
        &cluster,
        "?fill=7&step=items",
        (0..50).map(|number| item("names", number)),
    )
    .await;
    cluster.kill(&["us-1"]);
    cluster.wipe("us-1");
    cluster.rejoin(&["eu-1", "us-1"]).await;
    cluster.retry("us-1", "verify").await;

    let head = "POST /v1/changes/tables?fill=7&step=switch\ncontent-type: application/json";
    let body = json!({"items": [definition("names")]}).to_string();
    until("the switch is refused", async || {
        let reply = cluster.http("us-1", head, &body).json();
        assert_ne!(reply["results"][0]["status"], 204);
        reply["results"][0]["status"] == 412
    })
    .await;
    assert_eq!(count(&cluster, "eu-1", "names"), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_eventual_backup_warns_of_restored_tables() {
    let cluster = launch(&["us"], "").await;
    for (level, warns) in [("regional", false), ("eventual", true)] {
        let report = cluster.succeed("us-1", &format!("backup backups --consistency {level}"));
        assert_eq!(report.contains("just restored"), warns, "{report}");
    }
}

/// `STERNA_TABLES` sets their number.
#[tokio::test(flavor = "multi_thread")]
async fn timed_many_tables_share_their_round_trips_to_the_deciding_region() {
    let tables: u32 = setting("STERNA_TABLES").unwrap_or(200);
    let cluster = launch(
        &["us", "eu"],
        "\n[[keyspace]]\nname = \"copy\"\nmerge = \"tables\"\npartitions = 4\n",
    )
    .await;
    let names = Vec::from_iter((0..tables).map(|number| format!("table-{number}")));
    write(
        &cluster,
        "",
        names
            .iter()
            .flat_map(|name| [definition(name), item(name, 1)]),
    )
    .await;
    cluster.succeed("us-1", "backup backups");
    cluster.link("set us eu --rtt 150");

    let start = Instant::now();
    let report = cluster.succeed("eu-1", "restore backups -k tables --as copy");
    println!("{report}");
    assert_has(&report, &[&format!("copy: {} lines", 2 * tables + 1)]);
    assert!(
        start.elapsed() < Duration::from_millis(150) * tables,
        "{report}"
    );
}
