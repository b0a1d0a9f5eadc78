//! Stores that applied the same log hold the same state: whatever their hash seed, whether or not
//! somebody waits for outcomes, and restored from a snapshot at any point.

use super::model::Model;
use super::random::Generator;
use super::{Bench, Random, settings};
use super::{cost, policy};
use crate::collections::{Action, Call, Kind, push_element};
use crate::command::{Command, Expiry, Operation, SetCondition};
use crate::entry::{EntryBuilder, EntryReader};
use crate::ids::Eviction;
use crate::ids::{Index, Millis, Version};
use crate::store::{Answer, Opening, Store, StoreSettings};

/// The index of the entry that has this place in a log.
pub(super) fn index_of(place: usize) -> Index {
    Index(place as u64 + 1)
}

/// The version that a command gives. Now and then the shard is formed anew with what it holds.
pub(super) fn version_at(index: Index, ordinal: usize) -> Version {
    Version::new(3 + index.0 / 350, index, ordinal)
}

pub(super) fn apply_entry(store: &mut Store, index: Index, bytes: &[u8], answer: Answer) {
    let entry = EntryReader::new(bytes).expect("an entry of our own");
    store.begin_entry(entry.opening());
    let mut steps = entry.steps(version_at(index, 0).epoch(), index);
    for command in entry.commands() {
        store.apply_next(&mut steps, &command, answer);
    }
}

fn snapshot_of(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.snapshot(&mut bytes);
    bytes
}

/// A change of a collection, for which any key will do: some have one, and others a string. With
/// `many` elements at times they get long enough for segments.
fn push_change(generator: &mut Generator, builder: &mut EntryBuilder, many: u64) {
    let key = generator.key();
    let random = &mut generator.random;
    let (kind, action) = random.pick(&[
        (Kind::Hash, Action::Put),
        (Kind::Hash, Action::Remove),
        (Kind::List, Action::Push),
        (Kind::List, Action::Pop),
        (Kind::Set, Action::Put),
        (Kind::Set, Action::Pop),
        (Kind::SortedSet, Action::Put),
        (Kind::SortedSet, Action::Pop),
    ]);
    let mut call = Vec::new();
    Call { numbers: [1, 0], ..Call::new(kind, action) }.encode(&mut call);
    let (count, names) = if many > 0 && random.once_in(2) { (many, 70) } else { (4, 9) };
    for _ in 0..2 * random.below(count) {
        push_element(&mut call, &(random.below(names) as f64).to_le_bytes());
    }
    let mut encoded = Vec::new();
    Command { key: &key, operation: Operation::Change { call: &call } }.encode(&mut encoded);
    builder.push(&encoded);
}

/// A log of random entries over so many keys, some of which are or become collections.
pub(super) fn random_log(seed: u64, entries: u64, keys: u64, bytes_max: u64) -> Vec<Vec<u8>> {
    random_log_with(seed, entries, keys, bytes_max, (4, 30))
}

/// The same where each entry has less than so many changes of collections, at times with so many
/// elements.
fn random_log_with(
    seed: u64,
    entries: u64,
    keys: u64,
    bytes_max: u64,
    (changes, many): (u64, u64),
) -> Vec<Vec<u8>> {
    let mut generator = Generator::new(seed, keys);
    let value_bytes_max = settings(bytes_max).value_bytes_max;
    let mut model = Model::new(bytes_max, value_bytes_max, Eviction::Lru);
    let mut builder = EntryBuilder::new();
    let mut encoded = Vec::new();
    let mut log = Vec::new();
    for place in 0..entries as usize {
        let stamp = generator.stamp(model.stamp);
        model.begin_entry(stamp);
        for ordinal in 0..generator.random.below(12) as usize {
            let command = generator.write(&model);
            encoded.clear();
            command.encode(&mut encoded);
            builder.push(&encoded);
            model.apply(version_at(index_of(place), ordinal), &command);
        }
        // The model, which only makes the commands likely ones, knows nothing of these.
        let changes = if changes > 0 { generator.random.below(changes) } else { 0 };
        for _ in 0..changes {
            push_change(&mut generator, &mut builder, many);
        }
        let key_secret = (place == 0).then_some(seed | 1);
        let opening = Opening { stamp: Millis(stamp), touches: &[], key_secret };
        log.push(builder.finish(opening).into_vec());
    }
    log
}

