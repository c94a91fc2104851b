//! Sorted sets.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use sterna_core::state::{ElementValue, KeyType};
use sterna_core::{Direction, Element, Filter, KeyChange, ScoreBound};

use super::fraction::{Fraction, score_of, score_units};
use super::hash_ordered::HashOrdered;
use super::list::{End, InsertId};
use super::long_names::{is_long, stored_bytes};
use super::sequence::Sequence;
use super::value::{Kind, Value, element_bytes, named_removal_bytes};

/// What a member costs in memory besides its name, in bytes.
const MEMBER_BYTES: usize = 192;
/// Integer scores up to this are exact. So is the sum of two integers below half of it.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// What a member costs in memory, in bytes.
fn cost(member: &Bytes) -> usize {
    member.len() + MEMBER_BYTES
}

/// A score: what was written, and what regions have added to it since.
#[derive(Clone, Debug, Default)]
struct Score {
    written: Option<f64>,
    added: Option<i64>,
    fraction: Fraction,
    /// What has changed since the last round.
    is_set: bool,
    is_reset: bool,
    delta: Option<i64>,
    /// The condition that all writes of the score in this round had.
    direction: Option<Direction>,
}

impl Score {
    #[expect(
        clippy::cast_precision_loss,
        reason = "additions are exact, see `EXACT_MAX`"
    )]
    fn without_fraction(&self) -> f64 {
        self.written.unwrap_or(0.0) + self.added.unwrap_or(0) as f64
    }

    fn value(&self) -> f64 {
        let (whole, fraction) = (self.without_fraction(), self.fraction.sum());
        if fraction == 0 {
            return whole;
        }
        let inexact = || whole + score_of(fraction);
        self.units().map_or_else(inexact, score_of)
    }

    /// Whether the store may have increments, beside the written score.
    fn has_counter(&self) -> bool {
        self.added.is_some() || self.is_reset
    }

    /// The score in fixed point.
    fn units(&self) -> Option<i128> {
        score_units(self.without_fraction())?.checked_add(self.fraction.sum())
    }

    fn set(&mut self, score: f64, direction: Option<Direction>) {
        // Writes with different conditions lead to this score from any other, like one write without a condition.
        let is_first_move = !self.is_set || self.direction == Some(Direction::Neither);
        self.direction = direction.filter(|_| is_first_move || self.direction == direction);

        // There is no negative zero.
        self.written = Some(score + 0.0);
        self.is_set = true;
        self.is_reset |= self.added.is_some();
        self.added = None;
        self.delta = None;
        self.fraction = Fraction::default();
    }

    /// Adds to the counter, so that the increments of all regions count. If that does not give the exact sum, overwrites the score.
    fn add(&mut self, delta: f64, direction: Option<Direction>) {
        let sum = self.value() + delta;
        let is_exact = |number: f64| number.fract() == 0.0 && number.abs() < EXACT_MAX / 2.0;
        let is_whole = is_exact(self.written.unwrap_or(0.0)) && self.fraction.sum() == 0;
        if is_exact(delta) && is_exact(sum) && is_whole {
            #[expect(clippy::cast_possible_truncation, reason = "it is a small integer")]
            let delta = delta as i64;
            self.added = Some(self.added.unwrap_or(0) + delta);
            self.delta = Some(self.delta.unwrap_or(0) + delta);
            return;
        }
        if let Some((after, before)) = score_units(sum).zip(self.units()) {
            self.fraction.add(after.wrapping_sub(before));
            self.added.get_or_insert(0);
            if self.value().to_bits() == sum.to_bits() {
                return;
            }
        }
        self.set(sum, direction);
    }
}

/// A score and its member, ordered by score, then by name.
#[derive(Clone, Debug)]
pub(crate) struct ScoreEntry(pub(crate) f64, pub(crate) Bytes);

impl ScoreEntry {
    /// Sorts after all members.
    pub(crate) const END: Self = Self(f64::NAN, Bytes::new());
}

impl Ord for ScoreEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        let scores = self.0.partial_cmp(&other.0);
        // NaN sorts last, see `ScoreEntry::END`.
        let scores = scores.unwrap_or_else(|| self.0.is_nan().cmp(&other.0.is_nan()));
        scores.then_with(|| self.1.cmp(&other.1))
    }
}

impl PartialOrd for ScoreEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ScoreEntry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for ScoreEntry {}

/// The members of a sorted set, with their scores.
#[derive(Clone, Debug, Default)]
pub(crate) struct SortedSet {
    scores: HashOrdered<Score>,
    order: Sequence<ScoreEntry>,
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
    pub(crate) fn order(&self) -> &Sequence<ScoreEntry> {
        &self.order
    }

    /// See [`HashOrdered::scan`].
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (Vec<ScoreEntry>, u64) {
        let (page, next) = self.scores.scan(cursor, count, |_| 0);
        let place = |(member, score): (&Bytes, &Score)| ScoreEntry(score.value(), member.clone());
        (page.into_iter().map(place).collect(), next)
    }

