//! Loads whose rate changes: each stage offers what it says, and each row what its stage does.

mod servers;

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use loadgen::{Arrivals, Mode, Options, Pacing, Trace};
use servers::{Act, Server, Store, is_probe, measure, options, settled};

#[test]
fn every_stage_and_every_row_offers_what_its_rate_says() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let shape: loadgen::Shape = "steps:1000,4000,500@400ms".parse().expect("a shape");
    let report = measure(Options {
        pacing: Pacing::Open { shape: shape.clone(), arrivals: Arrivals::Constant },
        duration: shape.length(),
        requests: None,
        warmup: Duration::from_millis(200),
        interval: Duration::from_millis(100),
        threads: 2,
        ..options(&server, Mode::Resp)
    });
    assert_eq!(settled(&report), 400 + 1600 + 200);
    assert_eq!(report.setting.shape.as_deref(), Some("steps:1000,4000,500@0.4s"));
    let about = |left: f64, right: f64| (left - right).abs() < right * 1e-6;
    assert_eq!(report.stages.len(), 3);
    for (stage, rate) in report.stages.iter().zip([1000.0, 4000.0, 500.0]) {
        assert!(about(stage.offered, rate), "{stage:?}");
        assert!(about(stage.end_s - stage.start_s, 0.4), "{stage:?}");
    }
    // Every request that was due in the measured time ended in one of the stages; what the
    // warm-up left over is no part of their latencies.
    let in_stages: u64 = report.stages.iter().map(|stage| stage.latency.count).sum();
    assert_eq!(in_stages, report.all.count);
    let rows: Vec<_> = report.seconds.iter().filter(|row| row.phase == "measured").collect();
    assert_eq!(rows.len(), 12);
    for (number, row) in rows.iter().enumerate() {
        let rate = [1000.0, 4000.0, 500.0][number / 4];
        assert!(about(row.offered.expect("an open loop"), rate), "{row:?}");
    }
    let warm_up = report.seconds.iter().find(|row| row.phase == "warm-up").expect("a warm-up");
    assert!(about(warm_up.offered.expect("an open loop"), 1000.0), "{warm_up:?}");
    assert!(report.render().contains("offered/s"));
    assert!(report.render_over_time().lines().count() > 14);
}

#[test]
fn a_last_stage_offers_what_was_due_in_it_also_where_its_last_reply_is_lost() {
    for mode in [Mode::Resp, Mode::RespCluster] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let map = servers::slots(&[listener.local_addr().expect("an address").into()], 16_384);
        let reads = AtomicU64::new(0);
        let script = move |arguments: &[Vec<u8>]| match servers::is(arguments, "CLUSTER") {
            true => Act::Say(map.clone()),
            false if is_probe(arguments) || reads.fetch_add(1, Ordering::Relaxed) < 199 => {
                Act::Say(b"$-1\r\n".to_vec())
            }
            false => Act::Ignore,
        };
        let server = Server::on(listener, Arc::new(script));
        let shape = "steps:1000,1000@30s".parse().expect("a shape");
        let report = measure(Options {
            pacing: Pacing::Open { shape, arrivals: Arrivals::Constant },
            requests: Some(200),
            timeout: Duration::from_secs(1),
            read_share: 1.0,
            ..options(&server, mode)
        });
        let [stage] = &report.stages[..] else { panic!("{:?}", report.stages) };
        assert!((stage.offered - 1000.0).abs() < 1.0 && report.failed() > 0, "{mode:?}: {stage:?}");
    }
}

#[test]
fn a_stage_offers_its_rate_also_where_its_backlog_outlasts_the_last_request_due() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let lines = "0,a,1,get\n".repeat(2000);
    let trace = Arc::new(Trace::read(lines.as_bytes(), "t", 2000).expect("a trace"));
    for (requests, trace) in [(Some(2000), None), (None, Some(trace))] {
        // All are due within 200 µs, which no server keeps up with.
        let shape = "steps:10M,1@1h".parse().expect("a shape");
        let report = measure(Options {
            pacing: Pacing::Open { shape, arrivals: Arrivals::Constant },
            requests,
            trace,
            ..options(&server, Mode::Resp)
        });
        let [stage] = &report.stages[..] else { panic!("{:?}", report.stages) };
        assert!((stage.offered - 1e7).abs() < 1e3, "{requests:?}: {stage:?}");
    }
}

