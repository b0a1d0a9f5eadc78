//! Who asks too much: what waits for a later turn, and what is refused where `shed_after` is set.
//! What is refused by default is in [`crowds`](super::crowds).

use std::io::{Read as _, Write};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, StreamOwned};
use shards::ids::Nanos;

use super::{Plan, bulk, expect, get, open_by_hand, open_protected, set, wait_until};
use crate::core_loop::Shared;
use crate::core_loop::client::Next;
use crate::core_loop::shedding::Shedding;
use crate::core_loop::table::ConnectionId;
use crate::core_loop::turn::{FollowUps, TURN_REQUESTS_MAX};
use crate::net::protection::Protection;
use crate::net::runtime::{ExecutorSettings, on_an_executor, start_executor};
use crate::net::stream::{Transfer, Transport as _};

#[test]
fn who_stays_behind_is_refused_until_he_has_caught_up_and_is_served_then() {
    let test = || async {
        let shared = Plan::single().assemble().shared;
        shared.state.borrow_mut().facts.shed_after = Nanos(1_000_000_000);
        let mut heavy: Vec<_> = (0..12).map(|_| open_by_hand(&shared)).collect();
        for (id, far) in &mut heavy {
            far.write_all(&[get("a"), set("b", "v")].concat().repeat(1_000)).expect("written");
            while shared.read_client(*id) == Next::Again {}
        }
        let (last, far) = &mut heavy[11];
        let gathered = || shared.state.borrow().batch.requests().len();
        let (before, mut state) = (gathered(), shared.state.borrow_mut());
        // The clock is not read again while the core is busy. Nothing is late by its deadline yet.
        state.now.monotonic.0 += 1_000_000_000;
        let client = state.clients.get_mut(*last).expect("it is open");
        let accepted = client.in_flight() as usize;
        assert!(client.take_share(), "it had to queue");
        drop(state);
        let stream = shared.state.borrow().clients.get(*last).expect("it is open").stream();
        while shared.read_client(*last) == Next::Again {}
        assert_eq!(gathered(), before, "it was to be refused");
        assert!(stream.receive_buffer_bytes() >= 1 << 20, "its queue is to show");
        wait_until("all is answered", || {
            shared.state.borrow_mut().turn(&mut FollowUps::default());
            shared.read_client(*last) == Next::Readable
        });
        assert_eq!(shared.state.borrow().counters.late_commands as usize, 2_000 - accepted);
        let before = gathered();
        far.write_all(&get("k")).expect("written");
        wait_until("its next request is taken", || {
            shared.read_client(*last);
            gathered() > before
        });
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

/// One connection keeps `ahead` more requests sent than are taken, until it has sent `all`. It has
/// ten turns, two of which seem to last longer than `shed_after`. Returns how many were refused.
fn refused_of_one_that_is_ahead_by(ahead: usize, all: usize) -> u64 {
    const TURN: Nanos = Nanos(1_000_000_000);
    let test = move || async move {
        let shared = Plan::single().assemble().shared;
        shared.state.borrow_mut().facts.shed_after = Nanos(TURN.0 * 3 / 2);
        let (id, mut far) = open_by_hand(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        stream.widen(1 << 20);
        let began = shared.state.borrow().now.monotonic;
        let mut sent = 0;
        for turn in 0..10 {
            let taken = shared.state.borrow().session_counters.commands as usize;
            let due = all.min(taken + ahead) - sent;
            let bytes = get("key").repeat(due);
            let unread_bytes = stream.unread_bytes() + bytes.len();
            far.write_all(&bytes).expect("written");
            wait_until("it has arrived", || stream.unread_bytes() >= unread_bytes);
            sent += due;
            // The clock is not read again while the core is busy.
            shared.state.borrow_mut().begin_input();
            shared.state.borrow_mut().now.monotonic = Nanos(began.0 + turn * TURN.0);
            while shared.read_client(id) == Next::Again {}
            wait_until("it is answered", || {
                let mut state = shared.state.borrow_mut();
                state.turn(&mut FollowUps::default());
                state.clients.get(id).is_some_and(|client| client.in_flight() == 0)
            });
        }
        shared.state.borrow().counters.late_commands
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds")
}

#[test]
fn one_connection_that_stays_behind_is_refused_although_it_does_not_fill_the_core() {
    assert!(refused_of_one_that_is_ahead_by(5_000, usize::MAX) > 0);
}

#[test]
fn one_connection_whose_socket_is_emptied_again_and_again_is_not_refused() {
    assert_eq!(refused_of_one_that_is_ahead_by(1_200, usize::MAX), 0);
    assert_eq!(refused_of_one_that_is_ahead_by(5_000, 5_000), 0, "all was received at once");
}

/// Lets a connection stop amid the `first` requests, and stay behind with the `rest` on its socket
/// for as long as `shed_after`. Then it reads for as long as it goes on at once. Returns what it
/// waits for, and how many requests were neither taken before nor refused.
fn shed(
    shared: &Rc<Shared>,
    (id, far): (ConnectionId, &mut impl Write),
    [first, rest]: [Vec<u8>; 2],
    requests: u64,
) -> (Next, u64) {
    const SHED_AFTER: Nanos = Nanos(1_000_000_000_000);
    shared.state.borrow_mut().facts.shed_after = SHED_AFTER;
    let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
    stream.widen(1 << 20);
    far.write_all(&first).expect("written");
    wait_until("it stops", || shared.read_client(id) == Next::Resumed);
    far.write_all(&rest).expect("written");
    wait_until("the rest has arrived", || stream.unread_bytes() >= rest.len());
    assert_eq!(shared.read_client(id), Next::Resumed);
    wait_until("what was taken is answered", || {
        let mut state = shared.state.borrow_mut();
        state.turn(&mut FollowUps::default());
        state.clients.get(id).is_some_and(|client| client.replies_to_come() == 0)
    });
    let taken = shared.state.borrow().session_counters.commands;
    // The clock is not read again while the core is busy.
    shared.state.borrow_mut().begin_input();
    shared.state.borrow_mut().now.monotonic.0 += SHED_AFTER.0;
    let next = std::iter::repeat_with(|| shared.read_client(id)).find(|next| *next != Next::Again);
    let refused = shared.state.borrow().counters.late_commands;
    (next.expect("it goes on for ever otherwise"), requests - taken - refused)
}

#[test]
fn one_connection_that_stays_behind_with_scripts_is_refused() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let scripts = [20, 100].map(|count| b"EVAL return 1 k\r\n".repeat(count));
        assert_eq!(shed(&shared, (id, &mut far), scripts, 120), (Next::Readable, 0));
    });
}

#[test]
fn one_connection_that_stays_behind_with_watches_is_refused() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let watches = [3, 100].map(|count| b"WATCH k\r\n".repeat(count));
        assert_eq!(shed(&shared, (id, &mut far), watches, 103), (Next::Readable, 0));
    });
}

