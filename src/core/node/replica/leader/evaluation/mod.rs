//! The command batches of clients on the leader of a partition, until they get into a round.
//!
//! One round at a time is evaluated. The leader proposes no other change of the data before the round's effects, so what
//! the round has read is still current. The next round need not wait until these effects are applied, because the evaluator
//! remembers them. If they are lost, so are those of all later rounds. See [`crate::evaluation`].

mod blocked_clients;
mod parked;
mod renewals;
mod round;

use std::collections::VecDeque;

use bytes::Bytes;
use sterna_consensus::Position;

use crate::evaluation::{Awaited, Jobs};
use crate::node::cluster::GroupTuning;
use crate::node::protocol::ClockReading;
use crate::node::replica::proposed::Rounds;
use crate::node::requests::{Effect, Pending, Reason, RequestStage, Requests, Ticket};
use crate::node::services::StepContext;
use crate::replicate::LocalState;
use crate::state::{Reply, State};
use crate::{Duration, Element, RecordKey, Time, Wall};

use blocked_clients::{BlockedClients, since};
use parked::Parked;

/// The most command batches in a round.
const ROUND_TASKS_MAX: usize = 256;
/// A round of this size, in bytes, gets no further command batches.
const ROUND_BYTES_FULL: usize = 4 << 20;
/// The interval of rounds without tasks while no key has expired or was merged. Each one costs an exchange of heartbeats.
const IDLE_ROUND_EVERY: Duration = Duration::from_secs(2);
/// After this many merges, a waiting round takes priority over further ones.
const MERGES_MAX: usize = 8;
/// Merges pause for a round once they have changed this many records since the last one.
const MERGED_RECORDS_THRESHOLD: usize = 10_000;
/// No round begins during a reveal of cluster version 11. If that changes more records, the evaluator starts afresh, and sends no notifications of them.
const MERGED_RECORDS_MAX: usize = 1 << 19;

/// The command batches of a partition that are in no round.
#[derive(Debug, Default)]
pub(super) struct Evaluations {
    pub(super) queue: VecDeque<Ticket>,
    blocked: BlockedClients,
    parked: Parked,
    /// The jobs that the last evaluated round left unfinished.
    jobs: Jobs,
    /// What other regions have changed since the last round. `None` if the evaluator has to read everything again.
    changed: Option<Vec<RecordKey>>,
    /// Replaces `changed` after an adoption, for notifications.
    merged: Option<Vec<RecordKey>>,
    /// The last log entry with effects of a round.
    last: Option<Position>,
    /// The entry before the latest run of cleanup commands, and the last entry of that run. Rounds do not wait for cleanups.
    cleanups: Option<(Position, Position)>,
    swept_at: Time,
    /// Keys that expire after this time are not swept yet.
    pub(super) sweep_limit: Option<Wall>,
    /// Merges since the last round began.
    merges: usize,
}

impl Evaluations {
    pub(super) fn push(&mut self, batch: Pending, step: &mut StepContext<'_>) {
        let since = since(&batch);
        let ticket = step.services.requests.queue(batch, Reason::Turn);

        if !self.blocked.renew(ticket, step) {
            self.queue.extend(self.blocked.admit(ticket, since));
        }
    }

    /// Whether any task may still write. Queued commits and aborts do not count: the caller checks for open transactions.
    pub(super) fn may_write(&self, requests: &Requests) -> bool {
        let mut queued = requests.get_all(&self.queue);
        queued.any(|it| !it.ends_transaction(false)) || !self.parked.is_empty()
    }

    /// Whether a removal in slices is under way. Only this leader can finish it.
    pub(super) fn is_removing(&self, rounds: &Rounds) -> bool {
        self.jobs.has_removal() || rounds.is_removing()
    }

    /// The size of the command batches that wait for a write budget.
    pub(super) fn bytes_awaiting_budget(&self, requests: &Requests) -> u64 {
        let waiting = self.parked.awaiting(Awaited::WriteBudget);
        requests.get_all(waiting).map(|it| it.size() as u64).sum()
    }

    /// Whether changes of other regions must wait: effects are not in the log yet, or a round has waited for many of them.
    pub(super) fn must_merges_wait(&self, rounds: &Rounds) -> bool {
        let has_waited =
            (!self.queue.is_empty() || self.jobs.has_load()) && self.merges >= MERGES_MAX;
        rounds.is_evaluating() || self.jobs.has_removal() || has_waited || self.has_many_changes()
    }

    /// Whether command batches wait, and a merge has had the last turn.
    pub(super) fn is_round_due(&self) -> bool {
        !self.queue.is_empty() && self.merges > 0
    }

    /// Whether notifications would be lost unless a round begins soon.
    pub(super) fn would_lose_notifications(&self) -> bool {
        self.changed.as_ref().map_or(0, Vec::len) > MERGED_RECORDS_MAX / 2
    }

    fn has_many_changes(&self) -> bool {
        let changed = self.changed.as_ref();
        changed.is_some_and(|changed| changed.len() >= MERGED_RECORDS_THRESHOLD)
    }

    /// Forgets the client that blocked at `since`.
    pub(super) fn on_client_gone(&mut self, since: Wall, step: &mut StepContext<'_>) {
        self.blocked.on_client_gone(since, step);
    }

    pub(super) fn on_merge_proposed(&mut self) {
        self.merges += 1;
    }

    /// A command that changes nothing visible is in the log, after the entry `before`.
    pub(super) fn on_cleanup_proposed(&mut self, before: Position, position: Position) {
        self.cleanups = Some((self.without_cleanups(before), position));
    }

