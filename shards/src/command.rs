//! Commands: what a client asks of one key (or of one whole shard), and how the log carries it.
//!
//! One encoding serves everywhere: the batch a connection task fills, the forward to another core
//! or node, the parked queue and the log entry. A command is therefore encoded once, and from
//! there on only copied. Relative times stay relative: the log entry's stamp turns them into
//! deadlines when they are applied, so that waiting costs no life time.
//!
//! The encoding is little-endian: operation (1 byte), modifiers (1), key length (2), value length
//! (4), the operation's fixed fields, key, value. Operation codes are persistent; they are never
//! reused, and a new one needs new versions of the log and of the links, or an older program takes
//! it for damage. Bytes that are not a command are an error, never a panic.
//!
//! A long value would keep a core from everybody else while it is copied, hashed and sent. It can
//! travel in *parts* instead: `Stage` gathers them in the store, unseen, `Publish` makes them the
//! value of their key at once, and `GetPart` reads a value piece by piece.

mod encoded;

use crate::collections::Call;
use crate::ids::{Eviction, Millis, Version};
use crate::strings::{Alteration, Question};
pub use encoded::{Commands, Keys, is_encoded_part, is_encoded_read, is_encoded_transaction};
pub(crate) use encoded::{
    Weight, check_together, check_transaction, has_encoded_commands, is_encoded_claiming,
    is_encoded_question, labor_of_read,
};

/// Longest key in bytes: the length field's range.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;
/// Longest value in bytes that any setting may allow.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// Bytes that the first part of a value that is staged has at least.
pub const PART_BYTES_MIN: usize = 2 << 10;
/// Longest value that travels whole. In parts it would cost more in all, and small requests would
/// hardly wait less.
pub const WHOLE_BYTES_MAX: usize = 1 << 20;
/// Bytes that `GetPart` returns at most of a longer value, and that a part of a long value should
/// have: a core is done with so many in some tens of microseconds.
pub const PART_BYTES_MAX: usize = 128 << 10;
/// From so many bytes on a value is long: its command has memory of its own wherever it goes.
pub const LONG_BYTES_MIN: usize = 64 << 10;
/// Bytes before an operation's fixed fields.
const HEADER_BYTES: usize = 8;
/// Bytes of the fixed fields of what brings a value along, at most.
const FIELDS_BYTES_MAX: usize = 24;
/// Bytes of a command that brings a value along, beside that and the key, at most.
pub const COMMAND_HEAD_BYTES_MAX: usize = HEADER_BYTES + FIELDS_BYTES_MAX;

/// What becomes of an entry's deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// No deadline (and an earlier one is removed).
    #[default]
    Never,
    /// The deadline stays as it is.
    Keep,
    /// So long after the stamp of the log entry. Zero expires at once.
    In(Millis),
    /// At this point of shard time. One that has passed expires at once.
    At(Millis),
}

/// How a key takes over what another one has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TakeOver {
    /// The other one has nothing then.
    pub removes: bool,
    /// Only if this one has nothing.
    pub only_if_absent: bool,
}

impl TakeOver {
    fn code(self) -> u8 {
        u8::from(self.removes) | u8::from(self.only_if_absent) << 1
    }

    fn of(code: u8) -> Self {
        TakeOver { removes: code & 1 == 1, only_if_absent: code >> 1 & 1 == 1 }
    }
}

/// Under which condition a `Set` stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetCondition {
    /// Always.
    #[default]
    Always,
    /// Only if the key is absent (NX, memcached's add); else the status is `Exists`.
    IfAbsent,
    /// Only if the key is there (XX, memcached's replace); else `NotFound`.
    IfPresent,
    /// Only if the entry has this version; else `NotFound` or `ConditionFailed`.
    IfVersion(Version),
}

/// Under which condition an `Expire` changes the deadline; else the status is `ConditionFailed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpireCondition {
    /// Always.
    #[default]
    Always,
    /// Only if the entry has no deadline (NX).
    IfNone,
    /// Only if the entry has a deadline (XX).
    IfSome,
    /// Only if the new deadline is later; no deadline counts as infinitely late (GT).
    IfLater,
    /// Only if the new deadline is earlier; no deadline counts as infinitely late (LT).
    IfEarlier,
    /// Only if the entry has a deadline and the new one is earlier (XX and LT).
    IfSomeAndEarlier,
}

/// Which end of a value an `Extend` adds to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Before the first byte.
    Front,
    /// After the last byte.
    Back,
}

