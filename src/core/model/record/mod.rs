//! Records, and how the copies of two regions merge.
//!
//! A [`RecordKey`](crate::RecordKey) identifies a record. Merging is associative, commutative and idempotent, and never drops a
//! change that it has not seen. If only one region has a version, the [`Coverage`] of both tells whether the other one has
//! deleted it, or never had it.

mod form;

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Clear, Coverage, Dot, Element, Extra, Origin, Provenance, ScoreCondition, Timestamp,
    VersionVector, Wall,
};

pub(crate) use form::{has_value, has_versions};

/// A written value, or a tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Version {
    /// The hybrid logical timestamp of the write.
    pub timestamp: Timestamp,
    /// The change that wrote it.
    pub dot: Dot,
    /// The timestamp of the last version from another region that the writer's region has replaced. If
    /// this version wins over one whose timestamp is greater than `replaced`, the two were concurrent.
    ///
    /// [`Siblings`] have no use for that. In Redis keyspaces they keep their [mark](crate::state::KeyView) here.
    pub replaced: Timestamp,
    /// From this time on, the version counts as a tombstone.
    pub expires: Option<Wall>,
    /// The value. `None` for a tombstone.
    pub value: Option<Bytes>,
    /// In the expiry of cluster version 8: when its key was born. In a string that was edited: its mark; and in
    /// a floor: the time before which it also hides blind additions. Otherwise zero.
    #[serde(skip)]
    pub birth: Timestamp,
    /// How a Redis client has written it.
    #[serde(skip)]
    pub kind: WriteKind,
    /// Among [`Siblings`]: this version has replaced all earlier versions of its origin. That needs no tombstone while it exists.
    #[serde(skip)]
    pub supersedes: bool,
    /// The condition with which a score was written.
    #[serde(skip)]
    pub condition: Option<ScoreCondition>,
    /// `None` unless it is an update.
    #[serde(skip)]
    pub provenance: Option<Box<Provenance>>,
}

/// How a Redis client has written a [`Version`], as far as that matters to concurrent deadlines and deletions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WriteKind {
    /// In no special way.
    #[default]
    Plain,
    /// A string, by a command that keeps the time to live, such as `APPEND`. With the timestamp of the last `SET` before it, or zero.
    Edit(Timestamp),
    /// A member in a cache, by a client that had not looked at the key.
    Blind,
}

impl Version {
    /// The timestamp of the `SET` that a string goes back to. That has cancelled all earlier deadlines.
    pub(crate) fn last_set(&self) -> Option<Timestamp> {
        match self.kind {
            WriteKind::Edit(Timestamp::ZERO) => None,
            WriteKind::Edit(set_at) => Some(set_at),
            WriteKind::Plain | WriteKind::Blind => Some(self.timestamp),
        }
    }

    /// Whether it has a value at this time.
    pub fn is_live(&self, now: Wall) -> bool {
        self.value.is_some() && self.expires.is_none_or(|expires| expires > now)
    }

    /// The [mark](crate::state::KeyView) of a member, field, score or item in a Redis keyspace.
    pub(crate) fn mark(&self) -> Timestamp {
        self.replaced
    }

    pub(crate) fn is_blind(&self) -> bool {
        self.kind == WriteKind::Blind
    }

    /// The greatest rank wins.
    pub(crate) fn rank(&self) -> (Timestamp, Dot) {
        (self.timestamp, self.dot)
    }
}

/// A stored record.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(from = "form::Read")]
pub enum Record {
    /// The value of a key in an `lww` keyspace: the last writer wins.
    Latest(Version),
    /// The values of a key in a `siblings` keyspace, a member of a set, or a value field of a map.
    Siblings(Siblings),
    /// A counter, or a counter field of a map: the sums of all origins.
    Counter(Vec<Sum>),
    /// The last clear of a set or map.
    Clear(Clear),
    /// A version that lost to a concurrent one.
    Conflict(Conflict),
    /// The tombstone of the value or the expiry of a Redis key, after its deadline.
    Expired(Expired),
}

/// A tombstone that wins over one version and whatever that wins over, but over nothing later: another region may have written the
/// key again, however late this tombstone is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Expired {
    /// The timestamp and change of the expired version.
    pub of: (Timestamp, Dot),
    /// The change that wrote the tombstone. It is collected when all regions have this one.
    pub dot: Dot,
}

