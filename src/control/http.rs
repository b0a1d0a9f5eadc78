//! The HTTP face of a node: routes, and the limits around them.
//!
//! Everything a client of this port can make the control thread do is bounded: connections, the
//! time a connection or a request may take, the size of heads and bodies. None of it reaches the
//! cores, which answer a bounded number of questions per second whoever asks.
//!
//! A `POST` needs the content type `application/json`, which a page in a browser cannot send to
//! another origin without asking first: an operator's browser cannot be made to move leaders.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::Deserialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::collector::Collector;
use super::fetch::{ADDRESSEE_FIELD, Wire, addressee};
use super::limits::{limits, set_limits};
use super::messages::CoreReport;
use super::proof::{
    CHALLENGE_FIELD, NONCE_FIELD, PROOF_FIELD, Provable as _, Statement, Testimony,
};
use super::recover::recover;
use super::transfer::{Hop, transfer};
use super::view::{
    CoresView, ErrorView, LimitsView, LimitsWish, ReadinessView, RecoverWish, ReplicasView,
    STARTING, ShardsView, TransferDone, TransferWish,
};
use super::{cluster, metrics, readiness};
use crate::certificates::Certificates;
use crate::net::protection::TLS_HANDSHAKE;

/// Connections at a time. Probes, a scraper and a few operators need a handful. One more takes the
/// place of the oldest that has asked for nothing but probes, or is closed at once.
pub const CONNECTIONS_MAX: usize = 128;
/// How long a client may take to send the head of a request, or to stay idle between two.
const HEAD_DEADLINE: Duration = Duration::from_secs(10);
/// How long a request may take from its head to its answer.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// How long a connection takes requests. With [`REQUEST_DEADLINE`] for the last one, it is the
/// bound for clients that do not read their answers.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(120);
/// Largest head of a request, in bytes, and the read buffer of a connection.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Largest number of header fields.
const HEADERS_MAX: usize = 64;
/// Largest body of a request, in bytes: the only one there is has a single number.
const BODY_BYTES_MAX: usize = 4 << 10;
/// Pause after a failed accept, for instance for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What the routes work with.
#[derive(Debug)]
pub struct Face {
    /// Asks the cores.
    pub collector: Collector,
    /// Set once the node is about to stop.
    pub draining: AtomicBool,
    /// When the process started, in seconds since the epoch.
    pub started_unix_s: u64,
    /// What other nodes [prove](super::proof) the password with, in this life.
    pub challenge: u64,
    /// What the nodes have last answered for probes.
    pub probed: Arc<Mutex<Option<Answered>>>,
    /// Requests that have shown a wrong password.
    pub wrong_passwords: AtomicU64,
}

/// When the nodes have answered, and what.
type Answered = (Instant, Arc<ShardsView>);

/// The routes.
pub fn router(face: Arc<Face>) -> Router {
    let routes = Router::new();
    #[cfg(feature = "defects")]
    let routes = routes.route("/v1/shards/{shard}/flip", post(flip_bit));
    routes
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics_page))
        .route("/v1/shards", get(shards))
        .route("/v1/shards/{shard}/transfer", post(transfer_shard))
        .route("/v1/shards/{shard}/recover", post(recover_shard))
        .route("/v1/replicas", get(replicas))
        .route("/v1/cores", get(cores))
        .route("/v1/limits", get(show_limits).post(change_limits))
        .fallback(|| async { failure(StatusCode::NOT_FOUND, "no such page") })
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(axum::middleware::from_fn_with_state(face.clone(), refuse_misdirected))
        .layer(axum::middleware::from_fn_with_state(face.clone(), let_in))
        .layer(axum::middleware::from_fn(within_deadline))
        .with_state(face)
}

/// The routes of a node that reads its logs: it lives, and has nothing else to say. No connection
/// is kept, since it would go on hearing that.
pub fn router_of_the_start() -> Router {
    let unready = ReadinessView { ready: false, reasons: vec![STARTING.to_owned()] };
    let close = async |response: Response| ([(header::CONNECTION, "close")], response);
    Router::new()
        .route("/healthz", get("ok\n"))
        .route("/readyz", get((StatusCode::SERVICE_UNAVAILABLE, Json(unready))))
        .fallback(|| async { failure(StatusCode::SERVICE_UNAVAILABLE, STARTING) })
        .layer(axum::middleware::map_response(close))
}

