//! Reads of strings that a write of the same key follows on their connection, as EXPIRE does a GET.
//!
//! A read asks for the start of its value, and for the rest when its turn comes (`long_reads`). By
//! then the write would have changed it. So before a write is sent, the reads of its keys ask for
//! the whole, and the engine keeps the two in order. Most have come in one piece with the write and
//! still lie in the batch, where they are amended. Only the others are asked once more. They are
//! found by their `chains` (ADR 65).
//!
//! Nobody knows how long whole values are, so such reads count as `questions` from then on. That
//! holds up whatever comes next. A single write may follow hundreds of them, though. If they have
//! no [room](ReplyQueue::room_for_followed), it waits until they have come in parts.
//!
//! Invariant: no write is sent while a read of its key may still ask for a part. That holds whether
//! or not anybody has looked for room, which is for the sake of memory alone.

use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::Token;
use shards::request::{ReadFrom, RequestBatch};
use shards::transaction;

use super::ReplyQueue;
use super::questions::{Topic, weight_at_first};

/// A write need not wait for reads whose values cannot come to more than this.
const HARMLESS_BYTES: usize = 16 << 20;

/// What a slot knows of a read that asked for the first part of a value.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartialRead {
    pub read_from: ReadFrom,
    pub peek: bool,
    /// The slot of the read before it in its chain, if it is smaller and still there.
    pub earlier: u32,
    /// Where its request was put in the batch, which may have been handed over since.
    position: u32,
    /// What it counts for as a question, if it is among the first to ask for the whole.
    weight_at_first: u8,
    /// Whether a write has followed it. Then one has followed all earlier reads of its key.
    pub is_followed: bool,
}

impl ReplyQueue {
    /// What the next slot has to know of a read that asks for the first part, with the next of
    /// `requests`.
    #[inline]
    pub(super) fn note_partial_read(
        &mut self,
        peek: bool,
        value_bytes_max: usize,
        requests: &RequestBatch,
    ) -> PartialRead {
        self.chains.note_read(self.next_sequence());
        PartialRead {
            read_from: self.read_from,
            peek,
            earlier: 0,
            position: requests.requests().len() as u32,
            weight_at_first: weight_at_first(value_bytes_max),
            is_followed: false,
        }
    }

    /// How many reads the next write may follow, where values have up to `value_bytes_max` bytes.
    /// `None` if there are not so many.
    #[inline]
    pub fn room_for_followed(&self, value_bytes_max: usize) -> Option<usize> {
        let last = self.chains.last_read().wrapping_sub(self.head) as usize;
        if last >= self.slots.len() || last * value_bytes_max < HARMLESS_BYTES {
            return None;
        }
        let room = self.questions.room_for_followed(weight_at_first(value_bytes_max));
        Some(room.max(HARMLESS_BYTES / value_bytes_max)).filter(|&room| last >= room)
    }

    /// What is left of that `room` behind a write of `key`, or of every key without one. `None`
    /// if it is not enough.
    #[inline(never)]
    pub fn room_behind(&mut self, room: usize, key: Option<&[u8]>) -> Option<usize> {
        let mut count = 0;
        self.visit_unfollowed(key, |_, _| count += 1);
        room.checked_sub(count)
    }

    /// Sees to it that reads do not see a write that is about to be sent.
    pub(super) fn protect_reads_from(
        &mut self,
        shard: ShardId,
        write: &Command<'_>,
        requests: &mut RequestBatch,
    ) {
        match write.operation {
            Operation::Transaction { commands } => {
                for command in transaction::each(commands) {
                    if !command.operation.is_read() {
                        self.protect_reads_from(shard, &command, requests);
                    }
                }
            }
            Operation::Expect { .. } => {}
            Operation::Flush | Operation::Limit { .. } => self.protect_reads(shard, None, requests),
            Operation::TakeOver { from, how } if how.removes => {
                self.protect_reads(shard, Some(write.key), requests);
                self.protect_reads(shard, Some(from), requests);
            }
            _ => self.protect_reads(shard, Some(write.key), requests),
        }
    }

    /// The same for reads of `key`, or of every key without one.
    fn protect_reads(&mut self, shard: ShardId, key: Option<&[u8]>, requests: &mut RequestBatch) {
        self.visit_unfollowed(key, |queue, offset| {
            let slot = &mut queue.slots[offset];
            if let Some(partial) = slot.partial.as_mut().filter(|_| slot.shard == shard) {
                partial.is_followed = true;
                if slot.waiting > 0 {
                    queue.ask_for_whole(offset, requests);
                }
            }
        });
    }

    /// Gives `visit` the offset of each read of `key` that no write has followed.
    #[inline]
    fn visit_unfollowed(&mut self, key: Option<&[u8]>, mut visit: impl FnMut(&mut Self, usize)) {
        let Some(key) = key else {
            for offset in 0..self.slots.len() {
                if self.slots[offset].partial.is_some_and(|partial| !partial.is_followed) {
                    visit(self, offset);
                }
            }
            return;
        };
        let mut next = self.newest_read(key);
        while let Some(offset) = next {
            let slot = &self.slots[offset];
            match slot.partial.filter(|_| self.held.get(slot.held) == key) {
                Some(partial) if partial.is_followed => break,
                Some(_) => visit(self, offset),
                None => {}
            }
            next = self.earlier_read(offset);
        }
    }

    fn ask_for_whole(&mut self, offset: usize, requests: &mut RequestBatch) {
        let slot = &mut self.slots[offset];
        let Some(PartialRead { position, weight_at_first, .. }) = slot.partial else { return };
        slot.question_weight = self.questions.weight_of_followed(weight_at_first);
        self.questions.ask(Topic::FollowedRead, slot.question_weight, &mut self.share);
        let sequence = self.head.wrapping_add(offset as u32);
        let token = Token { connection: self.connection, sequence, part: 0 };
        if !requests.read_whole(position as usize, token) {
            self.ask_again_for_whole(offset, requests);
        }
    }
}
