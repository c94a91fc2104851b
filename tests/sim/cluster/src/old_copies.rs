//! `--old-copies`: a node, or a whole region, starts on an old copy of its disks.
//!
//! - While a node that has seen the disk further is up, no read misses an acknowledged write.
//! - A region on old copies loses none of the writes that had reached another region, and none that it accepts afterwards.
//! - No other disk is taken for a copy, and in the end all replicas are complete and equal, without an operator.

use std::collections::BTreeMap;

use fastrand::Rng;
use sterna_core::{NodeId, RegionId};
use sterna_test_support::history::SimResult;
use sterna_test_support::mutation::{Mutants, rule};

use crate::counters::{Run, draw_cluster};
use crate::layout::KEYSPACE;
use crate::machine::Disk;
use crate::simulation::{MILLISECOND, SECOND};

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

/// Runs one seed. Returns how often each kind of event happened.
pub(crate) fn run_seed(seed: u64, is_traced: bool) -> SimResult<BTreeMap<&'static str, u64>> {
    let mut rng = Rng::with_seed(seed);
    let copies_region = rng.bool();
    let size = if copies_region && rng.bool() { 1 } else { 3 };
    let layout = draw_cluster(size, &mut rng);

    let mut run = Run::new(layout, rng, is_traced);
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
