//! Decides which compacted entries a replica archives: those that a member lacks, for as long as they are cheaper than a copy.

use std::collections::BTreeSet;

use sterna_consensus::{LogIndex, LogSegment, Raft, ReplicaId};

use crate::node::cluster::{Layout, node_of};
use crate::node::protocol::{LogPosition, Output};
use crate::node::replica::Replica;
use crate::node::replica::queries::QueryPurpose;
use crate::node::services::StepContext;
use crate::node::store::{Query, StoreOp};
use crate::{ArchiveOp, Duration, NodeId, SegmentId, Time};

use super::disk_order::AfterSync;

/// How often the size of a partition that changes is estimated.
const ESTIMATE_EVERY: Duration = Duration::from_secs(10);
/// A full log makes so many segments. A leader has one in memory for each follower that is behind.
const SEGMENTS_PER_LOG: u64 = 4;

/// The size of a snapshot of this replica.
#[derive(Debug, Default)]
pub(crate) struct SizeEstimate {
    bytes: Option<u64>,
    /// When the store was last asked, with the applied entry and the size of the archive at that time.
    asked_at: Time,
    basis: (LogIndex, u64),
}

impl Replica {
    pub(crate) fn archive_bytes(&self) -> u64 {
        self.archive.bytes()
    }

    /// See [`Archive::prepend`](super::archive::Archive::prepend).
    pub(crate) fn take_stored_segment(&mut self, id: SegmentId) -> bool {
        let Some(raft) = &mut self.raft else {
            return false;
        };

        let is_taken = self.archive.prepend(id, raft);
        raft.set_archive_start(self.archive.start());
        is_taken
    }

    /// Archives what a member lacks of the entries up to `end`, before they are compacted.
    pub(crate) fn archive_until(&mut self, end: LogIndex, step: &mut StepContext<'_>) {
        if step.context.archive_budget == 0 {
            return self.shrink_archive(0, step);
        }
        self.release_archive(step);

        let needed_after = self.needed_after(step, &BTreeSet::new());
        let Some(raft) = &mut self.raft else { return };
        let wanted = needed_after.max(raft.log_start().index)..end;
        let segment_bytes = step.context.config.log_bytes_of(self.partition) / SEGMENTS_PER_LOG;

        self.archive.extend(
            self.partition,
            raft,
            wanted,
            segment_bytes,
            &mut step.services.outputs,
        );
        self.shrink_archive(step.context.archive_budget, step);
    }

    /// Deletes the segments that no member needs any more.
    pub(crate) fn release_archive(&mut self, step: &mut StepContext<'_>) {
        let abandoned = std::mem::take(&mut self.log_compaction.abandoned);

        if self.archive.bytes() > 0 {
            self.trim_archive(self.needed_after(step, &abandoned), u64::MAX, step);
        }
    }

    /// Has the next tick delete the segments that only these nodes need. If they return, they get a snapshot.
    pub(crate) fn abandon_archive_for(&mut self, nodes: &BTreeSet<NodeId>) {
        self.log_compaction.abandoned.clone_from(nodes);
    }

    /// Returns whether the archive has lost the entries up to this one for good. It releases them only when no member needs them.
    ///
    /// A leader would send them to the next new member, also from segments that a crash has brought back.
    pub(crate) fn purge_archive(&mut self, index: LogIndex, step: &mut StepContext<'_>) -> bool {
        if self.archive.start().is_some_and(|start| start < index) {
            return false;
        }
        if self.archive.is_purged(index) {
            return true;
        }

        let next = AfterSync::ArchivePurged(index);
        if !self.disk.awaits(&next) {
            let purge = StoreOp::Archive(ArchiveOp::Purge(self.partition, index));
            step.services.outputs.push(Output::Store(purge));
            self.disk.sync_store(next, step.services);
        }
        false
    }

    pub(crate) fn shrink_archive(&mut self, bytes_max: u64, step: &mut StepContext<'_>) {
        self.trim_archive(0, bytes_max, step);
    }

    fn trim_archive(&mut self, needed_after: LogIndex, bytes_max: u64, step: &mut StepContext<'_>) {
        self.archive
            .trim(needed_after, bytes_max, &mut step.services.outputs);
        if let Some(raft) = &mut self.raft {
            raft.set_archive_start(self.archive.start());
        }
    }

