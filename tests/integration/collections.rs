//! Collections that are longer than any value, for clients of all kinds.

use crate::cluster::{Cluster, START_DEADLINE, Shape};
use crate::wire::{Resp, Value};

/// Elements that come to more than a megabyte.
const ELEMENTS: usize = 12_000;

/// Fills a list with numbers that have a hundred digits.
fn fill(client: &mut Resp, key: &str) {
    for numbers in (0..ELEMENTS).collect::<Vec<_>>().chunks(1_000) {
        let elements: Vec<_> = numbers.iter().map(|number| format!("{number:0100}")).collect();
        assert!(matches!(
            client.command(&format!("RPUSH {key} {}", elements.join(" "))),
            Value::Integer(_)
        ));
    }
}

/// Whether a script has done nothing, as on a busy machine where a replica is behind.
fn is_to_be_repeated(answer: &Value) -> bool {
    matches!(answer, Value::Error(text) if text.starts_with("TRYAGAIN"))
}

/// Carries commands out between MULTI and EXEC.
fn transaction(client: &mut Resp, commands: &[&str]) -> Value {
    client.command("MULTI");
    commands.iter().for_each(|command| drop(client.command(command)));
    client.command("EXEC")
}

#[test]
fn a_list_of_megabytes_loses_nothing_on_its_way_through_commands_transactions_and_scripts() {
    let cluster = Cluster::start(Shape::default());
    cluster.wait_until_ready();
    let mut client = cluster.resp(1, 7400);
    fill(&mut client, "{k}long");
    let number = |number: usize| Value::Integer(number as i64);
    let element = |number: usize| Value::Bulk(format!("{number:0100}").into_bytes());
    let length = |client: &mut Resp, key: &str| client.command(&format!("LLEN {key}"));

    assert_eq!(client.command("LMOVE {k}long {k}other LEFT RIGHT"), element(0));
    let moved = transaction(
        &mut client,
        &["LMOVE {k}long {k}other LEFT RIGHT", "BLMOVE {k}long {k}other LEFT RIGHT 0"],
    );
    assert_eq!(moved, Value::Array(vec![element(1), element(2)]));
    let there_and_back = b"redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'LEFT') \
        return redis.call('LMOVE', KEYS[2], KEYS[1], 'LEFT', 'LEFT')";
    let answer = client.call(&[b"EVAL", there_and_back, b"2", b"{k}long", b"{k}other"]);
    assert_eq!(answer.expect("an answer"), element(3));
    assert_eq!(length(&mut client, "{k}other"), number(3));
    let rename = b"redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('EXISTS', KEYS[1])";
    let renamed = client.call(&[b"EVAL", rename, b"2", b"{k}long", b"{k}name"]);
    assert_eq!(renamed.expect("an answer"), number(0));
    assert_eq!(length(&mut client, "{k}name"), number(ELEMENTS - 3));

    assert_eq!(client.command("COPY {k}name {k}copy"), number(1));
    assert_eq!(client.command("LREM {k}name 0 none"), number(0));
    assert_eq!(client.command("RENAME {k}other {k}name"), Value::Simple("OK".to_owned()));
    assert_eq!(length(&mut client, "{k}name"), number(3));
    assert_eq!(length(&mut client, "{k}copy"), number(ELEMENTS - 3));
    let mixed = client.command("MGET {k}copy {k}none");
    assert_eq!(mixed, Value::Array(vec![Value::Nil, Value::Nil]));
    let wrong = client.command("GET {k}copy");
    assert!(matches!(&wrong, Value::Error(text) if text.starts_with("WRONGTYPE")), "{wrong:?}");
    // All that is left, in its order.
    for first in (3..ELEMENTS).step_by(3_000) {
        let last = (first + 2_999).min(ELEMENTS - 1);
        let range = client.command(&format!("LRANGE {{k}}copy {} {}", first - 3, last - 3));
        assert_eq!(range, Value::Array((first..=last).map(element).collect()));
    }
}

#[test]
fn what_a_script_takes_from_a_long_set_by_chance_is_gone() {
    let cluster = Cluster::start(Shape::default());
    cluster.wait_until_ready();
    let mut client = cluster.resp(1, 7400);
    let members: Vec<_> = (0..2_000).map(|number| format!("member{number}")).collect();
    let added = client.command(&format!("SADD set {}", members.join(" ")));
    assert_eq!(added, Value::Integer(2_000));
    // The second call finds the set as the first has left it.
    let script = b"local all = redis.call('SPOP', KEYS[1], 50) \
        for _, one in ipairs(redis.call('SPOP', KEYS[1], 50)) do all[#all + 1] = one end \
        return all";
    let popped = client.call(&[b"EVAL", script, b"1", b"set"]).expect("an answer");
    assert_eq!(popped.array().len(), 100);
    for member in popped.array() {
        let asked = client.command(&format!("SISMEMBER set {}", member.text()));
        assert_eq!(asked, Value::Integer(0), "{member:?}");
    }
    assert_eq!(client.command("SCARD set"), Value::Integer(1_900));
}

