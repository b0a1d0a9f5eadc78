//! Cores with real sockets: what clients see of connections, and what nodes see of each other.

mod breaks;
mod corks;
mod crowds;
mod handshakes;
mod hanging_disk;
mod links;
mod messages;
mod overload;
mod resent_pipelines;
mod rest;
mod scripts;
mod shares;
mod watches;

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use proto::notes::{Wait, Waiter};
use proto::peer::Settings;
use shards::collections::Kind;
use shards::contract::{
    ARREARS_BYTES_MIN, CALM_TICKS_MAX, CoreConfig, Durability, ReadMode, SCRUB_PASS_MIN,
    STUB_BYTES_MIN, WINDOW_BYTES_MIN,
};
use shards::ids::{Address, CoreIndex, Millis, Nanos, NodeId};
use shards::placement::Placement;
use shards::wal::{LogIdentity, SEGMENT_BYTES};

use super::client::{Flushed, Next};
use super::state::State;
use super::table::ConnectionId;
use super::turn::FollowUps;
use super::turn_size::TURN_BYTES;
use super::{
    Assembled, CorePorts, CoreStart, NodeBoard, Seats, Shared, assemble, look_after_clients, run,
};
use crate::cluster_map::{ClusterLayout, Ports};
use crate::config::Advertise;
use crate::control::messages::{ControlRequest, CoreReport};
use crate::mesh;
use crate::net::clock;
use crate::net::listener::{Listener, Sharing};
use crate::net::protection::Protection;
use crate::net::runtime::{
    ExecutorSettings, ExecutorThread, on_an_executor, spawn, start_executor, yield_now,
};
use crate::net::stream::Stream;
use crate::passwords::Passwords;
use crate::peers::PeerConfig;
use crate::session::context::NodeTotals;
use crate::session::{PortKind, ServerFacts};
use crate::waiting::Lines;

/// How long anything may take before a test fails.
const DEADLINE: Duration = Duration::from_secs(20);

/// Below the ports that the kernel hands out, so that it stays free while its node is down.
const PEER_PORT: u16 = 7501;

/// A node of one or more cores that runs in this process.
struct TestNode {
    cores: Vec<TestCore>,
}

struct TestCore {
    any_core: SocketAddr,
    own: SocketAddr,
    peer: SocketAddr,
    control: flume::Sender<ControlRequest>,
    thread: Option<ExecutorThread<std::io::Result<()>>>,
}

/// What the nodes of a test have in common.
#[derive(Clone)]
struct Plan {
    nodes: u16,
    cores: u16,
    connections: usize,
    /// The address before that of node 1. Clones share it, and no other test does.
    network: u32,
    shards: u16,
    busy_poll: Duration,
    passwords: Passwords,
}

impl Plan {
    fn single() -> Plan {
        static PLANS: AtomicU32 = AtomicU32::new(0);
        // 127.16.0.0/12 has room for 1,024 processes of 256 plans with three nodes.
        let number = std::process::id() % 1_024 * 256 + PLANS.fetch_add(1, Ordering::Relaxed) % 256;
        Plan {
            nodes: 1,
            cores: 1,
            connections: 4_096,
            network: Ipv4Addr::new(127, 16, 0, 0).to_bits() + number * 4,
            shards: 8,
            busy_poll: Duration::ZERO,
            passwords: Passwords::default(),
        }
    }

    fn start(&self, node: u16) -> TestNode {
        let seats = Seats::new(self.connections);
        let board = Arc::new(NodeBoard::new(self.cores));
        let incarnation = crate::startup::random().expect("randomness").max(1);
        let parts = mesh::connect(self.cores).expect("channels").into_iter().zip(0..);
        let cores = parts.map(|(mesh, core)| {
            let ports = self.bind(node, core);
            let (control, requests) = flume::bounded(8);
            let [any_core, own, peer] =
                [&ports.any_core, &ports.own, &ports.peer].map(|port| port.address());
            let start = CoreStart {
                engine: self.engine(node, core),
                log: None,
                layout: self.layout(node, core),
                certificates: None,
                peers: self.peers(node, core, incarnation),
                facts: facts(self.cores),
                ports,
                control: requests,
                mesh,
                seats: seats.clone(),
                stranger_seats: links::STRANGER_SEATS,
                board: board.clone(),
                busy_poll: self.busy_poll,
            };
            let settings = ExecutorSettings { name: format!("test{node}-{core}"), cpu: None };
            let thread = start_executor(&settings, move || run(start)).expect("an executor");
            TestCore {
                any_core: any_core.expect("an address"),
                own: own.expect("an address"),
                peer: peer.expect("an address"),
                control,
                thread: Some(thread),
            }
        });
        TestNode { cores: cores.collect() }
    }

