//! How many requests a connection has under way of whose answers nobody knows how long they are.
//!
//! These *questions* are reads of collections, of several keys and of parts of strings, writes that
//! return a value or elements, and transactions. A connection may not owe too much. So it begins
//! with few, and goes on with as many as would come to [`ANSWERS_BYTES`] if all were as long as
//! those that came last. If they are much longer after all, reads and transactions that would make
//! it owe more than [`OWED_BYTES_MAX`] get an error in their place, and other writes take `credit`.
//!
//! All connections of a core share its links, and the time that it takes to put answers into words.
//! While they expect much together, one that expects more than a little waits for an answer before
//! it asks on. So it is never held up without being owed a reply (ADR 64).
//!
//! Writes that search a list or copy a value count as well. Their answers are short, but the last
//! of a thousand would wait for longer than its deadline.
//!
//! A read of one whole string is none of them: it comes in parts (`long_reads`). It becomes one
//! when a write of its key follows it (`followed_reads`). Nearly every connection has such reads,
//! mostly of short values. So they have a window of their own, and open none for the others.

use proto::limits::{OUTPUT_HIGH_WATER_BYTES, REQUESTS_IN_FLIGHT_MAX};
use shards::collections::Call;
use shards::command::Operation;
use shards::reply::{Class, Reply, Status};
use shards::strings::Question;
use shards::transaction;

use super::core_reads::Share;
use super::labor::elements_of;

/// Questions that a connection begins with.
const QUESTIONS_AT_FIRST: u16 = 8;
/// Most that may be under way, however short the last answers were: the next ones may all look at
/// megabytes, in one turn.
pub const QUESTIONS_MAX: usize = 128;
/// Keys of MGET and its kin that count for one: as many are under way as if each were a request.
const KEYS_PER_QUESTION: usize = REQUESTS_IN_FLIGHT_MAX / QUESTIONS_MAX;
/// What a question counts for that may look at a whole list. Its answer tells how long that was,
/// which says nothing of the next one.
const SEARCH_WEIGHT: u16 = 4;
/// Bytes of an answer that each element of that list counts for.
const PASSED_ELEMENT_BYTES: u64 = 4;
/// So many of them may be under way however long the lists are.
const SEARCHES_MIN: usize = 4;
/// What a search or a copy counts for where nothing else holds it back if it is much work.
const BLIND_SEARCH_WEIGHT: usize = QUESTIONS_MAX / SEARCHES_MIN;
/// A leader's window for writes that are much work takes only short ones (ADR 62): those of less
/// than 2 KiB, with all that stands around the commands.
const LONG_TRANSACTION_BYTES_MIN: usize = 1 << 10;
/// What a delivery of a stream's entries counts for. It has happened once it is answered, and
/// a consumer that has found nothing for long may find a megabyte with each of the next ones.
const DELIVERY_WEIGHT: u16 = 4;
/// See the module's description. In RESP they have up to three times as many bytes.
const ANSWERS_BYTES: usize = 8 << 20;
/// See the module's description. Strings that are read in parts come to 36 MiB at most: beside
/// them there is still room for answers, and beside answers for most of them.
pub(super) const OWED_BYTES_MAX: usize = 48 << 20;
/// What a connection expects of each question until it has had an answer.
const UNKNOWN_ANSWER_BYTES: usize = ANSWERS_BYTES / QUESTIONS_AT_FIRST as usize;
/// What all connections of a core may expect: as elements they take a fifth of a second.
const CORE_ANSWERS_BYTES: usize = 32 << 20;
/// What each may expect whatever the others do.
const OWN_ANSWERS_BYTES: usize = 64 << 10;
/// Answers up to this length are never too much: an error would save nothing.
const SHORT_ANSWER_BYTES: usize = 4 << 10;

/// See the module's description.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Questions {
    /// By [`Topic`].
    windows: [Window; 2],
    /// Whether a window is full, or the core expected too much at the last question or answer.
    is_full: bool,
}

/// Answers tell only of further ones with the same topic.
#[derive(Clone, Copy, Debug)]
pub(super) enum Topic {
    /// A read of a string that a write of its key follows.
    FollowedRead,
    /// All else.
    Other,
}