    /// No other member needs the entries up to this one, except those on the `abandoned` nodes.
    fn needed_after(&self, step: &StepContext<'_>, abandoned: &BTreeSet<NodeId>) -> LogIndex {
        // A removed replica no longer hears how far the others are. What it kept for them would hold up purges until its deletion.
        let Some(raft) = self.raft.as_ref().filter(|_| !self.is_removed()) else {
            return LogIndex::MAX;
        };

        // A replica on a replaced disk stays a member until its successor has caught up.
        let may_return = |id: &ReplicaId| {
            let node = node_of(*id);
            node != step.layout().me && step.context.replica_on(node).is_none_or(|it| it == *id)
        };
        let needs = raft
            .membership()
            .replicas()
            .into_iter()
            .filter(may_return)
            .filter(|id| !abandoned.contains(&node_of(*id)))
            .filter_map(|id| {
                self.positions
                    .needed_after(step.clocks.time, id, raft.available_after())
            });
        needs.min().unwrap_or(LogIndex::MAX)
    }

    pub(crate) fn on_segment_read(
        &mut self,
        id: SegmentId,
        segment: Option<LogSegment>,
        step: &mut StepContext<'_>,
    ) {
        if !self.archive.on_read(id) {
            return;
        }

        match (segment, &mut self.raft) {
            (Some(segment), Some(raft)) => raft.on_segment_read(segment),
            // The store has logged why. The follower will fetch a snapshot.
            _ => self.trim_archive(id.last.index, u64::MAX, step),
        }
    }

    /// Whether another member is copying the partition, from this replica or another.
    pub(crate) fn is_being_copied(&self, now: Time) -> bool {
        self.positions.is_any_copying(now) || self.snapshot_sends.are_open()
    }

    pub(crate) fn snapshot_bytes(&self) -> Option<u64> {
        self.size.bytes
    }

    /// When the size was last estimated, if that is due again.
    pub(crate) fn size_outdated_since(&self, now: Time) -> Option<Time> {
        let applied = self.applied.state.last_applied.index;

        // The archive still grows after the last write, and only an estimate limits it.
        let has_changed = applied > 0 && (applied, self.archive.bytes()) != self.size.basis;
        let is_due = has_changed && now.since(self.size.asked_at) >= ESTIMATE_EVERY;
        is_due.then_some(self.size.asked_at)
    }

    pub(crate) fn estimate_size(&mut self, step: &mut StepContext<'_>) {
        self.size.asked_at = step.clocks.time;
        self.size.basis = (self.applied.state.last_applied.index, self.archive.bytes());
        self.queries
            .send(QueryPurpose::SnapshotBytes, Query::SnapshotBytes, step);
    }

    /// Only a fresh estimate limits the archive, because the partition may grow as fast as its log.
    pub(crate) fn on_size_estimated(&mut self, bytes: u64, step: &mut StepContext<'_>) {
        self.size.bytes = Some(bytes);

        // A second copy would leave as many entries to fetch as the first.
        if !self.is_being_copied(step.clocks.time) {
            let full_log = step.context.config.log_bytes_of(self.partition);
            self.shrink_archive(bytes.saturating_add(full_log), step);
        }
    }

    fn position(&self) -> LogPosition {
        let index = match &self.snapshot_fetch {
            Some(fetch) => fetch.applied().max(self.log_start()),
            None => self.raft.as_ref().map_or(0, Raft::commit_index),
        };
        LogPosition {
            index,
            is_copying: self.catch_up.is_copying() && index > 0,
            is_behind: self.catch_up.is_behind(),
            snapshot_bytes: self.size.bytes.filter(|_| self.snapshot_sends.are_open()),
        }
    }

    /// Whether the position has changed since the last call.
    pub(crate) fn take_position_change(&mut self) -> bool {
        let position = self.position();
        std::mem::replace(&mut self.announced, position) != position
    }

    /// The position of this replica, if that node may be a member of its group.
    pub(crate) fn position_for(&self, node: NodeId, layout: &Layout) -> Option<LogPosition> {
        let raft = self.raft.as_ref()?;
        if !layout.is_near(node) && !layout.is_strong(self.partition.keyspace) {
            return None;
        }

        // Without a log, it does not know the members that are leaving.
        let may_be_member = raft.last().index == 0
            || layout.members(self.partition).contains(&node)
            || raft
                .membership()
                .voters
                .iter()
                .any(|id| node_of(*id) == node);
        may_be_member.then(|| self.position())
    }

    pub(crate) fn await_position(&mut self, now: Time, connected: NodeId) {
        self.positions.on_connected(now, connected);
    }

    pub(crate) fn on_position(&mut self, now: Time, member: ReplicaId, position: LogPosition) {
        self.positions.record(now, member, position);
        self.snapshot_sends.on_position(node_of(member), position);
    }
}
