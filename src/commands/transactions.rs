//! WATCH, MULTI, EXEC and DISCARD: commands that are carried out together or not at all.
//!
//! What follows MULTI is queued as it came. EXEC runs it [aside](super::aside), which yields what
//! each command asks of the engine; all of that goes to the shard as one
//! [transaction](shards::transaction), whose answers become the replies. WATCH notes the versions
//! of keys, and the transaction begins with the expectation that they still have them. The
//! connection goes on while it is under way, as it does with any request (`commit`).
//!
//! Where a script is among the commands, all of them run as [scripts](crate::commands::scripts) do:
//! here, on a copy of their keys, and what they write goes to the shard.
//!
//! Shards decide on their own, so that only what is asked of one of them happens at one time. Where
//! a client knows of slots, or watches keys, all keys must be of one slot. Others mostly want to
//! send several commands at once: on the any-core port theirs may be of any slots, and become one
//! transaction for each shard.

mod absent;
mod commit;
mod parts;

use std::collections::BTreeSet;

use proto::resp::encode;
use proto::resp::request::{Arguments, Parsed, RequestParser};
use proto::slot;
use shards::command::{Command, Operation};
use shards::ids::{ShardId, Version};
use shards::reply::{Reply, Status, Token};
use shards::transaction::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};

use crate::commands::render::Shape;
use crate::commands::scripts::rounds::Program;
use crate::commands::table::{
    ALONE, CommandSpec, Group, MOVABLE_KEYS, ONE_SLOT, READ, SCRIPTED, TAKES,
};
use crate::commands::{Execution, describe, errors, resolve, run, scripts, table};
use crate::session::context::{BufferPool, SessionContext};
use crate::session::errand::Errand;
use crate::session::replies::ReplyQueue;
use crate::session::resp::{NextCommand, RespSettings};
use crate::session::{Company, Connection, PortKind};
use absent::AbsentKeys;
pub use commit::{Commit, SpareCommits};

/// What a connection has between WATCH or MULTI and the end of the transaction.
#[derive(Debug, Default)]
pub struct Transaction {
    /// The slot of all its keys, once there is one.
    slot: Option<u16>,
    /// Encoded, for the beginning of the transaction: which versions the watched keys have.
    expectations: Vec<u8>,
    watched_count: usize,
    /// Those of them that had none.
    pub absent: AbsentKeys,
    /// The requests to carry out, as they came.
    queued: Vec<u8>,
    queued_count: usize,
    /// A request counts once for each of its keys, and once if it has none.
    queued_steps: usize,
    /// Whether one of them may write, or publishes.
    has_effects: bool,
    /// Whether something was asked that could not be queued. Then nothing is carried out.
    is_flawed: bool,
    /// The slots of the keys of WATCHes that have failed. Some libraries do not look at the reply.
    unwatched_slots: BTreeSet<u16>,
    /// Whether one of those would fail again.
    is_unwatchable: bool,
    /// Whether a script is among the requests, or what runs as one.
    has_scripts: bool,
}

impl Transaction {
    fn queue(&mut self, request: &[u8]) {
        let needed = self.queued.len() + request.len();
        if needed > self.queued.capacity() {
            // Each step of growth copies what is there, so the first steps are wider than doubling.
            let ahead = (3 * needed).clamp(USUAL_QUEUED_BYTES, QUEUED_AHEAD_BYTES_MAX);
            self.queued.reserve(request.len() + ahead);
        }
        self.queued.extend_from_slice(request);
        self.queued_count += 1;
    }

    /// Whether any replica could answer it. Expectations are for the log to decide.
    fn only_reads(&self) -> bool {
        !self.has_effects && !self.has_scripts && self.watched_count == 0
    }

    /// Whether it watches keys of `slot`. Then that is not redirected, whoever leads: a library
    /// would send the transaction to the other core, where nothing is watched. A WATCH that has
    /// failed does not count, since the next attempt has to go where the transaction will.
    pub(super) fn is_watching(&self, slot: u16) -> bool {
        self.watched_count > 0 && self.slot == Some(slot)
    }

