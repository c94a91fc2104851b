//! Fault injection. Each seed has its own mixture of faults: some runs are calm, others are dominated by one kind.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use sterna_core::node::DiskSpace;
use sterna_core::{CLUSTER_VERSION, NodeId, RegionId};
use sterna_test_support::history::SimResult;

use crate::layout::partitions;
use crate::machine::Disk;
use crate::simulation::{BEGIN, MILLISECOND, SECOND, Simulation};
use crate::strong::Strong;

/// The longest duration of a fault, in microseconds.
pub(crate) const LONGEST: u64 = 2 * SECOND;

#[derive(Clone, Copy)]
enum Fault {
    /// A process is killed, and its disk loses what was not synced.
    Crash,
    /// A node is stopped in an orderly way, and restarted.
    Stop,
    /// All nodes of a region crash at once.
    CrashRegion,
    /// A node restarts with an empty disk.
    Wipe,
    /// A node restarts without its database, and with its Raft logs. Another node may just have been wiped.
    LoseState,
    /// All stores of a region are set aside, and come back one by one.
    SetAside,
    /// A node changes to another release. When all have the new one, the cluster version rises.
    ChangeRelease,
    /// A process freezes for a while.
    Freeze,
    /// A disk hangs for a while.
    HangDisk,
    /// All disks of a region are slow for a while, each in its own measure.
    SlowDisks,
    /// A disk is nearly full for a while.
    FillDisk,
    /// A clock is wrong for a while, by up to some hours.
    JumpClock,
    /// All clocks of a region are wrong together, until one of its nodes starts.
    JumpRegionClocks,
    /// The replicas of a region's partitions move to other nodes.
    Move,
    /// A region leaves the cluster, and returns later.
    RemoveRegion,
    /// Messages from one node to another are lost for a while.
    CutLink,
    /// Messages between two regions are lost for a while.
    CutRegions,
    /// A link loses all packets for a while, but its connection stays. So its messages come late, perhaps after those of another way.
    StallLink,
    /// Many messages are lost for a while.
    Lose,
    /// A connection breaks, and is opened again.
    Disconnect,
}

/// The state of all faults in one run.
pub(crate) struct Faults {
    pub(crate) next_at: u64,
    /// The longest time between two faults.
    pause: u64,
    /// Each fault, repeated by its weight.
    kinds: Vec<Fault>,
    cuts: BTreeMap<(NodeId, NodeId), u64>,
    /// Until when the messages on a link are held back.
    pub(crate) stalls: BTreeMap<(NodeId, NodeId), u64>,
    /// When the first node stops, the second handles its last messages late.
    pub(crate) late_goodbye: Option<(NodeId, NodeId)>,
    many_lost_until: u64,
    /// How many of 256 messages are lost all the time.
    lost: u8,
    /// Regions in which a disk was wiped. A second wipe before the first replica has caught up could destroy the
    /// majority.
    wiped: BTreeSet<RegionId>,
    /// Regions in which a node has lost its state.
    damaged: BTreeSet<RegionId>,
    /// The only node of each region whose clock may be wrong.
    bad_clocks: BTreeMap<RegionId, NodeId>,
    /// Regions whose clocks have jumped together.
    pub(crate) bad_regions: BTreeSet<RegionId>,
    /// The longest duration of a sync, in microseconds.
    sync_max: u64,
    pub(crate) log_entries_max: u64,
    pub(crate) archive_bytes_max: Option<u64>,
}

