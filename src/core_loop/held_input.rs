//! Requests taken off a socket before there is room for them.
//!
//! Many clients write a whole pipeline before they read the first reply. While such a client takes
//! none, the session takes no more requests, and once both directions of the socket are full, each
//! side would wait for the other for ever. So the rest of the pipeline is taken off the socket and
//! held here. Requests are most often much shorter than the replies that they would turn into.
//!
//! Afterwards the connection receives from here first, as if all of it still lay on the socket.
//!
//! Invariants: a connection holds at most [`CONNECTION_BYTES_MAX`], and all connections of a core
//! at most [`CORE_BYTES_MAX`], by no more than one receive beyond; behind that the client has to
//! take replies. What a connection holds is given back when it is received or the connection ends.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::rc::Rc;

use shards::headroom::HeadroomBuffer;

use crate::net::input::SCRATCH_BYTES;
use crate::net::stream::{Transfer, Transport, fill};

/// Bytes that are held for one connection: a million short requests.
const CONNECTION_BYTES_MAX: usize = 32 << 20;
/// Bytes that are held for all connections of a core.
const CORE_BYTES_MAX: usize = 64 << 20;
/// Bytes up to which a piece grows. Nothing is moved when more comes than fits into one.
const PIECE_BYTES_MAX: usize = SCRATCH_BYTES;

/// See the module's description.
#[derive(Debug)]
pub struct HeldInput {
    pieces: RefCell<VecDeque<HeadroomBuffer>>,
    bytes: Cell<usize>,
    /// What all connections of the core hold.
    core_bytes: Rc<Cell<usize>>,
}

impl HeldInput {
    /// Holds nothing yet. `core_bytes` counts for all connections of the core.
    pub fn new(core_bytes: Rc<Cell<usize>>) -> Self {
        HeldInput { pieces: RefCell::default(), bytes: Cell::new(0), core_bytes }
    }

    /// Whether no more may be held for a connection that holds `held`, if anything, now that all of
    /// the core hold `core_bytes`.
    pub fn is_full(held: Option<&HeldInput>, core_bytes: &Cell<usize>) -> bool {
        held.is_some_and(|held| held.bytes.get() >= CONNECTION_BYTES_MAX)
            || core_bytes.get() >= CORE_BYTES_MAX
    }

    /// Whether everything was received.
    pub fn is_empty(&self) -> bool {
        self.bytes.get() == 0
    }

    /// How many bytes it holds.
    pub fn len(&self) -> usize {
        self.bytes.get()
    }

    /// Adds what came behind the rest.
    pub fn add(&self, bytes: &[u8]) {
        let mut pieces = self.pieces.borrow_mut();
        // Each piece costs something by itself, however short it is.
        match pieces.back_mut().filter(|last| last.len() + bytes.len() <= PIECE_BYTES_MAX) {
            Some(last) => last.buffer_mut().extend_from_slice(bytes),
            None => pieces.push_back(bytes.to_vec().into()),
        }
        self.bytes.set(self.bytes.get() + bytes.len());
        self.core_bytes.set(self.core_bytes.get() + bytes.len());
    }

    fn give_back(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() - bytes);
        self.core_bytes.set(self.core_bytes.get() - bytes);
    }
}

impl Drop for HeldInput {
    fn drop(&mut self) {
        self.give_back(self.bytes.get());
    }
}

/// The connection as its task sees it: what is held, then the socket.
#[derive(Debug)]
pub struct Source<'a, S> {
    /// What is held, if anything is.
    pub held: Option<&'a HeldInput>,
    /// The socket.
    pub stream: &'a S,
}

impl<S: Transport> Transport for Source<'_, S> {
    fn receive(&self, buffer: &mut [MaybeUninit<u8>]) -> io::Result<Transfer> {
        match self.held {
            None => self.stream.receive(buffer),
            Some(held) => Ok(Transfer::Bytes(held.receive(buffer))),
        }
    }

    fn send(&self, bytes: &[u8]) -> io::Result<Transfer> {
        self.stream.send(bytes)
    }

    fn send_vectored(&self, parts: &[IoSlice<'_>]) -> io::Result<Transfer> {
        self.stream.send_vectored(parts)
    }
}

impl HeldInput {
    /// Fills the beginning of `buffer` with what came first, and returns how much that is.
    #[cold]
    fn receive(&self, buffer: &mut [MaybeUninit<u8>]) -> usize {
        let mut pieces = self.pieces.borrow_mut();
        let mut filled = 0;
        while let Some(piece) = pieces.front_mut()
            && filled < buffer.len()
        {
            let count = piece.len().min(buffer.len() - filled);
            fill(&mut buffer[filled..filled + count], &piece[..count]);
            filled += count;
            piece.skip(count);
            if piece.is_empty() {
                pieces.pop_front();
            }
        }
        self.give_back(filled);
        filled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::stream::received;

    #[test]
    fn what_is_held_comes_back_in_order_and_takes_room_until_then() {
        let core_bytes = Rc::new(Cell::new(0));
        let held = HeldInput::new(core_bytes.clone());
        let sent: Vec<u8> = (0..1_000_000_u32).map(|number| (number / 7) as u8).collect();
        sent.chunks(70_001).for_each(|bytes| held.add(bytes));
        assert_eq!(core_bytes.get(), sent.len());
        let (mut back, mut buffer) = (Vec::new(), vec![MaybeUninit::uninit(); 99_999]);
        while !held.is_empty() {
            let count = held.receive(&mut buffer);
            assert!(count == buffer.len() || held.is_empty(), "less than there is room for");
            // SAFETY: so much of the buffer was written.
            back.extend_from_slice(unsafe { received(&buffer[..count]) });
        }
        assert!(back == sent);
        assert_eq!(core_bytes.get(), 0);
    }

    #[test]
    fn a_connection_and_a_core_hold_so_much_and_no_more() {
        let core_bytes = Rc::new(Cell::new(0));
        let piece = vec![0; PIECE_BYTES_MAX];
        let mut all: Vec<HeldInput> = Vec::new();
        while !HeldInput::is_full(None, &core_bytes) {
            let held = HeldInput::new(core_bytes.clone());
            while !HeldInput::is_full(Some(&held), &core_bytes) {
                held.add(&piece);
            }
            assert_eq!(held.bytes.get(), CONNECTION_BYTES_MAX);
            all.push(held);
        }
        assert_eq!(core_bytes.get(), CORE_BYTES_MAX);
        all.pop();
        assert!(!HeldInput::is_full(None, &core_bytes), "who is gone holds nothing");
    }

    #[test]
    fn input_in_tiny_pieces_takes_little_more_memory_than_its_bytes() {
        let held = HeldInput::new(Rc::default());
        (0..PIECE_BYTES_MAX).for_each(|_| held.add(b"x"));
        assert_eq!(held.pieces.borrow().len(), 1);
    }
}