    /// A core without tasks, for tests that do by hand what they would do.
    fn assemble(&self) -> Assembled {
        let (_, requests) = flume::bounded(1);
        let start = CoreStart {
            engine: self.engine(1, 0),
            log: None,
            layout: self.layout(1, 0),
            peers: self.peers(1, 0, 1),
            certificates: None,
            facts: facts(1),
            ports: self.bind(1, 0),
            control: requests,
            mesh: mesh::connect(1).expect("channels").remove(0),
            seats: Seats::new(self.connections),
            stranger_seats: links::STRANGER_SEATS,
            board: Arc::new(NodeBoard::new(1)),
            busy_poll: self.busy_poll,
        };
        assemble(start).expect("no log is in the way")
    }

    fn host(&self, node: u16) -> IpAddr {
        assert!((1..=3).contains(&node), "the next address is another test's");
        IpAddr::V4(Ipv4Addr::from_bits(self.network + u32::from(node)))
    }

    fn bind(&self, node: u16, core: u16) -> CorePorts {
        let bind = |port| {
            Listener::bind(SocketAddr::new(self.host(node), port), Sharing::Exclusive)
                .expect("a port")
        };
        CorePorts { any_core: bind(0), own: bind(0), peer: bind(PEER_PORT + core) }
    }

    fn placement(&self) -> Placement {
        Placement::new((1..=self.nodes).map(NodeId).collect(), self.shards).expect("a layout")
    }

    fn engine(&self, node: u16, core: u16) -> CoreConfig {
        CoreConfig {
            node: NodeId(node),
            core: CoreIndex(core),
            cores: self.cores,
            placement: self.placement(),
            shard_bytes_max: 64 << 20,
            eviction: shards::ids::Eviction::Lru,
            value_bytes_max: 2 << 20,
            durability: Durability::Memory,
            reads: ReadMode::Lease,
            log: LogIdentity { cluster: 0, node: NodeId(node), layout: 1, core: CoreIndex(core) },
            segment_bytes: SEGMENT_BYTES,
            tick: Nanos(20_000_000),
            election_ticks: 6,
            request_deadline: Nanos(5_000_000_000),
            touch_interval: Millis(5_000),
            stub_bytes_min: STUB_BYTES_MIN,
            scrub_bytes_per_second: 8 << 20,
            scrub_pass_min: SCRUB_PASS_MIN,
            parked_bytes_max: 16 << 20,
            window_bytes_min: WINDOW_BYTES_MIN,
            arrears_bytes_min: ARREARS_BYTES_MIN,
            calm_ticks_max: CALM_TICKS_MAX,
            heap: crate::process::HEAP,
            leader_delay_max: Nanos(0),
            // A replica's identity is drawn from it, and must never be that of an earlier life.
            seed: crate::startup::random().expect("randomness"),
        }
    }

    fn layout(&self, node: u16, core: u16) -> ClusterLayout {
        ClusterLayout {
            name: "test".to_owned(),
            placement: self.placement(),
            hosts: (1..=self.nodes).map(|node| self.host(node)).collect(),
            node: NodeId(node),
            core: CoreIndex(core),
            cores: self.cores,
            ports: Ports { any_core: 1, core_base: 2, peer_base: PEER_PORT, http: 3 },
            advertise: Advertise::Core,
        }
    }

    fn peers(&self, node: u16, core: u16, incarnation: u64) -> PeerConfig {
        let others = (1..=self.nodes).filter(|&other| other != node);
        PeerConfig {
            here: Address { node: NodeId(node), core: CoreIndex(core) },
            cores: self.cores,
            incarnation,
            settings: Settings {
                cluster: "test".to_owned(),
                members: (1..=self.nodes).collect(),
                shards: self.shards,
                replication: self.placement().replication() as u16,
                tick_us: 20_000,
                election_ticks: 6,
                value_bytes_max: 2 << 20,
                shard_bytes_max: 64 << 20,
                eviction: 0,
                durability: proto::peer::Durability::Memory,
            },
            hosts: others.map(|other| (NodeId(other), self.host(other))).collect(),
            port_base: PEER_PORT,
            passwords: self.passwords.clone(),
        }
    }
}

fn facts(cores: u16) -> ServerFacts {
    ServerFacts {
        run_id: "0".repeat(40),
        process_id: 1,
        started: clock::now(),
        cores,
        port: 1,
        memory_bytes: 1 << 30,
        eviction: shards::ids::Eviction::Lru,
        connections_max: 100,
        value_bytes_max: 2 << 20,
        request_deadline: Nanos(5_000_000_000),
        shed_after: Nanos(0),
        shed_mixed_after: Nanos(0),
        durability: Durability::Memory,
        totals: NodeTotals::default(),
        recent_limits: Arc::default(),
        scripts: Arc::default(),
        passwords: Passwords::default(),
    }
}

