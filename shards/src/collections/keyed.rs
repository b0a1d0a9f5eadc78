//! What hashes, sets and sorted sets have in common: records that are found by their names.
//!
//! New records come last, so that fields and members are in the order in which they were added.

use std::collections::BTreeMap;
use std::ops::Range;

use super::call::{Action, Call};
use super::packed::{
    Composer, Elements, Packed, Places, Record, Records, push_absent, push_element,
};
use super::{Changed, Kind, check_length, chosen};
use crate::reply::Status;
use crate::store::parse_signed;

/// Adds fields with values, or members.
pub(super) fn put(call: &Call<'_>, old: Packed<'_>, new: &mut Vec<u8>) -> Changed {
    // They are given in the form that they are kept in.
    let given = Records { kind: call.kind, body: call.elements.bytes(), at: 0 };
    let mut one_by_one = given;
    if let (Some(record), None) = (one_by_one.next(), one_by_one.next()) {
        return put_one(call, old, record, new);
    }
    let places = Places::new(call.kind, old, given.map(|record| record.name));
    let replaces = call.kind == Kind::Hash && !call.has(Action::ONLY_NEW);
    let mut edits: Vec<Option<Edit>> = vec![None; places.len()];
    let mut added = 0;
    for record in given {
        let Some((number, found)) = places.look_up(record.name) else { continue };
        match &mut edits[number] {
            Some(edit) if replaces => edit.given = record.range(),
            edit @ None if replaces || found.is_none() => {
                added += u32::from(found.is_none());
                let gone = found.map_or(old.body.len()..old.body.len(), |found| found.range());
                *edit = Some(Edit { gone, given: record.range(), first_given_at: record.start });
            }
            _ => {}
        }
    }
    if edits.iter().all(Option::is_none) {
        return Changed::nothing(0);
    }
    edits.sort_unstable_by_key(|edit| edit.as_ref().map(Edit::place));
    let mut composer = Composer::new(new);
    let mut at = 0;
    for edit in edits.into_iter().flatten() {
        composer.copy(&old.body[at..edit.gone.start]);
        composer.copy(&given.body[edit.given]);
        at = edit.gone.end;
    }
    composer.copy(&old.body[at..]);
    composer.finish(old.count + added);
    Changed::left(i64::from(added), old.count + added)
}

/// What becomes of one name: bytes of the call take the place of those of the collection, which for
/// a new name are none, at its end.
#[derive(Clone)]
struct Edit {
    gone: Range<usize>,
    given: Range<usize>,
    first_given_at: usize,
}

impl Edit {
    fn place(&self) -> (usize, usize) {
        (self.gone.start, self.first_given_at)
    }
}

/// The same for one field or member, which is by far the commonest case.
fn put_one(call: &Call<'_>, old: Packed<'_>, given: Record<'_>, new: &mut Vec<u8>) -> Changed {
    let bytes = &call.elements.bytes()[given.range()];
    match old.find(call.kind, given.name) {
        None => {
            let end = old.body.len();
            old.splice(end..end, old.count + 1, new, |composer| composer.copy(bytes));
            Changed::left(1, old.count + 1)
        }
        Some(found) if call.kind == Kind::Hash && !call.has(Action::ONLY_NEW) => {
            old.splice(found.range(), old.count, new, |composer| composer.copy(bytes));
            Changed::left(0, old.count)
        }
        Some(_) => Changed::nothing(0),
    }
}

/// Removes fields or members.
pub(super) fn remove(call: &Call<'_>, old: Packed<'_>, new: &mut Vec<u8>) -> Changed {
    let places = Places::new(call.kind, old, call.elements.flatten());
    let names = call.elements.flatten();
    let removed = names.filter_map(|name| places.find(name)).map(|found| (found.start, found.end));
    without(old, removed.collect(), new)
}

