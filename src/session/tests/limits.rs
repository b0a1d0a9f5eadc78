//! Bounded queues: what is taken, when input stops, and what an idle connection holds.

use proto::limits::{OUTPUT_BYTES_MAX, OUTPUT_HIGH_WATER_BYTES, REQUESTS_IN_FLIGHT_MAX};
use proto::resp::encode;
use shards::command::VALUE_BYTES_MAX;

use super::Rig;
use crate::session::PortKind;
use crate::session::replies::QUESTIONS_MAX;
use crate::session::{Protocol, Session};

#[test]
fn no_more_requests_are_taken_than_may_be_in_flight() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let total = REQUESTS_IN_FLIGHT_MAX * 2 + 10;
    let received = rig.feed(&b"GET a\r\n".repeat(total));
    assert_eq!(rig.requests.requests().len(), REQUESTS_IN_FLIGHT_MAX);
    assert_eq!(received.needed, 0);
    assert!(!rig.session.wants_input());
    // Local commands wait for their turn as well.
    rig.answer();
    assert!(rig.session.wants_input());
    rig.feed(b"");
    assert_eq!(rig.requests.requests().len(), REQUESTS_IN_FLIGHT_MAX);
    rig.answer();
    rig.feed(b"");
    assert_eq!(rig.requests.requests().len(), 10);
    assert!(rig.pending.is_empty());
    rig.answer();
    assert_eq!(rig.output(), b"$-1\r\n".repeat(total));
}

#[test]
fn a_large_multi_key_request_is_taken_whole_and_stops_the_next() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let keys: Vec<String> = (0..10_000).map(|key| key.to_string()).collect();
    let mut arguments: Vec<&[u8]> = vec![b"MSET"];
    for key in &keys {
        arguments.extend([key.as_bytes(), b"value"]);
    }
    let mut input = Vec::new();
    encode::request(&mut input, &arguments);
    encode::request(&mut input, &[b"PING"]);
    rig.feed(&input);
    assert_eq!(rig.session.outstanding(), 10_000);
    assert!(!rig.session.wants_input());
    assert_eq!(rig.exchange(b""), b"+OK\r\n+PONG\r\n");
    assert_eq!(rig.command("DBSIZE"), ":10000\r\n");
}

#[test]
fn input_stops_while_replies_are_not_fetched() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.request(&[b"SET", b"k", &vec![b'v'; 1 << 20]]);
    rig.feed(b"GET k\r\nGET k\r\nPING\r\n");
    rig.answer();
    assert!(!rig.session.wants_input());
    let received = rig.feed(b"PING\r\n");
    assert_eq!((received.consumed, received.needed), (0, 0));
    let mut excess = rig.session.connection.replies.buffered_bytes() - OUTPUT_HIGH_WATER_BYTES;
    while excess > 0 {
        let sent = rig.session.output().len().min(excess);
        rig.session.consume_output(sent, &mut rig.buffers);
        excess -= sent;
    }
    assert!(!rig.session.wants_input());
    rig.session.consume_output(1, &mut rig.buffers);
    assert!(rig.session.wants_input());
    assert!(rig.exchange(b"").ends_with(b"+PONG\r\n+PONG\r\n"));
}

#[test]
fn a_connection_that_owes_too_much_is_closed() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let replies = &mut rig.session.connection.replies;
    let message = vec![b'v'; 1 << 20];
    for _ in 0..OUTPUT_BYTES_MAX / message.len() {
        replies.push(&mut rig.buffers, |out| out.extend_from_slice(&message));
    }
    assert!(!replies.is_overflowed());
    replies.push(&mut rig.buffers, |out| out.push(b'v'));
    assert!(rig.session.is_aborted() && rig.session.is_closing());
    assert!(!rig.session.wants_input());
    assert_eq!(rig.session.unsent_bytes(), 0);
}

#[test]
fn a_read_of_many_keys_that_is_too_much_is_refused_and_the_connection_lives_on() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.request(&[b"SET", b"k", &vec![b'v'; 1 << 20]]);
    let keys_max = OUTPUT_BYTES_MAX / (1 << 20) - 1;
    for keys in [keys_max, keys_max + 1, 2 * keys_max] {
        let request = [vec![&b"MGET"[..]], vec![&b"k"[..]; keys], vec![b"elsewhere"]].concat();
        let reply = rig.request(&request);
        if keys == keys_max {
            assert!(reply.starts_with("*64\r\n$1048576\r\nvvv") && reply.ends_with("v\r\n$-1\r\n"));
        } else {
            assert!(reply.starts_with("-ERR too much "), "{:.99}", reply);
        }
        assert_eq!(rig.command("PING"), "+PONG\r\n");
    }
}