/// What to do with a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation<'a> {
    /// Read: the value with flags, version, deadline; or `NotFound`.
    Get {
        /// Whether it does not count as a use of the key.
        peek: bool,
    },
    /// Read: like `Get`, with all of a value that is not too long, and the start of one that is;
    /// see [`start_len_max`]. `number` is the length of the whole value. A collection in segments,
    /// unless it is a stream, comes to `TooLarge` with flags, version and deadline; `number` is how
    /// many bytes `Get` would return at most.
    GetStart {
        /// How often the length up to which values come whole is halved, [`HALVINGS_MAX`] times at
        /// most: for who has asked for many.
        halvings: u8,
        /// Whether it does not count as a use of the key.
        peek: bool,
    },
    /// Read: a further part of the value, with flags, version and deadline: all that follows of one
    /// with up to [`WHOLE_BYTES_MAX`] bytes, of a longer one at most [`PART_BYTES_MAX`]; `number`
    /// is the length of the whole value. `NotFound` if the key is absent, `ConditionFailed` if the
    /// entry has another version.
    GetPart {
        /// The version of the value that is being read; zero for any.
        version: Version,
        /// Where the part begins. Behind the value's end it is empty.
        offset: u32,
        /// Whether it does not count as a use of the key.
        peek: bool,
    },
    /// Read: like `Get` without the value; `number` is the value's length.
    Inspect {
        /// Whether it does not count as a use of the key.
        peek: bool,
    },
    /// Read: ask the collection that the key has; see
    /// [`collections::ask`](crate::collections::ask). The value has the elements of the answer.
    /// Where there is no key, that is `NotFound` and what an empty collection would answer;
    /// `WrongKind` if the value is another.
    Ask {
        /// The question, encoded.
        call: &'a [u8],
        /// Whether it does not count as a use of the key.
        peek: bool,
    },
    /// Read: ask something of a string, which an absent key has no bytes of. The answer is
    /// the value, or `number`. `WrongKind` if the key has a collection.
    Examine {
        /// The [`Question`], encoded.
        question: &'a [u8],
        /// Whether it does not count as a use of the key.
        peek: bool,
    },
    /// Read, of the shard named by the request rather than of a key: `number` is its live keys.
    KeyCount,
    /// Read, of the shard named by the request: some of its keys, which
    /// [`scanned_keys`](crate::store::scanned_keys) takes out of the value. `number` is the next
    /// cursor, or zero at the end. The key is empty.
    Scan {
        /// Where to go on; zero at the beginning.
        cursor: u64,
        /// About how many keys.
        count: u32,
    },
    /// Store a value. `number` is 1 if the key was there before.
    Set {
        /// The bytes.
        value: &'a [u8],
        /// The client's flags.
        flags: u32,
        /// When to store at all.
        condition: SetCondition,
        /// The deadline.
        expiry: Expiry,
        /// Whether the reply carries the value from before, stored or not.
        return_old: bool,
    },
    /// Keep a part of a long value for a later `Publish` under the same key. Nobody sees it before.
    /// The reply's version names the stage, and `number` is how many bytes it has now. The first
    /// part has at least [`PART_BYTES_MIN`] bytes. A stage that nothing was added to for
    /// [`STAGE_LIFE`](crate::store::STAGE_LIFE) is gone, and may be evicted before; then the status
    /// is `Incomplete`, as it is where a part before is missing. `Overloaded` if the shard has too
    /// many stages.
    Stage {
        /// The stage that the part belongs to; zero begins one.
        stage: Version,
        /// Where in the value the part belongs: how many bytes were staged before.
        offset: u32,
        /// Length of the whole value in bytes.
        total: u32,
        /// The bytes.
        value: &'a [u8],
    },
    /// Store what was staged, as `Set` stores a value. `Incomplete` if it is not all there. The
    /// stage is gone afterwards, whatever the outcome.
    Publish {
        /// The stage.
        stage: Version,
        /// The client's flags.
        flags: u32,
        /// When to store at all.
        condition: SetCondition,
        /// The deadline.
        expiry: Expiry,
        /// Whether the reply carries the value from before, stored or not.
        return_old: bool,
    },
    /// Add bytes at one end. `number` is the new length. Flags and deadline stay.
    Extend {
        /// Where to add.
        end: End,
        /// What to add.
        value: &'a [u8],
        /// Whether an absent key counts as an empty one; else the status is `NotFound`.
        create: bool,
        /// Only at this version; zero for any.
        version: Version,
    },
    /// Redis' counter: a signed 64-bit integer in decimal; an absent key counts as 0. `number` is
    /// the result; `NotANumber` or `Overflow` change nothing. Flags and deadline stay.
    Increment {
        /// What to add.
        delta: i64,
    },
    /// Redis' counter with decimals, of 64 bits; an absent key counts as 0. The outcome has the
    /// result as its value; `NotANumber` changes nothing. Flags and deadline stay.
    IncrementFloat {
        /// What to add; finite.
        delta: f64,
    },
    /// Write over a part of a string, which grows if it is shorter, with zeroes in between; an
    /// absent key counts as an empty one. `number` is the new length. Flags and deadline stay.
    Overwrite {
        /// Bytes before it.
        offset: u32,
        /// What to write.
        value: &'a [u8],
    },
    /// The same with one bit, of which the highest of each byte is the first. `number` is the bit
    /// that was there.
    SetBit {
        /// Bits before it.
        offset: u32,
        /// The bit.
        bit: bool,
    },
    /// Do something to a string; the answer is the value and `number`. Flags and deadline stay. It
    /// counts as a use of the key even if nothing changes.
    Alter {
        /// The [`Alteration`], encoded.
        alteration: &'a [u8],
    },
    /// memcached's counter: an unsigned 64-bit integer in decimal that wraps upwards and stops at
    /// zero downwards. `number` is the result. Flags and deadline stay.
    Count {
        /// How far.
        delta: u64,
        /// Downwards instead of upwards.
        decrement: bool,
        /// The value and deadline an absent key gets; without it the status is `NotFound`.
        initial: Option<(u64, Expiry)>,
        /// Only at this version; zero for any.
        version: Version,
    },
    /// Change the collection that the key has, or begin one; see
    /// [`collections::change`](crate::collections::change). The value has the elements of the
    /// answer. `WrongKind` if the key has another value.
    Change {
        /// What to do, encoded.
        call: &'a [u8],
    },
    /// Let the key have what another one has, with its flags and deadline. `number` is 1,
    /// `NotFound` says that the other has nothing, and `Exists` that this one has.
    TakeOver {
        /// The other key.
        from: &'a [u8],
        /// What becomes of both.
        how: TakeOver,
    },
    /// Remove the key.
    Delete {
        /// Only at this version; zero for any.
        version: Version,
        /// Whether the reply carries the value from before.
        return_old: bool,
    },
    /// Change the deadline; the reply is that of `Get` or `Inspect` after the change.
    Expire {
        /// The new deadline.
        expiry: Expiry,
        /// When to change it.
        condition: ExpireCondition,
        /// Whether the reply carries the value.
        return_value: bool,
    },
    /// Carry out several commands with none of others between them, or none of them; see
    /// [`crate::transaction`]. The key is empty, or that of a claim or a release. The value of the
    /// reply has their answers. `ConditionFailed` if an `Expect` among them does not hold.
    Transaction {
        /// The commands, encoded one behind the other.
        commands: &'a [u8],
    },
    /// Run several reads at one time, and without an entry of the log. The key is empty, and the
    /// reply is like that of a `Transaction`; its number is how many bytes were looked at, about.
    /// Its deadline, of which nothing is left, is the shard's time, if that was ever written.
    /// It waits while any of the keys is due, and so do later reads of the others.
    ReadTransaction {
        /// The reads, encoded one behind the other.
        commands: &'a [u8],
    },
    /// Change nothing, and come to `ConditionFailed` unless the key is as it was. It stands at the
    /// beginning of transactions, which go no further then.
    Expect {
        /// The version that it had; zero for a key that is absent.
        version: Version,
        /// The deadline that it had, which may change without the version.
        expires_at: Option<Millis>,
    },
    /// Remove every key of the shard named by the request. The key is empty.
    Flush,
    /// Change how many accounted bytes the shard named by the request may hold, or which entries
    /// it evicts first. `number` is how many bytes it could hold before. If it holds more than the
    /// new limit, it evicts down to that over the next entries. The key is empty.
    Limit {
        /// The new limit, or as it was.
        bytes_max: Option<u64>,
        /// The new policy, or as it was.
        eviction: Option<Eviction>,
    },
}

