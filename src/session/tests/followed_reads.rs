//! Reads that a write of their key follows: asked for once, and no more at a time than fit.

use std::rc::Rc;

use proto::limits::OUTPUT_BYTES_MAX;
use proto::memcached::{self, ReturnKey};
use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::{Status, Token};

use super::Rig;
use super::long_reads::bulk;
use super::long_writes::pattern;
use crate::session::replies::QUESTIONS_MAX;
use crate::session::{CoreReads, PortKind};

const VALUE_BYTES: usize = 900_000;
/// So many of those are more than a connection may owe.
const KEYS: usize = OUTPUT_BYTES_MAX / VALUE_BYTES + 10;

/// `text` for each of so many keys, which stands where it has `#`.
fn each(keys: usize, text: &str) -> String {
    (0..keys).map(|key| text.replace('#', &key.to_string())).collect()
}

/// A connection that has said nothing yet, where so many keys have this value.
fn filled(keys: usize, value: &[u8]) -> Rig {
    let [mut writer, mut rig] = [(); 2].map(|()| Rig::new(PortKind::AnyCore));
    writer.facts.value_bytes_max = writer.facts.value_bytes_max.max(value.len());
    for key in 0..keys {
        assert_eq!(writer.request(&[b"SET", key.to_string().as_bytes(), value]), "+OK\r\n");
    }
    (rig.engine, rig.facts) = (writer.engine, writer.facts);
    rig.engine.log.clear();
    rig
}

#[test]
fn a_read_that_comes_with_the_write_behind_it_is_asked_for_once() {
    for (input, peek) in [("", false), ("CLIENT NO-TOUCH ON\r\n", true)] {
        let mut rig = filled(2, b"value");
        rig.feed(format!("{input}{}GET 0\r\nEXPIRE 0 9\r\n", "GET 1\r\n".repeat(9)).as_bytes());
        let [.., other, read, _] = rig.requests.requests() else { panic!("too few") };
        assert_eq!(rig.requests.requests().len(), 11);
        let mut whole = Vec::new();
        Command { key: b"0", operation: Operation::Get { peek } }.encode(&mut whole);
        assert_eq!(rig.requests.command_bytes(read), whole);
        let (other, _) = Command::decode(rig.requests.command_bytes(other)).expect("a command");
        assert!(matches!(other.operation, Operation::GetStart { .. }));
    }
}

#[test]
fn a_read_that_has_left_is_asked_for_again_and_who_has_its_position_now_is_left_alone() {
    let mut rig = filled(1, b"value");
    rig.feed(b"GET 0\r\n");
    rig.requests.clear();
    let read = Command { key: b"0", operation: Operation::GetStart { halvings: 0, peek: false } };
    rig.requests.push(ShardId(0), Token { connection: 8, ..Token::default() }, false, &read);
    rig.feed(b"DEL 0\r\n");
    rig.engine.run(&rig.requests, rig.now.wall);
    assert_eq!(rig.engine.log[..2], ["get start", "get"]);
}

#[test]
fn who_reads_long_values_and_removes_them_gets_them_all() {
    let value = pattern(VALUE_BYTES, 1);
    let (reads, all) = (each(KEYS, "GET #\r\n"), bulk(&value).repeat(KEYS));
    let in_turn = [bulk(&value), b":1\r\n".to_vec()].concat().repeat(KEYS);
    let cases = [
        (each(KEYS, "GET #\r\nDEL #\r\n"), &in_turn),
        (format!("{reads}{}", each(KEYS, "DEL #\r\n")), &all),
        (format!("{reads}DEL{}\r\n", each(KEYS, " #")), &all),
        (format!("{reads}MULTI\r\n{}EXEC\r\n", each(KEYS, "DEL #\r\n")), &all),
        (format!("{reads}FLUSHALL\r\n"), &all),
        (format!("{}DEL 0\r\n", "GET 0\r\n".repeat(KEYS)), &all),
    ];
    for (number, (input, expected)) in cases.into_iter().enumerate() {
        let mut rig = filled(KEYS, &value);
        assert!(rig.exchange(input.as_bytes()).starts_with(expected), "case {number}");
        assert_eq!(rig.command("EXISTS 0"), ":0\r\n", "case {number}");
    }
}

#[test]
fn fewer_are_under_way_at_first_where_values_may_be_longer() {
    let value = vec![b'v'; 16 << 20];
    let pairs = "GET 1\r\nPERSIST 1\r\n".repeat(4);
    for input in ["GET 0\r\n".repeat(5) + "DEL 0\r\n", format!("GET 0\r\n{pairs}")] {
        assert_eq!(filled(2, &value).exchange(input.as_bytes()).len() / value.len(), 5);
    }
}

