//! Decides when the older entries of a Raft log leave the memory and the write-ahead log.

use std::collections::BTreeSet;

use sterna_consensus::{LogIndex, Progress, ProgressState, Raft};

use crate::node::protocol::DiskSpace;
use crate::node::services::StepContext;
use crate::{Duration, NodeId, PartitionId, Time};

/// `NodeConfig::log_bytes_max` when the disk is nearly full.
const LOG_BYTES_MAX_LOW: u64 = 1 << 20;
/// After this time without an entry, a Raft log is compacted to its end, unless a node of the region is away.
const LOG_IDLE: Duration = Duration::from_secs(30);
/// An idle log of up to this many bytes is not compacted.
const LOG_BYTES_KEPT: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(crate) struct LogCompaction {
    /// The last log entry that was applied, and when that was noticed.
    applied: LogIndex,
    applied_at: Time,
    /// A purge needs the entries up to this one gone.
    purged: LogIndex,
    /// A purge goes on without these nodes, so the next release of the archive keeps nothing for them.
    pub(super) abandoned: BTreeSet<NodeId>,
}

impl LogCompaction {
    pub(crate) fn purge_until(&mut self, index: LogIndex) {
        self.purged = index;
    }

    /// Returns the last entry to delete: the older half if the log is too long, and everything that is applied if nobody needs it.
    pub(crate) fn end(
        &mut self,
        partition: PartitionId,
        raft: &Raft,
        applied: LogIndex,
        step: &StepContext<'_>,
    ) -> Option<LogIndex> {
        let (now, context) = (step.clocks.time, step.context);
        if self.applied != applied {
            (self.applied, self.applied_at) = (applied, now);
        }
        let start = raft.log_start().index;
        if applied <= start {
            return None;
        }
        // A follower that fetches a snapshot needs the entries after it.
        let is_fetching = |progress: &Progress| progress.state == ProgressState::Snapshot;
        let is_needed = raft.followers().any(|(_, progress)| is_fetching(progress));
        let is_disk_low = context.disk_space != DiskSpace::Enough;
        let bytes_max = if is_disk_low {
            LOG_BYTES_MAX_LOW
        } else {
            context.config.log_bytes_of(partition)
        };
        let (layout, keyspace) = (&context.config.layout, partition.keyspace);
        let has_many = applied - start > context.config.log_entries_max;
        let is_long = has_many && !layout.is_strong(keyspace) || raft.log_bytes() > bytes_max;
        let is_idle = !is_needed
            && now.since(self.applied_at) >= LOG_IDLE
            && raft.log_bytes() > LOG_BYTES_KEPT;
        // For a node that is away, the entries would only move to the archive.
        let is_here = |node: NodeId| {
            let neighbour = context.neighbours.get(&node);
            neighbour.is_some_and(|neighbour| now.since(neighbour.stable_since) >= LOG_IDLE)
                && context.is_alive(node, now)
        };
        let is_awaited = |node| !is_here(node) && !layout.out.contains(&node);
        if (start + 1..=applied).contains(&self.purged) {
            Some(self.purged)
        } else if is_long {
            Some(start + (applied - start).div_ceil(2))
        } else if is_idle && (is_disk_low || !layout.peers(keyspace).any(is_awaited)) {
            Some(applied)
        } else {
            None
        }
    }
}
