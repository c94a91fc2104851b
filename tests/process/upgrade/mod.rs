//! Data of earlier releases opens, and a cluster is upgraded while clients read and write.
//!
//! `tests/fixtures/level-1-data.tar.gz` is the data directory of a `dev` cluster of commit 8fd2e43.
//! `STERNA_OLD_BIN` names a build of an earlier release with cluster version 7 to 11.

mod cluster_versions;
mod defaults;
mod full_disks;
mod redis_load;
mod stuck_replication;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use fastrand::Rng;
use sterna_core::{CLUSTER_VERSION, Feature};
use sterna_placement::Revision;
use tokio::task::JoinSet;

use crate::crash::chaos::{ChaosClient, Workload, finish};
use crate::harness::{
    PATIENCE_VARIABLE, ProcessCluster, REDIS_KEYSPACE, expect_exit, free_port, patience,
    printed_by, setting, skip, topology, until, with_ports,
};
use redis_load::RedisLoad;

/// The topology of the recorded data.
fn version_1_topology() -> String {
    let (http, peer) = (free_port(), free_port());
    format!(
        "cluster = \"fixture\"\npartitions = 2\n\n[[region]]\nname = \"eu\"\n\n[[region.node]]\nid = \"eu-1\"\nzone = \"a\"\n\
         http = \"127.0.0.1:{http}\"\npeer = \"127.0.0.1:{peer}\"\n\n\
         [[keyspace]]\nname = \"default\"\nmerge = \"lww\"\nreplication = 1\n\n\
         [[keyspace]]\nname = \"carts\"\nmerge = \"siblings\"\nreplication = 1\n"
    )
}

