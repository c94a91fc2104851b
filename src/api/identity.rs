//! Which cluster a node belongs to, as its answers say it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_wire::json::Status;

use super::node_handle::NodeHandle;
use crate::node::EXPORT_ONLY;
use crate::placement::membership::Side;
use crate::placement::{KeyspaceOptions, Topology};

/// An answer with further fields. They are not in the answer's own type, which programs may construct through `sterna-client`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Identified<T> {
    #[serde(flatten)]
    pub(crate) answer: T,
    pub(crate) cluster_id: Option<String>,
    /// If the node has met another cluster: its own side, and the other. Otherwise empty.
    #[serde(default)]
    pub(crate) split: Vec<SideEntry>,
}

/// The answer of `GET /v1/status`.
#[derive(Serialize, Deserialize)]
pub(crate) struct FullStatus {
    #[serde(flatten)]
    pub(crate) identified: Identified<Status>,
    /// The node's partitions of strong keyspaces that wait for other regions. Earlier releases do not send it.
    pub(crate) unavailable_strong: Option<u64>,
    /// The epoch of the node's topology and tokens. Earlier releases send neither it nor the options.
    pub(crate) epoch: Option<u64>,
    #[serde(default)]
    pub(crate) keyspace_options: BTreeMap<String, KeyspaceOptions>,
    /// The keyspaces that have grown, with the ids that they began with. Earlier releases do not send it.
    #[serde(default)]
    pub(crate) first_ids: BTreeMap<String, u32>,
    /// A node without a cluster id belongs to the cluster with which it shares one of these.
    #[serde(default)]
    pub(crate) founders: BTreeSet<String>,
    /// Whether the node refuses writes for lack of disk space. Earlier releases say so only in words.
    pub(crate) is_disk_low: Option<bool>,
    /// Whether the node runs with `--export-only`. Earlier releases say so only in words.
    pub(crate) is_export_only: Option<bool>,
}

impl FullStatus {
    pub(crate) fn first_ids_of(topology: &Topology) -> BTreeMap<String, u32> {
        let grown = topology.keyspaces.iter().filter(|it| it.has_grown());
        grown.map(|it| (it.name.clone(), it.first_id.0)).collect()
    }

    pub(crate) fn is_disk_low(&self) -> bool {
        self.is_disk_low.unwrap_or_else(|| {
            let mut reasons = self.identified.answer.not_ready.iter();
            reasons.any(|why| why.contains("`disk_low_bytes`") || why.contains("`disk_full_bytes`"))
        })
    }

    pub(crate) fn is_export_only(&self) -> bool {
        let warnings = &self.identified.answer.warnings;
        self.is_export_only
            .unwrap_or_else(|| warnings.iter().any(|it| it == EXPORT_ONLY))
    }
}

/// Nodes that have the data of the same cluster.
#[derive(Serialize, Deserialize)]
pub(crate) struct SideEntry {
    pub(crate) cluster_id: Option<String>,
    pub(crate) nodes: BTreeSet<String>,
}

impl<T> Identified<T> {
    pub(crate) fn new(node: &impl NodeHandle, answer: T) -> Self {
        let sides = node.split().into_iter().flat_map(|it| [it.own, it.other]);

        Self {
            answer,
            cluster_id: node.cluster_id().map(|id| id.to_string()),
            split: sides.map(SideEntry::from).collect(),
        }
    }
}

impl From<Side> for SideEntry {
    fn from(side: Side) -> Self {
        Self {
            cluster_id: side.id.map(|id| id.to_string()),
            nodes: side.members.into_iter().map(|it| it.node).collect(),
        }
    }
}
