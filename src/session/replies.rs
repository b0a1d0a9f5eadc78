//! The ordered reply queue of one connection, for every protocol alike.
//!
//! Clients get their replies in the order of their requests; the engine answers in any order. Each
//! request takes a slot in a ring. A reply for the head of the ring is encoded straight into the
//! output; one that comes early is encoded into a stash and copied when its turn comes. A request
//! over several keys or shards has parts, whose replies are combined in its slot. Long replies have
//! buffers of their own (`apart`), and a value that is too long to come at once is gathered behind
//! the queue's back (`long_reads`).
//!
//! In steady state short replies allocate nothing: ring and stash keep their memory while the
//! connection is busy, the output buffer comes from a pool and goes back when it is flushed.
//!
//! Invariants:
//! - Every slot gets exactly one outcome. Replies for unknown slots and second replies are ignored.
//! - A failed part makes the whole request fail: *unknown* beats *not done* beats *done*; and a
//!   write that is done in part and not done in part is *unknown*, never *not done*.
//! - Output and stash together never exceed 64 MiB and its `credit` by more than one reply; beyond
//!   it reads of many keys are refused, and of long strings and collections before that. If that is
//!   not enough, the queue is *overflowed*, forgets everything, and the connection must be closed.

mod apart;
mod chains;
mod context;
mod core_reads;
mod credit;
mod followed_reads;
mod labor;
mod long_reads;
mod order;
mod output;
mod parts;
mod questions;
mod stash;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::rc::Rc;

use shards::collections::{Kind, answer_bytes};
use shards::command::{Command, Operation};
use shards::headroom::HeadroomBuffer;
use shards::ids::ShardId;
use shards::reply::{Class, Reply, Status, Token};
use shards::request::{ReadFrom, RequestBatch};

use crate::commands::render::RespReply;
use crate::session::context::BufferPool;
use apart::{APART_BYTES_MIN, Apart};
use chains::Chains;
pub use context::ReplyContext;
pub use core_reads::CoreReads;
use core_reads::Share;
#[cfg(test)]
pub use credit::CORE_CREDIT_BYTES;
use followed_reads::PartialRead;
use labor::{Labor, elements_of};
use long_reads::LongReads;
#[cfg(test)]
pub use order::CHAINED_READS_MAX;
use order::Order;
use output::Output;
use parts::Part;
#[cfg(test)]
pub use questions::QUESTIONS_MAX;
use questions::{Answer, OWED_BYTES_MAX, Questions, Topic, weight_of};
pub use questions::{TransactionWeight, fitting, has_room_beside, is_want_of_room};
use stash::{Span, Stash};

/// How the replies to the parts of a request become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// There is one part, and its reply is that of the request.
    Single,
    /// The same, of which it is known that the value may come in several parts.
    InParts,
    /// The replies of the parts in the order of the parts, behind a header.
    Array,
    /// The number of parts whose status is `Ok`.
    CountOk,
    /// The sum of the parts' numbers.
    Sum,
    /// `Ok` if all parts are.
    AllOk,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    context: ReplyContext,
    aggregate: Aggregate,
    /// Parts without a reply. Zero: ready.
    waiting: u32,
    /// For a slot with parts: how many, and the number of the first.
    parts: u32,
    first_part: u32,
    /// The encoded reply of a ready slot without parts.
    encoded: Span,
    held: Span,
    /// For the one part of [`Aggregate::Single`].
    shard: ShardId,
    /// Whether it may write, or a part of it.
    is_write: bool,
    is_script: bool,
    /// Whether its reply is among those that are kept [`Apart`].
    is_apart: bool,
    /// The worst failure of a part so far.
    failure: Option<Status>,
    /// Whether a part that writes is done.
    some_written: bool,
    /// What its parts have come to so far; for an [`Aggregate::Array`] the bytes of their values.
    total: u64,
    /// For a read of which only the first part of the value was asked for.
    partial: Option<PartialRead>,
    /// What it counts for among the [`Questions`]; zero if it is none.
    question_weight: u16,
    /// When the request came, or zero if it does not matter how long it takes.
    since_us: u32,
}

