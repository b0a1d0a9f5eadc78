//! What a core does by default with a crowd that stays behind: traffic is shed, and jobs and
//! pipelines that wait for their replies are held back.
//!
//! The connections are read by hand, in the order in which their tasks would run, and by a clock
//! that takes a step for each turn.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::rc::Rc;
use std::task::{Context, Waker};

use shards::ids::Nanos;

use super::{Plan, get, open_by_hand, set, wait_until};
use crate::core_loop::Shared;
use crate::core_loop::client::{Flushed, Next};
use crate::core_loop::shedding::WORKERS_MAX;
use crate::core_loop::table::ConnectionId;
use crate::core_loop::turn::FollowUps;
use crate::net::input::SCRATCH_BYTES;
use crate::net::runtime::on_an_executor;

const STEP: Nanos = Nanos(1_000_000);
/// `shed_mixed_after`. A pipeline that waits for its replies is taken within two steps.
const TARGET: Nanos = Nanos(4 * STEP.0);
/// Several times as many steps as it takes until traffic is refused.
const STEPS: usize = 60;
const CONNECTIONS: usize = 16;
/// Pairs of requests that a connection sends in a step: about twice as many as it is answered.
const PAIRS: usize = 500;

struct Caller {
    id: ConnectionId,
    far: TcpStream,
    next: Next,
    unsent: Vec<u8>,
    asked: usize,
    replies: Vec<u8>,
    answered: usize,
}

impl Caller {
    /// Sends and receives what it can without waiting. Every reply is one line.
    fn exchange(&mut self) {
        match self.far.write(&self.unsent) {
            Ok(count) => drop(self.unsent.drain(..count)),
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
        let before = self.replies.len();
        let end = self.far.read_to_end(&mut self.replies).expect_err("it stays open");
        assert_eq!(end.kind(), ErrorKind::WouldBlock);
        self.answered += self.replies[before..].iter().filter(|&&byte| byte == b'\n').count();
    }

    /// Reads once, if its task would. Returns whether that would go on at once.
    fn read(&mut self, shared: &Shared) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        let is_paused = !matches!(self.next, Next::Again | Next::Readable);
        if !is_paused || shared.poll_client_resumed(self.id, &mut context).is_ready() {
            (self.next, _) = shared.state.borrow_mut().read_client(self.id);
        }
        self.next == Next::Again
    }
}

struct Crowd {
    shared: Rc<Shared>,
    callers: Vec<Caller>,
    pair: Vec<u8>,
    now: Nanos,
    /// Whether a turn follows each round of reads, as where those take all of the core's time.
    is_busy: bool,
}

impl Crowd {
    fn new(pair: [Vec<u8>; 2], shed_mixed_after: Nanos) -> Self {
        Crowd::of(CONNECTIONS, pair, shed_mixed_after)
    }

    fn of(connections: usize, pair: [Vec<u8>; 2], shed_mixed_after: Nanos) -> Self {
        let shared = Plan::single().assemble().shared;
        shared.state.borrow_mut().facts.shed_mixed_after = shed_mixed_after;
        let open = |_| {
            let (id, far) = open_by_hand(&shared);
            far.set_nonblocking(true).expect("a socket");
            far.set_nodelay(true).expect("a socket");
            let (unsent, replies) = Default::default();
            Caller { id, far, next: Next::Readable, unsent, asked: 0, replies, answered: 0 }
        };
        let callers = (0..connections).map(open).collect();
        let now = shared.state.borrow().now.monotonic;
        let mut crowd = Crowd { shared, callers, pair: pair.concat(), now, is_busy: false };
        crowd.step(|_| 1);
        crowd.drain();
        crowd
    }

