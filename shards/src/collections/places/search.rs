//! The members of a sorted set whose places lie in an area: what [`Action::Around`] asks.
//!
//! The replica that has the set searches it, so that a search is one read, and only what it finds
//! travels (ADR 69). It passes by the members in the ranges of scores that cover the area, and
//! works out distances only for those in its frame.
//!
//! Who wants a few of the nearest in a crowd has no use for most of it. A sorted set tells how many
//! members a range has without passing by them. So such a search narrows to a circle with a few
//! times as many as are wanted, and widens that until it has found enough: all others are further
//! away than these.
//!
//! Invariants: the answer is that of a look at all members, where equal distances keep the order of
//! the set. A search is given up when it has done [`WORK_BYTES_MAX`] of work.

use std::ops::Range;

use super::{Area, Frame, Place};
use crate::collections::packed::{Packed, SCORE_BYTES};
use crate::collections::sorted_set::score_of;
use crate::collections::{
    Action, Call, Elements, Kind, check_length, push_element, push_scored, score_and_name,
};
use crate::reply::Status;

/// Work is counted in bytes that take as long to go through, as for other reads. So many take
/// some tens of milliseconds, in which the core hears nobody.
pub(super) const WORK_BYTES_MAX: usize = 64 << 20;
/// What it counts for to find both ends of a range of scores,
const RANGE_BYTES: usize = 4 << 10;
/// to pass by a member,
const MEMBER_BYTES: usize = 32;
/// and to work its distance out and sort it.
const DISTANCE_BYTES: usize = 320;
/// A narrowed search is to pass by so many members for each that is wanted: ranges cover several
/// times their circle.
const PASSED_PER_WANTED: usize = 12;
/// To pass by so many takes no longer than to find other ranges.
const PASSED_MIN: usize = 256;
/// Scores tell no places apart that are nearer than about this.
const RADIUS_M_MIN: f64 = 1.0;

/// Options of the call.
const NEAREST: u8 = 1;
const FARTHEST: u8 = 2;
const TAKES_ANY: u8 = 4;
const RECTANGLE: u8 = 8;
const AROUND_MEMBER: u8 = 16;

/// What an area lies around.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Center<'a> {
    /// This place.
    Place(Place),
    /// That of the member with this name.
    Member(&'a [u8]),
}

/// In which order members come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// In that of the set.
    Any,
    /// From the center outwards.
    Nearest,
    /// Towards it.
    Farthest,
}

/// What is to be found.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AreaSearch<'a> {
    /// Where.
    pub center: Center<'a>,
    /// How far from there.
    pub area: Area,
    /// How the answer is sorted.
    pub order: Order,
    /// Members, at most; zero for all.
    pub count: usize,
    /// Whether the first that are found will do, and not only the first by `order`.
    pub takes_any: bool,
}

/// An element of the answer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FoundMember<'a> {
    /// From the center, in metres.
    pub distance_m: f64,
    /// Its [place](Place::of_score).
    pub score: f64,
    /// Its name.
    pub name: &'a [u8],
}

impl<'a> FoundMember<'a> {
    /// Those of an answer, in its order.
    pub fn each(answer: Elements<'a>) -> impl Iterator<Item = Self> {
        answer.map(|element| {
            let (distance_m, member) = score_and_name(element.unwrap_or_default());
            let (score, name) = score_and_name(member);
            FoundMember { distance_m, score, name }
        })
    }
}

/// How much work a search was that has come to this status and number, in bytes.
pub fn search_bytes(status: Status, number: u64) -> usize {
    if status == Status::Overflow { WORK_BYTES_MAX } else { WORK_BYTES_MAX.min(number as usize) }
}

