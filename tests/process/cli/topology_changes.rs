//! Changes of the topology of a running cluster, with the commands of `docs/operations.md`.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use sterna_client::{Client, Error};
use sterna_placement::Topology;
use tokio::task::JoinSet;
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

use super::{SIBLINGS, dev};
use crate::harness::{
    KEYSPACE, MANY_NODES, ProcessCluster, assert_has, expect_exit, local_topology, node_entry,
    printed_by, topology, topology_with, until, without,
};

/// Writes all the time. Returns the number of writes, and the errors.
async fn write(client: Client, name: &str, stop: CancellationToken) -> (usize, Vec<Error>) {
    let (mut written, mut errors) = (0, Vec::new());
    let mut pace = interval(Duration::from_millis(10));
    while !stop.is_cancelled() {
        pace.tick().await;
        let key = format!("{name}-{written}");
        let value = Bytes::from(key.clone());
        match client.put(KEYSPACE, key.as_bytes(), value).await {
            Ok(_) => written += 1,
            Err(error) => errors.push(error),
        }
    }
    (written, errors)
}

/// A region gets more nodes, another one comes and goes, and no write fails.
#[tokio::test(flavor = "multi_thread")]
async fn timed_nodes_and_regions_come_and_go_while_clients_write() {
    // Its writes have the default timeout, so its nodes must not compete with another large cluster.
    let _turn = MANY_NODES.lock().await;
    let first = topology_with("changes", &[("us", 3), ("eu", 3)], "", SIBLINGS);
    let cluster = ProcessCluster::launch_dev(&first).await;
    let (us, eu) = first.split_at(first.rfind("[[region]]").unwrap());
    let (eu, rest) = eu.split_at(eu.find("[[keyspace]]").unwrap());
    let mut next = format!("{us}{}{eu}", node_entry("us", 4));
    write!(next, "[[region]]\nname = \"ap\"\n\n{}", node_entry("ap", 1)).unwrap();
    next += &rest.replace("replication = 3", "replication = 1");
    cluster.write("next.toml", &next);
    let next = Topology::parse("next.toml", &next).unwrap();

    let stop = CancellationToken::new();
    let mut writers = JoinSet::new();
    for name in ["us-1", "eu-2"] {
        writers.spawn(write(cluster.strict_client(name), name, stop.clone()));
    }
    let plan = cluster.succeed("us-1", "topology plan next.toml");
    assert_has(&plan, &["add region ap", "add node us-4"]);
    cluster.succeed("us-1", "topology apply next.toml");
    let new_region = Client::new(&next.node_named("ap-1").unwrap().http).unwrap();
    let found = new_region.get(KEYSPACE, b"us-1-0").await.unwrap();
    assert!(found.is_some());
    cluster.succeed("us-1", "topology apply topology.toml");
    cluster.succeed("us-1", "topology status");
    let history = cluster.succeed("us-1", "topology history");
    assert!(history.contains("remove region ap"), "{history}");
    // A slow machine may not have got that far yet.
    for node in ["us-1", "eu-2"] {
        cluster.retry(node, &format!("get {node}-100")).await;
    }
    stop.cancel();
    for (written, errors) in writers.join_all().await {
        assert!(written > 100 && errors.is_empty(), "{written}: {errors:?}");
    }
    // The region returns at once, and is removed again from one of its own nodes.
    cluster.succeed("us-1", "topology apply next.toml");
    let mut apply = cluster.sterna("topology apply topology.toml --endpoint");
    expect_exit(0, apply.arg(&next.node_named("ap-1").unwrap().http));
    // So does one that was there from the start.
    cluster.write("us.toml", without(&first, "eu"));
    cluster.succeed("us-1", "topology apply us.toml");
    cluster.succeed("us-1", "topology apply topology.toml");
    cluster.succeed("us-1", "verify --wait 60s");
}

