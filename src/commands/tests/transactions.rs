//! Transactions: what was queued is done at once or not at all, and the client is told which.

use std::collections::BTreeMap;

use proto::resp::encode;
use shards::contract::LeaderView;
use shards::ids::{Nanos, NodeId, ShardId, Term};
use shards::reply::Status;

use super::dialogue;
use crate::commands::errors;
use crate::commands::scripts::rounds::{Job, Program};
use crate::session::PortKind;
use crate::session::replies::QUESTIONS_MAX;
use crate::session::tests::Rig;

const DISCARDED: &str = "-EXECABORT_Transaction_discarded_because_of_previous_errors.";

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

#[test]
fn a_transaction_is_one_request_to_the_engine_and_answers_as_its_commands_do() {
    let commands = [
        "SET {k}a 5 EX 9",
        "GET {k}a",
        "INCRBY {k}a 3",
        "INCRBY {k}a x",
        "PING",
        "MGET {k}a {k}b",
        "SET {k}a 6 NX",
        "STRLEN {k}a",
        "TTL {k}a",
        "DEL {k}a {k}b",
        "GETDEL {k}a",
        "EXISTS {k}a",
    ];
    for port in [PortKind::AnyCore, PortKind::Core] {
        let mut single = Rig::new(port);
        let tag = (0..100).map(|number| format!("{{tag{number}}}"));
        let is_led = |tag: &String| !single.command(&format!("GET {tag}")).starts_with("-MOVED");
        let tag = tag.clone().find(is_led).expect("this core leads something");
        let commands = commands.map(|command| command.replace("{k}", &tag));
        let expected: String = commands.iter().map(|command| single.command(command)).collect();
        let mut rig = Rig::new(port);
        let input = format!("MULTI\r\n{}\r\nEXEC\r\nPING\r\n", commands.join("\r\n"));
        let output = text(&rig.exchange(input.as_bytes()));
        let queued = "+QUEUED\r\n".repeat(commands.len());
        assert_eq!(output, format!("+OK\r\n{queued}*{}\r\n{expected}+PONG\r\n", commands.len()));
        assert_eq!((rig.sent.len(), rig.engine.log[0]), (1, "transaction"));
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn what_is_not_carried_out_is_not_asked_for() {
    for (end, answer) in [("DISCARD", "+OK"), ("RESET", "+RESET")] {
        let mut rig = Rig::new(PortKind::AnyCore);
        let lines = [
            ("MULTI", "+OK"),
            ("INCR k", "+QUEUED"),
            (end, answer),
            ("EXEC", "-ERR_EXEC_without_MULTI"),
            ("DISCARD", "-ERR_DISCARD_without_MULTI"),
            ("MULTI", "+OK"),
            ("EXEC", "*0"),
        ];
        dialogue(&mut rig, &lines);
        assert!(rig.sent.is_empty());
    }
    let mut rig = Rig::new(PortKind::AnyCore);
    assert_eq!(rig.exchange(b"MULTI\r\nQUIT\r\nINCR k\r\n"), b"+OK\r\n+OK\r\n");
    assert!(rig.session.is_closing() && rig.sent.is_empty());
}

#[test]
fn what_cannot_be_queued_ends_the_transaction_without_effect() {
    let cross_slot = "-CROSSSLOT_Keys_in_request_don't_hash_to_the_same_slot";
    let not_allowed = "-ERR_Command_not_allowed_inside_a_transaction";
    let too_large = "-ERR_a_transaction_has_up_to_1024_commands_and_4_MiB,_\
                     and_no_value_above_1_MiB,_and_searches_up_to_128_MiB_of_lists";
    for (command, answer) in [
        ("GET", "-ERR_wrong_number_of_arguments_for_'get'_command"),
        ("NONSENSE", "-ERR_unknown_command_'NONSENSE',_with_args_beginning_with:_"),
        ("FLUSHALL", not_allowed),
        ("CLIENT REPLY OFF", not_allowed),
        ("DISCARD now", "-ERR_wrong_number_of_arguments_for_'discard'_command"),
        ("MULTI now", "-ERR_wrong_number_of_arguments_for_'multi'_command"),
        ("WATCH", "-ERR_wrong_number_of_arguments_for_'watch'_command"),
    ] {
        let mut rig = Rig::new(PortKind::AnyCore);
        let lines = [("MULTI", "+OK"), ("INCR k", "+QUEUED"), (command, answer)];
        dialogue(&mut rig, &lines);
        dialogue(&mut rig, &[("INCR k", "+QUEUED"), ("EXEC", DISCARDED)]);
        assert!(rig.sent.is_empty());
        dialogue(&mut rig, &[("INCR other", ":1")]);
    }
    // Who watches keys relies on one order of all that happens.
    for command in ["SET other 1", "MGET k other"] {
        let mut rig = Rig::new(PortKind::AnyCore);
        dialogue(&mut rig, &[("WATCH k", "+OK"), ("MULTI", "+OK"), (command, cross_slot)]);
        dialogue(&mut rig, &[("EXEC", DISCARDED), ("WATCH k other", cross_slot)]);
        dialogue(&mut rig, &[("WATCH other", "+OK")]);
    }
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(&mut rig, &[("MULTI", "+OK"), ("MULTI", "-ERR_MULTI_calls_can_not_be_nested")]);
    dialogue(&mut rig, &[("INCR k", "+QUEUED"), ("EXEC", "*1 :1")]);

    // One argument is more than is taken at all, the other more than a transaction may have.
    let most = 16 << 20;
    rig.facts.value_bytes_max = most;
    for length in [most + 1, most - 5] {
        dialogue(&mut rig, &[("MULTI", "+OK")]);
        assert!(rig.request(&[b"SET", b"k", &vec![0; length]]).starts_with("-ERR"));
        dialogue(&mut rig, &[("INCR k", "+QUEUED"), ("EXEC", DISCARDED)]);
    }
    // These are found only when they are carried out.
    dialogue(&mut rig, &[("MULTI", "+OK")]);
    assert_eq!(rig.request(&[b"SET", b"k", &vec![0; (1 << 20) + 1]]), "+QUEUED\r\n");
    dialogue(&mut rig, &[("EXEC", too_large), ("GET k", "$1 1"), ("MULTI", "+OK")]);
    for _ in 0..=1024 {
        dialogue(&mut rig, &[("INCR k", "+QUEUED")]);
    }
    dialogue(&mut rig, &[("EXEC", too_large), ("GET k", "$1 1")]);
}

#[test]
fn on_the_any_core_port_commands_of_several_shards_are_a_transaction_for_each() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let keys = "a b c d e f g h";
    let sets: String = keys.split(' ').map(|key| format!("SET {key} {key}{key}\r\n")).collect();
    let input = format!("MULTI\r\n{sets}MGET {keys}\r\nDEL {keys}\r\nEXEC\r\n");
    let output = text(&rig.exchange(input.as_bytes()));
    let values: String = keys.split(' ').map(|key| format!("$2\r\n{key}{key}\r\n")).collect();
    let replies = format!("*10\r\n{}*8\r\n{values}:8\r\n", "+OK\r\n".repeat(8));
    assert!(output.ends_with(&replies), "{output}");
    let shards = rig.sent.len();
    assert!((2..=8).contains(&shards), "{shards} transactions");

    // What one shard refuses is told of its commands, and of no others.
    rig.engine.key_failure = Some((b"ggg".to_vec(), Status::NoLeader));
    let output = text(&rig.exchange(b"MULTI\r\nSET a 1\r\nSET ggg 1\r\nSET b 1\r\nEXEC\r\n"));
    let replies = "*3\r\n+OK\r\n-CLUSTERDOWN Hash slot not served\r\n+OK\r\n";
    assert!(output.ends_with(replies), "{output}");
    assert_eq!(rig.session.outstanding(), 0);
}

#[test]
fn a_transaction_fails_if_a_watched_key_has_changed() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let steps: [(&[&str], &str); 7] = [
        (&["GET k"], "*1 :1"),
        (&["SET {k}other 1"], "*1 :2"),
        (&["SET k 7"], "*-1"),
        (&["DEL k"], "*-1"),
        (&["UNWATCH", "SET k 8"], "*1 :9"),
        (&["SET {k}absent 1"], "*-1"),
        (&["DEL {k}absent"], "*-1"),
    ];
    for (between, outcome) in steps {
        rig.command("WATCH k {k}absent");
        between.iter().for_each(|command| drop(rig.command(command)));
        dialogue(&mut rig, &[("MULTI", "+OK"), ("INCR k", "+QUEUED")]);
        let expected = format!("{}\r\n", outcome.replace(' ', "\r\n"));
        assert_eq!(rig.command("EXEC"), expected, "after {between:?}");
        if rig.command("EXISTS k") == ":0\r\n" {
            rig.command("SET k 7");
        }
    }
    // All at once, and in the words of RESP3.
    let output = rig.exchange(
        b"HELLO 3\r\nWATCH k\r\nINCR k\r\nMULTI\r\nWATCH k\r\nINCR k\r\nEXEC\r\nMULTI\r\nINCR k\r\n\
          EXEC\r\n",
    );
    let output = text(&output);
    let watched = "+OK\r\n:10\r\n+OK\r\n-ERR WATCH inside MULTI is not allowed\r\n+QUEUED\r\n_\r\n";
    assert!(output.ends_with(&format!("{watched}+OK\r\n+QUEUED\r\n*1\r\n:11\r\n")), "{output}");
}

