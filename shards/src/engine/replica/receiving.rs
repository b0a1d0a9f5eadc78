//! What a replica lets raft-rs see of the messages of others.
//!
//! raft-rs trusts its peers: it panics at some messages, and takes others for orders of its own
//! caller. So each is looked at here first. What nearly all messages are is dealt with before it
//! comes here ([`in_step`](super::in_step)).
//!
//! Invariant: a message that is refused changes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::{ConfState, EntryType, Message, MessageType};

use super::{Replica, Staged};
use crate::defect::{self, Defect};
use crate::engine::transfers::Arrived;
use crate::ids::{Index, NodeId, ReplicaId, Term, Version};
use crate::raft_log::is_stub;

/// Whether a leader makes entries of this type. raft-rs panics at a number that is none.
#[inline]
pub(super) fn is_proposable(entry_type: i32) -> bool {
    entry_type == EntryType::EntryNormal as i32 || entry_type == EntryType::EntryConfChange as i32
}

impl Replica {
    /// Takes a Raft message from `from`'s node, with the data of its last entry if that is not in
    /// it. Anything raft-rs would panic at, or that only a local caller may say, is refused: the
    /// answer is whether it was fit to be stepped.
    pub fn receive(&mut self, from: NodeId, mut message: Message, last_data: Bytes) -> bool {
        if self.stopped.is_some() || self.has_forgotten() || !self.is_fit(from, &message) {
            return false;
        }
        if !self.takes_entries(&message) {
            message.entries.clear();
        }
        if message.entries.iter().any(is_stub) {
            return false;
        }
        self.note_heard(message.from);
        if self.would_forget_leader(&message) && !defect::is(Defect::VoteAfterLateAnswer) {
            return true;
        }
        let is_vote = matches!(
            message.msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if is_vote && self.muted_ticks > 0 {
            self.held_votes.retain(|held| held.from != message.from);
            self.held_votes.push(message);
            return true;
        }
        if message.msg_type() == MessageType::MsgAppendResponse {
            self.take_append_response(&message);
        }
        self.hear_arrears(&message);
        self.hear_delay(&message);
        self.hear_links(&message);
        self.hear_lacked(&message);
        self.hear_time(&message);
        self.log.lay_aside(&mut message.entries);
        if let Some(last) = message.entries.last_mut().filter(|_| !last_data.is_empty()) {
            last.data = self.log.lay_shared_aside(Index(last.index), Term(last.term), last_data);
        }
        // Errors say that a proposal was dropped or a peer is unknown: nothing waits on them.
        let _ = self.raw.step(message);
        true
    }

    /// Where a leader has committed another entry than this replica, which Raft rules out unless
    /// voters have lost their logs. What the leader has not committed proves nothing: a replica can
    /// learn of a commit without its term, and then hear a former leader.
    pub fn contradicted_at(&self, from: NodeId, message: &Message) -> Option<Index> {
        let (raft, log) = (&self.raw.raft, &self.raw.raft.raft_log);
        let is_of_a_leader = message.msg_type() == MessageType::MsgAppend
            && message.to == self.me.0
            && ReplicaId(message.from).node() == from
            && message.term >= raft.term;
        let committed = log.committed.min(message.commit);
        if !is_of_a_leader || message.index > committed || self.stopped.is_some() {
            return None;
        }
        let known = |index| log.term(index).ok().filter(|&term| term != 0);
        // Of entries that are no longer kept it is known that their terms were not later.
        let differs = |index, term| match known(index) {
            Some(own) => term != own,
            None => known(log.committed).is_some_and(|latest| term > latest),
        };
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let mut positions = std::iter::once((message.index, message.log_term)).chain(entries);
        // A leader names term zero for an entry that it no longer keeps.
        let found = positions
            .find(|&(index, term)| index <= committed && term != 0 && differs(index, term));
        found.map(|(index, _)| Index(index))
    }

    /// Notes that the node of this replica has said something.
    pub(super) fn note_heard(&mut self, id: u64) {
        if let Some(rank) = self.rank_of(id) {
            self.silent_ticks[rank] = 0;
        }
    }

    /// Whether a message is a late answer from a later term to what this follower asked in another
    /// role. raft-rs would take that term and forget its leader, and with that its promise to elect
    /// nobody while a [lease](super::lease) may rest on it. The leader hears of the term anyway.
    fn would_forget_leader(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        message.term > raft.term
            && raft.state == StateRole::Follower
            && raft.leader_id != raft::INVALID_ID
            && matches!(
                message.msg_type(),
                MessageType::MsgRequestVoteResponse
                    | MessageType::MsgRequestPreVoteResponse
                    | MessageType::MsgAppendResponse
                    | MessageType::MsgHeartbeatResponse
            )
    }

    /// Whether raft-rs looks at the entries of a message, and answers it. Of others nothing must be
    /// kept beside the log, least of all in place of what this replica has proposed itself.
    fn takes_entries(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        message.msg_type() == MessageType::MsgAppend
            && (message.term > raft.term || message.term == raft.term && !leads)
    }

    /// raft-rs has term zero for every index behind its log. It would find that a position or an
    /// entry with that term matches, and take for appended what is not.
    fn is_fit(&self, from: NodeId, message: &Message) -> bool {
        let (last, raft) = (self.log.last().0, &self.raw.raft);
        let is_ours = message.to == self.me.0
            && ReplicaId(message.from).node() == from
            && message.from != self.me.0;
        let entries_follow =
            message.entries.iter().zip(message.index.saturating_add(1)..).all(|(entry, index)| {
                entry.index == index
                    && (1..=message.term).contains(&entry.term)
                    && is_proposable(entry.entry_type)
            });
        if !is_ours || message.term == 0 || message.snapshot.is_some() || !entries_follow {
            return false;
        }
        let is_behind_log = || message.index > self.raw.raft.raft_log.last_index();
        match message.msg_type() {
            MessageType::MsgAppend if message.log_term == 0 && is_behind_log() => false,
            MessageType::MsgAppend => {
                let committed = self.raw.raft.raft_log.committed;
                message.entries.iter().take_while(|entry| entry.index <= committed).all(|entry| {
                    let known = self.log.term_at(Index(entry.index));
                    known.is_none_or(|term| term.0 == entry.term)
                })
            }
            // An append of this turn may have cut the log.
            MessageType::MsgHeartbeat => message.commit <= last.min(raft.raft_log.last_index()),
            // Votes are asked for only with a durable log, and raft-rs takes office with no other.
            MessageType::MsgRequestVoteResponse if raft.state == StateRole::Candidate => {
                message.reject || raft.raft_log.persisted == raft.raft_log.last_index()
            }
            MessageType::MsgAppendResponse => message.index <= last || message.reject,
            MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgTimeoutNow => true,
            _ => false,
        }
    }

    /// Whether a snapshot has a position that an honest log comes to, and members that raft-rs can
    /// make a group of.
    fn is_fit_snapshot(&self, message: &Message) -> bool {
        let (metadata, log) = (message.get_snapshot().get_metadata(), &self.raw.raft.raft_log);
        let is_position = metadata.index < Version::INDEX_MAX
            && (1..=message.term).contains(&metadata.term)
            && (metadata.index != log.committed || log.match_term(metadata.index, metadata.term));
        let members @ ConfState { voters, learners, .. } = metadata.get_conf_state();
        let ids: BTreeSet<_> = voters.iter().chain(learners).collect();
        is_position
            && !voters.is_empty()
            && ids.len() == voters.len() + learners.len()
            && !ids.contains(&raft::INVALID_ID)
            && members.voters_outgoing.is_empty()
            && members.learners_next.is_empty()
            && !members.auto_leave
    }

    /// Takes a snapshot that has arrived whole, with its Raft message. Says whether it was meant
    /// for this replica. It is left in `arrived` if it is of no use.
    pub fn receive_snapshot(
        &mut self,
        from: NodeId,
        message: Message,
        arrived: &mut Option<Arrived>,
    ) -> bool {
        let is_ours = message.to == self.me.0
            && ReplicaId(message.from).node() == from
            && message.msg_type() == MessageType::MsgSnapshot;
        let index = Index(message.get_snapshot().get_metadata().index);
        let is_fit = is_ours && self.is_fit_snapshot(&message);
        if self.stopped.is_some() || self.has_forgotten() || !is_fit {
            return false;
        }
        let _ = self.raw.step(message);
        // raft-rs ignores a snapshot of a former term or behind its commit index. What it has
        // accepted and not yet handed out must then stay staged.
        let accepted = self.raw.raft.raft_log.unstable.snapshot.as_ref();
        if accepted.is_some_and(|snapshot| snapshot.get_metadata().index == index.0)
            && let Some(Arrived { formation, store, .. }) = arrived.take()
        {
            self.staged = Some(Staged { index, formation, store: Box::new(store) });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::super::tests::{journal_in_memory, member, message, now, with_courier};
    use super::*;

    #[test]
    fn only_a_leader_of_now_that_differs_in_what_is_committed_contradicts_a_replica() {
        let append = |term, (index, log_term), terms: &[u64]| {
            let entry = |(&term, index)| Entry { index, term, ..Entry::default() };
            let entries = terms.iter().zip(index + 1..).map(entry).collect();
            Message { index, log_term, entries, commit: 4, ..message(MessageType::MsgAppend, term) }
        };
        let mut replica = member();
        let first = Message { commit: 3, ..append(3, (1, 1), &[2, 3, 3]) };
        assert!(replica.receive(NodeId(2), first, Bytes::new()));
        with_courier(|courier| _ = replica.end_turn(now(), &mut journal_in_memory(), courier));
        for (message, index) in [
            (append(4, (1, 1), &[2, 3, 4]), None),
            (append(4, (2, 0), &[]), None),
            (append(4, (4, 4), &[]), None),
            (append(2, (2, 2), &[2]), None),
            (Message { commit: 2, ..append(4, (2, 2), &[2]) }, None),
            (append(4, (2, 2), &[2]), Some(3)),
            (append(4, (1, 1), &[4, 4]), Some(2)),
            (append(4, (3, 4), &[]), Some(3)),
        ] {
            let found = replica.contradicted_at(NodeId(2), &message);
            assert_eq!(found, index.map(Index), "{message:?}");
        }
    }
}
