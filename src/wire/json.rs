//! JSON in requests and responses.
//!
//! `Name` is the name of a region: nodes borrow it, and clients own it.
#![expect(
    missing_docs,
    reason = "docs/reference/http-api.md explains the fields"
)]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};

use crate::wait::Wait;
use crate::{Blob, StageTotals};

/// Every response that is an error.
#[derive(Serialize, Deserialize)]
pub struct ErrorBody<E = ErrorDetails> {
    pub error: E,
}

#[derive(Deserialize)]
pub struct ErrorDetails {
    pub code: String,
    pub message: String,
}

/// The results of a batch.
#[derive(Serialize, Deserialize)]
pub struct Results<T> {
    pub results: Vec<T>,
}

/// One write of a batch.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutItem {
    pub key: Blob,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delete: Option<bool>,
    /// As in `Sterna-TTL`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// As in `Sterna-Context`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// A key in a listing, with its counter or the version of its value.
#[derive(Default, Serialize, Deserialize)]
pub struct Item<Name = String> {
    pub key: Blob,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counter: Option<i128>,
    /// The last written of several concurrent values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// The number of concurrent values, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sibling_count: Option<u64>,
}

/// A write that lost to a concurrent one.
#[derive(Serialize, Deserialize)]
pub struct Conflict<Name = String> {
    pub key: Blob,
    /// `None` is a delete.
    pub value: Option<Blob>,
    pub region: Name,
    pub timestamp: String,
    pub winner_region: Name,
    pub winner_timestamp: String,
    /// When the conflict is removed from the list.
    pub expires: String,
}

#[derive(Serialize, Deserialize)]
pub struct Counter {
    /// The sum of one 64-bit number for each region.
    pub value: i128,
}

/// Whether a set has a member.
#[derive(Serialize, Deserialize)]
pub struct Membership {
    pub is_member: bool,
}

/// The number of members of a set, or of fields of a map.
#[derive(Serialize, Deserialize)]
pub struct Size {
    pub size: u64,
}

/// A field of a map. It has both a value and a counter if its name was used for both.
#[derive(Serialize, Deserialize)]
pub struct Field {
    pub field: Blob,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counter: Option<i128>,
}

/// `GET /v1/status`. It parses the answer of any release, so that a program can find out that a node is too old for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub cluster: String,
    pub region: String,
    /// The responding node.
    pub node: String,
    /// Whether the node accepts all writes.
    pub ready: bool,
    pub not_ready: Vec<String>,
    /// Conditions that need an operator's attention.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Partitions that the node stores.
    pub partitions: u64,
    /// Stored partitions that have a leader.
    pub available: u64,
    /// Partitions that the node leads.
    pub leading: u64,
    #[serde(default)]
    pub requests: usize,
    /// The active cluster version. `None` if the node runs the first release.
    pub level: Option<u16>,
    /// The highest cluster version that the node knows.
    pub level_known: Option<u16>,
    pub peers: Vec<PeerEntry>,
    pub nodes: Vec<NodeEntry>,
    pub keyspaces: Vec<KeyspaceEntry>,
    pub limits: Limits,
    /// Counters since the start, by name.
    pub counters: BTreeMap<String, u64>,
    /// Bytes sent to each other node.
    #[serde(default)]
    pub sent_bytes: BTreeMap<String, u64>,
    #[serde(default)]
    pub received_bytes: BTreeMap<String, u64>,
    /// The time that writes have spent in each stage since the start.
    #[serde(default)]
    pub stages: StageTotals,
}

impl Status {
    /// The names of the regions, in the order of their nodes.
    pub fn region_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.nodes.iter().map(|node| node.region.clone()).collect();
        names.dedup();
        names
    }
}

