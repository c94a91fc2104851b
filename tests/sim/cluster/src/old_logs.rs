//! `--old-logs`: a cluster starts on the disks that an earlier release has left when all its nodes were killed.
//!
//! Each Raft group has a log of a cluster version below the lowest at which a node runs. Its last entries are not committed, its replicas
//! have applied different parts of it, and none of its writes has reached another region.
//!
//! - Nodes crash while they replay their logs, and no read misses a write that its region has acknowledged.
//! - A region serves while one of its nodes is down.
//! - In the end all partitions have risen, and all replicas have each acknowledged write exactly once.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use sterna_consensus::{
    Entry, HardState, LogStart, LogWrite, Membership, Payload, Persist, Position, ReplicaId, Saved,
};
use sterna_core::node::{Applier, StoreOp, encode, replica_id};
use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Command, FIRST_CLUSTER_VERSION, KeyspaceId, NodeId,
    Origin, PartitionId, RegionId, Timestamp, Wall, Write, WriteOp,
};
use sterna_test_support::history::SimResult;

use crate::counters::{COUNTER, Run, STRONG, draw_cluster};
use crate::layout::{KEYSPACE, TASKS, plain_keyspace};
use crate::machine::Disk;
use crate::simulation::{BEGIN, MILLISECOND, SECOND};

/// The term of the only leader that an old group has had.
const TERM: u64 = 1;
/// The first cluster versions that had keyspaces for Redis clients, and strong ones.
const FIRST_REDIS_VERSION: u16 = 4;
const FIRST_STRONG_VERSION: u16 = 7;

/// The additions that each Raft group has acknowledged before the upgrade.
type Acknowledged = BTreeMap<(KeyspaceId, RegionId), i128>;

/// Runs one seed. Returns how often each kind of event happened.
pub(crate) fn run_seed(seed: u64, is_traced: bool) -> SimResult<BTreeMap<&'static str, u64>> {
    let mut run = draw_run(Rng::with_seed(seed), is_traced);
    let acknowledged = run.write_old_logs()?;

    let absent = run.crash_while_rising(&acknowledged)?;
    let mut present = run.simulation.nodes();
    present.retain(|it| Some(*it) != absent);
    run.add_some_to(&present, KEYSPACE)?;
    if run.additions.contains_key(&STRONG) {
        run.add_some_to(&present, STRONG)?;
    }

    if let Some(node) = absent {
        run.simulation.start_after(node, SECOND);
    }
    if run.simulation.rng.bool() {
        run.simulation.finish_upgrade()?;
    }
    run.converge()?;
    run.check_versions()?;
    Ok(run.simulation.counts)
}

/// Three regions of one or three nodes, which also have a keyspace for Redis clients. Its records are converted to head rows.
fn draw_run(mut rng: Rng, is_traced: bool) -> Run {
    let size = if rng.u8(..4) == 0 { 1 } else { 3 };
    let mut layout = draw_cluster(size, &mut rng);
    layout.cluster_version = CLUSTER_VERSION_MIN;
    layout.epoch = rng.u64(..2);

    let groups = layout.keyspaces.get(&KEYSPACE).into_iter();
    let groups = groups.flat_map(|it| it.replicas.values().cloned());
    let mut redis = plain_keyspace();
    redis.replicas = groups.map(|it| (PartitionId::ONLY, it)).collect();
    layout.keyspaces.insert(TASKS, redis);

    let mut run = Run::new(layout, rng, is_traced);
    for machine in run.simulation.machines.values_mut() {
        machine.cluster_version = CLUSTER_VERSION;
    }
    run
}

impl Run {
    fn write_old_logs(&mut self) -> SimResult<Acknowledged> {
        let mut acknowledged = Acknowledged::new();

        for (keyspace, placed) in self.simulation.layout.keyspaces.clone() {
            let lowest = match keyspace {
                TASKS => FIRST_REDIS_VERSION,
                STRONG => FIRST_STRONG_VERSION,
                _ => FIRST_CLUSTER_VERSION,
            };
            let cluster_version = self.simulation.rng.u16(lowest..CLUSTER_VERSION_MIN);

            for (index, groups) in placed.replicas {
                for (region, members) in groups {
                    let partition = PartitionId { keyspace, index };
                    let count = self.write_old_log(partition, region, members, cluster_version)?;
                    acknowledged.insert((keyspace, region), count);
                }
            }
        }
        Ok(acknowledged)
    }