impl Faults {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        let mut kinds = Vec::new();
        for (fault, weight) in [
            (Fault::Crash, 8),
            (Fault::CrashRegion, 2),
            (Fault::Stop, 4),
            (Fault::FillDisk, 3),
            (Fault::Wipe, 3),
            (Fault::LoseState, 4),
            (Fault::SetAside, 2),
            (Fault::ChangeRelease, 8),
            (Fault::Freeze, 4),
            (Fault::HangDisk, 4),
            (Fault::SlowDisks, 4),
            (Fault::JumpClock, 4),
            (Fault::JumpRegionClocks, 4),
            (Fault::Move, 4),
            (Fault::RemoveRegion, 4),
            (Fault::CutLink, 6),
            (Fault::CutRegions, 4),
            (Fault::StallLink, 10),
            (Fault::Lose, 4),
            (Fault::Disconnect, 4),
        ] {
            let factor = rng.choice([0, 0, 1, 1, 1, 4]).unwrap_or(1);
            kinds.extend(std::iter::repeat_n(fault, weight * factor));
        }
        let mut one_of = |choices: [u64; 3]| rng.choice(choices).unwrap_or(0);
        Self {
            next_at: BEGIN + 500 * MILLISECOND,
            pause: one_of([SECOND / 4, SECOND, 4 * SECOND]),
            kinds,
            cuts: BTreeMap::new(),
            stalls: BTreeMap::new(),
            late_goodbye: None,
            many_lost_until: 0,
            sync_max: one_of([500, 5 * MILLISECOND, 50 * MILLISECOND]),
            log_entries_max: one_of([20, 100, 4_096]),
            archive_bytes_max: rng.choice([Some(0), Some(10_000), None]).flatten(),
            lost: if rng.bool() { 0 } else { rng.u8(0..8) },
            wiped: BTreeSet::new(),
            damaged: BTreeSet::new(),
            bad_clocks: BTreeMap::new(),
            bad_regions: BTreeSet::new(),
        }
    }

    /// No faults, and fast disks.
    pub(crate) fn none(rng: &mut Rng) -> Self {
        let mut faults = Self {
            sync_max: 2 * MILLISECOND,
            ..Self::draw(rng)
        };
        faults.stop();
        faults
    }

    pub(crate) fn are_on(&self) -> bool {
        self.next_at < u64::MAX
    }

    /// Starts no more faults.
    pub(crate) fn stop(&mut self) {
        self.next_at = u64::MAX;
        self.lost = 0;
    }

    /// Whether a message on this link is lost.
    pub(crate) fn loses(&self, now: u64, link: (NodeId, NodeId), rng: &mut Rng) -> bool {
        let is_cut = self.cuts.get(&link).is_some_and(|until| now < *until);
        let lost = if now < self.many_lost_until {
            128
        } else {
            self.lost
        };
        is_cut || rng.u8(..) < lost
    }

    pub(crate) fn cut_until(&mut self, nodes: &[NodeId], others: &[NodeId], until: u64) {
        for &near in nodes {
            for &far in others {
                self.cuts.insert((near, far), until);
                self.cuts.insert((far, near), until);
            }
        }
    }

    pub(crate) fn sync_time(&self, rng: &mut Rng) -> u64 {
        rng.u64(0..=self.sync_max)
    }
}

impl Simulation {
    /// How far a clock is wrong, in microseconds.
    pub(crate) fn draw_jump(&mut self) -> i64 {
        let max = if self.rng.bool() {
            SECOND
        } else {
            10_000 * SECOND
        };
        let jump = i64::try_from(self.rng.u64(0..max)).unwrap_or(0);
        if self.rng.u8(0..4) == 0 { -jump } else { jump }
    }

    /// A node that has just started may not know the time from before the jump.
    pub(crate) fn set_clocks_right(&mut self, region: RegionId) {
        if self.faults.bad_regions.remove(&region) {
            let machines = self.machines.values_mut();
            for machine in machines.filter(|machine| machine.region == region) {
                machine.clock_jump = (0, 0);
            }
        }
    }

    /// Restarts the last old nodes with the new release, and raises the cluster version. No topology changes during a growth.
    pub(crate) fn finish_upgrade(&mut self) -> SimResult {
        if self.layout.cluster_version == CLUSTER_VERSION || self.layout.growth.is_some() {
            return Ok(());
        }

        for id in self.nodes() {
            let machine = self.machine(id)?;
            let known = std::mem::replace(&mut machine.cluster_version, CLUSTER_VERSION);
            if known < CLUSTER_VERSION && machine.process.is_some() {
                self.crash(id)?;
                self.start_after(id, SECOND);
            }
        }

        self.trace(|| "the cluster version rises".to_owned());
        self.layout.cluster_version = CLUSTER_VERSION;
        self.announce_layout();
        self.count("raised levels");
        Ok(())
    }

    /// Nodes can't reach others for a while.
    pub(crate) fn cut_off(&mut self, nodes: &[NodeId], others: &[NodeId]) {
        let until = self.now + self.rng.u64(0..LONGEST);
        self.faults.cut_until(nodes, others, until);
    }

    /// Stalls the link between a Redis connection and a leader, or restarts that leader behind a stall. Returns whether it did.
    fn disturb_connection(&mut self) -> SimResult<bool> {
        let Some((node, leader)) = self.draw_route_to_leader() else {
            return Ok(false);
        };
        let until = self.now + self.rng.u64(SECOND / 2..LONGEST);
        if self.rng.u8(0..4) == 0 && self.is_awake(leader) {
            self.stop_after(leader, 10 * MILLISECOND)?;
            self.faults.late_goodbye = Some((leader, node));
        } else {
            self.faults
                .stalls
                .extend([((node, leader), until), ((leader, node), until)]);
        }
        self.trace(|| {
            format!(
                "{} to {}: disturbed until {}",
                node.0,
                leader.0,
                until - BEGIN
            )
        });
        self.count("disturbed connections");
        Ok(true)
    }

