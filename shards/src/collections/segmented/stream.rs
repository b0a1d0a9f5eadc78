//! Streams: entries that are added at the end, in the order of their ids.
//!
//! The first sequence has the entries, each under the bytes of its id, with its fields and values.
//! The second one is the *ledger*, in the order of its names: what is known of the stream as a
//! whole, its groups, their consumers, and what is pending (see [`groups`](super::groups)). A
//! stream without entries is a stream all the same, so the ledger always has a head.
//!
//! What a command comes to follows Redis 7.0, as far as it depends on the stream alone.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::super::call::{Action, Call};
use super::super::packed::{Record, push_element};
use super::super::stream::{Kept, StreamId, Trimming};
use super::super::{Becomes, Changed, Kind};
use super::{ANSWER_BYTES_MAX, Segmented, sequence::Sequence};
use crate::ids::Millis;
use crate::reply::Status;

/// Bytes after which an answer has no further entry, where the client is asked to come again.
const SHARE_BYTES_MAX: usize = ANSWER_BYTES_MAX / 4;
/// The name of the head in the ledger.
const HEAD: [u8; 1] = [0];
const HEAD_BYTES: usize = 48;

/// What is known of a stream as a whole.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Head {
    /// The id of the entry that was added last.
    pub last: StreamId,
    /// The highest id of an entry that was removed by its id.
    pub removed: StreamId,
    /// Entries that were ever added.
    pub added: u64,
    /// The number that the next group or consumer gets.
    pub next_number: u64,
}

impl Head {
    fn to_bytes(self) -> [u8; HEAD_BYTES] {
        let mut bytes = [0; HEAD_BYTES];
        bytes[..16].copy_from_slice(&self.last.to_bytes());
        bytes[16..32].copy_from_slice(&self.removed.to_bytes());
        bytes[32..40].copy_from_slice(&self.added.to_le_bytes());
        bytes[40..].copy_from_slice(&self.next_number.to_le_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (last, rest) = bytes.split_at_checked(16)?;
        let (removed, rest) = rest.split_at_checked(16)?;
        let (added, next_number) = rest.split_at_checked(8)?;
        Some(Head {
            last: StreamId::from_bytes(last)?,
            removed: StreamId::from_bytes(removed)?,
            added: u64::from_le_bytes(added.try_into().ok()?),
            next_number: u64::from_le_bytes(next_number.try_into().ok()?),
        })
    }
}

/// The element of a call at a place, or an empty one.
pub(super) fn element<'a>(call: &Call<'a>, place: usize) -> &'a [u8] {
    { call.elements }.nth(place).flatten().unwrap_or_default()
}

/// The id that an element of a call is; where it is none, the call is invalid.
pub(super) fn id_at(call: &Call<'_>, place: usize) -> Result<StreamId, Status> {
    StreamId::from_bytes(element(call, place)).ok_or(Status::Invalid)
}

/// The number of eight bytes that an element of a call is, if it is one.
pub(super) fn number_at(call: &Call<'_>, place: usize) -> Option<u64> {
    element(call, place).try_into().ok().map(u64::from_le_bytes)
}

