//! What is on disk: all nodes lose their power at once, one loses its disk, one its disk's honesty.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value};

const DEADLINE: Duration = Duration::from_secs(60);
/// Connections that write at the same time.
const WRITERS: usize = 12;

fn shape() -> Shape {
    let extra = vec!["--segment-bytes=128KiB".into()];
    Shape { shards: 8, durability: "fsync", extra, ..Shape::default() }
}

/// Writes unique keys to one node, one after the other, until it answers no more or is told to
/// stop. Ends with the keys that were acknowledged.
fn writer(
    name: String,
    node: SocketAddr,
    acknowledged: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
) -> JoinHandle<Vec<String>> {
    std::thread::spawn(move || {
        let mut done = Vec::new();
        let mut connection = Resp::connect(node).expect("the node accepts connections");
        for number in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let key = format!("{name}:{number}");
            match connection.call(&[b"SET", key.as_bytes(), key.as_bytes()]) {
                Ok(reply) if reply.is_ok() => done.push(key),
                Ok(_) => continue,
                Err(_) => break,
            }
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        done
    })
}

/// Lets writers work on all nodes until so many writes were acknowledged, then `interrupt`s them.
fn write_until(
    cluster: &mut Cluster,
    round: &str,
    count: usize,
    interrupt: impl FnOnce(&mut Cluster),
) -> Vec<String> {
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS)
        .map(|number| {
            let node = cluster.socket(number as u16 % cluster.shape.nodes + 1, 7400);
            writer(format!("{round}:{number}"), node, acknowledged.clone(), stop.clone())
        })
        .collect();
    cluster.wait("enough writes are acknowledged", DEADLINE, || {
        acknowledged.load(Ordering::Relaxed) >= count
    });
    interrupt(cluster);
    stop.store(true, Ordering::Relaxed);
    writers.into_iter().flat_map(|writer| writer.join().expect("a writer")).collect()
}

/// Every key has itself as its value, asked of `node`.
fn check(cluster: &Cluster, node: u16, keys: &[String]) {
    let mut connection = cluster.resp(node, 7400);
    for chunk in keys.chunks(200) {
        let request = |key: &String| Resp::encode(&[b"GET", key.as_bytes()]);
        connection.send(&chunk.iter().flat_map(request).collect::<Vec<u8>>()).expect("sent");
        for key in chunk {
            let value = connection.receive().expect("a reply");
            assert_eq!(value, Value::Bulk(key.clone().into_bytes()), "{key} is lost");
        }
    }
}

/// SIGKILL of all nodes before any of them can notice.
fn kill_all(cluster: &mut Cluster) {
    for node in cluster.running() {
        // SAFETY: a signal to a child that has not been waited for, so the id is still its own.
        unsafe { libc::kill(cluster.process_id(node), libc::SIGKILL) };
    }
    for node in cluster.running() {
        cluster.kill(node);
    }
}

fn start_all(cluster: &mut Cluster) {
    for node in 1..=cluster.shape.nodes {
        cluster.start_node(node);
    }
    cluster.wait_until_ready();
}

/// The segments of a node's logs, ascending.
fn segments(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        match path.is_dir() {
            true => found.extend(segments(&path)),
            false if path.extension().is_some_and(|extension| extension == "log") => {
                found.push(path);
            }
            false => {}
        }
    }
    found.sort();
    found
}

#[test]
fn power_loss_of_all_nodes_keeps_every_acknowledged_write() {
    let mut cluster = Cluster::start(shape());
    let mut keys = Vec::new();
    // The last round moves nothing: the logs have been moved back and forth by then.
    for (round, cores) in [("first", 1), ("second", 2), ("third", 1), ("fourth", 1)] {
        keys.extend(write_until(&mut cluster, round, 1_500, kill_all));
        cluster.shape.cores = cores;
        start_all(&mut cluster);
        for node in 1..=3 {
            check(&cluster, node, &keys);
        }
    }
    assert!(keys.len() >= 6_000, "{} keys", keys.len());
}

