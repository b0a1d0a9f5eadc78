//! Parts of strings: what changes them, and what is asked of them.

use super::Random;
use super::stages::{ROOM, bench};
use crate::command::{End, Expiry, Operation, SetCondition};
use crate::ids::Version;
use crate::reply::Status;
use crate::store::SnapshotProgress;
use crate::strings::fields::{Field, Overflow, Step, Steps};
use crate::strings::sketch::Rows;
use crate::strings::{Alteration, PartQuestion, Sought};

fn set(value: &[u8]) -> Operation<'_> {
    let (condition, expiry) = (SetCondition::Always, Expiry::Never);
    Operation::Set { value, flags: 7, condition, expiry, return_old: false }
}

#[test]
fn a_value_that_has_to_move_in_order_to_grow_counts_for_its_length() {
    let (value, more) = ([1; 20_000], &[2; 1_000][..]);
    let extend = |end| Operation::Extend { end, value: more, create: false, version: Version(0) };
    let behind = Operation::Overwrite { offset: value.len() as u32, value: more };
    for growth in [extend(End::Back), extend(End::Front), behind] {
        let mut bench = bench(ROOM);
        for key in ["before", "key", "behind"] {
            bench.apply(key, set(&value));
        }
        let before = bench.store.handled_bytes();
        assert_eq!(bench.apply("key", growth).status, Status::Ok);
        assert!(bench.store.handled_bytes() - before >= value.len() as u64, "{growth:?}");
    }
}

#[test]
fn a_part_of_a_value_of_any_length_changes_as_if_the_whole_had_been_written() {
    let mut random = Random(5);
    for round in 0..40 {
        let mut bench = bench(ROOM);
        let mut value = vec![b'v'; random.pick(&[10, 1_900, 5_000, 40_000, 200_000])];
        bench.apply("key", set(&value));
        let (before, mut taken) = (bench.snapshot(), Vec::new());
        assert!(bench.store.begin_snapshot());
        for step in 0..30_u64 {
            let behind = value.len() as u64 + 9_000;
            let patch = vec![step as u8; random.below(6_000) as usize + 1];
            let offset = random.below(behind);
            let end = offset as usize + patch.len();
            let (mut steps, mut alteration) = (Vec::new(), Vec::new());
            let operation = match random.below(5) {
                2 => {
                    for place in [offset, random.below(behind), random.below(behind)] {
                        value.resize(value.len().max(place as usize + 2), 0);
                        value[place as usize..][..2].copy_from_slice(&[1, 2]);
                        let field = Field::new(false, 16, place as u32 * 8).expect("a field");
                        Step::Set(field, 0x102, Overflow::Fail).encode(&mut steps);
                    }
                    Alteration::Fields(Steps::of(&steps).expect("steps")).encode(&mut alteration);
                    Operation::Alter { alteration: &alteration }
                }
                0 => {
                    value.extend_from_slice(&patch);
                    let version = Version(0);
                    Operation::Extend { end: End::Back, value: &patch, create: true, version }
                }
                1 => {
                    value.resize(value.len().max(offset as usize + 1), 0);
                    value[offset as usize] |= 1;
                    Operation::SetBit { offset: offset as u32 * 8 + 7, bit: true }
                }
                _ => {
                    value.resize(value.len().max(end), 0);
                    value[offset as usize..end].copy_from_slice(&patch);
                    Operation::Overwrite { offset: offset as u32, value: &patch }
                }
            };
            assert_eq!(bench.apply("key", operation).status, Status::Ok);
            let seen = bench.get("key");
            assert!(seen.value.as_ref() == Some(&value) && seen.flags == 7, "{round} {step}");
        }
        while bench.store.snapshot_chunk(&mut taken, 50_000) == SnapshotProgress::More {}
        assert!(taken == before, "a snapshot has what was there when it began");
    }
}

#[test]
fn a_question_about_a_string_is_answered_without_the_rest_of_it() {
    let mut bench = bench(ROOM);
    bench.apply("key", set(&[&[0; 5_000][..], b"end"].concat()));
    let mut ask = |key, sought, range, is_in_bits| {
        let question = PartQuestion { sought, range, is_in_bits }.encode();
        let seen = bench.read(key, Operation::Examine { question: &question, peek: true });
        assert_eq!(seen.status, Status::Ok);
        (seen.number as i64, seen.value)
    };
    assert_eq!(ask("key", Sought::Bytes, [-3, -2], false), (0, Some(b"en".to_vec())));
    assert_eq!(ask("key", Sought::Count, [0, -1], false), (12, None));
    assert_eq!(ask("key", Sought::FirstSet, [0, -1], false), (40_001, None));
    assert_eq!(ask("none", Sought::Bytes, [0, -1], false), (0, Some(vec![])));
    assert_eq!(ask("none", Sought::FirstSet, [0, -1], true), (-1, None));
}

#[test]
fn an_element_that_a_sketch_has_seen_changes_nothing_and_is_a_use_of_it() {
    let (mut room, mut alteration) = (Vec::new(), Vec::new());
    let rows = Rows::of_elements([&b"element"[..]].into_iter(), &mut room);
    Alteration::Sketch(rows).encode(&mut alteration);
    let add = Operation::Alter { alteration: &alteration };
    let mut bench = bench(ROOM);
    let first = bench.apply("sketch", add);
    bench.apply("other", set(b"value"));
    assert_eq!(bench.apply("other", add).status, Status::NotANumber);
    let before: Vec<String> = bench.order().into_iter().rev().map(String::from).collect();
    let again = bench.apply("sketch", add);
    assert_eq!((first.number, again.number, again.version), (1, 0, first.version));
    assert_eq!(bench.order(), before);
}
