//! Puts the testimonies of all nodes together: which Raft groups have spare replicas, and which nodes are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sterna_core::node::{DiskSpace, GroupView, Layout, METADATA, Voter};
use sterna_core::{Duration, NodeId, PartitionId, RegionId};

use super::{Contact, Testimony};
use crate::{Revision, Topology};

/// A Raft group: a partition in a region, or in [`RegionId::ALL`] if it is strong.
pub type GroupId = (RegionId, PartitionId);

/// What is known about a Raft group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// The nodes on which the placement wants its replicas.
    pub wanted: Vec<NodeId>,
    /// Its leader. `None` if no node that has answered leads it.
    pub leader: Option<NodeId>,
    /// Its voters. One works only if both it and its leader say so.
    pub view: GroupView,
    /// The nodes that say that they are its voters.
    pub claims: BTreeSet<NodeId>,
}

/// The state of a cluster, as far as its nodes have answered.
#[derive(Clone, Debug)]
pub struct Census<'a> {
    pub(super) revision: Arc<Revision>,
    pub(super) topology: &'a Topology,
    pub(super) testimonies: BTreeMap<NodeId, &'a Testimony>,
    groups: BTreeMap<GroupId, Group>,
}

impl Group {
    /// Whether a node has a replica of the group, or should have one.
    pub fn concerns(&self, node: NodeId) -> bool {
        self.view.has_voter(node) || self.wanted.contains(&node)
    }

    /// Whether it has too few replicas to work without one, even if all are up.
    pub fn is_unreplicated(&self) -> bool {
        self.wanted.len() < 3
    }

    /// The nodes of its voters that work. A node may occur twice.
    pub fn working_voters(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.view.voters.iter().flatten();
        voters.filter(|it| it.is_working).map(|it| it.node)
    }

    /// Whether a replica is not where the placement wants it, or does not work.
    pub fn lacks_replica(&self) -> bool {
        let is_absent = |node: &NodeId| !self.view.has_voter(*node);
        self.view.failed().next().is_some() || self.wanted.iter().any(is_absent)
    }
}

impl<'a> Census<'a> {
    /// `topology` and `layout` are those of `revision`.
    pub fn new(
        revision: Arc<Revision>,
        topology: &'a Topology,
        layout: &Layout,
        testimonies: BTreeMap<NodeId, &'a Testimony>,
    ) -> Self {
        let mut votes: BTreeMap<GroupId, BTreeMap<NodeId, bool>> = BTreeMap::new();
        let mut led: BTreeMap<GroupId, (NodeId, &GroupView)> = BTreeMap::new();
        for (&node, testimony) in &testimonies {
            let Some(&region) = layout.nodes.get(&node) else {
                continue;
            };
            let id = |partition: PartitionId| {
                let is_strong = layout.is_strong(partition.keyspace);
                (if is_strong { RegionId::ALL } else { region }, partition)
            };

            for &(partition, is_working) in &testimony.votes {
                let group = votes.entry(id(partition)).or_default();
                group.insert(node, is_working && !testimony.is_stopping);
            }
            for (partition, view) in &testimony.groups {
                // A leader that was replaced may not know it yet. The worse account is the safe one.
                let known = led.entry(id(*partition)).or_insert((node, view));
                if view.spare() < known.1.spare() {
                    *known = (node, view);
                }
            }
        }

        let mut groups = BTreeMap::new();
        for (id, wanted) in placed_groups(layout) {
            let votes = votes.remove(&id).unwrap_or_default();
            let group = Self::group(wanted, led.get(&id).copied(), &votes);
            groups.insert(id, group);
        }

        Self {
            revision,
            topology,
            testimonies,
            groups,
        }
    }

    /// `votes` has what the nodes say about their own replicas.
    fn group(
        wanted: &[NodeId],
        led: Option<(NodeId, &GroupView)>,
        votes: &BTreeMap<NodeId, bool>,
    ) -> Group {
        let mut view = led.map_or_else(
            || {
                // Without a leader, the group does not work.
                let nodes = BTreeSet::from_iter(wanted.iter().chain(votes.keys()));
                let voters = nodes.into_iter().map(|&node| Voter {
                    node,
                    is_working: false,
                });
                GroupView {
                    voters: vec![voters.collect()],
                    bytes: 0,
                }
            },
            |(_, view)| view.clone(),
        );

        for voter in view.voters.iter_mut().flatten() {
            voter.is_working &= votes.get(&voter.node) == Some(&true);
        }
        Group {
            wanted: wanted.to_vec(),
            claims: votes.keys().copied().collect(),
            leader: led.map(|(node, _)| node),
            view,
        }
    }

