//! One client connection as a state machine without IO: bytes in, requests to the engine, the
//! engine's replies in, bytes out.
//!
//! The core loop owns the socket. It calls [`Session::receive`] with what it has read and keeps
//! what was not consumed, hands the batch of requests to the engine, calls [`Session::reply`] for
//! each reply, and sends [`Session::output`] at the end of a turn, or a little later if
//! [`Session::may_output_wait`]. The first byte tells the protocol: 0x80 and 0x08 are memcached's
//! binary protocol, 0x16 a TLS handshake (which ends the connection: where there is TLS, sessions
//! do not get to see it), anything else RESP.
//!
//! A request that takes several steps stays in the input until its outcome is known; see
//! [`errand`]. Transactions, and messages that wait for writes, do not (`pipelined`), nor do
//! [`scripts`].
//!
//! Limits: a session takes no input while it has 1,024 requests under way, or fewer that are much
//! work or have long answers, or 1 MiB of replies unsent. It has to be closed when it owes 64 MiB,
//! besides values that cannot be asked for again. An idle session holds no buffers.

pub mod binary;
pub mod clients;
pub mod connection;
pub mod context;
pub mod errand;
pub mod long_writes;
mod pipelined;
pub mod recent_limits;
pub mod replies;
mod resent_pipelines;
pub mod resp;
pub mod scripts;

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use proto::memcached::{FLEXIBLE_REQUEST_MAGIC, REQUEST_MAGIC, server_time};
use shards::contract::Durability;
use shards::ids::Nanos;
use shards::reply::{Replies, Reply};
use shards::request::RequestBatch;

pub use connection::{Company, Connection, PortKind};
pub use context::{BufferPool, ServerFacts, SessionContext};
pub use replies::CoreReads;

use crate::commands::scripts::rounds::Rounds;
use crate::net::protection::TLS_HANDSHAKE;
use crate::pubsub::PubSub;
use crate::pubsub::bundle::Bundle;
use binary::BinaryState;
use clients::ClientDirectory;
use resp::RespState;

/// Encoded bytes in the batch above which no more requests are added before it is handed over.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// Whether a request that begins so is of memcached's binary protocol, with frame extras or
/// without.
pub fn is_binary(first: u8) -> bool {
    matches!(first, REQUEST_MAGIC | FLEXIBLE_REQUEST_MAGIC)
}

/// The protocol of a connection.
#[derive(Debug)]
enum Protocol {
    /// Nothing was received yet.
    Undetermined,
    /// RESP.
    Resp(Box<RespState>),
    /// memcached's binary protocol.
    Binary(Box<BinaryState>),
}

/// What became of the input given to [`Session::receive`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    /// Bytes at the front of the input that are dealt with. The rest is given again next time.
    pub consumed: usize,
    /// How many more bytes must follow the rest before another call makes sense. Zero means that
    /// the rest may hold whole requests, which wait until [`Session::wants_input`] is true again
    /// and the batch was handed over.
    pub needed: usize,
}

/// One client connection. See the module's description.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    protocol: Protocol,
}

impl Session {
    /// A connection that was just accepted, and its entry in the directory of clients. `id` is
    /// what tokens call it; `core_reads` is shared by all connections of the core.
    pub fn new(
        id: u32,
        port: PortKind,
        peer: SocketAddr,
        local: SocketAddr,
        now: shards::contract::Now,
        clients: &mut ClientDirectory,
        core_reads: Rc<CoreReads>,
    ) -> Self {
        let client = clients.open(now, peer, local);
        Session {
            connection: Connection::new(id, port, peer, client, core_reads),
            protocol: Protocol::Undetermined,
        }
    }

    /// Takes whole requests from the front of `input`, as many as the limits allow. Requests for
    /// the engine go to the context's batch, what can be answered here is answered in its place.
    ///
    /// After the connection has begun to close, all input is consumed and ignored.
    pub fn receive(&mut self, input: &[u8], context: &mut SessionContext<'_>) -> Received {
        let length = context.requests.requests().len();
        let received = self.take_requests(input, context);
        if let Some(transaction) = &mut self.connection.transaction {
            transaction.absent.note_requests(context.requests, length);
        }
        received
    }

