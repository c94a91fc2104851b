//! Messages between correct nodes.

use sterna_core::Duration;

use crate::lane::Lane;
use crate::{NetEvent, bind, direct};

use super::harness::{
    Cluster, TIMEOUT, TestNode, connected, exchange, large, shape, small, small_id, soon,
    two_regions,
};

#[tokio::test]
async fn messages_keep_their_order_on_every_lane() {
    for regions in [["eu", "eu"], ["eu", "us"]] {
        let mut cluster = Cluster::new(&[("a", regions[0]), ("b", regions[1])]);
        let [mut first, mut second] = connected([cluster.start(0), cluster.start(1)]).await;
        for n in 0..1000 {
            for (lane, base) in Lane::ALL.into_iter().zip(0..) {
                let message = small(base * 10_000 + n);
                first.network.send(second.id, lane, &message);
                second.network.send(first.id, lane, &message);
            }
        }
        let ids = [first.id, second.id];
        let count = 1000 * Lane::ALL.len();
        for (node, other) in [(&mut first, ids[1]), (&mut second, ids[0])] {
            let mut next = [0; Lane::ALL.len()];
            for (from, message) in node.messages(count).await {
                assert_eq!(from, other);
                let id = small_id(&message);
                let lane = usize::try_from(id / 10_000).unwrap();
                assert_eq!(id % 10_000, next[lane], "lane {lane}");
                next[lane] += 1;
            }
        }
        let stats = first.network.stats()[0];
        assert!(stats.is_connected);
        assert_eq!(stats.sent_messages, count as u64);
        assert_eq!(stats.received_messages, count as u64);
        assert_eq!((stats.dropped_full, stats.connects), (0, 1));
        assert!(stats.sent_bytes > 0 && stats.received_bytes > 0);
        assert!(stats.udp_sent_bytes > stats.sent_bytes);
    }
}

#[tokio::test]
async fn large_messages_cross_between_three_nodes() {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu"), ("c", "us")]);
    let mut nodes: Vec<TestNode> = (0..3).map(|index| cluster.start(index)).collect();
    for node in &mut nodes {
        node.connected(2).await;
    }
    let mut rng = fastrand::Rng::with_seed(1);
    let value: Vec<u8> = (0..3 << 20).map(|_| rng.u8(..)).collect();
    let ids: Vec<_> = nodes.iter().map(|node| node.id).collect();
    for node in &nodes {
        for to in &ids {
            let message = large(1, value.clone());
            node.network.send(*to, Lane::Bulk, &message);
            let message = large(2, vec![9; 16 << 20]);
            node.network.send(*to, Lane::Changes, &message);
        }
    }
    for node in &mut nodes {
        for (from, message) in node.messages(4).await {
            let expected = [large(1, value.clone()), large(2, vec![9; 16 << 20])];
            assert!(ids.contains(&from) && from != node.id);
            assert!(expected.contains(&message), "a message came back changed");
        }
    }
}

#[tokio::test]
async fn restarted_node_on_its_old_port_is_found_again() {
    for restarted in [0, 1] {
        let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
        let nodes = [restarted, 1 - restarted].map(|index| cluster.start(index));
        let [stopped, mut left] = connected(nodes).await;
        stopped.network.shutdown().await;
        drop(stopped);
        left.disconnected().await;
        left.network.send(left.id, Lane::Control, &small(0));

        let member = cluster.members[restarted].clone();
        let socket = soon("the old port", async {
            loop {
                match bind(member.address) {
                    Ok(socket) => return socket,
                    Err(_) => tokio::task::yield_now().await,
                }
            }
        })
        .await;
        let mut again = cluster.start_on(&member, direct(socket).unwrap());
        again.connected(1).await;
        left.connected(1).await;
        exchange(&mut left, &mut again).await;
        assert_eq!(left.network.stats()[0].connects, 2);
    }
}

#[tokio::test]
async fn messages_without_a_connection_are_dropped_and_counted() {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
    let node = cluster.start(0);
    node.network
        .send(cluster.members[1].id(), Lane::Control, &small(1));
    let stats = node.network.stats()[0];
    assert_eq!((stats.dropped_unsent, stats.sent_messages), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_large_saving_of_compression_is_reported_unasked_and_only_once() {
    let (cluster, wan) = two_regions(shape(Duration::from_millis(100), 0.0));
    let [mut sender, mut receiver] = cluster.simulated_pair(&wan).await;
    for bytes in [5_000, 100_000] {
        let message = large(0, vec![0; bytes]);
        sender.network.send(receiver.id, Lane::Changes, &message);
        receiver.messages(1).await;
    }

    let Ok(NetEvent::Report { report, .. }) = sender.events.try_recv() else {
        panic!("there is no report");
    };
    assert!(report.saved_bytes.abs_diff(105_000) < 200, "{report:?}");
    assert_eq!(sender.network.take_reports()[0].1.saved_bytes, 0);
}

/// Two nodes. The second accepts no more messages while it holds this many bytes.
async fn fast_and_slow(received_bytes_max: usize) -> [TestNode; 2] {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "eu")]);
    let slow = cluster.start_with(1, |config| config.received_bytes_max = received_bytes_max);
    let fast = cluster.start_with(0, |config| config.shutdown_timeout = TIMEOUT);
    connected([fast, slow]).await
}

/// Otherwise the outcome of writes that the node has carried out would be unknown.
#[tokio::test]
async fn slow_receiver_gets_all_responses_of_a_node_that_stops() {
    // One message at a time.
    let [mut stopping, mut slow] = fast_and_slow(1).await;
    // Its event loop has ended, and messages still arrive.
    stopping.events.close();
    slow.network.send(stopping.id, Lane::Control, &small(1));
    for id in 0..10 {
        let response = large(id, vec![1; 300 << 10]);
        stopping.network.send(slow.id, Lane::Requests, &response);
    }
    let receive = async {
        for id in 0..10 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let received = slow.messages(1).await;
            assert_eq!(received, [(stopping.id, large(id, vec![1; 300 << 10]))]);
        }
    };
    tokio::join!(stopping.network.shutdown(), receive);
}

#[tokio::test]
async fn receiver_that_is_slow_holds_the_sender_back() {
    let [fast, mut slow] = fast_and_slow(1 << 20).await;

    // Windows, queues and the receive limit hold about 30 MB. No message is received until one is dropped.
    let message = large(1, vec![1; 1 << 20]);
    let mut sent = 0;
    soon("the lane to fill up", async {
        while fast.network.stats()[0].dropped_full == 0 {
            fast.network.send(slow.id, Lane::Changes, &message);
            tokio::task::yield_now().await;
            sent += 1;
            assert!(sent < 1000, "nothing held the sender back");
        }
    })
    .await;
    // The other lanes are not blocked.
    fast.network.send(slow.id, Lane::Control, &small(1));
    let mut fresh = 0;
    while fresh < fast.network.stats()[0].sent_messages - 1 {
        let event = slow.next().await;
        let NetEvent::Messages { messages, .. } = event else {
            panic!("{event:?}");
        };
        let is_fresh = |message: &&_| **message != small(1);
        fresh += u64::try_from(messages.iter().filter(is_fresh).count()).unwrap();
    }
}
