//! The commands of the memcached binary protocol: from a parsed request to engine commands or an
//! answer at once, and from the engine's replies to responses.
//!
//! # Which shard a request is for
//!
//! Stock clients know no vbuckets and send 0 in that field, so it cannot be believed everywhere:
//! - After a HELO that negotiated strict vbuckets, on any port, the field names the shard. If the
//!   key belongs to another shard the request is refused as invalid; if this core does not lead
//!   the shard, the answer is NOT_MY_VBUCKET with the cluster map.
//! - Without it, on a core port, a field other than 0 is checked in the same way: whoever fills it
//!   in means it. With 0 the key is hashed, and the engine forwards what this core does not lead.
//! - Without it, on the any-core port, the field is ignored and the key hashed.
//! - Where the map names only any-core ports, these serve what any core of their node leads.
//! - A read that any replica may answer is served by every core that has one.
//!
//! A shard without a known leader is nobody's: such requests go to the engine, where they wait for
//! the next leader.
//!
//! # What is silent
//!
//! Quiet requests answer what is unusual: a quiet read answers a hit, every other quiet command
//! answers a failure. Responses keep the order of their requests.
//!
//! Stock clients expect nothing but hits from a quiet read: they take the first failure for the
//! end of all responses, or for a response to the next request. For them a quiet read that was not
//! carried out is a miss, as a cache may have one at any time. Who has said HELO is told.
//!
//! What this file does not do: it cuts no bytes into requests (`session::binary`), and keeps no
//! order (`session::replies`).

mod arrivals;
mod cluster_config;
mod expiration;
mod features;
mod frame_extras;
mod stats;
mod status;

use std::num::NonZeroU16;

use proto::memcached::{
    self, Command, Direction, Echo, End, Glance, Loudness, NO_CREATE, Request, ReturnKey,
    StoreMode, glance,
};
use shards::collections::{self, Kind};
use shards::command::{Command as EngineCommand, ExpireCondition, Operation, SetCondition};
use shards::ids::{Nanos, ShardId, Version};
use shards::reply::{Class, Reply, Status};
use shards::request::ReadFrom;

use crate::cluster_map::{ClusterMap, Ownership};
use crate::commands::authentication::admits_plain;
use crate::config::Advertise;
use crate::session::replies::{Aggregate, ReplyContext};
use crate::session::{Company, Connection, PortKind, SessionContext};
pub use arrivals::Arrivals;
use expiration::expiry;
pub use features::Features;
use frame_extras::FrameExtras;
use status::{Context, wire_status, wire_text};

/// The one mechanism of SASL that there is.
const PLAIN: &[u8] = b"PLAIN";
const AUTH_ERROR: memcached::Status = memcached::Status::AUTH_ERROR;

/// What the response to a success consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Success {
    /// Flags and value; the key too if the request left it with the reply queue.
    Value(ReturnKey),
    /// Flags.
    Flags,
    /// The version of what was stored.
    Stored,
    /// The same for an append or a prepend, whose failures have other names.
    Extended,
    /// The counter and its version.
    Counter,
    /// Nothing.
    Nothing,
}

/// What it takes to put an outcome into words.
#[derive(Clone, Copy, Debug)]
pub struct BinaryReply {
    echo: Echo,
    loudness: Loudness,
    success: Success,
    /// Whether the client has said HELO, and is told when a quiet read was not carried out.
    knows_failed_reads: bool,
}

impl BinaryReply {
    /// Appends the response to `out`, or nothing where the request was quiet about it. `key` is
    /// what the request left with the reply queue.
    pub fn render(self, reply: &Reply, value: Option<&[u8]>, key: &[u8], out: &mut Vec<u8>) {
        // Flags and value of a collection mean nothing to this protocol.
        let is_foreign = value.is_some() && Kind::of_flags(reply.flags).is_some();
        if reply.status == Status::Ok && is_foreign {
            let reply = Reply { status: Status::WrongKind, ..*reply };
            return self.render(&reply, None, key, out);
        }
        if reply.status == Status::Ok {
            return self.render_success(reply, value.unwrap_or_default(), key, out);
        }
        if self.is_silent_about(reply.status) {
            return;
        }
        if (self.success, reply.status) == (Success::Value(ReturnKey::Yes), Status::NotFound) {
            return self.echo.miss_with_key(out, key);
        }
        let context =
            if self.success == Success::Extended { Context::Extend } else { Context::Other };
        let wire = wire_status(reply.status, context);
        self.echo.error(out, wire, wire_text(reply.status, wire).as_bytes());
    }

