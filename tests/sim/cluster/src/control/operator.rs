//! What the operator of a seed does: changes, holds, growths, purges, the removal of a region, and cancels in each stage.

use fastrand::Rng;
use sterna_control::{Cluster, Current, change_metadata};
use sterna_core::{Duration, Feature, NodeId, RegionId};
use sterna_placement::{MetadataChange, Revision};
use sterna_test_support::history::SimResult;

use super::topology_file::File;
use super::{World, stored_for};
use crate::machine::Machine;

/// A keyspace grows up to so many partitions.
const PARTITIONS_MAX: u16 = 4;

/// A stage in which a job can be cancelled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Moving,
    Copying,
    Switching,
    PurgingState,
    PurgingLogs,
    PurgingFiles,
}

pub(super) struct Operator {
    pub(super) file: File,
    /// The operator cancels the next job that reaches this stage.
    ambush: Option<Stage>,
    /// The region that is removed during the night.
    pub(super) doomed: Option<RegionId>,
    /// Its number in the file, until it is removed there.
    doomed_number: Option<usize>,
    /// Whether the removal is forced.
    forces: bool,
    /// Until the forced change has succeeded, the nodes that die just after it, and so leave a region that is stuck.
    late_victims: Option<Vec<NodeId>>,
    /// Whether the region has made a change of its own during the forced one, so that the operator has stopped it.
    has_stopped_region: bool,
}

impl Stage {
    const ALL: [Self; 6] = [
        Self::Moving,
        Self::Copying,
        Self::Switching,
        Self::PurgingState,
        Self::PurgingLogs,
        Self::PurgingFiles,
    ];
}

impl Operator {
    /// A careful one never has a reason to use force.
    pub(super) fn draw(rng: &mut Rng, is_careful: bool) -> Self {
        let file = File::draw(rng);
        let doomed_number = file.dispensable_region(rng);
        let doomed_number = doomed_number.filter(|_| !is_careful || rng.u8(..6) == 0);

        Self {
            file,
            ambush: rng.choice(Stage::ALL),
            doomed: doomed_number.map(|it| RegionId::of(&format!("r{it}"))),
            doomed_number,
            forces: !is_careful,
            late_victims: None,
            has_stopped_region: false,
        }
    }

    pub(super) fn go_to_bed(&mut self) {
        self.ambush = None;
        self.late_victims = None;
    }
}

impl World {
    /// Now and then, types a command at some node.
    pub(super) fn operate(&mut self) -> SimResult {
        let Some(at) = self.any_awake() else {
            return Ok(());
        };
        if self.operator.late_victims.is_some() {
            let (epoch, text) = (self.newest.revision.epoch, self.operator.file.text());
            self.force(at, MetadataChange::Topology { epoch, text });
        }

        let nodes = self.simulation.nodes();
        let rng = &mut self.simulation.rng;
        let (Some(node), time) = (rng.choice(nodes), Duration::from_secs(rng.u64(1..30))) else {
            return Ok(());
        };

        match rng.u8(..60) {
            // If a home is given up, its last changes are lost, and the simulator would have set up their machines for nothing.
            0 | 1 if self.operator.doomed.is_none() => {
                if let Some(what) = self.operator.file.edit(rng) {
                    self.apply(at, what, self.operator.file.text());
                }
            }
            0..=4 if self.operator.doomed_number.is_some() => self.remove_region()?,
            2..=4 => self.change(at, "holds", MetadataChange::Hold(self.name(node), time)),
            5 => self.change(at, "releases", MetadataChange::Release(self.name(node))),
            6..=10 => self.grow(at),
            11..=13 => self.request_purge(at),
            14 => self.operator.ambush = rng.choice(Stage::ALL),
            _ => {}
        }
        Ok(())
    }

    /// Makes a change at a node. `event` is counted if it succeeds.
    fn change(&mut self, at: NodeId, event: &'static str, change: MetadataChange) {
        let work = async |cluster: &dyn Cluster| {
            change_metadata(cluster, change, "ada".to_owned(), false).await
        };

        self.spawn(at, work, move |world, changed| {
            match changed {
                Ok(_) => world.note(event, ""),
                Err(error) => world.note("refused changes", &format!("{event}: {error}")),
            }
            Ok(())
        });
    }

    fn apply(&mut self, at: NodeId, event: &'static str, text: String) {
        let epoch = self.newest.revision.epoch;
        self.change(at, event, MetadataChange::Topology { epoch, text });
    }

    fn grow(&mut self, at: NodeId) {
        let topology = &self.newest.topology;
        let Some(keyspace) = topology.keyspace_named("growing") else {
            return;
        };

        let partitions = 2 * keyspace.partition_count(topology.partitions);
        if partitions <= PARTITIONS_MAX {
            let grow = MetadataChange::Grow(keyspace.name.clone(), partitions);
            self.change(at, "growths", grow);
        }
    }

    /// Removes the doomed region. Before a forced change, it loses all its nodes for good, or most of them, or none.
    fn remove_region(&mut self) -> SimResult {
        let Some((number, region)) = self.operator.doomed_number.take().zip(self.operator.doomed)
        else {
            return Ok(());
        };
        self.operator.file.remove_region(number);

        let (own, others): (Vec<_>, Vec<_>) = self
            .simulation
            .nodes()
            .into_iter()
            .partition(|it| self.simulation.region_of(*it) == region);
        let Some(at) = self.simulation.rng.choice(others) else {
            return Ok(());
        };

        let text = self.operator.file.text();
        if !self.operator.forces {
            self.apply(at, "removed regions", text);
            return Ok(());
        }

        let rng = &mut self.simulation.rng;
        let (survivors, die_late) = rng
            .choice([
                (0, false),
                (1, false),
                (1, true),
                (1, true),
                (own.len(), false),
            ])
            .unwrap_or_default();
        let victims = Vec::from_iter(own.into_iter().skip(survivors));

        if die_late {
            self.operator.late_victims = Some(victims);
            return Ok(());
        }
        self.operator.late_victims = Some(Vec::new());
        victims
            .into_iter()
            .try_for_each(|it| self.kill_for_good(it))
    }