    pub(crate) fn random(&self, rng: &mut fastrand::Rng) -> Option<ScoreEntry> {
        let (member, score) = self.scores.random(rng)?;
        Some(ScoreEntry(score.value(), member.clone()))
    }

    /// How many members sort before `place`.
    pub(crate) fn rank_of(&self, place: &ScoreEntry) -> usize {
        self.order.partition_point(|other| other < place)
    }

    /// How many members come before this one.
    pub(crate) fn rank(&self, member: &Bytes) -> Option<usize> {
        Some(self.rank_of(&ScoreEntry(self.score(member)?, member.clone())))
    }

    /// Takes the member with the lowest score from the left, or the one with the highest from the right.
    pub(crate) fn pop(&mut self, end: End) -> Option<ScoreEntry> {
        let place = match end {
            End::Left => self.order.first(),
            End::Right => self.order.last(),
        };
        let place = place?.clone();
        self.remove(&place.1);
        Some(place)
    }

    /// Removes the members with these ranks, from the outside in. Returns their elements, which [`Kind::take_change`] will not report.
    pub(crate) fn cut(&mut self, ranks: Range<usize>) -> Vec<Element> {
        let mut elements = Vec::with_capacity(ranks.len());
        let is_at_end = ranks.end == self.len();
        for rank in ranks.clone().rev() {
            let outermost = if is_at_end { rank } else { ranks.start };
            let Some(ScoreEntry(_, member)) = self.order.remove(outermost) else {
                break;
            };
            let score = self.scores.remove(&member).unwrap_or_default();
            self.bytes = self.bytes.saturating_sub(cost(&member));
            self.edits += 1;
            if score.has_counter() {
                elements.push(Element::AddedScore(member.clone()));
            }
            elements.push(Element::Score(member));
        }
        elements
    }

    /// Like [`SortedSet::cut`], in a time that depends on what stays. Returns the old members, which take long to free.
    pub(crate) fn rebuild_without(&mut self, ranks: &Range<usize>) -> Self {
        let old = Self {
            scores: std::mem::take(&mut self.scores),
            order: std::mem::take(&mut self.order),
            bytes: std::mem::take(&mut self.bytes),
            ..Self::default()
        };

        let before = old.order.range(0..ranks.start);
        for ScoreEntry(_, member) in before.chain(old.order.range(ranks.end..old.len())) {
            self.replace(member, None, old.scores.get(member).cloned());
        }
        self.edits += 1;
        old
    }

    /// The memory of the members outside these ranks, in bytes.
    pub(crate) fn size_without(&self, ranks: &Range<usize>) -> usize {
        let removed = self.order.range(ranks.clone()).map(|entry| cost(&entry.1));
        self.bytes.saturating_sub(removed.sum())
    }

    /// Whether removing the members with these ranks by name adds more than `bytes_max` to a change.
    pub(crate) fn removal_exceeds(&self, ranks: &Range<usize>, bytes_max: usize) -> bool {
        if ranks.len() * element_bytes(0) > bytes_max {
            return true;
        }

        let sizes = self
            .order
            .range(ranks.clone())
            .map(|ScoreEntry(_, member)| {
                let has_counter = self.scores.get(member).is_some_and(Score::has_counter);
                (1 + usize::from(has_counter)) * element_bytes(stored_bytes(member))
            });
        sizes.sum::<usize>() > bytes_max
    }

    /// The filter that the scores of exactly these ranks match.
    pub(crate) fn filter(&self, ranks: &Range<usize>) -> Filter {
        Filter::Scores {
            from: self.bound_before(ranks.start),
            until: self.bound_before(ranks.end),
        }
    }

    /// The shortest bound between a rank and the one before it. The ends are open, so that the next trim there includes this one.
    fn bound_before(&self, rank: usize) -> ScoreBound {
        let Some(previous) = rank.checked_sub(1).and_then(|it| self.order.get(it)) else {
            return ScoreBound::START;
        };
        let Some(ScoreEntry(score, name)) = self.order.get(rank) else {
            return ScoreBound::END;
        };
        if previous.0 < *score {
            return ScoreBound::new(*score, &[]);
        }

        let common = name.iter().zip(&previous.1).take_while(|(a, b)| a == b);
        ScoreBound::new(*score, name.get(..=common.count()).unwrap_or(name))
    }

