//! Runs with strong keyspaces: their layout, their own faults, and a lock with a time to live.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use sterna_core::node::{Keyspace, Layout};
use sterna_core::{
    Condition, Duration, KeyspaceId, NodeId, Operation, PartitionId, RegionId, Timestamp, Write,
    WriteOp,
};
use sterna_test_support::history::{SimResult, Span};

use crate::faults::LONGEST;
use crate::layout::{KEYSPACE, partitions};
use crate::machine::{Disk, Machine, Process};
use crate::simulation::{MILLISECOND, SECOND, Simulation};

/// An ordinary keyspace without clients. Like that of the topology, it tells the regions each other's time.
const REGIONAL: KeyspaceId = KeyspaceId(100);
/// The longest time that a message takes between two regions.
const DELAY_MAX: u64 = 200 * MILLISECOND;
const LOCK_TTL: u64 = 5 * SECOND;
/// A lock may end so much earlier: three times `max_offset`, and a round trip.
const LOCK_ERROR_MAX: u64 = 1_500 * MILLISECOND + 2 * DELAY_MAX;

/// What such a run remembers.
pub(crate) struct Strong {
    delays: BTreeMap<(RegionId, RegionId), u64>,
    /// The number of regions with replicas.
    regions: usize,
    /// The keyspaces before a region has left.
    before: Vec<(KeyspaceId, Keyspace)>,
    /// Disks or a region were lost. A second loss could destroy the majority.
    has_loss: bool,
    /// A region has started with wrong clocks.
    has_wrong_clocks: bool,
    /// Nodes that have yet to learn that the process of another has ended. What they send cannot reach its next one, which may have
    /// another disk.
    pub(crate) broken: BTreeSet<(NodeId, NodeId)>,
    locks: BTreeMap<Timestamp, Span>,
}

/// Takes the lock, unless somebody has it.
pub(crate) fn take_lock() -> Operation {
    let op = WriteOp::Put {
        value: "taken".into(),
        context: None,
    };
    let write = Write {
        condition: Some(Condition::Absent),
        ..Write::new("lock".into(), op)
    };
    Operation::WriteWithTtl(Box::new(write), Duration::from_micros(LOCK_TTL))
}

/// The members of the strong partitions.
fn members(layout: &mut Layout) -> impl Iterator<Item = &mut Vec<NodeId>> {
    let partitions = layout.keyspaces.values_mut();
    let partitions = partitions.flat_map(|keyspace| keyspace.replicas.values_mut());
    partitions.filter_map(|regions| regions.get_mut(&RegionId::ALL))
}

impl Strong {
    /// Makes the keyspaces of a layout strong, in most of its regions.
    pub(crate) fn draw(layout: &mut Layout, rng: &mut Rng) -> Self {
        let all: BTreeSet<RegionId> = layout.nodes.values().copied().collect();
        let mut order = Vec::from_iter(all.iter().copied());
        rng.shuffle(&mut order);
        if rng.u8(0..4) == 0 {
            order.truncate(rng.usize(1..=order.len()));
        }
        let regional = layout.keyspaces.get(&KEYSPACE).cloned();
        let keyspaces = layout.keyspaces.values_mut();
        for regions in keyspaces.flat_map(|keyspace| keyspace.replicas.values_mut()) {
            let own: Vec<&Vec<NodeId>> = order.iter().filter_map(|it| regions.get(it)).collect();
            let voters: usize = own.iter().map(|nodes| nodes.len()).sum();
            // As in a topology file, no region may have half of the voters, unless there are only two.
            let limit = voters.saturating_sub(usize::from(own.len() > 2)) / 2;
            let is_even = own.len() == 1 || own.iter().all(|nodes| nodes.len() <= limit);
            let count = if is_even { usize::MAX } else { 1 };
            let members = own.iter().flat_map(|nodes| nodes.iter().take(count));
            *regions = BTreeMap::from([(RegionId::ALL, members.copied().collect())]);
        }
        layout.keyspaces.extend(regional.map(|mut keyspace| {
            let first = keyspace.replicas.pop_first();
            keyspace.replicas = first.map(|(_, regions)| (0, regions)).into_iter().collect();
            (REGIONAL, keyspace)
        }));
        let longest = rng.choice([DELAY_MAX / 10, DELAY_MAX]).unwrap_or(DELAY_MAX);
        let pairs = all
            .iter()
            .flat_map(|one| all.range(one..).map(|other| (*one, *other)));
        Self {
            delays: pairs
                .map(|pair| (pair, rng.u64(MILLISECOND..longest)))
                .collect(),
            regions: order.len(),
            before: Vec::new(),
            has_loss: false,
            has_wrong_clocks: false,
            broken: BTreeSet::new(),
            locks: BTreeMap::new(),
        }
    }

