//! What stands in for a replica that has nothing to do.
//!
//! Most shards have nothing to do most of the time. To visit a replica costs far more than its tick
//! or a heartbeat does, since it has left the processor's caches. So one that ends a turn with
//! nothing under way leaves a [`Calm`] in its home, which counts the ticks, and sends, answers and
//! hears the heartbeats that tell nothing new (ADR 58, ADR 103). It decides nothing: a timeout, a
//! leader's count of its majority and any other message are for the replica.
//!
//! Invariants:
//! - Nothing changes a replica before it was handed what it has missed: see [`Resident`].
//! - It is then as if it had been there. It votes and campaigns no earlier, which a
//!   [lease](super::lease) rests on, and no later. Nobody outside the core can tell a difference.
//! - It does without a bounded number of ticks in a row. What [`Replica::may_be_calm`] forgets
//!   comes late by that much, and not never. The simulator notices that where its seeds have the
//!   case (`tests/sim/calm.rs`); a rare one needs a test of its own.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use raft::eraftpb::{Message, MessageType};

use super::Core;
use super::homes::Home;
use super::outbox::Outbox;
use super::raft_messages::Plain;
use super::replica::{Replica, tell_delay};
use crate::contract::{Lane, Outputs};
use crate::ids::{Index, Millis, Nanos, NodeId, ReplicaId, ShardId, Term};

/// A leader with more followers is never calm.
pub const PARTNERS_MAX: usize = 2;

const HEARTBEAT: i32 = MessageType::MsgHeartbeat as i32;
const ANSWER: i32 = MessageType::MsgHeartbeatResponse as i32;

/// A replica in its home. Whoever borrows it mutably ends its calm; who only looks sees it as it
/// was when that began.
#[derive(Debug)]
pub(super) struct Resident {
    replica: Box<Replica>,
    calm: Option<Calm>,
}

impl Resident {
    pub fn new(replica: Replica) -> Self {
        Resident { replica: Box::new(replica), calm: None }
    }

    pub fn into_replica(self) -> Box<Replica> {
        self.replica
    }

    #[inline]
    pub fn calm(&self) -> Option<&Calm> {
        self.calm.as_ref()
    }

    #[inline]
    pub fn calm_mut(&mut self) -> Option<&mut Calm> {
        self.calm.as_mut()
    }

    /// Right behind a turn of a replica that [may be calm](Replica::may_be_calm).
    pub fn begin_calm(&mut self, ticks_max: u32, outbox: &Outbox) {
        self.calm = Some(self.replica.calm(ticks_max, outbox));
    }

    #[cold]
    fn end_calm(&mut self) {
        if let Some(calm) = self.calm.take() {
            self.replica.end_calm(&calm);
        }
    }
}

impl Deref for Resident {
    type Target = Replica;

    #[inline]
    fn deref(&self) -> &Replica {
        &self.replica
    }
}

impl DerefMut for Resident {
    #[inline]
    fn deref_mut(&mut self) -> &mut Replica {
        if self.calm.is_some() {
            self.end_calm();
        }
        &mut self.replica
    }
}

/// What a core knows of a calm replica without a look at it, and what that has missed.
#[derive(Debug)]
pub struct Calm {
    /// What its store holds, in accounted bytes.
    pub store_bytes: u64,
    /// What its log counts for.
    pub log_bytes: usize,
    pub me: ReplicaId,
    pub term: Term,
    /// Where its log ends. All of that is committed and applied.
    pub commit: Index,
    /// The first entry that a member lacks, as heartbeats tell it.
    pub lacked_from: Index,
    pub part: Part,
    /// Its leader, or its followers.
    pub partners: [Option<Partner>; PARTNERS_MAX],
    /// A tick that would leave one of them silent for longer is for the replica.
    pub silent_ticks_max: u32,
    pub skipped_ticks: u32,
    pub skipped_ticks_max: u32,
    /// Whether this turn has to send each partner a heartbeat, or the answer to one.
    pub owes: bool,
}

/// Whether a calm replica follows or leads.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    Follower {
        /// Whether its answers have nothing to tell of its links.
        answers_plainly: bool,
    },
    Leader {
        heartbeat_ticks: u32,
        /// How many of them have passed since the last heartbeat.
        elapsed_ticks: u32,
        /// From when on its shard's time may call for an entry.
        until: Nanos,
    },
}

