//! `--old-copies`: a node, or a whole region, starts on an old copy of its disks.
//!
//! - While a node that has seen the disk further is up, no read misses an acknowledged write.
//! - A region on old copies loses none of the writes that had reached another region, and none that it accepts afterwards.
//! - No other disk is taken for a copy, and in the end all replicas are complete and equal, without an operator.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use fastrand::Rng;
use sterna_core::node::{Input, Keyspace, Layout, RequestId};
use sterna_core::replicate::Settings;
use sterna_core::{
    CLUSTER_VERSION, Consistency, Data, Duration, KeyspaceId, NodeId, Operation, Outcome, ReadWhat,
    RegionId, Request, Write, WriteOp,
};
use sterna_test_support::history::SimResult;
use sterna_test_support::mutation::{Mutants, rule};

use crate::layout::{KEYSPACE, draw_layout, plain_keyspace};
use crate::machine::Disk;
use crate::simulation::{MILLISECOND, SECOND, Simulation};

/// The strong keyspace, which half of the runs have.
const STRONG: KeyspaceId = KeyspaceId(100);
/// The region whose disks are copied.
const HOME: RegionId = RegionId(1);
/// After this time, the other nodes have stored how far a disk was, and the other regions have its writes.
const SETTLED_AFTER: u64 = 2 * SECOND;

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/core/node",
    rules: &[
        rule(
            "a node compares its disk with what its neighbours remember",
            "duties/old_copies.rs",
            "context.history.lacks(*position, context.log_end)",
            "context.history.lacks(*position, context.log_end) && context.log_end == 0",
        ),
        rule(
            "a region that has restarted doubts its numbering",
            "replica/mod.rs",
            "is_numbering_in_doubt: true,",
            "is_numbering_in_doubt: false,",
        ),
        rule(
            "a region whose disks are all refuted recovers by itself",
            "replica/group/members.rs",
            "&& others.all(is_restored)",
            "&& others.all(is_restored) && context.ticks == 0",
        ),
    ],
};

/// The additions to the one counter of a keyspace.
#[derive(Clone, Copy, Default)]
struct Additions {
    acknowledged: i128,
    unknown: i128,
}

impl Additions {
    fn possible_sums(self) -> RangeInclusive<i128> {
        self.acknowledged..=self.acknowledged + self.unknown
    }
}

struct Run {
    simulation: Simulation,
    additions: BTreeMap<KeyspaceId, Additions>,
    requests: u64,
}

/// Runs one seed. Returns how often each kind of event happened.
pub(crate) fn run_seed(seed: u64, is_traced: bool) -> SimResult<BTreeMap<&'static str, u64>> {
    let mut rng = Rng::with_seed(seed);
    let copies_region = rng.bool();
    let size = if copies_region && rng.bool() { 1 } else { 3 };
    let layout = draw_cluster(size, &mut rng);

    let keyspaces = layout.keyspaces.keys();
    let mut run = Run {
        additions: keyspaces.map(|it| (*it, Additions::default())).collect(),
        simulation: Simulation::scripted(layout, Settings::default(), rng),
        requests: 0,
    };
    run.simulation.is_traced = is_traced;
    run.wait(4 * SECOND)?;
    run.add_some(&run.nodes_of(HOME))?;

    if copies_region {
        run.restore_region()?;
    } else {
        run.restore_node()?;
    }
    run.converge()?;
    Ok(run.simulation.counts)
}

/// Three regions with so many nodes each. The strong keyspace has a replica on one node of each.
fn draw_cluster(size: u32, rng: &mut Rng) -> Layout {
    let node = |region: u32, number: u32| NodeId(10 * region + number);
    let members = |region| Vec::from_iter((1..=size).map(|number| node(region, number)));
    let groups: BTreeMap<_, _> = (1..=3).map(|it| (RegionId(it), members(it))).collect();

    let mut layout = draw_layout(rng, false);
    layout.partitions = 1;
    layout.cluster_version = CLUSTER_VERSION;
    layout.nodes.clear();
    for (region, members) in &groups {
        layout.nodes.extend(members.iter().map(|it| (*it, *region)));
    }

    let placed = |groups| Keyspace {
        replicas: BTreeMap::from([(0, groups)]),
        ..plain_keyspace()
    };
    layout.keyspaces = BTreeMap::from([(KEYSPACE, placed(groups))]);
    if rng.bool() {
        let voters = (1..=3).map(|region| node(region, rng.u32(1..=size)));
        let group = BTreeMap::from([(RegionId::ALL, voters.collect())]);
        layout.keyspaces.insert(STRONG, placed(group));
    }
    layout
}

