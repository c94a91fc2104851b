//! Decides which node goes out or comes back in, and otherwise says why none does.
//!
//! A wrong decision costs copies, but no data and no majority: a step only changes the placement, and Raft makes a new replica a voter
//! when it has caught up. So nothing here needs to be exact, and testimonies may be a few seconds old. For the same reason, a group that
//! cannot move holds up no other: it keeps its voters until it has a majority again.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::node::{Layout, METADATA};
use sterna_core::{Duration, NodeId, RegionId};

use super::census::placed_groups;
use super::{Census, Group, GroupId};
use crate::assignment::spread::keeps_spread;
use crate::revision::records::first_probation;
use crate::{NodeDescriptor, Region};

/// After its copies, a node must have this multiple of `disk_low_bytes` left. Below that, operators get a warning about its disk.
const RESERVE_FACTOR: u64 = 2;

/// A change that the cluster makes by itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step {
    /// Other nodes get the replicas of this one.
    PutOut(NodeId),
    /// Takes the first node in and puts the second out, at once. Neither step is possible by itself, because the first node is the only
    /// substitute for the second, and groups that lack the second have no spare replica.
    Exchange(NodeId, NodeId),
    /// The node gets its replicas back.
    TakeIn(NodeId),
}

impl Step {
    /// The node that the step is about. Of an exchange, it is the one that comes in.
    pub fn node(self) -> NodeId {
        let (Self::PutOut(node) | Self::Exchange(node, _) | Self::TakeIn(node)) = self;
        node
    }

    fn takes_in(self) -> Option<NodeId> {
        match self {
            Self::Exchange(node, _) | Self::TakeIn(node) => Some(node),
            Self::PutOut(_) => None,
        }
    }
}

/// Why a node does not go out, or does not come back in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// No majority of its region says that it is down.
    NoNeighbours,
    /// Without it, partitions would have fewer replicas, or these would be in fewer zones.
    NoSubstitute,
    /// The topology has no `out_after_s`.
    Off,
    /// An operator holds it in place for so much longer.
    Held(Duration),
    /// It must be down for so much longer.
    NotDue(Duration),
    /// A change that is not complete adds it, and it has no replica yet.
    Joining,
    /// None of its groups has a majority, so none can change its members; or this group of a new keyspace is electing its first leader.
    NoMajority(GroupId),
    /// It has returned, but this group has no spare replica, and would exchange a working one without gaining a spare.
    NoSpare(GroupId),
    /// The replicas of this other node of its region are still being replaced.
    Replacing(NodeId),
    /// It is out, and has not returned.
    StillDown,
    /// It has returned, and must be up for so much longer.
    Probation(Duration),
    /// It has returned, but does not answer, is stopping, or lacks the latest topology.
    Unfit,
    /// It has returned, and can wait until the growth of a keyspace has ended.
    Growth,
    /// The replicas of this node are due to be replaced, but a keyspace is growing, and waits for all nodes. The growth must be aborted.
    GrowthAwaits(NodeId),
    /// This node lacks the disk space for what it would copy.
    NoSpace(NodeId),
    /// The topology has no leader in the home region, or that has not answered.
    NoHome,
    /// No node of the home region has met most regions, so its disks may be old.
    HomeIsAlone,
    /// The cluster has stored no topology yet, and its nodes have different files.
    FilesDiffer,
}