impl TestNode {
    fn connect(&self) -> TcpStream {
        connect(self.cores[0].any_core)
    }

    fn report(&self, core: usize) -> CoreReport {
        let (answer, report) = flume::bounded(1);
        self.cores[core].control.send(ControlRequest::Status(answer)).expect("a core that runs");
        report.recv_timeout(DEADLINE).expect("a report")
    }

    fn stop(mut self) {
        self.end();
    }

    fn end(&mut self) {
        for core in &self.cores {
            let _ = core.control.send(ControlRequest::Stop);
        }
        for core in &mut self.cores {
            if let Some(thread) = core.thread.take() {
                thread.join().expect("an executor that ends").expect("a core that ends well");
            }
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.end();
        }
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    stream.set_write_timeout(Some(DEADLINE)).expect("a timeout");
    stream
}

/// Sends `request` and receives as many bytes as `reply` has.
fn exchange(stream: &mut TcpStream, request: &[u8], reply: &[u8]) {
    stream.write_all(request).expect("written");
    expect(stream, reply);
}

fn expect(stream: &mut TcpStream, reply: &[u8]) {
    let mut received = vec![0; reply.len()];
    stream.read_exact(&mut received).expect("a reply");
    assert_eq!(String::from_utf8_lossy(&received), String::from_utf8_lossy(reply));
}

fn expect_end(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).expect("an end without a reset");
    assert_eq!(String::from_utf8_lossy(&rest), "");
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < DEADLINE, "in vain: {what}");
        std::thread::yield_now();
    }
}

fn set(key: &str, value: &str) -> Vec<u8> {
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n", key.len(), value.len())
        .into_bytes()
}

fn get(key: &str) -> Vec<u8> {
    format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()).into_bytes()
}

fn bulk(value: &str) -> Vec<u8> {
    format!("${}\r\n{value}\r\n", value.len()).into_bytes()
}

#[test]
fn a_listener_that_takes_no_messages_is_closed_and_keeps_none_from_the_others() {
    let node = Plan { cores: 2, ..Plan::single() }.start(1);
    let payload = vec![b'x'; 1 << 20];
    let mut message = b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1048576\r\n".to_vec();
    message.extend_from_slice(&payload);
    message.extend_from_slice(b"\r\n");
    let mut publish = b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$1048576\r\n".to_vec();
    publish.extend_from_slice(&payload);
    publish.extend_from_slice(b"\r\n");
    let confirmed = b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n";
    let [mut idle, mut busy, mut publisher] = [(); 3].map(|()| node.connect());
    exchange(&mut idle, b"SUBSCRIBE c\r\n", confirmed);
    exchange(&mut busy, b"SUBSCRIBE c\r\n", confirmed);
    let mut receivers = 2;
    for _ in 0..200 {
        publisher.write_all(&publish).expect("written");
        expect(&mut busy, &message);
        let mut reply = [0; 4];
        publisher.read_exact(&mut reply).expect("a reply");
        receivers = reply[1] - b'0';
        if receivers == 1 {
            break;
        }
    }
    assert_eq!(receivers, 1, "it is owed without end");
    let mut rest = Vec::new();
    let _ = idle.read_to_end(&mut rest);
    assert!(rest.len() < 70 << 20 && message.starts_with(&rest[..100]));
}

#[test]
fn a_pipeline_is_answered_in_its_order_over_shards_and_local_commands() {
    let node = Plan { cores: 2, ..Plan::single() }.start(1);
    let mut stream = node.connect();
    let (mut requests, mut replies) = (Vec::new(), Vec::new());
    for number in 0..500 {
        let (key, value) = (format!("key{number}"), format!("value{number}"));
        requests.extend(set(&key, &value));
        replies.extend(b"+OK\r\n");
        requests.extend(b"PING\r\n");
        replies.extend(b"+PONG\r\n");
        requests.extend(get(&key));
        replies.extend(bulk(&value));
    }
    exchange(&mut stream, &requests, &replies);
    let counters = [node.report(0).counters, node.report(1).counters];
    assert_eq!(counters.iter().map(|core| core.commands).sum::<u64>(), 1_500);
    assert!(counters.iter().map(|core| core.commands_to_siblings).sum::<u64>() > 0);
}

#[test]
fn the_load_generator_learns_how_long_requests_were_here() {
    let node = Plan::single().start(1);
    let address = loadgen::Address::from(node.cores[0].any_core);
    let report = loadgen::run(
        loadgen::Options {
            connections: 4,
            requests: Some(500),
            duration: None,
            server_times: true,
            ..loadgen::Options::new(vec![address], loadgen::Mode::Binary)
        },
        &mut |_| {},
    );
    let report = report.expect("a report");
    let server = report.server_ns.expect("times");
    assert_eq!((report.all.count, server.count), (500, 500));
    // A request is longer under way than it is here, up to the steps in which times are told.
    assert!(server.min_ns > 0 && server.mean_ns < report.all.mean_ns * 1.1, "{server:?}");
    node.stop();
}

