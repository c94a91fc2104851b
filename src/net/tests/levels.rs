//! Nodes of different releases.

use crate::net::{NetConfig, Network, direct};

use super::harness::{Cluster, Logs, TestNode};

/// Starts two nodes that know different levels. The first connects to the second.
async fn start(levels: [u16; 2]) -> [TestNode; 2] {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
    let mut nodes = [0, 1].map(|index| {
        let member = cluster.members[index].clone();
        let config = NetConfig {
            level: levels[index],
            ..cluster.config(&member)
        };
        let socket = direct(cluster.take_socket(&member)).unwrap();
        let (identity, peers) = (cluster.identity(&member), cluster.peers(&member));
        let (network, events) = Network::start(config, socket, identity, peers).unwrap();
        TestNode {
            id: member.id(),
            network,
            events,
        }
    });
    for node in &mut nodes {
        node.connected(1).await;
    }
    nodes
}

#[tokio::test]
async fn connections_have_the_highest_level_that_both_nodes_know() {
    for (levels, common) in [([1, 2], 1), ([3, 2], 2), ([2, 2], 2)] {
        for node in start(levels).await {
            assert_eq!(node.network.stats()[0].level, Some(common), "{levels:?}");
        }
    }
}

/// Whichever of the two connects.
#[tokio::test]
async fn nodes_that_do_not_know_the_level_of_the_cluster_are_refused() {
    for (levels, new) in [([1, 2], 1), ([2, 1], 0)] {
        let (logs, _guard) = Logs::capture();
        let mut nodes = start(levels).await;
        nodes[new].network.set_level(2);
        for node in &mut nodes {
            node.disconnected().await;
        }
        let reason = "the upgrade to cluster version 2 is finished";
        logs.line_with(&format!("reason=\"{reason}")).await;
        logs.line_with(&format!("closed by peer: {reason}")).await;
        assert!(
            nodes
                .iter()
                .all(|node| node.network.stats()[0].level.is_none())
        );
    }
}
