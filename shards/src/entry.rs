//! The log entry: what one Raft entry of a shard carries.
//!
//! An entry is a stamp and sections: a batch of commands, touches, which are applied before it, and
//! the secret for the hashes of keys, which the first entries of a shard bring.
//! Entries are persistent, and every replica must make the same of them: one that holds an unknown
//! version or kind was written by a newer program, and the replica that reads it stops. Skipping it
//! would let the states part.
//!
//! Format, little-endian: format version (1 byte), stamp (8), sections. A section is its kind (1),
//! the length of its body (4), the body. The body of a batch is the number of commands (2) and the
//! commands in the encoding of [`Command::encode`], with up to [`ENTRY_COMMANDS_MAX`] [`Steps`]. An
//! entry without commands has no batch. The body of touches is up to [`ENTRY_TOUCHES_MAX`] of them,
//! in [`TOUCH_BYTES`] each; an entry without any has no such section. The body of the secret are
//! its 8 bytes, which are not all zero.
//!
//! An entry is checked whole before the first command of it is applied, so that applying cannot
//! fail half way. Damage is not looked for here: logs and links have checksums of their own.

use crate::command::{
    COMMAND_HEAD_BYTES_MAX, Command, Commands, DecodeError, Keys, Weight, check_transaction,
    is_encoded_claiming, is_encoded_read, is_encoded_transaction, labor_of_read,
};
use crate::headroom::HeadroomBuffer;
use crate::ids::{Index, Millis, Version};
use crate::raft_log::SPARE_SHARE;
use crate::store::{LINE_BYTES, Opening, Steps, TOUCH_BYTES, prefetch_at};

/// Commands in one entry, at most, where a transaction counts for those within it: as many as a
/// version has ordinals.
pub const ENTRY_COMMANDS_MAX: usize = Version::ORDINALS;
/// Encoded commands in one entry, in bytes, at most. A single command may be longer.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// An entry with so much [labor](Weight::labor) takes no more: eight searches, or some ten
/// milliseconds of new members. A core hears nobody before it has applied the whole entry.
const ENTRY_LABOR_MAX: usize = 2_048;

/// Touches in one entry, at most.
pub const ENTRY_TOUCHES_MAX: usize = 512;

/// Says what an entry means as well as how it is written: what is evicted and what is expired with
/// it, also by the formula of what a key counts for.
const FORMAT_VERSION: u8 = 2;
const BATCH: u8 = 1;
const TOUCHES: u8 = 2;
const KEY_SECRET: u8 = 3;
/// Version and stamp.
const HEADER_BYTES: usize = 9;
/// Kind and length.
const SECTION_HEADER_BYTES: usize = 5;
/// Bytes before the first command.
const COMMANDS_START: usize = HEADER_BYTES + SECTION_HEADER_BYTES + 2;
/// Bytes behind the last command, at most: touches and a secret.
const BEHIND_BYTES_MAX: usize = 2 * SECTION_HEADER_BYTES + ENTRY_TOUCHES_MAX * TOUCH_BYTES + 8;
/// An entry whose length is known has room for touches of no more than one part in so many of it:
/// with much more the log would keep a copy instead of it.
const BEHIND_SHARE: usize = 2 * SPARE_SHARE;
/// The largest buffer that is reserved for the next entry because the last one needed it.
const RESERVED_BYTES_MAX: usize = 64 << 10;

/// What stands before the value of a long write that is an entry of its own.
#[derive(Debug)]
pub struct LongHead(Vec<u8>);

impl LongHead {
    /// The head of `command`, which is a write.
    pub fn new(command: &Command<'_>) -> Self {
        let length = COMMANDS_START + COMMAND_HEAD_BYTES_MAX + command.key.len();
        let mut bytes = Vec::with_capacity(length);
        bytes.resize(COMMANDS_START, 0);
        command.encode_head(&mut bytes);
        LongHead(bytes)
    }

    /// Encoded bytes of the command before its value.
    pub fn bytes_len(&self) -> usize {
        self.0.len() - COMMANDS_START
    }
}

/// Gathers the commands of one entry.
#[derive(Debug, Default)]
pub struct EntryBuilder {
    /// The entry as it will be, with the header left blank; empty before the first command.
    bytes: HeadroomBuffer,
    commands: usize,
    /// That of all of them.
    weight: Weight,
    /// Bytes reserved with the first command.
    reserved: usize,
}

