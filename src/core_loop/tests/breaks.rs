//! What a client sees whose connection is given up: an end in order only if it has all replies.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use proto::limits::OUTPUT_BYTES_MAX;

use super::{DEADLINE, Plan, exchange, expect_end, open_by_hand, wait_until};
use crate::core_loop::STOP_DEADLINE;
use crate::core_loop::client::{Next, serve_client};
use crate::core_loop::turn::FollowUps;
use crate::net::readiness::ReadySet;
use crate::net::runtime::on_an_executor;
use crate::net::stream::{Stream, Transfer, Transport, socket_pair};
use crate::net::timers::with_deadline;
use crate::pubsub::bundle::Bundle;
use crate::pubsub::message;

fn expect_reset(stream: &mut TcpStream) {
    let end = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_eq!(end, Err(ErrorKind::ConnectionReset));
}

#[test]
fn who_is_given_up_with_a_write_under_way_gets_no_goodbye() {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        far.write_all(b"INCR k\r\n").expect("sent");
        wait_until("it is read", || {
            shared.read_client(id);
            !shared.state.borrow().batch.is_empty()
        });
        let state = &mut *shared.state.borrow_mut();
        state.flush_client_rest(id, false);
        expect_reset(&mut far);
        state.remove_client(id);
        assert_eq!(state.counters.connections_cut, 1);
    });
}

#[test]
fn who_is_given_up_with_all_replies_sees_an_end_in_order() {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        far.write_all(b"PING\r\n").expect("sent");
        wait_until("it is answered", || {
            shared.read_client(id);
            let state = &mut *shared.state.borrow_mut();
            state.turn(&mut FollowUps::default());
            state.counters.client_bytes_out > 0
        });
        shared.state.borrow_mut().flush_client_rest(id, false);
        exchange(&mut far, b"", b"+PONG\r\n");
        expect_end(&mut far);
    });
}

#[test]
fn who_speaks_another_protocol_behind_a_write_gets_no_goodbye() {
    let node = Plan::single().start(1);
    let mut client = node.connect();
    client.write_all(b"INCR k\r\nPOST / HTTP/1.1\r\n").expect("sent");
    expect_reset(&mut client);
}

/// Its replies are dropped with the messages, so that nothing seems to be owed any more.
#[test]
fn who_is_owed_too_much_gets_no_goodbye() {
    let node = Plan::single().start(1);
    let [mut idle, mut publisher] = [(); 2].map(|()| node.connect());
    exchange(&mut idle, b"SUBSCRIBE c\r\n", b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    let head = b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$1048576\r\n";
    let publish = [&head[..], &vec![b'x'; 1 << 20], b"\r\n"].concat();
    wait_until("it is given up", || {
        let mut reply = [0; 4];
        publisher.write_all(&publish).expect("written");
        publisher.read_exact(&mut reply).expect("a reply");
        &reply == b":0\r\n"
    });
    expect_reset(&mut idle);
}

/// Its queue forgets all, and looks like that of a connection that has had every reply.
#[test]
fn whose_replies_find_no_room_behind_his_messages_gets_no_goodbye() {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let ask = |far: &mut TcpStream, requests: &str, commands| {
            far.write_all(requests.as_bytes()).expect("sent");
            wait_until("they are read", || {
                shared.read_client(id);
                shared.state.borrow().session_counters.commands == commands
            });
        };
        // A connection that waits for room is not written to in the turn, which would end it.
        let stream = shared.state.borrow().clients.get(id).expect("open").stream();
        let mut commands = 0;
        wait_until("it waits for room", || {
            while let Transfer::Bytes(_) = stream.send(&[0; 65_536]).expect("sent") {}
            commands += 1;
            ask(&mut far, "PING\r\n", commands);
            let state = &mut *shared.state.borrow_mut();
            state.turn(&mut FollowUps::default());
            state.clients.get(id).is_some_and(|client| client.has_output())
        });
        ask(&mut far, &"INCR k\r\n".repeat(1_000), commands + 1_000);
        let mut bundle = Bundle::new(message(false, b"c", &[b'x'; 1_000]));
        while shared.state.borrow().pushed_bytes < OUTPUT_BYTES_MAX - 3_000 {
            let state = &mut *shared.state.borrow_mut();
            let client = state.clients.get_mut(id).expect("open");
            state.pushed_bytes += client.push(&mut bundle, &mut state.buffers);
        }
        wait_until("the replies have come", || {
            let state = &mut *shared.state.borrow_mut();
            assert!(state.clients.get(id).is_some_and(|client| client.has_output()));
            state.turn(&mut FollowUps::default());
            state.clients.get(id).is_some_and(|client| !client.has_output())
        });
        assert!(shared.state.borrow().clients.get(id).expect("open").abandon());
        assert_eq!(shared.read_client(id), Next::Close);
        expect_reset(&mut far);
    });
}

