//! Keeps a keyspace from beginning empty when all its regions have lost their disks, for example because a volume was not mounted.
//!
//! The nodes of the regions that do not have the keyspace are its *witnesses*. Leaders tell them which partitions have data, and since
//! which incarnation. The witnesses store that as *marks*, and tell them to the other regions. A partition that is younger than its mark
//! has lost its data. It founds no Raft group and serves no clients, until another region has the data or an operator accepts the loss.
//! The empty partitions of such a keyspace have marks, too: what they took on new disks would vanish when the old disks return.
//!
//! A witness may lose its disk together with the keyspace. It then learns the marks from the other witnesses, and not from a partition
//! that has lost its data: the later mark would hide the loss.

use std::collections::BTreeSet;

use crate::node::Node;
use crate::node::context::Context;
use crate::node::event::ClockReading;
use crate::node::inventory::{Inventory, WitnessRecord, Witnessing};
use crate::node::layout::{Layout, METADATA};
use crate::node::message::Message;
use crate::node::services::StepContext;
use crate::{
    Eviction, Feature, KeyspaceId, NO_CLUSTER_VERSION, NodeId, PartitionId, RegionId, State,
};

/// After its start, or after it has found its cluster, a node waits this many ticks for silent witnesses. It cannot wait for ever: a new
/// cluster may begin with one region, and a witness may be away for long.
const WAIT_TICKS: u64 = 50;
/// An unchanged inventory is sent again after this many ticks, because messages may be lost.
const REPEAT_TICKS: u64 = 40;

/// The earliest incarnation that has left a trace in a state. Incarnations rise with time, so a replacement has a later one.
fn earliest_incarnation(state: &State) -> Option<u32> {
    let origins = state.coverage.applied.iter().map(|dot| dot.origin);
    origins.chain(state.origin).map(|it| it.incarnation).min()
}

/// Whether a state lacks the data that a mark stands for.
fn is_younger(state: &State, mark: u32) -> bool {
    earliest_incarnation(state).is_none_or(|earliest| earliest > mark)
}

impl Layout {
    /// The witnesses of a keyspace. A cache may forget every key, and strong keyspaces have a rule of their own, so these have none.
    fn witnesses(&self, keyspace: KeyspaceId) -> impl Iterator<Item = NodeId> {
        let is_copy = self.growth.is_some_and(|it| it.copy == keyspace);
        let placed = self.keyspaces.get(&keyspace).filter(|placed| {
            let is_cache = placed.cache.capacity.map(|it| it.eviction) == Some(Eviction::AllKeys);
            keyspace != METADATA && !is_copy && !is_cache && !placed.is_strong()
        });
        let regions = placed.and_then(|placed| placed.replicas.values().next());

        self.nodes
            .iter()
            .filter(move |(_, region)| regions.is_some_and(|all| !all.contains_key(region)))
            .map(|(node, _)| *node)
    }

    fn has_witnesses(&self, keyspace: KeyspaceId) -> bool {
        self.witnesses(keyspace).next().is_some()
    }

    /// Whether this node keeps a mark for a partition in a region.
    fn keeps_mark(&self, partition: PartitionId, region: RegionId) -> bool {
        !self.replicas(partition, region).is_empty()
            && self.witnesses(partition.keyspace).any(|it| it == self.me)
    }

    /// Whether this node remembers the mark that witnesses keep for a partition in a region.
    fn remembers_mark(&self, partition: PartitionId, region: RegionId) -> bool {
        region == self.region && !self.replicas(partition, region).is_empty()
    }
}

impl Context {
    /// Whether a witness knows of data that this state lacks, and the loss is not accepted.
    pub(super) fn has_lost_data(&self, partition: PartitionId, state: &State) -> bool {
        self.open_mark(partition)
            .is_some_and(|mark| is_younger(state, mark))
            && self.config.layout.has_witnesses(partition.keyspace)
    }

    /// Whether this node has just started or joined, and a witness of a partition has yet to say what it knows.
    pub(super) fn awaits_witnesses(&self, partition: PartitionId) -> bool {
        let layout = &self.config.layout;
        let may_have_marks = layout.cluster_version == NO_CLUSTER_VERSION
            || Feature::Witnesses.is_in(layout.cluster_version);
        let is_silent = |node| !self.witnessing.received.contains_key(&node);

        self.ticks < self.witnessing.waits_since + WAIT_TICKS
            && may_have_marks
            && layout.witnesses(partition.keyspace).any(is_silent)
    }

    /// Whether this node has not found its cluster yet, from which it would have a version, and a node of its roster is absent.
    fn awaits_roster(&self) -> bool {
        let layout = &self.config.layout;
        let is_absent = |node: &NodeId| *node != layout.me && !self.connected.contains(node);
        layout.cluster_version == NO_CLUSTER_VERSION && self.witnessing.roster.iter().any(is_absent)
    }

