//! Bursts of data over simulated links between regions. The tests print what they measure.

use sterna_core::Duration;
use tokio::time::{Instant, interval, sleep};

use crate::lane::Lane;

use super::harness::{Cluster, TestNode, large, random, shape, two_regions};

const MESSAGE_BYTES: usize = 256 << 10;
/// Messages of a burst: 8 MiB.
const MESSAGES: usize = 32;

/// Two nodes with a link between them.
async fn pair(rtt_ms: u64, mbit: u64, loss: f64) -> (Cluster, [TestNode; 2]) {
    let mut shape = shape(Duration::from_millis(rtt_ms), loss);
    shape.bandwidth_bits = Some(mbit * 1_000_000);
    let (cluster, wan) = two_regions(shape);
    let nodes = cluster.simulated_pair(&wan).await;
    (cluster, nodes)
}

/// Sends 8 MiB and waits until they have arrived. Returns the time, and how many packets were lost.
async fn burst(from: &TestNode, to: &mut TestNode) -> (Duration, u64) {
    let lost = || from.network.stats()[0].lost_packets;
    let before = lost();
    let began = Instant::now();

    // Compression would remove a message that repeats another.
    for bytes in random(MESSAGES * MESSAGE_BYTES).chunks(MESSAGE_BYTES) {
        let message = large(0, bytes.to_vec());
        from.network.send(to.id, Lane::Changes, &message);
    }
    to.messages(MESSAGES).await;
    let (took, lost) = (began.elapsed(), lost() - before);
    println!("8 MiB in {took:.2?}, {lost} packets lost");
    (took, lost)
}

#[tokio::test(start_paused = true)]
async fn a_burst_after_small_messages_does_not_flood_a_narrow_link() {
    let (_cluster, [first, mut second]) = pair(70, 20, 0.0).await;
    let mut ticks = interval(Duration::from_millis(5));
    for bytes in random(600 * 5_000).chunks(5_000) {
        ticks.tick().await;
        let message = large(0, bytes.iter().rev().copied().collect());
        first.network.send(second.id, Lane::Changes, &message);
    }
    second.messages(600).await;
    let (_, lost) = burst(&first, &mut second).await;
    // The burst has about 6,000 packets.
    assert!(lost < 2_500, "{lost}");
}

/// So a leader sends the pipelines of one client to another region.
#[tokio::test(start_paused = true)]
async fn a_sender_that_waits_after_each_mebibyte_soon_needs_little_more_than_the_delay() {
    let one_way = Duration::from_millis(70);
    let (_cluster, [first, mut second]) = pair(140, 1_000, 0.0).await;

    let mut took = Duration::MAX;
    for bytes in random(10 << 20).chunks(1 << 20) {
        let began = Instant::now();
        let message = large(0, bytes.to_vec());
        first.network.send(second.id, Lane::Changes, &message);
        second.messages(1).await;

        took = began.elapsed();
        println!("1 MiB in {took:.2?}");
        sleep(one_way).await;
    }

    // A window that only just holds the message adds 110 ms.
    assert!(took < one_way + Duration::from_millis(50), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn random_loss_does_not_slow_a_fast_link_down() {
    let (_cluster, [first, mut second]) = pair(150, 1_000, 0.01).await;
    let (took, _) = burst(&first, &mut second).await;
    // With plain CUBIC, it takes a minute.
    assert!(took < Duration::from_secs(15), "{took:?}");
}
