//! `--new-keyspaces`: keyspaces are created and moved while nodes are down, cut off or wiped. Nodes learn of each change late.
//!
//! - All replicas of a group have the same first entry.
//! - A write that a region has acknowledged is never absent there.
//! - A keyspace that is created while one node is down takes writes without that node.
//! - In the end, all replicas are complete, and all writes can be read.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use sterna_consensus::Entry;
use sterna_core::node::{DiskId, Input, Keyspace, Layout, RequestId};
use sterna_core::replicate::Settings;
use sterna_core::{
    Consistency, Data, Duration, KeyspaceId, NodeId, Operation, Outcome, PartitionId, ReadWhat,
    RegionId, Request, Write, WriteOp,
};
use sterna_test_support::history::SimResult;

use crate::layout::{KEYSPACE, draw_layout, plain_keyspace};
use crate::machine::Disk;
use crate::simulation::{MILLISECOND, SECOND, Simulation};

/// How many random actions a run has.
const ACTIONS: usize = 30;
/// The id of the first new keyspace.
const FIRST_ID: u32 = 100;

/// A key that was written once: its keyspace, its Raft group and its name.
type Key = (KeyspaceId, RegionId, u64);

struct Run {
    simulation: Simulation,
    created: Vec<PartitionId>,
    down: BTreeSet<NodeId>,
    /// A second lost disk could take a majority with it. An unknown disk counts as a lost one.
    has_lost_disk: bool,
    first_entries: BTreeMap<(RegionId, PartitionId), Entry>,
    /// The keys of the requests that have been sent, by their numbers.
    requests: Vec<Key>,
    acknowledged: BTreeSet<Key>,
    /// The keys that a read has found.
    found: BTreeSet<Key>,
}

/// Runs one seed. Returns how often each kind of event happened.
pub(crate) fn run_seed(seed: u64, is_traced: bool) -> SimResult<BTreeMap<&'static str, u64>> {
    let mut rng = Rng::with_seed(seed);
    let layout = draw_cluster(&mut rng);
    let mut run = Run {
        simulation: Simulation::scripted(layout, Settings::default(), rng),
        created: Vec::new(),
        down: BTreeSet::new(),
        has_lost_disk: false,
        first_entries: BTreeMap::new(),
        requests: Vec::new(),
        acknowledged: BTreeSet::new(),
        found: BTreeSet::new(),
    };
    run.simulation.is_traced = is_traced;
    run.wait(SECOND)?;

    if run.simulation.rng.bool() {
        run.begin_without_a_node()?;
    }
    for _ in 0..ACTIONS {
        run.act()?;
    }
    run.recover()?;
    Ok(run.simulation.counts)
}

/// One or two regions of three to five nodes, without keyspaces.
fn draw_cluster(rng: &mut Rng) -> Layout {
    let mut nodes = BTreeMap::new();
    for region in 1..=rng.u32(1..=2) {
        let ids = (1..=rng.u32(3..=5)).map(|number| NodeId(10 * region + number));
        nodes.extend(ids.map(|id| (id, RegionId(region))));
    }

    let mut layout = draw_layout(rng, false);
    layout.keyspaces.clear();
    layout.nodes = nodes;
    layout.partitions = 1;

    // Its partitions tell each region the cluster version, as those of the topology do on a server.
    let placed = draw_keyspace(&layout, false, rng);
    layout.keyspaces.insert(KEYSPACE, placed);
    layout
}

/// One partition with three replicas in each region. A strong one has three or five in all.
fn draw_keyspace(layout: &Layout, is_strong: bool, rng: &mut Rng) -> Keyspace {
    let mut groups: BTreeMap<RegionId, Vec<NodeId>> = BTreeMap::new();
    for (node, region) in &layout.nodes {
        let group = if is_strong { RegionId::ALL } else { *region };
        groups.entry(group).or_default().push(*node);
    }

    for members in groups.values_mut() {
        rng.shuffle(members);
        members.truncate(if members.len() > 6 { 5 } else { 3 });
    }
    Keyspace {
        replicas: BTreeMap::from([(0, groups)]),
        ..plain_keyspace()
    }
}

