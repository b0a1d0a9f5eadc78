//! Unions, intersections and differences of sets and of sorted sets, which have to be of one slot.
//!
//! Where scores are given, a set counts as a sorted set whose members all have the score 1. Sorted
//! sets are combined from the smallest to the largest, as Redis does: sums of floating-point
//! numbers depend on that.
//!
//! An intersection or a difference takes as long as its first set is large: one that is much larger
//! is asked about those members, and not read.

use std::collections::hash_map::Entry;

use ahash::{AHashMap, AHashSet};
use proto::resp::request::Arguments;
use proto::resp::{Version, encode, parse_integer};
use shards::collections::{
    Action, Call, Elements, Kind, push_element, push_scored, score_and_name,
};

use super::{Form, parse_float};
use crate::commands::scripts::rounds::Native;
use crate::commands::scripts::run_native;
use crate::commands::scripts::stage::Stage;
use crate::commands::{Execution, errors};

/// To ask about a name takes about as long as to read so many members.
const MEMBERS_PER_QUESTION: usize = 16;
/// Names that are asked about at once.
const NAMES_AT_ONCE: usize = 4_096;
/// Members that are tried, at most, to come to the limit of a count without reading a whole set.
const TRIED_MEMBERS_MAX: usize = 4 * NAMES_AT_ONCE;
/// They are one in so many of the smallest set: if in vain, they add little to what was read.
const TRIED_SHARE: usize = 4 * MEMBERS_PER_QUESTION;

/// What is made of several sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum How {
    /// What any of them has.
    Union,
    /// What all of them have.
    Intersection,
    /// What only the first has.
    Difference,
}

/// Which score a member has that several sets give one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Lowest,
    Highest,
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum => number_or_zero(one + other),
            Aggregate::Lowest => one.min(other),
            Aggregate::Highest => one.max(other),
        }
    }
}

/// What is no number, as the sum of both infinities, counts as 0.
fn number_or_zero(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

/// Members with their scores, each once.
type Members<'a> = Vec<(&'a [u8], f64)>;

/// One of the sets that are combined. An absent one is empty.
#[derive(Clone, Copy, Debug)]
struct Source<'a> {
    key: &'a [u8],
    kind: Kind,
    length: usize,
    weight: f64,
}

impl Source<'_> {
    fn read(self, stage: &mut Stage<'_>) -> Result<Vec<u8>, &'static str> {
        stage.ask(self.key, &Call::new(self.kind, Action::All))
    }

    /// The members in what was read, with weighted scores.
    fn members(self, all: &[u8]) -> impl Iterator<Item = (&[u8], f64)> {
        Elements::of(all).flatten().map(move |element| self.weighted(element))
    }

    fn weighted(self, element: &[u8]) -> (&[u8], f64) {
        let is_scored = self.kind == Kind::SortedSet;
        let (score, name) = if is_scored { score_and_name(element) } else { (1.0, element) };
        (name, self.weight * score)
    }

    /// The weighted score that it has for each of these members, if it has that one.
    fn scores(
        self,
        stage: &mut Stage<'_>,
        members: &Members<'_>,
    ) -> Result<Vec<Option<f64>>, &'static str> {
        // What is too much to be read can still be asked.
        if self.length <= members.len() * MEMBERS_PER_QUESTION
            && let Ok(all) = self.read(stage)
        {
            let mut scores = AHashMap::with_capacity(self.length);
            scores.extend(self.members(&all));
            return Ok(members.iter().map(|(name, _)| scores.get(name).copied()).collect());
        }
        self.asked_scores(stage, members)
    }

    /// The same without reading it.
    fn asked_scores(
        self,
        stage: &mut Stage<'_>,
        members: &Members<'_>,
    ) -> Result<Vec<Option<f64>>, &'static str> {
        let (mut scores, mut names) = (Vec::with_capacity(members.len()), Vec::new());
        for some in members.chunks(NAMES_AT_ONCE) {
            names.clear();
            some.iter().for_each(|(name, _)| push_element(&mut names, name));
            let call =
                Call { elements: Elements::of(&names), ..Call::new(self.kind, Action::Find) };
            let found = stage.ask(self.key, &call)?;
            scores.extend(Elements::of(&found).map(|found| Some(self.weighted(found?).1)));
        }
        Ok(scores)
    }
}

/// What a command asks for.
#[derive(Clone, Debug)]
struct Combination {
    how: How,
    /// The kind of the result.
    kind: Kind,
    keys: Vec<Vec<u8>>,
    /// What the scores of each key are multiplied by.
    weights: Vec<f64>,
    aggregate: Aggregate,
}