/// A connection with a `shed_after` of 1,000 ns sends each of `pieces` so many nanoseconds after
/// the last, and is read once. Returns what it waits for each time, and how much was refused.
fn read_once_each<'a>(
    shared: &Rc<Shared>,
    pieces: impl Iterator<Item = (&'a [u8], u64)>,
) -> Vec<(Next, u64)> {
    shared.state.borrow_mut().facts.shed_after = Nanos(1_000);
    let (id, mut far) = open_by_hand(shared);
    let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
    // The clock is not read again while the core is busy.
    shared.state.borrow_mut().begin_input();
    let read = |(bytes, after_ns): (&[u8], u64)| {
        far.write_all(bytes).expect("written");
        wait_until("it has arrived", || stream.unread_bytes() == bytes.len());
        let before = shared.state.borrow().counters.late_commands;
        shared.state.borrow_mut().now.monotonic.0 += after_ns;
        (shared.read_client(id), shared.state.borrow().counters.late_commands - before)
    };
    pieces.map(read).collect()
}

#[test]
fn a_small_socket_that_was_full_does_not_show_that_its_client_has_caught_up() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let widened = || {
            let mut other = Shedding::default();
            other.widens(&shared.state.borrow().laggards).then_some(other)
        };
        let _others: Vec<_> = std::iter::from_fn(widened).collect();
        let request = set("k", &"v".repeat(1_000));
        let bytes = request.repeat(200);
        let pieces = bytes.chunks(40 * request.len() + 1).zip([0, 999, 1, 1]);
        let refused = read_once_each(&shared, pieces).into_iter().map(|(_, refused)| refused);
        // Behind the third a further receive has found nothing.
        assert_eq!(refused.collect::<Vec<_>>(), [0, 0, 40, 0]);
    });
}