/// The questions of one topic.
#[derive(Clone, Copy, Debug)]
struct Window {
    /// How many are not answered,
    count: u32,
    /// and what they count for.
    unanswered: u16,
    /// How much that may be.
    allowed: u16,
    /// How long the longest of the last answers was: it counts half for each that has followed.
    recent_bytes: Option<u32>,
}

/// What came of a question.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub bytes: usize,
    /// Whether it is an error that may stand for a long answer.
    pub is_withheld: bool,
    /// Whether that error says that there was no room.
    pub had_no_room: bool,
}

impl Answer {
    /// One with this status, and so many bytes.
    pub fn of(status: Status, bytes: usize) -> Self {
        let had_no_room = is_want_of_room(status);
        Answer { bytes, is_withheld: status.class() != Class::Done, had_no_room }
    }
}

/// Whether a request has failed since there was no room for it, or for its answer.
pub fn is_want_of_room(status: Status) -> bool {
    matches!(status, Status::Overloaded | Status::AnswersTooLong)
}

/// What a transaction counts for.
#[derive(Clone, Copy, Debug)]
pub struct TransactionWeight {
    pub(super) questions: u16,
    /// The fields and members that it changes.
    pub(super) elements: usize,
}

/// What a question counts for. About a string it is known beforehand how much it may look at, and
/// answer with.
#[inline]
pub(super) fn weight_of(operation: &Operation<'_>, value_bytes_max: usize) -> u16 {
    const WEIGHT_BYTES: usize = ANSWERS_BYTES / QUESTIONS_MAX;
    /// Bits are only looked at, and most strings are far shorter than they may be.
    const COUNTED_BYTES: usize = 8 * WEIGHT_BYTES;
    match operation {
        Operation::Ask { call, .. } if Call::passes_by_all(call) => SEARCH_WEIGHT,
        Operation::Change { call } if Call::is_laborious(call) => DELIVERY_WEIGHT,
        Operation::Change { call } => {
            u16::from(Call::takes_elements(call) || Call::passes_by_all(call))
        }
        Operation::Transaction { commands } | Operation::ReadTransaction { commands } => {
            weight_of_keys(transaction::count(commands))
        }
        Operation::Ask { .. }
        | Operation::TakeOver { .. }
        | Operation::Set { return_old: true, .. }
        | Operation::Delete { return_old: true, .. }
        | Operation::Expire { return_value: true, .. } => 1,
        Operation::Examine { question, .. } => {
            let Some(question) = Question::decode(question) else { return 1 };
            let bytes = question.bytes_max(value_bytes_max);
            let unit = if question.is_about_bits() { COUNTED_BYTES } else { WEIGHT_BYTES };
            1 + (bytes / unit) as u16
        }
        _ => 0,
    }
}

/// What a followed read counts for while all that is known of values is how long they may be.
#[inline]
pub(super) fn weight_at_first(value_bytes_max: usize) -> u8 {
    value_bytes_max.div_ceil(UNKNOWN_ANSWER_BYTES).clamp(1, QUESTIONS_AT_FIRST.into()) as u8
}

/// What a command on so many keys counts for.
pub(super) fn weight_of_keys(keys: usize) -> u16 {
    keys.div_ceil(KEYS_PER_QUESTION).min(QUESTIONS_MAX) as u16
}

impl TransactionWeight {
    /// That of one with these encoded commands, for whichever shards.
    pub fn of(commands: &[u8], value_bytes_max: usize) -> Self {
        let (mut questions, mut elements) = (0, 0);
        let is_long = commands.len() >= LONG_TRANSACTION_BYTES_MIN;
        for command in transaction::each(commands) {
            elements += elements_of(&command.operation);
            questions += match command.operation {
                // Nothing of the value can be left for later.
                Operation::Get { .. } => 1 + value_bytes_max / ANSWERS_BYTES,
                // The answer to a transaction does not tell how long its lists were.
                Operation::Ask { call, .. } if Call::passes_by_all(call) => BLIND_SEARCH_WEIGHT,
                Operation::Change { call } if is_long && Call::passes_by_all(call) => {
                    BLIND_SEARCH_WEIGHT
                }
                Operation::TakeOver { .. } if is_long => BLIND_SEARCH_WEIGHT,
                operation => weight_of(&operation, value_bytes_max).into(),
            };
        }
        TransactionWeight { questions: questions.clamp(1, QUESTIONS_MAX) as u16, elements }
    }
}