/// An operation and its key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Command<'a> {
    /// The key; empty for operations on a whole shard.
    pub key: &'a [u8],
    /// What to do.
    pub operation: Operation<'a>,
}

/// Why bytes are not a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("the command is cut short")]
    Truncated,
    /// The operation code is not known. A log that holds one was written by a newer version.
    #[error("operation code {0} is unknown")]
    UnknownOperation(u8),
    /// A field has a value that nothing encodes to.
    #[error("a field of the command has an impossible value")]
    BadField,
}

const GET: u8 = 1;
const INSPECT: u8 = 2;
const KEY_COUNT: u8 = 3;
const GET_PART: u8 = 4;
const SCAN: u8 = 5;
const ASK: u8 = 6;
const EXAMINE: u8 = 7;
const READ_TRANSACTION: u8 = 8;
const SET: u8 = 16;
const EXTEND: u8 = 17;
const INCREMENT: u8 = 18;
const COUNT: u8 = 19;
const DELETE: u8 = 20;
const EXPIRE: u8 = 21;
const FLUSH: u8 = 22;
const LIMIT: u8 = 23;
const STAGE: u8 = 24;
const PUBLISH: u8 = 25;
const TRANSACTION: u8 = 26;
const EXPECT: u8 = 27;
const CHANGE: u8 = 28;
const INCREMENT_FLOAT: u8 = 29;
const OVERWRITE: u8 = 30;
const SET_BIT: u8 = 31;
const TAKE_OVER: u8 = 32;
/// `Set` where all fixed fields are zero, without them: they are a fifth of a short one.
const SET_BARE: u8 = 33;
/// `Set` where all but the time are, with that alone.
const SET_TIMED: u8 = 34;
const ALTER: u8 = 35;