#[test]
fn a_pipeline_that_fills_a_small_socket_gets_a_larger_one_before_it_is_taken_for_a_queue() {
    on_an_executor(|| async {
        let bytes = set("k", &"v".repeat(1_000)).repeat(400);
        let pieces = bytes.chunks_exact(40_000).map(|piece| (piece, 300));
        let reads = read_once_each(&Plan::single().assemble().shared, pieces);
        assert!(reads.iter().all(|&(_, refused)| refused == 0), "{reads:?}");
    });
}

#[test]
fn who_sends_one_long_request_at_a_time_is_never_behind() {
    on_an_executor(|| async {
        let request = set("k", &"v".repeat(40_000));
        let pieces = [(&request[..], 0), (&request, 1_000)].into_iter();
        let reads = read_once_each(&Plan::single().assemble().shared, pieces);
        assert_eq!(reads, [(Next::Readable, 0); 2]);
    });
}

#[test]
fn a_pipeline_that_was_received_at_once_is_not_refused_behind_a_stall() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        shared.state.borrow_mut().facts.shed_after = Nanos(1_000_000_000);
        let (id, mut far) = open_by_hand(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        let bytes = set("key", "value").repeat(1_500);
        far.write_all(&bytes).expect("written");
        wait_until("it has arrived", || stream.unread_bytes() == bytes.len());
        assert_eq!(shared.read_client(id), Next::Resumed);
        wait_until("what was taken is answered", || {
            let mut state = shared.state.borrow_mut();
            state.turn(&mut FollowUps::default());
            state.clients.get(id).is_some_and(|client| client.in_flight() == 0)
        });
        // The clock is not read again while the core is busy.
        shared.state.borrow_mut().begin_input();
        shared.state.borrow_mut().now.monotonic.0 += 1_000_000_000;
        shared.read_client(id);
        let state = shared.state.borrow();
        assert_eq!((state.session_counters.commands, state.counters.late_commands), (1_500, 0));
    });
}

#[test]
fn who_is_shed_has_much_more_refused_at_once_than_others_are_served() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        shared.state.borrow_mut().facts.shed_after = Nanos(1_000);
        let (id, mut far) = open_by_hand(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        stream.widen(2 << 20);
        let bytes = set("k", &"v".repeat(1_000)).repeat(1_000);
        far.write_all(&bytes).expect("written");
        wait_until("it has arrived", || stream.unread_bytes() == bytes.len());
        assert_eq!(shared.read_client(id), Next::Again);
        shared.state.borrow_mut().now.monotonic.0 += 1_000;
        shared.read_client(id);
        assert_eq!(stream.unread_bytes(), 0);
    });
}

/// A connection asks for far more bytes than the core sends at once, and takes what is sent or
/// not, for so many `steps`. Returns whether it is refused, with a `shed_after` of fifty.
fn is_shed_for_its_replies(takes_them: bool, steps: usize) -> bool {
    const STEP: Nanos = Nanos(1_000_000);
    let test = move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        stream.widen(1 << 20);
        far.write_all(&set("k", &"v".repeat(4_000))).expect("written");
        // The turns below are too few for an election.
        wait_until("it is answered", || {
            let mut state = shared.state.borrow_mut();
            state.read_client(id);
            state.turn(&mut FollowUps::default());
            state.session_counters.commands > 0
                && state.clients.get(id).is_some_and(|client| client.in_flight() == 0)
        });
        far.write_all(&get("k").repeat(30_000)).expect("written");
        far.set_nonblocking(true).expect("a socket");
        let began = shared.state.borrow().now.monotonic;
        let mut turns = 0..;
        let mut turn = |takes_them: bool| {
            let mut state = shared.state.borrow_mut();
            // The clock is not read again while the core is busy.
            state.begin_input();
            state.now.monotonic = Nanos(began.0 + turns.next().expect("endless") * STEP.0);
            while state.read_client(id).0 == Next::Again {}
            state.turn(&mut FollowUps::default());
            state.flush_client_rest(id, true);
            if takes_them {
                far.read_to_end(&mut Vec::new()).expect_err("it stays open");
            }
        };
        wait_until("its socket is full, unless it takes them", || {
            turn(takes_them);
            takes_them || !stream.has_room()
        });
        (0..5).for_each(|_| turn(takes_them));
        shared.state.borrow_mut().facts.shed_after = Nanos(50 * STEP.0);
        (0..steps).for_each(|_| turn(takes_them));
        (0..20).for_each(|_| turn(true));
        shared.state.borrow().counters.late_commands > 0
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds")
}

