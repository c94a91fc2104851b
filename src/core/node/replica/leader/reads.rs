//! Linearizable reads on the leader of a partition, until the group has confirmed that it still leads (ReadIndex).

use sterna_consensus::{LogIndex, PendingRead, Raft, ReadState};

use crate::node::cluster::replica_id;
use crate::node::protocol::ReadClaim;
use crate::node::requests::{Pending, Reason, ReplyTo, Ticket};
use crate::node::services::StepContext;
use crate::node::store::encode;
use crate::{Command, Operation, Outcome, PartitionId, Timestamp, Wall};

use super::Leading;
use super::outcomes::send_verdict;

/// Starts a read that heartbeats confirm. `None` if the replica does not lead.
pub(super) fn confirm_by_round(
    raft: &mut Raft,
    partition: PartitionId,
    step: &StepContext<'_>,
) -> Option<PendingRead> {
    // Links between regions lose packets, so there a second follower is worth its messages.
    if step.layout().is_strong(partition.keyspace) {
        raft.read().ok()
    } else {
        raft.read_thrifty().ok()
    }
}

/// Starts a read that the forwarding node will confirm. `None` if that node cannot.
pub(super) fn confirm_by_sender(
    raft: &mut Raft,
    partition: PartitionId,
    reply_to: ReplyTo,
    step: &mut StepContext<'_>,
) -> Option<(PendingRead, ReadClaim)> {
    let ReplyTo::Node(sender, _) = reply_to else {
        return None;
    };

    // A follower in another region may refuse the leader's clock.
    if step.layout().is_strong(partition.keyspace) {
        return None;
    }

    let disk = step.context.neighbours.get(&sender)?.hello.disk;
    let (read, leadership) = raft.read_for(replica_id(sender, disk))?;
    let clock = step.timestamp();
    Some((read, ReadClaim { leadership, clock }))
}

#[derive(Debug)]
pub(super) struct Read {
    pub(super) ticket: Ticket,
    id: PendingRead,
    /// The read also waits until this log entry is applied.
    after: LogIndex,
    /// And until the partition has closed this timestamp.
    closed: Timestamp,
    /// And until the evaluation rounds up to this number are over.
    after_round: u64,
    /// Values that had expired by then are hidden.
    started_at: Wall,
}

impl Leading<'_> {
    /// Starts a read, which also waits until the log entry `after` is applied. Returns it if Raft cannot confirm it now.
    pub(super) fn begin_read(
        &mut self,
        mut pending: Pending,
        after: LogIndex,
        step: &mut StepContext<'_>,
    ) -> Option<Pending> {
        let started_at = Wall(step.timestamp().micros);

        let mut after_round = 0;
        if let Operation::OutcomeQuery(_, attempt) = &pending.request.operation {
            let Some(last_round) = self.fence_off(**attempt) else {
                send_verdict(pending, Outcome::Unknown, step);
                return None;
            };
            after_round = last_round;
        }

        // For other operations, such as a growth, the leader itself may need the confirmation.
        let is_plain = matches!(
            pending.request.operation,
            Operation::Read { .. } | Operation::TableRead(..)
        );
        let by_sender =
            is_plain.then(|| confirm_by_sender(self.raft, self.partition, pending.reply_to, step));
        let (id, claim) = by_sender.flatten().unzip();
        let Some(id) = id.or_else(|| confirm_by_round(self.raft, self.partition, step)) else {
            return Some(pending);
        };

        let mut closed = Timestamp::ZERO;
        if let Operation::AwaitReplication { after, .. } = pending.request.operation {
            closed = after;
        }

        pending.claim = claim;
        self.leader.reads.push(Read {
            id,
            after,
            started_at,
            closed,
            after_round,
            ticket: step.services.requests.queue(pending, Reason::Turn),
        });
        None
    }

    /// Answers the reads that ReadIndex has confirmed.
    pub(super) fn serve_reads(&mut self, step: &mut StepContext<'_>) {
        let Some(wanted) = self.leader.reads.iter().map(|it| it.closed).max() else {
            return;
        };
        self.raise_closed_timestamp(wanted, step);

        let state = &self.applied.state;
        let open_round = self.rounds.running.front().map_or(u64::MAX, |it| it.number);
        let is_ready = |read: &mut Read| {
            let index = state.last_applied.index;
            let is_confirmed = matches!(self.raft.read_state(&read.id), ReadState::ReadAt(needed) if needed.max(read.after) <= index);
            is_confirmed && read.closed <= state.closed_timestamp && read.after_round < open_round
        };
        for read in Vec::from_iter(self.leader.reads.extract_if(.., is_ready)) {
            let pending = step.services.requests.take(read.ticket);
            self.answer_read(read.started_at, pending, step);
        }
    }

    /// A request may require that all later writes get greater timestamps than a given one ([`Operation::AwaitReplication`]). An
    /// empty write ensures that.
    fn raise_closed_timestamp(&mut self, wanted: Timestamp, step: &mut StepContext<'_>) {
        let closed = self.applied.state.closed_timestamp;
        let is_needed = wanted > closed.max(self.leader.raised_to);
        let Some(rules) = step.layout().rules(self.partition).filter(|_| is_needed) else {
            return;
        };
        let command = Command::Write {
            clock: step.timestamp().max(wanted),
            rules,
            writes: Vec::new(),
        };
        if self.raft.propose(encode(&command)).is_ok() {
            self.leader.raised_to = wanted;
        }
    }

    fn answer_read(&mut self, at: Wall, pending: Pending, step: &mut StepContext<'_>) {
        let state = &self.applied.state;
        if let Operation::AwaitReplication { regions, .. } = &pending.request.operation {
            // Until the cache is emptied, the version vector lacks the floors that take the place of lost writes.
            if state.cache.is_emptying() {
                return step.services.requests.route_soon(pending);
            }
            let (needed, regions) = (state.coverage.applied.clone(), regions.clone());
            let outcome = Outcome::Replicated(needed.clone());
            let ticket = step.services.requests.queue(pending, Reason::Regions);
            let waits = &mut self.leader.region_waits;
            waits.reply_when_replicated(needed, regions, outcome, ticket);
        } else if let Operation::Trace(_, attempt) = &pending.request.operation {
            self.answer_trace(**attempt, pending, step);
        } else if let Operation::OutcomeQuery(_, attempt) = &pending.request.operation {
            self.answer_outcome_query(**attempt, pending, step);
        } else if let Operation::AwaitChanges(..) = pending.request.operation {
            let outcome = Outcome::Replicated(state.shown().into_owned());
            pending.reply(outcome, &mut step.services.outputs);
        } else {
            self.queries.read(at, pending, step);
        }
    }
}
