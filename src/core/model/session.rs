//! Sessions: what a client has seen, so that any region can show it at least that.
//!
//! The timestamp of a region's change says too much: the client has seen only those earlier changes that had arrived where it read.
//! If their region is lost, the others never come. So a session also records where and when the client has read them, as a *visit*.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{RegionId, Timestamp};

/// In the encoded forms, visits follow an entry with this timestamp. So without visits, they are the maps of earlier releases.
const SEPARATOR: Timestamp = Timestamp {
    micros: u64::MAX,
    logical: 0,
};
/// With more timestamps in its visits, a session gives up the earliest visit. A token must fit into a cookie.
const VISIT_ENTRIES_MAX: usize = 64;

/// The changes that a client has seen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Session {
    /// By the region that has made them.
    seen: BTreeMap<RegionId, Seen>,
    /// By the region that has shown them, if that is another one.
    visits: BTreeMap<RegionId, Visit>,
}

/// The changes of one region that a client may have seen: all up to a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Seen {
    timestamp: Timestamp,
    /// A region that has all of them.
    at: RegionId,
}

/// The changes of other regions that one region has shown to a client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Visit {
    /// The region had all of them by this time of its own clock.
    time: Timestamp,
    latest: BTreeMap<RegionId, Timestamp>,
}

/// What one answer may have shown to a client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Observation {
    /// For each region, a timestamp that none of its changes in the answer exceeds.
    pub latest: BTreeMap<RegionId, Timestamp>,
    /// The region that has answered, and a time by which it had all these changes.
    pub visit: Option<(RegionId, Timestamp)>,
}

/// Changes of one region that a session depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dependency {
    /// The region that has made them.
    pub origin: RegionId,
    /// None of them has a later timestamp.
    pub timestamp: Timestamp,
    /// A region that has all of them.
    pub at: RegionId,
    /// A time by which it had them, if that is known.
    pub visited: Option<Timestamp>,
}

impl Session {
    /// Whether the client has seen nothing.
    pub fn is_empty(&self) -> bool {
        self.seen.is_empty() && self.visits.is_empty()
    }

    /// Adds what a client has written or read at a region: for each origin region, the latest timestamp.
    pub fn see(&mut self, at: RegionId, latest: impl IntoIterator<Item = (RegionId, Timestamp)>) {
        for (region, timestamp) in latest {
            let seen = self.seen.entry(region).or_insert(Seen { timestamp, at });
            seen.timestamp = timestamp.max(seen.timestamp);
            if seen.at != at {
                // The client has read these changes at two regions. Only their origin certainly has all of them.
                seen.at = region;
            }
        }
    }

    /// Adds the answer to a request that the client has sent to the region `asked`.
    pub fn observe(&mut self, asked: RegionId, observation: Observation) {
        let Some((at, time)) = observation.visit else {
            return self.see(asked, observation.latest);
        };

        for (origin, timestamp) in observation.latest {
            let visited = (origin != at).then_some(time);
            self.add(Dependency {
                origin,
                timestamp,
                at,
                visited,
            });
        }
        self.limit_visits();
    }

    /// Adds all that another session has seen.
    pub fn join(&mut self, other: &Self) {
        for dependency in other.dependencies() {
            self.add(dependency);
        }
        self.limit_visits();
    }

    /// All that the client has seen. An origin may occur several times.
    pub fn dependencies(&self) -> impl Iterator<Item = Dependency> {
        let seen = self
            .seen
            .iter()
            .map(|(&origin, &Seen { timestamp, at })| Dependency {
                origin,
                timestamp,
                at,
                visited: None,
            });
        let visits = self.visits.iter().flat_map(|(&at, visit)| {
            let visited = Some(visit.time);
            visit
                .latest
                .iter()
                .map(move |(&origin, &timestamp)| Dependency {
                    origin,
                    timestamp,
                    at,
                    visited,
                })
        });
        seen.chain(visits)
    }

    /// The latest timestamp. The client's next write gets a later one.
    pub fn latest(&self) -> Timestamp {
        let times = self.dependencies().map(|it| it.timestamp);
        times.max().unwrap_or_default()
    }

    fn add(&mut self, dependency: Dependency) {
        let Dependency {
            origin,
            timestamp,
            at,
            visited,
        } = dependency;
        let Some(time) = visited else {
            return self.see(at, [(origin, timestamp)]);
        };

        let visit = self.visits.entry(at).or_default();
        visit.time = visit.time.max(time);
        let latest = visit.latest.entry(origin).or_default();
        *latest = timestamp.max(*latest);
    }

