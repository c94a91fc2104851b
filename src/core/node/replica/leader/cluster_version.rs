//! Raises a partition to the current cluster version. Client writes wait for that, so that the rules of the new version apply to them.

use crate::node::cluster::METADATA;
use crate::node::context::Context;
use crate::state::Command;
use crate::{CLUSTER_VERSION, Feature, NO_CLUSTER_VERSION};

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
            neighbour.is_some_and(|neighbour| neighbour.hello.epoch >= layout.epoch)
        };
        let keyspace = self.partition.keyspace;
        let own = self.applied.state.cluster_version;
        if own >= cluster_version {
            return None;
        }

        if layout.epoch == 0
            || cluster_version == Feature::Strong.cluster_version() && layout.is_strong(keyspace)
            || layout.peers(keyspace).all(has_stored)
        {
            return Some(cluster_version);
        }

        // A new partition begins at the first version. It must not serve by those rules for as long as a node is away.
        let known = context.region_version.min(cluster_version);
        (own < known && !layout.is_strong(keyspace)).then_some(known)
    }
}