    fn take_requests(&mut self, input: &[u8], context: &mut SessionContext<'_>) -> Received {
        if matches!(self.protocol, Protocol::Undetermined) {
            let needs_password = context.facts.passwords.are_required();
            self.protocol = match input.first() {
                None => return Received { consumed: 0, needed: 1 },
                Some(&first) if is_binary(first) => {
                    Protocol::Binary(Box::new(BinaryState::new(needs_password)))
                }
                Some(&TLS_HANDSHAKE) => {
                    refuse_foreign_protocol(&mut self.connection, "TLS", context);
                    Protocol::Undetermined
                }
                Some(_) => Protocol::Resp(Box::new(RespState::new(needs_password))),
            };
        }
        self.connection.replies.begin_input();
        self.connection.note_start_of_pipeline();
        let mut consumed = 0;
        loop {
            let rest = input.get(consumed..).unwrap_or_default();
            if self.connection.is_aborted() {
                return Received { consumed: input.len(), needed: 1 };
            }
            if self.connection.errand.is_some() {
                match self.connection.go_on(rest, context) {
                    Some(length) => consumed += length,
                    None => return Received { consumed, needed: 0 },
                }
                continue;
            }
            if !self.connection.is_open() {
                // What follows a QUIT or a protocol error must never be taken for requests.
                return Received { consumed: input.len(), needed: 1 };
            }
            let received = match &mut self.protocol {
                Protocol::Undetermined => Received { consumed: 0, needed: 1 },
                Protocol::Resp(state) => state.receive(&mut self.connection, rest, context),
                Protocol::Binary(state) => state.receive(&mut self.connection, rest, context),
            };
            consumed += received.consumed;
            if self.connection.is_open() && self.connection.errand.is_none() {
                return Received { consumed, needed: received.needed };
            }
        }
    }

    /// Asks for the memory that the reply to the request `sequence` needs.
    #[inline]
    pub fn warm(&self, sequence: u32) {
        self.connection.replies.warm(sequence);
    }

    /// Takes the engine's reply to a request of this session, which is one of `replies`, in any
    /// order. If there is more to ask, it goes to `requests`, and messages that have waited for it
    /// go to `pubsub`.
    pub fn reply(
        &mut self,
        reply: &Reply,
        replies: &mut Replies,
        buffers: &mut BufferPool,
        (requests, pubsub): (&mut RequestBatch, &mut PubSub),
    ) {
        let connection = &mut self.connection;
        if let Some(transaction) = &mut connection.transaction {
            transaction.absent.note_reply(reply, replies.value(reply));
        }
        if !connection.reply_to_errand(reply, replies.value(reply), buffers)
            && !connection.reply_to_commit(reply, replies.value(reply), buffers)
        {
            let queue = &mut connection.replies;
            match replies.take_long(reply) {
                Some(value) => queue.reply_long(reply, value, buffers, requests),
                None => queue.reply(reply, replies.value(reply), buffers, requests),
            }
        }
        connection.release_messages(pubsub, buffers);
    }

    /// Whether messages wait for the replies to writes, and will be published with those.
    pub fn has_waiting_messages(&self) -> bool {
        self.connection.has_waiting_messages() && !self.connection.replies.is_overflowed()
    }

    /// Lets the scripts begin that have waited for other requests: called when any were answered.
    #[inline]
    pub fn release_scripts(&mut self, now: Nanos, rounds: &mut Rounds, buffers: &mut BufferPool) {
        self.connection.release_scripts(now, rounds, buffers);
    }

    /// Takes the reply to the script whose place is `sequence`.
    pub fn finish_script(&mut self, sequence: u32, reply: &[u8], buffers: &mut BufferPool) {
        self.connection.finish_script(sequence, reply, buffers);
    }

    /// Takes messages of somebody that the client listens to.
    /// Returns how many bytes that takes: none if it is closing, which drops them.
    pub fn push(&mut self, bundle: &mut Bundle, buffers: &mut BufferPool) -> usize {
        let Protocol::Resp(state) = &self.protocol else { return 0 };
        // On a busy channel its output might never be empty, so that it would never end.
        if self.is_closing() {
            return 0;
        }
        let (version, mut length) = (state.version(), 0);
        self.connection.replies.push(buffers, |out| {
            let before = out.len();
            bundle.encode(version, out);
            length = out.len() - before;
        });
        length
    }

    /// Scripts that have begun, and whose replies are to come.
    pub fn scripts(&self) -> u32 {
        self.connection.running_scripts()
    }

