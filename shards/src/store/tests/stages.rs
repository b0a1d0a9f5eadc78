//! Values that come in parts: as if they had been set at once, unseen before, and alike on every
//! replica whatever becomes of them on the way.

use super::replicas::{apply_entry, version_at};
use super::{Bench, Random, Seen, settings};
use crate::collections::{Action, Call, Kind, push_element};
use crate::command::{
    Command, Expiry, Operation, PART_BYTES_MAX, PART_BYTES_MIN, SetCondition, VALUE_BYTES_MAX,
    WHOLE_BYTES_MAX,
};
use crate::entry::EntryBuilder;
use crate::ids::{Eviction, Index, Millis, Version};
use crate::reply::Status;
use crate::store::{Opening, STAGE_LIFE, STAGES_MAX, SnapshotProgress, Store, StoreSettings};

pub(super) const ROOM: u64 = 64 << 20;

fn roomy(bytes_max: u64) -> StoreSettings {
    StoreSettings { value_bytes_max: VALUE_BYTES_MAX as u64, ..settings(bytes_max) }
}

pub(super) fn bench(bytes_max: u64) -> Bench {
    let mut bench = Bench { store: Store::new(roomy(bytes_max)), version: 0 };
    bench.at(1_000);
    bench
}

/// Bytes of which no part is like another.
fn bytes(length: usize, seed: u64) -> Vec<u8> {
    let mut random = Random(seed);
    let words = std::iter::repeat_with(|| random.next().to_le_bytes()).flatten();
    words.take(length).collect()
}

fn stage(stage: Version, offset: usize, total: usize, value: &[u8]) -> Operation<'_> {
    Operation::Stage { stage, offset: offset as u32, total: total as u32, value }
}

fn publish(stage: Version) -> Operation<'static> {
    Operation::Publish {
        stage,
        flags: 7,
        condition: SetCondition::Always,
        expiry: Expiry::Never,
        return_old: false,
    }
}

/// Stages a whole value in parts of some length, and returns the stage's name.
fn stage_all(bench: &mut Bench, key: &str, value: &[u8], part_len: usize) -> Version {
    let mut name = Version(0);
    for (number, part) in value.chunks(part_len).enumerate() {
        let offset = number * part_len;
        let seen = bench.apply(key, stage(name, offset, value.len(), part));
        assert_eq!((seen.status, seen.number as usize), (Status::Ok, offset + part.len()));
        assert!(name == Version(0) || name == seen.version, "a stage keeps its name");
        name = seen.version;
    }
    name
}

#[test]
fn a_value_that_came_in_parts_is_as_if_it_had_been_set_at_once() {
    let (mut at_once, mut in_parts) = (bench(ROOM), bench(ROOM));
    let mut random = Random(1);
    let conditions = [SetCondition::Always, SetCondition::IfAbsent, SetCondition::IfPresent];
    let expiries = [
        Expiry::Never,
        Expiry::Keep,
        Expiry::In(Millis(1_000)),
        Expiry::At(Millis(5)),
        Expiry::In(Millis(u64::MAX)),
    ];
    for round in 0..400_u64 {
        let key = random.pick(&["a", "b", "c"]);
        let value = bytes(PART_BYTES_MIN + random.below(90_000) as usize, round);
        let (condition, expiry) = (random.pick(&conditions), random.pick(&expiries));
        let (flags, return_old) = (random.below(3) as u32, random.once_in(2));
        let set = Operation::Set { value: &value, flags, condition, expiry, return_old };
        let expected = at_once.apply_unchecked(key, set);
        let part_len = PART_BYTES_MIN + random.below(40_000) as usize;
        let stage = stage_all(&mut in_parts, key, &value, part_len);
        let publish = Operation::Publish { stage, flags, condition, expiry, return_old };
        let seen = in_parts.apply(key, publish);
        let without_version = |seen: Seen| Seen { version: Version(0), ..seen };
        assert_eq!(without_version(seen), without_version(expected), "round {round}");
        for key in ["a", "b", "c"] {
            let (one, other) = (at_once.get(key), in_parts.get(key));
            assert_eq!(without_version(other), without_version(one), "{key} in round {round}");
        }
        assert_eq!(in_parts.store.bytes(), at_once.store.bytes());
        if random.once_in(5) {
            let stamp = in_parts.store.stamp().0 + random.below(900);
            at_once.at(stamp);
            in_parts.at(stamp);
        }
    }
}

