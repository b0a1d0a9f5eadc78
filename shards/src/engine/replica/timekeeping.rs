//! What time it is for a new leader (ADR 47).
//!
//! A replica that was down knows time by the stamps in its log alone, and the last of them may be
//! days old. Its clock lags by as much, and would make every absolute deadline late for good. So
//! each vote tells the candidate the voter's time, in the message's context, which raft-rs ignores.
//!
//! - A voter whose log ends where the candidate's does counts from the same stamp, and cannot have
//!   counted more time than has passed. The new leader takes the latest of such clocks.
//! - A leader that has not seen an entry stamped since it started has counted nothing. It goes on
//!   from the *earliest* of its wall clock and of what its voters believe: their shard time where
//!   they have counted, else their wall clock. So a single wrong wall clock expires nothing.
//!
//! A vote that tells nothing, as those of older builds, rules the second out. Neither can set a
//! clock back, and both happen before a leader stamps its first entry.
//!
//! From then on a leader only says so where its wall clock is far from that time.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{ProgressState, StateRole};

use super::Replica;
use crate::contract::{Event, Now};
use crate::defect::{self, Defect};
use crate::engine::Courier;
use crate::ids::{Index, Millis, Nanos, Term};
use crate::store::ShardClock;

/// A leader says so where its wall clock and its shard's time are this far apart. Failovers and
/// clocks that are kept in step come to far less.
const APART_MS_MIN: u64 = 8_000;
/// How old the last stamp may get while there are deadlines. A replica that comes back knows time
/// by the stamps in its log alone.
const IDLE_STAMP_INTERVAL_MS: u64 = 5_000;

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
    /// When the log got its last stamp. Every stamp in it was made before.
    pub grew_at: Now,
    /// Members that were in step with this leader at the last tick.
    in_step: usize,
    /// The votes of its last campaign: whose, and what each told.
    votes: Vec<(u64, Option<Testimony>)>,
    /// The term of that campaign, and where the log ended during it.
    campaign: (Term, (Index, Term)),
    /// How far from the wall clock the shard's time was when that was last told.
    told_apart_ms: u64,
}

impl Timekeeping {
    pub fn new(now: Now) -> Self {
        Timekeeping {
            grew_at: now,
            in_step: 0,
            votes: Vec::new(),
            campaign: (Term(0), (Index(0), Term(0))),
            told_apart_ms: 0,
        }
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

    /// The stamp of an entry that is proposed now. The first of a shard is the wall clock's: that
    /// may have been put right since this replica started, and nothing counts from its time yet.
    #[inline]
    pub(super) fn next_stamp(&mut self, now: Now) -> Millis {
        if !self.knows_a_stamp() {
            self.clock.restore(Millis(0), now);
        }
        self.clock.running(now)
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

    /// Looks at the entries that are about to go into the log.
    pub(super) fn note_stamps(&mut self, now: Now) {
        let raft = &self.raw.raft;
        let is_stamped = |entry: &&Entry| {
            !entry.data.is_empty() && entry.entry_type == EntryType::EntryNormal as i32
        };
        let Some(last) = raft.raft_log.unstable.entries.iter().rfind(is_stamped) else { return };
        self.timekeeping.grew_at = now;
        // Its leader has stamped it just now, or it would be committed.
        if last.index > raft.raft_log.committed && last.term == raft.term {
            self.clock.close_gap();
        }
    }

    /// Once per tick of a leader: sees whether the time calls for an entry.
    pub(super) fn tick_time(&mut self, now: Now, courier: &mut Courier<'_>) {
        // A follower that has caught up has set its clock by old stamps, and gets a new one.
        let in_step = self.members_in_step();
        let before = std::mem::replace(&mut self.timekeeping.in_step, in_step);
        self.stamp_wanted |= in_step > before && self.store.stamp() > Millis(0);
        // To read the clock steers it. So that is left to ticks that a calm leader is there for.
        let ends_timeout = self.raw.raft.election_elapsed == 0;
        if !ends_timeout && now.monotonic < self.time_needs_nothing_until() {
            return;
        }
        let running = self.clock.running(now);
        self.compare_clocks(running, now, courier);
        if let Some(next_due) = self.store.next_due() {
            self.removal_wanted |= next_due <= running;
            self.stamp_wanted |= self.store.stamp().0 + IDLE_STAMP_INTERVAL_MS <= running.0;
        }
    }

    /// Before this moment nothing expires, and the last stamp is new enough.
    pub(super) fn time_needs_nothing_until(&self) -> Nanos {
        let Some(next_due) = self.store.next_due() else { return Nanos(u64::MAX) };
        self.clock.comes_to(next_due.min(Millis(self.store.stamp().0 + IDLE_STAMP_INTERVAL_MS)))
    }

    fn members_in_step(&self) -> usize {
        self.raw.raft.prs().iter().filter(|(_, it)| it.state == ProgressState::Replicate).count()
    }

    /// Whether more or fewer members are in step than the last tick has seen.
    pub(super) fn has_news_of_members_in_step(&self) -> bool {
        self.members_in_step() != self.timekeeping.in_step
    }

    /// Says so where the wall clock is far from the `running` time, and again where that doubles.
    /// Which of them is right, only a human knows.
    fn compare_clocks(&mut self, running: Millis, now: Now, courier: &mut Courier<'_>) {
        // Until it has taken office, its clock lacks the time that it was down.
        if self.led_term != Some(Term(self.raw.raft.term)) {
            return;
        }
        let (apart_ms, told_ms) = (running.0.abs_diff(now.wall.0), self.timekeeping.told_apart_ms);
        if apart_ms < APART_MS_MIN / 2 {
            self.timekeeping.told_apart_ms = 0;
        } else if apart_ms >= APART_MS_MIN && apart_ms / 2 >= told_ms && self.knows_a_stamp() {
            self.timekeeping.told_apart_ms = apart_ms;
            let wall_ahead_ms = now.wall.0.wrapping_sub(running.0) as i64;
            courier.event(Event::ClocksDiffer { shard: self.shard, wall_ahead_ms });
        }
    }

    /// Takes what a vote says of the time, before raft-rs sees it.
    pub(super) fn hear_time(&mut self, message: &Message) {
        let raft = &self.raw.raft;
        if is_vote(message) && raft.state == StateRole::Candidate && message.term == raft.term {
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
        // Who is in step by the first tick had little to catch up with.
        self.timekeeping.in_step = usize::MAX;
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
        let belief = |it: &Testimony| it.wall.unwrap_or(it.running);
        // `None` is less than any time.
        let earliest = told().map(|testimony| testimony.map(belief)).fold(own, Ord::min);
        if let Some(step) = earliest.map(|wall| self.clock.advance_to(wall, now))
            && step > Millis(0)
        {
            courier.event(Event::ClockStepped(self.shard, step));
        }
        // The followers' clocks are set by stamps, and an idle shard would make none.
        self.stamp_wanted |= self.clock.has_gap();
    }
}
