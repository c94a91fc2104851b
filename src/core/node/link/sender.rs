//! The sender for one node of another region: a queue for each keyspace, and the partitions that have something for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::replicate::{StreamItem, StreamMessage};
use crate::{Duration, KeyspaceId, PartitionId, Time};

use super::segment::Segment;
use super::window::Window;
use super::{LinkMessage, Receipt};

/// The limits of a segment, and of a batch. Between them, it is an eighth of the window.
const SEGMENT_BYTES_MIN: usize = 8 << 10;
const SEGMENT_BYTES_MAX: usize = 256 << 10;
/// The most batches of a keyspace that are read at once. Each may turn out to have a large value.
const READS_MAX: usize = 16;
/// A sender that waits for a receipt asks for one after this time, because that or the request may have been lost.
const PROBE_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Sender {
    pub(super) window: Window,
    /// Only the keyspaces that have work.
    flows: BTreeMap<KeyspaceId, Flow>,
    /// The keyspaces that the node cannot merge fast enough.
    paused: BTreeSet<KeyspaceId>,
    /// When a receipt was last requested.
    asked_at: Time,
    /// What a cap lets the node send at once.
    pub(super) burst_bytes: Option<u64>,
}

#[derive(Debug, Default)]
struct Flow {
    /// The partitions that have something to read, in the order of their turns.
    ready: VecDeque<PartitionId>,
    ready_set: BTreeSet<PartitionId>,
    /// The queries that are being answered, with the bytes that they are expected to bring.
    reads: BTreeMap<u64, usize>,
    /// What is read.
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    /// When this flow last had a turn, counted in segments of the link.
    served: u64,
}

/// A message, or the rest of one.
#[derive(Debug)]
struct Queued {
    segment: Segment,
    /// Its number in its stream, if it has a batch of a log or scan.
    batch: Option<u64>,
    sent_bytes: usize,
    unsent_bytes: usize,
}

impl Sender {
    pub(super) fn segment_bytes(&self) -> usize {
        let bytes = (self.window.bytes() / 8).min(self.burst_bytes.unwrap_or(u64::MAX) / 4);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
    }

    pub(super) fn has_work(&self) -> bool {
        !self.flows.is_empty() || self.window.awaits_receipt()
    }

    pub(super) fn offer(&mut self, partition: PartitionId) {
        let flow = self.flows.entry(partition.keyspace).or_default();
        if flow.ready_set.insert(partition) {
            flow.ready.push_back(partition);
        }
    }

    /// Lets partitions read until each keyspace has two segments at hand. `read` gets the size of a batch, and returns the number of its
    /// query and the bytes that wait in the partition.
    pub(super) fn pull(
        &mut self,
        mut read: impl FnMut(PartitionId, usize) -> Option<(u64, usize)>,
    ) {
        let bytes_max = self.segment_bytes();
        for flow in self.flows.values_mut() {
            while flow.reads.len() < READS_MAX
                && flow.queued_bytes + flow.reads.values().sum::<usize>() < 2 * bytes_max
                && let Some(partition) = flow.ready.pop_front()
            {
                flow.ready_set.remove(&partition);
                if let Some((query, waiting)) = read(partition, bytes_max) {
                    flow.reads.insert(query, waiting.min(bytes_max));
                }
            }
        }

        self.flows
            .retain(|_, flow| !flow.reads.is_empty() || !flow.queue.is_empty());
    }

    pub(super) fn on_answered(&mut self, keyspace: KeyspaceId, query: u64) {
        if let Some(flow) = self.flows.get_mut(&keyspace) {
            flow.reads.remove(&query);
        }
    }

    pub(super) fn push(&mut self, partition: PartitionId, message: StreamMessage) {
        let whole_bytes_max = 2 * self.segment_bytes();
        let flow = self.flows.entry(partition.keyspace).or_default();

        // Only probes come without being pulled, and must not pile up. A message that still waits will show a loss just as well.
        let is_needless = matches!(message.item, StreamItem::Probe)
            && flow
                .queue
                .iter()
                .any(|it| it.segment.partition == partition);
        if is_needless {
            return;
        }

        let batch = message.item.is_batch().then_some(message.number);
        let (segment, size) = Segment::new(partition, message, whole_bytes_max);
        flow.queued_bytes += size;
        flow.queue.push_back(Queued {
            segment,
            batch,
            sent_bytes: 0,
            unsent_bytes: size,
        });
    }

