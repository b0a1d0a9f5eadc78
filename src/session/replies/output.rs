//! Replies that are ready to be sent, in order.
//!
//! Small replies are appended to one buffer. A long one that was put together elsewhere is taken
//! over as it is: copying megabytes in one go would keep the core from everybody else.
//!
//! Buffers come from the core's pool and go back when they are sent. Invariant: each of `earlier`
//! has something to be sent.

use std::collections::VecDeque;

use shards::command::LONG_BYTES_MIN;
use shards::headroom::HeadroomBuffer;

use crate::session::context::{BUFFER_KEPT_BYTES, BufferPool};

/// Bytes that were sent already and may stay at the front of a buffer before the rest is moved.
const SENT_BYTES_KEPT: usize = 256 << 10;
/// Room that a reply is taken to need besides its value, and one whose length is not known before.
const FRAMING_BYTES: usize = 1 << 10;
const UNKNOWN_BYTES: usize = 32 << 10;
/// The replies behind a value of so many bytes are expected to be as long.
const ALIKE_BYTES_MIN: usize = 2 << 10;

/// Room for the reply with a value of `length` bytes. That of a collection has a few bytes more for
/// each element, and a full buffer that grows for those is copied.
pub(super) fn room_for(length: usize) -> usize {
    length + length / 16 + FRAMING_BYTES
}

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Complete buffers that are sent before `last`.
    earlier: VecDeque<HeadroomBuffer>,
    /// What they have to send.
    earlier_bytes: usize,
    /// What replies are appended to.
    last: HeadroomBuffer,
    /// Of the unsent bytes, how many at the front have been through [`finish`](Self::finish).
    finished: usize,
}

impl Output {
    /// The end of the output, with a buffer for about `length` bytes more if it has none, or a full
    /// one: if that grew on it would be copied whenever it did, and be too large for the pool.
    pub fn end(&mut self, buffers: &mut BufferPool, length: usize) -> &mut Vec<u8> {
        let used = self.last.buffer_mut().len();
        let needed = || if length == 0 { UNKNOWN_BYTES } else { room_for(length) };
        if used >= LONG_BYTES_MIN && used + needed() > BUFFER_KEPT_BYTES {
            self.begin_next(buffers, length);
        }
        if self.last.capacity() == 0 {
            self.last = buffers.take_for(length).into();
        }
        self.last()
    }

    /// The same for a value of `length` bytes, in the first of so many `replies`. Where one of
    /// kilobytes follows as much and does not fit, room is made as if all were like it.
    #[inline]
    pub fn end_for(
        &mut self,
        buffers: &mut BufferPool,
        length: usize,
        replies: usize,
    ) -> &mut Vec<u8> {
        let buffer = self.end(buffers, length);
        if length >= ALIKE_BYTES_MIN && buffer.capacity() - buffer.len() < room_for(length) {
            let replies = if buffer.len() >= ALIKE_BYTES_MIN { replies } else { 1 };
            let kept_bytes = BUFFER_KEPT_BYTES.saturating_sub(buffer.len());
            buffer.reserve_exact((replies * room_for(length)).min(kept_bytes));
        }
        buffer
    }

    /// Goes on in another buffer, which is likely to be filled as well.
    #[cold]
    fn begin_next(&mut self, buffers: &mut BufferPool, length: usize) {
        let mut next = buffers.take_for(length);
        next.reserve_exact(BUFFER_KEPT_BYTES);
        let full = std::mem::replace(&mut self.last, next.into());
        self.queue(full);
    }

    fn queue(&mut self, buffer: HeadroomBuffer) {
        self.earlier_bytes += buffer.len();
        self.earlier.push_back(buffer);
    }

    /// What [`end`](Self::end) has returned last.
    pub fn last(&mut self) -> &mut Vec<u8> {
        self.last.buffer_mut()
    }

    /// Adds a whole buffer, which is not empty.
    pub fn add(&mut self, buffer: HeadroomBuffer) {
        if !self.last.is_empty() {
            let last = std::mem::take(&mut self.last);
            self.queue(last);
        }
        self.queue(buffer);
    }

    /// What is to be sent next.
    pub fn ready(&self) -> &[u8] {
        self.earlier.front().unwrap_or(&self.last)
    }

    /// The same, to be changed.
    pub fn ready_mut(&mut self) -> &mut [u8] {
        self.earlier.front_mut().unwrap_or(&mut self.last)
    }

    /// Drops the first `count` bytes of what is [`ready`](Self::ready).
    pub fn consume(&mut self, count: usize, buffers: &mut BufferPool) {
        self.finished = self.finished.saturating_sub(count);
        let is_last = self.earlier.is_empty();
        self.earlier_bytes -= if is_last { 0 } else { count };
        let first = self.earlier.front_mut().unwrap_or(&mut self.last);
        first.skip(count);
        if first.is_empty() {
            let first = self.earlier.pop_front().unwrap_or_else(|| std::mem::take(&mut self.last));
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
            self.earlier = VecDeque::new();
        }
    }

    /// Bytes that are not sent.
    pub fn len(&self) -> usize {
        self.earlier_bytes + self.last.len()
    }

    /// Memory held.
    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        let earlier: usize = self.earlier.iter().map(HeadroomBuffer::capacity).sum();
        earlier + self.earlier.capacity() * size_of::<HeadroomBuffer>() + self.last.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_of_long_values_finds_its_room_at_the_second() {
        for (length, replies) in [(20_000, 10), (3_000, 80), (20_000, 2)] {
            let (mut output, mut buffers) = (Output::default(), BufferPool::default());
            let add = |left| {
                output.end_for(&mut buffers, length, left).extend(vec![0; length]);
                output.last.capacity()
            };
            let capacities: Vec<usize> = (1..=replies).rev().map(add).collect();
            assert!(capacities[0] < 2 * length, "the others may be short");
            assert!(capacities[1] <= BUFFER_KEPT_BYTES.min(2 * length * replies));
            assert!(capacities[1..].iter().all(|&bytes| bytes == capacities[1]), "{capacities:?}");
        }
    }

    #[test]
    fn many_replies_fill_buffers_that_the_pool_takes_back() {
        let (mut output, mut buffers) = (Output::default(), BufferPool::default());
        let replies = || (0..250).map(|number| [number; 8_192]);
        replies().for_each(|reply| output.end(&mut buffers, reply.len()).extend(reply));
        for buffer in output.earlier.iter().chain([&output.last]) {
            assert!(buffer.capacity() <= BUFFER_KEPT_BYTES);
        }
        let mut sent = Vec::new();
        while output.len() > 0 {
            assert_eq!(sent.len() + output.len(), 250 * 8_192);
            let count = output.ready().len().min(50_000);
            sent.extend_from_slice(&output.ready()[..count]);
            output.consume(count, &mut buffers);
        }
        assert!(sent.into_iter().eq(replies().flatten()));
        assert!(output.ready().is_empty() && output.earlier.is_empty());
    }
}
