//! A region leaves the cluster, and later returns with empty disks.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::node::{Keyspace, Layout, SettledReport};
use sterna_core::{CLUSTER_VERSION, NodeId, PartitionId, RegionId};
use sterna_test_support::history::SimResult;

use crate::machine::{Disk, Machine};
use crate::simulation::{SECOND, Simulation};

/// The regions that leave or join.
#[derive(Default)]
pub(crate) struct RegionChanges {
    /// This one is leaving or joining now.
    changing: Option<RegionId>,
    /// What the nodes have reported. Some of it is old.
    reports: BTreeMap<NodeId, SettledReport>,
    absent: Option<AbsentRegion>,
    /// This one never returns.
    pub(crate) lost: Option<RegionId>,
    /// Whether a region has returned with empty disks.
    pub(crate) has_added_any: bool,
}

/// A region that has left.
struct AbsentRegion {
    id: RegionId,
    nodes: BTreeSet<NodeId>,
    /// For each partition.
    replicas: Vec<Vec<NodeId>>,
    returns_at: u64,
}

impl RegionChanges {
    pub(crate) fn is_absent(&self, region: RegionId) -> bool {
        let absent = self.absent.as_ref();
        absent.is_some_and(|absent| absent.id == region) || self.lost == Some(region)
    }

    /// Whether a region is leaving or joining. It may refuse requests.
    pub(crate) fn is_changing(&self, region: RegionId) -> bool {
        self.changing == Some(region)
    }

    pub(crate) fn are_complete(&self) -> bool {
        self.changing.is_none() && self.absent.is_none()
    }
}

impl Simulation {
    /// The keyspaces that are not strong.
    pub(crate) fn keyspaces(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        let keyspaces = self.layout.keyspaces.values_mut();
        keyspaces.filter(|keyspace| !keyspace.is_strong())
    }

    pub(crate) fn announce_layout(&mut self) {
        self.layout.epoch += 1;
        for node in self.nodes() {
            self.learn_layout(node);
        }
    }

    /// Lets a region leave, unless it is the only one, or another one leaves or is absent. Returns whether it does.
    pub(crate) fn remove_region(&mut self, region: RegionId) -> bool {
        let present: BTreeSet<&RegionId> = self.layout.nodes.values().collect();
        if present.len() < 2 || self.regions.changing.is_some() || self.regions.absent.is_some() {
            return false;
        }
        if !self.remove_members(region) {
            return false;
        }
        self.keyspaces().for_each(|keyspace| {
            keyspace.closing.insert(region);
        });
        self.regions.changing = Some(region);
        self.announce_layout();
        true
    }

    /// When a node learns that its region is leaving, the region may lose its links. Its last writes are then late.
    pub(crate) fn cut_off_leaving_region(&mut self, node: NodeId) {
        let region = self.region_of(node);
        let is_leaving = self
            .keyspaces()
            .any(|keyspace| keyspace.closing.contains(&region));
        if is_leaving && self.rng.bool() {
            let (own, others): (Vec<_>, Vec<_>) = self
                .nodes()
                .into_iter()
                .partition(|other| self.region_of(*other) == region);
            self.cut_off(&own, &others);
        }
    }

    /// Lets a region return with empty disks.
    fn add_region(&mut self, absent: AbsentRegion) -> SimResult {
        let AbsentRegion {
            id: region,
            nodes,
            replicas,
            ..
        } = absent;
        let added = nodes.iter().map(|node| (*node, region));
        self.layout.nodes.extend(added);
        let mut replicas = replicas.into_iter();
        for keyspace in self.keyspaces() {
            keyspace.joining.insert(region);
            for (regions, own) in keyspace.replicas.values_mut().zip(replicas.by_ref()) {
                regions.insert(region, own);
            }
        }
        self.restore_members();
        self.regions.has_added_any = true;
        self.regions.changing = Some(region);
        // Its new groups begin at index 1.
        self.states.retain(|(of, _, _), _| *of != region);
        self.announce_layout();
        for node in nodes {
            let layout = Layout {
                me: node,
                region,
                ..self.layout.clone()
            };
            let disk = Disk::new(&mut self.rng.fork());
            let machine = self.machine(node)?;
            (machine.layout, machine.disk) = (layout, disk);
            // New nodes run the new release.
            machine.cluster_version = CLUSTER_VERSION;
            machine.set_aside = None;
            machine.lost.clear();
            self.start_after(node, SECOND);
        }
        Ok(())
    }

    /// Reports what a node has found settled, and completes the change if it can.
    pub(crate) fn continue_region_change(&mut self, reporter: NodeId) -> SimResult {
        let now = self.now;
        let absent = &mut self.regions.absent;
        if let Some(returning) = absent.take_if(|absent| absent.returns_at <= now) {
            return self.add_region(returning);
        }
        let Some(region) = self.regions.changing else {
            return Ok(());
        };
        let present = self.present(reporter);
        let process = self.machine(reporter)?.process.as_ref();
        let report = process.map(|process| process.node.view(present).settled);
        if let Some(report) = report.filter(|_| self.rng.bool()) {
            self.regions.reports.insert(reporter, report);
        }
        if !self.layout.unsettled(&self.regions.reports).is_empty() {
            return Ok(());
        }
        self.regions.changing = None;
        self.keyspaces()
            .for_each(|keyspace| keyspace.joining.clear());
        let closing = self.keyspaces();
        let is_leaving = closing.filter_map(|one| one.closing.take(&region)).count() > 0;
        if !is_leaving {
            self.count("regions added");
            return Ok(());
        }
        let mut replicas = Vec::new();
        for keyspace in self.keyspaces() {
            let own = keyspace.replicas.values_mut();
            replicas.extend(own.filter_map(|regions| regions.remove(&region)));
        }
        let own = self.layout.nodes.extract_if(.., |_, of| *of == region);
        let nodes: BTreeSet<NodeId> = own.map(|(node, _)| node).collect();
        for &node in &nodes {
            // Its last messages may still arrive.
            self.end(node)?;
        }
        // A region that is alone can only trust its clocks.
        for other in self.layout.nodes.values().copied().collect::<BTreeSet<_>>() {
            self.set_clocks_right(other);
        }
        self.regions.absent = Some(AbsentRegion {
            id: region,
            nodes,
            replicas,
            returns_at: self.now + self.rng.u64(0..2 * SECOND),
        });
        self.announce_layout();
        self.tables.on_region_removed(region);
        self.count("regions removed");
        Ok(())
    }

    /// A machine with a replica of a partition.
    pub(crate) fn holder(&self, partition: PartitionId) -> Option<&Machine> {
        let replicas = self.layout.regions(partition)?.values().flatten();
        let mut machines = replicas.filter_map(|node| self.machines.get(node));
        machines.find(|machine| !self.regions.is_absent(machine.region))
    }
}
