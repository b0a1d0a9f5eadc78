//! Working off what raft-rs has decided: messages leave, entries and the hard state go to the log,
//! and what is committed is handed to those who apply it.
//!
//! All of it is taken from where raft-rs keeps it. `RawNode::ready` would say the same with a copy
//! of every new entry and of every committed one, and a proposal through `RawNode::propose` is
//! copied for each follower. Where an entry has one command, that costs as much as the command
//! does. Elections, conflicts between logs and what a majority has are raft-rs' alone.
//!
//! Invariants (Ongaro, *Consensus: Bridging Theory and Practice*, 3.8 and 10.2.1):
//! - A leader's messages leave at once, if its term is durable. Those of every other role wait
//!   until all that was recorded with and before them is durable, and keep their order. Only the
//!   answer to a round of reads, which says nothing of the log, needs no more than a durable term.
//! - A leader commits nothing that its own disk does not have.
//! - raft-rs is told that something is persisted in the order in which it was recorded.
//! - An entry is applied when it is durable here, and a commit index that covers it is recorded.
//! - Nothing is recorded or said while the store is [installed](super::installing).
//! - `RawNode::ready` and `has_ready` are never called: they do not know what was taken here.
//!
//! This is the hot path of every entry on every replica. What must not be added: an allocation, a
//! copy of an entry, a look at a term that goes through the log and that no message needs.

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, ProgressState, StateRole};

use super::{INFLIGHT_MESSAGES_MAX, Replica};
use crate::contract::{Lane, Now};
use crate::defect::{self, Defect};
use crate::engine::Courier;
use crate::engine::journal::{Journal, Waiting};
use crate::ids::{Index, ReplicaId, ShardId, Term};
use crate::raft_log::is_stub;

/// Room for more messages than this is not kept.
const MAILBOX_MESSAGES_MAX: usize = 16;
/// Nor for more new entries: a follower that catches up is sent thousands at once.
const NEW_ENTRIES_MAX: usize = 64;
/// Messages that wait for the log. While a disk is full every heartbeat would add one, so that
/// beyond this they are dropped, as a network may. Those that come with a record are kept: the
/// leader's window bounds them.
const UNSENT_MESSAGES_MAX: usize = 256;

/// What a replica has recorded in one pass, and waits for the log with.
#[derive(Debug)]
pub struct Persisting {
    /// Whose.
    pub shard: ShardId,
    /// The replica; a later one in its place must not take it for its own.
    pub id: ReplicaId,
    term: Term,
    snapshot: Option<Index>,
    last_entry: Option<(Index, Term)>,
    /// How many of the messages that the replica holds back may leave then.
    messages: usize,
}

/// Whether all that a follower needs next is the entry at `index`, and it may be sent one.
pub(super) fn is_in_step(progress: &Progress, index: u64) -> bool {
    progress.state == ProgressState::Replicate
        && progress.next_idx == index
        && progress.pending_request_snapshot == raft::INVALID_INDEX
        && !progress.is_paused()
}

impl Replica {
    /// Whether something follows from what raft-rs was told.
    pub fn has_ready(&self) -> bool {
        let raft = &self.raw.raft;
        let log = &raft.raft_log;
        if self.is_installing() {
            return log.unstable.snapshot.is_some();
        }
        !raft.msgs.is_empty()
            || !log.unstable.entries.is_empty()
            || raft.hard_state() != self.recorded
            || log.committed.min(log.persisted) > self.backlog.last().0 && !self.backlog.is_full()
            || !raft.read_states.is_empty()
            || log.unstable.snapshot.is_some()
            || self.restored.is_some()
    }

    /// Proposes an entry. A short one that is alone in its pass is left for
    /// [`send_proposal`](Self::send_proposal).
    ///
    /// # Panics
    /// If raft-rs drops it, which it does for a leader that was removed or hands over. The caller
    /// has checked for both, and no limit of raft-rs' own is set.
    pub(super) fn propose(&mut self, data: Vec<u8>) {
        let mut entry = Entry { data, ..Entry::default() };
        let raft = &mut self.raw.raft;
        let is_alone = self.gathered.is_empty() && raft.raft_log.unstable.entries.is_empty();
        self.has_unsent_proposal = is_alone && !is_stub(&entry);
        let is_taken = if self.has_unsent_proposal {
            let is_taken = raft.append_entry(std::slice::from_mut(&mut entry));
            self.spares.keep_buffer(entry.data);
            is_taken
        } else {
            self.raw.propose(Vec::new(), entry.data).is_ok()
        };
        assert!(is_taken, "a leader's proposal was dropped");
    }

