//! The results of an experiment, as they are stored. `docs/reference/lab-files.md` describes them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_wire::StageTotals;

use crate::bench::load::{LagSummary, OpSummary, Point};

/// The version of the format.
pub(super) const FORMAT: u32 = 1;

/// `result.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Results {
    /// Whether all nodes have confirmed all events, and each load has results in all its regions. In the file, the warnings say that.
    #[serde(skip)]
    pub(super) is_complete: bool,
    pub(super) format: u32,
    pub(super) name: String,
    pub(super) title: String,
    /// The version of Sterna.
    pub(super) version: String,
    /// When the run began, in RFC 3339.
    pub(super) began: String,
    /// What was run, in words. Empty in the files of earlier releases.
    #[serde(default)]
    pub(super) loads: Vec<String>,
    pub(super) machine: Machine,
    /// What a reader must know before trusting the numbers.
    pub(super) warnings: Vec<String>,
    pub(super) regions: Vec<String>,
    /// The duration of the run, without the warm-up.
    pub(super) seconds: f64,
    pub(super) events: Vec<EventPoint>,
    /// Totals for each region and kind of operation.
    pub(super) operations: Vec<OpSummary>,
    /// Throughput and latency for each second, region and kind of operation.
    pub(super) series: Vec<Point>,
    /// The requests that were due in each second. Empty unless all loads have rates.
    #[serde(default)]
    pub(super) offered: Vec<f64>,
    /// Replication lag for each pair of regions.
    pub(super) lags: Vec<LagSummary>,
    pub(super) links: Vec<LinkPoint>,
    pub(super) nodes: Vec<NodePoint>,
    /// The measured round-trip times between regions.
    pub(super) round_trips: Vec<MeasuredLink>,
    /// Versions that lost to a concurrent one.
    pub(super) conflicts: u64,
    /// Bytes of all successful writes.
    pub(super) written_bytes: u64,
    /// Empty unless the experiment asks for them.
    #[serde(default)]
    pub(super) trends: Vec<Trend>,
    /// Empty in the files of earlier releases.
    #[serde(default)]
    pub(super) stages: Vec<StagePoint>,
    /// `None` unless the experiment asks for it.
    pub(super) catch_up: Option<CatchUp>,
    /// `None` unless the experiment asks for them, and in the files of earlier releases.
    pub(super) spares: Option<Spares>,
}

/// The spare replicas during a run, and what the cluster has done to restore them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Spares {
    /// Strong keyspaces belong to no region, so they have an entry of their own.
    pub(super) regions: Vec<RegionSpares>,
    /// The points of a region that has answered in each second.
    pub(super) samples_due: u64,
    pub(super) changes: Vec<PlacementChange>,
}

/// The spare replicas of one region.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RegionSpares {
    pub(super) region: String,
    pub(super) spare_min: i32,
    /// The longest time during which some partition was without a spare replica.
    pub(super) without_spare_max_s: u64,
    /// All such times together.
    pub(super) without_spare_total_s: u64,
    /// [`SparePoint::lacking`] of the last sample.
    pub(super) lacking_at_end: u64,
    /// A second in which the region did not answer has no point.
    pub(super) points: Vec<SparePoint>,
}

/// A sample of all partitions of a region, including the one that stores the topology.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SparePoint {
    pub(super) second: u64,
    /// How many replicas the worst partition can still lose. -1 if it has no majority, or no leader.
    pub(super) spare: i32,
    pub(super) partitions: u64,
    /// Those with a replica that does not work, or is not yet where it belongs.
    pub(super) lacking: u64,
    /// Those that have lost their last spare replica, or their majority.
    pub(super) without_spare: u64,
}

/// The cluster has put a node out, or has taken it back in.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PlacementChange {
    /// The first sample that shows it.
    pub(super) second: u64,
    pub(super) node: String,
    pub(super) is_out: bool,
}

/// How a region has caught up with the writes of the others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CatchUp {
    pub(super) region: String,
    pub(super) since_s: u64,
    /// Counts from `since_s`. `None` if the region stayed behind.
    pub(super) level_after_s: Option<u64>,
    pub(super) lag_max_s: f64,
    /// Bytes on the links to the region for each byte that became visible. `None` if none did.
    pub(super) bytes_for_one: Option<f64>,
    pub(super) points: Vec<CatchUpPoint>,
}

/// A sample of a catch-up. Bytes are totals since the warm-up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CatchUpPoint {
    pub(super) second: u64,
    /// The age of the oldest write that the region does not show.
    pub(super) lag_s: f64,
    pub(super) written_bytes: u64,
    pub(super) visible_bytes: u64,
    /// By the sending region.
    pub(super) links: BTreeMap<String, InboundLink>,
}

/// A link to the region that catches up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct InboundLink {
    pub(super) bytes: u64,
    /// 0 during a cut. `None` if the link has no limit, or no sender has answered.
    pub(super) limit_mbit: Option<f64>,
}

/// Whether a quantity stays flat during a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Trend {
    pub(super) what: String,
    /// The median of the second sixth of the run. `None` if there is no sample.
    pub(super) early: Option<f64>,
    /// The median of the last sixth of the run.
    pub(super) late: Option<f64>,
    pub(super) is_level: bool,
}

/// The machine, which runs both the cluster and the load generator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Machine {
    pub(super) processor: String,
    pub(super) processors: usize,
    pub(super) memory_bytes: u64,
    pub(super) kernel: String,
    /// How busy all processors were, 0 to 1.
    pub(super) busy: f64,
    /// The share of the load generator.
    pub(super) generator: f64,
}

impl Machine {
    pub(super) fn warnings(&self) -> Vec<String> {
        const BUSY: f64 = 0.85;
        let mut warnings = Vec::new();
        if self.busy > BUSY {
            warnings.push(format!(
                "The processors were busy for {:.0} % of the time. Latencies include waiting for them.",
                self.busy * 100.0
            ));
            if self.generator > 0.5 * self.busy {
                warnings.push(
                    "The load generator used more processor time than the cluster.".to_owned(),
                );
            }
        }
        warnings
    }
}

/// An event, seconds after the warm-up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct EventPoint {
    pub(super) second: f64,
    pub(super) what: String,
}

/// Bytes that the nodes of one region have sent to those of another in a second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinkPoint {
    pub(super) second: u64,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) bytes: u64,
}

/// The stages of writes that the nodes of a region have counted in a second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StagePoint {
    pub(super) second: u64,
    pub(super) region: String,
    pub(super) totals: StageTotals,
}

/// What a node has used in a second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NodePoint {
    pub(super) second: u64,
    pub(super) node: String,
    /// Processors, such as 0.25.
    pub(super) processors: f64,
    pub(super) memory_bytes: u64,
    #[serde(default)]
    pub(super) disk_bytes: u64,
}

/// The round-trip time of a link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MeasuredLink {
    pub(super) a: String,
    pub(super) b: String,
    /// The time that the topology configures.
    pub(super) wanted_ms: f64,
    /// The time that QUIC had measured at the end of the warm-up.
    pub(super) measured_ms: f64,
}