/// What distinguishes `GetStart`, which most reads are, from `Get`; its halvings stand above.
const START: u8 = 2;
const HALVINGS_SHIFT: u32 = 2;

/// How often `GetStart` may halve the length up to which values come whole.
pub const HALVINGS_MAX: u8 = 7;

/// How many bytes `GetStart` returns at most of a value with so many.
pub fn start_len_max(value_len: usize, halvings: u8) -> usize {
    let whole_len_max = WHOLE_BYTES_MAX >> halvings.min(HALVINGS_MAX);
    match value_len <= whole_len_max {
        true => whole_len_max,
        false => whole_len_max.min(PART_BYTES_MAX),
    }
}

/// How many bytes `GetPart` returns at most of a value with so many.
pub fn part_len_max(value_len: usize) -> usize {
    if value_len <= WHOLE_BYTES_MAX { WHOLE_BYTES_MAX } else { PART_BYTES_MAX }
}

impl Operation<'_> {
    /// How far into a string it writes, beside the bytes that it brings along. One that is shorter
    /// is filled up to there.
    pub(crate) fn reach_bytes(&self) -> usize {
        match *self {
            Operation::Overwrite { offset, .. } => offset as usize,
            Operation::SetBit { offset, .. } => offset as usize / 8,
            Operation::Alter { alteration } => match Alteration::decode(alteration) {
                Some(Alteration::Fields(steps)) => steps.end_bytes(),
                _ => 0,
            },
            _ => 0,
        }
    }

    /// Whether it changes nothing, and so never enters the log.
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Operation::Get { .. }
                | Operation::GetStart { .. }
                | Operation::GetPart { .. }
                | Operation::Inspect { .. }
                | Operation::Ask { .. }
                | Operation::Examine { .. }
                | Operation::KeyCount
                | Operation::Scan { .. }
                | Operation::ReadTransaction { .. }
        )
    }

    /// Whether it is a read that [searches an area](crate::collections::places::AreaSearch).
    #[inline]
    pub(crate) fn searches_area(&self) -> bool {
        matches!(self, Operation::Ask { call, .. } if Call::searches_area(call))
    }
}

impl<'a> Command<'a> {
    /// The value that it brings along, or what is asked of one that is there.
    #[inline]
    pub fn value(&self) -> &[u8] {
        match self.operation {
            Operation::Set { value, .. }
            | Operation::Extend { value, .. }
            | Operation::Overwrite { value, .. }
            | Operation::Stage { value, .. } => value,
            Operation::Transaction { commands } | Operation::ReadTransaction { commands } => {
                commands
            }
            Operation::Ask { call, .. } | Operation::Change { call } => call,
            Operation::TakeOver { from, .. } => from,
            Operation::Examine { question, .. } => question,
            Operation::Alter { alteration } => alteration,
            _ => &[],
        }
    }

