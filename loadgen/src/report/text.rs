//! The report as text for people.

use std::fmt::Write;

use super::{Latency, Report};
use crate::record::readable;

/// Nanoseconds as milliseconds with three decimals.
fn ms(nanoseconds: u64) -> String {
    format!("{:.3}", nanoseconds as f64 / 1e6)
}

/// The same for the latency of a span, which is zero where nothing was answered in it.
fn latency_ms(nanoseconds: u64) -> String {
    if nanoseconds == 0 { "-".into() } else { ms(nanoseconds) }
}

/// A span of a run as the first column of a table has it.
fn span(start_s: f64, end_s: f64) -> String {
    format!("{start_s:.2} - {end_s:.2} s")
}

/// How wide that column is where the last span ends at `end_s`.
fn span_width(end_s: f64) -> usize {
    span(end_s, end_s).len().max(16)
}

impl Report {
    /// The report as a table for people.
    pub fn render(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = self.render_to(&mut text);
        text
    }

    fn render_to(&self, out: &mut String) -> std::fmt::Result {
        let setting = &self.setting;
        write!(out, "\n{} over {}", setting.protocol, setting.addresses.join(", "))?;
        match (setting.rate, &setting.shape) {
            (Some(rate), _) => write!(out, ", open loop at {rate:.0} op/s")?,
            (None, Some(shape)) => write!(out, ", open loop, {shape}")?,
            (None, None) => write!(out, ", {} loop", setting.pacing)?,
        }
        if let Some(speed) = self.trace.as_ref().and_then(|trace| trace.speed) {
            write!(out, " in the trace's time × {speed}")?;
        }
        writeln!(
            out,
            "{}, {} connections, pipeline {}, {} thread(s)\n{} keys ({}), values of {} bytes, \
             {} % reads{}{}, {:.1} s measured\n",
            setting.peculiarities(),
            setting.connections,
            setting.pipeline,
            setting.threads,
            setting.keys,
            setting.distribution,
            setting.value_size,
            setting.read_percent(),
            setting.read_from.as_ref().map_or(String::new(), |name| format!(" ({name})")),
            if setting.writes == "update" {
                String::new()
            } else {
                format!(" and {}s", setting.writes)
            },
            self.measured_s,
        )?;
        writeln!(out, "throughput {:>14.0} op/s\n", self.throughput)?;
        writeln!(
            out,
            "{:<8}{:>12}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
            "ms", "count", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"
        )?;
        for (name, latency) in
            [("all", &self.all), ("reads", &self.reads), ("writes", &self.writes)]
        {
            if latency.count > 0 || name == "all" {
                latency_row(out, name, latency)?;
            }
        }
        if let Some(parts) = &self.parts {
            writeln!(out, "\nof all, the generator's own part and the rest:")?;
            latency_row(out, "own", &parts.own)?;
            latency_row(out, "rest", &parts.rest)?;
        }
        if let Some(server) = self.server_ns.as_ref().filter(|times| times.count > 0) {
            writeln!(
                out,
                "\nin the server: p50 {}, p90 {}, p99 {}, p99.9 {}, max {} ms",
                ms(server.p50_ns),
                ms(server.p90_ns),
                ms(server.p99_ns),
                ms(server.p999_ns),
                ms(server.max_ns)
            )?;
        }
        self.render_stages(out)?;
        self.render_events(out)?;
        self.render_rest(out)
    }

    fn render_rest(&self, out: &mut String) -> std::fmt::Result {
        let errors = &self.errors;
        writeln!(
            out,
            "\nerrors     not done {} (never sent {}), unknown {}, protocol {}",
            errors.not_done, errors.unsent, errors.unknown, errors.protocol
        )?;
        for (code, count) in &errors.codes {
            let text = errors.texts.iter().find(|(known, _)| known == code);
            let text = text.map_or(String::new(), |(_, text)| format!(", such as \"{text}\""));
            writeln!(out, "           {} {count}{text}", readable(code.as_bytes()))?;
        }
        writeln!(
            out,
            "links      {} open, {} lost ({} silent too long), {} attempts failed",
            self.generator.connections,
            errors.connections_lost,
            errors.timeouts,
            errors.connects_failed
        )?;
        if self.redirects + self.maps > 0 {
            writeln!(out, "cluster    {} redirects, {} maps fetched", self.redirects, self.maps)?;
        }
        if let Some(hit_ratio) = self.hit_ratio {
            write!(out, "hits       {:.2} % of reads", hit_ratio * 100.0)?;
            match &self.trace {
                Some(trace) => writeln!(out, ": {} hits, {} misses", trace.hits, trace.misses)?,
                None => writeln!(out)?,
            }
        }
        if let Some(trace) = &self.trace {
            writeln!(
                out,
                "trace      {}: {} requests of {} keys; measured {} reads, {} writes, {} removals, \
                 {} writes after a miss",
                trace.name,
                trace.requests,
                trace.keys,
                trace.hits + trace.misses,
                trace.writes,
                trace.deletes,
                trace.fills
            )?;
        }
        writeln!(
            out,
            "bytes      {:.1} MB sent, {:.1} MB received",
            self.bytes_sent as f64 / 1e6,
            self.bytes_received as f64 / 1e6
        )?;
        writeln!(
            out,
            "generator  {:.2} µs CPU per operation ({:.2} in the kernel), busiest thread {:.0} % \
             of a core, without one {:.0} % of its time, {} sends late ({:.2} %)",
            self.generator.cpu_ns_per_operation / 1e3,
            self.generator.system_ns_per_operation / 1e3,
            self.generator.busiest_thread * 100.0,
            self.generator.waiting_thread * 100.0,
            self.generator.late_sends,
            self.generator.late_share * 100.0
        )?;
        for warning in &self.warnings {
            writeln!(out, "warning    {warning}")?;
        }
        Ok(())
    }