    /// Gives each member of a group its share of a log. Returns how many additions a majority has.
    fn write_old_log(
        &mut self,
        partition: PartitionId,
        region: RegionId,
        mut members: Vec<NodeId>,
        cluster_version: u16,
    ) -> SimResult<i128> {
        let mut voters = Vec::new();
        for &node in &members {
            voters.push(replica_id(node, self.simulation.machine(node)?.disk.id));
        }

        let mut rng = self.simulation.rng.fork();
        let mut log = OldLog::new(partition, region, voters, cluster_version);
        let (acknowledged, unknown) = (rng.u8(1..30), rng.u8(..4));
        (0..acknowledged).for_each(|_| log.add());
        let committed = log.entries.len();
        (0..unknown).for_each(|_| log.add());

        let additions = self.additions.entry(partition.keyspace).or_default();
        additions.acknowledged += i128::from(acknowledged);
        additions.unknown += i128::from(unknown);

        rng.shuffle(&mut members);
        let majority = members.len() / 2 + 1;
        for (rank, node) in members.into_iter().enumerate() {
            let shortest = if rank < majority { committed } else { 1 };
            let logged = rng.usize(shortest..=log.entries.len());
            let applied = rng.usize(1..=logged.min(committed));

            let disk = &mut self.simulation.machine(node)?.disk;
            log.store(disk, logged, applied)?;
            if rng.u8(..3) == 0 && applied > 1 {
                log.compact(disk, applied);
            }

            // The disk shows its logs only after a restart.
            disk.crash(&mut rng);
        }
        Ok(acknowledged.into())
    }

    /// Crashes nodes, and reads in between. Returns a node that stays down, if its region has others.
    fn crash_while_rising(&mut self, acknowledged: &Acknowledged) -> SimResult<Option<NodeId>> {
        let mut nodes = self.simulation.nodes();
        self.simulation.rng.shuffle(&mut nodes);

        let has_neighbours = self.nodes_of(RegionId(1)).len() > 1;
        let absent = nodes.pop_if(|_| has_neighbours);
        if let Some(node) = absent {
            self.simulation.crash(node)?;
        }

        for round in 1..=20 {
            let pause = self.simulation.rng.u64(..150 * MILLISECOND);
            self.wait(pause)?;

            let node = *self.simulation.rng.choice(&nodes).ok_or("no node")?;
            if !self.simulation.is_awake(node) {
                continue;
            }
            if round % 5 == 0 {
                self.check_old_writes(node, acknowledged)?;
            }
            if self.lowest_version(node) < Some(CLUSTER_VERSION_MIN) {
                self.simulation.count("crashes before the rise");
            }

            self.simulation.crash(node)?;
            self.simulation.start_after(node, 200 * MILLISECOND);
        }
        Ok(absent)
    }

    fn check_old_writes(&mut self, node: NodeId, acknowledged: &Acknowledged) -> SimResult {
        let groups = [self.simulation.region_of(node), RegionId::ALL];
        let own = acknowledged
            .iter()
            .filter(|((_, group), _)| groups.contains(group));

        for (&(keyspace, _), &count) in own {
            match self.read(node, keyspace)? {
                Some(sum) if sum < count => {
                    return Err(format!(
                        "{} reads {sum} after {count} old additions",
                        node.0
                    ));
                }
                Some(_) => self.simulation.count("reads between crashes"),
                None => {}
            }
        }
        Ok(())
    }