    /// The mark of a partition in this region, unless its loss is accepted.
    fn open_mark(&self, partition: PartitionId) -> Option<u32> {
        let marks = &self.witnessing.received_marks;
        let mark = marks.get(&(partition, self.config.layout.region))?;
        let accepted = self.witnessing.record.accepted.get(&partition);
        (Some(mark) > accepted).then_some(*mark)
    }

    /// Whether another region still has its data of a partition, and so can fill this one.
    fn has_survivor(&self, partition: PartitionId) -> bool {
        let mut copies = self
            .witnessing
            .received
            .iter()
            .filter_map(|(node, inventory)| {
                let region = self.config.layout.nodes.get(node)?;
                Some((*region, inventory.present.get(&partition)?))
            });
        copies.any(|(region, earliest)| {
            let mark = self.witnessing.received_marks.get(&(partition, region));
            mark.is_none_or(|mark| earliest <= mark)
        })
    }
}

impl Witnessing {
    /// Merges the marks of all witnesses, and keeps those of this region in the record. After a restart, these speak for the witnesses
    /// that are silent: a witness on a new disk may be the only one that answers.
    fn merge_received_marks(&mut self, layout: &Layout) {
        let is_own = |(_, region): &(PartitionId, RegionId)| *region == layout.region;
        let has_silent_witness = |keyspace| {
            let mut witnesses = layout.witnesses(keyspace);
            witnesses.any(|node| !self.received.contains_key(&node))
        };
        let stored = &mut self.record.marks;
        stored.retain(|group, _| !is_own(group) || has_silent_witness(group.0.keyspace));

        self.received_marks.clear();
        let remembered = stored.iter().filter(|(group, _)| is_own(group));
        let received = self.received.values().flat_map(|it| &it.marks);
        for (group, mark) in received.chain(remembered) {
            let latest = self.received_marks.entry(*group).or_default();
            *latest = (*mark).max(*latest);
        }

        let marks = self.received_marks.iter();
        stored.extend(
            marks.filter(|((partition, region), _)| layout.remembers_mark(*partition, *region)),
        );
    }

    /// Forgets the nodes, regions and keyspaces that are gone.
    pub(super) fn follow_layout(&mut self, layout: &Layout) {
        let WitnessRecord { marks, accepted } = &mut self.record;
        marks.retain(|&(partition, region), _| {
            layout.keeps_mark(partition, region) || layout.remembers_mark(partition, region)
        });
        accepted.retain(|partition, _| layout.regions(*partition).is_some());

        self.received
            .retain(|node, _| layout.nodes.contains_key(node));
        self.merge_received_marks(layout);
    }
}

impl Node {
    /// Takes the [`View::witness_record`](super::View::witness_record) of the last process. Call it before the first step.
    pub fn restore_witness_record(&mut self, record: WitnessRecord) {
        let context = &mut self.context;
        context.witnessing.record = record;
        context.witnessing.follow_layout(&context.config.layout);
    }

    /// This node began empty, and serves no clients until one of these nodes lets it join, or all turn out to be empty. It founds no
    /// group that has witnesses meanwhile, because the only ones that remember its data may be among the absent nodes.
    pub fn await_roster(&mut self, roster: impl IntoIterator<Item = NodeId>) {
        self.context.witnessing.roster = roster.into_iter().collect();
    }

    /// Accepts the losses that need no further decision, and tells the other regions what has changed.
    pub(super) fn tick_witnessing(&mut self, clocks: ClockReading) {
        if self.context.awaits_roster() {
            self.context.witnessing.waits_since = self.context.ticks;
        }
        self.accept_losses();
        self.broadcast_inventory();

        // Other nodes try again with each `Hello` that they get.
        if self.context.config.layout.neighbours().next().is_none() {
            let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
            for replica in self.replicas.values_mut() {
                replica.bootstrap(step);
            }
        }
    }

    fn accept_losses(&mut self) {
        let context = &mut self.context;
        for (&partition, replica) in &self.replicas {
            // The operator has agreed to go on with this replica, whatever it lacks.
            let is_recovered =
                context.config.recovers_without_quorum && !replica.is_uninitialized();
            let is_overruled = context.config.starts_empty || is_recovered;

            if let Some(mark) = context.open_mark(partition)
                && is_younger(&replica.applied().state, mark)
                && (is_overruled || context.has_survivor(partition))
            {
                context.witnessing.record.accepted.insert(partition, mark);
            }
        }
    }

