//! Fencing: once a node has abandoned an attempt, it never executes after a later request of that node to the same partition.
//!
//! A request may reach the leader late and by several ways, so its node stamps it with a [`Fence`]:
//!
//! - Only the leader of the fence's *term* may begin it. What that leader has begun is committed before anything of a later term, or never.
//! - The node raises the *generation* whenever it gives an attempt up. The leader begins nothing of a lower one than it has seen.
//! - A node's next process has new generations. It takes over by naming the process that the leader knows, which no earlier one can do.
//!
//! What the leader refuses had no effect. The node sends it again with a new fence, if it still waits for it. No clock is involved.
//!
//! A leader can also tell that an [`Attempt`] has not run. In the same term, it knows the latest one that has
//! arrived. For the term before, it knows the last clock in the log. Clocks that differ only make it answer more often that it cannot tell.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_consensus::Term;

use crate::node::store::EndedTerm;
pub use crate::request::attempt::{Attempt, Fence, ProcessId};
use crate::{NodeId, PartitionId, Timestamp};

/// A leader's refusal of a fence, with the term and the process that it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fenced {
    term: Term,
    /// The process of the client's node.
    process: Option<ProcessId>,
}

/// The fences with which a node stamps the requests of its clients.
#[derive(Debug)]
pub(crate) struct OwnFences {
    first: Fence,
    current: BTreeMap<PartitionId, Fence>,
}

impl OwnFences {
    pub(crate) fn new(node: NodeId, process: ProcessId) -> Self {
        let first = Fence {
            node,
            process,
            replaces: None,
            term: 0,
            generation: 0,
        };
        let current = BTreeMap::new();
        Self { first, current }
    }

    fn of(&mut self, partition: PartitionId) -> &mut Fence {
        self.current.entry(partition).or_insert(self.first)
    }

    /// The fence for the next attempt. `term` must have had a leader: one that is elected later could begin an attempt after later ones.
    pub(crate) fn stamp(&mut self, partition: PartitionId, term: Option<Term>) -> Fence {
        let fence = self.of(partition);
        fence.term = fence.term.max(term.unwrap_or(0));
        *fence
    }

    /// Fences off an attempt that may still be in flight, because it is given up or traced.
    pub(crate) fn fence_off(&mut self, partition: PartitionId) {
        self.of(partition).generation += 1;
    }

    pub(crate) fn on_refused(&mut self, partition: PartitionId, fenced: Fenced) {
        let fence = self.of(partition);
        // The leader's term is lower if the group was bootstrapped again.
        fence.term = fenced.term;
        fence.replaces = fenced.process.filter(|known| *known != fence.process);
    }
}

/// What the leader of a partition has seen of each node in its term.
#[derive(Debug, Default)]
pub(crate) struct SeenFences {
    term: Term,
    senders: BTreeMap<NodeId, Sender>,
}

#[derive(Debug)]
struct Sender {
    process: ProcessId,
    generation: u64,
    /// The latest [`Attempt::sent`] that was admitted.
    sent: Option<Timestamp>,
    /// The same for the generations before this one.
    sent_earlier: Option<Timestamp>,
}

impl SeenFences {
    pub(crate) fn new(term: Term) -> Self {
        let senders = BTreeMap::new();
        Self { term, senders }
    }

    /// An attempt has reached the leader of this term. From now on, earlier generations are refused.
    pub(crate) fn admit(&mut self, fence: Fence, sent: Option<Timestamp>) -> Result<(), Fenced> {
        self.raise(fence);

        let is_allowed = self.allows(Some(fence));
        match self.senders.get_mut(&fence.node) {
            Some(sender) if is_allowed => {
                sender.sent = sender.sent.max(sent);
                Ok(())
            }
            sender => Err(Fenced {
                term: self.term,
                process: sender.map(|it| it.process),
            }),
        }
    }

    fn raise(&mut self, fence: Fence) {
        if fence.term != self.term {
            return;
        }

        let sender = self.senders.entry(fence.node).or_insert(Sender {
            process: fence.process,
            generation: fence.generation,
            sent: None,
            sent_earlier: None,
        });
        let is_later = if sender.process == fence.process {
            fence.generation > sender.generation
        } else {
            fence.replaces == Some(sender.process)
        };

        if is_later {
            sender.process = fence.process;
            sender.generation = fence.generation;
            sender.sent_earlier = sender.sent;
        }
    }

    /// Whether an attempt that was admitted may begin now. A later one may have overtaken it in the leader's queues.
    pub(crate) fn allows(&self, fence: Option<Fence>) -> bool {
        fence.is_none_or(|fence| {
            let sender = self.senders.get(&fence.node);
            let is_latest = sender
                .is_some_and(|it| it.process == fence.process && it.generation == fence.generation);
            fence.term == self.term && is_latest
        })
    }

    /// Fences an attempt off on the leader of this term. Returns whether it has certainly not run. `ended` is the term before that of the
    /// last applied entry.
    pub(crate) fn rule_out(&mut self, attempt: Attempt, ended: Option<EndedTerm>) -> bool {
        let Attempt { fence, sent } = attempt;
        if fence.term != self.term {
            // After a longer gap, the group may have lost its data and begun again.
            let ended = ended.filter(|it| it.term == fence.term);
            return ended.is_some_and(|it| it.clock < sent);
        }

        let is_fenced_off = self.fence_off(fence);
        let sender = self.senders.get(&fence.node);
        is_fenced_off && sender.is_some_and(|it| it.sent_earlier < Some(sent))
    }

    /// Refuses a fence of this term from now on. Returns false if it cannot, because it knows another process of that node.
    pub(crate) fn fence_off(&mut self, mut fence: Fence) -> bool {
        fence.generation = fence.generation.saturating_add(1);
        self.raise(fence);

        let sender = self.senders.get(&fence.node);
        sender.is_some_and(|it| it.process == fence.process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyspaceId;

    const PARTITION: PartitionId = PartitionId {
        keyspace: KeyspaceId(1),
        index: 0,
    };

    #[test]
    fn a_later_generation_or_term_ends_an_attempt() {
        let (mut node, mut leader) = (OwnFences::new(NodeId(1), ProcessId(7)), SeenFences::new(3));
        let first = node.stamp(PARTITION, Some(3));
        assert_eq!(leader.admit(first, None), Ok(()));
        assert!(SeenFences::new(4).admit(first, None).is_err());
        node.fence_off(PARTITION);
        assert_eq!(leader.admit(node.stamp(PARTITION, None), None), Ok(()));
        assert!(!leader.allows(Some(first)) && leader.admit(first, None).is_err());
    }

    #[test]
    fn the_next_process_takes_over_for_good() {
        let [mut old, mut new] = [9, 2].map(|id| OwnFences::new(NodeId(1), ProcessId(id)));
        let mut leader = SeenFences::new(3);
        assert_eq!(leader.admit(old.stamp(PARTITION, Some(3)), None), Ok(()));
        let fenced = leader
            .admit(new.stamp(PARTITION, Some(3)), None)
            .unwrap_err();
        new.on_refused(PARTITION, fenced);
        assert_eq!(leader.admit(new.stamp(PARTITION, None), None), Ok(()));
        old.fence_off(PARTITION);
        assert!(leader.admit(old.stamp(PARTITION, None), None).is_err());
    }
}