#[test]
fn a_node_without_its_disk_is_filled_by_the_others() {
    let mut cluster = Cluster::start(shape());
    let mut keys = write_until(&mut cluster, "wiped", 1_000, |cluster| cluster.kill(2));
    std::fs::remove_dir_all(cluster.data_path(2)).expect("the data directory");
    cluster.start_node(2);
    cluster.wait_until_ready();
    // It counts for a majority again, with its disk. That it does so everybody knows for certain
    // when they have stored something after it did.
    keys.extend(write_until(&mut cluster, "filled", 1_000, kill_all));
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.wait("two nodes serve everything", DEADLINE, || {
        let Ok(mut connection) = Resp::connect(cluster.socket(2, 7400)) else { return false };
        let mut get = |key: &String| connection.call(&[b"GET", key.as_bytes()]);
        keys.iter().step_by(7).all(|key| matches!(get(key), Ok(Value::Bulk(_))))
    });
    check(&cluster, 2, &keys);
}

#[test]
fn a_node_keeps_its_data_beside_others_that_have_begun_anew_without_theirs() {
    let mut cluster = Cluster::start(shape());
    let keys = write_until(&mut cluster, "mounted", 1_000, kill_all);
    let unmounted = |cluster: &Cluster, node| cluster.data_path(node).with_extension("unmounted");
    for node in 1..=3 {
        std::fs::rename(cluster.data_path(node), unmounted(&cluster, node)).expect("a directory");
    }
    start_all(&mut cluster);
    let mount = |cluster: &mut Cluster, node| {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data_path(node)).expect("a directory");
        std::fs::rename(unmounted(cluster, node), cluster.data_path(node)).expect("a directory");
        cluster.start_node(node);
    };
    mount(&mut cluster, 1);
    cluster.wait("it has said so of each shard", DEADLINE, || {
        let log = std::fs::read_to_string(cluster.log_path(1)).expect("a log");
        log.matches("another life of the cluster").count() == 8
    });
    assert_eq!(cluster.http(1, "/readyz").map(|(status, _)| status), Some(503));
    // Two are a majority only if the first has kept its replicas.
    cluster.kill(3);
    mount(&mut cluster, 2);
    cluster.wait_until_ready();
    check(&cluster, 1, &keys);
}

#[test]
fn a_log_with_a_flipped_bit_is_set_aside_and_filled_by_the_others() {
    let mut cluster = Cluster::start(shape());
    let mut keys = write_until(&mut cluster, "flipped", 1_500, |cluster| cluster.kill(3));
    let mut logs = segments(&cluster.data_path(3));
    // Segments go in batches. If that was just before the end, too few are left to damage one.
    for round in 1..=8 {
        if logs.len() > 2 {
            break;
        }
        cluster.start_node(3);
        cluster.wait_until_ready();
        let name = format!("again-{round}");
        keys.extend(write_until(&mut cluster, &name, 500, |cluster| cluster.kill(3)));
        logs = segments(&cluster.data_path(3));
    }
    assert!(logs.len() > 2, "{logs:?}");
    // A bit of a payload in the first frame of a segment that others follow.
    let mut bytes = std::fs::read(&logs[1]).expect("a segment");
    bytes[50] ^= 0x10;
    std::fs::write(&logs[1], bytes).expect("a write");
    cluster.start_node(3);
    cluster.wait_until_ready();
    assert!(cluster.data_path(3).join("damaged-1-0-1").is_dir());
    let log = std::fs::read_to_string(cluster.log_path(3)).expect("the log");
    let said = log.lines().find(|line| line.contains("damaged")).expect("a line that says so");
    assert!(said.contains("ERROR") && said.contains("damaged-1-0-1"), "{said}");
    check(&cluster, 3, &keys);
}

/// Returns when a write of the node has reached beyond the first `bytes` of a segment, and failed.
fn fail_disk(cluster: &Cluster, node: u16, bytes: u64) {
    cluster.limit_files(node, bytes);
    cluster.wait("the node says that its log has failed", DEADLINE, || {
        cluster.metric(node, "coracle_core_log_failed") == Some(1)
            && cluster.http(node, "/healthz").is_some_and(|(status, _)| status == 503)
    });
}

