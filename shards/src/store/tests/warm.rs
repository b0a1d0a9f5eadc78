//! Keys that were looked up ahead, and strings that are written over where they are: both come to
//! what a command comes to that searches for itself and takes the general way.

use std::cell::Cell;

use super::model::Model;
use super::random::Generator;
use super::{Bench, Seen, cost, settings};
use crate::collections::{Action, Call, Kind, push_element};
use crate::command::{Command, Expiry, Operation, SetCondition};
use crate::ids::{Eviction, Millis, Version};
use crate::reply::Status;
use crate::store::entries::REFERENCE_BYTES;
use crate::store::{Ahead, Answer, Opening, Store, StoreSettings, accounted_bytes};

const COMMANDS: usize = 100;

#[test]
fn memory_is_fetched_ahead_for_every_command_of_a_long_run() {
    let store = Store::new(settings(1 << 20));
    let fetched = Cell::new(0);
    let keys = std::iter::repeat_n(b"key".as_slice(), COMMANDS);
    let mut ahead = Ahead::new(keys.inspect(|_| fetched.set(fetched.get() + 1)), COMMANDS);
    for done in 0..COMMANDS {
        ahead.next_read(&store);
        assert!(fetched.get() > done, "{done} commands are done");
    }
}

/// Up to [`COMMANDS`] encoded writes. Flushes are rare enough for a store to fill.
fn random_writes(generator: &mut Generator, model: &Model, may_flush: bool) -> Vec<Vec<u8>> {
    let count = 1 + generator.random.below(COMMANDS as u64);
    let writes = (0..count).filter_map(|_| {
        let (command, mut encoded) = (generator.write(model), Vec::new());
        command.encode(&mut encoded);
        (may_flush || command.operation != Operation::Flush).then_some(encoded)
    });
    writes.collect()
}

/// Each write has a read of some key behind it, which was looked up ahead as well.
fn compare_runs(seed: u64, keys: u64, eviction: Eviction) {
    println!("seed {seed}: {keys} keys, {eviction:?}");
    let settings = StoreSettings { eviction, ..settings(keys / 3 * cost(10, 30)) };
    let (mut store, mut plain) = (Store::new(settings), Store::new(settings));
    let mut model = Model::new(settings.bytes_max, settings.value_bytes_max, eviction);
    let mut generator = Generator::new(seed, keys);
    let mut version = Version(0);
    for entry in 0..400 {
        model.begin_entry(generator.stamp(model.stamp));
        let stamp = Millis(model.stamp);
        // What is due stays, for the commands to meet it.
        store.begin_entry_removing(Opening::at(stamp), 0);
        plain.begin_entry_removing(Opening::at(stamp), 0);
        let encoded = random_writes(&mut generator, &model, entry >= 300);
        let writes = encoded.iter().map(|bytes| Command::decode(bytes).expect("a command").0);
        let read_keys: Vec<_> = encoded.iter().map(|_| generator.key()).collect();
        let mut writes_ahead = Ahead::new(writes.clone().map(|write| write.key), encoded.len());
        let mut reads_ahead = Ahead::new(read_keys.iter().map(Vec::as_slice), encoded.len());
        for (write, key) in writes.zip(&read_keys) {
            version.0 += 1;
            assert_eq!(
                store.apply_with(writes_ahead.next_write(&store), version, &write, Answer::Wanted),
                plain.apply_any(plain.look_up(write.key), version, &write, Answer::Wanted),
                "{write:?} in entry {entry}"
            );
            let read = Command { key, operation: Operation::Get { peek: false } };
            let lookup = reads_ahead.next_read(&store);
            assert_eq!(store.read_with(lookup, &read, stamp), plain.read(&read, stamp));
        }
        assert_eq!(store.digest(), plain.digest(), "after entry {entry}");
    }
    store.check();
    assert!(store.evicted() > 0 && store.expired() > 0, "the commands were too tame");
}

#[test]
fn a_key_that_was_looked_up_ahead_is_found_whatever_the_commands_before_have_done() {
    for (seed, keys) in (1..).zip([6, 24, 24, 200, 3_000]) {
        compare_runs(seed, keys, Eviction::Lru);
        compare_runs(seed, keys, Eviction::Sieve);
    }
}