    fn check_versions(&mut self) -> SimResult {
        // The regions have converged, but a partition may just be about to follow `upgrade finish`.
        self.wait(2 * SECOND)?;

        let wanted = self.simulation.layout.cluster_version;
        for node in self.simulation.nodes() {
            let found = self.lowest_version(node);
            if found != Some(wanted) {
                return Err(format!("{} stays at {found:?}, not {wanted}", node.0));
            }
        }
        self.simulation.audit()
    }

    /// The lowest cluster version among the replicas of a node that runs.
    fn lowest_version(&self, id: NodeId) -> Option<u16> {
        let node = &self.simulation.machines.get(&id)?.process.as_ref()?.node;
        let replicas = node.digests().filter_map(|(it, _)| node.applied(it));
        replicas.map(|it| it.state.cluster_version).min()
    }
}

/// The longest log of a Raft group.
struct OldLog {
    partition: PartitionId,
    voters: Vec<ReplicaId>,
    entries: Vec<Entry>,
}

impl OldLog {
    fn new(
        partition: PartitionId,
        region: RegionId,
        voters: Vec<ReplicaId>,
        cluster_version: u16,
    ) -> Self {
        let entries = Saved::bootstrap(voters.iter().copied()).entries;
        let mut log = Self {
            partition,
            voters,
            entries,
        };

        let origin = Origin {
            region,
            incarnation: 1,
        };
        log.push(&Command::StartIncarnation { origin });
        if cluster_version > FIRST_CLUSTER_VERSION {
            log.push(&Command::Raise { cluster_version });
        }
        log
    }

    /// Adds 1 to the counter, and to a key of its own, so that a conversion has many records.
    fn add(&mut self) {
        let number = self.entries.len() as u64;
        let keys = [Bytes::from(COUNTER), number.to_string().into()];

        self.push(&Command::Write {
            clock: Timestamp::at(Wall(BEGIN - 60 * SECOND + number * MILLISECOND)),
            rules: plain_keyspace().rules,
            writes: keys.map(|key| Write::new(key, WriteOp::Add(1))).into(),
        });
    }

    fn push(&mut self, command: &Command) {
        self.entries.push(Entry {
            term: TERM,
            payload: Payload::Command(encode(command)),
        });
    }

    /// Writes the entries up to the index `logged`, and applies them up to the index `applied`.
    fn store(&self, disk: &mut Disk, logged: usize, applied: usize) -> SimResult {
        let first = |count| Vec::from_iter(self.entries.iter().take(count).cloned());
        let hard_state = HardState {
            term: TERM,
            ..HardState::default()
        };
        let log = LogWrite {
            entries: first(logged),
            ..LogWrite::default()
        };
        let write = Persist {
            hard_state: Some(hard_state),
            log: Some(log),
            ..Persist::default()
        };
        disk.write_log(self.partition, write);
        disk.sync_logs();

        let opened = Applier::open(1, &[self.partition], disk);
        let (mut applier, _) = opened.map_err(|error| error.to_string())?;
        let apply = StoreOp::Apply(self.partition, 1, first(applied));

        disk.begin_batch();
        let staged = applier.stage(vec![apply], disk);
        staged.map_err(|error| error.to_string())?;
        disk.sync_values();
        Ok(())
    }

    /// Deletes the entries up to an index, so that a member which lacks them needs a snapshot.
    fn compact(&self, disk: &mut Disk, index: usize) {
        let log_start = LogStart {
            position: Position {
                term: TERM,
                index: index as u64,
            },
            membership: Membership::of(self.voters.iter().copied()),
        };
        let write = Persist {
            log_start: Some(log_start),
            ..Persist::default()
        };
        disk.write_log(self.partition, write);
        disk.sync_logs();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_seeds_hold() {
        let mut all = BTreeMap::<_, u64>::new();
        for seed in 0..40 {
            let counts = run_seed(seed, false).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
            for (what, count) in counts {
                *all.entry(what).or_default() += count;
            }
        }

        for wanted in [
            "crashes before the rise",
            "interrupted conversions",
            "raised levels",
            "reads between crashes",
            "snapshots",
        ] {
            assert!(all.get(wanted) > Some(&1), "{wanted}: {all:?}");
        }
    }
}
