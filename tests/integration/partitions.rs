//! Packets between nodes vanish, while clients reach all of them.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Shape};
use crate::hosts::Way;
use crate::wire::{Resp, Value, connect};

const DEADLINE: Duration = Duration::from_secs(60);
const PEER_PORT: u16 = 7501;
/// Enough for some to be in each shard.
const KEYS: usize = 64;

/// Sends one command for each key, all at once, and returns the replies.
fn for_all_keys(client: &mut Resp, name: &str, value: Option<&str>) -> Vec<Value> {
    for key in (0..KEYS).map(|key| key.to_string()) {
        let words: Vec<_> = [name, &key].into_iter().chain(value).map(str::as_bytes).collect();
        client.send(&Resp::encode(&words)).expect("sent");
    }
    (0..KEYS).map(|_| client.receive().expect("a reply")).collect()
}

fn patient(cluster: &Cluster, node: u16) -> Resp {
    Resp::over(connect(cluster.socket(node, 7400), DEADLINE).expect("a connection"))
}

/// Waits until all keys could be written at a node.
fn write_all(cluster: &Cluster, node: u16, value: &str) {
    let mut client = patient(cluster, node);
    cluster.wait(&format!("node {node} takes writes"), DEADLINE, || {
        for_all_keys(&mut client, "SET", Some(value)).iter().all(Value::is_ok)
    });
}

/// Waits until all keys could be read at a node. None has another value meanwhile.
fn read_all(cluster: &Cluster, node: u16, value: &str) {
    let mut client = patient(cluster, node);
    cluster.wait(&format!("node {node} answers reads"), DEADLINE, || {
        let mut replies = for_all_keys(&mut client, "GET", None);
        replies.retain(|reply| !matches!(reply, Value::Error(_)));
        assert!(replies.iter().all(|reply| reply.text() == value), "{replies:?}");
        replies.len() == KEYS
    });
}

#[test]
fn a_node_that_is_cut_off_in_either_direction_serves_nothing_stale_and_comes_back() {
    let Some(cluster) = Cluster::start_apart(Shape { cores: 2, ..Shape::default() }) else {
        return;
    };
    let all = [(1, 2), (1, 3), (2, 1), (3, 1)].map(|(from, to)| Way::new(from, to));
    for (round, ways) in [&all[..], &all[..2], &all[2..]].into_iter().enumerate() {
        let mut waiting = patient(&cluster, 1);
        write_all(&cluster, 1, "before");
        waiting.send(b"BLPOP jobs 0\r\n").expect("sent");
        ways.iter().for_each(|&way| cluster.hosts().cut(way));

        let value = format!("after {round}");
        write_all(&cluster, 2, &value);
        let replies = for_all_keys(&mut patient(&cluster, 1), "GET", None);
        assert!(replies.iter().all(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
        let told = waiting.receive().expect("a reply");
        assert!(matches!(told, Value::Error(_)), "{told:?}");
        assert_eq!(cluster.http(1, "/readyz").map(|(code, _)| code), Some(503));

        ways.iter().for_each(|&way| cluster.hosts().join(way));
        read_all(&cluster, 1, &value);
        cluster.wait_until_ready();
    }
}

#[test]
fn all_nodes_serve_all_keys_while_two_of_them_cannot_reach_each_other() {
    let Some(cluster) = Cluster::start_apart(Shape::default()) else { return };
    write_all(&cluster, 1, "before");
    [Way::new(1, 2), Way::new(2, 1)].into_iter().for_each(|way| cluster.hosts().cut(way));
    for (writer, reader) in [(1, 2), (2, 1)] {
        write_all(&cluster, writer, &format!("of {writer}"));
        read_all(&cluster, reader, &format!("of {writer}"));
    }
    cluster.wait_until_ready();
}

/// How many links of node 2 have ended so far.
fn ended_links(cluster: &Cluster) -> usize {
    let log = std::fs::read_to_string(cluster.log_path(2)).expect("a log");
    log.lines().filter(|line| line.contains("the link to the peer")).count()
}

/// Long values have a connection of their own, which is opened for the first and mostly idle. It is
/// the only one that node 2 keeps open to the port of node 1.
#[test]
fn a_link_outlasts_lost_packets_on_its_connection_for_bulk() {
    let Some(cluster) = Cluster::start_apart(Shape::default()) else { return };
    write_all(&cluster, 2, "short");
    let (before, long) = (ended_links(&cluster), "v".repeat(100_000));
    let lose = |span_ms, meanwhile: &dyn Fn()| {
        let way = Way { port: Some(PEER_PORT), ..Way::new(2, 1) };
        cluster.hosts().cut(way);
        let until = Instant::now() + Duration::from_millis(span_ms);
        meanwhile();
        cluster.wait("the fault is over", DEADLINE, || Instant::now() >= until);
        cluster.hosts().join(way);
        write_all(&cluster, 2, &long);
    };
    lose(1_500, &|| {
        let mut client = patient(&cluster, 2);
        for key in 0..KEYS {
            client.send(&Resp::encode(&[b"SET", &[key as u8], long.as_bytes()])).expect("sent");
        }
    });
    assert_eq!(ended_links(&cluster), before, "while it was opened");
    lose(5_000, &|| {});
    assert_eq!(ended_links(&cluster), before, "while it was idle");
}
