//! One HTTP request to a node: with a deadline for the whole of it, and a bound for the answer.
//!
//! Nodes ask each other this way, and so does the command line. Every request has a connection of
//! its own: there are few of them, and a kept connection would have to be watched.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use shards::ids::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::proof::{
    CHALLENGE_FIELD, NONCE_FIELD, PROOF_FIELD, Provable as _, Statement, Testimony,
};
use crate::config::NodeConfig;
use crate::passwords::Passwords;

/// Largest answer that is taken, in bytes: 16,384 shards with five replicas each, twice over.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// How long it may take to connect. Behind it nothing has been asked, so that who has more time
/// can ask elsewhere.
const CONNECT_DEADLINE: Duration = Duration::from_secs(3);

/// The header field in which a node names whom it means to ask. Another cluster may have a node at
/// the address of a member, and with the same password or none would be believed.
pub const ADDRESSEE_FIELD: &str = "coracle-addressee";

/// What that field has for a member of the cluster.
pub fn addressee(config: &NodeConfig, node: NodeId) -> String {
    format!("{}/{node}", config.cluster)
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// Nobody listens there, or the way is blocked.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// Where.
        address: SocketAddr,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// The connection was made, but what came over it was not an answer.
    #[error("no HTTP answer from {address}: {reason}")]
    Broken {
        /// From where.
        address: SocketAddr,
        /// What went wrong.
        reason: String,
    },
    /// Who has answered a node has not shown that he is one.
    #[error("{address} has answered without proof of the password")]
    Unproven {
        /// From where.
        address: SocketAddr,
    },
    /// It took too long.
    #[error("no answer from {address} within {} ms", deadline.as_millis())]
    Late {
        /// From where.
        address: SocketAddr,
        /// How long was waited.
        deadline: Duration,
    },
}

/// An answer, whatever its status.
#[derive(Debug)]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// The body.
    pub body: Bytes,
    /// What a node has to [prove](super::proof) the password with, if it was refused.
    challenge: Option<u64>,
}

#[cfg(test)]
impl Answer {
    /// One that nobody has given.
    pub fn of(status: u16, body: String) -> Self {
        let status = StatusCode::from_u16(status).expect("a status");
        Answer { status, body: body.into(), challenge: None }
    }
}

/// Who asks: what he shows to be let in, and how he makes sure whom he has reached.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    passwords: Passwords,
    /// Whom he trusts, if he encrypts.
    trusted: Option<Arc<ClientConfig>>,
    /// The name of whom he calls, if it is not the address.
    name: Option<ServerName<'static>>,
    /// Whether he goes on without encryption if there is none.
    is_lenient: bool,
    /// Whether he proves that he knows the password, and never says it.
    is_node: bool,
    /// Whom he expects at the address of each member.
    addressees: Arc<BTreeMap<IpAddr, String>>,
    /// What each member has last named. To be refused first each time would double the trips, which
    /// are too many for a distant node then.
    challenges: Arc<Mutex<BTreeMap<SocketAddr, u64>>>,
}

/// A connection, encrypted or not.
pub trait Wire: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Wire for T {}

impl Caller {
    /// One who knows these passwords, and encrypts with whom he trusts. `name` is what a
    /// certificate has to be for; without one it is the address.
    pub fn new(
        passwords: Passwords,
        trusted: Option<Arc<ClientConfig>>,
        name: Option<ServerName<'static>>,
    ) -> Self {
        Caller { passwords, trusted, name, ..Caller::default() }
    }

    /// Whether he encrypts.
    pub fn encrypts(&self) -> bool {
        self.trusted.is_some()
    }

    /// A node with this configuration.
    pub fn node(config: &NodeConfig) -> Self {
        let certificates = config.certificates.as_ref();
        let members = config.members.iter();
        Caller {
            addressees: Arc::new(
                members.map(|(&id, &host)| (host, addressee(config, id))).collect(),
            ),
            passwords: config.passwords.clone(),
            trusted: certificates.map(|certificates| certificates.to_nodes.clone()),
            name: None,
            is_lenient: certificates.is_some_and(|certificates| certificates.are_optional),
            is_node: true,
            challenges: Arc::default(),
        }
    }