    fn broadcast_inventory(&mut self) {
        let layout = &self.context.config.layout;
        let sent = self.context.witnessing.sent.as_ref();
        let is_needed =
            sent.is_some() || layout.keyspaces.keys().any(|it| layout.has_witnesses(*it));
        if !is_needed || !Feature::Witnesses.is_in(layout.cluster_version) {
            return;
        }

        let inventory = self.inventory();
        let now = self.context.ticks;
        if sent.is_some_and(|(last, at)| *last == inventory && now < at + REPEAT_TICKS) {
            return;
        }

        self.context.witnessing.sent = Some((inventory, now));
        for peer in self.context.connected.clone() {
            self.send_inventory(peer);
        }
    }

    /// Sends the last inventory to a node, if that is in another region.
    pub(super) fn send_inventory(&mut self, to: NodeId) {
        if let Some((inventory, _)) = &self.context.witnessing.sent
            && !self.context.config.layout.is_near(to)
        {
            let message = Message::Inventory(Box::new(inventory.clone()));
            self.services.send(to, message);
        }
    }

    fn inventory(&self) -> Inventory {
        let layout = &self.context.config.layout;
        let record = &self.context.witnessing.record;
        let mut inventory = Inventory {
            marks: record.marks.clone(),
            ..Inventory::default()
        };

        // A region is no witness of itself.
        inventory
            .marks
            .retain(|(_, region), _| *region != layout.region);

        let used = self.keyspaces_with_data();
        for (&partition, replica) in &self.replicas {
            if !replica.is_leader() || !layout.has_witnesses(partition.keyspace) {
                continue;
            }
            let state = &replica.applied().state;
            let Some(earliest) = earliest_incarnation(state) else {
                continue;
            };

            // A witness on a new disk would take the new incarnation for the mark, and the latest mark counts.
            if self.context.has_lost_data(partition, state) {
                continue;
            }

            // A partition that is still being filled must not pass for a survivor.
            let is_in_use = used.contains(&partition.keyspace) && !replica.cannot_serve();
            if is_in_use || !state.coverage.applied.is_empty() {
                inventory.present.insert(partition, earliest);
            }
            if let Some(&mark) = record.accepted.get(&partition)
                && earliest > mark
            {
                inventory.accepted.insert(partition, mark);
            }
        }
        inventory
    }

    /// The keyspaces that have data on this node, or a mark in this region.
    fn keyspaces_with_data(&self) -> BTreeSet<KeyspaceId> {
        let mut keyspaces = BTreeSet::new();
        for (partition, replica) in &self.replicas {
            if !replica.applied().state.coverage.applied.is_empty() {
                keyspaces.insert(partition.keyspace);
            }
        }

        for (partition, region) in self.context.witnessing.received_marks.keys() {
            if *region == self.context.config.layout.region {
                keyspaces.insert(partition.keyspace);
            }
        }
        keyspaces
    }

    pub(super) fn on_inventory(&mut self, from: NodeId, inventory: Inventory) {
        let layout = &self.context.config.layout;
        let Some(&region) = layout.nodes.get(&from) else {
            return;
        };
        let witnessing = &mut self.context.witnessing;

        let marks = &mut witnessing.record.marks;
        for (&partition, accepted) in &inventory.accepted {
            let group = (partition, region);
            if marks.get(&group).is_some_and(|mark| mark <= accepted) {
                marks.remove(&group);
            }
        }
        for (&partition, &earliest) in &inventory.present {
            if layout.keeps_mark(partition, region) {
                marks.entry((partition, region)).or_insert(earliest);
            }
        }

        // A partition that waits reports nothing, so a witness on a new disk can learn its mark only from another witness.
        for (&(partition, region), &mark) in &inventory.marks {
            if layout.keeps_mark(partition, region) {
                let latest = marks.entry((partition, region)).or_default();
                *latest = mark.max(*latest);
            }
        }

        if witnessing.received.get(&from) != Some(&inventory) {
            witnessing.received.insert(from, inventory);
            witnessing.merge_received_marks(layout);
        }
    }

    /// The partitions of this region that wait for the lost data of their keyspace.
    pub(super) fn partitions_without_data(&self) -> BTreeSet<PartitionId> {
        let marked = self.context.witnessing.received_marks.keys();
        marked
            .map(|(partition, _)| *partition)
            .filter(|partition| self.waits_for_data(*partition))
            .collect()
    }

    fn waits_for_data(&self, partition: PartitionId) -> bool {
        let context = &self.context;
        let layout = &context.config.layout;
        if context.config.starts_empty || !layout.has_witnesses(partition.keyspace) {
            return false;
        }

        let replica = self.replicas.get(&partition);
        if let Some(state) = replica.map(|it| &it.applied().state)
            && state.origin.is_some()
        {
            return context.has_lost_data(partition, state);
        }

        // One new disk is no loss: its group fills it.
        let members = layout.members(partition);
        context.open_mark(partition).is_some()
            && !members.is_empty()
            && members
                .iter()
                .all(|node| self.is_empty_on(*node, partition))
            && !context.has_survivor(partition)
    }
}
