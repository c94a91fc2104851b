//! Keeps a keyspace from beginning empty when all its regions have lost their disks, for example because a volume was not mounted.
//!
//! The nodes of the regions that do not have the keyspace are its *witnesses*. Leaders tell them which partitions have data, and since
//! which incarnation. The witnesses store that as *marks*, and tell them to the other regions. A partition that is younger than its mark
//! has lost its data. It founds no Raft group and serves no clients, until another region has the data or an operator accepts the loss.
//! The empty partitions of such a keyspace have marks, too: what they took on new disks would vanish when the old disks return.
//!
//! A witness may lose its disk together with the keyspace. It then learns the marks from the other witnesses, and not from a partition
//! that has lost its data: the later mark would hide the loss.

use crate::node::cluster::{Layout, METADATA, WitnessRecord, Witnessing};
use crate::node::context::Context;
use crate::{
    Eviction, KeyspaceId, KeyspaceKind, NO_CLUSTER_VERSION, NodeId, PartitionId, RegionId, State,
};

/// After its start, or after it has found its cluster, a node waits this many ticks for silent witnesses. It cannot wait for ever: a new
/// cluster may begin with one region, and a witness may be away for long.
const WAIT_TICKS: u64 = 50;

/// The earliest incarnation that has left a trace in a state. Incarnations rise with time, so a replacement has a later one.
pub(crate) fn earliest_incarnation(state: &State) -> Option<u32> {
    let origins = state.coverage.applied.iter().map(|dot| dot.origin);
    origins.chain(state.origin).map(|it| it.incarnation).min()
}

/// Whether a state lacks the data that a mark stands for.
pub(crate) fn is_younger(state: &State, mark: u32) -> bool {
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

    pub(crate) fn has_witnesses(&self, keyspace: KeyspaceId) -> bool {
        self.witnesses(keyspace).next().is_some()
    }

    /// Whether this node keeps a mark for a partition in a region.
    pub(crate) fn keeps_mark(&self, partition: PartitionId, region: RegionId) -> bool {
        !self.replicas(partition, region).is_empty()
            && self.witnesses(partition.keyspace).any(|it| it == self.me)
    }

    /// Whether this node remembers the mark that witnesses keep for a partition in a region.
    fn remembers_mark(&self, partition: PartitionId, region: RegionId) -> bool {
        region == self.region && !self.replicas(partition, region).is_empty()
    }

    /// Whether a partition may have fewer replicas in this region without [`RegionalReplication`](crate::Feature::RegionalReplication).
    fn may_have_fewer_replicas(&self, partition: PartitionId) -> bool {
        let count_in = |region: &RegionId| self.replicas(partition, *region).len();
        let here = count_in(&self.region);
        let mut counts = self.nodes.values().map(count_in);
        counts.any(|count| count > 0 && count < here)
    }

    /// Whether a partition's group may be on other nodes without [`EvenByDefault`](crate::Feature::EvenByDefault). That needs an HTTP
    /// keyspace without its own `partitions`, and a region in which only some nodes are members.
    fn may_be_elsewhere(&self, partition: PartitionId) -> bool {
        let has_default_placement = partition.keyspace != METADATA
            && partition.kind() == KeyspaceKind::Http
            && partition.own_place().is_none();

        let members = self.members(partition);
        let has_member = |region| members.iter().any(|it| self.nodes.get(it) == Some(region));
        let mut others = self.nodes.iter().filter(|(it, _)| !members.contains(it));
        has_default_placement && others.any(|(_, region)| has_member(region))
    }
}

impl Context {
    /// Whether a witness knows of data that this state lacks, and the loss is not accepted.
    pub(crate) fn has_lost_data(&self, partition: PartitionId, state: &State) -> bool {
        self.open_mark(partition)
            .is_some_and(|mark| is_younger(state, mark))
            && self.config.layout.has_witnesses(partition.keyspace)
    }

    /// Whether this node has just started or joined, and a witness of a partition has yet to say what it knows.
    pub(crate) fn awaits_witnesses(&self, partition: PartitionId) -> bool {
        let layout = &self.config.layout;
        let is_silent = |node| !self.witnessing.received.contains_key(&node);

        self.ticks < self.witnessing.waits_since + WAIT_TICKS
            && layout.witnesses(partition.keyspace).any(is_silent)
    }

    /// Whether this node has not found its cluster yet, from which it would have a version, and a node of its roster is absent.
    pub(crate) fn awaits_roster(&self) -> bool {
        let layout = &self.config.layout;
        let is_absent = |node: &NodeId| *node != layout.me && !self.connected.contains(node);
        layout.cluster_version == NO_CLUSTER_VERSION && self.witnessing.roster.iter().any(is_absent)
    }

    /// Whether this node must learn the cluster version before it knows the members of a partition.
    ///
    /// Until then, its layout has the newest defaults. If the cluster turns out to lack them, nodes of the previous release may have founded
    /// the same group with other members, or the other voters would never take part.
    ///
    /// A region that an operator lets begin alone has no roster. While a node is absent, it cannot learn the version before it has its
    /// groups, so it does not wait.
    pub(crate) fn awaits_placement(&self, partition: PartitionId) -> bool {
        let layout = &self.config.layout;
        if layout.cluster_version != NO_CLUSTER_VERSION {
            return false;
        }

        let is_present = |node: &NodeId| *node == layout.me || self.connected.contains(node);
        let begins_alone =
            self.witnessing.roster.is_empty() && !layout.nodes.keys().all(is_present);
        !begins_alone
            && (layout.may_have_fewer_replicas(partition) || layout.may_be_elsewhere(partition))
    }

    /// The mark of a partition in this region, unless its loss is accepted.
    pub(crate) fn open_mark(&self, partition: PartitionId) -> Option<u32> {
        let marks = &self.witnessing.received_marks;
        let mark = marks.get(&(partition, self.config.layout.region))?;
        let accepted = self.witnessing.record.accepted.get(&partition);
        (Some(mark) > accepted).then_some(*mark)
    }

    /// Whether another region still has its data of a partition, and so can fill this one.
    pub(crate) fn has_survivor(&self, partition: PartitionId) -> bool {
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
    pub(crate) fn merge_received_marks(&mut self, layout: &Layout) {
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
    pub(crate) fn follow_layout(&mut self, layout: &Layout) {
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