impl Slot {
    /// One that waits for nothing.
    #[inline]
    fn new(context: ReplyContext) -> Self {
        Slot {
            context,
            aggregate: Aggregate::Single,
            waiting: 0,
            parts: 0,
            first_part: 0,
            encoded: Span::default(),
            held: Span::default(),
            shard: ShardId(0),
            is_write: false,
            is_script: false,
            is_apart: false,
            failure: None,
            some_written: false,
            total: 0,
            partial: None,
            question_weight: 0,
            since_us: 0,
        }
    }

    /// Whether it waits for a single reply, of which no window has to learn.
    #[inline]
    fn is_plain(&self) -> bool {
        self.waiting > 0 && self.aggregate == Aggregate::Single && self.question_weight == 0
    }

    /// Whether it is only known how long its reply is when that is put into words.
    #[inline]
    fn may_be_withheld(&self) -> bool {
        self.question_weight > 0 && self.partial.is_none()
    }

    /// Appends the error that stands for such a reply where there is no room for it.
    #[cold]
    fn render_withheld(&self, held: &[u8], out: &mut Vec<u8>) {
        let withheld = Reply::bare(Token::default(), Status::AnswersTooLong);
        match self.is_write {
            true => self.context.render(&withheld, None, held, out),
            false => self.context.render_too_much(out),
        }
    }
}

/// Parts that a connection in use keeps room for: more than pipelines of usual commands have.
const PARTS_KEPT: usize = 4 << 10;

/// The shard for which calls to all cores count, since they have none.
pub const CALLED: ShardId = ShardId(0);

/// See the module's description.
#[derive(Debug, Default)]
pub struct ReplyQueue {
    connection: u32,
    slots: VecDeque<Slot>,
    /// Sequence number of the first slot.
    head: u32,
    parts: VecDeque<Part>,
    /// Number of the first part.
    parts_head: u32,
    stash: Stash,
    held: Stash,
    apart: Option<Box<Apart>>,
    output: Output,
    /// When the first request came whose reply is not sent; zero if output must not wait.
    unsent_since_us: u32,
    /// Whether a slot that writes nothing has become output since the last send.
    has_unsent_reads: bool,
    order: Order,
    chains: Chains,
    /// Reads whose values come in several parts, or may.
    long_reads: LongReads,
    /// Bytes that they have gathered.
    gathered: usize,
    /// Its part in what the connections of this core read together.
    share: Share,
    overflowed: bool,
    /// Whether its commands [run aside](Self::set_aside).
    is_aside: bool,
    questions: Questions,
    labor: Labor,
    /// Who may answer the reads that are sent from now on.
    read_from: ReadFrom,
    /// Whether reads do not count as uses of their keys.
    is_peeking: bool,
}

impl Drop for ReplyQueue {
    fn drop(&mut self) {
        self.share.leave(self.connection);
    }
}

impl ReplyQueue {
    /// The queue of the connection that tokens call `connection`.
    pub fn new(connection: u32, core_reads: Rc<CoreReads>) -> Self {
        let mut queue = ReplyQueue::default();
        (queue.connection, queue.share) = (connection, Share::new(core_reads));
        queue
    }

    /// Whether every request is answered, and every reply is sent.
    pub fn is_idle(&self) -> bool {
        self.slots.is_empty() && self.output().is_empty()
    }

    /// Notes that requests are about to be taken which have come together.
    pub fn begin_input(&mut self) {
        if self.is_idle() {
            self.unsent_since_us = self.share.now_us();
        }
    }

    /// Sends `command` to the engine with `requests`, and takes the next slot for its reply. `held`
    /// is given to the rendering of the reply, and values have up to `value_bytes_max` bytes.
    pub fn request(
        &mut self,
        context: ReplyContext,
        held: &[u8],
        shard: ShardId,
        command: &Command<'_>,
        (value_bytes_max, requests): (usize, &mut RequestBatch),
    ) {
        let sequence = self.next_sequence();
        let is_write = !command.operation.is_read();
        let (held, partial, operation) = match command.operation {
            // The rest of the value may have to be asked for.
            Operation::GetStart { peek, .. } => {
                let key = command.key;
                let operation =
                    Operation::GetStart { halvings: self.halvings(self.slots.len()), peek };
                (key, Some(self.note_partial_read(peek, value_bytes_max, requests)), operation)
            }
            operation => (held, None, operation),
        };
        let command = &Command { operation, ..*command };
        let question_weight = match weight_of(&operation, value_bytes_max) {
            0 => 0,
            weight => weight * context.effort(held),
        };
        self.questions.ask(Topic::Other, question_weight, &mut self.share);
        self.labor.begin(sequence, elements_of(&operation), &self.share);
        let held = self.hold(held);
        self.slots.push_back(Slot {
            waiting: 1,
            held,
            shard,
            is_write,
            partial,
            question_weight,
            since_us: self.share.now_us(),
            ..Slot::new(context)
        });
        self.send((sequence, 0), shard, command, requests);
    }