#[test]
fn a_transaction_fails_if_its_client_has_copied_a_watched_key_that_came_and_went() {
    for (is_there, outcome) in [(true, "*-1\r\n"), (false, "*1\r\n:1\r\n")] {
        let mut rig = Rig::with_store();
        rig.command("WATCH {k}job");
        // The key is named by no other command of this client.
        let in_script = |rig: &mut Rig, words: &str| {
            rig.command(&format!("EVAL return(redis.call({words})) 1 {{k}}job"))
        };
        if is_there {
            assert_eq!(in_script(&mut rig, "'SET',KEYS[1],1"), "+OK\r\n");
        }
        rig.command("COPY {k}job {k}mine");
        in_script(&mut rig, "'DEL',KEYS[1]");
        dialogue(&mut rig, &[("MULTI", "+OK"), ("INCR k", "+QUEUED")]);
        assert_eq!(rig.command("EXEC"), outcome);
    }
}

#[test]
fn a_transaction_with_a_script_and_too_long_a_value_does_nothing() {
    let mut rig = rig_before_long_answers();
    rig.command("MULTI");
    rig.request(&[b"SET", b"{k}long", &vec![b'v'; 2 << 20]]);
    dialogue(&mut rig, &[("EVAL redis.call('INCR',KEYS[1]) 1 k", "+QUEUED")]);
    assert!(rig.command("EXEC").contains("no value above 1 MiB"));
    dialogue(&mut rig, &[("EXISTS k", ":0")]);
}

