//! The bodies of requests, counted for as long as HTTP/2 keeps them.
//!
//! `h2` queues whatever it is given while a window is shut, and does not say how much that is. A
//! body is dropped when it has been written or its call has been reset, so it counts itself.

use std::cell::Cell;
use std::rc::Rc;

use bytes::{Buf, Bytes};

/// The bodies of one connection.
#[derive(Debug, Default)]
pub(super) struct Bodies(Rc<Cell<usize>>);

impl Bodies {
    /// A body that counts here until it is dropped.
    pub fn count(&self, bytes: Bytes) -> Body {
        self.0.set(self.0.get() + bytes.len());
        Body { whole_bytes: bytes.len(), rest: bytes, kept_bytes: Rc::clone(&self.0) }
    }

    /// How long they are together, with the parts that have been written.
    pub fn kept_bytes(&self) -> usize {
        self.0.get()
    }
}

/// One of the [`Bodies`].
#[derive(Debug)]
pub(super) struct Body {
    rest: Bytes,
    whole_bytes: usize,
    kept_bytes: Rc<Cell<usize>>,
}

impl Buf for Body {
    fn remaining(&self) -> usize {
        self.rest.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.rest.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        self.kept_bytes.set(self.kept_bytes.get() - self.whole_bytes);
    }
}
