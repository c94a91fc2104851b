//! The one table of a node's unanswered requests.
//!
//! While the node routes a request, a function owns its [`Pending`], and must answer it or put it here. Between two steps, every
//! request is here, with its [`RequestStage`]. The queues of replicas hold only [`Ticket`]s, to keep an order.
//!
//! So whoever takes a request out of the table is the only one who answers it. That is the queue that has its ticket, the answer of the
//! node to which it was forwarded, or [`Requests::give_up`].

use std::collections::BTreeMap;

use sterna_consensus::LogIndex;

use crate::model::time::micros;
use crate::node::cluster::Layout;
use crate::node::context::{Context, NodeConfig};
use crate::node::protocol::{ClockReading, Forward, Message, Output, OwnFences};
use crate::node::timing::ANSWER_GRACE;
use crate::{NodeId, PartitionId, Time};

use super::pending::{Outlook, Pending, ReplyTo, Ticket};
use super::stage::{Effect, Forwarded, Hop, Reason, RequestStage};

#[derive(Debug)]
pub(crate) struct Requests {
    table: BTreeMap<Ticket, (Pending, RequestStage)>,
    last_ticket: Ticket,
    /// The queue of the requests that wait until a leader is known.
    parked: Vec<Ticket>,
    /// The queue of those that are routed again before the step ends.
    returned: Vec<Ticket>,
    /// The number of forwarded requests, for round-robin.
    forwards: usize,
    /// The highest number of a request that each node has forwarded to this one.
    last_received: BTreeMap<NodeId, u64>,
    pub(crate) fences: OwnFences,
}

#[expect(
    clippy::expect_used,
    reason = "a ticket leaves its queue together with its request, as the simulators assert"
)]
impl Requests {
    /// Tickets start from the clock, so that a late answer from before a restart fits no new request. That holds while a process
    /// uses less than one ticket a microsecond on average. A request takes about two.
    pub(crate) fn new(clocks: ClockReading, config: &NodeConfig) -> Self {
        Self {
            table: BTreeMap::new(),
            last_ticket: Ticket(clocks.wall.0),
            parked: Vec::new(),
            returned: Vec::new(),
            forwards: 0,
            last_received: BTreeMap::new(),
            fences: OwnFences::new(config.layout.me, config.process),
        }
    }

    /// Adds a request. Unless it is forwarded, the caller must put the ticket into a queue.
    pub(crate) fn insert(&mut self, pending: Pending, stage: RequestStage) -> Ticket {
        self.last_ticket.0 += 1;
        self.table.insert(self.last_ticket, (pending, stage));
        self.last_ticket
    }

    pub(crate) fn queue(&mut self, pending: Pending, reason: Reason) -> Ticket {
        self.insert(pending, RequestStage::Queued(reason))
    }

    pub(crate) fn get(&self, ticket: Ticket) -> &Pending {
        &self.table.get(&ticket).expect("a valid ticket").0
    }

    pub(crate) fn get_all<'a>(
        &self,
        tickets: impl IntoIterator<Item = &'a Ticket, IntoIter: Clone>,
    ) -> impl Iterator<Item = &Pending> + Clone {
        tickets.into_iter().map(|ticket| self.get(*ticket))
    }

    pub(crate) fn set_stage(&mut self, ticket: Ticket, stage: RequestStage) {
        self.table.get_mut(&ticket).expect("a valid ticket").1 = stage;
    }

    /// Removes a request, to answer it or to route it.
    pub(crate) fn take(&mut self, ticket: Ticket) -> Pending {
        self.table.remove(&ticket).expect("a valid ticket").0
    }

    /// Ends a request that will get no other answer. Its stage alone decides what the client is told.
    pub(crate) fn give_up(&mut self, ticket: Ticket, layout: &Layout, outputs: &mut Vec<Output>) {
        let (pending, stage) = self.table.remove(&ticket).expect("a valid ticket");

        // A forwarded write may still be on its way. It must not run after the client's next request. A blocked command needs no
        // fence: its leader only sends it back when an element comes, and any other leader refuses its term.
        if let (ReplyTo::Client(_), RequestStage::Forwarded(forwarded)) = (pending.reply_to, &stage)
            && forwarded.effect == Effect::Possible
        {
            self.fences.fence_off(layout.partition_of(&pending.request));
        }

        let outcome = stage.outcome(pending.unserved(layout.region));
        pending.reply(outcome, outputs);
    }
}

