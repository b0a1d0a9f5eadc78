//! One client connection: what it owns, and the two moments at which bytes move.
//!
//! [`reading`] happens in the connection's task: it is woken when bytes are there, receives into
//! the core's buffer, lets the session parse all of it, and leaves the requests in the core's batch
//! for the turn. Writing happens in the turn, once for each connection with output that is not
//! [corked](super::corks). Only a socket that has no room gets a task of its own that waits for
//! room and writes on.
//!
//! A connection ends in one of two ways. *Finished*: its session wants to close, or the client or
//! the server ended the input, and all replies were written; it [lingers](super::linger) until they
//! have arrived. *Broken*: the socket failed, or the client did not keep a deadline; it is closed
//! at once, and reset if replies are owed. If the process ends first, however that comes, the
//! kernel resets the connection.
//!
//! Invariants: one task reads, and it alone removes the connection from the table. `in_flight`
//! is the number of requests pushed for this connection whose replies have not come.

mod reading;

use std::io;
use std::net::Shutdown;
use std::os::fd::{AsRawFd as _, RawFd};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use shards::contract::Durability;
use shards::ids::Nanos;
use shards::reply::{Replies, Reply};
use shards::request::RequestBatch;

use self::reading::unread_bytes;
use super::Shared;
use super::backlog::Backlog;
use super::corks::CORKED_BYTES_MAX;
use super::handshakes::{FRESH_SPAN, Party, Ticket};
use super::held_input::HeldInput;
use super::linger::linger;
use super::shares::{Debt, Standing};
use super::shedding::Shedding;
use super::signal::Signal;
use super::state::Congestion;
use super::table::ConnectionId;
use crate::commands::scripts::rounds::Rounds;
use crate::net::clock;
use crate::net::input::Input;
use crate::net::runtime::yield_now;
use crate::net::stream::{Stream, Transfer, Transport};
use crate::net::timers::{sleep, with_deadline};
use crate::pubsub::PubSub;
use crate::pubsub::bundle::Bundle;
use crate::session::clients::ClientDirectory;
use crate::session::{BufferPool, Session};

/// Bytes written to one connection before the others get their turn. A large value leaves in
/// pieces.
const SEND_BYTES_MAX: usize = 256 << 10;
/// How long a client may leave its replies lying without taking any.
const SEND_DEADLINE: Duration = Duration::from_secs(60);
/// A request that has begun must end within so many seconds,
const PROGRESS_SECONDS: u64 = 10;
/// or at least bring so many bytes in each such period.
const PROGRESS_BYTES: usize = 64 << 10;
/// One that has fewer so far, and follows others, may pause for so many seconds. A pipeline is cut
/// wherever its client's buffer ends, and that client may then be busy with megabytes of replies.
const PAUSE_SECONDS_MAX: u64 = 300;
/// A connection without requests for so many seconds gives its buffers back.
const IDLE_SECONDS: u64 = 5;

/// An open client connection.
#[derive(Debug)]
pub struct Client {
    stream: Rc<Stream>,
    session: Session,
    input: Input,
    /// How long `input` must have become until parsing makes sense.
    awaited: usize,
    /// Whether `input` may hold whole requests that the session had no room for.
    is_blocked: bool,
    in_flight: u32,
    /// Whether it has asked something of all cores lately.
    publishes: bool,
    /// The number of the request behind the last that may have.
    published_before: u32,
    /// Whether it is on the list of those that wait until others have caught up.
    pub is_listed: bool,
    /// Whether it is on the list of connections to be written.
    pub is_dirty: bool,
    /// Whether it is on the list of those whose messages wait for more.
    pub is_gathering: bool,
    /// Until when its output waits for more, if it does.
    pub corked_until: Option<Nanos>,
    /// Whether a task waits for room to write on.
    is_sending: bool,
    /// Bytes of messages that nobody asked for, as far as they can be among what was not sent.
    pushed_bytes: usize,
    is_broken: bool,
    /// Whether the reading task waits for `resume` and not for input.
    is_paused: bool,
    standing: Standing,
    debt: Debt,
    /// Whether it was called, and has not come to the end of a request since.
    is_within_share: bool,
    /// What has waited on the socket since it was last queued.
    backlog: Backlog,
    shedding: Shedding,
    /// Whether the last read took as much as a small socket may hold, and more than
    /// one request. For a moment it is empty then, also where a queue stands in the client.
    was_socket_full: bool,
    /// Requests that are not on the socket any more, if there are any.
    held: Option<Box<HeldInput>>,
    /// Whether the reading task, while it is paused, takes more of them off the socket.
    is_holding: bool,
    resume: Signal,
    /// When it was accepted, or last seen to need no password, in seconds.
    since_second: u64,
    /// When the request that is incomplete began or was last seen to grow, in seconds.
    progress_second: u64,
    /// Bytes received since.
    progress_bytes: usize,
    /// Whether a whole request has ever come.
    has_asked: bool,
    /// When something was last received, in seconds; zero once its buffers were given back.
    active_second: u64,
}