/// Concurrent versions: a dotted version vector set (Almeida et al., "Scalable and Accurate Causality Tracking for Eventually
/// Consistent Stores", 2014).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Siblings {
    /// The versions, by dot. Each has a value.
    pub versions: Vec<Version>,
    /// Versions of these changes that are not in `versions` were replaced or deleted, or have expired.
    pub removed: VersionVector,
    /// The part of `removed` that went with the deletion of its whole Redis key. So do the [updates](Provenance) of these versions.
    #[serde(skip)]
    pub deleted: VersionVector,
}

impl Siblings {
    /// The siblings in a record. Empty if it is missing, or of another kind.
    pub(crate) fn of(record: Option<Record>) -> Self {
        match record {
            Some(Record::Siblings(siblings)) => siblings,
            Some(_) | None => Self::default(),
        }
    }

    /// The record of these siblings, unless they have neither versions nor removals.
    fn into_record(self) -> Option<Record> {
        let is_empty = self.versions.is_empty() && self.removed.is_empty();
        (!is_empty).then_some(Record::Siblings(self))
    }

    /// The causal context for readers. A write with this context replaces exactly the versions that the reader has seen.
    pub fn context(&self) -> VersionVector {
        let mut context = self.removed.clone();
        for version in &self.versions {
            context.add(version.dot);
        }
        context
    }

    /// Removes the versions that a writer has seen. Also records the removing change `by`: the removal may be collected only
    /// once all regions have that change.
    pub(crate) fn remove(&mut self, seen: &VersionVector, by: Dot) {
        if seen.is_empty() {
            return;
        }
        self.removed.join(seen);
        self.removed.add(by);
        self.versions.retain(|version| !seen.covers(version.dot));
    }

    /// Removes some versions, by the change `by`.
    pub(crate) fn remove_if(&mut self, is_removed: impl Fn(&Version) -> bool, by: Dot) {
        for version in self.versions.extract_if(.., |version| is_removed(version)) {
            self.removed.add(version.dot);
            self.removed.add(by);
        }
    }

    /// Removes all versions by the change `by`, and the updates that other regions make of them meanwhile.
    pub(crate) fn delete(&mut self, by: Dot) {
        let mut seen = self.context();
        for creation in self.versions.iter().filter_map(Version::created_by) {
            seen.add(creation);
        }

        // This change may go on to create the element again, so it is not among the deleted ones.
        self.deleted.join(&seen);
        self.remove(&seen, by);
    }

    /// Adds a version.
    pub(crate) fn add(&mut self, version: Version) {
        self.versions.push(version);
        self.versions.sort_unstable_by_key(|version| version.dot);
    }

    /// The live version that was written last.
    pub fn latest(&self, now: Wall) -> Option<&Version> {
        let live = self.versions.iter().filter(|version| version.is_live(now));
        live.max_by_key(|version| version.rank())
    }

    /// Whether the version of this change, which is not among these, was replaced or removed.
    fn has_replaced(&self, dot: Dot) -> bool {
        let supersedes = |later: &Version| {
            later.supersedes && later.dot.origin == dot.origin && later.dot.number > dot.number
        };
        self.removed.covers(dot) || self.versions.iter().any(supersedes)
    }

    fn remove_expired(&mut self, now: Wall) {
        let expired = self
            .versions
            .extract_if(.., |version| !version.is_live(now));
        for version in expired {
            self.removed.add(version.dot);
        }
    }

    fn merge(self, other: &Self, us: &Coverage, them: &Coverage) -> Self {
        let has = |side: &Self, dot| side.versions.iter().any(|version| version.dot == dot);
        // Whether region `b` has removed a version that region `a` has.
        let is_removed = |dot, a: &Coverage, b_siblings: &Self, b: &Coverage| {
            !has(b_siblings, dot) && (b_siblings.has_replaced(dot) || a.was_deleted_at(dot, b))
        };
        let ours = self
            .versions
            .iter()
            .filter(|version| !is_removed(version.dot, us, other, them));
        let theirs = other
            .versions
            .iter()
            .filter(|version| !has(&self, version.dot))
            .filter(|version| !is_removed(version.dot, them, &self, us));
        let mut versions: Vec<Version> = ours.chain(theirs).cloned().collect();
        versions.sort_unstable_by_key(|version| version.dot);

        let mut removed = self.removed;
        removed.join(&other.removed);

        let mut deleted = self.deleted;
        deleted.join(&other.deleted);
        versions.retain(|it| it.created_by().is_none_or(|dot| !deleted.covers(dot)));

        Self {
            versions,
            removed,
            deleted,
        }
    }
}

