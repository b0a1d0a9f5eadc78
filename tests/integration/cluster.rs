//! A cluster of `coracle serve` processes on a loopback network of its own, or on [`Hosts`].

use std::cell::OnceCell;
use std::fs::File;
use std::io::{Write as _, stderr};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::encryption::Authority;
use crate::hosts::Hosts;
use crate::http;
use crate::wire::Resp;

/// Clusters run one after the other.
static TURN: Mutex<()> = Mutex::new(());
static NETWORKS: AtomicU32 = AtomicU32::new(0);

/// How long a cluster may take to start on a busy machine.
pub const START_DEADLINE: Duration = Duration::from_secs(60);

/// What a cluster looks like.
#[derive(Clone, Debug)]
pub struct Shape {
    pub nodes: u16,
    pub cores: u16,
    pub shards: u16,
    pub durability: &'static str,
    pub memory: &'static str,
    pub is_encrypted: bool,
    pub extra: Vec<String>,
}

impl Default for Shape {
    fn default() -> Self {
        let (durability, memory) = ("memory", "256MiB");
        let (is_encrypted, extra) = (false, Vec::new());
        Shape { nodes: 3, cores: 1, shards: 8, durability, memory, is_encrypted, extra }
    }
}

/// A running cluster. Its processes and its directory end with it.
pub struct Cluster {
    pub shape: Shape,
    network: u32,
    hosts: Option<Hosts>,
    directory: tempfile::TempDir,
    nodes: Vec<Option<Child>>,
    /// Made when it is needed.
    authority: OnceCell<Authority>,
    _turn: MutexGuard<'static, ()>,
}

impl Cluster {
    /// Starts all nodes, and waits until each of them is ready.
    pub fn start(shape: Shape) -> Self {
        Cluster::start_on(shape, None)
    }

    /// The same with a host for each node, if those can be made here.
    pub fn start_apart(mut shape: Shape) -> Option<Self> {
        let hosts = Hosts::new(shape.nodes);
        // What is printed otherwise is not shown of a test that passes.
        let tell = |error: &_| _ = writeln!(stderr(), "not tested, for want of hosts: {error}");
        let hosts = hosts.inspect_err(tell);
        shape.extra.push("--insecure".to_owned());
        Some(Cluster::start_on(shape, Some(hosts.ok()?)))
    }

    fn start_on(shape: Shape, hosts: Option<Hosts>) -> Self {
        let turn = TURN.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let network = std::process::id() % 20_000 * 3 + NETWORKS.fetch_add(1, Ordering::Relaxed);
        let directory = tempfile::tempdir().expect("a temporary directory");
        let nodes = (0..shape.nodes).map(|_| None).collect();
        let authority = OnceCell::new();
        let mut cluster =
            Cluster { shape, network, hosts, directory, nodes, authority, _turn: turn };
        for node in 1..=cluster.shape.nodes {
            cluster.start_node(node);
        }
        cluster.wait_until_ready();
        cluster
    }

    pub fn hosts(&self) -> &Hosts {
        self.hosts.as_ref().expect("the nodes were started apart")
    }

    pub fn address(&self, node: u16) -> IpAddr {
        if self.hosts.is_some() {
            return Hosts::address(node);
        }
        let [_, _, high, low] = (self.network % 0xffff).to_be_bytes();
        IpAddr::V4(Ipv4Addr::new(127, 32 + (high >> 1), low, (high & 1) << 7 | node as u8))
    }

    pub fn socket(&self, node: u16, port: u16) -> SocketAddr {
        SocketAddr::new(self.address(node), port)
    }

    pub fn log_path(&self, node: u16) -> PathBuf {
        self.directory.path().join(format!("node-{node}.log"))
    }

    /// The data directory of a node. Nothing is in it with `durability` memory.
    pub fn data_path(&self, node: u16) -> PathBuf {
        self.directory.path().join(format!("data-{node}"))
    }

    pub fn start_node(&mut self, node: u16) {
        let child = self.command(node).spawn().expect("the server starts");
        self.nodes[usize::from(node) - 1] = Some(child);
    }

    /// The command that starts a node.
    pub fn command(&self, node: u16) -> Command {
        let members: Vec<_> =
            (1..=self.shape.nodes).map(|n| format!("{n}={}", self.address(n))).collect();
        let log = File::options()
            .append(true)
            .create(true)
            .open(self.log_path(node))
            .expect("a log file");
        let mut command = Command::new(env!("CARGO_BIN_EXE_coracle"));
        command
            .arg("serve")
            .args(["--node-id", &node.to_string(), "--members", &members.join(",")])
            .args(["--cores", &self.shape.cores.to_string(), "--pin", "float"])
            .args(["--shards", &self.shape.shards.to_string(), "--memory", self.shape.memory])
            .args(["--durability", self.shape.durability])
            .arg("--data-dir")
            .arg(self.data_path(node))
            .args(self.shape.is_encrypted.then(|| self.authority().flags()).into_iter().flatten())
            .args(&self.shape.extra)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a handle"))
            .stderr(log);
        self.hosts.iter().for_each(|hosts| hosts.place(node, &mut command));
        command
    }

    /// SIGKILL.
    pub fn kill(&mut self, node: u16) {
        let mut child = self.nodes[usize::from(node) - 1].take().expect("a running node");
        child.kill().expect("the node can be killed");
        child.wait().expect("the node ends");
    }

    pub fn process_id(&self, node: u16) -> i32 {
        self.nodes[usize::from(node) - 1].as_ref().expect("a running node").id() as i32
    }

