//! A client's request that has not been answered yet.

use std::ops::Range;

use crate::evaluation::{CommandBatch, KeyRequest, Task, TaskOutcome, TrackingHints};
use crate::model::time::micros;
use crate::node::cluster::{Layout, METADATA};
use crate::node::context::NodeConfig;
use crate::node::protocol::{
    Answer, Attempt, ClientStatus, Fence, Message, Output, ReadClaim, RequestId,
};
use crate::node::status::{EntryTimes, WriteTimes};
use crate::node::timing::{FAILOVER_TIME_MIN, PAUSED_AFTER, URGENT_WITHIN};
use crate::request::{Operation, Outcome, Refusal, Request, Unavailable};
use crate::state::Write;
use crate::{Duration, NodeId, PartitionId, RegionId, Time, Timestamp, Wall};

/// A commit waits for the running sync, and then for its own.
const SYNCS_PER_COMMIT: u32 = 2;

/// The answer to a command batch that was woken, has waited long enough, or has done part of its work.
pub(crate) const SEND_AGAIN: Outcome = Outcome::Evaluated(TaskOutcome::SendAgain);

/// Who gets the answer to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplyTo {
    /// A client of this node.
    Client(RequestId),
    /// The node that has forwarded the request, and the request's number there.
    Node(NodeId, u64),
    /// A request that waits for other regions; see `replica/regions/waits.rs`.
    IncomingWait(PartitionId, u64),
    /// The forwarded write with this number, which is being traced.
    Trace(u64),
}

/// A request that has not been answered yet.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) reply_to: ReplyTo,
    pub(crate) request: Request,
    /// When the request reached this node.
    pub(crate) arrived: Time,
    pub(crate) deadline: Time,
    /// When the node to which it was forwarded has first fallen silent.
    pub(crate) doubted_at: Option<Time>,
    /// The region that has to execute the request. For a strong keyspace it is always this node's, wherever the leader is.
    pub(crate) region: RegionId,
    /// Whether this node may forward the request. If not, it replies with the leader.
    pub(crate) may_forward: bool,
    /// The fence that the client's node has stamped on the request.
    pub(crate) fence: Option<Fence>,
    /// See [`Attempt::sent`]. `None` if the request cannot be traced.
    pub(crate) sent: Option<Timestamp>,
    /// Whether a leader has refused `sent`.
    pub(crate) is_clock_ahead: bool,
    /// Makes the answer [`Answer::Unconfirmed`]. The request may then be sent again, so it must be certain to have no effect.
    pub(crate) claim: Option<ReadClaim>,
    /// What was reported of its client while it waited before a log.
    pub(crate) client: ClientStatus,
}

impl Pending {
    /// Creates a request. `lifetime` runs from its arrival to its deadline.
    pub(crate) fn new(
        reply_to: ReplyTo,
        request: Request,
        lifetime: Range<Time>,
        region: RegionId,
    ) -> Self {
        Self {
            reply_to,
            request,
            arrived: lifetime.start,
            deadline: lifetime.end,
            doubted_at: None,
            region,
            may_forward: true,
            fence: None,
            sent: None,
            is_clock_ahead: false,
            claim: None,
            client: ClientStatus::Unwatched,
        }
    }

    /// The approximate size of its write in a log entry, in bytes.
    pub(crate) fn size(&self) -> usize {
        let operation = &self.request.operation;
        if let Some(task) = operation.table_task() {
            return task.size();
        }
        match (operation.write(), operation.key_request()) {
            (Some(write), _) => write.key.len() + write.op.size(),
            (_, Some(KeyRequest::Write(write))) => write.key.len() + write.op.size(),
            _ => operation.batch().map_or(0, CommandBatch::size),
        }
    }

    /// How the request's effects are reported to clients that cache keys.
    pub(crate) fn tracking_hints(&self) -> TrackingHints {
        if let Operation::Task(_, task) = &self.request.operation
            && let Task::Commands { hints, .. } = **task
        {
            return hints;
        }
        TrackingHints::default()
    }

    /// Whether the request may have an effect.
    pub(crate) fn is_write(&self) -> bool {
        self.request.operation.may_write()
    }

