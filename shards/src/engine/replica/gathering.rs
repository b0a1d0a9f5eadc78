//! What a leader has gathered for its next entries, and the entries that it has proposed.
//!
//! Commands are gathered in the order in which they come, into entries as full as entries may be;
//! when they are proposed is the business of the turn. Gathering a command copies it, and in steady
//! state allocates nothing: an entry begins in the buffer of a short one before it, or with more
//! memory than the last one needed, and lists of who waits are used again. A long write comes as an
//! entry, and is not copied.
//!
//! Writes of kilobytes are [announced](Replica::announce), so that their entry has the right size
//! from the start. One that is too small is copied to grow, and one that is too large is copied so
//! that the log holds no more than it counts.

use super::super::{Courier, Origin, Parcel};
use super::Replica;
use super::waiting::{Riders, Waiting};
use crate::entry::{ENTRY_BYTES_MAX, EntryBuilder, EntryReader};
use crate::ids::{Index, Nanos, Term};
use crate::reply::Status;
use crate::store::Opening;

/// Lists of who waits whose memory a replica keeps.
const SPARE_LISTS_MAX: usize = 2;
/// A list with room for more commands is not kept,
const SPARE_COMMANDS_MAX: usize = 256;
/// nor the buffer of an entry with room for more bytes: its commands share the cost of a new one.
const SPARE_BYTES_MAX: usize = 2 << 10;

/// Memory for later entries: that of earlier ones, bounded, since every replica has some.
#[derive(Debug, Default)]
pub(super) struct Spares {
    lists: Vec<Waiting>,
    buffer: Vec<u8>,
}

impl Spares {
    /// An empty list.
    fn take_list(&mut self) -> Waiting {
        self.lists.pop().unwrap_or_default()
    }

    /// Keeps the memory of a list that is not needed any more.
    pub fn keep_list(&mut self, list: Waiting) {
        if self.lists.len() < SPARE_LISTS_MAX {
            self.lists.extend(list.emptied(SPARE_COMMANDS_MAX));
        }
    }

    /// Keeps the buffer of an entry that the log has a copy of.
    pub fn keep_buffer(&mut self, buffer: Vec<u8>) {
        if buffer.capacity() <= SPARE_BYTES_MAX {
            self.buffer = buffer;
        }
    }
}

/// Commands gathered for an entry.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub builder: EntryBuilder,
    pub waiting: Waiting,
    pub riders: Riders,
    /// Whether a connection has reads under way that this entry must not overtake.
    pub bars_reads: bool,
}

impl Gathered {
    /// Adds a read that runs behind the writes which are there so far.
    #[inline]
    pub fn take_along(&mut self, parcel: &Parcel<'_>) {
        self.riders.push(self.builder.len(), parcel);
        self.builder.count_read(parcel.command);
    }

    /// Takes it apart again: visits its commands, and the reads between them, in order.
    ///
    /// Returns who waits for commands that cannot be read any more, which takes damaged memory.
    /// Nothing else knows of them, so they have to be answered.
    #[must_use]
    pub fn scatter(mut self, mut visit: impl FnMut(&Parcel<'_>)) -> Vec<Origin> {
        let ordered = self.bars_reads;
        let entry = self.builder.finish(Opening::default());
        let Ok(reader) = EntryReader::new(&entry) else {
            self.riders.iter().for_each(|(_, parcel)| visit(&parcel));
            return self.waiting.iter().collect();
        };
        let mut riders = self.riders.iter().peekable();
        let mut encoded = Vec::new();
        for (place, command) in reader.commands().enumerate() {
            while let Some((_, parcel)) = riders.next_if(|(position, _)| *position <= place) {
                visit(&parcel);
            }
            encoded.clear();
            command.encode(&mut encoded);
            if let Some((origin, deadline)) = self.waiting.at(place) {
                visit(&Parcel { origin, ordered, is_read: false, command: &encoded, deadline });
            }
        }
        for (_, parcel) in riders {
            visit(&parcel);
        }
        Vec::new()
    }
}

/// An entry on its way through the log.
#[derive(Debug)]
pub(super) struct Proposed {
    pub index: Index,
    pub term: Term,
    pub bytes: usize,
    pub waiting: Waiting,
    pub riders: Riders,
}

impl Proposed {
    /// Whether nobody waits for it.
    pub fn is_settled(&self) -> bool {
        self.waiting.earliest() == Nanos(u64::MAX) && self.riders.batch().is_empty()
    }
}

impl Replica {
    /// Answers what has waited too long. What was proposed is unknown, the rest is not done.
    pub(super) fn expire(&mut self, now: Nanos, courier: &mut Courier<'_>) {
        self.expire_gathered(now, courier);
        let view = self.view();
        for proposed in self.doubtful.iter_mut().chain(&mut self.proposed) {
            let overdue = proposed.waiting.take_overdue(now);
            courier.fail(self.shard, view, &overdue, Status::DeadlinePassed);
            for parcel in proposed.riders.take_overdue(now).iter() {
                courier.fail(self.shard, view, &[parcel.origin], Status::ReadTimeout);
            }
        }
        self.forget_settled();
        for batch in self.reads.take_overdue(now) {
            for parcel in batch.iter() {
                courier.fail(self.shard, view, &[parcel.origin], Status::ReadTimeout);
            }
        }
    }