#[test]
fn no_more_is_offered_than_was_asked_for_however_long_the_last_reply_takes() {
    let server = Server::new(|arguments| {
        if !is_probe(arguments) {
            std::thread::sleep(Duration::from_millis(10));
        }
        Act::Say(b"$-1\r\n".to_vec())
    });
    let shape = "steps:1000,1000@1s".parse().expect("a shape");
    let report = measure(Options {
        pacing: Pacing::Open { shape, arrivals: Arrivals::Constant },
        requests: Some(50),
        warmup: Duration::from_millis(20),
        connections: 1,
        read_share: 1.0,
        ..options(&server, Mode::Resp)
    });
    let rows = report.seconds.iter().filter(|row| row.phase == "measured");
    let offered: f64 = rows.map(|row| row.offered.unwrap_or(0.0) * (row.end_s - row.start_s)).sum();
    assert!((offered - 50.0).abs() < 1.0, "{offered}");
}

#[test]
fn a_thread_that_ends_in_the_warm_up_has_used_no_measured_time() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let shape = "steps:100,100@1s".parse().expect("a shape");
    let report = measure(Options {
        pacing: Pacing::Open { shape, arrivals: Arrivals::Constant },
        requests: Some(2),
        warmup: Duration::from_secs(3),
        threads: 2,
        ..options(&server, Mode::Resp)
    });
    // Both requests are those of the first thread's connections.
    assert_eq!(report.generator.threads[1], Default::default());
}

#[test]
fn a_closed_loop_offers_nothing_and_has_no_stages() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let report = measure(options(&server, Mode::Resp));
    assert!(report.seconds.iter().all(|row| row.offered.is_none()));
    assert!(report.stages.is_empty());
}

/// Nobody sends within a nanosecond: with that limit every send is late, and the report says so
/// in every form.
#[test]
fn a_generator_that_is_late_says_so() {
    let store = std::sync::Arc::new(Store::default());
    let kept = std::sync::Arc::clone(&store);
    let server = Server::new(move |arguments| Act::Say(kept.reply(arguments)));
    let options = Options {
        pacing: Pacing::Open {
            shape: loadgen::Shape::Constant(2000.0),
            arrivals: Arrivals::Constant,
        },
        duration: Some(Duration::from_millis(500)),
        requests: None,
        late_after: Duration::from_nanos(1),
        ..options(&server, Mode::Resp)
    };
    let report = measure(options);
    assert!(report.generator.late_share > 0.9, "{:?}", report.generator);
    assert!(report.generator.is_bottleneck);
    assert!(report.render().contains("the load generator was late"));
    let json: serde_json::Value =
        serde_json::from_str(&report.to_json().expect("a text")).expect("JSON");
    assert_eq!(json["generator"]["is_bottleneck"], true);
    assert!(json["warnings"][0].as_str().is_some_and(|text| text.contains("late")));
}

fn silent_server() -> Server {
    Server::new(|arguments| match is_probe(arguments) {
        true => Act::Say(b"$-1\r\n".to_vec()),
        false => Act::Ignore,
    })
}

#[test]
fn what_ends_after_the_run_belongs_to_its_last_stage_and_to_none_that_never_began() {
    let server = silent_server();
    let shape = "steps:100,200,300@200ms".parse().expect("a shape");
    let report = measure(Options {
        pacing: Pacing::Open { shape, arrivals: Arrivals::Constant },
        duration: Some(Duration::from_millis(200)),
        requests: None,
        interval: Duration::from_millis(100),
        timeout: Duration::from_millis(700),
        ..options(&server, Mode::Resp)
    });
    assert_eq!(report.stages.len(), 1, "{:?}", report.stages);
}

#[test]
fn a_pause_between_two_requests_is_no_stall_of_the_server() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let report = measure(Options {
        pacing: Pacing::Open { shape: loadgen::Shape::Constant(1.0), arrivals: Arrivals::Constant },
        connections: 1,
        requests: Some(3),
        timeout: Duration::from_millis(250),
        ..options(&server, Mode::Resp)
    });
    assert_eq!(settled(&report), 3);
}

#[test]
fn no_more_requests_count_as_unsent_than_were_asked_for() {
    let server = silent_server();
    let report = measure(Options {
        pacing: Pacing::Open { shape: loadgen::Shape::Constant(1e5), arrivals: Arrivals::Constant },
        connections: 1,
        requests: Some(5_000),
        timeout: Duration::from_millis(200),
        ..options(&server, Mode::Resp)
    });
    assert_eq!(settled(&report), 5_000);
}
