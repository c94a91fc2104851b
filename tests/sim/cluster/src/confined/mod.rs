//! `--confined`: clients of all four regions use one keyspace, while links are cut, nodes crash, and an operator changes its regions and
//! turns its confinement on and off. The real placement makes the layouts, and nodes learn of each one late.
//!
//! - No node sends a name or a value to a node that its topology has outside.
//! - Every change completes, so a region that leaves can hand over.
//! - In the end, a node outside refuses requests. Across a cut, writes and published messages take the relay that is inside.

mod leaks;
mod mutants;
mod subscribers;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::evaluation::{Access, CommandBatch, Statement, Task};
use sterna_core::node::{Input, RequestId};
use sterna_core::replicate::Settings;
use sterna_core::{
    Consistency, Duration, KeyspaceId, NodeId, Operation, Outcome, ReadWhat, Refusal, RegionId,
    Request, Write, WriteOp,
};
use sterna_placement::{ChangeEntry, Revision, Topology};
use sterna_test_support::history::SimResult;

use crate::founding::Counts;
use crate::links::{LinkState, Shape};
use crate::simulation::{MILLISECOND, SECOND, Simulation};
use leaks::MARKER;
use subscribers::Subscribers;

pub(crate) use leaks::LeakCheck;
pub(crate) use mutants::MUTANTS;

const REGIONS: [&str; 4] = ["a", "b", "c", "d"];
/// How many random actions a run has.
const ACTIONS: usize = 16;
/// Clients and gateways go on this often.
const STEP: u64 = 50 * MILLISECOND;
/// How long the cluster may take for anything, once it has no more faults.
const PATIENCE: u64 = 90 * SECOND;
/// Random clients use so many keys.
const KEYS: u32 = 20;

/// The topology file.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct File {
    nodes_per_region: u32,
    is_redis: bool,
    is_strong: bool,
    is_confined: bool,
    regions: Vec<&'static str>,
}

struct Run {
    simulation: Simulation,
    subscribers: Subscribers,
    keyspace: KeyspaceId,
    file: File,
    revision: Revision,
    /// The regions that the keyspace has had since the last complete change.
    holding: BTreeSet<RegionId>,
    cuts: BTreeSet<(RegionId, RegionId)>,
    last_request: u64,
    outcomes: BTreeMap<RequestId, Outcome>,
}

/// Runs one seed, and adds up how often each kind of event happened.
pub(crate) fn run_seed(seed: u64, is_traced: bool, counts: &mut Counts) -> SimResult {
    let mut run = Run::start(Rng::with_seed(seed))?;
    run.simulation.is_traced = is_traced;
    run.wait(5 * SECOND)?;

    for _ in 0..ACTIONS {
        run.act()?;
    }
    run.settle()?;
    run.check_cut()?;

    for (what, count) in run.simulation.counts {
        *counts.entry(what).or_default() += count;
    }
    Ok(())
}

impl File {
    fn draw(rng: &mut Rng) -> Self {
        let mut regions = REGIONS.to_vec();
        rng.shuffle(&mut regions);
        regions.truncate(rng.usize(1..=3));
        Self {
            nodes_per_region: if rng.u8(..3) == 0 { 3 } else { 1 },
            is_redis: rng.bool(),
            is_strong: rng.bool(),
            is_confined: rng.u8(..3) > 0,
            regions,
        }
    }

    fn text(&self) -> String {
        let mut lines = vec!["cluster = 'test'\npartitions = 1".to_owned()];
        for (region, port) in REGIONS.into_iter().zip(10..) {
            lines.push(format!("[[region]]\nname = '{region}'"));
            lines.extend((1..=self.nodes_per_region).map(|number| {
                format!(
                    "[[region.node]]\nid = '{region}{number}'\nzone = 'z{number}'\nhttp = '127.0.0.1:{port}{number}1'\n\
                     peer = '127.0.0.1:{port}{number}2'"
                )
            }));
        }

        lines.push(format!(
            "[[keyspace]]\nname = 'people'\nmerge = '{}'\nstrong = {}\nconfined = {}\nregions = {:?}",
            if self.is_redis { "redis" } else { "lww" },
            self.is_strong,
            self.is_confined,
            self.regions
        ));
        lines.join("\n")
    }

