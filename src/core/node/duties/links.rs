//! Drives the links of a node: passes messages between them, the network and the replicas.

use crate::node::Node;
use crate::node::link::LinkMessage;
use crate::node::protocol::{ClockReading, Message, Output, Report};
use crate::node::replica::Replica;
use crate::node::services::{Services, StepContext};
use crate::replicate::RegionMessage;
use crate::{NodeId, Time};

/// The senders of a keyspace pause while this many merge windows of it wait. That keeps the writer busy until they go on.
const PAUSE_WINDOWS: usize = 32;

fn send_to(outputs: &mut Vec<Output>) -> impl FnMut(NodeId, LinkMessage) {
    |to, message| outputs.push(Output::Send(to, Message::Link(message)))
}

impl Node {
    pub(crate) fn on_link_message(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        message: LinkMessage,
    ) {
        let Some(&region) = self.context.config.layout.nodes.get(&from) else {
            return;
        };

        let Services { links, outputs, .. } = &mut self.services;
        match links.on_message(clocks.time, (region, from), message, send_to(outputs)) {
            Some((partition, Ok(message))) => {
                let message = Box::new(RegionMessage::Stream(message));
                self.on_region_message(clocks, region, from, partition, message);
            }
            Some((partition, Err(error))) => {
                let report = Report::Undecodable(partition, from, error);
                self.services.report(report);
                if let Some(mut leading) =
                    self.replicas.get_mut(&partition).and_then(Replica::leading)
                {
                    leading.on_undecodable(region, clocks.time);
                }
            }
            None => {}
        }
    }

    /// Sends receipts and the segments that have room, and lets partitions read the next ones.
    pub(crate) fn flush_links(&mut self, clocks: ClockReading) {
        let config = &self.context.config;
        let waiting_max = config.regions.merge_window * PAUSE_WINDOWS;
        let paused = self.services.merges.fuller_than(waiting_max);

        // The replicas need the other services meanwhile.
        let mut links = std::mem::take(&mut self.services.links);
        let send = send_to(&mut self.services.outputs);
        links.flush(clocks.time, &config.layout, &paused, send);

        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        links.pull(|region, partition, bytes_max| {
            let replica = self.replicas.get_mut(&partition)?;
            replica.leading()?.pull(region, bytes_max, step)
        });
        self.services.links = links;
    }

    pub(crate) fn tick_links(&mut self, now: Time) {
        let config = &self.context.config;
        let is_full = |region| {
            let replicators = self.replicas.values().filter_map(Replica::replicator);
            let outlines: usize = replicators.map(|it| it.remembered_outlines(region)).sum();
            outlines >= config.regions.outlines_max
        };
        let is_awaited = |region, partition, number| {
            let leader = self.replicas.get(&partition).and_then(Replica::as_leader);
            leader.is_some_and(|it| it.is_awaited(region, number))
        };

        let Services { links, outputs, .. } = &mut self.services;
        let nodes = (&config.layout, &self.context.connected);
        links.on_tick(now, nodes, is_full, is_awaited, send_to(outputs));
    }
}