/// What some reads leave, on either of two replicas.
fn touches_of(random: &mut Random, stores: [&mut Store; 2]) -> Vec<u8> {
    let mut touches = Vec::new();
    for store in stores {
        for _ in 0..random.below(3) {
            let number = random.below(store.keys().max(1)) as usize;
            let Some(key) = store.keys_in_recency_order().nth(number).map(<[u8]>::to_vec) else {
                continue;
            };
            let get = Command { key: &key, operation: Operation::Get { peek: false } };
            let running = store.stamp();
            let _ = store.read(&get, running);
        }
        store.take_touches(usize::MAX, &mut touches);
    }
    touches
}

#[test]
fn replicas_agree_at_every_index_also_when_restored_from_a_snapshot() {
    for seed in 1..=6 {
        println!("seed {seed}");
        let bytes_max = 60 * cost(10, 20);
        let mut random = Random(seed);
        // What readers leave depends on the interval, which is each replica's own.
        let eviction = if seed % 2 == 0 { Eviction::Lru } else { Eviction::Sieve };
        let settings_of = |interval| StoreSettings {
            eviction,
            touch_interval: Millis(interval),
            ..settings(bytes_max)
        };
        let mut leader = Store::new(settings_of(20));
        let mut follower = Store::new(settings_of(1));
        let mut restored = Store::new(settings_of(5_000));
        let (mut restores, mut in_segments) = (0, 0);
        for (place, bytes) in random_log(seed, 1_500, 40, bytes_max).iter().enumerate() {
            let index = index_of(place);
            let context = format!("index {index}, seed {seed}");
            apply_entry(&mut leader, index, bytes, Answer::Wanted);
            apply_entry(&mut follower, index, bytes, Answer::Unwanted);
            apply_entry(&mut restored, index, bytes, Answer::Unwanted);
            let touches = touches_of(&mut random, [&mut leader, &mut follower]);
            let stamp = leader.stamp();
            let opening = Opening { touches: &touches, ..Opening::at(stamp) };
            let bytes = EntryBuilder::new().finish(opening);
            for store in [&mut leader, &mut follower, &mut restored] {
                apply_entry(store, index, &bytes, Answer::Unwanted);
            }
            let expected = snapshot_of(&leader);
            for other in [&follower, &restored] {
                assert_eq!(other.digest(), leader.digest(), "digest at {context}");
                assert!(other.keys_in_recency_order().eq(leader.keys_in_recency_order()));
                assert_eq!(other.bytes(), leader.bytes(), "bytes at {context}");
                assert_eq!(other.next_due(), leader.next_due(), "deadlines at {context}");
                assert!(snapshot_of(other) == expected, "snapshots differ at {context}");
            }
            in_segments += leader.entries.check_collections().1;
            if random.once_in(7) {
                let fresh = StoreSettings {
                    bytes_max: 1,
                    value_bytes_max: 1,
                    eviction: Eviction::Lru,
                    touch_interval: Millis(5_000),
                };
                restored = Store::restore(&expected, fresh).expect("a snapshot of our own");
                restored.check();
                restores += 1;
            }
        }
        assert!(leader.touched() > 100, "{} touches", leader.touched());
        assert!(in_segments > 500, "{in_segments} collections in segments");
        assert!(restores > 100 && leader.evicted() > 100 && leader.expired() > 100);
    }
}

