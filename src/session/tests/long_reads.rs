//! Values that come from the engine in parts: whole, in their place, and as they were before what
//! the connection wrote behind the read.

use std::rc::Rc;

use proto::limits::OUTPUT_BYTES_MAX;
use proto::resp::encode;
use shards::command::{LONG_BYTES_MIN, PART_BYTES_MAX, WHOLE_BYTES_MAX, part_len_max};
use shards::ids::Nanos;
use shards::reply::{Replies, Reply, Status};

use super::long_writes::{pattern, request};
use super::{Rig, Shuffle};
use crate::session::{CoreReads, PortKind};

fn rig(seed: u64) -> Rig {
    let mut rig = Rig::with_seed(PortKind::AnyCore, seed);
    rig.facts.value_bytes_max = 16 << 20;
    rig
}

pub(super) fn bulk(value: &[u8]) -> Vec<u8> {
    let mut reply = Vec::new();
    encode::bulk(&mut reply, value);
    reply
}

/// Lets session and engine work until nothing moves, and takes what is sent. Unlike `exchange` it
/// gives the session no input.
fn settle(rig: &mut Rig) -> Vec<u8> {
    let mut output = Vec::new();
    while !rig.requests.is_empty() {
        rig.answer();
        output.extend(rig.output());
    }
    output
}

#[test]
fn values_of_every_length_around_a_part_are_read_whole() {
    let mut rig = rig(1);
    for length in [
        0,
        1,
        WHOLE_BYTES_MAX - 1,
        WHOLE_BYTES_MAX,
        WHOLE_BYTES_MAX + 1,
        10 * PART_BYTES_MAX - 1,
        10 * PART_BYTES_MAX,
        (16 << 20) - 1,
        16 << 20,
    ] {
        let value = pattern(length, 7);
        rig.request(&[b"SET", b"k", &value]);
        rig.engine.log.clear();
        let reply = rig.exchange(&request(&[b"GET", b"k"]));
        assert!(reply == bulk(&value), "{length}");
        assert_eq!(rig.engine.log.len(), length.div_ceil(part_len_max(length)).max(1));
        assert!(!rig.engine.log.contains(&"get"));
        assert_eq!(rig.session.outstanding(), 0);
        assert_eq!(rig.session.connection.replies.buffered_bytes(), 0);
    }
}

#[test]
fn a_long_value_is_sent_from_where_the_engine_has_put_it() {
    let mut rig = rig(1);
    let value = pattern(LONG_BYTES_MIN, 3);
    rig.feed(&request(&[b"GET", b"k"]).repeat(2));
    let mut replies = Replies::default();
    for request in rig.requests.requests() {
        let number = value.len() as u64;
        replies.push(Reply { number, ..Reply::bare(request.token, Status::Ok) }, Some(&value));
    }
    rig.requests.clear();
    let [first, second] = replies.headers[..] else { panic!("two replies") };
    let place = replies.value(&first).expect("a value").as_ptr();
    for reply in [second, first] {
        rig.session.reply(
            &reply,
            &mut replies,
            &mut rig.buffers,
            (&mut rig.requests, &mut rig.pubsub),
        );
    }
    assert!(rig.session.output().as_ptr_range().contains(&place), "the value was copied");
    assert!(rig.session.output() == bulk(&value));
    assert!(rig.output() == bulk(&value).repeat(2));
    assert_eq!(rig.session.connection.replies.buffered_bytes(), 0);
}

