//! Reads that another replica than the leader may answer, seen from the core that takes them.
//!
//! If this node has a replica of the shard, that one answers, on this core or on a sibling. It
//! must follow a leader that can be reached from here, and keep up with it; otherwise the read goes
//! to the leader like any other. So does a read behind an unanswered write of its connection, and,
//! when a write follows, every read of the connection that is not answered yet: only the leader
//! knows the order of both.
//!
//! What it does not promise: an order of two reads under way together, of which the replica has
//! to leave one to the leader, or both.

use super::frames::{Items, RepliesHeader, RequestsHeader};
use super::reads::ReadBatch;
use super::siblings::Answered;
use super::{Core, Courier, Origin, Parcel};
use crate::contract::{LeaderView, Now, Outputs};
use crate::ids::{Address, Nanos, ShardId};
use crate::reply::{Reply, Status, Token};
use crate::reply_item::ReplyItem;
use crate::request::ReadFrom;
use crate::store::WARM_COMMANDS_MAX;

impl Core {
    /// Takes a read of a connection of this core that `read_from` may answer. Says whether it was
    /// taken; if not, the leader has to answer.
    pub(super) fn take_replica_read(
        &mut self,
        shard: ShardId,
        token: Token,
        read_from: ReadFrom,
        parcel: &Parcel<'_>,
        outputs: &mut Outputs,
    ) -> bool {
        let taken = if self.homes.get(usize::from(shard.0)).is_some_and(Option::is_some) {
            self.read_here(shard, read_from, parcel, outputs)
        } else if self.config.placement.rank(shard, self.own.node).is_none() {
            None
        } else {
            let home = self.outbox.home(shard, self.own.node);
            let leader = self.router.view(shard).leader;
            let is_of_use = match read_from {
                _ if self.siblings.is_silent(home.core) => false,
                ReadFrom::Leader => false,
                // A leader next door gets it on the usual way, which keeps order.
                ReadFrom::Replica => leader.is_some_and(|leader| leader != self.own.node),
                ReadFrom::Stale => true,
            };
            is_of_use.then(|| self.siblings.push(shard, home, token, read_from, parcel))
        };
        match taken {
            Some(Ok(())) => {}
            Some(Err(status)) => outputs.replies.push(Reply::bare(token, status), None),
            None => self.admission.note_left(shard, token, read_from, self.clock),
        }
        taken.is_some()
    }

