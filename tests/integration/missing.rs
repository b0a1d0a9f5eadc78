//! A node that is down shows wherever an operator may look before taking the next one down, and a
//! shard that is lost with a second one holds nobody up.

use std::process::Command;
use std::time::Duration;

use serde_json::Value as Json;

use crate::cluster::{Cluster, Shape};
use crate::http;
use crate::wire::{Resp, Value, connect};

const DEADLINE: Duration = Duration::from_secs(20);

/// The nodes whose replicas are unreachable by the word of the leaders; `None` while a shard has
/// no leader that tells.
fn unreachable(cluster: &Cluster) -> Option<Vec<u64>> {
    let mut nodes = Vec::new();
    for shard in cluster.shards(1)? {
        let replicas = shard["replicas"].as_array().filter(|replicas| replicas.len() == 3)?;
        let is_unreachable = |replica: &&Json| replica["health"] == "unreachable";
        nodes.extend(replicas.iter().filter(is_unreachable).filter_map(|r| r["node"].as_u64()));
    }
    Some(nodes)
}

fn cluster_nodes(cluster: &Cluster) -> String {
    let reply = cluster.resp(1, 7400).call(&[b"CLUSTER", b"NODES"]);
    let Ok(Value::Bulk(text)) = reply else { panic!("{reply:?}") };
    String::from_utf8(text).expect("text")
}

#[test]
fn a_node_that_is_down_is_shown_as_such() {
    let mut cluster = Cluster::start(Shape::default());
    let nobody_is_missed = |cluster: &Cluster| {
        unreachable(cluster) == Some(Vec::new()) && !cluster_nodes(cluster).contains("fail")
    };
    cluster.wait("nobody is missed", DEADLINE, || nobody_is_missed(&cluster));
    cluster.kill(2);
    cluster.wait("the leaders miss every replica of node 2", DEADLINE, || {
        unreachable(&cluster) == Some(vec![2; usize::from(cluster.shape.shards)])
    });
    let listed = Command::new(env!("CARGO_BIN_EXE_coracle"))
        .args(["shards", "--addr", &cluster.address(1).to_string()])
        .output()
        .expect("the command runs");
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    assert!(listed.ends_with("\nNode 2 does not answer.\n"), "{listed}");

    let mut nodes = String::new();
    cluster.wait("clients are told", DEADLINE, || {
        nodes = cluster_nodes(&cluster);
        nodes.contains("fail")
    });
    for line in nodes.lines() {
        let is_failed = line.contains(" master,fail ") && line.contains(" disconnected");
        assert_eq!(is_failed, line.contains(&format!(" {}:", cluster.address(2))), "{nodes}");
    }
    let counted: u64 = [1, 3]
        .into_iter()
        .filter_map(|node| http::get(cluster.socket(node, 7480), "/metrics"))
        .flat_map(|(_, page)| page.lines().map(str::to_owned).collect::<Vec<_>>())
        .filter_map(|line| {
            line.strip_prefix("coracle_replicas_unreachable{node=\"2\"} ")?.parse::<u64>().ok()
        })
        .sum();
    assert_eq!(counted, u64::from(cluster.shape.shards));

    cluster.start_node(2);
    cluster.wait("nobody is missed any more", DEADLINE, || nobody_is_missed(&cluster));
}

#[test]
fn clients_are_kept_from_a_node_that_stands_still_and_from_none_that_has_nothing_to_say() {
    // Node 4 has no replica, and nothing to say to anybody.
    let cluster = Cluster::start(Shape { nodes: 4, shards: 1, ..Shape::default() });
    let is_listed = |node| {
        let mut connection = cluster.resp(1, 7400);
        assert!(connection.call(&[b"READONLY"]).expect("a reply").is_ok());
        let slots = connection.call(&[b"CLUSTER", b"SLOTS"]).expect("a reply");
        let mut members = slots.array().iter().flat_map(|range| &range.array()[2..]);
        members.any(|member| member.array()[0].text() == cluster.address(node).to_string())
    };
    assert!(is_listed(2) && is_listed(3));
    cluster.freeze(3);
    cluster.wait("it is no replica to clients", DEADLINE, || !is_listed(3));
    let nodes = cluster_nodes(&cluster);
    assert!(is_listed(2) && nodes.matches("fail").count() == 1, "{nodes}");
    cluster.thaw(3);
    cluster.wait("it is one again", DEADLINE, || is_listed(3));
}

