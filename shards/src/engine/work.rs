//! How much of what can wait a core does in one turn.
//!
//! While a core is in a turn it hears nobody. What comes in bounds most of what a turn does, but
//! not all: a follower that has lagged behind is handed megabytes of committed entries at once, and
//! a million keys may be due in the same second, in all shards. Such work is cut here, by a count
//! and not by a clock, so that the same inputs still give the same outputs. What is left over is
//! taken up by the next turn, which follows soon.
//!
//! Three things are held back. *Applying*: replicas that got nothing of a turn's share come first
//! in the next one. The share grows with the requests that the turn has taken, or a core that is
//! kept busy with reads would fall ever further behind its leaders. *Reads*, once other cores have
//! been answered much, or anybody with many elements or after long searches: each of those bounds
//! what it asks, but there may be hundreds of them.
//! *Removing* for its own sake: shards in which more is to expire or to evict queue, and now and
//! then the leader of one of them may propose an entry for no other reason; not while applying lags
//! behind. What is removed is out of sight already, or only too much, so there is time: as fast as
//! it could be done it would take the CPU from those who are waiting. Messages, proposals of
//! commands and what goes to the log do not wait, so that no election depends on how much there is
//! to do.
//!
//! Followers that have gathered entries which nobody waits for (`replica/backlog.rs`) share one
//! *spare part* of each turn, so that they do not all apply in the same.
//!
//! All stores share what a turn may look at of collections, to move them off sparse pages.
//!
//! Two things are refused rather than held back: more values than a turn can hand out or their link
//! can hold, and searches of areas and transactions that only read, once these have looked at as
//! much. A short request can ask for the same megabyte a hundred thousand times.

use std::collections::VecDeque;

use crate::command::Operation;
use crate::ids::{Nanos, ShardId};
use crate::reply::Status;

/// What may be applied in one turn, in units. A unit is about what a small command takes, or the
/// removal of an entry: some three tenths of a microsecond when memory is cold, and up to a whole
/// one where several nodes share a CPU and its caches.
const UNITS_PER_TURN: u64 = 2_048;
/// A turn that has taken many requests may apply so many units for each, up to a bound.
const UNITS_PER_REQUEST: u64 = 2;
const UNITS_PER_TURN_MAX: u64 = 8 * UNITS_PER_TURN;
/// What a turn answers before it leaves reads to the next, in units (32 MiB to other cores),
const ANSWER_UNITS_PER_TURN: u64 = 32 << 10;
/// and what each shard may answer in any case.
const ANSWER_UNITS_PER_SHARD: u64 = 2 << 10;
/// A unit for so many bytes of an entry, since values are copied and hashed.
const BYTES_PER_UNIT: u64 = 1_024;
/// A unit for so many bytes of an answer with elements, each of which is put into the words of a
/// protocol. A turn has 4 MiB of them then, which take some 25 ms.
const ELEMENT_BYTES_PER_UNIT: u64 = 128;
/// How often a core has an entry to apply that is there for no other reason than that there is more
/// to remove. Some five hundred entries are removed by each, which makes an eighth of a million per
/// second. Every follower has as much to do with it as the leader has: so each leader proposes them
/// less often, the more replicas there are.
const REMOVAL_INTERVAL: Nanos = Nanos(4_000_000);
/// Removals that it stands for, and what an entry counts for however few it evicts.
const INTERVAL_REMOVALS: u64 = 512;
const ENTRY_REMOVALS_MIN: u64 = 32;
/// Bytes of values that a turn hands out whole to reads, twice what a connection is owed as a rule,
const READ_BYTES_PER_TURN: usize = 128 << 20;
/// and to writes, which have run by then.
const VALUE_BYTES_PER_TURN: usize = 192 << 20;
/// The same together with what still waits on their link, for reads,
const READ_BYTES_PER_LINK: usize = 256 << 20;
/// and for writes. A link takes a little more before it is given up.
const VALUE_BYTES_PER_LINK: usize = 288 << 20;
/// Bytes that searches of areas and transactions which only read look at in a turn before the next
/// ones are refused. Not all can be left for another turn: stale ones, for instance, and those that
/// an entry bars.
const LOOKED_AT_BYTES_PER_TURN: u64 = 128 << 20;
/// Bytes of collections that a turn passes to move them: some milliseconds, if all are moved.
const RELOCATION_BYTES_PER_TURN: usize = 4 << 20;
/// Shorter values are not counted: they take little more than the request for them.
pub(super) const COUNTED_BYTES_MIN: usize = 128;

