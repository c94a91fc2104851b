//! The whole answer of `GET /v1/status`, with the fields that [`Status`] cannot get.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::json::Status;

/// The warning of a node that runs with `--export-only`.
pub const EXPORT_ONLY: &str = "this node runs with --export-only, and accepts no writes";

/// An answer with further fields. They are not in the answer's own type, which programs may construct through `sterna-client`.
#[derive(Serialize, Deserialize)]
pub struct Identified<T> {
    /// The fields that `sterna-client` has.
    #[serde(flatten)]
    pub answer: T,
    /// `None` if the cluster has no id yet.
    pub cluster_id: Option<String>,
    /// If the node has met another cluster: its own side, and the other. Otherwise empty.
    #[serde(default)]
    pub split: Vec<SideEntry>,
}

/// The answer of `GET /v1/status`.
#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the fields of the JSON")]
pub struct FullStatus {
    /// The status, and the cluster of the node.
    #[serde(flatten)]
    pub identified: Identified<Status>,
    /// The node's partitions of strong keyspaces that wait for other regions.
    pub unavailable_strong: u64,
    /// The epoch of the node's topology and tokens.
    pub epoch: u64,
    /// The options with which each keyspace could be created again.
    pub keyspace_options: BTreeMap<String, Map<String, Value>>,
    /// Whether the cluster has keyspaces that the caller's token may not use. The answer leaves them out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hides_keyspaces: bool,
    /// The keyspaces that have grown, with the ids that they began with.
    pub first_ids: BTreeMap<String, u32>,
    /// A node without a cluster id belongs to the cluster with which it shares one of these.
    pub founders: BTreeSet<String>,
    /// Whether the node refuses writes for lack of disk space.
    pub is_disk_low: bool,
    /// Whether the node runs with `--export-only`.
    pub is_export_only: bool,
    /// For each connected node of another region, how many milliseconds ago it last answered.
    pub silent_ms: BTreeMap<String, u64>,
}

/// Nodes that have the data of the same cluster.
#[derive(Serialize, Deserialize)]
pub struct SideEntry {
    /// `None` if their cluster has no id yet.
    pub cluster_id: Option<String>,
    /// Their names.
    pub nodes: BTreeSet<String>,
}
