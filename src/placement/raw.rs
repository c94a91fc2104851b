//! The topology file as serde reads it: the names of the fields, which ones are optional, and their position in the text. Values are
//! checked in `check`.

use serde::Deserialize;
use toml::Spanned;

/// The whole file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawTopology {
    pub(super) cluster: Spanned<String>,
    pub(super) partitions: Spanned<i64>,
    pub(super) even_placement: Option<bool>,
    pub(super) encrypted_volumes: Option<bool>,
    pub(super) out_after_s: Option<Spanned<i64>>,
    pub(super) purge_every_s: Option<Spanned<i64>>,
    #[serde(default)]
    pub(super) limits: RawLimits,
    #[serde(default)]
    pub(super) region: Vec<Spanned<RawRegion>>,
    #[serde(default)]
    pub(super) keyspace: Vec<Spanned<RawKeyspace>>,
    #[serde(default)]
    pub(super) link: Vec<Spanned<RawLink>>,
    #[serde(default)]
    pub(super) cap: Vec<RawCap>,
}

/// `[limits]`.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawLimits {
    pub(super) key_bytes_max: Option<Spanned<i64>>,
    pub(super) value_bytes_max: Option<Spanned<i64>>,
    pub(super) siblings_max: Option<Spanned<i64>>,
    pub(super) parts_max: Option<Spanned<i64>>,
    pub(super) operation_window_ms: Option<Spanned<i64>>,
    pub(super) requests_max: Option<Spanned<i64>>,
    pub(super) batch_bytes_max: Option<Spanned<i64>>,
    pub(super) log_bytes_max: Option<Spanned<i64>>,
    pub(super) staged_bytes_max: Option<Spanned<i64>>,
    pub(super) reveal_wait_ms: Option<Spanned<i64>>,
    pub(super) compress_between_zones: Option<bool>,
    pub(super) changes_kept_ms: Option<Spanned<i64>>,
    pub(super) scrub_bytes_per_second: Option<Spanned<i64>>,
    pub(super) scrub_every_ms: Option<Spanned<i64>>,
    pub(super) disk_low_bytes: Option<Spanned<i64>>,
    pub(super) disk_full_bytes: Option<Spanned<i64>>,
    pub(super) copy_bytes_per_second: Option<Spanned<i64>>,
    pub(super) raft_archive_bytes_max: Option<Spanned<i64>>,
    pub(super) max_offset_ms: Option<Spanned<i64>>,
    pub(super) reconcile_every_ms: Option<Spanned<i64>>,
}

/// `[[region]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawRegion {
    pub(super) name: Spanned<String>,
    pub(super) location: Option<Spanned<Vec<f64>>>,
    #[serde(default)]
    pub(super) node: Vec<RawNode>,
}

/// `[[region.node]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawNode {
    pub(super) id: Spanned<String>,
    pub(super) zone: Spanned<String>,
    pub(super) http: Spanned<String>,
    pub(super) peer: Spanned<String>,
    pub(super) region_peer: Option<Spanned<String>>,
    pub(super) redis: Option<Spanned<String>>,
    pub(super) redis_cluster: Option<Spanned<String>>,
    pub(super) http_listen: Option<Spanned<String>>,
    pub(super) peer_listen: Option<Spanned<String>>,
    pub(super) redis_listen: Option<Spanned<String>>,
    pub(super) redis_cluster_listen: Option<Spanned<String>>,
    pub(super) weight: Option<Spanned<i64>>,
}

/// `[[keyspace]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawKeyspace {
    pub(super) name: Spanned<String>,
    pub(super) merge: Spanned<String>,
    pub(super) generation: Option<u64>,
    pub(super) first_id: Option<u32>,
    pub(super) strong: Option<Spanned<bool>>,
    pub(super) regions: Option<Spanned<Vec<Spanned<String>>>>,
    pub(super) confined: Option<Spanned<bool>>,
    pub(super) replication: Option<Spanned<i64>>,
    pub(super) consistency: Option<Spanned<String>>,
    pub(super) partitions: Option<Spanned<i64>>,
    pub(super) split_transactions: Option<Spanned<bool>>,
    pub(super) max_bytes: Option<Spanned<i64>>,
    pub(super) eviction: Option<Spanned<String>>,
    pub(super) ttl_s: Option<Spanned<i64>>,
    pub(super) conflicts_kept_s: Option<Spanned<i64>>,
    pub(super) whole_sets: Option<Spanned<bool>>,
    pub(super) priority: Option<Spanned<String>>,
    pub(super) causal: Option<Spanned<bool>>,
    pub(super) ordered_lists: Option<Spanned<bool>>,
    pub(super) refuse_after_s: Option<Spanned<i64>>,
}

/// `[[link]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawLink {
    pub(super) between: Spanned<Vec<Spanned<String>>>,
    pub(super) rtt_ms: Spanned<f64>,
    pub(super) jitter_ms: Option<Spanned<f64>>,
    pub(super) loss: Option<Spanned<f64>>,
    pub(super) reorder: Option<Spanned<f64>>,
    pub(super) bandwidth_mbit: Option<Spanned<f64>>,
}

/// `[[cap]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawCap {
    pub(super) from: Spanned<String>,
    pub(super) to: Spanned<String>,
    pub(super) mbit: Spanned<f64>,
}
