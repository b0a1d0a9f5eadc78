//! Where the reply queue keeps bytes for later: one behind the other in a single buffer, so that a
//! short reply allocates nothing.
//!
//! It does not know its spans. So it is for their owner to move them when much is dead between.

/// A range of a stash. Empty ranges may start anywhere.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Span {
    start: u32,
    pub length: u32,
}

/// Bytes that wait for their slot to become the head.
#[derive(Debug, Default)]
pub(super) struct Stash {
    pub bytes: Vec<u8>,
    pub live: usize,
}

/// Size from which a stash is worth compacting, in bytes.
const STASH_COMPACT_BYTES: usize = 64 << 10;
/// An empty one keeps no more memory: twice what the questions of a connection usually come to.
const STASH_KEPT_BYTES: usize = 16 << 20;

impl Stash {
    pub fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Span {
        let start = self.bytes.len();
        write(&mut self.bytes);
        self.keep_from(start)
    }

    /// Counts in what was appended from `start` on.
    #[inline]
    pub fn keep_from(&mut self, start: usize) -> Span {
        let length = self.bytes.len() - start;
        self.live += length;
        Span { start: start as u32, length: length as u32 }
    }

    #[inline]
    pub fn get(&self, span: Span) -> &[u8] {
        let start = span.start as usize;
        self.bytes.get(start..start + span.length as usize).unwrap_or_default()
    }

    #[inline]
    pub fn release(&mut self, span: Span) {
        self.live -= (span.length as usize).min(self.live);
        if self.live == 0 {
            self.bytes.clear();
            if self.bytes.capacity() > STASH_KEPT_BYTES {
                self.forget();
            }
        }
    }

    #[inline]
    pub fn is_sparse(&self) -> bool {
        self.bytes.len() > STASH_COMPACT_BYTES && self.live < self.bytes.len() / 2
    }

    /// Moves what `span` covers to the end of `target`, and the span with it.
    pub fn relocate(&self, span: &mut Span, target: &mut Vec<u8>) {
        let start = target.len() as u32;
        target.extend_from_slice(self.get(*span));
        span.start = start;
    }

    /// Gives its memory back if it is empty, and that is much.
    pub fn shrink(&mut self) {
        if self.bytes.is_empty() && self.bytes.capacity() > STASH_COMPACT_BYTES {
            self.forget();
        }
    }

    pub fn forget(&mut self) {
        *self = Stash::default();
    }
}