#[test]
fn who_waits_for_the_core_to_send_is_behind_and_who_takes_no_replies_is_not() {
    assert!(is_shed_for_its_replies(true, 100));
    // Who is shed is served for half of the time.
    assert_eq!([100, 150].map(|steps| is_shed_for_its_replies(false, steps)), [false; 2]);
}

#[test]
fn a_connection_without_replies_that_ends_while_it_is_refused_is_closed() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let first = [b"CLIENT REPLY OFF\r\n".to_vec(), set("k", "v").repeat(1_100)].concat();
        let requests = [first, b"QUIT\r\n".to_vec()];
        assert_eq!(shed(&shared, (id, &mut far), requests, 1_102), (Next::Linger, 1));
    });
}

/// A connection whose ends have agreed on how they encrypt.
fn open_encrypted(shared: &Rc<Shared>) -> (ConnectionId, StreamOwned<ClientConnection, TcpStream>) {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let server = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let server = server.with_safe_default_protocol_versions().expect("versions");
    let (chain, key) = (vec![own.cert.der().clone()], own.signing_key.serialize_der());
    let server = server.with_no_client_auth().with_single_cert(chain, key.try_into().expect("one"));
    let config = Arc::new(server.expect("they fit"));
    let (id, mut far) =
        open_protected(shared, Some(Protection::Expected { config, is_optional: false }));

    let mut roots = RootCertStore::empty();
    roots.add(own.cert.der().clone()).expect("a certificate");
    let client = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let client = client.with_safe_default_protocol_versions().expect("versions");
    let client = Arc::new(client.with_root_certificates(roots).with_no_client_auth());
    let name = "localhost".try_into().expect("a name");
    let mut connection = ClientConnection::new(client, name).expect("a connection");
    let client = std::thread::spawn(move || {
        connection.complete_io(&mut far).expect("a handshake");
        StreamOwned::new(connection, far)
    });
    let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
    wait_until("they have agreed", || {
        shared.read_client(id);
        !stream.is_shaking_hands()
    });
    (id, client.join().expect("the client has agreed"))
}

#[test]
fn who_encrypts_is_refused_until_he_has_caught_up() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_encrypted(&shared);
        let writes = [set("k", "v").repeat(1_100), set("k", &"v".repeat(200)).repeat(2_000)];
        assert_eq!(shed(&shared, (id, &mut far), writes, 3_100), (Next::Readable, 0));
    });
}

#[test]
fn requests_are_taken_off_a_socket_only_once_it_has_no_room_for_replies() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_encrypted(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        stream.widen(1 << 20);
        let read_and_turn = || {
            while shared.read_client(id) == Next::Again {}
            shared.state.borrow_mut().turn(&mut FollowUps::default());
        };
        let key = "k".repeat(100);
        far.write_all(&set(&key, &"v".repeat(8_000))).expect("written");
        wait_until("it is answered", || {
            read_and_turn();
            shared.state.borrow().counters.client_bytes_out > 0
        });
        far.write_all(&get(&key).repeat(5_000)).expect("written");
        let held_bytes = || shared.state.borrow().held_bytes.get();
        wait_until("the rest is held", || {
            read_and_turn();
            let (has_room, is_held) = (stream.has_room(), held_bytes() > 0);
            assert!(!has_room || !is_held, "the core only sends to others first");
            if !is_held {
                shared.state.borrow_mut().flush_client_rest(id, true);
            }
            is_held
        });
        assert_eq!(stream.taken_bytes(0), 0, "what is held would be counted off twice");
    });
}

#[test]
fn who_writes_on_before_he_reads_gets_his_replies_although_his_input_has_been_ended() {
    const READS: usize = 500;
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        let step = || {
            while shared.read_client(id) == Next::Again {}
            shared.state.borrow_mut().turn(&mut FollowUps::default());
            shared.state.borrow_mut().flush_client_rest(id, true);
        };
        let value = "v".repeat(20_000);
        far.write_all(&[set("k", &value), get("k").repeat(READS)].concat()).expect("written");
        wait_until("the replies find no room", || {
            step();
            !stream.has_room()
        });
        shared.state.borrow_mut().clients.get_mut(id).expect("it is open").end_input();
        // More than the buffers of the sockets hold.
        let rest = get("k").repeat(1 << 20);
        let client = std::thread::spawn(move || {
            far.write_all(&rest).expect("all is taken");
            expect(&mut far, &[&b"+OK\r\n"[..], &bulk(&value)].concat());
        });
        wait_until("the client has come to read", || {
            step();
            assert_eq!(shared.state.borrow().held_bytes.get(), 0, "nobody is going to parse it");
            client.is_finished()
        });
        client.join().expect("it has its replies");
    });
}

