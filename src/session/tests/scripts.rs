//! Scripts among the other requests of a connection: who waits for whom.

use shards::ids::Nanos;
use shards::reply::Reply;

use super::{Rig, Shuffle};
use crate::cluster_map::ClusterMap;
use crate::cluster_map::tests::layout;
use crate::session::PortKind;
use crate::session::scripts::HELD_BYTES_MAX;

fn counting(key: &str) -> String {
    format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 {key}\r\n")
}

/// A connection that may have as many scripts under way as any.
fn trusted() -> Rig {
    let mut rig = Rig::new(PortKind::AnyCore);
    (0..128).for_each(|_| drop(rig.command("EVAL return(1) 0")));
    rig
}

/// Lets the engine carry out what it was asked, and keeps its answers back.
fn run(rig: &mut Rig) -> Vec<(Reply, Option<Vec<u8>>)> {
    rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall)
}

#[test]
fn scripts_and_requests_for_other_slots_are_under_way_together() {
    let mut rig = trusted();
    let unit = |n| format!("{}GET session{n}\r\nSET seen{n} v\r\n", counting(&format!("limit{n}")));
    rig.feed((0..20).map(unit).collect::<String>().as_bytes());
    assert_eq!((rig.pending.len(), rig.session.outstanding()), (0, 40));
    // One trip for the others, two for the first round of a shard, and two for the second.
    (0..5).for_each(|_| rig.answer());
    assert_eq!(rig.output(), b":1\r\n$-1\r\n+OK\r\n".repeat(20));
}

#[test]
fn a_script_begins_when_all_before_it_are_answered_and_waits_for_none_behind_it() {
    for earlier in ["SET a v", "GET a", "MSET a v b v", "MULTI\r\nINCR a\r\nEXEC", "FLUSHALL"] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.feed(format!("{earlier}\r\n{}", counting("lock")).as_bytes());
        let answers = run(&mut rig);
        rig.feed(format!("GET c\r\n{}GET d\r\n{}", counting("e"), counting("f")).as_bytes());
        let later = run(&mut rig);
        rig.reply(later[0].0, None);
        for (reply, value) in answers {
            assert_eq!(rig.session.scripts(), 0, "{earlier}");
            rig.reply(reply, value.as_deref());
        }
        assert_eq!(rig.session.scripts(), 2, "{earlier}");
        rig.reply(later[1].0, None);
        assert_eq!(rig.session.scripts(), 3, "{earlier}");
    }
}

#[test]
fn what_may_be_about_the_slot_of_a_script_waits_for_it() {
    for (request, waits) in [
        ("GET {k}", true),
        ("SET {k}other v", true),
        ("MGET a {k} b", true),
        ("MSET a v {k} v", true),
        ("MSET a {k}", false),
        ("MULTI\r\nINCR a\r\nINCR {k}\r\nEXEC", true),
        ("MULTI\r\nINCR a\r\nINCR b\r\nEXEC", false),
        ("MULTI\r\nINCR a\r\nPUBLISH a done\r\nEXEC", true),
        ("PUBLISH a done", true),
        ("XREAD STREAMS {k} 0", true),
        ("XREAD STREAMS a 0", false),
        ("XGROUP CREATE {k} group 0", true),
        ("GEORADIUS {k} 0 0 1 km", true),
        ("GEORADIUS a 0 0 1 km", false),
        ("LMPOP 1 {k} LEFT", true),
        ("LMPOP 1 a LEFT", false),
        ("DBSIZE", true),
        ("FLUSHALL", true),
        ("PING", false),
        ("TIME", false),
    ] {
        // With a request before it the script has not begun.
        for earlier in ["", "GET z\r\n"] {
            let mut rig = Rig::new(PortKind::AnyCore);
            rig.feed(format!("{earlier}{}{request}\r\n", counting("{k}")).as_bytes());
            assert_eq!(!rig.pending.is_empty(), waits, "{earlier}{request}");
        }
    }
}

#[test]
fn a_transaction_sees_that_a_script_before_it_has_changed_what_it_watches() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("SET k 0");
    let output = rig.exchange(format!("WATCH k\r\n{}MULTI\r\nEXEC\r\n", counting("k")).as_bytes());
    assert_eq!(output, b"+OK\r\n:1\r\n+OK\r\n*-1\r\n");
}

#[test]
fn a_transaction_sees_that_its_pipeline_has_made_and_removed_a_key_that_it_watches() {
    for queued in [&counting("k"), "INCR k\r\n"] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.command("WATCH k");
        let output =
            rig.exchange(format!("SET k v\r\nDEL k\r\nMULTI\r\n{queued}EXEC\r\n").as_bytes());
        assert!(output.ends_with(b"+QUEUED\r\n*-1\r\n"), "{queued}");
    }
}

