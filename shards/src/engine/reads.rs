//! Linearizable reads of one replica that leads: gathered, confirmed, then run.
//!
//! Reads of a turn share one ReadIndex round of raft-rs. One round is under way at a time; what
//! arrives meanwhile gathers for the next, so that load makes rounds larger and not more frequent.
//! Each attempt carries a number that is never used again, also not by a retry: raft-rs matches
//! acknowledgements by context, and late ones of an earlier attempt could otherwise confirm a
//! deposed leader. raft-rs drops rounds silently (no commit in its term, lost heartbeats), hence
//! the retry after a few ticks and the deadline.
//!
//! A confirmed batch waits until its index is applied. A read that finds a key due by the running
//! clock, but not by the applied stamp, asks for an entry with a newer stamp. It is tried again
//! whenever anything was applied: later reads of a key that is written meanwhile do not wait.
//!
//! Order within a connection: a write that must not overtake earlier reads *bars* them, by the
//! index and term of its entry. Just before that entry is applied, whatever is still barred by it
//! runs: the entry was proposed after those reads came in, so that its commit confirms them as
//! well. That holds after the replica has left office, too, and barred reads wait for it: tried
//! again elsewhere, they could see the write that came after them. If the entry is superseded, so
//! are they.
//! A read behind a write that was already proposed waits for that write's index, besides its
//! round: the write's commit alone says nothing about the time after it. Reads behind writes that
//! are not proposed yet do not come here at all; they travel with the write's entry, which bars
//! those that came before them.
//!
//! Invariant: of two reads of a key that wait for the same index, or the second for a greater one,
//! the second sees no older state, and is not given back before the first.

use std::collections::VecDeque;

use super::{Origin, Parcel};
use crate::command::Command;
use crate::defect::{self, Defect};
use crate::ids::{Index, Millis, Nanos, Term};
use crate::store::Ahead;

/// Ticks after which an unconfirmed round is tried again.
const RETRY_TICKS: u32 = 3;
/// Reads of one batch: a turn can end only between two, or behind one that may be much work.
pub(super) const BATCH_READS_MAX: usize = 256;
/// Batches whose memory is kept.
const SPARES_MAX: usize = 8;
/// One whose commands have had more bytes is not kept: each of hundreds of replicas has its own.
const SPARE_BYTES_MAX: usize = 64 << 10;

/// Encoded read commands with their origins.
#[derive(Debug, Default)]
pub struct ReadBatch {
    /// The commands' bytes, one after the other.
    bytes: Vec<u8>,
    items: Vec<Item>,
}

#[derive(Clone, Copy, Debug)]
struct Item {
    origin: Origin,
    ordered: bool,
    deadline: Nanos,
    /// Where the command ends.
    end: u32,
}

impl ReadBatch {
    /// Adds a command.
    pub fn push(&mut self, parcel: &Parcel<'_>) {
        self.bytes.extend_from_slice(parcel.command);
        let Parcel { origin, ordered, deadline, .. } = *parcel;
        self.items.push(Item { origin, ordered, deadline, end: self.bytes.len() as u32 });
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Bytes of their commands.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// When the first of them must be answered; the end of time if there is none.
    pub fn deadline(&self) -> Nanos {
        self.items.iter().map(|item| item.deadline).min().unwrap_or(Nanos(u64::MAX))
    }

    /// The commands in order.
    pub fn iter(&self) -> impl Iterator<Item = Parcel<'_>> {
        let mut start = 0;
        self.items.iter().map(move |&Item { origin, ordered, deadline, end }| {
            let command = &self.bytes[start..end as usize];
            start = end as usize;
            Parcel { origin, ordered, is_read: true, command, deadline }
        })
    }

    /// Looks the keys of the commands up before they run.
    pub fn ahead(&self) -> Ahead<impl Iterator<Item = &[u8]>> {
        Ahead::new(self.keys(), self.len())
    }

