//! Publish and subscribe: who listens gets messages, and is told nothing else in between.

use proto::resp::encode;
use shards::contract::Durability;
use shards::reply::Status;

use super::dialogue;
use crate::pubsub::bundle::Bundle;
use crate::pubsub::message;
use crate::session::PortKind;
use crate::session::tests::{Rig, Shuffle};

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

#[test]
fn a_client_that_listens_gets_what_is_published_and_may_ask_little_else() {
    let refused = |name| {
        format!(
            "-ERR_Can't_execute_'{name}':_only_(P|S)SUBSCRIBE_/_(P|S)UNSUBSCRIBE_/_PING_/_QUIT_/\
             _RESET_are_allowed_in_this_context"
        )
    };
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(
        &mut rig,
        &[
            ("UNSUBSCRIBE", "*3 $11 unsubscribe $-1 :0"),
            ("SUBSCRIBE a b", "*3 $9 subscribe $1 a :1 *3 $9 subscribe $1 b :2"),
            ("PSUBSCRIBE a*", "*3 $10 psubscribe $2 a* :3"),
            ("SSUBSCRIBE a", "*3 $10 ssubscribe $1 a :1"),
            ("PING", "*2 $4 pong $0 "),
            ("PING x", "*2 $4 pong $1 x"),
            ("GET k", &refused("get")),
            ("MULTI", &refused("multi")),
            ("UNSUBSCRIBE", "*3 $11 unsubscribe $1 a :2 *3 $11 unsubscribe $1 b :1"),
            ("PUBLISH a x", &refused("publish")),
            ("PUNSUBSCRIBE a* b", "*3 $12 punsubscribe $2 a* :0 *3 $12 punsubscribe $1 b :0"),
            ("GET k", &refused("get")),
            ("RESET", "+RESET"),
            ("GET k", "$-1"),
            ("PUBSUB NUMPAT", ":0"),
        ],
    );
    rig.command("HELLO 3");
    dialogue(
        &mut rig,
        &[
            ("SUBSCRIBE a", ">3 $9 subscribe $1 a :1"),
            ("PSUBSCRIBE ?", ">3 $10 psubscribe $1 ? :2"),
            ("SSUBSCRIBE a", ">3 $10 ssubscribe $1 a :1"),
            ("PUBLISH a x", ">3 $7 message $1 a $1 x >4 $8 pmessage $1 ? $1 a $1 x :2"),
            ("SPUBLISH a x", ">3 $8 smessage $1 a $1 x :1"),
            ("PUBLISH other x", ":0"),
            ("PUBSUB CHANNELS", "*1 $1 a"),
            ("PUBSUB CHANNELS b*", "*0"),
            ("PUBSUB SHARDCHANNELS", "*1 $1 a"),
            ("PUBSUB NUMSUB a b", "*4 $1 a :1 $1 b :0"),
            ("PUBSUB SHARDNUMSUB a", "*2 $1 a :1"),
            ("PUBSUB NUMPAT", ":1"),
        ],
    );
    assert!(rig.command("CLIENT INFO").contains(" flags=P db=0 sub=1 psub=1 ssub=1 "));
    dialogue(&mut rig, &[("UNSUBSCRIBE", ">3 $11 unsubscribe $1 a :1"), ("PING", "+PONG")]);
}

#[test]
fn a_message_follows_the_writes_that_were_asked_before_it() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut input = Vec::new();
    encode::request(&mut input, &[b"SET", b"k", b"new"]);
    encode::request(&mut input, &[b"PUBLISH", b"changed", b"k"]);
    rig.feed(&input);
    assert!(rig.pubsub.asked.is_empty(), "a listener could read the old value");
    assert_eq!(text(&rig.exchange(b"")), "+OK\r\n:0\r\n");
    input.clear();
    for command in [&[&b"GET"[..], b"k"][..], &[b"PUBLISH", b"c", b"1"], &[b"PUBLISH", b"c", b"2"]]
    {
        encode::request(&mut input, command);
    }
    rig.feed(&input);
    assert_eq!(rig.pubsub.asked.len(), 2, "reads, and other messages, hold up none");
    assert_eq!(text(&rig.exchange(b"")), "$3\r\nnew\r\n:0\r\n:0\r\n");
}

