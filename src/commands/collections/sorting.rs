//! SORT: the elements of a list, a set or a sorted set in another order than they have.
//!
//! It runs on a copy of its keys, as [scripts](crate::commands::scripts) do. What it does not do:
//! sort by other keys, or return these, which Redis Cluster refuses as well.

use std::ops::Range;

use proto::resp::request::Arguments;
use proto::resp::{encode, parse_integer};
use shards::collections::{Action, Call, Elements, Kind, push_element, score_and_name};

use super::{Form, parse_float};
use crate::commands::scripts::rounds::Native;
use crate::commands::scripts::run_native;
use crate::commands::scripts::stage::Stage;
use crate::commands::{Execution, errors};

/// Bytes of an answer that has each element several times.
const REPEATED_BYTES_MAX: usize = 4 << 20;

/// What a client wants.
#[derive(Clone, Debug, Default)]
struct Wish {
    is_unsorted: bool,
    is_descending: bool,
    is_by_bytes: bool,
    /// How many to pass over, and how many to take then, unless that is negative.
    limit: Option<[i64; 2]>,
    /// How often each element is returned: GET # may stand there several times.
    times: usize,
    destination: Option<Vec<u8>>,
}

impl Wish {
    fn parse(arguments: Arguments<'_>, may_write: bool) -> Result<Self, &'static str> {
        let (mut wish, mut rest) = (Wish::default(), arguments.from(2));
        while let Some(word) = rest.get(0) {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let taken = match (word, rest.get(1)) {
                _ if is(b"ASC") || is(b"DESC") => {
                    wish.is_descending = is(b"DESC");
                    1
                }
                _ if is(b"ALPHA") => {
                    wish.is_by_bytes = true;
                    1
                }
                (_, Some(pattern)) if is(b"BY") => {
                    if pattern.contains(&b'*') {
                        return Err("ERR BY option of SORT denied in cluster mode");
                    }
                    wish.is_unsorted = true;
                    2
                }
                (_, Some(b"#")) if is(b"GET") => {
                    wish.times += 1;
                    2
                }
                (_, Some(_)) if is(b"GET") => {
                    return Err("ERR GET option of SORT denied in cluster mode");
                }
                (_, Some(key)) if is(b"STORE") && may_write => {
                    wish.destination = Some(key.to_vec());
                    2
                }
                (_, Some(passed)) if is(b"LIMIT") && rest.len() > 2 => {
                    let limit = parse_integer(passed).zip(parse_integer(rest.at(2)));
                    let (passed, taken) = limit.ok_or(errors::NOT_AN_INTEGER)?;
                    wish.limit = Some([passed, taken]);
                    3
                }
                _ => return Err(errors::SYNTAX),
            };
            rest = rest.from(taken);
        }
        wish.times = wish.times.max(1);
        Ok(wish)
    }

    /// The elements of a key as they are wanted.
    fn elements(&self, stage: &mut Stage<'_>, key: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
        let kinds = [Kind::List, Kind::Set, Kind::SortedSet];
        let Some(kind) = stage.collection(key, &kinds)? else { return Ok(Vec::new()) };
        let places = self.places(stage.length(key, kind)?);
        // Members of a set have no order that would be the same everywhere.
        let is_in_order = self.is_unsorted && kind != Kind::Set;
        let call = match is_in_order {
            true if places.is_empty() => return Ok(Vec::new()),
            true => {
                let numbers = [places.start as i64, places.end as i64 - 1];
                Call { numbers, ..Call::new(kind, Action::Range) }
            }
            false => Call::new(kind, Action::All),
        };
        let read = stage.ask(key, &call)?;
        let name =
            |element| if kind == Kind::SortedSet { score_and_name(element).1 } else { element };
        let mut wanted: Vec<&[u8]> = Elements::of(&read).flatten().map(name).collect();
        if !is_in_order {
            self.sort(&mut wanted)?;
            wanted.truncate(places.end);
            wanted.drain(..places.start.min(wanted.len()));
        }
        if self.is_descending {
            wanted.reverse();
        }
        let bytes: usize = wanted.iter().map(|element| element.len() + 32).sum();
        if self.times > 1 && bytes.saturating_mul(self.times) > REPEATED_BYTES_MAX {
            return Err(errors::READS_TOO_MUCH);
        }
        Ok(wanted.into_iter().flat_map(|element| vec![element.to_vec(); self.times]).collect())
    }

    /// Where those that are wanted stand among so many in ascending order.
    fn places(&self, length: usize) -> Range<usize> {
        let [passed, taken] = self.limit.unwrap_or([0, -1]);
        let start = usize::try_from(passed).unwrap_or(0).min(length);
        let end = start + usize::try_from(taken).unwrap_or(usize::MAX).min(length - start);
        if self.is_descending { length - end..length - start } else { start..end }
    }

    /// Puts elements in ascending order.
    fn sort(&self, elements: &mut Vec<&[u8]>) -> Result<(), &'static str> {
        if self.is_unsorted || self.is_by_bytes {
            elements.sort_unstable();
            return Ok(());
        }
        let number = |element: &&[u8]| match element {
            [] => Some(0.0),
            // As in C, blanks may stand in front.
            text => parse_float(text.trim_ascii_start()),
        };
        let numbers: Option<Vec<f64>> = elements.iter().map(number).collect();
        let numbers = numbers.ok_or("ERR One or more scores can't be converted into double")?;
        let mut numbered: Vec<_> = numbers.into_iter().zip(elements.drain(..)).collect();
        numbered.sort_by(|(one, a), (other, b)| {
            (one + 0.0).total_cmp(&(other + 0.0)).then_with(|| a.cmp(b))
        });
        elements.extend(numbered.into_iter().map(|(_, element)| element));
        Ok(())
    }
}

/// The keys that SORT names: that of the collection, and the destination.
pub(crate) fn keys(arguments: Arguments<'_>) -> Vec<&[u8]> {
    let (mut keys, mut rest) = (vec![arguments.at(1)], arguments.from(2));
    while let Some(word) = rest.get(0) {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        keys.extend(rest.get(1).filter(|_| is(b"STORE")));
        let taken = if is(b"BY") || is(b"GET") || is(b"STORE") { 2 } else { 1 };
        rest = rest.from(if is(b"LIMIT") { 3 } else { taken });
    }
    keys
}

fn run(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, may_write: bool) {
    let wish = match Wish::parse(arguments, may_write) {
        Ok(wish) => wish,
        Err(text) => return execution.error(text),
    };
    let destination = wish.destination.clone();
    let keys: Vec<&[u8]> = std::iter::once(arguments.at(1)).chain(destination.as_deref()).collect();
    let run = Native::new(move |stage, arguments, version, out| {
        let elements = wish.elements(stage, arguments.at(1))?;
        let mut packed = Vec::new();
        elements.iter().for_each(|element| push_element(&mut packed, element));
        let packed = Elements::of(&packed);
        let Some(key) = &wish.destination else {
            Form::Array.show(packed, version, out);
            return Ok(());
        };
        stage.remove(key);
        if !elements.is_empty() {
            stage.change(key, &Call { elements: packed, ..Call::new(Kind::List, Action::Push) })?;
        }
        encode::integer(out, elements.len() as i64);
        Ok(())
    });
    run_native(execution, &keys, run);
}

/// SORT key \[BY nosort\] \[LIMIT offset count\] \[GET # ...\] \[ASC | DESC\] \[ALPHA\]
/// \[STORE destination\]
pub(crate) fn sort(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    run(execution, arguments, true);
}

/// SORT_RO, which has no STORE.
pub(crate) fn sort_only(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    run(execution, arguments, false);
}