#[test]
fn a_transaction_is_not_carried_out_behind_a_watch_that_has_failed() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let execute = |rig: &mut Rig, outcome: &str| {
        dialogue(rig, &[("MULTI", "+OK"), ("INCR k", "+QUEUED"), ("EXEC", outcome)]);
    };
    let refuse_watch = |rig: &mut Rig, command: &str| {
        rig.fail_with(Some(Status::Overloaded));
        dialogue(rig, &[(command, "-TRYAGAIN_overloaded")]);
        rig.fail_with(None);
    };
    refuse_watch(&mut rig, "WATCH k");
    execute(&mut rig, "*-1");
    execute(&mut rig, "*1 :1");

    rig.command("WATCH k");
    assert!(rig.command("WATCH other").starts_with("-CROSSSLOT"));
    execute(&mut rig, DISCARDED);

    refuse_watch(&mut rig, "WATCH other");
    dialogue(&mut rig, &[("WATCH k", "+OK"), ("UNWATCH", "+OK")]);
    execute(&mut rig, "*1 :2");
    // The next caller that gets the connection has nothing to do with it.
    refuse_watch(&mut rig, "WATCH other");
    execute(&mut rig, "*1 :3");
}

#[test]
fn what_follows_a_transaction_sees_what_it_did() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut input = Vec::new();
    for number in 0..20 {
        let value = format!("{number}");
        for words in [&[&b"MULTI"[..]][..], &[b"SET", b"k", value.as_bytes()], &[b"EXEC"]] {
            encode::request(&mut input, words);
        }
        encode::request(&mut input, &[b"GET", b"k"]);
    }
    let expected: String = (0..20)
        .map(|number| {
            let length = number.to_string().len();
            format!("+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n${length}\r\n{number}\r\n")
        })
        .collect();
    assert_eq!(text(&rig.exchange(&input)), expected);
}

