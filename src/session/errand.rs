//! Requests that take more than one question to the engine.
//!
//! What a client asks is mostly one request to the engine, whose outcome is the reply. Some take
//! several steps: a long value goes in parts, a scan asks one shard after the other. Such a request
//! is an errand of its connection. It stays where it was received until it is done, so that it can
//! be gone on with, or begun anew.
//!
//! Invariants: a connection has one errand at a time, and takes no other request before its end;
//! what an errand asks the engine has the errand's place in the reply queue as its sequence.

use std::fmt::Debug;
use std::time::Duration;

use shards::ids::Nanos;
use shards::reply::Reply;

use crate::session::connection::Connection;
use crate::session::context::{BufferPool, SessionContext};
use crate::session::replies::ReplyQueue;

/// A request that takes several steps. See the module's description.
pub trait Errand: Debug {
    /// The length of its request.
    fn request_bytes(&self) -> usize;

    /// The number of its slot in the reply queue.
    fn sequence(&self) -> u32;

    /// Whether there is something to do for it with the input at hand.
    fn is_due(&self) -> bool;

    /// Does what can be done now. `input` begins with the request, whose length is returned once it
    /// is dealt with.
    fn go_on(
        &mut self,
        input: &[u8],
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) -> Option<usize>;

    /// Takes the engine's answer to something that it has asked.
    fn take(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    );

    /// Whether its steps are the parts of a long value.
    fn hands_over_value(&self) -> bool {
        false
    }

    /// How long it has to wait before it can be gone on with.
    fn pause(&self, _now: Nanos) -> Option<Duration> {
        None
    }

    /// Learns what time it is.
    fn pass_time(&mut self, _now: Nanos) {}

    /// How long it waits at most for something that nobody owes it.
    fn patience(&self, _now: Nanos) -> Option<Duration> {
        None
    }

    /// Whether it must not go on for a client that is not there any more.
    fn needs_client(&self) -> bool {
        false
    }

    /// Takes an offer that its part `part` has waited for. False if it has no use for it.
    fn offer(&mut self, _part: u32) -> bool {
        false
    }

    /// The connection is about to end: it waits for nothing more that nobody owes it.
    fn end_soon(&mut self) {}
}

impl Connection {
    /// Does what can be done now for the errand under way. `input` begins with its request, whose
    /// length is returned once it is dealt with.
    pub fn go_on(&mut self, input: &[u8], context: &mut SessionContext<'_>) -> Option<usize> {
        let Some(mut errand) = self.errand.take() else { return Some(0) };
        let request_bytes = errand.go_on(input, self, context);
        if request_bytes.is_none() {
            self.errand = Some(errand);
        }
        request_bytes
    }

    /// Takes an answer of the engine if it belongs to the errand under way.
    #[inline]
    pub fn reply_to_errand(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
    ) -> bool {
        match &mut self.errand {
            Some(errand) if errand.sequence() == reply.token.sequence => {
                errand.take(reply, value, &mut self.replies, buffers);
                true
            }
            _ => false,
        }
    }

    /// Whether the errand under way, if there is one, can be gone on with.
    pub fn is_errand_due(&self) -> Option<bool> {
        self.errand.as_ref().map(|errand| errand.is_due())
    }

    /// Tells the errand under way what time it is.
    pub fn pass_time(&mut self, now: Nanos) {
        if let Some(errand) = &mut self.errand {
            errand.pass_time(now);
        }
    }

    /// How long the errand under way waits at most for something that nobody owes it.
    pub fn patience(&self, now: Nanos) -> Option<Duration> {
        self.errand.as_ref()?.patience(now)
    }

    /// Whether the errand under way must not go on for a client that is gone.
    pub fn needs_client(&self) -> bool {
        self.errand.as_ref().is_some_and(|errand| errand.needs_client())
    }

    /// Offers something to the request at `sequence`. False if it does not wait for that.
    pub fn offer(&mut self, sequence: u32, part: u32) -> bool {
        let errand = self.errand.as_mut().filter(|errand| errand.sequence() == sequence);
        errand.is_some_and(|errand| errand.offer(part))
    }

    /// How long the errand under way has to wait before it can be gone on with.
    pub fn pause(&self, now: Nanos) -> Option<Duration> {
        self.errand.as_ref()?.pause(now)
    }
}