    /// The WATCH that has claimed its slot last has failed.
    fn note_failed_watch(&mut self) {
        self.unwatched_slots.extend(self.slot);
        // Who was told an error sends no UNWATCH, and may watch keys of another slot next.
        self.slot.take_if(|_| self.watched_count == 0);
    }

    /// Whether it would be carried out without a guard that its client has asked for. Who was told
    /// an error may instead have left the connection to a caller with other keys, who watches none.
    fn is_unguarded(&self) -> bool {
        let is_unwatched = |key: &Vec<u8>| self.unwatched_slots.contains(&slot::slot_of(key));
        !self.unwatched_slots.is_empty()
            && (self.watched_count > 0 || queued_keys(&self.queued).iter().any(is_unwatched))
    }
}

/// The keys that queued requests name.
fn queued_keys(mut requests: &[u8]) -> BTreeSet<Vec<u8>> {
    let (mut parser, mut keys) = (RequestParser::default(), BTreeSet::new());
    while let Ok(Parsed::Request { consumed }) = parser.parse(requests, usize::MAX) {
        // Some have none.
        if let Ok((_, named)) = describe::keys_of(parser.arguments(requests)) {
            keys.extend(named.into_iter().map(<[u8]>::to_vec));
        }
        requests = &requests[consumed..];
    }
    keys
}

/// Bytes of the requests that a connection may queue.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// Their commands and keys. EXEC runs them all in one turn, before it knows what each shard gets.
const QUEUED_STEPS_MAX: usize = 128 * TRANSACTION_COMMANDS_MAX;
/// Most queue no more, and so need not grow with each command.
const USUAL_QUEUED_BYTES: usize = 256;
/// Room that is made for requests that may follow, at most, unless doubling makes more.
const QUEUED_AHEAD_BYTES_MAX: usize = 256 << 10;
/// Commands without keys that make sense in a transaction.
const KEYLESS: &[&str] = &["ping", "echo", "time", "select", "unwatch", "publish", "spublish"];

/// MULTI
pub(super) fn begin(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    if execution.settings.next_command == NextCommand::Queue {
        return execution.error("ERR MULTI calls can not be nested");
    }
    execution.settings.next_command = NextCommand::Queue;
    execution.ok();
}

/// DISCARD
pub(super) fn discard(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    match end(execution) {
        Some(_) => execution.ok(),
        None => execution.error("ERR DISCARD without MULTI"),
    }
}

/// Ends the transaction that MULTI has begun, if there is one, and returns it.
fn end(execution: &mut Execution<'_, '_>) -> Option<Transaction> {
    let next_command = std::mem::take(&mut execution.settings.next_command);
    let transaction =
        (next_command == NextCommand::Queue).then(|| execution.connection.transaction.take())?;
    Some(transaction.map(|transaction| *transaction).unwrap_or_default())
}

/// Takes a command between MULTI and EXEC.
#[cold]
pub(super) fn queue(
    execution: &mut Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) {
    let is_whole = spec.is_some_and(|spec| spec.accepts(arguments.len()));
    match spec.map(|spec| spec.name) {
        Some("exec") if !is_whole => {
            end(execution);
            execution.error(errors::EXEC_WITH_ARGUMENTS);
        }
        Some("multi" | "exec" | "discard" | "reset" | "quit") if is_whole => {
            run(execution, spec, arguments)
        }
        Some("watch") if is_whole => execution.error("ERR WATCH inside MULTI is not allowed"),
        _ if may_queue(execution, spec, arguments) => {
            let transaction = execution.connection.transaction.get_or_insert_default();
            transaction.queue(execution.request);
            execution.answer(|out, _| encode::simple(out, "QUEUED"));
        }
        _ => note_refusal(execution.connection, execution.settings),
    }
}

