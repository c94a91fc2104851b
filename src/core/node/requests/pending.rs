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
use crate::node::timing::{FAILOVER_TIME_MIN, PAUSED_AFTER};
use crate::request::{Operation, Outcome, Refusal, Request, Unavailable};
use crate::state::Write;
use crate::{Duration, NodeId, PartitionId, RegionId, Time, Timestamp, Wall};

/// The answer to a command batch that was woken, has waited long enough, or has done part of its work. It is also the verdict of a
/// trace that has ruled a write out.
pub(crate) const SEND_AGAIN: Outcome = Outcome::Evaluated(TaskOutcome::SendAgain);

/// The number of a request in the [table](super::table) of its node. A request gets a new one each time that it is routed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Ticket(pub(crate) u64);

/// Whether a request is getting nearer to its answer. Its [deadline](Pending::deadline) depends on that.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outlook {
    /// A leader is working on it, or on the requests before it.
    Served,
    /// A leader has it, but waits for something else.
    Held,
    /// No leader is known to have it. The disks add this time to a failover.
    Leaderless(Duration),
    /// Like `Leaderless`, but it may have run, and the log will tell its outcome once there is a leader.
    InDoubt(Duration),
}

/// Who gets the answer to a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ReplyTo {
    /// A client of this node.
    Client(RequestId),
    /// The node that has forwarded the request, and the request's number there.
    Node(NodeId, u64),
    /// A request that waits for other regions; see `replica/leader/regions/waits.rs`.
    IncomingWait(PartitionId, Ticket),
    /// A forwarded write that is being traced.
    Trace(Ticket),
}

/// A request that has not been answered yet.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) reply_to: ReplyTo,
    pub(crate) request: Request,
    /// When the request reached this node.
    pub(crate) arrived: Time,
    /// The end of the timeout that its client has set.
    pub(crate) timeout_at: Time,
    /// When the node to which it was forwarded has first fallen silent.
    pub(crate) doubted_at: Option<Time>,
    /// The region that has to execute the request. For a strong keyspace it is always this node's, wherever the leader is.
    pub(crate) region: RegionId,
    /// Whether this node may forward the request. If not, it replies with the leader.
    pub(crate) may_forward: bool,
    /// The fence that the client's node has stamped on the request.
    pub(crate) fence: Option<Fence>,
    /// See [`Attempt::sent`](crate::node::Attempt::sent). `None` if the request cannot be traced.
    pub(crate) sent: Option<Timestamp>,
    /// Whether a leader has refused `sent`.
    pub(crate) is_clock_ahead: bool,
    /// Makes the answer [`Answer::Unconfirmed`]. The request may then be sent again, so it must be certain to have no effect.
    pub(crate) claim: Option<ReadClaim>,
    /// What was reported of its client so far.
    pub(crate) client: ClientStatus,
}

