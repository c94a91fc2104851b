//! `sterna doctor`, before and after the first start. `tests/external/network/run` tries it on a network with faults.

use std::fs::{self, Permissions};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Stdio};

use crate::harness::{ProcessCluster, printed_by, topology};

/// The directory of the cluster is the folder of each node.
fn start(cluster: &ProcessCluster, node: &str, args: &[&str]) -> Child {
    let mut command = cluster.sterna(&format!("doctor --dir . --node {node} --data data-{node}"));
    command
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().unwrap()
}

/// Waits for a doctor. Its report must have these texts, apart from the width of the columns.
fn expect(doctor: Child, code: i32, texts: &[&str]) {
    let output = doctor.wait_with_output().unwrap();
    let printed = printed_by(&output);
    let plain = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(output.status.code(), Some(code), "{printed}");
    for text in texts {
        assert!(plain.contains(text), "{text}:\n{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctors_and_nodes_answer_each_other_and_no_connection_is_disturbed() {
    let mut cluster = ProcessCluster::new(&topology("doctor", &[("us", 2), ("eu", 2)]));
    for node in ["us-1", "eu-1"] {
        let mut command = cluster.serve(node);
        command.env("STERNA_LOG", "sterna_net=debug");
        cluster.spawn(node, command);
    }
    let [us, eu] = ["us-2", "eu-2"].map(|node| start(&cluster, node, &[]));
    let path = "packets of 1500 bytes pass";
    expect(us, 0, &["ok us-1 runs", "ok eu-2 its doctor answers", path]);
    expect(
        eu,
        0,
        &["ok eu-1 runs", "ok us-2 its doctor answers", "a sync in"],
    );
    assert!(!cluster.path("data-us-2").exists());

    cluster.start("us-2");
    cluster.start("eu-2");
    cluster.ready_all(&["us-1", "us-2", "eu-1", "eu-2"]).await;
    let connections = || {
        let log = cluster.log("eu-1");
        log.matches(": connected ").count()
    };
    let before = connections();
    assert!(before >= 3);
    let wanted = [
        "ok ports the node runs",
        "ok us-2 runs",
        "ok eu-1 runs",
        path,
    ];
    expect(start(&cluster, "us-1", &[]), 0, &wanted);
    assert_eq!(connections(), before);
}

#[test]
fn faults_of_the_machine_and_missing_nodes_are_named() {
    let cluster = ProcessCluster::new(&topology("doctor", &[("us", 2)]));
    let own = cluster.topology.node_named("us-1").unwrap();
    let key = cluster.path("certs/us-1.key");
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    let http = TcpListener::bind(&own.http).unwrap();
    let wanted = [
        "chmod o=",
        "has ca.key",
        "FAULT ports listen on",
        "FAULT us-2 nothing listens",
    ];
    expect(start(&cluster, "us-1", &["--wait", "1ms"]), 1, &wanted);
    drop(http);

    let _occupied = UdpSocket::bind(&own.peer).unwrap();
    let wanted = ["does not answer as this node"];
    expect(start(&cluster, "us-1", &["--wait", "1ms"]), 1, &wanted);

    fs::copy(cluster.path("certs/us-2.key"), key).unwrap();
    expect(
        start(&cluster, "us-1", &[]),
        1,
        &["FAULT certificate us-1.key is not the key"],
    );
    expect(start(&cluster, "us-3", &[]), 2, &["no node `us-3`"]);
}

#[test]
fn both_doctors_name_a_certificate_of_another_ca() {
    let cluster = ProcessCluster::new(&topology("doctor", &[("us", 2)]));
    cluster.certify("topology.toml", "other");
    let first = start(&cluster, "us-1", &[]);
    let second = start(&cluster, "us-2", &["--certs", "other"]);
    for doctor in [first, second] {
        expect(
            doctor,
            1,
            &["refuses it", "not valid under this cluster's CA"],
        );
    }
}

#[test]
fn a_node_that_is_not_added_yet_is_told_so() {
    let text = topology("doctor", &[("us", 2)]);
    let mut cluster = ProcessCluster::new(&text);
    cluster.start("us-1");
    cluster.write("next.toml", text.replace("us-2", "us-3"));
    fs::create_dir(cluster.path("next")).unwrap();
    for file in ["ca.pem", "ca.key"] {
        fs::copy(
            cluster.path("certs").join(file),
            cluster.path("next").join(file),
        )
        .unwrap();
    }
    cluster.certify("next.toml", "next");
    cluster.write("node.env", "STERNA_NODE=us-3\n");
    let mut command = cluster.sterna("doctor --dir . --data new --topology next.toml --certs next");
    command.stdout(Stdio::piped());
    expect(
        command.spawn().unwrap(),
        0,
        &["WARNING us-1 its topology does not have us-3"],
    );
}
