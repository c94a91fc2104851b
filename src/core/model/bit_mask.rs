//! The bits that one origin has set in a Redis string.
//!
//! A mask takes the place of the sketch in its origin's [`Sum`](crate::Sum), and clients see the union of all masks. A reset of the sum
//! should remove only the bits that it has seen. So the latest bits keep the numbers of their changes, and only the older ones, which all
//! regions usually have, are compressed.

use bytes::Bytes;
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};

use crate::model::codec;

/// The first byte of an encoded mask. The sketch of a `HyperLogLog` begins with a letter.
const VERSION: u8 = 1;

/// The offsets of the bits that an origin has set since the last reset.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BitMask {
    /// The older bits, in the portable format of Roaring bitmaps. Empty if there are none.
    older: Bytes,
    /// The number of the last change that has set one of these.
    older_until: u64,
    /// The latest bits, in the order of their changes, each after the number of its change.
    latest: Vec<(u64, u32)>,
}

impl BitMask {
    /// At least so many of the latest bits keep the numbers of their changes.
    pub const LATEST_MIN: usize = 1_000;

    /// `None` if the sketch is no mask.
    pub fn decode(sketch: &[u8]) -> Option<Self> {
        codec::decode_stored(VERSION, sketch).ok()
    }

    pub(crate) fn encode(&self) -> Bytes {
        codec::encode(VERSION, self).into()
    }

    /// The offsets of all its bits, in no order.
    pub fn offsets(&self) -> impl Iterator<Item = u32> {
        let latest = self.latest.iter().map(|(_, offset)| *offset);
        self.older_bits().into_iter().chain(latest)
    }

    /// The length of a string that ends with its last bit.
    pub fn text_bytes(&self) -> usize {
        let latest = self.latest.iter().map(|(_, offset)| *offset);
        let last = latest.chain(self.older_bits().max()).max();
        last.map_or(0, |it| it as usize / 8 + 1)
    }

    /// Adds the bits that the change with this number sets.
    pub(crate) fn add(&mut self, offsets: &[u32], change: u64) {
        self.latest.extend(offsets.iter().map(|it| (change, *it)));

        // Compressing rewrites all older bits, so it is done for many at once.
        if self.latest.len() >= 2 * Self::LATEST_MIN {
            self.compress(self.latest.len() - Self::LATEST_MIN);
        }
    }

    /// Removes the bits of the changes up to this one. If it is among the older ones, all these stay: no bit may be lost.
    pub(crate) fn remove_until(&mut self, change: u64) {
        self.latest.retain(|(number, _)| *number > change);

        if self.older_until <= change {
            self.older = Bytes::new();
            self.older_until = 0;
        }
    }

    /// Moves the first `count` of the latest bits to the older ones.
    fn compress(&mut self, count: usize) {
        let mut bits = self.older_bits();
        for (change, offset) in self.latest.drain(..count) {
            bits.insert(offset);
            self.older_until = change;
        }

        let mut older = Vec::with_capacity(bits.serialized_size());
        #[expect(clippy::expect_used, reason = "no input can cause this")]
        bits.serialize_into(&mut older)
            .expect("a vector takes all bytes");
        self.older = older.into();
    }

    fn older_bits(&self) -> RoaringBitmap {
        // Checksums guard the stored bytes, so only the empty form is not a bitmap.
        RoaringBitmap::deserialize_from(&*self.older).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mask in which each change has set the bit with its number.
    fn mask(changes: u32) -> BitMask {
        let mut mask = BitMask::default();
        for number in 1..=changes {
            mask.add(&[number], number.into());
        }
        BitMask::decode(&mask.encode()).unwrap()
    }

    #[test]
    fn a_reset_removes_exactly_what_it_has_seen_unless_it_is_far_behind() {
        for (changes, seen, first) in [(1_999, 5, 6), (2_000, 1_000, 1_001), (2_000, 999, 1)] {
            let mut mask = mask(changes);
            mask.remove_until(seen);

            assert!(mask.offsets().eq(first..=changes), "{changes}, {seen}");
        }
    }

    /// The stored bytes must stay the same, whatever the version of the library.
    #[test]
    fn a_mask_keeps_its_bytes() {
        let mut mask = mask(3);
        mask.compress(2);

        let older = [
            0x3a, 0x30, 0, 0, 1, 0, 0, 0, 0, 0, 1, 0, 16, 0, 0, 0, 1, 0, 2, 0,
        ];
        assert_eq!(
            mask.encode(),
            [&[1, 20][..], &older, &[2, 1, 3, 3]].concat()
        );
        assert_eq!(BitMask::decode(b"HYLL"), None);
    }
}
