//! Congestion control of connections between regions.
//!
//! CUBIC takes every lost packet for congestion, and sends only 1 Mbit/s over a link with 150 ms and 1 % loss. quinn's BBR ignores
//! loss, and loses half of its packets on a narrow link. No fixed threshold separates the two cases, but an experiment does: congestion
//! ends when the senders slow down, and random loss does not.
//!
//! So after a round trip with a standing queue or unusual loss, the window shrinks to less than the path has delivered, as in
//! TCP Westwood. The loss and the delay that remain belong to the path, and are tolerated from then on. The window then grows as in BIC:
//! slowly near the size at which it met congestion, and quickly far from it.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// The window of a new connection, in bytes.
pub(super) const INITIAL_WINDOW: u32 = 256 << 10;
/// A packet that others have overtaken is lost when it is late by this share of a round trip. With QUIC's usual eighth, 5 ms of jitter
/// on a path of 40 ms look like 30 % loss. More would delay the repair of true losses.
pub(super) const REORDERING_SHARE: f32 = 3.0 / 8.0;
/// Where many packets are overtaken, some are later even than that. So each excuses this much of a lost one.
const LATE_PER_OVERTAKEN: f64 = 0.25;
/// The unit in which this module counts, in bytes: about one full packet.
const PACKET_BYTES: f64 = 1452.0;
/// The smallest window, in packets. With fewer, only timeouts would detect a loss.
const WINDOW_MIN: f64 = 4.0;
/// Packets beyond a full window that may leave soon, to carry acknowledgements.
const RESERVE: f64 = 2.0;
/// The least pause before a packet beyond the window. It must end before quinn's timer for a delayed acknowledgement, after 25 ms.
const RESERVE_PAUSE: Duration = Duration::from_millis(10);
/// The window grows to at most this multiple of what a round trip carries, because nothing shows that the path can take more.
const HEADROOM: f64 = 4.0;
/// How much of the size of a round is remembered one round later.
const RECENT_DECAY: f64 = 0.9;
/// The same for what the path has held. It must be remembered for as long as a queue takes to build up.
const UNQUEUED_DECAY: f64 = 0.98;
/// After a standing queue, the window is this share of what the path holds, so that the queue drains.
const BACKOFF_AFTER_QUEUE: f64 = 0.85;
/// The same after loss. quinn sends a window in 0.8 round trips, and even that pace must not fill a shallow buffer.
const BACKOFF_AFTER_LOSS: f64 = 0.7;
/// After loss, growth slows down at this share of what was in flight, before the buffer overflows again.
const PLATEAU_AFTER_LOSS: f64 = 0.9;
/// If every packet of a round trip waits this long, the path is congested. Longer than usual jitter and delayed acknowledgements.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(80);
/// A packet that is delayed by less has met no queue.
const QUEUE_DELAY_MIN: Duration = Duration::from_millis(4);
/// Delay that outlasts this many backoffs in a row comes from a longer route or from other traffic.
const BACKOFFS_MAX: u32 = 3;
/// How much of such a round-trip time is still tolerated one round later. Other traffic may take many seconds to refill its queue.
const TOLERATED_DECAY: f64 = 0.998;
/// The share of packets that may be lost in addition to the random loss.
const LOSS_MARGIN: f64 = 0.015;
/// Beyond this share, loss never counts as random.
const RANDOM_LOSS_MAX: f64 = 0.25;
/// The same for loss that other connections may have caused.
const DOUBTFUL_LOSS_MAX: f64 = 0.04;
/// The estimate of random loss covers about this many packets.
const LOSS_HISTORY: f64 = 400.0;
/// With this many packets in a round trip, all connections on a link notice its congestion, and back off together.
const LARGE_ROUND: f64 = 32.0;
/// Packets that a round trip may lose, even at random. quinn closes a connection if a stream has more than 1,024 gaps.
const LOST_MAX: f64 = 300.0;

/// Creates the congestion control of a connection between regions.
#[derive(Debug)]
pub(super) struct RemoteCongestion;