    /// Appends the encoding to `out`.
    ///
    /// # Panics
    /// If the key or the value is longer than [`KEY_BYTES_MAX`] or [`VALUE_BYTES_MAX`]: the
    /// protocol layer has refused those.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_head(out);
        out.extend_from_slice(self.value());
    }

    /// Makes a `Get` of an encoded `GetStart`. Returns whether it was one.
    pub(crate) fn read_whole(encoded: &mut [u8]) -> bool {
        match encoded {
            [GET, modifiers, ..] if *modifiers & START != 0 => {
                *modifiers &= !(START | HALVINGS_MAX << HALVINGS_SHIFT);
                true
            }
            _ => false,
        }
    }

    /// Those of key and value, where the header has them.
    #[inline(always)]
    fn lengths(&self) -> u64 {
        let value = self.value();
        assert!(self.key.len() <= KEY_BYTES_MAX, "a key of {} bytes", self.key.len());
        assert!(value.len() <= VALUE_BYTES_MAX, "a value of {} bytes", value.len());
        (self.key.len() as u64) << 16 | (value.len() as u64) << 32
    }

    /// Appends the encoding without the value, which is the end of it.
    pub fn encode_head(&self, out: &mut Vec<u8>) {
        let lengths = self.lengths();
        let mut header = |code: u8, modifiers: u8| {
            let header = u64::from(code) | u64::from(modifiers) << 8 | lengths;
            out.extend_from_slice(&header.to_le_bytes());
        };
        match self.operation {
            Operation::Get { peek } => header(GET, u8::from(peek)),
            Operation::GetStart { halvings, peek } => {
                header(GET, u8::from(peek) | START | halvings.min(HALVINGS_MAX) << HALVINGS_SHIFT);
            }
            Operation::GetPart { version, offset, peek } => {
                header(GET_PART, u8::from(peek));
                out.extend_from_slice(&version.0.to_le_bytes());
                out.extend_from_slice(&offset.to_le_bytes());
            }
            Operation::Inspect { peek } => header(INSPECT, u8::from(peek)),
            Operation::Ask { peek, .. } => header(ASK, u8::from(peek)),
            Operation::Examine { peek, .. } => header(EXAMINE, u8::from(peek)),
            Operation::Change { .. } => header(CHANGE, 0),
            Operation::Alter { .. } => header(ALTER, 0),
            Operation::KeyCount => header(KEY_COUNT, 0),
            Operation::Scan { cursor, count } => {
                header(SCAN, 0);
                out.extend_from_slice(&cursor.to_le_bytes());
                out.extend_from_slice(&count.to_le_bytes());
            }
            Operation::Flush => header(FLUSH, 0),
            Operation::Transaction { .. } => header(TRANSACTION, 0),
            Operation::ReadTransaction { .. } => header(READ_TRANSACTION, 0),
            Operation::Expect { version, expires_at } => {
                header(EXPECT, u8::from(expires_at.is_some()));
                out.extend_from_slice(&version.0.to_le_bytes());
                out.extend_from_slice(&expires_at.unwrap_or_default().0.to_le_bytes());
            }
            Operation::Limit { bytes_max, eviction } => {
                let code = eviction.map_or(0, |eviction| eviction.code() + 1);
                header(LIMIT, u8::from(bytes_max.is_some()) | code << 1);
                out.extend_from_slice(&bytes_max.unwrap_or(0).to_le_bytes());
            }
            Operation::Set { flags, condition, expiry, return_old, .. } => {
                let storing = Storing { flags, condition, expiry, return_old };
                header(storing.code_of_set(), storing.modifiers());
                storing.encode_for_set(out);
            }
            Operation::Stage { stage, offset, total, .. } => {
                header(STAGE, 0);
                out.extend_from_slice(&stage.0.to_le_bytes());
                out.extend_from_slice(&offset.to_le_bytes());
                out.extend_from_slice(&total.to_le_bytes());
            }
            Operation::Publish { stage, flags, condition, expiry, return_old } => {
                let storing = Storing { flags, condition, expiry, return_old };
                header(PUBLISH, storing.modifiers());
                storing.encode(out);
                out.extend_from_slice(&stage.0.to_le_bytes());
            }
            Operation::Extend { end, create, version, .. } => {
                header(EXTEND, u8::from(end == End::Back) | u8::from(create) << 1);
                out.extend_from_slice(&version.0.to_le_bytes());
            }
            Operation::Increment { delta } => {
                header(INCREMENT, 0);
                out.extend_from_slice(&delta.to_le_bytes());
            }
            Operation::IncrementFloat { delta } => {
                header(INCREMENT_FLOAT, 0);
                out.extend_from_slice(&delta.to_le_bytes());
            }
            Operation::Overwrite { offset, .. } => {
                header(OVERWRITE, 0);
                out.extend_from_slice(&offset.to_le_bytes());
            }
            Operation::TakeOver { how, .. } => header(TAKE_OVER, how.code()),
            Operation::SetBit { offset, bit } => {
                header(SET_BIT, u8::from(bit));
                out.extend_from_slice(&offset.to_le_bytes());
            }
            Operation::Count { delta, decrement, initial, version } => {
                let (initial_value, expiry) = initial.unwrap_or((0, Expiry::Never));
                let (expiry_code, millis) = expiry_parts(expiry);
                let has_initial = u8::from(initial.is_some()) << 1;
                header(COUNT, u8::from(decrement) | has_initial | expiry_code << 2);
                for field in [delta, initial_value, millis, version.0] {
                    out.extend_from_slice(&field.to_le_bytes());
                }
            }
            Operation::Delete { version, return_old } => {
                header(DELETE, u8::from(return_old));
                out.extend_from_slice(&version.0.to_le_bytes());
            }
            Operation::Expire { expiry, condition, return_value } => {
                let (expiry_code, millis) = expiry_parts(expiry);
                header(EXPIRE, u8::from(return_value) | expiry_code << 1 | (condition as u8) << 3);
                out.extend_from_slice(&millis.to_le_bytes());
            }
        }
        out.extend_from_slice(self.key);
    }

    /// Length in bytes of the command at the start of `bytes`.
    ///
    /// # Errors
    /// Exactly those of [`decode`](Self::decode), of which it does only what can fail: each command
    /// is checked in every entry on every replica.
    #[inline]
    pub fn check(bytes: &[u8]) -> Result<usize, DecodeError> {
        let layout = Layout::of(bytes)?;
        match layout.code {
            EXPIRE if layout.modifiers >> 3 == ExpireCondition::Always as u8 => Ok(layout.end),
            LIMIT | EXPIRE | TRANSACTION | READ_TRANSACTION | ASK | EXAMINE | CHANGE | ALTER
            | INCREMENT_FLOAT => Command::decode(bytes).map(|(_, length)| length),
            _ => Ok(layout.end),
        }
    }

    /// The key of the command at the start of `bytes`, and the length of the whole.
    ///
    /// # Errors
    /// As [`decode`](Self::decode), except that fields are not looked at.
    #[inline]
    pub fn key(bytes: &[u8]) -> Result<(&[u8], usize), DecodeError> {
        let Layout { key_start, value_start, end, .. } = Layout::of(bytes)?;
        Ok((&bytes[key_start..value_start], end))
    }

    /// Decodes the command at the start of `bytes`, and says how many bytes it takes.
    #[inline(always)]
    pub fn decode(bytes: &'a [u8]) -> Result<(Command<'a>, usize), DecodeError> {
        Command::decode_as::<false>(bytes)
    }

    #[inline(always)]
    fn decode_as<const IS_CHECKED: bool>(
        bytes: &'a [u8],
    ) -> Result<(Command<'a>, usize), DecodeError> {
        let Layout { code, modifiers, key_start, value_start, end } = Layout::of(bytes)?;
        let body = &bytes[..end];
        let fields = Fields(&body[HEADER_BYTES..key_start]);
        let value = &body[value_start..];
        let peek = modifiers & 1 == 1;
        let operation = match code {
            GET if modifiers & START != 0 => {
                Operation::GetStart { halvings: modifiers >> HALVINGS_SHIFT & HALVINGS_MAX, peek }
            }
            GET => Operation::Get { peek },
            SET_BARE => Storing::of(modifiers, 0, Version(0), 0).set(value),
            SET_TIMED => Storing::of(modifiers, 0, Version(0), fields.u64_at(0)).set(value),
            TRANSACTION if IS_CHECKED => Operation::Transaction { commands: value },
            _ => Command::decode_rarer(code, modifiers, &fields, value)?,
        };
        Ok((Command { key: &body[key_start..value_start], operation }, end))
    }

    /// The operations that are not worth a place in each caller of [`decode`](Self::decode).
    #[inline(never)]
    fn decode_rarer(
        code: u8,
        modifiers: u8,
        fields: &Fields<'_>,
        value: &'a [u8],
    ) -> Result<Operation<'a>, DecodeError> {
        let peek = modifiers & 1 == 1;
        Ok(match code {
            GET_PART => Operation::GetPart {
                version: Version(fields.u64_at(0)),
                offset: fields.u32_at(8),
                peek,
            },
            INSPECT => Operation::Inspect { peek },
            ASK => Operation::Ask { call: checked_call(value, true)?, peek },
            EXAMINE => Operation::Examine { question: checked_question(value)?, peek },
            CHANGE => Operation::Change { call: checked_call(value, false)? },
            ALTER => Operation::Alter { alteration: checked_alteration(value)? },
            KEY_COUNT => Operation::KeyCount,
            SCAN => Operation::Scan { cursor: fields.u64_at(0), count: fields.u32_at(8) },
            FLUSH => Operation::Flush,
            TRANSACTION => {
                check_together(value, true)?;
                Operation::Transaction { commands: value }
            }
            READ_TRANSACTION => {
                crate::transaction::read_together(value).ok_or(DecodeError::BadField)?
            }
            EXPECT => Operation::Expect {
                version: Version(fields.u64_at(0)),
                expires_at: (modifiers & 1 == 1).then(|| Millis(fields.u64_at(8))),
            },
            LIMIT => Operation::Limit {
                bytes_max: (modifiers & 1 == 1).then(|| fields.u64_at(0)),
                eviction: match modifiers >> 1 {
                    0 => None,
                    code => Some(Eviction::from_code(code - 1).ok_or(DecodeError::BadField)?),
                },
            },
            SET => Storing::decode(modifiers, fields).set(value),
            STAGE => Operation::Stage {
                stage: Version(fields.u64_at(0)),
                offset: fields.u32_at(8),
                total: fields.u32_at(12),
                value,
            },
            PUBLISH => {
                let Storing { flags, condition, expiry, return_old } =
                    Storing::decode(modifiers, fields);
                let stage = Version(fields.u64_at(STORING_BYTES));
                Operation::Publish { stage, flags, condition, expiry, return_old }
            }
            EXTEND => Operation::Extend {
                end: if modifiers & 1 == 1 { End::Back } else { End::Front },
                value,
                create: modifiers >> 1 & 1 == 1,
                version: Version(fields.u64_at(0)),
            },
            INCREMENT => Operation::Increment { delta: fields.u64_at(0) as i64 },
            INCREMENT_FLOAT => Operation::IncrementFloat {
                delta: Some(f64::from_bits(fields.u64_at(0)))
                    .filter(|delta| delta.is_finite())
                    .ok_or(DecodeError::BadField)?,
            },
            OVERWRITE => Operation::Overwrite { offset: fields.u32_at(0), value },
            TAKE_OVER => Operation::TakeOver { from: value, how: TakeOver::of(modifiers) },
            SET_BIT => Operation::SetBit { offset: fields.u32_at(0), bit: modifiers & 1 == 1 },
            COUNT => Operation::Count {
                delta: fields.u64_at(0),
                decrement: modifiers & 1 == 1,
                initial: (modifiers >> 1 & 1 == 1).then(|| {
                    (fields.u64_at(8), expiry_from(modifiers >> 2 & 3, fields.u64_at(16)))
                }),
                version: Version(fields.u64_at(24)),
            },
            DELETE => Operation::Delete {
                version: Version(fields.u64_at(0)),
                return_old: modifiers & 1 == 1,
            },
            EXPIRE => Operation::Expire {
                expiry: expiry_from(modifiers >> 1 & 3, fields.u64_at(0)),
                condition: match modifiers >> 3 {
                    0 => ExpireCondition::Always,
                    1 => ExpireCondition::IfNone,
                    2 => ExpireCondition::IfSome,
                    3 => ExpireCondition::IfLater,
                    4 => ExpireCondition::IfEarlier,
                    5 => ExpireCondition::IfSomeAndEarlier,
                    _ => return Err(DecodeError::BadField),
                },
                return_value: modifiers & 1 == 1,
            },
            other => return Err(DecodeError::UnknownOperation(other)),
        })
    }
}