/// Another node, as the responding node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PeerEntry {
    pub node: String,
    #[serde(default)]
    pub region: String,
    /// Whether the peer is connected.
    pub up: bool,
    #[serde(default)]
    pub rtt_ms: f64,
    /// The highest cluster version that both nodes know.
    pub level: Option<u16>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeEntry {
    pub node: String,
    pub region: String,
    pub zone: String,
    /// `host:port` of its HTTP endpoint.
    pub http: String,
    #[serde(default)]
    pub peer: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct KeyspaceEntry {
    pub name: String,
    /// `lww`, `siblings`, `redis` or `tables`. Later releases may have more.
    pub merge: String,
    #[serde(default)]
    pub strong: bool,
    pub regions: Vec<String>,
    /// Whether its names and values must stay in `regions`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confined: bool,
    /// Replicas in each region.
    pub replication: usize,
    pub consistency: String,
    /// The number of partitions, if the keyspace sets it explicitly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u16>,
    /// The effective number of partitions.
    #[serde(default)]
    pub partition_count: u16,
    /// Which keys may be evicted as soon as they are written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicts: Option<Evicts>,
    /// A change has created it, and the answering node has never taken part in an election of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_begun_here: bool,
}

/// The new keys that a cache may evict.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Evicts {
    All,
    /// Keys that their clients give a time to live.
    Expiring,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Limits {
    pub key_bytes_max: usize,
    pub value_bytes_max: usize,
}

/// `GET /v1/regions`.
#[derive(Serialize, Deserialize)]
pub struct Regions {
    pub region: String,
    pub pairs: Vec<Replication>,
}

/// Replication from one region to another, as one node sees it. Numbers that only the other region knows are 0, so that
/// those of all nodes can be summed.
#[derive(Default, Serialize, Deserialize)]
pub struct Replication {
    pub from: String,
    pub to: String,
    /// Known to the receiving region.
    pub lag_ms: Option<u64>,
    /// Known to the sending region.
    pub backlog: u64,
    /// Repaired records, known to the receiving region.
    pub divergence: u64,
}

/// `GET /v1/regions/{region}`.
#[derive(Serialize, Deserialize)]
pub struct RegionState {
    /// Unknown to a node that leads no partition.
    pub reachable: Option<bool>,
    pub partitions: Vec<RegionPartition>,
}

#[derive(Serialize, Deserialize)]
pub struct RegionPartition {
    pub keyspace: String,
    pub partition: u16,
    /// All writes that the region acknowledged before this time are here. In RFC 3339, so that the text sorts by time.
    pub complete_until: String,
    /// Of its later writes, some are here without earlier ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub torn: bool,
}

/// `GET /v1/digests`.
#[derive(Serialize, Deserialize)]
pub struct Digests {
    pub node: String,
    pub partitions: Vec<PartitionDigest>,
}

#[derive(Serialize, Deserialize)]
pub struct PartitionDigest {
    pub keyspace: String,
    pub partition: u16,
    /// The digest of all records, in hex.
    pub root: String,
}

/// `GET /v1/leaders/{keyspace}`: for each partition, the HTTP address of its leader.
#[derive(Serialize, Deserialize)]
pub struct Leaders {
    pub leaders: Vec<Option<String>>,
    /// Whether keys go to partitions by the slots of Redis Cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_slots: bool,
}

/// `POST /v1/scrub`: the state of the scrub.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ScrubState {
    pub running: bool,
    /// Completed scrubs since the start.
    pub passes: u64,
    #[serde(default)]
    pub partitions_done: u64,
}

/// `GET /v1/tokens`. `T` maps names to tokens.
#[derive(Serialize, Deserialize)]
pub struct Tokens<T> {
    pub tokens: T,
}

/// `GET /v1/topology`. `History` is a list of changes.
#[derive(Serialize, Deserialize)]
pub struct TopologyState<History> {
    pub epoch: u64,
    /// The region that decides about changes.
    pub home: String,
    pub text: String,
    /// How many changes are not complete.
    pub unfinished: usize,
    /// The nodes that are out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub out: Vec<String>,
    /// The ids of the keyspaces that keep the placement which they had below cluster version 12.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub uneven: BTreeSet<u32>,
    /// The last fully applied topology, while the current change is incomplete.
    pub last_complete: Option<String>,
    /// For each region, how many partitions hold up the present change.
    pub unsettled: BTreeMap<String, usize>,
    /// Nodes that have not reported since the change.
    pub waiting_for: Vec<String>,
    /// What the change or the growth waits for.
    #[serde(default)]
    pub waits: Vec<Wait>,
    /// The name of the caller, as it would be in the history. `None` if access is not controlled.
    pub caller: Option<String>,
    /// Partitions led by this node whose replicas are not yet where they belong.
    pub moving: usize,
    pub history: History,
    #[serde(rename = "level")]
    pub cluster_version: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<GrowthState>,
    /// Only in the answer to a change.
    #[serde(flatten)]
    pub unconfirmed: Option<Unconfirmed>,
}

