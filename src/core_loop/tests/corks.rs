//! Which replies leave together. The test plays the engine and the clock.

use std::io::Write;
use std::net::TcpStream;
use std::rc::Rc;
use std::task::{Context, Waker};

use proto::limits::REQUESTS_IN_FLIGHT_MAX;
use shards::contract::Durability;
use shards::ids::Nanos;
use shards::reply::{Replies, Reply, Status, Token};

use super::{Plan, bulk, expect, get, open_by_hand, set, wait_until};
use crate::core_loop::Shared;
use crate::core_loop::corks::{CORK_TIME, CORKED_BYTES_MAX};
use crate::core_loop::messages::{GATHERING_TIME, SENDS_MAX};
use crate::core_loop::table::ConnectionId;
use crate::core_loop::turn::FollowUps;
use crate::net::runtime::on_an_executor;

/// A core with one client.
struct Stage {
    shared: Rc<Shared>,
    id: ConnectionId,
    far: TcpStream,
}

impl Stage {
    fn new(durability: Durability) -> Stage {
        // Without the other nodes, its engine answers nothing.
        let shared = Plan { nodes: 3, ..Plan::single() }.assemble().shared;
        shared.state.borrow_mut().facts.durability = durability;
        let (id, far) = open_by_hand(&shared);
        shared.state.borrow_mut().begin_input();
        Stage { shared, id, far }
    }

    /// Lets requests come together, a microsecond after what happened before.
    fn receive(&mut self, requests: &[u8]) {
        self.far.write_all(requests).expect("written");
        self.pass(Nanos(1_000));
        let heard = || self.shared.state.borrow().counters.client_bytes_in;
        let wanted = heard() + requests.len() as u64;
        wait_until("they are heard", || {
            self.shared.state.borrow_mut().read_client(self.id);
            heard() == wanted
        });
    }

    fn pass(&self, span: Nanos) {
        let state = &mut *self.shared.state.borrow_mut();
        state.now.monotonic.0 += span.0;
        state.core_reads.set_now(state.now.monotonic);
    }

    /// Answers a request as the engine would, and ends the turn. Returns how many bytes have left.
    fn answer(&self, sequence: u32, value: Option<&str>) -> usize {
        {
            let state = &mut *self.shared.state.borrow_mut();
            let mut replies = Replies::default();
            let token = Token { connection: self.id.0, sequence, part: 0 };
            replies.push(Reply::bare(token, Status::Ok), value.map(str::as_bytes));
            let reply = replies.headers[0];
            let client = state.clients.get_mut(self.id).expect("it is open");
            client.reply(
                &reply,
                &mut replies,
                &mut state.buffers,
                (&mut state.batch, &mut state.pubsub),
            );
            if !std::mem::replace(&mut client.is_dirty, true) {
                state.dirty.push(self.id);
            }
        }
        self.end_turn()
    }

    /// Returns how many bytes have left.
    fn end_turn(&self) -> usize {
        let mut state = self.shared.state.borrow_mut();
        let before = state.counters.client_bytes_out;
        state.cork_dirty();
        state.flush_dirty(&mut Vec::new());
        (state.counters.client_bytes_out - before) as usize
    }
}

const OK: &[u8] = b"+OK\r\n";

#[test]
fn what_came_together_is_answered_together() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        for first in [0, 3] {
            stage.receive(&[get("a"), set("b", "v"), get("c")].concat());
            let replies = [&bulk("1")[..], OK, &bulk("3")].concat();
            assert_eq!(stage.answer(first, Some("1")), 0);
            assert_eq!(stage.answer(first + 1, None), 0);
            assert_eq!(stage.answer(first + 2, Some("3")), replies.len());
            expect(&mut stage.far, &replies);
            assert_eq!(stage.shared.state.borrow().corks.deadline(), None, "nothing to wake for");
        }
    });
}

#[test]
fn no_reply_waits_for_a_request_that_came_later() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        stage.receive(&set("a", "v"));
        stage.receive(&set("b", "v").repeat(2));
        assert_eq!(stage.answer(0, None), OK.len());
        assert_eq!(stage.answer(1, None), 0, "the next two did come together");
        stage.receive(&set("c", "v"));
        assert_eq!(stage.answer(2, None), 2 * OK.len());
    });
}

#[test]
fn a_reply_waits_for_a_short_time_however_many_join_it() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        stage.receive(&set("a", "v").repeat(5));
        assert_eq!(stage.answer(0, None), 0);
        stage.pass(Nanos(CORK_TIME.0 - 1));
        assert_eq!(stage.answer(1, None), 0);
        stage.pass(Nanos(1));
        assert_eq!(stage.end_turn(), 2 * OK.len());
        assert_eq!(stage.answer(2, None), 0);
        stage.pass(CORK_TIME);
        assert_eq!(stage.answer(3, None), 2 * OK.len(), "one that comes just then is sent once");
        assert_eq!(stage.answer(4, None), OK.len());
        expect(&mut stage.far, &OK.repeat(5));
    });
}

