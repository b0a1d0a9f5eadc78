//! Reads that a follower answers, and the questions about them that its leader answers.
//!
//! The leader answers a question as it confirms reads of its own: by its lease, by a clock that was
//! read after the question had come in, or by a round to a majority that was sent after that; and
//! never before an entry of its own term is committed. What it cannot answer it refuses, so that
//! nobody waits in vain.

use std::collections::BTreeSet;

use raft::StateRole;

use super::{GATHERED_BYTES_MAX, Replica};
use crate::command::{Command, is_encoded_question};
use crate::contract::{Lane, Now};
use crate::engine::follower_reads::{ReadPoint, Runnable};
use crate::engine::frames::{Answer, Question};
use crate::engine::reads::ReadBatch;
use crate::engine::{Courier, Parcel};
use crate::ids::{Address, Index, Nanos, NodeId, ReplicaId, ShardId, Term};
use crate::reply::Status;
use crate::store::ReadOutcome;

/// A follower that lacks more entries than this leaves its reads to the leader.
const LAG_ENTRIES_MAX: u64 = 256;

/// A question that waits for the leader's answer.
#[derive(Debug)]
pub(super) struct Asked {
    to: Address,
    question: Question,
    /// Whether the round under way was sent after it had come in.
    in_round: bool,
}

impl Replica {
    /// Whether it may answer reads: it votes, is sound, and follows a leader. Says who that is.
    pub fn follows(&self) -> Option<NodeId> {
        let leader = ReplicaId(self.raw.raft.leader_id);
        let follows = self.stopped.is_none()
            && !self.is_quarantined()
            && self.raw.raft.state == StateRole::Follower
            && self.formation.is_some()
            && leader.0 != 0
            && self.is_voter();
        follows.then(|| leader.node())
    }

    /// Whether it has taken a read as a follower in this turn.
    pub fn gathers_as_follower(&self) -> bool {
        self.follower_reads.is_gathering()
    }

    /// Takes a read while it [`follows`](Self::follows), or has in this turn.
    pub fn submit_as_follower(&mut self, parcel: &Parcel<'_>) -> Result<(), Status> {
        if self.follower_reads.held_bytes() + parcel.command.len() > GATHERED_BYTES_MAX {
            return Err(Status::Overloaded);
        }
        self.operations += 1;
        self.follower_reads.push(parcel);
        Ok(())
    }

    /// Whether what it holds is a state that the shard has had, as far as it knows.
    pub fn shows_its_store(&self) -> bool {
        self.stopped.is_none() && self.formation.is_some() && !self.withholds()
    }

    /// Answers a read at once from what is applied here. Says whether there is anything.
    pub fn read_as_it_is(
        &mut self,
        parcel: &Parcel<'_>,
        now: Nanos,
        courier: &mut Courier<'_>,
    ) -> bool {
        if !self.shows_its_store() {
            return false;
        }
        let Ok((command, _)) = Command::decode(parcel.command) else { return false };
        let view = self.view();
        if !courier.work.may_read(&command.operation) {
            courier.fail(self.shard, view, &[parcel.origin], Status::Overloaded);
            return true;
        }
        self.backlog.note_reader();
        // By the stamp alone, what was written last would stay fresh until the next write.
        self.store.age_uses(self.clock.estimate(now));
        let stamp = self.store.stamp();
        if let ReadOutcome::Done(outcome) = self.store.read(&command, stamp) {
            self.operations += 1;
            courier.counts.stale += 1;
            courier.deliver(self.shard, view, &parcel.origin, &outcome, &command.operation);
            return true;
        }
        false
    }

    /// Whether reads wait here for a word of the leader, or for entries.
    #[inline]
    pub fn has_follower_reads(&self) -> bool {
        !self.follower_reads.is_empty()
    }

    /// Takes out the reads of `connection` that wait here: a write follows them.
    pub fn recall(&mut self, connection: u32) -> ReadBatch {
        self.follower_reads.recall(connection)
    }

    /// Asks the leader about what has gathered.
    pub(super) fn ask_leader(&mut self, courier: &mut Courier<'_>) {
        if self.follower_reads.is_empty() {
            return;
        }
        if self.follows().is_none() {
            for batch in self.follower_reads.take_unconfirmed() {
                self.leave_to_leader(&batch, courier);
            }
        } else if let Some(attempt) = self.follower_reads.ask() {
            self.send_question(Question { asker: self.me, attempt }, courier);
        }
    }

