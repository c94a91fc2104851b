//! Regions die, join, leave and are cut off while clients use strong keyspaces.
//!
//! Each region has one node. With `STERNA_STRONG_ROUNDS` it has three, each is killed so many times, and no pause may exceed 3 s.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use sterna_client::Error;
use tokio::sync::MutexGuard;

use tokio::task::JoinSet;
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

use super::load::StrongLoad;
use super::{File, LOCKS, REGIONS, STRONG, nodes_of, wait_for_strong, wait_until_alone};
use crate::harness::{KEYSPACE, MANY_NODES, ProcessCluster, printed_by, setting, until};

/// How large a run is.
struct Size {
    rounds: usize,
    /// In each region.
    nodes: usize,
    /// At each node and in each keyspace, between two steps of a test.
    writes: usize,
    pause_max: Duration,
    _turn: Option<MutexGuard<'static, ()>>,
}

async fn size() -> Size {
    match setting("STERNA_STRONG_ROUNDS") {
        Some(rounds) => Size {
            rounds,
            nodes: 3,
            writes: 8,
            pause_max: Duration::from_secs(3),
            _turn: Some(MANY_NODES.lock().await),
        },
        // Other tests run at the same time, and elections wait longer. So this limit only finds a failover that is stuck.
        None => Size {
            rounds: 1,
            nodes: 1,
            writes: 3,
            pause_max: Duration::from_secs(30),
            _turn: None,
        },
    }
}

