//! Forwarded requests whose answer is in doubt, because a node is silent or gone. A read is simply repeated.
//!
//! A write keeps waiting, since a paused leader still answers. Meanwhile its node *traces* it: it asks whoever leads now whether the
//! attempt has run, and repeats it if it has not. `protocol/fence.rs` says how a leader can tell. Since cluster version 10.

use crate::node::Node;
use crate::node::protocol::ClockReading;
use crate::node::requests::{Doubt, Forwarded, Pending, ReplyTo, SEND_AGAIN};
use crate::request::{Consistency, Operation, Request, WhenBehind};
use crate::{Duration, Feature, NodeId, Session};

impl Node {
    /// A node is gone or does not answer. It may have carried out the writes that were forwarded to it.
    pub(crate) fn on_node_lost(&mut self, clocks: ClockReading, node: NodeId, doubt: Doubt) {
        // In this region, requests may still reach it through another node.
        let own_region = self.context.config.layout.region;
        self.leaders
            .retain(|(region, _), leader| *region == own_region || *leader != node);

        for (id, forwarded) in self.requests.take_less_doubted(node, doubt) {
            self.on_doubt(clocks, id, forwarded, doubt);
        }
    }

    /// The answer to a forwarded request may not come.
    pub(super) fn on_doubt(
        &mut self,
        clocks: ClockReading,
        id: u64,
        mut forwarded: Forwarded,
        doubt: Doubt,
    ) {
        forwarded.pending.doubted_at.get_or_insert(clocks.time);

        let pending = &forwarded.pending;
        let may_wait = Feature::Traces.is_in(self.context.config.layout.cluster_version)
            && matches!(pending.reply_to, ReplyTo::Client(_))
            && pending.may_have_effect(&self.context.config)
            && !forwarded.is_waiting;
        let has_hope = doubt == Doubt::Silent || pending.sent.is_some();

        if !may_wait || !has_hope {
            let read = self.on_unanswered(forwarded);
            return self.services.to_route.extend(read);
        }

        if forwarded.doubt.is_none() {
            self.trace(clocks, id, pending);
        }
        forwarded.doubt = Some(doubt);
        self.requests.put_back(id, forwarded);
    }

    /// Fences a write off, and asks the leader about it.
    fn trace(&mut self, clocks: ClockReading, id: u64, write: &Pending) {
        let Some(attempt) = write.attempt() else {
            return;
        };
        let partition = self.context.config.layout.partition_of(&write.request);
        self.fences.give_up(partition);

        let question = Request {
            region: None,
            keyspace: partition.keyspace,
            operation: Operation::Trace(partition.number(), Box::new(attempt)),
            consistency: Some(Consistency::Regional),
            session: Session::default(),
            fresh_as_of: None,
            wait: Duration::ZERO,
            when_behind: WhenBehind::Refuse,
        };
        let lifetime = clocks.time..write.deadline_in_failover(self.context.failover_delay());
        let question = Pending::new(ReplyTo::Trace(id), question, lifetime, write.region);
        self.services.to_route.push(question);
    }

    /// Repeats the traced writes that have not run. The others wait for their answer, if one can still come.
    pub(crate) fn follow_verdicts(&mut self, clocks: ClockReading) {
        for (id, verdict) in std::mem::take(&mut self.services.verdicts) {
            let Some(mut forwarded) = self.requests.take(id) else {
                continue;
            };
            forwarded.pending.sent = None;

            if verdict == SEND_AGAIN {
                self.route(clocks, forwarded.pending);
            } else if forwarded.doubt == Some(Doubt::Gone) {
                self.on_unanswered(forwarded);
            } else {
                self.requests.put_back(id, forwarded);
            }
        }
    }

    /// A forwarded request will get no answer. Returns it if it is a read.
    pub(super) fn on_unanswered(&mut self, forwarded: Forwarded) -> Option<Pending> {
        let pending = forwarded.pending;
        if forwarded.is_waiting {
            pending.reply(SEND_AGAIN, &mut self.services.outputs);
        } else if pending.may_have_effect(&self.context.config) {
            self.give_up(pending);
        } else {
            return Some(pending);
        }
        None
    }

    /// Answers a write as unknown, and fences it off: it may still be on its way to a leader.
    fn give_up(&mut self, pending: Pending) {
        if let ReplyTo::Client(_) = pending.reply_to {
            let partition = self.context.config.layout.partition_of(&pending.request);
            self.fences.give_up(partition);
        }
        pending.reply_unknown(&mut self.services.outputs);
    }
}
