//! Takes a purge through its stages. Every step may be repeated, so any node can go on where another has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use async_lock::Semaphore;
use futures_util::future::{join, join_all};
use sterna_consensus::LogIndex;
use sterna_core::{Duration, Feature, KeyspaceId, NodeId, PartitionId, RegionId, Time, Wall};
use sterna_placement::{Keyspace, Topology};
use sterna_wire::purge::{CompletedPurge, ForeignFiles, PurgeStage};

use super::absence::{Absences, may_be_away, patience};
use super::nodes::{Unfinished, abandon_archives, is_present, purge_files, purge_logs};
use super::partition::{Indexes, PartitionPurge};
use super::record::{PurgeError, Record, Running};
use super::tally::Tally;
use crate::cluster::{Cluster, unless};
use crate::state::{PurgePosition, lock};
use crate::wait::{Job, Wait};

/// The calls to partitions that are in flight at a time. Clients must not notice them.
const CONCURRENT_CALLS: usize = 32;
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// How often the progress of the partitions is added up.
const TALLY_EVERY: Duration = Duration::from_millis(250);
/// How often to look whether a Raft group has begun anew while nodes are behind.
const REFRESH_EVERY: Duration = Duration::from_mins(1);

/// A keyspace that has let go of the deleted data.
struct CleanKeyspace {
    /// If they change, it must be done again.
    regions: Vec<RegionId>,
    /// A partition has no indexes if it was left out, because its only replica is away.
    partitions: BTreeMap<u16, Indexes>,
}

/// What each node has answered in one round.
type Answers = Vec<(NodeId, Result<(), Unfinished>)>;

/// The nodes that have replaced their files, each with its foreign files if it has looked for them.
type Purged = BTreeMap<NodeId, Option<ForeignFiles>>;

/// The purge that this node leads.
pub(super) struct Lead<'a> {
    cluster: &'a dyn Cluster,
    /// It stays the same during one round of a stage.
    topology: Arc<Topology>,
    purge: Running,
    calls: Semaphore,
    tally: Tally,
    led_since: Time,
    absences: Absences,
    /// In the first stage, the nodes that have been absent for too long.
    away: Mutex<BTreeSet<NodeId>>,
}

impl<'a> Lead<'a> {
    pub(super) fn new(cluster: &'a dyn Cluster, purge: Running) -> Self {
        Self {
            cluster,
            topology: cluster.current().topology,
            purge,
            calls: Semaphore::new(CONCURRENT_CALLS),
            tally: Tally::default(),
            led_since: cluster.time(),
            absences: Absences::default(),
            away: Mutex::default(),
        }
    }

    /// Returns when the purge has ended, or if the home region cannot note a stage.
    pub(super) async fn run(mut self) -> Result<(), PurgeError> {
        let id = self.purge.id;

        if !self.purge.are_replicas_clean {
            let skipped = self.clean_replicas().await;
            Record::change(self.cluster, |it| it.on_replicas_clean(id, &skipped)).await?;
            self.purge.skipped = skipped;
        }

        self.note(PurgeStage::Files, 0, Vec::new());
        let purged = self.replace_files().await;
        let result = self.result(purged);
        Record::change(self.cluster, |it| it.on_completed(&result)).await?;

        if result.is_complete() {
            tracing::info!(id, "the purge is complete");
        } else {
            let missing = result.missing_nodes.join(", ");
            tracing::warn!(
                id,
                missing,
                "the purge has ended without some nodes, which still have deleted data"
            );
        }
        Ok(())
    }

    fn result(&self, mut purged: Purged) -> CompletedPurge {
        let mut result = CompletedPurge {
            id: self.purge.id,
            began_ms: self.purge.began_ms,
            ended_ms: self.cluster.now_ms(),
            unchecked_nodes: self.cluster.revision().removed.iter().cloned().collect(),
            ..CompletedPurge::default()
        };

        for node in self.topology.nodes() {
            let Some(foreign) = purged.remove(&node.id) else {
                result.missing_nodes.push(node.name.clone());
                continue;
            };

            result.nodes.push(node.name.clone());
            result
                .foreign_files
                .extend(foreign.map(|it| (node.name.clone(), it)));
        }
        result
    }

    /// Takes the present topology, and returns its epoch.
    fn refresh(&mut self) -> u64 {
        let current = self.cluster.current();
        self.topology = current.topology;
        current.revision.epoch
    }

    fn led_for(&self) -> Duration {
        self.cluster.time().since(self.led_since)
    }

