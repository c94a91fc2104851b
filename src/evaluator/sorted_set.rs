//! Sorted sets.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use sterna_core::state::{KeyType, PartValue};
use sterna_core::{KeyChange, Part};

use crate::hash_ordered::HashOrdered;
use crate::list::{Author, End};
use crate::long_names::is_long;
use crate::sequence::Sequence;
use crate::value::{Kind, Value, named_removal_bytes, part_bytes};

/// What a member costs in memory beside its name, in bytes.
const MEMBER_BYTES: usize = 192;
/// Up to this, integers are exact in a score. A sum of two halves is, too.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// What a member costs in memory, in bytes.
fn cost(member: &Bytes) -> usize {
    member.len() + MEMBER_BYTES
}

/// A score: what was written, and what regions have added to it since.
#[derive(Clone, Copy, Debug, Default)]
struct Score {
    written: Option<f64>,
    added: Option<i64>,
    /// What has changed since the last batch.
    is_set: bool,
    is_reset: bool,
    delta: Option<i64>,
}

impl Score {
    #[expect(
        clippy::cast_precision_loss,
        reason = "additions are exact, see `EXACT_MAX`"
    )]
    fn value(&self) -> f64 {
        self.written.unwrap_or(0.0) + self.added.unwrap_or(0) as f64
    }

    fn set(&mut self, score: f64) {
        // There is no negative zero.
        self.written = Some(score + 0.0);
        self.is_set = true;
        self.is_reset |= self.added.is_some();
        self.added = None;
        self.delta = None;
    }

    /// Adds to it. Integers are added to a counter, so that the additions of all regions count.
    fn add(&mut self, delta: f64) {
        let sum = self.value() + delta;
        let is_exact = |number: f64| number.fract() == 0.0 && number.abs() < EXACT_MAX / 2.0;
        if is_exact(delta) && is_exact(sum) && is_exact(self.written.unwrap_or(0.0)) {
            #[expect(clippy::cast_possible_truncation, reason = "it is a small integer")]
            let delta = delta as i64;
            self.added = Some(self.added.unwrap_or(0) + delta);
            self.delta = Some(self.delta.unwrap_or(0) + delta);
        } else {
            self.set(sum);
        }
    }
}

/// A place in the order of a sorted set: by score, then by name.
#[derive(Clone, Debug)]
pub(crate) struct Place(pub(crate) f64, pub(crate) Bytes);

impl Place {
    /// Behind all members.
    pub(crate) const END: Self = Self(f64::NAN, Bytes::new());
}

impl Ord for Place {
    fn cmp(&self, other: &Self) -> Ordering {
        let scores = self.0.partial_cmp(&other.0);
        // What is no number comes last, see `Place::END`.
        let scores = scores.unwrap_or_else(|| self.0.is_nan().cmp(&other.0.is_nan()));
        scores.then_with(|| self.1.cmp(&other.1))
    }
}

impl PartialOrd for Place {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Place {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Place {}

/// The members of a sorted set, with their scores.
#[derive(Clone, Debug, Default)]
pub(crate) struct SortedSet {
    scores: HashOrdered<Score>,
    order: Sequence<Place>,
    changed: BTreeSet<Bytes>,
    /// Members that were removed, and perhaps added again.
    removed: BTreeSet<Bytes>,
    bytes: usize,
    written: usize,
    edits: u64,
}

impl SortedSet {
    pub(crate) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(crate) fn score(&self, member: &Bytes) -> Option<f64> {
        self.scores.get(member).map(Score::value)
    }

    /// All members by score, then by name.
    pub(crate) fn order(&self) -> &Sequence<Place> {
        &self.order
    }

    /// See [`HashOrdered::scan`].
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (Vec<Place>, u64) {
        let (page, next) = self.scores.scan(cursor, count, |_| 0);
        let place = |(member, score): (&Bytes, &Score)| Place(score.value(), member.clone());
        (page.into_iter().map(place).collect(), next)
    }

    pub(crate) fn random(&self, rng: &mut fastrand::Rng) -> Option<Place> {
        let (member, score) = self.scores.random(rng)?;
        Some(Place(score.value(), member.clone()))
    }

    /// How many members come before a place.
    pub(crate) fn rank_of(&self, place: &Place) -> usize {
        self.order.partition_point(|other| other < place)
    }

    /// How many members come before this one.
    pub(crate) fn rank(&self, member: &Bytes) -> Option<usize> {
        Some(self.rank_of(&Place(self.score(member)?, member.clone())))
    }

    /// Takes the member with the lowest score from the left, or the one with the highest from the right.
    pub(crate) fn pop(&mut self, end: End) -> Option<Place> {
        let place = match end {
            End::Left => self.order.first(),
            End::Right => self.order.last(),
        };
        let place = place?.clone();
        self.remove(&place.1);
        Some(place)
    }

