//! Transactions and scripts of many clients on the same keys, through sockets and a failover.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value};

const DEADLINE: Duration = Duration::from_secs(60);
const CLIENTS: usize = 6;
const LIMIT: i64 = 200;
const SUM: i64 = 1_000;

/// Grants as long as there were less than the limit.
const TAKE: &[u8] = b"local taken = tonumber(redis.call('GET', KEYS[1]) or 0) \
    if taken >= tonumber(ARGV[1]) then return 0 end \
    redis.call('SET', KEYS[1], taken + 1, 'PX', 60000) return 1";

/// Gives a lock back to nobody but its holder.
const RELEASE: &[u8] = b"if redis.call('GET', KEYS[1]) == ARGV[1] then \
    return redis.call('DEL', KEYS[1]) end return 0";

fn clients(
    cluster: &Cluster,
    work: impl Fn(usize, SocketAddr) + Send + Sync + 'static,
) -> Vec<JoinHandle<()>> {
    let work = Arc::new(work);
    let start = |client: usize| {
        let node = cluster.socket(client as u16 % cluster.shape.nodes + 1, 7400);
        let work = work.clone();
        std::thread::spawn(move || work(client, node))
    };
    (0..CLIENTS).map(start).collect()
}

/// Values so long that each would be an entry of its own, and a frame.
#[test]
fn nobody_sees_a_part_of_a_command_on_keys_of_one_slot() {
    let cluster = Cluster::start(Shape::default());
    let looks = Arc::new(AtomicU32::new(0));
    let working = clients(&cluster, move |client, node| {
        let mut connection = Resp::connect(node).expect("a node");
        let ([a, b, c], value) = ([b"{k}a", b"{k}b", b"{k}c"], &vec![client as u8; 400_000]);
        while looks.load(Ordering::Relaxed) < 300 {
            if client < 2 {
                connection.call(&[b"MSET", a, value, b, value, c, value]).expect("an answer");
                connection.call(&[b"DEL", a, b, c]).expect("an answer");
                continue;
            }
            let found = connection.call(&[b"EXISTS", a, b, c]).expect("an answer");
            let values = connection.call(&[b"MGET", a, b, c]).expect("an answer");
            let is_whole = !matches!(found, Value::Integer(1 | 2))
                && !matches!(values, Value::Array(all) if all.iter().any(|one| *one != all[0]));
            // The writers end with whoever has seen enough.
            looks.fetch_add(if is_whole { 1 } else { 300 }, Ordering::Relaxed);
            assert!(is_whole, "a part of a write was seen");
        }
    });
    working.into_iter().for_each(|client| client.join().expect("a client that saw no part"));
}

#[test]
fn locks_and_limits_by_script_hold_under_contention() {
    let cluster = Cluster::start(Shape::default());
    let granted = Arc::new(AtomicU32::new(0));
    let holders = Arc::new(AtomicU32::new(0));
    let counts = (granted.clone(), holders.clone());
    let working = clients(&cluster, move |client, node| {
        let (granted, holders) = &counts;
        let mut connection = Resp::connect(node).expect("a connection");
        let limit = LIMIT.to_string();
        loop {
            match connection.call(&[b"EVAL", TAKE, b"1", b"limit", limit.as_bytes()]) {
                Ok(Value::Integer(0)) => break,
                Ok(Value::Integer(1)) => drop(granted.fetch_add(1, Ordering::Relaxed)),
                Ok(Value::Error(error)) if error.starts_with("TRYAGAIN") => {}
                other => panic!("{other:?}"),
            }
        }
        let name = format!("client {client}");
        let mut held = 0;
        while held < 20 {
            let take = connection.call(&[b"SET", b"lock", name.as_bytes(), b"NX", b"PX", b"60000"]);
            if !take.expect("an answer").is_ok() {
                continue;
            }
            assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two hold the lock");
            let other = connection.call(&[b"EVAL", RELEASE, b"1", b"lock", b"somebody else"]);
            assert_eq!(other.expect("an answer"), Value::Integer(0));
            holders.fetch_sub(1, Ordering::SeqCst);
            let release = connection.call(&[b"EVAL", RELEASE, b"1", b"lock", name.as_bytes()]);
            assert_eq!(release.expect("an answer"), Value::Integer(1));
            held += 1;
        }
    });
    for client in working {
        client.join().expect("a client that was served");
    }
    assert_eq!(i64::from(granted.load(Ordering::Relaxed)), LIMIT);
}

