//! SUBSCRIBE, PUBLISH and their kin: what clients say to the [`pubsub`](crate::pubsub) of their
//! core.
//!
//! A connection begins to listen when all that it asked before is answered. In RESP2 a message
//! looks like a reply, so there nothing else can be asked meanwhile.
//!
//! A message is published when the writes before it on its connection are done: who is told that a
//! key has changed, and reads it, finds what was written.

use bytes::Bytes;
use proto::notes::{Call, Reach, Task};
use proto::resp::request::Arguments;
use proto::resp::{Version, encode};
use shards::reply::Status;

use crate::commands::render::Shape;
use crate::commands::table::{self, CommandSpec};
use crate::commands::{Execution, errors, run};
use crate::config::Advertise;
use crate::pubsub::listeners::Topic;
use crate::pubsub::{NAME_BYTES_MAX, bytes_of, message};
use crate::session::PortKind;
use crate::session::resp::NextCommand;

/// What the names in one question may take, in bytes.
const QUESTION_BYTES_MAX: usize = 1 << 20;
const TOO_MANY: &str = "TRYAGAIN the clients of this core listen to too much already";

/// SUBSCRIBE channel \[channel ...\]
pub(super) fn subscribe(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    listen(execution, arguments, Topic::Channel, "subscribe");
}

/// PSUBSCRIBE pattern \[pattern ...\]
pub(super) fn subscribe_pattern(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    listen(execution, arguments, Topic::Pattern, "psubscribe");
}

/// SSUBSCRIBE channel \[channel ...\]
pub(super) fn subscribe_shard(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    listen(execution, arguments, Topic::ShardChannel, "ssubscribe");
}

fn listen(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    topic: Topic,
    word: &'static str,
) {
    // Who is told an error gives the connection back to its pool, where it must not listen.
    if !arguments.from(1).iter().all(|name| execution.check_name(name)) {
        return;
    }
    let id = execution.connection.id();
    if !execution.context.pubsub.listeners.has_room(id, topic, arguments.from(1).iter()) {
        return execution.error(TOO_MANY);
    }
    for name in arguments.from(1).iter() {
        let is_added = execution.context.pubsub.listeners.add(id, topic, name);
        debug_assert!(is_added, "there was room");
        confirm(execution, topic, word, Some(name));
    }
    note_listening(execution);
}

/// UNSUBSCRIBE \[channel ...\]
pub(super) fn unsubscribe(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    listen_no_more(execution, arguments, Topic::Channel, "unsubscribe");
}

/// PUNSUBSCRIBE \[pattern ...\]
pub(super) fn unsubscribe_pattern(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    listen_no_more(execution, arguments, Topic::Pattern, "punsubscribe");
}

/// SUNSUBSCRIBE \[channel ...\]
pub(super) fn unsubscribe_shard(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    listen_no_more(execution, arguments, Topic::ShardChannel, "sunsubscribe");
}

fn listen_no_more(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    topic: Topic,
    word: &'static str,
) {
    let id = execution.connection.id();
    let all = match arguments.len() {
        1 => execution.context.pubsub.listeners.names_of(id, topic),
        _ => Vec::new(),
    };
    if arguments.len() == 1 && all.is_empty() {
        confirm(execution, topic, word, None);
    }
    for name in all.iter().map(|name| &name[..]).chain(arguments.from(1).iter()) {
        execution.context.pubsub.listeners.remove(id, topic, name);
        confirm(execution, topic, word, Some(name));
    }
    note_listening(execution);
}

/// Says what the connection listens to from now on. Who wants no replies gets this all the same.
fn confirm(
    execution: &mut Execution<'_, '_>,
    topic: Topic,
    word: &'static str,
    name: Option<&[u8]>,
) {
    let version = execution.settings.version;
    let [channels, patterns, sharded] =
        execution.context.pubsub.listeners.count(execution.connection.id());
    let count = if topic == Topic::ShardChannel { sharded } else { channels + patterns };
    execution.connection.replies.answer(execution.context.buffers, |out| {
        encode::push(out, version, 3);
        encode::bulk(out, word.as_bytes());
        match name {
            Some(name) => encode::bulk(out, name),
            None => encode::nil(out, version),
        }
        encode::integer(out, count as i64);
    });
}

/// Lets the directory of clients know, and in RESP2 says what may be asked from now on.
pub(super) fn note_listening(execution: &mut Execution<'_, '_>) {
    let counts = execution.context.pubsub.listeners.count(execution.connection.id());
    if let Some(client) = execution.connection.client(execution.context.clients) {
        client.listens_to = counts;
    }
    let is_restricted = counts != [0; 3] && execution.settings.version == Version::Resp2;
    execution.settings.next_command = match is_restricted {
        true => NextCommand::Listen,
        false => NextCommand::Run,
    };
}

