//! Commands that wait for entries of a stream. What streams answer is compared with redis-server in
//! `tests/conformance`.

use shards::command::{Command, Operation};
use shards::reply::{Reply, Status};
use shards::request::ReadFrom;
use shards::store::Opening;

use crate::session::PortKind;
use crate::session::tests::Rig;

/// What the session says before any time has passed.
fn at_once(rig: &mut Rig) -> Vec<u8> {
    rig.feed(b"");
    rig.answer();
    rig.feed(b"");
    rig.output()
}

#[test]
fn who_waits_for_entries_looks_as_soon_as_he_is_told() {
    let mut rig = Rig::new(PortKind::AnyCore);
    assert_eq!(rig.command("XREAD BLOCK 0 STREAMS s 0"), "", "there is nothing");
    let waiter = rig.waiting.asked.last().and_then(|wait| wait.waiter).expect("it lines up");
    // An error that ends the wait shows that it has looked.
    rig.fail_with(Some(Status::LinkLost));
    assert!(at_once(&mut rig).is_empty(), "nobody has told it");
    assert!(!rig.session.offer(waiter.sequence + 1, waiter.part), "another request");
    assert!(rig.session.offer(waiter.sequence, waiter.part));
    let answer = at_once(&mut rig);
    assert!(answer.starts_with(b"-"), "{}", String::from_utf8_lossy(&answer));
    assert_eq!(rig.waiting.clients.count(), 0);
    assert!(rig.waiting.asked.last().is_some_and(|wait| wait.is_over), "it leaves the line");
}

#[test]
fn who_has_lined_up_looks_once_more_at_once_for_what_came_on_his_way_there() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"XREAD BLOCK 0 STREAMS s 0\r\n");
    for pause_ms in [1, 50, 1_000, 1_000] {
        assert!(at_once(&mut rig).is_empty());
        let pause = rig.session.patience(rig.now.monotonic).expect("it waits");
        assert_eq!(pause.as_millis(), pause_ms);
        rig.now.monotonic.0 += pause.as_nanos() as u64;
    }
    assert_eq!(rig.sent.len(), 4, "it asks behind each pause");
}

#[test]
fn a_key_of_another_kind_is_an_error_at_first_and_none_for_who_waits_already() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.fail_with(Some(Status::WrongKind));
    assert!(rig.command("XREAD BLOCK 0 STREAMS s 0").starts_with("-WRONGTYPE"));
    rig.fail_with(None);
    assert_eq!(rig.command("XREAD BLOCK 0 STREAMS s 0"), "");
    let waiter = rig.waiting.asked.last().and_then(|wait| wait.waiter).expect("it lines up");
    rig.fail_with(Some(Status::WrongKind));
    assert!(rig.session.offer(waiter.sequence, waiter.part));
    assert!(at_once(&mut rig).is_empty());
    assert_eq!(rig.waiting.clients.count(), 1);
}

#[test]
fn a_connection_that_only_looks_uses_no_stream() {
    for request in ["XREAD STREAMS s 0\r\n", "XREAD BLOCK 0 STREAMS s t 0 $\r\n"] {
        for (switch, expected) in [("ON", true), ("OFF", false)] {
            let mut rig = Rig::new(PortKind::AnyCore);
            rig.command(&format!("CLIENT NO-TOUCH {switch}"));
            rig.feed(request.as_bytes());
            let sent = rig.requests.command_bytes(&rig.requests.requests()[0]);
            let operation = Command::decode(sent).expect("a command").0.operation;
            assert!(matches!(operation, Operation::Ask { peek, .. } if peek == expected));
        }
    }
}

#[test]
fn reads_of_one_stream_that_do_not_wait_are_under_way_together() {
    for (command, asked) in [
        ("XREAD COUNT 1 STREAMS s 0", 3),
        ("xreadgroup GROUP g c streams s >", 3),
        ("XREAD BLOCK 5 STREAMS s 0", 1),
        ("XREAD STREAMS s t 0 0", 1),
        ("XREAD STREAMS s STREAMS 0 0", 1),
    ] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.feed(format!("XACK s g 1-1\r\n{command}\r\n{command}\r\n").as_bytes());
        assert_eq!(rig.requests.requests().len(), asked, "{command}");
    }
}

