//! The moment at which a connection's task reads: whether it may, how much, and what it waits for
//! afterwards.
//!
//! Here the limits of a core meet one connection. It takes its [share](crate::core_loop::shares),
//! is refused while it is [shed](crate::core_loop::shedding), and has its input
//! [held](crate::core_loop::held_input) where it could not take replies otherwise.
//!
//! This is the hot path: for GETs and SETs that keep up, no system call beside the receive.

use std::io;

use shards::reply::{Replies, Reply, Status, Token};

use super::{Client, Next};
use crate::core_loop::backlog::Backlog;
use crate::core_loop::held_input::{HeldInput, Source};
use crate::core_loop::shares::{MANY_REQUESTS, SMALL_BYTES, Standing};
use crate::core_loop::shedding::{
    FILLING_BYTES_MIN, Laggards, SHED_FILLING_BYTES_MIN, SHED_SOCKET_BYTES,
};
use crate::core_loop::sojourn::{Brought, Unread};
use crate::core_loop::state::Lent;
use crate::net::input::{Consumer, Input, Received, SCRATCH_BYTES};
use crate::net::stream::{Stream, Transfer};
use crate::session::context::SessionCounters;
use crate::session::{Session, SessionContext};

/// Encoded bytes of requests that one turn takes. A connection that finds so many waits for the
/// next one.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Receives in a row of a connection that is shed. With one, it would catch up no faster than the
/// others are served.
const REFUSING_RECEIVES_MAX: usize = SHED_SOCKET_BYTES as usize / SCRATCH_BYTES;

impl Client {
    /// Parses what is there and receives what has come. Returns what to wait for.
    pub fn read(&mut self, lent: &mut Lent<'_>) -> Next {
        let before = lent.context.requests.requests().len();
        let calls_before = lent.context.pubsub.asked.len();
        let SessionCounters { reading_scripts, writing_scripts, .. } = *lent.context.counters;
        let now = lent.context.now.monotonic;
        self.session.pass_time(now);
        self.was_socket_full = false;
        if self.session.needs_client() && self.stream.has_left() {
            // That also ends a wait for room to send, which would keep the descriptor.
            self.break_off();
            return Next::Close;
        }
        let facts = lent.context.facts;
        // The other half of its time is for carrying it out.
        let is_late = self.backlog.age(now) > facts.request_deadline.0 / 2;
        let unread = || unread_bytes(&self.stream, &self.held);
        let is_shed = self.shedding.is_behind()
            && self.shedding.refuses(now, lent.patience(), self.input.len(), unread);
        if is_shed {
            self.widen(lent.laggards);
        }
        let next = match is_shed || is_late {
            true => self.receive_and_refuse(lent),
            false => self.receive(false, lent),
        };
        // Its task closes in order, which would hide that replies are owed.
        if next == Next::Close && !self.is_broken {
            self.break_off();
        }
        let called = lent.context.pubsub.asked.len() - calls_before;
        let asked = lent.context.requests.requests().len() - before + called;
        let is_held_back = next == Next::Resumed && self.is_held_back(lent.congestion);
        if called > 0 || self.session.has_waiting_messages() {
            self.note_publishing();
        } else if self.publishes && !is_held_back {
            // One that many callers share always has something in flight.
            self.publishes =
                self.in_flight > 0 && self.session.owes_reply_before(self.published_before);
        }
        self.in_flight += asked as u32;
        self.is_within_share &= asked == 0 && !self.input.is_empty() && next != Next::Share;
        self.is_paused = matches!(
            next,
            Next::Resumed | Next::ResumedOrReadable | Next::ResumedWithin(_) | Next::Share
        );
        self.standing = match next {
            Next::Share => Standing::Queued,
            _ if asked > 0 && (next == Next::Again || self.is_blocked) => Standing::Behind,
            _ if asked >= MANY_REQUESTS => Standing::Demanding,
            _ if asked == 0 && self.standing == Standing::Demanding => Standing::Demanding,
            _ if asked > 0 || next == Next::Readable => Standing::Even,
            _ => self.standing,
        };
        self.shedding.note_brought(Brought {
            requests: lent.context.requests.requests().get(before..).unwrap_or_default(),
            script_reads: lent.context.counters.reading_scripts > reading_scripts,
            script_writes: lent.context.counters.writing_scripts > writing_scripts,
        });
        self.note_wait(next, lent);
        next
    }

    /// Makes the socket larger, unless it is or too many are.
    fn widen(&mut self, laggards: &Laggards) {
        if self.shedding.widens(laggards) {
            self.stream.widen(SHED_SOCKET_BYTES);
        }
    }

