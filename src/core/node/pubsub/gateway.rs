//! Publish/subscribe between regions. A message follows the writes that its client has made before it, and takes a relay around a cut.

use std::collections::{BTreeMap, BTreeSet};

use super::PeerChange;
use super::queues::{Inbound, Outbound, Outgoing};
use super::routes::Routes;
use crate::node::cluster::Layout;
use crate::node::protocol::{Bundle, Changes, Content, Message, ProcessId, Publication, Topic};
use crate::{
    Consistency, Duration, KeyspaceId, NodeId, Operation, Outcome, RegionId, Request, Time,
    VersionVector,
};

/// The part of a node that exchanges messages and subscriber counts with other regions.
#[derive(Debug)]
pub struct Gateway {
    routes: Routes,
    /// By the first id of the keyspace.
    outbound: BTreeMap<KeyspaceId, Outbound>,
    inbound: BTreeMap<(KeyspaceId, RegionId), Inbound>,
    actions: Vec<GatewayAction>,
}

/// Something that the caller of a [`Gateway`] has to do, in order.
#[derive(Clone, PartialEq, Debug)]
pub enum GatewayAction {
    /// Send a message.
    Send(NodeId, Message),
    /// Execute [`Probe::request`], and pass its outcome to [`Gateway::on_outcome`].
    Ask(Probe),
    /// Pass messages to the subscribers of this node.
    Deliver(Vec<Publication>),
    /// Pass this to [`Subscriptions::on_peer`](super::Subscriptions::on_peer).
    Peer(NodeId, PeerChange),
    /// Tell the operator that messages have overtaken their writes.
    Overtaken,
}

/// A question to a partition of this region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Probe {
    /// The first id of the keyspace.
    keyspace: KeyspaceId,
    /// The region whose messages wait for the answer.
    region: RegionId,
    partition: (KeyspaceId, u16),
    changes: VersionVector,
}

impl Probe {
    /// The time limit of the request.
    pub const TIMEOUT: Duration = Duration::from_secs(5);

    /// The request.
    pub fn request(&self) -> Request {
        let (keyspace, partition) = self.partition;
        let operation = Operation::AwaitChanges(partition, self.changes.clone());
        Request {
            wait: Self::TIMEOUT,
            ..Request::new(keyspace, operation, Consistency::Regional)
        }
    }
}

impl Layout {
    /// Whether messages and subscriber counts for a node go through the [`Gateway`].
    pub fn uses_gateway(&self, node: NodeId) -> bool {
        !self.is_near(node)
    }
}

