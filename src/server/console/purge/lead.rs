//! Takes a purge through its stages. Every step may be repeated, so any node can go on where another has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use futures_util::future::join_all;
use sterna_consensus::LogIndex;
use sterna_core::{Duration, Feature, KeyspaceId, NodeId, PartitionId, RegionId, Wall};
use sterna_placement::{Keyspace, Topology};
use sterna_wire::purge::{CompletedPurge, ForeignFiles, PurgeProgress, PurgeStage, PurgeWait};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};

use crate::api::{Error, NodeHandle};
use crate::console::Console;

use super::absence::{Absences, may_be_away, patience};
use super::nodes::{Unfinished, is_present, purge_files, purge_logs};
use super::record::{Record, Running};
use super::release::{Indexes, Release};

/// The calls to partitions that are in flight at a time. Clients must not notice them.
const CONCURRENT_CALLS: usize = 32;
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// How often to look whether a Raft group has begun anew while nodes are behind.
const REFRESH_EVERY: Duration = Duration::from_mins(1);

/// A keyspace that has let go of the deleted data.
struct Released {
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
pub(super) struct Lead<N> {
    console: Console<N>,
    purge: Running,
    calls: Semaphore,
    led_since: Instant,
    absences: Absences,
    /// In the first stage, the nodes that have been absent for too long.
    away: watch::Sender<BTreeSet<NodeId>>,
}

impl<N: NodeHandle> Lead<N> {
    pub(super) fn new(console: &Console<N>, purge: Running) -> Self {
        Self {
            console: console.with_api(console.api.clone()),
            purge,
            calls: Semaphore::new(CONCURRENT_CALLS),
            led_since: Instant::now(),
            absences: Absences::default(),
            away: watch::Sender::default(),
        }
    }

    /// Returns when the purge has ended, or if the home region cannot note a stage.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let id = self.purge.id;

        if !self.purge.is_released {
            let skipped = self.release_replicas().await;
            Record::change(&self.console.api, |it| it.on_released(id, &skipped)).await?;
            self.purge.skipped = skipped;
        }

        let purged = self.replace_files().await;
        let result = self.result(purged);
        Record::change(&self.console.api, |it| it.on_completed(&result)).await?;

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
        let api = &self.console.api;
        let mut result = CompletedPurge {
            id: self.purge.id,
            began_ms: self.purge.began_ms,
            ended_ms: api.node.now().0 / 1000,
            unchecked_nodes: api.node.revision().removed.iter().cloned().collect(),
            ..CompletedPurge::default()
        };