impl Census<'_> {
    /// What the home region should do now. Putting a node out is more urgent than taking one in.
    pub fn next_step(&self, now_ms: u64) -> Option<Step> {
        let nodes = self.topology.nodes();
        nodes.filter_map(|it| self.plan(it, now_ms)?.ok()).min()
    }

    /// A dead node whose replicas can be replaced only if the growth of a keyspace is aborted.
    pub fn node_awaited_by_growth(&self, now_ms: u64) -> Option<NodeId> {
        self.topology.nodes().find_map(|node| {
            let Err(Obstacle::GrowthAwaits(dead)) = self.plan(node, now_ms)? else {
                return None;
            };
            Some(dead)
        })
    }

    /// A node that has been down for the whole wait, and that nobody holds. It may be out already, or have no substitute.
    pub fn long_dead_node(&self, now_ms: u64) -> Option<NodeId> {
        let wait = self.topology.out_after?;
        let is_long_dead = |node: &&NodeDescriptor| {
            self.down_for(node.id) >= Some(wait) && self.check_not_held(node, now_ms).is_ok()
        };

        self.topology.nodes().find(is_long_dead).map(|it| it.id)
    }

    /// What should happen to a node, or why it cannot yet. `None` if the node is in and up, or if it is leaving anyway.
    pub fn plan(&self, node: &NodeDescriptor, now_ms: u64) -> Option<Result<Step, Obstacle>> {
        let is_out = self.topology.out.contains(&node.id);
        let is_heard = self.testimonies.contains_key(&node.id) || self.up_for(node.id).is_some();
        if !is_out && is_heard && self.down_for(node.id).is_none() {
            return None;
        }

        if self.topology.leaving.contains(&node.id) {
            return None;
        }

        let region = self.topology.region_of(node.id)?;
        let step = if is_out {
            self.may_take_in(node, region, now_ms)
        } else {
            self.may_put_out(node, region, now_ms)
        };
        Some(step.and_then(|step| self.check_step(step, now_ms)))
    }

    /// What lasts is checked before the wait, so that status promises nothing that will not happen.
    fn may_put_out(
        &self,
        node: &NodeDescriptor,
        region: &Region,
        now_ms: u64,
    ) -> Result<Step, Obstacle> {
        let down_for = self.down_for(node.id).ok_or(Obstacle::NoNeighbours)?;
        if !self.has_substitutes(node, region) {
            return Err(Obstacle::NoSubstitute);
        }
        let out_after = self.topology.out_after.ok_or(Obstacle::Off)?;
        self.check_not_held(node, now_ms)?;

        let mut groups = self.groups().iter().filter(|(_, it)| it.concerns(node.id));
        let can_any_move = groups.clone().any(|(_, it)| it.view.spare() >= 0);
        if !can_any_move && let Some((id, _)) = groups.next() {
            return Err(Obstacle::NoMajority(*id));
        }
        if self.is_joining(node.id) {
            return Err(Obstacle::Joining);
        }

        if down_for < out_after {
            return Err(Obstacle::NotDue(out_after.saturating_sub(down_for)));
        }
        if let Some(other) = self.node_being_replaced(region) {
            return Err(Obstacle::Replacing(other));
        }
        Ok(Step::PutOut(node.id))
    }

    fn may_take_in(
        &self,
        node: &NodeDescriptor,
        region: &Region,
        now_ms: u64,
    ) -> Result<Step, Obstacle> {
        self.check_not_held(node, now_ms)?;
        let up_for = self.up_for(node.id).ok_or(Obstacle::StillDown)?;

        // A node that fails often is still better than none.
        let probation = if self.is_zone_short(node, region) {
            first_probation(self.topology.out_after)
        } else {
            self.revision
                .record(&node.name)
                .probation(self.topology.out_after)
        };
        if up_for < probation {
            return Err(Obstacle::Probation(probation.saturating_sub(up_for)));
        }

        // A node that does not follow the topology would not make its replicas.
        let own_word = self.testimonies.get(&node.id);
        if own_word.is_none_or(|it| it.is_stopping || it.epoch < self.revision.epoch) {
            return Err(Obstacle::Unfit);
        }
        Ok(Step::TakeIn(node.id))
    }

    /// The conditions that both kinds of steps have. Returns the step, or the one that must be taken in its place.
    fn check_step(&self, step: Step, now_ms: u64) -> Result<Step, Obstacle> {
        if self.revision.growth.is_some() {
            // A node that has returned can wait until the growth has ended, unless it is the substitute for one that the growth waits for.
            let dead = match step.takes_in() {
                Some(returned) => self.node_that_needs(returned, now_ms),
                None => Some(step.node()),
            };
            let dead = dead.ok_or(Obstacle::Growth)?;
            self.check_home()?;
            return Err(Obstacle::GrowthAwaits(dead));
        }

        if let Some(id) = self.unfounded_group(step) {
            return Err(Obstacle::NoMajority(id));
        }
        self.check_home()?;

        let checked = self.check_moves(step, now_ms);
        if let Err(Obstacle::NoSpare(_)) = checked
            && let Some(dead) = self.node_that_needs(step.node(), now_ms)
        {
            return self.check_moves(Step::Exchange(step.node(), dead), now_ms);
        }
        checked
    }

    /// Checks the placement that a step leads to.
    fn check_moves(&self, step: Step, now_ms: u64) -> Result<Step, Obstacle> {
        // If the step cannot be made, the attempt to store it says why.
        let Some(next) = self.layout_after(step, now_ms) else {
            return Ok(step);
        };

        if step.takes_in().is_some()
            && let Some(id) = self.group_at_risk(&next)
        {
            return Err(Obstacle::NoSpare(id));
        }

        match self.node_without_space(step, &next) {
            Some(node) => Err(Obstacle::NoSpace(node)),
            None => Ok(step),
        }
    }

    /// Checks whether the home region may change the topology by itself.
    fn check_home(&self) -> Result<(), Obstacle> {
        let mut groups = self.groups().iter();
        let home = self.revision.home();
        let metadata = groups.find(|((region, it), _)| *region == home && it.keyspace == METADATA);
        let decider = metadata.and_then(|(_, group)| self.testimonies.get(&group.leader?));
        let decider = decider.ok_or(Obstacle::NoHome)?;

        // Any node of the home can vouch for the revision, because it would know a later one.
        let nodes = self
            .topology
            .region(home)
            .into_iter()
            .flat_map(|it| &it.nodes);
        let mut testimonies = nodes.filter_map(|it| self.testimonies.get(&it.id));
        let is_current =
            testimonies.any(|it| it.has_met_regions && it.epoch <= self.revision.epoch);
        if !is_current {
            return Err(Obstacle::HomeIsAlone);
        }

        if decider.files_differ {
            return Err(Obstacle::FilesDiffer);
        }
        Ok(())
    }

    /// A node that is due to go out, and has substitutes only if one that has returned comes in.
    fn node_that_needs(&self, returned: NodeId, now_ms: u64) -> Option<NodeId> {
        let region = self.topology.region_of(returned)?;
        let is_due = |node: &&NodeDescriptor| {
            self.is_overdue(node.id)
                && self.check_not_held(node, now_ms).is_ok()
                && !self.is_joining(node.id)
                && !self.topology.leaving.contains(&node.id)
        };

        let dead = region.nodes.iter().filter(is_due).find(|node| {
            let mut without = self.missing_with(node, region);
            without.remove(&returned);
            !self.has_substitutes(node, region) && keeps_spread(self.topology, region, &without)
        })?;
        Some(dead.id)
    }

    fn check_not_held(&self, node: &NodeDescriptor, now_ms: u64) -> Result<(), Obstacle> {
        match self.revision.record(&node.name).held_for(now_ms) {
            Some(left) => Err(Obstacle::Held(left)),
            None => Ok(()),
        }
    }

    /// Whether a node of the same zone has been down for the whole wait, and has no substitute.
    fn is_zone_short(&self, node: &NodeDescriptor, region: &Region) -> bool {
        let mut zone = region.nodes.iter().filter(|it| it.zone == node.zone);
        zone.any(|it| self.is_overdue(it.id) && !self.has_substitutes(it, region))
    }

    /// Whether a node is in, although it has been down for the whole wait.
    fn is_overdue(&self, node: NodeId) -> bool {
        let times = self.down_for(node).zip(self.topology.out_after);
        !self.topology.out.contains(&node) && times.is_some_and(|(down_for, wait)| down_for >= wait)
    }

    fn has_substitutes(&self, node: &NodeDescriptor, region: &Region) -> bool {
        keeps_spread(self.topology, region, &self.missing_with(node, region))
    }

    /// A node, and those that are no substitutes for it: all that are out, and its neighbours in its zone that are down, too.
    fn missing_with(&self, node: &NodeDescriptor, region: &Region) -> BTreeSet<NodeId> {
        let zone = region.nodes.iter().filter(|it| it.zone == node.zone);
        let down = zone.map(|it| it.id).filter(|it| !self.is_up(*it));

        let mut without = BTreeSet::from_iter(down.chain([node.id]));
        without.extend(&self.topology.out);
        without
    }

    /// An operator may start a new node long after `apply`. If it went out, the change would be complete without it.
    fn is_joining(&self, node: NodeId) -> bool {
        let has_replicas = self.groups().values().any(|it| it.view.has_voter(node));
        self.topology.joining.contains(&node) && !has_replicas
    }

    /// A node of a region that is out, and still a voter of a group that can replace it.
    ///
    /// A group cannot if its substitute has died, too. That one must then go out next, and must not wait for this. Nor can it while its
    /// substitute lacks disk space, which may last until an operator comes.
    fn node_being_replaced(&self, region: &Region) -> Option<NodeId> {
        let can_move = self.groups().iter().filter(|(id, group)| {
            let can_copy = |node: NodeId| self.is_up(node) && !self.lacks_room(node, **id, group);
            let is_available = |node: &NodeId| group.view.has_voter(*node) || can_copy(*node);
            group.leader.is_some() && group.wanted.iter().all(is_available)
        });

        let nodes = region.nodes.iter().map(|node| node.id);
        let mut out = nodes.filter(|node| self.topology.out.contains(node));
        out.find(|node| can_move.clone().any(|(_, it)| it.view.has_voter(*node)))
    }

    /// A group of a new keyspace that has no leader yet, and that a step may move. It would lose its named founders, and then need all
    /// nodes to begin, even the dead ones. A group whose founders are mostly down needs a dead node anyway, so nothing waits for it.
    fn unfounded_group(&self, step: Step) -> Option<GroupId> {
        let region = self.topology.region_of(step.node())?.id;

        let mut groups = self.groups().iter();
        let (id, _) = groups.find(|((of, partition), group)| {
            let founders = self.revision.founders.get(&partition.keyspace.0);
            let is_named = |node: &NodeId| founders.is_some_and(|it| it.contains_key(&node.0));
            let up = group.wanted.iter().filter(|it| self.is_up(**it));
            group.wanted.iter().any(is_named)
                && 2 * up.count() > group.wanted.len()
                && group.leader.is_none()
                && [region, RegionId::ALL].contains(of)
        })?;
        Some(*id)
    }

    fn layout_after(&self, step: Step, now_ms: u64) -> Option<Layout> {
        let next = self.revision.heal(step, now_ms).ok()?;
        Some(next.layout(&next.topology().ok()?, step.node()))
    }

    /// A group whose last majority the next placement would make depend on a node that has just failed, and may well fail again.
    fn group_at_risk(&self, next: &Layout) -> Option<GroupId> {
        let (id, _) = placed_groups(next).find(|(id, wanted)| {
            let group = self.groups().get(id);
            group.is_some_and(|it| self.spends_last_majority(*id, it, wanted))
        })?;
        Some(id)
    }

    /// A group with fewer than three replicas never has a spare one, so it would keep the node out for good.
    fn spends_last_majority(&self, id: GroupId, group: &Group, wanted: &[NodeId]) -> bool {
        let moves = wanted.iter().any(|it| !group.wanted.contains(it));
        if !moves || group.is_unreplicated() || group.view.spare() > 0 {
            return false;
        }

        let mut voters = group.view.voters.iter().flatten();
        let loses_replica = voters.any(|it| self.is_up(it.node) && !wanted.contains(&it.node));

        let is_behind =
            |node: NodeId| group.leader.is_some() && group.view.failed().any(|it| it == node);
        let working = wanted
            .iter()
            .filter(|it| self.is_up(**it) && !is_behind(**it) && !self.lacks_room(**it, id, group));
        let gains_spare = working.count() > wanted.len() / 2 + 1;

        loses_replica && !gains_spare
    }

    /// A node that gets further replicas by a step, and lacks the space for them beside those that it has yet to copy.
    fn node_without_space(&self, step: Step, layout: &Layout) -> Option<NodeId> {
        let mut copies: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut receivers = BTreeSet::new();
        for (id, wanted) in placed_groups(layout) {
            let Some(group) = self.groups().get(&id) else {
                continue;
            };
            for node in wanted.iter().filter(|it| !group.view.has_voter(**it)) {
                *copies.entry(*node).or_default() += group.view.bytes;
                if !group.wanted.contains(node) {
                    receivers.insert(*node);
                }
            }
        }
        copies.retain(|node, _| receivers.contains(node));

        let limit = self.topology.limits.disk_low_bytes;
        let reserve = limit.saturating_mul(RESERVE_FACTOR);
        let lacks_space = |(node, bytes): &(NodeId, u64)| {
            let Some(testimony) = self.testimonies.get(node) else {
                return false;
            };

            // The copies of a node that comes back replace what it has stored.
            let is_back = step.takes_in() == Some(*node);
            let reused = if is_back { testimony.stored_bytes } else { 0 };
            let space = testimony.free_bytes.saturating_add(reused);
            layout.nodes.get(node) == Some(&layout.region) && space < bytes.saturating_add(reserve)
        };
        copies.into_iter().find(lacks_space).map(|(node, _)| node)
    }
}