    /// Notes what it means for the age of its input that the connection waits for `next`.
    #[inline]
    fn note_wait(&mut self, next: Next, lent: &Lent<'_>) {
        match next {
            Next::Share if self.backlog.is_over() => {
                self.backlog.begin(self.stream.unread_bytes(), lent.context.now.monotonic);
            }
            Next::Share | Next::Again | Next::Pause(_) => {}
            _ => self.backlog = Backlog::default(),
        }
        match next {
            Next::Readable | Next::ResumedWithin(_) => self.shedding.catch_up(),
            _ if self.is_client_slow() => self.shedding.catch_up(),
            Next::Share => self.hold_back(lent),
            Next::Again if self.standing == Standing::Behind => self.hold_back(lent),
            Next::Again => {}
            Next::Resumed | Next::ResumedOrReadable => self.note_stop(lent),
            Next::Pause(_) | Next::Linger | Next::Close => self.shedding.note_other_wait(),
        }
    }

    /// Whether it is up to the client how long its requests wait, since it does not take replies.
    /// Those also gather behind one that is missing, and where the core sends to others first.
    pub(super) fn is_client_slow(&self) -> bool {
        self.session.waits_for_client() && !self.stream.has_room()
    }

    /// The connection waits until some of its requests are answered, or replies are sent.
    fn note_stop(&mut self, lent: &Lent<'_>) {
        let errand_bytes = self.session.errand_bytes();
        let has_kept_requests = self.is_blocked && self.input.len() > errand_bytes;
        let is_at_limit = self.session.is_at_limit()
            || self.session.waits_for_client()
            || (errand_bytes > 0 && has_kept_requests);
        // With commands of several steps it may never come to wait for input.
        let may_be_behind = is_at_limit || self.shedding.is_behind();
        if may_be_behind && !self.was_socket_full && unread_bytes(&self.stream, &self.held) == 0 {
            match has_kept_requests {
                true => self.shedding.note_empty_socket(),
                false => self.shedding.catch_up(),
            }
        } else if is_at_limit {
            self.hold_back(lent);
        } else {
            self.shedding.note_other_wait();
        }
    }

    fn hold_back(&mut self, lent: &Lent<'_>) {
        let (now, core) = (lent.context.now.monotonic, (lent.patience(), lent.laggards));
        let is_small = self.shedding.has_small_socket();
        let unread = || {
            let bytes = unread_bytes(&self.stream, &self.held);
            let filling_bytes = if is_small { FILLING_BYTES_MIN } else { SHED_FILLING_BYTES_MIN };
            let may_be_full = bytes >= filling_bytes || self.was_socket_full;
            Unread { bytes, may_be_full, kept_bytes: self.input.len() }
        };
        let needs_room = self.shedding.hold_back(now, core, lent.shares.has_queue(), unread);
        if needs_room && is_small && unread().may_be_full {
            self.widen(lent.laggards);
        }
    }

    /// Receives what has waited too long, and refuses it.
    #[cold]
    fn receive_and_refuse(&mut self, lent: &mut Lent<'_>) -> Next {
        let (first, length) =
            (self.session.next_sequence(), lent.context.requests.requests().len());
        let late = lent.context.counters.late;
        self.session.set_refusing(true);
        let mut next = self.receive(true, lent);
        for _ in 1..REFUSING_RECEIVES_MAX {
            if next != Next::Again || !self.shedding.is_refusing() {
                break;
            }
            next = self.receive(true, lent);
        }
        self.session.set_refusing(false);
        *lent.late_commands += lent.context.counters.late - late;
        self.refuse_from(first, length, lent);
        // What it waited for may just have been refused.
        let goes_on = self.session.wants_input() && !self.is_held_back(lent.congestion);
        if next == Next::Resumed && (goes_on || self.is_finished()) { Next::Again } else { next }
    }

    /// Refuses the request `first` and all behind it. What they asked for stands in the batch,
    /// behind `length` others, among what had to be asked once more for requests before them.
    fn refuse_from(&mut self, first: u32, length: usize, lent: &mut Lent<'_>) {
        let SessionContext { now, requests, buffers, pubsub, scripts, .. } = &mut lent.context;
        // Numbers begin anew in the end; there are never many at a time.
        let is_late = |token: Token| token.sequence.wrapping_sub(first) < u32::MAX / 2;
        let tokens = requests.take_back(length, is_late);
        *lent.late_commands += tokens.len() as u64;
        let mut replies = Replies::default();
        for token in tokens {
            let reply = Reply::bare(token, Status::Overloaded);
            self.session.reply(&reply, &mut replies, buffers, (requests, pubsub));
        }
        self.session.release_scripts(now.monotonic, scripts, buffers);
    }

