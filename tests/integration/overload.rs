//! A node with default settings for shedding, and clients that send without waiting for replies.

use std::io::{BufReader, ErrorKind, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value, binary_request, connect, read_binary};

/// Shorter than it takes a request to be refused for its deadline.
const OVERLOAD_DEADLINE: Duration = Duration::from_secs(28);
const CLIENTS: usize = 12;
const BINARY_GET: u8 = 0x00;
const BINARY_INCREMENT: u8 = 0x05;
const BINARY_BUSY: u16 = 0x85;

/// A protocol: how it reads a key and then counts another one up, and what became of each request.
struct Protocol {
    pair: fn(counter: &[u8]) -> Vec<u8>,
    were_done: fn(TcpStream) -> Box<dyn Iterator<Item = bool>>,
}

const RESP: Protocol = Protocol {
    pair: |counter| [Resp::encode(&[b"GET", b"k"]), Resp::encode(&[b"INCR", counter])].concat(),
    were_done: |stream| {
        let mut connection = Resp::over(stream);
        Box::new(std::iter::from_fn(move || match until_the_end(connection.receive())? {
            Value::Error(text) if text.starts_with("TRYAGAIN") => Some(false),
            Value::Error(text) => panic!("{text}"),
            _ => Some(true),
        }))
    },
};

const BINARY: Protocol = Protocol {
    pair: |counter| {
        let extras = [&1_u64.to_be_bytes()[..], &1_u64.to_be_bytes(), &[0; 4]].concat();
        let read = binary_request(BINARY_GET, 0, b"", b"k", b"");
        [read, binary_request(BINARY_INCREMENT, 1, &extras, counter, b"")].concat()
    },
    were_done: |stream| {
        let mut stream = BufReader::new(stream);
        Box::new(std::iter::from_fn(move || {
            let reply = until_the_end(read_binary(&mut stream))?;
            assert!([0, BINARY_BUSY].contains(&reply.status), "{reply:?}");
            Some(reply.status == 0)
        }))
    },
};

fn until_the_end<T>(reply: std::io::Result<T>) -> Option<T> {
    reply.map_err(|error| assert_eq!(error.kind(), ErrorKind::UnexpectedEof)).ok()
}

/// Sends pairs until somebody `was_refused`. Returns how many of its writes were done.
fn overrun(stream: TcpStream, protocol: &Protocol, counter: &str, was_refused: &AtomicBool) -> i64 {
    const PAIRS: usize = 1_000;
    let (pairs, began) = ((protocol.pair)(counter.as_bytes()).repeat(PAIRS), Instant::now());
    let mut sending = stream.try_clone().expect("a descriptor");
    std::thread::scope(|scope| {
        let sender = scope.spawn(move || {
            let mut requests = 0;
            while !was_refused.load(Ordering::Relaxed) && began.elapsed() < OVERLOAD_DEADLINE {
                sending.write_all(&pairs).expect("sent");
                requests += 2 * PAIRS;
            }
            sending.shutdown(Shutdown::Write).expect("it is open");
            requests
        });
        let (mut replies, mut writes) = (0, 0);
        for was_done in (protocol.were_done)(stream) {
            was_refused.fetch_or(!was_done, Ordering::Relaxed);
            writes += i64::from(was_done && replies % 2 == 1);
            replies += 1;
        }
        assert_eq!(replies, sender.join().expect("all was sent"), "each request has its reply");
        writes
    })
}

#[test]
fn a_crowd_that_overruns_a_node_is_refused_by_default_and_what_was_refused_is_not_done() {
    let extra = vec!["--request-deadline=60s".to_owned()];
    let cluster = Cluster::start(Shape { nodes: 1, extra, ..Shape::default() });
    assert!(cluster.resp(1, 7400).command("SET k v").is_ok());
    for (name, protocol) in [("resp", &RESP), ("binary", &BINARY)] {
        let was_refused = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let start = |number| {
                let counter = format!("{name}{number}");
                let read = format!("GET {counter}");
                let stream = connect(cluster.socket(1, 7400), 2 * OVERLOAD_DEADLINE);
                let stream = stream.expect("a connection");
                (read, scope.spawn(move || overrun(stream, protocol, &counter, was_refused)))
            };
            for (read, client) in (0..CLIENTS).map(start).collect::<Vec<_>>() {
                let writes = client.join().expect("its replies are sound");
                assert_eq!(cluster.resp(1, 7400).command(&read).text(), writes.to_string());
            }
        });
        assert!(was_refused.load(Ordering::Relaxed), "{name}: the queue grows in the clients");
    }
}