    /// Whether, for each partition of a node, another member has a state from which this node's log goes on.
    fn has_spare_states(&self, id: NodeId) -> bool {
        let Some(own) = self.machines.get(&id) else {
            return false;
        };
        let has_spare = |partition| {
            let others = own.layout.members(partition).iter().filter(|it| **it != id);
            let mut others = others.filter_map(|node| self.machines.get(node));
            others.any(|it| it.disk.synced_index(partition) >= own.disk.log_start(partition))
        };

        let has_own_stores = self.machines.values().all(|it| it.lost.is_empty());
        has_own_stores && own.layout.own_partitions().into_iter().all(has_spare)
    }

    /// Injects a random fault at a random node.
    pub(crate) fn inject_fault(&mut self) -> SimResult {
        self.faults.next_at = self.now + self.rng.u64(0..self.faults.pause);
        if self.rng.bool() && self.disturb_connection()? {
            return Ok(());
        }
        let nodes = self.nodes();
        let (Some(fault), Some(id), Some(other)) = (
            self.rng.choice(&self.faults.kinds).copied(),
            self.rng.choice(&nodes).copied(),
            self.rng.choice(&nodes).copied(),
        ) else {
            return Ok(());
        };
        let until = self.now + self.rng.u64(0..LONGEST);
        let (region, other_region) = (self.region_of(id), self.region_of(other));
        let (mut neighbours, mut others) = (nodes.clone(), nodes);
        neighbours.retain(|node| self.region_of(*node) == region);
        others.retain(|node| self.region_of(*node) == other_region);
        let is_up = self.is_awake(id);
        if !self.awaits_switch() && self.inject_strong_fault(region)? {
            return Ok(());
        }
        let what = match fault {
            Fault::Move | Fault::RemoveRegion if !self.are_founded() || self.awaits_switch() => {
                return Ok(());
            }
            Fault::Wipe | Fault::LoseState | Fault::SetAside if !self.may_lose_disks() => {
                return Ok(());
            }
            Fault::Crash if is_up => {
                self.crash(id)?;
                self.start_after(id, LONGEST);
                "crashes"
            }
            Fault::Stop if is_up => {
                self.stop_after(id, SECOND)?;
                "stopped nodes"
            }
            Fault::FillDisk if is_up => {
                let space = [DiskSpace::Borrowed, DiskSpace::Low, DiskSpace::Full];
                let space = self.rng.choice(space).unwrap_or_default();
                self.fill_disk(id, space, until)?;
                "full disks"
            }
            Fault::CrashRegion => {
                for &node in &neighbours {
                    if self.is_awake(node) {
                        self.crash(node)?;
                        self.start_after(node, LONGEST);
                    }
                }
                "crashes of a region"
            }
            Fault::Wipe if is_up && neighbours.len() > 2 && self.faults.wiped.insert(region) => {
                self.crash(id)?;
                self.machine(id)?.disk = Disk::new(&mut self.rng.fork());
                self.start_after(id, LONGEST);
                "wiped disks"
            }
            Fault::LoseState
                if is_up && self.has_spare_states(id) && self.faults.damaged.insert(region) =>
            {
                // The disk with the last state must stay.
                self.faults.wiped.insert(region);
                self.crash(id)?;
                self.machine(id)?.disk.lose_values();
                self.start_after(id, LONGEST);
                "lost states"
            }
            Fault::SetAside
                if !self.regions.is_absent(region) && self.faults.wiped.insert(region) =>
            {
                let held = partitions(&self.layout).collect::<BTreeSet<_>>();
                // The operator brings all back together. Otherwise the first ones would give new members to their groups, whose
                // disks then disappear.
                let returns_at = self.now + self.rng.u64(0..LONGEST);
                for &node in &neighbours {
                    self.crash(node)?;
                    let empty = Disk::new(&mut self.rng.fork());
                    let machine = self.machine(node)?;
                    let disk = std::mem::replace(&mut machine.disk, empty);
                    machine.set_aside = Some((disk, returns_at));
                    machine.lost.clone_from(&held);
                    machine.lost.extend(partitions(&machine.layout));
                    self.start_after(node, LONGEST);
                }
                "regions without stores"
            }
            Fault::ChangeRelease if is_up && self.layout.cluster_version < CLUSTER_VERSION => {
                self.crash(id)?;
                let goes_back = self.rng.u8(0..4) == 0;
                self.machine(id)?.cluster_version = if goes_back {
                    self.layout.cluster_version
                } else {
                    CLUSTER_VERSION
                };
                self.start_after(id, SECOND);
                let mut present = self.machines.values();
                if present.all(|one| {
                    one.cluster_version == CLUSTER_VERSION || self.regions.is_absent(one.region)
                }) {
                    self.finish_upgrade()?;
                }
                "other releases"
            }
            Fault::Freeze if is_up => {
                self.machine(id)?.frozen_until = until;
                "frozen processes"
            }
            Fault::HangDisk if is_up => {
                self.machine(id)?.hangs_until = until;
                "hanging disks"
            }
            Fault::SlowDisks => {
                for machine in self.machines.values_mut().filter(|it| it.region == region) {
                    machine.throttle.latency =
                        self.rng.u64(..700 * MILLISECOND) >> self.rng.u8(..4);
                    machine.throttle.per_byte = self.rng.u64(..200);
                    machine.throttle.until = until;
                }
                "slow disks"
            }
            // Always the same clock of a region: the median would follow a wrong majority.
            Fault::JumpClock
                if neighbours.len() > 2
                    && *self.faults.bad_clocks.entry(region).or_insert(id) == id =>
            {
                let jump = self.draw_jump();
                self.machine(id)?.clock_jump = (jump, until);
                "wrong clocks"
            }
            // Only one region is wrong, and two others are there: otherwise nobody knows the time after a restart.
            Fault::JumpRegionClocks
                if self.layout.nodes.values().collect::<BTreeSet<_>>().len() > 2
                    && self.faults.bad_regions.iter().all(|bad| *bad == region)
                    && !self.strong.as_ref().is_some_and(Strong::has_wrong_clocks)
                    && neighbours.iter().all(|one| self.knows_time(*one)) =>
            {
                let jump = self.draw_jump();
                for node in neighbours {
                    self.machine(node)?.clock_jump = (jump, until);
                }
                self.faults.bad_regions.insert(region);
                "wrong clocks of a region"
            }
            // A change of members needs all of them.
            Fault::Move if neighbours.len() > 3 && self.regions.lost.is_none() => {
                self.layout.epoch += 1;
                for keyspace in self.layout.keyspaces.values_mut() {
                    for replicas in keyspace.replicas.values_mut() {
                        if let Some(replicas) = replicas.get_mut(&region) {
                            let count = replicas.len();
                            replicas.clone_from(&neighbours);
                            self.rng.shuffle(replicas);
                            replicas.truncate(count);
                        }
                        if let Some(members) = replicas.get_mut(&RegionId::ALL) {
                            let mut next = neighbours.clone();
                            self.rng.shuffle(&mut next);
                            let own = members.iter_mut().filter(|node| neighbours.contains(node));
                            own.zip(next).for_each(|(member, next)| *member = next);
                        }
                    }
                }
                for node in self.nodes() {
                    self.learn_layout(node);
                }
                "moved partitions"
            }
            Fault::RemoveRegion if self.remove_region(region) => "leaving regions",
            Fault::CutLink => {
                self.faults.cuts.insert((id, other), until);
                "cut links"
            }
            Fault::CutRegions if region != other_region => {
                self.cut_off(&neighbours, &others);
                "regions cut off"
            }
            Fault::StallLink => {
                let stalled = if region == other_region {
                    vec![other]
                } else {
                    others
                };
                for other in stalled {
                    self.faults
                        .stalls
                        .extend([((id, other), until), ((other, id), until)]);
                }
                "stalled links"
            }
            Fault::Lose => {
                self.faults.many_lost_until = until;
                "bursts of loss"
            }
            Fault::Disconnect if id != other => {
                self.disconnect(id, other);
                "broken connections"
            }
            // Not possible now.
            Fault::Crash
            | Fault::Stop
            | Fault::Wipe
            | Fault::LoseState
            | Fault::SetAside
            | Fault::ChangeRelease
            | Fault::Freeze
            | Fault::HangDisk
            | Fault::FillDisk
            | Fault::JumpClock
            | Fault::JumpRegionClocks
            | Fault::Move
            | Fault::RemoveRegion
            | Fault::CutRegions
            | Fault::Disconnect => return Ok(()),
        };
        self.trace(|| format!("{}: {what}, until {}", id.0, until - BEGIN));
        self.count(what);
        Ok(())
    }
}
