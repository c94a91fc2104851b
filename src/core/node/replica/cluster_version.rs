//! Raises a partition to the current cluster version. Client writes wait for that, so that the rules of the new version apply to them.

use crate::node::context::Context;
use crate::node::layout::METADATA;
use crate::state::Command;
use crate::{CLUSTER_VERSION, Feature, NO_CLUSTER_VERSION};

use super::Replica;

impl Replica {
    /// Proposes the current cluster version, if this replica leads and the partition may rise to it.
    pub(super) fn raise_version(&mut self, context: &Context) {
        let (Some(raft), Some(cluster_version)) = (self.leading_raft(), self.due_version(context))
        else {
            return;
        };
        // A proposal is lost only with the leadership.
        let proposal = Some((cluster_version, raft.term()));
        if self.proposed_version != proposal
            && self.propose(&Command::Raise { cluster_version }).is_some()
        {
            self.proposed_version = proposal;
        }
    }

    /// Whether writes must wait, because the cluster version is not known yet, or the partition is about to rise to it.
    pub(super) fn awaits_version(&self, context: &Context) -> bool {
        self.partition.keyspace != METADATA
            && (context.config.layout.cluster_version == NO_CLUSTER_VERSION
                || self.due_version(context).is_some())
    }

    /// The cluster version to which the partition may rise now.
    ///
    /// After an upgrade, all nodes of the region must first have stored the cluster version, so that no older release can start there and
    /// meet a command that it does not know. Before the first change of the layout, there was no upgrade. And no
    /// release without strong keyspaces can have a replica of one.
    fn due_version(&self, context: &Context) -> Option<u16> {
        let layout = &context.config.layout;
        let cluster_version = layout.cluster_version.min(CLUSTER_VERSION);
        let has_stored = |node| {
            let neighbour = context.neighbours.get(&node);
            neighbour.is_some_and(|neighbour| neighbour.epoch >= layout.epoch)
        };
        let keyspace = self.partition.keyspace;
        let is_due = self.applied.state.cluster_version < cluster_version
            && (layout.epoch == 0
                || cluster_version == Feature::Strong.cluster_version()
                    && layout.is_strong(keyspace)
                || layout.peers(keyspace).all(has_stored));
        is_due.then_some(cluster_version)
    }
}