    /// A home that runs may make a change of its own at the moment of its forced removal. Its nodes then refuse all connections to the
    /// others, and `sterna status` says to stop them.
    pub(super) fn stop_diverged_region(&mut self) -> SimResult {
        let mut nodes = self.awake();
        nodes.retain(|it| Some(self.simulation.region_of(*it)) == self.operator.doomed);

        let mut revisions = nodes.iter().filter_map(|it| self.stored.get(it));
        if !revisions.any(|it| it.revision.has_diverged_from(&self.newest.revision)) {
            return Ok(());
        }

        self.note("diverged regions", "");
        self.operator.has_stopped_region = true;
        nodes.into_iter().try_for_each(|it| self.kill_for_good(it))
    }

    /// The manual says to repeat the command for a region that has diverged. And below cluster version 12, a node forgets a forced
    /// removal when it restarts.
    pub(super) fn repeat_forced_removal(&mut self) {
        let Current {
            revision, topology, ..
        } = &self.newest;
        let may_be_forgotten = !Feature::StoredRemovals.is_in(revision.cluster_version);
        let is_due = self.operator.forces
            && self.operator.doomed.is_some()
            && !topology.leaving.is_empty()
            && (may_be_forgotten || self.operator.has_stopped_region);

        let finish = MetadataChange::Finish {
            epoch: revision.epoch,
        };

        if is_due && let Some(at) = self.any_awake() {
            self.force(at, finish);
        }
    }

    /// Types a forced change. It is refused while another region does not answer.
    fn force(&mut self, at: NodeId, change: MetadataChange) {
        if Some(self.simulation.region_of(at)) == self.operator.doomed {
            return;
        }

        let work = async move |cluster: &dyn Cluster| {
            change_metadata(cluster, change, "ada".to_owned(), true).await
        };

        self.spawn(at, work, |world, changed| {
            if let Err(error) = changed {
                world.note("refused changes", &format!("by force: {error}"));
                return Ok(());
            }

            world.note("forced changes", "");
            let mut victims = world.operator.late_victims.take().into_iter().flatten();
            victims.try_for_each(|it| world.kill_for_good(it))
        });
    }

    /// A job has reached a stage.
    pub(super) fn on_stage(&mut self, stage: Stage) {
        if self.operator.ambush.take_if(|it| *it == stage).is_none() {
            return;
        }
        let Some(at) = self.any_awake() else {
            return;
        };

        let revision = &self.newest.revision;
        let began = revision.growth.as_ref().map_or(0, |it| it.began);
        let abort = MetadataChange::AbortGrowth(began, "on request".to_owned());

        match stage {
            Stage::Moving => {
                // A drop could be undone for an hour, but the simulated nodes delete its data much sooner.
                let keyspaces = |text: &str| text.matches("[[keyspace]]").count();
                let drops_none = |it: &&String| keyspaces(it) == keyspaces(&revision.text);

                if let Some(before) = revision.unfinished.first().filter(drops_none) {
                    self.apply(at, "cancelled changes", before.clone());
                }
            }
            Stage::Copying => self.change(at, "growths cancelled in the copy", abort),
            Stage::Switching => self.change(at, "growths cancelled in the switch", abort),
            Stage::PurgingState => self.cancel_purges(at, "purges cancelled in stage 1"),
            Stage::PurgingLogs => self.cancel_purges(at, "purges cancelled in stage 2"),
            Stage::PurgingFiles => self.cancel_purges(at, "purges cancelled in stage 3"),
        }
    }

    /// Shortens the wait for a node that is out.
    pub(super) fn release_a_node(&mut self) {
        let out = Vec::from_iter(self.newest.revision.out_names().map(str::to_owned));

        if let Some((name, at)) = self.simulation.rng.choice(out).zip(self.any_awake()) {
            self.change(at, "releases", MetadataChange::Release(name));
        }
    }

    /// A revision has taken effect. Sets up the machines that it adds, and takes those away that it has removed.
    pub(super) fn on_newest(&mut self, known: &Current) -> SimResult {
        let before = std::mem::replace(&mut self.newest, known.clone());
        self.check_revision(&before, known)?;

        for (&node, &region) in &known.layout.nodes {
            if !self.stored.contains_key(&node) {
                let machine = Machine::new(node, region, &known.layout, &mut self.simulation.rng);
                self.simulation.machines.insert(node, machine);
                self.stored.insert(node, stored_for(node, known));
                self.start_later(node);
            }
        }

        for node in self.simulation.nodes() {
            if known.topology.node(node).is_none() {
                self.kill_for_good(node)?;
                self.simulation.machines.remove(&node);
                self.stored.remove(&node);
                self.note("nodes that have left", &self.name(node));
            }
        }

        if let Some(stage) = stage_of(&known.revision) {
            self.on_stage(stage);
        }
        Ok(())
    }
}

fn stage_of(revision: &Revision) -> Option<Stage> {
    match &revision.growth {
        Some(growth) if growth.is_closed => Some(Stage::Switching),
        Some(_) => Some(Stage::Copying),
        None => (!revision.unfinished.is_empty()).then_some(Stage::Moving),
    }
}
