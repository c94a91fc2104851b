//! Keyspaces of all kinds are confined to eu and ch, and a node in us must never learn a name or a value of theirs.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::harness::{
    ProcessCluster, assert_has, call_head, seeded_rng, topology, until, with_ports,
};

const INSIDE: &str = "eu-1";
const ALSO_INSIDE: &str = "ch-1";
/// Its region is the home region.
const OUTSIDE: &str = "us-1";
const REFUSAL: &str = "is confined to eu, ch";
const TABLE: &str = "customers";

/// `people` is for HTTP clients, `sessions` and the strong `locks` are for Redis clients, and `shop` has tables.
async fn launch(confined: &str) -> ProcessCluster {
    let mut text = topology("confined", &[("us", 1), ("eu", 1), ("ch", 1)]);
    for (name, kind) in [
        ("people", "'lww'"),
        ("sessions", "'redis'\npartitions = 1"),
        ("locks", "'redis'\nstrong = true"),
        ("shop", "'tables'"),
    ] {
        text += "[[keyspace]]\nregions = ['eu', 'ch']\n";
        text += &format!("name = '{name}'\nmerge = {kind}\n{confined}\n");
    }
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

/// Random letters, which no compression shortens.
fn marker() -> String {
    let mut rng = seeded_rng();
    std::iter::repeat_with(|| rng.alphabetic())
        .take(24)
        .collect()
}

/// Writes the marker as a name and as a value to each keyspace. The names are busy, and the commands count as slow.
async fn write_markers(cluster: &ProcessCluster, marker: &str) {
    cluster
        .retry(INSIDE, &format!("put -k people {marker} {marker}"))
        .await;

    for keyspace in ["sessions", "locks"] {
        let mut client = cluster.log_in(INSIDE, keyspace);
        client.ok("CONFIG SET slowlog-log-slower-than 0");
        until("the keyspace has a leader", async || {
            client.try_last(&format!("SET {marker} {marker}")).is_ok()
        })
        .await;
    }

    let put = json!({"TableName": TABLE, "Item": {"id": {"S": marker}}});
    until("the item is written", async || {
        let head = call_head("shop", "PutItem");
        cluster.http(INSIDE, &head, &put.to_string()).status == 200
    })
    .await;
}

/// How many keyspaces the console of a node shows with the marker among this kind of entries.
fn shown(cluster: &ProcessCluster, node: &str, field: &str, marker: &str) -> usize {
    let all = cluster.get(node, "cluster/keyspaces");
    let keyspaces = all["keyspaces"].as_array().unwrap().iter();
    keyspaces
        .filter(|it| it[field].to_string().contains(marker))
        .count()
}

/// The method and the path of each route in the OpenAPI document.
fn routes(cluster: &ProcessCluster) -> Vec<(String, String)> {
    let document: Value = cluster.http(OUTSIDE, "GET /openapi.json", "").json();

    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let methods = methods.as_object().unwrap().keys();
        let methods = methods.filter(|it| *it != "parameters");
        routes.extend(methods.map(|method| (method.to_uppercase(), path.clone())));
    }
    routes
}

/// Asks each route of the node outside about each keyspace. The routes for data must refuse, and name the regions.
fn ask_every_route(cluster: &ProcessCluster, marker: &str) {
    const DATA: [&str; 8] = [
        "kv",
        "counter",
        "set",
        "map",
        "conflicts",
        "keys",
        "batch",
        "changes",
    ];

    let routes = routes(cluster);
    assert!(routes.len() > 70, "{routes:?}");
    for (method, pattern) in routes {
        let is_for_data = DATA
            .iter()
            .any(|it| pattern.starts_with(&format!("/v1/{it}/")));
        // These would change the cluster, and a response to HEAD has no body.
        if method == "HEAD" || method != "GET" && !is_for_data {
            continue;
        }

        for keyspace in ["people", "sessions", "locks", "shop"] {
            let path = pattern.replace("{keyspace}", keyspace);
            let path = path.replace("{key}", marker).replace("{region}", "eu");
            let response = cluster.http(OUTSIDE, &format!("{method} {path}"), "");

            assert!(!response.body.contains(marker), "{path}: {response:?}");
            if is_for_data {
                assert_eq!(response.status, 421, "{method} {path}: {response:?}");
                assert_has(&response.body, &[REFUSAL]);
            }
        }
    }

    let scan = json!({"TableName": TABLE}).to_string();
    for operation in ["Scan", "ListTables", "DescribeTable"] {
        let response = cluster.http(OUTSIDE, &call_head("shop", operation), &scan);
        assert_has(&response.body, &[REFUSAL]);
    }
}

fn ask_redis(cluster: &ProcessCluster, marker: &str) {
    for keyspace in ["sessions", "locks"] {
        let mut client = cluster.log_in(OUTSIDE, keyspace);
        for command in [
            "GET k",
            "KEYS *",
            "SCAN 0",
            "RANDOMKEY",
            "PSUBSCRIBE *",
            "PUBLISH channel message",
            "PUBSUB CHANNELS",
            "CLIENT TRACKING ON BCAST",
        ] {
            assert_has(&client.call(command), &[REFUSAL]);
        }
        assert!(
            !client
                .call("SLOWLOG GET -1|INFO everything|CLIENT LIST")
                .contains(marker)
        );
    }
}

