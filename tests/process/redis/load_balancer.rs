//! The configuration for HAProxy in `docs/operations.md`.

use std::process::Command;

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, free_port, lacks, printed_by, search_path, topology, until,
    with_ports,
};

const MANUAL: &str = include_str!("../../../docs/operations.md");

#[tokio::test]
async fn haproxy_uses_only_nodes_that_can_serve() {
    if lacks("haproxy") || lacks("redis-cli") {
        return;
    }
    let text = with_ports(&topology("redis", &[("us", 3)]), &["redis"]) + REDIS_KEYSPACE;
    let mut cluster = ProcessCluster::launch_with(&text, "--secure").await;
    let addresses = ["us-1", "us-2", "us-3"].map(|node| cluster.redis_address(node));
    let (_, section) = MANUAL.split_once("\n## Load balancer\n").unwrap();
    let between = |start: &str, end: &str| {
        let (_, rest) = section.split_once(start).unwrap();
        rest.split_once(end).unwrap().0
    };
    let own = cluster.token(between("$(sterna token create ", ")"));
    let shop = cluster.token("--name shop --read --write");

    let port = free_port().to_string();
    let mut text =
        between("```haproxy\n", "```").replace("bind :6379", &format!("bind 127.0.0.1:{port}"));
    for (number, address) in (1..).zip(&addresses) {
        text = text.replace(&format!("10.0.1.{number}:7111"), address);
    }
    assert!(!text.contains("10.0."), "{text}");
    cluster.write("haproxy.cfg", text);
    let mut haproxy = Command::new("haproxy");
    haproxy
        .args(["-f", "haproxy.cfg"])
        .current_dir(cluster.path(""))
        .env("PATH", search_path())
        .env("STERNA_TOKEN", own);
    cluster.spawn("haproxy", haproxy);

    let ca = cluster.path("certs/ca.pem");
    let call = |port: &str, line: &str| {
        let mut client = Command::new("redis-cli");
        client
            .args(["-h", "127.0.0.1", "-p", port, "--tls", "--cacert"])
            .arg(&ca);
        client.args(line.split(' ')).env("REDISCLI_AUTH", &shop);
        printed_by(&client.output().unwrap())
    };
    let serves = async || (0..6).all(|_| call(&port, "SET k v").trim() == "OK");
    until("all nodes serve", serves).await;
    cluster.kill(&["us-3"]);
    until("two nodes serve", serves).await;
    cluster.kill(&["us-2"]);
    until("the last node is left out", async || {
        !call(&port, "ECHO alive").contains("alive")
    })
    .await;
    let (_, last) = addresses[0].split_once(':').unwrap();
    assert!(call(last, "ECHO alive").contains("alive"));
    cluster.start("us-2");
    until("two nodes serve again", serves).await;
}
