//! Holds the writer to the limit that the [compaction backlog](super::backlog) sets, and lets short bursts pass.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::mutex::lock;

/// The load is an average over about this time.
const WINDOW: Duration = Duration::from_millis(500);
/// Below this load, compactions may pause for half of their time. That halves the limit, and still slows no write.
const LOAD_LIGHT: f64 = 0.25;
/// The load of a writer that is being slowed stays above this between its batches.
const LOAD_SLOWED: f64 = 0.9;

/// Knows the load: the recent rate of writes as a share of their limit.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// The time of the last batch, and the load after it.
    last: Mutex<Option<(Instant, f64)>>,
}

impl Throttle {
    /// Counts a batch that takes `time` at the limit. Returns the pause after which the load is no more than 1.
    ///
    /// The pause grows only with the logarithm of a very large batch. What that leaves unpaid lowers the next limit.
    pub(crate) fn on_batch(&self, time: Duration, now: Instant) -> Duration {
        let load = self.load(now) + time.div_duration_f64(WINDOW);
        *lock(&self.last) = Some((now, load));

        WINDOW.mul_f64(load.max(1.0).ln())
    }

    pub(super) fn is_load_light(&self, now: Instant) -> bool {
        self.load(now) < LOAD_LIGHT
    }

    pub(crate) fn is_slowing(&self, now: Instant) -> bool {
        self.load(now) > LOAD_SLOWED
    }

    fn load(&self, now: Instant) -> f64 {
        let Some((at, load)) = *lock(&self.last) else {
            return 0.0;
        };

        let windows = now.saturating_duration_since(at).div_duration_f64(WINDOW);
        load * (-windows).exp()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: Duration = Duration::from_millis(10);

    /// Offers 1,000 batches with this gap. Returns the sum of the pauses, whether the load is light, and whether writes are slowed.
    fn offer(gap: Duration) -> (Duration, bool, bool) {
        let throttle = Throttle::default();
        let mut now = Instant::now();
        let mut pauses = Duration::ZERO;

        for _ in 0..1_000 {
            let pause = throttle.on_batch(BATCH, now);
            pauses += pause;
            now += pause + gap;
        }
        (
            pauses,
            throttle.is_load_light(now),
            throttle.is_slowing(now),
        )
    }

    #[test]
    fn only_writes_above_the_limit_wait() {
        assert_eq!(offer(BATCH * 5), (Duration::ZERO, true, false));
        assert_eq!(offer(BATCH * 5 / 4), (Duration::ZERO, false, false));

        let (pauses, is_light, is_slowing) = offer(Duration::ZERO);
        assert_eq!((pauses.as_secs(), is_light, is_slowing), (9, false, true));
    }

    #[test]
    fn a_very_large_batch_causes_no_long_stall() {
        let pause = Throttle::default().on_batch(Duration::from_secs(20), Instant::now());
        assert_eq!(pause.as_secs(), 1);
    }
}
