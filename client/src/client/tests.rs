//! What takes a resolver or a clock of the test's own; the rest is in `tests/scripted_server.rs`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

const GET: Command<'_> = Command::Get { key: b"k" };

fn direct(port: u16) -> Client {
    let seeds = vec![Address { host: "name".into(), port }];
    let options = Options { routing: Routing::Direct, ..Options::new(seeds) };
    Client::connect(options).expect("a client")
}

#[test]
fn a_server_is_reached_at_a_later_address_of_its_name() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut client = direct(listener.local_addr().expect("an address").port());
    client.look_up =
        |address| Ok(vec![([127, 97, 53, 1], 1).into(), ([127, 0, 0, 1], address.port).into()]);
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        while stream.read(&mut [0; 64]).is_ok_and(|received| received > 0) {
            stream.write_all(b"$-1\r\n").expect("sent");
        }
    });
    assert_eq!(client.get(b"k").expect("a miss"), None);
}

#[test]
fn a_name_that_is_not_known_is_looked_up_once_for_all_commands() {
    static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
    let mut client = direct(1);
    client.look_up = |_| {
        LOOKUPS.fetch_add(1, Ordering::Relaxed);
        Err(std::io::ErrorKind::NotFound.into())
    };
    let now = Instant::now();
    let mut batch = Batch::new(&[GET; 100], now);
    client.dispatch(&mut batch, now);
    assert_eq!((LOOKUPS.load(Ordering::Relaxed), batch.later.len()), (1, 100));
}

/// A client whose deadline has passed before it saw its connection made, and the other end of that.
fn give_up_while_connecting() -> (Client, TcpStream, Batch<'static>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut client = direct(listener.local_addr().expect("an address").port());
    client.look_up = |address| Ok(vec![([127, 0, 0, 1], address.port).into()]);
    let now = Instant::now();
    let mut batch = Batch::new(&[Command::Delete { key: b"k" }], now);
    client.route(&mut batch, now);
    let (stream, _) = listener.accept().expect("a connection");
    for (token, link) in &mut client.links {
        batch.fill(*token, &mut link.channel);
    }
    client.give_up(&mut batch, now);
    (client, stream, batch)
}

#[test]
fn nothing_is_sent_after_the_deadline() {
    let (client, mut stream, batch) = give_up_while_connecting();
    drop(client);
    assert_eq!(stream.read(&mut [0; 64]).expect("an end"), 0);
    assert!(matches!(&batch.outcomes()[..], [Err(error)] if error.class() == Class::NotDone));
}

#[test]
fn nothing_is_sent_behind_a_lookup_that_has_outlasted_the_deadline() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut client = direct(listener.local_addr().expect("an address").port());
    client.options.deadline = Duration::from_millis(20);
    client.look_up = |address| {
        std::thread::sleep(Duration::from_millis(50));
        Ok(vec![([127, 0, 0, 1], address.port).into()])
    };
    assert_eq!(client.delete(b"k").expect_err("too late").class(), Class::NotDone);
}

#[test]
fn a_server_that_cannot_be_reached_is_left_also_where_nothing_was_sent_to_it() {
    let mut client = direct(1);
    client.options.seeds.push(Address { host: "other".into(), port: 1 });
    client.look_up = |address| Ok(vec![([127, 0, 0, 1], address.port).into()]);
    let now = Instant::now();
    client.dispatch(&mut Batch::new(&[GET], now), now);
    let mut next = Batch::new(&[], now + Duration::from_secs(60));
    while !client.links.is_empty() && Instant::now() < next.deadline {
        client.turn(&mut next, Duration::from_millis(10)).expect("a turn");
    }
    assert_eq!(client.seed_turn, 1);
}

#[test]
fn a_write_that_is_answered_while_a_fetch_of_the_map_takes_all_the_time_is_done() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut client = direct(listener.local_addr().expect("an address").port());
    client.look_up = |address| Ok(vec![([127, 0, 0, 1], address.port).into()]);
    let (start, hour) = (Instant::now(), Duration::from_secs(3600));
    let mut batch = Batch::new(&[Command::Delete { key: b"k" }], start + hour);
    client.route(&mut batch, start);
    let (mut stream, _) = listener.accept().expect("a connection");
    client.dispatch(&mut batch, start);
    stream.write_all(b":1\r\n").expect("sent");
    while !client.events.iter().any(|event| event.is_readable()) {
        client.poll.poll(&mut client.events, None).expect("an event");
    }
    client.give_up(&mut batch, start + hour);
    assert!(matches!(batch.outcomes()[..], [Ok(Reply::Existed(true))]));
}