    fn region_ids(&self) -> impl Iterator<Item = RegionId> {
        self.regions.iter().map(|name| RegionId::of(name))
    }

    /// A region that does not have the keyspace.
    fn other_region(&self, rng: &mut Rng) -> Option<&'static str> {
        let others = REGIONS.into_iter().filter(|it| !self.regions.contains(it));
        rng.choice(Vec::from_iter(others))
    }
}

fn first_node(region: &str) -> NodeId {
    NodeId::of(&format!("{region}1"))
}

impl Run {
    fn start(mut rng: Rng) -> SimResult<Self> {
        let file = File::draw(&mut rng);
        let revision = Revision::first("file", &file.text()).map_err(|why| why.to_string())?;
        let topology = topology_of(&revision)?;
        let keyspace = topology.keyspace_named("people").ok_or("no keyspace")?.id;

        let layout = revision.layout(&topology, first_node("a"));
        let mut simulation = Simulation::scripted(layout, Settings::default(), rng);
        for (one, other) in simulation.region_pairs() {
            let shape = Shape {
                bytes_per_second: 10 << 20,
                delay: simulation.rng.u64(MILLISECOND..100 * MILLISECOND),
            };
            simulation.links.set_shape(one, other, shape);
        }

        let mut run = Self {
            simulation,
            subscribers: Subscribers::new(keyspace),
            keyspace,
            holding: file.region_ids().collect(),
            file,
            revision,
            cuts: BTreeSet::new(),
            last_request: 0,
            outcomes: BTreeMap::new(),
        };
        run.note_allowed_regions();
        Ok(run)
    }

    fn act(&mut self) -> SimResult {
        let (mut file, pairs) = (self.file.clone(), self.simulation.region_pairs());
        let node = self.any_node();
        let is_up = self.simulation.is_awake(node);
        let rng = &mut self.simulation.rng;
        let pause = rng.u64(100..2_000) * MILLISECOND;

        match rng.u8(..10) {
            0..3 => {
                let (one, other) = rng.choice(pairs).ok_or("there are no links")?;
                self.cut(one, other)?;
            }
            3..5 => self.heal()?,
            5 if is_up => {
                self.simulation.crash(node)?;
                self.simulation.start_after(node, 3 * SECOND);
            }
            5 | 6 => {
                file.is_confined = !file.is_confined;
                self.apply(file)?;
            }
            7 if file.regions.len() < 3 => {
                file.regions.extend(file.other_region(rng));
                self.apply(file)?;
            }
            _ if file.regions.len() > 1 => {
                file.regions.remove(rng.usize(..file.regions.len()));
                self.simulation.count("regions that leave");
                self.apply(file)?;
            }
            _ => {
                file.regions.extend(file.other_region(rng));
                self.apply(file)?;
            }
        }
        self.wait(pause)
    }

    fn any_node(&mut self) -> NodeId {
        let nodes = self.simulation.nodes();
        self.simulation.rng.choice(nodes).unwrap_or(NodeId(0))
    }

    /// Cuts a link. Its nodes notice a little later.
    fn cut(&mut self, one: RegionId, other: RegionId) -> SimResult {
        if !self.cuts.insert((one, other)) {
            return Ok(());
        }
        self.simulation.count("cuts");

        let links = &mut self.simulation.links;
        links.set_state(one, other, LinkState::Stalled);
        self.wait(SECOND)?;

        self.simulation.links.set_state(one, other, LinkState::Down);
        self.tell_both_ends((one, other), Input::Disconnected)
    }

    fn heal(&mut self) -> SimResult {
        for (one, other) in std::mem::take(&mut self.cuts) {
            self.simulation.links.set_state(one, other, LinkState::Up);
            self.tell_both_ends((one, other), Input::Connected)?;
        }
        Ok(())
    }

