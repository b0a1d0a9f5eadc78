//! What collections come to, against models made of ordinary maps and vectors.

use std::collections::{BTreeMap, VecDeque};

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// A value and what is done to it.
#[derive(Default)]
struct Bench {
    value: Option<Vec<u8>>,
}

impl Bench {
    fn change(&mut self, call: Call<'_>, elements: &[&[u8]]) -> Result<(i64, Vec<u8>), Status> {
        let bytes = encoded(call, elements);
        let call = Call::decode(&bytes).expect("a call");
        let (mut new, mut answer) = (vec![7; 5], Vec::new());
        let changed = change(&call, self.value.as_deref(), &mut new, &mut answer)?;
        match changed.becomes {
            Becomes::Same => {}
            Becomes::New => self.value = Some(new),
            Becomes::Gone => self.value = None,
        }
        Ok((changed.number, answer))
    }

    fn ask(&self, call: Call<'_>, elements: &[&[u8]]) -> Result<(i64, Vec<u8>), Status> {
        let bytes = encoded(call, elements);
        let value = self.value.as_deref().unwrap_or_default();
        let mut answer = Vec::new();
        let (number, found) = ask(&Call::decode(&bytes).expect("a call"), value, &mut answer)?;
        Ok((
            number,
            match found {
                Found::There(range) => value[range].to_vec(),
                Found::Here => answer,
            },
        ))
    }

    fn all(&self, kind: Kind) -> Vec<Vec<u8>> {
        list_of(&self.ask(Call::new(kind, Action::All), &[]).expect("an answer").1)
    }
}

fn encoded(call: Call<'_>, elements: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    call.encode(&mut bytes);
    elements.iter().for_each(|element| push_element(&mut bytes, element));
    bytes
}

fn list_of(bytes: &[u8]) -> Vec<Vec<u8>> {
    Elements::of(bytes).map(|element| element.expect("present").to_vec()).collect()
}

fn score(score: f64, name: &str) -> Vec<u8> {
    [&score.to_le_bytes(), name.as_bytes()].concat()
}

/// Few names, so that they meet, some of them long or with the same end, and at times many at once.
fn names() -> impl Strategy<Value = Vec<String>> {
    let name = prop_oneof![7 => "[a-f]", 2 => "[a-c]:name", 1 => "[a-b]{126,130}"];
    prop_oneof![9 => vec(name.clone(), 1..4), 1 => vec(name, 10..40)]
}

fn slices(names: &[String]) -> Vec<&[u8]> {
    names.iter().map(String::as_bytes).collect()
}

proptest! {
    #[test]
    fn a_hash_is_a_map(steps in vec((names(), names(), 0..4_u8, any::<i64>()), 1..40)) {
        check_hash(steps);
    }

    #[test]
    fn a_list_is_a_deque(steps in vec((names(), 0..9_u8, -4..4_i64, -4..4_i64), 1..60)) {
        check_list(steps);
    }

    #[test]
    fn a_sorted_set_is_in_the_order_of_scores_and_names(
        steps in vec((vec((-3..3_i8, "[a-h]"), 1..12), 0..64_u8, -3..3_i8, -3..3_i8), 1..40),
    ) {
        check_sorted_set(steps);
    }

    #[test]
    fn no_bytes_make_a_call_panic(
        value in vec(any::<u8>(), 0..60),
        call in vec(any::<u8>(), 0..12),
        elements in names(),
    ) {
        check_any_bytes(&value, &call, &elements);
    }
}

