//! What passes between the [transfers](super::transfers) of a core and its replicas.
//!
//! Only the chunks of a replica's leader count: raft-rs would ignore the snapshot of a former one,
//! whose beginning must not put an end to what has come from the present one.
//!
//! A store is held twice while its snapshot arrives. Senders do not know of each other, and on a
//! node with many cores nearly each shard has one of its own. So a core refuses the beginning of a
//! snapshot while it would hold more than a third of its stores twice; raft-rs asks again.
//!
//! raft-rs asks only with heartbeats. So the place of a snapshot that has arrived is offered to the
//! next shard at once: a node with many shards would otherwise get ten or twenty in a second.

use super::Core;
use super::frames::{self, SnapshotAck, SnapshotChunk};
use super::homes::{Home, Member};
use super::replica::{Replica, SnapshotUse};
use super::transfers::{Ended, Finished};
use crate::contract::Lane;
use crate::ids::{Address, NodeId, ShardId};
use crate::store::{SnapshotProgress, Store};

/// A core holds one part in so many of its stores twice, or one store,
const DOUBLED_PARTS: u64 = 3;
/// or so many bytes.
const DOUBLED_BYTES: u64 = 4 << 20;

impl Core {
    pub(super) fn take_chunk(&mut self, from: Address, chunk: &SnapshotChunk<'_>) {
        let is_wanted = self.replica_mut(chunk.shard).is_some_and(|replica| {
            replica.id() == chunk.to && replica.view().leader.is_none_or(|node| node == from.node)
        });
        let has_to_wait = is_wanted && chunk.offset == 0 && !self.has_memory_for(chunk.shard);
        if has_to_wait {
            self.transfers.line_up(chunk.shard);
        }
        if !is_wanted || has_to_wait {
            return self.acknowledge(from, chunk.shard, SnapshotAck::refusing(chunk.transfer));
        }
        self.make_room_for_chunk();
        if let Some(ack) = self.transfers.receive(&self.config, from, chunk) {
            self.acknowledge(from, chunk.shard, ack);
        }
    }

    /// Whether the store of `shard` may be held twice, beside those that are or have waited longer.
    fn has_memory_for(&self, shard: ShardId) -> bool {
        let bytes = |shard: ShardId| self.store(shard).map_or(0, Store::bytes);
        let others: u64 = self.transfers.ahead_of(shard).map(bytes).sum();
        let doubled = others + bytes(shard);
        others.min(bytes(shard)) == 0
            || doubled <= DOUBLED_BYTES
            || doubled <= self.store_bytes() / DOUBLED_PARTS
    }

    /// Goes on with snapshots that have arrived whole, and gives those that are done to replicas.
    #[cold]
    pub(super) fn finish_snapshots(&mut self) {
        for Finished { shard, from, ack, mut arrived } in self.transfers.finish_some() {
            self.mark_dirty(shard);
            let message = arrived.as_ref().and_then(|arrived| frames::decode_raft(&arrived.raft));
            let is_taken =
                message.zip(self.replica_mut(shard)).is_some_and(|(message, replica)| {
                    replica.receive_snapshot(from.node, message, &mut arrived)
                });
            arrived.into_iter().for_each(|unused| self.transfers.remains.add(unused.store));
            self.transfers.replaced.extend(is_taken.then_some(shard));
            let ack = if is_taken { ack } else { SnapshotAck::refusing(ack.transfer) };
            self.acknowledge(from, shard, ack);
        }
    }

    fn acknowledge(&mut self, to: Address, shard: ShardId, ack: SnapshotAck) {
        if let Some(frame) = self.outbox.frame(to, Lane::Turn) {
            frame.snapshot_ack(shard, ack);
        }
    }

    /// Stores that were replaced have to go faster than the next ones come. By ticks alone a node
    /// that gets snapshots of all its shards would hold most of them twice.
    fn make_room_for_chunk(&mut self) {
        if !self.transfers.remains.is_empty() {
            return self.transfers.remains.free_some();
        }
        while let Some(&shard) = self.transfers.replaced.first() {
            if self.replica_mut(shard).is_some_and(Replica::free_former_store) {
                return;
            }
            self.transfers.replaced.remove(&shard);
        }
    }

