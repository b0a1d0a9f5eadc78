//! The search for the highest rate that meets goals, against a server that says yes and no by a
//! script: one word for each trial.

mod servers;

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use loadgen::{BoundedBy, Mode, Options, SearchOptions, Verdict, Writes, search};
use servers::{Act, Server, is_probe, options};

/// A server that answers in the trials for which `good` says so and refuses in the others. Each
/// trial begins with a probe.
fn server(good: &'static [bool]) -> (Server, Arc<AtomicUsize>) {
    let trials = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&trials);
    let server = Server::new(move |arguments| {
        if is_probe(arguments) {
            counted.fetch_add(1, Ordering::Relaxed);
            return Act::Say(b"$-1\r\n".to_vec());
        }
        match good.get(counted.load(Ordering::Relaxed) - 1) {
            Some(true) => Act::Say(b"$-1\r\n".to_vec()),
            _ => Act::Say(b"-OOM no more\r\n".to_vec()),
        }
    });
    (server, trials)
}

fn short(server: &Server) -> Options {
    Options {
        read_share: 1.0,
        requests: None,
        duration: Some(Duration::from_millis(100)),
        ..options(server, Mode::Resp)
    }
}

fn goals(trials_max: u32) -> SearchOptions {
    let goals = vec!["errors=0".parse().expect("a goal")];
    SearchOptions { goals, start: 1000.0, trials_max, precision: 0.2 }
}

#[test]
fn the_highest_rate_without_a_refusal_is_found_by_doubling_and_bisection() {
    let (server, _) = server(&[true, true, false, false, true]);
    let mut rates = Vec::new();
    let outcome = search(&short(&server), &goals(20), &mut |trial| {
        rates.push(trial.rate);
        assert!(!trial.line().is_empty());
    })
    .expect("an outcome");
    assert_eq!(rates, [1000.0, 2000.0, 4000.0, 3000.0, 2500.0]);
    assert_eq!((outcome.rate, outcome.bounded_by), (Some(2500.0), BoundedBy::Server));
    assert_eq!(outcome.best().expect("a report").setting.rate, Some(2500.0));
    assert_eq!(outcome.trials[2].verdict, Verdict::Missed);
    assert!(outcome.trials[2].missed[0].contains("100.000 % failed"), "{:?}", outcome.trials[2]);
    assert!(outcome.render().contains("2500 op/s meet errors=0"));
    assert!(!outcome.to_json().expect("a text").contains("its rate is a lower bound"));
    let json: serde_json::Value =
        serde_json::from_str(&outcome.to_json().expect("a text")).expect("JSON");
    assert_eq!((&json["rate"], &json["bounded_by"]), (&2500.0.into(), &"server".into()));
    assert_eq!(json["trials"][3]["verdict"], "missed");
}

#[test]
fn a_server_that_meets_a_goal_at_no_rate_is_said_to() {
    let (server, trials) = server(&[]);
    let outcome = search(&short(&server), &goals(30), &mut |_| {}).expect("an outcome");
    assert_eq!((outcome.rate, outcome.bounded_by), (None, BoundedBy::Server));
    assert!(outcome.best().is_none());
    assert!(trials.load(Ordering::Relaxed) <= 12);
}

#[test]
fn no_quantile_is_judged_by_a_trial_that_has_too_few_requests_for_it() {
    let (server, _) = server(&[]);
    let wanted = SearchOptions { goals: vec!["p99=1s".parse().expect("a goal")], ..goals(30) };
    let outcome = search(&short(&server), &wanted, &mut |_| {}).expect("an outcome");
    let rates: Vec<_> = outcome.trials.iter().map(|trial| trial.rate).collect();
    assert_eq!(rates, [1000.0, 500.0, 300.0]);
    for trial in &outcome.trials {
        assert!(trial.report.failed() > 200, "{}", trial.line());
    }
    assert!(outcome.render().contains("below 300 op/s"), "{}", outcome.render());
}

#[test]
fn a_server_that_refuses_a_share_at_any_rate_does_not_pass_by_a_trial_of_few_requests() {
    for goal in ["errors=0", "errors=0.5%"] {
        let requests = AtomicUsize::new(0);
        let server = Server::new(move |_| match requests.fetch_add(1, Ordering::Relaxed) % 40 {
            39 => Act::Say(b"-OOM no more\r\n".to_vec()),
            _ => Act::Say(b"$-1\r\n".to_vec()),
        });
        let goals = vec![goal.parse().expect("a goal")];
        let wanted = SearchOptions { goals, trials_max: 30, ..goals_from(2000.0) };
        let outcome = search(&short(&server), &wanted, &mut |_| {}).expect("an outcome");
        assert_eq!(outcome.rate, None, "{}", outcome.render());
    }
}

