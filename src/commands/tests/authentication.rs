//! What a client may do before and after it has shown the password.

use super::dialogue;
use crate::passwords::Passwords;
use crate::session::PortKind;
use crate::session::tests::Rig;

const NEEDED: &str = "-NOAUTH_Authentication_required.";
const WRONG: &str = "-WRONGPASS_invalid_username-password_pair_or_user_is_disabled.";

fn guarded(is_optional: bool) -> Rig {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.passwords = Passwords::parse("new\nold", is_optional).expect("passwords");
    rig
}

#[test]
fn who_has_not_shown_the_password_can_do_nothing() {
    let mut rig = guarded(false);
    dialogue(
        &mut rig,
        &[
            ("GET k", NEEDED),
            ("PING", NEEDED),
            ("MULTI", NEEDED),
            ("SUBSCRIBE c", NEEDED),
            ("CLIENT LIST", NEEDED),
            ("AUTH wrong", WRONG),
            ("AUTH somebody new", WRONG),
            ("SET k v", NEEDED),
            ("AUTH old", "+OK"),
            ("SET k v", "+OK"),
            ("AUTH wrong", WRONG),
            ("GET k", "$1 v"),
            ("AUTH default new", "+OK"),
            ("RESET", "+RESET"),
            ("GET k", NEEDED),
        ],
    );
    assert_eq!(rig.counters.wrong_passwords, 3);
    assert!(rig.sent.len() == 2, "nothing reached the engine before");
}

#[test]
fn hello_lets_in_and_greets_nobody_without_the_password() {
    let mut rig = guarded(false);
    assert!(rig.command("HELLO 3").starts_with("-NOAUTH HELLO must be called with"));
    assert!(rig.command("HELLO 3 AUTH default wrong").starts_with("-WRONGPASS"));
    dialogue(&mut rig, &[("GET k", NEEDED)]);
    assert!(rig.command("HELLO 3 AUTH default new SETNAME me").starts_with("%7"));
    assert_eq!(rig.command("GET k"), "_\r\n");
    dialogue(&mut rig, &[("CLIENT GETNAME", "$2 me")]);
    assert!(rig.command("HELLO 2").starts_with("*14"), "it is known by now");
}

#[test]
fn strangers_cannot_make_a_node_hold_much() {
    let mut rig = guarded(false);
    let long = vec![b'x'; 100_000];
    assert!(rig.request(&[b"AUTH", &long]).starts_with("-ERR an argument of 100000 bytes exceeds"));
    assert_eq!(rig.exchange(b"*2\r\n$4\r\nAUTH\r\n$100000\r\n"), b"");
    (0..50).for_each(|_| assert_eq!(rig.exchange(&long[..1_000]), b""));
    assert!(rig.pending.is_empty(), "it is dropped as it comes");
    let mut rig = guarded(false);
    rig.command("AUTH new");
    assert_eq!(rig.request(&[b"SET", b"k", &long]), "+OK\r\n");
}

#[test]
fn while_a_password_is_introduced_nobody_has_to_know_it() {
    let mut rig = guarded(true);
    dialogue(&mut rig, &[("GET k", "$-1"), ("AUTH wrong", WRONG), ("AUTH new", "+OK")]);
}

#[test]
fn strangers_hold_neither_long_requests_nor_unread_answers() {
    let mut rig = guarded(false);
    let mut request = b"*1000\r\n".to_vec();
    (0..900).for_each(|_| request.extend_from_slice(b"$4\r\nPING\r\n"));
    let answer = rig.exchange(&request);
    assert!(answer.starts_with(b"-ERR Protocol error: unauthenticated"), "{answer:?}");
    assert!(rig.session.is_closing());
    let too_long = format!("*1\r\n$1025\r\n{}\r\n", "x".repeat(1_025));
    for refused in ["GET k\r\n", "RESET\r\nGET k\r\n", &too_long] {
        let mut rig = guarded(false);
        rig.feed(refused.repeat(2_000).as_bytes());
        rig.answer();
        assert!(rig.session.is_closing() && rig.session.unsent_bytes() < 32 << 10);
    }
}

#[test]
fn who_resets_while_he_is_owed_much_can_show_the_password_again() {
    let mut rig = guarded(false);
    rig.command("AUTH new");
    let requests = format!("ECHO {}\r\nRESET\r\nAUTH new\r\nPING\r\n", "x".repeat(20_000));
    assert!(rig.exchange(requests.as_bytes()).ends_with(b"x\r\n+RESET\r\n+OK\r\n+PONG\r\n"));
}