    /// Whether it is a miss, real or for want of a better word, of a quiet read.
    fn is_silent_about(self, failure: Status) -> bool {
        let has_no_value = failure.class() == Class::NotDone || failure == Status::WrongKind;
        let is_taken_for_miss = !self.knows_failed_reads && has_no_value;
        self.loudness == Loudness::Quiet
            && matches!(self.success, Success::Value(_))
            && (failure == Status::NotFound || is_taken_for_miss)
    }

    /// Appends what stands before the value of `reply`, which has `length` bytes that follow.
    pub fn render_value_start(self, reply: &Reply, length: usize, key: &[u8], out: &mut Vec<u8>) {
        let key = match self.success {
            Success::Value(return_key) => returned(return_key, key),
            _ => b"",
        };
        self.echo.value_start(out, reply.version.0, reply.flags, key, length);
    }

    fn render_success(self, reply: &Reply, value: &[u8], key: &[u8], out: &mut Vec<u8>) {
        if let Success::Value(return_key) = self.success {
            let key = returned(return_key, key);
            return self.echo.value(out, reply.version.0, reply.flags, key, value);
        }
        if self.loudness == Loudness::Quiet {
            return;
        }
        match self.success {
            Success::Flags => self.echo.value(out, reply.version.0, reply.flags, b"", b""),
            Success::Stored | Success::Extended => self.echo.ok(out, reply.version.0),
            Success::Counter => self.echo.counter(out, reply.version.0, reply.number),
            Success::Value(_) | Success::Nothing => self.echo.ok(out, 0),
        }
    }
}

/// The key, if the request wants it back: every read leaves it with the reply queue.
fn returned(return_key: ReturnKey, key: &[u8]) -> &[u8] {
    match return_key {
        ReturnKey::Yes => key,
        ReturnKey::No => b"",
    }
}

/// What a connection of this protocol has been set to, and has been told.
#[derive(Debug, Default)]
pub struct BinarySettings {
    /// What its client negotiated.
    pub features: Features,
    has_said_hello: bool,
    /// Whether its client has to authenticate itself before anything else.
    pub needs_password: bool,
    /// The edition of the cluster map that was sent last; 0 for none.
    sent_edition: u64,
    /// When requests arrived, once the client has asked how long they take. It stays if a later
    /// HELO does not ask again, for the responses that are still to come.
    arrivals: Option<Box<Arrivals>>,
}

impl BinarySettings {
    /// Those of a new connection. Its client may have to authenticate itself first.
    pub fn new(needs_password: bool) -> Self {
        BinarySettings { needs_password, ..BinarySettings::default() }
    }

    /// Whether a request that the parser has refused is a quiet read of a key that cannot be, and
    /// counts as a miss. A stock client that met a failure there would leave the responses behind
    /// it on the socket, and take them for those to its next requests.
    pub fn takes_for_miss(&self, opcode: u8, refusal: memcached::Refusal) -> bool {
        matches!(refusal, memcached::Refusal::KeyTooLong | memcached::Refusal::KeyMissing)
            && memcached::is_quiet_read(opcode)
            && !self.has_said_hello
            && !self.needs_password
    }

    /// What stands for `now` in responses that say how long their requests were here, if they do.
    pub fn mark(&mut self, now: Nanos) -> Option<NonZeroU16> {
        if !self.features.server_times {
            return None;
        }
        self.arrivals.as_mut()?.mark(now)
    }

    /// When requests arrived, if responses may have to say so.
    pub fn arrivals(&self) -> Option<&Arrivals> {
        self.arrivals.as_deref()
    }
}