/// The sum of one origin's additions to a counter. Only this origin changes it, so of two copies the later one wins.
///
/// The first addition identifies the sum. If the origin loses the sum, or collects it after a reset, it starts a new one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sum {
    /// The change that made the first addition.
    pub began: Dot,
    /// The number of the change that made the last addition.
    pub last: u64,
    /// The sum of all additions.
    pub total: i64,
    /// The last reset.
    pub reset: Option<Reset>,
    /// In Redis keyspaces: the greatest [mark](crate::state::KeyView) of the additions since the last reset.
    #[serde(skip)]
    pub mark: Timestamp,
    /// In Redis keyspaces: fractions and a sketch.
    #[serde(skip)]
    pub extra: Extra,
    /// Whether this is no sum of additions, but a value to which a counter of an HTTP keyspace was set, at the timestamp in `mark`.
    /// Only the latest base counts.
    #[serde(skip)]
    pub is_base: bool,
}

/// A reset of a counter. It subtracts from each [`Sum`] the total that it has seen. Concurrent additions stay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Reset {
    /// [`Sum::last`] at the time of the reset.
    pub last: u64,
    /// [`Sum::total`] at the time of the reset.
    pub total: i64,
    /// The change that made the reset.
    pub by: Dot,
}

impl Sum {
    /// This sum's contribution to the counter's value.
    pub fn value(&self) -> i128 {
        i128::from(self.total) - self.reset.map_or(0, |reset| i128::from(reset.total))
    }

    /// Whether the last reset has seen all additions.
    pub fn is_reset(&self) -> bool {
        self.reset.is_some_and(|reset| reset.last == self.last)
    }

    /// Subtracts all additions so far.
    pub(crate) fn reset_by(&mut self, by: Dot) {
        self.reset = Some(Reset {
            last: self.last,
            total: self.total,
            by,
        });
        (self.extra.reset_fraction, self.extra.sketch) = (self.extra.fraction, None);
    }

    pub(crate) fn last_dot(&self) -> Dot {
        Dot {
            number: self.last,
            ..self.began
        }
    }

    fn merge(self, other: Self) -> Self {
        let reset_of = |sum: &Self| (sum.reset, sum.extra.reset_fraction);
        let reset = reset_of(&self).max(reset_of(&other));
        let mut later = if self.last >= other.last { self } else { other };
        let new_reset = reset.0.filter(|it| later.reset != Some(*it));

        (later.reset, later.extra.reset_fraction) = reset;
        if later.is_reset() {
            later.extra.sketch = None;
        } else if let Some(reset) = new_reset {
            later.extra.remove_bits_until(reset.last);
        }
        later
    }
}

/// The value of a counter.
pub fn counter_value(sums: &[Sum]) -> i128 {
    counted_sums(sums).map(Sum::value).sum()
}

/// The sums that make up the value of a counter: all additions, and the latest base that was not reset.
pub(crate) fn counted_sums(sums: &[Sum]) -> impl Iterator<Item = &Sum> {
    let bases = sums.iter().filter(|sum| sum.is_base && !sum.is_reset());
    let base = bases.max_by_key(|sum| (sum.mark, sum.began));
    sums.iter().filter(|sum| !sum.is_base).chain(base)
}

/// A version that lost to a concurrent one. Keyspaces can keep these for some time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Conflict {
    /// The change that wrote this record.
    pub dot: Dot,
    /// The timestamp and change of the version that won.
    pub winner: (Timestamp, Dot),
    /// The version that lost.
    pub loser: Version,
    /// When this record expires.
    pub expires: Wall,
}

