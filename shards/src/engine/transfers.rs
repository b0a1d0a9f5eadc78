//! Snapshots on their way to and from other replicas, in chunks on the bulk lane.
//!
//! A snapshot shows the applied index of the moment when raft-rs decided to send it. It is read
//! from the store as its chunks leave, with a window of unacknowledged bytes that sets the pace.
//! The receiver builds the store from the chunks as they arrive, in order; a gap, a stall or a lost
//! link ends the transfer, and raft-rs tries again.
//!
//! A core sends two long snapshots at a time, or many short ones; raft-rs asks for further ones
//! with each heartbeat. The two go to different cores: a receiver holds each beside the store that
//! it will replace, and the sooner one has arrived, the less was written meanwhile.

use std::collections::{BTreeMap, VecDeque};

use super::frames::{SnapshotAck, SnapshotChunk};
use super::outbox::Outbox;
use super::replica::SnapshotOpening;
use crate::contract::{CoreConfig, Lane};
use crate::ids::{Address, Formation, ReplicaId, ShardId};
use crate::store::{Restorer, SnapshotProgress, Store, StoreSettings};

/// Outgoing snapshots of one core at a time, however short they are.
const OUTGOING_MAX: usize = 32;
/// Bytes of one chunk.
const CHUNK_BYTES: usize = 128 << 10;
/// Bytes under way without acknowledgement.
const WINDOW_BYTES: u64 = 1 << 20;
/// No snapshot begins while others may have so much under way.
const ALL_WINDOWS_BYTES: u64 = 2 * WINDOW_BYTES;
/// Ticks without progress after which a transfer is given up (5 s).
const STALL_TICKS: u32 = 100;

#[derive(Debug)]
struct Outgoing {
    transfer: u64,
    shard: ShardId,
    to: ReplicaId,
    address: Address,
    raft: Vec<u8>,
    /// What goes before the store; taken by the first chunk.
    opening: Vec<u8>,
    /// How much of a window it may fill. One that fills it all is *long*.
    window_bytes: u64,
    sent: u64,
    acknowledged: u64,
    /// Whether the store has been read to its end.
    is_read: bool,
    idle_ticks: u32,
}

impl Outgoing {
    fn ended(&self, is_done: bool) -> Ended {
        Ended { shard: self.shard, to: self.to, is_done, is_reading: !self.is_read }
    }
}

#[derive(Debug)]
struct Incoming {
    transfer: u64,
    from: Address,
    received: u64,
    /// The opening and the store that the bytes so far come to.
    opening: SnapshotOpening,
    restorer: Restorer,
    idle_ticks: u32,
}

/// How an outgoing transfer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Whose snapshot.
    pub shard: ShardId,
    /// To whom.
    pub to: ReplicaId,
    /// Whether all of it arrived.
    pub is_done: bool,
    /// Whether the store is still being read for it.
    pub is_reading: bool,
}

/// A snapshot that has arrived whole.
#[derive(Debug)]
pub struct Arrived {
    /// The Raft message that goes with it.
    pub raft: Vec<u8>,
    /// The formation its replicas are part of.
    pub formation: Formation,
    /// The state.
    pub store: Store,
}

/// All transfers of a core.
#[derive(Debug)]
pub struct Transfers {
    next: u64,
    outgoing: VecDeque<Outgoing>,
    incoming: BTreeMap<ShardId, Incoming>,
    /// Memory for a chunk.
    scratch: Vec<u8>,
}

impl Transfers {
    /// None under way. They are numbered from `first`, which must differ from life to life: an
    /// acknowledgement of a former life's transfer must not be taken for one of this life's.
    pub fn new(first: u64) -> Self {
        Transfers {
            next: first >> 1,
            outgoing: VecDeque::new(),
            incoming: BTreeMap::new(),
            scratch: Vec::new(),
        }
    }

    /// Snapshots under way.
    pub fn len(&self) -> usize {
        self.outgoing.len() + self.incoming.len()
    }

    /// Whether another snapshot may be sent to anybody.
    pub fn has_room(&self) -> bool {
        let windows_bytes: u64 = self.outgoing.iter().map(|transfer| transfer.window_bytes).sum();
        self.outgoing.len() < OUTGOING_MAX && windows_bytes < ALL_WINDOWS_BYTES
    }

    /// Whether one may be sent to this core.
    pub fn has_room_for(&self, to: Address) -> bool {
        let mut long =
            self.outgoing.iter().filter(|transfer| transfer.window_bytes == WINDOW_BYTES);
        self.has_room() && !long.any(|transfer| transfer.address == to)
    }

    /// Starts to send a snapshot, whose store of `store_bytes` is being read from now on. `opening`
    /// goes first.
    pub fn start(
        &mut self,
        shard: ShardId,
        to: ReplicaId,
        address: Address,
        raft: Vec<u8>,
        opening: Vec<u8>,
        store_bytes: u64,
    ) {
        self.next += 1;
        self.outgoing.push_back(Outgoing {
            transfer: self.next,
            shard,
            to,
            address,
            raft,
            opening,
            window_bytes: store_bytes.min(WINDOW_BYTES),
            sent: 0,
            acknowledged: 0,
            is_read: false,
            idle_ticks: 0,
        });
    }

