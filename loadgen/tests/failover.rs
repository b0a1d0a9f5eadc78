//! What happens during a run is in its report, and so is when which shard served nobody.

mod servers;

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use client::ReadFrom;
use loadgen::{Action, Arrivals, Mode, Options, Pacing, Plan, Second, Shape, run};
use servers::{Act, Cluster, Server, Store, measure, options};

fn plan(at_ms: u64, action: Action) -> Plan {
    Plan { at: Duration::from_millis(at_ms), action }
}

#[test]
fn a_process_is_killed_and_commands_are_run_when_they_are_due() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let mut victim =
        Command::new("sleep").arg("600").stdout(Stdio::null()).spawn().expect("a process");
    let pid = i32::try_from(victim.id()).expect("a process id");
    let report = measure(Options {
        duration: Some(Duration::from_millis(500)),
        requests: None,
        events: vec![
            plan(3_600_000, Action::Run("true".into())),
            plan(200, Action::Kill(pid)),
            plan(100, Action::Run("exit 3".into())),
            plan(0, Action::Run("no-such-program 2>/dev/null".into())),
        ],
        ..options(&server, Mode::Resp)
    });
    let status = victim.wait().expect("an end");
    assert!(!status.success() && status.code().is_none(), "ended by a signal: {status}");
    let [missing, mark, kill, never] = &report.events[..] else { panic!("{:?}", report.events) };
    assert!(missing.outcome.starts_with("failed"), "{missing:?}");
    assert!(mark.at_s >= 0.1 && mark.outcome.contains('3'), "{mark:?}");
    assert!(kill.at_s >= 0.2 && kill.outcome == "killed", "{kill:?}");
    assert!(kill.what.contains(&pid.to_string()));
    assert!(never.outcome.starts_with("not done"), "{never:?}");
    assert!(report.render().contains("kill -9"));
}

#[test]
fn nothing_that_is_due_after_an_interrupt_is_done() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let report = measure(Options {
        events: vec![plan(0, Action::Run("true".into()))],
        stop: Some(Arc::new(AtomicBool::new(true))),
        ..options(&server, Mode::Resp)
    });
    let [never] = &report.events[..] else { panic!("{:?}", report.events) };
    assert!(never.outcome.starts_with("not done"), "{never:?}");
}

/// The second of two servers ends, and the first one takes its slots over after a while.
#[test]
fn the_window_in_which_a_shard_served_nobody_is_in_the_report() {
    let cluster = Cluster::new(8192, None);
    let options = Options {
        pacing: Pacing::Open { shape: Shape::Constant(2000.0), arrivals: Arrivals::Constant },
        requests: None,
        duration: Some(Duration::from_millis(2500)),
        interval: Duration::from_millis(100),
        track_shards: true,
        threads: 2,
        ..options(&cluster.servers[0], Mode::RespCluster)
    };
    let mut rows = 0;
    let mut killed_s = None;
    let mut moved_s = None;
    let report = run(options, &mut |_: &Second| {
        rows += 1;
        let end_s = f64::from(rows) / 10.0;
        if rows >= 8 && killed_s.is_none() {
            cluster.servers[1].kill();
            killed_s = Some(end_s);
        } else if rows >= 14 && moved_s.is_none() {
            cluster.border.store(16_384, Ordering::Relaxed);
            moved_s = Some(end_s);
        }
    })
    .expect("a report");
    let (killed_s, moved_s) = (killed_s.expect("a kill"), moved_s.expect("a move"));
    assert_eq!(report.shards.len(), 2);
    let [_, lost] = &report.shards[..] else { panic!("{:?}", report.shards) };
    assert_eq!(lost.slots, (8192, 16_383));
    // Between the kill and the move nobody could be served, however slow the machine; a row is
    // shown up to a while after its end, which moves both.
    let covers = |window: &loadgen::Window| window.end_s >= moved_s && window.start_s <= moved_s;
    let window = lost.unavailable.iter().find(|window| covers(window));
    let window = window.unwrap_or_else(|| panic!("{:?}", lost.unavailable));
    assert!(window.start_s >= killed_s - 0.5, "{window:?}, killed at {killed_s}");
    assert!(window.recovered);
    assert!(lost.latency.count > 500, "{lost:?}");
    let in_rows: u64 = lost.done.iter().map(|done| u64::from(*done)).sum();
    assert_eq!((in_rows, lost.done.len()), (lost.latency.count, report.seconds.len()));
    assert!(report.render().contains("slots 8192-16383"));
    assert!(report.warnings.iter().any(|text| text.contains("attempts to connect failed")));
    let page = loadgen::page(&[loadgen::Named { name: "run", report: &report }]);
    assert!(page.contains("8192–16383") && page.matches("<svg").count() == 4);
}

