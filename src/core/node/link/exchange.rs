//! What the links do when a message arrives, when the node flushes, and at each tick.

use std::collections::BTreeSet;

use crate::model::codec::CodingError;
use crate::node::cluster::Layout;
use crate::replicate::StreamMessage;
use crate::{KeyspaceId, NodeId, PartitionId, RegionId, Time};

use super::Links;
use super::cap::Cap;
use super::message::LinkMessage;
use super::sender::Sender;

impl Links {
    /// Returns the message of a partition's stream that this one completes.
    pub(crate) fn on_message(
        &mut self,
        now: Time,
        (region, from): (RegionId, NodeId),
        message: LinkMessage,
        mut send: impl FnMut(NodeId, LinkMessage),
    ) -> Option<(PartitionId, Result<StreamMessage, CodingError>)> {
        match message {
            LinkMessage::Segment(segment, number) => {
                if let Some(number) = number {
                    self.owe_receipt(from, number);
                }

                let partition = segment.partition;
                self.total(region, partition.keyspace).received_bytes += segment.size() as u64;

                let receiver = self.receivers.entry(from).or_default();
                let arrived = receiver.incomplete.entry(partition.keyspace).or_default();
                return Some((partition, segment.join(arrived)?));
            }
            LinkMessage::Probe(number) => self.owe_receipt(from, number),
            LinkMessage::Receipt(receipt) => self.sender(region, from).on_receipt(now, receipt),
            LinkMessage::Ping(sent_at) => send(from, LinkMessage::Pong(sent_at)),
            LinkMessage::Pong(sent_at) => {
                // An earlier process of this node may have sent the ping.
                if sent_at < now.0 {
                    let window = &mut self.sender(region, from).window;
                    window.on_pong(now.since(Time(sent_at)));
                }
            }
            LinkMessage::Usage(to, usage) => {
                if let Some(cap) = self.regions.get_mut(&to).and_then(|it| it.cap.as_mut()) {
                    cap.on_usage(now, from, usage);
                }
            }
        }
        None
    }

    /// Sends the receipts that are due and the segments that have room. The senders of the `paused` keyspaces are told to wait.
    pub(crate) fn flush(
        &mut self,
        now: Time,
        layout: &Layout,
        paused: &BTreeSet<KeyspaceId>,
        mut send: impl FnMut(NodeId, LinkMessage),
    ) {
        for (&node, receiver) in &mut self.receivers {
            let may_go_on = !receiver.receipt.paused.is_subset(paused);
            if std::mem::take(&mut receiver.is_receipt_due) || may_go_on {
                receiver.receipt.paused.clone_from(paused);
                send(node, LinkMessage::Receipt(receiver.receipt.clone()));
            }
        }

        for (&region, link) in &mut self.regions {
            while let Some(turn) = link.next(now, &layout.traffic) {
                let totals = self.totals.entry(region).or_default();
                totals.entry(turn.keyspace).or_default().sent_bytes += turn.bytes;
                send(turn.to, turn.message);
            }
        }
    }

    /// Lets partitions read batches of up to so many bytes. `read` returns the number of its query, and about how many bytes wait.
    pub(crate) fn pull(
        &mut self,
        mut read: impl FnMut(RegionId, PartitionId, usize) -> Option<(u64, usize)>,
    ) {
        for (&region, link) in &mut self.regions {
            for sender in link.senders.values_mut() {
                sender.pull(|partition, bytes_max| read(region, partition, bytes_max));
            }
        }
    }

    /// Follows the layout, refills the caps, drops the batches that are no longer awaited, and sends probes and pings.
    pub(crate) fn on_tick(
        &mut self,
        now: Time,
        (layout, connected): (&Layout, &BTreeSet<NodeId>),
        is_outline_memory_full: impl Fn(RegionId) -> bool,
        is_awaited: impl Fn(RegionId, PartitionId, u64) -> bool,
        mut send: impl FnMut(NodeId, LinkMessage),
    ) {
        // A region that has nothing to send needs the round trips, too, to choose its sources.
        for (node, region) in &layout.nodes {
            if *region != layout.region && connected.contains(node) {
                self.sender(*region, *node);
            }
        }

        for (&region, link) in &mut self.regions {
            match layout.traffic.caps.get(&region) {
                Some(&rate) => {
                    let cap = link.cap.get_or_insert_with(|| Cap::new(now));
                    if let Some(usage) = cap.on_tick(now, rate) {
                        for node in layout.neighbours() {
                            send(node, LinkMessage::Usage(region, usage));
                        }
                    }
                }
                None => link.cap = None,
            }
            link.inbound_cap = layout.traffic.inbound_caps.get(&region).copied();

            // An idle link remembers nothing new, so it need not ask thousands of partitions.
            if link.is_outline_memory_full || link.senders.values().any(Sender::has_work) {
                link.is_outline_memory_full = is_outline_memory_full(region);
            }

            link.senders
                .retain(|node, _| layout.nodes.contains_key(node));
            for (&node, sender) in &mut link.senders {
                sender.retain_batches(|partition, number| is_awaited(region, partition, number));

                sender.burst_bytes = link.cap.as_ref().map(Cap::burst_bytes);
                if let Some(probe) = sender.on_tick(now) {
                    send(node, probe);
                }
                if sender.window.take_ping() {
                    send(node, LinkMessage::Ping(now.0));
                }
            }
        }
    }
}
