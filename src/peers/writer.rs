//! The sending side of one connection between nodes: frames go out at once, and wait in a bounded
//! queue when the socket has no room, or when they are long.
//!
//! A long frame leaves in pieces, so that other tasks can run in between: the kernel copies what it
//! is given, and on loopback takes it to the other end as well, before it returns. The buffers of a
//! long frame become part of the queue; short ones are copied behind each other.
//!
//! A frame that would exceed the queue breaks the connection, because the receiver could not make
//! sense of a gap. The engine takes part of what it sent for lost then, which it must be able to
//! do anyway.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::net::Shutdown;
use std::ops::Deref;
use std::rc::Rc;

use bytes::Bytes;

use crate::net::stream::{Stream, Transfer, Transport};

/// Bytes that may wait for a socket that has no room. Who sends has limits of his own: the engine
/// a window for each follower, and 64 MiB for forwarded requests. The core that asks sees to it
/// that parts of values do not come to more, and other long replies are refused before they do.
pub const WAITING_BYTES_MAX: usize = 320 << 20;
/// What waits is told in steps of so many bytes.
const TOLD_STEP_BYTES: usize = 1 << 20;
/// Bytes handed to the kernel at a time.
pub const PIECE_BYTES_MAX: usize = 128 << 10;
/// From so many buffers at most: the end of a frame, and the header, body and tail of the next.
const BUFFERS_AT_ONCE: usize = 4;
/// Frames of which less waits are copied behind each other, into buffers of this size.
const GATHERED_BYTES_MAX: usize = 64 << 10;

/// What a write came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// All of it is with the kernel.
    Sent,
    /// Some of it waits, and somebody already sees to it.
    Queued,
    /// Some of it waits for others on this core: the caller lets them run if it is time, and calls
    /// [`Writer::write_on`].
    NeedsTurn,
    /// Some of it waits: the caller waits for room and calls [`Writer::write_on`].
    NeedsRoom,
    /// It waits for a connection, which the caller opens.
    NeedsConnection,
    /// The connection is of no use any more.
    Broken(&'static str),
}

/// A buffer of the queue.
#[derive(Debug)]
enum Buffer {
    Own(Vec<u8>),
    /// The log of a shard, and other connections, may hold it, too.
    Shared(Bytes),
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Buffer::Own(bytes) => bytes,
            Buffer::Shared(bytes) => bytes,
        }
    }
}

/// Bytes that wait, in one buffer.
#[derive(Debug)]
struct Waiting {
    bytes: Buffer,
    /// How much of the front has been sent.
    sent: usize,
}

impl Waiting {
    /// Takes its part off `count` bytes that were sent. Returns whether that was all it had.
    fn advance(&mut self, count: &mut usize) -> bool {
        let own = (self.bytes.len() - self.sent).min(*count);
        self.sent += own;
        *count -= own;
        self.sent == self.bytes.len()
    }
}

/// See the module's description.
#[derive(Debug)]
pub struct Writer {
    stream: Option<Rc<Stream>>,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    told_bytes: usize,
    /// What was sent of all that has waited.
    carried_bytes: u64,
    /// Whether somebody waits for room, for others to run, or for a connection.
    attended: bool,
}

impl Writer {
    /// Writes to a connection.
    pub fn new(stream: Rc<Stream>) -> Self {
        Writer { stream: Some(stream), ..Self::unconnected() }
    }

    /// Keeps what is written until there is a connection.
    pub fn unconnected() -> Self {
        Writer {
            stream: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            told_bytes: 0,
            carried_bytes: 0,
            attended: false,
        }
    }

    /// Takes the connection; who opened it calls [`write_on`](Self::write_on) next.
    pub fn connect(&mut self, stream: Rc<Stream>) {
        self.stream = Some(stream);
    }

    /// The connection.
    pub fn stream(&self) -> Option<&Rc<Stream>> {
        self.stream.as_ref()
    }

    /// How many bytes wait.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// About how many bytes wait, if that is not what it has said last, and how many have left that
    /// had waited.
    pub fn tell_waiting(&mut self) -> Option<(usize, u64)> {
        let bytes = self.waiting_bytes / TOLD_STEP_BYTES * TOLD_STEP_BYTES;
        (std::mem::replace(&mut self.told_bytes, bytes) != bytes)
            .then_some((bytes, self.carried_bytes))
    }

