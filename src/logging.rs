//! Where log lines go and how they look.
//!
//! They go to the standard error output: the standard output belongs to what a command prints. A
//! terminal gets lines for people; anything else gets one JSON object per line, for what collects
//! logs. An error means that a human must look, a warning that one may want to.
//!
//! A thread of its own writes the lines, since whoever reads them may be slow or stand still, and a
//! core must not wait for that. Lines beyond [`LINES_MAX`] that wait are dropped. What waits when
//! the process ends is written by [`flush`].

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::SubscriberBuilder;

use crate::config::LogFormat;

/// Lines that may wait to be written: some megabytes.
const LINES_MAX: usize = 16_384;
/// How long the end of the process waits for them.
const FLUSH_DEADLINE: Duration = Duration::from_secs(2);

/// Whose end has the waiting lines written.
static GUARD: Mutex<Option<WorkerGuard>> = Mutex::new(None);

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
    let builder = SubscriberBuilder::default()
        .with_env_filter(EnvFilter::new(filter))
        .with_writer(lines)
        .with_ansi(io::stderr().is_terminal());
    let installed = match json {
        true => builder.json().flatten_event(true).with_current_span(false).try_init(),
        false => builder.try_init(),
    };
    match installed {
        Ok(()) => *GUARD.lock().unwrap_or_else(PoisonError::into_inner) = Some(guard),
        Err(error) => tracing::debug!(error, "the log was installed before"),
    }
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