#[test]
fn nobody_sees_a_value_before_it_is_published() {
    let mut bench = bench(ROOM);
    let value = bytes(10_000, 1);
    let name = stage_all(&mut bench, "key", &value, 4_000);
    assert_eq!(bench.get("key").status, Status::NotFound);
    assert_eq!((bench.read("", Operation::KeyCount).number, bench.store.keys()), (0, 0));
    assert_eq!(bench.apply("key", publish(name)).status, Status::Ok);
    assert_eq!(bench.get("key").value, Some(value));
    assert_eq!(bench.read("", Operation::KeyCount).number, 1);
    assert_eq!(bench.apply("key", publish(name)).status, Status::Incomplete, "only once");
}

#[test]
fn a_value_of_which_a_part_is_missing_is_not_stored() {
    let value = bytes(9_000, 2);
    let total = value.len();
    let begin = |bench: &mut Bench| {
        bench.apply("key", stage(Version(0), 0, total, &value[..3_000])).version
    };
    let mut bench = bench(ROOM);
    let name = begin(&mut bench);
    for (offset, total) in [(6_000, total), (0, total), (2_999, total), (3_000, total + 1)] {
        let seen = bench.apply("key", stage(name, offset, total, &value[..3_000]));
        let expected = if offset == 0 { Status::Invalid } else { Status::Incomplete };
        assert_eq!(seen.status, expected, "a part at {offset} of {total}");
    }
    let seen = bench.apply("other", stage(name, 3_000, total, &value[3_000..6_000]));
    assert_eq!(seen.status, Status::Incomplete, "under another key");
    assert_eq!(bench.apply("key", publish(name)).status, Status::Incomplete);
    assert_eq!(bench.get("key").status, Status::NotFound);
    let seen = bench.apply("key", stage(name, 3_000, total, &value[3_000..6_000]));
    assert_eq!(seen.status, Status::Incomplete, "it is gone");
    assert_eq!(bench.store.bytes(), 0);
    let short = stage(Version(0), 0, total, &value[..PART_BYTES_MIN - 1]);
    assert_eq!(bench.apply("key", short).status, Status::Invalid);
    let beyond = stage(Version(0), 0, 2_500, &value[..3_000]);
    assert_eq!(bench.apply("key", beyond).status, Status::Invalid);
    let too_large = stage(Version(0), 0, VALUE_BYTES_MAX + 1, &value[..3_000]);
    assert_eq!(bench.apply("key", too_large).status, Status::TooLarge);
}

#[test]
fn which_of_two_values_is_on_its_way_shows_in_the_digest() {
    let value = bytes(5_000, 8);
    let digest_with_staged = |staged: usize| {
        let mut bench = bench(ROOM);
        for (number, key) in ["one", "two"].into_iter().enumerate() {
            // The same entry in everything but that it is a stage.
            let set = Operation::Set {
                value: &value,
                flags: value.len() as u32,
                condition: SetCondition::Always,
                expiry: Expiry::In(STAGE_LIFE),
                return_old: false,
            };
            let stage = stage(Version(0), 0, value.len(), &value);
            bench.apply(key, if number == staged { stage } else { set });
        }
        (bench.store.keys(), bench.store.bytes(), bench.store.digest())
    };
    let (first, second) = (digest_with_staged(0), digest_with_staged(1));
    assert_eq!((first.0, first.1), (second.0, second.1));
    assert_ne!(first.2, second.2);
}

#[test]
fn parts_are_written_where_they_stay() {
    let mut bench = bench(ROOM);
    let value = bytes(1 << 20, 3);
    let name = bench.apply("key", stage(Version(0), 0, value.len(), &value[..5_000])).version;
    let place = |bench: &Bench| {
        let entry = bench.store.order.oldest();
        bench.store.entries.get(entry).data().as_ptr()
    };
    let first = place(&bench);
    bench.apply("key", stage(name, 5_000, value.len(), &value[5_000..]));
    assert_eq!(bench.apply("key", publish(name)).status, Status::Ok);
    assert_eq!(place(&bench), first);
}

