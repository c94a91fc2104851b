//! Selects the elements of a Redis key by their values, so that one [trim](crate::Trim) can remove them.
//!
//! A selection judges each version by itself. So the result does not depend on the order in which versions and trims arrive.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::{KeyType, is_stream_entry};
use crate::{Element, RegionId};

/// The versions that match a filter, except those of some elements.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// The versions that are selected.
    pub filter: Filter,
    /// The stored names of elements that stay although a version of theirs matches: clients see a concurrent version, or a sum.
    pub spared: BTreeSet<Bytes>,
}

/// A condition on the name and the value of a version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Filter {
    /// The members of a sorted set whose written scores are in a range. Increments do not count.
    Scores {
        /// The inclusive start.
        from: ScoreBound,
        /// The exclusive end.
        until: ScoreBound,
    },
    /// The items of a list that have a value.
    Items {
        /// The first position.
        first: Bytes,
        /// The last position.
        last: Bytes,
        /// Must not be empty, or it would match the [outline](crate::Record::outline) of any item.
        value: Bytes,
    },
    /// Records of a consumer group.
    GroupRecords {
        /// How their positions begin.
        position_prefix: Bytes,
        /// How their values begin.
        value_prefix: Bytes,
    },
    /// The first entries of a stream, but for some runs among them.
    Entries {
        /// The last position.
        last: Bytes,
        /// The entries that stay.
        kept: BTreeSet<EntryRun>,
    },
}

/// The entries of a stream that one region has added, within a range of ids.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct EntryRun {
    /// The region.
    pub origin: RegionId,
    /// The exclusive start.
    pub after: u128,
    /// The inclusive end.
    pub last: u128,
}

/// A place in the order of a sorted set: by score, then by name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ScoreBound {
    /// See [`sortable`].
    score: u64,
    name: Bytes,
}

impl Selection {
    /// Its approximate size, in bytes.
    pub fn size(&self) -> usize {
        let filter = match &self.filter {
            Filter::Scores { from, until } => from.name.len() + until.name.len(),
            Filter::Items { first, last, value } => first.len() + last.len() + value.len(),
            Filter::GroupRecords {
                position_prefix,
                value_prefix,
            } => position_prefix.len() + value_prefix.len(),
            Filter::Entries { last, kept } => last.len() + kept.len() * size_of::<EntryRun>(),
        };
        let spared = self
            .spared
            .iter()
            .map(|name| name.len() + size_of::<Bytes>());
        filter + spared.sum::<usize>()
    }

    pub(crate) fn contains(&self, element: &Element, value: &[u8]) -> bool {
        self.filter.matches(element, value) && !self.spared.contains(element.name())
    }

    /// Whether `other` is known to select all that this one does. It must be a partial order, or merges would depend on their order.
    pub(crate) fn is_within(&self, other: &Self) -> bool {
        let is_narrower = match (&self.filter, &other.filter) {
            (
                Filter::Scores { from, until },
                Filter::Scores {
                    from: start,
                    until: end,
                },
            ) => start <= from && until <= end,
            (own, other) => own == other,
        };
        is_narrower && other.spared.is_subset(&self.spared)
    }
}

impl Filter {
    /// Whether a version of an element matches, given its stored value.
    pub(crate) fn matches(&self, element: &Element, stored: &[u8]) -> bool {
        match (self, element) {
            (Self::Scores { .. }, Element::Score(name)) => {
                let Some((long_name, score)) = stored.split_last_chunk() else {
                    return false;
                };

                // A long name is stored under its hash. Then the value begins with its length and the name itself.
                let name = long_name.get(size_of::<u32>()..).unwrap_or(name);
                self.matches_member(f64::from_be_bytes(*score), name)
            }
            (Self::Items { first, last, value }, Element::Item(position)) => {
                KeyType::of(element) == Some(KeyType::List)
                    && (first..=last).contains(&position)
                    && value == stored
            }
            (
                Self::GroupRecords {
                    position_prefix,
                    value_prefix,
                },
                Element::Item(position),
            ) => position.starts_with(position_prefix) && stored.starts_with(value_prefix),
            (Self::Entries { last, kept }, Element::Item(position)) => {
                is_stream_entry(position)
                    && position <= last
                    && !kept.iter().any(|run| run.contains(position))
            }
            _ => false,
        }
    }

    /// Whether a member of a sorted set matches if it has this score.
    pub fn matches_member(&self, score: f64, name: &[u8]) -> bool {
        let Self::Scores { from, until } = self else {
            return false;
        };
        (from.place()..until.place()).contains(&(sortable(score), name))
    }
}

impl EntryRun {
    /// A position is an id, followed by a region.
    fn contains(&self, position: &[u8]) -> bool {
        let Some((id, origin)) = position.split_first_chunk() else {
            return false;
        };

        let id = u128::from_be_bytes(*id);
        origin == self.origin.0.to_be_bytes() && self.after < id && id <= self.last
    }
}

impl ScoreBound {
    /// Before all members.
    pub const START: Self = Self {
        score: 0,
        name: Bytes::new(),
    };
    /// After all members.
    pub const END: Self = Self {
        score: u64::MAX,
        name: Bytes::new(),
    };

    /// The place of a member with this score and name.
    pub fn new(score: f64, name: &[u8]) -> Self {
        Self {
            score: sortable(score),
            name: Bytes::copy_from_slice(name),
        }
    }

    fn place(&self) -> (u64, &[u8]) {
        (self.score, &self.name)
    }
}

/// An integer that sorts like the score.
fn sortable(score: f64) -> u64 {
    const SIGN: u64 = 1 << 63;

    // The addition turns a negative zero into zero.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}
