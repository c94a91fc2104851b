//! Bursts of data over simulated links between regions. The tests print what they measure.

use sterna_core::{Duration, RegionId};
use tokio::time::{Instant, interval};

use crate::net::lane::Lane;
use crate::net::wan::Wan;
use crate::placement::LinkShape;

use super::harness::{Cluster, TestNode, large};

const MESSAGE_BYTES: usize = 256 << 10;
/// Messages of a burst: 8 MiB.
const MESSAGES: usize = 32;

/// Two nodes with a link between them.
async fn pair(rtt_ms: u64, mbit: u64, loss: f64) -> (Cluster, TestNode, TestNode) {
    let mut cluster = Cluster::new(&[("a", "eu"), ("b", "us")]);
    let wan = Wan::new(1);
    let shape = LinkShape {
        rtt: Duration::from_millis(rtt_ms),
        loss,
        bandwidth_bits: Some(mbit * 1_000_000),
        ..LinkShape::default()
    };
    wan.set(RegionId::of("eu"), RegionId::of("us"), shape);
    let mut first = cluster.start_linked(0, &wan);
    let mut second = cluster.start_linked(1, &wan);
    first.connected(1).await;
    second.connected(1).await;
    (cluster, first, second)
}

fn random(bytes: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(1);
    (0..bytes).map(|_| rng.u8(..)).collect()
}

/// Sends 8 MiB and waits until they have arrived. Returns the time, and how many packets were lost.
async fn burst(from: &TestNode, to: &mut TestNode) -> (Duration, u64) {
    let lost = || from.network.stats()[0].lost_packets;
    let (before, message) = (lost(), large(0, random(MESSAGE_BYTES)));
    let began = Instant::now();
    for _ in 0..MESSAGES {
        from.network.send(to.id, Lane::Changes, &message);
    }
    to.messages(MESSAGES).await;
    let (took, lost) = (began.elapsed(), lost() - before);
    println!("8 MiB in {took:.2?}, {lost} packets lost");
    (took, lost)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_after_small_messages_does_not_flood_a_narrow_link() {
    let (_cluster, first, mut second) = pair(70, 20, 0.0).await;
    let message = large(0, random(5_000));
    let mut ticks = interval(Duration::from_millis(5));
    for _ in 0..600 {
        ticks.tick().await;
        first.network.send(second.id, Lane::Changes, &message);
    }
    second.messages(600).await;
    let (_, lost) = burst(&first, &mut second).await;
    // The burst has about 6,000 packets.
    assert!(lost < 2_500, "{lost}");
}

#[tokio::test(flavor = "multi_thread")]
async fn random_loss_does_not_slow_a_fast_link_down() {
    let (_cluster, first, mut second) = pair(150, 1_000, 0.01).await;
    let (took, _) = burst(&first, &mut second).await;
    // With plain CUBIC, it takes a minute.
    assert!(took < Duration::from_secs(15), "{took:?}");
}