#[test]
fn a_watched_key_holds_off_transactions_with_scripts_of_clients_beside_each_other() {
    const SET: &[u8] = b"return redis.call('SET', KEYS[1], ARGV[1])";
    let cluster = Cluster::start(Shape::default());
    let done = Arc::new(AtomicU32::new(0));
    let (counted, node) = (done.clone(), cluster.socket(1, 7400));
    let working = clients(&cluster, move |_, _| {
        // All on one node, where their transactions go together.
        let mut connection = Resp::connect(node).expect("a connection");
        let mut ask = |words: &[&[u8]]| connection.call(words).expect("an answer");
        for _ in 0..200 {
            ask(&[b"WATCH", b"sum"]);
            let sum = match ask(&[b"GET", b"sum"]) {
                Value::Nil => 0,
                value => value.text().parse::<u32>().expect("a number"),
            };
            ask(&[b"MULTI"]);
            ask(&[b"EVAL", SET, b"1", b"sum", (sum + 1).to_string().as_bytes()]);
            let outcome = ask(&[b"EXEC"]);
            counted.fetch_add(u32::from(matches!(outcome, Value::Array(_))), Ordering::Relaxed);
        }
    });
    for client in working {
        client.join().expect("a client that was served");
    }
    let mut connection = Resp::connect(node).expect("a connection");
    let sum = connection.call(&[b"GET", b"sum"]).expect("an answer");
    assert_eq!(sum.text(), done.load(Ordering::Relaxed).to_string());
}

#[test]
fn a_transaction_fails_if_its_client_has_seen_a_watched_key_that_came_and_went() {
    let cluster = Cluster::start(Shape::default());
    let mut other = cluster.resp(1, 7400);
    assert!(other.command("SET {jobs}other 1").is_ok());
    for node in 1..=3 {
        let mut worker = cluster.resp(node, 7400);
        for (read, is_done) in [
            ("ZRANGE jobs 0 0", false),
            ("EXISTS {jobs}other", true),
            ("EXISTS {jobs}other jobs", false),
            ("MGET {jobs}other {jobs}none", true),
            ("ZSCORE jobs only", false),
        ] {
            assert!(worker.command("WATCH jobs").is_ok());
            assert_eq!(worker.command("ZCARD jobs"), Value::Integer(0));
            assert_eq!(other.command("ZADD jobs 1 only"), Value::Integer(1));
            worker.command(read);
            assert_eq!(other.command("ZREM jobs only"), Value::Integer(1));
            worker.command("MULTI");
            worker.command("ZREM jobs only");
            let outcome = worker.command("EXEC");
            assert_eq!(matches!(outcome, Value::Array(_)), is_done, "{read}: {outcome:?}");
        }
        for read in ["GET flag", "GETBIT flag 7", "STRLEN flag"] {
            worker.command("WATCH flag");
            other.command("SETBIT flag 7 1");
            worker.command(read);
            other.command("DEL flag");
            worker.command("MULTI");
            assert_eq!(worker.command("EXEC"), Value::Nil, "{read}");
        }
        for (write, removal) in [
            ("SET flag 1", "GETDEL flag"),
            ("SET flag 1", "DEL {flag}none flag"),
            ("SET flag 1", "EXPIRE flag 0"),
            ("RPUSH flag 1", "LPOP flag"),
        ] {
            for (write, is_done) in [("PING", true), (write, false)] {
                worker.command("WATCH flag");
                other.command(write);
                worker.command(removal);
                worker.command("MULTI");
                let outcome = worker.command("EXEC");
                assert_eq!(matches!(outcome, Value::Array(_)), is_done, "{removal}: {outcome:?}");
            }
        }
    }
}

