//! BITFIELD: what clients say about [integers of any width](shards::strings::fields) within a
//! string.

use proto::resp::parse_integer;
use proto::resp::request::Arguments;
use shards::strings::fields::{Field, Overflow, STEPS_MAX, Step, Steps};
use shards::strings::{Alteration, Question};

use super::render::Shape;
use super::{Execution, errors};

const INVALID_TYPE: &str = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 \
     is not supported but i64 is.";
const INVALID_OFFSET: &str = "ERR bit offset is not an integer or out of range";
/// Most bits of a string.
const BITS_MAX: u64 = 1 << 32;

fn parse_field(kind: &[u8], offset: &[u8]) -> Result<Field, &'static str> {
    let (is_signed, bits) = match kind.split_first() {
        Some((b'i' | b'I', bits)) => (true, bits),
        Some((b'u' | b'U', bits)) => (false, bits),
        _ => return Err(INVALID_TYPE),
    };
    let bits = parse_integer(bits).and_then(|bits| u8::try_from(bits).ok());
    let bits = bits.filter(|bits| Field::new(is_signed, *bits, 0).is_some()).ok_or(INVALID_TYPE)?;
    let (factor, offset) = match offset.strip_prefix(b"#") {
        Some(number) => (u64::from(bits), number),
        None => (1, offset),
    };
    let offset = parse_integer(offset).and_then(|offset| u64::try_from(offset).ok());
    let offset = offset.and_then(|offset| offset.checked_mul(factor));
    let offset = offset.filter(|offset| *offset < BITS_MAX);
    offset.and_then(|offset| Field::new(is_signed, bits, offset as u32)).ok_or(INVALID_OFFSET)
}

fn parse(arguments: Arguments<'_>, may_write: bool) -> Result<Vec<Step>, &'static str> {
    let (mut steps, mut overflow, mut rest) = (Vec::new(), Overflow::Wrap, arguments.from(2));
    while let Some(word) = rest.get(0) {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        let taken = if is(b"OVERFLOW") && rest.len() > 1 {
            overflow = match rest.at(1) {
                kind if kind.eq_ignore_ascii_case(b"WRAP") => Overflow::Wrap,
                kind if kind.eq_ignore_ascii_case(b"SAT") => Overflow::Saturate,
                kind if kind.eq_ignore_ascii_case(b"FAIL") => Overflow::Fail,
                _ => return Err("ERR Invalid OVERFLOW type specified"),
            };
            2
        } else if is(b"GET") && rest.len() > 2 {
            steps.push(Step::Get(parse_field(rest.at(1), rest.at(2))?));
            3
        } else if (is(b"SET") || is(b"INCRBY")) && rest.len() > 3 {
            let field = parse_field(rest.at(1), rest.at(2))?;
            let number = parse_integer(rest.at(3)).ok_or(errors::NOT_AN_INTEGER)?;
            steps.push(match is(b"SET") {
                true => Step::Set(field, number, overflow),
                false => Step::Add(field, number, overflow),
            });
            4
        } else {
            return Err(errors::SYNTAX);
        };
        rest = rest.from(taken);
    }
    match steps.iter().all(|step| may_write || step.written().is_none()) {
        true => Ok(steps),
        false => Err("ERR BITFIELD_RO only supports the GET subcommand"),
    }
}

fn run(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, may_write: bool) {
    let steps = match parse(arguments, may_write) {
        Ok(steps) => steps,
        Err(text) => return execution.error(text),
    };
    let bytes_max = execution.context.facts.value_bytes_max;
    if steps.iter().filter_map(|step| step.written()).any(|field| field.bytes().end > bytes_max) {
        return execution.error(INVALID_OFFSET);
    }
    let mut encoded = Vec::new();
    steps.iter().for_each(|step| step.encode(&mut encoded));
    match Steps::of(&encoded) {
        Some(steps) if steps.write() => {
            execution.alter_string(Shape::Integers, arguments, Alteration::Fields(steps));
        }
        Some(steps) => execution.ask_string(Shape::Integers, arguments, Question::Fields(steps)),
        None => execution.error(&format!("ERR BITFIELD has up to {STEPS_MAX} operations")),
    }
}

/// BITFIELD key \[GET type offset\] \[SET type offset value\] \[INCRBY type offset increment\]
/// \[OVERFLOW WRAP | SAT | FAIL\] ...
pub(super) fn change(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    run(execution, arguments, true);
}

/// BITFIELD_RO key \[GET type offset ...\]
pub(super) fn read(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    run(execution, arguments, false);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_may_begin_at_the_last_bit_that_redis_allows() {
        assert!(parse_field(b"u8", b"4294967295").is_ok());
        assert_eq!(parse_field(b"u8", b"4294967296"), Err(INVALID_OFFSET));
    }
}
