//! `--control`: a night in which nodes die and return, links are cut and disks fill, while all jobs of the controller have work.
//!
//! The nodes, their memberships and the package `control` are the real code. The simulator only carries their messages.

mod checks;
mod clients;
mod faults;
mod files;
mod hosts;
mod mutants;
mod operator;
mod purges;
mod server;
#[cfg(test)]
mod tests;
mod topology_file;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fastrand::Rng;
use sterna_control::Current;
use sterna_core::replicate::Settings;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, Duration, NodeId, Time};
use sterna_placement::Revision;
use sterna_test_support::history::SimResult;

use crate::founding::Counts;
use crate::links::Shape;
use crate::simulation::{BEGIN, MILLISECOND, SECOND, Simulation};
use checks::Checks;
use clients::Clients;
use faults::Faults;
use hosts::{Host, Questions};
use operator::Operator;
use purges::Purges;

pub(crate) use mutants::MUTANTS;

/// Replies and answers are passed on this often.
const STEP: u64 = 25 * MILLISECOND;
/// After so many steps, clients write, and servers look at their nodes.
const STEPS_PER_ROUND: u64 = 10;
/// `out_after_s` of each cluster.
const OUT_AFTER: u64 = 10 * SECOND;
const NIGHT: u64 = 45 * SECOND;
/// A purge waits until the replicas that a growth has replaced are deleted.
const DELETE_AFTER: Duration = Duration::from_secs(5);

struct World {
    simulation: Simulation,
    hosts: BTreeMap<NodeId, Host>,
    /// The revision on the disk of each node.
    stored: BTreeMap<NodeId, Current>,
    /// The latest revision that any node uses.
    newest: Current,
    questions: Questions,
    last_request: u64,
    steps: u64,
    operator: Operator,
    faults: Faults,
    clients: Clients,
    purges: Purges,
    checks: Checks,
}

/// Runs one seed, and adds what has happened to `counts`.
pub(crate) fn run_seed(seed: u64, is_traced: bool, counts: &mut Counts) -> SimResult {
    let mut world = World::new(Rng::with_seed(seed), is_traced)?;
    let result = world.run_night();

    for (what, count) in &world.simulation.counts {
        *counts.entry(what).or_default() += count;
    }
    result.map_err(|why| format!("at {} ms: {why}", world.time().0 / MILLISECOND))
}

/// A revision, as a node stores it.
fn stored_for(node: NodeId, known: &Current) -> Current {
    Current {
        layout: Arc::new(known.revision.layout(&known.topology, node)),
        ..known.clone()
    }
}

impl World {
    fn new(mut rng: Rng, is_traced: bool) -> SimResult<Self> {
        let faults = Faults::draw(&mut rng);
        let operator = Operator::draw(&mut rng, faults.is_careful);
        let cluster_version = if rng.u8(..8) == 0 {
            CLUSTER_VERSION_MIN
        } else {
            CLUSTER_VERSION
        };

        let revision = Revision::first("topology", &operator.file.text());
        let revision = revision.map_err(|it| it.to_string())?;
        let revision = revision.with_version(cluster_version);
        let topology = revision.topology().map_err(|it| it.to_string())?;
        let any = topology.nodes().next().ok_or("there is no node")?.id;
        let first = Current {
            layout: Arc::new(revision.layout(&topology, any)),
            revision: Arc::new(revision),
            topology: Arc::new(topology),
        };

        let layout = (*first.layout).clone();
        let mut simulation = Simulation::scripted(layout, Settings::default(), rng);
        simulation.is_traced = is_traced;
        simulation.delete_after = DELETE_AFTER;
        for (one, other) in simulation.region_pairs() {
            let shape = Shape {
                bytes_per_second: 10 << 20,
                delay: simulation.rng.u64(MILLISECOND..100 * MILLISECOND),
            };
            simulation.links.set_shape(one, other, shape);
        }

        let nodes = simulation.nodes().into_iter();
        Ok(Self {
            stored: nodes.map(|it| (it, stored_for(it, &first))).collect(),
            simulation,
            hosts: BTreeMap::new(),
            checks: Checks::new(&first.revision),
            newest: first,
            questions: Questions::default(),
            last_request: 0,
            steps: 0,
            operator,
            faults,
            clients: Clients::default(),
            purges: Purges::default(),
        })
    }

