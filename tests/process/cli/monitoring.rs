//! What the operator of a running cluster sees.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use sterna_core::node::Stage;
use tokio::time::Instant;

use super::{SIBLINGS, dev, dev_command};
use crate::harness::process::{ProcessCluster, words};
use crate::harness::topology::topology;
use crate::harness::wait::until;

/// Sends a request to a node, and returns the response with its headers.
fn request(cluster: &ProcessCluster, node: &str, line: &str, body: &str) -> String {
    let mut connection = TcpStream::connect(cluster.endpoint(node)).unwrap();
    let length = body.len();
    write!(
        connection,
        "{line} HTTP/1.1\r\nhost: t\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_with_wrong_clocks_is_named_and_its_changes_still_arrive() {
    let nodes = ["us-1", "eu-1"];
    let mut cluster = ProcessCluster::new(&topology("clocks", &[("us", 1), ("eu", 1)], "", ""));
    for node in nodes {
        let mut command = cluster.serve(node, &cluster.file(), &cluster.path("certs"));
        command.arg("--emulate-links");
        cluster.spawn(node, command);
    }
    cluster.ready_all(&nodes).await;
    let put = |value: &str| {
        cluster.succeed("us-1", &["put", "k", value, "--consistency", "all_regions"]);
    };
    let set_clock = |offset_ms: i64| {
        let body = format!("{{\"offset_ms\":{offset_ms}}}");
        let response = request(&cluster, "us-1", "POST /v1/dev/clock", &body);
        assert!(response.contains("200 OK"), "{response}");
    };
    put("before");
    set_clock(120_000);
    for node in nodes {
        until("the wrong clocks are named", async || {
            let status = cluster.client(node).status().await.unwrap();
            let mut warnings = status.warnings.iter();
            warnings.any(|warning| warning.contains("clocks of region us are 1"))
        })
        .await;
    }
    put("while they are wrong");
    set_clock(0);
    put("after");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stages_of_writes_add_up_to_their_latency_and_show_the_delay_of_a_link() {
    const WRITES: u32 = 40;
    let nodes = ["us-1", "us-2", "us-3", "eu-1"];
    let text = topology("stages", &[("us", 3), ("eu", 1)], "", "");
    let mut cluster = ProcessCluster::new(&text.replace("rtt_ms = 4", "rtt_ms = 400"));
    cluster.spawn("dev", dev_command(&cluster));
    cluster.ready_all(&nodes).await;
    let stages = async |node| cluster.client(node).status().await.unwrap().stages;
    let client = cluster.client("us-1");
    let mut seen = Duration::ZERO;
    for number in 0..WRITES {
        let began = Instant::now();
        let key = number.to_string();
        let written = client.put("default", key.as_bytes(), "v".into()).await;
        written.unwrap();
        seen += began.elapsed();
    }
    let metric = |name: &str| -> f64 {
        let metrics = request(&cluster, "us-1", "GET /metrics", "");
        let line = metrics.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().trim().parse().unwrap()
    };
    until("the client's node has counted all writes", async || {
        metric("sterna_write_stage_seconds_count{stage=\"syncing\"}") >= f64::from(WRITES)
    })
    .await;
    let sum = |stage: Stage| {
        let name = stage.name();
        metric(&format!(
            "sterna_write_stage_seconds_sum{{stage=\"{name}\"}}"
        ))
    };
    let local = Stage::ALL.into_iter().filter(|it| it.is_before_reply());
    let local: f64 = local.map(sum).sum();
    let served = metric("sterna_request_seconds_sum{op=\"put\",outcome=\"ok\"}");
    println!("stages {local} s, requests {served} s, client {seen:?}");
    assert!(local <= seen.as_secs_f64() && local >= served / 2.0);
    assert!(sum(Stage::Forwarding) > 0.0 && sum(Stage::Syncing) > 0.0);

    until("the other region has merged changes", async || {
        stages("eu-1").await.mean(Stage::Merging).is_some()
    })
    .await;
    let far = stages("eu-1").await;
    let crossing = far.mean(Stage::Crossing).unwrap();
    println!("{far:?}");
    // A round trip would be too long.
    assert!((150..400).contains(&crossing.as_millis()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_verified_while_clients_write_and_has_metrics_after_two_regions_have_left() {
    let mut cluster = dev("monitoring").await;
    let args = ["bench", "--rate", "20", "--duration", "15s"];
    cluster.spawn("bench", cluster.command("us-1", &args));
    until("clients write", async || {
        let output = cluster.run("us-1", &["ls"]);
        words(&output).contains("bench-")
    })
    .await;
    let output = cluster.run("us-1", &["verify"]);
    // 2 if the clients write too fast for this machine.
    assert_ne!(output.status.code(), Some(1), "{}", words(&output));

    let all = fs::read_to_string(cluster.file()).unwrap();
    let (us, others) = all.split_at(all.rfind("[[region]]\nname = \"eu\"").unwrap());
    let (_, keyspace) = others.split_at(others.find("[[keyspace]]").unwrap());
    let (keyspace, _) = keyspace.split_once("[[link]]").unwrap();
    fs::write(cluster.path("us.toml"), [us, keyspace, SIBLINGS].concat()).unwrap();
    cluster.succeed("us-1", &["topology", "apply", "us.toml"]);
    let metrics = request(&cluster, "us-1", "GET /metrics", "");
    assert!(metrics.contains("200 OK"), "{metrics}");
    assert!(metrics.contains("\nsterna_ready 1\n"), "{metrics}");
    assert!(!metrics.contains("peer=\""), "{metrics}");
}