    fn receive(&mut self, is_late: bool, lent: &mut Lent<'_>) -> Next {
        self.is_holding = false;
        match self.obstacle(lent) {
            Some(Next::Resumed) if self.may_be_deadlocked() => return self.hold_input(lent),
            Some(next) => return next,
            None => {}
        }
        // To refuse something is no work that others would have to wait for.
        if is_late {
            self.standing = Standing::Called;
        } else if self.has_to_queue(lent) {
            return Next::Share;
        }
        if self.is_blocked {
            let kept_bytes = self.input.len();
            let parser = Parser {
                session: &mut self.session,
                awaited: &mut self.awaited,
                is_blocked: &mut self.is_blocked,
                context: &mut lent.context,
            };
            self.input.consume_again(lent.scratch, parser);
            self.shedding.note_used(kept_bytes - self.input.len(), lent.context.now.monotonic);
        }
        if let Some(next) = self.obstacle(lent) {
            return next;
        }
        if self.is_blocked {
            return Next::Again;
        }
        // The rest of a request that has begun need not come in small pieces.
        let has_share = self.standing == Standing::Called || !self.input.is_empty();
        let room_bytes = match self.shedding.is_refusing() {
            true => SCRATCH_BYTES,
            false => lent.shares.room_bytes(has_share, self.debt, lent.context.requests),
        };
        let (commands, kept_bytes) = (lent.context.counters.commands, self.input.len());
        let parser = Parser {
            session: &mut self.session,
            awaited: &mut self.awaited,
            is_blocked: &mut self.is_blocked,
            context: &mut lent.context,
        };
        let source = Source { held: self.held.as_deref(), stream: &*self.stream };
        match self.input.receive_up_to(room_bytes, &source, lent.scratch, parser) {
            Ok(Received { transfer: Transfer::Bytes(count), filled }) => {
                let ended = lent.context.counters.commands - commands;
                self.note_progress(count, ended > 0, lent);
                if count > SMALL_BYTES {
                    self.debt = lent.shares.debt_for(count);
                }
                let taken_bytes =
                    if self.held.is_some() { count } else { self.stream.taken_bytes(count) };
                self.backlog.shrink(taken_bytes);
                let used_bytes = (kept_bytes + taken_bytes).saturating_sub(self.input.len());
                self.shedding.note_used(used_bytes, lent.context.now.monotonic);
                self.was_socket_full = count >= FILLING_BYTES_MIN
                    && self.shedding.has_small_socket()
                    && ended + u64::from(!self.input.is_empty()) > 1;
                // Where more waits, the others on this core get their turn first.
                let has_more =
                    filled || self.was_socket_full || self.is_blocked || self.held.is_some();
                self.held.take_if(|held| held.is_empty());
                let next = if has_more { Next::Again } else { Next::Readable };
                self.obstacle(lent).unwrap_or(next)
            }
            Ok(Received { transfer: Transfer::WouldBlock, .. }) => Next::Readable,
            Ok(Received { transfer: Transfer::End, .. }) => {
                self.session.end_of_input();
                self.obstacle(lent).unwrap_or(Next::Resumed)
            }
            Err(error) => self.close_for(&error, lent),
        }
    }

    /// Gives the connection up after a receive has failed. If that is for what TLS makes of its
    /// input, a certificate or a setting may be wrong, which its client cannot tell anybody here.
    #[cold]
    fn close_for(&self, error: &io::Error, lent: &mut Lent<'_>) -> Next {
        if error.kind() == io::ErrorKind::InvalidData {
            lent.context.counters.protocol_errors += 1;
            let peer = self.stream.peer_address().map(tracing::field::display);
            tracing::debug!(peer, %error, "closed for what it sent");
        }
        Next::Close
    }

    fn has_to_queue(&self, lent: &Lent<'_>) -> bool {
        let is_crowded = || lent.shares.is_crowded(lent.context.requests);
        // What is left may be one request of several steps, which stays in the input until its end.
        let has_much = || {
            self.input.len() > SMALL_BYTES
                || self.input.len() + unread_bytes(&self.stream, &self.held) > SMALL_BYTES
        };
        match self.standing {
            Standing::Behind if self.session.hands_over_value() => {
                lent.shares.is_full_of_bytes(lent.context.requests)
            }
            Standing::Behind => is_crowded() && has_much(),
            Standing::Demanding => is_crowded() && self.stream.unread_bytes() > SMALL_BYTES,
            _ => false,
        }
    }

