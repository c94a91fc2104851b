//! The requests of a node that no replica here has taken: they were forwarded, or wait until a leader is known.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::pending::Pending;
use crate::model::time::micros;
use crate::node::context::{Context, NodeConfig};
use crate::node::protocol::{ClockReading, Forward, Message, Output, ProcessId};
use crate::node::timing::ANSWER_GRACE;
use crate::{Duration, Feature, NodeId, RegionId, Time};

/// Why the answer to a forwarded request may not come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Doubt {
    /// The other node may be paused, and answer later.
    Silent,
    /// The connection has ended, or the other node has given up.
    Gone,
}

/// A request that was forwarded to another node.
#[derive(Debug)]
pub(crate) struct Forwarded {
    to: NodeId,
    /// The only process of that node that may accept the request, if one is named.
    process: Option<ProcessId>,
    pub(crate) at: Time,
    /// Whether that node may pass it on.
    pub(crate) is_relayed: bool,
    /// Whether the request is blocked, and so has no effect.
    pub(crate) is_waiting: bool,
    pub(crate) doubt: Option<Doubt>,
    pub(crate) pending: Pending,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    last_id: u64,
    forwarded: BTreeMap<u64, Forwarded>,
    /// The requests that wait until a leader is known.
    parked: Vec<Pending>,
    /// The highest number of a request that each node has forwarded to this one.
    last_received: BTreeMap<NodeId, u64>,
}

