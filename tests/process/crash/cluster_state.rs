//! What one node tells about the whole cluster, before and during an outage.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::{ProcessCluster, free_port, topology_with, until};

const NODES: [&str; 3] = ["us-1", "eu-1", "ap-1"];
/// In one region, so that expired keys are deleted at once.
const REDIS: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\nregions = [\"eu\"]\nconfined = false\nreplication = 1\n";

async fn start(name: &str) -> ProcessCluster {
    let text = topology_with(name, &[("us", 1), ("eu", 1), ("ap", 1)], "", REDIS);
    let text = text.replace("name = \"eu\"\n", "name = \"eu\"\nlocation = [50.1, 8.7]\n");
    let redis = format!("id = \"eu-1\"\nredis = \"127.0.0.1:{}\"\n", free_port());
    let text = text.replace("id = \"eu-1\"\n", &redis);
    ProcessCluster::launch_with(&text, "--emulate-links").await
}

/// Asks `us-1` until its answer satisfies a condition, and returns that answer.
async fn answer_when(
    cluster: &ProcessCluster,
    path: &str,
    what: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let mut answer = Value::Null;
    until(what, async || {
        answer = cluster.get("us-1", path);
        condition(&answer)
    })
    .await;
    answer
}

/// Waits until there are exactly these findings, apart from those about this machine's settings.
async fn overview_with(cluster: &ProcessCluster, kinds: &[&str]) -> Value {
    answer_when(
        cluster,
        "cluster",
        &format!("the findings are {kinds:?}"),
        |overview| {
            let findings = overview["findings"].as_array().unwrap().iter();
            let found = findings.map(|finding| finding["kind"].as_str().unwrap());
            found
                .filter(|kind| *kind != "node_warning")
                .eq(kinds.iter().copied())
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_link_is_bypassed_and_a_dead_region_keeps_its_last_report() {
    let mut cluster = start("outage").await;
    let healthy = overview_with(&cluster, &[]).await;
    assert_eq!(healthy["regions"][1]["location"], json!([50.1, 8.7]));
    assert_eq!(healthy["regions"][1]["state"], "ok");
    assert_eq!(healthy["upgrade"], Value::Null);

    let set_cut = |cluster: &ProcessCluster, is_cut: bool| {
        for node in ["us-1", "eu-1"] {
            let body = json!({ "cut": is_cut });
            cluster.post(node, "dev/links/us/eu", &body).success();
        }
    };
    set_cut(&cluster, true);
    let cut = overview_with(&cluster, &["link_cut"]).await;
    let link = &cut["links"][0];
    assert_eq!(
        json!([link["a"], link["b"], link["state"], link["relays"]]),
        json!(["us", "eu", "cut", ["ap"]])
    );
    let node = &cut["regions"][1]["nodes"][0];
    assert_eq!(
        json!([node["state"], node["via"]]),
        json!(["ready", "ap-1"])
    );

    set_cut(&cluster, false);
    overview_with(&cluster, &[]).await;
    cluster.kill(&["eu-1"]);
    let down = answer_when(
        &cluster,
        "cluster",
        "the region is called down",
        |overview| overview["findings"][0]["summary"] == "Region eu is down or cut off.",
    )
    .await;
    let node = &down["regions"][1]["nodes"][0];
    assert_eq!(node["state"], "unreachable");
    assert!(node["report_age_ms"].as_u64().unwrap() > 0);
    assert_eq!(node["report"]["version"], env!("CARGO_PKG_VERSION"));
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_the_overview_does_not_wait_long_for_a_region_that_has_just_died() {
    let mut cluster = start("died").await;
    overview_with(&cluster, &[]).await;

    cluster.kill(&["eu-1"]);
    let asked = Instant::now();
    cluster.get("ap-1", "cluster");
    assert!(asked.elapsed() < Duration::from_millis(2500));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_sizes_and_busy_keys_of_another_region_are_shown() {
    let cluster = start("counted").await;
    for key in [
        "default/hot",
        "default/hot",
        "default/hot",
        "default/cold",
        "redis/a",
    ] {
        let put = format!("PUT /v1/kv/{key}");
        cluster.http("eu-1", &put, "value").success();
    }
    cluster.succeed("eu-1", "put --keyspace redis --ttl 1s short value");
    let all = answer_when(
        &cluster,
        "cluster/keyspaces",
        "the keys are counted",
        |all| all["keyspaces"][0]["regions"][2]["keys"] == 2 && all["keyspaces"][1]["keys"] == 1,
    )
    .await;
    let default = &all["keyspaces"][0];
    assert_eq!(default["busiest"][0]["key"], "hot");
    assert_eq!(
        default["regions"][1]["partitions"][3],
        json!({ "index": 3, "leader": "eu-1", "replicas": ["eu-1"] })
    );
    answer_when(
        &cluster,
        "cluster/history",
        "the writes are in the history",
        |history| {
            let rates = history["regions"][1]["http"]["requests_per_second"]
                .as_array()
                .unwrap();
            assert_eq!(rates.len(), history["at_ms"].as_array().unwrap().len());
            (5.0 * rates.iter().filter_map(Value::as_f64).sum::<f64>()).round() >= 6.0
        },
    )
    .await;
    until("the expired key is counted", async || {
        let metrics = NODES.map(|node| cluster.http(node, "GET /metrics", "").success().body);
        metrics
            .iter()
            .any(|text| text.contains("\nsterna_expired_keys_total 1\n"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_key_is_shown_with_its_database() {
    let cluster = start("databases").await;
    let mut client = cluster.redis("eu-1");
    client.call("GET hot|SELECT 1|GET hot|GET hot|QUIT");
    let busiest = |all: &Value| all["keyspaces"][1]["busiest"].clone();
    let all = answer_when(&cluster, "cluster/keyspaces", "a key is busy", |all| {
        busiest(all) != json!([])
    })
    .await;
    let busiest = busiest(&all);
    for (busy, database) in [(&busiest[0], json!(1)), (&busiest[1], Value::Null)] {
        assert_eq!(
            (&busy["key"], &busy["database"]),
            (&json!("hot"), &database)
        );
    }
}
