//! A round on the leader: its beginning, the proposal of its effects, and its confirmation if it has none.

use bytes::Bytes;
use sterna_consensus::{PendingRead, Raft, ReadState};

use crate::evaluation::{
    Awaited, EvalRound, Evaluated, Evaluation, EvictionWork, Job, RegionRank, RoundOutcome,
    WriteBudget,
};
use crate::node::cluster::GroupTuning;
use crate::node::protocol::{DiskSpace, Output};
use crate::node::replica::leader::reads::{confirm_by_round, confirm_by_sender};
use crate::node::replica::leader::{Leading, keep_unless_fenced};
use crate::node::replica::proposed::OpenRound;
use crate::node::requests::{Pending, Reason, RequestStage};
use crate::node::services::StepContext;
use crate::node::status::EntryTimes;
use crate::node::store::{LoggedReply, encode_with_replies};
use crate::request::{Outcome, Unavailable};
use crate::state::{Command, KeyTime};
use crate::{Duration, Feature, PartitionId, Wall};

use super::blocked_clients::since;

/// A log entry must fit into a message. The evaluator refuses command batches with larger effects, so this is never reached.
const ENTRY_BYTES_MAX: usize = 18 << 20;
/// The replies in an entry may take this many times the limit of a statement's effects. So the largest value fits beside smaller replies.
const REPLY_BYTES_FACTOR: usize = 2;
/// How often the evaluator looks for expired keys. It goes on until it has deleted all that it finds.
const DELETE_EXPIRED_EVERY: Duration = Duration::from_millis(250);

