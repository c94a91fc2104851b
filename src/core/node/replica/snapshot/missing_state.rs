//! A replica that has its Raft log, but not the state that the log builds on. Its node has set a damaged database aside.
//!
//! The log and the vote are all that Raft needs, and the group may need this replica: if another member is away or has a new disk,
//! there is no majority without it, and its log may have the only copy of a committed entry. So it goes on voting and appending, and
//! copies only the state.
//!
//! It also wins an election if its log is the longest. Then it serves nothing, and the rest of the node does not count it as a leader.
//! It sends its log to a voter that has a state, and hands over to that one.
//!
//! Nothing on the disk marks such a replica. The row that names the last applied entry comes last in a snapshot, so after a restart
//! it is again a replica whose log begins after its state.

use sterna_consensus::{HardState, LogIndex, Persist, ReplicaId};

use crate::node::cluster::node_of;
use crate::node::context::Context;
use crate::node::protocol::Report;
use crate::node::replica::Replica;
use crate::node::replica::group::leaving::Leaving;
use crate::node::services::StepContext;
use crate::{NodeId, Time};

use super::fetch::SnapshotFetch;

/// A replica cannot compact its log while it applies nothing. So it lets the log grow to this multiple of the usual limit.
const LOG_GROWTH_MAX: u64 = 2;
/// No state counts as lost in the first ticks after a start. A member that has just ended a copy reports it until it has heard a leader.
const LOST_AFTER_TICKS: u64 = 50;

impl Replica {
    /// Whether this replica has compacted entries, and is still copying a state that contains them.
    pub(crate) fn lacks_state(&self) -> bool {
        self.snapshot_fetch.is_some() && self.log_start() > 0
    }

    /// The last entry that was compacted.
    pub(in crate::node::replica) fn log_start(&self) -> LogIndex {
        self.raft.as_ref().map_or(0, |raft| raft.log_start().index)
    }

    /// Prepares the copy, if the replica was opened without a state. One that still has its first entry simply applies its log again.
    pub(in crate::node::replica) fn await_missing_state(&mut self, me: NodeId) {
        if self.applied.state.last_applied.index < self.log_start() {
            self.snapshot_fetch = Some(SnapshotFetch::new(me));
            self.catch_up.on_copy_begun();
        }
    }

    /// Begins the copy. The store may have half of an earlier one, or a state that is too old for the log because an operator has moved
    /// an old store back. That is deleted only now that another member is known to have a better one.
    pub(super) fn copy_missing_state(&mut self, source: NodeId, step: &mut StepContext<'_>) {
        self.snapshot_fetch = Some(SnapshotFetch::new(source));
        self.clear(None, step);
    }

    /// A member that can send the missing state, if possible the leader.
    pub(in crate::node::replica) fn state_source(
        &self,
        now: Time,
        context: &Context,
    ) -> Option<NodeId> {
        let raft = self.raft.as_ref()?;
        let members = raft.membership().replicas();

        let mut candidates = raft.leader().into_iter().chain(members);
        let source = candidates.find(|id| self.has_usable_state(*id, now, context))?;
        Some(node_of(source))
    }

    /// Whether another member is up, and has a state from which this replica's log goes on.
    fn has_usable_state(&self, member: ReplicaId, now: Time, context: &Context) -> bool {
        let node = node_of(member);
        let is_up = context.is_alive(node, now) && context.replica_on(node) == Some(member);

        let position = self.positions.of(member);
        let is_recent = position.is_some_and(|it| !it.is_copying && it.index >= self.log_start());

        is_up && is_recent && !self.is_empty_on(node, context)
    }

    /// Whether all other members are up, and each is empty or lacks its state, too.
    pub(in crate::node::replica) fn is_state_lost(&self, now: Time, context: &Context) -> bool {
        let layout = &context.config.layout;
        let has_no_state = |node: &NodeId| {
            let position = context
                .replica_on(*node)
                .and_then(|it| self.positions.of(it));
            let is_copying = position.is_some_and(|it| it.is_copying);
            context.is_alive(*node, now) && (is_copying || self.is_empty_on(*node, context))
        };
        let members = layout.members(self.partition).iter();
        let mut others = members.filter(|node| **node != layout.me);

        self.lacks_state()
            && context.ticks >= LOST_AFTER_TICKS
            && layout.is_own(self.partition)
            && others.all(has_no_state)
            && self.state_source(now, context).is_none()
    }

