//! Long replies, each in a buffer of its own from when it is put into words until it is sent.
//!
//! In the stash and the output a reply is copied when its turn comes, and whenever one of the two
//! grows. For a hundred megabytes that came in one turn this took longer than followers wait for
//! their leader, mostly since memory that is touched for the first time is slow.
//!
//! Invariant: a slot says that it `is_apart` exactly if its reply is here.

use std::collections::BTreeMap;

use shards::reply::Reply;

use super::ReplyQueue;
use super::output::room_for;
use crate::session::context::BufferPool;

/// Values from this length on are kept apart.
pub(super) const APART_BYTES_MIN: usize = 256 << 10;

/// Long replies that wait for their turn, by the numbers of their slots.
#[derive(Debug, Default)]
pub(super) struct Apart {
    replies: BTreeMap<u32, Vec<u8>>,
    pub bytes: usize,
}

impl ReplyQueue {
    /// As [`conclude`](Self::conclude), for a long value.
    #[cold]
    pub(super) fn conclude_apart(
        &mut self,
        offset: usize,
        reply: &Reply,
        value: &[u8],
        buffers: &mut BufferPool,
    ) {
        let Some(&slot) = self.slots.get(offset) else { return };
        let mut out = buffers.take_for(room_for(value.len()));
        out.reserve_exact(room_for(value.len()));
        slot.context.render(reply, Some(value), self.held.get(slot.held), &mut out);
        // A write whose own value goes in parts is no question, and may return the old one.
        let may_be_withheld = slot.may_be_withheld() || slot.is_write;
        if may_be_withheld && !self.keeps_answer(&slot, self.buffered_bytes(), out.len()) {
            out.clear();
            slot.render_withheld(self.held.get(slot.held), &mut out);
        }
        let slot = &mut self.slots[offset];
        slot.waiting = 0;
        // An error, or nothing at all, must not hold so much memory.
        if out.len() < APART_BYTES_MIN {
            slot.encoded = self.stash.add(|stash| stash.extend_from_slice(&out));
            return buffers.give(out);
        }
        slot.is_apart = true;
        let apart = self.apart.get_or_insert_default();
        apart.bytes += out.len();
        apart.replies.insert(self.head.wrapping_add(offset as u32), out);
    }

    /// Makes output of the reply at the head.
    #[cold]
    pub(super) fn emit_apart(&mut self) {
        let Some(apart) = &mut self.apart else { return };
        if let Some(reply) = apart.replies.remove(&self.head) {
            apart.bytes -= reply.len();
            self.output.add(reply.into());
        }
        if apart.replies.is_empty() {
            self.apart = None;
        }
    }
}
