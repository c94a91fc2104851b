//! How many bytes may be on their way to one node.
//!
//! QUIC takes whatever it is given, and what waits there can no longer be overtaken or left out. So the window is what the link
//! delivers in a round trip and a short queue. Each receipt measures that rate: the bytes that were in flight, over the time they took.
//!
//! The window has two limits. That on the bytes before compression follows a receiver that is slow to handle them. But data that
//! compresses well raises it far beyond what the link carries, and the next data may be random. So the bytes on the wire have their own.

use std::collections::VecDeque;

use crate::{Duration, Time};

/// The window of a new or idle link: QUIC's initial congestion window.
const INITIAL_BYTES: u64 = 256 << 10;
const BYTES_MIN: u64 = 16 << 10;
/// Enough for 1.7 Gbit/s with a round trip of 150 ms. The send queue of the network must hold it.
const BYTES_MAX: u64 = 32 << 20;
/// The window grows to at most this multiple of what was in flight, because a short burst may make a slow link look fast.
const GROWTH_MAX: u64 = 3;
/// Up to this size it grows freely, so that a quick link has full segments even while it carries little.
const UNPROVEN_BYTES_MAX: u64 = 2 << 20;
/// How long bytes may wait beyond the round trip. On longer links it is a round trip, so that the window can double in each.
const QUEUE_MIN: Duration = Duration::from_millis(250);
/// A link is lossy if so many of the last 32 ticks had a loss. Congestion causes fewer.
const LOSSY_TICKS_MIN: u32 = 10;
/// Of the many packets in a window, some are lost more than once.
const REPAIR_ROUND_TRIPS: u32 = 3;
/// A receipt is requested after this many bytes, so that small writes cost none.
const RECEIPT_BYTES: u64 = 4 << 10;
/// The most requests for a receipt that are remembered.
const REQUESTS_MAX: usize = 8_192;
/// A window that is not used halves in this time, because the link may have changed.
const HALF_LIFE: Duration = Duration::from_secs(10);
/// How long the rate of a full link is remembered.
const RATE_KEPT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Window {
    bytes: u64,
    /// When a measurement last needed half of the window, or it was halved.
    used_at: Time,
    /// The bytes so far. They number the receipts.
    sent: u64,
    received: u64,
    wire: WireBytes,
    requests: VecDeque<Request>,
    /// The round trip without a queue.
    round_trip: Option<Duration>,
    /// Receipts are late. Only a ping tells whether that is a queue or a longer path.
    is_ping_due: bool,
    round: Round,
    /// A bit for each of the last ticks, set if QUIC lost packets in it.
    lossy_ticks: u32,
    /// The bytes per second of the link when it was last full, and that time.
    full: Option<(u64, Time)>,
}

/// The limit and the counts after compression. A segment counts in full until the network reports what it has saved.
#[derive(Debug)]
struct WireBytes {
    /// At least [`INITIAL_BYTES`]: data that shrinks to nothing measures no rate, and could not raise it again.
    limit: u64,
    sent: u64,
    received: u64,
}

/// A request for a receipt.
#[derive(Clone, Copy, Debug)]
struct Request {
    upto: u64,
    in_flight: u64,
    /// The bytes that were in flight, in the counts of [`WireBytes`].
    wire_after: u64,
    wire_upto: u64,
    at: Time,
}

/// The best measurements in the time that a window should take. Losses delay some receipts, but only a queue delays all.
#[derive(Debug)]
struct Round {
    /// It ends with the first receipt after this time.
    end: Time,
    latency_min: Duration,
    rate_max: u64,
    wire_rate_max: u64,
}

