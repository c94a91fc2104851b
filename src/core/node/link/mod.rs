//! Carries the streams of all partitions to the nodes of other regions. Since cluster version 9.
//!
//! A link decides only when and how much a partition may send. It repeats nothing: each [stream](crate::replicate::StreamMessage) notices
//! its own losses. A backlog stays in the store until the link has room, so it takes no memory.

mod cap;
mod segment;
mod sender;
mod turns;
mod window;

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::node::event::{ClockReading, Output};
use crate::node::message::Message;
use crate::node::services::{Services, StepContext};
use crate::node::view::FlowView;
use crate::replicate::{LinkState, RegionMessage, StreamMessage};
use crate::{Feature, KeyspaceId, NodeId, PartitionId, RegionId, Time};

use cap::Cap;
use sender::Sender;
use turns::RegionLink;

pub use cap::Usage;
pub use segment::Segment;

/// The senders of a keyspace pause while this many merge windows of it wait. That keeps the writer busy until they go on.
const PAUSE_WINDOWS: usize = 32;

/// A message about the link between two regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum LinkMessage {
    /// Data. If it has a number, it asks for a receipt.
    Segment(Segment, Option<u64>),
    /// Only asks for a receipt.
    Probe(u64),
    /// The answer to both.
    Receipt(Receipt),
    /// To the nodes of the same region: what the sender uses of the cap for that region.
    Usage(RegionId, Usage),
}

/// Says what has arrived, and what should not come now.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// The last number that has arrived.
    number: u64,
    /// The keyspaces that have enough to merge.
    paused: BTreeSet<KeyspaceId>,
}

/// A node's links to all other regions.
#[derive(Debug, Default)]
pub(super) struct Links {
    regions: BTreeMap<RegionId, RegionLink>,
    receivers: BTreeMap<NodeId, Receiver>,
    /// The bytes since the start.
    totals: BTreeMap<RegionId, BTreeMap<KeyspaceId, FlowView>>,
}

/// What has arrived from one node.
#[derive(Debug, Default)]
struct Receiver {
    /// The first segments of a message, for each keyspace.
    incomplete: BTreeMap<KeyspaceId, BytesMut>,
    receipt: Receipt,
    is_receipt_due: bool,
}

impl Links {
    /// A partition has something to read for a node.
    pub(super) fn offer(&mut self, region: RegionId, to: NodeId, partition: PartitionId) {
        self.sender(region, to).offer(partition);
    }

    /// Queues a message of a partition's stream.
    pub(super) fn push(
        &mut self,
        region: RegionId,
        to: NodeId,
        partition: PartitionId,
        message: StreamMessage,
    ) {
        self.sender(region, to).push(partition, message);
    }

    /// The store has answered a query that a sender may have caused.
    pub(super) fn on_answered(&mut self, partition: PartitionId, query: u64) {
        for sender in self
            .regions
            .values_mut()
            .flat_map(|it| it.senders.values_mut())
        {
            sender.on_answered(partition.keyspace, query);
        }
    }

    pub(super) fn state(&self, region: RegionId) -> LinkState {
        self.regions
            .get(&region)
            .map(RegionLink::state)
            .unwrap_or_default()
    }

    /// The counters of the bytes that were sent and received.
    pub(super) fn total(&mut self, region: RegionId, keyspace: KeyspaceId) -> &mut FlowView {
        let keyspaces = self.totals.entry(region).or_default();
        keyspaces.entry(keyspace).or_default()
    }

    /// Those counters for all keyspaces.
    pub(super) fn totals(
        &self,
        region: RegionId,
    ) -> impl Iterator<Item = (&KeyspaceId, &FlowView)> {
        self.totals.get(&region).into_iter().flatten()
    }