#[test]
fn a_write_that_the_disk_refuses_is_not_acknowledged_and_the_log_goes_on_behind_a_restart() {
    let mut cluster = Cluster::start(Shape { nodes: 1, ..shape() });
    let mut keys = Vec::new();
    for kibibytes in [64, 96, 124] {
        keys.extend(write_until(&mut cluster, &format!("below-{kibibytes}"), 300, |cluster| {
            fail_disk(cluster, 1, kibibytes << 10);
            cluster.kill(1);
        }));
        start_all(&mut cluster);
        check(&cluster, 1, &keys);
    }
    let log = std::fs::read_to_string(cluster.log_path(1)).expect("a log");
    assert!(log.contains("File too large") && !log.contains("damaged"), "{log}");
}

#[test]
fn the_others_go_on_beside_a_node_whose_disk_has_failed_and_fill_it_when_it_returns() {
    let mut cluster = Cluster::start(shape());
    let mut keys = write_until(&mut cluster, "failing", 500, |cluster| {
        fail_disk(cluster, 2, 96 << 10);
    });
    let mut connection = cluster.resp(1, 7400);
    for key in (0..100).map(|number| format!("beside:{number}")) {
        cluster.wait("a write is done without it", DEADLINE, || {
            connection.call(&[b"SET", key.as_bytes(), key.as_bytes()]).expect("a reply").is_ok()
        });
        keys.push(key);
    }
    cluster.kill(2);
    cluster.start_node(2);
    cluster.wait_until_ready();
    keys.extend(write_until(&mut cluster, "returned", 500, kill_all));
    cluster.start_node(2);
    cluster.start_node(3);
    cluster.wait_until_ready();
    check(&cluster, 2, &keys);
}

/// Starts a server on the data directory of node 1, which must end at once with one line.
fn refused(cluster: &Cluster, extra: &[&str], part: &str) {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_coracle"))
        .args(["serve", "--log=warn", "--data-dir"])
        .arg(cluster.data_path(1))
        .args(extra)
        .output()
        .expect("the binary runs");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains(part) && said.lines().count() == 1, "{said}");
}

#[test]
fn a_data_directory_has_one_owner_and_one_cluster() {
    let mut cluster = Cluster::start(Shape { nodes: 1, ..shape() });
    refused(&cluster, &[], &format!("in use by process {}", cluster.process_id(1)));
    cluster.kill(1);
    refused(&cluster, &["--shards=16"], "`shards`");
    refused(&cluster, &["--shards=8", "--cluster=other"], "`cluster`");
    let two = "--members=1=127.0.0.1,2=127.0.0.2";
    refused(&cluster, &["--shards=8", two, "--node-id=1"], "`members`");
    refused(&cluster, &["--shards=8", two, "--node-id=2"], "that of node 1");
}