#[test]
fn requests_in_pieces_of_any_size_get_the_same_replies() {
    let node = Plan::single().start(1);
    let mut requests = set("key", &"v".repeat(40_000));
    requests.extend(get("key"));
    requests.extend(b"PING\r\n");
    let mut replies = b"+OK\r\n".to_vec();
    replies.extend(bulk(&"v".repeat(40_000)));
    replies.extend(b"+PONG\r\n");
    for size in [1_usize, 7, 1_000, 17_000, 39_999] {
        let mut stream = node.connect();
        stream.set_nodelay(true).expect("no delay");
        // A byte at a time through 40 kB says no more than a few of them do at each end.
        let whole = if size == 1 { 40_000 } else { 0 };
        for piece in requests[..30].chunks(size) {
            stream.write_all(piece).expect("written");
        }
        for piece in requests[30..30 + whole].chunks(10_000) {
            stream.write_all(piece).expect("written");
        }
        for piece in requests[30 + whole..].chunks(size) {
            stream.write_all(piece).expect("written");
        }
        expect(&mut stream, &replies);
    }
}

#[test]
fn a_client_that_ends_its_input_gets_all_replies_and_then_the_end() {
    let node = Plan::single().start(1);
    let mut stream = node.connect();
    let (mut requests, mut replies) = (Vec::new(), Vec::new());
    for number in 0..2_000 {
        requests.extend(set("key", &number.to_string()));
        replies.extend(b"+OK\r\n");
        requests.extend(get("key"));
        replies.extend(bulk(&number.to_string()));
    }
    stream.write_all(&requests).expect("written");
    stream.shutdown(Shutdown::Write).expect("shut down");
    expect(&mut stream, &replies);
    expect_end(&mut stream);
    wait_until("the connection is gone", || node.report(0).counters.connections == 0);
}

#[test]
fn long_values_go_in_and_out_in_the_order_of_their_requests_also_behind_the_end_of_input() {
    let node = Plan { cores: 2, ..Plan::single() }.start(1);
    let mut stream = node.connect();
    let (mut requests, mut replies) = (Vec::new(), Vec::new());
    for number in 0..20 {
        let (key, value) = (format!("key{number}"), format!("{number:07}").repeat(200_000));
        requests.extend(set(&key, &value));
        replies.extend(b"+OK\r\n");
        requests.extend(get(&key));
        replies.extend(bulk(&value));
        requests.extend(set(&key, "short"));
        replies.extend(b"+OK\r\n");
        requests.extend(get(&key));
        replies.extend(bulk("short"));
    }
    let mut writer = stream.try_clone().expect("a second handle");
    let writing = std::thread::spawn(move || {
        writer.write_all(&requests).expect("written");
        writer.shutdown(Shutdown::Write).expect("shut down");
    });
    expect(&mut stream, &replies);
    expect_end(&mut stream);
    writing.join().expect("no panic");
}

#[test]
fn quit_is_answered_before_the_end_and_what_follows_it_resets_nothing() {
    let node = Plan::single().start(1);
    let mut stream = node.connect();
    let mut requests = set("key", "value");
    requests.extend(b"QUIT\r\n");
    // More than is received at once, so that some of it is unread when the connection closes.
    requests.extend(std::iter::repeat_n(b"PING\r\n", 500_000).flatten());
    exchange(&mut stream, &requests, b"+OK\r\n+OK\r\n");
    expect_end(&mut stream);
}

#[test]
fn one_connection_too_many_is_told_so_and_the_others_stay() {
    let node = Plan { connections: 3, ..Plan::single() }.start(1);
    let mut streams: Vec<_> = (0..3).map(|_| node.connect()).collect();
    for stream in &mut streams {
        exchange(stream, b"PING\r\n", b"+PONG\r\n");
    }
    let mut refused = node.connect();
    exchange(&mut refused, b"PING\r\n", super::refusal::NO_ROOM);
    expect_end(&mut refused);
    // Clients of memcached take an end for a server that is down, and a text for a fault.
    let mut refused = node.connect();
    refused.write_all(&[0x80; 24]).expect("written");
    expect_end(&mut refused);
    for stream in &mut streams {
        exchange(stream, b"PING\r\n", b"+PONG\r\n");
    }
    assert_eq!(node.report(0).counters.connections_refused, 2);
    drop(streams.pop());
    wait_until("a seat is free", || node.report(0).counters.connections == 2);
    exchange(&mut node.connect(), b"PING\r\n", b"+PONG\r\n");
}

