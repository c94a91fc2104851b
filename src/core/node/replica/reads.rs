//! Linearizable reads on the leader of a partition, until the group has confirmed that it still leads (ReadIndex).

use sterna_consensus::{LogIndex, PendingRead, Raft, ReadState};

use crate::node::cluster::replica_id;
use crate::node::protocol::ReadClaim;
use crate::node::requests::{Pending, ReplyTo};
use crate::node::services::StepContext;
use crate::state::State;
use crate::{Feature, PartitionId, Time, Timestamp, Wall};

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
    pending: &Pending,
    step: &mut StepContext<'_>,
) -> Option<(PendingRead, ReadClaim)> {
    let ReplyTo::Node(sender, _) = pending.reply_to else {
        return None;
    };

    // A follower in another region may refuse the leader's clock.
    let layout = step.layout();
    if !Feature::FollowerConfirmation.is_in(layout.cluster_version)
        || layout.is_strong(pending.request.keyspace)
    {
        return None;
    }

    let disk = step.context.neighbours.get(&sender)?.disk;
    let (read, leadership) = raft.read_for(replica_id(sender, disk))?;
    let clock = step.timestamp();
    Some((read, ReadClaim { leadership, clock }))
}

#[derive(Debug)]
struct Read {
    id: PendingRead,
    /// The read also waits until this log entry is applied.
    after: LogIndex,
    /// Values that had expired by then are hidden.
    started_at: Wall,
    pending: Pending,
}

#[derive(Debug, Default)]
pub(super) struct Reads(Vec<Read>);

impl Reads {
    pub(super) fn push(
        &mut self,
        id: PendingRead,
        after: LogIndex,
        started_at: Wall,
        pending: Pending,
    ) {
        self.0.push(Read {
            id,
            after,
            started_at,
            pending,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The greatest closed timestamp that any read waits for.
    pub(super) fn wanted_timestamp(&self) -> Timestamp {
        let wanted = self
            .0
            .iter()
            .map(|read| read.pending.min_closed_timestamp());
        wanted.max().unwrap_or_default()
    }

    /// Takes the reads that can be answered from the applied state, with their start time.
    pub(super) fn take_confirmed(&mut self, raft: &Raft, applied: &State) -> Vec<(Wall, Pending)> {
        let is_ready = |read: &mut Read| {
            let index = applied.last_applied.index;
            let is_confirmed = matches!(raft.read_state(&read.id), ReadState::ReadAt(needed) if needed.max(read.after) <= index);
            is_confirmed && read.pending.min_closed_timestamp() <= applied.closed_timestamp
        };
        let ready = self.0.extract_if(.., is_ready);
        ready.map(|read| (read.started_at, read.pending)).collect()
    }

    /// Takes back all reads.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Pending> {
        std::mem::take(&mut self.0)
            .into_iter()
            .map(|read| read.pending)
    }

    /// Takes back the reads whose deadline has passed.
    pub(super) fn expire(&mut self, now: Time) -> Vec<Pending> {
        let late = self.0.extract_if(.., |read| read.pending.deadline <= now);
        late.map(|read| read.pending).collect()
    }
}
