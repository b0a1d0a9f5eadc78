//! Reads whose value did not come whole, because it is long: the rest is read part by part.
//!
//! A read of one key asks for the start of its value, which is all of most values. If there is
//! more, the parts are gathered where the reply will be sent from, and nobody copies the whole. A
//! part belongs to a version; if the value changes meanwhile, reading starts over, and after a few
//! times asks for the value whole.
//!
//! **Memory.** How long the values are that a client asks for, nobody knows before they are read.
//! So the more replies a read has in front of it, the less it gets before its turn comes. And that
//! does not come while the client is behind with what it was sent. A read whose turn it is takes
//! those behind it along, as far as the rests of all come to a megabyte: one by one, each of a deep
//! pipeline would take a trip of its own.
//!
//! **Order.** A read that a write of its key follows asks for the value whole (`followed_reads`).
//! If the first part turns out to have been everything, it is the answer: it was read before the
//! connection's later reads, and the whole behind them.
//!
//! What it does not promise: a read that starts over, or takes the whole, sees what others wrote
//! meanwhile, also where a later read of the same pipeline saw less.
//!
//! Invariants:
//! - Only the read at the head of the queue gathers, with its company. So a connection that asks
//!   for many long values takes the memory of one, and of the starts of the others: 36 MiB, however
//!   many there are. Those that come whole for a write are limited as `questions`.
//! - A read behind the head shares a place only until its rest has come. So no head waits for one.
//! - A long read is forgotten when the engine has answered all it asked for, which may be after its
//!   own reply.

use std::ops::{Index, IndexMut};
use std::rc::Rc;

use ahash::HashMap;
use proto::limits::OUTPUT_HIGH_WATER_BYTES;
use shards::command::{Command, HALVINGS_MAX, Operation, WHOLE_BYTES_MAX, part_len_max};
use shards::ids::{ShardId, Version};
use shards::reply::{Reply, Status, Token};
use shards::request::RequestBatch;

use super::core_reads::Place;
use super::{Aggregate, PartialRead, ReplyQueue};
use crate::session::context::BufferPool;

/// Parts of a value that are asked for at the same time: one is on its way while the other is dealt
/// with. On the leader's own core both come in one turn, which nobody should notice.
const PARTS_UNDER_WAY_MAX: usize = 2;
/// How often a value may change while it is read, before it is asked for as a whole.
const RESTARTS_MAX: u32 = 3;
/// Reads of which one connection gets values of up to a megabyte whole, at the same time.
const WHOLE_READS: usize = 8;

/// What was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    /// The first part, of any version.
    First,
    /// The part that begins there.
    Part(usize),
    /// All of it.
    Whole,
}

/// How far a read has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// It waits for the first part.
    Beginning,
    /// It has the first part, and asks for others when it is its turn.
    Gathering,
    /// The value has changed: it starts over when everything it asked for is answered.
    Changed,
    /// It waits for the value as a whole.
    AwaitingWhole,
    /// It has been answered.
    Done,
}

/// A read that did not get its value with the first answer, or may not.
#[derive(Debug)]
pub(super) struct LongRead {
    sequence: u32,
    shard: ShardId,
    progress: Progress,
    /// What the engine has not answered, with its number.
    under_way: [Option<(u32, Asked)>; PARTS_UNDER_WAY_MAX + 1],
    next_number: u32,
    restarts: u32,
    version: Version,
    /// Length of the value.
    length: usize,
    /// Bytes of the value that are there.
    received: usize,
    /// From where on parts were not asked for.
    next_part: usize,
    /// The reply so far, and where in it the value starts.
    encoded: Vec<u8>,
    value_start: usize,
    /// The right to ask for more than the first part.
    place: Option<Rc<Place>>,
    /// The answer with the whole, if it has overtaken that with the first part.
    early_whole: Option<(Reply, Option<Vec<u8>>)>,
}

impl LongRead {
    /// One that has asked for the first part.
    fn new(sequence: u32, shard: ShardId) -> Self {
        LongRead {
            sequence,
            shard,
            progress: Progress::Beginning,
            under_way: std::array::from_fn(|place| (place == 0).then_some((0, Asked::First))),
            next_number: 1,
            restarts: 0,
            version: Version(0),
            length: 0,
            received: 0,
            next_part: 0,
            encoded: Vec::new(),
            value_start: 0,
            place: None,
            early_whole: None,
        }
    }

