//! What exists only while a replica leads its partition.
//!
//! A [`Leader`] is made when the replica wins a term, and [consumed](Leader::step_down) when it no longer leads in that term. So no
//! leadership sees the leftovers of another. Its fields are private to this folder, whose files are its duties. They are methods of
//! [`Leading`], which adds the parts of the replica that they need.
//!
//! A request that waits here has not been carried out, so it can be routed again. The exception is a committed write that waits for other
//! regions. What is in the log, or may get there, is in [`proposed`](super::proposed).

mod cluster_version;
mod draining;
mod evaluation;
mod eviction;
mod growth;
mod handicap;
mod outcomes;
mod reads;
mod regions;
mod removals;
mod settling;
mod submit;
mod tracking;
mod writes;

use std::collections::{BTreeMap, VecDeque};

use sterna_consensus::{LogIndex, Position, Raft, Term};

use crate::node::protocol::SeenFences;
use crate::node::requests::{Effect, Reason, RequestStage, Ticket};
use crate::node::services::StepContext;
use crate::node::store::{Applied, encode};
use crate::replicate::Replicator;
use crate::state::{Command, Reply, State};
use crate::{NodeId, PartitionId, RegionId, Timestamp, Wall};

use super::log::replies::ReplyIndex;
use super::proposed::{ProposedWrites, Rounds};
use super::queries::Queries;
use super::readiness::Readiness;
use evaluation::Evaluations;
use eviction::Evictions;
use reads::Read;
use regions::change_times::ChangeTimes;
use regions::numbering::Renumbering;
use regions::reveals::WantedBuckets;
use regions::waits::RegionWaits;
use regions::watermarks::WatermarkExchange;
use tracking::expiries::Expiries;

/// The state of one leadership.
#[derive(Debug, Default)]
pub(crate) struct Leader {
    term: Term,
    fences: SeenFences,
    /// The writes that wait to be proposed.
    writes: VecDeque<Ticket>,
    /// The linearizable reads that wait until the group has confirmed this leader.
    reads: Vec<Read>,
    evaluations: Evaluations,
    region_waits: RegionWaits,
    wanted: WantedBuckets,
    evictions: Evictions,
    /// Exists while clients cache keys.
    expiries: Option<Expiries>,
    /// `None` until the partition has [risen](super::migrate), and has an incarnation. Each change of the layout replaces it.
    replicator: Option<Replicator>,
    renumbering: Renumbering,
    change_times: ChangeTimes,
    /// The last known leader in each other region.
    region_leaders: BTreeMap<RegionId, NodeId>,
    watermarks: WatermarkExchange,
    /// The last timestamp to which it has proposed to raise the closed timestamp.
    raised_to: Timestamp,
    /// The last [`Command::NoteTime`] that it has proposed.
    time_noted: Wall,
    /// The last [step](crate::state::Step) that it has proposed.
    last_step: LogIndex,
    /// The last cluster version that it has proposed.
    proposed_version: Option<u16>,
    /// Whether a proposal was rejected since the last tick, for example during a transfer of the leadership.
    has_rejected: bool,
    /// Whether it gives new writes at `all_regions` back, so that the earlier ones can end before it hands over. Each tick decides anew.
    is_draining: bool,
}

/// A leader at work, with the parts of its replica that outlive it. It exists for one event, and only if Raft leads in the leader's term.
#[derive(Debug)]
pub(crate) struct Leading<'a> {
    pub(super) leader: &'a mut Leader,
    pub(super) partition: PartitionId,
    pub(super) raft: &'a mut Raft,
    pub(super) applied: &'a Applied,
    pub(super) reply_index: &'a ReplyIndex,
    pub(super) readiness: &'a mut Readiness,
    pub(super) is_numbering_in_doubt: &'a mut bool,
    pub(super) proposed: &'a mut ProposedWrites,
    pub(super) rounds: &'a mut Rounds,
    pub(super) queries: &'a mut Queries,
}

impl Leader {
    pub(super) fn new(term: Term) -> Self {
        Self {
            term,
            fences: SeenFences::new(term),
            ..Self::default()
        }
    }

    /// Ends the leadership, and parks its unserved requests.
    ///
    /// They are routed when the next leader is known, or at the next tick. To send them back sooner would leave their nodes without a
    /// leader to try. After a planned handover, commands wait for the successor across ticks: one that has waited here beyond its timeout
    /// would fail anywhere else, and a handover shall fail nothing.
    pub(super) fn step_down(
        mut self,
        is_handover: bool,
        rounds: &mut Rounds,
        step: &mut StepContext<'_>,
    ) {
        self.region_waits.answer_replicated(None, step);

        let requests = &mut step.services.requests;
        self.evaluations.abort_unproposed(rounds, requests);
        self.retain_requests(&mut |ticket, effect| {
            assert_ne!(effect, Effect::Possible, "it would run twice");

            let is_command = requests.get(ticket).request.operation.is_task();
            let stage = if is_handover && is_command && effect == Effect::None {
                RequestStage::Queued(Reason::Successor)
            } else {
                RequestStage::Unsent
            };
            requests.park_again(ticket, stage);
            false
        });
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn replicator(&self) -> Option<&Replicator> {
        self.replicator.as_ref()
    }

    pub(super) fn is_removing(&self, rounds: &Rounds) -> bool {
        self.evaluations.is_removing(rounds)
    }

    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.writes.retain(|write| keep(*write, Effect::None));
        self.reads.retain(|read| keep(read.ticket, Effect::None));
        self.evaluations.retain_requests(keep);
        self.region_waits.retain_requests(keep);
    }
}

