//! The flushes and deleted tables that one backup has seen, and the time that is just before each.
//!
//! The feed reports them beside its records. They are kept in manifests and in the headers of segments, so `backup list` reads no data.
//! They have no key and no value. The only name that a client has chosen is that of a deleted table, which an encrypted
//! backup does not keep readable.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_core::Wall;
use sterna_wire::feed::{BulkDeletion, DeletionScope};

use super::comparison::Comparison;
use super::time::PRECISION_MICROS;

/// How many deletions a backup keeps for a keyspace. Each segment of a follower repeats them.
const SIGHTINGS_MAX: usize = 200;
/// Partitions begin the same flush at most this far apart, even if one of them needs a new leader.
const SPREAD_MAX_MICROS: u64 = 60_000_000;
/// A time that was cut to whole seconds may lie this much before its event.
const TRUNCATION_MICROS: u64 = 1_000_000;

/// A flush or a deleted table, as one backup has seen it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sighting {
    #[serde(flatten)]
    pub(crate) scope: DeletionScope,
    pub(crate) region: String,
    /// The times of its first and its latest deletion, by the clocks of the cluster.
    pub(crate) began: Wall,
    ended: Wall,
    pub(crate) keys: u64,
    /// When the feed first reported it. This and the following times are those of the backup's clock.
    pub(crate) seen: Wall,
    /// The time to restore in order to undo it.
    pub(crate) before: Wall,
    /// When a follower last saw it delete more.
    active_until: Wall,
    /// Whether the state before it is complete, if this backup has asked the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) comparison: Option<Comparison>,
    /// By partition, when it began there, and how many keys it has deleted.
    #[serde(skip)]
    partitions: BTreeMap<u16, (Wall, u64)>,
}

/// The circumstances in which a page of the feed has arrived.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) at: Wall,
    /// For a follower: when it began, and the time of its last restore point before the page.
    pub(crate) follower: Option<(Wall, Wall)>,
}

/// Adds what a page reports to the sightings of its keyspace.
pub(crate) fn record(sightings: &mut Vec<Sighting>, reported: &[BulkDeletion], arrival: Arrival) {
    for part in reported {
        let began = wall(part.began_ms);
        let is_alike = |it: &&mut Sighting| it.scope == part.scope && it.region == part.region;

        // The partitions of a flush share no id. So a new part joins the nearest flush that lacks its partition.
        let distance = |it: &Sighting| match it.partitions.get(&part.partition) {
            Some((known, _)) => (*known == began).then_some(0),
            None => Some(1 + it.began.0.abs_diff(began.0)).filter(|it| *it <= SPREAD_MAX_MICROS),
        };
        let alike = sightings.iter_mut().filter(is_alike);
        let candidates = alike.filter_map(|it| Some((distance(it)?, it)));

        match candidates.min_by_key(|(distance, _)| *distance) {
            Some((_, sighting)) => sighting.add(part, arrival),
            None => sightings.push(Sighting::new(part, arrival)),
        }
    }

    if sightings.len() > SIGHTINGS_MAX {
        sightings.sort_by_key(|it| it.began);
        sightings.drain(..sightings.len() - SIGHTINGS_MAX);
    }
}

impl Sighting {
    fn new(part: &BulkDeletion, arrival: Arrival) -> Self {
        let mut sighting = Self {
            scope: part.scope.clone(),
            region: part.region.clone(),
            began: wall(part.began_ms),
            ended: Wall(0),
            keys: 0,
            seen: arrival.at,
            before: arrival.time_before(part),
            active_until: Wall(0),
            comparison: None,
            partitions: BTreeMap::new(),
        };
        sighting.add(part, arrival);
        sighting
    }

    fn add(&mut self, part: &BulkDeletion, arrival: Arrival) {
        let began = wall(part.began_ms);
        let known = self.partitions.insert(part.partition, (began, part.keys));
        let known_keys = known.map_or(0, |(_, keys)| keys);

        self.keys = self.keys - known_keys + part.keys;
        self.began = self.began.min(began);
        self.ended = self.ended.max(wall(part.ended_ms));
        self.before = self.before.min(arrival.time_before(part));
        if known_keys != part.keys && arrival.last_point_without(part).is_some() {
            self.active_until = arrival.at;
        }
    }

