//! Holds back the messages of a region until this region's clock has come near their timestamps.

use std::collections::VecDeque;

use crate::model::time::micros;
use crate::{Duration, Time};

use super::RegionMessage;

/// A message waits for this long at most, beyond `max_offset`. Each takes memory, and holds up the rest of its stream.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The latest timestamps that are treated in each way, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Horizon {
    /// These are accepted now.
    accepted: u64,
    /// These wait, without a warning.
    tolerated: u64,
    /// These wait. Later ones are refused.
    held: u64,
}

impl Horizon {
    pub(super) fn new(accepted: u64, max_offset: Duration) -> Self {
        let tolerated = accepted.saturating_add(micros(max_offset));
        Self {
            accepted,
            tolerated,
            held: tolerated.saturating_add(micros(WAIT_MAX)),
        }
    }
}

/// What becomes of a message.
#[expect(clippy::large_enum_variant, reason = "nearly all are accepted")]
pub(super) enum Verdict {
    Accepted(RegionMessage),
    /// It waits. If too many do, it is lost like any other message.
    Held,
    /// Its sender has to repeat it.
    Refused,
}

/// The early messages of one region, each with its latest timestamp.
#[derive(Debug, Default)]
pub(super) struct EarlyMessages {
    /// Also has the messages behind an early one, except statuses.
    queue: VecDeque<(u64, RegionMessage)>,
    /// The refused batch that is due first. Each repetition reads the records again, so with a busy key none would ever be old enough.
    refused: Option<(u64, RegionMessage)>,
    /// When a message was last further ahead than is tolerated, and its latest timestamp.
    too_early: Option<(Time, u64)>,
}

impl EarlyMessages {
    pub(super) fn admit(
        &mut self,
        now: Time,
        message: RegionMessage,
        horizon: Horizon,
        queue_max: usize,
    ) -> Verdict {
        let latest = latest_timestamp(&message);
        if latest > horizon.tolerated {
            self.too_early = Some((now, latest));
        }

        if latest > horizon.held {
            let is_batch = matches!(&message, RegionMessage::Stream(it) if it.item.is_batch());
            if is_batch && self.refused.as_ref().is_none_or(|(kept, _)| latest < *kept) {
                self.refused = Some((latest, message));
            }
            return Verdict::Refused;
        }

        if message.status().is_some() || latest <= horizon.accepted && self.queue.is_empty() {
            return Verdict::Accepted(message);
        }
        if self.queue.len() < queue_max {
            self.queue.push_back((latest, message));
        }
        Verdict::Held
    }

    /// The next message that need not wait any longer.
    pub(super) fn pop_due(&mut self, horizon: Horizon) -> Option<RegionMessage> {
        let due = self
            .refused
            .take_if(|(latest, _)| *latest <= horizon.accepted);
        if let Some((_, batch)) = due {
            return Some(batch);
        }

        let &(latest, _) = self.queue.front()?;
        if latest > horizon.held {
            // This region's clock was set back since. The sender repeats the batches.
            self.queue.clear();
        }
        if latest > horizon.accepted {
            return None;
        }
        self.queue.pop_front().map(|(_, message)| message)
    }

    /// Whether no message holds up the stream.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// When a message was last further ahead than is tolerated, and its latest timestamp.
    pub(super) fn too_early(&self) -> Option<(Time, u64)> {
        self.too_early
    }
}

/// The latest timestamp that a message would bring to this region, in microseconds. 0 if it brings none.
fn latest_timestamp(message: &RegionMessage) -> u64 {
    let mut latest = 0;
    let sender = message.visit_records(|record| {
        record.for_each_version(|timestamp, _| latest = latest.max(timestamp.micros));
    });
    sender.map_or(0, |sender| latest.max(sender.collected_at.micros))
}