impl Run {
    /// Two nodes acknowledge writes while the third is down. One of them then meets the third, on a copy from before.
    fn restore_node(&mut self) -> SimResult {
        let mut nodes = self.nodes_of(HOME);
        self.simulation.rng.shuffle(&mut nodes);
        let &[copied, behind, survivor] = nodes.as_slice() else {
            return Err("a region has three nodes".to_owned());
        };

        let copy = self.copy_disk(copied)?;
        self.add_some(&nodes)?;
        self.wait(SETTLED_AFTER)?;

        self.simulation.crash(behind)?;
        self.add_some(&[copied, survivor])?;
        self.simulation.crash(survivor)?;
        self.restore(copied, copy)?;

        self.simulation.start_after(copied, SECOND);
        self.simulation.start_after(behind, SECOND);
        for _ in 0..4 {
            self.wait(SECOND)?;
            self.check_read(copied, KEYSPACE)?;
            self.check_read(behind, KEYSPACE)?;
        }

        self.simulation.start_after(survivor, SECOND);
        self.simulation.count("copies of a node");
        Ok(())
    }

    /// A region starts on copies of all its disks, and takes writes while some other regions are cut off.
    fn restore_region(&mut self) -> SimResult {
        let nodes = self.nodes_of(HOME);
        let mut copies = Vec::new();
        for &node in &nodes {
            copies.push((node, self.copy_disk(node)?));
        }
        self.add_some(&nodes)?;
        self.wait(SETTLED_AFTER)?;

        for (node, copy) in copies {
            self.restore(node, copy)?;
            self.simulation.start_after(node, SECOND);
        }

        let mut far = Vec::new();
        for region in 2..2 + self.simulation.rng.u32(..=2) {
            far.extend(self.nodes_of(RegionId(region)));
        }
        let simulation = &mut self.simulation;
        let heals_at = simulation.now + simulation.rng.u64(5..15) * SECOND;
        simulation.faults.cut_until(&nodes, &far, heals_at);

        let before = self.additions.get(&KEYSPACE).map(|it| it.acknowledged);
        while self.simulation.now < heals_at {
            self.add(&nodes, KEYSPACE)?;
            self.wait(200 * MILLISECOND)?;
        }
        let after = self.additions.get(&KEYSPACE).map(|it| it.acknowledged);
        if !far.is_empty() && after > before {
            self.simulation
                .count("copies of a region that write in a cut");
        }
        Ok(())
    }

    /// What a snapshot of a running node's volume has.
    fn copy_disk(&mut self, node: NodeId) -> SimResult<Disk> {
        let mut copy = self.simulation.machine(node)?.disk.clone();
        copy.crash(&mut self.simulation.rng);
        Ok(copy)
    }

    fn restore(&mut self, node: NodeId, copy: Disk) -> SimResult {
        self.simulation.crash(node)?;
        self.simulation.machine(node)?.disk = copy;
        self.simulation.old_copies.insert(node);

        // The log of a restored region goes another way than it did.
        let is_lost = |group: RegionId| group == HOME;
        self.simulation.states.retain(|(it, ..), _| !is_lost(*it));
        Ok(())
    }

    /// Waits until all replicas are complete, and each node reads a sum that has all additions.
    fn converge(&mut self) -> SimResult {
        let mut problem = String::new();
        for _ in 0..30 {
            self.wait(2 * SECOND)?;
            match self.find_problem()? {
                Some(found) => problem = found,
                None => return Ok(()),
            }
        }
        Err(problem)
    }

    fn find_problem(&mut self) -> SimResult<Option<String>> {
        let mut sums = BTreeMap::new();
        for node in self.simulation.nodes() {
            let view = self.simulation.view_of(node);
            if view.is_none_or(|it| it.with_leader < it.partitions || it.moving > 0) {
                return Ok(Some(format!("{} lacks replicas", node.0)));
            }

            for (keyspace, additions) in self.additions.clone() {
                let possible = additions.possible_sums();
                let sum = self.read(node, keyspace)?;
                let first = *sums.entry(keyspace).or_insert(sum);
                if sum != first || sum.is_none_or(|it| !possible.contains(&it)) {
                    let problem = format!(
                        "{} reads {sum:?} for {possible:?}, another {first:?}",
                        node.0
                    );
                    return Ok(Some(problem));
                }
            }
        }
        Ok(None)
    }

