//! The topology file as serde reads it: the names of the fields, which ones are optional, and their position in the text. Values are
//! checked in `check`.

use serde::Deserialize;
use toml::Spanned;

/// The whole file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(crate) struct RawTopology {
    pub(crate) cluster: Spanned<String>,
    pub(crate) partitions: Spanned<i64>,
    pub(crate) even_placement: Option<bool>,
    pub(crate) encrypted_volumes: Option<bool>,
    pub(crate) out_after_s: Option<Spanned<i64>>,
    pub(crate) purge_every_s: Option<Spanned<i64>>,
    #[serde(default)]
    pub(crate) limits: RawLimits,
    #[serde(default)]
    pub(crate) region: Vec<Spanned<RawRegion>>,
    #[serde(default)]
    pub(crate) keyspace: Vec<Spanned<RawKeyspace>>,
    #[serde(default)]
    pub(crate) link: Vec<Spanned<RawLink>>,
    #[serde(default)]
    pub(crate) cap: Vec<RawCap>,
}

/// `[limits]`.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(crate) struct RawLimits {
    pub(crate) key_bytes_max: Option<Spanned<i64>>,
    pub(crate) value_bytes_max: Option<Spanned<i64>>,
    pub(crate) siblings_max: Option<Spanned<i64>>,
    pub(crate) parts_max: Option<Spanned<i64>>,
    pub(crate) operation_window_ms: Option<Spanned<i64>>,
    pub(crate) requests_max: Option<Spanned<i64>>,
    pub(crate) batch_bytes_max: Option<Spanned<i64>>,
    pub(crate) log_bytes_max: Option<Spanned<i64>>,
    pub(crate) staged_bytes_max: Option<Spanned<i64>>,
    pub(crate) reveal_wait_ms: Option<Spanned<i64>>,
    pub(crate) compress_between_zones: Option<bool>,
    pub(crate) changes_kept_ms: Option<Spanned<i64>>,
    pub(crate) scrub_bytes_per_second: Option<Spanned<i64>>,
    pub(crate) scrub_every_ms: Option<Spanned<i64>>,
    pub(crate) disk_low_bytes: Option<Spanned<i64>>,
    pub(crate) disk_full_bytes: Option<Spanned<i64>>,
    pub(crate) copy_bytes_per_second: Option<Spanned<i64>>,
    pub(crate) raft_archive_bytes_max: Option<Spanned<i64>>,
    pub(crate) max_offset_ms: Option<Spanned<i64>>,
    pub(crate) reconcile_every_ms: Option<Spanned<i64>>,
}

/// `[[region]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(crate) struct RawRegion {
    pub(crate) name: Spanned<String>,
    pub(crate) location: Option<Spanned<Vec<f64>>>,
    #[serde(default)]
    pub(crate) node: Vec<RawNode>,
}

/// `[[region.node]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(crate) struct RawNode {
    pub(crate) id: Spanned<String>,
    pub(crate) zone: Spanned<String>,
    pub(crate) http: Spanned<String>,
    pub(crate) peer: Spanned<String>,
    pub(crate) region_peer: Option<Spanned<String>>,
    pub(crate) redis: Option<Spanned<String>>,
    pub(crate) redis_cluster: Option<Spanned<String>>,
    pub(crate) http_listen: Option<Spanned<String>>,
    pub(crate) peer_listen: Option<Spanned<String>>,
    pub(crate) redis_listen: Option<Spanned<String>>,
    pub(crate) redis_cluster_listen: Option<Spanned<String>>,
    pub(crate) weight: Option<Spanned<i64>>,
}

/// `[[keyspace]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(crate) struct RawKeyspace {
    pub(crate) name: Spanned<String>,
    pub(crate) merge: Spanned<String>,
    pub(crate) generation: Option<u64>,
    pub(crate) first_id: Option<u32>,
    pub(crate) strong: Option<Spanned<bool>>,
    pub(crate) regions: Option<Spanned<Vec<Spanned<String>>>>,
    pub(crate) confined: Option<Spanned<bool>>,
    pub(crate) replication: Option<Spanned<i64>>,
    pub(crate) consistency: Option<Spanned<String>>,
    pub(crate) partitions: Option<Spanned<i64>>,
    pub(crate) split_transactions: Option<Spanned<bool>>,
    pub(crate) max_bytes: Option<Spanned<i64>>,
    pub(crate) eviction: Option<Spanned<String>>,
    pub(crate) ttl_s: Option<Spanned<i64>>,
    pub(crate) conflicts_kept_s: Option<Spanned<i64>>,
    pub(crate) whole_sets: Option<Spanned<bool>>,
    pub(crate) priority: Option<Spanned<String>>,
    pub(crate) causal: Option<Spanned<bool>>,
    pub(crate) ordered_lists: Option<Spanned<bool>>,
    pub(crate) refuse_after_s: Option<Spanned<i64>>,
}

/// `[[link]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(crate) struct RawLink {
    pub(crate) between: Spanned<Vec<Spanned<String>>>,
    pub(crate) rtt_ms: Spanned<f64>,
    pub(crate) jitter_ms: Option<Spanned<f64>>,
    pub(crate) loss: Option<Spanned<f64>>,
    pub(crate) reorder: Option<Spanned<f64>>,
    pub(crate) bandwidth_mbit: Option<Spanned<f64>>,
}

/// `[[cap]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(crate) struct RawCap {
    pub(crate) from: Spanned<String>,
    pub(crate) to: Spanned<String>,
    pub(crate) mbit: Spanned<f64>,
}