impl Pending {
    /// Creates a request. `lifetime` runs from its arrival to the end of its timeout.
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
            timeout_at: lifetime.end,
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
            && let Task::Commands { hints, .. } | Task::LoggedCommands { hints, .. } = **task
        {
            return hints;
        }
        TrackingHints::default()
    }

    /// What identifies this attempt of the request, if it can be traced.
    pub(crate) fn attempt(&self) -> Option<Attempt> {
        Some(Attempt {
            fence: self.fence?,
            sent: self.sent?,
        })
    }

    /// How long after its timeout the request may stay in doubt. Only the client's node waits, because only it can ask for the outcome.
    fn patience(&self) -> Duration {
        if let (ReplyTo::Client(_), Operation::Task(_, task)) =
            (self.reply_to, &self.request.operation)
            && let Task::LoggedCommands { patience, .. } = **task
        {
            return patience;
        }
        Duration::ZERO
    }

    /// Whether the request may have an effect.
    pub(crate) fn is_write(&self) -> bool {
        self.request.operation.may_write()
    }

    /// Like [`Self::is_write`], but looks at each Redis command.
    pub(crate) fn may_have_effect(&self, config: &NodeConfig) -> bool {
        self.is_write() && self.request.operation.batch().is_none_or(config.may_write)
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
                || is_parent && matches!(operation, Operation::OutcomeQuery(..))
                || is_parent && self.ends_transaction(has_transactions)
        };
        (!passes).then_some(Outcome::Unavailable(Unavailable::Growing))
    }

    /// When the request is given up.
    ///
    /// Clients of HTTP choose their timeout, and its end is the deadline with any outlook. Redis clients cannot choose. Their short timeout
    /// shall end only the search for a leader, because a command may need many seconds, or wait behind one that does. So:
    ///
    /// - While a leader serves the command, it has a long grace period.
    /// - A blocking command has none while it is held. It must not take an element long after its client may have left.
    /// - Without a leader, it has the time of one failover. That counts from the first doubt, since it may have used up its timeout
    ///   at the last leader.
    /// - A pop that may have run waits much longer for its reply, because giving it up would lose its element.
    pub(crate) fn deadline(&self, outlook: Outlook) -> Time {
        match outlook {
            Outlook::Held if self.request.operation.may_wait() => self.timeout_at,
            Outlook::Served | Outlook::Held => {
                self.timeout_at.after(self.request.operation.grace())
            }
            Outlook::Leaderless(failover_delay) => {
                let elected_at = self.doubted_at.map(|at| at.after(FAILOVER_TIME_MIN));
                let end = self.timeout_at.max(elected_at.unwrap_or_default());
                end.after(failover_delay).min(self.deadline(Outlook::Held))
            }
            Outlook::InDoubt(failover_delay) => {
                let usual = self.deadline(Outlook::Leaderless(failover_delay));
                let patient = self.timeout_at.after(self.patience());
                usual.max(patient.min(self.deadline(Outlook::Served)))
            }
        }
    }

    /// Whether the request must not begin, because its caller may have given up.
    ///
    /// A tick normally ends a request long before its caller does. If this process was paused, the caller may come first, tell the
    /// client UNKNOWN, and send the client's next request. No fence was raised then, so only this check keeps the two in order.
    pub(crate) fn is_abandoned(&self, now: Time) -> bool {
        matches!(self.reply_to, ReplyTo::Client(_))
            && now.since(self.deadline(Outlook::Served)) > PAUSED_AFTER
    }

    /// Tells the forwarding node that the request is blocked. If this node fails, the request can then be retried without an error.
    pub(crate) fn announce_waiting(&self, outputs: &mut Vec<Output>) {
        if let (ReplyTo::Node(node, id), Some(_)) = (self.reply_to, self.fence) {
            outputs.push(Output::Send(node, self.response(id, Answer::Waiting)));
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
        let seen = self.request.session.dependencies().map(|it| it.timestamp);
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

    /// The answer if no leader has taken the request in time.
    pub(crate) fn unserved(&self, own: RegionId) -> Outcome {
        if self.asks_another_region(own) {
            Outcome::NotYet
        } else {
            Outcome::Unavailable(Unavailable::NoLeader)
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
            (ReplyTo::Node(node, id), answer) => Output::Send(node, self.response(id, answer)),
        });
    }

    fn response(&self, id: u64, answer: Answer) -> Message {
        Message::Response {
            id,
            answer: Box::new(answer),
            keyspace: Some(self.request.keyspace),
        }
    }

    /// Whether the request is about the data of a confined keyspace, and has come through a node outside its regions.
    pub(crate) fn is_from_outside(&self, layout: &Layout) -> bool {
        let asker = match self.reply_to {
            ReplyTo::Node(node, _) => node,
            ReplyTo::Client(_) | ReplyTo::IncomingWait(..) | ReplyTo::Trace(_) => layout.me,
        };
        !layout.may_see(asker, self.request.keyspace) && self.request.operation.is_about_data()
    }
}
