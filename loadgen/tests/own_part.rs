//! The generator's own part of latencies: a pause of its own is in it, and a pause of the server
//! never is. All bounds are lower ones: on a slow machine pauses last longer, not less.

mod servers;

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use loadgen::{LatencyParts, Named, Report};
use servers::{Act, Server, Store, is, is_probe};

const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_NS: u64 = PAUSE.as_nanos() as u64;
/// By this request the kernel has long begun to stamp.
const LATE_REQUEST: u64 = 5_000;

/// Who stands still when a request has reached the server.
#[derive(Clone, Copy)]
enum Paused {
    Generator,
    Server,
}

fn signal(pid: u32, signal: i32) {
    // SAFETY: the call touches no memory.
    assert_eq!(unsafe { libc::kill(pid as i32, signal) }, 0);
}

/// Stops a process, and returns when all its threads have.
fn stop(pid: u32) {
    signal(pid, libc::SIGSTOP);
    let is_stopped = |thread: std::fs::DirEntry| {
        let status = std::fs::read_to_string(thread.path().join("status"));
        status.map_or(true, |status| status.contains("State:\tT"))
    };
    let threads = || std::fs::read_dir(format!("/proc/{pid}/task")).expect("it is there").flatten();
    let began = Instant::now();
    while !threads().all(is_stopped) {
        assert!(began.elapsed() < Duration::from_secs(30), "it does not stop");
        std::thread::yield_now();
    }
}

/// Runs the program with one connection against a server that leads all slots, with a pause
/// between the arrival of a request and its reply.
fn run(paused: Paused, request: u64, flags: &str) -> (Report, LatencyParts) {
    let (generator, address) = (Arc::new(OnceLock::new()), Arc::new(OnceLock::new()));
    let (store, seen) = (Store::default(), AtomicU64::new(0));
    let (pid, own_address) = (Arc::clone(&generator), Arc::clone(&address));
    let server = Server::new(move |arguments| {
        if is(arguments, "CLUSTER") {
            return Act::Say(all_slots(*own_address.wait()));
        }
        if !is_probe(arguments) && seen.fetch_add(1, Ordering::Relaxed) == request {
            pause(paused, *pid.wait());
        }
        Act::Say(store.reply(arguments))
    });
    address.get_or_init(|| server.address.port);
    let child = Command::new(env!("CARGO_BIN_EXE_coracle-loadgen"))
        .args(["--addr", &server.address.to_string(), "--own-part", "--json", "-", "--quiet"])
        .args(["--connections", "1", "--warmup", "0s", "--timeout", "30s"])
        .args(flags.split(' '))
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program runs");
    generator.get_or_init(|| child.id());
    let output = child.wait_with_output().expect("it ends");
    let report = Report::from_json(&String::from_utf8_lossy(&output.stdout)).expect("a report");
    let parts = report.parts.clone().expect("they were asked for");
    assert_eq!((parts.own.count, parts.rest.count), (report.all.count, report.all.count));
    let error = (parts.own.mean_ns + parts.rest.mean_ns) / report.all.mean_ns - 1.0;
    assert!(error.abs() < 0.01, "the parts do not add up to the whole: {parts:?}");
    (report, parts)
}

fn pause(paused: Paused, generator: u32) {
    match paused {
        Paused::Server => std::thread::sleep(PAUSE),
        Paused::Generator => {
            stop(generator);
            std::thread::spawn(move || {
                std::thread::sleep(PAUSE);
                signal(generator, libc::SIGCONT);
            });
        }
    }
}

fn all_slots(port: u16) -> Vec<u8> {
    format!("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$9\r\n127.0.0.1\r\n:{port}\r\n").into_bytes()
}

/// Open loops whose requests are all due in the first half of a pause that begins with them.
fn open_loops(trace: &tempfile::NamedTempFile) -> [String; 3] {
    let lines: String = (0..500).map(|key| format!("0,key{key},10,get,0\n")).collect();
    std::fs::write(trace, lines).expect("written");
    let trace = format!("--trace {}", trace.path().display());
    ["--protocol resp", "--protocol resp-cluster", &trace]
        .map(|way| format!("{way} --rate 1000 --duration 500ms"))
}

#[test]
fn a_reply_that_lies_unread_is_the_generators_own_part() {
    let (report, parts) = run(Paused::Generator, LATE_REQUEST, "--requests 6000");
    assert!(parts.own.max_ns > PAUSE_NS / 2, "{parts:?}");
    assert!(report.all.max_ns >= PAUSE_NS, "the latency has it all the same");
    let own_row = report.render().lines().find(|line| line.starts_with("own ")).map(str::to_owned);
    assert!(own_row.is_some_and(|row| row.contains(" 6000 ")), "{}", report.render());
    let page = loadgen::page(&[Named { name: "run", report: &report }]);
    assert!(page.contains("own part"), "{page}");
}

#[test]
fn a_request_that_is_taken_up_late_is_the_generators_own_part() {
    let trace = tempfile::NamedTempFile::new().expect("a file");
    for flags in open_loops(&trace) {
        let (_, parts) = run(Paused::Generator, 0, &flags);
        assert!(parts.own.p90_ns > PAUSE_NS / 4, "{flags}: {parts:?}");
    }
}

#[test]
fn a_pause_of_the_server_is_not_the_generators_also_for_requests_that_find_no_room() {
    let (_, parts) = run(Paused::Server, LATE_REQUEST, "--requests 6000");
    assert!(parts.rest.max_ns >= PAUSE_NS, "{parts:?}");
    let trace = tempfile::NamedTempFile::new().expect("a file");
    for flags in open_loops(&trace) {
        let (_, parts) = run(Paused::Server, 0, &format!("{flags} --pipeline 1"));
        assert!(parts.rest.p50_ns > PAUSE_NS / 4, "{flags}: {parts:?}");
    }
}
