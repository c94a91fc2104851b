//! Watermarks: which changes a region had in a partition by some time. They translate the timestamps of a session into changes.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::{RegionId, Timestamp, VersionVector};

/// During a backlog, so many watermarks of a region are kept. Without one, a session waits for the next.
const KEPT_MAX: usize = 32;

/// What the leader of a partition promises about its region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watermark {
    /// The region.
    pub region: RegionId,
    /// Its clients' writes up to this timestamp are among the `changes`, and so is all that it has shown until then.
    pub timestamp: Timestamp,
    /// The changes.
    pub changes: VersionVector,
    /// When its incarnation began. Before that, it may have shown changes that it has lost.
    pub since: Timestamp,
}

impl Watermark {
    /// Whether `applied` includes those of its changes that `origin` has made.
    pub(crate) fn is_reached(&self, origin: RegionId, applied: &VersionVector) -> bool {
        applied.includes_region(origin, &self.changes)
    }
}

/// The watermarks that a replica knows, in the order of their timestamps.
#[derive(Debug, Default)]
pub(crate) struct Watermarks(BTreeMap<RegionId, VecDeque<Watermark>>);

impl Watermarks {
    /// Adds a watermark, which may come late or twice, and forgets those that a later one has made needless.
    pub(crate) fn add(&mut self, watermark: Watermark, applied: &VersionVector) {
        let known = self.0.entry(watermark.region).or_default();
        if let Err(place) = known.binary_search_by_key(&watermark.timestamp, |it| it.timestamp) {
            known.insert(place, watermark);
        }

        let last_reached = known.iter().rposition(|it| applied.includes(&it.changes));
        let mut needless = Vec::from_iter(known.drain(..last_reached.unwrap_or(0)));

        // A watermark says nothing about visits before its incarnation, so the last one of the previous incarnation is still needed.
        let since = known.front().map(|it| it.since);
        needless.retain(|it| Some(it.since) != since);
        if let Some(previous) = needless.pop() {
            known.push_front(previous);
        }

        // The first are reached soonest, and the last serve the most sessions.
        if known.len() > KEPT_MAX {
            known.remove(KEPT_MAX / 2);
        }
    }

    /// Forgets the watermarks that a wrong clock has made.
    pub(crate) fn forget_after(&mut self, limit: Timestamp) {
        for known in self.0.values_mut() {
            known.truncate(known.partition_point(|it| it.timestamp <= limit));
        }
    }

    pub(crate) fn of(&self, region: RegionId) -> impl DoubleEndedIterator<Item = &Watermark> {
        self.0.get(&region).into_iter().flatten()
    }

    /// The timestamp of a region's last watermark.
    pub(crate) fn latest(&self, region: RegionId) -> Timestamp {
        self.of(region)
            .next_back()
            .map_or(Timestamp::ZERO, |it| it.timestamp)
    }

    /// The last watermark of a region whose own changes are applied.
    pub(crate) fn last_reached(
        &self,
        region: RegionId,
        applied: &VersionVector,
    ) -> Option<&Watermark> {
        self.of(region).rfind(|it| it.is_reached(region, applied))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::codec;
    use crate::{Dot, Origin, Wall};

    const US: RegionId = RegionId(1);
    const EU: RegionId = RegionId(2);

    fn changes(number: u64) -> VersionVector {
        let origin = Origin {
            region: US,
            incarnation: 3,
        };
        [Dot { origin, number }].into_iter().collect()
    }

    fn watermark(region: RegionId, number: u64) -> Watermark {
        Watermark {
            region,
            timestamp: Timestamp::at(Wall(10 * number)),
            changes: changes(number),
            since: Timestamp::at(Wall(5)),
        }
    }

    #[test]
    fn a_long_backlog_keeps_the_first_and_the_last_in_any_order() {
        let mut known = Watermarks::default();
        for number in (1..=100).chain([7, 1, 100]) {
            known.add(watermark(US, number), &changes(2));
        }

        assert_eq!(known.of(US).count(), KEPT_MAX);
        for number in [2, 7, 100] {
            assert_eq!(
                known.last_reached(US, &changes(number)),
                Some(&watermark(US, number))
            );
        }
    }

    #[test]
    fn the_last_watermark_of_the_previous_incarnation_is_kept() {
        let renumbered = |number| Watermark {
            since: Timestamp::at(Wall(25)),
            ..watermark(US, number)
        };

        let mut known = Watermarks::default();
        for next in [
            watermark(US, 1),
            watermark(US, 2),
            renumbered(3),
            renumbered(4),
        ] {
            known.add(next, &changes(4));
        }

        assert!(known.of(US).eq(&[watermark(US, 2), renumbered(4)]));
    }

    #[test]
    fn the_stored_and_sent_bytes_never_change() {
        assert_eq!(
            codec::encode(1, &watermark(EU, 4)),
            [1, 2, 40, 0, 1, 1, 3, 4, 5, 0]
        );
    }
}
