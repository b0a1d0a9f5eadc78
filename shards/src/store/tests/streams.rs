//! Streams. What their commands come to is compared with redis-server's answers in
//! `tests/conformance`; here are ids, room, and that replicas agree.

use super::{Bench, Random, settings};
use crate::collections::{
    Action, Call, Delivery, Elements, Kept, Kind, StreamId, Trimming, push_element,
};
use crate::command::{Operation, TakeOver};
use crate::reply::Status;
use crate::store::Store;

/// An encoded call with these elements.
fn call(call: Call<'_>, elements: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    call.encode(&mut bytes);
    elements.iter().for_each(|element| push_element(&mut bytes, element));
    bytes
}

fn of(action: Action) -> Call<'static> {
    Call::new(Kind::Stream, action)
}

/// The bytes of the element that something pushes.
fn element(push: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    push(&mut bytes);
    Elements::of(&bytes).next().flatten().expect("an element").to_vec()
}

fn id(ms: u64, sequence: u64) -> StreamId {
    StreamId { ms, sequence }
}

/// Adds an entry, and returns the status and its id.
fn add(bench: &mut Bench, given: &[u8]) -> (Status, Option<StreamId>) {
    let append = call(of(Action::Append), &[given, b"", b"field", b"value"]);
    let added = bench.apply("stream", Operation::Change { call: &append });
    let value = added.value.unwrap_or_default();
    (added.status, Elements::of(&value).next().flatten().and_then(StreamId::from_bytes))
}

#[test]
fn ids_grow_whatever_the_clock_says() {
    let mut bench = Bench::new(1 << 20);
    bench.at(100);
    assert_eq!(add(&mut bench, b""), (Status::Ok, Some(id(100, 0))));
    assert_eq!(add(&mut bench, b""), (Status::Ok, Some(id(100, 1))));
    assert_eq!(add(&mut bench, &id(500, 7).to_bytes()), (Status::Ok, Some(id(500, 7))));
    bench.at(200);
    assert_eq!(add(&mut bench, b""), (Status::Ok, Some(id(500, 8))), "the clock is behind");
    assert_eq!(add(&mut bench, &500_u64.to_be_bytes()), (Status::Ok, Some(id(500, 9))));
    for given in [&id(500, 9).to_bytes()[..], &200_u64.to_be_bytes()] {
        assert_eq!(add(&mut bench, given), (Status::ConditionFailed, None));
    }
    assert_eq!(add(&mut bench, &StreamId::MAX.to_bytes()).0, Status::Ok);
    assert_eq!(add(&mut bench, b""), (Status::Overflow, None));
}

#[test]
fn a_stream_without_entries_is_one_all_the_same() {
    let mut bench = Bench::new(1 << 20);
    add(&mut bench, &id(5, 0).to_bytes());
    let remove = call(of(Action::Remove), &[&id(5, 0).to_bytes()]);
    assert_eq!(bench.apply("stream", Operation::Change { call: &remove }).number, 1);
    let length = call(of(Action::Length), &[]);
    let asked = bench.read("stream", Operation::Ask { call: &length, peek: true });
    assert_eq!((asked.status, asked.number), (Status::Ok, 0));
    assert_eq!(add(&mut bench, &id(5, 0).to_bytes()).0, Status::ConditionFailed);
    let restored = Store::restore(&bench.snapshot(), settings(1)).expect("a snapshot of our own");
    assert_eq!(restored.digest(), bench.store.digest());
    let how = TakeOver { removes: true, only_if_absent: true };
    assert_eq!(
        bench.apply("other", Operation::TakeOver { from: b"stream", how }).status,
        Status::Ok
    );
}

#[test]
fn flushed_streams_are_freed_before_long_values_have_taken_half_of_their_room() {
    let mut bench = super::stages::bench(64 << 20);
    let append = call(of(Action::Append), &[b"", b"", b"field", b"value"]);
    for number in 0..40_000 {
        bench.apply_unchecked(&number.to_string(), Operation::Change { call: &append });
    }
    let (flushed_bytes, value) = (bench.store.bytes(), vec![1; 1 << 20]);
    bench.apply_unchecked("", Operation::Flush);
    let (write, mut writes) = (Operation::Overwrite { offset: 0, value: &value }, 0);
    while bench.store.retired.free_some(bench.store.bytes()) > 0 {
        assert_eq!(bench.apply_unchecked(&writes.to_string(), write).status, Status::Ok);
        writes += 1;
    }
    let bytes = bench.store.bytes();
    assert!(writes > 2 && bytes < flushed_bytes / 2, "{bytes} of {flushed_bytes} bytes");
}