impl Leading<'_> {
    /// Answers confirmed rounds, and starts the next one.
    pub(crate) fn evaluate(&mut self, step: &mut StepContext<'_>) {
        if !self.partition.is_evaluated() || step.layout().is_copy(self.partition) {
            return;
        }
        self.serve_trackers(step);
        self.answer_confirmed(step);
        self.enforce_capacity(step);
        self.hold_queued(&mut step.services.requests);
        self.begin_round(step);
    }

    /// Begins the next round, if there is something to do, and the evaluator knows or can read everything in the log.
    fn begin_round(&mut self, step: &mut StepContext<'_>) {
        let Some(replicator) = &self.leader.replicator else {
            return;
        };
        let (evaluations, evictions) = (&mut self.leader.evaluations, &mut self.leader.evictions);
        let requests = &mut step.services.requests;
        let layout = &step.context.config.layout;
        let local = &self.applied.local();
        let applied = local.state;
        let now = step.clocks.time;
        let is_closed = layout.is_closed(self.partition);
        if is_closed {
            // A blocked command could still write.
            requests.route_again(evaluations.blocked.take_all());
        }
        evaluations.queue.extend(evaluations.blocked.take_due(now));
        let write_budget = evictions.write_budget(self.rounds.unapplied_bytes());
        if write_budget != WriteBudget::Bytes(0) {
            evaluations.release(|awaited| awaited == Awaited::WriteBudget, requests);
        }
        let is_sweep_due = now.since(evaluations.swept_at) >= DELETE_EXPIRED_EVERY && !is_closed;
        // Unlike loads, removals and sweeps write, so their next slice waits until the previous one is applied.
        let is_job_runnable = evaluations.jobs.has_load()
            || !evaluations.jobs.0.is_empty() && self.rounds.running.is_empty();
        let is_idle = evaluations.may_idle(local, step.clocks);
        let has_chores = is_sweep_due && !is_idle
            || is_job_runnable
            || evictions.has_victims()
            || evaluations.has_many_changes();
        if !has_chores && evaluations.queue.is_empty() {
            return;
        }
        if *self.is_numbering_in_doubt {
            // Each new leader sweeps once. That alone is no reason for an incarnation.
            let has_expired = local
                .earliest_expiry
                .is_some_and(|it| it <= step.clocks.wall);
            if has_expired || !evaluations.queue.is_empty() {
                self.leader.renumbering.want();
            }
            return;
        }

        let tuning = GroupTuning::of(layout, self.partition);
        let running = &self.rounds.running;
        let is_busy = self.rounds.is_evaluating() || running.len() >= tuning.running_max;
        let last = evaluations.without_cleanups(self.raft.last());
        let store_has_log = applied.last_applied.index >= last.index
            && applied.last_applied.term == self.raft.term();
        // The evaluator knows the unapplied effects of its own rounds, but must wait until a merge or other entry is applied.
        let cache_has_log = evaluations.is_cache_valid() && evaluations.last == Some(last);
        let is_current = store_has_log || cache_has_log;
        let is_whole = !applied.cache.is_emptying() && !applied.staging.holds_up_all();
        if is_busy || !is_current || !is_whole {
            return;
        }
        let (count, may_grow) = evaluations.next_round(tuning, requests);
        // Each entry costs messages and a sync on every follower. So command batches gather while the last one is written.
        // On a slow disk, that would double their wait, so they gather only until the next tick.
        let is_writing =
            self.raft.durable_index() < last.index && self.raft.followers().next().is_some();
        let has_gathered = running
            .back()
            .is_some_and(|it| it.tick < step.context.ticks);
        if is_writing && (may_grow && !has_gathered || layout.is_strong(self.partition.keyspace)) {
            return;
        }

        let candidates = requests.get_all(&evaluations.queue).take(count);
        let count = step.services.admission.admit(self.partition, candidates);
        if count == 0 && !has_chores {
            return;
        }

        let mut tasks = Vec::from_iter(evaluations.queue.drain(..count).map(Some));
        tasks.retain(|it| it.is_some_and(|it| keep_unless_fenced(it, &self.leader.fences, step)));
        for task in tasks.iter().flatten() {
            let stage = RequestStage::Queued(Reason::Thread);
            step.services.requests.set_stage(*task, stage);
        }
        evaluations.merges = 0;
        let time = KeyTime::new(step.timestamp(), applied, layout.limits.max_offset);
        if is_sweep_due {
            evaluations.swept_at = now;
        }
        let changed = evaluations.changed.replace(Vec::new());
        let sweep_until = time.now.min(evaluations.sweep_limit.unwrap_or(time.now));
        let options = layout.cache(self.partition);
        let cache = EvictionWork {
            ttl: options.ttl,
            whole_sets: options.whole_sets,
            write_budget,
            eviction: options.capacity.map(|it| it.eviction).unwrap_or_default(),
            victims: evictions.take_victims(),
        };
        let batches = step.services.requests.get_all(tasks.iter().flatten());
        let task_bytes = batches.clone().map(Pending::size).sum();
        let batches = batches.filter_map(|it| it.request.operation.task());
        let region = layout.group(self.partition);

        // The leaders of 0.6.0 count only the regions that they have heard of, and all must count alike.
        let counts_peers = Feature::UniqueEntryIds.is_in(applied.cluster_version);
        let peers = replicator.regions().filter(|_| counts_peers);

        let round = EvalRound {
            region,
            tasks: batches.collect(),
            cluster_version: applied.cluster_version,
            time,
            changed,
            merged: evaluations.merged.take().unwrap_or_default(),
            unmerged: applied.staging.unmerged().cloned(),
            applied: self.rounds.applied,
            cancelled: evaluations.parked.take_cancelled(),
            earliest_expiry: local.earliest_expiry.unwrap_or(Wall(u64::MAX)),
            sweep: replicator
                .sweepable(sweep_until, local)
                .filter(|_| is_sweep_due || evaluations.jobs.contains(Job::Sweep) && !is_closed),
            is_single_region: replicator.regions().next().is_none(),
            rank: RegionRank::of(region, &applied.coverage, peers),
            has_ordered_lists: layout.has_ordered_lists(self.partition),
            is_space_low: step.context.disk_space >= DiskSpace::Low,
            key_bytes_max: layout.limits.key_bytes_max,
            value_bytes_max: layout.limits.value_bytes_max,
            effects_bytes_max: tuning.effects_bytes_max,
            cache,
        };
        assert_eq!(round.tasks.len(), tasks.len(), "only tasks are queued");
        let number = step.services.next_number();
        if round.changed.is_none() {
            self.rounds.cache_reset_round = number;
        }
        self.rounds.running.push_back(OpenRound {
            term: self.raft.term(),
            number,
            now: time.now,
            tick: step.context.ticks,
            task_bytes,
            tasks,
            read: None,
            claims: Vec::new(),
            evaluation: None,
            position: None,
            continues_removal: evaluations.jobs.has_removal(),
            has_victims: !round.cache.victims.is_empty(),
            times: EntryTimes::begin(now),
        });
        let output = Output::Evaluate(number, self.partition, Box::new(round));
        step.services.outputs.push(output);
    }

    /// The evaluator has finished a round. Proposes its effects.
    pub(crate) fn on_evaluated(
        &mut self,
        number: u64,
        outcome: RoundOutcome,
        step: &mut StepContext<'_>,
    ) {
        if let RoundOutcome::Evaluated(evaluation) = &outcome {
            let used = &evaluation.cache.used;
            self.leader.evictions.on_used(step.clocks.time, used);
        }
        let Some(rules) = step.layout().rules(self.partition) else {
            return self.abort_unproposed(step);
        };
        let evaluations = &mut self.leader.evaluations;
        let running = self.rounds.running.back_mut();
        let Some(running) = running.filter(|running| running.number == number) else {
            return;
        };
        let mut evaluation = match outcome {
            RoundOutcome::Evaluated(evaluation) => evaluation,
            RoundOutcome::Outdated => return self.abort_unproposed(step),
            RoundOutcome::Postponed => {
                let tasks = std::mem::take(&mut running.tasks).into_iter().flatten();
                self.rounds.running.pop_back();
                evaluations.last = None;
                return evaluations.requeue(tasks, &mut step.services.requests);
            }
        };
        assert!(
            evaluation.results.len() <= running.tasks.len(),
            "each result is that of a task"
        );
        assert!(running.evaluation.is_none(), "a round is evaluated once");
        if evaluation.jobs.has_removal() && self.raft.is_transferring() {
            // During a leadership transfer, Raft would refuse the slices of the removal.
            return self.abort_unproposed(step);
        }
        if !running.needs_entry(&evaluation, step) {
            let by_senders =
                running.confirm_by_senders(&evaluation, self.raft, self.partition, step);
            running.read = by_senders.or_else(|| confirm_by_round(self.raft, self.partition, step));
            if running.read.is_none() {
                return self.abort_unproposed(step);
            }
        } else {
            let command = Command::Write {
                clock: step.clock_for(running.tasks.iter().flatten()),
                rules,
                writes: std::mem::take(&mut evaluation.writes),
            };
            let replies = running.logged_replies(&evaluation, step);
            let tuning = GroupTuning::of(step.layout(), self.partition);
            let entry = encode_entry(&command, replies, tuning);
            if let Command::Write { writes, .. } = command {
                evaluation.writes = writes;
            }
            if entry.len() > ENTRY_BYTES_MAX {
                for batch in running.tasks.iter_mut().filter_map(Option::take) {
                    step.reply(batch, Outcome::Unavailable(Unavailable::Overloaded));
                }
                return self.abort_unproposed(step);
            }
            // If this fails, nothing was appended, and the command batches can be evaluated again.
            let Ok(position) = self.raft.propose(entry) else {
                return self.abort_unproposed(step);
            };
            step.services.beat.on_proposed();
            running.position = Some(position);
            running.times.on_proposed(step.clocks.time);
            evaluations.last = Some(position);
        }
        for (result, task) in evaluation.results.iter().zip(&mut running.tasks) {
            let Some(batch) = *task else { continue };
            if let Evaluated::Deferred(awaited) = *result {
                *task = None;
                let stage = RequestStage::Queued(reason_for(awaited));
                step.services.requests.set_stage(batch, stage);
                if let Awaited::Bucket(bucket) = awaited {
                    self.leader.wanted.extend([bucket]);
                }
                evaluations.parked.push(awaited, batch);
                continue;
            }

            if let Some(since) = since(step.request(batch)) {
                // If the batch has changed the key, the evaluator says whether it still has elements for other blocked clients.
                let is_changed =
                    |key: &Bytes| evaluation.writes.iter().any(|write| write.key == key);
                let is_used =
                    |key: &Bytes| matches!(result, Evaluated::Blocked(..)) || is_changed(key);
                evaluations.blocked.on_evaluated(since, is_used, step);
            }

            if let Evaluated::Blocked(keys, wanted) = result {
                // The batch waits from now on, so that it misses no merge while its round is being confirmed.
                *task = None;
                evaluations.blocked.wait(batch, keys, wanted, step);
            } else {
                // Even without a log entry, the round may publish messages, whether or not the batch still waits.
                let index = running.position.map(|it| it.index);
                let stage = RequestStage::Proposed(self.partition, index);
                step.services.requests.set_stage(batch, stage);
            }
        }
        self.leader.wanted.extend(evaluation.wanted.drain(..));
        evaluations.release_revealed(&self.applied.state, &mut step.services.requests);

        evaluations.jobs.clone_from(&evaluation.jobs);
        let is_over = |it| matches!(it, Awaited::Job(job) if !evaluation.jobs.contains(job));
        let retried = evaluations.parked.release(is_over);
        // Tasks that were not evaluated need not wait for the effects of the others.
        let done = evaluation.results.len().min(running.tasks.len());
        let left = running.tasks.split_off(done).into_iter().flatten();
        running.evaluation = Some(evaluation);
        evaluations.requeue(retried.into_iter().chain(left), &mut step.services.requests);
    }

    /// The store has read the rows for which a task was deferred.
    pub(crate) fn on_prefetched(&mut self, number: u64, step: &mut StepContext<'_>) {
        let is_over = |awaited| awaited == Awaited::Prefetch(number);
        let requests = &mut step.services.requests;
        self.leader.evaluations.release(is_over, requests);
    }

    /// Answers rounds without effects once ReadIndex has confirmed them, in order.
    fn answer_confirmed(&mut self, step: &mut StepContext<'_>) {
        while let Some(first) = self.rounds.running.front()
            && let Some(read) = &first.read
            // A round of an earlier leadership waits for the log entry after it.
            && first.term == self.leader.term
        {
            match self.raft.read_state(read) {
                ReadState::Waiting if !first.tasks.is_empty() => return,
                ReadState::Lost => return self.abort_unproposed(step),
                ReadState::Waiting | ReadState::ReadAt(_) => {
                    if let Some(first) = self.rounds.running.pop_front() {
                        let ready = self.rounds.answer(first, &self.applied.state, step);
                        self.leader.evaluations.wake(ready, step);
                    }
                }
            }
        }
    }

    fn abort_unproposed(&mut self, step: &mut StepContext<'_>) {
        let evaluations = &mut self.leader.evaluations;
        evaluations.abort_unproposed(self.rounds, &mut step.services.requests);
    }
}

