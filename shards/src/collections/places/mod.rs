//! Places on the earth, as scores of a sorted set.
//!
//! A score interleaves 26 bits of the latitude with as many of the longitude, so that places which
//! are close to each other mostly have scores that are. An area is a few ranges of scores, with
//! some places in them that lie outside. Scores, and the earth's radius, are those of Redis.
//!
//! Distances go by the platform's sine and cosine, whose last bits may differ between nodes. So
//! only reads work them out ([`AreaSearch`]), and nothing that a replica keeps depends on them.

mod search;
#[cfg(test)]
mod tests;

pub use search::{AreaSearch, Center, FoundMember, Order, search_bytes};
pub(super) use search::{Members, around};

use std::ops::{Range, RangeInclusive};

/// Mean radius of the earth in metres.
const RADIUS_M: f64 = 6_372_797.560_856;
/// Bits of each coordinate in a score.
const BITS: u32 = 26;
const LONGITUDES: [f64; 2] = [-180.0, 180.0];
/// Those of web maps, which have no poles.
const LATITUDES: [f64; 2] = [-85.051_128_78, 85.051_128_78];
/// Latitudes for geohashes that people read.
const ALL_LATITUDES: [f64; 2] = [-90.0, 90.0];
/// Ranges of scores that cover an area, at most, before neighbours are joined.
const CELLS_MAX: u64 = 16;

/// A place, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Place {
    /// East of Greenwich.
    pub longitude: f64,
    /// North of the equator.
    pub latitude: f64,
}

/// How far a coordinate lies within its limits, in steps of which there are 2 to the [`BITS`].
fn step(degrees: f64, [lowest, highest]: [f64; 2]) -> u64 {
    let share = (degrees - lowest) / (highest - lowest);
    // The upper limit itself would be taken for the lower one.
    ((share * (1_u64 << BITS) as f64) as u64).min(LAST_STEP)
}

/// The middle of a step.
fn middle(step: u64, [lowest, highest]: [f64; 2]) -> f64 {
    let edge = |step: u64| lowest + step as f64 / (1_u64 << BITS) as f64 * (highest - lowest);
    ((edge(step) + edge(step + 1)) / 2.0).clamp(lowest, highest)
}

/// Groups of one, two, four and more bits, with as many left out between them (H. S. Warren,
/// "Hacker's Delight", section 7-2).
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];
/// The highest step.
const LAST_STEP: u64 = (1 << BITS) - 1;

/// Puts the bits of two numbers in turn, those of the first one lower.
fn interleave(latitude: u64, longitude: u64) -> u64 {
    let spread = |step: u64| {
        let widen = |bits: u64, level: usize| (bits | bits << (1 << level)) & GROUPS[level];
        (0..5).rev().fold(step & LAST_STEP, widen)
    };
    spread(latitude) | spread(longitude) << 1
}

#[inline]
fn every_second(score: u64, first: u32) -> u64 {
    let narrow = |bits: u64, level: usize| (bits | bits >> (1 << level)) & GROUPS[level + 1];
    (0..5).fold(score >> first & GROUPS[0], narrow) & LAST_STEP
}

impl Place {
    /// The place, if a score can have it.
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let is_within =
            |degrees: f64, [lowest, highest]: [f64; 2]| (lowest..=highest).contains(&degrees);
        let has_score = is_within(longitude, LONGITUDES) && is_within(latitude, LATITUDES);
        has_score.then_some(Place { longitude, latitude })
    }

    /// Its score.
    pub fn score(self) -> f64 {
        let latitude = step(self.latitude, LATITUDES);
        let longitude = step(self.longitude, LONGITUDES);
        interleave(latitude, longitude) as f64
    }

    /// The middle of the places that have a score.
    pub fn of_score(score: f64) -> Self {
        let score = score as u64;
        Place {
            longitude: middle(every_second(score, 1), LONGITUDES),
            latitude: middle(every_second(score, 0), LATITUDES),
        }
    }

    /// Its geohash, as people write it: eleven letters, of which the last says nothing.
    pub fn geohash(self) -> [u8; 11] {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let latitude = step(self.latitude, ALL_LATITUDES);
        let longitude = step(self.longitude, LONGITUDES);
        let bits = interleave(latitude, longitude);
        std::array::from_fn(|place| {
            let letter = if place == 10 { 0 } else { bits >> (47 - 5 * place) & 31 };
            LETTERS[letter as usize]
        })
    }

    /// The distance to another place in metres (R. W. Sinnott, "Virtues of the haversine", 1984).
    pub fn distance_m(self, other: Place) -> f64 {
        let [one, two] = [self.latitude.to_radians(), other.latitude.to_radians()];
        let half_longitude = ((other.longitude - self.longitude).to_radians() / 2.0).sin();
        let half_latitude = ((two - one) / 2.0).sin();
        let chord =
            half_latitude * half_latitude + one.cos() * two.cos() * half_longitude * half_longitude;
        2.0 * RADIUS_M * chord.sqrt().asin()
    }
}