#[test]
fn long_and_short_reads_are_answered_in_their_order() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut rig = rig(seed);
        let [one, two] = [1, 2].map(|value| pattern(2_000_000, value));
        rig.request(&[b"SET", b"a", &one]);
        rig.request(&[b"SET", b"b", &two]);
        rig.request(&[b"SET", b"c", b"short"]);
        let order = [b"a", b"c", b"b", b"b", b"c", b"a"];
        let input: Vec<u8> = order.iter().flat_map(|key| request(&[b"GET", *key])).collect();
        let expected = [&one[..], b"short", &two, &two, b"short", &one].map(bulk).concat();
        assert!(rig.exchange(&input) == expected);
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn only_a_few_parts_are_asked_for_at_once_and_only_for_one_value() {
    let mut rig = rig(3);
    rig.request(&[b"SET", b"k", &pattern(4 << 20, 1)]);
    rig.feed(&request(&[b"GET", b"k"]).repeat(12));
    rig.answer();
    let mut replies = 0;
    while !rig.requests.is_empty() {
        assert!(rig.requests.requests().len() <= 4);
        // The value that is gathered, and the first parts of the others.
        let owed = rig.session.connection.replies.buffered_bytes();
        assert!(owed <= (4 << 20) + 12 * (PART_BYTES_MAX + 100), "{owed}");
        rig.answer();
        replies += usize::from(!rig.output().is_empty());
    }
    assert_eq!(replies, 12);
}

#[test]
fn however_many_long_values_a_pipeline_asks_for_it_gets_them_all() {
    for length in [100_000, WHOLE_BYTES_MAX, 2_000_000] {
        let mut rig = rig(5);
        let value = pattern(length, 4);
        rig.request(&[b"SET", b"k", &value]);
        let reply = bulk(&value);
        let requests = (OUTPUT_BYTES_MAX * 5 / 4).div_ceil(length);
        rig.feed(&request(&[b"GET", b"k"]).repeat(requests));
        let (mut received, mut owed_max) = (Vec::new(), 0);
        let mut replies = 0;
        loop {
            // The client takes something only when no more is coming.
            while !rig.requests.is_empty() {
                rig.answer();
                owed_max = rig.session.connection.replies.buffered_bytes().max(owed_max);
            }
            let output = rig.output();
            if output.is_empty() {
                break;
            }
            received.extend(output);
            while received.len() >= reply.len() {
                assert!(received[..reply.len()] == reply, "reply {replies} of {length} bytes");
                received.drain(..reply.len());
                replies += 1;
            }
        }
        assert_eq!((replies, received.len()), (requests, 0));
        assert!(owed_max < 40 << 20, "{owed_max} of {length}");
        assert_eq!(rig.session.outstanding(), 0);
    }
}

/// Connections that read a long value and a short one. The last has to wait for the others.
fn crowd(core_reads: &Rc<CoreReads>, value: &[u8]) -> Vec<Rig> {
    let mut crowd = Vec::new();
    loop {
        let mut rig = Rig::sharing(PortKind::AnyCore, core_reads.clone());
        rig.facts.value_bytes_max = 16 << 20;
        rig.request(&[b"SET", b"long", value]);
        rig.request(&[b"SET", b"short", b"value"]);
        rig.feed(&[request(&[b"GET", b"long"]), request(&[b"GET", b"short"])].concat());
        rig.answer();
        let waits = rig.requests.is_empty();
        crowd.push(rig);
        if waits {
            return crowd;
        }
    }
}

#[test]
fn a_script_waits_for_a_long_read_that_waits_for_others() {
    let (core_reads, value) = (Rc::new(CoreReads::default()), pattern(2_000_000, 6));
    let mut crowd = crowd(&core_reads, &value);
    let mut last = crowd.pop().expect("the one that waits");
    let script = b"return redis.call('set', KEYS[1], 'later')";
    last.feed(&request(&[b"EVAL", script, b"1", b"long"]));
    (0..10).for_each(|_| last.answer());
    drop(crowd);
    assert_eq!(core_reads.call_next(), Some(7));
    last.session.take_turn(&mut last.requests);
    assert!(settle(&mut last).starts_with(&bulk(&value)));
    assert!(last.session.wants_input());
}

#[test]
fn a_read_does_not_miss_the_key_that_its_connection_renames_behind_it() {
    let value = pattern(1_700_000, 1);
    for rename in [&b"RENAME"[..], b"RENAMENX"] {
        let mut rig = rig(1);
        rig.request(&[b"SET", b"{k}1", &value]);
        let input = [request(&[b"GET", b"{k}1"]), request(&[rename, b"{k}1", b"{k}2"])].concat();
        assert!(rig.exchange(&input).starts_with(&bulk(&value)));
    }
}

