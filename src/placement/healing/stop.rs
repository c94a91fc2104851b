//! Whether the Raft groups can do without a node.
//!
//! It is not enough that a leader hears a majority, because the leader may be the node that stops. So one of the remaining voters must be
//! able to lead: it reaches a majority of them, and they have the disk space to take writes.

use std::collections::BTreeSet;

use sterna_core::node::{DiskSpace, METADATA};
use sterna_core::{NodeId, RegionId};

use super::{Census, Group, GroupId};

/// Why a group cannot do without a node. The gravest cause comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Need {
    /// Too few of its other replicas work.
    Majority,
    /// Enough of them work, but none of them reaches a majority.
    Links,
    /// They lack the disk space to take writes.
    Space,
    /// Another node that it needs then is about to stop.
    OtherStop,
}

/// Why a node may not stop. It names nothing, because anybody may ask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// So many partitions would fail for this cause, which is the gravest that any has.
    Needed(Need, usize),
    /// So many partitions have fewer than three replicas. Waiting does not change that.
    Unreplicated(usize),
    /// Another node has asked first.
    Queued,
}

impl Refusal {
    /// Sums up the groups that need a node.
    pub fn of<'a>(needs: impl Iterator<Item = (&'a GroupId, &'a Group, Need)>) -> Option<Self> {
        let (few, others): (Vec<_>, Vec<_>) = needs.partition(|(_, it, _)| it.is_unreplicated());
        let needs = others.iter().map(|(_, _, need)| *need);

        match needs.clone().min() {
            Some(gravest) => {
                let count = needs.filter(|it| *it == gravest).count();
                Some(Self::Needed(gravest, count))
            }
            None if few.is_empty() => None,
            None => Some(Self::Unreplicated(few.len())),
        }
    }
}

/// The least disk space with which the remaining replicas of a group serve as well as the group does now.
#[derive(Clone, Copy)]
struct SpaceNeeded {
    leader: DiskSpace,
    follower: DiskSpace,
}

impl SpaceNeeded {
    const NONE: Self = Self {
        leader: DiskSpace::Full,
        follower: DiskSpace::Full,
    };
}