#[test]
fn scripts_of_all_nodes_and_cores_take_each_element_of_a_long_list_once() {
    const TAKEN: usize = 30;
    let cluster = Cluster::start(Shape { cores: 2, ..Shape::default() });
    cluster.wait_until_ready();
    let take = b"local first = redis.call('LPOP', KEYS[1]) \
        return {tonumber(first), redis.call('LLEN', KEYS[1])}";
    let take_some = |address, key: &str| {
        // The kernel spreads connections over the cores.
        let taken = (0..TAKEN).map(|_| {
            let mut client = Resp::connect(address).expect("a connection");
            let ask = |_| client.call(&[b"EVAL", take, b"1", key.as_bytes()]).expect("an answer");
            let answer = (0..100).map(ask).find(|answer| !is_to_be_repeated(answer));
            let answer = answer.expect("a turn");
            let [first, left] = [0, 1].map(|place| answer.array()[place].integer() as usize);
            assert_eq!(first + 1 + left, ELEMENTS);
            first
        });
        taken.collect::<Vec<_>>()
    };
    // Their shards are at home on different cores.
    for key in ["a", "b", "c"] {
        fill(&mut cluster.resp(1, 7400), key);
        let mut taken = std::thread::scope(|scope| {
            let addresses = [1, 2, 3].map(|node| cluster.socket(node, 7400));
            let takers = addresses.map(|address| scope.spawn(move || take_some(address, key)));
            takers.map(|taker| taker.join().expect("no panic")).concat()
        });
        taken.sort_unstable();
        assert_eq!(taken, (0..3 * TAKEN).collect::<Vec<_>>());
    }
}

#[test]
fn a_node_without_a_replica_copies_a_collection_for_a_script_or_says_that_it_is_too_long() {
    let cluster = Cluster::start(Shape { nodes: 4, ..Shape::default() });
    cluster.wait_until_ready();
    let mut client = cluster.resp(1, 7400);
    fill(&mut client, "{k}long");
    client.command("COPY {k}long {k}shorter");
    client.command("LTRIM {k}shorter 0 999");
    let mut refusals = 0;
    for node in 1..=4 {
        let length = |key: &[u8]| {
            let words = [&b"EVAL"[..], b"return redis.call('LLEN', KEYS[1])", b"1", key];
            cluster.resp(node, 7400).call(&words).expect("an answer")
        };
        assert_eq!(length(b"{k}shorter"), Value::Integer(1_000));
        cluster.wait("the replica, if there is one", START_DEADLINE, || match length(b"{k}long") {
            answer if is_to_be_repeated(&answer) => false,
            Value::Error(text) => {
                assert!(text.ends_with("only on a node with a replica of its shard"), "{text}");
                refusals += 1;
                true
            }
            length => length == Value::Integer(ELEMENTS as i64),
        });
    }
    assert_eq!(refusals, 1);
}

/// How often the first core of a node has gone to sleep.
fn sleeps(cluster: &Cluster, node: u16) -> usize {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", cluster.process_id(node)));
    let status = tasks
        .expect("it runs")
        .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok())
        .find(|status| status.starts_with("Name:\tcore0\n"))
        .expect("it has a core");
    let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    count.and_then(|count| count.trim().parse().ok()).expect("the kernel counts")
}

#[test]
fn a_core_does_not_sleep_between_the_turns_that_a_pipeline_takes() {
    // Eight of these searches are all that a turn applies.
    const TURNS: usize = 100;
    let shape = Shape { nodes: 1, ..Shape::default() };
    let cluster = Cluster::start(shape);
    cluster.wait_until_ready();
    let mut client = cluster.resp(1, 7400);
    fill(&mut client, "long");
    client.command("LTRIM long 0 2999");
    let pipeline = Resp::encode(&[b"LREM", b"long", b"1", b"none"]).repeat(8 * TURNS);
    cluster.wait("it sleeps less often than it takes turns", START_DEADLINE, || {
        let before = sleeps(&cluster, 1);
        client.send(&pipeline).expect("sent");
        (0..8 * TURNS).for_each(|_| drop(client.receive().expect("an answer")));
        sleeps(&cluster, 1) - before < TURNS / 4
    });
}

#[test]
fn a_few_lists_that_stay_do_not_keep_the_memory_of_those_that_have_gone() {
    const LISTS: usize = 16_000;
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() });
    let mut client = cluster.resp(1, 7400);
    let element = "e".repeat(1_900);
    for list in 0..LISTS {
        let push = format!("RPUSH {list} {element} {element} {element} {element}");
        assert_eq!(client.command(&push), Value::Integer(4));
    }
    let full = cluster.resident_bytes(1);
    // Each page of the allocator has parts of eight lists or so.
    for list in (0..LISTS).filter(|list| list % 5 != 0) {
        assert_eq!(client.command(&format!("DEL {list}")), Value::Integer(1));
    }
    let is_back = || cluster.resident_bytes(1) + (64 << 20) < full;
    cluster.wait("64 of 100 MB go back to the system", START_DEADLINE, is_back);
    for list in (0..LISTS).step_by(5) {
        assert_eq!(client.command(&format!("LINDEX {list} 3")).text(), element);
    }
}