#[test]
fn a_long_read_that_waited_too_long_for_others_is_refused_and_the_next_one_served() {
    let core_reads = Rc::new(CoreReads::default());
    let mut crowd = crowd(&core_reads, &pattern(2_000_000, 6));
    assert!(crowd.len() > 1, "the first need not wait");
    let mut last = crowd.pop().expect("the one that waits");
    assert_eq!(core_reads.next_late(Nanos(1_000), Nanos(1_000)), Some(7));
    last.session.refuse_turn(&mut last.buffers, &mut last.requests);
    assert!(last.requests.is_empty());
    assert_eq!(last.output(), b"-TRYAGAIN overloaded\r\n$5\r\nvalue\r\n");
    assert_eq!(last.session.outstanding(), 0);
    // Who has a place is not refused, whatever is said.
    let mut first = crowd.swap_remove(0);
    first.session.refuse_turn(&mut first.buffers, &mut first.requests);
    assert!(first.output().is_empty());
}

#[test]
fn who_gets_the_number_of_a_closed_connection_has_neither_its_wait_nor_its_turn() {
    let (core_reads, value) = (Rc::new(CoreReads::default()), pattern(2_000_000, 6));
    let mut served = crowd(&core_reads, &value);
    drop(served.pop());
    core_reads.set_now(Nanos(500));
    // All of them have the same number.
    let heir = crowd(&core_reads, &value);
    assert_eq!(heir.len(), 1, "it waits");
    assert_eq!(core_reads.next_late(Nanos(1_000), Nanos(1_000)), None);
    drop(served);
    assert_eq!([core_reads.call_next(), core_reads.call_next()], [Some(7), None]);
}

#[test]
fn a_read_does_not_see_what_its_connection_writes_behind_it() {
    let [old, new, other] = [1, 2, 3].map(|value| pattern(1_700_000, value));
    let writes: [Vec<u8>; 6] = [
        request(&[b"SET", b"k", b"short"]),
        request(&[b"DEL", b"a", b"k"]),
        request(&[b"APPEND", b"k", b"more"]),
        request(&[b"FLUSHALL"]),
        request(&[b"MSET", b"a", b"b", b"k", b"v"]),
        request(&[b"SET", b"k", &new]),
    ];
    for write in writes {
        // The write comes in after so many turns of the read.
        for turns in 0..5 {
            for seed in 0..5 {
                let mut rig = rig(seed);
                rig.request(&[b"SET", b"k", &old]);
                // The second waits for its turn, and has nothing under way at its shard.
                rig.request(&[b"SET", b"a", &other]);
                assert_ne!(rig.cluster.shard_of_key(b"a"), rig.cluster.shard_of_key(b"k"));
                rig.feed(&[request(&[b"GET", b"a"]), request(&[b"GET", b"k"])].concat());
                for _ in 0..turns {
                    rig.answer();
                }
                let mut output = rig.output();
                output.extend(rig.exchange(&write));
                output.extend(settle(&mut rig));
                let expected = [bulk(&other), bulk(&old)].concat();
                assert!(output.starts_with(&expected), "{turns} {seed} {}", write[9] as char);
                assert_eq!(rig.session.outstanding(), 0);
            }
        }
    }
}

