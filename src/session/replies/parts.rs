//! Requests over several keys or shards: each part is asked by itself, and their replies become one
//! as the request's [`Aggregate`] says.
//!
//! Invariant: the parts of all slots lie in one ring, in the order of their slots.

use shards::command::Command;
use shards::ids::ShardId;
use shards::reply::{Class, Reply, Status, Token};
use shards::request::RequestBatch;

use super::questions::{Answer, Topic, weight_of_keys};
use super::stash::Span;
use super::{Aggregate, ReplyContext, ReplyQueue, Slot};
use crate::session::context::BufferPool;

/// One part of a request with several.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub encoded: Span,
    shard: ShardId,
    is_write: bool,
    is_done: bool,
}

impl ReplyQueue {
    /// Takes the next slot for a request whose parts follow as calls of [`part`](Self::part),
    /// before anything else happens to the queue. Without any part the request is `Ok` with a
    /// total of zero.
    pub fn begin_parts(&mut self, context: ReplyContext, aggregate: Aggregate, held: &[u8]) {
        let held = self.hold(held);
        self.slots.push_back(Slot {
            aggregate,
            first_part: self.parts_head.wrapping_add(self.parts.len() as u32),
            held,
            since_us: self.share.now_us(),
            ..Slot::new(context)
        });
    }

    /// Sends the next part of the request that [`begin_parts`](Self::begin_parts) opened.
    pub fn part(&mut self, shard: ShardId, command: &Command<'_>, requests: &mut RequestBatch) {
        let sequence = self.next_sequence().wrapping_sub(1);
        let Some(slot) = self.slots.back_mut() else { return };
        let part = slot.parts;
        slot.parts += 1;
        slot.waiting += 1;
        let is_write = !command.operation.is_read();
        slot.is_write |= is_write;
        self.parts.push_back(Part { encoded: Span::default(), shard, is_write, is_done: false });
        self.send((sequence, part), shard, command, requests);
    }

    /// Ends the request that [`begin_parts`](Self::begin_parts) opened.
    pub fn end_parts(&mut self, buffers: &mut BufferPool) {
        if let Some(slot) = self.slots.back_mut().filter(|slot| slot.aggregate == Aggregate::Array)
        {
            slot.question_weight = weight_of_keys(slot.parts as usize);
            self.questions.ask(Topic::Other, slot.question_weight, &mut self.share);
        }
        if self.slots.len() == 1 {
            self.advance(buffers);
        }
    }

    /// Combines the reply to a part; false if there is no such part waiting.
    pub(super) fn reply_to_part(
        &mut self,
        offset: usize,
        reply: &Reply,
        value: Option<&[u8]>,
    ) -> bool {
        let slot = &mut self.slots[offset];
        if reply.token.part >= slot.parts {
            return false;
        }
        let number = slot.first_part.wrapping_add(reply.token.part);
        let Some(part) = self.parts.get_mut(number.wrapping_sub(self.parts_head) as usize) else {
            return false;
        };
        if part.is_done {
            return false;
        }
        part.is_done = true;
        slot.waiting -= 1;
        match slot.aggregate {
            Aggregate::Sum => slot.total = slot.total.saturating_add(reply.number),
            Aggregate::CountOk => slot.total += u64::from(reply.status == Status::Ok),
            Aggregate::Array => slot.total += value.map_or(0, <[u8]>::len) as u64,
            Aggregate::Single | Aggregate::InParts | Aggregate::AllOk => {}
        }
        let is_failure = match slot.aggregate {
            Aggregate::AllOk => reply.status != Status::Ok,
            _ => !matches!(reply.status, Status::Ok | Status::NotFound),
        };
        if !is_failure {
            slot.some_written |= part.is_write && reply.status == Status::Ok;
            if slot.aggregate == Aggregate::Array && slot.failure.is_none() {
                let held = self.held.get(slot.held);
                part.encoded = self.stash.add(|out| slot.context.render(reply, value, held, out));
            }
        } else if slot.failure.is_none_or(|failure| rank(failure) < rank(reply.status))
            // To ask again for more than a connection may be owed would not help.
            && (slot.aggregate, slot.failure) != (Aggregate::Array, Some(Status::TooLarge))
        {
            slot.failure = Some(reply.status);
        }
        if slot.waiting == 0 && slot.question_weight > 0 {
            let answer = Answer::of(slot.failure.unwrap_or(Status::Ok), slot.total as usize);
            self.questions.settle(Topic::Other, slot.question_weight, answer, &mut self.share);
        }
        let (shard, is_write) = (part.shard, part.is_write);
        self.settle(shard, is_write);
        true
    }

    /// Makes output of a request whose parts are all answered, and that is at the head.
    pub(super) fn emit_parts(&mut self, slot: &Slot, buffers: &mut BufferPool) {
        let is_array = slot.aggregate == Aggregate::Array && slot.failure.is_none();
        let parts = self.parts.iter().take(if is_array { slot.parts as usize } else { 0 });
        let length = parts.map(|part| part.encoded.length as usize).sum();
        let output = self.output.end(buffers, length);
        if is_array {
            slot.context.render_array_header(slot.parts as usize, output);
            output.reserve(length);
        } else {
            let held = self.held.get(slot.held);
            let status = slot.failure.unwrap_or(Status::Ok);
            let reply = Reply { number: slot.total, ..Reply::bare(Token::default(), status) };
            // If a part of the command has happened, the whole has not *not* happened.
            if slot.some_written && slot.failure.is_some() && status.class() != Class::Unknown {
                slot.context.render_partly_done(held, output);
            } else if slot.aggregate == Aggregate::Array && status == Status::TooLarge {
                slot.context.render_too_much(output);
            } else {
                slot.context.render(&reply, None, held, output);
            }
        }
        for _ in 0..slot.parts {
            let Some(part) = self.parts.pop_front() else { break };
            self.parts_head = self.parts_head.wrapping_add(1);
            if is_array {
                output.extend_from_slice(self.stash.get(part.encoded));
            }
            self.stash.release(part.encoded);
        }
    }

    /// Refuses all reads of many keys that are not answered yet. Returns whether the connection
    /// owes no more than it may then.
    #[cold]
    pub(super) fn refuse_arrays(&mut self) -> bool {
        for slot in self.slots.iter_mut().rev() {
            if slot.aggregate != Aggregate::Array || slot.failure.is_some() {
                continue;
            }
            slot.failure = Some(Status::TooLarge);
            let first = slot.first_part.wrapping_sub(self.parts_head) as usize;
            for part in self.parts.iter_mut().skip(first).take(slot.parts as usize) {
                self.stash.release(std::mem::take(&mut part.encoded));
            }
        }
        self.buffered_bytes() <= self.owed_bytes_max()
    }
}

/// How bad a failure is: the order of classes in which one part's failure beats another's.
fn rank(status: Status) -> u8 {
    match status.class() {
        Class::Done => 0,
        Class::NotDone => 1,
        Class::Unknown => 2,
    }
}