impl Census<'_> {
    /// Whether all groups go on without a node.
    pub fn may_stop(&self, node: NodeId) -> bool {
        self.groups_that_need(node).next().is_none()
    }

    /// The groups that would fail without a node, and without those that are [about to stop](Self::about_to_stop).
    pub fn groups_that_need(&self, node: NodeId) -> impl Iterator<Item = (&GroupId, &Group, Need)> {
        self.needs_without(node, self.about_to_stop())
    }

    /// The groups that would fail if a node stopped together with `others`.
    pub fn needs_without(
        &self,
        node: NodeId,
        others: BTreeSet<NodeId>,
    ) -> impl Iterator<Item = (&GroupId, &Group, Need)> {
        let groups = self.groups().iter();
        groups
            .filter_map(move |(id, group)| Some((id, group, self.need(node, *id, group, &others)?)))
    }

    /// The nodes that were just told that they may stop.
    pub fn about_to_stop(&self) -> BTreeSet<NodeId> {
        let testimonies = self.testimonies.iter();
        let allowed = testimonies.filter(|(_, it)| it.stop_tickets.is_some_and(|it| it.is_granted));
        allowed.map(|(node, _)| *node).collect()
    }

    /// Whether two nodes hear each other, as far as they have said.
    pub fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        let misses = |node, peer| {
            let testimony = self.testimonies.get(&node);
            testimony.is_some_and(|it| it.misses(peer))
        };
        !misses(one, other) && !misses(other, one)
    }

    /// How the free space of a node compares with the limits. A node that has not answered is taken to have enough.
    pub fn disk_space(&self, node: NodeId) -> DiskSpace {
        let limits = &self.topology.limits;
        match self.testimonies.get(&node).map(|it| it.free_bytes) {
            Some(free) if free < limits.disk_full_bytes => DiskSpace::Full,
            Some(free) if free < limits.disk_low_bytes => DiskSpace::Low,
            Some(_) | None => DiskSpace::Enough,
        }
    }

    fn need(
        &self,
        node: NodeId,
        id: GroupId,
        group: &Group,
        others: &BTreeSet<NodeId>,
    ) -> Option<Need> {
        if self.may_be_unknown_voter(node, id, group) {
            return Some(Need::Majority);
        }

        let lists = self.lists_with(node, id, group)?;
        let working = BTreeSet::from_iter(group.working_voters());
        let space = self.space_needed(node, id, &working);

        let mut rest = working;
        rest.retain(|it| *it != node);
        if !has_majorities(&lists, |it| rest.contains(&it)) {
            return Some(Need::Majority);
        }
        if !self.has_possible_leader(&lists, &rest, SpaceNeeded::NONE) {
            return Some(Need::Links);
        }
        if !self.has_possible_leader(&lists, &rest, space) {
            return Some(Need::Space);
        }

        rest.retain(|it| !others.contains(it));
        (!self.has_possible_leader(&lists, &rest, space)).then_some(Need::OtherStop)
    }

    /// If neither a leader nor the node has answered, as behind a cut, the voters are only guessed from a placement that may be outdated,
    /// or not reached yet. Then any node of the region may be one.
    fn may_be_unknown_voter(&self, node: NodeId, (region, _): GroupId, group: &Group) -> bool {
        if group.leader.is_some() || self.testimonies.contains_key(&node) {
            return false;
        }

        let own = self.topology.region_of(node);
        own.is_some_and(|own| [own.id, RegionId::ALL].contains(&region))
    }

    /// The lists of voters of which a group needs a majority each. `None` if a node is in none of them, and is not about to be.
    fn lists_with(&self, node: NodeId, id: GroupId, group: &Group) -> Option<Vec<Vec<NodeId>>> {
        if group.view.has_voter(node) {
            let lists = group.view.voters.iter();
            let lists = lists.map(|list| list.iter().map(|it| it.node).collect());
            return Some(lists.collect());
        }

        // A replica that has caught up may become a voter at any moment, and then another one ceases to be. That cannot happen while a
        // copy waits for disk space, and its node may have to stop to get a larger disk.
        let is_joining = group.wanted.contains(&node)
            && self.is_up(node)
            && !group
                .wanted
                .iter()
                .any(|it| self.lacks_room(*it, id, group));
        is_joining.then(|| vec![group.wanted.clone()])
    }

    /// A leader below `disk_low_bytes` refuses writes, and a follower below `disk_full_bytes` stores none.
    ///
    /// The others need not be better off than the group is with the node. Otherwise no node of a region whose disks are all low could
    /// stop to get a larger one.
    fn space_needed(
        &self,
        node: NodeId,
        (_, partition): GroupId,
        working: &BTreeSet<NodeId>,
    ) -> SpaceNeeded {
        // The topology is written whatever the disks say.
        if partition.keyspace == METADATA {
            return SpaceNeeded::NONE;
        }

        let best = working.iter().map(|it| self.disk_space(*it)).min();
        SpaceNeeded {
            leader: best.unwrap_or(DiskSpace::Full),
            follower: self.disk_space(node).max(DiskSpace::Low),
        }
    }

    /// Whether one of these voters could lead the others.
    fn has_possible_leader(
        &self,
        lists: &[Vec<NodeId>],
        voters: &BTreeSet<NodeId>,
        space: SpaceNeeded,
    ) -> bool {
        let follows = |leader: NodeId, voter: NodeId| {
            voters.contains(&voter)
                && self.are_linked(leader, voter)
                && self.disk_space(voter) <= space.follower
        };

        let candidates = voters.iter().copied();
        let mut candidates = candidates.filter(|it| self.disk_space(*it) <= space.leader);
        candidates.any(|leader| has_majorities(lists, |voter| follows(leader, voter)))
    }
}

fn has_majorities(lists: &[Vec<NodeId>], counts: impl Fn(NodeId) -> bool) -> bool {
    let has_majority = |list: &Vec<NodeId>| {
        let counted = list.iter().filter(|it| counts(**it));
        2 * counted.count() > list.len()
    };
    lists.iter().all(has_majority)
}
