//! A password keeps strangers out: clients, operators, and nodes.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::cluster::{Cluster, START_DEADLINE, Shape};
use crate::http;

const DEADLINE: Duration = Duration::from_secs(20);

/// A file with these lines, and the flags of nodes that have it.
fn password_file(directory: &Path, lines: &str) -> Vec<String> {
    let path = directory.join("passwords");
    std::fs::write(&path, lines).expect("written");
    vec!["--password-file".to_owned(), path.display().to_string()]
}

fn subdirectory(directory: &Path, name: &str) -> PathBuf {
    let path = directory.join(name);
    std::fs::create_dir_all(&path).expect("a directory");
    path
}

/// What a stranger is sent who listens where node 3 did, when node 1 is asked whether it is ready.
fn heard_in_place_of_node_3(cluster: &Cluster) -> String {
    let stranger = TcpListener::bind(cluster.socket(3, 7480)).expect("node 3 is gone");
    stranger.set_nonblocking(true).expect("a socket");
    let mut heard = String::new();
    cluster.wait("node 1 asks node 3", DEADLINE, || {
        // It answers when it has given the stranger up.
        let _ = http::get(cluster.socket(1, 7480), "/readyz");
        let Ok((mut stream, _)) = stranger.accept() else { return false };
        stream.set_read_timeout(Some(DEADLINE)).expect("a socket");
        stream.read_to_string(&mut heard).is_ok_and(|length| length > 0)
    });
    heard
}

#[test]
fn a_cluster_with_a_password_serves_who_knows_it_and_nobody_else() {
    let directory = tempfile::tempdir().expect("a directory");
    let extra = password_file(directory.path(), "secret\n");
    let mut cluster = Cluster::start(Shape { extra: extra.clone(), ..Shape::default() });
    for node in 1..=3 {
        let mut client = cluster.resp(node, 7400);
        assert!(client.command("SET k v").error().starts_with("NOAUTH"));
        assert!(client.command("AUTH wrong").error().starts_with("WRONGPASS"));
        assert!(client.command("AUTH secret").is_ok());
        assert!(client.command("SET k v").is_ok(), "nodes know each other");
        for shown in ["Accept: */*", "Authorization: Bearer wrong", "Coracle-Proof: 00"] {
            let request = format!(
                "GET /v1/shards HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{shown}\r\n\r\n"
            );
            let (status, _) = http::ask(cluster.socket(node, 7480), &request).expect("an answer");
            assert_eq!(status, 401, "{shown}");
        }
        let request = "GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
                       Authorization: Bearer secret\r\n\r\n";
        let (_, page) = http::ask(cluster.socket(node, 7480), request).expect("an answer");
        assert!(page.contains("\ncoracle_http_wrong_passwords_total 1\n"), "{page}");
    }
    let operate = |arguments: &[&str], flags: &[String]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_coracle"));
        let address = cluster.socket(1, 7480).to_string();
        let output = command.args(arguments).args(["--addr", &address]).args(flags).output();
        let output = output.expect("it runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (is_done, reason) = operate(&["shards"], &[]);
    assert!(!is_done && reason.contains("password"), "{reason}");
    assert_eq!(operate(&["shards"], &extra), (true, String::new()));
    // Node 1 has to pass at least one of these on.
    for to in ["--to=2", "--to=3"] {
        assert_eq!(operate(&["shards", "transfer", "0", to], &extra), (true, String::new()));
    }
    assert_eq!(operate(&["limits", "set", "--memory", "200MiB"], &extra), (true, String::new()));

    cluster.kill(3);
    let heard = heard_in_place_of_node_3(&cluster);
    assert!(heard.starts_with("GET /v1/") && !heard.contains("secret"), "{heard}");
    cluster.shape.extra = password_file(&subdirectory(directory.path(), "other"), "another\n");
    cluster.start_node(3);
    cluster.wait("the other nodes refuse a node with another password", DEADLINE, || {
        let log = std::fs::read_to_string(cluster.log_path(1)).unwrap_or_default();
        log.contains("node 3 does not know the password")
    });
}

#[test]
fn a_stranger_in_the_place_of_a_node_is_not_believed() {
    const FORGED: &str = r#"{"shards": []}"#;
    let directory = tempfile::tempdir().expect("a directory");
    let extra = password_file(directory.path(), "secret\n");
    let mut cluster = Cluster::start(Shape { extra, ..Shape::default() });
    let address = cluster.socket(1, 7480);
    let unanswered = move || {
        let request = "GET /v1/shards HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
                       Authorization: Bearer secret\r\n\r\n";
        let (_, body) = http::ask(address, request).expect("an answer");
        let view: serde_json::Value = serde_json::from_str(&body).expect("JSON");
        view["unanswered"].as_array().cloned().unwrap_or_default()
    };
    cluster.wait("the true nodes are believed", DEADLINE, || unanswered().is_empty());
    cluster.kill(3);
    let stranger = TcpListener::bind(cluster.socket(3, 7480)).expect("node 3 is gone");
    stranger.set_nonblocking(true).expect("a socket");
    let asking = std::thread::spawn(unanswered);
    cluster.wait("node 1 has answered", DEADLINE, || {
        while let Ok((stream, _)) = stranger.accept() {
            stream.set_read_timeout(Some(DEADLINE)).expect("a socket");
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n", FORGED.len());
            let _ = write!(&stream, "{head}Coracle-Proof: 00\r\n\r\n{FORGED}");
        }
        asking.is_finished()
    });
    assert!(asking.join().expect("an answer").contains(&3.into()));
}

#[test]
fn a_password_is_introduced_and_replaced_while_a_cluster_runs() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(Shape::default());
    let steps = [
        (None, "old\n", true),
        (Some("old"), "old\n", false),
        (Some("old"), "old\nnew\n", false),
        (Some("new"), "new\nold\n", false),
        (Some("new"), "new\n", false),
    ];
    for (number, (password, lines, is_optional)) in steps.into_iter().enumerate() {
        for node in 1..=3 {
            cluster.terminate(node, START_DEADLINE);
            let step = subdirectory(directory.path(), &number.to_string());
            cluster.shape.extra = password_file(&step, lines);
            cluster.shape.extra.extend(is_optional.then(|| "--password-optional".to_owned()));
            cluster.start_node(node);
            cluster.wait_until_ready();
            let mut client = cluster.resp(node, 7400);
            if let Some(password) = password {
                assert!(client.command(&format!("AUTH {password}")).is_ok(), "step {number}");
            }
            for key in 0..20 {
                assert!(client.command(&format!("SET key-{key} {number}")).is_ok());
            }
        }
    }
}
