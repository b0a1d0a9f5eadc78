//! The commands: what a client's words mean to the engine, or what the server answers by itself.
//!
//! [`table`] lists every RESP command with its handler; the families have a file each. A handler
//! checks its arguments and does exactly one thing: it answers, or it sends requests to the
//! engine whose outcome [`render`] puts into words. It never waits.
//!
//! On the any-core port every key is served. On a core port, keys whose leader is known to be
//! elsewhere get MOVED, keys of several slots get CROSSSLOT, and a shard without a known leader is
//! left to the engine, where the request waits for the next one. After READONLY, reads of what the
//! core follows are served as well, and so is a slot of which the connection watches keys.

mod aside;
pub mod authentication;
pub mod binary;
mod bit_fields;
mod cluster;
mod collections;
mod connection;
mod describe;
pub mod errors;
mod geography;
pub mod glob;
mod hyperloglog;
mod keys;
mod memcached_text;
mod moving;
mod pubsub;
pub mod render;
mod scan;
pub mod scripts;
mod server;
mod server_info;
mod several_keys;
mod streams;
mod string_parts;
mod strings;
pub mod table;
mod taking;
pub mod transactions;

use proto::limits::KEY_BYTES_MAX;
use proto::resp::request::Arguments;
use proto::resp::{Version, encode};
use proto::slot;
use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::Status;
use shards::request::ReadFrom;

use crate::cluster_map::{Member, Ownership};
use crate::session::context::SessionContext;
use crate::session::replies::{Aggregate, ReplyContext, ReplyQueue};
use crate::session::resp::{NextCommand, ReplyMode, RespSettings};
use crate::session::{Company, Connection, PortKind};

use render::{RespReply, Shape};
use table::CommandSpec;

/// Everything a handler may touch.
#[derive(Debug)]
pub struct Execution<'s, 'c> {
    /// The connection the command came on.
    pub connection: &'s mut Connection,
    /// What that connection has been set to.
    pub settings: &'s mut RespSettings,
    /// The core it runs on.
    pub context: &'s mut SessionContext<'c>,
    /// The bytes that the command came in.
    pub request: &'s [u8],
    /// Whether the command under way only reads.
    pub only_reads: bool,
}

/// What became of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Executed {
    /// It was carried out or refused, and this is its name if there is such a command.
    Done(Option<&'static str>),
    /// It has to wait for others of its connection, and is to be given again.
    Barred,
}

/// Carries a command out, or answers why not, once it need not wait for others.
pub fn execute(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) -> Executed {
    let spec = table::find(arguments.at(0));
    let company = match execution.settings.next_command {
        NextCommand::Queue => transactions::company(execution, spec),
        _ => spec.map_or(Company::Requests, |spec| company(execution, spec, arguments)),
    };
    if execution.connection.must_wait(company) {
        return Executed::Barred;
    }
    let value_bytes_max = execution.context.facts.value_bytes_max;
    if let Some(spec) = spec.filter(|spec| !spec.flags.has(table::READ))
        && let Some(room) = execution.connection.replies.room_for_followed(value_bytes_max)
        && follows_too_many(execution, room, spec, arguments)
        && execution.connection.must_wait(Company::Nothing)
    {
        return Executed::Barred;
    }
    execute_now(execution, spec, arguments);
    Executed::Done(spec.map(|spec| spec.name))
}

/// Beside what a command may run that is not queued for a transaction.
#[inline]
fn company(execution: &Execution<'_, '_>, spec: &CommandSpec, arguments: Arguments<'_>) -> Company {
    match spec.flags.company() {
        company @ (Company::Scripts | Company::Nothing) if !is_one_request(spec, arguments) => {
            company
        }
        _ if !execution.connection.has_scripts() => Company::All,
        _ if scripts::may_be_passed_by(execution, spec, arguments) => Company::All,
        _ => Company::Requests,
    }
}

/// Whether a command that may take several steps takes none with these arguments.
#[inline(never)]
fn is_one_request(spec: &CommandSpec, arguments: Arguments<'_>) -> bool {
    hyperloglog::counts_one(spec, arguments)
        || streams::reading::is_one_request(spec, arguments)
        || geography::search::stores_nothing(spec, arguments)
        || taking::pops_one_key(spec, arguments)
}

