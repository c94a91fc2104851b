//! Keeps clients and other commands away while [staged batches](crate::state::Staging) are merged in steps.

use crate::node::replica::leader::{Leader, Leading};
use crate::node::requests::{Outlook, Pending};
use crate::node::services::StepContext;
use crate::node::timing::URGENT_WITHIN;
use crate::{Command, Duration, Operation, State, Time};

/// A commit waits for the running sync, and then for its own.
const SYNCS_PER_COMMIT: u32 = 2;

/// Whether a client's read or write would miss its deadline if it waited much longer for a reveal.
fn is_urgent(pending: &Pending, now: Time, sync_time: Duration) -> bool {
    let left = pending.deadline(Outlook::Held).since(now);
    let only_waits = matches!(
        pending.request.operation,
        Operation::AwaitReplication { .. } | Operation::AwaitChanges(..)
    );

    // The running step and the end of the wait must be committed first, and then a write itself. One sync is to spare.
    let commits = 2 + u32::from(pending.is_write());
    let for_syncs = sync_time.saturating_mul(commits * SYNCS_PER_COMMIT + 1);
    let margin = URGENT_WITHIN.min(now.since(pending.arrived));

    !only_waits && left <= margin.max(for_syncs)
}

impl Leader {
    /// Whether it is merging a frontier, or may be about to. A reveal ends sooner if the partitions of a keyspace take turns.
    pub(crate) fn has_turn_to_reveal(&self, state: &State) -> bool {
        self.last_step > state.last_applied.index || state.staging.is_within_frontier()
    }
}

impl Leading<'_> {
    /// Whether clients would fail if a reveal went on.
    pub(super) fn must_end_reveal(&self, step: &StepContext<'_>) -> bool {
        let (now, context, requests) = (step.clocks.time, step.context, &step.services.requests);
        let staging = &self.applied.state.staging;

        // The last step frees the clients just as soon, and shows them a whole state.
        if !staging.is_revealing() || staging.bytes() <= context.config.regions.reveal_step_bytes {
            return false;
        }

        let sync_time = context.sync_time_of(&self.raft.membership().voters, now);
        let held = self.leader.region_waits.held();
        let waiting = held.chain(&self.leader.evaluations.queue);
        self.leader.evaluations.would_lose_notifications()
            || requests
                .get_all(waiting)
                .any(|it| is_urgent(it, now, sync_time))
    }

    /// Whether a command must wait because of the steps. `None` if the usual rules apply.
    pub(crate) fn must_wait_for_steps(&self, command: &Command) -> Option<bool> {
        let staging = &self.applied.state.staging;
        if !command.is_merge() {
            return None;
        }

        // Batches could arrive faster than steps merge them.
        if !command.is_step() {
            return staging.is_merging().then_some(true);
        }

        // Nothing is evaluated or evicted until the end of a reveal. Writes from before it must not land between its steps.
        if staging.is_revealing() {
            return Some(self.has_queued_writes());
        }

        // No request sits through two reveals.
        self.leader.region_waits.held().next().map(|_| true)
    }
}