/// Runs the commands of the section about changes in `docs/operations.md`, as they are there.
#[tokio::test(flavor = "multi_thread")]
async fn the_commands_of_the_runbook_work() {
    // Beyond the ports of the other tests.
    const OFFSET: u16 = 23_000;
    let text = include_str!("../../../docs/operations.md");
    let (_, section) = text.split_once("## Changing the topology\n").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let blocks = section.split("```sh\n").skip(1);
    let script: String = blocks
        .map(|block| block.split("```").next().unwrap())
        .collect();
    let _turn = MANY_NODES.lock().await;
    let local = local_topology();
    let mut cluster = ProcessCluster::new(&local);
    cluster.write("regions/local.toml", local);
    cluster.spawn("dev", cluster.dev(&format!("--port-offset {OFFSET}")));
    let endpoint = format!("http://127.0.0.1:{}", 7101 + OFFSET);
    let client = Client::new(&endpoint).unwrap();
    until("the cluster is ready", async || {
        client.status().await.is_ok_and(|status| status.ready)
    })
    .await;
    cluster.wait_for_log("dev", "\nready").await;

    let mut script = cluster.script("bash", &format!("set -x\n{script}"));
    let printed = expect_exit(0, script.env("STERNA_ENDPOINT", endpoint));
    assert_has(&printed, &["milk"]);
}

/// Operators in regions that cannot reach each other apply different files.
#[tokio::test(flavor = "multi_thread")]
async fn of_two_changes_at_once_one_takes_effect() {
    let cluster = dev("two").await;
    let text = cluster.read("topology.toml");
    for name in ["a", "b"] {
        let keyspace = format!("\n[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\n");
        cluster.write(name, format!("{text}{keyspace}"));
    }
    cluster.succeed("us-1", "link cut us");
    // It waits until the other regions know.
    let mut first = cluster
        .command("us-1", "topology apply a")
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let refused = cluster.expect(2, "eu-1", "topology apply b");
    assert_has(&refused, &["region `us`"]);
    cluster.succeed("us-1", "link heal");
    assert!(first.wait().unwrap().success());
    for node in ["us-1", "eu-1", "ap-1"] {
        until("all regions have the same topology", async || {
            let status = cluster.client(node).status().await.unwrap();
            let names = status.keyspaces.iter().map(|keyspace| &keyspace.name);
            names.collect::<Vec<_>>() == ["default", "siblings", "a"]
        })
        .await;
    }
    // A change that was planned before the last one is refused.
    let late = post(&cluster, &json!({"epoch": 0, "by": "b"}));
    assert_eq!(late["error"]["code"], "topology_changed", "{late}");
}

/// Sends a change, or its end, without waiting for data to move. Returns the answer.
fn post(cluster: &ProcessCluster, body: &Value) -> Value {
    cluster.post("us-1", "topology", body).json()
}

