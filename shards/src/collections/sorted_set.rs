//! Sorted sets: members in the order of their scores, and those with equal scores in that of their
//! names.

use std::cmp::Ordering;
use std::ops::Range;

use super::call::{Action, Call};
use super::keyed::without;
use super::packed::{
    Composer, Elements, Packed, Places, Record, SCORE_BYTES, push_element, push_scored,
};
use super::{Becomes, Changed, Kind, list};
use crate::reply::Status;

/// One end of a range of a sorted set. A call whose elements are two of them, the lower one first,
/// has the members between these; the numbers say how many to pass over, and how many to take
/// then, or a negative number for all. Without them the numbers are places, as in lists.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound<'a> {
    /// This score, or what lies beyond it.
    Score {
        /// The score.
        score: f64,
        /// Whether it does not belong to the range itself.
        is_excluded: bool,
    },
    /// This name, or what lies beyond it: for members that all have the same score.
    Name {
        /// The name.
        name: &'a [u8],
        /// Whether it does not belong to the range itself.
        is_excluded: bool,
    },
    /// Before all names.
    First,
    /// Behind all names.
    Last,
}

impl<'a> Bound<'a> {
    /// The element that it is in a call.
    pub fn to_element(self) -> Vec<u8> {
        match self {
            Bound::Score { score, is_excluded } => {
                [&[b's', u8::from(is_excluded)], &score.to_le_bytes()[..]].concat()
            }
            Bound::Name { name, is_excluded } => [&[b'n', u8::from(is_excluded)], name].concat(),
            Bound::First => b"-".to_vec(),
            Bound::Last => b"+".to_vec(),
        }
    }

    pub(super) fn of_element(element: &'a [u8]) -> Option<Self> {
        match element {
            [b's', is_excluded, score @ ..] => Some(Bound::Score {
                score: f64::from_le_bytes(score.try_into().ok()?),
                is_excluded: *is_excluded != 0,
            }),
            [b'n', is_excluded, name @ ..] => {
                Some(Bound::Name { name, is_excluded: *is_excluded != 0 })
            }
            b"-" => Some(Bound::First),
            b"+" => Some(Bound::Last),
            _ => None,
        }
    }

    /// Where a member lies, seen from here. `inner` is what lies within the range.
    pub(super) fn has_inside(self, record: &Record<'_>, inner: Ordering) -> bool {
        let (order, is_excluded) = match self {
            Bound::Score { score, is_excluded } => (compare(score_of(record), score), is_excluded),
            Bound::Name { name, is_excluded } => (record.name.cmp(name), is_excluded),
            Bound::First => (Ordering::Greater, false),
            Bound::Last => (Ordering::Less, false),
        };
        order == inner || (order == Ordering::Equal && !is_excluded)
    }
}

/// The score and the name that an element has. It is empty if that is none.
pub fn score_and_name(element: &[u8]) -> (f64, &[u8]) {
    match element.split_first_chunk::<SCORE_BYTES>() {
        Some((score, name)) => (f64::from_le_bytes(*score), name),
        None => (0.0, &[]),
    }
}

pub(super) fn score_of(record: &Record<'_>) -> f64 {
    score_and_name(record.rest).0
}

/// The order of scores. Both zeros are the same, and what is no number has a place as well, should
/// damaged bytes hold one.
pub(super) fn compare(one: f64, other: f64) -> Ordering {
    (one + 0.0).total_cmp(&(other + 0.0))
}

/// A score and a name.
pub(super) type Member<'a> = (f64, &'a [u8]);

/// The order of members.
pub(super) fn order_members(one: &Member<'_>, other: &Member<'_>) -> Ordering {
    compare(one.0, other.0).then_with(|| one.1.cmp(other.1))
}

/// Whether one comes before the other. Most are decided by the processor's own order of numbers.
#[inline]
fn is_before(one: Member<'_>, other: Member<'_>) -> bool {
    match one.0.partial_cmp(&other.0) {
        Some(Ordering::Less) => true,
        Some(Ordering::Greater) => false,
        _ => order_members(&one, &other).is_lt(),
    }
}

/// Where a member stands, seen from one with this score and name.
pub(super) fn order(record: &Record<'_>, score: f64, name: &[u8]) -> Ordering {
    order_members(&(score_of(record), record.name), &(score, name))
}

/// The two ends of a range, if a call has them.
pub(super) fn bounds<'a>(call: &Call<'a>) -> Option<[Bound<'a>; 2]> {
    let mut bounds = call.elements.flatten().map(Bound::of_element);
    Some([bounds.next()??, bounds.next()??])
}

