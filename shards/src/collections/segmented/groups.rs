//! Groups of consumers that share the entries of a stream.
//!
//! A group delivers each entry to one of its consumers. Until that one acknowledges it, it is
//! pending, and can be delivered again. All of that is in the ledger of the
//! [stream](super::stream):
//!
//! | name | value |
//! |--|--|
//! | 1, the group's name | its number (8), the id it has delivered up to (16), entries so far (8) |
//! | 2, number of the group (8), the consumer's name | its number (8), when it last asked (8) |
//! | 3, number of the group (8), id (16) | number of the consumer (8), when (8), how often (8) |
//!
//! Numbers are never used again, so what a removed consumer has left behind is nobody else's.
//!
//! Invariant: what is pending changes only together with the [tallies](super::tallies).

use std::collections::BTreeMap;
use std::ops::Range;

use super::super::Kind;
use super::super::call::{Action, Call};
use super::super::packed::{Packed, Record, push_absent, push_element};
use super::super::stream::{DeliveredAt, Delivery, StreamId};
use super::stream::{element, id_at, number_at, push_if_fits};
use super::tallies::Holder;
use super::{Segment, Segmented, check_length};
use crate::ids::Millis;
use crate::reply::Status;

const GROUP: u8 = 1;
const CONSUMER: u8 = 2;
const PENDING: u8 = 3;

/// Entries that one call delivers or claims, at most.
pub(crate) const DELIVERED_MAX: usize = 1_024;
/// Bytes of the name of a group or a consumer, at most. Each is passed by again and again.
const NAME_BYTES_MAX: usize = 1_024;
/// Pending entries that are looked at for each that is wanted of a claim.
const LOOKED_AT: usize = 10;
/// Each counts as so many bytes of work, since its entry is looked for.
const LOOK_BYTES: u64 = 512;
/// A number of entries that is not known.
const UNKNOWN: i64 = -1;

#[derive(Clone, Copy, Debug)]
struct Group {
    number: u64,
    /// What lies behind it is new to the group.
    last: StreamId,
    /// Entries that were ever added up to there, or [`UNKNOWN`].
    read: i64,
}

#[derive(Clone, Copy, Debug)]
struct Consumer {
    number: u64,
    seen: Millis,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    consumer: u64,
    delivered: Millis,
    count: u64,
}

/// A number of `N` bytes off the front.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

impl Group {
    fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        Some(Group {
            number: take(bytes).map(u64::from_le_bytes)?,
            last: StreamId::from_bytes(&take::<16>(bytes)?)?,
            read: take(bytes).map(i64::from_le_bytes)?,
        })
    }

    fn to_bytes(self) -> Vec<u8> {
        [&self.number.to_le_bytes()[..], &self.last.to_bytes(), &self.read.to_le_bytes()].concat()
    }

    /// What the names of its consumers, or of what is pending, begin with.
    fn prefix(self, kind: u8) -> [u8; 9] {
        let mut prefix = [kind; 9];
        prefix[1..].copy_from_slice(&self.number.to_be_bytes());
        prefix
    }

    fn consumer_name(self, name: &[u8]) -> Vec<u8> {
        [&self.prefix(CONSUMER)[..], name].concat()
    }

    fn pending_name(self, id: StreamId) -> Vec<u8> {
        [&self.prefix(PENDING)[..], &id.to_bytes()].concat()
    }
}

impl Consumer {
    fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        let number = take(bytes).map(u64::from_le_bytes)?;
        Some(Consumer { number, seen: Millis(take(bytes).map(u64::from_le_bytes)?) })
    }
}

impl Pending {
    fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        Some(Pending {
            consumer: take(bytes).map(u64::from_le_bytes)?,
            delivered: Millis(take(bytes).map(u64::from_le_bytes)?),
            count: take(bytes).map(u64::from_le_bytes)?,
        })
    }

    fn to_bytes(self) -> Vec<u8> {
        let Pending { consumer, delivered, count } = self;
        [&consumer.to_le_bytes()[..], &delivered.0.to_le_bytes(), &count.to_le_bytes()].concat()
    }

    fn idle_ms(self, now: Millis) -> u64 {
        now.0.saturating_sub(self.delivered.0)
    }
}

