//! What does not show in the records of a sequence: its groups, and which bytes it leaves alone.

use super::*;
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

#[test]
fn fields_beside_a_long_one_make_the_same_segments_as_a_cut_and_leave_its_bytes_alone() {
    for seed in 0..500 {
        let mut random = SplitMix(seed);
        let mut below = |end: usize| random.next() as usize % end;
        let (mut long, mut fields) = (Vec::new(), Vec::new());
        push_element(&mut long, b"long");
        push_element(&mut long, &vec![1; SEGMENT_BYTES_MAX + below(4 * SEGMENT_BYTES_MAX)]);
        for _ in 0..1 + below(12) {
            push_element(&mut fields, &[below(20) as u8]);
            push_element(&mut fields, &vec![2; below(SEGMENT_BYTES_MAX)]);
        }
        let mut hash = Sequence::new(Kind::Hash, Arrangement::ByName(seed));
        hash.fill(Packed { count: 1, body: &long });
        let (mut cut, place) = (hash.clone(), hash.first().expect("a segment"));
        let call = Call { elements: Elements::of(&fields), ..Call::new(Kind::Hash, Action::Put) };
        let (old, mut new) = (cut.get(place).clone(), Vec::new());
        let changed = carry_out(&call, Some(old.packed()), &mut new, &mut Vec::new());
        cut.replace(place, &new);
        assert_eq!(hash.edit(Some(place), &call, &mut Vec::new()), changed, "seed {seed}");
        hash.check();
        assert_eq!((hash.sum(), hash.segments), (cut.sum(), cut.segments), "seed {seed}");
        let is_kept = hash.segments_from(0).any(|one| std::ptr::eq(one.packed(), old.packed()));
        assert_eq!(is_kept, old.packed().len() > 2 * SEGMENT_BYTES_MAX, "seed {seed}");
    }
}
