//! Linearizable reads of one replica that follows: gathered, asked about, then run.
//!
//! The reads of a turn share one question to the leader: how far must this replica have come? The
//! answer is the leader's commit index at a moment after the question had arrived, and so after
//! the reads had. Once that index is applied here, the store shows everything that was
//! acknowledged, or shown by any replica, before the reads came in.
//!
//! Each question carries a number that is never used again, also not by a repetition or by a later
//! life of the replica. An answer serves every read that was asked about by it or by an earlier
//! question; a late one is as good. Questions and answers may be lost, hence the repetition after
//! a few ticks. Who has waited for longer with an answer goes to the leader. Who has none stays: he
//! would take the way of the question, and fill it with values so that no answer is in time again.
//! Entries come that way too, so nobody follows reads that the leader is late with (ADR 97).
//!
//! A follower has no say in time: whether a key has expired is decided by the applied stamp alone.
//! The answer tells what time it is for the leader. A read that finds a key due by then, but not by
//! the stamp, is tried again as entries are applied. The leader is asked for one with such a stamp,
//! and again with each tick; it tells of that one's commit at once. So a replica shows a key absent
//! only once an entry says so, and every later question is answered with an index that covers this
//! entry: what one replica has shown absent, no other shows.
//!
//! Reads wait in the order in which they came, so those that were due stand first. A turn that has
//! answered enough leaves the rest to the next, as a leader's does, but none of those.
//!
//! Invariant: reads in here are not ordered with writes of their connections. Those that are go to
//! the leader, and are taken out of here when a write follows them.

use std::collections::VecDeque;

use super::reads::{BATCH_READS_MAX, ReadBatch, SpareBatches};
use super::{Origin, Parcel};
use crate::defect::{self, Defect};
use crate::ids::{Index, Millis, Nanos, Term};

/// Ticks after which a question is asked again.
const RETRY_TICKS: u32 = 3;
/// Ticks behind their answer after which reads are left to the leader.
const PATIENCE_TICKS: u32 = 6;

/// Ticks for which a way is spared after the leader has been late for long.
const SPARING_TICKS: u32 = 40;
/// So many reads are left to the leader at a time then. They tell when the way is free again.
const PROBING_READS_MAX: usize = 16;

/// The way from the leader, which carries both the values of reads that were left to it and the
/// entries that other reads wait for.
#[derive(Debug, Default)]
pub struct Way {
    /// For how long the leader has been late with such reads.
    clogged_ticks: u32,
    /// For how long only few will be left to it. Answers that nobody waits for any more may be on
    /// their way for many seconds.
    sparing_ticks: u32,
}

impl Way {
    /// Counts a tick, at which the leader `is_late` with reads that were left to it, or is not.
    #[inline]
    pub fn tick(&mut self, is_late: bool) {
        self.clogged_ticks = if is_late { self.clogged_ticks.saturating_add(1) } else { 0 };
        self.sparing_ticks = match self.clogged_ticks > PATIENCE_TICKS {
            true => SPARING_TICKS,
            false => self.sparing_ticks.saturating_sub(1),
        };
    }

    /// Whether any number of reads may be left to the leader.
    pub fn is_free(&self) -> bool {
        self.reads_max() == usize::MAX
    }

    fn reads_max(&self) -> usize {
        match (self.clogged_ticks, self.sparing_ticks) {
            (0, 0) => usize::MAX,
            (0, _) => PROBING_READS_MAX,
            _ => 0,
        }
    }
}

/// How far a replica must have come to answer reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPoint {
    /// The leader's commit index.
    pub index: Index,
    /// The term of the entry there, by which the replica knows whether its own log has it.
    pub term: Term,
    /// Shard time at the leader.
    pub running: Millis,
}

/// How far a batch has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It waits for the next question.
    Gathering,
    /// The question with this number was the first after it had come in.
    Asked(u64),
    /// It runs when this point is applied.
    Confirmed(ReadPoint),
    /// Its keys were due at this time when this index was applied. It runs when more is.
    Due(Millis, Index),
    /// The answer leaves it to the leader.
    Refused,
}

