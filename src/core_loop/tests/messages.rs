//! What a core with more messages than it can hand out tells others, and who waits for it.

use std::io::{Read, Write};
use std::rc::Rc;

use proto::notes::{Call, Round, Task};
use shards::ids::{Address, CoreIndex, NodeId};

use super::{Plan, open_by_hand, set, wait_until};
use crate::core_loop::Shared;
use crate::core_loop::client::{Flushed, Next, serve_client};
use crate::core_loop::messages::{PATIENCE, TAKEN_BYTES_MIN};
use crate::core_loop::state::State;
use crate::core_loop::table::ConnectionId;
use crate::core_loop::turn::FollowUps;
use crate::net::runtime::{on_an_executor, spawn, yield_now};
use crate::net::stream::{Stream, socket_pair};
use crate::pubsub::bundle::Bundle;
use crate::pubsub::duties::Duty;
use crate::pubsub::exchange::PROGRESS_INTERVAL;
use crate::pubsub::listeners::Topic;
use crate::pubsub::message;
use crate::scripts::time_limits::TimeLimits;

/// It has no link, so that what is sent to it counts as dropped.
const OTHER: Address = Address { node: NodeId(2), core: CoreIndex(0) };

/// How many notes a core sends in so many turns, each an interval behind the last.
fn notes_sent(state: &mut State, turns: u64) -> u64 {
    let before = state.counters.peer_frames_dropped;
    for _ in 0..turns {
        state.now.monotonic.0 += PROGRESS_INTERVAL.0;
        state.exchange_notes(&mut FollowUps::default());
    }
    state.counters.peer_frames_dropped - before
}

#[test]
fn a_core_says_that_it_goes_on_and_answers_unless_the_link_has_broken_meanwhile() {
    for is_broken in [false, true] {
        on_an_executor(move || async move {
            let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
            let state = &mut *shared.state.borrow_mut();
            let round = Round { number: 7, calls: vec![message(false, b"channel", b"")] };
            state.pubsub.duties.push_back(Duty::new(OTHER, round));
            // Its clients have to take what they are owed first.
            state.pushed_bytes = usize::MAX;
            assert_eq!(notes_sent(state, 5), 4);
            if is_broken {
                state.end_notes_with(OTHER);
            }
            state.pushed_bytes = 0;
            assert_eq!(notes_sent(state, 5), u64::from(!is_broken));
            assert!(state.pubsub.duties.is_empty());
        });
    }
}

#[test]
fn a_core_that_stays_without_room_for_messages_cuts_off_who_takes_none_and_counts_each_once() {
    on_an_executor(|| async {
        let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
        let clients: Vec<_> = [1, 1_000].into_iter().zip(listeners(&shared, 2)).collect();
        let state = &mut *shared.state.borrow_mut();
        let mut owed = Vec::new();
        for (bytes, (id, _)) in &clients {
            let mut bundle = Bundle::new(message(false, b"c", &vec![b'x'; *bytes]));
            let client = state.clients.get_mut(*id).expect("open");
            owed.push(client.push(&mut bundle, &mut state.buffers));
        }
        let round = Round { number: 7, calls: vec![message(false, b"channel", b"")] };
        state.pubsub.duties.push_back(Duty::new(OTHER, round));
        state.pushed_bytes = usize::MAX;
        notes_sent(state, 2);
        assert_eq!(state.counters.connections_cut, 0, "they have a second");
        notes_sent(state, 2 * PATIENCE.as_nanos() as u64 / PROGRESS_INTERVAL.0);
        assert_eq!(state.pushed_bytes, usize::MAX - owed.iter().sum::<usize>());
        clients.iter().for_each(|(_, (id, _))| state.remove_client(*id));
        assert_eq!(state.counters.connections_cut, 2);
    });
}

/// So many clients that listen to `c`.
fn listeners(shared: &Rc<Shared>, count: u64) -> Vec<(ConnectionId, std::net::TcpStream)> {
    let listener = |number| {
        let (id, mut far) = open_by_hand(shared);
        far.write_all(b"SUBSCRIBE c\r\n").expect("sent");
        wait_until("it listens", || {
            shared.read_client(id);
            shared.state.borrow().session_counters.commands == number
        });
        (id, far)
    };
    (1..=count).map(listener).collect()
}