impl ControllerFactory for RemoteCongestion {
    fn build(self: Arc<Self>, now: Instant, _mtu: u16) -> Box<dyn Controller> {
        Box::new(RemoteController {
            window: packets(INITIAL_WINDOW.into()),
            sent_at: now,
            in_flight: 0.0,
            plateau: None,
            backoff: None,
            base_rtt: Duration::MAX,
            tolerated_rtt: Duration::ZERO,
            latest_rtt: Duration::ZERO,
            acknowledged_at: now,
            acknowledged_upto: now,
            measured_from: now,
            round: Round::default(),
            recent_sent: 0.0,
            recent_delivered: 0.0,
            recent_unqueued: 0.0,
            loss: LossModel::default(),
        })
    }
}

/// When the peer last acknowledged a packet, which quinn tells only the controller. `None` if the connection has another controller.
pub(super) fn acknowledged_at(connection: &Connection) -> Option<tokio::time::Instant> {
    let state = connection.congestion_state().into_any();
    let controller = state.downcast_ref::<RemoteController>()?;
    Some(controller.acknowledged_at.into())
}

/// The state of one connection. All amounts are in packets.
#[derive(Clone, Debug)]
struct RemoteController {
    window: f64,
    /// Until the next acknowledgement corrects it, this includes packets that quinn does not count.
    in_flight: f64,
    sent_at: Instant,
    /// The window near which the path was last congested. `None` in slow start.
    plateau: Option<f64>,
    /// The backoff whose effect the current round measures.
    backoff: Option<Backoff>,
    /// The round-trip time without a queue.
    base_rtt: Duration,
    /// The round-trip time with the delay that others cause. Unlike `base_rtt`, it outlasts a dip: traffic that reacts only to loss
    /// refills its queue again and again, and would starve a connection that backed off each time.
    tolerated_rtt: Duration,
    latest_rtt: Duration,
    acknowledged_at: Instant,
    /// When the latest of the acknowledged packets was sent.
    acknowledged_upto: Instant,
    /// Packets that were sent earlier are ignored, because they precede the last backoff or outage.
    measured_from: Instant,
    round: Round,
    /// The most packets in a recent round. A single round may be short, because the sender paused or acknowledgements were lost.
    recent_sent: f64,
    /// The same without the lost ones.
    recent_delivered: f64,
    /// The most packets that the path has recently held outside of queues. The last round alone would understate it if the
    /// acknowledgements wait behind the peer's data, and one direction of a link would starve the other.
    recent_unqueued: f64,
    loss: LossModel,
}

/// Backoffs in a row, and the state to restore if they prove needless.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    count: u32,
    window: f64,
    plateau: Option<f64>,
    /// The round that caused the first one.
    cause: Round,
}

/// What became of the packets of one round trip.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    /// The time of the first acknowledgement. The round ends when a packet that was sent later is acknowledged.
    began_at: Option<Instant>,
    rtt_min: Option<Duration>,
    delivered: f64,
    /// The part of `delivered` that later packets have overtaken.
    overtaken: f64,
    lost: f64,
    /// The part of `lost` whose neighbours met no queue.
    lost_without_queue: f64,
    /// Whether a router has reported congestion (ECN).
    is_marked: bool,
}

impl Round {
    fn sent(&self) -> f64 {
        self.delivered + self.lost
    }

    /// Counts those packets as delivered that were probably only late. quinn does not tell when a lost one arrives after all.
    fn without_false_losses(mut self) -> Self {
        // These leave too many gaps, even if they are only late.
        if self.lost > LOST_MAX {
            return self;
        }

        let late = self.lost.min(self.overtaken * LATE_PER_OVERTAKEN);
        self.delivered += late;
        self.lost -= late;
        self.lost_without_queue = self.lost_without_queue.min(self.lost);
        self
    }
}

