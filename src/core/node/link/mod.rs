//! Carries the streams of all partitions to the nodes of other regions.
//!
//! A link decides only when and how much a partition may send. It repeats nothing: each [stream](crate::replicate::StreamMessage) notices
//! its own losses. A backlog stays in the store until the link has room, so it takes no memory.

mod cap;
mod exchange;
mod message;
mod segment;
mod sender;
mod turns;
mod window;

use std::collections::BTreeMap;

use bytes::BytesMut;

use crate::node::status::FlowView;
use crate::replicate::{LinkState, StreamMessage};
use crate::{KeyspaceId, NodeId, PartitionId, RegionId};

use sender::Sender;
use turns::RegionLink;

pub use cap::Usage;
pub use message::{LinkMessage, Receipt};
pub use segment::Segment;

/// What only the network knows about a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransportReport {
    /// The bytes of segments that compression has saved. They do not count towards a cap, and make room in the window.
    pub saved_bytes: u64,
    /// Whether QUIC had to repeat packets.
    pub has_lost_packets: bool,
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

    /// The size of a full batch for a node.
    pub(super) fn batch_bytes(&mut self, region: RegionId, to: NodeId) -> usize {
        self.sender(region, to).segment_bytes()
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

    pub(super) fn on_transport(&mut self, to: NodeId, report: TransportReport) {
        for link in self.regions.values_mut() {
            let Some(sender) = link.senders.get_mut(&to) else {
                continue;
            };

            sender.window.on_saved(report.saved_bytes);
            if report.has_lost_packets {
                sender.window.on_loss();
            }
            if let Some(cap) = &mut link.cap {
                cap.refund(report.saved_bytes);
            }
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