    /// Waits until no replica has the deleted data in its state or its log. Returns the nodes that were left out, because they are away.
    ///
    /// All nodes must say so in one round and with one epoch. Otherwise a replica could be copied from a node that has not answered yet
    /// to one that has.
    async fn clean_replicas(&mut self) -> BTreeSet<NodeId> {
        let mut clean: BTreeMap<KeyspaceId, CleanKeyspace> = BTreeMap::new();
        let mut refreshed_at = self.cluster.time();

        loop {
            let epoch = self.refresh();
            let topology = &*self.topology;
            clean.retain(|id, it| {
                topology
                    .keyspace(*id)
                    .is_some_and(|now| now.regions == it.regions)
            });

            let keyspaces = topology.keyspaces.iter();
            let pending = Vec::from_iter(keyspaces.filter(|it| !clean.contains_key(&it.id)));

            if let Some(wait) = growth_wait(topology) {
                self.note(PurgeStage::State, 0, vec![wait]);
            } else if !pending.is_empty() {
                let mut absences = std::mem::take(&mut self.absences);
                let purges = Vec::from_iter(pending.into_iter().map(|it| self.purge_keyspace(it)));
                let watching = async {
                    join(self.watch_absences(&mut absences), self.add_up()).await;
                };
                let done = unless(watching, join_all(purges)).await;

                self.absences = absences;
                clean.extend(done.into_iter().flatten().flatten());
                continue;
            } else if let Some(skipped) = self.purge_logs(&clean, epoch).await {
                return skipped;
            } else if self.cluster.time().since(refreshed_at) > REFRESH_EVERY {
                self.lower_indexes(&mut clean).await;
                refreshed_at = self.cluster.time();
            }

            self.forget_returned(&mut clean).await;
            self.cluster.sleep(POLL_PAUSE).await;
        }
    }

    /// Notes the progress of the partitions.
    #[expect(clippy::infinite_loop, reason = "its caller drops it")]
    async fn add_up(&self) {
        loop {
            let (percent, mut waits) = self.tally.sum();

            // A growth that has begun meanwhile holds up the partitions that it copies.
            waits.extend(growth_wait(&self.cluster.current().topology));

            self.note(PurgeStage::State, percent, waits);
            self.cluster.tick(TALLY_EVERY).await;
        }
    }

    /// Keeps [`Self::away`] current during the first stage.
    #[expect(clippy::infinite_loop, reason = "its caller drops it")]
    async fn watch_absences(&self, absences: &mut Absences) {
        loop {
            self.cluster.sleep(POLL_PAUSE).await;
            if !self.cluster.supports(Feature::PartialPurges) {
                continue;
            }

            let topology = self.cluster.current().topology;
            let nodes = Vec::from_iter(topology.nodes().map(|it| it.id));
            let questions = nodes.iter().map(|it| is_present(self.cluster, *it));
            let answers = join_all(Vec::from_iter(questions)).await;

            let mut away = BTreeSet::new();
            for (node, has_answered) in nodes.into_iter().zip(answers) {
                let limit = patience(topology.out.contains(&node), topology.out_after);
                if has_answered {
                    absences.on_present(node);
                } else if absences.on_absent(node, self.led_for()) >= limit {
                    away.insert(node);
                }
            }
            *lock(&self.away) = away;
        }
    }

    /// Returns no indexes if the partition is left out, because its only replica seems to be away.
    ///
    /// A wrong guess cannot make the result untrue: without an index, no node that has data of the partition passes the second stage.
    async fn purge_partition(&self, keyspace: &Keyspace, number: u16, began: Wall) -> Indexes {
        let partition = self.partition(keyspace, number);
        let loss = async {
            loop {
                self.cluster.sleep(POLL_PAUSE).await;
                let is_suspect = may_be_away(keyspace, &self.topology, &lock(&self.away));
                if is_suspect && partition.current_indexes().await.is_empty() {
                    return self.tally.note(keyspace.partition(number), 100, Vec::new());
                }
            }
        };

        unless(loss, partition.run(began)).await.unwrap_or_default()
    }

    /// Forgets that a keyspace is clean if a partition that it has left out answers now. Its first stage is then repeated.
    async fn forget_returned(&self, clean: &mut BTreeMap<KeyspaceId, CleanKeyspace>) {
        for keyspace in &self.topology.keyspaces {
            let partitions = clean.get(&keyspace.id).into_iter();
            let left_out = partitions
                .flat_map(|it| &it.partitions)
                .filter(|(_, it)| it.is_empty());
            let purges =
                Vec::from_iter(left_out.map(|(number, _)| self.partition(keyspace, *number)));

            let questions = Vec::from_iter(purges.iter().map(PartitionPurge::current_indexes));
            let answers = join_all(questions).await;
            if answers.iter().any(|it| !it.is_empty()) {
                clean.remove(&keyspace.id);
            }
        }
    }

