//! The requests of a node that no replica here has taken: they were forwarded, or wait until a leader is known.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::node::event::{Output, Present};
use crate::node::message::Message;
use crate::node::pending::Pending;
use crate::{Duration, NodeId, RegionId, Time};

/// How long after its deadline a forwarded request may still be answered.
const ANSWER_GRACE: Duration = Duration::from_millis(500);

/// See the module.
#[derive(Debug)]
pub(super) struct Requests {
    last_id: u64,
    /// To whom, and when.
    forwarded: BTreeMap<u64, (NodeId, Time, Pending)>,
    /// They wait until a leader is known.
    parked: Vec<Pending>,
    /// The number of the last request that each node has forwarded to this one.
    last_received: BTreeMap<NodeId, u64>,
}

impl Requests {
    /// Numbers start from the clock, so that a late answer from before a restart fits no new request.
    pub(super) fn new(present: Present) -> Self {
        Self {
            last_id: present.wall.0,
            forwarded: BTreeMap::new(),
            parked: Vec::new(),
            last_received: BTreeMap::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.forwarded.len() + self.parked.len()
    }

    /// Forwards a request to a node, which may forward it once more if `may_forward`.
    pub(super) fn forward(
        &mut self,
        now: Time,
        to: NodeId,
        may_forward: bool,
        pending: Pending,
    ) -> Output {
        self.last_id += 1;
        let timeout = pending.deadline.since(now);
        let message = Message::Request {
            id: self.last_id,
            may_forward,
            timeout_micros: u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX),
            request: Box::new(pending.request.clone()),
        };
        self.forwarded.insert(self.last_id, (to, now, pending));
        Output::Send(to, message)
    }

    /// Another one of `choices` for each request.
    pub(super) fn alternate(&self, choices: &[NodeId]) -> Option<NodeId> {
        let next = usize::try_from(self.last_id).unwrap_or(0) % choices.len().max(1);
        choices.get(next).copied()
    }

    /// Takes back a forwarded request that was answered, with the time at which it left.
    pub(super) fn take(&mut self, id: u64) -> Option<(Time, Pending)> {
        self.forwarded
            .remove(&id)
            .map(|(_, at, pending)| (at, pending))
    }

    /// Takes back the requests after number `last` that were forwarded to a node.
    pub(super) fn take_after(&mut self, node: NodeId, last: u64) -> Vec<Pending> {
        let later = (Bound::Excluded(last), Bound::Unbounded);
        let later = self.forwarded.extract_if(later, |_, (to, ..)| *to == node);
        later.map(|(_, (.., pending))| pending).collect()
    }

    /// Takes back the forwarded requests whose answers are late. A node that is alive says itself when it gives up.
    pub(super) fn take_late(
        &mut self,
        now: Time,
        own_region: RegionId,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Vec<Pending> {
        let is_late = |to: NodeId, pending: &Pending| {
            // Another node may wait for the answer.
            let grace = if pending.asks_another_region(own_region) {
                Duration::ZERO
            } else {
                ANSWER_GRACE
            };
            now.since(pending.deadline) > grace
                && (now.since(pending.deadline_at_leader()) > grace || !is_alive(to))
        };
        let forwarded = self
            .forwarded
            .extract_if(.., |_, (to, _, one)| is_late(*to, one));
        forwarded.map(|(_, (.., pending))| pending).collect()
    }

    pub(super) fn park(&mut self, pending: Pending) {
        self.parked.push(pending);
    }

    pub(super) fn take_parked(&mut self, is_wanted: impl Fn(&Pending) -> bool) -> Vec<Pending> {
        let parked = self.parked.extract_if(.., |pending| is_wanted(pending));
        parked.collect()
    }

    /// A node has forwarded a request with this number.
    pub(super) fn on_received(&mut self, from: NodeId, id: u64) {
        self.last_received.insert(from, id);
    }

    /// Tells the other nodes which of their requests were the last that this one has received.
    pub(super) fn say_goodbye(&mut self) -> impl Iterator<Item = Output> {
        let last_received = std::mem::take(&mut self.last_received).into_iter();
        last_received.map(|(node, last)| Output::Send(node, Message::Goodbye { last }))
    }
}
