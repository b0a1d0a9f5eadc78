//! Goals of a search: what latencies and errors a rate may have.
//!
//! A goal is a figure and the most it may be. Latencies are those of the requests that were
//! answered; requests that failed count in the error share alone, which has a goal of its own
//! even where nobody gave one: none may fail. And whatever the goals are, a rate at which the
//! server falls behind does not meet them: a longer trial would show that.

use std::str::FromStr;
use std::time::Duration;

use crate::report::Report;
use crate::units;

/// What is bounded.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Figure {
    /// The latency that this part of the requests does not exceed.
    Quantile(f64),
    /// The mean latency.
    Mean,
    /// The longest latency.
    Max,
    /// The part of the requests that failed.
    Errors,
    /// For how long the requests were due that had no answer when the last one was.
    Backlog,
}

/// The backlog with which a server keeps up, beyond its shortest latency,
const BACKLOG_NS_MAX: f64 = 100e6;
/// and the part of a trial that comes on top.
const BACKLOG_SHARE_MAX: f64 = 0.02;

/// Requests of a trial that lie beyond a quantile, at least. With fewer, luck decides.
const TAIL_REQUESTS_MIN: f64 = 3.0;
/// Failures too many that a trial must have room for, once they have been seen. Where so many are
/// to be expected, about one trial in a thousand has none.
const EXCESS_FAILURES_MIN: f64 = 7.0;

/// A figure and the most it may be.
#[derive(Clone, Debug, PartialEq)]
pub struct Goal {
    figure: Figure,
    /// In nanoseconds, or a part of 1.
    most: f64,
    text: String,
}

impl Goal {
    /// That no request fails.
    pub fn no_errors() -> Goal {
        Goal { figure: Figure::Errors, most: 0.0, text: "errors=0".into() }
    }

    /// That the server keeps up with the rate of this run.
    pub(crate) fn keeping_up(report: &Report) -> Goal {
        let of_trial_ns = report.measured_s * 1e9 * BACKLOG_SHARE_MAX;
        let most = under_way_ns(report) + BACKLOG_NS_MAX + of_trial_ns;
        Goal { figure: Figure::Backlog, most, text: "behind at the end".into() }
    }

    /// Whether it bounds the part of the requests that fail.
    pub fn is_about_errors(&self) -> bool {
        self.figure == Figure::Errors
    }

    /// The longest latency that it allows, if it is about one.
    pub fn latency(&self) -> Option<Duration> {
        (!self.is_about_errors()).then(|| Duration::from_nanos(self.most as u64))
    }

    /// How many requests a run needs to tell whether it is met.
    pub(crate) fn requests_min(&self) -> f64 {
        match self.figure {
            Figure::Quantile(part) if part < 1.0 => (TAIL_REQUESTS_MIN / (1.0 - part)).round(),
            _ => 0.0,
        }
    }

    /// How many a later run needs to show that errors which missed it in this one have ceased. That
    /// is never more than this one had.
    pub(crate) fn requests_min_after(&self, report: &Report) -> f64 {
        let excess = self.measured(report) - self.most;
        match self.is_about_errors() && excess > 0.0 {
            true => (EXCESS_FAILURES_MIN / excess).min((report.failed() + report.all.count) as f64),
            false => 0.0,
        }
    }

    /// How a run misses it; nothing if the run meets it.
    pub fn missed_by(&self, report: &Report) -> Option<String> {
        let measured = self.measured(report);
        (measured > self.most).then(|| match self.figure {
            Figure::Errors => format!("{}: {:.3} % failed", self.text, measured * 100.0),
            _ => format!("{}: {:.3} ms", self.text, measured / 1e6),
        })
    }

    fn measured(&self, report: &Report) -> f64 {
        match self.figure {
            Figure::Errors => {
                report.failed() as f64 / (report.failed() + report.all.count).max(1) as f64
            }
            Figure::Quantile(quantile) => report.latency_at(quantile) as f64,
            Figure::Mean => report.all.mean_ns,
            Figure::Max => report.all.max_ns as f64,
            Figure::Backlog => {
                let answered = report.all.count as f64 - report.throughput * report.measured_s;
                // What was never sent or never answered is known to have failed only then.
                let drain = report.seconds.iter().filter(|row| row.phase == "drain");
                let afterwards = answered + drain.map(|row| row.failed).sum::<u64>() as f64;
                report.setting.rate.map_or(0.0, |rate| afterwards / rate * 1e9)
            }
        }
    }

