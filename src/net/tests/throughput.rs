//! Congestion control on simulated links between regions. The tests print what they measure. Headers take 4 % of a link.

use sterna_core::Duration;
use sterna_placement::LinkShape;

use super::load::{Load, RTT, link};

/// One pair of nodes. The loss begins once they are connected, so that they do not dial twice.
async fn lossy(shape: LinkShape) -> Load {
    let load = Load::start(LinkShape { loss: 0.0, ..shape }, 1).await;
    load.reshape(shape);
    load
}

/// Pairs of nodes on 5 Mbit/s, after their slow start.
async fn narrow(pairs: usize, buffer: Duration) -> Load {
    let mut load = Load::start(link(5, 0.0), pairs).await;
    load.wan.set_buffers(buffer);
    load.window_bytes = 256 << 10;
    load.run(8).await;
    load
}

#[tokio::test(start_paused = true)]
async fn random_loss_leaves_most_of_a_link() {
    for loss in [0.05, 0.15] {
        let mut load = lossy(link(50, loss)).await;
        load.run(4).await;
        assert!(load.run(4).await.mbit > 30.0, "with a loss of {loss}");
    }
}

#[tokio::test(start_paused = true)]
async fn random_loss_is_recognised_in_spite_of_jitter() {
    let mut shape = link(10, 0.05);
    shape.jitter = Duration::from_millis(10);
    let mut load = lossy(shape).await;
    load.run(5).await;
    assert!(load.run(10).await.mbit > 6.0);
}

#[tokio::test(start_paused = true)]
async fn random_loss_under_a_light_load_does_not_slow_a_later_burst() {
    // With jitter, a small window learns only up to `DOUBTFUL_LOSS_MAX`.
    for (loss, jitter_ms) in [(0.05, 0), (0.03, 10)] {
        let mut shape = link(10, loss);
        shape.jitter = Duration::from_millis(jitter_ms);
        let mut load = lossy(shape).await;
        load.window_bytes = 16 << 10;
        load.run(20).await;

        load.window_bytes = 1 << 20;
        load.run(10).await;
        assert!(
            load.run(5).await.mbit > 6.0,
            "with {jitter_ms} ms of jitter"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_deep_buffer_stays_nearly_empty() {
    for pairs in [1, 9] {
        let mut load = narrow(pairs, Duration::from_millis(200)).await;
        let measured = load.run(20).await;
        assert!(measured.mbit > 4.0);
        assert!(measured.slowest_mbit > 0.15);
        assert!(measured.cost < 1.06);
        assert!(measured.rtt < RTT + Duration::from_millis(70));
    }
}

#[tokio::test(start_paused = true)]
async fn overflow_of_a_shallow_buffer_is_not_taken_for_random_loss() {
    // The buffer holds nine packets. Nine connections cannot tell it from jitter, but their loss must not escalate.
    for (pairs, cost_max) in [(1, 1.10), (9, 1.25)] {
        let mut load = narrow(pairs, Duration::from_millis(20)).await;

        // The cost of 20 seconds varies by 0.02 with the phase in which they begin, so even a larger handshake would decide the result.
        let measured = load.run(60).await;
        assert!(measured.mbit > 4.0);
        assert!(measured.cost < cost_max);
    }
}

#[tokio::test(start_paused = true)]
async fn both_directions_are_used_at_once() {
    let mut load = lossy(link(20, 0.05)).await;
    load.is_two_way = true;
    load.run(3).await;
    assert!(load.run(5).await.mbit > 12.0);
}

#[tokio::test(start_paused = true)]
async fn a_link_that_is_full_in_both_directions_stalls_no_connection() {
    for (mbit, loss) in [(5, 0.0), (5, 0.03), (1, 0.0)] {
        let mut load = Load::start(link(mbit, 0.0), 9).await;
        load.reshape(link(mbit, loss));
        load.window_bytes = 128 << 10;
        load.is_two_way = true;
        load.run(5).await;

        let measured = load.run(20).await;
        assert!(measured.mbit > 0.75 * mbit as f64);
        assert!(measured.slowest_mbit > 0.03 * mbit as f64);
    }
}

/// Such delay comes from the queue of other traffic, or from a receiver that lacks CPU time.
#[tokio::test(start_paused = true)]
async fn delay_that_comes_and_goes_leaves_most_of_a_link() {
    let mut shape = link(5, 0.0);
    let mut load = Load::start(shape, 1).await;
    let mut rates = Vec::new();
    for _ in 0..8 {
        shape.rtt = RTT;
        load.reshape(shape);
        load.run(1).await;

        shape.rtt = 2 * RTT;
        load.reshape(shape);
        rates.push(load.run(4).await.mbit);
    }

    let settled_mbit = rates[4..].iter().sum::<f64>() / 4.0;
    assert!(settled_mbit > 3.0, "{rates:.1?}");
}

#[tokio::test(start_paused = true)]
async fn a_simulated_run_can_be_repeated_exactly() {
    let mut outcomes = Vec::new();
    for _ in 0..2 {
        let mut load = lossy(link(5, 0.05)).await;
        load.is_two_way = true;
        load.run(5).await;
        outcomes.push(load.wan.links());
    }
    assert_eq!(outcomes[0], outcomes[1]);
}

#[tokio::test(start_paused = true)]
async fn a_long_and_fast_link_is_full_after_a_second() {
    let mut shape = link(100, 0.0);
    shape.rtt = Duration::from_millis(200);
    let mut load = Load::start(shape, 1).await;
    load.window_bytes = 5 << 20;
    load.run(1).await;
    assert!(load.run(2).await.mbit > 90.0);
}
