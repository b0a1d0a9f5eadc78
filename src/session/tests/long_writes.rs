//! Values that go to the engine in parts: their place among other requests, and what becomes of
//! them when parts do.

use proto::resp::encode;
use shards::command::{PART_BYTES_MAX, PART_BYTES_MIN, WHOLE_BYTES_MAX};
use shards::ids::{Eviction, Millis};
use shards::reply::Status;
use shards::store::{Store, StoreSettings};

use super::Rig;
use crate::session::PortKind;
use crate::session::long_writes::PARTS_UNDER_WAY_MAX;

/// Bytes none of which stands where it would if a part were missing, doubled or displaced.
pub(super) fn pattern(length: usize, seed: u32) -> Vec<u8> {
    let byte = |position: usize| {
        let mixed = (position as u32 ^ seed << 24).wrapping_mul(0x9e37_79b1);
        (mixed >> 24) as u8
    };
    (0..length).map(byte).collect()
}

pub(super) fn request(arguments: &[&[u8]]) -> Vec<u8> {
    let mut input = Vec::new();
    encode::request(&mut input, arguments);
    input
}

fn rig() -> Rig {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 16 << 20;
    rig
}

/// The value of `key`, however it is read.
fn value_of(rig: &mut Rig, key: &str) -> Vec<u8> {
    let reply = rig.exchange(&request(&[b"GET", key.as_bytes()]));
    let start = reply.iter().position(|&byte| byte == b'\n').map_or(0, |end| end + 1);
    reply.get(start..reply.len().saturating_sub(2)).unwrap_or_default().to_vec()
}

#[test]
fn values_of_every_length_around_a_part_are_stored_whole() {
    let mut rig = rig();
    for length in [
        WHOLE_BYTES_MAX - 1,
        WHOLE_BYTES_MAX,
        WHOLE_BYTES_MAX + 1,
        10 * PART_BYTES_MAX + PART_BYTES_MIN,
        10 * PART_BYTES_MAX + PART_BYTES_MIN + 1,
        (16 << 20) - 1,
        16 << 20,
    ] {
        rig.engine.log.clear();
        let value = pattern(length, length as u32);
        assert_eq!(rig.request(&[b"SET", b"k", &value]), "+OK\r\n", "{length}");
        let goes_in_parts = rig.engine.log.contains(&"publish");
        assert_eq!(goes_in_parts, length > WHOLE_BYTES_MAX, "{length}");
        assert_eq!(rig.session.outstanding(), 0);
        assert!(value_of(&mut rig, "k") == value, "{length}");
    }
    let beyond = vec![0; (16 << 20) + 1];
    assert!(rig.request(&[b"SET", b"k", &beyond]).starts_with("-ERR an argument of 16777217"));
}

#[test]
fn every_command_that_sets_a_value_keeps_its_meaning_in_parts() {
    let mut rig = rig();
    let [one, two, three] = [1, 2, 3].map(|seed| pattern(1_600_000, seed));
    let bulk = |value: &[u8]| {
        let mut reply = Vec::new();
        encode::bulk(&mut reply, value);
        reply
    };
    assert_eq!(rig.request(&[b"SET", b"k", &one, b"XX"]), "$-1\r\n");
    assert_eq!(rig.request(&[b"SETNX", b"k", &one]), ":1\r\n");
    assert_eq!(rig.request(&[b"SETNX", b"k", &two]), ":0\r\n");
    assert_eq!(rig.request(&[b"SET", b"k", &two, b"NX"]), "$-1\r\n");
    assert!(rig.exchange(&request(&[b"GETSET", b"k", &two])) == bulk(&one));
    assert!(rig.exchange(&request(&[b"SET", b"k", &three, b"GET", b"EX", b"7"])) == bulk(&two));
    assert_eq!(rig.command("TTL k"), ":7\r\n");
    assert_eq!(rig.request(&[b"SET", b"k", &one, b"KEEPTTL"]), "+OK\r\n");
    assert_eq!(rig.command("TTL k"), ":7\r\n");
    assert_eq!(rig.request(&[b"SETEX", b"k", b"8", &two]), "+OK\r\n");
    assert_eq!(rig.command("TTL k"), ":8\r\n");
    assert_eq!(rig.request(&[b"PSETEX", b"k", b"9000", &three]), "+OK\r\n");
    assert_eq!(rig.command("TTL k"), ":9\r\n");
    assert!(value_of(&mut rig, "k") == three);
    assert!(!rig.engine.log.contains(&"set"), "all of them went in parts");
}