fn check_hash(steps: Vec<(Vec<String>, Vec<String>, u8, i64)>) {
    let mut bench = Bench::default();
    let mut model: BTreeMap<String, String> = BTreeMap::new();
    for (fields, values, what, number) in steps {
        let pairs: Vec<_> = fields.iter().cloned().zip(values).collect();
        let flat: Vec<_> = pairs.iter().flat_map(|(f, v)| [f.as_bytes(), v.as_bytes()]).collect();
        let before = model.len();
        match what {
            0 | 1 => {
                let options = if what == 0 { 0 } else { Action::ONLY_NEW };
                let call = Call { options, ..Call::new(Kind::Hash, Action::Put) };
                let added = bench.change(call, &flat).expect("put").0;
                for (field, value) in pairs {
                    match what {
                        0 => drop(model.insert(field, value)),
                        _ => drop(model.entry(field).or_insert(value)),
                    }
                }
                assert_eq!(added as usize, model.len() - before);
            }
            2 => {
                let call = Call::new(Kind::Hash, Action::Remove);
                let removed = bench.change(call, &slices(&fields)).expect("removed").0;
                fields.iter().for_each(|field| drop(model.remove(field)));
                assert_eq!(removed as usize, before - model.len());
            }
            _ => {
                let call =
                    Call { numbers: [number, 0], ..Call::new(Kind::Hash, Action::Increment) };
                let field = &fields[0];
                let current = model.get(field).map_or(Some(0), |text| text.parse().ok());
                let sum = current.map(|current: i64| current.checked_add(number));
                let expected = match sum {
                    None => Err(Status::NotANumber),
                    Some(None) => Err(Status::Overflow),
                    Some(Some(sum)) => {
                        model.insert(field.clone(), sum.to_string());
                        Ok(sum)
                    }
                };
                let sum = bench.change(call, &[field.as_bytes()]).map(|(sum, _)| sum);
                assert_eq!(sum, expected);
            }
        }
        let mut held: Vec<_> = bench.all(Kind::Hash).chunks(2).map(<[_]>::to_vec).collect();
        held.sort();
        let expected: Vec<_> = model
            .iter()
            .map(|(f, v)| vec![f.clone().into_bytes(), v.clone().into_bytes()])
            .collect();
        assert_eq!(held, expected);
        assert_eq!(bench.value.is_none(), model.is_empty());
        let (count, found) =
            bench.ask(Call::new(Kind::Hash, Action::Find), &slices(&fields)).expect("found");
        assert_eq!(count as usize, model.len());
        let found: Vec<_> = Elements::of(&found).collect();
        let expected: Vec<_> =
            fields.iter().map(|field| model.get(field).map(|v| v.as_bytes())).collect();
        assert_eq!(found, expected);
    }
}

fn check_list(steps: Vec<(Vec<String>, u8, i64, i64)>) {
    let mut bench = Bench::default();
    let mut model: VecDeque<String> = VecDeque::new();
    for (elements, what, first, last) in steps {
        let call = |action, options| Call {
            options,
            numbers: [first, last],
            ..Call::new(Kind::List, action)
        };
        let given = slices(&elements);
        let length = model.len() as i64;
        let from_start = |place: i64| if place < 0 { place + length } else { place };
        let range = from_start(first).max(0)..(from_start(last) + 1).min(length);
        let range = if range.is_empty() { 0..0 } else { range.start as usize..range.end as usize };
        match what {
            0 => {
                elements.iter().for_each(|element| model.push_back(element.clone()));
                assert_eq!(
                    bench.change(call(Action::Push, 0), &given).expect("pushed").0 as usize,
                    model.len()
                );
            }
            1 => {
                elements.iter().for_each(|element| model.push_front(element.clone()));
                bench.change(call(Action::Push, Action::FRONT), &given).expect("pushed");
            }
            2 | 3 => {
                let popped = bench.change(call(Action::Pop, what - 2), &[]);
                if model.is_empty() {
                    assert_eq!(popped, Err(Status::NotFound));
                    continue;
                }
                let count = first.clamp(0, length);
                let take = |_| if what == 2 { model.pop_back() } else { model.pop_front() };
                let expected: Vec<_> =
                    (0..count).filter_map(take).map(String::into_bytes).collect();
                assert_eq!(list_of(&popped.expect("popped").1), expected);
            }
            4 => {
                let at = from_start(first);
                let replaced = bench.change(call(Action::Replace, 0), &given[..1]);
                let is_empty = model.is_empty();
                let expected = match model.get_mut(usize::try_from(at).unwrap_or(usize::MAX)) {
                    Some(place) => {
                        *place = elements[0].clone();
                        Ok(())
                    }
                    None if is_empty => Err(Status::NotFound),
                    None => Err(Status::Invalid),
                };
                assert_eq!(replaced.map(drop), expected);
            }
            5 => {
                let pivot = model.iter().position(|element| *element == elements[0]);
                let number = bench
                    .change(call(Action::Insert, what % 2), &[given[0], b"new"])
                    .expect("inserted")
                    .0;
                match pivot {
                    Some(place) => model.insert(place, "new".to_owned()),
                    None => assert_eq!(number, if model.is_empty() { 0 } else { -1 }),
                }
            }
            6 => {
                let removed =
                    bench.change(call(Action::Remove, 0), &given[..1]).expect("removed").0;
                let equal: Vec<_> =
                    (0..model.len()).filter(|at| model[*at] == elements[0]).collect();
                let count = if first == 0 {
                    equal.len()
                } else {
                    equal.len().min(first.unsigned_abs() as usize)
                };
                let gone = if first < 0 { &equal[equal.len() - count..] } else { &equal[..count] };
                gone.iter().rev().for_each(|at| drop(model.remove(*at)));
                assert_eq!(removed as usize, count);
            }
            7 => {
                bench.change(call(Action::Trim, 0), &[]).expect("trimmed");
                model = model.range(range).cloned().collect();
            }
            _ => {
                let found = bench.ask(call(Action::Range, 0), &[]).expect("found").1;
                let expected: Vec<_> = model.range(range).map(|e| e.clone().into_bytes()).collect();
                assert_eq!(list_of(&found), expected);
            }
        }
        let expected: Vec<_> = model.iter().map(|element| element.clone().into_bytes()).collect();
        assert_eq!(bench.all(Kind::List), expected);
        assert_eq!(bench.value.is_none(), model.is_empty());
    }
}