    /// Forgetting a visit is safe: the session then waits for all changes of the origin up to its timestamp.
    fn limit_visits(&mut self) {
        let entries = |it: &Self| {
            it.visits
                .values()
                .map(|visit| visit.latest.len())
                .sum::<usize>()
        };
        while entries(self) > VISIT_ENTRIES_MAX
            && let Some((&at, _)) = self.visits.iter().min_by_key(|(_, visit)| visit.time)
            && let Some(earliest) = self.visits.remove(&at)
        {
            self.see(at, earliest.latest);
        }
    }
}

/// A visit is an entry for its own region, which has its time, and one for each origin.
impl Serialize for Session {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.visits.is_empty() {
            return serializer.collect_seq(&self.seen);
        }

        let mut entries = Vec::from_iter(self.seen.iter().map(|(origin, seen)| (*origin, *seen)));
        entries.push((
            RegionId(0),
            Seen {
                timestamp: SEPARATOR,
                at: RegionId(0),
            },
        ));
        for (&at, visit) in &self.visits {
            entries.push((
                at,
                Seen {
                    timestamp: visit.time,
                    at,
                },
            ));
            for (&origin, &timestamp) in &visit.latest {
                entries.push((origin, Seen { timestamp, at }));
            }
        }
        entries.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Session {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut entries = Vec::<(RegionId, Seen)>::deserialize(deserializer)?.into_iter();
        let seen = entries
            .by_ref()
            .take_while(|(_, seen)| seen.timestamp != SEPARATOR)
            .collect();

        let mut visits: BTreeMap<RegionId, Visit> = BTreeMap::new();
        for (origin, Seen { timestamp, at }) in entries {
            let visit = visits.entry(at).or_default();
            if origin == at {
                visit.time = timestamp;
            } else {
                visit.latest.insert(origin, timestamp);
            }
        }
        Ok(Self { seen, visits })
    }
}

impl Serialize for Observation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut entries = Vec::from_iter(self.latest.iter().map(|(origin, at)| (*origin, *at)));
        if let Some(visit) = self.visit {
            entries.extend([(RegionId(0), SEPARATOR), visit]);
        }
        entries.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Observation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut entries = Vec::<(RegionId, Timestamp)>::deserialize(deserializer)?.into_iter();
        let latest = entries
            .by_ref()
            .take_while(|(_, at)| *at != SEPARATOR)
            .collect();
        Ok(Self {
            latest,
            visit: entries.next(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Wall;
    use crate::model::codec;

    const SEPARATOR_BYTES: &[u8] = &[0, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1, 0];

    fn read_at(
        region: u32,
        time: u64,
        latest: impl IntoIterator<Item = (u32, u64)>,
    ) -> Observation {
        let entry = |(region, micros)| (RegionId(region), Timestamp::at(Wall(micros)));
        Observation {
            latest: latest.into_iter().map(entry).collect(),
            visit: Some(entry((region, time))),
        }
    }

    #[test]
    fn the_encoded_bytes_never_change() {
        let observation = read_at(2, 9, [(1, 5), (2, 6)]);
        let bytes = codec::encode(1, &observation);
        assert_eq!(
            bytes,
            [&[1, 4, 1, 5, 0, 2, 6, 0], SEPARATOR_BYTES, &[2, 9, 0]].concat()
        );
        assert_eq!(
            codec::decode::<Observation>(1, &bytes).unwrap(),
            observation
        );

        let mut session = Session::default();
        session.observe(RegionId(3), observation);
        let bytes = codec::encode(1, &session);
        assert_eq!(
            bytes,
            [
                &[1, 4, 2, 6, 0, 2],
                SEPARATOR_BYTES,
                &[0, 2, 9, 0, 2, 1, 5, 0, 2]
            ]
            .concat()
        );
        assert_eq!(codec::decode::<Session>(1, &bytes).unwrap(), session);
    }

    #[test]
    fn without_visits_the_bytes_are_those_of_earlier_releases() {
        let observation = Observation {
            visit: None,
            ..read_at(2, 9, [(1, 5), (2, 6)])
        };
        assert_eq!(
            codec::encode(1, &observation),
            codec::encode(1, &observation.latest)
        );

        let mut session = Session::default();
        session.observe(RegionId(2), observation);
        assert_eq!(codec::encode(1, &session), codec::encode(1, &session.seen));
    }

    #[test]
    fn a_session_of_thirty_regions_stays_small_and_forgets_nothing() {
        let mut session = Session::default();
        for region in 1..=30 {
            let time = u64::from(region);
            let latest = (1..=30).map(|origin| (origin, 100 - time));
            session.observe(RegionId(region), read_at(region, time, latest));
        }

        assert!(session.dependencies().count() <= VISIT_ENTRIES_MAX + 30);
        assert_eq!(
            session
                .dependencies()
                .filter(|it| it.timestamp.micros == 99)
                .count(),
            30
        );
    }
}
