//! Where log lines go and how they look.
//!
//! They go to the standard error output: the standard output belongs to what a command prints. A
//! terminal gets lines for people; anything else gets one JSON object per line, for what collects
//! logs. An error means that a human must look, a warning that one may want to.
//!
//! A thread of its own writes the lines, since whoever reads them may be slow or stand still, and a
//! core must not wait for that. Lines beyond [`LINES_MAX`] that wait are dropped, and counted. What
//! waits when the process ends is written by [`flush`].

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _, Write as _};
use std::panic::PanicHookInfo;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::SubscriberBuilder;

use crate::config::LogFormat;

/// Lines that may wait to be written: some megabytes.
const LINES_MAX: usize = 16_384;
/// How long the end of the process waits for them.
const FLUSH_DEADLINE: Duration = Duration::from_secs(2);

/// Whose end has the waiting lines written.
static GUARD: Mutex<Option<WorkerGuard>> = Mutex::new(None);
static DROPPED: OnceLock<ErrorCounter> = OnceLock::new();

/// Installs the log for the rest of the process. `filter` was checked with the configuration;
/// the second call in one process changes nothing.
pub fn init(filter: &str, format: LogFormat) {
    let json = match format {
        LogFormat::Json => true,
        LogFormat::Pretty => false,
        LogFormat::Auto => !io::stderr().is_terminal(),
    };
    let (lines, guard) = NonBlockingBuilder::default()
        .buffered_lines_limit(LINES_MAX)
        .thread_name("log")
        .finish(io::stderr());
    DROPPED.get_or_init(|| lines.error_counter());
    let builder = SubscriberBuilder::default()
        .with_env_filter(EnvFilter::new(filter))
        .with_writer(lines)
        .with_ansi(io::stderr().is_terminal());
    let installed = match json {
        true => builder.json().flatten_event(true).with_current_span(false).try_init(),
        false => builder.try_init(),
    };
    match installed {
        Ok(()) => {
            *GUARD.lock().unwrap_or_else(PoisonError::into_inner) = Some(guard);
            std::panic::set_hook(Box::new(tell_of_panic));
        }
        Err(error) => tracing::debug!(error, "the log was installed before"),
    }
}

/// How many lines were dropped so far. The log itself cannot say so while nobody reads it.
pub fn dropped_lines() -> usize {
    DROPPED.get().map_or(0, ErrorCounter::dropped_lines)
}

/// A panic ends the process. The usual hook would lose the lines that have led to it, and wait for
/// ever for a reader that stands still, with the node half alive.
fn tell_of_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let (name, backtrace) = (thread.name().unwrap_or("without a name"), Backtrace::capture());
    flush(Some(match backtrace.status() {
        BacktraceStatus::Captured => format!("thread '{name}' {panic}\n{backtrace}"),
        _ => format!("thread '{name}' {panic}"),
    }));
}

/// Writes what waits and then `last_words`, before the process ends. The log is over then. Whoever
/// reads it cannot keep the process for longer than [`FLUSH_DEADLINE`].
pub fn flush(last_words: Option<String>) {
    let write = move || {
        let guard = GUARD.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(guard);
        last_words.iter().for_each(|words| say(words));
    };
    let (done, is_done) = flume::bounded::<()>(0);
    let aside = write.clone();
    let writer = std::thread::Builder::new().spawn(move || {
        aside();
        drop(done);
    });
    match writer {
        Ok(_) => _ = is_done.recv_timeout(FLUSH_DEADLINE),
        // That there are no threads to be had may be what has to be said.
        Err(_) => write(),
    }
}

/// Writes a line for a human to the standard error output, which nobody may read any more.
pub fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::Instant;

    use super::*;

    /// Makes the test the process that panics, behind so many lines.
    const LINES_VARIABLE: &str = "CORACLE_TEST_LINES_BEFORE_PANIC";
    const NAME: &str = "a_panic_is_told_behind_what_was_logged_and_waits_for_no_reader";

    #[test]
    fn a_panic_is_told_behind_what_was_logged_and_waits_for_no_reader() {
        if let Ok(lines) = std::env::var(LINES_VARIABLE) {
            init("info", LogFormat::Json);
            let lines: usize = lines.parse().expect("a number");
            (0..lines).for_each(|line| tracing::info!(line));
            assert_eq!(dropped_lines() > 0, lines > LINES_MAX);
            drop(std::panic::catch_unwind(|| panic!("on purpose")));
            std::process::exit(0);
        }
        // The second are more than a pipe takes, which is not read until the process has ended.
        // Of the third some are dropped.
        for lines in [100, 10_000, 3 * LINES_MAX] {
            let mut child = Command::new(std::env::current_exe().expect("this program"))
                .args([NAME, "--nocapture"])
                .envs([(LINES_VARIABLE, &lines.to_string()[..]), ("RUST_BACKTRACE", "0")])
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()
                .expect("a process");
            let deadline = Instant::now() + Duration::from_secs(30);
            while child.try_wait().expect("a child").is_none() && Instant::now() < deadline {
                std::thread::park_timeout(Duration::from_millis(10));
            }
            child.kill().expect("a child");
            let output = child.wait_with_output().expect("its end");
            assert!(output.status.success(), "it has not ended behind {lines} lines");
            let said = String::from_utf8_lossy(&output.stderr);
            let is_whole = said.contains("\"line\":99") && said.ends_with("on purpose\n");
            assert!(is_whole || lines > 100, "{said}");
        }
    }
}