/// Whether a transaction or a script may be answered with `bytes` where others are `owed` to its
/// connection. One alone has limits of its own.
pub fn has_room_beside(owed: usize, bytes: usize) -> bool {
    owed < OUTPUT_HIGH_WATER_BYTES || bytes <= SHORT_ANSWER_BYTES || owed + bytes <= OWED_BYTES_MAX
}

/// For how many bytes the answer to a search of a list or stream counts. One that has failed may
/// have waited for too many others.
pub(super) fn passed_bytes(reply: &Reply) -> usize {
    let elements = if reply.status.class() == Class::Done { reply.number } else { u64::MAX };
    let bytes_max = ANSWERS_BYTES / SEARCHES_MIN / usize::from(SEARCH_WEIGHT);
    elements.saturating_mul(PASSED_ELEMENT_BYTES).min(bytes_max as u64) as usize
}

/// How many questions may be under way if all are answered with so many bytes.
pub fn fitting(bytes: usize) -> u16 {
    (ANSWERS_BYTES / bytes.max(1)).min(QUESTIONS_MAX) as u16
}

impl Default for Window {
    fn default() -> Self {
        Window { count: 0, unanswered: 0, allowed: QUESTIONS_AT_FIRST, recent_bytes: None }
    }
}

impl Window {
    fn expected_bytes(&self) -> usize {
        self.count as usize * self.recent_bytes.map_or(UNKNOWN_ANSWER_BYTES, |bytes| bytes as usize)
    }

    fn is_guessing(&self) -> bool {
        self.count > 0 && self.recent_bytes.is_none()
    }
}

impl Questions {
    /// Notes a question, unless its weight is zero. What is queued for a transaction is sent with
    /// it, however much that is.
    #[inline]
    pub fn ask(&mut self, topic: Topic, weight: u16, share: &mut Share) {
        if weight > 0 {
            let window = &mut self.windows[topic as usize];
            window.count += 1;
            window.unanswered = window.unanswered.saturating_add(weight);
            self.tell_core(share);
        }
    }

    /// Notes an answer.
    pub fn settle(&mut self, topic: Topic, weight: u16, answer: Answer, share: &mut Share) {
        let window = &mut self.windows[topic as usize];
        window.count = window.count.saturating_sub(1);
        window.unanswered = window.unanswered.saturating_sub(weight);
        // Other errors widen it, or a pipeline would wait for one deadline after the other.
        let allowed = if answer.had_no_room { window.allowed } else { 2 * window.allowed };
        window.allowed = allowed.min(fitting(answer.bytes)).max(1);
        if !answer.is_withheld {
            let bytes = answer.bytes.min(OWED_BYTES_MAX) as u32;
            window.recent_bytes = Some(bytes.max(window.recent_bytes.unwrap_or(0) / 2));
        }
        self.tell_core(share);
    }

    fn tell_core(&mut self, share: &mut Share) {
        let own_bytes = self.windows.iter().map(Window::expected_bytes).sum();
        let is_known = !self.windows.iter().any(Window::is_guessing);
        let all_bytes = share.expect_answers(own_bytes, is_known);
        let is_crowded = all_bytes >= CORE_ANSWERS_BYTES && own_bytes >= OWN_ANSWERS_BYTES;
        self.is_full =
            is_crowded || self.windows.iter().any(|window| window.unanswered >= window.allowed);
    }

    /// What the next followed read counts for: `weight_at_first` until one has been answered.
    pub fn weight_of_followed(&self, weight_at_first: u8) -> u16 {
        let window = &self.windows[Topic::FollowedRead as usize];
        if window.recent_bytes.is_none() { weight_at_first.into() } else { 1 }
    }

    /// How many more followed reads may be under way.
    pub fn room_for_followed(&self, weight_at_first: u8) -> usize {
        let window = &self.windows[Topic::FollowedRead as usize];
        let room = if self.is_full { 0 } else { window.allowed - window.unanswered };
        usize::from(room / self.weight_of_followed(weight_at_first))
    }

    /// Whether another one may be asked.
    #[inline]
    pub fn has_room(&self) -> bool {
        !self.is_full
    }
}
