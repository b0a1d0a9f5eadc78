//! Commands that take something from the first of some keys, and wait for it.

use proto::resp::encode;
use shards::contract::Durability;
use shards::ids::NodeId;
use shards::reply::{Reply, Status};
use shards::request::ReadFrom;

use super::dialogue;
use crate::session::PortKind;
use crate::session::tests::Rig;

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

#[test]
fn what_is_there_is_taken_from_the_first_key_that_has_something() {
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(
        &mut rig,
        &[
            ("RPUSH b 1 2 3 4 5", ":5"),
            ("ZADD z 1 one 2 two 3.5 three", ":3"),
            ("BLPOP b 0", "*2 $1 b $1 1"),
            ("BLPOP a b 0", "*2 $1 b $1 2"),
            ("BRPOP a b 0", "*2 $1 b $1 5"),
            ("BLPOP a 0.5", "*-1"),
            ("BLPOP a c 1", "*-1"),
            ("LMPOP 2 a b LEFT", "*2 $1 b *1 $1 3"),
            ("LMPOP 1 a RIGHT COUNT 5", "*-1"),
            ("BLMPOP 0 2 a b RIGHT COUNT 5", "*2 $1 b *1 $1 4"),
            ("BZPOPMIN a z 0", "*3 $1 z $3 one $1 1"),
            ("BZPOPMAX z 0", "*3 $1 z $5 three $3 3.5"),
            ("ZMPOP 1 z MIN", "*2 $1 z *1 *2 $3 two $1 2"),
            ("BZMPOP 1 1 z MAX", "*-1"),
            ("SET s x", "+OK"),
            ("RPUSH b 1", ":1"),
            ("BLPOP s b 0", "-WRONGTYPE_Operation_against_a_key_holding_the_wrong_kind_of_value"),
            ("BLPOP b s 0", "*2 $1 b $1 1"),
            ("BLPOP b x", "-ERR_timeout_is_not_a_float_or_out_of_range"),
            ("BLPOP b -1", "-ERR_timeout_is_negative"),
            ("LMPOP 0 b LEFT", "-ERR_numkeys_should_be_greater_than_0"),
            ("LMPOP 1 b LEFT COUNT 0", "-ERR_count_should_be_greater_than_0"),
            ("LMPOP 1 b MIN", "-ERR_syntax_error"),
            ("LMPOP 9 b LEFT", "-ERR_syntax_error"),
            ("RPUSH {l}a 1 2", ":2"),
            ("BLMOVE {l}a {l}b LEFT RIGHT 0", "$1 1"),
            ("BRPOPLPUSH {l}a {l}b 0", "$1 2"),
            ("BLMOVE {l}a {l}b LEFT RIGHT 1", "*-1"),
            ("LRANGE {l}b 0 -1", "*2 $1 2 $1 1"),
            ("MULTI", "+OK"),
            ("BLPOP b 0", "+QUEUED"),
            ("DISCARD", "+OK"),
        ],
    );
    assert_eq!(rig.session.outstanding(), 0);
}

#[test]
fn a_worker_who_had_to_wait_looks_before_he_writes_and_a_busy_one_does_not() {
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(&mut rig, &[("RPUSH full 1 2", ":2")]);
    for (command, are_reads) in [
        ("BRPOP empty 1", &[false][..]),
        ("BRPOP empty 1", &[true]),
        ("BRPOPLPUSH empty {empty}2 1", &[true]),
        ("BRPOP full 1", &[true, false]),
        ("BRPOP full 1", &[false]),
    ] {
        rig.sent.clear();
        assert_eq!(rig.command(command) == "*-1\r\n", command.contains("empty"));
        assert!(rig.sent.iter().map(|request| &request.is_read).eq(are_reads), "{command}");
    }
}

#[test]
fn who_waits_takes_what_he_is_offered_and_waits_on_if_it_is_gone() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut input = Vec::new();
    encode::request(&mut input, &[b"BLPOP", b"a", b"b", b"0"]);
    encode::request(&mut input, &[b"PING"]);
    assert_eq!(text(&rig.exchange(&input)), "", "nobody has anything");
    let waits = std::mem::take(&mut rig.waiting.asked);
    let last = waits.last().expect("it has lined up").clone();
    assert_eq!((&last.key[..], rig.waiting.clients.count()), (&b"b"[..], 1));
    let sequence = last.waiter.expect("somebody").sequence;
    assert!(!rig.session.offer(sequence + 1, 1), "another request");
    // Somebody else was quicker.
    assert!(rig.session.offer(sequence, 1) && !rig.session.offer(sequence, 0));
    assert_eq!(text(&rig.exchange(b"")), "");
    let again = rig.waiting.asked.last().expect("it has lined up again");
    assert_eq!(again.since_ms, last.since_ms, "it keeps its place");
    let mut other = Rig::new(PortKind::AnyCore);
    other.command("RPUSH b 1");
    std::mem::swap(&mut rig.engine, &mut other.engine);
    assert!(rig.session.offer(sequence, 1));
    assert_eq!(text(&rig.exchange(b"")), "*2\r\n$1\r\nb\r\n$1\r\n1\r\n+PONG\r\n");
    assert_eq!(rig.waiting.clients.count(), 0);
    let left = rig.waiting.asked.last().expect("it leaves the other line");
    assert_eq!((&left.key[..], left.is_over), (&b"a"[..], true));
}