    /// Whether a sighting that begins no earlier than this one has its scope and region, and begins before it ends.
    pub(crate) fn overlaps(&self, later: &Self) -> bool {
        self.scope == later.scope && self.region == later.region && later.began <= self.ended
    }

    /// Includes another command that the same backup has seen.
    pub(crate) fn add_command(&mut self, other: &Self) {
        self.keys += other.keys;
        self.ended = self.ended.max(other.ended);
        self.seen = self.seen.min(other.seen);
        self.before = self.before.min(other.before);
        self.active_until = self.active_until.max(other.active_until);
    }

    /// Includes what another backup has seen of the same command.
    pub(crate) fn merge(&mut self, other: &Self) {
        if other.ended > self.ended {
            // A backup of changes lacks the partitions that had finished before it.
            self.ended = other.ended;
            self.keys = self.keys.max(other.keys);
        } else if other.ended == self.ended && other.seen < self.seen {
            // After a growth, several partitions report the keys of one. So of two complete counts, the earlier one is right.
            self.keys = other.keys;
        }
        if other.seen < self.seen {
            self.seen = other.seen;
            self.before = other.before;
        }
        self.active_until = self.active_until.max(other.active_until);
    }

    /// Whether there is anything to undo.
    pub(crate) fn has_deleted(&self) -> bool {
        self.keys > 0 || self.table().is_some()
    }

    /// Whether another backup has seen the same command, and as much of it. The name of a table may be encrypted there.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        (&self.region, self.began, self.ended) == (&other.region, other.began, other.ended)
    }

    /// Whether a sighting is of this deletion, which may consist of several commands.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.overlaps(other) && self.began <= other.began
    }

    /// When it has ended, by the clocks of the cluster.
    pub(crate) fn ended(&self) -> Wall {
        self.ended
    }

    /// When the feed last reported something new of it.
    pub(crate) fn last_seen(&self) -> Wall {
        self.seen.max(self.active_until)
    }

    /// What the feed has reported for a partition. One entry stands for a deleted table in all of them.
    pub(crate) fn part(&self, partition: u16) -> Option<BulkDeletion> {
        let (began, keys) = match self.table() {
            Some(_) => (self.began, 0),
            None => *self.partitions.get(&partition)?,
        };
        Some(BulkDeletion {
            scope: self.scope.clone(),
            region: self.region.clone(),
            partition,
            began_ms: began.0 / 1000,
            ended_ms: self.ended.0 / 1000,
            keys,
        })
    }

    pub(crate) fn table(&self) -> Option<&str> {
        match &self.scope {
            DeletionScope::Table { table } => Some(table),
            DeletionScope::AllDatabases | DeletionScope::Database { .. } => None,
        }
    }

    /// Removes the name of a table.
    pub(crate) fn redact(&mut self) {
        if let DeletionScope::Table { table } = &mut self.scope {
            table.clear();
        }
    }

    /// Whether it is about a table whose name is encrypted.
    pub(crate) fn is_redacted(&self) -> bool {
        self.table() == Some("")
    }

    /// Whether a log may give this time for the command: that of its start or of its reply, perhaps in whole seconds.
    pub(crate) fn happened_at(&self, time: Wall) -> bool {
        self.began.0 < time.0 + TRUNCATION_MICROS && time.0 <= self.ended.0 + PRECISION_MICROS
    }

    /// Whether the state for a time may have some of its deletions, and lack others.
    pub(crate) fn is_under_way_at(&self, time: Wall) -> bool {
        let end = self.ended.max(self.active_until);
        self.before < time && time.0 <= end.0 + PRECISION_MICROS
    }
}

impl Arrival {
    /// The latest time whose state has nothing of a part that is new in this page.
    fn time_before(self, part: &BulkDeletion) -> Wall {
        // If the clocks differ, the page may have arrived before the time of the deletion.
        let just_before_page = Wall(self.at.0.saturating_sub(1000));
        let last_point = self.last_point_without(part).unwrap_or_default();
        wall(part.began_ms).max(last_point).min(just_before_page)
    }

