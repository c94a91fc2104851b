//! Tells a node what has become of a write that it has forwarded, and whose answer is in doubt. `routing/doubts.rs` asks.
//!
//! Both kinds of query are linearizable reads, so the leader has applied all entries of earlier terms when it answers.

use sterna_consensus::{LogIndex, Payload};

use crate::Outcome;
use crate::evaluation::TaskOutcome;
use crate::node::protocol::Attempt;
use crate::node::requests::{Pending, ReplyTo, SEND_AGAIN};
use crate::node::services::StepContext;
use crate::node::store::decode_with_replies;

use super::Leading;

impl Leading<'_> {
    /// Answers an [`Operation::Trace`](crate::Operation::Trace).
    pub(super) fn answer_trace(
        &mut self,
        attempt: Attempt,
        query: Pending,
        step: &mut StepContext<'_>,
    ) {
        let fences = &mut self.leader.fences;
        let is_ruled_out = is_log_whole(step) && fences.rule_out(attempt, self.applied.ended_term);

        let verdict = if is_ruled_out {
            SEND_AGAIN
        } else {
            Outcome::Unknown
        };
        send_verdict(query, verdict, step);
    }

    /// Keeps an attempt from beginning. Returns the number of the last round that may have its effects, or 0 if no open round can.
    /// `None` if the attempt could still begin.
    pub(super) fn fence_off(&mut self, attempt: Attempt) -> Option<u64> {
        if attempt.fence.term != self.leader.term {
            return Some(0);
        }

        let last_round = self.rounds.running.back().map_or(0, |round| round.number);
        self.leader
            .fences
            .fence_off(attempt.fence)
            .then_some(last_round)
    }

    /// Answers an [`Operation::OutcomeQuery`](crate::Operation::OutcomeQuery). The rounds that [`Self::fence_off`] has named must be over.
    pub(super) fn answer_outcome_query(
        &mut self,
        attempt: Attempt,
        query: Pending,
        step: &mut StepContext<'_>,
    ) {
        if let Some(index) = self.reply_index.find(attempt) {
            let outcome = self.logged_outcome(attempt, index);
            let verdict = outcome.map_or(Outcome::Unknown, Outcome::Evaluated);
            send_verdict(query, verdict, step);
        } else if self.reply_index.covers(attempt) && is_log_whole(step) {
            send_verdict(query, SEND_AGAIN, step);
        } else {
            self.answer_trace(attempt, query, step);
        }
    }

    /// `None` if the entry was compacted, or lacks the outcome.
    fn logged_outcome(&self, attempt: Attempt, index: LogIndex) -> Option<TaskOutcome> {
        let Payload::Command(encoded) = &self.raft.entry(index)?.payload else {
            return None;
        };

        let (_, replies) = decode_with_replies(encoded).ok()?;
        let reply = replies.iter().find(|it| it.attempt == attempt.id())?;
        reply.outcome()
    }
}

/// A recovered log may lack committed entries.
fn is_log_whole(step: &StepContext<'_>) -> bool {
    !step.context.config.recovers_without_quorum
}

pub(super) fn send_verdict(query: Pending, verdict: Outcome, step: &mut StepContext<'_>) {
    if let ReplyTo::Trace(write) = query.reply_to {
        step.services.verdicts.push((write, verdict));
    } else {
        query.reply(verdict, &mut step.services.outputs);
    }
}
