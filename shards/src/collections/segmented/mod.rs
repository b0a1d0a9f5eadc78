//! Collections that are too long to be packed into one piece.
//!
//! An operation on a packed collection passes by all of it. So what has more than
//! [`PACKED_BYTES_MAX`] is kept in segments, each of which is a small packed collection by itself:
//! an operation finds the segments that it has to do with, and carries out the same calls on these.
//! It takes about as long for a million elements as for a hundred, unless it passes by all of them
//! by its nature, as a search for an element of a list does.
//!
//! Elements of lists and members of sorted sets stand in their order. Fields and members of sets
//! stand by the hashes of their names; so do those of sorted sets, in a second sequence, so that a
//! member's score can be found.
//!
//! Invariants: it comes to the same as if it were packed, but for the order of fields and of
//! members of sets, and for which of these are left to chance. The same calls lead to the same
//! segments on every replica. A refused call has changed nothing.

mod groups;
mod relocation;
mod segment;
mod sequence;
mod stream;
mod tallies;
#[cfg(test)]
mod tests;

pub(crate) use groups::DELIVERED_MAX;
pub use relocation::Heap;
pub(crate) use relocation::{Progress, Relocation};
pub(crate) use segment::Segment;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::call::{Action, Call};
use super::packed::{
    Composer, Elements, Packed, Record, Records, push_absent, push_element, push_scored,
};
use super::places::{self, Frame, Members};
use super::sorted_set::{
    Bound, bounds, compare, new_score, order, order_members, score_and_name, score_of,
};
use super::{ANSWER_BYTES_MAX, Becomes, Changed, Kind, check_length, chosen, list};
use crate::random::SplitMix;
use crate::reply::Status;
use groups::pending_in;
use sequence::{Arrangement, Place, SEGMENT_BYTES_MAX, Sequence};
use tallies::Tallies;

/// The longest collection that is packed into one piece, in bytes: passing by all of it takes about
/// as long as what a segment needs.
pub(crate) const PACKED_BYTES_MAX: usize = 2 * SEGMENT_BYTES_MAX;
/// Bytes of the segments that a short member lies in. That of a sorted set is in two.
pub(super) const MEMBER_SEGMENTS_BYTES: usize = 2 * SEGMENT_BYTES_MAX;
/// What a collection counts for beside its segments, in bytes.
const HEAD_BYTES: usize = 256;
/// See [`Segmented::glanced_bytes`].
const GLANCE_BYTES: u64 = 64;

/// A collection in segments.
#[derive(Clone, Debug)]
pub(crate) struct Segmented {
    kind: Kind,
    /// Everything, and for lists and sorted sets in order.
    records: Sequence,
    /// For sorted sets the same records by name, and for [streams](stream) what is no entry.
    names: Sequence,
    /// For streams, what is pending by consumers.
    tallies: Tallies,
    /// For lists, what changes have looked at to find an element. Each replica's own.
    passed_bytes: u64,
}

impl Segmented {
    /// An empty collection, whose names are hashed with `secret`.
    pub fn new(kind: Kind, secret: u64) -> Self {
        let arrangement = match kind {
            Kind::Hash | Kind::Set => Arrangement::ByName(secret),
            Kind::List | Kind::SortedSet | Kind::Stream => Arrangement::ByPlace,
        };
        let names = match kind {
            Kind::Stream => Arrangement::ByPlace,
            _ => Arrangement::ByName(secret),
        };
        let (records, names) = (Sequence::new(kind, arrangement), Sequence::new(kind, names));
        Segmented { kind, records, names, tallies: Tallies::new(), passed_bytes: 0 }
    }

    /// What a packed collection becomes.
    pub fn of_packed(kind: Kind, packed: &[u8], secret: u64) -> Self {
        let (mut segmented, packed) = (Segmented::new(kind, secret), Packed::of(packed));
        if kind != Kind::Stream {
            segmented.records.fill(packed);
        }
        if matches!(kind, Kind::SortedSet | Kind::Stream) {
            segmented.names.fill(packed);
        }
        segmented
    }