    /// The last restore point, if it surely has nothing of a new part. It may be later than a flush that has come from another region.
    fn last_point_without(self, part: &BulkDeletion) -> Option<Wall> {
        let (follower_began, last_point) = self.follower?;

        // The deletions of a flush come in the same changes as its entry, but other partitions and regions may drop a table ahead of that.
        // And the feed repeats old entries, whose deletions are in the follower's base.
        let is_flush = !matches!(part.scope, DeletionScope::Table { .. });
        (is_flush && wall(part.began_ms) > follower_began).then_some(last_point)
    }
}

pub(crate) fn wall(millis: u64) -> Wall {
    Wall(millis.saturating_mul(1000))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn flush(
        partition: u16,
        (began_ms, ended_ms): (u64, u64),
        keys: u64,
    ) -> BulkDeletion {
        BulkDeletion {
            scope: DeletionScope::AllDatabases,
            region: "eu".to_owned(),
            partition,
            began_ms,
            ended_ms,
            keys,
        }
    }

    /// A page for a follower that began at 1,000 ms.
    fn arrival(last_point_ms: u64, at_ms: u64) -> Arrival {
        Arrival {
            at: wall(at_ms),
            follower: Some((wall(1_000), wall(last_point_ms))),
        }
    }

    #[test]
    fn the_pages_and_partitions_of_a_flush_are_one_deletion_and_the_next_flush_is_another() {
        let mut sightings = Vec::new();
        let first = [flush(0, (5_000, 5_010), 10), flush(1, (5_002, 5_002), 0)];
        record(&mut sightings, &first, arrival(4_800, 5_300));
        // The third partition has needed a new leader, and the others have been flushed again by then.
        let second = [
            flush(0, (5_000, 5_400), 30),
            flush(0, (30_000, 30_000), 1),
            flush(1, (5_002, 5_002), 0),
            flush(1, (30_001, 30_001), 2),
            flush(2, (12_000, 12_000), 5),
            flush(2, (30_002, 30_002), 4),
        ];
        record(&mut sightings, &second, arrival(5_300, 30_100));

        let found = sightings.iter().map(|it| (it.before, it.ended, it.keys));
        let wanted = [
            (wall(5_000), wall(12_000), 35),
            (wall(30_000), wall(30_002), 7),
        ];
        assert_eq!(Vec::from_iter(found), wanted);
    }

    #[test]
    fn the_time_before_a_deletion_has_nothing_of_it() {
        let table = BulkDeletion {
            scope: DeletionScope::Table { table: "t".into() },
            ..flush(0, (5_000, 5_000), 0)
        };
        for (case, part, arrival, before_ms) in [
            (
                "usual",
                flush(0, (5_000, 5_000), 1),
                arrival(4_800, 5_300),
                5_000,
            ),
            (
                "the region lags",
                flush(0, (5_000, 5_000), 1),
                arrival(9_000, 9_500),
                9_000,
            ),
            (
                "the follower's clock is slow",
                flush(0, (5_000, 5_000), 1),
                arrival(3_000, 3_500),
                3_499,
            ),
            (
                "an old entry comes again",
                flush(0, (500, 500), 1),
                arrival(9_000, 9_500),
                500,
            ),
            (
                "a drop may precede its entry",
                table,
                arrival(5_100, 5_600),
                5_000,
            ),
        ] {
            assert_eq!(arrival.time_before(&part), wall(before_ms), "{case}");
        }
    }

    #[test]
    fn a_backup_keeps_the_newest_deletions() {
        let all = (0..=SIGHTINGS_MAX as u64).map(|at| flush(0, (at, at), 1));
        let mut sightings = Vec::new();
        record(&mut sightings, &Vec::from_iter(all), arrival(0, 9_000));

        assert_eq!(
            (sightings.len(), sightings[0].began),
            (SIGHTINGS_MAX, wall(1))
        );
    }
}
