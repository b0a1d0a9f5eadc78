//! RESP on a connection: takes requests apart, and keeps what HELLO and CLIENT change.

use proto::limits::KEY_BYTES_MAX;
use proto::resp::Version;
use proto::resp::encode;
use proto::resp::request::{Parsed, RequestParser, TooLarge, pass_over};
use shards::reply::Status;

use crate::commands::authentication::{
    UNKNOWN_ARGUMENT_BYTES_MAX, UNKNOWN_OWED_BYTES_MAX, UNKNOWN_REQUEST_BYTES_MAX,
};
use crate::commands::table::{self, READ, WRITE};
use crate::commands::{self, Executed, Execution, errors, transactions};
use crate::session::context::SessionContext;
use crate::session::{BATCH_BYTES_MAX, Connection, Received};

/// Which replies a connection gets (CLIENT REPLY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but the one to the command under way.
    Skip,
}

/// What becomes of the next command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NextCommand {
    /// It runs.
    #[default]
    Run,
    /// It runs if it is one of the few that need no password.
    Authenticate,
    /// It runs, and its reply is skipped (CLIENT REPLY SKIP).
    RunSilently,
    /// It is queued, like all that follow in its transaction (MULTI).
    Queue,
    /// It runs if it is one of the few that do not get in the way of messages (SUBSCRIBE).
    Listen,
}

/// What a RESP connection has been set to.
#[derive(Clone, Copy, Debug, Default)]
pub struct RespSettings {
    /// The version of the protocol.
    pub version: Version,
    /// Which replies it gets.
    pub reply_mode: ReplyMode,
    /// What becomes of the next command.
    pub next_command: NextCommand,
    /// Whether commands run in a transaction or a script, where nobody can wait.
    pub is_aside: bool,
    /// Whether the last command has gone through all clients or shards.
    pub has_surveyed: bool,
    /// Whether the client has ever shown a password. Behind a RESET it may still be owed much.
    pub was_admitted: bool,
}

impl RespSettings {
    /// Whether other connections come before the next command: thousands of surveys fit into one
    /// receive.
    #[inline]
    fn lets_others_pass(&mut self) -> bool {
        // It writes nothing for other commands.
        self.has_surveyed && std::mem::take(&mut self.has_surveyed)
    }

    /// Takes the client for one that nothing is known of.
    pub fn forget_client(&mut self, needs_password: bool) {
        self.next_command = match needs_password {
            true => NextCommand::Authenticate,
            false => NextCommand::Run,
        };
    }
}

/// The state of a connection that speaks RESP.
#[derive(Debug, Default)]
pub struct RespState {
    parser: RequestParser,
    settings: RespSettings,
}

impl RespState {
    /// That of a new connection. It may have to authenticate itself first.
    pub fn new(needs_password: bool) -> Self {
        let mut state = RespState::default();
        state.settings.forget_client(needs_password);
        state
    }

    /// Whether the request that was parsed last is about keys, and changes nothing else. Those are
    /// refused without a look at their arguments: what a refusal takes, answers lack.
    fn may_refuse_unseen(&self, input: &[u8]) -> bool {
        self.settings.next_command == NextCommand::Run
            && self.settings.reply_mode == ReplyMode::On
            && is_about_keys(self.parser.arguments(input).at(0))
    }

    /// Gives back what a request with many arguments has left.
    pub fn shrink(&mut self) {
        self.parser.shrink();
    }

    /// Memory held.
    #[cfg(test)]
    pub fn capacity_bytes(&self) -> usize {
        self.parser.capacity_bytes()
    }

