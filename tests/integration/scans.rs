//! A scan through sockets, over nodes that come and go.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value};

const KEYS: usize = 5_000;
/// One that node 1 leads.
const SHARD: u64 = 3;
/// A cursor has its shard above so many bits.
const PLACE_BITS: u32 = 40;

/// The next keys, and the next cursor.
fn scan(connection: &mut Resp, cursor: &str) -> Option<(Vec<String>, String)> {
    match connection.command(&format!("SCAN {cursor} COUNT 100")) {
        Value::Array(reply) => {
            let keys = reply[1].array().iter().map(Value::text).collect();
            Some((keys, reply[0].text()))
        }
        Value::Error(_) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_scan_goes_on_at_another_node_after_a_failover() {
    let mut cluster = Cluster::start(Shape::default());
    let mut connection = cluster.resp(1, 7400);
    let names: BTreeSet<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    for name in &names {
        assert!(connection.command(&format!("SET {name} 1")).is_ok());
    }
    let (mut seen, mut cursor) = (Vec::new(), "0".to_owned());
    // Its place in that shard has to mean the same to the next leader.
    cluster.wait_until_leading(1, SHARD);
    let is_within_shard = |cursor: &str| {
        let cursor: u64 = cursor.parse().expect("a number");
        cursor >> PLACE_BITS == SHARD && cursor > SHARD << PLACE_BITS
    };
    while !is_within_shard(&cursor) {
        let (keys, next) = scan(&mut connection, &cursor).expect("all nodes are up");
        seen.extend(keys);
        assert_ne!(next, "0", "the scan has never stopped within the shard");
        cursor = next;
    }
    cluster.kill(1);
    let mut connection = cluster.resp(3, 7400);
    cluster.wait("the scan is at its end", Duration::from_secs(60), || {
        while let Some((keys, next)) = scan(&mut connection, &cursor) {
            seen.extend(keys);
            cursor = next;
            if cursor == "0" {
                return true;
            }
        }
        false
    });
    assert_eq!(seen.len(), KEYS, "some keys were seen twice, or not at all");
    assert_eq!(seen.into_iter().collect::<BTreeSet<_>>(), names);
}
