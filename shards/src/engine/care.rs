//! The care for replicas whose memory may have failed: a core looks at its stores for damage, hands
//! around what its replicas say of each other, and gives up the one that was removed.
//!
//! Scrubbing is paid in small pieces: each turn may look at a few tens of kibibytes, as many as the
//! rate has allowed since the last, so that nobody waits long behind one. A core that has nothing
//! else to do asks for turns of its own while it is within a store. Small stores are looked at more
//! slowly, since to read them again and again would cost time and caches for nothing.

use bytes::Bytes;
use raft::eraftpb::MessageType;

use super::frames::{Message, Wish};
use super::recover::ASTRAY_TICKS;
use super::{Core, Home, Member};
use crate::contract::{CareCounts, Event, Finding, Lane, Now, Outputs};
use crate::ids::{Address, Nanos, NodeId, ReplicaId, ShardId, Term};
use crate::store::ScrubProgress;

/// Bytes looked at in one turn, at most.
const SLICE_BYTES: u64 = 64 << 10;
/// What it costs to look whether a store has anything, in such bytes. A core with hundreds of empty
/// stores does not visit all of them in every tick.
const VISIT_BYTES: u64 = 4 << 10;
/// Ticks between two questions of a quarantined replica (200 ms).
const STANDING_TICKS: u32 = 4;

/// How far a core's look at its stores has come.
#[derive(Debug)]
pub(super) struct Scrubber {
    /// Which of the shards that live here comes next.
    next: usize,
    /// Bytes that may be looked at.
    credit: u64,
    /// Until when credit was given.
    credited: Nanos,
    /// Bytes to look at per second, as of the last tick.
    rate: u64,
    /// When the next turn is due for scrubbing's sake.
    pub(super) due: Nanos,
}

impl Default for Scrubber {
    fn default() -> Self {
        Scrubber { next: 0, credit: 0, credited: Nanos(0), rate: 0, due: Nanos(u64::MAX) }
    }
}

