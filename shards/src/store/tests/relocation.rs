//! Long collections move off the allocator's sparse pages, at the pace at which they change, and
//! nothing else shows of it.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use super::Bench;
use crate::collections::{Action, Call, Heap, Kind, Segmented, push_element, push_scored};
use crate::command::Operation;
use crate::ids::Version;
use crate::reply::Status;
use crate::store::{ScrubProgress, Store};

thread_local! {
    /// What lies on sparse pages, until it leaves.
    static SPARSE: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
    static QUESTIONS: Cell<usize> = const { Cell::new(0) };
}

const ROUND_BYTES: usize = 16 << 10;

fn used_percent(part: &dyn Any) -> u8 {
    QUESTIONS.set(QUESTIONS.get() + 1);
    let is_sparse = SPARSE.with_borrow(|sparse| sparse.contains(&std::ptr::from_ref(part).addr()));
    if is_sparse { 20 } else { 100 }
}

fn note_leaving(part: &dyn Any) {
    SPARSE.with_borrow_mut(|sparse| sparse.remove(&std::ptr::from_ref(part).addr()));
}

/// Forty lists and sorted sets, each with several groups of segments.
fn filled() -> Bench {
    let mut bench = Bench::new(64 << 20);
    for number in 0..40 {
        let mut call = Vec::new();
        let is_list = number % 3 == 0;
        let (kind, action) =
            if is_list { (Kind::List, Action::Push) } else { (Kind::SortedSet, Action::Put) };
        Call { options: Action::MAY_BE_LONG, ..Call::new(kind, action) }.encode(&mut call);
        for member in (0..100).map(|member| format!("{member:030}")) {
            match is_list {
                true => push_element(&mut call, member.as_bytes()),
                false => push_scored(&mut call, 1.0, member.as_bytes()),
            }
        }
        let changed = bench.apply_unchecked(&number.to_string(), Operation::Change { call: &call });
        assert_eq!(changed.status, Status::Ok);
    }
    bench
}

fn remove_half(bench: &mut Bench) {
    delete_half(bench);
    while bench.store.has_memory_to_free() {
        bench.store.free_some();
    }
}

fn delete_half(bench: &mut Bench) {
    for number in (0..40).step_by(2) {
        let delete = Operation::Delete { version: Version(0), return_old: false };
        assert_eq!(bench.apply_unchecked(&number.to_string(), delete).status, Status::Ok);
    }
}

fn collections(store: &Store) -> impl Iterator<Item = &Segmented> {
    let references = store.order.iter(&store.entries).filter_map(|at| store.entries.reference(at));
    references.filter_map(|reference| store.entries.collection(reference))
}

fn segment_addresses(store: &Store) -> Vec<usize> {
    let segments = collections(store).flat_map(|collection| collection.segments_from(0));
    segments.map(|(_, segment)| segment.packed().as_ptr().addr()).collect()
}

/// Those of the collections themselves, too.
fn addresses(store: &Store) -> Vec<usize> {
    let heads = collections(store).map(|collection| std::ptr::from_ref(collection).addr());
    heads.chain(segment_addresses(store)).collect()
}

/// Lets rounds go until none is due. Returns the most questions that one of them asked.
fn relocate(store: &mut Store) -> usize {
    let mut most = 0;
    while store.entries.is_relocation_due() {
        assert!(store.may_be_sparse(), "a calm follower would not go on");
        let before = QUESTIONS.get();
        store.relocate_collections(Heap { used_percent, note_leaving }, &mut { ROUND_BYTES });
        most = most.max(QUESTIONS.get() - before);
    }
    most
}

fn count_unmoved(before: &[usize], after: &[usize]) -> usize {
    before.iter().zip(after).filter(|(before, after)| before == after).count()
}

