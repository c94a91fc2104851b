//! Lets nodes that ask at the same time whether they may stop take turns, if a group cannot do without both.
//!
//! This is Lamport's bakery algorithm, with testimonies as its registers. It needs no leader, so it also works in a region that is cut off.
//!
//! 1. A node shows a ticket in its testimony, and only then surveys the others.
//! 2. When another node first answers during this turn, the node raises its ticket above those that the other one has, and surveys again.
//! 3. It may stop if the groups can do without it and without all nodes that have a lower ticket. It then keeps its ticket for [`RESERVED_FOR`].
//!
//! Of two nodes, the one that shows its ticket later sees that of the other, unless the other does not answer, and so counts as down anyway.
//! If it sees the final ticket, it takes a higher one. If both see each other's tickets change, they still agree on which is lower.
//!
//! Anybody may ask, and many who ask stop nothing. So a reservation is short, each further question goes to the end of the queue, and a node
//! that the groups need in any case has no ticket while it waits.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::{Duration, NodeId, Time};

use super::Census;

/// After a yes, a node counts as stopped for so long. By then it has got its signal, and says itself that it is stopping.
pub const RESERVED_FOR: Duration = Duration::from_secs(10);

/// The tickets of a node that is asking whether it may stop, or has just been told so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StopTickets {
    /// The lowest one.
    pub first: u64,
    /// The highest one.
    pub last: u64,
    /// Whether it has just got a yes. This tells those who ask without a ticket.
    pub is_granted: bool,
}

/// What a survey means for a node that wants to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopVerdict {
    /// It is its turn. Groups with fewer than three replicas do not count, because a stop hook does not wait for them.
    Granted,
    /// A group needs it, whatever the other nodes in the queue do.
    Needed,
    /// Another node is ahead of it, or another survey must show that none is.
    Queued,
}

/// One node's part of the queue. All who ask at this node share it.
#[derive(Debug, Default)]
pub struct StopQueue {
    /// The number of the latest ticket. It never falls.
    number: u64,
    turn: Turn,
    /// The tickets that have got a yes, and when they run out.
    reserved: BTreeMap<u64, Time>,
    /// Until then, [`StopTickets::is_granted`] is set.
    announced_until: Time,
}

#[derive(Debug, Default)]
enum Turn {
    /// Nobody asks.
    #[default]
    None,
    /// The last verdict was [`StopVerdict::Needed`].
    Needed,
    /// The node shows its ticket, which is above those that these nodes had when they first answered.
    Queued(BTreeSet<NodeId>),
}

impl StopQueue {
    /// What the node's testimony must show.
    pub fn tickets(&self, now: Time) -> Option<StopTickets> {
        let reserved = self.reserved.iter().filter(|(_, until)| now < **until);
        let waiting = matches!(self.turn, Turn::Queued(_)).then_some(self.number);
        let numbers = reserved.map(|(number, _)| *number).chain(waiting);

        Some(StopTickets {
            first: numbers.clone().min()?,
            last: numbers.max()?,
            is_granted: now < self.announced_until,
        })
    }

    /// Call this before each survey begins.
    pub fn before_survey(&mut self) {
        if matches!(self.turn, Turn::None) {
            self.turn = Turn::Queued(BTreeSet::new());
        }
    }

    /// Judges a survey of the node `me` that has begun after [`Self::before_survey`].
    pub fn on_survey(&mut self, now: Time, me: NodeId, census: &Census<'_>) -> StopVerdict {
        let is_needed_without = |others| {
            let mut needs = census.needs_without(me, others);
            needs.any(|(_, group, _)| !group.is_unreplicated())
        };
        if is_needed_without(BTreeSet::new()) {
            self.turn = Turn::Needed;
            return StopVerdict::Needed;
        }

        // The others have not seen a ticket during this survey.
        let Turn::Queued(answered) = &mut self.turn else {
            self.turn = Turn::Queued(BTreeSet::new());
            return StopVerdict::Queued;
        };

        let shown = self.number;
        let mut ahead = BTreeSet::new();
        for (&node, testimony) in census.testimonies.iter().filter(|(it, _)| **it != me) {
            let is_first_answer = answered.insert(node);
            let Some(tickets) = testimony.stop_tickets else {
                continue;
            };

            if is_first_answer && (tickets.last, node) > (self.number, me) {
                self.number = tickets.last.saturating_add(1);
            }
            if (tickets.first, node) < (self.number, me) {
                ahead.insert(node);
            }
        }
        if self.number != shown || is_needed_without(ahead) {
            return StopVerdict::Queued;
        }

        self.reserve(now);
        StopVerdict::Granted
    }

    /// Gives up the place in the queue, because nobody waits for an answer any more. A reservation stays.
    pub fn leave(&mut self) {
        self.turn = Turn::None;
    }

    fn reserve(&mut self, now: Time) {
        let until = now.after(RESERVED_FOR);
        self.reserved.retain(|_, until| now < *until);

        // Those who ask without a ticket have no place in the queue. A monitor that asks all the time must not keep them waiting for good.
        if self.reserved.is_empty() {
            self.announced_until = until;
        }

        self.reserved.insert(self.number, until);
        self.turn = Turn::None;
    }
}
