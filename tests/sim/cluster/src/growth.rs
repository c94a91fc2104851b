//! One keyspace grows. The nodes run the real copiers, whose requests also come late and twice. Closings are often abandoned, and a growth
//! that is aborted begins again.

use std::collections::BTreeMap;
use std::ops::Range;

use fastrand::Rng;
use sterna_core::growth::{CLOSED_MAX, Copier, Decision, Growth, GrowthRequest, Step};
use sterna_core::node::{Applied, Input, Layout, RequestId};
use sterna_core::{
    Duration, KeyspaceId, NodeId, Operation, Outcome, PartitionId, Reply, Request, VersionVector,
    Wall,
};
use sterna_test_support::history::SimResult;

use crate::layout::{CACHE, KEYSPACE, QUEUES, TABLES, TASKS, partition_count, partitions_of};
use crate::simulation::{BEGIN, MILLISECOND, SECOND, Simulation};

/// The requests of clients have lower numbers.
const FIRST_REQUEST: u64 = 1 << 60;

/// A node, and the parent that it copies. Without one, it surveys the children.
type Worker = (NodeId, Option<PartitionId>);

/// What a worker does in one stage.
struct Job {
    growth: Growth,
    began: Wall,
    copier: Option<Copier>,
    outcomes: BTreeMap<RequestId, Option<Outcome>>,
}

#[derive(Default)]
pub(crate) struct Growths {
    /// The first id of the keyspace, and its number of partitions in the end.
    goal: Option<(KeyspaceId, u16)>,
    /// When the stage has begun, or when the growth will.
    stage_at: u64,
    jobs: BTreeMap<Worker, Job>,
    last_request: u64,
    /// All requests of copiers.
    sent: Vec<(NodeId, Request)>,
    /// The writes that each parent has committed, in any region.
    written: BTreeMap<PartitionId, VersionVector>,
    /// The changes with which copiers have sealed the children of a parent, and in which stage.
    seals: Vec<(PartitionId, VersionVector, u64)>,
    switched_stage: u64,
}

impl Growths {
    /// Chooses any keyspace that can grow, or else none but `only`.
    pub(crate) fn draw(layout: &Layout, only: Option<KeyspaceId>, rng: &mut Rng) -> Self {
        let choices = [
            KEYSPACE, TASKS, QUEUES, QUEUES, CACHE, TABLES, TABLES, TABLES,
        ]
        .map(|it| (it, partition_count(layout, it)));
        let possible = choices
            .iter()
            .filter(|(it, _)| only.is_none_or(|only| only == *it))
            .filter(|(it, count)| layout.keyspaces.contains_key(it) && count.is_power_of_two());
        let goal = rng.choice(Vec::from_iter(possible)).map(|&(it, count)| {
            (
                it,
                if it == CACHE {
                    2 * count
                } else {
                    (count << rng.u8(1..=2)).min(8)
                },
            )
        });
        Self {
            goal,
            stage_at: BEGIN + rng.u64(SECOND..3 * SECOND),
            ..Self::default()
        }
    }

    /// Whether this keyspace grows at some time.
    pub(crate) fn concern(&self, first_id: KeyspaceId) -> bool {
        self.goal.is_some_and(|(id, _)| id == first_id)
    }

    pub(crate) fn has_request(id: RequestId) -> bool {
        id.0 >= FIRST_REQUEST
    }

    pub(crate) fn on_reply(&mut self, id: RequestId, outcome: Outcome) {
        if let Some(awaited) = self
            .jobs
            .values_mut()
            .find_map(|it| it.outcomes.get_mut(&id))
        {
            *awaited = Some(outcome);
        }
    }

    pub(crate) fn on_applied(&mut self, applied: &Applied) {
        for (_, reply) in &applied.replies {
            if let (Reply::Written(results), true) =
                (reply, self.concern(applied.partition.keyspace))
            {
                let written = self.written.entry(applied.partition).or_default();
                results
                    .iter()
                    .flatten()
                    .filter_map(|it| it.dot)
                    .for_each(|dot| written.add(dot));
            }
        }
    }

