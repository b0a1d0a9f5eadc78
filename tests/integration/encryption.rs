//! TLS for clients, operators and the links between nodes.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::cluster::{Cluster, START_DEADLINE, Shape};
use crate::http;
use crate::wire::{Resp, connect};

const DEADLINE: Duration = Duration::from_secs(20);

/// Who gives certificates to nodes, and one that holds for all of them.
pub struct Authority {
    certificate: PathBuf,
    key: PathBuf,
    pub own: PathBuf,
    client: Arc<ClientConfig>,
}

impl Authority {
    pub fn new(directory: &Path, nodes: impl Iterator<Item = IpAddr>) -> Self {
        let mut authority = CertificateParams::new(Vec::new()).expect("parameters");
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let root = authority.self_signed(&key).expect("a certificate");
        let issuer = Issuer::new(authority, key);
        let names: Vec<String> = nodes.map(|address| address.to_string()).collect();
        let key = KeyPair::generate().expect("a key");
        let node = CertificateParams::new(names).expect("parameters").signed_by(&key, &issuer);
        let write = |name: &str, text: String| {
            let path = directory.join(name);
            std::fs::write(&path, text).expect("written");
            path
        };
        let mut roots = RootCertStore::empty();
        roots.add(root.der().clone()).expect("a certificate");
        let client = ClientConfig::builder_with_provider(Arc::new(default_provider()));
        let client = client.with_safe_default_protocol_versions().expect("versions");
        let client = client.with_root_certificates(roots).with_no_client_auth();
        Authority {
            certificate: write("node.crt", node.expect("a certificate").pem()),
            key: write("node.key", key.serialize_pem()),
            own: write("authority.crt", root.pem()),
            client: Arc::new(client),
        }
    }

    /// The flags of a node.
    pub fn flags(&self) -> Vec<String> {
        let files = [&self.certificate, &self.key, &self.own].map(|path| path.display());
        let [certificate, key, authority] = files;
        vec![
            format!("--tls-certificate={certificate}"),
            format!("--tls-key={key}"),
            format!("--tls-authority={authority}"),
        ]
    }

    pub fn connect(
        &self,
        address: SocketAddr,
    ) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let name = address.ip().into();
        let connection = ClientConnection::new(self.client.clone(), name);
        let connection = connection.map_err(io::Error::other)?;
        Ok(StreamOwned::new(connection, connect(address, DEADLINE)?))
    }
}

fn encrypted(cluster: &Cluster, node: u16, port: u16) -> Resp {
    Resp::over(cluster.authority().connect(cluster.socket(node, port)).expect("a connection"))
}

#[test]
fn clients_operators_and_nodes_encrypt_and_who_does_not_is_sent_away() {
    let shape = Shape { cores: 2, is_encrypted: true, ..Shape::default() };
    let cluster = Cluster::start(shape);
    let long = "x".repeat(1 << 20);
    for node in 1..=3 {
        let mut client = encrypted(&cluster, node, 7400);
        for length in [0, 1, 16_384, 16_385, 1 << 20] {
            let value = &long[..length];
            assert!(client.call(&[b"SET", b"key", value.as_bytes()]).expect("a reply").is_ok());
            let mut other = encrypted(&cluster, node % 3 + 1, 7400);
            assert!(other.command("GET key").text() == value);
        }
        client.call(&[b"SET", b"key", &[b'y'; 3_000]]).expect("a reply");
        let pipeline: Vec<u8> = (0..2_000).flat_map(|_| Resp::encode(&[b"GET", b"key"])).collect();
        client.send(&pipeline).expect("sent");
        for _ in 0..2_000 {
            assert_eq!(client.receive().expect("a value").text().len(), 3_000);
        }
        for port in [7400, 7401, 7501] {
            let mut plain = cluster.resp(node, port);
            assert_eq!(plain.command("GET key").error(), "ERR this port takes TLS only");
        }
        assert_eq!(http::get(cluster.socket(node, 7480), "/healthz"), None);
        // Who trusts the nodes is none of them for that.
        let stranger = cluster.authority().connect(cluster.socket(node, 7501));
        let error = stranger.expect("a connection").read(&mut [0]).expect_err("an alert");
        assert!(error.to_string().contains("CertificateRequired"), "{error}");
    }
    let address = cluster.socket(1, 7480).to_string();
    let authority = cluster.authority().own.display().to_string();
    for arguments in [&["shards"][..], &["limits", "set", "--memory", "200MiB"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_coracle"));
        command.args(arguments).args(["--addr", &address, "--tls-authority", &authority]);
        let output = command.output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Waits until so many clients of node 1 wait for something.
fn wait_for_waiting(cluster: &Cluster, count: usize) {
    let (mut asker, expected) = (encrypted(cluster, 1, 7400), format!("blocked_clients:{count}\r"));
    cluster.wait("clients wait", DEADLINE, || {
        asker.command("INFO clients").text().contains(&expected)
    });
}

#[test]
fn who_has_ended_tls_and_not_closed_yet_takes_no_job() {
    let cluster = Cluster::start(Shape { nodes: 1, is_encrypted: true, ..Shape::default() });
    let mut master = encrypted(&cluster, 1, 7400);
    for behind in [&b""[..], b"PING\r\n"] {
        let mut gone = cluster.authority().connect(cluster.socket(1, 7400)).expect("a connection");
        gone.write_all(b"BLPOP jobs 0\r\n").expect("written");
        wait_for_waiting(&cluster, 1);
        gone.write_all(behind).expect("written");
        gone.conn.send_close_notify();
        gone.flush().expect("written");
        master.command("RPUSH jobs one");
        wait_for_waiting(&cluster, 0);
        assert_eq!(master.command("LPOP jobs").text(), "one");
    }
}

#[test]
fn what_a_waiting_client_sends_with_tls_is_answered_behind_its_job() {
    let cluster = Cluster::start(Shape { nodes: 1, is_encrypted: true, ..Shape::default() });
    for length in [1, 10_000, 50_000] {
        let (mut worker, text) = (encrypted(&cluster, 1, 7400), "x".repeat(length));
        worker.send(b"BLPOP jobs 0\r\n").expect("sent");
        wait_for_waiting(&cluster, 1);
        worker.send(&Resp::encode(&[b"ECHO", text.as_bytes()])).expect("sent");
        encrypted(&cluster, 1, 7400).command("RPUSH jobs one");
        assert_eq!(worker.receive().expect("a job").array()[1].text(), "one");
        assert!(worker.receive().expect("an echo").text() == text);
    }
}

#[test]
fn encryption_is_introduced_while_a_cluster_runs() {
    let mut cluster = Cluster::start(Shape::default());
    cluster.shape.is_encrypted = true;
    for is_optional in [true, false] {
        cluster.shape.extra =
            is_optional.then(|| "--tls-optional".to_owned()).into_iter().collect();
        for node in 1..=3 {
            cluster.terminate(node, START_DEADLINE);
            cluster.start_node(node);
            cluster.wait_until_ready();
            let mut client = encrypted(&cluster, node, 7400);
            (0..20).for_each(|key| assert!(client.command(&format!("SET key-{key} x")).is_ok()));
            let reply = cluster.resp(node, 7400).command("GET key-1");
            assert_eq!(reply == crate::wire::Value::Bulk(b"x".to_vec()), is_optional);
        }
    }
}
