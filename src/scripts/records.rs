//! The library `struct`: numbers and strings become the bytes of a record by a format, and back.
//!
//! Sizes and the default order of bytes are those of a redis-server on a little-endian machine with
//! 64 bits, so that the records of either can be read by the other.
//!
//! | in a format | stands for |
//! |--|--|
//! | `<`, `>` | the order of the bytes from here on |
//! | `!n` | fields begin at multiples of their size, or of `n` (8) if that is less |
//! | `b`, `h`, `l`, `in` | an integer with 1, 2, 8, `n` (4) bytes; in capitals, and `T`, unsigned |
//! | `f`, `d` | a number with 4, 8 bytes |
//! | `cn` | `n` (1) bytes. With 0: all of a string, or as many as the number before says |
//! | `s` | a string and a zero |
//! | `x` | a byte that means nothing |

use mlua::{FromLua, Lua, LuaString, MultiValue, Table, Value};

use super::RESULTS_MAX;
use super::budget::Budget;
use super::values::BYTES_MAX;

const INTEGER_BYTES_MAX: usize = 32;
/// Bytes of a format, at most: the clock is looked at for its values only.
const FORMAT_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Integer { is_signed: bool },
    Float,
    Bytes,
    Terminated,
    Padding,
}

#[derive(Clone, Copy, Debug)]
struct Field {
    kind: Kind,
    /// Zero if that depends on the value.
    bytes: usize,
    is_big_endian: bool,
    alignment: usize,
}

impl Field {
    /// Where it begins, if the one before ends at `end`.
    fn start(&self, end: usize) -> usize {
        let unit = if self.kind == Kind::Bytes { 1 } else { self.bytes.clamp(1, self.alignment) };
        // The mask decides also where the size is no power of two, as in Redis.
        end + ((unit - (end & (unit - 1))) & (unit - 1))
    }

    /// Appends the lowest bytes of a number, and zeroes where the field is longer.
    fn write(&self, bits: u64, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(self.bytes));
        if self.is_big_endian {
            out[start..].reverse();
        }
    }

    /// The number in its bytes, of which the lowest eight count.
    fn number(&self, bytes: &[u8]) -> f64 {
        let push = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
        let bits = match self.is_big_endian {
            true => bytes.iter().fold(0, push),
            false => bytes.iter().rev().fold(0, push),
        };
        let unused = 64_u32.saturating_sub(8 * bytes.len() as u32);
        match self.kind {
            Kind::Float if self.bytes == 4 => f64::from(f32::from_bits(bits as u32)),
            Kind::Float => f64::from_bits(bits),
            Kind::Integer { is_signed: true } => {
                (bits.wrapping_shl(unused) as i64).wrapping_shr(unused) as f64
            }
            _ => bits as f64,
        }
    }
}

/// What is left of a format, and the settings so far.
struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(text: &'a [u8]) -> mlua::Result<Self> {
        match text.len() <= FORMAT_BYTES_MAX {
            true => Ok(Format { rest: text, is_big_endian: false, alignment: 1 }),
            false => Err(failure("the format is too long")),
        }
    }

    /// The next field; `None` at the end.
    fn field(&mut self) -> mlua::Result<Option<Field>> {
        while let Some(&letter) = self.rest.split_off_first() {
            let integer = Kind::Integer { is_signed: letter.is_ascii_lowercase() };
            let (kind, bytes) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.count(4)? {
                    bytes @ ..=INTEGER_BYTES_MAX => (integer, bytes),
                    _ => return Err(failure("an integer has up to 32 bytes")),
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'c' => (Kind::Bytes, self.count(1)?),
                b's' => (Kind::Terminated, 0),
                b'x' => (Kind::Padding, 1),
                _ => {
                    self.set(letter)?;
                    continue;
                }
            };
            let Format { is_big_endian, alignment, .. } = *self;
            return Ok(Some(Field { kind, bytes, is_big_endian, alignment }));
        }
        Ok(None)
    }

    fn set(&mut self, letter: u8) -> mlua::Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                _ => return Err(failure("the alignment is not a power of 2")),
            },
            _ => {
                return Err(failure(&format!("invalid format option '{}'", letter.escape_ascii())));
            }
        }
        Ok(())
    }

    /// The number that follows, or else `default`.
    fn count(&mut self, default: usize) -> mlua::Result<usize> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        let push =
            |count: i32, digit: &u8| count.checked_mul(10)?.checked_add((digit - b'0').into());
        let count =
            digits.iter().try_fold(0, push).ok_or_else(|| failure("a size is too large"))?;
        Ok(if digits.is_empty() { default } else { count as usize })
    }
}