#[test]
fn what_nobody_goes_on_with_is_gone_after_a_while_and_makes_room_before() {
    let mut bench = bench(100_000);
    let value = bytes(60_000, 4);
    let name = stage_all(&mut bench, "left", &value, 20_000);
    bench.at(1_000 + STAGE_LIFE.0 - 1);
    assert_eq!(bench.store.expired(), 0);
    bench.at(1_000 + STAGE_LIFE.0);
    assert_eq!((bench.store.expired(), bench.store.bytes()), (1, 0));
    assert_eq!(bench.apply("left", publish(name)).status, Status::Incomplete);
    let evicted = stage_all(&mut bench, "evicted", &value, 20_000);
    let published = stage_all(&mut bench, "published", &value, 20_000);
    assert_eq!(bench.apply("evicted", publish(evicted)).status, Status::Incomplete);
    assert_eq!(bench.apply("published", publish(published)).status, Status::Ok);
    let flushed = stage_all(&mut bench, "flushed", &value[..5_000], 5_000);
    bench.apply("", Operation::Flush);
    assert_eq!(bench.apply("flushed", publish(flushed)).status, Status::Incomplete);
}

#[test]
fn a_shard_has_so_many_stages_and_not_one_more() {
    let mut bench = bench(ROOM);
    let value = bytes(5_000, 5);
    let names: Vec<_> =
        (0..STAGES_MAX).map(|_| stage_all(&mut bench, "key", &value, 5_000)).collect();
    let one_more = stage(Version(0), 0, value.len(), &value);
    assert_eq!(bench.apply("key", one_more).status, Status::Overloaded);
    assert_eq!(bench.apply("key", publish(names[9])).status, Status::Ok);
    assert_eq!(bench.apply("key", one_more).status, Status::Ok);
}

#[test]
fn a_value_is_read_in_parts_while_it_is_the_same() {
    let mut bench = bench(ROOM);
    let value = bytes(WHOLE_BYTES_MAX + 5, 6);
    let name = stage_all(&mut bench, "key", &value, PART_BYTES_MAX);
    let version = bench.apply("key", publish(name)).version;
    let part =
        |version, offset: usize| Operation::GetPart { version, offset: offset as u32, peek: false };
    let start = |halvings| Operation::GetStart { halvings, peek: false };
    let mut gathered = Vec::new();
    while gathered.len() < value.len() {
        let operation = match gathered.len() {
            0 => start(0),
            offset => part(version, offset),
        };
        let seen = bench.read("key", operation);
        assert_eq!((seen.status, seen.flags, seen.version), (Status::Ok, 7, version));
        assert_eq!(seen.number as usize, value.len());
        gathered.extend(seen.value.expect("a part"));
    }
    assert!(gathered == value);
    assert_eq!(bench.store.hits(), 1, "it was found once");
    assert_eq!(bench.read("key", part(version, value.len() + 1)).value, Some(Vec::new()));
    let seen = bench.read("key", part(Version(version.0 + 1), 0));
    assert_eq!((seen.status, seen.value), (Status::ConditionFailed, None));
    assert_eq!(bench.read("absent", start(0)).status, Status::NotFound);
}

/// What a client of the random log is in the middle of.
struct Upload {
    key: String,
    name: Version,
    value: Vec<u8>,
    sent: usize,
}

/// Entries in which some clients send long values in parts, give up or begin anew, and others write
/// short ones.
fn random_entry(random: &mut Random, uploads: &mut Vec<Upload>, index: Index) -> Vec<u8> {
    let mut builder = EntryBuilder::new();
    let mut encoded = Vec::new();
    for ordinal in 0..1 + random.below(4) as usize {
        encoded.clear();
        let mut push = |key: &str, operation: Operation<'_>| {
            Command { key: key.as_bytes(), operation }.encode(&mut encoded);
        };
        let key = format!("key{}", random.below(9));
        match random.below(20) {
            0..3 => {
                let value = bytes(PART_BYTES_MIN + random.below(50_000) as usize, index.0);
                let sent = PART_BYTES_MIN + random.below(3_000) as usize;
                let sent = sent.min(value.len());
                push(&key, stage(Version(0), 0, value.len(), &value[..sent]));
                uploads.push(Upload { key, name: version_at(index, ordinal), value, sent });
            }
            3..14 if !uploads.is_empty() => {
                let place = random.below(uploads.len() as u64) as usize;
                let upload = &mut uploads[place];
                if upload.sent == upload.value.len() || random.once_in(20) {
                    push(&upload.key, publish(upload.name));
                    uploads.swap_remove(place);
                } else {
                    let part = 1 + random.below(20_000) as usize;
                    let end = (upload.sent + part).min(upload.value.len());
                    let (sent, total) = (upload.sent, upload.value.len());
                    push(&upload.key, stage(upload.name, sent, total, &upload.value[sent..end]));
                    upload.sent = end;
                }
            }
            14 => push("", Operation::Flush),
            _ => {
                let value = bytes(random.below(3_000) as usize, index.0);
                let (condition, expiry) = (SetCondition::Always, Expiry::In(Millis(400)));
                let set = Operation::Set {
                    value: &value,
                    flags: 0,
                    condition,
                    expiry,
                    return_old: false,
                };
                push(&key, set);
            }
        }
        builder.push(&encoded);
    }
    builder.finish(Opening::at(Millis(1_000 + index.0 * 40))).into_vec()
}