    pub(super) fn take_snapshot_ack(&mut self, from: Address, shard: ShardId, ack: SnapshotAck) {
        if ack == SnapshotAck::INSTALLING {
            if let Some(replica) = self.replica_mut(shard) {
                replica.hear_of(from.node);
            }
            self.transfers.hear_of(shard, from);
        } else if let Some(ended) = self.transfers.acknowledge(self.clock, from, shard, ack) {
            self.end_transfer(ended);
        }
    }

    /// Once per tick. A replica that installs says nothing in Raft, where every answer would be a
    /// promise. Its leader has to keep the log for it all the same, unless its disk stands still.
    pub(super) fn tell_installing(&mut self, shard: ShardId) {
        let leader = self.replica_mut(shard).and_then(|replica| replica.view().leader);
        if let Some(leader) = leader.filter(|_| !self.journal.is_stalled()) {
            self.acknowledge(self.outbox.home(shard, leader), shard, SnapshotAck::INSTALLING);
        }
    }

    /// Once per tick. Who has sent a store with very many keys would take the time that it needs to
    /// be finished for a stall, and send it again.
    pub(super) fn tick_transfers(&mut self) {
        for ended in self.transfers.tick() {
            self.end_transfer(ended);
        }
        for (shard, from) in self.transfers.finishing().collect::<Vec<_>>() {
            self.acknowledge(from, shard, SnapshotAck::INSTALLING);
        }
    }

    pub(super) fn end_transfer(&mut self, ended: Ended) {
        if let Some(replica) = self.replica_mut(ended.shard) {
            if ended.is_reading {
                replica.abandon_snapshot(SnapshotUse::Transfer);
            }
            replica.report_snapshot(ended.to, ended.is_done);
        }
        self.mark_dirty(ended.shard);
        if ended.is_done {
            self.offer_place(ended.to.node());
        }
    }

    /// Has the next shard ask for a snapshot, of those that owe one and may send it. Where several
    /// nodes wait, the `last` that has got one comes last.
    fn offer_place(&mut self, last: NodeId) {
        let count = if self.transfers.has_room() { self.inhabited.len() } else { 0 };
        let first = self.transfers.next_offer;
        let waiting = |place: usize| {
            let shard = self.inhabited[place];
            let Some(Some(Home { member: Member::Replica(replica), .. })) =
                self.homes.get(usize::from(shard.0))
            else {
                return None;
            };
            let welcome = replica.owed_snapshots().filter(|member| {
                self.transfers.is_welcome(shard, self.outbox.home(shard, member.node()))
            });
            Some((place, welcome.min_by_key(|member| (member.node() == last, member.0))?))
        };
        let mut places = (first..first + count).map(|place| place % count);
        let Some((place, member)) = places.find_map(waiting) else { return };
        self.transfers.next_offer = place + 1;
        let shard = self.inhabited[place];
        if let Some(replica) = self.replica_mut(shard) {
            replica.offer_snapshot(member);
        }
        self.mark_dirty(shard);
    }

    /// An office has ended. Its snapshot would be ignored, and its receiver does not refuse it if
    /// the same node is elected again.
    #[cold]
    pub(super) fn end_transfers_of(&mut self, shard: ShardId) {
        for ended in self.transfers.interrupt(shard) {
            self.end_transfer(ended);
        }
    }

    pub(super) fn pump_transfers(&mut self) {
        let homes = &mut self.homes;
        let ended =
            self.transfers.pump(self.clock, &mut self.outbox, |shard, out, bytes_max| match homes
                .get_mut(usize::from(shard.0))
            {
                Some(Some(Home { member: Member::Replica(replica), .. })) => {
                    replica.snapshot_chunk(SnapshotUse::Transfer, out, bytes_max)
                }
                _ => SnapshotProgress::Abandoned,
            });
        for ended in ended {
            self.end_transfer(ended);
        }
    }
}