/// Merges another region's copy of a record into ours. `None` means that the region has no such record.
pub fn merge(
    ours: Option<Record>,
    theirs: Option<Record>,
    us: &Coverage,
    them: &Coverage,
) -> Option<Record> {
    if ours == theirs {
        return ours;
    }
    match (ours, theirs) {
        (Some(Record::Siblings(ours)), theirs) => {
            let theirs = Siblings::of(theirs);
            Some(Record::Siblings(ours.merge(&theirs, us, them)))
        }
        (None, Some(Record::Siblings(theirs))) => Some(Record::Siblings(
            Siblings::default().merge(&theirs, us, them),
        )),
        (Some(Record::Counter(ours)), Some(Record::Counter(theirs))) => {
            Some(Record::Counter(merge_sums(ours, theirs, us, them)))
        }
        (Some(Record::Counter(ours)), None) => {
            Some(Record::Counter(merge_sums(ours, Vec::new(), us, them)))
        }
        (None, Some(Record::Counter(theirs))) => {
            Some(Record::Counter(merge_sums(Vec::new(), theirs, us, them)))
        }
        (Some(Record::Clear(ours)), Some(Record::Clear(theirs))) => {
            Some(Record::Clear(ours.merge(theirs)))
        }
        (ours, theirs) => {
            let ours = ours.filter(|record| !record.was_deleted_at(us, them));
            let theirs = theirs.filter(|record| !record.was_deleted_at(them, us));
            match (ours, theirs) {
                // Of two copies of an expired version, the one without its value wins; see `expired.rs`.
                (Some(ours), Some(theirs)) => Some(match theirs.rank().cmp(&ours.rank()) {
                    Ordering::Less => ours.after_winning_over(&theirs),
                    Ordering::Equal if !theirs.has_no_value() => ours.after_winning_over(&theirs),
                    Ordering::Equal | Ordering::Greater => theirs.after_winning_over(&ours),
                }),
                (ours, theirs) => ours.or(theirs),
            }
        }
    }
}

fn merge_sums(ours: Vec<Sum>, mut theirs: Vec<Sum>, us: &Coverage, them: &Coverage) -> Vec<Sum> {
    let mut merged = Vec::new();
    for sum in ours {
        if let Some(index) = theirs.iter().position(|other| other.began == sum.began) {
            merged.push(sum.merge(theirs.swap_remove(index)));
        } else if !us.was_deleted_at(sum.last_dot(), them) {
            merged.push(sum);
        }
    }
    merged.extend(
        theirs
            .into_iter()
            .filter(|sum| !them.was_deleted_at(sum.last_dot(), us)),
    );
    merged.sort_unstable_by_key(|sum| sum.began);
    merged
}

impl Record {
    /// The change that wrote the record, except for siblings and counters.
    fn dot(&self) -> Dot {
        self.rank().2
    }

    /// See [`Coverage::was_deleted_at`]. A region that lacks one writer of a clear has deleted only an earlier form of it.
    fn was_deleted_at(&self, holder: &Coverage, other: &Coverage) -> bool {
        if let Self::Clear(clear) = self {
            return clear.writers().all(|dot| holder.was_deleted_at(dot, other));
        }
        holder.was_deleted_at(self.dot(), other)
    }

    fn has_no_value(&self) -> bool {
        matches!(self, Self::Latest(version) if version.stored_value().is_none())
    }

    /// The version that the record holds or removes, whether it removes it, and the change that wrote it. The greatest rank wins.
    fn rank(&self) -> ((Timestamp, Dot), bool, Dot) {
        let (timestamp, dot) = match self {
            Self::Expired(expired) => return (expired.of, true, expired.dot),
            Self::Latest(version) => version.rank(),
            Self::Clear(clear) => (Timestamp::ZERO, clear.dot),
            // An erasure removes the value. That wins over all copies which still have it.
            Self::Conflict(it) if it.loser.value.is_none() => (it.loser.timestamp, it.dot),
            Self::Conflict(conflict) => (Timestamp::ZERO, conflict.dot),
            // These merge by other rules.
            Self::Siblings(_) | Self::Counter(_) => (Timestamp::ZERO, Dot::NONE),
        };
        ((timestamp, dot), false, dot)
    }

