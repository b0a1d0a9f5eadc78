//! Collections in segments against packed ones: the same calls come to the same.

use super::*;
use crate::collections::{Bound, Found, ask, change};
use crate::store::{absorb, hash_bytes};

const SECRET: u64 = 0x1234;

/// The same collection in both forms.
struct Pair {
    kind: Kind,
    packed: Option<Vec<u8>>,
    segmented: Segmented,
    /// What another replica has, which took it over at some time.
    replica: Segmented,
    random: SplitMix,
}

type Answered = Result<(i64, Vec<Vec<u8>>), Status>;

fn state(collection: &Segmented) -> (u64, u64, [usize; 2]) {
    (collection.sum(), collection.accounted_bytes(), collection.segment_counts())
}

fn list_of(bytes: &[u8]) -> Vec<Vec<u8>> {
    Elements::of(bytes).map(|element| element.map_or(b"absent".to_vec(), <[u8]>::to_vec)).collect()
}

impl Pair {
    fn new(kind: Kind, seed: u64) -> Self {
        let segmented = Segmented::new(kind, SECRET);
        let replica = segmented.clone();
        Pair { kind, packed: None, segmented, replica, random: SplitMix(seed) }
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.random.next() % bound as u64) as usize
    }

    fn change_packed(&mut self, call: &Call<'_>) -> Answered {
        let (mut new, mut answer) = (Vec::new(), Vec::new());
        let changed = change(call, self.packed.as_deref(), &mut new, &mut answer)?;
        match changed.becomes {
            Becomes::Same => {}
            Becomes::New => self.packed = Some(new),
            Becomes::Gone => self.packed = None,
        }
        Ok((changed.number, list_of(&answer)))
    }

    fn change(&mut self, call: &Call<'_>) -> Answered {
        let mut answer = Vec::new();
        let (sum, was_there) = (self.segmented.sum(), self.packed.is_some());
        let bytes = self.segmented.accounted_bytes();
        let changed = self.segmented.change(call, &mut answer);
        const REMOVALS: [Action; 4] =
            [Action::Remove, Action::Pop, Action::Trim, Action::RemoveRange];
        let may_grow = !REMOVALS.contains(&call.action);
        assert!(may_grow || self.segmented.accounted_bytes() <= bytes, "{call:?} made it larger");
        assert_eq!(self.replica.change(call, &mut Vec::new()), changed);
        assert_eq!(state(&self.replica), state(&self.segmented), "{call:?}");
        if changed.is_err() {
            assert_eq!(self.segmented.sum(), sum, "a refused call has changed something");
        }
        let changed = changed.map(|changed| (changed, list_of(&answer)));
        if self.kind == Kind::Set && call.action == Action::Pop {
            // Others are left to chance.
            let (changed, popped) = changed.expect("members");
            let elements = Elements::of(&answer);
            let removal = Call { elements, ..Call::new(Kind::Set, Action::Remove) };
            let removed = self.change_packed(&removal).expect("removed");
            assert_eq!((removed.0, popped.len() as i64), (changed.number, changed.number));
            return Ok((changed.number, popped));
        }
        let expected = if was_there || call.action != Action::Pop {
            self.change_packed(call)
        } else {
            Ok((0, Vec::new()))
        };
        let answered = changed.map(|(changed, answer)| (changed.number, answer));
        assert_eq!(answered, expected, "{call:?}");
        answered
    }

    fn ask(&self, call: &Call<'_>) -> Answered {
        let value = self.packed.as_deref().unwrap_or_default();
        let mut answer = Vec::new();
        let expected = ask(call, value, &mut answer).map(|(number, found)| match found {
            Found::There(range) => (number, list_of(&value[range])),
            Found::Here => (number, list_of(&answer)),
        });
        let mut answer = Vec::new();
        let answered = self.segmented.ask(call, &mut answer);
        let answered = answered.map(|number| (number, list_of(&answer)));
        if call.action != Action::Pick && call.action != Action::Page {
            let sorted = |answered: Answered| {
                answered.map(|(number, mut elements)| {
                    if call.action == Action::All && !self.is_in_order() {
                        elements.sort();
                    }
                    (number, elements)
                })
            };
            assert_eq!(sorted(answered.clone()), sorted(expected), "{call:?}");
        }
        answered
    }

    fn is_in_order(&self) -> bool {
        matches!(self.kind, Kind::List | Kind::SortedSet)
    }

    fn check(&mut self) {
        self.segmented.check();
        self.ask(&Call::new(self.kind, Action::All)).expect("everything");
        // The same as one that another replica has taken over, segment by segment.
        let mut copy = Segmented::new(self.kind, SECRET);
        let [records, names] = self.segmented.segment_counts();
        assert_eq!(self.segmented.segments_from(0).count(), records + names);
        for number in 0..records + names {
            let (is_by_name, segment) =
                self.segmented.segments_from(number).next().expect("a segment");
            let segment = Segment::taken_over(segment.packed(), segment.key()).expect("records");
            copy.push_segment(segment, is_by_name);
        }
        copy.check();
        assert_eq!(state(&copy), state(&self.segmented));
        self.replica = copy;
        // The way through a packed one.
        let packed = self.segmented.to_packed(usize::MAX).expect("short enough");
        let again = Segmented::of_packed(self.kind, &packed, SECRET);
        again.check();
        assert_eq!(again.len(), self.segmented.len());
    }

    /// A name that others may have as well, and now and then a long one.
    fn name(&mut self) -> Vec<u8> {
        let number = self.below(600);
        let length = if number.is_multiple_of(50) { 150 } else { number % 7 };
        [number.to_string().as_bytes(), &vec![b'x'; length]].concat()
    }

    fn elements(&mut self, count: usize) -> Vec<u8> {
        let mut elements = Vec::new();
        for _ in 0..count {
            let name = self.name();
            match self.kind {
                Kind::SortedSet => push_scored(&mut elements, self.below(40) as f64 / 2.0, &name),
                _ => push_element(&mut elements, &name),
            }
            if self.kind == Kind::Hash {
                let value = self.below(1_000).to_string();
                push_element(&mut elements, value.as_bytes());
            }
        }
        elements
    }

    fn names(&mut self, count: usize) -> Vec<u8> {
        let mut names = Vec::new();
        (0..count).for_each(|_| push_element(&mut names, &self.name()));
        names
    }

    fn number(&mut self) -> i64 {
        self.below(700) as i64 - 350
    }

    fn many(&mut self) -> usize {
        if self.below(12) == 0 { 1 + self.below(80) } else { 1 + self.below(3) }
    }
}

