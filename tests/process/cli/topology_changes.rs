//! Changes of the topology of a running cluster, with the commands of `docs/operations.md`.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use sterna::placement::Topology;
use sterna_client::{Client, Error};
use tokio::task::JoinSet;
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

use super::{SIBLINGS, dev, dev_command, topology};
use crate::harness::process::{ProcessCluster, sterna, words};
use crate::harness::programs::lacks;
use crate::harness::topology::{KEYSPACE, free_port};
use crate::harness::wait::until;

fn node(name: &str, zone: &str) -> String {
    let (http, peer) = (free_port(), free_port());
    format!(
        "[[region.node]]\nid = \"{name}\"\nzone = \"{zone}\"\nhttp = \"127.0.0.1:{http}\"\npeer = \"127.0.0.1:{peer}\"\n\n"
    )
}

fn run(cluster: &ProcessCluster, args: &[&str]) -> String {
    cluster.succeed("us-1", &[&["topology"], args].concat())
}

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
async fn nodes_and_regions_come_and_go_while_clients_write() {
    let first = topology("changes", &[("us", 3), ("eu", 3)], "", SIBLINGS);
    let mut cluster = ProcessCluster::new(&first);
    cluster.spawn("dev", dev_command(&cluster));
    for node in ["us-1", "eu-1"] {
        cluster.ready(node, 5).await;
    }
    let (us, eu) = first.split_at(first.rfind("[[region]]").unwrap());
    let (eu, rest) = eu.split_at(eu.find("[[keyspace]]").unwrap());
    let mut next = format!("{us}{}{eu}", node("us-4", "4"));
    write!(next, "[[region]]\nname = \"ap\"\n\n{}", node("ap-1", "1")).unwrap();
    next += &rest.replace("replication = 3", "replication = 1");
    fs::write(cluster.path("next.toml"), &next).unwrap();
    let next = Topology::parse("next.toml", &next).unwrap();

    let stop = CancellationToken::new();
    let mut writers = JoinSet::new();
    for name in ["us-1", "eu-2"] {
        writers.spawn(write(cluster.client(name), name, stop.clone()));
    }
    let plan = run(&cluster, &["plan", "next.toml"]);
    assert!(
        plan.contains("add region ap") && plan.contains("add node us-4"),
        "{plan}"
    );
    run(&cluster, &["apply", "next.toml"]);
    let new_region = Client::new(&next.node_named("ap-1").unwrap().http).unwrap();
    let found = new_region.get(KEYSPACE, b"us-1-0").await.unwrap();
    assert!(found.is_some());
    run(&cluster, &["apply", "topology.toml"]);
    run(&cluster, &["status"]);
    let history = run(&cluster, &["history"]);
    assert!(history.contains("remove region ap"), "{history}");
    stop.cancel();
    for (written, errors) in writers.join_all().await {
        assert!(written > 100 && errors.is_empty(), "{written}: {errors:?}");
    }
    // The region returns at once, and is removed again from one of its own nodes.
    run(&cluster, &["apply", "next.toml"]);
    let mut from_there = sterna();
    from_there
        .args(["topology", "apply", "topology.toml"])
        .args(["--endpoint", &next.node_named("ap-1").unwrap().http])
        .current_dir(cluster.path(""));
    let output = from_there.output().unwrap();
    assert!(output.status.success(), "{}", words(&output));
    // So does one that was there from the start.
    let link = "[[link]]\nbetween = [\"us\", \"eu\"]\nrtt_ms = 4\n";
    let only_us = [us, rest].concat().replace(link, "");
    fs::write(cluster.path("us.toml"), only_us).unwrap();
    run(&cluster, &["apply", "us.toml"]);
    run(&cluster, &["apply", "topology.toml"]);
    cluster.succeed("us-1", &["verify", "--wait", "60s"]);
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
    let local = include_str!("../../../regions/local.toml");
    let mut cluster = ProcessCluster::new(local);
    fs::create_dir(cluster.path("regions")).unwrap();
    fs::write(cluster.path("regions/local.toml"), local).unwrap();
    let mut dev = sterna();
    dev.args(["dev", "--plain", "--port-offset", &OFFSET.to_string()])
        .current_dir(cluster.path(""));
    cluster.spawn("dev", dev);
    let endpoint = format!("http://127.0.0.1:{}", 7101 + OFFSET);
    let client = Client::new(&endpoint).unwrap();
    until("the cluster is ready", async || {
        client.status().await.is_ok_and(|status| status.ready)
    })
    .await;
    let program = Path::new(env!("CARGO_BIN_EXE_sterna")).parent().unwrap();
    let path = format!("{}:{}", program.display(), std::env::var("PATH").unwrap());
    let output = Command::new("bash")
        .args(["-exc", &script])
        .current_dir(cluster.path(""))
        .env("PATH", path)
        .env("STERNA_ENDPOINT", endpoint)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", words(&output));
    assert!(words(&output).ends_with("milk\n") || words(&output).contains("milk"));
}