#[test]
fn transactions_of_a_pipeline_are_under_way_together_and_answered_in_order() {
    for seed in 0..20 {
        let mut rig = Rig::with_seed(PortKind::AnyCore, seed);
        let limiter = "MULTI\r\nINCR a\r\nINCR b\r\nEXEC\r\nINCR a\r\n";
        rig.exchange(limiter.repeat(8).as_bytes());
        rig.feed(limiter.repeat(200).as_bytes());
        let asked = rig.requests.requests().len();
        assert_eq!(asked, 3 * QUESTIONS_MAX - 1, "seed {seed}: as many as there may be");
        let expected: String = (9..209)
            .map(|round| {
                let (first, second) = (2 * round - 1, 2 * round);
                format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{first}\r\n:{round}\r\n:{second}\r\n")
            })
            .collect();
        assert_eq!(text(&rig.exchange(b"")), expected, "seed {seed}");
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn a_transaction_that_only_reads_is_a_read() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("MSET {k}a 1 {k}b 2");
    let is_read = |rig: &Rig| -> Vec<bool> {
        rig.requests.requests().iter().map(|request| request.is_read).collect()
    };
    rig.feed(b"MULTI\r\nGET {k}a\r\nTTL {k}a\r\nGET other\r\nEXEC\r\nGET {k}b\r\n");
    assert_eq!(is_read(&rig), [true; 3]);
    assert!(text(&rig.exchange(b"")).ends_with("*3\r\n$1\r\n1\r\n:-1\r\n$-1\r\n$1\r\n2\r\n"));
    rig.feed(b"MULTI\r\nGET {k}a\r\nGET {k}b\r\nEXEC\r\nGET {k}b\r\n");
    assert_eq!(is_read(&rig), [true; 2], "the connection goes on behind a read of several keys");
    assert!(text(&rig.exchange(b"")).ends_with("*2\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n2\r\n"));
    rig.command("WATCH {k}a");
    rig.feed(b"MULTI\r\nGET {k}b\r\nEXEC\r\n");
    assert_eq!(is_read(&rig), [false], "the log decides about expectations");
    assert!(text(&rig.exchange(b"")).ends_with("*1\r\n$1\r\n2\r\n"));
    assert!(rig.session.outstanding() == 0 && rig.session.wants_input());
}

#[test]
fn a_read_does_not_see_a_transaction_behind_it_and_comes_whole_only_for_its_own_key() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 16 << 20;
    let long = "v".repeat(2 << 20);
    rig.request(&[b"SET", b"{k}a", long.as_bytes()]);
    rig.feed(b"GET {k}a\r\nGET {k}b\r\nMULTI\r\nGET {k}b\r\nSET {k}a new\r\nEXEC\r\n");
    assert_eq!(rig.requests.requests().len(), 3);
    rig.engine.log.clear();
    let output = text(&rig.exchange(b""));
    assert_eq!(rig.engine.log[..2], ["get", "get start"]);
    assert!(output.starts_with(&format!("${}\r\n{long}\r\n$-1\r\n+OK", long.len())));
}

/// Lets a connection get used to short answers, and stores 4 MiB at `long`.
fn rig_before_long_answers() -> Rig {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 4 << 20;
    rig.request(&[b"SET", b"long", &vec![b'v'; 4 << 20]]);
    rig.exchange("MULTI\r\nINCR a\r\nEXEC\r\n".repeat(8).as_bytes());
    rig
}

#[test]
fn transactions_with_long_replies_are_taken_few_at_a_time() {
    let transaction = "MULTI\r\nGET long\r\nINCR a\r\nEXEC\r\n";
    let mut rig = rig_before_long_answers();
    // Nobody could know of these, and they are too much. The connection stays.
    let output = text(&rig.exchange(transaction.repeat(30).as_bytes()));
    let (answered, refused) =
        (output.matches("*2\r\n").count(), output.matches("-UNKNOWN").count());
    assert!(answered >= 8 && refused > 0 && answered + refused == 30, "{answered}, {refused}");
    let output = text(&rig.exchange(transaction.repeat(30).as_bytes()));
    assert_eq!(output.matches("*2\r\n").count(), 30);
}

#[test]
fn scripts_whose_replies_are_too_much_together_leave_their_connection_open() {
    let mut rig = rig_before_long_answers();
    let scripted = "MULTI\r\nEVAL \"return redis.call('GET', KEYS[1])\" 1 long\r\nEXEC\r\n";
    (0..20).for_each(|_| drop(rig.command("EVAL return(1) 0")));
    rig.feed(scripted.repeat(20).as_bytes());
    while rig.session.scripts() > 0 {
        rig.answer();
    }
    let output = text(&rig.output());
    assert_eq!((output.matches("*1\r\n").count(), output.matches("-UNKNOWN").count()), (11, 9));
}

#[test]
fn what_transactions_keep_while_one_of_their_shards_is_late_is_bounded() {
    let mut rig = rig_before_long_answers();
    rig.feed("MULTI\r\nGET long\r\nINCR a\r\nEXEC\r\n".repeat(30).as_bytes());
    let mut replies = rig.engine.run(&rig.requests, rig.now.wall);
    rig.requests.clear();
    replies.sort_by_key(|(_, value)| value.as_ref().map_or(0, Vec::len) < 1 << 20);
    let mut output = Vec::new();
    for (reply, value) in replies {
        rig.reply(reply, value.as_deref());
        output.extend(rig.output());
    }
    let output = text(&output);
    assert_eq!((output.matches("*2\r\n").count(), output.matches("-UNKNOWN").count()), (11, 19));
    rig.feed("MULTI\r\nGET long\r\nEXEC\r\n".repeat(30).as_bytes());
    assert_eq!(rig.requests.requests().len(), 1, "an error does not count as a short answer");
}

