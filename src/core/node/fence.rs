//! Fencing: once a node has abandoned an attempt, it never executes after a later request of that node to the same partition. Since cluster
//! version 8.
//!
//! A request may reach the leader late and by several ways, so its node stamps it with a [`Fence`]:
//!
//! - Only the leader of the fence's *term* may begin it. What that leader has begun is committed before anything of a later term, or never.
//! - The node raises the *generation* whenever it gives an attempt up. The leader begins nothing of a lower one than it has seen.
//! - A node's next process has new generations. It takes over by naming the process that the leader knows, which no earlier one can do.
//!
//! What the leader refuses had no effect. The node sends it again with a new fence, if it still waits for it. No clock is involved.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_consensus::Term;

use crate::{NodeId, PartitionId};

/// A random number that a node draws at each start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ProcessId(pub u64);

/// Says who may begin an attempt, and until when.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fence {
    /// The node of the client.
    node: NodeId,
    process: ProcessId,
    /// An earlier process of that node, if the leader has named one.
    replaces: Option<ProcessId>,
    term: Term,
    generation: u64,
}

/// A leader's refusal of a fence, with the term and the process that it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fenced {
    term: Term,
    /// The process of the client's node.
    process: Option<ProcessId>,
}

/// The fences with which a node stamps the requests of its clients.
#[derive(Debug)]
pub(super) struct OwnFences {
    first: Fence,
    current: BTreeMap<PartitionId, Fence>,
}

impl OwnFences {
    pub(super) fn new(node: NodeId, process: ProcessId) -> Self {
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
    pub(super) fn stamp(&mut self, partition: PartitionId, term: Option<Term>) -> Fence {
        let fence = self.of(partition);
        fence.term = fence.term.max(term.unwrap_or(0));
        *fence
    }

    /// Fences off an attempt that may still be in flight, but that nobody waits for.
    pub(super) fn give_up(&mut self, partition: PartitionId) {
        self.of(partition).generation += 1;
    }

    pub(super) fn on_refused(&mut self, partition: PartitionId, fenced: Fenced) {
        let fence = self.of(partition);
        // The leader's term is lower if the group was bootstrapped again.
        fence.term = fenced.term;
        fence.replaces = fenced.process.filter(|known| *known != fence.process);
    }
}

/// What the leader of a partition has seen of each node in its term.
#[derive(Debug, Default)]
pub(super) struct SeenFences {
    term: Term,
    latest: BTreeMap<NodeId, (ProcessId, u64)>,
}

impl SeenFences {
    /// An attempt has reached the leader of this term. From now on, earlier generations are refused.
    pub(super) fn admit(&mut self, fence: Fence, term: Term) -> Result<(), Fenced> {
        if std::mem::replace(&mut self.term, term) != term {
            self.latest.clear();
        }
        if fence.term == term {
            let own = (fence.process, fence.generation);
            let latest = self.latest.entry(fence.node).or_insert(own);
            if latest.0 == fence.process || Some(latest.0) == fence.replaces {
                *latest = if latest.0 == fence.process {
                    own.max(*latest)
                } else {
                    own
                };
            }
        }
        if self.allows(Some(fence), term) {
            return Ok(());
        }
        let process = self.latest.get(&fence.node).map(|(process, _)| *process);
        Err(Fenced { term, process })
    }

    /// Whether an attempt that was admitted may begin now. A later one may have overtaken it in the leader's queues.
    pub(super) fn allows(&self, fence: Option<Fence>, term: Term) -> bool {
        fence.is_none_or(|fence| {
            let is_latest =
                self.latest.get(&fence.node) == Some(&(fence.process, fence.generation));
            fence.term == term && is_latest
        })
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
        let (mut node, mut leader) = (
            OwnFences::new(NodeId(1), ProcessId(7)),
            SeenFences::default(),
        );
        let first = node.stamp(PARTITION, Some(3));
        assert_eq!(leader.admit(first, 3), Ok(()));
        assert!(!leader.allows(Some(first), 4));
        node.give_up(PARTITION);
        assert_eq!(leader.admit(node.stamp(PARTITION, None), 3), Ok(()));
        assert!(!leader.allows(Some(first), 3) && leader.admit(first, 3).is_err());
    }

    #[test]
    fn the_next_process_takes_over_for_good() {
        let [mut old, mut new] = [9, 2].map(|id| OwnFences::new(NodeId(1), ProcessId(id)));
        let mut leader = SeenFences::default();
        assert_eq!(leader.admit(old.stamp(PARTITION, Some(3)), 3), Ok(()));
        let fenced = leader.admit(new.stamp(PARTITION, Some(3)), 3).unwrap_err();
        new.on_refused(PARTITION, fenced);
        assert_eq!(leader.admit(new.stamp(PARTITION, None), 3), Ok(()));
        old.give_up(PARTITION);
        assert!(leader.admit(old.stamp(PARTITION, None), 3).is_err());
    }
}
