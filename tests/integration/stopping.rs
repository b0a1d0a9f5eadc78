//! What becomes of requests that are under way when their node is told to stop.
//!
//! A connection that ends in order has answered all that was done for it. One that cannot is
//! broken. The clients here have many requests in flight; those of `rolling` have one.

use std::io::{self, ErrorKind};
use std::thread;
use std::time::Duration;

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value};

const DEADLINE: Duration = Duration::from_secs(20);
/// Counters enough to lie in all shards.
const COUNTERS: usize = 256;

fn increments() -> Vec<u8> {
    let increment = |number| Resp::encode(&[b"INCR", format!("counter:{number}").as_bytes()]);
    (0..COUNTERS).flat_map(increment).collect()
}

/// Stops node 1 while `client` runs.
fn terminate_beside<T: Send>(cluster: &mut Cluster, client: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let client = scope.spawn(client);
        assert!(cluster.terminate(1, DEADLINE), "it stops in time, with success");
        client.join().expect("a client that ends")
    })
}

fn is_goodbye(received: &io::Result<Value>) -> bool {
    matches!(received, Err(error) if error.kind() == ErrorKind::UnexpectedEof)
}

#[test]
fn a_client_that_asks_on_behind_the_stop_gets_the_replies_that_were_on_their_way() {
    let mut cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() });
    let [mut slow, mut idle] = [(); 2].map(|()| cluster.resp(1, 7400));
    // More than the client's socket takes while nobody reads, and less than the node's does.
    assert!(idle.call(&[b"SET", b"long", &[b'x'; 400_000]]).expect("an answer").is_ok());
    slow.send(b"GET long\r\nINCR done\r\n").expect("sent");
    cluster.wait("the increment", DEADLINE, || idle.command("EXISTS done").integer() == 1);
    terminate_beside(&mut cluster, move || {
        assert!(is_goodbye(&idle.receive()));
        slow.send(b"INCR done\r\n").expect("sent");
        assert_eq!(slow.receive().expect("the value").text().len(), 400_000);
        assert_eq!(slow.receive().expect("the sum"), Value::Integer(1));
        assert!(is_goodbye(&slow.receive()));
    });
}

/// The one connection is at one core, and half of its keys are at the other, which has none.
#[test]
fn a_core_without_clients_stays_for_the_requests_of_another() {
    let shape = Shape { nodes: 1, cores: 2, durability: "fsync", ..Shape::default() };
    let mut cluster = Cluster::start(shape);
    let (mut client, increments) = (cluster.resp(1, 7400), increments());
    client.send(&increments.repeat(3)).expect("sent");
    let answered = terminate_beside(&mut cluster, move || {
        let mut answered = 0;
        loop {
            match client.receive() {
                Ok(Value::Integer(_)) => answered += 1,
                end if is_goodbye(&end) => return answered,
                other => panic!("neither a sum nor a goodbye: {other:?}"),
            }
            if answered % COUNTERS == 0 {
                // If the node has gone, the replies tell how.
                let _ = client.send(&increments);
            }
        }
    });
    cluster.start_node(1);
    cluster.wait_until_ready();
    let mut client = cluster.resp(1, 7400);
    let sum = |number| client.command(&format!("INCRBY counter:{number} 0")).integer();
    assert_eq!((0..COUNTERS).map(sum).sum::<i64>(), answered as i64, "done, and answered");
}

/// Checks what a client sees whose writes wait for a majority while `end` ends its node.
fn check_reset(end: impl FnOnce(&mut Cluster)) {
    let extra = ["--request-deadline", "60s"].map(String::from).to_vec();
    let mut cluster = Cluster::start(Shape { extra, ..Shape::default() });
    let mut client = cluster.resp(1, 7400);
    for node in [2, 3] {
        cluster.freeze(node);
    }
    client.send(&[b"PING\r\n", &increments()[..]].concat()).expect("sent");
    assert_eq!(client.receive().expect("the node has read it").text(), "PONG");
    end(&mut cluster);
    let end = (0..COUNTERS).find_map(|_| client.receive().err());
    assert_eq!(end.map(|error| error.kind()), Some(ErrorKind::ConnectionReset));
}

#[test]
fn a_connection_with_writes_of_unknown_fate_gets_no_goodbye() {
    check_reset(|cluster| assert!(cluster.terminate(1, DEADLINE)));
}

#[test]
fn a_node_that_is_killed_says_no_goodbye() {
    check_reset(|cluster| cluster.kill(1));
}
