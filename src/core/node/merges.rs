//! Merges of changes from other regions wait here before they are proposed. Otherwise the clients of a region that catches
//! up after a long network outage would wait behind everything that it has missed.

use std::collections::VecDeque;

use sterna_consensus::LogIndex;

use crate::state::Command;
use crate::{Duration, PartitionId, Time};

/// A merge that takes longer than this no longer holds up others: its partition may have lost its quorum.
const MERGING_MAX: Duration = Duration::from_millis(200);
/// When this many bytes wait, further merges are dropped. The other region sends them again.
const WAITING_BYTES_FULL: usize = 32 << 20;

/// The merges of all partitions that this node leads, in the order in which they arrived.
#[derive(Debug, Default)]
pub(super) struct Merges {
    waiting: VecDeque<(PartitionId, Command)>,
    waiting_bytes: usize,
    /// Proposed, but not applied yet.
    proposed: Vec<Proposed>,
}

/// What became of a merge that was to be proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proposal {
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
    /// Queues a [`Command::Merge`], or another command that must wait like one. Returns false if the queue is full.
    pub(super) fn push(&mut self, partition: PartitionId, merge: Command) -> bool {
        let is_accepted = self.waiting_bytes < WAITING_BYTES_FULL;
        if is_accepted {
            self.waiting_bytes += merge.size_hint();
            self.waiting.push_back((partition, merge));
        }
        is_accepted
    }

    /// The numbers of proposed and of waiting merges.
    #[cfg(test)]
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.proposed.len(), self.waiting.len())
    }

    /// Forgets the merges that were proposed and are applied now, or take too long.
    pub(super) fn forget_applied(
        &mut self,
        now: Time,
        is_applying: impl Fn(PartitionId, LogIndex) -> bool,
    ) {
        self.proposed.retain(|merge| {
            is_applying(merge.partition, merge.index) && now.since(merge.at) < MERGING_MAX
        });
    }

    /// Proposes the next merges, unless `window` bytes are being merged.
    pub(super) fn propose(
        &mut self,
        now: Time,
        window: usize,
        mut propose: impl FnMut(PartitionId, &Command) -> Proposal,
    ) {
        let mut merging: usize = self.proposed.iter().map(|merge| merge.bytes).sum();
        let mut later = Vec::new();
        while merging < window
            && let Some((partition, merge)) = self.waiting.pop_front()
        {
            let bytes = merge.size_hint();
            let proposal = propose(partition, &merge);
            if proposal == Proposal::Later {
                later.push((partition, merge));
                continue;
            }
            self.waiting_bytes -= bytes;
            if let Proposal::At(index) = proposal {
                merging += bytes;
                self.proposed.push(Proposed {
                    partition,
                    index,
                    bytes,
                    at: now,
                });
            }
        }
        for merge in later.into_iter().rev() {
            self.waiting.push_front(merge);
        }
    }
}
