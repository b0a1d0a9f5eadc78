//! What to keep in mind when reading the figures of a report.

use super::{MEASURED_S_MIN, Report, ThreadUse};
use crate::options::{Mode, Options, ROWS_MAX};
use crate::second::milliseconds;

/// Part of a core's time above which a thread of the generator is the bottleneck.
/// Its time without a core counts with it.
const BUSY_SHARE: f64 = 0.9;
/// Part of the sends that may be late.
const LATE_SHARE: f64 = 0.01;
/// What the warm-up left over is worth a warning if it took one part in so many of the measurement.
const HIDDEN_PARTS: u64 = 100;

/// The servers that no connection is left for. In a cluster every leader gets one anyway.
pub(super) fn idle_servers(options: &Options) -> Vec<String> {
    match options.addresses.split_at_checked(options.connections as usize) {
        Some((used, rest)) if options.mode != Mode::RespCluster => {
            rest.iter().filter(|address| !used.contains(address)).map(ToString::to_string).collect()
        }
        _ => Vec::new(),
    }
}

impl Report {
    /// In which ways the generator, and not the servers, limited what was measured.
    pub(super) fn limits(&self) -> Vec<String> {
        let generator = &self.generator;
        let mut limits = Vec::new();
        // Of a short run the CPU time is too coarse to say anything.
        let fullest = generator.threads.iter().max_by(|left, right| {
            let need = |thread: &ThreadUse| thread.cpu + thread.waited;
            need(left).total_cmp(&need(right))
        });
        if let Some(ThreadUse { cpu, waited }) = fullest.copied()
            && cpu + waited > BUSY_SHARE
            && self.measured_s >= MEASURED_S_MIN
        {
            limits.push(format!(
                "the load generator is the bottleneck: a thread used {:.0} % of a core and \
                 waited {:.0} % of its time for one; use more threads or CPUs of its own, or \
                 read the throughput as a lower bound",
                cpu * 100.0,
                waited * 100.0
            ));
        }
        if generator.throttled_periods > 0 {
            limits.push(format!(
                "the load generator used up its container's quota of processor time {} times, and \
                 was stopped until the next period; latencies include those stops",
                generator.throttled_periods
            ));
        }
        if generator.late_share > LATE_SHARE {
            limits.push(format!(
                "the load generator was late: {} requests ({:.1} %) were sent more than {} after \
                 their time, on average by {}, the latest by {}; their latencies include that",
                generator.late_sends,
                generator.late_share * 100.0,
                milliseconds(generator.late_after_ns),
                milliseconds(generator.lateness_ns_mean as u64),
                milliseconds(generator.lateness_ns_max)
            ));
        }
        limits
    }

    /// Which requests are not among the latencies.
    fn omissions(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let counts = &self.counts;
        if let Some(requests) = self.setting.requests.filter(|_| self.gave_up) {
            // Fills come on top of a trace.
            let ended = self.all.count - counts.fills + counts.failed() - counts.unsent;
            warnings.push(format!(
                "gave up after {} of {requests} requests: no more of them succeeded; what was \
                 measured ends with the last one that did",
                ended.min(requests)
            ));
        }
        if counts.unsent > 0 {
            warnings.push(format!(
                "the servers did not keep up: {} requests were due and could not be sent; \
                 latencies are those of the others and would grow with the duration",
                counts.unsent
            ));
        }
        let unanswered = counts.lost_not_done + counts.lost_unknown;
        if unanswered > 0 {
            warnings.push(format!(
                "{unanswered} requests got no reply, before --timeout or the end of their \
                 connections; latencies are those of the others, so that the longest stalls may be \
                 missing from them"
            ));
        }
        let percent = |part: u64| part as f64 * 100.0 / (self.all.count + counts.failed()) as f64;
        if counts.refused() > 0 {
            warnings.push(format!(
                "{} requests ({:.1} %) were answered with errors; throughput and latencies are \
                 those of the others",
                counts.refused(),
                percent(counts.refused())
            ));
        }
        if counts.malformed > 0 {
            warnings.push(format!(
                "{} requests ({:.1} %) had a wrong reply: malformed, of another kind, or with \
                 --verify not the value that this run writes; throughput and latencies are those \
                 of the others",
                counts.malformed,
                percent(counts.malformed)
            ));
        }
        warnings
    }

    pub(super) fn warn(&self) -> Vec<String> {
        let mut warnings = self.omissions();
        let counts = &self.counts;
        if !self.idle_servers.is_empty() {
            warnings.push(format!(
                "{} got no load: use at least as many --connections as there are addresses",
                self.idle_servers.join(", ")
            ));
        }
        if counts.connects_failed > 0 {
            warnings.push(format!(
                "{} attempts to connect failed: a server was out of reach, and the load was not \
                 spread as asked; a connection that is missing from a closed loop has no errors",
                counts.connects_failed
            ));
        }
        if counts.foreign_values > 0 {
            warnings.push(format!(
                "{} values had a length that this run does not write: other data is loaded; \
                 use --prefill",
                counts.foreign_values
            ));
        }
        if counts.reads > 0 && counts.hits == 0 {
            let remedy = match &self.trace {
                Some(_) => "use --trace-fill to write what is missing, as users of a cache do",
                None => "use --prefill to load the keys first",
            };
            warnings.push(format!("no read found a value: {remedy}"));
        }
        if let Some(trace) = self.trace.as_ref().filter(|trace| trace.is_cut) {
            warnings.push(format!(
                "the trace has more than the {} requests that were read: see --trace-requests-max",
                trace.requests
            ));
        }
        if counts.codes.iter().any(|(code, _)| code == "MOVED" || code == "ASK") {
            warnings.push("the servers redirect: use --protocol resp-cluster".into());
        }
        if let Some(server) = self.server_ns.as_ref().filter(|times| times.count < self.all.count) {
            warnings.push(match server.count {
                0 => "the servers do not say how long they have requests: they did not grant the \
                      feature 0x000f of HELO"
                    .into(),
                told => format!(
                    "only {told} of {} answers say how long their requests were in the server",
                    self.all.count
                ),
            });
        }
        if self.rows_dropped > 0 {
            warnings.push(format!(
                "only the first {ROWS_MAX} rows over time are kept, and {} are missing; the other \
                 figures are of the whole run: use a longer --interval",
                self.rows_dropped
            ));
        }
        if self.all.count == 0 {
            warnings.push("not a single request was measured".into());
        }
        warnings
    }

    /// A stall that begins in the warm-up catches all that a closed loop has in flight. Then no
    /// measured request shows it, however long it lasts.
    pub(super) fn hidden_stall(&self) -> Option<String> {
        let usual_ns = (2 * self.all.max_ns).max(self.measured_ns / HIDDEN_PARTS);
        let longest_ns = self.carried_ns_max.max(self.counts.carried_refused_ns_max);
        let fate = match self.counts.carried_lost {
            0 if longest_ns <= usual_ns => return None,
            0 => format!("took up to {}", milliseconds(longest_ns)),
            lost => format!("got no reply ({lost} of them)"),
        };
        Some(format!(
            "requests that were under way when the warm-up ended {fate}: a stall that began there \
             is missing from latencies and errors"
        ))
    }
}
