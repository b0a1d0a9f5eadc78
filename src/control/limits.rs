//! `/v1/limits`: what a node may hold, and the wish to change it for the whole cluster.
//!
//! The limit is part of each shard's replicated state, and the way to change that is a command. So
//! the wish goes where commands go: to this node's data port, as any client's would. The answer
//! says that every shard has agreed; how soon what exceeds a lower limit is gone is another matter.

use std::time::Duration;

use hyper::StatusCode;
use proto::resp::encode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep};

use shards::contract::ShardStatus;
use shards::ids::{CoreIndex, Eviction};

use super::collector::{Collector, NodeReport, REUSE_TIME};
use super::fetch::Wire;
use super::view::{LimitsView, LimitsWish};
use crate::core_loop::refusal::NO_ROOM;
use crate::memory_limit;

/// How long the shards may take to agree: longer than a request may wait.
const AGREEMENT_DEADLINE: Duration = Duration::from_secs(5);
/// How long the replicas of this node may take to show what was agreed on: followers learn of it
/// with the next heartbeat.
const SHOWN_DEADLINE: Duration = Duration::from_secs(1);
/// The longest answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 4_096;

/// Why limits are not told, or one was not changed, or is not known to have been.
#[derive(Debug, thiserror::Error)]
pub enum LimitsError {
    /// The data port takes no connection.
    #[error("this node's data port takes no connection ({0}); nothing was done")]
    Unreachable(std::io::Error),
    /// It was refused.
    #[error("{0}")]
    Refused(String),
    /// No answer, or half of one.
    #[error("not every shard has agreed in time; the limit may have changed for some")]
    Unknown,
    /// The sums of this node would lack the replicas of a core.
    #[error("core {0} does not answer")]
    CoreSilent(CoreIndex),
    /// The same behind a change.
    #[error("every shard has agreed, but core {0} of this node does not say what it holds")]
    NotShown(CoreIndex),
}