#[test]
fn a_pipeline_goes_on_behind_messages_that_leave_in_order_as_their_writes_are_done() {
    for seed in 0..50 {
        let mut rig = Rig::with_seed(PortKind::AnyCore, seed);
        let mut input = String::new();
        for number in 0..8 {
            let pair = format!("SET k{number} 1\r\nPUBLISH c {number}\r\n");
            input += &if number % 3 == 1 { format!("MULTI\r\n{pair}EXEC\r\n") } else { pair };
        }
        rig.feed(input.as_bytes());
        let replies = rig.engine.run(&rig.requests, rig.now.wall);
        rig.requests.clear();
        let mut replies: Vec<_> = replies.into_iter().enumerate().collect();
        assert_eq!(replies.len(), 8);
        Shuffle::new(seed).shuffle(&mut replies);
        let mut is_done = [false; 8];
        for (number, (reply, value)) in replies {
            rig.reply(reply, value.as_deref());
            is_done[number] = true;
            let due = is_done.iter().take_while(|&&is_done| is_done).count();
            assert_eq!(rig.pubsub.asked.len(), due, "seed {seed}: {is_done:?}");
        }
        for (number, (token, call)) in rig.pubsub.asked.take().into_iter().enumerate() {
            assert_eq!(call.message, number.to_string(), "seed {seed}");
            rig.pubsub.asked.push(token, call);
        }
        assert_eq!(text(&rig.exchange(b"")).matches("+OK\r\n:0\r\n").count(), 8);
        assert!(rig.session.outstanding() == 0 && !rig.session.has_waiting_messages());
    }
}

#[test]
fn messages_that_wait_for_a_write_are_bounded_and_leave_behind_the_end_of_input() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut input = b"SET k 1\r\n".to_vec();
    for _ in 0..10 {
        encode::request(&mut input, &[b"PUBLISH", b"c", &[0; 300 << 10]]);
    }
    rig.feed(&input);
    assert!(!rig.session.wants_input());
    rig.session.end_of_input();
    assert_eq!(text(&rig.exchange(b"")), format!("+OK\r\n{}", ":0\r\n".repeat(4)));
    assert!(rig.session.is_closing());
}

#[test]
fn messages_that_have_waited_are_refused_where_too_many_others_do() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"SET k 1\r\nPUBLISH c m\r\nMULTI\r\nPUBLISH c m\r\nEXEC\r\nPING\r\n");
    rig.pubsub.asked.push(None, crate::pubsub::message(false, b"c", &vec![0; 65 << 20]));
    for (reply, value) in rig.engine.run(&rig.requests, rig.now.wall) {
        rig.reply(reply, value.as_deref());
    }
    let refused = "-TRYAGAIN overloaded\r\n";
    let expected = format!("+OK\r\n{refused}+OK\r\n+QUEUED\r\n*1\r\n{refused}+PONG\r\n");
    assert_eq!((text(&rig.output()), rig.session.outstanding()), (expected, 0));
}

#[test]
fn a_transaction_publishes_when_it_is_done_and_only_then() {
    let transaction = b"MULTI\r\nSET k v\r\nPUBLISH c m\r\nGET k\r\nEXEC\r\nPING\r\n";
    for port in [PortKind::AnyCore, PortKind::Core] {
        let mut rig = Rig::new(port);
        rig.command("HELLO 3");
        rig.command("SUBSCRIBE c");
        if port == PortKind::Core && rig.command("GET k").starts_with("-MOVED") {
            continue;
        }
        let queued = "+QUEUED\r\n".repeat(3);
        let message = ">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n";
        let replies = "*3\r\n+OK\r\n:1\r\n$1\r\nv\r\n+PONG\r\n";
        assert_eq!(text(&rig.exchange(transaction)), format!("+OK\r\n{queued}{message}{replies}"));
        rig.fail_with(Some(Status::NoLeader));
        assert!(!text(&rig.exchange(transaction)).contains("message"));
        rig.fail_with(None);
        rig.command("WATCH k");
        let other = shards::reply::Status::ConditionFailed;
        rig.fail_with(Some(other));
        let output = text(&rig.exchange(transaction));
        assert_eq!(output, format!("+OK\r\n{queued}_\r\n+PONG\r\n"));
        rig.fail_with(None);
        assert_eq!(
            text(&rig.exchange(b"MULTI\r\nPUBLISH d m\r\nEXEC\r\n")).lines().last(),
            Some(":0")
        );
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn a_transaction_that_has_run_publishes_although_its_answers_are_withheld() {
    for others in ["", "SET b 1\r\n"] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.command("HELLO 3");
        rig.command("SUBSCRIBE c");
        rig.engine.key_failure = Some((b"first".to_vec(), Status::AnswersTooLong));
        let input = format!("MULTI\r\nSET first 1\r\n{others}PUBLISH c m\r\nEXEC\r\n");
        let output = text(&rig.exchange(input.as_bytes()));
        assert!(output.contains("message") && output.contains("-UNKNOWN"), "{output}");
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn a_transaction_of_which_one_shard_refuses_its_part_publishes_nothing() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("HELLO 3");
    rig.command("SUBSCRIBE c");
    rig.engine.key_failure = Some((b"first".to_vec(), Status::Overloaded));
    let output = rig.exchange(b"MULTI\r\nSET first 1\r\nSET b 1\r\nPUBLISH c m\r\nEXEC\r\n");
    let (queued, refused) = ("+QUEUED\r\n".repeat(3), "-TRYAGAIN overloaded\r\n");
    assert_eq!(text(&output), format!("+OK\r\n{queued}*3\r\n{refused}+OK\r\n{refused}"));
    assert_eq!(rig.session.outstanding(), 0);
}

#[test]
fn messages_of_transactions_and_scripts_follow_the_writes_that_were_asked_before_them() {
    for input in [
        "SET k v\r\nMULTI\r\nPUBLISH c k\r\nEXEC\r\n",
        "EVAL \"redis.call('SET', 'k', 1)\" 1 k\r\nEVAL \"redis.call('PUBLISH', 'c', 'k')\" 0\r\n",
    ] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.command("HELLO 3");
        rig.command("SUBSCRIBE c");
        rig.feed(input.as_bytes());
        rig.advance_scripts();
        assert!(rig.pubsub.asked.is_empty(), "a listener could read the old value: {input}");
        assert!(text(&rig.exchange(b"")).contains("message"), "{input}");
    }
}

#[test]
fn a_message_counts_for_all_that_is_sent_of_it() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("PING");
    let mut bundle = Bundle::new(message(false, b"a", b""));
    bundle.address(Some([b'*'; 4_000].into()), false);
    assert_eq!(rig.session.push(&mut bundle, &mut rig.buffers), rig.output().len());
}

