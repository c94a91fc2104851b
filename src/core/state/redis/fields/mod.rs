//! The deadlines of hash fields. `docs/internals/field-expiry.md` has the rules.
//!
//! A field has up to three records: its values, its sums, and its deadlines. The deadlines are siblings, and each names the writes that
//! it ends. This file decides what these records mean together.

pub(in crate::state) mod index;
pub(in crate::state) mod send;
pub(in crate::state) mod view;
pub(in crate::state) mod write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::codec;
use crate::model::record::{Record, Sum, Version};
use crate::model::store::StoreError;
use crate::state::redis::deadlines::unreadable_deadline;
use crate::{Dot, Timestamp, VersionVector, Wall};

/// The deadline that `HPERSIST` writes, and that of a write which no deadline ends.
const NEVER: Wall = Wall(u64::MAX);

/// The value of a version of [`Element::FieldDeadline`](crate::Element::FieldDeadline).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct FieldDeadline {
    /// `None` in a *fresh start*, which ends nothing, and only keeps earlier deadlines away from the writes that it names.
    at: Option<Wall>,
    /// When the field was last set or made anew, or got its first deadline. What had ended by then stays hidden.
    birth: Wall,
    /// The change in which a client chose this time. A write that keeps the time to live repeats it.
    chosen: (Timestamp, Dot),
    /// The changes that the writer knew, including its own.
    seen: VersionVector,
    /// The value that the writer saw, if there were several. Only needed without `shows_latest`.
    shown: Option<Dot>,
    /// Whether the latest value wins; see [`Feature::LatestFieldValues`](crate::Feature::LatestFieldValues). The format byte tells that.
    #[serde(skip)]
    shows_latest: bool,
}

impl FieldDeadline {
    const SHOWS_LONGEST: u8 = 1;
    const SHOWS_LATEST: u8 = 2;

    /// The deadlines in a record.
    fn all_of(record: Option<&Record>) -> Result<Vec<Self>, StoreError> {
        let Some(Record::Siblings(siblings)) = record else {
            return Ok(Vec::new());
        };
        let values = siblings.versions.iter().filter_map(|it| it.value.as_ref());
        values.map(|value| Self::decode(value)).collect()
    }

    fn format(shows_latest: bool) -> u8 {
        if shows_latest {
            Self::SHOWS_LATEST
        } else {
            Self::SHOWS_LONGEST
        }
    }

    fn decode(value: &[u8]) -> Result<Self, StoreError> {
        let shows_latest = value.first() == Some(&Self::SHOWS_LATEST);
        let deadline = codec::decode_stored(Self::format(shows_latest), value);

        Ok(Self {
            shows_latest,
            ..deadline.map_err(unreadable_deadline)?
        })
    }

    fn encode(&self) -> Bytes {
        codec::encode(Self::format(self.shows_latest), self).into()
    }

    /// When the sweep looks at the field. `HPERSIST` and a fresh start are needed only until all regions have them.
    fn due_at(&self) -> Wall {
        let at = self.at.filter(|at| *at != NEVER);
        at.unwrap_or(Wall(self.chosen.0.micros))
    }

    /// Whether a client has chosen this deadline instead of one that another region has only repeated.
    fn replaces(&self, repeated: &Self) -> bool {
        self.chosen > repeated.chosen && self.seen.covers(repeated.chosen.1)
    }

    /// Whether another deadline had passed or was removed before the writes that this one names.
    fn outdates(&self, other: &Self) -> bool {
        self.replaces(other) || other.at.is_some_and(|at| at <= self.birth)
    }
}

/// Whether a merge only removes fresh starts or `HPERSIST`s that decide nothing, as the sweep does when all regions have them.
pub(in crate::state) fn is_invisible_removal(
    ours: Option<&Record>,
    theirs: Option<&Record>,
) -> bool {
    let decides_nothing =
        |it: &FieldDeadline| it.at.is_none_or(|at| at == NEVER) && it.shown.is_none();

    // Damage counts as a change, and is left for the next reader to find.
    FieldDeadline::all_of(theirs).is_ok_and(|all| all.is_empty())
        && FieldDeadline::all_of(ours).is_ok_and(|all| all.iter().all(decides_nothing))
}