/// Carries out a command of a connection that listens, in RESP2.
#[cold]
pub(super) fn run_while_listening(
    execution: &mut Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) {
    match spec {
        Some(spec) if spec.flags.has(table::LISTENS) || matches!(spec.name, "quit" | "reset") => {
            run(execution, Some(spec), arguments);
        }
        Some(spec) if spec.name == "ping" && arguments.len() <= 2 => execution.answer(|out, _| {
            encode::array(out, 2);
            encode::bulk(out, b"pong");
            encode::bulk(out, arguments.get(1).unwrap_or_default());
        }),
        Some(spec) => execution.error(&format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context",
            spec.name,
        )),
        None => run(execution, None, arguments),
    }
}

/// PUBLISH channel message
pub(super) fn publish(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    publish_to(execution, arguments, false);
}

/// SPUBLISH channel message
pub(super) fn publish_sharded(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    publish_to(execution, arguments, true);
}

fn publish_to(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, is_sharded: bool) {
    let (channel, payload) = (arguments.at(1), arguments.at(2));
    if execution.connection.is_refusing {
        return execution.refuse_late(false);
    }
    if execution.context.pubsub.is_full() {
        return execution.error(errors::of_status(Status::Overloaded));
    }
    if execution.check_name(channel) {
        let reply = execution.reply_context(Shape::Rendered);
        let call = message(is_sharded, channel, payload);
        match execution.settings.is_aside {
            // Whoever has run it here sees to its time.
            true => execution.call_cores(call),
            false => execution.connection.publish(reply, call, execution.context),
        }
    }
}

/// PUBSUB CHANNELS \[pattern\]
pub(super) fn channels(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    name_channels(execution, arguments, false);
}

/// PUBSUB SHARDCHANNELS \[pattern\]
pub(super) fn shard_channels(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    name_channels(execution, arguments, true);
}

fn name_channels(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, is_sharded: bool) {
    if arguments.len() > 3 {
        return execution.wrong_number_of_arguments("pubsub|channels");
    }
    let pattern = arguments.get(2).unwrap_or(b"*");
    execution.ask_cores(Task::NameChannels, is_sharded, vec![Bytes::copy_from_slice(pattern)]);
}

/// PUBSUB NUMSUB \[channel ...\]
pub(super) fn count_listeners(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let channels = arguments.from(2).iter().map(Bytes::copy_from_slice).collect();
    execution.ask_cores(Task::Count, false, channels);
}

/// PUBSUB SHARDNUMSUB \[channel ...\]
pub(super) fn count_shard_listeners(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let channels = arguments.from(2).iter().map(Bytes::copy_from_slice).collect();
    execution.ask_cores(Task::Count, true, channels);
}

/// PUBSUB NUMPAT
pub(super) fn count_patterns(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    execution.ask_cores(Task::NamePatterns, false, Vec::new());
}

/// PUBSUB HELP
pub(super) fn help(execution: &mut Execution<'_, '_>, _: Arguments<'_>) {
    execution.help("PUBSUB");
}

impl Execution<'_, '_> {
    /// Whether a channel or a pattern can have this name; if not, an error was answered.
    fn check_name(&mut self, name: &[u8]) -> bool {
        let is_short = name.len() <= NAME_BYTES_MAX;
        if !is_short {
            self.error(&format!("ERR a channel, or a pattern, has at most {NAME_BYTES_MAX} bytes"));
        }
        is_short
    }

    /// Asks cores who listens to what. Clients that know of several ports of a cluster ask all of
    /// them, and add the numbers up: each speaks for those that are connected there.
    fn ask_cores(&mut self, task: Task, is_sharded: bool, names: Vec<Bytes>) {
        let reach = match (self.connection.port(), self.context.cluster.layout().advertise) {
            (PortKind::Core, _) => Reach::Core,
            (PortKind::AnyCore, Advertise::Node) => Reach::Node,
            (PortKind::AnyCore, Advertise::Core) => Reach::Cluster,
        };
        if !names.iter().all(|name| self.check_name(name)) {
            return;
        }
        let (task, reach) = (task.into(), reach.into());
        let call = Call { task, is_sharded, names, reach, message: Bytes::new() };
        if bytes_of(&call) > QUESTION_BYTES_MAX {
            return self.error(errors::TOO_MUCH);
        }
        self.call_cores(call);
    }

    /// Sends something to all cores, and answers with what comes of it.
    fn call_cores(&mut self, call: Call) {
        let context = self.reply_context(Shape::Rendered);
        let token = self.connection.replies.open_call(context);
        self.context.pubsub.asked.push(Some(token), call);
    }
}
