//! Replies that are ready to be sent, in order.
//!
//! Small replies are appended to one buffer. A long one that was put together elsewhere is taken
//! over as it is: copying megabytes in one go would keep the core from everybody else.
//!
//! Buffers come from the core's pool and go back when they are sent. Invariant: each of `earlier`
//! has something to be sent.

use shards::headroom::HeadroomBuffer;

use crate::session::context::BufferPool;

/// Bytes that were sent already and may stay at the front of a buffer before the rest is moved.
const SENT_BYTES_KEPT: usize = 256 << 10;
/// Behind so many bytes replies go to another buffer. One that grew on would be copied whenever it
/// did, and none of its memory would be free before all is sent.
const BUFFER_FULL_BYTES: usize = 8 << 20;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Complete buffers that are sent before `last`.
    earlier: Vec<HeadroomBuffer>,
    /// What replies are appended to.
    last: HeadroomBuffer,
    /// Of the unsent bytes, how many at the front have been through [`finish`](Self::finish).
    finished: usize,
}

impl Output {
    /// The end of the output, with a buffer for about `length` bytes more if it has none.
    pub fn end(&mut self, buffers: &mut BufferPool, length: usize) -> &mut Vec<u8> {
        if self.last.buffer_mut().len() >= BUFFER_FULL_BYTES {
            self.earlier.push(std::mem::take(&mut self.last));
        }
        if self.last.capacity() == 0 {
            self.last = buffers.take_for(length).into();
        }
        self.last()
    }

    /// What [`end`](Self::end) has returned last.
    pub fn last(&mut self) -> &mut Vec<u8> {
        self.last.buffer_mut()
    }

    /// Adds a whole buffer, which is not empty.
    pub fn add(&mut self, buffer: HeadroomBuffer) {
        if !self.last.is_empty() {
            self.earlier.push(std::mem::take(&mut self.last));
        }
        self.earlier.push(buffer);
    }

    /// What is to be sent next.
    pub fn ready(&self) -> &[u8] {
        self.earlier.first().unwrap_or(&self.last)
    }

    /// Drops the first `count` bytes of what is [`ready`](Self::ready).
    pub fn consume(&mut self, count: usize, buffers: &mut BufferPool) {
        self.finished = self.finished.saturating_sub(count);
        let is_last = self.earlier.is_empty();
        let first = self.earlier.first_mut().unwrap_or(&mut self.last);
        first.skip(count);
        if first.is_empty() {
            let first =
                if is_last { std::mem::take(&mut self.last) } else { self.earlier.remove(0) };
            buffers.give(first.into_buffer());
        } else if is_last {
            first.give_up_room(SENT_BYTES_KEPT);
        }
    }

    /// Gives `finish` what was added since the last call, buffer by buffer.
    pub fn finish(&mut self, finish: impl Fn(&mut [u8])) {
        let mut skipped = self.finished;
        self.finished = self.len();
        for buffer in self.earlier.iter_mut().chain([&mut self.last]) {
            let old_bytes = skipped.min(buffer.len());
            skipped -= old_bytes;
            let (_, new) = buffer.split_at_mut(old_bytes);
            if !new.is_empty() {
                finish(new);
            }
        }
    }

    /// Gives memory back if there is nothing to send.
    pub fn trim(&mut self) {
        if self.earlier.is_empty() {
            self.earlier = Vec::new();
        }
    }

    /// Bytes that are not sent.
    pub fn len(&self) -> usize {
        let earlier: usize = self.earlier.iter().map(|buffer| buffer.len()).sum();
        earlier + self.last.len()
    }

    /// Memory held.
    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        let earlier: usize = self.earlier.iter().map(HeadroomBuffer::capacity).sum();
        earlier + self.earlier.capacity() * size_of::<HeadroomBuffer>() + self.last.capacity()
    }
}