    /// How much the engine has not answered.
    fn under_way_len(&self) -> usize {
        self.under_way.iter().flatten().count()
    }

    fn awaits_first(&self) -> bool {
        self.under_way.iter().flatten().any(|&(_, asked)| asked == Asked::First)
    }

    /// Bytes of values that it holds.
    fn held_bytes(&self) -> usize {
        let whole = self.early_whole.as_ref().and_then(|(_, value)| value.as_ref());
        self.encoded.len() + whole.map_or(0, Vec::len)
    }

    /// What was asked for under `number`, which is answered now.
    fn take_asked(&mut self, number: u32) -> Option<Asked> {
        let is_asked = |place: &&mut Option<(u32, Asked)>| place.is_some_and(|(n, _)| n == number);
        self.under_way.iter_mut().find(is_asked)?.take().map(|(_, asked)| asked)
    }

    /// Puts a part in its place. False if it is not what was asked for.
    fn place(&mut self, offset: usize, reply: &Reply, part: &[u8]) -> bool {
        let rest = self.length - offset.min(self.length);
        let is_expected = match offset {
            0 => part.len() <= rest,
            _ => part.len() == rest.min(part_len_max(self.length)),
        };
        if reply.version != self.version || !is_expected {
            return false;
        }
        let start = self.value_start + offset;
        if start >= self.encoded.len() {
            // What is skipped are parts that are under way.
            self.encoded.resize(start, 0);
            self.encoded.extend_from_slice(part);
        } else if let Some(place) = self.encoded.get_mut(start..start + part.len()) {
            place.copy_from_slice(part);
        } else {
            return false;
        }
        self.received += part.len();
        true
    }
}

/// The long reads of a connection. All reads of a deep pipeline may be among them, so none is
/// searched for.
#[derive(Debug, Default)]
pub(super) struct LongReads {
    reads: Vec<LongRead>,
    /// The index of each by its sequence number.
    indexes: HashMap<u32, usize>,
}

impl LongReads {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    fn find(&self, sequence: u32) -> Option<usize> {
        self.indexes.get(&sequence).copied()
    }

    fn push(&mut self, read: LongRead) {
        self.indexes.insert(read.sequence, self.reads.len());
        self.reads.push(read);
    }

    /// The last one takes its index.
    fn swap_remove(&mut self, index: usize) {
        self.indexes.remove(&self.reads.swap_remove(index).sequence);
        if let Some(moved) = self.reads.get(index) {
            self.indexes.insert(moved.sequence, index);
        }
    }

    fn held_bytes(&self) -> usize {
        self.reads.iter().map(LongRead::held_bytes).sum()
    }

    /// Memory held, about.
    #[cfg(test)]
    pub fn capacity_bytes(&self) -> usize {
        self.reads.capacity() * size_of::<LongRead>()
            + self.indexes.capacity() * size_of::<(u32, usize)>()
    }
}

impl Index<usize> for LongReads {
    type Output = LongRead;

    fn index(&self, index: usize) -> &LongRead {
        &self.reads[index]
    }
}

impl IndexMut<usize> for LongReads {
    fn index_mut(&mut self, index: usize) -> &mut LongRead {
        &mut self.reads[index]
    }
}

/// How much less than a megabyte of its value a read may get at once that has so many requests in
/// front of it, of which the first `whole_reads` may get all of it. What they get so comes to
/// little more, however many they are: 36 MiB for the eight of a connection.
#[inline]
pub(super) fn halvings(in_front: usize, whole_reads: usize) -> u8 {
    let doublings = (in_front / whole_reads).checked_ilog2().map_or(0, |log| log + 1);
    doublings.min(u32::from(HALVINGS_MAX)) as u8
}

