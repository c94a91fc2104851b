//! The queue before the log: the leader proposes writes from it, and refuses requests from it under overload.

use std::collections::VecDeque;

use crate::node::cluster::GroupTuning;
use crate::node::requests::{Pending, RequestStage, Ticket};
use crate::node::services::StepContext;
use crate::node::store::encode;
use crate::request::{Outcome, Unavailable};
use crate::state::Command;

use super::{Leading, keep_unless_fenced};

/// The most writes in one log entry.
const BATCH_MAX: usize = 512;

impl Leading<'_> {
    pub(crate) fn has_queued_writes(&self) -> bool {
        !self.leader.writes.is_empty()
    }

    /// Proposes the queued writes for which there is room. Returns whether it has proposed any.
    pub(crate) fn propose_writes(&mut self, step: &mut StepContext<'_>) -> bool {
        let rules = step.layout().rules(self.partition);
        let (Some(rules), Some(_)) = (rules, &self.leader.replicator) else {
            return false;
        };
        self.hold_queued(&mut step.services.requests);
        let queue = &mut self.leader.writes;
        queue.retain(|it| keep_unless_fenced(*it, &self.leader.fences, step));

        let tuning = GroupTuning::of(step.layout(), self.partition);
        let queued = step.services.requests.get_all(&*queue);
        let mut admitted = step.services.admission.admit(self.partition, queued);
        let mut has_proposed = false;
        let max_offset = step.layout().limits.max_offset;
        while admitted > 0 {
            let mut bytes = 0;
            let fits = |pending: &&Pending| {
                let fits = bytes < tuning.entry_bytes_full;
                bytes += pending.size();
                fits
            };
            let candidates = step.services.requests.get_all(&*queue);
            let count = candidates
                .take(admitted.min(BATCH_MAX))
                .take_while(fits)
                .count();
            let batch = queue.iter().take(count);
            let clock = step.clock_for(batch.clone());
            let batch = step.services.requests.get_all(batch);
            let command = Command::Write {
                clock,
                rules,
                writes: batch.filter_map(|it| it.write(clock, max_offset)).collect(),
            };
            // If this fails, nothing was appended, and the writes can be proposed again.
            let Ok(position) = self.raft.propose(encode(&command)) else {
                break;
            };
            has_proposed = true;
            admitted -= count;
            let writes = Vec::from_iter(queue.drain(..count).map(Some));
            for ticket in writes.iter().flatten() {
                let stage = RequestStage::Proposed(self.partition, Some(position.index));
                step.services.requests.set_stage(*ticket, stage);
            }
            self.proposed.push(position, writes, step.clocks.time);
        }
        has_proposed
    }

    /// The requests that wait for admission.
    pub(crate) fn queue_mut(&mut self) -> &mut VecDeque<Ticket> {
        if self.partition.is_evaluated() {
            &mut self.leader.evaluations.queue
        } else {
            &mut self.leader.writes
        }
    }

    pub(crate) fn shed_load(&mut self, step: &mut StepContext<'_>) {
        let shedding = &mut step.services.admission.shedding;
        let (keyspace, requests) = (self.partition.keyspace, &step.services.requests);
        for ticket in shedding.shed(step.clocks.time, keyspace, self.queue_mut(), requests) {
            step.reply(ticket, Outcome::Unavailable(Unavailable::Overloaded));
        }
    }

    /// Whether writes of clients may still be applied here, or were perhaps applied under an earlier leader.
    pub(super) fn has_writes(&self, step: &StepContext<'_>) -> bool {
        let requests = &step.services.requests;
        self.has_queued_writes()
            || !self.proposed.is_empty()
            || self.rounds.may_write()
            || self.leader.evaluations.may_write(requests)
            || self.leader.region_waits.has_writes(requests)
            || self.applied.has_transactions
            || self.applied.state.last_applied.term != self.leader.term
    }
}
