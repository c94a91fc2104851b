//! Status endpoints, and the links of a development cluster.

use std::sync::{Arc, Mutex};

use serde_json::json;
use sterna_core::{CLUSTER_VERSION, Limits, Outcome, Unavailable};
use sterna_wire::json::{LinkChange, LinkState};

use super::super::{LinkControl, NoLink, Options};
use super::client::Server;
use crate::node::{DiskShortage, NotReady};

#[tokio::test]
async fn health_and_readiness_differ() {
    let server = Server::start().await;
    assert_eq!(server.get("/healthz").await.text(), "ok\n");
    assert_eq!(server.get("/readyz").await.text(), "ready\n");
    *server.fake.not_ready.lock().unwrap() = vec![
        NotReady::Partitions {
            all: 8,
            with_leader: 7,
        },
        NotReady::Disk(DiskShortage {
            free: 5,
            name: "disk_low_bytes",
            limit: 9,
        }),
    ];
    let ready = server.get("/readyz").await;
    assert_eq!(ready.status, 503);
    let status = server.get("/v1/status").await.json();
    assert_eq!(status["ready"], false);
    assert_eq!(status["is_disk_low"], true);

    for (index, words) in [
        "7 of 8 partitions",
        "5 free bytes, fewer than `disk_low_bytes` = 9",
    ]
    .iter()
    .enumerate()
    {
        assert!(ready.text().contains(words), "{}", ready.text());
        assert!(
            status["not_ready"][index].as_str().unwrap().contains(words),
            "{status}"
        );
    }
    server
        .fake
        .script(Outcome::Unavailable(Unavailable::DiskFull));
    let refused = server.put("/v1/kv/default/k", b"v").await;
    assert_eq!(refused.status, 503);
    assert!(
        refused.text().contains("`disk_low_bytes` = 9"),
        "{}",
        refused.text()
    );
    assert_eq!(server.get("/healthz").await.status, 200);
    assert_eq!(server.request("HEAD", "/healthz", b"").await.status, 200);
}

#[tokio::test]
async fn status_lists_regions_nodes_and_counters() {
    let server = Server::start().await;
    let mut status = server.get("/v1/status").await.json();
    let options = status["keyspace_options"].take();
    assert_eq!(options["redis"]["default"], true);
    assert_eq!(options["default"]["merge"], "lww");

    let expected = json!({
        "cluster": "test", "region": "us", "node": "us-1", "ready": true, "not_ready": [], "warnings": [],
        "partitions": 8, "available": 7, "leading": 6, "requests": 1, "level": CLUSTER_VERSION, "level_known": CLUSTER_VERSION,
        "peers": [{"node": "eu-1", "region": "eu", "up": true, "rtt_ms": 0.0, "level": CLUSTER_VERSION}],
        "nodes": [
            {"node": "us-1", "region": "us", "zone": "a", "http": "127.0.0.1:1", "peer": "127.0.0.1:2"},
            {"node": "eu-1", "region": "eu", "zone": "a", "http": "127.0.0.1:1", "peer": "127.0.0.1:2"},
        ],
        "keyspaces": [
            {"name": "default", "merge": "lww", "strong": false, "partition_count": 8, "regions": ["us", "eu"], "replication": 1, "consistency": "regional"},
            {"name": "everywhere", "merge": "lww", "strong": false, "partition_count": 8, "regions": ["us"], "replication": 1, "consistency": "all_regions"},
            {"name": "europe", "merge": "lww", "strong": false, "partition_count": 8, "regions": ["eu"], "replication": 1, "consistency": "regional"},
            {"name": "carts", "merge": "siblings", "strong": false, "partition_count": 8, "regions": ["us", "eu"], "replication": 1, "consistency": "regional"},
            {"name": "redis", "merge": "redis", "strong": false, "partition_count": 1, "regions": ["us", "eu"], "replication": 1, "consistency": "regional"},
        ],
        "limits": {"key_bytes_max": 8192, "value_bytes_max": 1_048_576},
        "counters": {"store_commits_total": 6},
        "sent_bytes": {"eu-1": 100}, "received_bytes": {"eu-1": 200},
        "epoch": 0, "keyspace_options": null, "first_ids": {},
        "stages": {}, "unavailable_strong": 0, "cluster_id": null, "split": [],
        "founders": [], "is_disk_low": false, "is_export_only": false, "silent_ms": {},
    });
    assert_eq!(status, expected);
    let regions = server.get("/v1/regions").await.json();
    let expected = json!({"region": "us", "pairs": [
        {"from": "eu", "to": "us", "lag_ms": 41, "backlog": 0, "divergence": 2},
        {"from": "us", "to": "eu", "lag_ms": null, "backlog": 5, "divergence": 0},
    ]});
    assert_eq!(regions, expected);
}

#[tokio::test]
async fn digests_are_listed() {
    let server = Server::start().await;
    let digests = server.get("/v1/digests").await.json();
    let root = "00000000000000000000000000000abc";
    let expected = json!({"node": "us-1", "cluster_id": null, "split": [], "partitions": [
        {"keyspace": "default", "partition": 3, "root": root},
    ]});
    assert_eq!(digests, expected);
}