#[test]
fn a_stream_fills_its_shard_and_trimming_makes_room_again() {
    let mut bench = Bench::new(60_000);
    let mut added = 0;
    while add(&mut bench, b"").0 == Status::Ok {
        added += 1;
    }
    assert!(added > 500, "{added} entries");
    assert!(bench.store.bytes() > 50_000, "{} bytes", bench.store.bytes());
    let keeps = Kept::Latest(10);
    let trimming = element(|out| Trimming { keeps, is_rough: false, count_max: 0 }.push(out));
    let trim = call(of(Action::Trim), &[&trimming]);
    let trimmed = bench.apply("stream", Operation::Change { call: &trim });
    assert_eq!((trimmed.status, trimmed.number), (Status::Ok, added - 10));
    assert!(bench.store.bytes() < 3_000, "{} bytes", bench.store.bytes());
    assert_eq!(add(&mut bench, b"").0, Status::Ok);
}

/// Any call, with groups and ids that mostly exist.
fn any_call(random: &mut Random, latest: u64) -> Vec<u8> {
    let group: &[u8] = if random.once_in(3) { b"one" } else { b"other" };
    let consumer: &[u8] = if random.once_in(3) { b"me" } else { b"you" };
    let mut an_id = || id(random.below(latest + 1), random.below(2)).to_bytes();
    let ids = [an_id(), an_id(), an_id()];
    let count = random.below(20) as i64;
    let numbers = [count, 0];
    let trimming = element(|out| {
        let keeps = match random.once_in(2) {
            true => Kept::Latest(random.below(400)),
            false => Kept::From(id(latest.saturating_sub(random.below(400)), 0)),
        };
        Trimming { keeps, is_rough: random.once_in(2), count_max: 0 }.push(out);
    });
    let delivery = element(|out| Delivery::default().push(out));
    let long = vec![b'x'; random.below(100) as usize];
    let options = if random.once_in(4) { 1 } else { 0 };
    match random.below(20) {
        0..8 => call(of(Action::Append), &[b"", b"", b"field", &long]),
        8 => call(of(Action::Append), &[b"", &trimming, b"field", &long]),
        9 => call(of(Action::Remove), &[&ids[0], &ids[1], &ids[2]]),
        10 => call(of(Action::AddGroup), &[group, &ids[0], b""]),
        11 => call(of(Action::SetGroup), &[group, &ids[0], b""]),
        12 if random.once_in(20) => call(of(Action::RemoveGroup), &[group]),
        13 if random.once_in(10) => call(of(Action::RemoveConsumer), &[group, consumer]),
        14 => call(Call { numbers, ..of(Action::Deliver) }, &[group, consumer, &ids[0]]),
        15 => call(of(Action::Acknowledge), &[group, &ids[0], &ids[1], &ids[2]]),
        16 => {
            let elements = [group, consumer, &delivery, &ids[0], &ids[1], &ids[2]];
            call(Call { options: 2 + options, ..of(Action::Claim) }, &elements)
        }
        17 => {
            let numbers = [0, count.max(1)];
            call(Call { options, numbers, ..of(Action::ClaimNext) }, &[group, consumer, &ids[0]])
        }
        _ => call(Call { options, numbers, ..of(Action::Deliver) }, &[group, consumer]),
    }
}

/// The elements of the answer to a question.
fn ask(bench: &mut Bench, question: Call<'_>, elements: &[&[u8]]) -> Vec<Vec<u8>> {
    let call = call(question, elements);
    let answer = bench.read("stream", Operation::Ask { call: &call, peek: true }).value;
    Elements::of(&answer.unwrap_or_default()).flatten().map(<[u8]>::to_vec).collect()
}

