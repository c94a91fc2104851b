//! Changes of the layout while the node runs. New replicas join their Raft groups, those that should be elsewhere leave.

use std::collections::BTreeSet;

use sterna_consensus::{Body, Saved};

use crate::node::Node;
use crate::node::cluster::{DiskId, Layout, replica_id};
use crate::node::context::Context;
use crate::node::protocol::{ClockReading, Message};
use crate::node::replica::Replica;
use crate::node::services::StepContext;
use crate::node::store::Applied;
use crate::state::ReplicaWipe;
use crate::{Disk, NO_CLUSTER_VERSION, NodeId, PartitionId, StoreError, Time};

impl Node {
    pub(crate) fn on_layout(&mut self, clocks: ClockReading, layout: Layout) {
        self.services.follow_layout(&layout);
        let context = &mut self.context;
        let before = std::mem::replace(&mut context.config.layout, layout);
        let is_same = before
            == Layout {
                epoch: before.epoch,
                // The links follow this by themselves.
                traffic: before.traffic.clone(),
                // Only a new replica looks at these.
                founders: before.founders.clone(),
                ..context.config.layout.clone()
            };
        if is_same {
            return;
        }
        let layout = &context.config.layout;
        // If the name of a dropped keyspace is used again, that begins empty.
        let is_dropped = |it: &PartitionId| {
            before.is_strong(it.keyspace) && !layout.keyspaces.contains_key(&it.keyspace)
        };
        context
            .config
            .lost
            .retain(|partition| !is_dropped(partition));
        context.neighbours.retain(|node, _| layout.greets(*node));
        context.disks.retain(|it, _| layout.nodes.contains_key(it));
        context.clock.follow_layout(layout);
        context.witnessing.follow_layout(layout);
        context.deleted.follow_layout(layout);
        self.services.closing.follow_layout(layout);
        self.leaders.clear();
        self.add_replicas(clocks);
        self.find_stranded();
        for replica in self.replicas.values_mut() {
            if before.cluster_version == NO_CLUSTER_VERSION {
                replica.on_first_version(clocks.time, &self.context);
            }
            replica.on_layout(&self.context);
        }
        self.dirty.extend(self.replicas.keys());
        if before.cluster_version != self.context.config.layout.cluster_version {
            self.send_hello(clocks.time, true);
            for peer in self.context.connected.clone() {
                self.name_disk(clocks.time, peer);
            }
        }
    }

    /// Adds the replicas that the layout wants here.
    fn add_replicas(&mut self, clocks: ClockReading) {
        // The node may have started with a file that lacks keyspaces.
        let is_filling = self.replicas.values().any(Replica::awaits_all_regions);

        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        for partition in self.context.config.layout.own_partitions() {
            let replica = self.replicas.entry(partition);
            replica.or_insert_with(|| {
                let hard_state = step.context.deleted.hard_state(partition);
                let saved = hard_state.map(|hard_state| Saved {
                    hard_state,
                    ..Saved::default()
                });

                let mut new = Replica::new(saved, Applied::empty(partition), step);
                if is_filling {
                    new.await_all_regions(clocks.time);
                }
                new
            });
        }
    }

    /// Makes an empty replica if a candidate asks for its vote, although the layout does not want one here.
    ///
    /// This disk was named as a founder, but the partition moved on before the node heard of it. It is still a voter, and the group may
    /// need it to elect the leader that completes the move. It has never voted or acknowledged anything, so it is merely far behind.
    /// A disk that has lost its log has another id, so its vote would not count.
    pub(crate) fn add_late_voter(
        &mut self,
        clocks: ClockReading,
        partition: PartitionId,
        message: &sterna_consensus::Message,
    ) {
        if !matches!(message.body, Body::RequestVote { .. })
            || self.replicas.contains_key(&partition)
        {
            return;
        }

        let Context {
            config, deleted, ..
        } = &self.context;
        if deleted.contains(partition) || config.layout.members(partition).is_empty() {
            return;
        }

        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        let replica = Replica::new(Some(Saved::default()), Applied::empty(partition), step);
        self.replicas.insert(partition, replica);
    }

    /// Updates [`Context::stranded_for`].
    pub(crate) fn find_stranded(&mut self) {
        let layout = &self.context.config.layout;
        let parents = layout.stranded.keys();
        let used =
            parents.filter(|it| self.replicas.get(it).is_some_and(Replica::may_have_changes));
        let children = used.filter_map(|parent| layout.children_of_stranded(*parent));
        self.context.stranded_for = BTreeSet::from_iter(children.flatten());
    }

    /// Once any partition of the region has risen to a version, all its nodes have stored that.
    pub(crate) fn update_region_version(&mut self) {
        let layout = &self.context.config.layout;
        let known = &mut self.context.region_version;
        if layout.epoch == 0 {
            *known = layout.cluster_version.max(*known);
        }

        for (partition, replica) in &self.replicas {
            let version = replica.applied().state.cluster_version;
            if version > *known && !layout.is_strong(partition.keyspace) {
                *known = version;
            }
        }
    }

    /// Answers a replica that should leave or lacks room, if this node leads its group.
    pub(crate) fn on_is_member(
        &mut self,
        now: Time,
        from: NodeId,
        partition: PartitionId,
        disk: DiskId,
    ) {
        // A follower notes it, too, because it may lead next.
        let wanted = self.context.config.layout.members(partition);
        if wanted.contains(&from) {
            self.services.room.on_lack(now, partition, from);
        }

        // The answer lets the replica delete its data, so it needs a leader that has a state.
        let leader = self.replicas.get(&partition).filter(|it| it.is_leader());
        let raft = leader.and_then(Replica::raft);
        if raft.is_some_and(|raft| raft.is_removed(replica_id(from, disk))) {
            let removed = Message::Removed(partition);
            self.services.send(from, removed);
        }
    }

    /// Goes on with the deletions that a stop has interrupted. Their replicas have no log any more, so they were not opened.
    pub(crate) fn resume_deletions(
        &mut self,
        clocks: ClockReading,
        store: &impl Disk,
    ) -> Result<(), StoreError> {
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);

        for partition in store.partitions() {
            if !self.replicas.contains_key(&partition) && ReplicaWipe::is_needed(partition, store)?
            {
                let replica = Replica::deleting(partition, step);
                self.replicas.insert(partition, replica);
            }
        }
        Ok(())
    }

    /// Deletes the data of replicas that were removed long ago, or that an operator has given up.
    pub(crate) fn delete_removed(&mut self, clocks: ClockReading) {
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        for replica in self.replicas.values_mut() {
            replica.delete_if_removed(step);
            replica.delete_if_state_is_lost(step);
        }

        let mut deleted = Vec::new();
        for (partition, mut replica) in self.replicas.extract_if(.., |_, it| it.is_deleted()) {
            deleted.push((partition, replica.last_hard_state()));
            replica.retain_requests(&mut step.give_up_all());
        }
        if !deleted.is_empty() {
            for (partition, hard_state) in deleted {
                self.context.deleted.insert(partition, hard_state);
            }

            // The layout may have changed meanwhile.
            self.add_replicas(clocks);
        }
    }
}