    /// The keys of the commands in order; an empty one for what is no command.
    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        self.items.iter().map(move |item| {
            let command = &self.bytes[start..item.end as usize];
            start = item.end as usize;
            Command::key(command).unwrap_or_default().0
        })
    }

    /// Takes out those whose deadline has passed.
    pub fn take_overdue(&mut self, now: Nanos) -> ReadBatch {
        match self.deadline() <= now {
            true => self.take_if(|parcel| parcel.deadline <= now),
            false => ReadBatch::default(),
        }
    }

    /// Takes out those for which `is_wanted` holds.
    pub fn take_if(&mut self, is_wanted: impl Fn(&Parcel<'_>) -> bool) -> ReadBatch {
        let mut taken = ReadBatch::default();
        if !self.iter().any(|parcel| is_wanted(&parcel)) {
            return taken;
        }
        for parcel in std::mem::take(self).iter() {
            let batch = if is_wanted(&parcel) { &mut taken } else { &mut *self };
            batch.push(&parcel);
        }
        taken
    }

    /// Takes so many out at the front.
    pub fn forget_first(&mut self, count: usize) {
        let Some(Item { end, .. }) = self.items.drain(..count).next_back() else { return };
        self.bytes.drain(..end as usize);
        self.items.iter_mut().for_each(|item| item.end -= end);
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.items.clear();
    }
}

/// How far a batch has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It waits for the next round.
    Gathering,
    /// It is part of the round under way.
    Asked,
    /// A majority has confirmed it for this index.
    Confirmed(Index),
    /// Only the entry that bars it decides.
    Stranded,
}

#[derive(Debug)]
struct Pending {
    stage: Stage,
    /// It runs when this index is applied, at the earliest.
    not_before: Index,
    /// It must have run before this entry is applied.
    barred_by: Option<(Index, Term)>,
    batch: ReadBatch,
}

impl Pending {
    fn may_run(&self, applied: Index) -> bool {
        matches!(self.stage, Stage::Confirmed(index) if index <= applied)
    }
}

/// Reads that may run.
#[derive(Debug)]
pub struct Runnable {
    /// The reads.
    pub batch: ReadBatch,
    /// The entry that bars them.
    pub barred_by: Option<(Index, Term)>,
    /// Where and how they have waited.
    place: usize,
    stage: Stage,
    not_before: Index,
}

/// Confirmed reads that have found their keys due.
#[derive(Debug)]
pub struct Due {
    /// The shard time as of which they ran first. With a later one a read of many keys might find
    /// another of them due each time.
    pub running: Millis,
    /// The entry that was proposed with a newer stamp, if one was and is not applied yet.
    pub stamped_by: Option<Index>,
    /// If an entry bars them they need no other: they run as of its stamp.
    pub barred_by: Option<(Index, Term)>,
    /// The reads.
    pub batch: ReadBatch,
}

/// Empty batches that have memory.
#[derive(Debug, Default)]
pub(super) struct SpareBatches(Vec<ReadBatch>);

impl SpareBatches {
    /// One of them, or a new one.
    pub fn take(&mut self) -> ReadBatch {
        self.0.pop().unwrap_or_default()
    }

    /// Keeps a batch's memory, unless that is much or there are enough.
    pub fn keep(&mut self, mut batch: ReadBatch) {
        if self.0.len() < SPARES_MAX && batch.bytes.capacity() <= SPARE_BYTES_MAX {
            batch.clear();
            self.0.push(batch);
        }
    }
}

/// A round under way.
#[derive(Debug)]
struct Round {
    /// Its first attempt and its latest. Each was made after all its reads had come in.
    first: u64,
    latest: u64,
    /// The clock before the first attempt was sent.
    asked_at: Nanos,
    ticks_left: u32,
}

/// A round that a majority has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// The clock before it was sent: then, at least, this replica led.
    pub asked_at: Nanos,
    /// How many reads had waited for it.
    pub reads: usize,
}

/// All reads of a replica.
#[derive(Debug)]
pub struct Reads {
    pending: VecDeque<Pending>,
    /// The round under way.
    round: Option<Round>,
    attempts: u64,
    gathered_bytes: usize,
    /// Oldest first.
    due: Vec<Due>,
    /// What was applied when they were tried.
    due_at: Index,
    spares: SpareBatches,
}

impl Reads {
    /// None yet. Attempts are numbered from `first_attempt`, which must differ from life to life: a
    /// replica may come back under its id.
    pub fn new(first_attempt: u64) -> Self {
        Reads {
            pending: VecDeque::new(),
            round: None,
            attempts: first_attempt >> 1,
            gathered_bytes: 0,
            due: Vec::new(),
            due_at: Index(0),
            spares: SpareBatches::default(),
        }
    }