    /// Answers a request at once, in its place behind those that still wait.
    pub fn answer(&mut self, buffers: &mut BufferPool, write: impl FnOnce(&mut Vec<u8>)) {
        if self.slots.is_empty() {
            write(self.output.end(buffers, 0));
        } else {
            let encoded = self.stash.add(write);
            self.slots
                .push_back(Slot { encoded, ..Slot::new(ReplyContext::Resp(RespReply::default())) });
        }
        self.check_overflow();
    }

    /// Asks for the memory of the slot `sequence`, which is about to be answered.
    #[inline]
    pub fn warm(&self, sequence: u32) {
        if let Some(slot) = self.slots.get(sequence.wrapping_sub(self.head) as usize) {
            shards::store::prefetch_fields(slot);
        }
    }

    /// Takes the engine's reply to one of the requests. `value` is the reply's value. What more
    /// there is to ask goes to `requests`.
    ///
    /// This is the hot path: a request of one part, which is not among the [`Questions`], is done
    /// and has all of a short value or none. Its slot is looked for once. Whatever else needs a
    /// look belongs in [`reply_to_any`](Self::reply_to_any).
    #[inline]
    pub fn reply(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
        requests: &mut RequestBatch,
    ) {
        let offset = reply.token.sequence.wrapping_sub(self.head) as usize;
        let (length, replies) = (value.map_or(0, <[u8]>::len), self.slots.len());
        let is_short_and_whole = || {
            length < APART_BYTES_MIN
                && reply.number <= length as u64
                && self.has_room_for_string(length)
        };
        let is_plain = matches!(reply.status, Status::Ok | Status::NotFound)
            && (value.is_none() || is_short_and_whole());
        let Some(slot) = self.slots.get_mut(offset).filter(|slot| is_plain && slot.is_plain())
        else {
            return self.reply_to_any(reply, value, buffers, requests);
        };
        let out = match offset {
            0 => self.output.end_for(buffers, length, replies),
            _ => &mut self.stash.bytes,
        };
        let start = out.len();
        slot.context.render(reply, value, self.held.get(slot.held), out);
        slot.waiting = 0;
        if offset > 0 {
            slot.encoded = self.stash.keep_from(start);
        }
        let (shard, is_write) = (slot.shard, slot.is_write);
        self.settle(shard, is_write);
        self.go_on_behind(offset, buffers, requests);
    }