#[test]
fn a_script_publishes_when_it_is_done_and_only_then() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("HELLO 3");
    rig.command("SUBSCRIBE c");
    let message = ">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n";
    for (script, reply) in [
        ("redis.call('SET', KEYS[1], '1') return redis.call('PUBLISH', 'c', 'm')", ":1\r\n"),
        ("redis.call('PUBLISH', 'c', 'm') return redis.call('PUBLISH', 'd', 'm')", ":0\r\n"),
        ("redis.call('PUBLISH', 'c', 'm') return 7", ":7\r\n"),
    ] {
        let output = rig.request(&[b"EVAL", script.as_bytes(), b"1", b"k"]);
        assert!(output.contains(message) && output.contains(reply), "{output}");
    }
    let script = b"redis.call('PUBLISH', 'c', 'm') redis.call('SET', KEYS[1], 1) error('no')";
    assert!(!rig.request(&[b"EVAL", script, b"1", b"k"]).contains("message"));
    assert_eq!(rig.command("PING"), "+PONG\r\n");
}

#[test]
fn a_message_is_not_kept_back_for_replies() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("HELLO 3");
    rig.command("SUBSCRIBE a");
    rig.feed(b"PING\r\nGET k\r\nPUBLISH a x\r\n");
    assert!(rig.session.may_output_wait(Durability::Memory));
    rig.answer_calls();
    assert!(text(rig.session.output()).contains("message"));
    assert!(!rig.session.may_output_wait(Durability::Memory));
}

#[test]
fn a_message_is_not_kept_back_for_a_publication_under_way() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("HELLO 3");
    rig.command("SUBSCRIBE a");
    rig.feed(b"PUBLISH b x\r\n");
    rig.session.push(&mut Bundle::new(message(false, b"a", b"y")), &mut rig.buffers);
    assert!(text(rig.session.output()).contains("message"));
    assert!(!rig.session.may_output_wait(Durability::Memory));
}

#[test]
fn no_message_follows_the_reply_to_quit() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("SUBSCRIBE a");
    rig.feed(b"QUIT\r\n");
    rig.session.push(&mut Bundle::new(message(false, b"a", b"y")), &mut rig.buffers);
    assert_eq!(text(rig.session.output()), "+OK\r\n");
}

#[test]
fn a_name_that_is_too_long_lets_no_other_of_its_command_be_listened_to() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let long = [b'x'; crate::pubsub::NAME_BYTES_MAX + 1];
    assert!(rig.request(&[b"SUBSCRIBE", b"a", &long, b"b"]).starts_with("-ERR a channel"));
    assert_eq!(rig.command("GET k"), "$-1\r\n");
}

#[test]
fn a_core_without_room_for_all_names_of_a_command_takes_none() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let name = |number: u32| [&number.to_le_bytes()[..], &[7; 4_000]].concat();
    let (listeners, topic) = (&mut rig.pubsub.listeners, crate::pubsub::listeners::Topic::Channel);
    let last = (1_000..u32::MAX).take_while(|&id| listeners.add(id, topic, &name(id))).last();
    listeners.leave(last.expect("some have room"));
    assert!(rig.request(&[b"SUBSCRIBE", &name(1), &name(2)]).starts_with("-TRYAGAIN"));
    assert_eq!(rig.command("GET k"), "$-1\r\n");
    assert!(rig.request(&[b"SUBSCRIBE", &name(1)]).contains("subscribe"));
}