    /// Connects to `address`, where somebody must be whose certificate holds for `host`.
    ///
    /// # Errors
    /// If nobody is there, or nobody who can be trusted.
    pub async fn connect(&self, address: SocketAddr, host: IpAddr) -> io::Result<Box<dyn Wire>> {
        let stream = TcpStream::connect(address).await?;
        let Some(trusted) = &self.trusted else { return Ok(Box::new(stream)) };
        let name = self.name.clone().unwrap_or_else(|| host.into());
        match TlsConnector::from(trusted.clone()).connect(name, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(_) if self.is_lenient => Ok(Box::new(TcpStream::connect(address).await?)),
            Err(error) => Err(error),
        }
    }

    /// Asks `address` for `path`.
    ///
    /// # Errors
    /// If there is no answer.
    pub async fn get(
        &self,
        address: SocketAddr,
        path: &str,
        deadline: Duration,
    ) -> Result<Answer, FetchError> {
        let exchange = self.exchange(address, Method::GET, path, Bytes::new());
        within(address, deadline, exchange).await
    }

    /// Posts a JSON document to `path` of `address`.
    ///
    /// # Errors
    /// If there is no answer.
    pub async fn post_json(
        &self,
        address: SocketAddr,
        path: &str,
        document: String,
        deadline: Duration,
    ) -> Result<Answer, FetchError> {
        let exchange = self.exchange(address, Method::POST, path, document.into());
        within(address, deadline, exchange).await
    }

    async fn exchange(
        &self,
        address: SocketAddr,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Answer, FetchError> {
        let password = self.passwords.shown().filter(|_| !self.is_node);
        let shown = password.map(|password| ("authorization", format!("Bearer {password}")));
        let proof = |challenge| {
            let said =
                Statement { challenge, to: address, method: &method, target: path, body: &body };
            (PROOF_FIELD, said.prove(&self.passwords))
        };
        let challenges = || self.challenges.lock().unwrap_or_else(PoisonError::into_inner);
        let known = challenges().get(&address).copied();
        let shown = shown.or_else(|| known.map(proof));
        let answer = self.send(address, &method, path, body.clone(), shown).await?;
        let Some(challenge) = answer.challenge.filter(|_| self.is_node) else { return Ok(answer) };
        challenges().insert(address, challenge);
        self.send(address, &method, path, body.clone(), Some(proof(challenge))).await
    }

    /// Makes one request, with a header field that is to let it in.
    async fn send(
        &self,
        address: SocketAddr,
        method: &Method,
        path: &str,
        body: Bytes,
        shown: Option<(&str, String)>,
    ) -> Result<Answer, FetchError> {
        let broken = |error: &dyn std::fmt::Display| FetchError::Broken {
            address,
            reason: error.to_string(),
        };
        let stream = tokio::time::timeout(CONNECT_DEADLINE, self.connect(address, address.ip()));
        let stream = stream.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|source| FetchError::Connect { address, source })?;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(hyper::header::HOST, address.to_string())
            .header(hyper::header::CONNECTION, "close")
            .header(hyper::header::CONTENT_TYPE, "application/json");
        if let Some((field, value)) = shown {
            request = request.header(field, value);
        }
        if let Some(addressee) = self.addressees.get(&address.ip()) {
            request = request.header(ADDRESSEE_FIELD, addressee);
        }
        let nonce = (self.is_node && self.passwords.are_required()).then(crate::startup::random);
        let nonce = nonce.transpose().map_err(|error| broken(&error))?;
        if let Some(nonce) = nonce {
            request = request.header(NONCE_FIELD, nonce);
        }
        let request = request.body(Full::new(body)).map_err(|error| broken(&error))?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| broken(&error))?;
        let exchange = async {
            let response = sender.send_request(request).await.map_err(|error| broken(&error))?;
            let status = response.status();
            let named = response.headers().get(CHALLENGE_FIELD);
            let challenge = named.and_then(|named| named.to_str().ok()?.parse().ok());
            let proof = response.headers().get(PROOF_FIELD).cloned();
            let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|error| broken(&error))?.to_bytes();
            if let Some(nonce) = nonce.filter(|_| status.is_success()) {
                let said = Testimony { nonce, from: address, body: &body };
                if !proof.is_some_and(|proof| said.is_proven(&self.passwords, proof.as_bytes())) {
                    return Err(FetchError::Unproven { address });
                }
            }
            Ok(Answer { status, body, challenge })
        };
        drive(connection, exchange).await
    }
}

