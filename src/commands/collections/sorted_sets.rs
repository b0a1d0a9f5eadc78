//! Sorted sets: members in the order of their scores.

use proto::resp::encode;
use proto::resp::request::Arguments;
use shards::collections::{Action, Bound, Call, Elements, Kind, push_element, push_scored};

use super::algebra::replace;
use super::{Form, parse_float};
use crate::commands::scripts::rounds::Native;
use crate::commands::scripts::run_native;
use crate::commands::{Execution, errors};

fn call(action: Action) -> Call<'static> {
    Call::new(Kind::SortedSet, action)
}

const OPTIONS: [(&[u8], u8); 6] = [
    (b"NX", Action::ONLY_NEW),
    (b"XX", Action::ONLY_EXISTING),
    (b"GT", Action::ONLY_HIGHER),
    (b"LT", Action::ONLY_LOWER),
    (b"CH", Action::COUNT_CHANGED),
    (b"INCR", Action::ADD_SCORE),
];

/// ZADD key \[NX | XX\] \[GT | LT\] \[CH\] \[INCR\] score member \[score member ...\]
pub(crate) fn add(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let (mut options, mut position) = (0, 2);
    while let Some(given) = arguments.get(position)
        && let Some((_, option)) = OPTIONS.iter().find(|(name, _)| given.eq_ignore_ascii_case(name))
    {
        options |= option;
        position += 1;
    }
    let has = |option| options & option != 0;
    let pairs = arguments.from(position);
    let only_moving = u8::from(has(Action::ONLY_HIGHER)) + u8::from(has(Action::ONLY_LOWER));
    let refusal = if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        Some(errors::SYNTAX)
    } else if has(Action::ONLY_NEW) && has(Action::ONLY_EXISTING) {
        Some("ERR XX and NX options at the same time are not compatible")
    } else if only_moving + u8::from(has(Action::ONLY_NEW)) > 1 {
        Some("ERR GT, LT, and/or NX options at the same time are not compatible")
    } else if has(Action::ADD_SCORE) && pairs.len() > 2 {
        Some("ERR INCR option supports a single increment-element pair")
    } else {
        None
    };
    match refusal {
        Some(text) => execution.error(text),
        None => put(execution, arguments, pairs, options),
    }
}

/// ZINCRBY key increment member
pub(crate) fn increment(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    put(execution, arguments, arguments.from(2), Action::ADD_SCORE);
}

fn put(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    pairs: Arguments<'_>,
    options: u8,
) {
    let mut members = Vec::new();
    for (score, name) in pairs.iter().step_by(2).zip(pairs.iter().skip(1).step_by(2)) {
        let Some(score) = parse_float(score) else { return execution.error(errors::NOT_A_FLOAT) };
        push_scored(&mut members, score, name);
    }
    let adds = options & Action::ADD_SCORE != 0;
    let form = if adds { Form::Score } else { Form::Number };
    let call = Call { options, elements: Elements::of(&members), ..call(Action::Put) };
    execution.collection(form, arguments, call, std::iter::empty());
}

/// ZREM key member \[member ...\]
pub(crate) fn remove(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let members = arguments.from(2).iter();
    execution.collection(Form::Number, arguments, call(Action::Remove), members);
}

/// ZCARD key
pub(crate) fn length(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    execution.collection(Form::Number, arguments, call(Action::Length), std::iter::empty());
}

/// ZSCORE key member
pub(crate) fn score(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    execution.collection(Form::Score, arguments, call(Action::Find), arguments.from(2).iter());
}

/// ZMSCORE key member \[member ...\]
pub(crate) fn scores(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    execution.collection(Form::Scores, arguments, call(Action::Find), arguments.from(2).iter());
}

fn place(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, options: u8) {
    let form = match (arguments.len(), arguments.get(3)) {
        (3, _) => Form::Place,
        (4, Some(option)) if option.eq_ignore_ascii_case(b"WITHSCORE") => Form::PlaceAndScore,
        _ => return execution.error(errors::SYNTAX),
    };
    let call = Call { options, ..call(Action::Rank) };
    let name = std::iter::once(arguments.at(2));
    execution.collection(form, arguments, call, name);
}

/// ZRANK key member \[WITHSCORE\]
pub(crate) fn rank(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    place(execution, arguments, 0);
}

/// ZREVRANK key member \[WITHSCORE\]
pub(crate) fn reverse_rank(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    place(execution, arguments, Action::REVERSE);
}

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Place,
    Score,
    Name,
}