#[test]
fn writes_that_take_elements_count_as_questions() {
    for (command, asked) in
        [("XREADGROUP GROUP g c STREAMS s >", 2), ("LPOP l", 8), ("LMOVE l l LEFT RIGHT", 8)]
    {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.feed(format!("{command}\r\n").repeat(100).as_bytes());
        assert_eq!(rig.requests.requests().len(), asked, "{command}: each may be a megabyte");
    }
}

/// How many writes the engine has been asked for since the last call.
fn writes(rig: &mut Rig) -> usize {
    rig.sent.drain(..).filter(|request| !request.is_read).count()
}

/// A connection to twenty empty streams with a group, and the end of a command that reads them.
fn twenty_streams() -> (Rig, String) {
    let mut rig = Rig::with_store();
    let names: Vec<_> = (0..20).map(|number| format!("s{number}")).collect();
    names.iter().for_each(|name| drop(rig.command(&format!("XGROUP CREATE {name} g 0 MKSTREAM"))));
    writes(&mut rig);
    (rig, format!("STREAMS {}{}", names.join(" "), " >".repeat(20)))
}

#[test]
fn a_consumer_writes_only_to_streams_that_have_something_for_it() {
    let (mut rig, streams) = twenty_streams();
    let read = format!("XREADGROUP GROUP g c {streams}");
    assert_eq!((rig.command(&read), writes(&mut rig)), ("*-1\r\n".into(), 0));
    (5..16).for_each(|number| drop(rig.command(&format!("XADD s{number} 1-1 f v"))));
    writes(&mut rig);
    assert!(rig.command(&read).starts_with("*11\r\n"));
    assert_eq!(writes(&mut rig), 11);
    // What is pending is nothing new.
    assert!(rig.command("XREADGROUP GROUP g c STREAMS s0 s5 > 0").contains("1-1"));
}

#[test]
fn who_is_told_of_entries_asks_their_streams_alone_whenever_he_hears_of_them() {
    let (mut rig, streams) = twenty_streams();
    assert_eq!(rig.command(&format!("XREADGROUP GROUP g c BLOCK 0 {streams}")), "");
    let sequence =
        rig.waiting.asked.last().and_then(|wait| wait.waiter).expect("it waits").sequence;
    assert!(rig.session.offer(sequence, 12));
    rig.feed(b"");
    assert!(!rig.session.offer(sequence, 3), "it has passed that one: the next consumer is told");
    assert!(rig.session.offer(sequence, 17));
    let asked = [(); 4].map(|()| {
        let parts: Vec<_> = rig.requests.requests().iter().map(|asked| asked.token.part).collect();
        at_once(&mut rig);
        parts
    });
    assert_eq!(asked, [&[12][..], &[17], &[3], &[]]);
}

#[test]
fn streams_with_a_backlog_keep_no_other_unread() {
    let mut rig = Rig::with_store();
    let names: Vec<_> = (10..30).map(|number| format!("s{number}")).collect();
    for name in &names {
        (0..4).for_each(|_| drop(rig.command(&format!("XADD {name} * f {}", "v".repeat(40_000)))));
    }
    let read = format!("XREAD STREAMS {}{}", names.join(" "), " 0".repeat(20));
    let mut unread = names.clone();
    for _ in 0..30 {
        let reply = rig.command(&read);
        let told: Vec<_> = reply.lines().filter(|line| line.starts_with('s')).collect();
        assert!(told.len() == 8 && told.is_sorted(), "{told:?}");
        unread.retain(|name| !told.contains(&name.as_str()));
    }
    assert_eq!(unread, [""; 0]);
}