#[test]
fn a_replica_with_writes_that_the_others_have_lost_says_so_and_keeps_them() {
    let mut cluster = Cluster::start(Shape { shards: 1, ..shape() });
    let term = |cluster: &Cluster| cluster.shards(1).and_then(|all| all[0]["term"].as_u64());
    let copy_of = |directory: &Path| directory.with_extension("copy");
    let restored = [1, 2].map(|node| cluster.data_path(node));
    kill_all(&mut cluster);
    for directory in &restored {
        let mut copy = std::process::Command::new("cp");
        copy.arg("-a").arg(directory).arg(copy_of(directory));
        assert!(copy.status().expect("cp runs").success());
    }
    start_all(&mut cluster);
    let keys = write_until(&mut cluster, "lost", 300, |_| {});
    // A read from a replica waits until that has applied all writes.
    let mut connection = cluster.resp(3, 7400);
    assert!(connection.call(&[b"READONLY"]).expect("a reply").is_ok());
    connection.call(&[b"GET", b"any"]).expect("a reply");
    cluster.wait_until_leading(1, 0);
    let last_term = term(&cluster).expect("a term");
    assert!(cluster.terminate(3, DEADLINE));
    kill_all(&mut cluster);
    for directory in &restored {
        std::fs::remove_dir_all(directory).expect("removed");
        std::fs::rename(copy_of(directory), directory).expect("put back");
    }
    // Two histories with the same terms look like one.
    let began = std::time::Instant::now();
    while term(&cluster).is_none_or(|term| term <= last_term + 1) {
        assert!(began.elapsed() < DEADLINE, "restarts do not raise the term beyond {last_term}");
        kill_all(&mut cluster);
        [1, 2].into_iter().for_each(|node| cluster.start_node(node));
        cluster.wait_until_ready();
    }
    cluster.start_node(3);
    cluster.wait("node 3 tells of it", DEADLINE, || {
        let log = std::fs::read_to_string(cluster.log_path(3)).unwrap_or_default();
        log.contains("lacks the committed entry")
            && cluster.http(3, "/readyz").is_some_and(|(_, why)| why.contains("has stopped"))
    });
    // What the documents advise where its history is the wanted one.
    kill_all(&mut cluster);
    restored.iter().for_each(|directory| std::fs::remove_dir_all(directory).expect("removed"));
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.wait("the shard goes on from node 3", DEADLINE, || {
        let mut recover = std::process::Command::new(env!("CARGO_BIN_EXE_coracle"));
        recover.args(["shards", "recover", "0", "--from=3", "--accept-data-loss", "--addr"]);
        let output = recover.arg(cluster.address(3).to_string()).output();
        output.expect("the binary runs").status.success()
    });
    cluster.wait_until_ready();
    check(&cluster, 1, &keys);
}

