//! What the program itself writes: reports as tables, files and pages, and their comparison.

mod servers;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use loadgen::Report;
use servers::{Act, Cluster, Server, Store};

/// A folder that is gone with this value.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Folder {
        let path = std::env::temp_dir().join(format!("loadgen-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).expect("a folder");
        Folder(path)
    }

    fn file(&self, name: &str) -> String {
        self.0.join(name).to_str().expect("UTF-8").to_owned()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn loadgen(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_coracle-loadgen"))
        .args(arguments)
        .output()
        .expect("the program runs")
}

/// Every element that opens closes again, in order; what is fetched from elsewhere is nothing.
fn assert_self_contained(page: &str) {
    let mut open: Vec<&str> = Vec::new();
    for part in page.split('<').skip(1) {
        let (tag, _) = part.split_once('>').expect("a whole tag");
        if let Some(name) = tag.strip_prefix('/') {
            assert_eq!(open.pop(), Some(name), "near <{tag}>");
        } else if !tag.ends_with('/') && !tag.starts_with('!') && !tag.starts_with("meta") {
            open.push(tag.split_whitespace().next().expect("a name"));
        }
    }
    assert!(open.is_empty(), "{open:?}");
    for elsewhere in ["src=", "href=", "@import", "url("] {
        assert!(!page.contains(elsewhere), "{elsewhere}");
    }
}

#[test]
fn a_run_writes_a_page_and_two_reports_are_compared() {
    let store = Store::default();
    let server = Server::new(move |arguments| Act::Say(store.reply(arguments)));
    let address = server.address.to_string();
    let folder = Folder::new("pages");
    let files =
        [("one", "16", "constant"), ("two", "99", "poisson")].map(|(name, size, spacing)| {
            let (json, html) = (folder.file(&format!("{name}.json")), folder.file("run.html"));
            let output = loadgen(&[
                "--addr",
                &address,
                "--shape",
                "steps:500,1500@200ms",
                "--keys=100",
                &format!("--value-size={size}"),
                &format!("--arrivals={spacing}"),
                "--quiet",
                "--json",
                &json,
                "--html",
                &html,
                "--interval",
                "100ms",
            ]);
            assert!(output.status.success(), "{output:?}");
            let page = fs::read_to_string(&html).expect("a page");
            assert_self_contained(&page);
            assert_eq!(page.matches("<svg").count(), 3);
            assert!(page.contains("Stages of run") && page.contains("99 %"));
            assert!(page.contains(&format!("{size} bytes")));
            assert_eq!(page.contains("Poisson arrivals"), spacing == "poisson");
            json
        });
    let html = folder.file("both.html");
    let output = loadgen(&["compare", &files[0], &files[1], "--html", &html]);
    assert!(output.status.success(), "{output:?}");
    let table = String::from_utf8_lossy(&output.stdout).into_owned();
    for word in ["one", "two", "throughput op/s", "p99.9 ms", "×)"] {
        assert!(table.contains(word), "{word} in {table}");
    }
    let differences = table.lines().filter_map(|line| line.strip_prefix("differs    "));
    let mut differences: Vec<_> = differences.collect();
    differences.sort_unstable();
    assert_eq!(differences, ["poisson: false / true", "value_size: 16 / 99"]);
    let page = fs::read_to_string(&html).expect("a page");
    assert_self_contained(&page);
    assert!(page.contains("differ in value_size: 16 / 99"));

    // Reports with one name are told apart by their folders.
    let copies = ["before", "after"].map(|name| {
        fs::create_dir(folder.file(name)).expect("a folder");
        let copy = folder.file(&format!("{name}/run.json"));
        fs::copy(&files[0], &copy).expect("a copy");
        copy
    });
    let output = loadgen(&["compare", &copies[0], &copies[1]]);
    let table = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(table.contains(" before/run ") && table.contains(" after/run\n"), "{table}");

    fs::write(folder.file("no.json"), "{}").expect("a file");
    let output = loadgen(&["compare", &files[0], &folder.file("no.json")]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no.json: no report"), "{output:?}");
}

#[test]
fn the_exit_code_of_a_search_says_what_ended_it() {
    let refusing = Server::new(|arguments| match servers::is_probe(arguments) {
        true => Act::Say(b"$-1\r\n".to_vec()),
        false => Act::Say(b"-OOM no more\r\n".to_vec()),
    });
    let address = refusing.address.to_string();
    let base = ["--addr", &address, "--slo", "errors=0", "--duration", "100ms", "--quiet"];
    let output = loadgen(&[&base[..], &["--rate", "8"]].concat());
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let output = loadgen(&[&base[..], &["--rate", "1M", "--trials", "1"]].concat());
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    let output = loadgen(&["--addr", &address, "--slo", "p99=fast"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn the_page_of_a_search_has_its_goals_and_trials_whether_or_not_one_met_them() {
    let folder = Folder::new("search-page");
    let html = folder.file("search.html");
    for (reply, verdict) in [("$-1\r\n", "<td>met</td>"), ("-OOM no more\r\n", "<td>missed (")] {
        let server = Server::new(move |arguments| {
            Act::Say(if servers::is_probe(arguments) { "$-1\r\n" } else { reply }.into())
        });
        let flags = "--slo errors=0 --ratio 1:0 --rate 20 --trials 2 --duration 500ms --quiet";
        let address = server.address.to_string();
        let flags: Vec<_> = flags.split(' ').chain(["--addr", &address, "--html", &html]).collect();
        let output = loadgen(&flags);
        let page = fs::read_to_string(&html).unwrap_or_else(|_| panic!("no page: {output:?}"));
        assert_self_contained(&page);
        assert!(page.contains("errors") && page.contains("in 2 trials</p>"), "{page}");
        assert!(page.contains("Latency by rate") && page.contains(verdict), "{page}");
        assert_eq!(page.contains("Latency by percentile"), reply.starts_with('$'));
    }
}

/// A server that has no key, and the flags for a short run against it.
fn short_run() -> (Server, Vec<String>) {
    let server = Server::new(|arguments| {
        Act::Say(if servers::is(arguments, "GET") { "$-1\r\n" } else { "+OK\r\n" }.into())
    });
    let address = server.address.to_string();
    let flags = ["--addr", &address, "--requests", "100", "--quiet"].map(str::to_owned);
    (server, flags.to_vec())
}

#[test]
fn an_output_that_cannot_be_written_costs_no_other() {
    let (_server, flags) = short_run();
    let folder = Folder::new("outputs");
    let json = folder.file("run.json");
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let output = loadgen(&[&flags[..], &["--html", "/dev/full", "--json", &json]].concat());
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("/dev/full"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("throughput"), "{output:?}");
    assert!(fs::read_to_string(&json).expect("a report").contains("\"throughput\""));
}

#[test]
fn a_search_that_is_interrupted_while_it_loads_its_keys_leaves_an_older_report() {
    let (loads, is_loading) = std::sync::mpsc::sync_channel(1);
    let server = Server::new(move |arguments| match servers::is(arguments, "SET") {
        true => {
            let _ = loads.try_send(());
            Act::Say(b"+OK\r\n".to_vec())
        }
        false => Act::Say(b"$-1\r\n".to_vec()),
    });
    let folder = Folder::new("interrupted");
    let (json, address) = (folder.file("search.json"), server.address.to_string());
    fs::write(&json, "older").expect("a file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_coracle-loadgen"));
    command.args(["--addr", &address, "--slo", "p99=5ms", "--prefill", "--keys", "20M"]);
    let child = command.args(["--json", &json]).stdout(Stdio::piped()).spawn().expect("it runs");
    let has_begun = is_loading.recv_timeout(Duration::from_secs(60));
    // SAFETY: a signal to a child that has not been waited for touches no memory.
    unsafe { libc::kill(child.id() as libc::pid_t, libc::SIGINT) };
    let output = child.wait_with_output().expect("it ends");
    assert_eq!((has_begun, output.status.code()), (Ok(()), Some(4)), "{output:?}");
    assert_eq!(fs::read_to_string(&json).expect("a file"), "older");
    assert_eq!(fs::read_dir(&folder.0).expect("a folder").count(), 1);
}

#[test]
fn a_run_that_cannot_begin_leaves_older_reports_and_nothing_else() {
    let folder = Folder::new("beginnings");
    let (kept, nowhere) = (folder.file("kept.json"), folder.file("no/such/folder.json"));
    fs::write(&kept, "older").expect("a file");
    // Nobody listens there.
    let base = ["--addr", "127.97.53.3:1", "--json", &kept, "--hdr"];
    let output = loadgen(&[&base[..], &[&folder.file("new.log")]].concat());
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot connect"), "{output:?}");
    // A place that cannot be written is found out first.
    let output = loadgen(&[&base[..], &[&nowhere]].concat());
    assert!(String::from_utf8_lossy(&output.stderr).contains(&nowhere), "{output:?}");
    assert_eq!(fs::read_to_string(&kept).expect("a file"), "older");
    assert_eq!(fs::read_dir(&folder.0).expect("a folder").count(), 1);
}

#[test]
fn a_report_beside_which_nothing_can_be_written_stays_until_there_is_a_new_one() {
    let folder = Folder::new("in-place");
    let (kept, older) = (folder.file("kept.json"), "older".repeat(100_000));
    fs::write(&kept, &older).expect("a file");
    fs::create_dir(folder.file("kept.json.incomplete")).expect("something in the way");
    assert_eq!(loadgen(&["--addr", "127.97.53.3:1", "--json", &kept]).status.code(), Some(1));
    assert!(fs::read_to_string(&kept).expect("a file") == older);
    let (_server, flags) = short_run();
    let flags: Vec<_> = flags.iter().map(String::as_str).chain(["--json", &kept]).collect();
    assert_eq!(loadgen(&flags).status.code(), Some(0));
    assert!(!fs::read_to_string(&kept).expect("a file").contains("older"));
}

#[test]
fn a_reader_that_goes_away_is_no_failure_and_a_full_disk_is_one_without_a_panic() {
    let (_server, flags) = short_run();
    let run = |stdout: Stdio| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_coracle-loadgen"));
        let output = command.args(&flags).stdout(stdout).output().expect("the program runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    assert_eq!(run(writer.into()), (Some(0), String::new()));
    let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("a device");
    let (code, told) = run(full.into());
    assert_eq!(code, Some(1));
    assert!(told.contains("the standard output cannot be written"), "{told}");
}

/// The report of a run at 1,000 requests per second, which is stopped for 400 ms or more.
fn paused_run(folder: &Folder, server: &Server, seen: impl Fn() -> u64, flags: &[&str]) -> Report {
    let (address, json) = (server.address.to_string(), folder.file("run.json"));
    let (before, deadline) = (seen(), Instant::now() + Duration::from_secs(30));
    let mut child = Command::new(env!("CARGO_BIN_EXE_coracle-loadgen"))
        .args(["--addr", &address, "--json", &json, "--rate", "1k", "--duration", "3s"])
        .args(["--connections", "2", "--pipeline", "4", "--quiet"])
        .args(flags)
        .stdout(Stdio::null())
        .spawn()
        .expect("the program runs");
    while seen() < before + 20 {
        assert!(Instant::now() < deadline, "no load");
        std::thread::sleep(Duration::from_millis(1));
    }
    let pause = format!("kill -STOP {0}; sleep 0.4; kill -CONT {0}", child.id());
    assert!(Command::new("sh").args(["-c", &pause]).status().expect("a shell").success());
    assert!(child.wait().expect("an end").success());
    Report::from_json(&fs::read_to_string(json).expect("a file")).expect("a report")
}

#[test]
fn a_generator_that_has_stood_still_takes_the_blame() {
    let (folder, trace) = (Folder::new("pauses"), "0,key,1,get,0\n".repeat(3_000));
    fs::write(folder.file("trace.csv"), trace).expect("a file");
    let cluster = Cluster::new(16_384, None);
    for flags in [
        &["--protocol", "resp"][..],
        &["--protocol", "resp-cluster", "--shards"],
        &["--trace", &folder.file("trace.csv")],
    ] {
        // Requests that wait for room when the pause begins are the server's, and so is the rest.
        // A busy machine may have some at any time.
        let is_blamed = (0..5).any(|_| {
            let report = paused_run(&folder, &cluster.servers[0], || cluster.seen()[0], flags);
            let is_down = report.shards.iter().any(|shard| !shard.unavailable.is_empty());
            report.generator.late_sends > 350 && report.generator.is_bottleneck && !is_down
        });
        assert!(is_blamed, "{flags:?}");
    }
}
