//! Spreads what a region has missed over some seconds. Sent at once, it would take all processors of both regions from their clients.

use crate::{Duration, Time};

/// What has gathered in an outage is sent in this part of its time.
const SPEED_UP: u32 = 7;
/// But it is held back for this long at most. A larger backlog goes as fast as the other region merges it.
const SPREAD_MAX: Duration = Duration::from_secs(8);

/// The time after a region has returned.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatchUp {
    ends_at: Time,
    spread: Duration,
}

impl CatchUp {
    pub(super) fn new(now: Time, outage: Duration) -> Self {
        let spread = (outage / SPEED_UP).min(SPREAD_MAX);
        Self {
            ends_at: now.after(spread),
            spread,
        }
    }

    /// So many of the latest changes must still wait, if the region had missed `backlog`.
    pub(super) fn held_back(self, now: Time, backlog: u64) -> u64 {
        let left = self.ends_at.since(now).as_micros();
        let held = (u128::from(backlog) * left).checked_div(self.spread.as_micros());
        held.and_then(|held| u64::try_from(held).ok()).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_released_evenly_and_soon() {
        let at = |seconds| Time(0).after(Duration::from_secs(seconds));
        let held = |outage| {
            let catch_up = CatchUp::new(at(100), Duration::from_secs(outage));
            [100, 101, 104, 108, 200].map(|now| catch_up.held_back(at(now), 600))
        };
        assert_eq!(held(14), [600, 300, 0, 0, 0]);
        assert_eq!(held(86_400), [600, 525, 300, 0, 0]);
        assert_eq!(CatchUp::default().held_back(at(0), 600), 0);
    }
}