impl EntryBuilder {
    /// A builder without commands.
    pub fn new() -> Self {
        Self::default()
    }

    /// A builder in the memory of `buffer`. If that is too little for its first command, it makes
    /// room for so many bytes, or for as much as it keeps in reserve.
    pub fn with_reserve(mut buffer: Vec<u8>, bytes: usize) -> Self {
        buffer.clear();
        let reserved = bytes.min(RESERVED_BYTES_MAX);
        EntryBuilder { bytes: buffer.into(), reserved, ..Self::default() }
    }

    /// A builder with one write, encoded where it stays, and with room for what comes behind it.
    pub fn with_long(command: &Command<'_>) -> Self {
        Self::with_long_copied(&LongHead::new(command), command.value())
    }

    /// The same for the write that `head` begins.
    pub fn with_long_copied(head: &LongHead, value: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(head.0.len() + value.len() + BEHIND_BYTES_MAX);
        bytes.extend_from_slice(&head.0);
        bytes.extend_from_slice(value);
        Self::of_one_write(bytes.into())
    }

    /// The same with a value that stays where it is, if there is room before it.
    pub fn with_long_in_place(head: &LongHead, mut value: HeadroomBuffer) -> Self {
        match value.put_before(&head.0) {
            true => Self::of_one_write(value),
            false => Self::with_long_copied(head, &value),
        }
    }

    fn of_one_write(bytes: HeadroomBuffer) -> Self {
        debug_assert!(is_one_write(&bytes[COMMANDS_START..]), "not a write command");
        let weight = weight_in_entry(&bytes[COMMANDS_START..]);
        EntryBuilder { bytes, commands: 1, weight, reserved: 0 }
    }

    /// The commands gathered, one behind the other.
    pub fn encoded(&self) -> &[u8] {
        self.bytes.get(COMMANDS_START..).unwrap_or_default()
    }

    /// Loses the last byte of its commands.
    #[cfg(test)]
    pub(crate) fn damage(&mut self) {
        self.bytes.buffer_mut().pop();
    }

    /// Number of commands gathered.
    pub fn len(&self) -> usize {
        self.commands
    }

