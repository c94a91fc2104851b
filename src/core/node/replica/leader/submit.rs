//! Where a request enters the leader. It is refused, given back, or put into the queue for its kind.

use crate::node::protocol::{Fence, Fenced};
use crate::node::replica::readiness::ReadinessVerdict;
use crate::node::requests::{Pending, Reason, SEND_AGAIN};
use crate::node::services::StepContext;
use crate::request::{Consistency, Operation, Outcome, Refusal, Unavailable};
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
        if self.applied.state.cache.is_emptying() {
            return Some(pending);
        }
        self.start_replicating(step);
        let Some(replicator) = &self.leader.replicator else {
            if self.copies_stranded(&pending.request, step.context) {
                return self.execute(pending, step);
            }
            return Some(pending);
        };
        // Other regions ask which changes are here.
        let is_for_region = matches!(
            pending.request.operation,
            Operation::AwaitReplication { .. }
        );
        match self.readiness.admit(step.clocks.time) {
            _ if is_for_region => {}
            _ if step
                .context
                .has_lost_data(self.partition, &self.applied.state) =>
            {
                return Some(pending);
            }
            ReadinessVerdict::Serve => {}
            ReadinessVerdict::Refuse => {
                pending.reply(Outcome::NotYet, &mut step.services.outputs);
                return None;
            }
            ReadinessVerdict::Wait => return Some(pending),
        }
        if pending.request.operation.may_write() && self.awaits_version(step.context) {
            return Some(pending);
        }
        let may_be_reachable = |region| replicator.may_be_reachable(step.clocks.time, region);
        if pending.is_write()
            && step.layout().consistency(&pending.request) == Consistency::AllRegions
            && !replicator.regions().copied().all(may_be_reachable)
        {
            pending.fail(Unavailable::Region, &mut step.services.outputs);
            return None;
        }

        let watermarks = &self.leader.watermarks.known;
        let knowledge = Knowledge::new(self.applied, replicator, watermarks, step);
        let pending = self
            .leader
            .region_waits
            .admit(self.partition, pending, knowledge, step)?;
        self.execute(pending, step)
    }

    /// Queues a write, or starts a linearizable read. Returns the request if Raft cannot confirm it now.
    pub(super) fn execute(
        &mut self,
        mut pending: Pending,
        step: &mut StepContext<'_>,
    ) -> Option<Pending> {
        let has_transactions = self.applied.has_transactions;
        if let Some(refusal) =
            pending.refusal_if_closed(self.partition, step.layout(), has_transactions)
        {
            pending.reply(refusal, &mut step.services.outputs);
            return None;
        }
        if pending.is_write()
            && step.layout().is_closing(self.partition)
            && !pending.ends_transaction(has_transactions)
        {
            // Check only now, because the request may have waited. Once the partition is settled, nothing more may be written.
            let refusal = Outcome::Refused(Refusal::KeyspaceElsewhere);
            pending.reply(refusal, &mut step.services.outputs);
            return None;
        }
        if let Operation::StopWaiting(_, since) = pending.request.operation {
            self.leader.evaluations.on_client_gone(since, step);
            pending.reply(SEND_AGAIN, &mut step.services.outputs);
            return None;
        }
        if self.applied.may_be_revealing(Some(self.leader.term)) {
            self.leader
                .region_waits
                .hold(pending, &mut step.services.requests);
            return None;
        }
        if pending.request.operation.is_task() {
            self.leader
                .evaluations
                .push(pending, &mut step.services.requests);
            return None;
        }
        if pending.is_write() {
            let layout = step.layout();
            // The clocks of the client's region may be behind.
            if layout.is_strong(self.partition.keyspace) {
                let window = u64::try_from(layout.limits.operation_window.as_micros()).unwrap_or(0);
                pending.remember_until(Wall(step.clocks.wall.0.saturating_add(window)));
            }
            self.leader
                .writes
                .push_back(step.services.requests.queue(pending, Reason::Turn));
            return None;
        }
        let mut after = 0;
        if let Operation::Growth(_, request) = &pending.request.operation {
            match self.prepare_growth(request, step) {
                Ok(index) => after = index,
                Err(cause) => {
                    pending.fail(cause, &mut step.services.outputs);
                    return None;
                }
            }
        }
        self.begin_read(pending, after, step)
    }
}