    /// The packed collection that it would be; `None` if that has more than `bytes_max`. Of a
    /// stream it is what new entries have to follow, and nothing else.
    pub fn to_packed(&self, bytes_max: usize) -> Option<Vec<u8>> {
        if self.kind == Kind::Stream {
            return Some(self.packed_head());
        }
        // To find out by copying would be work that nobody is charged for.
        let count = (self.len() as u32).to_le_bytes();
        let mut bytes = count.len();
        let fits = self.records.visit(0..self.len(), |body| {
            bytes += body.len();
            bytes <= bytes_max
        });
        let mut packed = fits.then(|| Vec::with_capacity(bytes))?;
        packed.extend_from_slice(&count);
        self.records.copy(0..self.len(), &mut packed, bytes_max).then_some(packed)
    }

    /// Bytes that it has at most if it is packed.
    pub fn packed_bytes_max(&self) -> usize {
        self.records.accounted_bytes()
    }

    /// Elements, fields or members.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// What it counts for, in bytes: by a formula over lengths alone, as for all entries.
    pub fn accounted_bytes(&self) -> u64 {
        (HEAD_BYTES + self.records.accounted_bytes() + self.names.accounted_bytes()) as u64
    }

    /// Bytes that a call passes by which is a [search](Call::is_search).
    pub fn searched_bytes(&self) -> u64 {
        match self.kind {
            Kind::Stream => self.names.accounted_bytes() as u64,
            _ => self.accounted_bytes(),
        }
    }

    /// Bytes that changes have passed by so far, to find their places: of a list, of what is
    /// pending, or of long names.
    pub fn passed_bytes(&self) -> u64 {
        self.passed_bytes + self.by_name().hashed_bytes()
    }

    /// A number that is equal for two collections exactly when these are, but for collisions.
    pub fn sum(&self) -> u64 {
        self.records.sum().wrapping_add(self.names.sum().rotate_left(32))
    }

    /// Whether both sequences have as many records as they should.
    pub fn is_consistent(&self) -> bool {
        match self.kind {
            Kind::Stream => self.names.len() > 0,
            Kind::SortedSet => self.len() > 0 && self.names.len() == self.len(),
            _ => self.len() > 0 && self.names.len() == 0,
        }
    }

    /// How often a segment was written: whatever changes something, if only to what it was, does.
    pub fn writes(&self) -> u64 {
        self.records.writes() + self.names.writes()
    }

    /// Segments of both sequences.
    pub fn segment_counts(&self) -> [usize; 2] {
        [self.records.segment_count(), self.names.segment_count()]
    }

    /// The segments of both sequences, one behind the other, but for so many. Each has with it
    /// whether it is of the second one, which only sorted sets and streams have.
    pub fn segments_from(&self, passed: usize) -> impl Iterator<Item = (bool, &Segment)> {
        let behind = passed.saturating_sub(self.records.segment_count());
        let records = self.records.segments_from(passed).map(|segment| (false, segment));
        records.chain(self.names.segments_from(behind).map(|segment| (true, segment)))
    }

    /// Adds a segment that another replica had there, behind those that came before it.
    pub fn push_segment(&mut self, segment: Segment, is_by_name: bool) {
        if self.kind == Kind::Stream && is_by_name {
            return self.push_to_ledger(segment);
        }
        let sequence = if is_by_name { &mut self.names } else { &mut self.records };
        sequence.push_segment(segment);
    }

    /// Counts everything anew, for tests.
    ///
    /// # Panics
    /// If an invariant does not hold.
    pub fn check(&self) {
        self.records.check();
        self.names.check();
        if self.kind == Kind::Stream {
            self.tallies.check(pending_in(self.ledger().ordered_from(&[])));
        }
        assert!(self.len() == 0 || self.is_consistent(), "the sequences have different members");
    }