    /// Sends what the windows allow. `read` appends the next piece of a shard's store. Returns the
    /// transfers that ended because their store is being read no more.
    pub fn pump(
        &mut self,
        outbox: &mut Outbox,
        mut read: impl FnMut(ShardId, &mut Vec<u8>, usize) -> SnapshotProgress,
    ) -> Vec<Ended> {
        let mut ended = Vec::new();
        let mut bytes = std::mem::take(&mut self.scratch);
        self.outgoing.retain_mut(|transfer| {
            while !transfer.is_read && transfer.sent - transfer.acknowledged < WINDOW_BYTES {
                let Some(frame) = outbox.frame(transfer.address, Lane::Bulk) else { break };
                bytes.clear();
                bytes.append(&mut transfer.opening);
                match read(transfer.shard, &mut bytes, CHUNK_BYTES) {
                    SnapshotProgress::More => {}
                    SnapshotProgress::Done => transfer.is_read = true,
                    SnapshotProgress::Abandoned => {
                        transfer.is_read = true;
                        ended.push(transfer.ended(false));
                        return false;
                    }
                }
                let (offset, end) = (transfer.sent, transfer.sent + bytes.len() as u64);
                frame.snapshot_chunk(&SnapshotChunk {
                    shard: transfer.shard,
                    transfer: transfer.transfer,
                    to: transfer.to,
                    offset,
                    total: if transfer.is_read { end } else { 0 },
                    raft: if transfer.is_read { &transfer.raft } else { &[] },
                    bytes: &bytes,
                });
                transfer.sent = end;
            }
            true
        });
        self.scratch = bytes;
        ended
    }

    /// Takes an acknowledgement; returns the transfer if that ended it.
    pub fn acknowledge(
        &mut self,
        from: Address,
        shard: ShardId,
        ack: SnapshotAck,
    ) -> Option<Ended> {
        let place = self.outgoing.iter().position(|transfer| {
            (transfer.transfer, transfer.shard, transfer.address) == (ack.transfer, shard, from)
        })?;
        let transfer = &mut self.outgoing[place];
        let is_done = transfer.is_read && ack.received == transfer.sent;
        if !is_done && ack.received != SnapshotAck::REFUSED {
            if ack.received <= transfer.sent && ack.received > transfer.acknowledged {
                transfer.acknowledged = ack.received;
                transfer.idle_ticks = 0;
            }
            return None;
        }
        self.outgoing.remove(place).map(|transfer| transfer.ended(is_done))
    }

    /// Counts a tick; returns transfers that are given up because nothing moves.
    pub fn tick(&mut self) -> Vec<Ended> {
        // A sender says nothing when it gives up, and may never send another.
        self.incoming.retain(|_, incoming| {
            incoming.idle_ticks += 1;
            incoming.idle_ticks < 2 * STALL_TICKS
        });
        let mut ended = Vec::new();
        self.outgoing.retain_mut(|transfer| {
            transfer.idle_ticks += 1;
            let goes_on = transfer.idle_ticks < STALL_TICKS;
            if !goes_on {
                ended.push(transfer.ended(false));
            }
            goes_on
        });
        ended
    }

    /// A link is gone; returns the transfers that ended with it.
    pub fn link_down(&mut self, address: Address) -> Vec<Ended> {
        self.incoming.retain(|_, incoming| incoming.from != address);
        let mut ended = Vec::new();
        self.outgoing.retain(|transfer| {
            let goes_on = transfer.address != address;
            if !goes_on {
                ended.push(transfer.ended(false));
            }
            goes_on
        });
        ended
    }

    /// Takes a chunk. Returns what to acknowledge, and the snapshot if this was its last piece
    /// (which is acknowledged when it proved sound).
    pub fn receive(
        &mut self,
        config: &CoreConfig,
        from: Address,
        chunk: &SnapshotChunk<'_>,
    ) -> (SnapshotAck, Option<Arrived>) {
        let refusal = SnapshotAck { transfer: chunk.transfer, received: SnapshotAck::REFUSED };
        if chunk.offset == 0 {
            self.incoming.insert(chunk.shard, Incoming::new(config, from, chunk));
        }
        // The rest of a former leader's transfer must not end that of the present one.
        let is_own = |known: &Incoming| (known.transfer, known.from) == (chunk.transfer, from);
        let is_known = self.incoming.get(&chunk.shard).is_some_and(is_own);
        let Some(mut incoming) = is_known.then(|| self.incoming.remove(&chunk.shard)).flatten()
        else {
            return (refusal, None);
        };
        if incoming.received != chunk.offset || !incoming.feed(chunk.bytes) {
            return (refusal, None);
        }
        let received = incoming.received;
        let ack = SnapshotAck { transfer: chunk.transfer, received };
        if chunk.total == 0 {
            self.incoming.insert(chunk.shard, incoming);
            return (ack, None);
        }
        match incoming.finish(chunk.raft) {
            Some(arrived) if chunk.total == received => (ack, Some(arrived)),
            _ => (refusal, None),
        }
    }
}