#[test]
fn scripts_and_intersections_get_through_on_keys_that_are_written_without_a_pause() {
    const SLOWLY_ADD_TWO: &[u8] = b"local n = redis.call('GET', KEYS[1]) \
        for i = 1, 300000 do end redis.call('INCR', KEYS[1]) \
        return redis.call('INCR', KEYS[1]) - n";
    let cluster = Cluster::start(Shape::default());
    let is_over = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU32::new(0));
    let shared = (is_over.clone(), written.clone());
    let working = clients(&cluster, move |_, node| {
        let (is_over, written) = &shared;
        let mut connection = Resp::connect(node).expect("a connection");
        let writes = b"INCR {k}n\r\nSADD {k}a x y\r\nSREM {k}a y\r\nSADD {k}b x\r\n";
        while !is_over.load(Ordering::Relaxed) {
            connection.send(writes).expect("sent");
            let replies = [(); 4].map(|()| connection.receive().expect("a reply").integer());
            written.fetch_max(replies[0] as u32, Ordering::Relaxed);
        }
    });
    cluster.wait("the writers have begun", DEADLINE, || written.load(Ordering::Relaxed) > 100);
    for node in 1..=cluster.shape.nodes {
        let mut connection = cluster.resp(node, 7400);
        for _ in 0..10 {
            let added = connection.call(&[b"EVAL", SLOWLY_ADD_TWO, b"1", b"{k}n"]);
            assert_eq!(added.expect("an answer"), Value::Integer(2), "on node {node}");
            let common = connection.command("SINTER {k}a {k}b");
            assert_eq!(common.array(), [Value::Bulk(b"x".into())], "on node {node}");
        }
    }
    is_over.store(true, Ordering::Relaxed);
    for client in working {
        client.join().expect("a client that was served");
    }
}

#[test]
fn others_are_heard_while_a_core_has_scripts_to_run() {
    const SCRIPTS: usize = 100;
    const WORK: &[u8] = b"local sum = 0 for i = 1, 600000 do sum = sum + i end return KEYS[1]";
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() });
    let mut busy = cluster.resp(1, 7400);
    let pipeline = Resp::encode(&[b"EVAL", WORK, b"1", b"key"]).repeat(SCRIPTS);
    busy.send(&pipeline).expect("sent");
    busy.receive().expect("the first reply");
    let answered = Arc::new(AtomicU32::new(1));
    let counted = answered.clone();
    let reader = std::thread::spawn(move || {
        for _ in 1..SCRIPTS {
            busy.receive().expect("a reply");
            counted.fetch_add(1, Ordering::SeqCst);
        }
    });
    assert_eq!(cluster.resp(1, 7400).command("GET key"), Value::Nil);
    let before = answered.load(Ordering::SeqCst);
    assert!(before < SCRIPTS as u32 / 2, "a read has waited for {before} scripts");
    reader.join().expect("all replies");
}

/// Moves something between two keys, watched and in a transaction. Returns whether it was done.
fn transfer(connection: &mut Resp, amount: i64) -> std::io::Result<bool> {
    let amount = amount.to_string();
    let [from, to] = [&b"{bank}a"[..], b"{bank}b"];
    connection.call(&[b"WATCH", from])?;
    let Value::Bulk(has) = connection.call(&[b"GET", from])? else {
        connection.call(&[b"UNWATCH"])?;
        return Ok(false);
    };
    // By what was read: a transaction on other ground would change the sum.
    let left = String::from_utf8_lossy(&has).parse::<i64>().expect("a number");
    let left = (left - amount.parse::<i64>().expect("a number")).to_string();
    for words in [
        &[&b"MULTI"[..]][..],
        &[b"SET", from, left.as_bytes()],
        &[b"INCRBY", to, amount.as_bytes()],
    ] {
        connection.call(words)?;
    }
    Ok(matches!(connection.call(&[b"EXEC"])?, Value::Array(_)))
}

/// Both keys, as they are at one time.
fn look(connection: &mut Resp) -> std::io::Result<Option<i64>> {
    connection.call(&[b"MULTI"])?;
    connection.call(&[b"GET", b"{bank}a"])?;
    connection.call(&[b"GET", b"{bank}b"])?;
    let number = |value: &Value| value.text().parse::<i64>().expect("a number");
    Ok(match connection.call(&[b"EXEC"])? {
        Value::Array(both) => Some(both.iter().map(number).sum()),
        _ => None,
    })
}

