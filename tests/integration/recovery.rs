//! A majority of replicas that is lost for good: shards stand still, and go on from the survivor
//! when the operator says so.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::cluster::{Cluster, Shape};
use crate::wire::Value;

const KEYS: usize = 200;

fn recover(cluster: &Cluster, asked: u16, shard: u16, from: u16, flags: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_coracle"))
        .args(["shards", "--addr", &format!("{}:7480", cluster.address(asked))])
        .args(["recover", &shard.to_string(), "--from", &from.to_string()])
        .args(flags)
        .stdin(Stdio::null())
        .output()
        .expect("the command runs")
}

fn leaders(cluster: &Cluster) -> Option<usize> {
    let shards = cluster.shards(3)?;
    Some(shards.iter().filter(|shard| !shard["leader"].is_null()).count())
}

/// The line with `words` in the log of node 3, which comes after some seconds.
fn line_of_log(cluster: &Cluster, words: &str) -> String {
    let mut line = None;
    cluster.wait(words, Duration::from_secs(30), || {
        let log = std::fs::read_to_string(cluster.log_path(3)).unwrap_or_default();
        line = log.lines().find(|line| line.contains(words)).map(str::to_owned);
        line.is_some()
    });
    line.unwrap_or_default()
}

#[test]
fn a_shard_that_lost_its_majority_goes_on_from_the_survivor_when_the_operator_says_so() {
    goes_on_from_the_survivor(1);
}

/// The survivor's other core has only heard of the leader, and does not hear of its end.
#[test]
fn so_it_does_where_nodes_have_several_cores() {
    goes_on_from_the_survivor(2);
}

#[test]
fn so_it_does_beside_a_node_that_has_only_heard_of_the_leader() {
    let mut cluster = Cluster::start(Shape { nodes: 4, shards: 1, ..Shape::default() });
    let shard = cluster.shards(1).expect("an answer").remove(0);
    let node = |it: &serde_json::Value| it["node"].as_u64().expect("a node") as u16;
    let mut holders: Vec<_> =
        shard["replicas"].as_array().expect("a list").iter().map(node).collect();
    holders.sort_by_key(|&holder| holder == node(&shard["leader"]));
    holders[1..].iter().for_each(|&lost| cluster.kill(lost));
    cluster.wait("the shard is recovered", Duration::from_secs(20), || {
        recover(&cluster, holders[0], 0, holders[0], &["--accept-data-loss"]).status.success()
    });
}

fn goes_on_from_the_survivor(cores: u16) {
    let mut cluster = Cluster::start(Shape { shards: 2, cores, ..Shape::default() });
    let mut connection = cluster.resp(3, 7400);
    for key in 0..KEYS {
        let name = format!("key:{key}");
        let reply = connection.call(&[b"SET", name.as_bytes(), name.as_bytes()]);
        assert!(reply.expect("a reply").is_ok());
    }
    drop(connection);
    // A shard with a leader is left alone.
    let refused = recover(&cluster, 1, 0, 3, &["--accept-data-loss"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has a leader"), "{refused:?}");

    for node in [1, 2] {
        cluster.kill(node);
    }
    for node in [1, 2] {
        cluster.start_node(node);
    }
    cluster.wait("no shard has a leader", Duration::from_secs(20), || leaders(&cluster) == Some(0));
    let told = line_of_log(&cluster, "shards have no leader");
    assert!(told.contains("WARN") && told.contains("\"shards\":2"), "{told}");
    let named = ["1, 2", "1", "2"].map(|nodes| told.contains(&format!("_nodes\":\"{nodes}\"")));
    assert!(named[0] || named[1] && named[2], "{told}");
    // Without a word about the loss nothing happens.
    let refused = recover(&cluster, 3, 0, 3, &[]);
    assert_eq!(refused.status.code(), Some(2));
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(told.contains("are lost") && told.contains("--accept-data-loss"), "{told}");
    assert_eq!(leaders(&cluster), Some(0));

    // Any node may be asked.
    for (asked, shard) in [(3, 0), (1, 1)] {
        let done = recover(&cluster, asked, shard, 3, &["--accept-data-loss"]);
        assert!(done.status.success(), "{done:?}");
    }
    cluster.wait_until_ready();
    assert!(line_of_log(&cluster, "every shard has a leader again").contains("INFO"));
    for node in 1..=3 {
        let mut connection = cluster.resp(node, 7400);
        for key in 0..KEYS {
            let name = format!("key:{key}");
            let reply = connection.call(&[b"GET", name.as_bytes()]).expect("a reply");
            assert_eq!(reply, Value::Bulk(name.clone().into_bytes()), "at node {node}");
        }
        let name = format!("new:{node}");
        let reply = connection.call(&[b"SET", name.as_bytes(), b"v"]).expect("a reply");
        assert!(reply.is_ok(), "{reply:?}");
    }
}