fn is_chance(of: usize, pair: &mut Pair) -> bool {
    pair.below(of) == 0
}

fn step_of_names(pair: &mut Pair) {
    let (kind, count) = (pair.kind, pair.many());
    let call = |action| Call::new(kind, action);
    let (elements, names) = (pair.elements(count), pair.names(count));
    let (elements, names) = (Elements::of(&elements), Elements::of(&names));
    match pair.below(10) {
        0..5 => {
            let options = if is_chance(4, pair) { Action::ONLY_NEW } else { 0 };
            pair.change(&Call { options, elements, ..call(Action::Put) }).expect("put");
        }
        5 | 6 => drop(pair.change(&Call { elements: names, ..call(Action::Remove) })),
        7 if kind == Kind::Hash => {
            let name = pair.names(1);
            let elements = Elements::of(&name);
            let numbers = [pair.number(), 0];
            let _ = pair.change(&Call { numbers, elements, ..call(Action::Increment) });
        }
        7 => {
            let numbers = [pair.many() as i64, pair.number()];
            pair.change(&Call { numbers, ..call(Action::Pop) }).expect("popped");
        }
        8 => {
            let numbers = [pair.number(), pair.number()];
            let (_, picked) = pair.ask(&Call { numbers, ..call(Action::Pick) }).expect("picked");
            let length = pair.segmented.len();
            let wanted = numbers[0].unsigned_abs() as usize;
            let fields = if kind == Kind::Hash { 2 } else { 1 };
            let expected = match numbers[0] {
                ..0 if length > 0 => wanted,
                _ => wanted.min(length),
            };
            assert_eq!(picked.len(), expected * fields);
        }
        _ => drop(pair.ask(&Call { elements: names, ..call(Action::Find) })),
    }
}

