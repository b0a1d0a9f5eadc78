//! The `coracle-loadgen` command.

mod output;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Parser;
use hdrhistogram::serialization::V2DeflateSerializer;

use loadgen::cli::{Cli, Command};
use loadgen::hdr_log::HdrLog;
use loadgen::{BoundedBy, Named, Report, SearchOptions, Second, Trial};
use output::{ResultFile, print, tell};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit code of a search that found no rate.
const EXIT_NO_RATE: u8 = 3;
/// The exit code of a search that something else than the server ended.
const EXIT_LOWER_BOUND: u8 = 4;

/// Whether the user has asked for the end.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    let cli = Cli::parse();
    if let Some(Command::Compare { reports, html }) = &cli.command {
        return match compare(reports, html.as_deref()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                tell(&format!("coracle-loadgen: {error}"));
                ExitCode::FAILURE
            }
        };
    }
    if let Some(path) = cli.trace.as_ref().filter(|_| !cli.quiet) {
        tell(&format!("reading {}", path.display()));
    }
    let parsed = cli.options().and_then(|options| Ok((options, cli.search()?)));
    let (options, wanted) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            tell(&format!("coracle-loadgen: {error}"));
            return ExitCode::from(2);
        }
    };
    catch_interrupt();
    allow_many_connections();
    let ended = match &wanted {
        Some(wanted) => find(&cli, options, wanted),
        None => measure(&cli, options).map(|()| ExitCode::SUCCESS),
    };
    match ended {
        Ok(code) => code,
        Err(error) => {
            tell(&format!("coracle-loadgen: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn measure(cli: &Cli, mut options: loadgen::Options) -> Result<(), String> {
    let stop = Arc::new(AtomicBool::new(false));
    options.stop = Some(Arc::clone(&stop));
    watch_interrupt(stop)?;
    let json = json_file(cli)?;
    let html = cli.html.as_deref().map(ResultFile::create).transpose()?;
    let mut hdr = cli.hdr.as_deref().map(ResultFile::create).transpose()?;
    let mut serializer = V2DeflateSerializer::new();
    let mut log = hdr.as_mut().map(|file| HdrLog::new(file, &mut serializer));
    let mut log_error = None;
    let mut start_ns = None;
    let mut progress = |second: &Second| {
        let start_ns = *start_ns.get_or_insert(second.start_ns);
        if !cli.quiet && second.has_rate(cli.interval) {
            tell(&second.line(start_ns));
        }
        if let Some(error) = log.as_mut().and_then(|log| log.add(second).err()) {
            log_error.get_or_insert(format!("hdr: {error}"));
        }
    };
    if cli.prefill && !cli.quiet {
        tell(&format!("loading {} keys", cli.keys));
    }
    let report = loadgen::run(options, &mut progress).map_err(|error| error.to_string())?;
    drop(log);
    let logged = match (log_error, hdr) {
        (Some(error), _) => Err(error),
        (None, hdr) => hdr.map_or(Ok(()), ResultFile::finish),
    };
    let to_json = || report.to_json().map_err(|error| format!("json: {error}"));
    let printed = if prints_json(cli) {
        to_json().and_then(|text| print(&format!("{text}\n")))
    } else {
        let rows = if cli.over_time { report.render_over_time() + "\n" } else { String::new() };
        print(&format!("{}\n{rows}", report.render()))
    };
    let page = || loadgen::page(&[Named { name: "run", report: &report }]);
    all([printed, write_json(json, to_json), write_page(html, page), logged])
}

/// What went wrong with any of the results. Each was tried, whatever became of the others.
fn all(results: impl IntoIterator<Item = Result<(), String>>) -> Result<(), String> {
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
}

/// Shows reports beside each other.
fn compare(paths: &[PathBuf], html: Option<&Path>) -> Result<(), String> {
    let mut reports = Vec::new();
    for (path, name) in paths.iter().zip(names(paths)) {
        let wrong = |error: String| format!("{}: {error}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
        reports.push((name, Report::from_json(&text).map_err(wrong)?));
    }
    let named: Vec<Named<'_>> =
        reports.iter().map(|(name, report)| Named { name, report }).collect();
    let printed = print(&loadgen::compare(&named));
    let write_page = |path| ResultFile::create(path)?.write_whole(&loadgen::page(&named));
    all([printed, html.map_or(Ok(()), write_page)])
}

/// What reports are called: as their files, with as many folders as it takes to tell them apart.
fn names(paths: &[PathBuf]) -> Vec<String> {
    let names = |parts: usize| -> Vec<String> {
        let name = |path: &PathBuf| {
            let path = path.with_extension("");
            let left_out = path.components().count().saturating_sub(parts);
            path.components().skip(left_out).collect::<PathBuf>().display().to_string()
        };
        paths.iter().map(name).collect()
    };
    let differ = |names: &Vec<String>| {
        names.iter().enumerate().all(|(place, name)| !names[..place].contains(name))
    };
    let parts_max = paths.iter().map(|path| path.components().count()).max().unwrap_or(1);
    let whole = || paths.iter().map(|path| path.display().to_string()).collect();
    (1..=parts_max).map(names).find(differ).unwrap_or_else(whole)
}

/// Writes the page, if it has a file.
fn write_page(file: Option<ResultFile>, page: impl FnOnce() -> String) -> Result<(), String> {
    file.map_or(Ok(()), |file| file.write_whole(&page()))
}

/// Writes the JSON, if it has a file.
fn write_json(
    file: Option<ResultFile>,
    text: impl FnOnce() -> Result<String, String>,
) -> Result<(), String> {
    file.map_or(Ok(()), |file| file.write_whole(&text()?))
}

/// Searches for the highest rate that meets the goals.
fn find(
    cli: &Cli,
    mut options: loadgen::Options,
    wanted: &SearchOptions,
) -> Result<ExitCode, String> {
    let stop = Arc::new(AtomicBool::new(false));
    options.stop = Some(Arc::clone(&stop));
    watch_interrupt(stop)?;
    let json = json_file(cli)?;
    let html = cli.html.as_deref().map(ResultFile::create).transpose()?;
    let mut progress = |trial: &Trial| {
        if !cli.quiet {
            tell(&trial.line());
        }
    };
    let outcome =
        loadgen::search(&options, wanted, &mut progress).map_err(|error| error.to_string())?;
    let to_json = || outcome.to_json().map_err(|error| format!("json: {error}"));
    let printed = if prints_json(cli) {
        to_json().and_then(|text| print(&format!("{text}\n")))
    } else {
        let best = outcome.best().map_or(String::new(), |report| report.render() + "\n");
        print(&(best + &outcome.render()))
    };
    // A search that was interrupted before its first result leaves earlier reports as they are.
    let [json, html] = [json, html].map(|file| file.filter(|_| !outcome.trials.is_empty()));
    let paged = write_page(html, || loadgen::search_page(&outcome));
    all([printed, write_json(json, to_json), paged, outcome.error.clone().map_or(Ok(()), Err)])?;
    Ok(match (outcome.rate, outcome.bounded_by) {
        (Some(_), BoundedBy::Server) => ExitCode::SUCCESS,
        (None, BoundedBy::Server) => ExitCode::from(EXIT_NO_RATE),
        (_, BoundedBy::Generator | BoundedBy::Trials) => ExitCode::from(EXIT_LOWER_BOUND),
    })
}

/// Whether the JSON goes to the standard output, instead of the table.
fn prints_json(cli: &Cli) -> bool {
    cli.json.as_ref().is_some_and(|path| path.as_os_str() == "-")
}

/// The file for the JSON, if there is one.
fn json_file(cli: &Cli) -> Result<Option<ResultFile>, String> {
    let path = cli.json.as_deref().filter(|_| !prints_json(cli));
    path.map(ResultFile::create).transpose()
}

/// Passes the user's wish on to the run, which looks at a flag of its own.
fn watch_interrupt(stop: Arc<AtomicBool>) -> Result<(), String> {
    let watch = move || {
        while !INTERRUPTED.load(Ordering::Relaxed) {
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        stop.store(true, Ordering::Relaxed);
    };
    let thread = std::thread::Builder::new().name("interrupt".into()).spawn(watch);
    thread.map(drop).map_err(|error| error.to_string())
}

extern "C" fn interrupted(_signal: libc::c_int) {
    if INTERRUPTED.swap(true, Ordering::Relaxed) {
        // The second time nobody wants to wait for a report.
        // SAFETY: _exit may be called in a signal handler and does not return.
        unsafe { libc::_exit(130) };
    }
}

/// The first interrupt ends the run early with its report, the second one ends the process.
fn catch_interrupt() {
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler only touches an atomic or ends the process, both allowed in a
        // signal handler; no other handler is replaced.
        unsafe { libc::signal(signal, interrupted as *const () as libc::sighandler_t) };
    }
}

/// Raises the limit of open files to what the system allows. If that fails, the run says which
/// connection could not be made.
fn allow_many_connections() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is to a value of the right type that outlives the call.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) } == 0 {
        limit.rlim_cur = limit.rlim_max;
        // SAFETY: as above; the call only reads.
        unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) };
    }
}
