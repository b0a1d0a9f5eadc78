//! The tick of a core: the one occasion on which it visits all of its shards, but for those
//! that are [calm](super::calm).
//!
//! Raft's timeouts are counted in ticks, and the deadlines of requests are looked at in them, so
//! that nothing needs a timer of its own. A tick writes and applies nothing: it leaves each replica
//! to the turn that it is part of.
//!
//! Invariant: a tick is due one full tick after the last one was *delivered*. After a pause the
//! engine ticks once, never in a burst, so that a stalled process deposes nobody on waking up.

use super::calm::Calm;
use super::frames::Message;
use super::homes::{Home, Member, send_formation};
use super::replica::{ArrearsLimit, SpareLogBytes};
use super::warming::Warming;
use super::{ANNOUNCE_TICKS, Core};
use crate::contract::{Event, Now, Outputs};
use crate::defect::{self, Defect};
use crate::ids::{Address, Nanos, NodeId, ShardId};

/// Ticks for which a node that said it was about to stop gets no leaderships (10 s). Stopping takes
/// less; if it has not stopped by then, it hands over what it gets.
const DRAINING_TICKS_MAX: u32 = 200;
/// Ticks for which a newcomer asks to be taken in without hearing of the shard (2 s).
const FORSAKEN_TICKS: u32 = 40;
/// Ticks between two requests of a newcomer to be taken in.
const PROBE_TICKS: u32 = 4;

impl Core {
    /// Ticks if it is time to, and samples the core's [delay](super::delay) likewise.
    pub(super) fn tick_when_due(&mut self, now: Now, outputs: &mut Outputs) {
        if now.monotonic >= self.delay.due() {
            self.delay.sample(now.monotonic, self.journal.take_write_time(now.monotonic));
        }
        let next_tick = *self.next_tick.get_or_insert(now.monotonic);
        if now.monotonic >= next_tick {
            self.tick(now, outputs);
            let delivered = match defect::is(Defect::TickBurst) {
                true => next_tick,
                false => now.monotonic,
            };
            self.next_tick = Some(Nanos(delivered.0 + self.config.tick.0));
        }
    }

    /// Lets the next turn send `to` a frame that it answers whatever it holds.
    pub fn ask_for_sign_of_life(&mut self, to: Address) {
        self.router.probe(ShardId(0), to);
    }

    /// Nothing is heard of `node`. The outages of the shards that it has led count from now, so
    /// that no request has to find that out for each of them.
    pub fn miss(&mut self, node: NodeId) {
        self.router.miss(node, &self.outbox);
    }

    /// One tick of every replica on this core.
    fn tick(&mut self, now: Now, outputs: &mut Outputs) {
        self.ticks = self.ticks.wrapping_add(1);
        self.forget_drained();
        self.delay.hangs = self.journal.hangs();
        let mut avoid = self.draining.clone();
        // A core whose disk does not answer leads no better than one that is about to stop.
        if self.journal.is_stalled() && !avoid.contains(&self.own.node) {
            avoid.push(self.own.node);
        }
        let late = self.admission.late_before(now.monotonic);
        let clogged = self.router.owing_left_reads(late);
        let mut visited = std::mem::take(&mut self.shards_of_turn);
        let mut log_bytes = self.pass_calm_by(now.monotonic, &avoid, &clogged, &mut visited);
        let mut warming = Warming::new(self, visited.iter().copied()).with_stores().with_calm();
        let mut spare = std::mem::take(&mut self.spare_log_bytes);
        let (arrears_limit, mut arrears_bytes, mut stuck_bytes) = (self.arrears_limit, 0, 0);
        for &shard in &visited {
            warming.advance(self);
            if let Some(replica) = self.replica_mut(shard) {
                replica.note_clogged(&clogged);
                if replica.owes(late) {
                    self.admission.note_late(self.own.node, now.monotonic);
                }
            }
            self.tick_one(now, shard, &avoid, outputs);
            self.tick_formation(shard);
            self.tick_care(now, shard, outputs);
            if let Some(replica) = self.replica_mut(shard) {
                log_bytes += replica.share_log_bytes(&mut spare);
                arrears_bytes += replica.tick_arrears(arrears_limit);
                stuck_bytes += replica.stuck_bytes();
            }
        }
        visited.clear();
        self.shards_of_turn = visited;
        self.tick_transfers();
        let store_bytes = self.store_bytes();
        self.spare_log_bytes = SpareLogBytes::of(store_bytes, log_bytes);
        self.limit_arrears(arrears_bytes, store_bytes, outputs);
        self.pace_scrubbing(store_bytes);
        // A checkpoint holds what is not applied as well, be it committed or not.
        self.tick_journal(store_bytes + (arrears_bytes + stuck_bytes) as u64, &mut outputs.events);
        self.router.owing(late).for_each(|node| self.admission.note_late(node, now.monotonic));
        self.router.tick(&self.outbox, &mut self.verdicts);
        self.router.expire(now.monotonic, &mut self.verdicts);
        self.siblings.expire(now.monotonic, &mut self.verdicts);
        self.deliver_verdicts(outputs);
        self.recall_unanswered(now, outputs);
        self.router.stir_all();
        self.admission.tick(now.monotonic);
        self.outbox.tick(now.monotonic);
        if self.ticks.is_multiple_of(ANNOUNCE_TICKS) {
            self.announce_all();
        }
    }

