//! One write command: what it does to the store, and what it came to.
//!
//! Set, Extend, Increment and Expire follow Redis, Count follows memcached. Where one of them has
//! a choice the contract in `command.rs` decides. A condition that names a version never creates
//! a key. A command that is refused changes nothing, not even the order of use; one that takes
//! effect makes its key the one used last. One that finds its key taken, or as it should be, leaves
//! a touch for a later entry. Transactions are in `together`.
//!
//! The hot path, per command and on every replica: [`Store::apply_next`] for `Set`. What must not
//! be added there: a view of the whole entry (`Entries::get`) where one field is wanted, a copy of
//! a value that nobody asked for.

mod collected;
mod image;
mod movement;
mod searches;
mod segmented;
mod steps;
mod takeover;
mod together;

use super::arena::Address;
use super::entries::{Content, Incoming, NO_DEADLINE, Shape};
use super::numbers::{Decimal, parse_signed, parse_unsigned};
use super::policy::ActivePolicy;
use super::stages::Part;
use super::table::KeyHash;
use super::{Answer, DEADLINE_MAX, Lookup, Outcome, SHARD_BYTES_MAX, Store, point, time_left};
use crate::collections::Kind;
use crate::command::{Command, End, ExpireCondition, Expiry, Keys, Operation, SetCondition};
use crate::ids::{Millis, Version};
use crate::reply::Status;
use crate::transaction;
pub use image::Image;
pub use searches::Searches;
pub use steps::Steps;

/// What a command works on.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub key: &'a [u8],
    pub hash: KeyHash,
    /// The live entry, if there is one.
    pub(super) found: Option<Address>,
    /// What a write gives to the entry.
    pub version: Version,
}

/// Whether the value from before goes into the outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldValue {
    Keep,
    Drop,
}

/// Where the outcome's value is found once all is done.
#[derive(Clone, Copy)]
enum Source {
    None,
    Entry(Address),
    Parting,
}

/// An outcome that does not borrow yet.
#[derive(Clone, Copy)]
pub(super) struct Effect {
    pub(super) status: Status,
    flags: u32,
    version: Version,
    pub(super) number: u64,
    deadline: u64,
    value: Source,
    /// The entry that was written, which is not evicted for its own sake.
    written: Address,
}

impl Effect {
    pub(super) fn bare(status: Status) -> Self {
        Effect {
            status,
            flags: 0,
            version: Version(0),
            number: 0,
            deadline: NO_DEADLINE,
            value: Source::None,
            written: Address::NONE,
        }
    }
}

/// What an [`Expiry`] comes to at a stamp.
enum Life {
    /// The entry lives until this deadline, which may be [`NO_DEADLINE`].
    Until(u64),
    /// It is over.
    Over,
    /// The deadline cannot be expressed.
    Beyond,
}

