//! Keeps clients and other commands away while [staged batches](crate::state::Staging) are merged in steps.

use sterna_consensus::Raft;

use crate::node::context::Context;
use crate::node::replica::Replica;
use crate::{Command, Duration, Time};

/// A follower that is within a reveal for longer may have lost touch with its leader.
const FRESH_REVEAL_MAX: Duration = Duration::from_secs(3);

impl Replica {
    /// Whether clients are likely to wait for a reveal, here or at the leader.
    pub(in crate::node) fn is_in_fresh_reveal(&self, now: Time) -> bool {
        self.revealing_since
            .is_some_and(|at| now.since(at) < FRESH_REVEAL_MAX)
    }

    /// Whether clients would fail if a reveal went on.
    pub(super) fn must_end_reveal(&self, now: Time, context: &Context) -> bool {
        let staging = &self.applied.state.staging;
        let Some(raft) = self.leading_raft().filter(|_| staging.is_revealing()) else {
            return false;
        };

        // The last step frees the clients just as soon, and shows them a whole state.
        if staging.bytes() <= context.config.regions.reveal_step_bytes {
            return false;
        }

        let sync_time = context.sync_time_of(&raft.membership().voters, now);
        self.region_waits.has_urgent(now, sync_time)
            || self.evaluations.is_round_urgent(now, sync_time)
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
        self.region_waits.has_held().then_some(true)
    }
}
