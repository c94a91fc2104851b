//! Range tombstones: one record that removes a whole collection, or a range of its elements.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::{KeyType, is_stream_entry};
use crate::{Dot, Element, Selection, Sum, Version, VersionVector};

/// The removals from a set or map. They hide its members at once, and sweeps delete them later.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Clear {
    /// The greatest of the changes that have cleared or trimmed the collection.
    pub dot: Dot,
    /// The versions that are removed from all members.
    pub all: Observed,
    /// The trimmed ranges, sorted. None contains another.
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

/// The removal of a range of elements.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Trim {
    /// The trimmed elements.
    pub range: TrimRange,
    /// The versions that are removed in this range.
    pub observed: Observed,
}

/// An end of a list or stream, up to and including a position, or a selection of elements.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TrimRange {
    /// The first items of a list.
    ItemsUpTo(Bytes),
    /// The last items of a list.
    ItemsFrom(Bytes),
    /// The first entries of a stream. Its history and its consumer groups do not count as entries.
    EntriesUpTo(Bytes),
    /// The versions with certain values.
    Selected(Box<Selection>),
    /// The sums of all fields and scores. A sum is hidden if its last addition was observed, until it is reset.
    Sums,
    /// No element. It records that a cleared hash had deadlines of fields, in place of their tombstones.
    FieldDeadlines,
    /// No element. It names a change that has written the clear. The clear must stay until all regions have each such change, but a merge
    /// keeps only one [`Clear::dot`].
    Writer,
    /// The [updates](crate::Provenance) of the observed versions, because their whole Redis key was deleted.
    Updates,
}

impl Clear {
    /// Whether it removes a version of an element.
    pub fn covers(&self, element: &Element, version: &Version) -> bool {
        let dot = version.dot;
        let trims = |trim: &Trim| {
            if trim.range == TrimRange::Updates {
                return (version.created_by()).is_some_and(|it| trim.observed.covers(it));
            }
            trim.range.contains(element, version) && trim.observed.covers(dot)
        };
        self.all.covers(dot) || self.trims.iter().any(trims)
    }

    /// Whether it may [hide](Self::hides) sums.
    pub(crate) fn has_sums(&self) -> bool {
        self.trims.iter().any(|trim| trim.range == TrimRange::Sums)
    }

    /// Whether it has removed deadlines of fields.
    pub(crate) fn has_field_deadlines(&self) -> bool {
        self.trims
            .iter()
            .any(|trim| trim.range == TrimRange::FieldDeadlines)
    }

    /// Whether it removes a sum of a field or score that is not reset yet.
    pub(crate) fn hides(&self, sum: &Sum) -> bool {
        !sum.is_reset() && self.covers_sum(sum)
    }

    /// Whether it removes all additions of a sum, with or without a reset.
    pub(crate) fn covers_sum(&self, sum: &Sum) -> bool {
        let mut trims = self.trims.iter();
        trims.any(|trim| trim.range == TrimRange::Sums && trim.observed.covers(sum.last_dot()))
    }

    /// Resets the sums that it hides. Returns whether there were any.
    pub(crate) fn reset_hidden(&self, sums: &mut [Sum], by: Dot) -> bool {
        let mut has_changed = false;
        for sum in sums.iter_mut().filter(|sum| self.hides(sum)) {
            sum.reset_by(by);
            has_changed = true;
        }
        has_changed
    }

    /// The changes that the full clear and each trim have observed.
    pub(crate) fn observed(&self) -> impl Iterator<Item = &Observed> {
        let trims = self.trims.iter().map(|trim| &trim.observed);
        trims.chain([&self.all])
    }

    /// The changes that are known to have written it.
    pub(crate) fn writers(&self) -> impl Iterator<Item = Dot> {
        let trims = self.trims.iter().filter(|it| it.range == TrimRange::Writer);
        trims
            .flat_map(|it| it.observed.upto.iter())
            .chain([self.dot])
    }

    /// Its approximate size, in bytes.
    pub(crate) fn size(&self) -> usize {
        let dots = self.observed().map(|it| it.upto.len() + it.ahead.len());
        let ranges = self.trims.iter().map(|trim| trim.range.size());
        dots.sum::<usize>() * 16 + ranges.sum::<usize>()
    }

    /// Whether it removes all that `other` does.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let is_known = |trim: &Trim| self.trims.iter().any(|known| trim.is_within(known));
        self.all.upto.includes(&other.all.upto)
            && other.all.ahead.iter().all(|dot| self.all.covers(*dot))
            && other.trims.iter().all(is_known)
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
    /// See [`TrimRange::Writer`].
    pub(crate) fn writer(dot: Dot) -> Self {
        let mut observed = Observed::default();
        observed.upto.add(dot);
        Self {
            range: TrimRange::Writer,
            observed,
        }
    }

    /// Whether `other` removes everything that this trim does.
    fn is_within(&self, other: &Self) -> bool {
        let Observed { upto, ahead } = &self.observed;
        self.range.is_within(&other.range)
            && other.observed.upto.includes(upto)
            && ahead.iter().all(|dot| other.observed.covers(*dot))
    }
}