impl Gateway {
    /// `process` is a random number.
    pub fn new(me: NodeId, process: ProcessId) -> Self {
        Self {
            routes: Routes::new(me, process),
            outbound: BTreeMap::new(),
            inbound: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    /// Returns what has to be done after the calls so far.
    pub fn take_actions(&mut self) -> Vec<GatewayAction> {
        std::mem::take(&mut self.actions)
    }

    /// A client that is about to publish has written to these partitions. `keyspace` is the first id.
    pub fn on_written(&mut self, keyspace: KeyspaceId, partitions: impl IntoIterator<Item = u16>) {
        self.outbound
            .entry(keyspace)
            .or_default()
            .written
            .extend(partitions);
    }

    /// Sends a message to nodes of other regions. If its client `has_written`, it follows all that [`Gateway::on_written`] was told.
    pub fn publish(
        &mut self,
        now: Time,
        publication: Publication,
        nodes: BTreeSet<NodeId>,
        has_written: bool,
        layout: &Layout,
    ) {
        let keyspace = publication.keyspace;

        // Every region sees what a strong keyspace has acknowledged.
        let follows_writes = has_written && !layout.is_strong(layout.current_id(keyspace));
        let message = Outgoing {
            publication,
            nodes,
            follows_writes,
        };
        self.outbound
            .entry(keyspace)
            .or_default()
            .push(now, message);
        self.advance_outbound(now, keyspace, layout);
    }

    /// The message that tells a node these subscriber counts, and where to send it. `None` if there is no route.
    pub fn pack_counts(
        &mut self,
        to: NodeId,
        counts: Vec<(Topic, u32)>,
        layout: &Layout,
    ) -> Option<(NodeId, Message)> {
        if !layout.uses_gateway(to) {
            return Some((to, Message::Subscribers(counts)));
        }

        let (via, parcel) = self.routes.pack(to, Content::Counts(counts))?;
        Some((via, Message::Parcel(Box::new(parcel))))
    }

    /// Whether the channels and messages of a keyspace may take the present route to a node.
    pub(super) fn may_carry(&self, to: NodeId, keyspace: KeyspaceId, layout: &Layout) -> bool {
        self.routes.may_carry(to, keyspace, layout)
    }

    /// The connection to a node is open.
    pub fn on_connected(&mut self, now: Time, peer: NodeId, layout: &Layout) {
        self.actions
            .push(GatewayAction::Peer(peer, PeerChange::Uninformed));
        self.routes.on_connected(peer);
        self.routes.update(now, layout, &mut self.actions);
    }

    /// The connection to a node is closed.
    pub fn on_disconnected(&mut self, now: Time, peer: NodeId, layout: &Layout) {
        if !self.routes.has_route(peer) {
            self.actions
                .push(GatewayAction::Peer(peer, PeerChange::Lost));
        }
        self.routes.on_disconnected(peer);
        self.routes.update(now, layout, &mut self.actions);
    }

    /// Handles a message about publish/subscribe, and ignores all others.
    pub fn on_message(&mut self, now: Time, from: NodeId, message: Message, layout: &Layout) {
        if let Message::Published(publication) = message {
            self.actions.push(GatewayAction::Deliver(vec![publication]));
        } else if let Message::Subscribers(counts) = message {
            self.actions
                .push(GatewayAction::Peer(from, PeerChange::Counts(counts)));
        } else if let Message::Connections(peers) = message {
            self.routes.on_connections(from, peers);
            self.routes.update(now, layout, &mut self.actions);
        } else if let Message::Parcel(parcel) = message
            && let Some(&region) = layout.nodes.get(&parcel.from)
            && let Some(bundle) = self.routes.on_parcel(*parcel, &mut self.actions)
            && let Some(first) = bundle.publications.first()
        {
            let queue = (first.keyspace, region);
            self.inbound.entry(queue).or_default().push(now, bundle);
            self.advance_inbound(now, queue);
        }
    }

    /// The request of a probe has ended. After a failure, the next tick or message repeats it.
    pub fn on_outcome(&mut self, now: Time, probe: Probe, outcome: &Outcome, layout: &Layout) {
        let changes = if let Outcome::Replicated(applied) = outcome {
            Some(
                applied
                    .iter()
                    .filter(|dot| dot.origin.region == probe.region)
                    .collect(),
            )
        } else if let Outcome::Refused(_) = outcome {
            // The partition is not in this region, or no longer exists.
            Some(probe.changes)
        } else {
            None
        };
        let is_answered = changes.is_some();

        let queue = (probe.keyspace, probe.region);
        if let Some(inbound) = self.inbound.get_mut(&queue) {
            inbound.on_answer(probe.partition, changes);
            if is_answered {
                self.advance_inbound(now, queue);
            }
        } else if let Some(outbound) = self.outbound.get_mut(&probe.keyspace) {
            outbound.on_answer(probe.partition, changes);
            if is_answered {
                self.advance_outbound(now, probe.keyspace, layout);
            }
        }
    }

    /// Call it about ten times a second.
    pub fn tick(&mut self, now: Time, layout: &Layout) {
        self.routes.update(now, layout, &mut self.actions);

        for keyspace in Vec::from_iter(self.outbound.keys().copied()) {
            self.advance_outbound(now, keyspace, layout);
        }
        for queue in Vec::from_iter(self.inbound.keys().copied()) {
            self.advance_inbound(now, queue);
        }
    }

    fn advance_outbound(&mut self, now: Time, keyspace: KeyspaceId, layout: &Layout) {
        let outbound = self.outbound.entry(keyspace).or_default();
        if outbound.is_overdue(now) {
            self.actions.push(GatewayAction::Overtaken);
        }

        for (to, departure) in outbound.take_bundles(now) {
            // Without a relay in its regions, the messages of a confined keyspace are lost, as in a cut without any relay.
            if !self.routes.may_carry(to, keyspace, layout) {
                continue;
            }

            let after = if departure.follows_writes {
                self.routes.take_untold(to, &outbound.known)
            } else {
                Changes::new()
            };
            let bundle = Bundle {
                after,
                publications: departure.publications,
            };
            self.routes.send_bundle(now, to, bundle, &mut self.actions);
        }

        for number in outbound.take_unasked() {
            let partition = (layout.current_id(keyspace), number);
            self.actions.push(GatewayAction::Ask(Probe {
                keyspace,
                region: layout.region,
                partition,
                changes: VersionVector::default(),
            }));
        }
    }

    fn advance_inbound(&mut self, now: Time, (keyspace, region): (KeyspaceId, RegionId)) {
        let inbound = self.inbound.entry((keyspace, region)).or_default();
        if inbound.is_overdue(now) {
            self.actions.push(GatewayAction::Overtaken);
        }

        while let Some(publications) = inbound.pop_ready(now) {
            self.actions.push(GatewayAction::Deliver(publications));
        }

        for (partition, changes) in inbound.take_unasked() {
            self.actions.push(GatewayAction::Ask(Probe {
                keyspace,
                region,
                partition,
                changes,
            }));
        }
    }
}
