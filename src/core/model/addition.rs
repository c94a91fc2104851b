//! What regions add to an element of a Redis key beside integers: fractions, and the elements of a `HyperLogLog`.
//!
//! Both are in the [`Sum`](crate::Sum) of their origin, so they merge, expire and are reset like counters. Only the evaluator knows the
//! unit of a fraction, and the bytes of a sketch.

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

const FRACTION: u8 = 1;
const SKETCH: u8 = 2;

/// An increment of the writing region's sum. [`KeyChange::put`](crate::KeyChange::put) carries it as the value of a counter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Addition {
    /// Adds this many fixed-point units.
    Fraction(i128),
    /// This sketch replaces the writer's earlier one.
    Sketch(Bytes),
}

/// The state of a [`Sum`](crate::Sum) other than its integer.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Extra {
    /// The sum of all fractions. It wraps around, because only differences count.
    pub fraction: i128,
    /// [`Extra::fraction`] at the time of the last reset.
    pub reset_fraction: i128,
    /// The last sketch. A sum that is reset has none.
    pub sketch: Option<Bytes>,
}

/// What all origins have added to an element since its last reset.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Added {
    /// The sum of the integers.
    pub whole: i128,
    /// The sum of the fractions.
    pub fraction: i128,
    /// The sketches. Clients see their union.
    pub sketches: Vec<Bytes>,
}

impl Addition {
    /// Encodes the addition for a log entry.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Fraction(units) => [&[FRACTION][..], &units.to_be_bytes()].concat().into(),
            Self::Sketch(sketch) => [&[SKETCH][..], sketch].concat().into(),
        }
    }

    pub(crate) fn decode(mut value: Bytes) -> Option<Self> {
        match value.try_get_u8().ok()? {
            FRACTION => value.try_get_i128().ok().map(Self::Fraction),
            SKETCH => Some(Self::Sketch(value)),
            _ => None,
        }
    }
}

impl Extra {
    pub(crate) fn add(&mut self, addition: Addition) {
        match addition {
            Addition::Fraction(units) => self.fraction = self.fraction.wrapping_add(units),
            Addition::Sketch(sketch) => self.sketch = Some(sketch),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Added {
    /// A total that consists only of integers.
    pub fn whole(whole: i128) -> Self {
        Self {
            whole,
            ..Self::default()
        }
    }

    /// Whether only integers were added.
    pub fn is_whole(&self) -> bool {
        self.fraction == 0 && self.sketches.is_empty()
    }

    /// The length of its sketches.
    pub fn size(&self) -> usize {
        self.sketches.iter().map(Bytes::len).sum()
    }

    /// The total of these sums. `None` if there are none.
    pub(crate) fn of<'a>(sums: impl IntoIterator<Item = &'a crate::Sum>) -> Option<Self> {
        let mut total = None;
        for sum in sums {
            let total = total.get_or_insert_with(Self::default);
            let fraction = sum.extra.fraction.wrapping_sub(sum.extra.reset_fraction);
            total.whole += sum.value();
            total.fraction = total.fraction.wrapping_add(fraction);
            total.sketches.extend(sum.extra.sketch.clone());
        }
        total
    }
}
