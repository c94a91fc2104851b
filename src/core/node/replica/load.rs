//! What a replica does for admission (`requests/admission.rs`).

use std::collections::VecDeque;

use crate::node::context::Context;
use crate::node::requests::Ticket;
use crate::node::services::StepContext;
use crate::request::{Outcome, Unavailable};

use super::Replica;

impl Replica {
    /// The bytes that this leader has begun and not applied. Those that only wait for other regions do not count.
    pub(in crate::node) fn load(&self, context: &Context) -> usize {
        let Some(raft) = self.leading_raft() else {
            return 0;
        };
        let applied = self.applied.state.last_applied.index;
        let mut bytes = raft.bytes_between(applied, raft.last().index);

        if bytes > 0 && context.config.layout.is_strong(self.partition.keyspace) {
            let committed = raft.commit_index();
            let travelling = raft.bytes_between(committed, raft.durable_index().max(committed));
            bytes = bytes.saturating_sub(travelling);
        }
        usize::try_from(bytes).unwrap_or(0) + self.evaluations.evaluating_bytes(context.ticks)
    }

    /// The requests that wait before the log.
    pub(in crate::node) fn queue_mut(&mut self) -> &mut VecDeque<Ticket> {
        if self.partition.is_evaluated() {
            self.evaluations.queue_mut()
        } else {
            self.writes.queue_mut()
        }
    }

    pub(in crate::node) fn shed_load(&mut self, step: &mut StepContext<'_>) {
        let shedding = &mut step.services.admission.shedding;
        let (keyspace, requests) = (self.partition.keyspace, &step.services.requests);
        for ticket in shedding.shed(step.clocks.time, keyspace, self.queue_mut(), requests) {
            step.reply(ticket, Outcome::Unavailable(Unavailable::Overloaded));
        }
    }
}