    /// Whether requests, or the connection's end, wait until the client takes replies, for which
    /// the socket has no room. It may be busy with sending the rest of its requests.
    pub(super) fn may_be_deadlocked(&self) -> bool {
        self.is_sending
            && (self.session.waits_for_client() || !self.session.is_open())
            && !self.stream.has_room()
    }

    /// Takes input off the socket without looking at it, and keeps it if it is ever to be parsed.
    #[cold]
    fn hold_input(&mut self, lent: &mut Lent<'_>) -> Next {
        self.is_holding = true;
        let is_open = self.session.is_open();
        if !is_open {
            self.held = None;
        } else if HeldInput::is_full(self.held.as_deref(), lent.held_bytes) {
            return Next::Resumed;
        }
        let hold = |bytes: &[u8]| {
            if is_open {
                let held = || HeldInput::new(lent.held_bytes.clone()).into();
                self.held.get_or_insert_with(held).add(bytes);
            }
            bytes.len()
        };
        let received = Input::default().receive(&*self.stream, lent.scratch, hold);
        // They are counted off when they leave what is held, not with the socket's next bytes.
        self.stream.taken_bytes(0);
        match received {
            Ok(Received { transfer: Transfer::Bytes(_), filled: true }) => Next::Again,
            // It is found again behind what is held.
            Ok(Received { transfer: Transfer::End, .. }) => Next::Resumed,
            Ok(_) => Next::ResumedOrReadable,
            Err(error) => self.close_for(&error, lent),
        }
    }

    /// What stands against receiving now, if anything does.
    fn obstacle(&self, lent: &Lent<'_>) -> Option<Next> {
        if self.is_broken || self.session.is_aborted() {
            Some(Next::Close)
        } else if self.is_finished() {
            Some(Next::Linger)
        } else if !self.session.wants_input() {
            let patience = self.session.patience(lent.context.now.monotonic);
            Some(patience.map_or(Next::Resumed, Next::ResumedWithin))
        } else if self.is_held_back(lent.congestion) {
            Some(Next::Resumed)
        } else if let Some(span) = self.session.pause(lent.context.now.monotonic) {
            Some(Next::Pause(span))
        } else if lent.context.requests.bytes_len() >= BATCH_BYTES_MAX
            || lent.context.pubsub.asked.bytes_len() >= BATCH_BYTES_MAX
        {
            Some(Next::Again)
        } else {
            None
        }
    }

    fn note_progress(&mut self, received: usize, has_ended_one: bool, lent: &mut Lent<'_>) {
        *lent.received_bytes += received as u64;
        self.active_second = lent.now_second;
        self.has_asked |= has_ended_one;
        if has_ended_one || self.input.is_empty() && !self.session.is_within_request() {
            self.progress_second = lent.now_second;
            self.progress_bytes = 0;
        } else {
            self.progress_bytes += received;
        }
    }
}

/// What a connection has not received: on its socket, and `held` before that.
pub(super) fn unread_bytes(stream: &Stream, held: &Option<Box<HeldInput>>) -> usize {
    held.as_ref().map_or(0, |held| held.len()) + stream.unread_bytes()
}

/// Hands input to a session, and remembers what it said about the rest.
struct Parser<'a, 'b> {
    session: &'a mut Session,
    awaited: &'a mut usize,
    is_blocked: &'a mut bool,
    context: &'a mut SessionContext<'b>,
}

impl Consumer for Parser<'_, '_> {
    fn consume(&mut self, bytes: &[u8]) -> usize {
        // A long request would be looked at again with every piece of it that arrives.
        if bytes.len() < *self.awaited {
            *self.is_blocked = false;
            return 0;
        }
        let received = self.session.receive(bytes, self.context);
        let rest = bytes.len() - received.consumed.min(bytes.len());
        *self.awaited = rest + received.needed;
        *self.is_blocked = received.needed == 0 && rest > 0;
        received.consumed
    }

    fn consume_long(&mut self, bytes: &[u8]) -> usize {
        if self.session.may_leave_values() {
            self.context.requests.lend(bytes);
        }
        let used = self.consume(bytes);
        let has_left_value = self.context.requests.end_loan();
        assert!(used > 0 || !has_left_value, "a value was left in input that stays where it is");
        used
    }

    fn needs_buffer(&self) -> bool {
        self.context.requests.has_left_value()
    }

    fn take_buffer(&mut self, buffer: Vec<u8>) -> Option<Vec<u8>> {
        self.context.requests.take_buffer(buffer)
    }
}
