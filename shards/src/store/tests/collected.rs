//! Collections as values of a store: what holds for any value holds for them, and commands for
//! other kinds leave them alone.

use super::{Bench, policy, settings};
use crate::collections::places::{Area, AreaSearch, Center, Order, Place};
use crate::collections::{Action, Call, Elements, Kind, push_element, push_scored};
use crate::command::{Command, End, ExpireCondition, Expiry, Operation, SetCondition, TakeOver};
use crate::ids::{Eviction, Millis, Version};
use crate::reply::{Status, Token};
use crate::store::digest::StreamHash;
use crate::store::{ReadOutcome, Restorer, ScrubProgress, Store};
use crate::transaction::{answers, together};

fn call(kind: Kind, action: Action, elements: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call { numbers: [1, 0], ..Call::new(kind, action) }.encode(&mut bytes);
    elements.iter().for_each(|element| push_element(&mut bytes, element.as_bytes()));
    bytes
}

fn set(value: &[u8], return_old: bool) -> Operation<'_> {
    let (condition, expiry) = (SetCondition::Always, Expiry::Never);
    Operation::Set { value, flags: 0, condition, expiry, return_old }
}

#[test]
fn a_collection_keeps_its_deadline_and_goes_with_its_last_element() {
    let mut bench = Bench::new(1 << 20);
    bench.at(100);
    let put = call(Kind::Hash, Action::Put, &["field", "value"]);
    let written = bench.apply("key", Operation::Change { call: &put });
    assert_eq!(
        (written.status, written.number, written.flags),
        (Status::Ok, 1, Kind::Hash.flags())
    );
    let expiry = Expiry::In(Millis(50));
    let condition = ExpireCondition::Always;
    bench.apply("key", Operation::Expire { expiry, condition, return_value: false });
    let again = bench.apply("key", Operation::Change { call: &put });
    assert_eq!((again.number, again.expires_at), (0, Some(Millis(150))));
    assert!(again.version > written.version);
    let remove = call(Kind::Hash, Action::Remove, &["field", "none"]);
    assert_eq!(bench.apply("key", Operation::Change { call: &remove }).number, 1);
    assert_eq!(bench.get("key").status, Status::NotFound);
    let put = call(Kind::List, Action::Push, &["element"]);
    bench.apply("key", Operation::Change { call: &put });
    bench.apply("key", Operation::Expire { expiry, condition, return_value: false });
    bench.at(150);
    assert_eq!(bench.apply("key", Operation::Change { call: &put }).number, 1, "a new list");
}

#[test]
fn commands_for_another_kind_change_nothing_and_say_so() {
    let mut bench = Bench::new(1 << 20);
    let add = call(Kind::Set, Action::Put, &["member"]);
    bench.apply("set", Operation::Change { call: &add });
    bench.apply("string", set(b"7", false));
    let before = bench.store.digest();
    let push = call(Kind::List, Action::Push, &["element"]);
    let length = call(Kind::List, Action::Length, &[]);
    let zero = Version(0);
    let (expiry, condition) = (Expiry::Never, ExpireCondition::Always);
    for operation in [
        Operation::Change { call: &push },
        Operation::Extend { end: End::Back, value: b"x", create: true, version: zero },
        Operation::Increment { delta: 1 },
        Operation::Count { delta: 1, decrement: false, initial: None, version: zero },
        Operation::Delete { version: zero, return_old: true },
        Operation::Expire { expiry, condition, return_value: true },
        set(b"value", true),
    ] {
        assert_eq!(bench.apply("set", operation).status, Status::WrongKind, "{operation:?}");
    }
    for key in ["set", "string"] {
        let asked = bench.read(key, Operation::Ask { call: &length, peek: true });
        assert_eq!(asked.status, Status::WrongKind);
    }
    assert_eq!(bench.apply("string", Operation::Change { call: &add }).status, Status::WrongKind);
    assert_eq!(bench.store.digest(), before);
    assert_eq!(bench.apply("set", set(b"value", false)).status, Status::Ok, "SET takes any key");
    assert_eq!(bench.get("set").value.as_deref(), Some(&b"value"[..]));
}