    /// The number that the next request gets, as `sequence` of its tokens.
    pub fn next_sequence(&self) -> u32 {
        self.connection.replies.next_sequence()
    }

    /// Whether a request with a lower number than `sequence` has not been answered.
    pub fn owes_reply_before(&self, sequence: u32) -> bool {
        let behind = self.next_sequence().wrapping_sub(sequence);
        self.connection.replies.slots_len() > behind as usize
    }

    /// The client will send no more: what it has sent is answered, then the connection closes.
    /// Also how a server that shuts down ends its connections.
    pub fn end_of_input(&mut self) {
        self.connection.close_after_replies();
    }

    /// Whether responses want to say how long their requests were here. Then
    /// [`fill_in_times`](Self::fill_in_times) has to be called whenever output was added, before
    /// any of it is sent.
    pub fn wants_times(&self) -> bool {
        matches!(&self.protocol, Protocol::Binary(state) if state.arrivals().is_some())
    }

    /// Lets the responses that are ready say how long their requests were here, if they are to.
    pub fn fill_in_times(&mut self, now: Nanos) {
        if let Protocol::Binary(state) = &self.protocol
            && let Some(arrivals) = state.arrivals()
        {
            let since = |mark| arrivals.since(mark, now);
            self.connection.replies.finish_output(|bytes| server_time::fill(bytes, since));
        }
    }

    /// Bytes that are to be sent next. There may be more behind them.
    pub fn output(&self) -> &[u8] {
        self.connection.replies.output()
    }

    /// Whether there is output, and all of it answers requests that came together with one whose
    /// reply is about to follow. That of an errand is not: it may wait for other clients, or end
    /// with the connection. For a read, neither is one that needs a disk.
    pub fn may_output_wait(&self, durability: Durability) -> bool {
        let connection = &self.connection;
        // Of scripts it is not known here which of them write.
        let has_reads_before_log =
            || connection.has_scripts() || connection.replies.has_reads_before_log();
        connection.replies.is_amid_pipeline()
            && connection.errand.is_none()
            && !(durability == Durability::Fsync && has_reads_before_log())
    }

    /// How many bytes are to be sent, sooner or later.
    pub fn unsent_bytes(&self) -> usize {
        self.connection.replies.buffered_bytes()
    }

    /// Drops the first `count` bytes of [`output`](Self::output), which have been sent.
    pub fn consume_output(&mut self, count: usize, buffers: &mut BufferPool) {
        self.connection.replies.consume_output(count, buffers);
    }

    /// Asks for more of a long value, if that has waited for output to be sent: called when some
    /// was.
    #[inline]
    pub fn go_on_reading(&mut self, requests: &mut RequestBatch) {
        self.connection.replies.go_on_reading(requests);
    }

    /// Asks for more of a long value that has waited for others of this core: called when
    /// [`CoreReads::call_next`] names this connection.
    pub fn take_turn(&mut self, requests: &mut RequestBatch) {
        self.connection.replies.take_turn(requests);
    }

    /// Refuses the read of a long value that has waited so for too long: called when
    /// [`CoreReads::next_late`] names this connection.
    pub fn refuse_turn(&mut self, buffers: &mut BufferPool, requests: &mut RequestBatch) {
        self.connection.replies.refuse_turn(buffers, requests);
    }

    /// Whether requests would be taken now. While it is false the socket is not read, so that TCP
    /// slows the client down.
    pub fn wants_input(&self) -> bool {
        match self.connection.is_errand_due() {
            Some(is_due) => is_due && !self.connection.is_aborted(),
            None => self.connection.wants_input(),
        }
    }

    /// Whether it has as much in flight as it may have.
    pub fn is_at_limit(&self) -> bool {
        self.connection.is_at_limit()
    }

    /// How many bytes at the front of the input are a request under way that takes several steps.
    /// Those behind it wait for its end.
    pub fn errand_bytes(&self) -> usize {
        self.connection.errand.as_ref().map_or(0, |errand| errand.request_bytes())
    }

    /// Whether that request is a long value, which goes in parts.
    pub fn hands_over_value(&self) -> bool {
        self.connection.errand.as_ref().is_some_and(|errand| errand.hands_over_value())
    }

    /// Whether requests would be taken if the client took replies.
    pub fn waits_for_client(&self) -> bool {
        self.connection.waits_for_client()
    }