impl ReplyQueue {
    /// Whether a reply with `length` bytes is a part of a value whose read waits for the whole. It
    /// is not kept, and so needs no room.
    #[cold]
    pub(super) fn is_needless_part(&self, reply: &Reply, length: usize) -> bool {
        let awaits_whole = |index| self.long_reads[index].progress == Progress::AwaitingWhole;
        reply.number > length as u64
            && self.long_reads.find(reply.token.sequence).is_some_and(awaits_whole)
    }

    /// Asks for the whole value of the read at `offset`, which has asked for a part before.
    pub(super) fn ask_again_for_whole(&mut self, offset: usize, requests: &mut RequestBatch) {
        let (slot, sequence) = (&mut self.slots[offset], self.head.wrapping_add(offset as u32));
        if slot.aggregate == Aggregate::Single {
            slot.aggregate = Aggregate::InParts;
            self.long_reads.push(LongRead::new(sequence, slot.shard));
        }
        if let Some(index) = self.long_reads.find(sequence)
            && !matches!(self.long_reads[index].progress, Progress::AwaitingWhole | Progress::Done)
        {
            self.long_reads[index].progress = Progress::AwaitingWhole;
            self.ask(index, Asked::Whole, requests);
        }
    }

    /// Takes the first part of a value that has more.
    #[cold]
    pub(super) fn begin_long_read(
        &mut self,
        offset: usize,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
        requests: &mut RequestBatch,
    ) {
        let Some(slot) = self.slots.get_mut(offset) else { return };
        slot.aggregate = Aggregate::InParts;
        self.long_reads.push(LongRead::new(reply.token.sequence, slot.shard));
        self.reply_to_long_read(reply, value, buffers, requests);
    }

    /// Takes an answer to a long read, which may have had its own reply already.
    #[cold]
    pub(super) fn reply_to_long_read(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
        requests: &mut RequestBatch,
    ) {
        let Some(index) = self.long_reads.find(reply.token.sequence) else { return };
        let read = &mut self.long_reads[index];
        let Some(asked) = read.take_asked(reply.token.part) else { return };
        let held_before = read.held_bytes();
        let (shard, is_early) = (read.shard, asked == Asked::Whole && read.awaits_first());
        let early_whole = read.early_whole.take_if(|_| asked == Asked::First);
        self.settle(shard, false);
        if is_early {
            self.long_reads[index].early_whole = Some((*reply, value.map(<[u8]>::to_vec)));
        } else if self.is_outcome(index, asked, reply, value, buffers) {
            self.conclude_long_read(index, asked, reply, value, buffers);
        } else if let Some((reply, value)) = early_whole {
            self.conclude_long_read(index, Asked::Whole, &reply, value.as_deref(), buffers);
        }
        self.read_on(index, requests);
        let read = &self.long_reads[index];
        self.gathered -= held_before;
        if read.progress == Progress::Done && read.under_way_len() == 0 {
            self.long_reads.swap_remove(index);
        } else {
            self.gathered += read.held_bytes();
        }
        debug_assert_eq!(self.gathered, self.long_reads.held_bytes());
    }

    /// Takes what has come, and returns whether the read can be answered now.
    fn is_outcome(
        &mut self,
        index: usize,
        asked: Asked,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
    ) -> bool {
        let read = &mut self.long_reads[index];
        let part = value.unwrap_or_default();
        let is_first_of_many =
            asked == Asked::First && reply.status == Status::Ok && reply.number > part.len() as u64;
        match (read.progress, asked) {
            (Progress::Done, _) => false,
            (_, Asked::Whole) => true,
            (Progress::Beginning, Asked::First) if is_first_of_many => {
                self.begin_gathering(index, reply, part, buffers);
                false
            }
            (_, Asked::First) => !is_first_of_many,
            (Progress::Gathering, Asked::Part(offset)) => match reply.status {
                Status::Ok if read.place(offset, reply, part) => read.received == read.length,
                Status::Ok | Status::ConditionFailed | Status::NotFound => {
                    read.progress = Progress::Changed;
                    false
                }
                _ => true,
            },
            (_, Asked::Part(_)) => false,
        }
    }