impl Store {
    /// Applies one write command. `version` is unique to it. Evicts afterwards while the bytes
    /// exceed the limit, or what they were before if that was more: a limit that was lowered is
    /// reached in steps, at the start of entries. With [`Answer::Unwanted`] the outcome carries no
    /// value.
    ///
    /// A command that is not a write changes nothing and comes to [`Status::Invalid`].
    pub fn apply(
        &mut self,
        version: Version,
        command: &Command<'_>,
        answer: Answer,
    ) -> Outcome<'_> {
        let Operation::Transaction { commands } = command.operation else {
            return self.apply_with(self.look_up(command.key), version, command, answer);
        };
        let mut steps = Steps::new(Keys::of(commands), transaction::count(commands), version);
        self.transact(&mut steps, commands, answer)
    }

    /// [`Store::apply`] for the next command of the entry that `steps` are of.
    #[inline(always)]
    pub fn apply_next(
        &mut self,
        steps: &mut Steps<'_>,
        command: &Command<'_>,
        answer: Answer,
    ) -> Outcome<'_> {
        if let Operation::Transaction { commands } = command.operation {
            return self.transact(steps, commands, answer);
        }
        let (lookup, version) = steps.take(self);
        self.apply_with(lookup, version, command, answer)
    }

    /// [`Store::apply`] for a command that is no transaction, and whose key was looked up.
    #[inline(always)]
    pub(super) fn apply_with(
        &mut self,
        lookup: Lookup,
        version: Version,
        command: &Command<'_>,
        answer: Answer,
    ) -> Outcome<'_> {
        match self.set_in_place(lookup, version, command) {
            Some(effect) => self.outcome(&effect),
            None => self.apply_any(lookup, version, command, answer),
        }
    }

    /// Carries a command out if it is a plain `Set` of a key that has a live string of the same
    /// shape. Nothing is to be freed, counted or evicted then.
    #[inline(always)]
    fn set_in_place(
        &mut self,
        lookup: Lookup,
        version: Version,
        command: &Command<'_>,
    ) -> Option<Effect> {
        if let Operation::Set { value, flags, condition, expiry, return_old } = command.operation
            && condition == SetCondition::Always
            && expiry != Expiry::Keep
            && !return_old
            && let Life::Until(deadline) = self.life(expiry, NO_DEADLINE)
            && let content =
                (Content { version, flags, deadline, key: command.key, value: [value, &[]] })
            && let Some(written) = self.find_again(lookup, command.key)
            && self.entries.can_overwrite(written, &content)
            && self.entries.deadline(written) > self.stamp.0
            && Kind::of_flags(self.entries.flags(written)).is_none()
            && !self.is_too_large(command.key, value.len())
        {
            self.overwrite(written, &content);
            let done = Effect::bare(Status::Ok);
            return Some(Effect { flags, version, number: 1, deadline, written, ..done });
        }
        None
    }

    /// The way that every such command can take.
    #[inline(never)]
    pub(super) fn apply_any(
        &mut self,
        lookup: Lookup,
        version: Version,
        command: &Command<'_>,
        answer: Answer,
    ) -> Outcome<'_> {
        let bytes_max = self.bytes_max_behind_command();
        let effect = self.carry_out(lookup, version, command, answer);
        self.make_room(bytes_max, effect.written);
        self.outcome(&effect)
    }

    /// Down to how many bytes the next command evicts.
    fn bytes_max_behind_command(&self) -> u64 {
        self.bytes.max(self.bytes_max + self.excess_bytes_max)
    }

    #[inline(always)]
    fn outcome(&self, effect: &Effect) -> Outcome<'_> {
        Outcome {
            status: effect.status,
            flags: effect.flags,
            version: effect.version,
            number: effect.number,
            expires_in: time_left(effect.deadline, self.stamp),
            expires_at: point(effect.deadline),
            value: match effect.value {
                Source::None => None,
                Source::Entry(entry) => Some(self.entries.get(entry).value()),
                Source::Parting => Some(&self.parting),
            },
        }
    }

    /// Carries out a command that is not a transaction.
    fn carry_out(
        &mut self,
        lookup: Lookup,
        version: Version,
        command: &Command<'_>,
        answer: Answer,
    ) -> Effect {
        match command.operation {
            Operation::Get { .. }
            | Operation::GetStart { .. }
            | Operation::GetPart { .. }
            | Operation::Inspect { .. }
            | Operation::Ask { .. }
            | Operation::Examine { .. }
            | Operation::KeyCount
            | Operation::Scan { .. }
            | Operation::ReadTransaction { .. }
            | Operation::Transaction { .. } => Effect::bare(Status::Invalid),
            Operation::Flush => {
                let number = self.keys();
                self.flush();
                Effect { number, ..Effect::bare(Status::Ok) }
            }
            Operation::Limit { bytes_max: limit, eviction } => {
                let limit = limit.map_or(self.bytes_max, |limit| limit.min(SHARD_BYTES_MAX));
                let number = std::mem::replace(&mut self.bytes_max, limit);
                if let Some(eviction) = eviction.filter(|wanted| *wanted != self.eviction()) {
                    self.policy = ActivePolicy::new(eviction, Address::NONE);
                }
                Effect { number, ..Effect::bare(Status::Ok) }
            }
            _ => {
                let target = self.target_with(lookup, command.key, version);
                self.apply_to_key(target, command, answer)
            }
        }
    }

    fn apply_to_key(
        &mut self,
        target: Target<'_>,
        command: &Command<'_>,
        answer: Answer,
    ) -> Effect {
        let Target { key, found, .. } = target;
        let old_value = |wanted: bool| match answer {
            Answer::Wanted if wanted => OldValue::Keep,
            _ => OldValue::Drop,
        };
        let is_collection = |store: &Self| {
            found.is_some_and(|entry| Kind::of_flags(store.entries.flags(entry)).is_some())
        };
        if is_for_strings(&command.operation) && is_collection(self) {
            return self.refuse(target, Status::WrongKind, OldValue::Drop);
        }
        match command.operation {
            Operation::Set { value, flags, condition, expiry, return_old } => {
                let old = old_value(return_old);
                match self.set_refusal(target, value.len(), condition) {
                    Some(status) => self.refuse_set(target, status, old),
                    None => self.set(target, Incoming::Bytes(value), flags, expiry, old),
                }
            }
            Operation::Stage { stage, offset, total, value } => {
                self.stage(target, Part { stage, offset, total, bytes: value })
            }
            Operation::Publish { stage, flags, condition, expiry, return_old } => {
                let refusal = |store: &Self, length| match return_old && is_collection(store) {
                    true => Some(Status::WrongKind),
                    false => store.set_refusal(target, length, condition),
                };
                match self.take_staged(key, stage, refusal) {
                    Ok(staged) => self.set(target, staged, flags, expiry, old_value(return_old)),
                    Err(Status::Incomplete) => Effect::bare(Status::Incomplete),
                    Err(status) => self.refuse_set(target, status, old_value(return_old)),
                }
            }
            Operation::Extend { end, value, create, version } => {
                match self.version_refusal(target, version, create) {
                    Some(status) => self.refuse(target, status, OldValue::Drop),
                    None => self.extend(target, end, value),
                }
            }
            Operation::Change { call } => self.change_collection(target, call, answer),
            Operation::Increment { delta } => self.increment(target, delta),
            Operation::IncrementFloat { delta } => self.increment_float(target, delta),
            Operation::Overwrite { offset, value } => {
                self.write_over(target, &[(offset as usize, value)])
            }
            Operation::SetBit { offset, bit } => self.set_bit(target, offset, bit),
            Operation::Alter { alteration } => self.alter(target, alteration),
            Operation::Count { delta, decrement, initial, version } => {
                let change = if decrement { Change::Down(delta) } else { Change::Up(delta) };
                match self.version_refusal(target, version, initial.is_some()) {
                    Some(status) => self.refuse(target, status, OldValue::Drop),
                    None => self.count(target, change, initial),
                }
            }
            Operation::TakeOver { from, how } => self.take_over(target, from, how),
            Operation::Delete { version, return_old } => {
                let old = old_value(return_old);
                match (self.version_refusal(target, version, false), found) {
                    (None, Some(entry)) => self.part_with(entry, old),
                    (status, _) => self.refuse(target, status.unwrap_or(Status::NotFound), old),
                }
            }
            Operation::Expire { expiry, condition, return_value } => {
                self.expire(target, expiry, condition, old_value(return_value))
            }
            Operation::Expect { version, expires_at } => {
                let deadline = expires_at.map_or(NO_DEADLINE, |deadline| deadline.0);
                let holds = found.map_or(version == Version(0), |entry| {
                    let is_same = self.entries.version(entry) == version;
                    is_same && self.entries.deadline(entry) == deadline
                });
                Effect::bare(if holds { Status::Ok } else { Status::ConditionFailed })
            }
            Operation::Get { .. }
            | Operation::GetStart { .. }
            | Operation::GetPart { .. }
            | Operation::Inspect { .. }
            | Operation::Ask { .. }
            | Operation::Examine { .. }
            | Operation::KeyCount
            | Operation::Scan { .. }
            | Operation::ReadTransaction { .. }
            | Operation::Transaction { .. }
            | Operation::Flush
            | Operation::Limit { .. } => Effect::bare(Status::Invalid),
        }
    }

    /// What a command on `key` works on. An entry that is due is removed, as its turn would have
    /// come anyway.
    #[inline]
    fn target_with<'k>(&mut self, lookup: Lookup, key: &'k [u8], version: Version) -> Target<'k> {
        let mut found = self.find_again(lookup, key);
        if let Some(due) = found.take_if(|entry| self.entries.deadline(*entry) <= self.stamp.0) {
            self.remove(due);
            self.statistics.expired += 1;
        }
        Target { key, hash: lookup.hash, found, version }
    }

    /// The same for a key that was not looked up.
    fn target<'k>(&mut self, key: &'k [u8], version: Version) -> Target<'k> {
        self.target_with(self.look_up(key), key, version)
    }

    /// The outcome of a command that changes nothing: it describes the entry as it is.
    pub(super) fn refuse(&self, target: Target<'_>, status: Status, old: OldValue) -> Effect {
        let Some(entry) = target.found else { return Effect::bare(status) };
        let value = if old == OldValue::Keep { Source::Entry(entry) } else { Source::None };
        Effect { status, value, number: 0, ..self.describe(entry) }
    }

    /// A write has found its key as it should be, or taken: that is a use, as it is in Redis. It
    /// leaves a touch as a read does, so that entries mean the same to replicas of earlier builds.
    #[inline(never)]
    fn note_use(&mut self, target: Target<'_>) {
        if let Some(entry) = target.found {
            self.leave_touch(target.hash, entry, self.stamp);
        }
    }

    fn refuse_set(&mut self, target: Target<'_>, status: Status, old: OldValue) -> Effect {
        if status == Status::Exists {
            self.note_use(target);
        }
        self.refuse(target, status, old)
    }

    /// The outcome of a change that leaves a collection as it is.
    pub(super) fn keep_as_it_is(&mut self, target: Target<'_>, entry: Address) -> Effect {
        self.note_use(target);
        self.describe(entry)
    }

    /// The outcome that describes an entry: `number` is the value's length.
    pub(super) fn describe(&self, address: Address) -> Effect {
        let entry = self.entries.get(address);
        Effect {
            flags: entry.flags(),
            version: entry.version(),
            number: entry.value().len() as u64,
            deadline: entry.deadline(),
            ..Effect::bare(Status::Ok)
        }
    }

    /// The outcome that describes an entry that was written.
    pub(super) fn describe_written(&self, written: Address) -> Effect {
        Effect { written, ..self.describe(written) }
    }

    /// Whether a value is too long for its setting, or for the limit even if it had a deadline and
    /// flags.
    #[inline]
    pub(super) fn is_too_large(&self, key: &[u8], value_len: usize) -> bool {
        let shape = Shape { key_len: key.len(), value_len, has_deadline: true, has_flags: true };
        value_len as u64 > self.value_bytes_max || shape.exceeds(self.bytes_max)
    }

    fn set_refusal(
        &self,
        target: Target<'_>,
        value_len: usize,
        condition: SetCondition,
    ) -> Option<Status> {
        if self.is_too_large(target.key, value_len) {
            return Some(Status::TooLarge);
        }
        match (condition, target.found) {
            (SetCondition::IfAbsent, Some(_)) => Some(Status::Exists),
            (SetCondition::IfPresent | SetCondition::IfVersion(_), None) => Some(Status::NotFound),
            (SetCondition::IfVersion(version), Some(entry)) => {
                (self.entries.version(entry) != version).then_some(Status::ConditionFailed)
            }
            _ => None,
        }
    }

    /// Why a command that asks for `version` (zero for any) must not run.
    fn version_refusal(
        &self,
        target: Target<'_>,
        version: Version,
        create: bool,
    ) -> Option<Status> {
        match target.found {
            None => (!create || version != Version(0)).then_some(Status::NotFound),
            Some(entry) => (version != Version(0) && version != self.entries.version(entry))
                .then_some(Status::ConditionFailed),
        }
    }

    #[inline]
    fn life(&self, expiry: Expiry, current: u64) -> Life {
        let deadline = match expiry {
            Expiry::Never => return Life::Until(NO_DEADLINE),
            Expiry::Keep => return Life::Until(current),
            Expiry::In(span) => self.stamp.0.saturating_add(span.0),
            Expiry::At(Millis(point)) => point,
        };
        if deadline > DEADLINE_MAX {
            Life::Beyond
        } else if deadline <= self.stamp.0 {
            Life::Over
        } else {
            Life::Until(deadline)
        }
    }

    fn set(
        &mut self,
        target: Target<'_>,
        value: Incoming<'_>,
        flags: u32,
        expiry: Expiry,
        old: OldValue,
    ) -> Effect {
        let current = match (expiry, target.found) {
            (Expiry::Keep, Some(entry)) => self.entries.deadline(entry),
            _ => NO_DEADLINE,
        };
        let deadline = match self.life(expiry, current) {
            Life::Beyond => {
                self.discard(value);
                return self.refuse(target, Status::Invalid, OldValue::Drop);
            }
            Life::Until(deadline) => deadline,
            Life::Over => {
                self.discard(value);
                let parted = target.found.map(|entry| self.part_with(entry, old));
                let number = u64::from(parted.is_some());
                return Effect { number, ..parted.unwrap_or(Effect::bare(Status::Ok)) };
            }
        };
        let written = Effect {
            flags,
            version: target.version,
            number: u64::from(target.found.is_some()),
            deadline,
            ..Effect::bare(Status::Ok)
        };
        let bytes = match value {
            Incoming::Bytes(bytes) => bytes,
            Incoming::Block { .. } => &[],
        };
        let content = Content {
            version: target.version,
            flags,
            deadline,
            key: target.key,
            value: [bytes, &[]],
        };
        let Some(entry) = target.found else {
            let entry = match value {
                Incoming::Bytes(_) => self.insert(target.hash, &content),
                Incoming::Block { number, value_len } => {
                    let entry = self.entries.insert_block(&content, (number, value_len));
                    self.insert_at(target.hash, entry)
                }
            };
            return Effect { written: entry, ..written };
        };
        let reference = self.entries.reference(entry);
        let mut effect = written;
        if old == OldValue::Keep {
            let former = self.entries.get(entry);
            effect.flags = former.flags();
            effect.value = Source::Parting;
            self.parting = former.value().to_vec();
        }
        effect.written = match value {
            Incoming::Bytes(_) => self.rewrite(target.hash, entry, &content),
            Incoming::Block { number, value_len } => {
                self.rewrite_with(target.hash, entry, deadline, |entries| {
                    let moved = entries.insert_block(&content, (number, value_len));
                    entries.carry_over(entry, moved);
                    moved
                })
            }
        };
        self.let_go(reference);
        effect
    }

    /// Frees what a value that is not stored after all has brought along.
    fn discard(&mut self, value: Incoming<'_>) {
        if let Incoming::Block { number, .. } = value {
            self.entries.release_block(number);
        }
    }

    fn extend(&mut self, target: Target<'_>, end: End, addition: &[u8]) -> Effect {
        let old_len = target.found.map_or(0, |entry| self.entries.get(entry).value().len());
        if self.is_too_large(target.key, old_len + addition.len()) {
            return self.refuse(target, Status::TooLarge, OldValue::Drop);
        }
        let number = (old_len + addition.len()) as u64;
        let Some(entry) = target.found else { return self.create(target, addition, number) };
        let (flags, deadline) = {
            let entry = self.entries.get(entry);
            (entry.flags(), entry.deadline())
        };
        let version = target.version;
        if end == End::Back && self.entries.has_block(entry) {
            let mut copied_bytes = 0;
            let entry = self.rewrite_with(target.hash, entry, deadline, |entries| {
                copied_bytes = entries.append_to_block(entry, addition);
                entries.set_fields(entry, version, flags, deadline);
                entry
            });
            self.handled_bytes += copied_bytes as u64;
            return self.describe_written(entry);
        }
        let old = self.entries.get(entry).value().to_vec();
        self.handled_bytes += 2 * old_len as u64;
        let value = match end {
            End::Front => [addition, &old],
            End::Back => [&old, addition],
        };
        let content = Content { version, flags, deadline, key: target.key, value };
        let entry = self.rewrite(target.hash, entry, &content);
        self.describe_written(entry)
    }

    fn increment(&mut self, target: Target<'_>, delta: i64) -> Effect {
        let current = match target.found {
            None => Some(0),
            Some(entry) => parse_signed(self.entries.get(entry).value()),
        };
        let Some(current) = current else {
            return self.refuse(target, Status::NotANumber, OldValue::Drop);
        };
        match current.checked_add(delta) {
            None => self.refuse(target, Status::Overflow, OldValue::Drop),
            Some(sum) => self.write_number(target, &Decimal::signed(sum), sum as u64),
        }
    }

    fn count(
        &mut self,
        target: Target<'_>,
        change: Change,
        initial: Option<(u64, Expiry)>,
    ) -> Effect {
        if let Some(entry) = target.found {
            let Some(current) = parse_unsigned(self.entries.get(entry).value()) else {
                return self.refuse(target, Status::NotANumber, OldValue::Drop);
            };
            let number = match change {
                Change::Up(delta) => current.wrapping_add(delta),
                Change::Down(delta) => current.saturating_sub(delta),
            };
            return self.write_number(target, &Decimal::unsigned(number), number);
        }
        let Some((number, expiry)) = initial else { return Effect::bare(Status::NotFound) };
        let text = Decimal::unsigned(number);
        if self.is_too_large(target.key, text.as_bytes().len()) {
            return Effect::bare(Status::TooLarge);
        }
        let text = Incoming::Bytes(text.as_bytes());
        let created = self.set(target, text, 0, expiry, OldValue::Drop);
        let number = if created.status == Status::Ok { number } else { 0 };
        Effect { number, ..created }
    }

    /// Stores a counter's text; flags and deadline stay.
    fn write_number(&mut self, target: Target<'_>, text: &Decimal, number: u64) -> Effect {
        self.write_string(target, text.as_bytes(), number)
    }

    /// Lets the entry have this value, with its flags and deadline.
    pub(super) fn write_string(&mut self, target: Target<'_>, text: &[u8], number: u64) -> Effect {
        if self.is_too_large(target.key, text.len()) {
            return self.refuse(target, Status::TooLarge, OldValue::Drop);
        }
        let Some(entry) = target.found else { return self.create(target, text, number) };
        let content = {
            let entry = self.entries.get(entry);
            Content {
                version: target.version,
                flags: entry.flags(),
                deadline: entry.deadline(),
                key: target.key,
                value: [text, &[]],
            }
        };
        let entry = self.rewrite(target.hash, entry, &content);
        Effect { number, ..self.describe_written(entry) }
    }

    /// Lets the outcome have these bytes as its value, if it is a success.
    pub(super) fn answer_with(&mut self, effect: Effect, bytes: Vec<u8>) -> Effect {
        if effect.status != Status::Ok {
            return effect;
        }
        self.parting = bytes;
        Effect { value: Source::Parting, ..effect }
    }

    /// Stores a new entry without flags and deadline.
    fn create(&mut self, target: Target<'_>, value: &[u8], number: u64) -> Effect {
        let content = Content {
            version: target.version,
            flags: 0,
            deadline: NO_DEADLINE,
            key: target.key,
            value: [value, &[]],
        };
        let written = self.insert(target.hash, &content);
        Effect { version: target.version, number, written, ..Effect::bare(Status::Ok) }
    }

    /// Removes an entry. The outcome has what was before, but for version and deadline.
    fn part_with(&mut self, entry: Address, old: OldValue) -> Effect {
        let before = self.describe(entry);
        let mut effect = Effect { version: Version(0), number: 0, deadline: NO_DEADLINE, ..before };
        if old == OldValue::Keep {
            self.parting = self.entries.get(entry).value().to_vec();
            effect.value = Source::Parting;
        }
        self.remove(entry);
        effect
    }

    fn expire(
        &mut self,
        target: Target<'_>,
        expiry: Expiry,
        condition: ExpireCondition,
        value: OldValue,
    ) -> Effect {
        let Some(entry) = target.found else { return Effect::bare(Status::NotFound) };
        let (current, version) = {
            let entry = self.entries.get(entry);
            (entry.deadline(), entry.version())
        };
        let life = self.life(expiry, current);
        let new = match life {
            Life::Beyond => return self.refuse(target, Status::Invalid, OldValue::Drop),
            Life::Until(deadline) => deadline,
            Life::Over => self.stamp.0,
        };
        let holds = match condition {
            ExpireCondition::Always => true,
            ExpireCondition::IfNone => current == NO_DEADLINE,
            ExpireCondition::IfSome => current != NO_DEADLINE,
            ExpireCondition::IfLater => new > current,
            ExpireCondition::IfEarlier => new < current,
            ExpireCondition::IfSomeAndEarlier => current != NO_DEADLINE && new < current,
        };
        if !holds {
            return self.refuse(target, Status::ConditionFailed, value);
        }
        if matches!(life, Life::Over) {
            let number = self.entries.get(entry).value().len() as u64;
            return Effect { number, ..self.part_with(entry, value) };
        }
        let entry = self.renew(target.hash, entry, version, new);
        let source = if value == OldValue::Keep { Source::Entry(entry) } else { Source::None };
        Effect { value: source, ..self.describe_written(entry) }
    }
}

/// Whether it makes sense for strings only: because of what it does, or because it returns one.
/// `Publish` sees to that itself, since it has a stage to clear away.
#[inline]
fn is_for_strings(operation: &Operation<'_>) -> bool {
    match *operation {
        Operation::Extend { .. }
        | Operation::Increment { .. }
        | Operation::IncrementFloat { .. }
        | Operation::Overwrite { .. }
        | Operation::SetBit { .. }
        | Operation::Alter { .. }
        | Operation::Count { .. } => true,
        Operation::Set { return_old, .. } | Operation::Delete { return_old, .. } => return_old,
        Operation::Expire { return_value, .. } => return_value,
        _ => false,
    }
}

/// Which way memcached's counter goes.
#[derive(Clone, Copy)]
enum Change {
    Up(u64),
    Down(u64),
}
