//! The command `sterna purge`, and regular purges.

use std::fs;

use serde_json::Value;

use super::{await_completion, await_purges, await_wait, begin_purge, in_files, marker, redis};
use crate::harness::{
    ProcessCluster, assert_has, seeded_rng, topology, until, with_ports, without,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_names_what_it_waits_for_and_what_it_has_not_checked() {
    let text = topology("purges", &[("us", 4), ("eu", 1)]);
    let mut cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    let name = [marker(&mut seeded_rng())];
    cluster.retry("eu-1", &format!("put {} 1", name[0])).await;
    cluster.succeed("eu-1", &format!("delete {}", name[0]));
    let aside = cluster.path("data-eu-1/store.damaged-1");
    fs::create_dir(&aside).unwrap();
    fs::write(aside.join("table"), &name[0]).unwrap();
    cluster.write("data-eu-1/raft-log-0000002a.tar", "an operator's file");
    fs::create_dir_all(cluster.path("data-us-2/old-Ab3xYz/store")).unwrap();

    // It is taken back during a cut.
    cluster.retry("us-1", "purge cancel").await;
    cluster.link("cut eu");
    begin_purge(&cluster, "us-1").await;
    await_wait(&cluster, "us-1", "region eu does not answer").await;
    assert_has(
        &cluster.expect(1, "us-2", "purge --wait 1s"),
        &["not complete yet", "an earlier purge"],
    );
    assert_has(
        &cluster.expect(2, "eu-1", "purge"),
        &["nothing happened: region us does not answer"],
    );
    assert_has(
        &cluster.succeed("us-1", "purge cancel"),
        &["No purge is running", "No purge has been completed"],
    );
    cluster.link("heal");
    assert!(aside.exists());

    cluster.write("smaller.toml", without(&text, "us-4"));
    cluster.succeed("us-1", "topology apply smaller.toml --yes");
    cluster.ended("us-4").await;
    fs::remove_dir_all(cluster.path("data-us-4")).unwrap();

    let id = begin_purge(&cluster, "eu-1").await;
    await_completion(&cluster, "eu-1", id).await;
    let status = cluster.succeed("eu-1", "purge status");
    assert_has(
        &status,
        &[
            "nodes: us-1, us-2, us-3, eu-1.",
            "Not checked: the disks of the removed nodes us-4",
            "none of Sterna's own files",
            "data-eu-1/raft-log-0000002a.tar\".",
            "data-us-2/old-Ab3xYz\".",
        ],
    );
    assert_eq!(status.matches("has foreign files").count(), 2, "{status}");
    assert_eq!(in_files(&cluster, &name), []);
    assert!(!aside.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_purges_by_itself_and_remembers_that() {
    let text = topology("regular", &[("us", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    let name = [marker(&mut seeded_rng())];
    cluster.retry("us-1", &format!("put key {}", name[0])).await;
    cluster.succeed("us-1", "put key other");
    let has_age = |cluster: &ProcessCluster| {
        cluster
            .http("us-1", "GET /metrics", "")
            .body
            .contains("sterna_purge_age_seconds")
    };
    assert!(!has_age(&cluster));

    for (every, code) in [("59s", 2), ("1h", 0)] {
        cluster.write("regular.toml", format!("purge_every_s = '{every}'\n{text}"));
        cluster.expect(code, "us-1", "topology apply regular.toml --yes");
    }
    await_purges(&cluster, "us-1", "a purge has ended", |it| {
        it["completed"][0].is_object()
    })
    .await;
    assert_eq!(in_files(&cluster, &name), []);

    cluster.kill(&["us-1"]);
    cluster.rejoin(&["us-1"]).await;
    until("the metric is back", async || has_age(&cluster)).await;
    assert!(cluster.metric("us-1", "sterna_purge_age_seconds") < 3_600.0);
    assert_has(
        &cluster.succeed("us-1", "purge status"),
        &["No purge is running", "by itself 60 minutes after"],
    );
    assert_has(&cluster.succeed("us-1", "get key"), &["other"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_deleted_key_goes_even_if_the_writer_of_its_expiry_has_lost_its_disk() {
    let text = topology("orphans", &[("us", 1), ("eu", 1)])
        + "[[keyspace]]\nname = 'sessions'\nmerge = 'redis'\n";
    let mut cluster = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;
    let name = [marker(&mut seeded_rng())];
    redis(
        &cluster,
        "eu-1",
        "sessions",
        &format!("SET {} 1 EX 1000000", name[0]),
    )
    .await;
    cluster.retry("us-1", "verify").await;

    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");
    cluster.rejoin(&["eu-1"]).await;
    cluster.retry("us-1", "verify").await;

    redis(&cluster, "us-1", "sessions", &format!("DEL {}", name[0])).await;
    let id = begin_purge(&cluster, "us-1").await;
    await_completion(&cluster, "us-1", id).await;
    assert_eq!(in_files(&cluster, &name), []);
}

/// What the node `at` says about a node.
fn health(cluster: &ProcessCluster, at: &str, node: &str) -> Value {
    let list = cluster.get(at, "nodes");
    let mut nodes = list["nodes"].as_array().unwrap().iter();
    nodes.find(|it| it["name"] == node).unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_living_nodes_purge_without_dead_ones_which_purge_when_they_return() {
    // Each dead node has the only replica of some partitions of the cache.
    let cache = "[[keyspace]]\nname = 'cache'\nmerge = 'redis'\npartitions = 4\nreplication = 1\n";
    let text = format!(
        "out_after_s = 10\n{}{cache}",
        topology("dead", &[("us", 4)])
    );
    let mut cluster = ProcessCluster::launch(&text).await;

    // With so many keys, each node has some.
    let mut rng = seeded_rng();
    let names = Vec::from_iter(std::iter::repeat_with(|| marker(&mut rng)).take(12));
    for name in &names {
        cluster.retry("us-1", &format!("put {name} 1")).await;
        cluster
            .retry("us-1", &format!("put -k cache {name} 1"))
            .await;
        cluster
            .retry("us-1", &format!("delete -k cache {name}"))
            .await;
    }

    // The first node is replaced. The second cannot be, so the others archive their logs for it.
    cluster.kill(&["us-4"]);
    until("us-4 is replaced", async || {
        let list = cluster.get("us-1", "nodes");
        let spares = list["spares"].as_array().unwrap().iter();
        let mut spares = spares.filter(|it| it["keyspace"] != "cache");
        health(&cluster, "us-1", "us-4")["out"] == true && spares.all(|it| it["lacking"] == 0)
    })
    .await;
    cluster.kill(&["us-3"]);
    for name in &names {
        cluster.retry("us-1", &format!("delete {name}")).await;
    }

    assert_has(
        &cluster.expect(1, "us-2", "purge --wait 80s"),
        &[
            "no file of these nodes: us-1, us-2.",
            "node us-3 was away",
            "node us-4 was away",
        ],
    );
    assert_has(
        &cluster.succeed("us-1", "purge status"),
        &["without some nodes", "No purge has been completed"],
    );

    // Only the disks of the dead nodes still have the names.
    let dead = ["us-3", "us-4"];
    assert_ne!(in_files(&cluster, &names), []);
    let paths =
        dead.map(|it| [format!("data-{it}"), format!("away-{it}")].map(|it| cluster.path(&it)));
    for [data, away] in &paths {
        fs::rename(data, away).unwrap();
    }
    assert_eq!(in_files(&cluster, &names), []);
    for [data, away] in &paths {
        fs::rename(away, data).unwrap();
    }

    // Nobody has asked for the next purge, so it leaves a store alone that has been set aside since the last one.
    let asides = ["us-1", "us-4"].map(|it| cluster.path(&format!("data-{it}/store.damaged-1")));
    for aside in &asides {
        fs::create_dir(aside).unwrap();
    }

    cluster.start_each(&dead);
    await_purges(&cluster, "us-1", "all nodes have purged", |it| {
        it["completed"][0].is_object() && it["partial"].is_null()
    })
    .await;
    assert_eq!(asides.map(|it| it.exists()), [true, false]);
    assert_has(
        &cluster.succeed("us-1", "purge status"),
        &["data-us-1/store.damaged-1"],
    );
    assert_eq!(in_files(&cluster, &names), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_can_be_cancelled_in_every_stage() {
    let mut cluster = ProcessCluster::launch(&topology("cancel", &[("us", 3)])).await;
    cluster.retry("us-1", "put key first").await;

    let cancel_in = async |cluster: &ProcessCluster, stage: &str, wait: &str| {
        begin_purge(cluster, "us-1").await;
        await_purges(cluster, "us-1", wait, |it| {
            it["running"]["stage"] == stage && it["running"]["waiting"].to_string().contains(wait)
        })
        .await;

        assert_has(
            &cluster.succeed("us-1", "purge cancel"),
            &["No purge is running", "No purge has been completed"],
        );
    };

    // A file is no directory, so its deletion fails. That holds the purge at its very last step.
    cluster.write("data-us-2/store.damaged-1", "");
    cancel_in(&cluster, "files", "node us-2 will try again").await;
    assert_has(
        &cluster.log("us-2"),
        &["this store stops replacing its files"],
    );

    cluster.kill(&["us-3"]);
    cancel_in(&cluster, "logs", "node us-3 does not answer").await;

    // After a write, the first stage gives the readers of the change feed some seconds.
    cluster.retry("us-1", "put key value").await;
    cancel_in(&cluster, "state", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_only_exports_neither_purges_nor_heals() {
    let text = format!(
        "out_after_s = 10\n{}",
        topology("export", &[("us", 1), ("eu", 4)])
    );
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.retry("us-1", "put key value").await;

    // The nodes refuse this until the cluster is founded.
    for node in ["us-1", "eu-1"] {
        cluster.retry(node, "purge cancel").await;
    }

    // It is the only node of the home region, so both would be up to it.
    cluster.kill(&["us-1", "eu-4"]);
    let aside = cluster.path("data-us-1/store.damaged-1");
    fs::create_dir(&aside).unwrap();
    cluster.options = "--export-only";
    cluster.start("us-1");

    begin_purge(&cluster, "eu-1").await;
    assert_has(&cluster.expect(2, "us-1", "purge"), &["--export-only"]);

    until("eu-4 is overdue", async || {
        health(&cluster, "eu-1", "eu-4")["down_for_s"].as_f64() >= Some(14.0)
    })
    .await;
    assert_eq!(health(&cluster, "eu-1", "eu-4")["out"], false);
    assert!(!cluster.log("us-1").contains("is out"));

    assert_has(
        &cluster.succeed("eu-1", "purge status"),
        &[
            "has yet to take the lead",
            "us-1 leads no purge: it runs with --export-only",
        ],
    );
    assert!(aside.exists());
}