    /// The time that messages take between two regions.
    pub(crate) fn delay(&self, (one, other): (RegionId, RegionId)) -> u64 {
        let pair = (one.min(other), one.max(other));
        self.delays.get(&pair).copied().unwrap_or(DELAY_MAX)
    }

    pub(crate) fn has_wrong_clocks(&self) -> bool {
        self.has_wrong_clocks
    }

    /// A client has taken the lock.
    pub(crate) fn on_locked(&mut self, timestamp: Timestamp, span: Span) {
        self.locks.insert(timestamp, span);
    }

    /// Checks that nobody has got the lock long before its time to live had passed.
    pub(crate) fn check_locks(&self) -> SimResult {
        for (first, next) in self.locks.values().zip(self.locks.values().skip(1)) {
            if next.ended + LOCK_ERROR_MAX < first.began + LOCK_TTL {
                return Err(format!("the lock of {first:?} was taken at {next:?}"));
            }
        }
        Ok(())
    }
}

impl Simulation {
    /// Whether a node or a region may lose their disks now: the others have a majority, and keep it.
    pub(crate) fn may_lose_disks(&mut self) -> bool {
        let is_spare = self.has_spare_region();
        let Some(strong) = &mut self.strong else {
            return true;
        };
        let has_three = |partition| self.layout.members(partition).len() > 2;
        let is_single_region = strong.regions == 1 && partitions(&self.layout).all(has_three);
        let may_lose = !strong.has_loss
            && self.regions.are_complete()
            && !strong.has_wrong_clocks
            && (is_spare || is_single_region);
        strong.has_loss |= may_lose;
        may_lose
    }

    /// Whether the strong keyspaces can do without any one region. A change of members waits for all new ones.
    fn has_spare_region(&self) -> bool {
        let is_moving = |(id, machine): (&NodeId, &Machine)| {
            let view = |process: &Process| process.node.view(self.present(*id));
            machine.layout.epoch < self.layout.epoch
                || machine
                    .process
                    .as_ref()
                    .is_some_and(|it| view(it).moving > 0)
        };
        self.strong
            .as_ref()
            .is_some_and(|strong| strong.regions > 2)
            && self.regions.are_complete()
            && self.are_founded()
            && !self.machines.iter().any(is_moving)
    }

    /// Whether all members of strong partitions have begun. Until then, they need each other, and must not be changed.
    pub(crate) fn are_founded(&self) -> bool {
        let has_log = |node: &NodeId, partition: PartitionId| {
            let process = self.machines.get(node).and_then(|it| it.process.as_ref());
            let applied = process.and_then(|process| process.node.applied(partition));
            applied.is_some_and(|applied| applied.state.last_applied.index > 0)
        };
        let is_founded = |partition| {
            let mut members = self.layout.members(partition).iter();
            members.all(|node| has_log(node, partition))
        };
        self.strong.is_none() || partitions(&self.layout).all(is_founded)
    }

    /// Sometimes injects a fault that only strong keyspaces have to survive. Returns whether it did.
    pub(crate) fn inject_strong_fault(&mut self, region: RegionId) -> SimResult<bool> {
        let is_first = self
            .strong
            .as_ref()
            .is_some_and(|it| !it.has_loss && !it.has_wrong_clocks);
        if !is_first
            || self.rng.u8(0..4) > 0
            || !self.has_spare_region()
            || !self.faults.bad_regions.is_empty()
        {
            return Ok(false);
        }
        let (own, others): (Vec<_>, Vec<_>) =
            (self.nodes().into_iter()).partition(|node| self.region_of(*node) == region);
        own.iter().try_for_each(|node| self.crash(*node))?;
        let kind = self.rng.u8(0..4);
        if let Some(strong) = &mut self.strong {
            (strong.has_wrong_clocks, strong.has_loss) = (kind == 0, kind > 0);
        }
        let what = match kind {
            0 => {
                let jump = (self.draw_jump(), self.now + 3 * LONGEST);
                for &node in &own {
                    self.machine(node)?.clock_jump = jump;
                    self.start_after(node, SECOND);
                }
                // It cannot learn the time from a majority of the regions.
                let other = self.rng.choice(&others).map(|node| self.region_of(*node));
                let mut far = others;
                far.retain(|node| Some(self.region_of(*node)) == other);
                self.faults.cut_until(&own, &far, jump.1);
                "regions that start with wrong clocks"
            }
            1 => {
                for &node in &own {
                    self.machine(node)?.disk = Disk::new(&mut self.rng.fork());
                    self.start_after(node, SECOND);
                }
                self.cut_off(&own, &others);
                "wiped regions"
            }
            _ => {
                self.regions.lost = Some(region);
                if kind == 2 {
                    self.remove_by_force(region);
                }
                "lost regions"
            }
        };
        self.trace(|| format!("{what}: {region:?}"));
        self.count(what);
        Ok(true)
    }