    /// Has a majority count only if the leader is in it. Reads wait until what is committed is
    /// applied, which the leader does once its disk has it: if followers could commit alone, every
    /// read of the shard would wait for that disk. Writes do in any case.
    ///
    /// A leader needs it for each member that raft-rs has got since.
    pub(super) fn require_own_disk(&mut self) {
        if !self.awaits_disk || !self.leads() {
            return;
        }
        let raft = &mut self.raw.raft;
        let group = |(&id, _)| (id, 1 + u64::from(id == self.me.0));
        let groups: Vec<_> = raft.prs().iter().map(group).collect();
        raft.enable_group_commit(true);
        raft.assign_commit_groups(&groups);
    }

    pub(super) fn work_off_ready(
        &mut self,
        now: Now,
        journal: &mut Journal,
        courier: &mut Courier<'_>,
    ) {
        let has_proposal = std::mem::take(&mut self.has_unsent_proposal);
        let (term, leads) = (Term(self.raw.raft.term), self.raw.raft.state == StateRole::Leader);
        if leads && self.awaits_disk && term > self.durable_term {
            // An only voter has asked nobody. After a crash it would lead this term once more, and
            // a learner would keep the entries of the first time. Heartbeats make up for these.
            self.raw.raft.msgs.clear();
        } else if leads && (has_proposal || !self.raw.raft.msgs.is_empty()) {
            self.note_lacked();
            self.send_messages(courier);
            if has_proposal {
                self.send_proposal(courier);
            }
        }
        self.restore_accepted(now, journal, courier);
        if self.is_installing() {
            return;
        }
        let snapshot = self.restored.take();
        self.note_stamps(now);
        let last_entry = self.record_entries(journal, courier);
        if !leads {
            self.tell_time(now);
        }
        let has_promised = self.record_hard_state(journal);
        let must_persist = snapshot.is_some() || last_entry.is_some() || has_promised;
        let awaits_disk = self.awaits_disk && !defect::is(Defect::SkippedSync);
        if awaits_disk && !leads && (must_persist || self.unpersisted > 0) && !journal.is_stalled()
        {
            self.answer_rounds(courier);
        }
        let has_nothing_to_hold = self.unpersisted > 0 && self.raw.raft.msgs.is_empty();
        if !must_persist && (has_nothing_to_hold || self.held_messages.len() >= UNSENT_MESSAGES_MAX)
        {
            self.raw.raft.msgs.clear();
        } else if awaits_disk && (must_persist || self.unpersisted > 0) {
            self.unpersisted += 1;
            let (shard, id, messages) = (self.shard, self.me, self.raw.raft.msgs.len());
            self.held_messages.extend(self.raw.raft.msgs.drain(..));
            let waiting =
                Waiting::Ready(Persisting { shard, id, term, snapshot, last_entry, messages });
            match must_persist {
                true => journal.wait(waiting),
                false => journal.wait_behind(waiting),
            }
        } else {
            self.send_messages(courier);
            self.tell_persisted(term, snapshot, last_entry);
        }
        self.raw.raft.msgs.shrink_to(MAILBOX_MESSAGES_MAX);
        let durable = self.recorded.commit.min(self.raw.raft.raft_log.persisted);
        self.backlog.extend_to(Index(durable), &self.log);
        self.apply(now, courier);
        if !self.raw.raft.read_states.is_empty() {
            self.confirm_reads(now, courier);
        }
    }

    /// Lets answers to rounds of reads overtake what waits for the log. Behind a disk that has
    /// stalled they wait too, so that the leader sees that this replica is of no use.
    fn answer_rounds(&mut self, courier: &mut Courier<'_>) {
        // In front of the answer to a snapshot, each would have the leader probe once more.
        if self.is_provisional || self.applied.0.0 > self.raw.raft.raft_log.persisted {
            return;
        }
        // Each lets the leader send one more append, however full its window is.
        if self.held_messages.len() >= 2 * INFLIGHT_MESSAGES_MAX {
            return;
        }
        let durable_term = self.durable_term;
        let may_leave = |message: &Message| {
            message.msg_type() == MessageType::MsgHeartbeatResponse
                && !message.context.is_empty()
                && Term(message.term) <= durable_term
        };
        while let Some(place) = self.raw.raft.msgs.iter().position(may_leave) {
            let answer = self.raw.raft.msgs.remove(place);
            courier.send(self, self.shard, answer);
        }
    }

    /// Bounds what gathers during an installation, in which nothing is taken from raft-rs.
    pub(super) fn drop_surplus_messages(&mut self) {
        if self.is_installing() {
            self.raw.raft.msgs.truncate(UNSENT_MESSAGES_MAX);
        }
    }

    /// A disk operation of an earlier turn has ended well.
    pub fn persisted(&mut self, persisted: Persisting, courier: &mut Courier<'_>) {
        self.unpersisted -= 1;
        self.tell_persisted(persisted.term, persisted.snapshot, persisted.last_entry);
        for _ in 0..persisted.messages {
            let Some(message) = self.held_messages.pop_front() else {
                unreachable!("a message that waited for the log is gone")
            };
            courier.send(self, self.shard, message);
        }
        if self.held_messages.is_empty() {
            self.held_messages.shrink_to(MAILBOX_MESSAGES_MAX);
        }
    }