impl<'a> AreaSearch<'a> {
    /// The call that asks for it, whose elements are put into `room`: two lengths, and two
    /// coordinates or a name.
    pub fn to_call<'r>(&self, room: &'r mut Vec<u8>) -> Call<'r> {
        let order = match self.order {
            Order::Any => 0,
            Order::Nearest => NEAREST,
            Order::Farthest => FARTHEST,
        };
        let (shape, lengths) = match self.area {
            Area::Circle(radius) => (0, [radius; 2]),
            Area::Rectangle(width, height) => (RECTANGLE, [width, height]),
        };
        let mut options = order | shape | if self.takes_any { TAKES_ANY } else { 0 };
        room.clear();
        push_element(room, lengths.map(f64::to_le_bytes).as_flattened());
        match self.center {
            Center::Place(Place { longitude, latitude }) => {
                push_element(room, [longitude, latitude].map(f64::to_le_bytes).as_flattened());
            }
            Center::Member(name) => {
                options |= AROUND_MEMBER;
                push_element(room, name);
            }
        }
        let numbers = [i64::try_from(self.count).unwrap_or(i64::MAX), 0];
        let elements = Elements::of(room);
        Call { options, numbers, elements, ..Call::new(Kind::SortedSet, Action::Around) }
    }

    /// What a call asks for; `None` if that makes no sense.
    pub fn of(call: &Call<'a>) -> Option<Self> {
        let two = |element: &[u8]| match element.as_chunks::<SCORE_BYTES>() {
            (&[one, other], []) => Some([one, other].map(f64::from_le_bytes)),
            _ => None,
        };
        let mut elements = call.elements.flatten();
        let [width, height] = two(elements.next()?).filter(|two| two[0] >= 0.0 && two[1] >= 0.0)?;
        let area =
            if call.has(RECTANGLE) { Area::Rectangle(width, height) } else { Area::Circle(width) };
        let center = match (call.has(AROUND_MEMBER), elements.next()?) {
            (true, name) => Center::Member(name),
            (false, place) => two(place).and_then(|[x, y]| Place::new(x, y)).map(Center::Place)?,
        };
        let order = match (call.has(NEAREST), call.has(FARTHEST)) {
            (true, _) => Order::Nearest,
            (_, true) => Order::Farthest,
            _ => Order::Any,
        };
        let count = usize::try_from(call.numbers[0]).ok()?;
        Some(AreaSearch { center, area, order, count, takes_any: call.has(TAKES_ANY) })
    }
}

/// A sorted set, however it is kept.
pub(in crate::collections) trait Members {
    /// The score of a member.
    fn score(&self, name: &[u8]) -> Option<f64>;

    /// Runs of ranks that have all members within a frame, in ascending order.
    fn ranks(&self, frame: &Frame) -> Vec<Range<usize>>;

    /// Gives `visit` the members of such a run, some at a time, while it wants more. Says whether
    /// it does at the end.
    fn visit<'m>(&'m self, ranks: Range<usize>, visit: impl FnMut(&'m [u8]) -> bool) -> bool;
}

/// A short one is passed by as a whole.
impl Members for Packed<'_> {
    fn score(&self, name: &[u8]) -> Option<f64> {
        self.find(Kind::SortedSet, name).as_ref().map(score_of)
    }

    fn ranks(&self, _: &Frame) -> Vec<Range<usize>> {
        std::iter::once(0..self.count as usize).collect()
    }

    fn visit<'m>(&'m self, _: Range<usize>, mut visit: impl FnMut(&'m [u8]) -> bool) -> bool {
        visit(self.body)
    }
}

/// Answers an [`Action::Around`], and returns how much work that was.
///
/// # Errors
/// As the action says.
pub(in crate::collections) fn around(
    call: &Call<'_>,
    members: &impl Members,
    answer: &mut Vec<u8>,
) -> Result<i64, Status> {
    let search = AreaSearch::of(call).ok_or(Status::Invalid)?;
    let center = match search.center {
        Center::Place(place) => place,
        Center::Member(name) => {
            Place::of_score(members.score(name).ok_or(Status::ConditionFailed)?)
        }
    };
    let wanted = if search.count == 0 { usize::MAX } else { search.count };
    let mut searcher =
        Searcher { members, search, center, wanted, found: Vec::new(), work_bytes: 0 };
    let whole = searcher.cover(search.area);
    if !searcher.look_nearby(&whole)? {
        searcher.look(&whole, &whole, f64::INFINITY)?;
    }
    searcher.choose();
    for found in &searcher.found {
        push_scored(answer, found.distance_m, found.member);
        check_length(answer)?;
    }
    Ok(searcher.work_bytes as i64)
}