#[test]
fn who_waits_for_as_many_seconds_as_a_number_can_have_is_not_refused() {
    for seconds in ["2147483647", "9000000000000000"] {
        let mut rig = Rig::with_store();
        assert_eq!(rig.command(&format!("BLPOP l {seconds}")), "");
        assert!(rig.session.patience(rig.now.monotonic).is_some_and(|left| !left.is_zero()));
    }
}

#[test]
fn a_consumer_that_polls_an_empty_stream_writes_only_the_first_time() {
    let (mut rig, _) = twenty_streams();
    for expected in [1, 0, 0] {
        assert_eq!(rig.command("XREADGROUP GROUP g c BLOCK 10000 STREAMS s0 >"), "");
        rig.now.monotonic.0 += 10_000_000_000;
        rig.session.pass_time(rig.now.monotonic);
        assert_eq!((rig.exchange(b""), writes(&mut rig)), (b"*-1\r\n".to_vec(), expected));
    }
    rig.command("XADD s0 1-1 f v");
    assert!(rig.command("XREADGROUP GROUP g c BLOCK 10000 STREAMS s0 >").contains("1-1"));
}

#[test]
fn a_stream_that_may_have_delivered_is_not_hidden_by_one_that_has_not() {
    for statuses in [[Status::LinkLost, Status::NoLeader], [Status::NoLeader, Status::LinkLost]] {
        let (mut rig, _) = twenty_streams();
        (0..2).for_each(|number| drop(rig.command(&format!("XADD s{number} 1-1 f v"))));
        rig.feed(b"XREADGROUP GROUP g c STREAMS s0 s1 > >\r\n");
        rig.answer();
        rig.feed(b"");
        let tokens: Vec<_> = rig.requests.requests().iter().map(|asked| asked.token).collect();
        rig.requests.clear();
        for (token, status) in tokens.into_iter().zip(statuses) {
            rig.reply(Reply::bare(token, status), None);
        }
        assert!(rig.exchange(b"").starts_with(b"-UNKNOWN"), "{statuses:?}");
    }
}

#[test]
fn a_stream_that_cannot_be_read_does_not_seem_empty_unless_another_has_delivered() {
    let (mut rig, _) = twenty_streams();
    (0..2).for_each(|number| drop(rig.command(&format!("XADD s{number} 1-1 f v"))));
    let failure = Some((b"s0".to_vec(), Status::Overloaded));
    for (ids, begins) in [("0 0", &b"-TRYAGAIN"[..]), ("> >", b"*1\r\n")] {
        rig.engine.key_failure = None;
        rig.feed(format!("XREADGROUP GROUP g c STREAMS s0 s1 {ids}\r\n").as_bytes());
        rig.answer();
        rig.engine.key_failure.clone_from(&failure);
        assert!(rig.exchange(b"").starts_with(begins), "{ids}");
    }
    assert!(rig.command("XREAD STREAMS s0 s1 0 0").starts_with("-TRYAGAIN"));
}

#[test]
fn a_consumer_does_not_look_for_its_groups_in_a_replica_as_it_is() {
    let (mut rig, streams) = twenty_streams();
    rig.command("READONLY STALE");
    rig.command(&format!("XREADGROUP GROUP g c {streams}"));
    rig.command("XLEN s0");
    let stale = rig.sent.iter().filter(|request| request.read_from == ReadFrom::Stale);
    assert_eq!((rig.sent.len(), stale.count()), (21, 1));
}

#[test]
fn a_count_or_a_time_that_cannot_be_counts_as_not_given_to_a_claim() {
    for option in ["RETRYCOUNT -1", "TIME -1", "IDLE -1", "IDLE 99999999999999"] {
        let mut rig = Rig::with_store();
        for command in ["XADD s 1-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >"]
        {
            assert!(!rig.command(command).starts_with('-'));
        }
        rig.engine.store.as_mut().expect("a store").begin_entry(Opening::at(rig.now.wall));
        assert!(rig.command(&format!("XCLAIM s g b 0 1-1 {option}")).contains("1-1"));
        let pending = rig.command("XPENDING s g - + 1");
        assert!(pending.ends_with("b\r\n:0\r\n:2\r\n"), "{option}: {pending}");
    }
}
