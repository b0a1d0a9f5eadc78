//! Opening links and keeping them open: one task per core of every other node.
//!
//! Where this core calls, the task connects, greets, hands the connection over to
//! [`Peers`](super::Peers) and receives from it until it ends. Where it is called, the task invites
//! and waits for the end of the link that comes of it. Then it starts again, after a pause that
//! grows from 50 ms to a second and ends early when the other node greets. Every step has a
//! deadline. What stands in the way for longer than a start takes is logged once, and again when
//! the reason changes.

use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use proto::peer::{Acceptance, GREETING_HEADER_BYTES, Hello, HelloReply, Parsed};
use shards::contract::Lane;
use shards::ids::Address;

use super::inbound::MEETING_DEADLINE;
use super::reader::read_turn_lane;
use super::stride::Stride;
use super::writer::{PIECE_BYTES_MAX, Written};
use super::{BULK_DEADLINE, Need, Pending, SILENCE_DEADLINE, address};
use crate::core_loop::{Handshakes, Party, Shared, Signal};
use crate::net::protection;
use crate::net::runtime::spawn;
use crate::net::stream::{Stream, Transfer, Transport, received};
use crate::net::timers::{sleep, with_deadline};
use crate::startup;

/// How long a connection may take to be made.
const CONNECT_DEADLINE: Duration = Duration::from_secs(1);
/// The same for bulk, where a failure ends a link: TCP repeats a lost call only after a second.
const BULK_CONNECT_DEADLINE: Duration = Duration::from_secs(4);
/// How long the answer to a greeting may take. Who is called may have to meet this node first.
const GREETING_DEADLINE: Duration = MEETING_DEADLINE.saturating_add(Duration::from_secs(1));
/// How long the call may take that an invitation was accepted for.
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// First pause before connecting again,
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// and the longest.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Why a connection to a peer could not be had.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("the address of {0} is not known")]
    NoAddress(Address),
    #[error("{0}")]
    Absent(io::Error),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the peer did not answer the greeting in time")]
    Silent,
    #[error("the peer answers, and does not reach this node at its address")]
    NoCall,
    #[error("the peer refuses this node: {0}")]
    Refused(String),
    #[error("the peer does not speak the protocol: {0}")]
    Protocol(#[from] proto::peer::PeerError),
    #[error("{0} answered in its place")]
    WrongPeer(Address),
    #[error("a life of the peer answered that may be over")]
    Outlived,
    #[error("who answered does not know the password of this cluster")]
    Password,
    #[error("the peer does not encrypt, or does not trust this node: {0}")]
    NotByTls(io::Error),
    #[error("the peer takes encrypted connections only, and this node has no certificates")]
    ByTlsOnly,
}

/// The attempts to have a link since it was up last.
struct Attempts {
    to: Address,
    pause: Duration,
    /// What was logged for each way, with encryption and without, which may be tried in turn.
    complaints: [String; 2],
}

impl Attempts {
    fn succeeded(&mut self) {
        if self.complaints.iter().any(|complaint| !complaint.is_empty()) {
            tracing::info!(peer = %self.to, "connected to the peer");
            self.complaints = Default::default();
        }
        self.pause = PAUSE_MIN;
    }

    fn failed(&mut self, shared: &Shared, error: &OpenError) {
        let (to, peers) = (self.to, &mut shared.state.borrow_mut().peers);
        // The call has come while the invitation was under way: the way that was tried has worked.
        if peers.linked_life(to).is_some() {
            return;
        }
        let complaint = &mut self.complaints[usize::from(peers.is_plain(to))];
        let was_accepted = matches!(error, OpenError::NoCall | OpenError::Outlived);
        if !was_accepted && shared.certificates.as_ref().is_some_and(|ours| ours.are_optional) {
            // That nobody is there says nothing against encryption, and who returns may have it.
            let tries_plain = !peers.is_plain(to) && !matches!(error, OpenError::Absent(_));
            peers.set_plain(to, tries_plain);
        }
        let text = error.to_string();
        // Nodes that start together do not find each other at once.
        if self.pause == PAUSE_MAX && text != *complaint && !shared.is_stopping() {
            match error {
                OpenError::NoAddress(_)
                | OpenError::Absent(_)
                | OpenError::Io(_)
                | OpenError::Silent => {
                    tracing::info!(peer = %to, %error, "no link to the peer");
                }
                // Somebody is there: that does not pass by itself.
                _ => tracing::warn!(peer = %to, %error, "no link to the peer"),
            }
            *complaint = text;
        }
    }

