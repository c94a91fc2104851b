//! Nodes that move to other addresses, or have two.

use std::net::UdpSocket;

use bytes::Bytes;
use sterna_placement::Topology;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::harness::{KEYSPACE, ProcessCluster, assert_has, printed_by, topology, until};

const NODES: [&str; 3] = ["us-1", "us-2", "us-3"];

fn text() -> String {
    topology("moving", &[("us", 3)])
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_start_at_new_addresses() {
    let mut cluster = ProcessCluster::launch(&text()).await;
    let client = cluster.client("us-1");
    client.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    // From now on, the nodes use the topology that the cluster has stored.
    cluster.succeed("us-1", "token create --name t --read");
    for node in NODES {
        cluster.stop(node).await;
    }
    cluster.set_topology(&text());
    cluster.start_all(&NODES).await;
    let found = cluster.client("us-2").get(KEYSPACE, b"k").await.unwrap();
    assert!(found.is_some());

    // A file with wrong addresses does not cut off nodes that work.
    cluster.write("wrong.toml", text());
    for file in ["wrong.toml", "topology.toml"] {
        cluster.succeed("us-1", &format!("topology apply {file}"));
    }
    cluster.ready_all(&NODES).await;
    // The others know where everybody is.
    cluster.retry("us-1", "verify --wait 1s").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_a_planned_move_costs_no_request() {
    let first = text();
    let mut cluster = ProcessCluster::launch(&first).await;
    let stopped = CancellationToken::new();
    let mut writers = JoinSet::new();
    for node in ["us-1", "us-3"] {
        let (client, stop) = (cluster.strict_client(node), stopped.clone());
        writers.spawn(async move {
            let mut written = 0;
            while !stop.is_cancelled() {
                let key = format!("{written}");
                client
                    .put(KEYSPACE, key.as_bytes(), Bytes::new())
                    .await
                    .unwrap();
                written += 1;
            }
            written
        });
    }
    // Only the node that moves reads the file with its new addresses.
    let old = cluster.topology.node_named("us-2").unwrap().clone();
    let next = Topology::parse("new", &text()).unwrap();
    let new = next.node_named("us-2").unwrap();
    let moved = first
        .replace(&old.http, &new.http)
        .replace(&old.peer, &new.peer);
    cluster.stop("us-2").await;
    cluster.set_topology(&moved);
    cluster.start("us-2");
    cluster.ready("us-2", 2).await;
    until("the others know the new address", async || {
        let status = cluster.client("us-1").status().await.unwrap();
        status.nodes.iter().any(|node| node.http == new.http)
    })
    .await;
    stopped.cancel();
    for written in writers.join_all().await {
        assert!(written > 10, "{written}");
    }
}

/// The nodes of `us` answer only at `region_peer`, and that of `eu` only at `peer`. So all connect only if each dials the right one.
#[tokio::test(flavor = "multi_thread")]
async fn only_nodes_of_the_same_region_dial_region_peer() {
    let mut text = topology("private", &[("us", 2), ("eu", 1)]);
    let plain = Topology::parse("plain", &text).unwrap();
    let silent = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    for (node, silent) in plain.nodes().zip(&silent) {
        let (real, silent) = (&node.peer, &silent.local_addr().unwrap().to_string());
        let (peer, region_peer) = if node.name == "eu-1" {
            (real, silent)
        } else {
            (silent, real)
        };
        text = text.replace(
            &format!("peer = \"{real}\""),
            &format!(
                "peer = \"{peer}\"\nregion_peer = \"{region_peer}\"\npeer_listen = \"{real}\""
            ),
        );
    }
    let mut cluster = ProcessCluster::launch(&text).await;
    // From now on, the nodes use the topology that the cluster has stored.
    cluster.succeed("us-1", "token create --name t --read");
    cluster.stop("us-2").await;
    cluster.start("us-2");
    cluster.ready_all(&cluster.nodes()).await;
    cluster
        .retry("us-2", "put k v --consistency all_regions")
        .await;

    let printed = |line| printed_by(&cluster.sterna(line).output().unwrap());
    let findings = printed("doctor --dir . --node us-1 --data data-us-1");
    assert_eq!(findings.matches("runs, clock").count(), 2, "{findings}");
    let private = format!("in its region {}", plain.node_named("us-1").unwrap().peer);
    assert_has(&printed("topology show topology.toml"), &[&private]);
}