    /// Removes the members with these ranks, from the outside in. Returns their parts, which [`Kind::take_change`] will not name.
    pub(crate) fn cut(&mut self, ranks: Range<usize>) -> Vec<Part> {
        let mut parts = Vec::with_capacity(ranks.len());
        let is_at_end = ranks.end == self.len();
        for rank in ranks.clone().rev() {
            let outermost = if is_at_end { rank } else { ranks.start };
            let Some(Place(_, member)) = self.order.remove(outermost) else {
                break;
            };
            let score = self.scores.remove(&member).unwrap_or_default();
            self.bytes = self.bytes.saturating_sub(cost(&member));
            self.edits += 1;
            if score.added.is_some() || score.is_reset {
                parts.push(Part::AddedScore(member.clone()));
            }
            parts.push(Part::Score(member));
        }
        parts
    }

    /// Sets the score of a member. Returns whether it is new.
    pub(crate) fn set(&mut self, member: &Bytes, score: f64) -> bool {
        self.change(member, |entry| entry.set(score))
    }

    /// Adds to the score of a member, or creates it. The sum must be a number.
    pub(crate) fn add(&mut self, member: &Bytes, delta: f64) -> bool {
        if is_long(member) {
            return self.set(member, self.score(member).unwrap_or(0.0) + delta);
        }
        self.change(member, |entry| entry.add(delta))
    }

    fn change(&mut self, member: &Bytes, change: impl FnOnce(&mut Score)) -> bool {
        let before = self.scores.get(member).copied();
        let mut score = before.unwrap_or_default();
        change(&mut score);
        self.replace(member, before, Some(score));
        if self.changed.insert(member.clone()) {
            self.written += part_bytes(member.len() + size_of::<f64>());
        }
        let place = |score: Score| Place(score.value(), Bytes::new());
        if before.map(place) != Some(place(score)) {
            self.edits += 1;
        }
        before.is_none()
    }

    /// Removes a member. Returns whether it was there.
    pub(crate) fn remove(&mut self, member: &Bytes) -> bool {
        let Some(before) = self.scores.get(member).copied() else {
            return false;
        };
        self.replace(member, Some(before), None);
        self.changed.remove(member);
        if self.removed.insert(member.clone()) {
            self.written += named_removal_bytes(member);
        }
        self.edits += 1;
        true
    }

    fn replace(&mut self, member: &Bytes, before: Option<Score>, after: Option<Score>) {
        // The copy of the name that the set has already, so that it keeps only one.
        let mut member = member.clone();
        if let Some(before) = before {
            let rank = self.rank_of(&Place(before.value(), member.clone()));
            member = self.order.remove(rank).map_or(member, |place| place.1);
            self.bytes = self.bytes.saturating_sub(cost(&member));
        }
        let member = &member;
        if let Some(after) = after {
            let place = Place(after.value(), member.clone());
            self.order.insert(self.rank_of(&place), place);
            self.scores.insert(member, after);
            self.bytes += cost(member);
        } else {
            self.scores.remove(member);
        }
    }
}

impl Kind for SortedSet {
    const TYPE: KeyType = KeyType::SortedSet;

    fn of(value: &Value) -> Option<&Self> {
        let Value::SortedSet(set) = value else {
            return None;
        };
        Some(set)
    }

    fn of_mut(value: &mut Value) -> Option<&mut Self> {
        let Value::SortedSet(set) = value else {
            return None;
        };
        Some(set)
    }

    fn into_value(self) -> Value {
        Value::SortedSet(self)
    }

    fn load(&mut self, part: &Part, value: Option<PartValue>) {
        let (Part::Score(name) | Part::AddedScore(name)) = part else {
            return;
        };
        let before = self.scores.get(name).copied();
        let mut score = before.unwrap_or_default();
        match (part, value) {
            (Part::Score(_), Some(PartValue::Bytes(stored))) => {
                let bits = stored.first_chunk::<8>();
                score.written = bits.map(|bits| f64::from_be_bytes(*bits));
            }
            (Part::Score(_), _) => score.written = None,
            (_, Some(PartValue::Number(sum))) => score.added = i64::try_from(sum).ok(),
            _ => score.added = None,
        }
        let is_there = score.written.is_some() || score.added.is_some();
        self.replace(name, before, is_there.then_some(score));
    }

    fn is_empty(&self) -> bool {
        self.scores.is_empty()
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn size(&self) -> usize {
        self.bytes + 64
    }

    fn written(&self) -> usize {
        self.written
    }

    fn take_change(&mut self, change: &mut KeyChange) {
        self.written = 0;
        for name in std::mem::take(&mut self.removed) {
            change.remove.push(Part::Score(name.clone()));
            change.remove.push(Part::AddedScore(name));
        }
        for name in std::mem::take(&mut self.changed) {
            let Some(score) = self.scores.get_mut(&name) else {
                continue;
            };
            if std::mem::take(&mut score.is_reset) {
                change.remove.push(Part::AddedScore(name.clone()));
            }
            if std::mem::take(&mut score.is_set) {
                let written = score.written.unwrap_or(0.0).to_be_bytes();
                let part = Part::Score(name.clone());
                change.put.push((part, Bytes::copy_from_slice(&written)));
            }
            if let Some(delta) = score.delta.take() {
                change.add.push((Part::AddedScore(name), delta));
            }
        }
    }

    fn copy(&self, _: Author) -> Self {
        let mut copy = Self::default();
        for Place(score, member) in self.order.iter() {
            copy.set(member, *score);
        }
        copy
    }
}
