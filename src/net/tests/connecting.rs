//! Which node connects, to which address, and which connection stays.

use std::collections::BTreeMap;
use std::net::UdpSocket;

use futures_util::future::join_all;
use sterna_core::Duration;

use crate::NetStats;

use super::harness::{
    Cluster, NEVER, TestNode, connected, exchange, shape, talk, two_regions, until,
};

/// A socket that never answers.
fn silent() -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Datagrams that have arrived at a silent socket since the last call.
fn datagrams(socket: &UdpSocket) -> usize {
    std::iter::from_fn(|| socket.recv_from(&mut [0; 10_000]).ok()).count()
}

/// For example, because one node is behind a NAT.
#[tokio::test]
async fn it_is_enough_if_one_node_can_reach_the_other() {
    for reachable in [0, 1] {
        let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
        let nowhere = silent();
        let mut first = cluster.start_knowing(reachable, &[nowhere.local_addr().unwrap()]);
        let mut second = cluster.start(1 - reachable);
        first.connected(1).await;
        second.connected(1).await;
        talk(&mut first, &mut second, 1).await;
    }
}

/// Starts two nodes at different times, and returns how often each one connected until nothing happened any more.
async fn connects(rtt: Duration, second_is_first_by: Duration) -> [u64; 2] {
    let (mut cluster, wan) = two_regions(shape(rtt, 0.0));
    cluster.idle_timeout = Duration::from_secs(3);
    let [first, second] = cluster.simulated_sockets(&wan);
    let mut second = cluster.start_on(&cluster.members[1], second);
    tokio::time::sleep(second_is_first_by).await;
    let mut first = cluster.start_on(&cluster.members[0], first);
    for node in [&mut first, &mut second] {
        node.connected(1).await;
        let quiet = rtt * 4 + Duration::from_millis(500);
        while tokio::time::timeout(quiet, node.events.recv())
            .await
            .is_ok()
        {}
    }
    let connects = |node: &TestNode| node.network.stats()[0].connects;
    let before = [connects(&first), connects(&second)];
    talk(&mut first, &mut second, 1).await;
    assert_eq!(before, [connects(&first), connects(&second)]);
    before
}