    /// Whether no command was gathered.
    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Encoded bytes of the commands gathered.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len().saturating_sub(COMMANDS_START)
    }

    /// Whether this command may still be added. The first always may.
    #[inline]
    pub fn has_room_for(&self, encoded: &[u8]) -> bool {
        let Weight { steps, labor } = weight_in_entry(encoded);
        let is_one_too_many = labor > 0 && self.weight.labor >= ENTRY_LABOR_MAX;
        self.is_empty() || (!self.is_full_with(steps, encoded.len()) && !is_one_too_many)
    }

    /// Whether no command at all may be added.
    pub fn is_full(&self) -> bool {
        !self.is_empty() && self.is_full_with(1, 1)
    }

    fn is_full_with(&self, steps: usize, command_bytes: usize) -> bool {
        self.weight.steps + steps > ENTRY_COMMANDS_MAX
            || self.bytes_len() + command_bytes > ENTRY_BYTES_MAX
    }

    /// If a command of `next_bytes` would let it grow, it grows at once for commands of
    /// `coming_bytes`, that one among them, as far as an entry takes them, and for some touches.
    pub fn grow_for(&mut self, next_bytes: usize, coming_bytes: usize) {
        if COMMANDS_START + self.bytes_len() + next_bytes <= self.bytes.capacity() {
            return;
        }
        let commands = (self.bytes_len() + coming_bytes).min(ENTRY_BYTES_MAX);
        let length = COMMANDS_START + commands.max(self.bytes_len() + next_bytes);
        let more = length + BEHIND_BYTES_MAX.min(length / BEHIND_SHARE) - self.bytes.len();
        self.bytes.buffer_mut().reserve_exact(more);
    }

    /// Adds a command as [`Command::encode`] wrote it.
    ///
    /// # Panics
    /// If there is no room for it, which [`has_room_for`](Self::has_room_for) tells. A release
    /// build only counts the steps: its callers have just asked.
    pub fn push(&mut self, encoded: &[u8]) {
        debug_assert!(self.has_room_for(encoded), "the entry has no room for this command");
        debug_assert!(is_one_write(encoded), "not one encoded write command");
        if self.is_empty() {
            let needed = COMMANDS_START + encoded.len();
            // A long command is not to be copied once more because touches come behind it.
            let behind = if needed > RESERVED_BYTES_MAX { BEHIND_BYTES_MAX } else { 0 };
            let bytes = self.bytes.buffer_mut();
            if bytes.capacity() < needed {
                bytes.reserve(self.reserved.max(needed + behind));
            }
            bytes.resize(COMMANDS_START, 0);
        }
        self.bytes.buffer_mut().extend_from_slice(encoded);
        self.commands += 1;
        let Weight { steps, labor } = weight_in_entry(encoded);
        self.weight.steps += steps;
        self.weight.labor += labor;
        assert!(self.weight.steps <= ENTRY_COMMANDS_MAX, "the entry had no room for this command");
    }

    /// Counts an encoded read that runs among the commands. With enough labor of those the entry
    /// takes no more writes, since each may bring further reads along.
    #[inline]
    pub(crate) fn count_read(&mut self, encoded: &[u8]) {
        let labor = labor_of_read(encoded);
        self.weight.labor += labor;
        if labor > 0 && self.weight.labor >= ENTRY_LABOR_MAX && !self.is_empty() {
            self.weight.steps = ENTRY_COMMANDS_MAX;
        }
    }

    /// The entry with this opening, whose touches are at most [`ENTRY_TOUCHES_MAX`]; the builder is
    /// empty again. Without commands, touches and secret it is an entry for its stamp's sake.
    pub fn finish(&mut self, opening: Opening<'_>) -> HeadroomBuffer {
        let Opening { stamp, touches, key_secret } = opening;
        let mut bytes = std::mem::take(&mut self.bytes);
        let commands = std::mem::take(&mut self.commands);
        self.weight = Weight::default();
        if commands == 0 {
            bytes.buffer_mut().resize(HEADER_BYTES, 0);
        }
        bytes[0] = FORMAT_VERSION;
        bytes[1..HEADER_BYTES].copy_from_slice(&stamp.0.to_le_bytes());
        if commands > 0 {
            let body_start = HEADER_BYTES + SECTION_HEADER_BYTES;
            let body_len = (bytes.len() - body_start) as u32;
            bytes[HEADER_BYTES] = BATCH;
            bytes[HEADER_BYTES + 1..body_start].copy_from_slice(&body_len.to_le_bytes());
            bytes[body_start..COMMANDS_START].copy_from_slice(&(commands as u16).to_le_bytes());
        }
        self.reserved = bytes.len().min(RESERVED_BYTES_MAX);
        let end = bytes.buffer_mut();
        if !touches.is_empty() {
            end.reserve_exact(SECTION_HEADER_BYTES + touches.len());
            end.push(TOUCHES);
            end.extend_from_slice(&(touches.len() as u32).to_le_bytes());
            end.extend_from_slice(touches);
        }
        if let Some(secret) = key_secret {
            end.push(KEY_SECRET);
            end.extend_from_slice(&8_u32.to_le_bytes());
            end.extend_from_slice(&secret.to_le_bytes());
        }
        bytes
    }
}

/// What a write takes of an entry. A claim or a release takes all steps and so stays alone, since a
/// leader keeps whole entries back for the one, and lets the other overtake.
#[inline(always)]
fn weight_in_entry(encoded: &[u8]) -> Weight {
    let weight = Weight::of(encoded);
    if is_encoded_claiming(encoded) {
        Weight { steps: ENTRY_COMMANDS_MAX, ..weight }
    } else {
        weight
    }
}

fn is_one_write(encoded: &[u8]) -> bool {
    Command::decode(encoded)
        .is_ok_and(|(command, length)| length == encoded.len() && !command.operation.is_read())
}