    /// A turn, before which each sends so many pairs for the requests that it has in flight.
    fn step(&mut self, pairs: impl Fn(usize) -> usize) {
        for caller in &mut self.callers {
            let pairs = pairs(caller.asked.saturating_sub(caller.answered));
            caller.unsent.extend(self.pair.repeat(pairs));
            caller.asked += 2 * pairs;
            caller.exchange();
        }
        self.now.0 += STEP.0;
        // The clock is not read again while the core is busy.
        self.shared.state.borrow_mut().begin_input();
        self.shared.state.borrow_mut().now.monotonic = self.now;
        let mut goes_on = true;
        while goes_on {
            goes_on = false;
            self.callers.iter_mut().for_each(|caller| goes_on |= caller.read(&self.shared));
            goes_on &= !self.is_busy;
        }
        let mut follow_ups = FollowUps::default();
        self.shared.state.borrow_mut().turn(&mut follow_ups);
        // What a socket had no room for is sent on by a task.
        for (id, _) in follow_ups.blocked_clients {
            wait_until("the replies have left", || {
                self.callers.iter_mut().for_each(Caller::exchange);
                self.shared.state.borrow_mut().flush_client_rest(id, true) == Flushed::Done
            });
        }
        self.callers.iter_mut().for_each(Caller::exchange);
    }

    fn overrun(&mut self) {
        (0..STEPS).for_each(|_| self.step(|_| PAIRS));
    }

    /// Whether anything is refused before so many steps with so many pairs are over.
    fn is_shed_within(&mut self, steps: usize, pairs: usize) -> bool {
        (0..steps).any(|_| {
            self.step(|_| pairs);
            self.refused() > 0
        })
    }

    fn drain(&mut self) {
        wait_until("all is answered", || {
            self.step(|_| 0);
            self.callers.iter().all(|caller| caller.answered == caller.asked)
        });
    }

    fn refused(&self) -> u64 {
        self.shared.state.borrow().counters.late_commands
    }
}

fn read() -> Vec<u8> {
    get("a-key-that-nobody-writes")
}

fn write() -> Vec<u8> {
    set("key", "a value of some length")
}

#[test]
fn traffic_that_overruns_a_core_is_refused_as_not_done_and_served_again_behind_it() {
    on_an_executor(|| async {
        let mut crowd = Crowd::new([read(), write()], TARGET);
        crowd.overrun();
        assert!(crowd.refused() > 0, "its queue grows for as long as it lasts");
        crowd.drain();
        let refused = crowd.refused();
        let lines = crowd.callers.iter().flat_map(|one| one.replies.split(|&byte| byte == b'\n'));
        assert_eq!(lines.filter(|line| line.starts_with(b"-TRYAGAIN")).count() as u64, refused);
        crowd.step(|_| PAIRS);
        crowd.drain();
        assert_eq!(crowd.refused(), refused, "a burst is no overload");
    });
}

#[test]
fn traffic_is_shed_whose_values_keep_a_core_busy_that_is_never_full() {
    for (connections, is_shed) in [(WORKERS_MAX + 1, true), (WORKERS_MAX, false)] {
        on_an_executor(move || async move {
            let mut crowd =
                Crowd::of(connections, [read(), set("key", &"v".repeat(4_000))], TARGET);
            crowd.is_busy = true;
            assert_eq!(crowd.is_shed_within(STEPS, 100), is_shed);
        });
    }
}

#[test]
fn traffic_is_shed_that_the_limits_of_its_connections_hold_back() {
    on_an_executor(|| async {
        // Only so many commands that return a value are under way at once.
        let swap = b"GETDEL a-key-that-nobody-has-written\r\n".to_vec();
        assert!(Crowd::new([read(), swap], TARGET).is_shed_within(STEPS, PAIRS));
    });
}

/// A crowd that has a pair answered in a step or two, since each begins with a WATCH. Its keys are
/// long, so that a queue of kilobytes does not take thousands of steps.
fn slow_crowd() -> Crowd {
    let watch = format!("WATCH {}\r\n", "k".repeat(200)).into_bytes();
    Crowd::new([watch, set("key", &"v".repeat(800))], TARGET)
}

#[test]
fn traffic_of_commands_with_several_steps_is_shed_before_it_has_filled_one_receive() {
    on_an_executor(|| async {
        let mut crowd = slow_crowd();
        let is_shed = (0..1_000).any(|_| {
            let waiting = |caller: &Caller| (caller.asked - caller.answered) / 2 * crowd.pair.len();
            assert!(crowd.callers.iter().all(|caller| waiting(caller) < SCRATCH_BYTES));
            crowd.is_shed_within(1, 2)
        });
        assert!(is_shed, "nobody has fallen behind");
        // What was received is refused too, so that the queue is gone.
        crowd.step(|_| 0);
        assert!(crowd.callers.iter().any(|caller| caller.answered == caller.asked));
    });
}