    /// The way that every reply can take.
    #[inline(never)]
    fn reply_to_any(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
        requests: &mut RequestBatch,
    ) {
        let offset = reply.token.sequence.wrapping_sub(self.head) as usize;
        let is_read = self.slots.get(offset).is_some_and(|slot| !slot.is_write);
        let is_long_collection =
            reply.status == Status::TooLarge && Kind::of_flags(reply.flags).is_some();
        if is_read && is_long_collection {
            // Who wanted a string is told of the wrong kind, however long that is.
            let reply = Reply { status: Status::Ok, number: 0, ..*reply };
            return self.reply_to_any(&reply, Some(&[]), buffers, requests);
        }
        let length = value.map_or(0, <[u8]>::len);
        if !self.has_room_for_string(length)
            && let Some(partial) = self.slots.get(offset).and_then(|slot| slot.partial)
            && !self.is_needless_part(reply, length)
            && !(partial.is_followed && self.make_room(self.buffered_bytes(), length))
        {
            let refusal = Reply { status: Status::Overloaded, ..*reply };
            return self.reply_to_any(&refusal, None, buffers, requests);
        }
        match self.slots.get(offset).filter(|slot| slot.waiting > 0) {
            Some(slot) if slot.aggregate == Aggregate::Single => {
                // A collection is refused, whatever there is of it.
                let has_more = value.is_some_and(|value| reply.number > value.len() as u64)
                    && Kind::of_flags(reply.flags).is_none();
                if slot.partial.is_some() && has_more && !slot.context.is_silent() {
                    self.begin_long_read(offset, reply, value, buffers, requests);
                } else {
                    let (shard, is_write) = (slot.shard, slot.is_write);
                    if slot.question_weight > 0 {
                        self.settle_question(offset, reply, value);
                    }
                    self.labor.note_outcome(|| reply.status.class() == Class::Done);
                    self.settle(shard, is_write);
                    self.conclude(offset, reply, value, buffers);
                }
            }
            Some(slot) if slot.aggregate != Aggregate::InParts => {
                if !self.reply_to_part(offset, reply, value) {
                    return;
                }
            }
            // A long read may be answered before all that it has asked for.
            _ if self.long_reads.is_empty() => return,
            _ => self.reply_to_long_read(reply, value, buffers, requests),
        }
        self.go_on_behind(offset, buffers, requests);
    }

    /// Does what follows from a reply to the slot at `offset`.
    #[inline(always)]
    fn go_on_behind(
        &mut self,
        offset: usize,
        buffers: &mut BufferPool,
        requests: &mut RequestBatch,
    ) {
        // Before a request of many keys becomes output, as it can still be refused.
        self.check_overflow();
        if offset == 0 {
            self.advance(buffers);
            self.go_on_reading(requests);
        }
    }

    /// Takes a reply whose value has a buffer of its own. If it is its turn, that becomes output as
    /// it is.
    #[cold]
    pub fn reply_long(
        &mut self,
        reply: &Reply,
        mut value: HeadroomBuffer,
        buffers: &mut BufferPool,
        requests: &mut RequestBatch,
    ) {
        let length = value.len();
        let has_room = self.has_room_for_string(length);
        let head = self.slots.front_mut().filter(|slot| {
            let is_whole_read = slot.partial.is_some() && reply.number <= length as u64;
            reply.token.sequence == self.head
                && slot.waiting > 0
                && slot.aggregate == Aggregate::Single
                && is_whole_read
                && has_room
                && reply.status == Status::Ok
                && Kind::of_flags(reply.flags).is_none()
                && !slot.context.is_silent()
        });
        if let Some(slot) = head {
            let context = slot.context;
            let mut header = Vec::new();
            context.render_value_start(reply, length, self.held.get(slot.held), &mut header);
            if value.put_before(&header) {
                context.render_value_end(value.buffer_mut());
                slot.waiting = 0;
                let (shard, is_write) = (slot.shard, slot.is_write);
                self.settle(shard, is_write);
                self.settle_question(0, reply, Some(&value));
                self.output.add(value);
                self.advance(buffers);
                self.go_on_reading(requests);
                return self.check_overflow();
            }
        }
        self.reply(reply, Some(&value), buffers, requests);
        buffers.give(value.into_buffer());
    }

    /// Notes the answer to the request at `offset`, if that is one of the [`Questions`].
    fn settle_question(&mut self, offset: usize, reply: &Reply, value: Option<&[u8]>) {
        if let Some(slot) = self.slots.get(offset).filter(|slot| slot.question_weight > 0) {
            let (topic, bytes) = match slot.partial {
                // That is its length also where this connection had no room for it.
                Some(_) => (Topic::FollowedRead, reply.number as usize),
                None => {
                    let worked_bytes = slot.context.worked_bytes(reply);
                    (Topic::Other, worked_bytes.max(answer_bytes(reply.status, value)))
                }
            };
            let answer = Answer::of(reply.status, bytes);
            self.questions.settle(topic, slot.question_weight, answer, &mut self.share);
        }
    }

    /// How much work the request was that `reply` is about to answer, if it has searched an area.
    pub fn searched_bytes(&self, reply: &Reply) -> usize {
        let slot = self.slots.get(reply.token.sequence.wrapping_sub(self.head) as usize);
        slot.map_or(0, |slot| slot.context.searched_bytes(reply))
    }

