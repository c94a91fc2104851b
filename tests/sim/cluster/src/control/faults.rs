//! Deaths, freezes and returns of nodes, cut links, filling disks, and a home region on old disks.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use sterna_control::{Cluster, Current, Survey, stop};
use sterna_core::node::{DiskSpace, Input, RoomReading};
use sterna_core::{Duration, NodeId, RegionId};
use sterna_test_support::history::SimResult;

use super::server::PLENTY_BYTES;
use super::{OUT_AFTER, World};
use crate::links::LinkState;
use crate::machine::Disk;
use crate::simulation::SECOND;

pub(super) struct Faults {
    /// A node fails only if the cluster says that it may stop. Then no partition may ever lose its majority.
    pub(super) is_careful: bool,
    /// Whether questions between nodes come late, twice, or never.
    pub(super) garbles_questions: bool,
    /// When the nodes that are down start again.
    returns: BTreeMap<NodeId, u64>,
    cuts: BTreeSet<(RegionId, RegionId)>,
    /// The disks that are filling, each with its space and the end of the shortage.
    shortages: BTreeMap<NodeId, (DiskSpace, u64)>,
    /// No other node may ask to stop before then, because an operator has asked without a stop hook, which reserves nothing.
    asked_until: u64,
    /// The same for that operator, while stop hooks may be asking.
    hooked_until: u64,
    /// When a node last failed.
    pub(super) failed_at: u64,
}

/// The disks of the home region at some time.
pub(super) type OldDisks = BTreeMap<NodeId, (Disk, Current)>;

impl Faults {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        Self {
            is_careful: rng.u8(..3) > 0,
            garbles_questions: false,
            returns: BTreeMap::new(),
            shortages: BTreeMap::new(),
            asked_until: 0,
            hooked_until: 0,
            cuts: BTreeSet::new(),
            failed_at: 0,
        }
    }
}

