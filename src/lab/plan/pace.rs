//! How many samples a plan takes for each figure, and how fast.

use std::time::Duration;

/// No p99 is given from fewer samples. Of 300, three are slower than their p99, and with a probability of 95 % at least one comes
/// from the slowest hundredth of all requests.
pub(super) const P99_SAMPLES_MIN: usize = 300;
/// Enough for medians. A p99 takes several minutes, so users ask for it with `--samples`.
pub(super) const DEFAULT_SECONDS: u64 = 90;
/// One for each node of a region.
pub(super) const SAMPLES_MIN: u32 = 3;
/// Requests a second in a plan of a given time. Even a slow machine stays idle.
const TIMED_RATE: u32 = 30;
/// Requests a second in a plan of a given number of samples. All nodes sync each write to the one disk of this machine, so at a much
/// higher rate the writes wait for each other: on two processors, 150 a second raise the median from 4 to over 12 ms.
const COUNTED_RATE: f64 = 50.0;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Pace {
    /// For each figure.
    pub(super) samples: usize,
    /// Requests a second, of all clients together.
    pub(super) rate: f64,
}

impl Pace {
    pub(super) fn counted(samples: usize) -> Self {
        Self {
            samples,
            rate: COUNTED_RATE,
        }
    }

    pub(super) fn timed(seconds: u64, figures: usize) -> Self {
        let requests = seconds.saturating_mul(TIMED_RATE.into());
        let samples = (requests / figures as u64).max(SAMPLES_MIN.into());
        Self {
            samples: usize::try_from(samples).unwrap_or(usize::MAX),
            rate: TIMED_RATE.into(),
        }
    }

    /// How long it takes to send the requests for so many figures.
    pub(super) fn time(self, figures: usize) -> Duration {
        let seconds = self.samples as f64 * figures as f64 / self.rate;
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }
}