/// With a deadline's wait for each read of the lost shard, these would take many minutes.
#[test]
fn a_connection_goes_on_with_the_other_shards_while_one_is_lost() {
    let mut cluster = Cluster::start(Shape { nodes: 5, ..Shape::default() });
    // The shard of `b` is on nodes 2, 3 and 4, and led by the first. That of `a` has a majority.
    cluster.wait_until_leading(2, 1);
    cluster.freeze(2);
    cluster.kill(4);
    let mut connections = [1, 3].map(|node| (cluster.resp(node, 7400), 0));
    cluster.wait("hundreds of reads of either shard have ended", 3 * DEADLINE, || {
        for (connection, rounds) in &mut connections {
            let mut read = |key| connection.call(&[b"GET", key]).expect("a reply");
            let is_refused = read(b"b").error().starts_with("CLUSTERDOWN");
            *rounds += u32::from(is_refused && read(b"a") == Value::Nil);
        }
        connections.iter().all(|(_, rounds)| *rounds >= 200)
    });
    cluster.wait("cluster clients are not sent to the node that stands still", DEADLINE, || {
        let reply = cluster.resp(1, 7401).call(&[b"GET", b"b"]).expect("a reply");
        reply.error().ends_with(&format!(" {}", cluster.socket(3, 7401)))
    });
    let reply = cluster.resp(3, 7401).call(&[b"GET", b"b"]).expect("a reply");
    assert!(reply.error().starts_with("CLUSTERDOWN"), "{reply:?}");
    let connection = &mut connections[0].0;
    cluster.wait("a key is stored behind the lost shards", DEADLINE, || {
        connection.call(&[b"SET", b"a", b"1"]).expect("a reply").is_ok()
    });
    let mut scan_behind = |shard: u64| connection.command(&format!("SCAN {}", (shard + 1) << 40));
    assert!(scan_behind(5).error().starts_with("CLUSTERDOWN"));
    assert_eq!(scan_behind(6).array()[1].array()[0].text(), "a");
    cluster.thaw(2);
    for (connection, _) in &mut connections {
        cluster.wait("the shard serves again", DEADLINE, || {
            connection.call(&[b"GET", b"b"]).expect("a reply") == Value::Nil
        });
    }
}

/// Sent to the leader that stands still, the write would end with an unknown fate.
#[test]
fn the_first_request_for_a_shard_that_has_long_been_lost_is_refused() {
    let mut cluster = Cluster::start(Shape { nodes: 5, ..Shape::default() });
    // The shards of `b` and `0` are on nodes 2, 3 and 4.
    cluster.wait_until_leading(2, 1);
    cluster.wait_until_leading(2, 6);
    let stream = connect(cluster.socket(1, 7400), 3 * DEADLINE).expect("a connection");
    let (mut waiter, mut writer) = (Resp::over(stream), cluster.resp(1, 7400));
    assert!(writer.command("SET 0 before").is_ok());
    waiter.send(&Resp::encode(&[b"BLPOP", b"b", b"0"])).expect("a request");
    cluster.wait("a client waits", DEADLINE, || {
        writer.command("INFO clients").text().contains("blocked_clients:1\r")
    });
    cluster.freeze(2);
    cluster.kill(4);
    for reply in [waiter.receive().expect("a reply"), writer.command("SET 0 behind")] {
        assert!(reply.error().starts_with("CLUSTERDOWN"), "{reply:?}");
    }
}