#[test]
fn replicas_agree_on_values_on_their_way_also_when_restored_from_a_snapshot() {
    for seed in 1..=6 {
        println!("seed {seed}");
        let eviction = if seed % 2 == 0 { Eviction::Lru } else { Eviction::Sieve };
        let settings = StoreSettings { eviction, ..roomy(110_000) };
        let (mut random, mut uploads) = (Random(seed), Vec::new());
        let (mut leader, mut other) = (Store::new(settings), Store::new(settings));
        let (mut snapshot, mut log) = (Vec::new(), Vec::new());
        let (mut with_stages, mut restores) = (0, 0);
        leader.begin_snapshot();
        for index in 1..3_000 {
            let entry = random_entry(&mut random, &mut uploads, Index(index));
            for store in [&mut leader, &mut other] {
                apply_entry(store, Index(index), &entry, super::Answer::Unwanted);
            }
            log.push((Index(index), entry));
            assert_eq!(leader.digest(), other.digest(), "index {index}, seed {seed}");
            // A snapshot in pieces, while stages grow, end and are given up.
            if leader.snapshot_chunk(&mut snapshot, 30_000) == SnapshotProgress::Done {
                other = Store::restore(&snapshot, settings).expect("a snapshot of our own");
                other.check();
                with_stages += usize::from(other.stages.len() > 0);
                for (index, entry) in log.drain(..) {
                    apply_entry(&mut other, index, &entry, super::Answer::Unwanted);
                }
                assert_eq!(leader.digest(), other.digest(), "restored at {index}, seed {seed}");
                other.check();
                restores += 1;
                snapshot.clear();
                assert!(leader.begin_snapshot());
            }
        }
        leader.check();
        assert!(with_stages > 20 && restores > with_stages, "{with_stages} of {restores}");
        assert!(leader.evicted() > 100, "{}", leader.evicted());
    }
}

#[test]
fn a_staged_value_that_finds_its_key_taken_leaves_a_touch() {
    let (mut bench, value) = (bench(ROOM), bytes(2 * PART_BYTES_MIN, 1));
    let mut set_if_absent_at = |stamp| {
        bench.at(stamp);
        let stage = stage_all(&mut bench, "key", &value, PART_BYTES_MIN);
        let (condition, expiry) = (SetCondition::IfAbsent, Expiry::Never);
        let publish = Operation::Publish { stage, flags: 0, condition, expiry, return_old: false };
        let (status, mut touches) = (bench.apply("key", publish).status, Vec::new());
        bench.store.take_touches(usize::MAX, &mut touches);
        (status, touches.len() / crate::store::TOUCH_BYTES)
    };
    assert_eq!(set_if_absent_at(1_000), (Status::Ok, 0));
    set_if_absent_at(7_000);
    assert_eq!(set_if_absent_at(13_000), (Status::Exists, 1));
}

#[test]
fn a_staged_value_that_is_refused_leaves_nothing_behind() {
    let mut bench = bench(ROOM);
    let mut add = Vec::new();
    Call::new(Kind::Set, Action::Put).encode(&mut add);
    push_element(&mut add, b"member");
    bench.apply("key", Operation::Change { call: &add });
    let name = stage_all(&mut bench, "key", &bytes(2 * PART_BYTES_MIN, 1), PART_BYTES_MIN);
    let Operation::Publish { stage, flags, condition, expiry, .. } = publish(name) else { return };
    let publish = Operation::Publish { stage, flags, condition, expiry, return_old: true };
    assert_eq!(bench.apply("key", publish).status, Status::WrongKind);
    assert_eq!(bench.store.stages.len(), 0);
    assert_eq!(bench.get("key").flags, Kind::Set.flags());
}
