//! The deadlines of hash fields. Since cluster version 9; `docs/internals/replication.md` has the rules.
//!
//! A field has up to three records: its values, its sums, and its deadlines. The deadlines are siblings, and each names the writes that
//! it ends. This file decides what these records mean together.

pub(in crate::state) mod index;
pub(in crate::state) mod send;
pub(in crate::state) mod view;
pub(in crate::state) mod write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::record::{Record, Sum, Version};
use crate::{Dot, Timestamp, VersionVector, Wall, codec};

/// The deadline that `HPERSIST` writes, and that of a write which no deadline ends.
const NEVER: Wall = Wall(u64::MAX);

/// The value of a version of [`Element::FieldDeadline`](crate::Element::FieldDeadline).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct FieldDeadline {
    at: Wall,
    /// The change in which a client chose this time. A write that keeps the time to live repeats it.
    chosen: (Timestamp, Dot),
    /// The writes of the field that the writer knew, including its own.
    seen: VersionVector,
    /// The value that the writer saw, if there were several.
    shown: Option<Dot>,
}

impl FieldDeadline {
    const FORMAT: u8 = 1;

    /// The deadlines in a record.
    fn all_of(record: Option<&Record>) -> Vec<Self> {
        let Some(Record::Siblings(siblings)) = record else {
            return Vec::new();
        };
        let values = siblings.versions.iter().filter_map(|it| it.value.as_ref());
        values
            .filter_map(|value| codec::decode(Self::FORMAT, value).ok())
            .collect()
    }

    fn encode(&self) -> Bytes {
        // Encoding cannot fail.
        codec::encode(Self::FORMAT, self).unwrap_or_default().into()
    }

    /// When the sweep looks at the field. `HPERSIST` is needed only until all regions have it.
    fn due_at(&self) -> Wall {
        if self.at == NEVER {
            Wall(self.chosen.0.micros)
        } else {
            self.at
        }
    }

    /// Whether a client has chosen this deadline instead of one that another region has only repeated.
    fn replaces(&self, repeated: &Self) -> bool {
        self.chosen > repeated.chosen && self.seen.covers(repeated.chosen.1)
    }

    /// An increment keeps a time to live, so a deadline also ends the increments before it that it has not seen.
    fn ends_sum(&self, sum: &Sum) -> bool {
        self.seen.covers(last_addition(sum)) || sum.mark.micros < self.at.0
    }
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
        let values = self.values.iter().map(|value| self.end_of_value(value));
        let sums = self.sums.iter().map(|sum| self.end_of_sum(sum));
        values.chain(sums).max()
    }

    /// Clients see the value that lives longest, so that no other one appears at a deadline.
    fn shown(&self) -> Option<&Version> {
        self.values.iter().max_by_key(|value| {
            let was_shown = self.deadlines.iter().any(|it| it.shown == Some(value.dot));
            (self.end_of_value(value), was_shown, value.rank())
        })
    }

    fn end_of_value(&self, value: &Version) -> Wall {
        self.longest(value.timestamp, |deadline| deadline.seen.covers(value.dot))
    }

    fn end_of_sum(&self, sum: &Sum) -> Wall {
        self.longest(sum.mark, |deadline| deadline.ends_sum(sum))
    }

    /// The longest of the deadlines that end a write. A repeated one yields to its replacement, unless that had passed before the write.
    fn longest(&self, written: Timestamp, ends: impl Fn(&FieldDeadline) -> bool) -> Wall {
        let current = |deadline: &FieldDeadline| {
            let replacements = self.deadlines.iter().filter(|it| it.replaces(deadline));
            let times = replacements.map(|it| it.at);
            let longest = times.filter(|at| at.0 > written.micros).max();
            longest.unwrap_or(deadline.at)
        };

        let ending = self.deadlines.iter().filter(|deadline| ends(deadline));
        ending.map(current).max().unwrap_or(NEVER)
    }

    /// All writes of the field that this region knows.
    fn seen(&self) -> VersionVector {
        let values = self.values.iter().map(|value| value.dot);
        let sums = self.sums.iter().map(last_addition);
        let earlier = self.deadlines.iter().flat_map(|it| it.seen.iter());
        values.chain(sums).chain(earlier).collect()
    }
}

fn last_addition(sum: &Sum) -> Dot {
    Dot {
        number: sum.last,
        ..sum.began
    }
}
