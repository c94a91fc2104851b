//! Exchanges inventories with the witnesses (`context/witness.rs`) of keyspaces, and finds the partitions that wait for lost data.

use std::collections::BTreeSet;

use crate::node::Node;
use crate::node::cluster::{Inventory, WitnessRecord};
use crate::node::context::{earliest_incarnation, is_younger};
use crate::node::protocol::{ClockReading, Message};
use crate::node::services::StepContext;
use crate::{KeyspaceId, NodeId, PartitionId};

/// An unchanged inventory is sent again after this many ticks, because messages may be lost.
const REPEAT_TICKS: u64 = 40;

impl Node {
    /// Takes the [`View::witness_record`](crate::node::View::witness_record) of the last process. Call it before the first step.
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
    pub(crate) fn tick_witnessing(&mut self, clocks: ClockReading) {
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
        if !is_needed {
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

    pub(crate) fn on_inventory(&mut self, from: NodeId, inventory: Inventory) {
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
