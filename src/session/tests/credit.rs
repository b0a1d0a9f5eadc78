//! Values that cannot be asked for again reach their client, also where they are more than it may
//! be owed.

use std::rc::Rc;

use proto::limits::OUTPUT_BYTES_MAX;
use shards::reply::{Reply, Status};

use super::Rig;
use super::long_reads::bulk;
use super::long_writes::request;
use crate::session::replies::{CORE_CREDIT_BYTES, QUESTIONS_MAX};
use crate::session::{CoreReads, PortKind};

const VALUE_BYTES: usize = 1 << 20;
const GETDEL: &str = "GETDEL k\r\n";
const GET_AND_DEL: &str = "GET k\r\nDEL k\r\n";

/// A connection whose short answers have let it take as many of `unit` as any may, and that has
/// been given values of so many bytes for all of them: the first one last, unless they are
/// `in_order`. Its client has not taken any.
fn surprised(core: &Rc<CoreReads>, unit: &str, value_bytes: usize, in_order: bool) -> Rig {
    let mut rig = Rig::sharing(PortKind::AnyCore, core.clone());
    rig.exchange(unit.repeat(8).as_bytes());
    rig.feed(unit.repeat(QUESTIONS_MAX).as_bytes());
    assert!(rig.pending.is_empty());
    let mut tokens: Vec<_> = rig.requests.requests().iter().map(|asked| asked.token).collect();
    rig.requests.clear();
    let (first, requests_per_unit) = (tokens[0].sequence, tokens.len() / QUESTIONS_MAX);
    tokens.rotate_left(usize::from(!in_order));
    let value = vec![b'v'; value_bytes];
    for token in tokens {
        let has_value = ((token.sequence - first) as usize).is_multiple_of(requests_per_unit);
        let number = if has_value { value_bytes as u64 } else { 1 };
        rig.reply(Reply { number, ..Reply::bare(token, Status::Ok) }, has_value.then_some(&value));
    }
    rig
}

/// How many whole values its client gets. All other replies are DEL's, or begin with `error`.
fn values(rig: &mut Rig, value_bytes: usize, error: &str) -> usize {
    let (output, value) = (rig.output(), bulk(&vec![b'v'; value_bytes]));
    let (mut rest, mut values, mut errors) = (&output[..], 0, 0);
    while !rest.is_empty() {
        rest = if let Some(behind) = rest.strip_prefix(&value[..]) {
            values += 1;
            behind
        } else {
            errors += usize::from(rest.starts_with(error.as_bytes()));
            &rest[1 + rest.iter().position(|&byte| byte == b'\n').expect("a line")..]
        };
    }
    assert_eq!(values + errors, QUESTIONS_MAX);
    assert_eq!(rig.command("PING"), "+PONG\r\n");
    values
}

#[test]
fn long_values_behind_short_ones_all_reach_who_has_removed_them() {
    let core = Rc::default();
    let mut rigs = Vec::new();
    for (unit, in_order) in
        [(GETDEL, true), (GETDEL, false), (GET_AND_DEL, true), (GET_AND_DEL, false)]
    {
        let mut rig = surprised(&core, unit, VALUE_BYTES, in_order);
        assert_eq!(values(&mut rig, VALUE_BYTES, "-"), QUESTIONS_MAX, "{unit}");
        // It stays, and has paid back what the next one needs.
        rigs.push(rig);
    }
}

#[test]
fn shorter_values_take_credit_too_and_their_stash_gives_its_memory_back() {
    let value_bytes = 250_000;
    for in_order in [true, false] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.request(&[b"SET", b"k", &vec![b'v'; value_bytes]]);
        rig.exchange(&b"GETEX none PERSIST\r\n".repeat(8));
        rig.feed("GETEX k PERSIST\r\n".repeat(QUESTIONS_MAX).as_bytes());
        let owed = OUTPUT_BYTES_MAX - (2 << 20);
        rig.session.connection.replies.push(&mut rig.buffers, |out| out.resize(owed, b'.'));
        let mut answers = rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall);
        answers.rotate_left(usize::from(!in_order));
        answers.into_iter().for_each(|(reply, value)| rig.reply(reply, value.as_deref()));
        assert!(rig.output()[owed..] == bulk(&vec![b'v'; value_bytes]).repeat(QUESTIONS_MAX));
        assert!(rig.session.connection.replies.capacity_bytes() < 1 << 20);
    }
}

