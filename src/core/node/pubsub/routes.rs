//! Carries parcels to the nodes of other regions, in order and at most once: directly, or through a node that is connected to both.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{GatewayAction, PeerChange};
use crate::node::cluster::Layout;
use crate::node::protocol::{Bundle, Changes, Content, Message, Parcel, ProcessId};
use crate::{Duration, KeyspaceId, NodeId, RegionId, Time};

/// A cut shows only after some seconds. So what was sent within this time is sent again on a new route.
const REPEAT_WITHIN: Duration = Duration::from_secs(10);
/// The limit of that, for each node.
const REPEAT_BYTES_MAX: usize = 4 << 20;
/// A relay with a full queue drops what it gets. So while connections are missing, these and relayed counts are repeated this often.
const REFRESH_EVERY: Duration = Duration::from_secs(10);

/// The routes of one node.
#[derive(Debug)]
pub(super) struct Routes {
    me: NodeId,
    process: ProcessId,
    last_number: u64,
    /// The connected nodes, each with the nodes that it is connected to.
    connections: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// Whether all of them know the keys of `connections`.
    are_connections_told: bool,
    refreshed_at: Time,
    /// The reachable nodes of other regions.
    routes: BTreeMap<NodeId, Route>,
    /// The number of the last parcel from each process.
    received: BTreeMap<ProcessId, u64>,
    /// [`Layout::confined`] at the last update.
    confined: BTreeMap<KeyspaceId, BTreeSet<RegionId>>,
}

#[derive(Debug, Default)]
struct Route {
    /// The next node. `None` if the connection to it is new.
    via: Option<NodeId>,
    /// The process that has last sent a parcel from there.
    process: Option<ProcessId>,
    /// The changes that bundles have named since the route is new.
    told: Changes,
    recent: VecDeque<Sent>,
    recent_bytes: usize,
}

#[derive(Debug)]
struct Sent {
    at: Time,
    bytes: usize,
    parcel: Parcel,
}

impl Route {
    fn forget_old(&mut self, now: Time) {
        while let Some(first) = self.recent.front()
            && (self.recent_bytes - first.bytes > REPEAT_BYTES_MAX
                || now.since(first.at) > REPEAT_WITHIN)
        {
            self.recent_bytes -= first.bytes;
            self.recent.pop_front();
        }
    }
}

fn send(via: NodeId, parcel: Parcel) -> GatewayAction {
    GatewayAction::Send(via, Message::Parcel(Box::new(parcel)))
}

impl Routes {
    pub(super) fn new(me: NodeId, process: ProcessId) -> Self {
        Self {
            me,
            process,
            last_number: 0,
            connections: BTreeMap::new(),
            are_connections_told: true,
            refreshed_at: Time(0),
            routes: BTreeMap::new(),
            received: BTreeMap::new(),
            confined: BTreeMap::new(),
        }
    }

    pub(super) fn has_route(&self, to: NodeId) -> bool {
        self.routes.contains_key(&to)
    }

    /// Whether both ends of the route to a node, and its relay, may see the data of a keyspace.
    pub(super) fn may_carry(&self, to: NodeId, keyspace: KeyspaceId, layout: &Layout) -> bool {
        let via = self.routes.get(&to).and_then(|route| route.via);
        let mut nodes = [self.me, to].into_iter().chain(via);
        nodes.all(|node| layout.may_see(node, keyspace))
    }

