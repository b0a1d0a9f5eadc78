//! What does not show in the records of a sequence: its groups, and which bytes it leaves alone.

use super::*;
use crate::collections::packed::push_scored;
use crate::random::SplitMix;

#[test]
fn what_is_added_at_the_front_leaves_no_small_groups_behind() {
    let mut list = Sequence::new(Kind::List, Arrangement::ByPlace);
    let mut element = Vec::new();
    push_element(&mut element, &[0; SEGMENT_BYTES_MAX]);
    (0..1_000).for_each(|_| list.push(&element, 1, true));
    list.check();
    let (_last, others) = list.groups.split_last().expect("groups");
    assert!(others.iter().all(|group| group.segments.len() >= GROUP_SEGMENTS_MAX / 2));
}

#[test]
fn the_ends_of_a_long_list_are_found_without_a_look_at_the_rest() {
    let (parts, looks) = ([3; 1_000], std::cell::Cell::new(0));
    let count_of = |count: &usize| {
        looks.set(looks.get() + 1);
        *count
    };
    let found =
        [0, 4, 2_995, 2_999, 3_000].map(|number| part_with(number, 3_000, &parts, count_of));
    assert_eq!(found, [Some((0, 0)), Some((1, 1)), Some((998, 1)), Some((999, 2)), None]);
    assert!(looks.get() < 10);
}

/// Appends a record of about so many bytes; those with the same letter may be of one name.
fn push_record(body: &mut Vec<u8>, kind: Kind, letter: u8, bytes: usize, score: usize) {
    match kind {
        Kind::Hash => {
            push_element(body, &[letter]);
            push_element(body, &vec![2; bytes]);
        }
        Kind::SortedSet => push_scored(body, score as f64, &vec![letter; bytes]),
        _ => push_element(body, &vec![letter; bytes]),
    }
}

#[test]
fn records_beside_a_long_one_make_the_same_segments_as_a_cut_and_leave_its_bytes_alone() {
    const LONG: u8 = 10;
    for seed in 0..4_000 {
        let mut random = SplitMix(seed);
        let mut below = |end: usize| random.next() as usize % end;
        let kind = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::SortedSet][seed as usize % 4];
        let arrangement =
            if seed % 4 == 3 { Arrangement::ByPlace } else { Arrangement::ByName(seed) };
        let (mut long, mut others) = (Vec::new(), Vec::new());
        let long_bytes = SEGMENT_BYTES_MAX + below(4 * SEGMENT_BYTES_MAX);
        push_record(&mut long, kind, LONG, long_bytes, 1);
        let mut is_named = false;
        for _ in 0..1 + below(12) {
            let letter = below(40) as u8;
            let bytes = if letter == LONG { long_bytes } else { below(SEGMENT_BYTES_MAX) };
            push_record(&mut others, kind, letter, bytes, below(3));
            is_named |= letter == LONG;
        }
        let mut sequence = Sequence::new(kind, arrangement);
        sequence.fill(Packed { count: 1, body: &long });
        if arrangement == Arrangement::ByPlace && below(2) == 0 {
            // Labels depend on the next segment.
            let mut next = Vec::new();
            push_record(&mut next, kind, 99, 1, 9);
            sequence.push(&next, 1, false);
        }
        let (mut cut, place) = (sequence.clone(), sequence.first().expect("a segment"));
        let call = Call { elements: Elements::of(&others), ..Call::new(kind, Action::Put) };
        let (old, mut new) = (cut.get(place).clone(), Vec::new());
        let changed = carry_out(&call, Some(old.packed()), &mut new, &mut Vec::new());
        if changed.is_ok_and(|changed| changed.becomes == Becomes::New) {
            cut.replace(place, &new);
        }
        assert_eq!(sequence.edit(Some(place), &call, &mut Vec::new()), changed, "seed {seed}");
        sequence.check();
        let segments = |of: &Sequence| of.segments_from(0).map(Segment::term).collect::<Vec<_>>();
        assert_eq!(segments(&sequence), segments(&cut), "seed {seed}");
        let is_kept = sequence.segments_from(0).any(|one| std::ptr::eq(one.packed(), old.packed()));
        let is_long = old.packed().len() > 2 * SEGMENT_BYTES_MAX;
        assert!(is_named || is_kept == is_long, "seed {seed}");
    }
}
