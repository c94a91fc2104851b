//! How the lanes of a connection share a full link between regions.

use sterna_core::Duration;
use tokio::time::Instant;

use crate::{Lane, NetEvent};

use super::harness::{large, random, two_regions};
use super::load::link;

/// The time that 1 MB takes on a lane, while another lane has a backlog.
async fn time_beside(lane: Lane, other: Lane, backlog_bytes: usize) -> Duration {
    let (cluster, wan) = two_regions(link(10, 0.0));
    let [sender, mut receiver] = cluster.simulated_pair(&wan).await;

    let began = Instant::now();
    for (lane, bytes) in [(other, backlog_bytes), (lane, 1_000_000)] {
        let message = large(0, random(bytes));
        sender.network.send(receiver.id, lane, &message);
    }

    while !matches!(receiver.next().await, NetEvent::Messages { lane: it, .. } if it == lane) {}
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn snapshots_and_changes_leave_each_other_half_of_a_link() {
    for (lane, other) in [(Lane::Bulk, Lane::Changes), (Lane::Changes, Lane::Bulk)] {
        let alone = time_beside(lane, other, 0).await;
        let shared = time_beside(lane, other, 4_000_000).await;
        println!("{lane:?}: {shared:?} instead of {alone:?}");
        assert!(shared <= 2 * alone);
    }
}