/// One end of a range of scores: a number, with `(` in front if it is not to belong to it.
fn score_bound(text: &[u8]) -> Option<Bound<'_>> {
    let (is_excluded, text) = match text {
        [b'(', text @ ..] => (true, text),
        text => (false, text),
    };
    // Unlike a score it may be too large for any number: .NET rounds its largest one up.
    let score: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (!score.is_nan()).then_some(Bound::Score { score, is_excluded })
}

/// One end of a range of names: `-`, `+`, or a name with `[` or `(` in front.
fn name_bound(text: &[u8]) -> Option<Bound<'_>> {
    match text {
        b"-" => Some(Bound::First),
        b"+" => Some(Bound::Last),
        [b'[', name @ ..] => Some(Bound::Name { name, is_excluded: false }),
        [b'(', name @ ..] => Some(Bound::Name { name, is_excluded: true }),
        _ => None,
    }
}

/// The elements of a call that has this range; `None` after an error was answered.
fn bounds(execution: &mut Execution<'_, '_>, by: By, ends: [&[u8]; 2]) -> Option<[Vec<u8>; 2]> {
    let bound = |end| match by {
        By::Name => name_bound(end),
        By::Place | By::Score => score_bound(end),
    };
    let [lower, upper] = ends.map(|end| bound(end).map(Bound::to_element));
    let both = lower.zip(upper).map(|(lower, upper)| [lower, upper]);
    if both.is_none() {
        execution.error(match by {
            By::Name => "ERR min or max not valid string range item",
            By::Place | By::Score => "ERR min or max is not a float",
        });
    }
    both
}

/// Which members, and how they are shown.
struct Wanted {
    by: By,
    is_reversed: bool,
    with_scores: bool,
    /// How many to pass over, and how many to take.
    limit: Option<[i64; 2]>,
}

/// Reads the options from position 4 on; `None` after an error was answered.
fn options(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    mut wanted: Wanted,
    is_general: bool,
) -> Option<Wanted> {
    let mut position = 4;
    while let Some(option) = arguments.get(position) {
        position += 1;
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        if is(b"WITHSCORES") {
            wanted.with_scores = true;
        } else if is(b"LIMIT") && arguments.len() > position + 1 {
            let passed = execution.integer_at(arguments, position)?;
            wanted.limit = Some([passed, execution.integer_at(arguments, position + 1)?]);
            position += 2;
        } else if is_general && is(b"REV") {
            wanted.is_reversed = true;
        } else if is_general && wanted.by != By::Name && is(b"BYSCORE") {
            wanted.by = By::Score;
        } else if is_general && wanted.by != By::Score && is(b"BYLEX") {
            wanted.by = By::Name;
        } else {
            execution.error(errors::SYNTAX);
            return None;
        }
    }
    // To take all is no limit to Redis, whatever is to be passed over.
    if wanted.limit.is_some_and(|[_, taken]| taken != -1) && wanted.by == By::Place {
        execution.error(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        );
        return None;
    }
    if wanted.with_scores && wanted.by == By::Name {
        execution.error(errors::SYNTAX);
        return None;
    }
    Some(wanted)
}

/// A range, and what it looks like.
struct Selection {
    form: Form,
    options: u8,
    numbers: [i64; 2],
    bounds: Vec<Vec<u8>>,
}

/// What a command selects of the key at position 1; `None` after an error was answered.
fn selection(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    by: By,
    is_reversed: bool,
    is_general: bool,
) -> Option<Selection> {
    let wanted = Wanted { by, is_reversed, with_scores: false, limit: None };
    let wanted = options(execution, arguments, wanted, is_general)?;
    let options = if wanted.is_reversed { Action::REVERSE } else { 0 };
    let form = if wanted.with_scores { Form::Scored } else { Form::Members };
    if wanted.by == By::Place {
        let first = execution.integer_at(arguments, 2)?;
        let numbers = [first, execution.integer_at(arguments, 3)?];
        return Some(Selection { form, options, numbers, bounds: Vec::new() });
    }
    let mut ends = [arguments.at(2), arguments.at(3)];
    if wanted.is_reversed {
        ends.reverse();
    }
    let bounds = bounds(execution, wanted.by, ends)?.to_vec();
    Some(Selection { form, options, numbers: wanted.limit.unwrap_or([0, -1]), bounds })
}

fn range(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    by: By,
    is_reversed: bool,
    is_general: bool,
) {
    let selection = selection(execution, arguments, by, is_reversed, is_general);
    let Some(Selection { form, options, numbers, bounds }) = selection else { return };
    let call = Call { options, numbers, ..call(Action::Range) };
    execution.collection(form, arguments, call, bounds.iter().map(Vec::as_slice));
}

