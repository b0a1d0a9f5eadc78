//! What nodes see of each other. Where the order of things matters, the test plays one of them.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use proto::peer::{Acceptance, Endpoint, Hello, HelloReply, Parsed, PeerError};
use shards::contract::{Lane, OutFrame};
use shards::engine::frames::FrameBuilder;
use shards::ids::{Address, CoreIndex, NodeId};

use super::{DEADLINE, PEER_PORT, Plan, TestNode, bulk, connect, exchange, get, set, wait_until};
use crate::core_loop::turn::FollowUps;
use crate::net::runtime::on_an_executor;
use crate::net::stream::{Stream, socket_pair};
use crate::passwords::Passwords;
use crate::peers::outbound::attend;
use crate::peers::reader::read_turn_lane;
use crate::peers::{Need, Peers, Pending};

/// Few, so that a test needs few descriptors to fill them.
pub(super) const STRANGER_SEATS: usize = 96;

fn three_nodes(cores: u16) -> (Plan, Vec<Option<TestNode>>) {
    let plan = Plan { nodes: 3, cores, ..Plan::single() };
    let nodes = (1..=3).map(|node| Some(plan.start(node))).collect();
    (plan, nodes)
}

#[test]
fn nodes_link_up_and_serve_each_others_keys() {
    let (_, nodes) = three_nodes(2);
    let mut streams: Vec<_> = nodes.iter().flatten().map(TestNode::connect).collect();
    for number in 0..100 {
        let (key, value) = (format!("key{number}"), number.to_string());
        exchange(&mut streams[number % 3], &set(&key, &value), b"+OK\r\n");
        exchange(&mut streams[(number + 1) % 3], &get(&key), &bulk(&value));
    }
    for node in nodes.iter().flatten() {
        for core in 0..2 {
            wait_until("all links are up", || node.report(core).counters.peer_links == 4);
        }
    }
}

#[test]
fn a_node_that_comes_back_in_a_new_life_is_linked_again() {
    let (plan, mut nodes) = three_nodes(1);
    let mut stream = nodes[0].as_ref().expect("node 1").connect();
    for number in 0..50 {
        exchange(&mut stream, &set(&format!("key{number}"), "before"), b"+OK\r\n");
    }
    for _ in 0..2 {
        nodes[1].take().expect("node 2").stop();
        for number in 0..50 {
            exchange(&mut stream, &get(&format!("key{number}")), &bulk("before"));
        }
        nodes[1] = Some(plan.start(2));
        let second = nodes[1].as_ref().expect("node 2");
        wait_until("node 2 is linked", || second.report(0).counters.peer_links == 2);
        let mut through_second = second.connect();
        for number in 0..50 {
            exchange(&mut through_second, &get(&format!("key{number}")), &bulk("before"));
        }
    }
}

#[test]
fn nodes_that_come_back_with_more_cores_or_fewer_are_linked_with_each_of_them() {
    let (plan, mut nodes) = three_nodes(1);
    // The one in the middle calls and is called.
    for cores in [2, 1] {
        nodes[1].take().expect("node 2").stop();
        nodes[1] = Some(Plan { cores, ..plan.clone() }.start(2));
        for (node, links) in nodes.iter().flatten().zip([cores + 1, 2, cores + 1]) {
            for core in 0..node.cores.len() {
                let is_linked = || node.report(core).counters.peer_links == u64::from(links);
                wait_until("all links are up", is_linked);
            }
        }
    }
}

#[test]
fn nodes_with_other_settings_stay_apart() {
    let plan = Plan { nodes: 3, ..Plan::single() };
    let first = plan.start(1);
    let _second = plan.start(2);
    let stranger = Plan { shards: 9, ..plan.clone() }.start(3);
    wait_until("the first two are linked", || first.report(0).counters.peer_links == 1);
    wait_until("frames flow", || first.report(0).counters.peer_frames_in > 10);
    assert_eq!(stranger.report(0).counters.peer_links, 0);
    assert_eq!(stranger.report(0).counters.peer_frames_in, 0);
    assert_eq!(first.report(0).counters.peer_links, 1);
}

/// Two nodes of one core: one runs, and the test plays the other.
struct Pair {
    real: TestNode,
    plan: Plan,
    played: u16,
    /// The peer port of the one that is played.
    door: TcpListener,
}

impl Pair {
    fn playing(played: u16) -> Pair {
        Pair::with(Passwords::default(), played)
    }