    async fn pause(&mut self, nudge: &Signal) {
        // Two nodes that break each other's links must not drive each other on without a pause.
        sleep(PAUSE_MIN).await;
        if with_deadline(self.pause - PAUSE_MIN, nudge.wait()).await.is_none() {
            self.pause = (self.pause * 2).min(PAUSE_MAX);
        }
    }
}

/// Keeps the link to `to` open until the node stops, or until `to` turns out not to exist.
pub async fn keep_link(shared: Rc<Shared>, to: Address) {
    let Some(nudge) = shared.state.borrow().peers.nudge_of(to) else { return };
    let calls = shared.state.borrow().peers.calls(to.node);
    let mut attempts = Attempts { to, pause: PAUSE_MIN, complaints: Default::default() };
    while !shared.is_stopping() && shared.state.borrow_mut().peers.is_wanted(to) {
        let outcome = match calls {
            true => call(&shared, &mut attempts).await,
            false => be_called(&shared, &mut attempts, &nudge).await,
        };
        if let Err(error) = outcome {
            attempts.failed(&shared, &error);
        }
        attempts.pause(&nudge).await;
    }
}

/// Opens the turn lane, and receives from it until the link ends.
async fn call(shared: &Rc<Shared>, attempts: &mut Attempts) -> Result<(), OpenError> {
    let to = attempts.to;
    let (stream, acceptance) = open(shared, to, Lane::Turn).await?;
    attempts.succeeded();
    let serial = shared.link_up(to, &stream, acceptance.cores, acceptance.incarnation);
    read_turn_lane(shared, to, &stream, serial).await;
    Ok(())
}

/// Invites the other core unless it has called already, and waits for the end of the link. It also
/// returns if the other node greets and no link comes of it: that may be a life to be met.
async fn be_called(
    shared: &Rc<Shared>,
    attempts: &mut Attempts,
    nudge: &Signal,
) -> Result<(), OpenError> {
    let to = attempts.to;
    let is_up = || shared.state.borrow().peers.linked_life(to).is_some();
    if !is_up() {
        let (_, acceptance) = open(shared, to, Lane::Turn).await?;
        shared.core_count_learned(to.node, acceptance.cores);
        with_deadline(CALL_DEADLINE, nudge.wait()).await.ok_or(OpenError::NoCall)?;
    }
    while is_up() {
        attempts.succeeded();
        nudge.wait().await;
    }
    Ok(())
}

/// Sees to bytes that were not sent at once: waits for what they need, or opens their connection.
pub async fn attend(shared: Rc<Shared>, pending: Pending) {
    let outcome = match pending.need {
        Need::Turn | Need::Room => write_on(&shared, pending).await,
        Need::Connection => open_bulk(&shared, pending).await,
    };
    if let Err(reason) = outcome
        && shared.link_down(pending.to, Some(pending.serial))
    {
        tracing::warn!(peer = %pending.to, reason, "the link to the peer was given up");
    }
}

