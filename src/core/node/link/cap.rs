//! Keeps the nodes of a region together below the cap of a link.
//!
//! Each node has a token bucket. Those that send tell the others at each tick, so that one node may use all that the others leave.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Duration, NodeId, Time};

use super::window::{bytes_in, per_second};

/// The bucket holds what the node may send in this time. It covers a late tick.
const BURST: Duration = Duration::from_millis(200);
/// Refunds fill the bucket at most so many times, because the next bytes may not compress.
const OVERFILL_MAX: i64 = 16;
/// A node that has reported nothing for this long sends nothing.
const USAGE_KEPT: Duration = Duration::from_millis(500);

/// What a node has sent on a link with a cap since its last tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Usage {
    /// The weight of its most urgent keyspace.
    weight: u8,
    /// Its bytes per second. `None` if it wants more than it gets.
    rate: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Cap {
    /// This node's part of the cap, in bytes per second.
    share: u64,
    /// The bytes that may be sent. A segment that is larger leaves a debt.
    tokens: i64,
    /// What compression has saved since the last tick.
    refunded: u64,
    ticked_at: Time,
    /// The bytes and the greatest weight since the last tick.
    sent: u64,
    weight: u8,
    others: BTreeMap<NodeId, (Usage, Time)>,
}

impl Cap {
    pub(super) fn new(now: Time) -> Self {
        Self {
            share: 0,
            tokens: 0,
            refunded: 0,
            ticked_at: now,
            sent: 0,
            weight: 0,
            others: BTreeMap::new(),
        }
    }

    /// What the node may send at once.
    pub(super) fn burst_bytes(&self) -> u64 {
        bytes_in(self.share, BURST).max(1)
    }

    pub(super) fn has_room(&self) -> bool {
        self.tokens > 0
    }

    pub(super) fn on_sent(&mut self, bytes: u64, weight: u8) {
        self.tokens = self.tokens.saturating_sub_unsigned(bytes);
        self.sent += bytes;
        self.weight = self.weight.max(weight);
    }

    /// Compression has saved some of the bytes that were sent.
    pub(super) fn refund(&mut self, bytes: u64) {
        self.refunded += bytes;
        self.sent = self.sent.saturating_sub(bytes);
    }

    pub(super) fn on_usage(&mut self, now: Time, node: NodeId, usage: Usage) {
        self.others.insert(node, (usage, now));
    }

    /// Refills the bucket. Returns what the other nodes should know, unless this one is idle.
    pub(super) fn on_tick(&mut self, now: Time, cap: u64) -> Option<Usage> {
        let elapsed = now.since(std::mem::replace(&mut self.ticked_at, now));
        let rate = per_second(std::mem::take(&mut self.sent), elapsed);
        let usage = Usage {
            weight: self.weight,
            rate: self.has_room().then_some(rate),
        };

        self.others.retain(|_, (_, at)| now.since(*at) < USAGE_KEPT);
        self.share = self.share_of(cap);
        let burst = i64::try_from(self.burst_bytes()).unwrap_or(i64::MAX);
        let earned = bytes_in(self.share, elapsed).max(1);
        self.tokens = self.tokens.saturating_add_unsigned(earned).min(burst);

        // Refunds may overfill the bucket. Otherwise data that compresses well could not reach the cap.
        let refunded = std::mem::take(&mut self.refunded);
        self.tokens = self
            .tokens
            .saturating_add_unsigned(refunded)
            .min(burst.saturating_mul(OVERFILL_MAX));

        // A node in debt still wants its share.
        if self.has_room() {
            self.weight = 0;
        }
        (usage.weight > 0).then_some(usage)
    }

    /// The nodes that want more divide what the others leave, by their weights.
    fn share_of(&self, cap: u64) -> u64 {
        let own = u64::from(self.weight.max(1));
        let mut all_weights = own;
        let mut wanting_weights = own;
        let mut left = cap;
        for (usage, _) in self.others.values() {
            all_weights += u64::from(usage.weight);
            match usage.rate {
                Some(rate) => left = left.saturating_sub(rate),
                None => wanting_weights += u64::from(usage.weight),
            }
        }

        (left / wanting_weights).max(cap / all_weights) * own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refunds_allow_a_burst_of_a_few_seconds_at_most() {
        let mut cap = Cap::new(Time(0));
        cap.refund(100_000_000);
        cap.on_tick(Time(100_000), 1_000_000);
        assert_eq!(cap.tokens, 3_200_000);
    }

    #[test]
    fn a_cap_counts_bytes_after_compression() {
        for compressed in [10_000, 1_000] {
            let mut cap = Cap::new(Time(0));
            let mut on_link = 0;
            for tick in 1..=600 {
                cap.on_tick(Time(tick * 100_000), 1_000_000);

                let mut segments = 0;
                while cap.has_room() {
                    cap.on_sent(10_000, 4);
                    segments += 1;
                }
                cap.refund(segments * (10_000 - compressed));
                on_link += segments * compressed;
            }
            assert!((58_000_000..=60_010_000).contains(&on_link), "{on_link}");
        }
    }
}
