//! What regions add to an element of a Redis key beside integers: fractions, the elements of a `HyperLogLog`, and bits.
//!
//! All are in the [`Sum`](crate::Sum) of their origin, so they merge, expire and are reset like counters. Only the evaluator knows the
//! unit of a fraction, and the bytes of a sketch.

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::BitMask;
use crate::model::codec;

const FRACTION: u8 = 1;
const SKETCH: u8 = 2;
const BITS: u8 = 3;

/// An increment of the writing region's sum. [`KeyChange::put`](crate::KeyChange::put) carries it as the value of a counter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Addition {
    /// Adds this many fixed-point units.
    Fraction(i128),
    /// This sketch replaces the writer's earlier one.
    Sketch(Bytes),
    /// Adds the bits with these offsets to the writer's [`BitMask`].
    Bits(Vec<u32>),
}

/// The state of a [`Sum`](crate::Sum) other than its integer.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Extra {
    /// The sum of all fractions. It wraps around, because only differences count.
    pub fraction: i128,
    /// [`Extra::fraction`] at the time of the last reset.
    pub reset_fraction: i128,
    /// The last sketch, or an encoded [`BitMask`]. A sum that is reset has none.
    pub sketch: Option<Bytes>,
}

/// What all origins have added to an element since its last reset.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Added {
    /// The sum of the integers.
    pub whole: i128,
    /// The sum of the fractions.
    pub fraction: i128,
    /// The sketches and masks. Clients see their union.
    pub sketches: Vec<Bytes>,
}

impl Addition {
    /// Encodes the addition for a log entry.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Fraction(units) => [&[FRACTION][..], &units.to_be_bytes()].concat().into(),
            Self::Sketch(sketch) => [&[SKETCH][..], sketch].concat().into(),
            Self::Bits(offsets) => codec::encode(BITS, offsets).into(),
        }
    }

    pub(crate) fn decode(mut value: Bytes) -> Option<Self> {
        if value.first() == Some(&BITS) {
            return codec::decode_stored(BITS, &value).ok().map(Self::Bits);
        }

        match value.try_get_u8().ok()? {
            FRACTION => value.try_get_i128().ok().map(Self::Fraction),
            SKETCH => Some(Self::Sketch(value)),
            _ => None,
        }
    }
}

impl Extra {
    /// Applies an addition of the change with this number.
    pub(crate) fn add(&mut self, addition: Addition, change: u64) {
        match addition {
            Addition::Fraction(units) => self.fraction = self.fraction.wrapping_add(units),
            Addition::Sketch(sketch) => self.sketch = Some(sketch),
            Addition::Bits(offsets) => {
                let mut mask = self.mask().unwrap_or_default();
                mask.add(&offsets, change);
                self.sketch = Some(mask.encode());
            }
        }
    }

    /// Removes the bits that a reset has seen, if it has missed the changes after this one.
    pub(crate) fn remove_bits_until(&mut self, change: u64) {
        if let Some(mut mask) = self.mask() {
            mask.remove_until(change);
            self.sketch = Some(mask.encode());
        }
    }

    fn mask(&self) -> Option<BitMask> {
        BitMask::decode(self.sketch.as_ref()?)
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

    /// The memory that a reader needs for it. A mask of one bit may stand for a string of megabytes.
    pub fn size(&self) -> usize {
        let masks = self.sketches.iter().filter_map(|it| BitMask::decode(it));
        let text_bytes = masks.map(|it| it.text_bytes()).max().unwrap_or(0);
        self.stored_bytes() + text_bytes
    }

    /// The length of its sketches and masks.
    pub fn stored_bytes(&self) -> usize {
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
