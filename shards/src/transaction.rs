//! Transactions: commands that are carried out together, or not at all.
//!
//! One command of the log carries them ([`Operation::Transaction`]), so that whatever lies between
//! a client and the store treats them as one write: it is forwarded, parked, replicated, committed
//! and answered as a whole. They may begin with expectations of what versions keys have. That is
//! all that WATCH and scripts need: who has read something, and decided by it, has what he decided
//! carried out if nothing has changed since.
//!
//! Commands that all read need no entry: they run as one read ([`Operation::ReadTransaction`]).
//!
//! Where keys change faster than a trip takes, that would never come about. So a core can
//! [claim](CLAIM) the shard before it reads.
//!
//! What it does not do: reach over several shards, which share neither a log nor a time.
//!
//! Invariants:
//! - Each of its commands is a [step](crate::store::Steps) of the log entry, and so has a version
//!   that nothing else has.
//! - What it consists of is checked when it is decoded: applying it cannot fail half way.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::Call;
use crate::command::{Command, Keys, Operation, VALUE_BYTES_MAX, check_together};
use crate::ids::Version;
use crate::reader::Reader;
use crate::reply::{Reply, Status, Token};
use crate::reply_item::ReplyItem;
use crate::store::{ANSWER_BYTES_REUSED, Answer, Outcome};

/// Commands in one transaction, at most: as many as an entry has ordinals.
pub const TRANSACTION_COMMANDS_MAX: usize = Version::ORDINALS;
/// Bytes of the encoded commands together, at most.
pub const TRANSACTION_BYTES_MAX: usize = 4 << 20;
/// Bytes that short commands of a transaction may add to a store, which evicts nothing before its
/// end. See [`may_grow_too_much`].
pub const GROWTH_BYTES_MAX: usize = 256 << 20;
/// What the changes behind one copy count for at most. Nobody knows here how long the collection
/// is; with this, fewer than eight can be written anew as a whole.
const UNSHARED_BYTES_MAX: usize = GROWTH_BYTES_MAX / 8;

/// The key of a transaction behind which the leader keeps all writes back, until the core that
/// sent it sends a [`RELEASE`]. It does so for a short time at most, and may not do it at all. To a
/// store the key of a transaction means nothing.
pub const CLAIM: &[u8] = b"claim";
/// The key of a transaction that ends the claim of its core. It overtakes what was kept back, also
/// of its own connection.
pub const RELEASE: &[u8] = b"release";

/// The commands of a transaction that is sent for the sake of its key alone.
pub fn without_effect() -> Vec<u8> {
    let mut commands = Vec::new();
    Command { key: b"", operation: Operation::Inspect { peek: true } }.encode(&mut commands);
    commands
}

/// The operation that carries out these commands, encoded one behind the other; `None` if they are
/// too many or too long, or no transaction may have them.
pub fn together(commands: &[u8]) -> Option<Operation<'_>> {
    let is_sound =
        commands.len() <= TRANSACTION_BYTES_MAX && check_together(commands, true).is_ok();
    is_sound.then_some(Operation::Transaction { commands })
}

/// The same for commands that are to run as one read; `None` also if one of them is no read.
pub fn read_together(commands: &[u8]) -> Option<Operation<'_>> {
    let is_sound =
        commands.len() <= TRANSACTION_BYTES_MAX && check_together(commands, false).is_ok();
    is_sound.then_some(Operation::ReadTransaction { commands })
}

/// The commands that are encoded one behind the other.
pub fn each(mut commands: &[u8]) -> impl Iterator<Item = Command<'_>> {
    std::iter::from_fn(move || {
        let (command, length) = Command::decode(commands).ok()?;
        commands = &commands[length..];
        Some(command)
    })
}

/// How many they are, where a transaction counts for those within it.
pub fn count(commands: &[u8]) -> usize {
    Keys::of(commands).count()
}