/// What is left of a turn's share, and who waits for the next. See the module's description.
#[derive(Debug)]
pub struct Work {
    units: u64,
    /// Requests that were taken for the next turn.
    requests: u64,
    /// Units of all elements that were ever answered with.
    element_units: u64,
    answer_units: u64,
    /// As many as there were before the part of the turn that goes on now.
    others_answer_units: u64,
    /// Bytes of values that were handed out in this turn.
    value_bytes: usize,
    looked_at_bytes: u64,
    relocation_bytes: usize,
    has_refused: bool,
    has_spare_part: bool,
    /// Shards that were refused in this turn.
    hungry: Vec<ShardId>,
    /// Whether the share was used up before the part of the turn that goes on now.
    was_used_up: bool,
    /// The shard that has used it up, and was refused more.
    greedy: Option<ShardId>,
    /// Shards that have more to remove.
    removals: VecDeque<ShardId>,
    /// The last that was allowed to go on.
    removing: Option<ShardId>,
    /// When the next of them may go on.
    next_removal: Nanos,
    /// How long after that it is another's turn.
    removal_interval: Nanos,
}

impl Work {
    /// For a core of a cluster whose shards have so many replicas.
    pub fn new(replicas: usize) -> Self {
        Work {
            units: 0,
            requests: 0,
            element_units: 0,
            answer_units: 0,
            others_answer_units: 0,
            value_bytes: 0,
            looked_at_bytes: 0,
            relocation_bytes: 0,
            has_refused: false,
            has_spare_part: false,
            hungry: Vec::new(),
            was_used_up: false,
            greedy: None,
            removals: VecDeque::new(),
            removing: None,
            next_removal: Nanos(0),
            removal_interval: Nanos(REMOVAL_INTERVAL.0 * replicas as u64),
        }
    }

    /// So many requests of this core's connections, or of another core, were taken.
    pub fn note_requests(&mut self, requests: usize) {
        self.requests += requests as u64;
    }

    /// A turn begins. Adds the shards that come first, as they were refused in the last.
    pub fn begin_turn(&mut self, first: &mut Vec<ShardId>) {
        let requests = std::mem::take(&mut self.requests);
        self.units = (UNITS_PER_REQUEST * requests).clamp(UNITS_PER_TURN, UNITS_PER_TURN_MAX);
        (self.has_spare_part, self.was_used_up) = (true, false);
        (self.answer_units, self.others_answer_units) = (0, 0);
        self.relocation_bytes = RELOCATION_BYTES_PER_TURN;
        first.append(&mut self.hungry);
        first.extend(self.greedy.take());
    }

    /// What is left of the turn's share for moving collections, to be used up.
    #[inline]
    pub fn relocation_bytes(&mut self) -> &mut usize {
        &mut self.relocation_bytes
    }

    /// Another core was answered, with a value of so many bytes.
    #[inline]
    pub fn note_answer(&mut self, value_bytes: usize) {
        self.answer_units += 1 + value_bytes as u64 / BYTES_PER_UNIT;
    }

    /// Somebody was answered with so many bytes of elements.
    pub fn note_elements(&mut self, bytes: usize) {
        let units = bytes as u64 / ELEMENT_BYTES_PER_UNIT;
        self.answer_units += units;
        self.element_units += units;
    }

    /// What all of those have counted for so far. An entry [spends](Self::spend) what it adds.
    pub fn element_units(&self) -> u64 {
        self.element_units
    }

    /// Reads have gone through so many bytes besides those of their answers.
    pub fn note_searched(&mut self, bytes: u64) {
        self.answer_units += bytes / BYTES_PER_UNIT;
    }