async fn within(
    address: SocketAddr,
    deadline: Duration,
    exchange: impl Future<Output = Result<Answer, FetchError>>,
) -> Result<Answer, FetchError> {
    match tokio::time::timeout(deadline, exchange).await {
        Ok(result) => result,
        Err(_) => Err(FetchError::Late { address, deadline }),
    }
}

/// Drives the connection while the exchange runs over it, in the caller's task: nothing is left
/// behind when the deadline drops both.
async fn drive<T>(
    connection: impl Future<Output = hyper::Result<()>>,
    exchange: impl Future<Output = T>,
) -> T {
    tokio::pin!(connection, exchange);
    let mut connected = true;
    loop {
        tokio::select! {
            outcome = &mut exchange => return outcome,
            // What went wrong on the connection shows in the exchange as well.
            _ = &mut connection, if connected => connected = false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

    use axum::response::IntoResponse as _;
    use tokio::net::TcpListener;

    use super::*;
    use crate::control::http;

    const DEADLINE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_host_that_never_lets_a_connection_be_made_has_not_been_asked() {
        let directory = tempfile::tempdir().expect("a directory");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let [_, _, authority] = crate::certificates::tests::write(directory.path(), address.ip());
        let trusted = sockets::encryption::trusting(&authority).expect("an authority");
        let caller = Caller::new(Passwords::default(), Some(trusted), None);
        let outcome = caller.get(address, "/", 2 * CONNECT_DEADLINE).await;
        assert!(matches!(outcome, Err(FetchError::Connect { .. })), "{outcome:?}");
    }

    #[tokio::test]
    async fn a_node_is_refused_once_in_each_life_of_who_it_asks() {
        static LIFE: AtomicU64 = AtomicU64::new(0);
        static REQUESTS: AtomicUsize = AtomicUsize::new(0);
        let passwords = || Passwords::parse("secret", false).expect("a password");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("an address");
        let answer = async move |head: hyper::HeaderMap| {
            REQUESTS.fetch_add(1, Ordering::Relaxed);
            let challenge = LIFE.load(Ordering::Relaxed);
            let said = Statement { challenge, to, method: &Method::GET, target: "/", body: b"" };
            match head.get(PROOF_FIELD).is_some_and(|p| said.is_proven(&passwords(), p.as_bytes()))
            {
                // A success would need a proof of its own.
                true => StatusCode::NOT_FOUND.into_response(),
                false => (StatusCode::UNAUTHORIZED, [(CHALLENGE_FIELD, challenge)]).into_response(),
            }
        };
        let routes = axum::Router::new().route("/", axum::routing::get(answer));
        tokio::spawn(http::serve(listener, routes, None));
        let caller = Caller { is_node: true, ..Caller::new(passwords(), None, None) };
        for (life, requests) in [(1, 2), (1, 1), (2, 2), (2, 1)] {
            LIFE.store(life, Ordering::Relaxed);
            let answer = caller.clone().get(to, "/", DEADLINE).await.expect("an answer");
            let seen = (answer.status, REQUESTS.swap(0, Ordering::Relaxed));
            assert_eq!(seen, (StatusCode::NOT_FOUND, requests));
        }
    }
}