#[derive(Debug)]
struct Pending {
    stage: Stage,
    /// Since it has come in, or since its answer once it has one.
    age_ticks: u32,
    batch: ReadBatch,
    /// At least the connections of this core that have reads in it, once a recall has asked.
    /// Thousands of them that each write behind some reads would each look at all that wait.
    connections: Option<Vec<u32>>,
}

/// The connection of this core that has asked, if one has.
fn connection_of(parcel: &Parcel<'_>) -> Option<u32> {
    match parcel.origin {
        Origin::Local(token) => Some(token.connection),
        Origin::Remote { .. } => None,
    }
}

impl Pending {
    fn new(stage: Stage, age_ticks: u32, batch: ReadBatch) -> Self {
        Pending { stage, age_ticks, batch, connections: None }
    }

    /// Whether a read that has come so far can be added. A recall copies what it leaves of a batch.
    fn takes(&self, stage: Stage) -> bool {
        self.stage == stage && self.batch.len() < BATCH_READS_MAX
    }

    fn push(&mut self, parcel: &Parcel<'_>) {
        self.batch.push(parcel);
        self.connections = None;
    }

    fn may_have_reads_of(&mut self, connection: u32) -> bool {
        let connections = self.connections.get_or_insert_with(|| {
            let mut connections: Vec<_> =
                self.batch.iter().filter_map(|parcel| connection_of(&parcel)).collect();
            connections.dedup();
            connections
        });
        connections.contains(&connection)
    }

    /// Its point, if with `applied` applied it waits for nothing but its turn.
    fn reached(&self, applied: Index) -> Option<ReadPoint> {
        let Stage::Confirmed(point) = self.stage else { return None };
        (point.index <= applied || defect::is(Defect::FollowerReadsAtOnce)).then_some(point)
    }
}

/// Reads that may run.
#[derive(Debug)]
pub struct Runnable {
    /// The reads.
    pub batch: ReadBatch,
    /// The shard time as of which they run.
    pub running: Millis,
    applied: Index,
    /// How they have waited.
    stage: Stage,
    age_ticks: u32,
}

impl Runnable {
    /// Whether they have been tried before. A turn does not end before all such have run.
    pub fn was_due(&self) -> bool {
        matches!(self.stage, Stage::Due(..))
    }
}

/// All reads of a replica that follows. See the module's description.
#[derive(Debug)]
pub struct FollowerReads {
    pending: VecDeque<Pending>,
    /// Bytes of their commands.
    held_bytes: usize,
    /// Questions of this life have greater numbers than the first, up to the latest.
    first_attempt: u64,
    latest_attempt: u64,
    /// Whose reads were recalled last, unless any read has come since. The writes of a pipeline
    /// would each look at all that wait.
    recalled: Option<u32>,
    spares: SpareBatches,
    /// How those have fared that were left to the leader.
    pub way: Way,
}

impl FollowerReads {
    /// None yet. Questions are numbered from `first_attempt`, which must differ from life to life.
    pub fn new(first_attempt: u64) -> Self {
        let first_attempt = first_attempt >> 1;
        FollowerReads {
            pending: VecDeque::new(),
            held_bytes: 0,
            first_attempt,
            latest_attempt: first_attempt,
            recalled: None,
            spares: SpareBatches::default(),
            way: Way::default(),
        }
    }

    /// Adds a read to the next question.
    pub fn push(&mut self, parcel: &Parcel<'_>) {
        self.recalled = None;
        self.held_bytes += parcel.command.len();
        match self.pending.back_mut() {
            Some(pending) if pending.takes(Stage::Gathering) => pending.push(parcel),
            _ => self.add(self.pending.len(), Stage::Gathering, 0, parcel),
        }
    }

    /// Sets a read of `tried` aside whose key is due, until more is applied. To wait for the stamp
    /// would let later reads pass, if the key is written before that.
    pub fn push_due(&mut self, parcel: &Parcel<'_>, tried: &Runnable) {
        self.recalled = None;
        self.held_bytes += parcel.command.len();
        let stage = Stage::Due(tried.running, tried.applied);
        let place = self.due_len();
        let last = self.pending.range_mut(..place).next_back();
        match last.filter(|pending| pending.takes(stage)) {
            Some(pending) => pending.push(parcel),
            None => self.add(place, stage, tried.age_ticks, parcel),
        }
    }