#[test]
fn where_there_is_one_shard_nothing_passes_a_script() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.cluster = ClusterMap::new(layout(1));
    rig.feed(format!("{}SET other v\r\n", counting("k")).as_bytes());
    assert_eq!(rig.pending, b"SET other v\r\n");
}

#[test]
fn scripts_that_wait_for_a_request_are_bounded_in_number_and_bytes() {
    for (argument_bytes, taken) in [(1, 128), (HELD_BYTES_MAX / 4, 4)] {
        let mut rig = trusted();
        let script = format!("EVAL return(1) 1 k {}\r\n", "x".repeat(argument_bytes));
        rig.feed(format!("GET a\r\n{}", script.repeat(130)).as_bytes());
        assert_eq!(rig.pending.len(), (130 - taken) * script.len());
        assert_eq!(rig.exchange(b""), format!("$-1\r\n{}", ":1\r\n".repeat(130)).as_bytes());
    }
}

#[test]
fn scripts_that_have_waited_begin_few_at_a_time_on_a_crowded_core() {
    let mut rig = trusted();
    let script = counting("k");
    rig.feed(format!("{script}GET a\r\n{}", script.repeat(100)).as_bytes());
    rig.now.monotonic.0 += 100_000_000;
    let answers = run(&mut rig);
    rig.reply(answers[0].0, None);
    assert_eq!(rig.session.scripts(), 32);
    assert!(rig.exchange(b"").ends_with(b":100\r\n:101\r\n"));
}

#[test]
fn the_time_of_a_script_runs_from_when_it_begins_also_behind_the_end_of_input() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(format!("SET a v\r\n{}", counting("k")).as_bytes());
    rig.session.end_of_input();
    rig.now.monotonic = Nanos(rig.now.monotonic.0 + rig.facts.request_deadline.0);
    assert_eq!(rig.exchange(b""), b"+OK\r\n:1\r\n");
    assert!(rig.session.is_closing());
}

#[test]
fn no_script_begins_on_a_connection_that_has_forgotten_what_it_waits_for() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(format!("SET a v\r\n{}", counting("k")).as_bytes());
    rig.session.connection.abort();
    rig.answer();
    assert_eq!(rig.session.scripts(), 0);
}

fn random_request(random: &mut Shuffle) -> String {
    let [key, other] = [(); 2].map(|()| format!("{{{}}}{}", random.below(8), random.below(2)));
    match random.below(12) {
        0..4 => counting(&key),
        4 => format!("GET {key}\r\n"),
        5 => format!("SET {key} {}\r\n", random.below(1_000)),
        6 => format!("MGET {key} {other}\r\n"),
        7 => format!("DEL {key} {other}\r\n"),
        8 => format!("MULTI\r\nINCR {key}\r\nGET {other}\r\nEXEC\r\n"),
        9 => format!("MULTI\r\nINCR {key}\r\n{}EXEC\r\n", counting(&key)),
        // Far behind in a pipeline this one is read in parts.
        10 => "GET long\r\n".to_owned(),
        _ if random.below(4) > 0 => "PING\r\n".to_owned(),
        _ => "EVAL \"return redis.call('APPEND', KEYS[1], 'x')\" 1 long\r\n".to_owned(),
    }
}

#[test]
fn a_pipeline_with_scripts_comes_to_what_its_requests_do_one_at_a_time() {
    for seed in 0..100 {
        let mut random = Shuffle::new(seed);
        let requests: Vec<_> = (0..100).map(|_| random_request(&mut random)).collect();
        let [mut single, mut rig] = [Rig::new(PortKind::AnyCore), trusted()].map(|mut rig| {
            rig.request(&[b"SET", b"long", &vec![b'v'; 550_000]]);
            rig
        });
        let expected: Vec<_> = requests.iter().map(|one| single.exchange(one.as_bytes())).collect();
        rig.session.connection.replies.start_at(u32::MAX - 50);
        rig.feed(requests.concat().as_bytes());
        let (mut answers, mut output) = (Vec::new(), Vec::new());
        for _ in 0..5_000 {
            match random.below(6) {
                0 => rig.advance_scripts(),
                1 => answers.extend(run(&mut rig)),
                2 => drop(rig.feed(b"")),
                3 => output.extend(rig.output()),
                _ if answers.is_empty() => {}
                _ => {
                    let (reply, value) = answers.swap_remove(random.below(answers.len()));
                    rig.reply(reply, value.as_deref());
                }
            }
        }
        assert!(output == expected.concat(), "seed {seed}");
    }
}
