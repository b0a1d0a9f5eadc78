//! Snapshots on their way to and from other replicas, in chunks on the bulk lane.
//!
//! A snapshot shows the applied index of the moment when raft-rs decided to send it. It is read
//! from the store as its chunks leave, and a [`Window`] of unacknowledged bytes sets the pace.
//! The receiver builds the store from the chunks as they arrive, in order; a gap, a stall or a lost
//! link ends the transfer, and raft-rs tries again. A store is finished in several turns, and so it
//! is given up, unless it makes no sense: ten million keys take as long as an election timeout.
//!
//! A core sends two long snapshots at a time, or many short ones. The two go to different cores: a
//! receiver holds each beside the store that it will replace, and the sooner one has arrived, the
//! less was written meanwhile. Shards take turns with long ones: one that is written too fast to be
//! caught up with asks for the next at the end of each, and would be the first every time.
//!
//! A receiver may refuse to begin, for minutes. Every attempt would cost a window of bytes, and one
//! in sixty a pass over the whole store. So whoever was turned away *knocks* before the next, with
//! a first chunk that is empty; the receiver keeps the place for who is let in. Those that it has
//! refused stand in *line*: one that asks more often, or begins anew again and again, would be the
//! first every time. A sender knocks after a stall as well: what it has sent may still lie on a
//! narrow link, and each attempt would stall behind the last.

mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::window::{WINDOW_BYTES, Window};
use super::frames::{SnapshotAck, SnapshotChunk};
use super::outbox::Outbox;
use super::replica::SnapshotOpening;
use crate::contract::{CoreConfig, Lane};
use crate::ids::{Address, Formation, Nanos, ReplicaId, ShardId};
use crate::store::{Remains, Restorer, SnapshotProgress, Store, StoreSettings};

/// Outgoing snapshots of one core at a time, however short they are.
const OUTGOING_MAX: usize = 32;
/// Bytes of one chunk.
const CHUNK_BYTES: usize = 128 << 10;
/// No snapshot begins while others began with windows of so much.
const ALL_WINDOWS_BYTES: u64 = 2 * WINDOW_BYTES;
/// Ticks without progress after which a transfer is given up (5 s).
const STALL_TICKS: u32 = 100;
/// Keys for which a turn finishes stores that have arrived, about.
const FINISHED_KEYS_MAX: usize = 32 << 10;
/// Ticks within which every shard that has a snapshot to send has asked: two heartbeats and more.
const ASKING_TICKS: u32 = 5;
/// The number of the transfer that a knock begins. No other comes to it.
const KNOCK: u64 = 3 << 62;
/// Ticks for which its place is kept, also that in line (1 s). Who has knocked may have begun
/// another meanwhile.
const KEPT_TICKS: u32 = 20;

#[derive(Debug)]
struct Outgoing {
    transfer: u64,
    shard: ShardId,
    to: ReplicaId,
    address: Address,
    raft: Vec<u8>,
    /// What goes before the store; taken by the first chunk.
    opening: Vec<u8>,
    /// How much of the first window it may fill. One that fills it all is *long*.
    window_bytes: u64,
    window: Window,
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
    /// The Raft message that goes with it, once the last chunk has come.
    raft: Option<Vec<u8>>,
    idle_ticks: u32,
}