#[test]
fn a_long_write_is_answered_in_its_place_and_what_follows_it_waits() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut rig = Rig::with_seed(PortKind::AnyCore, seed);
        rig.facts.value_bytes_max = 16 << 20;
        let value = pattern(1_900_000, seed as u32);
        let input = [
            request(&[b"SET", b"k", b"old"]),
            request(&[b"GET", b"k"]),
            request(&[b"SET", b"k", &value]),
            request(&[b"STRLEN", b"k"]),
            request(&[b"SET", b"k", &value[1..]]),
            request(&[b"STRLEN", b"k"]),
            request(&[b"PING"]),
        ];
        rig.feed(&input.concat());
        rig.answer();
        assert_eq!(rig.output(), b"+OK\r\n$3\r\nold\r\n", "what stands before is answered");
        let output = rig.exchange(b"");
        assert_eq!(output, b"+OK\r\n:1900000\r\n+OK\r\n:1899999\r\n+PONG\r\n");
        assert_eq!((rig.session.outstanding(), rig.pending.len()), (0, 0));
    }
}

#[test]
fn no_more_parts_are_under_way_than_the_window_has_and_none_is_copied_before() {
    let mut rig = rig();
    let input = request(&[b"SET", b"k", &pattern(16 << 20, 1)]);
    rig.feed(&input);
    let mut parts = 0;
    while rig.output().is_empty() {
        while rig.session.wants_input() {
            let before = rig.requests.bytes_len();
            rig.feed(b"");
            let added = rig.requests.bytes_len() - before;
            assert!((1..=PART_BYTES_MAX + 200).contains(&added), "{added} bytes at once");
        }
        assert!(rig.requests.requests().len() <= PARTS_UNDER_WAY_MAX + 1);
        assert!(rig.requests.bytes_len() <= PARTS_UNDER_WAY_MAX * (PART_BYTES_MAX + 100));
        assert!(!rig.session.is_within_request(), "the client owes nothing");
        parts += rig.requests.requests().len();
        rig.answer();
        assert!(rig.session.wants_input());
        assert_eq!(rig.pending.len(), input.len(), "the request stays where it is");
        if rig.session.output().is_empty() {
            rig.feed(b"");
        }
    }
    assert_eq!(parts, 130);
    rig.feed(b"");
    assert!(rig.pending.is_empty());
}

#[test]
fn an_attempt_that_lost_parts_is_made_again_and_the_client_sees_nothing_of_it() {
    let value = pattern(2_000_000, 4);
    for status in [
        Status::Incomplete,
        Status::Superseded,
        Status::NotLeader,
        Status::Overloaded,
        Status::DeadlinePassed,
        Status::LinkLost,
    ] {
        for position in 0..8 {
            let mut rig = rig();
            rig.engine.part_outcomes = vec![None; position].into();
            rig.engine.part_outcomes.push_back(Some(status));
            assert_eq!(rig.request(&[b"SET", b"k", &value]), "+OK\r\n", "{status:?} {position}");
            assert!(value_of(&mut rig, "k") == value);
            assert_eq!(rig.session.outstanding(), 0);
        }
    }
    let mut rig = rig();
    rig.engine.publication_outcomes = vec![Some(Status::Superseded); 3].into();
    assert_eq!(rig.request(&[b"SET", b"k", &value]), "+OK\r\n");
}

#[test]
fn a_shard_without_room_for_a_stage_is_asked_until_the_deadline() {
    let mut rig = rig();
    let value = pattern(2_000_000, 4);
    rig.engine.part_outcomes = vec![Some(Status::Overloaded); 100].into();
    assert_eq!(rig.request(&[b"SET", b"k", &value]), "+OK\r\n");
    rig.engine.part_outcomes = vec![Some(Status::Overloaded); 1_000].into();
    rig.requests.clear();
    let began = rig.now.monotonic.0;
    assert_eq!(rig.request(&[b"SET", b"k", &value]), "-TRYAGAIN overloaded\r\n");
    let lasted = rig.now.monotonic.0 - began;
    assert!((5_000_000_000..5_100_000_000).contains(&lasted), "{lasted}");
    assert_eq!(rig.command("PING"), "+PONG\r\n");
}

#[test]
fn a_lost_shard_is_asked_once() {
    let mut rig = rig();
    rig.engine.part_outcomes = [Some(Status::NoLeader)].into();
    let reply = rig.request(&[b"SET", b"k", &pattern(2_000_000, 4)]);
    assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    assert_eq!(rig.session.outstanding(), 0);
}

