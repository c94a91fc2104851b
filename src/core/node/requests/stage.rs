//! The stage of an unanswered request. It says where the request waits, how long it may, and what its client is told if it is given up.
//!
//! A client may rely on FAILED: the request has had no effect, and never will. So that answer needs a proof, and the stage is that
//! proof. A request gets a stage that allows an effect before the entry or message that could have one leaves the node. It loses
//! that stage only on evidence: another entry is committed in the place of its own, its round is dropped before it is in the log, the
//! node that had it answers that it has not begun it, or a trace rules it out. No timeout is such evidence.

use sterna_consensus::LogIndex;

use crate::node::protocol::ProcessId;
use crate::request::{Outcome, Unavailable};
use crate::{NodeId, PartitionId, Time};

use super::pending::SEND_AGAIN;

#[derive(Debug)]
pub(crate) enum RequestStage {
    /// Nobody has it. It is routed again before the step ends, or else when a leader becomes known, and at each tick.
    Unsent,
    /// Another node has it, and has a stage of its own for it.
    Forwarded(Forwarded),
    /// It waits on this node, and has had no effect.
    Queued(Reason),
    /// The leader here has carried it out, and waits until it may say so: for the commit of the log entry with this index, or else for
    /// a confirmation, the rest of a large removal, or other regions.
    Proposed(PartitionId, Option<LogIndex>),
}

/// What a queued request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    /// Room in the log, the next evaluation round, or the confirmation of a read.
    Turn,
    /// The evaluator or a reader thread, which is working on it.
    Thread,
    /// A job of the evaluator, rows from the disk, or room in a cache.
    Job,
    /// An element for a blocking command.
    Element,
    /// Changes that come from other regions, or go there.
    Regions,
    /// A reveal, which has yet to merge what it uses.
    Reveal,
    /// The election of the replica to which the leader here has handed over.
    Successor,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Forwarded {
    pub(crate) to: NodeId,
    /// The only process of that node that may accept the request, if one is named.
    pub(crate) process: Option<ProcessId>,
    pub(crate) at: Time,
    pub(crate) hop: Hop,
    pub(crate) effect: Effect,
    pub(crate) doubt: Option<Doubt>,
    /// When its outcome query is repeated. `None` unless this node is asking for a logged reply.
    pub(crate) query_again_at: Option<Time>,
}

/// What the node to which a request is forwarded does with it, if it cannot serve it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hop {
    /// It sends it back.
    Direct,
    /// It passes it on to the leader.
    Relay,
}

/// What this node knows about the effect of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// It has none, because it only reads or has not begun.
    None,
    /// It has none, because it is a blocking command that has found no element. Its client goes on waiting.
    Blocked,
    Possible,
}

/// Why the answer to a forwarded request may not come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Doubt {
    /// The other node may be paused, and answer later.
    Silent,
    /// The connection has ended, or the other node has given up.
    Gone,
}

impl RequestStage {
    pub(super) fn effect(&self) -> Effect {
        match self {
            Self::Forwarded(forwarded) => forwarded.effect,
            Self::Queued(Reason::Element) => Effect::Blocked,
            Self::Unsent | Self::Queued(_) => Effect::None,
            Self::Proposed(..) => Effect::Possible,
        }
    }

    /// The answer to a request that is given up at this stage. `unserved` is the one for a request that has found no leader.
    pub(super) fn outcome(&self, unserved: Outcome) -> Outcome {
        match (self.effect(), self) {
            (Effect::Possible, _) => Outcome::Unknown,
            (Effect::Blocked, _) => SEND_AGAIN,
            (Effect::None, Self::Queued(Reason::Job)) => {
                Outcome::Unavailable(Unavailable::Overloaded)
            }
            (Effect::None, Self::Queued(Reason::Regions | Reason::Reveal)) => Outcome::NotYet,
            (Effect::None, _) => unserved,
        }
    }
}
