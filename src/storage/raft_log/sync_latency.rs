//! The time that a sync takes even with little data.
//!
//! A large sync may be slow because of the disk's latency or of its rate. Admission must let more in for the first, and less for the
//! second. So if all syncs are large, the log makes an empty one now and then: a *probe*.

use std::time::Duration;

use super::wal::SMALL_WRITE_BYTES_MAX;

/// A smaller change of the latency does not change what the node admits.
const TOLERANCE: Duration = Duration::from_millis(25);
/// So many syncs that the latency does not explain call for a probe.
const PROBE_EVERY: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct SyncLatency {
    latest: Duration,
    /// Whether `latest` was a rise, which may have been a pause.
    is_doubtful: bool,
    unexplained_syncs: u32,
}

impl SyncLatency {
    pub(crate) fn get(&self) -> Duration {
        self.latest
    }

    pub(crate) fn on_sync(&mut self, bytes: u64, time: Duration) {
        let is_longer = time >= self.latest + TOLERANCE;

        if bytes <= SMALL_WRITE_BYTES_MAX {
            self.latest = time;
            self.is_doubtful = is_longer;
            self.unexplained_syncs = 0;
        } else if self.is_doubtful {
            self.unexplained_syncs = PROBE_EVERY;
        } else {
            self.latest = self.latest.min(time);
            self.unexplained_syncs += u32::from(is_longer);
        }
    }

    pub(crate) fn needs_probe(&self) -> bool {
        self.unexplained_syncs >= PROBE_EVERY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: u64 = SMALL_WRITE_BYTES_MAX + 1;
    const SLOW: Duration = Duration::from_millis(300);
    const QUICK: Duration = Duration::from_millis(1);

    /// Returns the number of probes.
    fn sync(latency: &mut SyncLatency, count: u32, large: Duration, empty: Duration) -> u32 {
        let mut probes = 0;
        for _ in 0..count {
            latency.on_sync(LARGE, large);
            if latency.needs_probe() {
                latency.on_sync(0, empty);
                probes += 1;
            }
        }
        probes
    }

    #[test]
    fn a_high_latency_costs_two_probes_and_a_low_rate_is_not_taken_for_one() {
        for (large, empty, probes) in [(QUICK, QUICK, 0), (SLOW, SLOW, 2), (SLOW, QUICK, 10)] {
            let mut latency = SyncLatency::default();
            latency.on_sync(SMALL_WRITE_BYTES_MAX, QUICK);

            assert_eq!(sync(&mut latency, 40, large, empty), probes);
            assert_eq!(latency.get(), empty);
        }
    }

    #[test]
    fn a_pause_counts_only_until_the_next_sync() {
        let mut latency = SyncLatency::default();
        latency.on_sync(0, SLOW);

        sync(&mut latency, 1, SLOW, QUICK);
        assert_eq!(latency.get(), QUICK);
    }
}