#[test]
fn what_stays_leaves_sparse_pages_in_short_rounds_and_is_as_it_was() {
    let mut bench = filled();
    remove_half(&mut bench);
    let (before, snapshot) = (addresses(&bench.store), bench.snapshot());
    SPARSE.set(before.iter().copied().collect());
    let most = relocate(&mut bench.store);
    assert_eq!(count_unmoved(&before, &addresses(&bench.store)), 0, "of {}", before.len());
    assert!(most < before.len() / 4, "{most} questions at once, for {} parts", before.len());
    bench.store.check();
    assert!(bench.snapshot() == snapshot);
    assert_eq!(bench.store.scrub(usize::MAX), ScrubProgress::Intact);
}

#[test]
fn where_few_pages_are_sparse_nothing_moves_and_little_is_looked_at() {
    let mut bench = filled();
    remove_half(&mut bench);
    let before = addresses(&bench.store);
    SPARSE.set(segment_addresses(&bench.store).into_iter().step_by(40).collect());
    relocate(&mut bench.store);
    assert_eq!(addresses(&bench.store), before);
    let questions = QUESTIONS.get();
    assert!((1..before.len() / 4).contains(&questions), "{questions} for {} parts", before.len());
}

#[test]
fn a_collection_that_shrinks_pays_for_the_search_too() {
    let mut bench = filled();
    let mut call = Vec::new();
    Call { numbers: [90, 0], ..Call::new(Kind::List, Action::Pop) }.encode(&mut call);
    assert!(!bench.store.entries.is_relocation_due());
    bench.apply("0", Operation::Change { call: &call });
    assert!(bench.store.entries.is_relocation_due());
}

#[test]
fn what_is_deleted_pays_for_the_search_only_when_its_pages_have_become_sparse() {
    let mut bench = filled();
    delete_half(&mut bench);
    assert!(bench.store.has_memory_to_free() && !bench.store.entries.is_relocation_due());
    bench.store.free_some();
    assert!(bench.store.entries.is_relocation_due());
}

#[test]
fn a_long_history_of_changes_pays_for_one_idle_search_at_most() {
    let mut bench = filled();
    bench.store.entries.note_collection_change(1 << 30);
    relocate(&mut bench.store);
    let (questions, parts) = (QUESTIONS.get(), addresses(&bench.store).len());
    assert!((parts..2 * parts).contains(&questions), "{questions} for {parts} parts");
}

#[test]
fn what_a_copy_shares_is_not_had_twice() {
    let mut bench = filled();
    remove_half(&mut bench);
    let copies: Vec<Segmented> = collections(&bench.store).cloned().collect();
    // This one gets groups of its own at both ends, and shares only segments there.
    for options in [0, Action::FRONT] {
        let mut call = Vec::new();
        Call { options, numbers: [1, 0], ..Call::new(Kind::List, Action::Pop) }.encode(&mut call);
        bench.apply("3", Operation::Change { call: &call });
    }
    let segments = copies.iter().flat_map(|copy| copy.segments_from(0));
    let copied: BTreeSet<_> = segments.map(|(_, it)| it.packed().as_ptr().addr()).collect();
    let count_shared =
        |store: &Store| segment_addresses(store).iter().filter(|it| copied.contains(it)).count();
    let before = count_shared(&bench.store);
    bench.store.hand_over();
    bench.store.entries.note_collection_change(1 << 24);
    relocate(&mut bench.store);
    assert_eq!(count_shared(&bench.store), before);
}

#[test]
fn everything_moves_once_in_a_store_that_another_thread_has_filled() {
    let mut bench = filled();
    bench.store.hand_over();
    remove_half(&mut bench);
    let before = addresses(&bench.store);
    relocate(&mut bench.store);
    let after = addresses(&bench.store);
    assert_eq!(count_unmoved(&before, &after), 0, "of {}", before.len());
    bench.store.entries.note_collection_change(1 << 24);
    relocate(&mut bench.store);
    assert_eq!(addresses(&bench.store), after);
}