    /// Its approximate size, in bytes.
    pub fn size(&self) -> usize {
        let of_version = |version: &Version| version.stored_value().map_or(0, Bytes::len) + 48;
        match self {
            Self::Latest(version) => of_version(version),
            Self::Siblings(siblings) => {
                siblings.versions.iter().map(of_version).sum::<usize>()
                    + siblings.removed.len() * 16
            }
            Self::Counter(sums) => {
                let sketches = sums.iter().filter_map(|sum| sum.extra.sketch.as_ref());
                sums.len() * 64 + sketches.map(Bytes::len).sum::<usize>()
            }
            Self::Clear(clear) => clear.size(),
            Self::Conflict(conflict) => of_version(&conflict.loser) + 32,
            Self::Expired(_) => 48,
        }
    }

    /// The record with empty values. It names the versions for a region that has them already. `None` if it is of a kind without versions.
    pub fn outline(&self) -> Option<Self> {
        let mut outline = self.clone();
        let versions = match &mut outline {
            Self::Latest(version) => std::slice::from_mut(version),
            Self::Siblings(siblings) => siblings.versions.as_mut_slice(),
            Self::Counter(_) | Self::Clear(_) | Self::Conflict(_) | Self::Expired(_) => {
                return None;
            }
        };

        for value in versions.iter_mut().flat_map(Version::stored_value_mut) {
            *value = Bytes::new();
        }
        Some(outline)
    }

    /// Removes tombstones of changes in `at.collected`, which all regions have. Returns the rest of the record.
    pub(crate) fn collect(self, at: &Coverage) -> Option<Self> {
        let now = Wall(at.collected_at.micros);
        match self {
            Self::Latest(version) => {
                // Until all regions have the deletion that hides an update, one of them may make another update.
                let mut changes = version.deleted_by().into_iter().chain([version.dot]);
                let is_garbage =
                    !version.is_live(now) && changes.all(|dot| at.collected.covers(dot));
                (!is_garbage).then_some(Self::Latest(version))
            }
            Self::Siblings(mut siblings) => {
                siblings.remove_expired(now);
                if at.collected.includes(&siblings.removed) {
                    siblings.removed = VersionVector::default();
                    siblings.deleted = VersionVector::default();
                }
                siblings.into_record()
            }
            Self::Counter(mut sums) => {
                sums.retain(|sum| {
                    let is_reset =
                        |reset: Reset| reset.last == sum.last && at.collected.covers(reset.by);
                    !(sum.reset.is_some_and(is_reset) && at.collected.covers(sum.last_dot()))
                });
                (!sums.is_empty()).then_some(Self::Counter(sums))
            }
            Self::Clear(clear) => {
                let is_garbage = at.collected.covers(clear.dot)
                    && clear.observed().all(|it| it.is_within(&at.collected));
                (!is_garbage).then_some(Self::Clear(clear))
            }
            Self::Conflict(conflict) => {
                let is_garbage = conflict.expires <= now && at.collected.covers(conflict.dot);
                (!is_garbage).then_some(Self::Conflict(conflict))
            }
            Self::Expired(expired) => (!at.collected.covers(expired.dot)).then_some(self),
        }
    }

    /// Turns expired versions into tombstones without values.
    #[must_use]
    pub(crate) fn without_expired(self, now: Wall) -> Self {
        match self {
            Self::Latest(mut version) if version.expires.is_some_and(|at| at <= now) => {
                *version.stored_value_mut() = None;
                Self::Latest(version)
            }
            Self::Siblings(mut siblings) => {
                siblings.remove_expired(now);
                Self::Siblings(siblings)
            }
            Self::Latest(_)
            | Self::Counter(_)
            | Self::Clear(_)
            | Self::Conflict(_)
            | Self::Expired(_) => self,
        }
    }

    /// The earliest time at which part of the record can be garbage, given the time of its last write.
    pub(crate) fn garbage_at(&self, written: Wall) -> Option<Wall> {
        let of_version = |version: &Version| {
            if version.value.is_some() {
                version.expires
            } else {
                Some(written)
            }
        };
        match self {
            Self::Latest(version) => of_version(version),
            Self::Siblings(siblings) if !siblings.removed.is_empty() => Some(written),
            Self::Siblings(siblings) => siblings.versions.iter().filter_map(of_version).min(),
            Self::Counter(sums) => sums.iter().any(Sum::is_reset).then_some(written),
            Self::Clear(_) | Self::Expired(_) => Some(written),
            Self::Conflict(conflict) => Some(conflict.expires),
        }
    }