#[test]
fn a_change_from_an_older_log_leaves_a_collection_no_longer_than_other_values() {
    let mut bench = Bench::new(1 << 20);
    let mut push = call(Kind::List, Action::Push, &["0123456789"]);
    push[2] &= !Action::MAY_BE_LONG;
    let mut pushed = 0;
    let refused = loop {
        let outcome = bench.apply("list", Operation::Change { call: &push });
        if outcome.status != Status::Ok {
            break outcome;
        }
        pushed += 1;
        assert_eq!(outcome.number, pushed);
    };
    // Of 256 bytes four are the count, and each element has one before it.
    assert_eq!((refused.status, pushed), (Status::TooLarge, 252 / 11));
    let length = call(Kind::List, Action::Length, &[]);
    assert_eq!(bench.read("list", Operation::Ask { call: &length, peek: true }).number, pushed);
}

#[test]
fn a_collection_grows_as_long_as_the_shard_has_room_and_then_refuses_more() {
    for kind in [Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet] {
        let mut bench = Bench::new(20_000);
        for other in 0..16 {
            bench.apply(&format!("other{other}"), set(&[b'x'; 200], false));
        }
        let action = if kind == Kind::List { Action::Push } else { Action::Put };
        let mut added = 0;
        let refused = loop {
            let name = format!("name{added:08}");
            let elements = if kind == Kind::Hash { vec![&*name, "value"] } else { vec![&*name] };
            let outcome =
                bench.apply("key", Operation::Change { call: &call(kind, action, &elements) });
            if outcome.status != Status::Ok {
                break outcome;
            }
            added += 1;
        };
        assert_eq!(refused.status, Status::TooLarge, "{kind:?}");
        assert!(added > 200, "{added} elements of {kind:?}");
        assert!(bench.store.bytes() > 17_000, "{} bytes", bench.store.bytes());
        assert!(bench.store.evicted() > 5, "what was not used makes room");
        let length = call(kind, Action::Length, &[]);
        assert_eq!(bench.read("key", Operation::Ask { call: &length, peek: true }).number, added);
        // What it took is free again.
        let (bytes, keys) = (bench.store.bytes(), bench.store.keys());
        bench.apply("key", Operation::Delete { version: Version(0), return_old: false });
        assert!(bench.store.bytes() + 17_000 < bytes + 2_000 && bench.store.keys() == keys - 1);
    }
}