#[test]
fn a_node_that_cannot_tidy_its_log_says_so_and_never_that_it_serves() {
    let mut cluster = Cluster::start(Shape { nodes: 1, ..shape() });
    cluster.kill(1);
    let segment = segments(&cluster.data_path(1)).pop().expect("a segment");
    std::fs::create_dir(segment.with_file_name("spare-0000000099")).expect("a directory");
    let mut command = cluster.command(1);
    let output = command.stderr(std::process::Stdio::piped()).output().expect("the binary runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains("cannot be used") && !said.contains("serving"), "{said}");
}

#[test]
fn a_node_that_nobody_talks_to_writes_its_log() {
    let cluster = Cluster::start(Shape { nodes: 1, ..shape() });
    // Index 1 is the formation. The next is each leader's first entry, and nothing but time makes
    // this core write it.
    cluster.wait("the first entry of every leader is applied", DEADLINE, || {
        let is_applied =
            |shard: &serde_json::Value| shard["applied"].as_u64().is_some_and(|index| index > 1);
        cluster.shards(1).is_some_and(|shards| shards.len() == 8 && shards.iter().all(is_applied))
    });
}

#[test]
fn what_was_acknowledged_survives_a_restart_with_smaller_limits() {
    const KEYS: usize = 2_000;
    let shape = Shape { nodes: 1, memory: "64MiB", durability: "fsync", ..Shape::default() };
    let mut cluster = Cluster::start(shape);
    let mut connection = cluster.resp(1, 7400);
    let long = vec![b'v'; 200 << 10];
    assert!(connection.call(&[b"SET", b"long", &long]).expect("a reply").is_ok());
    for number in 0..KEYS {
        let key = format!("key:{number}");
        assert!(connection.call(&[b"SET", key.as_bytes(), &[b'v'; 4096]]).expect("ok").is_ok());
    }
    cluster.kill(1);
    cluster.shape.memory = "4MiB";
    cluster.shape.extra.push("--value-bytes-max=64KiB".into());
    cluster.start_node(1);
    cluster.wait_until_ready();
    let mut connection = cluster.resp(1, 7400);
    assert_eq!(connection.call(&[b"GET", b"long"]).expect("a reply"), Value::Bulk(long));
    let count = connection.call(&[b"DBSIZE"]).expect("a reply");
    assert_eq!(count, Value::Integer(KEYS as i64 + 1));
}

#[test]
fn a_node_warns_of_a_disk_that_is_too_small_for_a_full_cache() {
    for (shards, memory, is_too_small) in [(1, "64MiB", false), (256, "3072GiB", true)] {
        let shape = Shape { nodes: 1, shards, durability: "fsync", memory, ..Shape::default() };
        let mut cluster = Cluster::start(shape);
        // A node that has ended in order has written all lines of its log.
        assert!(cluster.terminate(1, Duration::from_secs(15)));
        let log = std::fs::read_to_string(cluster.log_path(1)).expect("a log");
        assert_eq!(log.contains("the disk is too small"), is_too_small, "with {memory}: {log}");
    }
}

#[test]
fn a_node_warns_of_memory_that_is_too_small_for_a_full_cache() {
    for (shards, memory, is_too_small) in [(1, "64MiB", false), (256, "3072GiB", true)] {
        let mut cluster = Cluster::start(Shape { nodes: 1, shards, memory, ..Shape::default() });
        assert!(cluster.terminate(1, Duration::from_secs(15)));
        let log = std::fs::read_to_string(cluster.log_path(1)).expect("a log");
        assert_eq!(log.contains("may not take the memory"), is_too_small, "with {memory}: {log}");
    }
}

#[test]
fn every_node_warns_when_the_limit_is_raised_beyond_its_memory() {
    let cluster = Cluster::start(Shape { shards: 256, memory: "1GiB", ..Shape::default() });
    let raised = cluster.resp(1, 7400).call(&[b"CONFIG", b"SET", b"maxmemory", b"3072gb"]);
    assert!(raised.expect("a reply").is_ok());
    cluster.wait("each has warned", DEADLINE, || {
        let log = |node| std::fs::read_to_string(cluster.log_path(node)).unwrap_or_default();
        (1..=3).all(|node| log(node).contains("may not take the memory"))
    });
}

#[test]
fn a_node_that_listens_on_all_addresses_of_ipv6_is_reached_by_ipv4_and_reaches_itself() {
    let Some(mut cluster) = Cluster::start_apart(Shape { nodes: 1, ..Shape::default() }) else {
        return;
    };
    assert!(cluster.terminate(1, DEADLINE));
    let mut setting = std::process::Command::new("sh");
    setting.args(["-c", "cd /proc/sys/net/ipv6 && echo 1 | tee bindv6only conf/all/disable_ipv6"]);
    cluster.hosts().place(1, &mut setting);
    if !setting.output().expect("a shell").status.success() {
        return eprintln!("not tested: the kernel has no IPv6");
    }
    cluster.shape.extra.push("--bind=::".into());
    cluster.start_node(1);
    cluster.wait_until_ready();
    let mut set = std::process::Command::new(env!("CARGO_BIN_EXE_coracle"));
    set.args(["limits", "set", "--memory=80MiB", "--addr", &cluster.address(1).to_string()]);
    let output = set.output().expect("the binary runs");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_node_warns_of_sockets_that_are_too_small_for_an_overload_to_show() {
    let Some(mut cluster) = Cluster::start_apart(Shape { nodes: 1, ..Shape::default() }) else {
        return;
    };
    assert!(cluster.terminate(1, Duration::from_secs(15)));
    for bytes in [4 << 20, (4 << 20) - 1] {
        let mut setting = std::process::Command::new("sh");
        setting.args(["-c", &format!("echo 4096 131072 {bytes} > /proc/sys/net/ipv4/tcp_rmem")]);
        cluster.hosts().place(1, &mut setting);
        assert!(setting.status().expect("a shell").success());
        cluster.start_node(1);
        cluster.wait_until_ready();
        assert!(cluster.terminate(1, Duration::from_secs(15)));
        let log = std::fs::read_to_string(cluster.log_path(1)).expect("a log");
        assert_eq!(log.contains(&format!("\"allowed\":{bytes}")), bytes < 4 << 20, "{log}");
    }
}

#[test]
fn a_node_warns_where_values_have_to_be_so_short_that_collections_cannot_grow() {
    for (limit, can_grow) in [("1KiB", false), ("8KiB", true)] {
        let extra = vec![format!("--value-bytes-max={limit}")];
        let mut cluster = Cluster::start(Shape { nodes: 1, extra, ..Shape::default() });
        let mut connection = cluster.resp(1, 7400);
        let mut push = || connection.call(&[b"RPUSH", b"list", &[b'e'; 100]]).expect("a reply");
        assert_eq!((1..=200).all(|length| push() == Value::Integer(length)), can_grow);
        assert!(cluster.terminate(1, Duration::from_secs(15)));
        let log = std::fs::read_to_string(cluster.log_path(1)).expect("a log");
        assert_eq!(log.contains("may not grow"), !can_grow, "with {limit}: {log}");
    }
}

#[test]
fn a_node_without_a_log_does_not_start_beside_one_that_would_be_outdated() {
    let mut cluster = Cluster::start(Shape { nodes: 1, ..shape() });
    cluster.kill(1);
    cluster.shape.durability = "memory";
    let mut refused = cluster.command(1).spawn().expect("the server starts");
    let mut status = None;
    cluster.wait("it ends or serves", DEADLINE, || {
        status = refused.try_wait().expect("a child");
        status.is_some() || cluster.shards(1).is_some()
    });
    let _ = refused.kill().and_then(|()| refused.wait());
    assert_eq!(status.and_then(|status| status.code()), Some(2));
}

/// Sets how many files a node may have open, and returns how many it might before.
fn limit_files(cluster: &Cluster, node: u16, files: u64) -> u64 {
    let (process, resource) = (cluster.process_id(node), libc::RLIMIT_NOFILE);
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointers are null or lead to `limit`, which outlives the calls.
    unsafe {
        assert_eq!(libc::prlimit(process, resource, std::ptr::null(), &mut limit), 0);
        let former = std::mem::replace(&mut limit.rlim_cur, files);
        assert_eq!(libc::prlimit(process, resource, &limit, std::ptr::null_mut()), 0);
        former
    }
}

#[test]
fn a_log_outlasts_a_lack_of_descriptors() {
    let cluster = Cluster::start(Shape { nodes: 1, ..shape() });
    let mut connection = cluster.resp(1, 7400);
    assert!(connection.call(&[b"SET", b"k", b"v"]).expect("a reply").is_ok());
    let former = limit_files(&cluster, 1, 3);
    // Each is too long for what is left of a segment.
    let request = Resp::encode(&[b"SET", b"k", &[b'v'; 100_000]]);
    (0..3).for_each(|_| connection.send(&request).expect("sent"));
    cluster.wait("a segment cannot be made", DEADLINE, || {
        std::fs::read_to_string(cluster.log_path(1)).is_ok_and(|log| log.contains("os error 24"))
    });
    limit_files(&cluster, 1, former);
    (0..3).for_each(|_| drop(connection.receive().expect("a reply")));
    for _ in 0..3 {
        connection.send(&request).expect("sent");
        assert!(connection.receive().expect("a reply").is_ok());
    }
}

#[test]
fn keys_expire_while_their_node_is_down() {
    let mut cluster = Cluster::start(Shape { nodes: 1, ..shape() });
    let now_ms = || std::time::UNIX_EPOCH.elapsed().expect("a date").as_millis() as i64;
    let set = [&b"SET"[..], b"k", b"v", b"PX", b"1500"];
    assert!(cluster.resp(1, 7400).call(&set).expect("a reply").is_ok());
    let due_ms = now_ms() + 1_500;
    cluster.kill(1);
    cluster.wait("the key is due", DEADLINE, || now_ms() > due_ms);
    start_all(&mut cluster);
    let mut connection = cluster.resp(1, 7400);
    assert_eq!(connection.call(&[b"EXISTS", b"k"]).expect("a reply"), Value::Integer(0));
    // Most shards were never written.
    for key in [b"a", b"b", b"c"] {
        let past = (now_ms() - 1_000).to_string();
        connection.call(&[b"SET", key, b"v", b"PXAT", past.as_bytes()]).expect("a reply");
        assert_eq!(connection.call(&[b"EXISTS", key]).expect("a reply"), Value::Integer(0));
    }
}