    /// Ends the connection, which wakes whoever waits on it.
    pub fn shutdown(&self) {
        if let Some(stream) = &self.stream {
            stream.shutdown(Shutdown::Both);
        }
    }

    /// Sends `header`, `body` and `tail`, or lets wait what finds no room. If much of it waits,
    /// `body` is left without its buffer.
    pub fn write(&mut self, header: &[u8], body: &mut Vec<u8>, tail: Bytes) -> Written {
        let length = header.len() + body.len() + tail.len();
        let mut done = 0;
        let mut need =
            if self.stream.is_some() { Written::NeedsRoom } else { Written::NeedsConnection };
        if self.waiting.is_empty()
            && let Some(stream) = &self.stream
        {
            let piece = &body[..body.len().min(PIECE_BYTES_MAX)];
            let tail_piece = &tail[..tail.len().min(PIECE_BYTES_MAX - piece.len())];
            let parts = [header, piece, tail_piece];
            match stream.send_vectored(&parts.map(IoSlice::new)) {
                Ok(Transfer::Bytes(count)) => done = count,
                Ok(Transfer::WouldBlock) => {}
                Ok(Transfer::End) | Err(_) => return Written::Broken("the connection broke"),
            }
            if done == length {
                return Written::Sent;
            }
            if done == parts.iter().map(|part| part.len()).sum::<usize>() {
                need = Written::NeedsTurn;
            }
        }
        if self.waiting_bytes + length - done > WAITING_BYTES_MAX {
            return Written::Broken("the peer does not take what it is sent");
        }
        self.waiting_bytes += length - done;
        self.gather(&header[done.min(header.len())..]);
        let done = done.saturating_sub(header.len());
        let (sent, tail_sent) = (done.min(body.len()), done.saturating_sub(body.len()));
        match body.len() - sent < GATHERED_BYTES_MAX {
            true => self.gather(&body[sent..]),
            false => self.enqueue(Buffer::Own(std::mem::take(body)), sent),
        }
        match tail.len() - tail_sent < GATHERED_BYTES_MAX {
            true => self.gather(&tail[tail_sent..]),
            false => self.enqueue(Buffer::Shared(tail), tail_sent),
        }
        match std::mem::replace(&mut self.attended, true) {
            true => Written::Queued,
            false => need,
        }
    }

    fn enqueue(&mut self, bytes: Buffer, sent: usize) {
        self.waiting.push_back(Waiting { bytes, sent });
    }

    /// Lets bytes wait behind the others, in a buffer with them.
    fn gather(&mut self, bytes: &[u8]) {
        match self.waiting.back_mut() {
            Some(Waiting { bytes: Buffer::Own(last), .. })
                if last.len() + bytes.len() <= GATHERED_BYTES_MAX =>
            {
                last.extend_from_slice(bytes);
            }
            _ if bytes.is_empty() => {}
            _ => self.enqueue(Buffer::Own(bytes.to_vec()), 0),
        }
    }

    /// Sends a piece of what waits, as far as there is room, and hands buffers that are free again
    /// to `recycle`. Only who was told to attend calls it.
    pub fn write_on(&mut self, mut recycle: impl FnMut(Vec<u8>)) -> Written {
        let Some(stream) = &self.stream else { return Written::NeedsConnection };
        let mut left = PIECE_BYTES_MAX;
        while !self.waiting.is_empty() {
            if left == 0 {
                return Written::NeedsTurn;
            }
            // The header of a long frame has a buffer of its own, and is not worth a packet.
            let (mut parts, mut room) = ([IoSlice::new(&[]); BUFFERS_AT_ONCE], left);
            for (part, Waiting { bytes, sent }) in parts.iter_mut().zip(&self.waiting) {
                let rest = &bytes[*sent..];
                *part = IoSlice::new(&rest[..rest.len().min(room)]);
                room -= part.len();
            }
            let mut count = match stream.send_vectored(&parts) {
                Ok(Transfer::Bytes(count)) => count,
                Ok(Transfer::WouldBlock) => return Written::NeedsRoom,
                Ok(Transfer::End) | Err(_) => return Written::Broken("the connection broke"),
            };
            left -= count;
            self.waiting_bytes -= count;
            self.carried_bytes += count as u64;
            while self.waiting.front_mut().is_some_and(|first| first.advance(&mut count)) {
                if let Some(Waiting { bytes: Buffer::Own(bytes), .. }) = self.waiting.pop_front() {
                    recycle(bytes);
                }
            }
        }
        self.attended = false;
        Written::Sent
    }
}
