//! Who is a member, and who leads: replacing restarted replicas, ranked elections, handing over.
//!
//! Members change one at a time, by simple changes: a restarted node's former replica goes first,
//! then the new one comes as a learner, and becomes a voter when it has caught up. In between the
//! group has one voter fewer, and tolerates as much as it did with a dead one. So one that clients
//! keep at a distance becomes a voter too, unless the others would have to wait for it then.
//!
//! There is no central balancer: each leader that is not the preferred one hands over by itself,
//! and so does one whose core is [slow](super::giving_way) or [lacks a link](super::bridging).

use raft::eraftpb::{ConfChange, ConfChangeType, Message, MessageType};
use raft::{ProgressState, StateRole};

use super::arrears::Arrears;
use super::bridging::FollowerLinks;
use super::giving_way::{FollowerDelays, HANGS};
use super::{Courier, Replica};
use crate::contract::Event;
use crate::defect::{self, Defect};
use crate::ids::{NodeId, ReplicaId, Term};

/// A learner that lacks at most so many entries is promoted; a preferred leader, handed over to.
pub(super) const CAUGHT_UP_ENTRIES: u64 = 256;
/// Ticks for which the preferred leader must be caught up before it is handed the shard (2 s).
const STABLE_TICKS: u32 = 40;
/// Ticks after which a learner that is sent entries and stays behind is promoted anyway (2 s).
const LEARNING_TICKS_MAX: u32 = 40;
/// Ticks between two heartbeats (100 ms): each costs an idle core a message per follower.
pub(super) const HEARTBEAT_TICKS: u32 = 2;
/// Heartbeats that a leader sends within an election timeout, at least, if that has so many ticks.
const HEARTBEATS_PER_ELECTION: usize = 3;
/// A node that was not heard of for more ticks is handed no leadership.
pub(super) const SILENT_TICKS_MAX: u32 = 2 * HEARTBEAT_TICKS;
/// Ticks without a word after which a leader says that a node is not there (1 s): ten heartbeats.
pub(super) const ABSENT_TICKS_MIN: u32 = 10 * HEARTBEAT_TICKS;
/// Terms in a row without a leader that have the usual election timeout: votes may have been split.
const HASTY_TERMS: u8 = 2;
/// How often it is doubled behind them, at most.
pub(super) const DOUBLINGS_MAX: u8 = 2;

/// Ticks between two heartbeats where followers campaign after `election_ticks` without one.
pub(super) fn heartbeat_ticks(election_ticks: usize) -> usize {
    (election_ticks / HEARTBEATS_PER_ELECTION).clamp(1, HEARTBEAT_TICKS as usize)
}

/// The last term without a leader.
#[derive(Debug, Default)]
pub(super) struct Campaign {
    term: Term,
    /// The ticks that were drawn for it.
    lot: usize,
    /// How many such terms there were in a row, with this one.
    fruitless_terms: u8,
    /// For how long the replica has been a candidate in it; as its leader, what is left of that.
    ticks: u8,
}

impl Replica {
    /// Ticks since the node of a member was last heard of.
    pub(super) fn silence_of(&self, id: u64) -> u32 {
        self.rank_of(id).map_or(u32::MAX, |rank| self.silent_ticks[rank])
    }

    /// Notes that `node` is empty and asks to be taken in as `id`.
    pub fn note_join(&mut self, node: NodeId, id: ReplicaId) {
        let conf = self.log.conf_state();
        let is_member = conf.voters.contains(&id.0) || conf.learners.contains(&id.0);
        let belongs = id.node() == node && node != self.me.node() && self.nodes.contains(&node);
        self.joins.retain(|(known, _)| *known != node);
        if self.leads() && belongs && !is_member {
            self.joins.push((node, id));
        }
    }