/// The records of a field, without what has ended with its key.
#[derive(Debug)]
struct StoredField {
    values: Vec<Version>,
    sums: Vec<Sum>,
    deadlines: Vec<FieldDeadline>,
}

impl StoredField {
    /// A field lives as long as any of its writes. `None` if it has none.
    fn ends_at(&self) -> Option<Wall> {
        let values = self.rivals().map(|value| self.end_of_value(value));
        let sums = self.sums.iter().map(|sum| self.end_of_sum(sum));
        values.chain(sums).max()
    }

    fn has_expired(&self, now: Wall) -> bool {
        self.ends_at().is_some_and(|at| at <= now.max(self.birth()))
    }

    fn birth(&self) -> Wall {
        let births = self.deadlines.iter().map(|it| it.birth);
        births.max().unwrap_or(Wall(0))
    }

    /// The values that may be shown: only the latest, unless all deadlines are of cluster version 11.
    fn rivals(&self) -> impl Iterator<Item = &Version> {
        let shows_latest = self.deadlines.iter().any(|it| it.shows_latest);
        let ranks = self.values.iter().map(Version::rank);
        let lowest = ranks.max().filter(|_| shows_latest);

        let values = self.values.iter();
        values.filter(move |it| Some(it.rank()) >= lowest)
    }

    /// Of the rivals, clients see the one that lives longest, so that no other one appears at a deadline.
    fn shown(&self) -> Option<&Version> {
        let longest = self.rivals().max_by_key(|value| {
            let was_shown = self.deadlines.iter().any(|it| it.shown == Some(value.dot));
            (self.end_of_value(value), was_shown, value.rank())
        });
        longest.filter(|value| self.end_of_value(value) > self.birth())
    }

    /// Whether a sum had ended before the field was made anew.
    fn hides(&self, sum: &Sum) -> bool {
        self.end_of_sum(sum) <= self.birth()
    }

    fn end_of_value(&self, value: &Version) -> Wall {
        self.longest(self.naming(value.dot), value.timestamp)
            .unwrap_or(NEVER)
    }

    /// An increment keeps a time to live, so a deadline also ends the increments before it that it has not seen, unless the two belong
    /// to different lives of the field.
    fn end_of_sum(&self, sum: &Sum) -> Wall {
        let dot = sum.last_dot();
        let named_end = self.longest(self.naming(dot), sum.mark);

        let concurrent = self.deadlines.iter().filter(|deadline| {
            deadline.at.is_some_and(|at| sum.mark.micros < at.0)
                && named_end.is_none_or(|end| deadline.birth < end)
                && !self.naming(dot).any(|it| it.outdates(deadline))
        });
        named_end
            .max(self.longest(concurrent, sum.mark))
            .unwrap_or(NEVER)
    }

    fn naming(&self, write: Dot) -> impl Iterator<Item = &FieldDeadline> {
        self.deadlines
            .iter()
            .filter(move |it| it.seen.covers(write))
    }

    /// The longest of the deadlines that end a write. A repeated one yields to its replacement, unless that came too late, or had passed
    /// before the write.
    fn longest<'a>(
        &self,
        ending: impl Iterator<Item = &'a FieldDeadline>,
        written: Timestamp,
    ) -> Option<Wall> {
        let current = |deadline: &FieldDeadline| {
            let repeated = deadline.at?;
            let replacements = self.deadlines.iter().filter(|it| it.replaces(deadline));
            let in_time = replacements.filter(|it| it.birth < repeated);
            let times = in_time.filter_map(|it| it.at);
            let longest = times.filter(|at| at.0 > written.micros).max();
            Some(longest.unwrap_or(repeated))
        };

        ending.filter_map(current).max()
    }

    /// The changes that the records name. Some may have arrived ahead of their turn.
    fn seen(&self) -> VersionVector {
        let values = self.values.iter().map(|value| value.dot);
        let sums = self.sums.iter().map(Sum::last_dot);
        let earlier = self.deadlines.iter().flat_map(|it| it.seen.iter());
        values.chain(sums).chain(earlier).collect()
    }
}
