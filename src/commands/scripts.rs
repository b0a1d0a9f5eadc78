//! EVAL, EVALSHA and SCRIPT: scripts that read, decide and write as if nobody else were there.
//!
//! A script runs here and not at its shard. First its keys are read, with their versions. Then it
//! runs on a copy of them ([`stage`]), on which its commands come to what they would come to there;
//! those that write are noted. They go to the shard as one [transaction](shards::transaction),
//! behind the expectation that the keys are still as they were. If one has changed, all of it
//! begins anew, and from the third time on the leader keeps other writes back for it. So the log
//! carries what a script did and never the script, and no replica has to run Lua alike. Scripts on
//! keys of one shard do this together ([`rounds`]).
//!
//! A connection may have many scripts under way beside other requests. A script sees all of those
//! that were asked before it, and is seen by those behind it that are about its slot
//! ([`session::scripts`](crate::session::scripts)).
//!
//! A transaction in which there are scripts is carried out in the same way, as if it were one.
//!
//! What it does not do: keys of several slots; and a script that ends with an error leaves nothing
//! done, where Redis keeps what it wrote before.

mod breadth;
mod calls;
mod habits;
pub mod images;
mod moment;
pub mod rounds;
mod shard_time;
pub mod stage;
mod unpublished;
mod unread;

use proto::resp::request::Arguments;
use proto::resp::{encode, parse_integer};
use proto::slot;
use shards::ids::{Nanos, ShardId};
use shards::transaction::TRANSACTION_COMMANDS_MAX;

use crate::commands::describe::keys_of;
use crate::commands::render::Shape;
use crate::commands::table::{CommandSpec, MOVABLE_KEYS, READ, WRITE};
use crate::commands::{Execution, errors};
use crate::scripts::header;
use crate::scripts::library::{Digest, Text, digest_of};
use rounds::{Job, Native, Program};

/// Keys of one script, at most. There is as much room left for what it writes.
const SCRIPT_KEYS_MAX: usize = TRANSACTION_COMMANDS_MAX / 2;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// EVAL script numkeys \[key ...\] \[arg ...\]
pub(super) fn evaluate(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let text = arguments.at(1);
    let digest = digest_of(text);
    let context = &mut *execution.context;
    let text = context.scripts.texts.add(&context.facts.scripts, digest, text);
    run(execution, arguments, (digest, text));
}

/// EVALSHA sha1 numkeys \[key ...\] \[arg ...\]
pub(super) fn evaluate_digest(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let (texts, library) = (&mut execution.context.scripts.texts, &execution.context.facts.scripts);
    let known = Digest::parse(arguments.at(1))
        .and_then(|digest| Some((digest, texts.find(library, digest)?)));
    match known {
        Some(script) => run(execution, arguments, script),
        None => execution.error(NO_SCRIPT),
    }
}

/// SCRIPT LOAD script
pub(super) fn load(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let text = arguments.at(2);
    let digest = digest_of(text);
    match execution.context.scripts.lua.compile(digest, text) {
        Ok(()) => {
            execution.context.scripts.texts.add(&execution.context.facts.scripts, digest, text);
            execution.context.facts.scripts.note_loaded(digest);
            execution.answer(|out, _| encode::bulk(out, digest.to_string().as_bytes()));
        }
        Err(error) => execution.error(&error),
    }
}

/// SCRIPT EXISTS sha1 \[sha1 ...\]
pub(super) fn exists(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let library = execution.context.facts.scripts.clone();
    let digests = arguments.from(2);
    execution.answer(|out, _| {
        encode::array(out, digests.len());
        for digest in digests.iter() {
            let is_known =
                Digest::parse(digest).is_some_and(|digest| library.find(digest).is_some());
            encode::integer(out, i64::from(is_known));
        }
    });
}

/// SCRIPT FLUSH \[ASYNC | SYNC\]
pub(super) fn flush(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let mode = arguments.get(2).unwrap_or(b"SYNC");
    let is_mode = mode.eq_ignore_ascii_case(b"SYNC") || mode.eq_ignore_ascii_case(b"ASYNC");
    if !is_mode || arguments.len() > 3 {
        return execution.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    }
    execution.context.facts.scripts.clear();
    execution.ok();
}

/// SCRIPT KILL
pub(super) fn kill(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    execution.error("NOTBUSY No scripts in execution right now.");
}

/// SCRIPT HELP
pub(super) fn help(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    execution.help("SCRIPT");
}

/// Where EVAL has the number of its keys.
const COUNT_PLACE: usize = 2;

/// The keys whose number is at `place`, and the arguments behind them.
///
/// # Errors
/// Why their number makes no sense.
pub(super) fn keys_and_rest<'a>(
    place: usize,
    arguments: Arguments<'a>,
) -> Result<(Arguments<'a>, Arguments<'a>), &'static str> {
    let count = parse_integer(arguments.at(place)).ok_or(errors::NOT_AN_INTEGER)?;
    let count = usize::try_from(count).map_err(|_| "ERR Number of keys can't be negative")?;
    let words = arguments.from(place + 1);
    if count > words.len() {
        return Err("ERR Number of keys can't be greater than number of args");
    }
    Ok((words.before(count), words.from(count)))
}