    /// Like [`Self::is_write`], but looks at each Redis command.
    pub(crate) fn may_have_effect(&self, config: &NodeConfig) -> bool {
        self.is_write() && self.request.operation.batch().is_none_or(config.may_write)
    }

    pub(crate) fn attempt(&self) -> Option<Attempt> {
        Some(Attempt {
            fence: self.fence?,
            sent: self.sent?,
        })
    }

    /// Whether the request may end a transaction of tables. See [`TableTask::ends_transaction`](crate::model::tables::TableTask::ends_transaction).
    pub(crate) fn ends_transaction(&self, has_open: bool) -> bool {
        let task = self.request.operation.table_task();
        task.is_some_and(|it| it.ends_transaction(has_open))
    }

    /// The answer of a closed partition. During a growth, it still copies, and lets earlier requests end.
    pub(crate) fn refusal_if_closed(
        &self,
        partition: PartitionId,
        layout: &Layout,
        has_transactions: bool,
    ) -> Option<Outcome> {
        if !layout.is_closed(partition) {
            return None;
        }
        if !layout.keyspaces.contains_key(&partition.keyspace)
            && !layout.is_for_stranded(&self.request)
        {
            return Some(Outcome::Refused(Refusal::NoKeyspace));
        }
        let Request {
            operation, session, ..
        } = &self.request;
        let is_parent = !layout.is_copy(partition);
        let passes = if let Operation::AwaitReplication { regions, .. } = operation {
            // Only a region that has switched asks a child which changes it has, so the child is sealed.
            session.is_empty() && (is_parent || regions.is_empty())
        } else {
            matches!(operation, Operation::Growth(..))
                || is_parent && self.ends_transaction(has_transactions)
        };
        (!passes).then_some(Outcome::Unavailable(Unavailable::Growing))
    }

    /// The deadline, extended by the grace period that a leader has.
    pub(crate) fn deadline_at_leader(&self) -> Time {
        self.deadline.after(self.request.operation.grace())
    }

    /// The last time at which the request may begin. A blocking command must not take an element for a client that has left.
    pub(crate) fn latest_start(&self) -> Time {
        if self.request.operation.may_wait() {
            self.deadline
        } else {
            self.deadline_at_leader()
        }
    }

    /// The deadline while no leader works on the request. Clients of Redis cannot choose theirs, so it follows the disks.
    pub(crate) fn deadline_in_failover(&self, failover_delay: Duration) -> Time {
        let after_election = self.doubted_at.map(|at| at.after(FAILOVER_TIME_MIN));
        let deadline = self.deadline.max(after_election.unwrap_or(self.deadline));
        deadline.after(failover_delay).min(self.latest_start())
    }

    /// Whether the client may have timed out while this process was paused. No fence was raised then, so the request must not start.
    pub(crate) fn is_abandoned(&self, now: Time) -> bool {
        now > self.deadline
            && matches!(self.reply_to, ReplyTo::Client(_))
            && now.since(self.deadline_at_leader()) > PAUSED_AFTER
    }

    /// Whether a client's read or write would miss its deadline if it waited much longer for a reveal.
    pub(crate) fn is_urgent(&self, now: Time, sync_time: Duration) -> bool {
        let left = self.latest_start().since(now);
        let only_waits = matches!(
            self.request.operation,
            Operation::AwaitReplication { .. } | Operation::AwaitChanges(..)
        );

        // The running step and the end of the wait must be committed first, and then a write itself. One sync is to spare.
        let commits = 2 + u32::from(self.request.operation.may_write());
        let for_syncs = sync_time.saturating_mul(commits * SYNCS_PER_COMMIT + 1);
        let margin = URGENT_WITHIN.min(now.since(self.arrived));

        !only_waits && left <= margin.max(for_syncs)
    }

    /// Replies that the outcome is unknown.
    pub(crate) fn reply_unknown(self, outputs: &mut Vec<Output>) {
        self.reply(Outcome::Unknown, outputs);
    }

