//! What must hold all night, and in the morning. The checks use what the simulator knows, and not what the nodes testify.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use sterna_control::{Cluster, Current, Job, Wait, testimony};
use sterna_core::node::{GroupView, METADATA};
use sterna_core::{NodeId, RegionId, Request, WriteOp};
use sterna_placement::healing::{Census, GroupId, HEALING_AUTHOR, Obstacle, Testimony};
use sterna_placement::{METADATA_KEY, Revision, Topology, layout};
use sterna_test_support::history::SimResult;

use super::{OUT_AFTER, World};
use crate::simulation::SECOND;

/// The nodes need so long to notice a failure.
const NOTICED_AFTER: u64 = 3 * SECOND / 2;
/// Each absence and each return may be seen so much too long.
const SLACK: u64 = 2 * SECOND;
/// A step of self-healing follows one of so many surveys of its node. The later ones are those of stop hooks.
const SURVEYS_KEPT: usize = 8;

pub(super) struct Checks {
    /// By epoch, the revisions that any node has used.
    history: BTreeMap<u64, Arc<Revision>>,
    /// The voters that each group's leader last had, and whether a majority of them was awake.
    groups: BTreeMap<GroupId, (GroupView, bool)>,
    attendance: Attendance,
    /// For each node, what was true at its last surveys.
    surveys: BTreeMap<NodeId, VecDeque<Attendance>>,
}

/// Which nodes were there, until some time.
#[derive(Clone, Default)]
struct Attendance {
    at: u64,
    /// For how long each node was down while most of its region ran, and when it last was.
    absences: BTreeMap<NodeId, (u64, u64)>,
    /// Since when each node has been awake.
    awake_since: BTreeMap<NodeId, u64>,
}

impl Checks {
    pub(super) fn new(first: &Arc<Revision>) -> Self {
        Self {
            history: BTreeMap::from([(0, Arc::clone(first))]),
            groups: BTreeMap::new(),
            attendance: Attendance::default(),
            surveys: BTreeMap::new(),
        }
    }

    /// All revisions that nodes use must be on one line. Only a forced change may leave those behind that a lost home has made.
    pub(super) fn on_adopted(&mut self, revision: &Arc<Revision>) -> SimResult {
        let epoch = revision.epoch;
        if self.history.get(&epoch) == Some(revision) {
            return Ok(());
        }

        let is_forced = |it: &Revision| it.epoch >= Revision::FORCED_EPOCHS;
        let mut others = self.history.values();
        if others.any(|it| is_forced(it) == is_forced(revision) && it.has_diverged_from(revision)) {
            return Err(format!(
                "the histories of the topology diverge at change {epoch}"
            ));
        }
        self.history.insert(epoch, Arc::clone(revision));
        Ok(())
    }

    pub(super) fn on_survey(&mut self, asker: NodeId) {
        let surveys = self.surveys.entry(asker).or_default();
        if surveys.back().is_some_and(|it| it.at == self.attendance.at) {
            return;
        }

        surveys.push_back(self.attendance.clone());
        if surveys.len() > SURVEYS_KEPT {
            surveys.pop_front();
        }
    }

    pub(super) fn forget_groups(&mut self) {
        self.groups.clear();
    }
}

impl Attendance {
    fn count(&mut self, now: u64, awake: &BTreeSet<NodeId>, topology: &Topology) {
        self.awake_since.retain(|node, _| awake.contains(node));
        for node in awake {
            self.awake_since.entry(*node).or_insert(now);
        }

        let passed = now - std::mem::replace(&mut self.at, now);
        for region in &topology.regions {
            let is_dead = region.nodes.iter().all(|it| !awake.contains(&it.id));
            for node in region.nodes.iter().filter(|it| !awake.contains(&it.id)) {
                let (total, last) = self.absences.entry(node.id).or_default();
                *total = if is_dead { 0 } else { *total + passed };
                *last = now;
            }
        }
    }

    fn is_dead(&self, node: NodeId) -> bool {
        let absence = self.absences.get(&node);
        absence.is_some_and(|(_, at)| at + SLACK >= self.at)
    }

    /// A node goes out only after it was down for the whole wait.
    fn may_put_out(&self, node: NodeId) -> bool {
        let absence = self.absences.get(&node);
        self.is_dead(node) && absence.is_some_and(|(total, _)| total + SLACK >= OUT_AFTER)
    }