impl Run {
    fn begin_without_a_node(&mut self) -> SimResult {
        let victim = self.any_node();
        self.crash(victim)?;

        let mut up = self.simulation.nodes();
        up.retain(|node| *node != victim);
        let creator = self.simulation.rng.choice(&up).copied().unwrap_or(victim);
        self.create(creator);
        self.wait(6 * SECOND)?;

        for node in up {
            let key = self.write(node)?;
            self.wait(SECOND / 2)?;
            if key.is_none_or(|it| !self.acknowledged.contains(&it)) {
                return Err(format!(
                    "{} cannot write while {} is down",
                    node.0, victim.0
                ));
            }
        }
        self.simulation.count("keyspaces begun without a node");
        Ok(())
    }

    fn act(&mut self) -> SimResult {
        let node = self.any_node();
        let is_down = self.down.contains(&node);
        match self.simulation.rng.u8(..14) {
            _ if is_down && self.simulation.rng.bool() => self.start(node),
            _ if is_down => {}
            0..3 => self.create(node),
            3..5 => self.crash(node)?,
            5 if !self.has_lost_disk => self.wipe(node)?,
            6 => {
                let mut others = self.simulation.nodes();
                others.retain(|other| *other != node && self.simulation.rng.u8(..4) > 0);
                self.simulation.cut_off(&[node], &others);
                self.simulation.count("cuts");
            }
            7 => self.move_last(),
            8 => self.change_layout(|_| ()),
            9..12 => drop(self.write(node)?),
            _ => self.read_all(node)?,
        }

        let pause = self.simulation.rng.u64(10..600) * MILLISECOND;
        self.wait(pause)
    }

    fn any_node(&mut self) -> NodeId {
        let nodes = self.simulation.nodes();
        self.simulation.rng.choice(nodes).unwrap_or(NodeId(0))
    }

    fn crash(&mut self, node: NodeId) -> SimResult {
        self.down.insert(node);
        self.simulation.crash(node)
    }

    fn start(&mut self, node: NodeId) {
        self.down.remove(&node);
        self.simulation.start_after(node, 0);
    }

    fn wipe(&mut self, node: NodeId) -> SimResult {
        self.has_lost_disk = true;
        self.crash(node)?;

        let disk = Disk::new(&mut self.simulation.rng);
        self.simulation.machine(node)?.disk = disk;
        self.simulation.count("wiped disks");
        Ok(())
    }

    /// Creates a keyspace with the disks that a node knows. Some of these may be outdated.
    fn create(&mut self, creator: NodeId) {
        let simulation = &mut self.simulation;
        let view = simulation.view_of(creator);
        let disks: BTreeMap<NodeId, DiskId> = view.map(|it| it.disks).unwrap_or_default();
        if disks.len() < simulation.machines.len() {
            if self.has_lost_disk {
                return;
            }
            self.has_lost_disk = true;
            simulation.count("creations with unknown disks");
        }

        let is_strong = simulation.rng.u8(..3) == 0;
        let placed = draw_keyspace(&simulation.layout, is_strong, &mut simulation.rng);
        let keyspace = KeyspaceId(self.created.last().map_or(FIRST_ID, |it| it.keyspace.0 + 1));
        simulation.count("created keyspaces");

        self.created.push(PartitionId { keyspace, index: 0 });
        self.change_layout(|layout| {
            layout.keyspaces.insert(keyspace, placed);
            layout.founders.insert(keyspace, disks);
        });
    }

    fn move_last(&mut self) {
        let Some(&PartitionId { keyspace, .. }) = self.created.last() else {
            return;
        };
        let simulation = &mut self.simulation;
        let is_strong = simulation.layout.is_strong(keyspace);
        let placed = draw_keyspace(&simulation.layout, is_strong, &mut simulation.rng);
        simulation.count("moved keyspaces");

        self.change_layout(|layout| drop(layout.keyspaces.insert(keyspace, placed)));
    }

    fn change_layout(&mut self, change: impl FnOnce(&mut Layout)) {
        let before = self.simulation.layout.clone();
        let layout = &mut self.simulation.layout;
        layout.founders.clear();

        change(layout);
        layout.inherit_founders(&before);
        self.simulation.announce_layout();
    }