    /// Puts the outcome of an [`Aggregate::Single`] into words, in the output or for later.
    fn conclude(
        &mut self,
        offset: usize,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
    ) {
        let length = value.map_or(0, <[u8]>::len);
        if length >= APART_BYTES_MIN {
            return self.conclude_apart(offset, reply, value.unwrap_or_default(), buffers);
        }
        let may_be_withheld = self.slots.get(offset).is_some_and(Slot::may_be_withheld);
        let owed = may_be_withheld.then(|| self.buffered_bytes());
        let replies = self.slots.len();
        let Some(slot) = self.slots.get_mut(offset) else { return };
        let out = match offset {
            0 => self.output.end_for(buffers, length, replies),
            _ => &mut self.stash.bytes,
        };
        let start = out.len();
        slot.context.render(reply, value, self.held.get(slot.held), out);
        slot.waiting = 0;
        // How long an answer about a collection is, is known only now.
        if let Some(owed) = owed.filter(|owed| owed + out.len() - start > OWED_BYTES_MAX) {
            let (slot, bytes) = (*slot, out.len() - start);
            if !self.keeps_answer(&slot, owed, bytes) {
                let out = if offset == 0 { self.output.last() } else { &mut self.stash.bytes };
                out.truncate(start);
                slot.render_withheld(self.held.get(slot.held), out);
            }
        }
        if offset > 0 {
            self.slots[offset].encoded = self.stash.keep_from(start);
        }
    }

    /// Whether the answer to a question is kept that has so many bytes, beside those that are
    /// `owed`. That of a write cannot be asked for again.
    fn keeps_answer(&mut self, slot: &Slot, owed: usize, bytes: usize) -> bool {
        owed + bytes <= OWED_BYTES_MAX || (slot.is_write && self.make_room(owed, bytes))
    }

    /// Takes the next slot for a request that somebody else carries out, with
    /// [`send`](Self::send) and [`settle`](Self::settle), until he calls
    /// [`finish`](Self::finish) with the slot's number, which is returned.
    pub fn open(&mut self, context: ReplyContext) -> u32 {
        let (sequence, since_us) = (self.next_sequence(), self.share.now_us());
        self.slots.push_back(Slot { waiting: 1, is_write: true, since_us, ..Slot::new(context) });
        sequence
    }

    /// The same for a script. It ends with [`finish_with`](Self::finish_with).
    pub fn open_script(&mut self, context: ReplyContext) -> u32 {
        let (sequence, since_us) = (self.next_sequence(), self.share.now_us());
        let slot = Slot { waiting: 1, is_write: true, since_us, ..Slot::new(context) };
        self.slots.push_back(Slot { is_script: true, ..slot });
        sequence
    }

    /// The same for a transaction. It ends with [`finish_transaction`](Self::finish_transaction).
    pub fn open_transaction(
        &mut self,
        context: ReplyContext,
        is_write: bool,
        weight: TransactionWeight,
    ) -> u32 {
        let (sequence, since_us) = (self.next_sequence(), self.share.now_us());
        self.questions.ask(Topic::Other, weight.questions, &mut self.share);
        self.labor.begin(sequence, weight.elements, &self.share);
        let slot = Slot { waiting: 1, is_write, since_us, ..Slot::new(context) };
        self.slots.push_back(Slot { question_weight: weight.questions, ..slot });
        sequence
    }

    /// Answers the transaction that has the number `sequence` with `reply`; or with what `refuse`
    /// appends, if the connection would owe too much with that and others. The shards have answered
    /// with `answered_bytes` or searched as many, kept or not, and one may have `had_no_room`.
    pub fn finish_transaction(
        &mut self,
        sequence: u32,
        (reply, answered_bytes, had_no_room): (&[u8], usize, bool),
        buffers: &mut BufferPool,
        refuse: impl FnOnce(&mut Vec<u8>),
    ) {
        let Some(slot) = self.slots.get(sequence.wrapping_sub(self.head) as usize) else { return };
        let (bytes, is_withheld) = (answered_bytes.max(reply.len()), reply.starts_with(b"-"));
        let answer = Answer { bytes, is_withheld, had_no_room };
        self.questions.settle(Topic::Other, slot.question_weight, answer, &mut self.share);
        self.labor.note_outcome(|| !answer.is_withheld);
        match has_room_beside(self.buffered_bytes(), reply.len()) {
            true => self.finish_with(sequence, buffers, |out| out.extend_from_slice(reply)),
            false => self.finish_with(sequence, buffers, refuse),
        }
    }