/// Whether the command is one about keys, or makes sense beside those.
pub fn may_run_aside(spec: &CommandSpec) -> bool {
    let has_keys = spec.keys.first > 0 || spec.group == Group::Stream;
    let is_about_keys = has_keys && spec.name != "watch";
    let is_one_request =
        !spec.flags.has(SCRIPTED) && (!spec.flags.has(ALONE) || spec.flags.has(ONE_SLOT));
    (is_about_keys && is_one_request) || KEYLESS.contains(&spec.name)
}

/// Whether the command runs in a transaction as scripts do.
pub fn runs_as_script(spec: &CommandSpec) -> bool {
    let takes = spec.flags.has(TAKES) && !spec.flags.has(ONE_SLOT);
    spec.flags.has(SCRIPTED) || takes
}

/// Beside what a command between MULTI and EXEC may run. What is only queued has to wait for
/// nothing.
#[cold]
pub(super) fn company(
    execution: &Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
) -> Company {
    let connection = &*execution.connection;
    match (spec.map(|spec| spec.name), &connection.transaction) {
        // What is under way may find one of them.
        (Some("exec"), Some(open)) if !open.absent.is_empty() => Company::Nothing,
        (Some("exec"), Some(open)) if open.has_scripts => Company::Scripts,
        (Some("exec"), Some(open))
            if connection.has_scripts() && may_pass_scripts(execution, open) =>
        {
            Company::All
        }
        (Some("exec" | "reset" | "quit"), _) => Company::Requests,
        _ => Company::All,
    }
}

/// Whether nothing that is watched or queued has to wait for the scripts of its connection.
fn may_pass_scripts(execution: &Execution<'_, '_>, transaction: &Transaction) -> bool {
    let (mut parser, mut queued) = (RequestParser::default(), &transaction.queued[..]);
    while let Ok(Parsed::Request { consumed }) = parser.parse(queued, usize::MAX) {
        let arguments = parser.arguments(queued);
        let spec = table::find(arguments.at(0));
        if !spec.is_some_and(|spec| scripts::may_be_passed_by(execution, spec, arguments)) {
            return false;
        }
        queued = &queued[consumed..];
    }
    transaction.slot.is_none_or(|slot| !execution.connection.has_script_on(slot))
}

/// As [`ReplyQueue::room_behind`], for what the queued commands write.
#[cold]
pub(super) fn room_behind(connection: &mut Connection, mut room: usize) -> Option<usize> {
    let mut queued = connection.transaction.as_ref().map_or(&[][..], |open| &open.queued);
    let mut parser = RequestParser::default();
    while let Ok(Parsed::Request { consumed }) = parser.parse(queued, usize::MAX) {
        let arguments = parser.arguments(queued);
        if let Some(spec) = table::find(arguments.at(0)) {
            room = super::room_behind(&mut connection.replies, room, spec, arguments)?;
        }
        queued = &queued[consumed..];
    }
    Some(room)
}

/// Notes that a request was refused, which ends the hopes of a transaction it was meant for.
pub fn note_refusal(connection: &mut Connection, settings: &RespSettings) {
    if settings.next_command == NextCommand::Queue {
        connection.transaction.get_or_insert_default().is_flawed = true;
    }
}

/// Whether the command can be a part of the transaction; if not, an error was answered.
fn may_queue(
    execution: &mut Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) -> bool {
    let Some(spec) = resolve(execution, spec, arguments) else { return false };
    if !may_run_aside(spec) && !runs_as_script(spec) {
        execution.error("ERR Command not allowed inside a transaction");
        return false;
    }
    let counted = match spec.flags.has(MOVABLE_KEYS) {
        true => describe::keys_of(arguments).map(|(_, keys)| keys),
        false => Ok(Vec::new()),
    };
    let counted = match counted {
        Ok(keys) => keys,
        Err(text) => {
            execution.error(text);
            return false;
        }
    };
    let steps = (spec.keys.of(arguments).count() + counted.len()).max(1);
    let mut keys = spec.keys.of(arguments).chain(counted);
    let open = execution.connection.transaction.get_or_insert_default();
    if open.queued.len() + execution.request.len() > QUEUED_BYTES_MAX
        || open.queued_steps + steps > QUEUED_STEPS_MAX
    {
        execution.error(errors::QUEUED_TOO_MUCH);
        return false;
    }
    // One that is refused below ends the transaction's hopes anyway.
    open.queued_steps += steps;
    open.has_effects |= has_effects(spec);
    open.has_scripts |= runs_as_script(spec);
    execution.only_reads = open.only_reads();
    let watched = open.watched_count;
    let may_differ = execution.connection.port() == PortKind::AnyCore && watched == 0;
    match may_differ && !runs_as_script(spec) {
        true if spec.flags.has(ONE_SLOT) => {
            scripts::shard_of(execution, &keys.collect::<Vec<_>>()).is_some()
        }
        true => keys.all(|key| execution.check_key(key)),
        false => claim(execution, keys).is_ok(),
    }
}