    /// `None` if the keyspace has been dropped meanwhile, or has other regions or partitions now.
    async fn purge_keyspace(&self, keyspace: &Keyspace) -> Option<(KeyspaceId, CleanKeyspace)> {
        let began = Wall(self.purge.began_ms.saturating_mul(1000));

        let numbers = 0..keyspace.partition_count(self.topology.partitions);
        let purges = numbers.map(|number| async move {
            let indexes = self.purge_partition(keyspace, number, began).await;
            (number, indexes)
        });
        let change = async {
            let is_same = |now: &Keyspace| now.regions == keyspace.regions;
            let topology = || self.cluster.current().topology;
            while topology().keyspace(keyspace.id).is_some_and(is_same) {
                self.cluster.sleep(POLL_PAUSE).await;
            }
        };

        let Some(partitions) = unless(change, join_all(Vec::from_iter(purges))).await else {
            self.tally.retain(|it| it.keyspace != keyspace.id);
            return None;
        };
        let clean = CleanKeyspace {
            regions: keyspace.regions.clone(),
            partitions: partitions.into_iter().collect(),
        };
        Some((keyspace.id, clean))
    }

    fn partition<'p>(&'p self, keyspace: &'p Keyspace, number: u16) -> PartitionPurge<'p> {
        PartitionPurge {
            cluster: self.cluster,
            topology: &self.topology,
            tally: &self.tally,
            calls: &self.calls,
            keyspace,
            number,
        }
    }

    /// A region that has lost its disks begins new logs, which might never get as long as the old ones. It has got its data from the others.
    async fn lower_indexes(&self, clean: &mut BTreeMap<KeyspaceId, CleanKeyspace>) {
        for keyspace in &self.topology.keyspaces {
            let partitions = clean.get_mut(&keyspace.id).into_iter();
            let partitions = partitions.flat_map(|it| &mut it.partitions);

            let lowerings = partitions.map(|(number, indexes)| async move {
                for (group, current) in self.partition(keyspace, *number).current_indexes().await {
                    indexes.entry(group).and_modify(|it| *it = current.min(*it));
                }
            });
            join_all(Vec::from_iter(lowerings)).await;
        }
    }

    /// Asks all nodes once. If none is awaited any more, returns those that are left out.
    async fn purge_logs(
        &mut self,
        clean: &BTreeMap<KeyspaceId, CleanKeyspace>,
        epoch: u64,
    ) -> Option<BTreeSet<NodeId>> {
        let (cluster, topology) = (self.cluster, &*self.topology);

        let mut questions = Vec::new();
        for region in &topology.regions {
            let indexes = indexes_in(region.id, clean, topology);

            for node in &region.nodes {
                let answer = purge_logs(cluster, node.id, indexes.clone(), epoch);
                questions.push(async move { (node.id, answer.await) });
            }
        }
        let mut answers = join_all(questions).await;

        let skipped = self.leave_out_absent(&mut answers);
        self.abandon_archives(&answers, &skipped).await;

        // The others keep log entries for a silent node, so that one comes first among the causes.
        answers.sort_by_key(|(_, answer)| !answer.as_ref().is_err_and(|it| it.is_absent));

        if answers.iter().any(|(_, answer)| answer.is_err()) {
            name_left_out(&mut answers, &skipped);
        }

        self.note_answers(PurgeStage::Logs, answers)
            .then_some(skipped)
    }

    /// Waits until each node has replaced its files, or is left out. One that joins meanwhile takes part.
    async fn replace_files(&mut self) -> Purged {
        let mut purged = Purged::new();

        loop {
            self.refresh();
            let mut answers = self.ask_stores(&mut purged).await;

            // A node that has left only in this stage has a clean state, so it can go on if it returns in time.
            let mut missing = self.leave_out_absent(&mut answers);
            missing.extend(&self.purge.skipped);
            self.abandon_archives(&answers, &missing).await;

            let mut unfinished = answers.iter().filter_map(|(_, it)| it.as_ref().err());
            if unfinished.any(|it| it.is_incomplete) {
                name_left_out(&mut answers, &missing);
            }

            if self.note_answers(PurgeStage::Files, answers) {
                return purged;
            }
            self.cluster.sleep(POLL_PAUSE).await;
        }
    }