/// An area around a place, in metres.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Area {
    /// All that is not further away.
    Circle(f64),
    /// So wide, from west to east, and so high.
    Rectangle(f64, f64),
}

impl Area {
    /// The distance to a place if it lies in the area around `center`.
    fn distance_within(self, center: Place, place: Place) -> Option<f64> {
        let distance = center.distance_m(place);
        let is_inside = match self {
            Area::Circle(radius) => distance <= radius,
            Area::Rectangle(width, height) => {
                let north = Place { latitude: place.latitude, ..center };
                let west = Place { longitude: center.longitude, ..place };
                center.distance_m(north) <= height / 2.0 && west.distance_m(place) <= width / 2.0
            }
        };
        is_inside.then_some(distance)
    }

    /// No place in it is further from its center, in metres.
    fn reach_m(self) -> f64 {
        let reach_m = match self {
            Area::Circle(radius) => radius,
            Area::Rectangle(width, height) => (width + height) / 2.0,
        };
        reach_m.min(std::f64::consts::PI * RADIUS_M)
    }

    /// What has all places in the area around `center`.
    fn frame(self, center: Place) -> Frame {
        let [width, height] = match self {
            Area::Circle(radius) => [2.0 * radius, 2.0 * radius],
            Area::Rectangle(width, height) => [width, height],
        };
        // A little more, since places are the middles of what scores stand for.
        let up = (height / 2.0 / RADIUS_M).to_degrees() * 1.001 + 1e-5;
        let south = (center.latitude - up).max(LATITUDES[0]);
        let north = (center.latitude + up).min(LATITUDES[1]);
        // Degrees of longitude are shortest where the area is nearest to a pole.
        let narrowest = south.abs().max(north.abs()).to_radians().cos();
        let half_turn = (width / 4.0 / RADIUS_M).min(1.0) / narrowest;
        let aside = match half_turn < 1.0 {
            true => (2.0 * half_turn.asin()).to_degrees() * 1.001 + 1e-5,
            false => 360.0,
        };
        let steps = |[from, to]: [f64; 2], limits| {
            step(from, limits).min(LAST_STEP)..=step(to, limits).min(LAST_STEP)
        };
        let sides = longitudes(center.longitude - aside, center.longitude + aside);
        Frame {
            rows: steps([south, north], LATITUDES),
            columns: sides.map(|side| steps(side, LONGITUDES)),
        }
    }
}

/// The steps of latitude and longitude between which an area lies.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    rows: RangeInclusive<u64>,
    /// On both sides of the date line, or twice the same.
    columns: [RangeInclusive<u64>; 2],
}

impl Frame {
    /// Whether a score is that of a place within it. That takes a tenth as long as a distance.
    #[inline]
    fn has(&self, score: f64) -> bool {
        let (row, column) = (every_second(score as u64, 0), every_second(score as u64, 1));
        (0.0..(1_u64 << (2 * BITS)) as f64).contains(&score)
            && self.rows.contains(&row)
            && self.columns.iter().any(|columns| columns.contains(&column))
    }

    /// Ranges of scores that cover it, in ascending order.
    pub(super) fn scores(&self) -> Vec<Range<u64>> {
        let sides = &self.columns[..if self.columns[0] == self.columns[1] { 1 } else { 2 }];
        let cells =
            |steps: &RangeInclusive<u64>, shift| steps.start() >> shift..=steps.end() >> shift;
        let count = |steps, shift| cells(steps, shift).count() as u64;
        let width = |shift| sides.iter().map(|side| count(side, shift)).sum::<u64>();
        let are_few = |&shift: &u32| width(shift) * count(&self.rows, shift) <= CELLS_MAX;
        let shift = (0..BITS).find(are_few).unwrap_or(BITS);
        let columns = sides.iter().flat_map(|side| cells(side, shift));
        let row_of_cells = |row| columns.clone().map(move |column| interleave(row, column));
        let mut cells: Vec<u64> = cells(&self.rows, shift).flat_map(row_of_cells).collect();
        cells.sort_unstable();
        cells.dedup();
        join(cells.into_iter().map(|cell| cell << (2 * shift)..(cell + 1) << (2 * shift)))
    }
}

/// The longitudes from one to another: two spans if that crosses the date line, or twice the same.
fn longitudes(west: f64, east: f64) -> [[f64; 2]; 2] {
    let [lowest, highest] = LONGITUDES;
    if east - west >= 360.0 {
        return [LONGITUDES; 2];
    }
    match (west < lowest, east > highest) {
        (true, _) => [[lowest, east], [west + 360.0, highest]],
        (_, true) => [[lowest, east - 360.0], [west, highest]],
        _ => [[west, east]; 2],
    }
}

fn join(ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut joined: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => joined.push(range),
        }
    }
    joined
}