impl Round {
    fn until(end: Time) -> Self {
        Self {
            end,
            latency_min: Duration::MAX,
            rate_max: 0,
            wire_rate_max: 0,
        }
    }
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: INITIAL_BYTES,
            used_at: Time(0),
            sent: 0,
            received: 0,
            wire: WireBytes {
                limit: INITIAL_BYTES,
                sent: 0,
                received: 0,
            },
            requests: VecDeque::new(),
            round_trip: None,
            is_ping_due: false,
            round: Round::until(Time(0)),
            lossy_ticks: 0,
            full: None,
        }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has_room(&self) -> bool {
        self.sent - self.received < self.bytes
            && self.wire.sent - self.wire.received < self.wire.limit
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// The bytes per second, if the link has been full lately.
    pub(super) fn full_rate(&self) -> Option<u64> {
        self.full.map(|(rate, _)| rate)
    }

    pub(super) fn awaits_receipt(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Counts a segment. Returns the number of its receipt, if it should get one.
    pub(super) fn on_sent(&mut self, now: Time, bytes: u64) -> Option<u64> {
        self.sent += bytes;
        self.wire.sent += bytes;

        let requested = self.requests.back().map_or(self.received, |it| it.upto);
        (self.sent - requested >= RECEIPT_BYTES).then(|| self.request_receipt(now))
    }

    /// Compression has saved so many bytes. The network reports that at once, so they belong to the last segments.
    pub(super) fn on_saved(&mut self, bytes: u64) {
        let sent = self.wire.sent.saturating_sub(bytes).max(self.wire.received);
        self.wire.sent = sent;

        let latest_first = self.requests.iter_mut().rev();
        for request in latest_first.take_while(|it| it.wire_upto > sent) {
            request.wire_upto = sent;
        }
    }

    pub(super) fn request_receipt(&mut self, now: Time) -> u64 {
        if self.requests.len() >= REQUESTS_MAX {
            self.requests.pop_front();
        }

        // The request counts, so that each has its own number.
        self.sent += 1;
        self.wire.sent += 1;
        self.requests.push_back(Request {
            upto: self.sent,
            in_flight: self.sent - self.received,
            wire_after: self.wire.received,
            wire_upto: self.wire.sent,
            at: now,
        });
        self.sent
    }

    /// All bytes up to this number have arrived, or never will.
    pub(super) fn on_receipt(&mut self, now: Time, upto: u64) {
        let found = self.requests.binary_search_by_key(&upto, |it| it.upto).ok();
        let Some(request) = found.and_then(|last| self.requests.drain(..=last).next_back()) else {
            return;
        };
        self.received = upto;
        self.wire.received = request.wire_upto;

        let latency = now.since(request.at).max(Duration::from_micros(1));
        let round_trip = self.round_trip.map_or(latency, |known| known.min(latency));
        self.round_trip = Some(round_trip);

        let rate = per_second(request.in_flight, latency);
        self.round.latency_min = self.round.latency_min.min(latency);
        self.round.rate_max = self.round.rate_max.max(rate);

        let flight_time = round_trip + self.queue(round_trip);
        let wanted = bytes_in(rate, flight_time);
        if wanted >= self.bytes / 2 {
            self.used_at = now;
        }
        self.bytes = grow(self.bytes, wanted, request.in_flight);

        let on_wire = request.wire_upto - request.wire_after;
        let wire_rate = per_second(on_wire, latency);
        self.round.wire_rate_max = self.round.wire_rate_max.max(wire_rate);
        self.wire.limit = grow(self.wire.limit, bytes_in(wire_rate, flight_time), on_wire);

        if now >= self.round.end {
            self.end_round(now, round_trip);
        }
    }

    /// Whether to send a ping now.
    pub(super) fn take_ping(&mut self) -> bool {
        std::mem::take(&mut self.is_ping_due)
    }

    /// A ping was answered after this time.
    pub(super) fn on_pong(&mut self, latency: Duration) {
        let Some(known) = self.round_trip else {
            return;
        };

        // Pings wait in routers, too. So a longer time counts only if it would keep the window from growing.
        if latency < known || latency > known + self.queue(known) * 3 / 4 {
            self.round_trip = Some(latency);
        }
    }

    pub(super) fn on_tick(&mut self, now: Time) {
        self.lossy_ticks <<= 1;
        self.full.take_if(|(_, at)| now.since(*at) > RATE_KEPT);

        if now.since(self.used_at) >= HALF_LIFE && !self.awaits_receipt() {
            self.bytes = INITIAL_BYTES.max(self.bytes / 2);
            self.wire.limit = INITIAL_BYTES.max(self.wire.limit / 2);
            self.used_at = now;
        }
    }

    /// QUIC has lost packets since the last tick.
    pub(super) fn on_loss(&mut self) {
        self.lossy_ticks |= 1;
    }

    /// How long bytes may take beyond the round trip. On a lossy link they also wait at the receiver, behind packets that are repeated.
    fn queue(&self, round_trip: Duration) -> Duration {
        if self.lossy_ticks.count_ones() < LOSSY_TICKS_MIN {
            return QUEUE_MIN.max(round_trip);
        }
        QUEUE_MIN + round_trip * REPAIR_ROUND_TRIPS
    }

    fn end_round(&mut self, now: Time, round_trip: Duration) {
        let flight_time = round_trip + self.queue(round_trip);
        let next = Round::until(now.after(flight_time));
        let round = std::mem::replace(&mut self.round, next);
        let waited = round.latency_min.saturating_sub(round_trip);
        if waited < self.queue(round_trip) / 2 {
            return;
        }

        self.is_ping_due = true;

        let in_flight = bytes_in(round.rate_max, round.latency_min);
        if in_flight >= self.bytes / 2 {
            self.full = Some((round.rate_max, now));
        }

        // One pause of a process must not close the window of a good link.
        let wanted = bytes_in(round.rate_max, flight_time);
        let lowest = (self.bytes / 2).clamp(BYTES_MIN, INITIAL_BYTES);
        self.bytes = wanted.clamp(lowest, BYTES_MAX);
        self.wire.limit =
            bytes_in(round.wire_rate_max, flight_time).clamp(INITIAL_BYTES, BYTES_MAX);
    }
}

/// Raises a limit to `wanted`, as far as the bytes that were in flight justify that.
fn grow(limit: u64, wanted: u64, in_flight: u64) -> u64 {
    let proven = in_flight.saturating_mul(GROWTH_MAX).max(UNPROVEN_BYTES_MAX);
    wanted.min(proven).clamp(limit, BYTES_MAX)
}

pub(super) fn per_second(bytes: u64, time: Duration) -> u64 {
    let rate = u128::from(bytes) * 1_000_000 / time.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

pub(super) fn bytes_in(bytes_per_second: u64, time: Duration) -> u64 {
    let bytes = u128::from(bytes_per_second) * time.as_micros() / 1_000_000;
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the window full for a minute. Returns the share of the link that the last ten seconds have used, and their longest wait.
    fn fill(window: &mut Window, now: &mut u64, rate: u64, round_trip_ms: u64) -> (u64, u64) {
        let end = *now + 60_000_000;
        let mut receipts = VecDeque::new();
        let mut free_at = *now;
        let mut bytes = 0;
        let mut wait_max = 0;
        loop {
            while *now < end && window.has_room() {
                let segment = (window.bytes() / 8).clamp(8 << 10, 256 << 10);
                let number = window.on_sent(Time(*now), segment).unwrap();
                free_at = free_at.max(*now) + segment * 1_000_000 / rate;
                receipts.push_back((free_at + round_trip_ms * 1_000, number));
                if *now > end - 10_000_000 {
                    bytes += segment;
                    wait_max = wait_max.max(free_at - *now);
                }
            }

            let Some((at, number)) = receipts.pop_front() else {
                return (bytes * 10 / rate, wait_max / 1_000);
            };
            *now = at;
            window.on_receipt(Time(at), number);
            if window.take_ping() {
                window.on_pong(Duration::from_millis(round_trip_ms));
            }
        }
    }

    /// Keeps a link of 10 Mbit/s and 150 ms full: for ten seconds with data that compresses by `ratio`, then as long with random data.
    /// Returns the bytes of the first kind, and the longest wait of the second.
    fn import_then_random(ratio: u64) -> (u64, Duration) {
        let mut window = Window::default();
        let probe = window.request_receipt(Time(0));
        let mut receipts = VecDeque::from([(150_000, probe)]);
        let (mut free_at, mut imported, mut wait_max) = (0, 0, 0);

        while let Some((now, number)) = receipts.pop_front() {
            window.on_receipt(Time(now), number);

            while now < 20_000_000 && window.has_room() {
                let is_import = now < 10_000_000;
                let segment = (window.bytes() / 8).clamp(8 << 10, 256 << 10);
                let on_wire = if is_import { segment / ratio } else { segment };
                let number = window.on_sent(Time(now), segment).unwrap();
                window.on_saved(segment - on_wire);

                free_at = now.max(free_at) + on_wire * 8 / 10;
                receipts.push_back((free_at + 150_000, number));
                if is_import {
                    imported += segment;
                } else {
                    wait_max = wait_max.max(free_at - now);
                }
            }
        }
        (imported, Duration::from_micros(wait_max))
    }

    #[test]
    fn random_data_after_a_compressible_import_builds_no_long_queue() {
        let (_, usual) = import_then_random(1);
        for ratio in [3, 20, 100, 5_000] {
            let (_, wait) = import_then_random(ratio);
            assert!(wait <= 2 * usual, "1:{ratio}: {wait:?}, not {usual:?}");
        }
    }

    #[test]
    fn compressible_data_fills_the_link() {
        for ratio in [3, 20, 100] {
            let (imported, _) = import_then_random(ratio);
            assert!(imported / ratio > 11_000_000, "1:{ratio}: {imported}");
        }
    }

    #[test]
    fn a_saving_that_is_reported_after_its_receipt_makes_no_room() {
        let mut window = Window::default();
        let number = window.on_sent(Time(0), 10_000).unwrap();
        window.on_receipt(Time(150_000), number);
        window.on_saved(9_000);
        assert_eq!(window.wire.sent, window.wire.received);
    }

    #[test]
    fn lasting_loss_widens_the_window_and_a_single_loss_does_not() {
        for (lossy_ticks, bytes) in [(1, 800_000), (20, 1_700_000)] {
            let mut window = Window::default();
            let probe = window.request_receipt(Time(0));
            window.on_receipt(Time(150_000), probe);
            for _ in 0..lossy_ticks {
                window.on_loss();
                window.on_tick(Time(150_000));
            }

            let number = window.on_sent(Time(1_000_000), 999_999).unwrap();
            window.on_receipt(Time(1_500_000), number);
            assert_eq!(window.bytes(), bytes);
        }
    }

    #[test]
    fn a_value_that_arrives_at_once_opens_the_window_only_by_a_few_times_its_size() {
        let mut window = Window::default();
        let number = window.on_sent(Time(0), 999_999).unwrap();
        window.on_receipt(Time(10_000), number);
        assert_eq!(window.bytes(), 3_000_000);
    }

    #[test]
    fn the_window_follows_the_rate_and_the_length_of_the_link() {
        let mut window = Window::default();
        let mut now = 0;
        for (mbit, round_trip_ms) in [
            (100, 20),
            (5, 20),
            (20, 280),
            (1_000, 150),
            (20, 150),
            (20, 600),
            (1, 50),
        ] {
            let (percent, wait_ms) = fill(&mut window, &mut now, mbit * 125_000, round_trip_ms);
            let case = format!("{mbit} Mbit/s, {round_trip_ms} ms: {percent} %, {wait_ms} ms");
            assert!(percent >= 90, "{case}");

            // The wait includes the time of the segment itself.
            let segment_ms = (8 << 10) / (mbit * 125);
            assert!(wait_ms <= 500.max(2 * round_trip_ms) + segment_ms, "{case}");
        }
    }
}