    /// Asks each node once that has yet to replace its files, and adds those to `purged` that are done.
    async fn ask_stores(&self, purged: &mut Purged) -> Answers {
        let (cluster, id) = (self.cluster, self.purge.id);
        let nodes = self.topology.nodes().map(|it| it.id);
        let nodes = nodes.filter(|it| !self.purge.skipped.contains(it));
        let (done, pending): (Vec<_>, Vec<_>) = nodes.partition(|it| purged.contains_key(it));

        let questions = pending.iter().map(|it| purge_files(cluster, *it, id));
        let replies = join_all(Vec::from_iter(questions)).await;

        let mut answers = Answers::from_iter(done.into_iter().map(|it| (it, Ok(()))));
        for (node, reply) in pending.into_iter().zip(replies) {
            let answer = reply.map(|foreign| _ = purged.insert(node, foreign));
            answers.push((node, answer));
        }
        answers
    }

    /// Tells the unfinished nodes to stop keeping log entries for the `missing` ones, because that may be all that holds them up.
    async fn abandon_archives(&self, answers: &Answers, missing: &BTreeSet<NodeId>) {
        if missing.is_empty() {
            return;
        }

        let unfinished = answers.iter().filter(|(_, answer)| answer.is_err());
        let orders = unfinished.map(|(node, _)| abandon_archives(self.cluster, *node, missing));
        join_all(Vec::from_iter(orders)).await;
    }

    /// Removes the answers of the nodes that have been absent for too long, and returns these nodes.
    fn leave_out_absent(&mut self, answers: &mut Answers) -> BTreeSet<NodeId> {
        let mut left_out = BTreeSet::new();
        if !self.cluster.supports(Feature::PartialPurges) {
            return left_out;
        }

        let (topology, now) = (&self.topology, self.led_for());
        for (node, answer) in &mut *answers {
            let Some(absence) = answer.as_mut().err().filter(|it| it.is_absent) else {
                self.absences.on_present(*node);
                continue;
            };

            let limit = patience(topology.out.contains(node), topology.out_after);
            absence.mention_patience(limit);
            if self.absences.on_absent(*node, now) >= limit {
                left_out.insert(*node);
            }
        }

        answers.retain(|(node, _)| !left_out.contains(node));
        left_out
    }

    /// Returns whether all nodes are done.
    fn note_answers(&self, stage: PurgeStage, answers: Answers) -> bool {
        let count = answers.len().max(1) as u64;
        let (mut sum, mut waits) = (0, Vec::new());

        for (node, answer) in answers {
            sum += answer.as_ref().map_or_else(|it| it.percent, |()| 100);
            waits.extend(answer.err().map(|it| it.into_wait(&self.topology, node)));
        }

        let is_done = waits.is_empty();
        self.note(stage, sum / count, waits);
        is_done
    }

    fn note(&self, stage: PurgeStage, percent: u64, waits: Vec<Wait>) {
        let (state, id) = (self.cluster.state(), self.purge.id);
        self.cluster.note_waits(Job::Purge, waits);
        state.board().purge = Some(PurgePosition { id, stage, percent });
    }
}

/// Replicas that move, or that lack a majority, may need a node that is left out. It is then the real cause of the others' wait.
fn name_left_out(answers: &mut Answers, left_out: &BTreeSet<NodeId>) {
    let needed = left_out
        .iter()
        .map(|it| (*it, Err(Unfinished::of_left_out())));
    answers.splice(..0, needed);
}

/// The new partitions of a growth may have copied deleted data, and cannot be asked before the switch.
fn growth_wait(topology: &Topology) -> Option<Wait> {
    let mut keyspaces = topology.keyspaces.iter();
    let growing = keyspaces.find(|it| topology.growth_of(it).is_some())?;

    let message = format!("keyspace {} is growing", growing.name);
    Some(Wait::Job(Job::Growth, message))
}

/// The entries that the replicas in a region must reach.
fn indexes_in(
    region: RegionId,
    clean: &BTreeMap<KeyspaceId, CleanKeyspace>,
    topology: &Topology,
) -> Vec<(PartitionId, LogIndex)> {
    let mut found = Vec::new();

    for keyspace in &topology.keyspaces {
        let partitions = clean.get(&keyspace.id).into_iter();
        for (number, indexes) in partitions.flat_map(|it| &it.partitions) {
            let index = indexes.get(&keyspace.origin(region));
            found.extend(index.map(|it| (keyspace.partition(*number), *it)));
        }
    }
    found
}