impl Segmented {
    /// [`Segmented::change`] at a time of the shard, which streams want to know.
    pub fn change_at(
        &mut self,
        now: Millis,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<Changed, Status> {
        if (self.kind, call.kind) != (Kind::Stream, Kind::Stream) {
            return self.change(call, answer);
        }
        let before = self.writes();
        let number = match call.action {
            Action::Append => self.append(now, call, answer)?,
            Action::Trim => self.trim(element(call, 0))?,
            Action::Remove => self.remove_entries(call),
            Action::SetLast => self.set_last(call)?,
            _ => self.change_groups(now, call, answer)?,
        };
        let is_same = self.writes() == before;
        Ok(Changed { number, becomes: if is_same { Becomes::Same } else { Becomes::New } })
    }

    /// [`Segmented::ask`] at a time of the shard, which streams want to know.
    pub fn ask_at(
        &self,
        now: Millis,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<i64, Status> {
        if (self.kind, call.kind) != (Kind::Stream, Kind::Stream) {
            return self.ask(call, answer);
        }
        match call.action {
            Action::Length => {}
            Action::Range => self.entries_between(call, answer)?,
            Action::After => {
                let after = id_at(call, 0)?;
                self.copy_entries(after, call.numbers[0], answer);
            }
            Action::Describe => self.describe(call, answer),
            _ => self.ask_groups(now, call, answer)?,
        }
        Ok(self.len() as i64)
    }

    /// Everything that is no entry.
    pub(super) fn ledger(&self) -> &Sequence {
        &self.names
    }

    pub(super) fn ledger_mut(&mut self) -> &mut Sequence {
        &mut self.names
    }

    pub(super) fn head(&self) -> Head {
        let head = self.ledger().ordered_from(&HEAD).next();
        let head = head.filter(|record| record.name == HEAD);
        head.and_then(|record| Head::from_bytes(record.rest)).unwrap_or_default()
    }

    /// The head as a packed collection of its own.
    pub(super) fn packed_head(&self) -> Vec<u8> {
        let mut packed = 1_u32.to_le_bytes().to_vec();
        push_element(&mut packed, &HEAD);
        push_element(&mut packed, &self.head().to_bytes());
        packed
    }

    pub(super) fn set_head(&mut self, head: Head) {
        self.ledger_mut().put_ordered(&HEAD, &head.to_bytes());
    }

    /// The id of the first entry; zero if there is none.
    pub(super) fn first_id(&self) -> StreamId {
        let first = self.records.ordered_from(&[]).next();
        first.and_then(|record| StreamId::from_bytes(record.name)).unwrap_or_default()
    }

    /// The entry with an id, if it is there.
    pub(super) fn entry(&self, id: StreamId) -> Option<Record<'_>> {
        let name = id.to_bytes();
        let place = self.records.place_where(|record| record.name <= &name[..])?;
        let mut records = self.records.packed(place).records(self.kind);
        records.find(|record| record.name == name)
    }

    /// Entries in front of an id.
    fn count_before(&self, id: StreamId) -> usize {
        let name = id.to_bytes();
        self.records.count_where(|record| record.name < &name[..])
    }

    /// Visits the entries behind an id, until it is told to stop.
    pub(super) fn visit_after(
        &self,
        after: StreamId,
        mut visit: impl FnMut(StreamId, Record<'_>) -> bool,
    ) {
        let Some(first) = after.next() else { return };
        let name = first.to_bytes();
        for record in self.records.ordered_from(&name) {
            let Some(id) = StreamId::from_bytes(record.name) else { return };
            if !visit(id, record) {
                return;
            }
        }
    }

    /// Appends the entries behind an id, so many at most, and fewer where they are long.
    fn copy_entries(&self, after: StreamId, count: i64, answer: &mut Vec<u8>) {
        let mut left = if count > 0 { count } else { i64::MAX };
        self.visit_after(after, |_, record| {
            left -= 1;
            left >= 0 && push_if_fits(answer, &record)
        });
    }

    fn entries_between(&self, call: &Call<'_>, answer: &mut Vec<u8>) -> Result<(), Status> {
        let (first, last) = (id_at(call, 0)?, id_at(call, 1)?);
        let start = self.count_before(first);
        let end = last.next().map_or(self.len(), |behind| self.count_before(behind)).max(start);
        let count = usize::try_from(call.numbers[0]).unwrap_or(usize::MAX).min(end - start);
        match call.has(Action::REVERSE) {
            false => self.copy(start..start + count, answer),
            true => self.copy_reversed(end - count..end, answer),
        }
    }

    fn describe(&self, call: &Call<'_>, answer: &mut Vec<u8>) {
        let head = self.head();
        push_element(answer, &head.last.to_bytes());
        push_element(answer, &head.removed.to_bytes());
        if call.has(Action::ONLY_IDS) {
            return;
        }
        for number in [head.added, self.len() as u64, self.group_count() as u64] {
            push_element(answer, &number.to_le_bytes());
        }
        let last = self.records.last();
        let last = last.and_then(|place| self.records.packed(place).records(self.kind).last());
        let ends = self.records.ordered_from(&[]).next().into_iter().chain(last);
        for record in ends {
            let without = answer.len();
            push_element(answer, record.name);
            push_element(answer, record.rest);
            if answer.len() > ANSWER_BYTES_MAX {
                return answer.truncate(without);
            }
        }
    }

    /// Adds an entry.
    fn append(
        &mut self,
        now: Millis,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<i64, Status> {
        let head = self.head();
        let id = new_id(element(call, 0), now, head.last)?;
        let trimming = element(call, 1);
        if !trimming.is_empty() && Trimming::of_element(trimming).is_none() {
            return Err(Status::Invalid);
        }
        let mut fields = call.elements;
        let _ = fields.nth(1);
        let mut body = Vec::with_capacity(fields.bytes().len() + 24);
        push_element(&mut body, &id.to_bytes());
        push_element(&mut body, fields.bytes());
        self.records.push(&body, 1, false);
        self.set_head(Head { last: id, added: head.added.saturating_add(1), ..head });
        push_element(answer, &id.to_bytes());
        if !trimming.is_empty() {
            self.trim(trimming)?;
        }
        Ok(0)
    }

    /// Lets the first entries go. Returns how many.
    fn trim(&mut self, trimming: &[u8]) -> Result<i64, Status> {
        let trimming = Trimming::of_element(trimming).ok_or(Status::Invalid)?;
        let mut count = match trimming.keeps {
            Kept::Latest(kept) => {
                self.len().saturating_sub(usize::try_from(kept).unwrap_or(usize::MAX))
            }
            Kept::From(id) => self.count_before(id),
        };
        if trimming.is_rough {
            if trimming.count_max > 0 {
                count = count.min(usize::try_from(trimming.count_max).unwrap_or(usize::MAX));
            }
            count = self.records.whole_segments(count);
        }
        if count > 0 {
            self.records.remove(0..count);
        }
        Ok(count as i64)
    }

    /// Removes entries by their ids. Returns how many there were.
    fn remove_entries(&mut self, call: &Call<'_>) -> i64 {
        let ids = call.elements.flatten().filter_map(StreamId::from_bytes);
        let ids: BTreeSet<_> = ids.filter(|id| self.entry(*id).is_some()).collect();
        let removed: Vec<_> = ids.iter().map(|id| (id.to_bytes().to_vec(), None)).collect();
        self.records.edit_ordered(&removed, |_| {});
        let head = self.head();
        if let Some(&last) = ids.last().filter(|last| **last > head.removed) {
            self.set_head(Head { removed: last, ..head });
        }
        ids.len() as i64
    }

    fn set_last(&mut self, call: &Call<'_>) -> Result<i64, Status> {
        let mut head = self.head();
        let last = id_at(call, 0)?;
        let added = number_at(call, 1);
        let removed = StreamId::from_bytes(element(call, 2)).filter(|id| *id != StreamId::MIN);
        if last < head.removed {
            return Err(Status::ConditionFailed);
        }
        if let Some(newest) = self.records.last()
            && let Some(record) = self.records.packed(newest).records(self.kind).last()
            && StreamId::from_bytes(record.name).is_some_and(|newest| last < newest)
        {
            return Err(Status::ConditionFailed);
        }
        if added.is_some_and(|added| added < self.len() as u64) {
            return Err(Status::Invalid);
        }
        head.last = last;
        head.added = added.unwrap_or(head.added);
        head.removed = removed.unwrap_or(head.removed);
        self.set_head(head);
        Ok(0)
    }
}

/// Appends an entry: its id, and as one element its fields and values. False if the answer would be
/// so long that the client had better come again; the first entry always fits.
pub(super) fn push_if_fits(answer: &mut Vec<u8>, record: &Record<'_>) -> bool {
    let has_room = answer.is_empty() || answer.len() + record.range().len() <= SHARE_BYTES_MAX;
    if has_room {
        push_element(answer, record.name);
        push_element(answer, record.rest);
    }
    has_room
}

/// The id of a new entry, of which `given` may have nothing, the time, or all.
fn new_id(given: &[u8], now: Millis, last: StreamId) -> Result<StreamId, Status> {
    let first_of = |ms: u64| match ms.cmp(&last.ms) {
        Ordering::Greater => Ok(StreamId { ms, sequence: 0 }),
        Ordering::Equal => last.next().filter(|next| next.ms == ms).ok_or(Status::Overflow),
        Ordering::Less => Err(Status::ConditionFailed),
    };
    if given.is_empty() {
        // Time does not go back, but the last id may have been given by somebody.
        return match now.0 > last.ms {
            true => first_of(now.0),
            false => last.next().ok_or(Status::Overflow),
        };
    }
    if let Ok(ms) = given.try_into().map(u64::from_be_bytes) {
        return first_of(ms);
    }
    let id = StreamId::from_bytes(given).ok_or(Status::Invalid)?;
    if id > last { Ok(id) } else { Err(Status::ConditionFailed) }
}
