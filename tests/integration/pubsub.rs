//! Publish and subscribe across the cluster: who listens anywhere gets what is published anywhere.

use std::time::Duration;

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value};

const DEADLINE: Duration = Duration::from_secs(20);

/// Clients that listen to the channel `news`, one for each of these ports of each node.
fn listeners(cluster: &Cluster, ports: &[u16]) -> Vec<Resp> {
    let nodes = 1..=cluster.shape.nodes;
    let sockets = nodes.flat_map(|node| ports.iter().map(move |&port| (node, port)));
    let mut all: Vec<Resp> = sockets.map(|(node, port)| cluster.resp(node, port)).collect();
    for listener in &mut all {
        assert_eq!(listener.command("SUBSCRIBE news").array()[2], Value::Integer(1));
    }
    all
}

/// Waits until a message from `node` finds so many listeners. Links come up one after the other.
fn wait_for_listeners(cluster: &Cluster, node: u16, count: i64) {
    let mut publisher = cluster.resp(node, 7400);
    cluster.wait("a message finds all that listen", DEADLINE, || {
        publisher.command("PUBLISH news first") == Value::Integer(count)
    });
}

/// The next message that is not one of [`wait_for_listeners`].
fn next(listener: &mut Resp) -> String {
    loop {
        let message = listener.receive().expect("a message");
        let [kind, channel, payload] = message.array() else { panic!("{message:?}") };
        assert_eq!((kind.text().as_str(), channel.text().as_str()), ("message", "news"));
        if payload.text() != "first" {
            return payload.text();
        }
    }
}

#[test]
fn a_message_reaches_every_listener_of_the_cluster_in_the_order_of_its_publisher() {
    const MESSAGES: usize = 300;
    let cluster = Cluster::start(Shape { cores: 2, ..Shape::default() });
    let mut listeners = listeners(&cluster, &[7400, 7401, 7402]);
    for node in 1..=3 {
        wait_for_listeners(&cluster, node, 9);
        let mut publisher = cluster.resp(node, 7400);
        let text = |number: usize| format!("{node}-{number}");
        let publish = |number| Resp::encode(&[b"PUBLISH", b"news", text(number).as_bytes()]);
        let pipeline: Vec<u8> = (0..MESSAGES).flat_map(publish).collect();
        publisher.send(&pipeline).expect("sent");
        for _ in 0..MESSAGES {
            assert_eq!(publisher.receive().expect("a reply"), Value::Integer(9));
        }
        for listener in &mut listeners {
            for number in 0..MESSAGES {
                assert_eq!(next(listener), text(number));
            }
        }
    }
    let mut asker = cluster.resp(1, 7400);
    let counts = asker.command("PUBSUB NUMSUB news other");
    assert_eq!([&counts.array()[1], &counts.array()[3]], [&Value::Integer(9), &Value::Integer(0)]);
    drop(listeners);
    cluster
        .wait("nobody listens", DEADLINE, || asker.command("PUBSUB CHANNELS").array().is_empty());
}

#[test]
fn who_is_told_of_a_change_reads_it_and_long_messages_arrive_whole() {
    let cluster = Cluster::start(Shape::default());
    let mut listeners = listeners(&cluster, &[7400]);
    wait_for_listeners(&cluster, 1, 3);
    let mut writer = cluster.resp(1, 7400);
    for number in 0..100 {
        let value = format!("{number}");
        let mut pipeline = Resp::encode(&[b"SET", b"key", value.as_bytes()]);
        pipeline.extend(Resp::encode(&[b"PUBLISH", b"news", value.as_bytes()]));
        writer.send(&pipeline).expect("sent");
        for (listener, node) in listeners.iter_mut().zip(1..) {
            assert_eq!(next(listener), value);
            assert_eq!(cluster.resp(node, 7400).command("GET key").text(), value);
        }
        assert!(writer.receive().expect("a reply").is_ok());
        assert_eq!(writer.receive().expect("a reply"), Value::Integer(3));
    }
    let long = "x".repeat(1 << 20);
    for _ in 0..10 {
        let reply = writer.call(&[b"PUBLISH", b"news", long.as_bytes()]).expect("a reply");
        assert_eq!(reply, Value::Integer(3));
    }
    for listener in &mut listeners {
        (0..10).for_each(|_| assert!(next(listener) == long));
    }
}

