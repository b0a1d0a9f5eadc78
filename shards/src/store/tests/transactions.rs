//! Transactions: their commands one after the other, or none of them.

use super::{Random, Seen, settings};
use crate::collections::{Action, Call, Kind, push_element};
use crate::command::{
    Command, End, ExpireCondition, Expiry, Operation, SetCondition, VALUE_BYTES_MAX,
};
use crate::entry::{EntryBuilder, EntryReader};
use crate::ids::{Index, Millis, Version};
use crate::reply::{Status, Token};
use crate::reply_item::ReplyItem;
use crate::store::{Answer, Opening, ReadOutcome, Store, StoreSettings};
use crate::strings::{PartQuestion, Sought};
use crate::transaction::{TRANSACTION_COMMANDS_MAX, answers};

fn encoded(commands: &[Command<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    commands.iter().for_each(|command| command.encode(&mut bytes));
    bytes
}

fn command<'a>(key: &'a str, operation: Operation<'a>) -> Command<'a> {
    Command { key: key.as_bytes(), operation }
}

fn set(value: &[u8]) -> Operation<'_> {
    let condition = SetCondition::Always;
    Operation::Set { value, flags: 0, condition, expiry: Expiry::Never, return_old: false }
}

/// Applies the commands as one transaction, and returns its status with all answers.
fn transact(store: &mut Store, index: u64, commands: &[Command<'_>]) -> (Status, Vec<Seen>) {
    let bytes = encoded(commands);
    let command = command("any", Operation::Transaction { commands: &bytes });
    let outcome = store.apply(Version::new(1, Index(index), 0), &command, Answer::Wanted);
    let status = outcome.status;
    let answers = answers(outcome.value.unwrap_or_default(), Token::default());
    let seen = answers.map(|(reply, value)| Seen {
        status: reply.status,
        flags: reply.flags,
        version: reply.version,
        number: reply.number,
        expires_at: reply.expires_at,
        value: value.map(<[u8]>::to_vec),
    });
    let seen = seen.collect();
    store.check();
    (status, seen)
}

#[test]
fn a_transaction_does_what_its_commands_do_one_after_the_other() {
    let mut random = Random(7);
    let stores = || Store::new(settings(1 << 20));
    let (mut together, mut unseen, mut single) = (stores(), stores(), stores());
    let operations = [
        Operation::Get { peek: false },
        Operation::Inspect { peek: true },
        set(b"17"),
        set(&[b'x'; 200]),
        Operation::Set {
            value: b"once",
            flags: 3,
            condition: SetCondition::IfAbsent,
            expiry: Expiry::In(Millis(40)),
            return_old: true,
        },
        Operation::Extend { end: End::Back, value: b"9", create: true, version: Version(0) },
        Operation::Increment { delta: 5 },
        Operation::Delete { version: Version(0), return_old: true },
        Operation::Expire {
            expiry: Expiry::In(Millis(30)),
            condition: ExpireCondition::Always,
            return_value: false,
        },
    ];
    for index in 1..1_500 {
        let names: Vec<String> = (0..random.below(12) + 1)
            .map(|_| format!("key {} {}", random.below(300), "-".repeat(random.below(40) as usize)))
            .collect();
        let commands: Vec<_> =
            names.iter().map(|name| command(name, random.pick(&operations))).collect();
        for store in [&mut together, &mut unseen, &mut single] {
            store.begin_entry(Opening::at(Millis(index * 3)));
        }
        let stamp = single.stamp();
        let expected: Vec<Seen> = (0..)
            .zip(&commands)
            .map(|(ordinal, command)| match command.operation.is_read() {
                true => match single.read(command, stamp) {
                    ReadOutcome::Done(outcome) => outcome.into(),
                    ReadOutcome::Due => panic!("due by its own stamp"),
                },
                false => {
                    let version = Version::new(1, Index(index), ordinal);
                    single.apply(version, command, Answer::Wanted).into()
                }
            })
            .collect();
        assert_eq!(transact(&mut together, index, &commands), (Status::Ok, expected));
        let bytes = encoded(&commands);
        let transaction = command("any", Operation::Transaction { commands: &bytes });
        unseen.apply(Version::new(1, Index(index), 0), &transaction, Answer::Unwanted);
        assert_eq!(together.digest(), single.digest());
        assert_eq!(unseen.digest(), single.digest(), "it matters whether somebody waits");
    }
    assert!(single.evicted() == 0 && single.expired() > 0);
}

/// An encoded write and its number of steps. Most are transactions, of which some fail at their
/// beginning, and some move an element in two steps at once.
fn some_write(random: &mut Random) -> (Vec<u8>, usize) {
    let [mut push, take, receive] = [Action::Push, Action::Move, Action::Receive].map(|action| {
        let mut call = Vec::new();
        Call::new(Kind::List, action).encode(&mut call);
        call
    });
    push_element(&mut push, b"element");
    let writes = [
        set(b"17"),
        set(&[b'x'; 200]),
        Operation::Increment { delta: 5 },
        Operation::Delete { version: Version(0), return_old: true },
        Operation::Change { call: &push },
    ];
    let mut operations = Vec::new();
    if random.once_in(4) {
        operations.push(Operation::Expect { version: Version(0), expires_at: None });
    }
    for _ in 0..random.pick(&[0, 1, 2, 3, 40]) {
        match random.below(5) {
            0 => operations.extend([&take, &receive].map(|call| Operation::Change { call })),
            1 => operations.push(Operation::Get { peek: true }),
            _ => operations.push(random.pick(&writes)),
        }
    }
    operations.push(random.pick(&writes));
    let mut commands = Vec::new();
    for &operation in &operations {
        command(&random.below(60).to_string(), operation).encode(&mut commands);
    }
    match operations.len() {
        1 => (commands, 1),
        steps => (encoded(&[command("", Operation::Transaction { commands: &commands })]), steps),
    }
}

#[test]
fn transactions_that_share_an_entry_do_what_each_does_alone_and_with_versions_of_their_own() {
    let mut random = Random(61);
    let [mut shared, mut replayed, mut alone] = [(); 3].map(|()| Store::new(settings(3_000)));
    let mut failures = 0;
    for index in (1..400).map(Index) {
        let writes: Vec<_> = (0..=random.below(12)).map(|_| some_write(&mut random)).collect();
        let mut builder = EntryBuilder::new();
        writes.iter().for_each(|(write, _)| builder.push(write));
        let bytes = builder.finish(Opening::default());
        let entry = EntryReader::new(&bytes).expect("an entry");
        crate::upkeep::replay(&mut replayed, &entry, 1, index);
        let (mut steps, mut ordinal) = (entry.steps(1, index), 0);
        for (command, (_, count)) in entry.commands().zip(&writes) {
            let expected = alone.apply(Version::new(1, index, ordinal), &command, Answer::Wanted);
            assert_eq!(shared.apply_next(&mut steps, &command, Answer::Wanted), expected);
            failures += usize::from(expected.status == Status::ConditionFailed);
            ordinal += count;
        }
        assert_eq!([shared.digest(), replayed.digest()], [alone.digest(); 2], "entry {index}");
        shared.check();
    }
    assert!(failures > 0 && shared.evicted() > 0, "the commands were too tame");
}

#[test]
fn nothing_of_a_transaction_happens_where_an_expectation_does_not_hold() {
    let mut store = Store::new(settings(20_000));
    store.begin_entry(Opening::at(Millis(1)));
    let expiry = Expiry::At(Millis(90));
    let expire =
        Operation::Expire { expiry, condition: ExpireCondition::Always, return_value: false };
    let commands = [command("a", set(b"1")), command("a", expire)];
    let (status, seen) = transact(&mut store, 1, &commands);
    let version = seen[0].version;
    assert_eq!(status, Status::Ok);
    let expect =
        |key, version| command(key, Operation::Expect { version, expires_at: Some(Millis(90)) });
    let change = [command("a", set(b"2")), command("b", set(b"2"))];
    let refused = [
        [expect("a", Version(0)), expect("b", Version(0))],
        [expect("a", Version(version.0 + 1)), expect("b", Version(0))],
        [expect("a", version), expect("b", version)],
    ];
    for (index, expectations) in (2..).zip(refused) {
        let digest = store.digest();
        let commands = [&expectations[..], &change].concat();
        let outcome = transact(&mut store, index, &commands);
        assert_eq!(outcome, (Status::ConditionFailed, Vec::new()));
        assert_eq!(store.digest(), digest);
    }
    let without = command("a", Operation::Expect { version, expires_at: None });
    let (status, _) = transact(&mut store, 8, &[without, change[0]]);
    assert_eq!(status, Status::ConditionFailed, "another deadline is a change");
    let holding = [expect("a", version), expect("b", Version(0))];
    let (status, seen) = transact(&mut store, 9, &[&holding[..], &change].concat());
    assert_eq!((status, seen.len()), (Status::Ok, 2), "expectations have no answers");
    assert!(seen[0].version != version && seen[0].version != seen[1].version);
}

#[test]
fn nothing_that_a_transaction_works_on_is_evicted_before_its_end() {
    let mut store = Store::new(settings(2_000));
    store.begin_entry(Opening::at(Millis(1)));
    transact(&mut store, 1, &[command("counter", set(b"41"))]);
    for number in 0..20 {
        let key = format!("other {number}");
        transact(&mut store, 2 + number, &[command(&key, set(&[0; 60]))]);
    }
    // It is the next to go, and the first command needs room.
    let increment = command("counter", Operation::Increment { delta: 1 });
    let (_, seen) = transact(&mut store, 50, &[command("new", set(&[0; 250])), increment]);
    assert_eq!(seen[1].number, 42);
    assert!(store.evicted() > 0 && !store.is_above_limit());
}

#[test]
fn values_that_are_too_long_together_are_left_out_of_the_answers() {
    let value_bytes_max = VALUE_BYTES_MAX as u64;
    let mut store = Store::new(StoreSettings { value_bytes_max, ..settings(1 << 30) });
    store.begin_entry(Opening::at(Millis(1)));
    let long = vec![b'x'; VALUE_BYTES_MAX / 4];
    transact(&mut store, 1, &[command("a", set(&long))]);
    let get = command("a", Operation::Get { peek: false });
    let (status, seen) = transact(&mut store, 2, &[get; 6]);
    let statuses: Vec<_> = seen.iter().map(|seen| seen.status).collect();
    assert_eq!(status, Status::Ok);
    assert_eq!(statuses, [[Status::Ok; 3], [Status::AnswersTooLong; 3]].concat());
}

#[test]
fn reads_that_are_given_up_as_too_long_count_as_answers() {
    let mut store = Store::new(settings(1 << 30));
    store.begin_entry(Opening::at(Millis(1)));
    let (mut add, mut pick) = (Vec::new(), Vec::new());
    Call::new(Kind::Set, Action::Put).encode(&mut add);
    push_element(&mut add, &[1; 100]);
    Call { numbers: [-5_000_000, 1], ..Call::new(Kind::Set, Action::Pick) }.encode(&mut pick);
    transact(&mut store, 1, &[command("s", Operation::Change { call: &add })]);
    let pick = command("s", Operation::Ask { call: &pick, peek: true });
    let (_, seen) = transact(&mut store, 2, &[pick; 20]);
    let statuses = [seen[0].status, seen[19].status];
    assert_eq!(statuses, [Status::Overflow, Status::AnswersTooLong]);
}

#[test]
fn bits_that_are_counted_count_as_answers() {
    let value_bytes_max = VALUE_BYTES_MAX as u64;
    let mut store = Store::new(StoreSettings { value_bytes_max, ..settings(1 << 30) });
    store.begin_entry(Opening::at(Millis(1)));
    transact(&mut store, 1, &[command("a", set(&vec![1; VALUE_BYTES_MAX / 2]))]);
    let question = PartQuestion { sought: Sought::Count, range: [0, -1], is_in_bits: false };
    let question = question.encode();
    let count = command("a", Operation::Examine { question: &question, peek: true });
    let (_, seen) = transact(&mut store, 2, &[count; 12]);
    let statuses: Vec<_> = seen.iter().map(|seen| seen.status).collect();
    assert_eq!(statuses, [&[Status::Ok; 9][..], &[Status::AnswersTooLong; 3]].concat());
}

#[test]
fn what_has_no_place_in_a_transaction_is_refused() {
    let is_one = |commands: &[u8]| {
        let mut bytes = Vec::new();
        command("any", Operation::Transaction { commands }).encode(&mut bytes);
        let checked = Command::check(&bytes);
        assert_eq!(checked, Command::decode(&bytes).map(|(_, length)| length));
        checked.is_ok()
    };
    let good = command("a", set(b"1"));
    let expect = command("a", Operation::Expect { version: Version(1), expires_at: None });
    assert!(is_one(&encoded(&[expect, good])) && !is_one(&encoded(&[good, expect])));
    assert!(!is_one(b"") && !is_one(&encoded(&[good])[1..]));
    assert!(is_one(&encoded(&vec![good; TRANSACTION_COMMANDS_MAX])));
    assert!(!is_one(&encoded(&vec![good; TRANSACTION_COMMANDS_MAX + 1])));
    for operation in [
        Operation::Flush,
        Operation::KeyCount,
        Operation::GetStart { halvings: 0, peek: false },
        Operation::Stage { stage: Version(0), offset: 0, total: 4, value: b"part" },
    ] {
        assert!(!is_one(&encoded(&[good, command("", operation)])), "{operation:?}");
    }
    // Each is within the one before: what looks into it must not go as deep.
    assert!(!is_one(&nested(Operation::Transaction { commands: b"" })));
    assert!(!is_one(&nested(Operation::ReadTransaction { commands: b"" })));
    let reads = |commands: &[u8]| {
        Command::check(&encoded(&[command("", Operation::ReadTransaction { commands })])).is_ok()
    };
    let get = command("a", Operation::Get { peek: false });
    assert!(reads(&encoded(&[get, get])) && !reads(b""));
    assert!(!reads(&encoded(&[get, good])) && !reads(&encoded(&[expect, get])));
}

/// Very many of an `empty` transaction, each within the one before.
fn nested(empty: Operation<'_>) -> Vec<u8> {
    let nested = 300_000;
    let mut head = encoded(&[command("", empty)]);
    let head_len = head.len();
    let mut bytes = Vec::with_capacity(nested * head_len);
    for depth in (0..nested).rev() {
        head[4..8].copy_from_slice(&((depth * head_len) as u32).to_le_bytes());
        bytes.extend_from_slice(&head);
    }
    bytes
}

#[test]
fn reads_together_see_what_a_transaction_sees_and_wait_while_any_key_is_due() {
    let mut store = Store::new(settings(1 << 20));
    let brief = Operation::Set {
        value: b"2",
        flags: 0,
        condition: SetCondition::Always,
        expiry: Expiry::In(Millis(50)),
        return_old: false,
    };
    transact(&mut store, 1, &[command("a", set(b"1")), command("b", brief)]);
    let reads = ["a", "absent", "b"].map(|key| command(key, Operation::Get { peek: false }));
    let commands = encoded(&reads);
    let (stamp, version) = (store.stamp(), Version::new(1, Index(2), 0));
    let logged = command("", Operation::Transaction { commands: &commands });
    let expected = store.apply(version, &logged, Answer::Wanted).value.map(<[u8]>::to_vec);
    let together = command("", Operation::ReadTransaction { commands: &commands });
    let ReadOutcome::Done(outcome) = store.read(&together, stamp) else { panic!("nothing is due") };
    assert_eq!((outcome.status, outcome.value), (Status::Ok, expected.as_deref()));
    let counted = (store.hits(), store.misses());
    assert!(matches!(store.read(&together, Millis(stamp.0 + 50)), ReadOutcome::Due));
    assert_eq!((store.hits(), store.misses()), counted, "they are counted when they run again");
}

#[test]
fn reads_together_tell_the_time_of_a_shard_that_was_written() {
    let mut store = Store::new(settings(1 << 20));
    let commands = encoded(&[command("absent", Operation::Inspect { peek: true })]);
    let told = |store: &mut Store, running| {
        let together = command("", Operation::ReadTransaction { commands: &commands });
        let ReadOutcome::Done(outcome) = store.read(&together, running) else { panic!("due") };
        // Only both together travel to another core.
        ReplyItem::of(0, &outcome).to_reply(Token::default()).expires_at
    };
    assert_eq!(told(&mut store, Millis(7)), None);
    store.begin_entry(Opening::at(Millis(100)));
    let later = Millis(store.stamp().0 + 7);
    assert_eq!(told(&mut store, later), Some(later));
    assert_eq!(told(&mut store, Millis(0)), Some(store.stamp()));
}
