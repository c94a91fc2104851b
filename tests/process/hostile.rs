//! A node under attack: random bytes at its ports, wrong certificates, and too many requests.

use std::fs;

use bytes::Bytes;
use std::time::Duration;
use sterna_client::Client;
use sterna_core::NodeId;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, expect_exit, free_port, raise_file_limit, seeded_rng,
    skip, topology, topology_with, until,
};

/// Starts one of two nodes.
async fn alone(name: &str) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(&topology(name, &[("eu", 2)]));
    cluster.start("eu-1");
    until("eu-1 answers", async || {
        cluster.client("eu-1").status().await.is_ok()
    })
    .await;
    cluster
}

/// Starts a cluster of one node that has a key.
async fn with_key(name: &str) -> (ProcessCluster, Client) {
    let cluster = ProcessCluster::launch(&topology(name, &[("eu", 1)])).await;
    let client = cluster.client("eu-1");
    client.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    (cluster, client)
}

#[tokio::test]
async fn noise_at_its_ports_does_a_node_no_harm() {
    let (mut cluster, client) = with_key("noise").await;
    let mut random = seeded_rng();
    let address = cluster.endpoint("eu-1");
    let peer = cluster.topology.node_named("eu-1").unwrap().peer.clone();
    let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for round in 0..200 {
        let mut bytes = vec![0; random.usize(1..4000)];
        random.fill(&mut bytes);
        udp.send_to(&bytes[..bytes.len().min(1400)], &peer)
            .await
            .unwrap();
        // Some look like QUIC packets of version 1.
        if round % 2 == 0 {
            let mut initial = vec![0xc0 | random.u8(..16), 0, 0, 0, 1, 8];
            initial.extend_from_slice(&bytes);
            initial.resize(1200, 0);
            udp.send_to(&initial, &peer).await.unwrap();
        }
        let mut stream = TcpStream::connect(&address).await.unwrap();
        if round % 3 == 0 {
            bytes.splice(..0, *b"PUT /v1/kv/default/");
        }
        // The node may close the connection early.
        if stream.write_all(&bytes).await.is_ok() && stream.shutdown().await.is_ok() {
            drop(stream.read_to_end(&mut Vec::new()).await);
        }
    }
    let found = client.get(KEYSPACE, b"k").await.unwrap().unwrap();
    assert_eq!(found.value, Bytes::from_static(b"v"));
    assert!(client.status().await.unwrap().ready);
    assert!(!cluster.log("eu-1").contains("panic"));
    cluster.stop("eu-1").await;
}

#[tokio::test]
async fn certificates_of_others_are_refused_and_the_log_says_why() {
    let mut cluster = alone("certs").await;
    let text = cluster.read("topology.toml");

    // The right names under another CA.
    cluster.certify("topology.toml", "other");
    let command = cluster.serve_with("eu-2", "topology.toml", "other");
    cluster.spawn("other-ca", command);
    cluster
        .wait_for_log("eu-1", "not valid under this cluster's CA")
        .await;
    cluster.kill(&["other-ca"]);

    // The right CA, another region.
    let file = "region.toml";
    let second = text.find("[[region.node]]\nid = \"eu-2\"").unwrap();
    let (before, after) = text.split_at(second);
    let after = after.replace("replication = 2", "replication = 1");
    let moved = format!("{before}[[region]]\nname = \"us\"\n\n{after}");
    cluster.write(file, moved);
    cluster.certify(file, "certs");
    let command = cluster.serve_with("eu-2", file, "certs");
    cluster.spawn("other-region", command);
    cluster.wait_for_log("eu-1", "names another region").await;
    cluster.kill(&["other-region"]);

    // The right CA and region, but an unknown node. With the smaller id, it connects first.
    let file = "unknown.toml";
    let unknown = (0..)
        .map(|n: u32| format!("unknown-{n}"))
        .find(|name| NodeId::of(name) < NodeId::of("eu-1"))
        .unwrap();
    cluster.write(file, text.replace("\"eu-2\"", &format!("\"{unknown}\"")));
    cluster.certify(file, "certs");
    let command = cluster.serve_with(&unknown, file, "certs");
    cluster.spawn("unknown", command);
    cluster.wait_for_log("eu-1", "names a node that").await;
    cluster.kill(&["unknown"]);

    // The certificate of another node under its own name: it does not start.
    for kind in ["pem", "key"] {
        let file = |node: &str| cluster.path("certs").join(format!("{node}.{kind}"));
        fs::copy(file("eu-1"), file("eu-2")).unwrap();
    }
    let printed = expect_exit(2, &mut cluster.serve("eu-2"));
    assert_has(&printed, &["the certificate is that of"]);

    let status = cluster.client("eu-1").status().await.unwrap();
    assert!(status.peers.iter().all(|peer| !peer.up));
}