/// Writes that are forwarded on a connection get an unknown outcome when another connection replaces it.
#[tokio::test(start_paused = true)]
async fn the_smaller_node_uses_no_connection_that_its_own_will_replace() {
    for rtt in [100, 300, 700].map(Duration::from_millis) {
        for step in 0..20 {
            let earlier = Duration::from_millis(400) + rtt * step / 5;
            let [smaller, _] = connects(rtt, earlier).await;
            assert_eq!(
                smaller, 1,
                "the larger node began {earlier:?} earlier, with a round trip of {rtt:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_both_connect_keep_one_connection() {
    let mut pairs = Vec::new();
    for rtt_ms in [20, 300, 1300] {
        for earlier_ms in [0, 200, 400, 500, 600, 800, 1000, 1300] {
            pairs.push(async move {
                let [rtt, earlier] = [rtt_ms, earlier_ms].map(Duration::from_millis);
                (rtt_ms, earlier_ms, connects(rtt, earlier).await)
            });
        }
    }
    for (rtt_ms, earlier_ms, connects) in join_all(pairs).await {
        let is_expected = connects.iter().all(|count| *count <= 2);
        assert!(is_expected, "{rtt_ms} {earlier_ms}: {connects:?}");
    }
}

#[tokio::test]
async fn all_addresses_are_tried_and_the_last_one_first() {
    for dialing in [0, 1] {
        let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
        let [dead, nowhere] = [silent(), silent()];
        let [first, only] = [&dead, &nowhere].map(|socket| socket.local_addr().unwrap());
        let right = cluster.members[1 - dialing].address;
        let mut node = cluster.start_knowing(dialing, &[first, right]);
        let mut other = cluster.start_knowing(1 - dialing, &[only]);
        node.connected(1).await;
        other.connected(1).await;
        assert!(datagrams(&dead) > 0);

        let mut peers = cluster.peers(&cluster.members[1 - dialing]);
        peers.get_mut(&node.id).unwrap().addresses = vec![only.to_string()];
        // On a busy machine, one handshake may outlast the head start of the last good address.
        let mut misdirected = Vec::new();
        for _ in 0..5 {
            other.network.set_peers(BTreeMap::new());
            other.network.set_peers(peers.clone());
            node.disconnected().await;
            node.connected(1).await;
            other.connected(1).await;
            misdirected.push(datagrams(&dead));
        }
        misdirected.retain(|count| *count > 0);
        assert!(misdirected.len() <= 1, "{misdirected:?}");
    }
}

#[tokio::test]
async fn new_addresses_of_a_peer_close_no_connection() {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
    let [mut first, mut second] = connected([cluster.start(0), cluster.start(1)]).await;
    let mut peers = cluster.peers(&cluster.members[0]);
    let peer = peers.get_mut(&second.id).unwrap();
    peer.addresses = vec![silent().local_addr().unwrap().to_string()];
    first.network.set_peers(peers.clone());
    exchange(&mut first, &mut second).await;
    assert_eq!(first.network.stats()[0].connects, 1);

    // The peer moves to another region.
    peers.get_mut(&second.id).unwrap().is_remote = true;
    first.network.set_peers(peers);
    second.disconnected().await;
}

#[tokio::test]
async fn new_addresses_of_a_peer_are_used_at_once() {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
    // The first attempt does not end during this test.
    cluster.handshake_timeout = NEVER;
    let nowhere = silent();
    let address = nowhere.local_addr().unwrap();
    let mut first = cluster.start_knowing(0, &[address]);
    let mut second = cluster.start_knowing(1, &[address]);
    until("the first attempt", || datagrams(&nowhere) > 0).await;
    first.network.set_peers(cluster.peers(&cluster.members[0]));
    first.connected(1).await;
    second.connected(1).await;
}

#[tokio::test]
async fn totals_include_removed_peers() {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
    let [mut first, mut second] = connected([cluster.start(0), cluster.start(1)]).await;
    exchange(&mut first, &mut second).await;
    let totals = || {
        let all = first.network.stats_since_start();
        let sum = |field: fn(&NetStats) -> u64| all.iter().map(field).sum::<u64>();
        [
            sum(|peer| peer.connects),
            sum(|peer| peer.sent_messages),
            sum(|peer| peer.received_messages),
            sum(|peer| peer.udp_sent_bytes),
        ]
    };
    let before = totals();
    assert!(before.iter().all(|total| *total > 0), "{before:?}");
    first.network.set_peers(BTreeMap::new());
    second.disconnected().await;
    assert!(first.network.stats().is_empty());
    let after = totals();
    let is_kept = before
        .iter()
        .zip(&after)
        .all(|(before, after)| before <= after);
    assert!(is_kept, "{before:?} {after:?}");
}

#[tokio::test]
async fn nodes_that_leave_together_learn_of_their_removal() {
    for regions in [["eu", "eu", "eu"], ["eu", "us", "ap"]] {
        let nodes = Vec::from_iter(["a", "b", "c"].into_iter().zip(regions));
        let mut cluster = Cluster::new(&nodes);
        let [staying, mut first, second] = [0, 1, 2].map(|index| cluster.start(index));
        first.connected(2).await;

        let leaving = [first.id, second.id].into();
        assert!(!first.network.was_removed(&leaving));

        staying.network.set_peers(BTreeMap::new());
        staying.network.set_removed(["b".into(), "c".into()].into());
        until("the removal", || first.network.was_removed(&leaving)).await;

        // One witness is not believed while a node that stays keeps its connection.
        assert!(!first.network.was_removed(&[first.id].into()));
    }
}
