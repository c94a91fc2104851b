//! Simulated links between regions on which packets overtake each other.

use sterna_core::Duration;
use sterna_placement::LinkShape;
use tokio::time::Instant;

use crate::Lane;

use super::harness::{large, random, two_regions};
use super::load::link;

/// The time that 5 MB take on a new connection.
async fn transfer_time(shape: LinkShape) -> Duration {
    let (cluster, wan) = two_regions(shape);
    let [sender, mut receiver] = cluster.simulated_pair(&wan).await;

    let began = Instant::now();
    let message = large(0, random(5_000_000));
    sender.network.send(receiver.id, Lane::Changes, &message);
    receiver.messages(1).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn reordering_is_not_taken_for_loss() {
    for (mbit, one_way_ms) in [(20, 20), (100, 20), (1000, 40)] {
        let ordered = LinkShape {
            rtt: 2 * Duration::from_millis(one_way_ms),
            ..link(mbit, 0.0)
        };

        // Each packet takes up to 5 ms more or less. The link gives it 5/8 of `rtt`, and 11 to 21 ms for the reordering.
        let reordered = LinkShape {
            rtt: Duration::from_millis(one_way_ms - 16) * 8 / 5,
            jitter: Duration::from_millis(10),
            reorder: 1.0,
            ..ordered
        };

        let usual = transfer_time(ordered).await;
        let took = transfer_time(reordered).await;
        println!("{mbit} Mbit/s, {one_way_ms} ms: {took:?} instead of {usual:?}");
        assert!(took <= 2 * usual);
    }
}