    /// Whether a replica leaves further reads to the next turn.
    pub fn has_answered_enough(&self) -> bool {
        self.answer_units
            >= ANSWER_UNITS_PER_TURN.max(self.others_answer_units + ANSWER_UNITS_PER_SHARD)
    }

    /// Counts a value of so many bytes with which `operation` is to be answered, behind what is
    /// waiting on its link.
    ///
    /// # Errors
    /// What it ends with instead, if there is no room.
    #[inline]
    pub fn take_value(
        &mut self,
        bytes: usize,
        operation: &Operation<'_>,
        waiting_bytes: impl FnOnce() -> usize,
    ) -> Result<(), Status> {
        let (turn_bytes_max, link_bytes_max, refusal) = match operation {
            _ if bytes < COUNTED_BYTES_MIN => return Ok(()),
            // All who wait for a stream ask at once.
            Operation::Get { .. } | Operation::Ask { .. } | Operation::ReadTransaction { .. } => {
                (READ_BYTES_PER_TURN, READ_BYTES_PER_LINK, Status::Overloaded)
            }
            // Who asks for parts of values limits that by himself.
            _ if operation.is_read() => return Ok(()),
            _ => (VALUE_BYTES_PER_TURN, VALUE_BYTES_PER_LINK, Status::AnswersTooLong),
        };
        let turn_bytes = self.value_bytes + bytes;
        if turn_bytes > turn_bytes_max || turn_bytes + waiting_bytes() > link_bytes_max {
            return Err(refusal);
        }
        self.value_bytes = turn_bytes;
        Ok(())
    }

    /// Whether a read may run. One of several keys, or of an area, does its work before its length
    /// is known.
    #[inline]
    pub fn may_read(&self, operation: &Operation<'_>) -> bool {
        self.looked_at_bytes < LOOKED_AT_BYTES_PER_TURN
            || !(matches!(operation, Operation::ReadTransaction { .. })
                || operation.searches_area())
    }

    /// Such a read has looked at so many bytes.
    pub fn note_looked_at(&mut self, bytes: u64) {
        self.looked_at_bytes += bytes;
    }

    /// A search of an area was so much work. It counts for half, so that a turn has room for all
    /// that run with one entry.
    pub fn note_area(&mut self, bytes: usize) {
        self.looked_at_bytes += bytes as u64 / 2;
    }

    /// The values of a turn have left.
    pub fn forget_values(&mut self) {
        (self.value_bytes, self.looked_at_bytes) = (0, 0);
    }

    /// Whether something may be applied. The last of it may exceed the share. A refusal is
    /// remembered.
    pub fn may_apply(&mut self) -> bool {
        self.has_refused |= self.units == 0;
        self.units > 0
    }

    /// Whether a replica may apply what could as well wait. One may in each turn; no turn is due
    /// for the sake of the others.
    pub fn take_spare_part(&mut self) -> bool {
        std::mem::take(&mut self.has_spare_part)
    }

    /// An entry was applied: so many commands and removals, and its length in bytes.
    pub fn spend(&mut self, operations: u64, bytes: usize) {
        let units = 1 + operations + bytes as u64 / BYTES_PER_UNIT;
        self.units = self.units.saturating_sub(units);
    }

    /// Ends a shard's part of the turn. Says whether it was refused something: then it is among the
    /// first in the next turn, and the last of those if it has had something in this one.
    pub fn end_part(&mut self, shard: ShardId) -> bool {
        self.others_answer_units = self.answer_units;
        let was_refused = std::mem::take(&mut self.has_refused);
        match std::mem::replace(&mut self.was_used_up, self.units == 0) {
            _ if !was_refused => {}
            true => self.hungry.push(shard),
            false => self.greedy = Some(shard),
        }
        was_refused
    }

    /// A shard that is not among them already joins those with more to remove.
    pub fn queue_removal(&mut self, shard: ShardId) {
        self.removals.push_back(shard);
    }

    /// Takes the shard out that may go on removing in the turn that begins, if any.
    pub fn take_removal(&mut self, now: Nanos) -> Option<ShardId> {
        if now < self.next_removal {
            return None;
        }
        let shard = self.removals.pop_front()?;
        self.next_removal = Nanos(now.0 + self.removal_interval.0);
        self.removing = Some(shard);
        Some(shard)
    }