        for node in api.topology.nodes() {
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

    /// Returns the epoch that the topology belongs to. If the topology is newer, nodes answer with another epoch.
    fn refresh(&mut self) -> u64 {
        let epoch = self.console.api.node.revision().epoch;
        if let Some(console) = self.console.refreshed() {
            self.console = console;
        }
        epoch
    }

    /// Waits until no replica has the deleted data in its state or its log. Returns the nodes that were left out, because they are away.
    ///
    /// All nodes must say so in one round and with one epoch. Otherwise a replica could be copied from a node that has not answered yet
    /// to one that has.
    async fn release_replicas(&mut self) -> BTreeSet<NodeId> {
        let mut released: BTreeMap<KeyspaceId, Released> = BTreeMap::new();
        let mut refreshed_at = Instant::now();

        loop {
            let epoch = self.refresh();
            let topology = &*self.console.api.topology;
            released.retain(|id, it| {
                topology
                    .keyspace(*id)
                    .is_some_and(|now| now.regions == it.regions)
            });

            let keyspaces = topology.keyspaces.iter();
            let pending = Vec::from_iter(keyspaces.filter(|it| !released.contains_key(&it.id)));

            if let Some(wait) = growth_wait(topology) {
                self.note(PurgeStage::State, 0, vec![wait]);
            } else if !pending.is_empty() {
                let mut absences = std::mem::take(&mut self.absences);
                let releases = join_all(pending.into_iter().map(|it| self.release_keyspace(it)));
                let done = tokio::select! {
                    done = releases => done,
                    never = self.watch_absences(&mut absences) => match never {},
                };

                self.absences = absences;
                released.extend(done.into_iter().flatten());
                continue;
            } else if let Some(skipped) = self.purge_logs(&released, epoch).await {
                return skipped;
            } else if refreshed_at.elapsed() > REFRESH_EVERY {
                self.lower_indexes(&mut released).await;
                refreshed_at = Instant::now();
            }

            self.forget_returned(&mut released).await;
            sleep(POLL_PAUSE).await;
        }
    }

    /// Keeps [`Self::away`] current while the partitions are released.
    #[expect(clippy::infinite_loop, reason = "its caller drops it")]
    async fn watch_absences(&self, absences: &mut Absences) -> Infallible {
        loop {
            sleep(POLL_PAUSE).await;
            if !self.console.api.supports(Feature::PartialPurges) {
                continue;
            }

            let topology = self.console.api.node.topology();
            let nodes = Vec::from_iter(topology.nodes().map(|it| it.id));
            let questions = nodes.iter().map(|it| is_present(&self.console, *it));
            let answers = join_all(Vec::from_iter(questions)).await;

            let mut away = BTreeSet::new();
            for (node, has_answered) in nodes.into_iter().zip(answers) {
                let limit = patience(topology.out.contains(&node), topology.out_after);
                if has_answered {
                    absences.on_present(node);
                } else if absences.on_absent(node, self.led_since.elapsed()) >= limit {
                    away.insert(node);
                }
            }
            self.away.send_replace(away);
        }
    }

    /// Returns no indexes if the partition is left out, because its only replica seems to be away.
    ///
    /// A wrong guess cannot make the result untrue: without an index, no node that has data of the partition passes the second stage.
    async fn release_partition(&self, keyspace: &Keyspace, number: u16, began: Wall) -> Indexes {
        let release = self.release(keyspace, number);
        let loss = async {
            loop {
                sleep(POLL_PAUSE).await;
                let is_suspect =
                    may_be_away(keyspace, &self.console.api.topology, &self.away.borrow());
                if is_suspect && release.current_indexes().await.is_empty() {
                    return;
                }
            }
        };

        tokio::select! {
            indexes = release.run(began) => indexes,
            () = loss => Indexes::new(),
        }
    }

    /// Forgets the release of a keyspace if a partition that it has left out answers now. The release is then repeated.
    async fn forget_returned(&self, released: &mut BTreeMap<KeyspaceId, Released>) {
        for keyspace in &self.console.api.topology.keyspaces {
            let partitions = released.get(&keyspace.id).into_iter();
            let left_out = partitions
                .flat_map(|it| &it.partitions)
                .filter(|(_, it)| it.is_empty());
            let releases =
                Vec::from_iter(left_out.map(|(number, _)| self.release(keyspace, *number)));

            let questions = Vec::from_iter(releases.iter().map(Release::current_indexes));
            let answers = join_all(questions).await;
            if answers.iter().any(|it| !it.is_empty()) {
                released.remove(&keyspace.id);
            }
        }
    }

    /// `None` if the keyspace has been dropped meanwhile, or has other regions or partitions now.
    async fn release_keyspace(&self, keyspace: &Keyspace) -> Option<(KeyspaceId, Released)> {
        let api = &self.console.api;
        let began = Wall(self.purge.began_ms.saturating_mul(1000));

        let numbers = 0..api.partition_count(keyspace);
        let releases = numbers.map(|number| async move {
            let indexes = self.release_partition(keyspace, number, began).await;
            (number, indexes)
        });
        let change = async {
            let is_same = |now: &Keyspace| now.regions == keyspace.regions;
            while api
                .node
                .topology()
                .keyspace(keyspace.id)
                .is_some_and(is_same)
            {
                sleep(POLL_PAUSE).await;
            }
        };

        tokio::select! {
            partitions = join_all(releases) => {
                let (regions, partitions) = (keyspace.regions.clone(), partitions.into_iter().collect());
                Some((keyspace.id, Released { regions, partitions }))
            }
            () = change => {
                self.note(PurgeStage::State, 0, Vec::new());
                None
            }
        }
    }

    fn release<'a>(&'a self, keyspace: &'a Keyspace, number: u16) -> Release<'a, N> {
        Release {
            api: &self.console.api,
            board: &self.console.state.purge,
            calls: &self.calls,
            keyspace,
            number,
        }
    }

    /// A region that has lost its disks begins new logs, which might never get as long as the old ones. It has got its data from the others.
    async fn lower_indexes(&self, released: &mut BTreeMap<KeyspaceId, Released>) {
        for keyspace in &self.console.api.topology.keyspaces {
            let partitions = released.get_mut(&keyspace.id).into_iter();
            let partitions = partitions.flat_map(|it| &mut it.partitions);

            let lowerings = partitions.map(|(number, indexes)| async move {
                for (group, current) in self.release(keyspace, *number).current_indexes().await {
                    indexes.entry(group).and_modify(|it| *it = current.min(*it));
                }
            });
            join_all(Vec::from_iter(lowerings)).await;
        }
    }

    /// Asks all nodes once. If none is awaited any more, returns those that are left out.
    async fn purge_logs(
        &mut self,
        released: &BTreeMap<KeyspaceId, Released>,
        epoch: u64,
    ) -> Option<BTreeSet<NodeId>> {
        let (console, topology) = (&self.console, &*self.console.api.topology);

        let mut questions = Vec::new();
        for region in &topology.regions {
            let indexes = indexes_in(region.id, released, topology);

            for node in &region.nodes {
                let answer = purge_logs(console, node.id, indexes.clone(), epoch);
                questions.push(async move { (node.id, answer.await) });
            }
        }
        let mut answers = join_all(questions).await;

        let skipped = self.leave_out_absent(&mut answers);
        self.note_answers(PurgeStage::Logs, answers)
            .then_some(skipped)
    }

    /// Waits until each node has replaced its files, or is left out. One that joins meanwhile takes part.
    async fn replace_files(&mut self) -> Purged {
        let mut purged = Purged::new();
        let mut missing = self.purge.skipped.clone();

        loop {
            self.refresh();
            let mut answers = self.ask_stores(&mut purged, &missing).await;

            // A node that has left only in this stage has a clean state, so it can go on if it returns in time.
            missing = self.leave_out_absent(&mut answers);
            missing.extend(&self.purge.skipped);

            if self.note_answers(PurgeStage::Files, answers) {
                return purged;
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// Asks each node once that has yet to replace its files, and adds those to `purged` that are done.
    async fn ask_stores(&self, purged: &mut Purged, missing: &BTreeSet<NodeId>) -> Answers {
        let (console, id) = (&self.console, self.purge.id);
        let nodes = console.api.topology.nodes().map(|it| it.id);
        let nodes = nodes.filter(|it| !self.purge.skipped.contains(it));
        let (done, pending): (Vec<_>, Vec<_>) = nodes.partition(|it| purged.contains_key(it));

        let questions = pending
            .iter()
            .map(|it| purge_files(console, *it, id, missing));
        let replies = join_all(Vec::from_iter(questions)).await;

        let mut answers = Answers::from_iter(done.into_iter().map(|it| (it, Ok(()))));
        for (node, reply) in pending.into_iter().zip(replies) {
            let answer = reply.map(|foreign| _ = purged.insert(node, foreign));
            answers.push((node, answer));
        }
        answers
    }

    /// Removes the answers of the nodes that have been absent for too long, and returns these nodes.
    fn leave_out_absent(&mut self, answers: &mut Answers) -> BTreeSet<NodeId> {
        let mut left_out = BTreeSet::new();
        if !self.console.api.supports(Feature::PartialPurges) {
            return left_out;
        }

        let (topology, now) = (&self.console.api.topology, self.led_since.elapsed());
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
            waits.extend(
                answer
                    .err()
                    .map(|it| it.into_wait(&self.console.api.topology, node)),
            );
        }

        let is_done = waits.is_empty();
        self.note(stage, sum / count, waits);
        is_done
    }

    fn note(&self, stage: PurgeStage, percent: u64, waiting: Vec<PurgeWait>) {
        self.console.state.purge.note(PurgeProgress {
            stage,
            percent,
            waiting,
        });
    }
}

/// The new partitions of a growth may have copied deleted data, and cannot be asked before the switch.
fn growth_wait(topology: &Topology) -> Option<PurgeWait> {
    let mut keyspaces = topology.keyspaces.iter();
    let growing = keyspaces.find(|it| topology.growth_of(it).is_some())?;

    Some(PurgeWait {
        region: None,
        node: None,
        message: format!("keyspace {} is growing", growing.name),
    })
}

/// The entries that the replicas in a region must reach.
fn indexes_in(
    region: RegionId,
    released: &BTreeMap<KeyspaceId, Released>,
    topology: &Topology,
) -> Vec<(PartitionId, LogIndex)> {
    let mut found = Vec::new();

    for keyspace in &topology.keyspaces {
        let partitions = released.get(&keyspace.id).into_iter();
        for (number, indexes) in partitions.flat_map(|it| &it.partitions) {
            let index = indexes.get(&keyspace.origin(region));
            found.extend(index.map(|it| (keyspace.partition(*number), *it)));
        }
    }
    found
}