    /// Batches of reads that are due.
    pub fn due_len(&self) -> usize {
        self.pending.iter().take_while(|pending| matches!(pending.stage, Stage::Due(..))).count()
    }

    fn add(&mut self, place: usize, stage: Stage, age_ticks: u32, parcel: &Parcel<'_>) {
        let mut batch = self.spares.take();
        batch.push(parcel);
        self.pending.insert(place, Pending::new(stage, age_ticks, batch));
    }

    /// Bytes of the commands that wait.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Whether the last read has come in this turn: no question was asked for it yet.
    pub fn is_gathering(&self) -> bool {
        self.pending.back().is_some_and(|pending| pending.stage == Stage::Gathering)
    }

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The number of a question, if there are reads that none was asked for.
    pub fn ask(&mut self) -> Option<u64> {
        let is_gathering = |pending: &&mut Pending| pending.stage == Stage::Gathering;
        let mut gathering = self.pending.iter_mut().filter(is_gathering).peekable();
        gathering.peek()?;
        self.latest_attempt += 1;
        for pending in gathering {
            pending.stage = Stage::Asked(self.latest_attempt);
        }
        Some(self.latest_attempt)
    }

    /// Counts a tick; returns the number of a new question if an old one has to be repeated.
    pub fn tick(&mut self) -> Option<u64> {
        let mut is_late = false;
        for pending in &mut self.pending {
            pending.age_ticks += 1;
            is_late |= matches!(pending.stage, Stage::Asked(_))
                && pending.age_ticks.is_multiple_of(RETRY_TICKS);
        }
        is_late.then(|| {
            self.latest_attempt += 1;
            self.latest_attempt
        })
    }

    /// Takes the answer to the question `attempt`.
    pub fn confirm(&mut self, attempt: u64, point: ReadPoint) {
        for pending in self.answered_by(attempt) {
            (pending.stage, pending.age_ticks) = (Stage::Confirmed(point), 0);
        }
    }

    /// Notes that the question `attempt` will not be answered. Its reads stay until the end of the
    /// turn, where they can still be recalled.
    pub fn refuse(&mut self, attempt: u64) {
        for pending in self.answered_by(attempt) {
            pending.stage = Stage::Refused;
        }
    }

    /// Takes out the reads whose question was not answered.
    pub fn take_refused(&mut self) -> Vec<ReadBatch> {
        self.take(|pending| pending.stage == Stage::Refused)
    }

    /// The batches that an answer to `attempt` concerns; none if no such question was asked in this
    /// life.
    fn answered_by(&mut self, attempt: u64) -> impl Iterator<Item = &mut Pending> {
        let is_mine = attempt > self.first_attempt && attempt <= self.latest_attempt;
        self.pending.iter_mut().filter(move |pending| {
            is_mine && matches!(pending.stage, Stage::Asked(asked) if asked <= attempt)
        })
    }

    /// The furthest point that reads wait for.
    pub fn furthest(&self) -> Option<ReadPoint> {
        let points = self.pending.iter().filter_map(|pending| match pending.stage {
            Stage::Confirmed(point) => Some(point),
            _ => None,
        });
        points.max_by_key(|point| point.index)
    }

    /// The next batch that may run now that `applied` is applied, with this stamp.
    pub fn next_runnable(&mut self, applied: Index, stamp: Millis) -> Option<Runnable> {
        let runs_as_of = |pending: &Pending| match pending.stage {
            Stage::Due(running, tried_at) => (tried_at < applied).then(|| running.max(stamp)),
            _ => pending.reached(applied).map(|point| point.running),
        };
        let mut times = self.pending.iter().map(runs_as_of).enumerate();
        let (place, running) = times.find_map(|(place, running)| Some((place, running?)))?;
        let Pending { stage, age_ticks, batch, .. } = self.pending.remove(place)?;
        self.held_bytes -= batch.bytes_len();
        Some(Runnable { batch, running, applied, stage, age_ticks })
    }