fn running(cluster: &ProcessCluster) -> Vec<String> {
    cluster.running.keys().cloned().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_names_stock_and_jobs_survive_the_death_of_each_region() {
    let size = size().await;
    let mut cluster = File::new(&REGIONS, size.nodes).start().await;
    let all = cluster.nodes();
    let mut load = StrongLoad::start(&cluster, &all);
    load.wait_for_writes(&all, size.writes).await;
    println!(
        "longest pause without a fault: {:.2?}",
        load.take_longest_pause()
    );
    let mut longest = Duration::ZERO;
    for region in REGIONS.repeat(size.rounds) {
        let nodes = nodes_of(&cluster, region);
        cluster.kill(&nodes);
        load.wait_for_writes(&running(&cluster), size.writes).await;
        let death = load.take_longest_pause();
        cluster.rejoin(&nodes).await;
        load.wait_for_writes(&all, size.writes).await;
        let back = load.take_longest_pause();
        println!("longest pause: {death:.2?} when {region} dies, {back:.2?} when it returns");
        longest = longest.max(death).max(back);
    }
    load.finish(&cluster, "eu-1").await;
    assert!(longest <= size.pause_max, "{longest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_is_added_and_a_lost_one_is_removed_under_load() {
    let size = size().await;
    let mut file = File::new(&REGIONS, size.nodes);
    let mut cluster = file.start().await;
    let mut load = StrongLoad::start(&cluster, &running(&cluster));
    load.wait_for_writes(&running(&cluster), size.writes).await;

    file.add("sa", size.nodes);
    cluster.set_topology(&file.text());
    cluster.certify("topology.toml", "certs");
    let new = nodes_of(&cluster, "sa");
    cluster.start_each(&new);
    cluster.succeed("eu-1", "topology apply topology.toml");
    load.add(&cluster, &new);
    load.wait_for_writes(&running(&cluster), size.writes).await;
    println!(
        "longest pause when sa joins: {:.2?}",
        load.take_longest_pause()
    );

    // This region leads, and is the home of the topology.
    let lost = nodes_of(&cluster, "us");
    cluster.kill(&lost);
    // `--force` does not give up a node to which there is still a connection.
    let client = cluster.client("eu-1");
    until("the loss is noticed", async || {
        let peers = client.status().await.unwrap().peers;
        peers.iter().all(|peer| peer.region != "us" || !peer.up)
    })
    .await;
    file.remove("us");
    cluster.set_topology(&file.text());
    cluster.succeed("eu-1", "topology apply topology.toml --force");
    load.wait_for_writes(&running(&cluster), size.writes).await;
    println!(
        "longest pause when us is lost and removed: {:.2?}",
        load.take_longest_pause()
    );

    // The rest has a majority only if the new region votes, and the lost one no longer counts.
    let last = nodes_of(&cluster, "ap");
    cluster.kill(&last);
    load.wait_for_writes(&running(&cluster), size.writes).await;
    load.finish(&cluster, "sa-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn force_is_refused_on_the_small_side_of_a_cut() {
    let mut file = File::new(&REGIONS, 1);
    let cluster = file.start().await;
    cluster.link("cut ap");
    wait_until_alone(&cluster, "ap").await;
    file.remove("us");
    file.remove("eu");
    let text = file
        .text()
        .replace("strong = true\n", "strong = true\nreplication = 1\n");
    cluster.write("alone.toml", text);
    let output = cluster.run("ap-1", "topology apply alone.toml --force");
    let said = printed_by(&output);
    assert!(
        !output.status.success() && said.contains("only 1 of its 3 replicas"),
        "{said}"
    );

    cluster
        .client("us-1")
        .put(LOCKS, b"key", Bytes::from("value"))
        .await
        .unwrap();
    cluster.link("heal");
    let client = cluster.client("ap-1");
    until("the region is a member as before", async || {
        let found = client.get(LOCKS, b"key").await;
        found.is_ok_and(|found| found.unwrap().value == "value")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_is_cut_off_under_strong_load_serves_its_other_keyspaces() {
    const SILENT: &str = "hears nothing from eu and ap";
    let mut file = File::new(&REGIONS, 1);
    file.limits = "requests_max = 16\n";
    let cluster = file.start().await;
    let client = cluster.client("us-1");
    let errors = Arc::<Mutex<BTreeSet<String>>>::default();
    let (mut writers, stop) = (JoinSet::new(), CancellationToken::new());
    for number in 0..32 {
        let client = client.clone().with_timeout(Some(Duration::from_secs(1)));
        let (errors, stop) = (Arc::clone(&errors), stop.clone());
        writers.spawn(async move {
            let (key, mut pace) = (
                format!("key-{number}"),
                interval(Duration::from_millis(100)),
            );
            while !stop.is_cancelled() {
                pace.tick().await;
                match client.put(LOCKS, key.as_bytes(), Bytes::new()).await {
                    Ok(_) => {}
                    Err(error @ Error::Server { status, .. }) => {
                        errors.lock().unwrap().insert(format!("{status} {error}"));
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        });
    }
    let has_error = |parts: &[&str]| {
        let errors = errors.lock().unwrap();
        errors
            .iter()
            .any(|error| parts.iter().all(|part| error.contains(part)))
    };
    until("the load is above its share", async || {
        has_error(&["[overloaded]"])
    })
    .await;
    cluster.link("cut us");
    let mut ordinary = cluster.log_in("us-1", "redis");
    let mut count = 0;
    until("strong writes name the silent regions", async || {
        count += 1;
        assert_eq!(cluster.http("us-1", "GET /readyz", "").status, 200);
        client.put(KEYSPACE, b"key", Bytes::new()).await.unwrap();
        assert_eq!(ordinary.call("INCR count"), count.to_string());
        count >= 100 && has_error(&["503 ", SILENT, "[unavailable]"])
    })
    .await;
    stop.cancel();
    writers.join_all().await;

    let mut strong = cluster.log_in("us-1", STRONG);
    let reply = strong.call("SET key small-side");
    assert!(
        reply.starts_with("-LOADING") && reply.contains(SILENT),
        "{reply}"
    );
    wait_for_strong(&cluster, "eu-1").await;
    let mut majority = cluster.log_in("eu-1", STRONG);
    assert_eq!(majority.call("SET key large-side NX"), "OK");
    cluster.link("heal");
    wait_for_strong(&cluster, "us-1").await;
    assert_eq!(strong.call("GET key"), "large-side");
}