/// Operators in regions that cannot reach each other apply different files.
#[tokio::test(flavor = "multi_thread")]
async fn of_two_changes_at_once_one_takes_effect() {
    if lacks("curl") {
        return;
    }
    let cluster = dev("two").await;
    let text = fs::read_to_string(cluster.file()).unwrap();
    for name in ["a", "b"] {
        let keyspace = format!("\n[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\n");
        fs::write(cluster.path(name), format!("{text}{keyspace}")).unwrap();
    }
    assert!(cluster.run("us-1", &["link", "cut", "us"]).status.success());
    // It waits until the other regions know.
    let mut first = cluster
        .command("us-1", &["topology", "apply", "a"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let refused = cluster.run("eu-1", &["topology", "apply", "b"]);
    assert_eq!(refused.status.code(), Some(2), "{}", words(&refused));
    assert!(
        words(&refused).contains("region `us`"),
        "{}",
        words(&refused)
    );
    assert!(cluster.run("us-1", &["link", "heal"]).status.success());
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
    let url = format!("http://{}/v1/topology", cluster.endpoint("us-1"));
    let late = Command::new("curl")
        .args(["-sd", r#"{"epoch":0,"by":"b"}"#, &url])
        .output();
    let refused = words(&late.unwrap());
    assert!(refused.contains("topology_changed"), "{refused}");
}

/// Sends a change without waiting for its end.
fn send(cluster: &ProcessCluster, text: &str, by: &str) -> String {
    let url = format!("http://{}/v1/topology", cluster.endpoint("us-1"));
    let answer = Command::new("curl").args(["-s", &url]).output().unwrap();
    let known: serde_json::Value = serde_json::from_slice(&answer.stdout).unwrap();
    let body = serde_json::json!({"epoch": known["epoch"], "text": text, "by": by});
    fs::write(cluster.path("body"), body.to_string()).unwrap();
    let mut post = Command::new("curl");
    post.args(["-s", "-d", "@body", &url])
        .current_dir(cluster.path(""));
    words(&post.output().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_changes_are_limited_and_not_undone_together() {
    if lacks("curl") {
        return;
    }
    let cluster = dev("unfinished").await;
    // While a node joins, no change is completed.
    let missing = node("us-2", "2");
    let text = fs::read_to_string(cluster.file()).unwrap();
    let eu = "[[region]]\nname = \"eu\"";
    let text = text.replacen(eu, &format!("{missing}{eu}"), 1);
    let with = |names: &[&str], comment: usize| {
        let keyspace = |name| format!("[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\n");
        let keyspaces: String = names.iter().map(keyspace).collect();
        format!("{text}\n{keyspaces}#{}", "-".repeat(comment))
    };
    let refused = send(&cluster, &with(&["a"], 0), "ada\n");
    assert!(refused.contains("control characters"), "{refused}");
    send(&cluster, &with(&["a"], 0), "ada");
    send(&cluster, &with(&["a", "b"], 0), "bo");
    let refused = words(&cluster.run("us-1", &["topology", "abort"]));
    assert!(refused.contains("undo them all"), "{refused}");

    let names: Vec<String> = (0..9).map(|number| format!("n{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut refusals = 0;
    // On a slow machine, it has joined meanwhile, and the first changes no longer count.
    for count in (1..9).cycle().take(32) {
        if refusals > 2 {
            break;
        }
        // A busy node may not know the last change yet, because that is large.
        until("the change is made, or too large", async || {
            let answer = send(&cluster, &with(&names[..count], 900_000), "bo");
            println!("{count}: {answer:.200}");
            let is_refused = answer.contains("too large");
            refusals += usize::from(is_refused);
            is_refused || answer.contains("last_complete")
        })
        .await;
    }
    assert!(refusals > 2, "{refusals}");
    let next = with(&names[..1], 10).replace(&missing, "");
    fs::write(cluster.path("next.toml"), next).unwrap();
    cluster.succeed("us-1", &["topology", "apply", "next.toml", "--yes"]);
    cluster.succeed("us-1", &["topology", "apply", "topology.toml", "--yes"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_is_finished_in_all_regions() {
    let mut cluster = dev("upgrade").await;
    let nodes = ["us-1", "eu-1", "ap-1"];
    cluster.succeed("us-1", &["upgrade", "status"]);
    // As if an earlier release had written the data.
    let mut dev = cluster.running.remove("dev").unwrap();
    dev.kill().unwrap();
    dev.wait().unwrap();
    for node in nodes {
        fs::remove_file(cluster.path(&format!("data/{node}/topology.json"))).unwrap();
    }
    cluster.spawn("dev", dev_command(&cluster));
    cluster.ready_all(&nodes).await;
    let upgrade = |node, action| {
        let output = cluster.run(node, &["upgrade", action]);
        (output.status.code(), words(&output))
    };
    let (code, text) = upgrade("eu-1", "status");
    assert_eq!(code, Some(1), "{text}");
    let (code, text) = upgrade("eu-1", "finish");
    assert_eq!(code, Some(0), "{text}");
    until("another region has the new level", async || {
        upgrade("ap-1", "status").0 == Some(0)
    })
    .await;
    let history = run(&cluster, &["history"]);
    assert!(history.contains("finish the upgrade"), "{history}");
}

/// Data of a keyspace that is pinned to a region appears neither on the disks of others nor in what they receive.
#[tokio::test(flavor = "multi_thread")]
async fn pinned_data_does_not_leave_its_region() {
    const VALUE_BYTES: usize = 100_000;
    const COUNT: usize = 50;
    let mut text = topology("pinned", &[("us", 1), ("eu", 1), ("ap", 1)], "", "");
    text += "[[keyspace]]\nname = \"home\"\nmerge = \"lww\"\nregions = [\"eu\"]\n";
    let mut cluster = ProcessCluster::new(&text);
    cluster.spawn("dev", dev_command(&cluster));
    cluster.ready_all(&["us-1", "eu-1", "ap-1"]).await;
    let received = async |node: &str| {
        let reply = cluster.run(node, &["status", "--json"]);
        let status: serde_json::Value = serde_json::from_slice(&reply.stdout).unwrap();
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
    cluster.succeed("eu-1", &["verify", "--wait", "60s"]);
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

/// Sends a change or its end, and returns the answer.
fn post(cluster: &ProcessCluster, body: &serde_json::Value) -> serde_json::Value {
    let url = format!("http://{}/v1/topology", cluster.endpoint("us-1"));
    let body = body.to_string();
    let answer = Command::new("curl").args(["-sd", &body, &url]).output();
    serde_json::from_slice(&answer.unwrap().stdout).unwrap()
}

/// A topology file without one of its regions.
fn without_region(text: &str, region: &str) -> String {
    let name = format!("\"{region}\"");
    let mut is_inside = false;
    let tables = text.split("[[").enumerate().filter(|(_, table)| {
        if !table.starts_with("region.node]]") {
            is_inside = table.starts_with("region]]") && table.contains(&name);
        }
        !(is_inside || table.starts_with("link]]") && table.contains(&name))
    });
    let tables = tables.map(|(index, table)| {
        if index == 0 {
            table.to_owned()
        } else {
            format!("[[{table}")
        }
    });
    tables.collect()
}

/// Nobody waits for the change, and somebody tries to end it early.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_leaves_when_the_others_have_its_writes() {
    if lacks("curl") {
        return;
    }
    let cluster = dev("leaving").await;
    let text = fs::read_to_string(cluster.file()).unwrap();
    // A slow link, so that the last writes are still on their way.
    let shaped = ["us", "eu"].map(|other| {
        let link = ["link", "set", "ap", other, "--rtt", "1000"];
        cluster.run("us-1", &link).status.success()
    });
    assert_eq!(shaped, [true, true]);
    let stop = CancellationToken::new();
    let mut writers = JoinSet::new();
    writers.spawn(write(cluster.client("ap-1"), "last", stop.clone()));
    until("the writes have begun", async || {
        let found = cluster.client("ap-1").get(KEYSPACE, b"last-50").await;
        found.is_ok_and(|found| found.is_some())
    })
    .await;
    let without = without_region(&text, "ap");
    let changed = post(
        &cluster,
        &serde_json::json!({"epoch": 0, "by": "ada", "text": without}),
    );
    assert_eq!(changed["epoch"], 1, "{changed}");
    let early = post(&cluster, &serde_json::json!({"epoch": 1, "by": "ada"}));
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

/// The command that has made the change is killed at once. Until a new region has its data, it answers no reads.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_region_is_ready_when_it_has_its_data() {
    if lacks("curl") {
        return;
    }
    const KEYS: usize = 2_000;
    let text = topology("filling", &[("us", 1), ("eu", 1), ("ap", 1)], "", "");
    let mut cluster = ProcessCluster::new(&text);
    fs::write(cluster.path("first.toml"), without_region(&text, "ap")).unwrap();
    let mut dev = sterna();
    dev.args([
        "dev",
        "--plain",
        "--topology",
        "first.toml",
        "--data",
        "data",
    ])
    .current_dir(cluster.path(""));
    cluster.spawn("dev", dev);
    cluster.ready("us-1", 1).await;
    let lines = (0..KEYS).map(|key| format!("{{\"key\":\"k{key}\",\"value\":\"{key:05000}\"}}\n"));
    fs::write(cluster.path("keys.ndjson"), lines.collect::<String>()).unwrap();
    let import = ["import", "keys.ndjson", "--key", "key", "--value", "value"];
    cluster.succeed("us-1", &import);
    let changed = post(
        &cluster,
        &serde_json::json!({"epoch": 0, "by": "ada", "text": text}),
    );
    assert_eq!(changed["epoch"], 1, "{changed}");
    let client = cluster.client("ap-1");
    let mut early_rounds = 0;
    until("the new region is ready", async || {
        let is_ready = client.status().await.is_ok_and(|status| status.ready);
        early_rounds += usize::from(!is_ready);
        for key in [7, KEYS / 2, KEYS - 1] {
            // An early read is refused, or waits for the data.
            if let Ok(found) = client.get(KEYSPACE, format!("k{key}").as_bytes()).await {
                assert!(found.is_some(), "k{key} exists");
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
    let status = cluster.run("us-1", &["topology", "status"]).status;
    status.success()
}

fn run_as(cluster: &ProcessCluster, user: &str, args: &[&str]) -> Command {
    let mut command = cluster.command("us-1", &[&["topology"], args].concat());
    command.env("USER", user).stdin(Stdio::null());
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn each_operator_learns_what_became_of_a_change() {
    let cluster = dev("operators").await;
    let text = fs::read_to_string(cluster.file()).unwrap();
    // This node is never started, so that the change stays open.
    let next = text.replacen(
        "[[region]]\nname = \"eu\"",
        &format!("{}[[region]]\nname = \"eu\"", node("us-2", "2")),
        1,
    );
    let carts = format!("{text}\n[[keyspace]]\nname = \"carts\"\nmerge = \"lww\"\n");
    fs::write(cluster.path("next.toml"), next).unwrap();
    fs::write(cluster.path("carts.toml"), carts).unwrap();
    let ada = run_as(&cluster, "ada", &["apply", "next.toml"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    until("the change has begun", async || !is_complete(&cluster)).await;
    let abort = run_as(&cluster, "bo", &["abort"]).output().unwrap();
    assert!(abort.status.success(), "{}", words(&abort));
    let told = ada.wait_with_output().unwrap();
    assert_eq!(told.status.code(), Some(1), "{}", words(&told));
    assert!(
        words(&told).contains("no longer in effect") && words(&told).contains("bo"),
        "{}",
        words(&told)
    );

    let created = run_as(&cluster, "ada", &["apply", "carts.toml"])
        .output()
        .unwrap();
    assert!(created.status.success(), "{}", words(&created));
    // An older file would drop the keyspace of somebody else.
    let refused = run_as(&cluster, "bo", &["apply", "topology.toml"])
        .output()
        .unwrap();
    assert_eq!(refused.status.code(), Some(2), "{}", words(&refused));
    assert!(
        words(&refused).contains("by ada") && words(&refused).contains("--yes"),
        "{}",
        words(&refused)
    );
    let dropped = run_as(&cluster, "bo", &["apply", "topology.toml", "--yes"])
        .output()
        .unwrap();
    assert!(dropped.status.success(), "{}", words(&dropped));
}
