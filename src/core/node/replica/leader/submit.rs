//! Where a request enters the leader. It is refused, given back, or put into the queue for its kind.

use crate::model::time::micros;
use crate::node::protocol::{Fence, Fenced};
use crate::node::replica::readiness::ReadinessVerdict;
use crate::node::requests::{Pending, Reason, SEND_AGAIN};
use crate::node::services::StepContext;
use crate::request::{Operation, Outcome, Refusal, Unavailable};
use crate::{Timestamp, Wall};

use super::Leading;
use super::regions::sessions::Knowledge;

impl Leading<'_> {
    /// Notes the fence of a request, and checks it.
    pub(crate) fn admit(&mut self, fence: Fence, sent: Option<Timestamp>) -> Result<(), Fenced> {
        self.leader.fences.admit(fence, sent)
    }

    /// Accepts a client request. Returns it if this leader cannot serve it yet.
    pub(crate) fn submit(
        &mut self,
        pending: Pending,
        step: &mut StepContext<'_>,
    ) -> Option<Pending> {
        let state = &self.applied.state;
        if self.applied.must_rise() || state.cache.is_emptying() {
            return Some(pending);
        }
        self.start_replicating(step);
        if pending.is_write() && self.leader.replicator.is_some() && self.awaits_numbering() {
            return Some(pending);
        }
        let Some(replicator) = &self.leader.replicator else {
            if self.copies_stranded(&pending.request, step.context) {
                return self.execute(pending, step);
            }
            return Some(pending);
        };

        // Other regions ask which changes are here.
        let operation = &pending.request.operation;
        let is_for_region = matches!(operation, Operation::AwaitReplication { .. });
        match self.readiness.admit(step.clocks.time) {
            _ if is_for_region => {}
            _ if step.context.has_lost_data(self.partition, state) => return Some(pending),
            ReadinessVerdict::Serve => {}
            ReadinessVerdict::Refuse => return refuse(pending, Outcome::NotYet, step),
            ReadinessVerdict::Wait => return Some(pending),
        }
        if pending.is_write() && self.awaits_version(step.context) {
            return Some(pending);
        }

        let may_be_reachable = |region| replicator.may_be_reachable(step.clocks.time, region);
        let awaits_regions = self.awaits_regions(&pending, step);
        if awaits_regions && !replicator.regions().copied().all(may_be_reachable) {
            return refuse(pending, Outcome::Unavailable(Unavailable::Region), step);
        }
        if awaits_regions && self.leader.is_draining {
            return Some(pending);
        }

        let watermarks = &self.leader.watermarks.known;
        let knowledge = Knowledge::new(self.applied, replicator, watermarks, step);
        let waits = &mut self.leader.region_waits;
        let pending = waits.admit(self.partition, pending, knowledge, step)?;
        self.execute(pending, step)
    }

    /// Queues a write, or starts a linearizable read. Returns the request if Raft cannot confirm it now.
    pub(super) fn execute(
        &mut self,
        mut pending: Pending,
        step: &mut StepContext<'_>,
    ) -> Option<Pending> {
        let (layout, has_transactions) = (step.layout(), self.applied.has_transactions);
        if let Some(refusal) = pending.refusal_if_closed(self.partition, layout, has_transactions) {
            return refuse(pending, refusal, step);
        }

        // Check only now, because the request may have waited. Once the partition is settled, nothing more may be written.
        let is_closing = layout.is_closing(self.partition);
        if pending.is_write() && is_closing && !pending.ends_transaction(has_transactions) {
            return refuse(pending, Outcome::Refused(Refusal::KeyspaceElsewhere), step);
        }

        let awaits_reveal = self.awaits_reveal(&pending.request.operation);
        let (leader, requests) = (&mut *self.leader, &mut step.services.requests);
        if let Operation::StopWaiting(_, since) = pending.request.operation {
            leader.evaluations.on_client_gone(since, step);
            pending.reply(SEND_AGAIN, &mut step.services.outputs);
        } else if awaits_reveal {
            leader.hold_for_reveal(pending, &self.applied.state, requests);
        } else if pending.request.operation.is_task() {
            leader.evaluations.push(pending, step);
        } else if pending.is_write() {
            // The clocks of the client's region may be behind.
            if layout.is_strong(self.partition.keyspace) {
                let window = micros(layout.limits.operation_window);
                pending.remember_until(Wall(step.clocks.wall.0.saturating_add(window)));
            }
            let ticket = requests.queue(pending, Reason::Turn);
            leader.writes.push_back(ticket);
        } else if let Operation::Growth(_, request) = &pending.request.operation {
            return match self.prepare_growth(request, step) {
                Ok(after) => self.begin_read(pending, after, step),
                Err(cause) => refuse(pending, Outcome::Unavailable(cause), step),
            };
        } else {
            return match self.prepare_removal(&pending.request.operation) {
                Some(after) => self.begin_read(pending, after, step),
                None => Some(pending),
            };
        }
        None
    }
}

fn refuse(pending: Pending, outcome: Outcome, step: &mut StepContext<'_>) -> Option<Pending> {
    pending.reply(outcome, &mut step.services.outputs);
    None
}