#[test]
fn as_many_are_under_way_later_where_values_may_be_longer_and_are_not() {
    let mut rig = filled(1, b"value");
    rig.facts.value_bytes_max = 16 << 20;
    let counts = [(); 4].map(|()| {
        let count = ask(&mut rig);
        rig.exchange(b"");
        count
    });
    assert_eq!(counts, [1, 16, QUESTIONS_MAX, QUESTIONS_MAX]);
}

#[test]
fn short_values_before_writes_and_short_answers_to_others_say_nothing_of_each_other() {
    let value = pattern(VALUE_BYTES, 1);
    for (short, long) in
        [("GET k\r\nDEL k\r\n", "GETDEL #\r\n"), ("GETDEL k\r\n", "GET #\r\nDEL #\r\n")]
    {
        let mut rig = filled(KEYS, &value);
        rig.exchange(short.repeat(8).as_bytes());
        rig.feed(each(KEYS, long).as_bytes());
        assert!(rig.requests.requests().len() <= 16, "{long:?}");
        assert_eq!(rig.exchange(b"").len() / VALUE_BYTES, KEYS, "{long:?}");
    }
}

#[test]
fn no_more_are_asked_for_since_there_was_no_room_for_those_before() {
    // A core has room for 32 answers of which nothing is known.
    for (failure, next) in [(Status::Overloaded, 8), (Status::ReadTimeout, 32)] {
        let mut rig = filled(1, b"value");
        rig.fail_with(Some(failure));
        assert_eq!(ask(&mut rig), 8);
        rig.exchange(b"");
        assert_eq!(ask(&mut rig), next, "{failure:?}");
    }
}

#[test]
fn a_write_waits_neither_for_few_reads_nor_for_those_of_other_keys() {
    for input in [
        format!("{}DEL{}\r\n", each(16, "GET #\r\n"), each(16, " #")),
        format!("{}DEL k\r\nMULTI\r\n{0}DEL k\r\nEXEC\r\n", each(200, "GET #\r\n")),
    ] {
        assert_eq!(filled(0, b"").feed(input.as_bytes()).consumed, input.len());
    }
}

/// Lets a connection ask as many reads with a write behind them as it may. Returns how many.
fn ask(rig: &mut Rig) -> usize {
    let mut count = 0;
    while rig.session.wants_input() {
        rig.feed(b"GET 0\r\nPERSIST 0\r\n");
        count += 1;
    }
    count
}

#[test]
fn the_longer_the_values_and_the_more_who_read_them_the_fewer_are_under_way() {
    let core = Rc::<CoreReads>::default();
    let used_to = |bytes| {
        let mut rig = Rig::sharing(PortKind::AnyCore, core.clone());
        rig.engine = filled(1, &vec![b'v'; bytes]).engine;
        assert_eq!(ask(&mut rig), 8);
        rig.exchange(b"");
        rig
    };
    let (mut crowd, mut modest) = ([500_000; 6].map(used_to), used_to(100));
    assert_eq!(crowd.each_mut().map(ask), [16, 16, 16, 16, 4, 1]);
    assert_eq!(ask(&mut modest), QUESTIONS_MAX);
}

#[test]
fn a_read_gives_its_room_back_however_it_ends() {
    for (bytes, failure) in [(9, None), (VALUE_BYTES, None), (9, Some(Status::ReadTimeout))] {
        for has_left in [false, true] {
            let mut rig = filled(1, &vec![b'v'; bytes]);
            rig.fail_with(failure);
            rig.feed(b"GET 0\r\n");
            let mut starts = Vec::new();
            if has_left {
                starts = rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall);
            }
            rig.feed(b"DEL 0\r\n");
            starts.into_iter().for_each(|(reply, value)| rig.reply(reply, value.as_deref()));
            rig.exchange(b"");
            assert_eq!(ask(&mut rig), if bytes == VALUE_BYTES { 9 } else { 16 });
        }
    }
}

