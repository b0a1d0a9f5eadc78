//! How many requests a connection has under way of whose answers nobody knows how long they are.
//!
//! These *questions* are reads of collections and of parts of strings, writes that return a value
//! or elements, and transactions. A connection may not owe too much. So it begins with few, and
//! goes on with as many as would come to [`ANSWERS_BYTES`] if all were as long as those that came
//! last. If they are much longer after all, reads and transactions that would make it owe more than
//! [`OWED_BYTES_MAX`] get an error in their place.
//!
//! Writes that search a list or copy a value count as well. Their answers are short, but the last
//! of a thousand would wait for longer than its deadline.
//!
//! A read of one whole string is none of them: it comes in parts (`long_reads`).

use proto::limits::{OUTPUT_HIGH_WATER_BYTES, REQUESTS_IN_FLIGHT_MAX};
use shards::collections::Call;
use shards::command::Operation;
use shards::strings::Question;
use shards::transaction;

/// Questions that a connection begins with.
const QUESTIONS_AT_FIRST: u16 = 8;
/// Most that may be under way, however short the last answers were: the next ones may all look at
/// megabytes, in one turn.
pub const QUESTIONS_MAX: usize = 128;
/// Keys of MGET and its kin that count for one: as many are under way as if each were a request.
const KEYS_PER_QUESTION: usize = REQUESTS_IN_FLIGHT_MAX / QUESTIONS_MAX;
/// What a question counts for that looks at a whole list, however long that is.
const SEARCH_WEIGHT: u16 = QUESTIONS_MAX as u16 / 4;
/// What a delivery of a stream's entries counts for. It cannot be refused once it is answered, and
/// a consumer that has found nothing for long may find a megabyte with each of the next ones.
const DELIVERY_WEIGHT: u16 = 4;
/// See the module's description. In RESP they have up to three times as many bytes.
const ANSWERS_BYTES: usize = 8 << 20;
/// See the module's description. Reads of strings come to 36 MiB at most, and are not refused:
/// beside them there is still room for answers, and beside answers for most of them.
pub(super) const OWED_BYTES_MAX: usize = 48 << 20;
/// Answers up to this length are never too much: an error would save nothing.
const SHORT_ANSWER_BYTES: usize = 4 << 10;

/// See the module's description.
#[derive(Clone, Copy, Debug)]
pub(super) struct Questions {
    unanswered: u16,
    allowed: u16,
}

/// What a question counts for. About a string it is known beforehand how much it may look at, and
/// answer with.
#[inline]
pub(super) fn weight_of(operation: &Operation<'_>, value_bytes_max: usize) -> u16 {
    const WEIGHT_BYTES: usize = ANSWERS_BYTES / QUESTIONS_MAX;
    match operation {
        Operation::Ask { call, .. } if Call::passes_by_all(call) => SEARCH_WEIGHT,
        Operation::Change { call } if Call::is_laborious(call) => DELIVERY_WEIGHT,
        Operation::Change { call } => {
            u16::from(Call::takes_elements(call) || Call::passes_by_all(call))
        }
        Operation::Transaction { commands } | Operation::ReadTransaction { commands } => {
            transaction::count(commands).div_ceil(KEYS_PER_QUESTION) as u16
        }
        Operation::Ask { .. }
        | Operation::TakeOver { .. }
        | Operation::Set { return_old: true, .. }
        | Operation::Delete { return_old: true, .. }
        | Operation::Expire { return_value: true, .. } => 1,
        Operation::Examine { question, .. } => {
            let question = Question::decode(question);
            let bytes = question.map_or(0, |question| question.bytes_max(value_bytes_max));
            1 + (bytes / WEIGHT_BYTES) as u16
        }
        _ => 0,
    }
}

/// What a transaction counts for that has these encoded commands, for whichever shards.
pub fn transaction_weight(commands: &[u8], value_bytes_max: usize) -> u16 {
    let weights = transaction::each(commands).map(|command| match command.operation {
        // Nothing of the value can be left for later.
        Operation::Get { .. } => 1 + value_bytes_max / ANSWERS_BYTES,
        // It is work for every replica that nobody else can come between.
        Operation::Change { call } if Call::passes_by_all(call) => usize::from(SEARCH_WEIGHT),
        Operation::TakeOver { .. } => usize::from(SEARCH_WEIGHT),
        operation => usize::from(weight_of(&operation, value_bytes_max)),
    });
    weights.sum::<usize>().clamp(1, QUESTIONS_MAX) as u16
}

/// Whether a transaction or a script may be answered with `bytes` where others are `owed` to its
/// connection. One alone has limits of its own.
pub fn has_room_beside(owed: usize, bytes: usize) -> bool {
    owed < OUTPUT_HIGH_WATER_BYTES || bytes <= SHORT_ANSWER_BYTES || owed + bytes <= OWED_BYTES_MAX
}

/// How many questions may be under way if all are answered with so many bytes.
pub fn fitting(bytes: usize) -> u16 {
    (ANSWERS_BYTES / bytes.max(1)).min(QUESTIONS_MAX) as u16
}

impl Default for Questions {
    fn default() -> Self {
        Questions { unanswered: 0, allowed: QUESTIONS_AT_FIRST }
    }
}

impl Questions {
    /// Notes a question. What is queued for a transaction is sent with it, however much that is.
    #[inline]
    pub fn ask(&mut self, weight: u16) {
        self.unanswered = self.unanswered.saturating_add(weight);
    }

    /// Notes an answer with so many bytes.
    pub fn settle(&mut self, weight: u16, bytes: usize) {
        self.unanswered = self.unanswered.saturating_sub(weight);
        self.allowed = (2 * self.allowed).min(fitting(bytes)).max(1);
    }

    /// Whether another one may be asked.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.unanswered < self.allowed
    }
}
