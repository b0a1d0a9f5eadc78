//! Changes of collections in segments, and of those that become one.
//!
//! A collection changes where it is, so whatever could refuse a change is asked before. What it
//! counts for is kept in the store's bytes apart from its entry, whose value is a reference.

use super::super::entries::{Content, NO_DEADLINE, Reference};
use super::{Effect, OldValue, Source, Target};
use crate::collections::{
    Action, Becomes, Call, Changed, DELIVERED_MAX, Kind, PACKED_BYTES_MAX, Segmented,
};
use crate::command::Operation;
use crate::ids::Millis;
use crate::reply::Status;
use crate::store::arena::Address;
use crate::store::{Answer, Outcome, Store, accounted_bytes, point, time_left};

/// What a change adds to a collection for each element given, beside three times its bytes, at
/// most: sorted sets have everything twice, and segments may have to be divided.
const GROWTH_PER_ELEMENT: usize = 640;
/// What it adds for each entry of a stream that it delivers.
const GROWTH_PER_ENTRY: usize = 160;
/// What it adds beside that, at most: the text of a sum.
const GROWTH_AT_ONCE: usize = 1_024;

/// Bytes of a segment that a change reads and writes, and some for those that it looks at.
const TOUCHED_BYTES: usize = 16 << 10;

/// Whether a packed collection, or one that is absent, is put into segments before a call.
pub(super) fn needs_segments(call: &Call<'_>, old: Option<&[u8]>) -> bool {
    if call.kind == Kind::Stream {
        // A stream is never packed, but for its head, on copies for scripts.
        let begins = matches!(call.action, Action::Append | Action::AddGroup);
        return begins && (old.is_some() || !call.has(Action::ONLY_EXISTING));
    }
    let may_begin = match call.action {
        Action::Put => true,
        Action::Push => !call.has(Action::ONLY_EXISTING),
        _ => false,
    };
    let length = old.map_or(0, <[u8]>::len) + call.elements.bytes().len();
    call.has(Action::MAY_BE_LONG) && length > PACKED_BYTES_MAX && (old.is_some() || may_begin)
}

impl Store {
    /// Puts a packed collection, or none, into segments and changes it.
    pub(super) fn change_into_segments(
        &mut self,
        target: Target<'_>,
        call: &Call<'_>,
        wanted: Answer,
    ) -> Effect {
        let packed = target.found.map(|entry| self.entries.get(entry).value());
        let packed = packed.unwrap_or_default();
        self.handled_bytes += (2 * packed.len() + call.elements.bytes().len()) as u64;
        let mut collection = Segmented::of_packed(call.kind, packed, self.key_secret);
        let mut answer = Vec::new();
        let changed = match collection.change_at(self.stamp, call, &mut answer) {
            Ok(changed) => changed,
            Err(status) => return self.refuse(target, status, OldValue::Drop),
        };
        let bytes = collection.accounted_bytes();
        let deadline = self.deadline_of(target);
        let effect = match (changed.becomes, target.found) {
            (Becomes::Same, Some(entry)) => self.keep_as_it_is(target, entry),
            (Becomes::Gone, Some(entry)) => self.part_with(entry, OldValue::Drop),
            (Becomes::Same | Becomes::Gone, None) => Effect::bare(Status::Ok),
            (Becomes::New, _) if bytes > self.collection_bytes_max(target.key) => {
                return self.refuse(target, Status::TooLarge, OldValue::Drop);
            }
            (Becomes::New, _) => {
                let reference = Reference::to(&collection, target.version);
                self.entries.add_collection(target.version, collection);
                self.bytes += bytes;
                self.refer(target, call.kind, reference, deadline)
            }
        };
        self.answered(effect, changed, answer, wanted)
    }

    /// Changes a collection that is in segments.
    pub(super) fn change_segments(
        &mut self,
        target: Target<'_>,
        (entry, reference): (Address, Reference),
        call: &Call<'_>,
        wanted: Answer,
    ) -> Effect {
        let bytes_max = self.collection_bytes_max(target.key);
        // The walk of a snapshot may still need it as it is.
        if let Some(cursor) = &mut self.cursor {
            cursor.spare_in_place(&mut self.entries, entry);
        }
        let Some(collection) = self.entries.collection_mut(reference) else {
            return self.refuse(target, Status::Invalid, OldValue::Drop);
        };
        let (before, writes) = (collection.accounted_bytes(), collection.writes());
        let passed = collection.passed_bytes();
        // One that claims what is next passes by few, and counts them.
        let is_ledger_searched =
            call.kind == Kind::Stream && call.is_search() && call.action != Action::ClaimNext;
        let searched = if is_ledger_searched { collection.searched_bytes() } else { 0 };
        let growth_max = growth_max(call, collection.len());
        // Entries leave some room, so that a full stream can be read and acknowledged.
        let kept = if call.action == Action::Append { bytes_max / 16 } else { 0 };
        if growth_max > 0 && before + growth_max + kept > bytes_max {
            return self.refuse(target, Status::TooLarge, OldValue::Drop);
        }
        let mut answer = Vec::new();
        let changed = collection.change_at(self.stamp, call, &mut answer);
        let after = collection.accounted_bytes();
        debug_assert!(after <= before + growth_max, "{before} bytes became {after}");
        let written = (collection.writes() - writes) * TOUCHED_BYTES as u64 / 4;
        let searched = searched + collection.passed_bytes() - passed;
        let reference = Reference::to(collection, reference.name);
        self.bytes = self.bytes - before + after;
        self.entries.note_collection_change(before.abs_diff(after));
        self.handled_bytes += written + (call.elements.bytes().len() + TOUCHED_BYTES) as u64;
        self.handled_bytes += searched.max(before.abs_diff(after));
        let changed = match changed {
            Ok(changed) => changed,
            Err(status) => {
                // A pop may have put together all that an answer can have, and leaves as much work
                // for the next.
                self.handled_bytes += answer.len() as u64;
                return self.refuse(target, status, OldValue::Drop);
            }
        };
        let effect = match changed.becomes {
            Becomes::Same => self.keep_as_it_is(target, entry),
            Becomes::Gone => self.part_with(entry, OldValue::Drop),
            Becomes::New => self.refer(target, call.kind, reference, self.entries.deadline(entry)),
        };
        self.answered(effect, changed, answer, wanted)
    }