/// Tells the random loss of a path from congestion.
#[derive(Clone, Debug, Default)]
struct LossModel {
    /// Recent packets that were sent just after a backoff, or in a small round.
    sent: f64,
    /// How many of them were lost at random.
    lost: f64,
    /// The cumulative sum of losses beyond the tolerated share. It reveals congestion even if each round has only a few packets.
    excess: f64,
}

impl LossModel {
    fn random_share(&self) -> f64 {
        (self.lost / self.sent.max(LARGE_ROUND)).min(RANDOM_LOSS_MAX)
    }

    /// Whether to learn even without a backoff. With only a few packets after each one, it would take minutes.
    fn needs_samples(&self, round: &Round) -> bool {
        round.sent() < LARGE_ROUND && self.random_share() < DOUBTFUL_LOSS_MAX
    }

    fn learn(&mut self, round: &Round) {
        // Loss beside delay may be random, too, because jitter looks like a queue. But a small connection backs off alone, and
        // others may keep the queue full meanwhile. Without a limit, each would learn to tolerate what the others cause.
        let lost = if round.delivered < LARGE_ROUND {
            let room = DOUBTFUL_LOSS_MAX * (self.sent + round.delivered) - self.lost;
            round.lost.min(room).max(round.lost_without_queue)
        } else {
            round.lost
        };

        let sent = round.delivered + lost;
        let kept = LOSS_HISTORY / (LOSS_HISTORY + sent);
        self.sent = self.sent * kept + sent;
        self.lost = self.lost * kept + lost;
    }

    fn add(&mut self, round: &Round) {
        self.excess = (self.excess + self.excess_of(round)).max(0.0);
    }

    fn excess_of(&self, round: &Round) -> f64 {
        round.lost - round.sent() * (self.random_share() + LOSS_MARGIN)
    }

    /// The excess that chance explains: two packets, and three standard deviations of the random loss.
    fn excess_max(&self, round: &Round) -> f64 {
        2.0 + 3.0 * (round.sent() * self.random_share()).sqrt()
    }
}

impl RemoteController {
    fn end_round(&mut self, now: Instant) {
        let round = std::mem::take(&mut self.round).without_false_losses();
        self.recent_sent = round.sent().max(self.recent_sent * RECENT_DECAY);
        self.recent_delivered = round.delivered.max(self.recent_delivered * RECENT_DECAY);
        let unqueued = self.window.min(round.sent()) * self.unqueued_share(&round);
        self.recent_unqueued = unqueued.max(self.recent_unqueued * UNQUEUED_DECAY);

        if self.backoff.is_some() || self.loss.needs_samples(&round) {
            self.loss.learn(&round);
        }

        self.learn_delay(&round);

        // A few small messages cause no congestion, and must not cost the next burst its window.
        if round.sent() >= WINDOW_MIN / 2.0 {
            self.loss.add(&round);
            if self.is_congested(&round, self.loss.excess) {
                self.back_off(now, &round);
                return;
            }
        }

        if let Some(backoff) = self.backoff.take()
            && self.was_needless(&backoff)
        {
            self.window = backoff.window;
            self.plateau = backoff.plateau;
        }
    }

    /// Accepts the delay that backing off has not removed.
    fn learn_delay(&mut self, round: &Round) {
        self.tolerated_rtt = self.tolerated_rtt.mul_f64(TOLERATED_DECAY);

        if let Some(backoff) = self.backoff
            && backoff.count >= BACKOFFS_MAX
            && self.has_queue(round)
        {
            self.base_rtt = round.rtt_min.unwrap_or(self.base_rtt);

            // A queue that shrinks, or that follows slow start, is probably that of our own connections.
            if backoff.plateau.is_some() && round.rtt_min >= backoff.cause.rtt_min {
                self.tolerated_rtt = self.base_rtt;
            }
        }
    }

    /// The round-trip time if this connection adds no queue.
    fn expected_rtt(&self) -> Duration {
        self.base_rtt.max(self.tolerated_rtt)
    }

