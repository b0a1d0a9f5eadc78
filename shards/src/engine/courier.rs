//! What a replica may do to the world while it works: answer, send, report.
//!
//! Answers go to this core's replies or into frames for those who sent the commands; Raft messages
//! into frames, or, with a snapshot, into a transfer. Whether anything arrives is nobody's promise:
//! Raft and the request router repeat what matters.
//!
//! Long entries are stubs to raft-rs (`raft_log.rs`). Here their data comes to them when they are
//! sent, and messages are cut where they become too long, which raft-rs cannot see, and behind data
//! that is too long to be copied.

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};

use super::delay::Delay;
use super::frames::{self, RepliesHeader};
use super::outbox::Outbox;
use super::replica::{MESSAGE_BYTES_MAX, Replica, tell_delay};
use super::router::Parked;
use super::transfers::Transfers;
use super::work::{COUNTED_BYTES_MIN, Work};
use super::{Origin, Parcel, siblings};
use crate::collections::places::search_bytes;
use crate::command::Operation;
use crate::contract::{CareCounts, Event, Lane, LeaderView, ReadCounts, Watched};
use crate::defect::{self, Defect};
use crate::ids::{Address, Index, ReplicaId, ShardId};
use crate::raft_log::is_stub;
use crate::reply::{Replies, Reply, Status};
use crate::reply_item::ReplyItem;
use crate::store::Outcome;

/// What a replica may do to the world while it works: answer, send, report.
pub(super) struct Courier<'a> {
    pub outbox: &'a mut Outbox,
    pub replies: &'a mut Replies,
    pub events: &'a mut Vec<Event>,
    pub watched: &'a mut Vec<Watched>,
    pub returned: &'a mut Vec<(ShardId, Parked)>,
    pub transfers: &'a mut Transfers,
    pub refusals: &'a mut Refusals,
    pub counts: &'a mut ReadCounts,
    pub care: &'a mut CareCounts,
    pub work: &'a mut Work,
    pub delay: &'a mut Delay,
}

/// The last batch of each origin core and shard that was refused, or given back after it had been
/// taken. One entry per shard and core of the cluster at most. It stays when the link to the origin
/// is lost, since the origin's link to here may live on, with later batches on it. A new life of
/// the origin counts batches from elsewhere, and may see its first ones refused for nothing.
pub(super) type Refusals = std::collections::BTreeMap<(ShardId, Address), u64>;

impl Courier<'_> {
    /// Hands an outcome to its origin, or says why not if the turn or the link has no room for it.
    pub fn deliver(
        &mut self,
        shard: ShardId,
        view: LeaderView,
        origin: &Origin,
        outcome: &Outcome<'_>,
        operation: &Operation<'_>,
    ) {
        let value_len = outcome.value.map_or(0, <[u8]>::len);
        if let Operation::Ask { .. }
        | Operation::ReadTransaction { .. }
        | Operation::Transaction { .. } = operation
        {
            self.work.note_elements(value_len);
            if let Operation::ReadTransaction { .. } = operation {
                self.work.note_looked_at(outcome.number);
            } else if operation.searches_area() {
                self.work.note_area(search_bytes(outcome.status, outcome.number));
            }
        }
        if let Origin::Remote { to, .. } = *origin
            && value_len >= COUNTED_BYTES_MIN
            && operation.is_read()
            && !self.outbox.takes_answer(to, value_len, operation)
        {
            return self.fail(shard, view, &[*origin], Status::Overloaded);
        }
        let waiting_bytes = || match *origin {
            Origin::Local(_) => 0,
            Origin::Remote { to, .. } => self.outbox.waiting_before_reply(to, value_len),
        };
        if let Err(status) = self.work.take_value(value_len, operation, waiting_bytes) {
            return self.fail(shard, view, &[*origin], status);
        }
        match *origin {
            Origin::Local(token) => outcome.push_to(self.replies, token),
            Origin::Remote { to, batch, ordinal } => {
                if let Some(frame) = self.outbox.reply_frame(to, value_len) {
                    self.work.note_answer(value_len);
                    let item = ReplyItem::of(ordinal, outcome);
                    frame.reply(RepliesHeader { shard, batch, view }, &item);
                }
            }
        }
    }

    /// Ends commands without an outcome of their own.
    pub fn fail(&mut self, shard: ShardId, view: LeaderView, origins: &[Origin], status: Status) {
        for &origin in origins {
            match origin {
                Origin::Local(token) => self.replies.push(Reply::bare(token, status), None),
                Origin::Remote { to, batch, ordinal } => {
                    if let Some(frame) = self.outbox.reply_frame(to, 0) {
                        let header = RepliesHeader { shard, batch, view };
                        frame.reply(header, &ReplyItem::bare(ordinal, status));
                    }
                }
            }
        }
    }

    /// Returns a command that certainly did not run: to this core's router, or to its sender, who
    /// takes it to the leader.
    pub fn give_back(&mut self, shard: ShardId, view: LeaderView, parcel: &Parcel<'_>) {
        match parcel.origin {
            Origin::Local(token) => self.returned.push((shard, Parked::new(token, parcel))),
            Origin::Remote { to, batch, .. } => {
                if !siblings::is_for_replica(batch) {
                    // A later one may have been refused before this one was given back.
                    let last = self.refusals.entry((shard, to)).or_insert(batch);
                    *last = batch.max(*last);
                }
                self.fail(shard, view, &[parcel.origin], Status::NotLeader);
            }
        }
    }

    /// Reports what has happened.
    pub fn event(&mut self, event: Event) {
        self.events.push(event);
    }

    /// Sends a Raft message of `replica`; a snapshot becomes a transfer.
    pub fn send(&mut self, replica: &mut Replica, shard: ShardId, mut message: Message) {
        let address = self.outbox.home(shard, ReplicaId(message.to).node());
        if message.msg_type() == MessageType::MsgSnapshot {
            self.send_snapshot(replica, shard, address, &message);
            return;
        }
        replica.tell_arrears(&mut message);
        tell_delay(self.delay, &mut message);
        replica.tell_links(self.outbox, &mut message);
        replica.leave_out_acknowledged(&mut message);
        if self.outbox.reaches(address) && replica.set_position(&mut message) {
            replica.note_departure(&message);
            let lane = replica.lane(&mut message);
            // What has got a lane is taken for under way, so nobody asks for one without a link.
            match message.entries.iter().any(is_stub) {
                true => self.send_long(replica, shard, (address, lane), message),
                false => self.put(shard, (address, lane), &message),
            }
        }
    }

    /// Puts a Raft message into a frame as it is.
    pub fn put(&mut self, shard: ShardId, (to, lane): (Address, Lane), message: &Message) {
        if let Some(frame) = self.outbox.frame(to, lane) {
            frame.raft(shard, message);
        }
    }

    /// Sends a message with long entries, as several if need be.
    fn send_long(
        &mut self,
        replica: &Replica,
        shard: ShardId,
        (to, lane): (Address, Lane),
        mut message: Message,
    ) {
        // What was cut away since is served by a snapshot.
        let Some(data) = replica.log().take_data(&mut message.entries) else { return };
        let shared_bytes_min = replica.long_bytes_min();
        in_parts(message, &data, shared_bytes_min, |part, data| {
            if let Some(frame) = self.outbox.frame(to, lane) {
                frame.append(shard, part, data, shared_bytes_min);
            }
        });
    }

    fn send_snapshot(
        &mut self,
        replica: &mut Replica,
        shard: ShardId,
        to: Address,
        message: &Message,
    ) {
        let index = Index(message.get_snapshot().get_metadata().index);
        let (_, applied) = replica.indices();
        let is_current = index == applied || defect::is(Defect::ApplyTwiceAfterSnapshot);
        let can_start = self.outbox.reaches(to)
            && self.transfers.may_start(shard, to)
            && is_current
            && !self.transfers.knock(shard, ReplicaId(message.to), to, self.outbox);
        let Some(opening) = can_start.then(|| replica.begin_transfer()).flatten() else {
            replica.report_snapshot(ReplicaId(message.to), false);
            return;
        };
        replica.note_snapshot_sent(ReplicaId(message.to));
        let mut raft = Vec::new();
        frames::encode_raft(message, &mut raft);
        let store_bytes = replica.store().bytes();
        self.transfers.start(shard, ReplicaId(message.to), to, raft, opening, store_bytes);
    }
}

