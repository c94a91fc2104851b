//! Keeps a node that runs on an old copy of its disk out of its Raft groups. It has forgotten entries and votes, on which others rely.
//!
//! Each greeting tells the receiver how far its disk was, as the sender remembers it. Nodes exchange Raft messages only after a greeting,
//! so a copy learns the truth before it can vote with a node that knows it. It then falls silent, and starts again with a new disk id.
//! Its log is still a true prefix of its group's, so it joins as a learner with the data that it has.

use sterna_consensus::Body;

use crate::node::Node;
use crate::node::cluster::{DiskHistory, GroupTuning, Refutation};
use crate::node::protocol::{ClockReading, Hello, Recollection, Report};
use crate::node::replica::Replica;
use crate::{Feature, NodeId, PartitionId};

impl Node {
    /// Continues with the stored history, in which this run has [begun](DiskHistory::begin_run).
    pub fn restore_disk_history(&mut self, history: DiskHistory) {
        self.context.history = history;
    }

    /// What the node should store, about once a second. If the disk [needs a new id](DiskHistory::needs_new_id), start the node again then.
    pub fn disk_history(&self) -> &DiskHistory {
        &self.context.history
    }

    pub(super) fn is_old_copy(&self) -> bool {
        self.context.history.is_refuted(self.context.config.disk)
    }

    pub(super) fn recollection_for(&self, to: NodeId) -> Recollection {
        let context = &self.context;

        // The receiver replaces what it remembers by this position. So it gets none until this node has seen its greeting.
        let has_compared = context.neighbours.contains_key(&to);
        let position = context.history.position(context.log_end);

        let is_near = context.config.layout.is_near(to);
        let replicas = self.replicas.values();
        let in_doubt = replicas.filter(|it| is_near && it.is_numbering_in_doubt());

        Recollection {
            position: position.filter(|_| has_compared),
            of_receiver: context.history.of_neighbour(to),
            is_refuted_from_afar: context.history.is_refuted_from_afar(),
            numbering_in_doubt: in_doubt.map(Replica::partition).collect(),
        }
    }

    /// Compares this disk with what a neighbour remembers, and remembers how far the neighbour is.
    pub(super) fn compare_disks(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        hello: &Hello,
        recollection: &Recollection,
    ) {
        let context = &mut self.context;
        if let Some(position) = recollection.position {
            let nodes = &context.config.layout.nodes;
            context.history.remember(from, hello.disk, position);
            context
                .history
                .retain_neighbours(|it| nodes.contains_key(it));
        }

        let mut remembered = recollection.of_receiver.iter();
        let own = remembered.find(|(disk, _)| *disk == context.config.disk);
        if own.is_some_and(|(_, position)| context.history.lacks(*position, context.log_end)) {
            self.on_refuted(clocks, from);
        }
    }

    /// Another node has seen this disk further than it is.
    pub(crate) fn on_refuted(&mut self, clocks: ClockReading, by: NodeId) {
        if self.is_old_copy() {
            return;
        }

        let config = &self.context.config;
        self.context.history.refutation = Some(Refutation {
            disk: config.disk,
            is_from_afar: !config.layout.is_near(by),
        });
        self.services.report(Report::OldCopy(by));

        for node in Vec::from_iter(self.context.neighbours.keys().copied()) {
            self.on_disconnected(clocks, node);
        }
    }

    /// Whether this node ignores a message of an election, because it has just started, and a node that could refute its disk has not
    /// greeted it yet. Otherwise it could elect a leader with the first node that it meets. It waits for one election timeout at most.
    pub(crate) fn defers_election(&self, partition: PartitionId, message: &Body) -> bool {
        if !matches!(message, Body::RequestVote { .. } | Body::VoteGranted { .. }) {
            return false;
        }

        let context = &self.context;
        let layout = &context.config.layout;
        let factor = GroupTuning::of(layout, partition).election_factor;
        let is_starting = context.ticks < context.config.consensus.election_ticks * factor;
        let mut peers = layout.peers(partition.keyspace);

        is_starting
            && context.history.has_past()
            && Feature::DiskPositions.is_in(layout.cluster_version)
            && peers.any(|it| !context.neighbours.contains_key(&it))
    }
}