fn step_of_lists(pair: &mut Pair) {
    let count = pair.many();
    let call = |action| Call::new(Kind::List, action);
    let elements = pair.elements(count);
    let elements = Elements::of(&elements);
    let one = pair.elements(2);
    let one = Elements::of(&one);
    let options = if is_chance(2, pair) { Action::FRONT } else { 0 };
    let numbers = [pair.number(), pair.number()];
    match pair.below(12) {
        0..5 => drop(pair.change(&Call { options, elements, ..call(Action::Push) })),
        5 | 6 => {
            let numbers = [count as i64, 0];
            drop(pair.change(&Call { options, numbers, ..call(Action::Pop) }));
        }
        7 if pair.packed.is_some() => {
            drop(pair.change(&Call { numbers, elements: one, ..call(Action::Replace) }));
        }
        8 if pair.packed.is_some() => {
            drop(pair.change(&Call { options, elements: one, ..call(Action::Insert) }));
        }
        9 => {
            let numbers = [numbers[0] % 4, 0];
            drop(pair.change(&Call { numbers, elements: one, ..call(Action::Remove) }));
        }
        10 if is_chance(20, pair) => drop(pair.change(&Call { numbers, ..call(Action::Trim) })),
        10 => {
            let mut elements = Vec::new();
            push_element(&mut elements, &pair.name());
            push_element(&mut elements, &(pair.below(500) as u64).to_le_bytes());
            let numbers = [numbers[0] % 3, numbers[1] % 3];
            let elements = Elements::of(&elements);
            drop(pair.ask(&Call { numbers, elements, ..call(Action::Search) }));
        }
        _ => drop(pair.ask(&Call { numbers, ..call(Action::Range) })),
    }
}

fn step_of_scores(pair: &mut Pair) {
    let count = pair.many();
    let call = |action| Call::new(Kind::SortedSet, action);
    let (elements, names) = (pair.elements(count), pair.names(count));
    let (elements, names) = (Elements::of(&elements), Elements::of(&names));
    let one = pair.elements(1);
    let one = Elements::of(&one);
    let reverse = if is_chance(2, pair) { Action::REVERSE } else { 0 };
    let numbers = [pair.number(), pair.number()];
    let mut ends = Vec::new();
    for _ in 0..2 {
        let (score, is_excluded) = (pair.below(40) as f64 / 2.0, is_chance(2, pair));
        push_element(&mut ends, &Bound::Score { score, is_excluded }.to_element());
    }
    let ends = Elements::of(if is_chance(2, pair) { &ends } else { &[] });
    match pair.below(13) {
        0 if is_chance(20, pair) => cut_by_name(pair),
        0..5 => {
            let options = pair.below(32) as u8;
            drop(pair.change(&Call { options, elements, ..call(Action::Put) }));
        }
        5 | 6 => {
            let options = pair.below(64) as u8 | Action::ADD_SCORE;
            drop(pair.change(&Call { options, elements: one, ..call(Action::Put) }));
        }
        7 => drop(pair.change(&Call { elements: names, ..call(Action::Remove) })),
        8 if is_chance(10, pair) => {
            let elements = ends;
            drop(pair.change(&Call { numbers, elements, ..call(Action::RemoveRange) }));
        }
        8 => {
            let numbers = [count as i64, 0];
            drop(pair.change(&Call { options: reverse, numbers, ..call(Action::Pop) }));
        }
        9 => drop(pair.ask(&Call { elements: names, ..call(Action::Find) })),
        10 => {
            let (options, name) = (reverse, pair.names(1));
            let elements = Elements::of(&name);
            drop(pair.ask(&Call { options, elements, ..call(Action::Rank) }));
        }
        11 => drop(pair.ask(&Call { numbers, elements: ends, ..call(Action::Count) })),
        _ => {
            let (options, elements) = (reverse, ends);
            let call = Call { options, numbers, elements, ..call(Action::Range) };
            drop(pair.ask(&call));
        }
    }
}