    pub fn resident_bytes(&self, node: u16) -> u64 {
        let path = format!("/proc/{}/statm", self.process_id(node));
        let statm = std::fs::read_to_string(path).expect("the process runs");
        statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("pages") * 4096
    }

    /// Lets the kernel refuse all that a node writes beyond the first `bytes` of a file. A write
    /// that reaches over that place is cut off there.
    pub fn limit_files(&self, node: u16, bytes: u64) {
        let limit = libc::rlimit { rlim_cur: bytes, rlim_max: bytes };
        let (process, former) = (self.process_id(node), std::ptr::null_mut());
        // SAFETY: the call reads `limit`, and is about a child that has not been waited for.
        assert_eq!(unsafe { libc::prlimit(process, libc::RLIMIT_FSIZE, &limit, former) }, 0);
    }

    /// SIGSTOP; returns when all threads of the node have stopped. One of them takes the signal and
    /// then stops the others, which go on answering until it has had a CPU.
    pub fn freeze(&self, node: u16) {
        let id = self.process_id(node);
        // SAFETY: a signal to a child that has not been waited for, so the id is still its own.
        unsafe { libc::kill(id, libc::SIGSTOP) };
        self.wait("the node has stopped", START_DEADLINE, || {
            let mut status = 0;
            // SAFETY: the call writes to `status` and nowhere else.
            let found = unsafe { libc::waitpid(id, &mut status, libc::WUNTRACED | libc::WNOHANG) };
            assert!(found == 0 || libc::WIFSTOPPED(status), "the node has ended");
            found == id
        });
    }

    /// SIGCONT.
    pub fn thaw(&self, node: u16) {
        // SAFETY: a signal to a child that has not been waited for, so the id is still its own.
        unsafe { libc::kill(self.process_id(node), libc::SIGCONT) };
    }

    /// SIGTERM; returns whether the node ended with success within `deadline`.
    pub fn terminate(&mut self, node: u16, deadline: Duration) -> bool {
        let mut child = self.nodes[usize::from(node) - 1].take().expect("a running node");
        // SAFETY: a signal to a child that has not been waited for, so the id is still its own.
        unsafe { libc::kill(child.id() as i32, libc::SIGTERM) };
        let start = Instant::now();
        while start.elapsed() < deadline {
            if let Some(status) = child.try_wait().expect("the node can be waited for") {
                return status.success();
            }
            pause();
        }
        child.kill().expect("the node can be killed");
        child.wait().expect("the node ends");
        false
    }

    pub fn running(&self) -> Vec<u16> {
        (1..=self.shape.nodes).filter(|n| self.nodes[usize::from(*n) - 1].is_some()).collect()
    }

    pub fn wait_until_ready(&self) {
        self.wait("every running node is ready", START_DEADLINE, || {
            self.running()
                .iter()
                .all(|&node| self.http(node, "/readyz").is_some_and(|(code, _)| code == 200))
        });
    }

    /// What a node answers to a GET, over TLS if it encrypts.
    pub fn http(&self, node: u16, path: &str) -> Option<(u16, String)> {
        let address = self.socket(node, 7480);
        let encrypted = self.authority.get().and_then(|authority| {
            let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            http::converse(authority.connect(address).ok()?, &request)
        });
        encrypted.or_else(|| http::get(address, path))
    }

    /// The sum of a node's metrics whose lines begin with `name`, if it has any.
    pub fn metric(&self, node: u16, name: &str) -> Option<u64> {
        let (_, page) = self.http(node, "/metrics")?;
        let lines = page.lines().filter(|line| line.starts_with(name));
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
            .reduce(|sum: u64, it| sum + it)
    }

    /// Who all nodes have their certificates from.
    pub fn authority(&self) -> &Authority {
        self.authority.get_or_init(|| {
            let addresses = (1..=self.shape.nodes).map(|node| self.address(node));
            Authority::new(self.directory.path(), addresses)
        })
    }

    /// Waits until `node` says that it leads `shard`.
    pub fn wait_until_leading(&self, node: u16, shard: u64) {
        self.wait("a shard is led where that is preferred", Duration::from_secs(60), || {
            let is_led = |it: &Value| it["shard"] == shard && it["leader"]["node"] == node;
            self.shards(node).is_some_and(|shards| shards.iter().any(is_led))
        });
    }

    /// `/v1/shards` of a node.
    pub fn shards(&self, node: u16) -> Option<Vec<Value>> {
        let (code, body) = self.http(node, "/v1/shards")?;
        let value: Value = serde_json::from_str(&body).ok()?;
        (code == 200).then(|| value["shards"].as_array().cloned())?
    }

    /// Waits for a condition, and shows the nodes' logs if it does not come true.
    pub fn wait(&self, what: &str, deadline: Duration, mut is_true: impl FnMut() -> bool) {
        let start = Instant::now();
        while !is_true() {
            if start.elapsed() > deadline {
                for node in 1..=self.shape.nodes {
                    let log = std::fs::read_to_string(self.log_path(node)).unwrap_or_default();
                    let lines: Vec<_> = log.lines().collect();
                    let tail = lines[lines.len().saturating_sub(30)..].join("\n");
                    eprintln!("--- end of the log of node {node}\n{tail}");
                    let readiness = self.http(node, "/readyz");
                    eprintln!("--- readiness of node {node}: {readiness:?}");
                }
                panic!("not within {deadline:?}: {what}");
            }
            pause();
        }
    }

    pub fn resp(&self, node: u16, port: u16) -> Resp {
        Resp::connect(self.socket(node, port)).expect("the node accepts connections")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The step of a wait for a condition.
pub fn pause() {
    std::thread::park_timeout(Duration::from_millis(10));
}