impl Requests {
    /// Gives up the requests whose deadline has passed. If it returns true, the queues must forget their tickets.
    ///
    /// `will_answer` says whether the replica of a partition can still answer what it has proposed.
    pub(crate) fn expire(
        &mut self,
        now: Time,
        context: &Context,
        will_answer: impl Fn(PartitionId, Option<LogIndex>) -> bool,
        outputs: &mut Vec<Output>,
    ) -> bool {
        let layout = &context.config.layout;
        let leaderless = Outlook::Leaderless(context.failover_delay());

        let deadline = |(pending, stage): &(Pending, RequestStage)| {
            let outlook = match *stage {
                // The thread always reports back, and a round could not be stopped. If a disk hangs, the node ends.
                RequestStage::Queued(Reason::Thread) => return None,
                RequestStage::Queued(Reason::Reveal) => Outlook::Held,
                RequestStage::Queued(_) => Outlook::Served,
                RequestStage::Proposed(partition, index) if will_answer(partition, index) => {
                    Outlook::Served
                }
                RequestStage::Forwarded(forwarded) if forwarded.doubt.is_none() => {
                    return Some(answer_deadline(pending, &forwarded, now, context));
                }
                RequestStage::Forwarded(forwarded) if forwarded.query_again_at.is_some() => {
                    Outlook::InDoubt(context.failover_delay())
                }
                RequestStage::Proposed(..) => Outlook::InDoubt(context.failover_delay()),
                RequestStage::Unsent | RequestStage::Forwarded(_) => leaderless,
            };
            Some(pending.deadline(outlook))
        };
        let is_late = |entry| deadline(entry).is_some_and(|at| at <= now);
        let late = self.table.iter().filter(|(_, entry)| is_late(*entry));
        let late = Vec::from_iter(late.map(|(ticket, _)| *ticket));

        for ticket in &late {
            self.give_up(*ticket, layout, outputs);
        }
        self.parked.retain(|it| self.table.contains_key(it));
        self.returned.retain(|it| self.table.contains_key(it));
        !late.is_empty()
    }

    pub(crate) fn contains(&self, ticket: Ticket) -> bool {
        self.table.contains_key(&ticket)
    }

    pub(crate) fn stages(&self) -> impl Iterator<Item = &RequestStage> {
        self.table.values().map(|(_, stage)| stage)
    }

    pub(crate) fn iter_mut(
        &mut self,
    ) -> impl Iterator<Item = (Ticket, &mut Pending, &RequestStage)> {
        let all = self.table.iter_mut();
        all.map(|(ticket, (pending, stage))| (*ticket, pending, &*stage))
    }

    /// Lets a request wait until a leader is known, or until the next tick.
    pub(crate) fn park(&mut self, pending: Pending) {
        let ticket = self.insert(pending, RequestStage::Unsent);
        self.parked.push(ticket);
    }

    /// The same for a request of the table that has had no effect. Its ticket must have left its queue.
    pub(crate) fn park_again(&mut self, ticket: Ticket, stage: RequestStage) {
        self.set_stage(ticket, stage);
        self.parked.push(ticket);
    }

    /// Has parked requests routed again before the step ends. They are chosen by their partitions and stages.
    pub(crate) fn unpark(
        &mut self,
        layout: &Layout,
        is_wanted: impl Fn(PartitionId, &RequestStage) -> bool,
    ) {
        let is_wanted = |ticket: &mut Ticket| {
            let entry = self.table.get(ticket);
            entry.is_some_and(|(it, stage)| is_wanted(layout.partition_of(&it.request), stage))
        };
        self.returned.extend(self.parked.extract_if(.., is_wanted));
    }

    /// Has a request routed before the step ends.
    pub(crate) fn route_soon(&mut self, pending: Pending) {
        let ticket = self.insert(pending, RequestStage::Unsent);
        self.returned.push(ticket);
    }

    /// The same for requests of the table that have had no effect, and never will. Their tickets must have left their queues.
    pub(crate) fn route_again(&mut self, tickets: impl IntoIterator<Item = Ticket>) {
        for ticket in tickets {
            self.set_stage(ticket, RequestStage::Unsent);
            self.returned.push(ticket);
        }
    }