/// For each code that is an operation's: the bytes of its fixed fields, and whether it has a value.
static FORMS: [Option<(u8, bool)>; 256] = {
    let mut forms = [None; 256];
    let mut code = 0;
    while code < forms.len() {
        forms[code] = match code as u8 {
            GET | INSPECT | KEY_COUNT | FLUSH => Some((0, false)),
            SET_BARE | TRANSACTION | ASK | EXAMINE | CHANGE | ALTER | TAKE_OVER => Some((0, true)),
            READ_TRANSACTION => Some((0, true)),
            SET_BIT => Some((4, false)),
            OVERWRITE => Some((4, true)),
            INCREMENT | INCREMENT_FLOAT | DELETE | EXPIRE | LIMIT => Some((8, false)),
            SET_TIMED | EXTEND => Some((8, true)),
            GET_PART | SCAN => Some((12, false)),
            EXPECT => Some((16, false)),
            STAGE => Some((16, true)),
            SET => Some((STORING_BYTES as u8, true)),
            PUBLISH => Some((STORING_BYTES as u8 + 8, false)),
            COUNT => Some((32, false)),
            _ => None,
        };
        code += 1;
    }
    forms
};

/// Where the parts of an encoded command are.
#[derive(Clone, Copy)]
struct Layout {
    code: u8,
    modifiers: u8,
    key_start: usize,
    value_start: usize,
    end: usize,
}

