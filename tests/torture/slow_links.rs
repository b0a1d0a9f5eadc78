//! Large values on links that carry little: they take long, and nothing else does.
//!
//! A leader stays in office because its followers hear of it. What tells them must not wait behind
//! the megabytes that the same node sends them, however slow the link is: neither behind entries of
//! the log nor behind what clients ask of another node than the leader. And a node that is too slow
//! to follow stays linked to the others, for whoever has it for its door to the cluster. Of more
//! than the links carry, the rest is refused.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::cluster::{ANY_CORE_PORT, CORE_PORT, Cluster, Durability, Shape, pairs, pause};
use crate::proxy::Rule;
use crate::wire::{self, Resp, Value};

/// What a connection carries, in bytes per second.
const LINK_BYTES_PER_SECOND: u64 = 5 << 20;
const VALUE_BYTES: usize = 1 << 20;
/// Each has a value under way all the time: together they fill every link for longer than followers
/// wait for a sign of their leader.
const WRITERS: usize = 9;
const SHARDS: u16 = 12;
/// How long values are written.
const SPAN: Duration = Duration::from_secs(8);
/// A value waits for those of all other writers.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// Time between two looks at who leads.
const LOOK_PERIOD: Duration = Duration::from_millis(50);
/// Without a new term for so long, no leadership is about to be handed back.
const REST: Duration = Duration::from_secs(4);
/// How long leaders may take to come to rest after the start.
const REST_DEADLINE: Duration = Duration::from_secs(60);

/// Writes large values to a key that `node` serves until told to stop. Returns how many were
/// acknowledged.
fn writer(number: usize, node: SocketAddr, stop: Arc<AtomicBool>) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        let value = vec![number as u8; VALUE_BYTES];
        let connection = wire::connect(node, ANSWER_DEADLINE).expect("the node takes connections");
        let mut connection = Resp::over(connection);
        let mut set = |key: &str, value: &[u8]| {
            connection.call(&[b"SET", key.as_bytes(), value]).expect("an answer").is_ok()
        };
        let mut keys = (0..).map(|attempt| format!("large:{number}:{attempt}"));
        let key = keys.find(|key| set(key, b"a value that is not large")).expect("it leads some");
        let mut written = 0;
        while !stop.load(Ordering::Relaxed) {
            written += usize::from(set(&key, &value));
        }
        written
    })
}

/// The terms of all shards, as far as the nodes know.
fn terms(cluster: &Cluster) -> BTreeMap<u64, u64> {
    let mut terms = BTreeMap::new();
    for node in 1..=cluster.shape.nodes {
        for replica in cluster.replicas(node).unwrap_or_default() {
            let (shard, term) = (replica["shard"].as_u64(), replica["term"].as_u64());
            let known = terms.entry(shard.expect("a shard")).or_insert(0);
            *known = term.expect("a term").max(*known);
        }
    }
    terms
}

/// Waits until leaders have come to rest, and returns their terms.
fn await_rest(cluster: &Cluster) -> BTreeMap<u64, u64> {
    let began = Instant::now();
    let (mut known, mut since) = (terms(cluster), Instant::now());
    while since.elapsed() < REST {
        assert!(began.elapsed() < REST_DEADLINE, "the leaders do not come to rest");
        pause(LOOK_PERIOD);
        let now = terms(cluster);
        if now != known {
            (known, since) = (now, Instant::now());
        }
    }
    known
}

fn start() -> Cluster {
    let shape = Shape {
        nodes: 3,
        shards: SHARDS,
        durability: Durability::Memory,
        reads: "lease",
        extra: Vec::new(),
    };
    let cluster = Cluster::start(shape).expect("the cluster starts");
    cluster.await_whole().expect("the cluster is ready in time");
    cluster
}

#[test]
fn large_values_on_slow_links_leave_leaders_in_office() {
    leaders_stay_while_values_come_to(CORE_PORT, WRITERS);
}

#[test]
fn large_values_that_nodes_pass_on_leave_leaders_in_office() {
    // Two thirds of the values are passed on, each to one node.
    leaders_stay_while_values_come_to(ANY_CORE_PORT, 4 * WRITERS);
}