impl Leading<'_> {
    /// Serves what can be served, before the replica passes on its log entries and messages.
    pub(super) fn flush(&mut self, step: &mut StepContext<'_>) {
        if self.applied.must_rise() {
            return self.raise_version(step.context);
        }

        self.serve_reads(step);
        if !self.leader.region_waits.is_empty() {
            self.check_region_waits(step);
        }
        self.close_time(step);
        self.offer_to_links(step);
        self.evaluate(step);
    }

    /// Periodic work.
    pub(super) fn maintain(&mut self, step: &mut StepContext<'_>) {
        self.leader.has_rejected = false;
        self.leader.is_draining = false;
        if !self.is_resting(step.clocks.time) {
            if let Some(replicator) = &mut self.leader.replicator {
                replicator.on_links(|region| step.services.links.state(region));
            }
            self.maintain_watermarks(step);
        }

        if !step.services.settled.partitions.contains(&self.partition) && self.is_settled(step) {
            step.services.settled.partitions.insert(self.partition);
        }
        self.confirm_numbering(step);
        self.raise_version(step.context);
        self.end_journal(step.context);
        self.leader.evaluations.end_waits(step);

        // The keyspace is gone. A round that stayed open would hold up the next cluster version, and all commands if it returns.
        if step.layout().rules(self.partition).is_none() {
            let requests = &mut step.services.requests;
            let evaluations = &mut self.leader.evaluations;
            evaluations.abort_unproposed(self.rounds, requests);
            requests.route_again(self.leader.writes.drain(..).chain(evaluations.take_all()));
        }
        if !self.leader.evaluations.is_cache_valid() {
            self.rounds.forget_removals(u64::MAX, step);
        }
    }

    /// A log entry is applied, with this result. `state` is the one after it.
    pub(super) fn on_applied(
        &mut self,
        position: Position,
        reply: &Reply,
        state: &State,
        step: &mut StepContext<'_>,
    ) {
        self.invalidate_merged(reply, step);
        self.leader.evaluations.on_applied(reply, state, step);
        let wake = |ready, step: &mut StepContext<'_>| self.leader.evaluations.wake(ready, step);
        self.rounds.on_applied(position, state, step, wake);
        self.on_merged(reply, step);
    }

    /// Proposes a command. Returns its log index, unless it was rejected.
    pub(crate) fn propose(&mut self, command: &Command) -> Option<LogIndex> {
        let before = self.raft.last();
        let must_wait = self.awaits_numbering_for(command) || self.must_wait(command);
        let proposal = (!must_wait).then(|| {
            let with_wanted = self.with_wanted_buckets(command);
            let entry = encode(with_wanted.as_ref().unwrap_or(command));
            self.raft.propose(entry)
        });
        let Some(Ok(position)) = proposal else {
            if let Some(replicator) = &mut self.leader.replicator {
                replicator.on_proposal_rejected();
                self.leader.has_rejected = true;
            }
            return None;
        };

        if command.is_cleanup() {
            let evaluations = &mut self.leader.evaluations;
            evaluations.on_cleanup_proposed(before, position);
        }
        if command.is_merge() {
            self.leader.evaluations.on_merge_proposed();
        }
        if command.is_step() {
            self.leader.last_step = position.index;
        }
        Some(position.index)
    }

    /// Whether a command would change data that is being evaluated, or the rules for it. Merges also wait for evictions that are far
    /// behind.
    pub(crate) fn must_wait(&self, command: &Command) -> bool {
        if let Some(must_wait) = self.must_wait_for_steps(command) {
            return must_wait;
        }

        let evictions = &self.leader.evictions;
        let is_overfull = evictions.must_merges_wait(self.applied.state.live);
        (self.leader.evaluations.must_merges_wait(self.rounds) || is_overfull)
            && (command.is_merge()
                || matches!(command, Command::Raise { .. } | Command::Empty { .. }))
    }
}

/// Returns whether a queued request may still begin. If it may not, it is routed again, and must leave its queue.
fn keep_unless_fenced(ticket: Ticket, fences: &SeenFences, step: &mut StepContext<'_>) -> bool {
    let pending = step.request(ticket);
    let may_begin = !pending.is_abandoned(step.clocks.time) && fences.allows(pending.fence);
    if !may_begin {
        step.services.requests.route_again([ticket]);
    }
    may_begin
}
