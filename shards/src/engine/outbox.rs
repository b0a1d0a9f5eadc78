//! The frames of a turn, one per destination and lane, and which destinations can be reached.
//!
//! Messages for a node whose link is down are dropped here, before anything is encoded: Raft and
//! the request router both repeat what matters. Sibling cores are always reachable.

use std::collections::BTreeMap;

use super::bulk_backlog::BulkBacklog;
use super::frames::FrameBuilder;
use crate::command::Operation;
use crate::contract::{Lane, OutFrame, Outputs};
use crate::ids::{Address, CoreIndex, Nanos, NodeId, ShardId};
use crate::placement::Placement;

/// All frames being built on one core.
#[derive(Debug)]
pub struct Outbox {
    own: Address,
    placement: Placement,
    /// Cores of each node, by position in the placement's member list.
    cores: Vec<u16>,
    /// Those of this turn, sorted by address and lane. A core of a large cluster reaches hundreds
    /// of others, and has something for a few of them.
    frames: Vec<((Address, Lane), FrameBuilder)>,
    /// Empty builders with their memory, as many as a turn has ever needed.
    idle: Vec<FrameBuilder>,
    /// Frames of this turn that were closed because they were full.
    closed: Vec<OutFrame>,
    /// Links that are up, sorted.
    links: Vec<Address>,
    /// The bulk lanes on which something waits, or has for long.
    waiting: BTreeMap<Address, BulkBacklog>,
    /// Bytes from which on requests and replies are long.
    long_bytes_min: usize,
}

impl Outbox {
    /// Nothing to send, nothing linked, and every node assumed to have as many cores as this one.
    /// Requests and replies of `long_bytes_min` bytes or more do not hold up the rest.
    pub fn new(own: Address, cores: u16, placement: Placement, long_bytes_min: usize) -> Self {
        let cores = vec![cores.max(1); placement.nodes().len()];
        Outbox {
            own,
            placement,
            cores,
            frames: Vec::new(),
            idle: Vec::new(),
            closed: Vec::new(),
            links: Vec::new(),
            waiting: BTreeMap::new(),
            long_bytes_min,
        }
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.placement.nodes().binary_search(&node).ok()
    }

    /// Notes that a link is up; says whether the node's number of cores has changed with it.
    pub fn link_up(&mut self, to: Address, cores: u16) -> bool {
        if let Err(place) = self.links.binary_search(&to) {
            self.links.insert(place, to);
        }
        let Some(position) = self.position(to.node) else { return false };
        let changed = self.cores[position] != cores.max(1);
        self.cores[position] = cores.max(1);
        changed
    }

    /// Notes that a link is down, and forgets what was gathered for it.
    pub fn link_down(&mut self, to: Address) {
        if let Ok(place) = self.links.binary_search(&to) {
            self.links.remove(place);
        }
        self.frames.retain(|((address, _), _)| *address != to);
        self.closed.retain(|frame| frame.to != to);
        self.waiting.remove(&to);
    }

    /// What is known of the bytes that wait on the bulk lane to `to`.
    pub fn backlog(&mut self, to: Address) -> &mut BulkBacklog {
        self.waiting.entry(to).or_default()
    }

    /// Time has passed.
    pub fn tick(&mut self, now: Nanos) {
        self.waiting.retain(|_, backlog| backlog.tick(now));
    }

    /// Whether any bytes wait there.
    pub fn has_waiting(&self, to: Address) -> bool {
        self.waiting.get(&to).is_some_and(|backlog| backlog.waiting_bytes() > 0)
    }