#[test]
fn replies_that_need_no_shard_count_while_their_transaction_waits() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut input = b"MULTI\r\nINCR a\r\n".to_vec();
    encode::request(&mut input, &[b"ECHO", &[b'e'; 600 << 10]]);
    input.extend_from_slice(b"EXEC\r\n");
    rig.feed(&input.repeat(8));
    assert_eq!(rig.requests.requests().len(), 2);
    assert_eq!(text(&rig.exchange(b"")).matches("*2\r\n").count(), 8);
}

#[test]
fn transactions_with_scripts_share_a_round_and_one_without_waits_for_them() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let scripted = "MULTI\r\nEVAL \"return redis.call('INCR', KEYS[1])\" 1 k\r\nEXEC\r\nPING\r\n";
    rig.feed(format!("{}MULTI\r\nINCR k\r\nEXEC\r\n", scripted.repeat(5)).as_bytes());
    assert_eq!((rig.session.scripts(), rig.requests.requests().len()), (5, 0));
    let reply = |count| format!("+OK\r\n+QUEUED\r\n*1\r\n:{count}\r\n");
    let expected: Vec<_> = (1..=6).map(reply).collect();
    assert_eq!(text(&rig.exchange(b"")), expected.join("+PONG\r\n"));
}

#[test]
fn a_core_port_redirects_what_it_does_not_lead_before_it_is_queued() {
    let mut rig = Rig::new(PortKind::Core);
    let keys = (0..100).map(|number| format!("key{number}"));
    let moved = keys.clone().find(|key| rig.command(&format!("GET {key}")).starts_with("-MOVED"));
    let moved = moved.expect("this core does not lead everything");
    rig.sent.clear();
    dialogue(&mut rig, &[("MULTI", "+OK")]);
    assert!(rig.command(&format!("INCR {moved}")).starts_with("-MOVED"));
    dialogue(&mut rig, &[("EXEC", DISCARDED)]);
    assert!(rig.command(&format!("WATCH {moved}")).starts_with("-MOVED"));
    assert!(rig.sent.is_empty());
}

#[test]
fn a_replica_answers_a_transaction_that_only_reads_on_its_core_port_after_readonly() {
    let mut rig = Rig::new(PortKind::Core);
    let mut keys = (0..100).map(|number| format!("key{number}"));
    let is_followed = |key: &String| {
        let mut is_moved = |mode| {
            rig.command(mode);
            rig.command(&format!("GET {key}")).starts_with("-MOVED")
        };
        is_moved("READWRITE") && !is_moved("READONLY")
    };
    let key = keys.find(is_followed).expect("this core follows something");
    let get = format!("GET {key}");
    dialogue(&mut rig, &[("MULTI", "+OK"), (&get, "+QUEUED"), ("PING", "+QUEUED")]);
    assert_eq!(rig.command("EXEC"), "*2\r\n$-1\r\n+PONG\r\n");
    let (write, script) = (format!("INCR {key}"), format!("EVAL return(1) 1 {key}"));
    for other in [&write, &script, "PUBLISH channel message"] {
        for (first, second) in [(&get[..], other), (other, &get[..])] {
            rig.sent.clear();
            let input = format!("MULTI\r\n{first}\r\n{second}\r\nEXEC\r\n");
            let output = text(&rig.exchange(input.as_bytes()));
            assert!(output.contains("-MOVED") && output.contains("-EXECABORT"), "{output}");
            assert!(rig.sent.is_empty());
        }
    }
}

#[test]
fn an_exec_with_arguments_ends_the_transaction_without_effect() {
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(&mut rig, &[("MULTI", "+OK"), ("INCR k", "+QUEUED")]);
    assert_eq!(rig.command("EXEC now"), format!("-{}\r\n", errors::EXEC_WITH_ARGUMENTS));
    dialogue(&mut rig, &[("EXEC", "-ERR_EXEC_without_MULTI"), ("INCR k", ":1")]);
}

#[test]
fn more_commands_and_keys_than_a_turn_has_time_for_are_not_queued() {
    let refusal = format!("-{}\r\n", errors::QUEUED_TOO_MUCH);
    let half = [&[&b"DEL"[..]][..], &[&b"k"[..]; 1 << 16]].concat();
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(&mut rig, &[("MULTI", "+OK")]);
    assert_eq!([rig.request(&half), rig.request(&half)], ["+QUEUED\r\n"; 2]);
    assert_eq!(rig.command("PING"), refusal);
    dialogue(&mut rig, &[("EXEC", DISCARDED)]);
}