#[test]
fn long_answers_about_collections_are_refused_before_a_connection_owes_too_much() {
    let whole = [&b"*2\r\n$1\r\nf\r\n$524288\r\n"[..], &vec![b'v'; 1 << 19], b"\r\n"].concat();
    // In their order they are output at once; the other way round all wait for the first.
    for in_order in [true, false] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.request(&[b"HSET", b"h", b"f", &vec![b'v'; 1 << 19]]);
        // Short answers first, so that many questions may be under way.
        rig.exchange(&b"HLEN none\r\n".repeat(100));
        rig.feed(&b"HGETALL h\r\n".repeat(QUESTIONS_MAX));
        let mut replies = rig.engine.run(&rig.requests, rig.now.wall);
        rig.requests.clear();
        assert_eq!(replies.len(), QUESTIONS_MAX);
        if !in_order {
            replies.reverse();
        }
        for (reply, value) in replies {
            rig.reply(reply, value.as_deref());
        }
        assert!(!rig.session.is_aborted());
        let output = rig.output();
        let (mut rest, mut answered, mut refused) = (&output[..], 0, 0);
        while !rest.is_empty() {
            if let Some(next) = rest.strip_prefix(&whole[..]) {
                (rest, answered) = (next, answered + 1);
            } else {
                assert!(rest.starts_with(b"-ERR too much "));
                let end = rest.iter().position(|byte| *byte == b'\n').expect("a whole line");
                (rest, refused) = (&rest[end + 1..], refused + 1);
            }
        }
        assert!(answered >= 50 && refused > 0, "{answered} and {refused}");
        assert_eq!(answered + refused, QUESTIONS_MAX);
        assert_eq!(rig.command("HLEN h"), ":1\r\n");
    }
}

#[test]
fn a_field_as_long_as_the_longest_value_is_refused() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = VALUE_BYTES_MAX;
    let reply = rig.request(&[b"HSET", b"h", b"f", &vec![b'v'; VALUE_BYTES_MAX]]);
    assert!(reply.starts_with("-ERR arguments of more than "), "{reply:.99}");
    assert_eq!(rig.command("EXISTS h"), ":0\r\n");
}

#[test]
fn an_idle_session_holds_no_buffers() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.exchange(&b"SET a b\r\nMGET a b c\r\nPING\r\nGET a\r\n".repeat(100));
    rig.facts.value_bytes_max = 2 << 20;
    let mut long = Vec::new();
    encode::request(&mut long, &[b"SET", b"k", &vec![b'v'; 2 << 20]]);
    encode::request(&mut long, &[b"GET", b"k"]);
    rig.exchange(&long);
    rig.session.trim();
    assert_eq!(rig.session.connection.replies.capacity_bytes(), 0);
    assert_eq!(rig.command("GET a"), "$1\r\nb\r\n");
    // What a connection costs without its socket.
    assert!(size_of::<Session>() <= 800);
}

#[test]
fn a_session_in_use_gives_back_what_a_long_reply_has_left() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let keys: Vec<_> = (0..200).map(|key| key.to_string()).collect();
    keys.iter().for_each(|key| drop(rig.command(&format!("SET {key} {}", "v".repeat(4_000)))));
    rig.command(&format!("MGET {}", keys.join(" ")));
    let before = rig.session.connection.replies.capacity_bytes();
    rig.session.shrink();
    let after = rig.session.connection.replies.capacity_bytes();
    assert!(after < before / 4, "{after} of {before} bytes");
}

#[test]
fn a_session_gives_back_what_a_command_with_very_many_keys_has_left() {
    for give_back in [Session::shrink, Session::trim] {
        let mut rig = Rig::new(PortKind::AnyCore);
        let keys: Vec<_> = (0..100_000).map(|key| key.to_string()).collect();
        let words = ["DEL"].into_iter().chain(keys.iter().map(String::as_str));
        let mut request = Vec::new();
        encode::request(&mut request, &words.map(str::as_bytes).collect::<Vec<_>>());
        let (first, second) = request.split_at(request.len() / 2);
        rig.feed(first);
        give_back(&mut rig.session);
        assert_eq!(rig.exchange(second), b":0\r\n");
        let held_bytes = |session: &Session| {
            let Protocol::Resp(state) = &session.protocol else { panic!("another protocol") };
            state.capacity_bytes() + session.connection.replies.capacity_bytes()
        };
        assert!(held_bytes(&rig.session) > 1 << 20, "{}", held_bytes(&rig.session));
        give_back(&mut rig.session);
        assert!(held_bytes(&rig.session) < 100 << 10, "{}", held_bytes(&rig.session));
    }
}

#[test]
fn a_request_beyond_the_limit_of_a_value_is_refused_and_the_next_is_served() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 100_000;
    assert_eq!(rig.request(&[b"SET", b"k", &vec![b'v'; 99_999]]), "+OK\r\n");
    assert_eq!(rig.request(&[b"SET", b"k", &vec![b'v'; 100_000]]), "+OK\r\n");
    assert_eq!(
        rig.request(&[b"SET", b"k", &vec![b'v'; 100_001]]),
        "-ERR an argument of 100001 bytes exceeds the limit of 100000 bytes\r\n"
    );
    rig.facts.value_bytes_max = 10;
    for (command, arguments) in [
        ("SET", vec![&b"k"[..]]),
        ("SETNX", vec![b"k"]),
        ("SETEX", vec![b"k", b"1"]),
        ("PSETEX", vec![b"k", b"1"]),
        ("GETSET", vec![b"k"]),
        ("APPEND", vec![b"k"]),
        ("MSET", vec![b"a", b"b", b"k"]),
    ] {
        let request = [vec![command.as_bytes()], arguments, vec![&[b'v'; 11]]].concat();
        assert_eq!(
            rig.request(&request),
            "-ERR a value of 11 bytes exceeds the limit of 10\r\n",
            "{command}"
        );
    }
    assert_eq!(rig.command("STRLEN k"), ":100000\r\n");
}