    pub(crate) fn take_returned(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.returned)
    }

    /// Forwards a request to a node. The ticket is its number in the messages.
    pub(crate) fn forward(
        &mut self,
        now: Time,
        to: NodeId,
        hop: Hop,
        pending: Pending,
        context: &Context,
    ) -> Output {
        let process = context.report_of(to).map(|report| report.process);
        let forward = Box::new(Forward {
            id: self.last_ticket.0 + 1,
            process,
            fence: pending.fence,
            may_forward: hop == Hop::Relay,
            timeout_micros: micros(pending.timeout_at.since(now)),
            request: pending.request.clone(),
        });
        let message = match pending.sent {
            Some(sent) => Message::Traceable(forward, sent),
            None => Message::Forward(forward),
        };

        let effect = if pending.may_have_effect(&context.config) {
            Effect::Possible
        } else {
            Effect::None
        };
        let forwarded = Forwarded {
            to,
            process,
            at: now,
            hop,
            effect,
            doubt: None,
            query_again_at: None,
        };
        self.forwards += 1;
        self.insert(pending, RequestStage::Forwarded(forwarded));
        Output::Send(to, message)
    }

    /// A request that is still forwarded. An answer may come late or twice, so its ticket need not be valid.
    pub(crate) fn forwarded(&mut self, ticket: Ticket) -> Option<(&mut Pending, &mut Forwarded)> {
        let (pending, RequestStage::Forwarded(forwarded)) = self.table.get_mut(&ticket)? else {
            return None;
        };
        Some((pending, forwarded))
    }

    pub(crate) fn find_forwarded(
        &self,
        is_wanted: impl Fn(Ticket, &Forwarded) -> bool,
    ) -> Vec<Ticket> {
        let found = self.table.iter().filter(|(ticket, (_, stage))| {
            matches!(stage, RequestStage::Forwarded(it) if is_wanted(**ticket, it))
        });
        found.map(|(ticket, _)| *ticket).collect()
    }

    /// Picks one of `choices`, round-robin.
    pub(crate) fn alternate(&self, choices: &[NodeId]) -> Option<NodeId> {
        choices.get(self.forwards % choices.len().max(1)).copied()
    }

    /// Panics unless each request is in exactly one queue, and its stage allows the effect that it may have there. `queued` has
    /// what the replicas hold. A forwarded request is in the queue of another node.
    pub(crate) fn assert_homes(&self, mut queued: Vec<(Ticket, Effect)>) {
        let unsent = self.parked.iter().chain(&self.returned);
        queued.extend(unsent.map(|ticket| (*ticket, Effect::None)));
        queued.sort_unstable_by_key(|(ticket, _)| *ticket);

        let stages = self.table.iter().map(|(ticket, it)| (*ticket, &it.1));
        let here = stages.filter(|(_, it)| !matches!(it, RequestStage::Forwarded(_)));
        let here = Vec::from_iter(here.map(|(ticket, stage)| (ticket, stage.effect())));
        assert_eq!(queued, here, "a request is in one queue, by its stage");
    }

    /// A node has forwarded a request with this number.
    pub(crate) fn on_received(&mut self, from: NodeId, id: u64) {
        let last = self.last_received.entry(from).or_default();
        *last = id.max(*last);
    }

    /// Tells the other nodes which of their requests were the last that this one has received.
    pub(crate) fn say_goodbye(&mut self, config: &NodeConfig) -> Vec<Output> {
        // The first request of a neighbour may still be on its way.
        for node in config.layout.neighbours() {
            self.last_received.entry(node).or_default();
        }

        let process = config.process;
        let last_received = std::mem::take(&mut self.last_received).into_iter();
        last_received
            .map(|(node, last)| Output::Send(node, Message::ProcessEnds { process, last }))
            .collect()
    }
}

/// Until when this node waits for a node that has a request and is not in doubt.
///
/// That node gives up at the same deadline, and may know that the request has had no effect. So its answer gets time to arrive. That
/// does not apply to a read in another region, because a third node may be waiting for it, too.
fn answer_deadline(pending: &Pending, forwarded: &Forwarded, now: Time, context: &Context) -> Time {
    let outlook = if !context.is_reachable(forwarded.to, now) {
        Outlook::Leaderless(context.failover_delay())
    } else if forwarded.effect == Effect::Blocked {
        Outlook::Held
    } else {
        Outlook::Served
    };

    let deadline = pending.deadline(outlook);
    if pending.asks_another_region(context.config.layout.region) {
        deadline
    } else {
        deadline.after(ANSWER_GRACE)
    }
}