    /// Begins the reply with what is known from the first part.
    fn begin_gathering(
        &mut self,
        index: usize,
        reply: &Reply,
        part: &[u8],
        buffers: &mut BufferPool,
    ) {
        let read = &mut self.long_reads[index];
        let offset = read.sequence.wrapping_sub(self.head) as usize;
        let Some(slot) = self.slots.get(offset) else { return };
        let length = reply.number as usize;
        let mut encoded = std::mem::take(&mut read.encoded);
        let room = if offset == 0 { length + 2 } else { part.len() };
        if encoded.capacity() == 0 {
            encoded = buffers.take_for(room);
        }
        encoded.clear();
        slot.context.render_value_start(reply, length, self.held.get(slot.held), &mut encoded);
        read.value_start = encoded.len();
        // The length is the engine's, not the client's. Who has to wait needs no more yet.
        encoded.reserve_exact(room);
        read.encoded = encoded;
        (read.version, read.length) = (reply.version, length);
        (read.received, read.next_part) = (0, part.len());
        let is_whole_part = read.place(0, reply, part);
        read.progress = if is_whole_part { Progress::Gathering } else { Progress::Changed };
    }

    /// Answers the read with what was gathered, or with what `reply` says.
    fn conclude_long_read(
        &mut self,
        index: usize,
        asked: Asked,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
    ) {
        let read = &mut self.long_reads[index];
        read.progress = Progress::Done;
        read.place = None;
        let mut encoded = std::mem::take(&mut read.encoded);
        let offset = read.sequence.wrapping_sub(self.head) as usize;
        let Some(slot) = self.slots.get_mut(offset) else { return };
        slot.aggregate = Aggregate::Single;
        if matches!(asked, Asked::Part(_)) && reply.status == Status::Ok {
            slot.waiting = 0;
            slot.context.render_value_end(&mut encoded);
            if offset == 0 {
                return self.output.add(encoded.into());
            }
            slot.encoded = self.stash.add(|out| out.extend_from_slice(&encoded));
            buffers.give(encoded);
        } else {
            buffers.give(encoded);
            self.settle_question(offset, reply, value);
            self.conclude(offset, reply, value, buffers);
        }
    }

    /// Asks for what a read needs next, if it is its turn.
    fn read_on(&mut self, index: usize, requests: &mut RequestBatch) {
        let read = &mut self.long_reads[index];
        // Messages may fill the output while a value is gathered, which must not keep its place.
        let has_room = read.place.is_some() || self.output.len() < OUTPUT_HIGH_WATER_BYTES;
        match read.progress {
            Progress::Gathering if read.sequence == self.head && has_room => {
                if read.place.is_some() {
                    return self.ask_for_parts(index, requests);
                }
                let Some(place) = self.share.enter(self.connection).map(Rc::new) else { return };
                read.place = Some(place.clone());
                let room_bytes = WHOLE_BYTES_MAX.saturating_sub(read.length - read.received);
                let is_long = read.length > WHOLE_BYTES_MAX;
                self.ask_for_parts(index, requests);
                if !is_long {
                    self.take_along(&place, room_bytes, requests);
                }
            }
            Progress::Changed if read.under_way_len() == 0 => {
                // Nobody waits with a place: for those before it, or for its client.
                let waits =
                    read.sequence != self.head || self.output.len() >= OUTPUT_HIGH_WATER_BYTES;
                read.place.take_if(|_| waits);
                read.restarts += 1;
                let is_last = read.restarts > RESTARTS_MAX;
                let (progress, asked) = match is_last {
                    true => (Progress::AwaitingWhole, Asked::Whole),
                    false => (Progress::Beginning, Asked::First),
                };
                read.progress = progress;
                self.ask(index, asked, requests);
            }
            _ => {}
        }
    }

    /// Asks for the next parts of a read that has a place.
    fn ask_for_parts(&mut self, index: usize, requests: &mut RequestBatch) {
        let read = &mut self.long_reads[index];
        let missing = read.length + read.value_start + 2 - read.encoded.len();
        read.encoded.reserve_exact(missing);
        while self.long_reads[index].under_way_len() < PARTS_UNDER_WAY_MAX {
            let read = &mut self.long_reads[index];
            let next = read.next_part;
            if next >= read.length {
                break;
            }
            read.next_part += part_len_max(read.length);
            self.ask(index, Asked::Part(next), requests);
        }
    }