    /// Checks that each region has switched with the writes of all. Otherwise anti-entropy could hide a gap.
    pub(crate) fn check_seals(&self) -> SimResult {
        for (parent, sealed, _) in self
            .seals
            .iter()
            .filter(|(.., stage)| *stage == self.switched_stage)
        {
            if let Some(written) = self.written.get(parent).filter(|it| !sealed.includes(it)) {
                return Err(format!(
                    "{parent} has written {written:?}, but its children have {sealed:?}"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn on_process_ended(&mut self, node: NodeId) {
        self.jobs.retain(|(at, _), _| *at != node);
    }
}

impl Simulation {
    /// Whether a keyspace has yet to switch. Until then, the topology cannot change otherwise.
    pub(crate) fn awaits_switch(&self) -> bool {
        self.growths.goal.is_some() && self.layout.first_ids.is_empty()
    }

    /// Runs until no switch is awaited, or for this long.
    pub(crate) fn switches_within(&mut self, time: u64) -> SimResult<bool> {
        let end = self.now + time;
        while self.awaits_switch() && self.now < end {
            self.run(100 * MILLISECOND)?;
        }
        Ok(!self.awaits_switch())
    }

    /// How many partitions a keyspace has in the end. Clients number them like this from the start.
    pub(crate) fn final_count(&self, first_id: KeyspaceId) -> u16 {
        let goal = self.growths.goal.filter(|(id, _)| *id == first_id);
        goal.map_or_else(
            || partition_count(&self.layout, first_id),
            |(_, count)| count,
        )
    }

    /// The numbers that clients have for the keys in one of `count` partitions.
    pub(crate) fn final_numbers(
        &self,
        first_id: KeyspaceId,
        number: u16,
        count: u16,
    ) -> Range<u16> {
        let children = self.final_count(first_id) / count;
        number * children..(number + 1) * children
    }

    /// Addresses a client's request to the partitions that its node knows.
    pub(crate) fn addressed(&mut self, node: NodeId, mut request: Request) -> SimResult<Request> {
        let count = self.final_count(request.keyspace);
        let layout = &self.machine(node)?.layout;
        if let Operation::Task(index, _)
        | Operation::FeedWithCursor(index, _)
        | Operation::SlotFeed(index, _)
        | Operation::ListKeys { index, .. }
        | Operation::Feed { index, .. } = &mut request.operation
        {
            *index /= count / partition_count(layout, request.keyspace);
        }
        request.keyspace = layout.current_id(request.keyspace);
        Ok(request)
    }

    /// Lets the workers of a node go on.
    pub(crate) fn drive_growth(&mut self, node: NodeId) -> SimResult {
        if self.growths.goal.is_none() {
            return Ok(());
        }
        if self.awaits_switch() && self.layout.growth.is_none() && self.growths.stage_at <= self.now
        {
            self.begin_growth();
        }
        if self.faults.are_on()
            && self.rng.u8(..8) == 0
            && let Some((at, old)) = self.rng.choice(&self.growths.sent).cloned()
            && self.is_awake(at)
        {
            self.send_for_growth(at, old, None)?;
        }
        let known = self.machine(node)?.layout.growth;
        self.growths
            .jobs
            .retain(|(at, _), job| *at != node || Some(job.growth) == known);
        let Some(growth) = known else {
            return Ok(());
        };

        let layout = self.machine(node)?.layout.clone();
        let leaders = self.view_of(node).unwrap_or_default().leaders;
        let led = partitions_of(&layout, growth.source)
            .into_iter()
            .filter(|it| leaders.get(it) == Some(&node));
        for parent in led.map(Some).chain((node.0 <= 2).then_some(None)) {
            self.drive_job((node, parent), growth, &layout)?;
        }
        Ok(())
    }

    /// Lets the copiers of a node that have their outcomes go on at once. Only a pause lasts until the next tick.
    pub(crate) fn continue_copiers(&mut self, node: NodeId) -> SimResult {
        let layout = self.machine(node)?.layout.clone();
        let busy = self.growths.jobs.iter().filter(|((at, parent), job)| {
            *at == node && parent.is_some() && !job.outcomes.is_empty()
        });
        for (worker, growth) in Vec::from_iter(busy.map(|(worker, job)| (*worker, job.growth))) {
            self.drive_job(worker, growth, &layout)?;
        }
        Ok(())
    }

    fn drive_job(&mut self, worker: Worker, growth: Growth, layout: &Layout) -> SimResult {
        let (node, parent) = worker;
        let (began, has_faults) = (self.present(node).wall, self.faults.are_on());
        let is_near = self.strong.is_none();
        let job = self.growths.jobs.entry(worker).or_insert_with(|| {
            let share_bytes = if has_faults && is_near {
                200 << self.rng.u8(..6)
            } else {
                50_000
            };
            Job {
                growth,
                began,
                copier: parent.and_then(|it| Copier::new(layout, it, share_bytes)),
                outcomes: BTreeMap::new(),
            }
        });
        let Some(outcomes) = job.outcomes.values().cloned().collect::<Option<Vec<_>>>() else {
            return Ok(());
        };
        job.outcomes.clear();
        let step = match &mut job.copier {
            // Another copier takes over, with pages of another size.
            Some(_) if self.rng.u8(..32) == 0 => {
                self.growths.jobs.remove(&worker);
                Step::Pause
            }
            Some(copier) => copier.next(outcomes),
            None if outcomes.is_empty() => Step::Send(growth.survey(layout)),
            None => {
                let is_impatient = has_faults && self.rng.u8(..24) == 0;
                let age = if is_impatient {
                    CLOSED_MAX
                } else {
                    Duration::from_micros(self.now.saturating_sub(self.growths.stage_at))
                };
                if let Some(decision) = growth.decide(
                    outcomes
                        .into_iter()
                        .all(|it| growth.is_ready(it, job.began)),
                    age,
                ) {
                    self.end_stage(growth, Some(decision));
                }
                self.growths.jobs.remove(&worker);
                Step::Pause
            }
        };
        match step {
            Step::Send(requests) => requests
                .into_iter()
                .try_for_each(|it| self.send_for_growth(node, it, Some(worker)))?,
            Step::Abort(why) => {
                self.trace(|| format!("{node:?} aborts the growth: {why}"));
                self.end_stage(growth, None);
            }
            Step::Pause => {}
        }
        Ok(())
    }

    fn send_for_growth(
        &mut self,
        node: NodeId,
        request: Request,
        worker: Option<Worker>,
    ) -> SimResult {
        self.growths.last_request += 1;
        let id = RequestId(FIRST_REQUEST + self.growths.last_request);
        if let Some(job) = worker.and_then(|it| self.growths.jobs.get_mut(&it)) {
            job.outcomes.insert(id, None);
            self.growths
                .sent
                .extend(job.copier.as_ref().map(|_| (node, request.clone())));
        }
        if let (Some((_, Some(parent))), Operation::Growth(_, what)) = (worker, &request.operation)
            && let GrowthRequest::Import(page) = &**what
            && let Some(inheritance) = &page.supplement.inheritance
        {
            self.growths.seals.push((
                parent,
                inheritance.state.coverage.applied.clone(),
                page.stage,
            ));
        }
        let (arrived, request) = (self.present(node).time, Box::new(request));
        let deadline = arrived.after(Duration::from_secs(if self.strong.is_some() {
            3
        } else {
            1
        }));
        self.input(
            node,
            Input::Request {
                id,
                request,
                arrived,
                deadline,
            },
        )
    }

    fn begin_growth(&mut self) -> Option<()> {
        let (source, count) = self.growths.goal?;
        let stage = self.layout.epoch + 1;
        let copy = KeyspaceId(1_000 * u32::try_from(stage).ok()?);
        let mut keyspace = self.layout.keyspaces.get(&source)?.clone();
        let indexes =
            PartitionId::indexes(partitions_of(&self.layout, source).first()?.kind(), count);
        keyspace.replicas = indexes
            .zip(keyspace.replicas.values().cloned().cycle())
            .collect();
        for (region, members) in keyspace.replicas.values_mut().flatten() {
            let mut nodes = self.nodes();
            nodes.retain(|it| self.region_of(*it) == *region);
            self.rng.shuffle(&mut nodes);
            members
                .iter_mut()
                .zip(nodes)
                .for_each(|(member, node)| *member = node);
        }
        self.layout.keyspaces.insert(copy, keyspace);
        self.layout.growth = Some(Growth {
            source,
            copy,
            stage,
            is_closed: false,
        });
        self.trace(|| format!("begins: {:?}", self.layout.growth));
        self.announce_layout();
        Some(())
    }

    /// Changes the topology by a compare-and-set. Without a decision, the growth is aborted.
    fn end_stage(&mut self, growth: Growth, decision: Option<Decision>) {
        let layout = &mut self.layout;
        if layout.growth.take_if(|it| *it == growth).is_none() {
            return;
        }
        let what = match decision {
            Some(Decision::Close | Decision::Reopen) => {
                layout.growth = Some(Growth {
                    stage: layout.epoch + 1,
                    is_closed: !growth.is_closed,
                    ..growth
                });
                if growth.is_closed {
                    "reopenings"
                } else {
                    "closings"
                }
            }
            Some(Decision::Switch) => {
                layout.keyspaces.remove(&growth.source);
                layout.first_ids.insert(growth.copy, growth.source);
                self.growths.switched_stage = growth.stage;
                "switches"
            }
            None => {
                layout.keyspaces.remove(&growth.copy);
                "aborted growths"
            }
        };
        if matches!(decision, Some(Decision::Close)) {
            if growth.source == CACHE && !self.is_within_limit() {
                self.count("closings of overfull caches");
            }
            if growth.source == TABLES && self.has_transactions() {
                self.count("closings during transactions");
            }
        }

        self.growths.stage_at = self.now;
        self.trace(|| format!("{what}: {growth:?}"));
        self.count(what);
        self.announce_layout();
    }
}
