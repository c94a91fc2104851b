//! The command batches of clients on the leader of a partition, until they are answered.
//!
//! One round at a time is evaluated. The leader proposes no other change of the data before the round's effects, so what
//! the round has read is still current. The next round need not wait until these effects are applied, because the evaluator
//! remembers them. If they are lost, so are those of all later rounds. See [`crate::evaluation`].

mod blocked_clients;
mod parked;

use std::collections::VecDeque;
use std::iter::repeat;

use bytes::Bytes;
use sterna_consensus::{PendingRead, Position, Raft, ReadState, Term};

use crate::evaluation::{
    Awaited, EvalRound, Evaluated, Evaluation, EvictionWork, Job, Jobs, RoundOutcome, TaskOutcome,
    WriteBudget,
};
use crate::node::cluster::GroupTuning;
use crate::node::context::NodeConfig;
use crate::node::protocol::{
    Changed, ClockReading, DiskSpace, Output, Publication, ReadClaim, SeenFences,
};
use crate::node::replica::reads::{confirm_by_round, confirm_by_sender};
use crate::node::requests::{
    Effect, Pending, Reason, ReplyTo, RequestStage, Requests, SEND_AGAIN, Ticket,
};
use crate::node::services::StepContext;
use crate::node::status::EntryTimes;
use crate::node::store::encode;
use crate::replicate::{LocalState, Replicator};
use crate::request::{Outcome, Unavailable};
use crate::state::{Command, KeyTime, Reply, Rules, State, Ttl, Write, WriteOp};
use crate::{COMMAND_MICROS_MAX, Duration, Element, PartitionId, RecordKey, Time, Wall};

use super::eviction::Evictions;
use blocked_clients::{BlockedClients, since};
use parked::{Parked, Parking};

/// The most command batches in a round.
const ROUND_TASKS_MAX: usize = 256;
/// A round of this size, in bytes, gets no further command batches.
const ROUND_BYTES_FULL: usize = 4 << 20;
/// How often the evaluator looks for expired keys. It goes on until it has deleted all that it finds.
const DELETE_EXPIRED_EVERY: Duration = Duration::from_millis(250);
/// The interval of rounds without tasks while no key has expired or was merged. Each one costs an exchange of heartbeats.
const IDLE_ROUND_EVERY: Duration = Duration::from_secs(2);
/// After this many merges, a waiting round takes priority over further ones.
const MERGES_MAX: usize = 8;
/// A log entry must fit into a message. The evaluator refuses command batches with larger effects, so this is never reached.
const ENTRY_BYTES_MAX: usize = 18 << 20;
/// Merges pause for a round once they have changed this many records since the last one.
const MERGED_RECORDS_THRESHOLD: usize = 10_000;
/// No round begins during a reveal. If that changes more records, the evaluator starts afresh, and sends no notifications of them.
const MERGED_RECORDS_MAX: usize = 1 << 19;

/// A round that is being evaluated or written.
#[derive(Debug)]
struct OpenRound {
    number: u64,
    /// The time that its commands see.
    now: Wall,
    /// The requests of the round. One that has timed out leaves `None`.
    tasks: Vec<Option<Ticket>>,
    task_bytes: usize,
    /// The tick of the node in which it began.
    tick: u64,
    /// Confirms that this replica still led after an evaluation without effects. Otherwise their commit does.
    read: Option<PendingRead>,
    /// One for each task, if the nodes that have forwarded them confirm the round.
    claims: Vec<ReadClaim>,
    /// The result. `None` during the evaluation.
    evaluation: Option<Evaluation>,
    /// The log entry with the round's effects, if it has any.
    position: Option<Position>,
    /// Whether the round may continue the removal that an earlier one began.
    continues_removal: bool,
    has_victims: bool,
    times: EntryTimes,
}

impl OpenRound {
    /// Answers the blocking commands that consumed an element after their deadline, and returns whether there were any. This happens only
    /// below cluster version 8: a node of an earlier release has resent them, so nobody would get the element.
    fn dismiss_late_blocking(
        &mut self,
        evaluation: &Evaluation,
        step: &mut StepContext<'_>,
    ) -> bool {
        let now = step.clocks.time;
        let is_late = |pending: &Pending| {
            let is_forwarded = matches!(pending.reply_to, ReplyTo::Node(..));
            is_forwarded
                && pending.fence.is_none()
                && pending.timeout_at <= now
                && pending.request.operation.may_wait()
        };
        let mut has_dismissed = false;
        for (result, task) in evaluation.results.iter().zip(&mut self.tasks) {
            if matches!(result, Evaluated::Done(_) | Evaluated::Removing(_))
                && let Some(late) = task.take_if(|it| is_late(step.request(*it)))
            {
                step.reply(late, SEND_AGAIN);
                has_dismissed = true;
            }
        }
        has_dismissed
    }

