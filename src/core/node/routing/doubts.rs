//! Forwarded requests whose answer is in doubt, because a node is silent or gone. A read is simply repeated.
//!
//! A write keeps waiting, since a paused leader still answers. Meanwhile its node *traces* it: it fences the attempt off, and asks
//! whoever leads now to rule it out. If that leader can, the write is repeated. `protocol/fence.rs` says how a leader can tell.
//!
//! Usually only the first leader has the reply. But from cluster version 12 on, the reply to a pop is in its log entry. Its node then asks
//! until a leader returns that reply, or says that the pop has not run (`replica/leader/outcomes.rs`).

use crate::node::Node;
use crate::node::protocol::ClockReading;
use crate::node::requests::{
    Doubt, Effect, Forwarded, Outlook, Pending, ReplyTo, SEND_AGAIN, Ticket,
};
use crate::node::services::StepContext;
use crate::node::timing::COMMAND_TIMEOUT;
use crate::request::{Consistency, Operation, Outcome, Request};
use crate::{Duration, NodeId};

/// A query for a logged reply is repeated after this time, because it may have been lost, refused, or given up for lack of a leader.
const QUERY_AGAIN_AFTER: Duration = Duration::from_millis(700);

impl Node {
    /// A node is gone or does not answer. It may have carried out the writes that were forwarded to it.
    pub(crate) fn on_node_lost(&mut self, clocks: ClockReading, node: NodeId, doubt: Doubt) {
        // In this region, requests may still reach it through another node.
        let own_region = self.context.config.layout.region;
        self.leaders
            .retain(|(region, _), leader| *region == own_region || *leader != node);

        let is_affected = |_, it: &Forwarded| it.to == node && it.doubt < Some(doubt);
        for ticket in self.services.requests.find_forwarded(is_affected) {
            self.on_doubt(clocks, ticket, doubt);
        }
    }

    /// The answer to a forwarded request may not come.
    ///
    /// A write is worth waiting for while its outcome can still become known: a silent node may answer after all, and an attempt with a
    /// timestamp can be traced. Only the client's node waits, because only it can raise the fence. A relay answers UNKNOWN at once.
    pub(super) fn on_doubt(&mut self, clocks: ClockReading, ticket: Ticket, doubt: Doubt) {
        let Some((pending, forwarded)) = self.services.requests.forwarded(ticket) else {
            return;
        };
        pending.doubted_at.get_or_insert(clocks.time);

        let may_wait = matches!(pending.reply_to, ReplyTo::Client(_))
            && (doubt == Doubt::Silent || pending.sent.is_some());

        match forwarded.effect {
            Effect::None => self.services.requests.route_again([ticket]),
            Effect::Possible if may_wait => {
                if forwarded.doubt.replace(doubt).is_none() {
                    self.trace(clocks, ticket);
                }
            }
            Effect::Possible | Effect::Blocked => self.give_up(clocks, ticket),
        }
    }

    /// Fences a write off, and asks the leader about it.
    fn trace(&mut self, clocks: ClockReading, ticket: Ticket) {
        let requests = &mut self.services.requests;
        let write = requests.get(ticket);
        if write.attempt().is_none() {
            return;
        }

        let partition = self.context.config.layout.partition_of(&write.request);
        requests.fences.fence_off(partition);
        self.ask_leader(clocks, ticket);
    }

    /// Asks again for the logged replies that no leader has returned yet.
    pub(super) fn repeat_outcome_queries(&mut self, clocks: ClockReading) {
        let is_due = |_, it: &Forwarded| it.query_again_at.is_some_and(|at| at <= clocks.time);
        for ticket in self.services.requests.find_forwarded(is_due) {
            self.ask_leader(clocks, ticket);
        }
    }

    fn ask_leader(&mut self, clocks: ClockReading, ticket: Ticket) {
        let requests = &mut self.services.requests;
        let Some((write, forwarded)) = requests.forwarded(ticket) else {
            return;
        };
        let Some(attempt) = write.attempt().map(Box::new) else {
            return;
        };

        let partition = self.context.config.layout.partition_of(&write.request);
        let usual = write.deadline(Outlook::Leaderless(self.context.failover_delay()));
        let (operation, deadline) = if write.request.operation.has_logged_reply() {
            forwarded.query_again_at = Some(clocks.time.after(QUERY_AGAIN_AFTER));
            let deadline = usual.max(clocks.time.after(COMMAND_TIMEOUT));
            (
                Operation::OutcomeQuery(partition.number(), attempt),
                deadline,
            )
        } else {
            (Operation::Trace(partition.number(), attempt), usual)
        };

        let question = Request::new(partition.keyspace, operation, Consistency::Regional);
        let question = Pending::new(
            ReplyTo::Trace(ticket),
            question,
            clocks.time..deadline,
            write.region,
        );
        requests.route_soon(question);
    }

    /// Repeats the traced writes that have not run, and passes logged replies on. The others wait for their answer, if one can still come.
    pub(crate) fn follow_verdicts(&mut self, clocks: ClockReading) {
        for (ticket, verdict) in std::mem::take(&mut self.services.verdicts) {
            let Some((pending, forwarded)) = self.services.requests.forwarded(ticket) else {
                continue;
            };

            let is_temporary = matches!(verdict, Outcome::Unavailable(_) | Outcome::NotYet);
            if is_temporary && forwarded.query_again_at.is_some() {
                continue;
            }
            pending.sent = None;
            let is_logged = forwarded.query_again_at.take().is_some();

            // A blocking pop may have been in doubt for long. It returns to its connection, which knows whether the client still waits.
            let may_have_left = is_logged && pending.request.operation.may_wait();
            if verdict == SEND_AGAIN && !may_have_left {
                let pending = self.services.requests.take(ticket);
                self.route(clocks, pending);
            } else if matches!(verdict, Outcome::Evaluated(_)) {
                let pending = self.services.requests.take(ticket);
                pending.reply(verdict, &mut self.services.outputs);
            } else if forwarded.doubt == Some(Doubt::Gone) {
                self.give_up(clocks, ticket);
            }
        }
    }

    fn give_up(&mut self, clocks: ClockReading, ticket: Ticket) {
        StepContext::new(clocks, &self.context, &mut self.services).give_up(ticket);
    }
}
