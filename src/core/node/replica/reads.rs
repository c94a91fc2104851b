//! Linearizable reads on the leader of a partition, until the group has confirmed that it still leads (ReadIndex).

use sterna_consensus::{LogIndex, PendingRead, Raft, ReadState};

use crate::node::cluster::replica_id;
use crate::node::protocol::ReadClaim;
use crate::node::requests::{ReplyTo, Ticket};
use crate::node::services::StepContext;
use crate::state::State;
use crate::{Feature, PartitionId, Timestamp, Wall};

/// Starts a read that heartbeats confirm. `None` if the replica does not lead.
pub(super) fn confirm_by_round(
    raft: &mut Raft,
    partition: PartitionId,
    step: &StepContext<'_>,
) -> Option<PendingRead> {
    // Links between regions lose packets, so there a second follower is worth its messages.
    if step.layout().is_strong(partition.keyspace) {
        raft.read().ok()
    } else {
        raft.read_thrifty().ok()
    }
}

/// Starts a read that the forwarding node will confirm. `None` if that node cannot.
pub(super) fn confirm_by_sender(
    raft: &mut Raft,
    partition: PartitionId,
    reply_to: ReplyTo,
    step: &mut StepContext<'_>,
) -> Option<(PendingRead, ReadClaim)> {
    let ReplyTo::Node(sender, _) = reply_to else {
        return None;
    };

    // A follower in another region may refuse the leader's clock.
    let layout = step.layout();
    if !Feature::FollowerConfirmation.is_in(layout.cluster_version)
        || layout.is_strong(partition.keyspace)
    {
        return None;
    }

    let disk = step.context.neighbours.get(&sender)?.disk;
    let (read, leadership) = raft.read_for(replica_id(sender, disk))?;
    let clock = step.timestamp();
    Some((read, ReadClaim { leadership, clock }))
}

#[derive(Debug)]
pub(super) struct Read {
    pub(super) ticket: Ticket,
    pub(super) id: PendingRead,
    /// The read also waits until this log entry is applied.
    pub(super) after: LogIndex,
    /// And until the partition has closed this timestamp.
    pub(super) closed: Timestamp,
    /// Values that had expired by then are hidden.
    pub(super) started_at: Wall,
}

impl Read {
    /// Whether it can be answered from the applied state.
    pub(super) fn is_ready(&self, raft: &Raft, applied: &State) -> bool {
        let ReadState::ReadAt(needed) = raft.read_state(&self.id) else {
            return false;
        };
        needed.max(self.after) <= applied.last_applied.index
            && self.closed <= applied.closed_timestamp
    }
}
