//! Collections in the store: what [`collections`] makes of a value becomes the value.

use super::super::entries::{Content, Entry};
use super::segmented::needs_segments;
use super::{Effect, OldValue, Target};
use crate::collections::places::search_bytes;
use crate::collections::{
    self, Action, Becomes, Call, Elements, Found, Kind, PACKED_BYTES_MAX, Segmented, answer_bytes,
};
use crate::ids::{Millis, Version};
use crate::reply::Status;
use crate::store::arena::Address;
use crate::store::{ANSWER_BYTES_REUSED, Answer, Outcome, Store, point, prefetch_bytes, time_left};

/// Memory for the next collection is kept up to this size, in bytes.
const KEPT_BYTES_MAX: usize = 64 << 10;

impl Store {
    /// Changes the collection that a key has, or begins one. The key keeps its deadline.
    pub(super) fn change_collection(
        &mut self,
        target: Target<'_>,
        call: &[u8],
        wanted: Answer,
    ) -> Effect {
        match Call::decode(call) {
            Some(call) => self.change_by(target, &call, wanted),
            None => Effect::bare(Status::Invalid),
        }
    }

    /// The same by a call that is decoded.
    pub(super) fn change_by(
        &mut self,
        target: Target<'_>,
        call: &Call<'_>,
        wanted: Answer,
    ) -> Effect {
        let old = target.found.map(|address| self.entries.get(address));
        if old.is_some_and(|old| Kind::of_flags(old.flags()) != Some(call.kind)) {
            return self.refuse(target, Status::WrongKind, OldValue::Drop);
        }
        let reference = old.and_then(|old| old.reference());
        if let Some(found) = target.found.zip(reference) {
            return self.change_segments(target, found, call, wanted);
        }
        let value = old.map(|old| old.value());
        if needs_segments(call, value) {
            return self.change_into_segments(target, call, wanted);
        }
        let mut new = std::mem::take(&mut self.composed);
        let mut answer = Vec::new();
        let value = target.found.map(|address| self.entries.get(address).value());
        prefetch_bytes(value.unwrap_or_default(), PACKED_BYTES_MAX);
        let changed = collections::change(call, value, &mut new, &mut answer);
        // It has passed by all of the old value, whatever has come of that.
        self.handled_bytes += (new.len() + value.map_or(0, <[u8]>::len)) as u64;
        let effect = match changed {
            Err(status) => self.refuse(target, status, OldValue::Drop),
            Ok(changed) => {
                let effect = self.keep_collection(target, call.kind, changed.becomes, &new);
                self.answered(effect, changed, answer, wanted)
            }
        };
        new.clear();
        new.shrink_to(KEPT_BYTES_MAX);
        self.composed = new;
        effect
    }

    fn keep_collection(
        &mut self,
        target: Target<'_>,
        kind: Kind,
        becomes: Becomes,
        value: &[u8],
    ) -> Effect {
        match (becomes, target.found) {
            (Becomes::Same, None) | (Becomes::Gone, None) => Effect::bare(Status::Ok),
            (Becomes::Same, Some(entry)) => self.keep_as_it_is(target, entry),
            (Becomes::Gone, Some(entry)) => self.part_with(entry, OldValue::Drop),
            (Becomes::New, _) if self.is_too_large(target.key, value.len()) => {
                self.refuse(target, Status::TooLarge, OldValue::Drop)
            }
            (Becomes::New, found) => {
                let deadline = self.deadline_of(target);
                let content = Content {
                    version: target.version,
                    flags: kind.flags(),
                    deadline,
                    key: target.key,
                    value: [value, &[]],
                };
                let written = match found {
                    Some(entry) => self.rewrite(target.hash, entry, &content),
                    None => self.insert(target.hash, &content),
                };
                self.describe_written(written)
            }
        }
    }

    /// What is answered about the collection of an entry.
    pub(super) fn answer_about(
        &self,
        address: Address,
        call: &Call<'_>,
    ) -> Result<(i64, Vec<u8>), Status> {
        let (entry, mut answer) = (self.entries.get(address), Vec::new());
        let (number, found) = self.ask_entry(Some(entry), call, self.stamp, &mut answer)?;
        if let Found::There(range) = found {
            answer.extend_from_slice(entry.value().get(range).unwrap_or_default());
        }
        Ok((number, answer))
    }