    fn remove_by_force(&mut self, region: RegionId) {
        self.layout.nodes.retain(|_, of| *of != region);
        let nodes = self.layout.nodes.clone();
        members(&mut self.layout).for_each(|all| all.retain(|node| nodes.contains_key(node)));
        for regions in self.keyspaces().flat_map(|it| it.replicas.values_mut()) {
            regions.remove(&region);
        }
        self.announce_layout();
    }

    /// Takes the nodes of a region out of the strong partitions. Returns false if they cannot do without them.
    pub(crate) fn remove_members(&mut self, region: RegionId) -> bool {
        let Some(strong) = &mut self.strong else {
            return true;
        };
        let nodes = self.layout.nodes.clone();
        let stays = |node: &NodeId| nodes.get(node) != Some(&region);
        let has_others = members(&mut self.layout).all(|all| all.iter().any(stays));
        if strong.has_loss || strong.has_wrong_clocks || !has_others {
            return false;
        }
        let keyspaces = self.layout.keyspaces.clone().into_iter();
        strong.before = keyspaces.filter(|(_, it)| it.is_strong()).collect();
        members(&mut self.layout).for_each(|all| all.retain(stays));
        true
    }

    /// Undoes [`Simulation::remove_members`].
    pub(crate) fn restore_members(&mut self) {
        let before = self.strong.iter_mut().flat_map(|it| it.before.drain(..));
        self.layout.keyspaces.extend(before);
    }

    /// Waits until each strong partition has all its replicas, and the first of them that is not lost leads.
    pub(crate) fn wait_for_strong_groups(&mut self) -> SimResult {
        if self.strong.is_none() {
            return Ok(());
        }
        // A transfer that has failed is repeated after a minute. The clients would only make that longer to simulate.
        self.clients.stop();
        self.connections.pause(true);
        if self.strong.as_ref().is_some_and(Strong::has_wrong_clocks) {
            self.run(2 * LONGEST)?;
        }

        // A follower gets one segment of the archive in each round trip, and under the tiny limits a segment may have only two
        // entries. So a replay may take longer than anything else, but only as long as it gains.
        let mut left_before = None;
        while !self.calms_within(100 * SECOND)? {
            let left = self.entries_to_replay();
            let gains = left_before.map_or(left > 0, |before| left < before);
            if !gains {
                let restless = self.nodes().into_iter().filter(|it| !self.is_calm(*it));
                return Err(format!(
                    "strong partitions have not recovered on {:?}",
                    Vec::from_iter(restless)
                ));
            }
            left_before = Some(left);
        }

        self.clients.next_at = self.now;
        self.connections.pause(false);
        Ok(())
    }

    /// Runs until all nodes are calm, or for this long.
    fn calms_within(&mut self, time: u64) -> SimResult<bool> {
        let end = self.now + time;
        while self.now < end {
            if self.regions.are_complete() && self.nodes().into_iter().all(|it| self.is_calm(it)) {
                return Ok(true);
            }
            self.run(250 * MILLISECOND)?;
        }
        Ok(false)
    }

    /// The log entries that strong replicas lack. Only those count that have lately gained on their leaders.
    fn entries_to_replay(&self) -> u64 {
        let views = self.nodes().into_iter().filter_map(|it| self.view_of(it));
        let replicas = views.flat_map(|view| view.catching_up);
        let gaining = replicas.filter(|(partition, replica)| {
            self.layout.is_strong(partition.keyspace) && replica.seconds_left.is_some()
        });
        gaining.map(|(_, replica)| replica.entries_behind).sum()
    }

    fn is_calm(&self, id: NodeId) -> bool {
        let is_present = |node: &NodeId| !self.regions.is_absent(self.region_of(*node));
        let Some(process) = self.machines.get(&id).and_then(|it| it.process.as_ref()) else {
            return !is_present(&id);
        };
        let view = process.node.view(self.present(id));
        let has_first_leader = |partition| {
            let members = self.layout.members(partition);
            !members.contains(&id)
                || view.leaders.get(&partition) == members.iter().find(|it| is_present(it))
        };
        view.with_leader == view.partitions
            && view.moving == 0
            && partitions(&self.layout).all(has_first_leader)
    }
}