    /// Whether late sends alone may have made a run miss it. There have to be enough of them, and
    /// they have to be late enough: what is sent in a burst waits about as long again.
    pub(crate) fn may_be_missed_by_lateness(&self, report: &Report) -> bool {
        let generator = &report.generator;
        // Late sends add nothing to a queue that stands at the server, so they must explain it all.
        let usual = if self.figure == Figure::Backlog { under_way_ns(report) } else { self.most };
        generator.late_sends as f64 > self.late_sends_allowed(report.all.count + report.failed())
            && self.measured(report) - usual <= 2.0 * generator.lateness_ns_max as f64
    }

    /// How many late sends, with that many requests, may decide about it: a tenth of the
    /// requests that may be slower than it says.
    fn late_sends_allowed(&self, requests: u64) -> f64 {
        match self.figure {
            Figure::Quantile(quantile) => (1.0 - quantile) * requests as f64 / 10.0,
            Figure::Mean => requests as f64 / 100.0,
            Figure::Max | Figure::Backlog => 0.0,
            Figure::Errors => f64::INFINITY,
        }
    }

    /// Whether a generator without time to run may be the reason that this run missed it. What a
    /// server refused is its own word.
    pub fn may_be_the_generators(&self, report: &Report) -> bool {
        match self.figure {
            Figure::Errors => report.errors.unsent + report.errors.timeouts > 0,
            _ => true,
        }
    }
}

/// The backlog that a server without any queue has at the end of this run.
fn under_way_ns(report: &Report) -> f64 {
    // What a warm-up has left is answered within the trial, and makes up for as much.
    let first = report.seconds.iter().find(|row| row.phase == "measured");
    let warmup_ns = first.map_or(0.0, |row| row.start_s * 1e9);
    (report.all.min_ns as f64 - warmup_ns).max(0.0)
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Goal, String> {
        let wrong = || {
            format!(
                "`{text}` is none of pN=TIME (such as p99.9=1ms), mean=TIME, max=TIME, \
                 errors=SHARE (such as 0.1%)"
            )
        };
        let (name, most) = text.split_once('=').ok_or_else(wrong)?;
        if name == "errors" {
            let (number, unit) = match most.strip_suffix('%') {
                Some(number) => (number, 100.0),
                None => (most, 1.0),
            };
            let share = number.parse::<f64>().map_err(|_| wrong())? / unit;
            if !(0.0..1.0).contains(&share) {
                return Err(format!("`{most}` is no share below 1"));
            }
            return Ok(Goal { figure: Figure::Errors, most: share, text: text.into() });
        }
        let figure = match name {
            "mean" => Figure::Mean,
            "max" => Figure::Max,
            _ => {
                // Divided by a hundred, 99.9 would be a little less than 0.999.
                let share = name.strip_prefix('p').map(|percent| format!("{percent}e-2"));
                let share = share.and_then(|share| share.parse::<f64>().ok());
                let share = share.filter(|share| *share > 0.0 && *share < 1.0);
                Figure::Quantile(share.ok_or_else(wrong)?)
            }
        };
        let most = units::latency(most)?;
        Ok(Goal { figure, most: most.as_nanos() as f64, text: text.into() })
    }
}

impl std::fmt::Display for Goal {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_are_parsed_and_mistakes_refused() {
        let goal = |text: &str| text.parse::<Goal>().expect("a goal");
        assert_eq!(goal("p99.9=1ms").figure, Figure::Quantile(0.999));
        assert_eq!(goal("p50=250us").latency(), Some(Duration::from_micros(250)));
        assert_eq!(goal("mean=2s").latency(), Some(Duration::from_secs(2)));
        assert_eq!(goal("max=20ms").figure, Figure::Max);
        assert_eq!((goal("errors=0.1%").most, goal("errors=0.001").most), (0.001, 0.001));
        assert_eq!(goal("p99=1ms").to_string(), "p99=1ms");
        for wrong in [
            "",
            "p99",
            "p99=",
            "p=1ms",
            "p0=1ms",
            "p100=1ms",
            "pNaN=1ms",
            "q99=1ms",
            "p99=0ms",
            "p99=1",
            "p99=-1ms",
            "p99=1min",
            "errors=1",
            "errors=-1%",
            "errors=all",
        ] {
            assert!(wrong.parse::<Goal>().is_err(), "{wrong}");
        }
    }
}
