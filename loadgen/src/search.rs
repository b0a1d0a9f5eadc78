//! The search for the highest rate that meets a set of goals.
//!
//! Short trials in an open loop: the rate doubles until a trial misses a goal (or is halved until
//! one meets them), then the gap is bisected until it is narrow enough. The number of trials is
//! bounded, and each of them ends by itself, so the search does, too.
//!
//! A quantile says nothing where hardly a request lies beyond it, and halving would end at a rate
//! at which a trial is lucky. The same holds for a server that refuses a small share at any rate.
//! So trials at low rates last longer, and lower ones are not tried.
//!
//! A trial that missed a goal while the generator itself was late or had no core to run on says
//! nothing about the server. It is made once more; if that says no more, the rate bounds the
//! search as one that was missed does, but the outcome names the generator as what bounds it.
//!
//! [`Bisection`] decides which rate is next and knows neither servers nor time; [`search`] makes
//! the trials.

use std::time::Duration;

use serde::Serialize;

use crate::goal::Goal;
use crate::options::{Options, Pacing};
use crate::report::Report;
use crate::run::{Error, run};
use crate::second::{latency, milliseconds};
use crate::shape::{RATE_MAX, Shape};

/// Lowest rate that is tried, in requests a second.
const RATE_MIN: f64 = 1.0;
/// How long a trial is unless the options say so.
const TRIAL_DURATION: Duration = Duration::from_secs(3);
/// How many times as long it may be for the sake of a quantile, or of rare errors.
const STRETCH_MAX: f64 = 10.0;
/// Part of a core's time, waits for one included, above which a trial that missed its goals is
/// the generator's.
const BUSY_SHARE: f64 = 0.9;
/// How often a rate is tried at which the generator was the bottleneck.
const ATTEMPTS_MAX: u32 = 2;

/// What to search for, and how.
#[derive(Clone, Debug)]
pub struct SearchOptions {
    /// What a rate must meet.
    pub goals: Vec<Goal>,
    /// The first rate, in requests a second.
    pub start: f64,
    /// Most trials.
    pub trials_max: u32,
    /// The search ends when the lowest rate that misses is no further above the highest that
    /// meets than this part of it.
    pub precision: f64,
}

/// What became of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// All goals were met.
    Met,
    /// A goal was missed, by the server.
    Missed,
    /// A goal was missed, and the generator may be the reason.
    GeneratorLimited,
}

/// What keeps the rate from being higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BoundedBy {
    /// The server missed the goals at a rate just above.
    Server,
    /// The generator could not tell.
    Generator,
    /// The number of trials, the highest rate there is, the user, or a trial that failed.
    Trials,
}

/// Which rate is tried next.
#[derive(Clone, Debug)]
struct Bisection {
    met: Option<f64>,
    missed: Option<(f64, BoundedBy)>,
    next: f64,
    rate_min: f64,
    precision: f64,
    attempts: u32,
}

impl Bisection {
    fn new(start: f64, rate_min: f64, precision: f64) -> Bisection {
        let next = start.max(rate_min);
        Bisection { met: None, missed: None, next, rate_min, precision, attempts: 0 }
    }

    /// The rate of the next trial; nothing once more trials would not tell more.
    fn next(&self) -> Option<f64> {
        match (self.met, self.missed) {
            (Some(met), Some((missed, _))) if missed <= met * (1.0 + self.precision) => None,
            (Some(met), None) if met >= RATE_MAX => None,
            (None, Some((missed, _))) if missed <= self.rate_min => None,
            _ => Some(self.next),
        }
    }

    fn judge(&mut self, verdict: Verdict) {
        let rate = self.next;
        match verdict {
            Verdict::Met => self.met = Some(rate),
            Verdict::Missed => self.missed = Some((rate, BoundedBy::Server)),
            Verdict::GeneratorLimited => {
                self.attempts += 1;
                if self.attempts < ATTEMPTS_MAX {
                    return;
                }
                self.missed = Some((rate, BoundedBy::Generator));
            }
        }
        self.attempts = 0;
        self.next = match (self.met, self.missed) {
            (Some(met), Some((missed, _))) => (met + missed) / 2.0,
            (Some(met), None) => (met * 2.0).min(RATE_MAX),
            (None, Some((missed, _))) => (missed / 2.0).max(self.rate_min),
            (None, None) => rate,
        };
    }

