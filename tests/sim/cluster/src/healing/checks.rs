//! What must hold all night, and in the morning. The checks use what the simulator knows, and not what the nodes testify.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use sterna_core::node::GroupView;
use sterna_core::{NodeId, RegionId};
use sterna_placement::healing::{GroupId, HEALING_AUTHOR, Obstacle, Step};
use sterna_placement::{Topology, layout};
use sterna_test_support::history::SimResult;

use super::servers::Known;
use super::{Cluster, OUT_AFTER, STEP, STEPS_PER_ROUND};
use crate::simulation::SECOND;

/// The nodes need so long to notice a failure.
const NOTICED_AFTER: u64 = 3 * SECOND / 2;

pub(super) struct Checks {
    /// By epoch, the revisions that any node has used.
    history: BTreeMap<u64, Rc<Known>>,
    /// The voters that each group's leader last had, and whether a majority of them was awake.
    groups: BTreeMap<GroupId, (GroupView, bool)>,
    /// For how long each node was down while most of its region ran, and when it last was.
    absences: BTreeMap<NodeId, (u64, u64)>,
    /// Since when each node has been awake.
    awake_since: BTreeMap<NodeId, u64>,
    /// The last step in which these times were counted.
    counted_step: u64,
}

impl Checks {
    pub(super) fn new(first: &Rc<Known>) -> Self {
        Self {
            history: BTreeMap::from([(0, Rc::clone(first))]),
            groups: BTreeMap::new(),
            absences: BTreeMap::new(),
            awake_since: BTreeMap::new(),
            counted_step: 0,
        }
    }

    /// All revisions that nodes use must be on one line.
    pub(super) fn on_adopted(&mut self, known: &Rc<Known>) -> SimResult {
        let epoch = known.revision.epoch;
        if self
            .history
            .get(&epoch)
            .is_some_and(|it| Rc::ptr_eq(it, known))
        {
            return Ok(());
        }

        let mut others = self.history.values();
        if others.any(|it| it.revision.has_diverged_from(&known.revision)) {
            return Err(format!(
                "the histories of the topology diverge at change {epoch}"
            ));
        }
        self.history.insert(epoch, Rc::clone(known));
        Ok(())
    }

    pub(super) fn forget_groups(&mut self) {
        self.groups.clear();
    }
}

impl Cluster {
    /// Only a failure may cost a group its majority, and in a careful seed not even that.
    pub(super) fn check_majorities(&mut self) -> SimResult {
        let awake = self.awake();
        self.count_absences(&awake);

        for (id, group) in self.led_groups() {
            let had_majority = self.checks.groups.get(&id).is_some_and(|(_, it)| *it);
            self.checks.groups.insert(id, (group, had_majority));
        }

        let is_excused =
            !self.faults.is_careful && self.simulation.now < self.faults.failed_at + NOTICED_AFTER;
        for ((_, partition), (group, had_majority)) in &mut self.checks.groups {
            let has_majority = group.voters.iter().all(|voters| {
                let running = voters.iter().filter(|it| awake.contains(&it.node));
                2 * running.count() > voters.len()
            });

            if std::mem::replace(had_majority, has_majority) && !has_majority && !is_excused {
                let name = self.newest.topology.partition_name(*partition);
                return Err(format!("{name} has lost its majority: {group:?}"));
            }
        }
        Ok(())
    }

    /// The groups that have a leader. Of two leaders, the one that hears more voters is the real one.
    fn led_groups(&self) -> BTreeMap<GroupId, GroupView> {
        let mut groups: BTreeMap<GroupId, GroupView> = BTreeMap::new();
        for (node, view) in &self.views {
            for (partition, group) in &view.groups {
                let region = if self.newest.layout.is_strong(partition.keyspace) {
                    RegionId::ALL
                } else {
                    self.simulation.region_of(*node)
                };

                let known = groups.get(&(region, *partition));
                if known.is_none_or(|it| it.spare() < group.spare()) {
                    groups.insert((region, *partition), group.clone());
                }
            }
        }
        groups
    }

    fn count_absences(&mut self, awake: &BTreeSet<NodeId>) {
        let (now, checks) = (self.simulation.now, &mut self.checks);
        checks.awake_since.retain(|node, _| awake.contains(node));
        for node in awake {
            checks.awake_since.entry(*node).or_insert(now);
        }

        let passed = self.steps - std::mem::replace(&mut checks.counted_step, self.steps);
        for region in &self.newest.topology.regions {
            let is_dead = region.nodes.iter().all(|it| !awake.contains(&it.id));
            for node in region.nodes.iter().filter(|it| !awake.contains(&it.id)) {
                let (total, last) = checks.absences.entry(node.id).or_default();
                *total = if is_dead { 0 } else { *total + passed * STEP };
                *last = now;
            }
        }
    }

