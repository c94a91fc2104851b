//! The playground of `sterna dev`.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};

use super::dev_command;
use crate::harness::process::{ProcessCluster, words};
use crate::harness::programs::lacks;
use crate::harness::topology::{free_port, topology};
use crate::harness::wait::until;

const KEYSPACES: &str = "
[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n
[[keyspace]]\nname = \"siblings\"\nmerge = \"siblings\"\n
[[keyspace]]\nname = \"kept\"\nmerge = \"lww\"\nconflicts_kept_s = 600\n
[[keyspace]]\nname = \"home\"\nmerge = \"lww\"\nregions = [\"us\"]\n";

/// Runs `sterna dev` with one node in `us` and some in `eu`, all with Redis endpoints.
pub(crate) async fn playground(name: &str, eu_nodes: usize) -> ProcessCluster {
    let text = topology(name, &[("us", 1), ("eu", eu_nodes)], "", KEYSPACES);
    let lines = text.lines().map(|line| {
        if line.starts_with("peer = ") {
            format!("{line}\nredis = \"127.0.0.1:{}\"\n", free_port())
        } else {
            format!("{line}\n")
        }
    });
    let mut cluster = ProcessCluster::new(&lines.collect::<String>());
    cluster.spawn("dev", dev_command(&cluster));
    let nodes: Vec<_> = cluster.topology.nodes().map(|node| &node.name).collect();
    cluster.ready_all(&nodes).await;
    cluster
}

/// The status and the JSON of a response.
pub(crate) fn curl(url: &str, arguments: &[&str]) -> (u16, Value) {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--globoff",
        "--write-out",
        "\n%{http_code}",
        url,
    ]);
    let text = words(&curl.args(arguments).output().unwrap());
    let (body, status) = text.trim_end().rsplit_once('\n').unwrap();
    let body = serde_json::from_str(body).unwrap_or_default();
    (status.parse().unwrap(), body)
}

pub(crate) fn get(cluster: &ProcessCluster, path: &str) -> Value {
    let (status, body) = curl(&format!("{}/v1/{path}", cluster.endpoint("us-1")), &[]);
    assert_eq!(status, 200, "{path}: {body}");
    body
}

fn try_post(cluster: &ProcessCluster, node: &str, path: &str, body: &Value) -> (u16, Value) {
    let file = cluster.path("body");
    fs::write(&file, body.to_string()).unwrap();
    let url = format!("{}/v1/{path}", cluster.endpoint(node));
    curl(&url, &["--data-binary", &format!("@{}", file.display())])
}

pub(crate) fn post_to(cluster: &ProcessCluster, node: &str, path: &str, body: &Value) -> Value {
    let (status, answer) = try_post(cluster, node, path, body);
    assert!(status < 300, "{path}: {answer}");
    answer
}

pub(crate) fn post(cluster: &ProcessCluster, path: &str, body: &Value) -> Value {
    post_to(cluster, "us-1", path, body)
}

/// What the prompt of a region prints.
pub(crate) fn redis(cluster: &ProcessCluster, region: &str, command: &str) -> String {
    let path = format!("dev/redis/{region}");
    let answer = post(cluster, &path, &json!({"command": command}));
    answer["text"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_region_stops_and_starts_with_its_data() {
    if lacks("curl") {
        return;
    }
    let cluster = playground("switch", 1).await;
    let log = fs::read_to_string(cluster.log_path("dev")).unwrap();
    let console = format!("console: http://{}/ui\n", cluster.endpoint("us-1"));
    assert!(log.starts_with(&console), "{log}");
    let (stop, start) = (json!({"running": false}), json!({"running": true}));
    assert_eq!(redis(&cluster, "eu", "INCR n"), "(integer) 1");
    for own in ["dev/nodes/us-1", "dev/regions/us"] {
        let (status, answer) = try_post(&cluster, "us-1", own, &stop);
        assert_eq!(status, 400);
        assert!(answer.to_string().contains(&cluster.endpoint("eu-1")));
    }
    assert_eq!(try_post(&cluster, "us-1", "dev/nodes/mars", &stop).0, 404);
    let state = post(&cluster, "dev/regions/eu", &stop);
    assert_eq!(state["nodes"][1]["running"], false);
    let ping = json!({"command": "PING"});
    assert_eq!(try_post(&cluster, "us-1", "dev/redis/eu", &ping).0, 503);

    // A node that cannot start does not end the others.
    let taken = TcpListener::bind(cluster.endpoint("eu-1")).unwrap();
    let (status, answer) = try_post(&cluster, "us-1", "dev/nodes/eu-1", &start);
    assert_eq!(status, 503, "{answer}");
    drop(taken);
    let state = post(&cluster, "dev/nodes/eu-1", &start);
    assert_eq!(state["nodes"][1]["running"], true);
    cluster.ready_all(&["us-1", "eu-1"]).await;
    assert_eq!(redis(&cluster, "eu", "INCR n"), "(integer) 2");
}

#[tokio::test]
async fn the_prompt_answers_as_redis_cli_and_the_load_uses_both_protocols() {
    if lacks("curl") {
        return;
    }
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
    assert_eq!(try_post(&cluster, "us-1", "dev/redis/eu", &two).0, 400);
    let url = format!("{}/v1/dev/load", cluster.endpoint("us-1"));
    let other_page = ["-H", "Origin: http://shop.example", "-d", "{}"];
    assert_eq!(curl(&url, &other_page).0, 403);

    let load = |running| post(&cluster, "dev/load", &json!({"running": running}));
    assert_eq!(load(true)["load"], true);
    for keyspace in ["default", "redis"] {
        until("the load writes", async || {
            get(&cluster, &format!("keys/{keyspace}?prefix=load:"))["items"] != json!([])
        })
        .await;
    }
    assert_eq!(load(false)["load"], false);
}