/// Puts the script of a client into the line of its shard.
fn run(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, script: (Digest, Text)) {
    let keys: Vec<_> = match keys_and_rest(COUNT_PLACE, arguments) {
        Ok((keys, _)) => keys.iter().collect(),
        Err(text) => return execution.error(text),
    };
    let only_reads = matches!(arguments.at(0), [.., b'_', b'r' | b'R', b'o' | b'O']);
    let may_write = !only_reads && !header::forbids_writes(&script.1);
    let program = Program::Script { script, may_write };
    add_program(execution, &keys, execution.request.to_vec(), program, may_write);
}

/// Carries out a command on a copy of `keys`.
pub(super) fn run_native(execution: &mut Execution<'_, '_>, keys: &[&[u8]], native: Native) {
    let may_write = !execution.only_reads;
    add_program(execution, keys, execution.request.to_vec(), Program::Native(native), may_write);
}

/// Puts a script, or a transaction, into the line of its shard. `request` is its EVAL, or all of
/// its requests.
pub(super) fn add_program(
    execution: &mut Execution<'_, '_>,
    keys: &[&[u8]],
    request: Vec<u8>,
    program: Program,
    may_write: bool,
) {
    let Some((shard, slot)) = place_of(execution, keys) else { return };
    // EXEC has seen to that, and knows whether a WATCH keeps the transaction here.
    if !matches!(program, Program::Transaction { .. }) && is_redirected(execution, shard, slot) {
        return;
    }
    if execution.connection.is_refusing {
        return execution.refuse_late(false);
    }
    let counters = &mut *execution.context.counters;
    match may_write {
        true => counters.writing_scripts += 1,
        false => counters.reading_scripts += 1,
    }
    let mut keys: Vec<_> = keys.iter().map(|&key| key.into()).collect();
    keys.sort_unstable();
    let connection = &mut *execution.connection;
    let job = Job {
        origin: (connection.id(), connection.replies.next_sequence()),
        shard,
        request,
        program,
        keys,
        unnamed: Vec::new(),
        guessing_runs: 0,
        version: execution.settings.version,
        began: Nanos(0),
        number: 0,
    };
    let reply = execution.reply_context(Shape::Value);
    execution.connection.add_script(reply, slot, job, execution.context);
}

/// Whether a command that is no script need not wait for the scripts of its connection. Where all
/// keys are of one shard, clients can rely on the order of all their writes.
#[inline(never)]
pub(super) fn may_be_passed_by(
    execution: &Execution<'_, '_>,
    spec: &CommandSpec,
    arguments: Arguments<'_>,
) -> bool {
    if !(spec.flags.has(READ) || spec.flags.has(WRITE)) {
        return matches!(spec.name, "multi" | "ping" | "echo" | "time");
    }
    let is_free = |key| !execution.connection.has_script_on(slot::slot_of(key));
    match spec.flags.has(MOVABLE_KEYS) {
        _ if execution.context.cluster.shard_count() == 1 => false,
        true => keys_of(arguments).is_ok_and(|(_, keys)| keys.into_iter().all(is_free)),
        false => spec.keys.first > 0 && spec.keys.of(arguments).all(is_free),
    }
}

/// The shard of all keys, or that of none; `None` after an error was answered.
pub(super) fn shard_of(execution: &mut Execution<'_, '_>, keys: &[&[u8]]) -> Option<ShardId> {
    let (shard, slot) = place_of(execution, keys)?;
    (!is_redirected(execution, shard, slot)).then_some(shard)
}

/// Whether the client was told to ask another core.
fn is_redirected(execution: &mut Execution<'_, '_>, shard: ShardId, slot: Option<u16>) -> bool {
    slot.is_some_and(|slot| !execution.check_ownership(slot, shard))
}

/// The shard and the slot of all keys, whoever leads it; `None` after an error was answered.
fn place_of(execution: &mut Execution<'_, '_>, keys: &[&[u8]]) -> Option<(ShardId, Option<u16>)> {
    let mut slots = keys.iter().map(|key| slot::slot_of(key));
    let Some(slot) = slots.next() else { return Some((ShardId(0), None)) };
    if !keys.iter().all(|key| execution.check_key(key)) {
        return None;
    }
    if slots.any(|other| other != slot) {
        execution.error(errors::CROSS_SLOT);
        return None;
    }
    if keys.len() > SCRIPT_KEYS_MAX {
        execution.error(errors::TOO_MANY_KEYS);
        return None;
    }
    Some((execution.context.cluster.shard_of_slot(slot), Some(slot)))
}
