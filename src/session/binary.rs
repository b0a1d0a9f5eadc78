//! memcached's binary protocol on a connection: cuts the input into requests, and skips what is
//! refused.
//!
//! A request that is refused by its header is answered before its body has arrived, and the body
//! is dropped as it comes in, so that a value above the limit never takes more memory than one
//! receive. Only what makes the rest of the stream unreadable ends the connection: lengths that
//! contradict each other, a body too long even to be skipped, a foreign first byte. What was taken
//! before is still answered then.

use std::num::NonZeroU16;

use proto::memcached::{
    Echo, FrameError, KEY_BYTES_MAX, Limits, ParsedRequest, Refusal, parse_request,
};

use super::{BATCH_BYTES_MAX, Connection, Received};
use crate::commands::authentication::{UNKNOWN_ARGUMENT_BYTES_MAX, UNKNOWN_OWED_BYTES_MAX};
use crate::commands::binary::{self, Arrivals, BinarySettings};
use crate::session::context::SessionContext;

/// The state of a connection that speaks the binary protocol.
#[derive(Debug, Default)]
pub struct BinaryState {
    settings: BinarySettings,
    /// Bytes of a refused request that have not arrived.
    skip: usize,
    is_within_request: bool,
}

impl BinaryState {
    /// That of a new connection. It may have to authenticate itself first.
    pub fn new(needs_password: bool) -> Self {
        let settings = BinarySettings::new(needs_password);
        BinaryState { settings, ..BinaryState::default() }
    }

    /// Takes whole requests from the front of `input`, as many as the limits allow.
    pub fn receive(
        &mut self,
        connection: &mut Connection,
        input: &[u8],
        context: &mut SessionContext<'_>,
    ) -> Received {
        let (mut consumed, mut commands, mut last_command) = (0, 0, None);
        let needed = loop {
            consumed += self.skip(input.len() - consumed);
            if self.skip > 0 {
                break 1;
            }
            if self.settings.needs_password
                && connection.replies.buffered_bytes() > UNKNOWN_OWED_BYTES_MAX
            {
                connection.close_after_replies();
            }
            if !connection.wants_input() || context.requests.bytes_len() > BATCH_BYTES_MAX {
                break 0;
            }
            let rest = input.get(consumed..).unwrap_or_default();
            if connection.is_refusing
                && let (count @ 1.., length) =
                    binary::refuse_late(rest, &mut self.settings, connection, context)
            {
                commands += count;
                consumed += length;
                continue;
            }
            let (key_bytes_max, value_bytes_max) = match self.settings.needs_password {
                true => (KEY_BYTES_MAX, UNKNOWN_ARGUMENT_BYTES_MAX),
                false => (self.settings.features.key_bytes_max(), context.facts.value_bytes_max),
            };
            let limits = Limits {
                key_bytes_max,
                value_bytes_max: u32::try_from(value_bytes_max).unwrap_or(u32::MAX),
            };
            match parse_request(rest, &limits) {
                Ok(ParsedRequest::Incomplete { needed }) => {
                    self.is_within_request = !rest.is_empty();
                    break needed - rest.len();
                }
                Ok(ParsedRequest::Request { request, length }) => {
                    if binary::must_wait(&request, connection, value_bytes_max) {
                        break 0;
                    }
                    commands += 1;
                    last_command = Some(binary::name(&request.command));
                    let packet = &rest[..length];
                    binary::dispatch(&request, packet, &mut self.settings, connection, context);
                    // A request that takes several steps is used up when its outcome is known.
                    if connection.errand.is_some() {
                        break 0;
                    }
                    consumed += length;
                }
                Ok(ParsedRequest::Refused { echo, refusal, length }) => {
                    self.skip = length;
                    commands += 1;
                    if self.settings.takes_for_miss(echo.opcode, refusal) {
                        context.counters.refused += 1;
                        continue;
                    }
                    let echo = Echo { mark: self.settings.mark(context.now.monotonic), ..echo };
                    // The limit for strangers is not what this client has to be told of.
                    if self.settings.needs_password && refusal == Refusal::ValueTooLong {
                        binary::send_away(echo, connection, context);
                        continue;
                    }
                    let text = refusal.to_string();
                    binary::refuse(echo, refusal.status(), &text, connection, context);
                }
                Err(error) => {
                    let mark = self.settings.mark(context.now.monotonic);
                    end_stream(error, mark, connection, context);
                    break 1;
                }
            }
        };
        if commands > 0 {
            context.counters.commands += commands;
            if let Some(client) = connection.client(context.clients) {
                client.protocol = 0;
                client.active = context.now.monotonic;
                client.commands += commands;
                client.last_command = last_command.unwrap_or(client.last_command);
            }
        }
        Received { consumed, needed }
    }

    /// How many of the next `available` bytes belong to a refused request.
    fn skip(&mut self, available: usize) -> usize {
        let skipped = self.skip.min(available);
        self.skip -= skipped;
        self.is_within_request = self.skip > 0;
        skipped
    }

    /// Whether the client still has to show the password.
    pub fn is_unknown(&self) -> bool {
        self.settings.needs_password
    }

    /// When requests arrived, if responses may have to say how long they were here.
    pub fn arrivals(&self) -> Option<&Arrivals> {
        self.settings.arrivals()
    }

    /// Whether a request has begun and not ended.
    pub fn is_within_request(&self) -> bool {
        self.is_within_request
    }
}

/// Answers what can be answered, and takes no more input.
fn end_stream(
    error: FrameError,
    mark: Option<NonZeroU16>,
    connection: &mut Connection,
    context: &mut SessionContext<'_>,
) {
    context.counters.protocol_errors += 1;
    tracing::debug!(peer = %connection.peer(), %error, "closed for what it sent");
    if let Some(echo) = error.echo() {
        let text = error.to_string();
        let echo = Echo { mark, ..echo };
        connection.replies.answer(context.buffers, |out| {
            echo.error(out, error.status(), text.as_bytes());
        });
    }
    connection.close_after_replies();
}

#[cfg(test)]
mod tests;
