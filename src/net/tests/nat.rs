//! Two nodes behind NATs, each of which forwards one port, and lets only replies through to the others.

use sterna_core::Duration;
use tokio::time::{Instant, interval, sleep};

use crate::{Lane, NetEvent};

use super::harness::{TestNode, small, soon, two_regions};
use super::load::link;

/// Sends a batch as a stream of changes does: on a new connection, it waits for a status, and repeats the batch.
async fn replicate(sender: &mut TestNode, receiver: &mut TestNode) {
    // Other traffic may still arrive at a node whose own packets are lost.
    let mut hellos = interval(Duration::from_millis(200));
    sender.network.send(receiver.id, Lane::Changes, &small(0));

    loop {
        tokio::select! {
            biased;
            event = receiver.next() => {
                if matches!(event, NetEvent::Messages { lane: Lane::Changes, .. }) {
                    return;
                }
                if matches!(event, NetEvent::Connected { .. }) {
                    receiver.network.send(sender.id, Lane::Feedback, &small(0));
                }
            }
            event = sender.next() => {
                if matches!(event, NetEvent::Messages { lane: Lane::Feedback, .. }) {
                    sender.network.send(receiver.id, Lane::Changes, &small(0));
                }
            }
            _ = hellos.tick() => {
                receiver.network.send(sender.id, Lane::Control, &small(0));
            }
        }
    }
}

/// The lag of a batch that is sent just when the ports of one node have changed. Node 0 has dialed.
async fn lag(rebound: usize, sender: usize, idle: Duration) -> Duration {
    let (mut cluster, wan) = two_regions(link(10, 0.0));
    cluster.idle_timeout = Duration::from_secs(3);
    let sockets = cluster.simulated_sockets(&wan);
    for socket in &sockets {
        socket.public.track_flows();
    }

    let mut nodes = cluster.pair_on(&sockets).await;
    nodes.rotate_left(sender);
    let [sender, receiver] = &mut nodes;
    sleep(idle).await;
    sockets[rebound].public.rebind();

    let began = Instant::now();
    soon("the batch", replicate(sender, receiver)).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_new_port_at_either_end_delays_changes_only_briefly() {
    for (rebound, sender) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        // The port changes at different points between two keep-alives.
        for idle_ms in (2000..2500).step_by(100) {
            let lag = lag(rebound, sender, Duration::from_millis(idle_ms)).await;
            println!("node {rebound} has a new port, and node {sender} sends: {lag:?}");
            assert!(lag < Duration::from_millis(1500));
        }
    }
}
