//! Where the data of a node comes from: all that it stores about its cluster.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use sterna_core::node::METADATA;
use sterna_core::{KeyspaceId, NodeId};

/// Tells clusters apart, also if they have the same name and the same certificates. It is random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Where the data of a node comes from. It is stored and sent as JSON, so that later releases can add fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lineage {
    /// The id of the cluster. Once it is set, it never changes.
    pub id: Option<ClusterId>,
    /// A random number for each data directory that took part before there was an id.
    pub founders: BTreeSet<u64>,
    /// The keyspaces in which these may have accepted writes. [`METADATA`] stands for changes of the topology and of tokens.
    pub(super) written: BTreeSet<KeyspaceId>,
    /// A release before 0.4 has taken part, so `founders` and `written` are incomplete.
    pub is_inherited: bool,
    /// The nodes of each topology whose nodes have all met. If there are any, the Raft groups that span regions may exist.
    pub(super) met: BTreeSet<NodeId>,
    /// The epoch of the cluster when this node joined it. Until it has that topology, it serves no clients.
    pub(super) joined_epoch: u64,
    /// The cluster version then. The node's own revision has it only later.
    pub(super) joined_version: u16,
    /// This node has joined, and a region that it has not heard since may have a later topology than its own region.
    pub(super) may_lack_changes: bool,
}

impl Lineage {
    /// For an empty data directory. `random` names it.
    pub fn empty(random: u64) -> Self {
        Self {
            id: None,
            founders: BTreeSet::from([random]),
            written: BTreeSet::new(),
            is_inherited: false,
            met: BTreeSet::new(),
            joined_epoch: 0,
            joined_version: 0,
            may_lack_changes: false,
        }
    }

    /// For a data directory of a release before 0.4.
    pub fn inherited(random: u64) -> Self {
        Self {
            is_inherited: true,
            ..Self::empty(random)
        }
    }

    /// The epoch of the cluster when this node joined it.
    pub fn joined_epoch(&self) -> u64 {
        self.joined_epoch
    }

    /// An operator has decided to go on without the topology that the cluster had when this node joined it.
    pub fn forget_joined_epoch(&mut self) {
        self.joined_epoch = 0;
    }

    /// Whether the node may still turn out to belong to a cluster that it has not met: it has only its file, and perhaps writes.
    pub(super) fn is_newcomer(&self) -> bool {
        !self.is_established() && !self.written.contains(&METADATA)
    }

    /// Whether the cluster has an id, or is older than ids.
    pub(super) fn is_established(&self) -> bool {
        self.id.is_some() || self.is_inherited
    }

    /// Whether nothing has been written yet.
    pub(super) fn is_blank(&self) -> bool {
        !self.is_established() && self.written.is_empty()
    }

    /// Whether a write to this keyspace adds nothing to the lineage.
    pub(super) fn covers(&self, keyspace: KeyspaceId) -> bool {
        self.is_established() || self.written.contains(&keyspace)
    }

    /// Adds what a node of the same side knows. The id ends that: a later node must not pass for a founder.
    pub(super) fn merge(&mut self, other: &Self) {
        self.is_inherited |= other.is_inherited;
        if self.id.is_some() {
            return;
        }

        self.id = other.id;
        self.founders.extend(&other.founders);
        self.written.extend(&other.written);
    }

    /// The lineage of a newcomer that joins this one. Its own founders are forgotten, so that each of them is judged by its own writes.
    pub(super) fn for_newcomer(&self, epoch: u64, cluster_version: u16) -> Self {
        Self {
            joined_epoch: epoch,
            joined_version: cluster_version,
            may_lack_changes: true,
            ..self.clone()
        }
    }
}