    /// The same where the real one has these.
    fn with(passwords: Passwords, played: u16) -> Pair {
        let plan = Plan { nodes: 2, passwords, ..Plan::single() };
        let door = TcpListener::bind(SocketAddr::new(plan.host(played), PEER_PORT));
        let door = door.expect("the port is free");
        door.set_nonblocking(true).expect("non-blocking");
        Pair { real: plan.start(3 - played), plan, played, door }
    }

    /// Opens a connection and greets in the life `incarnation`.
    fn greet(&self, lane: Lane, incarnation: u64) -> TcpStream {
        let peers = Peers::new(self.plan.peers(self.played, 0, incarnation));
        let to = Address { node: NodeId(3 - self.played), core: CoreIndex(0) };
        let mut bytes = Vec::new();
        peers.hello(to, lane, 1, None).encode(&mut bytes);
        let mut stream = connect(self.real.cores[0].peer);
        stream.write_all(&bytes).expect("written");
        stream
    }

    /// Waits until the real node has connected and greeted.
    fn hear(&self) -> TcpStream {
        let mut accepted = None;
        wait_until("the real node connects", || {
            accepted = self.door.accept().ok();
            accepted.is_some()
        });
        let (mut stream, _) = accepted.expect("waited for");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        receive(&mut stream, Hello::parse);
        stream
    }

    /// Accepts the next greeting of the real node in the life `incarnation`, with `behind` in the
    /// same segment.
    fn answer(&self, incarnation: u64, behind: &[u8]) -> TcpStream {
        let mut stream = self.hear();
        let endpoint = Endpoint { node: self.played, core: 0 };
        let mut bytes = Vec::new();
        HelloReply::Accepted(Acceptance { endpoint, cores: 1, incarnation, proof: Vec::new() })
            .encode(&mut bytes);
        bytes.extend_from_slice(behind);
        stream.write_all(&bytes).expect("written");
        stream
    }

    /// Calls, is met, and has a link.
    fn call(&self, incarnation: u64) -> TcpStream {
        let mut call = self.greet(Lane::Turn, incarnation);
        expect_closed(&mut self.answer(incarnation, &[]));
        assert_eq!(refusal(&mut call), None);
        call
    }

    fn expect_frames_in(&self, count: u64) {
        wait_until("frames have come", || self.real.report(0).counters.peer_frames_in == count);
    }

    fn links(&self) -> u64 {
        self.real.report(0).counters.peer_links
    }
}

/// Receives one thing, and nothing of what follows it.
fn receive<T>(stream: &mut TcpStream, parse: impl Fn(&[u8]) -> Result<Parsed<T>, PeerError>) -> T {
    let mut bytes = Vec::new();
    loop {
        match parse(&bytes).expect("the protocol") {
            Parsed::Complete { item, .. } => return item,
            Parsed::Incomplete { needed } => {
                let at_hand = bytes.len();
                bytes.resize(needed, 0);
                stream.read_exact(&mut bytes[at_hand..]).expect("more");
            }
        }
    }
}

/// Receives the answer to a greeting. Returns the reason if it is a refusal.
fn refusal(stream: &mut TcpStream) -> Option<String> {
    match receive(stream, HelloReply::parse) {
        HelloReply::Accepted(_) => None,
        HelloReply::Refused(reason) => Some(reason),
        HelloReply::Challenged(_) => panic!("there is no password"),
    }
}

fn expect_frame(stream: &mut TcpStream) {
    receive(stream, |bytes| {
        proto::peer::parse_frame(bytes).map(|parsed| match parsed {
            Parsed::Complete { length, .. } => Parsed::Complete { item: (), length },
            Parsed::Incomplete { needed } => Parsed::Incomplete { needed },
        })
    });
}

/// Waits for the end of a connection, whatever comes before it.
fn expect_closed(stream: &mut TcpStream) {
    wait_until("the connection ends", || match stream.read(&mut [0; 4_096]) {
        Ok(count) => count == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    });
}

/// A frame that does no harm.
fn frame() -> Vec<u8> {
    let mut builder = FrameBuilder::default();
    builder.draining();
    let (payload, _) = builder.take(Vec::new());
    [&proto::peer::frame_header(&payload, &[]).expect("a length")[..], &payload].concat()
}

#[test]
fn who_calls_hears_and_speaks_on_one_connection_from_the_byte_behind_the_answer() {
    let pair = Pair::playing(2);
    let mut link = pair.answer(100, &frame());
    pair.expect_frames_in(1);
    expect_frame(&mut link);

    let mut invitation = pair.greet(Lane::Turn, 100);
    assert_eq!(refusal(&mut invitation), None);
    expect_closed(&mut invitation);
    link.write_all(&frame()).expect("the link stays");
    pair.expect_frames_in(2);
}

