//! The hybrid logical clock of a node. It reads no clock itself: the wall time is an argument.

use hybrid_logical_clock::HybridLogicalClock;

use crate::model::time::micros;
use crate::{Duration, Timestamp, Wall};

/// A hybrid logical clock.
///
/// Invariant: it is never ahead of the wall clock by more than `max_offset`. It goes back only to restore that, after the wall
/// clock was set back. State machines do not rely on it: they give each write a later timestamp than the one before.
#[derive(Clone, Debug)]
pub(crate) struct Hlc {
    clock: HybridLogicalClock,
    max_offset: Duration,
}

impl Hlc {
    /// A clock whose next timestamp is later than `start`.
    pub(crate) fn new(start: Timestamp, max_offset: Duration) -> Self {
        Self {
            clock: clock_at(start),
            max_offset,
        }
    }

    /// Follows a change of the limit. If the clock is too far ahead for a lower one, it goes back with its next timestamp.
    pub(crate) fn set_max_offset(&mut self, max_offset: Duration) {
        self.max_offset = max_offset;
    }

    /// Returns a new timestamp, later than all that this clock has returned or followed.
    pub(crate) fn stamp(&mut self, wall: Wall) -> Timestamp {
        if self.reading().micros > self.limit(wall) {
            self.clock = clock_at(Timestamp::ZERO);
        }
        if wall.0 > self.clock.physical {
            self.clock = HybridLogicalClock::new(wall.0);
        } else if self.clock.logical == u32::MAX {
            self.clock = HybridLogicalClock::new(self.clock.physical.saturating_add(1));
        } else {
            // With these arguments, `update` adds 1 to the logical part. With others it may set the clock back.
            let own = self.clock;
            self.clock.update(&own, wall.0);
        }
        self.reading()
    }

    /// Raises the clock to a timestamp from elsewhere, unless that is more than `max_offset` ahead of the wall clock.
    pub(crate) fn update(&mut self, wall: Wall, seen: Timestamp) {
        if seen > self.reading() && seen.micros <= self.limit(wall) {
            self.clock = clock_at(seen);
        }
    }

    fn reading(&self) -> Timestamp {
        Timestamp {
            micros: self.clock.physical,
            logical: self.clock.logical,
        }
    }

    fn limit(&self, wall: Wall) -> u64 {
        wall.0.saturating_add(micros(self.max_offset))
    }
}

fn clock_at(time: Timestamp) -> HybridLogicalClock {
    HybridLogicalClock::new_with_both_physical_and_logical_clock_time(time.micros, time.logical)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OFFSET: Duration = Duration::from_millis(500);

    fn at(micros: u64, logical: u32) -> Timestamp {
        Timestamp { micros, logical }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Stamp(u64),
        Follow(u64, Timestamp),
    }

    fn timestamps() -> impl Strategy<Value = Timestamp> {
        let logical = prop_oneof![0u32..5, Just(u32::MAX - 1), Just(u32::MAX)];
        (0u64..3_000_000, logical).prop_map(|(micros, logical)| at(micros, logical))
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0u64..2_000_000).prop_map(Step::Stamp),
            (0u64..2_000_000, timestamps()).prop_map(|(wall, seen)| Step::Follow(wall, seen)),
        ];
        proptest::collection::vec(step, 1..60)
    }

    proptest! {
        #[test]
        fn time_stays_in_bound_and_otherwise_never_goes_back(steps in steps()) {
            let mut clock = Hlc::new(Timestamp::ZERO, OFFSET);
            for step in steps {
                let before = clock.reading();
                match step {
                    Step::Stamp(wall) => {
                        let stamp = clock.stamp(Wall(wall));
                        prop_assert_eq!(stamp, clock.reading());
                        // One microsecond more if the logical part was full.
                        prop_assert!(stamp.micros <= wall + 500_001);
                        if before.micros <= wall + 500_000 {
                            prop_assert!(stamp > before, "strictly, though the wall clock jumps");
                        }
                    }
                    Step::Follow(wall, seen) => {
                        clock.update(Wall(wall), seen);
                        let is_ahead = seen.micros > wall + 500_000;
                        let expected = if is_ahead { before } else { before.max(seen) };
                        prop_assert_eq!(clock.reading(), expected);
                    }
                }
            }
        }
    }

    #[test]
    fn a_clock_that_was_put_right_is_right_at_once() {
        let mut clock = Hlc::new(Timestamp::ZERO, OFFSET);
        assert_eq!(clock.stamp(Wall(3_600_000_000)), at(3_600_000_000, 0));
        assert_eq!(clock.stamp(Wall(1_000)), at(1_000, 0));
    }

    #[test]
    fn full_logical_part_carries_over() {
        let mut clock = Hlc::new(at(1_000, u32::MAX), OFFSET);
        assert_eq!(clock.stamp(Wall(10)), at(1_001, 0));
    }

    #[test]
    fn the_end_of_time_does_not_panic() {
        let end = at(u64::MAX, u32::MAX);
        let mut clock = Hlc::new(end, OFFSET);
        assert!(clock.stamp(Wall(u64::MAX)) <= end);
        clock.update(Wall(u64::MAX), end);
    }
}