    /// Writes a new key to the newest keyspace.
    fn write(&mut self, node: NodeId) -> SimResult<Option<Key>> {
        let Some(&partition) = self.created.last() else {
            return Ok(None);
        };
        let name = self.requests.len() as u64;
        let key = (
            partition.keyspace,
            self.group(partition.keyspace, node),
            name,
        );

        let (value, context) = ("v".into(), None);
        let write = Write::new(name.to_string().into(), WriteOp::Put { value, context });
        self.send(node, key, Operation::Write(Box::new(write)))?;
        Ok(Some(key))
    }

    /// Reads all keys that the groups of a node's region have acknowledged.
    fn read_all(&mut self, node: NodeId) -> SimResult {
        for key @ (keyspace, group, name) in self.acknowledged.clone() {
            if group == self.group(keyspace, node) {
                let read = Operation::Read {
                    key: name.to_string().into(),
                    what: ReadWhat::Value,
                };
                self.send(node, key, read)?;
            }
        }
        Ok(())
    }

    fn group(&self, keyspace: KeyspaceId, node: NodeId) -> RegionId {
        if self.simulation.layout.is_strong(keyspace) {
            RegionId::ALL
        } else {
            self.simulation.region_of(node)
        }
    }

    fn send(&mut self, node: NodeId, key: Key, operation: Operation) -> SimResult {
        let arrived = self.simulation.present(node).time;
        let input = Input::Request {
            id: RequestId(self.requests.len() as u64),
            request: Box::new(Request::new(key.0, operation, Consistency::Regional)),
            arrived,
            deadline: arrived.after(Duration::from_secs(2)),
        };
        self.requests.push(key);
        self.simulation.input(node, input)
    }

    /// Lets time pass, and checks what has happened.
    fn wait(&mut self, time: u64) -> SimResult {
        self.simulation.run(time)?;
        self.simulation.take_pubsub_events();

        for (id, outcome) in self.simulation.take_replies() {
            let number = usize::try_from(id.0).ok();
            let key = *number
                .and_then(|it| self.requests.get(it))
                .ok_or("a reply to nothing")?;

            if let Outcome::Written(_) = outcome {
                self.acknowledged.insert(key);
                self.simulation.count("acknowledged writes");
            } else if let Outcome::Read(Data::Value(value), _) = outcome {
                if value.live.is_empty() {
                    return Err(format!("the acknowledged write {key:?} is lost"));
                }
                self.found.insert(key);
            }
        }
        self.check_first_entries()
    }

    fn check_first_entries(&mut self) -> SimResult {
        for (node, machine) in &self.simulation.machines {
            for &partition in &self.created {
                let saved = sterna_core::Disk::log(&machine.disk, partition);
                let whole = saved.filter(|it| it.log_start.position.index == 0);
                let Some(entry) = whole.and_then(|it| it.entries.into_iter().next()) else {
                    continue;
                };

                let group = (self.group(partition.keyspace, *node), partition);
                let first = self.first_entries.entry(group).or_insert(entry.clone());
                if *first != entry {
                    return Err(format!(
                        "{} begins {partition} with {entry:?}, another node with {first:?}",
                        node.0
                    ));
                }
            }
        }
        Ok(())
    }

    /// Starts all nodes, and waits until all replicas are complete and all writes were read.
    fn recover(&mut self) -> SimResult {
        for node in self.down.clone() {
            self.start(node);
        }
        self.found.clear();

        let mut waiting = Vec::new();
        for _ in 1..50 {
            self.wait(2 * SECOND)?;

            waiting = self.simulation.nodes();
            waiting.retain(|node| {
                let view = self.simulation.view_of(*node);
                view.is_none_or(|it| it.with_leader < it.partitions || it.moving > 0)
            });
            if waiting.is_empty() && self.found == self.acknowledged {
                return Ok(());
            }

            let node = self.any_node();
            self.read_all(node)?;
        }

        let unread = Vec::from_iter(self.acknowledged.difference(&self.found));
        Err(format!(
            "the nodes {waiting:?} lack replicas, and {unread:?} cannot be read"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_seeds_hold() {
        let mut events = BTreeSet::new();
        // In the last seed, a founder of a strong partition hears of it only after a move.
        for seed in (0..20).chain([274]) {
            let counts = run_seed(seed, false).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
            events.extend(counts.into_keys());
        }

        for wanted in [
            "keyspaces begun without a node",
            "creations with unknown disks",
            "moved keyspaces",
            "wiped disks",
            "cuts",
        ] {
            assert!(events.contains(wanted), "{wanted}: {events:?}");
        }
    }
}