async fn write_on(shared: &Rc<Shared>, pending: Pending) -> Result<(), &'static str> {
    let mut needs_room = pending.need == Need::Room;
    let mut stride = Stride::default();
    loop {
        if needs_room {
            stride.end();
            let Some(stream) = shared.state.borrow_mut().peers.stream(pending) else {
                return Ok(());
            };
            match with_deadline(BULK_DEADLINE, stream.writable()).await {
                Some(Ok(())) => {}
                Some(Err(_)) => return Err("the connection broke"),
                None => return Err("the peer took nothing for too long"),
            }
        } else {
            stride.pause(PIECE_BYTES_MAX).await;
        }
        let written = shared.within_turn(|state| {
            let outputs = &mut state.outputs;
            let written = state.peers.write_on(pending, |bytes| outputs.recycle(bytes));
            state.note_written(pending.to, pending.lane);
            written
        });
        match written {
            Some(Written::NeedsRoom) => needs_room = true,
            Some(Written::NeedsTurn) => needs_room = false,
            Some(Written::Broken(reason)) => return Err(reason),
            _ => return Ok(()),
        }
    }
}

async fn open_bulk(shared: &Rc<Shared>, pending: Pending) -> Result<(), &'static str> {
    let (stream, _) = open(shared, pending.to, Lane::Bulk).await.map_err(|error| {
        tracing::info!(peer = %pending.to, %error, "no connection for bulk");
        "the connection for bulk could not be made"
    })?;
    let installed =
        shared.state.borrow_mut().peers.set_bulk(pending.to, pending.serial, stream.clone());
    if installed.is_none() {
        return Ok(());
    }
    spawn(watch_bulk(shared.clone(), stream, pending));
    write_on(shared, Pending { need: Need::Room, ..pending }).await
}

async fn watch_bulk(shared: Rc<Shared>, stream: Rc<Stream>, pending: Pending) {
    let reason = wait_for_end(&stream).await;
    if shared.link_down(pending.to, Some(pending.serial)) && !shared.is_stopping() {
        tracing::info!(peer = %pending.to, %reason, "the link to the peer ended, on its bulk lane");
    }
}

/// Connects and greets, and notes whether `to` can be reached.
async fn open(
    shared: &Rc<Shared>,
    to: Address,
    lane: Lane,
) -> Result<(Rc<Stream>, Acceptance), OpenError> {
    let opened = connect_and_greet(shared, to, lane).await;
    let incarnation = opened.as_ref().ok().map(|(_, acceptance)| acceptance.incarnation);
    shared.state.borrow_mut().peers.note_reached(to, incarnation);
    opened
}

async fn connect_and_greet(
    shared: &Rc<Shared>,
    to: Address,
    lane: Lane,
) -> Result<(Rc<Stream>, Acceptance), OpenError> {
    let nonce = startup::random().map_err(io::Error::other)?;
    let (target, hello, passwords, is_plain) = {
        let peers = &shared.state.borrow().peers;
        let passwords = peers.config().passwords.clone();
        (peers.address(to), peers.hello(to, lane, nonce, None), passwords, peers.is_plain(to))
    };
    let asked_in = shared.state.borrow().peers.life_of(to.node);
    let target = target.ok_or(OpenError::NoAddress(to))?;
    let certificates = shared.certificates.as_ref().filter(|_| !is_plain);
    let protection = certificates.map(|certificates| certificates.towards(target.ip()));
    let stream = connect(shared, (to, target), lane).await.map_err(OpenError::Absent)?;
    let stream = Rc::new(stream.protected(protection.transpose()?));
    let is_encrypted = certificates.is_some();
    let by_tls = |error| match error {
        OpenError::Io(error) if is_encrypted => OpenError::NotByTls(error),
        error => error,
    };
    let mut hello = hello;
    let mut reply = greet(shared, &stream, &hello).await.map_err(by_tls)?;
    if let HelloReply::Challenged(number) = reply {
        hello = shared.state.borrow().peers.hello(to, lane, nonce, Some(number));
        reply = greet(shared, &stream, &hello).await?;
    }
    match reply {
        HelloReply::Challenged(_) => Err(OpenError::Password),
        HelloReply::Refused(reason) => Err(OpenError::Refused(reason)),
        HelloReply::Accepted(acceptance) if address(acceptance.endpoint) != to => {
            Err(OpenError::WrongPeer(address(acceptance.endpoint)))
        }
        HelloReply::Accepted(acceptance)
            if !passwords.accept(&acceptance.statement(&hello), &acceptance.proof) =>
        {
            Err(OpenError::Password)
        }
        HelloReply::Accepted(acceptance) => {
            if shared.meet(to.node, acceptance.incarnation, asked_in).is_err() {
                return Err(OpenError::Outlived);
            }
            Ok((stream, acceptance))
        }
    }
}

