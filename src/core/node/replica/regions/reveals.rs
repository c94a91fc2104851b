//! Keeps clients and other commands away while [staged batches](crate::state::Staging) are merged in steps.

use sterna_consensus::Raft;

use crate::node::context::Context;
use crate::node::replica::Replica;
use crate::node::requests::{Outlook, Pending, Requests};
use crate::node::timing::URGENT_WITHIN;
use crate::{Command, Duration, Operation, Time};

/// A follower that is within a reveal for longer may have lost touch with its leader.
const FRESH_REVEAL_MAX: Duration = Duration::from_secs(3);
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

impl Replica {
    /// Whether clients are likely to wait for a reveal, here or at the leader.
    pub(in crate::node) fn is_in_fresh_reveal(&self, now: Time) -> bool {
        self.revealing_since
            .is_some_and(|at| now.since(at) < FRESH_REVEAL_MAX)
    }

    /// Whether clients would fail if a reveal went on.
    pub(super) fn must_end_reveal(
        &self,
        now: Time,
        context: &Context,
        requests: &Requests,
    ) -> bool {
        let staging = &self.applied.state.staging;
        let Some(raft) = self.leading_raft().filter(|_| staging.is_revealing()) else {
            return false;
        };

        // The last step frees the clients just as soon, and shows them a whole state.
        if staging.bytes() <= context.config.regions.reveal_step_bytes {
            return false;
        }

        let sync_time = context.sync_time_of(&raft.membership().voters, now);
        let waiting = self.region_waits.held().chain(self.evaluations.queue());
        self.evaluations.would_lose_notifications()
            || requests
                .get_all(waiting)
                .any(|it| is_urgent(it, now, sync_time))
    }

    /// Whether the data is between two whole states of other regions, or may be once a new leader has applied its log.
    pub(in crate::node::replica) fn may_be_revealing(&self) -> bool {
        let state = &self.applied.state;
        let is_new_leader = self.leading_raft().map(Raft::term) > Some(state.last_applied.term);
        state.staging.is_revealing() || is_new_leader && state.staging.bytes() > 0
    }

    /// Whether this leader is merging a frontier, or may be about to. A reveal ends sooner if the partitions of a keyspace take turns.
    pub(in crate::node) fn has_turn_to_reveal(&self) -> bool {
        let state = &self.applied.state;
        self.leading_raft().is_some_and(|raft| {
            let is_stepping =
                self.last_step.term == raft.term() && self.is_applying(self.last_step.index);
            is_stepping || state.staging.is_within_frontier()
        })
    }

    /// Whether a command must wait because of the steps. `None` if the usual rules apply.
    pub(in crate::node::replica) fn must_wait_for_steps(&self, command: &Command) -> Option<bool> {
        let staging = &self.applied.state.staging;
        if !self.is_leader() || !command.is_merge() {
            return None;
        }

        // Batches could arrive faster than steps merge them.
        if !command.is_step() {
            return staging.is_merging().then_some(true);
        }

        // Nothing is evaluated or evicted until the end of a reveal. Writes from before it must not land between its steps.
        if staging.is_revealing() {
            return Some(self.writes.are_queued());
        }

        // No request sits through two reveals.
        self.region_waits.held().next().map(|_| true)
    }
}
