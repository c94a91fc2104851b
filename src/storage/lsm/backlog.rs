//! The *compaction backlog*: how far the compactions of a column family are behind, and which rate of writes they can follow.
//!
//! Each flush adds a run to the top level, and the engine stops all commits at 30 runs. So the room that is left there must last until the
//! top level has been compacted again. Room and backlog shrink together, which keeps their quotient steady, whatever the speed of the disk.

use std::time::Duration;

use super::shape::{LAST_LEVEL, Shape};

/// Writes may fill the top level up to so many runs. Two write buffers may still be on their way.
const RUNS_MAX: f64 = 27.0;
/// From then on, each run leaves this share of the room, so that writes never stop altogether.
const SHARE_LEFT: f64 = 0.25;
/// The engine stops commits at so many runs.
const HALTING_RUNS: usize = 30;
/// The bytes a second that compactions are taken to read, until some have been measured.
const FIRST_SPEED: f64 = (64 << 20) as f64;
/// The speed is that of about so many of the latest tables.
const REMEMBERED_TABLES: u64 = 16;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    /// What compactions have to read until the top level has been compacted.
    pub(crate) bytes: u64,
    /// The inverse of the limit for writes, or 0 if there is none.
    seconds_per_byte: f64,
}

impl Backlog {
    /// A backlog that takes `time` to clear, while each `run_bytes` of writes add a run to the top level.
    pub(super) fn new(bytes: u64, time: Duration, top_runs: usize, run_bytes: u64) -> Self {
        let free_runs = RUNS_MAX - top_runs.min(HALTING_RUNS) as f64;
        let runs_left = if free_runs > 0.0 {
            free_runs
        } else {
            SHARE_LEFT.powf(1.0 - free_runs)
        };
        let room = runs_left * run_bytes as f64;

        Self {
            bytes,
            seconds_per_byte: time.as_secs_f64() / room,
        }
    }

    /// The backlog of two column families.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            seconds_per_byte: self.seconds_per_byte.max(other.seconds_per_byte),
        }
    }

    /// In bytes a second.
    pub(crate) fn write_limit(self) -> Option<u64> {
        (self.seconds_per_byte > 0.0).then(|| whole(self.seconds_per_byte.recip()))
    }

    /// How long writes of this size take at the limit.
    pub(crate) fn time_for(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 * self.seconds_per_byte)
    }
}

/// The sizes beyond which levels are compacted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Targets {
    pub(super) table_bytes: u64,
    /// The number of tables in the top level, and in the first one below it.
    pub(super) top_tables: u8,
    /// Each further level is so many times as large as the one above.
    pub(super) ratio: f32,
}

impl Targets {
    /// Estimates what compactions read to bring each lower level down to its target, and then to compact the top level.
    pub(super) fn backlog_bytes(self, shape: &Shape) -> u64 {
        let size = |level| shape.bytes(level..=level) as f64;
        let first = shape.first_level();

        let mut target = self.table_bytes as f64 * f64::from(self.top_tables);
        let mut backlog = size(0) + size(first).min(target);

        // What one level has too much arrives in the next.
        let mut excess = 0.0;
        for level in first..LAST_LEVEL {
            let bytes = size(level) + excess;
            excess = (bytes - target).max(0.0);
            target *= f64::from(self.ratio);

            if excess > 0.0 {
                // A step takes a whole table, those that it covers below, and half of one more at each end.
                let moved = excess.max(self.table_bytes as f64);
                backlog += moved * (2.0 + size(level + 1) / bytes);
            }
        }
        whole(backlog)
    }
}

/// How fast the latest compactions have read their tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompactionSpeed {
    seconds_per_byte: f64,
}

impl CompactionSpeed {
    pub(super) const UNKNOWN: Self = Self {
        seconds_per_byte: FIRST_SPEED.recip(),
    };

    pub(super) fn on_compaction(&mut self, bytes: u64, time: Duration, table_bytes: u64) {
        // The time of a smaller compaction is mostly that of its syncs.
        if bytes < table_bytes {
            return;
        }

        let earlier_bytes = REMEMBERED_TABLES * table_bytes;
        let all_time = self.time_for(earlier_bytes) + time;
        self.seconds_per_byte = all_time.as_secs_f64() / (earlier_bytes + bytes) as f64;
    }

    pub(super) fn time_for(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 * self.seconds_per_byte)
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is not negative, and the cast saturates"
)]
fn whole(bytes: f64) -> u64 {
    bytes.round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lsm::shape::TableShape;

    fn shape_of(sizes: [u64; 7]) -> Shape {
        let table = |bytes| TableShape {
            number: 0,
            first: "a".into(),
            last: "z".into(),
            bytes,
            rows: 1,
            tombstones: 0,
            has_whole_index: false,
        };
        let levels = sizes.map(|bytes| Vec::from_iter((bytes > 0).then(|| table(bytes))));
        Shape {
            levels: levels.into(),
            top_runs: 1,
        }
    }

    #[test]
    fn an_excess_counts_in_each_level_that_it_overfills() {
        let targets = Targets {
            table_bytes: 10,
            top_tables: 10,
            ratio: 4.0,
        };
        let backlog = |sizes| targets.backlog_bytes(&shape_of(sizes));

        assert_eq!(backlog([50, 0, 0, 0, 100, 400, 1_500]), 150);
        assert_eq!(backlog([50, 0, 0, 0, 200, 200, 1_500]), 150 + 300);
        assert_eq!(backlog([50, 0, 0, 0, 200, 400, 1_500]), 150 + 400 + 500);
    }

    #[test]
    fn the_room_lasts_until_the_backlog_is_cleared_on_any_disk() {
        const TABLE: u64 = 64 << 20;

        for table_time in [100, 1_000, 100_000].map(Duration::from_millis) {
            let mut speed = CompactionSpeed::UNKNOWN;
            for _ in 0..10 {
                speed.on_compaction(10 * TABLE, 10 * table_time, TABLE);
            }

            let mut written = 0.0;
            for tables_left in (1..=300).rev() {
                let runs = usize::try_from(whole(written) / TABLE).unwrap();
                let bytes = tables_left * TABLE;
                let backlog = Backlog::new(bytes, speed.time_for(bytes), runs, TABLE);
                written += backlog.write_limit().unwrap() as f64 * table_time.as_secs_f64();
            }

            let runs = whole(written) / TABLE;
            assert!((26..30).contains(&runs), "{runs} runs at {table_time:?}");
        }
    }
}
