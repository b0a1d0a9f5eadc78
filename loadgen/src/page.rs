//! One report, or several beside each other, as a page that needs nothing but a browser, and
//! their comparison as text.
//!
//! The first report is what the others are compared with. A page with one report shows several
//! percentiles over time, one with more of them the 99th of each.

mod search;

use std::fmt::Write;

use serde_json::Value;

use crate::plot::{Axis, Chart, Line, escape, short};
use crate::report::{Latency, Report, SecondSummary};
use crate::shards::{ShardSummary, Window};
pub use search::search_page;

/// A report and what it is called.
#[derive(Clone, Copy, Debug)]
pub struct Named<'a> {
    /// The name, such as that of its file.
    pub name: &'a str,
    /// The report.
    pub report: &'a Report,
}

/// A figure that is compared.
struct Figure {
    name: &'static str,
    unit: &'static str,
    /// Nothing where it is of answered requests and none was: a zero would beat every other run.
    of: fn(&Report) -> Option<f64>,
}

const FIGURES: [Figure; 11] = [
    Figure { name: "throughput", unit: "op/s", of: |report| Some(report.throughput) },
    Figure { name: "mean", unit: "ms", of: |report| answered(report, report.all.mean_ns / 1e6) },
    Figure { name: "p50", unit: "ms", of: |report| answered(report, ms(report.all.p50_ns)) },
    Figure { name: "p90", unit: "ms", of: |report| answered(report, ms(report.all.p90_ns)) },
    Figure { name: "p99", unit: "ms", of: |report| answered(report, ms(report.all.p99_ns)) },
    Figure { name: "p99.9", unit: "ms", of: |report| answered(report, ms(report.all.p999_ns)) },
    Figure { name: "p99.99", unit: "ms", of: |report| answered(report, ms(report.all.p9999_ns)) },
    Figure { name: "max", unit: "ms", of: |report| answered(report, ms(report.all.max_ns)) },
    Figure { name: "requests", unit: "", of: |report| Some(report.all.count as f64) },
    Figure { name: "errors", unit: "", of: |report| Some(report.failed() as f64) },
    Figure {
        name: "generator CPU",
        unit: "µs/op",
        of: |report| answered(report, report.generator.cpu_ns_per_operation / 1e3),
    },
];

