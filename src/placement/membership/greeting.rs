//! What two nodes tell each other before they replicate, and what follows from it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sterna_core::{Feature, NodeId};

use super::lineage::Lineage;

/// What a node says about itself on each connection: first of all, and again whenever it changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Greeting {
    pub(super) lineage: Lineage,
    pub(super) epoch: u64,
    pub(super) cluster_version: u16,
    /// The nodes of the sender's topology.
    pub(super) nodes: BTreeSet<NodeId>,
    /// The sender runs only so that its data can be exported.
    pub(super) only_exports: bool,
    /// For a newcomer: the sender's revision, as it is stored.
    pub(super) revision: Option<String>,
    /// From a newcomer: why it cannot join.
    pub(super) obstacle: Option<String>,
}

/// What a peer is to a node. Both find the same, apart from who is the newcomer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relation {
    /// They belong to the same cluster.
    Kin,
    /// Both are newcomers, and become kin.
    BothNew,
    /// The node is a newcomer, and may join the cluster of the peer.
    PeerIsOlder,
    /// The peer is a newcomer, and may join the cluster of the node.
    PeerIsNew,
    /// Each has a cluster of its own.
    Foreign,
}

impl Greeting {
    /// What the sender of `peer` is to the sender of this greeting.
    pub(super) fn relation(&self, peer: &Self) -> Relation {
        if self.is_kin(peer) {
            return Relation::Kin;
        }

        match (self.lineage.is_newcomer(), peer.lineage.is_newcomer()) {
            (true, true) => Relation::BothNew,
            (true, false) => Relation::PeerIsOlder,
            (false, true) => Relation::PeerIsNew,
            (false, false) => Relation::Foreign,
        }
    }

    fn is_kin(&self, peer: &Self) -> bool {
        if let Some((own, other)) = self.lineage.id.zip(peer.lineage.id) {
            return own == other;
        }

        let have_met = !self.lineage.founders.is_disjoint(&peer.lineage.founders);
        have_met || self.may_have_earlier_releases() && peer.may_have_earlier_releases()
    }

    /// Whether the cluster may have nodes that have never greeted. It cannot tell these from the nodes of another cluster.
    pub(super) fn may_have_earlier_releases(&self) -> bool {
        if self.lineage.id.is_some() {
            !Feature::Greetings.is_in(self.cluster_version)
        } else {
            self.lineage.is_inherited
        }
    }
}
