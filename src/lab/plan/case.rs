//! What a plan measures, and how a measurement compares with its physical limit.

use std::collections::BTreeMap;

use serde::Serialize;
use sterna_core::Consistency::{self, AllRegions, Eventual, Regional, Strong};
use sterna_core::node::Stage;
use sterna_wire::StageTotals;

use super::network::Network;
use super::pace::P99_SAMPLES_MIN;
use super::protocol::Protocol;

/// A median needs an explanation if it exceeds its limit by this share, and by [`TOLERANCE_MS`].
const TOLERANCE: f64 = 0.1;
const TOLERANCE_MS: f64 = 5.0;

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Operation {
    Read,
    Write,
    /// A read with the session token of a write that another region has just acknowledged.
    Session,
    /// The time until a read finds such a write without a token.
    Lag,
}

/// An operation of the clients in one region.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Case<'a> {
    pub(super) region: &'a str,
    pub(super) operation: Operation,
    #[serde(serialize_with = "by_name")]
    pub(super) level: Consistency,
    /// The region that leads, or that has written.
    pub(super) other: &'a str,
}

#[derive(Debug, Serialize)]
pub(super) struct Figure<'a> {
    #[serde(flatten)]
    pub(super) case: Case<'a>,
    pub(super) samples: usize,
    /// `None` if all requests have failed.
    pub(super) median_ms: Option<f64>,
    p90_ms: Option<f64>,
    /// `None` with fewer than [`P99_SAMPLES_MIN`] samples.
    pub(super) p99_ms: Option<f64>,
    pub(super) limit_ms: f64,
    /// If the median is too far above the limit: the stage that adds most, and how much.
    pub(super) blame: Option<(&'static str, f64)>,
}

fn by_name<S: serde::Serializer>(level: &Consistency, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(level)
}

/// All cases of a protocol, in rounds. A round has one for each region, so that the stages which its nodes count belong to that case.
pub(super) fn rounds<'a>(regions: &[&'a str], protocol: Protocol) -> Vec<Vec<Case<'a>>> {
    let mut rounds = Vec::new();
    let mut add = |operation, level, others: &[&'a str], shift| {
        let pairs = regions.iter().zip(others.iter().cycle().skip(shift));
        rounds.push(
            pairs
                .map(|(&region, &other)| Case {
                    region,
                    operation,
                    level,
                    other,
                })
                .collect(),
        );
    };
    for level in [Eventual, Regional, AllRegions] {
        if protocol.reads_at(level) {
            add(Operation::Read, level, regions, 0);
        }
        if protocol.writes_at(level) {
            add(Operation::Write, level, regions, 0);
        }
    }
    for leader in regions {
        add(Operation::Read, Strong, &[*leader], 0);
        add(Operation::Write, Strong, &[*leader], 0);
    }
    for shift in 1..regions.len() {
        if protocol.has_sessions() {
            add(Operation::Session, Regional, regions, shift);
        }
        add(Operation::Lag, protocol.lag_level(), regions, shift);
    }
    rounds
}

impl<'a> Case<'a> {
    /// The time that the links alone take.
    pub(super) fn limit_ms(&self, network: &Network<'_>) -> f64 {
        let rtt = network.rtt(self.region, self.other);
        match self.level {
            Eventual | Regional => rtt / 2.0,
            AllRegions => network.farthest(self.region),
            Strong => rtt + network.majority(self.other, None).unwrap_or_default(),
        }
    }

    /// Summarises the measured times, given the stages of each region meanwhile.
    pub(super) fn figure(
        self,
        mut times: Vec<f64>,
        network: &Network<'_>,
        stages: &BTreeMap<String, StageTotals>,
    ) -> Figure<'a> {
        times.sort_by(f64::total_cmp);
        let (median_ms, limit_ms) = (times.get(times.len() / 2).copied(), self.limit_ms(network));
        let excess = median_ms
            .map(|ms| ms - limit_ms)
            .filter(|ms| *ms > TOLERANCE_MS.max(limit_ms * TOLERANCE));
        let blame = excess.and_then(|excess| {
            let timed = Vec::from_iter(Stage::ALL.into_iter().filter_map(|stage| {
                let (region, least) = self.passes(stage, network)?;
                let ms = stages.get(region)?.mean(stage)?.as_secs_f64() * 1e3;
                Some((stage.name(), (ms - least).min(excess)))
            }));
            let rest = excess - timed.iter().map(|(_, ms)| ms).sum::<f64>();
            timed
                .into_iter()
                .chain([(self.untimed_stage(), rest)])
                .max_by(|a, b| a.1.total_cmp(&b.1))
        });
        Figure {
            case: self,
            samples: times.len(),
            median_ms,
            p90_ms: times.get(times.len() * 9 / 10).copied(),
            p99_ms: p99(&times),
            limit_ms,
            blame,
        }
    }

    /// If the operation waits for a stage: the region that counts it, and the part of the limit that falls into it.
    fn passes(&self, stage: Stage, network: &Network<'_>) -> Option<(&str, f64)> {
        let rtt = network.rtt(self.region, self.other);
        let least = match (self.operation, stage, self.level) {
            (Operation::Write, Stage::Forwarding, _) => rtt,
            (Operation::Write, Stage::Committing, Strong) => network.majority(self.other, None)?,
            (Operation::Write, ..) if stage.is_before_reply() => 0.0,
            (Operation::Lag, Stage::Sending, _)
            | (Operation::Write, Stage::Sending, AllRegions) => {
                return Some((self.other, 0.0));
            }
            (Operation::Lag, Stage::Crossing, _) => rtt / 2.0,
            (Operation::Lag, Stage::Merging, _) => 0.0,
            _ => return None,
        };
        Some((self.region, least))
    }

    /// The part of the operation that nodes do not time.
    fn untimed_stage(&self) -> &'static str {
        match (self.operation, self.level) {
            (Operation::Session, _) | (Operation::Read, AllRegions) => "asking",
            (Operation::Write, AllRegions) => "acknowledging",
            (Operation::Write, _) => "serving",
            (Operation::Read | Operation::Lag, _) => "reading",
        }
    }
}

/// The least of the sorted times that 99 % of them do not exceed, if there are enough.
fn p99(times: &[f64]) -> Option<f64> {
    if times.len() < P99_SAMPLES_MIN {
        return None;
    }

    let rank = (times.len() * 99).div_ceil(100);
    times.get(rank - 1).copied()
}