    /// The deadline that a key has, whatever becomes of its value.
    pub(super) fn deadline_of(&self, target: Target<'_>) -> u64 {
        target.found.map_or(NO_DEADLINE, |entry| self.entries.deadline(entry))
    }

    /// Lets the key have a reference for its value.
    pub(super) fn refer(
        &mut self,
        target: Target<'_>,
        kind: Kind,
        reference: Reference,
        deadline: u64,
    ) -> Effect {
        let content = Content {
            version: target.version,
            flags: kind.flags(),
            deadline,
            key: target.key,
            value: [&reference.encode(), &[]],
        };
        let written = match target.found {
            Some(entry) => self.rewrite(target.hash, entry, &content),
            None => self.insert(target.hash, &content),
        };
        self.describe_written(written)
    }

    /// The effect of a change with what it answers.
    pub(super) fn answered(
        &mut self,
        effect: Effect,
        changed: Changed,
        answer: Vec<u8>,
        wanted: Answer,
    ) -> Effect {
        let number = changed.number as u64;
        match (effect.status, wanted) {
            (Status::Ok, Answer::Wanted) => {
                self.parting = answer;
                Effect { number, value: Source::Parting, ..effect }
            }
            (Status::Ok, Answer::Unwanted) => Effect { number, ..effect },
            _ => effect,
        }
    }

    /// What the collection of a key may count for: the shard has to hold it, if nothing else.
    fn collection_bytes_max(&self, key: &[u8]) -> u64 {
        let entry = accounted_bytes(key.len(), super::super::entries::REFERENCE_BYTES, true, true);
        self.bytes_max.saturating_sub(entry)
    }

    /// Forgets the collection that an entry referred to which is gone, or has another value now.
    pub(in crate::store) fn let_go(&mut self, reference: Option<Reference>) {
        let collection = reference.and_then(|reference| self.entries.take_collection(reference));
        if let Some(collection) = collection {
            self.bytes -= collection.accounted_bytes();
            self.retired.add_collection(collection);
        }
    }

    /// Answers a read that is not a question about collections, of an entry whose collection is in
    /// segments. `Get` packs it, if it is not longer than values may be; see
    /// [`Operation::GetStart`] for that.
    pub(in crate::store) fn read_segments(
        &mut self,
        (address, reference): (Address, Reference),
        operation: &Operation<'_>,
        now: Millis,
    ) -> Outcome<'_> {
        let (flags, version, deadline) = {
            let entry = self.entries.get(address);
            (entry.flags(), entry.version(), entry.deadline())
        };
        let collection = self.entries.collection(reference);
        let mut outcome = Outcome {
            flags,
            version,
            number: collection.map_or(0, Segmented::accounted_bytes),
            expires_in: time_left(deadline, now),
            expires_at: point(deadline),
            ..Outcome::bare(Status::Ok)
        };
        match *operation {
            Operation::Get { .. } | Operation::GetStart { .. } => {}
            // Only strings are examined, and read in parts.
            Operation::Examine { .. } | Operation::GetPart { .. } => {
                outcome.status = Status::WrongKind;
                return outcome;
            }
            _ => return outcome,
        }
        let bytes_max = usize::try_from(self.value_bytes_max).unwrap_or(usize::MAX);
        let is_start = matches!(operation, Operation::GetStart { .. });
        if is_start && flags != Kind::Stream.flags() {
            let bytes = collection.map_or(0, Segmented::packed_bytes_max).min(bytes_max);
            return Outcome { status: Status::TooLarge, number: bytes as u64, ..outcome };
        }
        let Some(packed) = collection.and_then(|collection| collection.to_packed(bytes_max)) else {
            (outcome.status, outcome.number) = (Status::TooLarge, 0);
            return outcome;
        };
        outcome.number = packed.len() as u64;
        self.parting = packed;
        outcome.value = Some(&self.parting);
        outcome
    }
}

/// Whether a call may leave more than there was.
fn grows(action: Action) -> bool {
    matches!(
        action,
        Action::Put
            | Action::Push
            | Action::Insert
            | Action::Replace
            | Action::Increment
            | Action::IncrementFloat
            | Action::Append
            | Action::SetLast
            | Action::AddGroup
            | Action::SetGroup
            | Action::AddConsumer
            | Action::Deliver
            | Action::Claim
            | Action::ClaimNext
    )
}

/// What a call adds at most to a collection with so many elements.
fn growth_max(call: &Call<'_>, length: usize) -> u64 {
    if !grows(call.action) {
        return 0;
    }
    // Each entry that is delivered is noted, unless it was before.
    let is_noted = call.action == Action::Deliver && !call.delivers_again();
    let noted = match usize::try_from(call.numbers[0]) {
        _ if !is_noted || call.has(Action::WITHOUT_PENDING) => 0,
        Ok(count @ 1..) => length.min(DELIVERED_MAX).min(count),
        _ => length.min(DELIVERED_MAX),
    };
    let elements = 3 * call.elements.bytes().len() + GROWTH_PER_ELEMENT * call.elements.count();
    (elements + GROWTH_PER_ENTRY * noted + GROWTH_AT_ONCE) as u64
}