fn leaders_stay_while_values_come_to(port: u16, writers: usize) {
    let _turn = crate::turn();
    let cluster = start();
    let before = await_rest(&cluster);
    for (from, to) in pairs(3) {
        cluster.proxy.set(from, to, Rule::Throttle(LINK_BYTES_PER_SECOND));
    }
    let stop = Arc::new(AtomicBool::new(false));
    let nodes: Vec<_> = (1..=3).map(|node| cluster.socket(node, port)).collect();
    let start = |number| writer(number, nodes[number % nodes.len()], stop.clone());
    let writers: Vec<_> = (0..writers).map(start).collect();
    pause(SPAN);
    let after = terms(&cluster);
    stop.store(true, Ordering::Relaxed);
    let written: usize = writers.into_iter().map(|writer| writer.join().expect("it ends")).sum();
    println!(
        "{written} values of {VALUE_BYTES} bytes; terms before {before:?} and after {after:?}"
    );
    assert!(written > 0, "no value got through");
    // A machine that stands still for a moment can cost one node what it leads, once.
    let kept = before.iter().filter(|(shard, term)| after.get(*shard) == Some(*term)).count();
    assert!(kept > usize::from(SHARDS) / 2, "only {kept} leaders stayed in office");
}

#[test]
fn a_node_that_is_too_slow_to_follow_passes_on_what_it_is_asked() {
    let _turn = crate::turn();
    let cluster = start();
    await_rest(&cluster);
    const SLOW: u16 = 3;
    for (from, to) in pairs(3).filter(|&(from, to)| from == SLOW || to == SLOW) {
        cluster.proxy.set(from, to, Rule::Throttle(LINK_BYTES_PER_SECOND));
    }
    let stop = Arc::new(AtomicBool::new(false));
    let nodes: Vec<_> = (1..SLOW).map(|node| cluster.socket(node, CORE_PORT)).collect();
    let start = |number| writer(number, nodes[number % nodes.len()], stop.clone());
    let writers: Vec<_> = (0..WRITERS).map(start).collect();
    let door = wire::connect(cluster.socket(SLOW, ANY_CORE_PORT), ANSWER_DEADLINE);
    let mut door = Resp::over(door.expect("the node takes connections"));
    let (began, mut passed_on) = (Instant::now(), 0);
    while began.elapsed() < SPAN {
        let key = format!("small:{passed_on}");
        let answer = door.call(&[b"SET", key.as_bytes(), b"value"]).expect("an answer");
        assert!(answer.is_ok(), "{answer:?} to number {passed_on}");
        passed_on += 1;
    }
    stop.store(true, Ordering::Relaxed);
    let written: usize = writers.into_iter().map(|writer| writer.join().expect("it ends")).sum();
    println!(
        "{written} values of {VALUE_BYTES} bytes, and {passed_on} small ones through the node"
    );
    assert!(written > 0, "no value got through");
}

/// How the writes of some clients have ended.
#[derive(Debug, Default)]
struct Outcomes {
    acknowledged: AtomicUsize,
    refused: AtomicUsize,
    unknown: AtomicUsize,
}

impl Outcomes {
    fn take(&self) -> [usize; 3] {
        [&self.acknowledged, &self.refused, &self.unknown]
            .map(|count| count.swap(0, Ordering::Relaxed))
    }
}

/// Writes numbered values to a key that `node` leads, and holds each answer against what is read.
fn write_and_verify(number: usize, node: SocketAddr, outcomes: &Outcomes, stop: &AtomicBool) {
    let connection = wire::connect(node, ANSWER_DEADLINE).expect("the node takes connections");
    let mut connection = Resp::over(connection);
    let mut call = |arguments: &[&[u8]]| connection.call(arguments).expect("an answer");
    let mut keys = (0..).map(|attempt| format!("numbered:{number}:{attempt}").into_bytes());
    let mut key = keys.next().expect("they have no end");
    let mut value = vec![0; VALUE_BYTES / 4];
    for attempt in (0..u64::MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let mark = attempt.to_le_bytes();
        value[..mark.len()].copy_from_slice(&mark);
        let answer = call(&[b"SET", &key, &value]);
        let error = if answer.is_ok() { None } else { answer.error().split(' ').next() };
        let (count, is_stored) = match error {
            None => (&outcomes.acknowledged, Some(true)),
            Some("TRYAGAIN" | "CLUSTERDOWN") => (&outcomes.refused, Some(false)),
            Some("MOVED") => {
                key = keys.next().expect("they have no end");
                continue;
            }
            _ => (&outcomes.unknown, None),
        };
        count.fetch_add(1, Ordering::Relaxed);
        if let Some(is_stored) = is_stored
            && let Value::Bulk(read) = call(&[b"GETRANGE", &key, b"0", b"7"])
        {
            assert_eq!(read == mark, is_stored, "attempt {attempt} of writer {number}: {read:?}");
        }
    }
}

