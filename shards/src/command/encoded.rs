//! What can be told of an encoded command without decoding it.
//!
//! On its way to a store a command is only copied. Those who route, weigh and gather it go by its
//! code and its lengths, and so do those who check what a transaction consists of.

use super::*;
use crate::transaction::TRANSACTION_COMMANDS_MAX;

/// Whether `encoded`, which is an encoded command, only reads.
pub fn is_encoded_read(encoded: &[u8]) -> bool {
    matches!(encoded.first(), Some(GET..=READ_TRANSACTION))
}

/// Whether `encoded`, which is an encoded read, may look at much, or answer with many elements.
#[inline]
pub(crate) fn is_encoded_question(encoded: &[u8]) -> bool {
    matches!(encoded.first(), Some(&(ASK | EXAMINE | KEY_COUNT | READ_TRANSACTION)))
}

/// Whether `encoded`, which is an encoded command, stages a part of a value or publishes its parts.
pub fn is_encoded_part(encoded: &[u8]) -> bool {
    matches!(encoded.first(), Some(&(STAGE | PUBLISH)))
}

/// Whether `encoded`, which is an encoded command, is a transaction.
#[inline]
pub fn is_encoded_transaction(encoded: &[u8]) -> bool {
    encoded.first() == Some(&TRANSACTION)
}

/// Whether `encoded`, which is an encoded command, has others within it.
#[inline]
pub(crate) fn has_encoded_commands(encoded: &[u8]) -> bool {
    matches!(encoded.first(), Some(&(TRANSACTION | READ_TRANSACTION)))
}

/// Whether `encoded`, which is an encoded command, is a transaction with a key: one that claims its
/// shard or releases it.
#[inline]
pub(crate) fn is_encoded_claiming(encoded: &[u8]) -> bool {
    is_encoded_transaction(encoded) && Command::key(encoded).is_ok_and(|(key, _)| !key.is_empty())
}

/// Checks the encoded commands of a transaction, and returns how many there are.
///
/// # Errors
/// If there are none or too many, or one that has no place there: transactions themselves, commands
/// on whole shards or parts of values, expectations behind anything else, and whatever is no read
/// unless it `may_write`.
pub(crate) fn check_together(mut encoded: &[u8], may_write: bool) -> Result<usize, DecodeError> {
    let mut count = 0;
    let mut is_beginning = true;
    while !encoded.is_empty() {
        let Layout { code, modifiers, .. } = Layout::of(encoded)?;
        is_beginning &= code == EXPECT;
        let has_place = match code {
            GET => modifiers & START == 0,
            INSPECT | ASK | EXAMINE => true,
            EXPECT => may_write && is_beginning,
            SET | SET_BARE | SET_TIMED | EXTEND | INCREMENT | INCREMENT_FLOAT | OVERWRITE
            | SET_BIT | ALTER | COUNT | DELETE | CHANGE | TAKE_OVER | EXPIRE => may_write,
            _ => false,
        };
        // Before it is checked, which would go as deep as somebody has nested transactions.
        if !has_place {
            return Err(DecodeError::BadField);
        }
        count += 1;
        encoded = &encoded[Command::check(encoded)?..];
    }
    match (1..=TRANSACTION_COMMANDS_MAX).contains(&count) {
        true => Ok(count),
        false => Err(DecodeError::BadField),
    }
}

/// Checks the transaction at the start of `bytes`. Returns its length and how many commands it has.
pub(crate) fn check_transaction(bytes: &[u8]) -> Result<(usize, usize), DecodeError> {
    let Layout { value_start, end, .. } = Layout::of(bytes)?;
    Ok((end, check_together(&bytes[value_start..end], true)?))
}

/// Commands that were checked, so that those within a transaction need not be looked at again.
#[derive(Clone, Debug)]
pub struct Commands<'a> {
    encoded: &'a [u8],
}

impl<'a> Commands<'a> {
    /// Those that are encoded one behind the other.
    pub(crate) fn of(encoded: &'a [u8]) -> Self {
        Commands { encoded }
    }
}

impl<'a> Iterator for Commands<'a> {
    type Item = Command<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Command<'a>> {
        let (command, length) = Command::decode_as::<true>(self.encoded).ok()?;
        self.encoded = &self.encoded[length..];
        Some(command)
    }
}

/// The keys of commands that were checked, where a transaction stands for those within it.
#[derive(Clone, Debug)]
pub struct Keys<'a> {
    encoded: &'a [u8],
}

