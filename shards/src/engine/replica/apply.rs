//! Applying: the only place where the store changes, and where reads meet it.
//!
//! Entries are applied in order, each whole. Commands of this replica's own origins get their
//! outcome here; so do reads that ride on an entry or are barred by it. What cannot be read stops
//! the replica: an entry is never skipped.
//!
//! The hot path, per command and on every replica: the loops of [`Replica::apply_commands`] and
//! [`Replica::run_batch`]. What must not be added there: an allocation, a second decoding of a
//! command (checking it takes its lengths, warming its key), a lookup beside that in the store's
//! table.

use raft::eraftpb::{Entry, EntryType};

use super::{Proposed, Replica};
use crate::command::{Command, is_encoded_question};
use crate::contract::Now;
use crate::defect::{self, Defect};
use crate::engine::reads::{ReadBatch, Runnable};
use crate::engine::{Courier, Parcel};
use crate::entry::EntryReader;
use crate::ids::{Index, Millis, Term};
use crate::raft_log::EntryRef;
use crate::reply::Status;
use crate::store::{Answer, Lookup, Opening, ReadOutcome, prefetch_bytes};
use crate::upkeep;

/// An entry has left the processor's caches by the time that it is committed. So has the list of
/// who waits for it. So many bytes of each are asked for at once, and the rest come on the way.
const PREFETCHED_BYTES_MAX: usize = 2 << 10;
/// Longer entries have commands enough to be warmed by themselves, or gain nothing by it.
const FEW_COMMANDS_BYTES_MAX: usize = 512;
/// About as many small commands as a store warms at once.
const WARMED_BYTES_MAX: usize = 2_816;

impl Replica {
    /// Whether something is committed that is to be applied now.
    pub fn has_to_apply(&self) -> bool {
        let is_awaited = || {
            self.leads()
                || !self.follower_reads.is_empty()
                || !self.watched.is_empty()
                || self.proposed_bytes > 0
        };
        !self.backlog.is_empty() && (!self.backlog.may_wait() || is_awaited())
    }

    /// Applies what is committed, as far as the turn's share of work allows.
    pub(super) fn apply(&mut self, now: Now, courier: &mut Courier<'_>) {
        self.backlog.note_time(now.monotonic);
        if !(self.has_to_apply() || self.backlog.has_company() && courier.work.take_spare_part()) {
            return;
        }
        let before = self.applied.0;
        let mut warmed = 0;
        while self.stopped.is_none() && !self.backlog.is_empty() && courier.work.may_apply() {
            if warmed == 0 && self.backlog.entries() > 1 {
                warmed = self.warm_company();
            }
            warmed = warmed.saturating_sub(1);
            if let Err(reason) = self.apply_next(now, courier) {
                return self.stop(reason, courier);
            }
        }
        if self.applied.0 > before {
            self.raw.advance_apply_to(self.applied.0.0);
            self.store.relocate_collections(self.heap, courier.work.relocation_bytes());
            self.compact();
        }
    }

    /// Asks for what the next entries of the backlog will need, as far as they have too few
    /// commands to do so by themselves. Returns how many those are.
    fn warm_company(&self) -> usize {
        let mut bytes = 0;
        let count = self.log.with_unapplied(|entries| {
            let company = entries.take(self.backlog.entries()).take_while(|entry| {
                bytes += entry.data.len();
                entry.data.len() <= FEW_COMMANDS_BYTES_MAX && bytes <= WARMED_BYTES_MAX
            });
            company.map(|entry| prefetch_bytes(entry.data, FEW_COMMANDS_BYTES_MAX)).count()
        });
        if count > 1 {
            self.log.with_unapplied(|entries| {
                let company = entries.take(count);
                let readers = company.filter_map(|entry| EntryReader::new(entry.data).ok());
                self.store.warm_writes(readers.flat_map(|reader| reader.keys()));
            });
        }
        count
    }

