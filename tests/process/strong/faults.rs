//! Regions die, join, leave and are cut off while clients use strong keyspaces.
//!
//! Each region has one node. With `STERNA_STRONG_ROUNDS` it has three, each is killed so many times, and no pause may exceed 3 s.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use sterna_client::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

use super::load::StrongLoad;
use super::{
    File, LOCKS, REGIONS, STRONG, all_nodes, ask, kill_nodes, log_in, nodes_of, start_nodes,
    wait_for_strong, wait_until_alone,
};
use crate::crash::chaos::{MANY_NODES, setting, start};
use crate::harness::process::{ProcessCluster, words};
use crate::harness::topology::KEYSPACE;
use crate::harness::wait::until;

/// How large a run is.
struct Size {
    rounds: usize,
    /// In each region.
    nodes: usize,
    /// At each node and in each keyspace, between two steps of a test.
    writes: usize,
    pause_max: Duration,
}

fn size() -> Size {
    match setting("STERNA_STRONG_ROUNDS") {
        Some(rounds) => Size {
            rounds,
            nodes: 3,
            writes: 8,
            pause_max: Duration::from_secs(3),
        },
        // Other tests run at the same time.
        None => Size {
            rounds: 1,
            nodes: 1,
            writes: 3,
            pause_max: Duration::from_secs(15),
        },
    }
}

fn running(cluster: &ProcessCluster) -> Vec<String> {
    cluster.running.keys().cloned().collect()
}

/// Each running node emulates its side of a link.
fn link(cluster: &ProcessCluster, args: &[&str]) {
    for node in cluster.running.keys() {
        cluster.succeed(node, &[&["link"], args].concat());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_names_stock_and_jobs_survive_the_death_of_each_region() {
    let (_turn, size) = (MANY_NODES.lock().await, size());
    let mut cluster = File::new(&REGIONS, size.nodes).start().await;
    let all = all_nodes(&cluster);
    let mut load = StrongLoad::start(&cluster, &all);
    load.wait_for_writes(&all, size.writes).await;
    println!(
        "longest pause without a fault: {:.2?}",
        load.take_longest_pause()
    );
    let mut longest = Duration::ZERO;
    for region in REGIONS.repeat(size.rounds) {
        let nodes = nodes_of(&cluster, region);
        kill_nodes(&mut cluster, &nodes);
        load.wait_for_writes(&running(&cluster), size.writes).await;
        let death = load.take_longest_pause();
        start_nodes(&mut cluster, &nodes).await;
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
    let (_turn, size) = (MANY_NODES.lock().await, size());
    let mut file = File::new(&REGIONS, size.nodes);
    let mut cluster = file.start().await;
    let mut load = StrongLoad::start(&cluster, &running(&cluster));
    load.wait_for_writes(&running(&cluster), size.writes).await;

    file.add("sa", size.nodes);
    file.save(&mut cluster);
    cluster.certify(&cluster.file(), &cluster.path("certs"));
    let new = nodes_of(&cluster, "sa");
    new.iter().for_each(|node| start(&mut cluster, node));
    cluster.succeed("eu-1", &["topology", "apply", "topology.toml"]);
    load.add(&cluster, &new);
    load.wait_for_writes(&running(&cluster), size.writes).await;
    println!(
        "longest pause when sa joins: {:.2?}",
        load.take_longest_pause()
    );

    // This region leads, and is the home of the topology.
    let lost = nodes_of(&cluster, "us");
    kill_nodes(&mut cluster, &lost);
    // `--force` does not give up a node to which there is still a connection.
    let client = cluster.client("eu-1");
    until("the loss is noticed", async || {
        let peers = client.status().await.unwrap().peers;
        peers.iter().all(|peer| peer.region != "us" || !peer.up)
    })
    .await;
    file.remove("us");
    file.save(&mut cluster);
    cluster.succeed("eu-1", &["topology", "apply", "topology.toml", "--force"]);
    load.wait_for_writes(&running(&cluster), size.writes).await;
    println!(
        "longest pause when us is lost and removed: {:.2?}",
        load.take_longest_pause()
    );

    // The rest has a majority only if the new region votes, and the lost one no longer counts.
    let last = nodes_of(&cluster, "ap");
    kill_nodes(&mut cluster, &last);
    load.wait_for_writes(&running(&cluster), size.writes).await;
    load.finish(&cluster, "sa-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn force_is_refused_on_the_small_side_of_a_cut() {
    let mut file = File::new(&REGIONS, 1);
    let cluster = file.start().await;
    link(&cluster, &["cut", "ap"]);
    wait_until_alone(&cluster, "ap").await;
    file.remove("us");
    file.remove("eu");
    let text = file
        .text()
        .replace("strong = true\n", "strong = true\nreplication = 1\n");
    fs::write(cluster.path("alone.toml"), text).unwrap();
    let output = cluster.run("ap-1", &["topology", "apply", "alone.toml", "--force"]);
    let said = words(&output);
    assert!(
        !output.status.success() && said.contains("only 1 of its 3 replicas"),
        "{said}"
    );

    cluster
        .client("us-1")
        .put(LOCKS, b"key", Bytes::from("value"))
        .await
        .unwrap();
    link(&cluster, &["heal"]);
    let client = cluster.client("ap-1");
    until("the region is a member as before", async || {
        let found = client.get(LOCKS, b"key").await;
        found.is_ok_and(|found| found.unwrap().value == "value")
    })
    .await;
}

async fn is_ready(cluster: &ProcessCluster, node: &str) -> bool {
    let mut stream = TcpStream::connect(cluster.endpoint(node)).await.unwrap();
    let request = "GET /readyz HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response.starts_with("HTTP/1.1 200")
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
    link(&cluster, &["cut", "us"]);
    let mut ordinary = log_in(&cluster, "us-1", "redis").await;
    let mut count = 0;
    until("strong writes name the silent regions", async || {
        count += 1;
        assert!(is_ready(&cluster, "us-1").await);
        client.put(KEYSPACE, b"key", Bytes::new()).await.unwrap();
        assert_eq!(ask(&mut ordinary, "INCR count").await, count.to_string());
        count >= 100 && has_error(&["503 ", SILENT, "[unavailable]"])
    })
    .await;
    stop.cancel();
    writers.join_all().await;

    let mut strong = log_in(&cluster, "us-1", STRONG).await;
    let reply = ask(&mut strong, "SET key small-side").await;
    assert!(
        reply.starts_with("-LOADING") && reply.contains(SILENT),
        "{reply}"
    );
    wait_for_strong(&cluster, "eu-1").await;
    let mut majority = log_in(&cluster, "eu-1", STRONG).await;
    assert_eq!(ask(&mut majority, "SET key large-side NX").await, "OK");
    link(&cluster, &["heal"]);
    wait_for_strong(&cluster, "us-1").await;
    assert_eq!(ask(&mut strong, "GET key").await, "large-side");
}