/// Carries a command out, whatever is under way. `spec` is what the first word stands for.
fn execute_now(
    execution: &mut Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) {
    match execution.settings.next_command {
        NextCommand::Run => run(execution, spec, arguments),
        NextCommand::Authenticate => {
            authentication::run_for_unknown(execution, spec, arguments);
        }
        NextCommand::RunSilently => run_silently(execution, spec, arguments),
        NextCommand::Queue => transactions::queue(execution, spec, arguments),
        NextCommand::Listen => pubsub::run_while_listening(execution, spec, arguments),
    }
}

/// Whether a command would write what more reads before it are about than there is `room` for.
fn follows_too_many(
    execution: &mut Execution<'_, '_>,
    room: usize,
    spec: &CommandSpec,
    arguments: Arguments<'_>,
) -> bool {
    let connection = &mut *execution.connection;
    match execution.settings.next_command {
        NextCommand::Queue => {
            spec.name == "exec" && transactions::room_behind(connection, room).is_none()
        }
        _ => room_behind(&mut connection.replies, room, spec, arguments).is_none(),
    }
}

/// As [`ReplyQueue::room_behind`], for all keys of a command if it writes.
fn room_behind(
    replies: &mut ReplyQueue,
    room: usize,
    spec: &CommandSpec,
    arguments: Arguments<'_>,
) -> Option<usize> {
    match spec.group {
        _ if !spec.flags.has(table::WRITE) => Some(room),
        table::Group::Server => replies.room_behind(room, None),
        _ if taking::pops_one_key(spec, arguments) => {
            replies.room_behind(room, Some(arguments.at(2)))
        }
        _ => {
            spec.keys.of(arguments).try_fold(room, |room, key| replies.room_behind(room, Some(key)))
        }
    }
}

fn run(
    execution: &mut Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) {
    if let Some(spec) = resolve(execution, spec, arguments) {
        execution.only_reads = spec.flags.has(table::READ);
        (spec.handler)(execution, arguments);
    }
}

#[cold]
fn run_silently(
    execution: &mut Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) {
    execution.settings.next_command = NextCommand::Run;
    execution.settings.reply_mode = ReplyMode::Skip;
    run(execution, spec, arguments);
    if execution.settings.reply_mode == ReplyMode::Skip {
        execution.settings.reply_mode = ReplyMode::On;
    }
}

/// The command or subcommand that was called, where `found` stands for the first word. If there is
/// none, or it takes another number of arguments, an error was answered.
#[inline]
fn resolve(
    execution: &mut Execution<'_, '_>,
    found: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) -> Option<&'static CommandSpec> {
    let Some(mut spec) = found else {
        unknown_command(execution, arguments);
        return None;
    };
    let mut container = None;
    if !spec.subcommands.is_empty() && arguments.len() > 1 {
        let Some(subcommand) = spec.find_subcommand(arguments.at(1)) else {
            unknown_subcommand(execution, spec, arguments);
            return None;
        };
        (container, spec) = (Some(spec), subcommand);
    }
    if !spec.accepts(arguments.len()) {
        refuse_length(execution, &describe::full_name(container, spec), arguments);
        return None;
    }
    Some(spec)
}

#[cold]
fn unknown_subcommand(
    execution: &mut Execution<'_, '_>,
    container: &CommandSpec,
    arguments: Arguments<'_>,
) {
    let name = shown(arguments.at(1), 128);
    let container = container.name.to_ascii_uppercase();
    execution.error(&format!("ERR unknown subcommand '{name}'. Try {container} HELP."));
}

#[cold]
fn refuse_length(execution: &mut Execution<'_, '_>, name: &str, arguments: Arguments<'_>) {
    if arguments.iter().any(|argument| argument.starts_with(b"HTTP/")) {
        return execution.refuse_foreign_protocol("HTTP");
    }
    if memcached_text::refuse(execution, arguments) {
        return;
    }
    execution.wrong_number_of_arguments(name);
}