    /// Lets this core's own replica take a read that `read_from` may answer, if it can.
    fn read_here(
        &mut self,
        shard: ShardId,
        read_from: ReadFrom,
        parcel: &Parcel<'_>,
        outputs: &mut Outputs,
    ) -> Option<Result<(), Status>> {
        match read_from {
            ReadFrom::Leader => None,
            ReadFrom::Replica => {
                let replica = self.replica_mut(shard)?;
                // The first read of a turn decides for the others: they share its question, and go
                // to the leader with it if this replica follows none by then.
                if replica.gathers_as_follower() {
                    return Some(replica.submit_as_follower(parcel));
                }
                // Behind any write a read would wait here for ticks, and go to the leader then.
                let (leader, is_late) = (replica.follows()?, replica.is_late());
                let is_held_up = is_late || replica.is_installing() || self.journal.is_stalled();
                if is_held_up || !self.outbox.reaches(self.outbox.home(shard, leader)) {
                    return None;
                }
                self.mark_dirty(shard);
                Some(self.replica_mut(shard)?.submit_as_follower(parcel))
            }
            ReadFrom::Stale => {
                let now = self.clock;
                let read = |replica: &mut super::Replica, courier: &mut Courier<'_>| {
                    replica.read_as_it_is(parcel, now, courier)
                };
                let is_answered = self.with_replica(shard, outputs, read)?;
                self.catch_up(shard);
                is_answered.then_some(Ok(()))
            }
        }
    }

    /// Takes the reads back that `connection` has asked replicas of `shard`, and lets the leader
    /// answer them, in front of the write that follows.
    #[inline]
    pub(super) fn recall(&mut self, shard: ShardId, connection: u32, outputs: &mut Outputs) {
        let recalled = if let Some(replica) = self.replica_mut(shard) {
            if !replica.has_follower_reads() {
                return;
            }
            replica.recall(connection)
        } else if self.config.placement.rank(shard, self.own.node).is_some() {
            self.siblings.recall(shard, connection)
        } else {
            return;
        };
        // That says nothing of the replica.
        self.leave_to_leader(shard, &recalled, ReadFrom::Leader, outputs);
    }

    /// Lets leaders answer the reads that siblings have not answered in half of their time.
    pub(super) fn recall_unanswered(&mut self, now: Now, outputs: &mut Outputs) {
        let deadline = Nanos(now.monotonic.0 + self.config.request_deadline.0 / 2);
        for (shard, reads) in self.siblings.take_unanswered(deadline) {
            self.leave_to_leader(shard, &reads, ReadFrom::Replica, outputs);
        }
    }

    /// Lets the leader answer reads, as it may have to answer further ones of the kind `left`.
    fn leave_to_leader(
        &mut self,
        shard: ShardId,
        batch: &ReadBatch,
        left: ReadFrom,
        outputs: &mut Outputs,
    ) {
        for parcel in batch.iter() {
            if let Origin::Local(token) = parcel.origin {
                self.admission.note_left(shard, token, left, self.clock);
                self.take_for_leader(shard, token, &parcel, outputs);
            }
        }
    }

    /// Routes what this core's replicas have given back, in front of all that waits.
    #[inline]
    pub(super) fn route_returned(&mut self) {
        for (shard, parked) in &self.returned {
            if let Some(token) = parked.reader() {
                self.admission.note_left(*shard, token, ReadFrom::Replica, self.clock);
            }
        }
        self.router.put_back(&mut self.returned);
    }

    /// Takes a request that only the leader may answer.
    pub(super) fn take_for_leader(
        &mut self,
        shard: ShardId,
        token: Token,
        parcel: &Parcel<'_>,
        outputs: &mut Outputs,
    ) {
        let outcome = if self.leads_clearly(shard) {
            self.submit(shard, parcel)
        } else {
            self.router.route(shard, token, parcel, &self.outbox)
        };
        if let Err(status) = outcome {
            outputs.replies.push(Reply::bare(token, status), None);
        }
    }

    /// Runs a sibling's reads for this core's replica, or says that it cannot.
    pub(super) fn take_sibling_reads(
        &mut self,
        now: Now,
        from: Address,
        header: RequestsHeader,
        mut items: Items<'_>,
        outputs: &mut Outputs,
    ) {
        let deadline = Nanos(now.monotonic.0 + self.config.request_deadline.0);
        let shard = header.shard;
        let is_known = self.router.has(shard);
        let view = if is_known { self.router.view(shard) } else { LeaderView::default() };
        let (mut ordinal, mut warmed) = (0, 0);
        while let (rest, Some(Ok((flags, command)))) = (items, items.next_request()) {
            let origin = Origin::Remote { to: from, batch: header.batch, ordinal };
            let is_read = crate::command::is_encoded_read(command);
            let parcel = Parcel { origin, ordered: false, is_read, command, deadline };
            let read_from = flags.read_from();
            if read_from == ReadFrom::Stale && ordinal >= warmed {
                self.warm_stale_items(shard, rest);
                warmed = ordinal + WARM_COMMANDS_MAX as u32;
            }
            let taken = match is_read && is_known && from.node == self.own.node {
                true if read_from != ReadFrom::Stale && self.leads(shard) => {
                    Some(self.submit(shard, &parcel))
                }
                true => self.read_here(shard, read_from, &parcel, outputs),
                false => None,
            };
            if let Err(status) = taken.unwrap_or(Err(Status::NotLeader))
                && let Some(frame) = self.outbox.reply_frame(from, 0)
            {
                let header = RepliesHeader { shard, batch: header.batch, view };
                frame.reply(header, &ReplyItem::bare(ordinal, status));
            }
            ordinal += 1;
        }
        self.work.note_requests(ordinal as usize);
    }

    /// Takes a sibling's answer to a read for its replica. Returns the token to answer.
    pub(super) fn take_sibling_answer(
        &mut self,
        from: Address,
        header: RepliesHeader,
        item: &ReplyItem<'_>,
        outputs: &mut Outputs,
    ) -> Option<Token> {
        match self.siblings.answer((header.shard, header.batch), from, item.ordinal, item.status) {
            Answered::Token(token) => Some(token),
            Answered::Returned(read_from, batch) => {
                self.leave_to_leader(header.shard, &batch, read_from, outputs);
                None
            }
            Answered::Nobody => None,
        }
    }
}