/// Visits a message of appended entries, whose data is apart, as several.
fn in_parts(
    mut message: Message,
    mut data: &[Bytes],
    shared_bytes_min: usize,
    mut visit: impl FnMut(&Message, &[Bytes]),
) {
    let mut entries = std::mem::take(&mut message.entries).into_iter();
    while !data.is_empty() {
        let (part, behind) = data.split_at(fitting(data, shared_bytes_min));
        let heads = entries.by_ref().take(part.len());
        // What else an entry might have no log keeps.
        message.entries.extend(heads.map(|entry| Entry {
            entry_type: entry.entry_type,
            term: entry.term,
            index: entry.index,
            ..Entry::default()
        }));
        visit(&message, part);
        if let Some(last) = message.entries.drain(..).next_back() {
            (message.index, message.log_term) = (last.index, last.term);
        }
        data = behind;
    }
}

/// How many of the first entries a message takes: one, and more while all are not too long, up to
/// one whose data is not copied.
fn fitting(data: &[Bytes], shared_bytes_min: usize) -> usize {
    let mut bytes = 0;
    for (place, data) in data.iter().enumerate() {
        bytes += data.len();
        if place > 0 && bytes > MESSAGE_BYTES_MAX as usize {
            return place;
        }
        if data.len() >= shared_bytes_min {
            return place + 1;
        }
    }
    data.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_cut_where_it_becomes_too_long_and_behind_data_that_is_not_copied() {
        let lengths = [
            (5, 2, 600 << 10),
            (6, 2, 400 << 10),
            (7, 2, 100 << 10),
            (8, 3, 800 << 10),
            (9, 3, 10),
            (10, 3, 10),
        ];
        let entry = |&(index, term, _)| Entry { index, term, ..Entry::default() };
        let entries: Vec<_> = lengths.iter().map(entry).collect();
        let data: Vec<_> = lengths.iter().map(|&(.., length)| vec![7; length].into()).collect();
        let mut message = Message { index: 4, log_term: 1, commit: 6, ..Message::default() };
        message.entries = entries.clone();
        let mut parts = Vec::new();
        in_parts(message, &data, 700 << 10, |part, data| {
            assert_eq!((part.commit, part.entries.len()), (6, data.len()));
            parts.push((part.index, part.log_term, part.entries.clone()));
        });
        let expected = [
            (4, 1, entries[..2].to_vec()),
            (6, 2, entries[2..4].to_vec()),
            (8, 3, entries[4..].to_vec()),
        ];
        assert_eq!(parts, expected);
    }
}