/// Why bytes are not an entry that this version can apply. The replica that meets one stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The bytes end too early.
    #[error("the log entry is cut short")]
    Truncated,
    /// Another version of the program wrote it.
    #[error("format version {0} of a log entry is unknown")]
    UnknownVersion(u8),
    /// Another version of the program wrote it.
    #[error("section kind {0} of a log entry is unknown")]
    UnknownKind(u8),
    /// There is a second batch, an empty one, or one that is too long.
    #[error("a batch of the log entry is malformed")]
    BadBatch,
    /// There are touches twice, none, too many, or a part of one.
    #[error("the touches of the log entry are malformed")]
    BadTouches,
    /// There is a secret twice, or it is none.
    #[error("the key secret of the log entry is malformed")]
    BadSecret,
    /// A command of the batch is a read, which never enters the log.
    #[error("the log entry holds a read")]
    Read,
    /// A command of the batch cannot be decoded.
    #[error("a command of the log entry is malformed: {0}")]
    Command(#[from] DecodeError),
}

/// An entry, checked.
#[derive(Clone, Copy, Debug)]
pub struct EntryReader<'a> {
    opening: Opening<'a>,
    commands: usize,
    /// Commands, where those of a transaction count and itself does not.
    work: usize,
    encoded: &'a [u8],
}

impl<'a> EntryReader<'a> {
    /// Reads an entry and checks all of it.
    pub fn new(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let (&version, rest) = bytes.split_first().ok_or(EntryError::Truncated)?;
        if version != FORMAT_VERSION {
            return Err(EntryError::UnknownVersion(version));
        }
        let (stamp, mut rest) = rest.split_first_chunk().ok_or(EntryError::Truncated)?;
        let stamp = Millis(u64::from_le_bytes(*stamp));
        let mut entry =
            EntryReader { opening: Opening::at(stamp), commands: 0, work: 0, encoded: &[] };
        while let Some((&kind, after_kind)) = rest.split_first() {
            if !matches!(kind, BATCH | TOUCHES | KEY_SECRET) {
                return Err(EntryError::UnknownKind(kind));
            }
            let (length, after) = after_kind.split_first_chunk().ok_or(EntryError::Truncated)?;
            let (body, after) = after
                .split_at_checked(u32::from_le_bytes(*length) as usize)
                .ok_or(EntryError::Truncated)?;
            rest = after;
            if kind == TOUCHES {
                entry.opening.touches = check_touches(body, entry.opening.touches)?;
                continue;
            }
            if kind == KEY_SECRET {
                entry.opening.key_secret = Some(check_secret(body, entry.opening.key_secret)?);
                continue;
            }
            if entry.commands > 0 {
                return Err(EntryError::BadBatch);
            }
            (entry.commands, entry.work, entry.encoded) = check_batch(body)?;
        }
        Ok(entry)
    }

    /// The shard time at which the leader proposed the entry.
    pub fn stamp(&self) -> Millis {
        self.opening.stamp
    }

    /// Number of commands.
    pub fn len(&self) -> usize {
        self.commands
    }

    /// How many commands are carried out: those of a transaction instead of itself.
    pub fn work(&self) -> usize {
        self.work
    }

    /// Whether the entry is there for its stamp's sake only.
    pub fn is_empty(&self) -> bool {
        self.commands == 0 && self.opening.touches.is_empty()
    }

    /// What there is besides the commands.
    pub fn opening(&self) -> Opening<'a> {
        self.opening
    }

    /// The commands in order.
    pub fn commands(&self) -> Commands<'a> {
        Commands::of(self.encoded)
    }

    /// The keys of the steps in order.
    pub fn keys(&self) -> Keys<'a> {
        Keys::of(self.encoded)
    }

    /// What its commands are applied with, where it stands at `index` of a formation of `epoch`.
    #[inline]
    pub fn steps(&self, epoch: u64, index: Index) -> Steps<'a> {
        Steps::new(self.keys(), self.work, Version::new(epoch, index, 0))
    }
}

/// The body of touches, if it is the first.
fn check_touches<'a>(body: &'a [u8], before: &[u8]) -> Result<&'a [u8], EntryError> {
    let is_whole = !body.is_empty() && body.len().is_multiple_of(TOUCH_BYTES);
    let is_sound = is_whole && body.len() <= ENTRY_TOUCHES_MAX * TOUCH_BYTES && before.is_empty();
    if is_sound { Ok(body) } else { Err(EntryError::BadTouches) }
}

fn check_secret(body: &[u8], before: Option<u64>) -> Result<u64, EntryError> {
    let secret = body.try_into().map(u64::from_le_bytes).map_err(|_| EntryError::BadSecret)?;
    if secret == 0 || before.is_some() { Err(EntryError::BadSecret) } else { Ok(secret) }
}