/// What a snapshot may have besides its entries, in bytes, and then some.
const ALLOWANCE_BYTES: u64 = 1 << 20;

impl Incoming {
    fn new(config: &CoreConfig, from: Address, chunk: &SnapshotChunk<'_>) -> Self {
        Incoming {
            transfer: chunk.transfer,
            from,
            received: 0,
            opening: SnapshotOpening::default(),
            restorer: Restorer::new(StoreSettings::of(config)),
            idle_ticks: 0,
        }
    }

    /// Takes the next bytes; says whether they make sense.
    fn feed(&mut self, bytes: &[u8]) -> bool {
        self.received += bytes.len() as u64;
        self.idle_ticks = 0;
        let Some(rest) = self.opening.feed(bytes) else { return false };
        // A snapshot carries keys and values, and for each less than twice what it counts for. The
        // limit may have been changed since this node was configured.
        self.restorer.feed(rest).is_ok()
            && self.received <= 2 * self.restorer.accounted_bytes().unwrap_or(0) + ALLOWANCE_BYTES
    }

    fn finish(self, raft: &[u8]) -> Option<Arrived> {
        Some(Arrived {
            raft: raft.to_vec(),
            formation: self.opening.finish()?,
            store: self.restorer.finish().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Expiry, Operation, SetCondition};
    use crate::ids::{CoreIndex, Index, NodeId, Version};
    use crate::store::Answer;
    use crate::wal::tests::config;

    #[test]
    fn many_short_snapshots_leave_at_once_and_of_long_ones_two_for_different_cores() {
        let to = |node| Address { node: NodeId(node), core: CoreIndex(0) };
        for (store_bytes, nodes, expected) in
            [(1 << 10, 1, OUTGOING_MAX), (256 << 10, 1, 8), (1 << 30, 1, 1), (1 << 30, 4, 2)]
        {
            let mut transfers = Transfers::new(5);
            for address in (0..100).map(|number| to(2 + number % nodes)) {
                if transfers.has_room_for(address) {
                    let (raft, opening) = Default::default();
                    transfers.start(ShardId(0), ReplicaId(1), address, raft, opening, store_bytes);
                }
            }
            assert_eq!(transfers.len(), expected, "{store_bytes} bytes for {nodes} nodes");
        }
    }

    #[test]
    fn what_has_come_of_a_snapshot_is_kept_while_more_comes_and_dropped_when_nothing_does() {
        let from = Address { node: NodeId(2), core: CoreIndex(0) };
        let mut transfers = Transfers::new(5);
        for offset in 0..3 {
            let (shard, to, bytes) = (ShardId(0), ReplicaId(1), &[0]);
            let chunk =
                SnapshotChunk { shard, transfer: 3, to, offset, total: 0, raft: &[], bytes };
            assert_eq!(transfers.receive(&config(), from, &chunk).0.received, offset + 1);
            let former = SnapshotChunk { transfer: 2, offset: 7, ..chunk };
            let (refusal, _) = transfers.receive(&config(), from, &former);
            assert_eq!(refusal.received, SnapshotAck::REFUSED, "and it ends nothing");
            (0..STALL_TICKS).for_each(|_| _ = transfers.tick());
        }
        (0..STALL_TICKS).for_each(|_| _ = transfers.tick());
        assert_eq!(transfers.len(), 0);
    }

    #[test]
    fn a_shard_whose_limit_was_raised_is_taken_over_all_the_same() {
        let config = CoreConfig { shard_bytes_max: 1 << 20, ..config() };
        let raised = StoreSettings { bytes_max: 64 << 20, ..StoreSettings::of(&config) };
        let mut store = Store::new(raised);
        for number in 1..=10_000_u64 {
            let operation = Operation::Set {
                value: &[7; 1_000],
                flags: 0,
                condition: SetCondition::Always,
                expiry: Expiry::Never,
                return_old: false,
            };
            let command = Command { key: &number.to_le_bytes(), operation };
            store.apply(Version::new(1, Index(number), 0), &command, Answer::Unwanted);
        }
        let mut bytes: Vec<u8> = [1_u64, 1, 9].iter().flat_map(|word| word.to_le_bytes()).collect();
        store.snapshot(&mut bytes);
        let from = Address { node: NodeId(2), core: CoreIndex(0) };
        let mut transfers = Transfers::new(5);
        let mut arrived = None;
        for (part, number) in bytes.chunks(CHUNK_BYTES).zip(0..) {
            let offset = number * CHUNK_BYTES as u64;
            let received = offset + part.len() as u64;
            let is_last = received == bytes.len() as u64;
            let chunk = SnapshotChunk {
                shard: ShardId(0),
                transfer: 3,
                to: ReplicaId(1),
                offset,
                total: if is_last { received } else { 0 },
                raft: &[],
                bytes: part,
            };
            let (ack, whole) = transfers.receive(&config, from, &chunk);
            assert_eq!(ack.received, received);
            arrived = whole;
        }
        assert_eq!(arrived.expect("a whole snapshot").store.digest(), store.digest());
    }
}