/// What the reading task waits for next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Input.
    Readable,
    /// Others on this core, which get their turn first.
    Again,
    /// Its share, for which it is in the queue.
    Share,
    /// Room for more requests, or the end of what is under way.
    Resumed,
    /// The same, or more input that can be held until then.
    ResumedOrReadable,
    /// Something that nobody owes it, and for no longer than that.
    ResumedWithin(Duration),
    /// So much time.
    Pause(Duration),
    /// The client to close as well, or to have all replies.
    Linger,
    /// Nothing.
    Close,
}

/// What a write to a client came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flushed {
    /// There is nothing left to write, or somebody already waits for room.
    Done,
    /// The socket has no room: somebody must wait for it.
    NeedsRoom,
}

impl Client {
    /// A connection that was just accepted.
    pub fn new(stream: Rc<Stream>, session: Session, now_second: u64) -> Self {
        Client {
            stream,
            session,
            input: Input::default(),
            awaited: 1,
            is_blocked: false,
            in_flight: 0,
            publishes: false,
            published_before: 0,
            is_listed: false,
            is_dirty: false,
            is_gathering: false,
            corked_until: None,
            is_sending: false,
            pushed_bytes: 0,
            is_broken: false,
            is_paused: false,
            standing: Standing::default(),
            debt: Debt::default(),
            is_within_share: false,
            backlog: Backlog::default(),
            shedding: Shedding::default(),
            was_socket_full: false,
            held: None,
            is_holding: false,
            resume: Signal::default(),
            since_second: now_second,
            progress_second: now_second,
            progress_bytes: 0,
            has_asked: false,
            active_second: now_second,
        }
    }

    /// Requests of this connection that the engine has not answered.
    #[cfg(test)]
    pub fn in_flight(&self) -> u32 {
        self.in_flight
    }

    /// Whether it has to wait for others to catch up, before which nobody (`all`) or nobody who
    /// publishes goes on.
    pub fn is_held_back(&self, Congestion { all, publishers }: Congestion) -> bool {
        all || publishers && self.publishes
    }

    /// It has asked something of all cores, or is about to.
    pub fn note_publishing(&mut self) {
        (self.publishes, self.published_before) = (true, self.session.next_sequence());
    }

    /// Replies that will still name it when it has closed: of the engine, and of scripts.
    pub fn replies_to_come(&self) -> u32 {
        self.in_flight + self.session.scripts()
    }

    /// Asks for the memory that the reply to the request `sequence` needs.
    #[inline]
    pub fn warm(&self, sequence: u32) {
        self.session.warm(sequence);
    }

    /// Takes a reply of the engine, one of `replies`. If there is more to ask, it goes to
    /// `requests` or `pubsub`.
    pub fn reply(
        &mut self,
        reply: &Reply,
        replies: &mut Replies,
        buffers: &mut BufferPool,
        (requests, pubsub): (&mut RequestBatch, &mut PubSub),
    ) {
        let before = requests.requests().len() + pubsub.asked.len();
        self.session.reply(reply, replies, buffers, (requests, pubsub));
        let asked = (requests.requests().len() + pubsub.asked.len() - before) as u32;
        self.in_flight = (self.in_flight + asked).saturating_sub(1);
    }

    /// Offers something to the request at `sequence`. False if it does not wait for that.
    pub fn offer(&mut self, sequence: u32, part: u32) -> bool {
        let is_taken = !self.stream.has_left() && self.session.offer(sequence, part);
        self.resume_if_due();
        is_taken
    }

    /// Lets the scripts begin that have waited for requests which are answered now.
    #[inline]
    pub fn release_scripts(&mut self, now: Nanos, rounds: &mut Rounds, buffers: &mut BufferPool) {
        // Its client may have gone on elsewhere by now.
        if !self.is_broken {
            self.session.release_scripts(now, rounds, buffers);
        }
    }

    /// Takes the reply to the script whose place is `sequence`.
    pub fn finish_script(&mut self, sequence: u32, reply: &[u8], buffers: &mut BufferPool) {
        self.session.finish_script(sequence, reply, buffers);
    }