/// Commands that write `k`: by themselves, and as scripts do.
const WRITES: [&str; 2] = ["INCR k", "EVAL return(redis.call('INCR',KEYS[1])) 1 k"];

/// The reply to the EXEC behind one queued command.
fn transact(rig: &mut Rig, command: &str) -> String {
    dialogue(rig, &[("MULTI", "+OK"), (command, "+QUEUED")]);
    rig.command("EXEC")
}

#[test]
fn a_late_transaction_is_refused_as_a_whole_and_nothing_of_it_is_done() {
    let text = errors::of_status(Status::Overloaded);
    for command in WRITES {
        let mut rig = Rig::with_store();
        rig.command("WATCH k");
        rig.session.set_refusing(true);
        let aborted = format!("-EXECABORT Transaction discarded because of: {text}\r\n");
        assert_eq!(transact(&mut rig, command), aborted);
        assert_eq!(transact(&mut rig, command), format!("-{text}\r\n"), "nothing is watched");
        assert_eq!(rig.counters.late, 2);
        rig.session.set_refusing(false);
        assert_eq!(transact(&mut rig, command), "*1\r\n:1\r\n");
    }
}

#[test]
fn a_late_watch_is_refused_at_once_and_its_transaction_does_not_run_without_it() {
    let mut rig = Rig::with_store();
    rig.session.set_refusing(true);
    assert_eq!(rig.command("WATCH k"), format!("-{}\r\n", errors::of_status(Status::Overloaded)));
    rig.session.set_refusing(false);
    assert_eq!(transact(&mut rig, WRITES[0]), "*-1\r\n");
    assert_eq!(transact(&mut rig, WRITES[0]), "*1\r\n:1\r\n");
}

#[test]
fn a_late_script_is_not_run_also_where_nobody_is_told() {
    let mut rig = Rig::with_store();
    rig.session.set_refusing(true);
    assert_eq!([rig.command("CLIENT REPLY SKIP"), rig.command(WRITES[1])], [""; 2]);
    rig.session.set_refusing(false);
    assert_eq!((rig.command(WRITES[1]).as_str(), rig.counters.late), (":1\r\n", 1));
}

#[test]
fn a_refused_transaction_that_watches_keys_has_no_error_on_which_libraries_send_it_again() {
    for command in WRITES {
        for status in [Status::Overloaded, Status::NoLeader, Status::Superseded] {
            let (mut rig, text) = (Rig::with_store(), errors::of_status(status));
            rig.command("WATCH k");
            rig.fail_with(Some(status));
            let aborted = format!("-EXECABORT Transaction discarded because of: {text}\r\n");
            assert_eq!(transact(&mut rig, command), aborted);
            assert_eq!(transact(&mut rig, command), format!("-{text}\r\n"), "nothing is watched");
        }
        let mut rig = Rig::with_store();
        rig.command("WATCH k");
        rig.fail_with(Some(Status::LinkLost));
        assert!(transact(&mut rig, command).starts_with("-UNKNOWN"), "it may have happened");
    }
}

#[test]
fn a_transaction_that_watches_keys_is_not_sent_again_where_too_many_scripts_wait() {
    let mut rig = Rig::with_store();
    rig.command("WATCH k");
    let job = || Job {
        origin: (0, 0),
        shard: ShardId(0),
        request: vec![0; 1 << 20],
        program: Program::Transaction { count: 0, expectations: Vec::new() },
        keys: Vec::new(),
        unnamed: Vec::new(),
        guessing_runs: 0,
        version: Default::default(),
        began: Nanos(0),
        number: 0,
    };
    while rig.scripts.add(job(), Nanos(0)) {}
    rig.feed(b"MULTI\r\nEVAL return 1 k\r\nEXEC\r\n");
    let output = text(&rig.output());
    assert!(output.starts_with("+OK\r\n+QUEUED\r\n-EXECABORT"), "{output}");
}