#[test]
fn a_pipeline_of_slow_commands_that_comes_in_pieces_is_no_queue_that_grows() {
    on_an_executor(|| async {
        let mut crowd = slow_crowd();
        // Behind the first the sockets are large ones.
        for _ in 0..2 {
            for pairs in [10, 10, 300, 300] {
                crowd.step(|_| pairs);
            }
            crowd.drain();
        }
        assert_eq!(crowd.refused(), 0);
    });
}

#[test]
fn a_script_counts_as_a_read_if_it_cannot_write_and_as_a_write_otherwise() {
    const WRITING: &str = "EVAL return 1 another-key";
    const READING: &str = "EVAL_RO return 1 another-key";
    const FLAGGED: &str = r##"EVAL "#!lua flags=no-writes\nreturn" 1 another-key"##;
    let script = |line: &str| format!("{line}\r\n").into_bytes();
    let in_transaction = |line| script(&format!("MULTI\r\n{line}\r\nEXEC"));
    for (pair, is_shed) in [
        ([read(), script(WRITING)], true),
        ([write(), script(READING)], true),
        ([write(), script(FLAGGED)], true),
        ([write(), script("SUNION {k}a {k}b")], true),
        ([read(), script("SUNIONSTORE {k}a {k}b")], true),
        ([read(), in_transaction(WRITING)], true),
        ([read(), in_transaction(READING)], false),
        ([script(WRITING), script(WRITING)], false),
        ([write(), script(WRITING)], false),
        ([read(), script(READING)], false),
    ] {
        on_an_executor(move || async move {
            let told = String::from_utf8_lossy(&pair.concat()).into_owned();
            let mut crowd = Crowd::new([read(), read()], TARGET);
            // Only now, since a transaction's reply has more lines than the crowd waits for.
            crowd.pair = pair.concat();
            // It takes some hundred steps, and more where a turn has time for few scripts.
            let steps = if is_shed { 10_000 } else { 500 };
            assert_eq!(crowd.is_shed_within(steps, PAIRS / 10), is_shed, "{told}");
        });
    }
}

#[test]
fn the_socket_of_traffic_is_made_large_enough_to_show_its_queue_before_anything_is_refused() {
    on_an_executor(|| async {
        let mut crowd = Crowd::new([read(), write()], Nanos(1_000_000 * STEP.0));
        crowd.overrun();
        assert!(crowd.shared.state.borrow().laggards.widened_sockets() > 0);
        assert_eq!(crowd.refused(), 0);
    });
}

#[test]
fn loads_and_exports_are_held_back_and_so_is_traffic_where_shedding_is_off() {
    for (pair, shed_mixed_after) in
        [([write(), write()], TARGET), ([read(), read()], TARGET), ([read(), write()], Nanos(0))]
    {
        on_an_executor(move || async move {
            let mut crowd = Crowd::new(pair, shed_mixed_after);
            crowd.overrun();
            let mut in_flight = crowd.callers.iter().map(|caller| caller.asked - caller.answered);
            assert!(in_flight.any(|requests| requests > 20 * PAIRS), "nobody has fallen behind");
            assert_eq!(crowd.refused(), 0);
            assert_eq!(crowd.shared.state.borrow().laggards.widened_sockets(), 0);
        });
    }
}

#[test]
fn pipelines_that_wait_for_their_replies_are_not_refused_however_long_that_takes() {
    on_an_executor(|| async {
        let mut crowd = Crowd::new([read(), write()], TARGET);
        (0..STEPS).for_each(|_| crowd.step(|in_flight| (10 * PAIRS).saturating_sub(in_flight / 2)));
        let answered = crowd.callers[0].answered;
        assert!(answered * TARGET.0 as usize <= 10 * PAIRS * STEPS * STEP.0 as usize, "no wait");
        assert_eq!(crowd.refused(), 0);
    });
}

#[test]
fn deep_pipelines_that_wait_for_their_replies_are_not_refused_also_behind_a_stall() {
    on_an_executor(|| async {
        let mut crowd = Crowd::new([read(), write()], TARGET);
        for step in 0..STEPS {
            if step % 10 == 9 {
                crowd.now.0 += 10 * TARGET.0;
            }
            crowd.step(|in_flight| PAIRS.saturating_sub(in_flight / 2));
        }
        assert_eq!(crowd.refused(), 0);
    });
}