    fn tell_both_ends(
        &mut self,
        link: (RegionId, RegionId),
        event: fn(NodeId) -> Input,
    ) -> SimResult {
        for near in self.running_in(link.0) {
            for far in self.running_in(link.1) {
                self.simulation.input(near, event(far))?;
                self.simulation.input(far, event(near))?;
            }
        }
        Ok(())
    }

    fn running_in(&self, region: RegionId) -> Vec<NodeId> {
        let mut nodes = self.simulation.nodes();
        nodes
            .retain(|it| self.simulation.region_of(*it) == region && self.simulation.is_awake(*it));
        nodes
    }

    fn apply(&mut self, file: File) -> SimResult {
        let is_working = |_| true;
        let changed =
            self.revision
                .change("file", &file.text(), ChangeEntry::default(), is_working);

        self.holding.extend(file.region_ids());
        self.file = file;
        self.adopt(changed.map_err(|why| why.to_string())?)
    }

    /// Completes the changes if all partitions are settled, as the home region does.
    fn complete_changes(&mut self) -> SimResult {
        if self.revision.unfinished.is_empty() {
            return Ok(());
        }
        let nodes = self.simulation.nodes().into_iter();
        let reports = nodes.filter_map(|id| Some((id, self.simulation.view_of(id)?.settled)));
        if !self
            .simulation
            .layout
            .unsettled(&reports.collect())
            .is_empty()
        {
            return Ok(());
        }

        self.simulation.count("complete changes");
        self.holding = self.file.region_ids().collect();
        let finished = self.revision.finish(ChangeEntry::default());
        self.adopt(finished.map_err(|why| why.to_string())?)
    }

    fn adopt(&mut self, revision: Revision) -> SimResult {
        self.simulation.layout = revision.layout(&topology_of(&revision)?, first_node("a"));
        self.revision = revision;
        self.note_allowed_regions();

        let (epoch, file) = (self.revision.epoch, &self.file);
        self.simulation.trace(|| {
            format!(
                "epoch {epoch}: {:?}, confined: {}",
                file.regions, file.is_confined
            )
        });
        for node in self.simulation.nodes() {
            self.simulation.learn_layout(node);
        }
        Ok(())
    }

    fn note_allowed_regions(&mut self) {
        let check = self.simulation.leak_check.get_or_insert_default();
        if self.file.is_confined {
            check
                .allowed
                .insert(self.revision.epoch, self.holding.clone());
        }
    }

    /// Lets time pass, while clients of all nodes write, read and publish.
    fn wait(&mut self, time: u64) -> SimResult {
        for _ in 0..time.div_ceil(STEP) {
            let node = self.any_node();
            let key = self.simulation.rng.u32(..KEYS);
            match self.simulation.rng.u8(..3) {
                0 => drop(self.write(node, key)?),
                1 => drop(self.read(node, key)?),
                _ => self.publish(node, key)?,
            }

            self.simulation.run(STEP)?;
            self.subscribers.step(&mut self.simulation)?;
            self.outcomes.extend(self.simulation.take_replies());
            self.complete_changes()?;
        }
        Ok(())
    }