/// What a connection has asked for.
#[derive(Debug, Default)]
struct Asked {
    /// More than a probe, and it was let in.
    is_admitted: AtomicBool,
    /// A probe that is not answered yet. That takes most of a second while a node is silent.
    is_probing: AtomicBool,
}

/// Makes room for one more connection, if any may be ended for it. Else whoever can reach the port
/// could keep out the probes by which a node is restarted.
fn make_room(open: &mut Vec<(JoinHandle<()>, Arc<Asked>)>) -> bool {
    open.retain(|(task, _)| !task.is_finished());
    let asked = open.iter().map(|(_, asked)| asked).enumerate();
    let strangers = asked.filter(|(_, asked)| !asked.is_admitted.load(Ordering::Relaxed));
    // The newest have had no time to ask.
    let older = strangers.clone().take(strangers.count().div_ceil(2));
    if open.len() >= CONNECTIONS_MAX
        && let Some((oldest, _)) =
            older.min_by_key(|(_, asked)| asked.is_probing.load(Ordering::Relaxed))
    {
        open.remove(oldest).0.abort();
    }
    open.len() < CONNECTIONS_MAX
}

/// Serves until the task is dropped.
pub async fn serve(listener: TcpListener, routes: Router, certificates: Option<Certificates>) {
    let mut open = Vec::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if !make_room(&mut open) {
            continue;
        }
        let (asked, certificates) = (Arc::<Asked>::default(), certificates.clone());
        let routes = routes.clone().layer(Extension(asked.clone()));
        let task = tokio::spawn(async move {
            let shaken = tokio::time::timeout(HEAD_DEADLINE, shake_hands(stream, certificates));
            if let Ok(Some(stream)) = shaken.await {
                converse(stream, routes, CONNECTION_LIFETIME).await;
            }
        });
        open.push((task, asked));
        // Who was ended closes his descriptor, and who is new gets a word in.
        tokio::task::yield_now().await;
    }
}

/// The connection as it is spoken on: encrypted, if there are certificates. `None` if the client
/// does not want that.
async fn shake_hands(
    stream: TcpStream,
    certificates: Option<Certificates>,
) -> Option<Box<dyn Wire>> {
    let Some(certificates) = certificates else { return Some(Box::new(stream)) };
    let mut first = [0];
    stream.peek(&mut first).await.ok()?;
    if first[0] != TLS_HANDSHAKE && certificates.are_optional {
        return Some(Box::new(stream));
    }
    match TlsAcceptor::from(certificates.for_clients).accept(stream).await {
        Ok(stream) => Some(Box::new(stream)),
        Err(error) => {
            tracing::debug!(%error, "an HTTP client does not encrypt, or does not trust this node");
            None
        }
    }
}

pub(super) async fn converse(stream: Box<dyn Wire>, routes: Router, lifetime: Duration) {
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_DEADLINE)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes));
    let mut connection = std::pin::pin!(connection);
    let mut ended = tokio::time::timeout(lifetime, &mut connection).await;
    if ended.is_err() {
        // A probe that is cut off would count against the node.
        connection.as_mut().graceful_shutdown();
        ended = tokio::time::timeout(REQUEST_DEADLINE, connection).await;
    }
    match ended {
        Ok(Ok(())) | Err(_) => {}
        Ok(Err(error)) => tracing::debug!(%error, "an HTTP connection ended early"),
    }
}

/// Probes need no password; whoever wants to know or to change something does.
async fn let_in(State(face): State<Arc<Face>>, request: Request, next: Next) -> Response {
    let passwords = &face.collector.config().passwords;
    let shown = request.headers().get(header::AUTHORIZATION);
    let password = shown.and_then(|shown| shown.as_bytes().strip_prefix(b"Bearer "));
    let asked = request.extensions().get::<Arc<Asked>>().cloned().unwrap_or_default();
    if matches!(request.uri().path(), "/healthz" | "/readyz") {
        asked.is_probing.store(true, Ordering::Relaxed);
        let response = next.run(request).await;
        asked.is_probing.store(false, Ordering::Relaxed);
        return response;
    }
    let is_known = !passwords.are_required() || password.is_some_and(|text| passwords.admit(text));
    if !is_known && password.is_some() {
        face.wrong_passwords.fetch_add(1, Ordering::Relaxed);
    }
    if let Some(request) = if is_known { Some(request) } else { proven(&face, request).await } {
        asked.is_admitted.store(true, Ordering::Relaxed);
        let named = request.headers().get(NONCE_FIELD).filter(|_| passwords.are_set());
        let nonce = named.and_then(|named| named.to_str().ok()?.parse().ok());
        let response = next.run(request).await;
        return match nonce.filter(|_| response.status().is_success()) {
            Some(nonce) => with_proof(&face, nonce, response).await.into_response(),
            None => response,
        };
    }
    let reason = "the password is needed: `Authorization: Bearer PASSWORD`";
    let scheme = [(header::WWW_AUTHENTICATE, "Bearer")];
    let challenge = [(CHALLENGE_FIELD, face.challenge.to_string())];
    (scheme, challenge, failure(StatusCode::UNAUTHORIZED, reason)).into_response()
}

