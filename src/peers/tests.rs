//! Whose frames count, and what a peer that does not read comes to.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use proto::peer::{Durability, FRAME_HEADER_BYTES, Settings};
use shards::contract::{Lane, OutFrame};
use shards::ids::{Address, CoreIndex, NodeId};
use socket2::{SockFilter, SockRef};

use super::lives::Unwelcome;
use super::writer::{WAITING_BYTES_MAX, Writer, Written};
use super::{BULK_DEADLINE, Look, Need, PeerConfig, Peers, SILENCE_DEADLINE, Sent};
use crate::net::readiness::ReadySet;
use crate::net::runtime::{on_an_executor, yield_now};
use crate::net::stream::{Stream, socket_pair};
use crate::net::timers::{sleep, with_deadline};
use crate::passwords::Passwords;

/// Two ends of a connection, one of them on the executor.
fn pair(set: &Rc<ReadySet>) -> (Rc<Stream>, TcpStream) {
    let (near, far) = socket_pair();
    far.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    (Rc::new(Stream::new(near.into(), set).expect("a stream")), far)
}

/// Probes that the kernel has sent on a connection, and has no answer to; none if it has ended.
fn unanswered_probes(stream: &TcpStream) -> Option<u32> {
    let (near, far) = (stream.local_addr().ok()?, stream.peer_addr().ok()?);
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the kernel's table");
    let ends = format!(" 0100007F:{:04X} 0100007F:{:04X} 01 ", near.port(), far.port());
    let (_, columns) = table.split_once(&ends)?;
    columns.split_whitespace().nth(4)?.parse().ok()
}

#[test]
fn an_idle_link_outlasts_the_loss_of_a_packet() {
    /// A filter's instruction that lets so many bytes of each packet through.
    const RETURN: u16 = 0x06;
    on_an_executor(|| async {
        let set = ReadySet::attended();
        // A machine that stands still for a second loses more than one.
        for _ in 0..5 {
            let (near, far) = socket_pair();
            let link = Stream::new(near.try_clone().expect("a socket").into(), &set);
            let (link, far) = (link.expect("a stream"), SockRef::from(&far));
            far.attach_filter(&[SockFilter::new(RETURN, 0, 0, 0)]).expect("a filter");
            link.give_up_after(SILENCE_DEADLINE).expect("a deadline");
            let probes_leave = async |count| {
                // The kernel wakes nobody for a probe, so its count is polled.
                while unanswered_probes(&near) == Some(count) {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            with_deadline(BULK_DEADLINE, probes_leave(0)).await.expect("a probe");
            let was_lost = unanswered_probes(&near) == Some(1);
            far.detach_filter().expect("no filter");
            with_deadline(BULK_DEADLINE, probes_leave(1)).await.expect("the next, or the end");
            if was_lost && unanswered_probes(&near) == Some(0) {
                return;
            }
        }
        panic!("the link has ended each time");
    });
}

/// Whether the other end has closed.
fn is_closed(far: &mut TcpStream) -> bool {
    far.set_nonblocking(true).expect("non-blocking");
    matches!(far.read(&mut [0; 1]), Ok(0))
}

const THERE: Address = Address { node: NodeId(2), core: CoreIndex(0) };

fn peers() -> Peers {
    let mut peers = Peers::new(PeerConfig {
        here: Address { node: NodeId(1), core: CoreIndex(0) },
        cores: 1,
        incarnation: 7,
        settings: Settings {
            cluster: "test".to_owned(),
            members: vec![1, 2],
            shards: 1,
            replication: 2,
            tick_us: 50_000,
            election_ticks: 6,
            value_bytes_max: 1 << 20,
            shard_bytes_max: 1 << 20,
            eviction: 0,
            durability: Durability::Memory,
        },
        hosts: vec![(NodeId(2), IpAddr::V4(Ipv4Addr::LOCALHOST))],
        port_base: 7_501,
        passwords: Passwords::default(),
    });
    assert_eq!(peers.note_cores(NodeId(2), 1), vec![THERE]);
    peers
}

fn frame(lane: Lane, bytes: &[u8]) -> OutFrame {
    OutFrame { to: THERE, lane, bytes: bytes.to_vec(), tail: Bytes::new() }
}

#[test]
fn only_connections_of_the_link_that_is_up_are_listened_to() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let mut peers = peers();
        let [(first, mut first_far), (second, mut second_far)] = [pair(&set), pair(&set)];
        let [(stale, mut stale_far), (bulk, mut bulk_far)] = [pair(&set), pair(&set)];
        peers.admit_bulk(THERE, stale.clone());
        assert!(!peers.hear(THERE, &stale), "there is no link");
        peers.set_up(THERE, first.clone(), 100);
        assert!(peers.hear(THERE, &first) && !peers.hear(THERE, &stale));
        peers.admit_bulk(THERE, stale.clone());
        peers.admit_bulk(THERE, bulk.clone());
        assert!(peers.hear(THERE, &bulk) && !peers.hear(THERE, &stale));
        assert!(is_closed(&mut stale_far) && !is_closed(&mut bulk_far));

        assert!(peers.take_down(THERE, None));
        assert!(is_closed(&mut first_far) && is_closed(&mut bulk_far));
        peers.set_up(THERE, second.clone(), 100);
        assert!(!peers.hear(THERE, &first) && !peers.hear(THERE, &bulk));
        assert!(peers.hear(THERE, &second) && !is_closed(&mut second_far));
    });
}