#[test]
fn whoever_reads_a_collection_in_segments_as_a_value_gets_it_packed() {
    let mut bench = Bench::new(1 << 20);
    let names: Vec<String> = (0..30).map(|number| format!("n{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let push = call(Kind::List, Action::Push, &names);
    bench.apply("few", Operation::Change { call: &push });
    for _ in 0..10 {
        bench.apply("many", Operation::Change { call: &push });
    }
    assert_eq!(bench.store.entries.check_collections().1, 1, "only one is long");
    let few = bench.get("few").value.expect("a value");
    // Twice as many, which stay in segments, are no longer than a value may be.
    for _ in 0..3 {
        bench.apply("some", Operation::Change { call: &push });
    }
    for _ in 0..30 {
        let pop = call(Kind::List, Action::Pop, &[]);
        bench.apply("some", Operation::Change { call: &pop });
    }
    assert_eq!(bench.store.entries.check_collections().1, 2);
    let some = bench.get("some");
    assert_eq!(some.flags, Kind::List.flags());
    let expected = [&60_u32.to_le_bytes(), &few[4..], &few[4..]].concat();
    assert_eq!(some.value.as_deref(), Some(&expected[..]));
    let part = Operation::GetPart { version: some.version, offset: 200, peek: true };
    assert_eq!(bench.read("some", part).status, Status::WrongKind, "strings come in parts");
    assert_eq!(bench.get("many").status, Status::TooLarge);
    assert_eq!(bench.apply("many", set(b"value", false)).status, Status::Ok);
    assert_eq!(bench.store.entries.check_collections().1, 1, "what was written over is gone");
}

#[test]
fn damage_of_a_segment_is_found_and_a_lost_collection_ends_nothing() {
    let mut bench = Bench::new(1 << 20);
    let names: Vec<String> = (0..300).map(|number| format!("name{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let add = call(Kind::Set, Action::Put, &names);
    bench.apply("set", Operation::Change { call: &add });
    let mut looks = 0;
    while bench.store.scrub(100) == ScrubProgress::More {
        looks += 1;
    }
    assert!(looks > 10, "{looks} looks at some bytes each");
    let entry = bench.store.order.oldest();
    let reference = bench.store.entries.reference(entry).expect("a collection in segments");
    bench.store.entries.take_collection(reference);
    assert_eq!(bench.store.scrub(usize::MAX), ScrubProgress::Damaged);
    let length = call(Kind::Set, Action::Length, &[]);
    let asked = Operation::Ask { call: &length, peek: true };
    assert_eq!(bench.read("set", asked).status, Status::Invalid);
    assert_eq!(
        bench.apply_unchecked("set", Operation::Change { call: &add }).status,
        Status::Invalid
    );
    let delete = Operation::Delete { version: Version(0), return_old: false };
    assert_eq!(bench.apply_unchecked("set", delete).status, Status::Ok);
}

/// Moves an element in a transaction, and returns the status and the element.
fn movement(bench: &mut Bench, take: Call<'_>, keys: [&str; 2], options: u8) -> (Status, Vec<u8>) {
    let receive = Call { options, ..Call::new(take.kind, Action::Receive) };
    let mut commands = Vec::new();
    for (key, call) in keys.into_iter().zip([take, receive]) {
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        let operation = Operation::Change { call: &encoded };
        Command { key: key.as_bytes(), operation }.encode(&mut commands);
    }
    let done = bench.apply("", together(&commands).expect("a transaction"));
    bench.version += 1;
    let value = done.value.expect("an answer");
    let answers: Vec<_> = answers(&value, Token::default()).collect();
    assert_eq!(answers.len(), 1, "one for both");
    (answers[0].0.status, answers[0].1.unwrap_or_default().to_vec())
}

#[test]
fn an_element_goes_from_one_collection_to_another_or_stays() {
    let mut bench = Bench::new(20_000);
    let push = call(Kind::List, Action::Push, &["a", "b", "c"]);
    bench.apply("from", Operation::Change { call: &push });
    bench.apply("string", set(b"value", false));
    let take = Call::new(Kind::List, Action::Move);
    let last = |name: &str| {
        let mut element = Vec::new();
        push_element(&mut element, name.as_bytes());
        element
    };
    let list = |bench: &mut Bench, key: &str| {
        let all = call(Kind::List, Action::All, &[]);
        let all = bench.read(key, Operation::Ask { call: &all, peek: true }).value;
        let all = all.unwrap_or_default();
        Elements::of(&all).flatten().map(|e| String::from_utf8_lossy(e).into_owned()).collect()
    };
    let moved = movement(&mut bench, take, ["from", "to"], 0);
    assert_eq!(moved, (Status::Ok, last("c")));
    assert_eq!(
        movement(&mut bench, take, ["from", "from"], Action::FRONT),
        (Status::Ok, last("b"))
    );
    let both: [Vec<String>; 2] = [list(&mut bench, "from"), list(&mut bench, "to")];
    assert_eq!(both, [vec!["b".to_owned(), "a".to_owned()], vec!["c".to_owned()]]);
    let before = bench.store.digest();
    assert_eq!(movement(&mut bench, take, ["from", "string"], 0).0, Status::WrongKind);
    assert_eq!(movement(&mut bench, take, ["string", "to"], 0).0, Status::WrongKind);
    assert_eq!(movement(&mut bench, take, ["none", "to"], 0).0, Status::NotFound);
    assert_eq!(bench.store.digest(), before, "nothing has changed");
    // A list that has all the room there is gets no more, and the other one keeps it.
    let long = ["x".repeat(200)];
    let push = call(Kind::List, Action::Push, &[&long[0]]);
    while bench.apply("full", Operation::Change { call: &push }).status == Status::Ok {}
    bench.apply("short", Operation::Change { call: &push });
    assert_eq!(movement(&mut bench, take, ["short", "full"], 0).0, Status::TooLarge);
    assert_eq!(list(&mut bench, "short"), long);

    let add = call(Kind::Set, Action::Put, &["m", "n"]);
    bench.apply("set", Operation::Change { call: &add });
    let member = last("m");
    let elements = Elements::of(&member);
    let take = Call { elements, ..Call::new(Kind::Set, Action::Move) };
    assert_eq!(movement(&mut bench, take, ["set", "set"], 0).0, Status::Ok);
    assert_eq!(movement(&mut bench, take, ["set", "other"], 0).0, Status::Ok);
    assert_eq!(movement(&mut bench, take, ["set", "other"], 0).0, Status::NotFound);
    let length = call(Kind::Set, Action::Length, &[]);
    for key in ["set", "other"] {
        assert_eq!(bench.read(key, Operation::Ask { call: &length, peek: true }).number, 1);
    }
}

/// A set with so many members, and a bench that has it.
fn with_set(bytes_max: u64, members: usize) -> Bench {
    let mut bench = Bench::new(bytes_max);
    let names: Vec<String> = (0..members).map(|number| format!("name{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    bench.apply("set", Operation::Change { call: &call(Kind::Set, Action::Put, &names) });
    bench
}

#[test]
fn a_key_takes_over_what_another_one_has_however_long_that_is() {
    let length = call(Kind::Set, Action::Length, &[]);
    let asked = Operation::Ask { call: &length, peek: true };
    let take = |removes, only_if_absent| Operation::TakeOver {
        from: b"set",
        how: TakeOver { removes, only_if_absent },
    };
    for members in [1, 500] {
        let mut bench = with_set(1 << 20, members);
        bench.apply("string", set(b"value", false));
        let (expiry, condition) = (Expiry::At(Millis(900)), ExpireCondition::Always);
        bench.apply("set", Operation::Expire { expiry, condition, return_value: false });
        assert_eq!(bench.apply("string", take(true, true)).status, Status::Exists);
        assert_eq!(bench.apply("string", take(false, false)).status, Status::Ok);
        // The copy is one: it stays when the other changes.
        let add = call(Kind::Set, Action::Put, &["another"]);
        bench.apply("set", Operation::Change { call: &add });
        assert_eq!(bench.read("string", asked).number, members as u64);
        assert_eq!(bench.apply("moved", take(true, true)).status, Status::Ok);
        let moved = bench.read("moved", asked);
        assert_eq!((moved.number, moved.expires_at), (members as u64 + 1, Some(Millis(900))));
        assert_eq!(bench.apply("moved", take(true, false)).status, Status::NotFound);
        assert_eq!(bench.apply("set", take(true, false)).status, Status::NotFound);
        assert_eq!(bench.store.keys(), 2);
        let snapshot = bench.snapshot();
        let restored = Store::restore(&snapshot, settings(1)).expect("a snapshot of our own");
        assert_eq!(restored.digest(), bench.store.digest());
    }
}

#[test]
fn a_transaction_searches_only_so_much() {
    let mut bench = Bench::new(64 << 20);
    let long = "x".repeat(200);
    let push = call(Kind::List, Action::Push, &vec![&*long; 2_000]);
    (0..20).for_each(|_| drop(bench.apply_unchecked("list", Operation::Change { call: &push })));
    let search = call(Kind::List, Action::Remove, &["none"]);
    let transaction = |count: usize| {
        let mut commands = Vec::new();
        let operation = Operation::Change { call: &search };
        (0..count).for_each(|_| Command { key: b"list", operation }.encode(&mut commands));
        commands
    };
    let mut refused = |count| {
        let commands = transaction(count);
        bench.version += 1_024;
        let done = bench.apply_unchecked("", together(&commands).expect("a transaction"));
        let value = done.value.expect("answers");
        let answers: Vec<_> = answers(&value, Token::default()).collect();
        assert_eq!(answers.len(), count);
        answers.iter().filter(|(answer, _)| answer.status == Status::Overloaded).count()
    };
    assert_eq!(refused(5), 0);
    let some = refused(100);
    assert!((50..99).contains(&some), "{some} were refused");
}

#[test]
fn what_was_just_written_stays_even_above_a_limit_that_was_lowered() {
    for eviction in [Eviction::Lru, Eviction::Sieve] {
        let mut bench = with_set(1 << 20, 300);
        bench.apply("", policy(eviction));
        let bytes_max = Some(bench.store.bytes());
        bench.apply("", Operation::Limit { bytes_max, eviction: None });
        let (expiry, condition) = (Expiry::At(Millis(900)), ExpireCondition::Always);
        bench.apply("set", Operation::Expire { expiry, condition, return_value: false });
        assert_eq!(bench.store.keys(), 1, "{eviction:?}");
    }
}

#[test]
fn a_damaged_segment_takes_nothing_else_with_it() {
    let mut bench = with_set(1 << 20, 300);
    bench.apply("string", set(b"value", false));
    let mut snapshot = bench.snapshot();
    let body = snapshot.len() - 9;
    let place = snapshot.windows(7).position(|part| part == b"name299").expect("a member");
    snapshot[place] ^= 1;
    let mut checksum = StreamHash::new();
    checksum.update(&snapshot[..=body]);
    snapshot.truncate(body + 1);
    snapshot.extend_from_slice(&checksum.finish().to_le_bytes());
    assert!(Store::restore(&snapshot, settings(1)).is_err());
    let mut restorer = Restorer::new(settings(1));
    restorer.feed(&snapshot).expect("a whole snapshot");
    let store = restorer.finish_damaged().expect("the rest of it");
    assert_eq!((store.keys(), store.bytes()), (2, bench.store.bytes()));
}

#[test]
fn a_copy_drives_out_what_was_not_used_and_not_its_source() {
    let mut bench = with_set(1 << 20, 300);
    for other in 0..400 {
        bench.apply(&format!("other{other}"), set(&[b'x'; 200], false));
    }
    let bytes_max = Some(bench.store.bytes());
    bench.apply("", Operation::Limit { bytes_max, eviction: None });
    let how = TakeOver { removes: false, only_if_absent: false };
    let copied = bench.apply("copy", Operation::TakeOver { from: b"set", how });
    assert_eq!((copied.status, bench.store.evicted() > 0), (Status::Ok, true));
    assert_eq!(bench.order()[..2], ["copy", "set"]);
}

#[test]
fn a_sum_that_is_refused_counts_for_the_digits_that_it_has_read() {
    let mut bench = Bench::new(64 << 20);
    let mut digits = [b'9'; 200];
    digits[199] = b'x';
    bench.apply("number", Operation::Overwrite { offset: 0, value: &digits });
    let before = bench.store.handled_bytes();
    let sum = bench.apply("number", Operation::IncrementFloat { delta: 1.0 });
    assert_eq!((sum.status, bench.store.handled_bytes() - before), (Status::NotANumber, 200));
}

/// A turn applies as much as this says, and hears nobody meanwhile.
#[test]
fn a_change_of_a_long_collection_counts_for_the_segments_that_it_comes_by() {
    let mut bench = Bench::new(64 << 20);
    let names: Vec<_> = (0..50_000).map(|number| format!("{number:020}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut work_of = |key, kind, action, elements: &[&str]| {
        let before = bench.store.handled_bytes();
        let call = call(kind, action, elements);
        assert_eq!(bench.apply(key, Operation::Change { call: &call }).status, Status::Ok);
        bench.store.handled_bytes() - before
    };
    work_of("set", Kind::Set, Action::Put, &names[100..]);
    let one = work_of("set", Kind::Set, Action::Put, &names[..1]);
    assert!(work_of("set", Kind::Set, Action::Put, &names[1..100]) > 10 * one);
    work_of("long", Kind::Set, Action::Put, &[&"long".repeat(250_000)]);
    assert!(work_of("long", Kind::Set, Action::Put, &["short"]) > 1_000_000);
    work_of("list", Kind::List, Action::Push, &names);
    assert!(work_of("list", Kind::List, Action::Remove, &names[..1]) < 2 * one);
    assert!(work_of("list", Kind::List, Action::Insert, &names[1..3]) < 2 * one);
    assert!(work_of("list", Kind::List, Action::Remove, &["none"]) > 1_000_000);
    assert!(work_of("list", Kind::List, Action::Insert, &["none", "new"]) > 1_000_000);
}

#[test]
fn a_pop_that_is_refused_counts_for_what_it_has_put_together() {
    let names: Vec<_> = (0..6_000).map(|number| format!("{number:01000}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    for (kind, action) in [(Kind::Set, Action::Put), (Kind::List, Action::Push)] {
        let (mut bench, mut pop) = (Bench::new(64 << 20), Vec::new());
        for some in names.chunks(500) {
            bench.apply("key", Operation::Change { call: &call(kind, action, some) });
        }
        Call { numbers: [6_000, 0], ..Call::new(kind, Action::Pop) }.encode(&mut pop);
        let before = bench.store.handled_bytes();
        assert_eq!(bench.apply("key", Operation::Change { call: &pop }).status, Status::Overflow);
        assert!(bench.store.handled_bytes() - before > 4 << 20, "{kind:?}");
    }
}

/// A store with so many places at one spot, and the call that finds the farthest of them.
fn crowded(members: usize) -> (Bench, Vec<u8>) {
    let (mut bench, spot) = (Bench::new(256 << 20), Place { longitude: 1.0, latitude: 1.0 });
    for first in (0..members).step_by(10_000) {
        let mut put = call(Kind::SortedSet, Action::Put, &[]);
        (first..first + 10_000)
            .for_each(|name| push_scored(&mut put, spot.score(), &name.to_le_bytes()));
        assert_eq!(bench.apply("places", Operation::Change { call: &put }).status, Status::Ok);
    }
    let (center, area, order) = (Center::Place(spot), Area::Circle(10.0), Order::Farthest);
    let mut search = Vec::new();
    let farthest = AreaSearch { center, area, order, count: 1, takes_any: false };
    farthest.to_call(&mut Vec::new()).encode(&mut search);
    (bench, search)
}

#[test]
fn a_search_of_an_area_counts_for_what_it_has_looked_at_also_if_it_was_given_up() {
    for (members, status) in [(20_000, Status::Ok), (200_000, Status::Overflow)] {
        let (mut bench, search) = crowded(members);
        let (before, stamp) = (bench.store.handled_bytes(), bench.store.stamp());
        let operation = Operation::Ask { call: &search, peek: true };
        let read = bench.store.read(&Command { key: b"places", operation }, stamp);
        assert!(matches!(read, ReadOutcome::Done(outcome) if outcome.status == status));
        assert!(bench.store.handled_bytes() - before > 300 * members as u64);
    }
}

#[test]
fn a_transaction_searches_no_more_areas_than_there_is_time_for() {
    let ((mut bench, search), mut commands) = (crowded(20_000), Vec::new());
    let operation = Operation::Ask { call: &search, peek: true };
    (0..100).for_each(|_| Command { key: b"places", operation }.encode(&mut commands));
    let done = |value: &[u8]| {
        answers(value, Token::default()).filter(|one| one.0.status == Status::Ok).count()
    };
    let written = bench.apply("", together(&commands).expect("a transaction"));
    assert_eq!(done(written.value.as_deref().unwrap_or_default()), 10);
    let (operation, stamp) =
        (Operation::ReadTransaction { commands: &commands }, bench.store.stamp());
    let read = bench.store.read(&Command { key: b"", operation }, stamp);
    assert!(matches!(read, ReadOutcome::Done(read) if done(read.value.unwrap_or_default()) == 10));
}

#[test]
fn a_transaction_lists_no_more_fields_than_there_is_time_for_however_short_they_are() {
    let (mut bench, value) = (Bench::new(256 << 20), "v".repeat(200));
    for field in 0..4_096 {
        let put = call(Kind::Hash, Action::Put, &[&field.to_string(), &value]);
        bench.apply("hash", Operation::Change { call: &put });
    }
    let (mut fields, mut commands) = (Vec::new(), Vec::new());
    Call { options: Action::WITHOUT_VALUES, ..Call::new(Kind::Hash, Action::All) }
        .encode(&mut fields);
    let operation = Operation::Ask { call: &fields, peek: true };
    (0..500).for_each(|_| Command { key: b"hash", operation }.encode(&mut commands));
    let encoded = bench.apply("", together(&commands).expect("a transaction")).value;
    let answers = answers(encoded.as_deref().unwrap_or_default(), Token::default());
    // Each field has a segment, which counts for 64 bytes of 64 MiB.
    assert_eq!(answers.filter(|one| one.0.status == Status::Ok).count(), 257);
}