/// Whether a command may write, or publishes.
fn has_effects(spec: &CommandSpec) -> bool {
    match KEYLESS.contains(&spec.name) {
        true => spec.name.ends_with("publish"),
        false => !spec.flags.has(READ),
    }
}

/// The shard of `keys`, if they can all belong to the transaction: its slot is theirs from now on.
/// If they cannot, an error was answered.
fn claim<'k>(
    execution: &mut Execution<'_, '_>,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Result<ShardId, Unclaimed> {
    let mut slot = execution.connection.transaction.as_ref().and_then(|open| open.slot);
    for key in keys {
        if !execution.check_key(key) {
            return Err(Unclaimed::Unfit);
        }
        let other = slot::slot_of(key);
        if *slot.get_or_insert(other) != other {
            execution.error(errors::CROSS_SLOT);
            return Err(Unclaimed::Unfit);
        }
    }
    let Some(slot) = slot else { return Ok(ShardId(0)) };
    let shard = execution.context.cluster.shard_of_slot(slot);
    if !execution.check_ownership(slot, shard) {
        return Err(Unclaimed::Moved);
    }
    execution.connection.transaction.get_or_insert_default().slot = Some(slot);
    Ok(shard)
}

/// Why keys cannot belong to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unclaimed {
    /// They could not on any connection.
    Unfit,
    /// Another core leads their shard.
    Moved,
}

/// EXEC
pub(super) fn execute(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    let Some(transaction) = end(execution) else {
        return execution.error("ERR EXEC without MULTI");
    };
    let is_unguarded = transaction.is_unguarded();
    // A nil would have it try again for ever.
    if transaction.is_flawed || (is_unguarded && transaction.is_unwatchable) {
        return execution.error("EXECABORT Transaction discarded because of previous errors.");
    }
    let slot = transaction.slot.unwrap_or(0);
    let shard = execution.context.cluster.shard_of_slot(slot);
    let may_be_moved = transaction.slot.is_some() && !transaction.is_watching(slot);
    execution.only_reads = transaction.only_reads();
    if may_be_moved && !execution.check_ownership(slot, shard) {
        return;
    }
    if is_unguarded || transaction.absent.was_found() {
        return execution.answer(encode::nil_array);
    }
    // Requests for the engine could be taken back, at most of the price of an answer; scripts not.
    if execution.connection.is_refusing {
        return execution.refuse_late(transaction.watched_count > 0);
    }
    if transaction.has_scripts {
        return run_as_script(execution, transaction);
    }
    commit::begin(execution, shard, &transaction);
}

/// Carries out a transaction in which there are scripts.
fn run_as_script(execution: &mut Execution<'_, '_>, transaction: Transaction) {
    let Transaction { queued, queued_count, expectations, has_effects, .. } = transaction;
    let mut keys = queued_keys(&queued);
    let mut watched = &expectations[..];
    while let Ok((key, length)) = Command::key(watched) {
        keys.insert(key.to_vec());
        watched = &watched[length..];
    }
    let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    let program = Program::Transaction { count: queued_count, expectations };
    scripts::add_program(execution, &keys, queued, program, has_effects);
}