    fn is_empty_on(&self, node: NodeId, context: &Context) -> bool {
        let neighbour = context.neighbours.get(&node);
        neighbour.is_some_and(|it| it.hello.uninitialized.contains(&self.partition))
    }

    /// If no member has a state, and the operator has decided to start empty, deletes this replica with its term and its vote. The node
    /// then makes a new one. When all members have done so, they bootstrap a new group. Other partitions are not touched.
    pub(crate) fn delete_if_state_is_lost(&mut self, step: &mut StepContext<'_>) {
        let is_given_up =
            step.context.config.starts_empty && self.is_state_lost(step.clocks.time, step.context);
        if !is_given_up || self.disk.is_clearing() {
            return;
        }
        let Some(mut raft) = self.raft.take() else {
            return;
        };

        let deletion = Persist {
            hard_state: Some(HardState::default()),
            ..raft.forget_log()
        };
        self.leaving = Leaving::Deleting;
        step.report(Report::Emptied(self.partition));
        self.clear(Some(deletion), step);
    }

    /// If this replica has won an election without a state, hands over to a voter that has one.
    pub(in crate::node::replica) fn hand_over_without_state(
        &mut self,
        now: Time,
        context: &Context,
    ) {
        let Some(raft) = self.raft.as_ref().filter(|_| self.lacks_state()) else {
            return;
        };
        if !raft.is_leader() || raft.is_transferring() {
            return;
        }

        let voters = raft.membership().voters.iter().copied();
        let fit = voters.filter(|id| {
            self.has_usable_state(*id, now, context) && self.has_caught_up(*id, context)
        });

        // The last leader may have handed over because its disk is full. But even that one is better than none.
        let may_lead = |id: &ReplicaId| {
            let neighbour = context.neighbours.get(&node_of(*id));
            neighbour.is_some_and(|it| it.hello.may_lead)
        };
        let successor = fit.max_by_key(may_lead);

        if let (Some(raft), Some(_)) = (&mut self.raft, successor) {
            // If this fails, the next tick tries again.
            _ = raft.transfer_leadership(successor);
        }
    }

    /// Whether new entries must wait for the end of the copy, because the log would otherwise fill the memory. They are not written,
    /// so the leader stops sending, and treats this replica like any other that is behind.
    ///
    /// The copy itself must not depend on such a write. So nothing waits while a leader must be elected, while the source has yet to
    /// commit enough, or once the last chunk has arrived.
    pub(in crate::node::replica) fn is_log_full(&self, now: Time, context: &Context) -> bool {
        let (Some(raft), Some(fetch)) = (&self.raft, &self.snapshot_fetch) else {
            return false;
        };
        let bytes_max = LOG_GROWTH_MAX * context.config.log_bytes_of(self.partition);

        self.lacks_state()
            && raft.log_bytes() > bytes_max
            && self.leader().is_some()
            && !fetch.is_complete()
            && self.state_source(now, context).is_some()
    }

    /// Writes the last chunk once the log on disk has the entry at which the snapshot was taken.
    ///
    /// In the other order, a crash would leave a state that is ahead of its log, or that belongs to other entries. In this order, it
    /// leaves a replica without a state, which copies it again.
    pub(in crate::node::replica) fn complete_state(&mut self, step: &mut StepContext<'_>) {
        let (Some(raft), Some(fetch)) = (&mut self.raft, &mut self.snapshot_fetch) else {
            return;
        };
        let Some(end) = fetch.held_end() else { return };

        // This does nothing if the log has committed that entry. A leader has it, and commits it with its first own entry.
        let position = end.position;
        let has_skipped_entries = raft.install_snapshot(end.clone(), position.term);

        let is_on_disk = raft.commit_index().min(raft.durable_index()) >= position.index;
        if is_on_disk && let Some((items, end)) = fetch.take_held_chunk() {
            self.write_chunk(items, Some(end), step);
        }

        // The archive no longer ends where the log begins.
        if has_skipped_entries {
            self.shrink_archive(0, step);
        }
    }
}