    /// Ranked successors instead of a lottery: the distance to the last leader decides who
    /// campaigns first, late enough that others no longer hold the old leader for alive.
    ///
    /// Replicas that remember different leaders may have the same rank, and would split the votes
    /// for ever. Therefore, once a term has passed without a leader, it is a lottery after all.
    ///
    /// An election takes two writes of the log, one behind the other. If disks are too slow for
    /// that, each term ends before its votes come, and makes the writes that hold up the next. So
    /// the timeout doubles after some terms in vain; not for pre-votes, which may come at any time.
    pub(super) fn election_timeout_ticks(&mut self, is_draining: bool) -> usize {
        let term = Term(self.raw.raft.term);
        if self.raw.raft.leader_id != 0 || term <= self.last_led_term {
            return self.ranked_timeout_ticks(is_draining);
        }
        if self.campaign.term != term {
            let lot = (self.lottery.next() % (2 * self.replication as u64 + 2)) as usize;
            let fruitless_terms = self.campaign.fruitless_terms.saturating_add(1);
            self.campaign = Campaign { term, lot, fruitless_terms, ticks: 0 };
        }
        let doublings = self.campaign.fruitless_terms.saturating_sub(HASTY_TERMS);
        let ticks = match is_draining {
            true => self.ranked_timeout_ticks(true),
            false => self.election_ticks + self.campaign.lot,
        };
        match self.raw.raft.state {
            StateRole::PreCandidate => ticks,
            _ => ticks << doublings.min(DOUBLINGS_MAX),
        }
    }

    fn ranked_timeout_ticks(&self, is_draining: bool) -> usize {
        let distance = match self.last_leader_rank {
            None => self.steps_between(0, self.rank),
            Some(leader) => match self.steps_between(leader, self.rank) {
                0 => self.replication,
                distance => distance,
            },
        };
        let distance = if is_draining { self.replication } else { distance };
        // It would serve nobody before it has applied all that it holds.
        let distance = distance + if self.is_late() { self.replication } else { 0 };
        self.election_ticks + 2 * distance
    }

    /// How far it is from one rank to another, in the direction in which leaders take over.
    fn steps_between(&self, from: usize, to: usize) -> usize {
        let (from, to) = if self.is_succeeded_backwards { (to, from) } else { (from, to) };
        (to + self.replication - from) % self.replication
    }

    /// Before a tick of raft-rs. Followers answer a new leader behind a write of their logs, as
    /// they have answered the candidate: so it is given as much more time to hear of a majority as
    /// its campaign has taken. No lease rests on that time.
    pub(super) fn tick_campaign(&mut self) {
        let raft = &mut self.raw.raft;
        self.campaign.ticks = match raft.state {
            StateRole::Candidate => self.campaign.ticks.saturating_add(1),
            StateRole::Leader if self.campaign.ticks > 0 && !raft.commit_to_current_term() => {
                raft.election_elapsed = 0;
                self.campaign.ticks - 1
            }
            _ => 0,
        };
    }

    /// Replaces restarted nodes' former replicas by their new ones, and removes damaged ones, one
    /// change at a time. `avoid` lists nodes that are about to stop.
    pub(super) fn tick_membership(&mut self, avoid: &[NodeId]) {
        if self.raw.raft.has_pending_conf() || self.raw.raft.lead_transferee.is_some() {
            return;
        }
        let conf = self.log.conf_state();
        let last = self.raw.raft.raft_log.last_index();
        let learning_ticks = std::mem::take(&mut self.learning_ticks);
        for &learner in &conf.learners {
            let is_fed = self.is_heard(learner)
                && self
                    .raw
                    .raft
                    .prs()
                    .get(learner)
                    .is_some_and(|progress| progress.state == ProgressState::Replicate);
            if is_fed {
                self.learning_ticks = learning_ticks.saturating_add(1);
            }
            // One more than an even number makes no majority larger.
            let is_overdue = is_fed
                && learning_ticks >= LEARNING_TICKS_MAX
                && conf.voters.len().is_multiple_of(2);
            let caught_up = self.raw.raft.prs().get(learner).is_some_and(|progress| {
                progress.state == ProgressState::Replicate
                    && progress.matched + CAUGHT_UP_ENTRIES >= last
            });
            // One that had everything when its link broke is probed until something is written.
            if caught_up || is_overdue || self.keeps_up(learner) {
                self.propose_change(ConfChangeType::AddNode, learner);
                return;
            }
        }
        // Who asked again before its admission was applied here is a member by now; to add it as a
        // learner once more would take its vote away.
        let is_member =
            |id: &ReplicaId| conf.voters.contains(&id.0) || conf.learners.contains(&id.0);
        self.joins.retain(|(_, id)| !is_member(id));
        let Some(&(node, id)) = self.joins.first() else {
            return self.remove_who_can_be_spared(avoid);
        };
        let members = conf.voters.iter().chain(&conf.learners);
        let stale = members.copied().find(|&m| ReplicaId(m).node() == node && m != id.0);
        if let Some(stale) = stale {
            self.propose_change(ConfChangeType::RemoveNode, stale);
        } else {
            self.joins.remove(0);
            self.propose_change(ConfChangeType::AddLearnerNode, id.0);
        }
    }

