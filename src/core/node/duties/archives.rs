//! The node's part in the archives of its Raft logs: it exchanges the positions of the replicas, and keeps all archives within a budget.

use crate::node::Node;
use crate::node::protocol::{ClockReading, LogPosition, Message, Output};
use crate::node::replica::Replica;
use crate::node::services::StepContext;
use crate::node::store::StoreOp;
use crate::node::timing::HELLO_TICKS;
use crate::{ArchiveOp, NodeId, PartitionId, SegmentId, Time};

/// Positions that have not changed are repeated after so many ticks, because a message may be lost.
const REPEAT_TICKS: u64 = 100;

impl Node {
    /// Gives the replicas their segments, and deletes those that belong to no log.
    pub(crate) fn open_archives(&mut self, clocks: ClockReading, segments: &[SegmentId]) {
        for &id in segments.iter().rev() {
            let is_taken = self.with_replica(id.partition, clocks, |replica, _| {
                replica.take_stored_segment(id)
            });

            if is_taken != Some(true) {
                let delete = StoreOp::Archive(ArchiveOp::Delete(id));
                self.services.outputs.push(Output::Store(delete));
            }
        }
    }

    pub(crate) fn limit_archives(&mut self, clocks: ClockReading) {
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);

        // Only one in a tick, because clients wait for the same reader threads.
        let stalest = self
            .replicas
            .values_mut()
            .filter_map(|replica| Some((replica.size_outdated_since(clocks.time)?, replica)))
            .min_by_key(|(since, _)| *since);
        if let Some((_, replica)) = stalest {
            replica.estimate_size(step);
        }

        let mut bytes: u64 = self.replicas.values().map(Replica::archive_bytes).sum();
        while bytes > self.context.archive_budget {
            // An absent member can still get a copy later, but a copy cannot end without its entries.
            let first_to_go = self
                .replicas
                .values_mut()
                .filter(|replica| replica.archive_bytes() > 0)
                .max_by_key(|replica| {
                    (
                        !replica.is_being_copied(clocks.time),
                        replica.archive_bytes(),
                    )
                });
            let Some(replica) = first_to_go else { break };

            let before = replica.archive_bytes();
            let excess = bytes - self.context.archive_budget;
            replica.shrink_archive(before.saturating_sub(excess), step);
            bytes -= before - replica.archive_bytes();
        }
    }

    pub(crate) fn send_changed_positions(&mut self) {
        let is_repeated = self.context.ticks % REPEAT_TICKS < HELLO_TICKS;

        let mut due = Vec::new();
        for (partition, replica) in &mut self.replicas {
            if replica.take_position_change() || is_repeated {
                due.push(*partition);
            }
        }

        for to in self.context.neighbours.keys() {
            self.services.outputs.extend(self.positions_for(*to, &due));
        }
    }

    pub(super) fn send_all_positions(&mut self, to: NodeId) {
        let all = Vec::from_iter(self.replicas.keys().copied());
        self.services.outputs.extend(self.positions_for(to, &all));
    }

    fn positions_for(&self, to: NodeId, partitions: &[PartitionId]) -> Option<Output> {
        let layout = &self.context.config.layout;
        let positions: Vec<_> = partitions
            .iter()
            .filter_map(|it| Some((*it, self.replicas.get(it)?.position_for(to, layout)?)))
            .collect();

        (!positions.is_empty()).then_some(Output::Send(to, Message::LogPositions(positions)))
    }

    pub(crate) fn on_positions(
        &mut self,
        now: Time,
        from: NodeId,
        positions: Vec<(PartitionId, LogPosition)>,
    ) {
        let Some(sender) = self.context.replica_on(from) else {
            return;
        };

        // All partitions of a node share its writer, so it should lead none while it works off a backlog. A strong partition
        // may only wait for its link.
        let layout = &self.context.config.layout;
        let mut regional = positions
            .iter()
            .filter(|(it, _)| !layout.is_strong(it.keyspace));
        if regional.any(|(_, position)| position.is_behind)
            && let Some(neighbour) = self.context.neighbours.get_mut(&from)
        {
            neighbour.stable_since = now;
        }

        for (partition, position) in positions {
            if let Some(replica) = self.replicas.get_mut(&partition) {
                replica.on_position(now, sender, position);
            }
        }
    }
}
