//! Who may ask: AUTH and HELLO with a password in RESP, SASL PLAIN in the binary protocol.
//!
//! There is one user, `default`, who may do everything. Until a client has shown that it knows the
//! [password](crate::passwords), it may greet and leave, and its requests must be short: it cannot
//! make a node hold much.

use proto::resp::request::Arguments;

use super::table::{CommandSpec, NO_AUTH};
use super::{Execution, errors, resolve};
use crate::session::Connection;
use crate::session::context::SessionContext;
use crate::session::resp::NextCommand;

/// Bytes that an argument may have, and a value, before the password was shown.
pub const UNKNOWN_ARGUMENT_BYTES_MAX: usize = 1_024;
/// Bytes that a request may have before that,
pub const UNKNOWN_REQUEST_BYTES_MAX: usize = 4_096;
/// and that the client may be owed. He is told that he needs a password, and has to read that.
pub const UNKNOWN_OWED_BYTES_MAX: usize = 16 << 10;

const USER: &[u8] = b"default";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const PASSWORD_NEEDED: &str = "NOAUTH Authentication required.";
const HELLO_NEEDS_PASSWORD: &str = "NOAUTH HELLO must be called with the client already \
     authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to \
     authenticate the client and select the RESP protocol version at the same time";

/// AUTH \[username\] password
pub(super) fn authenticate(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let is_admitted = match arguments.len() {
        2 if !execution.context.facts.passwords.are_set() => {
            return execution.error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        }
        2 => execution.admit(USER, arguments.at(1)),
        3 => execution.admit(arguments.at(1), arguments.at(2)),
        _ => return execution.error(errors::SYNTAX),
    };
    if is_admitted {
        execution.ok();
    }
}

/// Carries out what a client may ask before it has shown the password.
#[cold]
pub(super) fn run_for_unknown(
    execution: &mut Execution<'_, '_>,
    spec: Option<&'static CommandSpec>,
    arguments: Arguments<'_>,
) {
    match resolve(execution, spec, arguments) {
        Some(spec) if spec.flags.has(NO_AUTH) => (spec.handler)(execution, arguments),
        Some(_) => execution.error(PASSWORD_NEEDED),
        None => {}
    }
}

impl Execution<'_, '_> {
    /// Lets the client do everything from now on, if it may; if not, an error was answered.
    pub(super) fn admit(&mut self, user: &[u8], password: &[u8]) -> bool {
        if !admits(self.connection, user, password, self.context) {
            self.error(WRONG_PASSWORD);
            return false;
        }
        if self.settings.next_command == NextCommand::Authenticate {
            (self.settings.next_command, self.settings.was_admitted) = (NextCommand::Run, true);
        }
        true
    }

    /// Whether HELLO goes on without a password; if not, an error was answered.
    pub(super) fn may_greet(&mut self) -> bool {
        let is_known = self.settings.next_command != NextCommand::Authenticate;
        if !is_known {
            self.error(HELLO_NEEDS_PASSWORD);
        }
        is_known
    }
}

/// Whether `data` of SASL's mechanism PLAIN has the right password: who acts, who he is, and the
/// password, with zeroes between them.
pub fn admits_plain(
    connection: &Connection,
    data: &[u8],
    context: &mut SessionContext<'_>,
) -> bool {
    let mut parts = data.splitn(3, |&byte| byte == 0);
    let mut next = || parts.next().unwrap_or_default();
    let (_, user, password) = (next(), next(), next());
    admits(connection, user, password, context)
}

fn admits(
    connection: &Connection,
    user: &[u8],
    password: &[u8],
    context: &mut SessionContext<'_>,
) -> bool {
    let passwords = &context.facts.passwords;
    let is_right = user == USER && (!passwords.are_set() || passwords.admit(password));
    if !is_right {
        context.counters.wrong_passwords += 1;
        tracing::debug!(peer = %connection.peer(), "a client gave a wrong password");
    }
    is_right
}
