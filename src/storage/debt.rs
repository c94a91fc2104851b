//! How far merges are behind, and how much that slows the writer.
//!
//! The limit halves with each further share of debt. So writes settle at the rate that the merges can follow, whatever the disk.

use std::time::Duration;

/// The limit with which a slowdown begins, in bytes a second.
const LIMIT_MAX: f64 = (128 << 20) as f64;
/// With so many runs in the top level, a slowdown begins. The engine stops all commits at 30.
const TOLERATED_RUNS: f64 = 14.0;
const RUNS_PER_HALVING: f64 = 2.0;
/// The same for the debt in bytes, in multiples of a full top level. Each merge of that level leaves a debt of one.
const TOLERATED_TOPS: f64 = 1.25;
const TOPS_PER_HALVING: f64 = 0.75;
/// A store of an earlier release, whose levels have other sizes, may begin with any debt in bytes.
const HALVINGS_BY_BYTES_MAX: f64 = 4.0;
/// The longest delay for one batch.
const DELAY_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Debt {
    /// The size of the tables that wait to be merged.
    pub(super) bytes: u64,
    /// How often the limit is halved. There is no limit unless this is positive.
    halvings: f64,
}

impl Debt {
    pub(super) fn new(bytes: u64, full_top_bytes: u64, top_runs: usize) -> Self {
        let tops = bytes as f64 / full_top_bytes as f64;
        let by_bytes = (tops - TOLERATED_TOPS) / TOPS_PER_HALVING;
        let by_runs = (top_runs as f64 - TOLERATED_RUNS) / RUNS_PER_HALVING;

        let halvings = by_bytes.min(HALVINGS_BY_BYTES_MAX).max(by_runs);
        Self { bytes, halvings }
    }

    /// The debt of two column families.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            halvings: self.halvings.max(other.halvings),
        }
    }

    /// In bytes a second.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "it lies between 1 and `LIMIT_MAX`"
    )]
    pub(super) fn write_limit(self) -> Option<u64> {
        (self.halvings > 0.0).then(|| (LIMIT_MAX / self.halvings.exp2()).max(1.0) as u64)
    }

    /// The least time from the start of a batch of this size to the start of the next.
    pub(super) fn delay(self, bytes: u64) -> Option<Duration> {
        let seconds = bytes as f64 / self.write_limit()? as f64;
        Some(Duration::from_secs_f64(seconds).min(DELAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_falls_gradually_before_the_engine_would_stop() {
        let limit = |bytes, runs| Debt::new(bytes, 100, runs).write_limit().map(|it| it >> 20);

        assert_eq!(limit(125, 14), None);
        assert_eq!(
            [15, 16, 22, 28].map(|runs| limit(0, runs)),
            [90, 64, 8, 1].map(Some)
        );
        assert_eq!(
            [200, 275, 100_000].map(|bytes| limit(bytes, 0)),
            [64, 32, 8].map(Some)
        );
        assert_eq!(Debt::new(0, 100, 255).delay(1 << 30), Some(DELAY_MAX));
    }
}