/// Whether these encoded commands may add more than [`GROWTH_BYTES_MAX`] beyond their own bytes: by
/// writing far behind the end of strings, by copying values of up to `value_bytes_max`, or by
/// changing long collections that share their segments with a copy. Every replica would allocate
/// that at once, and again whenever it reads its log.
pub fn may_grow_too_much(commands: &[u8], value_bytes_max: usize) -> bool {
    let (mut lengths, mut moved_bytes) = (BTreeMap::new(), 0);
    let (mut sharing, mut copies, mut unshared_bytes) = (BTreeSet::new(), 0, 0);
    for command in each(commands) {
        match command.operation {
            // The string stays under another name, and its former one can grow anew.
            Operation::TakeOver { from, how } if how.removes => {
                moved_bytes += lengths.remove(from).unwrap_or(0);
                if sharing.contains(from) {
                    sharing.insert(command.key);
                }
            }
            Operation::TakeOver { from, .. } => {
                sharing.extend([from, command.key]);
                copies += 1;
            }
            Operation::Change { call } if sharing.contains(command.key) => {
                unshared_bytes += Call::rewritten_bytes(call).min(UNSHARED_BYTES_MAX);
            }
            operation => {
                let reach_bytes @ 1.. = operation.reach_bytes() else { continue };
                let longest: &mut usize = lengths.entry(command.key).or_default();
                *longest = reach_bytes.min(value_bytes_max).max(*longest);
            }
        }
    }
    let copied_bytes = copies * value_bytes_max + unshared_bytes.min(copies * UNSHARED_BYTES_MAX);
    copied_bytes + moved_bytes + lengths.values().sum::<usize>() > GROWTH_BYTES_MAX
}

/// The first of some encoded commands, with how many bytes it has: alone, or as a transaction with
/// the one behind it, if it is the first half of a movement.
pub fn next_step(encoded: &[u8]) -> Option<(Command<'_>, usize)> {
    let (command, length) = Command::decode(encoded).ok()?;
    let is_half =
        matches!(command.operation, Operation::Change { call } if Call::is_movement(call));
    if !is_half {
        return Some((command, length));
    }
    let whole = length + Command::decode(&encoded[length..]).ok()?.1;
    let operation = Operation::Transaction { commands: &encoded[..whole] };
    Some((Command { key: b"", operation }, whole))
}

/// The answers to the commands of a transaction, as its reply carries them.
#[derive(Debug, Default)]
pub struct Answers {
    encoded: Vec<u8>,
    count: u32,
}

impl Answers {
    /// None so far, in the memory of `buffer` unless that is much.
    pub fn reusing(mut buffer: Vec<u8>) -> Self {
        buffer.clear();
        if !REUSED_BYTES.contains(&buffer.capacity()) {
            buffer = Vec::with_capacity(*REUSED_BYTES.start());
        }
        Answers { encoded: buffer, count: 0 }
    }

    /// Adds the answer to the next command, if anybody wants it. Values that would make all of it
    /// longer than a value may be are left out, and the answer says so.
    pub fn push(&mut self, outcome: &Outcome<'_>, answer: Answer) {
        if answer == Answer::Unwanted {
            return;
        }
        let value_len = outcome.value.map_or(0, <[u8]>::len);
        let item = match self.encoded.len() + value_len <= VALUE_BYTES_MAX - RESERVED_BYTES {
            true => ReplyItem::of(self.count, outcome),
            // Who wants only strings can still tell that he has missed none.
            false => ReplyItem {
                flags: outcome.flags,
                ..ReplyItem::bare(self.count, Status::AnswersTooLong)
            },
        };
        item.encode(&mut self.encoded);
        self.count += 1;
    }

    /// All of them.
    pub fn into_encoded(self) -> Vec<u8> {
        self.encoded
    }
}

/// Capacities of a buffer that is worth using again.
const REUSED_BYTES: std::ops::RangeInclusive<usize> = 512..=ANSWER_BYTES_REUSED;
/// Room for what answers have besides values, in bytes: no answer has more than 48.
const RESERVED_BYTES: usize = 48 * TRANSACTION_COMMANDS_MAX;

/// Reads the answers off the value of a transaction's reply: that to each command but expectations,
/// in order, with its value. `token` becomes that of all.
pub fn answers(value: &[u8], token: Token) -> impl Iterator<Item = (Reply, Option<&[u8]>)> {
    let mut reader = Reader(value);
    std::iter::from_fn(move || {
        let item = ReplyItem::decode(&mut reader)?;
        Some((item.to_reply(token), item.value))
    })
}