fn has_marker(path: &Path, marker: &str) -> bool {
    if path.is_dir() {
        let mut entries = fs::read_dir(path).unwrap();
        return entries.any(|entry| has_marker(&entry.unwrap().path(), marker));
    }
    let bytes = fs::read(path).unwrap();
    bytes
        .windows(marker.len())
        .any(|it| it == marker.as_bytes())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_route_and_no_file_of_a_node_outside_has_a_name_or_value() {
    let mut cluster = launch("").await;
    let marker = &marker();
    cluster.create_table(INSIDE, "shop", TABLE).await;
    let mut subscriber = cluster.log_in(ALSO_INSIDE, "sessions");
    subscriber.ok(&format!("SUBSCRIBE {marker}"));

    // Inside, everything works across regions.
    let compare = format!("GET /v1/keys/people/{marker}");
    let agreement = |node| cluster.http(node, &compare, "").json()["agreement"].clone();
    until("ch shows what the clients of eu do", async || {
        write_markers(&cluster, marker).await;
        shown(&cluster, ALSO_INSIDE, "busiest", marker) == 4
            && shown(&cluster, ALSO_INSIDE, "slow_commands", marker) == 2
    })
    .await;
    until("both regions agree", async || agreement(INSIDE) == "same").await;
    let mut publisher = cluster.log_in(INSIDE, "sessions");
    let publish = format!("PUBLISH {marker} {marker}");
    until("eu knows the subscriber", async || {
        publisher.call(&publish) == "1"
    })
    .await;
    assert_has(&subscriber.receive(), &[marker]);

    write_markers(&cluster, marker).await;
    ask_every_route(&cluster, marker);
    ask_redis(&cluster, marker);
    assert_has(
        &cluster.succeed(OUTSIDE, "busiest"),
        &["people is confined"],
    );
    assert_eq!(
        cluster.get(OUTSIDE, "status")["keyspaces"][1]["confined"],
        true
    );

    // The home region leads a growth from outside.
    cluster.succeed(OUTSIDE, "keyspace grow sessions --partitions 2 --yes");
    assert_has(
        &cluster.log_in(OUTSIDE, "sessions").call("GET k"),
        &[REFUSAL],
    );

    // Only us could relay now. It does so for the reports of nodes, but not for their keys.
    cluster.link("cut eu ch");
    until("us relays the report of eu", async || {
        let overview = cluster.get(ALSO_INSIDE, "cluster");
        overview["regions"][1]["nodes"][0]["via"] == OUTSIDE
    })
    .await;
    assert_eq!(agreement(ALSO_INSIDE), "unknown");
    let all = cluster.get(ALSO_INSIDE, "cluster/keyspaces");
    assert!(!all.to_string().contains(marker), "{all}");

    cluster.kill(&[INSIDE, OUTSIDE]);
    assert!(has_marker(&cluster.path("data-eu-1"), marker));
    assert!(!has_marker(&cluster.path("data-us-1"), marker));
    assert!(!has_marker(&cluster.log_path(OUTSIDE), marker));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_is_confined_moved_and_opened_again() {
    let mut cluster = launch("confined = false").await;
    let get_lock = |cluster: &ProcessCluster, node| cluster.log_in(node, "locks").call("GET lock");
    until("us can use the strong keyspace", async || {
        cluster.log_in(OUTSIDE, "locks").call("SET lock ada") == "OK"
    })
    .await;
    cluster.retry(INSIDE, "put -k people name ada").await;
    assert_has(
        &cluster.get(OUTSIDE, "keys/people/name").to_string(),
        &["ada"],
    );

    let mut subscriber = cluster.log_in(OUTSIDE, "locks");
    subscriber.ok("SUBSCRIBE news");

    let refused = cluster.expect(2, OUTSIDE, "keyspace set default --confined");
    assert_has(&refused, &["add --regions"]);
    for name in ["locks", "people"] {
        let told = cluster.succeed(OUTSIDE, &format!("keyspace set {name} --confined"));
        assert_has(&told, &["nodes outside eu, ch refuse"]);
    }
    assert_has(
        &cluster.succeed(OUTSIDE, "keyspace list"),
        &["eu,ch (confined)"],
    );

    assert_eq!(subscriber.read_to_end(), "");

    cluster.kill(&[OUTSIDE]);
    cluster.rejoin(&[OUTSIDE]).await;
    assert_has(&get_lock(&cluster, OUTSIDE), &[REFUSAL]);
    assert_eq!(
        cluster.http(OUTSIDE, "GET /v1/keys/people/name", "").status,
        421
    );

    // The region that leads, and that has taken the write, hands over.
    for name in ["locks", "people"] {
        cluster.succeed(OUTSIDE, &format!("keyspace set {name} --regions ch"));
    }
    until("eu is outside", async || {
        get_lock(&cluster, INSIDE).contains("is confined to ch,")
    })
    .await;
    assert_eq!(get_lock(&cluster, ALSO_INSIDE), "ada");
    assert_has(
        &cluster.succeed(ALSO_INSIDE, "get -k people name"),
        &["ada"],
    );

    cluster.succeed(OUTSIDE, "keyspace set locks --confined=false");
    until("us is served again", async || {
        get_lock(&cluster, OUTSIDE) == "ada"
    })
    .await;
}