/// Names have no order among several scores. What a range of them is then, replicas have to agree
/// on, and nobody else.
fn cut_by_name(pair: &mut Pair) {
    let mut ends = Vec::new();
    for _ in 0..2 {
        let name = pair.name();
        push_element(&mut ends, &Bound::Name { name: &name, is_excluded: false }.to_element());
    }
    let elements = Elements::of(&ends);
    let call = Call { elements, ..Call::new(Kind::SortedSet, Action::RemoveRange) };
    let changed = pair.segmented.change(&call, &mut Vec::new());
    assert_eq!(pair.replica.change(&call, &mut Vec::new()), changed);
    assert_eq!(state(&pair.replica), state(&pair.segmented), "{call:?}");
    let packed = pair.segmented.to_packed(usize::MAX);
    pair.packed = packed.filter(|_| pair.segmented.len() > 0);
}

fn run(kind: Kind, step: fn(&mut Pair)) {
    let mut longest = 0;
    for seed in 0..60 {
        let mut pair = Pair::new(kind, seed);
        for number in 0..1_500 {
            step(&mut pair);
            longest = longest.max(pair.segmented.segment_counts()[0]);
            if number % 50 == 0 {
                pair.check();
            }
        }
        pair.check();
    }
    assert!(longest > 30, "{longest} segments at most");
}

#[test]
fn hashes_in_segments_come_to_the_same_as_packed_ones() {
    run(Kind::Hash, step_of_names);
}

#[test]
fn sets_in_segments_come_to_the_same_as_packed_ones() {
    run(Kind::Set, step_of_names);
}

#[test]
fn lists_in_segments_come_to_the_same_as_packed_ones() {
    run(Kind::List, step_of_lists);
}

#[test]
fn sorted_sets_in_segments_come_to_the_same_as_packed_ones() {
    run(Kind::SortedSet, step_of_scores);
}

#[test]
fn many_members_at_once_make_the_segments_that_a_packed_sorted_set_would() {
    let mut pair = Pair::new(Kind::SortedSet, 1);
    let mut elements = Vec::new();
    for _ in 0..5_000 {
        let (score, name) = (pair.below(300) as f64, pair.below(4_000).to_string());
        push_scored(&mut elements, score, name.as_bytes());
    }
    let call = Call { elements: Elements::of(&elements), ..Call::new(pair.kind, Action::Put) };
    pair.change(&call).expect("they are taken");
    pair.check();
    let cut = Segmented::of_packed(pair.kind, &pair.packed.expect("members"), SECRET);
    assert_eq!(state(&pair.segmented), state(&cut));
}

/// Logs are applied anew by later versions, and those compare digests with this one.
#[test]
fn calls_lead_to_the_same_bytes_and_segments_in_every_version() {
    let sum = |kind, step: fn(&mut Pair)| {
        let mut pair = Pair::new(kind, 1);
        (0..5_000).fold(0, |sum, _| {
            step(&mut pair);
            let packed = hash_bytes(pair.packed.as_deref().unwrap_or_default());
            absorb(sum, [packed, pair.segmented.sum(), pair.segmented.accounted_bytes()])
        })
    };
    let sums = [
        sum(Kind::Hash, step_of_names),
        sum(Kind::Set, step_of_names),
        sum(Kind::List, step_of_lists),
        sum(Kind::SortedSet, step_of_scores),
    ];
    let expected = [
        0xf53c_0702_e580_cd1e,
        0x9ff9_c5f5_a39b_1ce4,
        0xfb9a_0fbf_0c17_c3f6,
        0xc2e5_89e5_0470_5294,
    ];
    assert_eq!(sums, expected, "{sums:#x?}");
}