#[test]
fn a_part_of_a_long_value_is_no_silence() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut client = direct(listener.local_addr().expect("an address").port());
    client.options.seeds.push(Address { host: "other".into(), port: 1 });
    client.look_up = |address| Ok(vec![([127, 0, 0, 1], address.port).into()]);
    let (start, hour) = (Instant::now(), Duration::from_secs(3600));
    let mut batch = Batch::new(&[GET], start + 3 * hour);
    client.route(&mut batch, start);
    let (mut stream, _) = listener.accept().expect("a connection");
    client.dispatch(&mut batch, start);
    stream.write_all(b"$1000\r\npart").expect("sent");
    while !client.events.iter().any(|event| event.is_readable()) {
        client.poll.poll(&mut client.events, None).expect("an event");
    }
    client.drive(Token(0), &mut batch, start + hour);
    client.leave_silent(&mut batch, start + hour);
    assert_eq!(client.links.len(), 1);
    client.leave_silent(&mut batch, start + 2 * hour);
    assert!(client.links.is_empty());
}

#[test]
fn a_connection_that_takes_longer_than_a_call_goes_on_being_made() {
    let (mut client, mut stream, _) = give_up_while_connecting();
    let server = std::thread::spawn(move || {
        let mut request = [0; 64];
        let length = stream.read(&mut request).expect("a request");
        stream.write_all(b"$-1\r\n").expect("sent");
        request[..length].to_vec()
    });
    assert_eq!(client.get(b"k").expect("a miss"), None);
    assert_eq!(server.join().expect("a request"), b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
}

#[test]
fn a_seed_that_fails_once_it_has_been_left_does_not_drive_from_the_next() {
    let mut client = direct(1);
    client.options.seeds.push(Address { host: "other".into(), port: 1 });
    let first = client.options.seeds[0].clone();
    (0..2).for_each(|_| client.server_failed(&first));
    assert_eq!(client.seed_turn, 1);
}

#[test]
fn a_call_that_has_a_connection_waits_for_a_map_only_behind_a_failure() {
    static FETCHES: AtomicUsize = AtomicUsize::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let own = listener.local_addr().expect("an address");
    let map = format!("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$9\r\n127.0.0.1\r\n:{}\r\n", own.port());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (map, mut request) = (map.clone(), [0; 64]);
            std::thread::spawn(move || {
                while stream.read(&mut request).is_ok_and(|received| received > 0) {
                    let is_fetch = request.starts_with(crate::wire::CLUSTER_SLOTS);
                    FETCHES.fetch_add(usize::from(is_fetch), Ordering::Relaxed);
                    let reply = if is_fetch { &map } else { "$-1\r\n" };
                    stream.write_all(reply.as_bytes()).expect("sent");
                }
            });
        }
    });
    let mut client = Client::connect(Options::new(vec![own.into()])).expect("a client");
    client.get(b"k").expect("a miss");
    client.map_fetched_at = Some(Instant::now() - MAP_INTERVAL);
    client.map_wanted = true;
    client.get(b"k").expect("a miss");
    assert_eq!(FETCHES.load(Ordering::Relaxed), 1);
    client.server_failed(&Address { host: "127.0.0.1".into(), port: 1 });
    client.get(b"k").expect("a miss");
    assert_eq!(FETCHES.load(Ordering::Relaxed), 2);
}

#[test]
fn the_next_map_is_not_asked_of_a_host_that_has_failed_while_there_is_another() {
    let servers = ["a", "a", "b", "c"].map(|host| Address { host: host.into(), port: 1 });
    for (failed, next) in [("", 2), ("b", 3), ("bc", 2)] {
        assert_eq!(next_host(&servers, 0, |host| failed.contains(host)), next, "{failed}");
    }
}
