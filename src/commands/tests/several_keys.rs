//! MGET, MSET, DEL and EXISTS: one request for keys of a slot, and one for each key otherwise.
//! And the limits of commands that combine keys.

use proto::limits::REQUESTS_IN_FLIGHT_MAX;
use shards::command::VALUE_BYTES_MAX;
use shards::transaction::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};

use super::dialogue;
use crate::commands::errors;
use crate::session::PortKind;
use crate::session::tests::Rig;

/// The reply, and how many requests the engine got for it.
fn counted(rig: &mut Rig, request: &[&[u8]]) -> (String, usize) {
    rig.sent.clear();
    (rig.request(request), rig.sent.len())
}

#[test]
fn keys_of_a_slot_are_one_request_with_the_same_reply_as_others_have() {
    for (tags, requests) in [(["{a}", "{a}", "{a}"], 1), (["{a}", "{a}", "{b}"], 3)] {
        let mut rig = Rig::new(PortKind::AnyCore);
        let [one, none, other] = [0, 1, 2].map(|place| format!("{}{place}", tags[place]));
        for (command, reply) in [
            (format!("MSET {one} 0 {other} 2 {one} 1"), "+OK"),
            (format!("MGET {one} {none} {other}"), "*3 $1 1 $-1 $1 2"),
            (format!("EXISTS {one} {one} {other}"), ":3"),
            (format!("TOUCH {one} {none} {other}"), ":2"),
            (format!("DEL {one} {one} {other}"), ":2"),
        ] {
            rig.sent.clear();
            dialogue(&mut rig, &[(&command, reply)]);
            assert_eq!(rig.sent.len(), requests, "{command}");
        }
    }
}

#[test]
fn a_collection_among_the_keys_is_nil_however_long_it_is() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("SADD {k}short member");
    (0..40).for_each(|_| _ = rig.request(&[b"RPUSH", b"{k}long", &vec![b'e'; 1 << 19]]));
    rig.command("SET {k}string v");
    dialogue(&mut rig, &[("MGET {k}short {k}long {k}string", "*3 $-1 $-1 $1 v")]);
}

#[test]
fn more_than_a_transaction_takes_is_carried_out_key_by_key() {
    let mut rig = Rig::new(PortKind::AnyCore);
    for (keys, requests) in [(TRANSACTION_COMMANDS_MAX, 1), (TRANSACTION_COMMANDS_MAX + 1, 1_025)] {
        let request = [vec![&b"DEL"[..]], vec![&b"k"[..]; keys]].concat();
        assert_eq!(counted(&mut rig, &request), (":0\r\n".into(), requests));
    }
    let value = vec![b'v'; TRANSACTION_BYTES_MAX / 4];
    for (keys, requests) in [(3, 1), (4, 4)] {
        let request = [vec![&b"MSET"[..]], [&b"k"[..], &value].repeat(keys)].concat();
        assert_eq!(counted(&mut rig, &request), ("+OK\r\n".into(), requests));
    }
}

#[test]
fn more_values_of_a_slot_than_one_answer_holds_are_refused() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.request(&[b"SET", b"k", &vec![b'v'; 1 << 20]]);
    assert!(rig.command(&format!("MGET{}", " k".repeat(15))).starts_with("*15\r\n$1048576\r\n"));
    let refusal = format!("-{}\r\n", errors::READS_TOO_MUCH);
    assert_eq!(rig.command(&format!("MGET{}", " k".repeat(16))), refusal);
}

#[test]
fn a_pipeline_has_about_as_many_keys_under_way_as_it_may_have_requests() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.exchange(&b"EXISTS k k\r\n".repeat(100));
    rig.feed(format!("MGET{}\r\n", " k".repeat(128)).repeat(100).as_bytes());
    assert_eq!(rig.requests.requests().len(), REQUESTS_IN_FLIGHT_MAX / 128);
}

#[test]
fn commands_that_combine_keys_take_as_many_as_they_say_and_no_more() {
    let mut rig = Rig::with_store();
    let pairs = |count| (0..count).map(|key| format!(" {{k}}{key} v")).collect::<String>();
    let refusal = format!("-{}\r\n", errors::TOO_MANY_KEYS);
    assert_eq!(rig.command(&format!("MSETNX{}", pairs(513))), refusal);
    assert_eq!(rig.command(&format!("MSETNX{}", pairs(512))), ":1\r\n");
}

#[test]
fn strings_of_different_lengths_are_combined_as_if_they_ended_in_zeros() {
    let mut rig = Rig::with_store();
    rig.command("MSET {k}short 3 {k}long 567");
    for (how, value) in [("AND", "1\0\0"), ("OR", "767"), ("XOR", "\x0667")] {
        for keys in ["{k}short {k}long", "{k}long {k}short"] {
            assert_eq!(rig.command(&format!("BITOP {how} {{k}} {keys}")), ":3\r\n");
            assert_eq!(rig.command("GET {k}"), format!("$3\r\n{value}\r\n"), "{how} {keys}");
        }
    }
    rig.command("BITOP AND {k} {k}long {k}absent {k}long");
    assert_eq!(rig.command("GET {k}"), "$3\r\n\0\0\0\r\n");
}

#[test]
fn a_string_counts_as_read_each_time_that_it_is_named() {
    let mut rig = Rig::with_store();
    rig.request(&[b"SET", b"k", &vec![b'v'; 1 << 20]]);
    assert_eq!(rig.command(&format!("BITOP OR k{}", " k".repeat(16))), ":1048576\r\n");
    let refusal = format!("-{}\r\n", errors::READS_TOO_MUCH);
    assert_eq!(rig.command(&format!("BITOP OR k{}", " k".repeat(17))), refusal);
}

#[test]
fn a_difference_leaves_out_what_smaller_and_larger_sets_have() {
    let mut rig = Rig::with_store();
    for set in ["first a b c d e", "small a", "large b v w x y z", "other a c"] {
        rig.command(&format!("SADD {{k}}{set}"));
    }
    let all = "SDIFF {k}first {k}small {k}absent {k}large {k}other";
    dialogue(&mut rig, &[(all, "*2 $1 d $1 e"), ("SDIFF {k}first {k}small {k}first", "*0")]);
}

#[test]
fn a_member_as_long_as_the_longest_value_is_refused_a_move() {
    let mut rig = Rig::with_store();
    rig.facts.value_bytes_max = VALUE_BYTES_MAX;
    let reply = rig.request(&[b"SMOVE", b"{k}a", b"{k}b", &vec![b'm'; VALUE_BYTES_MAX]]);
    assert_eq!(reply, format!("-{}\r\n", errors::TRANSACTION_TOO_LARGE));
}