fn open_loop(cluster: &Cluster, duration_ms: u64, timeout_ms: u64) -> Options {
    Options {
        pacing: Pacing::Open { shape: Shape::Constant(100.0), arrivals: Arrivals::Constant },
        requests: None,
        duration: Some(Duration::from_millis(duration_ms)),
        timeout: Duration::from_millis(timeout_ms),
        interval: Duration::from_millis(100),
        track_shards: true,
        ..options(&cluster.servers[0], Mode::RespCluster)
    }
}

#[test]
fn a_leader_that_says_that_the_cluster_is_down_is_left_for_its_successor() {
    let cluster = Cluster::new(8192, None);
    let report = run(open_loop(&cluster, 3_000, 3_500), &mut |_| {
        cluster.is_second_cut_off.store(true, Ordering::Relaxed);
        cluster.border.store(16_384, Ordering::Relaxed);
    })
    .expect("a report");
    let windows = &report.shards[1].unavailable;
    assert!(windows.iter().all(|window| window.recovered), "{windows:?}");
}

/// Its connections have room for all requests of the run, and none times out before the end.
#[test]
fn the_window_of_a_leader_that_falls_silent_ends_when_another_leads() {
    let cluster = Cluster::new(8192, None);
    let report = run(open_loop(&cluster, 3_000, 3_500), &mut |_| {
        cluster.is_second_silent.store(true, Ordering::Relaxed);
        cluster.border.store(16_384, Ordering::Relaxed);
    })
    .expect("a report");
    let windows = &report.shards[1].unavailable;
    // It is so short that a busy machine may hide it behind a pause of the generator.
    let has_paused = report.generator.lateness_ns_max > 20_000_000;
    assert!(windows.first().map_or(has_paused, |window| window.recovered), "{windows:?}");
    let unanswered = format!("{} requests got no reply", report.failed());
    assert!(report.warnings.iter().any(|text| text.starts_with(&unanswered)), "{report:?}");
}

#[test]
fn the_successor_of_the_only_leader_is_found_whether_that_ends_or_falls_silent() {
    for falls_silent in [false, true] {
        let cluster = Cluster::new(0, None);
        let report = run(open_loop(&cluster, 2_000, 3_000), &mut |_| {
            match falls_silent {
                true => cluster.is_second_silent.store(true, Ordering::Relaxed),
                false => cluster.servers[1].kill(),
            }
            cluster.border.store(16_384, Ordering::Relaxed);
        })
        .expect("a report");
        assert!(cluster.seen()[0] > 0, "silent: {falls_silent}, {:?}", report.errors);
    }
}

/// Each map that the other server sends names the one that is gone.
#[test]
fn requests_for_a_shard_that_stays_down_time_out() {
    let cluster = Cluster::new(8192, None);
    let options = open_loop(&cluster, 3_000, 600);
    let report = run(options, &mut |_| cluster.servers[1].kill()).expect("a report");
    let errors = &report.errors;
    assert!(errors.not_done - errors.unsent > errors.unsent, "{errors:?}");
}

/// As Coracle lists a shard that has lost two replicas between two shards that have not.
#[test]
fn a_lost_shard_is_told_from_its_neighbours_under_the_same_leader() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let range = move |first: u16, last: u16, holders: u8| {
        let names = (1..=holders).map(|host| format!("*2\r\n$9\r\n127.0.0.{host}\r\n:{port}\r\n"));
        format!("*{}\r\n:{first}\r\n:{last}\r\n{}", 2 + holders, names.collect::<String>())
    };
    let wants_replicas = AtomicBool::new(false);
    let script = move |arguments: &[Vec<u8>]| {
        let reply = match &arguments[0][..] {
            b"READONLY" => {
                wants_replicas.store(true, Ordering::Relaxed);
                "+OK\r\n".to_owned()
            }
            b"CLUSTER" if wants_replicas.swap(false, Ordering::Relaxed) => {
                let ranges = [(0, 0, 1), (1, 4_095, 2), (4_096, 8_191, 1), (8_192, 16_383, 2)];
                format!("*4\r\n{}", ranges.map(|(from, to, count)| range(from, to, count)).concat())
            }
            b"CLUSTER" => format!("*1\r\n{}", range(0, 16_383, 1)),
            _ if proto::slot::slot_of(&arguments[1]) / 4_096 == 1 => "-CLUSTERDOWN\r\n".to_owned(),
            _ => "$-1\r\n".to_owned(),
        };
        Act::Say(reply.into_bytes())
    };
    let server = Server::on(listener, Arc::new(script));
    let report = measure(Options {
        read_share: 1.0,
        requests: None,
        duration: Some(Duration::from_secs(1)),
        track_shards: true,
        ..options(&server, Mode::RespCluster)
    });
    let shards: Vec<_> = report.shards.iter().map(|it| (it.slots, it.latency.count > 0)).collect();
    assert_eq!(shards, [((0, 4_095), true), ((4_096, 8_191), false), ((8_192, 16_383), true)]);
}