/// The score that a member gets, if the options let it have another than it has.
pub(super) fn new_score(
    call: &Call<'_>,
    current: Option<f64>,
    given: f64,
) -> Result<Option<f64>, Status> {
    let score = match current {
        Some(_) if call.has(Action::ONLY_NEW) => return Ok(None),
        Some(current) if call.has(Action::ADD_SCORE) => current + given,
        _ => given,
    };
    if score.is_nan() {
        return Err(Status::NotANumber);
    }
    let Some(current) = current else {
        return Ok((!call.has(Action::ONLY_EXISTING)).then_some(score));
    };
    let order = compare(score, current);
    let is_forbidden = (call.has(Action::ONLY_HIGHER) && order != Ordering::Greater)
        || (call.has(Action::ONLY_LOWER) && order != Ordering::Less);
    Ok((!is_forbidden).then_some(score))
}

/// Adds members, or changes their scores.
pub(super) fn put(
    call: &Call<'_>,
    old: Packed<'_>,
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Result<Changed, Status> {
    let mut given = call.elements.flatten().map(score_and_name);
    if let (Some((score, name)), None) = (given.next(), given.next()) {
        return put_one(call, old, (score, name), new, answer);
    }
    let given = call.elements.flatten().map(score_and_name);
    let places = Places::new(call.kind, old, given.clone().map(|(_, name)| name));
    let mut scores: Vec<_> = places.iter().map(|(_, found)| found.as_ref().map(score_of)).collect();
    let (mut added, mut changed) = (0, 0);
    for (score, name) in given {
        let Some((number, _)) = places.look_up(name) else { continue };
        let Some(score) = new_score(call, scores[number], score)? else { continue };
        match scores[number].replace(score) {
            Some(former) => changed += i64::from(compare(score, former).is_ne()),
            None => added += 1,
        }
    }
    let number = if call.has(Action::COUNT_CHANGED) { added + changed } else { added };
    if added + changed == 0 {
        return Ok(Changed::nothing(number));
    }
    let gone = places.iter().filter_map(|(_, found)| Some(found?.start));
    let members = places.iter().zip(scores).filter_map(|((name, _), score)| Some((score?, name)));
    merge(old, gone.collect(), members.collect(), new);
    Ok(Changed { number, becomes: Becomes::New })
}

/// Puts together, in their order, `members` and those of `old` but for the ones that begin at
/// `gone`. The old ones need not be in order: in a segment by name they are not always.
fn merge<'a>(
    old: Packed<'a>,
    mut gone: Vec<usize>,
    mut members: Vec<Member<'a>>,
    new: &mut Vec<u8>,
) {
    gone.sort_unstable();
    members.sort_by(order_members);
    if merge_sorted(old, &gone, &members, new).is_none() {
        let kept =
            old.records(Kind::SortedSet).filter(|old| gone.binary_search(&old.start).is_err());
        members.extend(kept.map(|record| (score_of(&record), record.name)));
        members.sort_by(order_members);
        merge_sorted(Packed::of(&[]), &[], &members, new);
    }
}