/// A cluster with the recorded data.
fn with_version_1_data(text: &str) -> ProcessCluster {
    let cluster = ProcessCluster::new(text);
    let unpacked = Command::new("tar")
        .args(["-xzf", "tests/fixtures/level-1-data.tar.gz", "-C"])
        .arg(cluster.path(""))
        .status();
    assert!(unpacked.unwrap().success());
    fs::rename(cluster.path("data/eu-1"), cluster.path("data-eu-1")).unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_a_redis_keyspace_does_not_finish_an_upgrade() {
    for program in ["serve", "dev"] {
        let mut cluster = with_version_1_data(&with_redis(&version_1_topology()));
        let mut data = cluster.path("data-eu-1");
        if program == "dev" {
            fs::rename(&data, cluster.path("data/eu-1")).unwrap();
            data = cluster.path("data/eu-1");
        }
        for is_last in [false, true] {
            let process = if program == "dev" {
                cluster.start_dev();
                "dev"
            } else {
                cluster.start("eu-1");
                "eu-1"
            };
            cluster.ready("eu-1", 0).await;
            assert_eq!(cluster.cluster_version("eu-1").await, 1, "{program}");
            // The first release could read neither.
            let stored = fs::read_to_string(data.join("topology.json")).unwrap_or_default();
            assert!(
                !stored.contains("level") && !stored.contains("redis"),
                "{stored}"
            );
            let refused = cluster
                .try_redis("eu-1", "SET k v")
                .unwrap_err()
                .to_string();
            assert!(refused.contains("sterna upgrade finish"), "{refused}");
            if !is_last {
                cluster.stop(process).await;
            }
        }
        cluster.succeed("eu-1", "upgrade finish");
        until("Redis clients are served", async || {
            cluster.try_redis("eu-1", "SET k v").is_ok()
        })
        .await;
        assert!(cluster.succeed("eu-1", "get text").contains("hello"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_version_1_opens() {
    let mut cluster = with_version_1_data(&version_1_topology());
    // The first start may convert something.
    for _ in 0..2 {
        cluster.start("eu-1");
        cluster.ready("eu-1", 0).await;
        for (command, wanted) in [
            ("get text", "hello"),
            ("get empty", ""),
            ("get long", &"x".repeat(5_000)),
            ("get kept", "value"),
            ("get over", "new"),
            ("counter get likes", "42\n"),
            ("set members tags", "blue\nred\n"),
            ("set members cleared", "d\n"),
            ("map fields user", "visits\t3\nname\tAda\n"),
        ] {
            let output = cluster.run("eu-1", command);
            assert!(
                output.status.success(),
                "{command}: {}",
                printed_by(&output)
            );
            assert_eq!(
                String::from_utf8(output.stdout).unwrap(),
                wanted,
                "{command}"
            );
        }
        assert_eq!(cluster.run("eu-1", "get gone").status.code(), Some(1));
        let cart = printed_by(&cluster.run("eu-1", "get cart --keyspace carts"));
        assert!(cart.contains("milk") && cart.contains("tea"), "{cart}");
        cluster.stop("eu-1").await;
    }
}

/// Makes a node that has not run yet begin at an earlier cluster version, as if its upgrade were not finished.
pub(crate) fn begin_at_version(cluster: &ProcessCluster, node: &str, cluster_version: u16) {
    let first = Revision::first("topology.toml", &cluster.read("topology.toml")).unwrap();
    let data = cluster.path(&format!("data-{node}"));
    fs::create_dir(&data).unwrap();

    let stored = serde_json::to_vec(&first.with_version(cluster_version)).unwrap();
    fs::write(data.join("topology.json"), stored).unwrap();
}

/// Starts a node with the old program.
fn start_old(cluster: &mut ProcessCluster, node: &str, program: &Path) {
    let new = cluster.serve(node);
    let mut old = Command::new(program);
    old.args(new.get_args()).current_dir(cluster.path(""));
    // Releases before 0.6 ignore this. Their nodes then ask for votes sooner than the others, which refuse while they hear a leader.
    old.env(PATIENCE_VARIABLE, patience().to_string());
    cluster.spawn(node, old);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_upgraded_node_by_node() {
    let Some(program) = old_program() else {
        return;
    };
    let mut cluster = ProcessCluster::new(&topology("upgrade", &[("eu", 3), ("us", 3)]));
    let nodes = ["eu-1", "us-1", "eu-2", "us-2", "eu-3", "us-3"];
    for node in nodes {
        start_old(&mut cluster, node, &program);
    }
    cluster.ready_all(&nodes).await;
    let workload = Workload::new(Duration::from_secs(2));
    let (mut clients, mut rng) = (JoinSet::new(), Rng::new());
    for node in nodes {
        let client = ChaosClient::new(&cluster, node, &workload);
        clients.spawn(client.run(rng.fork()));
    }
    // The third node goes back once, with what the new release has written.
    for (node, is_new) in [
        (nodes[0], true),
        (nodes[1], true),
        (nodes[2], true),
        (nodes[2], false),
        (nodes[2], true),
        (nodes[3], true),
        (nodes[4], true),
    ] {
        workload.wait_for_requests().await;
        cluster.stop(node).await;
        if is_new {
            cluster.start(node);
        } else {
            start_old(&mut cluster, node, &program);
        }
        cluster.ready(node, nodes.len() - 1).await;
    }
    let early = cluster.run("eu-1", "upgrade finish");
    assert!(
        !early.status.success() && printed_by(&early).contains("us-3"),
        "{}",
        printed_by(&early)
    );

    // The forgotten node itself knows of no later version.
    let refused = cluster.expect(2, "us-3", "upgrade finish");
    assert!(refused.contains("`us-3` still runs"), "{refused}");
    until("its status shows that the others are newer", async || {
        printed_by(&cluster.run("us-3", "upgrade status")).contains("to be upgraded")
    })
    .await;

    cluster.stop("us-3").await;
    cluster.start("us-3");
    cluster.ready("us-3", nodes.len() - 1).await;
    cluster.succeed("eu-1", "upgrade finish");
    workload.wait_for_requests().await;
    let cluster_version = format!("\"level\":{CLUSTER_VERSION}");
    until("every node has stored the new level", async || {
        let has_version = |node: &&str| {
            let stored = fs::read_to_string(cluster.path(&format!("data-{node}/topology.json")));
            stored.is_ok_and(|text| text.contains(&cluster_version))
        };
        nodes.iter().all(has_version)
    })
    .await;
    // The old program refuses the data, and leaves it whole.
    cluster.stop("us-2").await;
    start_old(&mut cluster, "us-2", &program);
    assert!(!cluster.ended("us-2").await.success());
    cluster.start("us-2");
    cluster.ready("us-2", nodes.len() - 1).await;
    workload.wait_for_requests().await;
    finish(&cluster, &workload, clients, &["eu", "us"]).await;
    for node in nodes {
        let damaged = cluster.path(&format!("data-{node}/store.damaged-1"));
        assert!(!damaged.exists(), "{node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_redis_data_is_upgraded_under_load() {
    let Some(program) = old_program() else {
        return;
    };
    let text = with_redis(&topology("upgrade", &[("eu", 3), ("us", 3)]));
    let mut cluster = launch_old(&text, &program).await;
    let nodes = ["eu-1", "us-1", "eu-2", "us-2", "eu-3", "us-3"];
    let old_version = cluster.cluster_version("eu-1").await;
    let load = RedisLoad::start(&cluster, &nodes);
    for node in nodes {
        load.wait_for_writes().await;
        cluster.stop(node).await;
        cluster.start(node);
        cluster.ready(node, nodes.len() - 1).await;
        assert_eq!(cluster.cluster_version(node).await, old_version);
    }
    load.wait_for_writes().await;
    cluster.succeed("eu-1", "upgrade finish");
    for node in nodes {
        until("the level rises", async || {
            cluster.cluster_version(node).await == CLUSTER_VERSION
        })
        .await;
    }
    load.wait_for_writes().await;
    let written = load.stop();
    written.check(&cluster, &["eu-1", "us-1"]).await;
    // Now the replies come from the disks, and not from the caches of the leaders.
    cluster.kill(&nodes);
    cluster.start_all(&nodes).await;
    written.check(&cluster, &["eu-1", "us-1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_killed_while_it_converts_its_store_loses_nothing() {
    const DONE: &str = "have head rows";
    let Some(program) = old_program() else {
        return;
    };
    let mut cluster = ProcessCluster::new(&with_redis(&topology("convert", &[("eu", 1)])));
    // Runs a statement for 20,000 values of `k`.
    let for_all = |cluster: &ProcessCluster, statement: &str| {
        for first in (0..20_000).step_by(500) {
            let script = format!(
                "local c = redis.call for k = {first}, {first} + 499 do {statement} end return 1"
            );
            cluster
                .try_redis("eu-1", &format!("EVAL \"{script}\" 0"))
                .unwrap();
        }
    };

    // Below the version of head rows, each release writes the rows that must be converted.
    let old_version = Feature::HeadRows.cluster_version() - 1;
    begin_at_version(&cluster, "eu-1", old_version);
    start_old(&mut cluster, "eu-1", &program);
    cluster.ready("eu-1", 0).await;
    assert_eq!(cluster.cluster_version("eu-1").await, old_version);
    for_all(
        &cluster,
        "c('hset', k, 'a', k, 'b', k, 'c', k) c('expire', k, 9000) c('rpush', 'list', k)",
    );
    cluster.stop("eu-1").await;
    cluster.start_all(&["eu-1"]).await;
    cluster.succeed("eu-1", "upgrade finish");
    for is_killed in [false, true] {
        until("some rows are converted", async || {
            cluster.metric("eu-1", "sterna_store_rows_written_total") > 10_000.0
        })
        .await;
        cluster.try_redis("eu-1", "RPUSH list more").unwrap();
        if is_killed {
            cluster.kill(&["eu-1"]);
        } else {
            cluster.stop("eu-1").await;
        }
        assert!(!cluster.log("eu-1").contains(DONE));
        cluster.start_all(&["eu-1"]).await;
    }
    cluster.wait_for_log("eu-1", DONE).await;
    for_all(
        &cluster,
        "assert(c('llen', 'list') == 20002 - k and c('hlen', k) == 3 and c('ttl', k) > 0 and c('hget', k, 'b') == c('lpop', 'list'))",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_take_the_version_of_nodes_of_an_earlier_release() {
    let Some(program) = old_program() else {
        return;
    };
    let alone = launch_old(&topology("old", &[("eu", 1)]), &program).await;
    let mut expected = alone.cluster_version("eu-1").await;
    drop(alone);
    // If the old node cannot tell its cluster version, all begin with the one that the file needs.
    let tells_version = Feature::Founding.is_in(expected);
    if !tells_version {
        expected = Feature::Redis.cluster_version();
    }
    let text = with_redis(&topology("mixed", &[("eu", 1), ("us", 2)]));
    let mut cluster = ProcessCluster::new(&text);
    let nodes = ["eu-1", "us-1", "us-2"];
    // They found the cluster together, and the old node comes last.
    cluster.begin_alone(&["eu-1"]).await;
    cluster.start("us-1");
    start_old(&mut cluster, "us-2", &program);
    // Then a whole region joins with empty disks.
    for _ in 0..2 {
        cluster.ready_all(&nodes).await;
        for node in nodes {
            cluster.succeed(node, &format!("put {node} v --consistency all_regions"));
            assert_eq!(cluster.cluster_version(node).await, expected, "{node}");
        }
        cluster.stop("eu-1").await;
        cluster.wipe("eu-1");
        cluster.start("eu-1");
    }
    // Before cluster version 7, nodes listed only at `eventual`, and the command does not settle for that.
    let listed = cluster.run("us-2", "ls");
    assert_eq!(listed.status.success(), tells_version, "{listed:?}");
}

/// The program of an earlier release. Without one, the test must return.
fn old_program() -> Option<PathBuf> {
    let program: Option<PathBuf> = setting("STERNA_OLD_BIN");
    if program.is_none() {
        skip("a program of an earlier release in STERNA_OLD_BIN");
    }
    program.map(|path| path.canonicalize().expect("STERNA_OLD_BIN"))
}

/// Starts all nodes with the old program, and lets it raise the cluster version as far as it can.
async fn launch_old(text: &str, program: &Path) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(text);
    for node in cluster.nodes() {
        start_old(&mut cluster, &node, program);
    }
    cluster.ready_all(&cluster.nodes()).await;
    let mut finish = Command::new(program);
    finish.args(["upgrade", "finish", "--endpoint", &cluster.endpoint("eu-1")]);
    expect_exit(0, &mut finish);
    cluster
}

/// A topology file with a Redis keyspace, and an address for Redis clients at each node.
pub(crate) fn with_redis(text: &str) -> String {
    let replication = text.lines().find(|line| line.starts_with("replication = "));
    with_ports(text, &["redis"]) + REDIS_KEYSPACE + replication.unwrap() + "\n"
}
