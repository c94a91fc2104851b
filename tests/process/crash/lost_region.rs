//! A region is lost for good while clients write to it.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use serde_json::Value;
use sterna_core::{Token, Wall};
use sterna_wire::Utc;
use tokio::time::Instant;

use crate::harness::{KEYSPACE, ProcessCluster, assert_has, topology, until, without};

fn wall_clock() -> Wall {
    let since = UNIX_EPOCH.elapsed().unwrap();
    Wall(u64::try_from(since.as_micros()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_only_a_lost_region_had_is_reported_and_can_be_exported() {
    // The regions are so far from each other that the last writes cannot have arrived.
    let text = topology("lost", &[("us", 1), ("eu", 1)]).replace("rtt_ms = 4\n", "rtt_ms = 1000\n");
    let mut cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    let lost = |cluster: &ProcessCluster| cluster.run("eu-1", "topology lost us --json");
    until("the other region hears from it", async || {
        !lost(&cluster).status.success()
    })
    .await;

    let client = cluster.client("us-1");
    let mut written = BTreeMap::new();
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        let key = format!("key-{}", written.len());
        let value = Bytes::from("value");
        client.put(KEYSPACE, key.as_bytes(), value).await.unwrap();
        written.insert(key, Utc(wall_clock()).to_string());
    }
    cluster.kill(&["us-1"]);
    until("the other region notices", async || {
        lost(&cluster).status.success()
    })
    .await;

    let report: Value = serde_json::from_slice(&lost(&cluster).stdout).unwrap();
    let mut complete_until = BTreeMap::new();
    for found in report["partitions"].as_array().unwrap() {
        assert_eq!(found["keyspace"], KEYSPACE);
        let until = found["complete_until"].as_str().unwrap().to_owned();
        complete_until.insert(found["partition"].as_u64().unwrap(), until);
    }
    let other = cluster.client("eu-1");
    let mut missing = 0;
    for (key, acknowledged_at) in &written {
        if other.get(KEYSPACE, key.as_bytes()).await.unwrap().is_none() {
            let partition = Token::of(key.as_bytes()).partition_index(4);
            let until = &complete_until[&u64::from(partition)];
            assert!(
                acknowledged_at >= until,
                "{key}: {acknowledged_at}, {until}"
            );
            missing += 1;
        }
    }
    assert!(missing > 0 && missing < written.len(), "{missing}");

    cluster.write("next.toml", without(&text, "us"));
    cluster.succeed("eu-1", "topology apply next.toml --force");

    // The region returns. Its node learns that it was removed, and does not start again.
    cluster.start("us-1");
    until("us refuses writes", async || {
        let written = cluster.run("us-1", "put late 1");
        assert!(!written.status.success());
        String::from_utf8_lossy(&written.stderr).contains("was removed")
    })
    .await;
    assert!(cluster.ended("us-1").await.success());
    cluster.start("us-1");
    assert_eq!(cluster.ended("us-1").await.code(), Some(4));
    let service = include_str!("../../../deploy/sterna.service");
    assert!(service.contains("\nRestartPreventExitStatus=4\n"));
    cluster.options = "--export-only";
    cluster.start("us-1");
    cluster.retry("us-1", "export rescued.ndjson").await;
    assert!(client.put(KEYSPACE, b"late", Bytes::new()).await.is_err());
    let rescued = cluster.read("rescued.ndjson");
    assert_eq!(rescued.lines().count(), written.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_rescued_node_of_three_exports_what_it_has() {
    let mut cluster = ProcessCluster::launch(&topology("rescued", &[("us", 3)])).await;
    cluster.succeed("us-1", "put saved 1");
    cluster
        .retry("us-1", "get saved --consistency eventual")
        .await;
    cluster.stop("us-1").await;
    cluster.kill(&["us-2", "us-3"]);
    cluster.options = "--export-only";
    cluster.start("us-1");
    cluster.retry("us-1", "ls --consistency eventual").await;
    for command in ["export -", "export - --all", "ls"] {
        let report = cluster.succeed("us-1", &format!("{command} --consistency eventual"));
        assert_has(&report, &["saved"]);
    }

    // The node may lack writes that the others had, so only the user can say that this will do.
    for command in ["export - --patience 1ms", "ls"] {
        let refused = cluster.expect(2, "us-1", &format!("{command} --timeout 100ms"));
        assert_has(&refused, &["[unavailable]"]);
    }
}