impl TrimRange {
    /// Its approximate size, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::ItemsUpTo(_)
            | Self::ItemsFrom(_)
            | Self::EntriesUpTo(_)
            | Self::Sums
            | Self::FieldDeadlines
            | Self::Writer
            | Self::Updates => 32,
            Self::Selected(selection) => 32 + selection.size(),
        }
    }

    pub(crate) fn contains(&self, element: &Element, version: &Version) -> bool {
        let is_item = KeyType::of(element) == Some(KeyType::List);
        match (self, element) {
            (Self::ItemsUpTo(last), Element::Item(position)) => is_item && position <= last,
            (Self::ItemsFrom(first), Element::Item(position)) => is_item && position >= first,
            (Self::EntriesUpTo(last), Element::Item(position)) => {
                is_stream_entry(position) && position <= last
            }
            (
                Self::ItemsUpTo(_)
                | Self::ItemsFrom(_)
                | Self::EntriesUpTo(_)
                | Self::Sums
                | Self::FieldDeadlines
                | Self::Writer
                | Self::Updates,
                _,
            ) => false,
            (Self::Selected(selection), _) => {
                selection.contains(element, version.value.as_deref().unwrap_or_default())
            }
        }
    }

    fn is_within(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::ItemsUpTo(own), Self::ItemsUpTo(other))
            | (Self::EntriesUpTo(own), Self::EntriesUpTo(other)) => own <= other,
            (Self::ItemsFrom(own), Self::ItemsFrom(other)) => own >= other,
            (Self::Selected(own), Self::Selected(other)) => own.is_within(other),
            (Self::Sums, Self::Sums)
            | (Self::FieldDeadlines, Self::FieldDeadlines)
            | (Self::Writer, Self::Writer)
            | (Self::Updates, Self::Updates) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Filter, ScoreBound, Timestamp};

    fn dot(number: u64) -> Dot {
        Dot {
            number,
            ..Dot::NONE
        }
    }

    /// A version whose value is a score.
    fn version(number: u64, score: i8) -> Version {
        Version {
            timestamp: Timestamp::ZERO,
            dot: dot(number),
            replaced: Timestamp::ZERO,
            expires: None,
            value: Some(f64::from(score).to_be_bytes().to_vec().into()),
            birth: Timestamp::ZERO,
            kind: crate::WriteKind::Plain,
            supersedes: false,
            provenance: None,
            condition: None,
        }
    }

    fn names() -> impl Strategy<Value = Bytes> {
        (0..4_u8).prop_map(|name| vec![name].into())
    }

    fn ranges() -> impl Strategy<Value = TrimRange> {
        let bounds =
            || (-1..2_i8, names()).prop_map(|(score, name)| ScoreBound::new(score.into(), &name));
        let spared = proptest::collection::btree_set(names(), 0..2);
        let selections = (bounds(), bounds(), spared).prop_map(|(from, until, spared)| {
            let filter = Filter::Scores { from, until };
            TrimRange::Selected(Box::new(Selection { filter, spared }))
        });
        prop_oneof![
            1 => names().prop_map(TrimRange::ItemsUpTo),
            1 => names().prop_map(TrimRange::ItemsFrom),
            2 => selections,
        ]
    }

    fn trims() -> impl Strategy<Value = Clear> {
        (ranges(), 0..4_u64, 0..6_u64).prop_map(|(range, upto, ahead)| {
            let observed = Observed {
                upto: [dot(upto)].into_iter().collect(),
                ahead: (ahead > upto).then(|| dot(ahead)).into_iter().collect(),
            };
            Clear {
                dot: dot(upto + 1),
                all: Observed::default(),
                trims: vec![Trim { range, observed }],
            }
        })
    }

    proptest! {
        #[test]
        fn trims_merge_to_their_union_in_any_order(all in proptest::collection::vec(trims(), 1..12)) {
            let merged = all.iter().cloned().reduce(Clear::merge).unwrap();
            let late_and_twice = all.iter().rev().chain(&all).cloned();
            prop_assert_eq!(&late_and_twice.reduce(|a, b| b.merge(a)).unwrap(), &merged);

            let names = (0..4).map(|name| Bytes::from(vec![name]));
            for element in names.flat_map(|name| [Element::Item(name.clone()), Element::Score(name)]) {
                for version in (1..7).flat_map(|number| [-1, 0, 1].map(|score| version(number, score))) {
                    let covers = |clear: &Clear| clear.covers(&element, &version);
                    prop_assert_eq!(covers(&merged), all.iter().any(covers));
                }
            }
        }
    }

    #[test]
    fn the_trim_of_sums_keeps_its_stored_form() {
        assert_eq!(postcard::from_bytes(b"\x04"), Ok(TrimRange::Sums));
        assert_eq!(postcard::from_bytes(b"\x05"), Ok(TrimRange::FieldDeadlines));
        assert_eq!(postcard::from_bytes(b"\x06"), Ok(TrimRange::Writer));
    }

    #[test]
    fn selections_keep_their_stored_form() {
        let scores = Filter::Scores {
            from: ScoreBound::START,
            until: ScoreBound::new(0.0, b"m"),
        };
        let items = Filter::Items {
            first: "a".into(),
            last: "b".into(),
            value: "v".into(),
        };
        let records = Filter::GroupRecords {
            position_prefix: "p".into(),
            value_prefix: "v".into(),
        };
        let run = crate::EntryRun {
            origin: crate::RegionId(7),
            after: 8,
            last: 9,
        };
        let entries = Filter::Entries {
            last: "p".into(),
            kept: [run].into(),
        };

        for (filter, stored) in [
            (
                scores,
                &b"\x03\0\0\0\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01\x01m\x01\x01s"[..],
            ),
            (items, b"\x03\x01\x01a\x01b\x01v\x01\x01s"),
            (records, b"\x03\x02\x01p\x01v\x01\x01s"),
            (entries, b"\x03\x03\x01p\x01\x07\x08\x09\x01\x01s"),
        ] {
            let spared = ["s".into()].into();
            let range = TrimRange::Selected(Box::new(Selection { filter, spared }));
            assert_eq!(postcard::from_bytes(stored), Ok(range));
        }
    }
}