/// Whether a message is one of those that a leader gets for each that it sends.
fn is_answer(message: &raft::eraftpb::Message) -> bool {
    let kind = message.msg_type();
    matches!(kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
}

impl Core {
    /// What this core has found out about the state of its replicas.
    pub fn care_counts(&self) -> CareCounts {
        self.care
    }

    /// Once per tick: sets the pace by what the stores on this core come to.
    pub(super) fn pace_scrubbing(&mut self, store_bytes: u64) {
        let visits = self.inhabited.len() as u64 * VISIT_BYTES;
        let whole = u128::from(store_bytes + visits) * 1_000_000_000;
        let unhurried = whole / u128::from(self.config.scrub_pass_min.0.max(1));
        self.scrubber.rate = unhurried.min(u128::from(self.config.scrub_bytes_per_second)) as u64;
    }

    /// Looks at as much of the stores as the rate allows.
    pub(super) fn scrub(&mut self, now: Now, outputs: &mut Outputs) {
        let rate = self.scrubber.rate;
        let tick = self.config.tick.0;
        let bytes_in = |nanos: u64| (u128::from(rate) * u128::from(nanos) / 1_000_000_000) as u64;
        let passed = now.monotonic.0.saturating_sub(self.scrubber.credited.0).min(tick);
        let slice = SLICE_BYTES.min(bytes_in(tick));
        let credit = self.scrubber.credit + bytes_in(passed);
        let time_for = |bytes: u64| bytes.saturating_mul(1_000_000_000).div_ceil(rate.max(1));
        if rate == 0 || credit < slice.max(1) {
            // The rate has fallen with the stores, and the core would not rest until it is enough.
            if self.scrubber.due <= now.monotonic {
                self.scrubber.due =
                    Nanos(now.monotonic.0 + time_for(slice.saturating_sub(credit).max(1)));
            }
            return;
        }
        self.scrubber.credited = now.monotonic;
        let mut left = slice;
        // Where no store had more than could be looked at, the next turn is soon enough.
        let mut is_through = true;
        for _ in 0..self.inhabited.len() {
            let shard = self.inhabited[self.scrubber.next];
            let Some(bytes) = self.scrub_one(now, shard, left, outputs) else {
                self.care.scrubbed_bytes += left;
                is_through = false;
                break;
            };
            self.care.scrubbed_bytes += bytes.min(left);
            self.scrubber.next = (self.scrubber.next + 1) % self.inhabited.len();
            left = left.saturating_sub(bytes.max(VISIT_BYTES));
            if left == 0 {
                // Otherwise a quiet core would end no more than one store in each tick.
                is_through = slice == bytes_in(tick);
                break;
            }
        }
        self.scrubber.credit = if is_through { 0 } else { (credit - slice).min(bytes_in(tick)) };
        self.scrubber.due = match is_through {
            true => Nanos(u64::MAX),
            false => Nanos(now.monotonic.0 + time_for(slice)),
        };
    }

    /// Looks at `bytes_max` of a shard's store. Returns how many were left to look at, if the end
    /// of its store was reached.
    fn scrub_one(
        &mut self,
        now: Now,
        shard: ShardId,
        bytes_max: u64,
        outputs: &mut Outputs,
    ) -> Option<u64> {
        let Some(replica) = self.replica_mut(shard).filter(|replica| !replica.has_damaged_store())
        else {
            return Some(0);
        };
        match replica.scrub(bytes_max as usize) {
            ScrubProgress::More => None,
            ScrubProgress::Intact => {
                let bytes = replica.store().bytes().min(bytes_max);
                self.care.scrub_passes += 1;
                Some(bytes)
            }
            ScrubProgress::Damaged => {
                self.care.damages += 1;
                self.with_replica(shard, outputs, |replica, courier| {
                    replica.quarantine(now.monotonic, Finding::Damage, courier)
                });
                self.install_again(shard);
                self.mark_dirty(shard);
                Some(0)
            }
        }
    }

    /// An installation under way has begun by saying that its store is sound.
    fn install_again(&mut self, shard: ShardId) {
        if let Some(Some(Home { member: Member::Replica(replica), .. })) =
            self.homes.get_mut(usize::from(shard.0))
            && replica.is_installing()
        {
            replica.install(&mut self.journal);
        }
    }

    /// Takes a Raft message; one that shows that the replica has forgotten something, or that the
    /// others have, ends its service.
    pub(super) fn take_raft(
        &mut self,
        now: Now,
        from: NodeId,
        shard: ShardId,
        message: Option<(raft::eraftpb::Message, Bytes)>,
        outputs: &mut Outputs,
    ) {
        let Some((message, last_data)) = message else { return };
        let Some(replica) = self.replica_mut(shard) else { return };
        if let Some(finding) = replica.what_is_forgotten(from, &message) {
            self.with_replica(shard, outputs, |replica, courier| {
                replica.quarantine(now.monotonic, finding, courier)
            });
            self.mark_dirty(shard);
        } else if let Some(index) = replica.contradicted_at(from, &message) {
            // It is not rebuilt: no other replica has those writes (ADR 100).
            let reason = format!(
                "its leader, node {from}, lacks the committed entry {index}: nodes have lost what \
                 they had acknowledged, as where old copies of data directories were put back"
            );
            self.with_replica(shard, outputs, |replica, courier| replica.stop(reason, courier));
            self.mark_dirty(shard);
        } else {
            let is_answer = is_answer(&message);
            // Most answers come when a majority has answered already: nothing follows from them.
            if replica.receive(from, message, last_data) && (!is_answer || replica.has_ready()) {
                self.mark_dirty(shard);
            }
        }
    }

    /// Takes what others say about the state of replicas.
    pub(super) fn take_care(
        &mut self,
        now: Now,
        from: Address,
        message: &Message<'_>,
        outputs: &mut Outputs,
    ) {
        match *message {
            Message::Compare(shard, leader, index) => {
                self.with_replica(shard, outputs, |replica, courier| {
                    replica.take_comparison(from, leader, index, courier);
                });
            }
            Message::Digest(shard, id, index, digest) => {
                if let Some(replica) = self.replica_mut(shard) {
                    replica.take_digest(from.node, id, index, digest);
                }
            }
            Message::Odd(shard, id, index, digest) => {
                self.with_replica(shard, outputs, |replica, courier| {
                    replica.take_odd(now.monotonic, from.node, (id, index, digest), courier);
                });
                self.mark_dirty(shard);
            }
            Message::Standing(shard, standing) => {
                if let Some(replica) = self.replica_mut(shard) {
                    replica.take_standing(from, standing);
                    // It may have left office.
                    self.mark_dirty(shard);
                }
            }
            Message::Removed(shard, id, term) => {
                self.take_removed(from.node, (shard, id, term), outputs);
            }
            _ => {}
        }
    }

    /// This core's replica is a member no more, and what it holds is of no use to anybody.
    fn take_removed(
        &mut self,
        from: NodeId,
        (shard, id, term): (ShardId, ReplicaId, Term),
        outputs: &mut Outputs,
    ) {
        let is_peer = from != self.config.node && self.config.placement.rank(shard, from).is_some();
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        // It never was a member there, and what it holds may be the only copy that is left.
        if let Some(stranger) = home.stranger.filter(|stranger| stranger.node == from) {
            if !stranger.is_over && !std::mem::replace(&mut home.has_told_of_stranger, true) {
                outputs.events.push(Event::Foreign(shard, from));
            }
            return;
        }
        let Some(replica) = self.replica_mut(shard) else { return };
        // What was said in its term was believed by others. If it left in a later one than the
        // leader's, nobody would believe the leader any more: that one has to come to its term.
        let is_late = replica.term() > term || replica.leads();
        if !is_peer || replica.id() != id || replica.formation().is_none() || is_late {
            return;
        }
        let epoch = replica.formation().map(|formation| formation.epoch);
        let found_at = replica.quarantined_at();
        self.with_replica(shard, outputs, |replica, courier| replica.retire(courier));
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        home.rebuilding_since = found_at.or(home.rebuilding_since);
        home.start_over(&self.config, shard, &mut self.random, &mut self.transfers.remains);
        if let Some(epoch) = epoch {
            home.hear_of(epoch);
        }
        outputs.events.push(Event::GivenUp(shard));
    }

    /// Once per tick: a replica asks about itself, and one that was rebuilt is noticed.
    pub(super) fn tick_care(&mut self, now: Now, shard: ShardId, outputs: &mut Outputs) {
        let Some(Some(Home {
            member: Member::Replica(replica),
            astray_ticks,
            rebuilding_since,
            ..
        })) = self.homes.get_mut(usize::from(shard.0))
        else {
            return;
        };
        if replica.is_voter()
            && let Some(since) = rebuilding_since.take()
        {
            self.care.rebuilt += 1;
            let lasted = Nanos(now.monotonic.0.saturating_sub(since.0));
            outputs.events.push(Event::Rebuilt(shard, lasted));
        }
        let is_astray = *astray_ticks >= ASTRAY_TICKS;
        let Some(standing) = replica.standing(is_astray) else { return };
        let every = match standing.wish {
            Wish::Membership => ASTRAY_TICKS,
            Wish::Replacement | Wish::ReplacementLater => STANDING_TICKS,
        };
        if !self.ticks.is_multiple_of(every) {
            return;
        }
        for node in self.config.placement.replicas(shard).filter(|&node| node != self.own.node) {
            let to = self.outbox.home(shard, node);
            if let Some(frame) = self.outbox.frame(to, Lane::Turn) {
                frame.standing(shard, standing);
            }
        }
    }
}