#[test]
fn who_is_told_by_a_deep_pipeline_of_transactions_reads_what_they_did() {
    const ROUNDS: i64 = 500;
    let cluster = Cluster::start(Shape { cores: 2, ..Shape::default() });
    let mut listeners = listeners(&cluster, &[7400]);
    wait_for_listeners(&cluster, 1, 3);
    let (mut writer, mut reader) = (cluster.resp(1, 7400), cluster.resp(2, 7400));
    let round = |number| format!("INCR a\r\nMULTI\r\nINCR b\r\nPUBLISH news {number}\r\nEXEC\r\n");
    writer.send((1..=ROUNDS).map(round).collect::<String>().as_bytes()).expect("sent");
    for number in 1..=ROUNDS {
        assert_eq!(next(&mut listeners[2]), number.to_string());
        reader.send(b"MULTI\r\nGET a\r\nGET b\r\nEXEC\r\n").expect("sent");
        let replies = [(); 4].map(|()| reader.receive().expect("a reply"));
        for count in replies[3].array() {
            assert!(count.text().parse::<i64>().expect("a count") >= number, "{replies:?}");
        }
    }
    for number in 1..=ROUNDS {
        let replies = [(); 5].map(|()| writer.receive().expect("a reply"));
        assert_eq!(replies[0], Value::Integer(number));
        assert_eq!(replies[4].array(), [Value::Integer(number), Value::Integer(3)]);
    }
}

#[test]
fn a_node_that_has_stopped_keeps_nobody_from_publishing_to_the_others() {
    let cluster = Cluster::start(Shape::default());
    let mut listeners = listeners(&cluster, &[7400]);
    wait_for_listeners(&cluster, 1, 3);
    let mut publisher = cluster.resp(1, 7400);
    cluster.freeze(3);
    for number in 0..200 {
        let count = publisher.command(&format!("PUBLISH news {number}"));
        assert_eq!(count, Value::Integer(2));
        for listener in &mut listeners[..2] {
            assert_eq!(next(listener), number.to_string());
        }
    }
    cluster.thaw(3);
    wait_for_listeners(&cluster, 1, 3);
}

#[test]
fn a_node_that_is_slower_than_a_publisher_misses_none_of_its_messages() {
    const MESSAGES: usize = 4_000;
    let cluster = Cluster::start(Shape::default());
    let mut listener = cluster.resp(2, 7400);
    listener.command("SUBSCRIBE news");
    wait_for_listeners(&cluster, 1, 1);
    // Every message is compared with each of their patterns there.
    let others = (0..30).map(|number| {
        let mut other = cluster.resp(2, 7400);
        let patterns: String = (0..1_000).map(|more| format!(" *x{number}-{more}*")).collect();
        other.command(&format!("PSUBSCRIBE{patterns}"));
        other
    });
    let _others: Vec<Resp> = others.collect();
    let mut publisher = cluster.resp(1, 7400);
    let publisher = std::thread::spawn(move || {
        for number in 0..MESSAGES {
            let message = format!("{number:8000}");
            publisher
                .send(&Resp::encode(&[b"PUBLISH", b"news", message.as_bytes()]))
                .expect("sent");
        }
        publisher
    });
    (0..MESSAGES).for_each(|number| assert_eq!(next(&mut listener).trim(), number.to_string()));
    publisher.join().expect("all is published");
}

#[test]
fn clients_that_had_to_wait_until_messages_were_handed_out_go_on() {
    const MESSAGES: usize = 5;
    let cluster = Cluster::start(Shape::default());
    let publish = |number: u16| {
        let mut publisher = cluster.resp(number % 3 + 1, 7400);
        std::thread::spawn(move || {
            for _ in 0..MESSAGES {
                let reply = publisher.call(&[b"PUBLISH", b"nobody", &vec![b'm'; 1 << 20]]);
                assert_eq!(reply.expect("a reply"), Value::Integer(0));
            }
        })
    };
    // Together they publish far more than may be under way.
    let publishers: Vec<_> = (0..40).map(publish).collect();
    for publisher in publishers {
        publisher.join().expect("a publisher that was served to the end");
    }
}

#[test]
fn a_listener_that_takes_no_messages_is_cut_off_and_counted() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() });
    let _deaf = listeners(&cluster, &[7400]);
    let cut = || cluster.metric(1, "coracle_core_connections_cut_total");
    drop(listeners(&cluster, &[7400]));
    let (mut publisher, message) = (cluster.resp(1, 7400), vec![b'm'; 512 << 10]);
    cluster.wait("nobody listens any more", DEADLINE, || {
        let mut publish = || publisher.call(&[b"PUBLISH", b"news", &message]).expect("a reply");
        (0..16).any(|_| publish() == Value::Integer(0))
    });
    cluster.wait("it is counted, and who has left is not", DEADLINE, || cut() == Some(1));
}