fn set(value: &[u8], flags: u32) -> Operation<'_> {
    let (condition, expiry) = (SetCondition::Always, Expiry::Never);
    Operation::Set { value, flags, condition, expiry, return_old: false }
}

/// Neighbours and long values are asked for between the commands, when they may be gone.
#[test]
fn what_was_found_ahead_is_not_looked_at_when_a_command_before_has_removed_it() {
    let delete = Operation::Delete { version: Version(0), return_old: false };
    for value_bytes in [10, 1_000, 5_000] {
        for removal in [Operation::Flush, delete] {
            let value = vec![1; value_bytes];
            let keys: Vec<String> = (0..20).map(|number| number.to_string()).collect();
            let settings = StoreSettings { value_bytes_max: 5_000, ..settings(1 << 20) };
            let mut bench = Bench { store: Store::new(settings), version: 0 };
            keys.iter().for_each(|key| drop(bench.apply(key, set(&value, 0))));
            // Each key is removed, and comes again two commands later.
            let keys = keys.chunks(2).flat_map(|two| two.iter().chain(two)).map(String::as_bytes);
            let mut ahead = Ahead::new(keys.clone(), 40);
            for (place, key) in keys.enumerate() {
                let operation = if place % 4 < 2 { removal } else { set(&value, 0) };
                let (lookup, version) =
                    (ahead.next_write(&bench.store), Version(100 + place as u64));
                bench.store.apply_with(
                    lookup,
                    version,
                    &Command { key, operation },
                    Answer::Wanted,
                );
            }
            bench.store.check();
            assert!(bench.get("19").value == Some(value), "{value_bytes} bytes, {removal:?}");
        }
    }
}

#[test]
fn a_value_above_a_lowered_limit_is_refused_although_it_could_be_written_in_place() {
    let mut bench = Bench::new(1 << 20);
    bench.apply("key", set(&[1; 200], 0));
    bench.apply("", Operation::Limit { bytes_max: Some(cost(3, 100)), eviction: None });
    let Seen { status, .. } = bench.apply("key", set(&[2; 200], 0));
    assert_eq!((status, bench.get("key").value), (Status::TooLarge, Some(vec![1; 200])));
}

#[test]
fn a_string_with_the_shape_of_a_reference_frees_the_collection_that_it_replaces() {
    let mut bench = Bench::new(1 << 20);
    let mut call = Vec::new();
    Call::new(Kind::List, Action::Push).encode(&mut call);
    push_element(&mut call, &[1; 100]);
    for _ in 0..200 {
        assert_eq!(bench.apply("key", Operation::Change { call: &call }).status, Status::Ok);
    }
    bench.apply("key", set(&[2; REFERENCE_BYTES], 1));
    assert_eq!(bench.store.bytes(), accounted_bytes(3, REFERENCE_BYTES, false, true));
}

#[test]
fn a_key_that_is_due_and_still_there_is_absent_to_a_write_of_the_same_shape() {
    let (condition, expiry) = (SetCondition::Always, Expiry::In(Millis(10)));
    let set = Operation::Set { value: b"value", flags: 0, condition, expiry, return_old: false };
    let mut bench = Bench::new(1 << 20);
    bench.apply("key", set);
    bench.store.begin_entry_removing(Opening::at(Millis(10)), 0);
    assert_eq!((bench.apply("key", set).number, bench.store.expired()), (0, 1));
}

#[test]
fn a_void_lookup_does_not_hold_again_after_the_table_has_grown_or_was_flushed() {
    let mut bench = Bench::new(1 << 20);
    let hash = bench.store.hash(b"key");
    let mut counts = Vec::new();
    for number in 1..=10_000 {
        match number % 5_000 {
            0 => bench.apply_unchecked("", Operation::Flush),
            _ => bench.apply_unchecked(&number.to_string(), set(b"", 0)),
        };
        counts.push(bench.store.table.changes(hash));
    }
    counts.dedup();
    for (place, count) in counts.iter().enumerate() {
        assert!(!counts[..place].contains(count), "{count:?} has come again");
    }
}