/// Members with their scores, options, and two scores between which to look.
type SortedSetStep = (Vec<(i8, String)>, u8, i8, i8);

fn check_sorted_set(steps: Vec<SortedSetStep>) {
    let mut bench = Bench::default();
    let mut model: BTreeMap<String, f64> = BTreeMap::new();
    for (members, options, low, high) in steps {
        let given: Vec<_> = members.iter().map(|(s, name)| score(f64::from(*s), name)).collect();
        let given: Vec<_> = given.iter().map(Vec::as_slice).collect();
        let options = options & !Action::ADD_SCORE;
        let call = Call { options, ..Call::new(Kind::SortedSet, Action::Put) };
        let before = model.clone();
        for (score, name) in &members {
            let score = f64::from(*score);
            match model.get_mut(name) {
                None if options & Action::ONLY_EXISTING != 0 => {}
                None => drop(model.insert(name.clone(), score)),
                Some(current) => {
                    let is_forbidden = options & Action::ONLY_NEW != 0
                        || (options & Action::ONLY_HIGHER != 0 && score <= *current)
                        || (options & Action::ONLY_LOWER != 0 && score >= *current);
                    *current = if is_forbidden { *current } else { score };
                }
            }
        }
        let number = bench.change(call, &given).expect("put").0 as usize;
        if options & Action::COUNT_CHANGED == 0 {
            assert_eq!(number, model.len() - before.len());
        }
        let mut sorted: Vec<_> = model.iter().map(|(name, score)| (*score, name.clone())).collect();
        sorted.sort_by(|one, other| one.partial_cmp(other).expect("numbers"));
        let held: Vec<_> = sorted.iter().map(|(s, name)| score(*s, name)).collect();
        assert_eq!(&bench.all(Kind::SortedSet), &held);
        let bound =
            |at: i8, is_excluded| Bound::Score { score: f64::from(at), is_excluded }.to_element();
        let (lower, upper) = (bound(low, options & 1 != 0), bound(high, false));
        let within = |(s, _): &&(f64, String)| {
            let s = *s;
            (if options & 1 != 0 { s > f64::from(low) } else { s >= f64::from(low) })
                && s <= f64::from(high)
        };
        let mut expected: Vec<_> =
            sorted.iter().filter(within).map(|(s, name)| score(*s, name)).collect();
        let range = Call { numbers: [0, -1], ..Call::new(Kind::SortedSet, Action::Range) };
        let found = bench.ask(range, &[&lower, &upper]).expect("found").1;
        assert_eq!(list_of(&found), expected.clone());
        expected.reverse();
        let reversed = Call { options: Action::REVERSE, numbers: [1, 2], ..range };
        let found = bench.ask(reversed, &[&lower, &upper]).expect("found").1;
        let expected: Vec<_> = expected.into_iter().skip(1).take(2).collect();
        assert_eq!(list_of(&found), expected);
        if low == high {
            let removed = Call::new(Kind::SortedSet, Action::RemoveRange);
            bench.change(removed, &[&lower, &upper]).expect("removed");
            model.retain(|_, s| !within(&&(*s, String::new())));
        }
    }
}