fn failure(text: &str) -> mlua::Error {
    mlua::Error::runtime(format!("ERR struct: {text}"))
}

/// `struct`
///
/// # Errors
/// If Lua has no memory.
pub fn library(lua: &Lua, budget: &Budget) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let timed = budget.clone();
    let packing = move |lua: &Lua, (format, values): (LuaString, MultiValue)| {
        lua.create_string(pack(lua, Format::new(&format.as_bytes())?, values, &timed)?)
    };
    library.set("pack", lua.create_function(packing)?)?;
    let timed = budget.clone();
    let unpacking = move |lua: &Lua, given: (LuaString, LuaString, Option<usize>)| {
        let (format, record, place) = given;
        let start =
            place.unwrap_or(1).checked_sub(1).ok_or_else(|| failure("places begin at 1"))?;
        unpack(lua, Format::new(&format.as_bytes())?, (&record.as_bytes(), start), &timed)
    };
    library.set("unpack", lua.create_function(unpacking)?)?;
    let sizing = |_: &Lua, format: LuaString| size(Format::new(&format.as_bytes())?);
    library.set("size", lua.create_function(sizing)?)?;
    Ok(library)
}

fn pack(
    lua: &Lua,
    mut format: Format<'_>,
    values: MultiValue,
    budget: &Budget,
) -> mlua::Result<Vec<u8>> {
    let (mut record, mut values) = (Vec::new(), values.into_iter().enumerate());
    while let Some(field) = format.field()? {
        record.resize(field.start(record.len()), 0);
        if field.kind == Kind::Padding {
            record.push(0);
            continue;
        }
        let (count, value) = values.next().ok_or_else(|| failure("a value is missing"))?;
        budget.admit_value(count)?;
        if let Kind::Integer { .. } | Kind::Float = field.kind {
            let bits = match (field.kind, f64::from_lua(value, lua)?) {
                (Kind::Float, number) if field.bytes == 4 => u64::from((number as f32).to_bits()),
                (Kind::Float, number) => number.to_bits(),
                (_, number) if number < 0.0 => number as i64 as u64,
                (_, number) => number as u64,
            };
            field.write(bits, &mut record);
            continue;
        }
        let text = LuaString::from_lua(value, lua)?;
        let text = text.as_bytes();
        let length = if field.bytes == 0 { text.len() } else { field.bytes };
        let bytes = text.get(..length).ok_or_else(|| failure("string too short"))?;
        if record.len() + length > BYTES_MAX {
            return Err(failure("the record is too long"));
        }
        record.extend_from_slice(bytes);
        record.extend((field.kind == Kind::Terminated).then_some(0));
    }
    Ok(record)
}

/// The values from an offset on, and the place behind them.
fn unpack(
    lua: &Lua,
    mut format: Format<'_>,
    (record, mut offset): (&[u8], usize),
    budget: &Budget,
) -> mlua::Result<MultiValue> {
    let too_short = || failure("data string too short");
    let mut values = MultiValue::new();
    if offset > record.len() {
        return Err(too_short());
    }
    for count in 0.. {
        let Some(field) = format.field()? else { break };
        if values.len() >= RESULTS_MAX {
            return Err(failure("too many results"));
        }
        budget.admit_value(count)?;
        offset = field.start(offset);
        let rest = record.get(offset..).ok_or_else(too_short)?;
        let length = match field.kind {
            Kind::Terminated => rest.iter().position(|&byte| byte == 0).ok_or_else(too_short)?,
            Kind::Bytes if field.bytes == 0 => {
                let before = values.pop_back().and_then(|value| usize::from_lua(value, lua).ok());
                before.ok_or_else(|| failure("format 'c0' needs a previous size"))?
            }
            _ => field.bytes,
        };
        let bytes = rest.get(..length).ok_or_else(too_short)?;
        offset += length + usize::from(field.kind == Kind::Terminated);
        values.extend(match field.kind {
            Kind::Integer { .. } | Kind::Float => Some(Value::Number(field.number(bytes))),
            Kind::Bytes | Kind::Terminated => Some(Value::String(lua.create_string(bytes)?)),
            Kind::Padding => None,
        });
    }
    values.push_back(Value::Integer(offset as i64 + 1));
    Ok(values)
}

fn size(mut format: Format<'_>) -> mlua::Result<usize> {
    let mut end = 0;
    while let Some(field) = format.field()? {
        if field.bytes == 0 && matches!(field.kind, Kind::Bytes | Kind::Terminated) {
            return Err(failure("'s' and 'c0' have no fixed size"));
        }
        end = field.start(end) + field.bytes;
    }
    Ok(end)
}