    /// How many do on all of them.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting.values().map(BulkBacklog::waiting_bytes).sum()
    }

    /// Behind how many bytes of earlier turns an outcome would wait, as far as is known.
    pub fn waiting_before_reply(&self, to: Address, value_len: usize) -> usize {
        let waiting = self.waiting.get(&to).map(BulkBacklog::waiting_bytes);
        waiting.filter(|_| self.reply_lane(to, value_len) == Lane::Bulk).unwrap_or(0)
    }

    /// Counts the value for a read, unless it would be late: see [`BulkBacklog::takes_answer`].
    #[inline]
    pub fn takes_answer(
        &mut self,
        to: Address,
        value_len: usize,
        operation: &Operation<'_>,
    ) -> bool {
        self.waiting.is_empty()
            || self.reply_lane(to, value_len) != Lane::Bulk
            || self.waiting.get_mut(&to).is_none_or(|it| it.takes_answer(value_len, operation))
    }

    /// Addresses of all links that are up.
    pub fn links(&self) -> &[Address] {
        &self.links
    }

    /// Whether frames can be sent to `to`.
    pub fn reaches(&self, to: Address) -> bool {
        to.node == self.own.node || self.links.binary_search(&to).is_ok()
    }

    /// Number of cores `node` is known to have.
    pub fn cores_of(&self, node: NodeId) -> u16 {
        self.position(node).map_or(1, |position| self.cores[position])
    }

    /// Where `shard` lives on `node`.
    pub fn home(&self, shard: ShardId, node: NodeId) -> Address {
        Address { node, core: self.placement.core(shard, self.cores_of(node)) }
    }

    /// The frame for `to`, unless it cannot be reached.
    pub fn frame(&mut self, to: Address, lane: Lane) -> Option<&mut FrameBuilder> {
        if !self.reaches(to) {
            return None;
        }
        let key = (to, lane);
        let place = match self.frames.binary_search_by_key(&key, |(key, _)| *key) {
            Ok(place) => place,
            Err(place) => {
                self.frames.insert(place, (key, self.idle.pop().unwrap_or_default()));
                place
            }
        };
        let builder = &mut self.frames[place].1;
        if builder.is_full() {
            let (bytes, tail) = builder.take_full();
            self.closed.push(OutFrame { to, lane, bytes, tail });
        }
        Some(builder)
    }

    /// The lane for a request or a reply of so many bytes. Siblings share their memory, and have no
    /// use for a second one.
    pub fn lane(&self, to: Address, bytes: usize) -> Lane {
        match to.node != self.own.node && bytes >= self.long_bytes_min {
            true => Lane::Bulk,
            false => Lane::Turn,
        }
    }

    /// The frame for an outcome that `to` waits for, with a value of so many bytes, unless that
    /// cannot be reached; then the link ends for it as well, and it waits no longer.
    pub fn reply_frame(&mut self, to: Address, value_len: usize) -> Option<&mut FrameBuilder> {
        self.frame(to, self.reply_lane(to, value_len))
    }

    /// Outcomes need no order: where they fill more than a frame, they do not hold up the rest.
    #[inline]
    fn reply_lane(&self, to: Address, value_len: usize) -> Lane {
        match self.frames.binary_search_by_key(&(to, Lane::Turn), |(key, _)| *key) {
            Ok(place) if self.frames[place].1.is_full() => self.lane(to, usize::MAX),
            _ => self.lane(to, value_len),
        }
    }

    /// The frames for all other cores of this node.
    pub fn for_each_sibling(&mut self, mut fill: impl FnMut(&mut FrameBuilder)) {
        for core in (0..self.cores_of(self.own.node)).map(CoreIndex) {
            if core != self.own.core
                && let Some(frame) = self.frame(Address { node: self.own.node, core }, Lane::Turn)
            {
                fill(frame);
            }
        }
    }

    /// Hands all frames over to the driver.
    pub fn flush(&mut self, outputs: &mut Outputs) {
        self.waiting.values_mut().for_each(BulkBacklog::end_turn);
        outputs.frames.append(&mut self.closed);
        for ((to, lane), mut builder) in self.frames.drain(..) {
            if !builder.is_empty() {
                let spare = outputs.spare.pop().unwrap_or_default();
                let (bytes, tail) = builder.take(spare);
                outputs.frames.push(OutFrame { to, lane, bytes, tail });
            }
            self.idle.push(builder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::frames::{FRAME_BYTES_MAX, Message, Messages, SnapshotChunk};
    use crate::ids::ReplicaId;

    #[test]
    fn only_a_frame_that_short_messages_have_filled_is_followed_by_one_with_room() {
        for (chunk_bytes, has_room) in [(1 << 10, true), (1 << 20, false)] {
            let (mut frame, bytes) = (FrameBuilder::default(), &vec![7; chunk_bytes]);
            let (shard, to, raft) = (ShardId(0), ReplicaId(1), &[]);
            let chunk = SnapshotChunk { shard, transfer: 0, to, offset: 0, total: 1, raft, bytes };
            while !frame.is_full() {
                frame.snapshot_chunk(&chunk);
            }
            frame.take_full();
            assert_eq!(frame.take(Vec::new()).0.capacity() > FRAME_BYTES_MAX, has_room);
        }
    }

    #[test]
    fn a_large_turn_leaves_in_several_frames_in_order() {
        let nodes = vec![NodeId(1), NodeId(2)];
        let placement = Placement::new(nodes, 1).expect("a layout");
        let own = Address { node: NodeId(1), core: CoreIndex(0) };
        let to = Address { node: NodeId(2), core: CoreIndex(0) };
        let mut outbox = Outbox::new(own, 1, placement, 64 << 10);
        outbox.link_up(to, 1);
        let bytes = vec![7; 1 << 20];
        for transfer in 0..40 {
            let frame = outbox.frame(to, Lane::Turn).expect("a link");
            frame.snapshot_chunk(&SnapshotChunk {
                shard: ShardId(0),
                transfer,
                to: ReplicaId(1),
                offset: 0,
                total: 1,
                raft: &[],
                bytes: &bytes,
            });
        }
        let mut outputs = Outputs::default();
        outbox.flush(&mut outputs);
        assert!(outputs.frames.len() > 3);
        let mut transfers = Vec::new();
        for frame in &outputs.frames {
            assert!(frame.bytes.len() < FRAME_BYTES_MAX + bytes.len() + 1_000);
            for message in Messages::new(&frame.bytes) {
                if let Ok(Message::SnapshotChunk(chunk)) = message {
                    transfers.push(chunk.transfer);
                }
            }
        }
        assert_eq!(transfers, (0..40).collect::<Vec<_>>());
    }
}
