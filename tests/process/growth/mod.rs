//! `sterna keyspace grow` on real nodes.

mod advice;
mod load;
mod preconditions;
mod redis;
mod stranded;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::{
    ProcessCluster, assert_has, seeded_rng, send_signal, setting, topology, until, with_ports,
    without,
};
use load::{Client, Kind, Shared};

/// The nodes of the clients.
const NODES: [&str; 3] = ["us-1", "eu-1", "ap-1"];

/// Runs a client in a thread, because its requests block.
fn spawn<T: Send + 'static>(work: impl AsyncFnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || runtime.block_on(work()))
}

/// Waits until the growth is in some phase, or over. That may take long, if it makes progress.
async fn reach(cluster: &ProcessCluster, is_phase: fn(&Value) -> bool) -> Value {
    let mut growth = json!({});
    while !growth.is_null() && !is_phase(&growth) {
        until("the growth goes on", async || {
            let next = cluster.get("us-1", "topology")["growth"].take();
            std::mem::replace(&mut growth, next) != growth
        })
        .await;
    }
    growth
}

/// Kills the command, and a node in each phase. Where a region has several, those of the clients are spared.
async fn grow_with_kills(cluster: &mut ProcessCluster, line: &str) {
    let (mut rng, mut victims) = (seeded_rng(), cluster.nodes());
    if victims.len() > NODES.len() {
        victims.retain(|it| !NODES.contains(&it.as_str()));
    }
    cluster.spawn("command", cluster.command("us-1", line));
    cluster.wait_for_log("command", "goes on without").await;
    cluster.kill(&["command"]);
    let phases: [fn(&Value) -> bool; 4] = [
        |it| it["keyspace"].is_string(),
        |it| it["percent"].as_u64() > Some(30),
        |it| it["is_closed"] == true,
        Value::is_null,
    ];
    for phase in phases {
        let (growth, victim) = (reach(cluster, phase).await, rng.choice(&victims).unwrap());
        println!("killing {victim} at {growth}");
        cluster.kill(&[victim]);
        cluster.rejoin(&[victim]).await;
    }
}