    pub(super) fn propose_change(&mut self, change_type: ConfChangeType, id: u64) {
        let mut change = ConfChange { node_id: id, ..ConfChange::default() };
        change.set_change_type(change_type);
        // A dropped proposal is made again at a later tick.
        let _ = self.raw.propose_conf_change(Vec::new(), change);
    }

    /// Notes that its member on `node` is there, although it says nothing in Raft.
    pub fn hear_of(&mut self, node: NodeId) {
        if let Some(rank) = self.nodes.iter().position(|known| *known == node) {
            self.silent_ticks[rank] = 0;
        }
    }

    /// Whether it has not heard of its member on `node` for long.
    pub fn misses(&self, node: NodeId) -> bool {
        let rank = self.nodes.iter().position(|known| *known == node && node != self.me.node());
        rank.is_some_and(|rank| self.silent_ticks[rank] > super::SILENT_TICKS_MAX)
    }

    /// Hands the leadership to the preferred leader once it has been caught up for a while, or to
    /// another when this node is slow or about to stop.
    pub(super) fn tick_preference(
        &mut self,
        avoid: &[NodeId],
        is_draining: bool,
        courier: &mut Courier<'_>,
    ) {
        if self.raw.raft.lead_transferee.is_some() {
            return;
        }
        if is_draining {
            // One that is late or slow still serves sooner than one that has to be elected.
            let is_quick = |id| courier.delay.is_quick(self.follower_delays.of(id));
            // One whose disk hangs would fall silent over its own vote, and the shard would have
            // lost its leader and its reads for nothing.
            let can_vote = |&id: &u64| self.follower_delays.of(id) < HANGS;
            let successors = self.successors(avoid).filter(can_vote);
            let target = successors.min_by_key(|&id| (!self.applies_in_time(id), !is_quick(id)));
            if let Some(target) = target {
                self.hand_over(target);
            }
            return;
        }
        let is_leaving = self.bridge(avoid, courier)
            || self.give_way(avoid, courier)
            || self.end_term_without_lease(avoid, courier);
        if is_leaving || self.rank == 0 || avoid.contains(&self.nodes[0]) {
            self.stable_ticks = 0;
            return;
        }
        match self.caught_up_voter(self.nodes[0]).filter(|&id| self.is_fit_to_lead(id, courier)) {
            None => self.stable_ticks = 0,
            Some(preferred) => {
                // Delays are noisy: neither a good moment decides, nor a bad one.
                let told = self.follower_delays.of(preferred);
                self.stable_ticks = match courier.delay.is_matched_by(told) {
                    true => self.stable_ticks + 1,
                    false => self.stable_ticks.saturating_sub(1),
                };
                if self.stable_ticks >= STABLE_TICKS {
                    self.stable_ticks = 0;
                    courier.delay.give_back(told);
                    self.hand_over(preferred);
                }
            }
        }
    }

    /// Hands over where a successor was told to take over and has not, so that reads get a lease
    /// again. Returns whether it does.
    fn end_term_without_lease(&mut self, avoid: &[NodeId], courier: &Courier<'_>) -> bool {
        let term = Term(self.raw.raft.term);
        if !self.lease.is_missed(term) {
            return false;
        }
        // Another leader would begin a snapshot anew, and has kept less of the log.
        let catches_up = |id: u64| id != self.me.0 && self.is_heard(id) && !self.keeps_up(id);
        if self.raw.raft.prs().iter().any(|(&id, _)| catches_up(id)) {
            return false;
        }
        let is_fit = |&id: &u64| {
            self.is_fit_to_lead(id, courier)
                && courier.delay.is_matched_by(self.follower_delays.of(id))
        };
        let Some(successor) = self.successors(avoid).find(is_fit) else { return false };
        // The wait begins anew also if this one is never told.
        self.lease.forgo(term);
        self.hand_over(successor);
        true
    }