/// A cluster, and its topology file with a further node. Nobody starts that node, so no change that has it is ever completed.
/// That needs separate processes, because `sterna dev` starts new nodes by itself.
async fn with_missing_node(name: &str) -> (ProcessCluster, String) {
    let text = topology(name, &[("us", 1), ("eu", 1), ("ap", 1)]) + SIBLINGS;
    let eu = "[[region]]\nname = \"eu\"";
    let next = text.replace(eu, &(node_entry("us", 2) + eu));
    (ProcessCluster::launch(&text).await, next)
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_changes_are_limited_and_not_undone_together() {
    let (cluster, text) = with_missing_node("unfinished").await;
    let with = |names: &[&str], comment: usize| {
        let keyspace = |name| format!("[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\n");
        let keyspaces: String = names.iter().map(keyspace).collect();
        format!("{text}\n{keyspaces}#{}", "-".repeat(comment))
    };
    // The epoch is counted here, because a node may answer a change before it shows the new topology.
    let mut epoch = 0;
    let mut send = |text: String, by: &str| {
        let answer = post(&cluster, &json!({"epoch": epoch, "text": text, "by": by}));
        if let Some(error) = answer.get("error") {
            return Err(error.to_string());
        }
        epoch += 1;
        assert_eq!(answer["unfinished"], epoch);
        Ok(())
    };
    let shows = async |epoch: u64| {
        let is_shown = async || cluster.get("us-1", "topology")["epoch"] == epoch;
        until("the node shows the change", is_shown).await;
    };
    let refused = send(with(&["a"], 0), "ada\n").unwrap_err();
    assert_has(&refused, &["control characters"]);
    send(with(&["a"], 0), "ada").unwrap();
    send(with(&["a", "b"], 0), "bo").unwrap();
    shows(2).await;
    let refused = printed_by(&cluster.run("us-1", "topology abort"));
    assert!(refused.contains("undo them all"), "{refused}");

    // Four such files fit into the limit of 4 MiB.
    let names = ["c", "d", "e", "f", "g", "h", "i"];
    for count in 1..=4 {
        send(with(&names[..count], 900_000), "bo").unwrap();
        shows(2 + count as u64).await;
    }
    for count in 5..=7 {
        let refused = send(with(&names[..count], 900_000), "bo").unwrap_err();
        assert_has(&refused, &["too large"]);
    }
    // Small changes still fit, and lead out.
    send(without(&with(&names[..1], 10), "us-2"), "bo").unwrap();
    shows(7).await;
    cluster.succeed("us-1", "topology apply topology.toml --yes");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_is_finished_in_all_regions() {
    let mut cluster = dev("upgrade").await;
    let nodes = ["us-1", "eu-1", "ap-1"];
    cluster.succeed("us-1", "upgrade status");
    // As if an earlier release had written the data.
    cluster.kill(&["dev"]);
    for node in nodes {
        fs::remove_file(cluster.path(&format!("data/{node}/topology.json"))).unwrap();
    }
    cluster.start_dev();
    cluster.ready_all(&nodes).await;
    cluster.expect(1, "eu-1", "upgrade status");
    cluster.succeed("eu-1", "upgrade finish");
    cluster.retry("ap-1", "upgrade status").await;
    let history = cluster.succeed("us-1", "topology history");
    assert!(history.contains("finish the upgrade"), "{history}");
}

/// Data of a keyspace that is pinned to a region appears neither on the disks of others nor in what they receive.
#[tokio::test(flavor = "multi_thread")]
async fn pinned_data_does_not_leave_its_region() {
    const VALUE_BYTES: usize = 100_000;
    const COUNT: usize = 50;
    let mut text = topology("pinned", &[("us", 1), ("eu", 1), ("ap", 1)]);
    text += "[[keyspace]]\nname = \"home\"\nmerge = \"lww\"\nregions = [\"eu\"]\n";
    let cluster = ProcessCluster::launch_dev(&text).await;
    let received = async |node: &str| {
        let reply = cluster.run(node, "status --json");
        let status: Value = serde_json::from_slice(&reply.stdout).unwrap();
        let peers = status["received_bytes"].as_object().unwrap().values();
        peers.map(|bytes| bytes.as_u64().unwrap()).sum::<u64>()
    };
    let before = [received("us-1").await, received("ap-1").await];
    let client = cluster.client("eu-1");
    let mut rng = fastrand::Rng::with_seed(1);
    for number in 0..COUNT {
        let mut value = vec![0; VALUE_BYTES];
        rng.fill(&mut value);
        let key = format!("pinned-key-{number}");
        client
            .put("home", key.as_bytes(), value.into())
            .await
            .unwrap();
        let key = format!("shared-key-{number}");
        client
            .put(KEYSPACE, key.as_bytes(), Bytes::new())
            .await
            .unwrap();
    }
    cluster.succeed("eu-1", "verify --wait 60s");
    for (node, before) in ["us-1", "ap-1"].into_iter().zip(before) {
        let received = received(node).await - before;
        assert!(received < VALUE_BYTES as u64 * 5, "{node}: {received}");
        let data = cluster.path("data").join(node);
        assert!(
            has_bytes(&data, b"shared-key-7"),
            "{node} lacks shared data"
        );
        assert!(!has_bytes(&data, b"pinned-key-"), "{node} has pinned data");
    }
    assert!(has_bytes(&cluster.path("data/eu-1"), b"pinned-key-7"));
}

/// Whether any file in a directory contains these bytes.
fn has_bytes(directory: &Path, wanted: &[u8]) -> bool {
    fs::read_dir(directory).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return has_bytes(&path, wanted);
        }
        let found = fs::read(path).unwrap();
        found.windows(wanted.len()).any(|window| window == wanted)
    })
}