/// Makes a connection for a lane of the link to `to`, which is at `target`.
async fn connect(
    shared: &Shared,
    (to, target): (Address, SocketAddr),
    lane: Lane,
) -> io::Result<Stream> {
    let (deadline, silence) = match lane {
        Lane::Turn => (CONNECT_DEADLINE, SILENCE_DEADLINE),
        Lane::Bulk => (BULK_CONNECT_DEADLINE, BULK_DEADLINE),
    };
    let serial = || shared.state.borrow().peers.serial_of(to);
    let before = serial();
    let stream = Stream::connect(target, deadline, &shared.sockets).await?;
    if lane == Lane::Bulk && serial() != before {
        // The peer would take it in the place of the one that the next link has opened.
        return Err(io::Error::other("its link has ended meanwhile"));
    }
    stream.give_up_after(silence)?;
    Ok(stream)
}

/// Sends a greeting, and waits for the answer.
async fn greet(shared: &Shared, stream: &Stream, hello: &Hello) -> Result<HelloReply, OpenError> {
    let mut bytes = Vec::new();
    hello.encode(&mut bytes);
    // A new connection has room for a greeting; one that has not is of no use.
    if stream.send(&bytes)? != Transfer::Bytes(bytes.len()) {
        return Err(OpenError::Silent);
    }
    let reply = with_deadline(GREETING_DEADLINE, receive_reply(shared, stream)).await;
    reply.unwrap_or(Err(OpenError::Silent))
}

/// Receives the answer and not a byte more: frames may follow it.
async fn receive_reply(shared: &Shared, stream: &Stream) -> Result<HelloReply, OpenError> {
    let mut bytes = Vec::new();
    loop {
        if bytes.starts_with(&protection::REFUSAL[..GREETING_HEADER_BYTES]) {
            return Err(OpenError::ByTlsOnly);
        }
        match HelloReply::parse(&bytes)? {
            Parsed::Complete { item, .. } => return Ok(item),
            Parsed::Incomplete { needed } => {
                receive_some(&shared.handshakes, stream, &mut bytes, needed).await?
            }
        }
    }
}

/// Waits for bytes of a greeting and appends them to `bytes`, which is shorter than `length_max`
/// and does not get longer.
///
/// # Errors
/// If the connection ends instead.
pub async fn receive_some(
    handshakes: &Handshakes,
    stream: &Stream,
    bytes: &mut Vec<u8>,
    length_max: usize,
) -> io::Result<()> {
    let mut buffer = [MaybeUninit::<u8>::uninit(); 512];
    let room = buffer.len().min(length_max - bytes.len());
    let ticket = handshakes.ticket(Party::Node);
    loop {
        let mut receive = || stream.receive(&mut buffer[..room]);
        let transfer = match stream.is_shaking_hands() {
            true => handshakes.step(ticket, receive).await,
            false => receive(),
        };
        match transfer? {
            Transfer::Bytes(count) => {
                // SAFETY: the receive wrote so many bytes at the front.
                bytes.extend_from_slice(unsafe { received(&buffer[..count]) });
                return Ok(());
            }
            Transfer::WouldBlock => stream.readable().await,
            Transfer::End => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Waits until the other end closes, the connection breaks, or bytes come that should not. Returns
/// which it was.
async fn wait_for_end(stream: &Stream) -> io::Error {
    let mut byte = [MaybeUninit::<u8>::uninit(); 1];
    loop {
        match stream.receive(&mut byte) {
            Ok(Transfer::WouldBlock) => stream.readable().await,
            Ok(Transfer::Bytes(_)) => return io::ErrorKind::InvalidData.into(),
            Ok(Transfer::End) => return io::ErrorKind::UnexpectedEof.into(),
            Err(error) => return error,
        }
    }
}