    /// What keeps the rate from being higher.
    fn bounded_by(&self) -> BoundedBy {
        match (self.next(), self.missed) {
            (None, Some((_, by))) => by,
            _ => BoundedBy::Trials,
        }
    }
}

/// One trial.
#[derive(Clone, Debug, Serialize)]
pub struct Trial {
    /// Requests due per second.
    pub rate: f64,
    /// What became of it.
    pub verdict: Verdict,
    /// Which goals were missed, and by what.
    pub missed: Vec<String>,
    /// How the generator may be the reason for that.
    pub generator: Vec<String>,
    /// What was measured.
    pub report: Report,
}

impl Trial {
    fn judge(rate: f64, goals: &[Goal], report: Report) -> Trial {
        let keeping_up = Goal::keeping_up(&report);
        let goals = goals.iter().chain([&keeping_up]);
        let missed: Vec<&Goal> = goals.filter(|goal| goal.missed_by(&report).is_some()).collect();
        let generator = limits(&missed, &report);
        let mut missed: Vec<_> = missed.iter().filter_map(|goal| goal.missed_by(&report)).collect();
        if missed.is_empty() && report.all.count == 0 {
            missed.push("no request was measured".into());
        }
        let verdict = match (missed.is_empty(), generator.is_empty()) {
            (true, _) => Verdict::Met,
            (false, true) => Verdict::Missed,
            (false, false) => Verdict::GeneratorLimited,
        };
        Trial { rate, verdict, missed, generator, report }
    }

    /// The verdict with its reasons.
    pub(crate) fn verdict_in_words(&self) -> String {
        match self.verdict {
            Verdict::Met => "met".to_owned(),
            Verdict::Missed => format!("missed ({})", self.missed.join(", ")),
            Verdict::GeneratorLimited => format!(
                "not the server's ({}): {}",
                self.missed.join(", "),
                self.generator.join("; ")
            ),
        }
    }

    /// The trial in a line.
    pub fn line(&self) -> String {
        let (all, verdict) = (&self.report.all, self.verdict_in_words());
        format!(
            "{:>12.0} op/s offered {:>12.0} answered  p50 {:>10}  p99 {:>10}  p99.9 {:>10}  \
             max {:>10}  failed {}  {verdict}",
            self.rate,
            self.report.throughput,
            latency(all.p50_ns),
            latency(all.p99_ns),
            latency(all.p999_ns),
            latency(all.max_ns),
            self.report.failed(),
        )
    }
}

/// How the generator may be the reason that goals were missed. Nothing if the server missed one.
fn limits(missed: &[&Goal], report: &Report) -> Vec<String> {
    let generator = &report.generator;
    let need = generator.threads.iter().map(|thread| thread.cpu + thread.waited);
    let need = need.fold(0.0, f64::max);
    let (late, due) = (generator.late_sends, report.all.count + report.failed());
    let was_too_late = |goal: &&Goal| goal.may_be_missed_by_lateness(report);
    let is_excused = |goal: &&Goal| {
        goal.may_be_the_generators(report) && (need > BUSY_SHARE || was_too_late(goal))
    };
    let mut limits = Vec::new();
    if missed.is_empty() || !missed.iter().all(is_excused) {
        return limits;
    }
    if need > BUSY_SHARE {
        limits.push(format!("a thread of the generator needed {:.0} % of a core", need * 100.0));
    }
    if missed.iter().any(was_too_late) {
        limits.push(format!(
            "{} of {due} requests were sent more than {} late",
            late,
            milliseconds(generator.late_after_ns)
        ));
    }
    limits
}

/// What a search found.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    /// The version of this program.
    pub version: String,
    /// What was asked for.
    pub goals: Vec<String>,
    /// The highest rate that met all goals, in requests a second.
    pub rate: Option<f64>,
    /// The lowest at which a trial has enough requests for the goals.
    pub rate_min: f64,
    /// What keeps it from being higher.
    pub bounded_by: BoundedBy,
    /// Why the next trial could not be made, if that ended the search.
    pub error: Option<String>,
    /// Each trial, in order.
    pub trials: Vec<Trial>,
}

impl Outcome {
    /// The report of the highest rate that met all goals.
    pub fn best(&self) -> Option<&Report> {
        let met = self.trials.iter().filter(|trial| trial.verdict == Verdict::Met);
        met.max_by(|left, right| left.rate.total_cmp(&right.rate)).map(|trial| &trial.report)
    }