#[tokio::test]
async fn too_much_is_refused_with_words() {
    let limits = "requests_max = 4\nvalue_bytes_max = 1000\nkey_bytes_max = 100\n";
    let cluster = ProcessCluster::launch(&topology_with("limits", &[("eu", 1)], limits, "")).await;
    let client = cluster.client("eu-1");
    let put = async |key: usize, value: usize| {
        let (key, value) = (vec![b'k'; key], Bytes::from(vec![b'v'; value]));
        client.put(KEYSPACE, &key, value).await
    };
    put(100, 1000).await.unwrap();
    let error = put(1, 1001).await.unwrap_err();
    assert!(error.is_code("value_size"), "{error}");
    assert_has(&error.to_string(), &["longer than 1000 bytes"]);
    let error = put(101, 1).await.unwrap_err();
    assert!(error.is_code("key_size"), "{error}");
    assert_has(&error.to_string(), &["longer than 100 bytes"]);

    let mut puts = JoinSet::new();
    for n in 0..300u32 {
        let client = client.clone();
        puts.spawn(async move {
            let key = n.to_be_bytes();
            client.put(KEYSPACE, &key, Bytes::from_static(b"v")).await
        });
    }
    let results = puts.join_all().await;
    let refused: Vec<_> = results
        .iter()
        .filter_map(|put| put.as_ref().err())
        .collect();
    assert!(!refused.is_empty(), "all of 300 at once were taken");
    for error in &refused {
        assert!(error.is_code("overloaded"), "{error}");
        assert!(error.to_string().contains("try again"), "{error}");
    }
    assert!(refused.len() < results.len(), "none of 300 was taken");
    put(2, 2).await.unwrap();
}

#[tokio::test]
async fn an_address_that_is_taken_is_named() {
    let cluster = alone("taken").await;
    // Another cluster on the same HTTP port.
    let text = cluster.read("topology.toml");
    let spec = cluster.topology.node_named("eu-1").unwrap();
    let other = text.replace(&spec.peer, &format!("127.0.0.1:{}", free_port()));
    let file = "other.toml";
    cluster.write(file, other);
    let serve = "serve --node eu-1 --topology other.toml --certs certs --data data-other";
    let printed = expect_exit(2, &mut cluster.sterna(serve));
    assert_has(&printed, &["another process uses this port"]);
    assert!(printed.contains(&cluster.endpoint("eu-1")), "{printed}");
}

/// The first word after `name` in a file of the system.
fn system_value(file: &str, name: &str) -> String {
    let text = fs::read_to_string(file).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name));
    value.unwrap().split_whitespace().next().unwrap().to_owned()
}

/// Resident memory of a process, in KiB.
fn memory(cluster: &ProcessCluster, node: &str) -> u64 {
    let file = format!("/proc/{}/status", cluster.running[node].id());
    system_value(&file, "VmRSS:").parse().unwrap()
}

#[tokio::test]
async fn idle_connections_cost_little_and_end_somewhere() {
    const CONNECTIONS_MAX: usize = 10_000;
    let (cluster, client) = with_key("idle").await;
    let before = memory(&cluster, "eu-1");
    // More than the node accepts, if the system allows it. A third of the open files is left to the other tests.
    let count = (CONNECTIONS_MAX + 50).min(usize::try_from(raise_file_limit() / 3 * 2).unwrap());
    if count <= CONNECTIONS_MAX {
        skip("a limit of 15,100 open files");
    }
    let (mut idle, begun) = (Vec::new(), Instant::now());
    for number in 0..count {
        // Lets the node accept. If its backlog overflows, a connection is only retried a second later.
        if number % 50 == 0 {
            client.status().await.unwrap();
        }
        idle.push(TcpStream::connect(cluster.endpoint("eu-1")).await.unwrap());
    }
    // On a very slow machine the first connections have already been closed.
    if count > CONNECTIONS_MAX && begun.elapsed() < Duration::from_secs(50) {
        let mut answer = Vec::new();
        let last = idle.last_mut().unwrap();
        last.read_to_end(&mut answer).await.unwrap();
        assert!(answer.starts_with(b"HTTP/1.1 429 "), "{answer:?}");
    }
    // The client already has a connection.
    let found = client.get(KEYSPACE, b"k").await.unwrap().unwrap();
    assert_eq!(found.value, Bytes::from_static(b"v"));
    let grown = memory(&cluster, "eu-1").saturating_sub(before);
    println!("{count} connections, {grown} KiB more");
    let each = grown * 1024 / u64::try_from(count).unwrap();
    assert!(each < 24 << 10, "{each} bytes for an idle connection");
}
