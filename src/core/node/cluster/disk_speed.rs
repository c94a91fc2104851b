//! Measures how slow a node's disk is, and compares it with those of other nodes.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::{Duration, Time};

/// A disk with shorter delays is as good as any, and its node does not report them.
const QUICK: Duration = Duration::from_millis(10);
/// A store that makes no progress for longer should not lead, unless the others are no better.
const STALLED: Duration = Duration::from_millis(500);
/// With such syncs, the operator is told, and a transfer of a leadership would cost clients about half a second.
const SLOW: Duration = Duration::from_millis(100);
/// A disk is clearly slower than another if it takes this multiple of its time, and [`CLEAR_MARGIN`] more.
const CLEAR_FACTOR: u32 = 3;
const CLEAR_MARGIN: Duration = Duration::from_millis(60);
/// The same for a stall. One large batch may take several times as long as the others, and a transfer costs about five syncs.
const STALL_FACTOR: u32 = 8;
/// A sample is the mean of the syncs of at least this time.
const SAMPLE_EVERY: Duration = Duration::from_millis(400);
/// The usual sync is the median of so many samples, so that a burst of a few seconds moves no leader.
const SAMPLES: usize = 15;
/// So many samples in a row must show a higher latency.
const LATENCY_SAMPLES: usize = 3;
/// An idle disk counts as quick again after this time.
const SAMPLE_LIFE: Duration = Duration::from_mins(1);
/// The most that a stall grows from one reading to the next. If more time has passed, the whole process was paused.
const STALL_STEP_MAX: Duration = Duration::from_millis(200);

/// What the store has counted since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskReading {
    /// The number of syncs of the Raft log.
    pub syncs: u64,
    /// The time that they took.
    pub sync_time: Duration,
    /// The time of the latest sync with little data.
    pub latency: Duration,
    /// For how long the log, the writer or a read has been at its present step.
    pub busy_for: Duration,
}

/// How slow a disk is. The default is a quick one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskDelay {
    /// The usual time of a sync.
    usual: Duration,
    /// The time of the latest syncs.
    latest: Duration,
    /// For how long the store has made no progress.
    stall: Duration,
    /// The time of a sync without data. Unlike the others, it does not grow with the load.
    pub(crate) latency: Duration,
}

impl DiskDelay {
    /// How long the next sync may well take.
    pub(crate) fn expected(self) -> Duration {
        self.usual.max(self.latest).max(self.stall)
    }

    pub(crate) fn is_quick(self) -> bool {
        self.expected() < QUICK
    }

    pub(crate) fn is_slow(self) -> bool {
        self.usual >= SLOW
    }

    /// Whether clients would clearly gain if the other node led. The way to another region is only worth it during a stall.
    pub(crate) fn is_clearly_worse(self, other: Self, is_near: bool) -> bool {
        let limit = other.expected().saturating_mul(CLEAR_FACTOR);
        let stall_limit = other.expected().saturating_mul(STALL_FACTOR);
        self.stall > stall_limit.max(STALLED)
            || is_near && self.usual > limit.saturating_add(CLEAR_MARGIN)
    }
}

/// Turns the readings of a node's store into its [`DiskDelay`].
#[derive(Debug, Default)]
pub(crate) struct DiskMeter {
    /// The reading at the last sample.
    sampled: DiskReading,
    samples: VecDeque<Sample>,
    pub(crate) delay: DiskDelay,
}

#[derive(Debug)]
struct Sample {
    at: Time,
    sync_time: Duration,
    latency: Duration,
}

impl DiskMeter {
    pub(crate) fn on_reading(&mut self, now: Time, reading: DiskReading) {
        self.samples.retain(|it| now.since(it.at) < SAMPLE_LIFE);
        self.sample(now, reading);

        let latest = self
            .samples
            .front()
            .map_or(Duration::ZERO, |it| it.sync_time);

        self.delay = DiskDelay {
            usual: self.median(),
            latest,
            stall: reading.busy_for.min(self.delay.stall + STALL_STEP_MAX),
            latency: self.latency(),
        };
    }

    /// One slow sync may have been a pause. An idle disk keeps its latency.
    fn latency(&self) -> Duration {
        let recent = self.samples.iter().take(LATENCY_SAMPLES);
        let least = recent.map(|it| it.latency).min();
        least.unwrap_or(self.delay.latency)
    }

    /// Missing samples count as quick ones.
    fn median(&self) -> Duration {
        let mut times = [Duration::ZERO; SAMPLES];
        for (time, sample) in times.iter_mut().zip(&self.samples) {
            *time = sample.sync_time;
        }

        let (_, median, _) = times.select_nth_unstable(SAMPLES / 2);
        *median
    }

    fn sample(&mut self, now: Time, reading: DiskReading) {
        let syncs = reading.syncs.saturating_sub(self.sampled.syncs);
        let last = self.samples.front();
        if syncs == 0 || last.is_some_and(|it| now.since(it.at) < SAMPLE_EVERY) {
            return;
        }

        let time = reading.sync_time.saturating_sub(self.sampled.sync_time);
        let sync_time = time / u32::try_from(syncs).unwrap_or(u32::MAX);

        self.sampled = reading;
        self.samples.push_front(Sample {
            at: now,
            sync_time,
            latency: reading.latency.min(sync_time),
        });
        self.samples.truncate(SAMPLES);
    }
}