#[test]
fn who_answers_a_call_without_proof_of_the_password_gets_no_link() {
    let pair = Pair::with(Passwords::parse("secret\n", false).expect("a password"), 2);
    let mut stranger = pair.answer(100, &[]);
    assert_eq!(stranger.read(&mut [0; 1]).expect("an end"), 0, "it was sent a frame");
    assert_eq!(pair.links(), 0);
}

#[test]
fn who_is_called_hears_and_speaks_on_one_connection() {
    let pair = Pair::playing(1);
    let mut link = pair.call(100);
    link.write_all(&frame()).expect("written");
    pair.expect_frames_in(1);
    expect_frame(&mut link);
    drop(link);
    wait_until("the link is down", || pair.links() == 0);
    // The node may have restarted, and has to be met anew then.
    expect_frame(&mut pair.call(200));
}

#[test]
fn connections_that_say_nothing_keep_no_node_out() {
    let pair = Pair::playing(1);
    let crowd = || -> Vec<_> {
        (0..=STRANGER_SEATS / 2).map(|_| connect(pair.real.cores[0].peer)).collect()
    };
    let _before = crowd();
    let mut call = pair.greet(Lane::Turn, 100);
    expect_closed(&mut pair.answer(100, &[]));
    assert_eq!(refusal(&mut call), None);
    let mut behind = crowd();
    expect_closed(&mut behind[0]);
    call.write_all(&frame()).expect("written");
    pair.expect_frames_in(1);
}

#[test]
fn a_call_is_refused_if_another_life_answers_at_the_callers_address() {
    let pair = Pair::playing(1);
    let mut call = pair.greet(Lane::Turn, 666);
    pair.answer(100, &[]);
    assert!(refusal(&mut call).is_some());
    assert_eq!(pair.links(), 0);
}

#[test]
fn a_caller_that_cannot_be_reached_any_more_has_no_link_until_it_can() {
    let pair = Pair::playing(1);
    let mut link = pair.call(100);
    // It lasts for longer than a pause between attempts, so that its end has to be told.
    (0..8).for_each(|_| expect_frame(&mut link));
    drop(link);
    drop(pair.hear());
    // The next invitation shows that the failure of the former was noticed.
    let unanswered = pair.hear();
    let reason = refusal(&mut pair.greet(Lane::Turn, 100));
    assert_eq!(reason.as_deref(), Some("the node does not answer at its address"));
    drop(unanswered);
    expect_frame(&mut pair.call(100));
}

#[test]
fn a_call_that_was_given_up_does_not_take_the_place_of_another() {
    let pair = Pair::playing(1);
    let mut call = pair.greet(Lane::Turn, 100);
    let mut abandoned = pair.greet(Lane::Turn, 100);
    abandoned.shutdown(std::net::Shutdown::Write).expect("ended");
    pair.answer(100, &[]);
    assert_eq!(abandoned.read(&mut [0; 1]).expect("an end"), 0, "it was answered");
    assert_eq!(refusal(&mut call), None);
    call.write_all(&frame()).expect("written");
    pair.expect_frames_in(1);
}

#[test]
fn a_new_call_ends_all_connections_of_a_link_whose_end_was_not_noticed() {
    let pair = Pair::playing(1);
    let mut former = pair.call(100);
    let mut bulk = pair.greet(Lane::Bulk, 100);
    assert_eq!(refusal(&mut bulk), None);
    bulk.write_all(&frame()).expect("written");
    pair.expect_frames_in(1);

    let mut link = pair.greet(Lane::Turn, 100);
    assert_eq!(refusal(&mut link), None);
    expect_closed(&mut former);
    expect_closed(&mut bulk);
    expect_frame(&mut link);
    assert_eq!(pair.links(), 1);
}

#[test]
fn what_was_left_unread_of_a_former_link_is_not_passed_on() {
    on_an_executor(|| async {
        let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
        let there = Address { node: NodeId(2), core: CoreIndex(0) };
        shared.state.borrow_mut().note_cores(there.node, 1);
        let [(former, serial), (present, _)] = [(); 2].map(|()| {
            let (near, mut far) = socket_pair();
            let near = Rc::new(Stream::new(near.into(), &shared.sockets).expect("a stream"));
            far.write_all(&frame()).expect("written");
            wait_until("the frame has arrived", || near.unread_bytes() > 0);
            let serial = shared.link_up(there, &near, 1, 100);
            (near, serial)
        });
        read_turn_lane(&shared, there, &former, serial).await;
        let mut state = shared.state.borrow_mut();
        assert_eq!(state.counters.peer_frames_in, 0);
        assert!(state.peers.hear(there, &present));
    });
}