    fn tell_persisted(
        &mut self,
        term: Term,
        snapshot: Option<Index>,
        last_entry: Option<(Index, Term)>,
    ) {
        self.durable_term = term;
        if let Some(index) = snapshot {
            self.raw.raft.on_persist_snap(index.0);
            self.is_provisional = false;
        }
        if let Some((index, term)) = last_entry {
            self.raw.raft.on_persist_entries(index.0, term.0);
        }
    }

    /// Sends raft-rs' messages, and leaves it their vector: room for four is more than a kilobyte,
    /// which allocators are not quick about.
    fn send_messages(&mut self, courier: &mut Courier<'_>) {
        if self.raw.raft.msgs.is_empty() {
            return;
        }
        let mut messages = std::mem::take(&mut self.raw.raft.msgs);
        for mut message in messages.drain(..) {
            self.tell_lacked(&mut message);
            courier.send(self, self.shard, message);
        }
        messages.append(&mut self.raw.raft.msgs);
        self.raw.raft.msgs = messages;
    }

    /// Sends the entry that was just proposed. If all followers are in step they get the same
    /// message, which borrows the entry; what they need otherwise is for raft-rs to say.
    fn send_proposal(&mut self, courier: &mut Courier<'_>) {
        let (raft, me) = (&mut self.raw.raft, self.me.0);
        let index = raft.raft_log.unstable.offset;
        let is_usual = raft.raft_log.unstable.entries.len() == 1
            && self.long_messages.is_empty()
            && raft.prs().iter().all(|(&id, progress)| id == me || is_in_step(progress, index));
        let Some(log_term) = self.log.term_at(Index(index - 1)).filter(|_| is_usual) else {
            raft.bcast_append();
            return self.send_messages(courier);
        };
        let mut message = Message {
            msg_type: MessageType::MsgAppend as i32,
            from: me,
            term: raft.term,
            index: index - 1,
            log_term: log_term.0,
            commit: raft.raft_log.committed,
            reject_hint: self.lacked_from.0,
            entries: std::mem::take(&mut raft.raft_log.unstable.entries),
            ..Message::default()
        };
        for (&id, progress) in raft.mut_prs().iter_mut().filter(|(id, _)| **id != me) {
            progress.update_state(index);
            message.to = id;
            let to = courier.outbox.home(self.shard, ReplicaId(id).node());
            courier.put(self.shard, (to, Lane::Turn), &message);
        }
        raft.raft_log.unstable.entries = message.entries;
    }

    /// Moves new entries from raft-rs to the log. Returns where the last one stands.
    fn record_entries(
        &mut self,
        journal: &mut Journal,
        courier: &mut Courier<'_>,
    ) -> Option<(Index, Term)> {
        let position = |entry: &Entry| (Index(entry.index), Term(entry.term));
        let entries = &mut self.raw.raft.raft_log.unstable.entries;
        self.log.append(entries);
        let (first, last) = (position(entries.first()?), position(entries.last()?));
        self.raw.raft.raft_log.stable_entries(last.0.0, last.1.0);
        self.raw.raft.raft_log.unstable.entries.shrink_to(NEW_ENTRIES_MAX);
        if defect::is(Defect::NotDoneForTruncated) {
            self.disown_truncated(first, courier);
        }
        if let Some(writer) = journal.writer() {
            self.log.with_tail(first.0, |entries| writer.entries(self.shard, entries));
        }
        Some(last)
    }

    /// Records term, vote and commit index if one has changed. Returns whether that has to be
    /// durable before anybody is told: a commit index can be learnt again.
    fn record_hard_state(&mut self, journal: &mut Journal) -> bool {
        let state = self.raw.raft.hard_state();
        if state == self.recorded {
            return false;
        }
        if let Some(writer) = journal.writer() {
            writer.hard_state(self.shard, &state);
        }
        let has_promised = (state.term, state.vote) != (self.recorded.term, self.recorded.vote);
        self.log.set_hard_state(state.clone());
        self.recorded = state;
        has_promised
    }

    /// Takes the rounds of reads that a majority has answered.
    fn confirm_reads(&mut self, now: Now, courier: &mut Courier<'_>) {
        for state in std::mem::take(&mut self.raw.raft.read_states) {
            let Some(attempt) = self.attempt_of(&state.request_ctx) else { continue };
            let (term, index) = (Term(self.raw.raft.term), Index(state.index));
            let Some(confirmed) = self.reads.confirm(attempt, index) else { continue };
            courier.counts.quorum += confirmed.reads as u64;
            self.answer_round(now, index, courier);
            if self.leads() {
                self.lease.extend(term, confirmed.asked_at);
            }
        }
    }
}