    /// Decides by which limit the replicas judge their arrears in the next tick.
    fn limit_arrears(&mut self, arrears_bytes: usize, store_bytes: u64, outputs: &mut Outputs) {
        let (bytes_min, replicas) = (self.config.arrears_bytes_min, self.inhabited.len());
        let limit = ArrearsLimit::of(arrears_bytes, bytes_min, store_bytes, replicas);
        if limit.is_exceeded() && !self.arrears_limit.is_exceeded() {
            outputs.events.push(Event::Swamped { arrears_bytes });
        }
        self.arrears_limit = limit;
    }

    /// A node that stopped comes back without its intention. Its link says so, but its last words
    /// may arrive after that.
    fn forget_drained(&mut self) {
        let ticks = self.ticks;
        self.draining_since.retain(|&(node, since)| {
            let is_recent = ticks.wrapping_sub(since) < DRAINING_TICKS_MAX;
            if !is_recent {
                self.draining.retain(|&draining| draining != node);
            }
            is_recent
        });
    }

    fn tick_one(&mut self, now: Now, shard: ShardId, avoid: &[NodeId], outputs: &mut Outputs) {
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        match &mut home.member {
            Member::Outsider(outsider) => {
                let mut mail = Vec::new();
                let verdict = outsider.tick(now.wall, &mut |to, message| mail.push((to, message)));
                self.post_formation(shard, mail);
                self.take_verdict(now, shard, verdict, outputs);
            }
            Member::Replica(replica) => {
                replica.allow_snapshots(self.transfers.has_room());
                if replica.is_installing() {
                    self.tell_installing(shard);
                }
                self.with_replica(shard, outputs, |replica, courier| {
                    replica.tick(now, avoid, courier);
                });
                self.tick_newcomer(shard, outputs);
            }
        }
    }

    /// Until it is a voter, a newcomer goes on asking to be taken in.
    fn tick_newcomer(&mut self, shard: ShardId, outputs: &mut Outputs) {
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        let Home { member: Member::Replica(replica), id, .. } = home else { return };
        if self.ticks.is_multiple_of(PROBE_TICKS) && replica.wants_in() {
            let probe = Message::Probe(shard, *id);
            for node in self.config.placement.replicas(shard) {
                if node != self.config.node {
                    send_formation(&mut self.outbox, shard, node, &probe);
                }
            }
        }
        let is_forsaken = replica.is_untouched()
            && home.unheard_ticks >= FORSAKEN_TICKS
            && !defect::is(Defect::ForsakenForEver);
        home.unheard_ticks = home.unheard_ticks.saturating_add(1);
        if is_forsaken {
            // Whoever had the shard has lost its memory too, perhaps. This replica starts over as
            // if its node had restarted, under a new id, so that the shard can be formed anew.
            home.start_over(&self.config, shard, &mut self.random, &mut self.transfers.remains);
            self.forget_leaders(shard, outputs);
        }
    }

    /// What the stores on this core come to, in accounted bytes.
    pub(super) fn store_bytes(&self) -> u64 {
        let homes =
            self.inhabited.iter().filter_map(|shard| self.homes[usize::from(shard.0)].as_ref());
        homes.map(Home::store_bytes).sum()
    }

    fn announce_all(&mut self) {
        for place in 0..self.inhabited.len() {
            let shard = self.inhabited[place];
            if self.calm(shard).map_or_else(|| self.leads(shard), Calm::leads) {
                self.announce(shard, self.router.view(shard));
            }
        }
    }
}
