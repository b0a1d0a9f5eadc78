//! What time it is for a new leader (ADR 47).
//!
//! A replica that was down knows time by the stamps in its log alone, and the last of them may be
//! days old. Its clock lags by as much, and would make every absolute deadline late for good. So
//! each vote tells the candidate the voter's time, in the message's context, which raft-rs ignores.
//!
//! - A voter whose log ends where the candidate's does counts from the same stamp, and cannot have
//!   counted more time than has passed. The new leader takes the latest of such clocks.
//! - If it and all who elected it have started anew since they last saw a leader stamp an entry,
//!   nobody has counted. Then it goes on from the *earliest* of their wall clocks, so that a single
//!   wrong one expires nothing.
//!
//! A vote that tells nothing, as those of older builds, rules the second out. Neither can set a
//! clock back, and both happen before a leader stamps its first entry.

use raft::eraftpb::{Message, MessageType};

use super::Replica;
use crate::contract::{Event, Now};
use crate::defect::{self, Defect};
use crate::engine::Courier;
use crate::ids::{Index, Millis, Term};
use crate::store::ShardClock;

/// What a voter says of the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Testimony {
    log_end: (Index, Term),
    running: Millis,
    /// Its wall clock, if its shard clock has a gap.
    wall: Option<Millis>,
}

impl Testimony {
    fn encode(&self) -> Vec<u8> {
        let (index, term) = self.log_end;
        let fields = [index.0, term.0, self.running.0, self.wall.map_or(0, |wall| wall.0)];
        fields.into_iter().flat_map(u64::to_le_bytes).collect()
    }

    fn decode(context: &[u8]) -> Option<Self> {
        let fields: &[[u8; 8]; 4] = context.as_chunks().0.first_chunk()?;
        let [index, term, running, wall] = fields.map(u64::from_le_bytes);
        Some(Testimony {
            log_end: (Index(index), Term(term)),
            running: Millis(running),
            wall: (wall != 0).then_some(Millis(wall)),
        })
    }
}

/// What a replica knows of the time beside its clock.
#[derive(Debug)]
pub(super) struct Timekeeping {
    /// Since when the log has been as it is. Every stamp in it was made before.
    pub grew_at: Now,
    /// The votes of its last campaign: whose, and what each told.
    votes: Vec<(u64, Option<Testimony>)>,
    /// The term of that campaign, and where the log ended during it.
    campaign: (Term, (Index, Term)),
}

impl Timekeeping {
    pub fn new(now: Now) -> Self {
        Timekeeping { grew_at: now, votes: Vec::new(), campaign: (Term(0), (Index(0), Term(0))) }
    }
}

fn is_vote(message: &Message) -> bool {
    message.msg_type() == MessageType::MsgRequestVoteResponse && !message.reject
}

impl Replica {
    fn log_end(&self) -> (Index, Term) {
        let log = &self.raw.raft.raft_log;
        (Index(log.last_index()), Term(log.last_term()))
    }

    /// The clock as it goes on from the last stamp in the log, also where that is not applied yet.
    /// Until then it may still run by this node's wall clock, hours ahead of the stamps that the
    /// deadlines in the log count from.
    fn clock_at_log_end(&self) -> ShardClock {
        let mut clock = self.clock;
        if let Some(stamp) = self.log.last_unapplied_stamp()
            && !defect::is(Defect::NewLeaderByOwnClock)
        {
            clock.go_on_from(stamp, self.timekeeping.grew_at);
        }
        clock
    }

    fn knows_a_stamp(&self) -> bool {
        self.store.stamp() > Millis(0) || self.log.last_unapplied_stamp().is_some()
    }

    /// Adds the time to the votes that are about to leave. All entries must be in the log.
    pub(super) fn tell_time(&mut self, now: Now) {
        if !self.raw.raft.msgs.iter().any(is_vote) || !self.knows_a_stamp() {
            return;
        }
        let mut clock = self.clock_at_log_end();
        let wall = clock.has_gap().then_some(now.wall);
        let testimony = Testimony { log_end: self.log_end(), running: clock.running(now), wall };
        for vote in self.raw.raft.msgs.iter_mut().filter(|message| is_vote(message)) {
            vote.context = testimony.encode();
        }
    }

    /// Takes what a message says of the time, before raft-rs sees it. `has_last_data` tells
    /// whether the data of its last entry has come apart.
    pub(super) fn hear_time(&mut self, message: &Message, has_last_data: bool) {
        if self.clock.has_gap()
            && let Some(last) = message.entries.last()
            && last.index > message.commit
            && last.term == message.term
            && last.entry_type() == raft::eraftpb::EntryType::EntryNormal
            && (has_last_data || !last.data.is_empty())
        {
            // Its leader has stamped it just now, or it would be committed.
            self.clock.close_gap();
        }
        let raft = &self.raw.raft;
        if is_vote(message) && raft.state == raft::StateRole::Candidate && message.term == raft.term
        {
            let campaign = (Term(raft.term), self.log_end());
            let is_voter = raft.prs().conf().voters().contains(message.from);
            let votes = &mut self.timekeeping.votes;
            if std::mem::replace(&mut self.timekeeping.campaign, campaign) != campaign {
                votes.clear();
            }
            if is_voter && votes.iter().all(|&(voter, _)| voter != message.from) {
                votes.push((message.from, Testimony::decode(&message.context)));
            }
        }
    }

    /// Sets the clock of a leader that has not stamped anything in its term yet.
    pub(super) fn take_over_time(&mut self, now: Now, courier: &mut Courier<'_>) {
        if defect::is(Defect::NoTimeSinceOwnStamp) {
            self.clock.follow(self.store.stamp(), now);
        }
        self.clock = self.clock_at_log_end();
        let (term, log_end) = self.timekeeping.campaign;
        let mut votes = std::mem::take(&mut self.timekeeping.votes);
        // An only voter has had none in this term.
        votes.retain(|_| term.0 == self.raw.raft.term);
        if !self.knows_a_stamp() || defect::is(Defect::NoTimeSinceOwnStamp) {
            return;
        }
        let told = || votes.iter().map(|(_, testimony)| testimony.as_ref());
        for testimony in told().flatten().filter(|testimony| testimony.log_end == log_end) {
            self.clock.advance_to(testimony.running, now);
        }
        let own = self.clock.has_gap().then_some(now.wall);
        // `None` is less than any time: one clock without a gap, and there is no step.
        let earliest = told().map(|testimony| testimony?.wall).fold(own, Ord::min);
        if let Some(step) = earliest.map(|wall| self.clock.advance_to(wall, now))
            && step > Millis(0)
        {
            courier.event(Event::ClockStepped(self.shard, step));
        }
        // The followers' clocks are set by stamps, and an idle shard would make none.
        self.stamp_wanted |= self.clock.has_gap() || self.log.last_unapplied_stamp().is_some();
    }
}
