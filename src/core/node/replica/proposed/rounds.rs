//! The evaluation rounds of a partition, from their beginning until they are answered.
//!
//! A round relies on the effects of all rounds before it. So rounds are answered in order, and if one is lost, so are all later ones.

use std::collections::VecDeque;
use std::iter::repeat;

use bytes::Bytes;
use sterna_consensus::{PendingRead, Position, Raft, Term};

use crate::evaluation::{Evaluated, Evaluation, Job, TaskOutcome};
use crate::node::context::NodeConfig;
use crate::node::protocol::{Changed, Output, Publication, ReadClaim};
use crate::node::requests::{Effect, Pending, RequestStage, Requests, Ticket};
use crate::node::services::StepContext;
use crate::node::status::EntryTimes;
use crate::request::Outcome;
use crate::state::{State, Ttl, Write, WriteOp};
use crate::{COMMAND_MICROS_MAX, PartitionId, Time, Wall};

/// Keys that have got elements for blocked clients, each with their number.
type Ready = Vec<(Bytes, usize)>;

/// A round that is being evaluated or written.
#[derive(Debug)]
pub(crate) struct OpenRound {
    pub(crate) term: Term,
    pub(crate) number: u64,
    /// The time that its commands see.
    pub(crate) now: Wall,
    /// The requests of the round. One that has timed out leaves `None`.
    pub(crate) tasks: Vec<Option<Ticket>>,
    pub(crate) task_bytes: usize,
    /// The tick of the node in which it began.
    pub(crate) tick: u64,
    /// Confirms that this replica still led after an evaluation without effects. Otherwise their commit does.
    pub(crate) read: Option<PendingRead>,
    /// One for each task, if the nodes that have forwarded them confirm the round.
    pub(crate) claims: Vec<ReadClaim>,
    /// The result. `None` during the evaluation.
    pub(crate) evaluation: Option<Evaluation>,
    /// The log entry with the round's effects, if it has any.
    pub(crate) position: Option<Position>,
    /// Whether the round may continue the removal that an earlier one began.
    pub(crate) continues_removal: bool,
    pub(crate) has_victims: bool,
    pub(crate) times: EntryTimes,
}

impl OpenRound {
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

/// A command batch whose reply is held until the [`Job::Removal`] of its round is finished.
#[derive(Debug)]
struct Removal {
    round: u64,
    reply: TaskOutcome,
    ticket: Ticket,
}

#[derive(Debug)]
pub(crate) struct Rounds {
    partition: PartitionId,
    /// The unanswered rounds, in order. Only the last one can still be in evaluation.
    pub(crate) running: VecDeque<OpenRound>,
    removals: Vec<Removal>,
    /// The number of the last round whose effects are applied.
    pub(crate) applied: u64,
    /// The last round at which the evaluator dropped its cache, and with it all unfinished removals.
    pub(crate) cache_reset_round: u64,
}

impl Rounds {
    pub(crate) fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            running: VecDeque::new(),
            removals: Vec::new(),
            applied: 0,
            cache_reset_round: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.removals.is_empty()
    }

    /// Whether the effects of a round may still be applied.
    pub(crate) fn may_write(&self) -> bool {
        let may_write = |it: &OpenRound| it.evaluation.is_none() || it.position.is_some();
        self.running.iter().any(may_write) || !self.removals.is_empty()
    }

    pub(crate) fn is_removing(&self) -> bool {
        self.running.iter().any(|it| it.continues_removal) || !self.removals.is_empty()
    }

    pub(crate) fn is_evaluating(&self) -> bool {
        let last = self.running.back();
        last.is_some_and(|running| running.evaluation.is_none())
    }

    /// The size of the tasks that are being evaluated, unless that takes long: a script must not keep others from the disk.
    pub(crate) fn evaluating_bytes(&self, ticks: u64) -> usize {
        let is_counted = |it: &&OpenRound| it.evaluation.is_none() && ticks <= it.tick + 1;
        let round = self.running.back().filter(is_counted);
        round.map_or(0, |it| it.task_bytes)
    }

    /// Whether evictions are in a round that is not applied yet.
    pub(crate) fn is_evicting(&self) -> bool {
        self.running.iter().any(|running| running.has_victims)
    }

    /// The approximate size of the writes that are evaluated but not applied, in bytes.
    pub(crate) fn unapplied_bytes(&self) -> usize {
        let evaluations = self.running.iter().flat_map(|it| &it.evaluation);
        evaluations.map(|it| it.cache.written_bytes).sum()
    }

