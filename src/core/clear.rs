//! Range tombstones: one record that removes a whole collection, or an end of a list or stream.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::element::{KeyType, is_stream_entry};
use crate::{Dot, Element, VersionVector};

/// The removals from a set or map. They hide its members at once, and sweeps delete them later.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Clear {
    /// The last change that cleared or trimmed the collection.
    pub dot: Dot,
    /// The versions that are removed from all members.
    pub all: Observed,
    /// The trimmed ranges, sorted. None contains another. Since cluster version 8.
    #[serde(skip)]
    pub trims: Vec<Trim>,
}

/// The changes that a removal has seen. It spares the versions of all others.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Observed {
    /// The changes that the removing region had applied.
    pub upto: VersionVector,
    /// Changes that had arrived out of order, before earlier ones of their origin.
    pub ahead: BTreeSet<Dot>,
}

/// The removal of an end of a list or stream.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Trim {
    /// The trimmed positions.
    pub range: TrimRange,
    /// The versions that are removed at these positions.
    pub observed: Observed,
}

/// An end of a list or stream, up to and including a position.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TrimRange {
    /// The first items of a list.
    ItemsUpTo(Bytes),
    /// The last items of a list.
    ItemsFrom(Bytes),
    /// The first entries of a stream. Its history and its consumer groups do not count as entries.
    EntriesUpTo(Bytes),
}

impl Clear {
    /// Whether it removes the version that a change has given to a member.
    pub fn covers(&self, element: &Element, dot: Dot) -> bool {
        let trims = |trim: &Trim| trim.range.contains(element) && trim.observed.covers(dot);
        self.all.covers(dot) || self.trims.iter().any(trims)
    }

    /// The changes that the full clear and each trim have observed.
    pub(crate) fn observed(&self) -> impl Iterator<Item = &Observed> {
        let trims = self.trims.iter().map(|trim| &trim.observed);
        trims.chain([&self.all])
    }

    /// Its approximate size, in bytes.
    pub(crate) fn size(&self) -> usize {
        let dots = self.observed().map(|it| it.upto.len() + it.ahead.len());
        dots.sum::<usize>() * 16 + self.trims.len() * 32
    }

    /// Adds the removals of `other` to this clear.
    pub(crate) fn extend(&mut self, other: Self) {
        self.all.upto.join(&other.all.upto);
        self.all.ahead.extend(other.all.ahead);
        for trim in other.trims {
            if !self.trims.iter().any(|known| trim.is_within(known)) {
                self.trims.retain(|known| !known.is_within(&trim));
                self.trims.push(trim);
            }
        }
        self.trims.sort_unstable();
    }

    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.dot = self.dot.max(other.dot);
        self.extend(other);
        self.all.ahead.retain(|dot| !self.all.upto.covers(*dot));
        self
    }
}

impl Observed {
    /// Whether it has seen a change.
    pub fn covers(&self, dot: Dot) -> bool {
        self.upto.covers(dot) || self.ahead.contains(&dot)
    }

    pub(crate) fn is_within(&self, changes: &VersionVector) -> bool {
        changes.includes(&self.upto) && self.ahead.iter().all(|dot| changes.covers(*dot))
    }
}

impl Trim {
    /// Whether `other` removes everything that this trim does.
    fn is_within(&self, other: &Self) -> bool {
        let Observed { upto, ahead } = &self.observed;
        self.range.is_within(&other.range)
            && other.observed.upto.includes(upto)
            && ahead.iter().all(|dot| other.observed.covers(*dot))
    }
}

impl TrimRange {
    pub(crate) fn contains(&self, element: &Element) -> bool {
        let Element::Item(position) = element else {
            return false;
        };
        let is_item = KeyType::of(element) == Some(KeyType::List);
        match self {
            Self::ItemsUpTo(last) => is_item && position <= last,
            Self::ItemsFrom(first) => is_item && position >= first,
            Self::EntriesUpTo(last) => is_stream_entry(position) && position <= last,
        }
    }

    fn is_within(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::ItemsUpTo(own), Self::ItemsUpTo(other))
            | (Self::EntriesUpTo(own), Self::EntriesUpTo(other)) => own <= other,
            (Self::ItemsFrom(own), Self::ItemsFrom(other)) => own >= other,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn dot(number: u64) -> Dot {
        Dot {
            number,
            ..Dot::NONE
        }
    }

    fn trims() -> impl Strategy<Value = Clear> {
        let drawn = (any::<bool>(), 0..4_u8, 0..4_u64, 0..6_u64);
        drawn.prop_map(|(is_left, position, upto, ahead)| {
            let range = if is_left {
                TrimRange::ItemsUpTo
            } else {
                TrimRange::ItemsFrom
            };
            let observed = Observed {
                upto: [dot(upto)].into_iter().collect(),
                ahead: (ahead > upto).then(|| dot(ahead)).into_iter().collect(),
            };
            let range = range(vec![position].into());
            Clear {
                dot: dot(upto + 1),
                all: Observed::default(),
                trims: vec![Trim { range, observed }],
            }
        })
    }

    proptest! {
        #[test]
        fn trims_merge_to_their_union_in_any_order(all in proptest::collection::vec(trims(), 1..6)) {
            let merged = all.iter().cloned().reduce(Clear::merge).unwrap();
            let late_and_twice = all.iter().rev().chain(&all).cloned();
            prop_assert_eq!(&late_and_twice.reduce(|a, b| b.merge(a)).unwrap(), &merged);
            for position in 0..4 {
                let item = Element::Item(vec![position].into());
                for dot in (1..7).map(dot) {
                    prop_assert_eq!(merged.covers(&item, dot), all.iter().any(|it| it.covers(&item, dot)));
                }
            }
        }
    }
}