/// Leaves records out, given as where they begin and end.
pub(super) fn without(
    old: Packed<'_>,
    removed: BTreeMap<usize, usize>,
    new: &mut Vec<u8>,
) -> Changed {
    if removed.is_empty() {
        return Changed::nothing(0);
    }
    let count = old.count.saturating_sub(removed.len() as u32);
    let number = removed.len() as i64;
    let mut composer = Composer::new(new);
    let mut at = 0;
    for (start, end) in removed {
        composer.copy(&old.body[at..start]);
        at = end;
    }
    composer.copy(&old.body[at..]);
    composer.finish(count);
    Changed::left(number, count)
}

/// Removes members left to chance, and answers with them.
pub(super) fn pop(
    call: &Call<'_>,
    old: Packed<'_>,
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Changed {
    let records: Vec<_> = old.records(call.kind).collect();
    let [wanted, seed] = call.numbers;
    let wanted = usize::try_from(wanted).unwrap_or(0);
    let mut removed = BTreeMap::new();
    for place in chosen(records.len(), wanted, seed as u64) {
        let record = records[place];
        answer.extend_from_slice(&old.body[record.range()]);
        removed.insert(record.start, record.end);
    }
    without(old, removed, new)
}

/// Answers with what belongs to each name.
pub(super) fn find(
    call: &Call<'_>,
    packed: Packed<'_>,
    answer: &mut Vec<u8>,
) -> Result<(), Status> {
    let places = Places::new(call.kind, packed, call.elements.flatten());
    for name in call.elements.flatten() {
        // A single one may be longer.
        check_length(answer)?;
        match places.find(name) {
            Some(found) => push_element(answer, found.rest),
            None => push_absent(answer),
        }
    }
    Ok(())
}

/// Puts `text` into a field.
fn write_field(
    old: Packed<'_>,
    found: Option<Record<'_>>,
    field: &[u8],
    text: &[u8],
    new: &mut Vec<u8>,
) -> u32 {
    let count = old.count + u32::from(found.is_none());
    let range = found.map_or(old.body.len()..old.body.len(), |found| found.range());
    old.splice(range, count, new, |composer| {
        composer.push(field);
        composer.push(text);
    });
    count
}

/// Adds an integer to a field.
pub(super) fn increment(
    call: &Call<'_>,
    old: Packed<'_>,
    new: &mut Vec<u8>,
) -> Result<Changed, Status> {
    let field = call.first();
    let found = old.find(call.kind, field);
    let current = found.map_or(Some(0), |found| parse_signed(found.rest));
    let sum = current.ok_or(Status::NotANumber)?.checked_add(call.numbers[0]);
    let sum = sum.ok_or(Status::Overflow)?;
    let count = write_field(old, found, field, sum.to_string().as_bytes(), new);
    Ok(Changed::left(sum, count))
}

/// Adds a floating-point number to a field, and answers with the sum.
pub(super) fn increment_float(
    call: &Call<'_>,
    old: Packed<'_>,
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Result<Changed, Status> {
    let mut elements: Elements<'_> = call.elements;
    let (field, delta) = (elements.next_present(), elements.next_present());
    let delta = delta.try_into().map(f64::from_le_bytes).map_err(|_| Status::Invalid)?;
    let found = old.find(call.kind, field);
    let text = float_sum(found.map(|found| found.rest), delta)?;
    push_element(answer, text.as_bytes());
    let count = write_field(old, found, field, text.as_bytes(), new);
    Ok(Changed::left(0, count))
}

/// A floating-point number, which is 0 if it is absent, and what is added to it.
///
/// # Errors
/// `NotANumber` if it is none, or the sum is not.
pub fn float_sum(current: Option<&[u8]>, delta: f64) -> Result<String, Status> {
    let current = match current {
        None => Some(0.0),
        Some(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok()),
    };
    let sum = without_noise(current.ok_or(Status::NotANumber)? + delta);
    if sum.is_finite() { Ok(sum.to_string()) } else { Err(Status::NotANumber) }
}

/// The number with fifteen digits that is next to `sum`, if there is one: people add tenths, which
/// have no exact form, and want to read 0.3.
fn without_noise(sum: f64) -> f64 {
    let rounded = format!("{sum:.14e}").parse().unwrap_or(sum);
    if sum.to_bits().abs_diff(f64::to_bits(rounded)) <= 2 { rounded } else { sum }
}
