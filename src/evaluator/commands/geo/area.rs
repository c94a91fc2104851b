//! Finds the members within a circle or a box, by searching the cell of its center and the eight neighbours.

use bytes::Bytes;

use super::grid::{BITS_MAX, Cell, EARTH_METERS, Point, degrees, radians};
use crate::types::sorted_set::{ScoreEntry, SortedSet};

/// Half the width of the Mercator projection, in meters.
const MERCATOR_METERS: f64 = 20_037_726.37;
/// The steps east and north to the cells, in the order in which Redis returns their members.
const NEIGHBOURS: [(i32, i32); 9] = [
    (0, 0),
    (0, 1),
    (0, -1),
    (1, 0),
    (-1, 0),
    (1, 1),
    (-1, 1),
    (1, -1),
    (-1, -1),
];

/// The shape of an [`Area`], with lengths in that area's unit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// Where to search.
#[derive(Clone, Copy, Debug)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
    pub(super) unit_meters: f64,
}

/// A member in an [`Area`].
#[derive(Clone, Debug)]
pub(super) struct Match {
    pub(super) member: Bytes,
    pub(super) score: f64,
    /// The distance from the center.
    pub(super) meters: f64,
}

impl Area {
    /// The members in the area, cell by cell.
    pub(super) fn members(self, set: &SortedSet) -> impl Iterator<Item = Match> {
        let rank = move |score| set.rank_of(&ScoreEntry(score, Bytes::new()));
        let scores = self.cells().into_iter().map(Cell::scores);
        let places = scores.flat_map(move |it| set.order().range(rank(it.start)..rank(it.end)));
        places.filter_map(move |ScoreEntry(score, member)| {
            let meters = self.distance_if_inside(Point::of_score(*score))?;
            Some(Match {
                member: member.clone(),
                score: *score,
                meters,
            })
        })
    }

    fn distance_if_inside(self, point: Point) -> Option<f64> {
        let is_outside = match self.shape {
            Shape::Circle { radius } => {
                let meters = self.center.distance(point);
                return (meters <= radius * self.unit_meters).then_some(meters);
            }
            Shape::Box { width, height } => {
                let on_axis = Point {
                    longitude: self.center.longitude,
                    ..point
                };
                point.distance_in_latitude(self.center) > height * self.unit_meters / 2.0
                    || point.distance(on_axis) > width * self.unit_meters / 2.0
            }
        };
        (!is_outside).then(|| self.center.distance(point))
    }

    /// The cells that cover the area.
    fn cells(self) -> Vec<Cell> {
        let (low, high) = self.corners();
        let mut bits = self.estimate_bits();
        let cell = self.center.cell(bits);
        let are_too_small = cell.moved(0, 1).latitudes().end < high.latitude
            || cell.moved(0, -1).latitudes().start > low.latitude
            || cell.moved(1, 0).longitudes().end < high.longitude
            || cell.moved(-1, 0).longitudes().start > low.longitude;
        if are_too_small && bits > 1 {
            bits -= 1;
        }
        let cell = self.center.cell(bits);
        let is_beyond = |(east, north): (i32, i32)| {
            north < 0 && cell.latitudes().start < low.latitude
                || north > 0 && cell.latitudes().end > high.latitude
                || east < 0 && cell.longitudes().start < low.longitude
                || east > 0 && cell.longitudes().end > high.longitude
        };
        let steps = NEIGHBOURS.into_iter();
        let steps = steps.filter(|step| bits == 1 || !is_beyond(*step));
        let mut cells: Vec<Cell> = steps.map(|(east, north)| cell.moved(east, north)).collect();
        // In a coarse grid, the neighbours on both sides are the same.
        cells.dedup();
        cells
    }

    /// The southwest and northeast corners of the bounding box.
    fn corners(self) -> (Point, Point) {
        let (across, along) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let Point {
            longitude,
            latitude,
        } = self.center;
        let north = degrees(self.unit_meters * along / EARTH_METERS);
        // The area spans the most degrees at the edge nearer to a pole.
        let edge = latitude + if latitude < 0.0 { -north } else { north };
        let east = degrees(self.unit_meters * across / EARTH_METERS / radians(edge).cos());
        let corner = |sign: f64| Point {
            longitude: longitude + sign * east,
            latitude: latitude + sign * north,
        };
        (corner(-1.0), corner(1.0))
    }

    /// The bits of a grid whose cells are about as large as the area.
    fn estimate_bits(self) -> u32 {
        let radius = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
        };
        let (mut meters, mut doublings) = (radius * self.unit_meters, 0_u32);
        while meters < MERCATOR_METERS && doublings < 2 * BITS_MAX {
            (meters, doublings) = (2.0 * meters, doublings + 1);
        }
        // Cells are narrower near the poles.
        let latitude = self.center.latitude.abs();
        let coarser = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        doublings.saturating_sub(coarser).clamp(1, BITS_MAX)
    }
}