fn reason_for(awaited: Awaited) -> Reason {
    match awaited {
        Awaited::Bucket(_) | Awaited::Reveal => Reason::Reveal,
        Awaited::Job(_) | Awaited::WriteBudget | Awaited::Prefetch(_) => Reason::Job,
    }
}

/// Encodes the effects of a round with as many of its replies as fit. An attempt whose reply is left out is still named.
fn encode_entry(command: &Command, mut replies: Vec<LoggedReply>, tuning: &GroupTuning) -> Bytes {
    let mut encode_within = |mut room| {
        replies.iter_mut().for_each(|it| it.fit_into(&mut room));
        encode_with_replies(command, &replies)
    };

    let entry = encode_within(REPLY_BYTES_FACTOR * tuning.effects_bytes_max);
    if entry.len() > ENTRY_BYTES_MAX {
        return encode_within(0);
    }
    entry
}

impl OpenRound {
    /// The replies that the nodes of the round's clients may ask a later leader for. An attempt that is missing here will be repeated.
    fn logged_replies(&self, evaluation: &Evaluation, step: &StepContext<'_>) -> Vec<LoggedReply> {
        let mut replies = Vec::new();
        for (index, (result, task)) in evaluation.results.iter().zip(&self.tasks).enumerate() {
            let Some(pending) = task.map(|ticket| step.request(ticket)) else {
                continue;
            };
            let is_wanted = pending.request.operation.has_logged_reply()
                && !evaluation.unchanged.contains(&index);
            let Some(attempt) = pending.attempt().filter(|_| is_wanted) else {
                continue;
            };

            match result {
                Evaluated::Done(outcome) => {
                    replies.push(LoggedReply::new(attempt.id(), Some(outcome)));
                }
                // The reply holds only after the last slice, which a later leader would not write.
                Evaluated::Removing(_) => replies.push(LoggedReply::new(attempt.id(), None)),
                Evaluated::Deferred(_) | Evaluated::Blocked(..) => {}
            }
        }
        replies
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
        let mut results = evaluation.results.iter();
        let only_replies = evaluation.published.is_empty()
            && evaluation.shard_published.is_empty()
            && !self.continues_removal
            && results.all(|it| matches!(it, Evaluated::Done(_)));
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
}