/// Words that other protocols start with, and no command does.
const FOREIGN_WORDS: &[(&str, &str)] = &[
    ("post", "HTTP"),
    ("host:", "HTTP"),
    ("put", "HTTP"),
    ("head", "HTTP"),
    ("options", "HTTP"),
    ("patch", "HTTP"),
    ("delete", "HTTP"),
    ("connect", "HTTP"),
    ("pri", "HTTP/2"),
];

fn unknown_command(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let name = arguments.at(0);
    if name.starts_with(b"SSH-") {
        return execution.refuse_foreign_protocol("SSH");
    }
    // Some of these words are plausible typing errors, so they need a sign of HTTP with them.
    let is_certain = name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:");
    if (is_certain || arguments.iter().any(|argument| argument.starts_with(b"HTTP/")))
        && let Some((_, protocol)) =
            FOREIGN_WORDS.iter().find(|(word, _)| name.eq_ignore_ascii_case(word.as_bytes()))
    {
        return execution.refuse_foreign_protocol(protocol);
    }
    if memcached_text::refuse(execution, arguments) {
        return;
    }
    let mut shown_arguments = String::new();
    for argument in arguments.iter().skip(1) {
        if shown_arguments.len() >= 128 {
            break;
        }
        let room = 128 - shown_arguments.len();
        shown_arguments.push_str(&format!("'{}' ", shown(argument, room)));
    }
    let name = shown(name, 128);
    execution.error(&format!(
        "ERR unknown command '{name}', with args beginning with: {shown_arguments}"
    ));
}

/// At most `length` bytes of what a client sent, for a message.
fn shown(text: &[u8], length: usize) -> String {
    String::from_utf8_lossy(text.get(..length).unwrap_or(text)).into_owned()
}

impl Execution<'_, '_> {
    /// Whether the client wants no reply to this command.
    fn is_silent(&self) -> bool {
        matches!(self.settings.reply_mode, ReplyMode::Off | ReplyMode::Skip)
    }

    /// Answers at once, in the place of this command.
    fn answer(&mut self, write: impl FnOnce(&mut Vec<u8>, Version)) {
        if !self.is_silent() {
            let version = self.settings.version;
            self.connection.replies.answer(self.context.buffers, |out| write(out, version));
        }
    }

    fn ok(&mut self) {
        self.answer(|out, _| encode::ok(out));
    }

    /// Answers with an error, whose code stands in front.
    fn error(&mut self, text: &str) {
        self.context.counters.refused += 1;
        self.answer(|out, _| encode::error(out, text.as_bytes()));
    }

    /// Answers as not done, since the connection is being refused. It `is_guarded` if it is an EXEC
    /// with watched keys.
    #[cold]
    fn refuse_late(&mut self, is_guarded: bool) {
        self.context.counters.refused += 1;
        self.context.counters.late += 1;
        let text = errors::of_status(Status::Overloaded);
        self.answer(|out, _| errors::encode_refusal(out, text, is_guarded));
    }

    fn wrong_number_of_arguments(&mut self, name: &str) {
        self.error(&format!("ERR wrong number of arguments for '{name}' command"));
    }

    fn refuse_foreign_protocol(&mut self, name: &str) {
        crate::session::refuse_foreign_protocol(self.connection, name, self.context);
    }

    fn reply_context(&self, shape: Shape) -> ReplyContext {
        ReplyContext::Resp(RespReply {
            shape,
            version: self.settings.version,
            is_silent: self.is_silent(),
        })
    }

    /// The shard of `key`; or, after an error was answered, nothing.
    fn route(&mut self, key: &[u8]) -> Option<ShardId> {
        if !self.check_key(key) {
            return None;
        }
        let slot = slot::slot_of(key);
        let shard = self.context.cluster.shard_of_slot(slot);
        self.check_ownership(slot, shard).then_some(shard)
    }

    /// Whether `keys` may be served together here; if not, an error was answered.
    fn check_keys<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> bool {
        let must_share = self.connection.port() == PortKind::Core;
        let mut common = None;
        for key in keys {
            if !self.check_key(key) {
                return false;
            }
            if !must_share {
                continue;
            }
            let slot = slot::slot_of(key);
            if *common.get_or_insert(slot) != slot {
                self.error(errors::CROSS_SLOT);
                return false;
            }
        }
        match common {
            Some(slot) => self.check_ownership(slot, self.context.cluster.shard_of_slot(slot)),
            None => true,
        }
    }