    /// Drops all that belongs to the last connection with a node.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.receivers.remove(&node);
        for link in self.regions.values_mut() {
            link.senders.remove(&node);
        }
    }

    /// Handles [`Input::Compressed`](super::Input::Compressed).
    pub(super) fn on_compressed(&mut self, to: NodeId, saved_bytes: u64) {
        let mut links = self.regions.values_mut();
        let link = links.find(|link| link.senders.contains_key(&to));
        if let Some(cap) = link.and_then(|link| link.cap.as_mut()) {
            cap.refund(saved_bytes);
        }
    }

    fn sender(&mut self, region: RegionId, node: NodeId) -> &mut Sender {
        let link = self.regions.entry(region).or_default();
        link.senders.entry(node).or_default()
    }

    fn owe_receipt(&mut self, to: NodeId, number: u64) {
        let receiver = self.receivers.entry(to).or_default();
        receiver.receipt.number = number;
        receiver.is_receipt_due = true;
    }
}

impl Node {
    pub(super) fn on_link_message(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        message: LinkMessage,
    ) {
        let Some(&region) = self.context.config.layout.nodes.get(&from) else {
            return;
        };

        let links = &mut self.services.links;
        match message {
            LinkMessage::Segment(segment, number) => {
                if let Some(number) = number {
                    links.owe_receipt(from, number);
                }

                let partition = segment.partition;
                links.total(region, partition.keyspace).received_bytes += segment.size() as u64;

                let receiver = links.receivers.entry(from).or_default();
                let arrived = receiver.incomplete.entry(partition.keyspace).or_default();
                if let Some(message) = segment.join(arrived) {
                    let message = Box::new(RegionMessage::Stream(message));
                    self.on_region_message(clocks, region, from, partition, message);
                }
            }
            LinkMessage::Probe(number) => links.owe_receipt(from, number),
            LinkMessage::Receipt(receipt) => {
                links.sender(region, from).on_receipt(clocks.time, receipt)
            }
            LinkMessage::Usage(to, usage) => {
                if let Some(cap) = links.regions.get_mut(&to).and_then(|it| it.cap.as_mut()) {
                    cap.on_usage(clocks.time, from, usage);
                }
            }
        }
    }

    /// Sends receipts and the segments that have room, and lets partitions read the next ones.
    pub(super) fn flush_links(&mut self, clocks: ClockReading) {
        self.send_receipts();

        // The replicas need the other services meanwhile.
        let mut regions = std::mem::take(&mut self.services.links.regions);
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        for (&region, link) in &mut regions {
            while let Some(turn) = link.next(clocks.time, &step.layout().traffic) {
                step.services.links.total(region, turn.keyspace).sent_bytes += turn.bytes;
                step.send(turn.to, Message::Link(turn.message));
            }

            for sender in link.senders.values_mut() {
                sender.pull(|partition, bytes_max| {
                    self.replicas
                        .get_mut(&partition)?
                        .pull(region, bytes_max, step)
                });
            }
        }
        self.services.links.regions = regions;
    }

    /// Follows the layout, refills the caps, and sends probes.
    pub(super) fn tick_links(&mut self, now: Time) {
        let layout = &self.context.config.layout;
        let Services { links, outputs, .. } = &mut self.services;
        let mut send = |to, message| outputs.push(Output::Send(to, Message::Link(message)));

        // A region that has nothing to send needs the round trips, too, to choose its sources.
        if Feature::Streaming.is_in(layout.cluster_version) {
            for (node, region) in &layout.nodes {
                if *region != layout.region && self.context.connected.contains(node) {
                    links.sender(*region, *node);
                }
            }
        }

        for (&region, link) in &mut links.regions {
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

            link.senders
                .retain(|node, _| layout.nodes.contains_key(node));
            for (&node, sender) in &mut link.senders {
                sender.burst_bytes = link.cap.as_ref().map(Cap::burst_bytes);
                if let Some(probe) = sender.on_tick(now) {
                    send(node, probe);
                }
            }
        }
    }

    fn send_receipts(&mut self) {
        let Services {
            links,
            merges,
            outputs,
            ..
        } = &mut self.services;
        let paused = merges.fuller_than(self.context.config.regions.merge_window * PAUSE_WINDOWS);

        for (&node, receiver) in &mut links.receivers {
            let may_go_on = !receiver.receipt.paused.is_subset(&paused);
            if std::mem::take(&mut receiver.is_receipt_due) || may_go_on {
                receiver.receipt.paused.clone_from(&paused);
                let receipt = LinkMessage::Receipt(receiver.receipt.clone());
                outputs.push(Output::Send(node, Message::Link(receipt)));
            }
        }
    }
}