/// Maps may go on naming a replica that is dead.
#[test]
fn reads_go_to_the_replicas_that_live() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let name = |listener: &TcpListener| {
        let port = listener.local_addr().expect("an address").port();
        format!("*2\r\n$9\r\n127.0.0.1\r\n:{port}\r\n")
    };
    let map = format!("*1\r\n*4\r\n:0\r\n:16383\r\n{}", listeners.each_ref().map(name).concat());
    let script = Arc::new(move |arguments: &[Vec<u8>]| match &arguments[0][..] {
        b"CLUSTER" => Act::Say(map.clone().into_bytes()),
        b"READONLY" => Act::Say(b"+OK\r\n".to_vec()),
        _ => Act::Say(b"$-1\r\n".to_vec()),
    });
    let [leader, replica] = listeners.map(|listener| Server::on(listener, script.clone()));
    let options = Options {
        read_from: ReadFrom::Replica,
        read_share: 1.0,
        pacing: Pacing::Open { shape: Shape::Constant(1_000.0), arrivals: Arrivals::Constant },
        requests: None,
        duration: Some(Duration::from_secs(2)),
        interval: Duration::from_millis(100),
        ..options(&leader, Mode::RespCluster)
    };
    let report = run(options, &mut |_| replica.kill()).expect("a report");
    assert!(report.errors.connections_lost > 0, "{:?}", report.errors);
    // Half of them would wait for the next map, 50 ms on average. A slow machine is the generator's
    // own lateness as well.
    let slow = report.read_histogram.count_between(25_000_000, u64::MAX >> 1);
    assert!(slow < 300 + report.generator.late_sends, "{slow} reads have waited");
}

/// A server of all slots that leaves the request with this number, and all later ones, unanswered.
fn falls_silent_at(number: u64) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let map = format!("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$9\r\n127.0.0.1\r\n:{port}\r\n");
    let (store, seen) = (Store::default(), AtomicU64::new(0));
    let script = move |arguments: &[Vec<u8>]| {
        if servers::is(arguments, "CLUSTER") {
            return Act::Say(map.clone().into_bytes());
        }
        if servers::is(arguments, "READONLY") {
            return Act::Say(b"+OK\r\n".to_vec());
        }
        match seen.fetch_add(1, Ordering::Relaxed) + 1 < number {
            true => Act::Say(store.reply(arguments)),
            false => Act::Ignore,
        }
    };
    Server::on(listener, Arc::new(script))
}

#[test]
fn the_wait_for_a_lost_reply_of_a_cluster_is_no_idle_time_of_the_generator() {
    let server = falls_silent_at(2_000);
    let (timeout, requests) = (Duration::from_secs(2), Some(2_000));
    let base = Options { threads: 1, connections: 1, ..options(&server, Mode::RespCluster) };
    let report = measure(Options { timeout, requests, ..base });
    assert_eq!((report.all.count + report.failed(), report.errors.timeouts), (2_000, 1));
    let generator = &report.generator;
    let cpu_s = generator.cpu_ns_per_operation * report.all.count as f64 / 1e9;
    let (loaded_s, end_s) =
        (cpu_s / generator.busiest_thread, report.seconds.last().expect("a row").end_s);
    assert!(end_s - loaded_s > 0.1, "{loaded_s} s of {end_s} s");
}

/// The last request fails in the drain, as a read does that has waited for a dead replica.
#[test]
fn a_shard_is_down_to_the_end_only_if_it_was_while_requests_were_due() {
    for (duration, requests) in [(Some(Duration::from_millis(500)), None), (None, Some(50))] {
        for (silent_at, is_down) in [(50, false), (1, true)] {
            let server = falls_silent_at(silent_at);
            let shape = Shape::Constant(100.0);
            let report = measure(Options {
                pacing: Pacing::Open { shape, arrivals: Arrivals::Constant },
                duration,
                requests,
                connections: 1,
                timeout: Duration::from_secs(1),
                track_shards: true,
                ..options(&server, Mode::RespCluster)
            });
            assert!(report.failed() > 0, "{requests:?}, silent at {silent_at}");
            let windows = &report.shards[0].unavailable;
            let last = windows.iter().find(|window| !window.recovered);
            assert_eq!(last.is_some(), is_down, "{requests:?}: {windows:?}");
            assert!(last.is_none_or(|window| window.end_s < 0.6), "{requests:?}: {windows:?}");
        }
    }
}
