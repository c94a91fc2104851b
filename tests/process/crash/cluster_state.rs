//! What one node tells about the whole cluster, before and during an outage.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::process::ProcessCluster;
use crate::harness::topology::{free_port, topology};
use crate::harness::wait::until;

const NODES: [&str; 3] = ["us-1", "eu-1", "ap-1"];
/// In one region, so that expired keys are deleted at once.
const REDIS: &str =
    "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\nregions = [\"eu\"]\nreplication = 1\n";

async fn start(name: &str) -> ProcessCluster {
    let text = topology(name, &[("us", 1), ("eu", 1), ("ap", 1)], "", REDIS);
    let text = text.replace("name = \"eu\"\n", "name = \"eu\"\nlocation = [50.1, 8.7]\n");
    let redis = format!("id = \"eu-1\"\nredis = \"127.0.0.1:{}\"\n", free_port());
    let text = text.replace("id = \"eu-1\"\n", &redis);
    let mut cluster = ProcessCluster::new(&text);
    for node in NODES {
        let mut command = cluster.serve(node, &cluster.file(), &cluster.path("certs"));
        command.arg("--emulate-links");
        cluster.spawn(node, command);
    }
    cluster.ready_all(&NODES).await;
    cluster
}

/// The body of the response to a request, which must succeed.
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
    assert!(response.starts_with("HTTP/1.1 2"), "{response}");
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// The value of a counter without labels.
pub(crate) fn metric(cluster: &ProcessCluster, node: &str, name: &str) -> u64 {
    let metrics = request(cluster, node, "GET /metrics", "");
    let line = metrics.lines().find(|line| line.starts_with(name)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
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
        answer =
            serde_json::from_str(&request(cluster, "us-1", &format!("GET {path}"), "")).unwrap();
        condition(&answer)
    })
    .await;
    answer
}

/// Waits until there are exactly these findings, apart from those about this machine's settings.
async fn overview_with(cluster: &ProcessCluster, kinds: &[&str]) -> Value {
    answer_when(
        cluster,
        "/v1/cluster",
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
            request(
                cluster,
                node,
                "POST /v1/dev/links/us/eu",
                &json!({ "cut": is_cut }).to_string(),
            );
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
    let asked = Instant::now();
    request(&cluster, "ap-1", "GET /v1/cluster", "");
    assert!(asked.elapsed() < Duration::from_millis(2500));
    let down = answer_when(
        &cluster,
        "/v1/cluster",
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
async fn requests_sizes_and_busy_keys_of_another_region_are_shown() {
    let cluster = start("counted").await;
    for key in [
        "default/hot",
        "default/hot",
        "default/hot",
        "default/cold",
        "redis/a",
    ] {
        request(&cluster, "eu-1", &format!("PUT /v1/kv/{key}"), "value");
    }
    cluster.succeed(
        "eu-1",
        &[
            "put",
            "--keyspace",
            "redis",
            "--ttl",
            "1s",
            "short",
            "value",
        ],
    );
    let all = answer_when(
        &cluster,
        "/v1/cluster/keyspaces",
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
        "/v1/cluster/history",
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
        let metrics = NODES.map(|node| request(&cluster, node, "GET /metrics", ""));
        metrics
            .iter()
            .any(|text| text.contains("\nsterna_expired_keys_total 1\n"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_key_is_shown_with_its_database() {
    let cluster = start("databases").await;
    let address = cluster.topology.node_named("eu-1").unwrap().redis.clone();
    let mut connection = TcpStream::connect(address.unwrap()).unwrap();
    connection
        .write_all(b"GET hot\r\nSELECT 1\r\nGET hot\r\nGET hot\r\nQUIT\r\n")
        .unwrap();
    connection.read_to_end(&mut Vec::new()).unwrap();
    let busiest = |all: &Value| all["keyspaces"][1]["busiest"].clone();
    let all = answer_when(&cluster, "/v1/cluster/keyspaces", "a key is busy", |all| {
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