    /// Puts the reads back that were taken out last, but for so many that have run. Of those that
    /// were due none may be left.
    pub fn put_back(&mut self, runnable: Runnable, done: usize) {
        let Runnable { mut batch, stage, age_ticks, .. } = runnable;
        if done == batch.len() {
            return self.spares.keep(batch);
        }
        batch.forget_first(done);
        self.recalled = None;
        self.held_bytes += batch.bytes_len();
        self.pending.insert(self.due_len(), Pending::new(stage, age_ticks, batch));
    }

    /// Whether reads wait for nothing but their turn now that `applied` is applied.
    pub fn has_reached(&self, applied: Index) -> bool {
        self.pending.iter().any(|pending| pending.reached(applied).is_some())
    }

    /// Takes out what the leader has not confirmed yet: this replica follows nobody any more.
    pub fn take_unconfirmed(&mut self) -> Vec<ReadBatch> {
        self.take(|pending| matches!(pending.stage, Stage::Gathering | Stage::Asked(_)))
    }

    /// Takes out what has waited for entries for so long that the leader may as well answer it.
    /// What waits only for its turn stays: the leader is to be spared it.
    pub fn take_aged(&mut self, applied: Index) -> Vec<ReadBatch> {
        let is_aged = |pending: &Pending| {
            pending.age_ticks >= PATIENCE_TICKS && !matches!(pending.stage, Stage::Asked(_))
        };
        let is_left = |pending: &Pending| is_aged(pending) && pending.reached(applied).is_none();
        if self.way.is_free() {
            return self.take(is_left);
        }
        // The newest have most time left.
        let mut few = ReadBatch::default();
        if let Some(Pending { batch, .. }) = self.pending.iter_mut().rfind(|it| is_left(it)) {
            batch.iter().take(self.way.reads_max()).for_each(|parcel| few.push(&parcel));
            batch.forget_first(few.len());
        }
        self.forget_empty();
        vec![few]
    }

    /// Takes everything out.
    pub fn take_all(&mut self) -> Vec<ReadBatch> {
        self.take(|_| true)
    }

    fn take(&mut self, is_wanted: impl Fn(&Pending) -> bool) -> Vec<ReadBatch> {
        let wanted = self.pending.iter_mut().filter(|pending| is_wanted(pending));
        let taken = wanted.map(|pending| std::mem::take(&mut pending.batch)).collect();
        self.forget_empty();
        taken
    }

    /// Takes out every read whose deadline has passed.
    pub fn take_overdue(&mut self, now: Nanos) -> Vec<ReadBatch> {
        let overdue = |pending: &mut Pending| pending.batch.take_overdue(now);
        let overdue: Vec<_> = self.pending.iter_mut().map(overdue).collect();
        self.forget_empty();
        overdue
    }

    /// Takes out the reads of `connection` of this core: a write follows them.
    pub fn recall(&mut self, connection: u32) -> ReadBatch {
        let mut recalled = ReadBatch::default();
        if self.recalled.replace(connection) == Some(connection) {
            return recalled;
        }
        for pending in &mut self.pending {
            if !pending.may_have_reads_of(connection) {
                continue;
            }
            let is_of_connection = |parcel: &Parcel<'_>| connection_of(parcel) == Some(connection);
            for parcel in pending.batch.take_if(is_of_connection).iter() {
                recalled.push(&parcel);
            }
        }
        self.forget_empty();
        recalled
    }

    fn forget_empty(&mut self) {
        self.pending.retain(|pending| !pending.batch.is_empty());
        self.held_bytes = self.pending.iter().map(|pending| pending.batch.bytes_len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Token;

    const LIFE: u64 = 1 << 40;

    fn parcel(sequence: u32) -> Parcel<'static> {
        let origin = Origin::Local(Token { connection: sequence % 2, sequence, part: 0 });
        Parcel { origin, ordered: false, is_read: true, command: b"get", deadline: Nanos(100) }
    }

    fn point(index: u64, running: u64) -> ReadPoint {
        ReadPoint { index: Index(index), term: Term(1), running: Millis(running) }
    }

    fn runnable(reads: &mut FollowerReads, applied: u64, stamp: u64) -> Vec<Origin> {
        let mut origins = Vec::new();
        while let Some(Runnable { batch, .. }) = reads.next_runnable(Index(applied), Millis(stamp))
        {
            origins.extend(batch.iter().map(|parcel| parcel.origin));
        }
        origins
    }

    #[test]
    fn an_answer_serves_only_what_came_in_before_its_question() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let first = reads.ask().expect("a question");
        reads.push(&parcel(2));
        let second = reads.ask().expect("another");
        reads.push(&parcel(3));
        reads.confirm(first, point(5, 0));
        assert_eq!(runnable(&mut reads, 4, 0), []);
        assert_eq!(runnable(&mut reads, 5, 0), [parcel(1).origin]);
        reads.confirm(second, point(6, 0));
        assert_eq!(runnable(&mut reads, 6, 0), [parcel(2).origin]);
        assert!(reads.ask().is_some());
    }