impl Requests {
    /// Numbers start from the clock, so that a late answer from before a restart fits no new request.
    pub(crate) fn new(clocks: ClockReading) -> Self {
        Self {
            last_id: clocks.wall.0,
            ..Self::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.forwarded.len() + self.parked.len()
    }

    /// Forwards a request to a node, which may forward it once more if `may_forward`.
    pub(crate) fn forward(
        &mut self,
        now: Time,
        to: NodeId,
        may_forward: bool,
        pending: Pending,
        context: &Context,
    ) -> Output {
        self.last_id += 1;
        let (id, request) = (self.last_id, pending.request.clone());
        let timeout_micros = micros(pending.deadline.since(now));
        // The node of the client may know of a new cluster version before this one does.
        let has_fences =
            pending.fence.is_some() || Feature::Fences.is_in(context.config.layout.cluster_version);
        let process = context
            .report_of(to)
            .map(|report| report.process)
            .filter(|_| has_fences);
        let message = if has_fences {
            let forward = Box::new(Forward {
                id,
                process,
                fence: pending.fence,
                may_forward,
                timeout_micros,
                request,
            });
            match pending.sent {
                Some(sent) => Message::Traceable(forward, sent),
                None => Message::Forward(forward),
            }
        } else {
            Message::Request {
                id,
                may_forward,
                timeout_micros,
                request: Box::new(request),
            }
        };
        // Below cluster version 8, leaders do not report blocked requests. Without this guess, a leader's restart would fail them all.
        let is_waiting = !has_fences
            && pending.request.operation.may_wait()
            && !pending.tracking_hints().is_flush;
        let forwarded = Forwarded {
            to,
            process,
            at: now,
            is_relayed: may_forward,
            is_waiting,
            doubt: None,
            pending,
        };
        self.forwarded.insert(id, forwarded);
        Output::Send(to, message)
    }

    /// The forwarded requests, each with the node that has it and its number.
    pub(crate) fn forwarded(&self) -> impl Iterator<Item = (NodeId, u64, &Pending)> {
        let all = self.forwarded.iter();
        all.map(|(id, it)| (it.to, *id, &it.pending))
    }

    /// Picks one of `choices`, round-robin.
    pub(crate) fn alternate(&self, choices: &[NodeId]) -> Option<NodeId> {
        let next = usize::try_from(self.last_id).unwrap_or(0) % choices.len().max(1);
        choices.get(next).copied()
    }

    /// Marks a forwarded request as blocked.
    pub(crate) fn on_waiting(&mut self, id: u64) -> Option<&Pending> {
        let forwarded = self.forwarded.get_mut(&id)?;
        forwarded.is_waiting = true;
        Some(&forwarded.pending)
    }

    /// Takes back a forwarded request that was answered.
    pub(crate) fn take(&mut self, id: u64) -> Option<Forwarded> {
        self.forwarded.remove(&id)
    }

    /// Goes on waiting for the answer to a request that was taken back.
    pub(crate) fn put_back(&mut self, id: u64, forwarded: Forwarded) {
        self.forwarded.insert(id, forwarded);
    }

    /// Takes back the requests that were forwarded to a node, unless they are already in such doubt.
    pub(crate) fn take_less_doubted(
        &mut self,
        node: NodeId,
        doubt: Doubt,
    ) -> Vec<(u64, Forwarded)> {
        let is_taken = |it: &Forwarded| it.to == node && it.doubt < Some(doubt);
        self.forwarded
            .extract_if(.., |_, it| is_taken(it))
            .collect()
    }

    /// Takes back the requests after number `last` that were for a process which has ended without them.
    pub(crate) fn take_after(
        &mut self,
        node: NodeId,
        process: Option<ProcessId>,
        last: u64,
    ) -> Vec<Pending> {
        let later = (Bound::Excluded(last), Bound::Unbounded);
        let later = self
            .forwarded
            .extract_if(later, |_, it| it.to == node && it.process == process);
        later.map(|(_, forwarded)| forwarded.pending).collect()
    }

    /// Takes back the forwarded requests whose answers are late. A node that is alive says itself when it gives up.
    pub(crate) fn take_late(
        &mut self,
        now: Time,
        own_region: RegionId,
        failover_delay: Duration,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Vec<Forwarded> {
        let is_late = |forwarded: &Forwarded| {
            let pending = &forwarded.pending;
            if forwarded.doubt.is_some() {
                return pending.deadline_in_failover(failover_delay) <= now;
            }

            // Another node may wait for the answer.
            let grace = if pending.asks_another_region(own_region) {
                Duration::ZERO
            } else {
                ANSWER_GRACE
            };
            now.since(pending.deadline) > grace
                && (forwarded.is_waiting && pending.fence.is_some()
                    || now.since(pending.deadline_at_leader()) > grace
                    || !is_alive(forwarded.to))
        };
        let forwarded = self.forwarded.extract_if(.., |_, it| is_late(it));
        forwarded.map(|(_, forwarded)| forwarded).collect()
    }

    pub(crate) fn park(&mut self, pending: Pending) {
        self.parked.push(pending);
    }

    pub(crate) fn take_parked(&mut self, is_wanted: impl Fn(&Pending) -> bool) -> Vec<Pending> {
        let parked = self.parked.extract_if(.., |pending| is_wanted(pending));
        parked.collect()
    }

    /// A node has forwarded a request with this number.
    pub(crate) fn on_received(&mut self, from: NodeId, id: u64) {
        let last = self.last_received.entry(from).or_default();
        *last = id.max(*last);
    }

    /// Tells the other nodes which of their requests were the last that this one has received.
    pub(crate) fn say_goodbye(&mut self, config: &NodeConfig) -> Vec<Output> {
        let goodbye = |last| {
            if Feature::Fences.is_in(config.layout.cluster_version) {
                Message::ProcessEnds {
                    process: config.process,
                    last,
                }
            } else {
                Message::Goodbye { last }
            }
        };

        // The first request of a neighbour may still be on its way.
        if Feature::Fences.is_in(config.layout.cluster_version) {
            for node in config.layout.neighbours() {
                self.last_received.entry(node).or_default();
            }
        }

        let last_received = std::mem::take(&mut self.last_received).into_iter();
        last_received
            .map(|(node, last)| Output::Send(node, goodbye(last)))
            .collect()
    }
}