    /// The outcome in words.
    pub fn render(&self) -> String {
        let goals = self.goals.join(", ");
        let trials = self.trials.len();
        let rate = match self.rate {
            None => format!("no rate met {goals} in {trials} trials"),
            Some(rate) => format!("{rate:.0} op/s meet {goals}, found in {trials} trials"),
        };
        let bound = match self.bounded_by {
            BoundedBy::Server => "the server misses a goal just above",
            BoundedBy::Generator => {
                "the load generator, and not the server, ended the search: the server may do more; \
                 give the generator more threads, or CPUs of its own"
            }
            BoundedBy::Trials => "the search ended before it met a bound: the server may do more",
        };
        match (self.rate, self.bounded_by, &self.error) {
            (.., Some(error)) => format!("{rate}\nthe next trial could not be made: {error}\n"),
            (None, BoundedBy::Server, _) if self.rate_min > RATE_MIN => format!(
                "{rate}\nbelow {:.0} op/s a trial has too few requests to tell: a longer \
                 --duration lets the search go on\n",
                self.rate_min
            ),
            (None, BoundedBy::Server, _) => format!("{rate}\n"),
            _ => format!("{rate}\n{bound}\n"),
        }
    }

    /// The outcome as JSON.
    ///
    /// # Errors
    /// None that an outcome can cause; the type is the serializer's.
    pub fn to_json(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string_pretty(self)
    }
}

/// Searches for the highest rate that meets the goals, with trials that are runs of `options` in
/// an open loop, and calls `progress` after each of them. Keys are loaded once.
///
/// It takes at most `trials_max` times the warm-up, ten times the duration and the timeout of a
/// trial, and what connecting and loading the keys takes. `options.stop` ends it after the trial
/// under way, which does not count.
///
/// # Errors
/// If the options make no sense or the first trial could not be made.
pub fn search(
    options: &Options,
    search: &SearchOptions,
    progress: &mut dyn FnMut(&Trial),
) -> Result<Outcome, Error> {
    search.check().map_err(Error::Options)?;
    let mut goals = search.goals.clone();
    if !goals.iter().any(Goal::is_about_errors) {
        goals.push(Goal::no_errors());
    }
    let late_after = goals.iter().filter_map(Goal::latency).map(|most| most / 10).min();
    let mut options = options.clone();
    options.late_after = late_after.unwrap_or(options.late_after).min(options.late_after);
    let mut requests_min = goals.iter().map(Goal::requests_min).fold(0.0, f64::max);
    let longest_s = STRETCH_MAX * options.duration.unwrap_or(TRIAL_DURATION).as_secs_f64();
    let rate_for = |count: f64| (count / longest_s.max(f64::EPSILON)).clamp(RATE_MIN, RATE_MAX);
    let mut bisection = Bisection::new(search.start, rate_for(requests_min), search.precision);
    let (mut trials, mut error) = (Vec::new(), None);
    while let Some(rate) = bisection.next() {
        if trials.len() >= search.trials_max as usize || is_stopped(&options) {
            break;
        }
        let next = at_rate(&options, rate, requests_min);
        // With the keys of the trial before, a cache would only be written over.
        options.earlier_requests += requests_max(&next, rate);
        let report = match run(next, &mut |_| {}) {
            Ok(report) => report,
            Err(Error::Interrupted) => break,
            Err(first) if trials.is_empty() => return Err(first),
            // The trial before may have been more than the server could stand.
            Err(later) => {
                error = Some(later.to_string());
                break;
            }
        };
        if is_stopped(&options) {
            break;
        }
        options.prefill = false;
        let trial = Trial::judge(rate, &goals, report);
        if trial.verdict == Verdict::Missed {
            let needs = goals.iter().map(|goal| goal.requests_min_after(&trial.report));
            requests_min = needs.fold(requests_min, f64::max);
            bisection.rate_min = rate_for(requests_min);
        }
        bisection.judge(trial.verdict);
        progress(&trial);
        trials.push(trial);
    }
    let best = trials.iter_mut().rev().find(|trial| trial.verdict == Verdict::Met);
    if let Some(best) = best.filter(|_| bisection.bounded_by() != BoundedBy::Server) {
        // Pages and comparisons show nothing but this report.
        let text = "its search did not find the server's limit: its rate is a lower bound";
        best.report.warnings.push(text.into());
    }
    Ok(Outcome {
        version: env!("CARGO_PKG_VERSION").into(),
        goals: goals.iter().map(ToString::to_string).collect(),
        rate: bisection.met,
        rate_min: bisection.rate_min,
        bounded_by: bisection.bounded_by(),
        error,
        trials,
    })
}