#[test]
fn what_waited_on_an_encrypted_socket_is_counted_off_as_it_lay_there() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_encrypted(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        stream.taken_bytes(0);
        // Each in a record of its own, which adds a header, a type and a tag.
        let (request, record_bytes) = (get("k"), get("k").len() + 5 + 1 + 16);
        (0..10).for_each(|_| far.write_all(&request).expect("written"));
        wait_until("they have arrived", || stream.unread_bytes() == 10 * record_bytes);
        let received = stream.receive(&mut [MaybeUninit::uninit(); 1_000]).expect("received");
        assert_eq!(received, Transfer::Bytes(10 * request.len()));
        assert_eq!(stream.taken_bytes(10 * request.len()), 10 * record_bytes);
    });
}

#[test]
fn what_tls_has_taken_off_the_socket_is_unread_until_it_is_received() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_encrypted(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        stream.taken_bytes(0);
        (0..3).for_each(|_| far.write_all(&[b'x'; 10_000]).expect("written"));
        let mut unread = 3 * (10_000 + 5 + 1 + 16);
        wait_until("they have arrived", || stream.unread_bytes() == unread);
        for left in (0..30).rev() {
            let received = stream.receive(&mut [MaybeUninit::uninit(); 1_000]).expect("received");
            assert_eq!(received, Transfer::Bytes(1_000));
            unread -= stream.taken_bytes(1_000);
            // rustls may have taken the start of a record with the end of the one before.
            let about = (left * 1_000_usize).saturating_sub(4_096)..=left * 1_010;
            assert!(about.contains(&unread) && about.contains(&stream.unread_bytes()), "{left}");
        }
        assert_eq!(unread, 0);
    });
}

#[test]
fn who_sends_what_cannot_be_decrypted_is_counted() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_encrypted(&shared);
        far.sock.write_all(&get("k")).expect("written");
        wait_until("it is closed", || shared.read_client(id) == Next::Close);
        assert_eq!(shared.state.borrow().session_counters.protocol_errors, 1);
    });
}

#[test]
fn who_names_many_keys_in_one_command_queues_for_the_next_at_a_full_core() {
    let test = || async {
        let shared = Plan::single().assemble().shared;
        let keys: String = (0..1_000).map(|number| format!(" k{number}")).collect();
        let mut clients: Vec<_> = (0..10).map(|_| open_by_hand(&shared)).collect();
        let gathered = || shared.state.borrow().batch.requests().len();
        for (id, far) in &mut clients {
            let before = gathered();
            far.write_all(format!("DEL{keys}\r\n").as_bytes()).expect("written");
            wait_until("it is taken", || {
                shared.read_client(*id);
                gathered() > before
            });
        }
        let mut ask = |number: usize, request: &[u8]| {
            let (id, far) = &mut clients[number];
            assert_eq!(shared.read_client(*id), Next::Readable, "it has nothing to queue for");
            let stream = shared.state.borrow().clients.get(*id).expect("it is open").stream();
            far.write_all(request).expect("written");
            wait_until("it has arrived", || stream.unread_bytes() == request.len());
            shared.read_client(*id)
        };
        assert_eq!(ask(0, format!("DEL{keys}\r\n").as_bytes()), Next::Share);
        assert_eq!(ask(1, &get("k")), Next::Readable);
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn a_command_with_very_many_keys_takes_several_turns() {
    const KEYS: usize = 2 * TURN_REQUESTS_MAX + 5;
    let test = || async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let request = format!("*{}\r\n$6\r\nEXISTS\r\n{}", KEYS + 1, "$1\r\nk\r\n".repeat(KEYS));
        let client = std::thread::spawn(move || {
            far.write_all(&[&set("k", "v"), request.as_bytes()].concat()).expect("written");
            expect(&mut far, format!("+OK\r\n:{KEYS}\r\n").as_bytes());
        });
        let mut handed_max = 0;
        wait_until("it is answered", || {
            shared.read_client(id);
            let mut state = shared.state.borrow_mut();
            let gathered = state.batch.requests().len();
            state.turn(&mut FollowUps::default());
            handed_max = handed_max.max(gathered.saturating_sub(state.batch.requests().len()));
            client.is_finished()
        });
        client.join().expect("all keys are counted");
        assert_eq!(handed_max, TURN_REQUESTS_MAX);
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}