#[test]
fn transfers_by_transaction_keep_the_sum_through_a_failover() {
    let mut cluster = Cluster::start(Shape::default());
    let mut connection = cluster.resp(2, 7400);
    let sum = SUM.to_string();
    let begun = connection.call(&[b"MSET", b"{bank}a", sum.as_bytes(), b"{bank}b", b"0"]);
    assert!(begun.expect("an answer").is_ok());
    let shard = cluster
        .shards(2)
        .into_iter()
        .flatten()
        .find(|shard| {
            let slot = connection.command("CLUSTER KEYSLOT {bank}").integer();
            let ends = [0, 1].map(|end| shard["slots"][end].as_i64().expect("a slot"));
            (ends[0]..=ends[1]).contains(&slot)
        })
        .expect("a shard for every slot");
    let leader = shard["leader"]["node"].as_u64().expect("a leader") as u16;

    let is_over = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicU32::new(0));
    let shared = (is_over.clone(), done.clone());
    let working = clients(&cluster, move |client, node| {
        let (is_over, done) = &shared;
        let mut connection = None;
        while !is_over.load(Ordering::Relaxed) {
            let Some(open) = &mut connection else {
                connection = Resp::connect(node).ok();
                continue;
            };
            let outcome = match client % 2 {
                0 => transfer(open, client as i64 + 1).map(|is_done| {
                    done.fetch_add(u32::from(is_done), Ordering::Relaxed);
                }),
                _ => look(open).map(|sum| assert!(sum.is_none_or(|sum| sum == SUM), "{sum:?}")),
            };
            if outcome.is_err() {
                connection = None;
            }
        }
    });
    let progress = |cluster: &Cluster| {
        let before = done.load(Ordering::Relaxed);
        let is_further = || done.load(Ordering::Relaxed) >= before + 50;
        cluster.wait("transfers go on", DEADLINE, is_further);
    };
    progress(&cluster);
    cluster.kill(leader);
    progress(&cluster);
    is_over.store(true, Ordering::Relaxed);
    for client in working {
        client.join().expect("a client that saw no wrong sum");
    }
    let survivor = leader % cluster.shape.nodes + 1;
    let mut connection = cluster.resp(survivor, 7400);
    assert_eq!(look(&mut connection).expect("an answer"), Some(SUM));
}

/// Long sets are images of whichever replica the script's node has, and short ones are read.
#[test]
fn scripts_that_only_read_see_a_member_that_moves_in_exactly_one_set() {
    const COUNT: &[u8] = b"local sum = 0 \
        for _, key in ipairs(KEYS) do sum = sum + redis.call('SCARD', key) end return sum";
    const SETS: [&str; 3] = ["{s}long", "{s}other", "{s}short"];
    let cluster = Cluster::start(Shape::default());
    let mut connection = cluster.resp(1, 7400);
    let members: String = (0..2_000).map(|number| format!(" {number}")).collect();
    for command in [format!("SADD {{s}}long a b{members}"), format!("SADD {{s}}other{members}")] {
        assert!(connection.command(&command).integer() >= 2_000);
    }
    let readers = Arc::new(AtomicU32::new(CLIENTS as u32 - 2));
    let working = clients(&cluster, move |client, node| {
        let mut connection = Resp::connect(node).expect("a connection");
        if let Some(member) = ["a", "b"].get(client) {
            let deadline = Instant::now() + DEADLINE;
            let sets = SETS[..2 + client].iter().cycle();
            for (from, to) in sets.clone().zip(sets.skip(1)) {
                connection.command(&format!("SMOVE {from} {to} {member}"));
                if readers.load(Ordering::Relaxed) == 0 || Instant::now() > deadline {
                    return;
                }
            }
        }
        let [long, other, short] = SETS.map(str::as_bytes);
        let count = |_| connection.call(&[b"EVAL", COUNT, b"3", long, other, short]);
        let sums: Vec<_> = (0..300).map(count).map(|sum| sum.expect("an answer")).collect();
        readers.fetch_sub(1, Ordering::Relaxed);
        let sums: Vec<_> = sums.iter().filter(|sum| !matches!(sum, Value::Error(_))).collect();
        assert!(sums.len() > 100 && sums.iter().all(|sum| sum.integer() == 4_002), "{sums:?}");
    });
    for client in working {
        client.join().expect("a client that saw no wrong sum");
    }
}
