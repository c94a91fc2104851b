//! What two nodes tell each other before they replicate, and what follows from it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::{CLUSTER_VERSION_MIN, NodeId};

use super::lineage::Lineage;
use super::twins::Announcement;
use crate::revision::addresses::Addresses;
use crate::revision::ancestry::Ancestry;

/// What a node says about itself on each connection: first of all, and again whenever it changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Greeting {
    pub(super) sender: NodeId,
    pub(super) lineage: Lineage,
    pub(super) epoch: u64,
    pub(super) ancestry: Ancestry,
    pub(super) cluster_version: u16,
    /// The nodes of the sender's topology.
    pub(super) nodes: BTreeSet<NodeId>,
    /// The nodes that were removed from it.
    pub(super) removed: BTreeSet<NodeId>,
    /// The sender runs only so that its data can be exported.
    pub(super) only_exports: bool,
    /// For a newcomer, or a node that may not get the sender's changes by replication: the sender's revision, as it is stored.
    pub(super) revision: Option<String>,
    /// From a newcomer: why it cannot join.
    pub(super) obstacle: Option<String>,
    /// Where the sender runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) addresses: Option<Addresses>,
    /// The nodes that have announced their addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) announced: BTreeMap<NodeId, Announcement>,
    /// The cluster has stored no topology yet, and the sender's file has other addresses for the receiver.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) expects_elsewhere: bool,
    /// While the cluster has stored no topology: a hash of the sender's file, without the addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) file_hash: Option<u64>,
    /// The sender is empty, but its roster shows that its cluster has had data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) misses_data: bool,
}

/// What a peer is to a node. Both find the same, apart from who is the newcomer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relation {
    /// They belong to the same cluster.
    Kin,
    /// They belonged to the same cluster, until one of them was removed.
    Removed,
    /// They belonged to the same cluster, until another machine took the place of one of them.
    Replaced,
    /// They belonged to the same cluster, but each has a change of the topology or of tokens that the other lacks.
    Diverged,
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
        if self.has_same_origin(peer) {
            // A forced change gives up the last changes of the regions that it removes.
            return if self.has_removed(peer) || peer.has_removed(self) {
                Relation::Removed
            } else if self.ancestry.has_diverged_from(&peer.ancestry) {
                Relation::Diverged
            } else if self.successor_of(peer).is_some() || peer.successor_of(self).is_some() {
                Relation::Replaced
            } else {
                Relation::Kin
            };
        }

        match (self.lineage.is_newcomer(), peer.lineage.is_newcomer()) {
            (true, true) => Relation::BothNew,
            (true, false) => Relation::PeerIsOlder,
            (false, true) => Relation::PeerIsNew,
            (false, false) => Relation::Foreign,
        }
    }

    /// Whether both nodes are empty, and one of them knows that their cluster was not. They must not found a new one together.
    pub(super) fn misses_data_with(&self, peer: &Self) -> bool {
        let are_empty = self.lineage.is_blank() && peer.lineage.is_blank();
        are_empty && (self.misses_data || peer.misses_data)
    }

    /// Whether the sender has removed the peer, and the peer has neither been added again nor removed the sender.
    pub(super) fn has_removed(&self, peer: &Self) -> bool {
        self.removed.contains(&peer.sender)
            && !peer.removed.contains(&self.sender)
            && self.epoch > peer.epoch.max(peer.lineage.joined_epoch)
    }

    /// Whether the sender has missed that its kin `peer` was added. It opens no lanes to that, so only a greeting can tell it.
    pub(super) fn has_missed(&self, peer: &Self) -> bool {
        self.is_behind(peer) && !self.nodes.contains(&peer.sender)
    }

    /// Whether the sender's kin `peer` should offer its revision.
    ///
    /// The sender's replica of the topology may have been replaced while it was down. It would then read an old revision there for ever.
    /// The nodes of its region cannot tell, so they always offer theirs.
    pub(super) fn needs_revision(&self, peer: &Self, is_neighbour: bool) -> bool {
        self.has_missed(peer) || is_neighbour && self.is_behind(peer)
    }

    fn is_behind(&self, peer: &Self) -> bool {
        self.epoch < peer.epoch
            && self.epoch >= self.lineage.joined_epoch
            && peer.nodes.contains(&self.sender)
    }

    fn has_same_origin(&self, peer: &Self) -> bool {
        if let Some((own, other)) = self.lineage.id.zip(peer.lineage.id) {
            return own == other;
        }

        let have_met = !self.lineage.founders.is_disjoint(&peer.lineage.founders);

        // The releases before 0.4 noted no founders, so the data directories that they have made can only be trusted.
        let are_both_inherited = [self, peer].iter().all(|it| it.lineage.is_inherited);
        let is_plausible = are_both_inherited || self.ancestry.shares_a_change(&peer.ancestry);
        have_met || is_plausible && self.may_have_old_disks() && peer.may_have_old_disks()
    }

    /// Whether the cluster may have data directories whose nodes have never greeted.
    ///
    /// With an id, that ends at the first change which has a hash in the ancestry, such as `sterna upgrade finish`. The cluster version
    /// cannot tell, because it is lifted before the nodes have met.
    fn may_have_old_disks(&self) -> bool {
        if self.lineage.id.is_some() {
            let has_joined_epoch = self.epoch >= self.lineage.joined_epoch;
            has_joined_epoch && self.ancestry.hashes.is_empty()
        } else {
            self.lineage.is_inherited
        }
    }

    /// The sender's cluster version, if this release cannot run at it.
    ///
    /// An empty node has none yet. The previous release then names the version that its file needs, which may be any. It may even take
    /// the lineage of this node before it takes the version, and could never learn that without the connection. So after the first
    /// greeting, only a change or the joining of a cluster shows that the version is real.
    pub(super) fn outdated_version(&self, is_first: bool) -> Option<u16> {
        let has_cluster = self.epoch > 0 || self.lineage.joined_version > 0;
        let has_version = has_cluster || is_first && !self.lineage.is_blank();

        let is_outdated = has_version && self.cluster_version < CLUSTER_VERSION_MIN;
        is_outdated.then_some(self.cluster_version)
    }
}
