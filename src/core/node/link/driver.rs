//! Drives the links of a node: passes messages between them, the network and the replicas.

use crate::node::Node;
use crate::node::event::{ClockReading, Output, Report};
use crate::node::message::Message;
use crate::node::replica::Replica;
use crate::node::services::{Services, StepContext};
use crate::replicate::RegionMessage;
use crate::{Feature, NodeId, Time};

use super::cap::Cap;
use super::message::LinkMessage;
use super::sender::Sender;

/// The senders of a keyspace pause while this many merge windows of it wait. That keeps the writer busy until they go on.
const PAUSE_WINDOWS: usize = 32;

impl Node {
    pub(in crate::node) fn on_link_message(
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
                match segment.join(arrived) {
                    Some(Ok(message)) => {
                        let message = Box::new(RegionMessage::Stream(message));
                        self.on_region_message(clocks, region, from, partition, message);
                    }
                    Some(Err(error)) => {
                        let report = Report::Undecodable(partition, from, error);
                        self.services.report(report);
                        if let Some(replica) = self.replicas.get_mut(&partition) {
                            replica.on_undecodable(region, clocks.time);
                        }
                    }
                    None => {}
                }
            }
            LinkMessage::Probe(number) => links.owe_receipt(from, number),
            LinkMessage::Receipt(receipt) => {
                links.sender(region, from).on_receipt(clocks.time, receipt);
            }
            LinkMessage::Ping(sent_at) => {
                let pong = Message::Link(LinkMessage::Pong(sent_at));
                self.services.send(from, pong);
            }
            LinkMessage::Pong(sent_at) => {
                // An earlier process of this node may have sent the ping.
                if sent_at < clocks.time.0 {
                    let window = &mut links.sender(region, from).window;
                    window.on_pong(clocks.time.since(Time(sent_at)));
                }
            }
            LinkMessage::Usage(to, usage) => {
                if let Some(cap) = links.regions.get_mut(&to).and_then(|it| it.cap.as_mut()) {
                    cap.on_usage(clocks.time, from, usage);
                }
            }
        }
    }

    /// Sends receipts and the segments that have room, and lets partitions read the next ones.
    pub(in crate::node) fn flush_links(&mut self, clocks: ClockReading) {
        self.send_receipts();
        if self.services.links.regions.is_empty() {
            return;
        }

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

    /// Follows the layout, refills the caps, drops needless batches, and sends probes and pings.
    pub(in crate::node) fn tick_links(&mut self, now: Time) {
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
            link.inbound_cap = layout.traffic.inbound_caps.get(&region).copied();

            // An idle link remembers nothing new, so it need not ask thousands of partitions.
            if link.is_outline_memory_full || link.senders.values().any(Sender::has_work) {
                let replicators = self.replicas.values().filter_map(Replica::replicator);
                let outlines: usize = replicators.map(|it| it.remembered_outlines(region)).sum();
                link.is_outline_memory_full = outlines >= self.context.config.regions.outlines_max;
            }

            link.senders
                .retain(|node, _| layout.nodes.contains_key(node));
            for (&node, sender) in &mut link.senders {
                sender.retain_batches(|partition, number| {
                    let replica = self.replicas.get(&partition);
                    replica.is_some_and(|it| it.is_awaited(region, number))
                });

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