/// Who has not confirmed a stored change, and so may go on without it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Unconfirmed {
    #[serde(rename = "unconfirmed")]
    pub nodes: Vec<String>,
    /// The same nodes, by their regions.
    #[serde(rename = "unconfirmed_regions")]
    pub regions: BTreeMap<String, Vec<String>>,
}

/// A keyspace that is getting more partitions.
#[derive(Serialize, Deserialize)]
pub struct GrowthState {
    pub keyspace: String,
    pub partitions: u16,
    /// Whether its clients wait for the switch.
    pub is_closed: bool,
    /// How often it was closed for the switch.
    pub closings: u32,
    /// How much all regions have copied. `None` unless all new partitions were asked, and have answered.
    pub percent: Option<u64>,
    /// The nodes that cannot be reached. The switch waits for them.
    pub waiting_for: Vec<String>,
}

/// `POST /v1/keyspaces/{keyspace}/growth` with `dry_run`.
#[derive(Default, Serialize, Deserialize)]
pub struct GrowthPlan {
    /// The estimated size of one replica of all partitions.
    pub bytes: Option<u64>,
    /// The commands of the last hour that would have failed with `CROSSSLOT`.
    pub cross_slot_commands: BTreeSet<String>,
    /// The nodes that have not reported theirs.
    pub silent_nodes: Vec<String>,
}

/// `GET /v1/keyspaces`.
#[derive(Serialize, Deserialize)]
pub struct KeyspaceList {
    pub keyspaces: Vec<KeyspaceSettings>,
}

/// The options of a keyspace, named as in the topology file, with their defaults.
#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct KeyspaceSettings {
    pub name: String,
    pub merge: String,
    pub strong: bool,
    pub partitions: u16,
    pub regions: Vec<String>,
    pub confined: bool,
    pub replication: u16,
    pub consistency: String,
    pub split_transactions: bool,
    pub max_bytes: Option<u64>,
    pub eviction: Option<String>,
    pub whole_sets: bool,
    pub causal: bool,
    pub ordered_lists: bool,
    pub refuse_after_s: Option<u64>,
    pub ttl_s: Option<u64>,
    pub conflicts_kept_s: Option<u64>,
    /// `None` for a strong keyspace.
    pub priority: Option<String>,
    /// Whether it is the default keyspace of Redis clients.
    pub default: bool,
    /// The tokens that name it, or lead Redis clients to it.
    pub tokens: Vec<String>,
}

/// `GET /v1/dev/links`.
#[derive(Serialize, Deserialize)]
pub struct Links {
    pub links: Vec<LinkState>,
}

/// An emulated link between two regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LinkState {
    pub a: String,
    pub b: String,
    pub rtt_ms: f64,
    /// Greatest random delay of a datagram.
    pub jitter_ms: f64,
    /// Probability that a datagram is lost, 0 to 1.
    pub loss: f64,
    /// In each direction; `None` is no limit.
    pub bandwidth_mbit: Option<f64>,
    /// Whether all datagrams are lost.
    pub cut: bool,
}

/// A change of a link. `None` leaves a property as it is.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkChange {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rtt_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jitter_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<f64>,
    /// `Some(None)` removes the limit.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub bandwidth_mbit: Option<Option<f64>>,
}

/// Distinguishes `null` (no limit) from a missing field.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<f64>>, D::Error> {
    Option::<f64>::deserialize(from).map(Some)
}