    fn run_night(&mut self) -> SimResult {
        self.run_until("the start", 10 * SECOND, |it| it.unfinished_work())?;
        let old_home = self.copy_home_disks();

        self.clients.are_writing = true;
        self.faults.garbles_questions = true;
        while self.time().0 < NIGHT {
            self.inject_fault()?;
            self.operate()?;
            self.run(SECOND)?;
        }

        self.operator.go_to_bed();
        self.keep_only_the_dead();
        self.run_until("with the dead", 8 * OUT_AFTER, |it| {
            it.unhealed().or_else(|| it.unexplained_job())
        })?;

        self.clients.are_writing = false;
        self.start_all();
        self.run_until("with all nodes", 12 * OUT_AFTER, |it| {
            it.release_a_node();
            it.repeat_forced_removal();
            it.unfinished_work()
        })?;
        self.purge_all_nodes()?;
        self.read_back()?;
        self.simulation.audit()?;

        if self.simulation.rng.u8(..4) == 0 && self.operator.doomed.is_none() {
            self.restart_home_on(old_home)?;
        }
        Ok(())
    }

    /// Runs until `problem` finds none.
    fn run_until(
        &mut self,
        phase: &str,
        patience: u64,
        mut problem: impl FnMut(&mut Self) -> Option<String>,
    ) -> SimResult {
        let until = self.simulation.now + patience;
        loop {
            self.run(SECOND)?;
            match problem(self) {
                None => return Ok(()),
                Some(why) if self.simulation.now >= until => return Err(format!("{phase}: {why}")),
                Some(_) => {}
            }
        }
    }

    fn run(&mut self, time: u64) -> SimResult {
        for _ in 0..time / STEP {
            self.steps += 1;
            self.simulation.run(STEP)?;

            if self.steps.is_multiple_of(STEPS_PER_ROUND) {
                self.run_round()?;
            }
            self.run_hosts()?;
        }
        Ok(())
    }

    fn run_round(&mut self) -> SimResult {
        self.return_nodes();
        for node in self.simulation.nodes() {
            if self.simulation.is_awake(node) && !self.hosts.contains_key(&node) {
                self.start_host(node)?;
            }
        }

        for node in self.awake() {
            self.inform(node)?;
            self.measure_disk(node)?;
            self.replace_files(node)?;
        }

        self.write();
        if self.steps.is_multiple_of(4 * STEPS_PER_ROUND) {
            self.continue_erasures();
            self.ask_for_purges();
            self.stop_diverged_region()?;
        }
        self.check_majorities()
    }

    fn time(&self) -> Time {
        Time(self.simulation.now - BEGIN)
    }

    fn now_ms(&self) -> u64 {
        self.simulation.now / MILLISECOND
    }

    /// The nodes that run, and are not frozen.
    fn awake(&self) -> BTreeSet<NodeId> {
        let nodes = self.hosts.keys().copied();
        nodes.filter(|it| self.simulation.is_awake(*it)).collect()
    }

    fn any_awake(&mut self) -> Option<NodeId> {
        let awake = Vec::from_iter(self.awake());
        self.simulation.rng.choice(awake)
    }

    fn name(&self, node: NodeId) -> String {
        let known = self.newest.topology.node(node);
        known.map_or_else(|| format!("{node:?}"), |it| it.name.clone())
    }

    /// Counts an event, and prints it with `--trace`.
    fn note(&mut self, event: &'static str, detail: &str) {
        self.simulation.count(event);
        self.simulation.trace(|| format!("* {event}: {detail}"));
    }
}
