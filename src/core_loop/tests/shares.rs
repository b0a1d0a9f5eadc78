//! Who has to queue for a share, and who does not.

use std::io::Write as _;
use std::net::TcpStream;
use std::rc::Rc;

use super::{Plan, get, open_by_hand, set, wait_until};
use crate::core_loop::Shared;
use crate::core_loop::client::{Client, Next};
use crate::core_loop::shares::SMALL_BYTES;
use crate::core_loop::table::ConnectionId;
use crate::core_loop::turn::FollowUps;
use crate::net::runtime::on_an_executor;

/// A connection on whose socket these requests lie.
fn open_with(shared: &Shared, requests: &[u8]) -> (ConnectionId, TcpStream) {
    let (id, mut far) = open_by_hand(shared);
    let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
    stream.widen(1 << 20);
    far.write_all(requests).expect("written");
    wait_until("it has arrived", || stream.unread_bytes() == requests.len());
    (id, far)
}

/// Reads for as long as the connection's task would go on at once.
fn read_on(shared: &Rc<Shared>, id: ConnectionId) -> Next {
    loop {
        match shared.read_client(id) {
            Next::Again => {}
            next => return next,
        }
    }
}

/// Lets others bring as much as the core takes.
fn crowd(shared: &Rc<Shared>) -> Vec<(ConnectionId, TcpStream)> {
    let mut others = Vec::new();
    loop {
        let (other, far) = open_with(shared, &get("k").repeat(1_000));
        read_on(shared, other);
        others.push((other, far));
        let state = shared.state.borrow();
        if state.shares.is_crowded(&state.batch) {
            return others;
        }
    }
}

/// Checks whether a client `queues` at a full core before all of its `requests` are taken.
fn check(requests: Vec<u8>, queues: bool) {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, _far) = open_with(&shared, &requests);
        let mut next = shared.read_client(id);
        wait_until("it is taken, or queues", || {
            shared.state.borrow_mut().turn(&mut FollowUps::default());
            let _others = crowd(&shared);
            next = read_on(&shared, id);
            matches!(next, Next::Readable | Next::Share)
        });
        let told = String::from_utf8_lossy(&requests[..requests.len().min(40)]);
        assert_eq!(next == Next::Share, queues, "{told}");
    });
}

#[test]
fn a_request_of_several_steps_does_not_queue_unless_much_waits_with_it() {
    for request in ["WATCH k", "SCAN 0", "BLPOP k 0.001", "XREAD BLOCK 1 STREAMS k 0"] {
        check(format!("{request}\r\n").into_bytes(), false);
        check(format!("DEL k\r\n{request}\r\nGET k\r\n").into_bytes(), false);
        check(format!("{request}\r\n{}", "GET k\r\n".repeat(SMALL_BYTES)).into_bytes(), true);
    }
}

#[test]
fn who_has_brought_all_he_had_does_not_queue_although_that_was_as_much_as_he_might() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let _others = crowd(&shared);
        let length = SMALL_BYTES - (set("k", &"v".repeat(900)).len() - 900);
        let (id, _far) = open_with(&shared, &set("k", &"v".repeat(length)));
        assert_eq!(shared.read_client(id), Next::Again, "more might wait");
        assert_eq!(shared.read_client(id), Next::Readable);
    });
}

/// Checks what a deep pipeline comes to at a core that has room, while others wait who each have so
/// many `requests`.
fn check_behind_others_with(requests: usize, next: Next) {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let answer_all = || {
            wait_until("all that was taken is answered", || {
                let state = &mut *shared.state.borrow_mut();
                state.turn(&mut FollowUps::default());
                state.clients.iter_mut().all(|(_, client)| client.in_flight() == 0)
            });
        };
        let _first = crowd(&shared);
        answer_all();
        let mut others = crowd(&shared);
        for _ in 0..150 {
            others.push(open_with(&shared, &get("k").repeat(requests)));
            assert_eq!(read_on(&shared, others[others.len() - 1].0), Next::Share);
        }
        for _ in 0..2 {
            answer_all();
            for (id, _) in &others {
                if shared.state.borrow().clients.get(*id).is_some_and(Client::is_called) {
                    shared.read_client(*id);
                }
            }
        }
        answer_all();
        assert!(shared.state.borrow().shares.may_call(), "there is room, and others wait");
        let (late, _far) = open_with(&shared, &get("k").repeat(1_000));
        assert_eq!(read_on(&shared, late), next);
        let (light, _far) = open_with(&shared, &get("k"));
        assert_eq!(read_on(&shared, light), Next::Readable);
        let some = get("k").repeat(200);
        let (seldom, mut far) = open_with(&shared, &some);
        assert_eq!(read_on(&shared, seldom), Next::Readable, "it has asked less than the others");
        far.write_all(&some).expect("written");
        let stream = shared.state.borrow().clients.get(seldom).expect("it is open").stream();
        wait_until("more has arrived", || stream.unread_bytes() == some.len());
        assert_eq!(read_on(&shared, seldom), next, "now it has not");
    });
}

#[test]
fn who_brings_much_does_not_pass_those_who_wait_when_a_turn_has_made_room() {
    check_behind_others_with(400, Next::Share);
}

#[test]
fn a_queue_of_those_who_bring_little_does_not_keep_itself_up() {
    check_behind_others_with(120, Next::Readable);
}

/// Checks that a value in parts queues at a crowded core if that `is_full_of_bytes`, and only then.
fn check_long_value(is_full_of_bytes: bool) {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_with(&shared, b"");
        let writer = std::thread::spawn(move || {
            far.write_all(&set("k", &"v".repeat(2 << 20))).expect("written");
            far
        });
        let in_flight = || shared.state.borrow_mut().clients.get_mut(id).map(|it| it.in_flight());
        wait_until("its first part is on its way", || {
            shared.read_client(id);
            in_flight() > Some(0)
        });
        let _far = writer.join().expect("the writer");
        let mut next = Next::Again;
        wait_until("it is stored, or queues", || {
            shared.state.borrow_mut().turn(&mut FollowUps::default());
            let _others = crowd(&shared);
            if is_full_of_bytes {
                // As if many such batches waited for a majority: a node alone answers each at once.
                let state = &mut *shared.state.borrow_mut();
                while !state.shares.is_full_of_bytes(&state.batch) {
                    state.shares.begin_turn(&state.batch);
                }
            }
            next = read_on(&shared, id);
            matches!(next, Next::Readable | Next::Share)
        });
        assert_eq!(next == Next::Share, is_full_of_bytes);
    });
}

#[test]
fn the_parts_of_a_long_value_do_not_queue_behind_short_requests() {
    check_long_value(false);
}

#[test]
fn the_parts_of_a_long_value_queue_at_a_core_that_is_full_of_bytes() {
    check_long_value(true);
}

#[test]
fn a_value_that_began_with_a_share_is_counted_with_it_although_its_rest_comes_later() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let request = set("k", &"v".repeat(20_000));
        let (id, mut far) = open_with(&shared, &request[..10_000]);
        let is_called = || shared.state.borrow().clients.get(id).is_some_and(Client::is_called);
        shared.state.borrow_mut().clients.get_mut(id).expect("it is open").take_share();
        assert_eq!((read_on(&shared, id), is_called()), (Next::Readable, true));
        far.write_all(&request[10_000..]).expect("written");
        wait_until("it is taken", || {
            shared.read_client(id);
            !shared.state.borrow().batch.is_empty()
        });
        assert!(!is_called());
    });
}
