//! Reads what connections have written from disks, as a new leader would find it.

use sterna_consensus::Payload;
use sterna_core::evaluation::{
    Access, CommandBatch, EFFECTS_BYTES_MAX, EvalRound, Evaluate as _, Evaluated, EvictionWork,
    RegionRank, Reply, Task, TaskOutcome,
};
use sterna_core::node::StoreOp;
use sterna_core::state::KeyTime;
use sterna_core::{CLUSTER_VERSION, NodeId, PartitionId, Slot};
use sterna_test_support::history::SimResult;

use crate::layout::{QUEUES, partitions_of};
use crate::simulation::Simulation;

use super::checker::number;
use super::commands::{Command, trimmed_keys};

impl Simulation {
    /// The connections of a node's group whose trimmed keys these log entries change, with the partitions.
    pub(crate) fn trimmed_by(&self, node: NodeId, ops: &[StoreOp]) -> Vec<(usize, PartitionId)> {
        let mut found = Vec::new();
        let group = self.group_of(self.region_of(node));
        for op in ops {
            let StoreOp::Apply(partition, first, entries) = op else {
                continue;
            };
            if !self.has_queues(*partition) {
                continue;
            }

            let last = (group, *partition, first + entries.len() as u64 - 1);
            // Skip entries that another replica has already applied. A new region merges transactions key by key.
            let later = self.states.range(last..).next();
            let is_known = later.is_some_and(|(it, _)| (it.0, it.1) == (group, *partition));
            if is_known || self.regions.has_added_any {
                continue;
            }
            let local =
                (0..super::RANDOM_COUNT).filter(|it| self.group_of_connection(*it) == group);
            for connection in local {
                let keys = self.trimmed_keys_in(*partition, connection).concat();
                let has_key = |payload: &Payload| {
                    let Payload::Command(bytes) = payload else {
                        return false;
                    };
                    keys.iter()
                        .any(|key| bytes.windows(key.len()).any(|it| it == key.as_bytes()))
                };
                if entries.iter().any(|entry| has_key(&entry.payload)) {
                    found.push((connection, *partition));
                }
            }
        }
        found
    }

    /// Checks that a disk has only whole transactions and members of a connection.
    pub(crate) fn check_trimmed(
        &mut self,
        node: NodeId,
        connection: usize,
        partition: PartitionId,
    ) -> SimResult {
        let all = self.trimmed_keys_in(partition, connection);
        all.iter()
            .try_for_each(|keys| self.check_trimmed_keys(node, partition, keys))
    }

    /// A parent has the keys of all its children.
    fn trimmed_keys_in(&self, partition: PartitionId, connection: usize) -> Vec<[String; 3]> {
        let (number, count) = partition.place(1);
        let children = self.final_numbers(QUEUES, number, count);
        children
            .map(|child| trimmed_keys(child, self.final_count(QUEUES), connection))
            .collect()
    }

    fn check_trimmed_keys(
        &mut self,
        node: NodeId,
        partition: PartitionId,
        keys: &[String; 3],
    ) -> SimResult {
        let [list, length, scores] = keys;
        let text = format!(
            "LLEN {list}|GET {length}|ZRANGEBYSCORE {scores} 1 1|ZRANGEBYSCORE {scores} 2 2"
        );
        let found = self.inspect(node, partition, &text)?;
        let [items, counted, Reply::Array(low), Reply::Array(high)] = found.as_slice() else {
            return Err(format!("`{text}` finds {found:?}"));
        };
        if number(items) != number(counted).or(Some(0)) {
            return Err(format!(
                "half a transaction is stored: {list} has {items:?} items, not {counted:?}"
            ));
        }
        self.count("inspected transactions");
        self.connections
            .checker
            .check_scores(partition.keyspace, low, high)
    }

    /// Checks what is left in the queues when all regions are equal.
    pub(crate) fn check_queues(&mut self) -> SimResult {
        for key in self.connections.checker.queues() {
            let found = self.inspect_key(&key, &format!("LRANGE {key} 0 -1"))?;
            let Some(Reply::Array(left)) = found.first() else {
                return Err(format!("{key} has {found:?}"));
            };
            self.connections.checker.check_queue(&key, left)?;
        }
        Ok(())
    }

    /// Checks the leases when all regions are equal, and all short times to live have passed.
    pub(crate) fn check_leases(&mut self) -> SimResult {
        for (key, lease) in std::mem::take(&mut self.connections.checker.leases) {
            let replies = self.inspect_key(&key, &format!("GET {key}"))?;
            let found = replies.first().and_then(number);
            lease
                .check_end(found)
                .map_err(|why| format!("{key}: {why}"))?;
            self.count(if found.is_some() {
                "renewed leases"
            } else {
                "ended leases"
            });
        }
        Ok(())
    }

    /// Reads a key from any of its replicas.
    fn inspect_key(&mut self, key: &str, command: &str) -> SimResult<Vec<Reply>> {
        let all = partitions_of(&self.layout, QUEUES);
        let count = u16::try_from(all.len()).unwrap_or(1);
        let partition = all.get(usize::from(Slot::of(key.as_bytes()).partition(count)));
        let partition = *partition.ok_or("a key without a partition")?;
        let node = self
            .holder(partition)
            .ok_or("no replica has a key")?
            .layout
            .me;
        self.inspect(node, partition, &format!("{command}|PING"))
    }

    /// The replies to a transaction that only reads.
    fn inspect(
        &mut self,
        node: NodeId,
        partition: PartitionId,
        text: &str,
    ) -> SimResult<Vec<Reply>> {
        let task = Task::commands(CommandBatch {
            protocol: 2,
            access: Access::default(),
            may_wait: false,
            statements: [Command::other(text).statement].into(),
        });
        let now = self.present(node).wall;
        let round = EvalRound {
            region: self.group_of(self.region_of(node)),
            tasks: vec![task],
            cluster_version: CLUSTER_VERSION,
            time: KeyTime { now, closed: now },
            changed: None,
            applied: 0,
            merged: Vec::new(),
            unmerged: None,
            cancelled: Vec::new(),
            earliest_expiry: sterna_core::Wall(0),
            sweep: None,
            is_single_region: false,
            rank: RegionRank::ALONE,
            has_ordered_lists: false,
            is_space_low: false,
            key_bytes_max: usize::MAX,
            value_bytes_max: usize::MAX,
            effects_bytes_max: EFFECTS_BYTES_MAX,
            cache: EvictionWork::default(),
        };
        let disk = &self.machines.get(&node).ok_or("no such node")?.disk;
        let outcome = self
            .connections
            .inspector
            .evaluate(partition, 1, round, disk);
        let evaluation = outcome.map_err(|error| error.to_string())?.evaluation();
        if let Some(Evaluated::Done(TaskOutcome::Replies(mut replies))) =
            evaluation.and_then(|mut it| it.results.pop())
            && let Some(Reply::Array(found)) = replies.pop()
        {
            return Ok(found);
        }
        Err(format!("`{text}` cannot be read"))
    }
}