#[test]
fn a_watched_slot_is_not_redirected_before_its_transaction_has_ended() {
    // A core that leads `k` until it has been asked to watch it.
    let watching = |failure| {
        let mut rig = Rig::with_store_at(PortKind::Core);
        let shard = rig.cluster.shard_of_key(b"k");
        let lead = |rig: &mut Rig, node| {
            let known = rig.cluster.leader(shard);
            let view = LeaderView { term: Term(known.term.0 + 1), leader: Some(node) };
            rig.cluster.set_leader(shard, view);
        };
        let own = rig.cluster.myself().node;
        lead(&mut rig, own);
        rig.fail_with(failure);
        assert!(!rig.command("WATCH k").starts_with("-MOVED"));
        rig.fail_with(None);
        lead(&mut rig, NodeId(own.0 % 3 + 1));
        rig
    };
    for command in WRITES {
        for (between, outcome) in [("GET k", "*1\r\n:1\r\n"), ("INCR k", "*-1\r\n")] {
            let mut rig = watching(None);
            assert!(!rig.command(between).starts_with('-'));
            let others = (0..100).map(|number| format!("GET {number}"));
            assert!(others.into_iter().any(|other| rig.command(&other).starts_with("-MOVED")));
            assert_eq!(transact(&mut rig, command), outcome);
            assert!(rig.command("GET k").starts_with("-MOVED"));
        }
    }
    assert!(watching(Some(Status::NoLeader)).command("WATCH k").starts_with("-MOVED"));
}

#[test]
fn a_client_that_wants_no_replies_gets_none_in_a_transaction_either() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let output = rig.exchange(
        b"CLIENT REPLY SKIP\r\nMULTI\r\nINCR k\r\nDISCARD\r\nCLIENT REPLY OFF\r\n\
          MULTI\r\nINCR k\r\nEXEC\r\nINCR k\r\nCLIENT REPLY ON\r\nGET k\r\n",
    );
    assert_eq!(text(&output), "+QUEUED\r\n+OK\r\n+OK\r\n$1\r\n2\r\n");
}

#[test]
fn scripts_and_what_runs_as_one_have_their_place_in_a_transaction() {
    let digest = {
        let mut rig = Rig::new(PortKind::AnyCore);
        let reply = rig.request(&[b"SCRIPT", b"LOAD", b"return redis.call('INCR', KEYS[1])"]);
        reply.lines().nth(1).expect("a digest").to_owned()
    };
    let setup = ["RPUSH {k}l 1 2 3 4 5", "SADD {k}s x y", "ZADD {k}z 1 a 2.5 b", "SET {k}t text"];
    let commands = [
        "SET {k}n 1",
        &format!("EVALSHA {digest} 1 {{k}}n"),
        "INCR {k}n",
        "EVALSHA 0000000000000000000000000000000000000000 0",
        "LMOVE {k}l {k}m LEFT RIGHT",
        "SMOVE {k}s {k}r x",
        "SUNION {k}r",
        "LMPOP 2 {k}none {k}l RIGHT COUNT 2",
        "BLPOP {k}none {k}l 0",
        "BZPOPMAX {k}z 0",
        "ZMPOP 1 {k}z MIN",
        "BRPOPLPUSH {k}l {k}m 0",
        "LRANGE {k}m 0 -1",
        "EVAL return{1,ARGV[1]} 0 2",
        "RPOPLPUSH {k}t {k}m",
        "GET {k}n",
    ];
    let mut single = Rig::new(PortKind::AnyCore);
    let load = [&b"SCRIPT"[..], b"LOAD", b"return redis.call('INCR', KEYS[1])"];
    single.request(&load);
    setup.iter().for_each(|command| assert!(!single.command(command).starts_with('-')));
    let expected: String = commands.iter().map(|command| single.command(command)).collect();
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.request(&load);
    setup.iter().for_each(|command| assert!(!rig.command(command).starts_with('-')));
    let input = format!("PING\r\nMULTI\r\n{}\r\nEXEC\r\nGET {{k}}n\r\n", commands.join("\r\n"));
    let output = text(&rig.exchange(input.as_bytes()));
    let queued = "+QUEUED\r\n".repeat(commands.len());
    let whole = format!("+PONG\r\n+OK\r\n{queued}*{}\r\n{expected}$1\r\n3\r\n", commands.len());
    assert_eq!(output, whole);
    assert_eq!((rig.session.outstanding(), rig.session.scripts()), (0, 0));
}

#[test]
fn a_transaction_with_a_script_that_has_run_out_of_time_has_done_nothing() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.scripts.lua.time_limits = crate::scripts::time_limits::TimeLimits::default();
    let mut input = b"MULTI\r\nINCR k\r\n".to_vec();
    proto::resp::encode::request(&mut input, &[b"EVAL", b"while true do end", b"1", b"k"]);
    input.extend_from_slice(b"INCR k\r\nEXEC\r\nGET k\r\n");
    let output = text(&rig.exchange(&input));
    assert!(output.ends_with("-ERR the transaction takes too long\r\n$-1\r\n"), "{output}");
}