    /// Drops the batches that the region gets in another way. One that is more than half sent goes on, because it will arrive first.
    pub(super) fn retain_batches(&mut self, is_awaited: impl Fn(PartitionId, u64) -> bool) {
        for flow in self.flows.values_mut() {
            flow.queue.retain(|it| {
                it.sent_bytes > it.unsent_bytes
                    || it
                        .batch
                        .is_none_or(|number| is_awaited(it.segment.partition, number))
            });
            flow.queued_bytes = flow.queue.iter().map(|it| it.unsent_bytes).sum();
        }
    }

    /// The keyspaces that could send a segment now, each with its last turn.
    pub(super) fn sendable(&self) -> impl Iterator<Item = (KeyspaceId, u64)> {
        self.flows.iter().filter_map(|(keyspace, flow)| {
            let may_send =
                !flow.queue.is_empty() && self.window.has_room() && !self.paused.contains(keyspace);
            may_send.then_some((*keyspace, flow.served))
        })
    }

    /// The next segment of a keyspace, and its size.
    pub(super) fn pop(
        &mut self,
        now: Time,
        keyspace: KeyspaceId,
        turn: u64,
    ) -> Option<(LinkMessage, u64)> {
        let bytes_max = self.segment_bytes();
        let flow = self.flows.get_mut(&keyspace)?;
        let first = flow.queue.front_mut()?;
        let (segment, size) = if let Some(part) = first.segment.split_to(bytes_max) {
            first.sent_bytes += bytes_max;
            first.unsent_bytes -= bytes_max;
            (part, bytes_max)
        } else {
            let rest = flow.queue.pop_front()?;
            (rest.segment, rest.unsent_bytes)
        };
        flow.queued_bytes -= size;
        flow.served = turn;

        let receipt = self.window.on_sent(now, size as u64);
        if receipt.is_some() {
            self.asked_at = now;
        }
        Some((LinkMessage::Segment(segment, receipt), size as u64))
    }

    pub(super) fn on_receipt(&mut self, now: Time, receipt: Receipt) {
        self.window.on_receipt(now, receipt.number);
        self.paused = receipt.paused;
    }

    /// Returns a probe if one is due. The first one measures the round trip.
    pub(super) fn on_tick(&mut self, now: Time) -> Option<LinkMessage> {
        self.window.on_tick(now);

        let is_waiting = self.window.awaits_receipt()
            || self.window.round_trip().is_none()
            || !self.paused.is_empty();
        if !is_waiting || now.since(self.asked_at) < PROBE_AFTER {
            return None;
        }
        self.asked_at = now;
        Some(LinkMessage::Probe(self.window.request_receipt(now)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{ScanBatch, ScanCursor, ScannedSlices};
    use crate::{Coverage, VersionVector};

    const KEYSPACE: KeyspaceId = KeyspaceId(1);

    /// A sender with one batch of a little more than five segments.
    fn with_large_batch() -> Sender {
        let mut sender = Sender::default();
        let item = StreamItem::Scan(Box::new(ScanBatch {
            from: ScanCursor::At(vec![0; 5 * sender.segment_bytes()].into()),
            to: ScanCursor::End,
            skipped: VersionVector::default(),
            scanned: ScannedSlices::default(),
            records: Vec::new(),
            sender: Coverage::default(),
        }));

        let partition = PartitionId {
            keyspace: KEYSPACE,
            index: 0,
        };
        sender.push(partition, StreamMessage { number: 1, item });
        sender
    }

    #[test]
    fn a_batch_that_nobody_awaits_is_dropped_unless_most_of_it_is_sent() {
        for (segments, is_awaited, goes_on) in
            [(2, true, true), (2, false, false), (3, false, true)]
        {
            let mut sender = with_large_batch();
            for turn in 0..segments {
                sender.pop(Time(0), KEYSPACE, turn).unwrap();
            }

            sender.retain_batches(|_, _| is_awaited);
            assert_eq!(sender.flows[&KEYSPACE].queued_bytes > 0, goes_on);
            assert_eq!(sender.pop(Time(0), KEYSPACE, segments).is_some(), goes_on);
        }
    }
}