/// The shards that have sent a long snapshot to a core, since the last time that none wanted to.
#[derive(Debug, Default)]
struct Round {
    served: BTreeSet<ShardId>,
    /// Ticks for which another might have begun.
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

/// An incoming transfer whose last chunk is to be acknowledged now.
#[derive(Debug)]
pub struct Finished {
    /// Whose snapshot.
    pub shard: ShardId,
    /// From whom.
    pub from: Address,
    /// What to say if it is taken.
    pub ack: SnapshotAck,
    /// The snapshot, if it is sound.
    pub arrived: Option<Arrived>,
}

/// All transfers of a core.
#[derive(Debug)]
pub struct Transfers {
    next: u64,
    outgoing: VecDeque<Outgoing>,
    incoming: BTreeMap<ShardId, Incoming>,
    rounds: BTreeMap<Address, Round>,
    /// Whose last snapshot was refused from its beginning or has stalled, and where.
    turned_away: BTreeSet<(ShardId, Address)>,
    /// The shards that were refused here, each with the ticks since it has asked last.
    line: Vec<(ShardId, u32)>,
    /// Whether a window has room for more than a turn has sent.
    has_to_pump: bool,
    /// What came in vain, and the stores of replicas that have begun anew.
    pub remains: Remains,
    /// The shards whose store was replaced, and may not be freed yet.
    pub replaced: BTreeSet<ShardId>,
    /// Where among the shards of the core the search goes on for who is offered a free place.
    pub next_offer: usize,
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
            rounds: BTreeMap::new(),
            turned_away: BTreeSet::new(),
            line: Vec::new(),
            has_to_pump: false,
            remains: Remains::default(),
            replaced: BTreeSet::new(),
            next_offer: 0,
            scratch: Vec::new(),
        }
    }

    /// Snapshots under way.
    pub fn len(&self) -> usize {
        self.outgoing.len() + self.incoming.len()
    }

    /// The other shards of which one is arriving, and those that are in line in front of this one.
    pub fn ahead_of(&self, shard: ShardId) -> impl Iterator<Item = ShardId> {
        let is_let_in = self.incoming.get(&shard).is_some_and(|known| known.transfer == KNOCK);
        let line = self.line.iter().map(|&(waiting, _)| waiting);
        let in_front = line.take_while(move |&waiting| waiting != shard && !is_let_in);
        self.incoming.keys().copied().filter(move |&other| other != shard).chain(in_front)
    }

    /// Has a shard wait in line. What has come of an earlier snapshot of it will not be continued.
    pub fn line_up(&mut self, shard: ShardId) {
        self.discard(|other, _| other == shard);
        match self.line.iter_mut().find(|(waiting, _)| *waiting == shard) {
            Some((_, idle_ticks)) => *idle_ticks = 0,
            None => self.line.push((shard, 0)),
        }
    }

    /// Whether another snapshot may be sent to anybody.
    pub fn has_room(&self) -> bool {
        let windows_bytes: u64 = self.outgoing.iter().map(|transfer| transfer.window_bytes).sum();
        self.outgoing.len() < OUTGOING_MAX && windows_bytes < ALL_WINDOWS_BYTES
    }

    /// Whether one of this shard may be sent to this core.
    pub fn may_start(&self, shard: ShardId, to: Address) -> bool {
        let is_served = self.rounds.get(&to).is_some_and(|round| round.served.contains(&shard));
        !is_served && self.has_room_for(to)
    }

    /// Whether it may, and need not knock.
    pub fn is_welcome(&self, shard: ShardId, to: Address) -> bool {
        self.may_start(shard, to) && !self.turned_away.contains(&(shard, to))
    }

    fn has_room_for(&self, to: Address) -> bool {
        let mut long =
            self.outgoing.iter().filter(|transfer| transfer.window_bytes == WINDOW_BYTES);
        self.has_room() && !long.any(|transfer| transfer.address == to)
    }

    /// Asks whether a snapshot would be taken, if the last one was not. Says whether it has.
    pub fn knock(
        &self,
        shard: ShardId,
        to: ReplicaId,
        address: Address,
        outbox: &mut Outbox,
    ) -> bool {
        let must_knock = self.turned_away.contains(&(shard, address));
        if must_knock && let Some(frame) = outbox.frame(address, Lane::Bulk) {
            let (transfer, raft, bytes) = (KNOCK, &[], &[]);
            let chunk = SnapshotChunk { shard, transfer, to, offset: 0, total: 0, raft, bytes };
            frame.snapshot_chunk(&chunk);
        }
        must_knock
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
        if store_bytes >= WINDOW_BYTES {
            let round = self.rounds.entry(address).or_default();
            round.served.insert(shard);
            round.idle_ticks = 0;
        }
        self.next += 1;
        self.outgoing.push_back(Outgoing {
            transfer: self.next,
            shard,
            to,
            address,
            raft,
            opening,
            window_bytes: store_bytes.min(WINDOW_BYTES),
            window: Window::default(),
            is_read: false,
            idle_ticks: 0,
        });
    }

    /// Sends what the windows allow. `read` appends the next piece of a shard's store. Returns the
    /// transfers that ended because their store is being read no more.
    pub fn pump(
        &mut self,
        now: Nanos,
        outbox: &mut Outbox,
        mut read: impl FnMut(ShardId, &mut Vec<u8>, usize) -> SnapshotProgress,
    ) -> Vec<Ended> {
        let mut ended = Vec::new();
        let mut bytes = std::mem::take(&mut self.scratch);
        self.has_to_pump = false;
        self.outgoing.retain_mut(|transfer| {
            // However large the window has become, a turn stays short.
            let turn_end = transfer.window.sent() + WINDOW_BYTES;
            while !transfer.is_read && transfer.window.has_room() {
                if transfer.window.sent() >= turn_end {
                    self.has_to_pump = true;
                    break;
                }
                let Some(frame) = outbox.frame(transfer.address, Lane::Bulk) else { break };
                bytes.clear();
                bytes.append(&mut transfer.opening);
                let progress = read(transfer.shard, &mut bytes, CHUNK_BYTES);
                match progress {
                    SnapshotProgress::More => {}
                    SnapshotProgress::Done => transfer.is_read = true,
                    SnapshotProgress::Abandoned => {
                        transfer.is_read = true;
                        ended.push(transfer.ended(false));
                        return false;
                    }
                }
                let offset = transfer.window.sent();
                let end = offset + bytes.len() as u64;
                frame.snapshot_chunk(&SnapshotChunk {
                    shard: transfer.shard,
                    transfer: transfer.transfer,
                    to: transfer.to,
                    offset,
                    total: if transfer.is_read { end } else { 0 },
                    raft: if transfer.is_read { &transfer.raft } else { &[] },
                    bytes: &bytes,
                });
                transfer.window.send(end, now);
                if progress.was_sparse(bytes.len(), CHUNK_BYTES) {
                    // It moves, although there may be nothing to acknowledge.
                    transfer.idle_ticks = 0;
                    self.has_to_pump = true;
                    break;
                }
            }
            true
        });
        self.scratch = bytes;
        ended
    }

    /// Takes an acknowledgement; returns the transfer if that ended it.
    pub fn acknowledge(
        &mut self,
        now: Nanos,
        from: Address,
        shard: ShardId,
        ack: SnapshotAck,
    ) -> Option<Ended> {
        if ack == (SnapshotAck { transfer: KNOCK, received: 0 }) {
            self.turned_away.remove(&(shard, from));
        }
        let place = self.outgoing.iter().position(|transfer| {
            (transfer.transfer, transfer.shard, transfer.address) == (ack.transfer, shard, from)
        })?;
        let transfer = &mut self.outgoing[place];
        let is_done = transfer.is_read && ack.received == transfer.window.sent();
        if !is_done && ack.received != SnapshotAck::REFUSED {
            if transfer.window.acknowledge(ack.received, now) {
                transfer.idle_ticks = 0;
            }
            return None;
        }
        if !is_done && !transfer.window.has_answer() {
            self.turned_away.insert((shard, from));
        }
        self.outgoing.remove(place).map(|transfer| transfer.ended(is_done))
    }

    /// A receiver says that it works on a snapshot of the shard.
    pub fn hear_of(&mut self, shard: ShardId, from: Address) {
        for transfer in &mut self.outgoing {
            if transfer.is_read && (transfer.shard, transfer.address) == (shard, from) {
                transfer.idle_ticks = 0;
            }
        }
    }

    /// Counts a tick; returns transfers that are given up because nothing moves.
    pub fn tick(&mut self) -> Vec<Ended> {
        // A sender says nothing when it gives up, and may never send another.
        for incoming in self.incoming.values_mut() {
            incoming.idle_ticks += u32::from(incoming.raft.is_none());
        }
        self.discard(|_, incoming| {
            incoming.idle_ticks
                >= if incoming.transfer == KNOCK { KEPT_TICKS } else { 2 * STALL_TICKS }
        });
        self.line.iter_mut().for_each(|(_, idle_ticks)| *idle_ticks += 1);
        self.line.retain(|&(_, idle_ticks)| idle_ticks < KEPT_TICKS);
        self.remains.free_some();
        let mut rounds = std::mem::take(&mut self.rounds);
        rounds.retain(|&to, round| {
            round.idle_ticks += u32::from(self.has_room_for(to));
            round.idle_ticks < ASKING_TICKS
        });
        self.rounds = rounds;
        self.outgoing.iter_mut().for_each(|transfer| transfer.idle_ticks += 1);
        let has_stalled = |transfer: &Outgoing| transfer.idle_ticks >= STALL_TICKS;
        let stalled = self.outgoing.iter().filter(|transfer| has_stalled(transfer));
        self.turned_away.extend(stalled.map(|transfer| (transfer.shard, transfer.address)));
        self.give_up(has_stalled)
    }

    /// A link is gone; returns the transfers that ended with it.
    pub fn link_down(&mut self, address: Address) -> Vec<Ended> {
        self.discard(|_, incoming| incoming.from == address);
        self.rounds.remove(&address);
        self.turned_away.retain(|(_, other)| *other != address);
        self.give_up(|transfer| transfer.address == address)
    }

    /// The store of a shard is to be read no further; returns the transfer that was reading it.
    pub fn interrupt(&mut self, shard: ShardId) -> Vec<Ended> {
        self.give_up(|transfer| transfer.shard == shard && !transfer.is_read)
    }

    fn give_up(&mut self, is_meant: impl Fn(&Outgoing) -> bool) -> Vec<Ended> {
        let meant = self.outgoing.iter().filter(|transfer| is_meant(transfer));
        let ended = meant.map(|transfer| transfer.ended(false)).collect();
        self.outgoing.retain(|transfer| !is_meant(transfer));
        ended
    }

    fn discard(&mut self, is_meant: impl Fn(ShardId, &Incoming) -> bool) {
        let meant = self.incoming.extract_if(.., |&shard, incoming| is_meant(shard, incoming));
        meant.for_each(|(_, incoming)| self.remains.add_unfinished(incoming.restorer));
    }

    /// Takes a chunk, and returns what to acknowledge. The last is acknowledged when it is
    /// [finished](Self::finish_some).
    pub fn receive(
        &mut self,
        config: &CoreConfig,
        from: Address,
        chunk: &SnapshotChunk<'_>,
    ) -> Option<SnapshotAck> {
        let refusal = SnapshotAck::refusing(chunk.transfer);
        if chunk.offset == 0 {
            self.discard(|shard, _| shard == chunk.shard);
            self.line.retain(|&(waiting, _)| waiting != chunk.shard);
            self.incoming.insert(chunk.shard, Incoming::new(config, from, chunk));
        }
        // The rest of a former leader's transfer must not end that of the present one.
        let is_own = |known: &&mut Incoming| (known.transfer, known.from) == (chunk.transfer, from);
        let Some(incoming) = self.incoming.get_mut(&chunk.shard).filter(is_own) else {
            return Some(refusal);
        };
        let follows = incoming.received == chunk.offset && incoming.raft.is_none();
        if !follows || !incoming.feed(chunk.bytes) || ![0, incoming.received].contains(&chunk.total)
        {
            self.discard(|shard, _| shard == chunk.shard);
            return Some(refusal);
        }
        incoming.raft = (chunk.total != 0).then(|| chunk.raft.to_vec());
        incoming.raft.is_none().then_some(incoming.ack())
    }

    /// Whether a snapshot has arrived whole, and is not finished.
    #[inline]
    pub fn has_to_finish(&self) -> bool {
        self.incoming.values().any(|incoming| incoming.raft.is_some())
    }

    /// Whose those are, and from whom.
    pub fn finishing(&self) -> impl Iterator<Item = (ShardId, Address)> {
        let whole = self.incoming.iter().filter(|(_, incoming)| incoming.raft.is_some());
        whole.map(|(&shard, incoming)| (shard, incoming.from))
    }

    /// Whether the next turn has something to do at once.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.has_to_pump || self.has_to_finish()
    }

    /// Does a turn's share for those that have arrived. Returns the ones that are done with it.
    pub fn finish_some(&mut self) -> Vec<Finished> {
        let mut budget = FINISHED_KEYS_MAX;
        let done = self.incoming.extract_if(.., |_, incoming| {
            incoming.raft.is_some() && incoming.restorer.prepare(&mut budget)
        });
        let finish = |(shard, incoming): (ShardId, Incoming)| {
            let (from, ack) = (incoming.from, incoming.ack());
            Finished { shard, from, ack, arrived: incoming.finish() }
        };
        done.map(finish).collect()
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
            raft: None,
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

    fn ack(&self) -> SnapshotAck {
        SnapshotAck { transfer: self.transfer, received: self.received }
    }

    fn finish(self) -> Option<Arrived> {
        Some(Arrived {
            raft: self.raft?,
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
            let ack = transfers.receive(&config(), from, &chunk);
            assert_eq!(ack, Some(SnapshotAck { transfer: 3, received: offset + 1 }));
            let former = SnapshotChunk { transfer: 2, offset: 7, ..chunk };
            let refusal = transfers.receive(&config(), from, &former);
            assert_eq!(refusal, Some(SnapshotAck::refusing(2)), "and it ends nothing");
            (0..STALL_TICKS).for_each(|_| _ = transfers.tick());
        }
        (0..STALL_TICKS).for_each(|_| _ = transfers.tick());
        assert_eq!(transfers.len(), 0);
    }

    #[test]
    fn the_place_of_who_has_knocked_is_kept_for_a_while() {
        let mut transfers = Transfers::new(5);
        transfers.line_up(ShardId(0));
        let (shard, to, transfer) = (ShardId(0), ReplicaId(1), KNOCK);
        let knock =
            SnapshotChunk { shard, transfer, to, offset: 0, total: 0, raft: &[], bytes: &[] };
        let answer = transfers.receive(&config(), SENDER, &knock);
        assert_eq!(answer, Some(SnapshotAck { transfer, received: 0 }));
        for _ in 0..KEPT_TICKS {
            assert!(transfers.ahead_of(ShardId(1)).eq([shard]));
            transfers.line_up(ShardId(1));
            assert_eq!(transfers.ahead_of(shard).count(), 0);
            transfers.tick();
        }
        assert_eq!(transfers.len(), 0);
    }

    #[test]
    fn who_was_refused_first_is_first_in_line_while_it_goes_on_asking() {
        let mut transfers = Transfers::new(5);
        let [first, second, third] = [7, 3, 5].map(ShardId);
        [first, second, first].into_iter().for_each(|shard| transfers.line_up(shard));
        assert_eq!(transfers.ahead_of(first).count(), 0);
        for _ in 0..KEPT_TICKS {
            transfers.line_up(second);
            assert!(transfers.ahead_of(third).eq([first, second]));
            transfers.tick();
        }
        assert!(transfers.ahead_of(third).eq([second]));
    }

    const SENDER: Address = Address { node: NodeId(2), core: CoreIndex(0) };

    /// A store with so many values of so many bytes, and a core that has got all chunks of it.
    fn sent(config: &CoreConfig, keys: u64, value_bytes: usize) -> (Store, Transfers) {
        let raised = StoreSettings { bytes_max: 64 << 20, ..StoreSettings::of(config) };
        let mut store = Store::new(raised);
        for number in 1..=keys {
            let operation = Operation::Set {
                value: &vec![7; value_bytes],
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
        let mut transfers = Transfers::new(5);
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
            let ack = transfers.receive(config, SENDER, &chunk);
            assert_eq!(ack.map(|ack| ack.received), (!is_last).then_some(received));
        }
        (store, transfers)
    }

    fn digest_of(finished: Option<Finished>) -> Option<u64> {
        Some(finished?.arrived?.store.digest())
    }

    #[test]
    fn a_shard_whose_limit_was_raised_is_taken_over_all_the_same() {
        let config = CoreConfig { shard_bytes_max: 1 << 20, ..config() };
        let (store, mut transfers) = sent(&config, 10_000, 1_000);
        assert_eq!(digest_of(transfers.finish_some().pop()), Some(store.digest()));
    }

    #[test]
    fn a_store_with_many_keys_is_finished_in_several_turns() {
        let (store, mut transfers) = sent(&config(), 7 * FINISHED_KEYS_MAX as u64 / 2, 1);
        for _ in 0..3 {
            assert!(transfers.finish_some().is_empty() && transfers.has_to_finish());
        }
        assert_eq!(digest_of(transfers.finish_some().pop()), Some(store.digest()));
        assert!(!transfers.has_to_finish());
    }

    #[test]
    fn a_store_that_takes_long_to_be_finished_is_given_up_at_neither_end() {
        let (store, mut receiver) = sent(&config(), 10, 1);
        let (mut sender, here) = (Transfers::new(7), Address { node: NodeId(1), ..SENDER });
        sender.start(ShardId(0), ReplicaId(1), here, Vec::new(), Vec::new(), 10);
        sender.outgoing[0].is_read = true;
        for _ in 0..3 * STALL_TICKS {
            receiver.tick();
            assert!(receiver.finishing().eq([(ShardId(0), SENDER)]));
            sender.hear_of(ShardId(0), here);
            assert_eq!(sender.tick(), []);
        }
        assert_eq!(digest_of(receiver.finish_some().pop()), Some(store.digest()));
    }

    #[test]
    fn a_walk_that_only_passes_over_entries_goes_on_in_the_next_turn() {
        let here = Address { node: NodeId(1), ..SENDER };
        let mut outbox = Outbox::new(here, 1, config().placement, 64 << 10);
        outbox.link_up(SENDER, 1);
        let mut transfers = Transfers::new(7);
        transfers.start(ShardId(0), ReplicaId(1), SENDER, Vec::new(), vec![1], 1 << 30);
        let mut pieces = 0;
        let last = 2 * STALL_TICKS;
        for turns in 1..=last {
            transfers.pump(Nanos(0), &mut outbox, |_, _, _| {
                pieces += 1;
                if pieces < last { SnapshotProgress::More } else { SnapshotProgress::Done }
            });
            assert_eq!((pieces, transfers.is_due()), (turns, turns < last));
            assert_eq!(transfers.tick(), [], "it has not stalled");
        }
    }

    #[test]
    fn a_store_that_came_in_vain_is_freed_in_several_ticks() {
        let (_, mut transfers) = sent(&config(), 100_000, 64);
        transfers.link_down(SENDER);
        let ticks = (1..100).find(|_| transfers.tick().is_empty() && transfers.remains.is_empty());
        assert!(ticks.is_some_and(|ticks| ticks > 4), "{ticks:?}");
    }
}