    /// The share of a round trip that its packets did not spend in a queue.
    fn unqueued_share(&self, round: &Round) -> f64 {
        let rtt = round.rtt_min.unwrap_or(self.base_rtt);
        self.expected_rtt().div_duration_f64(rtt).clamp(0.5, 1.0)
    }

    fn has_queue(&self, round: &Round) -> bool {
        let rtt = round.rtt_min.unwrap_or_default();
        rtt.saturating_sub(self.expected_rtt()) > QUEUE_DELAY_MAX
    }

    fn is_congested(&self, round: &Round, excess_loss: f64) -> bool {
        round.is_marked
            || self.has_queue(round)
            || round.lost > LOST_MAX
            || excess_loss > self.loss.excess_max(round)
    }

    /// Whether the cause of a backoff is normal for the path, by what is known now.
    fn was_needless(&self, backoff: &Backoff) -> bool {
        let cause = &backoff.cause;
        cause.delivered >= LARGE_ROUND && !self.is_congested(cause, self.loss.excess_of(cause))
    }

    fn back_off(&mut self, now: Instant, round: &Round) {
        let backoff = self.backoff.get_or_insert(Backoff {
            count: 0,
            window: self.window,
            plateau: self.plateau,
            cause: *round,
        });
        backoff.count += 1;

        // The round in which losses show may be short, because the sender already waits for their repair.
        let delivered = if backoff.count == 1 && !self.has_queue(round) {
            self.recent_delivered
        } else {
            round.delivered
        };

        // The delivery rate times the base round-trip time, plus room for the packets that will be lost at random.
        let unqueued_share = self.unqueued_share(round);
        let capacity = delivered * unqueued_share / (1.0 - self.loss.random_share());

        let plateau = self.window.min(self.recent_sent) * unqueued_share;
        let share = if self.has_queue(round) {
            // Many small connections would each claim their best round, and keep the queue full. They soon regrow anyway.
            self.plateau = Some(if round.delivered < LARGE_ROUND {
                plateau
            } else {
                plateau.max(self.recent_unqueued).min(self.window)
            });
            BACKOFF_AFTER_QUEUE
        } else {
            self.plateau = Some(plateau * PLATEAU_AFTER_LOSS);
            BACKOFF_AFTER_LOSS
        };

        self.window = (self.window.min(capacity) * share).max(WINDOW_MIN);
        self.measured_from = now;
        self.loss.excess = 0.0;
    }

    /// Whether one packet may leave although the window is full.
    ///
    /// While data waits for the window, quinn sends no acknowledgement or keep-alive either. Two nodes with full windows would wait for
    /// each other until a timeout. So single packets keep leaving: first the reserve, then at no more than half the usual rate, which
    /// still lets a queue drain.
    fn may_exceed_window(&self) -> bool {
        let pause = if self.in_flight < self.window + RESERVE {
            RESERVE_PAUSE
        } else {
            let usual_pause = self.latest_rtt.div_f64(self.window);
            (2 * usual_pause).max(RESERVE_PAUSE)
        };

        // quinn passes no time to `window`. This is its clock.
        tokio::time::Instant::now().into_std() - self.sent_at >= pause
    }

    fn may_grow(&self) -> bool {
        let used = self.recent_sent.max(self.round.sent());
        self.backoff.is_none()
            && self.latest_rtt.saturating_sub(self.expected_rtt()) <= QUEUE_DELAY_MAX
            && self.round.lost <= LOST_MAX
            && self.window < HEADROOM * used
    }

    /// By how much the window grows in a round trip.
    fn growth(&self) -> f64 {
        let Some(plateau) = self.plateau else {
            return self.window;
        };

        // The constant part lets small connections catch up with large ones.
        let slowest = 0.25 + self.window / 64.0;
        let distance = (self.window - plateau).abs();
        (distance / 2.0).clamp(slowest, self.window)
    }
}