    fn check_key(&mut self, key: &[u8]) -> bool {
        if key.len() <= KEY_BYTES_MAX {
            return true;
        }
        let length = key.len();
        self.error(&format!("ERR a key of {length} bytes exceeds the limit of {KEY_BYTES_MAX}"));
        false
    }

    fn check_value(&mut self, value: &[u8]) -> bool {
        let limit = self.context.facts.value_bytes_max;
        if value.len() <= limit {
            return true;
        }
        let length = value.len();
        self.error(&format!("ERR a value of {length} bytes exceeds the limit of {limit}"));
        false
    }

    fn check_ownership(&mut self, slot: u16, shard: ShardId) -> bool {
        if self.connection.port() == PortKind::AnyCore {
            return true;
        }
        match self.context.cluster.ownership(shard) {
            Ownership::Here | Ownership::Unknown => true,
            Ownership::Elsewhere(_) if self.may_read_here(shard) || self.is_watching(slot) => true,
            Ownership::Elsewhere(member) => {
                self.answer_moved(slot, member);
                false
            }
        }
    }

    /// Whether the command is a read that this core's replica may answer.
    fn may_read_here(&self, shard: ShardId) -> bool {
        self.only_reads
            && self.connection.replies.read_from() != ReadFrom::Leader
            && self.context.cluster.holds(shard)
    }

    fn is_watching(&self, slot: u16) -> bool {
        self.connection.transaction.as_ref().is_some_and(|open| open.is_watching(slot))
    }

    fn answer_moved(&mut self, slot: u16, member: Member) {
        let (host, port) = self.context.cluster.advertised_address(member);
        self.context.counters.redirections += 1;
        self.error(&format!("MOVED {slot} {host}:{port}"));
    }

    /// Sends one request to the engine, whose outcome is the reply.
    fn request(&mut self, shape: Shape, shard: ShardId, key: &[u8], operation: Operation<'_>) {
        self.request_holding(b"", shape, shard, &Command { key, operation });
    }

    /// The same, and leaves `held` for the reply.
    fn request_holding(
        &mut self,
        held: &[u8],
        shape: Shape,
        shard: ShardId,
        command: &Command<'_>,
    ) {
        let context = self.reply_context(shape);
        self.connection.request(context, held, self.request, shard, command, self.context);
    }

    /// Sends the request of a command with one key, at position 1 of its arguments.
    fn request_key(&mut self, shape: Shape, arguments: Arguments<'_>, operation: Operation<'_>) {
        let key = arguments.at(1);
        if let Some(shard) = self.route(key) {
            self.request(shape, shard, key, operation);
        }
    }

    /// Sends `operation` to every shard that this port speaks for: all of them, or those this
    /// core leads. A write goes to those without a leader too, which no core would reach otherwise.
    fn request_shards(&mut self, shape: Shape, aggregate: Aggregate, operation: Operation<'_>) {
        self.request_where(shape, aggregate, operation, |is_core_port, ownership| {
            let is_orphan = ownership == Ownership::Unknown && !operation.is_read();
            !is_core_port || ownership == Ownership::Here || is_orphan
        });
    }

    /// The same for all shards, whatever the port.
    fn request_all_shards(&mut self, shape: Shape, aggregate: Aggregate, operation: Operation<'_>) {
        self.request_where(shape, aggregate, operation, |_, _| true);
    }

    fn request_where(
        &mut self,
        shape: Shape,
        aggregate: Aggregate,
        operation: Operation<'_>,
        is_asked: impl Fn(bool, Ownership) -> bool,
    ) {
        let context = self.reply_context(shape);
        let is_core_port = self.connection.port() == PortKind::Core;
        let replies = &mut self.connection.replies;
        replies.begin_parts(context, aggregate, b"");
        for shard in self.context.cluster.shards() {
            if !is_asked(is_core_port, self.context.cluster.ownership(shard)) {
                continue;
            }
            replies.part(shard, &Command { key: b"", operation }, self.context.requests);
        }
        replies.end_parts(self.context.buffers);
    }
}

#[cfg(test)]
mod tests;