    /// The number of the first request from `first` on that may write and is not answered, or `end`
    /// if there is none before that.
    pub fn first_unanswered_write(&self, first: u32, end: u32) -> u32 {
        let length = (end.wrapping_sub(self.head) as usize).min(self.slots.len());
        // Those before the head are answered.
        let start = Some(first.wrapping_sub(self.head) as usize).filter(|&start| start <= length);
        let is_awaited =
            |&offset: &usize| self.slots[offset].is_write && self.slots[offset].waiting > 0;
        let found = (start.unwrap_or(0)..length).find(is_awaited);
        found.map_or(end, |offset| self.head.wrapping_add(offset as u32))
    }

    /// The number of the first request that is neither answered nor a script, or of the next one.
    pub fn first_unanswered_beside_scripts(&self) -> u32 {
        let passed = self.slots.iter().take_while(|slot| slot.waiting == 0 || slot.is_script);
        self.head.wrapping_add(passed.count() as u32)
    }

    /// Notes that the request with the number `sequence` waits for somebody else.
    pub fn leave_untimed(&mut self, sequence: u32) {
        let offset = sequence.wrapping_sub(self.head) as usize;
        if let Some(slot) = self.slots.get_mut(offset) {
            slot.since_us = 0;
        }
    }

    /// Takes the next slot for something that all cores are asked, and returns what the answer has
    /// to name.
    pub fn open_call(&mut self, context: ReplyContext) -> Token {
        let sequence = self.next_sequence();
        self.slots.push_back(Slot { waiting: 1, ..Slot::new(context) });
        self.call((sequence, 0))
    }

    /// Ends what [`open_call`](Self::open_call) has begun with an error: nobody was asked.
    pub fn refuse_call(&mut self, reply: &Reply, buffers: &mut BufferPool) {
        self.settle(CALLED, false);
        self.finish(reply.token.sequence, reply, None, buffers);
    }

    /// Notes that all cores are asked something, as part `part` of what has the slot `sequence`.
    /// [`settle`](Self::settle) takes it for a read of [`CALLED`].
    pub fn call(&mut self, (sequence, part): (u32, u32)) -> Token {
        self.share.ask();
        self.order.send_read(CALLED);
        Token { connection: self.connection, sequence, part }
    }

    /// Adds a message that answers nothing, in front of all replies that are still to come.
    pub fn push(&mut self, buffers: &mut BufferPool, write: impl FnOnce(&mut Vec<u8>)) {
        write(self.output.end(buffers, 0));
        self.unsent_since_us = 0;
        self.check_overflow();
    }

    /// Answers the request that [`open`](Self::open) gave the number `sequence`.
    pub fn finish(
        &mut self,
        sequence: u32,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
    ) {
        let offset = sequence.wrapping_sub(self.head) as usize;
        self.conclude(offset, reply, value, buffers);
        if offset == 0 {
            self.advance(buffers);
        }
        self.check_overflow();
    }

    /// Answers the request that [`open`](Self::open) gave the number `sequence` with what `write`
    /// appends, unless the client wants to hear nothing.
    pub fn finish_with(
        &mut self,
        sequence: u32,
        buffers: &mut BufferPool,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let offset = sequence.wrapping_sub(self.head) as usize;
        let Some(slot) = self.slots.get_mut(offset) else { return };
        slot.waiting = 0;
        let is_silent = slot.context.is_silent();
        if offset > 0 && !is_silent {
            slot.encoded = self.stash.add(write);
        } else if offset == 0 {
            if !is_silent {
                write(self.output.end(buffers, 0));
            }
            self.advance(buffers);
        }
        self.check_overflow();
    }

