//! Congestion control of connections between regions.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// Loss of up to 1 / `TOLERATED_SHARE` of the bytes does not count as congestion.
const TOLERATED_SHARE: u64 = 20;
/// Added to the recently acknowledged bytes, because one lost packet out of a few means nothing.
const SAMPLE_BYTES_MIN: u64 = 64 << 10;

/// Creates the congestion control of a connection between regions.
#[derive(Debug)]
pub(super) struct RemoteCongestion(pub(super) Arc<CubicConfig>);

impl ControllerFactory for RemoteCongestion {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(TolerantCubic {
            cubic: Cubic::new(Arc::clone(&self.0), now, mtu),
            acknowledged: 0,
            lost: 0,
        })
    }
}

/// CUBIC that tolerates random loss.
///
/// Plain CUBIC takes every lost packet for congestion, and sends only 1 Mbit/s over a link with 150 ms and 1 % loss. quinn's BBR uses
/// such links well, but its window grows far beyond what a narrow link can hold, and half of all packets are lost there.
#[derive(Clone, Debug)]
struct TolerantCubic {
    cubic: Cubic,
    /// Bytes that have arrived recently.
    acknowledged: u64,
    /// Bytes that were lost recently.
    lost: u64,
}

impl Controller for TolerantCubic {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.acknowledged += bytes;
        if self.acknowledged > 2 * self.window() {
            self.acknowledged /= 2;
            self.lost /= 2;
        }
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.lost += lost_bytes;
        let tolerated = (self.acknowledged + SAMPLE_BYTES_MIN) / TOLERATED_SHARE;
        // Without lost bytes, routers have marked packets because their queues grow.
        if lost_bytes == 0 || is_persistent_congestion || self.lost > tolerated {
            self.lost = 0;
            self.cubic
                .on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
