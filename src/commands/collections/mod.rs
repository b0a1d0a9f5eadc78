//! Commands on hashes, lists, sets and sorted sets, a file for each, and two for commands on
//! several of them.
//!
//! A handler puts what was asked into a [`Call`], which the shard answers with a number and
//! elements; [`Form`] says what they look like to a client.

pub(super) mod algebra;
mod form;
pub(super) mod hashes;
pub(super) mod lists;
pub(super) mod sets;
pub(super) mod several;
pub(super) mod sorted_sets;
pub(super) mod sorting;

pub(super) use algebra::replace;
pub use form::Form;

use proto::resp::parse_integer;
use proto::resp::request::Arguments;
use shards::collections::{Action, Call, Kind, push_element};
use shards::command::{Command, Operation, VALUE_BYTES_MAX};

use crate::commands::render::Shape;
use crate::commands::{Execution, errors};

/// By how many bytes a call may be longer than a value: it may have the longest there is, and says
/// what to do with it.
const HEAD_BYTES: usize = 24;
/// Elements that a scan answers with if nobody says how many: about as many.
const SCANNED_AT_FIRST: i64 = 10;

impl Execution<'_, '_> {
    /// Asks or changes the collection of the key at position 1.
    pub(super) fn collection<'e>(
        &mut self,
        form: Form,
        arguments: Arguments<'_>,
        call: Call<'_>,
        elements: impl Iterator<Item = &'e [u8]>,
    ) {
        self.collection_holding(b"", form, arguments, call, elements);
    }

    /// The same, and leaves `held` for the reply.
    pub(super) fn collection_holding<'e>(
        &mut self,
        held: &[u8],
        form: Form,
        arguments: Arguments<'_>,
        call: Call<'_>,
        elements: impl Iterator<Item = &'e [u8]>,
    ) {
        let key = arguments.at(1);
        let Some(shard) = self.route(key) else { return };
        let mut encoded = self.context.buffers.take();
        call.encode(&mut encoded);
        elements.for_each(|element| push_element(&mut encoded, element));
        let limit = self.context.facts.value_bytes_max;
        if encoded.len() > (limit + HEAD_BYTES).min(VALUE_BYTES_MAX) {
            self.error(&format!("ERR arguments of more than {limit} bytes: send fewer at once"));
        } else {
            let operation = match call.action.is_read() {
                true => {
                    Operation::Ask { call: &encoded, peek: self.connection.replies.is_peeking() }
                }
                false => Operation::Change { call: &encoded },
            };
            self.request_holding(held, Shape::Collected(form), shard, &Command { key, operation });
        }
        self.context.buffers.give(encoded);
    }

    /// The integer at `position`; `None` after an error was answered.
    pub(super) fn integer_at(&mut self, arguments: Arguments<'_>, position: usize) -> Option<i64> {
        let number = parse_integer(arguments.at(position));
        if number.is_none() {
            self.error(errors::NOT_AN_INTEGER);
        }
        number
    }

    /// The same for a number of elements.
    fn count_at(&mut self, arguments: Arguments<'_>, position: usize) -> Option<i64> {
        let count = parse_integer(arguments.at(position)).filter(|count| *count >= 0);
        if count.is_none() {
            self.error("ERR value is out of range, must be positive");
        }
        count
    }

    /// What decides where something is left to chance.
    fn seed(&mut self) -> i64 {
        if let Some(seed) = &mut self.context.scripts.seed {
            *seed = seed.wrapping_add(1);
            return *seed as i64;
        }
        // All connections of a turn have the same time.
        let draws = &mut self.context.counters.draws;
        *draws = draws.wrapping_add(1);
        (self.context.now.monotonic.0 ^ *draws << 40) as i64
    }

    /// Answers with members left to chance: `key [count [option]]`, where `option` asks for what
    /// belongs to them as well. The forms are those of one member, of many, and of many with that.
    fn pick(&mut self, arguments: Arguments<'_>, kind: Kind, option: &[u8], forms: [Form; 3]) {
        let is_option = |given: &[u8]| !option.is_empty() && given.eq_ignore_ascii_case(option);
        let form = match (arguments.len(), arguments.get(3)) {
            (2, _) => forms[0],
            (3, _) => forms[1],
            (4, Some(given)) if is_option(given) => forms[2],
            _ => return self.error(errors::SYNTAX),
        };
        let count = if arguments.len() == 2 { Some(1) } else { self.integer_at(arguments, 2) };
        let Some(count) = count else { return };
        let hides_values = kind == Kind::Hash && form != Form::Pairs;
        let options = if hides_values { Action::WITHOUT_VALUES } else { 0 };
        let call = Call { options, numbers: [count, self.seed()], ..Call::new(kind, Action::Pick) };
        self.collection(form, arguments, call, std::iter::empty());
    }

    /// Answers with some fields or members: `key cursor [MATCH pattern] [COUNT count]`. Of a small
    /// collection these are all at once, and the cursor is that of the end.
    fn scan_collection(&mut self, arguments: Arguments<'_>, kind: Kind) {
        let Some(cursor) = super::scan::parse_cursor(arguments.at(2)) else {
            return self.error("ERR invalid cursor");
        };
        let (mut pattern, mut wanted) = (&b"*"[..], SCANNED_AT_FIRST);
        let mut position = 3;
        while position < arguments.len() {
            let Some(value) = arguments.get(position + 1) else {
                return self.error(errors::SYNTAX);
            };
            match arguments.at(position) {
                option if option.eq_ignore_ascii_case(b"MATCH") => pattern = value,
                option if option.eq_ignore_ascii_case(b"COUNT") => {
                    let Some(count) = self.integer_at(arguments, position + 1) else { return };
                    if count < 1 {
                        return self.error(errors::SYNTAX);
                    }
                    wanted = count;
                }
                _ => return self.error(errors::SYNTAX),
            }
            position += 2;
        }
        if pattern.len() > super::scan::PATTERN_BYTES_MAX {
            return self.error("ERR a pattern has up to 1024 bytes");
        }
        let call = Call { numbers: [cursor as i64, wanted], ..Call::new(kind, Action::Page) };
        self.collection_holding(pattern, Form::Scanned(kind), arguments, call, std::iter::empty());
    }
}

/// The floating-point number that a client means. One that is too large for any is none.
pub(super) fn parse_float(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let is_said = !text.iter().any(u8::is_ascii_digit);
    (!number.is_nan() && (number.is_finite() || is_said)).then_some(number)
}