    /// Whether the round goes into the log. A trace would miss effects that leave no entry there.
    fn needs_entry(&self, evaluation: &Evaluation, step: &StepContext<'_>) -> bool {
        if !evaluation.writes.is_empty() {
            return true;
        }

        let mut results = evaluation.results.iter();
        let has_effects = !evaluation.published.is_empty()
            || !evaluation.shard_published.is_empty()
            || results.any(|it| matches!(it, Evaluated::Removing(_)));

        let tasks = step.services.requests.get_all(self.tasks.iter().flatten());
        let mut traceable = tasks.filter(|it| it.sent.is_some());
        has_effects && traceable.any(|it| it.may_have_effect(&step.context.config))
    }

    /// Lets the senders of all tasks confirm a round that writes nothing, if they can.
    fn confirm_by_senders(
        &mut self,
        evaluation: &Evaluation,
        raft: &mut Raft,
        partition: PartitionId,
        step: &mut StepContext<'_>,
    ) -> Option<PendingRead> {
        // A rejected task runs again, so its reply must be all that comes of it.
        let only_replies = evaluation.published.is_empty()
            && evaluation.shard_published.is_empty()
            && !self.continues_removal
            && evaluation
                .results
                .iter()
                .all(|it| matches!(it, Evaluated::Done(_)));
        if !only_replies {
            return None;
        }

        let mut claims = Vec::new();
        let mut last_read = None;
        for task in &self.tasks {
            let reply_to = step.request((*task)?).reply_to;
            let (read, claim) = confirm_by_sender(raft, partition, reply_to, step)?;
            claims.push(claim);
            last_read = Some(read);
        }

        self.claims = claims;
        last_read
    }

    /// The keys that the round invalidates for caching clients. Swept keys were already reported when they expired.
    fn changed(&self, requests: &Requests) -> Changed {
        let tasks = requests.get_all(self.tasks.iter().flatten());
        let mut hints = tasks.map(Pending::tracking_hints);
        if hints.clone().any(|hints| hints.is_flush) {
            return Changed::All;
        }
        let is_swept = |write: &Write| {
            let (WriteOp::Update(update)
            | WriteOp::LifecycleUpdate(update, ..)
            | WriteOp::CausalUpdate(update, _)) = &write.op
            else {
                return false;
            };
            update.ttl == Ttl::Swept
        };
        let writes = self.evaluation.iter().flat_map(|it| &it.writes);
        let keys = writes.filter(|it| !is_swept(it)).map(|write| &write.key);
        let writer = hints.next().and_then(|hints| hints.noloop_client);
        Changed::of(
            keys,
            writer.filter(|_| !self.continues_removal && !self.has_victims),
        )
    }
}

/// The command batches of a partition.
#[derive(Debug)]
pub(super) struct Evaluations {
    partition: PartitionId,
    queue: VecDeque<Ticket>,
    /// The unanswered rounds, in order. Only the last one can still be in evaluation.
    running: VecDeque<OpenRound>,
    blocked: BlockedClients,
    parked: Parked,
    /// The jobs that the last evaluated round left unfinished.
    jobs: Jobs,
    /// The last round at which the evaluator dropped its cache, and with it all unfinished removals.
    cache_reset_round: u64,
    /// What other regions have changed since the last round. `None` if the evaluator has to read everything again.
    changed: Option<Vec<RecordKey>>,
    /// Replaces `changed` after an adoption, for notifications.
    merged: Option<Vec<RecordKey>>,
    /// The term of the last round.
    term: Term,
    /// The last log entry with effects of a round.
    last: Option<Position>,
    /// The number of the last round whose effects are applied.
    applied: u64,
    /// The entry before the latest run of cleanup commands, and the last entry of that run. Rounds do not wait for cleanups.
    cleanups: Option<(Position, Position)>,
    swept_at: Time,
    /// Keys that expire after this time are not swept yet.
    sweep_limit: Option<Wall>,
    /// Merges since the last round began.
    merges: usize,
}

