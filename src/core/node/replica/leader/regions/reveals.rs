//! Decides between clients and steps while [staged batches](crate::state::Staging) are merged.

use crate::node::replica::leader::{Leader, Leading};
use crate::node::requests::{Outlook, Pending, Requests};
use crate::node::services::StepContext;
use crate::node::timing::URGENT_WITHIN;
use crate::state::{Bucket, Inbound, Reach, Step};
use crate::{Command, Duration, Operation, State, Time};

/// A commit waits for the running sync, and then for its own.
const SYNCS_PER_COMMIT: u32 = 2;

/// A step names at most so many buckets. It could hardly merge more.
const WANTED_MAX: usize = 4_096;

/// The buckets for which clients wait, in the order in which they have asked.
#[derive(Debug, Default)]
pub(crate) struct WantedBuckets(Vec<Bucket>);

impl WantedBuckets {
    /// If there are too many, the others are merged in their turn, or when their request asks again.
    pub(crate) fn extend(&mut self, buckets: impl IntoIterator<Item = Bucket>) {
        for bucket in buckets {
            if self.0.len() < WANTED_MAX && !self.0.contains(&bucket) {
                self.0.push(bucket);
            }
        }
    }
}

/// Whether a client's read or write would miss its deadline if it waited much longer for a reveal of cluster version 11.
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
        self.last_step > state.last_applied.index
            || state.staging.is_within_frontier()
            || state.staging.goes_by_key()
    }

    /// Lets a request wait for a reveal, whose next steps will merge its keys first.
    pub(crate) fn hold_for_reveal(
        &mut self,
        pending: Pending,
        state: &State,
        requests: &mut Requests,
    ) {
        if let Reach::Buckets(buckets) = pending.request.operation.reach() {
            self.wanted.extend(buckets);
        }
        self.region_waits.hold(pending, state, requests);
    }
}

impl Leading<'_> {
    /// Whether an operation might see a part of a backlog if it began now.
    pub(crate) fn awaits_reveal(&self, operation: &Operation) -> bool {
        let staging = &self.applied.state.staging;
        self.applied.may_miss_reveal(Some(self.leader.term))
            || staging.holds_up(|| operation.reach())
    }

    /// Takes the requests out of the queues that were put there before the reveal began, and use keys that it has not merged.
    pub(crate) fn hold_queued(&mut self, requests: &mut Requests) {
        let staging = &self.applied.state.staging;
        if staging.unmerged().is_none() {
            return;
        }

        let mut held = Vec::new();
        for queue in [&mut self.leader.writes, &mut self.leader.evaluations.queue] {
            queue.retain(|ticket| {
                let operation = &requests.get(*ticket).request.operation;
                let must_wait = staging.holds_up(|| operation.reach());
                held.extend(must_wait.then_some(*ticket));
                !must_wait
            });
        }

        for ticket in held {
            let pending = requests.take(ticket);
            self.leader
                .hold_for_reveal(pending, &self.applied.state, requests);
        }
    }

    /// Lets a step name the buckets for which clients wait now. `None` if the command stays as it is.
    pub(crate) fn with_wanted_buckets(&mut self, command: &Command) -> Option<Command> {
        let Command::Receive {
            inbound: Inbound::Step(number, Step::Merge),
            rules,
            limits,
        } = *command
        else {
            return None;
        };

        let unmerged = self.applied.state.staging.unmerged();
        let wanted = &mut self.leader.wanted.0;
        wanted.retain(|bucket| unmerged.is_some_and(|it| it.holds_up(*bucket)));

        (!wanted.is_empty()).then(|| Command::Receive {
            inbound: Inbound::Step(number, Step::MergeFirst(wanted.clone())),
            rules,
            limits,
        })
    }

    /// Whether clients would fail if a reveal of cluster version 11 went on.
    pub(super) fn must_end_reveal(&self, step: &StepContext<'_>) -> bool {
        let (now, context, requests) = (step.clocks.time, step.context, &step.services.requests);
        let staging = &self.applied.state.staging;

        // The last step frees the clients just as soon, and shows them a whole state.
        if !staging.holds_up_all() || staging.bytes() <= context.config.regions.reveal_step_bytes {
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

        // No round begins while the numbering is in doubt, and the incarnation that ends the doubt waits for the last step.
        if *self.is_numbering_in_doubt && staging.is_merging() {
            return Some(false);
        }

        // Steps and rounds take turns, so a command waits for one step, and a deferred one for two or three.
        if staging.goes_by_key() {
            return self.leader.evaluations.is_round_due().then_some(true);
        }

        // Nothing is evaluated or evicted until the end of such a reveal. Writes from before it must not land between its steps.
        if staging.holds_up_all() {
            return Some(self.has_queued_writes());
        }

        // No request sits through two reveals.
        self.leader.region_waits.held().next().map(|_| true)
    }
}
