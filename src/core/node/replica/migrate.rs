//! Brings a partition up to [`CLUSTER_VERSION_MIN`]. It is below that if an earlier release has left it so, and also when it is new.
//!
//! This cannot be done before the node starts. Only Raft knows which entries of the log are committed, and other replicas may have applied
//! them by the old rules. So the partition replays its log by those rules, and its leader appends a [`Raise`](crate::Command::Raise) at once.
//! Until a replica has applied that:
//!
//! - As the leader, it has no [`Replicator`](crate::replicate::Replicator). So it proposes no change, evaluates nothing, and exchanges
//!   nothing with other regions. Requests wait as they do for an election.
//! - It still answers `eventual` reads, even without a majority. A `Raise` changes no record, so they find the same ones before it.
//! - It still votes, changes its members, and sends or fetches snapshots, because the majority for the `Raise` may depend on that.

use std::collections::BTreeMap;

use sterna_consensus::{Body, Entry, Payload};

use crate::node::services::StepContext;
use crate::node::store::Applied;
use crate::{CLUSTER_VERSION_MIN, PartitionId};

use super::Replica;

/// The most bytes of log entries that a node accepts on a full disk. That is enough for what a crash leaves uncommitted, and a small part of
/// the default reserve. A node that lacks more must get space first.
const FULL_DISK_BYTES_MAX: usize = 32 << 20;

impl Applied {
    /// Whether the state is below the lowest cluster version at which a partition works.
    pub(crate) fn must_rise(&self) -> bool {
        self.state.cluster_version < CLUSTER_VERSION_MIN
    }
}

impl Replica {
    /// Whether this replica takes a Raft message although the disk is full. If so, its new entries count towards [`FULL_DISK_BYTES_MAX`].
    ///
    /// A partition must be able to rise on full disks, because an operator may need it to delete data or to lower the limit. Once it
    /// has, this replica leaves the consensus: a leader would write changes into the last free space.
    pub(crate) fn admit_on_full_disk(&self, message: &Body, step: &mut StepContext<'_>) -> bool {
        let needs_copy = self.is_uninitialized
            || self.snapshot_fetch.is_some()
            || matches!(message, Body::SnapshotNeeded { .. });
        if !self.applied.must_rise() || needs_copy {
            return false;
        }

        let (Body::AppendEntries { prev, entries, .. }, Some(raft)) = (message, &self.raft) else {
            return true;
        };

        // Raft rejects entries that would leave a gap, and those that it has already take no further space.
        let Some(known) = raft.last().index.checked_sub(prev.index) else {
            return true;
        };
        let new = (0..).zip(entries).filter(|(number, _)| *number >= known);
        let bytes = new.map(|(_, entry)| command_bytes(entry)).sum();

        take_space(&mut step.services.full_disk_bytes, self.partition, bytes)
    }
}

/// Adds to the bytes that a partition has taken of [`FULL_DISK_BYTES_MAX`], unless less than these would be left. So a backlog that is too
/// large leaves room for the other partitions. Returns whether it has added them.
fn take_space(
    taken: &mut BTreeMap<PartitionId, usize>,
    partition: PartitionId,
    bytes: usize,
) -> bool {
    let total: usize = taken.values().sum();
    let left = FULL_DISK_BYTES_MAX.saturating_sub(total + bytes);
    let own = taken.entry(partition).or_default();

    let fits = bytes == 0 || *own + bytes <= left;
    if fits {
        *own += bytes;
    }
    fits
}

fn command_bytes(entry: &Entry) -> usize {
    if let Payload::Command(command) = &entry.payload {
        command.len()
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyspaceId;

    #[test]
    fn backlogs_that_are_too_large_leave_room_for_a_small_one() {
        let [first, second, small] = [0, 1, 2].map(|index| PartitionId {
            keyspace: KeyspaceId(1),
            index,
        });

        let mut taken = BTreeMap::new();
        for partition in [first, second] {
            while take_space(&mut taken, partition, 1 << 20) {}
        }

        assert!(take_space(&mut taken, small, 1 << 20));
        assert!(taken.values().sum::<usize>() <= FULL_DISK_BYTES_MAX);
    }
}