#[test]
fn a_key_may_have_as_many_bytes_as_the_limit() {
    let mut rig = Rig::new(PortKind::AnyCore);
    for length in [0, 1, 250, 512, 65_534, 65_535] {
        let key = vec![b'k'; length];
        assert_eq!(rig.request(&[b"SET", &key, b"v"]), "+OK\r\n", "{length}");
        assert_eq!(rig.request(&[b"GET", &key]), "$1\r\nv\r\n", "{length}");
    }
    let key = vec![b'k'; 65_536];
    let error = "-ERR a key of 65536 bytes exceeds the limit of 65535\r\n";
    for request in [
        vec![&b"SET"[..], &key, b"v"],
        vec![b"GET", &key],
        vec![b"MGET", b"a", &key],
        vec![b"DEL", &key, b"a"],
        vec![b"MSET", b"a", b"b", &key, b"c"],
        vec![b"EXPIRE", &key, b"1"],
    ] {
        assert_eq!(rig.request(&request), error);
    }
    assert!(rig.requests.is_empty());
}

#[test]
fn a_pipeline_of_writes_that_return_long_values_is_answered_whole() {
    let value = vec![b'v'; 1 << 20];
    for (command, rest) in [("GETEX", "EX 100"), ("GETDEL", ""), ("GETSET", "short")] {
        let mut rig = Rig::new(PortKind::AnyCore);
        let mut input = String::new();
        for key in 0..80 {
            rig.request(&[b"SET", key.to_string().as_bytes(), &value]);
            input += &format!("{command} {key} {rest}\r\n");
        }
        let length = rig.exchange(input.as_bytes()).len();
        assert_eq!(length, 80 * (value.len() + "$1048576\r\n\r\n".len()), "{command}");
    }
}

#[test]
fn refusals_stand_where_their_requests_stood_and_leave_transactions_whole() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"SET a 1\r\n");
    rig.session.set_refusing(true);
    rig.feed(&[b"GET a\r\n".repeat(6), b"PING\r\nDEL a\r\nMULTI\r\nINCR a\r\n".to_vec()].concat());
    rig.session.set_refusing(false);
    let refused = "-TRYAGAIN overloaded\r\n";
    let expected =
        format!("+OK\r\n{}+PONG\r\n{refused}+OK\r\n+QUEUED\r\n*1\r\n:2\r\n", refused.repeat(6));
    assert_eq!(String::from_utf8_lossy(&rig.exchange(b"EXEC\r\n")), expected);
}

#[test]
fn a_run_of_late_requests_ends_where_one_is_not_about_keys() {
    let mut input = Vec::new();
    for words in ["GET a", "SET a 1", "DEL a", "PING", "GET a", "MULTI", "INCR a"] {
        let arguments: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        encode::request(&mut input, &arguments);
    }
    let refused = "-TRYAGAIN overloaded\r\n";
    let expected = format!("{}+PONG\r\n{refused}+OK\r\n+QUEUED\r\n", refused.repeat(3));
    for cut in 0..input.len() {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.session.set_refusing(true);
        rig.feed(&input[..cut]);
        rig.feed(&input[cut..]);
        assert_eq!(String::from_utf8_lossy(&rig.output()), expected, "cut at {cut}");
        assert_eq!((rig.counters.commands, rig.counters.late), (7, 4));
    }
}

#[test]
fn a_late_message_is_refused_like_a_late_command() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.session.set_refusing(true);
    assert_eq!(rig.command("PUBLISH channel message"), "-TRYAGAIN overloaded\r\n");
    rig.session.set_refusing(false);
    assert_eq!(rig.command("PUBLISH channel message"), ":0\r\n");
}

#[test]
fn who_wants_no_reply_gets_none_to_a_request_that_is_too_large() {
    for (before, behind, expected) in [
        ("CLIENT REPLY OFF", "CLIENT REPLY ON\r\nPING", "+OK\r\n+PONG\r\n"),
        ("CLIENT REPLY SKIP", "PING", "+PONG\r\n"),
        (
            "CLIENT REPLY OFF\r\nMULTI\r\nINCR n",
            "EXEC\r\nCLIENT REPLY ON\r\nGET n",
            "+OK\r\n$-1\r\n",
        ),
    ] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.facts.value_bytes_max = 100_000;
        let mut input = format!("{before}\r\n").into_bytes();
        encode::request(&mut input, &[b"SET", b"k", &vec![b'v'; 100_001]]);
        input.extend_from_slice(format!("{behind}\r\n").as_bytes());
        assert_eq!(String::from_utf8_lossy(&rig.exchange(&input)), expected);
    }
}
