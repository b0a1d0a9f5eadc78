//! SCAN and KEYS find every key once, on every port, and say where to go on.

use std::collections::BTreeSet;
use std::rc::Rc;

use shards::reply::Status;

use super::dialogue;
use crate::session::PortKind;
use crate::session::tests::Rig;

/// The bulk strings in a reply, in order.
fn strings(reply: &str) -> Vec<String> {
    let lines: Vec<_> = reply.split("\r\n").collect();
    let is_string = |pair: &&[&str]| pair[0].starts_with('$');
    lines.windows(2).filter(is_string).map(|pair| pair[1].to_owned()).collect()
}

/// Scans until the end; returns the keys and how many requests that took.
fn scan_all(rig: &mut Rig, options: &str) -> (Vec<String>, usize) {
    let (mut keys, mut cursor, mut requests) = (Vec::new(), "0".to_owned(), 0);
    loop {
        let mut found = strings(&rig.command(&format!("SCAN {cursor}{options}")));
        cursor = found.remove(0);
        keys.extend(found);
        requests += 1;
        if cursor == "0" {
            return (keys, requests);
        }
    }
}

#[test]
fn scans_find_every_key_once_whatever_their_steps() {
    let mut rig = Rig::new(PortKind::AnyCore);
    assert_eq!(scan_all(&mut rig, ""), (Vec::new(), 1), "an empty database takes one request");
    let names: BTreeSet<String> = (0..500).map(|number| format!("key:{number}")).collect();
    names.iter().for_each(|name| drop(rig.command(&format!("SET {name} 1"))));
    for (options, fewest, most) in [
        ("", 40, 50),
        (" COUNT 1", 500, 540),
        (" COUNT 100 TYPE string", 4, 6),
        (" COUNT 5000", 1, 1),
    ] {
        let (keys, requests) = scan_all(&mut rig, options);
        assert_eq!(keys.len(), names.len(), "{options}");
        assert_eq!(keys.into_iter().collect::<BTreeSet<_>>(), names, "{options}");
        assert!((fewest..=most).contains(&requests), "{requests} requests with {options}");
    }
    let (found, _) = scan_all(&mut rig, " MATCH key:1?");
    assert_eq!((found.len(), scan_all(&mut rig, " TYPE hash").0.len()), (10, 0));
    let all = strings(&rig.command("KEYS *"));
    assert_eq!((all.len(), all.into_iter().collect::<BTreeSet<_>>()), (500, names));
    assert_eq!(strings(&rig.command("KEYS key:4[0-4]")).len(), 5);
    assert_eq!(rig.session.outstanding(), 0);
}

/// Sends a request. Returns its reply, and how many shards were asked together each time.
fn trips(rig: &mut Rig, request: &str) -> (Vec<String>, Vec<usize>) {
    let mut trips = Vec::new();
    rig.feed(format!("{request}\r\n").as_bytes());
    while !rig.requests.requests().is_empty() {
        trips.push(rig.requests.requests().len());
        rig.answer();
        rig.feed(b"");
    }
    (strings(&String::from_utf8(rig.output()).expect("text")), trips)
}

#[test]
fn shards_with_few_keys_are_asked_together_and_those_with_many_are_not() {
    let mut rig = Rig::new(PortKind::AnyCore);
    (0..500).for_each(|number| drop(rig.command(&format!("SET {number} 1"))));
    let (found, together) = trips(&mut rig, "SCAN 0 COUNT 1000");
    assert_eq!((found.len(), &together[..3]), (501, &[1, 1, 8][..]));
    assert_eq!(trips(&mut rig, "SCAN 0 COUNT 5").1, [1]);
}

#[test]
fn a_full_shard_among_empty_ones_loses_no_key_and_those_behind_it_none() {
    for seed in 0..20 {
        let mut rig = Rig::with_seed(PortKind::AnyCore, seed);
        let tag = |number: u64| seed * 10 + number.min(5);
        let names: BTreeSet<_> = (0..60).map(|at| format!("{{{}}}{at}", tag(at))).collect();
        names.iter().for_each(|name| drop(rig.command(&format!("SET {name} 1"))));
        for count in [1, 3, 20] {
            let (mut keys, _) = scan_all(&mut rig, &format!(" COUNT {count}"));
            keys.sort();
            assert!(keys.iter().eq(&names), "seed {seed}, COUNT {count}");
        }
    }
}

#[test]
fn keys_asks_several_shards_at_a_time_and_each_to_its_end() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let names = (0..2_500).map(|number| format!("{{{}}}{number}", number.min(100)));
    let names: BTreeSet<_> = names.collect();
    names.iter().for_each(|name| drop(rig.command(&format!("SET {name} 1"))));
    rig.feed(b"KEYS *\r\n");
    assert_eq!(rig.requests.requests().len(), 8);
    let all = strings(&String::from_utf8(rig.exchange(b"")).expect("text"));
    assert_eq!((all.len(), all.into_iter().collect::<BTreeSet<_>>()), (names.len(), names));
}

#[test]
fn a_crowd_that_asks_for_all_keys_has_little_more_than_one_question_each_under_way() {
    let core = Rc::default();
    let mut crowd: Vec<_> =
        (0..100).map(|_| Rig::sharing(PortKind::AnyCore, Rc::clone(&core))).collect();
    crowd.iter_mut().for_each(|rig| _ = rig.feed(b"KEYS *\r\n"));
    let asked: usize = crowd.iter().map(|rig| rig.requests.requests().len()).sum();
    assert!((100..=250).contains(&asked), "{asked}");
}

#[test]
fn a_core_port_scans_what_its_core_leads() {
    let mut rig = Rig::new(PortKind::Core);
    let is_led = |number: &i32| rig.command(&format!("SET {number} 1")) == "+OK\r\n";
    let led = (0..200).filter(is_led).count();
    assert!(led > 0 && led < 200);
    assert_eq!(scan_all(&mut rig, "").0.len(), led);
}

#[test]
fn what_is_no_scan_is_refused_and_what_fails_says_so() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let lines = [
        ("SCAN x", "-ERR_invalid_cursor"),
        ("SCAN -1", "-ERR_invalid_cursor"),
        ("SCAN 0 MATCH", "-ERR_syntax_error"),
        ("SCAN 0 WHAT 1", "-ERR_syntax_error"),
        ("SCAN 0 COUNT 0", "-ERR_syntax_error"),
        ("SCAN 0 COUNT x", "-ERR_value_is_not_an_integer_or_out_of_range"),
        ("SCAN 18446744073709551615", "*2 $1 0 *0"),
    ];
    dialogue(&mut rig, &lines);
    let long = format!("KEYS {}", "*a".repeat(513));
    dialogue(&mut rig, &[(&long, "-ERR_a_pattern_has_up_to_1024_bytes")]);
    rig.fail_with(Some(Status::ReadTimeout));
    let failed = "-TRYAGAIN_a_majority_did_not_confirm_the_read_in_time";
    dialogue(&mut rig, &[("SCAN 0", failed), ("KEYS *", failed)]);
    assert_eq!(rig.session.outstanding(), 0);
}

#[test]
fn an_empty_cursor_is_the_beginning() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("SADD s a");
    assert_eq!(rig.request(&[b"SCAN", b""]), rig.command("SCAN 0"));
    assert_eq!(rig.request(&[b"SSCAN", b"s", b""]), rig.command("SSCAN s 0"));
}