/// What a node means for another one is neither done nor answered.
async fn refuse_misdirected(
    State(face): State<Arc<Face>>,
    request: Request,
    next: Next,
) -> Response {
    let config = face.collector.config();
    let named = request.headers().get(ADDRESSEE_FIELD);
    if named.is_none_or(|named| *named == addressee(config, config.node)) {
        return next.run(request).await;
    }
    let reason =
        format!("node {} of the cluster {:?} is at that address", config.node, config.cluster);
    failure(StatusCode::MISDIRECTED_REQUEST, reason)
}

/// The request, if it is that of a node which knows the password.
async fn proven(face: &Face, request: Request) -> Option<Request> {
    let (head, body) = request.into_parts();
    let (proof, config) = (head.headers.get(PROOF_FIELD)?, face.collector.config());
    let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.ok()?;
    let said = Statement {
        challenge: face.challenge,
        to: config.http_address(config.node)?,
        method: &head.method,
        target: head.uri.path_and_query()?.as_str(),
        body: &body,
    };
    let is_proven = said.is_proven(&config.passwords, proof.as_bytes());
    is_proven.then(|| Request::from_parts(head, body.into()))
}

/// The answer as a node believes it that has asked with `nonce`.
async fn with_proof(face: &Face, nonce: u64, response: Response) -> Result<Response, StatusCode> {
    let ((head, body), config) = (response.into_parts(), face.collector.config());
    // It is this node's own, and in memory already.
    let body = axum::body::to_bytes(body, usize::MAX).await.ok();
    let (from, body) =
        config.http_address(config.node).zip(body).ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
    let proof = Testimony { nonce, from, body: &body }.prove(&config.passwords);
    Ok((head, [(PROOF_FIELD, proof)], body).into_response())
}

async fn within_deadline(request: Request, next: Next) -> Response {
    match tokio::time::timeout(REQUEST_DEADLINE, next.run(request)).await {
        Ok(response) => response,
        Err(_) => failure(StatusCode::GATEWAY_TIMEOUT, "the request took too long"),
    }
}

fn failure(status: StatusCode, error: impl ToString) -> Response {
    (status, Json(ErrorView { error: error.to_string() })).into_response()
}

/// Which knowledge is asked for.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Scope {
    /// Only what this node knows itself.
    #[serde(default)]
    local: bool,
}

/// How a wish came.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Way {
    /// From another node.
    #[serde(default)]
    forwarded: bool,
}

/// Whether a restart would help: a core whose log has failed stays silent for the rest of its
/// life. One that does not answer in time may only be busy.
async fn healthz(State(face): State<Arc<Face>>) -> Response {
    let report = face.collector.report().await;
    let failed = report.cores.iter().flatten().find(|core| core.counters.log.failed > 0);
    match failed {
        None => "ok\n".into_response(),
        Some(CoreReport { core, .. }) => {
            let said = format!("the log of core {core} could not be written: the core is silent\n");
            (StatusCode::SERVICE_UNAVAILABLE, said).into_response()
        }
    }
}

/// What the nodes answer to the question that is under way, or else to a new one. However many
/// probes there are, which need no password, they take one descriptor for each other node.
async fn probed_shards(face: Arc<Face>) -> Arc<ShardsView> {
    let came = Instant::now();
    let mut latest = face.probed.clone().lock_owned().await;
    if let Some((_, view)) = latest.as_ref().filter(|(answered, _)| *answered > came) {
        return view.clone();
    }
    // It goes on for the others if this probe is ended.
    let question = tokio::spawn(async move {
        let view = Arc::new(cluster::all_shards(&face.collector).await);
        *latest = Some((Instant::now(), view.clone()));
        view
    });
    question.await.unwrap_or_default()
}