#[test]
fn a_core_wakes_up_for_what_is_corked() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        stage.shared.state.borrow_mut().turn(&mut FollowUps::default());
        stage.shared.state.borrow_mut().begin_input();
        stage.receive(&[&b"PING\r\n"[..], &get("a")].concat());
        let state = &mut *stage.shared.state.borrow_mut();
        state.turn(&mut FollowUps::default());
        assert_eq!(state.counters.client_bytes_out, 0);
        state.outputs.next_deadline = Nanos(0);
        assert!(state.next_turn().0 <= state.now.monotonic.0 + CORK_TIME.0);
        wait_until("it is sent", || {
            state.turn(&mut FollowUps::default());
            state.counters.client_bytes_out > 0
        });
        assert_eq!(state.clients.get(stage.id).map(|client| client.in_flight()), Some(1));
        expect(&mut stage.far, b"+PONG\r\n");
    });
}

#[test]
fn long_replies_do_not_wait() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        stage.receive(&get("a").repeat(2));
        let value = "v".repeat(CORKED_BYTES_MAX);
        assert_eq!(stage.answer(0, Some(&value)), bulk(&value).len());
    });
}

#[test]
fn a_read_does_not_wait_for_the_disks_of_a_write_behind_it() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Fsync);
        stage.receive(&[get("b"), set("a", "v"), set("a", "v")].concat());
        assert_eq!(stage.answer(0, Some("1")), bulk("1").len());
        assert_eq!(stage.answer(1, None), 0, "a write does");
        assert_eq!(stage.answer(2, None), 2 * OK.len());
    });
}

#[test]
fn a_read_does_not_wait_for_one_that_may_run_with_a_later_entry() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Fsync);
        stage.receive(&[set("a", "v"), get("a"), get("a")].concat());
        assert_eq!(stage.answer(0, None), 0);
        assert!(stage.answer(1, Some("v")) > 0);
        assert!(stage.answer(2, Some("v")) > 0);
        stage.receive(&get("a").repeat(2));
        assert_eq!(stage.answer(3, Some("v")), 0, "these need no entry");
    });
}

#[test]
fn a_connection_that_is_corked_goes_on_with_its_input() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        stage.receive(&set("a", "v").repeat(REQUESTS_IN_FLIGHT_MAX + 1));
        let is_resumed = || {
            let state = stage.shared.state.borrow();
            let client = state.clients.get(stage.id).expect("it is open");
            client.poll_resumed(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        assert!(!is_resumed(), "it has as many under way as it may");
        assert_eq!(stage.answer(0, None), 0);
        assert!(is_resumed());
    });
}

#[test]
fn who_waits_for_others_to_catch_up_is_not_corked() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        stage.receive(&set("a", "v").repeat(2));
        stage.shared.state.borrow_mut().clients.get_mut(stage.id).expect("open").is_listed = true;
        assert_eq!(stage.answer(0, None), OK.len());
    });
}

#[test]
fn messages_are_sent_together_while_more_wait_and_not_for_longer_than_their_time() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        stage.receive(b"SUBSCRIBE c\r\n");
        stage.end_turn();
        let take_turn = |count: usize| {
            let (state, mut follow_ups) =
                (&mut *stage.shared.state.borrow_mut(), FollowUps::default());
            for _ in 0..count {
                state.pubsub.asked.push(None, crate::pubsub::message(false, b"c", b""));
            }
            state.call_cores(&mut follow_ups);
            state.do_duties(&mut follow_ups);
            let is_sent = std::mem::take(&mut state.dirty) == [stage.id];
            state.clients.get_mut(stage.id).expect("it is open").is_dirty = false;
            (is_sent, !state.pubsub.duties.is_empty())
        };
        assert_eq!(take_turn(1), (true, false));
        // No turn has time for a third of these.
        assert_eq!(take_turn(400_000), (false, true));
        stage.pass(GATHERING_TIME);
        assert_eq!(take_turn(0), (true, true));
        let last = std::iter::repeat_with(|| take_turn(0)).find(|&turn| turn != (false, true));
        assert_eq!(last, Some((true, false)));
    });
}

#[test]
fn a_message_for_a_crowd_is_sent_in_several_turns() {
    on_an_executor(|| async {
        let mut stage = Stage::new(Durability::Memory);
        let mut others = Vec::new();
        for _ in 0..=SENDS_MAX {
            stage.receive(b"SUBSCRIBE c\r\n");
            stage.end_turn();
            let (id, far) = open_by_hand(&stage.shared);
            stage.id = id;
            others.push(std::mem::replace(&mut stage.far, far));
        }
        let state = &mut *stage.shared.state.borrow_mut();
        state.pubsub.asked.push(None, crate::pubsub::message(false, b"c", b""));
        state.call_cores(&mut FollowUps::default());
        let mut sends = Vec::new();
        let mut follow_ups = FollowUps { again: true, ..FollowUps::default() };
        while std::mem::take(&mut follow_ups.again) {
            state.do_duties(&mut follow_ups);
            sends.push(std::mem::take(&mut state.dirty).len());
        }
        sends.retain(|&count| count > 0);
        assert!(sends.len() > 1 && sends.iter().sum::<usize>() == SENDS_MAX + 1, "{sends:?}");
    });
}