#[test]
fn a_quiet_node_is_asked_before_it_is_missed_and_its_cores_take_turns() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let mut peers = peers();
        let sibling = Address { core: CoreIndex(1), ..THERE };
        assert_eq!(peers.look_at(THERE.node), Look { is_there: false, to_ask: None });
        let [(first, _first_far), (second, _second_far)] = [pair(&set), pair(&set)];
        peers.set_up(THERE, first.clone(), 100);
        peers.set_up(sibling, second, 100);
        let heard = Look { is_there: true, to_ask: None };
        assert_eq!(peers.look_at(THERE.node), heard);
        let asking = |is_there, to| Look { is_there, to_ask: Some(to) };
        assert_eq!(peers.look_at(THERE.node), asking(true, sibling));
        assert_eq!(peers.look_at(THERE.node), asking(false, THERE));
        assert_eq!(peers.look_at(THERE.node), asking(false, sibling));
        peers.hear(THERE, &first);
        assert_eq!(peers.look_at(THERE.node), heard);
        assert_eq!(peers.look_at(THERE.node), asking(true, sibling));
    });
}

#[test]
fn a_new_life_ends_the_links_to_the_old_one() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let mut peers = peers();
        let (link, mut link_far) = pair(&set);
        peers.meet(NodeId(2), 100, peers.life_of(NodeId(2))).expect("the first life");
        peers.set_up(THERE, link, 100);
        assert_eq!(peers.meet(NodeId(2), 200, peers.life_of(NodeId(2))), Ok(vec![THERE]));
        assert!(peers.take_down(THERE, None));
        assert!(is_closed(&mut link_far));
        assert!(!peers.take_down(THERE, None));
        assert!(
            peers.meet(NodeId(2), 100, peers.life_of(NodeId(2))).is_err(),
            "the old life is never heard again"
        );
        assert!(peers.has_met(NodeId(2), 100).is_err());
        assert_eq!(peers.meet(NodeId(2), 200, peers.life_of(NodeId(2))), Ok(Vec::new()));
    });
}

#[test]
fn a_life_counts_once_it_was_met_and_is_an_impostor_s_while_a_link_to_another_one_stands() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let mut peers = peers();
        assert_eq!(peers.has_met(NodeId(2), 100), Ok(false), "greeting is not enough");
        peers.meet(NodeId(2), 100, peers.life_of(NodeId(2))).expect("the first life");
        assert_eq!(peers.has_met(NodeId(2), 100), Ok(true));
        assert_eq!(peers.has_met(NodeId(2), 200), Ok(false), "it may have restarted");
        let (link, _link_far) = pair(&set);
        peers.set_up(THERE, link, 100);
        assert_eq!(peers.has_met(NodeId(2), 200), Err(Unwelcome::Impostor(NodeId(2))));
        assert_eq!(peers.has_met(NodeId(2), 100), Ok(true));
    });
}

#[test]
fn the_end_of_an_earlier_life_of_a_link_leaves_the_present_one_alone() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let mut peers = peers();
        let (first, _first_far) = pair(&set);
        let (second, mut second_far) = pair(&set);
        let earlier = peers.set_up(THERE, first, 100);
        assert!(peers.take_down(THERE, Some(earlier)));
        let later = peers.set_up(THERE, second, 100);
        assert!(!peers.take_down(THERE, Some(earlier)));
        assert!(!is_closed(&mut second_far));
        assert!(peers.take_down(THERE, Some(later)));
    });
}

#[test]
fn bulk_waits_for_its_own_connection_and_goes_out_on_it_in_order() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let mut peers = peers();
        assert!(matches!(peers.send(frame(Lane::Turn, b"lost")), Sent::Dropped));
        let (turn, mut turn_far) = pair(&set);
        let serial = peers.set_up(THERE, turn, 100);
        assert!(matches!(peers.send(frame(Lane::Turn, b"turn")), Sent::Accepted(_, None)));
        let Sent::Accepted(_, Some(pending)) = peers.send(frame(Lane::Bulk, b"one")) else {
            panic!("the first bulk frame asks for a connection")
        };
        assert_eq!((pending.need, pending.serial), (Need::Connection, serial));
        assert!(matches!(peers.send(frame(Lane::Bulk, b"two")), Sent::Accepted(_, None)));
        let (bulk, mut bulk_far) = pair(&set);
        peers.set_bulk(THERE, serial, bulk).expect("the link is up");
        assert_eq!(peers.write_on(pending, drop), Some(Written::Sent));
        assert!(matches!(peers.send(frame(Lane::Bulk, b"three")), Sent::Accepted(_, None)));
        let receive = |far: &mut TcpStream, payload: &[u8]| {
            let mut bytes = vec![0; FRAME_HEADER_BYTES + payload.len()];
            far.read_exact(&mut bytes).expect("a frame");
            assert_eq!(&bytes[FRAME_HEADER_BYTES..], payload);
        };
        receive(&mut turn_far, b"turn");
        for payload in [&b"one"[..], b"two", b"three"] {
            receive(&mut bulk_far, payload);
        }
    });
}