    /// Takes whole requests from the front of `input`, as many as the limits allow.
    pub fn receive(
        &mut self,
        connection: &mut Connection,
        input: &[u8],
        context: &mut SessionContext<'_>,
    ) -> Received {
        let known_bytes_max = context.facts.value_bytes_max.max(KEY_BYTES_MAX);
        let mut consumed = 0;
        let mut last_command = None;
        let (mut commands, mut refusals) = (0, 0);
        let needed = loop {
            let is_stranger = self.is_unknown() && !self.settings.was_admitted;
            if is_stranger && connection.replies.buffered_bytes() > UNKNOWN_OWED_BYTES_MAX {
                connection.close_after_replies();
            }
            if !connection.wants_input() || context.requests.bytes_len() > BATCH_BYTES_MAX {
                break 0;
            }
            let rest = input.get(consumed..).unwrap_or_default();
            let argument_bytes_max = match self.settings.next_command {
                NextCommand::Authenticate => UNKNOWN_ARGUMENT_BYTES_MAX,
                _ => known_bytes_max,
            };
            let parsed = self.parser.parse(rest, argument_bytes_max);
            if connection.is_refusing {
                if let Ok(Parsed::Request { consumed: length }) = parsed
                    && self.may_refuse_unseen(rest)
                {
                    let behind = rest.get(length..).unwrap_or_default();
                    let (more, bytes) = pass_over(behind, argument_bytes_max, is_about_keys);
                    commands += 1 + more as u64;
                    refusals += 1 + more;
                    consumed += length + bytes;
                    continue;
                }
                answer_refusals(connection, std::mem::take(&mut refusals), context);
            }
            match parsed {
                Ok(Parsed::Incomplete { .. })
                    if self.is_unknown() && rest.len() > UNKNOWN_REQUEST_BYTES_MAX =>
                {
                    let text = "Protocol error: unauthenticated request of too many bytes";
                    answer_protocol_error(connection, text, context);
                    break 1;
                }
                Ok(Parsed::Incomplete { needed }) => break needed,
                Ok(Parsed::Request { consumed: length }) => {
                    let arguments = self.parser.arguments(rest);
                    let mut execution = Execution {
                        connection: &mut *connection,
                        settings: &mut self.settings,
                        context: &mut *context,
                        request: &rest[..length],
                        only_reads: false,
                    };
                    match commands::execute(&mut execution, arguments) {
                        Executed::Done(name) => last_command = name.or(last_command),
                        Executed::Barred => break 0,
                    }
                    commands += 1;
                    // A request that takes several steps is used up when its outcome is known.
                    if connection.errand.is_some() {
                        break 0;
                    }
                    consumed += length;
                    if self.settings.lets_others_pass() && consumed < input.len() {
                        break 0;
                    }
                }
                Ok(Parsed::Ignored { consumed: length } | Parsed::Skipped { consumed: length }) => {
                    consumed += length;
                }
                Ok(Parsed::TooLarge { consumed: length, reason }) => {
                    consumed += length;
                    context.counters.refused += 1;
                    if self.settings.next_command == NextCommand::RunSilently {
                        self.settings.next_command = NextCommand::Run;
                    } else if self.settings.reply_mode == ReplyMode::On {
                        answer_too_large(connection, reason, argument_bytes_max, context);
                    }
                    transactions::note_refusal(connection, &self.settings);
                }
                Err(error) => {
                    answer_protocol_error(connection, error, context);
                    break 1;
                }
            }
        };
        answer_refusals(connection, refusals, context);
        if commands > 0 {
            context.counters.commands += commands;
            if let Some(client) = connection.client(context.clients) {
                client.active = context.now.monotonic;
                client.commands += commands;
                client.last_command = last_command.unwrap_or(client.last_command);
            }
        }
        Received { consumed, needed }
    }

    /// The version of the protocol.
    pub fn version(&self) -> Version {
        self.settings.version
    }

    /// Whether the client still has to show the password.
    pub fn is_unknown(&self) -> bool {
        self.settings.next_command == NextCommand::Authenticate
    }

    /// Whether a request has begun and not ended.
    pub fn is_within_request(&self) -> bool {
        self.parser.is_within_request()
    }
}

#[inline]
fn is_about_keys(name: &[u8]) -> bool {
    table::find(name).is_some_and(|spec| spec.flags.has(READ) || spec.flags.has(WRITE))
}

fn answer_too_large(
    connection: &mut Connection,
    reason: TooLarge,
    limit: usize,
    context: &mut SessionContext<'_>,
) {
    let text = match reason {
        TooLarge::Argument(bytes) => {
            format!("ERR an argument of {bytes} bytes exceeds the limit of {limit} bytes")
        }
        TooLarge::Request => format!(
            "ERR the request exceeds the limit of {} bytes",
            proto::limits::REQUEST_BYTES_MAX
        ),
    };
    connection.replies.answer(context.buffers, |out| encode::error(out, text.as_bytes()));
}

fn answer_protocol_error(
    connection: &mut Connection,
    error: impl std::fmt::Display,
    context: &mut SessionContext<'_>,
) {
    context.counters.protocol_errors += 1;
    tracing::debug!(peer = %connection.peer(), %error, "closed for what it sent");
    let text = format!("ERR {error}");
    connection.replies.answer(context.buffers, |out| encode::error(out, text.as_bytes()));
    connection.close_after_replies();
}

/// Answers so many requests in a row as not done.
fn answer_refusals(connection: &mut Connection, count: usize, context: &mut SessionContext<'_>) {
    if count == 0 {
        return;
    }
    context.counters.refused += count as u64;
    context.counters.late += count as u64;
    connection.replies.answer(context.buffers, |out| {
        let start = out.len();
        encode::error(out, errors::of_status(Status::Overloaded).as_bytes());
        let end = start + count * (out.len() - start);
        out.reserve(end - out.len());
        while out.len() < end {
            out.extend_from_within(start..out.len().min(start + end - out.len()));
        }
    });
}
