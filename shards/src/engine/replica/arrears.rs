//! What a follower has acknowledged and not applied, and what its leader makes of that.
//!
//! To take an entry costs far less than to apply it. A node with less processor time than the
//! others therefore acknowledges everything in time, and its leaders would never learn that its
//! memory fills with entries, or that it could not serve for seconds if it were to lead. So each of
//! its answers says how it stands ([`Arrears`]). That travels in `reject_hint`, for which answers
//! that reject nothing have no other use; nodes of earlier versions say zero, and ignore it.
//!
//! A follower that is *late* campaigns last, and is not handed its shard back. One that is
//! *swamped* is sent no entries, and is from then on like one behind a slow link: it is [waited
//! for](super::pacing) a little, and gets a snapshot if it lacks too much (ADR 56).
//!
//! Nothing here decides what is true: no acknowledgement is held back, and no vote.
//!
//! Invariant: only committed entries count, which a follower applies without hearing from anybody.
//! So whoever is swamped ceases to be, and says so when it answers the next heartbeat.

use raft::eraftpb::{Message, MessageType};

use super::{KEEPS_UP_TICKS, Replica};
use crate::ids::Index;

/// The arrears of a core may be one byte for so many that its stores hold.
const STORE_SHARE: u64 = 4;

/// How a follower stands with applying.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Arrears {
    #[default]
    None = 0,
    /// Something that was committed [`KEEPS_UP_TICKS`] ago is not applied, or its core has more to
    /// apply than it may.
    Late = 1,
    /// The latter, and this replica has more than its part of that.
    Swamped = 2,
}

impl Arrears {
    fn of_hint(hint: u64) -> Self {
        match hint {
            0 => Arrears::None,
            2 => Arrears::Swamped,
            _ => Arrears::Late,
        }
    }
}

/// What a replica knows of its own arrears, and of those of its followers.
#[derive(Debug)]
pub(super) struct ArrearsBook {
    /// As of the last tick.
    own: Arrears,
    /// The commit index at each of the latest ticks, the oldest first.
    committed_at_ticks: [Index; KEEPS_UP_TICKS],
    /// The end of the log that it has come back with. To refuse entries while that is replayed
    /// would only make it need a snapshot.
    recovered: Index,
    /// Followers whose last answer told of any.
    followers: Vec<(u64, Arrears)>,
}

impl ArrearsBook {
    /// Whether it has none, and this was the commit index at all the ticks that it remembers.
    pub fn is_level(&self, committed: Index) -> bool {
        self.own == Arrears::None && self.committed_at_ticks[0] == committed
    }

    /// For a replica whose log ends here when it starts.
    pub fn new(recovered: Index) -> Self {
        let committed_at_ticks = [Index(0); KEEPS_UP_TICKS];
        ArrearsBook { own: Arrears::None, committed_at_ticks, recovered, followers: Vec::new() }
    }

    /// What a follower has said last.
    #[inline]
    pub fn of(&self, follower: u64) -> Arrears {
        let told = self.followers.iter().find(|(id, _)| *id == follower);
        told.map_or(Arrears::None, |(_, arrears)| *arrears)
    }
}

fn is_assent(message: &Message) -> bool {
    use MessageType::{MsgAppendResponse, MsgHeartbeatResponse};
    matches!(message.msg_type(), MsgAppendResponse | MsgHeartbeatResponse) && !message.reject
}

/// Bytes of arrears beyond which a replica is swamped, if its core has too many.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArrearsLimit(Option<usize>);

impl ArrearsLimit {
    /// On a core with these stores and replicas, which may have `bytes_min` in any case.
    pub fn of(arrears_bytes: usize, bytes_min: usize, store_bytes: u64, replicas: usize) -> Self {
        let bytes_max = bytes_min.max((store_bytes / STORE_SHARE) as usize);
        ArrearsLimit((arrears_bytes > bytes_max).then(|| bytes_max / replicas))
    }

    /// Whether the core has too many.
    pub fn is_exceeded(self) -> bool {
        self.0.is_some()
    }
}