#[test]
fn a_peer_is_heard_before_a_crowd_of_clients_that_were_ready_earlier() {
    on_an_executor(|| async {
        let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
        let there = Address { node: NodeId(2), core: CoreIndex(0) };
        shared.state.borrow_mut().note_cores(there.node, 1);
        let open = |_| {
            let (near, far) = socket_pair();
            (Rc::new(Stream::new(near.into(), &shared.sockets).expect("a stream")), far)
        };
        // The last is the peer. One look tells of 256 sockets.
        let pairs: Vec<_> = (0..260).map(open).collect();
        let link = &pairs[259].0;
        let serial = shared.link_up(there, link, 1, 100);
        let mut reading = std::pin::pin!(read_turn_lane(&shared, there, link, serial));
        let mut look_and_read = || {
            shared.sockets.look(Duration::ZERO);
            assert!(reading.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        };
        (0..3).for_each(|_| look_and_read());
        for (near, far) in &pairs {
            (&*far).write_all(&frame()).expect("written");
            wait_until("it has arrived", || near.unread_bytes() > 0);
        }
        look_and_read();
        assert_eq!(shared.state.borrow().counters.peer_frames_in, 1);
    });
}

#[test]
fn the_engine_knows_how_much_bulk_waits_until_it_has_left() {
    const BYTES: usize = 3 << 20;
    on_an_executor(|| async {
        let shared = Plan { nodes: 2, ..Plan::single() }.assemble().shared;
        let to = Address { node: NodeId(2), core: CoreIndex(0) };
        shared.state.borrow_mut().note_cores(to.node, 1);
        let [(turn, _far), (bulk, mut far)] = [(); 2].map(|()| {
            let (near, far) = socket_pair();
            (Rc::new(Stream::new(near.into(), &shared.sockets).expect("a stream")), far)
        });
        let (serial, lane) = (shared.link_up(to, &turn, 1, 100), Lane::Bulk);
        let frame = OutFrame { to, lane, bytes: vec![7; BYTES], tail: Default::default() };
        shared.state.borrow_mut().send_to_peer(frame, &mut FollowUps::default());
        let known_bytes = || shared.state.borrow().engine.held().bulk_bytes;
        assert_eq!(known_bytes(), BYTES);
        shared.state.borrow_mut().peers.set_bulk(to, serial, bulk).expect("the link is up");
        far.set_nonblocking(true).expect("non-blocking");
        let pending = Pending { to, serial, lane, need: Need::Turn };
        let mut writing = std::pin::pin!(attend(shared.clone(), pending));
        while writing.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            _ = std::io::copy(&mut far, &mut std::io::sink());
            shared.sockets.look(Duration::ZERO);
        }
        assert!(known_bytes() == 0 && shared.state.borrow().peers.is_linked(to.node));
    });
}

#[test]
fn bulk_is_refused_without_a_link() {
    let pair = Pair::playing(1);
    drop(pair.call(100));
    wait_until("the link is down", || pair.links() == 0);
    let reason = refusal(&mut pair.greet(Lane::Bulk, 100));
    assert_eq!(reason.as_deref(), Some("the link that this connection belongs to has ended"));
}

#[test]
fn what_is_no_frame_ends_its_connection_on_either_lane() {
    let pair = Pair::playing(1);
    let mut link = pair.call(100);
    let mut bulk = pair.greet(Lane::Bulk, 100);
    assert_eq!(refusal(&mut bulk), None);
    for (stream, links) in [(&mut bulk, 1), (&mut link, 0)] {
        stream.write_all(&[0xff; 16]).expect("written");
        expect_closed(stream);
        assert_eq!(pair.links(), links);
    }
}

#[test]
fn a_node_of_another_version_is_told_this_ones() {
    let pair = Pair::playing(1);
    let mut stream = connect(pair.real.cores[0].peer);
    let version = proto::peer::VERSION - 1;
    stream.write_all(&[&b"CRCL"[..], &version.to_le_bytes()].concat()).expect("written");
    assert_eq!(refusal(&mut stream), Some(PeerError::Version(version).to_string()));
    expect_closed(&mut stream);
}
