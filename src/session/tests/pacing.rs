//! What is much work, or has long answers, stays in the input until it can be done in time.

use std::rc::Rc;

use shards::reply::{Reply, Status};

use super::Rig;
use crate::session::replies::QUESTIONS_MAX;
use crate::session::{CoreReads, PortKind};

/// Words for so many members, or keys.
fn numbers(count: usize) -> String {
    (0..count).map(|number| format!(" {number}")).collect()
}

/// A connection that never runs out of the same request.
struct Loader {
    rig: Rig,
    core: Rc<CoreReads>,
    request: String,
}

impl Loader {
    fn new(request: String) -> Self {
        let core = Rc::<CoreReads>::default();
        let rig = Rig::sharing(PortKind::AnyCore, core.clone());
        core.set_now(rig.now.monotonic);
        Loader { rig, core, request }
    }

    /// Lets it send what it may, all of which is answered after `trip_ms`, and `each_ms` for each.
    /// Returns how many those were.
    fn trip(&mut self, trip_ms: u64, each_ms: u64) -> u64 {
        while self.rig.session.wants_input() {
            self.rig.feed(self.request.as_bytes());
        }
        assert!(self.rig.session.is_at_limit(), "or it would never be shed");
        let sent = self.rig.requests.requests().len() as u64;
        self.rig.now.monotonic.0 += (trip_ms + sent * each_ms) * 1_000_000;
        self.core.set_now(self.rig.now.monotonic);
        self.rig.answer();
        assert_eq!(self.rig.output().contains(&b'-'), self.rig.engine.failure.is_some());
        sent
    }
}

#[test]
fn a_connection_has_as_many_members_under_way_as_are_done_in_time() {
    let [whole, half] = [500, 250].map(|count| format!("SADD k{}\r\n", numbers(count)));
    for request in [whole, format!("MULTI\r\n{half}{half}EXEC\r\n")] {
        let mut loader = Loader::new(request);
        loader.rig.session.connection.replies.start_at(u32::MAX - 20);
        assert_eq!([(); 7].map(|()| loader.trip(1, 0)), [2, 4, 8, 16, 32, 64, 64]);
        let [.., few] = [(); 20].map(|()| loader.trip(1, 5));
        assert!((5..=20).contains(&few), "{few} of 5 ms each");
        let [.., many] = [(); 20].map(|()| loader.trip(200, 0));
        assert_eq!(many, 64, "a way that is long is not full");
        loader.rig.fail_with(Some(Status::Overloaded));
        let [.., refused] = [(); 4].map(|()| loader.trip(0, 0));
        assert_eq!(refused, 2, "refusals are no sign of speed");
        loader.rig.session.trim();
        assert_eq!(loader.rig.session.connection.replies.capacity_bytes(), 0);
    }
}

#[test]
fn writes_of_few_members_and_those_of_lists_are_not_held_back() {
    for request in ["SADD k 1 2 3\r\n".to_owned(), format!("RPUSHX k{}\r\n", numbers(50))] {
        assert_eq!(Loader::new(request).trip(1, 0), 1_024);
    }
}

/// Lets a connection ask as many questions as it may. Returns how many it has under way then.
fn ask(rig: &mut Rig) -> usize {
    while rig.session.wants_input() {
        rig.feed(b"HGETALL h\r\n");
    }
    rig.session.outstanding() as usize
}

