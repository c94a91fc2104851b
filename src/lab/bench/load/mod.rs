//! Puts load on a running cluster, over HTTP or as Redis clients do, and measures latency, throughput and replication lag.
//!
//! Often it shares a machine with the cluster, so it is cheap: each worker drives its own connection in its own task.
//!
//! In a closed loop, each worker sends the next request when the last one is answered. In an open loop, requests are due
//! at a fixed rate, and latency counts from when a request was due. So a stall of the cluster is not hidden by requests
//! that were never sent.

mod ack_log;
mod arrivals;
mod backlog;
mod connection;
mod lag;
mod leaders;
mod redis;
mod report;
mod run;
mod stats;
mod worker;
pub(crate) mod workload;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sterna_client::internal::Access;
use sterna_core::Consistency;

use workload::Spec;

pub(crate) use ack_log::{AckedWrite, read_ack_log};
pub(crate) use arrivals::RateChange;
pub(crate) use backlog::{Backlog, Journal};
pub(crate) use report::{LagSummary, OpSummary, Point, Quantiles, Report};
pub(crate) use run::run;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) access: Access,
    pub(crate) protocol: Protocol,
    /// The regions that get load.
    pub(crate) regions: Vec<RegionNodes>,
    pub(crate) keyspace: String,
    pub(crate) key_prefix: String,
    /// The consistency level; `None` is the default of the keyspace.
    pub(crate) consistency: Option<Consistency>,
    /// The time that a node has for a request.
    pub(crate) timeout: Duration,
    pub(crate) workload: Spec,
    /// Workers in each region.
    pub(crate) concurrency: u16,
    /// Whether requests are sent to the leader of their key. If not, each worker sends all to one node.
    pub(crate) uses_leaders: bool,
    /// Requests per second in each region, in an open loop; `None` is a closed loop.
    pub(crate) rate: Option<f64>,
    /// By how much the rate rises each second.
    pub(crate) growth: f64,
    /// Later rates, in the order of their times. Only for a rate without `growth`.
    pub(crate) rate_changes: Vec<RateChange>,
    /// Whether to report each second, and each sample of the replication lag.
    pub(crate) has_series: bool,
    pub(crate) until: Until,
    /// How long to run before measuring.
    pub(crate) warmup: Duration,
    /// Determines operations and keys.
    pub(crate) seed: u64,
    /// How to measure replication lag, if at all.
    pub(crate) lag: Option<LagPlan>,
    /// Where to log acknowledged writes. Then each key has a single writer.
    pub(crate) ack_log: Option<AckLogPlan>,
    /// Gets the acknowledged HTTP writes after the warm-up.
    pub(crate) journal: Option<Arc<Journal>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Http,
    /// `GET` and `SET`.
    Redis,
    /// Redis clients write short-lived sessions, hashes and jobs. Of the plan's workload, only the value size applies.
    RedisChurn,
}

/// The nodes of a region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RegionNodes {
    pub(crate) region: String,
    /// `host:port` of each node's endpoint.
    pub(crate) nodes: Vec<String>,
}

/// When a run stops. The warm-up does not count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Until {
    Elapsed(Duration),
    /// After this many operations in each region.
    Count(u64),
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct LagPlan {
    /// At most this many writes per second are watched in each region.
    pub(crate) samples_per_second: u32,
    /// The regions in which the writes are watched.
    pub(crate) watchers: Vec<RegionNodes>,
    /// Known one-way delays between two regions.
    pub(crate) one_way: BTreeMap<(String, String), Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AckLogPlan {
    /// The file, to which the run appends.
    pub(crate) path: PathBuf,
    /// An id that is part of every key, so that no two runs write the same keys.
    pub(crate) run: u64,
}

impl Plan {
    /// The regions that were to get load, but in which no operation has succeeded.
    pub(crate) fn unmeasured_regions(&self, report: &Report) -> Vec<&str> {
        let has_results = |region: &str| {
            let mut lines = report.lines.iter();
            lines.any(|line| line.region == region && line.ok > 0)
        };

        let regions = self.regions.iter().map(|it| it.region.as_str());
        regions.filter(|region| !has_results(region)).collect()
    }
}
