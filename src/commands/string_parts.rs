//! Commands about a part of a string, and about its bits: GETRANGE, GETBIT, SETBIT, BITOP,
//! BITCOUNT and BITPOS.

use proto::resp::request::Arguments;
use proto::resp::{encode, parse_integer};
use shards::command::Operation;
use shards::strings::{Alteration, PartQuestion, Question, Sought};

use super::render::Shape;
use super::scripts::rounds::Native;
use super::scripts::run_native;
use super::{Execution, errors};

impl Execution<'_, '_> {
    /// Asks something of the string at position 1.
    pub(super) fn ask_string(
        &mut self,
        shape: Shape,
        arguments: Arguments<'_>,
        question: Question<'_>,
    ) {
        let (mut encoded, peek) =
            (self.context.buffers.take(), self.connection.replies.is_peeking());
        question.encode(&mut encoded);
        self.request_key(shape, arguments, Operation::Examine { question: &encoded, peek });
        self.context.buffers.give(encoded);
    }

    /// Does something to it.
    pub(super) fn alter_string(
        &mut self,
        shape: Shape,
        arguments: Arguments<'_>,
        alteration: Alteration<'_>,
    ) {
        let mut encoded = self.context.buffers.take();
        alteration.encode(&mut encoded);
        self.request_key(shape, arguments, Operation::Alter { alteration: &encoded });
        self.context.buffers.give(encoded);
    }

    fn ask_about_part(&mut self, arguments: Arguments<'_>, question: PartQuestion) {
        let shape = if question.sought == Sought::Bytes { Shape::Value } else { Shape::Number };
        self.ask_string(shape, arguments, Question::Part(question));
    }
}

/// GETRANGE key start end, and SUBSTR
pub(super) fn range(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let places = (parse_integer(arguments.at(2)), parse_integer(arguments.at(3)));
    let (Some(start), Some(end)) = places else {
        return execution.error(errors::NOT_AN_INTEGER);
    };
    let question = PartQuestion { sought: Sought::Bytes, range: [start, end], is_in_bits: false };
    execution.ask_about_part(arguments, question);
}

/// Most bits of a string.
const BITS_MAX: i64 = 1 << 32;

/// The place of a bit, at position 2.
fn bit_place(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) -> Option<u32> {
    let place = parse_integer(arguments.at(2)).filter(|place| (0..BITS_MAX).contains(place));
    if place.is_none() {
        execution.error("ERR bit offset is not an integer or out of range");
    }
    place.map(|place| place as u32)
}

/// GETBIT key offset
pub(super) fn bit(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    if let Some(place) = bit_place(execution, arguments) {
        let range = [i64::from(place); 2];
        execution.ask_about_part(
            arguments,
            PartQuestion { sought: Sought::Bit, range, is_in_bits: true },
        );
    }
}

/// SETBIT key offset value
pub(super) fn set_bit(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(offset) = bit_place(execution, arguments) else { return };
    let bit = match arguments.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return execution.error("ERR bit is not an integer or out of range"),
    };
    execution.request_key(Shape::Number, arguments, Operation::SetBit { offset, bit });
}

/// The range at `position`, in bytes unless BIT follows; without one it is all. `None` after an
/// error was answered.
fn bit_range(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    position: usize,
) -> Option<([i64; 2], bool)> {
    let is_in_bits = match arguments.get(position + 2) {
        None => false,
        Some(unit) if unit.eq_ignore_ascii_case(b"BIT") => true,
        Some(unit) if unit.eq_ignore_ascii_case(b"BYTE") => false,
        Some(_) => {
            execution.error(errors::SYNTAX);
            return None;
        }
    };
    let number = |place: usize, otherwise| match arguments.get(place) {
        Some(text) => parse_integer(text),
        None => Some(otherwise),
    };
    let (Some(start), Some(end)) = (number(position, 0), number(position + 1, -1)) else {
        execution.error(errors::NOT_AN_INTEGER);
        return None;
    };
    Some(([start, end], is_in_bits))
}

/// BITOP AND | OR | XOR | NOT destination key \[key ...\]
pub(super) fn combine(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let word = arguments.at(1).to_ascii_uppercase();
    let combine: fn(&mut [u8], &[u8]) = match &word[..] {
        b"AND" => |all, other| all.iter_mut().zip(other).for_each(|(byte, other)| *byte &= other),
        b"OR" => |all, other| all.iter_mut().zip(other).for_each(|(byte, other)| *byte |= other),
        b"XOR" => |all, other| all.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other),
        // There is no other.
        b"NOT" if arguments.len() == 4 => |_, _| {},
        b"NOT" => {
            return execution.error("ERR BITOP NOT must be called with a single source key.");
        }
        _ => return execution.error(errors::SYNTAX),
    };
    let keys: Vec<&[u8]> = arguments.iter().skip(2).collect();
    let run = Native::new(move |stage, arguments, _, out| {
        let mut value = stage.string(arguments.at(3))?;
        let mut length = value.len();
        for key in arguments.iter().skip(4) {
            let other = stage.string(key)?;
            length = length.max(other.len());
            // Short ones are not filled up with zeros: there may be hundreds beside a long one.
            let kept = if word == b"AND" { value.len().min(other.len()) } else { length };
            value.resize(kept, 0);
            combine(&mut value, &other);
        }
        value.resize(length, 0);
        if word == b"NOT" {
            value.iter_mut().for_each(|byte| *byte = !*byte);
        }
        stage.replace_string(arguments.at(2), &value)?;
        encode::integer(out, length as i64);
        Ok(())
    });
    run_native(execution, &keys, run);
}

/// BITCOUNT key \[start end \[BYTE | BIT\]\]
pub(super) fn count(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    if arguments.len() == 3 || arguments.len() > 5 {
        return execution.error(errors::SYNTAX);
    }
    if let Some((range, is_in_bits)) = bit_range(execution, arguments, 2) {
        execution
            .ask_about_part(arguments, PartQuestion { sought: Sought::Count, range, is_in_bits });
    }
}

/// BITPOS key bit \[start \[end \[BYTE | BIT\]\]\]
pub(super) fn first(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let sought = match (arguments.at(2), arguments.len()) {
        (b"0", ..=4) => Sought::FirstUnset,
        (b"0", _) => Sought::FirstUnsetWithin,
        (b"1", _) => Sought::FirstSet,
        (other, _) if parse_integer(other).is_none() => {
            return execution.error(errors::NOT_AN_INTEGER);
        }
        _ => return execution.error("ERR The bit argument must be 1 or 0."),
    };
    if arguments.len() > 6 {
        return execution.error(errors::SYNTAX);
    }
    if let Some((range, is_in_bits)) = bit_range(execution, arguments, 3) {
        execution.ask_about_part(arguments, PartQuestion { sought, range, is_in_bits });
    }
}
