//! Geohashes. The earth is a grid, and a cell's number has the bits of its column and its row in turn. So the places in any coarser
//! cell are one range of scores.
//!
//! Scores are those of Redis to the bit, so the order of each operation matters.

use std::f64::consts::PI;
use std::ops::Range;

/// Redis' radius of the earth.
const RADIUS_METERS: f64 = 6_372_797.560_856;
/// Half of the equator in Mercator's projection, and the latitude at which that is square.
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;
const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;
/// The bits of a column or a row in a score.
const BITS: u32 = 26;
const RADIANS_PER_DEGREE: f64 = PI / 180.0;

/// A point on the earth, in degrees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

/// A cell in a grid whose columns and rows have so many `bits`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cell {
    column: u32,
    row: u32,
    bits: u32,
}

impl Point {
    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub(super) fn score(self) -> f64 {
        self.cell(BITS, LATITUDE_MAX).number() as f64
    }

    /// The middle of the cell that has this score.
    pub(super) fn of_score(score: f64) -> Self {
        // As C converts it.
        let number = if score < 0.0 { (score as i64).cast_unsigned() } else { score as u64 };
        let gather = |number: u64| (0..32).fold(0, |bits, nth| bits | (((number >> (2 * nth)) & 1) as u32) << nth);
        let [longitudes, latitudes] = Cell { column: gather(number >> 1), row: gather(number), bits: BITS }.bounds();
        let middle = |range: Range<f64>, most: f64| ((range.start + range.end) / 2.0).clamp(-most, most);
        Self { longitude: middle(longitudes, LONGITUDE_MAX), latitude: middle(latitudes, LATITUDE_MAX) }
    }

    /// The text that other programs know. Their grid reaches the poles.
    pub(super) fn standard_geohash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let number = self.cell(BITS, 90.0).number();
        (1..=10).map(|nth| char::from(LETTERS[(number >> (2 * BITS - 5 * nth)) as usize % 32])).chain(['0']).collect()
    }

    /// In meters, by the haversine formula.
    pub(super) fn distance_to(self, other: Self) -> f64 {
        let half_sine = |from: f64, to: f64| ((radians(to) - radians(from)) / 2.0).sin();
        let (along, across) = (half_sine(self.latitude, other.latitude), half_sine(self.longitude, other.longitude));
        if across == 0.0 {
            return RADIUS_METERS * (radians(other.latitude) - radians(self.latitude)).abs();
        }
        let narrowing = radians(self.latitude).cos() * radians(other.latitude).cos();
        2.0 * RADIUS_METERS * (along * along + narrowing * across * across).sqrt().asin()
    }

    /// Ranges of scores that cover a shape around this point. It reaches so many meters to each side, to the north and the
    /// south, and in any direction. Their order is that of Redis' unsorted replies.
    pub(super) fn cover(self, sideways: f64, upwards: f64, radius: f64) -> Vec<Range<u64>> {
        let degrees = |radians: f64| radians / RADIANS_PER_DEGREE;
        let height = degrees(upwards / RADIUS_METERS);
        let widest = if self.latitude < 0.0 { self.latitude - height } else { self.latitude + height };
        let width = degrees(sideways / RADIUS_METERS / radians(widest).cos());
        let wanted = [self.longitude - width..self.longitude + width, self.latitude - height..self.latitude + height];
        let mut cell = self.cell(self.bits_for(radius), LATITUDE_MAX);
        let (lowest, highest) = (cell.moved([-1, -1]).bounds(), cell.moved([1, 1]).bounds());
        if cell.bits > 1
            && (0..2).any(|axis| lowest[axis].start > wanted[axis].start || highest[axis].end < wanted[axis].end)
        {
            cell = self.cell(cell.bits - 1, LATITUDE_MAX);
        }
        let own = cell.bounds();
        let is_needed = |axis: usize, step: i32| match step {
            -1 => own[axis].start >= wanted[axis].start,
            1 => own[axis].end <= wanted[axis].end,
            _ => true,
        };
        let mut ranges = Vec::new();
        for step in [[0, 0], [0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]] {
            let (number, finer) = (cell.moved(step).number(), 2 * (BITS - cell.bits));
            let range = number << finer..(number + 1) << finer;
            if (cell.bits < 2 || is_needed(0, step[0]) && is_needed(1, step[1])) && !ranges.contains(&range) {
                ranges.push(range);
            }
        }
        ranges
    }

    /// A grid in which a cell and its neighbours mostly cover a circle of `radius` meters. Cells are narrower near the poles.
    fn bits_for(self, radius: f64) -> u32 {
        let doublings = (0..BITS + 4).take_while(|nth| radius * f64::from(1 << nth) < HALF_EQUATOR_METERS).count();
        let coarser = 1 + usize::from(self.latitude.abs() > 66.0) + usize::from(self.latitude.abs() > 80.0);
        (doublings.saturating_sub(coarser) as u32).clamp(1, BITS)
    }

    fn cell(self, bits: u32, latitude_max: f64) -> Cell {
        let index = |degrees: f64, most: f64| ((degrees + most) / (2.0 * most) * f64::from(1 << bits)) as u32;
        Cell { column: index(self.longitude, LONGITUDE_MAX), row: index(self.latitude, latitude_max), bits }
    }
}

impl Cell {
    fn number(self) -> u64 {
        let spread = |bits: u32| (0..32).fold(0, |number, nth| number | u64::from((bits >> nth) & 1) << (2 * nth));
        spread(self.column) << 1 | spread(self.row)
    }

    /// Its longitudes and its latitudes.
    fn bounds(self) -> [Range<f64>; 2] {
        [(self.column, LONGITUDE_MAX), (self.row, LATITUDE_MAX)].map(|(index, most)| {
            let edge = |index: f64| -most + index / f64::from(1 << self.bits) * (2.0 * most);
            edge(index.into())..edge(f64::from(index) + 1.0)
        })
    }

    /// A neighbour. Beyond an edge of the grid it is on the other side.
    fn moved(self, [columns, rows]: [i32; 2]) -> Self {
        let add = |index: u32, step| if step == 0 { index } else { index.wrapping_add_signed(step) % (1 << self.bits) };
        Self { column: add(self.column, columns), row: add(self.row, rows), ..self }
    }
}

fn radians(degrees: f64) -> f64 {
    degrees * RADIANS_PER_DEGREE
}