async fn readyz(State(face): State<Arc<Face>>) -> Response {
    let shards = probed_shards(face.clone()).await;
    let report = face.collector.report().await;
    let draining = face.draining.load(Ordering::Relaxed);
    let view = readiness::judge(&face.collector, &report, &shards, draining);
    let status = if view.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(view)).into_response()
}

async fn metrics_page(State(face): State<Arc<Face>>) -> Response {
    let report = face.collector.report().await;
    let wrong_passwords = face.wrong_passwords.load(Ordering::Relaxed);
    let page = metrics::render(&face.collector, &report, face.started_unix_s, wrong_passwords);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page).into_response()
}

async fn shards(State(face): State<Arc<Face>>, Query(scope): Query<Scope>) -> Json<ShardsView> {
    if !scope.local {
        return Json(cluster::all_shards(&face.collector).await);
    }
    let report = face.collector.report().await;
    Json(ShardsView { shards: face.collector.local_shards(&report), unanswered: Vec::new() })
}

async fn replicas(State(face): State<Arc<Face>>, Query(scope): Query<Scope>) -> Json<ReplicasView> {
    Json(match scope.local {
        true => cluster::own_replicas(&face.collector).await,
        false => cluster::all_replicas(&face.collector).await,
    })
}

async fn cores(State(face): State<Arc<Face>>) -> Json<CoresView> {
    Json(face.collector.report().await.cores_view())
}

async fn show_limits(State(face): State<Arc<Face>>) -> Result<Json<LimitsView>, Response> {
    limits(&face.collector).await.map(Json).map_err(|error| failure(error.status(), error))
}

async fn change_limits(
    State(face): State<Arc<Face>>,
    wish: Result<Json<LimitsWish>, JsonRejection>,
) -> Result<Json<LimitsView>, Response> {
    let Json(wish) =
        wish.map_err(|rejection| failure(rejection.status(), rejection.body_text()))?;
    let result = set_limits(&face.collector, &wish).await;
    result.map(Json).map_err(|error| failure(error.status(), error))
}

async fn recover_shard(
    State(face): State<Arc<Face>>,
    Path(shard): Path<u16>,
    Query(way): Query<Way>,
    wish: Result<Json<RecoverWish>, JsonRejection>,
) -> Result<Json<TransferDone>, Response> {
    let Json(wish) =
        wish.map_err(|rejection| failure(rejection.status(), rejection.body_text()))?;
    let hop = if way.forwarded { Hop::Last } else { Hop::First };
    let result = recover(&face.collector, shard, wish, hop).await;
    result.map(Json).map_err(|error| failure(error.status(), error))
}

/// Flips a bit in a byte of the values that this node's replica of a shard holds. For tests, in
/// builds with the feature `defects` alone.
#[cfg(feature = "defects")]
async fn flip_bit(State(face): State<Arc<Face>>, Path(shard): Path<u16>, body: String) -> Response {
    use super::transfer::{TransferError, command};
    use shards::contract::AdminCommand;
    use shards::ids::ShardId;

    let (shard, nth_byte) = (ShardId(shard), body.trim().parse().unwrap_or(0));
    let report = face.collector.report().await;
    let home = report.replicas().find(|(_, status)| status.shard == shard).map(|(core, _)| core);
    let done = match home {
        Some(core) => {
            command(&face.collector, core, AdminCommand::FlipBit { shard, nth_byte }).await
        }
        None => Err(TransferError::NoShard(shard.0)),
    };
    match done {
        Ok(()) => "a bit was flipped\n".into_response(),
        Err(error) => failure(error.status(), error),
    }
}

async fn transfer_shard(
    State(face): State<Arc<Face>>,
    Path(shard): Path<u16>,
    Query(way): Query<Way>,
    wish: Result<Json<TransferWish>, JsonRejection>,
) -> Result<Json<TransferDone>, Response> {
    let Json(wish) =
        wish.map_err(|rejection| failure(rejection.status(), rejection.body_text()))?;
    let hop = if way.forwarded { Hop::Last } else { Hop::First };
    let result = transfer(&face.collector, shard, wish, hop).await;
    result.map(Json).map_err(|error| failure(error.status(), error))
}
