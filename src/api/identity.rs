//! Which cluster a node belongs to, as its answers say it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sterna_wire::json::Status;

use super::node_handle::NodeHandle;
use crate::placement::membership::Side;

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