impl LimitsError {
    /// The HTTP status that says this.
    pub fn status(&self) -> StatusCode {
        match self {
            LimitsError::Unreachable(_) | LimitsError::CoreSilent(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            LimitsError::Refused(_) => StatusCode::BAD_REQUEST,
            LimitsError::Unknown | LimitsError::NotShown(_) => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

fn name(eviction: Eviction) -> String {
    eviction.name().to_owned()
}

/// What this node holds and may hold.
///
/// # Errors
/// If one of its cores does not say.
pub async fn limits(collector: &Collector) -> Result<LimitsView, LimitsError> {
    let report = collector.report().await;
    view(collector, &report).map_err(LimitsError::CoreSilent)
}

/// Warns if the limit was raised beyond what this process may take. Due every second or so.
pub async fn check_memory(collector: &Collector) {
    let report = collector.report().await;
    // Not the sum, which would seem to be raised whenever a replica has been taken in.
    let shard_bytes = report.replicas().map(|(_, status)| status.bytes_max).max().unwrap_or(0);
    if shard_bytes > 0 && report.silent_cores().next().is_none() {
        let replicas = report.replicas().count() as u64;
        memory_limit::warn_unless_allowed(shard_bytes.saturating_mul(replicas));
    }
}

/// The limit and the sums over all replicas, or a core that has not told its own.
fn view(collector: &Collector, report: &NodeReport) -> Result<LimitsView, CoreIndex> {
    if let Some(core) = report.silent_cores().next() {
        return Err(core);
    }
    let eviction = collector.config().eviction;
    let mut view =
        LimitsView { memory_bytes: 0, used_bytes: 0, evicted: 0, eviction: name(eviction) };
    let replicas_max = collector.placement().replicas_per_node_max();
    for (_, status) in report.replicas() {
        view.memory_bytes = view.memory_bytes.max(status.bytes_max * replicas_max);
        view.used_bytes += status.bytes;
        view.evicted += status.evicted;
        view.eviction = name(status.eviction);
    }
    Ok(view)
}

/// Changes the limit of every shard, so that a node holds at most what the wish says, or the
/// policy.
///
/// # Errors
/// See [`LimitsError`].
pub async fn set_limits(
    collector: &Collector,
    wish: &LimitsWish,
) -> Result<LimitsView, LimitsError> {
    if wish.memory_bytes.is_none() && wish.eviction.is_none() {
        let reason = "nothing is to change: give `memory_bytes`, `eviction` or both";
        return Err(LimitsError::Refused(reason.to_owned()));
    }
    let address = collector.config().own_data_address();
    // It may listen elsewhere than where others reach it.
    let config = collector.config();
    let host = config.host(config.node).unwrap_or(address.ip());
    let stream = collector.caller().connect(address, host).await;
    let stream = stream.map_err(LimitsError::Unreachable)?;
    let password = collector.config().passwords.shown();
    let answer = tokio::time::timeout(AGREEMENT_DEADLINE, ask(stream, password, wish)).await;
    let answer = answer.map_err(|_| LimitsError::Unknown)??;
    match answer.as_str() {
        "+OK" => limits_after(collector, wish).await.map_err(LimitsError::NotShown),
        other if other.as_bytes() == NO_ROOM.trim_ascii_end() => {
            Err(LimitsError::Unreachable(std::io::Error::other("it has `connections_max` of them")))
        }
        other => match other.strip_prefix("-ERR ") {
            Some(reason) => Err(LimitsError::Refused(reason.to_owned())),
            None => Err(LimitsError::Unknown),
        },
    }
}

/// What this node may hold once its replicas show what the shards have agreed on, or after
/// [`SHOWN_DEADLINE`].
async fn limits_after(collector: &Collector, wish: &LimitsWish) -> Result<LimitsView, CoreIndex> {
    let replicas = collector.placement().replicas_per_node_max();
    let bytes_max = wish.memory_bytes.map(|bytes| bytes / replicas);
    let is_shown = |status: &ShardStatus| {
        bytes_max.is_none_or(|bytes| status.bytes_max == bytes)
            && wish.eviction.as_ref().is_none_or(|policy| status.eviction.name() == policy)
    };
    let deadline = Instant::now() + SHOWN_DEADLINE;
    loop {
        let report = collector.report().await;
        let view = view(collector, &report);
        let is_final = view.is_ok() && report.replicas().all(|(_, status)| is_shown(status));
        if is_final || Instant::now() >= deadline {
            return view;
        }
        sleep(REUSE_TIME).await;
    }
}

/// The first line of the answer to CONFIG SET.
async fn ask(
    mut stream: Box<dyn Wire>,
    password: Option<&str>,
    wish: &LimitsWish,
) -> Result<String, LimitsError> {
    if let Some(password) = password {
        let mut request = Vec::new();
        encode::request(&mut request, &[b"AUTH", password.as_bytes()]);
        let refusal = match exchange(&mut *stream, &request).await {
            Ok(answer) if answer == "+OK" => None,
            Ok(answer) => Some(answer),
            Err(_) => Some("the connection has ended".to_owned()),
        };
        if let Some(refusal) = refusal {
            return Err(LimitsError::Unreachable(std::io::Error::other(refusal)));
        }
    }
    let mut request = "CONFIG SET".to_owned();
    if let Some(bytes) = wish.memory_bytes {
        request += &format!(" maxmemory {bytes}");
    }
    if let Some(eviction) = &wish.eviction {
        request += match Eviction::from_name(eviction) {
            Some(Eviction::Lru) => " maxmemory-policy allkeys-lru",
            Some(Eviction::Sieve) => " maxmemory-policy allkeys-sieve",
            None => return Err(LimitsError::Refused(format!("there is no policy {eviction:?}"))),
        };
    }
    request += "\r\n";
    exchange(&mut *stream, request.as_bytes()).await
}

/// Sends a request, and returns its answer, which is a line.
async fn exchange(stream: &mut dyn Wire, request: &[u8]) -> Result<String, LimitsError> {
    stream.write_all(request).await.map_err(|_| LimitsError::Unknown)?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n") && answer.len() < ANSWER_BYTES_MAX {
        match stream.read_buf(&mut answer).await {
            Ok(0) | Err(_) => return Err(LimitsError::Unknown),
            Ok(_) => {}
        }
    }
    Ok(String::from_utf8_lossy(&answer).trim_end().to_owned())
}