/// The members that have to be passed by for an area.
struct Cover {
    frame: Frame,
    ranks: Vec<Range<usize>>,
    count: usize,
}

/// A member in the area, as it is packed.
struct Found<'m> {
    distance_m: f64,
    /// How many were found before it.
    number: usize,
    member: &'m [u8],
}

/// A search under way.
struct Searcher<'m, 's, M> {
    members: &'m M,
    search: AreaSearch<'s>,
    center: Place,
    wanted: usize,
    found: Vec<Found<'m>>,
    work_bytes: usize,
}

impl<M: Members> Searcher<'_, '_, M> {
    fn cover(&mut self, area: Area) -> Cover {
        let frame = area.frame(self.center);
        let ranks = self.members.ranks(&frame);
        self.work_bytes += RANGE_BYTES * ranks.len();
        Cover { count: ranks.iter().map(Range::len).sum(), frame, ranks }
    }

    /// Looks for the nearest in circles that have far fewer members to pass by than the `whole`
    /// area. Says whether there are enough.
    fn look_nearby(&mut self, whole: &Cover) -> Result<bool, Status> {
        let all = whole.count;
        let enough = self.wanted.saturating_mul(PASSED_PER_WANTED).max(PASSED_MIN);
        if self.search.order != Order::Nearest || self.search.takes_any || all / 4 < enough {
            return Ok(false);
        }
        let (mut radius_m, mut count) = (self.search.area.reach_m(), all);
        let mut near = loop {
            radius_m = (radius_m / (count as f64 / enough as f64).sqrt()).max(RADIUS_M_MIN);
            let near = self.cover(Area::Circle(radius_m));
            count = near.count;
            if count / 4 < enough || radius_m == RADIUS_M_MIN {
                break near;
            }
        };
        // It ends at the latest with a circle around the whole earth.
        let mut passed = 0;
        while passed + near.count <= all / 2 {
            if near.count >= self.wanted {
                passed += near.count;
                self.look(&near, whole, radius_m)?;
                if self.found.len() >= self.wanted {
                    return Ok(true);
                }
            }
            radius_m *= 2.0;
            near = self.cover(Area::Circle(radius_m));
        }
        Ok(false)
    }

    /// Finds those of a `cover` that lie in the `whole` area, and no further away than `radius_m`.
    ///
    /// The hot path, per member that is passed by. What must not be added in front of the frame:
    /// anything that looks at its name, or calls a function.
    fn look(&mut self, cover: &Cover, whole: &Cover, radius_m: f64) -> Result<(), Status> {
        let Searcher { members, search, center, wanted, found, work_bytes } = self;
        let enough = if search.takes_any { *wanted } else { usize::MAX };
        found.clear();
        let mut look_at = |some| {
            for member in Elements::of(some).flatten() {
                let (score, _) = score_and_name(member);
                *work_bytes += MEMBER_BYTES;
                if !cover.frame.has(score) || !whole.frame.has(score) {
                    continue;
                }
                *work_bytes += DISTANCE_BYTES;
                let distance_m = search.area.distance_within(*center, Place::of_score(score));
                let Some(distance_m) = distance_m.filter(|&m| m <= radius_m) else { continue };
                found.push(Found { distance_m, number: found.len(), member });
                if found.len() == enough {
                    return false;
                }
            }
            *work_bytes <= WORK_BYTES_MAX
        };
        cover.ranks.iter().all(|ranks| members.visit(ranks.clone(), &mut look_at));
        if *work_bytes > WORK_BYTES_MAX { Err(Status::Overflow) } else { Ok(()) }
    }

    /// Leaves those that are wanted, in their order.
    fn choose(&mut self) {
        let sign = match self.search.order {
            Order::Any => return self.found.truncate(self.wanted),
            Order::Nearest => 1.0,
            Order::Farthest => -1.0,
        };
        let compare = |one: &Found<'_>, other: &Found<'_>| {
            let by_distance = (sign * one.distance_m).total_cmp(&(sign * other.distance_m));
            by_distance.then(one.number.cmp(&other.number))
        };
        if self.wanted < self.found.len() {
            self.found.select_nth_unstable_by(self.wanted, compare);
            self.found.truncate(self.wanted);
        }
        self.found.sort_unstable_by(compare);
    }
}