    /// Takes messages of somebody that the client listens to. Returns how many bytes that adds.
    pub fn push(&mut self, bundle: &mut Bundle, buffers: &mut BufferPool) -> usize {
        let length = self.session.push(bundle, buffers);
        if self.session.is_aborted() {
            // It is owed more than any client may be, and might never make room for that.
            self.break_off();
        }
        self.pushed_bytes += length;
        length
    }

    /// What the calls of [`push`](Self::push) have added and the client may not have been sent.
    pub fn pushed_bytes(&self) -> usize {
        self.pushed_bytes
    }

    /// Looks what of that is not owed any more, and returns it.
    pub fn release_pushed_bytes(&mut self) -> usize {
        if self.pushed_bytes == 0 {
            return 0;
        }
        let owed = if self.is_broken { 0 } else { self.session.unsent_bytes() };
        let left = self.pushed_bytes.min(owed);
        std::mem::replace(&mut self.pushed_bytes, left) - left
    }

    /// Goes on, now that output was sent: with a long value, and with input that has waited.
    pub fn go_on(&mut self, requests: &mut RequestBatch) {
        let before = requests.requests().len();
        self.session.go_on_reading(requests);
        self.in_flight += (requests.requests().len() - before) as u32;
        self.resume_if_due();
    }

    /// Goes on with a long value that has waited for others of this core.
    pub fn take_turn(&mut self, requests: &mut RequestBatch) {
        let before = requests.requests().len();
        self.session.take_turn(requests);
        self.in_flight += (requests.requests().len() - before) as u32;
    }

    /// Refuses a long value that has waited so for too long. There is output then.
    pub fn refuse_turn(&mut self, buffers: &mut BufferPool, requests: &mut RequestBatch) {
        let before = requests.requests().len();
        self.session.refuse_turn(buffers, requests);
        self.in_flight += (requests.requests().len() - before) as u32;
        self.resume_if_due();
    }

    /// Wakes the reading task if it waits for what has come now: room for requests, or the end.
    pub fn resume_if_due(&mut self) {
        let may_read = || self.session.wants_input() && self.standing != Standing::Queued;
        let may_hold = || !self.is_holding && self.may_be_deadlocked();
        let is_due = || self.is_broken || self.is_finished() || may_read() || may_hold();
        if self.is_paused && is_due() {
            self.is_paused = false;
            self.resume.raise();
        }
    }

    /// Its share of the input is next. Returns whether it goes on with that at once.
    pub fn take_share(&mut self) -> bool {
        (self.standing, self.is_within_share) = (Standing::Called, true);
        self.resume_if_due();
        !self.is_paused
    }

    /// Whether its next read is that of its share, or of the rest of a request that began with one.
    pub fn is_called(&self) -> bool {
        self.standing == Standing::Called || self.is_within_share
    }

    /// Ready when the reading task is to look again.
    pub fn poll_resumed(&self, context: &mut Context<'_>) -> Poll<()> {
        self.resume.poll(context)
    }

    /// Puts into replies what is known only when they leave, such as how long their requests were
    /// here. It comes before every write. All connections of a turn share one look at the clock,
    /// `now`, which is read by the first that needs it.
    pub fn finish_output(&mut self, now: &mut Option<Nanos>) {
        if self.session.wants_times() {
            self.session.fill_in_times(*now.get_or_insert_with(|| clock::now().monotonic));
        }
        let unread = || self.input.len() + unread_bytes(&self.stream, &self.held);
        self.session.forestall_resending(unread);
    }

    /// Whether there is something to send.
    pub fn has_output(&self) -> bool {
        !self.session.output().is_empty()
    }

    /// Whether there is little to send, and more is about to follow.
    pub fn may_be_corked(&self, durability: Durability) -> bool {
        // Who waits for others to catch up would be woken in each turn, and raise the next.
        self.session.may_output_wait(durability)
            && self.session.unsent_bytes() < CORKED_BYTES_MAX
            && !self.is_listed
    }

    /// Takes no more requests: what is under way is answered, then the connection ends.
    pub fn end_input(&mut self) {
        self.session.end_of_input();
        // The task may wait for input that is of no interest any more. To shut the socket down for
        // that would let the client's next request reset the connection.
        self.stream.look_again();
        self.resume_if_due();
    }