    /// Says that requests to the engine are going to be refused as not done, or no longer. Those
    /// that the session can refuse by itself it does not make then.
    pub fn set_refusing(&mut self, is_refusing: bool) {
        self.connection.is_refusing = is_refusing;
    }

    /// Tells the session what time it is, before it is asked what it wants.
    pub fn pass_time(&mut self, now: Nanos) {
        self.connection.pass_time(now);
    }

    /// How long a request that waits for something nobody owes it does so at most.
    pub fn patience(&self, now: Nanos) -> Option<Duration> {
        self.connection.patience(now)
    }

    /// Whether the request under way must not go on for a client that is gone.
    pub fn needs_client(&self) -> bool {
        self.connection.needs_client()
    }

    /// Offers something to the request at `sequence`. False if it does not wait for that.
    pub fn offer(&mut self, sequence: u32, part: u32) -> bool {
        self.connection.offer(sequence, part)
    }

    /// How long [`receive`](Self::receive) need not be called although input is wanted.
    pub fn pause(&self, now: Nanos) -> Option<Duration> {
        self.connection.pause(now)
    }

    /// Whether it takes input at all, now or later.
    pub fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    /// Whether to close the connection as soon as [`output`](Self::output) has been sent.
    pub fn is_closing(&self) -> bool {
        self.connection.is_closing()
    }

    /// Whether a reply is still to come, is not sent, or was dropped for want of room.
    pub fn owes_replies(&self) -> bool {
        let replies = &self.connection.replies;
        replies.is_overflowed() || replies.slots_len() > 0 || self.unsent_bytes() > 0
    }

    /// Whether to close the connection at once, with output unsent.
    pub fn is_aborted(&self) -> bool {
        self.connection.is_aborted()
    }

    /// Whether a request has begun and its end is owed by the client: such a connection must not
    /// stay so for ever.
    pub fn is_within_request(&self) -> bool {
        match &self.protocol {
            Protocol::Undetermined => false,
            Protocol::Resp(state) => state.is_within_request(),
            Protocol::Binary(state) => state.is_within_request(),
        }
    }

    /// Whether a long value may be [left in the input](RequestBatch::lend). Its request cannot be
    /// read then, and those of a client that watches keys, or is about to, have to be.
    pub fn may_leave_values(&self) -> bool {
        self.connection.transaction.is_none() && self.connection.errand.is_none()
    }

    /// Whether the client has not shown a password, where one `is_needed`.
    pub fn is_unknown(&self, is_needed: bool) -> bool {
        match &self.protocol {
            Protocol::Undetermined => is_needed,
            Protocol::Resp(state) => state.is_unknown(),
            Protocol::Binary(state) => state.is_unknown(),
        }
    }

    /// Whether more has waited for its client than may, which ends a connection.
    pub fn is_owed_too_much(&self) -> bool {
        self.connection.replies.is_overflowed()
    }

    /// Replies the engine owes to this session.
    #[cfg(test)]
    pub fn outstanding(&self) -> u32 {
        self.connection.replies.outstanding()
    }

    /// Gives back what long requests and replies have left; called now and then for sessions that
    /// are in use.
    pub fn shrink(&mut self) {
        if let Protocol::Resp(state) = &mut self.protocol {
            state.shrink();
        }
        self.connection.replies.shrink();
    }

    /// Gives memory back; called now and then for sessions that have been idle for a while.
    pub fn trim(&mut self) {
        self.shrink();
        self.connection.replies.trim();
        if let Some(scripts) = &mut self.connection.scripts {
            scripts.trim();
        }
    }

    /// Leaves the directory of clients. Called once, when the socket is closed.
    pub fn close(&mut self, clients: &mut ClientDirectory, buffers: &mut BufferPool) {
        clients.close(self.connection.client_slot());
        while !self.output().is_empty() {
            let unsent = self.output().len();
            self.consume_output(unsent, buffers);
        }
    }
}

/// Ends a connection that speaks something else, without an answer that might be taken for one.
pub(crate) fn refuse_foreign_protocol(
    connection: &mut Connection,
    name: &str,
    context: &mut SessionContext<'_>,
) {
    context.counters.protocol_errors += 1;
    let peer = connection.peer();
    tracing::debug!(%peer, protocol = name, "closed: not a protocol of this port");
    connection.abort();
}

#[cfg(test)]
pub(crate) mod tests;