/// Their tasks would keep the descriptor.
#[test]
fn a_reset_ends_the_waits_for_input_and_for_room() {
    on_an_executor(|| async {
        let (near, mut far) = socket_pair();
        let stream = Stream::new(near.into(), &ReadySet::attended()).expect("registered");
        let moment = Duration::from_millis(1);
        let mut readable = pin!(stream.readable());
        assert!(with_deadline(moment, &mut readable).await.is_none());
        // Room comes back until the other end has taken in all that it can.
        let writable = loop {
            while let Transfer::Bytes(_) = stream.send(&[0; 65_536]).expect("sent") {}
            let mut writable = Box::pin(stream.writable());
            if with_deadline(moment, &mut writable).await.is_none() {
                break writable;
            }
        };
        stream.reset();
        assert!(with_deadline(DEADLINE, readable).await.is_some());
        assert!(with_deadline(DEADLINE, writable).await.is_some());
        expect_reset(&mut far);
    });
}

#[test]
fn what_follows_a_write_is_published_although_the_connection_breaks_before_the_commit() {
    for request in ["MULTI\r\nSET k v\r\nPUBLISH c m\r\nEXEC\r\n", "SET k v\r\nPUBLISH c m\r\n"] {
        on_an_executor(move || async move {
            let shared = Plan::single().assemble().shared;
            let [(listener, mut listens), (id, mut far)] = [(); 2].map(|()| open_by_hand(&shared));
            let turn = || {
                let state = &mut *shared.state.borrow_mut();
                state.turn(&mut FollowUps::default());
                state.flush_dirty(&mut Vec::new());
                state.counters.client_bytes_out
            };
            listens.write_all(b"SUBSCRIBE c\r\n").expect("sent");
            wait_until("it listens", || {
                shared.read_client(listener);
                turn() > 0
            });
            exchange(&mut listens, b"", b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
            far.write_all(request.as_bytes()).expect("sent");
            wait_until("it is read", || {
                shared.read_client(id);
                !shared.state.borrow().batch.is_empty()
            });
            let stream = shared.state.borrow().clients.get(id).expect("a client").stream();
            shared.state.borrow_mut().flush_client_rest(id, false);
            let mut serving = pin!(serve_client(shared.clone(), id, stream));
            assert!(serving.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let before = shared.state.borrow().counters.client_bytes_out;
            wait_until("the listener is told", || turn() > before);
            exchange(&mut listens, b"", b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n");
        });
    }
}

#[test]
fn no_script_begins_for_a_connection_that_has_broken_while_it_was_held() {
    for is_broken in [false, true] {
        on_an_executor(move || async move {
            let shared = Plan::single().assemble().shared;
            let (id, mut far) = open_by_hand(&shared);
            far.write_all(b"SET k v\r\nEVAL \"return 1\" 1 k\r\n").expect("sent");
            wait_until("both are taken", || {
                shared.read_client(id);
                shared.state.borrow().session_counters.commands == 2
            });
            let state = &mut *shared.state.borrow_mut();
            if is_broken {
                state.flush_client_rest(id, false);
            }
            wait_until("the write is answered", || {
                state.turn(&mut FollowUps::default());
                state.clients.get(id).is_some_and(|client| client.in_flight() == 0)
            });
            let begun = state.clients.get(id).expect("it is there").replies_to_come();
            assert_eq!(begun, u32::from(!is_broken));
        });
    }
}

#[test]
fn a_core_with_long_turns_waits_no_longer_for_its_clients_when_it_stops() {
    const TURN: Duration = Duration::from_millis(30);
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        assert!(shared.state.borrow().seats.take());
        let (mut stopping, mut turns) = (pin!(shared.stop()), 0);
        while stopping.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            // A slower machine has fewer of them.
            assert!(TURN * turns < 2 * STOP_DEADLINE);
            turns += 1;
            std::thread::sleep(TURN);
        }
    });
}