/// Carries out `request`, which came in `packet`: pushes commands for the engine, or answers at
/// once in its place.
pub fn dispatch(
    request: &Request<'_>,
    packet: &[u8],
    settings: &mut BinarySettings,
    connection: &mut Connection,
    context: &mut SessionContext<'_>,
) {
    let mark = settings.mark(context.now.monotonic);
    let echo = Echo { opcode: request.opcode().unwrap_or_default(), opaque: request.opaque, mark };
    let extras = match FrameExtras::read(request.frame_extras, &request.command) {
        Ok(extras) => extras,
        Err(status) => return refuse(echo, status, status.text(), connection, context),
    };
    if settings.needs_password && !is_open_to_all(&request.command) {
        return send_away(echo, connection, context);
    }
    connection.replies.set_read_from(extras.read_from);
    if let Command::Store { flags, .. } = request.command
        && collections::are_reserved(flags)
    {
        let status = memcached::Status::INVALID_ARGUMENTS;
        let text = "Invalid arguments: the highest flags are taken";
        return refuse(echo, status, text, connection, context);
    }
    if let Some((key, operation, success)) = engine_command(request, extras.peek) {
        let knows_failed_reads = settings.has_said_hello;
        let reply = BinaryReply { echo, loudness: request.loudness, success, knows_failed_reads };
        let command = EngineCommand { key, operation };
        let arrival = (packet, request.vbucket);
        return keyed(reply, arrival, &command, settings, connection, context);
    }
    let (replies, buffers) = (&mut connection.replies, &mut *context.buffers);
    match request.command {
        Command::Quit => {
            if request.loudness == Loudness::Loud {
                replies.answer(buffers, |out| echo.ok(out, 0));
            }
            connection.close_after_replies();
        }
        Command::Flush { expiration: None | Some(0) } => {
            flush(echo, request.loudness, settings.features, connection, context);
        }
        Command::Flush { expiration: Some(_) } => {
            let status = memcached::Status::INVALID_ARGUMENTS;
            refuse(echo, status, "Invalid arguments: no delayed flush", connection, context);
        }
        Command::Version => {
            replies.answer(buffers, |out| echo.body(out, stats::MEMCACHED_VERSION.as_bytes()));
        }
        Command::Stat { group } => {
            let (now, cluster, facts) = (context.now, context.cluster, context.facts);
            replies.answer(buffers, |out| stats::write(echo, group, now, cluster, facts, out));
        }
        Command::Hello { features, .. } => {
            let mut granted = Vec::new();
            settings.features = Features::negotiate(features, &mut granted);
            settings.has_said_hello = true;
            if settings.features.server_times && settings.arrivals.is_none() {
                settings.arrivals = Some(Box::default());
                // No response so far has a time, and the first of them may be sent in part.
                replies.finish_output(|_| {});
            }
            replies.answer(buffers, |out| echo.body(out, &granted));
        }
        Command::ClusterConfig => {
            settings.sent_edition = context.cluster.edition();
            let config = cluster_config::cluster_config(context.cluster);
            replies.answer(buffers, |out| echo.body(out, config));
        }
        Command::SaslList if context.facts.passwords.are_set() => {
            replies.answer(buffers, |out| echo.body(out, PLAIN));
        }
        Command::SaslAuth { mechanism, data } if context.facts.passwords.are_set() => {
            if mechanism != PLAIN || !admits_plain(connection, data, context) {
                return refuse(echo, AUTH_ERROR, AUTH_ERROR.text(), connection, context);
            }
            settings.needs_password = false;
            connection.replies.answer(context.buffers, |out| echo.body(out, b"Authenticated"));
        }
        Command::SaslStep { .. } if context.facts.passwords.are_set() => {
            // PLAIN has but one.
            refuse(echo, AUTH_ERROR, AUTH_ERROR.text(), connection, context);
        }
        Command::SaslList | Command::SaslAuth { .. } | Command::SaslStep { .. } => {
            // The status that memcached gives where authentication is off; clients that were told
            // to authenticate take it for "not needed".
            let status = memcached::Status::UNKNOWN_COMMAND;
            refuse(echo, status, "Authentication is not enabled", connection, context);
        }
        // A verbosity changes nothing: what is logged is for the operator to say. The others have
        // gone to the engine above.
        _ => replies.answer(buffers, |out| echo.ok(out, 0)),
    }
}

/// Whether `request` has to wait for those before it, since it writes what too many of them read.
/// Then it is to be given again when input is wanted.
#[inline]
pub fn must_wait(
    request: &Request<'_>,
    connection: &mut Connection,
    value_bytes_max: usize,
) -> bool {
    let key = match request.command {
        Command::Store { key, .. }
        | Command::Extend { key, .. }
        | Command::Delete { key }
        | Command::Count { key, .. }
        | Command::Touch { key, .. }
        | Command::GetAndTouch { key, .. } => key,
        Command::Flush { .. } => b"",
        _ => return false,
    };
    let room = connection.replies.room_for_followed(value_bytes_max);
    // The protocol has no empty key.
    let key = Some(key).filter(|key| !key.is_empty());
    let has_room = room.is_none_or(|room| connection.replies.room_behind(room, key).is_some());
    connection.must_wait(if has_room { Company::All } else { Company::Nothing })
}

/// Whether a command is carried out before the client has shown a password.
fn is_open_to_all(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::SaslList
            | Command::SaslAuth { .. }
            | Command::SaslStep { .. }
            | Command::Version
            | Command::Hello { .. }
            | Command::Quit
    )
}

/// Answers a request that came to nothing before it reached the engine.
pub fn refuse(
    echo: Echo,
    status: memcached::Status,
    text: &str,
    connection: &mut Connection,
    context: &mut SessionContext<'_>,
) {
    context.counters.refused += 1;
    connection.replies.answer(context.buffers, |out| echo.error(out, status, text.as_bytes()));
}