    /// Applies the first entry of the backlog.
    fn apply_next(&mut self, now: Now, courier: &mut Courier<'_>) -> Result<(), String> {
        let index = Index(self.applied.0.0 + 1);
        self.held_keys.release();
        let (expired, evicted) = (self.store.expired(), self.store.evicted());
        let (handled, answered) = (self.store.handled_bytes(), courier.work.element_units());
        let found = self.log.clone().with_entry(index, |entry| {
            self.backlog.pop(entry.data.len());
            let own = self.take_own(index, Term(entry.term), courier);
            let change = match entry.entry_type {
                EntryType::EntryNormal => self.apply_data(now, entry, own, courier).map(|()| None),
                // It changes the log, which is being read here.
                _ => Ok(Some(entry.to_entry())),
            };
            (Term(entry.term), entry.data.len(), change)
        });
        let (term, data_len, change) =
            found.ok_or_else(|| format!("entry {index} is committed and not in the log"))?;
        if let Some(change) = change? {
            self.apply_change(&change)?;
            self.log.set_applied(index, term);
            self.note_membership(courier);
        }
        self.applied = (index, term);
        self.log.set_applied(index, term);
        self.note_applied(courier);
        let evicted = self.store.evicted() - evicted;
        let removed = self.store.expired() - expired + evicted;
        if evicted > 0 && !self.removal_wanted {
            courier.work.end_eviction(self.shard, removed);
        }
        let handled = self.store.handled_bytes() - handled;
        let answered = courier.work.element_units() - answered;
        courier.work.spend(removed + answered, data_len + handled as usize);
        Ok(())
    }

    /// Whether it leads, and more is to be removed than entries that it would propose anyway do.
    pub fn wants_removal(&self) -> bool {
        self.leads() && self.removal_wanted && !self.removal_allowed
    }

    /// Lets it propose one entry for the sake of removal.
    pub fn allow_removal(&mut self) {
        self.removal_allowed = true;
    }

    /// Takes out an entry that was proposed here for an index up to `index`.
    pub(super) fn take_proposed_up_to(&mut self, index: Index) -> Option<Proposed> {
        let doubtful = self.doubtful.iter().position(|proposed| proposed.index <= index);
        let taken = match doubtful {
            Some(place) => Some(self.doubtful.swap_remove(place)),
            None if self.proposed.front().is_some_and(|front| front.index <= index) => {
                self.proposed.pop_front()
            }
            None => None,
        }?;
        self.proposed_bytes -= taken.bytes;
        Some(taken)
    }

    /// What this replica knows of the entry at `index`, if it proposed it. If another leader's
    /// entry stands in its place, its commands are not done, and never will be. Reads that it
    /// barred end with it: later writes of their connections may have run elsewhere since.
    pub(super) fn take_own(
        &mut self,
        index: Index,
        term: Term,
        courier: &mut Courier<'_>,
    ) -> Option<Proposed> {
        let mut own = None;
        while let Some(proposed) = self.take_proposed_up_to(index) {
            if proposed.index == index && proposed.term == term {
                own = Some(proposed);
                continue;
            }
            self.supersede(&proposed, courier);
        }
        if term > self.applied.1 {
            self.supersede_before(term, courier);
        }
        own
    }

    /// Ends what was proposed in earlier terms for later indices than a committed entry of `term`
    /// has. Terms never fall within a log, so none of it will be committed anywhere.
    #[cold]
    pub(super) fn supersede_before(&mut self, term: Term, courier: &mut Courier<'_>) {
        let mut lost: Vec<_> = self.doubtful.extract_if(.., |one| one.term < term).collect();
        let earlier = self.proposed.iter().take_while(|one| one.term < term).count();
        lost.extend(self.proposed.drain(..earlier));
        for proposed in lost {
            self.proposed_bytes -= proposed.bytes;
            self.supersede(&proposed, courier);
        }
    }

    fn supersede(&mut self, proposed: &Proposed, courier: &mut Courier<'_>) {
        while let Some(batch) = self.reads.take_barred(proposed.index, proposed.term) {
            self.fail_batch(&batch, Status::Superseded, courier);
            self.reads.recycle(batch);
        }
        self.fail_proposed(proposed, Status::Superseded, Status::Superseded, courier);
    }

    /// Applies an entry of commands. What a leader begins its term with is empty.
    fn apply_data(
        &mut self,
        now: Now,
        entry: EntryRef<'_>,
        own: Option<Proposed>,
        courier: &mut Courier<'_>,
    ) -> Result<(), String> {
        if entry.data.is_empty() {
            return Ok(());
        }
        self.apply_commands(now, Index(entry.index), entry.data, own, courier)?;
        if !self.watched.is_empty() {
            self.tell_watched(entry.data, courier);
        }
        Ok(())
    }