    /// Removes the versions of a member or field that a clear covers, or the sums that it hides. A counter must not be stored or sent
    /// without these.
    pub(crate) fn without_cleared(mut self, element: &Element, clear: &Clear) -> Option<Self> {
        if let Self::Counter(sums) = &mut self
            && *element != Element::Counter
        {
            sums.retain(|sum| !clear.hides(sum));
        }

        let Self::Siblings(mut siblings) = self else {
            return Some(self);
        };
        let is_covered = |version: &mut Version| clear.covers(element, version);
        for version in siblings.versions.extract_if(.., is_covered) {
            if version.supersedes {
                // If the version arrived out of order, the clear does not cover the versions that it superseded.
                siblings.removed.add(version.dot);
            }
        }
        // The clear also hides the versions that were removed before, but perhaps not their updates.
        if clear.all.upto.includes(&siblings.removed) && siblings.deleted.is_empty() {
            siblings.removed = VersionVector::default();
        }
        siblings.into_record()
    }

    /// The [marks](crate::state::KeyView) of the record's live versions and sums. The mark of a value is its timestamp.
    pub(crate) fn marks(&self) -> impl Iterator<Item = Timestamp> {
        let (value, versions, sums): (_, &[Version], &[Sum]) = match self {
            Self::Latest(only) => (only.value.as_ref().map(|_| only.timestamp), &[], &[]),
            Self::Siblings(siblings) => (None, &siblings.versions, &[]),
            Self::Counter(sums) => (None, &[], sums),
            Self::Clear(_) | Self::Conflict(_) | Self::Expired(_) => (None, &[], &[]),
        };
        let sums = sums.iter().filter(|sum| !sum.is_reset());
        let marks = versions.iter().map(Version::mark);
        value
            .into_iter()
            .chain(marks)
            .chain(sums.map(|sum| sum.mark))
    }

    /// Whether `changes` includes every change that contributed to the record.
    pub fn is_within(&self, changes: &VersionVector) -> bool {
        let mut is_within = true;
        self.for_each_change(|dot| is_within &= changes.covers(dot));
        is_within
    }

    /// Visits the changes that the record names: those that wrote it, those that it removes, and that of its provenance.
    pub(crate) fn for_each_change(&self, mut visit: impl FnMut(Dot)) {
        self.for_each_version(|_, dot| visit(dot));

        match self {
            Self::Siblings(siblings) => siblings.removed.iter().for_each(visit),
            Self::Counter(sums) => {
                let resets = sums.iter().filter_map(|sum| sum.reset);
                resets.map(|reset| reset.by).for_each(visit);
            }
            Self::Clear(clear) => clear
                .observed()
                .flat_map(|it| it.upto.iter())
                .for_each(visit),
            // A merge may have taken the provenance from a change that has left no other trace.
            Self::Latest(version) => {
                let provenance = version.created_by().or(version.deleted_by());
                provenance.into_iter().for_each(visit);
            }
            Self::Conflict(_) | Self::Expired(_) => {}
        }
    }

    /// The number of the last change of an origin that has written one of the versions.
    pub(crate) fn last_change(&self, origin: Origin) -> Option<u64> {
        let mut last = None;
        self.for_each_version(|_, dot| {
            if dot.origin == origin {
                last = last.max(Some(dot.number));
            }
        });
        last
    }

    /// Calls `version` with the timestamp and the dot of each version.
    pub(crate) fn for_each_version(&self, mut version: impl FnMut(Timestamp, Dot)) {
        match self {
            Self::Latest(only) => version(only.timestamp, only.dot),
            Self::Siblings(siblings) => {
                for one in &siblings.versions {
                    version(one.timestamp, one.dot);
                }
            }
            Self::Counter(sums) => {
                for sum in sums {
                    version(sum.mark, sum.last_dot());
                }
            }
            Self::Clear(clear) => version(Timestamp::ZERO, clear.dot),
            Self::Conflict(conflict) => version(conflict.loser.timestamp, conflict.dot),
            Self::Expired(expired) => version(expired.of.0, expired.dot),
        }
    }
}