/// Sends deep pipelines of writes that are not heavy, to a key that `node` leads.
fn load(number: usize, node: SocketAddr, outcomes: &Outcomes, stop: &AtomicBool) {
    const DEPTH: usize = 500;
    let connection = wire::connect(node, ANSWER_DEADLINE).expect("the node takes connections");
    let mut connection = Resp::over(connection);
    let mut keys = (0..).map(|attempt| format!("loaded:{number}:{attempt}").into_bytes());
    let is_led = |key: &Vec<u8>| connection.call(&[b"GET", key]).expect("an answer") == Value::Nil;
    let key = keys.find(is_led).expect("it leads some");
    let pipeline = Resp::encode(&[b"SET", &key, &[7; 1_000]]).repeat(DEPTH);
    while !stop.load(Ordering::Relaxed) {
        connection.send(&pipeline).expect("the connection holds");
        for _ in 0..DEPTH {
            let count = match connection.receive().expect("an answer") {
                answer if answer.is_ok() => &outcomes.acknowledged,
                answer if answer.error().starts_with("UNKNOWN") => &outcomes.unknown,
                _ => &outcomes.refused,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[test]
fn of_more_than_the_links_carry_a_part_is_stored_and_the_rest_is_not_done() {
    // Their values take the links twice as long as a request may.
    overrun(LINK_BYTES_PER_SECOND, 240, write_and_verify);
}

#[test]
fn of_more_light_writes_than_the_links_carry_a_part_is_stored_and_the_rest_is_not_done() {
    // So does what fills a core.
    overrun(2 << 20, 60, load);
}

fn overrun(
    link_bytes_per_second: u64,
    clients: usize,
    write: fn(usize, SocketAddr, &Outcomes, &AtomicBool),
) {
    let _turn = crate::turn();
    let cluster = start();
    await_rest(&cluster);
    for (from, to) in pairs(3) {
        cluster.proxy.set(from, to, Rule::Throttle(link_bytes_per_second));
    }
    let (outcomes, stop) = (&Outcomes::default(), &AtomicBool::new(false));
    let [acknowledged, refused, unknown] = std::thread::scope(|scope| {
        for number in 0..clients {
            let node = cluster.socket(1 + number as u16 % 3, CORE_PORT);
            scope.spawn(move || write(number, node, outcomes, stop));
        }
        // Nobody knows of the overload before deadlines have been missed.
        pause(SPAN / 2);
        outcomes.take();
        pause(SPAN);
        stop.store(true, Ordering::Relaxed);
        outcomes.take()
    });
    println!("{acknowledged} acknowledged, {refused} refused, {unknown} unknown");
    assert!(refused > 0 && acknowledged > unknown);
    for node in 1..=3 {
        let delayed = cluster.metric(node, "coracle_core_delayed_commands_total");
        assert!(delayed.is_some_and(|delayed| delayed > 0.0), "{delayed:?} on node {node}");
    }
}

/// Reads `key` in deep pipelines, behind a `first` command that says from whom.
fn read(node: SocketAddr, first: &[u8], key: &[u8], outcomes: &Outcomes, stop: &AtomicBool) {
    const DEPTH: usize = 500;
    let connection = wire::connect(node, ANSWER_DEADLINE).expect("the node takes connections");
    let mut connection = Resp::over(connection);
    assert!(connection.call(&[first]).expect("an answer").is_ok());
    let pipeline = Resp::encode(&[b"GET", key]).repeat(DEPTH);
    while !stop.load(Ordering::Relaxed) {
        connection.send(&pipeline).expect("the connection holds");
        for _ in 0..DEPTH {
            let count = match connection.receive().expect("an answer") {
                Value::Bulk(_) => &outcomes.acknowledged,
                _ => &outcomes.refused,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[test]
fn a_replica_answers_reads_again_after_those_of_others_have_filled_the_link_from_its_leader() {
    const LINK_BYTES_PER_SECOND: usize = 2 << 20;
    const VALUE: &[u8] = &[7; 4_000];
    let _turn = crate::turn();
    let cluster = start();
    await_rest(&cluster);
    let leader = wire::connect(cluster.socket(1, CORE_PORT), ANSWER_DEADLINE);
    let mut leader = Resp::over(leader.expect("the node takes connections"));
    let mut keys = (0..).map(|attempt| format!("read:{attempt}").into_bytes());
    let is_led = |key: &Vec<u8>| leader.call(&[b"SET", key, VALUE]).expect("an answer").is_ok();
    let key = &keys.find(is_led).expect("it leads some");
    let node = cluster.socket(3, ANY_CORE_PORT);
    let (outcomes, stop) = (&Outcomes::default(), &AtomicBool::new(false));
    let (others, burst_is_over) = (&Outcomes::default(), &AtomicBool::new(false));
    cluster.proxy.set(1, 3, Rule::Throttle(LINK_BYTES_PER_SECOND as u64));
    let has_recovered = std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(move || read(node, b"READONLY", key, outcomes, stop));
            scope.spawn(move || read(node, b"READWRITE", key, others, burst_is_over));
        }
        // Long entries take the same connection as many answers do.
        scope.spawn(move || {
            let other = [b"{", &key[..], b"}"].concat();
            while !stop.load(Ordering::Relaxed) {
                leader.call(&[b"SET", &other, &[7; 70_000]]).expect("an answer");
                pause(Duration::from_millis(200));
            }
        });
        pause(Duration::from_secs(2));
        burst_is_over.store(true, Ordering::Relaxed);
        outcomes.take();
        let has_recovered = (0..ANSWER_DEADLINE.as_secs()).any(|second| {
            pause(Duration::from_secs(1));
            let [answered, refused, _] = outcomes.take();
            println!("second {second}: {answered} answered, {refused} refused");
            refused == 0 && answered * VALUE.len() > 4 * LINK_BYTES_PER_SECOND
        });
        stop.store(true, Ordering::Relaxed);
        has_recovered
    });
    assert!(has_recovered, "no more is answered than the link carries");
}

/// So many clients of node 3 each ask for a value of their own that node 1 has, one request after
/// the other, made of `words` and the key. Returns how many are answered and refused.
fn overread(clients: usize, value_bytes: usize, words: &[&[u8]]) -> (usize, usize) {
    let _turn = crate::turn();
    let cluster = start();
    await_rest(&cluster);
    let connect = |node, port| {
        let connection = wire::connect(cluster.socket(node, port), ANSWER_DEADLINE);
        Resp::over(connection.expect("the node takes connections"))
    };
    let (mut leader, value) = (connect(1, CORE_PORT), vec![7; value_bytes]);
    let mut set = |key: &str| leader.call(&[b"SET", key.as_bytes(), &value]).expect("an answer");
    let mut tags = (0..).map(|attempt| format!("{{{attempt}}}"));
    let tag = tags.find(|tag| set(tag).is_ok()).expect("it leads some");
    let keys: Vec<_> = (0..clients).map(|number| format!("{tag}{number}")).collect();
    keys.iter().for_each(|key| assert!(set(key).is_ok()));
    cluster.proxy.set(1, 3, Rule::Throttle(LINK_BYTES_PER_SECOND));
    let (outcomes, stop) = (&Outcomes::default(), &AtomicBool::new(false));
    let all_at_once = &Barrier::new(clients);
    let [answered, refused, _] = std::thread::scope(|scope| {
        for key in &keys {
            let (mut door, request) =
                (connect(3, ANY_CORE_PORT), [words, &[key.as_bytes()]].concat());
            scope.spawn(move || {
                all_at_once.wait();
                while !stop.load(Ordering::Relaxed) {
                    if let Value::Bulk(_) = door.call(&request).expect("an answer") {
                        outcomes.acknowledged.fetch_add(1, Ordering::Relaxed);
                    } else {
                        outcomes.refused.fetch_add(1, Ordering::Relaxed);
                        pause(LOOK_PERIOD);
                    }
                }
            });
        }
        // What was sent before the link was known to be narrow has to pass.
        pause(SPAN + SPAN / 2);
        outcomes.take();
        pause(SPAN);
        stop.store(true, Ordering::Relaxed);
        outcomes.take()
    });
    let share = (answered * value_bytes) as f64 / (LINK_BYTES_PER_SECOND * SPAN.as_secs()) as f64;
    println!("{answered} answered, {refused} refused: {share:.2} of the link");
    (answered, refused)
}

#[test]
fn of_more_long_reads_than_a_link_carries_a_part_is_answered() {
    let (answered, refused) = overread(100, 256 << 10, &[b"GET"]);
    assert!(answered > 0 && refused > 0);
}

#[test]
fn so_is_a_part_of_the_scripts_that_read_long_values() {
    let script = b"return redis.call('GET', KEYS[1]):sub(1, 1)";
    let (answered, refused) = overread(64, 250_000, &[b"EVAL", script, b"1"]);
    assert!(4 * answered > refused);
}
