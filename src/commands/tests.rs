//! What commands answer, through a session and the engine in memory of the session's tests.

mod authentication;
mod cluster;
mod collections;
mod data;
mod geography;
mod handshake;
mod images;
mod pubsub;
mod scan;
mod scripts;
mod several_keys;
mod streams;
mod taking;
mod transactions;

use shards::command::KEY_BYTES_MAX;

use crate::commands::table::{COMMANDS, CommandSpec, LISTENS};
use crate::session::PortKind;
use crate::session::tests::Rig;

/// Sends each command and compares its reply; `\r\n` at the end of replies is understood.
fn dialogue(rig: &mut Rig, lines: &[(&str, &str)]) {
    for (words, expected) in lines {
        let expected = format!("{}\r\n", expected.replace(' ', "\r\n").replace('_', " "));
        assert_eq!(rig.command(words), expected, "{words}");
    }
}

#[test]
fn every_command_refuses_a_wrong_number_of_arguments() {
    let check = |name: String, words: Vec<&[u8]>, spec: &CommandSpec| {
        let wanted = usize::from(spec.arity.unsigned_abs());
        let mut counts = vec![wanted - 1];
        if spec.arity > 0 {
            counts.push(wanted + 1);
        }
        for count in counts.into_iter().filter(|&count| count >= words.len()) {
            let mut rig = Rig::new(PortKind::AnyCore);
            let mut request = words.clone();
            request.resize(count, b"x");
            assert_eq!(
                rig.request(&request),
                format!("-ERR wrong number of arguments for '{name}' command\r\n")
            );
        }
    };
    for spec in COMMANDS {
        if spec.subcommands.is_empty() {
            check(spec.name.to_owned(), vec![spec.name.as_bytes()], spec);
        }
        for subcommand in spec.subcommands {
            let name = format!("{}|{}", spec.name, subcommand.name);
            check(name, vec![spec.name.as_bytes(), subcommand.name.as_bytes()], subcommand);
        }
    }
}

#[test]
fn every_command_answers_exactly_once() {
    use proto::resp::reply::{Scanned, scan};
    for port in [PortKind::AnyCore, PortKind::Core] {
        for spec in COMMANDS {
            for extra in 0..4 {
                let mut rig = Rig::new(port);
                let wanted = usize::from(spec.arity.unsigned_abs());
                let mut request = vec![spec.name.as_bytes()];
                request.resize(wanted + extra, b"1");
                let reply = rig.request(&request);
                // Who begins or ends to listen is told so for each name.
                let names = if spec.flags.has(LISTENS) { request.len() - 1 } else { 1 };
                let mut rest = reply.as_bytes();
                for _ in 0..names.max(1) {
                    match scan(rest) {
                        Ok(Scanned::Reply { consumed, .. }) => rest = &rest[consumed..],
                        other => panic!("{} {reply}: {other:?}", spec.name),
                    }
                }
                assert!(rest.is_empty(), "{} {reply}", spec.name);
            }
        }
    }
}

#[test]
fn every_command_answers_with_more_than_a_key_may_have_in_any_place() {
    let long = vec![b'k'; KEY_BYTES_MAX + 1];
    for spec in COMMANDS {
        let wanted = usize::from(spec.arity.unsigned_abs());
        for (count, other) in [(wanted, "1"), (wanted + 1, "1"), (wanted, "LEFT")] {
            for place in 1..count {
                let mut request = vec![spec.name.as_bytes()];
                request.resize(count, other.as_bytes());
                request[place] = &long;
                assert!(!Rig::new(PortKind::AnyCore).request(&request).is_empty(), "{}", spec.name);
            }
        }
    }
}

#[test]
fn very_many_short_names_are_refused() {
    for (words, name, count) in [
        (["COMMAND", "INFO"], "cluster", 1_025),
        (["COMMAND", "DOCS"], "cluster", 1_025),
        (["PUBSUB", "NUMSUB"], "", 100_000),
    ] {
        let mut request = words.map(str::as_bytes).to_vec();
        request.resize(2 + count, name.as_bytes());
        assert!(Rig::new(PortKind::AnyCore).request(&request).starts_with("-ERR"), "{words:?}");
    }
}