/// Whom a calm replica exchanges heartbeats with.
#[derive(Clone, Copy, Debug)]
pub struct Partner {
    pub id: ReplicaId,
    pub silent_ticks: u32,
    /// Whether the replica has missed a message of it.
    pub is_heard: bool,
    /// The delay that the last of them has told.
    pub delay: Millis,
}

impl Partner {
    pub fn new(id: ReplicaId, silent_ticks: u32) -> Self {
        Partner { id, silent_ticks, is_heard: false, delay: Millis(0) }
    }
}

impl Calm {
    #[inline]
    pub fn leads(&self) -> bool {
        matches!(self.part, Part::Leader { .. })
    }

    /// Whether the usual heartbeats pass the replica by, and not only ticks.
    #[inline]
    pub fn takes_heartbeats(&self) -> bool {
        !matches!(self.part, Part::Follower { answers_plainly: false })
    }

    /// Counts a tick in the replica's place, if that can do without. Returns whether it can.
    pub fn skip_tick(&mut self, now: Nanos) -> bool {
        let is_overdue = |partner: &Partner| partner.silent_ticks >= self.silent_ticks_max;
        if self.skipped_ticks >= self.skipped_ticks_max
            || self.partners.iter().flatten().any(is_overdue)
            || matches!(self.part, Part::Leader { until, .. } if until <= now)
        {
            return false;
        }
        self.skipped_ticks += 1;
        self.partners.iter_mut().flatten().for_each(|partner| partner.silent_ticks += 1);
        if let Part::Leader { heartbeat_ticks, elapsed_ticks, .. } = &mut self.part {
            *elapsed_ticks = (*elapsed_ticks + 1) % *heartbeat_ticks;
            self.owes |= *elapsed_ticks == 0;
        }
        true
    }

    /// Takes a message from `from`'s node if it is a partner's heartbeat, or answer to one, that
    /// tells nothing new and is no round of reads. Returns whether it was.
    pub fn hear(&mut self, from: NodeId, message: &Plain<'_>) -> bool {
        let is_expected = match self.part {
            Part::Follower { answers_plainly } => {
                (message.msg_type, message.reject_hint) == (HEARTBEAT, self.lacked_from.0)
                    && answers_plainly
                    && !self.owes
            }
            // The other two fields tell of arrears and of lateness.
            Part::Leader { .. } => {
                (message.msg_type, message.reject_hint, message.index) == (ANSWER, 0, 0)
            }
        };
        let is_usual = is_expected
            && (message.to, message.term, message.commit)
                == (self.me.0, self.term.0, self.commit.0)
            && ReplicaId(message.from).node() == from
            && message.is_bare();
        let sender = self.partners.iter_mut().flatten().find(|it| it.id.0 == message.from);
        let Some(sender) = sender.filter(|_| is_usual) else { return false };
        (sender.silent_ticks, sender.is_heard, sender.delay) = (0, true, Millis(message.log_term));
        self.owes |= !self.leads();
        true
    }

    /// The last message that was heard of `partner`, as far as it matters.
    pub fn message_of(&self, partner: &Partner) -> Message {
        let message = self.message(!self.leads(), partner.id, self.me);
        Message { log_term: partner.delay.0, ..message }
    }

    fn message(&self, is_heartbeat: bool, from: ReplicaId, to: ReplicaId) -> Message {
        Message {
            msg_type: if is_heartbeat { HEARTBEAT } else { ANSWER },
            from: from.0,
            to: to.0,
            term: self.term.0,
            commit: self.commit.0,
            reject_hint: if is_heartbeat { self.lacked_from.0 } else { 0 },
            ..Message::default()
        }
    }
}

impl Core {
    /// What stands in for the replica of `shard` on this core, if anything does.
    #[inline]
    pub(super) fn calm(&self, shard: ShardId) -> Option<&Calm> {
        self.homes.get(usize::from(shard.0))?.as_ref()?.calm()
    }