#[test]
fn one_command_waits_for_so_many_keys_and_for_each_once() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let names: Vec<String> = (0..1_025).map(|number| format!("{{q}}{number}")).collect();
    let mut request: Vec<&[u8]> = vec![b"BLPOP"];
    request.extend(names.iter().map(String::as_bytes));
    request.push(b"0");
    assert!(rig.request(&request).starts_with("-ERR a command takes from at most 1024 keys"));
    assert_eq!(rig.command("BLPOP q q q 0"), "");
    let parts = rig.waiting.asked.iter().map(|wait| wait.waiter.map(|waiter| waiter.part));
    assert!(parts.eq([Some(0); 4]), "it is said again each time, for the one key");
}

#[test]
fn who_waits_is_told_when_the_node_stops_and_when_taking_fails() {
    for (timeout, answer) in [("0", "-UNBLOCKED"), ("100", "*-1")] {
        let mut rig = Rig::new(PortKind::AnyCore);
        assert_eq!(rig.command(&format!("BLPOP a {timeout}")), "");
        rig.session.end_of_input();
        assert!(text(&rig.exchange(b"")).starts_with(answer));
        assert!(rig.session.is_closing());
    }
    let mut rig = Rig::new(PortKind::AnyCore);
    assert_eq!(rig.command("BLPOP a 0"), "");
    let sequence = rig.waiting.asked[0].waiter.expect("somebody").sequence;
    assert!(rig.session.offer(sequence, 0) && rig.session.needs_client());
    rig.session.end_of_input();
    assert!(!rig.session.needs_client(), "it is the node that ends it");
    assert!(text(&rig.exchange(b"")).starts_with("-UNBLOCKED"));
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.fail_with(Some(Status::LinkLost));
    assert!(rig.command("BLPOP a 0").starts_with("-UNKNOWN"));
    assert!(rig.command("BLPOP a b 0").starts_with("-UNKNOWN"));
    rig.fail_with(Some(Status::NoLeader));
    assert!(rig.command("BLMOVE {a} {a}b LEFT LEFT 0").starts_with("-CLUSTERDOWN"));
}

#[test]
fn who_cannot_take_what_he_is_offered_for_want_of_a_leader_waits_on() {
    let mut rig = Rig::new(PortKind::AnyCore);
    assert_eq!(rig.command("BLPOP a 0"), "");
    let sequence = rig.waiting.asked[0].waiter.expect("somebody").sequence;
    rig.fail_with(Some(Status::NoLeader));
    assert!(rig.session.offer(sequence, 0));
    rig.waiting.asked.clear();
    rig.feed(b"");
    rig.answer();
    assert!(rig.session.wants_input(), "or nothing would wake its task, which has no timer");
    assert_eq!(text(&rig.exchange(b"")), "");
    assert!(rig.waiting.asked.last().is_some_and(|wait| !wait.is_over), "he lines up again");
}

#[test]
fn who_waits_on_a_node_that_stays_cut_off_is_told_so() {
    let no_leader = Some(Status::NoLeader);
    let cases: [(&[u16], _, _); 3] =
        [(&[2, 3], no_leader, true), (&[2, 3], None, false), (&[2], no_leader, false)];
    for (unlinked, failure, is_told) in cases {
        for command in ["BLPOP a 0", "XREAD BLOCK 0 STREAMS a 0"] {
            let mut rig = Rig::new(PortKind::AnyCore);
            assert_eq!(rig.command(command), "");
            rig.fail_with(failure);
            let mut answers = (1..=20).map(|second| {
                unlinked.iter().for_each(|&node| rig.cluster.note_link(NodeId(node), false));
                rig.now.monotonic.0 += 1_000_000_000;
                rig.session.pass_time(rig.now.monotonic);
                (second, text(&rig.exchange(b"")))
            });
            let answer = answers.find(|(_, answer)| !answer.is_empty());
            let expected = (10, "-CLUSTERDOWN Hash slot not served\r\n".to_owned());
            assert_eq!(answer, is_told.then_some(expected), "{command}: {unlinked:?}, {failure:?}");
            assert_eq!(rig.waiting.clients.count() == 0, is_told);
        }
    }
}