impl Evaluations {
    pub(super) fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            queue: VecDeque::new(),
            running: VecDeque::new(),
            blocked: BlockedClients::default(),
            parked: Parked::default(),
            jobs: Jobs::default(),
            cache_reset_round: 0,
            changed: None,
            merged: None,
            term: 0,
            last: None,
            applied: 0,
            cleanups: None,
            swept_at: Time(0),
            sweep_limit: None,
            merges: 0,
        }
    }

    pub(super) fn push(&mut self, batch: Pending, requests: &mut Requests) {
        let since = since(&batch);
        let ticket = requests.queue(batch, Reason::Turn);
        self.queue.extend(self.blocked.admit(ticket, since));
    }

    /// Whether any task may still write. Queued commits and aborts do not count: the caller checks for open transactions.
    pub(super) fn may_write(&self, requests: &Requests) -> bool {
        self.running
            .iter()
            .any(|it| it.evaluation.is_none() || it.position.is_some())
            || requests
                .get_all(&self.queue)
                .any(|it| !it.ends_transaction(false))
            || !self.parked.is_empty()
    }

    /// Whether any command batch awaits its answer.
    pub(super) fn are_open(&self) -> bool {
        !self.running.is_empty() || !self.queue.is_empty() || !self.parked.is_empty()
    }

    /// Whether a [`Job::Removal`] is under way. Only this leader can finish it.
    pub(super) fn is_removing(&self) -> bool {
        let continues_removal = self.running.iter().any(|running| running.continues_removal);
        self.jobs.has_removal() || continues_removal || self.parked.has_removals()
    }

    fn is_evaluating(&self) -> bool {
        let last = self.running.back();
        last.is_some_and(|running| running.evaluation.is_none())
    }

    /// The size of the tasks that are being evaluated, unless that takes long: a script must not keep others from the disk.
    pub(super) fn evaluating_bytes(&self, ticks: u64) -> usize {
        let is_counted = |it: &&OpenRound| it.evaluation.is_none() && ticks <= it.tick + 1;
        let round = self.running.back().filter(is_counted);
        round.map_or(0, |it| it.task_bytes)
    }

    pub(super) fn queue(&self) -> &VecDeque<Ticket> {
        &self.queue
    }

    pub(super) fn queue_mut(&mut self) -> &mut VecDeque<Ticket> {
        &mut self.queue
    }

    /// Whether evictions are in a round that is not applied yet.
    pub(super) fn is_evicting(&self) -> bool {
        self.running.iter().any(|running| running.has_victims)
    }

    /// The size of the command batches that wait for a write budget.
    pub(super) fn bytes_awaiting_budget(&self, requests: &Requests) -> u64 {
        let waiting = self.parked.awaiting(Awaited::WriteBudget);
        requests.get_all(waiting).map(|it| it.size() as u64).sum()
    }

    /// The approximate size of the writes that are evaluated but not applied, in bytes.
    fn unapplied_bytes(&self) -> usize {
        let evaluations = self.running.iter().flat_map(|it| &it.evaluation);
        evaluations.map(|it| it.cache.written_bytes).sum()
    }

    /// Whether changes of other regions must wait: effects are not in the log yet, or a round has waited for many of them.
    pub(super) fn must_merges_wait(&self) -> bool {
        let has_waited =
            (!self.queue.is_empty() || self.jobs.has_load()) && self.merges >= MERGES_MAX;
        self.is_evaluating() || self.jobs.has_removal() || has_waited || self.has_many_changes()
    }

    /// Whether notifications would be lost unless a round begins soon.
    pub(super) fn would_lose_notifications(&self) -> bool {
        self.changed.as_ref().map_or(0, Vec::len) > MERGED_RECORDS_MAX / 2
    }

    fn has_many_changes(&self) -> bool {
        let changed = self.changed.as_ref();
        changed.is_some_and(|changed| changed.len() >= MERGED_RECORDS_THRESHOLD)
    }

    /// Whether a command that is older than [`COMMAND_MICROS_MAX`] may still be applied. Then the leader must not report its
    /// progress to other regions. A new leader reports none before it has applied the commands of earlier leaders.
    pub(super) fn is_overdue(&self, now: Wall) -> bool {
        let is_old =
            |running: &OpenRound| now.0.saturating_sub(running.now.0) >= COMMAND_MICROS_MAX;
        self.running.front().is_some_and(is_old)
    }

    /// The time of the oldest round whose effects are not applied.
    pub(super) fn oldest_time(&self) -> Option<Wall> {
        self.running.front().map(|running| running.now)
    }

    /// Keeps the keys that expire after `limit` from being swept.
    pub(super) fn limit_sweep(&mut self, limit: Option<Wall>) {
        self.sweep_limit = limit;
    }

    /// Forgets the client that blocked at `since`.
    pub(super) fn on_client_gone(&mut self, since: Wall, step: &mut StepContext<'_>) {
        self.blocked.on_client_gone(since, step);
    }

    pub(super) fn on_merge_proposed(&mut self) {
        self.merges += 1;
    }

    /// A command that changes nothing visible is in the log, after the entry `before`.
    pub(super) fn on_cleanup_proposed(&mut self, before: Position, position: Position) {
        self.cleanups = Some((self.without_cleanups(before), position));
    }

    /// The last entry that is not a cleanup, in a log that ends at `end`.
    fn without_cleanups(&self, end: Position) -> Position {
        let at_end = self.cleanups.filter(|(_, last)| *last == end);
        at_end.map_or(end, |(before, _)| before)
    }

    /// Whether a round without command batches would find nothing to do, and the last was not long ago.
    fn may_idle(&self, term: Term, local: &LocalState<'_>, clocks: ClockReading) -> bool {
        clocks.time.since(self.swept_at) < IDLE_ROUND_EVERY
            && self.term == term
            && self.changed.as_ref().is_some_and(Vec::is_empty)
            && local.earliest_expiry.is_none_or(|at| at > clocks.wall)
    }

    /// How many of the queued command batches the next round takes, and whether it gains by waiting for more.
    fn next_round(&self, tuning: &GroupTuning, requests: &Requests) -> (usize, bool) {
        let (mut count, mut statements, mut bytes) = (0, 0, 0);
        for pending in requests.get_all(&self.queue).take(ROUND_TASKS_MAX) {
            if pending.tracking_hints().noloop_client.is_some() {
                // A `NOLOOP` client needs a round of its own.
                return (count.max(1), false);
            }
            let batch = pending.request.operation.batch();
            count += 1;
            statements += batch.map_or(1, |batch| batch.statements.len());
            bytes += pending.size();
            if statements >= tuning.round_statements_full || bytes >= ROUND_BYTES_FULL {
                break;
            }
        }
        let is_small = statements < tuning.round_statements_full && bytes < tuning.entry_bytes_full;
        (count, is_small && !self.jobs.has_load())
    }

    /// Begins the next round, if there is something to do, and the evaluator knows or can read everything in the log.
    pub(super) fn begin(
        &mut self,
        raft: &mut Raft,
        local: &LocalState<'_>,
        replicator: &Replicator,
        evictions: &mut Evictions,
        fences: &SeenFences,
        step: &mut StepContext<'_>,
    ) {
        let applied = local.state;
        let now = step.clocks.time;
        let is_closed = step.layout().is_closed(self.partition);
        if is_closed {
            // A blocked command could still write.
            step.services.requests.route_again(self.blocked.take_all());
        }
        self.queue.extend(self.blocked.take_due(now));
        let write_budget = evictions.write_budget(self.unapplied_bytes());
        if write_budget != WriteBudget::Bytes(0) {
            self.release(
                |awaited| awaited == Awaited::WriteBudget,
                &mut step.services.requests,
            );
        }
        let is_sweep_due = now.since(self.swept_at) >= DELETE_EXPIRED_EVERY && !is_closed;
        // Unlike loads, removals and sweeps write, so their next slice waits until the previous one is applied.
        let is_job_runnable =
            self.jobs.has_load() || !self.jobs.0.is_empty() && self.running.is_empty();
        let is_idle = self.may_idle(raft.term(), local, step.clocks);
        let has_chores = is_sweep_due && !is_idle
            || is_job_runnable
            || evictions.has_victims()
            || self.has_many_changes();
        if !has_chores && self.queue.is_empty() {
            return;
        }

        let layout = step.layout();
        let tuning = GroupTuning::of(layout, self.partition);
        let is_busy = self.is_evaluating() || self.running.len() >= tuning.running_max;
        let is_cache_valid = self.changed.is_some() && self.term == raft.term();
        let last = self.without_cleanups(raft.last());
        let store_has_log =
            applied.last_applied.index >= last.index && applied.last_applied.term == raft.term();
        // The evaluator knows the unapplied effects of its own rounds, but must wait until a merge or other entry is applied.
        let cache_has_log = is_cache_valid && self.last == Some(last);
        let is_current = store_has_log || cache_has_log;
        let is_whole = !applied.cache.is_emptying() && !applied.staging.is_revealing();
        if is_busy || !is_current || !is_whole || !raft.is_leader() {
            return;
        }
        let (count, may_grow) = self.next_round(tuning, &step.services.requests);
        // Each entry costs messages and a sync on every follower. So command batches gather while the last one is written.
        // On a slow disk, that would double their wait, so they gather only until the next tick.
        let is_writing = raft.durable_index() < last.index && raft.followers().next().is_some();
        let has_gathered = self
            .running
            .back()
            .is_some_and(|it| it.tick < step.context.ticks);
        if is_writing && (may_grow && !has_gathered || layout.is_strong(self.partition.keyspace)) {
            return;
        }

        let candidates = step.services.requests.get_all(&self.queue).take(count);
        let count = step.services.admission.admit(self.partition, candidates);
        if count == 0 && !has_chores {
            return;
        }

        let mut tasks = Vec::from_iter(self.queue.drain(..count));
        tasks.retain(|it| step.keep_unless_fenced(*it, fences, raft.term()));
        for task in &tasks {
            let stage = RequestStage::Queued(Reason::Thread);
            step.services.requests.set_stage(*task, stage);
        }
        self.merges = 0;
        let max_offset = step.layout().limits.max_offset;
        let time = KeyTime::new(step.timestamp(), applied, max_offset);
        if is_sweep_due {
            self.swept_at = now;
        }
        let changed = self.changed.take().filter(|_| is_cache_valid);
        (self.changed, self.term) = (Some(Vec::new()), raft.term());
        let sweep_until = self.sweep_limit.map_or(time.now, |it| it.min(time.now));
        let options = layout.cache(self.partition);
        let cache = EvictionWork {
            ttl: options.ttl,
            whole_sets: options.whole_sets,
            write_budget,
            eviction: options.capacity.map(|it| it.eviction).unwrap_or_default(),
            victims: evictions.take_victims(),
        };
        let round = EvalRound {
            region: layout.group(self.partition),
            tasks: step
                .services
                .requests
                .get_all(&tasks)
                .filter_map(|it| it.request.operation.task())
                .collect(),
            cluster_version: applied.cluster_version,
            time,
            changed,
            merged: self.merged.take().unwrap_or_default(),
            applied: self.applied,
            cancelled: self.parked.take_cancelled(),
            earliest_expiry: local.earliest_expiry.unwrap_or(Wall(u64::MAX)),
            sweep: replicator
                .sweepable(sweep_until, local)
                .filter(|_| is_sweep_due || self.jobs.contains(Job::Sweep) && !is_closed),
            is_single_region: replicator.regions().next().is_none(),
            is_space_low: step.context.disk_space >= DiskSpace::Low,
            key_bytes_max: layout.limits.key_bytes_max,
            value_bytes_max: layout.limits.value_bytes_max,
            effects_bytes_max: tuning.effects_bytes_max,
            cache,
        };
        assert_eq!(round.tasks.len(), tasks.len(), "only tasks are queued");
        let number = step.services.next_number();
        if round.changed.is_none() {
            self.cache_reset_round = number;
        }
        self.running.push_back(OpenRound {
            number,
            now: time.now,
            tick: step.context.ticks,
            task_bytes: step
                .services
                .requests
                .get_all(&tasks)
                .map(Pending::size)
                .sum(),
            tasks: tasks.into_iter().map(Some).collect(),
            read: None,
            claims: Vec::new(),
            evaluation: None,
            position: None,
            continues_removal: self.jobs.has_removal(),
            has_victims: !round.cache.victims.is_empty(),
            times: EntryTimes::begin(now),
        });
        let output = Output::Evaluate(number, self.partition, Box::new(round));
        step.services.outputs.push(output);
    }

    /// The evaluator has finished a round. Proposes its effects.
    pub(super) fn on_evaluated(
        &mut self,
        number: u64,
        outcome: RoundOutcome,
        raft: &mut Raft,
        rules: Rules,
        step: &mut StepContext<'_>,
    ) {
        let running = self.running.back_mut();
        let Some(running) = running.filter(|running| running.number == number) else {
            return;
        };
        if raft.term() != self.term {
            return self.abort_unproposed(&mut step.services.requests);
        }
        let mut evaluation = match outcome {
            RoundOutcome::Evaluated(evaluation) => evaluation,
            RoundOutcome::Outdated => return self.abort_unproposed(&mut step.services.requests),
            RoundOutcome::Postponed => {
                let tasks = std::mem::take(&mut running.tasks);
                self.running.pop_back();
                self.last = None;
                return self.requeue(tasks.into_iter().flatten(), &mut step.services.requests);
            }
        };
        assert!(
            evaluation.results.len() <= running.tasks.len(),
            "each result is that of a task"
        );
        assert!(running.evaluation.is_none(), "a round is evaluated once");
        if evaluation.jobs.has_removal() && raft.is_transferring() {
            // During a leadership transfer, Raft would refuse the slices of the removal.
            return self.abort_unproposed(&mut step.services.requests);
        }
        if !running.needs_entry(&evaluation, step) {
            let by_senders = running.confirm_by_senders(&evaluation, raft, self.partition, step);
            running.read = by_senders.or_else(|| confirm_by_round(raft, self.partition, step));
            if running.read.is_none() {
                return self.abort_unproposed(&mut step.services.requests);
            }
        } else {
            if running.dismiss_late_blocking(&evaluation, step) {
                return self.abort_unproposed(&mut step.services.requests);
            }
            let command = Command::Write {
                clock: step.clock_for(running.tasks.iter().flatten()),
                rules,
                writes: std::mem::take(&mut evaluation.writes),
            };
            let entry = encode(&command);
            if let Command::Write { writes, .. } = command {
                evaluation.writes = writes;
            }
            if entry.len() > ENTRY_BYTES_MAX {
                for batch in running.tasks.iter_mut().filter_map(Option::take) {
                    step.reply(batch, Outcome::Unavailable(Unavailable::Overloaded));
                }
                return self.abort_unproposed(&mut step.services.requests);
            }
            // If this fails, nothing was appended, and the command batches can be evaluated again.
            let Ok(position) = raft.propose(entry) else {
                return self.abort_unproposed(&mut step.services.requests);
            };
            running.position = Some(position);
            running.times.on_proposed(step.clocks.time);
            self.last = Some(position);
        }
        for (result, task) in evaluation.results.iter().zip(&mut running.tasks) {
            let Some(batch) = *task else { continue };
            if let Evaluated::Deferred(awaited) = *result {
                *task = None;
                let stage = RequestStage::Queued(Reason::Job);
                step.services.requests.set_stage(batch, stage);
                self.parked.push(Parking::Deferred(awaited), batch);
                continue;
            }

            if let Some(since) = since(step.request(batch)) {
                // If the batch has changed the key, the evaluator says whether it still has elements for other blocked clients.
                let is_changed =
                    |key: &Bytes| evaluation.writes.iter().any(|write| write.key == key);
                let is_used =
                    |key: &Bytes| matches!(result, Evaluated::Blocked(..)) || is_changed(key);
                self.blocked.on_evaluated(since, is_used, step);
            }

            if let Evaluated::Blocked(keys, wanted) = result {
                // The batch waits from now on, so that it misses no merge while its round is being confirmed.
                *task = None;
                self.blocked.wait(batch, keys.clone(), wanted.clone(), step);
            } else {
                // Even without a log entry, the round may publish messages, whether or not the batch still waits.
                let stage =
                    RequestStage::Proposed(self.partition, running.position.map(|it| it.index));
                step.services.requests.set_stage(batch, stage);
            }
        }
        self.jobs.clone_from(&evaluation.jobs);
        let retried = self
            .parked
            .release(|awaited| matches!(awaited, Awaited::Job(job) if !self.jobs.contains(job)));
        // Tasks that were not evaluated need not wait for the effects of the others.
        let done = evaluation.results.len().min(running.tasks.len());
        let left = running.tasks.split_off(done).into_iter().flatten();
        running.evaluation = Some(evaluation);
        self.requeue(retried.into_iter().chain(left), &mut step.services.requests);
    }

    /// Notes which effects are synced or committed by now.
    pub(super) fn record_stage_times(&mut self, raft: &Raft, now: Time) {
        for running in &mut self.running {
            if let Some(position) = running.position {
                running.times.record_stage_times(position.index, raft, now);
            }
        }
    }

    pub(super) fn on_prefetched(&mut self, number: u64, requests: &mut Requests) {
        self.release(|awaited| awaited == Awaited::Prefetch(number), requests);
    }

    /// Moves the deferred command batches whose wait is over to the front of the queue.
    fn release(&mut self, is_over: impl Fn(Awaited) -> bool, requests: &mut Requests) {
        let released = self.parked.release(is_over);
        self.requeue(released.into_iter(), requests);
    }

    /// Puts command batches at the front of the queue.
    fn requeue(&mut self, tasks: impl DoubleEndedIterator<Item = Ticket>, requests: &mut Requests) {
        for batch in tasks.rev() {
            requests.set_stage(batch, RequestStage::Queued(Reason::Turn));
            self.queue.push_front(batch);
        }
    }

    /// Answers rounds without effects once ReadIndex has confirmed them, in order.
    pub(super) fn answer_confirmed(
        &mut self,
        raft: &Raft,
        state: &State,
        step: &mut StepContext<'_>,
    ) {
        while let Some(first) = self.running.front()
            && let Some(read) = &first.read
        {
            match raft.read_state(read) {
                ReadState::Waiting if !first.tasks.is_empty() => return,
                ReadState::Lost => return self.abort_unproposed(&mut step.services.requests),
                ReadState::Waiting | ReadState::ReadAt(_) => {
                    if let Some(first) = self.running.pop_front() {
                        self.answer(first, state, step);
                    }
                }
            }
        }
    }

    /// Answers the rounds up to an applied log entry, or notes what a merge has changed.
    pub(super) fn on_applied(
        &mut self,
        position: Position,
        reply: &Reply,
        state: &State,
        step: &mut StepContext<'_>,
    ) {
        if let Reply::Merged { changed, .. }
        | Reply::Repaired { changed, .. }
        | Reply::Scanned { changed, .. } = reply
        {
            self.on_changed(changed, step);
        } else if let Reply::AllKeysChanged(changed) = reply {
            self.on_changed(changed, step);
            self.merged = self.changed.take().or(self.merged.take());
            self.blocked.wake_all();
        }
        let is_reached = |running: &OpenRound| {
            let own = running.position;
            own.is_some_and(|own| own.index <= position.index || own.term < position.term)
        };
        let Some(found) = self.running.iter().position(is_reached) else {
            return;
        };
        if self.running.get(found).and_then(|running| running.position) != Some(position) {
            // Another entry has taken its place, so all that follow are lost, too.
            let lost = self.running.split_off(found);
            return self.abort_rounds(lost, &mut step.services.requests);
        }
        // Earlier rounds have read the same state, or an earlier one.
        let rest = self.running.split_off(found + 1);
        for running in std::mem::replace(&mut self.running, rest) {
            assert!(running.number > self.applied, "rounds are applied in order");
            self.applied = running.number;
            self.answer(running, state, step);
        }
    }

    /// Another region has changed these records.
    fn on_changed(&mut self, records: &[RecordKey], step: &mut StepContext<'_>) {
        for list in [&mut self.changed, &mut self.merged] {
            if let Some(list) = list {
                list.extend_from_slice(records);
            }
            list.take_if(|it| it.len() > MERGED_RECORDS_MAX);
        }

        for records in records.chunk_by(|one, next| one.key == next.key) {
            let is_element =
                |it: &&RecordKey| matches!(it.element, Element::Item(_) | Element::Score(_));
            let added = records.iter().filter(is_element).count();
            if let Some(RecordKey { key, .. }) = records.first() {
                self.blocked.wake(key, added, step);
            }
        }
    }

    fn answer(&mut self, running: OpenRound, state: &State, step: &mut StepContext<'_>) {
        if step.services.tracking.is_wanted(self.partition.keyspace) {
            step.invalidate(
                self.partition,
                self.term,
                &running.changed(&step.services.requests),
            );
        }
        let Some(evaluation) = running.evaluation else {
            return;
        };
        let claims = &mut step.services.claims;
        claims.add(
            step.clocks.time,
            self.partition.keyspace,
            &evaluation.claimed,
        );

        if evaluation.cache.evicted > 0 {
            let evicted = &mut step.services.view.evicted;
            *evicted.entry(self.partition.keyspace).or_default() += evaluation.cache.evicted;
        }

        // A client that has its reply may publish its next message through another node.
        let plain = evaluation.published.into_iter().zip(repeat(false));
        let sharded = evaluation.shard_published.into_iter().zip(repeat(true));
        for ((channel, message), is_sharded) in plain.chain(sharded) {
            let id = &self.partition.keyspace;
            let publication = Publication {
                keyspace: *step.layout().first_ids.get(id).unwrap_or(id),
                is_sharded,
                channel,
                message,
            };
            step.services.outputs.push(Output::Publish(publication));
        }

        let times = running.position.map(|_| running.times);
        let mut claims = running.claims.into_iter();
        for (result, batch) in evaluation.results.into_iter().zip(running.tasks) {
            let claim = claims.next();
            let Some(batch) = batch else { continue };
            match result {
                Evaluated::Done(mut outcome) => {
                    if let TaskOutcome::Key(_, observation) = &mut outcome {
                        observation.latest.clone_from(&state.coverage.latest);
                        step.add_visit(self.partition, observation);
                    }
                    let mut pending = step.services.requests.take(batch);
                    pending.claim = claim;
                    step.reply_after(pending, Outcome::Evaluated(outcome), times);
                }
                Evaluated::Removing(reply) => {
                    let round = running.number;
                    let stage = RequestStage::Proposed(self.partition, None);
                    step.services.requests.set_stage(batch, stage);
                    self.parked.push(Parking::Removing { round, reply }, batch);
                }
                // These tasks were parked or blocked when the round was evaluated.
                Evaluated::Deferred(_) | Evaluated::Blocked(..) => {}
            }
        }
        self.parked.forget_removals(self.cache_reset_round, step);
        self.parked.finish_removals(&evaluation.jobs, step);
        for (key, count) in evaluation.ready {
            self.blocked.wake(&key, count, step);
        }
    }

    /// Aborts the rounds that are not in the log, and queues their tasks again.
    fn abort_unproposed(&mut self, requests: &mut Requests) {
        let is_proposed = |running: &OpenRound| running.position.is_some();
        let last = self.running.iter().rposition(is_proposed);
        let lost = self.running.split_off(last.map_or(0, |last| last + 1));
        self.abort_rounds(lost, requests);
    }

    fn abort_rounds(&mut self, lost: VecDeque<OpenRound>, requests: &mut Requests) {
        // The evaluator remembers changes that were not written.
        self.changed = None;
        self.merged = None;
        self.blocked.wake_all();
        self.jobs = Jobs::default();
        let tasks = lost.into_iter().flat_map(|running| running.tasks);
        self.requeue(tasks.flatten(), requests);
        self.release(|_| true, requests);
    }

    /// Routes the command batches again that had no effect, and never will.
    pub(super) fn return_unserved(&mut self, requests: &mut Requests) {
        self.abort_unproposed(requests);
        requests.route_again(self.queue.drain(..).chain(self.blocked.take_all()));
    }

    /// Routes the reads again that wait for the writes of their rounds. A former leader may have a stalled disk.
    pub(super) fn return_reads(&mut self, config: &NodeConfig, requests: &mut Requests) {
        for task in self.running.iter_mut().flat_map(|it| &mut it.tasks) {
            let read = task.take_if(|it| !requests.get(*it).may_have_effect(config));
            requests.route_again(read);
        }
    }

    /// Ends the waits of blocked clients that are over, and gives up the removals that the evaluator has forgotten.
    pub(super) fn end_waits(&mut self, step: &mut StepContext<'_>) {
        self.blocked.expire(step);
        self.queue.extend(self.blocked.take_due(step.clocks.time));
        if self.changed.is_none() {
            self.parked.forget_removals(u64::MAX, step);
        }
    }

    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.queue.retain(|batch| keep(*batch, Effect::None));
        self.blocked.retain_requests(keep);
        self.parked.retain_requests(keep);

        for running in &mut self.running {
            let effect = running
                .evaluation
                .as_ref()
                .map_or(Effect::None, |_| Effect::Possible);
            for task in &mut running.tasks {
                task.take_if(|batch| !keep(*batch, effect));
            }
        }
    }

    /// Gives up all proposed rounds, because this replica will not learn whether they commit.
    pub(super) fn forget_proposed(&mut self, step: &mut StepContext<'_>) {
        self.abort_unproposed(&mut step.services.requests);
        for running in std::mem::take(&mut self.running) {
            for batch in running.tasks.into_iter().flatten() {
                step.give_up(batch);
            }
        }
    }
}
