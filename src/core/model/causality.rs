//! Change numbers, version vectors, and what a region knows about a partition.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{RegionId, Timestamp, Wall};

/// The origin of changes: one incarnation of a region. If a region loses its majority and is bootstrapped again, it becomes a
/// new origin, so that it never uses a change number twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The region.
    pub region: RegionId,
    /// Greater for each new incarnation. Usually the time at which it began, in seconds since 1970.
    pub incarnation: u32,
}

/// The id of a change: the n-th that an origin made in a partition. Numbers start at 1 and have no gaps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Dot {
    /// The region that made it, and its incarnation.
    pub origin: Origin,
    /// Its change number.
    pub number: u64,
}

impl Dot {
    /// No change.
    pub const NONE: Self = Self {
        origin: Origin {
            region: RegionId(0),
            incarnation: 0,
        },
        number: 0,
    };
}

/// A version vector. For each origin it includes all changes up to a number. Entries are never removed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct VersionVector(BTreeMap<Origin, u64>);

impl VersionVector {
    /// The last change number of an origin, or 0.
    pub fn get(&self, origin: Origin) -> u64 {
        self.0.get(&origin).copied().unwrap_or(0)
    }

    /// Whether it includes a change.
    pub fn covers(&self, dot: Dot) -> bool {
        dot.number <= self.get(dot.origin)
    }

    /// Whether it includes all changes of the other one.
    pub fn includes(&self, other: &Self) -> bool {
        other.iter().all(|dot| self.covers(dot))
    }

    /// Adds a change, and all before it from the same origin.
    pub fn add(&mut self, dot: Dot) {
        if dot.number > 0 {
            let number = self.0.entry(dot.origin).or_default();
            *number = dot.number.max(*number);
        }
    }

    /// Adds all changes of the other one.
    pub fn join(&mut self, other: &Self) {
        for dot in other.iter() {
            self.add(dot);
        }
    }

    /// The changes that both include.
    #[must_use]
    pub fn meet(&self, other: &Self) -> Self {
        let both = self.iter().map(|dot| Dot {
            number: dot.number.min(other.get(dot.origin)),
            ..dot
        });
        both.filter(|dot| dot.number > 0).collect()
    }

    /// The last change of each origin.
    pub fn iter(&self) -> impl Iterator<Item = Dot> {
        self.0
            .iter()
            .map(|(&origin, &number)| Dot { origin, number })
    }

    /// Whether it includes those changes of `other` that a region has made.
    pub(crate) fn includes_region(&self, region: RegionId, other: &Self) -> bool {
        other
            .iter()
            .all(|dot| dot.origin.region != region || self.covers(dot))
    }

    /// Whether it includes no change.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of origins.
    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl FromIterator<Dot> for VersionVector {
    fn from_iter<T: IntoIterator<Item = Dot>>(dots: T) -> Self {
        let mut vector = Self::default();
        for dot in dots {
            vector.add(dot);
        }
        vector
    }
}

/// What a region knows about a partition: the changes that it has applied, and those whose tombstones it has collected. Regions
/// send this with every status, page and reply.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Coverage {
    /// The applied changes.
    pub applied: VersionVector,
    /// Tombstones of these changes may have been deleted, because all regions have the changes.
    pub collected: VersionVector,
    /// Values that had expired by then may have been deleted, too.
    pub collected_at: Timestamp,
    /// The latest known incarnation of each region.
    pub incarnations: BTreeMap<RegionId, u32>,
    /// For each region, a timestamp that none of its applied changes exceeds.
    pub latest: BTreeMap<RegionId, Timestamp>,
}

impl Coverage {
    /// Raises [`Coverage::latest`].
    pub(crate) fn raise_latest(&mut self, latest: impl IntoIterator<Item = (RegionId, Timestamp)>) {
        for (region, timestamp) in latest {
            let known = self.latest.entry(region).or_default();
            *known = timestamp.max(*known);
        }
    }

    /// Whether `other`, which lacks a version that this region has, has deleted it. If not, `other` has never received it, or
    /// has lost it.
    ///
    /// `other` has deleted the version if it had applied it, and has since collected tombstones that this region may lack.
    pub(crate) fn was_deleted_at(&self, dot: Dot, other: &Self) -> bool {
        other.applied.covers(dot) && !self.applied.includes(&other.collected)
    }

    /// Whether more than one region has, or has had, the partition.
    pub(crate) fn knows_several_regions(&self) -> bool {
        self.incarnations.len() > 1
    }

    /// A new origin for a region. Its incarnation is greater than all that this region knows of.
    pub(crate) fn new_origin(&self, region: RegionId, wall: Wall) -> Origin {
        let seconds = u32::try_from(wall.0 / 1_000_000).unwrap_or(u32::MAX);
        let known = self.incarnations.get(&region);
        let next = known.map_or(0, |known| known.saturating_add(1));
        Origin {
            region,
            incarnation: seconds.max(next),
        }
    }

    /// Whether this region knows all incarnations that the other one knows.
    pub(crate) fn knows_incarnations_of(&self, other: &Self) -> bool {
        let known = |(region, incarnation)| self.incarnations.get(region) >= Some(incarnation);
        other.incarnations.iter().all(known)
    }
}
