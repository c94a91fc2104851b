//! The configuration for HAProxy in `docs/operations.md`.

use std::fs;
use std::process::Command;

use super::prepare;
use crate::harness::process::{ProcessCluster, sterna, words};
use crate::harness::programs::{lacks, search_path};
use crate::harness::topology::free_port;
use crate::harness::wait::until;

const MANUAL: &str = include_str!("../../../docs/operations.md");

fn start(cluster: &mut ProcessCluster, node: &str) {
    let mut command = cluster.serve(node, &cluster.file(), &cluster.path("certs"));
    command.arg("--secure");
    cluster.spawn(node, command);
}

/// Runs `sterna` as an administrator until it succeeds, and returns what it has printed.
async fn administer(cluster: &ProcessCluster, line: &str) -> String {
    let mut command = sterna();
    command
        .args(line.split(' '))
        .current_dir(cluster.path(""))
        .env(
            "STERNA_ENDPOINT",
            format!("https://{}", cluster.endpoint("us-1")),
        )
        .env("STERNA_CA", "certs/ca.pem")
        .env("STERNA_CLIENT_CERT", "certs/ada.pem");
    let mut printed = Vec::new();
    until(line, async || {
        let output = command.output().unwrap();
        printed = output.stdout;
        output.status.success()
    })
    .await;
    String::from_utf8(printed).unwrap().trim().to_owned()
}

#[tokio::test]
async fn haproxy_uses_only_nodes_that_can_serve() {
    if lacks("haproxy") || lacks("redis-cli") {
        return;
    }
    let (mut cluster, addresses) = prepare::<3>(&[("us", 3)]);
    for node in ["us-1", "us-2", "us-3"] {
        start(&mut cluster, node);
    }
    administer(
        &cluster,
        "cert client --certs certs --cluster redis --name ada",
    )
    .await;
    let (_, section) = MANUAL.split_once("\n## Load balancer\n").unwrap();
    let between = |start: &str, end: &str| {
        section
            .split_once(start)
            .unwrap()
            .1
            .split_once(end)
            .unwrap()
            .0
    };
    let own = administer(&cluster, between("$(sterna ", ")")).await;
    let shop = administer(&cluster, "token create --name shop --read --write").await;

    let port = free_port().to_string();
    let mut text =
        between("```haproxy\n", "```").replace("bind :6379", &format!("bind 127.0.0.1:{port}"));
    for (number, address) in (1..).zip(&addresses) {
        text = text.replace(&format!("10.0.1.{number}:7111"), address);
    }
    assert!(!text.contains("10.0."), "{text}");
    fs::write(cluster.path("haproxy.cfg"), text).unwrap();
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
        words(
            &client
                .args(line.split(' '))
                .env("REDISCLI_AUTH", &shop)
                .output()
                .unwrap(),
        )
    };
    let serves = async || (0..6).all(|_| call(&port, "SET k v").trim() == "OK");
    until("all nodes serve", serves).await;
    cluster.kill(&["us-3"]);
    until("two nodes serve", serves).await;
    cluster.kill(&["us-2"]);
    until("the last node is left out", async || {
        !call(&port, "PING").contains("PONG")
    })
    .await;
    let (_, last) = addresses[0].split_once(':').unwrap();
    assert!(call(last, "PING").contains("PONG"));
    start(&mut cluster, "us-2");
    until("two nodes serve again", serves).await;
}