/// Refuses the requests about keys that `input` starts with as not done, for want of time. Returns
/// how many they are, and their bytes. What a refusal takes, answers lack: so they are not parsed,
/// and have one place among the replies together.
#[inline(never)]
pub fn refuse_late(
    input: &[u8],
    settings: &mut BinarySettings,
    connection: &mut Connection,
    context: &mut SessionContext<'_>,
) -> (u64, usize) {
    if settings.needs_password || glance(input).is_none() {
        return (0, 0);
    }
    // The first may be a write that had to wait. The reads behind it are not to wait in its place.
    connection.must_wait(Company::All);
    let mark = settings.mark(context.now.monotonic);
    let wire = wire_status(Status::Overloaded, Context::Other);
    let (mut count, mut rest, mut first) = (0, input, None);
    connection.replies.answer(context.buffers, |out| {
        while let Some(Glance { echo, is_quiet_read, length }) = glance(rest) {
            (count, rest) = (count + 1, &rest[length..]);
            if is_quiet_read && !settings.has_said_hello {
                continue;
            }
            if let Some(earlier) = first.clone() {
                echo.repeat(out, earlier);
                continue;
            }
            let start = out.len();
            Echo { mark, ..echo }.error(out, wire, wire_text(Status::Overloaded, wire).as_bytes());
            first = Some(start..out.len());
        }
    });
    context.counters.refused += count;
    context.counters.late += count;
    (count, input.len() - rest.len())
}

/// Answers a request that needs the password, and ends the connection, as memcached does.
pub fn send_away(echo: Echo, connection: &mut Connection, context: &mut SessionContext<'_>) {
    refuse(echo, AUTH_ERROR, AUTH_ERROR.text(), connection, context);
    connection.close_after_replies();
}

/// The engine's command for a request about one key, with what its success is answered with.
fn engine_command<'a>(
    request: &Request<'a>,
    peek: bool,
) -> Option<(&'a [u8], Operation<'a>, Success)> {
    let version = Version(request.cas);
    Some(match request.command {
        Command::Get { key, return_key } => {
            (key, Operation::GetStart { halvings: 0, peek }, Success::Value(return_key))
        }
        Command::Store { mode, key, value, flags, expiration } => {
            let condition = match mode {
                // A version makes the same of all three, as it does in memcached.
                _ if request.cas != 0 => SetCondition::IfVersion(version),
                StoreMode::Set => SetCondition::Always,
                StoreMode::Add => SetCondition::IfAbsent,
                StoreMode::Replace => SetCondition::IfPresent,
            };
            let expiry = expiry(expiration);
            let set = Operation::Set { value, flags, condition, expiry, return_old: false };
            (key, set, Success::Stored)
        }
        Command::Extend { end, key, value } => {
            let end = match end {
                End::Append => shards::command::End::Back,
                End::Prepend => shards::command::End::Front,
            };
            let extend = Operation::Extend { end, value, create: false, version };
            (key, extend, Success::Extended)
        }
        Command::Delete { key } => {
            (key, Operation::Delete { version, return_old: false }, Success::Nothing)
        }
        Command::Count { direction, key, delta, initial, expiration } => {
            let decrement = direction == Direction::Decrement;
            let initial = (expiration != NO_CREATE).then(|| (initial, expiry(expiration)));
            (key, Operation::Count { delta, decrement, initial, version }, Success::Counter)
        }
        Command::Touch { key, expiration } => {
            let condition = ExpireCondition::Always;
            let expiry = expiry(expiration);
            let expire = Operation::Expire { expiry, condition, return_value: false };
            (key, expire, Success::Flags)
        }
        Command::GetAndTouch { key, expiration, return_key } => {
            let condition = ExpireCondition::Always;
            let expiry = expiry(expiration);
            let expire = Operation::Expire { expiry, condition, return_value: true };
            (key, expire, Success::Value(return_key))
        }
        _ => return None,
    })
}

/// Where a request about a key goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    /// To the engine, for this shard.
    Engine(ShardId),
    /// Back to the client, which has to ask another core.
    Elsewhere,
    /// Back to the client, which does not know how keys map to shards.
    WrongShard,
}

