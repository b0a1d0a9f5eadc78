//! The receiving side of one connection between nodes: hands frame after frame to the engine, from
//! where they were received; long ones with their memory.
//!
//! Bytes that are no frames end the connection, since nothing behind them can be made sense of.

use std::io;
use std::net::Shutdown;
use std::rc::Rc;

use bytes::Bytes;
use proto::notes::is_note;
use proto::peer::{Parsed, PeerError};
use shards::contract::Input as EngineInput;
use shards::ids::Address;

use super::long_frame::LongFrame;
use super::stride::Stride;
use crate::control::messages::CoreCounters;
use crate::core_loop::Shared;
use crate::net::input::{Input, Received, SCRATCH_BYTES};
use crate::net::stream::{Stream, Transfer};

/// Why nothing more is received from a connection.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("the peer has closed the connection")]
    Closed,
    #[error("{0}")]
    Broken(#[from] io::Error),
    #[error("{0}")]
    NoFrame(#[from] PeerError),
    #[error("the connection belongs to no link any more")]
    Dismissed,
}

/// Receives on the turn lane of a life of a link, and takes that down at the end.
pub async fn read_turn_lane(shared: &Shared, from: Address, stream: &Rc<Stream>, serial: u64) {
    let reason = receive_frames(shared, from, stream).await;
    if shared.link_down(from, Some(serial)) && !shared.is_stopping() {
        tracing::info!(peer = %from, %reason, "the link to the peer ended");
    }
}

/// Receives on a connection that a peer has opened for its bulk. It is for the peer to take the
/// link down at the end: only the peer knows whether it has sent anything on it.
pub async fn read_bulk_lane(shared: &Shared, from: Address, stream: &Rc<Stream>) {
    receive_frames(shared, from, stream).await;
    stream.shutdown(Shutdown::Both);
}

async fn receive_frames(shared: &Shared, from: Address, stream: &Rc<Stream>) -> End {
    stream.make_urgent();
    let mut reader = Reader { from, input: Input::default(), long: None };
    let mut stride = Stride::default();
    loop {
        let is_heard = shared.state.borrow_mut().peers.hear(from, stream);
        let received = match reader.long {
            _ if !is_heard => Err(End::Dismissed),
            None => reader.receive(shared, stream),
            Some(_) => reader.receive_long(shared, stream),
        };
        match received {
            Ok(true) => stride.pause(SCRATCH_BYTES).await,
            Ok(false) => {
                stride.end();
                stream.readable().await;
            }
            Err(end) => {
                if let End::NoFrame(error) = &end {
                    tracing::warn!(peer = %from, %error, "a peer sent what is no frame");
                }
                return end;
            }
        }
    }
}

struct Reader {
    from: Address,
    input: Input,
    /// A long frame that is on its way. Everything that comes belongs to it until it is whole.
    long: Option<LongFrame>,
}

impl Reader {
    /// Receives what has come and feeds its frames to the engine. Returns whether more may wait.
    fn receive(&mut self, shared: &Shared, stream: &Stream) -> Result<bool, End> {
        let mut state = shared.state.borrow_mut();
        let state = &mut *state;
        state.begin_input();
        let now = state.now;
        let (engine, outputs, heard) = (&mut state.engine, &mut state.outputs, &mut state.heard);
        let counters = &mut state.counters;
        let (from, long) = (self.from, &mut self.long);
        let mut outcome = Ok(());
        let received = self.input.receive(stream, &mut state.scratch, |bytes: &[u8]| {
            let mut used = 0;
            loop {
                match proto::peer::parse_frame(&bytes[used..]) {
                    Ok(Parsed::Complete { item, length }) => {
                        match is_note(item) {
                            true => heard.push((from, Bytes::copy_from_slice(item))),
                            false => {
                                engine.step(now, EngineInput::Frame { from, bytes: item }, outputs);
                            }
                        }
                        counters.peer_frames_in += 1;
                        used += length;
                    }
                    Ok(Parsed::Incomplete { .. }) => {
                        match LongFrame::begin(&bytes[used..]) {
                            Ok(None) => return used,
                            Ok(begun) => *long = begun,
                            Err(error) => outcome = Err(error),
                        }
                        return bytes.len();
                    }
                    Err(error) => {
                        outcome = Err(error);
                        return used;
                    }
                }
            }
        });
        shared.turn.raise();
        outcome?;
        note_received(counters, received?)
    }

    /// The same while a long frame is on its way.
    fn receive_long(&mut self, shared: &Shared, stream: &Stream) -> Result<bool, End> {
        shared.within_turn(|state| {
            let Some(frame) = &mut self.long else { return Ok(true) };
            let received = frame.receive(stream)?;
            if let Some(frame) = self.long.take_if(|frame| frame.is_whole()) {
                let bytes = frame.finish()?;
                match is_note(&bytes) {
                    true => state.heard.push((self.from, bytes)),
                    false => state.step(EngineInput::LongFrame { from: self.from, bytes }),
                }
                state.counters.peer_frames_in += 1;
                shared.turn.raise();
            }
            note_received(&mut state.counters, received)
        })
    }
}

/// Counts what came. Returns whether more may wait.
fn note_received(counters: &mut CoreCounters, received: Received) -> Result<bool, End> {
    match received.transfer {
        Transfer::Bytes(count) => {
            counters.peer_bytes_in += count as u64;
            Ok(received.filled)
        }
        Transfer::WouldBlock => Ok(false),
        Transfer::End => Err(End::Closed),
    }
}