#[test]
fn the_search_ends_with_its_trials() {
    let (server, trials) = server(&[true; 50]);
    let outcome = search(&short(&server), &goals(4), &mut |_| {}).expect("an outcome");
    assert_eq!((outcome.rate, outcome.bounded_by), (Some(8000.0), BoundedBy::Trials));
    assert_eq!(trials.load(Ordering::Relaxed), 4);
    let compared =
        loadgen::Report::from_json(&outcome.to_json().expect("a text")).expect("a report");
    assert!(compared.warnings.iter().any(|text| text.contains("its rate is a lower bound")));
}

#[test]
fn no_trial_writes_the_keys_of_the_one_before() {
    for writes in [Writes::Update, Writes::Insert] {
        let written = Arc::new(Mutex::new(Vec::new()));
        let noted = Arc::clone(&written);
        let server = Server::new(move |arguments| {
            if is_probe(arguments) {
                return Act::Say(b"$-1\r\n".to_vec());
            }
            noted.lock().expect("a lock").push(arguments[1].clone());
            Act::Say(b"+OK\r\n".to_vec())
        });
        let options = Options { read_share: 0.0, keys: 1_000_000_000, writes, ..short(&server) };
        search(&options, &goals(3), &mut |_| {}).expect("an outcome");
        let written = written.lock().expect("a lock");
        let repeated = written.len() - written.iter().collect::<HashSet<_>>().len();
        assert!(written.len() > 100 && repeated < 5, "{writes:?}: {repeated} of {}", written.len());
    }
}

#[test]
fn refusals_are_the_servers_failure_also_where_the_generator_misses_another_goal() {
    let requests = AtomicUsize::new(0);
    let server = Server::new(move |_| match requests.fetch_add(1, Ordering::Relaxed) % 3 {
        2 => Act::Say(b"-OOM no more\r\n".to_vec()),
        _ => Act::Say(b"$-1\r\n".to_vec()),
    });
    let goals = vec!["p50=10ns".parse().expect("a goal")];
    let wanted = SearchOptions { goals, ..goals_from(1000.0) };
    let outcome = search(&short(&server), &wanted, &mut |_| {}).expect("an outcome");
    assert_eq!(outcome.trials[0].verdict, Verdict::Missed);
}

#[test]
fn a_server_that_is_behind_at_the_end_has_not_kept_up_however_many_errors_are_allowed() {
    let requests = AtomicUsize::new(0);
    let server = Server::new(move |_| match requests.fetch_add(1, Ordering::Relaxed) {
        ..100 => Act::Say(b"$-1\r\n".to_vec()),
        _ => Act::Ignore,
    });
    let (duration, timeout) = (Some(Duration::from_millis(500)), Duration::from_secs(1));
    let wanted = SearchOptions { goals: vec!["errors=99%".parse().expect("a goal")], ..goals(1) };
    let options = Options { duration, timeout, ..short(&server) };
    let outcome = search(&options, &wanted, &mut |_| {}).expect("an outcome");
    assert_eq!(outcome.rate, None, "{}", outcome.trials[0].line());
}

#[test]
fn a_trial_in_which_nothing_was_due_meets_no_goal() {
    let (server, _) = server(&[true; 50]);
    let options = Options { connections: 1, warmup: Duration::from_millis(200), ..short(&server) };
    let outcome = search(&options, &goals_from(1.0), &mut |_| {}).expect("an outcome");
    assert_eq!((outcome.trials[0].report.all.count, outcome.rate), (0, None));
}

#[test]
fn a_search_whose_server_ends_keeps_what_it_has_found() {
    let (server, _) = server(&[true; 50]);
    let outcome = search(&short(&server), &goals(20), &mut |_| server.kill()).expect("an outcome");
    assert_eq!(outcome.rate, Some(1000.0));
    assert_eq!(outcome.bounded_by, BoundedBy::Trials);
    assert!(outcome.render().contains("could not be made"), "{}", outcome.render());
}

fn goals_from(start: f64) -> SearchOptions {
    SearchOptions { start, ..goals(1) }
}