    /// A node goes out only after it was down for the whole wait, and comes in only after its probation.
    pub(super) fn check_step(&self, known: &Known, step: Step) -> SimResult {
        let node = step.node();
        let (name, now) = (self.name(node), self.simulation.now);
        let record = known.revision.record(&name);
        if record.held_until_ms > self.now_ms() {
            return Err(format!("{name} moves during its hold"));
        }

        // Each absence and each return may be seen a round too long.
        let slack = 4 * STEPS_PER_ROUND * STEP;
        let (absent_for, absent_at) = self.checks.absences.get(&node).copied().unwrap_or_default();
        let awake_since = self.checks.awake_since.get(&node).copied().unwrap_or(now);

        // The probation is short if another node of the zone is dead.
        let topology = &known.topology;
        let zone = topology.node(node).map(|it| &it.zone);
        let mut others = topology
            .nodes()
            .filter(|it| Some(&it.zone) == zone && it.id != node);
        let is_dead = |it: &NodeId| {
            self.checks
                .absences
                .get(it)
                .is_some_and(|(_, at)| at + slack >= now)
        };
        let returns = if others.any(|it| is_dead(&it.id)) {
            1
        } else {
            record.times_out
        };
        let probation = OUT_AFTER / 10 * 10_u64.pow(returns.saturating_sub(1));

        match step {
            Step::PutOut(_) if absent_for + slack < OUT_AFTER || absent_at + slack < now => Err(
                format!("{name} goes out after only {absent_for} µs of absence"),
            ),
            Step::TakeIn(_) if now - awake_since + slack < probation => {
                Err(format!("{name} comes in before its probation has ended"))
            }
            Step::Exchange(returned, dead) => {
                self.check_step(known, Step::TakeIn(returned))?;
                self.check_step(known, Step::PutOut(dead))
            }
            Step::AbortGrowth(_) | Step::PutOut(_) | Step::TakeIn(_) => Ok(()),
        }
    }

    /// Whoever has made a revision, its nodes that are out must not cost replicas or zones.
    pub(super) fn check_revision(&mut self, before: &Known, known: &Known) -> SimResult {
        let Known {
            revision, topology, ..
        } = known;
        let entries = revision.history.iter();
        for entry in entries.filter(|it| it.epoch > before.revision.epoch) {
            let what = entry.changes.join(", ");
            let event = match what.split(' ').next() {
                _ if entry.by != HEALING_AUTHOR => "changes by the operator",
                Some("put") => "nodes put out",
                _ => "nodes taken in",
            };
            self.note(event, &what);
        }

        let file = Topology::parse("topology", &revision.text).map_err(|it| it.to_string())?;
        let file = file.at_version(revision.cluster_version);
        let whole = layout(&file, 0, revision.cluster_version, known.layout.me);
        let spread = |nodes: &[NodeId]| {
            let place =
                |it: &NodeId| Some((topology.region_of(*it)?.id, &topology.node(*it)?.zone));
            (
                nodes.len(),
                BTreeSet::from_iter(nodes.iter().map(place)).len(),
            )
        };

        for (id, keyspace) in &whole.keyspaces {
            for (index, regions) in &keyspace.replicas {
                for (region, wanted) in regions {
                    let partition = sterna_core::PartitionId {
                        keyspace: *id,
                        index: *index,
                    };
                    let placed = known.layout.replicas(partition, *region);
                    if spread(placed) != spread(wanted)
                        || placed.iter().any(|it| topology.out.contains(it))
                    {
                        return Err(format!(
                            "{partition} has lost replicas or zones in change {}",
                            revision.epoch
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// What the cluster has yet to do about the nodes that stay dead.
    pub(super) fn unhealed(&self) -> Option<String> {
        let awake = self.awake();
        let testimonies = self.survey(*awake.first()?);
        let census = self.newest.census(&testimonies);

        for node in self.newest.topology.nodes() {
            let plan = census.plan(node, self.now_ms());
            let is_final = matches!(
                plan,
                None | Some(Err(Obstacle::NoSubstitute
                    | Obstacle::Off
                    | Obstacle::Joining
                    | Obstacle::StillDown
                    | Obstacle::Probation(_)
                    | Obstacle::NoSpare(_)
                    // Nodes that are being added, and do not run, can be half of a region. A new keyspace may wait for them, too.
                    | Obstacle::NoNeighbours))
            );
            let is_unfounded = |id: &GroupId| !self.checks.groups.contains_key(id);
            if !is_final
                && !matches!(plan, Some(Err(Obstacle::NoMajority(id))) if is_unfounded(&id))
            {
                return Some(format!("{} is not dealt with: {plan:?}", node.name));
            }
        }

        let groups = census.groups().iter();
        let mut possible = groups.filter(|(id, group)| {
            self.checks.groups.contains_key(id) && group.wanted.iter().all(|it| awake.contains(it))
        });
        let (id, group) = possible.find(|(_, it)| it.lacks_replica())?;
        Some(format!("{id:?} lacks a replica: {group:?}"))
    }

    /// With all nodes up, none stays out, and each group has exactly the replicas that the topology file gives it.
    pub(super) fn unfinished_work(&self) -> Option<String> {
        let Known {
            revision, layout, ..
        } = &*self.newest;
        if let Some(name) = revision
            .out_names()
            .find(|it| layout.nodes.contains_key(&NodeId::of(it)))
        {
            return Some(format!("{name} stays out"));
        }
        if !revision.unfinished.is_empty() {
            return Some(format!("change {} is not complete", revision.epoch));
        }

        let led = self.led_groups();
        for (id, group) in self.newest.census(&BTreeMap::new()).groups() {
            let voters = led
                .get(id)
                .into_iter()
                .flat_map(|it| it.voters.iter().flatten());
            let mut working = Vec::from_iter(voters.map(|it| it.is_working.then_some(it.node)));
            let mut wanted = Vec::from_iter(group.wanted.iter().copied().map(Some));

            working.sort_unstable();
            wanted.sort_unstable();
            if working != wanted {
                return Some(format!("{id:?} has {working:?} instead of {wanted:?}"));
            }
        }
        None
    }
}