#[test]
fn pages_have_every_member_that_stays_exactly_once_whatever_comes_and_goes() {
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        let mut pair = Pair::new(kind, 7);
        let mut staying = Vec::new();
        for number in 0..300 {
            let name = format!("stays{number}");
            match kind {
                Kind::SortedSet => push_scored(&mut staying, 1.0, name.as_bytes()),
                _ => push_element(&mut staying, name.as_bytes()),
            }
            if kind == Kind::Hash {
                push_element(&mut staying, b"value");
            }
        }
        let elements = Elements::of(&staying);
        pair.change(&Call { elements, ..Call::new(kind, Action::Put) }).expect("added");
        let (mut cursor, mut pages, mut seen) = (0, 0, Vec::new());
        loop {
            let call = Call { numbers: [cursor, 10], ..Call::new(kind, Action::Page) };
            let (next, page) = pair.ask(&call).expect("a page");
            seen.extend(page);
            (cursor, pages) = (next, pages + 1);
            if cursor == 0 {
                break;
            }
            assert!(cursor < 1 << 48, "exact in floating point");
            let step = if kind == Kind::SortedSet { step_of_scores } else { step_of_names };
            for _ in 0..20 {
                // What chance removes would have to be followed.
                let (before, packed) = (pair.segmented.clone(), pair.packed.clone());
                step(&mut pair);
                let all = list_of(&pair.packed.clone().unwrap_or_default()[4..]);
                if all.iter().filter(|name| name.windows(5).any(|part| part == b"stays")).count()
                    < 300
                {
                    (pair.segmented, pair.packed) = (before, packed);
                    pair.replica = pair.segmented.clone();
                }
            }
        }
        let mut names: Vec<_> =
            seen.into_iter().filter(|name| name.windows(5).any(|part| part == b"stays")).collect();
        assert_eq!(names.len(), 300);
        names.sort();
        names.dedup();
        assert_eq!((names.len(), pages > 10), (300, true));
    }
}

#[test]
fn what_is_added_at_the_end_leaves_full_segments_behind() {
    let mut list = Segmented::new(Kind::List, SECRET);
    let mut scores = Segmented::new(Kind::SortedSet, SECRET);
    for number in 0..2_000 {
        let (mut element, mut member) = (Vec::new(), Vec::new());
        push_element(&mut element, b"element");
        push_scored(&mut member, f64::from(number), b"member");
        member.extend_from_slice(&[]);
        let elements = Elements::of(&element);
        let push = Call { elements, ..Call::new(Kind::List, Action::Push) };
        list.change(&push, &mut Vec::new()).expect("pushed");
        let name = format!("{number:07}");
        member.clear();
        push_scored(&mut member, f64::from(number), name.as_bytes());
        let elements = Elements::of(&member);
        let put = Call { elements, ..Call::new(Kind::SortedSet, Action::Put) };
        scores.change(&put, &mut Vec::new()).expect("put");
    }
    for (collection, bytes) in [(list, 8), (scores, 16)] {
        collection.check();
        let full = 2_000 * bytes / (SEGMENT_BYTES_MAX - 4);
        let segments = collection.segment_counts()[0];
        assert!(segments <= full * 5 / 4, "{segments} segments for {full} full ones");
    }
}

#[test]
fn elements_are_found_and_removed_among_others_of_any_length() {
    for seed in 0..30 {
        let mut pair = Pair::new(Kind::List, seed);
        let mut short = Vec::new();
        (0..3_000).for_each(|number: u32| push_element(&mut short, &[b'0' + (number % 7) as u8]));
        let elements = Elements::of(&short);
        pair.change(&Call { elements, ..Call::new(Kind::List, Action::Push) }).expect("pushed");
        for _ in 0..60 {
            let mut long = Vec::new();
            push_element(&mut long, &vec![b'x'; SEGMENT_BYTES_MAX + pair.below(SEGMENT_BYTES_MAX)]);
            let (numbers, elements) = ([pair.below(3_000) as i64, 0], Elements::of(&long));
            let replacement = Call { numbers, elements, ..Call::new(Kind::List, Action::Replace) };
            pair.change(&replacement).expect("replaced");
        }
        for count in [0, 300, -300] {
            let mut element = Vec::new();
            push_element(&mut element, &[b'0' + pair.below(7) as u8]);
            let (numbers, elements) = ([count, 0], Elements::of(&element));
            let removal = Call { numbers, elements, ..Call::new(Kind::List, Action::Remove) };
            pair.change(&removal).expect("removed");
            pair.check();
        }
    }
}
