//! Merges of changes from other regions wait here before they are proposed. Otherwise the clients of a region that catches
//! up after a long network outage would wait behind everything that it has missed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use sterna_consensus::LogIndex;

use crate::state::Command;
use crate::{Duration, KeyspaceId, PartitionId, Time};

/// A merge that takes longer than this no longer holds up others: its partition may have lost its quorum.
const MERGING_MAX: Duration = Duration::from_millis(200);
/// When this many bytes of a keyspace wait, its further merges are dropped, and the other region sends them again. Links pause long
/// before, so this has room for what they have in flight then.
const WAITING_BYTES_FULL: usize = 64 << 20;
/// The same for all keyspaces together.
const ALL_WAITING_BYTES_FULL: usize = 256 << 20;

/// The merges of all partitions that this node leads. The keyspaces take turns.
#[derive(Debug, Default)]
pub(crate) struct Merges {
    waiting: BTreeMap<KeyspaceId, Queue>,
    /// The keyspace that had the last turn.
    served: Option<KeyspaceId>,
    /// Proposed, but not applied yet.
    proposed: Vec<Proposed>,
}

/// The merges of one keyspace, in the order in which they arrived.
#[derive(Debug, Default)]
struct Queue {
    merges: VecDeque<Waiting>,
    bytes: usize,
}

/// A merge that is not proposed yet.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) partition: PartitionId,
    pub(crate) merge: Command,
    bytes: usize,
    /// Whether the [beat](super::Beat) has let it go. If it could not be proposed then, it must not wait for the next one: each beat
    /// might find an evaluation round under way.
    pub(crate) is_due: bool,
}

/// What became of a merge that was to be proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Proposal {
    /// The merge is in the log, at this index.
    At(LogIndex),
    Rejected,
    /// The partition's data must not change now.
    Later,
}

#[derive(Debug)]
struct Proposed {
    partition: PartitionId,
    index: LogIndex,
    bytes: usize,
    at: Time,
}

impl Merges {
    /// Queues a merge, or another command that must wait like one. Returns false if the queue is full, except for a step of staging.
    pub(crate) fn push(&mut self, partition: PartitionId, merge: Command) -> bool {
        let all_bytes = self.waiting_bytes();
        let queue = self.waiting.entry(partition.keyspace).or_default();
        let is_full = queue.bytes >= WAITING_BYTES_FULL || all_bytes >= ALL_WAITING_BYTES_FULL;

        // Clients and batches may be waiting for a step, so it goes before the batches.
        let place = if merge.is_step() {
            queue.merges.partition_point(|it| it.merge.is_step())
        } else if is_full {
            return false;
        } else {
            queue.merges.len()
        };

        let bytes = merge.size_hint();
        queue.bytes += bytes;

        let waiting = Waiting {
            partition,
            is_due: merge.is_step(),
            merge,
            bytes,
        };
        queue.merges.insert(place, waiting);
        true
    }

    /// No merge that waits now waits for the beat any longer.
    pub(crate) fn make_due(&mut self) {
        for waiting in self.waiting.values_mut().flat_map(|it| &mut it.merges) {
            waiting.is_due = true;
        }
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.values().map(|queue| queue.bytes).sum()
    }

    /// The keyspaces of which more than so many bytes wait.
    pub(crate) fn fuller_than(&self, bytes: usize) -> BTreeSet<KeyspaceId> {
        let full = self.waiting.iter().filter(|(_, queue)| queue.bytes > bytes);
        full.map(|(keyspace, _)| *keyspace).collect()
    }

    /// The numbers of proposed and of waiting merges.
    #[cfg(test)]
    pub(crate) fn counts(&self) -> (usize, usize) {
        let waiting = self.waiting.values().map(|queue| queue.merges.len());
        (self.proposed.len(), waiting.sum())
    }

    /// Forgets the merges that were proposed and are applied now, or take too long.
    pub(crate) fn forget_applied(
        &mut self,
        now: Time,
        is_applying: impl Fn(PartitionId, LogIndex) -> bool,
    ) {
        self.proposed.retain(|merge| {
            is_applying(merge.partition, merge.index) && now.since(merge.at) < MERGING_MAX
        });
    }

    /// Proposes the next merges, unless `window` bytes are being merged.
    pub(crate) fn propose(
        &mut self,
        now: Time,
        window: usize,
        mut propose: impl FnMut(&Waiting) -> Proposal,
    ) {
        let mut merging: usize = self.proposed.iter().map(|merge| merge.bytes).sum();
        let mut turns: Vec<_> = self.waiting.iter_mut().collect();
        turns.sort_by_key(|(keyspace, _)| Some(**keyspace) <= self.served);

        for (keyspace, queue) in turns {
            let mut next = 0;
            while merging < window
                && let Some(waiting) = queue.merges.get(next)
            {
                let (partition, bytes) = (waiting.partition, waiting.bytes);
                let proposal = propose(waiting);
                if proposal == Proposal::Later {
                    next += 1;
                    continue;
                }

                queue.merges.remove(next);
                queue.bytes -= bytes;
                if let Proposal::At(index) = proposal {
                    merging += bytes;
                    self.served = Some(*keyspace);
                    self.proposed.push(Proposed {
                        partition,
                        index,
                        bytes,
                        at: now,
                    });
                }
            }
        }
        self.waiting.retain(|_, queue| !queue.merges.is_empty());
    }
}
