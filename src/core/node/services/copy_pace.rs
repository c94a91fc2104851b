//! Keeps the copies of replicas on a node below `copy_bytes_per_second`.

use crate::{Duration, Time};

/// A chunk of a snapshot is requested this long before the limit allows it, because ticks are not precise.
const AHEAD_MAX: Duration = Duration::from_millis(100);
/// Debts are kept in millionths of a byte, so that even one byte per second pays something in each tick.
const PARTS_PER_BYTE: u128 = 1_000_000;

/// What a node has copied ahead of its limit.
///
/// The debt is an amount of bytes, and not the time at which it will be paid. One chunk at a mistakenly low rate would put that time
/// hours ahead, and a corrected rate would not bring it back.
#[derive(Debug)]
pub(crate) struct CopyPace {
    debt: u128,
    paid_at: Time,
}

impl CopyPace {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            debt: 0,
            paid_at: now,
        }
    }

    /// Pays for the time that has passed. Each tick does so, or a later rate would count for the time before it was set.
    pub(crate) fn pay(&mut self, now: Time, bytes_per_second: u64) {
        let elapsed = now.since(self.paid_at);
        self.debt = self.debt.saturating_sub(earned(elapsed, bytes_per_second));
        self.paid_at = self.paid_at.max(now);
    }

    /// Counts the bytes of a chunk that has arrived.
    pub(crate) fn count(&mut self, now: Time, bytes: usize, bytes_per_second: u64) {
        self.pay(now, bytes_per_second);
        self.debt += bytes as u128 * PARTS_PER_BYTE;
    }

    /// Whether the next chunk may be requested.
    pub(crate) fn may_copy(&self, now: Time, bytes_per_second: u64) -> bool {
        let elapsed = now.after(AHEAD_MAX).since(self.paid_at);
        self.debt <= earned(elapsed, bytes_per_second)
    }
}

/// The debt that a time pays.
fn earned(time: Duration, bytes_per_second: u64) -> u128 {
    time.as_micros() * u128::from(bytes_per_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn the_lowest_rate_pays_its_debt_tick_by_tick() {
        let mut pace = CopyPace::new(Time(0));
        pace.count(Time(0), 10, 1);

        for tick in 1..=99 {
            let now = Time(tick * SECOND / 10);
            pace.pay(now, 1);
            assert_eq!(pace.may_copy(now, 1), tick == 99, "{tick}");
        }
    }

    #[test]
    fn an_idle_time_earns_no_credit() {
        let mut pace = CopyPace::new(Time(0));
        pace.count(Time(100 * SECOND), 1_000, 1_000);

        assert!(!pace.may_copy(Time(100 * SECOND), 1_000));
        assert!(pace.may_copy(Time(101 * SECOND), 1_000));
    }
}