    /// It comes in only after its probation, which is short if another node of its zone is dead.
    fn may_take_in(&self, node: NodeId, times_out: u32, topology: &Topology) -> bool {
        let zone = topology.node(node).map(|it| &it.zone);
        let mut others = topology
            .nodes()
            .filter(|it| Some(&it.zone) == zone && it.id != node);
        let returns = if others.any(|it| self.is_dead(it.id)) {
            1
        } else {
            times_out
        };

        let probation = OUT_AFTER / 10 * 10_u64.pow(returns.saturating_sub(1));
        let awake_since = self.awake_since.get(&node).copied().unwrap_or(self.at);
        self.at - awake_since + SLACK >= probation
    }
}

impl World {
    /// Only a failure may cost a group its majority, and in a careful seed not even that.
    pub(super) fn check_majorities(&mut self) -> SimResult {
        let awake = self.awake();
        let (now, topology) = (self.simulation.now, &self.newest.topology);
        self.checks.attendance.count(now, &awake, topology);

        for (id, group) in self.led_groups() {
            let had_majority = self.checks.groups.get(&id).is_some_and(|(_, it)| *it);
            self.checks.groups.insert(id, (group, had_majority));
        }

        let layout = &self.newest.layout;
        let exists =
            |(region, partition): &GroupId| !layout.replicas(*partition, *region).is_empty();
        self.checks.groups.retain(|id, _| exists(id));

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
        for node in self.awake() {
            let view = self.server(node).map(|it| it.view()).unwrap_or_default();
            for (partition, group) in &view.groups {
                let region = if self.newest.layout.is_strong(partition.keyspace) {
                    RegionId::ALL
                } else {
                    self.simulation.region_of(node)
                };

                let known = groups.get(&(region, *partition));
                if known.is_none_or(|it| it.spare() < group.spare()) {
                    groups.insert((region, *partition), group.clone());
                }
            }
        }
        groups
    }

    /// Checks a step of self-healing when a node tries to store it.
    pub(super) fn check_request(&self, at: NodeId, request: &Request) -> SimResult {
        let write = request.operation.write();
        let write = write.filter(|it| request.keyspace == METADATA && it.key == METADATA_KEY);
        let Some(WriteOp::Put { value, .. }) = write.map(|it| &it.op) else {
            return Ok(());
        };

        let next = Revision::parse(value).map_err(|it| it.to_string())?;
        let Some(entry) = next.history.last().filter(|it| it.by == HEALING_AUTHOR) else {
            return Ok(());
        };

        let surveys = self.checks.surveys.get(&at).into_iter().flatten();
        let topology = next.topology().map_err(|it| it.to_string())?;
        for line in &entry.changes {
            let words = Vec::from_iter(line.split(' '));
            let [verb @ ("put" | "take"), "node", name, ..] = words[..] else {
                continue;
            };

            let (node, record) = (NodeId::of(name), next.record(name));
            let is_due = |known: &Attendance| match verb {
                "put" => known.may_put_out(node),
                _ => known.may_take_in(node, record.times_out, &topology),
            };
            if record.held_until_ms > self.now_ms() {
                return Err(format!("`{line}` comes during a hold"));
            }
            if !surveys.clone().any(is_due) {
                return Err(format!("`{line}` comes too early"));
            }
        }
        Ok(())
    }