#[test]
fn two_thousand_connections_are_served_side_by_side() {
    crate::startup::check_host(1, 1, 1).expect("a host that can");
    let node = Plan::single().start(1);
    let mut streams: Vec<_> = (0..2_000).map(|_| node.connect()).collect();
    for (number, stream) in streams.iter_mut().enumerate() {
        stream.write_all(&set(&format!("key{number}"), &number.to_string())).expect("written");
    }
    for (number, stream) in streams.iter_mut().enumerate() {
        expect(stream, b"+OK\r\n");
        exchange(stream, &get(&format!("key{number}")), &bulk(&number.to_string()));
    }
    assert_eq!(node.report(0).counters.connections, 2_000);
}

#[test]
fn a_client_that_reads_late_gets_every_reply_in_order() {
    const REQUESTS: usize = 400;
    let node = Plan::single().start(1);
    // All replies together stay below what a connection may owe, and far above what sockets hold.
    let value = "x".repeat(100_000);
    let mut stream = node.connect();
    exchange(&mut stream, &set("large", &value), b"+OK\r\n");
    let mut writer = stream.try_clone().expect("a second handle");
    let writing = std::thread::spawn(move || {
        for number in 0..REQUESTS {
            writer.write_all(&get("large")).expect("written");
            writer.write_all(&set("number", &number.to_string())).expect("written");
        }
    });
    exchange(&mut node.connect(), b"PING\r\n", b"+PONG\r\n");
    let reply = [bulk(&value), b"+OK\r\n".to_vec()].concat();
    let mut received = vec![0; reply.len()];
    for _ in 0..REQUESTS {
        stream.read_exact(&mut received).expect("a reply");
        assert!(received == reply, "a reply is not the one that was due");
    }
    writing.join().expect("all was written");
    exchange(&mut stream, &get("number"), &bulk(&(REQUESTS - 1).to_string()));
}

#[test]
fn a_client_that_reads_nothing_before_all_is_written_gets_every_reply() {
    const REQUESTS: usize = 10_000;
    let node = Plan::single().start(1);
    // More than the buffers of the sockets hold, in both directions.
    let (key, value) = ("k".repeat(2_500), "v".repeat(5_000));
    let mut stream = node.connect();
    exchange(&mut stream, &set(&key, &value), b"+OK\r\n");
    stream.write_all(&get(&key).repeat(REQUESTS)).expect("all is taken");
    stream.write_all(&set(&key, "last")).expect("all is taken");
    let reply = bulk(&value);
    let mut received = vec![0; reply.len()];
    for _ in 0..REQUESTS {
        stream.read_exact(&mut received).expect("a reply");
        assert!(received == reply, "a reply is not the one that was due");
    }
    expect(&mut stream, b"+OK\r\n");
    exchange(&mut stream, &get(&key), &bulk("last"));
}

#[test]
fn a_client_that_vanishes_with_requests_under_way_harms_nobody() {
    let node = Plan::single().start(1);
    for round in 0..200 {
        let mut stream = node.connect();
        for number in 0..50 {
            stream.write_all(&set(&format!("key{number}"), &round.to_string())).expect("written");
        }
        // Unread replies make this a reset.
        drop(stream);
        exchange(&mut node.connect(), &set("own", "1"), b"+OK\r\n");
    }
    wait_until("all are gone", || node.report(0).counters.connections == 0);
}

#[test]
fn a_core_that_stops_answers_what_is_under_way_and_ends_every_connection() {
    let node = Plan::single().start(1);
    let mut idle = node.connect();
    exchange(&mut idle, b"PING\r\n", b"+PONG\r\n");
    let mut silent = node.connect();
    let mut own_port = connect(node.cores[0].own);
    exchange(&mut own_port, b"PING\r\n", b"+PONG\r\n");
    let address = node.cores[0].any_core;
    node.stop();
    for stream in [&mut idle, &mut silent, &mut own_port] {
        expect_end(stream);
    }
    assert!(TcpStream::connect(address).is_err(), "nobody listens any more");
}

#[test]
fn strangers_on_the_peer_port_are_closed() {
    let node = Plan::single().start(1);
    let mut stream = connect(node.cores[0].peer);
    stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").expect("written");
    let mut rest = Vec::new();
    // Closing with unread input may reset the connection; both is an end.
    let _ = stream.read_to_end(&mut rest);
    assert!(rest.is_empty());
    exchange(&mut node.connect(), b"PING\r\n", b"+PONG\r\n");
}

/// A connection that a core without tasks has taken in, and its other end.
fn open_by_hand(shared: &Shared) -> (ConnectionId, TcpStream) {
    open_protected(shared, None)
}