    /// Brings clock and store to the time of an entry.
    fn begin_entry(&mut self, now: Now, reader: &EntryReader<'_>) {
        if self.leads() {
            self.clock.raise_to(reader.stamp(), now);
        } else {
            self.clock.follow(reader.stamp(), self.timekeeping.grew_at);
        }
        let expires_by = match defect::is(Defect::ExpiryByLocalClock) {
            true => now.wall,
            false => reader.stamp(),
        };
        let opening = Opening { stamp: expires_by, ..reader.opening() };
        upkeep::begin_entry(&mut self.store, opening, reader.work());
    }

    fn apply_commands(
        &mut self,
        now: Now,
        index: Index,
        data: &[u8],
        own: Option<Proposed>,
        courier: &mut Courier<'_>,
    ) -> Result<(), String> {
        prefetch_bytes(data, PREFETCHED_BYTES_MAX);
        let reader = match EntryReader::new(data) {
            Ok(reader) => reader,
            Err(error) => {
                // It is not among those any more that are given up when the replica stops.
                if let Some(own) = &own {
                    self.fail_proposed(own, Status::ReplicaStopped, Status::ReadTimeout, courier);
                }
                return Err(format!("entry {index} cannot be read: {error}"));
            }
        };
        courier.work.spend(reader.work() as u64, 0);
        self.begin_entry(now, &reader);
        let epoch = self.formation.as_ref().map_or(0, |formation| formation.epoch);
        let view = self.view();
        let mut steps = reader.steps(epoch, index);
        // Through an adapter of iterators each command would be put together and then moved.
        let mut commands = reader.commands();
        let Some(own) = own else {
            for _ in 0..reader.len() {
                let Some(command) = commands.next() else { break };
                self.store.apply_next(&mut steps, &command, Answer::Unwanted);
            }
            self.operations += reader.work() as u64;
            return Ok(());
        };
        while let Some(batch) = self.reads.take_barred(own.index, own.term) {
            self.run_batch(reader.stamp(), &batch, None, courier);
            self.reads.recycle(batch);
        }
        own.waiting.prefetch(PREFETCHED_BYTES_MAX);
        let mut reads_ahead = own.riders.batch().ahead();
        let mut riders = own.riders.iter();
        let mut rider = riders.next();
        for place in 0..reader.len() {
            let Some(command) = commands.next() else { break };
            while let Some((position, parcel)) = rider
                && position <= place
            {
                let lookup = reads_ahead.next_read(&self.store);
                self.run_read(lookup, reader.stamp(), &parcel, None, courier);
                rider = riders.next();
            }
            let is_swapped = defect::is(Defect::SwappedReplies) && place ^ 1 < reader.len();
            let whose = if is_swapped { place ^ 1 } else { place };
            let origin = own.waiting.origin(whose);
            let told = origin.filter(|_| self.can_tell(&command.operation));
            let answer = if told.is_some() { Answer::Wanted } else { Answer::Unwanted };
            let outcome = self.store.apply_next(&mut steps, &command, answer);
            match told {
                Some(to) => courier.deliver(self.shard, view, to, &outcome, &command.operation),
                None => courier.fail(
                    self.shard,
                    view,
                    origin.copied().as_slice(),
                    Status::ReplicaStopped,
                ),
            }
        }
        for (_, parcel) in rider.into_iter().chain(riders) {
            let lookup = reads_ahead.next_read(&self.store);
            self.run_read(lookup, reader.stamp(), &parcel, None, courier);
        }
        self.spares.keep_list(own.waiting);
        // Where more keys are due, or above the limit, than one entry removes, the next goes on.
        self.removal_wanted |= self.store.is_above_limit()
            || self.store.next_due().is_some_and(|due| due <= self.store.stamp());
        Ok(())
    }