#[tokio::test]
async fn metrics_count_operations() {
    let server = Server::start().await;
    server.put("/v1/kv/default/k", b"v").await;
    server.get("/v1/kv/default/k").await;
    server
        .post(
            "/v1/batch/default/put",
            b"{\"items\":[{\"key\":\"k\",\"delete\":true}]}",
        )
        .await;
    let metrics = server.get("/metrics").await;
    let text = metrics.text();
    for line in [
        "sterna_request_seconds_count{op=\"put\",outcome=\"ok\"} 1",
        "sterna_request_seconds_count{op=\"get\",outcome=\"ok\"} 1",
        "sterna_request_seconds_count{op=\"delete\",outcome=\"ok\"} 1",
        "sterna_replication_lag_seconds{from=\"eu\",to=\"us\"} 0.041",
        "sterna_replication_backlog{to=\"eu\"} 5",
        r#"sterna_replication_backlog_bytes{from="us",keyspace="default",to="eu"} 500"#,
        r#"sterna_replication_sent_bytes_total{from="us",keyspace="default",to="eu"} 70"#,
        r#"sterna_replication_received_bytes_total{from="eu",keyspace="default",to="us"} 80"#,
        r#"sterna_replication_scans{from="eu",keyspace="default",to="us"} 1"#,
        r#"sterna_replication_keyspace_lag_seconds{from="eu",keyspace="default",to="us"} 0.041"#,
        "sterna_antientropy_repaired_records_total{from=\"eu\"} 2",
        "sterna_sent_bytes_total{peer=\"eu-1\"} 100",
        "sterna_ip_sent_bytes_total{peer=\"eu-1\"} 206",
        "sterna_received_bytes_total{peer=\"eu-1\"} 200",
        "sterna_peer_up{peer=\"eu-1\"} 1",
        "sterna_store_commits_total 6",
        "sterna_ready 1",
        "sterna_bytes_in_flight 0",
    ] {
        assert!(text.lines().any(|have| have == line), "{line} in\n{text}");
    }
    assert!(text.contains("\nsterna_resident_bytes "));
}

#[derive(Debug)]
struct Links(Mutex<Vec<LinkState>>);

impl LinkControl for Links {
    fn links(&self) -> Vec<LinkState> {
        self.0.lock().unwrap().clone()
    }

    fn change(&self, a: &str, b: &str, change: LinkChange) -> Result<LinkState, NoLink> {
        let mut links = self.0.lock().unwrap();
        let link = links
            .iter_mut()
            .find(|link| (link.a == a && link.b == b) || (link.a == b && link.b == a))
            .ok_or(NoLink)?;
        link.cut = change.cut.unwrap_or(link.cut);
        link.rtt_ms = change.rtt_ms.unwrap_or(link.rtt_ms);
        link.bandwidth_mbit = change.bandwidth_mbit.unwrap_or(link.bandwidth_mbit);
        Ok(link.clone())
    }
}

fn link(a: &str, b: &str) -> LinkState {
    LinkState {
        a: a.to_owned(),
        b: b.to_owned(),
        rtt_ms: 80.0,
        jitter_ms: 0.0,
        loss: 0.0,
        bandwidth_mbit: Some(10.0),
        cut: false,
    }
}

#[tokio::test]
async fn links_are_listed_changed_and_cut() {
    let links = Links(Mutex::new(vec![
        link("us", "eu"),
        link("eu", "ap"),
        link("us", "ap"),
    ]));
    let options = Options {
        links: Some(Arc::new(links)),
        ..Options::default()
    };
    let server = Server::start_with(Limits::default(), options).await;
    let all = server.get("/v1/dev/links").await.json();
    assert_eq!(all["links"].as_array().unwrap().len(), 3);
    assert_eq!(all["links"][0]["rtt_ms"], 80.0);

    let change = b"{\"rtt_ms\":150,\"bandwidth_mbit\":null}";
    let changed = server.post("/v1/dev/links/eu/us", change).await.json();
    assert_eq!(
        (&changed["rtt_ms"], &changed["bandwidth_mbit"]),
        (&json!(150.0), &json!(null))
    );
    let cut = server
        .post("/v1/dev/links/ap/*", b"{\"cut\":true}")
        .await
        .json();
    assert_eq!(cut["links"].as_array().unwrap().len(), 2);
    let all = server.get("/v1/dev/links").await.json();
    let cuts: Vec<_> = (0..3).map(|n| all["links"][n]["cut"] == true).collect();
    assert_eq!(cuts, [false, true, true]);

    for (path, body, code) in [
        ("us/mars", "{\"cut\":true}", "no_link"),
        ("mars/*", "{\"cut\":true}", "no_link"),
        ("us/eu", "{}", "bad_body"),
        ("us/eu", "{\"loss\":2}", "bad_body"),
        ("us/eu", "{\"rtt_ms\":-1}", "bad_body"),
        ("us/eu", "{\"bandwidth_mbit\":0}", "bad_body"),
        ("us/eu", "{\"speed\":0}", "bad_body"),
    ] {
        let answer = server.post(&format!("/v1/dev/links/{path}"), body).await;
        assert_eq!(answer.code(), code, "{path} {body}");
    }
}

#[tokio::test]
async fn other_clusters_have_no_links() {
    let server = Server::start().await;
    assert_eq!(server.get("/v1/dev/links").await.code(), "no_route");
    let cut = server.post("/v1/dev/links/us/eu", b"{\"cut\":true}").await;
    assert_eq!(cut.refusal(), "404 no_route");
}

#[tokio::test]
async fn a_scrub_answers_with_the_state_before() {
    let server = Server::start().await;
    let scrub = server.post("/v1/scrub", b"").await.json();
    let expected = json!({"running": false, "passes": 2, "partitions_done": 0});
    assert_eq!(scrub, expected);
}

#[tokio::test]
async fn the_question_whether_to_stop_can_be_delayed() {
    let server = Server::start().await;
    let began = tokio::time::Instant::now();

    let delayed = server.get("/stopz?delay=300ms&wait=1ms").await;

    assert!(delayed.text().starts_with("may "), "{delayed:?}");
    assert!(began.elapsed().as_millis() >= 300);
    assert_eq!(server.get("/stopz?delay=2h").await.code(), "bad_query");
}