    /// Whether a command that is older than [`COMMAND_MICROS_MAX`] may still be applied. Then the leader must not report its
    /// progress to other regions. A new leader reports none before it has applied the commands of earlier leaders.
    pub(crate) fn is_overdue(&self, now: Wall) -> bool {
        let is_old =
            |running: &OpenRound| now.0.saturating_sub(running.now.0) >= COMMAND_MICROS_MAX;
        self.running.front().is_some_and(is_old)
    }

    /// The time of the oldest round whose effects are not applied.
    pub(crate) fn oldest_time(&self) -> Option<Wall> {
        self.running.front().map(|running| running.now)
    }

    /// Notes which effects are synced or committed by now.
    pub(crate) fn record_stage_times(&mut self, raft: &Raft, now: Time) {
        for running in &mut self.running {
            if let Some(position) = running.position {
                running.times.record_stage_times(position.index, raft, now);
            }
        }
    }

    /// Routes the reads again that wait for the writes of their rounds. A former leader may have a stalled disk.
    pub(crate) fn return_reads(&mut self, config: &NodeConfig, requests: &mut Requests) {
        for task in self.running.iter_mut().flat_map(|it| &mut it.tasks) {
            let read = task.take_if(|it| !requests.get(*it).may_have_effect(config));
            requests.route_again(read);
        }
    }

    /// Answers the rounds up to an applied log entry, and tells `wake` what each has added.
    pub(crate) fn on_applied(
        &mut self,
        position: Position,
        state: &State,
        step: &mut StepContext<'_>,
        mut wake: impl FnMut(Ready, &mut StepContext<'_>),
    ) {
        let is_reached = |running: &OpenRound| {
            let own = running.position;
            own.is_some_and(|own| own.index <= position.index || own.term < position.term)
        };
        let Some(found) = self.running.iter().position(is_reached) else {
            return;
        };

        // Another leader's entry has taken its place. Then the later entries of its leader are lost, too, and nobody can confirm the
        // rounds before it, which have no entries. A new leadership begins no round before it has applied this far. So all open rounds
        // have had no effect, and never will.
        if self.running.get(found).and_then(|running| running.position) != Some(position) {
            let tasks = self.running.drain(..).flat_map(|running| running.tasks);
            return step.services.requests.route_again(tasks.flatten());
        }

        // Earlier rounds have read the same state, or an earlier one.
        let rest = self.running.split_off(found + 1);
        for running in std::mem::replace(&mut self.running, rest) {
            assert!(running.number > self.applied, "rounds are applied in order");
            self.applied = running.number;
            wake(self.answer(running, state, step), step);
        }
    }

    /// Answers a round that is applied or confirmed.
    pub(crate) fn answer(
        &mut self,
        running: OpenRound,
        state: &State,
        step: &mut StepContext<'_>,
    ) -> Ready {
        if step.services.tracking.is_wanted(self.partition.keyspace) {
            step.invalidate(
                self.partition,
                running.term,
                &running.changed(&step.services.requests),
            );
        }
        let Some(evaluation) = running.evaluation else {
            return Ready::new();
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
                    let stage = RequestStage::Proposed(self.partition, None);
                    step.services.requests.set_stage(batch, stage);
                    self.removals.push(Removal {
                        round: running.number,
                        reply,
                        ticket: batch,
                    });
                }
                // These tasks were parked or blocked when the round was evaluated.
                Evaluated::Deferred(_) | Evaluated::Blocked(..) => {}
            }
        }
        self.forget_removals(self.cache_reset_round, step);
        let is_finished = |it: &mut Removal| !evaluation.jobs.contains(Job::Removal(it.round));
        for removal in self.removals.extract_if(.., is_finished) {
            step.reply(removal.ticket, Outcome::Evaluated(removal.reply));
        }
        evaluation.ready
    }

    /// Gives up the removals of rounds before `before`: the evaluator has forgotten them, and each may be partly done.
    pub(crate) fn forget_removals(&mut self, before: u64, step: &mut StepContext<'_>) {
        for removal in self.removals.extract_if(.., |it| it.round < before) {
            step.give_up(removal.ticket);
        }
    }

    /// Drops the rounds after the last one that is in the log, and returns their tasks.
    pub(crate) fn take_unproposed(&mut self) -> impl DoubleEndedIterator<Item = Ticket> + use<> {
        let last = self.running.iter().rposition(|it| it.position.is_some());
        let lost = self.running.split_off(last.map_or(0, |last| last + 1));
        lost.into_iter().flat_map(|it| it.tasks).flatten()
    }

    pub(crate) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.removals.retain(|it| keep(it.ticket, Effect::Possible));
        for running in &mut self.running {
            let evaluation = running.evaluation.as_ref();
            let effect = evaluation.map_or(Effect::None, |_| Effect::Possible);
            for task in &mut running.tasks {
                task.take_if(|ticket| !keep(*ticket, effect));
            }
        }
    }
}