    pub(super) fn apply_change(&mut self, entry: &Entry) -> Result<(), String> {
        let describe = |error: &dyn std::fmt::Display| {
            format!("entry {} changes the configuration impossibly: {error}", entry.index)
        };
        let change =
            crate::raft_log::decode_change(&entry.data).map_err(|error| describe(&error))?;
        let conf_state = self.raw.apply_conf_change(&change).map_err(|error| describe(&error))?;
        let is_member = conf_state.voters.contains(&self.me.0);
        self.log.set_conf_state(conf_state);
        if !is_member && self.leads() {
            // Another leader proposed it, and was deposed. raft-rs lets such a leader go on, and
            // panics when its log is persisted.
            self.raw.raft.become_follower(self.raw.raft.term, 0);
        }
        self.require_own_disk();
        Ok(())
    }

    /// Runs the reads that may. Returns whether it has left some to the next turn.
    pub(super) fn run_reads(&mut self, now: Now, courier: &mut Courier<'_>) -> bool {
        if !self.leads() || self.withholds() {
            return false;
        }
        for due in self.reads.take_due(self.applied.0) {
            self.run_batch(due.running, &due.batch, due.barred_by, courier);
            self.reads.recycle(due.batch);
            if let Some(index) = due.stamped_by {
                self.reads.stamped(index);
            }
        }
        let mut running = None;
        while let Some(runnable) = self.reads.next_runnable(self.applied.0) {
            let running = *running.get_or_insert_with(|| self.clock.running(now));
            match self.run_some(running, &runnable, courier) {
                done if done < runnable.batch.len() => self.reads.put_back(runnable, done),
                _ => self.reads.recycle(runnable.batch),
            }
            if courier.work.has_answered_enough() {
                return self.reads.has_runnable(self.applied.0);
            }
        }
        false
    }

    /// Runs reads until the turn has answered or searched enough. Returns how many have run.
    fn run_some(&mut self, running: Millis, reads: &Runnable, courier: &mut Courier<'_>) -> usize {
        let (mut ahead, mut counted) = (reads.batch.ahead(), self.store.handled_bytes());
        for (number, parcel) in reads.batch.iter().enumerate() {
            let lookup = ahead.next_read(&self.store);
            self.run_read(lookup, running, &parcel, reads.barred_by, courier);
            if is_encoded_question(parcel.command) && self.has_read_enough(&mut counted, courier) {
                return number + 1;
            }
        }
        reads.batch.len()
    }

    /// Tells the turn what the store has handled since it was last `counted`. Says whether further
    /// reads are left to the next one.
    pub(super) fn has_read_enough(&self, counted: &mut u64, courier: &mut Courier<'_>) -> bool {
        let handled = self.store.handled_bytes();
        courier.work.note_searched(handled - std::mem::replace(counted, handled));
        courier.work.has_answered_enough()
    }

    /// Runs reads, which `barred_by` bars, at the applied state and as of shard time `running`.
    fn run_batch(
        &mut self,
        running: Millis,
        batch: &ReadBatch,
        barred_by: Option<(Index, Term)>,
        courier: &mut Courier<'_>,
    ) {
        let mut ahead = batch.ahead();
        for parcel in batch.iter() {
            let lookup = ahead.next_read(&self.store);
            self.run_read(lookup, running, &parcel, barred_by, courier);
        }
    }

    /// Runs one read; see [`Replica::run_batch`].
    #[inline]
    fn run_read(
        &mut self,
        lookup: Lookup,
        running: Millis,
        parcel: &Parcel<'_>,
        barred_by: Option<(Index, Term)>,
        courier: &mut Courier<'_>,
    ) {
        let view = self.view();
        if self.withholds() {
            courier.fail(self.shard, view, &[parcel.origin], Status::ReadTimeout);
            return;
        }
        let decoded = Command::decode(parcel.command);
        let Ok((command, _)) = &decoded else {
            // Commands are encoded by this code base or checked when a frame is read.
            courier.fail(self.shard, view, &[parcel.origin], Status::Invalid);
            return;
        };
        if !courier.work.may_read(&command.operation) {
            return courier.fail(self.shard, view, &[parcel.origin], Status::Overloaded);
        }
        match self.held_keys.read(&mut self.store, lookup, command, running) {
            ReadOutcome::Done(outcome) => {
                courier.deliver(self.shard, view, &parcel.origin, &outcome, &command.operation);
            }
            ReadOutcome::Due => self.reads.push_due(parcel, running, barred_by),
        }
    }
}