impl Combination {
    fn new(how: How, kind: Kind, keys: &[&[u8]]) -> Self {
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key.to_vec()).collect();
        let weights = vec![1.0; keys.len()];
        Combination { how, kind, keys, weights, aggregate: Aggregate::Sum }
    }

    /// The sets in the order in which they are combined.
    fn sources(&self, stage: &mut Stage<'_>) -> Result<Vec<Source<'_>>, &'static str> {
        let kinds: &[Kind] =
            if self.kind == Kind::Set { &[Kind::Set] } else { &[Kind::Set, Kind::SortedSet] };
        let mut sources = Vec::with_capacity(self.keys.len());
        for (key, &weight) in self.keys.iter().zip(&self.weights) {
            let kind = stage.collection(key, kinds)?.unwrap_or(Kind::Set);
            sources.push(Source { key, kind, length: stage.length(key, kind)?, weight });
        }
        if self.how != How::Difference {
            sources.sort_by_key(|source| source.length);
        }
        Ok(sources)
    }

    /// Gives what it comes to, in any order, to `take`.
    fn with_members<T>(
        &self,
        stage: &mut Stage<'_>,
        take: impl FnOnce(Members<'_>) -> T,
    ) -> Result<T, &'static str> {
        let sources = self.sources(stage)?;
        let (whole, others) =
            sources.split_at(if self.how == How::Union { sources.len() } else { 1 });
        let read = whole.iter().map(|source| source.read(stage));
        let read = read.collect::<Result<Vec<_>, _>>()?;
        let mut members = self.unite(whole, &read);
        self.narrow(stage, &mut members, others)?;
        Ok(take(members))
    }

    /// Whether the first pages of the smallest set show that an intersection has so many members.
    /// To find none there takes a fraction of what it takes to count all.
    fn has_at_least(&self, stage: &mut Stage<'_>, wanted: usize) -> Result<bool, &'static str> {
        let sources = self.sources(stage)?;
        let Some((smallest, others)) = sources.split_first() else { return Ok(false) };
        let tried_max = (smallest.length / TRIED_SHARE).min(TRIED_MEMBERS_MAX);
        let (mut cursor, mut tried, mut found) = (0, 0, 0);
        while found < wanted && wanted - found <= tried_max.saturating_sub(tried) {
            let count = (wanted - found).max(tried).min(tried_max - tried);
            let call = Call::new(smallest.kind, Action::Page);
            let call = Call { numbers: [cursor, count as i64], ..call };
            let (next, page) = stage.ask_with_number(smallest.key, &call)?;
            let mut members = smallest.members(&page).collect::<Members<'_>>();
            tried += members.len();
            self.narrow(stage, &mut members, others)?;
            (cursor, found) = (next, found + members.len());
            if cursor == 0 {
                break;
            }
        }
        Ok(found >= wanted)
    }

    /// Keeps the members that all `others` have, or for a difference none of them.
    fn narrow(
        &self,
        stage: &mut Stage<'_>,
        members: &mut Members<'_>,
        others: &[Source<'_>],
    ) -> Result<(), &'static str> {
        if self.how == How::Difference {
            return subtract(stage, members, others);
        }
        for other in others {
            let mut scores = other.scores(stage, members)?.into_iter();
            members.retain_mut(|(_, score)| {
                let more = scores.next().flatten();
                *score = more.map_or(*score, |more| self.aggregate.of(*score, more));
                more.is_some()
            });
        }
        Ok(())
    }

    /// What any of the sets has that were read.
    fn unite<'a>(&self, sources: &[Source<'_>], read: &'a [Vec<u8>]) -> Members<'a> {
        let all = sources.iter().zip(read).flat_map(|(source, all)| source.members(all));
        let all = all.map(|(name, score)| (name, number_or_zero(score)));
        if sources.len() == 1 {
            return all.collect();
        }
        let mut scores = AHashMap::with_capacity(sources.last().map_or(0, |last| last.length));
        for (name, more) in all {
            match scores.entry(name) {
                Entry::Occupied(mut score) => {
                    _ = score.insert(self.aggregate.of(*score.get(), more))
                }
                Entry::Vacant(score) => _ = score.insert(more),
            }
        }
        scores.into_iter().collect()
    }

    /// The elements that the result has, in the order of its kind.
    fn elements(&self, stage: &mut Stage<'_>) -> Result<(usize, Vec<u8>), &'static str> {
        self.with_members(stage, |mut members| {
            let mut packed = Vec::new();
            if self.kind == Kind::Set {
                members.sort_unstable_by_key(|(name, _)| *name);
                members.iter().for_each(|(name, _)| push_element(&mut packed, name));
            } else {
                members.sort_unstable_by(|one, other| {
                    (one.1 + 0.0).total_cmp(&(other.1 + 0.0)).then_with(|| one.0.cmp(other.0))
                });
                members.iter().for_each(|(name, score)| push_scored(&mut packed, *score, name));
            }
            (members.len(), packed)
        })
    }

    /// Answers with the result.
    fn show(self, form: Form) -> Native {
        Native::new(move |stage, _, version, out| {
            form.show(Elements::of(&self.elements(stage)?.1), version, out);
            Ok(())
        })
    }

    /// Lets the key at position 1 have the result.
    fn store(self) -> Native {
        Native::new(move |stage, arguments, _, out| {
            let (count, packed) = self.elements(stage)?;
            replace(stage, arguments.at(1), self.kind, &packed)?;
            encode::integer(out, count as i64);
            Ok(())
        })
    }
}