    /// Counts the tick for replicas that can do without it, and adds the other shards to `visited`.
    /// Returns what the logs of the former count for, in bytes. `avoid` lists the nodes that are
    /// about to stop, and `clogged` those that are late with reads which followers have left them.
    pub(super) fn pass_calm_by(
        &mut self,
        now: Nanos,
        avoid: &[NodeId],
        clogged: &BTreeSet<NodeId>,
        visited: &mut Vec<ShardId>,
    ) -> usize {
        // On a swamped core every follower has to say that it is late.
        let followers_may_skip = !self.arrears_limit.is_exceeded() && clogged.is_empty();
        let leaders_may_skip = followers_may_skip && avoid.is_empty() && !self.delay.gives_away();
        let may_skip =
            |calm: &&mut Calm| if calm.leads() { leaders_may_skip } else { followers_may_skip };
        let mut log_bytes = 0;
        for place in 0..self.inhabited.len() {
            let shard = self.inhabited[place];
            let calm = self.homes[usize::from(shard.0)].as_mut().and_then(Home::calm_mut);
            match calm.filter(may_skip).and_then(|calm| calm.skip_tick(now).then_some(&*calm)) {
                Some(calm) => {
                    log_bytes += calm.log_bytes;
                    if !calm.leads() {
                        continue;
                    }
                }
                None => visited.push(shard),
            }
            self.mark_dirty(shard);
        }
        log_bytes
    }

    /// Ends the turn in the place of a calm replica, unless the core has something to tell that.
    /// Returns whether it has.
    #[cold]
    pub(super) fn end_calm_turn(&mut self, shard: ShardId, outputs: &mut Outputs) -> bool {
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return false };
        let (view, outbox) = (home.told, &mut self.outbox);
        let Some(calm) = home.calm_mut() else { return false };
        let is_linked = |node| outbox.reaches(outbox.home(shard, node));
        let is_usual = match calm.leads() {
            true => self.transfers.has_room(),
            false => self.config.placement.replicas(shard).all(is_linked),
        };
        if !is_usual {
            return false;
        }
        if std::mem::take(&mut calm.owes) {
            for partner in calm.partners.iter().flatten() {
                let mut message = calm.message(calm.leads(), calm.me, partner.id);
                tell_delay(&self.delay, &mut message);
                let to = outbox.home(shard, partner.id.node());
                if let Some(frame) = outbox.frame(to, Lane::Turn) {
                    frame.raft(shard, &message);
                }
            }
        }
        home.is_dirty = self.work.end_part(shard);
        if self.router.observe_own(shard, view) {
            self.publish(shard, outputs);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{settle, three_cores};
    use super::*;

    const SHARD: ShardId = ShardId(0);

    #[test]
    fn a_calm_follower_sees_each_tick_at_which_its_leader_is_late_with_reads_of_other_shards() {
        let (mut engines, leader, now) = three_cores();
        let clogged = BTreeSet::from([engines[leader].own.node]);
        let follower = &mut engines[(leader + 1) % 3];
        let mut visited = Vec::new();
        follower.pass_calm_by(now.monotonic, &[], &BTreeSet::new(), &mut visited);
        assert_eq!(visited, []);
        follower.pass_calm_by(now.monotonic, &[], &clogged, &mut visited);
        assert_eq!(visited, [SHARD]);
    }

    #[test]
    fn a_calm_leader_is_told_that_there_is_no_room_for_another_snapshot() {
        let (mut engines, leader, _) = three_cores();
        let (to, engine) = (engines[(leader + 1) % 3].own, &mut engines[leader]);
        assert!(engine.end_calm_turn(SHARD, &mut Outputs::default()));
        for other in (1..=100).map(ShardId) {
            engine.transfers.start(other, ReplicaId::new(to.node, 1), to, vec![], vec![], 0);
        }
        assert!(!engine.end_calm_turn(SHARD, &mut Outputs::default()));
    }

    #[test]
    fn a_core_that_has_forgotten_the_leader_of_a_calm_shard_knows_it_by_the_next_heartbeat() {
        let (mut engines, _, mut now) = three_cores();
        let view = engines[0].router.view(SHARD);
        // To look for damage would end their calm.
        engines.iter_mut().for_each(|engine| engine.config.scrub_bytes_per_second = 0);
        for _ in 0..10 {
            engines.iter_mut().for_each(|engine| engine.router.forget_leaders(SHARD));
            for _ in 0..2 {
                now.monotonic.0 += engines[0].config.tick.0;
                settle(&mut engines, now);
            }
            assert!(engines.iter().all(|engine| engine.router.view(SHARD) == view));
        }
    }
}