/// The rule of this module's description.
fn route(
    key: &[u8],
    vbucket: u16,
    features: Features,
    port: PortKind,
    read_from: ReadFrom,
    cluster: &ClusterMap,
) -> Route {
    let shard = cluster.shard_of_key(key);
    let is_strict = features.strict_vbucket || (port == PortKind::Core && vbucket != 0);
    if !is_strict {
        return Route::Engine(shard);
    }
    // A client that computes with another number of shards has another cluster's map.
    if vbucket >= cluster.shard_count() {
        return Route::Elsewhere;
    }
    if vbucket != shard.0 {
        return Route::WrongShard;
    }
    match cluster.ownership(shard) {
        Ownership::Here | Ownership::Unknown => Route::Engine(shard),
        Ownership::Elsewhere(_) if read_from != ReadFrom::Leader && cluster.holds(shard) => {
            Route::Engine(shard)
        }
        // The map would name the very port that the client has come to.
        Ownership::Elsewhere(member)
            if port == PortKind::AnyCore
                && cluster.layout().advertise == Advertise::Node
                && member.node == cluster.layout().node =>
        {
            Route::Engine(shard)
        }
        Ownership::Elsewhere(_) => Route::Elsewhere,
    }
}

fn keyed(
    reply: BinaryReply,
    (packet, vbucket): (&[u8], u16),
    command: &EngineCommand<'_>,
    settings: &mut BinarySettings,
    connection: &mut Connection,
    context: &mut SessionContext<'_>,
) {
    let echo = reply.echo;
    let (port, read_from) = (connection.port(), connection.replies.read_from());
    let route = route(command.key, vbucket, settings.features, port, read_from, context.cluster);
    match route {
        Route::Engine(shard) => {
            let held = match reply.success {
                Success::Value(ReturnKey::Yes) => command.key,
                _ => b"",
            };
            let reply = ReplyContext::Binary(reply);
            connection.request(reply, held, packet, shard, command, context);
        }
        Route::WrongShard => {
            let status = memcached::Status::INVALID_ARGUMENTS;
            let text = "Invalid arguments: the key is not of this vbucket";
            refuse(echo, status, text, connection, context);
        }
        Route::Elsewhere => {
            context.counters.refused += 1;
            context.counters.redirections += 1;
            let status = memcached::Status::NOT_MY_VBUCKET;
            let edition = context.cluster.edition();
            let is_known = settings.sent_edition == edition;
            let config = if settings.features.deduplicate_cluster_map && is_known {
                &[]
            } else {
                cluster_config::cluster_config(context.cluster)
            };
            settings.sent_edition = edition;
            connection.replies.answer(context.buffers, |out| {
                echo.error(out, status, config);
            });
        }
    }
}

/// Empties every shard that the connection is served: those that no other core is known to lead for
/// a client of a core port that goes to each core by itself, all for anyone else.
fn flush(
    echo: Echo,
    loudness: Loudness,
    features: Features,
    connection: &mut Connection,
    context: &mut SessionContext<'_>,
) {
    let success = Success::Nothing;
    let reply = BinaryReply { echo, loudness, success, knows_failed_reads: false };
    let serves_all = connection.port() == PortKind::AnyCore || !features.strict_vbucket;
    let replies = &mut connection.replies;
    replies.begin_parts(ReplyContext::Binary(reply), Aggregate::AllOk, b"");
    let flush = EngineCommand { key: b"", operation: Operation::Flush };
    for shard in context.cluster.shards() {
        if serves_all || !matches!(context.cluster.ownership(shard), Ownership::Elsewhere(_)) {
            replies.part(shard, &flush, context.requests);
        }
    }
    replies.end_parts(context.buffers);
}

/// The name of a command for people.
pub fn name(command: &Command<'_>) -> &'static str {
    match command {
        Command::Get { .. } => "get",
        Command::Store { mode: StoreMode::Set, .. } => "set",
        Command::Store { mode: StoreMode::Add, .. } => "add",
        Command::Store { mode: StoreMode::Replace, .. } => "replace",
        Command::Delete { .. } => "delete",
        Command::Count { direction: Direction::Increment, .. } => "increment",
        Command::Count { direction: Direction::Decrement, .. } => "decrement",
        Command::Quit => "quit",
        Command::Flush { .. } => "flush",
        Command::Noop => "noop",
        Command::Version => "version",
        Command::Extend { end: End::Append, .. } => "append",
        Command::Extend { end: End::Prepend, .. } => "prepend",
        Command::Stat { .. } => "stat",
        Command::Verbosity { .. } => "verbosity",
        Command::Touch { .. } => "touch",
        Command::GetAndTouch { .. } => "gat",
        Command::Hello { .. } => "hello",
        Command::SaslList => "sasl-list",
        Command::SaslAuth { .. } => "sasl-auth",
        Command::SaslStep { .. } => "sasl-step",
        Command::ClusterConfig => "cluster-config",
    }
}
