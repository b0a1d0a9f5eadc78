//! Reads on their way to a replica on another core of this node, seen from the core that took them.
//!
//! They travel beside the requests to leaders, which wait for each other and keep an order; these
//! have none. What the sibling cannot answer goes to the leader, like what is recalled because a
//! write of its connection follows. A batch has a number apart from those of requests to leaders,
//! so that its answers are told apart, and so that giving back one of them bars no other batch.
//!
//! A sibling whose log has failed says nothing, not even that. So a read that is not answered in
//! half of its time goes to the leader as well, and so do all others for that sibling until it is
//! heard again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::frames::{RequestFlags, RequestsHeader};
use super::outbox::Outbox;
use super::reads::ReadBatch;
use super::{Origin, Parcel};
use crate::contract::Lane;
use crate::ids::{Address, CoreIndex, Nanos, ShardId};
use crate::reply::{Status, Token};
use crate::request::ReadFrom;

/// Set in the number of every batch of reads for a replica, and of no batch for a leader.
const REPLICA_BATCH: u64 = 1 << 63;
/// Batches whose memory is kept for the next ones: without pipelining most have a single read.
const SPARES_MAX: usize = 64;
/// That of one with room for more bytes is not kept.
const SPARE_BYTES_MAX: usize = 16 << 10;

/// Whether a batch with this number is one of reads for a replica.
pub fn is_for_replica(batch: u64) -> bool {
    batch & REPLICA_BATCH != 0
}

#[derive(Debug)]
struct Item {
    token: Token,
    read_from: ReadFrom,
    deadline: Nanos,
    /// Whether it waits for the sibling's answer.
    is_open: bool,
    /// Where the command ends in the batch's bytes.
    end: u32,
}

#[derive(Debug, Default)]
struct Batch {
    to: Address,
    bytes: Vec<u8>,
    items: Vec<Item>,
    /// How many of them are open.
    open: usize,
    is_sent: bool,
    /// The items that follow each other from one connection and were not recalled. Thousands of
    /// connections that each write behind some reads would each look at all items.
    runs: Vec<(u32, Range<u32>)>,
    /// For how many items that is known: it is found out when a recall asks.
    seen: u32,
}

impl Batch {
    fn command(&self, ordinal: usize) -> &[u8] {
        let start = if ordinal == 0 { 0 } else { self.items[ordinal - 1].end };
        &self.bytes[start as usize..self.items[ordinal].end as usize]
    }

    /// Closes the open items for which `is_meant` holds, and tells `closed` their ordinals.
    fn close_if(&mut self, is_meant: impl Fn(&Item) -> bool, mut closed: impl FnMut(&Self, usize)) {
        for ordinal in 0..self.items.len() {
            let item = &mut self.items[ordinal];
            if item.is_open && is_meant(item) {
                item.is_open = false;
                self.open -= 1;
                closed(self, ordinal);
            }
        }
    }

    /// Closes the open items of a connection, and adds them to `closed`.
    fn close_those_of(&mut self, connection: u32, closed: &mut ReadBatch) {
        let seen = std::mem::replace(&mut self.seen, self.items.len() as u32);
        for (ordinal, item) in (seen..).zip(&self.items[seen as usize..]) {
            match self.runs.last_mut() {
                Some((last, run)) if (*last, run.end) == (item.token.connection, ordinal) => {
                    run.end += 1;
                }
                _ => self.runs.push((item.token.connection, ordinal..ordinal + 1)),
            }
        }
        let mut runs = std::mem::take(&mut self.runs);
        let recalled = runs.extract_if(.., |(whose, _)| *whose == connection);
        for ordinal in recalled.flat_map(|(_, run)| run) {
            if std::mem::take(&mut self.items[ordinal as usize].is_open) {
                self.open -= 1;
                closed.push(&parcel_of(self, ordinal as usize));
            }
        }
        self.runs = runs;
    }

    /// One that was not sent yet may still be added to.
    fn is_over(&self) -> bool {
        self.open == 0 && self.is_sent
    }
}

/// What the answer of a sibling means for whoever asked.
#[derive(Debug)]
pub enum Answered {
    /// It is the outcome.
    Token(Token),
    /// The sibling cannot answer reads of this kind: these go to the leader.
    Returned(ReadFrom, ReadBatch),
    /// Nobody waits for it any more.
    Nobody,
}

/// See the module's description.
#[derive(Debug)]
pub struct SiblingReads {
    /// By shard first: a recall looks at those of one, however many shards there are.
    batches: BTreeMap<(ShardId, u64), Batch>,
    /// The batches that this turn is filling.
    filling: BTreeMap<ShardId, u64>,
    /// Whose reads of which shard were recalled last, unless any read has come since. The writes of
    /// a pipeline would each look at all that wait.
    recalled: Option<(ShardId, u32)>,
    /// Siblings that were not heard since they have left a read unanswered.
    silent: BTreeSet<CoreIndex>,
    /// The memory of batches that were answered, with nothing in it.
    spares: Vec<(Vec<u8>, Vec<Item>)>,
    next_batch: u64,
    held_bytes: usize,
    held_bytes_max: usize,
}