    /// Adds a read to the next round, to be run when `not_before` is applied at the earliest.
    pub fn push(&mut self, parcel: &Parcel<'_>, not_before: Index) {
        self.gathered_bytes += parcel.command.len();
        let open = self
            .pending
            .iter_mut()
            .rev()
            .take_while(|pending| pending.stage == Stage::Gathering && pending.barred_by.is_none())
            // What it has to follow may be in any batch, and a turn may end between two.
            .take_while(|pending| !parcel.ordered || pending.not_before == not_before)
            .find(|pending| pending.not_before == not_before)
            .filter(|pending| pending.batch.len() < BATCH_READS_MAX);
        match open {
            Some(pending) => pending.batch.push(parcel),
            None => {
                let mut batch = self.spares.take();
                batch.push(parcel);
                let stage = Stage::Gathering;
                self.pending.push_back(Pending { stage, not_before, barred_by: None, batch });
            }
        }
    }

    /// Batches that wait for anything.
    pub fn len(&self) -> usize {
        self.pending.len() + self.due.len()
    }

    /// Bytes that wait for the next round.
    pub fn gathered_bytes(&self) -> usize {
        self.gathered_bytes
    }

    /// Bars all reads that have come in so far from running after the entry at `index` in `term`.
    pub fn bar(&mut self, index: Index, term: Term) {
        for pending in self.pending.iter_mut().rev() {
            if pending.barred_by.is_some() {
                break;
            }
            pending.barred_by = Some((index, term));
        }
        for due in &mut self.due {
            due.barred_by.get_or_insert((index, term));
        }
    }

    /// Takes out the next batch that is barred by the entry at `index` in `term`.
    pub fn take_barred(&mut self, index: Index, term: Term) -> Option<ReadBatch> {
        if let Some(place) = self.due.iter().position(|due| due.barred_by == Some((index, term))) {
            return Some(self.due.remove(place).batch);
        }
        let is_barred = |pending: &Pending| pending.barred_by == Some((index, term));
        let place = self.pending.iter().position(is_barred)?;
        let pending = self.pending.remove(place)?;
        if pending.stage == Stage::Gathering {
            self.gathered_bytes -= pending.batch.bytes.len();
        }
        Some(pending.batch)
    }

    /// Whether reads wait for a round.
    pub fn is_gathering(&self) -> bool {
        self.pending.iter().any(|pending| pending.stage == Stage::Gathering)
    }