#[test]
fn a_crowd_that_expects_long_answers_asks_one_question_each_and_holds_up_nobody_else() {
    let core = Rc::<CoreReads>::default();
    let used_to = |bytes| {
        let mut rig = Rig::sharing(PortKind::AnyCore, core.clone());
        rig.request(&[b"HSET", b"h", b"f", &vec![b'v'; bytes]]);
        rig.exchange(&b"HGETALL h\r\n".repeat(5));
        rig
    };
    let (mut crowd, mut modest) = ([500_000; 6].map(used_to), used_to(100));
    assert_eq!(crowd.each_mut().map(ask), [16, 16, 16, 16, 4, 1]);
    assert_eq!(ask(&mut modest), QUESTIONS_MAX);

    let mut newcomer = Rig::sharing(PortKind::AnyCore, core.clone());
    assert_eq!(ask(&mut newcomer), 1, "nothing is known of its answers");
    let token = newcomer.requests.requests()[0].token;
    newcomer.requests.clear();
    newcomer.reply(Reply::bare(token, Status::ReadTimeout), None);
    assert_eq!(ask(&mut newcomer), 1, "nor after an error");
    newcomer.answer();
    assert_eq!(ask(&mut newcomer), 32);

    let [gone, _second, _third, _fourth, _fifth, mut last] = crowd;
    drop(gone);
    last.exchange(b"");
    assert_eq!(ask(&mut last), 16, "who is gone expects nothing");
}

#[test]
fn newcomers_hold_up_only_each_other() {
    let core = Rc::<CoreReads>::default();
    let [mut known, mut newcomers @ ..] =
        [(); 6].map(|()| Rig::sharing(PortKind::AnyCore, core.clone()));
    known.request(&[b"HSET", b"h", b"f", &[b'v'; 20_000]]);
    known.command("HGETALL h");
    assert_eq!(newcomers.each_mut().map(ask), [8, 8, 8, 8, 1]);
    assert_eq!(ask(&mut known), 16);
}

#[test]
fn transactions_that_find_no_room_are_followed_by_no_more_at_a_time() {
    let transactions = b"MULTI\r\nINCR k\r\nEXEC\r\n".repeat(20);
    for (failure, taken) in [(Some(Status::Overloaded), 8), (None, 20)] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.fail_with(failure);
        rig.exchange(&transactions);
        rig.feed(&transactions);
        assert_eq!(rig.session.outstanding(), taken);
    }
}

#[test]
fn a_pipeline_of_reads_of_many_long_values_is_answered_whole() {
    let mut rig = Rig::new(PortKind::AnyCore);
    for key in 0..4 {
        rig.request(&[b"SET", key.to_string().as_bytes(), &vec![b'v'; 500_000]]);
    }
    let request = format!("MGET{}\r\n", numbers(4));
    let length = rig.exchange(request.as_bytes()).len();
    assert_eq!(rig.exchange(request.repeat(80).as_bytes()).len(), 80 * length);
}

#[test]
fn scripts_come_one_at_a_time_while_they_wait_for_those_before_them() {
    let script = "EVAL return(1) 1 k\r\n";
    for (waiting, waited_ms, is_jammed) in [(20, 100, true), (20, 0, false), (3, 100, false)] {
        let mut rig = Rig::new(PortKind::AnyCore);
        (0..30).for_each(|_| drop(rig.exchange(script.as_bytes())));
        // A round has time for one.
        rig.scripts.lua.time_limits.round = std::time::Duration::ZERO;
        rig.feed(script.repeat(waiting + 1).as_bytes());
        rig.answer();
        rig.advance_scripts();
        // The next round has begun with all that are left.
        rig.advance_scripts();
        rig.now.monotonic.0 += waited_ms * 1_000_000;
        rig.feed(script.repeat(2).as_bytes());
        assert_eq!(rig.session.scripts() as usize - waiting, if is_jammed { 1 } else { 2 });
    }
}

#[test]
fn a_round_that_ends_for_want_of_the_shards_time_does_not_make_its_line_look_jammed() {
    let script = "EVAL return(1) 1 k\r\n";
    let dated = "EVAL \"return redis.call('SET','k',1,'PXAT',9999999999999)\" 1 k\r\n";
    let mut rig = Rig::with_store();
    (0..30).for_each(|_| drop(rig.exchange(script.as_bytes())));
    rig.scripts.lua.time_limits.round = std::time::Duration::from_secs(60);
    rig.feed([script, dated, &script.repeat(19)].concat().as_bytes());
    rig.answer();
    rig.advance_scripts();
    rig.advance_scripts();
    assert_eq!(rig.session.scripts(), 20, "only the first has run");
    rig.now.monotonic.0 += 100_000_000;
    rig.feed(script.repeat(2).as_bytes());
    assert_eq!(rig.session.scripts(), 22);
}