#[test]
fn what_never_arrives_whole_is_not_done_whatever_became_of_the_parts() {
    for status in [Status::Incomplete, Status::DeadlinePassed, Status::LinkLost] {
        let mut rig = rig();
        rig.command("SET k old");
        rig.engine.part_outcomes =
            (0..1_000).map(|number| (number % 3 == 2).then_some(status)).collect();
        assert_eq!(
            rig.request(&[b"SET", b"k", &pattern(2_000_000, 1)]),
            "-TRYAGAIN parts of the value were lost on the way\r\n"
        );
        assert_eq!(rig.command("GET k"), "$3\r\nold\r\n");
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn a_publication_without_an_answer_is_unknown_and_never_sent_again() {
    let mut rig = rig();
    rig.engine.publication_outcomes = [Some(Status::LinkLost)].into();
    assert_eq!(
        rig.request(&[b"SET", b"k", &pattern(2_000_000, 1)]),
        "-UNKNOWN the link to the leader broke before it answered\r\n"
    );
    assert_eq!(rig.engine.log.iter().filter(|&&name| name == "publish").count(), 1);
    assert_eq!(rig.command("PING"), "+PONG\r\n");
}

#[test]
fn a_refusal_by_the_engine_is_told_without_another_attempt() {
    let mut rig = rig();
    rig.engine.part_outcomes = [Some(Status::TooLarge)].into();
    let reply = rig.request(&[b"SET", b"k", &pattern(2_000_000, 1)]);
    assert!(reply.starts_with("-ERR string exceeds maximum"), "{reply}");
    assert_eq!(rig.engine.log, ["stage"]);
}

#[test]
fn a_long_write_of_a_client_that_ended_its_input_is_carried_out() {
    let mut rig = rig();
    let value = pattern(2_000_000, 1);
    rig.feed(&request(&[b"SET", b"k", &value]));
    rig.session.end_of_input();
    assert!(!rig.session.is_closing());
    assert_eq!(rig.exchange(b""), b"+OK\r\n");
    assert!(rig.session.is_closing());
}

#[test]
fn a_connection_that_owes_too_much_ends_also_within_a_long_write() {
    let mut rig = rig();
    rig.feed(&request(&[b"SET", b"k", &vec![1; 2 << 20]]));
    assert!(rig.session.connection.errand.is_some());
    let messages = |out: &mut Vec<u8>| out.resize(proto::limits::OUTPUT_BYTES_MAX + 1, b'v');
    rig.session.connection.replies.push(&mut rig.buffers, messages);
    assert!(rig.session.is_aborted() && !rig.session.wants_input());
    rig.feed(b"PING\r\n");
    assert!(rig.pending.is_empty());
}

#[test]
fn a_long_write_without_a_reply_is_carried_out_in_silence() {
    let mut rig = rig();
    let value = pattern(2_000_000, 1);
    let input = [
        request(&[b"CLIENT", b"REPLY", b"SKIP"]),
        request(&[b"SET", b"k", &value]),
        request(&[b"STRLEN", b"k"]),
        request(&[b"CLIENT", b"REPLY", b"OFF"]),
        request(&[b"SET", b"k", &value[1..]]),
        request(&[b"CLIENT", b"REPLY", b"ON"]),
        request(&[b"STRLEN", b"k"]),
    ];
    assert_eq!(rig.exchange(&input.concat()), b":2000000\r\n+OK\r\n:1999999\r\n");
}

#[test]
fn attempts_that_came_to_nothing_leave_no_stage_and_publish_nothing() {
    let value = pattern(WHOLE_BYTES_MAX + 1, 1);
    let mut rig = rig();
    rig.engine.store = Some(Store::new(StoreSettings {
        bytes_max: 64 << 20,
        value_bytes_max: 16 << 20,
        eviction: Eviction::Lru,
        touch_interval: Millis(0),
    }));
    rig.command("SET k old");
    for _ in 0..20 {
        // Each attempt has its whole value staged, and each withdrawal gets through.
        rig.engine.publication_outcomes = [Some(Status::Overloaded), None].repeat(4).into();
        assert_eq!(rig.request(&[b"SET", b"k", &value]), "-TRYAGAIN overloaded\r\n");
        assert_eq!(rig.command("GET k"), "$3\r\nold\r\n");
        assert!(rig.engine.store.as_ref().is_some_and(|store| store.bytes() < 1_000));
    }
    assert_eq!(rig.session.outstanding(), 0);
}

#[test]
fn a_shard_that_has_taken_all_the_time_is_not_waited_for_to_withdraw_a_stage() {
    let mut rig = rig();
    rig.engine.part_outcomes = [None, Some(Status::NoLeader)].into();
    rig.feed(&request(&[b"SET", b"k", &pattern(2_000_000, 1)]));
    rig.now.monotonic.0 += rig.facts.request_deadline.0;
    assert!(rig.exchange(b"").starts_with(b"-"));
    assert!(!rig.engine.log.contains(&"publish"), "{:?}", rig.engine.log);
}
