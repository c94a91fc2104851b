//! Points on the earth, and the cells of geohashes.
//!
//! The constants and the order of operations are those of Redis, because clients see the last digit of each result.
#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "to cut off a fraction is how a cell is found"
)]

use std::f64::consts::PI;
use std::ops::Range;

/// The radius of the earth, in meters.
pub(super) const EARTH_METERS: f64 = 6_372_797.560_856;
const LONGITUDE_MAX: f64 = 180.0;
/// The Mercator projection ends here.
const LATITUDE_MAX: f64 = 85.051_128_78;
/// The bits of each coordinate in a score.
pub(super) const BITS_MAX: u32 = 26;
const RADIANS_PER_DEGREE: f64 = PI / 180.0;

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * RADIANS_PER_DEGREE
}

pub(super) fn degrees(radians: f64) -> f64 {
    radians / RADIANS_PER_DEGREE
}

/// A position, in degrees.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// The center of the cell that a score names. Any score names one.
    pub(super) fn of_score(score: f64) -> Self {
        let code = match score {
            ..0.0 => (score as i64).cast_unsigned(),
            18_446_744_073_709_551_616.0.. => 0,
            _ => score as u64,
        };
        let cell = Cell {
            column: even_bits(code >> 1),
            row: even_bits(code),
            bits: BITS_MAX,
        };
        let center = |ends: Range<f64>, max: f64| ((ends.start + ends.end) / 2.0).clamp(-max, max);
        Self {
            longitude: center(cell.longitudes(), LONGITUDE_MAX),
            latitude: center(cell.latitudes(), LATITUDE_MAX),
        }
    }

    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub(super) fn score(self) -> u64 {
        self.cell(BITS_MAX).code()
    }

    /// The cell that contains the point, in a grid with `bits` bits for each coordinate.
    pub(super) fn cell(self, bits: u32) -> Cell {
        self.cell_within(LATITUDE_MAX, bits)
    }

    fn cell_within(self, latitude_max: f64, bits: u32) -> Cell {
        let index = |value: f64, max: f64| ((value + max) / (2.0 * max) * cells(bits)) as u32;
        Cell {
            column: index(self.longitude, LONGITUDE_MAX),
            row: index(self.latitude, latitude_max),
            bits,
        }
    }

    /// Its standard geohash, whose grid reaches the poles. A score has too few bits for the last of the 11 letters.
    pub(super) fn geohash(self) -> Vec<u8> {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let code = self.cell_within(90.0, BITS_MAX).code();
        let indexes = (1..=10).map(|letter| (code >> (2 * BITS_MAX - 5 * letter)) & 31);
        let letters = indexes.filter_map(|index| LETTERS.get(index as usize));
        letters.chain(b"0").copied().collect()
    }

    /// The great-circle distance, in meters.
    pub(super) fn distance(self, to: Self) -> f64 {
        let across = ((radians(to.longitude) - radians(self.longitude)) / 2.0).sin();
        if across == 0.0 {
            return self.distance_in_latitude(to);
        }
        let (from, to) = (radians(self.latitude), radians(to.latitude));
        let along = ((to - from) / 2.0).sin();
        let haversine = along * along + from.cos() * to.cos() * across * across;
        2.0 * EARTH_METERS * haversine.sqrt().asin()
    }

    /// The north-south distance, in meters.
    pub(super) fn distance_in_latitude(self, to: Self) -> f64 {
        EARTH_METERS * (radians(to.latitude) - radians(self.latitude)).abs()
    }
}

/// A cell of the grid that has `bits` bits for each coordinate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    bits: u32,
}

impl Cell {
    /// The cell at an offset of `east` columns and `north` rows. The grid wraps around.
    pub(super) fn moved(self, east: i32, north: i32) -> Self {
        let moved = |index: u32, by: i32| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) % (1 << self.bits),
        };
        Self {
            column: moved(self.column, east),
            row: moved(self.row, north),
            bits: self.bits,
        }
    }

    pub(super) fn longitudes(self) -> Range<f64> {
        self.ends(self.column, LONGITUDE_MAX)
    }

    pub(super) fn latitudes(self) -> Range<f64> {
        self.ends(self.row, LATITUDE_MAX)
    }

    fn ends(self, index: u32, max: f64) -> Range<f64> {
        let edge = |index: u32| -max + f64::from(index) / cells(self.bits) * (2.0 * max);
        edge(index)..edge(index.wrapping_add(1))
    }

    /// The scores of all points in the cell.
    pub(super) fn scores(self) -> Range<f64> {
        let score = |code: u64| (code << (2 * (BITS_MAX - self.bits))) as f64;
        score(self.code())..score(self.code() + 1)
    }

    /// The bits of the column and the row, interleaved.
    fn code(self) -> u64 {
        (spread(self.column) << 1) | spread(self.row)
    }
}

/// The number of columns or rows.
fn cells(bits: u32) -> f64 {
    f64::from(1_u32 << bits)
}

/// Puts a 0 before each bit.
fn spread(index: u32) -> u64 {
    let bit = |at: u32| u64::from((index >> at) & 1) << (2 * at);
    (0..u32::BITS).map(bit).sum()
}

/// The reverse of [`spread`].
fn even_bits(code: u64) -> u32 {
    let bit = |at: u32| (((code >> (2 * at)) & 1) as u32) << at;
    (0..u32::BITS).map(bit).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_have_the_scores_digits_and_distances_of_redis() {
        let point = |longitude, latitude| Point {
            longitude,
            latitude,
        };
        let scores =
            [point(13.361_389, 38.115_556), point(15.087_269, 37.502_669)].map(Point::score);
        assert_eq!(scores, [3_479_099_956_230_698, 3_479_447_370_796_909]);
        let [palermo, catania] = scores.map(|score| Point::of_score(score as f64));
        assert_eq!(format!("{:.17}", palermo.longitude), "13.36138933897018433");
        assert_eq!(palermo.geohash(), b"sqc8b49rny0");
        assert_eq!(format!("{:.4}", palermo.distance(catania)), "166274.1516");
    }

    #[test]
    fn any_score_is_a_valid_point() {
        for score in [f64::NEG_INFINITY, -1.0, 0.5, 1e17, 1e19, f64::INFINITY] {
            assert!(Point::of_score(score).is_valid(), "{score}");
        }
    }
}
