//! The connections that peers open: checks the greeting, and makes each a part of a link.
//!
//! A connection that is not (or no longer) a peer's is closed with a reason, which is logged once
//! per peer and reason. A caller that was not met yet waits for its answer until it is.
//!
//! Invariant: nothing else runs on this core between an acceptance and the taking over of its
//! connection. So who has the acceptance of a call knows that the link is up here as well, and
//! bulk belongs to the same life of a link at both ends.

use std::rc::Rc;
use std::time::Duration;

use proto::peer::{Acceptance, Hello, HelloReply, Lane, Parsed, PeerError};
use socket2::Socket;

use super::lives::Unwelcome;
use super::outbound::receive_some;
use super::reader::{read_bulk_lane, read_turn_lane};
use super::strangers::Seat;
use super::{BULK_DEADLINE, SILENCE_DEADLINE, address, endpoint};
use crate::certificates::Certificates;
use crate::core_loop::Shared;
use crate::net::stream::{Stream, Transfer, Transport};
use crate::net::timers::{sleep, with_deadline};
use crate::startup;

/// How long a greeting may take to arrive.
const GREETING_DEADLINE: Duration = Duration::from_secs(5);
/// How long it may take to meet a node that calls. The caller waits for longer.
pub const MEETING_DEADLINE: Duration = Duration::from_secs(3);
/// How often is looked whether that has happened.
const MEETING_PAUSE: Duration = Duration::from_millis(5);
/// How long a refusal may take to be read before the connection closes.
const REFUSAL_LINGER: Duration = Duration::from_millis(200);

/// What a connection is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// To be the turn lane of a link.
    Call,
    /// To meet this node, and to be called by it.
    Invitation,
    /// To carry the opener's bulk.
    Bulk,
}

/// Serves a connection that was accepted on the peer port until it ends.
pub async fn serve_peer(shared: Rc<Shared>, socket: Socket) {
    let Ok(stream) = Stream::new(socket, &shared.sockets) else { return };
    let protection = shared.certificates.as_ref().map(Certificates::expect_node);
    let stream = Rc::new(stream.protected(protection));
    if stream.give_up_after(SILENCE_DEADLINE).is_err() {
        return;
    }
    let Some(seat) = shared.strangers.seat(&stream) else { return };
    let Some((hello, purpose)) = greet(&shared, &stream, seat).await else { return };
    let from = address(hello.from);
    match purpose {
        Purpose::Call => {
            let serial = shared.link_up(from, &stream, hello.cores, hello.incarnation);
            read_turn_lane(&shared, from, &stream, serial).await;
        }
        Purpose::Invitation => {}
        Purpose::Bulk => {
            // It is idle for hours, in which two probes in a row may well be lost.
            if stream.give_up_after(BULK_DEADLINE).is_err() {
                return;
            }
            shared.state.borrow_mut().peers.admit_bulk(from, stream.clone());
            read_bulk_lane(&shared, from, &stream).await;
        }
    }
}

/// Receives a greeting and answers it. Returns it if it was accepted.
async fn greet(
    shared: &Rc<Shared>,
    stream: &Rc<Stream>,
    seat: Seat<'_>,
) -> Option<(Hello, Purpose)> {
    let challenge = match shared.state.borrow().peers.config().passwords.are_set() {
        true => Some(startup::random().ok()?),
        false => None,
    };
    let mut bytes = Vec::new();
    let mut hello = receive_greeting(shared, stream, &mut bytes).await?;
    if let Some(number) = challenge {
        HelloReply::Challenged(number).encode(&mut bytes);
        send_all(stream, &bytes)?;
        bytes.clear();
        hello = receive_greeting(shared, stream, &mut bytes).await?;
    }
    match welcome(shared, &hello, challenge.unwrap_or_default(), &seat).await {
        // Who has given up waiting must not take the place of his next attempt.
        Ok(_) if stream.has_hung_up() => None,
        Ok(purpose) => {
            HelloReply::Accepted(acceptance(shared, &hello)).encode(&mut bytes);
            send_all(stream, &bytes)?;
            Some((hello, purpose))
        }
        Err(reason) => {
            shared.complain_about(address(hello.from), stream.peer_address(), &reason);
            refuse(stream, reason).await;
            None
        }
    }
}

/// Says why the connection is about to be closed.
async fn refuse(stream: &Stream, reason: String) {
    let mut bytes = Vec::new();
    HelloReply::Refused(reason).encode(&mut bytes);
    if send_all(stream, &bytes).is_some() {
        sleep(REFUSAL_LINGER).await;
    }
}

