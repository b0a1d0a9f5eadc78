//! The homes of shards on a core: who lives there, and how a replica comes to be a member.
//!
//! A home holds an outsider, which has nothing and asks around, or a replica. `formation.rs`
//! decides what an outsider says and when it becomes a replica; here its messages are sent, behind
//! what the log must have first, and the replica is put in its place.

use super::calm::{Calm, Resident};
use super::formation::{Outsider, Verdict};
use super::frames::Message;
use super::journal::Waiting;
use super::outbox::Outbox;
use super::replica::Replica;
use super::{Core, SplitMix};
use crate::contract::{CoreConfig, Event, Health, Lane, LeaderView, Now, Outputs};
use crate::defect::{self, Defect};
use crate::ids::{Address, Nanos, NodeId, ReplicaId, ShardId};
use crate::store::Remains;
use crate::wal::{RecoveredReplica, ReplicaRecord, Stage};

/// A shard's replica on this core, in one of the stages of its life.
#[derive(Debug)]
pub(super) enum Member {
    /// It has nothing, and asks around.
    Outsider(Outsider),
    /// It takes part in the group, or waits to be taken in.
    Replica(Resident),
}

/// A node whose replica belongs to another formation than the one here, and has no say about it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stranger {
    pub(super) node: NodeId,
    /// Whether a recovery has taken the place of that one, which it is going to hear.
    pub(super) is_over: bool,
}

/// A shard whose home is this core.
#[derive(Debug)]
pub(super) struct Home {
    pub(super) id: ReplicaId,
    pub(super) member: Member,
    pub(super) is_dirty: bool,
    /// Whether its next entry waits for the end of the write that is under way.
    pub(super) is_held: bool,
    /// Whether it waits until it may go on removing what is due or above the limit.
    pub(super) is_removing: bool,
    /// What the core last told others of this replica's leader.
    pub(super) told: LeaderView,
    /// Ticks since a newcomer last heard that there is a shard.
    pub(super) unheard_ticks: u32,
    /// Ticks since a member last knew a leader.
    pub(super) astray_ticks: u32,
    /// The newest epoch of a formation heard of; zero for none.
    pub(super) heard_epoch: u64,
    /// Who has named a formation last, if that was a foreign one.
    pub(super) stranger: Option<Stranger>,
    /// Whether it was said that a stranger leads the shard.
    pub(super) has_told_of_stranger: bool,
    /// When something was found wrong with the replica that was given up here, until another has
    /// become a voter in its place.
    pub(super) rebuilding_since: Option<Nanos>,
}

impl Home {
    pub(super) fn outsider(config: &CoreConfig, shard: ShardId, random: &mut SplitMix) -> Self {
        let incarnation = random.next();
        let incarnation = if defect::is(Defect::OldIdAfterWipe) { 1 } else { incarnation };
        let id = ReplicaId::new(config.node, incarnation);
        let nodes = config.placement.replicas(shard).collect();
        Home {
            id,
            member: Member::Outsider(Outsider::new(shard, id, nodes)),
            is_dirty: false,
            is_held: false,
            is_removing: false,
            told: LeaderView::default(),
            unheard_ticks: 0,
            astray_ticks: 0,
            heard_epoch: 0,
            stranger: None,
            has_told_of_stranger: false,
            rebuilding_since: None,
        }
    }

    /// Begins anew, with nothing and under a new id. Its store goes to `remains`.
    pub(super) fn start_over(
        &mut self,
        config: &CoreConfig,
        shard: ShardId,
        random: &mut SplitMix,
        remains: &mut Remains,
    ) {
        let (heard_epoch, rebuilding_since) = (self.heard_epoch, self.rebuilding_since);
        let anew = Home { heard_epoch, rebuilding_since, ..Home::outsider(config, shard, random) };
        std::mem::replace(self, anew).leave(remains);
    }

    /// Ends. Its store goes to `remains`.
    pub(super) fn leave(self, remains: &mut Remains) {
        if let Member::Replica(replica) = self.member {
            remains.add(replica.into_replica().into_store());
        }
    }

    /// Takes a replica in, in place of whoever was here.
    pub(super) fn house(&mut self, replica: Replica) {
        self.member = Member::Replica(Resident::new(replica));
        self.astray_ticks = 0;
    }

    /// Its replica, which is calm no longer then.
    #[inline]
    pub(super) fn replica_mut(&mut self) -> Option<&mut Replica> {
        let Member::Replica(replica) = &mut self.member else { return None };
        Some(replica)
    }

    /// Lets something stand in for its replica, which [may be calm](Replica::may_be_calm), unless
    /// ticks have something to see to in the home.
    #[cold]
    pub(super) fn begin_calm(&mut self, ticks_max: u32, outbox: &Outbox) {
        if let Member::Replica(resident) = &mut self.member
            && self.astray_ticks == 0
            && self.rebuilding_since.is_none()
        {
            resident.begin_calm(ticks_max, outbox);
        }
    }

    /// What stands in for its replica, while that is calm.
    #[inline]
    pub(super) fn calm(&self) -> Option<&Calm> {
        let Member::Replica(resident) = &self.member else { return None };
        resident.calm()
    }

    #[inline]
    pub(super) fn calm_mut(&mut self) -> Option<&mut Calm> {
        let Member::Replica(resident) = &mut self.member else { return None };
        resident.calm_mut()
    }