/// What is told of each consumer is its part of the list of all that is pending.
fn check_consumers(bench: &mut Bench, random: &mut Random, latest: u64) {
    let listing = |count| Call { numbers: [count, 0], ..of(Action::PendingEntries) };
    let (first, last) = (StreamId::MIN.to_bytes(), StreamId::MAX.to_bytes());
    for group in [&b"one"[..], b"other"] {
        let all = ask(bench, listing(i64::MAX), &[group, &first, &last]);
        for consumer in ask(bench, of(Action::Consumers), &[group]).chunks(3) {
            let own = all.chunks(4).filter(|entry| entry[1] == consumer[0]);
            assert_eq!(consumer[1], (own.clone().count() as u64).to_le_bytes());
            let [from, to] = [1, 2].map(|times| id(random.below(times * latest), 0).to_bytes());
            let count = 1 + random.below(100);
            let expected = own.filter(|entry| (&from[..]..=&to[..]).contains(&&entry[0][..]));
            let listed = ask(bench, listing(count as i64), &[group, &from, &to, &consumer[0]]);
            assert!(listed.chunks(4).eq(expected.take(count as usize)), "{from:?} to {to:?}");
        }
    }
}

#[test]
fn replicas_agree_on_streams_also_one_that_began_with_a_snapshot() {
    for seed in 0..20 {
        let mut random = Random(seed);
        let bytes_max = if seed % 4 == 0 { 20_000 } else { 10 << 20 };
        let (mut bench, mut replica) = (Bench::new(bytes_max), Bench::new(bytes_max));
        let mut refused = 0;
        for step in 0..3_000 {
            let now = step / 4 + 1;
            bench.store.begin_entry(crate::store::Opening::at(crate::ids::Millis(now)));
            replica.store.begin_entry(crate::store::Opening::at(crate::ids::Millis(now)));
            let call = any_call(&mut random, now);
            let before = bench.store.digest();
            let changed = bench.apply_unchecked("stream", Operation::Change { call: &call });
            let again = replica.apply_unchecked("stream", Operation::Change { call: &call });
            assert_eq!(changed, again, "seed {seed}, step {step}");
            if changed.status != Status::Ok {
                assert_eq!(
                    bench.store.digest(),
                    before,
                    "seed {seed}: a refused call did something"
                );
                refused += 1;
            }
            assert_eq!(replica.store.digest(), bench.store.digest(), "seed {seed}, step {step}");
            if step % 10 == 0 {
                check_consumers(&mut bench, &mut random, now);
                check_consumers(&mut replica, &mut random, now);
            }
            if step % 500 == 99 {
                bench.store.check();
                replica.store.check();
                let snapshot = bench.snapshot();
                replica.store = Store::restore(&snapshot, settings(bytes_max)).expect("our own");
            }
        }
        bench.store.check();
        // A full stream takes no more, and is trimmed now and then.
        assert!(
            refused < if seed % 4 == 0 { 2_500 } else { 500 },
            "seed {seed}: {refused} refused"
        );
    }
}

#[test]
fn a_claim_of_what_is_next_counts_for_what_it_looks_at_and_not_for_all_that_is_pending() {
    let mut bench = Bench::new(64 << 20);
    let mut work_of = |call: Vec<u8>| {
        let before = bench.store.handled_bytes();
        let outcome = bench.apply_unchecked("stream", Operation::Change { call: &call });
        assert_eq!(outcome.status, Status::Ok);
        bench.store.handled_bytes() - before
    };
    let first = StreamId::MIN.to_bytes();
    for number in 0..20_000 {
        work_of(call(of(Action::Append), &[b"", b"", b"field", b"value"]));
        if number == 0 {
            work_of(call(of(Action::AddGroup), &[b"group", &first, b""]));
        } else if number % 1_000 == 999 {
            work_of(call(of(Action::Deliver), &[b"group", b"me"]));
        }
    }
    let [few, many] = [10, 1_000].map(|count| {
        let claim = Call { numbers: [60_000, count], ..of(Action::ClaimNext) };
        work_of(call(claim, &[b"group", b"you", &first]))
    });
    assert!(few < 100_000 && many > 1_000_000, "{few}, {many}");
}