    /// The last entry that is not a cleanup, in a log that ends at `end`.
    fn without_cleanups(&self, end: Position) -> Position {
        let at_end = self.cleanups.filter(|(_, last)| *last == end);
        at_end.map_or(end, |(before, _)| before)
    }

    /// Whether a round without command batches would find nothing to do, and the last was not long ago.
    fn may_idle(&self, local: &LocalState<'_>, clocks: ClockReading) -> bool {
        clocks.time.since(self.swept_at) < IDLE_ROUND_EVERY
            && self.changed.as_ref().is_some_and(Vec::is_empty)
            && local.earliest_expiry.is_none_or(|at| at > clocks.wall)
    }

    /// How many of the queued command batches the next round takes, and whether it gains by waiting for more.
    fn next_round(&self, tuning: &GroupTuning, requests: &Requests) -> (usize, bool) {
        let (mut count, mut statements, mut bytes) = (0, 0, 0);
        for pending in requests.get_all(&self.queue).take(ROUND_TASKS_MAX) {
            if pending.tracking_hints().noloop_client.is_some() {
                // A `NOLOOP` client needs a round of its own.
                return (count.max(1), false);
            }
            let batch = pending.request.operation.batch();
            count += 1;
            statements += batch.map_or(1, |batch| batch.statements.len());
            bytes += pending.size();
            if statements >= tuning.round_statements_full || bytes >= ROUND_BYTES_FULL {
                break;
            }
        }
        let is_small = statements < tuning.round_statements_full && bytes < tuning.entry_bytes_full;
        (count, is_small && !self.jobs.has_load())
    }

    /// Moves the deferred command batches whose wait is over to the front of the queue.
    fn release(&mut self, is_over: impl Fn(Awaited) -> bool, requests: &mut Requests) {
        let released = self.parked.release(is_over);
        self.requeue(released.into_iter(), requests);
    }

    /// Puts command batches at the front of the queue.
    fn requeue(&mut self, tasks: impl DoubleEndedIterator<Item = Ticket>, requests: &mut Requests) {
        for batch in tasks.rev() {
            requests.set_stage(batch, RequestStage::Queued(Reason::Turn));
            self.queue.push_front(batch);
        }
    }

    /// Another region has changed these records.
    fn on_changed(&mut self, records: &[RecordKey], step: &mut StepContext<'_>) {
        for list in [&mut self.changed, &mut self.merged] {
            if let Some(list) = list {
                list.extend_from_slice(records);
            }
            list.take_if(|it| it.len() > MERGED_RECORDS_MAX);
        }

        for records in records.chunk_by(|one, next| one.key == next.key) {
            let is_element =
                |it: &&RecordKey| matches!(it.element, Element::Item(_) | Element::Score(_));
            let added = records.iter().filter(is_element).count();
            if let Some(RecordKey { key, .. }) = records.first() {
                self.blocked.wake(key, added, step);
            }
        }
    }

    /// Takes the queued and the blocked command batches.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Ticket> {
        self.queue.drain(..).chain(self.blocked.take_all())
    }

    /// Ends the waits of blocked clients that are over.
    pub(super) fn end_waits(&mut self, step: &mut StepContext<'_>) {
        self.blocked.expire(step);
        self.queue.extend(self.blocked.take_due(step.clocks.time));
    }

    /// Whether the evaluator may go on with what it remembers.
    pub(super) fn is_cache_valid(&self) -> bool {
        self.changed.is_some()
    }

    /// Wakes blocked clients for the elements that answered rounds have added.
    pub(super) fn wake(&mut self, ready: Vec<(Bytes, usize)>, step: &mut StepContext<'_>) {
        for (key, count) in ready {
            self.blocked.wake(&key, count, step);
        }
    }

    /// Resumes the command batches whose keys a reveal has merged.
    fn release_revealed(&mut self, state: &State, requests: &mut Requests) {
        let unmerged = state.staging.unmerged();
        let is_over = |awaited| match awaited {
            Awaited::Bucket(bucket) => unmerged.is_none_or(|it| !it.holds_up(bucket)),
            Awaited::Reveal => unmerged.is_none(),
            Awaited::Job(_) | Awaited::WriteBudget | Awaited::Prefetch(_) => false,
        };
        self.release(is_over, requests);
    }

    /// Notes what a merge has changed.
    pub(super) fn on_applied(&mut self, reply: &Reply, state: &State, step: &mut StepContext<'_>) {
        self.release_revealed(state, &mut step.services.requests);

        if let Reply::Merged { changed, .. }
        | Reply::Repaired { changed, .. }
        | Reply::Scanned { changed, .. } = reply
        {
            self.on_changed(changed, step);
        } else if let Reply::AllKeysChanged(changed) = reply {
            self.on_changed(changed, step);
            self.merged = self.changed.take().or(self.merged.take());
            self.blocked.wake_all();
        }
    }

    /// Aborts the rounds that are not in the log, and queues their tasks again.
    pub(super) fn abort_unproposed(&mut self, rounds: &mut Rounds, requests: &mut Requests) {
        // The evaluator remembers changes that were not written.
        self.changed = None;
        self.merged = None;
        self.blocked.wake_all();
        self.jobs = Jobs::default();
        self.requeue(rounds.take_unproposed(), requests);
        self.release(|_| true, requests);
    }

    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.queue.retain(|batch| keep(*batch, Effect::None));
        self.blocked.retain_requests(keep);
        self.parked.retain_requests(keep);
    }
}