/// Keeps the members that none of `others` has. Small ones in a row are taken together: to go
/// through all members for each of hundreds would take seconds.
fn subtract(
    stage: &mut Stage<'_>,
    members: &mut Members<'_>,
    others: &[Source<'_>],
) -> Result<(), &'static str> {
    let (mut read, mut length) = (Vec::new(), 0);
    for &other in others {
        if length + other.length >= members.len() {
            remove_all(members, &std::mem::take(&mut read));
            length = 0;
        }
        let is_small = other.length < members.len();
        if is_small && let Ok(all) = other.read(stage) {
            read.push((other, all));
            length += other.length;
            continue;
        }
        remove_all(members, &std::mem::take(&mut read));
        length = 0;
        // To read in vain counts as well, and is not tried twice.
        let scores = if is_small { Source::asked_scores } else { Source::scores };
        let mut scores = scores(other, stage, members)?.into_iter();
        members.retain(|_| scores.next().flatten().is_none());
    }
    remove_all(members, &read);
    Ok(())
}

/// Removes the members of sets that were read.
fn remove_all(members: &mut Members<'_>, read: &[(Source<'_>, Vec<u8>)]) {
    let mut names = AHashSet::with_capacity(read.iter().map(|(source, _)| source.length).sum());
    names.extend(read.iter().flat_map(|(source, all)| source.members(all)).map(|(name, _)| name));
    if !names.is_empty() {
        members.retain(|(name, _)| !names.contains(name));
    }
}

/// Lets a key have these elements and nothing else.
pub(crate) fn replace(
    stage: &mut Stage<'_>,
    key: &[u8],
    kind: Kind,
    packed: &[u8],
) -> Result<(), &'static str> {
    stage.remove(key);
    if !packed.is_empty() {
        let elements = Elements::of(packed);
        stage.change(key, &Call { elements, ..Call::new(kind, Action::Put) })?;
    }
    Ok(())
}

fn combine_sets(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, how: How) {
    let keys: Vec<&[u8]> = arguments.iter().skip(1).collect();
    let combination = Combination::new(how, Kind::Set, &keys);
    run_native(execution, &keys, combination.show(Form::Set));
}

fn store_sets(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, how: How) {
    let keys: Vec<&[u8]> = arguments.iter().skip(1).collect();
    run_native(execution, &keys, Combination::new(how, Kind::Set, &keys[1..]).store());
}

/// SUNION key \[key ...\]
pub(crate) fn union(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    combine_sets(execution, arguments, How::Union);
}

/// SINTER key \[key ...\]
pub(crate) fn intersection(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    combine_sets(execution, arguments, How::Intersection);
}

/// SDIFF key \[key ...\]
pub(crate) fn difference(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    combine_sets(execution, arguments, How::Difference);
}

/// SUNIONSTORE destination key \[key ...\]
pub(crate) fn store_union(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    store_sets(execution, arguments, How::Union);
}

/// SINTERSTORE destination key \[key ...\]
pub(crate) fn store_intersection(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    store_sets(execution, arguments, How::Intersection);
}

/// SDIFFSTORE destination key \[key ...\]
pub(crate) fn store_difference(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    store_sets(execution, arguments, How::Difference);
}

/// The keys whose number is at `place`, and the arguments behind them; `None` after an error was
/// answered.
fn counted<'a>(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'a>,
    place: usize,
) -> Option<(Vec<&'a [u8]>, Arguments<'a>)> {
    let Some(count) = parse_integer(arguments.at(place)) else {
        execution.error(errors::NOT_AN_INTEGER);
        return None;
    };
    let count = usize::try_from(count).unwrap_or(0);
    if count == 0 {
        execution.error("ERR at least 1 input key is needed");
        return None;
    }
    if count > arguments.len() - place - 1 {
        execution.error(errors::SYNTAX);
        return None;
    }
    let keys = arguments.iter().skip(place + 1).take(count).collect();
    Some((keys, arguments.from(place + 1 + count)))
}