impl SearchOptions {
    /// Says what makes no sense.
    ///
    /// # Errors
    /// The name of the option and what is wrong with it.
    pub fn check(&self) -> Result<(), String> {
        let wrong =
            |condition: bool, text: &str| if condition { Err(text.to_owned()) } else { Ok(()) };
        wrong(self.goals.is_empty(), "slo: give at least one goal")?;
        wrong(!(self.start >= RATE_MIN && self.start <= RATE_MAX), "rate: 1 to 10^9 per second")?;
        wrong(self.trials_max == 0, "trials: at least 1")?;
        let precise = self.precision >= 0.001 && self.precision <= 1.0;
        wrong(!precise, "precision: 0.001 to 1")
    }
}

/// A trial that is long enough for so many requests.
fn at_rate(options: &Options, rate: f64, requests_min: f64) -> Options {
    let usual = options.duration.unwrap_or(TRIAL_DURATION);
    let needed_s = (requests_min / rate).min(STRETCH_MAX * usual.as_secs_f64());
    let arrivals = match options.pacing {
        Pacing::Open { arrivals, .. } => arrivals,
        Pacing::Closed | Pacing::Recorded { .. } => crate::arrivals::Arrivals::default(),
    };
    Options {
        pacing: Pacing::Open { shape: Shape::Constant(rate), arrivals },
        duration: Some(usual.max(Duration::try_from_secs_f64(needed_s).unwrap_or(usual))),
        requests: None,
        ..options.clone()
    }
}

/// More requests than a trial at this rate makes, however they arrive and are shared among threads.
fn requests_max(trial: &Options, rate: f64) -> u64 {
    let length = trial.warmup + trial.duration.unwrap_or_default();
    (2.0 * rate * length.as_secs_f64()) as u64 + 1_000
}

