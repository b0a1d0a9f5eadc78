//! Streams: readers on any node see every entry once and in order, and the consumers of a group
//! share them, whoever dies meanwhile.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value, connect};

const DEADLINE: Duration = Duration::from_secs(30);

fn client(cluster: &Cluster, node: u16) -> Resp {
    Resp::over(connect(cluster.socket(node, 7400), DEADLINE).expect("a connection"))
}

/// The ids and the first values of the entries that a read of one stream has found.
fn entries(answer: &Value) -> Vec<(String, String)> {
    let Value::Array(streams) = answer else { return Vec::new() };
    let [stream] = &streams[..] else { panic!("{answer:?}") };
    let entry = |entry: &Value| {
        let [id, fields] = entry.array() else { panic!("{entry:?}") };
        (id.text().to_owned(), fields.array()[1].text().to_owned())
    };
    stream.array()[1].array().iter().map(entry).collect()
}

#[test]
fn whoever_reads_a_stream_sees_each_entry_once_and_in_order() {
    const ENTRIES: usize = 300;
    let cluster = Cluster::start(Shape { cores: 2, shards: 16, ..Shape::default() });
    let readers: Vec<_> = (0..6)
        .map(|number| {
            let mut reader = client(&cluster, 1 + number % 3);
            thread::spawn(move || {
                let (mut last, mut seen) = ("0".to_owned(), Vec::new());
                while seen.len() < ENTRIES {
                    let found = reader.command(&format!("XREAD BLOCK 0 STREAMS log {last}"));
                    for (id, value) in entries(&found) {
                        last = id;
                        seen.push(value);
                    }
                }
                seen
            })
        })
        .collect();
    let mut writers = [1, 2, 3].map(|node| client(&cluster, node));
    let expected: Vec<_> = (0..ENTRIES).map(|number| number.to_string()).collect();
    for (number, value) in expected.iter().enumerate() {
        let id = writers[number % 3].command(&format!("XADD log * number {value}"));
        assert!(id.text().contains('-'), "{id:?}");
    }
    for reader in readers {
        assert_eq!(reader.join().expect("a reader"), expected);
    }
}

#[test]
fn the_consumers_of_a_group_share_what_there_is_and_lose_nothing_when_a_node_dies() {
    const ENTRIES: usize = 200;
    let mut cluster = Cluster::start(Shape::default());
    // That is the shard of the stream.
    cluster.wait_until_leading(3, 2);
    let mut master = client(&cluster, 2);
    assert_eq!(master.command("XGROUP CREATE work workers $ MKSTREAM").text(), "OK");
    let workers: Vec<_> = (0..4)
        .map(|number| {
            let mut worker = client(&cluster, 1 + number % 2);
            let read =
                format!("XREADGROUP GROUP workers w{number} BLOCK 2000 COUNT 3 STREAMS work >");
            thread::spawn(move || {
                let mut done = Vec::new();
                loop {
                    let found = worker.command(&read);
                    if matches!(found, Value::Nil) {
                        return done;
                    }
                    // An error says that the leader is gone, and what was delivered stays pending.
                    for (id, value) in entries(&found) {
                        worker.command(&format!("XACK work workers {id}"));
                        done.push((id, value));
                    }
                }
            })
        })
        .collect();
    for number in 0..ENTRIES {
        if number == ENTRIES / 2 {
            cluster.kill(3);
        }
        cluster.wait("an entry is added", DEADLINE, || {
            !matches!(master.command(&format!("XADD work * number {number}")), Value::Error(_))
        });
    }
    let mut done = Vec::new();
    workers.into_iter().for_each(|worker| done.extend(worker.join().expect("a worker")));
    // All may have given up while there was no leader.
    done.extend(entries(&master.command("XREADGROUP GROUP workers last STREAMS work >")));
    // An entry whose addition was repeated is there twice, with two ids.
    let (ids, mut done): (Vec<_>, Vec<_>) = done.into_iter().unzip();
    assert_eq!(BTreeSet::from_iter(&ids).len(), ids.len(), "an entry was delivered twice");
    // What was delivered in the moment of the failure, and not heard of, can be claimed.
    let claimed = master.command("XAUTOCLAIM work workers heir 0 - COUNT 1000");
    let claimed = claimed.array()[1].array().iter();
    done.extend(claimed.map(|entry| entry.array()[1].array()[1].text().to_owned()));
    let done: BTreeSet<String> = done.into_iter().collect();
    assert_eq!(done, (0..ENTRIES).map(|number| number.to_string()).collect());
}

#[test]
fn a_script_adds_entries_and_is_told_their_ids() {
    let cluster = Cluster::start(Shape::default());
    let mut client = client(&cluster, 1);
    let script = b"return redis.call('XADD', KEYS[1], 'MAXLEN', '~', '100', '*', 'event', ARGV[1])";
    let mut ids = BTreeSet::new();
    for number in 0..20_u32 {
        let number = number.to_string();
        let words = [b"EVAL", &script[..], b"1", b"events", number.as_bytes()];
        client.send(&Resp::encode(&words)).expect("sent");
        ids.insert(client.receive().expect("an answer").text().to_owned());
    }
    assert_eq!(ids.len(), 20);
    let all = client.command("XRANGE events - +");
    let found = all.array().iter().map(|entry| entry.array()[0].text().to_owned());
    assert_eq!(found.collect::<BTreeSet<_>>(), ids);
    let words: [&[u8]; 4] = [b"EVAL", b"return redis.call('XLEN', KEYS[1])", b"1", b"events"];
    client.send(&Resp::encode(&words)).expect("sent");
    assert!(client.receive().expect("an answer").error().starts_with("ERR"));
}
