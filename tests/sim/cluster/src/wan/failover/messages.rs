//! Runs the gateway and the subscriptions of each node. All nodes subscribe, and each message names the write before it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::node::{
    Gateway, GatewayAction, Input, Layout, Message, Probe, ProcessId, Publication, RequestId,
    Subscriptions, Topic, TopicKind,
};
use sterna_core::{KeyspaceId, NodeId, Outcome, Time};
use sterna_test_support::history::SimResult;

use super::clients::{PublishedWrite, submit};
use crate::simulation::{BEGIN, MILLISECOND, PubSubEvent, Simulation};

const CHANNEL: Bytes = Bytes::from_static(b"changes");

struct Host {
    gateway: Gateway,
    subscriptions: Subscriptions,
}

#[derive(Default)]
pub(super) struct Messages {
    hosts: BTreeMap<NodeId, Host>,
    probes: BTreeMap<RequestId, (NodeId, Probe)>,
    probe_count: u64,
    ticked_at: u64,
    /// A message is its place in this list.
    published: Vec<PublishedWrite>,
    /// The last message, by receiver, sender and keyspace.
    received: BTreeMap<(NodeId, NodeId, KeyspaceId), usize>,
    undelivered: BTreeSet<(usize, NodeId)>,
    pub(super) overtaken: u32,
}

impl Messages {
    pub(super) fn expect_all_from_now(&mut self) {
        self.undelivered.clear();
    }

    pub(super) fn missing(&self) -> usize {
        self.undelivered.len()
    }

    pub(super) fn step(&mut self, simulation: &mut Simulation) -> SimResult {
        for (id, event) in simulation.take_pubsub_events() {
            match event {
                PubSubEvent::Started => self.start(id, simulation),
                PubSubEvent::Input(input) => {
                    self.drive(id, simulation, |gateway, now, layout| {
                        if let Input::Connected(peer) = *input {
                            gateway.on_connected(now, peer, layout);
                        } else if let Input::Disconnected(peer) = *input {
                            gateway.on_disconnected(now, peer, layout);
                        } else if let Input::Message(from, message) = *input {
                            gateway.on_message(now, from, message, layout);
                        }
                    })?;
                }
            }
        }

        if simulation.now >= self.ticked_at + 100 * MILLISECOND {
            self.ticked_at = simulation.now;
            for id in simulation.nodes() {
                self.drive(id, simulation, Gateway::tick)?;
            }
        }
        Ok(())
    }

    fn start(&mut self, id: NodeId, simulation: &mut Simulation) {
        let mut subscriptions = Subscriptions::new(id);
        for &keyspace in simulation.layout.keyspaces.keys() {
            subscriptions.set_own(
                Topic {
                    keyspace,
                    kind: TopicKind::Channel,
                    name: CHANNEL,
                },
                1,
            );
        }

        let gateway = Gateway::new(id, ProcessId(simulation.rng.u64(..)));
        self.hosts.insert(
            id,
            Host {
                gateway,
                subscriptions,
            },
        );
    }

    pub(super) fn publish(
        &mut self,
        write: PublishedWrite,
        simulation: &mut Simulation,
    ) -> SimResult {
        let number = self.published.len();
        self.published.push(write);
        let keyspace = write.partition.keyspace;
        let publication = Publication {
            keyspace,
            is_sharded: false,
            channel: CHANNEL,
            message: number.to_string().into(),
        };

        let others = simulation
            .nodes()
            .into_iter()
            .filter(|it| *it != write.node);
        self.undelivered.extend(others.map(|node| (number, node)));

        let host = self.hosts.get(&write.node).ok_or("the node never ran")?;
        let layout = &simulation.machine(write.node)?.layout;
        let nodes = host.subscriptions.audience(&publication, layout).nodes;
        let (far, direct): (BTreeSet<_>, BTreeSet<_>) = nodes
            .into_iter()
            .partition(|node| layout.uses_gateway(*node));

        for to in direct {
            simulation.send(write.node, to, Message::Published(publication.clone()))?;
        }
        self.drive(write.node, simulation, |gateway, now, layout| {
            gateway.on_written(keyspace, [write.partition.number()]);
            gateway.publish(now, publication, far, true, layout);
        })
    }

    pub(super) fn on_reply(
        &mut self,
        request: RequestId,
        outcome: &Outcome,
        simulation: &mut Simulation,
    ) -> SimResult {
        let Some((id, probe)) = self.probes.remove(&request) else {
            return Ok(());
        };
        self.drive(id, simulation, |gateway, now, layout| {
            gateway.on_outcome(now, probe, outcome, layout);
        })
    }

    fn drive(
        &mut self,
        id: NodeId,
        simulation: &mut Simulation,
        event: impl FnOnce(&mut Gateway, Time, &Layout),
    ) -> SimResult {
        let now = Time(simulation.now - BEGIN);
        let machine = simulation.machine(id)?;
        let Some((host, _)) = self.hosts.get_mut(&id).zip(machine.process.as_ref()) else {
            return Ok(());
        };
        event(&mut host.gateway, now, &machine.layout);

        let mut delivered = Vec::new();
        for action in host.gateway.take_actions() {
            match action {
                GatewayAction::Send(to, message) => simulation.send(id, to, message)?,
                GatewayAction::Ask(probe) => {
                    // The clients count upwards.
                    self.probe_count += 1;
                    let request = RequestId((1 << 24) - self.probe_count);
                    submit(simulation, id, request, probe.request(), Probe::TIMEOUT)?;
                    self.probes.insert(request, (id, probe));
                }
                GatewayAction::Deliver(publications) => delivered.extend(publications),
                GatewayAction::Peer(peer, change) => host.subscriptions.on_peer(peer, change),
                GatewayAction::Overtaken => return Err(format!("{} gives up waiting", id.0)),
            }
        }

        for peer in host.subscriptions.uninformed() {
            while let Some(counts) = host.subscriptions.next_counts(peer)
                && let Some((via, message)) =
                    host.gateway
                        .pack_counts(peer, counts, &simulation.machine(id)?.layout)
            {
                simulation.send(id, via, message)?;
            }
        }

        delivered
            .iter()
            .try_for_each(|it| self.check(id, it, simulation))
    }

    fn check(
        &mut self,
        id: NodeId,
        publication: &Publication,
        simulation: &Simulation,
    ) -> SimResult {
        let text = String::from_utf8_lossy(&publication.message);
        let number: usize = text.parse().map_err(|error| format!("{text}: {error}"))?;
        let write = self
            .published
            .get(number)
            .ok_or("nobody has published that")?;
        self.undelivered.remove(&(number, id));

        let last = self
            .received
            .insert((id, write.node, publication.keyspace), number);
        if last >= Some(number) {
            return Err(format!("{} gets message {number} after {last:?}", id.0));
        }

        // A node that is down may be the only one that had applied the write.
        let region = simulation.region_of(id);
        let mut machines = simulation
            .machines
            .values()
            .filter(|it| it.region == region);
        let has_write = machines.any(|machine| {
            let applied = machine
                .process
                .as_ref()
                .and_then(|it| it.node.applied(write.partition));
            applied.is_none_or(|it| it.state.coverage.applied.covers(write.dot))
        });
        self.overtaken += u32::from(!has_write);
        Ok(())
    }
}