    fn send_question(&mut self, question: Question, courier: &mut Courier<'_>) {
        let Some(leader) = self.follows() else { return };
        let to = courier.outbox.home(self.shard, leader);
        if let Some(frame) = courier.outbox.frame(to, Lane::Turn) {
            courier.counts.questions += 1;
            frame.question(self.shard, question);
        }
    }

    fn leave_to_leader(&self, batch: &ReadBatch, courier: &mut Courier<'_>) {
        let view = self.view();
        for parcel in batch.iter() {
            courier.give_back(self.shard, view, &parcel);
        }
    }

    /// Notes which nodes are late with reads that replicas of this core have left to them.
    #[inline]
    pub fn note_clogged(&mut self, nodes: &BTreeSet<NodeId>) {
        let is_clogged = !nodes.is_empty() && self.follows().is_some_and(|it| nodes.contains(&it));
        self.follower_reads.way.tick(is_clogged);
    }

    /// Counts a tick: repeats questions, and leaves to the leader what has waited for long.
    pub(super) fn tick_follower_reads(&mut self, now: Now, courier: &mut Courier<'_>) {
        if self.follower_reads.is_empty() {
            return;
        }
        for batch in self.follower_reads.take_overdue(now.monotonic) {
            self.fail_batch(&batch, Status::ReadTimeout, courier);
        }
        if let Some(attempt) = self.follower_reads.tick() {
            self.send_question(Question { asker: self.me, attempt }, courier);
        }
        for batch in self.follower_reads.take_aged(self.applied.0) {
            self.leave_to_leader(&batch, courier);
        }
        if self.follower_reads.due_len() > 0 {
            self.send_question(Question::FOR_STAMP, courier);
        }
    }

    /// Leaves everything to whoever leads.
    pub(super) fn abandon_follower_reads(&mut self, courier: &mut Courier<'_>) {
        for batch in self.follower_reads.take_all() {
            self.leave_to_leader(&batch, courier);
        }
    }

    /// Takes the leader's answer to a question.
    pub fn take_answer(&mut self, answer: &Answer) {
        if answer.asker != self.me {
            return;
        }
        let is_near = |point: ReadPoint| point.index.0 <= self.log.last().0 + LAG_ENTRIES_MAX;
        match answer.point {
            Some(point) if is_near(point) || !self.follower_reads.way.is_free() => {
                self.follower_reads.confirm(answer.attempt, point);
            }
            _ => self.follower_reads.refuse(answer.attempt),
        }
    }

    /// Makes use of what answers have told of the commit index: followers hear of it with the next
    /// append or heartbeat only, which may be two ticks away. Two logs that have an entry of the
    /// same index and term are the same up to it.
    pub(super) fn follow_commit(&mut self) {
        let Some(point) = self.follower_reads.furthest() else { return };
        if self.stopped.is_some() || self.raw.raft.state != StateRole::Follower {
            return;
        }
        let log = &mut self.raw.raft.raft_log;
        let is_news = point.index.0 > log.committed && point.index.0 <= log.last_index();
        if is_news && log.match_term(point.index.0, point.term.0) {
            log.commit_to(point.index.0);
        }
    }

    /// Runs the reads whose point is applied. Returns whether it has left some to the next turn.
    pub(super) fn run_follower_reads(&mut self, courier: &mut Courier<'_>) -> bool {
        if self.follower_reads.is_empty() {
            return false;
        }
        for batch in self.follower_reads.take_refused() {
            self.leave_to_leader(&batch, courier);
        }
        let (applied, stamp) = (self.applied.0, self.store.stamp());
        while let Some(runnable) = self.follower_reads.next_runnable(applied, stamp) {
            let done = self.run_as_follower(&runnable, courier);
            let ends_turn = !runnable.was_due() && courier.work.has_answered_enough();
            self.follower_reads.put_back(runnable, done);
            if ends_turn {
                return self.follower_reads.has_reached(applied);
            }
        }
        false
    }