    /// A trim judges the stored scores, and clients may see others. Returns the elements that it would miss, and the members that it must
    /// spare. The store's `exceptions` are always among these.
    pub(crate) fn misjudged(
        &self,
        filter: &Filter,
        exceptions: &BTreeSet<Bytes>,
    ) -> (Vec<Element>, Vec<Bytes>) {
        let mut missed = Vec::new();
        let mut spared = Vec::new();
        for (member, score) in self.scores.iter() {
            let is_exception = exceptions.contains(member);
            let matches = |score| filter.matches_member(score, member);
            if !matches(score.value()) {
                if is_exception || score.written.is_some_and(matches) {
                    spared.push(member.clone());
                }
                continue;
            }

            if score.has_counter() {
                missed.push(Element::AddedScore(member.clone()));
            }
            // If this round has set the score, the store has an earlier one.
            if is_exception || score.is_set || !score.written.is_none_or(matches) {
                missed.push(Element::Score(member.clone()));
            }
        }
        (missed, spared)
    }

    /// Sets the score of a member. Returns whether it is new.
    pub(crate) fn set(&mut self, member: &Bytes, score: f64) -> bool {
        self.set_towards(member, score, None)
    }

    /// Like [`SortedSet::set`]. With a direction, the score replaces a concurrent one only if it lies that way.
    pub(crate) fn set_towards(
        &mut self,
        member: &Bytes,
        score: f64,
        direction: Option<Direction>,
    ) -> bool {
        self.change(member, |entry| entry.set(score, direction))
    }

    /// Adds to the score of a member, or creates it. The sum must be a number. The direction matters if the sum overwrites the score.
    pub(crate) fn add(&mut self, member: &Bytes, delta: f64, direction: Option<Direction>) -> bool {
        if is_long(member) {
            return self.set_towards(member, self.score(member).unwrap_or(0.0) + delta, direction);
        }
        self.change(member, |entry| entry.add(delta, direction))
    }

    /// Whether the score of a member was set or added to since the last round.
    pub(crate) fn is_changed(&self, member: &Bytes) -> bool {
        self.changed.contains(member)
    }

    fn change(&mut self, member: &Bytes, change: impl FnOnce(&mut Score)) -> bool {
        let score = self.scores.get(member).cloned();
        let before = score.as_ref().map(Score::value);
        let mut score = score.unwrap_or_default();
        change(&mut score);
        let after = score.value();
        self.replace(member, before, Some(score));
        if self.changed.insert(member.clone()) {
            self.written += element_bytes(member.len() + size_of::<f64>());
        }
        let place = |score: f64| ScoreEntry(score, Bytes::new());
        if before.map(place) != Some(place(after)) {
            self.edits += 1;
        }
        before.is_none()
    }

    /// Removes a member. Returns whether it was there.
    pub(crate) fn remove(&mut self, member: &Bytes) -> bool {
        let Some(before) = self.score(member) else {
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

    fn replace(&mut self, member: &Bytes, before: Option<f64>, after: Option<Score>) {
        // Reuse the set's copy of the name, so that it keeps only one.
        let mut member = member.clone();
        if let Some(before) = before {
            let rank = self.rank_of(&ScoreEntry(before, member.clone()));
            member = self.order.remove(rank).map_or(member, |place| place.1);
            self.bytes = self.bytes.saturating_sub(cost(&member));
        }
        let member = &member;
        if let Some(after) = after {
            let place = ScoreEntry(after.value(), member.clone());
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

    fn load(&mut self, element: &Element, value: Option<ElementValue>) {
        let (Element::Score(name) | Element::AddedScore(name)) = element else {
            return;
        };
        let score = self.scores.get(name).cloned();
        let before = score.as_ref().map(Score::value);
        let mut score = score.unwrap_or_default();
        match (element, value) {
            (Element::Score(_), Some(ElementValue::Bytes(stored))) => {
                let bits = stored.first_chunk::<8>();
                score.written = bits.map(|bits| f64::from_be_bytes(*bits));
            }
            (Element::Score(_), _) => score.written = None,
            (_, Some(ElementValue::Added(sum))) => {
                score.added = i64::try_from(sum.whole).ok();
                score.fraction = Fraction::stored(sum.fraction);
            }
            _ => (score.added, score.fraction) = (None, Fraction::default()),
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
            change.remove.push(Element::Score(name.clone()));
            change.remove.push(Element::AddedScore(name));
        }
        for name in std::mem::take(&mut self.changed) {
            let Some(score) = self.scores.get_mut(&name) else {
                continue;
            };
            if std::mem::take(&mut score.is_reset) {
                change.remove.push(Element::AddedScore(name.clone()));
            }
            if std::mem::take(&mut score.is_set) {
                let written = score.written.unwrap_or(0.0).to_be_bytes();
                let element = Element::Score(name.clone());
                let suffix = score.direction.map(Direction::suffix);
                change
                    .put
                    .push((element, written.into_iter().chain(suffix).collect()));
            }
            let counter = Element::AddedScore(name);
            score.fraction.take_change(&counter, change);
            if let Some(delta) = score.delta.take() {
                change.add.push((counter, delta));
            }
        }
    }

    fn copy(&self, _: InsertId) -> Self {
        let mut copy = Self::default();
        for ScoreEntry(score, member) in self.order.iter() {
            copy.set(member, *score);
        }
        copy
    }
}