#[test]
fn nothing_is_taken_behind_a_partition_for_a_client_that_has_gone_meanwhile() {
    let mut rig = Rig::new(PortKind::AnyCore);
    assert_eq!(rig.command("BLPOP a 0"), "");
    [2, 3].repeat(10).into_iter().for_each(|node| rig.cluster.note_link(NodeId(node), false));
    rig.now.monotonic.0 += 1_000_000_000;
    rig.session.pass_time(rig.now.monotonic);
    rig.feed(b"");
    let token = rig.requests.requests()[0].token;
    rig.requests.clear();
    rig.reply(Reply::bare(token, Status::Ok), None);
    assert!(rig.session.wants_input() && rig.session.needs_client());
}

#[test]
fn nothing_is_taken_for_a_client_that_has_gone_during_a_slow_first_look() {
    for (command, may_wait) in [
        ("BRPOP a b 2", true),
        ("LMPOP 2 a b LEFT", false),
        ("XREADGROUP GROUP g c BLOCK 2000 STREAMS s t > >", true),
        ("XREADGROUP GROUP g c STREAMS s t > >", false),
    ] {
        for (look_ms, is_slow) in [(10, false), (500, true)] {
            let mut rig = Rig::with_store();
            for stream in ["s", "t"] {
                rig.command(&format!("XGROUP CREATE {stream} g 0 MKSTREAM"));
            }
            dialogue(&mut rig, &[("RPUSH a job", ":1"), ("XADD s 1-1 a job", "$3 1-1")]);
            rig.feed(format!("{command}\r\n").as_bytes());
            rig.answer();
            rig.now.monotonic.0 += look_ms * 1_000_000;
            rig.session.pass_time(rig.now.monotonic);
            assert_eq!(rig.session.needs_client(), may_wait && is_slow, "{command}");
            assert!(text(&rig.exchange(b"")).ends_with("job\r\n"));
        }
    }
}

#[test]
fn where_reads_keep_being_refused_one_write_is_tried_and_not_one_for_each_key() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"BLPOP a b c d e f 0\r\n");
    let mut writes = 0;
    while let Some(request) = rig.requests.requests().first() {
        writes += usize::from(!request.is_read);
        rig.fail_with(request.is_read.then_some(Status::Overloaded));
        rig.answer();
        rig.feed(b"");
    }
    assert_eq!((writes, text(&rig.output()).starts_with("-TRYAGAIN")), (1, true));
}

#[test]
fn no_reply_is_kept_back_for_a_command_that_waits_for_other_clients() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"PING\r\nBLPOP jobs 0\r\n");
    assert!(!rig.session.may_output_wait(Durability::Memory));
    assert_eq!(text(&rig.output()), "+PONG\r\n");
}

#[test]
fn who_loses_the_first_key_to_another_takes_from_the_next_that_has_something() {
    for (command, answer) in [
        ("LMPOP 4 a b c d LEFT", "*2\r\n$1\r\nc\r\n*1\r\n$1\r\n1\r\n"),
        ("BLPOP a b c d 0", "*2\r\n$1\r\nc\r\n$1\r\n1\r\n"),
    ] {
        let (mut rig, mut later) = (Rig::new(PortKind::AnyCore), Rig::new(PortKind::AnyCore));
        rig.command("RPUSH a 1");
        for key in ["c", "d"] {
            rig.command(&format!("RPUSH {key} 1"));
            later.command(&format!("RPUSH {key} 1"));
        }
        rig.feed(format!("{command}\r\n").as_bytes());
        rig.answer();
        assert!(!rig.session.needs_client(), "who has sent all and need not wait is not gone");
        std::mem::swap(&mut rig.engine, &mut later.engine);
        assert_eq!(text(&rig.exchange(b"")), answer);
        assert!(rig.waiting.asked.is_empty(), "it has never waited");
    }
}

#[test]
fn no_stale_read_decides_what_is_taken() {
    let mut rig = Rig::new(PortKind::AnyCore);
    assert_eq!(rig.command("READONLY STALE"), "+OK\r\n");
    rig.command("LMPOP 2 a b LEFT");
    let asked = |rig: &Rig| rig.sent.iter().map(|request| request.read_from).collect::<Vec<_>>();
    assert_eq!(asked(&rig), [ReadFrom::Leader; 2]);
    rig.command("GET a");
    assert_eq!(asked(&rig).last(), Some(&ReadFrom::Stale));
}
