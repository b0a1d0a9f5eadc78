//! A search as a page: what it found, what each rate cost in latency, and the best trial in full.
//!
//! A search that found no rate has a page as well, since its trials show how far off the goals are.

use std::fmt::Write;

use super::{Named, document, ms, row, runs, settings, time};
use crate::plot::{Axis, Chart, Line, escape, short};
use crate::report::Latency;
use crate::search::{Outcome, Trial, Verdict};

/// A page with the outcome of a search and all its trials.
pub fn search_page(outcome: &Outcome) -> String {
    let mut out = String::new();
    for line in outcome.render().lines() {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "<p>{}</p>", escape(line));
    }
    out.push_str(&latency_by_rate(&outcome.trials).svg());
    trials(&mut out, &outcome.trials);
    match (outcome.best(), outcome.trials.last()) {
        (Some(report), _) => {
            out.push_str("<h2>The trial at the highest rate that met the goals</h2>\n");
            runs(&mut out, &[Named { name: "best trial", report }]);
        }
        (None, Some(last)) => {
            settings(&mut out, &[Named { name: "last trial", report: &last.report }]);
        }
        (None, None) => {}
    }
    document("Search for a rate", &out)
}

fn trials(out: &mut String, trials: &[Trial]) {
    out.push_str("<h2>Trials, in order</h2>\n<table>\n");
    let titles =
        ["verdict", "offered/s", "op/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "errors"];
    row(out, "th", &titles.map(str::to_owned));
    for trial in trials {
        let (report, all) = (&trial.report, &trial.report.all);
        let mut cells = vec![trial.verdict_in_words(), short(trial.rate), short(report.throughput)];
        let times = [all.p50_ns, all.p99_ns, all.p999_ns, all.max_ns];
        cells.extend(times.map(|time_ns| time(all, time_ns)));
        cells.push(report.failed().to_string());
        row(out, "td", &cells);
    }
    out.push_str("</table>\n");
}

/// Trials that the generator may have spoilt are left out: the lines are taken for the server's.
fn latency_by_rate(trials: &[Trial]) -> Chart {
    let tells = |trial: &&Trial| trial.verdict != Verdict::GeneratorLimited;
    let mut trials: Vec<&Trial> = trials.iter().filter(tells).collect();
    trials.sort_by(|left, right| left.rate.total_cmp(&right.rate));
    let line = |name: &str, time_ns: fn(&Latency) -> u64| {
        let point = |trial: &&Trial| (trial.rate, ms(time_ns(&trial.report.all)));
        Line { name: name.into(), points: trials.iter().map(point).collect() }
    };
    let best = trials.iter().rfind(|trial| trial.verdict == Verdict::Met);
    Chart {
        title: "Latency by rate (ms)".into(),
        x_name: "requests offered per second",
        x: Axis::Linear,
        y: Axis::Logarithmic,
        lines: vec![
            line("p50", |all| all.p50_ns),
            line("p99", |all| all.p99_ns),
            line("p99.9", |all| all.p999_ns),
            line("max", |all| all.max_ns),
        ],
        marks: best.map(|trial| (trial.rate, "met".to_owned())).into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::report_of;
    use super::*;

    #[test]
    fn latencies_are_drawn_by_rising_rate_and_without_those_of_a_late_generator() {
        let trial = |(rate, verdict)| {
            let (missed, generator) = (Vec::new(), Vec::new());
            Trial { rate, verdict, missed, generator, report: report_of(&[1]) }
        };
        let made = [
            (10.0, Verdict::Met),
            (20.0, Verdict::GeneratorLimited),
            (20.0, Verdict::Missed),
            (15.0, Verdict::Met),
        ];
        let chart = latency_by_rate(&made.map(trial));
        let rates: Vec<f64> = chart.lines[1].points.iter().map(|point| point.0).collect();
        assert_eq!(rates, [10.0, 15.0, 20.0]);
        assert_eq!(chart.marks, [(15.0, "met".to_owned())]);
    }
}
