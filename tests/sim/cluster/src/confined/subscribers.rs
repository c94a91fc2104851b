//! Runs publish/subscribe as a server does. Each node has a subscriber and tracks keys, like one whose clients began before the keyspace
//! was confined.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::node::{
    Gateway, GatewayAction, Input, Layout, Message, ProcessId, Publication, Subscriptions, Topic,
    TopicKind,
};
use sterna_core::{KeyspaceId, NodeId, Time};
use sterna_test_support::history::SimResult;

use super::leaks::MARKER;
use crate::simulation::{PubSubEvent, Simulation};

pub(super) struct Subscribers {
    topic: Topic,
    hosts: BTreeMap<NodeId, (Gateway, Subscriptions)>,
    /// The messages that each node has got from others.
    pub(super) received: BTreeSet<(NodeId, Bytes)>,
}

impl Subscribers {
    pub(super) fn new(keyspace: KeyspaceId) -> Self {
        Self {
            topic: Topic {
                keyspace,
                kind: TopicKind::Channel,
                name: MARKER.into(),
            },
            hosts: BTreeMap::new(),
            received: BTreeSet::new(),
        }
    }

    /// Passes on what has happened since the last step, and then a tick.
    pub(super) fn step(&mut self, simulation: &mut Simulation) -> SimResult {
        for (id, event) in simulation.take_pubsub_events() {
            let PubSubEvent::Input(input) = event else {
                self.start(id, simulation)?;
                continue;
            };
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

        for id in simulation.nodes() {
            self.drive(id, simulation, Gateway::tick)?;
        }
        Ok(())
    }

    fn start(&mut self, id: NodeId, simulation: &mut Simulation) -> SimResult {
        let mut subscriptions = Subscriptions::new(id);
        subscriptions.set_own(self.topic.clone(), 1);
        let gateway = Gateway::new(id, ProcessId(simulation.rng.u64(..)));
        self.hosts.insert(id, (gateway, subscriptions));

        simulation.input(id, Input::Tracked([self.topic.keyspace].into()))
    }

    pub(super) fn publish(
        &mut self,
        id: NodeId,
        message: Bytes,
        simulation: &mut Simulation,
    ) -> SimResult {
        let Some((_, subscriptions)) = self.hosts.get(&id).filter(|_| simulation.is_awake(id))
        else {
            return Ok(());
        };
        let publication = Publication {
            keyspace: self.topic.keyspace,
            is_sharded: false,
            channel: self.topic.name.clone(),
            message,
        };

        let layout = &simulation.machine(id)?.layout;
        let nodes = subscriptions.audience(&publication, layout).nodes;
        let (far, direct): (BTreeSet<_>, BTreeSet<_>) =
            nodes.into_iter().partition(|it| layout.uses_gateway(*it));
        for to in direct {
            simulation.send(id, to, Message::Published(publication.clone()))?;
        }

        let has_written = false;
        self.drive(id, simulation, |gateway, now, layout| {
            gateway.publish(now, publication, far, has_written, layout);
        })
    }

    fn drive(
        &mut self,
        id: NodeId,
        simulation: &mut Simulation,
        event: impl FnOnce(&mut Gateway, Time, &Layout),
    ) -> SimResult {
        let host = self.hosts.get_mut(&id).filter(|_| simulation.is_awake(id));
        let Some((gateway, subscriptions)) = host else {
            return Ok(());
        };
        let now = simulation.present(id).time;
        let layout = &simulation.machine(id)?.layout;
        event(gateway, now, layout);

        let mut outgoing = Vec::new();
        for action in gateway.take_actions() {
            match action {
                GatewayAction::Send(to, message) => outgoing.push((to, message)),
                GatewayAction::Peer(peer, change) => subscriptions.on_peer(peer, change),
                GatewayAction::Deliver(all) => {
                    let messages = all.into_iter().map(|it| (id, it.message));
                    self.received.extend(messages);
                }
                GatewayAction::Ask(_) | GatewayAction::Overtaken => {
                    return Err("a message waits, though it follows no write".to_owned());
                }
            }
        }

        for peer in subscriptions.uninformed() {
            subscriptions.withhold_confined(peer, gateway, layout);
            while let Some(counts) = subscriptions.next_counts(peer) {
                outgoing.extend(gateway.pack_counts(peer, counts, layout));
            }
        }

        let mut outgoing = outgoing.into_iter();
        outgoing.try_for_each(|(to, message)| simulation.send(id, to, message))
    }
}