    fn nodes_of(&self, region: RegionId) -> Vec<NodeId> {
        let mut nodes = self.simulation.nodes();
        nodes.retain(|it| self.simulation.region_of(*it) == region);
        nodes
    }

    /// Adds to each counter at these nodes, until some additions are acknowledged.
    fn add_some(&mut self, nodes: &[NodeId]) -> SimResult {
        for (keyspace, before) in self.additions.clone() {
            let wanted = before.acknowledged + self.simulation.rng.i128(1..20);
            let deadline = self.simulation.now + 20 * SECOND;

            while self.add(nodes, keyspace)? < wanted {
                if self.simulation.now > deadline {
                    return Err(format!("{nodes:?} accept no writes"));
                }
                self.wait(10 * MILLISECOND)?;
            }
        }
        Ok(())
    }

    /// Adds 1 at one of these nodes. Returns how many additions have been acknowledged.
    fn add(&mut self, nodes: &[NodeId], keyspace: KeyspaceId) -> SimResult<i128> {
        let node = *self.simulation.rng.choice(nodes).ok_or("no node")?;
        let write = Write::new("n".into(), WriteOp::Add(1));
        let outcome = self.call(node, keyspace, Operation::Write(Box::new(write)))?;

        let additions = self.additions.entry(keyspace).or_default();
        additions.acknowledged += i128::from(matches!(outcome, Some(Outcome::Written(_))));
        additions.unknown += i128::from(matches!(outcome, None | Some(Outcome::Unknown)));
        Ok(additions.acknowledged)
    }

    fn check_read(&mut self, node: NodeId, keyspace: KeyspaceId) -> SimResult {
        let additions = self.additions.get(&keyspace).copied().unwrap_or_default();
        match self.read(node, keyspace)? {
            Some(sum) if sum < additions.acknowledged => Err(format!(
                "{} reads {sum} after {} acknowledged additions",
                node.0, additions.acknowledged
            )),
            _ => Ok(()),
        }
    }

    fn read(&mut self, node: NodeId, keyspace: KeyspaceId) -> SimResult<Option<i128>> {
        let (key, what) = ("n".into(), ReadWhat::Counter);
        let outcome = self.call(node, keyspace, Operation::Read { key, what })?;

        let Some(Outcome::Read(Data::Counter(sum), _)) = outcome else {
            return Ok(None);
        };
        Ok(Some(sum))
    }

    /// Sends a request, and waits for its outcome. `None` if the node is down, or ends before it answers.
    fn call(
        &mut self,
        node: NodeId,
        keyspace: KeyspaceId,
        operation: Operation,
    ) -> SimResult<Option<Outcome>> {
        self.requests += 1;
        let id = RequestId(self.requests);
        let arrived = self.simulation.present(node).time;
        let input = Input::Request {
            id,
            request: Box::new(Request::new(keyspace, operation, Consistency::Regional)),
            arrived,
            deadline: arrived.after(Duration::from_secs(2)),
        };
        self.simulation.input(node, input)?;

        let gives_up_at = self.simulation.now + 3 * SECOND;
        while self.simulation.now < gives_up_at && self.simulation.is_awake(node) {
            self.wait(10 * MILLISECOND)?;

            let mut replies = self.simulation.take_replies().into_iter();
            if let Some((_, outcome)) = replies.find(|(of, _)| *of == id) {
                return Ok(Some(outcome));
            }
        }
        Ok(None)
    }

    fn wait(&mut self, time: u64) -> SimResult {
        self.simulation.run(time)?;
        self.simulation.take_pubsub_events();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use sterna_test_support::mutation;

    use super::*;

    #[test]
    fn each_rule_stands_once_in_the_source() {
        assert_eq!(mutation::outdated(&MUTANTS), [""; 0]);
    }

    #[test]
    fn fixed_seeds_hold() {
        let mut events = BTreeSet::new();
        for seed in 0..40 {
            let counts = run_seed(seed, false).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
            events.extend(counts.into_keys());
        }

        for wanted in [
            "copies of a node",
            "copies of a region that write in a cut",
            "refuted copies",
            "recovered",
        ] {
            assert!(events.contains(wanted), "{wanted}: {events:?}");
        }
    }
}