impl World {
    pub(super) fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        let [one, other] = [one, other].map(|it| self.simulation.region_of(it));
        self.faults.cuts.contains(&(one.min(other), one.max(other)))
    }

    /// Ends all faults, except that the nodes which are down stay so.
    pub(super) fn keep_only_the_dead(&mut self) {
        self.heal_links();

        let faults = &mut self.faults;
        faults.garbles_questions = false;
        faults.shortages.clear();
        faults.returns.values_mut().for_each(|at| *at = u64::MAX);
    }

    /// Called once a second.
    pub(super) fn inject_fault(&mut self) -> SimResult {
        let pairs = Vec::from_iter(self.simulation.region_pairs());
        let home = self.newest.revision.home();
        let rng = &mut self.simulation.rng;

        match (rng.u8(..45), rng.choice(pairs)) {
            (0..=6, _) => self.fail_a_node()?,
            (7 | 8, Some((one, other))) => self.set_link(one, other, LinkState::Down),
            (9..=12, _) => self.heal_links(),
            (13, pair) if !self.faults.is_careful => {
                let region = pair.filter(|_| rng.bool()).map_or(home, |(_, other)| other);
                self.kill_region(region)?;
            }
            (14 | 15, _) => self.fill_a_disk(),
            _ => {}
        }
        Ok(())
    }

    fn fail_a_node(&mut self) -> SimResult {
        let Some(node) = self.victim() else {
            return Ok(());
        };
        if !self.faults.is_careful {
            return self.fail(node);
        }

        let now = self.simulation.now;
        if now < self.faults.asked_until {
            return Ok(());
        }
        if now >= self.faults.hooked_until && self.simulation.rng.bool() {
            self.faults.asked_until = now + 2 * SECOND;
            self.ask_any_node_about(node);
            return Ok(());
        }

        // The hooks of two pods often ask at once.
        self.faults.hooked_until = now + 12 * SECOND;
        self.run_stop_hook(node);
        if let Some(other) = self.victim().filter(|_| self.simulation.rng.bool()) {
            self.run_stop_hook(other);
        }
        Ok(())
    }

    /// Most failures hit a region that can replace nodes.
    fn victim(&mut self) -> Option<NodeId> {
        let awake = Vec::from_iter(self.awake());
        let topology = &self.newest.topology;
        let is_in_large =
            |it: &NodeId| topology.region_of(*it).is_some_and(|it| it.nodes.len() > 3);

        let rng = &mut self.simulation.rng;
        let large = rng.choice(Vec::from_iter(awake.iter().copied().filter(is_in_large)));
        large.filter(|_| rng.u8(..5) > 0).or(rng.choice(awake))
    }

    fn run_stop_hook(&mut self, node: NodeId) {
        let wait = Duration::from_secs(self.simulation.rng.u64(..2));
        let work = async move |cluster: &dyn Cluster| stop::refusal(cluster, wait).await.is_none();

        self.spawn(node, work, move |world, may_stop| {
            world.stop_if(may_stop, node)
        });
    }

    /// Like `sterna node may-stop`.
    fn ask_any_node_about(&mut self, node: NodeId) {
        let Some(asker) = self.any_awake() else {
            return;
        };

        let work = async move |cluster: &dyn Cluster| {
            let survey = Survey::take(cluster).await;
            survey.census().may_stop(node)
        };
        self.spawn(asker, work, move |world, may_stop| {
            world.stop_if(may_stop, node)
        });
    }

    fn stop_if(&mut self, may_stop: bool, node: NodeId) -> SimResult {
        if !may_stop {
            self.note("refusals to stop", &self.name(node));
            return Ok(());
        }

        // The night may be over by now.
        if self.faults.garbles_questions && self.simulation.is_awake(node) {
            self.fail(node)?;
        }
        Ok(())
    }

    fn fail(&mut self, node: NodeId) -> SimResult {
        self.check_majorities()?;

        self.faults.failed_at = self.simulation.now;
        let rng = &mut self.simulation.rng;
        let (is_freeze, time) = (rng.u8(..6) == 0, rng.u64(SECOND..2 * OUT_AFTER));
        if is_freeze {
            self.note("freezes", &self.name(node));
            self.simulation.machine(node)?.frozen_until = self.simulation.now + time;
        } else {
            self.note("deaths", &self.name(node));
            let is_for_good = self.simulation.rng.u8(..3) == 0;
            self.kill(node, if is_for_good { u64::MAX } else { time })?;
        }
        self.check_majorities()
    }

    /// A full disk takes a node out of its groups, so only a careless seed has one.
    fn fill_a_disk(&mut self) {
        let Some(node) = self.victim() else {
            return;
        };

        let rng = &mut self.simulation.rng;
        let space = match rng.u8(..4) {
            0 if !self.faults.is_careful => DiskSpace::Full,
            0 | 1 => DiskSpace::Scarce,
            _ => DiskSpace::Low,
        };
        let until = self.simulation.now + rng.u64(SECOND..2 * OUT_AFTER);

        self.faults.shortages.insert(node, (space, until));
        self.note(
            "filling disks",
            &format!("{} is {space:?}", self.name(node)),
        );
    }

    /// Tells a node its free space, if that has changed.
    pub(super) fn measure_disk(&mut self, node: NodeId) -> SimResult {
        let shortage = self.faults.shortages.get(&node);
        let shortage = shortage.filter(|(_, until)| self.simulation.now < *until);
        let space = shortage.map_or(DiskSpace::Enough, |(space, _)| *space);

        let limits = &self.newest.topology.limits;
        let room = RoomReading {
            free_bytes: match space {
                DiskSpace::Enough => PLENTY_BYTES,
                DiskSpace::Borrowed | DiskSpace::Low => limits.disk_low_bytes - 1,
                DiskSpace::Scarce => limits.disk_scarce_bytes() - 1,
                DiskSpace::Full => 0,
            },
            low_bytes: limits.disk_low_bytes,
            scarce_bytes: limits.disk_scarce_bytes(),
        };

        let server = self.server(node)?;
        if std::mem::replace(&mut server.facts().free_bytes, room.free_bytes) == room.free_bytes {
            return Ok(());
        }
        self.simulation.input(node, Input::Room(room))?;
        self.simulation.input(node, Input::Disk(space))
    }

    fn kill_region(&mut self, region: RegionId) -> SimResult {
        self.note("dead regions", "");
        self.faults.failed_at = self.simulation.now;

        // Its nodes return one after the other, and none may go out just because it is the last.
        let time = self.simulation.rng.u64(SECOND..2 * OUT_AFTER);
        for node in self.awake() {
            if self.simulation.region_of(node) == region {
                let delay = self.simulation.rng.u64(..5 * SECOND);
                self.kill(node, time + delay)?;
            }
        }
        self.check_majorities()
    }

    /// Until the morning, if the node is still in the cluster then.
    pub(super) fn kill_for_good(&mut self, node: NodeId) -> SimResult {
        if !self.stored.contains_key(&node) {
            return Ok(());
        }

        self.faults.failed_at = self.simulation.now;
        self.kill(node, u64::MAX)
    }

    fn kill(&mut self, node: NodeId, time: u64) -> SimResult {
        let returns_at = self.simulation.now.saturating_add(time);
        self.faults.returns.insert(node, returns_at);
        self.clients.on_process_ended(node);
        self.end_host(node)
    }

    pub(super) fn start_later(&mut self, node: NodeId) {
        let delay = self.simulation.rng.u64(SECOND..2 * OUT_AFTER);
        self.faults
            .returns
            .insert(node, self.simulation.now + delay);
    }

    pub(super) fn start_all(&mut self) {
        self.faults.returns.values_mut().for_each(|at| *at = 0);
    }

    /// Starts the nodes whose time has come.
    pub(super) fn return_nodes(&mut self) {
        let now = self.simulation.now;
        let due = self.faults.returns.extract_if(.., |_, at| *at <= now);

        for (node, _) in Vec::from_iter(due) {
            if !self.stored.contains_key(&node) {
                continue;
            }
            self.simulation.start_at(node, now);
            self.note("returns", &self.name(node));
        }
    }

    fn heal_links(&mut self) {
        for (one, other) in self.faults.cuts.clone() {
            self.set_link(one, other, LinkState::Up);
        }
    }

    fn set_link(&mut self, one: RegionId, other: RegionId, state: LinkState) {
        let pair = (one.min(other), one.max(other));
        let (is_new, event): (bool, fn(NodeId) -> Input) = if state == LinkState::Up {
            (self.faults.cuts.remove(&pair), Input::Connected)
        } else {
            (self.faults.cuts.insert(pair), Input::Disconnected)
        };
        if !is_new {
            return;
        }

        self.note("changes of links", &format!("{state:?}"));
        self.simulation.links.set_state(one, other, state);

        let running = self
            .simulation
            .machines
            .iter()
            .filter(|(_, it)| it.process.is_some());
        let nodes_of = |region| {
            Vec::from_iter(
                running
                    .clone()
                    .filter(|(_, it)| it.region == region)
                    .map(|(id, _)| *id),
            )
        };
        let (near, far) = (nodes_of(one), nodes_of(other));
        for &a in &near {
            for &b in &far {
                self.simulation.input_soon(a, event(b));
                self.simulation.input_soon(b, event(a));
            }
        }
    }

    pub(super) fn copy_home_disks(&self) -> OldDisks {
        let home = self.newest.revision.home();
        let machines = self.simulation.machines.iter();

        let own = machines.filter(|(_, it)| it.region == home);
        own.filter_map(|(node, it)| {
            Some((*node, (it.disk.clone(), self.stored.get(node)?.clone())))
        })
        .collect()
    }

    /// Cuts the home off, and starts all but one of its nodes on old disks. A step that it took then would split the history.
    pub(super) fn restart_home_on(&mut self, mut disks: OldDisks) -> SimResult {
        let home = self.newest.revision.home();
        let pairs = self.simulation.region_pairs();
        if pairs.is_empty() {
            return Ok(());
        }

        self.note("homes on old disks", "");
        self.faults.is_careful = false;
        self.checks.forget_groups();
        self.clients.deleted.clear();
        for (one, other) in pairs.into_iter().filter(|it| it.0 == home || it.1 == home) {
            self.set_link(one, other, LinkState::Down);
        }
        for node in self.simulation.nodes() {
            if self.simulation.region_of(node) == home {
                self.kill(node, u64::MAX)?;
            }
        }

        // The logs of the home take another course from here on.
        self.simulation.states.clear();
        disks.pop_last();
        for (node, (mut disk, known)) in disks {
            disk.crash(&mut self.simulation.rng);
            if let Some(machine) = self.simulation.machines.get_mut(&node) {
                (machine.disk, machine.layout) = (disk, (*known.layout).clone());
                self.stored.insert(node, known);
                self.faults.returns.insert(node, 0);
            }
        }
        self.run(OUT_AFTER + 5 * SECOND)
    }
}
