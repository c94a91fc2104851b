//! Keeps the last 15 minutes of this node's traffic, so that a console has them when it is opened.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use sterna_core::{Duration, NodeId, RegionId};
use sterna_wire::StageTotals;
use tokio::time::{Instant, sleep};

use crate::api::{Api, NodeHandle, millis};
use crate::metrics::{STEP_SECONDS, Traffic, float};
use crate::node::processor_time;

use super::contention::ContentionHistory;

/// The sampling interval, called a step as in Prometheus. On every node, steps end at multiples of it.
pub(super) const STEP_MS: u64 = STEP_SECONDS * 1000;
/// The number of steps in a history.
pub(super) const STEPS: u64 = 180;

/// A node's activity during one step.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sample {
    /// The end of the step.
    pub(super) at_ms: u64,
    pub(super) http: Traffic,
    pub(super) redis: Traffic,
    /// The error replies to Redis clients, by kind.
    pub(super) redis_errors: BTreeMap<String, u64>,
    pub(super) evictions: u64,
    pub(super) conflicts: u64,
    /// The greatest lag behind another region at the end of the step.
    pub(super) lag_ms: Option<u64>,
}

/// The samples of one node, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Samples(VecDeque<Sample>);

/// Records the samples of this node.
#[derive(Debug, Default)]
pub(super) struct Recorder(Mutex<Recording>);

#[derive(Debug, Default)]
pub(super) struct Recording {
    pub(super) samples: Samples,
    pub(super) contention: ContentionHistory,
    /// Bytes that were sent to each region in the last step.
    pub(super) sent: BTreeMap<RegionId, u64>,
    /// The stages of writes since the start, at the ends of the last three steps.
    pub(super) stages: [StageTotals; 3],
    /// The processor cores that the process has used in the last step.
    pub(super) cpu_cores: Option<f64>,
    /// When the last step ended, and the processor time until then.
    cpu_total: Option<(Instant, Duration)>,
    /// The counts since the start, at the end of the last step.
    totals: Sample,
    sent_totals: BTreeMap<NodeId, u64>,
}

impl Sample {
    /// Adds the sample of another node.
    pub(super) fn add(&mut self, other: &Self) {
        self.http = self.http.plus(&other.http);
        self.redis = self.redis.plus(&other.redis);
        for (kind, count) in &other.redis_errors {
            *self.redis_errors.entry(kind.clone()).or_default() += count;
        }
        self.evictions += other.evictions;
        self.conflicts += other.conflicts;
        self.lag_ms = self.lag_ms.max(other.lag_ms);
    }

    /// What was added to these totals since earlier ones.
    fn since(mut self, before: &Self) -> Self {
        self.redis_errors.retain(|kind, count| {
            *count = count.saturating_sub(before.redis_errors.get(kind).copied().unwrap_or(0));
            *count > 0
        });
        Self {
            http: self.http.since(&before.http),
            redis: self.redis.since(&before.redis),
            evictions: self.evictions.saturating_sub(before.evictions),
            conflicts: self.conflicts.saturating_sub(before.conflicts),
            ..self
        }
    }
}

impl Samples {
    /// Adds the newest sample. If the clock was set back, it replaces those that seem newer.
    pub(super) fn push(&mut self, sample: Sample) {
        while self.last().is_some_and(|last| last.at_ms >= sample.at_ms) {
            self.0.pop_back();
        }
        // A history ends a little before the newest sample.
        let oldest = sample.at_ms.saturating_sub((STEPS + 1) * STEP_MS);
        while self.0.front().is_some_and(|first| first.at_ms < oldest) {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    pub(super) fn last(&self) -> Option<&Sample> {
        self.0.back()
    }

    pub(super) fn after(&self, at_ms: u64) -> impl Iterator<Item = &Sample> {
        self.0
            .range(self.0.partition_point(|sample| sample.at_ms <= at_ms)..)
    }
}

impl Recorder {
    pub(super) fn lock(&self) -> MutexGuard<'_, Recording> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record<N: NodeHandle>(&self, api: &Api<N>, at_ms: u64) {
        let (view, peers) = (api.node.view(), api.node.stats().peers);
        let regions = view
            .regions
            .iter()
            .filter(|(id, _)| api.topology.region(**id).is_some());
        let errors = api.metrics.redis.errors.by_kind().into_iter();
        let totals = Sample {
            at_ms,
            http: api.metrics.http_traffic(),
            redis: api.metrics.redis_traffic(),
            redis_errors: errors
                .map(|(kind, count)| (kind.to_owned(), count))
                .collect(),
            evictions: view.evicted.values().sum(),
            conflicts: view.lost.values().sum(),
            lag_ms: regions
                .filter_map(|(_, region)| region.lag)
                .max()
                .map(millis),
        };
        let cpu = processor_time().map(|[user, system]| (Instant::now(), user + system));
        let recording = &mut *self.lock();
        if let Some(((start, before), (end, after))) = recording.cpu_total.zip(cpu) {
            let cores = after.saturating_sub(before).div_duration_f64(end - start);
            recording.cpu_cores = Some(rounded(cores));
        }
        recording.cpu_total = cpu;
        let before = std::mem::replace(&mut recording.totals, totals.clone());
        recording.samples.push(totals.since(&before));
        let totals = view.contention.iter().map(|(id, it)| (*id, it.totals));
        recording.contention.record(totals.collect());
        let [_, second, third] = std::mem::take(&mut recording.stages);
        recording.stages = [second, third, StageTotals::of(&view.stages)];
        recording.sent.clear();
        for peer in peers {
            let before = recording.sent_totals.insert(peer.peer, peer.sent_bytes);
            if let Some(region) = api.topology.region_of(peer.peer) {
                *recording.sent.entry(region.id).or_default() +=
                    peer.sent_bytes.saturating_sub(before.unwrap_or(0));
            }
        }
    }
}

/// Takes a sample at the end of each step, for as long as it is polled.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn record_all<N: NodeHandle>(mut api: Api<N>, recorder: &Recorder) -> Infallible {
    let node = api.node.clone();
    let now_ms = || node.now().0 / 1000;
    loop {
        // The region's clock is adjusted slightly, so the last step may not seem to have ended yet.
        let end = (now_ms() + STEP_MS / 10).next_multiple_of(STEP_MS);
        let wait_ms = end.saturating_sub(now_ms()).min(2 * STEP_MS);
        sleep(Duration::from_millis(wait_ms)).await;
        api = api.refreshed().unwrap_or(api);
        recorder.record(&api, end);
        api.metrics.backlogs.sample(&node.view());
        api.metrics.busiest.on_tick(Instant::now());
        api.metrics.redis.sample_rates(Instant::now());
    }
}

/// Converts a count per step into a rate.
pub(super) fn per_second(count: u64) -> f64 {
    float(count) / float(STEP_SECONDS)
}

/// Rounds to two decimals. Further digits are noise, and would make up most of a response.
pub(super) fn rounded(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_limited_and_follow_a_clock_that_is_set_back() {
        let mut samples = Samples::default();
        let at = |step| Sample {
            at_ms: step * STEP_MS,
            ..Sample::default()
        };
        (1..1000).for_each(|step| samples.push(at(step)));
        assert_eq!(samples.after(0).count() as u64, STEPS + 2);
        samples.push(at(900));
        assert_eq!(samples.after(898 * STEP_MS).count(), 2);
    }
}