    /// Tells the forwarding node that the request is blocked. If this node fails, the request can then be retried without an error.
    pub(crate) fn announce_waiting(&self, outputs: &mut Vec<Output>) {
        if let (ReplyTo::Node(node, id), Some(_)) = (self.reply_to, self.fence) {
            let answer = Box::new(Answer::Waiting);
            outputs.push(Output::Send(node, Message::Response { id, answer }));
        }
    }

    /// Extends the life of the request's idempotency key to at least `until`.
    pub(crate) fn remember_until(&mut self, until: Wall) {
        if let Operation::Write(write) | Operation::WriteWithTtl(write, _) =
            &mut self.request.operation
            && let Some(key) = &mut write.idempotency
        {
            key.expires = key.expires.max(until);
        }
    }

    /// The request's write, for a log entry with this clock. It is later than what its session has seen, unless that is more than
    /// `max_offset` ahead: a clock error must not spread, and the partition's own timestamps rise anyway.
    pub(crate) fn write(&self, clock: Timestamp, max_offset: Duration) -> Option<Write> {
        let mut write = self.request.operation.write()?.clone();
        let seen = self
            .request
            .session
            .dependencies()
            .map(|seen| seen.timestamp);
        let is_near = |seen: &Timestamp| {
            Duration::from_micros(seen.micros.saturating_sub(clock.micros)) <= max_offset
        };
        write.after = seen.filter(is_near).fold(write.after, Timestamp::max);
        if let Operation::WriteWithTtl(_, ttl) = self.request.operation {
            let micros = micros(ttl);
            write.expires = Some(Wall(clock.micros.saturating_add(micros)));
        }
        Some(write)
    }

    /// The request may be answered once the partition's closed timestamp is at least this.
    pub(crate) fn min_closed_timestamp(&self) -> Timestamp {
        let Operation::AwaitReplication { after, .. } = self.request.operation else {
            return Timestamp::ZERO;
        };
        after
    }

    pub(crate) fn reply(self, outcome: Outcome, outputs: &mut Vec<Output>) {
        let answer = match self.claim {
            Some(claim) => Answer::Unconfirmed(outcome, claim),
            None => Answer::Done(outcome),
        };
        self.send(answer, outputs);
    }

    /// The stage times of a client's write that is answered now, given the times of its log entry.
    pub(crate) fn times(&self, entry: Option<EntryTimes>, now: Time) -> Option<WriteTimes> {
        let entry = entry.filter(|_| self.is_write() && self.request.keyspace != METADATA)?;
        Some(entry.of_write(self.arrived, now))
    }

    pub(crate) fn fail(self, reason: Unavailable, outputs: &mut Vec<Output>) {
        self.reply(Outcome::Unavailable(reason), outputs);
    }

    /// Whether the request was redirected to another region, because changes from there have not arrived here.
    pub(super) fn asks_another_region(&self, own: RegionId) -> bool {
        self.region != own && self.request.region.is_none()
    }

    /// Fails a request that nobody has answered in time.
    pub(crate) fn time_out(self, own: RegionId, outputs: &mut Vec<Output>) {
        if self.asks_another_region(own) {
            self.reply(Outcome::NotYet, outputs);
        } else {
            self.fail(Unavailable::NoLeader, outputs);
        }
    }

    pub(crate) fn send(self, answer: Answer, outputs: &mut Vec<Output>) {
        outputs.push(match (self.reply_to, answer) {
            // The node has already taken a useful answer. After a failure, the waiting request times out.
            (ReplyTo::IncomingWait(..) | ReplyTo::Trace(_), _) => return,
            (ReplyTo::Client(id), Answer::Done(outcome) | Answer::Timed(outcome, _)) => {
                Output::Reply(id, outcome)
            }
            (
                ReplyTo::Client(id),
                Answer::NotLeader(_)
                | Answer::Fenced(_)
                | Answer::Waiting
                | Answer::ClockAhead
                | Answer::Unconfirmed(..),
            ) => Output::Reply(id, Outcome::Unavailable(Unavailable::NoLeader)),
            (ReplyTo::Node(node, id), answer) => {
                let answer = Box::new(answer);
                Output::Send(node, Message::Response { id, answer })
            }
        });
    }
}