    #[test]
    fn a_later_answer_serves_earlier_questions_and_a_late_one_is_as_good() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let first = reads.ask().expect("a question");
        let retries: Vec<_> = (0..RETRY_TICKS).filter_map(|_| reads.tick()).collect();
        assert_eq!(retries, [first + 1]);
        reads.confirm(first, point(5, 0));
        assert_eq!(runnable(&mut reads, 5, 0), [parcel(1).origin]);
        reads.push(&parcel(2));
        reads.ask();
        reads.push(&parcel(3));
        let last = reads.ask().expect("a question");
        reads.confirm(last, point(5, 0));
        assert_eq!(runnable(&mut reads, 5, 0), [parcel(2).origin, parcel(3).origin]);
    }

    #[test]
    fn answers_to_questions_of_another_life_are_nobodys() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let asked = reads.ask().expect("a question");
        for attempt in [0, asked - 1, asked + 1, u64::MAX] {
            reads.confirm(attempt, point(1, 0));
            reads.refuse(attempt);
            assert!(reads.take_refused().is_empty());
        }
        assert_eq!(runnable(&mut reads, 9, 9), []);
    }

    #[test]
    fn a_key_due_by_the_leaders_time_is_read_again_when_more_is_applied() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let asked = reads.ask().expect("a question");
        reads.confirm(asked, point(5, 70));
        for applied in 5..5 + u64::from(PATIENCE_TICKS) {
            assert!(reads.take_aged(Index(applied)).is_empty());
            let tried = reads.next_runnable(Index(applied), Millis(60)).expect("it may run");
            assert_eq!(tried.running, Millis(70));
            reads.push_due(&parcel(1), &tried);
            assert_eq!(runnable(&mut reads, applied, 60), []);
            reads.tick();
        }
        assert_eq!(reads.take_aged(Index(99)).len(), 1, "to be tried does not make it younger");
    }

    #[test]
    fn what_a_turn_leaves_comes_behind_what_was_due_and_before_all_else() {
        let mut reads = FollowerReads::new(LIFE);
        for sequences in [1..4, 4..5] {
            sequences.for_each(|sequence| reads.push(&parcel(sequence)));
            let asked = reads.ask().expect("a question");
            reads.confirm(asked, point(5, 70));
        }
        let tried = reads.next_runnable(Index(5), Millis(60)).expect("it may run");
        reads.push_due(&parcel(1), &tried);
        reads.put_back(tried, 2);
        assert!(reads.has_reached(Index(5)) && !reads.has_reached(Index(4)));
        assert_eq!(runnable(&mut reads, 6, 70), [1, 3, 4].map(|sequence| parcel(sequence).origin));
    }

    #[test]
    fn a_read_that_was_due_is_recalled_before_those_that_came_later() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let asked = reads.ask().expect("a question");
        reads.push(&parcel(3));
        reads.confirm(asked, point(5, 70));
        let tried = reads.next_runnable(Index(5), Millis(60)).expect("it may run");
        reads.push_due(&parcel(1), &tried);
        let recalled: Vec<_> = reads.recall(1).iter().map(|parcel| parcel.origin).collect();
        assert_eq!(recalled, [parcel(1).origin, parcel(3).origin]);
    }

    #[test]
    fn reads_that_wait_only_for_their_turn_are_not_left_to_the_leader() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let asked = reads.ask().expect("a question");
        reads.confirm(asked, point(5, 0));
        (0..PATIENCE_TICKS).for_each(|_| _ = reads.tick());
        assert!(reads.take_aged(Index(5)).is_empty());
        assert_eq!(reads.take_aged(Index(4)).len(), 1);
    }

    #[test]
    fn a_slow_answer_takes_nothing_from_the_time_that_reads_wait_for_entries() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let asked = reads.ask().expect("a question");
        (0..2 * PATIENCE_TICKS).for_each(|_| _ = reads.tick());
        assert!(reads.take_aged(Index(4)).is_empty());
        reads.confirm(asked, point(5, 0));
        let is_left = |_: &u32| reads.tick().is_none() && reads.take_aged(Index(4)).len() == 1;
        assert_eq!((1..=PATIENCE_TICKS).find(is_left), Some(PATIENCE_TICKS));
    }

    #[test]
    fn none_follow_reads_that_the_leader_is_late_with_and_few_after_it_has_been_for_long() {
        for (late_ticks, free_ticks, left) in [
            (1, 0, 0),
            (PATIENCE_TICKS, 1, 100),
            (PATIENCE_TICKS + 1, SPARING_TICKS - 1, PROBING_READS_MAX),
            (PATIENCE_TICKS + 1, SPARING_TICKS, 100),
        ] {
            let mut reads = FollowerReads::new(LIFE);
            (0..100).for_each(|sequence| reads.push(&parcel(sequence)));
            let asked = reads.ask().expect("a question");
            reads.confirm(asked, point(5, 0));
            (0..PATIENCE_TICKS).for_each(|_| _ = reads.tick());
            (0..late_ticks + free_ticks).for_each(|tick| reads.way.tick(tick < late_ticks));
            assert_eq!(reads.take_aged(Index(4)).iter().map(ReadBatch::len).sum::<usize>(), left);
            assert_eq!(runnable(&mut reads, 5, 0).len(), 100 - left);
            assert_eq!(reads.held_bytes(), 0);
        }
    }

    #[test]
    fn recalled_reads_are_those_of_the_connection_in_any_stage() {
        let mut reads = FollowerReads::new(LIFE);
        for sequence in [1, 2, 3] {
            reads.push(&parcel(sequence));
        }
        let asked = reads.ask().expect("a question");
        reads.push(&parcel(5));
        reads.confirm(asked, point(1, 0));
        let recalled: Vec<_> = reads.recall(1).iter().map(|parcel| parcel.origin).collect();
        assert_eq!(recalled, [1, 3, 5].map(|sequence| parcel(sequence).origin));
        assert_eq!(runnable(&mut reads, 1, 0), [parcel(2).origin]);
        assert!(reads.is_empty());
        reads.push(&parcel(7));
        assert_eq!(reads.recall(1).len(), 1, "it has come behind the last recall");
    }

    #[test]
    fn many_reads_are_recalled_in_order_from_short_batches_and_what_they_hold_is_counted() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(0));
        assert!(reads.recall(1).is_empty());
        (1..1_000).for_each(|sequence| reads.push(&parcel(sequence)));
        assert_eq!((reads.pending.len(), reads.held_bytes()), (4, 3_000));
        let odd = (1..1_000).step_by(2).map(|sequence| parcel(sequence).origin);
        assert!(reads.recall(1).iter().map(|parcel| parcel.origin).eq(odd));
        let asked = reads.ask().expect("a question");
        reads.confirm(asked, point(1, 0));
        let tried = reads.next_runnable(Index(1), Millis(0)).expect("a batch");
        reads.push_due(&parcel(0), &tried);
        reads.put_back(tried, 10);
        assert_eq!(reads.held_bytes(), 3 * 491);
        assert_eq!((runnable(&mut reads, 2, 0).len(), reads.held_bytes()), (491, 0));
    }

    #[test]
    fn a_read_that_is_set_aside_behind_a_recall_is_recalled_by_the_next() {
        let mut reads = FollowerReads::new(LIFE);
        reads.push(&parcel(1));
        let asked = reads.ask().expect("a question");
        reads.confirm(asked, point(1, 0));
        let tried = reads.next_runnable(Index(1), Millis(0)).expect("a batch");
        assert!(reads.recall(1).is_empty());
        reads.push_due(&parcel(1), &tried);
        assert_eq!(reads.recall(1).len(), 1);
    }
}