/// Nobody waits for the change, and somebody tries to end it early.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_leaves_when_the_others_have_its_writes() {
    let cluster = dev("leaving").await;
    let text = cluster.read("topology.toml");
    // A slow link, so that the last writes are still on their way.
    cluster.succeed("us-1", "link set ap us --rtt 1000");
    cluster.succeed("us-1", "link set ap eu --rtt 1000");
    let stop = CancellationToken::new();
    let mut writers = JoinSet::new();
    writers.spawn(write(cluster.strict_client("ap-1"), "last", stop.clone()));
    until("the writes have begun", async || {
        let found = cluster.client("ap-1").get(KEYSPACE, b"last-50").await;
        found.is_ok_and(|found| found.is_some())
    })
    .await;
    let next = without(&text, "ap");
    let changed = post(&cluster, &json!({"epoch": 0, "by": "ada", "text": next}));
    assert_eq!(changed["epoch"], 1, "{changed}");
    let early = post(&cluster, &json!({"epoch": 1, "by": "ada"}));
    assert_eq!(early["error"]["code"], "topology_changed", "{early}");
    until("the change is complete", async || is_complete(&cluster)).await;
    stop.cancel();
    let (written, _) = writers.join_next().await.unwrap().unwrap();
    assert!(written > 50);
    for number in 0..written {
        let key = format!("last-{number}");
        let found = cluster.client("us-1").get(KEYSPACE, key.as_bytes()).await;
        assert!(found.unwrap().is_some(), "{key} is lost, of {written}");
    }
}

/// No command waits for the change. Until a new region has its data, it answers no reads.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_region_is_ready_when_it_has_its_data() {
    const KEYS: usize = 2_000;
    let text = topology("filling", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let mut cluster = ProcessCluster::launch_dev(&without(&text, "ap")).await;
    cluster.set_topology(&text);
    let lines = (0..KEYS).map(|key| format!("{{\"key\":\"k{key}\",\"value\":\"{key:05000}\"}}\n"));
    cluster.write("keys.ndjson", lines.collect::<String>());
    cluster.succeed("us-1", "import keys.ndjson --key key --value value");
    let changed = post(&cluster, &json!({"epoch": 0, "by": "ada", "text": text}));
    assert_eq!(changed["epoch"], 1, "{changed}");
    let client = cluster.client("ap-1");
    let mut early_rounds = 0;
    until("the new region is ready", async || {
        let is_ready = client.status().await.is_ok_and(|status| status.ready);
        early_rounds += usize::from(!is_ready);
        for key in [7, KEYS / 2, KEYS - 1] {
            // An early read is refused, or waits for the data. Once the node is ready, reads must succeed.
            match client.get(KEYSPACE, format!("k{key}").as_bytes()).await {
                Ok(found) => assert!(found.unwrap().value == format!("{key:05000}"), "k{key}"),
                Err(error) => assert!(!is_ready, "k{key}: {error}"),
            }
        }
        is_ready
    })
    .await;
    assert!(early_rounds > 0);
    until("the change is complete", async || is_complete(&cluster)).await;
}

/// Whether the last change is complete.
fn is_complete(cluster: &ProcessCluster) -> bool {
    let status = cluster.run("us-1", "topology status").status;
    status.success()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_operator_learns_what_became_of_a_change() {
    let (cluster, next) = with_missing_node("operators").await;
    let run_as = |user: &str, line: &str| {
        let mut command = cluster.command("us-1", &format!("topology {line}"));
        command.env("USER", user).stdin(Stdio::null());
        command
    };
    let text = cluster.read("topology.toml");
    let carts = format!("{text}\n[[keyspace]]\nname = \"carts\"\nmerge = \"lww\"\n");
    cluster.write("next.toml", next);
    cluster.write("carts.toml", carts);
    let ada = run_as("ada", "apply next.toml")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    until("the change has begun", async || !is_complete(&cluster)).await;
    expect_exit(0, &mut run_as("bo", "abort"));
    let told = ada.wait_with_output().unwrap();
    assert_eq!(told.status.code(), Some(1), "{}", printed_by(&told));
    assert_has(&printed_by(&told), &["no longer in effect", "bo"]);

    expect_exit(0, &mut run_as("ada", "apply carts.toml"));
    // An older file would drop the keyspace of somebody else.
    let refused = expect_exit(2, &mut run_as("bo", "apply topology.toml"));
    assert_has(&refused, &["by ada", "--yes"]);
    expect_exit(0, &mut run_as("bo", "apply topology.toml --yes"));
}