fn check_any_bytes(value: &[u8], call: &[u8], elements: &[String]) {
    for &action in Action::ALL {
        for kind in Kind::ALL {
            let mut bytes = call.to_vec();
            let elements = slices(elements);
            let mut sound = encoded(Call { numbers: [3, 1], ..Call::new(kind, action) }, &elements);
            for bytes in [&mut bytes, &mut sound] {
                let Some(call) = Call::decode(bytes) else { continue };
                let (mut new, mut answer) = (Vec::new(), Vec::new());
                let _ = change(&call, Some(value), &mut new, &mut answer);
                if let Ok((_, Found::There(range))) = ask(&call, value, &mut answer) {
                    assert!(value.get(range).is_some());
                }
            }
        }
    }
}

#[test]
fn what_is_left_to_chance_is_the_same_for_the_same_seed() {
    let mut bench = Bench::default();
    let members: Vec<_> = (0..50).map(|number| format!("member {number}")).collect();
    bench.change(Call::new(Kind::Set, Action::Put), &slices(&members)).expect("put");
    let pick = |count, seed| {
        let call = Call { numbers: [count, seed], ..Call::new(Kind::Set, Action::Pick) };
        list_of(&bench.ask(call, &[]).expect("picked").1)
    };
    assert_eq!(pick(10, 1), pick(10, 1));
    assert_ne!(pick(10, 1), pick(10, 2));
    let mut some = pick(10, 3);
    some.sort();
    some.dedup();
    assert_eq!((some.len(), pick(60, 1).len(), pick(-60, 1).len()), (10, 50, 60));
    let pop = Call { numbers: [20, 7], ..Call::new(Kind::Set, Action::Pop) };
    let popped = list_of(&bench.change(pop, &[]).expect("popped").1);
    assert_eq!((popped.len(), bench.all(Kind::Set).len()), (20, 30));
    assert!(popped.iter().all(|member| !bench.all(Kind::Set).contains(member)));
}

#[test]
fn calls_survive_their_encoding() {
    for &action in Action::ALL {
        for numbers in [[0, 1], [-1, 63], [i64::MIN, i64::MAX], [64, -65]] {
            let call = Call { options: 5, numbers, ..Call::new(Kind::List, action) };
            let bytes = encoded(call, &[b"a", &[7; 200]]);
            let decoded = Call::decode(&bytes).expect("a call");
            let options = if action.is_read() { 5 } else { 5 | Action::MAY_BE_LONG };
            let expected = (action, options, numbers);
            assert_eq!((decoded.action, decoded.options, decoded.numbers), expected);
            assert_eq!(decoded.elements.count(), 2);
            for length in 0..bytes.len() {
                let is_whole = Call::decode(&bytes[..length]).is_some();
                let boundaries = [bytes.len() - 204, bytes.len() - 202];
                assert_eq!(is_whole, boundaries.contains(&length), "{length}");
            }
        }
    }
}

#[test]
fn what_would_be_too_much_is_refused() {
    let mut bench = Bench::default();
    let long = [7; 100_000];
    bench.change(Call::new(Kind::Hash, Action::Put), &[b"field", &long]).expect("put");
    let asked = bench.ask(Call::new(Kind::Hash, Action::Find), &vec![&b"field"[..]; 50]);
    assert_eq!(asked, Err(Status::Overflow));
    let pick = Call { numbers: [-1_000_000, 1], ..Call::new(Kind::Hash, Action::Pick) };
    assert_eq!(bench.ask(pick, &[]), Err(Status::Overflow));
    let mut bench = Bench::default();
    let push = Call::new(Kind::List, Action::Push);
    let many = vec![&b""[..]; ELEMENTS_MAX as usize];
    assert_eq!(bench.change(push, &many).expect("pushed").0, i64::from(ELEMENTS_MAX));
    assert_eq!(bench.change(push, &[b""]), Err(Status::TooLarge));
    assert_eq!(bench.all(Kind::List).len(), many.len());
}

#[test]
fn sums_of_tenths_are_what_people_expect() {
    let mut bench = Bench::default();
    let mut add = |delta: f64| {
        let call = Call::new(Kind::Hash, Action::IncrementFloat);
        let sum = bench.change(call, &[b"price", &delta.to_le_bytes()]).expect("added").1;
        String::from_utf8(list_of(&sum).remove(0)).expect("a number")
    };
    assert_eq!([0.1, 0.2, 5e-7].map(&mut add), ["0.1", "0.3", "0.3000005"]);
}
