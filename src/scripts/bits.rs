//! The library `bit`, as Redis has it from LuaBitOp: numbers count by their lowest 32 bits, and
//! results have a sign.

use mlua::{FromLua, Lua, MultiValue, Table};

use super::budget::Budget;

/// Added to a number below 2⁵¹, it leaves the nearest integer in the lowest bits of the sum.
const ROUNDER: f64 = (3_u64 << 51) as f64;
const HEX_DIGITS_MAX: usize = 8;

type OfOne = fn(u32) -> u32;
type OfTwo = fn(u32, u32) -> u32;

const OF_ONE: [(&str, OfOne); 3] =
    [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", u32::swap_bytes)];
/// These move by the lowest five bits of their second number.
const MOVING: [(&str, OfTwo); 5] = [
    ("lshift", u32::wrapping_shl),
    ("rshift", u32::wrapping_shr),
    ("arshift", |bits, places| (bits as i32).wrapping_shr(places) as u32),
    ("rol", u32::rotate_left),
    ("ror", u32::rotate_right),
];
const OF_MANY: [(&str, OfTwo); 3] = [
    ("band", |left, right| left & right),
    ("bor", |left, right| left | right),
    ("bxor", |left, right| left ^ right),
];

/// `bit`
///
/// # Errors
/// If Lua has no memory.
pub fn library(lua: &Lua, budget: &Budget) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    for (name, change) in OF_ONE {
        let function = move |_: &Lua, number| Ok(change(bits_of(number)) as i32);
        library.set(name, lua.create_function(function)?)?;
    }
    for (name, shift) in MOVING {
        let function =
            move |_: &Lua, (number, places)| Ok(shift(bits_of(number), bits_of(places)) as i32);
        library.set(name, lua.create_function(function)?)?;
    }
    for (name, combine) in OF_MANY {
        let budget = budget.clone();
        let function = move |lua: &Lua, (first, others): (f64, MultiValue)| {
            let mut bits = bits_of(first);
            for (count, other) in others.into_iter().enumerate() {
                // A string may have megabytes of digits.
                budget.admit_value(count)?;
                bits = combine(bits, bits_of(f64::from_lua(other, lua)?));
            }
            Ok(bits as i32)
        };
        library.set(name, lua.create_function(function)?)?;
    }
    library.set("tohex", lua.create_function(|_, numbers| Ok(hexadecimal(numbers)))?)?;
    Ok(library)
}

fn bits_of(number: f64) -> u32 {
    (number + ROUNDER).to_bits() as u32
}

/// So many of the last digits of a number; with capitals if that count is negative.
fn hexadecimal((number, count): (f64, Option<f64>)) -> String {
    let count = count.map_or(HEX_DIGITS_MAX as i32, |count| bits_of(count) as i32);
    let bits = bits_of(number);
    let mut digits = if count < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    digits.split_off(HEX_DIGITS_MAX.saturating_sub(count.unsigned_abs() as usize))
}