    pub(super) fn on_connected(&mut self, peer: NodeId) {
        self.connections.entry(peer).or_default();
        self.are_connections_told = false;

        for route in self.routes.values_mut() {
            route.via.take_if(|via| *via == peer);
        }
    }

    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.connections.remove(&peer);
        self.are_connections_told = false;
    }

    pub(super) fn on_connections(&mut self, peer: NodeId, its_peers: BTreeSet<NodeId>) {
        if let Some(known) = self.connections.get_mut(&peer) {
            *known = its_peers;
        }
    }

    /// Chooses the routes anew.
    pub(super) fn update(&mut self, now: Time, layout: &Layout, actions: &mut Vec<GatewayAction>) {
        if now.since(self.refreshed_at) >= REFRESH_EVERY {
            self.refreshed_at = now;
            self.refresh(layout, actions);
        }

        if !std::mem::replace(&mut self.are_connections_told, true) {
            let peers = BTreeSet::from_iter(self.connections.keys().copied());
            for &peer in &peers {
                actions.push(GatewayAction::Send(
                    peer,
                    Message::Connections(peers.clone()),
                ));
            }
        }

        let far = layout.nodes.keys().filter(|node| !layout.is_near(**node));
        for to in BTreeSet::from_iter(far.chain(self.routes.keys()).copied()) {
            if let Some(via) = self.next_hop(to, layout) {
                self.use_route(now, (to, via), layout, actions);
            } else if self.routes.remove(&to).is_some() {
                actions.push(GatewayAction::Peer(to, PeerChange::Lost));
            }
        }

        if self.confined != layout.confined {
            self.confined.clone_from(&layout.confined);
            self.on_confinement_changed(layout, actions);
        }
    }

    /// Sends all counts again. Nodes get those that were withheld from them, and those of other regions forget the ones that they may no
    /// longer know.
    fn on_confinement_changed(&mut self, layout: &Layout, actions: &mut Vec<GatewayAction>) {
        for to in Vec::from_iter(self.routes.keys().copied()) {
            let reset = Content::Reset {
                wants_counts: false,
            };
            self.reset_counts(to, reset, actions);
        }

        let near = self.connections.keys().filter(|it| layout.is_near(**it));
        actions.extend(near.map(|it| GatewayAction::Peer(*it, PeerChange::Uninformed)));
    }

    fn refresh(&mut self, layout: &Layout, actions: &mut Vec<GatewayAction>) {
        let others = layout.nodes.len().saturating_sub(1);
        if self.connections.len() < others
            || self.connections.values().any(|peers| peers.len() < others)
        {
            self.are_connections_told = false;
        }

        let relayed = self
            .routes
            .keys()
            .filter(|to| !self.connections.contains_key(to));
        for to in Vec::from_iter(relayed.copied()) {
            self.reset_counts(
                to,
                Content::Reset {
                    wants_counts: false,
                },
                actions,
            );
        }
    }

    /// Prefers a relay that may see the confined keyspaces of both ends. Then it prefers a third region: the other nodes of both ends may
    /// not have noticed the cut yet. The XOR spreads the load.
    fn next_hop(&self, to: NodeId, layout: &Layout) -> Option<NodeId> {
        let region = layout.nodes.get(&to)?;
        if self.connections.contains_key(&to) {
            return Some(to);
        }

        let relays = self
            .connections
            .iter()
            .filter(|(_, peers)| peers.contains(&to));
        relays.map(|(relay, _)| *relay).min_by_key(|relay| {
            let is_at_an_end = layout.is_near(*relay) || layout.nodes.get(relay) == Some(region);
            let left_out = layout.confined.keys().filter(|it| {
                layout.may_see(self.me, **it)
                    && layout.may_see(to, **it)
                    && !layout.may_see(*relay, **it)
            });
            (left_out.count(), is_at_an_end, relay.0 ^ self.me.0 ^ to.0)
        })
    }

    fn use_route(
        &mut self,
        now: Time,
        (to, via): (NodeId, NodeId),
        layout: &Layout,
        actions: &mut Vec<GatewayAction>,
    ) {
        let route = self.routes.entry(to).or_default();
        route.forget_old(now);
        if route.via.replace(via) == Some(via) {
            return;
        }

        route.told.clear();
        let recent = route.recent.iter().map(|sent| &sent.parcel);
        let allowed = recent.filter(|parcel| layout.may_relay(via, parcel));
        actions.extend(allowed.map(|parcel| send(via, parcel.clone())));
        self.reset_counts(to, Content::Reset { wants_counts: true }, actions);
    }

    fn reset_counts(&mut self, to: NodeId, reset: Content, actions: &mut Vec<GatewayAction>) {
        if let Some((via, parcel)) = self.pack(to, reset) {
            actions.push(send(via, parcel));
            actions.push(GatewayAction::Peer(to, PeerChange::AwaitsAll));
        }
    }

    /// The next parcel for a node, and where to send it. `None` without a route.
    pub(super) fn pack(&mut self, to: NodeId, content: Content) -> Option<(NodeId, Parcel)> {
        let via = match self.routes.get(&to) {
            Some(route) => route.via?,
            // The layout has got this node since the last update.
            None if self.connections.contains_key(&to) => to,
            None => return None,
        };
        self.last_number += 1;

        let parcel = Parcel {
            from: self.me,
            to,
            process: self.process,
            number: self.last_number,
            receiver: None,
            content,
        };
        Some((via, parcel))
    }

    /// The changes that the next bundle for a node must name. It waits behind the earlier ones anyway.
    pub(super) fn take_untold(&mut self, to: NodeId, known: &Changes) -> Changes {
        let Some(route) = self.routes.get_mut(&to) else {
            return known.clone();
        };

        let mut untold = Changes::new();
        for (partition, changes) in known {
            if route.told.get(partition) != Some(changes) {
                route.told.insert(*partition, changes.clone());
                untold.insert(*partition, changes.clone());
            }
        }
        untold
    }

    pub(super) fn send_bundle(
        &mut self,
        now: Time,
        to: NodeId,
        bundle: Bundle,
        actions: &mut Vec<GatewayAction>,
    ) {
        let bytes = bundle.size() + size_of::<Sent>();
        let Some((via, parcel)) = self.pack(to, Content::Published(bundle)) else {
            return;
        };

        if let Some(route) = self.routes.get_mut(&to)
            && route.process.is_some()
        {
            let parcel = Parcel {
                receiver: route.process,
                ..parcel.clone()
            };
            route.recent.push_back(Sent {
                at: now,
                bytes,
                parcel,
            });
            route.recent_bytes += bytes;
            route.forget_old(now);
        }
        actions.push(send(via, parcel));
    }

    /// Returns the messages of a parcel, if they are new and for this node.
    pub(super) fn on_parcel(
        &mut self,
        parcel: Parcel,
        actions: &mut Vec<GatewayAction>,
    ) -> Option<Bundle> {
        if parcel.to != self.me {
            actions.push(send(parcel.to, parcel));
            return None;
        }

        let last = self.received.entry(parcel.process).or_default();
        if parcel.number <= *last || parcel.receiver.is_some_and(|it| it != self.process) {
            return None;
        }
        *last = parcel.number;

        let from = parcel.from;
        if let Some(route) = self.routes.get_mut(&from) {
            route.process = Some(parcel.process);
        }

        match parcel.content {
            Content::Published(bundle) => return Some(bundle),
            // Nothing would end these counts. The next route asks for them again.
            Content::Reset { .. } | Content::Counts(_)
                if !self.has_route(from) && !self.connections.contains_key(&from) => {}
            Content::Counts(counts) => {
                actions.push(GatewayAction::Peer(from, PeerChange::Counts(counts)));
            }
            Content::Reset { wants_counts } => {
                actions.push(GatewayAction::Peer(from, PeerChange::Reset));
                if wants_counts {
                    self.reset_counts(
                        from,
                        Content::Reset {
                            wants_counts: false,
                        },
                        actions,
                    );
                }
            }
        }
        None
    }
}