    fn ask_entry(
        &self,
        entry: Option<Entry<'_>>,
        call: &Call<'_>,
        now: Millis,
        answer: &mut Vec<u8>,
    ) -> Result<(i64, Found), Status> {
        let Some(reference) = entry.and_then(|entry| entry.reference()) else {
            let value = entry.map(|entry| entry.value()).unwrap_or_default();
            return collections::ask(call, value, answer);
        };
        let collection = self.entries.collection(reference).ok_or(Status::Invalid)?;
        collection.ask_at(now, call, answer).map(|number| (number, Found::Here))
    }

    /// Asks the collection at `found`, or an empty one.
    pub(in crate::store) fn ask_collection(
        &mut self,
        found: Option<Address>,
        call: &[u8],
        now: Millis,
    ) -> Outcome<'_> {
        let Some(call) = Call::decode(call) else { return Outcome::bare(Status::Invalid) };
        let mut answer = std::mem::take(&mut self.parting);
        match answer.capacity() <= ANSWER_BYTES_REUSED {
            true => answer.clear(),
            false => answer = Vec::new(),
        }
        let entry = found.map(|address| self.entries.get(address));
        if let Some(entry) = entry.filter(|entry| Kind::of_flags(entry.flags()) != Some(call.kind))
        {
            return Outcome { version: entry.version(), ..Outcome::bare(Status::WrongKind) };
        }
        let (number, place) = match self.ask_entry(entry, &call, now, &mut answer) {
            Ok(found) => found,
            Err(status) => {
                self.handled_bytes += match call.action {
                    Action::Around => search_bytes(status, 0),
                    _ => answer_bytes(status, None),
                } as u64;
                let version = entry.map_or(Version(0), |entry| entry.version());
                return Outcome { version, ..Outcome::bare(status) };
            }
        };
        let long = entry.and_then(|entry| self.entries.collection(entry.reference()?));
        self.handled_bytes += long.map_or(0, |long| passed_bytes(long, &call, &answer));
        if call.action == Action::Around {
            self.handled_bytes += number as u64;
        }
        self.parting = answer;
        let Some(address) = found else {
            let bare = Outcome::bare(Status::NotFound);
            return Outcome { value: Some(&self.parting), number: number as u64, ..bare };
        };
        let entry = self.entries.get(address);
        Outcome {
            status: Status::Ok,
            flags: entry.flags(),
            version: entry.version(),
            number: number as u64,
            expires_in: time_left(entry.deadline(), now),
            expires_at: point(entry.deadline()),
            value: Some(match place {
                Found::There(range) => entry.value().get(range).unwrap_or_default(),
                Found::Here => &self.parting,
            }),
        }
    }

    /// Bytes that commands have gone through or put together since this replica started. It tells
    /// work, differs between replicas, and is no part of the state.
    pub(crate) fn handled_bytes(&self) -> u64 {
        self.handled_bytes + self.cursor.as_ref().map_or(0, |cursor| cursor.saved_bytes())
    }
}

/// About what a question has gone through of a long collection, to come to `answer`.
fn passed_bytes(collection: &Segmented, call: &Call<'_>, answer: &[u8]) -> u64 {
    /// As many as take as long as to find a member by chance.
    const PICK_BYTES: u64 = 256;
    let number = |element: Option<&[u8]>| Some(u64::from_le_bytes(element?.try_into().ok()?));
    let (found, [rank, wanted]) = (Elements::of(answer), call.numbers);
    match call.action {
        Action::Pick => found.count() as u64 * PICK_BYTES,
        Action::All if call.has(Action::WITHOUT_VALUES) => collection.glanced_bytes(),
        // Entries that have not been idle for long enough are passed by.
        Action::PendingEntries if call.numbers[1] > 0 => collection.searched_bytes(),
        Action::Search => {
            let length = collection.len() as u64;
            let limit = { call.elements }.nth(1).and_then(number);
            let passed = match found.last().and_then(number) {
                Some(last) if found.count() as i64 == wanted && rank > 0 => last,
                Some(last) if found.count() as i64 == wanted => length.saturating_sub(last),
                _ => limit.map_or(length, |limit| limit.min(length)),
            };
            passed * collection.accounted_bytes().div_ceil(length.max(1))
        }
        _ => 0,
    }
}
