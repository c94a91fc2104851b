//! Raises a partition to the current cluster version. Client writes wait for that, so that the rules of the new version apply to them.

use crate::node::cluster::METADATA;
use crate::node::context::Context;
use crate::state::Command;
use crate::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, NO_CLUSTER_VERSION};

use super::Leading;

impl Leading<'_> {
    /// Proposes the current cluster version, if the partition may rise to it.
    pub(super) fn raise_version(&mut self, context: &Context) {
        // A proposal is lost only with the leadership.
        let proposal = self.due_version(context);
        if let Some(cluster_version) = proposal
            && self.leader.proposed_version != proposal
            && self.propose(&Command::Raise { cluster_version }).is_some()
        {
            self.leader.proposed_version = proposal;
        }
    }

    /// Whether writes must wait, because the cluster version is not known yet, or the partition is about to rise to it.
    pub(super) fn awaits_version(&self, context: &Context) -> bool {
        self.partition.keyspace != METADATA
            && (context.config.layout.cluster_version == NO_CLUSTER_VERSION
                || self.due_version(context).is_some())
    }

    /// The cluster version to which the partition may rise now. Every node knows the lowest one, so that waits for nobody.
    fn due_version(&self, context: &Context) -> Option<u16> {
        let own = self.applied.state.cluster_version;
        if own >= CLUSTER_VERSION {
            return None;
        }

        let due = self.stored_version(context).max(CLUSTER_VERSION_MIN);
        (own < due).then_some(due)
    }

    /// A cluster version that all nodes have stored which may get a replica of the partition.
    ///
    /// The previous release could start on any other node, and meet a command that it does not know. Before the first change of the
    /// layout, there was no upgrade.
    fn stored_version(&self, context: &Context) -> u16 {
        let (layout, keyspace) = (&context.config.layout, self.partition.keyspace);
        let cluster_version = layout.cluster_version.min(CLUSTER_VERSION);
        let has_stored = |node| {
            let neighbour = context.neighbours.get(&node);
            neighbour.is_some_and(|neighbour| neighbour.hello.epoch >= layout.epoch)
        };

        if layout.epoch == 0 || layout.peers(keyspace).all(has_stored) {
            cluster_version
        } else if layout.is_strong(keyspace) {
            CLUSTER_VERSION_MIN
        } else {
            // A new partition need not keep the previous rules for as long as a node is away.
            context.region_version.min(cluster_version)
        }
    }
}
