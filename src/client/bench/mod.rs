//! Puts load on a running cluster, over HTTP or as Redis clients do, and measures latency, throughput and replication lag.
//!
//! Often it shares a machine with the cluster, so it is cheap: each worker drives its own connection in its own task.
//!
//! In a closed loop, each worker sends the next request when the last one is answered. In an open loop, requests are due
//! at a fixed rate, and latency counts from when a request was due. So a stall of the cluster is not hidden by requests
//! that were never sent.

mod ack_log;
mod arrivals;
mod churn;
mod connection;
mod lag;
mod leaders;
mod report;
mod run;
mod stats;
mod worker;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sterna_core::Consistency;

use crate::workload::Spec;

pub use ack_log::{Acked, read_ack_log};
pub use report::{LagLine, Line, Point, Quantiles, Report};
pub use run::run;

/// How the clients connect.
#[derive(Clone, Default)]
pub struct Access {
    /// The settings of TLS; `None` is plain HTTP.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// The access token.
    pub token: Option<String>,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// What to run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How the clients connect.
    pub access: Access,
    /// What the clients speak.
    pub protocol: Protocol,
    /// The regions that get load.
    pub regions: Vec<RegionNodes>,
    /// The keyspace.
    pub keyspace: String,
    /// The beginning of all keys.
    pub key_prefix: String,
    /// The consistency level; `None` is the default of the keyspace.
    pub consistency: Option<Consistency>,
    /// The time that a node has for a request.
    pub timeout: Duration,
    /// Operations, keys and values.
    pub workload: Spec,
    /// Workers in each region.
    pub concurrency: u16,
    /// Whether requests are sent to the leader of their key. If not, each worker sends all to one node.
    pub uses_leaders: bool,
    /// Requests per second in each region, in an open loop; `None` is a closed loop.
    pub rate: Option<f64>,
    /// By how much the rate rises each second.
    pub growth: f64,
    /// Whether to report each second, and each sample of the replication lag.
    pub has_series: bool,
    /// When to stop.
    pub until: Until,
    /// How long to run before measuring.
    pub warmup: Duration,
    /// Determines operations and keys.
    pub seed: u64,
    /// How to measure replication lag, if at all.
    pub lag: Option<LagPlan>,
    /// Where to log acknowledged writes. Then each key has a single writer.
    pub ack_log: Option<AckLogPlan>,
}

/// What the clients of a [`Plan`] speak.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// They do what the workload says.
    Http,
    /// They write sessions, hashes and jobs that soon are garbage. Of the workload, only the size of values counts.
    Redis,
}

/// The nodes of a region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionNodes {
    /// The name of the region.
    pub region: String,
    /// `host:port` of each node's endpoint.
    pub nodes: Vec<String>,
}

/// When a run stops. The warm-up does not count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// After this time.
    Elapsed(Duration),
    /// After this many operations in each region.
    Count(u64),
}

/// How to measure replication lag.
#[derive(Clone, PartialEq, Debug)]
pub struct LagPlan {
    /// At most this many writes per second are watched in each region.
    pub samples_per_second: u32,
    /// The regions in which they are watched.
    pub watchers: Vec<RegionNodes>,
    /// Known one-way delays between two regions.
    pub one_way: BTreeMap<(String, String), Duration>,
}

/// Where to log acknowledged writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AckLogPlan {
    /// The file, to which the run appends.
    pub path: PathBuf,
    /// A part of all keys, so that no two runs write the same keys.
    pub run: u64,
}

/// Why a run has no result.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The plan makes no sense. The message says what to change.
    #[error("{0}")]
    Plan(String),
    /// The ack log cannot be written or read.
    #[error("{action} {path}: {source}")]
    AckLog {
        /// What failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: std::io::Error,
    },
    /// A worker panicked.
    #[error("a worker of the bench broke: {0}")]
    Worker(#[from] tokio::task::JoinError),
}
