//! Forwarded requests whose answer is in doubt, because a node is silent or gone. A read is simply repeated.
//!
//! A write keeps waiting, since a paused leader still answers. Meanwhile its node *traces* it: it fences the attempt off, and asks
//! whoever leads now to rule it out. If that leader can, the write is repeated. It cannot confirm a write: only the first leader has
//! the reply. `protocol/fence.rs` says how a leader can tell. Since cluster version 10.

use crate::node::Node;
use crate::node::protocol::{Attempt, ClockReading};
use crate::node::requests::{
    Doubt, Effect, Forwarded, Outlook, Pending, ReplyTo, SEND_AGAIN, Ticket,
};
use crate::node::services::StepContext;
use crate::request::{Consistency, Operation, Request};
use crate::{Feature, NodeId};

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

        let may_wait = Feature::Traces.is_in(self.context.config.layout.cluster_version)
            && matches!(pending.reply_to, ReplyTo::Client(_))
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
        let (Some(fence), Some(sent)) = (write.fence, write.sent) else {
            return;
        };

        let partition = self.context.config.layout.partition_of(&write.request);
        let operation = Operation::Trace(partition.number(), Box::new(Attempt { fence, sent }));
        let deadline = write.deadline(Outlook::Leaderless(self.context.failover_delay()));
        let question = Request::new(partition.keyspace, operation, Consistency::Regional);
        let question = Pending::new(
            ReplyTo::Trace(ticket),
            question,
            clocks.time..deadline,
            write.region,
        );

        requests.fences.fence_off(partition);
        requests.route_soon(question);
    }

    /// Repeats the traced writes that have not run. The others wait for their answer, if one can still come.
    pub(crate) fn follow_verdicts(&mut self, clocks: ClockReading) {
        for (ticket, verdict) in std::mem::take(&mut self.services.verdicts) {
            let Some((pending, forwarded)) = self.services.requests.forwarded(ticket) else {
                continue;
            };
            pending.sent = None;

            if verdict == SEND_AGAIN {
                let pending = self.services.requests.take(ticket);
                self.route(clocks, pending);
            } else if forwarded.doubt == Some(Doubt::Gone) {
                self.give_up(clocks, ticket);
            }
        }
    }

    fn give_up(&mut self, clocks: ClockReading, ticket: Ticket) {
        StepContext::new(clocks, &self.context, &mut self.services).give_up(ticket);
    }
}