    /// The core ends. Returns whether replies are still owed: the client then sees a broken
    /// connection, since an end in order would say that what was not answered was not done.
    pub fn abandon(&self) -> bool {
        let is_owed = !self.is_finished() || self.session.owes_replies();
        if !is_owed {
            self.stream.end_in_order_on_close();
        }
        is_owed
    }

    /// Ends the connection now, by a reset if replies are owed. Its task then removes it.
    pub fn break_off(&mut self) {
        self.is_broken = true;
        // An end in order would say that what was not answered was not done.
        match self.session.owes_replies() {
            true => self.stream.reset(),
            false => self.stream.shutdown(Shutdown::Both),
        }
        self.resume_if_due();
    }

    /// See [`Session::is_owed_too_much`].
    pub fn is_owed_too_much(&self) -> bool {
        self.session.is_owed_too_much()
    }

    /// See [`Session::has_waiting_messages`].
    pub fn has_waiting_messages(&self) -> bool {
        self.session.has_waiting_messages()
    }

    /// The stream, to wait for room on.
    pub fn stream(&self) -> Rc<Stream> {
        self.stream.clone()
    }

    /// Leaves the directory and gives buffers back, before the connection is dropped.
    pub fn close(mut self, directory: &mut ClientDirectory, buffers: &mut BufferPool) {
        self.session.close(directory, buffers);
    }

    /// The socket and the bytes that [`Client::flush`] begins with, if it would send any.
    pub fn first_send(&self) -> Option<(RawFd, &[u8])> {
        let is_quiet = self.is_sending || self.is_broken || self.session.is_aborted();
        if is_quiet || !self.stream.is_plain() {
            return None;
        }
        let output = self.session.output();
        let bytes = &output[..output.len().min(SEND_BYTES_MAX)];
        (!bytes.is_empty()).then(|| (self.stream.as_raw_fd(), bytes))
    }

    /// Sends what the session has to say, as far as there is room and it is not too much at once.
    /// If [`Client::first_send`] has been made already, `first` is what it came to. With
    /// `Flushed::NeedsRoom` the caller has to see to the rest with [`Client::flush_rest`].
    pub fn flush(
        &mut self,
        first: Option<io::Result<Transfer>>,
        buffers: &mut BufferPool,
        sent_bytes: &mut u64,
    ) -> Flushed {
        if self.is_sending || self.is_broken {
            return Flushed::Done;
        }
        let flushed = self.send_on(first, buffers, sent_bytes);
        self.is_sending = flushed == Flushed::NeedsRoom;
        flushed
    }

    /// Goes on where [`Client::flush`] found no room. Only the task that waited for room calls it.
    pub fn flush_rest(&mut self, buffers: &mut BufferPool, sent_bytes: &mut u64) -> Flushed {
        let flushed = self.send_on(None, buffers, sent_bytes);
        if self.shedding.is_behind() && self.is_client_slow() {
            self.shedding.catch_up();
        }
        flushed
    }

    fn send_on(
        &mut self,
        mut first: Option<io::Result<Transfer>>,
        buffers: &mut BufferPool,
        sent_bytes: &mut u64,
    ) -> Flushed {
        if self.session.is_aborted() {
            self.break_off();
            return Flushed::Done;
        }
        let mut left = SEND_BYTES_MAX;
        loop {
            let output = self.session.output();
            if output.is_empty() {
                self.is_sending = false;
                return Flushed::Done;
            }
            let length = output.len();
            let send = || self.stream.send(&output[..length.min(left)]);
            match first.take().unwrap_or_else(send) {
                Ok(Transfer::Bytes(count)) => {
                    *sent_bytes += count as u64;
                    self.session.consume_output(count, buffers);
                    left -= count;
                    if count < length || (left == 0 && self.has_output()) {
                        return Flushed::NeedsRoom;
                    }
                }
                Ok(Transfer::WouldBlock) => return Flushed::NeedsRoom,
                Ok(Transfer::End) | Err(_) => {
                    self.break_off();
                    return Flushed::Done;
                }
            }
        }
    }

