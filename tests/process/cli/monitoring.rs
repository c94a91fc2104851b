//! What the operator of a running cluster sees.

use std::time::Duration;

use sterna_core::node::Stage;
use tokio::time::Instant;

use super::dev;
use crate::harness::{ProcessCluster, printed_by, topology, until, without};

#[tokio::test(flavor = "multi_thread")]
async fn a_region_with_wrong_clocks_is_named_and_its_changes_still_arrive() {
    let nodes = ["us-1", "eu-1"];
    let text = topology("clocks", &[("us", 1), ("eu", 1)]);
    let cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    let put = |value: &str| {
        cluster.succeed("us-1", &format!("put k {value} --consistency all_regions"));
    };
    let set_clock = |offset_ms: i64| {
        let body = format!("{{\"offset_ms\":{offset_ms}}}");
        let response = cluster.http("us-1", "POST /v1/dev/clock", &body);
        assert_eq!(response.status, 200, "{response:?}");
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
    put("meanwhile");
    set_clock(0);
    put("after");
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_the_stages_of_writes_add_up_to_their_latency_and_show_the_delay_of_a_link() {
    const WRITES: u32 = 40;
    let text = topology("stages", &[("us", 3), ("eu", 1)]);
    let cluster = ProcessCluster::launch_dev(&text.replace("rtt_ms = 4", "rtt_ms = 1000")).await;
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
    let metric = |name: &str| cluster.metric("us-1", name);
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
    assert!((375..1000).contains(&crossing.as_millis()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_verified_while_clients_write_and_has_metrics_after_two_regions_have_left() {
    let mut cluster = dev("monitoring").await;
    let bench = cluster.command("us-1", "bench --rate 20 --duration 15s");
    cluster.spawn("bench", bench);
    until("clients write", async || {
        let output = cluster.run("us-1", "ls");
        printed_by(&output).contains("bench-")
    })
    .await;
    let output = cluster.run("us-1", "verify");
    // 2 if the clients write too fast for this machine.
    assert_ne!(output.status.code(), Some(1), "{}", printed_by(&output));

    let all = cluster.read("topology.toml");
    cluster.write("us.toml", without(&without(&all, "eu"), "ap"));
    cluster.succeed("us-1", "topology apply us.toml");
    let metrics = cluster.http("us-1", "GET /metrics", "").success().body;
    assert!(metrics.contains("\nsterna_ready 1\n"), "{metrics}");
    assert!(!metrics.contains("peer=\""), "{metrics}");
}