/// Who holds which entry, if a record of the ledger says that one is pending.
fn holding(name: &[u8], value: &[u8]) -> Option<(Holder, StreamId)> {
    let (group, id) = name.strip_prefix(&[PENDING])?.split_first_chunk()?;
    let consumer = Pending::from_bytes(value)?.consumer;
    Some((Holder { group: u64::from_be_bytes(*group), consumer }, StreamId::from_bytes(id)?))
}

/// What is pending among some records of a ledger.
pub(super) fn pending_in<'a>(
    records: impl Iterator<Item = Record<'a>>,
) -> impl Iterator<Item = (Holder, StreamId)> {
    records.filter_map(|record| holding(record.name, record.rest))
}

/// A number of entries as clients know it.
fn count_of(entries: u64) -> i64 {
    i64::try_from(entries).unwrap_or(i64::MAX)
}

fn group_name(name: &[u8]) -> Vec<u8> {
    [&[GROUP], name].concat()
}

/// What groups are asked.
impl Segmented {
    /// Answers what is asked about groups.
    pub(super) fn ask_groups(
        &self,
        now: Millis,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Status> {
        if call.action == Action::Groups {
            self.describe_groups(answer);
            return check_length(answer);
        }
        let group = self.group(element(call, 0)).ok_or(Status::NotFound)?;
        match call.action {
            Action::Consumers => {
                let pending = self.pending_counts(group);
                for (name, consumer) in self.consumers(group) {
                    push_element(answer, name);
                    let pending = pending.get(&consumer.number).copied().unwrap_or_default();
                    push_element(answer, &pending.to_le_bytes());
                    push_element(answer, &now.0.saturating_sub(consumer.seen.0).to_le_bytes());
                }
            }
            Action::Unread => self.visit_after(group.last, |_, _| {
                push_element(answer, b"");
                false
            }),
            Action::Pending => self.summarize_pending(group, answer),
            Action::PendingEntries => self.list_pending(now, group, call, answer)?,
            _ => return Err(Status::Invalid),
        }
        check_length(answer)
    }

    fn group(&self, name: &[u8]) -> Option<Group> {
        let name = group_name(name);
        let record = self.ledger().ordered_from(&name).next()?;
        (record.name == name).then(|| Group::from_bytes(record.rest))?
    }

    fn groups(&self) -> impl Iterator<Item = (&[u8], Group)> {
        let records = self.ledger().ordered_from(&[GROUP]);
        records.map_while(|record| {
            let name = record.name.strip_prefix(&[GROUP])?;
            Some((name, Group::from_bytes(record.rest)?))
        })
    }

    /// Groups that there are.
    pub(super) fn group_count(&self) -> usize {
        self.groups().count()
    }

    fn consumers(&self, group: Group) -> Vec<(&[u8], Consumer)> {
        let prefix = group.prefix(CONSUMER);
        let records = self.ledger().ordered_from(&prefix);
        let consumers = records.map_while(|record| {
            Some((record.name.strip_prefix(&prefix)?, Consumer::from_bytes(record.rest)?))
        });
        consumers.collect()
    }

    /// Visits what is pending in a group from an id on, until it is told to stop.
    fn visit_pending(
        &self,
        group: Group,
        from: StreamId,
        mut visit: impl FnMut(StreamId, Pending) -> bool,
    ) {
        let (first, prefix) = (group.pending_name(from), group.prefix(PENDING));
        for record in self.ledger().ordered_from(&first) {
            let id = record.name.strip_prefix(&prefix).and_then(StreamId::from_bytes);
            let Some((id, pending)) = id.zip(Pending::from_bytes(record.rest)) else { return };
            if !visit(id, pending) {
                return;
            }
        }
    }

    /// The same for one consumer, by its number, between two ids.
    fn visit_pending_for(
        &self,
        (group, consumer): (Group, u64),
        (from, to): (StreamId, StreamId),
        mut visit: impl FnMut(StreamId, Pending) -> bool,
    ) {
        let mut goes_on = true;
        for span in self.tallies.spans(Holder { group: group.number, consumer }) {
            let (first, last) = (span.first.max(from), span.last.min(to));
            if goes_on && first <= last {
                self.visit_pending(group, first, |id, pending| {
                    if id <= last && pending.consumer == consumer {
                        goes_on = visit(id, pending);
                    }
                    goes_on && id < last
                });
            }
        }
    }

    fn pending(&self, group: Group, id: StreamId) -> Option<Pending> {
        let mut found = None;
        self.visit_pending(group, id, |other, pending| {
            found = (other == id).then_some(pending);
            false
        });
        found
    }

    /// Where in the ledger all is that has a name which begins like this.
    fn places_with(&self, prefix: &[u8]) -> Range<usize> {
        let ledger = self.ledger();
        let start = ledger.count_where(|record| record.name < prefix);
        start..ledger.count_where(|r| r.name < prefix || r.name.starts_with(prefix))
    }

    /// How much is pending for each consumer of a group, by their numbers.
    fn pending_counts(&self, group: Group) -> BTreeMap<u64, u64> {
        self.tallies.counts(group.number).unwrap_or_else(|| {
            let mut counts = BTreeMap::new();
            self.visit_pending(group, StreamId::MIN, |_, pending| {
                *counts.entry(pending.consumer).or_default() += 1;
                true
            });
            counts
        })
    }

    fn describe_groups(&self, answer: &mut Vec<u8>) {
        for (name, group) in self.groups() {
            push_element(answer, name);
            for kind in [CONSUMER, PENDING] {
                let count = self.places_with(&group.prefix(kind)).len() as u64;
                push_element(answer, &count.to_le_bytes());
            }
            push_element(answer, &group.last.to_bytes());
            for number in [Some(group.read).filter(|read| *read != UNKNOWN), self.lag(group)] {
                match number {
                    Some(number) => push_element(answer, &number.to_le_bytes()),
                    None => push_absent(answer),
                }
            }
        }
    }

    fn summarize_pending(&self, group: Group, answer: &mut Vec<u8>) {
        let places = self.places_with(&group.prefix(PENDING));
        push_element(answer, &(places.len() as u64).to_le_bytes());
        for place in [places.clone().next(), places.clone().next_back()] {
            let found = place.and_then(|place| self.ledger().locate(place));
            let record = found.and_then(|(segment, within)| {
                self.ledger().packed(segment).records(Kind::Stream).nth(within)
            });
            let id =
                record.and_then(|record| StreamId::from_bytes(record.name.last_chunk::<16>()?));
            push_element(answer, &id.unwrap_or_default().to_bytes());
        }
        let counts = self.pending_counts(group);
        for (name, consumer) in self.consumers(group) {
            if let Some(count) = counts.get(&consumer.number) {
                push_element(answer, name);
                push_element(answer, &count.to_le_bytes());
            }
        }
    }

    fn list_pending(
        &self,
        now: Millis,
        group: Group,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Status> {
        let (first, last) = (id_at(call, 1)?, id_at(call, 2)?);
        let [count, idle_ms] = call.numbers.map(|number| number.max(0) as u64);
        let wanted = { call.elements }.nth(3).flatten();
        let consumers = match wanted {
            Some(name) => Vec::from_iter(self.consumer(group, name).map(|known| (name, known))),
            None => self.consumers(group),
        };
        let names: BTreeMap<_, _> =
            consumers.iter().map(|(name, consumer)| (consumer.number, *name)).collect();
        let (mut left, mut is_too_long) = (count, false);
        let list = |id: StreamId, pending: Pending| {
            let name = names.get(&pending.consumer).copied().unwrap_or_default();
            if left == 0 || id > last {
                return false;
            }
            if pending.idle_ms(now) >= idle_ms {
                push_element(answer, &id.to_bytes());
                push_element(answer, name);
                push_element(answer, &pending.idle_ms(now).to_le_bytes());
                push_element(answer, &pending.count.to_le_bytes());
                left -= 1;
            }
            is_too_long = answer.len() > super::ANSWER_BYTES_MAX;
            left > 0 && !is_too_long
        };
        match (wanted, consumers.first()) {
            (None, _) => self.visit_pending(group, first, list),
            (Some(_), Some((_, one))) if count > 0 => {
                self.visit_pending_for((group, one.number), (first, last), list);
            }
            (Some(_), _) => {}
        }
        if is_too_long { Err(Status::Overflow) } else { Ok(()) }
    }

    /// Entries that a group has not delivered yet, if that can be told.
    fn lag(&self, group: Group) -> Option<i64> {
        let head = self.head();
        if head.added == 0 {
            return Some(0);
        }
        let read = match group.read {
            read if read != UNKNOWN && !self.has_gap_from(group.last) => read,
            _ => self.added_up_to(group.last)?,
        };
        Some(count_of(head.added).saturating_sub(read))
    }

    /// Whether an entry behind `first`, or that one, was removed by its id, and others before it
    /// are still there.
    fn has_gap_from(&self, first: StreamId) -> bool {
        let removed = self.head().removed;
        let has_others = self.len() > 0 && self.first_id() <= removed;
        has_others && removed != StreamId::MIN && first <= removed
    }

    /// How many entries were ever added up to an id, if that can be told.
    fn added_up_to(&self, id: StreamId) -> Option<i64> {
        let (head, first) = (self.head(), self.first_id());
        let (added, present) = (count_of(head.added), self.len() as i64);
        if added == 0 {
            return Some(0);
        }
        if present == 0 && id <= head.last {
            return Some(added);
        }
        match id.cmp(&head.last) {
            std::cmp::Ordering::Equal => return Some(added),
            std::cmp::Ordering::Greater => return None,
            std::cmp::Ordering::Less => {}
        }
        let is_whole = head.removed == StreamId::MIN || head.removed < first;
        match id.cmp(&first) {
            _ if !is_whole => None,
            std::cmp::Ordering::Less => Some(added.saturating_sub(present)),
            std::cmp::Ordering::Equal => Some(added.saturating_sub(present).saturating_add(1)),
            std::cmp::Ordering::Greater => None,
        }
    }
}

/// What becomes of records of the ledger, by their names.
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// What groups are told.
impl Segmented {
    /// Carries out a call about groups.
    pub(super) fn change_groups(
        &mut self,
        now: Millis,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<i64, Status> {
        let (name, other) = (element(call, 0), element(call, 1));
        if name.len().max(other.len()) > NAME_BYTES_MAX {
            return Err(Status::Invalid);
        }
        let group = self.group(name);
        match (call.action, group) {
            (Action::AddGroup, Some(_)) => Err(Status::Exists),
            (Action::AddGroup, None) => {
                let number = self.next_number();
                self.put_group(name, self.group_from(call, number));
                Ok(0)
            }
            (Action::RemoveGroup | Action::Acknowledge, None) => Ok(0),
            (_, None) => Err(Status::NotFound),
            (Action::SetGroup, Some(group)) => {
                self.put_group(name, self.group_from(call, group.number));
                Ok(0)
            }
            (Action::RemoveGroup, Some(group)) => {
                self.change_ledger([(group_name(name), None)].into());
                self.remove_with(&group.prefix(CONSUMER));
                self.remove_with(&group.prefix(PENDING));
                self.tallies.remove_group(group.number);
                self.review_tallies();
                Ok(1)
            }
            (Action::AddConsumer, Some(group)) => {
                let is_new = self.consumer(group, other).is_none();
                if is_new {
                    self.take_in(now, group, other);
                }
                Ok(i64::from(is_new))
            }
            (Action::RemoveConsumer, Some(group)) => Ok(self.remove_consumer(group, other)),
            (Action::Deliver, Some(group)) => self.deliver(now, group, call, answer),
            (Action::Acknowledge, Some(group)) => {
                let ids = call.elements.skip(1).flatten().filter_map(StreamId::from_bytes);
                let names = ids.map(|id| (group.pending_name(id), None));
                Ok(self.change_ledger(names.collect()) as i64)
            }
            (Action::Claim, Some(group)) => self.claim(now, group, call, answer),
            (Action::ClaimNext, Some(group)) => self.claim_next(now, group, call, answer),
            _ => Err(Status::Invalid),
        }
    }

    /// Changes records of the ledger, and returns how many of them there were.
    fn change_ledger(&mut self, changes: Changes) -> usize {
        let changes: Vec<_> = changes.into_iter().collect();
        let found = self.names.edit_ordered(&changes, |replaced| {
            if let Some((holder, id)) = holding(replaced.name, replaced.rest) {
                self.tallies.remove(holder, id);
            }
        });
        self.tallies.add(changes.iter().filter_map(|(name, value)| holding(name, value.as_ref()?)));
        self.review_tallies();
        found
    }

    /// Adds a segment that another replica had at the end of the ledger.
    pub(super) fn push_to_ledger(&mut self, segment: Segment) {
        self.tallies.add(pending_in(Packed::of(segment.packed()).records(self.kind)));
        self.ledger_mut().push_segment(segment);
        self.review_tallies();
    }

    fn review_tallies(&mut self) {
        let ledger = &self.names;
        self.tallies.review(ledger.len(), || pending_in(ledger.ordered_from(&[PENDING])));
    }

    fn next_number(&mut self) -> u64 {
        let mut head = self.head();
        let number = head.next_number;
        head.next_number = number.wrapping_add(1);
        self.set_head(head);
        number
    }

    /// The group that a call describes.
    fn group_from(&self, call: &Call<'_>, number: u64) -> Group {
        let last = id_at(call, 1).unwrap_or_else(|_| self.head().last);
        let read = number_at(call, 2).map_or(UNKNOWN, |read| read as i64);
        Group { number, last, read }
    }

    fn put_group(&mut self, name: &[u8], group: Group) {
        self.ledger_mut().put_ordered(&group_name(name), &group.to_bytes());
    }

    /// Removes all of the ledger that has a name which begins like this.
    fn remove_with(&mut self, prefix: &[u8]) {
        let places = self.places_with(prefix);
        self.ledger_mut().remove(places);
    }

    fn consumer(&self, group: Group, name: &[u8]) -> Option<Consumer> {
        let name = group.consumer_name(name);
        let record = self.ledger().ordered_from(&name).next()?;
        (record.name == name).then(|| Consumer::from_bytes(record.rest))?
    }

    /// Notes that a consumer has asked, who may be new. Returns its number.
    fn take_in(&mut self, now: Millis, group: Group, name: &[u8]) -> u64 {
        let known = self.consumer(group, name);
        let number = known.map_or_else(|| self.next_number(), |consumer| consumer.number);
        let value = [number.to_le_bytes(), now.0.to_le_bytes()].concat();
        self.ledger_mut().put_ordered(&group.consumer_name(name), &value);
        number
    }

    fn remove_consumer(&mut self, group: Group, name: &[u8]) -> i64 {
        let Some(consumer) = self.consumer(group, name) else { return 0 };
        let mut changes = Changes::from([(group.consumer_name(name), None)]);
        let all = (StreamId::MIN, StreamId::MAX);
        self.visit_pending_for((group, consumer.number), all, |id, _| {
            changes.insert(group.pending_name(id), None);
            true
        });
        self.change_ledger(changes) as i64 - 1
    }

    fn deliver(
        &mut self,
        now: Millis,
        mut group: Group,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<i64, Status> {
        let count = match usize::try_from(call.numbers[0]) {
            Ok(0) | Err(_) => DELIVERED_MAX,
            Ok(count) => count.min(DELIVERED_MAX),
        };
        if let Ok(after) = id_at(call, 2) {
            let consumer = self.take_in(now, group, element(call, 1));
            self.deliver_again(now, (group, consumer), after, count, answer);
            return Ok(0);
        }
        let mut delivered = Vec::new();
        self.visit_after(group.last, |id, record| {
            let has_room = delivered.len() < count && push_if_fits(answer, &record);
            delivered.extend(has_room.then_some(id));
            has_room
        });
        if delivered.is_empty() {
            // Who asks again and again for nothing costs no write.
            return Ok(0);
        }
        let consumer = self.take_in(now, group, element(call, 1));
        let pending = Pending { consumer, delivered: now, count: 1 }.to_bytes();
        let mut changes = Changes::new();
        for &id in &delivered {
            group.read = match group.read != UNKNOWN && !self.has_gap_from(id) {
                true => group.read.saturating_add(1),
                false => self.added_up_to(id).unwrap_or(UNKNOWN),
            };
            group.last = id;
            if !call.has(Action::WITHOUT_PENDING) {
                changes.insert(group.pending_name(id), Some(pending.clone()));
            }
        }
        changes.insert(group_name(element(call, 0)), Some(group.to_bytes()));
        self.change_ledger(changes);
        Ok(delivered.len() as i64)
    }

    /// Delivers again what is pending for a consumer behind an id. What is gone has no fields.
    fn deliver_again(
        &mut self,
        now: Millis,
        (group, consumer): (Group, u64),
        after: StreamId,
        count: usize,
        answer: &mut Vec<u8>,
    ) {
        let (mut changes, mut left) = (Changes::new(), count);
        let Some(first) = after.next() else { return };
        self.visit_pending_for((group, consumer), (first, StreamId::MAX), |id, pending| {
            if let Some(record) = self.entry(id) {
                if !push_if_fits(answer, &record) {
                    return false;
                }
                let count = pending.count.saturating_add(1);
                let pending = Pending { delivered: now, count, ..pending };
                changes.insert(group.pending_name(id), Some(pending.to_bytes()));
            } else {
                push_element(answer, &id.to_bytes());
                push_absent(answer);
            }
            left -= 1;
            left > 0
        });
        self.change_ledger(changes);
    }

    fn claim(
        &mut self,
        now: Millis,
        mut group: Group,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<i64, Status> {
        let delivery = Delivery::of_element(element(call, 2)).ok_or(Status::Invalid)?;
        let idle_ms = call.numbers[0].max(0) as u64;
        if let Some(last) = delivery.last.filter(|last| *last > group.last) {
            group.last = last;
            self.put_group(element(call, 0), group);
        }
        let delivered = Millis(match delivery.at {
            None => now.0,
            Some(DeliveredAt::Ago(ms)) => now.0.saturating_sub(ms),
            Some(DeliveredAt::Time(time)) => time.min(now.0),
        });
        let (mut consumer, mut changes) = (None, Changes::new());
        let ids = call.elements.skip(3).flatten().filter_map(StreamId::from_bytes);
        for id in ids.take(DELIVERED_MAX) {
            let name = group.pending_name(id);
            if changes.contains_key(&name) {
                continue;
            }
            let Some(record) = self.entry(id) else {
                changes.insert(name, None);
                continue;
            };
            let count = match self.pending(group, id) {
                Some(pending) if pending.idle_ms(now) < idle_ms => continue,
                Some(pending) => pending.count,
                None if call.has(Action::FORCE) => 1,
                None => continue,
            };
            if !push_claimed(call, answer, &record) {
                break;
            }
            let consumer =
                *consumer.get_or_insert_with(|| self.take_in(now, group, element(call, 1)));
            let more = u64::from(!call.has(Action::ONLY_IDS));
            let count = delivery.count.unwrap_or(count.saturating_add(more));
            changes.insert(name, Some(Pending { consumer, delivered, count }.to_bytes()));
        }
        self.change_ledger(changes);
        Ok(0)
    }

    fn claim_next(
        &mut self,
        now: Millis,
        group: Group,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<i64, Status> {
        let from = id_at(call, 2)?;
        let idle_ms = call.numbers[0].max(0) as u64;
        let count = usize::try_from(call.numbers[1]).unwrap_or(0).min(DELIVERED_MAX);
        let (mut next, mut looks, mut left) = (StreamId::MIN, count * LOOKED_AT, count);
        let (mut claimed, mut entries, mut gone) = (Vec::new(), Vec::new(), Vec::new());
        self.visit_pending(group, from, |id, pending| {
            let record = self.entry(id);
            let is_old = pending.idle_ms(now) >= idle_ms;
            let is_out_of_room = left == 0 || looks == 0;
            if is_out_of_room
                || record.is_some_and(|r| is_old && !push_claimed(call, &mut entries, &r))
            {
                next = id;
                return false;
            }
            looks -= 1;
            if record.is_none() {
                gone.push(id);
            } else if is_old {
                claimed.push((id, pending));
            }
            left -= usize::from(record.is_none() || is_old);
            true
        });
        self.passed_bytes += (count * LOOKED_AT - looks) as u64 * LOOK_BYTES;
        let mut changes: Changes = gone.iter().map(|id| (group.pending_name(*id), None)).collect();
        if !claimed.is_empty() {
            let consumer = self.take_in(now, group, element(call, 1));
            let more = u64::from(!call.has(Action::ONLY_IDS));
            changes.extend(claimed.iter().map(|(id, pending)| {
                let count = pending.count.saturating_add(more);
                let pending = Pending { consumer, delivered: now, count };
                (group.pending_name(*id), Some(pending.to_bytes()))
            }));
        }
        self.change_ledger(changes);
        push_element(answer, &next.to_bytes());
        push_element(answer, &(claimed.len() as u64).to_le_bytes());
        answer.append(&mut entries);
        gone.iter().for_each(|id| push_element(answer, &id.to_bytes()));
        Ok(0)
    }
}

/// Answers with an entry that was claimed, or with its id. False if there is no room for it.
fn push_claimed(call: &Call<'_>, answer: &mut Vec<u8>, record: &Record<'_>) -> bool {
    if call.has(Action::ONLY_IDS) {
        push_element(answer, record.name);
        return true;
    }
    push_if_fits(answer, record)
}