/// How far ahead a check asks for memory. Each command tells where the next one is, so that the
/// processor would wait for them one after the other.
const CHECK_AHEAD_BYTES: usize = 2 << 10;

/// The numbers of commands and of steps in the body of a batch, and their encoding.
fn check_batch(body: &[u8]) -> Result<(usize, usize, &[u8]), EntryError> {
    let (count, encoded) = body.split_first_chunk().ok_or(EntryError::Truncated)?;
    let count = usize::from(u16::from_le_bytes(*count));
    if count == 0 || count > ENTRY_COMMANDS_MAX {
        return Err(EntryError::BadBatch);
    }
    let (mut rest, mut steps) = (encoded, count);
    for _ in 0..count {
        if rest.len() > CHECK_AHEAD_BYTES {
            prefetch_at(rest, CHECK_AHEAD_BYTES);
            prefetch_at(rest, CHECK_AHEAD_BYTES + LINE_BYTES);
        }
        if is_encoded_transaction(rest) {
            let (length, within) = check_transaction(rest)?;
            (rest, steps) = (&rest[length..], steps + within - 1);
            continue;
        }
        let length = Command::check(rest)?;
        if is_encoded_read(rest) {
            return Err(EntryError::Read);
        }
        rest = &rest[length..];
    }
    let is_sound = rest.is_empty() && steps <= ENTRY_COMMANDS_MAX;
    if is_sound { Ok((count, steps, encoded)) } else { Err(EntryError::BadBatch) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::{Action, Call, Kind, push_element};
    use crate::command::{Expiry, KEY_BYTES_MAX, Operation, SetCondition, VALUE_BYTES_MAX};

    fn set<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
        let operation = Operation::Set {
            value,
            flags: 1,
            condition: SetCondition::Always,
            expiry: Expiry::In(Millis(10)),
            return_old: false,
        };
        Command { key, operation }
    }

    #[test]
    fn an_entry_has_few_commands_that_search_lists_and_many_others() {
        let call = b"\x41\x01\0\0\0\x02m";
        let change = encoded(&Command { key: b"list", operation: Operation::Change { call } });
        let mut builder = EntryBuilder::new();
        (0..8).for_each(|_| builder.push(&change));
        assert!(!builder.has_room_for(&change));
        let how = crate::command::TakeOver { removes: true, only_if_absent: false };
        let rename = Command { key: b"new", operation: Operation::TakeOver { from: b"old", how } };
        assert!(!builder.has_room_for(&encoded(&rename)));
        builder.push(&encoded(&set(b"key", b"value")));
        builder.finish(Opening::default());
        assert!(builder.has_room_for(&change));
    }

    #[test]
    fn an_entry_has_few_commands_that_change_many_members_and_many_that_push_as_much() {
        let commands_of = |kind, action, elements| {
            let mut call = Vec::new();
            Call { numbers: [1_000, 0], ..Call::new(kind, action) }.encode(&mut call);
            (0..elements).for_each(|_| push_element(&mut call, b"scorenam"));
            let operation = Operation::Change { call: &call };
            let change = encoded(&Command { key: b"key", operation });
            let mut builder = EntryBuilder::new();
            while builder.has_room_for(&change) {
                builder.push(&change);
            }
            builder.len()
        };
        assert_eq!(commands_of(Kind::SortedSet, Action::Put, 1_000), 3);
        assert_eq!(commands_of(Kind::Set, Action::Remove, 1_000), 3);
        assert_eq!(commands_of(Kind::Set, Action::Pop, 0), 3);
        assert_eq!(commands_of(Kind::SortedSet, Action::RemoveRange, 2), 22);
        assert_eq!(commands_of(Kind::Hash, Action::Put, 1_000), 5);
        assert_eq!(commands_of(Kind::Hash, Action::Put, 2), ENTRY_COMMANDS_MAX);
        assert!(commands_of(Kind::List, Action::Push, 1_000) > 100);
    }

    #[test]
    fn an_entry_has_few_writes_far_into_strings_and_many_near_their_start() {
        for (offset, count) in [(1 << 20, 8), (1_000, ENTRY_COMMANDS_MAX)] {
            let bit = Operation::SetBit { offset: 8 * offset, bit: true };
            for operation in [bit, Operation::Overwrite { offset, value: b"x" }] {
                let write = encoded(&Command { key: b"key", operation });
                let mut builder = EntryBuilder::new();
                while builder.has_room_for(&write) {
                    builder.push(&write);
                }
                assert_eq!(builder.len(), count);
            }
        }
    }

    #[test]
    fn an_entry_has_few_sums_that_may_each_read_a_megabyte_of_digits() {
        let operation = Operation::IncrementFloat { delta: 1.0 };
        let write = encoded(&Command { key: b"key", operation });
        let mut builder = EntryBuilder::new();
        while builder.has_room_for(&write) {
            builder.push(&write);
        }
        assert_eq!(builder.len(), 64);
    }

    fn encoded(command: &Command<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        bytes
    }

    fn sample() -> Vec<u8> {
        let mut builder = EntryBuilder::new();
        builder.push(&encoded(&set(b"key", b"value")));
        builder.push(&encoded(&Command { key: b"", operation: Operation::Flush }));
        builder
            .push(&encoded(&Command { key: b"n", operation: Operation::Increment { delta: 4 } }));
        builder.push(&transaction(b"", &set(b"both", b"1"), 2));
        builder.finish(Opening::at(Millis(1 << 41))).into_vec()
    }

    /// So many times the same command, as a transaction with this key.
    fn transaction(key: &[u8], command: &Command<'_>, count: usize) -> Vec<u8> {
        let commands = &encoded(command).repeat(count);
        encoded(&Command { key, operation: Operation::Transaction { commands } })
    }

    #[test]
    fn transactions_share_an_entry_as_far_as_it_has_ordinals_for_their_commands() {
        let of = |count| transaction(b"", &set(b"key", b""), count);
        let first = of(ENTRY_COMMANDS_MAX - 10);
        let mut gathered = EntryBuilder::new();
        gathered.push(&first);
        let long = EntryBuilder::with_long(&Command::decode(&first).expect("a command").0);
        for mut builder in [gathered, long] {
            builder.push(&encoded(&set(b"plain", b"")));
            assert_eq!(
                [8, 9, 10].map(|count| builder.has_room_for(&of(count))),
                [true, true, false]
            );
            builder.push(&of(9));
            assert!(builder.is_full());
            let bytes = builder.finish(Opening::default());
            let entry = EntryReader::new(&bytes).expect("an entry");
            assert_eq!((entry.len(), entry.work()), (3, ENTRY_COMMANDS_MAX));
            assert_eq!(entry.keys().count(), ENTRY_COMMANDS_MAX);
            assert_eq!(entry.keys().position(|key| key != b"key"), Some(ENTRY_COMMANDS_MAX - 10));
        }
        let too_many = [&[2, 0][..], &first, &of(11)].concat();
        assert_eq!(check_batch(&too_many).err(), Some(EntryError::BadBatch));
    }

    #[test]
    fn claims_and_releases_stay_alone() {
        let plain = encoded(&set(b"key", b""));
        for key in [crate::transaction::CLAIM, crate::transaction::RELEASE] {
            let claiming = transaction(key, &set(b"key", b""), 1);
            for (first, second) in [(&plain, &claiming), (&claiming, &plain)] {
                let mut builder = EntryBuilder::new();
                builder.push(first);
                assert!(!builder.has_room_for(second));
            }
        }
    }

    #[test]
    fn an_entry_has_few_transactions_that_search_lists_deliver_entries_or_fill_strings() {
        let remove = Operation::Change { call: b"\x41\x01\0\0\0\x02m" };
        let find = Operation::Ask { call: b"\x08\x01\0\0\0\x02m", peek: true };
        let deliver =
            Operation::Change { call: &[Action::Deliver as u8, Kind::Stream as u8, 0, 0, 0] };
        let far = Operation::Overwrite { offset: 1 << 20, value: b"x" };
        for operation in [remove, find, deliver, far] {
            let four = transaction(b"", &Command { key: b"list", operation }, 4);
            let mut builder = EntryBuilder::new();
            (0..2).for_each(|_| builder.push(&four));
            assert!(!builder.has_room_for(&four));
        }
    }

    #[test]
    fn what_was_built_is_read() {
        let bytes = sample();
        let entry = EntryReader::new(&bytes).expect("an entry");
        assert_eq!((entry.stamp(), entry.len(), entry.is_empty()), (Millis(1 << 41), 4, false));
        let keys: Vec<_> = entry.commands().map(|command| command.key.to_vec()).collect();
        assert_eq!(keys, [&b"key"[..], b"", b"n", b""]);
        assert!(entry.keys().eq([&b"key"[..], b"", b"n", b"both", b"both"]));
        assert_eq!(entry.commands().next(), Some(set(b"key", b"value")));
    }

    #[test]
    fn an_entry_may_consist_of_its_stamp() {
        let mut builder = EntryBuilder::new();
        for stamp in [Millis(0), Millis(u64::MAX)] {
            let bytes = builder.finish(Opening::at(stamp));
            let entry = EntryReader::new(&bytes).expect("an entry");
            assert_eq!((entry.stamp(), entry.len(), entry.is_empty()), (stamp, 0, true));
            assert_eq!(entry.commands().next(), None);
        }
    }

    #[test]
    fn touches_go_with_commands_or_alone_and_must_be_whole() {
        let touches = [7; 3 * TOUCH_BYTES];
        let opening = Opening { touches: &touches, ..Opening::at(Millis(5)) };
        let mut builder = EntryBuilder::new();
        let alone = builder.finish(opening);
        builder.push(&encoded(&set(b"key", b"value")));
        let with_command = builder.finish(opening);
        for (bytes, commands) in [(alone, 0), (with_command, 1)] {
            let entry = EntryReader::new(&bytes).expect("an entry");
            assert_eq!((entry.opening().touches, entry.len()), (&touches[..], commands));
            assert!(!entry.is_empty());
            let twice = [&bytes[..], &bytes[bytes.len() - SECTION_HEADER_BYTES - touches.len()..]];
            assert_eq!(EntryReader::new(&twice.concat()).err(), Some(EntryError::BadTouches));
        }
        let too_many = [1; (ENTRY_TOUCHES_MAX + 1) * TOUCH_BYTES];
        for wrong in [&[1; TOUCH_BYTES + 1][..], &too_many] {
            let bytes =
                EntryBuilder::new().finish(Opening { touches: wrong, ..Opening::at(Millis(5)) });
            assert_eq!(EntryReader::new(&bytes).err(), Some(EntryError::BadTouches));
        }
    }

    #[test]
    fn a_finished_builder_starts_anew() {
        let mut builder = EntryBuilder::new();
        let command = encoded(&set(b"key", b"value"));
        let mut finished = Vec::new();
        for _ in 0..3 {
            assert!(builder.is_empty() && builder.bytes_len() == 0);
            builder.push(&command);
            assert_eq!((builder.len(), builder.bytes_len()), (1, command.len()));
            finished.push(builder.finish(Opening::at(Millis(3))).into_vec());
        }
        assert!(finished.windows(2).all(|pair| pair[0] == pair[1]));
    }

    #[test]
    fn the_number_of_commands_is_limited() {
        let command = encoded(&set(b"key", b""));
        let mut builder = EntryBuilder::new();
        for count in 0..ENTRY_COMMANDS_MAX {
            assert!(!builder.is_full() && builder.has_room_for(&command), "{count}");
            builder.push(&command);
        }
        assert!(builder.is_full() && !builder.has_room_for(&command));
        let bytes = builder.finish(Opening::at(Millis(1)));
        assert_eq!(EntryReader::new(&bytes).expect("an entry").len(), ENTRY_COMMANDS_MAX);
        let mut too_many = bytes[..COMMANDS_START].to_vec();
        too_many.extend((0..=ENTRY_COMMANDS_MAX).flat_map(|_| command.clone()));
        let body = (too_many.len() - HEADER_BYTES - SECTION_HEADER_BYTES) as u32;
        too_many[HEADER_BYTES + 1..HEADER_BYTES + 5].copy_from_slice(&body.to_le_bytes());
        let count = (ENTRY_COMMANDS_MAX as u16 + 1).to_le_bytes();
        too_many[COMMANDS_START - 2..COMMANDS_START].copy_from_slice(&count);
        assert_eq!(EntryReader::new(&too_many).err(), Some(EntryError::BadBatch));
    }

    #[test]
    fn the_bytes_are_limited_but_one_command_always_fits() {
        let first = encoded(&set(b"key", &[0; 100]));
        let rest = ENTRY_BYTES_MAX - first.len();
        let mut builder = EntryBuilder::new();
        builder.push(&first);
        for (length, fits) in [(rest - 1, true), (rest, true), (rest + 1, false)] {
            assert_eq!(builder.has_room_for(&vec![0; length]), fits, "{length}");
        }
        let overhead = first.len() - 100;
        builder.push(&encoded(&set(b"key", &vec![0; rest - overhead])));
        assert_eq!(builder.bytes_len(), ENTRY_BYTES_MAX);
        assert!(builder.is_full());
        assert_eq!(
            EntryReader::new(&builder.finish(Opening::at(Millis(1)))).expect("an entry").len(),
            2
        );

        let (key, value) = (vec![1; KEY_BYTES_MAX], vec![2; VALUE_BYTES_MAX]);
        let largest = encoded(&set(&key, &value));
        assert!(builder.has_room_for(&largest));
        builder.push(&largest);
        assert!(builder.is_full());
        let bytes = builder.finish(Opening::at(Millis(1)));
        let entry = EntryReader::new(&bytes).expect("an entry");
        assert_eq!(entry.commands().next(), Some(set(&key, &value)));
    }

    #[test]
    fn what_a_newer_version_wrote_is_refused_and_not_skipped() {
        let mut bytes = sample();
        bytes[0] = FORMAT_VERSION + 1;
        assert_eq!(
            EntryReader::new(&bytes).err(),
            Some(EntryError::UnknownVersion(FORMAT_VERSION + 1))
        );
        bytes[0] = FORMAT_VERSION;
        bytes[HEADER_BYTES] = 9;
        assert_eq!(EntryReader::new(&bytes).err(), Some(EntryError::UnknownKind(9)));
        let later_section = [&sample()[..], &[9, 0, 0, 0, 0]].concat();
        assert_eq!(EntryReader::new(&later_section).err(), Some(EntryError::UnknownKind(9)));
        let mut bytes = sample();
        bytes[COMMANDS_START] = 99;
        let unknown = EntryError::Command(DecodeError::UnknownOperation(99));
        assert!(
            [unknown, EntryError::Command(DecodeError::BadField)]
                .contains(&EntryReader::new(&bytes).expect_err("an unknown operation"))
        );
    }

    #[test]
    fn reads_second_batches_and_loose_bytes_are_refused() {
        let with_batch = |body: &[u8]| {
            let mut bytes = EntryBuilder::new().finish(Opening::at(Millis(1))).into_vec();
            bytes.push(BATCH);
            bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
            bytes.extend_from_slice(body);
            bytes
        };
        let get = [
            &[1, 0][..],
            &encoded(&Command { key: b"k", operation: Operation::Get { peek: false } }),
        ];
        assert_eq!(EntryReader::new(&with_batch(&get.concat())).err(), Some(EntryError::Read));
        assert_eq!(EntryReader::new(&with_batch(&[0, 0])).err(), Some(EntryError::BadBatch));
        let write = encoded(&set(b"k", b"v"));
        let loose = [&[1, 0][..], &write, &write];
        let refused = EntryReader::new(&with_batch(&loose.concat())).err();
        assert_eq!(refused, Some(EntryError::BadBatch));
        let twice = [&sample()[..], &sample()[HEADER_BYTES..]].concat();
        assert_eq!(EntryReader::new(&twice).err(), Some(EntryError::BadBatch));
    }

    #[test]
    fn every_prefix_is_refused_and_no_damage_panics() {
        let bytes = sample();
        for length in 0..bytes.len() {
            match EntryReader::new(&bytes[..length]) {
                Ok(entry) => assert!(entry.is_empty() && length == HEADER_BYTES),
                Err(error) => assert!(
                    matches!(error, EntryError::Truncated | EntryError::Command(_)),
                    "{error:?}"
                ),
            }
        }
        for position in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[position] ^= 1 << bit;
                if let Ok(entry) = EntryReader::new(&damaged) {
                    assert_eq!(entry.commands().count(), entry.len());
                    assert_eq!(entry.keys().count(), entry.work());
                }
            }
        }
    }
}