    /// All Raft groups, also those of the topology.
    pub fn groups(&self) -> &BTreeMap<GroupId, Group> {
        &self.groups
    }

    /// The groups without a leader that may have a replica on a node which is out and down. Such a replica cannot be replaced.
    ///
    /// Only a leader knows the voters of its group, so these are all groups of the node's region that have none.
    pub fn groups_without_majority(&self, node: NodeId) -> impl Iterator<Item = &GroupId> {
        let is_missed = self.topology.out.contains(&node) && self.down_for(node).is_some();
        let own = self.topology.region_of(node).filter(|_| is_missed);

        let groups = self
            .groups
            .iter()
            .filter(move |((region, partition), group)| {
                own.is_some_and(|own| [own.id, RegionId::ALL].contains(region))
                    && group.leader.is_none()
                    && !self.topology.creating.contains(&partition.keyspace)
            });
        groups.map(|(id, _)| id)
    }

    /// For how long a node has been down, at least. `None` if no majority of its region says that it is silent now.
    pub fn down_for(&self, node: NodeId) -> Option<Duration> {
        let counted = self.by_majority(node, |it| it.up_for.is_none().then_some(it.down_for))?;
        Some(counted.max(self.unheard_for(node)))
    }

    /// For how long no neighbour has heard a node. This outlasts restarts of the neighbours, as long as one of them has watched all the time.
    ///
    /// A neighbour that has not heard the node since its own start does not know when the silence began, so it does not shorten it. Any
    /// other does: one neighbour with a broken link must not speak for the region.
    fn unheard_for(&self, node: NodeId) -> Duration {
        let contacts = self.contacts_with(node);
        let exact = contacts.iter().filter(|it| it.was_heard);

        let since_last_heard = exact.map(|it| it.silent_for).min();
        let longest_watch = contacts.iter().map(|it| it.silent_for).max();
        since_last_heard.or(longest_watch).unwrap_or_default()
    }

    /// For how long a majority of its region has heard a node without a break.
    pub(super) fn up_for(&self, node: NodeId) -> Option<Duration> {
        self.by_majority(node, |it| it.up_for)
    }

    /// Whether a node has answered, and is not about to stop.
    pub(super) fn is_up(&self, node: NodeId) -> bool {
        let testimony = self.testimonies.get(&node);
        testimony.is_some_and(|it| !it.is_stopping)
    }

    /// Whether a node is no voter of a group, and lacks the disk space to become one. The group cannot move meanwhile.
    ///
    /// The free space alone does not tell, because a copy that was deleted waits until all of it fits.
    pub(super) fn lacks_room(&self, node: NodeId, (_, partition): GroupId, group: &Group) -> bool {
        // The copies of the topology never pause.
        if group.view.has_voter(node) || partition.keyspace == METADATA {
            return false;
        }

        let testimony = self.testimonies.get(&node);
        let is_paused = testimony.is_some_and(|it| it.paused.contains(&partition));
        is_paused || self.disk_space(node) > DiskSpace::Enough
    }

    /// The longest time that a majority of a region states about one of its nodes.
    fn by_majority(
        &self,
        node: NodeId,
        time: impl Fn(&Contact) -> Option<Duration>,
    ) -> Option<Duration> {
        let mut times = Vec::from_iter(self.contacts_with(node).into_iter().filter_map(time));

        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(self.neighbours(node).count() / 2).copied()
    }

    /// What the neighbours that have answered say about a node.
    fn contacts_with(&self, node: NodeId) -> Vec<&Contact> {
        let statements = self.neighbours(node).filter_map(|neighbour| {
            let mut contacts = self.testimonies.get(&neighbour)?.contacts.iter();
            let (_, contact) = contacts.find(|(about, _)| *about == node)?;
            Some(contact)
        });
        statements.collect()
    }

    /// The nodes of a node's region whose word counts.
    ///
    /// Those that are out or leaving do not count, or else a region could never lose half of its nodes, even one after the other.
    fn neighbours(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let region = self.topology.region_of(node).into_iter();
        let nodes = region.flat_map(|it| &it.nodes);
        nodes.filter(|it| it.weight > 0).map(|it| it.id)
    }
}

/// The Raft groups of a layout, each with the nodes that should have its replicas.
pub(super) fn placed_groups(layout: &Layout) -> impl Iterator<Item = (GroupId, &[NodeId])> {
    layout.keyspaces.iter().flat_map(|(&keyspace, placed)| {
        placed.replicas.iter().flat_map(move |(&index, regions)| {
            let partition = PartitionId { keyspace, index };
            let groups = regions.iter();
            groups.map(move |(region, nodes)| ((*region, partition), nodes.as_slice()))
        })
    })
}