    /// Whoever has made a revision, its nodes that are out must not cost replicas or zones.
    pub(super) fn check_revision(&mut self, before: &Current, known: &Current) -> SimResult {
        let Current {
            revision, topology, ..
        } = known;

        // The entry of a forced change may have the epoch of one that the lost home has made.
        let entries = revision.history.iter();
        for entry in entries.filter(|it| !before.revision.history.contains(it)) {
            for line in &entry.changes {
                self.note(event_of(line, &entry.by), line);

                if let Some(region) = self.operator.doomed.filter(|_| line.starts_with("give up")) {
                    self.clients.forget_writes_of(region);

                    // A survivor founds a group anew if all its replicas were given up.
                    self.simulation.states.retain(|(of, ..), _| *of != region);
                }
            }
        }
        if revision.home != before.revision.home {
            self.note("changes of the home", &revision.home);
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
        if !self.faults.is_careful {
            return None;
        }

        let awake = self.awake();
        let testimonies = self.testimonies();
        let census = self.census(&testimonies);

        for node in self.newest.topology.nodes() {
            let plan = census.plan(node, self.now_ms());
            let is_final = matches!(
                plan,
                None | Some(Err(Obstacle::NoSubstitute
                    | Obstacle::Off
                    | Obstacle::Growth
                    | Obstacle::Joining
                    | Obstacle::StillDown
                    | Obstacle::Probation(_)
                    | Obstacle::NoSpare(_)
                    // Nodes that are being added, and do not run, can be half of a region. A new keyspace may wait for them, too.
                    | Obstacle::NoNeighbours))
            );
            let is_far_off = matches!(plan, Some(Err(Obstacle::NotDue(left))) if left.as_secs() > OUT_AFTER / SECOND);
            let is_unfounded = |id: &GroupId| !self.checks.groups.contains_key(id);
            if !is_final
                && !is_far_off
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

    /// A job that has not ended, and names no node or region that really is away.
    pub(super) fn unexplained_job(&self) -> Option<String> {
        let awake = self.awake();
        let revision = &self.newest.revision;

        // Without a majority at home there is no controller, and `sterna status` says so.
        let has_lost_majority = |region: RegionId, only_topology: bool| {
            let mut groups = self.checks.groups.iter();
            groups.any(|((of, partition), (_, has_majority))| {
                *of == region && !has_majority && (!only_topology || partition.keyspace == METADATA)
            })
        };
        if has_lost_majority(revision.home(), true) {
            return None;
        }

        // The groups of a new keyspace do not begin while nodes of their region are away, which might have had them.
        let no_testimonies = BTreeMap::new();
        let census = self.census(&no_testimonies);
        let awaits_founders = |region: RegionId| {
            let is_unfounded =
                |id: &GroupId| id.0 == region && !self.checks.groups.contains_key(id);
            let mut nodes = self.newest.layout.nodes.iter();

            census.groups().keys().any(is_unfounded)
                && nodes.any(|(node, of)| *of == region && !awake.contains(node))
        };

        let is_away = |wait: &Wait| match wait {
            Wait::Node(node, _) => !awake.contains(node),
            Wait::Region(region, _) => {
                has_lost_majority(*region, false) || awaits_founders(*region)
            }
            Wait::Job(..) => false,
        };
        self.unfinished_jobs().into_iter().find_map(|job| {
            let servers = awake.iter().filter_map(|it| self.server(*it).ok());
            let waits = Vec::from_iter(servers.flat_map(|it| it.state().waits_of(job)));
            (!waits.iter().any(is_away)).then(|| format!("the {job} waits for {waits:?}"))
        })
    }

    fn unfinished_jobs(&self) -> Vec<Job> {
        let revision = &self.newest.revision;
        let jobs = [
            (Job::Change, !revision.unfinished.is_empty()),
            (Job::Growth, revision.growth.is_some()),
            (Job::Purge, self.purges.status.running.is_some()),
        ];

        let unfinished = jobs.into_iter().filter(|(_, is_unfinished)| *is_unfinished);
        unfinished.map(|(job, _)| job).collect()
    }

    fn testimonies(&self) -> BTreeMap<NodeId, Testimony> {
        let servers = self.awake().into_iter();
        let servers = servers.filter_map(|it| self.server(it).ok());
        servers.map(|it| (it.me(), testimony(&*it))).collect()
    }

    fn census<'a>(&'a self, testimonies: &'a BTreeMap<NodeId, Testimony>) -> Census<'a> {
        let Current {
            revision,
            topology,
            layout,
        } = &self.newest;

        let testimonies = testimonies.iter().map(|(node, it)| (*node, it));
        Census::new(
            Arc::clone(revision),
            topology,
            layout,
            testimonies.collect(),
        )
    }

    /// With all nodes up, all jobs end, no node stays out, and each group has exactly the replicas that the topology file gives it.
    pub(super) fn unfinished_work(&self) -> Option<String> {
        let Current {
            revision, layout, ..
        } = &self.newest;
        if let Some(name) = revision
            .out_names()
            .find(|it| layout.nodes.contains_key(&NodeId::of(it)))
        {
            return Some(format!("{name} stays out"));
        }
        if let Some(job) = self.unfinished_jobs().first() {
            return Some(
                self.unexplained_job()
                    .unwrap_or(format!("the {job} does not end")),
            );
        }
        if let Some(key) = self.clients.erasures.keys().next() {
            return Some(format!("the erasure of {key:?} does not end"));
        }

        let led = self.led_groups();
        for (id, group) in self.census(&BTreeMap::new()).groups() {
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

/// What to count for a line of the history.
fn event_of(line: &str, by: &str) -> &'static str {
    let is_healing = by == HEALING_AUTHOR;

    match line.split(' ').next() {
        Some("put") => "nodes put out",
        Some("take") if is_healing => "nodes taken in",
        Some("abort") if is_healing => "growths aborted for self-healing",
        Some("grow") => "switches",
        Some("give") if line.contains("running") => "stuck regions given up",
        _ => "other lines of the history",
    }
}