    /// Runs reads until the turn has answered or searched enough. Returns how many have run.
    fn run_as_follower(&mut self, reads: &Runnable, courier: &mut Courier<'_>) -> usize {
        let (shard, view) = (self.shard, self.view());
        let (mut ahead, mut counted) = (reads.batch.ahead(), self.store.handled_bytes());
        let mut has_asked_for_stamp = reads.was_due();
        for (number, parcel) in reads.batch.iter().enumerate() {
            let lookup = ahead.next_read(&self.store);
            let Ok((command, _)) = Command::decode(parcel.command) else {
                courier.fail(shard, view, &[parcel.origin], Status::Invalid);
                continue;
            };
            if !courier.work.may_read(&command.operation) {
                courier.fail(shard, view, &[parcel.origin], Status::Overloaded);
                continue;
            }
            match self.held_keys.read(&mut self.store, lookup, &command, reads.running) {
                ReadOutcome::Done(outcome) => {
                    courier.counts.follower += 1;
                    courier.deliver(shard, view, &parcel.origin, &outcome, &command.operation);
                }
                ReadOutcome::Due => {
                    self.follower_reads.push_due(&parcel, reads);
                    if !std::mem::replace(&mut has_asked_for_stamp, true) {
                        self.send_question(Question::FOR_STAMP, courier);
                    }
                }
            }
            let may_end = is_encoded_question(parcel.command) && !reads.was_due();
            if may_end && self.has_read_enough(&mut counted, courier) {
                return number + 1;
            }
        }
        reads.batch.len()
    }

    /// Takes a follower's question. Of each follower only the latest counts that no round was sent
    /// for: its answer serves the earlier ones as well.
    pub fn take_question(&mut self, from: Address, question: Question) {
        if question == Question::FOR_STAMP {
            if self.leads() {
                self.stamp_wanted = true;
                self.awaited_stamp = Some(Index(self.raw.raft.raft_log.last_index() + 1));
            }
            return;
        }
        let is_same = |asked: &Asked| !asked.in_round && asked.question.asker == question.asker;
        self.questions.retain(|asked| !is_same(asked));
        if question.asker.node() == from.node {
            self.questions.push(Asked { to: from, question, in_round: false });
        }
    }

    /// Tells followers that the stamp is committed which one has asked for. Where nothing else is
    /// written, its reads would wait for a heartbeat.
    #[inline]
    pub(super) fn tell_awaited_stamp(&mut self) {
        let raft = &mut self.raw.raft;
        if self.awaited_stamp.take_if(|index| index.0 <= raft.raft_log.committed).is_some() {
            raft.bcast_append();
        }
    }

    /// The round that is about to be sent serves every question that has come in.
    pub(super) fn take_questions_along(&mut self) {
        for asked in &mut self.questions {
            asked.in_round = true;
        }
    }

    /// Answers all questions by the lease, which holds.
    pub(super) fn answer_all(&mut self, now: Now, courier: &mut Courier<'_>) {
        let index = Index(self.raw.raft.raft_log.committed);
        self.answer_if(|_| true, now, index, courier);
    }

    /// Answers the questions that the round was sent for which a majority has confirmed for
    /// `index`.
    pub(super) fn answer_round(&mut self, now: Now, index: Index, courier: &mut Courier<'_>) {
        if self.leads() {
            self.answer_if(|asked| asked.in_round, now, index, courier);
        }
    }

    fn answer_if(
        &mut self,
        is_served: impl Fn(&Asked) -> bool,
        now: Now,
        index: Index,
        courier: &mut Courier<'_>,
    ) {
        if !self.questions.iter().any(&is_served) {
            return;
        }
        let (conf, running) = (self.log.conf_state(), self.clock.running(now));
        let term = self.raw.raft.raft_log.term(index.0).ok().map(Term);
        let point = term.map(|term| ReadPoint { index, term, running });
        for asked in self.questions.extract_if(.., |asked| is_served(asked)) {
            let is_member = conf.voters.contains(&asked.question.asker.0);
            send_answer(self.shard, &asked, point.filter(|_| is_member), courier);
        }
    }

    /// Refuses all questions: this replica does not lead.
    pub(super) fn refuse_questions(&mut self, courier: &mut Courier<'_>) {
        for asked in std::mem::take(&mut self.questions) {
            send_answer(self.shard, &asked, None, courier);
        }
    }
}

fn send_answer(shard: ShardId, asked: &Asked, point: Option<ReadPoint>, courier: &mut Courier<'_>) {
    if let Some(frame) = courier.outbox.frame(asked.to, Lane::Turn) {
        let Question { asker, attempt } = asked.question;
        frame.answer(shard, &Answer { asker, attempt, point });
    }
}