    /// Moves everything that is ready from the head of the ring to the output.
    fn advance(&mut self, buffers: &mut BufferPool) {
        while let Some(slot) = self.slots.front()
            && slot.waiting == 0
        {
            // Field by field: to read all of what was just written in part takes long.
            let &Slot { encoded, held, since_us, is_write, .. } = slot;
            if slot.aggregate != Aggregate::Single {
                let slot = *slot;
                self.emit_parts(&slot, buffers);
            } else if encoded.length > 0 {
                let output =
                    self.output.end_for(buffers, encoded.length as usize, self.slots.len());
                output.extend_from_slice(self.stash.get(encoded));
                self.stash.release(encoded);
            } else if slot.is_apart {
                self.emit_apart();
            }
            self.slots.pop_front();
            self.head = self.head.wrapping_add(1);
            self.held.release(held);
            self.has_unsent_reads |= !is_write;
            if since_us != 0 {
                self.share.note_request(since_us, is_write);
            }
        }
        self.labor.end_before(self.head, &self.share);
        if self.stash.is_sparse() || self.held.is_sparse() {
            self.compact();
        }
    }

    /// Copies what lives in the stashes to the front of new ones. It happens only when more than
    /// half of a large stash is dead, so its cost is shared by as many bytes as it copies.
    fn compact(&mut self) {
        let mut encoded = Vec::with_capacity(self.stash.live);
        let mut held = Vec::with_capacity(self.held.live);
        for slot in &mut self.slots {
            self.stash.relocate(&mut slot.encoded, &mut encoded);
            self.held.relocate(&mut slot.held, &mut held);
        }
        for part in &mut self.parts {
            self.stash.relocate(&mut part.encoded, &mut encoded);
        }
        (self.stash.bytes, self.held.bytes) = (encoded, held);
    }

    fn hold(&mut self, bytes: &[u8]) -> Span {
        if bytes.is_empty() {
            return Span::default();
        }
        self.held.add(|out| out.extend_from_slice(bytes))
    }

    /// Sends a command to the engine, as part `part` of what has the slot `sequence`.
    pub fn send(
        &mut self,
        (sequence, part): (u32, u32),
        shard: ShardId,
        command: &Command<'_>,
        requests: &mut RequestBatch,
    ) {
        let token = Token { connection: self.connection, sequence, part };
        let is_read = command.operation.is_read();
        if !is_read
            && (self.order.has_reads(shard) || !self.long_reads.is_empty())
            && !matches!(command.operation, Operation::Stage { .. })
            && !self.is_aside
        {
            self.protect_reads_from(shard, command, requests);
        }
        let ordered =
            if is_read { self.order.send_read(shard) } else { self.order.send_write(shard) };
        self.share.ask();
        requests.push_read(shard, token, ordered, self.read_from, command);
    }

    /// Notes that the engine has answered what [`send`](Self::send) sent.
    pub fn settle(&mut self, shard: ShardId, is_write: bool) {
        self.share.settle();
        self.order.settle(shard, is_write);
    }

    /// What tokens call the connection.
    pub fn connection(&self) -> u32 {
        self.connection
    }

    /// The number of the next request.
    pub fn next_sequence(&self) -> u32 {
        self.head.wrapping_add(self.slots.len() as u32)
    }

    fn check_overflow(&mut self) {
        if self.buffered_bytes() > self.owed_bytes_max() && !self.refuse_arrays() {
            self.overflowed = true;
            self.output = Output::default();
            self.slots.clear();
            self.parts.clear();
            self.stash.forget();
            self.held.forget();
            self.long_reads = LongReads::default();
            (self.gathered, self.apart) = (0, None);
        }
    }

    /// Whether reads count as uses of their keys from now on.
    pub fn set_peeking(&mut self, is_peeking: bool) {
        self.is_peeking = is_peeking;
    }

    /// Whether reads do not count as uses of their keys.
    pub fn is_peeking(&self) -> bool {
        self.is_peeking
    }

    /// Who may answer reads from now on. Returns who might before.
    pub fn set_read_from(&mut self, read_from: ReadFrom) -> ReadFrom {
        std::mem::replace(&mut self.read_from, read_from)
    }

    /// Who may answer reads.
    pub fn read_from(&self) -> ReadFrom {
        self.read_from
    }

    /// Gives `finish` all output that it was not given before: whole replies, which nothing was
    /// sent of. It must not change their length.
    pub fn finish_output(&mut self, finish: impl Fn(&mut [u8])) {
        self.output.finish(finish);
    }