impl Replica {
    /// Once per tick: looks how it stands. Returns the bytes of its arrears.
    pub fn tick_arrears(&mut self, limit: ArrearsLimit) -> usize {
        let book = &mut self.arrears;
        let committed = Index(self.raw.raft.raft_log.committed);
        let is_late = self.applied.0 < book.committed_at_ticks[0];
        book.committed_at_ticks.rotate_left(1);
        book.committed_at_ticks[KEEPS_UP_TICKS - 1] = committed;
        let behind = self.applied.0.max(book.recovered);
        let has_any = behind < committed && self.stopped.is_none();
        let bytes = if has_any { self.log.bytes_between(behind, committed) } else { 0 };
        book.own = match limit.0 {
            Some(bytes_max) if bytes > bytes_max => Arrears::Swamped,
            _ if is_late || limit.is_exceeded() => Arrears::Late,
            _ => Arrears::None,
        };
        bytes
    }

    /// Bytes of the entries that are not committed, if none has been for some ticks: they may stay
    /// for as long as a majority is missing.
    pub fn stuck_bytes(&self) -> usize {
        let committed = Index(self.raw.raft.raft_log.committed);
        match self.arrears.committed_at_ticks[0] == committed {
            true => self.log.bytes_between(committed, self.log.last()),
            false => 0,
        }
    }

    /// Whether it was late at the last tick, or worse.
    #[inline]
    pub fn is_late(&self) -> bool {
        self.arrears.own != Arrears::None
    }

    /// Adds its arrears to a message which is about to leave, if that has a place for them.
    #[inline]
    pub fn tell_arrears(&self, message: &mut Message) {
        if self.is_late() && is_assent(message) {
            message.reject_hint = self.arrears.own as u64;
        }
    }

    /// A leader takes them from a message that has come.
    pub(super) fn hear_arrears(&mut self, message: &Message) {
        let is_news = message.reject_hint != 0 || self.arrears.of(message.from) != Arrears::None;
        if !(is_news && is_assent(message) && self.leads() && message.term == self.raw.raft.term) {
            return;
        }
        let (follower, members) = (message.from, self.raw.raft.prs());
        let told = Arrears::of_hint(message.reject_hint);
        let followers = &mut self.arrears.followers;
        followers.retain(|(id, _)| *id != follower && members.get(*id).is_some());
        followers.extend((told != Arrears::None).then_some((follower, told)));
        self.limit_appends(follower);
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::super::tests::{id, leader, member, now};
    use super::*;
    use crate::ids::{NodeId, ShardId};
    use crate::wal::tests::config;

    #[test]
    fn neither_what_is_not_committed_swamps_a_replica_nor_what_it_has_come_back_with() {
        let limit = ArrearsLimit(Some(0));
        for (committed, is_restarted, arrears) in
            [(2, false, Arrears::Swamped), (1, false, Arrears::Late), (2, true, Arrears::Late)]
        {
            let mut replica = member();
            replica.log.append(&mut [Entry { index: 2, term: 1, ..Entry::default() }]);
            if is_restarted {
                replica = Replica::start(&config(), now(), ShardId(0), id(1), replica.log, None);
            }
            replica.raw.raft.raft_log.committed = committed;
            replica.tick_arrears(limit);
            assert_eq!(replica.arrears.own, arrears);
        }
    }

    #[test]
    fn an_operator_may_hand_a_shard_to_one_that_is_late_and_not_to_one_that_is_swamped() {
        for (told, is_tried) in [(Arrears::Late, true), (Arrears::Swamped, false)] {
            let mut replica = leader();
            let raft = &mut replica.raw.raft;
            let (term, last) = (raft.term, raft.raft_log.last_index());
            raft.mut_prs().get_mut(id(2).0).expect("a member").matched = last;
            let msg_type = MessageType::MsgHeartbeatResponse as i32;
            let (from, to, reject_hint) = (id(2).0, id(1).0, told as u64);
            let answer = Message { msg_type, from, to, term, reject_hint, ..Message::default() };
            assert!(replica.receive(NodeId(2), answer, bytes::Bytes::new()));
            assert_eq!(replica.transfer_to(NodeId(2)), is_tried, "{told:?}");
        }
    }

    #[test]
    fn the_first_in_rank_campaigns_behind_the_last_while_it_is_late() {
        let mut replica = member();
        replica.last_leader_rank = Some(replica.replication - 1);
        let [first, last] = [false, true].map(|is_last| replica.election_timeout_ticks(is_last));
        replica.arrears.own = Arrears::Late;
        assert!(first < last && last < replica.election_timeout_ticks(false));
        // raft-rs panics at a timeout beyond what it was told of.
        let longest = replica.election_timeout_ticks(true) + 1;
        replica.raw.raft.set_randomized_election_timeout(longest);
    }
}