    /// Lets the reads behind the head share its place, in order and as far as their rests fit.
    fn take_along(
        &mut self,
        place: &Rc<Place>,
        mut room_bytes: usize,
        requests: &mut RequestBatch,
    ) {
        for offset in 1..self.slots.len() {
            if self.slots[offset].aggregate != Aggregate::InParts {
                continue;
            }
            let Some(index) = self.long_reads.find(self.head.wrapping_add(offset as u32)) else {
                continue;
            };
            let read = &mut self.long_reads[index];
            if read.progress != Progress::Gathering || read.place.is_some() {
                continue;
            }
            let rest_bytes = read.length - read.received;
            if read.length > WHOLE_BYTES_MAX || rest_bytes > room_bytes {
                return;
            }
            room_bytes -= rest_bytes;
            read.place = Some(place.clone());
            self.ask_for_parts(index, requests);
        }
    }

    /// Goes on with the read at the head of the queue, whose turn may have come just now.
    #[cold]
    fn read_on_at_head(&mut self, requests: &mut RequestBatch) {
        if let Some(index) = self.long_reads.find(self.head) {
            self.read_on(index, requests);
        }
    }

    /// Goes on with the long read that has waited for others of this core, which are done.
    pub fn take_turn(&mut self, requests: &mut RequestBatch) {
        self.share.begin_turn();
        self.go_on_reading(requests);
        // It may have been answered otherwise, or have to wait for its client.
        self.share.end_turn();
    }

    /// Refuses the long read that has waited for others of this core, because it took too long.
    pub fn refuse_turn(&mut self, buffers: &mut BufferPool, requests: &mut RequestBatch) {
        self.share.end_turn();
        let Some(index) = self.long_reads.find(self.head) else { return };
        let read = &self.long_reads[index];
        if read.progress != Progress::Gathering || read.place.is_some() {
            return;
        }
        let reply = Reply::bare(Token::default(), Status::Overloaded);
        self.conclude_long_read(index, Asked::First, &reply, None, buffers);
        // Without a place nothing is under way.
        self.long_reads.swap_remove(index);
        self.gathered = self.long_reads.held_bytes();
        self.advance(buffers);
        self.go_on_reading(requests);
        self.check_overflow();
    }

    /// How much less than a megabyte of its value a read with so many slots in front of it may get
    /// at once.
    #[inline]
    pub(super) fn halvings(&self, in_front: usize) -> u8 {
        halvings(in_front, WHOLE_READS).max(self.share.halvings())
    }

    /// Goes on with a long read if it is its turn: when replies before it have become ready, and
    /// when output has been sent.
    #[inline]
    pub fn go_on_reading(&mut self, requests: &mut RequestBatch) {
        if self.slots.front().is_some_and(|slot| slot.aggregate == Aggregate::InParts) {
            self.read_on_at_head(requests);
        }
    }

    fn ask(&mut self, index: usize, asked: Asked, requests: &mut RequestBatch) {
        let read = &mut self.long_reads[index];
        let (sequence, shard, version) = (read.sequence, read.shard, read.version);
        let offset = sequence.wrapping_sub(self.head) as usize;
        let Some(slot) = self.slots.get(offset) else { return };
        let Some(PartialRead { read_from, peek, .. }) = slot.partial else { return };
        // There is room for all parts, and for the whole that is asked for once.
        let Some(place) = read.under_way.iter_mut().find(|place| place.is_none()) else { return };
        let number = read.next_number;
        read.next_number += 1;
        *place = Some((number, asked));
        let operation = match asked {
            Asked::First => Operation::GetStart { halvings: self.halvings(offset), peek },
            Asked::Part(offset) => Operation::GetPart { version, offset: offset as u32, peek },
            Asked::Whole => Operation::Get { peek },
        };
        // The key is taken out for the time of the call, which changes the rest of the queue.
        let held = std::mem::take(&mut self.held);
        let former = std::mem::replace(&mut self.read_from, read_from);
        let command = Command { key: held.get(slot.held), operation };
        self.send((sequence, number), shard, &command, requests);
        self.read_from = former;
        self.held = held;
    }
}
