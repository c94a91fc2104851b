//! Nodes of different releases.

use std::time::Duration;

use super::harness::{Cluster, Logs, TestNode, connected, small};
use crate::{Lane, NetEvent};

/// Starts two nodes that know different cluster versions. The first connects to the second.
async fn start(versions: [u16; 2]) -> [TestNode; 2] {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
    let start = |at: usize| cluster.start_with(at, |it| it.cluster_version = versions[at]);
    connected([0, 1].map(start)).await
}

#[tokio::test]
async fn connections_have_the_highest_version_that_both_nodes_know() {
    for (versions, common) in [([11, 12], 11), ([13, 12], 12), ([12, 12], 12)] {
        for node in start(versions).await {
            assert_eq!(
                node.network.stats()[0].cluster_version,
                Some(common),
                "{versions:?}"
            );
        }
    }
}

#[tokio::test]
async fn questions_share_the_lane_of_published_messages_only_with_the_previous_release() {
    for (versions, wanted) in [
        ([12, 12], Lane::Questions),
        ([12, 11], Lane::Published),
        ([11, 12], Lane::Published),
    ] {
        let [first, mut second] = start(versions).await;
        assert!(first.network.send(second.id, Lane::Questions, &small(1)));

        let event = second.next().await;
        let is_right = matches!(event, NetEvent::Messages { lane, .. } if lane == wanted);
        assert!(is_right, "{versions:?}: {event:?}");
    }
}

/// It does not matter which node dials.
#[tokio::test]
async fn nodes_that_do_not_know_the_version_of_the_cluster_are_refused() {
    for (versions, new) in [([11, 12], 1), ([12, 11], 0)] {
        let (logs, _guard) = Logs::capture();
        let mut nodes = start(versions).await;
        nodes[new].network.set_version(12);
        for node in &mut nodes {
            node.disconnected().await;
        }
        let reason = "the cluster version is at least 12";
        logs.line_with(&format!("reason=\"{reason}")).await;
        logs.line_with(&format!("closed by peer: {reason}")).await;

        let noted = async {
            while !nodes[new].network.stats()[0].is_too_old {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), noted)
            .await
            .expect("the peer is too old");
        assert!(
            nodes
                .iter()
                .all(|node| node.network.stats()[0].cluster_version.is_none())
        );
    }
}