    fn wait_until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> SimResult<bool>,
    ) -> SimResult {
        let deadline = self.simulation.now + PATIENCE;
        while !is_done(self)? {
            if self.simulation.now > deadline {
                return Err(format!("it never happens that {what}"));
            }
            self.wait(SECOND / 2)?;
        }
        Ok(())
    }

    /// Ends the faults, and confines the keyspace to three regions.
    fn settle(&mut self) -> SimResult {
        let is_complete = |run: &mut Self| Ok(run.revision.unfinished.is_empty());
        self.heal()?;
        self.wait_until("the random changes complete", is_complete)?;

        let mut file = self.file.clone();
        while file.regions.len() < 3 {
            file.regions
                .extend(file.other_region(&mut self.simulation.rng));
        }
        file.is_confined = true;
        if file.text() != self.file.text() {
            self.apply(file)?;
        }
        self.wait_until("the last change completes", is_complete)?;

        // By then, all nodes are up and know the topology, and their earlier requests have ended.
        self.wait(5 * SECOND)?;
        self.simulation
            .leak_check
            .get_or_insert_default()
            .is_settled = true;
        Ok(())
    }

    /// Cuts the link between two regions of the keyspace. The third one can relay, and so could the one outside.
    fn check_cut(&mut self) -> SimResult {
        let outside = self.file.other_region(&mut self.simulation.rng);
        let ([one, other, _], Some(outside)) = (self.file.regions.as_slice(), outside) else {
            return Err("the keyspace should have three regions".to_owned());
        };
        let (sender, receiver) = (first_node(one), first_node(other));
        self.cut(RegionId::of(one), RegionId::of(other))?;

        let refused = self.write(first_node(outside), KEYS)?;
        let outcome = self.outcome(refused)?;
        if outcome != Outcome::Refused(Refusal::KeyspaceElsewhere) {
            return Err(format!("a node outside answers {outcome:?}"));
        }

        self.wait_until("a write crosses the cut", |run| {
            run.write(sender, KEYS)?;
            let read = run.read(receiver, KEYS)?;
            Ok(format!("{:?}", run.outcome(read)?).contains(MARKER))
        })?;
        self.wait_until("a message crosses the cut", |run| {
            run.publish(sender, KEYS)?;
            let received = &run.subscribers.received;
            Ok(received.contains(&(receiver, marked(KEYS))))
        })
    }

    fn outcome(&mut self, id: RequestId) -> SimResult<Outcome> {
        self.wait_until("a request ends", |run| Ok(run.outcomes.contains_key(&id)))?;
        Ok(self.outcomes.remove(&id).ok_or("the outcome is gone")?)
    }

    fn write(&mut self, node: NodeId, key: u32) -> SimResult<RequestId> {
        let (key, value) = (marked(key), marked(0));
        let operation = if self.file.is_redis {
            command(vec!["SET".into(), key, value])
        } else {
            let context = None;
            Operation::Write(Box::new(Write::new(key, WriteOp::Put { value, context })))
        };
        self.send(node, operation)
    }

    fn read(&mut self, node: NodeId, key: u32) -> SimResult<RequestId> {
        let (key, what) = (marked(key), ReadWhat::Value);
        let operation = if self.file.is_redis {
            command(vec!["GET".into(), key])
        } else {
            Operation::Read { key, what }
        };
        self.send(node, operation)
    }

    fn publish(&mut self, node: NodeId, number: u32) -> SimResult {
        self.subscribers
            .publish(node, marked(number), &mut self.simulation)
    }

    fn send(&mut self, node: NodeId, operation: Operation) -> SimResult<RequestId> {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        let arrived = self.simulation.present(node).time;
        let input = Input::Request {
            id,
            request: Box::new(Request::new(
                self.keyspace,
                operation,
                Consistency::Regional,
            )),
            arrived,
            deadline: arrived.after(Duration::from_secs(2)),
        };
        self.simulation.input(node, input)?;
        Ok(id)
    }
}

fn topology_of(revision: &Revision) -> SimResult<Topology> {
    revision.topology().map_err(|why| why.to_string())
}

fn marked(number: u32) -> Bytes {
    format!("{MARKER}{number}").into()
}

fn command(words: Vec<Bytes>) -> Operation {
    let statement = Statement {
        database: 0,
        watched: None,
        commands: vec![words],
    };
    let batch = CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: [statement].into(),
    };
    Operation::Task(0, Box::new(Task::commands(batch)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_seeds_hold() {
        let mut counts = Counts::new();
        for seed in 0..12 {
            run_seed(seed, false, &mut counts).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }

        for wanted in [
            "messages with confined data",
            "messages with data that is not confined",
            "messages that were held back",
            "regions that leave",
            "cuts",
        ] {
            assert!(counts.contains_key(wanted), "{wanted}: {counts:?}");
        }
    }
}