#[test]
fn a_short_value_that_is_overwritten_behind_its_read_is_answered_once() {
    for seed in 0..20 {
        let mut rig = rig(seed);
        rig.command("SET k old");
        let input = b"GET k\r\nGET k\r\nSET k new\r\nGET k\r\nDEL k\r\nGET k\r\n";
        let expected = "$3\r\nold\r\n$3\r\nold\r\n+OK\r\n$3\r\nnew\r\n:1\r\n$-1\r\n";
        assert_eq!(String::from_utf8_lossy(&rig.exchange(input)), expected);
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn a_pipeline_on_few_keys_gets_what_was_before_each_write() {
    for seed in 0..5 {
        let (mut rig, mut random) = (rig(seed), Shuffle::new(seed));
        let mut values = [pattern(300_000, 1), b"short".to_vec(), pattern(700_000, 2)];
        let keys = [b"a", b"b", b"c"];
        for (key, value) in keys.iter().zip(&values) {
            rig.request(&[b"SET", *key, value]);
        }
        let (mut input, mut expected) = (Vec::new(), Vec::new());
        for step in 0..300 {
            let number = random.below(3);
            if step < 40 || random.below(2) == 0 {
                input.extend(request(&[b"GET", keys[number]]));
                expected.extend(bulk(&values[number]));
            } else {
                values[number] = step.to_string().into_bytes();
                input.extend(request(&[b"SET", keys[number], &values[number]]));
                expected.extend(b"+OK\r\n");
            }
        }
        assert!(rig.exchange(&input) == expected, "seed {seed}");
        assert_eq!((rig.session.outstanding(), rig.session.unsent_bytes()), (0, 0));
    }
}

/// Writes `k` as another connection would.
fn overwrite(rig: &mut Rig, value: &[u8]) {
    let mut other = Rig::new(PortKind::AnyCore);
    other.facts.value_bytes_max = 16 << 20;
    std::mem::swap(&mut other.engine, &mut rig.engine);
    assert_eq!(other.request(&[b"SET", b"k", value]), "+OK\r\n");
    std::mem::swap(&mut other.engine, &mut rig.engine);
}

#[test]
fn a_value_that_changes_while_it_is_read_comes_as_it_was_at_one_moment() {
    for changes in 1..8_u32 {
        let mut rig = rig(u64::from(changes));
        rig.request(&[b"SET", b"k", &pattern(1_900_000, 0)]);
        rig.engine.log.clear();
        rig.feed(&request(&[b"GET", b"k"]));
        rig.answer();
        let mut output = Vec::new();
        let (mut last, mut attempts) = (0, 0);
        while !rig.requests.is_empty() {
            let is_restart = rig.requests.requests().len() == 1;
            if last < changes && !is_restart {
                last += 1;
                overwrite(&mut rig, &pattern(1_900_000 - last as usize, last));
            }
            attempts += u32::from(is_restart);
            rig.answer();
            output.extend(rig.output());
        }
        assert!(output == bulk(&pattern(1_900_000 - last as usize, last)), "{changes}");
        assert!(attempts <= 4);
        assert_eq!(rig.engine.log.contains(&"get"), changes >= 4, "whole after a few attempts");
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn a_part_that_cannot_be_read_fails_the_read_and_nothing_else() {
    let mut rig = rig(1);
    rig.request(&[b"SET", b"k", &pattern(1_900_000, 0)]);
    rig.feed(&[request(&[b"GET", b"k"]), request(&[b"PING"])].concat());
    rig.answer();
    rig.fail_with(Some(Status::ReadTimeout));
    let output = settle(&mut rig);
    assert_eq!(
        String::from_utf8_lossy(&output),
        "-TRYAGAIN a majority did not confirm the read in time\r\n+PONG\r\n"
    );
    assert_eq!(rig.session.outstanding(), 0);
}

#[test]
fn a_key_that_goes_while_it_is_read_is_absent() {
    let mut rig = rig(1);
    rig.request(&[b"SET", b"k", &pattern(1_900_000, 0)]);
    rig.feed(&request(&[b"GET", b"k"]));
    rig.answer();
    rig.engine = super::FakeEngine::default();
    assert_eq!(settle(&mut rig), b"$-1\r\n");
}

#[test]
fn a_long_value_that_nobody_wants_to_hear_is_not_read_on() {
    let mut rig = rig(1);
    rig.request(&[b"SET", b"k", &pattern(1_900_000, 0)]);
    rig.engine.log.clear();
    let input = b"CLIENT REPLY SKIP\r\nGET k\r\nPING\r\n";
    assert_eq!(rig.exchange(input), b"+PONG\r\n");
    assert_eq!(rig.engine.log, ["get start"]);
}

/// A rig that has asked for 1,000 values of 20 kB, and has the first parts.
fn rig_amid_deep_pipeline(seed: u64) -> (Rig, Vec<Vec<u8>>) {
    let mut rig = rig(seed);
    let values: Vec<_> = (0..10).map(|number| pattern(20_000, number)).collect();
    for (key, value) in (b'a'..).zip(&values) {
        rig.request(&[b"SET", &[key], value]);
    }
    let reads: Vec<u8> = (b'a'..=b'j').flat_map(|key| request(&[b"GET", &[key]])).collect();
    rig.feed(&reads.repeat(100));
    rig.answer();
    (rig, values)
}

#[test]
fn the_rests_of_a_deep_pipeline_come_a_megabyte_at_a_time() {
    for seed in 0..5 {
        let (mut rig, values) = rig_amid_deep_pipeline(seed);
        let (mut output, mut trips) = (rig.output(), 0);
        while !rig.requests.is_empty() {
            let replies = rig.engine.run(&rig.requests, rig.now.wall);
            let bytes: usize = replies.iter().flat_map(|(_, part)| part).map(Vec::len).sum();
            assert!(bytes <= WHOLE_BYTES_MAX, "seed {seed}: {bytes} bytes at once");
            rig.answer();
            output.extend(rig.output());
            trips += 1;
        }
        assert!(trips < 20, "seed {seed}: {trips} trips");
        assert!(
            output == values.iter().flat_map(|value| bulk(value)).collect::<Vec<_>>().repeat(100)
        );
        assert_eq!(rig.session.connection.replies.buffered_bytes(), 0);
    }
}

#[test]
fn a_read_that_was_taken_along_starts_over_by_itself_and_keeps_no_place_meanwhile() {
    let core_reads = Rc::new(CoreReads::default());
    let mut rig = Rig::sharing(PortKind::AnyCore, core_reads.clone());
    let [old, new] = [1, 2].map(|seed| pattern(20_000, seed));
    rig.request(&[b"SET", b"a", &old]);
    rig.request(&[b"SET", b"k", &old]);
    rig.request(&[b"SET", b"filler", &old[..8_000]]);
    let mut input = request(&[b"GET", b"filler"]).repeat(600);
    input.extend([b"a", b"k"].iter().flat_map(|key| request(&[b"GET", *key])));
    rig.feed(&input);
    rig.answer();
    let mut output = rig.output();
    assert_eq!((rig.requests.requests().len(), core_reads.places_taken()), (2, 1));
    overwrite(&mut rig, &new);
    // The second learns of that while it is behind the first.
    let replies = rig.engine.run(&rig.requests, rig.now.wall);
    rig.requests.clear();
    for (reply, part) in replies.into_iter().rev() {
        rig.reply(reply, part.as_deref());
    }
    assert_eq!(core_reads.places_taken(), 0);
    output.extend(rig.output());
    output.extend(settle(&mut rig));
    assert!(output.ends_with(&[bulk(&old), bulk(&new)].concat()));
}

#[test]
fn a_listener_that_takes_no_messages_keeps_no_place_for_its_long_read() {
    let core_reads = Rc::new(CoreReads::default());
    let mut rig = Rig::sharing(PortKind::AnyCore, core_reads.clone());
    rig.facts.value_bytes_max = 16 << 20;
    let value = pattern(8 << 20, 1);
    rig.request(&[b"SET", b"k", &value]);
    rig.feed(&request(&[b"GET", b"k"]));
    rig.answer();
    assert_eq!(core_reads.places_taken(), 1);
    rig.session.connection.replies.push(&mut rig.buffers, |out| out.resize(2 << 20, 0));
    while !rig.requests.is_empty() {
        rig.answer();
    }
    assert_eq!(core_reads.places_taken(), 0);
    assert!(rig.output().ends_with(&bulk(&value)));
}