/// Receives a greeting, behind which nothing may come: the sender waits for the answer before it
/// sends a frame.
async fn receive_greeting(shared: &Shared, stream: &Stream, bytes: &mut Vec<u8>) -> Option<Hello> {
    let hello = with_deadline(GREETING_DEADLINE, receive_hello(shared, stream, bytes)).await??;
    bytes.is_empty().then_some(hello)
}

/// Sends a part of the greeting. Hardly anything was sent before, so there is room for it.
fn send_all(stream: &Stream, bytes: &[u8]) -> Option<()> {
    let sent = stream.send(bytes).ok()?;
    (sent == Transfer::Bytes(bytes.len())).then_some(())
}

/// What a greeting is accepted for, or why the peer is refused. It has to have been made for this
/// challenge.
async fn welcome(
    shared: &Shared,
    hello: &Hello,
    challenge: u64,
    seat: &Seat<'_>,
) -> Result<Purpose, String> {
    let purpose = check(shared, hello, challenge)?;
    seat.keep();
    if purpose != Purpose::Bulk {
        shared.state.borrow().peers.nudge(address(hello.from).node);
    }
    if purpose == Purpose::Call {
        let met = with_deadline(MEETING_DEADLINE, meet(shared, hello)).await;
        met.unwrap_or(Err(Unwelcome::Unreachable)).map_err(|unwelcome| unwelcome.to_string())?;
    }
    Ok(purpose)
}

/// As much of that as needs no waiting.
fn check(shared: &Shared, hello: &Hello, challenge: u64) -> Result<Purpose, String> {
    let peers = &shared.state.borrow().peers;
    let (config, from) = (peers.config(), address(hello.from));
    let is_known = config.passwords.accept(&hello.statement(), &hello.proof);
    if hello.challenge != challenge || !is_known {
        return Err(format!("node {} does not know the password of this one", from.node));
    }
    let here = endpoint(config.here);
    proto::peer::check(hello, &config.settings, here).map_err(|refusal| refusal.to_string())?;
    peers.has_met(from.node, hello.incarnation).map_err(|unwelcome| unwelcome.to_string())?;
    match hello.lane {
        Lane::Turn if peers.calls(from.node) => Ok(Purpose::Invitation),
        Lane::Turn => Ok(Purpose::Call),
        Lane::Bulk if peers.linked_life(from) == Some(hello.incarnation) => Ok(Purpose::Bulk),
        Lane::Bulk => Err(Unwelcome::Unlinked.to_string()),
    }
}

/// This core, in answer to a greeting.
fn acceptance(shared: &Shared, hello: &Hello) -> Acceptance {
    let state = shared.state.borrow();
    let config = state.peers.config();
    let (endpoint, cores, incarnation) = (endpoint(config.here), config.cores, config.incarnation);
    let mut acceptance = Acceptance { endpoint, cores, incarnation, proof: Vec::new() };
    acceptance.proof = config.passwords.sign(&acceptance.statement(hello));
    acceptance
}

/// Waits until the core that calls was met in this life. Only this side's invitation, which goes
/// to its address, can tell.
async fn meet(shared: &Shared, hello: &Hello) -> Result<(), Unwelcome> {
    while !shared.state.borrow().peers.has_reached(address(hello.from), hello.incarnation)? {
        sleep(MEETING_PAUSE).await;
    }
    Ok(())
}

/// Receives a greeting and leaves in `bytes` what came behind it. `None` if something else comes,
/// or nothing.
async fn receive_hello(shared: &Shared, stream: &Stream, bytes: &mut Vec<u8>) -> Option<Hello> {
    loop {
        match Hello::parse(bytes) {
            Ok(Parsed::Complete { item, length }) => {
                bytes.drain(..length);
                return Some(item);
            }
            Ok(Parsed::Incomplete { .. }) => {
                receive_some(&shared.handshakes, stream, bytes, usize::MAX).await.ok()?
            }
            Err(error @ PeerError::Version(_)) => {
                shared.complain_about_version(stream.peer_address(), error);
                // It reads no further than the version, which is all that it has to know.
                refuse(stream, error.to_string()).await;
                return None;
            }
            Err(error) => {
                tracing::debug!(address = ?stream.peer_address(), %error, "not a peer");
                return None;
            }
        }
    }
}
