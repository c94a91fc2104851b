//! `--founding`: first starts, upgrades, wiped disks, foreign disks and old files. `docs/internals/founding.md` has the rules.
//!
//! The nodes run the real `Membership`, and make real revisions. There is no Raft: a store is a set of writes, which flow over the
//! connections on which both nodes replicate. The checks never read a lineage, apart from its id. They go by an [`Origin`] that travels
//! beside each greeting.

mod changes;
mod checks;
mod machine;
mod mutants;
mod network;
mod operator;
mod plan;
mod stores;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use fastrand::Rng;

use machine::{Disk, Machine, Origin};
use network::Connection;
use plan::{MACHINES, Parsed, Plan};

pub(crate) use mutants::MUTANTS;

/// How often each kind of event has happened.
pub(crate) type Counts = BTreeMap<&'static str, u64>;
/// The error says which promise is broken.
type Checked<T = ()> = Result<T, String>;

/// The machines of one cluster, and what is true about them.
struct World<'a> {
    rng: Rng,
    is_traced: bool,
    counts: &'a mut Counts,

    machines: Vec<Machine>,
    connections: Vec<Connection>,
    next_connection: u64,
    /// Pairs of machines, in both orders.
    cuts: BTreeSet<(usize, usize)>,
    /// The chance that a step which is due happens in a round.
    pace_percent: u8,

    /// The operator's newest file.
    plan: Plan,
    /// All revisions of the cluster, by epoch.
    history: Vec<Parsed>,
    /// All nodes have had this epoch.
    common_epoch: usize,
    /// For each acknowledged write of which the operator has destroyed no copy: `common_epoch` at its time.
    acknowledged: BTreeMap<u64, usize>,
    /// The epoch that a majority of another region had when the home lost all its disks.
    surviving_epoch: u64,
    /// This machine keeps its disk, so that there is a cluster to return to.
    survivor: usize,
    /// The chance that a node on an empty disk waits for others. The rest are started with `--start-empty`.
    roster_percent: u8,
    /// No node outside the cluster has taken a write unless the survivor was in its roster.
    is_guarded: bool,
    /// The volumes of another cluster with the same names.
    foreign: BTreeMap<usize, Disk>,
}

/// Runs a seed, and adds its events to `counts`.
pub(crate) fn run_seed(seed: u64, is_traced: bool, counts: &mut Counts) -> Checked {
    let mut rng = Rng::with_seed(seed);
    let mut plan = Plan::draw(&mut rng);
    let mut file = Parsed::file(&plan.text())?;
    let mut foreign = BTreeMap::new();

    if rng.bool() {
        let mut other = World::new(rng.fork(), plan.clone(), file.clone(), counts);
        other.is_traced = is_traced;
        other.found()?;
        other.age()?;
        foreign = other.volumes();

        // Otherwise, it is a staging cluster that began with the same file.
        if rng.bool() {
            other.note("rebuilt clusters", ());
            file = Parsed::file(&other.newest().revision.text)?;
            plan = other.plan;
        }
    }

    let mut world = World::new(rng, plan, file, counts);
    world.is_traced = is_traced;
    world.found()?;
    world.age()?;
    world.upgrade()?;
    world.suffer_losses(foreign)?;
    world.repair()?;
    world.fork()
}

impl<'a> World<'a> {
    fn new(mut rng: Rng, plan: Plan, file: Parsed, counts: &'a mut Counts) -> Self {
        Self {
            survivor: rng.choice(&plan.nodes).copied().unwrap_or_default(),
            rng,
            is_traced: false,
            counts,
            machines: (0..MACHINES).map(Machine::new).collect(),
            connections: Vec::new(),
            next_connection: 0,
            cuts: BTreeSet::new(),
            pace_percent: 100,
            plan,
            history: vec![file],
            common_epoch: 0,
            acknowledged: BTreeMap::new(),
            surviving_epoch: 0,
            roster_percent: 100,
            is_guarded: true,
            foreign: BTreeMap::new(),
        }
    }

    /// The disks of this cluster, as another one sees them.
    fn volumes(&self) -> BTreeMap<usize, Disk> {
        let mut volumes = BTreeMap::new();
        for (at, disk) in self.disks_of(Origin::Main) {
            let mut volume = disk.clone();
            volume.origin = Some(Origin::Foreign);
            volumes.insert(at, volume);
        }
        volumes
    }

    fn newest(&self) -> &Parsed {
        &self.history[self.history.len() - 1]
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.rng.u8(..count) == 0
    }

    fn is_due(&mut self) -> bool {
        self.rng.u8(..100) < self.pace_percent
    }

    fn note(&mut self, event: &'static str, details: impl fmt::Debug) {
        *self.counts.entry(event).or_default() += 1;
        if self.is_traced {
            println!("{event}: {details:?}");
        }
    }
}