/// The expectation that a key is as this reply to a read says.
pub fn as_it_is(reply: &Reply) -> Operation<'static> {
    Operation::Expect { version: reply.version, expires_at: reply.expires_at }
}

/// UNWATCH
pub(super) fn unwatch(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    execution.connection.transaction = None;
    execution.ok();
}

/// WATCH key \[key ...\]
pub(super) fn watch(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let keys = arguments.from(1);
    let watched = execution.connection.transaction.as_ref();
    let (count, bytes) =
        watched.map_or((0, 0), |open| (open.watched_count, open.expectations.len()));
    let claimed = if count + keys.len() > TRANSACTION_COMMANDS_MAX
        || bytes + execution.request.len() > TRANSACTION_BYTES_MAX
    {
        execution.error(errors::TRANSACTION_TOO_LARGE);
        Err(Unclaimed::Unfit)
    } else {
        claim(execution, keys.iter())
    };
    let shard = match claimed {
        Ok(shard) => shard,
        // Its client goes elsewhere, and leaves this connection to the next caller.
        Err(Unclaimed::Moved) => return,
        Err(Unclaimed::Unfit) => {
            let transaction = execution.connection.transaction.get_or_insert_default();
            transaction.unwatched_slots.extend(keys.iter().map(slot::slot_of));
            transaction.is_unwatchable = true;
            return;
        }
    };
    // As an errand it would let all others pass before the next request is refused.
    if execution.connection.is_refusing {
        execution.connection.transaction.get_or_insert_default().note_failed_watch();
        return execution.refuse_late(false);
    }
    let context = execution.reply_context(Shape::Ok);
    let replies = &mut execution.connection.replies;
    let sequence = replies.open(context);
    for (part, key) in (0..).zip(keys.iter()) {
        let command = Command { key, operation: Operation::Inspect { peek: true } };
        replies.send((sequence, part), shard, &command, execution.context.requests);
    }
    execution.connection.errand = Some(Box::new(Watch {
        sequence,
        request_bytes: execution.request.len(),
        shard,
        keys: keys.iter().map(|key| (key.to_vec(), None)).collect(),
        failure: None,
    }));
}

/// Keys whose versions are being asked for.
#[derive(Debug)]
struct Watch {
    sequence: u32,
    request_bytes: usize,
    shard: ShardId,
    /// Each with the command that expects it to be as it is, once that is known.
    keys: Vec<(Vec<u8>, Option<Operation<'static>>)>,
    failure: Option<Status>,
}

impl Errand for Watch {
    fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    fn sequence(&self) -> u32 {
        self.sequence
    }

    fn is_due(&self) -> bool {
        self.keys.iter().all(|(_, expectation)| expectation.is_some())
    }

    fn go_on(
        &mut self,
        _: &[u8],
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) -> Option<usize> {
        if !self.is_due() {
            return None;
        }
        let status = self.failure.unwrap_or(Status::Ok);
        let transaction = connection.transaction.get_or_insert_default();
        if status == Status::Ok {
            for (key, expectation) in &self.keys {
                let Some(operation) = *expectation else { continue };
                Command { key, operation }.encode(&mut transaction.expectations);
                transaction.watched_count += 1;
                if matches!(operation, Operation::Expect { version: Version(0), .. }) {
                    transaction.absent.add(key);
                }
            }
        } else {
            transaction.note_failed_watch();
        }
        let reply = Reply::bare(Token::default(), status);
        connection.replies.finish(self.sequence, &reply, None, context.buffers);
        Some(self.request_bytes)
    }

    fn take(
        &mut self,
        reply: &Reply,
        _: Option<&[u8]>,
        replies: &mut ReplyQueue,
        _: &mut BufferPool,
    ) {
        let Some((_, expectation)) = self.keys.get_mut(reply.token.part as usize) else { return };
        if expectation.replace(as_it_is(reply)).is_none() {
            replies.settle(self.shard, false);
        }
        if !matches!(reply.status, Status::Ok | Status::NotFound) {
            self.failure = Some(reply.status);
        }
    }
}