#[test]
fn a_transaction_with_a_script_is_carried_out_as_a_whole_or_not_at_all() {
    let cross_slot = "-CROSSSLOT_Keys_in_request_don't_hash_to_the_same_slot";
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(
        &mut rig,
        &[
            ("SET {k}a 1", "+OK"),
            ("WATCH {k}a", "+OK"),
            ("MULTI", "+OK"),
            ("SET {k}b 1", "+QUEUED"),
            ("SUNIONSTORE {k}y {k}x", "+QUEUED"),
            ("EXEC", "*2 +OK :0"),
            ("WATCH {k}a", "+OK"),
            ("SET {k}a 2", "+OK"),
            ("MULTI", "+OK"),
            ("SET {k}b 2", "+QUEUED"),
            ("SUNIONSTORE {k}y {k}x", "+QUEUED"),
            ("EXEC", "*-1"),
            ("GET {k}b", "$1 1"),
            ("MULTI", "+OK"),
            ("SET other 2", "+QUEUED"),
            ("SUNIONSTORE {k}y {k}x", "+QUEUED"),
            ("EXEC", cross_slot),
            ("EXISTS other", ":0"),
            ("MULTI", "+OK"),
            ("SUNIONSTORE {k}y {k}x", "+QUEUED"),
            ("SMOVE x y m", cross_slot),
            ("EXEC", DISCARDED),
        ],
    );
}

#[test]
fn short_commands_that_could_take_gigabytes_together_are_refused() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 1 << 20;
    for (command, is_refused) in [
        ("SETBIT {k}# 8388607 1", true),
        ("SETRANGE {k}# 1048570 x", true),
        ("BITFIELD {k}# SET u8 8388000 1", true),
        ("COPY {k}a {k}#", true),
        ("SETBIT {k}a 8388607 1\r\nRENAME {k}a {k}#", true),
        ("SETBIT {k}a 8388# 1", false),
        ("SETBIT {k}# 100000 1", false),
        ("RENAME {k}b {k}#", false),
    ] {
        let commands = (100..400).map(|number| command.replace('#', &number.to_string()) + "\r\n");
        rig.feed(format!("MULTI\r\n{}EXEC\r\n", commands.collect::<String>()).as_bytes());
        let is_sent = !rig.requests.is_empty();
        let output = text(&rig.exchange(b""));
        assert_eq!((output.contains("256 MiB"), is_sent), (is_refused, !is_refused), "{command}");
    }
}

#[test]
fn copies_that_a_transaction_could_write_anew_as_a_whole_are_few() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 1 << 20;
    let ranges = "ZREMRANGEBYRANK {k}# 0 1\r\n".repeat(100) + "DEL {k}#";
    for (changes, copies, is_refused) in [
        ("SPOP {k}# 50000", 8, true),
        ("SPOP {k}a 50000", 8, true),
        ("RENAME {k}# {k}b#\r\nSPOP {k}b# 50000", 8, true),
        ("ZREMRANGEBYSCORE {k}# 0 9", 8, true),
        ("LREM {k}# 0 x", 8, true),
        ("SPOP {k}# 2000", 100, true),
        (&ranges, 7, false),
        ("SPOP {k}other 50000", 100, false),
        ("HSET {k}# name n mail m", 200, false),
    ] {
        let each = format!("COPY {{k}}a {{k}}#\r\n{changes}\r\n");
        let commands = (0..copies).map(|number| each.replace('#', &number.to_string()));
        rig.feed(format!("MULTI\r\n{}EXEC\r\n", commands.collect::<String>()).as_bytes());
        let is_sent = !rig.requests.is_empty();
        let output = text(&rig.exchange(b""));
        assert_eq!((output.contains("256 MiB"), is_sent), (is_refused, !is_refused), "{each:.99}");
    }
}

#[test]
fn a_transaction_whose_replies_are_too_much_for_its_connection_says_so() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut keys = BTreeMap::new();
    for key in (0..100).map(|number| format!("key{number}")) {
        keys.insert(rig.cluster.shard_of_key(key.as_bytes()), key);
    }
    assert!(keys.len() >= 5, "each shard answers with up to 16 MiB");
    let mut input = "MULTI\r\n".to_owned();
    for key in keys.values().take(5) {
        rig.request(&[b"SET", key.as_bytes(), &vec![b'v'; 1 << 20]]);
        input += &format!("GET {key}\r\n").repeat(14);
    }
    for (write, error) in [("", "-ERR too much"), ("INCR n\r\n", "-UNKNOWN ")] {
        let output = text(&rig.exchange(format!("{input}{write}EXEC\r\nPING\r\n").as_bytes()));
        let end = output.rsplit("+QUEUED\r\n").next().expect("something");
        assert!(end.starts_with(error) && end.ends_with("+PONG\r\n"), "{end:.99}");
    }
}
