//! Where the time of writes goes. `docs/reference/metrics.md` says how each stage is measured.
//!
//! The leader notes a few times for each log entry. From them follow the stages of each write in that entry. They go with the answer to
//! the node of the client, which adds the time for forwarding, and counts them.

use serde::{Deserialize, Serialize};
use sterna_consensus::{LogIndex, Raft};

use crate::model::time::micros;
use crate::{Duration, Time};

/// A step in the life of a write. Each begins where the one before ends, except that a forwarded write waits at both nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Waiting for the event loop, a leader, the next group commit, or the evaluator.
    Waiting,
    /// The trip to the leader and back.
    Forwarding,
    /// The evaluator runs the write's round.
    Evaluating,
    /// Until the leader has the write on its own disk.
    Syncing,
    /// Until a majority has the write on disk.
    Committing,
    /// Until the leader answers.
    Applying,
    /// Until the leader sends the change to another region.
    Sending,
    /// Until the change arrives in the other region.
    Crossing,
    /// Until the other region has committed and applied the change.
    Merging,
}

impl Stage {
    /// All stages, in order.
    pub const ALL: [Self; 9] = [
        Self::Waiting,
        Self::Forwarding,
        Self::Evaluating,
        Self::Syncing,
        Self::Committing,
        Self::Applying,
        Self::Sending,
        Self::Crossing,
        Self::Merging,
    ];

    /// Its name in metrics and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Forwarding => "forwarding",
            Self::Evaluating => "evaluating",
            Self::Syncing => "syncing",
            Self::Committing => "committing",
            Self::Applying => "applying",
            Self::Sending => "sending",
            Self::Crossing => "crossing",
            Self::Merging => "merging",
        }
    }

    /// Whether the client waits for this stage.
    pub fn is_before_reply(self) -> bool {
        !matches!(self, Self::Sending | Self::Crossing | Self::Merging)
    }
}

/// The times that writes have spent in one stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StageHistogram {
    /// The number of writes.
    pub count: u64,
    /// The total time of all writes.
    pub micros: u64,
    /// For each of [`Self::BOUNDS_MICROS`], the writes that took at most this long, and longer than the bound before.
    pub buckets: [u64; Self::BOUNDS_MICROS.len()],
}

impl StageHistogram {
    /// The upper bounds of the buckets.
    pub const BOUNDS_MICROS: [u64; 16] = [
        50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
        1_000_000, 5_000_000, 30_000_000,
    ];
}

/// A histogram for each stage, since the node has started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stages([StageHistogram; Stage::ALL.len()]);

impl Stages {
    /// All stages, in order.
    pub fn iter(&self) -> impl Iterator<Item = (Stage, &StageHistogram)> {
        Stage::ALL.into_iter().zip(&self.0)
    }

    /// Records that `count` writes have each spent this time in a stage.
    pub fn record(&mut self, stage: Stage, took: Duration, count: u64) {
        let micros = micros(took);
        self.record_micros(stage, micros, count);
    }

    /// Records the stages of an answered write.
    pub(crate) fn record_write(&mut self, times: WriteTimes) {
        for (stage, micros) in Stage::ALL.into_iter().zip(times.0) {
            self.record_micros(stage, micros, 1);
        }
    }

    fn record_micros(&mut self, stage: Stage, micros: u64, count: u64) {
        let Some(histogram) = self.0.get_mut(stage as usize) else {
            return;
        };
        // Other nodes have sent some of these numbers.
        let add = |sum: &mut u64, more: u64| *sum = sum.saturating_add(more);
        add(&mut histogram.count, count);
        add(&mut histogram.micros, micros.saturating_mul(count));
        let bucket = StageHistogram::BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        if let Some(bucket) = histogram.buckets.get_mut(bucket) {
            add(bucket, count);
        }
    }
}

/// The microseconds that one write has spent in each stage before its reply, in the order of [`Stage::ALL`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteTimes([u64; 6]);

impl WriteTimes {
    /// Adds the times at a node that has forwarded the write. What the other nodes do not account for was spent on the way.
    pub(crate) fn with_forwarding(mut self, arrived: Time, forwarded: Time, now: Time) -> Self {
        let elsewhere = self.0.into_iter().fold(0, u64::saturating_add);
        let away = now.0.saturating_sub(forwarded.max(arrived).0);
        let [waiting, forwarding, ..] = &mut self.0;
        *waiting = waiting.saturating_add(forwarded.0.saturating_sub(arrived.0));
        *forwarding = forwarding.saturating_add(away.saturating_sub(elsewhere));
        self
    }
}

/// When the writes of a log entry have passed from one stage to the next, on the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryTimes {
    began: Time,
    proposed: Time,
    synced: Option<Time>,
    committed: Option<Time>,
}

impl EntryTimes {
    /// The writes no longer wait: they are evaluated now, or proposed as they are.
    pub(crate) fn begin(now: Time) -> Self {
        Self {
            began: now,
            proposed: now,
            synced: None,
            committed: None,
        }
    }

    /// The effects of an evaluation are in the log.
    pub(crate) fn on_proposed(&mut self, now: Time) {
        self.proposed = now;
    }

    /// Notes how far the entry with this index has come.
    pub(crate) fn record_stage_times(&mut self, index: LogIndex, raft: &Raft, now: Time) {
        // If the followers are faster, nobody waits for the leader's disk.
        if index <= raft.durable_index().max(raft.commit_index()) {
            self.synced.get_or_insert(now);
        }
        if index <= raft.commit_index() {
            self.committed.get_or_insert(now);
        }
    }

    /// The stages of a write that is answered now.
    pub(crate) fn of_write(&self, arrived: Time, now: Time) -> WriteTimes {
        let (synced, committed) = (self.synced.unwrap_or(now), self.committed.unwrap_or(now));
        let mut at = arrived.0;
        // Forwarding takes no time at the leader.
        let ends = [
            self.began,
            self.began,
            self.proposed,
            synced,
            committed,
            now,
        ];
        WriteTimes(ends.map(|end| {
            let micros = end.0.saturating_sub(at);
            at += micros;
            micros
        }))
    }
}