    /// Whether it leads, and owes the answer to a write with a deadline before this.
    pub fn owes(&self, deadline: Nanos) -> bool {
        let proposed = self.proposed.iter().map(|proposed| &proposed.waiting);
        let mut oldest = proposed.chain(self.gathered.front().map(|gathered| &gathered.waiting));
        self.leads() && oldest.any(|waiting| waiting.earliest() < deadline)
    }

    /// Forgets entries of former offices that nobody waits for any more. Perhaps they are gone from
    /// every log; their bytes must not count for ever against what this replica may propose.
    fn forget_settled(&mut self) {
        let office = self.leads().then_some(Term(self.raw.raft.term));
        let is_settled =
            |proposed: &Proposed| Some(proposed.term) != office && proposed.is_settled();
        let mut forgotten = 0;
        let mut keep = |proposed: &Proposed| {
            let is_kept = !is_settled(proposed);
            forgotten += if is_kept { 0 } else { proposed.bytes };
            is_kept
        };
        self.doubtful.retain(&mut keep);
        self.proposed.retain(&mut keep);
        self.proposed_bytes -= forgotten;
    }

    /// Notes that a write of so many bytes is among those that are submitted next.
    pub fn announce(&mut self, command_bytes: usize) {
        self.announced_bytes += command_bytes;
    }

    /// Adds a write to the entry that will be proposed next.
    pub(super) fn gather(&mut self, parcel: &Parcel<'_>) {
        let has_room = self
            .gathered
            .back()
            .is_some_and(|gathered| gathered.builder.has_room_for(parcel.command));
        if !has_room {
            // Where entries end early, each would be given room for all that follow it.
            let is_early = |last: &Gathered| {
                last.builder.bytes_len() + parcel.command.len() <= ENTRY_BYTES_MAX
            };
            if self.gathered.back().is_some_and(is_early) {
                self.announced_bytes = 0;
            }
            let buffer = std::mem::take(&mut self.spares.buffer);
            self.gathered.push_back(Gathered {
                // With exactly as much, every second entry would be copied to grow.
                builder: EntryBuilder::with_reserve(buffer, self.last_entry_bytes / 2 * 3),
                waiting: self.spares.take_list(),
                ..Gathered::default()
            });
        }
        if let Some(gathered) = self.gathered.back_mut() {
            if self.announced_bytes > 0 {
                gathered.builder.grow_for(parcel.command.len(), self.announced_bytes);
                self.announced_bytes = self.announced_bytes.saturating_sub(parcel.command.len());
            }
            gathered.builder.push(parcel.command);
            gathered.waiting.push(parcel.origin, parcel.deadline);
            gathered.bars_reads |= parcel.ordered;
            self.gathered_bytes += parcel.command.len();
        }
    }

    /// Adds a long write as an entry of its own, which it is already.
    pub(super) fn gather_long(
        &mut self,
        builder: EntryBuilder,
        origin: Origin,
        ordered: bool,
        deadline: Nanos,
    ) {
        self.gathered_bytes += builder.bytes_len();
        self.announced_bytes = 0;
        let mut waiting = self.spares.take_list();
        waiting.push(origin, deadline);
        let riders = Riders::default();
        self.gathered.push_back(Gathered { builder, waiting, riders, bars_reads: ordered });
    }

    /// Answers what was gathered and has waited too long, and gathers the rest of its entry anew.
    pub(super) fn expire_gathered(&mut self, now: Nanos, courier: &mut Courier<'_>) {
        let is_overdue = |gathered: &Gathered| {
            gathered.waiting.earliest() <= now || gathered.riders.batch().deadline() <= now
        };
        if !self.gathered.iter().any(is_overdue) {
            return;
        }
        let view = self.view();
        self.gathered_bytes = 0;
        for gathered in std::mem::take(&mut self.gathered) {
            // While nothing can be proposed, each tick finds a little overdue before megabytes.
            if !is_overdue(&gathered) {
                self.gathered_bytes += gathered.builder.bytes_len();
                self.gathered.push_back(gathered);
                continue;
            }
            let visit = |parcel: &Parcel<'_>| match (parcel.deadline <= now, parcel.is_read) {
                (true, true) => {
                    courier.fail(self.shard, view, &[parcel.origin], Status::ReadTimeout);
                }
                (true, false) => {
                    courier.fail(self.shard, view, &[parcel.origin], Status::NoLeader);
                }
                (false, false) => self.gather(parcel),
                (false, true) => match self.gathered.back_mut() {
                    Some(gathered) => gathered.take_along(parcel),
                    // The write it was to follow is gone, or was another client's: its own may be
                    // proposed.
                    None => self.reads.push(parcel, self.last_proposed()),
                },
            };
            let unread = gathered.scatter(visit);
            courier.fail(self.shard, view, &unread, Status::NoLeader);
        }
    }
}