#[test]
fn while_a_crowd_takes_its_messages_only_those_are_cut_off_who_are_owed_many() {
    on_an_executor(|| async {
        let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
        let clients = listeners(&shared, 3);
        let [(owed_two, _), (owed_three, _), (reader, far)] = &clients[..] else { unreachable!() };
        let state = &mut *shared.state.borrow_mut();
        let text = vec![b'x'; state.facts.value_bytes_max];
        let push = |state: &mut State, id, count| {
            let client = state.clients.get_mut(id).expect("open");
            let mut bundle = Bundle::new(message(false, b"c", &text));
            (0..count).map(|_| client.push(&mut bundle, &mut state.buffers)).sum::<usize>()
        };
        push(state, *owed_two, 2);
        push(state, *owed_three, 3);
        let round = Round { number: 7, calls: vec![message(false, b"channel", b"")] };
        state.pubsub.duties.push_back(Duty::new(OTHER, round));
        state.pushed_bytes = usize::MAX;
        let turns = PATIENCE.as_nanos() as u64 / PROGRESS_INTERVAL.0;
        notes_sent(state, 1);
        far.set_nonblocking(true).expect("a socket");
        for _ in 0..3 {
            push(state, *reader, TAKEN_BYTES_MIN.div_ceil(text.len()));
            wait_until("it has taken them", || {
                let _ = { far }.read_to_end(&mut Vec::new());
                state.flush_client_rest(*reader, true) == Flushed::Done
            });
            notes_sent(state, turns);
            assert_eq!(state.counters.connections_cut, 1);
        }
        notes_sent(state, turns);
        assert_eq!(state.counters.connections_cut, 2, "nobody takes any");
    });
}

#[test]
fn a_turn_that_is_over_hands_out_no_further_long_message() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let _clients = listeners(&shared, 8);
        let state = &mut *shared.state.borrow_mut();
        // No machine copies seven of them in the millisecond of a turn.
        let round = Round { number: 7, calls: vec![message(false, b"c", &vec![b'x'; 30 << 20])] };
        state.pubsub.duties.push_back(Duty::new(OTHER, round));
        state.do_duties(&mut FollowUps::default());
        assert!(state.counters.messages_delivered < 8);
    });
}

#[test]
fn long_lists_of_names_do_not_pile_up_in_front_of_heartbeats() {
    const NAMES: u32 = 1_000;
    const NAME_BYTES: usize = 4_000;
    on_an_executor(|| async {
        let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
        shared.state.borrow_mut().note_cores(OTHER.node, 1);
        let (near, _far) = socket_pair();
        let link = Rc::new(Stream::new(near.into(), &shared.sockets).expect("a stream"));
        shared.link_up(OTHER, &link, 1, 100);
        let state = &mut *shared.state.borrow_mut();
        for id in 0..NAMES {
            let name = format!("{id:NAME_BYTES$}");
            assert!(state.pubsub.listeners.add(id, Topic::Channel, name.as_bytes()));
        }
        let names = vec![b"*"[..].into()];
        let call = Call { task: Task::NameChannels.into(), names, ..Call::default() };
        let rounds = (0..10).map(|number| Round { number, calls: vec![call.clone()] });
        state.pubsub.duties.extend(rounds.map(|round| Duty::new(OTHER, round)));
        wait_until("all are answered", || {
            state.exchange_notes(&mut FollowUps::default());
            state.pubsub.duties.is_empty()
        });
        let lists = state.peers.waiting_turn_bytes(OTHER).div_ceil(NAMES as usize * NAME_BYTES);
        assert!((1..=2).contains(&lists), "{lists} wait");
    });
}

/// Takes the first request of a core, and answers it.
fn answer_first(shared: &Rc<Shared>, id: ConnectionId) {
    wait_until("it is taken", || {
        shared.read_client(id);
        shared.state.borrow().session_counters.commands > 0
    });
    wait_until("it is answered", || {
        let mut state = shared.state.borrow_mut();
        state.turn(&mut FollowUps::default());
        state.clients.get(id).is_some_and(|client| client.replies_to_come() == 0)
    });
}

#[test]
fn who_publishes_by_a_script_is_held_back_as_others_are() {
    for (script, next) in [("'PUBLISH','c','m'", Next::Resumed), ("'GET',KEYS[1]", Next::Readable)]
    {
        on_an_executor(move || async move {
            let shared = Plan::single().assemble().shared;
            let (id, mut far) = open_by_hand(&shared);
            {
                let state = &mut *shared.state.borrow_mut();
                state.scripts.lua.time_limits = TimeLimits::AMPLE;
                state.pubsub.exchange.begin(state.now.monotonic, 9 << 20, Vec::new());
            }
            far.write_all(format!("EVAL \"redis.call({script})\" 1 k\r\n").as_bytes())
                .expect("sent");
            answer_first(&shared, id);
            assert_eq!(shared.read_client(id), next, "{script}");
        });
    }
}

