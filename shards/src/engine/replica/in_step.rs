//! The two messages of members that are in step: the next entry, and the word that it is there.
//!
//! Where clients send one request at a time an entry has two or three commands, and takes four
//! such messages. raft-rs takes each as a structure of some hundred bytes through several layers,
//! and copies the entry. Here they are read where they came, and only that is done which its `step`
//! would come to for them (ADR 53). Every other message, and these under any other circumstances,
//! go [the general way](super::receiving).
//!
//! Invariant: the replica is left as the general way would leave it, or else untouched. A test
//! holds the two against each other, which is what tells when raft-rs has changed.
//!
//! This is the hot path of every entry. What must not be added: another case. Terms, votes,
//! conflicts and whatever is out of order are raft-rs' to decide.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Replica;
use super::arrears::Arrears;
use super::ready::is_in_step;
use crate::engine::raft_messages::Plain;
use crate::ids::{Index, NodeId, ReplicaId, Term};

#[cfg(test)]
mod tests;

const APPEND: i32 = MessageType::MsgAppend as i32;
const ACKNOWLEDGEMENT: i32 = MessageType::MsgAppendResponse as i32;

impl Replica {
    /// Takes a message from `from`'s node if it is one of the two. Returns whether it was.
    #[inline]
    pub fn receive_in_step(&mut self, from: NodeId, message: &Plain<'_>) -> bool {
        let is_usual = message.term == self.raw.raft.term
            && message.to == self.me.0
            && message.from != self.me.0
            && ReplicaId(message.from).node() == from
            && !message.reject
            && self.stopped.is_none()
            && !self.has_forgotten();
        let is_taken = is_usual
            && match (self.raw.raft.state, message.msg_type) {
                (StateRole::Follower, APPEND) => self.take_next_entry(message),
                (StateRole::Leader, ACKNOWLEDGEMENT) => self.take_acknowledgement(message),
                _ => false,
            };
        if is_taken {
            self.note_heard(message.from);
        }
        is_taken
    }

    /// Appends a short entry of the known leader's term that goes right behind the log's end.
    fn take_next_entry(&mut self, append: &Plain<'_>) -> bool {
        let Some(entry) = append.only_entry() else { return false };
        let raft = &mut self.raw.raft;
        let unstable = &raft.raft_log.unstable;
        let index = unstable.offset + unstable.entries.len() as u64;
        let last_term = || match unstable.entries.last() {
            Some(last) => Some(Term(last.term)),
            None => self.log.term_at(Index(append.index)),
        };
        let is_next = append.from == raft.leader_id
            && raft.pending_request_snapshot == raft::INVALID_INDEX
            && unstable.snapshot.is_none()
            && append.index == index - 1
            && last_term() == Some(Term(append.log_term))
            && entry.term == raft.term
            && super::receiving::is_proposable(entry.entry_type)
            && self.log.is_seen_whole(entry.data);
        if !is_next {
            return false;
        }
        raft.election_elapsed = 0;
        let entry = entry.to_entry(index);
        raft.raft_log.unstable.entries_size += raft::util::entry_approximate_size(&entry);
        raft.raft_log.unstable.entries.push(entry);
        raft.raft_log.commit_to(append.commit.min(index));
        let commit = raft.raft_log.committed;
        self.lacked_from = Index(append.reject_hint);
        raft.msgs.push(Message {
            msg_type: ACKNOWLEDGEMENT,
            to: append.from,
            from: append.to,
            term: append.term,
            index,
            commit,
            ..Message::default()
        });
        true
    }

    /// Notes how far a follower is that has been sent everything, and commits what that allows.
    fn take_acknowledgement(&mut self, answer: &Plain<'_>) -> bool {
        let raft = &mut self.raw.raft;
        let (last, committed) = (raft.raft_log.unstable.offset - 1, raft.raft_log.committed);
        let is_quiet = !answer.has_entries()
            && answer.reject_hint == 0
            && self.arrears.of(answer.from) == Arrears::None
            && answer.index <= last
            && raft.raft_log.unstable.entries.is_empty()
            && raft.lead_transferee.is_none()
            && !raft.should_bcast_commit()
            && self.long_messages.is_empty();
        let follower = raft.mut_prs().get_mut(answer.from);
        let Some(follower) = follower.filter(|it| is_quiet && is_in_step(it, last + 1)) else {
            return false;
        };
        follower.recent_active = true;
        follower.update_committed(answer.commit);
        if follower.maybe_update(answer.index) {
            follower.ins.free_to(answer.index);
            // Every second one comes when a majority has answered already.
            if answer.index > committed {
                raft.maybe_commit();
            }
        }
        true
    }
}