/// The same where all three are sorted, so that what lies between two changes is copied in one
/// piece. `None` if `old` turns out not to be.
fn merge_sorted(
    old: Packed<'_>,
    mut gone: &[usize],
    mut members: &[Member<'_>],
    new: &mut Vec<u8>,
) -> Option<()> {
    let (mut composer, mut count) = (Composer::new(new), members.len() as u32);
    let (mut elements, mut last) = (Elements::of(old.body), (f64::NEG_INFINITY, &[][..]));
    let (mut copied, mut start) = (0, 0);
    while let Some(Some(element)) = elements.next() {
        let (member, end) = (score_and_name(element), old.body.len() - elements.bytes().len());
        if is_before(member, std::mem::replace(&mut last, member)) {
            return None;
        }
        while let [next, others @ ..] = members
            && is_before(*next, member)
        {
            composer.copy(&old.body[copied..start]);
            composer.push_scored(next.0, next.1);
            (copied, members) = (start, others);
        }
        match gone {
            [next, others @ ..] if *next == start => {
                composer.copy(&old.body[copied..start]);
                (copied, gone) = (end, others);
            }
            _ => count += 1,
        }
        start = end;
    }
    composer.copy(&old.body[copied..start]);
    members.iter().for_each(|(score, name)| composer.push_scored(*score, name));
    composer.finish(count);
    Some(())
}

/// Where the first member begins that does not come before this one.
pub(super) fn place_for(packed: Packed<'_>, member: Member<'_>) -> usize {
    let mut elements = Elements::of(packed.body);
    loop {
        let start = packed.body.len() - elements.bytes().len();
        if !elements.next().flatten().is_some_and(|other| is_before(score_and_name(other), member))
        {
            return start;
        }
    }
}

/// The same for one member, which is by far the commonest case.
fn put_one(
    call: &Call<'_>,
    old: Packed<'_>,
    (given, name): (f64, &[u8]),
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Result<Changed, Status> {
    let found = old.find(call.kind, name);
    let current = found.as_ref().map(score_of);
    let score = new_score(call, current, given)?;
    if call.has(Action::ADD_SCORE) {
        push_scored(answer, score.ok_or(Status::ConditionFailed)?, b"");
    }
    let is_same = |score| current.is_some_and(|current| compare(score, current) == Ordering::Equal);
    let Some(score) = score.filter(|score| !is_same(*score)) else {
        return Ok(Changed::nothing(0));
    };
    let at = place_for(old, (score, name));
    // What it had before lies on either side of its new place.
    let gone = found.map_or(at..at, |found| found.range());
    let mut composer = Composer::new(new);
    composer.copy(&old.body[..at.min(gone.start)]);
    if gone.end <= at {
        composer.copy(&old.body[gone.end..at]);
    }
    composer.push_scored(score, name);
    if gone.start >= at {
        composer.copy(&old.body[at..gone.start]);
    }
    composer.copy(&old.body[at.max(gone.end)..]);
    let is_new = found.is_none();
    composer.finish(old.count + u32::from(is_new));
    let number = i64::from(is_new || call.has(Action::COUNT_CHANGED));
    Ok(Changed { number, becomes: Becomes::New })
}

/// The members that a call has in its range, in ascending order.
fn selected<'a>(call: &Call<'_>, packed: Packed<'a>) -> Vec<Record<'a>> {
    let records = packed.records(Kind::SortedSet);
    if call.elements.bytes().is_empty() {
        let places = list::places(packed.count as usize, call.numbers);
        let places = match call.has(Action::REVERSE) {
            true => packed.count as usize - places.end..packed.count as usize - places.start,
            false => places,
        };
        return records.skip(places.start).take(places.len()).collect();
    }
    let Some([lower, upper]) = bounds(call) else { return Vec::new() };
    records
        .skip_while(|record| !lower.has_inside(record, Ordering::Greater))
        .take_while(|record| upper.has_inside(record, Ordering::Less))
        .collect()
}

/// Answers with the members in a range: returns where they lie, if they do so one behind the other.
pub(super) fn range(
    call: &Call<'_>,
    packed: Packed<'_>,
    answer: &mut Vec<u8>,
) -> Option<Range<usize>> {
    let mut records = selected(call, packed);
    let is_reversed = call.has(Action::REVERSE);
    if is_reversed {
        records.reverse();
    }
    if !call.elements.bytes().is_empty() {
        let [passed, taken] = call.numbers;
        let passed = usize::try_from(passed).unwrap_or(usize::MAX).min(records.len());
        records.drain(..passed);
        records.truncate(usize::try_from(taken).unwrap_or(usize::MAX));
    }
    if is_reversed {
        for record in &records {
            answer.extend_from_slice(&packed.body[record.range()]);
        }
        return None;
    }
    let start = records.first().map_or(0, |record| record.start);
    Some(start..records.last().map_or(start, |record| record.end))
}

pub(super) fn count(call: &Call<'_>, packed: Packed<'_>) -> i64 {
    selected(call, packed).len() as i64
}

/// The place of a member, whose score is the answer.
pub(super) fn rank(
    call: &Call<'_>,
    packed: Packed<'_>,
    answer: &mut Vec<u8>,
) -> Result<i64, Status> {
    let name = call.first();
    let mut records = packed.records(call.kind).enumerate();
    let found = records.find(|(_, record)| record.is_called(name));
    let (place, record) = found.ok_or(Status::NotFound)?;
    push_element(answer, record.rest);
    let place = place as i64;
    Ok(if call.has(Action::REVERSE) { i64::from(packed.count) - 1 - place } else { place })
}

pub(super) fn remove_range(call: &Call<'_>, old: Packed<'_>, new: &mut Vec<u8>) -> Changed {
    let removed = selected(call, old);
    without(old, removed.iter().map(|record| (record.start, record.end)).collect(), new)
}

/// Removes the members with the lowest or the highest scores, and answers with them.
pub(super) fn pop(
    call: &Call<'_>,
    old: Packed<'_>,
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Changed {
    let mut records: Vec<_> = old.records(call.kind).collect();
    if !call.has(Action::FRONT) {
        records.reverse();
    }
    records.truncate(usize::try_from(call.numbers[0]).unwrap_or(0));
    for record in &records {
        answer.extend_from_slice(&old.body[record.range()]);
    }
    without(old, records.iter().map(|record| (record.start, record.end)).collect(), new)
}