#[test]
fn a_publisher_that_is_held_back_within_a_request_is_not_closed_for_the_wait() {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        stream.widen(1 << 20);
        let begun = [b"PUBLISH c m\r\n", &set("k", &"v".repeat(300_000))[..100_000]].concat();
        far.write_all(&begun).expect("sent");
        wait_until("it has arrived", || stream.unread_bytes() == begun.len());
        shared.read_client(id);
        {
            let state = &mut *shared.state.borrow_mut();
            state.pubsub.exchange.begin(state.now.monotonic, 9 << 20, Vec::new());
        }
        assert_eq!(shared.read_client(id), Next::Resumed);
        let state = &mut *shared.state.borrow_mut();
        let began = state.now_second();
        let client = state.clients.get_mut(id).expect("it is open");
        assert_eq!((0..1_000).find(|seconds| client.check_progress(began + seconds, false)), None);
    });
}

#[test]
fn who_has_published_a_while_ago_is_not_held_back_unless_he_has_been_since() {
    for (is_held_back, next) in [(false, Next::Readable), (true, Next::Resumed)] {
        on_an_executor(move || async move {
            let shared = Plan::single().assemble().shared;
            let (id, mut far) = open_by_hand(&shared);
            far.write_all(b"PUBLISH c m\r\n").expect("sent");
            answer_first(&shared, id);
            let now = shared.state.borrow().now.monotonic;
            shared.state.borrow_mut().pubsub.exchange.begin(now, 9 << 20, Vec::new());
            if is_held_back {
                assert_eq!(shared.read_client(id), Next::Resumed);
            }
            let later = shared.state.borrow().now_second() + 2;
            shared
                .state
                .borrow_mut()
                .clients
                .get_mut(id)
                .expect("open")
                .check_progress(later, false);
            assert_eq!(shared.read_client(id), next);
        });
    }
}

#[test]
fn who_has_published_once_is_not_held_back_for_as_long_as_he_asks_for_keys() {
    on_an_executor(move || async move {
        // Without a leader the GET stays in flight.
        let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        far.write_all(b"PUBLISH c m\r\nPING\r\n").expect("sent");
        let take = |commands| {
            wait_until("it is taken", || {
                shared.read_client(id);
                shared.state.borrow().session_counters.commands == commands
            });
        };
        take(2);
        far.write_all(b"GET k\r\n").expect("sent");
        take(3);
        wait_until("the message is out", || {
            let mut state = shared.state.borrow_mut();
            state.turn(&mut FollowUps::default());
            state.clients.get(id).is_some_and(|client| client.replies_to_come() == 1)
        });
        shared.read_client(id);
        {
            let state = &mut *shared.state.borrow_mut();
            state.pubsub.exchange.begin(state.now.monotonic, 9 << 20, Vec::new());
        }
        assert_eq!(shared.read_client(id), Next::Readable);
    });
}

#[test]
fn who_has_ended_stops_listening_little_by_little_and_before_he_is_waited_for() {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let listening = || shared.state.borrow().pubsub.listeners.count(id.0)[0];
        for name in 0..10_000_u32 {
            let listeners = &mut shared.state.borrow_mut().pubsub.listeners;
            assert!(listeners.add(id.0, Topic::Channel, &name.to_le_bytes()));
        }
        far.write_all(b"QUIT\r\n").expect("sent");
        wait_until("it has ended", || {
            let next = shared.read_client(id);
            let state = &mut *shared.state.borrow_mut();
            state.turn(&mut FollowUps::default());
            state.flush_dirty(&mut Vec::new());
            next == Next::Linger
        });
        let stream = shared.state.borrow().clients.get(id).expect("a client").stream();
        spawn(serve_client(shared.clone(), id, stream));
        let mut counts = std::collections::BTreeSet::new();
        for _ in 0..100 {
            counts.insert(listening());
            yield_now().await;
        }
        assert!(counts.len() >= 10 && counts.contains(&0), "{counts:?}");
        assert!(shared.state.borrow().clients.get(id).is_some(), "it lingers");
    });
}

#[test]
fn a_message_for_who_has_quit_does_not_count_as_delivered() {
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let [(listener, mut listens), (publisher, mut publishes)] =
            [(); 2].map(|()| open_by_hand(&shared));
        let ask = |id, far: &mut std::net::TcpStream, request: &[u8]| {
            let before = shared.state.borrow().counters.client_bytes_out;
            far.write_all(request).expect("sent");
            wait_until("it is answered", || {
                shared.read_client(id);
                let state = &mut *shared.state.borrow_mut();
                state.turn(&mut FollowUps::default());
                state.counters.client_bytes_out > before && state.pubsub.duties.is_empty()
            });
        };
        ask(listener, &mut listens, b"SUBSCRIBE c\r\n");
        ask(publisher, &mut publishes, b"PUBLISH c m\r\n");
        assert_eq!(shared.state.borrow().counters.messages_delivered, 1);
        ask(listener, &mut listens, b"QUIT\r\n");
        ask(publisher, &mut publishes, b"PUBLISH c m\r\n");
        assert_eq!(shared.state.borrow().counters.messages_delivered, 1);
    });
}
