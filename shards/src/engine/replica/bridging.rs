//! Where two members cannot reach each other and a third reaches both, the third one leads.
//!
//! Raft is content with a leader that has a majority. The member that is cut off from it would get
//! no entries, and its clients no answers, for as long as that lasts: nothing is forwarded twice.
//! So followers tell to which members they have links, and a leader that lacks one hands over to a
//! follower that has more (ADR 75).
//!
//! A follower tells that only when something is amiss: it lacks a link itself, or hears from a
//! member that is not its leader, which is one that looks for votes or wants to be taken in. It
//! travels in `priority` of the answers to heartbeats, which has no other use there. Nodes of
//! earlier versions tell nothing and ignore it, so they are given no shard for this reason.
//!
//! Invariants: a shard only goes to a member with all the links of its leader and more, and is not
//! given to one with fewer for another reason, so it does not go around. A leader judges by what it
//! has heard in its present office.

use raft::eraftpb::{Message, MessageType};

use super::office::ABSENT_TICKS_MIN;
use super::{Courier, Replica};
use crate::contract::Event;
use crate::engine::outbox::Outbox;
use crate::ids::{NodeId, ReplicaId};

/// Ticks for which a follower has to have more links (2 s). Those to a node that has started come
/// up one after the other.
const LASTING_TICKS: u32 = 40;
/// Election timeouts within which a member without a leader asks for votes again.
const ASKING_TIMEOUTS: usize = 3;

/// The members that a core has links to, and its own: a bit for each rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reach(i64);

impl Reach {
    fn of(by_rank: impl Iterator<Item = bool>) -> Reach {
        Reach((0..i64::BITS).zip(by_rank).fold(0, |bits, (rank, is)| bits | i64::from(is) << rank))
    }

    fn covers(self, other: Reach) -> bool {
        other.0 & !self.0 == 0
    }
}

/// What a leader knows of the links of its followers.
#[derive(Debug, Default)]
pub(super) struct FollowerLinks {
    /// Those that have told any: mostly none.
    told: Vec<(NodeId, Reach)>,
    /// For how long one of them has had more than the leader.
    outdone_ticks: u32,
}

impl FollowerLinks {
    /// Whether no follower misses anything, and a tick has seen that.
    pub fn is_blank(&self) -> bool {
        self.told.is_empty() && self.outdone_ticks == 0
    }

    fn of(&self, follower: u64) -> Option<Reach> {
        let told = self.told.iter().find(|(by, _)| *by == ReplicaId(follower).node());
        told.map(|&(_, reach)| reach)
    }
}

impl Replica {
    fn reach(&self, outbox: &Outbox) -> Reach {
        Reach::of(self.nodes.iter().map(|&node| outbox.reaches(outbox.home(self.shard, node))))
    }

    /// Ticks of silence after which a member is not taken to be there. Leaders go by the same as
    /// followers, or a shard would be handed back for a silence that is not yet told.
    fn absent_ticks(&self) -> u32 {
        ABSENT_TICKS_MIN.max((ASKING_TIMEOUTS * self.election_ticks) as u32)
    }

    /// Adds its links to a message which is about to leave, if that has a place for them and
    /// something is amiss.
    #[inline]
    pub fn tell_links(&self, outbox: &Outbox, message: &mut Message) {
        if message.msg_type == MessageType::MsgHeartbeatResponse as i32
            && self.has_links_to_tell(outbox, message.to)
        {
            message.priority = self.reach(outbox).0;
        }
    }

    /// Whether it lacks a link, or has lately heard from another member than `leader`.
    pub(super) fn has_links_to_tell(&self, outbox: &Outbox, leader: u64) -> bool {
        let (leader, lately) = (ReplicaId(leader).node(), self.absent_ticks());
        let is_asked = (self.nodes.iter().zip(&self.silent_ticks))
            .any(|(&node, &ticks)| node != leader && node != self.me.node() && ticks < lately);
        is_asked || (self.reach(outbox).0.count_ones() as usize) < self.nodes.len()
    }

    /// A leader takes them from a message that has come from one of the shard's nodes.
    pub(super) fn hear_links(&mut self, message: &Message) {
        if message.msg_type == MessageType::MsgHeartbeatResponse as i32
            && message.term == self.raw.raft.term
        {
            let (by, told) = (ReplicaId(message.from).node(), &mut self.follower_links.told);
            told.retain(|(other, _)| *other != by);
            told.extend((message.priority != 0).then_some((by, Reach(message.priority))));
        }
    }

    /// Whether a follower has links to all members that this leader hears, as far as is known. One
    /// that stands still keeps the links that it had, and makes no new ones.
    pub(super) fn is_as_well_linked(&self, follower: u64, outbox: &Outbox) -> bool {
        let Some(told) = self.follower_links.of(follower) else { return true };
        let is_heard = |ticks: &u32| *ticks < self.absent_ticks();
        let heard = Reach::of(self.silent_ticks.iter().map(is_heard));
        told.covers(Reach(self.reach(outbox).0 & heard.0))
    }

    /// Once per tick of a leader: hands the shard to a follower that has long had more links.
    /// Returns whether it does. `avoid` lists nodes that are about to stop.
    pub(super) fn bridge(&mut self, avoid: &[NodeId], courier: &mut Courier<'_>) -> bool {
        let outdone_ticks = std::mem::take(&mut self.follower_links.outdone_ticks);
        if self.follower_links.told.is_empty() {
            return false;
        }
        let own = self.reach(courier.outbox);
        let has_more = |told: Reach| told != own && told.covers(own);
        if !self.follower_links.told.iter().any(|&(_, told)| has_more(told)) {
            return false;
        }
        self.follower_links.outdone_ticks = outdone_ticks.saturating_add(1);
        if outdone_ticks < LASTING_TICKS {
            return false;
        }
        let is_fit = |&id: &u64| {
            self.follower_links.of(id).is_some_and(has_more) && self.applies_in_time(id)
        };
        let Some(successor) = self.successors(avoid).find(is_fit) else { return false };
        self.follower_links.outdone_ticks = 0;
        self.hand_over(successor);
        courier.event(Event::Bridged(self.shard, ReplicaId(successor).node()));
        true
    }
}