impl Layout {
    /// That of the command at the start of `bytes`, all of which is there.
    #[inline(always)]
    fn of(bytes: &[u8]) -> Result<Self, DecodeError> {
        let header: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(DecodeError::Truncated)?;
        let (code, modifiers) = (header[0], header[1]);
        let key_length = usize::from(u16::from_le_bytes([header[2], header[3]]));
        let value_length =
            u32::from_le_bytes([header[4], header[5], header[6], header[7]]) as usize;
        if value_length > VALUE_BYTES_MAX {
            return Err(DecodeError::BadField);
        }
        let (fixed_length, has_value) =
            FORMS[usize::from(code)].ok_or(DecodeError::UnknownOperation(code))?;
        let key_start = HEADER_BYTES + usize::from(fixed_length);
        let value_start = key_start + key_length;
        let end = value_start + value_length;
        if end > bytes.len() {
            return Err(DecodeError::Truncated);
        }
        if !has_value && value_length != 0 {
            return Err(DecodeError::BadField);
        }
        Ok(Layout { code, modifiers, key_start, value_start, end })
    }
}

/// A call on a collection, if it is one that reads, or one that writes.
fn checked_call(bytes: &[u8], is_read: bool) -> Result<&[u8], DecodeError> {
    let call = Call::decode(bytes).filter(|call| call.action.is_read() == is_read);
    call.map(|_| bytes).ok_or(DecodeError::BadField)
}