fn is_stopped(options: &Options) -> bool {
    let stop = options.stop.as_ref();
    stop.is_some_and(|stop| stop.load(std::sync::atomic::Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::record::{Interval, Phase};
    use crate::second::Second;

    /// Searches a server that meets the goals up to `capacity`, through a generator that can tell
    /// up to `reach`. Returns what was found and the number of trials.
    fn find(start: f64, capacity: f64, reach: f64) -> (Option<f64>, BoundedBy, u32) {
        let mut bisection = Bisection::new(start, RATE_MIN, 0.05);
        let mut trials = 0;
        while let Some(rate) = bisection.next() {
            bisection.judge(match rate {
                rate if rate <= capacity.min(reach) => Verdict::Met,
                rate if rate > reach => Verdict::GeneratorLimited,
                _ => Verdict::Missed,
            });
            trials += 1;
            assert!(trials < 100, "no end: {bisection:?}");
        }
        (bisection.met, bisection.bounded_by(), trials)
    }

    /// The verdict on 1,000 requests in a second, of which so many were answered within it, and one
    /// was sent so late.
    fn verdict(goal: &str, max_ms: u64, in_time: u32, late_ms: u64) -> Verdict {
        let address = "127.0.0.1:1".parse().expect("an address");
        let options = Options::new(vec![address], crate::options::Mode::Resp);
        let options = at_rate(&options, 1000.0, 0.0);
        let mut report = Report::new(&options);
        (report.all.count, report.all.max_ns) = (1000, max_ms * 1_000_000);
        (report.measured_s, report.throughput) = (1.0, f64::from(in_time));
        report.generator.late_sends = u64::from(late_ms > 0);
        report.generator.lateness_ns_max = late_ms * 1_000_000;
        Trial::judge(1000.0, &[goal.parse().expect("a goal")], report).verdict
    }

    #[test]
    fn a_late_send_excuses_a_latency_of_its_size_and_no_stall_of_the_server() {
        assert_eq!(verdict("max=5ms", 4, 1000, 3), Verdict::Met);
        assert_eq!(verdict("max=5ms", 9, 1000, 8), Verdict::GeneratorLimited);
        assert_eq!(verdict("max=5ms", 9, 1000, 0), Verdict::Missed);
        assert_eq!(verdict("max=5ms", 2_000, 1000, 8), Verdict::Missed);
    }

    #[test]
    fn a_rate_at_which_the_server_falls_behind_meets_no_goal() {
        assert_eq!(verdict("errors=0", 50, 950, 0), Verdict::Met);
        assert_eq!(verdict("errors=0", 900, 600, 1), Verdict::Missed);
        assert_eq!(
            verdict("errors=0", 900, 875, 5),
            Verdict::Missed,
            "by as little as it was late"
        );
        assert_eq!(verdict("errors=0", 900, 600, 400), Verdict::GeneratorLimited);
    }

    #[test]
    fn a_distant_server_keeps_up_however_much_of_its_latency_the_warm_up_covers() {
        const LATENCY_MS: u32 = 400;
        let address = "127.0.0.1:1".parse().expect("an address");
        let options = Options::new(vec![address], crate::options::Mode::Resp);
        for (warmup_ms, behind_ms) in [0, 100, 900].into_iter().flat_map(|it| [(it, 0), (it, 150)])
        {
            let mut report = Report::new(&at_rate(&options, 1000.0, 0.0));
            let end_of_warmup_ns = u64::from(warmup_ms) * 1_000_000;
            for (phase, start_ns) in [(Phase::Warmup, 0), (Phase::Measured, end_of_warmup_ns)] {
                let second = Second::merge(&[&Interval::new(phase, start_ns)], UNIX_EPOCH);
                report.add(&second.expect("a second"), 0);
            }
            let under_way = LATENCY_MS.saturating_sub(warmup_ms) + behind_ms;
            (report.all.count, report.all.min_ns) = (1000, u64::from(LATENCY_MS) * 1_000_000);
            (report.measured_s, report.throughput) = (1.0, f64::from(1000 - under_way));
            let missed = Goal::keeping_up(&report).missed_by(&report);
            assert_eq!(missed.is_some(), behind_ms > 0, "{warmup_ms} ms of warm-up: {missed:?}");
            (report.generator.late_sends, report.generator.lateness_ns_max) = (1, 2_000_000);
            let is_excused = Goal::keeping_up(&report).may_be_missed_by_lateness(&report);
            assert!(missed.is_none() || !is_excused, "{warmup_ms} ms of warm-up");
        }
    }

    #[test]
    fn the_rate_found_is_within_the_precision_below_the_capacity_from_any_start() {
        for capacity in [1.0, 3.0, 999.0, 1000.0, 12_345.0, 5e6, RATE_MAX] {
            for start in [1.0, 1000.0, 1e6] {
                let (rate, by, trials) = find(start, capacity, f64::INFINITY);
                let rate = rate.expect("a rate");
                assert!(rate <= capacity && rate * 1.05 >= capacity, "{rate} of {capacity}");
                let expected =
                    if capacity == RATE_MAX { BoundedBy::Trials } else { BoundedBy::Server };
                assert_eq!(by, expected, "{capacity}");
                assert!(trials <= 36, "{trials} trials from {start} to {capacity}");
            }
        }
    }

    #[test]
    fn a_server_that_meets_the_goals_at_no_rate_ends_the_search() {
        let (rate, by, trials) = find(1000.0, 0.5, f64::INFINITY);
        assert_eq!((rate, by), (None, BoundedBy::Server));
        assert!(trials <= 12, "{trials}");
    }

    #[test]
    fn the_generators_limit_is_never_taken_for_the_servers() {
        let (rate, by, _) = find(1000.0, 50_000.0, 20_000.0);
        assert_eq!(by, BoundedBy::Generator);
        assert!(rate.is_some_and(|rate| rate <= 20_000.0 && rate * 1.05 >= 20_000.0), "{rate:?}");
        let (_, by, _) = find(1000.0, 20_000.0, 50_000.0);
        assert_eq!(by, BoundedBy::Server);
    }

    #[test]
    fn a_rate_at_which_the_generator_was_late_once_is_tried_again() {
        let mut bisection = Bisection::new(1000.0, RATE_MIN, 0.05);
        bisection.judge(Verdict::GeneratorLimited);
        assert_eq!(bisection.next(), Some(1000.0));
        bisection.judge(Verdict::Met);
        assert_eq!(bisection.next(), Some(2000.0));
        bisection.judge(Verdict::GeneratorLimited);
        bisection.judge(Verdict::GeneratorLimited);
        assert_eq!(bisection.next(), Some(1500.0));
    }
}