    /// Frees about `count_max` segments, of a collection that is not needed any more. Returns how
    /// many. What it counts for stays as it was.
    pub fn tear_down(&mut self, count_max: usize) -> usize {
        let count = self.records.tear_down(count_max);
        count + self.names.tear_down(count_max.saturating_sub(count))
    }

    /// Carries out a call that writes. See [`change`](super::change), whose errors it has.
    pub fn change(&mut self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<Changed, Status> {
        let before = self.writes();
        let number = match (self.kind, call.action) {
            (kind, _) if kind != call.kind => return Err(Status::Invalid),
            (Kind::Hash | Kind::Set, Action::Put) => self.put(call)?,
            (Kind::Hash, Action::Increment | Action::IncrementFloat) => {
                let place = self.records.place_of_name(call.first());
                self.records.edit(place, call, answer)?.number
            }
            (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Remove) => self.remove(call),
            (Kind::Set, Action::Pop) => self.pop_members(call, answer)?,
            (Kind::SortedSet, Action::Put) => self.put_members(call, answer)?,
            (Kind::SortedSet, Action::RemoveRange) => {
                let range = self.range_of(call);
                self.remove_range(range.clone());
                range.len() as i64
            }
            (Kind::List | Kind::SortedSet, Action::Pop) => self.pop_end(call, answer)?,
            (Kind::List, Action::Push) => self.push(call),
            (Kind::List, Action::Replace) => self.replace(call)?,
            (Kind::List, Action::Insert) => self.insert(call)?,
            (Kind::List, Action::Remove) => self.remove_equal(call)?,
            (Kind::List, Action::Trim) => {
                let kept = list::places(self.len(), call.numbers);
                self.records.remove(kept.end..self.len());
                self.records.remove(0..kept.start);
                0
            }
            _ => return Err(Status::Invalid),
        };
        let becomes = match (self.len(), self.writes() == before) {
            (_, true) => Becomes::Same,
            (0, false) => Becomes::Gone,
            (_, false) => Becomes::New,
        };
        Ok(Changed { number, becomes })
    }

    /// Answers a call that reads with a number, and with elements in `answer`. See
    /// [`ask`](super::ask), whose errors it has; `Overflow` also where the answer would have more
    /// than 4 MiB.
    pub fn ask(&self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<i64, Status> {
        let count = self.len() as i64;
        match (self.kind, call.action) {
            (kind, _) if kind != call.kind => return Err(Status::Invalid),
            (_, Action::Length) => {}
            (_, Action::All) if call.hides_values() => self.fields(answer)?,
            (_, Action::Find) if call.hides_values() => self.measure(call, answer),
            (_, Action::All) => self.copy(0..self.len(), answer)?,
            (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Find) => self.find(call, answer)?,
            (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Pick) => self.pick(call, answer)?,
            (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Page) => {
                let [cursor, wanted] = call.numbers;
                return Ok(self.by_name().page(cursor as u64, wanted, answer) as i64);
            }
            (Kind::List, Action::Range) => {
                self.copy(list::places(self.len(), call.numbers), answer)?;
            }
            (Kind::List, Action::Search) => self.search(call, answer)?,
            (Kind::SortedSet, Action::Range) => self.members_in_range(call, answer)?,
            (Kind::SortedSet, Action::Count) => return Ok(self.range_of(call).len() as i64),
            (Kind::SortedSet, Action::Rank) => return self.rank(call, answer),
            (Kind::SortedSet, Action::Around) => return places::around(call, self, answer),
            _ => return Err(Status::Invalid),
        }
        Ok(count)
    }

    fn copy(&self, range: Range<usize>, answer: &mut Vec<u8>) -> Result<(), Status> {
        let bytes_max = answer_bytes_max(range.len());
        check_fits(self.records.copy(range, answer, bytes_max))
    }

    fn copy_reversed(&self, range: Range<usize>, answer: &mut Vec<u8>) -> Result<(), Status> {
        let bytes_max = answer_bytes_max(range.len());
        check_fits(self.records.copy_reversed(range, answer, bytes_max))
    }

    fn copy_places(
        &self,
        call: &Call<'_>,
        places: &[usize],
        answer: &mut Vec<u8>,
    ) -> Result<(), Status> {
        let (bytes_max, hides_values) = (answer_bytes_max(places.len()), call.hides_values());
        check_fits(self.records.visit_places(places, |record| {
            if hides_values {
                push_element(answer, Elements::of(record).next_present());
                push_element(answer, b"");
            } else {
                answer.extend_from_slice(record);
            }
            answer.len() <= bytes_max
        }))
    }

    /// Refuses to look for so many elements if they are far too much for the answer to a call.
    fn check_count(&self, call: &Call<'_>, count: usize) -> Result<(), Status> {
        let average = self.records.accounted_bytes() / self.len().max(1);
        let average =
            if call.hides_values() { average.min(GLANCE_BYTES as usize) } else { average };
        check_fits(count <= 1 || count.saturating_mul(average) / 2 <= ANSWER_BYTES_MAX)
    }

    /// The sequence that stands by name.
    fn by_name(&self) -> &Sequence {
        if self.kind == Kind::SortedSet { &self.names } else { &self.records }
    }

    fn find(&self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<(), Status> {
        for name in call.elements.flatten() {
            check_length(answer)?;
            match self.by_name().find(name) {
                Some(found) => push_element(answer, found.rest),
                None => push_absent(answer),
            }
        }
        Ok(())
    }

    /// Answers with all fields, and an empty value for each.
    fn fields(&self, answer: &mut Vec<u8>) -> Result<(), Status> {
        check_fits(self.glanced_bytes() <= ANSWER_BYTES_MAX as u64)?;
        for place in self.records.places() {
            for record in self.records.packed(place).records(self.kind) {
                push_element(answer, record.name);
                push_element(answer, b"");
            }
            check_fits(answer.len() <= answer_bytes_max(self.len()))?;
        }
        Ok(())
    }

    /// What it counts for to look into each segment, in bytes that take as long to copy.
    pub fn glanced_bytes(&self) -> u64 {
        GLANCE_BYTES * self.records.segment_count() as u64
    }

    /// Answers whether fields are there, and how long their values are together.
    fn measure(&self, call: &Call<'_>, answer: &mut Vec<u8>) {
        let mut bytes = 0;
        for name in call.elements.flatten() {
            let found = self.records.find(name);
            bytes += found.map_or(0, |found| found.rest.len() as u64);
            if found.is_some() { push_element(answer, b"") } else { push_absent(answer) }
        }
        push_element(answer, &bytes.to_le_bytes());
    }

    /// Answers with members left to chance: so many different ones, or so many that may repeat.
    fn pick(&self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<(), Status> {
        let [count, seed] = call.numbers;
        let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        if count >= 0 {
            self.check_count(call, wanted.min(self.len()))?;
            return self.copy_places(call, &chosen(self.len(), wanted, seed as u64), answer);
        }
        self.check_count(call, wanted)?;
        let mut random = SplitMix(seed as u64);
        let length = self.len().max(1) as u64;
        let places: Vec<_> = (0..wanted).map(|_| (random.next() % length) as usize).collect();
        self.copy_places(call, &places, answer)
    }

    /// Adds fields with values, or members of a set.
    fn put(&mut self, call: &Call<'_>) -> Result<i64, Status> {
        let bytes = call.elements.bytes();
        let records = Records { kind: call.kind, body: bytes, at: 0 };
        let mut one_by_one = records;
        if let (Some(one), None) = (one_by_one.next(), one_by_one.next()) {
            let place = self.records.place_of_name(one.name);
            return Ok(self.records.edit(place, call, &mut Vec::new())?.number);
        }
        let records = records.map(|record| (record.name, &bytes[record.range()]));
        self.records.edit_by_name(call, records)
    }

    /// Removes fields or members by their names.
    fn remove(&mut self, call: &Call<'_>) -> i64 {
        if self.kind == Kind::SortedSet {
            let names: BTreeSet<_> = call.elements.flatten().collect();
            let members = names.iter().filter_map(|name| Some((self.score(name)?, *name)));
            self.edit_in_order(Action::Remove, members.collect());
            return self.names.remove_names(names.into_iter()) as i64;
        }
        self.records.remove_names(call.elements.flatten()) as i64
    }

    /// Removes members of a set that are left to chance, and answers with them.
    fn pop_members(&mut self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<i64, Status> {
        let [wanted, seed] = call.numbers;
        let wanted = usize::try_from(wanted).unwrap_or(0).min(self.len());
        self.check_count(call, wanted)?;
        let start = answer.len();
        self.copy_places(call, &chosen(self.len(), wanted, seed as u64), answer)?;
        let popped = Elements::of(&answer[start..]).flatten();
        Ok(self.records.remove_names(popped) as i64)
    }

    /// Removes from the front or the back, and answers with what it has removed.
    fn pop_end(&mut self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<i64, Status> {
        let count = usize::try_from(call.numbers[0]).unwrap_or(0).min(self.len());
        if call.has(Action::FRONT) {
            self.copy(0..count, answer)?;
            self.remove_range(0..count);
        } else {
            let range = self.len() - count..self.len();
            self.copy_reversed(range.clone(), answer)?;
            self.remove_range(range);
        }
        Ok(count as i64)
    }

    /// Removes the records in a range, by name as well.
    fn remove_range(&mut self, range: Range<usize>) {
        if self.kind == Kind::SortedSet {
            let mut removed = Vec::new();
            self.records.copy(range.clone(), &mut removed, usize::MAX);
            let names = Elements::of(&removed).flatten().map(|member| score_and_name(member).1);
            self.names.remove_names(names);
        }
        self.records.remove(range);
    }
}

/// Lists.
impl Segmented {
    fn push(&mut self, call: &Call<'_>) -> i64 {
        let count = call.elements.count();
        if call.has(Action::FRONT) {
            let mut elements: Vec<_> = call.elements.flatten().collect();
            elements.reverse();
            let mut body = Vec::with_capacity(call.elements.bytes().len());
            elements.into_iter().for_each(|element| push_element(&mut body, element));
            self.records.push(&body, count, true);
        } else if count > 0 {
            self.records.push(call.elements.bytes(), count, false);
        }
        self.len() as i64
    }

    fn replace(&mut self, call: &Call<'_>) -> Result<i64, Status> {
        let place = list::places(self.len(), [call.numbers[0]; 2]).next();
        let (segment, place) =
            place.and_then(|place| self.records.locate(place)).ok_or(Status::Invalid)?;
        let within = Call { numbers: [place as i64, 0], ..*call };
        Ok(self.records.edit(Some(segment), &within, &mut Vec::new())?.number)
    }

    fn insert(&mut self, call: &Call<'_>) -> Result<i64, Status> {
        let pivot = call.first();
        let has_pivot = |place: &Place| {
            let packed = self.records.packed(*place);
            self.passed_bytes += packed.body.len() as u64;
            packed.find(self.kind, pivot).is_some()
        };
        let Some(place) = self.records.places().find(has_pivot) else { return Ok(-1) };
        self.records.edit(Some(place), call, &mut Vec::new())?;
        Ok(self.len() as i64)
    }

    /// Removes elements that are equal to the one given.
    fn remove_equal(&mut self, call: &Call<'_>) -> Result<i64, Status> {
        let element = call.first();
        let wanted = call.numbers[0];
        let mut left = match wanted {
            0 => usize::MAX,
            _ => usize::try_from(wanted.unsigned_abs()).unwrap_or(usize::MAX),
        };
        // How many to remove of which segment.
        let mut shares = Vec::new();
        let mut next = if wanted < 0 { self.records.last() } else { self.records.first() };
        while left > 0
            && let Some(place) = next
        {
            let packed = self.records.packed(place);
            self.passed_bytes += packed.body.len() as u64;
            let records = packed.records(self.kind);
            let share = records.filter(|record| record.is_called(element)).count().min(left);
            if share > 0 {
                shares.push((place, share));
                left -= share;
            }
            next = match wanted {
                ..0 => self.records.previous(place),
                0.. => self.records.next(place),
            };
        }
        if wanted >= 0 {
            shares.reverse();
        }
        // From the back to the front: what changes leaves the places in front of it as they are.
        let mut removed = 0;
        for (place, share) in shares {
            let count = if wanted < 0 { -(share as i64) } else { share as i64 };
            let within = Call { numbers: [count, 0], ..*call };
            removed += self.records.edit(Some(place), &within, &mut Vec::new())?.number;
        }
        Ok(removed)
    }

    /// Answers with the places of elements that are equal to the one given.
    fn search(&self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<(), Status> {
        let mut search = list::Search::of(call);
        let is_reversed = search.is_reversed();
        let mut next = if is_reversed { self.records.last() } else { self.records.first() };
        let mut passed = 0;
        while let Some(place) = next.filter(|_| !search.is_over()) {
            let records = self.records.packed(place).records(self.kind);
            if is_reversed {
                let records: Vec<_> = records.collect();
                for record in records.iter().rev() {
                    passed += 1;
                    search.look(record, self.len() - passed, answer);
                }
                next = self.records.previous(place);
            } else {
                for record in records {
                    search.look(&record, passed, answer);
                    passed += 1;
                }
                next = self.records.next(place);
            }
            check_length(answer)?;
        }
        Ok(())
    }
}

impl Members for Segmented {
    fn score(&self, name: &[u8]) -> Option<f64> {
        self.names.find(name).map(|record| score_of(&record))
    }

    fn ranks(&self, frame: &Frame) -> Vec<Range<usize>> {
        let rank = |score: u64| self.records.count_where(|record| score_of(record) < score as f64);
        frame.scores().into_iter().map(|scores| rank(scores.start)..rank(scores.end)).collect()
    }

    fn visit<'m>(&'m self, ranks: Range<usize>, visit: impl FnMut(&'m [u8]) -> bool) -> bool {
        self.records.visit(ranks, visit)
    }
}

/// Sorted sets.
impl Segmented {
    /// The segment where a member with a score belongs.
    fn place_of_member(&self, score: f64, name: &[u8]) -> Option<Place> {
        self.records.place_where(|record| order(record, score, name).is_le())
    }

    /// Removes a member, but not by name.
    fn take_out(&mut self, score: f64, name: &[u8]) {
        let mut element = Vec::new();
        push_element(&mut element, name);
        let elements = Elements::of(&element);
        let call = Call { elements, ..Call::new(Kind::SortedSet, Action::Remove) };
        let place = self.place_of_member(score, name);
        let removed = self.records.edit(place, &call, &mut Vec::new());
        debug_assert!(removed.is_ok_and(|removed| removed.number == 1), "both have all members");
    }

    /// Adds members, or changes their scores.
    fn put_members(&mut self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<i64, Status> {
        let given = call.elements.flatten().map(score_and_name);
        let mut one_by_one = given.clone();
        if let (Some((given, name)), None) = (one_by_one.next(), one_by_one.next()) {
            let current = self.score(name);
            let score = new_score(call, current, given)?;
            if call.has(Action::ADD_SCORE) {
                push_scored(answer, score.ok_or(Status::ConditionFailed)?, b"");
            }
            let Some(score) = score.filter(|score| !is_score(current, *score)) else {
                return Ok(0);
            };
            self.put_member(current, score, name)?;
            return Ok(i64::from(current.is_none() || call.has(Action::COUNT_CHANGED)));
        }
        let mut number = 0;
        // The score that each member had, and the one that it gets.
        let mut scores = BTreeMap::new();
        for (given, name) in given {
            let (_, current) = scores.entry(name).or_insert_with(|| {
                let score = self.score(name);
                (score, score)
            });
            let score = new_score(call, *current, given)?;
            let Some(score) = score.filter(|score| !is_score(*current, *score)) else { continue };
            let is_new = current.replace(score).is_none();
            number += i64::from(is_new || call.has(Action::COUNT_CHANGED));
        }
        scores.retain(|_, (former, score)| score.is_some_and(|score| !is_score(*former, score)));
        self.put_all(&scores)?;
        Ok(number)
    }

    /// Lets members that had the first scores, if any, have the second ones.
    fn put_all(
        &mut self,
        scores: &BTreeMap<&[u8], (Option<f64>, Option<f64>)>,
    ) -> Result<(), Status> {
        let former = scores.iter().filter_map(|(name, (former, _))| Some(((*former)?, *name)));
        self.edit_in_order(Action::Remove, former.collect());
        let new = scores.iter().filter_map(|(name, (_, score))| Some(((*score)?, *name)));
        let new: Vec<_> = new.collect();
        if self.segment_counts() == [0, 0] && !new.is_empty() {
            self.fill_with(new);
            return Ok(());
        }
        let members: Vec<_> =
            new.iter().map(|(score, name)| (*name, scored(*score, name))).collect();
        self.edit_in_order(Action::Put, new);
        let members = members.iter().map(|(name, member)| (*name, &member[..]));
        match scores.values().all(|(former, _)| former.is_none()) {
            true => self.names.deal_by_name(members, |names, place, members| {
                names.add_members(place, members);
                Ok(0)
            }),
            false => self.names.edit_by_name(&Call::new(Kind::SortedSet, Action::Put), members),
        }
        .map(drop)
    }

    /// Lets an empty sorted set have these members, which stand by their names. It comes to the
    /// same segments as if each sequence were edited, which would sort them all twice more.
    fn fill_with(&mut self, mut members: Vec<(f64, &[u8])>) {
        members.sort_by(|one, other| compare(one.0, other.0));
        let mut packed = Vec::new();
        let mut composer = Composer::new(&mut packed);
        members.iter().for_each(|(score, name)| composer.push_scored(*score, name));
        composer.finish(members.len() as u32);
        self.records.fill(Packed::of(&packed));
        self.names.fill(Packed::of(&packed));
    }

    /// Adds members that are not there or removes some, but not by name. A segment is written once
    /// for all that belongs there.
    fn edit_in_order(&mut self, action: Action, mut members: Vec<(f64, &[u8])>) {
        members.sort_by(order_members);
        let (mut left, mut elements) = (&members[..], Vec::new());
        while let Some((score, name)) = left.first() {
            let place = self.place_of_member(*score, name);
            let next = place.and_then(|place| self.records.next(place));
            let behind = next.and_then(|next| self.records.packed(next).records(self.kind).next());
            let count = behind.map_or(left.len(), |behind| {
                left.iter().take_while(|(score, name)| order(&behind, *score, name).is_gt()).count()
            });
            let (here, others) = left.split_at(count.max(1));
            left = others;
            elements.clear();
            if action == Action::Put {
                here.iter().for_each(|(score, name)| push_scored(&mut elements, *score, name));
                self.records.add_members(place, &elements);
                continue;
            }
            here.iter().for_each(|(_, name)| push_element(&mut elements, name));
            let elements = Elements::of(&elements);
            let call = Call { elements, ..Call::new(Kind::SortedSet, action) };
            let edited = self.records.edit(place, &call, &mut Vec::new());
            debug_assert!(edited.is_ok(), "nothing forbids this");
        }
    }

    fn put_member(&mut self, current: Option<f64>, score: f64, name: &[u8]) -> Result<(), Status> {
        let member = scored(score, name);
        let elements = Elements::of(&member);
        let call = Call { elements, ..Call::new(Kind::SortedSet, Action::Put) };
        let (place, by_name) = (self.place_of_member(score, name), self.names.place_of_name(name));
        let Some(current) = current else {
            self.records.add_members(place, &member);
            self.names.add_members(by_name, &member);
            return Ok(());
        };
        // Within a segment it can move at once.
        if self.place_of_member(current, name) == place {
            self.records.edit(place, &call, &mut Vec::new())?;
        } else {
            self.take_out(current, name);
            self.records.add_members(self.place_of_member(score, name), &member);
        }
        self.names.edit(by_name, &call, &mut Vec::new())?;
        Ok(())
    }

    /// The places of the members that a call has in its range, in ascending order.
    fn range_of(&self, call: &Call<'_>) -> Range<usize> {
        let count = self.len();
        if call.elements.bytes().is_empty() {
            let places = list::places(count, call.numbers);
            return match call.has(Action::REVERSE) {
                true => count - places.end..count - places.start,
                false => places,
            };
        }
        let Some([lower, upper]) = bounds(call) else { return 0..0 };
        // Names have an order only among equal scores. If there are others, they lie behind.
        let first = self.records.first().and_then(|first| {
            self.records.packed(first).records(self.kind).next().map(|record| score_of(&record))
        });
        let lies_behind = |bound: Bound<'_>, record: &Record<'_>| {
            matches!(bound, Bound::Name { .. }) && !is_score(first, score_of(record))
        };
        let start = self.records.count_where(|record| {
            !lower.has_inside(record, Ordering::Greater) && !lies_behind(lower, record)
        });
        let end = self.records.count_where(|record| {
            upper.has_inside(record, Ordering::Less) && !lies_behind(upper, record)
        });
        start..end.max(start)
    }

    fn members_in_range(&self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<(), Status> {
        let mut range = self.range_of(call);
        let is_reversed = call.has(Action::REVERSE);
        if !call.elements.bytes().is_empty() {
            let [passed, taken] = call.numbers;
            let passed = usize::try_from(passed).unwrap_or(usize::MAX).min(range.len());
            let taken = usize::try_from(taken).unwrap_or(usize::MAX).min(range.len() - passed);
            range = match is_reversed {
                true => range.end - passed - taken..range.end - passed,
                false => range.start + passed..range.start + passed + taken,
            };
        }
        if !is_reversed {
            return self.copy(range, answer);
        }
        self.copy_reversed(range, answer)
    }

    /// The place of a member, whose score is the answer.
    fn rank(&self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<i64, Status> {
        let name = call.first();
        let score = self.score(name).ok_or(Status::NotFound)?;
        push_element(answer, &score.to_le_bytes());
        let place = self.records.count_where(|record| order(record, score, name).is_lt());
        let last = self.len().saturating_sub(1);
        Ok(if call.has(Action::REVERSE) { last.saturating_sub(place) } else { place } as i64)
    }
}

/// A member of a sorted set, as it is packed.
fn scored(score: f64, name: &[u8]) -> Vec<u8> {
    let mut member = Vec::with_capacity(name.len() + 16);
    push_scored(&mut member, score, name);
    member
}

/// Whether a member that may be absent has this score.
fn is_score(current: Option<f64>, score: f64) -> bool {
    current.is_some_and(|current| compare(score, current).is_eq())
}

/// Bytes that so many elements may have in an answer: a single one as many as it has.
fn answer_bytes_max(count: usize) -> usize {
    if count > 1 { ANSWER_BYTES_MAX } else { usize::MAX }
}

fn check_fits(does_fit: bool) -> Result<(), Status> {
    if does_fit { Ok(()) } else { Err(Status::Overflow) }
}