/// `docs/internals/growth.md` has the settings for a large run.
async fn grows_under_writes(kind: Kind, options: &str) {
    let (keys, nodes) = (
        setting("STERNA_GROWTH_KEYS").unwrap_or(400),
        setting("STERNA_GROWTH_NODES").unwrap_or(1),
    );
    let regions = ["us", "eu", "ap"].map(|it| (it, nodes));
    let (name, text) = (
        kind.name(),
        with_ports(&topology("growth", &regions), &["redis"]),
    );
    let text = format!(
        "{}[[keyspace]]\nname = \"{name}\"\n{options}\n",
        text.replace("reconcile_every_ms = 500", "")
    );
    let mut cluster = ProcessCluster::launch(&text).await;
    if kind == Kind::Tables {
        Client::new(&cluster, "us-1", kind).create_table().await;
    }
    let fillers = Vec::from_iter((0..8).map(|part| {
        let mut client = Client::new(&cluster, "us-1", kind);
        spawn(async move || client.fill(keys * part / 8..keys * (part + 1) / 8).await)
    }));
    fillers.into_iter().for_each(|it| it.join().unwrap());

    let shared = Arc::new(Shared::default());
    let clients = NODES.map(|node| {
        let (client, shared) = (Client::new(&cluster, node, kind), Arc::clone(&shared));
        spawn(async move || client.count(&shared).await)
    });
    let more_writes = async || {
        let before = shared.writes.load(SeqCst);
        until("clients write", async || {
            shared.writes.load(SeqCst) > before + 50
        })
        .await;
    };
    more_writes().await;
    let (start, line) = (
        Instant::now(),
        format!("keyspace grow {name} --partitions 16 --yes"),
    );
    if setting("STERNA_GROWTH_KILLS").unwrap_or(true) {
        grow_with_kills(&mut cluster, &line).await;
    } else {
        cluster.succeed("us-1", &line);
    }
    println!(
        "{name}: {keys} keys in {:?}\n{}",
        start.elapsed(),
        cluster.succeed("us-1", "topology history")
    );
    assert_eq!(
        cluster.get("us-1", "keyspaces")["keyspaces"][1]["partitions"],
        16
    );
    more_writes().await;
    shared.is_over.store(true, SeqCst);

    let mut clients = clients.map(|it| it.join().unwrap());
    let counters = Vec::from_iter(clients.iter().flat_map(|it| it.seen.counters.clone()));
    for (client, node) in clients.iter_mut().zip(NODES) {
        let seen = &client.seen;
        println!(
            "{node}: {} writes, waited at most {:?}, errors: {:?}",
            seen.counters.values().sum::<u64>(),
            seen.longest_wait,
            seen.errors
        );
        if kind != Kind::Redis && start.elapsed() < Duration::from_mins(9) {
            assert_eq!(
                client.add(&format!("{node}-0"), 0).await.0,
                1,
                "a retry from before the growth"
            );
        }
        for (key, sum) in &counters {
            until(&format!("{node} has {sum} in {key}"), async || {
                client.read(key).await == *sum
            })
            .await;
        }
        assert_eq!(client.filled().await, keys);
    }
    cluster.retry("us-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_keyspace_grows_under_writes() {
    grows_under_writes(Kind::Redis, "merge = \"redis\"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_with_an_index_grows_under_writes() {
    grows_under_writes(Kind::Tables, "merge = \"tables\"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strong_keyspace_grows_under_writes() {
    let options =
        "merge = \"lww\"\nstrong = true\npartitions = 1\nregions = [\"us\", \"eu\", \"ap\"]";
    grows_under_writes(Kind::Strong, options).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_growth_needs_all_regions_can_be_aborted_and_keeps_sessions_siblings_and_backups() {
    let text = topology("growth", &[("us", 1), ("eu", 1)]).replace("lww", "siblings");
    let mut cluster = ProcessCluster::launch(&text).await;
    let (grow, large) = (
        "keyspace grow default --partitions 8 --yes",
        "v".repeat(1_000_000),
    );
    cluster
        .http("us-1", "PUT /v1/kv/default/large", &large)
        .success();
    cluster.succeed("us-1", "put deleted soon");
    let written = cluster
        .http("us-1", "PUT /v1/kv/default/cart", "old")
        .success();
    let read = cluster
        .http("us-1", "GET /v1/kv/default/cart", "")
        .success();
    let position = cluster.get("us-1", "changes/default?after=now")["next"].take();
    cluster.succeed("us-1", "backup backups");
    assert_has(
        &cluster.expect(2, "us-1", "keyspace grow default --partitions 8"),
        &["disk space", "change feed", "add --yes"],
    );

    // The cluster has not noticed yet that the region is away, and cannot switch without it.
    send_signal(&cluster.running["eu-1"], Signal::STOP);
    cluster
        .post(
            "us-1",
            "keyspaces/default/growth",
            &json!({"partitions": 8}),
        )
        .success();
    cluster.kill(&["eu-1"]);
    cluster.spawn("command", cluster.command("us-1", grow));
    cluster
        .wait_for_log("command", "node eu-1 cannot be reached")
        .await;
    assert_has(
        &cluster.expect(2, "us-1", "keyspace create more"),
        &["is growing"],
    );
    cluster.succeed("us-1", "keyspace grow default --abort");
    assert_eq!(cluster.ended("command").await.code(), Some(1));
    assert_has(&cluster.log("command"), &["aborted: on request"]);
    assert_has(
        &cluster.expect(2, "us-1", grow),
        &["cannot be reached: eu-1"],
    );
    cluster.rejoin(&["eu-1"]).await;
    cluster
        .http(
            "us-1",
            "DELETE /v1/kv/default/deleted\nsterna-timeout: 20s",
            "",
        )
        .success();
    cluster.succeed("us-1", grow);

    let session = format!(
        "sterna-session: {}",
        written.header("sterna-session").unwrap()
    );
    let put = format!(
        "PUT /v1/kv/default/cart\n{session}\nsterna-timeout: 20s\nsterna-context: {}",
        read.header("sterna-context").unwrap()
    );
    cluster.http("eu-1", &put, "new").success();
    cluster.retry("us-1", "verify").await;
    // A region without disks starts from the original file, and gets records that no change log has.
    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");
    cluster.rejoin(&["eu-1"]).await;
    cluster.retry("eu-1", "get large").await;
    cluster.retry("us-1", "verify").await;
    assert_eq!(
        cluster
            .http(
                "us-1",
                &format!(
                    "GET /v1/changes/default?after={}",
                    position.as_str().unwrap()
                ),
                ""
            )
            .status,
        410
    );
    assert_has(
        &cluster.succeed("us-1", "topology apply topology.toml"),
        &["nothing to change"],
    );
    cluster.succeed("us-1", "backup backups");
    let restore = "restore backups --keyspace default --as restored";
    assert_has(
        &cluster.expect(2, "us-1", restore),
        &["the cluster has no `restored`", "name = \"restored\""],
    );
    cluster.succeed("us-1", "keyspace create restored --siblings");
    cluster.succeed("us-1", restore);
    for keyspace in ["default", "restored"] {
        cluster.expect(1, "us-1", &format!("get deleted -k {keyspace}"));
        assert_eq!(
            cluster
                .http("us-1", &format!("GET /v1/kv/{keyspace}/cart"), "")
                .body,
            "new"
        );
        assert_eq!(
            cluster
                .http("us-1", &format!("GET /v1/kv/{keyspace}/large"), "")
                .body,
            large
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_forced_removal_of_the_home_ends_a_growth() {
    let text = topology("growth", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("eu-1", "put city Lisbon");
    send_signal(&cluster.running["ap-1"], Signal::STOP);
    cluster
        .post(
            "eu-1",
            "keyspaces/default/growth",
            &json!({"partitions": 8}),
        )
        .success();
    until("eu has begun", async || {
        cluster.get("eu-1", "topology")["growth"].is_object()
    })
    .await;
    cluster.kill(&["us-1", "ap-1"]);
    cluster.write("next.toml", without(&text, "us"));
    let force = "topology apply next.toml --force";
    assert_has(
        &cluster.expect(2, "eu-1", force),
        &["nothing was changed", "`ap` does not answer"],
    );
    cluster.start("ap-1");
    cluster.retry("eu-1", force).await;
    assert_has(
        &cluster.succeed("eu-1", "topology history"),
        &["abort the growth"],
    );
    assert_has(&cluster.succeed("eu-1", "get city"), &["Lisbon"]);
}