fn open_protected(shared: &Shared, protection: Option<Protection>) -> (ConnectionId, TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let local = listener.local_addr().expect("an address");
    let far = connect(local);
    let (near, peer) = listener.accept().expect("accepted");
    let stream = Stream::new(near.into(), &shared.sockets).expect("a stream");
    let stream = Rc::new(stream.protected(protection));
    let mut state = shared.state.borrow_mut();
    let opened = state.open_client(stream, PortKind::AnyCore, (peer, local));
    (opened.expect("room"), far)
}

#[test]
fn many_that_are_answered_in_one_turn_get_each_its_own_replies() {
    let test = || async {
        let shared = Plan::single().assemble().shared;
        let clients: Vec<_> = (0..6).map(|_| open_by_hand(&shared)).collect();
        // The third has more to receive than leaves at once, and so is written on in the next turn.
        let text = |round: usize, number: usize| {
            let length = if number == 2 { 300_000 } else { 10 - number };
            round.to_string().repeat(length)
        };
        let mut blocked = Vec::new();
        for round in 0..2 {
            for (number, (id, far)) in clients.iter().enumerate() {
                let mut far = far.try_clone().expect("another handle");
                let request =
                    [b"*2\r\n".to_vec(), bulk("PING"), bulk(&text(round, number))].concat();
                let writing = std::thread::spawn(move || far.write_all(&request));
                let before = shared.state.borrow().session_counters.commands;
                wait_until("the request is taken", || {
                    shared.read_client(*id);
                    shared.state.borrow().session_counters.commands > before
                });
                writing.join().expect("it ends").expect("written");
            }
            let mut follow_ups = FollowUps::default();
            shared.state.borrow_mut().turn(&mut follow_ups);
            blocked.extend(follow_ups.blocked_clients.iter().map(|(id, _)| *id));
        }
        assert_eq!(blocked, [clients[2].0], "only one waits for room, and once");
        for (number, (id, far)) in clients.iter().enumerate() {
            let mut far = far.try_clone().expect("another handle");
            let replies = [0, 1].map(|round| bulk(&text(round, number))).concat();
            let reading = std::thread::spawn(move || expect(&mut far, &replies));
            wait_until("all is sent", || {
                let mut state = shared.state.borrow_mut();
                number != 2 || state.flush_client_rest(*id, true) == Flushed::Done
            });
            reading.join().expect("the replies are those to its requests");
        }
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn a_turn_does_not_wait_for_all_connections_where_values_have_kilobytes() {
    let test = || async {
        let shared = Plan::single().assemble().shared;
        let mut clients: Vec<_> = (0..100).map(|_| open_by_hand(&shared)).collect();
        // Returns how many of the requests one turn had at most. No task takes turns here.
        let mut ask_all = |request: &[u8], reply: &[u8]| {
            let mut most = 0;
            for (id, far) in &mut clients {
                far.write_all(request).expect("written");
                let before = shared.state.borrow().session_counters.commands;
                wait_until("the request is taken", || {
                    shared.read_client(*id);
                    shared.state.borrow().session_counters.commands > before
                });
                most = most.max(shared.state.borrow().batch.requests().len());
            }
            for (id, far) in &mut clients {
                wait_until("it is answered", || {
                    let mut state = shared.state.borrow_mut();
                    state.turn(&mut FollowUps::default());
                    state.clients.get_mut(*id).is_some_and(|client| client.in_flight() == 0)
                });
                expect(far, reply);
            }
            most
        };
        let value = "v".repeat(TURN_BYTES / 40);
        assert_eq!(ask_all(&set("short", "v"), b"+OK\r\n"), 100);
        assert_eq!(ask_all(&set("long", &value), b"+OK\r\n"), 40);
        assert_eq!(ask_all(&get("long"), &bulk(&value)), 100, "nobody knows it yet");
        assert_eq!(ask_all(&get("long"), &bulk(&value)), 40);
        assert_eq!(ask_all(&get("short"), &bulk("v")), 60, "one turn tells that it is over");
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn who_has_something_to_say_is_heard_while_others_leave_no_pause() {
    let test = || async {
        let Assembled { shared, rest, .. } = Plan::single().assemble();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut far = connect(listener.local_addr().expect("an address"));
        let (near, peer) = listener.accept().expect("accepted");
        shared.take_client(near.into(), Some(peer), PortKind::AnyCore);
        spawn(rest.attend(shared.clone()));
        let heard = || shared.state.borrow().counters.client_bytes_in;
        for round in 1..=100 {
            far.write_all(b"PING\r\n").expect("written");
            // This task can always go on, and the engine always wants a turn at once.
            let mut runs = 0;
            while heard() < 6 * round {
                shared.deadline.set(0);
                yield_now().await;
                runs += 1;
                assert!(runs < 64, "not heard in round {round}");
            }
        }
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn who_begins_a_request_and_does_not_go_on_is_closed_and_who_is_idle_is_not() {
    let test = || async {
        let Assembled { shared, rest, .. } = Plan::single().assemble();
        spawn(rest.attend(shared.clone()));
        let (idle, _idle_far) = open_by_hand(&shared);
        let (slow, mut slow_far) = open_by_hand(&shared);
        // Not all are looked after at a time.
        let (stalled, mut stalled_far) = open_by_hand(&shared);
        stalled_far.write_all(b"*2\r\n$3\r\nGET\r\n$10\r\nhalf").expect("written");
        slow_far.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\n").expect("written");
        let (steady, mut steady_far) = open_by_hand(&shared);
        steady_far.write_all(b"PI").expect("written");
        let mut later = clock::now();
        for id in [idle, stalled, slow, steady] {
            assert_eq!(shared.read_client(id), Next::Readable);
        }
        let is_open = |id| {
            let next = shared.state.borrow_mut().read_client(id).0;
            matches!(next, Next::Readable | Next::Again)
        };
        for second in 1..=325 {
            later.monotonic.0 += 1_000_000_000;
            if second % 5 == 0 && second <= 25 {
                slow_far.write_all(&[b'v'; 40_000]).expect("written");
                assert!(is_open(slow), "who goes on was closed in second {second}");
            }
            if second == 25 {
                assert!(!is_open(stalled), "half a request is not kept for long");
            }
            if second % 5 == 0 {
                // Its buffer is sent when it is full, which is always within a request.
                steady_far.write_all(b"NG\r\nPI").expect("written");
                assert!(is_open(steady), "whole requests did not count, in second {second}");
            }
            // A turn that is due and does not come leaves the time what it is made here.
            shared.turn.raise();
            shared.state.borrow_mut().now = later;
            look_after_clients(&shared).await;
        }
        assert!(is_open(idle), "who owes nothing may stay");
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn a_pipeline_may_pause_for_minutes_within_a_short_request_and_not_within_a_long_one() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        for (sent_bytes, lasts) in [(10, 300..=300), (40_000, 300..=300), (200_000, 10..=20)] {
            let (id, mut far) = open_by_hand(&shared);
            let request = set("k", &"v".repeat(300_000));
            let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
            // The clock is not read again while the core is busy.
            shared.state.borrow_mut().begin_input();
            for piece in [b"PING\r\n", &request[..sent_bytes]].concat().chunks(16 << 10) {
                far.write_all(piece).expect("written");
                wait_until("it has arrived", || stream.unread_bytes() == piece.len());
                shared.state.borrow_mut().read_client(id);
            }
            let mut state = shared.state.borrow_mut();
            let began = state.now_second();
            let client = state.clients.get_mut(id).expect("it is open");
            let closed = (0..1_000).find(|seconds| client.check_progress(began + seconds, false));
            assert!(closed.is_some_and(|seconds| lasts.contains(&seconds)), "{closed:?}");
            assert!(closed < Some(300) || client.input().room_bytes() == 0, "a pause keeps room");
        }
    });
}

#[test]
fn who_has_to_show_a_password_again_has_as_long_as_at_first() {
    let test = || async {
        let Assembled { shared, .. } = Plan::single().assemble();
        let (id, _far) = open_by_hand(&shared);
        let mut state = shared.state.borrow_mut();
        let later_second = state.now.monotonic.0 / 1_000_000_000 + 100;
        let client = state.clients.get_mut(id).expect("it is open");
        assert!(!client.check_progress(later_second, false));
        assert!(!client.check_progress(later_second + 5, true));
        client.is_listed = true;
        assert!(!client.check_progress(later_second + 15, true), "it is not read");
        client.is_listed = false;
        assert!(client.check_progress(later_second + 25, true));
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn a_request_for_more_than_a_turn_hands_out_is_not_told_to_try_again() {
    const TIMES: usize = 200;
    let node = Plan::single().start(1);
    let mut stream = node.connect();
    exchange(&mut stream, &set("k", &"v".repeat(1 << 20)), b"+OK\r\n");
    let request = format!("MGET elsewhere{}\r\n", " k".repeat(TIMES));
    exchange(&mut stream, request.as_bytes(), b"-ERR too much ");
}

#[test]
fn who_asks_little_does_not_wait_for_those_who_ask_much() {
    let test = || async {
        let shared = Plan::single().assemble().shared;
        let (light, mut light_far) = open_by_hand(&shared);
        let mut heavy: Vec<_> = (0..20).map(|_| open_by_hand(&shared)).collect();
        for (_, far) in &mut heavy[..19] {
            far.write_all(&get("k").repeat(2_000)).expect("written");
        }
        let (last, last_far) = &mut heavy[19];
        let last = *last;
        // The last one takes several steps, the first of which is refused. With a reply it would be
        // refused before that.
        let errand = b"CLIENT REPLY SKIP\r\nSCAN 0\r\n".to_vec();
        let writes = [set("k", "v").repeat(500), errand].concat();
        let reads = get("k").repeat(60);
        last_far.write_all(&[reads, writes].concat()).expect("written");
        let gathered = || shared.state.borrow().batch.requests().len();
        for (id, _) in &heavy {
            while shared.read_client(*id) == Next::Again {}
        }
        let much = gathered();
        assert!(much < 10_000, "{much} of 40,000 requests were taken at once");
        for number in 1..=3 {
            light_far.write_all(&get("k")).expect("written");
            assert_eq!(shared.read_client(light), Next::Readable);
            assert_eq!(gathered(), much + number);
        }
        light_far.write_all(&set("k", &"v".repeat(15_000))).expect("written");
        assert_eq!(shared.read_client(light), Next::Again);
        assert_eq!(shared.read_client(light), Next::Readable, "the rest comes at once");
        let taken = gathered();

        // What lies on the sockets of the others is refused once it has lain there for too long.
        shared.state.borrow_mut().facts.request_deadline = Nanos(2_000_000);
        let late = Instant::now() + Duration::from_millis(2);
        wait_until("it is late", || Instant::now() > late);
        shared.state.borrow_mut().end_busy();
        let under_way = |state: &mut State| {
            let client = state.clients.get_mut(last).expect("it is open");
            (client.take_share(), client.in_flight() as usize)
        };
        let (goes_on, accepted) = under_way(&mut shared.state.borrow_mut());
        assert!(goes_on && (1..60).contains(&accepted), "{accepted} of its reads were taken");
        assert_eq!(shared.read_client(last), Next::Again, "it has to go on with its answer");
        assert_eq!(shared.read_client(last), Next::Readable);
        let refused = 560 - accepted;
        assert!(shared.state.borrow().counters.late_commands >= refused as u64);
        assert!(gathered() <= taken + accepted, "something late was taken");
        wait_until("all is answered", || {
            let mut state = shared.state.borrow_mut();
            state.turn(&mut FollowUps::default());
            state.clients.get_mut(last).is_some_and(|client| client.in_flight() == 0)
        });
        let replies = [b"$-1\r\n".repeat(accepted), b"-TRYAGAIN overloaded\r\n".repeat(refused)];
        expect(&mut heavy[19].1, &replies.concat());
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn more_than_a_core_takes_at_once_is_answered_in_the_end() {
    const REQUESTS: usize = 5_000;
    let node = Plan::single().start(1);
    let mut streams: Vec<TcpStream> = (0..40).map(|_| node.connect()).collect();
    for stream in &mut streams {
        stream.write_all(&get("k").repeat(REQUESTS)).expect("written");
    }
    // Who leaves while it waits holds up nobody.
    streams.truncate(30);
    for stream in &mut streams {
        expect(stream, &b"$-1\r\n".repeat(REQUESTS));
    }
}

#[test]
fn cores_that_never_sleep_keep_time_hear_each_other_and_stop() {
    let node = Plan { cores: 2, busy_poll: 10 * DEADLINE, ..Plan::single() }.start(1);
    let mut stream = node.connect();
    for key in ["a", "b", "c", "d", "e", "f"] {
        stream.write_all(&[set(key, "v"), get(key)].concat()).expect("written");
        expect(&mut stream, b"+OK\r\n$1\r\nv\r\n");
    }
}

#[test]
fn who_finds_no_place_in_a_line_is_offered_only_what_is_there() {
    on_an_executor(|| async {
        let shared = Plan { shards: 1, ..Plan::single() }.assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        far.write_all(b"RPUSH jobs 1\r\n").expect("written");
        shared.read_client(id);
        wait_until("it is answered", || {
            let mut state = shared.state.borrow_mut();
            state.turn(&mut FollowUps::default());
            state.clients.get_mut(id).is_some_and(|client| client.in_flight() == 0)
        });
        expect(&mut far, b":1\r\n");
        let state = &mut *shared.state.borrow_mut();
        state.waiting.lines = Lines::full();
        for (name, kind, offers) in
            [("none", Kind::List, 0), ("jobs", Kind::SortedSet, 0), ("jobs", Kind::List, 1)]
        {
            let (waiter, key) = (Some(Waiter::default()), name.into());
            let wait = Wait { waiter, key, kind: kind as u32, ..Wait::default() };
            state.enter_line(state.here, &wait);
            assert_eq!(state.waiting.unlisted.len(), offers, "{name}, {kind:?}");
        }
    });
}