/// A question about a string.
fn checked_question(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    Question::decode(bytes).map(|_| bytes).ok_or(DecodeError::BadField)
}

fn checked_alteration(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    Alteration::decode(bytes).map(|_| bytes).ok_or(DecodeError::BadField)
}

/// What `Set` and `Publish` say besides the value.
struct Storing {
    flags: u32,
    condition: SetCondition,
    expiry: Expiry,
    return_old: bool,
}

/// Bytes of its fixed fields.
const STORING_BYTES: usize = 20;

impl Storing {
    #[inline]
    fn modifiers(&self) -> u8 {
        let condition = match self.condition {
            SetCondition::Always => 0,
            SetCondition::IfAbsent => 1,
            SetCondition::IfPresent => 2,
            SetCondition::IfVersion(_) => 3,
        };
        condition | expiry_parts(self.expiry).0 << 2 | u8::from(self.return_old) << 4
    }

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        let version = match self.condition {
            SetCondition::IfVersion(version) => version,
            _ => Version(0),
        };
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&version.0.to_le_bytes());
        out.extend_from_slice(&expiry_parts(self.expiry).1.to_le_bytes());
    }

    /// The shortest form of `Set` that can say this.
    #[inline]
    fn code_of_set(&self) -> u8 {
        match (self.flags, self.condition, expiry_parts(self.expiry).1) {
            (1.., _, _) | (_, SetCondition::IfVersion(_), _) => SET,
            (0, _, 1..) => SET_TIMED,
            (0, _, 0) => SET_BARE,
        }
    }

    /// Appends the fields that this form has.
    #[inline]
    fn encode_for_set(&self, out: &mut Vec<u8>) {
        match self.code_of_set() {
            SET_BARE => {}
            SET_TIMED => out.extend_from_slice(&expiry_parts(self.expiry).1.to_le_bytes()),
            _ => self.encode(out),
        }
    }

    #[inline]
    fn decode(modifiers: u8, fields: &Fields<'_>) -> Self {
        Storing::of(modifiers, fields.u32_at(0), Version(fields.u64_at(4)), fields.u64_at(12))
    }

    #[inline]
    fn of(modifiers: u8, flags: u32, version: Version, millis: u64) -> Self {
        Storing {
            flags,
            condition: match modifiers & 3 {
                0 => SetCondition::Always,
                1 => SetCondition::IfAbsent,
                2 => SetCondition::IfPresent,
                _ => SetCondition::IfVersion(version),
            },
            expiry: expiry_from(modifiers >> 2 & 3, millis),
            return_old: modifiers >> 4 & 1 == 1,
        }
    }

    #[inline]
    fn set(self, value: &[u8]) -> Operation<'_> {
        let Storing { flags, condition, expiry, return_old } = self;
        Operation::Set { value, flags, condition, expiry, return_old }
    }
}

fn expiry_parts(expiry: Expiry) -> (u8, u64) {
    match expiry {
        Expiry::Never => (0, 0),
        Expiry::Keep => (1, 0),
        Expiry::In(span) => (2, span.0),
        Expiry::At(point) => (3, point.0),
    }
}

fn expiry_from(code: u8, millis: u64) -> Expiry {
    match code & 3 {
        0 => Expiry::Never,
        1 => Expiry::Keep,
        2 => Expiry::In(Millis(millis)),
        _ => Expiry::At(Millis(millis)),
    }
}

/// The fixed fields of an operation, whose length `decode` has checked.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn u32_at(&self, offset: usize) -> u32 {
        let mut bytes = [0; 4];
        bytes.copy_from_slice(&self.0[offset..offset + 4]);
        u32::from_le_bytes(bytes)
    }

    fn u64_at(&self, offset: usize) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.0[offset..offset + 8]);
        u64::from_le_bytes(bytes)
    }
}

#[cfg(test)]
mod tests;
