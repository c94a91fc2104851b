//! The playground of `sterna dev`.

use std::net::TcpListener;

use serde_json::{Value, json};

use crate::harness::{HttpClient, ProcessCluster, topology_with, until, with_ports};

const KEYSPACES: &str = "
[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n
[[keyspace]]\nname = \"siblings\"\nmerge = \"siblings\"\n
[[keyspace]]\nname = \"kept\"\nmerge = \"lww\"\nconflicts_kept_s = 600\n
[[keyspace]]\nname = \"home\"\nmerge = \"lww\"\nregions = [\"us\"]\n";

/// Runs `sterna dev` with one node in `us` and some in `eu`, all with Redis endpoints.
pub(crate) async fn playground(name: &str, eu_nodes: usize) -> ProcessCluster {
    let text = topology_with(name, &[("us", 1), ("eu", eu_nodes)], "", KEYSPACES);
    ProcessCluster::launch_dev(&with_ports(&text, &["redis"])).await
}

pub(crate) fn post(cluster: &ProcessCluster, path: &str, body: &Value) -> Value {
    cluster.post("us-1", path, body).success().json()
}

/// What the prompt of a region prints.
pub(crate) fn redis(cluster: &ProcessCluster, region: &str, command: &str) -> String {
    let path = format!("dev/redis/{region}");
    let answer = post(cluster, &path, &json!({"command": command}));
    answer["text"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_region_stops_and_starts_with_its_data() {
    let cluster = playground("switch", 1).await;
    cluster.wait_for_log("dev", "/ui\n").await;
    let log = cluster.log("dev");
    let console = format!("console: http://{}/ui\n", cluster.endpoint("us-1"));
    assert!(log.starts_with(&console), "{log}");
    let (stop, start) = (json!({"running": false}), json!({"running": true}));
    assert_eq!(redis(&cluster, "eu", "INCR n"), "(integer) 1");
    for own in ["dev/nodes/us-1", "dev/regions/us"] {
        let answer = cluster.post("us-1", own, &stop);
        assert_eq!(answer.status, 400);
        assert!(answer.body.contains(&cluster.endpoint("eu-1")));
    }
    assert_eq!(cluster.post("us-1", "dev/nodes/mars", &stop).status, 404);
    let state = post(&cluster, "dev/regions/eu", &stop);
    assert_eq!(state["nodes"][1]["running"], false);
    let ping = json!({"command": "PING"});
    assert_eq!(cluster.post("us-1", "dev/redis/eu", &ping).status, 503);

    // A node that cannot start does not end the others.
    let taken = TcpListener::bind(cluster.endpoint("eu-1")).unwrap();
    let answer = cluster.post("us-1", "dev/nodes/eu-1", &start);
    assert_eq!(answer.status, 503, "{answer:?}");
    drop(taken);
    // A process that another test is starting may still hold a copy of the listener.
    let is_closed = async || HttpClient::connect(&cluster.endpoint("eu-1")).is_err();
    until("the port is free", is_closed).await;
    let state = post(&cluster, "dev/nodes/eu-1", &start);
    assert_eq!(state["nodes"][1]["running"], true);
    cluster.ready_all(&["us-1", "eu-1"]).await;
    assert_eq!(redis(&cluster, "eu", "INCR n"), "(integer) 2");
}

#[tokio::test]
async fn the_prompt_answers_as_redis_cli_and_the_load_uses_both_protocols() {
    let cluster = playground("prompt", 1).await;
    for (command, printed) in [
        (r#"RPUSH l "a b" '<i>' "\xff""#, "(integer) 3"),
        ("lrange l 0 -1", "1) \"a b\"\n2) \"<i>\"\n3) \"\\xff\""),
        ("GET l", "(error) WRONGTYPE"),
        ("GET \"l", "(error) ERR Protocol error: unbalanced quotes"),
        ("BLPOP none 0.01", "(nil)"),
        ("subscribe news", "(error) ERR this prompt keeps no"),
        ("INFO server", "# Server"),
    ] {
        let text = redis(&cluster, "eu", command);
        assert!(text.starts_with(printed), "{command}: {text}");
    }
    let typed = |body| post(&cluster, "dev/redis/eu", &body);
    assert_eq!(typed(json!({"command": "select 3"}))["database"], 3);
    let elsewhere = typed(json!({"command": "LLEN l", "database": 3}));
    assert_eq!(elsewhere["text"], "(integer) 0");
    let two = json!({"command": "PING\nPING"});
    assert_eq!(cluster.post("us-1", "dev/redis/eu", &two).status, 400);
    let other_page = "POST /v1/dev/load\norigin: http://shop.example";
    assert_eq!(cluster.http("us-1", other_page, "{}").status, 403);

    let load = |running| post(&cluster, "dev/load", &json!({"running": running}));
    assert_eq!(load(true)["load"], true);
    for keyspace in ["default", "redis"] {
        until("the load writes", async || {
            cluster.get("us-1", &format!("keys/{keyspace}?prefix=load:"))["items"] != json!([])
        })
        .await;
    }
    assert_eq!(load(false)["load"], false);
}