#[test]
fn a_short_answer_that_finds_no_credit_is_withheld_as_well() {
    for in_order in [true, false] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.request(&[b"SET", b"k", &[b'v'; 1_000]]);
        rig.feed(b"INCR n\r\nGETDEL k\r\n");
        let (replies, owed) = (&mut rig.session.connection.replies, OUTPUT_BYTES_MAX - 900);
        replies.use_up_credit();
        replies.push(&mut rig.buffers, |out| out.resize(owed, b'.'));
        let mut answers = rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall);
        answers.rotate_left(usize::from(!in_order));
        answers.into_iter().for_each(|(reply, value)| rig.reply(reply, value.as_deref()));
        assert!(rig.output()[owed..].starts_with(b":1\r\n-UNKNOWN "));
    }
}

#[test]
fn a_core_lends_no_more_than_it_may_and_who_gets_nothing_is_told_so_and_goes_on() {
    let core = Rc::default();
    let greedy = surprised(&core, GETDEL, 3 * VALUE_BYTES, true);
    let bytes_max = OUTPUT_BYTES_MAX + CORE_CREDIT_BYTES;
    assert!((bytes_max - 8 * VALUE_BYTES..=bytes_max).contains(&greedy.session.unsent_bytes()));
    for (unit, error) in [(GETDEL, "-UNKNOWN "), (GET_AND_DEL, "-TRYAGAIN ")] {
        for in_order in [true, false] {
            let mut rig = surprised(&core, unit, VALUE_BYTES, in_order);
            let own = OUTPUT_BYTES_MAX / VALUE_BYTES;
            assert!((own - 2..own + 2).contains(&values(&mut rig, VALUE_BYTES, error)), "{unit}");
        }
    }
    assert!(!greedy.session.is_aborted());
    // Who is gone owes nothing.
    drop(greedy);
    let mut next = surprised(&core, GETDEL, VALUE_BYTES, true);
    assert_eq!(values(&mut next, VALUE_BYTES, "-"), QUESTIONS_MAX);
}

#[test]
fn nothing_is_paid_back_while_it_is_needed() {
    let mut rig = surprised(&Rc::default(), GETDEL, VALUE_BYTES, true);
    while rig.session.unsent_bytes() > 0 {
        let sent_bytes = rig.session.output().len().min(3_000_000);
        rig.session.consume_output(sent_bytes, &mut rig.buffers);
        let replies = &mut rig.session.connection.replies;
        if replies.buffered_bytes() > 0 {
            replies.push(&mut rig.buffers, |out| out.push(b'v'));
        }
        assert!(!rig.session.is_aborted());
    }
}

#[test]
fn the_old_value_of_a_write_in_parts_takes_credit_too() {
    let (mut rig, value) = (Rig::new(PortKind::AnyCore), vec![b'v'; 2 * VALUE_BYTES]);
    rig.facts.value_bytes_max = 16 << 20;
    rig.request(&[b"SET", b"k", &value]);
    rig.feed(&request(&[b"GETSET", b"k", &value]));
    let owed = OUTPUT_BYTES_MAX - VALUE_BYTES;
    rig.session.connection.replies.push(&mut rig.buffers, |out| out.resize(owed, b'.'));
    while !rig.requests.requests().is_empty() {
        rig.answer();
        rig.feed(b"");
    }
    assert!(!rig.session.is_aborted() && rig.output()[owed..] == bulk(&value));
}