    /// What is to be sent next. There may be more behind it.
    pub fn output(&self) -> &[u8] {
        self.output.ready()
    }

    /// The same, to be changed.
    pub fn output_mut(&mut self) -> &mut [u8] {
        self.output.ready_mut()
    }

    /// Drops the first `count` bytes of [`output`](Self::output), which have been sent.
    pub fn consume_output(&mut self, count: usize, buffers: &mut BufferPool) {
        self.output.consume(count, buffers);
        self.pay_back();
        let next = self.slots.front().filter(|_| self.output().is_empty());
        self.unsent_since_us = next.map_or(0, |slot| slot.since_us);
        self.has_unsent_reads = false;
    }

    /// Whether output answers reads, while other requests wait for entries of a log.
    pub fn has_reads_before_log(&self) -> bool {
        self.has_unsent_reads && (self.order.has_writes() || self.order.has_chains())
    }

    /// Whether there is output, and all of it answers requests that came together with the next to
    /// be answered.
    pub fn is_amid_pipeline(&self) -> bool {
        let is_company = |slot: &Slot| slot.since_us != 0 && slot.since_us == self.unsent_since_us;
        self.slots.front().is_some_and(is_company) && !self.output().is_empty()
    }

    /// Bytes of replies that are not sent.
    pub fn buffered_bytes(&self) -> usize {
        let apart_bytes = self.apart.as_ref().map_or(0, |apart| apart.bytes);
        self.output.len() + self.stash.live + self.held.live + self.gathered + apart_bytes
    }

    /// Requests, answered or not, whose replies are not in the output.
    pub fn slots_len(&self) -> usize {
        self.slots.len()
    }

    /// Requests and parts of requests at the engine.
    pub fn outstanding(&self) -> u32 {
        self.share.unanswered()
    }

    /// Whether its core has so many requests under way that long answers might fill a link.
    pub fn is_core_busy(&self) -> bool {
        self.share.halvings() > 0
    }

    /// Whether the engine has requests, or will be asked for more of a long value.
    pub fn needs_engine(&self) -> bool {
        self.outstanding() > 0 || !self.long_reads.is_empty()
    }

    /// Whether the engine has writes that it has not answered.
    pub fn has_unanswered_writes(&self) -> bool {
        self.order.has_writes()
    }

    /// Whether no request is to be taken until the reads that were sent behind a write have run.
    pub fn is_catching_up(&self) -> bool {
        self.order.is_catching_up()
    }

    /// Whether no request is to be taken until some are answered that are much work, or may have
    /// long answers.
    pub fn is_paced(&self) -> bool {
        !self.questions.has_room() || !self.labor.has_room()
    }

    /// Whether more output gathered than a connection may owe.
    pub fn is_overflowed(&self) -> bool {
        self.overflowed
    }

    /// Starts at another sequence number than zero.
    #[cfg(test)]
    pub fn start_at(&mut self, sequence: u32) {
        self.head = sequence;
        self.parts_head = sequence;
    }

    /// Size of the stash with its dead bytes.
    #[cfg(test)]
    pub fn stash_bytes(&self) -> usize {
        self.stash.bytes.len()
    }

    /// Memory held.
    #[cfg(test)]
    pub fn capacity_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>()
            + self.parts.capacity() * size_of::<Part>()
            + self.stash.bytes.capacity()
            + self.held.bytes.capacity()
            + self.output.capacity()
            + self.chains.capacity_bytes()
            + self.labor.capacity_bytes()
            + self.long_reads.capacity_bytes()
    }

    /// Gives memory back that only long replies have needed, or commands with very many keys.
    pub fn shrink(&mut self) {
        if self.parts.len() <= PARTS_KEPT {
            self.parts.shrink_to(PARTS_KEPT);
        }
        self.stash.shrink();
        self.held.shrink();
    }

    /// Gives memory back that an idle connection does not need.
    pub fn trim(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
            self.parts = VecDeque::new();
            self.chains = Chains::default();
            self.labor = Labor::default();
            self.stash.forget();
            self.held.forget();
            self.output.trim();
        }
        if self.long_reads.is_empty() {
            self.long_reads = LongReads::default();
        }
    }
}