    /// Once a second: closes who began a request and does not go on with it, and takes buffers
    /// back from who has been idle. Where a password is needed, closes who does not show it: nobody
    /// else may keep a place. Returns whether it closed the connection.
    pub fn check_progress(&mut self, now_second: u64, needs_password: bool) -> bool {
        if self.session.is_unknown(needs_password) || self.stream.owes_handshake() {
            if self.is_listed {
                // The password may lie on its socket.
                self.since_second = now_second;
            }
            let is_late = now_second.saturating_sub(self.since_second) >= PROGRESS_SECONDS;
            if is_late {
                self.break_off();
            }
            return is_late;
        }
        self.since_second = now_second;
        if self.is_holding {
            // Others may have made room for more.
            self.is_holding = false;
            self.resume_if_due();
        }
        if self.publishes && now_second.saturating_sub(self.active_second) > 1 {
            // A connection of a pool serves another caller next.
            self.publishes = self.is_listed || self.is_blocked || self.replies_to_come() > 0;
        }
        if self.active_second != 0 && now_second.saturating_sub(self.active_second) > IDLE_SECONDS {
            self.session.trim();
            self.stream.trim();
            self.active_second = 0;
        } else if self.active_second != 0 && now_second.is_multiple_of(IDLE_SECONDS) {
            // A connection of a pool is never idle, and has had the longest reply at some time.
            self.session.shrink();
        }
        let waits_for_core = self.is_blocked || self.is_listed || self.standing == Standing::Queued;
        let waits_for_client = !waits_for_core && self.session.wants_input();
        if !waits_for_client || (self.input.is_empty() && !self.session.is_within_request()) {
            self.progress_second = now_second;
            self.progress_bytes = 0;
            return false;
        }
        let seconds = now_second.saturating_sub(self.progress_second);
        if seconds < PROGRESS_SECONDS {
            return false;
        }
        if self.progress_bytes >= PROGRESS_BYTES {
            self.progress_second = now_second;
            self.progress_bytes = 0;
            return false;
        }
        let was_short = self.input.len().saturating_sub(self.progress_bytes) < PROGRESS_BYTES;
        if self.has_asked && was_short && seconds < PAUSE_SECONDS_MAX {
            self.input.shrink();
            return false;
        }
        self.break_off();
        true
    }

    /// What it has received and not used up.
    #[cfg(test)]
    pub fn input(&self) -> &Input {
        &self.input
    }

    fn is_finished(&self) -> bool {
        self.session.is_closing() && self.session.output().is_empty()
    }
}

/// Takes the next step of a client's handshake when it is his turn.
async fn shake_hands(
    shared: &Rc<Shared>,
    id: ConnectionId,
    stream: &Stream,
    mut place: Ticket,
) -> Next {
    loop {
        let step = shared.handshakes.step(place, || shared.read_client(id));
        if let Some(next) = with_deadline(FRESH_SPAN, step).await {
            return next;
        }
        if stream.has_begun_handshake() {
            continue;
        }
        // That takes no signature, and at the end of the line he would keep his seat for long.
        if stream.has_hung_up() {
            return shared.read_client(id);
        }
        place = place.late();
    }
}

/// Serves one connection until it ends.
pub async fn serve_client(shared: Rc<Shared>, id: ConnectionId, stream: Rc<Stream>) {
    let ticket = shared.handshakes.ticket(Party::Client);
    let lingers = loop {
        let next = match stream.is_shaking_hands() {
            true => shake_hands(&shared, id, &stream, ticket).await,
            false => shared.read_client(id),
        };
        match next {
            Next::Readable => stream.readable().await,
            Next::Again => yield_now().await,
            Next::Resumed | Next::Share => {
                std::future::poll_fn(|context| shared.poll_client_resumed(id, context)).await;
            }
            Next::ResumedWithin(span) => {
                let resumed = |context: &mut Context<'_>| shared.poll_client_resumed(id, context);
                with_deadline(span, std::future::poll_fn(resumed)).await;
            }
            Next::ResumedOrReadable => {
                let mut readable = pin!(stream.readable());
                std::future::poll_fn(|context| match readable.as_mut().poll(context) {
                    Poll::Ready(()) => Poll::Ready(()),
                    Poll::Pending => shared.poll_client_resumed(id, context),
                })
                .await;
            }
            Next::Pause(span) => sleep(span).await,
            Next::Linger => break true,
            Next::Close => break false,
        }
    };
    // Before it lingers: a message would fail to be sent then, and break the connection off.
    while !shared.stop_listening(id) {
        yield_now().await;
    }
    shared.see_messages_off(id).await;
    if lingers || !shared.stopping.get() {
        stream.end_in_order_on_close();
    }
    if lingers {
        linger(&stream).await;
    }
    shared.remove_client(id);
}

/// Writes on whenever there is room, until nothing is left.
pub async fn write_on(shared: Rc<Shared>, id: ConnectionId, stream: Rc<Stream>) {
    loop {
        let has_room = stream.writable_unless_stalled(SEND_DEADLINE).await;
        if shared.flush_client_rest(id, has_room) == Flushed::Done {
            return;
        }
    }
}