/// What a command on sorted sets asks for whose number of keys is at `place`, and whether with
/// scores; `None` after an error was answered.
fn scored(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    place: usize,
    how: How,
) -> Option<(Combination, bool)> {
    let (keys, mut options) = counted(execution, arguments, place)?;
    let mut combination = Combination::new(how, Kind::SortedSet, &keys);
    let mut with_scores = false;
    while let Some(option) = options.get(0) {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        let taken = if is(b"WEIGHTS") && how != How::Difference && options.len() > keys.len() {
            let weights = options.iter().skip(1).take(keys.len()).map(parse_float);
            let Some(weights) = weights.collect() else {
                execution.error("ERR weight value is not a float");
                return None;
            };
            combination.weights = weights;
            1 + keys.len()
        } else if is(b"AGGREGATE") && how != How::Difference && options.len() > 1 {
            combination.aggregate = match options.at(1) {
                name if name.eq_ignore_ascii_case(b"SUM") => Aggregate::Sum,
                name if name.eq_ignore_ascii_case(b"MIN") => Aggregate::Lowest,
                name if name.eq_ignore_ascii_case(b"MAX") => Aggregate::Highest,
                _ => {
                    execution.error(errors::SYNTAX);
                    return None;
                }
            };
            2
        } else if is(b"WITHSCORES") && place == 1 {
            with_scores = true;
            1
        } else {
            execution.error(errors::SYNTAX);
            return None;
        };
        options = options.from(taken);
    }
    Some((combination, with_scores))
}

fn show_scored(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, how: How) {
    let Some((combination, with_scores)) = scored(execution, arguments, 1, how) else { return };
    let keys: Vec<Vec<u8>> = combination.keys.clone();
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let form = if with_scores { Form::Scored } else { Form::Members };
    run_native(execution, &keys, combination.show(form));
}

fn store_scored(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, how: How) {
    let Some((combination, _)) = scored(execution, arguments, 2, how) else { return };
    let keys: Vec<Vec<u8>> = combination.keys.clone();
    let keys = std::iter::once(arguments.at(1)).chain(keys.iter().map(Vec::as_slice));
    run_native(execution, &keys.collect::<Vec<_>>(), combination.store());
}

/// ZUNION numkeys key \[key ...\] \[WEIGHTS weight ...\] \[AGGREGATE SUM | MIN | MAX\]
/// \[WITHSCORES\]
pub(crate) fn scored_union(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    show_scored(execution, arguments, How::Union);
}

/// ZINTER, with the options of ZUNION.
pub(crate) fn scored_intersection(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    show_scored(execution, arguments, How::Intersection);
}

/// ZDIFF numkeys key \[key ...\] \[WITHSCORES\]
pub(crate) fn scored_difference(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    show_scored(execution, arguments, How::Difference);
}

/// ZUNIONSTORE destination numkeys key \[key ...\] \[WEIGHTS weight ...\]
/// \[AGGREGATE SUM | MIN | MAX\]
pub(crate) fn store_scored_union(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    store_scored(execution, arguments, How::Union);
}

/// ZINTERSTORE, with the options of ZUNIONSTORE.
pub(crate) fn store_scored_intersection(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
) {
    store_scored(execution, arguments, How::Intersection);
}

/// ZDIFFSTORE destination numkeys key \[key ...\]
pub(crate) fn store_scored_difference(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    store_scored(execution, arguments, How::Difference);
}

fn count(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, kind: Kind) {
    let Some((keys, options)) = counted(execution, arguments, 1) else { return };
    let limit = match (options.len(), options.get(0)) {
        (0, _) => Some(0),
        (2, Some(option)) if option.eq_ignore_ascii_case(b"LIMIT") => {
            let limit = parse_integer(options.at(1)).and_then(|limit| usize::try_from(limit).ok());
            if limit.is_none() {
                return execution.error("ERR LIMIT can't be negative");
            }
            limit
        }
        _ => None,
    };
    let Some(limit) = limit else { return execution.error(errors::SYNTAX) };
    let combination = Combination::new(How::Intersection, kind, &keys);
    let run = move |stage: &mut Stage<'_>, _: Arguments<'_>, _: Version, out: &mut Vec<u8>| {
        let count = match limit > 0 && combination.has_at_least(stage, limit)? {
            true => limit,
            false => combination.with_members(stage, |members| members.len())?,
        };
        encode::integer(out, if limit == 0 { count } else { count.min(limit) } as i64);
        Ok(())
    };
    run_native(execution, &keys, Native::new(run));
}

/// SINTERCARD numkeys key \[key ...\] \[LIMIT limit\]
pub(crate) fn count_common(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    count(execution, arguments, Kind::Set);
}

/// ZINTERCARD numkeys key \[key ...\] \[LIMIT limit\]
pub(crate) fn count_common_scored(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    count(execution, arguments, Kind::SortedSet);
}
