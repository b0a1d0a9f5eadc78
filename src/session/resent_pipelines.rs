//! Keeps go-redis from sending a whole pipeline again because its first command was refused.
//!
//! It takes a first reply that begins with `TRYAGAIN ` or `CLUSTERDOWN ` for a refusal of all. But
//! shards refuse one by one, so the other commands would be carried out twice, and nobody would see
//! an error. The blank is part of what it looks for. With a colon in its place the error reaches
//! the caller, as that of any later command does. A command that came alone keeps its blank, and is
//! sent again as it should be.
//!
//! It waits for all replies before it writes again, so a pipeline begins where nothing is owed.
//!
//! What it does not do: know a client that has not named its library, or a pipeline of which
//! exactly the first command has arrived, or left TLS, when that is refused (ADR 79).

use super::Session;
use super::connection::Connection;
use crate::commands::errors::RETRIED_CODES;

/// How the name begins that go-redis gives with CLIENT SETINFO.
const LIBRARY: &str = "go-redis";

/// What the next reply of a connection can make its client send again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resending {
    /// Its own request at most, and so can all others.
    Never,
    /// All that came with its request.
    ByNextReply,
    /// Its own request at most, until nothing is owed any more.
    NotNow,
}

impl Connection {
    /// Takes note of the name that the client has given for its library.
    pub fn note_library(&mut self, name: &str) {
        self.resending =
            if name.starts_with(LIBRARY) { Resending::NotNow } else { Resending::Never };
    }

    /// Called before requests are taken.
    #[inline]
    pub(super) fn note_start_of_pipeline(&mut self) {
        if self.resending == Resending::NotNow && self.replies.is_idle() {
            self.resending = Resending::ByNextReply;
        }
    }
}

impl Session {
    /// Called before any output is sent. `input_bytes` says how much the client has sent that the
    /// session has not consumed.
    #[inline]
    pub fn forestall_resending(&mut self, input_bytes: impl FnOnce() -> usize) {
        if self.connection.resending == Resending::ByNextReply
            && !self.output().is_empty()
            && let Some(blank) = self.take_first_refusal()
            && (self.has_taken_more_than_one() || input_bytes() > self.errand_bytes())
        {
            self.connection.replies.output_mut()[blank] = b':';
        }
    }

    /// Where the code of the first reply ends, if that is one on which the client tries again.
    fn take_first_refusal(&mut self) -> Option<usize> {
        self.connection.resending = Resending::NotNow;
        let code = RETRIED_CODES.iter().find(|code| self.output().starts_with(code))?;
        Some(code.len() - 1)
    }

    /// Whether anything has followed the request whose error is first in the output.
    fn has_taken_more_than_one(&self) -> bool {
        let error_bytes = self.output().iter().take_while(|&&byte| byte != b'\n').count() + 1;
        self.connection.replies.slots_len() > 0
            || self.unsent_bytes() > error_bytes
            || self.is_within_request()
    }
}