    /// Whether a voter would serve at once, and reach all whom this replica reaches.
    pub(super) fn is_fit_to_lead(&self, id: u64, courier: &Courier<'_>) -> bool {
        self.applies_in_time(id) && self.is_as_well_linked(id, courier.outbox)
    }

    /// The other voters that could lead at once: the preferred leader, and those who succeed it.
    pub(super) fn successors(&self, avoid: &[NodeId]) -> impl Iterator<Item = u64> {
        // From the first rank, the steps to a rank are also the rank behind so many steps.
        let nodes = (0..self.replication).map(|steps| self.nodes[self.steps_between(0, steps)]);
        let others = nodes.filter(|node| *node != self.me.node() && !avoid.contains(node));
        others.filter_map(|node| self.caught_up_voter(node))
    }

    /// Asks raft-rs to hand the leadership to `id`, once that has all entries.
    pub(super) fn hand_over(&mut self, id: u64) {
        self.raw.transfer_leader(id);
    }

    /// Looks at a message that is about to leave. From the one on that tells another to take over,
    /// that may lead in the next term at any moment, elected by votes that no lease holds back.
    /// A handover that fails before has done no harm, and may be followed by a long term.
    #[inline]
    pub fn note_departure(&mut self, message: &Message) {
        if message.msg_type == MessageType::MsgTimeoutNow as i32
            && !defect::is(Defect::LeaseAfterTimeoutNow)
        {
            self.lease.forgo(Term(self.raw.raft.term));
        }
    }

    /// The voter on `node`, if it is heard of, keeps up and is sound. One whose disk stands still
    /// lacks what is old, however little that is. One that is swamped would not be sent the rest.
    pub(super) fn caught_up_voter(&self, node: NodeId) -> Option<u64> {
        let conf = self.log.conf_state();
        conf.voters.iter().copied().find(|&id| {
            ReplicaId(id).node() == node
                && self.keeps_up(id)
                && !self.is_known_damaged(id)
                && self.arrears.of(id) != Arrears::Swamped
        })
    }

    pub(super) fn applies_in_time(&self, id: u64) -> bool {
        self.arrears.of(id) == Arrears::None
    }

    /// An operator's wish: hands the leadership to `node`, and says whether that can be tried.
    pub fn transfer_to(&mut self, node: NodeId) -> bool {
        match self.caught_up_voter(node) {
            Some(id) if self.leads() => {
                self.hand_over(id);
                true
            }
            _ => false,
        }
    }

    pub(super) fn note_membership(&mut self, courier: &mut Courier<'_>) {
        let is_voter = self.is_voter();
        if is_voter && !self.was_voter {
            courier.event(Event::Promoted(self.shard));
        }
        self.was_voter = is_voter;
    }

    /// Notices that this replica took or left office, and gives back what it can no longer do.
    pub(super) fn note_office(&mut self, courier: &mut Courier<'_>) {
        let term = Term(self.raw.raft.term);
        if self.raw.raft.leader_id != 0 {
            self.last_leader_rank = self.rank_of(self.raw.raft.leader_id);
            (self.last_led_term, self.campaign.fruitless_terms) = (term, 0);
        }
        let leads = self.leads();
        if let Some(led) = self.led_term
            && (!leads || led != term)
        {
            self.led_term = None;
            courier.event(Event::LostLeadership(self.shard, led));
            self.give_back(courier);
        }
        // An office won and lost within one turn is not noticed above, but may have taken commands.
        if !leads && (!self.gathered.is_empty() || self.reads.has_unbarred()) {
            self.give_back(courier);
        }
        if leads && self.led_term.is_none() {
            self.led_term = Some(term);
            self.stable_ticks = 0;
            // Followers say nothing to each other: only from now on does a long silence mean
            // anything. Who has said nothing yet is handed no leadership all the same.
            for ticks in &mut self.silent_ticks {
                *ticks = (*ticks).min(SILENT_TICKS_MAX + 1);
            }
            self.joins.clear();
            self.follower_delays = FollowerDelays::default();
            self.follower_links = FollowerLinks::default();
            self.pacing.forgive();
            courier.event(Event::BecameLeader(self.shard, term));
        }
    }
}
