//! What the nodes of a region tell each other: which partitions they have, whether they can lead, and what time it is.
//! For strong keyspaces, the nodes of all regions do.

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::Term;

use crate::node::Node;
use crate::node::context::Neighbour;
use crate::node::event::{Output, Present, Report};
use crate::node::layout::replica_id;
use crate::node::message::Message;
use crate::node::replica::Replica;
use crate::node::services::Turn;
use crate::replicate::{RegionMessage, Status};
use crate::{Feature, KeyspaceKind, NodeId, PartitionId, RegionId, Time, Wall};

impl Node {
    pub(super) fn send_hello(&mut self, now: Time) {
        let layout = &self.context.config.layout;
        for &node in layout.nodes.keys().filter(|node| layout.greets(**node)) {
            let hello = self.hello(now, node);
            self.services.outputs.push(Output::Send(node, hello));
        }
    }

    fn hello(&self, now: Time, to: NodeId) -> Message {
        let config = &self.context.config;
        let receiver = self.context.neighbours.get(&to).into_iter();
        let wanted = receiver.flat_map(|neighbour| &neighbour.uninitialized);
        // Without an answer, the receiver waits. That is right for a partition whose data was lost here.
        let is_initialized = |partition: &PartitionId| {
            let replica = self.replicas.get(partition);
            let has_it = replica.is_some_and(|replica| !replica.is_uninitialized());
            let is_known = has_it || !config.lost.contains(partition);
            is_known.then_some((*partition, has_it))
        };
        let layout = &config.layout;
        let is_near = layout.is_near(to);
        let is_shared = |partition: &PartitionId| is_near || layout.is_strong(partition.keyspace);
        let partitions = |is_listed: fn(&Replica) -> bool| {
            let listed = self.replicas.values().filter(|replica| is_listed(replica));
            listed.map(Replica::partition).filter(is_shared).collect()
        };
        Message::Hello {
            disk: config.disk,
            epoch: config.layout.epoch,
            uninitialized: partitions(Replica::is_uninitialized),
            initialized: wanted.filter_map(is_initialized).collect(),
            leaderless: partitions(Replica::cannot_serve),
            may_lead: self.context.may_lead(),
            wall: self.context.clock.node(now, config.layout.me),
        }
    }

    /// Tells the neighbours what this node leads.
    pub(super) fn send_claims(&mut self, now: Time) {
        let layout = &self.context.config.layout;
        let led = self.replicas.iter().filter_map(|(partition, replica)| {
            let raft = replica.raft().filter(|raft| raft.is_leader())?;
            (partition.kind() == KeyspaceKind::Redis).then(|| (*partition, raft.term()))
        });
        let led: Vec<_> = led.collect();
        self.claims.forget_ended(now, &led);
        if Feature::Partitions.is_in(layout.level) && !led.is_empty() {
            let send = |node| Output::Send(node, Message::Leading(led.clone()));
            self.services.outputs.extend(layout.neighbours().map(send));
        }
    }

    pub(super) fn on_claims(&mut self, now: Time, from: NodeId, led: Vec<(PartitionId, Term)>) {
        let layout = &self.context.config.layout;
        for (partition, term) in led {
            if layout.regions(partition).is_some() && self.claims.add(now, from, (partition, term))
            {
                self.leaders.insert((layout.region, partition), from);
            }
        }
    }

    pub(super) fn on_connected(&mut self, now: Time, peer: NodeId) {
        self.context.connected.insert(peer);
        if self.context.config.layout.greets(peer) {
            let hello = self.hello(now, peer);
            self.services.outputs.push(Output::Send(peer, hello));
        }
    }

    pub(super) fn on_hello(
        &mut self,
        present: Present,
        from: NodeId,
        mut neighbour: Neighbour,
        wall: Wall,
    ) {
        let layout = &self.context.config.layout;
        if !layout.greets(from) {
            return;
        }
        if layout.is_near(from) {
            self.context.clock.on_node(present.time, from, wall, layout);
        }
        if let Some(known) = self.context.neighbours.get(&from)
            && known.disk == neighbour.disk
            && known.may_lead
        {
            neighbour.stable_since = known.stable_since;
        }
        if self.context.neighbours.insert(from, neighbour).is_none() {
            let answer = self.hello(present.time, from);
            self.services.outputs.push(Output::Send(from, answer));
        }
        let turn = &mut Turn::new(present, &self.context, &mut self.services);
        for (partition, replica) in &mut self.replicas {
            if replica.bootstrap(turn) {
                self.dirty.insert(*partition);
            }
        }
    }

    pub(super) fn on_disconnected(&mut self, present: Present, peer: NodeId) {
        if let Some(neighbour) = self.context.neighbours.remove(&peer) {
            let id = replica_id(peer, neighbour.disk);
            self.dirty.extend(self.replicas.keys());
            for replica in self.replicas.values_mut() {
                replica.on_disconnected(id);
            }
        }
        self.on_node_lost(present, peer);
    }

    pub(super) fn give_up_silent_nodes(&mut self, present: Present) {
        let neighbours = self.context.neighbours.keys().copied();
        let silent = neighbours.filter(|node| !self.context.is_alive(*node, present.time));
        for node in silent.collect::<Vec<_>>() {
            if let Some(neighbour) = self.context.neighbours.get_mut(&node) {
                // It must be up for a while before it leads again.
                neighbour.stable_since = present.time;
            }
            self.on_node_lost(present, node);
        }
    }

    /// Learns the time of another region. Nodes that lead nothing hear no other region, but they need the right time, too, for
    /// example for times to live. So they get a status from a leader once a second.
    pub(super) fn on_region_clock(
        &mut self,
        now: Time,
        (region, from): (RegionId, NodeId),
        partition: PartitionId,
        status: &Status,
    ) {
        let layout = &self.context.config.layout;
        let clock = &mut self.context.clock;
        let is_new = clock.on_region(now, region, status.sent_at, layout);
        if !is_new || layout.nodes.get(&from) != Some(&region) {
            return;
        }
        let is_shared = |partition: &PartitionId| {
            let regions = layout.regions(*partition);
            regions.is_some_and(|regions| regions.contains_key(&region))
        };
        let replicas = self.replicas.iter().filter(|(id, _)| is_shared(id));
        let leaders: BTreeSet<NodeId> = replicas.filter_map(|(_, it)| it.leader()).collect();
        for node in layout.neighbours().filter(|node| !leaders.contains(node)) {
            let message = Message::Region {
                partition,
                from: region,
                message: Box::new(RegionMessage::Status(status.clone())),
            };
            self.services.outputs.push(Output::Send(node, message));
        }
    }

    pub(super) fn compare_clocks(&mut self, present: Present) {
        let mut waiting: BTreeMap<RegionId, i64> = BTreeMap::new();
        for replicator in self.replicas.values().filter_map(Replica::replicator) {
            for (region, wait) in replicator.refused(present.time, present.wall) {
                let longest = waiting.entry(region).or_default();
                *longest = wait.max(*longest);
            }
        }
        let layout = &self.context.config.layout;
        if let Some(differences) = self.context.clock.check(waiting, layout) {
            let report = Report::WrongClocks(differences);
            self.services.outputs.push(Output::Report(report));
        }
    }
}