    fn render_stages(&self, out: &mut String) -> std::fmt::Result {
        let Some(width) = self.stages.last().map(|last| span_width(last.end_s)) else {
            return Ok(());
        };
        writeln!(
            out,
            "\n{:<width$}{:>11}{:>11}{:>10}{:>10}{:>10}{:>10}{:>10}",
            "stage", "offered/s", "op/s", "p50", "p99", "p99.9", "max", "errors"
        )?;
        for stage in &self.stages {
            writeln!(
                out,
                "{:<width$}{:>11.0}{:>11.0}{:>10}{:>10}{:>10}{:>10}{:>10}",
                span(stage.start_s, stage.end_s),
                stage.offered,
                stage.rate,
                latency_ms(stage.latency.p50_ns),
                latency_ms(stage.latency.p99_ns),
                latency_ms(stage.latency.p999_ns),
                latency_ms(stage.latency.max_ns),
                stage.failed,
            )?;
        }
        Ok(())
    }

    fn render_events(&self, out: &mut String) -> std::fmt::Result {
        for event in &self.events {
            writeln!(out, "\nevent      {:.3} s: {} ({})", event.at_s, event.what, event.outcome)?;
        }
        if self.shards.is_empty() {
            return Ok(());
        }
        let down = self.shards.iter().filter(|shard| !shard.unavailable.is_empty());
        writeln!(
            out,
            "\nshards     {} of {} were unavailable for 100 ms or more",
            down.clone().count(),
            self.shards.len()
        )?;
        for shard in down {
            let (first, last) = shard.slots;
            for window in &shard.unavailable {
                let end = if window.recovered { "" } else { ", and to the end" };
                writeln!(
                    out,
                    "           slots {first}-{last}: {:.3} s, from {:.3} to {:.3} s{end}",
                    window.end_s - window.start_s,
                    window.start_s,
                    window.end_s
                )?;
            }
        }
        Ok(())
    }

    /// Latency and throughput over time as a table for people.
    pub fn render_over_time(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = self.render_rows(&mut text);
        text
    }

    fn render_rows(&self, out: &mut String) -> std::fmt::Result {
        let width = span_width(self.seconds.last().map_or(0.0, |last| last.end_s));
        writeln!(
            out,
            "\n{:<width$}{:>11}{:>11}{:>10}{:>10}{:>10}{:>10}{:>10}  phase",
            "time", "offered/s", "op/s", "p50", "p99", "p99.9", "max", "errors"
        )?;
        let has_rate = self.has_rate();
        for row in &self.seconds {
            let rate = |rate: Option<f64>| {
                let rate = rate.filter(|_| has_rate(row));
                rate.map_or("-".into(), |rate| format!("{rate:.0}"))
            };
            writeln!(
                out,
                "{:<width$}{:>11}{:>11}{:>10}{:>10}{:>10}{:>10}{:>10}  {}",
                span(row.start_s, row.end_s),
                rate(row.offered),
                rate(Some(row.rate)),
                latency_ms(row.p50_ns),
                latency_ms(row.p99_ns),
                latency_ms(row.p999_ns),
                latency_ms(row.max_ns),
                row.failed,
                row.phase,
            )?;
        }
        Ok(())
    }
}

fn latency_row(out: &mut String, name: &str, latency: &Latency) -> std::fmt::Result {
    writeln!(
        out,
        "{name:<8}{:>12}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
        latency.count,
        ms(latency.mean_ns as u64),
        ms(latency.p50_ns),
        ms(latency.p90_ns),
        ms(latency.p99_ns),
        ms(latency.p999_ns),
        ms(latency.p9999_ns),
        ms(latency.max_ns),
    )
}