impl SiblingReads {
    /// None under way, and room for so many bytes of commands. Batches are numbered from
    /// `first_batch`, which must differ from life to life.
    pub fn new(held_bytes_max: usize, first_batch: u64) -> Self {
        SiblingReads {
            batches: BTreeMap::new(),
            filling: BTreeMap::new(),
            recalled: None,
            silent: BTreeSet::new(),
            spares: Vec::new(),
            next_batch: first_batch >> 2,
            held_bytes: 0,
            held_bytes_max,
        }
    }

    /// Adds a read of `shard` for the replica at `to`; an error if there is no room.
    pub fn push(
        &mut self,
        shard: ShardId,
        to: Address,
        token: Token,
        read_from: ReadFrom,
        parcel: &Parcel<'_>,
    ) -> Result<(), Status> {
        if self.held_bytes + parcel.command.len() > self.held_bytes_max {
            return Err(Status::Overloaded);
        }
        self.held_bytes += parcel.command.len();
        self.recalled = None;
        let id = *self.filling.entry(shard).or_insert_with(|| {
            let id = self.next_batch | REPLICA_BATCH;
            self.next_batch += 1;
            let (bytes, items) = self.spares.pop().unwrap_or_default();
            self.batches.insert((shard, id), Batch { to, bytes, items, ..Batch::default() });
            id
        });
        if let Some(batch) = self.batches.get_mut(&(shard, id)) {
            batch.bytes.extend_from_slice(parcel.command);
            let end = batch.bytes.len() as u32;
            let deadline = parcel.deadline;
            batch.items.push(Item { token, read_from, deadline, is_open: true, end });
            batch.open += 1;
        }
        Ok(())
    }

    /// Encodes the batches this turn has filled, but for those that were recalled as a whole.
    pub fn seal(&mut self, outbox: &mut Outbox) {
        while let Some((shard, id)) = self.filling.pop_first() {
            let Some(batch) = self.batches.get_mut(&(shard, id)) else { continue };
            batch.is_sent = true;
            if batch.is_over() {
                self.retire((shard, id));
                continue;
            }
            let Some(frame) = outbox.frame(batch.to, Lane::Turn) else { continue };
            let header = RequestsHeader { shard, batch: id, oldest: id };
            let requests = batch.items.iter().enumerate().map(|(ordinal, item)| {
                (RequestFlags::of_read(item.read_from), batch.command(ordinal))
            });
            frame.requests(header, requests);
        }
    }

    /// Takes the sibling's answer to one read of a batch.
    pub fn answer(
        &mut self,
        (shard, id): (ShardId, u64),
        from: Address,
        ordinal: u32,
        status: Status,
    ) -> Answered {
        let Some(batch) = self.batches.get_mut(&(shard, id)).filter(|batch| batch.to == from)
        else {
            return Answered::Nobody;
        };
        let ordinal = ordinal as usize;
        let Some(item) = batch.items.get_mut(ordinal).filter(|item| item.is_open) else {
            return Answered::Nobody;
        };
        item.is_open = false;
        let Item { token, read_from, .. } = *item;
        batch.open -= 1;
        let mut returned = ReadBatch::default();
        if status == Status::NotLeader {
            returned.push(&parcel_of(batch, ordinal));
        }
        if batch.is_over() {
            self.retire((shard, id));
        }
        match returned.is_empty() {
            true => Answered::Token(token),
            false => Answered::Returned(read_from, returned),
        }
    }

    fn retire(&mut self, name: (ShardId, u64)) {
        let Some(Batch { mut bytes, mut items, .. }) = self.batches.remove(&name) else { return };
        self.held_bytes -= bytes.len();
        if self.spares.len() < SPARES_MAX && bytes.capacity() <= SPARE_BYTES_MAX {
            bytes.clear();
            items.clear();
            self.spares.push((bytes, items));
        }
    }

    /// Takes back what a connection of this core has asked of `shard`: a write follows it.
    pub fn recall(&mut self, shard: ShardId, connection: u32) -> ReadBatch {
        let mut recalled = ReadBatch::default();
        if self.recalled.replace((shard, connection)) == Some((shard, connection)) {
            return recalled;
        }
        let over = self.batches.extract_if((shard, 0)..=(shard, u64::MAX), |_, batch| {
            batch.close_those_of(connection, &mut recalled);
            batch.is_over()
        });
        self.held_bytes -= over.map(|(_, batch)| batch.bytes.len()).sum::<usize>();
        recalled
    }

