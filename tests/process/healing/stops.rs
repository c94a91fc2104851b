//! Whether a node may stop, if the answer depends on more than its leaders see.

use std::collections::BTreeMap;

use sterna_core::{CLUSTER_VERSION, NodeId};
use sterna_placement::Topology;

use super::health;
use crate::harness::lossy_links::LossyLinks;
use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, printed_by, topology, until, with_ports,
};

/// A topology of three nodes in which one leads all Raft groups, and the name of that node.
fn with_one_leader() -> (String, String) {
    let base = topology("cut", &[("us", 3)]).replace("partitions = 4", "partitions = 1");
    let base = with_ports(&base, &["peer_listen"]);

    // The name of a keyspace decides which of its replicas leads.
    let with_name = |number| {
        let text = base.replace(&format!("\"{KEYSPACE}\""), &format!("\"k{number}\""));
        let topology = Topology::parse("topology", &text).unwrap();
        let layout = sterna_placement::layout(&topology, 0, CLUSTER_VERSION, NodeId(0));

        let partitions = layout
            .keyspaces
            .values()
            .flat_map(|it| it.replicas.values());
        let leaders = Vec::from_iter(partitions.flat_map(|it| it.values().map(|nodes| nodes[0])));
        let name = topology.node(leaders[0]).unwrap().name.clone();
        leaders
            .iter()
            .all(|it| *it == leaders[0])
            .then_some((text, name))
    };
    (0..100).find_map(with_name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_may_not_stop_while_its_followers_cannot_reach_each_other() {
    let (text, leader) = with_one_leader();
    let mut cluster = ProcessCluster::new(&text);
    let (mut links, mut ports) = (LossyLinks::default(), BTreeMap::new());
    let port = |address: &str| address.rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
    for node in cluster.topology.nodes() {
        let listening = port(node.peer_listen());
        links.relay(port(&node.peer), listening).await;
        ports.insert(node.name.clone(), listening);
    }
    cluster.rejoin(&cluster.nodes()).await;
    let question = format!("node may-stop {leader} --wait 1m");
    cluster.succeed(&leader, &question);

    ports.remove(&leader);
    let followers = Vec::from_iter(ports.into_values());
    links.cut([(followers[0], followers[1])]);
    until("the followers have noticed the cut", async || {
        let health = health(&cluster, &leader, &leader);
        let why = health["why_not"].as_str();
        why.is_some_and(|it| it.contains("cannot reach each other"))
    })
    .await;
    assert_eq!(cluster.http(&leader, "GET /stopz", "").status, 503);

    links.cut([]);
    cluster.succeed(&leader, &question);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_stop_hooks_only_one_gets_a_yes() {
    let cluster = ProcessCluster::launch(&topology("hooks", &[("us", 3)])).await;
    for node in cluster.nodes() {
        cluster.succeed("us-3", &format!("node may-stop {node} --wait 1m"));
    }

    let nodes = ["us-1", "us-2"];
    let ask = |node| cluster.http(node, "GET /stopz?wait=2s", "");
    let answers = std::thread::scope(|scope| {
        let hooks = nodes.map(|node| scope.spawn(move || ask(node)));
        hooks.map(|it| it.join().unwrap())
    });

    let (winner, loser) = if answers[0].status == 200 {
        (0, 1)
    } else {
        (1, 0)
    };
    assert_eq!([answers[winner].status, answers[loser].status], [200, 503]);
    assert_has(&answers[loser].body, &["another node has asked first"]);
    assert_has(
        &printed_by(&cluster.run("us-3", "node may-stop us-3")),
        &["just told that it may stop", nodes[winner]],
    );

    // Nobody stops the winner, so its reservation runs out.
    let late = cluster.http(nodes[loser], "GET /stopz?wait=1m", "");
    assert_eq!(late.status, 200);
}