impl Controller for RemoteController {
    fn on_sent(&mut self, now: Instant, bytes: u64, _last_packet_number: u64) {
        self.in_flight += packets(bytes);
        self.sent_at = now;
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        estimator: &RttEstimator,
    ) {
        // A congested path still delivers something. What a silent one has lost says nothing about its capacity.
        if now - self.acknowledged_at > estimator.get() + QUEUE_DELAY_MAX {
            self.measured_from = now.checked_sub(estimator.get()).unwrap_or(now).max(sent);
            self.round = Round::default();
        }
        self.acknowledged_at = now;
        self.acknowledged_upto = self.acknowledged_upto.max(sent);

        let rtt = now - sent;
        self.base_rtt = self.base_rtt.min(rtt);
        self.latest_rtt = rtt;

        // The effect of a backoff shows only when the packets beyond the window have left the path.
        if self.backoff.is_some()
            && self.round.began_at.is_none()
            && self.in_flight > self.window + 2.0 * RESERVE
        {
            self.measured_from = now;
        }

        if self.round.began_at.is_some_and(|began_at| sent >= began_at) {
            self.end_round(now);
        }

        // Losses show later than deliveries. A round that began at once would miss some, and understate the random loss.
        let wait = if self.backoff.is_some() && self.round.began_at.is_none() {
            estimator.get().mul_f32(REORDERING_SHARE)
        } else {
            Duration::ZERO
        };
        if sent < self.measured_from + wait {
            return;
        }

        self.round.began_at.get_or_insert(now);
        self.round.rtt_min = Some(self.round.rtt_min.map_or(rtt, |min| min.min(rtt)));
        self.round.delivered += packets(bytes);
        if sent < self.acknowledged_upto {
            self.round.overtaken += packets(bytes);
        }

        // quinn spreads each window over 0.8 round trips, so a burst that just fits takes that much longer, and has ended before its first
        // acknowledgement. So until the path has been congested, the window also grows while the sender has nothing more to send.
        let is_wanted = !app_limited || self.plateau.is_none();
        if is_wanted && self.may_grow() {
            self.window += self.growth() * packets(bytes) / self.window;
        }
    }

    fn on_end_acks(
        &mut self,
        _now: Instant,
        in_flight: u64,
        _app_limited: bool,
        _largest: Option<u64>,
    ) {
        self.in_flight = packets(in_flight);
    }

    fn on_congestion_event(
        &mut self,
        _now: Instant,
        sent: Instant,
        _is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.in_flight = (self.in_flight - packets(lost_bytes)).max(0.0);
        if sent < self.measured_from {
            return;
        }

        self.round.is_marked |= lost_bytes == 0;
        self.round.lost += packets(lost_bytes);
        if self.latest_rtt.saturating_sub(self.base_rtt) < QUEUE_DELAY_MIN {
            self.round.lost_without_queue += packets(lost_bytes);
        }
    }

    // No datagram between regions is longer than `PACKET_BYTES`, so the smallest window always holds several.
    fn on_mtu_update(&mut self, _new_mtu: u16) {}

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the window is positive, and fractions of a byte do not matter"
    )]
    fn window(&self) -> u64 {
        let next = self.in_flight + 1.0;
        let window = if next >= self.window && self.may_exceed_window() {
            next
        } else {
            self.window
        };

        // quinn stays below the window.
        (window * PACKET_BYTES).ceil() as u64 + 1
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_WINDOW.into()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

fn packets(bytes: u64) -> f64 {
    bytes as f64 / PACKET_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reordering_excuses_a_few_losses_but_not_many() {
        for (overtaken, lost, backs_off) in
            [(0.0, 8.0, true), (40.0, 8.0, false), (40.0, 20.0, true)]
        {
            let now = tokio::time::Instant::now().into_std();
            let built = Arc::new(RemoteCongestion).build(now, 1200).into_any();
            let mut controller = built.downcast::<RemoteController>().unwrap();
            controller.round = Round {
                delivered: 100.0,
                overtaken,
                lost,
                ..Round::default()
            };

            controller.end_round(now);
            assert_eq!(
                controller.backoff.is_some(),
                backs_off,
                "{overtaken} overtaken, {lost} lost"
            );
        }
    }
}