impl<'a> Keys<'a> {
    /// Those of commands that are encoded one behind the other.
    pub(crate) fn of(encoded: &'a [u8]) -> Self {
        Keys { encoded }
    }
}

impl<'a> Iterator for Keys<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        if has_encoded_commands(self.encoded) {
            self.encoded = behind_head(self.encoded);
        }
        let (key, length) = Command::key(self.encoded).ok()?;
        self.encoded = &self.encoded[length..];
        Some(key)
    }
}

/// The commands of the transaction at the start of `bytes`, and whatever follows it.
#[inline(never)]
fn behind_head(bytes: &[u8]) -> &[u8] {
    Layout::of(bytes).map_or(&[], |layout| &bytes[layout.value_start..])
}

/// What it counts for, in elements of a collection, to look for one in a list, or to give a key the
/// value of another, which may be long. Either may take a millisecond or more.
const SEARCH_LABOR: usize = 256;
/// A search of an area may take tens of them, so that an entry has four.
const AREA_LABOR: usize = 2 * SEARCH_LABOR;
/// What a read of any number of elements counts for. Most have few, and only one replica answers.
const ELEMENTS_LABOR: usize = 32;
/// A sum of floating-point numbers reads all digits, half a millisecond for a megabyte of them, and
/// leaves them for the next if they come to infinity. Hardly any has so many.
const FLOAT_LABOR: usize = 32;
/// So many bytes by which a string grows take as long as an element.
const BYTES_PER_LABOR: usize = 4 << 10;

/// What a write takes of a log entry besides its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Weight {
    /// Its [steps](crate::store::Steps).
    pub steps: usize,
    /// How much work it may be beyond what its length tells, in elements that are put into a long
    /// collection: each may be in a segment of its own.
    pub labor: usize,
}

impl Weight {
    /// That of `encoded`, which is one encoded command that was checked. A read has no labor here.
    #[inline]
    pub fn of(encoded: &[u8]) -> Weight {
        match encoded.first() {
            Some(&(TAKE_OVER | CHANGE | OVERWRITE | SET_BIT | ALTER)) => {
                Weight { steps: 1, labor: labor_of(encoded) }
            }
            Some(&INCREMENT_FLOAT) => Weight { steps: 1, labor: FLOAT_LABOR },
            Some(&TRANSACTION) => Weight::of_transaction(behind_head(encoded)),
            _ => Weight { steps: 1, labor: 0 },
        }
    }

    /// That of a transaction with these commands. A connection has far more of them under way than
    /// of plain ones, so what is costly only at times counts as well.
    #[inline(never)]
    fn of_transaction(mut encoded: &[u8]) -> Weight {
        let mut weight = Weight::default();
        while let Ok(Layout { code, value_start, end, .. }) = Layout::of(encoded) {
            weight.steps += 1;
            weight.labor += match code {
                CHANGE if Call::is_laborious(&encoded[value_start..end]) => SEARCH_LABOR,
                TAKE_OVER | CHANGE | ASK | OVERWRITE | SET_BIT | ALTER => labor_of(encoded),
                _ => 0,
            };
            encoded = &encoded[end..];
        }
        weight
    }
}

/// The [labor](Weight::labor) of an encoded read that runs while an entry is applied.
#[inline]
pub(crate) fn labor_of_read(encoded: &[u8]) -> usize {
    match encoded.first() {
        Some(&ASK) => labor_of(encoded),
        Some(&READ_TRANSACTION) => Weight::of_transaction(behind_head(encoded)).labor,
        _ => 0,
    }
}

/// The [labor](Weight::labor) of the command at the start of `bytes`.
#[inline(never)]
fn labor_of(bytes: &[u8]) -> usize {
    let Ok(Layout { code, value_start, end, .. }) = Layout::of(bytes) else { return 0 };
    let call = &bytes[value_start..end];
    match code {
        TAKE_OVER => SEARCH_LABOR,
        CHANGE | ASK if Call::passes_by_all(call) => SEARCH_LABOR,
        ASK if Call::searches_area(call) => AREA_LABOR,
        ASK if Call::reads_many(call) => ELEMENTS_LABOR,
        CHANGE => Call::scattered_elements(call),
        ALTER if Alteration::is_sketch(call) => 0,
        // The key may be gone by the time that it is applied.
        OVERWRITE | SET_BIT | ALTER => Command::decode(bytes)
            .map_or(0, |(command, _)| command.operation.reach_bytes() / BYTES_PER_LABOR),
        _ => 0,
    }
}