/// Runs a script for each of these numbers, on a key with a value of so many bytes. Returns how
/// many keys are asked for, at each step that asks for any.
fn keys_read_by_scripts(rig: &mut Rig, numbers: &[usize], value_bytes: usize) -> Vec<usize> {
    let script = |number| format!("EVAL \"return #redis.call('GET',KEYS[1])\" 1 {{k}}{number}\r\n");
    for number in numbers {
        rig.request(&[b"SET", format!("{{k}}{number}").as_bytes(), &vec![b'v'; value_bytes]]);
        rig.exchange(script(number).as_bytes());
    }
    rig.feed(numbers.iter().map(script).collect::<String>().as_bytes());
    assert_eq!(rig.session.scripts() as usize, numbers.len());
    let mut steps = Vec::new();
    while rig.session.scripts() > 0 {
        rig.sent.clear();
        rig.answer();
        steps.extend(Some(rig.sent.len()).filter(|&keys| keys > 0));
    }
    assert_eq!(rig.output(), format!(":{value_bytes}\r\n").repeat(numbers.len()).as_bytes());
    steps
}

#[test]
fn a_line_of_slow_scripts_is_not_read_whole_for_each_of_them() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.scripts.lua.time_limits.round = std::time::Duration::ZERO;
    let steps = keys_read_by_scripts(&mut rig, &Vec::from_iter(0..60), 10);
    assert_eq!(steps[..4], [60, 59, 4, 4]);
}

#[test]
fn scripts_whose_values_are_too_much_for_one_round_still_share_rounds() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let steps = keys_read_by_scripts(&mut rig, &Vec::from_iter(0..49), 1 << 20);
    assert_eq!(steps, [49, 1, 8, 8, 8, 8, 8, 8]);
}

#[test]
fn scripts_that_share_a_key_count_as_one_where_rounds_have_become_narrow() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let numbers = Vec::from_iter((0..17).chain([16; 43]));
    assert_eq!(keys_read_by_scripts(&mut rig, &numbers, 1 << 20), [17, 1, 8, 8]);
}

#[test]
fn scripts_of_whose_long_values_only_some_have_come_do_not_make_the_same_round_again() {
    const VALUE_BYTES: usize = 512 << 10;
    let script = |number| format!("EVAL \"return #redis.call('GET',KEYS[1])\" 1 {{k}}{number}\r\n");
    let numbers = Vec::from_iter(0..8);
    for (status, answered) in [(Status::Overloaded, 8), (Status::ReadTimeout, 0)] {
        let mut rig = Rig::new(PortKind::AnyCore);
        keys_read_by_scripts(&mut rig, &numbers, VALUE_BYTES);
        rig.exchange(b"");
        rig.feed(numbers.iter().map(script).collect::<String>().as_bytes());
        rig.advance_scripts();
        let replies = rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall);
        assert_eq!(replies.len(), numbers.len());
        if status == Status::ReadTimeout {
            rig.now.monotonic.0 += 60_000_000_000;
        }
        for (number, (reply, value)) in replies.into_iter().enumerate() {
            match number < 4 {
                true => rig.reply(reply, value.as_deref()),
                false => rig.reply(shards::reply::Reply::bare(reply.token, status), None),
            }
        }
        let output = String::from_utf8_lossy(&rig.exchange(b"")).into_owned();
        assert_eq!(output.matches(&format!(":{VALUE_BYTES}")).count(), answered, "{output}");
        // Those that had no time left have emptied their line, and come again.
        if answered == 0 {
            assert!(keys_read_by_scripts(&mut rig, &numbers, VALUE_BYTES)[0] <= 4);
        }
    }
}