    /// Whether no read waits, and no round is under way.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.due.is_empty() && !self.has_round()
    }

    /// Whether a round is under way.
    pub fn has_round(&self) -> bool {
        self.round.is_some()
    }

    /// Confirms everything for `index` without a round, by a lease: what waits for a round as
    /// well, which would be overtaken. Says how many reads that were.
    pub fn confirm_all(&mut self, index: Index) -> usize {
        self.gathered_bytes = 0;
        self.confirm_if(index, |stage| matches!(stage, Stage::Gathering | Stage::Asked))
    }

    fn confirm_if(&mut self, index: Index, is_wanted: impl Fn(Stage) -> bool) -> usize {
        let mut reads = 0;
        for pending in self.pending.iter_mut().filter(|pending| is_wanted(pending.stage)) {
            pending.stage = Stage::Confirmed(index.max(pending.not_before));
            reads += pending.batch.len();
        }
        reads
    }

    /// Starts a round for everything gathered, when the clock says `now`. Returns the attempt's
    /// number.
    pub fn start_round(&mut self, now: Nanos) -> u64 {
        for pending in &mut self.pending {
            if pending.stage == Stage::Gathering {
                pending.stage = Stage::Asked;
            }
        }
        self.gathered_bytes = 0;
        self.attempts += u64::from(!defect::is(Defect::ReusedReadContext));
        let first = self.attempts;
        let (asked_at, ticks_left) = (now, RETRY_TICKS);
        self.round = Some(Round { first, latest: first, asked_at, ticks_left });
        first
    }

    /// Counts a tick; returns the number of a new attempt if the round has to be tried again.
    pub fn tick(&mut self) -> Option<u64> {
        let round = self.round.as_mut()?;
        round.ticks_left = round.ticks_left.saturating_sub(1);
        if round.ticks_left > 0 {
            return None;
        }
        self.attempts += u64::from(!defect::is(Defect::ReusedReadContext));
        round.latest = self.attempts;
        round.ticks_left = RETRY_TICKS;
        Some(self.attempts)
    }

    /// Takes a confirmation by a majority that the group's commit index was `index`. Any attempt
    /// of the round will do: where messages take longer than a retry, the latest never returns.
    pub fn confirm(&mut self, attempt: u64, index: Index) -> Option<Confirmed> {
        let round = self.round.take_if(|round| (round.first..=round.latest).contains(&attempt))?;
        let reads = self.confirm_if(index, |stage| stage == Stage::Asked);
        Some(Confirmed { asked_at: round.asked_at, reads })
    }

    /// Whether there is a [next](Self::next_runnable).
    pub fn has_runnable(&self, applied: Index) -> bool {
        self.pending.iter().any(|pending| pending.may_run(applied))
    }

    /// Takes out the next batch that may run now that `applied` is applied.
    pub fn next_runnable(&mut self, applied: Index) -> Option<Runnable> {
        let place = self.pending.iter().position(|pending| pending.may_run(applied))?;
        let Pending { stage, not_before, barred_by, batch } = self.pending.remove(place)?;
        Some(Runnable { batch, barred_by, place, stage, not_before })
    }

    /// Puts the batch that was taken out last back where it was, but for so many that have run.
    pub fn put_back(&mut self, runnable: Runnable, done: usize) {
        let Runnable { mut batch, barred_by, place, stage, not_before } = runnable;
        batch.forget_first(done);
        self.pending.insert(place, Pending { stage, not_before, barred_by, batch });
    }

    /// Keeps a batch's memory for the next.
    pub fn recycle(&mut self, batch: ReadBatch) {
        self.spares.keep(batch);
    }

    /// Sets a read aside until more is applied.
    pub fn push_due(
        &mut self,
        parcel: &Parcel<'_>,
        running: Millis,
        barred_by: Option<(Index, Term)>,
    ) {
        match self.due.last_mut() {
            Some(due)
                if due.stamped_by.is_none()
                    && (due.running, due.barred_by) == (running, barred_by) =>
            {
                due.batch.push(parcel);
            }
            _ => {
                let mut batch = self.spares.take();
                batch.push(parcel);
                self.due.push(Due { running, stamped_by: None, barred_by, batch });
            }
        }
    }

    /// Takes out what was set aside, oldest first, if `applied` is more than it has seen.
    pub fn take_due(&mut self, applied: Index) -> Vec<Due> {
        let is_news = std::mem::replace(&mut self.due_at, applied) != applied;
        let waits_on = |due: &Due| due.stamped_by.is_none_or(|index| index > applied);
        if !is_news || defect::is(Defect::DueReadsOvertaken) && self.due.iter().all(waits_on) {
            return Vec::new();
        }
        for due in &mut self.due {
            due.stamped_by.take_if(|index| *index <= applied);
        }
        std::mem::take(&mut self.due)
    }

    /// Whether reads wait for a newer stamp that nobody has proposed.
    pub fn wants_stamp(&self) -> bool {
        self.due.iter().any(|due| due.stamped_by.is_none() && due.barred_by.is_none())
    }

    /// Notes that the entry at `index` carries a newer stamp.
    pub fn stamped(&mut self, index: Index) {
        for due in &mut self.due {
            due.stamped_by.get_or_insert(index);
        }
    }

    /// Takes out every read whose deadline has passed.
    pub fn take_overdue(&mut self, now: Nanos) -> Vec<ReadBatch> {
        let mut overdue: Vec<_> =
            self.due.iter_mut().map(|due| due.batch.take_overdue(now)).collect();
        self.due.retain(|due| !due.batch.is_empty());
        for pending in &mut self.pending {
            let batch = pending.batch.take_overdue(now);
            if pending.stage == Stage::Gathering {
                self.gathered_bytes -= batch.bytes.len();
            }
            overdue.push(batch);
        }
        overdue.retain(|batch| !batch.is_empty());
        self.pending.retain(|pending| !pending.batch.is_empty());
        if !overdue.is_empty() && !self.pending.iter().any(|p| p.stage == Stage::Asked) {
            self.round = None;
        }
        overdue
    }

    /// Whether anything would be given back if the replica led no more.
    pub fn has_unbarred(&self) -> bool {
        self.due.iter().any(|due| due.barred_by.is_none())
            || self.pending.iter().any(|pending| pending.barred_by.is_none())
    }

    /// Takes out what no entry bars, oldest first: the replica leads no more. The rest waits for
    /// the fate of the entries that bar it.
    pub fn take_unbarred(&mut self) -> Vec<ReadBatch> {
        for Due { barred_by, batch, .. } in std::mem::take(&mut self.due).into_iter().rev() {
            let (stage, not_before) = (Stage::Stranded, Index(0));
            self.pending.push_front(Pending { stage, not_before, barred_by, batch });
        }
        let mut all = Vec::new();
        for mut pending in std::mem::take(&mut self.pending) {
            if pending.barred_by.is_some() {
                pending.stage = Stage::Stranded;
                self.pending.push_back(pending);
            } else {
                all.push(pending.batch);
            }
        }
        all.retain(|batch| !batch.is_empty());
        self.round = None;
        self.gathered_bytes = 0;
        all
    }

    /// Takes everything out, oldest first.
    pub fn take_all(&mut self) -> Vec<ReadBatch> {
        let mut all = self.take_unbarred();
        all.extend(self.pending.drain(..).map(|pending| pending.batch));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Token;

    fn read(sequence: u32, ordered: bool) -> Parcel<'static> {
        let origin = Origin::Local(Token { sequence, ..Token::default() });
        Parcel { origin, ordered, is_read: true, command: b"get", deadline: Nanos(100) }
    }

    fn sequences(batches: impl IntoIterator<Item = ReadBatch>) -> Vec<u32> {
        let sequence = |parcel: Parcel<'_>| match parcel.origin {
            Origin::Local(token) => token.sequence,
            Origin::Remote { .. } => unreachable!("all are made here"),
        };
        batches.into_iter().flat_map(|all| all.iter().map(sequence).collect::<Vec<_>>()).collect()
    }

    #[test]
    fn a_lease_confirms_the_reads_that_wait_for_a_round_too() {
        let mut reads = Reads::new(0);
        reads.push(&read(1, false), Index(0));
        reads.start_round(Nanos(0));
        reads.push(&read(2, false), Index(0));
        assert_eq!(reads.confirm_all(Index(3)), 2);
        let runnable = std::iter::from_fn(|| Some(reads.next_runnable(Index(3))?.batch));
        assert_eq!(sequences(runnable), [1, 2]);
    }

    #[test]
    fn reads_are_given_back_in_the_order_in_which_they_came() {
        let mut reads = Reads::new(0);
        reads.push_due(&read(1, false), Millis(0), None);
        reads.stamped(Index(5));
        reads.push_due(&read(2, false), Millis(0), None);
        reads.push(&read(3, false), Index(0));
        reads.push(&read(4, true), Index(5));
        reads.push(&read(5, true), Index(0));
        assert_eq!(sequences(reads.take_unbarred()), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn an_ordered_read_runs_behind_all_that_came_before_it() {
        let mut reads = Reads::new(0);
        reads.push(&read(1, true), Index(5));
        reads.push(&read(2, false), Index(0));
        reads.push(&read(3, true), Index(5));
        reads.confirm_all(Index(5));
        let runnable = std::iter::from_fn(|| Some(reads.next_runnable(Index(5))?.batch));
        assert_eq!(sequences(runnable), [1, 2, 3]);
    }

    #[test]
    fn a_due_read_is_barred_like_any_other_and_stays_so_out_of_office() {
        for leaves_office in [false, true] {
            let mut reads = Reads::new(0);
            reads.push_due(&read(1, false), Millis(0), None);
            reads.bar(Index(5), Term(1));
            if leaves_office {
                assert!(reads.take_unbarred().is_empty() && reads.take_due(Index(4)).is_empty());
            }
            assert!(!reads.wants_stamp());
            assert_eq!(sequences(reads.take_barred(Index(5), Term(1))), [1]);
        }
    }

    #[test]
    fn a_due_read_waits_for_its_stamp_until_that_is_applied() {
        for (applied, awaited) in [(4, Some(Index(5))), (5, None)] {
            let mut reads = Reads::new(0);
            assert!(reads.take_due(Index(3)).is_empty());
            reads.push_due(&read(1, false), Millis(0), None);
            assert!(reads.wants_stamp());
            reads.stamped(Index(5));
            assert!(!reads.wants_stamp() && reads.take_due(Index(3)).is_empty());
            assert_eq!(reads.take_due(Index(applied))[0].stamped_by, awaited);
        }
    }
}