/// Writes a frame without a tail, whose header consists of `fill`.
fn write(writer: &mut Writer, fill: u8, body: &mut Vec<u8>) -> Written {
    writer.write(&[fill; FRAME_HEADER_BYTES], body, Bytes::new())
}

#[test]
fn a_peer_that_does_not_read_costs_a_bounded_buffer_and_then_the_link() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let (stream, far) = pair(&set);
        let mut writer = Writer::new(stream);
        let (mut written, mut asked) = (0, 0);
        loop {
            match write(&mut writer, 0, &mut vec![1; 1 << 20]) {
                Written::Sent | Written::Queued => {}
                Written::NeedsTurn | Written::NeedsRoom => asked += 1,
                Written::NeedsConnection => panic!("there is one"),
                Written::Broken(_) => break,
            }
            written += 1;
            assert!(written < 1_000, "it is never too much");
        }
        assert_eq!(asked, 1, "one task attends to it");
        assert!(written >= WAITING_BYTES_MAX >> 20);
        drop(far);
    });
}

/// Receives `total` bytes on a thread of its own, and then says so to the other end.
fn read_all(mut far: TcpStream, total: usize) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut received = vec![0; total];
        far.read_exact(&mut received).expect("all of it");
        far.write_all(b"!").expect("written");
        received
    })
}

/// Attends to what waits, as the task does that is told to. Returns how often it let others run
/// although there was room.
async fn write_all_on(
    writer: &mut Writer,
    mut written: Written,
    mut recycle: impl FnMut(Vec<u8>),
) -> u32 {
    let stream = writer.stream().expect("a stream").clone();
    let mut turns = 0;
    loop {
        match written {
            Written::Sent | Written::Queued => return turns,
            Written::NeedsTurn => {
                turns += 1;
                yield_now().await;
            }
            Written::NeedsRoom => stream.writable().await.expect("a stream"),
            Written::NeedsConnection | Written::Broken(_) => panic!("{written:?}"),
        }
        written = writer.write_on(&mut recycle);
    }
}

#[test]
fn what_found_no_room_arrives_in_order_once_there_is_room() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let (stream, far) = pair(&set);
        let mut writer = Writer::new(stream.clone());
        let lengths = [1_000, 64 << 10, 9, 300 << 10, 40 << 10];
        let lengths = lengths.iter().cycle().take(500);
        let mut expected = Vec::new();
        let mut attending = Written::Sent;
        for (number, &length) in lengths.enumerate() {
            let mut body = vec![number as u8; length];
            let header = [!number as u8; FRAME_HEADER_BYTES];
            let tail = Bytes::from(vec![7; if number % 3 == 0 { length } else { 0 }]);
            expected.extend_from_slice(&header);
            expected.extend_from_slice(&body);
            expected.extend_from_slice(&tail);
            match writer.write(&header, &mut body, tail) {
                Written::Sent | Written::Queued => {}
                written => attending = written,
            }
        }
        assert_ne!(attending, Written::Sent, "nobody reads");
        let reading = read_all(far, expected.len());
        write_all_on(&mut writer, attending, drop).await;
        stream.readable().await;
        assert!(reading.join().expect("read") == expected);
    });
}

#[test]
fn others_run_while_a_long_frame_is_sent_and_its_buffer_comes_back() {
    on_an_executor(|| async {
        let set = ReadySet::attended();
        let (stream, far) = pair(&set);
        let mut writer = Writer::new(stream.clone());
        let reading = read_all(far, 2 * FRAME_HEADER_BYTES + (1 << 20) + 5);
        let mut body = vec![1; 1 << 20];
        let written = write(&mut writer, 0, &mut body);
        assert_eq!(write(&mut writer, 2, &mut vec![3; 5]), Written::Queued);
        let mut recycled = Vec::new();
        let recycle = |bytes: Vec<u8>| recycled.push(bytes.capacity());
        let turns = write_all_on(&mut writer, written, recycle).await;
        assert!(turns > 0, "it was sent at once");
        assert_eq!(recycled.first(), Some(&(1 << 20)));
        stream.readable().await;
        let received = reading.join().expect("read");
        assert_eq!(received[received.len() - 5..], [3; 5]);
        assert_eq!(write(&mut writer, 0, &mut vec![1; 5]), Written::Sent);
    });
}
