//! Lists: elements in an order that clients give them. Places are counted from zero, and from the
//! end if they are negative.

use std::collections::BTreeMap;
use std::ops::Range;

use super::call::{Action, Call};
use super::keyed::without;
use super::packed::{Composer, Packed, Record, push_element};
use super::{Changed, Kind};
use crate::reply::Status;

/// Where the records from one place to another lie in the body.
pub(super) fn span(kind: Kind, packed: Packed<'_>, places: Range<usize>) -> Range<usize> {
    let mut records = packed.records(kind);
    let mut pass = |count: usize| {
        // There may be fewer than the value says, if it is damaged.
        let _ = records.by_ref().take(count).count();
        records.at
    };
    pass(places.start)..pass(places.len())
}

/// The places from `first` to `last`, as far as there are so many.
pub(super) fn places(count: usize, [first, last]: [i64; 2]) -> Range<usize> {
    let count = count as i64;
    let from_start = |place: i64| if place < 0 { place.saturating_add(count) } else { place };
    let first = from_start(first).max(0);
    let end = from_start(last).saturating_add(1).min(count);
    if first < end { first as usize..end as usize } else { 0..0 }
}

/// Where the elements lie that are asked for.
pub(super) fn range(call: &Call<'_>, packed: Packed<'_>) -> Range<usize> {
    span(call.kind, packed, places(packed.count as usize, call.numbers))
}

pub(super) fn push(call: &Call<'_>, old: Packed<'_>, new: &mut Vec<u8>) -> Changed {
    let mut composer = Composer::new(new);
    let mut pushed = call.elements.count() as u32;
    if call.has(Action::FRONT) {
        let mut elements: Vec<_> = call.elements.flatten().collect();
        elements.reverse();
        elements.into_iter().for_each(|element| composer.push(element));
        composer.copy(old.body);
    } else {
        composer.copy(old.body);
        composer.copy(call.elements.bytes());
    }
    pushed += old.count;
    composer.finish(pushed);
    Changed::left(i64::from(pushed), pushed)
}

pub(super) fn pop(
    call: &Call<'_>,
    old: Packed<'_>,
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Changed {
    let length = old.count as usize;
    let count = usize::try_from(call.numbers[0]).unwrap_or(0).min(length);
    if count == 0 {
        return Changed::nothing(0);
    }
    let is_front = call.has(Action::FRONT);
    let popped = if is_front { 0..count } else { length - count..length };
    let span = span(call.kind, old, popped);
    let elements = Packed { count: count as u32, body: &old.body[span.clone()] };
    if is_front {
        answer.extend_from_slice(elements.body);
    } else {
        let records: Vec<_> = elements.records(call.kind).collect();
        records.iter().rev().for_each(|record| push_element(answer, record.name));
    }
    let left = (length - count) as u32;
    old.splice(span, left, new, |_| {});
    Changed::left(count as i64, left)
}

pub(super) fn replace(
    call: &Call<'_>,
    old: Packed<'_>,
    new: &mut Vec<u8>,
) -> Result<Changed, Status> {
    let place = call.numbers[0];
    let in_list = places(old.count as usize, [place, place]);
    if in_list.is_empty() {
        return Err(Status::Invalid);
    }
    old.splice(span(call.kind, old, in_list), old.count, new, |composer| {
        composer.push(call.first())
    });
    Ok(Changed::left(0, old.count))
}

pub(super) fn insert(call: &Call<'_>, old: Packed<'_>, new: &mut Vec<u8>) -> Changed {
    let mut elements = call.elements;
    let (pivot, element) = (elements.next_present(), elements.next_present());
    let Some(found) = old.find(call.kind, pivot) else {
        return Changed::nothing(-1);
    };
    let at = if call.has(Action::FRONT) { found.start } else { found.end };
    let count = old.count + 1;
    old.splice(at..at, count, new, |composer| composer.push(element));
    Changed::left(i64::from(count), count)
}

/// Removes elements that are equal to the one given.
pub(super) fn remove(call: &Call<'_>, old: Packed<'_>, new: &mut Vec<u8>) -> Changed {
    let element = call.first();
    let equal = old.records(call.kind).filter(|record| record.is_called(element));
    let place = |record: Record<'_>| (record.start, record.end);
    let wanted = usize::try_from(call.numbers[0].unsigned_abs()).unwrap_or(usize::MAX);
    let removed: BTreeMap<_, _> = match call.numbers[0] {
        0 => equal.map(place).collect(),
        1.. => equal.take(wanted).map(place).collect(),
        _ => {
            let all: Vec<_> = equal.map(place).collect();
            all.into_iter().rev().take(wanted).collect()
        }
    };
    without(old, removed, new)
}

pub(super) fn trim(call: &Call<'_>, old: Packed<'_>, new: &mut Vec<u8>) -> Changed {
    let kept = places(old.count as usize, call.numbers);
    let count = kept.len() as u32;
    if count == old.count {
        return Changed::nothing(0);
    }
    let mut composer = Composer::new(new);
    composer.copy(&old.body[span(call.kind, old, kept)]);
    composer.finish(count);
    Changed::left(0, count)
}

/// Answers with the places of elements that are equal to the one given.
pub(super) fn search(call: &Call<'_>, packed: Packed<'_>, answer: &mut Vec<u8>) {
    let mut search = Search::of(call);
    let records = packed.records(call.kind).enumerate();
    if search.is_reversed() {
        let records: Vec<_> = records.collect();
        records.iter().rev().for_each(|(place, record)| search.look(record, *place, answer));
    } else {
        records.for_each(|(place, record)| search.look(&record, place, answer));
    }
}

/// A search for the places of elements that are equal to one.
pub(super) struct Search<'a> {
    element: &'a [u8],
    is_reversed: bool,
    /// Elements to look at.
    looks: usize,
    /// Equal ones to pass over.
    passed: usize,
    /// Places to answer with.
    wanted: usize,
}

impl<'a> Search<'a> {
    /// What [`Action::Search`] asks for.
    pub fn of(call: &Call<'a>) -> Self {
        let mut elements = call.elements;
        let (element, looks) = (elements.next_present(), elements.next_present());
        let looks = looks.try_into().map_or(u64::MAX, u64::from_le_bytes);
        let [first, wanted] = call.numbers;
        let passed = first.unsigned_abs().saturating_sub(1);
        Search {
            element,
            is_reversed: first < 0,
            looks: usize::try_from(looks).unwrap_or(usize::MAX),
            passed: usize::try_from(passed).unwrap_or(usize::MAX),
            wanted: if wanted <= 0 { usize::MAX } else { wanted as usize },
        }
    }

    /// Whether it begins with the last element.
    pub fn is_reversed(&self) -> bool {
        self.is_reversed
    }

    /// Whether nothing further is of interest.
    pub fn is_over(&self) -> bool {
        self.looks == 0 || self.wanted == 0
    }

    /// Looks at the element at `place`, which follows the former one.
    pub fn look(&mut self, record: &Record<'_>, place: usize, answer: &mut Vec<u8>) {
        if self.is_over() {
            return;
        }
        self.looks -= 1;
        if !record.is_called(self.element) {
            return;
        }
        if self.passed > 0 {
            self.passed -= 1;
            return;
        }
        self.wanted -= 1;
        push_element(answer, &(place as i64).to_le_bytes());
    }
}