#[test]
fn the_log_of_a_seed_always_leads_to_the_same_digest() {
    let bytes_max = 20 * cost(10, 20);
    for (changes, digest) in DIGESTS_OF_SEED_42 {
        let mut store = Store::new(settings(bytes_max));
        let log = random_log_with(42, 500, 40, bytes_max, (changes, 0));
        for (place, bytes) in log.iter().enumerate() {
            apply_entry(&mut store, index_of(place), bytes, Answer::Unwanted);
        }
        assert_eq!(store.digest(), digest, "replicas of two versions would differ");
    }
}

/// Without changes of collections, and with some. They change only with the random log itself, or
/// with the meaning of a log: then log entries need a new format version (`entry.rs`), because
/// replicas of two builds would part.
const DIGESTS_OF_SEED_42: [(u64, u64); 2] =
    [(0, 15_828_836_385_168_160_352), (4, 4_758_613_489_273_999_126)];

fn set(value: &[u8], flags: u32, expiry: Expiry) -> Operation<'_> {
    Operation::Set { value, flags, condition: SetCondition::Always, expiry, return_old: false }
}

/// A store with entries, deadlines, and places that entries have left.
pub(super) fn mixed() -> Bench {
    let mut bench = Bench::new(1 << 20);
    bench.at(100);
    for key in ["a", "bb", "ccc", "dddd", "e", "f"] {
        bench.apply(key, set(b"value", 1, Expiry::Never));
    }
    bench.apply("bb", set(b"12", 2, Expiry::In(Millis(500))));
    bench.apply("e", Operation::Delete { version: Version(0), return_old: false });
    bench.apply("a", Operation::Delete { version: Version(0), return_old: false });
    bench.apply("f", set(b"", 3, Expiry::At(Millis(900))));
    bench
}

#[test]
fn any_difference_of_state_shows_in_the_digest() {
    let variants: [fn(&mut Bench); 12] = [
        |_| {},
        |bench| drop(bench.apply("bb", set(b"12", 2, Expiry::In(Millis(500))))),
        |bench| drop(bench.apply("bb", set(b"12", 2, Expiry::In(Millis(501))))),
        |bench| drop(bench.apply("bb", set(b"12", 3, Expiry::In(Millis(500))))),
        |bench| drop(bench.apply("bb", set(b"13", 2, Expiry::In(Millis(500))))),
        |bench| drop(bench.apply("b", set(b"212", 2, Expiry::In(Millis(500))))),
        |bench| drop(bench.apply("ccc", set(b"value", 1, Expiry::Never))),
        |bench| bench.store.begin_entry(Opening::at(Millis(101))),
        |bench| drop(bench.apply("", Operation::Flush)),
        |bench| bench.store.bytes_max -= 1,
        |bench| bench.store.key_secret = 1,
        |bench| drop(bench.apply("", policy(Eviction::Sieve))),
    ];
    let mut digests: Vec<u64> = variants
        .iter()
        .map(|vary| {
            let mut bench = mixed();
            vary(&mut bench);
            bench.store.digest()
        })
        .collect();
    // The same uses in another order: with SIEVE that leaves no trace, with LRU it does.
    let used_in_order = |keys: [&str; 2], eviction| {
        let mut bench = mixed();
        bench.apply("", policy(eviction));
        for key in keys {
            let entry = bench.store.find(bench.store.hash(key.as_bytes()), key.as_bytes());
            bench.store.touch(entry.expect("it is there"));
        }
        bench.store.digest()
    };
    let [forth, back] = [["ccc", "dddd"], ["dddd", "ccc"]];
    digests.push(used_in_order(forth, Eviction::Sieve));
    assert_eq!(digests.last(), Some(&used_in_order(back, Eviction::Sieve)));
    digests.extend([forth, back].map(|keys| used_in_order(keys, Eviction::Lru)));
    let variants = digests.len();
    digests.sort_unstable();
    digests.dedup();
    assert_eq!(digests.len(), variants);
}
