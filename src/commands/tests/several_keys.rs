//! MGET, MSET, DEL and EXISTS: one request for keys of a slot, and one for each key otherwise.

use proto::limits::REQUESTS_IN_FLIGHT_MAX;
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