fn ms(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

fn answered(report: &Report, figure: f64) -> Option<f64> {
    (report.all.count > 0).then_some(figure)
}

/// One of the times of some latencies in milliseconds, or a dash if they are of no request.
fn time(latency: &Latency, time_ns: u64) -> String {
    if latency.count > 0 { short(ms(time_ns)) } else { "–".into() }
}

/// The ratio to the first report, where there is one.
fn ratio(figure: &Figure, reports: &[Named<'_>], report: &Report) -> Option<f64> {
    let (first, own) = ((figure.of)(reports.first()?.report)?, (figure.of)(report)?);
    let is_first = std::ptr::eq(reports.first()?.report, report);
    (!is_first && first > 0.0).then(|| own / first)
}

/// A figure of a report with its ratio, or a dash.
fn cell(figure: &Figure, reports: &[Named<'_>], report: &Report) -> String {
    let ratio = ratio(figure, reports, report);
    let ratio = ratio.map_or(String::new(), |ratio| format!(" ({ratio:.2}×)"));
    (figure.of)(report).map_or("–".into(), |own| format!("{}{ratio}", short(own)))
}

/// The figures of all reports as a table for people, each with its ratio to the first.
pub fn compare(reports: &[Named<'_>]) -> String {
    let mut out = format!("{:<22}", "");
    for Named { name, .. } in reports {
        // Writing to a string cannot fail, here and below.
        let _ = write!(out, " {name:>25}");
    }
    out.push('\n');
    for figure in &FIGURES {
        let _ = write!(out, "{:<22}", format!("{} {}", figure.name, figure.unit));
        for Named { report, .. } in reports {
            let _ = write!(out, "{:>26}", cell(figure, reports, report));
        }
        out.push('\n');
    }
    for difference in differences(reports) {
        let _ = writeln!(out, "differs    {difference}");
    }
    for Named { name, report } in reports {
        for warning in &report.warnings {
            let _ = writeln!(out, "warning    {name}: {warning}");
        }
    }
    out
}

/// The settings that are not the same in all reports, each by its name in their JSON and with its
/// values: a ratio says little without them.
fn differences(reports: &[Named<'_>]) -> Vec<String> {
    let as_json = |named: &Named<'_>| serde_json::to_value(&named.report.setting).ok();
    let settings: Vec<_> = reports.iter().filter_map(as_json).collect();
    let first = settings.first().and_then(Value::as_object).into_iter().flatten();
    let different = first.filter(|(name, own)| settings.iter().any(|other| other[name] != **own));
    let shown = |value: &Value| match value {
        Value::Null => "–".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let line = |(name, _): (&String, _)| {
        let values: Vec<_> = settings.iter().map(|setting| shown(&setting[name])).collect();
        format!("{name}: {}", values.join(" / "))
    };
    different.map(line).collect()
}

/// A page with all reports.
pub fn page(reports: &[Named<'_>]) -> String {
    let mut out = String::new();
    runs(&mut out, reports);
    document("Load report", &out)
}

/// What stands around the body of every page.
fn document(heading: &str, body: &str) -> String {
    const HEAD: &str = "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <title>coracle-loadgen</title>\n<style>\n\
         body { font-family: sans-serif; max-width: 960px; margin: 2em auto; color: #202020; }\n\
         table { border-collapse: collapse; margin: 1em 0; }\n\
         td, th { padding: 0.2em 0.8em; text-align: right; border-bottom: 1px solid #e0e0e0; }\n\
         td:first-child, th:first-child { text-align: left; }\n\
         .warning { color: #b2182b; }\n</style>\n</head>\n<body>\n";
    format!("{HEAD}<h1>{heading}</h1>\n{body}</body>\n</html>\n")
}

/// The tables and charts of all reports.
fn runs(out: &mut String, reports: &[Named<'_>]) {
    settings(out, reports);
    for difference in differences(reports) {
        let _ = writeln!(out, "<p>The runs differ in {}</p>", escape(&difference));
    }
    for Named { name, report } in reports {
        for warning in &report.warnings {
            let (name, warning) = (escape(name), escape(warning));
            let _ = writeln!(out, "<p class=\"warning\">{name}: {warning}</p>");
        }
    }
    figures(out, reports);
    parts(out, reports);
    traces(out, reports);
    for chart in [curve(reports), throughput(reports), latency(reports)] {
        out.push_str(&chart.svg());
    }
    for Named { name, report } in reports {
        stages(out, name, report);
        events(out, name, report);
        shards(out, name, report);
    }
}

/// A row of a table.
fn row(out: &mut String, tag: &str, cells: &[String]) {
    out.push_str("<tr>");
    for cell in cells {
        let _ = write!(out, "<{tag}>{}</{tag}>", escape(cell));
    }
    out.push_str("</tr>\n");
}

fn settings(out: &mut String, reports: &[Named<'_>]) {
    out.push_str("<table>\n");
    let titles = [
        "run",
        "protocol",
        "load",
        "connections",
        "pipeline",
        "threads",
        "reads",
        "keys",
        "values",
    ];
    row(out, "th", &titles.map(str::to_owned));
    for Named { name, report } in reports {
        let setting = &report.setting;
        let load = match (setting.rate, &setting.shape) {
            (Some(rate), _) => format!("{} op/s", short(rate)),
            (None, Some(shape)) => shape.clone(),
            (None, None) => match report.trace.as_ref().and_then(|trace| trace.speed) {
                Some(speed) => format!("the trace's time × {speed}"),
                None => format!("{} loop", setting.pacing),
            },
        };
        row(
            out,
            "td",
            &[
                (*name).to_owned(),
                format!("{} {}", setting.protocol, setting.addresses.join(" ")),
                load + &setting.peculiarities(),
                setting.connections.to_string(),
                setting.pipeline.to_string(),
                setting.threads.to_string(),
                match &setting.read_from {
                    Some(name) => format!("{} % ({name})", setting.read_percent()),
                    None => format!("{} %", setting.read_percent()),
                },
                format!("{} {}", setting.keys, setting.distribution),
                format!("{} bytes, {}", setting.value_size, setting.writes),
            ],
        );
    }
    out.push_str("</table>\n");
}

fn figures(out: &mut String, reports: &[Named<'_>]) {
    out.push_str("<table>\n");
    let names = reports.iter().map(|named| named.name.to_owned());
    row(out, "th", &std::iter::once(String::new()).chain(names).collect::<Vec<String>>());
    for figure in &FIGURES {
        let title = format!("{} {}", figure.name, figure.unit);
        let cells = reports.iter().map(|Named { report, .. }| cell(figure, reports, report));
        row(out, "td", &std::iter::once(title).chain(cells).collect::<Vec<String>>());
    }
    out.push_str("</table>\n");
}

/// The generator's own part of latencies, where it was told apart.
fn parts(out: &mut String, reports: &[Named<'_>]) {
    if reports.iter().all(|Named { report, .. }| report.parts.is_none()) {
        return;
    }
    out.push_str("<h2>The own part of the generator, and the rest (ms)</h2>\n<table>\n");
    row(out, "th", &["run", "part", "p50", "p90", "p99", "p99.9", "max"].map(str::to_owned));
    for Named { name, report } in reports {
        let Some(parts) = &report.parts else { continue };
        for (title, part) in [("own", &parts.own), ("rest", &parts.rest)] {
            let times = [part.p50_ns, part.p90_ns, part.p99_ns, part.p999_ns, part.max_ns];
            let mut cells = vec![(*name).to_owned(), title.to_owned()];
            cells.extend(times.map(|time_ns| time(part, time_ns)));
            row(out, "td", &cells);
        }
    }
    out.push_str("</table>\n");
}

/// What was replayed, where a trace was.
fn traces(out: &mut String, reports: &[Named<'_>]) {
    if reports.iter().all(|Named { report, .. }| report.trace.is_none()) {
        return;
    }
    out.push_str("<h2>Traces</h2>\n<table>\n");
    let titles = [
        "run",
        "trace",
        "requests",
        "keys",
        "hit ratio",
        "hits",
        "misses",
        "filled",
        "writes",
        "removals",
    ];
    row(out, "th", &titles.map(str::to_owned));
    for Named { name, report } in reports {
        let Some(trace) = &report.trace else { continue };
        let hit_ratio = report.hit_ratio.map(|ratio| format!("{:.2} %", ratio * 100.0));
        let counts = [trace.hits, trace.misses, trace.fills, trace.writes, trace.deletes];
        let mut cells = vec![
            (*name).to_owned(),
            trace.name.clone(),
            trace.requests.to_string(),
            trace.keys.to_string(),
            hit_ratio.unwrap_or_else(|| "–".into()),
        ];
        cells.extend(counts.map(|count| count.to_string()));
        row(out, "td", &cells);
    }
    out.push_str("</table>\n");
}

fn curve(reports: &[Named<'_>]) -> Chart {
    let line = |named: &Named<'_>| Line {
        name: named.name.to_owned(),
        points: named.report.curve.iter().map(|at| (at.part, ms(at.latency_ns))).collect(),
    };
    Chart {
        title: "Latency by percentile (ms)".into(),
        x_name: "part of the requests that were at least as fast",
        x: Axis::Tail,
        y: Axis::Logarithmic,
        lines: reports.iter().map(line).collect(),
        marks: Vec::new(),
    }
}

fn over_time(
    name: String,
    report: &Report,
    figure: impl Fn(&SecondSummary) -> Option<f64>,
) -> Line {
    let middle = |row: &SecondSummary| (row.start_s + row.end_s) / 2.0;
    let rows = report.seconds.iter();
    Line { name, points: rows.filter_map(|row| Some((middle(row), figure(row)?))).collect() }
}

fn throughput(reports: &[Named<'_>]) -> Chart {
    let mut lines = Vec::new();
    for Named { name, report } in reports {
        let is_long_enough = report.has_rate();
        let has_rate = |row: &SecondSummary| row.phase != "drain" && is_long_enough(row);
        lines.push(over_time((*name).to_owned(), report, |row| has_rate(row).then_some(row.rate)));
        let has_times = report.trace.as_ref().is_some_and(|trace| trace.speed.is_some());
        if report.setting.shape.is_some() || has_times {
            let offered = |row: &SecondSummary| row.offered.filter(|_| has_rate(row));
            lines.push(over_time(format!("{name}: offered"), report, offered));
        }
    }
    Chart {
        title: "Throughput over time (op/s)".into(),
        x_name: "seconds from the start of the load",
        x: Axis::Linear,
        y: Axis::Linear,
        lines,
        marks: marks(reports),
    }
}

/// It goes on behind the load: what a stall at the end has held up is answered there.
fn latency(reports: &[Named<'_>]) -> Chart {
    // A row without replies interrupts the line, which would otherwise hide an outage.
    let some = |nanoseconds: u64| Some(if nanoseconds > 0 { ms(nanoseconds) } else { f64::NAN });
    let lines = match reports {
        [Named { report, .. }] => vec![
            over_time("p50".into(), report, |row| some(row.p50_ns)),
            over_time("p99".into(), report, |row| some(row.p99_ns)),
            over_time("p99.9".into(), report, |row| some(row.p999_ns)),
            over_time("max".into(), report, |row| some(row.max_ns)),
        ],
        _ => reports
            .iter()
            .map(|Named { name, report }| {
                over_time(format!("{name}: p99"), report, |row| some(row.p99_ns))
            })
            .collect(),
    };
    Chart {
        title: "Latency over time (ms)".into(),
        x_name: "seconds from the start of the load",
        x: Axis::Linear,
        y: Axis::Logarithmic,
        lines,
        marks: marks(reports),
    }
}

fn stages(out: &mut String, name: &str, report: &Report) {
    if report.stages.is_empty() {
        return;
    }
    let _ = writeln!(out, "<h2>Stages of {}</h2>\n<table>", escape(name));
    let titles = ["stage", "offered/s", "op/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "errors"];
    row(out, "th", &titles.map(str::to_owned));
    for stage in &report.stages {
        let latency = &stage.latency;
        row(
            out,
            "td",
            &[
                format!("{:.2} – {:.2} s", stage.start_s, stage.end_s),
                short(stage.offered),
                short(stage.rate),
                time(latency, latency.p50_ns),
                time(latency, latency.p99_ns),
                time(latency, latency.p999_ns),
                time(latency, latency.max_ns),
                stage.failed.to_string(),
            ],
        );
    }
    out.push_str("</table>\n");
}

/// What happened, where it is clear in which run.
fn marks(reports: &[Named<'_>]) -> Vec<(f64, String)> {
    match reports {
        [Named { report, .. }] => marks_of(report),
        _ => Vec::new(),
    }
}

fn marks_of(report: &Report) -> Vec<(f64, String)> {
    let happened = report.events.iter().filter(|event| event.has_happened());
    happened.map(|event| (event.at_s, event.what.clone())).collect()
}

fn events(out: &mut String, name: &str, report: &Report) {
    if report.events.is_empty() {
        return;
    }
    let _ = writeln!(out, "<h2>Events of {}</h2>\n<table>", escape(name));
    row(out, "th", &["time", "event", "outcome"].map(str::to_owned));
    for event in &report.events {
        let at = format!("{:.3} s", event.at_s);
        row(out, "td", &[at, event.what.clone(), event.outcome.clone()]);
    }
    out.push_str("</table>\n");
}

fn shards(out: &mut String, name: &str, report: &Report) {
    if report.shards.is_empty() {
        return;
    }
    let _ = writeln!(out, "<h2>Shards of {}</h2>", escape(name));
    out.push_str(&shard_chart(report).svg());
    out.push_str("<table>\n");
    let titles = ["slots", "requests", "p50 ms", "p99 ms", "max ms", "errors", "unavailable"];
    row(out, "th", &titles.map(str::to_owned));
    for shard in &report.shards {
        let window = |window: &Window| {
            let length = window.end_s - window.start_s;
            let rest = if window.recovered { "" } else { ", to the end" };
            format!("{length:.3} s from {:.3} s{rest}", window.start_s)
        };
        let windows: Vec<String> = shard.unavailable.iter().map(window).collect();
        row(
            out,
            "td",
            &[
                format!("{}–{}", shard.slots.0, shard.slots.1),
                shard.latency.count.to_string(),
                time(&shard.latency, shard.latency.p50_ns),
                time(&shard.latency, shard.latency.p99_ns),
                time(&shard.latency, shard.latency.max_ns),
                shard.failed.to_string(),
                windows.join("; "),
            ],
        );
    }
    out.push_str("</table>\n");
}

/// Throughput of each shard over time.
fn shard_chart(report: &Report) -> Chart {
    let has_rate = report.has_rate();
    let line = |shard: &ShardSummary| {
        let rows = report.seconds.iter().zip(&shard.done).filter(|(row, _)| row.phase != "drain");
        let point = |(row, done): (&SecondSummary, &u32)| {
            let rate = f64::from(*done) / (row.end_s - row.start_s);
            has_rate(row).then_some(((row.start_s + row.end_s) / 2.0, rate))
        };
        Line {
            name: format!("slots {}–{}", shard.slots.0, shard.slots.1),
            points: rows.filter_map(point).collect(),
        }
    };
    Chart {
        title: "Throughput of each shard over time (op/s)".into(),
        x_name: "seconds from the start of the load",
        x: Axis::Linear,
        y: Axis::Linear,
        lines: report.shards.iter().map(line).collect(),
        marks: marks_of(report),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::Event;
    use crate::options::{Mode, Options};
    use crate::record::{Interval, Phase};
    use crate::second::Second;

    #[test]
    fn what_is_answered_behind_the_load_is_in_the_chart_of_latencies_and_not_in_that_of_rates() {
        let address = "127.0.0.1:1".parse().expect("an address");
        let mut report = Report::new(&Options::new(vec![address], Mode::Resp));
        for (phase, start_ns) in [(Phase::Measured, 0), (Phase::Drain, 1_000)] {
            let mut part = Interval { end_ns: start_ns + 1_000, ..Interval::new(phase, start_ns) };
            part.reads.saturating_record(500);
            report.add(&Second::merge(&[&part], std::time::UNIX_EPOCH).expect("a part"), 0);
        }
        let reports = [Named { name: "run", report: &report }];
        let points = |chart: Chart| chart.lines[0].points.len();
        assert_eq!((points(latency(&reports)), points(throughput(&reports))), (2, 1));
    }

    /// A report with a row for each second, in which so many requests were answered.
    pub(super) fn report_of(answered: &[u64]) -> Report {
        let address = "127.0.0.1:1".parse().expect("an address");
        let mut report = Report::new(&Options::new(vec![address], Mode::Resp));
        for (count, start_ns) in answered.iter().zip((0..).step_by(1_000_000_000)) {
            let mut part = Interval::new(Phase::Measured, start_ns);
            (part.end_ns, part.counts.reads) = (start_ns + 1_000_000_000, *count);
            (0..*count).for_each(|_| part.reads.saturating_record(2_000_000));
            report.add(&Second::merge(&[&part], std::time::UNIX_EPOCH).expect("a part"), 0);
        }
        report.finish(&[]);
        report
    }

    #[test]
    fn a_load_with_few_writes_is_not_shown_as_one_without() {
        for (share, percent) in [(0.999, "99.9 %"), (0.004, "0.4 %"), (0.57, "57 %")] {
            let mut report = report_of(&[1]);
            report.setting.read_share = share;
            assert!(report.render().contains(&format!(" {percent} reads")));
            let html = page(&[Named { name: "run", report: &report }]);
            assert!(html.contains(&format!("<td>{percent}</td>")), "{percent}");
        }
    }

    /// The lines and the dots of each of the four percentiles in the chart of latencies.
    fn lines_and_dots(answered: &[u64]) -> (usize, usize) {
        let svg = latency(&[Named { name: "run", report: &report_of(answered) }]).svg();
        (svg.matches("<polyline").count() / 4, svg.matches("<circle").count() / 4)
    }

    #[test]
    fn no_line_of_latencies_is_drawn_across_an_outage() {
        assert_eq!(lines_and_dots(&[1, 1, 1, 1]), (1, 0));
        assert_eq!(lines_and_dots(&[1, 1, 0, 0, 1, 1]), (2, 0));
    }

    #[test]
    fn a_lone_row_is_drawn_as_a_dot() {
        assert_eq!(lines_and_dots(&[1]), (0, 1));
        assert_eq!(lines_and_dots(&[1, 1, 0, 1, 0]), (1, 1));
    }

    #[test]
    fn only_events_that_have_happened_are_marked() {
        let mut report = report_of(&[1, 1]);
        let outcomes = ["killed", "failed: No such process", "not done: the run ended before"];
        let event = |what: &str| Event { at_s: 1.0, what: what.into(), outcome: what.into() };
        report.events = outcomes.map(event).to_vec();
        let reports = [Named { name: "run", report: &report }];
        for chart in [throughput(&reports), latency(&reports), shard_chart(&report)] {
            assert_eq!(chart.marks, [(1.0, "killed".to_owned())], "{}", chart.title);
        }
    }

    #[test]
    fn a_run_without_successes_has_dashes_and_wins_no_comparison() {
        let (good, mut bad) = (report_of(&[1]), report_of(&[0]));
        let (latency, unavailable, done) = (Latency::default(), Vec::new(), Vec::new());
        bad.shards.push(ShardSummary { slots: (0, 9), latency, failed: 7, unavailable, done });
        let reports = [Named { name: "good", report: &good }, Named { name: "bad", report: &bad }];
        let table = compare(&reports);
        let dashes = table.lines().filter(|line| line.ends_with('–'));
        let names: Vec<&str> = dashes.filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(names, ["mean", "p50", "p90", "p99", "p99.9", "p99.99", "max", "generator"]);
        let page = page(&reports);
        assert!(page.contains("<td>p99 ms</td><td>2</td><td>–</td>"), "{page}");
        assert!(page.contains("<td>0</td><td>–</td><td>–</td><td>–</td><td>7</td>"), "{page}");
    }
}