    /// A shard has come down to its limit with so many removals. The time that it has not needed is
    /// the next one's: thousands that are each a little above theirs would take minutes. What has
    /// expired is in no hurry, and to haste would only make more entries that remove less.
    pub fn end_eviction(&mut self, shard: ShardId, removals: u64) {
        if self.removing.take_if(|removing| *removing == shard).is_some() {
            let unused = INTERVAL_REMOVALS.saturating_sub(removals.max(ENTRY_REMOVALS_MIN));
            self.next_removal.0 -= self.removal_interval.0 * unused / INTERVAL_REMOVALS;
        }
    }

    /// When a turn is due for what was left over, if anything was.
    pub fn next_turn(&self, now: Nanos) -> Option<Nanos> {
        match (self.hungry.is_empty() && self.greedy.is_none(), self.removals.is_empty()) {
            (false, _) => Some(now),
            (true, false) => Some(self.next_removal.max(now)),
            (true, true) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_parts_and_short_values_are_answered_where_whole_values_have_no_room() {
        let mut work = Work::new(3);
        let (whole, write) = (Operation::Get { peek: true }, Operation::Flush);
        assert_eq!(work.take_value(READ_BYTES_PER_TURN, &whole, || 0), Ok(()));
        assert_eq!(work.take_value(COUNTED_BYTES_MIN, &whole, || 0), Err(Status::Overloaded));
        let entries = Operation::Ask { call: b"", peek: true };
        assert_eq!(work.take_value(COUNTED_BYTES_MIN, &entries, || 0), Err(Status::Overloaded));
        assert_eq!(
            work.take_value(VALUE_BYTES_PER_TURN - READ_BYTES_PER_TURN, &write, || 0),
            Ok(())
        );
        assert_eq!(work.take_value(COUNTED_BYTES_MIN, &write, || 0), Err(Status::AnswersTooLong));
        assert_eq!(work.take_value(COUNTED_BYTES_MIN - 1, &whole, || 0), Ok(()));
        let start = Operation::GetStart { halvings: 0, peek: true };
        assert_eq!(work.take_value(1 << 20, &start, || 0), Ok(()));
    }

    #[test]
    fn a_turn_applies_until_its_share_is_spent_and_who_was_refused_comes_first_in_the_next() {
        let mut work = Work::new(3);
        let mut first = Vec::new();
        work.begin_turn(&mut first);
        assert!(first.is_empty());
        work.spend(UNITS_PER_TURN - 2, 0);
        assert!(work.may_apply());
        assert!(!work.end_part(ShardId(1)) && work.next_turn(Nanos(7)).is_none());
        work.spend(0, 0);
        assert!(!work.may_apply());
        assert!(work.end_part(ShardId(2)) && work.next_turn(Nanos(7)) == Some(Nanos(7)));
        assert!(!work.end_part(ShardId(3)), "it asked for nothing");
        work.begin_turn(&mut first);
        assert_eq!(first, [ShardId(2)]);
        work.spend(0, (UNITS_PER_TURN * BYTES_PER_UNIT) as usize);
        assert!(!work.may_apply(), "a large value is work as well");
    }

    #[test]
    fn shards_go_on_removing_one_after_the_other_at_a_steady_pace() {
        let mut work = Work::new(3);
        let shards: Vec<_> = (0..32).map(ShardId).collect();
        shards.iter().for_each(|&shard| work.queue_removal(shard));
        let mut now = Nanos(5);
        for &shard in &shards {
            assert_eq!(work.next_turn(now), Some(now));
            assert_eq!(work.take_removal(now), Some(shard));
            let next = Nanos(now.0 + 3 * REMOVAL_INTERVAL.0);
            let too_early = Nanos(next.0 - 1);
            assert_eq!(work.take_removal(too_early), None, "three replicas have to do with each");
            now = next;
        }
        assert_eq!((work.next_turn(now), work.take_removal(now)), (None, None));
    }
}