    /// Takes back the reads with a `deadline` up to this one. Their siblings count as silent.
    pub fn take_unanswered(&mut self, deadline: Nanos) -> Vec<(ShardId, ReadBatch)> {
        let mut unanswered = Vec::new();
        for (&(shard, _), batch) in &mut self.batches {
            let mut reads = ReadBatch::default();
            batch.close_if(
                |item| item.deadline <= deadline,
                |batch, ordinal| reads.push(&parcel_of(batch, ordinal)),
            );
            if !reads.is_empty() {
                self.silent.insert(batch.to.core);
                unanswered.push((shard, reads));
            }
        }
        self.forget_what_is_over();
        unanswered
    }

    /// Whether it is of no use to ask this sibling.
    pub fn is_silent(&self, sibling: CoreIndex) -> bool {
        self.silent.contains(&sibling)
    }

    /// This sibling has said something.
    pub fn note_heard(&mut self, sibling: CoreIndex) {
        self.silent.remove(&sibling);
    }

    /// Ends what has waited past its deadline.
    pub fn expire(&mut self, now: Nanos, verdicts: &mut Vec<(Token, Status)>) {
        for batch in self.batches.values_mut() {
            batch.close_if(
                |item| item.deadline <= now,
                |batch, ordinal| verdicts.push((batch.items[ordinal].token, Status::ReadTimeout)),
            );
        }
        self.forget_what_is_over();
    }

    fn forget_what_is_over(&mut self) {
        self.batches.retain(|_, batch| {
            self.held_bytes -= if batch.is_over() { batch.bytes.len() } else { 0 };
            !batch.is_over()
        });
    }
}

fn parcel_of(batch: &Batch, ordinal: usize) -> Parcel<'_> {
    let item = &batch.items[ordinal];
    Parcel {
        origin: Origin::Local(item.token),
        ordered: false,
        is_read: true,
        command: batch.command(ordinal),
        deadline: item.deadline,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn push(reads: &mut SiblingReads, connection: u32) -> Result<(), Status> {
        let token = Token { connection, ..Token::default() };
        let (origin, deadline) = (Origin::Local(token), Nanos(10));
        let parcel = Parcel { origin, ordered: false, is_read: true, command: b"read", deadline };
        reads.push(SHARD, Address::default(), token, ReadFrom::Stale, &parcel)
    }

    #[test]
    fn a_read_that_comes_behind_a_recall_is_recalled_by_the_next() {
        let mut reads = SiblingReads::new(100, 0);
        for _ in 0..2 {
            assert_eq!([1, 2, 1].map(|connection| push(&mut reads, connection)), [Ok(()); 3]);
            assert_eq!([1, 1].map(|connection| reads.recall(SHARD, connection).len()), [2, 0]);
        }
        assert_eq!([ShardId(0), SHARD].map(|shard| reads.recall(shard, 2).len()), [0, 2]);
    }

    #[test]
    fn the_next_batch_has_the_memory_of_a_short_one_and_none_of_its_reads() {
        for (count, is_kept) in [(100, true), (SPARE_BYTES_MAX as u32, false)] {
            let mut reads = SiblingReads::new(1 << 20, 0);
            (0..count).for_each(|connection| push(&mut reads, connection).expect("room"));
            reads.filling.clear();
            reads.batches.values_mut().for_each(|batch| batch.is_sent = true);
            for ordinal in 0..count {
                reads.answer((SHARD, REPLICA_BATCH), Address::default(), ordinal, Status::Ok);
            }
            push(&mut reads, 0).expect("room");
            let batch = &reads.batches[&(SHARD, REPLICA_BATCH + 1)];
            assert_eq!((&batch.bytes[..], batch.items.len()), (&b"read"[..], 1));
            assert_eq!((batch.items.capacity() >= 100, reads.held_bytes), (is_kept, 4));
        }
    }

    #[test]
    fn a_batch_takes_room_until_its_last_read_has_ended_in_whatever_way() {
        let mut reads = SiblingReads::new(12, 0);
        assert_eq!([1, 2, 3].map(|connection| push(&mut reads, connection)), [Ok(()); 3]);
        reads.filling.clear();
        reads.batches.values_mut().for_each(|batch| batch.is_sent = true);
        for is_first in [true, false] {
            let answered = reads.answer((SHARD, REPLICA_BATCH), Address::default(), 0, Status::Ok);
            assert_eq!(matches!(answered, Answered::Token(_)), is_first);
        }
        assert_eq!(reads.recall(SHARD, 2).len(), 1);
        assert_eq!(push(&mut reads, 1), Err(Status::Overloaded));
        let mut verdicts = Vec::new();
        reads.expire(Nanos(10), &mut verdicts);
        assert_eq!((verdicts.len(), reads.held_bytes, reads.batches.len()), (1, 0, 0));
    }
}