#[test]
fn a_write_of_the_binary_protocol_waits_as_well_and_what_follows_it_does_not() {
    let encode = |command| {
        let mut input = Vec::new();
        memcached::Request::new(command, 0).encode(&mut input).expect("a request");
        input
    };
    let reads = encode(memcached::Command::Get { key: b"0", return_key: ReturnKey::No }).repeat(20);
    let flush = memcached::Command::Flush { expiration: None };
    for write in [memcached::Command::Delete { key: b"0" }, flush] {
        let mut rig = filled(1, b"value");
        assert_eq!(rig.feed(&[&reads[..], &encode(write)].concat()).consumed, reads.len());
        assert!(!rig.session.wants_input());
        rig.answer();
        rig.feed(&reads);
        assert!(rig.pending.is_empty());
    }
}

#[test]
fn a_write_follows_as_many_reads_as_there_is_room_for_among_the_questions() {
    for (reads, waits) in [(QUESTIONS_MAX - 1, false), (QUESTIONS_MAX, true)] {
        let mut rig = filled(1, b"value");
        rig.exchange(&b"GET k\r\nDEL k\r\n".repeat(8));
        rig.feed(format!("GET k\r\nDEL k\r\n{}DEL 0\r\n", "GET 0\r\n".repeat(reads)).as_bytes());
        assert_eq!(!rig.pending.is_empty(), waits);
    }
}

#[test]
fn lmpop_waits_for_more_reads_of_its_key_than_it_may_follow() {
    let mut rig = filled(1, b"value");
    rig.feed(format!("{}LMPOP 1 0 LEFT\r\n", "GET 0\r\n".repeat(QUESTIONS_MAX)).as_bytes());
    assert_eq!(rig.pending, b"LMPOP 1 0 LEFT\r\n");
}

#[test]
fn long_values_that_follow_short_ones_are_refused_only_where_the_connection_would_be_closed() {
    let mut rig = filled(1, &vec![b'v'; VALUE_BYTES]);
    rig.session.connection.replies.use_up_credit();
    rig.exchange(&b"GET k\r\nSET k short\r\n".repeat(8));
    rig.feed(&b"GET 0\r\nPERSIST 0\r\n".repeat(KEYS));
    rig.feed(format!("{}GET k\r\n", "GET 0\r\n".repeat(300)).as_bytes());
    for (reply, value) in rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall) {
        rig.reply(reply, value.as_deref());
    }
    assert!(rig.session.unsent_bytes() > OUTPUT_BYTES_MAX - (2 << 20));
    assert!(rig.exchange(b"").ends_with(b"-TRYAGAIN overloaded\r\n$5\r\nshort\r\n"));
    assert_eq!(ask(&mut rig), 9, "what was refused was long, too");
}

#[test]
fn a_value_that_has_come_whole_is_not_lost_for_want_of_room_for_its_start() {
    // Values of this length leave less room than a start takes.
    let bytes = 1_000_000;
    let mut rig = filled(2, &vec![b'v'; bytes]);
    rig.session.connection.replies.use_up_credit();
    rig.exchange(&b"GET k\r\nSET k short\r\n".repeat(8));
    let run = |rig: &mut Rig| rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall);
    rig.feed(format!("{}GET 1\r\n", "GET k\r\n".repeat(8)).as_bytes());
    let starts = run(&mut rig);
    rig.feed(format!("DEL 1\r\n{}", "GET 0\r\nPERSIST 0\r\n".repeat(KEYS)).as_bytes());
    for (reply, value) in run(&mut rig).into_iter().chain(starts) {
        rig.reply(reply, value.as_deref());
    }
    let expected = format!("{}${bytes}\r\n", "$5\r\nshort\r\n".repeat(8));
    assert!(rig.exchange(b"").starts_with(expected.as_bytes()));
}

#[test]
fn a_write_of_the_key_without_bytes_follows_reads_of_that_key_alone_and_a_flush_those_of_all() {
    for (write, expected) in [("DEL \"\"", [true, false]), ("FLUSHALL", [true, true])] {
        let mut rig = Rig::new(PortKind::AnyCore);
        let shard_of = |key: &str| rig.cluster.shard_of_key(key.as_bytes());
        let mut keys = (0..1_000).map(|number| number.to_string());
        let other = keys.find(|key| shard_of(key) == shard_of("")).expect("one of its shard");
        rig.feed(format!("GET \"\"\r\nGET {other}\r\n{write}\r\n").as_bytes());
        let is_whole = |place: usize| {
            let encoded = rig.requests.command_bytes(&rig.requests.requests()[place]);
            let (read, _) = Command::decode(encoded).expect("a command");
            matches!(read.operation, Operation::Get { .. })
        };
        assert_eq!([0, 1].map(is_whole), expected, "{write}");
    }
}