/// ZRANGESTORE destination source start stop \[BYSCORE | BYLEX\] \[REV\] \[LIMIT offset count\]
pub(crate) fn store_range(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let selection = selection(execution, arguments.from(1), By::Place, false, true);
    let Some(Selection { form, options, numbers, bounds }) = selection else { return };
    if form == Form::Scored {
        return execution.error(errors::SYNTAX);
    }
    let mut packed = Vec::new();
    bounds.iter().for_each(|bound| push_element(&mut packed, bound));
    let store = Native::new(move |stage, arguments, _, out| {
        let (to, from) = (arguments.at(1), arguments.at(2));
        stage.collection(from, &[Kind::SortedSet])?;
        let elements = Elements::of(&packed);
        let range = Call { options, numbers, elements, ..call(Action::Range) };
        let members = stage.ask(from, &range)?;
        replace(stage, to, Kind::SortedSet, &members)?;
        encode::integer(out, Elements::of(&members).count() as i64);
        Ok(())
    });
    run_native(execution, &[arguments.at(1), arguments.at(2)], store);
}

/// ZRANGE key start stop \[BYSCORE | BYLEX\] \[REV\] \[LIMIT offset count\] \[WITHSCORES\]
pub(crate) fn general_range(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    range(execution, arguments, By::Place, false, true);
}

/// ZREVRANGE key start stop \[WITHSCORES\]
pub(crate) fn reverse_range(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    range(execution, arguments, By::Place, true, false);
}

/// ZRANGEBYSCORE key min max \[WITHSCORES\] \[LIMIT offset count\]
pub(crate) fn range_by_score(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    range(execution, arguments, By::Score, false, false);
}

/// ZREVRANGEBYSCORE key max min \[WITHSCORES\] \[LIMIT offset count\]
pub(crate) fn reverse_range_by_score(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    range(execution, arguments, By::Score, true, false);
}

/// ZRANGEBYLEX key min max \[LIMIT offset count\]
pub(crate) fn range_by_name(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    range(execution, arguments, By::Name, false, false);
}

/// ZREVRANGEBYLEX key max min \[LIMIT offset count\]
pub(crate) fn reverse_range_by_name(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    range(execution, arguments, By::Name, true, false);
}

fn between(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, action: Action, by: By) {
    let ends = [arguments.at(2), arguments.at(3)];
    let Some(bounds) = bounds(execution, by, ends) else { return };
    let bounds = bounds.iter().map(Vec::as_slice);
    execution.collection(Form::Number, arguments, call(action), bounds);
}

/// ZCOUNT key min max
pub(crate) fn count(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    between(execution, arguments, Action::Count, By::Score);
}

/// ZLEXCOUNT key min max
pub(crate) fn count_names(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    between(execution, arguments, Action::Count, By::Name);
}

/// ZREMRANGEBYSCORE key min max
pub(crate) fn remove_scores(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    between(execution, arguments, Action::RemoveRange, By::Score);
}

/// ZREMRANGEBYLEX key min max
pub(crate) fn remove_names(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    between(execution, arguments, Action::RemoveRange, By::Name);
}

/// ZREMRANGEBYRANK key start stop
pub(crate) fn remove_places(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(first) = execution.integer_at(arguments, 2) else { return };
    let Some(last) = execution.integer_at(arguments, 3) else { return };
    let call = Call { numbers: [first, last], ..call(Action::RemoveRange) };
    execution.collection(Form::Number, arguments, call, std::iter::empty());
}

fn pop(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, options: u8) {
    let (form, count) = match arguments.len() {
        2 => (Form::MembersAndScores, Some(1)),
        3 => (Form::Scored, execution.count_at(arguments, 2)),
        _ => return execution.error(errors::SYNTAX),
    };
    let Some(count) = count else { return };
    let call = Call { options, numbers: [count, 0], ..call(Action::Pop) };
    execution.collection(form, arguments, call, std::iter::empty());
}

/// ZPOPMIN key \[count\]
pub(crate) fn pop_lowest(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    pop(execution, arguments, Action::FRONT);
}

/// ZPOPMAX key \[count\]
pub(crate) fn pop_highest(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    pop(execution, arguments, 0);
}

/// ZRANDMEMBER key \[count \[WITHSCORES\]\]
pub(crate) fn pick(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let forms = [Form::Member, Form::Members, Form::Scored];
    execution.pick(arguments, Kind::SortedSet, b"WITHSCORES", forms);
}

/// ZSCAN key cursor \[MATCH pattern\] \[COUNT count\]
pub(crate) fn scan(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    execution.scan_collection(arguments, Kind::SortedSet);
}