    /// Bytes that its store holds.
    pub(super) fn store_bytes(&self) -> u64 {
        match (self.calm(), &self.member) {
            (Some(calm), _) => calm.store_bytes,
            (None, Member::Replica(replica)) => replica.store().bytes(),
            (None, Member::Outsider(_)) => 0,
        }
    }

    /// Whether the replica is what it should be.
    pub(super) fn health(&self) -> Health {
        match (&self.member, self.rebuilding_since) {
            (Member::Replica(replica), _) if replica.is_quarantined() => Health::Quarantined,
            (_, Some(_)) => Health::Rebuilding,
            (_, None) => Health::Sound,
        }
    }
}

impl Home {
    /// Goes on with what the log knows of the replica.
    pub(super) fn resume(
        &mut self,
        config: &CoreConfig,
        now: Now,
        shard: ShardId,
        known: RecoveredReplica,
    ) {
        self.id = known.record.id;
        self.member = match known.record.stage {
            Stage::Outsider(promised) => {
                let nodes = config.placement.replicas(shard).collect();
                Member::Outsider(Outsider::resume(shard, self.id, nodes, promised))
            }
            Stage::Member(_) | Stage::Newcomer => {
                Member::Replica(Resident::new(Replica::resume(config, now, shard, known)))
            }
        };
    }
}

impl Core {
    /// Lets one of the shards in which more is to be removed propose an entry for that alone.
    pub(super) fn allow_removal(&mut self, now: Nanos) {
        let Some(shard) = self.work.take_removal(now) else { return };
        if let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) {
            home.is_removing = false;
            if let Member::Replica(replica) = &mut home.member {
                replica.allow_removal();
            }
        }
        self.mark_dirty(shard);
    }

    pub(super) fn take_formation(
        &mut self,
        now: Now,
        from: Address,
        shard: ShardId,
        message: Message<'_>,
        outputs: &mut Outputs,
    ) {
        if let Message::Formed(_, formation) = &message {
            self.take_newer_formation(from.node, shard, formation, outputs);
        } else if let Message::Probe(..) = message
            && let Some(follower) = self.replica_mut(shard).filter(|replica| !replica.leads())
        {
            // It may not reach the leader, who is told of it, and has no votes to ask for.
            follower.hear_of(from.node);
        }
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        let outbox = &mut self.outbox;
        let mut mail = Vec::new();
        let verdict = match &mut home.member {
            Member::Outsider(outsider) => {
                outsider.receive(from.node, message, &mut |to, answer| mail.push((to, answer)))
            }
            Member::Replica(replica) => {
                if let Message::Probe(_, id) = message {
                    if let Some(formation) = replica.formation_to_tell() {
                        let formed = Message::Formed(shard, formation.clone());
                        send_formation(outbox, shard, from.node, &formed);
                    }
                    replica.note_join(from.node, id);
                }
                if let Message::Formed(..) = message {
                    home.unheard_ticks = 0;
                }
                Verdict::Wait
            }
        };
        self.post_formation(shard, mail);
        self.take_verdict(now, shard, verdict, outputs);
    }

    /// Sends an outsider's messages. Those that rest on its promise leave when that is durable.
    pub(super) fn post_formation(&mut self, shard: ShardId, mail: Vec<(NodeId, Message<'static>)>) {
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        for (to, message) in mail {
            let binds = matches!(message, Message::Prepare(..) | Message::Promise(..));
            if let Member::Outsider(outsider) = &home.member
                && let Some(promised) = outsider.promised()
                && let Some(writer) = self.journal.writer()
                && binds
            {
                let stage = Stage::Outsider(promised.clone());
                writer.replica(shard, &ReplicaRecord { id: home.id, stage });
                self.journal.wait(Waiting::Formation(shard, to, message));
            } else {
                send_formation(&mut self.outbox, shard, to, &message);
            }
        }
    }

    pub(super) fn take_verdict(
        &mut self,
        now: Now,
        shard: ShardId,
        verdict: Verdict,
        outputs: &mut Outputs,
    ) {
        if matches!(verdict, Verdict::Form(_)) {
            self.forget_leaders(shard, outputs);
        }
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        // Nobody waits for what is logged here: it lies before all that the replica will log.
        let replica = match verdict {
            Verdict::Wait => return,
            Verdict::Form(formation) => {
                outputs.events.push(Event::Formed(shard));
                let replica = Replica::found(&self.config, now, shard, home.id, formation);
                // What a store begins with is in its snapshots alone. A node that starts with other
                // settings one day must not replay the log with those.
                self.journal.begin_with_founder(shard, &replica);
                replica
            }
            Verdict::Join => {
                outputs.events.push(Event::Joining(shard));
                if let Some(writer) = self.journal.writer() {
                    writer.replica(shard, &ReplicaRecord { id: home.id, stage: Stage::Newcomer });
                }
                Replica::join(&self.config, now, shard, home.id)
            }
        };
        home.house(replica);
        home.unheard_ticks = 0;
        self.mark_dirty(shard);
    }
}

pub(super) fn send_formation(
    outbox: &mut Outbox,
    shard: ShardId,
    node: NodeId,
    message: &Message<'_>,
) {
    let to = outbox.home(shard, node);
    if let Some(frame) = outbox.frame(to, Lane::Turn) {
        frame.formation(message);
    }
}
